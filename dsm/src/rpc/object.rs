//! Bodies of object procedures.
//!
//! ```text
//! update, fetch, punch:  ObjectHeader  Record × record_count  checksum × checksum_count  dkey  keys  data
//! reply to fetch:        FetchHeader  FetchedRecord × record_count  FetchedPiece × piece_count  data
//! enumerate:             EnumerateHeader  dkey  akey  anchor
//! reply to enumerate:    EnumerateReply  anchor  (EnumeratedEntry bytes) × entry_count
//! query:                 ObjectHeader  dkey  akey (as one record)      reply: QueryReply
//! ```
//!
//! # Invariants
//!
//! * Lengths of the parts add up to the body, exactly.
//! * In an update, the lengths of values and extents add up to `data_length`, and the data is either all inline or all in
//!   the remote buffer, in the order of the records.
//! * Every value has one checksum; every extent one for each chunk of [`ObjectHeader::chunk_bytes`] that it touches.
//! * Records fit the type of the object: keys and values for a KV, extents for an array, both below one distribution key
//!   for a document.

use daos_types::{Epoch, KEY_BYTES_MAX, ObjectClass, ObjectId, ObjectType};
use daos_xstream::RemoteBuffer;
use zerocopy::{
    FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned,
    little_endian::{U16, U32, U64},
};

use super::Malformed;
use crate::epochs::EPOCH_LAST;

mod encode;
mod enumerate;
mod fetched;
mod in_use;
mod open;
#[cfg(test)]
mod tests;
mod transact;
mod watch;
mod width;

pub(crate) use encode::{CALL_PLACE, encode_places_below, set_call, set_gathered, set_remote};
pub use encode::{
    ReadRecord, UpdateRecord, encode_fetch, encode_flagged_query, encode_places, encode_punch, encode_query,
    encode_update,
};
pub use enumerate::{
    Enumerate, EnumerateHeader, EnumerateKind, EnumerateReply, Enumerated, EnumeratedEntry, anchor_after,
    encode_enumerate, last_of_anchor, parse_enumerated,
};
pub use fetched::{
    FETCH_BULK, FetchHeader, FetchReply, FetchedPiece, FetchedRecord, Outcome, PieceKind, QueryReply,
    RecordReply,
};
pub use in_use::{Note, USES_AT_ONCE, UseOf, encode_use};
pub use open::{FileOfEntry, Granted, Open, PROMISE_TERM, encode_open};
pub(crate) use transact::add_flags;
pub use transact::{
    TRANSACT_BYTES_MAX, TRANSACT_PARTS_MAX, Transact, TransactPart, encode_part, encode_transact, flag_parts,
    parse_parts,
};
pub use watch::{HEAD_BYTES, WATCHES_AT_ONCE, Watch, Watched, encode_watch, parse_stamps, parse_watch};
pub use width::{index_table, parse_width};

/// Most bytes of data that one request may move.
pub const REQUEST_DATA_BYTES_MAX: u64 = 16 << 20;
/// Most bytes of an extent that share a checksum, as this build's clients choose it.
pub const CHUNK_BYTES: u32 = 32 << 10;
/// In a read: the newest state. In a change of a timed container, whose targets give the epochs: none is stated.
pub const EPOCH_NOW: Epoch = Epoch::MAX;
/// Class of the objects that a target keeps for itself in the containers of clients. No client reaches them.
pub const OWN_CLASS: ObjectClass = ObjectClass(u16::MAX);
/// First offset that no array reaches.
pub const ARRAY_BYTES_MAX: u64 = 1 << 63;

