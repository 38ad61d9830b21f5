//! The placer: where the replicas of each vpool lie, and which of them is the primary. It runs on the leader, and has no clock and no I/O.
//!
//! [`states`] says how the replica set of a vpool (its `Row`) may change. In each [`round`] the placer compares a pool with what it should be, and
//! proposes such changes. The leader stores them through Raft, and only then sends orders to the engines.
//!
//! | Step of a round | File | Proposes |
//! |---|---|---|
//! | `fail_over` | [`primaries`] | `Ended` for a primary whose engine is gone, `Dropped` for such a secondary, `Appoint` for a successor |
//! | `repair` | [`repair`] | `Add` for a vpool that lacks a replica, on the engine that [`places`] picks |
//! | `balance_replicas` | [`balance`] | `Retire` and `Add`, which move a replica |
//! | `shed` | [`repair`] | `Remove` for a surplus replica |
//! | `begin_resyncs` | [`repair`] | `Sync`, which gives the primary a session with that replica |
//! | `hand_over` | [`primaries`] | that a primary closes in order |
//!
//! `Opened`, `Synced` and `Removed` follow from the engines' answers and reports. The reasons are in `docs/dev/decisions/vpools.md`.

use daos_dsm_base::replication::table::{Event, Policy, Row, Step, View};

mod balance;
mod places;
mod primaries;
mod repair;
mod round;
mod states;
#[cfg(test)]
mod tests;

use round::Placer;

/// Scatters the replicas of each engine over several others.
pub struct Scattering;

impl Policy for Scattering {
    fn apply(&self, row: &Row, event: &Event) -> Option<Row> {
        states::apply(row, event)
    }

    fn plan(&self, view: View) -> Vec<(u32, Step)> {
        let mut placer = Placer::new(view);
        placer.fail_over();
        placer.repair();
        placer.balance_replicas();
        placer.shed();
        placer.begin_resyncs();
        placer.hand_over();
        placer.into_steps()
    }

    fn place(&self, view: View) -> Option<Vec<Vec<(u32, u32)>>> {
        Placer::new(view).place_new()
    }
}
