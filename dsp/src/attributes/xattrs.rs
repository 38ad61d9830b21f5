//! Extended attributes: names and values that programs give to a file, directory or link.
//!
//! All of one file are one record of its entry, so they go with it wherever it is moved.

use std::collections::BTreeMap;

use daos_types::ObjectId;
use daos_xstream::boxed;

use crate::{
    Changes, Directory, File, FsError,
    directory::{Place, attributes, path::check_name},
    error::shown,
    format::inode::WITH_XATTRS,
    fs::{Shared, Store},
};

/// Longest name, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Most bytes of all names and values of a file. Linux allows 64 KiB for one value.
const BYTES_MAX: usize = 128 << 10;

/// Extended attributes by name.
pub type ExtendedAttributes = BTreeMap<Vec<u8>, Vec<u8>>;

/// What must be so for an extended attribute to be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// Nothing.
    Any,
    /// There is none of this name.
    Absent,
    /// There is one of this name.
    Present,
}

pub(crate) fn encode(attributes: &ExtendedAttributes) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (name, value) in attributes {
        bytes.extend_from_slice(&(name.len() as u16).to_le_bytes());
        bytes.extend_from_slice(&(value.len() as u32).to_le_bytes());
        bytes.extend_from_slice(name);
        bytes.extend_from_slice(value);
    }
    bytes
}

fn decode(mut bytes: &[u8]) -> Option<ExtendedAttributes> {
    let mut attributes = ExtendedAttributes::new();
    while !bytes.is_empty() {
        let (name, rest) = bytes.split_first_chunk()?;
        let (value, rest) = rest.split_first_chunk()?;
        let (name, rest) = rest.split_at_checked(u16::from_le_bytes(*name).into())?;
        let (value, rest) = rest.split_at_checked(u32::from_le_bytes(*value) as usize)?;
        attributes.insert(name.to_vec(), value.to_vec());
        bytes = rest;
    }
    Some(attributes)
}

/// The attributes that the record of the entry `name` holds.
pub(crate) fn parse(name: &[u8], bytes: &[u8]) -> Result<ExtendedAttributes, FsError> {
    decode(bytes)
        .ok_or_else(|| FsError::Corrupt(format!("{}: its extended attributes make no sense", shown(name))))
}

/// The record of a new entry with these attributes.
pub(crate) fn encode_new(attributes: &ExtendedAttributes) -> Result<Vec<u8>, FsError> {
    let mut checked = ExtendedAttributes::new();
    for (name, value) in attributes {
        change(&mut checked, (name, Some(value)), Presence::Any)?;
    }
    Ok(encode(&checked))
}

/// Sets an attribute, or removes it.
pub(crate) fn change(
    attributes: &mut ExtendedAttributes,
    (name, value): (&[u8], Option<&[u8]>),
    presence: Presence,
) -> Result<(), FsError> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(FsError::Invalid(format!("{:?} is no name of an attribute", shown(name))));
    }
    match (attributes.contains_key(name), value) {
        (false, None) => return Err(FsError::NoAttribute(shown(name))),
        (false, _) if presence == Presence::Present => return Err(FsError::NoAttribute(shown(name))),
        (true, _) if presence == Presence::Absent => return Err(FsError::Exists(shown(name))),
        _ => {}
    }
    match value {
        Some(value) => attributes.insert(name.to_vec(), value.to_vec()),
        None => attributes.remove(name),
    };
    match encode(attributes).len() {
        bytes if bytes > BYTES_MAX && value.is_some() => Err(FsError::AttributesTooLong(shown(name))),
        _ => Ok(()),
    }
}

impl<T: Store> Shared<T> {
    async fn extended_attributes(
        &self,
        place: &Place<T>,
        object: ObjectId,
    ) -> Result<ExtendedAttributes, FsError> {
        let found = self.read_existing(place, Some(object), self.read_epoch(), WITH_XATTRS).await?;
        parse(&place.dkey, found.stored.xattrs())
    }
}

impl<T: Store> Directory<T> {
    /// Extended attributes of the entry of this name, if it still is `object`.
    #[boxed]
    pub async fn extended_attributes_of(
        &self,
        name: &[u8],
        object: ObjectId,
    ) -> Result<ExtendedAttributes, FsError> {
        check_name(name)?;
        self.shared.extended_attributes(&self.place_of(name), object).await
    }

    /// Sets an extended attribute of the entry of this name, if it still is `object`; `None` removes it.
    #[boxed]
    pub async fn set_extended_attribute_of(
        &self,
        name: &[u8],
        object: ObjectId,
        attribute: (&[u8], Option<&[u8]>),
        presence: Presence,
    ) -> Result<(), FsError> {
        check_name(name)?;
        attributes::change_attributes(self, name, Some(object), &Changes::of_xattr(attribute, presence)).await
    }

    /// Extended attributes of the directory itself.
    #[boxed]
    pub async fn extended_attributes(&self) -> Result<ExtendedAttributes, FsError> {
        parse(&self.place.dkey, self.own_entry(WITH_XATTRS).await?.stored.xattrs())
    }

    /// Sets an extended attribute of the directory itself; `None` removes it.
    #[boxed]
    pub async fn set_extended_attribute(
        &self,
        attribute: (&[u8], Option<&[u8]>),
        presence: Presence,
    ) -> Result<(), FsError> {
        self.apply_own(&Changes::of_xattr(attribute, presence)).await
    }
}

impl<T: Store> File<T> {
    /// Extended attributes of the file, wherever others have moved it.
    #[boxed]
    pub async fn extended_attributes(&self) -> Result<ExtendedAttributes, FsError> {
        let file = &self.0;
        file.tracker.wherever(async |place| file.shared.extended_attributes(place, file.object()).await).await
    }

    /// Sets an extended attribute of the file, wherever others have moved it; `None` removes it.
    #[boxed]
    pub async fn set_extended_attribute(
        &self,
        attribute: (&[u8], Option<&[u8]>),
        presence: Presence,
    ) -> Result<(), FsError> {
        self.apply(&Changes::of_xattr(attribute, presence)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_set_as_programs_want() {
        let mut all = ExtendedAttributes::new();
        let mut set = |name: &str, value: Option<&[u8]>, presence| {
            change(&mut all, (name.as_bytes(), value), presence).map_err(|error| error.errno())
        };
        assert_eq!(set("user.a", None, Presence::Any), Err(crate::errno::ENODATA));
        assert_eq!(set("user.a", Some(b"1"), Presence::Present), Err(crate::errno::ENODATA));
        assert_eq!(set("user.a", Some(b"1"), Presence::Absent), Ok(()));
        assert_eq!(set("user.a", Some(b"2"), Presence::Absent), Err(crate::errno::EEXIST));
        assert_eq!(set("user.a", Some(b""), Presence::Present), Ok(()));
        assert_eq!(set("user.b", Some(&[7; 300]), Presence::Any), Ok(()));
        assert_eq!(set("user.c", Some(&[7; BYTES_MAX]), Presence::Any), Err(crate::errno::E2BIG));
        all.remove(&b"user.c"[..]);
        let bytes = encode(&all);
        assert_eq!(decode(&bytes), Some(all));
        for length in [1, 5, 11, bytes.len() - 1] {
            assert_eq!(decode(&bytes[..length]), None, "{length} bytes");
        }
    }
}
