//! Changes the attributes of an entry, and the size of its file, in one transaction.

use std::{rc::Rc, time::Duration};

use bumpalo::Bump;
use daos_dsr::client::{ARRAY_BYTES_MAX, Array, Change, Document};
use daos_types::{Epoch, ObjectId};
use daos_xstream::boxed;

use crate::{
    Changes, FileType, FsError,
    directory::{Place, entry::Read},
    file::state::Phase,
    format::{
        folder::{OWN_DKEY, Touch, alive},
        inode::{ALL, akeys_without_data, records_of},
        layout::akey,
        shrinking::shrunk,
    },
    fs::{Shared, Store},
    timed::{attempts::Attempts, cuts, is_outdated, transaction::Transaction},
};

/// A time of modification that is so close to the time of its call stands for the present.
pub(super) const PRESENT_NS: u64 = 1_000_000_000;
/// After this time all engines are in a later tick, although their clocks differ.
const LATER_TICK: Duration = Duration::from_millis(200);

/// Changes attributes of the inode that a place leads to, the size of a file among them, at the time `now`.
pub(crate) async fn change<T: Store>(
    shared: &Shared<T>,
    place: &Place<T>,
    object: Option<ObjectId>,
    changes: &Changes,
    now: u64,
) -> Result<(), FsError> {
    change_known(shared, (place, object), None, changes, now).await.map(drop)
}

