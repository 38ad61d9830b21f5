//! Which engines keep the metadata: the leader's record of seats. `docs/dev/seats.md` describes the protocol.
//!
//! A system has no such record before its metadata first moves. Until then the founders have the seats, by their ranks.
//!
//! | Runs on | Files |
//! |---|---|
//! | the leader, with the roster | this one has the record; `requests` and `spreading` change it; `moving` carries out the pure `plan` |
//! | each engine | `entering` finds the system; the `keeper` runs the engine's replica; `metadata` reports on it |
//!
//! # Invariants
//!
//! * Each wanted engine has a seat, and so has the leading replica.
//! * Nobody hears of contacts before they are committed.

mod entering;
mod keeper;
mod metadata;
mod moving;
mod plan;
mod requests;
mod spreading;

pub use entering::{enrol, find_system, take_over};
pub use keeper::Keeper;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::{
    contacts::{Contact, Contacts},
    members::ReplicaState,
};
use daos_dsm_base::{engines::over_network, refusal::Refusal};
use daos_dsm_rdb::{
    Batch, Table,
    group::{Session, canaries::OLD_SEATS, numbers},
};
use daos_xstream::{Clock, Env, Fabric, Time, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{membership::Roster, register::Register};
use crate::{
    pool_service::{PoolService, SystemConfig},
    records::{decode, encode},
};

const KEY: &[u8] = b"seats";
/// Refuses a founder's request for a number in a system that has seats.
const SEATED: Status = Status::STALE_HANDLE;
/// A replica that is silent for so long beside a running engine needs an administrator.
const SILENCE_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    contacts: Contacts,
    /// The ranks that are to vote, in order.
    wanted: Vec<u32>,
    /// No replica has a higher number.
    last_number: u64,
    /// By rank, the start of the engine that has asked for its seat's number.
    lives: BTreeMap<u32, Uuid>,
}

/// The leader's record of seats.
pub struct Seats<E: Env> {
    service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
    roster: Rc<Roster<E>>,
    record: RefCell<Option<Record>>,
    /// The version of the contacts that engines are told, and since when.
    published: Cell<(u64, Time)>,
    /// The task that moves the replicas runs.
    is_kept: Cell<bool>,
}

