//! One round of a mirror: a snapshot of the source is sent to a copy.
//!
//! # Invariants
//!
//! * All that a mirror knows is in the copy's state, and in the names of its snapshots. So any process can do the next round.
//! * The source keeps the snapshot that the copy shows, and the one that is being sent. The mirror's others are destroyed.
//! * The copy is claimed while the source's snapshots are taken and destroyed, so two mirrors of one copy take turns.

use std::time::Duration;

use daos_types::Epoch;
use daos_xstream::{Clock, Env, boxed, rpc::Status};

use super::{
    Frame, Received, Traffic, has_prefix,
    lineage::{Lineage, Past, other_past},
    receiving::{Claim, Receiving},
    refused,
};
use crate::{Container, DaosError, Pool};

/// How a mirror works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorOptions {
    /// From one round to the next, for the alert about its lag. Zero: no next round is promised.
    pub every: Duration,
    /// So many of the mirror's snapshots stay in the copy; one at least.
    pub keep: usize,
    /// A round that has failed goes on from where it was at most so long before.
    pub checkpoint: Duration,
}

impl Default for MirrorOptions {
    fn default() -> Self {
        Self { every: Duration::ZERO, keep: 3, checkpoint: Duration::from_secs(10) }
    }
}

impl<E: Env> Container<E> {
    /// Brings the copy `label` in `pool` up to date, or makes it. After a failure, the next call ends that round instead. This handle
    /// takes snapshots, so it is open for writing. The worlds of both clients have to run meanwhile.
    pub async fn mirror_to(
        &self,
        pool: &Pool<E>,
        label: &str,
        options: MirrorOptions,
        mut report: impl FnMut(&Traffic),
    ) -> Result<Received, DaosError> {
        if self.handle().copy_state().await?.is_some() {
            return Err(refused(
                Status::INVALID,
                "the container is a copy itself; mirror its source, or send its snapshots",
            ));
        }
        let described = self.header(Epoch::ZERO, Epoch::ZERO).await?;
        let mut claim = Claim::of(pool, label, Some(&described)).await?;
        let outcome = self.round(&mut claim, options, &mut report).await;
        claim.container.close_after(outcome).await
    }

