//! Bodies of the procedure that fetches an entry of a folder, begins a use of its file, and gives a promise.
//!
//! ```text
//! open:   the body of a fetch of values | user u64 | promise u64 | begins u8
//! reply:  the reply to that fetch, or nothing if it does not fit | object 24 bytes | promised u8
//! ```
//!
//! A *promise* says that for [`PROMISE_TERM`] the entry stays as it is, and no mount gets a write lease of it. It ends earlier with
//! its use. It also ends with a transaction of its handle that has a condition `Unused` of the promise's number on a document.

use std::time::Duration;

use daos_types::{ObjectId, ObjectType};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, little_endian::U64};

use super::{EPOCH_NOW, ObjectRequest, Procedure, ReadRecord, RecordKind, encode_fetch, flags};
use crate::rpc::Malformed;

/// How long a promise holds after the client has sent the request that gets it.
pub const PROMISE_TERM: Duration = Duration::from_millis(20);
/// An entry has fewer akeys.
const AKEYS_MAX: usize = 16;

/// What a request asks for beside the values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open {
    /// The number of a use of the file: random, not 0.
    pub user: u64,
    /// The number for a promise: one that this handle has not asked with before.
    pub promise: u64,
    /// Begin the use, if this vpool is the file's home. The promise then comes only with the use.
    pub begins: bool,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct OpenTail {
    user: U64,
    promise: U64,
    begins: u8,
}

impl Open {
    /// Takes the body of a request apart.
    pub fn parse(body: &[u8]) -> Result<(ObjectRequest<'_>, Self), Malformed> {
        let (fetch, tail) = OpenTail::ref_from_suffix(body).map_err(|_| Malformed("shorter than its end"))?;
        let fetch = ObjectRequest::parse(Procedure::Fetch, fetch)?;
        let is_entry = fetch.object().object_type() == ObjectType::Document
            && fetch.epoch() == EPOCH_NOW
            && !fetch.has(flags::BULK | flags::PLACES)
            && fetch.record_count() <= AKEYS_MAX
            && fetch.records().all(|record| record.kind == RecordKind::Value);
        match (tail.user.get(), tail.promise.get()) {
            _ if !is_entry => Err(Malformed("only the newest values of a document can be opened")),
            (0, _) | (_, 0) => Err(Malformed("a user or a promise without a number")),
            (user, promise) => Ok((fetch, Self { user, promise, begins: tail.begins != 0 })),
        }
    }
}

/// Appends the body of a request.
pub fn encode_open(body: &mut Vec<u8>, document: ObjectId, dkey: &[u8], akeys: &[&[u8]], open: Open) {
    let records: Vec<_> = akeys.iter().map(|key| ReadRecord::Value { key, room: 0 }).collect();
    encode_fetch(body, document, EPOCH_NOW, dkey, &records, None);
    let tail = OpenTail { user: open.user.into(), promise: open.promise.into(), begins: open.begins.into() };
    body.extend_from_slice(tail.as_bytes());
}

/// What a vpool has done beside the fetch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Granted {
    /// The object that the user uses. After a repeated request that may be one which the entry no longer names.
    pub used: Option<ObjectId>,
    /// The promise was given.
    pub is_promised: bool,
}

impl Granted {
    /// Its bytes at the end of a reply.
    pub const BYTES: usize = 25;

    /// The end of a reply.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..24].copy_from_slice(&self.used.map_or([0; 24], ObjectId::to_bytes));
        bytes[24] = self.is_promised.into();
        bytes
    }

    /// Takes the body of a reply apart. The rest is the reply to the fetch, or empty.
    pub fn parse(body: &[u8]) -> Result<(&[u8], Self), Malformed> {
        let (rest, [object @ .., promised]) =
            body.split_last_chunk::<{ Self::BYTES }>().ok_or(Malformed("shorter than its end"))?;
        let used = match *object == [0; 24] {
            true => None,
            false => Some(ObjectId::from_bytes(object).ok_or(Malformed("the object ID is none"))?),
        };
        Ok((rest, Self { used, is_promised: *promised != 0 }))
    }
}

/// The file that an entry names, as the layer above reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileOfEntry {
    /// Its array.
    pub object: ObjectId,
    /// The ordinal of the vpool that knows its uses, if its ID tells that.
    pub home: Option<u32>,
}

#[cfg(test)]
mod tests {
    use daos_types::{KeyOrder, ObjectClass};

    use super::*;

    #[test]
    fn request_and_reply_come_back_and_shorter_ones_are_refused() {
        let object =
            |kind| ObjectId::new(kind, KeyOrder::Hashed, KeyOrder::Hashed, ObjectClass(1), (0, 1, 2));
        let (open, mut body) = (Open { user: 7, promise: 8, begins: true }, Vec::new());
        encode_open(&mut body, object(ObjectType::Document), b"name", &[b"one", b"two"], open);
        let (fetch, parsed) = Open::parse(&body).expect("parses");
        assert_eq!((fetch.dkey(), fetch.record_count(), parsed), (&b"name"[..], 2, open));
        assert!((0..body.len()).all(|length| Open::parse(&body[..length]).is_err()));
        for granted in
            [Granted::default(), Granted { used: Some(object(ObjectType::Array)), is_promised: true }]
        {
            let reply = [&b"fetched"[..], &granted.to_bytes()].concat();
            assert_eq!(Granted::parse(&reply).expect("parses"), (&b"fetched"[..], granted));
        }
        assert!(Granted::parse(&[0; Granted::BYTES - 1]).is_err());
    }
}
