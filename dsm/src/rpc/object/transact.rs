//! Several changes that are made together: all of them, or none.
//!
//! ```text
//! transact:  TransactHeader  (PartHeader  body) × part_count     the parts inline, or in the remote buffer
//!            TransactHeader  checksum                           of the remote buffer's parts
//! ```
//!
//! # Invariants
//!
//! * The body of a part is that of an update or a punch, with its data and its conditions. All conditions hold, or nothing
//!   is changed.
//! * Parts state no epoch and no call: all of them share those of the whole.
//! * What a note wants removed are punches without conditions, and no notes.
//! * No akey is used both for a value and for an array. Such parts might pass once, and fail when they are made again after a crash.

use std::collections::BTreeSet;

use daos_types::ObjectType;
use daos_xstream::RemoteBuffer;
use zerocopy::{
    FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned,
    little_endian::{U32, U64},
};

use super::{CallNumber, EPOCH_NOW, Note, ObjectRequest, Procedure, RecordKind, UseOf, flags};
use crate::rpc::{Malformed, transit};

/// Most bytes of all parts together.
pub const TRANSACT_BYTES_MAX: usize = 768 << 10;
/// Most parts.
pub const TRANSACT_PARTS_MAX: usize = 4096;

/// The fixed part of a transaction.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct TransactHeader {
    client: U64,
    call: U64,
    remote: [U64; 3],
    /// Bytes of all parts.
    length: U64,
}

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct PartHeader {
    target: U32,
    procedure: U32,
    length: U32,
}

const _: () = assert!(size_of::<TransactHeader>() == 48 && size_of::<PartHeader>() == 12);

/// A transaction as it arrived.
#[derive(Clone, Copy, Debug)]
pub struct Transact<'a> {
    /// Which call of its client it is.
    pub call: CallNumber,
    /// Where the parts are, if they did not come with the request.
    pub remote: Option<RemoteBuffer>,
    /// The checksum of the parts there.
    pub checksum: Option<transit::Checksum>,
    /// Bytes of all parts.
    pub length: usize,
    /// The parts, if they came with the request.
    pub parts: &'a [u8],
}

impl<'a> Transact<'a> {
    /// Takes the body of a request apart.
    pub fn parse(body: &'a [u8]) -> Result<Self, Malformed> {
        let (header, parts) =
            TransactHeader::ref_from_prefix(body).map_err(|_| Malformed("shorter than its header"))?;
        let call = CallNumber::from_wire(header.client.get(), header.call.get());
        let call = call.filter(|call| call.number > 0).ok_or(Malformed("a transaction without a number"))?;
        let [key, offset, length] = header.remote;
        let remote = RemoteBuffer { key: key.get(), offset: offset.get(), length: length.get() };
        let remote = (remote.length > 0).then_some(remote);
        let length = usize::try_from(header.length.get()).unwrap_or(usize::MAX);
        if length > TRANSACT_BYTES_MAX {
            return Err(Malformed("more than one transaction may hold"));
        }
        let (checksum, parts) = match (remote, transit::Checksum::try_from(parts)) {
            (Some(_), Ok(checksum)) => (Some(checksum), &[][..]),
            _ => (None, parts),
        };
        let fits = match remote {
            Some(remote) => checksum.is_some() && remote.length >= length as u64,
            None => parts.len() == length,
        };
        match fits {
            true => Ok(Self { call, remote, checksum, length, parts }),
            false => Err(Malformed("the body is not as long as its parts")),
        }
    }
}

/// One change of a transaction.
#[derive(Clone, Copy, Debug)]
pub struct TransactPart<'a> {
    /// Ordinal of its target in the pool map.
    pub target: u32,
    /// Update, punch or note.
    pub procedure: Procedure,
    /// What it says.
    pub request: ObjectRequest<'a>,
    /// The same with its header, to be passed on.
    pub bytes: &'a [u8],
}

