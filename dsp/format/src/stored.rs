//! How the attributes of an entry are stored: each in a record of its own, or all in one.
//!
//! Most of what a new entry costs are its records: their headers and places in trees, which go to the log and home again. One
//! record has them once. But who changes one attribute then writes them all, so they must be as he has read them. A timed
//! container sees to that ([`Stored::same`]); in a transactional one, where nothing is asked, attributes stay apart.

use std::ops::Range;

use daos_dsm::rpc::object::FileOfEntry;
use daos_dsr::client::{Condition, Record};

use crate::{
    FsError, Kind,
    error::shown,
    inode::ALL,
    layout::{akey, number_and_home},
};

/// One of both ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Each attribute has a record of its own.
    Apart,
    /// The attributes share the record of [`akey::ATTRIBUTES`].
    Packed,
}

/// Where attributes lie in the record of [`akey::ATTRIBUTES`]. What a symbolic link says comes after them.
const FIELDS: [(&[u8], Range<usize>); 9] = [
    (akey::MODE, 0..4),
    (akey::UID, 4..8),
    (akey::GID, 8..12),
    (akey::FLAGS, 12..16),
    (akey::SIZE, 16..24),
    (akey::ATIME, 24..32),
    (akey::MTIME, 32..40),
    (akey::CTIME, 40..48),
    (akey::OBJECT, 48..72),
];
const FIELDS_BYTES: usize = 72;

/// Whether it has a record of its own in both forms.
#[inline]
fn is_apart(akey: &[u8]) -> bool {
    akey == akey::DATA || akey == akey::XATTRS || akey == akey::EXTRA
}

#[inline]
fn field(akey: &[u8]) -> Range<usize> {
    let found = FIELDS.into_iter().find(|(known, _)| *known == akey);
    found.expect("an attribute of fixed length").1
}

/// An attribute, if this record has it in either form.
#[inline]
fn attribute_in<'a>(wanted: &[u8], akey: &[u8], value: &'a [u8]) -> Option<&'a [u8]> {
    if akey == akey::ATTRIBUTES { value.get(field(wanted)) } else { (akey == wanted).then_some(value) }
}

/// The object of an entry, if this record has it.
#[inline]
pub fn object_in(akey: &[u8], value: &[u8]) -> Option<daos_types::ObjectId> {
    daos_types::ObjectId::from_bytes(attribute_in(akey::OBJECT, akey, value)?)
}

/// The flags of an entry, if this record has them.
#[inline]
pub fn flags_in(akey: &[u8], value: &[u8]) -> Option<u32> {
    attribute_in(akey::FLAGS, akey, value)?.try_into().ok().map(u32::from_le_bytes)
}

/// The regular file that an entry with these akeys and values names. An engine asks that when a client opens the entry.
pub fn file_of_entry<'a>(records: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Option<FileOfEntry> {
    let (mut mode, mut object) = (None, None);
    for (akey, value) in records {
        mode = mode.or(attribute_in(akey::MODE, akey, value).and_then(|mode| mode.try_into().ok()));
        object = object.or_else(|| object_in(akey, value));
    }
    let is_file = Kind::of_mode(u32::from_le_bytes(mode?)) == Some(Kind::File);
    let object = object.filter(|object| is_file && object.object_type() == daos_types::ObjectType::Array)?;
    Some(FileOfEntry { object, home: number_and_home(object).1 })
}

impl Form {
    /// The akey that every entry has.
    #[inline]
    fn mark(self) -> &'static [u8] {
        match self {
            Self::Apart => akey::MODE,
            Self::Packed => akey::ATTRIBUTES,
        }
    }

    /// The condition that there is no entry.
    #[inline]
    pub fn absent(self) -> Condition<'static> {
        Condition::Free(self.mark())
    }

    /// The akeys that hold these attributes.
    pub fn akeys_of(self, akeys: &[&'static [u8]]) -> Vec<&'static [u8]> {
        match self {
            Self::Apart => akeys.to_vec(),
            Self::Packed => [akey::ATTRIBUTES]
                .into_iter()
                .chain(akeys.iter().copied().filter(|akey| is_apart(akey)))
                .collect(),
        }
    }

    /// The entry that has these values in those akeys.
    pub fn entry_of(
        self,
        dkey: &[u8],
        akeys: &[&'static [u8]],
        values: impl IntoIterator<Item = Option<Vec<u8>>>,
    ) -> Result<Stored, FsError> {
        let records = akeys.iter().zip(values).filter_map(|(akey, value)| Some((*akey, value?))).collect();
        Stored::new(self, records).map_err(|what| FsError::Corrupt(format!("{}: {what}", shown(dkey))))
    }

    /// The attributes of a new entry, as they are written.
    #[inline]
    pub fn new_entry<'a>(self, attributes: &[Record<'a>]) -> Written<'a> {
        self.change(&[0; FIELDS_BYTES], attributes)
    }

    fn change<'a>(self, before: &[u8], attributes: &[Record<'a>]) -> Written<'a> {
        if self == Self::Apart {
            return Written { packed: None, apart: attributes.to_vec() };
        }
        let (mut packed, mut apart) = (before.to_vec(), Vec::new());
        for (akey, value) in attributes {
            match *akey {
                akey if is_apart(akey) => apart.push((akey, *value)),
                akey::LINK => {
                    packed.truncate(FIELDS_BYTES);
                    packed.extend_from_slice(value);
                }
                akey => packed[field(akey)].copy_from_slice(value),
            }
        }
        Written { packed: Some(packed), apart }
    }
}

