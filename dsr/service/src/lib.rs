//! Replication, the service half of DSR: what the primary of a vpool writes to its media also goes to those of its secondaries, byte for byte.
//!
//! ```text
//! the primary: store → media (`Copied`) → `Sender` ───► `Holder` → media: a secondary, at the same paths
//!                                              └─► the next `Sender`, if there are several
//! ```
//!
//! | Folder | Job | Its header follows |
//! |---|---|---|
//! | `primary/` | sends each change to the secondaries | a replicated write; the loss of a secondary; a failover |
//! | `secondary/` | applies the changes of one session, each once | the same, from the other side |
//! | `resync/` | makes a secondary equal while the primary goes on writing | a resync |
//! | `placer/` | decides on the leader where replicas lie, and which is the primary | a round of planning |
//! | `wire/` | the messages between primary and secondary | |
//! | `records/` | what both store beside the files: stamps, dirty regions, absences | |
//! | `vpools/` | the replicas of one xstream, in either role: DSM's way into this crate | |
//!
//! # Invariants
//!
//! * A secondary is always something that a crash could have left at the primary. So a store opens there as after a crash, with all that was
//!   acknowledged. During a resync it has an undo log, which leads back to the last such state.
//! * A change is carried out once, however often it comes. None comes after a later change that its sender has waited for.
//! * Before a region changes on the primary, the secondary knows that it is dirty. So whichever of the two is lost, the other one can say
//!   what has to be compared. If both have forgotten it, everything is.
//! * Bytes are compared with their checksums before they cover what a secondary has, and again before its undo log goes or it replaces another
//!   replica. So corruption on the primary does not spread.
//! * Bytes travel with a checksum. A secondary refuses those that arrive damaged, and the sender repeats them.
//! * A secondary takes changes of one session only. It has forgotten the session when it has restarted: it may lack what it had not flushed.
//!
//! The reasons are in `docs/dev/decisions/copies.md`.

#![forbid(unsafe_code)]

mod placer;
mod primary;
mod records;
mod resync;
mod secondary;
mod vpools;
mod wire;

use std::rc::Rc;

use daos_dsm_base::replication::mirroring::Replication;
use daos_xstream::{Copier, Env, rpc::Endpoint};

use placer::Scattering;
pub use primary::{
    link::states::LinkState,
    salvage::UNREAD_REPLICA,
    sender::{Resumable, ResyncError, Sender},
    senders::Senders,
    session::Destination,
};
pub use records::{
    absences::{Absences, LATE_ABSENCE, UNINHERITED_REGIONS},
    doubts::{Doubts, PIECE_BYTES},
    stamp::Stamp,
};
pub use resync::{
    differences::LATE_COMPARISON, marks::BELIEVED_REGIONS, pace::Pace, progress::UNFLUSHED_PROGRESS,
    transfer::UNPROVEN_RESYNC,
};
pub use secondary::{
    commit::UNTOLD_FAILURE,
    holder::Holder,
    older_state::FORGOTTEN_UNDO,
    undo::{RESTARTED_UNDO, VOLATILE_UNDO},
};
use vpools::Vpools;

/// Has an xstream keep replicas of vpools. To be called before the services start, and what is returned is to be given all changes
/// of the xstream's media.
pub fn start<E: Env>(endpoint: &Endpoint<E>, rank: u32) -> Rc<dyn Copier> {
    let vpools = Vpools::start(endpoint, rank);
    endpoint
        .env()
        .locals()
        .insert(Rc::new(Replication { replicas: vpools.clone(), policy: Rc::new(Scattering) }));
    vpools
}
