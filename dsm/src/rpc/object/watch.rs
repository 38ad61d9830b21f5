//! Watches: how an optimistic transaction learns that what it has read is unchanged.
//!
//! ```text
//! watch:          object high, middle, low u64 | key | Trailer         reply: stamp u64
//! check watches:  stamp u64, up to 1,024 times
//! ```
//!
//! A change with [`flags::WATCHED`] ends with a key and a trailer, too. It is made only if that watch is intact.

use daos_types::{KEY_BYTES_MAX, ObjectId};
use zerocopy::{
    FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned,
    little_endian::{U32, U64},
};

use super::{OWN_CLASS, ObjectHeader, flags};
use crate::rpc::Malformed;

/// Watches that one request checks, at most.
pub const WATCHES_AT_ONCE: usize = 1024;
/// Bytes at the beginning of an array below a dkey that [`Watched::Heads`] is about.
pub const HEAD_BYTES: u64 = 8;

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Trailer {
    stamp: U64,
    key_length: U32,
    /// Which [`Watched`] it is, from 0 on.
    kind: u8,
}

/// What is watched on a shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Watched {
    /// All of it.
    Shard,
    /// A key of a KV, or a distribution key.
    Key(Vec<u8>),
    /// The first [`HEAD_BYTES`] of each array below a distribution key. Writers of other bytes leave the watch intact.
    Heads(Vec<u8>),
}

impl Watched {
    /// The key, unless the whole shard is watched.
    pub fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Shard => None,
            Self::Key(key) | Self::Heads(key) => Some(key),
        }
    }
}

/// A watch as a body names it. The next change of what it watches breaks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watch<'a> {
    kind: u8,
    key: &'a [u8],
    /// What its target calls it.
    pub stamp: u64,
}

impl<'a> Watch<'a> {
    /// The watch with this stamp.
    pub fn new(watched: &'a Watched, stamp: u64) -> Self {
        match watched {
            Watched::Shard => Self { kind: 0, key: &[], stamp },
            Watched::Key(key) => Self { kind: 1, key, stamp },
            Watched::Heads(key) => Self { kind: 2, key, stamp },
        }
    }

    /// What it watches.
    pub fn watched(&self) -> Watched {
        match self.kind {
            0 => Watched::Shard,
            1 => Watched::Key(self.key.to_vec()),
            _ => Watched::Heads(self.key.to_vec()),
        }
    }

    /// Takes the watch off the end of a body.
    pub(super) fn split_off(body: &'a [u8]) -> Result<(&'a [u8], Self), Malformed> {
        let short = Malformed("shorter than its watch");
        let (rest, &Trailer { stamp, key_length, kind }) =
            Trailer::ref_from_suffix(body).map_err(|_| short)?;
        let length = match (kind, key_length.get() as usize) {
            (0, length @ 0) | (1 | 2, length @ ..=KEY_BYTES_MAX) => length,
            _ => return Err(Malformed("a watch of an unknown kind, or with a key that is too long")),
        };
        let (rest, key) = rest.split_at(rest.len().checked_sub(length).ok_or(short)?);
        Ok((rest, Self { kind, key, stamp: stamp.get() }))
    }

    /// Bytes that it adds to a body.
    pub fn encoded_bytes(&self) -> usize {
        self.key.len() + size_of::<Trailer>()
    }

    fn encode(&self, body: &mut Vec<u8>) {
        let trailer =
            Trailer { stamp: self.stamp.into(), key_length: (self.key.len() as u32).into(), kind: self.kind };
        body.extend_from_slice(self.key);
        body.extend_from_slice(trailer.as_bytes());
    }

    /// Makes it a condition of the change that `body` has from `start` to its end.
    pub(crate) fn add_to(&self, body: &mut Vec<u8>, start: usize) {
        let (header, _) = ObjectHeader::mut_from_prefix(&mut body[start..]).expect("a change has a header");
        header.flags.set(header.flags.get() | flags::WATCHED);
        self.encode(body);
    }
}

/// Appends the body of a request for a watch.
pub fn encode_watch(body: &mut Vec<u8>, object: ObjectId, watched: &Watched) {
    body.extend_from_slice(&object.to_bytes());
    Watch::new(watched, 0).encode(body);
}

/// Takes the body of a request for a watch apart.
pub fn parse_watch(body: &[u8]) -> Result<(ObjectId, Watched), Malformed> {
    let (object, watch) = Watch::split_off(body)?;
    let object = ObjectId::from_bytes(object).filter(|object| object.class() != OWN_CLASS);
    Ok((object.ok_or(Malformed("the object ID is none"))?, watch.watched()))
}

/// Takes the body of a request apart that checks watches.
pub fn parse_stamps(body: &[u8]) -> Result<impl Iterator<Item = u64>, Malformed> {
    match body.as_chunks() {
        (stamps, []) if stamps.len() <= WATCHES_AT_ONCE => Ok(stamps.iter().copied().map(u64::from_le_bytes)),
        _ => Err(Malformed("not as long as some stamps")),
    }
}

#[cfg(test)]
mod tests {
    use daos_types::{KeyOrder, ObjectClass, ObjectType};

    use super::*;
    use crate::rpc::object::{EPOCH_NOW, ObjectRequest, Procedure, encode_fetch, encode_update};

    #[test]
    fn watches_come_back_as_they_were_written() {
        let hashed = KeyOrder::Hashed;
        let object = ObjectId::new(ObjectType::KeyValue, hashed, hashed, ObjectClass(1), (0, 0, 1));
        for watched in [Watched::Shard, Watched::Key(Vec::new()), Watched::Heads(b"key".to_vec())] {
            let (mut asked, mut change, watch) = (Vec::new(), Vec::new(), Watch::new(&watched, 7));
            encode_watch(&mut asked, object, &watched);
            assert_eq!(parse_watch(&asked), Ok((object, watched.clone())));
            assert!((0..asked.len()).all(|length| parse_watch(&asked[..length]).is_err()));
            encode_update(&mut change, object, EPOCH_NOW, 0, b"", &[], None);
            assert!(ObjectRequest::parse(Procedure::Update, &change).is_err());
            watch.add_to(&mut change, 0);
            assert_eq!(ObjectRequest::parse(Procedure::Update, &change).unwrap().watch(), Some(watch));
            assert!(
                (0..change.len()).all(|end| ObjectRequest::parse(Procedure::Update, &change[..end]).is_err())
            );
            let mut fetch = Vec::new();
            encode_fetch(&mut fetch, object, EPOCH_NOW, b"", &[], None);
            watch.add_to(&mut fetch, 0);
            assert!(ObjectRequest::parse(Procedure::Fetch, &fetch).is_err());
        }
    }
}
