//! A round: from the sums of one snapshot to those of the next.
//!
//! | The head has | Next step |
//! |---|---|
//! | a snapshot that is gone, as after a promotion | forget both snapshots |
//! | no pending snapshot | if something has changed, take one and make it pending |
//! | a pending snapshot | store the new sums, make it the base, and destroy the older ones |
//!
//! # Invariants
//!
//! * A snapshot becomes pending only if the head is the same before and after it is taken. So it has the whole sums of the base.
//! * New sums are computed from those in the pending snapshot, and not from the present ones. So any process can repeat a round.
//! * A round that finds no space gives up all snapshots. They would keep the data that users remove to make room.

use daos_dsm::{client::DsmError, rpc::control::SnapshotEntry};
use daos_dsr::client::{Container, DsrError};
use daos_types::Epoch;
use daos_xstream::{Env, Rng, boxed, rpc::Status};

use super::{
    COUNTED_TWICE,
    ledger::{Head, Ledger, Pin, State},
    tally::Tallied,
};
use crate::{
    Fs, FsError, accounting,
    accounting::{limits, tally},
    history::is_gone,
};

const PREFIX: &str = "daos-account-";
/// Steps of one call. It needs more than five only if other jobs keep taking its snapshots away.
const STEPS_MAX: usize = 32;

/// How much a round had to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RoundKind {
    /// Nothing: the container is idle, or another job was faster.
    #[default]
    Unchanged,
    /// What has changed since the last round.
    Changes,
    /// All entries.
    Everything,
}

/// What [`Fs::account`] has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Round {
    /// How much it had to read.
    pub kind: RoundKind,
    /// The records of the tree that it has read.
    pub records: u64,
    /// The snapshot that the sums show.
    pub epoch: Epoch,
}

