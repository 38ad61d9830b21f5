//! Files of a timed container, which many processes write at once.
//!
//! # Invariants
//!
//! * Whoever writes into the first block writes back what is in it now, or tries again. So no byte of another is lost.
//! * Before a process writes beyond the first block, the entry says that the array may reach further than the stored size.
//!   It says so until the last process that has the file open has closed it.
//! * A process relies on that mark only if it has set or read it while its use was stored.

use std::rc::Rc;

use daos_dsm::rpc::object::flags;
use daos_dsr::client::{Change, Step};
use daos_types::Epoch;

use crate::{
    FsError, Inode,
    directory::{Place, entry::Read},
    file::{
        OpenFile,
        state::{Event, Proof},
    },
    format::inode::AKEYS,
    fs::Store,
    timed::{entry_change::EntryChange, is_outdated, sizes::StoredSize, uses::gone_if_leaving},
};

/// Most bytes that come together if some of them lie in the first block of a file and others in its array.
pub(crate) const TOGETHER_BYTES_MAX: usize = 64 << 10;

/// Whether a change was made. False: what it was built upon has changed.
pub(crate) fn has_held(changed: Result<(), FsError>) -> Result<bool, FsError> {
    match changed {
        Err(FsError::Storage(error)) if is_outdated(&error) => Ok(false),
        changed => changed.map(|()| true),
    }
}

impl<T: Store> OpenFile<T> {
    /// The file's entry as it is now.
    pub(crate) async fn entry(&self) -> Result<Rc<Read<T>>, FsError> {
        let read = async |place: &Place<T>| {
            self.shared.read_existing(place, Some(self.object()), Epoch::MAX, AKEYS).await
        };
        let entry = Rc::new(self.tracker.wherever(read).await?);
        self.remembered.note_read(&entry);
        Ok(entry)
    }

    /// The entry on which to build a change whose conditions include its state: the remembered one, if that is `useful`.
    pub(super) async fn basis(&self, useful: impl FnOnce(&Inode) -> bool) -> Result<Rc<Read<T>>, FsError> {
        self.tracker.place()?;
        match self.remembered.entry().filter(|entry| useful(&entry.inode)) {
            Some(entry) => Ok(entry),
            None => self.entry().await,
        }
    }

    /// Attributes and first block, as they are now.
    pub(crate) async fn inode_and_first(&self) -> Result<(Inode, Vec<u8>), FsError> {
        let asked = self.targets().moment();
        let entry = self.entry().await?;
        let mut first = entry.stored.first().to_vec();
        let mut inode = entry.inode.clone();
        if inode.is_being_written() {
            let again = async || Ok(StoredSize::of(&self.entry().await?.inode));
            self.shared
                .size_of_marked(&self.array(), (StoredSize::of(&inode), asked), again)
                .await?
                .apply(&mut inode);
        }
        first.resize(inode.size.min(self.first_block()) as usize, 0);
        Ok((inode, first))
    }

