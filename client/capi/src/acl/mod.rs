//! Access lists in the layout of `struct daos_acl`, as text, and as the system keeps them. [`calls`] has the functions of C.

use std::{ffi::c_void, fmt, str::FromStr};

use daos::{Capabilities, Entry};

use crate::{fault::Fault, memory::Memory, principals::Who};

mod calls;

const VERSION: u16 = 1;
/// Of `struct daos_acl` and `struct daos_ace`, without what follows them.
const LIST_BYTES: usize = 8;
const ENTRY_BYTES: usize = 32;
/// Of all entries together.
const ENTRIES_BYTES_MAX: usize = 64 << 10;
const NAME_BYTES_MAX: usize = 255;

/// The letters of access types and flags, from the lowest bit on.
const TYPES: &str = "AUL";
const FLAGS: &str = "GPFS";
const ALLOW: u8 = 1;
const FOR_GROUP: u16 = 1;

/// Whom an entry is for, in the order of a list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Principal {
    Owner,
    User(String),
    OwnerGroup,
    Group(String),
    Everyone,
}

impl Principal {
    /// From `enum daos_acl_principal_type`. Only users and groups ask for their name.
    pub fn new(kind: u32, name: impl FnOnce() -> Result<String, Fault>) -> Result<Self, Fault> {
        let is_right = |name: &String| {
            let parts = name.split_once('@').filter(|(own, domain)| !own.is_empty() && !domain.contains('@'));
            parts.is_some() && name.len() <= NAME_BYTES_MAX && !name.contains([':', '\0'])
        };
        let name = || Some(name()?).filter(is_right).ok_or(Fault::INVAL);
        Ok(match kind {
            0 => Self::Owner,
            1 => Self::User(name()?),
            2 => Self::OwnerGroup,
            3 => Self::Group(name()?),
            4 => Self::Everyone,
            _ => return Err(Fault::INVAL),
        })
    }

    /// Its type, its name in a `struct daos_ace`, and its name in text.
    fn parts(&self) -> (u8, &str, &str) {
        match self {
            Self::Owner => (0, "", "OWNER@"),
            Self::User(name) => (1, name, name),
            Self::OwnerGroup => (2, "", "GROUP@"),
            Self::Group(name) => (3, name, name),
            Self::Everyone => (4, "", "EVERYONE@"),
        }
    }

    fn is_group(&self) -> bool {
        matches!(self, Self::OwnerGroup | Self::Group(_))
    }

    /// The same with another name for a user or group.
    fn renamed(&self, rename: impl FnOnce(Who, &str) -> Result<String, Fault>) -> Result<Self, Fault> {
        Ok(match self {
            Self::User(name) => Self::User(rename(Who::User, name)?),
            Self::Group(name) => Self::Group(rename(Who::Group, name)?),
            other => other.clone(),
        })
    }

    /// The same, as the system names it.
    pub fn by_number(&self) -> Result<Self, Fault> {
        self.renamed(|who, name| Ok(format!("{}@", who.id_of(name)?)))
    }
}

/// One entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ace {
    principal: Principal,
    types: u8,
    flags: u16,
    /// For each access type.
    permissions: [u64; 3],
}

impl Ace {
    /// One that permits nothing.
    fn new(principal: Principal) -> Self {
        let flags = if principal.is_group() { FOR_GROUP } else { 0 };
        Self { principal, types: 0, flags, permissions: [0; 3] }
    }

    fn encode(&self) -> Vec<u8> {
        let (kind, name, _) = self.principal.parts();
        let room = if name.is_empty() { 0 } else { (name.len() + 1).next_multiple_of(8) };
        let mut bytes = vec![self.types, kind];
        bytes.extend([room as u16, self.flags, 0].iter().flat_map(|field| field.to_ne_bytes()));
        bytes.extend(self.permissions.iter().flat_map(|field| field.to_ne_bytes()));
        bytes.extend(name.as_bytes());
        bytes.resize(ENTRY_BYTES + room, 0);
        bytes
    }

