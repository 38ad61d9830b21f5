//! Writing requests about objects.

use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::{BLOCK_BYTES, RemoteBuffer};
use zerocopy::{
    IntoBytes,
    little_endian::{U16, U32, U64},
};

use super::{CHUNK_BYTES, CallNumber, Note, ObjectHeader, RECORD_SAME_KEY, Record, RecordKind, flags};

/// One record to be written or punched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateRecord<'a> {
    /// A single value.
    Value {
        /// Key of a KV, akey of a document.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
    },
    /// Bytes of an array.
    Extent {
        /// Akey of a document; empty for an array object.
        key: &'a [u8],
        /// First byte.
        offset: u64,
        /// The bytes; not empty.
        data: &'a [u8],
    },
    /// A key that shall be gone.
    Punch {
        /// Key of a KV, akey of a document.
        key: &'a [u8],
    },
    /// Bytes of an array that shall be gone. Only in a punch.
    PunchExtent {
        /// Akey of a document; empty for an array object.
        key: &'a [u8],
        /// First byte.
        offset: u64,
        /// Bytes; not 0.
        length: u64,
    },
    /// A condition of the change: the key holds this value now.
    Holds {
        /// Key of a KV, akey of a document.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
    },
    /// A condition of the change: the key holds nothing now.
    Free {
        /// Key of a KV, akey of a document.
        key: &'a [u8],
    },
    /// A condition of the change: the key holds nothing now, or a value that begins with a number not above this one.
    /// An array has no data from this offset on.
    AtMost {
        /// Key of a KV, akey of a document.
        key: &'a [u8],
        /// The greatest number.
        number: u64,
    },
    /// A condition of the change: the document holds nothing now but below the distribution key of this change.
    Empty,
    /// A condition of the change: nobody uses the object now.
    Unused {
        /// The number of a user who does not count; 0 if all do.
        but: u64,
    },
    /// The caller uses the object from now on. Only in a transaction of one target.
    Used {
        /// The number of the user: random, not 0.
        user: u64,
    },
    /// Like [`Used`](Self::Used), and the use is on media with the change. Only in a part for the vpool that leads a transaction.
    Writes {
        /// The number of the user: random, not 0.
        user: u64,
    },
    /// A condition of the change: no other append has the turn of the document's dkey.
    Appends {
        /// Names an append of several transactions; 0 for one of a single transaction.
        number: u64,
        /// A further transaction follows, and the append keeps the turn for it.
        goes_on: bool,
    },
    /// What is to be known of an object in use. Only in a transaction.
    Note(Note<'a>),
}

impl<'a> UpdateRecord<'a> {
    /// The record's key.
    #[inline]
    pub fn key(&self) -> &'a [u8] {
        self.parts().1
    }

    /// The record's data, empty for punches.
    #[inline]
    pub fn data(&self) -> &'a [u8] {
        match *self {
            Self::Value { value, .. } | Self::Holds { value, .. } => value,
            Self::Extent { data, .. } => data,
            Self::Note(note) => note.bytes,
            Self::Punch { .. }
            | Self::PunchExtent { .. }
            | Self::Free { .. }
            | Self::AtMost { .. }
            | Self::Empty
            | Self::Unused { .. }
            | Self::Used { .. }
            | Self::Writes { .. }
            | Self::Appends { .. } => &[],
        }
    }

    #[inline]
    fn parts(&self) -> (RecordKind, &'a [u8], u64, u64) {
        match *self {
            Self::Value { key, value } => (RecordKind::Value, key, 0, value.len() as u64),
            Self::Extent { key, offset, data } => (RecordKind::Extent, key, offset, data.len() as u64),
            Self::Punch { key } => (RecordKind::Punch, key, 0, 0),
            Self::PunchExtent { key, offset, length } => (RecordKind::PunchExtent, key, offset, length),
            Self::Holds { key, value } => (RecordKind::Holds, key, 0, value.len() as u64),
            Self::Free { key } => (RecordKind::Free, key, 0, 0),
            Self::AtMost { key, number } => (RecordKind::AtMost, key, number, 0),
            Self::Empty => (RecordKind::Empty, &[], 0, 0),
            Self::Unused { but } => (RecordKind::Unused, &[], but, 0),
            Self::Used { user } => (RecordKind::Used, &[], user, 0),
            Self::Writes { user } => (RecordKind::Writes, &[], user, 0),
            Self::Appends { number, goes_on } => (RecordKind::Appends, &[], number, goes_on.into()),
            Self::Note(note) => (RecordKind::Note, &[], note.told_length, note.bytes.len() as u64),
        }
    }
}