impl TransactPart<'_> {
    /// Whether it changes anything. If not, it only says when the others may.
    pub fn changes(&self) -> bool {
        self.request.has(flags::OBJECT | flags::DKEY)
            || !self.request.records().all(|record| record.kind.is_condition())
    }

    /// The uses that begin with it.
    pub fn uses(&self) -> impl Iterator<Item = UseOf> + '_ {
        let object = self.request.object();
        let used = self.request.records().filter(|record| record.kind == RecordKind::Used);
        used.map(move |record| UseOf { object, user: record.offset })
    }

    /// The uses that are stored with it.
    pub fn writers(&self) -> impl Iterator<Item = UseOf> + '_ {
        let object = self.request.object();
        let writers = self.request.records().filter(|record| record.kind == RecordKind::Writes);
        writers.map(move |record| UseOf { object, user: record.offset })
    }

    /// The users that its conditions `Unused` except.
    pub fn excepted(&self) -> impl Iterator<Item = UseOf> + '_ {
        let object = self.request.object();
        let unused = self.request.records().filter(|record| record.kind == RecordKind::Unused);
        unused.filter(|record| record.offset != 0).map(move |record| UseOf { object, user: record.offset })
    }

    /// The uses that [end](flags::ENDS_USE) with it.
    pub fn ended_uses(&self) -> impl Iterator<Item = UseOf> + '_ {
        self.excepted().take(if self.request.has(flags::ENDS_USE) { usize::MAX } else { 0 })
    }

    /// The note that it leaves.
    pub fn note(&self) -> Option<Note<'_>> {
        self.request.records().find_map(|record| Note::of(&record))
    }
}

/// Takes the parts of a transaction apart.
pub fn parse_parts(bytes: &[u8]) -> Result<Vec<TransactPart<'_>>, Malformed> {
    let parts = parse(bytes)?;
    check_kinds(&parts)?;
    for part in parts.iter().filter(|part| part.procedure == Procedure::Note) {
        let note = part.note().ok_or(Malformed("a note that says nothing"))?;
        let removes =
            |part: &TransactPart<'_>| part.procedure == Procedure::Punch && !part.request.has_conditions();
        if !note.removal().is_empty() && !parse(note.removal())?.iter().all(removes) {
            return Err(Malformed("a note that does more than to remove"));
        }
    }
    Ok(parts)
}

fn check_kinds(parts: &[TransactPart<'_>]) -> Result<(), Malformed> {
    let akeys = |of_arrays: bool| {
        let documents =
            parts.iter().filter(|part| part.request.object().object_type() == ObjectType::Document);
        documents.flat_map(move |TransactPart { procedure, request, .. }| {
            let is_of_kind = move |kind| match kind {
                RecordKind::Extent | RecordKind::PunchExtent => of_arrays,
                RecordKind::Value => !of_arrays,
                kind => !of_arrays && (kind, *procedure) == (RecordKind::Punch, Procedure::Update),
            };
            let records = request.records().filter(move |record| is_of_kind(record.kind));
            records.map(|record| (request.object(), request.dkey(), record.key))
        })
    };
    let arrays: BTreeSet<_> = akeys(true).collect();
    match !arrays.is_empty() && akeys(false).any(|akey| arrays.contains(&akey)) {
        true => Err(Malformed("a transaction that uses an akey for a value and for an array")),
        false => Ok(()),
    }
}

fn parse(mut bytes: &[u8]) -> Result<Vec<TransactPart<'_>>, Malformed> {
    let mut parts = Vec::new();
    while !bytes.is_empty() {
        let (header, rest) =
            PartHeader::ref_from_prefix(bytes).map_err(|_| Malformed("shorter than a part's header"))?;
        let length = header.length.get() as usize;
        if length > rest.len() {
            return Err(Malformed("shorter than a part"));
        }
        let procedure = match header.procedure.get() {
            1 => Procedure::Update,
            2 => Procedure::Punch,
            3 => Procedure::Note,
            _ => return Err(Malformed("a part that changes nothing")),
        };
        let request = ObjectRequest::parse(procedure, &rest[..length])?;
        if request.epoch() != EPOCH_NOW || request.call().is_some() || request.is_bulk() {
            return Err(Malformed("a part with an epoch, a call or a buffer of its own"));
        }
        let (own, after) = bytes.split_at(size_of::<PartHeader>() + length);
        parts.push(TransactPart { target: header.target.get(), procedure, request, bytes: own });
        bytes = after;
        if parts.len() > TRANSACT_PARTS_MAX {
            return Err(Malformed("more parts than one transaction may have"));
        }
    }
    match parts.is_empty() {
        true => Err(Malformed("a transaction without parts")),
        false => Ok(parts),
    }
}

