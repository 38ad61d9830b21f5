//! Reads and changes the [records that a folder keeps about itself](crate::format::folder): its times, and its index of subfolders.
//!
//! A *wide* folder has too many shards to find all of them empty in the transaction that removes it. They are checked ahead of that
//! transaction, which is refused if a name was added since the checks began. So each new name of a wide folder changes [`ADDED`].

use std::rc::Rc;

use daos_dsr::client::{Anchor, Change, Condition, Document, Fetched, Punch, Record, Step};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{boxed, join_all};

use crate::{
    Directory, FsError,
    directory::Place,
    format::{
        folder::{
            ADDED, ALIVE, INDEXED, NameChange, OWN_DKEY, OwnTimes, PARTS, Touch, alive, index_key, subfolder,
        },
        layout::akey,
    },
    fs::{Shared, Store},
    namespace::in_namespace,
    timed::transaction::Transaction,
};

/// More parts than a rename that replaces a folder has beside that folder's shards.
const OTHER_PARTS_MAX: usize = 32;
/// Subfolders that are counted, at most.
const SUBFOLDERS_MAX: usize = 4096;
/// Entries of a folder without an index among which subfolders are looked for, at most.
const UNINDEXED_MAX: u32 = 256;

/// The steps that remove each shard of a folder's document. A step is refused if its shard has a name.
fn steps_to_remove_empty<T: Store>(
    document: &Document<T>,
) -> Result<impl Iterator<Item = Step<'static>>, FsError> {
    let if_empty = |step| Step { dkey: OWN_DKEY, conditions: vec![Condition::Empty], ..step };
    Ok(document.steps_to_remove()?.into_iter().map(if_empty))
}

impl<T: Store> Shared<T> {
    /// Whether the shards of a folder would leave a transaction too few parts for its other steps.
    fn is_wide(&self, folder: &Document<T>) -> bool {
        let parts_max = self.targets.parts_max();
        folder.shard_count() as usize > parts_max - OTHER_PARTS_MAX.min(parts_max / 4)
    }

    /// Adds the steps that go with a change of the entry at `at`: its folder is there, and gets new times.
    pub(crate) fn touch(
        &self,
        transaction: &mut Transaction<'_>,
        at: &Place<T>,
        touch: Touch,
        NameChange { is_new, leaves, comes }: NameChange,
    ) -> Result<(), FsError> {
        let (times, comes) = (touch.record(), comes.map(index_key));
        let added = (is_new && self.is_wide(&at.document)).then(|| self.uses.next_number().to_le_bytes());
        let mut records: Vec<Record<'_>> = Vec::new();
        records.extend(added.as_ref().map(|number| (ADDED, &number[..])));
        records.extend(self.options.directory_times.then_some((akey::MTIME, &times[..])));
        records.extend(comes.as_deref().map(|key| (key, &b"1"[..])));
        let mut conditions = alive();
        conditions.extend(is_new.then_some(Condition::Free(PARTS)));
        if let Some(key) = leaves.map(index_key) {
            let keys = [&key[..]];
            transaction.add(&at.document.step(
                OWN_DKEY,
                Vec::new(),
                Change::Remove(Punch::Akeys(OWN_DKEY, &keys)),
            )?);
        }
        let change = if records.is_empty() { Change::Nothing } else { Change::Set(&records) };
        transaction.add(&at.document.step(OWN_DKEY, conditions, change)?);
        Ok(())
    }

    /// Adds the steps that remove the documents of a folder. They are refused unless it is empty.
    pub(crate) async fn end_folder(
        &self,
        transaction: &mut Transaction<'_>,
        folder: ObjectId,
    ) -> Result<(), FsError> {
        let own = Rc::new(Document::open(&self.targets, folder)?);
        if self.is_wide(&own) {
            return self.end_wide_folder(transaction, &own).await;
        }
        let parts = self.parts.of(&own).await?;
        if parts.is_none() {
            transaction.add(&own.step(OWN_DKEY, vec![Condition::Free(PARTS)], Change::Nothing)?);
        }
        for document in parts.iter().flat_map(|parts| parts.documents()).chain([&own]) {
            steps_to_remove_empty(document)?.for_each(|step| transaction.add(&step));
        }
        Ok(())
    }

