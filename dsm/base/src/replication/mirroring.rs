//! The mirrors of vpools, as an xstream that hosts primaries sees them. DSR provides them.

use std::{pin::Pin, rc::Rc};

use daos_dsm::{
    pool_map::TargetId,
    rpc::hosting::{ResyncPolicy, SessionReport, SessionTo, VpoolName},
};
use uuid::Uuid;

use crate::{refusal::Refusal, replication::table::Policy};

/// Work that is under way.
pub type Work<T> = Pin<Box<dyn Future<Output = T>>>;

/// What a mirror tells its primary, in the step in which it happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirrorNews {
    /// A secondary is in sync, or its resync has failed.
    ResyncEnded,
    /// A secondary that was in sync takes no more writes. They wait until the leader has dropped it.
    SecondaryLost,
    /// The drive here has refused a write, and a secondary is in sync.
    DriveFailed,
}

/// The replicas on one xstream.
pub trait Replicas {
    /// Takes a replica over as the primary of a term. Refused if it has seen a later term or session.
    fn begin(
        &self,
        vpool: VpoolName,
        term: u64,
        secondaries: usize,
        listener: Box<dyn Fn(MirrorNews)>,
    ) -> Work<Result<Rc<dyn Mirror>, Refusal>>;

    /// Has a replica refuse sessions before `number`. Returns the last term that has written to it; 0 if it does not say.
    fn last_term(&self, vpool: VpoolName, number: u64) -> Work<Result<u64, Refusal>>;

    /// Removes a replica, unless it has seen a term or session after `number`.
    fn remove(&self, vpool: VpoolName, number: u64) -> Work<Result<(), Refusal>>;

    /// Undoes the unfinished resync of a replica, unless it has seen a term or session after `number`. False: it has no whole state.
    fn revert(&self, vpool: VpoolName, number: u64) -> Work<Result<bool, Refusal>>;

    /// Moves the files of a target to the folder of its vpool, from where they lay before their pool had a table.
    fn adopt(&self, id: TargetId, vpool: VpoolName) -> Work<Result<(), Refusal>>;

    /// Removes all such files of a pool that were not moved.
    fn remove_shares(&self, pool: Uuid) -> Work<Result<(), Refusal>>;

    /// Ends all terms and sessions of a pool's replicas that are numbered below `number`, also those that are still to arrive.
    fn close_pool(&self, pool: Uuid, number: u64) -> Work<()>;
}

/// Brings the writes of one primary to its secondaries.
pub trait Mirror {
    /// Goes on with secondaries that have all acknowledged writes, before the first change. Returns the engines with which it does.
    fn resume(&self, sessions: Vec<SessionTo>) -> Work<Vec<u32>>;

    /// From now on also asks these replicas, which have no session, for what is damaged here.
    fn consult(&self, replicas: &[SessionTo]);

    /// Begins to verify all files, and to take what is damaged from a replica that is to be removed. Returns whether that is done.
    fn salvage(&self, replica: &SessionTo) -> bool;

    /// Has these sessions from now on, and no others. New ones begin with a resync.
    fn set(&self, sessions: &[SessionTo], is_paused: bool);

    /// Goes by this from now on. It comes after each list of sessions.
    fn follow(&self, policy: ResyncPolicy);

    /// How far the sessions are.
    fn reports(&self) -> Vec<SessionReport>;

    /// Gives up the resyncs that have not ended.
    fn cancel_resyncs(&self);

    /// Returns when the secondaries know that they have all that was written.
    fn settle(&self) -> Work<()>;

    /// Has all writes fail from now on, also those that wait for a secondary.
    fn fence(&self);

    /// The same, and returns when nothing is written any more. The files are a secondary's then. If the replica `is_damaged`, its
    /// next resync compares everything.
    fn end(&self, is_damaged: bool) -> Work<()>;
}

/// Both halves of DSR's service, in the locals of an xstream. An engine without them has no pools with their own redundancy.
pub struct Replication {
    /// The replicas here.
    pub replicas: Rc<dyn Replicas>,
    /// What the leader goes by.
    pub policy: Rc<dyn Policy>,
}