    /// Makes a writer's change, with further steps. The writer's use is stored with it. False if the entry has changed.
    pub(crate) async fn try_write(
        &self,
        change: &EntryChange<'_, T>,
        steps: Vec<Step<'_>>,
        sole: &[u16],
    ) -> Result<bool, FsError> {
        // A removal must work in a full pool, which has no room for a use. It stores its own size.
        let has = |is_kind: fn(&Change<'_>) -> bool| steps.iter().any(|step| is_kind(&step.change));
        let removes = has(|change| matches!(change, Change::Remove(_)))
            && !has(|change| matches!(change, Change::Write(..)));
        let in_use = self.tracker.unstored_use().filter(|_| !removes);
        let last = in_use.as_ref().map(|in_use| in_use.step_to_store(&self.shared.uses)).transpose()?;
        let is_made = has_held(self.change(change, (steps, last), sole).await)?;
        in_use.filter(|_| is_made).inspect(|in_use| in_use.is_stored.set(true));
        Ok(is_made)
    }

    /// Makes a change that sets the mark. If nobody else has set it, this handle becomes the sole writer. The caller has the turn to mark.
    async fn try_mark(&self, change: EntryChange<'_, T>) -> Result<bool, FsError> {
        // A handle that has written and finds no mark may have left bytes beyond the stored size.
        let arms = !change.entry.inode.is_being_written() && !self.may_have_written();
        let sole: &[u16] = if arms { &[flags::ARMS] } else { &[] };
        let marking = self.state.begin(Event::Mark);
        let inode = &change.entry.inode;
        self.dense_until
            .set(self.shared.known_stored_bytes(inode).map_or(0, |_| inode.size.max(self.first_block())));
        if !self.try_write(&change.marked(true), Vec::new(), sole).await? {
            return Ok(false);
        }
        marking.end(Event::Marked(arms.then_some(Proof::EntryUnread { end: 0 })));
        if arms {
            self.remembered.note_uncontended();
        }
        Ok(true)
    }

    /// Sends a change of the entry with further steps and a `last` one, and remembers the outcome. The first steps get the flags `sole`.
    pub(super) async fn change(
        &self,
        change: &EntryChange<'_, T>,
        (mut steps, last): (Vec<Step<'_>>, Option<Step<'static>>),
        sole: &[u16],
    ) -> Result<(), FsError> {
        let (entry, records) = (change.entry, change.records());
        let (mut same, written) = entry.stored.change(change.same, &records);
        same.extend(change.further);
        let records = written.records();
        // After the removal of old records of the entry, and before the array's steps.
        let position = steps.iter().take_while(|step| step.at.object == entry.at.document.id()).count();
        steps.insert(position, entry.at.document.step(&entry.at.dkey, same, Change::Set(&records))?);
        steps.extend(self.shared.step_to_yield(self.object())?.into_iter().chain(last));
        let made = match sole {
            [] => self.targets().transact(&steps).await,
            _ => self.targets().transact_sole(&steps, sole).await,
        };
        match made {
            Ok(()) => self.remembered.note_written(entry.after(&records)),
            Err(_) => self.remembered.forget(),
        }
        made.map_err(gone_if_leaving)
    }

    /// Sets the mark, or joins those who have set it. The caller has the turn to mark.
    pub(crate) async fn mark_timed(&self) -> Result<(), FsError> {
        self.use_to_write().await?;
        let mut seems_marked = self.remembered.entry().is_some_and(|entry| entry.inode.is_being_written());
        while !self.state.holds_mark() {
            if let Some(in_use) = self.tracker.unstored_use().filter(|_| seems_marked) {
                in_use.store(&self.shared.uses).await?;
            }
            let is_stored = self.tracker.unstored_use().is_none();
            let found = self.basis(|inode| !inode.is_being_written()).await?;
            seems_marked = found.inode.is_being_written();
            if !seems_marked {
                // Caches that never see the mark tell by the time that the data has changed.
                self.try_mark(EntryChange::of(&found).modified(self.now())).await?;
            } else if is_stored {
                self.state.handle(Event::Join);
            }
        }
        Ok(())
    }

    /// Others could remove the array of a file that is not in use while it is written.
    pub(super) async fn use_to_write(&self) -> Result<(), FsError> {
        self.begin_use()
            .await?
            .then_some(())
            .ok_or_else(|| FsError::NotFound("the file was removed or moved; open it again".to_owned()))
    }

    /// Writes data of which `head` bytes replace a part of the first block, and returns how many bytes it has written. Data that
    /// replaces other data becomes visible together with its rest in the array. So does data whose rest lies on the entry's vpool, which saves
    /// two commits. Else the entry is marked, and the rest is left to the caller.
    pub(crate) async fn write_first_timed(
        &self,
        offset: usize,
        data: &[u8],
        head: usize,
    ) -> Result<usize, FsError> {
        if head < data.len() {
            self.use_to_write().await?;
        }
        loop {
            let found = self.basis(|_| true).await?;
            let mut steps = match &data[head..] {
                rest if rest.is_empty() || data.len() > TOGETHER_BYTES_MAX => Vec::new(),
                rest => self.array().steps_to_write(self.first_block(), rest).await?,
            };
            if offset as u64 >= found.inode.size && !steps.is_empty() {
                let ordinal = found.at.address()?.ordinal;
                steps = if steps.iter().all(|step| step.at.ordinal == ordinal) { steps } else { Vec::new() };
            }
            let length = if steps.is_empty() { head } else { data.len() };
            let mut first = found.stored.first().to_vec();
            first.resize(first.len().max(offset + head), 0);
            first[offset..offset + head].copy_from_slice(&data[..head]);
            let size = found.inode.size.max((offset + length) as u64);
            let mut change = EntryChange::of(&found).edited_first(&first).size(size).modified(self.now());
            if !steps.is_empty()
                && !found.inode.is_being_written()
                && self.shared.known_stored_bytes(&found.inode).is_some()
            {
                change = change.dense();
            }
            let is_made = match length < data.len() {
                true => self.try_mark(change).await?,
                false => self.try_write(&change, steps, &[]).await?,
            };
            if is_made {
                return Ok(length);
            }
        }
    }
}
