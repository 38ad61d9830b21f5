//! Engines that leave their system for good.
//!
//! ```text
//! drained ──► excluded ──► its lease has ended ──► given up ──► removed
//! ```
//!
//! # Invariants
//!
//! * A removal loses no data, and lowers no `rd_fac`. If it is cut short, the same request goes on from there.
//! * A removed rank is not among [`Register::engines`], and no storage gets it again.
//! * Pool maps keep its targets, which name vpools. So it stays drained, and nobody waits for it.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::members::{Drain, MembersExclude, MembersReplace};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Table};
use daos_xstream::{Clock, Defect, Env, rpc::Status};
use uuid::Uuid;

use super::{leaving::LOOK_INTERVAL, maintenance::Maintenance, roster::Wish};
use crate::{
    pool_service::command::Command,
    system::register::{ENGINE, Register},
};

/// A removed rank leaves no record, so an empty engine can get it.
pub const REUSED_RANK: Defect = Defect::Named("reused-rank");

/// What the keys of removed ranks begin with, among the records of the system. The rank follows, highest byte first.
const REMOVED: &[u8] = b"removed ";
/// The same of ranks whose last storage was drained when it was given up.
const VACATED: &[u8] = b"vacated ";
/// A new leader knows that a drain is complete when the engines have counted their cells. That takes less than this.
const COUNTED_WITHIN: Duration = Duration::from_secs(4);

fn key(kind: &[u8], rank: u32) -> Vec<u8> {
    [kind, &rank.to_be_bytes()].concat()
}

impl<E: Env> Register<E> {
    /// The removed ranks, in order.
    pub fn removed(&self) -> Result<impl Iterator<Item = u32>, Refusal> {
        Ok(self.by_rank::<()>(REMOVED)?.into_keys())
    }

    pub fn is_removed(&self, rank: u32) -> bool {
        let Self::Records(session, _) = self else { return false };
        matches!(session.get(Uuid::nil(), Table::Main, &key(REMOVED, rank)), Ok(Some(_)))
    }

    /// Whether a rank has no storage, and its last one was drained. Unlike a drained rank it is given to the next new engine.
    pub fn is_vacated(&self, rank: u32) -> bool {
        let Self::Records(session, _) = self else { return false };
        self.engines().is_ok_and(|engines| engines.get(&rank).is_some_and(Uuid::is_nil))
            && matches!(session.get(Uuid::nil(), Table::Main, &key(VACATED, rank)), Ok(Some(_)))
    }

    /// Notes whether the storage that a rank gives up was drained. The session settles it.
    pub fn note_vacated(&self, rank: u32, is_vacated: bool) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        let mut batch = Batch::default();
        match is_vacated {
            true => batch.put(Table::Main, key(VACATED, rank), Vec::new()),
            false => batch.remove(Table::Main, key(VACATED, rank)),
        }
        session.submit(Uuid::nil(), batch)
    }

    /// Refuses an engine that asks for a removed rank. It gives up then.
    pub fn unless_removed(&self, rank: u32) -> Result<(), Refusal> {
        if !self.is_removed(rank) {
            return Ok(());
        }
        let text = format!(
            "engine {rank} was removed from its system; switch it off, or make it a new engine: list running engines in its mgmt_svc_replicas, then run daos_engine --config SERVER_FILE --clear"
        );
        Err(Refusal::new(Status::EXISTS, text))
    }

    /// The rank after all that the system has ever had.
    pub fn first_unused_rank(&self) -> Result<u32, Refusal> {
        Ok(self.engines()?.keys().next_back().copied().max(self.removed()?.max()).map_or(0, |last| last + 1))
    }

    /// Removes a rank whose storage is given up. The session settles it.
    fn remove(&self, env: &E, rank: u32) -> Result<(), Refusal> {
        let Self::Records(session, known) = self else { return Ok(()) };
        assert!(self.engines()?.get(&rank).is_some_and(Uuid::is_nil), "its storage cannot come back");
        let mut batch = Batch::default();
        batch.remove(Table::Main, key(ENGINE, rank));
        if !env.has_defect(REUSED_RANK) {
            batch.put(Table::Main, key(REMOVED, rank), Vec::new());
        }
        session.submit(Uuid::nil(), batch)?;
        if let Some(known) = &mut *known.borrow_mut() {
            Rc::make_mut(known).remove(&rank);
        }
        Ok(())
    }
}

