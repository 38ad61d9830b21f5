//! The leader's side of [turns](super::turns): what a storage hears that wants to serve.
//!
//! # Invariants
//!
//! * To ask for a turn changes no record of storages: the question may come late, or twice.
//! * The copy of an engine that cannot open its pools may be all there is. So it stays as it is until the engine is in.

use std::time::Duration;

use daos_xstream::{Clock, Env, rpc::Status};

use super::{
    System,
    copies::START_MAX,
    storages::{Content, Other, Place, Storages},
    turns::START_AGAIN,
};
use crate::{
    engines::over_network,
    refusal::Refusal,
    rpc::engine::{CopyAsked, CopyState, CopyTo, Turn, TurnAsked},
};

/// An engine that runs is heard within this time.
const HEARD_WITHIN: Duration = Duration::from_millis(750);

impl<E: Env> System<E> {
    /// Answers an engine, or a stand-in, that wants to serve.
    pub async fn turn(&self, asked: &TurnAsked) -> Result<Turn, Refusal> {
        let rank = asked.rank;
        if asked.stands_in.is_none() {
            self.register.claim(rank, asked.storage).await?;
        }
        let storages = self.copies.of(rank);
        let is_its = match asked.stands_in {
            // An earlier one may still run somewhere.
            Some(turn) => storages.stands_in() && storages.turn == turn,
            None => !storages.stands_in(),
        };
        let has_started = asked.stands_in.is_none() && !asked.targets.is_empty();
        if has_started && !is_its {
            let waits = (self.env.clock().now(), asked.life, asked.targets.clone());
            self.copies.waiting.borrow_mut().insert(rank, waits);
        }
        let has_heir = has_started && is_its && self.has_heir(rank, &storages);
        let resume = |other: &Other| {
            let targets =
                self.targets_at(rank, other.place).filter(|_| is_its && other.content == Content::Former)?;
            let targets = targets.iter().map(|addresses| over_network(addresses)).collect();
            Some(CopyTo { session: other.session, targets, is_behind: true })
        };
        let resumed = storages.others.iter().filter_map(resume).collect();
        // Copies of others are on its machine, whatever its own storage is.
        let stand_ins = if asked.stands_in.is_none() { self.stand_ins(rank) } else { Vec::new() };
        let has_to_stop = self.has_to_stop(rank, asked.life);
        if let Some(session) = &self.session {
            session.settled().await?;
        }
        Ok(Turn { number: storages.turn, is_its, stand_ins, has_heir, resumed, has_to_stop })
    }

    /// Whether an engine that has started can leave its turn to a copy. Not if one has failed with it that shares a storage: that one needs it.
    fn has_heir(&self, rank: u32, storages: &Storages) -> bool {
        let (now, engines, mut starting) =
            (self.env.clock().now(), self.engines.borrow(), self.copies.starting.borrow_mut());
        if storages.whole() == 0 {
            return false;
        }
        starting.retain(|_, since| now.since(*since) < START_MAX);
        let since = *starting.entry(rank).or_insert(now);
        let runs = |other: u32| {
            // A new leader has not heard of everybody yet.
            let heard = engines.get(&other).map_or(since, |member| member.heard);
            let has_started_too =
                starting.get(&other).is_some_and(|other| since.since(*other) < 4 * HEARD_WITHIN);
            now.since(heard) < HEARD_WITHIN && !has_started_too && !self.reach.is_out(other)
        };
        let is_heir = |other: &Other| {
            let holder = other.place.engine(rank);
            other.content == Content::Whole && runs(holder) && !self.is_stood_in(holder)
        };
        let known = self.copies.known.borrow();
        let mut held = known.iter().filter(|(_, theirs)| theirs.is_at(Place::At(rank)));
        storages.others.iter().any(is_heir)
            && held.all(|(other, theirs)| theirs.serves != Place::At(rank) && runs(*other))
    }

    /// Refuses duties to an engine that has not opened its pools yet. But its changes may wait for a copy that is lost, and it is not taken in
    /// without some. Then it has to start again.
    pub(super) fn check_opened(&self, asked: &CopyAsked) -> Result<(), Refusal> {
        let (rank, others) = (asked.rank, self.copies.of(asked.rank).others);
        let is_in = self.engines.borrow().get(&rank).is_some_and(|member| member.is_in);
        let is_spared = |other: &Other| match asked.state_of(other.session) {
            None => other.may_serve(),
            Some(_) => !is_in && other.content == Content::Former,
        };
        if !others.iter().any(is_spared) {
            return Ok(());
        }
        let is_stuck = asked.reports.iter().any(|report| {
            let other = others.iter().find(|other| other.session == report.session);
            report.state == CopyState::Lost || other.is_none_or(|other| self.is_forsaken(rank, other.place))
        });
        match is_stuck && !is_in {
            true => Err(Refusal::new(START_AGAIN, "a copy was lost before the engine was in")),
            false => Err(Refusal::new(Status::TRY_AGAIN, "the engine is not in yet")),
        }
    }
}
