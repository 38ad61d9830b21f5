//! An engine and its turn: whether it may serve with its storage, or is a copy of what another one serves.
//!
//! A copy that is being made equal cannot serve. So the storage that is made equal should be that of the engine which has failed:
//!
//! * An engine that has crashed lets its copy take over, however soon it is back.
//! * Whoever takes over resumes copying before it opens a pool. Storages that have all that was acknowledged stay whole then.

use std::{future::pending, rc::Rc, time::Duration};

use daos_xstream::{Bug, Clock, Env, rpc::Status};

use super::{
    several::{JOIN_INTERVAL, Links},
    stopping,
};
use crate::{
    copying::{CopyKeeper, Copying},
    refusal::Refusal,
    rpc::engine::{CopyAsked, Duties, DutiesAsked, Join, Turn, TurnAsked, procedure},
};

/// What a storage hears instead of a lease when its engine is drained, and others are ready.
pub const DRAINED: Status = Status::CHANGED;
/// What an engine hears instead of duties if it must neither wait for a copy nor go on without it.
pub const START_AGAIN: Status = Status::STALE_HANDLE;
/// How long an engine that has started waits for its copy to take over.
const YIELD_MAX: Duration = Duration::from_secs(4);

impl<E: Env> Links<E> {
    /// Whoever copies the storage of this engine.
    pub fn copying(&self) -> Option<Rc<dyn CopyKeeper>> {
        Some(self.env().locals().get::<Copying>()?.0.clone())
    }

    /// Asks whether this engine may serve with its storage. Returns since which session it may; `None`: not now. Then it is a copy.
    pub async fn take_turn(&self, join: &Join, stands_in: Option<u64>) -> Result<Option<u64>, Refusal> {
        let Some(copying) = self.copying() else { return Ok(Some(0)) };
        // Nobody else may write to its files yet.
        let is_ready = !self.had_turn.get();
        let targets = if is_ready { join.targets.clone() } else { Vec::new() };
        let asked = TurnAsked { rank: join.rank, storage: join.storage, life: join.life, stands_in, targets };
        let turn = match self.system() {
            Some(system) => system.turn(&asked).await?,
            None => self.engines().ask_leader::<_, Turn>(procedure::TURN, &asked).await?,
        };
        if turn.has_to_stop {
            stopping::take_order(self.env());
        }
        let spares_copies = is_ready && !self.env().planted(Bug::ForgottenHeir);
        if turn.is_its && turn.has_heir && spares_copies {
            let now = self.env().clock().now();
            let since = self.yields_since.get().unwrap_or(now);
            self.yields_since.set(Some(since));
            if now.since(since) < YIELD_MAX {
                return Ok(None);
            }
        }
        if turn.is_its {
            copying.take_turn(turn.number).await;
            if spares_copies {
                copying.resume(turn.resumed).await;
            }
            self.had_turn.set(true);
            return Ok(Some(turn.number));
        }
        if !is_ready && stands_in.is_none() {
            // Transactions under way, keys that are held, files in use: all of that is the other one's now.
            tracing::warn!(
                "another storage of this engine serves now; this one starts again, and becomes its copy"
            );
            copying.rest().await;
            copying.restart();
            return pending().await;
        }
        if stands_in.is_none() {
            copying.take_duties(Duties { stand_ins: turn.stand_ins, ..Duties::default() });
        }
        Ok(None)
    }

    /// Stops in order, so that another storage takes over, and starts again.
    pub async fn hand_over<T>(&self) -> T {
        tracing::info!("this engine is drained: another one takes over");
        self.leave().await;
        self.copying().inspect(|copying| copying.restart());
        pending().await
    }

    /// With which storage this engine serves, and how far it is copied.
    pub fn copies(&self, stands_in: bool) -> Option<CopyAsked> {
        let (copying, turn) = (self.copying()?, self.turn.get()?);
        let (wanted, reports) = (copying.wanted(), copying.reports());
        Some(CopyAsked { rank: self.rank(), stands_in, turn, wanted, reports, moves: copying.moves() })
    }

    /// Does for ever what the leader says is to be done for copies.
    pub async fn do_duties(&self, copying: &dyn CopyKeeper, stands_in: bool) {
        let clock = self.env().clock();
        loop {
            if let Some(own) = self.copies(stands_in) {
                let turn = own.turn;
                let asked = DutiesAsked { own, holds: copying.holds() };
                let duties = match self.system() {
                    Some(system) => system.duties(&asked).await,
                    None => self.engines().ask_leader(procedure::COPY, &asked).await,
                };
                if let Err(refusal) = &duties
                    && refusal.status == START_AGAIN
                    && !self.is_leaving.get()
                {
                    tracing::warn!(error = refusal.message, "this engine starts again");
                    self.is_leaving.set(true);
                    copying.rest().await;
                    return copying.restart();
                }
                // It may have lost its turn meanwhile.
                if let (Ok(duties), true) = (duties, self.turn.get() == Some(turn)) {
                    copying.take_duties(duties);
                }
            }
            clock.sleep_until(clock.now() + JOIN_INTERVAL).await;
        }
    }
}