impl<E: Env> Seats<E> {
    pub fn new(service: &Rc<PoolService<E>>, register: &Rc<Register<E>>, roster: &Rc<Roster<E>>) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            record: RefCell::default(),
            published: Cell::default(),
            is_kept: Cell::default(),
        })
    }

    /// Whether the system has a record of seats.
    pub fn is_seated(&self) -> bool {
        self.record.borrow().is_some()
    }

    /// Whether an engine has a metadata replica, is to get one, or has not given its own up yet.
    pub fn has_seat(&self, rank: u32) -> bool {
        let record = self.record.borrow();
        record.as_ref().map_or(rank < self.founders(), |record| record.contacts.seat(rank).is_some())
    }

    /// The engines that are to keep the metadata, in order.
    pub fn wanted_seats(&self) -> Vec<u32> {
        let record = self.record.borrow();
        record.as_ref().map_or_else(|| (0..self.founders()).collect(), |record| record.wanted.clone())
    }

    /// How many they are; 0: this engine is alone.
    pub fn replica_count(&self) -> u32 {
        self.wanted_seats().len() as u32
    }

    /// The ranks that have a replica, each with a number by which it is reached.
    pub fn numbered_seats(&self) -> Vec<(u32, u64)> {
        match &*self.record.borrow() {
            Some(record) => {
                record.contacts.seats.iter().filter_map(|seat| Some((seat.rank, seat.replica?))).collect()
            }
            None => (0..self.founders()).zip(1..).collect(),
        }
    }

    /// What an engine has of the metadata.
    pub fn replica_of(&self, rank: u32) -> ReplicaState {
        let Some(session) = &self.service.leadership.session else { return ReplicaState::Votes };
        let is_there = |replica: &u64| self.is_replica_at(*replica, rank);
        match self.has_seat(rank) {
            true if session.voters().iter().any(is_there) => ReplicaState::Votes,
            true if session.learners().iter().any(is_there) => ReplicaState::Learns,
            _ => ReplicaState::None,
        }
    }

    fn is_replica_at(&self, replica: u64, rank: u32) -> bool {
        match &*self.record.borrow() {
            Some(record) => record.contacts.seat(rank).is_some_and(|seat| seat.replica == Some(replica)),
            None => numbers::place(replica, self.founders()) == u64::from(rank) + 1,
        }
    }

    /// The engines that run, and whose replica counts as a voter but has long been silent.
    pub fn silent_seats(&self) -> Vec<u32> {
        let Some(session) = &self.service.leadership.session else { return Vec::new() };
        let (silent, now) = (session.silent_voters(SILENCE_MAX), self.service.env.clock().now());
        let (engines, mut ranks) = (self.roster.engines.borrow(), self.wanted_seats());
        ranks.retain(|rank| {
            engines.get(rank).is_some_and(|member| {
                member.is_in
                    && now.since(member.joined) > SILENCE_MAX
                    && now.since(member.heard) < SILENCE_MAX / 2
            }) && silent.iter().any(|replica| self.is_replica_at(*replica, *rank))
        });
        ranks
    }

    /// For a new leader.
    pub async fn load_seats(&self) -> Result<(), Refusal> {
        let (session, system) = self.of_several()?;
        let known = system.contacts.seated();
        let stored: Option<Record> =
            session.get(Uuid::nil(), Table::Main, KEY)?.map(|bytes| decode(&bytes)).transpose()?;
        let mut record = match (&stored, &known) {
            (Some(record), _) => record.clone(),
            // The metadata has gone back, or a replica that lagged has taken over.
            (None, Some(known)) => self.first_record(known.system, known.founders, known.generation)?,
            (None, None) => return self.register.check_replicas(self.founders()),
        };
        let (contacts, rank, replica) =
            (&mut record.contacts, self.service.leadership.config.rank, Some(session.number()));
        if contacts.generation < session.generation() {
            (contacts.generation, record.last_number) =
                (session.generation(), numbers::floor(session.generation()));
            if !self.service.env.has_defect(OLD_SEATS) {
                let own = Contact {
                    rank,
                    replica,
                    addresses: over_network(&self.service.env.fabric().addresses()),
                };
                // Another one of them may take over, too. These two must find each other.
                contacts.others = std::mem::replace(&mut contacts.seats, vec![own]);
                record.wanted = vec![rank];
            }
        }
        if stored.as_ref() != Some(&record)
            || known.is_some_and(|known| known.edition() > record.contacts.edition())
        {
            self.store_seats(record)?;
        } else {
            self.record.replace(stored);
        }
        self.publish_seats().await
    }

    fn founders(&self) -> u32 {
        self.service.leadership.config.system.as_ref().map_or(0, |system| system.replicas.len() as u32)
    }

    fn of_several(&self) -> Result<(&Session<E>, &SystemConfig), Refusal> {
        let text = "this engine is alone; give it a secret_file, name only it in mgmt_svc_replicas, and restart it, so that others can join; this cannot be undone";
        let both =
            self.service.leadership.session.as_ref().zip(self.service.leadership.config.system.as_ref());
        both.ok_or_else(|| Refusal::new(Status::INVALID, text))
    }

    fn seat_record(&self) -> Result<Record, Refusal> {
        self.record
            .borrow()
            .clone()
            .ok_or_else(|| Refusal::new(Status::TRY_AGAIN, "the system has no seats yet"))
    }

    /// The record in which the founders keep their seats and numbers.
    fn first_record(&self, system: Uuid, founders: u32, generation: u64) -> Result<Record, Refusal> {
        let (session, config) = self.of_several()?;
        let mut seats = Vec::new();
        for rank in 0..founders {
            let founder = Some(u64::from(rank) + 1);
            let voter =
                session.voters().into_iter().find(|voter| Some(numbers::place(*voter, founders)) == founder);
            let addresses =
                config.replicas.get(rank as usize).map(|all| over_network(all)).unwrap_or_default();
            seats.push(Contact {
                rank,
                addresses,
                replica: self.register.successor_at(rank, founders)?.or(voter),
            });
        }
        let contacts = Contacts { system, founders, generation, seats, ..Contacts::default() };
        Ok(Record {
            contacts,
            wanted: (0..founders).collect(),
            last_number: numbers::floor(generation),
            lives: BTreeMap::new(),
        })
    }

    /// Submits the next version of the record. The session settles it.
    fn store_seats(&self, mut record: Record) -> Result<(), Refusal> {
        let (session, system) = self.of_several()?;
        let contacts = &mut record.contacts;
        assert!(
            record.wanted.iter().all(|rank| contacts.seat(*rank).is_some()),
            "a wanted engine has a seat"
        );
        // The upper bits follow the clock, so that a change after a restored backup outranks what engines have learned since.
        let last = contacts.version.max(system.contacts.get().map_or(0, |known| known.version));
        let seconds = self.service.env.clock().wall().0 / 1_000_000_000;
        contacts.version = last + 1 + (seconds.saturating_sub(last >> 16) << 16);
        contacts.seats.sort_by_key(|seat| seat.rank);
        assert!(
            contacts.seats.is_sorted_by(|one, next| one.rank < next.rank),
            "an engine has one seat at most"
        );
        record.lives.retain(|rank, _| contacts.seat(*rank).is_some());
        let mut batch = Batch::default();
        batch.put(Table::Main, KEY.to_vec(), encode(&record));
        session.submit(Uuid::nil(), batch)?;
        self.record.replace(Some(record));
        Ok(())
    }

    /// Has the replies of this engine announce the contacts, once they are committed.
    async fn publish_seats(&self) -> Result<(), Refusal> {
        let ((session, system), contacts) = (self.of_several()?, self.seat_record()?.contacts);
        if self.published.get().0 < contacts.version {
            session.settled().await?;
            self.published.update(|before| before.max((contacts.version, self.service.env.clock().now())));
            system.contacts.learn(contacts);
        }
        Ok(())
    }
}