/// One record to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadRecord<'a> {
    /// A single value.
    Value {
        /// Key of a KV, akey of a document.
        key: &'a [u8],
        /// Room for it in the remote buffer. Without one it is 0: the value comes if the reply has room.
        room: u64,
    },
    /// Bytes of an array.
    Extent {
        /// Akey of a document; empty for an array object.
        key: &'a [u8],
        /// First byte.
        offset: u64,
        /// Bytes; not 0.
        length: u64,
    },
}

/// A read loads whole chunks. So a large write of an array gets chunks of one block, or as small ones as keep its checksums within 2 KiB.
#[inline]
fn chunk_bytes_for(object: ObjectId, records: &[UpdateRecord<'_>], is_bulk: bool) -> u32 {
    match records {
        [only] if is_bulk && object.object_type() == ObjectType::Array => {
            (only.data().len().next_power_of_two() / 512).clamp(BLOCK_BYTES, CHUNK_BYTES as usize) as u32
        }
        _ => CHUNK_BYTES,
    }
}

/// Appends the body of an update to `body`. With `remote` the data is left out: it is in that buffer, in the order of the
/// records.
pub fn encode_update(
    body: &mut Vec<u8>,
    object: ObjectId,
    epoch: Epoch,
    flags: u16,
    dkey: &[u8],
    records: &[UpdateRecord<'_>],
    remote: Option<RemoteBuffer>,
) {
    let parts = || records.iter().map(UpdateRecord::parts);
    let chunk_bytes = chunk_bytes_for(object, records, remote.is_some());
    encode(body, object, epoch, flags, dkey, parts, remote, |body, header| {
        for record in records {
            match record {
                UpdateRecord::Value { value, .. } => {
                    body.extend_from_slice(&daos_crc::crc32c(value).to_le_bytes());
                    header.checksum_count += 1;
                }
                UpdateRecord::Extent { offset, data, .. } => {
                    let mut rest = *data;
                    let mut room = u64::from(chunk_bytes) - offset % u64::from(chunk_bytes);
                    while !rest.is_empty() {
                        let (chunk, after) = rest.split_at(rest.len().min(room as usize));
                        body.extend_from_slice(&daos_crc::crc32c(chunk).to_le_bytes());
                        header.checksum_count += 1;
                        (rest, room) = (after, u64::from(chunk_bytes));
                    }
                    header.chunk_bytes.set(chunk_bytes);
                }
                UpdateRecord::Punch { .. }
                | UpdateRecord::PunchExtent { .. }
                | UpdateRecord::Holds { .. }
                | UpdateRecord::Free { .. }
                | UpdateRecord::AtMost { .. }
                | UpdateRecord::Empty
                | UpdateRecord::Unused { .. }
                | UpdateRecord::Used { .. }
                | UpdateRecord::Writes { .. }
                | UpdateRecord::Appends { .. }
                | UpdateRecord::Note(_) => {}
            }
            header.data_length += record.data().len() as u64;
        }
    });
    if remote.is_none() {
        for record in records {
            body.extend_from_slice(record.data());
        }
    }
}

/// Appends the body of a fetch to `body`. With `remote`, data that does not fit the reply is put there: each record's at
/// the sum of the lengths (or rooms) of the records before it.
pub fn encode_fetch(
    body: &mut Vec<u8>,
    object: ObjectId,
    epoch: Epoch,
    dkey: &[u8],
    records: &[ReadRecord<'_>],
    remote: Option<RemoteBuffer>,
) {
    let parts = || {
        records.iter().map(|record| match *record {
            ReadRecord::Value { key, room } => (RecordKind::Value, key, 0, room),
            ReadRecord::Extent { key, offset, length } => (RecordKind::Extent, key, offset, length),
        })
    };
    encode(body, object, epoch, 0, dkey, parts, remote, |_, _| {});
}

/// Appends the body of a fetch to `body` that asks where an array has data.
pub fn encode_places(body: &mut Vec<u8>, object: ObjectId, epoch: Epoch, offset: u64, length: u64) {
    encode_places_below(body, object, epoch, (b"", b""), offset, length);
}

/// The same for the array at a dkey and akey of a document.
pub(crate) fn encode_places_below(
    body: &mut Vec<u8>,
    object: ObjectId,
    epoch: Epoch,
    (dkey, akey): (&[u8], &[u8]),
    offset: u64,
    length: u64,
) {
    let parts = || std::iter::once((RecordKind::Extent, akey, offset, length));
    encode(body, object, epoch, flags::PLACES, dkey, parts, None, |_, _| {});
}

/// Appends the body of a query to `body` whose flags ask for something else than the end of an array, or for more.
pub fn encode_flagged_query(body: &mut Vec<u8>, object: ObjectId, epoch: Epoch, flags: u16) {
    encode(body, object, epoch, flags, b"", std::iter::empty, None, |_, _| {});
}

/// Appends the body of a punch to `body`: of the object or of the distribution key, as `flags` says, or of the records.
pub fn encode_punch(
    body: &mut Vec<u8>,
    object: ObjectId,
    epoch: Epoch,
    flags: u16,
    dkey: &[u8],
    records: &[UpdateRecord<'_>],
) {
    let parts = || records.iter().map(UpdateRecord::parts);
    encode(body, object, epoch, flags, dkey, parts, None, |_, header| {
        header.data_length += records.iter().map(|record| record.data().len() as u64).sum::<u64>();
    });
    // What conditions compare with.
    records.iter().for_each(|record| body.extend_from_slice(record.data()));
}

/// Appends the body of a query to `body`. `akey` names the array within a document.
pub fn encode_query(body: &mut Vec<u8>, object: ObjectId, epoch: Epoch, document: Option<(&[u8], &[u8])>) {
    let (dkey, akey) = document.unzip();
    let parts = || akey.into_iter().map(|akey| (RecordKind::Extent, akey, 0, 0));
    encode(body, object, epoch, 0, dkey.unwrap_or_default(), parts, None, |_, _| {});
}

/// Puts another remote buffer into a body that was encoded with one.
pub(crate) fn set_remote(body: &mut [u8], remote: RemoteBuffer) {
    let place = std::mem::offset_of!(ObjectHeader, remote);
    let remote = [remote.key, remote.offset, remote.length].map(U64::new);
    body[place..place + size_of_val(&remote)].copy_from_slice(remote.as_bytes());
}

/// Where the body of a change says which call of its client it is; that of a transaction begins with it.
pub(crate) const CALL_PLACE: usize = std::mem::offset_of!(ObjectHeader, client);

/// Sets or clears [`flags::GATHERED`] in the body of a change.
pub(crate) fn set_gathered(body: &mut [u8], is_gathered: bool) {
    if let Ok((header, _)) = <ObjectHeader as zerocopy::FromBytes>::mut_from_prefix(body) {
        let others = header.flags.get() & !flags::GATHERED;
        header.flags.set(if is_gathered { others | flags::GATHERED } else { others });
    }
}

/// Says at `place` of a body which call of its client it is.
pub(crate) fn set_call(body: &mut [u8], place: usize, call: CallNumber) {
    let (client, call) = call.to_wire();
    let call = [client, call].map(U64::new);
    body[place..place + size_of_val(&call)].copy_from_slice(call.as_bytes());
}

#[expect(clippy::too_many_arguments, reason = "the one place that lays out all parts of a body")]
fn encode<'a, I: Iterator<Item = (RecordKind, &'a [u8], u64, u64)>>(
    body: &mut Vec<u8>,
    object: ObjectId,
    epoch: Epoch,
    flags: u16,
    dkey: &[u8],
    parts: impl Fn() -> I,
    remote: Option<RemoteBuffer>,
    checksums: impl FnOnce(&mut Vec<u8>, &mut ObjectHeader),
) {
    let (high, middle, low) = object.to_parts();
    let bulk = if remote.is_some() { flags::BULK } else { 0 };
    let remote = remote.unwrap_or_default();
    let mut header = ObjectHeader {
        object: [high, middle, low].map(U64::new),
        epoch: U64::new(epoch.0),
        remote: [remote.key, remote.offset, remote.length].map(U64::new),
        data_length: U64::ZERO,
        flags: U16::new(flags | bulk),
        record_count: U16::ZERO,
        dkey_length: U32::new(dkey.len() as u32),
        chunk_bytes: U32::ZERO,
        checksum_count: U32::ZERO,
        client: U64::ZERO,
        call: U64::ZERO,
    };
    let start = body.len();
    body.extend_from_slice(header.as_bytes());
    let mut before = None;
    for (kind, key, offset, length) in parts() {
        // Further extents of one akey share its key.
        let extent = matches!(kind, RecordKind::Extent | RecordKind::PunchExtent);
        let same = extent && !key.is_empty() && before == Some((kind, key));
        let record = Record {
            kind: kind.to_wire(),
            flags: if same { RECORD_SAME_KEY } else { 0 },
            reserved: U16::ZERO,
            key_length: U32::new(if same { 0 } else { key.len() as u32 }),
            offset: U64::new(offset),
            length: U64::new(length),
        };
        body.extend_from_slice(record.as_bytes());
        header.record_count += 1;
        before = Some((kind, key));
    }
    checksums(body, &mut header);
    body.extend_from_slice(dkey);
    let mut before = None;
    for (kind, key, ..) in parts() {
        let extent = matches!(kind, RecordKind::Extent | RecordKind::PunchExtent);
        if !(extent && !key.is_empty() && before == Some((kind, key))) {
            body.extend_from_slice(key);
        }
        before = Some((kind, key));
    }
    body[start..start + size_of::<ObjectHeader>()].copy_from_slice(header.as_bytes());
}