/// Bits of [`ObjectHeader::flags`].
pub mod flags {
    /// Reply only when the change survives any crash.
    pub const DURABLE: u16 = 1;
    /// A second write of the same handle to the same thing in the same epoch replaces the first; otherwise other content
    /// is refused.
    pub const LAST_WINS: u16 = 2;
    /// The data is in the remote buffer, or may be put there.
    pub const BULK: u16 = 4;
    /// The work of a rebuild: never overwrites what an application wrote in the same epoch.
    pub const REBUILD: u16 = 8;
    /// Punch: the whole object.
    pub const OBJECT: u16 = 16;
    /// Punch: a whole distribution key.
    pub const DKEY: u16 = 32;
    /// Fetch: only tell where data is, and bring none.
    pub const PLACES: u16 = 64;
    /// Update: the body ends with a [watch](super::Watch), which is a condition of the change.
    pub const WATCHED: u16 = 128;
    /// Update within a transaction: it needs room and quota even if other parts remove something.
    pub const ADDS: u16 = 256;
    /// Query: tell the epoch of the object's newest change, in place of its end.
    pub const NEWEST: u16 = 512;
    /// Update of a document: its values take the place of others that are no shorter, so it needs no quota.
    pub const REPLACES: u16 = 1024;
    /// All of those above.
    pub const ALL: u16 = 2047;
    /// A change that its client had gathered: it may draw on the handle's [credit](crate::rpc::credits).
    pub const GATHERED: u16 = 2048;
    /// Update of a document: the vpool notices from now on whether anybody reads the dkey. Only a transaction within one vpool does that.
    /// Of an array, with the condition `Unused`: it notices whether a use begins, for the user that the condition excepts.
    pub const ARMS: u16 = 4096;
    /// Update of a document, as a condition: nobody has read the dkey since it was [armed](ARMS), in this opening of the vpool.
    /// Of an array: no use has begun since then.
    pub const UNREAD: u16 = 8192;
    /// Update: the use that its condition `Unused` excepts ends with the change. Only a transaction within one vpool does that.
    pub const ENDS_USE: u16 = 16384;
    /// The flags by which a sole writer of a file knows its size. Only parts of a transaction have them.
    pub const SOLE: u16 = ARMS | UNREAD | ENDS_USE;
    /// Query: also tell the [width](super::QueryReply::width) of the array.
    pub const WIDTH: u16 = 1 << 15;
    /// Query: the reply ends with the time of the array's newest change. It shares its bit with [`DURABLE`], which no query has.
    pub const TIME: u16 = 1;
}

/// The fixed part of update, fetch, punch and query.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct ObjectHeader {
    pub(crate) object: [U64; 3],
    pub(crate) epoch: U64,
    pub(crate) remote: [U64; 3],
    pub(crate) data_length: U64,
    pub(crate) flags: U16,
    pub(crate) record_count: U16,
    pub(crate) dkey_length: U32,
    pub(crate) chunk_bytes: U32,
    pub(crate) checksum_count: U32,
    pub(crate) client: U64,
    pub(crate) call: U64,
}

/// Names a change, so that it is made once however often it is repeated. A client (a process that uses a handle) has a
/// number of slots, and numbers its changes in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallNumber {
    /// Who calls: random, not 0, and another one for each process.
    pub client: u64,
    /// In which slot.
    pub slot: u16,
    /// From 1 on, below 2^48; each is higher than the last.
    pub number: u64,
}

impl CallNumber {
    const NUMBER_BITS: u32 = 48;

    pub(crate) fn to_wire(self) -> (u64, u64) {
        (self.client, u64::from(self.slot) << Self::NUMBER_BITS | self.number)
    }

    fn from_wire(client: u64, call: u64) -> Option<Self> {
        let number = call & ((1 << Self::NUMBER_BITS) - 1);
        (client != 0).then_some(Self { client, slot: (call >> Self::NUMBER_BITS) as u16, number })
    }
}

/// The fixed part of one record.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Record {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) reserved: U16,
    pub(crate) key_length: U32,
    pub(crate) offset: U64,
    pub(crate) length: U64,
}

/// Bytes of the fixed part.
pub const HEADER_BYTES: usize = size_of::<ObjectHeader>();

const _: () = assert!(HEADER_BYTES == 96 && size_of::<Record>() == 24);

/// The record has the key of the one before it: a further extent of the same akey.
const RECORD_SAME_KEY: u8 = 1;

/// What a record is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// A single value.
    Value,
    /// Bytes of an array.
    Extent,
    /// The punch of a key, whatever it holds.
    Punch,
    /// The punch of bytes of an array.
    PunchExtent,
    /// A condition of the change: the key holds this value, in the newest state.
    Holds,
    /// A condition of the change: the key holds nothing, in the newest state.
    Free,
    /// A condition of the change: the key holds nothing, or a value that begins with a number not above the offset (8 bytes, little-endian).
    /// Of an array: it has no data from the offset on.
    AtMost,
    /// A condition of the change: the document holds nothing but below the distribution key of this change.
    Empty,
    /// A condition of the change: nobody uses the object. The offset is the number of a user who does not count, or 0.
    Unused,
    /// The caller uses the object from now on, as the user whose number is the offset. Only in a transaction of one target.
    Used,
    /// Like [`Used`](Self::Used), and the use is on media with the change. Only in a part for the vpool that leads the transaction.
    Writes,
    /// A condition of the change: no append but that of the number in the offset has the turn of the dkey. With length 1 this append
    /// keeps the turn, and with 0 it leaves it.
    Appends,
    /// What is to be known of an object in use: its data begins with so many bytes for its users as the offset says. The
    /// rest are parts of a transaction: what to remove once nobody uses it.
    Note,
}

