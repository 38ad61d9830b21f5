//! POSIX access control lists, in the form that Linux gives their extended attributes. The kernel enforces them.
//!
//! Three entries of an access ACL are the mode's permission bits. The mode counts, so a `chmod` needs to know nothing of ACLs.

use super::flags;
use crate::{Kind, NewEntry};

pub const ACCESS: &[u8] = b"system.posix_acl_access";
pub const DEFAULT: &[u8] = b"system.posix_acl_default";

const VERSION: [u8; 4] = 2_u32.to_le_bytes();
/// Tags of entries.
const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const MASK: u16 = 0x10;
const OTHERS: u16 = 0x20;

/// Each entry is a tag and permissions of 16 bits, and an ID of 32 bits, all little-endian.
pub struct Acl {
    entries: Vec<[u8; 8]>,
    /// The entries of the mode's three classes: owner, group and others.
    classes: [usize; 3],
}

impl Acl {
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let (entries, []) = bytes.strip_prefix(&VERSION)?.as_chunks::<8>() else { return None };
        let find = |tag: u16| entries.iter().position(|entry| entry[..2] == tag.to_le_bytes());
        let classes = [find(OWNER)?, find(MASK).or(find(OWNING_GROUP))?, find(OTHERS)?];
        Some(Self { entries: entries.to_vec(), classes })
    }

    /// Whether it says no more than a mode can.
    pub fn is_minimal(&self) -> bool {
        self.entries.len() == self.classes.len()
    }

    /// The lower nine bits of the mode.
    pub fn permissions(&self) -> u32 {
        self.classes.iter().fold(0, |mode, class| mode << 3 | u32::from(self.entries[*class][2] & 7))
    }

    /// The attribute of a file with these permissions.
    pub fn with_permissions(mut self, permissions: u32) -> Vec<u8> {
        for (class, shift) in self.classes.into_iter().zip([6, 3, 0]) {
            self.entries[class][2] = (permissions >> shift & 7) as u8;
        }
        [&VERSION, self.entries.as_flattened()].concat()
    }
}

impl NewEntry {
    /// Lets one user read and search a folder that is closed to all but its owner.
    pub fn admit_reader(&mut self, uid: u32) {
        const NO_ID: u32 = u32::MAX;
        let entries = [
            (OWNER, 7, NO_ID),
            (USER, 5, uid),
            (OWNING_GROUP, 0, NO_ID),
            (MASK, 5, NO_ID),
            (OTHERS, 0, NO_ID),
        ];
        let mut acl = VERSION.to_vec();
        for (tag, permissions, id) in entries {
            acl.extend([&tag.to_le_bytes()[..], &u16::to_le_bytes(permissions), &id.to_le_bytes()].concat());
        }
        self.attributes.permissions = 0o750;
        self.xattrs.insert(ACCESS.to_vec(), acl);
    }

    /// Takes what a folder with these permissions, group, flags and default ACL hands on. That ACL counts in place of the umask.
    pub fn inherit(
        &mut self,
        (permissions, gid, file_flags): (u32, u32, u32),
        default: Option<&Vec<u8>>,
        umask: u32,
    ) {
        const SETGID: u32 = 0o2000;
        if permissions & SETGID != 0 {
            self.attributes.gid = gid;
            self.attributes.permissions |= if self.kind == Kind::Directory { SETGID } else { 0 };
        }
        self.file_flags |= flags::inherited(file_flags, self.kind);
        if self.kind == Kind::Symlink {
            return;
        }
        let Some((acl, default)) = default.and_then(|default| Some((Acl::parse(default)?, default))) else {
            self.attributes.permissions &= !umask;
            return;
        };
        self.attributes.permissions &= !0o777 | acl.permissions();
        if !acl.is_minimal() {
            self.xattrs.insert(ACCESS.to_vec(), acl.with_permissions(self.attributes.permissions));
        }
        if self.kind == Kind::Directory {
            self.xattrs.insert(DEFAULT.to_vec(), default.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: u16 = 0x02;

    fn bytes(entries: &[(u16, u16)]) -> Vec<u8> {
        let entry =
            |(tag, bits): &(u16, u16)| [tag.to_le_bytes(), bits.to_le_bytes(), [9; 2], [9; 2]].concat();
        VERSION.into_iter().chain(entries.iter().flat_map(entry)).collect()
    }

    #[test]
    fn the_mask_stands_for_the_group_class() {
        let acl = Acl::parse(&bytes(&[(OWNER, 6), (USER, 7), (OWNING_GROUP, 4), (MASK, 7), (OTHERS, 0)]));
        let acl = acl.expect("an ACL");
        assert!(acl.permissions() == 0o670 && !acl.is_minimal());
        let after = bytes(&[(OWNER, 7), (USER, 7), (OWNING_GROUP, 4), (MASK, 5), (OTHERS, 1)]);
        assert_eq!(acl.with_permissions(0o4751), after);
    }

    #[test]
    fn an_incomplete_list_is_refused() {
        let minimal = bytes(&[(OWNER, 6), (OWNING_GROUP, 4), (OTHERS, 0)]);
        assert!(Acl::parse(&minimal).is_some_and(|acl| acl.is_minimal() && acl.permissions() == 0o640));
        assert!((0..minimal.len()).all(|len| Acl::parse(&minimal[..len]).is_none()));
    }
}