/// Attributes to write.
pub struct Written<'a> {
    packed: Option<Vec<u8>>,
    apart: Vec<Record<'a>>,
}

impl Written<'_> {
    /// The records to write.
    #[inline]
    pub fn records(&self) -> Vec<Record<'_>> {
        let packed = self.packed.as_deref().map(|value| (akey::ATTRIBUTES, value));
        packed.into_iter().chain(self.apart.iter().copied()).collect()
    }
}

/// What was read of an entry.
pub struct Stored {
    form: Form,
    /// Those that are there.
    records: Vec<(&'static [u8], Vec<u8>)>,
}

impl Stored {
    /// An entry with these records. Fails if its packed attributes are too short.
    #[inline]
    pub fn new(form: Form, records: Vec<(&'static [u8], Vec<u8>)>) -> Result<Self, String> {
        let stored = Self { form, records };
        match stored.record(akey::ATTRIBUTES) {
            Some(packed) if packed.len() < FIELDS_BYTES => {
                Err(format!("attributes of {} bytes", packed.len()))
            }
            _ => Ok(stored),
        }
    }

    /// An entry of which only the record of [`akey::ATTRIBUTES`] is known; `None` if that is too short.
    #[inline]
    pub fn packed(attributes: Vec<u8>) -> Option<Self> {
        Self::new(Form::Packed, vec![(akey::ATTRIBUTES, attributes)]).ok()
    }

    #[inline]
    fn record(&self, akey: &[u8]) -> Option<&[u8]> {
        self.records.iter().find(|(known, _)| *known == akey).map(|(_, value)| value.as_slice())
    }

    /// The value of an attribute that was asked for.
    pub fn get(&self, akey: &[u8]) -> Option<&[u8]> {
        match (self.form, akey) {
            (Form::Apart, _) => self.record(akey),
            (_, akey) if is_apart(akey) => self.record(akey),
            (_, akey::LINK) => {
                Some(&self.record(akey::ATTRIBUTES)?[FIELDS_BYTES..]).filter(|link| !link.is_empty())
            }
            _ => Some(&self.record(akey::ATTRIBUTES)?[field(akey)]),
        }
    }

    /// The bytes that are stored with the entry.
    #[inline]
    pub fn first(&self) -> &[u8] {
        self.record(akey::DATA).unwrap_or_default()
    }

    /// The record of extended attributes; empty if there are none.
    #[inline]
    pub fn xattrs(&self) -> &[u8] {
        self.record(akey::XATTRS).unwrap_or_default()
    }

    /// What must hold for these attributes to be as they were read.
    pub fn same(&self, akeys: &[&'static [u8]]) -> Vec<Condition<'_>> {
        let stored = |akey: &&'static [u8]| match self.form {
            Form::Packed if !is_apart(akey) => akey::ATTRIBUTES,
            _ => *akey,
        };
        let mut stored: Vec<&'static [u8]> = akeys.iter().map(stored).collect();
        // A pointer to the table of links has the object of the inode that it has replaced.
        stored.extend(self.record(akey::MODE).map(|_| akey::MODE));
        // Attributes that share a record are asked about once.
        stored.sort_unstable();
        stored.dedup();
        let condition = |akey| match self.record(akey) {
            Some(value) => Condition::Holds(akey, value),
            None => Condition::Free(akey),
        };
        stored.into_iter().map(condition).collect()
    }

    /// All of it, to be written elsewhere.
    #[inline]
    pub fn records(&self) -> Vec<Record<'_>> {
        self.records.iter().map(|(akey, value)| (*akey, value.as_slice())).collect()
    }

    /// The same with another time of the last change.
    pub fn changed_at(&self, time: &[u8; 8]) -> Self {
        let mut records = self.records.clone();
        for (akey, value) in &mut records {
            match *akey {
                akey::ATTRIBUTES => value[field(akey::CTIME)].copy_from_slice(time),
                akey::CTIME => *value = time.to_vec(),
                _ => {}
            }
        }
        Self { form: self.form, records }
    }

    /// A new entry with these attributes, as it would be read.
    #[inline]
    pub fn written(form: Form, attributes: &[Record<'_>]) -> Self {
        Self { form, records: Vec::new() }.after(&form.new_entry(attributes).records())
    }

    /// The same entry after these records were written.
    pub fn after(&self, written: &[Record<'_>]) -> Self {
        let record = |akey| {
            let new = written.iter().rfind(|(known, _)| *known == akey).map(|(_, value)| *value);
            Some((akey, new.or_else(|| self.record(akey))?.to_vec()))
        };
        Self {
            form: self.form,
            records: [akey::ATTRIBUTES].into_iter().chain(ALL).filter_map(record).collect(),
        }
    }

    /// A change of attributes that was built upon what `same` of them were: what must hold, and what to write. Attributes that
    /// share a record with a changed one are written with it, so they must be the same, too.
    pub fn change<'a>(
        &self,
        same: &[&'static [u8]],
        changed: &[Record<'a>],
    ) -> (Vec<Condition<'_>>, Written<'a>) {
        let is_covered = self.form == Form::Apart || same.iter().any(|akey| !is_apart(akey));
        assert!(is_covered, "a packed record is written without a look at what is in it");
        let before = self.record(akey::ATTRIBUTES).unwrap_or(&[0; FIELDS_BYTES]);
        (self.same(same), self.form.change(before, changed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FileType, Inode, layout::FileOptions};

    fn inode(link: Option<Vec<u8>>) -> Inode {
        Inode {
            file_type: if link.is_some() { FileType::Symlink } else { FileType::File },
            permissions: 0o4711,
            uid: 1,
            gid: 2,
            size: link.as_ref().map_or(3, |link| link.len() as u64),
            accessed: 4,
            modified: 5,
            changed: 6,
            options: FileOptions::default(),
            object: crate::layout::file_object(daos_dsr::class::SX, 7, 8),
            writing: false,
            kind: if link.is_some() { crate::Kind::Symlink } else { crate::Kind::File },
            is_dense: false,
            was_wide: false,
            counted: crate::Counted::Whole,
            extra: crate::extra::Extra::default(),
            link,
        }
    }

    #[test]
    fn both_forms_say_the_same() {
        for form in [Form::Apart, Form::Packed] {
            for inode in [inode(None), inode(Some(b"../there".to_vec()))] {
                let encoded = inode.encode();
                let mut records = encoded.records();
                records.extend(inode.link.as_deref().map(|link| (akey::LINK, link)));
                records.push((akey::DATA, b"abc"));
                let stored = Stored::written(form, &records);
                assert_eq!(Inode::decode(&stored).expect("whole"), Some(inode.clone()), "{form:?}");
                assert_eq!(stored.first(), b"abc");
                let uid = 9u32.to_le_bytes();
                let (_, changed) = stored.change(&[akey::UID], &[(akey::UID, &uid), (akey::DATA, b"")]);
                let stored = stored.after(&changed.records());
                assert_eq!(
                    Inode::decode(&stored).expect("whole"),
                    Some(Inode { uid: 9, ..inode }),
                    "{form:?}"
                );
                assert_eq!(stored.first(), b"");
            }
        }
    }

    /// The format: containers that exist have it.
    #[test]
    fn packed_attributes_lie_where_they_always_have() {
        let (inode, flags) = (inode(None), 1u32.to_le_bytes());
        let encoded = inode.encode();
        let mut records = encoded.records();
        records.push((akey::FLAGS, &flags));
        let written = Form::Packed.new_entry(&records);
        let mut expected = Vec::new();
        for number in [0o104_711, 1, 2, 1] {
            expected.extend_from_slice(&u32::to_le_bytes(number));
        }
        for number in [3, 4, 5, 6] {
            expected.extend_from_slice(&u64::to_le_bytes(number));
        }
        expected.extend_from_slice(&inode.object.to_bytes());
        assert_eq!(written.records(), [(akey::ATTRIBUTES, &expected[..])]);
        expected.pop();
        assert!(Stored::new(Form::Packed, vec![(akey::ATTRIBUTES, expected)]).is_err(), "too short");
    }

    #[test]
    fn one_record_needs_one_condition() {
        let inode = inode(None);
        let stored = |form: Form| Stored::written(form, &inode.encode().records());
        let akeys = [akey::OBJECT, akey::SIZE, akey::FLAGS, akey::DATA];
        // The mode tells an inode from a pointer.
        assert_eq!(stored(Form::Apart).same(&akeys).len(), 5);
        let packed = stored(Form::Packed);
        let same = packed.same(&akeys);
        assert!(
            matches!(same[..], [Condition::Holds(akey::ATTRIBUTES, _), Condition::Free(akey::DATA)]),
            "{same:?}"
        );
    }
}