impl RecordKind {
    /// Whether it changes nothing that is stored, and only says when the others may.
    pub fn is_condition(self) -> bool {
        !matches!(self, Self::Value | Self::Extent | Self::Punch | Self::PunchExtent | Self::Note)
    }

    /// Whether it is a condition of what is stored.
    pub fn is_about_data(self) -> bool {
        matches!(self, Self::Holds | Self::Free | Self::AtMost | Self::Empty)
    }

    pub(crate) fn to_wire(self) -> u8 {
        match self {
            Self::Value => 1,
            Self::Extent => 2,
            Self::Punch => 3,
            Self::PunchExtent => 4,
            Self::Holds => 5,
            Self::Free => 6,
            Self::Empty => 7,
            Self::Unused => 8,
            Self::Note => 9,
            Self::Used => 10,
            Self::AtMost => 11,
            Self::Writes => 12,
            Self::Appends => 13,
        }
    }

    #[inline]
    fn from_wire(kind: u8) -> Option<Self> {
        Some(match kind {
            1 => Self::Value,
            2 => Self::Extent,
            3 => Self::Punch,
            4 => Self::PunchExtent,
            5 => Self::Holds,
            6 => Self::Free,
            7 => Self::Empty,
            8 => Self::Unused,
            9 => Self::Note,
            10 => Self::Used,
            11 => Self::AtMost,
            12 => Self::Writes,
            13 => Self::Appends,
            _ => return None,
        })
    }
}

/// Which procedure a body is for: they share a layout and differ in what is allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Procedure {
    /// Values, extents and punches of keys, with data.
    Update,
    /// Values and extents to be read, without data.
    Fetch,
    /// Punches, without data.
    Punch,
    /// A note about an object in use. Only as a part of a transaction.
    Note,
    /// Nothing, or the key whose array is asked about.
    Query,
}

/// A request about one object, checked.
#[derive(Clone, Copy, Debug)]
pub struct ObjectRequest<'a> {
    object: ObjectId,
    header: &'a ObjectHeader,
    records: &'a [Record],
    checksums: &'a [U32],
    dkey: &'a [u8],
    keys: &'a [u8],
    data: &'a [u8],
    watch: Option<Watch<'a>>,
}

/// One record of a request.
#[derive(Clone, Copy, Debug)]
pub struct RecordRef<'a> {
    /// What it is about.
    pub kind: RecordKind,
    /// Key of a KV or akey of a document; empty for arrays.
    pub key: &'a [u8],
    /// First byte of an extent; 0 otherwise.
    pub offset: u64,
    /// Bytes of a value or extent to be written, or room for a value, or length of an extent, to be read or punched.
    pub length: u64,
    /// CRC32C of the value, or of each chunk of the extent; empty unless data is written.
    pub checksums: &'a [U32],
    /// Where the record's data begins within the data of the request.
    pub data_offset: u64,
    /// The data, if the request carries it.
    pub data: &'a [u8],
}

