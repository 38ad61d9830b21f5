//! A change of an open file's entry: its records, and the conditions under which they are right.

use daos_dsr::client::{Condition, Record};

use crate::{
    directory::entry::Read,
    format::{
        inode::records_of,
        layout::{DENSE, akey},
    },
    timed::flags_of,
};

/// What changes whenever somebody writes, appends or cuts. A cut may leave the size as it was.
pub(crate) const STATE: &[&[u8]] = &[akey::OBJECT, akey::SIZE, akey::FLAGS, akey::CTIME];
/// [`STATE`], and the first block.
const STATE_AND_FIRST: &[&[u8]] = &[akey::OBJECT, akey::SIZE, akey::FLAGS, akey::CTIME, akey::DATA];

/// New values for an entry. The change is refused if the [`STATE`] of the entry is another one by then.
pub(crate) struct EntryChange<'a, T> {
    pub(crate) entry: &'a Read<T>,
    first: Option<&'a [u8]>,
    size: Option<[u8; 8]>,
    modified: Option<[u8; 8]>,
    changed: Option<[u8; 8]>,
    flags: Option<[u8; 4]>,
    /// What a cut stores beside the size.
    of_cut: Vec<(&'static [u8], Vec<u8>)>,
    /// The akeys that must be unchanged.
    pub(crate) same: &'static [&'static [u8]],
    pub(crate) further: Option<Condition<'static>>,
}

impl<'a, T> EntryChange<'a, T> {
    pub(crate) fn of(entry: &'a Read<T>) -> Self {
        let (first, size, modified, changed, flags, of_cut, further) = Default::default();
        Self { entry, first, size, modified, changed, flags, of_cut, same: STATE, further }
    }

    /// A first block that was made from the old one, which therefore must be unchanged.
    pub(crate) fn edited_first(self, first: &'a [u8]) -> Self {
        Self { first: Some(first), same: STATE_AND_FIRST, ..self }
    }

    /// A first block that keeps no old byte.
    pub(crate) fn new_first(self, first: &'a [u8]) -> Self {
        Self { first: Some(first), ..self }
    }

    pub(crate) fn size(self, size: u64) -> Self {
        Self { size: Some(size.to_le_bytes()), ..self }
    }

    /// A size that may be less than the file has had.
    pub(crate) fn cut_to(self, size: u64) -> Self {
        let mut cut = self.entry.inode.clone();
        cut.note_cut();
        Self { of_cut: cut.fields_unlike(&self.entry.inode), ..self.size(size) }
    }

    /// The bytes have changed at this time.
    pub(crate) fn modified(self, time: u64) -> Self {
        Self { modified: Some(time.to_le_bytes()), ..self.changed(time) }
    }

    /// Raises the time of change, to `time` at least.
    pub(crate) fn changed(self, time: u64) -> Self {
        Self { changed: Some(self.entry.inode.next_change(time).to_le_bytes()), ..self }
    }

    /// Sets or clears the mark. The file no longer counts as dense.
    pub(crate) fn marked(self, is_marked: bool) -> Self {
        Self { flags: Some(flags_of(self.entry.inode.options, is_marked)), ..self }
    }

    /// Clears the mark, and notes that the file has no holes.
    pub(crate) fn dense(self) -> Self {
        Self { flags: Some((self.entry.inode.options.to_flags() | DENSE).to_le_bytes()), ..self }
    }

    pub(crate) fn only_if(self, condition: Condition<'static>) -> Self {
        Self { further: Some(condition), ..self }
    }

    pub(crate) fn records(&self) -> Vec<Record<'_>> {
        let records = [
            (akey::DATA, self.first),
            (akey::SIZE, self.size.as_ref().map(|size| &size[..])),
            (akey::MTIME, self.modified.as_ref().map(|time| &time[..])),
            (akey::CTIME, self.changed.as_ref().map(|time| &time[..])),
            (akey::FLAGS, self.flags.as_ref().map(|flags| &flags[..])),
        ];
        let mut all = Vec::with_capacity(records.len());
        all.extend(records.into_iter().filter_map(|(akey, value)| Some((akey, value?))));
        all.extend(records_of(&self.of_cut));
        all
    }
}