    #[boxed]
    async fn round(
        &self,
        claim: &mut Claim<E>,
        options: MirrorOptions,
        report: &mut dyn FnMut(&Traffic),
    ) -> Result<Received, DaosError> {
        let prefix = format!("mirror-{:.12}-", claim.container.handle().container().simple().to_string());
        let base = claim.state.source_epoch;
        claim.check_base(&self.header(base, base).await?)?;
        let identity_of = async |epoch| self.handle().snapshot_identity(epoch, false).await;
        let past = claim.check_past(identity_of(base).await?).await?;
        claim.state.every_seconds = options.every.as_secs_f64().ceil() as u64;
        let snapshots = self.snapshot_list().await?;
        if base != Epoch::ZERO && snapshots.iter().all(|snapshot| snapshot.epoch != base) {
            // Every past has that epoch, so only a remembered identity proves its state.
            if past != Past::Same {
                return Err(other_past(base));
            }
            // It is too late if history has ended, too.
            self.keep(base, &prefix).await.map_err(|error| match Status(error.status()) {
                Status::EPOCH_GONE | Status::BAD_EPOCH => {
                    let message = format!("the source no longer has epoch {base}, which the copy shows; mirror into a new container");
                    refused(Status::EPOCH_GONE, message)
                }
                _ => error,
            })?;
        }
        let is_own = |epoch: Epoch| {
            snapshots.iter().any(|snapshot| snapshot.epoch == epoch && has_prefix(snapshot, &prefix))
        };
        let (epoch, cursor) = match claim.kept.resume.clone().filter(|(epoch, _)| is_own(*epoch)) {
            Some((epoch, cursor))
                if Past::of(claim.kept.identities.resume, identity_of(epoch).await?) != Past::Other =>
            {
                (epoch, cursor)
            }
            _ => {
                claim.clean().await?;
                self.release(&prefix, &[base]).await?;
                (self.keep_present(&prefix).await?, Default::default())
            }
        };
        let mut header = self.header(epoch, base).await?;
        // An epoch has one snapshot. If that is another's, it may be gone before the next round.
        let is_borrowed = header.name.as_ref().is_none_or(|name| !name.as_str().starts_with(&prefix));
        let sent = self.handle().snapshot_identity(epoch, is_borrowed).await?;
        // Cleaning takes time. From here on, the end of the stream notices a loss.
        claim.check_past(identity_of(base).await?).await?;
        header.name = format!("{prefix}{epoch}").parse().ok();
        if epoch == base && claim.state.shown != Epoch::ZERO {
            // A transactional source has committed nothing.
            if past == Past::Unchecked {
                claim.kept.identities.source = sent;
            }
            claim.state.taken_ms = header.taken_ms;
            claim.store().await?;
            return Ok(Received {
                epoch: claim.state.shown,
                name: header.name,
                source_epoch: base,
                traffic: Traffic::default(),
                is_base_unchecked: past == Past::Unchecked,
            });
        }
        if claim.state.shown == Epoch::ZERO {
            // The lag of a first round counts from its beginning.
            claim.state.taken_ms = header.taken_ms;
        }
        let is_resumed =
            claim.kept.resume.replace((epoch, cursor.clone())).is_some_and(|(before, _)| before == epoch);
        claim.kept.identities.resume = sent;
        let lineage = Lineage { base: claim.kept.identities.source, sent };
        let (mut sending, mut receiving) =
            (self.send_from(header.clone(), lineage, cursor).await?, Receiving::new(header));
        (receiving.base, receiving.sent) = (past, sent);
        let outcome = self.transfer(&mut sending, (&mut receiving, claim), options.checkpoint, report).await;
        receiving.abandon().await;
        if is_resumed && outcome.as_ref().is_err_and(|error| error.status() == Status::NO_SPACE.0) {
            // If this fails, the next round comes here again.
            let _ = self.give_up_if_outdated(claim).await;
        }
        let received = outcome?;
        self.release(&prefix, &[epoch]).await?;
        let mut own = claim.container.snapshot_list().await?;
        own.retain(|snapshot| has_prefix(snapshot, &prefix));
        let newest =
            Vec::from_iter(own.iter().rev().take(options.keep.max(1)).map(|snapshot| snapshot.epoch));
        claim.container.release(&prefix, &newest).await?;
        Ok(received)
    }

    /// Has the next round take a new snapshot if the source has dropped data. That may fit where this one never will.
    async fn give_up_if_outdated(&self, claim: &mut Claim<E>) -> Result<(), DaosError> {
        if claim.kept.is_dirty
            && self.handle().query_with_space().await?.space.is_some_and(|space| space.history_bytes > 0)
        {
            claim.kept.resume = None;
            claim.store().await?;
        }
        Ok(())
    }

    async fn transfer(
        &self,
        sending: &mut super::Sending<E>,
        (receiving, claim): (&mut Receiving<E>, &mut Claim<E>),
        checkpoint: Duration,
        mut report: impl FnMut(&Traffic),
    ) -> Result<Received, DaosError> {
        let clock = self.env().clock();
        let mut due = clock.now() + checkpoint;
        loop {
            match sending.next().await? {
                Frame::Header(_) => {}
                Frame::End => return receiving.finish(claim).await,
                frame => receiving.take(claim, frame).await?,
            }
            report(&receiving.traffic);
            if let Some(cursor) = sending.cursor().filter(|_| clock.now() >= due) {
                receiving.checkpoint().await?;
                claim.mark_dirty().await?;
                claim.kept.resume = claim.kept.resume.take().map(|(epoch, _)| (epoch, cursor));
                claim.store().await?;
                due = clock.now() + checkpoint;
            }
        }
    }
}
