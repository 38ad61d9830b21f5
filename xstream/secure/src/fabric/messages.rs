//! Encrypted messages, and the notes of pushes that ride on them.
//!
//! The messages to a peer are numbered without a gap, over both handshakes that two engines may share. So the peer sees when one is missing.

use daos_xstream::{Fabric, FabricError, PeerId};

use super::{CHANGED, Call, Guard, Peer};
use crate::{
    bulk::layout::{Side, notes_within, put_notes, split_notes},
    wire::{Kind, Number, OVERHEAD},
};

/// Why nothing is handed up.
pub(super) enum Rejected {
    /// The message was changed or repeated, or its sender is unknown.
    Dropped,
    /// The connection has to end, for this reason.
    Broken(&'static str),
}

impl Peer {
    /// The side of this endpoint in the handshake whose keys it sends with.
    pub fn side(&self) -> Side {
        if matches!(self.call, Call::Open(_)) { Side::Caller } else { Side::Called }
    }
}

impl<F: Fabric> Guard<F> {
    /// Sends a message, with all notes that wait or after them.
    pub fn send(&self, below: &F, id: PeerId, parts: &[&[u8]]) -> Result<(), FabricError> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let limit = below.message_bytes_max_to(id) - OVERHEAD;
        if length > limit {
            return Err(FabricError::TooLong { length: length as u64, limit: limit as u64 });
        }
        let mut peers = self.peers.borrow_mut();
        let peer = peers.get_mut(&id).ok_or(FabricError::PeerGone)?;
        while peer.transfers.notes.len() > notes_within(limit - length) {
            self.send_notes(below, id, peer)?;
        }
        self.seal_and_send(below, id, peer, peer.transfers.notes.len(), Some(parts))
    }

    /// Sends the oldest notes in a message of their own.
    pub fn send_notes(&self, below: &F, id: PeerId, peer: &mut Peer) -> Result<(), FabricError> {
        let count = notes_within(below.message_bytes_max_to(id) - OVERHEAD).min(peer.transfers.notes.len());
        self.seal_and_send(below, id, peer, count, None)
    }

    fn seal_and_send(
        &self,
        below: &F,
        id: PeerId,
        peer: &mut Peer,
        notes: usize,
        message: Option<&[&[u8]]>,
    ) -> Result<(), FabricError> {
        // A reply to a client that has gone is tried in each round, for seconds.
        if below.is_stalled(id) {
            return Err(FabricError::Busy);
        }
        let (plain, sealed) = &mut *self.rooms.borrow_mut();
        plain.clear();
        if notes > 0 {
            put_notes(&peer.transfers.notes[..notes], message.is_some(), plain);
        }
        message.unwrap_or_default().iter().for_each(|part| plain.extend_from_slice(part));
        let number = Number::new(peer.sent, notes > 0);
        match (&mut peer.call, &mut peer.caller) {
            (Call::Open(channel), _) => channel.seal(Kind::FromCaller, number, plain, sealed),
            (_, Some((_, channel))) => channel.seal(Kind::FromCalled, number, plain, sealed),
            _ => return Err(FabricError::PeerGone),
        }
        let result = below.send(id, &[sealed]);
        // The number is a nonce. It is free again only after `Busy`, which promises that no byte has left this process.
        if !matches!(result, Err(FabricError::Busy)) {
            peer.sent += 1;
        }
        if notes > 0 && result.is_ok() {
            peer.transfers.notes.drain(..notes);
        }
        result
    }

    /// Decrypts a message to `plain`, and the pushes that it tells of. Returns what is for the layer above.
    pub fn receive<'a>(
        &self,
        below: &F,
        id: PeerId,
        (kind, numbered): (Kind, &[u8]),
        plain: &'a mut Vec<u8>,
    ) -> Result<Option<&'a [u8]>, Rejected> {
        let mut peers = self.peers.borrow_mut();
        let peer = peers.get_mut(&id).ok_or(Rejected::Dropped)?;
        let number = match (kind, &mut peer.call) {
            (Kind::FromCalled, Call::Open(channel)) => {
                channel.open(numbered, plain).ok_or(Rejected::Dropped)?
            }
            (Kind::FromCalled, _) => return Err(Rejected::Dropped),
            _ => open_from_caller(below, id, peer, numbered, plain)?,
        };
        let follows = std::mem::replace(&mut peer.expected, number.count() + 1) == number.count();
        if !follows && self.exposures.borrow().await_pushes_of(id) {
            return Err(Rejected::Broken("a message is missing that may belong to a bulk transfer"));
        }
        if !number.has_notes() {
            return Ok(Some(plain));
        }
        let (notes, message) = split_notes(plain).ok_or(Rejected::Broken("its message is malformed"))?;
        let mut exposures = self.exposures.borrow_mut();
        if notes.iter().all(|note| exposures.take_push(id, note)) {
            Ok(message)
        } else {
            Err(Rejected::Broken(CHANGED))
        }
    }
}

/// Opens a message of a caller. The first one proves the caller's claim.
fn open_from_caller(
    below: &impl Fabric,
    id: PeerId,
    peer: &mut Peer,
    numbered: &[u8],
    plain: &mut Vec<u8>,
) -> Result<Number, Rejected> {
    if let Some(number) = peer.caller.as_mut().and_then(|(_, channel)| channel.open(numbered, plain)) {
        return Ok(number);
    }
    let proved = peer.claimant.as_mut().and_then(|(_, channel)| channel.open(numbered, plain));
    let number = proved.ok_or(Rejected::Dropped)?;
    if peer.caller.is_some() {
        // Otherwise the replies and the data for the first caller would be encrypted for the second one.
        return Err(Rejected::Broken("a second caller has proved a key on its connection"));
    }
    peer.caller = peer.claimant.take();
    below.admit(id);
    Ok(number)
}
