//! Storing the times of a file's writes, and with its last writer its size.
//!
//! # Invariants
//!
//! * The mark goes only in a transaction that finds no other use, and the entry as it was before the size was learnt.
//! * A writer stores its times, or has seen the entry change after its last write. So whoever has learnt a size before that write is refused.
//! * The array is asked for its size only after no other use was found. A [sole writer](super::remembered) does not ask.

use daos_dsm::rpc::object::flags;
use daos_dsr::client::{Change, Condition, Record, Step};
use daos_types::Epoch;
use daos_xstream::Defect;

use crate::{
    FsError,
    directory::entry::Read,
    file::OpenFile,
    format::layout::akey,
    fs::Store,
    timed::{
        flags_of,
        in_use::is_in_use,
        timed_file::{STATE, has_held},
        uses::UseState,
    },
};

/// A canary: only a sole writer takes the mark away.
pub const KEPT_MARK: Defect = Defect::Named("kept-mark");

/// In a pool of so few vpools, asking them all costs no more than asking for other uses first.
const FEW_VPOOLS: usize = 2;

fn is_used(outcome: &Result<(), FsError>) -> bool {
    matches!(outcome, Err(FsError::Storage(error)) if is_in_use(error))
}

impl<T: Store> OpenFile<T> {
    /// Stores the time of the last change, if the file was `changed`. With a `size`, the mark goes if the other step finds no other use.
    async fn store(
        &self,
        entry: &Read<T>,
        changed: bool,
        size: Option<(u64, Step<'static>)>,
        sole: &[u16],
    ) -> Result<(), FsError> {
        let time = self.time_of_writes(entry.inode.modified);
        let (modified, later) = (time.to_le_bytes(), entry.inode.next_change(time).to_le_bytes());
        let (size, unused) = size.map(|(size, unused)| (size.to_le_bytes(), unused)).unzip();
        let flags = flags_of(entry.inode.options, false);
        let mut records: Vec<Record<'_>> = Vec::new();
        if changed {
            records.extend([(akey::MTIME, &modified[..]), (akey::CTIME, &later)]);
        }
        if let Some(size) = &size {
            records.extend([(akey::SIZE, &size[..]), (akey::FLAGS, &flags)]);
        }
        self.change(entry, (STATE, &records), Vec::from_iter(unused), sole).await?;
        self.set_marked(size.is_none() && entry.inode.writing);
        Ok(())
    }

    fn step_to_be_alone(&self, user: u64) -> Result<Step<'static>, FsError> {
        self.shared.step_for_users(self.object(), vec![Condition::Unused(user)], Change::Nothing)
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
        let unused = self.step_to_be_alone(self.user())?;
        let is_at_home = entry.at.address()?.ordinal == unused.at.ordinal;
        let ending = self.in_use.borrow().clone().filter(|_| leaves && is_at_home && self.is_protected());
        // An open of the file from here on begins its own use.
        ending.iter().for_each(|in_use| in_use.state.set(UseState::Ending));
        let sole = [flags::UNREAD, if ending.is_some() { flags::ENDS_USE } else { 0 }];
        let stored = self.store(&entry, changed, Some((size, unused)), &sole).await;
        self.remembered.end_sole();
        let is_made = !is_used(&stored) && has_held(stored)?;
        ending
            .iter()
            .for_each(|in_use| in_use.state.set(if is_made { UseState::Void } else { UseState::Held }));
        Ok(is_made)
    }

    /// Stores the time of the last change, if the file was `changed`. If this mount `ends` to write, and nobody else has the file
    /// open, also its size, and that nobody writes any more. Then one request tells others all about it.
    pub(crate) async fn store_size_timed(
        &self,
        changed: bool,
        mut ends: bool,
        user: u64,
    ) -> Result<(), FsError> {
        let (mut may_ask, mut first_seen) = (self.targets().placement().targets().len() <= FEW_VPOOLS, None);
        while changed || ends {
            let entry = self.entry().await?;
            let inode = &entry.inode;
            if changed && !inode.writing {
                // Others took the file for closed, and its size for final: an engine that crashes forgets who has just opened it.
                self.begin_writing_timed(false).await?;
                continue;
            }
            ends &= inode.writing && !self.targets().has_defect(KEPT_MARK);
            if ends && !may_ask {
                let probed =
                    self.targets().transact(&[self.step_to_be_alone(user)?]).await.map_err(FsError::from);
                match is_used(&probed) {
                    true => ends = false,
                    false if has_held(probed)? => may_ask = true,
                    false => continue,
                }
            }
            let has_later_time = *first_seen.get_or_insert(inode.changed) != inode.changed
                && self.time_of_writes(inode.modified) == inode.modified;
            if !ends && (!changed || has_later_time) {
                self.set_marked(inode.writing);
                break;
            }
            let size = match ends {
                true => {
                    Some((inode.size.max(self.array().size(Epoch::MAX).await?), self.step_to_be_alone(user)?))
                }
                false => None,
            };
            let stored = self.store(&entry, changed, size, &[]).await;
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
