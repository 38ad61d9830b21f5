//! Keeps a pong behind earlier writes where the provider lacks `FI_ORDER_SAW`, as `cxi` does.
//!
//! A pong tells the peer that earlier writes have left its fenced memory alone for good (`src/exposure.rs`).
//! Replies need no such care: the layer above sends them after its writes were delivered.

use daos_xstream::PeerId;

use crate::{
    inner::{Inner, State},
    peers::Owed,
    transfers::{Direction, Phase, TransferId},
};

/// A pong that waits for the writes that were under way when its ping came. A peer has at most one.
pub(crate) struct HeldPong {
    peer: PeerId,
    serial: u64,
    writes: Vec<TransferId>,
}

impl Inner {
    pub(crate) fn answer_ping(&self, state: &mut State, peer: PeerId, serial: u64) {
        if state.trusts_write_order && self.port.orders_sends_after_writes() {
            return self.owe(state, peer, Owed::Pong { serial });
        }
        // A peer that needs the later serial number pings again.
        if state.held_pongs.iter().all(|held| held.peer != peer) {
            let writes = state
                .transfers
                .pick(|transfer| transfer.peer == peer && transfer.direction == Direction::Write);
            state.held_pongs.push(HeldPong { peer, serial, writes });
            self.release_pongs(state);
        }
    }

    /// Sends the pongs whose writes have completed.
    pub(crate) fn release_pongs(&self, state: &mut State) {
        let State { held_pongs, transfers, peers, .. } = state;
        let mut is_posted = |id: &TransferId| {
            transfers.get_mut(*id).is_some_and(|write| matches!(write.phase, Phase::Posted))
        };
        let is_due =
            |held: &mut HeldPong| peers.get(held.peer).is_none() || !held.writes.iter().any(&mut is_posted);
        let due: Vec<_> = held_pongs.extract_if(.., is_due).collect();
        for HeldPong { peer, serial, .. } in due {
            self.owe(state, peer, Owed::Pong { serial });
        }
    }
}