/// Appends a part to the parts of a transaction. `encode` appends its body.
pub fn encode_part(
    parts: &mut Vec<u8>,
    target: u32,
    procedure: Procedure,
    encode: impl FnOnce(&mut Vec<u8>),
) {
    let start = parts.len();
    parts.extend_from_slice(&[0; size_of::<PartHeader>()]);
    encode(parts);
    let length = parts.len() - start - size_of::<PartHeader>();
    let procedure = match procedure {
        Procedure::Punch => 2,
        Procedure::Note => 3,
        _ => 1,
    };
    let header = PartHeader {
        target: target.into(),
        procedure: procedure.into(),
        length: U32::new(u32::try_from(length).unwrap_or(u32::MAX)),
    };
    parts[start..start + size_of::<PartHeader>()].copy_from_slice(header.as_bytes());
}

/// Sets or clears [`flags::GATHERED`] in all parts of a transaction.
pub fn flag_parts(mut parts: &mut [u8], is_gathered: bool) {
    while let Ok((header, rest)) = PartHeader::mut_from_prefix(parts)
        && let Some((body, after)) = rest.split_at_mut_checked(header.length.get() as usize)
    {
        super::set_gathered(body, is_gathered);
        parts = after;
    }
}

/// Adds flags to the first parts of a transaction, one value to each.
pub(crate) fn add_flags(mut parts: &mut [u8], added: &[u16]) {
    for added in added {
        let (header, rest) = PartHeader::mut_from_prefix(parts).expect("each value has a part");
        let (body, after) = rest.split_at_mut(header.length.get() as usize);
        let (header, _) = super::ObjectHeader::mut_from_prefix(body).expect("a part has a header");
        header.flags.set(header.flags.get() | added);
        parts = after;
    }
}

/// Appends the body of a transaction: with its parts, or with the place of the buffer that holds them.
pub fn encode_transact(body: &mut Vec<u8>, parts: &[u8], remote: Option<RemoteBuffer>) {
    let place = remote.unwrap_or_default();
    let header = TransactHeader {
        // Which call it is comes here when it is sent.
        client: U64::ZERO,
        call: U64::ZERO,
        remote: [place.key, place.offset, place.length].map(U64::new),
        length: (parts.len() as u64).into(),
    };
    body.extend_from_slice(header.as_bytes());
    match remote {
        None => body.extend_from_slice(parts),
        Some(_) => body.extend_from_slice(&transit::checksum(parts)),
    }
}

#[cfg(test)]
mod tests {
    use daos_types::{KeyOrder, ObjectClass, ObjectId, ObjectType};

    use super::*;
    use crate::rpc::object::{UpdateRecord, encode_punch, encode_update, flags};

    #[test]
    fn parts_come_back_as_they_were_written() {
        let object = ObjectId::new(
            ObjectType::Document,
            KeyOrder::Lexical,
            KeyOrder::Lexical,
            ObjectClass(1),
            (0, 0, 1),
        );
        let mut parts = Vec::new();
        encode_part(&mut parts, 3, Procedure::Update, |body| {
            let records =
                [UpdateRecord::Free { key: b"mode" }, UpdateRecord::Value { key: b"mode", value: b"1" }];
            encode_update(body, object, EPOCH_NOW, flags::LAST_WINS, b"name", &records, None);
        });
        encode_part(&mut parts, 0, Procedure::Punch, |body| {
            let records = [UpdateRecord::Holds { key: b"oid", value: b"77" }];
            encode_punch(body, object, EPOCH_NOW, flags::DKEY, b"other", &records);
        });
        let call = CallNumber { client: 5, slot: 6, number: 7 };
        let mut body = Vec::new();
        encode_transact(&mut body, &parts, None);
        crate::rpc::object::set_call(&mut body, 0, call);
        let transact = Transact::parse(&body).expect("parses");
        assert_eq!((transact.call, transact.parts), (call, parts.as_slice()));
        let read = parse_parts(transact.parts).expect("parse");
        assert_eq!(read.iter().map(|part| part.target).collect::<Vec<_>>(), [3, 0]);
        assert!(read.iter().all(|part| part.request.has_conditions()));
        assert_eq!(read[1].request.records().next().map(|record| record.data), Some(&b"77"[..]));
        assert_eq!([read[0].bytes, read[1].bytes].concat(), parts);
        for length in 0..body.len() {
            let short = Transact::parse(&body[..length]).and_then(|found| parse_parts(found.parts).map(drop));
            assert!(short.is_err(), "{length} bytes were taken");
        }
    }
}
