//! Storing the times of a file's writes, and with its last writer its size.
//!
//! # Invariants
//!
//! * The mark goes only in a transaction that finds no other use, and the entry as it was before the size was learnt.
//! * A writer stores its times, or has seen the entry change after its last write. So whoever has learnt a size before that write is refused.
//! * The array is asked for its size only after no other use was found. A [sole writer](Proof::EntryUnread) does not ask.
//! * The mark stays if a use has begun since then. A writer that dies, or drops its handle, stores no times.

use std::rc::Rc;

use daos_dsm::rpc::object::flags;
use daos_dsr::client::Step;
use daos_types::Epoch;
use daos_xstream::Defect;

use crate::{
    FsError, Inode,
    directory::entry::Read,
    file::{
        OpenFile,
        state::{Action, Event, Phase, Proof},
    },
    fs::Store,
    timed::{
        attributes::PRESENT_NS, entry_change::EntryChange, in_use::is_in_use, is_outdated, sizes::Reached,
        timed_file::has_held, uses::UseState,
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

impl<T: Store> OpenFile<T> {
    /// The marked entry and the file's size, if this handle is the sole writer and has no write in flight.
    pub(crate) fn as_sole_writer(&self) -> Option<(Rc<Read<T>>, u64)> {
        match self.state.phase() {
            Phase::Exclusive(proof) if !self.state.has_writes_in_flight() => self.entry_under(proof),
            _ => None,
        }
    }

    fn entry_under(&self, proof: Proof) -> Option<(Rc<Read<T>>, u64)> {
        let Proof::EntryUnread { end } = proof else { return None };
        let entry = self.remembered.entry().filter(|entry| entry.inode.is_being_written())?;
        let size = entry.inode.size.max(end);
        Some((entry, size))
    }

    /// Stores `times`. At the `last` close it also stores the size and clears the mark, unless another client uses the file.
    /// If the handle `leaves` the file, the request of a sole writer also ends its use. The caller has the turn to mark.
    pub(crate) async fn sync_timed(&self, times: Times, last: bool, leaves: bool) -> Result<(), FsError> {
        let closing = last.then(|| self.state.begin(Event::Close));
        let action = closing.as_ref().map_or(Action::None, |closing| closing.action);
        let is_stored = match action {
            Action::StoreSize(proof) => self.close_as_sole_writer(proof, times, leaves).await?,
            Action::AskShards => false,
            _ => match self.as_sole_writer().filter(|_| times == Times::Own) {
                Some((entry, _)) => has_held(self.store(&entry, times, None, &[]).await)?,
                None => false,
            },
        };
        let ends = matches!(action, Action::StoreSize(_) | Action::AskShards);
        if is_stored || self.store_size_timed(times, ends, self.tracker.user()).await? {
            closing.into_iter().for_each(|closing| closing.end(Event::Closed));
        }
        Ok(())
    }

    /// Whether somebody has set the time of modification after this handle's last write. Other changes take the time of the writes in.
    fn has_time_chosen_since(&self, inode: &Inode) -> bool {
        let written_at = self.written_at.get();
        (written_at + 1..=self.now()).contains(&inode.changed)
            && inode.modified.abs_diff(written_at) > PRESENT_NS
    }

    /// Stores `times`. With a `size`, and whether the file is dense, the mark goes if the other step finds no other use.
    async fn store(
        &self,
        entry: &Read<T>,
        times: Times,
        size: Option<(Reached, bool, Step<'static>)>,
        sole: &[u16],
    ) -> Result<(), FsError> {
        let (reached, unused) = size.map(|(reached, is_dense, unused)| ((reached, is_dense), unused)).unzip();
        let is_chosen = times == Times::Own && self.has_time_chosen_since(&entry.inode);
        let own = (times == Times::Own && !is_chosen).then(|| self.time_of_writes(entry.inode.modified));
        // A writer that has died has left its time with the array alone.
        let unstored = reached
            .map(|(reached, _)| reached.written_at)
            .filter(|at| times != Times::Kept && *at > entry.inode.changed);
        let mut change = EntryChange::of(entry);
        if let Some(time) = own.max(unstored) {
            change = change.modified(time);
        } else if is_chosen {
            change = change.changed(entry.inode.changed);
        }
        if let Some((reached, is_dense)) = reached {
            change = change.size(reached.size);
            change = if is_dense { change.dense() } else { change.marked(false) };
        }
        self.change(&change, (Vec::from_iter(unused), None), sole).await
    }

    /// Stores the size and clears the mark with one request. False: somebody else has read the entry, or uses the file.
    async fn close_as_sole_writer(&self, proof: Proof, times: Times, leaves: bool) -> Result<bool, FsError> {
        let Some((entry, size)) = self.entry_under(proof) else { return Ok(false) };
        let unused = self.shared.uses.step_to_be_alone(self.object(), self.tracker.user())?;
        let is_at_home = entry.at.address()?.ordinal == unused.at.ordinal;
        let ending = self
            .tracker
            .in_use
            .borrow()
            .clone()
            .filter(|_| leaves && is_at_home && self.tracker.is_protected());
        // An open of the file from here on begins its own use.
        ending.iter().for_each(|in_use| in_use.state.set(UseState::Ending));
        let sole = [flags::UNREAD, if ending.is_some() { flags::ENDS_USE } else { 0 }];
        let is_dense = self.dense_until.get() >= size;
        let stored =
            self.store(&entry, times, Some((Reached { size, written_at: 0 }, is_dense, unused)), &sole).await;
        let is_made = !is_used(&stored) && has_held(stored)?;
        ending
            .iter()
            .for_each(|in_use| in_use.state.set(if is_made { UseState::Void } else { UseState::Held }));
        Ok(is_made)
    }

    /// Stores `times`. If this client `ends` to write, and nobody but `user` has the file open, it also stores the size and clears the mark.
    /// Returns whether the entry is known to have no mark.
    pub(crate) async fn store_size_timed(
        &self,
        times: Times,
        mut ends: bool,
        user: u64,
    ) -> Result<bool, FsError> {
        let changed = times == Times::Own;
        let (user, mut refusals, mut first_seen) = (self.shared.uses.user_or_new(user), 0, None);
        while changed || ends {
            let entry = self.entry().await?;
            let inode = &entry.inode;
            if changed && !inode.is_being_written() {
                // A rollback has taken the mark away, or a crash has forgotten a use of release 0.4.0.
                self.use_to_write().await?;
                let marked =
                    EntryChange::of(&entry).marked(true).modified(self.time_of_writes(inode.modified));
                self.try_write(&marked.changed(self.now()), Vec::new(), &[]).await?;
                continue;
            }
            ends &= inode.is_being_written() && !self.targets().has_defect(KEPT_MARK);
            let alone = match ends && refusals < REFUSALS_MAX {
                true => match self.shared.uses.check_alone(self.object(), user).await {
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
                return Ok(!inode.is_being_written());
            }
            let stored = match alone {
                Some(step) => {
                    let end = self.array().end(Epoch::MAX).await?;
                    let reached = Reached { size: inode.size.max(end.size), written_at: end.written_at };
                    let is_dense =
                        self.made_at.get() == inode.changed && self.dense_until.get() >= reached.size;
                    self.store(&entry, times, Some((reached, is_dense, step)), &[0, flags::UNREAD]).await
                }
                None => self.store(&entry, times, None, &[]).await,
            };
            refusals += 1;
            if is_used(&stored) {
                ends = false;
            } else if has_held(stored)? {
                return Ok(ends);
            }
        }
        Ok(false)
    }
}
