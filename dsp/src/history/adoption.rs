//! Takes over a state that other clients were working in: that of a snapshot, or of another pool.
//!
//! Those clients are not there. So nobody has the state's locks, nobody writes its marked files, and nobody has its orphans open.

use bumpalo::Bump;
use daos_dsr::client::{Anchor, ChangeList, Compared, Container, Document};
use daos_types::{Among, Content, Epoch, ObjectId, ObjectType};
use daos_xstream::{Env, boxed, join_all};

use super::Spot;
use crate::{
    File, Fs, FsError,
    format::{
        folder::OWN_DKEY,
        inode::{ALL, akeys_without_data},
        layout::{self, WRITING},
        stored::flags_in,
    },
    timed::{closing::Times, is_outdated, transaction::Transaction},
};

/// Entries that are changed at once.
const AT_ONCE: usize = 64;
/// Holds the attributes of any file.
const VALUE_BYTES_MAX: u32 = 512;

/// Whether an object of a file system belongs to its clients, and not to its tree: it holds their locks.
pub fn is_of_clients(object: ObjectId) -> bool {
    object.object_type() == ObjectType::Document && object.caller() == (0, 0, 6)
}

/// The entry of a file that somebody was writing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkedEntry(Spot);

impl MarkedEntry {
    /// The entry that a record belongs to, if the record has such a mark.
    pub fn of(object: ObjectId, dkey: &[u8], akey: &[u8], value: &[u8]) -> Option<Self> {
        let is_marked = dkey != OWN_DKEY && flags_in(akey, value).is_some_and(|flags| flags & WRITING != 0);
        (is_marked && object.object_type() == ObjectType::Document).then(|| Self((object, dkey.to_vec())))
    }
}

impl<E: Env> Fs<Container<E>> {
    /// Stores the sizes of marked files, and removes their marks. A file that somebody has open keeps its mark.
    #[boxed]
    pub async fn clear_marks(&self, entries: &[MarkedEntry]) -> Result<(), FsError> {
        let shared = &self.0;
        let clear = async |MarkedEntry(spot): &MarkedEntry| {
            let found = shared.read(&shared.place_at(spot)?, Epoch::MAX, akeys_without_data()).await?;
            let Some(found) = found.filter(|found| found.inode.is_being_written()) else { return Ok(()) };
            match File::at(shared, found.at, &found.inode)?.0.store_size_timed(Times::Kept, true, 0).await {
                Err(FsError::NotFound(_)) => Ok(()),
                stored => stored.map(drop),
            }
        };
        for entries in entries.chunks(AT_ONCE).filter(|_| shared.is_timed()) {
            join_all(entries.iter().map(clear)).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// The same for all files that were marked at `epoch`. It scans all entries; `report` hears how many records it has seen.
    pub async fn clear_all_marks(&self, epoch: Epoch, mut report: impl FnMut(u64)) -> Result<(), FsError> {
        let compared =
            Compared { from: Epoch::ZERO, to: epoch, among: Among::Keyed, value_bytes_max: VALUE_BYTES_MAX };
        let (mut list, mut seen) = (ChangeList::new(&self.0.targets, compared, Default::default()), 0);
        while self.is_timed()
            && let page @ [_, ..] = &list.next().await?[..]
        {
            let marked = page.iter().filter_map(|record| match &record.content {
                Content::Value(value) => MarkedEntry::of(record.object, &record.dkey, &record.akey, value),
                _ => None,
            });
            self.clear_marks(&Vec::from_iter(marked)).await?;
            seen += page.len() as u64;
            report(seen);
        }
        Ok(())
    }

    /// Has the orphans of `epoch` removed, as far as they are there. One that somebody has open stays until it is closed.
    #[boxed]
    pub async fn release_orphans(&self, epoch: Epoch) -> Result<(), FsError> {
        let shared = &self.0;
        let orphans = Document::open(
            &shared.targets,
            layout::orphans_object(self.superblock().options.directory_class),
        )?;
        let mut anchor = shared.is_timed().then(Anchor::default);
        while let Some(from) = anchor {
            let page = orphans.list_dkeys(epoch, &from, AT_ONCE as u32).await?;
            for name in page.items {
                release_orphan(self, &(orphans.id(), name)).await?;
            }
            anchor = page.next;
        }
        Ok(())
    }
}

async fn release_orphan<E: Env>(fs: &Fs<Container<E>>, spot: &Spot) -> Result<(), FsError> {
    let (shared, arena) = (&fs.0, Bump::new());
    let Some(found) = shared.read(&shared.place_at(spot)?, Epoch::MAX, &ALL).await? else {
        return Ok(());
    };
    let mut transaction = Transaction::new(&arena);
    transaction.at(&found.at, found.stored.same(&ALL), daos_dsr::client::Change::Nothing)?;
    shared.keep_orphan(&mut transaction, found.inode.object, &found.stored.records())?;
    match transaction.commit(&shared.targets).await {
        // It has a note already, and is being removed or written.
        Err(error)
            if is_outdated(&error) && !matches!(error, daos_dsr::client::DsrError::StaleMap { .. }) =>
        {
            Ok(())
        }
        Err(error) if is_outdated(&error) => Box::pin(release_orphan(fs, spot)).await,
        committed => Ok(committed?),
    }
}
