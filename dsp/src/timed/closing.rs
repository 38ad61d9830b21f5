//! Storing the times of a file's writes, and with its last writer its size.
//!
//! # Invariants
//!
//! * The mark goes only in a transaction that finds no other use, and the entry as it was before the size was learnt.
//! * A writer stores its times, or has seen the entry change after its last write. So whoever has learnt a size before that write is refused.
//! * The array is asked for its size only after no other use was found. A [sole writer](super::remembered) does not ask.
//! * The mark stays if a use has begun since then. A writer that dies, or drops its handle, stores no times.

use daos_dsm::rpc::object::flags;
use daos_dsr::client::{Change, Condition, Record, Step};
use daos_types::{Epoch, ObjectId};
use daos_xstream::Defect;

use crate::{
    FsError,
    directory::entry::Read,
    file::OpenFile,
    format::layout::akey,
    fs::{Shared, Store},
    timed::{
        flags_of,
        in_use::is_in_use,
        is_outdated,
        sizes::Reached,
        timed_file::{STATE, has_held},
        uses::UseState,
    },
};

/// A canary: only a sole writer takes the mark away.
pub const KEPT_MARK: Defect = Defect::Named("kept-mark");

/// After so many refusals the mark stays, and a later close takes it away.
const REFUSALS_MAX: u32 = 8;

/// Which writes the times of an entry lack.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Times {
    /// Those of this handle, and maybe of others.
    Own,
    /// At most those of others, who have died.
    Others,
    /// None: the array was changed to restore a state.
    Kept,
}

fn is_used(outcome: &Result<(), FsError>) -> bool {
    matches!(outcome, Err(FsError::Storage(error)) if is_in_use(error))
}

impl<T: Store> Shared<T> {
    fn step_to_be_alone(&self, file: ObjectId, user: u64) -> Result<Step<'static>, FsError> {
        self.step_for_users(file, vec![Condition::Unused(user)], Change::Nothing)
    }

    /// The number of a use; for 0, a new one that keeps two callers without a use apart.
    pub(crate) fn user_or_new(&self, user: u64) -> u64 {
        if user == 0 { self.uses.next_number(self.options.random) } else { user }
    }

    /// Fails if a file has any use but that of `user`, or if somebody else is storing its size. Its home notices new uses from now on.
    /// Returns a step that is refused after such a use, if it has the flag [`UNREAD`](flags::UNREAD).
    pub(crate) async fn check_alone(&self, file: ObjectId, user: u64) -> Result<Step<'static>, FsError> {
        let step = self.step_to_be_alone(file, user)?;
        self.targets.transact_sole(std::slice::from_ref(&step), &[flags::ARMS]).await?;
        Ok(step)
    }
}

impl<T: Store> OpenFile<T> {
    /// Stores the time of the last change, if the file was `changed`. With a `size`, the mark goes if the other step finds no other use.
    async fn store(
        &self,
        entry: &Read<T>,
        changed: bool,
        size: Option<(Reached, Step<'static>)>,
        sole: &[u16],
    ) -> Result<(), FsError> {
        // A writer that has died has left its time with the array alone.
        let unstored =
            size.as_ref().map(|(reached, _)| reached.written_at).filter(|at| *at > entry.inode.changed);
        let time = changed.then(|| self.time_of_writes(entry.inode.modified)).max(unstored);
        let (changed, time) = (time.is_some(), time.unwrap_or_default());
        let (modified, later) = (time.to_le_bytes(), entry.inode.next_change(time).to_le_bytes());
        let (size, unused) = size.map(|(reached, unused)| (reached.size.to_le_bytes(), unused)).unzip();
        let flags = flags_of(entry.inode.options, false);
        let mut records: Vec<Record<'_>> = Vec::new();
        if changed {
            records.extend([(akey::MTIME, &modified[..]), (akey::CTIME, &later)]);
        }
        if let Some(size) = &size {
            records.extend([(akey::SIZE, &size[..]), (akey::FLAGS, &flags)]);
        }
        self.change(entry, (STATE, &records), Vec::from_iter(unused), (sole, None)).await?;
        self.set_marked(size.is_none() && entry.inode.writing);
        Ok(())
    }

    /// Does the work of [`store_size_timed`](Self::store_size_timed) with one request, if this handle is the sole writer. False: it is not.
    /// If the handle `leaves` the file, that request also ends its use.
    pub(crate) async fn store_size_alone(
        &self,
        changed: bool,
        ends: bool,
        leaves: bool,
    ) -> Result<bool, FsError> {
        let Some((entry, size)) = self.remembered.sole().filter(|_| changed || ends) else {
            return Ok(false);
        };
        if !ends {
            return has_held(self.store(&entry, changed, None, &[]).await);
        }
        let unused = self.shared.step_to_be_alone(self.object(), self.user())?;
        let is_at_home = entry.at.address()?.ordinal == unused.at.ordinal;
        let ending = self.in_use.borrow().clone().filter(|_| leaves && is_at_home && self.is_protected());
        // An open of the file from here on begins its own use.
        ending.iter().for_each(|in_use| in_use.state.set(UseState::Ending));
        let sole = [flags::UNREAD, if ending.is_some() { flags::ENDS_USE } else { 0 }];
        let stored =
            self.store(&entry, changed, Some((Reached { size, written_at: 0 }, unused)), &sole).await;
        self.remembered.end_sole();
        let is_made = !is_used(&stored) && has_held(stored)?;
        ending
            .iter()
            .for_each(|in_use| in_use.state.set(if is_made { UseState::Void } else { UseState::Held }));
        Ok(is_made)
    }

    /// Stores these `times`. If this mount `ends` to write, and nobody else has the file
    /// open, also its size, and that nobody writes any more. Then one request tells others all about it.
    pub(crate) async fn store_size_timed(
        &self,
        times: Times,
        mut ends: bool,
        user: u64,
    ) -> Result<(), FsError> {
        let changed = times == Times::Own;
        let (user, mut refusals, mut first_seen) = (self.shared.user_or_new(user), 0, None);
        while changed || ends {
            let entry = self.entry().await?;
            let inode = &entry.inode;
            if changed && !inode.writing {
                // A rollback has taken the mark away, or a crash has forgotten a use of release 0.4.0.
                self.begin_writing_timed(false).await?;
                continue;
            }
            ends &= inode.writing && !self.targets().has_defect(KEPT_MARK);
            let alone = match ends && refusals < REFUSALS_MAX {
                true => match self.shared.check_alone(self.object(), user).await {
                    Err(FsError::Storage(error)) if is_in_use(&error) => None,
                    Err(FsError::Storage(error)) if is_outdated(&error) => continue,
                    alone => Some(alone?),
                },
                false => None,
            };
            ends = alone.is_some();
            let has_later_time = *first_seen.get_or_insert(inode.changed) != inode.changed
                && self.time_of_writes(inode.modified) == inode.modified;
            if !ends && (!changed || has_later_time) {
                self.set_marked(inode.writing);
                break;
            }
            let stored = match alone {
                Some(step) => {
                    let end = self.array().end(Epoch::MAX).await?;
                    let written_at = if times == Times::Kept { 0 } else { end.written_at };
                    let reached = Reached { size: inode.size.max(end.size), written_at };
                    self.store(&entry, changed, Some((reached, step)), &[0, flags::UNREAD]).await
                }
                None => self.store(&entry, changed, None, &[]).await,
            };
            refusals += 1;
            if is_used(&stored) {
                self.set_marked(true);
                ends = false;
            } else if has_held(stored)? {
                break;
            }
        }
        Ok(())
    }
}