/// Whether a snapshot is one that accounting keeps from one round to the next.
pub fn is_own_snapshot(snapshot: &SnapshotEntry) -> bool {
    let tag = snapshot.name.as_ref().and_then(|name| name.as_str().strip_prefix(PREFIX));
    tag.is_some_and(|tag| tag.len() == 16 && tag.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

fn name_of(tag: u64) -> String {
    format!("{PREFIX}{tag:016x}")
}

fn failed(error: DsmError) -> FsError {
    DsrError::from(error).into()
}

struct Job<'a, E: Env> {
    fs: &'a Fs<Container<E>>,
    ledger: Ledger<E>,
    round: Round,
    /// The first snapshot that this call has taken. It has all that was changed before the call.
    wanted: Option<Epoch>,
}

impl<E: Env> Fs<Container<E>> {
    /// Brings the sums up to date: afterwards they have every change whose call had returned before. `report` hears how many records
    /// were read.
    ///
    /// It costs what has changed since the last call, and keeps one snapshot until the next. If nothing has changed it stores nothing.
    /// It may be cut off at any time, and may run in several processes at once.
    #[boxed]
    pub async fn account(&self, report: &mut dyn FnMut(u64)) -> Result<Round, FsError> {
        let mut job = job(self).await?;
        let outcome = job.run(report).await;
        if outcome.as_ref().is_err_and(|error| error.errno() == Status::NO_SPACE.0) {
            job.release(Epoch::MAX).await?;
        }
        outcome.map(|()| job.round)
    }

    /// Has the next round count everything again. The sums stay until then.
    #[boxed]
    pub async fn distrust_sums(&self) -> Result<(), FsError> {
        let job = job(self).await?;
        while !job.forget_snapshots(&job.ledger.head().await?).await? {}
        Ok(())
    }

    /// Removes the sums and the snapshot of accounting. Limits stay, and have no effect until the next round.
    #[boxed]
    pub async fn stop_accounting(&self) -> Result<(), FsError> {
        let job = job(self).await?;
        job.ledger.document.punch(Epoch::MAX).await?;
        job.release(Epoch::MAX).await
    }
}

impl<E: Env> Job<'_, E> {
    async fn run(&mut self, report: &mut dyn FnMut(u64)) -> Result<(), FsError> {
        for _ in 0..STEPS_MAX {
            let head = self.ledger.head().await?;
            match self.step(&head, report).await {
                Ok(Some(base)) => {
                    self.round.epoch = base;
                    return self.release(base).await;
                }
                Ok(None) => {}
                // Another job has ended the round, or somebody has destroyed a snapshot.
                Err(error) if is_gone(&error) => {}
                Err(error) => return Err(error),
            }
        }
        let message = "other jobs or a rollback keep changing the sums; try again".to_owned();
        Err(failed(DsmError::Refused { status: Status::TRY_AGAIN, message }))
    }

    /// Returns the base once the sums are up to date.
    async fn step(&mut self, head: &Head, report: &mut dyn FnMut(u64)) -> Result<Option<Epoch>, FsError> {
        let (State { base, pending, .. }, snapshots) = (head.state, self.snapshots().await?);
        let is_there = |pin: Pin| {
            let named = snapshots.iter().find(|snapshot| snapshot.epoch == pin.epoch);
            named
                .and_then(|snapshot| snapshot.name.as_ref())
                .is_some_and(|name| name.as_str() == name_of(pin.tag))
        };
        match (base, pending) {
            _ if !base.into_iter().chain(pending).all(is_there) => drop(self.forget_snapshots(head).await?),
            (_, Some(pending)) => self.count(head, pending, report).await?,
            (Some(base), None) if self.is_current(base.epoch).await? => return Ok(Some(base.epoch)),
            (_, None) => self.begin(head).await?,
        }
        Ok(None)
    }

    async fn is_current(&self, base: Epoch) -> Result<bool, FsError> {
        if let Some(wanted) = self.wanted {
            return Ok(base >= wanted);
        }
        if tally::has_changed_since(self.fs, base).await? {
            return Ok(false);
        }
        // Mounts may have gathered changes.
        self.fs.0.targets.handle().settle(Epoch::MAX, true).await.map_err(failed)?;
        Ok(!tally::has_changed_since(self.fs, base).await?)
    }

    async fn begin(&mut self, head: &Head) -> Result<(), FsError> {
        let (tag, time) = (accounting::env_of(self.fs).rng().next_u64(), self.fs.0.now());
        let name = name_of(tag).parse().expect("a prefix and digits are a label");
        let epoch =
            self.fs.0.targets.handle().snapshot_create_named(Epoch::MAX, Some(name)).await.map_err(failed)?;
        self.wanted.get_or_insert(epoch);
        if !self.change(head, State { pending: Some(Pin { epoch, tag, time }), ..head.state }).await? {
            self.destroy(epoch).await?;
        }
        Ok(())
    }

    async fn count(&mut self, head: &Head, pending: Pin, report: &mut dyn FnMut(u64)) -> Result<(), FsError> {
        let (fs, base) = (self.fs, head.state.base.filter(|_| !head.state.is_torn));
        let sums_at =
            if accounting::env_of(fs).has_defect(COUNTED_TWICE) { Epoch::MAX } else { pending.epoch };
        let changes = match base {
            Some(base) => match tally::tally(fs, [base.epoch, pending.epoch], sums_at, report).await {
                Err(FsError::Corrupt(_)) => None,
                tallied => Some(tallied?).filter(|tallied| !tallied.is_torn),
            },
            None => None,
        };
        let (kind, Tallied { writes, is_torn, records }) = match changes {
            Some(changes) => (RoundKind::Changes, changes),
            None => (
                RoundKind::Everything,
                tally::tally(fs, [Epoch::ZERO, pending.epoch], sums_at, report).await?,
            ),
        };
        let done =
            State { base: Some(pending), pending: None, is_torn, counted_at: Some(pending.time), nonce: 0 };
        if self.ledger.store(head, &writes).await?
            && limits::list_exceeded(fs, head).await?
            && self.change(head, done).await?
        {
            self.round.kind = self.round.kind.max(kind);
            self.round.records += records;
            self.release(pending.epoch).await?;
        }
        Ok(())
    }

    async fn forget_snapshots(&self, head: &Head) -> Result<bool, FsError> {
        self.change(head, State { base: None, pending: None, ..head.state }).await
    }

    /// False if another job has changed the head.
    async fn change(&self, head: &Head, state: State) -> Result<bool, FsError> {
        let next = Head::of(State { nonce: accounting::env_of(self.fs).rng().next_u64(), ..state });
        self.ledger.store(head, &next.write()).await
    }

    async fn snapshots(&self) -> Result<Vec<SnapshotEntry>, FsError> {
        let mut snapshots = self.fs.0.targets.handle().snapshot_list().await.map_err(failed)?;
        snapshots.retain(is_own_snapshot);
        Ok(snapshots)
    }

    /// Destroys the snapshots of accounting that are older than `base`. None of them can become pending any more.
    async fn release(&self, base: Epoch) -> Result<(), FsError> {
        for snapshot in self.snapshots().await?.iter().filter(|snapshot| snapshot.epoch < base) {
            self.destroy(snapshot.epoch).await?;
        }
        Ok(())
    }

    async fn destroy(&self, epoch: Epoch) -> Result<(), FsError> {
        match self.fs.0.targets.handle().snapshot_destroy(epoch).await {
            Err(error) if error.status() != Status::NOT_FOUND => Err(failed(error)),
            _ => Ok(()),
        }
    }
}

async fn job<E: Env>(fs: &Fs<Container<E>>) -> Result<Job<'_, E>, FsError> {
    accounting::check_accountable(fs)?;
    if fs.0.targets.handle().copy_state().await.map_err(failed)?.is_some() {
        let message = "the container is a read-only copy, and shows the sums of its source".to_owned();
        return Err(failed(DsmError::Refused { status: Status::READ_ONLY, message }));
    }
    Ok(Job { fs, ledger: accounting::ledger_of(fs)?, round: Round::default(), wanted: None })
}