impl<'a> ObjectRequest<'a> {
    /// Takes the body of a request apart. Does not allocate.
    pub fn parse(procedure: Procedure, body: &'a [u8]) -> Result<Self, Malformed> {
        let (header, rest) =
            ObjectHeader::ref_from_prefix(body).map_err(|_| Malformed("shorter than its header"))?;
        let [high, middle, low] = header.object;
        let object = ObjectId::from_parts(high.get(), middle.get(), low.get())
            .map_err(|_| Malformed("the object ID is none"))?;
        if object.class() == OWN_CLASS {
            return Err(Malformed("an object of the target's own"));
        }
        let (rest, watch) = match header.flags.get() & flags::WATCHED {
            0 => (rest, None),
            _ => Watch::split_off(rest).map(|(rest, watch)| (rest, Some(watch)))?,
        };
        let (records, rest) = <[Record]>::ref_from_prefix_with_elems(rest, header.record_count.get().into())
            .map_err(|_| Malformed("shorter than its records"))?;
        let (checksums, rest) =
            <[U32]>::ref_from_prefix_with_elems(rest, header.checksum_count.get() as usize)
                .map_err(|_| Malformed("shorter than its checksums"))?;
        let dkey_length = header.dkey_length.get() as usize;
        if dkey_length > KEY_BYTES_MAX || dkey_length > rest.len() {
            return Err(Malformed("the distribution key is too long"));
        }
        let (dkey, rest) = rest.split_at(dkey_length);
        let mut request = Self { object, header, records, checksums, dkey, keys: &[], data: &[], watch };
        request.check_header(procedure)?;
        let totals = request.check_records(procedure)?;
        if totals.keys > rest.len() {
            return Err(Malformed("shorter than its keys"));
        }
        (request.keys, request.data) = rest.split_at(totals.keys);
        if totals.checksums != checksums.len() {
            return Err(Malformed("checksums are missing, or too many"));
        }
        let expected_data = match procedure {
            // A punch may have conditions.
            Procedure::Update | Procedure::Punch | Procedure::Note => totals.data,
            Procedure::Fetch | Procedure::Query => 0,
        };
        if totals.data > REQUEST_DATA_BYTES_MAX {
            return Err(Malformed("more data than one request may move"));
        }
        if header.data_length.get() != expected_data {
            return Err(Malformed("the data is not as long as its records"));
        }
        let inline = if request.is_bulk() { 0 } else { expected_data };
        if request.data.len() as u64 != inline {
            return Err(Malformed("the body is not as long as its parts"));
        }
        if request.is_bulk() && request.remote().length < totals.data {
            return Err(Malformed("the remote buffer is shorter than the data"));
        }
        Ok(request)
    }

    fn check_header(&self, procedure: Procedure) -> Result<(), Malformed> {
        let (flags, epoch) = (self.header.flags.get(), self.epoch());
        let allowed = match procedure {
            Procedure::Update => {
                flags::DURABLE
                    | flags::LAST_WINS
                    | flags::BULK
                    | flags::REBUILD
                    | flags::WATCHED
                    | flags::ADDS
                    | flags::REPLACES
                    | flags::GATHERED
                    | flags::SOLE
            }
            Procedure::Fetch => flags::BULK | flags::PLACES,
            Procedure::Punch => {
                flags::DURABLE
                    | flags::LAST_WINS
                    | flags::REBUILD
                    | flags::OBJECT
                    | flags::DKEY
                    | flags::GATHERED
            }
            Procedure::Note => flags::LAST_WINS | flags::GATHERED,
            Procedure::Query => flags::NEWEST | flags::WIDTH | flags::TIME,
        };
        if flags & !allowed != 0 {
            return Err(Malformed("a flag that does not belong there"));
        }
        let changes = matches!(procedure, Procedure::Update | Procedure::Punch | Procedure::Note);
        if changes && (epoch == Epoch::ZERO || epoch > EPOCH_LAST && epoch != EPOCH_NOW) {
            return Err(Malformed("an epoch that cannot be written"));
        }
        if self.object.object_type() != ObjectType::Document && !self.dkey.is_empty() {
            return Err(Malformed("a distribution key, and the object is no document"));
        }
        if !changes && self.header.client.get() != 0 {
            return Err(Malformed("the number of a change, and there is none"));
        }
        if self.header.client.get() != 0 && self.call().is_none_or(|call| call.number == 0) {
            return Err(Malformed("a change without a number"));
        }
        let whole = flags & (flags::OBJECT | flags::DKEY);
        let is_condition =
            |record: &Record| RecordKind::from_wire(record.kind).is_some_and(RecordKind::is_condition);
        let parts = !self.records.iter().all(is_condition);
        if whole != 0 && (parts || whole == flags::OBJECT | flags::DKEY) {
            return Err(Malformed("a whole punch, and a part of it"));
        }
        if whole == flags::DKEY && self.object.object_type() != ObjectType::Document {
            return Err(Malformed("a punch of a distribution key, and the object is no document"));
        }
        let records_needed = match procedure {
            Procedure::Update | Procedure::Fetch | Procedure::Note => self.watch.is_none(),
            Procedure::Punch => whole == 0,
            Procedure::Query => false,
        };
        let enough = if procedure == Procedure::Punch { parts } else { !self.records.is_empty() };
        if records_needed && !enough {
            return Err(Malformed("no record"));
        }
        if procedure == Procedure::Query && self.records.len() > 1 {
            return Err(Malformed("more than one key"));
        }
        let chunk_bytes = self.header.chunk_bytes.get();
        if chunk_bytes != 0 && !(chunk_bytes.is_power_of_two() && (512..=1 << 20).contains(&chunk_bytes)) {
            return Err(Malformed("a checksum chunk of that size"));
        }
        Ok(())
    }