/// What the removal of an engine waits for.
enum Stage {
    Draining,
    /// It has nothing, but may have a lease.
    Leased,
    Ready,
    Removed,
}

impl<E: Env> Maintenance<E> {
    /// Takes an engine out for good. The caller settles it.
    pub async fn remove(&self, &MembersReplace { identity, rank }: &MembersReplace) -> Result<(), Refusal> {
        let Some(session) = &self.service.leadership.session else {
            return Err(Refusal::new(
                Status::INVALID,
                "this engine is alone; dmg system stop takes it out of service",
            ));
        };
        let clock = self.service.env.clock();
        let counted = clock.now() + COUNTED_WITHIN;
        loop {
            session.check()?;
            match self.stage_of_removal(rank)? {
                Stage::Draining if clock.now() < counted => {}
                Stage::Draining => {
                    let text = format!(
                        "engine {rank} is still being drained; dmg system drain {rank} waits for the end"
                    );
                    return Err(Refusal::new(Status::IN_USE, text));
                }
                Stage::Leased => {
                    self.exclude(&MembersExclude { identity, ranks: vec![rank], is_out: true }, 0).await?
                }
                Stage::Ready => return self.forget_engine(rank),
                Stage::Removed => return Ok(()),
            }
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
    }

    /// Refuses if an administrator has to do something first.
    fn stage_of_removal(&self, rank: u32) -> Result<Stage, Refusal> {
        if self.register.is_removed(rank) {
            return Ok(Stage::Removed);
        }
        self.roster.check_known(&[rank])?;
        let in_use = |text: String| Err(Refusal::new(Status::IN_USE, text));
        if self.seats.has_seat(rank) {
            return in_use(format!(
                "engine {rank} has a metadata replica; name other engines with dmg system set-replicas first"
            ));
        }
        if let Some(text) = self.fixed_share(rank) {
            return in_use(format!("{text}; or destroy that pool"));
        }
        if self.register.engines()?[&rank].is_nil() {
            self.steering.views.check_enough_left(&[rank])?;
            return Ok(Stage::Ready);
        }
        let Some(drain) = self.drain_of(rank) else {
            return in_use(format!(
                "engine {rank} is not drained; run dmg system drain {rank} first, or dmg system replace {rank} if its storage is lost"
            ));
        };
        for pool in self.service.pools.with_table() {
            if pool.tables.borrow().rows.iter().any(|row| row.is_lost() && row.on(rank).is_some()) {
                let name = pool.name();
                return in_use(format!(
                    "engine {rank} may have an older state of lost data; run dmg pool revert {name} first, or destroy that pool"
                ));
            }
        }
        let is_out = self.service.reach.is_missed(rank) && self.roster.incarnation(rank).is_none();
        Ok(match drain {
            Drain::UnderWay => Stage::Draining,
            Drain::Done { .. } if is_out => Stage::Ready,
            Drain::Done { .. } => Stage::Leased,
        })
    }

    /// Drops all that was kept for an engine, and its rank.
    fn forget_engine(&self, rank: u32) -> Result<(), Refusal> {
        self.roster.wish(rank, |wish| Wish { is_drained: true, is_unawaited: true, ..wish })?;
        self.register.give_up(rank)?;
        for pool in self.service.pools.with_table() {
            debug_assert!(!self.steering.sets.would_lose(&pool, rank), "no vpool needs the engine");
            self.steering.sets.give_up_replicas(&pool, rank)?;
            let removed = Vec::from_iter(
                pool.tables.borrow().strays.keys().copied().filter(|(_, engine)| *engine == rank),
            );
            if !removed.is_empty() {
                pool.apply(
                    &Command::Strays { added: Vec::new(), removed },
                    &self.service.leadership.config.limits,
                )?;
            }
        }
        self.register.exclude(rank, false)?;
        self.service.reach.excluded.borrow_mut().remove(&rank);
        self.register.remove(&self.service.env, rank)?;
        self.service.reach.engine_count.set(self.register.engines()?.len());
        self.roster.gone.borrow_mut().remove(&rank);
        self.roster.chronicle.notify(
            rank,
            "Removed",
            &format!("an administrator has removed engine {rank} for good"),
        );
        self.roster.raise_feature_level()
    }

    /// Whether an engine may stay switched off.
    pub fn is_retired(&self, rank: u32) -> bool {
        !self.seats.has_seat(rank) && matches!(self.drain_of(rank), Some(Drain::Done { .. }))
    }
}
