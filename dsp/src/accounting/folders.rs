//! Carries the changes within folders up to the root. A folder that has moved takes its total along, so nothing below it is read.

use std::collections::{BTreeMap, BTreeSet};

use daos_types::ObjectId;
use daos_xstream::{Env, join_all};

use super::{
    ledger::{self, AT_ONCE, Folder, Ledger, RECORD, Sum, Writes},
    tally::Side,
};
use crate::FsError;

#[derive(Default)]
struct Change {
    /// Of its own entries.
    sum: Sum,
    /// Its parent in each state, if its entry has changed.
    parents: [Option<ObjectId>; 2],
}

/// What has changed, by document.
#[derive(Default)]
pub(super) struct FolderChanges {
    changes: BTreeMap<ObjectId, Change>,
    /// A folder has two entries in one state.
    is_torn: bool,
}

impl FolderChanges {
    pub fn add(&mut self, document: ObjectId, sum: Sum) {
        self.changes.entry(document).or_default().sum += sum;
    }

    /// Notes the parent of a document in one state.
    pub fn place(&mut self, side: Side, document: ObjectId, parent: ObjectId) {
        let known = &mut self.changes.entry(document).or_default().parents[side as usize];
        self.is_torn |= known.is_some();
        // Entries come in no order, and each attempt must choose the same.
        *known = Some(parent).max(*known);
    }

    /// Adds the new records. False if the folders are no tree, or do not fit the ledger.
    pub async fn apply<E: Env>(mut self, ledger: &Ledger<E>, writes: &mut Writes) -> Result<bool, FsError> {
        self.changes.retain(|_, change| !change.sum.is_zero() || change.parents[0] != change.parents[1]);
        let before = self.records_on_the_way(ledger).await?;
        let (after, is_whole) = self.applied(&before);
        for (document, folder) in after.into_iter().filter(|(document, folder)| before[document] != *folder) {
            let value = (folder != Folder::default()).then(|| ledger::encode(&folder));
            writes.insert((ledger::folder_key(document), RECORD.to_vec()), value);
        }
        Ok(is_whole)
    }

    /// The records of the changed documents, and of all that lie above them in either state.
    async fn records_on_the_way<E: Env>(&self, ledger: &Ledger<E>) -> Result<Records, FsError> {
        let parents = self.changes.values().filter_map(|change| change.parents[1]);
        let mut wanted = BTreeSet::from_iter(self.changes.keys().copied().chain(parents));
        let mut records = Records::new();
        while !wanted.is_empty() {
            for documents in Vec::from_iter(std::mem::take(&mut wanted)).chunks(AT_ONCE) {
                let found = join_all(documents.iter().map(|document| ledger.folder(*document))).await;
                for (document, folder) in documents.iter().zip(found) {
                    let folder = folder?;
                    records.insert(*document, folder);
                    wanted.extend(folder.parent);
                }
            }
            wanted.retain(|document| !records.contains_key(document));
        }
        Ok(records)
    }

    /// Takes each total out of its old parent, and adds it to its new one, from the leaves up.
    fn applied(&self, before: &Records) -> (Records, bool) {
        let (mut after, mut is_whole) = (before.clone(), !self.is_torn);
        for folder in before.values() {
            folder.parent.inspect(|parent| record(&mut after, *parent).total += -folder.total);
        }
        for (document, Change { sum, parents }) in &self.changes {
            let folder = record(&mut after, *document);
            folder.total += *sum;
            if parents[0] != parents[1] {
                is_whole &= folder.parent == parents[0];
                folder.parent = parents[1];
            }
        }
        let mut children: BTreeMap<ObjectId, usize> = BTreeMap::new();
        for parent in after.values().filter_map(|folder| folder.parent) {
            *children.entry(parent).or_default() += 1;
        }
        let mut complete = Vec::from_iter(after.keys().copied().filter(|one| !children.contains_key(one)));
        while let Some(document) = complete.pop() {
            let Folder { parent, total } = after[&document];
            is_whole &= !total.is_negative();
            let Some(parent) = parent else { continue };
            record(&mut after, parent).total += total;
            let left = children.get_mut(&parent).expect("its children were counted");
            *left -= 1;
            complete.extend((*left == 0).then_some(parent));
        }
        // Folders that still wait for a child form a circle.
        (after, is_whole && children.values().all(|left| *left == 0))
    }
}

type Records = BTreeMap<ObjectId, Folder>;

fn record(records: &mut Records, document: ObjectId) -> &mut Folder {
    records.get_mut(&document).expect("all records on the way were read")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> ObjectId {
        crate::format::layout::directory_object(daos_dsr::class::S1, 1, number)
    }

    /// Folder 2 lies in 1, and 1 in 0. They have 4, 2 and 1 bytes of their own.
    fn after_moves(moves: &[(u64, Option<u64>, u64)]) -> Option<Vec<i128>> {
        let folder = |parent: Option<u64>, bytes| Folder {
            parent: parent.map(id),
            total: Sum { bytes, ..Sum::default() },
        };
        let before = [(id(0), folder(None, 7)), (id(1), folder(Some(0), 6)), (id(2), folder(Some(1), 4))];
        let mut changes = FolderChanges::default();
        for (document, from, to) in moves {
            from.inspect(|from| changes.place(Side::Before, id(*document), id(*from)));
            changes.place(Side::After, id(*document), id(*to));
        }
        let (after, is_whole) = changes.applied(&before.into());
        is_whole.then(|| (0..3).map(|number| after[&id(number)].total.bytes).collect())
    }

    #[test]
    fn parent_and_child_can_change_places() {
        assert_eq!(after_moves(&[(2, Some(1), 0), (1, Some(0), 2)]), Some(vec![7, 2, 6]));
    }

    #[test]
    fn a_circle_and_a_second_entry_are_noticed() {
        assert_eq!(after_moves(&[(1, Some(0), 2)]), None);
        assert_eq!(after_moves(&[(2, None, 0)]), None);
    }
}