    /// Adds the steps that remove a wide folder, which never has parts. Only the shard with its own dkey goes with its entry.
    #[boxed]
    async fn end_wide_folder(
        &self,
        transaction: &mut Transaction<'_>,
        own: &Document<T>,
    ) -> Result<(), FsError> {
        // A client of 0.4.0 changes only the time when it adds a name.
        let akeys = [ADDED, akey::MTIME];
        let values =
            Vec::from_iter(own.fetch(Epoch::MAX, OWN_DKEY, &akeys).await?.into_iter().map(Fetched::value));
        let conditions = akeys.iter().zip(&values).map(|(akey, value)| match value {
            Some(value) => Condition::Holds(akey, value),
            None => Condition::Free(akey),
        });
        let unchanged = own.step(OWN_DKEY, conditions.collect(), Change::Nothing)?;
        transaction.add(&unchanged);
        for step in steps_to_remove_empty(own)? {
            match step.at == unchanged.at {
                true => transaction.add(&step),
                false => transaction.add_ahead(&step),
            }
        }
        Ok(())
    }

    /// The times of a folder. Of its parts, the one that was touched last counts.
    pub(crate) async fn own_times(&self, folder: ObjectId) -> Result<OwnTimes, FsError> {
        let (mut times, parts) = self.times_in(&Document::open(&self.targets, folder)?).await?;
        self.parts.check(folder, parts.as_deref());
        let Some(parts) = parts else { return Ok(times) };
        let parts = self.parts.learn(folder, &parts)?;
        for found in join_all(parts.documents().iter().map(|part| self.times_in(part))).await {
            let (part, _) = found?;
            times.modified = times.modified.into_iter().chain(part.modified).max_by_key(|(_, set)| *set);
            times.changed = times.changed.max(part.changed);
        }
        Ok(times)
    }

    /// The times that one document has, and its record of [`PARTS`].
    async fn times_in(&self, document: &Document<T>) -> Result<(OwnTimes, Option<Vec<u8>>), FsError> {
        let akeys = [akey::ATIME, akey::MTIME, akey::CTIME, ALIVE, PARTS];
        let fetched = document.fetch(self.read_epoch(), OWN_DKEY, &akeys).await?;
        let mut values: Vec<Option<Vec<u8>>> = fetched.into_iter().map(|value| value.value()).collect();
        let (parts, is_alive) = (values.pop().flatten(), values.pop().flatten().is_some());
        let time = |akey: usize, index: usize| {
            Some(u64::from_le_bytes(*values.get(akey)?.as_ref()?.as_chunks::<8>().0.get(index)?))
        };
        let changed = time(1, 1).max(time(2, 0)).unwrap_or(0);
        let modified = time(1, 0).map(|modified| (modified, time(1, 1).unwrap_or(0)));
        Ok((
            OwnTimes { is_alive, is_spread: parts.is_some(), accessed: time(0, 0), modified, changed },
            parts,
        ))
    }

    /// Subfolders in the index of one document; `None` without an index. It stops beyond [`SUBFOLDERS_MAX`].
    pub(super) async fn count_indexed(&self, document: &Document<T>) -> Result<Option<usize>, FsError> {
        let (mut count, mut is_indexed, mut anchor) = (0, false, Some(Anchor::default()));
        while let Some(from) = anchor.filter(|_| count <= SUBFOLDERS_MAX) {
            let page = document.list_akeys(self.read_epoch(), OWN_DKEY, &from, 1024).await?;
            count += page.items.iter().filter(|key| key.starts_with(b"/")).count();
            is_indexed |= page.items.iter().any(|key| key == INDEXED);
            anchor = page.next;
        }
        Ok((is_indexed || count > SUBFOLDERS_MAX).then_some(count))
    }
}

impl<T: Store> Directory<T> {
    /// `st_nlink` of the directory: 2, and one for each subfolder. It is 1 where they are too many to count, as on ext4.
    #[boxed]
    pub async fn links(&self) -> Result<u32, FsError> {
        let shared = &self.shared;
        let own = in_namespace!(shared, count_indexed(self).await)?;
        let Some(mut count) = own else { return links_by_listing(self).await };
        if let Some(parts) = shared.parts.of(&self.document).await? {
            for counted in join_all(parts.documents().iter().map(|part| shared.count_indexed(part))).await {
                count += counted?.unwrap_or(0);
            }
        }
        Ok(if count > SUBFOLDERS_MAX { 1 } else { 2 + count as u32 })
    }
}

async fn links_by_listing<T: Store>(directory: &Directory<T>) -> Result<u32, FsError> {
    let (mut names, mut anchor) = (Vec::new(), Some(Anchor::default()));
    while let Some(from) = anchor {
        let page = directory.list(&from, UNINDEXED_MAX).await?;
        names.extend(page.items);
        if names.len() > UNINDEXED_MAX as usize {
            return Ok(1);
        }
        anchor = page.next;
    }
    let mut links = 2;
    for inode in join_all(names.iter().map(|name| directory.inode(directory.read_epoch(), name))).await {
        links += u32::from(inode?.as_ref().and_then(subfolder).is_some());
    }
    Ok(links)
}