/// Like [`change`], but builds on the `known` records of an unmarked entry without reading them. If they were right, it returns the new ones.
pub(crate) async fn change_known<T: Store>(
    shared: &Shared<T>,
    (place, object): (&Place<T>, Option<ObjectId>),
    known: Option<Read<T>>,
    changes: &Changes,
    now: u64,
) -> Result<Option<Read<T>>, FsError> {
    // Only a cut changes the first block.
    let akeys =
        if changes.size.is_some() || !changes.xattrs.is_empty() { &ALL } else { akeys_without_data() };
    let is_cut = changes.size.is_some() && *changes == Changes { size: changes.size, ..Changes::default() };
    // The cut of a marked file reads the entry, so that nobody counts as its sole writer any more.
    let of_handle = || shared.opened(object.filter(|_| is_cut)?)?.remembered.entry();
    let is_known = known.is_some();
    let mut remembered =
        known.map(Rc::new).or_else(of_handle).filter(|entry| !entry.inode.is_being_written());
    let (mut attempts, mut is_first) = (Attempts::default(), true);
    loop {
        let is_remembered = remembered.is_some();
        let entry = match remembered.take() {
            Some(entry) => entry,
            None => Rc::new(shared.read_existing(place, object, Epoch::MAX, akeys).await?),
        };
        shared.admit_change(&entry.inode, changes, &place.dkey)?;
        let before = match entry.inode.is_being_written() && changes.size.is_none() {
            true => Box::pin(shared.with_time_of_writes(&entry.inode)).await?,
            false => entry.inode.clone(),
        };
        let after = changes.applied(&place.dkey, &before, now)?;
        let mut fields = after.fields_unlike(&entry.inode);
        let (mut same, arena) = (vec![akey::OBJECT, akey::FLAGS, akey::EXTRA], Bump::new());
        same.extend(is_remembered.then_some(akey::CTIME));
        same.extend((is_remembered && changes.size.is_some()).then_some(akey::DATA));
        // The version of the content is taken from it.
        same.extend(
            (changes.modified.is_some() || before.modified != entry.inode.modified).then_some(akey::MTIME),
        );
        if let Some(xattrs) = changes.xattrs_applied(&place.dkey, entry.stored.xattrs())? {
            same.push(akey::XATTRS);
            fields.push((akey::XATTRS, xattrs));
        }
        if let Some(size) = changes.size {
            same.push(akey::SIZE);
            if let Some(first) =
                entry.stored.first().get(..size as usize).filter(|first| *first != entry.stored.first())
            {
                same.push(akey::DATA);
                fields.push((akey::DATA, first.to_vec()));
            }
        }
        let mut transaction = Transaction::new(&arena);
        let (same, written) = entry.stored.change(&same, &records_of(&fields));
        if let Some(akeys) = shrunk([entry.stored.first(), entry.stored.xattrs()], &written.records()) {
            transaction.add(&entry.at.step_to_clear(akeys)?);
        }
        transaction.at(&entry.at, same, Change::Set(&written.records()))?;
        if let Some(size) = changes.size.filter(|_| entry.has_array(shared)) {
            shared.opened(after.object).inspect(|open| open.forget_size());
            let array = Array::open(&shared.targets, after.object)?;
            let beyond = size.max(shared.first_block())..ARRAY_BYTES_MAX;
            let narrow = match std::mem::take(&mut is_first) && !entry.inode.is_being_written() {
                true => array.steps_to_punch_narrow(beyond.clone(), entry.inode.size).await?,
                false => None,
            };
            let steps = match narrow {
                None => cuts::steps_to_cut(shared, &array, &entry, beyond, &mut attempts).await?,
                narrow => narrow,
            };
            let Some(steps) = steps else { continue };
            steps.iter().for_each(|step| transaction.add(step));
        }
        shared.step_to_yield(after.object)?.iter().for_each(|step| transaction.add(step));
        if after.file_type == FileType::Directory && changes.accessed.or(changes.modified).is_some() {
            // A directory's own times count before those of its entry.
            let mut times = vec![(akey::CTIME, after.changed.to_le_bytes().to_vec())];
            times.extend(changes.accessed.map(|_| (akey::ATIME, after.accessed.to_le_bytes().to_vec())));
            let touch = Touch { modified: after.modified, changed: after.changed };
            times.extend(changes.modified.map(|_| (akey::MTIME, touch.record())));
            let own = Document::open(&shared.targets, after.object)?;
            transaction.add(&own.step(OWN_DKEY, alive(), Change::Set(&records_of(&times)))?);
        }
        match transaction.commit(&shared.targets).await {
            Ok(()) => {
                if let Some(open) = shared.opened(after.object) {
                    // A read may have seen the old size meanwhile.
                    changes.size.inspect(|_| open.forget_size());
                    open.remembered.forget();
                    open.remembered.note_written(is_cut.then(|| entry.after(&written.records())).flatten());
                    changes.modified.inspect(|_| open.is_unchanged());
                }
                let is_chosen = after.is_being_written() && after.modified.abs_diff(now) > PRESENT_NS;
                // The cut counts as the newest write of a marked file, so a chosen time is set again after it.
                if is_chosen && changes.size.is_some() {
                    let time = Changes { modified: changes.modified, ..Changes::default() };
                    return Box::pin(change(shared, place, Some(after.object), &time, now))
                        .await
                        .map(|()| None);
                }
                if is_chosen && changes.modified.is_some() {
                    let_later_writes_show(shared, after.object).await;
                }
                return Ok((is_known && is_remembered).then(|| entry.after(&written.records())).flatten());
            }
            Err(error) if is_outdated(&error) => attempts.note_refusal(&place.dkey, &transaction, &error)?,
            Err(error) => return Err(error.into()),
        }
    }
}

/// The array of a marked file knows the time of a write only by its tick. A time that was chosen in that tick would hide the write.
/// If the mark goes, the next write stores its own time. Otherwise this waits for a later tick.
#[boxed]
async fn let_later_writes_show<T: Store>(shared: &Shared<T>, file: ObjectId) {
    let is_unmarked = match shared.opened(file).filter(|open| open.state.holds_mark()) {
        // After a failure the mark stays, so no size is lost.
        Some(open) => open.store_size(true).await.is_ok() && open.state.phase() == Phase::Clean,
        None => false,
    };
    if !is_unmarked {
        shared.targets.sleep(LATER_TICK).await;
    }
}
