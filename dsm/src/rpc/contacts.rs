//! Where the metadata replicas of a system are, and how they move. `docs/dev/seats.md` describes the protocol.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use daos_xstream::Address;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::access::Identity;

/// The [stamp](Contacts::stamp) of a lone engine.
pub const ALONE: u32 = 1;
/// That of a system whose metadata is where its server files say.
const UNSEATED: u32 = 2;

/// An engine, and its metadata replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// Its rank.
    pub rank: u32,
    /// The network addresses of its first target.
    pub addresses: Vec<Address>,
    /// The number of its replica in Raft, once it has one.
    pub replica: Option<u64>,
}

/// The engines through which a system is found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contacts {
    /// Names the system. Nil before its first `dmg system set-replicas`: the seats are then the founders.
    pub system: Uuid,
    /// How many engines have founded it.
    pub founders: u32,
    /// Rises with each `--take-over`.
    pub generation: u64,
    /// Rises with each change.
    pub version: u64,
    /// The engines that have a replica, or are to get one. One of them leads.
    pub seats: Vec<Contact>,
    /// Some further engines.
    pub others: Vec<Contact>,
}

impl Contacts {
    /// Those that a server file gives.
    pub fn of_founders(founders: &[Vec<Address>]) -> Self {
        let seats = (0..).zip(founders.iter().cloned()).map(|(rank, addresses)| Contact {
            rank,
            addresses,
            replica: None,
        });
        Self { founders: founders.len() as u32, seats: seats.collect(), ..Self::default() }
    }

    /// Whether the metadata decides on the seats, and the server files no longer do.
    pub fn is_seated(&self) -> bool {
        !self.system.is_nil()
    }

    /// The seat of an engine.
    pub fn seat(&self, rank: u32) -> Option<&Contact> {
        self.seats.iter().find(|seat| seat.rank == rank)
    }

    /// Of two contacts of one system, the higher edition counts.
    pub fn edition(&self) -> (u64, u64) {
        (self.generation, self.version)
    }

    /// What replies of the services carry as their map version. The upper half stands for the system, and the lower one for the edition.
    pub fn stamp(&self) -> u32 {
        if !self.is_seated() {
            return UNSEATED;
        }
        let edition = self.version.wrapping_add(self.generation << 8);
        1 << 31 | (self.system.as_u128() as u32) << 16 | u32::from(edition as u16)
    }

    /// Whether a stamp is that of a system with seats.
    pub fn is_seated_stamp(stamp: u32) -> bool {
        stamp > UNSEATED
    }

    /// Whether a reply with this stamp comes from the services of another system.
    pub fn is_foreign(&self, stamp: u32) -> bool {
        self.is_seated() && stamp != 0 && stamp >> 16 != self.stamp() >> 16
    }
}

/// The newest contacts that a client or an engine knows. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ContactBook(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    contacts: Option<Arc<Contacts>>,
    has_storage: bool,
    is_unstored: bool,
}

impl ContactBook {
    /// A book with these stored contacts. Its owner stores each [new edition](Self::unstored).
    pub fn on_storage(contacts: Option<Contacts>) -> Self {
        Self(Arc::new(Mutex::new(Known {
            contacts: contacts.map(Arc::new),
            has_storage: true,
            is_unstored: false,
        })))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The contacts.
    pub fn get(&self) -> Option<Arc<Contacts>> {
        self.known().contacts.clone()
    }

    /// The same, if they are [seated](Contacts::is_seated).
    pub fn seated(&self) -> Option<Arc<Contacts>> {
        self.get().filter(|contacts| contacts.is_seated())
    }

    /// Their [stamp](Contacts::stamp).
    pub fn stamp(&self) -> u32 {
        self.get().map_or(UNSEATED, |contacts| contacts.stamp())
    }

    /// Whether a request that names this system is for this engine. The nil and the highest UUID stand for any.
    pub fn is_of(&self, system: Uuid) -> bool {
        system.is_nil() || system.is_max() || self.get().is_some_and(|contacts| contacts.system == system)
    }

    /// Takes contacts, unless they are older or of another system.
    pub fn learn(&self, new: Contacts) {
        let mut known = self.known();
        let is_older = |old: &Arc<Contacts>| {
            (!old.is_seated() || old.system == new.system) && old.edition() < new.edition()
        };
        if known.contacts.as_ref().is_none_or(is_older) {
            known.is_unstored = known.has_storage;
            known.contacts = Some(Arc::new(new));
        }
    }

    /// The contacts, if a restart would forget them.
    pub fn unstored(&self) -> Option<Arc<Contacts>> {
        let known = self.known();
        known.contacts.clone().filter(|_| known.is_unstored)
    }

    /// These contacts are on media.
    pub fn note_stored(&self, stored: &Contacts) {
        let mut known = self.known();
        known.is_unstored &= known.contacts.as_deref() != Some(stored);
    }
}

/// The reply to MANAGEMENT / CONTACTS, whose request is empty.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Directions {
    /// What the engine knows. A lone one has no seats.
    pub contacts: Contacts,
    /// It has the services now.
    pub leads: bool,
}

/// MANAGEMENT / SET_REPLICAS. The reply is a [`SeatProgress`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SetReplicas {
    /// The caller.
    pub identity: Identity,
    /// The engines that are to keep the metadata; `None` changes nothing.
    pub ranks: Option<Vec<u32>>,
}

/// How far the metadata replicas have moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeatProgress {
    /// The engines that are to keep the metadata, in order.
    pub wanted: Vec<u32>,
    /// One of them that has stopped, or does not answer.
    pub away: Option<u32>,
    /// They vote, and no other engine has a seat.
    pub is_done: bool,
}

/// ENGINE / SEAT. The reply is a [`SeatAnswer`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SeatRequest {
    /// The engine has this replica, and its contacts do not name it.
    Has(u64),
    /// It has a seat, and no replica.
    Lacks {
        /// The seat as its contacts have it, with its present addresses.
        seat: Contact,
        /// Its storage.
        storage: Uuid,
        /// Which of its starts this is.
        life: Uuid,
    },
}

/// What an engine is to do about its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeatAnswer {
    /// Nothing for now.
    Wait,
    /// Make an empty one of this number.
    Make(u64),
    /// Remove it.
    Remove,
    /// Stop it and keep its files: the metadata has gone back to before it was made.
    Forgotten,
}