    fn check_records(&self, procedure: Procedure) -> Result<Totals, Malformed> {
        use RecordKind::{
            Appends, AtMost, Empty, Extent, Free, Holds, Note, Punch, PunchExtent, Unused, Used, Value,
            Writes,
        };
        let object_type = self.object.object_type();
        let chunk_bytes = u64::from(self.header.chunk_bytes.get());
        let mut totals = Totals::default();
        let mut before = None;
        for record in self.records {
            let kind = RecordKind::from_wire(record.kind).ok_or(Malformed("an unknown kind of record"))?;
            let (offset, length) = (record.offset.get(), record.length.get());
            let fits_procedure = match procedure {
                Procedure::Update => !matches!(kind, PunchExtent | Note),
                Procedure::Fetch => matches!(kind, Value | Extent),
                Procedure::Punch => matches!(kind, Punch | PunchExtent) || kind.is_condition(),
                Procedure::Note => kind == Note || kind.is_condition(),
                Procedure::Query => kind == Extent,
            };
            let fits_object = match object_type {
                _ if matches!(kind, Unused | Used | Writes | Note) => true,
                ObjectType::KeyValue => matches!(kind, Value | Punch | Holds | Free | AtMost),
                ObjectType::Array => matches!(kind, Extent | PunchExtent | AtMost),
                ObjectType::Document => true,
            };
            if !fits_procedure || !fits_object {
                return Err(Malformed("a record of a kind that does not belong there"));
            }
            let key_length = record.key_length.get() as usize;
            if key_length > KEY_BYTES_MAX || key_length > 0 && object_type == ObjectType::Array {
                return Err(Malformed("a key that is too long"));
            }
            match record.flags {
                0 => {}
                RECORD_SAME_KEY
                    if key_length == 0
                        && before == Some(kind)
                        && matches!(kind, Extent | PunchExtent)
                        && object_type == ObjectType::Document => {}
                _ => return Err(Malformed("a flag of a record that does not belong there")),
            }
            before = Some(kind);
            let checksums = match kind {
                Value if offset == 0 => 1,
                Extent if procedure == Procedure::Query && offset == 0 && length == 0 => 0,
                Extent if procedure == Procedure::Query => {
                    return Err(Malformed("an offset where none belongs"));
                }
                Extent | PunchExtent => {
                    let end = offset.checked_add(length).filter(|end| *end <= ARRAY_BYTES_MAX);
                    let end = end.filter(|_| length > 0).ok_or(Malformed("an extent beyond any array"))?;
                    if procedure == Procedure::Update && chunk_bytes == 0 {
                        return Err(Malformed("an extent without a size of checksum chunks"));
                    }
                    end.div_ceil(chunk_bytes.max(1)) - offset / chunk_bytes.max(1)
                }
                Empty if offset == 0 && length == 0 && key_length == 0 => 0,
                Unused if length == 0 && key_length == 0 => 0,
                Used | Writes if offset != 0 && length == 0 && key_length == 0 => 0,
                Appends if length <= 1 && key_length == 0 => 0,
                Note if offset <= length && key_length == 0 && !self.is_bulk() => 0,
                Unused | Used | Writes | Appends | Note => {
                    return Err(Malformed("a record of a use that makes no sense"));
                }
                Punch | Free if offset == 0 && length == 0 => 0,
                AtMost if length == 0 => 0,
                AtMost => return Err(Malformed("a length where none belongs")),
                Holds if offset == 0 && !self.is_bulk() => 0,
                Holds if offset == 0 => return Err(Malformed("a condition in a remote buffer")),
                Value | Punch | Holds | Free | Empty => {
                    return Err(Malformed("an offset where none belongs"));
                }
            };
            if matches!(kind, Value | Extent | Holds | Note) {
                totals.data = totals.data.saturating_add(length);
                if procedure == Procedure::Update {
                    // At most 2^54 for a record and 2^16 records: does not overflow.
                    totals.checksums = totals.checksums.saturating_add(checksums as usize);
                }
            }
            totals.keys += key_length;
        }
        Ok(totals)
    }

    /// The object.
    pub fn object(&self) -> ObjectId {
        self.object
    }

    /// The epoch to write in, or to read at.
    #[inline]
    pub fn epoch(&self) -> Epoch {
        Epoch(self.header.epoch.get())
    }

