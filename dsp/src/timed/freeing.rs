//! Frees the array of a file that is removed, at a cost to the client that does not grow with the array's width.
//!
//! | The file | Its array |
//! |---|---|
//! | has no bytes there, and was not cut from a size at which arrays widen | has nothing to free |
//! | lies on its home alone | is punched in the transaction |
//! | lies elsewhere, or is open | is punched by its home, as a note says: by a list of shards, or by the walk of the layout |
//!
//! A layout with drawn shards has no walk. A dynamic array of that kind that nobody uses is punched in the transaction.
//!
//! # Invariants
//!
//! * The client sends nothing after the transaction, because a rollback could have brought the file back by then.

use daos_dsr::client::{ARRAY_BYTES_MAX, Array, Change, Condition, Step};
use daos_types::ObjectId;

use crate::{
    FsError,
    directory::entry::Read,
    format::inode::InodeInternals,
    fs::{Shared, Store},
    timed::transaction::Transaction,
};

impl<T: Store> Shared<T> {
    /// Adds the steps that free the array of a file. They are refused if somebody uses it.
    pub(super) async fn remove_data(
        &self,
        transaction: &mut Transaction<'_>,
        entry: &Read<T>,
    ) -> Result<(), FsError> {
        let (inode, has_array) = (&entry.inode, entry.has_array(self));
        let array = Array::open(&self.targets, inode.object)?;
        let unused = self.uses.step_for_users(inode.object, vec![Condition::Unused(0)], Change::Nothing)?;
        transaction.add(&unused);
        if !has_array && array.is_never_widened() {
            return Ok(());
        }
        let end = if inode.is_being_written() { ARRAY_BYTES_MAX } else { inode.size };
        if let Some(walk) = array.removal_by_walk(end) {
            // Asking for a width would cost each small file a request.
            if has_array || inode.was_wide() {
                let removal = [walk.step()];
                transaction.add(&self.uses.step_for_users(
                    inode.object,
                    Vec::new(),
                    Change::Note(&[], &removal),
                )?);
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
            transaction.add(&self.uses.step_for_users(
                inode.object,
                Vec::new(),
                Change::Note(&[], &steps),
            )?);
        }
        Ok(())
    }

    /// Adds the note of an orphan: what its users are `told`, and the removal of its `entry` and its array. The users may widen that meanwhile.
    pub(super) fn free_after_last_use(
        &self,
        transaction: &mut Transaction<'_>,
        (file, told): (ObjectId, &[u8]),
        entry: Step<'_>,
    ) -> Result<(), FsError> {
        let array = Array::open(&self.targets, file)?;
        let walk = array.removal_by_walk(ARRAY_BYTES_MAX);
        let mut removal = match &walk {
            Some(walk) => vec![walk.step()],
            None => array.steps_to_remove_later()?,
        };
        removal.push(entry);
        transaction.add(&self.uses.step_for_users(file, Vec::new(), Change::Note(told, &removal))?);
        Ok(())
    }
}
