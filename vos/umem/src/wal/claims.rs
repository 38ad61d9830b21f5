//! Claims: blocks outside the heap that become durable together with the frame that names them.
//!
//! The frame has their place and hash. If the newest frame's blocks have other bytes, it is torn (`newest.rs`).
//!
//! # Invariants
//!
//! * A frame is written only when the one before is durable with its claims.
//! * A claim keeps its bytes until it is durable, so that a failed flush is repeated with its writes.
//! * Blocks that the last two durable frames claim are not used again. Otherwise damage to the newest frame would tear the one before.
//! * Both super-blocks have version 3 before the first claim.

use std::{
    cell::{Cell, OnceCell, RefCell},
    ops::Range,
    rc::{Rc, Weak},
};

use daos_xstream::{Defect, Durability, Env, FileCommit, IoBuffer, MediaError, MediaFile, join_all};

use crate::{
    Series, StoreError,
    wal::{Chore, File, Wal, frame::ClaimRecord},
};

/// Canary: freed blocks are used again although a replay may check their claim.
pub const REUSED_CLAIM: Defect = Defect::Named("reused-claim");
/// Canary: a frame does not flush the blocks that were written ahead of it.
pub const UNFLUSHED_CLAIM: Defect = Defect::Named("unflushed-claim");

/// Limits of the claims that are not durable yet. They bound memory, a commit, and what a replay reads.
const HELD_BYTES_MAX: usize = 16 << 20;
const HELD_MAX: usize = 128;
/// Longer writes do not wait for their frame: small commits would queue behind them.
pub const DEFERRED_BYTES_MAX: usize = 128 << 10;

/// Bytes for blocks that a transaction is about to name. See [`Transaction::claim`](crate::Transaction::claim).
pub struct Claim {
    pub(super) record: ClaimRecord,
    /// Among all files of the blocks.
    place: Range<u64>,
    bytes: IoBuffer,
    /// They are written with the frame. Otherwise their owner has written them, without a flush.
    is_deferred: bool,
    /// Of [`Claims::failures`], before they were written.
    failures: u64,
}

/// Whether frames may have claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Software that knows none may have to open the heap.
    Forbidden,
    /// The version rises when the first one is wanted.
    Allowed,
    /// The checkpoint task writes the super-blocks.
    Raising,
    On,
}

pub(crate) struct Claims<E: Env> {
    pub(super) phase: Cell<Phase>,
    pub files: OnceCell<Rc<Series<E>>>,
    /// Counts failed writes and flushes of these files. Each may have lost all that was not flushed.
    pub failures: Cell<u64>,
    held: RefCell<Vec<Weak<Claim>>>,
    /// Those of a frame that could not be written. Readers must still find them.
    pub(super) abandoned: RefCell<Vec<Rc<Claim>>>,
    /// What the last two durable frames claim.
    recent: RefCell<[Vec<Range<u64>>; 2]>,
    /// So many more frames are wanted, also empty ones.
    pub(super) frames_wanted: Cell<u8>,
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start < other.end && other.start < one.end
}

impl<E: Env> Claims<E> {
    pub(super) fn new(phase: Phase) -> Self {
        Self {
            phase: Cell::new(phase),
            files: OnceCell::new(),
            failures: Cell::new(0),
            held: RefCell::default(),
            abandoned: RefCell::default(),
            recent: RefCell::default(),
            frames_wanted: Cell::new(0),
        }
    }

    pub fn allow(&self) {
        self.phase.update(|phase| if phase == Phase::Forbidden { Phase::Allowed } else { phase });
    }

    /// Whether some of these bytes are still to be written by a frame.
    pub fn is_deferred(&self, bytes: &Range<u64>) -> bool {
        let held = self.held.borrow();
        held.iter().filter_map(Weak::upgrade).any(|claim| claim.is_deferred && overlap(&claim.place, bytes))
    }

    pub fn bytes(&self, wanted: &Range<u64>) -> Option<IoBuffer> {
        self.held.borrow().iter().filter_map(Weak::upgrade).find_map(|claim| {
            let start = wanted.start.checked_sub(claim.place.start)? as usize;
            claim.bytes.get(start..start + (wanted.end - wanted.start) as usize).map(IoBuffer::copy_of)
        })
    }

    fn locate(&self, claim: &Claim) -> (File<E>, u64) {
        self.files.get().expect("claims have their files").locate(claim.place.start)
    }