    /// The bytes of the entry that begins so.
    fn length(head: &[u8]) -> Result<usize, Fault> {
        match head {
            [_, _, low, high, ..] => Ok(ENTRY_BYTES + usize::from(u16::from_ne_bytes([*low, *high]))),
            _ => Err(Fault::INVAL),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, Fault> {
        let (head, name) = bytes
            .split_at_checked(ENTRY_BYTES)
            .filter(|_| bytes.len().is_multiple_of(8))
            .ok_or(Fault::INVAL)?;
        let text = || {
            let end = name.iter().position(|byte| *byte == 0).ok_or(Fault::INVAL)?;
            String::from_utf8(name[..end].to_vec()).map_err(|_| Fault::INVAL)
        };
        let permissions = [1, 2, 3].map(|word| u64::from_ne_bytes(head.as_chunks().0[word]));
        let (principal, flags) =
            (Principal::new(head[1].into(), text)?, u16::from_ne_bytes([head[4], head[5]]));
        Ok(Self { principal, types: head[0], flags, permissions })
    }

    /// Refuses an entry without an access type, with permissions of a type that it lacks, or with unknown bits.
    fn check(&self) -> Result<(), Fault> {
        let all = u64::from(u16::from(Capabilities::ALL));
        let is_known =
            |(bit, given): (usize, &u64)| given & !if self.types >> bit & 1 == 1 { all } else { 0 } == 0;
        let is_right = (1..1 << TYPES.len()).contains(&self.types)
            && self.flags >> FLAGS.len() == 0
            && (self.flags & FOR_GROUP != 0) == self.principal.is_group()
            && self.permissions.iter().enumerate().all(is_known);
        if is_right { Ok(()) } else { Err(Fault::INVAL) }
    }

    /// `TYPES:FLAGS:PRINCIPAL:PERMISSIONS`. All its types must have the same permissions.
    fn text(&self) -> Result<String, Fault> {
        self.check()?;
        let letters = |all: &str, bits: u16| -> String {
            all.chars()
                .enumerate()
                .filter(|(bit, _)| bits >> bit & 1 == 1)
                .map(|(_, letter)| letter)
                .collect()
        };
        let permissions = self.permissions[self.types.trailing_zeros() as usize];
        if self.permissions != of_types(self.types, permissions) {
            return Err(Fault::INVAL);
        }
        let capabilities = Capabilities::try_from(permissions as u16).map_err(|_| Fault::INVAL)?;
        let (types, flags) = (letters(TYPES, self.types.into()), letters(FLAGS, self.flags));
        Ok(format!("{types}:{flags}:{}:{capabilities}", self.principal.parts().2))
    }

    fn of_system(entry: &Entry) -> Result<Self, Fault> {
        entry.to_string().parse()
    }

    fn for_system(&self) -> Result<Entry, Fault> {
        let text = self.text()?;
        if self.types != ALLOW || self.flags & !FOR_GROUP != 0 {
            return Err(Fault::unsupported(format_args!(
                "{}: an access list can only allow, and has no flag but G",
                text.escape_debug()
            )));
        }
        Self { principal: self.principal.by_number()?, ..self.clone() }.text()?.parse().map_err(invalid)
    }
}

fn of_types(types: u8, permissions: u64) -> [u64; 3] {
    [0, 1, 2].map(|bit| if types >> bit & 1 == 1 { permissions } else { 0 })
}

fn invalid(_: impl fmt::Display) -> Fault {
    Fault::INVAL
}

impl FromStr for Ace {
    type Err = Fault;

    fn from_str(text: &str) -> Result<Self, Fault> {
        let &[types, flags, name, permissions] = &text.split(':').collect::<Vec<_>>()[..] else {
            return Err(Fault::INVAL);
        };
        let bits = |all: &str, given: &str| {
            given.chars().try_fold(0u16, |bits, letter| {
                Ok::<_, Fault>(bits | 1 << all.find(letter).ok_or(Fault::INVAL)?)
            })
        };
        let (types, flags) = (bits(TYPES, types)? as u8, bits(FLAGS, flags)?);
        let kind = match name {
            "OWNER@" => 0,
            "GROUP@" => 2,
            "EVERYONE@" => 4,
            _ if flags & FOR_GROUP == 0 => 1,
            _ => 3,
        };
        let permissions = u16::from(permissions.parse::<Capabilities>().map_err(invalid)?).into();
        let principal = Principal::new(kind, || Ok(name.to_owned()))?;
        let ace = Self { principal, types, flags, permissions: of_types(types, permissions) };
        ace.check().map(|()| ace)
    }
}

/// A list of entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acl(Vec<Ace>);

impl Acl {
    /// Puts the entries into the order of their types.
    fn new(mut entries: Vec<Ace>) -> Result<Self, Fault> {
        entries.sort_by_key(|entry| entry.principal.parts().0);
        let acl = Self(entries);
        if acl.encode().len() > LIST_BYTES + ENTRIES_BYTES_MAX { Err(Fault::INVAL) } else { Ok(acl) }
    }

    pub fn encode(&self) -> Vec<u8> {
        let entries: Vec<u8> = self.0.iter().flat_map(Ace::encode).collect();
        [&VERSION.to_ne_bytes()[..], &[0; 2], &(entries.len() as u32).to_ne_bytes(), &entries].concat()
    }

    fn check(&self) -> Result<(), Fault> {
        let is_new = |(index, entry): (usize, &Ace)| {
            self.0[..index].iter().all(|other| other.principal != entry.principal)
        };
        self.0.iter().try_for_each(Ace::check)?;
        let is_sorted = self.0.is_sorted_by_key(|entry| entry.principal.parts().0);
        if is_sorted && self.0.iter().enumerate().all(is_new) { Ok(()) } else { Err(Fault::INVAL) }
    }

    /// The same with these entries, in place of those for the same principals.
    pub fn updated(mut self, entries: Self) -> Result<Self, Fault> {
        for entry in entries.0 {
            match self.0.iter_mut().find(|known| known.principal == entry.principal) {
                Some(known) => *known = entry,
                None => self.0.push(entry),
            }
        }
        Self::new(self.0)
    }

    /// The same without the entry of a principal.
    pub fn without(mut self, principal: &Principal) -> Result<Self, Fault> {
        self.0.remove(self.0.iter().position(|entry| entry.principal == *principal).ok_or(Fault::NONEXIST)?);
        Ok(self)
    }

    /// A list of the system. Users and groups have their numbers.
    pub fn of_system(acl: &daos::Acl) -> Result<Self, Fault> {
        Self::new(acl.entries().iter().map(Ace::of_system).collect::<Result<_, _>>()?)
    }

    /// The same with the names that this machine has for them.
    pub fn with_names(mut self) -> Result<Self, Fault> {
        for entry in &mut self.0 {
            entry.principal = entry.principal.renamed(|who, name| Ok(who.principal_of(who.id_of(name)?)))?;
        }
        Ok(self)
    }

    pub fn for_system(&self) -> Result<daos::Acl, Fault> {
        self.0.iter().map(Ace::for_system).collect::<Result<Vec<_>, _>>()?.try_into().map_err(invalid)
    }
}

/// The entries of a program's list, each with its offset.
///
/// # Safety
///
/// It is null, or as long as it says.
unsafe fn entries_at(list: *const c_void) -> Result<Vec<(usize, Ace)>, Fault> {
    // SAFETY: the caller says so.
    let head = unsafe { Memory::at(list, LIST_BYTES) }?.to_vec();
    let length = u32::from_ne_bytes(head.as_chunks().0[1]) as usize;
    if head[..2] != VERSION.to_ne_bytes() || length > ENTRIES_BYTES_MAX {
        return Err(Fault::INVAL);
    }
    // SAFETY: the caller says so.
    let bytes = unsafe { Memory::at(list, LIST_BYTES + length) }?.to_vec();
    let (mut offset, mut entries) = (LIST_BYTES, Vec::new());
    while offset < bytes.len() {
        let end = offset + Ace::length(&bytes[offset..])?;
        entries.push((offset, Ace::decode(bytes.get(offset..end).ok_or(Fault::INVAL)?)?));
        offset = end;
    }
    Ok(entries)
}

/// A copy of a program's list.
///
/// # Safety
///
/// It is null, or as long as it says.
pub unsafe fn read(list: *const c_void) -> Result<Acl, Fault> {
    // SAFETY: the caller says so.
    Ok(Acl(unsafe { entries_at(list) }?.into_iter().map(|(_, entry)| entry).collect()))
}

/// The same for one entry.
///
/// # Safety
///
/// As for [`read`].
unsafe fn read_entry(entry: *const c_void) -> Result<Ace, Fault> {
    // SAFETY: the caller says so.
    unsafe {
        Ace::decode(&Memory::at(entry, Ace::length(&Memory::at(entry, ENTRY_BYTES)?.to_vec())?)?.to_vec())
    }
}