    /// Whether a flag of [`flags`] is set.
    #[inline]
    pub fn has(&self, flag: u16) -> bool {
        self.header.flags.get() & flag != 0
    }

    /// Which call of its client this is, if the change is to be made once only.
    pub fn call(&self) -> Option<CallNumber> {
        CallNumber::from_wire(self.header.client.get(), self.header.call.get())
    }

    /// Whether the change has conditions.
    #[inline]
    pub fn has_conditions(&self) -> bool {
        let is_condition =
            |record: &Record| RecordKind::from_wire(record.kind).is_some_and(RecordKind::is_condition);
        self.watch.is_some() || self.records.iter().any(is_condition)
    }

    /// The watch that has to be intact for the change to be made.
    pub fn watch(&self) -> Option<Watch<'a>> {
        self.watch
    }

    /// Whether data is in the remote buffer, or may be put there.
    #[inline]
    pub fn is_bulk(&self) -> bool {
        self.has(flags::BULK)
    }

    /// The client's buffer; means something only with [`flags::BULK`].
    pub fn remote(&self) -> RemoteBuffer {
        let [key, offset, length] = self.header.remote;
        RemoteBuffer { key: key.get(), offset: offset.get(), length: length.get() }
    }

    /// Distribution key of a document.
    pub fn dkey(&self) -> &'a [u8] {
        self.dkey
    }

    /// Bytes of data that an update carries, inline or in the remote buffer.
    pub fn data_length(&self) -> u64 {
        self.header.data_length.get()
    }

    /// The data that came with the request, of all records.
    pub fn data(&self) -> &'a [u8] {
        self.data
    }

    /// Bytes of an extent that share a checksum.
    pub fn chunk_bytes(&self) -> u32 {
        self.header.chunk_bytes.get()
    }

    /// How many records there are.
    pub fn record_count(&self) -> usize {
        self.records.len()
    }

    /// The [room](super::credits::room_for) that it may take, if it is a change.
    #[inline]
    pub fn room(&self) -> u64 {
        let bytes = self.data_length() + (self.dkey.len() + self.keys.len()) as u64;
        super::credits::room_for(bytes, self.records.len() as u64)
    }

    /// The records, in order.
    #[inline]
    pub fn records(&self) -> Records<'a> {
        Records {
            records: self.records.iter(),
            checksums: self.checksums,
            keys: self.keys,
            data: self.data,
            chunk_bytes: u64::from(self.chunk_bytes()),
            data_offset: 0,
            key: &[],
        }
    }
}

#[derive(Default)]
struct Totals {
    keys: usize,
    checksums: usize,
    data: u64,
}

/// Iterator over the records of a request.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    records: std::slice::Iter<'a, Record>,
    checksums: &'a [U32],
    keys: &'a [u8],
    data: &'a [u8],
    chunk_bytes: u64,
    data_offset: u64,
    key: &'a [u8],
}

impl<'a> Iterator for Records<'a> {
    type Item = RecordRef<'a>;

    #[inline]
    fn next(&mut self) -> Option<RecordRef<'a>> {
        let record = self.records.next()?;
        let kind = RecordKind::from_wire(record.kind)?;
        let (offset, length) = (record.offset.get(), record.length.get());
        if record.flags & RECORD_SAME_KEY == 0 {
            (self.key, self.keys) = self.keys.split_at(record.key_length.get() as usize);
        }
        let has_data =
            matches!(kind, RecordKind::Value | RecordKind::Extent | RecordKind::Holds | RecordKind::Note);
        // Without checksums (a fetch) or data (a bulk request) there is nothing to be taken.
        let checksum_count = match kind {
            RecordKind::Value => 1,
            RecordKind::Extent if self.chunk_bytes > 0 => {
                ((offset + length).div_ceil(self.chunk_bytes) - offset / self.chunk_bytes) as usize
            }
            _ => 0,
        };
        let (checksums, rest) = self.checksums.split_at(checksum_count.min(self.checksums.len()));
        self.checksums = rest;
        let data_length = if has_data { length.min(self.data.len() as u64) as usize } else { 0 };
        let (data, rest) = self.data.split_at(data_length);
        self.data = rest;
        let data_offset = self.data_offset;
        if has_data {
            self.data_offset += length;
        }
        Some(RecordRef { kind, key: self.key, offset, length, checksums, data_offset, data })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.records.size_hint()
    }
}

impl ExactSizeIterator for Records<'_> {}