    /// What a frame with these claims does to their files. Neighbours become one write.
    pub(super) fn to_commit(&self, env: &E, claims: &mut [Rc<Claim>]) -> Vec<FileCommit<File<E>>> {
        claims.sort_unstable_by_key(|claim| claim.place.start);
        let write = |run: &[Rc<Claim>]| match run {
            [only] => (only.record.offset, only.bytes.whole()),
            _ => (run[0].record.offset, IoBuffer::joined(run.iter().map(|claim| claim.bytes.as_slice()))),
        };
        let of_file = |claims: &[Rc<Claim>]| FileCommit {
            file: self.locate(&claims[0]).0,
            writes: claims
                .chunk_by(|one, next| {
                    one.place.end == next.place.start && one.is_deferred == next.is_deferred
                })
                .filter(|run| run[0].is_deferred)
                .map(write)
                .collect(),
            flushes: claims.iter().any(|claim| !claim.is_deferred) && !env.has_defect(UNFLUSHED_CLAIM),
        };
        let files = claims.chunk_by(|one, next| one.record.file == next.record.file).map(of_file);
        files.filter(|file| file.flushes || !file.writes.is_empty()).collect()
    }

    /// Writes those claims again, durably, that a failure may have lost.
    pub(super) async fn write_lost(&self, claims: &[Rc<Claim>]) -> Result<(), MediaError> {
        let writes = claims.iter().filter(|claim| claim.failures != self.failures.get()).map(async |claim| {
            let (file, offset) = self.locate(claim);
            file.write(offset, claim.bytes.whole(), Durability::Durable).await
        });
        let written = join_all(writes).await.into_iter().try_for_each(|(_, written)| written);
        written.inspect_err(|_| self.note_failure())
    }

    pub fn note_failure(&self) {
        self.failures.update(|failures| failures + 1);
    }

    /// The next frame is durable, with these claims.
    #[inline]
    pub(super) fn note_frame(&self, claims: Vec<Rc<Claim>>) {
        let mut recent = self.recent.borrow_mut();
        recent.swap(0, 1);
        recent[1].clear();
        recent[1].extend(claims.iter().map(|claim| claim.place.clone()));
        self.frames_wanted.update(|wanted| wanted.saturating_sub(1));
    }
}

impl<E: Env> Wal<E> {
    /// See [`Store::takes_claims`](crate::Store::takes_claims).
    pub fn takes_claims(&self) -> bool {
        if self.claims.phase.get() == Phase::Allowed {
            self.claims.phase.set(Phase::Raising);
            self.chores.borrow_mut().push_back(Chore::RaiseVersion);
            self.chore.raise();
        }
        self.claims.phase.get() == Phase::On
    }

    /// See [`Store::new_claim`](crate::Store::new_claim).
    pub fn new_claim(&self, position: u64, bytes: IoBuffer, is_deferred: bool) -> Option<Rc<Claim>> {
        assert_eq!(self.claims.phase.get(), Phase::On, "the version rises before the first claim");
        let (files, mut held) = (self.claims.files.get()?, self.claims.held.borrow_mut());
        held.retain(|claim| claim.strong_count() > 0);
        let held_bytes: usize = held.iter().filter_map(Weak::upgrade).map(|claim| claim.bytes.len()).sum();
        if held.len() >= HELD_MAX || held_bytes + bytes.len() > HELD_BYTES_MAX {
            return None;
        }
        let identity = self.with_log(|log| log.replay_start().0);
        let record =
            ClaimRecord::new(&identity, files.index_of(position), files.locate(position).1, bytes.as_slice());
        let (place, failures) = (position..position + bytes.len() as u64, self.claims.failures.get());
        let claim = Rc::new(Claim { record, place, bytes, is_deferred, failures });
        held.push(Rc::downgrade(&claim));
        Some(claim)
    }

    /// See [`Store::may_reuse`](crate::Store::may_reuse).
    pub fn may_reuse(&self, bytes: &Range<u64>) -> bool {
        let recent = self.claims.recent.borrow();
        let frame = recent.iter().rposition(|claims| claims.iter().any(|claimed| overlap(claimed, bytes)));
        let Some(frame) = frame.filter(|_| !self.env.has_defect(REUSED_CLAIM)) else { return true };
        self.claims.frames_wanted.update(|wanted| wanted.max(frame as u8 + 1));
        self.flush.raise();
        false
    }

    /// See [`Store::until_reusable`](crate::Store::until_reusable).
    pub async fn until_reusable(&self) -> Result<bool, StoreError> {
        let wanted = u64::from(self.claims.frames_wanted.get());
        let goal = self.next_frame.get() + wanted;
        let ended = || {
            if self.next_frame.get() >= goal {
                return Some(Ok(wanted > 0));
            }
            self.flush.raise();
            if self.is_blocked() { self.check_unstalled() } else { self.check() }.err().map(Err)
        };
        self.room_waiters.wait(0, ended).await
    }
}
