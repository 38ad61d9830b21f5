//! Frees the array of a file that is removed, at a cost to the client that does not grow with the array's width.
//!
//! | The file | Its array |
//! |---|---|
//! | has no bytes there | stays, unless it has widened once. Its width is read beside the transaction |
//! | lies on its home alone | is punched in the transaction |
//! | lies elsewhere, or is open | is punched by its home, as a note says: by a list of shards, or by the walk of the layout |
//!
//! Below feature level 3 no note has a walk. A dynamic array that nobody uses is then punched in the transaction.

use std::time::Duration;

use daos_dsr::client::{
    ARRAY_BYTES_MAX, Array, ArrayRemoval, Change, Condition, DsrError, Step, TargetObjects,
};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Either, join_all, race};

use crate::{
    FsError,
    directory::entry::Read,
    fs::{Shared, Store},
    timed::transaction::Transaction,
};

/// How long a removal that is done waits for widths. A width that stays takes a hundred bytes, which is better than waiting for a vpool that is down.
const WIDTH_PATIENCE: Duration = Duration::from_millis(100);

impl<T: Store> Shared<T> {
    /// The walk that removes an array whose bytes lie before `end`. `None` if a note has to list its shards.
    async fn walk_of(&self, array: &Array<T>, end: u64) -> Result<Option<ArrayRemoval>, FsError> {
        while let Some(walk) = array.removal_by_walk(end) {
            let home = self.step_for_users(array.id(), Vec::new(), Change::Nothing)?.at;
            match self.targets.walks_layouts(home).await {
                Err(DsrError::StaleMap { .. }) => {}
                walks => return Ok(walks?.then_some(walk)),
            }
        }
        Ok(None)
    }

    /// Adds the steps that free the array of a file. They are refused if somebody uses it.
    pub(super) async fn remove_data(
        &self,
        transaction: &mut Transaction<'_>,
        entry: &Read<T>,
    ) -> Result<(), FsError> {
        let (inode, has_array) = (&entry.inode, entry.has_array(self));
        let array = Array::open(&self.targets, inode.object)?;
        let unused = self.step_for_users(inode.object, vec![Condition::Unused(0)], Change::Nothing)?;
        transaction.add(&unused);
        if !has_array && array.is_never_widened() {
            return Ok(());
        }
        let end = if inode.writing { ARRAY_BYTES_MAX } else { inode.size };
        if let Some(walk) = self.walk_of(&array, end).await? {
            let removal = [walk.step()];
            let note = self.step_for_users(inode.object, Vec::new(), Change::Note(&[], &removal))?;
            if has_array {
                transaction.add(&note)
            } else {
                transaction.add_if_widened(&note)
            }
            return Ok(());
        }
        let Some(steps) = array.steps_to_remove_before(end)? else {
            array.steps_to_remove(has_array).await?.iter().for_each(|step| transaction.add(step));
            return Ok(());
        };
        if steps.iter().all(|step| step.at.ordinal == unused.at.ordinal) {
            steps.iter().for_each(|step| transaction.add(step));
        } else {
            // Its home frees the data afterwards, so the other vpools take no part in the transaction.
            transaction.add(&self.step_for_users(inode.object, Vec::new(), Change::Note(&[], &steps))?);
        }
        Ok(())
    }

    /// Adds the note of an orphan: what its users are `told`, and the removal of its `entry` and its array. The users may widen that meanwhile.
    pub(super) async fn free_after_last_use(
        &self,
        transaction: &mut Transaction<'_>,
        (file, told): (ObjectId, &[u8]),
        entry: Step<'_>,
    ) -> Result<(), FsError> {
        let array = Array::open(&self.targets, file)?;
        let walk = self.walk_of(&array, ARRAY_BYTES_MAX).await?;
        let mut removal = match &walk {
            Some(walk) => vec![walk.step()],
            None => array.steps_to_remove_later()?,
        };
        removal.push(entry);
        transaction.add(&self.step_for_users(file, Vec::new(), Change::Note(told, &removal))?);
        Ok(())
    }
}

/// Awaits `commit`, and reads the widths of the arrays of `notes` meanwhile. Then leaves the notes of those that have widened.
///
/// No task may do that later: a rollback could have brought the files back by then.
pub(super) async fn commit_and_free<T: TargetObjects>(
    targets: &T,
    commit: impl AsyncFn() -> Result<(), DsrError>,
    notes: &[Step<'_>],
) -> Result<(), DsrError> {
    let has_widened = async |note: &Step<'_>| {
        let Ok(array) = Array::open(targets, note.at.object) else { return false };
        array.width(Epoch::MAX).await.is_ok_and(|width| width > 1)
    };
    let (mut commit, mut widths) = (Box::pin(commit()), Box::pin(join_all(notes.iter().map(has_widened))));
    let widened = match race(&mut commit, &mut widths).await {
        Either::First(committed) => {
            committed?;
            let Either::First(widened) = race(widths, targets.timer(WIDTH_PATIENCE)).await else {
                return Ok(());
            };
            widened
        }
        Either::Second(widened) => commit.await.map(|()| widened)?,
    };
    for (note, _) in notes.iter().zip(widened).filter(|(_, widened)| *widened) {
        // The file is gone, whether this fails or not.
        let _ = targets.transact(std::slice::from_ref(note)).await;
    }
    Ok(())
}
