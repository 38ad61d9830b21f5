//! What DSR needs of the layer below: objects of single targets, reached by (map ordinal, object ID).

use std::{future::Future, ops::Range, rc::Rc, time::Duration};

use bytes::Bytes;
use daos_dsm::{
    client::{ObjectAddress, OpenedEntry, StagedWrite},
    rpc::object::{Open, TRANSACT_PARTS_MAX, flags},
};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Bug, IoBuffer, Time, rpc::Status};

use super::DsrError;
use crate::placement::Placement;

/// A key and its value.
pub type Record<'a> = (&'a [u8], &'a [u8]);

/// What a key held at an epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetched {
    /// This value.
    Value(Vec<u8>),
    /// Nothing: it was removed.
    Punched,
    /// Nothing: it was never written.
    Miss,
}

impl Fetched {
    /// The value, if there is one.
    pub fn value(self) -> Option<Vec<u8>> {
        match self {
            Self::Value(value) => Some(value),
            Self::Punched | Self::Miss => None,
        }
    }
}

/// What a range of an array held at an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExtentKind {
    /// Bytes.
    Data,
    /// Nothing: it was removed.
    Punched,
    /// Nothing: it was never written.
    Miss,
}

/// A range of an array of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The array's bytes.
    pub range: Range<u64>,
    /// What they are.
    pub kind: ExtentKind,
}

/// What to remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Punch<'a> {
    /// The whole object.
    Object,
    /// A key of a KV.
    Key(&'a [u8]),
    /// Keys of a KV.
    Keys(&'a [&'a [u8]]),
    /// A document's dkey with all it holds.
    Dkey(&'a [u8]),
    /// Akeys of one dkey.
    Akeys(&'a [u8], &'a [&'a [u8]]),
    /// Bytes of an array, from and up to; at most up to [`ARRAY_BYTES_MAX`].
    Range(u64, u64),
}

/// What must hold for a change to be made, in the newest state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition<'a> {
    /// The key (of a KV, or below the dkey of the step) holds this value.
    Holds(&'a [u8], &'a [u8]),
    /// The key holds nothing.
    Free(&'a [u8]),
    /// The key holds nothing, or a value that begins with a number not above this one (8 bytes, little-endian).
    AtMost(&'a [u8], u64),
    /// The document holds nothing but below the dkey of the step.
    Empty,
    /// Nobody [uses](TargetObjects::begin_use) the object but the user of this number (0: nobody at all).
    Unused(u64),
    /// The caller uses the object from now on, as the user of this number. Only if one target serves all steps.
    Used(u64),
    /// Like [`Used`](Self::Used), and no crash forgets the use once the transaction is made. It may begin although the transaction is
    /// refused. Only in the last step, which has nothing else.
    Writes(u64),
    /// The shard of an array has no data from this offset on.
    EndsBy(u64),
    /// No append but that of this number has the turn of the dkey. With `true` this one keeps the turn for its next transaction.
    Appends(u64, bool),
}

/// What a step of a transaction does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Nothing: only its conditions count.
    Nothing,
    /// Writes values.
    Set(&'a [Record<'a>]),
    /// Writes bytes of an array at this offset.
    Write(u64, &'a [u8]),
    /// Removes something.
    Remove(Punch<'a>),
    /// Tells the users of the object something, and carries these steps out once it has none. They remove something, without
    /// conditions.
    Note(&'a [u8], &'a [Step<'a>]),
}

/// A step of a transaction: what happens on one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step<'a> {
    /// The shard.
    pub at: ObjectAddress,
    /// The dkey of a document; empty otherwise.
    pub dkey: &'a [u8],
    /// What must hold.
    pub conditions: Vec<Condition<'a>>,
    /// What is done.
    pub change: Change<'a>,
}

/// What to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing<'a> {
    /// Keys of a KV.
    Keys,
    /// Dkeys of a document.
    Dkeys,
    /// Akeys of one dkey.
    Akeys(&'a [u8]),
}

/// How to list: where to go on, and how much at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Enumeration<'a> {
    /// What.
    pub listing: Listing<'a>,
    /// Where the last page ended, as the target said; empty at first.
    pub anchor: &'a [u8],
    /// At most so many keys.
    pub keys_max: u32,
}

/// A page of a listing of one target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnumeratePage {
    /// The keys.
    pub keys: Vec<Vec<u8>>,
    /// Where to go on; `None` at the end.
    pub next: Option<Vec<u8>>,
}

/// What a target knows of an object as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObjectQuery {
    /// Whether the target holds anything of it that can be seen.
    pub exists: bool,
    /// Of an array: one more than the highest offset that holds data.
    pub size: u64,
}

/// Where the data of an array ends, or that of some of its shards.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArrayEnd {
    /// One more than the highest offset that holds data.
    pub size: u64,
    /// From this [moment](TargetObjects::moment) until they were asked, the shards were not punched.
    pub uncut_since: Time,
    /// When the shards were changed last, in nanoseconds since 1970. 0 unless the present of a timed container was asked for.
    pub written_at: u64,
}

impl ArrayEnd {
    /// The end of the shards of both.
    pub(crate) fn with(self, other: Self) -> Self {
        Self {
            size: self.size.max(other.size),
            uncut_since: self.uncut_since.max(other.uncut_since),
            written_at: self.written_at.max(other.written_at),
        }
    }
}

/// First offset that no array reaches.
pub const ARRAY_BYTES_MAX: u64 = 1 << 63;

/// Epochs of the container handle through which objects are reached.
pub trait ContainerEpochs: Clone + 'static {
    /// Holds epochs from `epoch` on, or from the first that can still be written, whichever is later, and returns that:
    /// the lowest held epoch.
    fn hold(&self, epoch: Epoch) -> impl Future<Output = Result<Epoch, DsrError>>;

    /// Returns once every acknowledged write up to `epoch` survives any crash.
    fn flush(&self, epoch: Epoch) -> impl Future<Output = Result<(), DsrError>>;

    /// Commits everything up to `epoch`, which was flushed. The next epoch is held from then on.
    fn commit(&self, epoch: Epoch) -> impl Future<Output = Result<(), DsrError>>;

    /// The newest epoch of the container that is complete, and lasts.
    fn committed(&self) -> impl Future<Output = Result<Epoch, DsrError>>;

    /// Names the handle among all that there ever are. A resumed handle has another number.
    fn handle_number(&self) -> u128;

    /// Names the handle in records that others read, where its number would give them its rights. [`closed`](Self::closed) takes both.
    fn public_number(&self) -> u128 {
        self.handle_number()
    }

    /// See [`ContainerHandle::block_resumption`](daos_dsm::client::ContainerHandle::block_resumption).
    #[doc(hidden)]
    fn block_resumption(&self, _blocks: bool) {}

    /// The user and group of the handle, as the engines know them.
    fn user(&self) -> (u32, u32) {
        (0, 0)
    }

    /// Which of these handles of the same container are closed. They stay so.
    fn closed(&self, handles: &[u128]) -> impl Future<Output = Result<Vec<u128>, DsrError>>;
}

/// For each akey of a dkey its value, if it has one.
pub type Values = Vec<Option<Vec<u8>>>;

/// Objects of single targets, as DSM's client half serves them through an open container handle.
///
/// Every call repeats its request until the target answers or the pool map drops it.
pub trait TargetObjects: Clone + 'static {
    /// The newest pool map that this client knows.
    fn placement(&self) -> Rc<Placement>;

    /// How many engines may fail at once without a loss.
    fn rd_fac(&self) -> u8;

    /// How many parts of the pool fail apart: racks, nodes or engines.
    fn failure_units(&self) -> u32;

    /// Whether targets give the epochs. Only then changes can have conditions.
    fn is_timed(&self) -> bool;

    /// Most steps of a transaction, and of the removal in a note.
    fn parts_max(&self) -> usize {
        TRANSACT_PARTS_MAX
    }

    /// The snapshot that the last read of a received container has seen. `None` for other containers.
    #[doc(hidden)]
    fn shown(&self) -> Option<Epoch> {
        None
    }

    /// Whether the simulator has planted this bug.
    fn planted(&self, _bug: Bug) -> bool {
        false
    }

    /// The same for a defect.
    #[doc(hidden)]
    fn has_defect(&self, _defect: daos_xstream::Defect) -> bool {
        false
    }

    /// The ID for a new object, such that its targets have room. One of an affinity class lies on this node. It may differ from `id` in its [span](ObjectId::in_span) and in the
    /// caller's top 32 bits. So it has to be kept somewhere.
    fn with_room(&self, id: ObjectId) -> ObjectId {
        id
    }

    /// See [`ObjectIo::pinned`](daos_dsm::client::ObjectIo::pinned).
    #[doc(hidden)]
    #[must_use]
    fn pinned(&self) -> Self {
        self.clone()
    }

    /// The same targets for [`Document::rewrite`](super::Document::rewrite). They take nothing but updates.
    #[doc(hidden)]
    #[must_use]
    fn replacing(&self) -> Self {
        self.clone()
    }

    /// Writes values in one atomic step: records of a KV, or (with `dkey`) akeys of one dkey of a document.
    fn update(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        dkey: Option<&[u8]>,
        records: &[Record<'_>],
    ) -> impl Future<Output = Result<(), DsrError>>;

    /// Reads values: keys of a KV, or (with `dkey`) akeys of one dkey. One answer per key, in order.
    fn fetch(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        dkey: Option<&[u8]>,
        keys: &[&[u8]],
    ) -> impl Future<Output = Result<Vec<Fetched>, DsrError>>;

    /// Reads the same akeys below dkeys of one shard, with few requests. `None`: that dkey has to be [fetched](Self::fetch).
    fn fetch_keys(
        &self,
        _at: ObjectAddress,
        _epoch: Epoch,
        dkeys: &[&[u8]],
        _akeys: &[&[u8]],
    ) -> impl Future<Output = Result<Vec<Option<Values>>, DsrError>> {
        std::future::ready(Ok(vec![None; dkeys.len()]))
    }

    /// Writes one value of a KV. The real targets read a large one from the caller's memory.
    fn put_bytes(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        key: &[u8],
        value: Bytes,
    ) -> impl Future<Output = Result<(), DsrError>> {
        async move { self.update(at, epoch, None, &[(key, &value)]).await }
    }

    /// Reads one value of a KV. The real targets write a large one into the memory that the caller gets.
    fn get_bytes(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        key: &[u8],
    ) -> impl Future<Output = Result<Option<Bytes>, DsrError>> {
        async move {
            Ok(self.fetch(at, epoch, None, &[key]).await?.pop().and_then(Fetched::value).map(Bytes::from))
        }
    }

    /// Writes the buffer's bytes in use to an array, and gives the buffer back.
    fn write(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        offset: u64,
        data: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), DsrError>)>;

    /// Sends the data of a [`write`](Self::write) ahead, and changes nothing. `None`: the caller writes it the usual way.
    fn stage(
        &self,
        _at: ObjectAddress,
        _epoch: Epoch,
        _offset: u64,
        _data: IoBuffer,
    ) -> impl Future<Output = Option<StagedWrite>> {
        async { None }
    }

    /// Makes a write that [`stage`](Self::stage) has returned.
    fn write_staged(&self, _staged: StagedWrite) -> impl Future<Output = Result<(), DsrError>> {
        async { Err(DsrError::Invalid("these targets stage no writes".to_owned())) }
    }

    /// The same, and may call `sealed` when the target has accepted the write, and only has to flush it.
    fn write_staged_and_tell(
        &self,
        staged: StagedWrite,
        _sealed: impl FnOnce(),
    ) -> impl Future<Output = Result<(), DsrError>> {
        self.write_staged(staged)
    }

    /// Fills the buffer's bytes in use from an array; what holds no data becomes zero. The extents cover the range
    /// exactly, in order.
    fn read(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        offset: u64,
        room: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<Vec<Extent>, DsrError>)>;

    /// Where an array has data, without bringing it. The extents cover the beginning of the range, in order.
    fn places(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        range: Range<u64>,
    ) -> impl Future<Output = Result<Vec<Extent>, DsrError>>;

    /// A place from `from` on before which a shard of an array has no data: `from` itself if that is not known.
    #[doc(hidden)]
    fn end_of_gap(
        &self,
        _at: ObjectAddress,
        _epoch: Epoch,
        from: u64,
    ) -> impl Future<Output = Result<u64, DsrError>> {
        async move { Ok(from) }
    }

    /// Removes something; what is not there is no error.
    fn punch(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        punch: Punch<'_>,
    ) -> impl Future<Output = Result<(), DsrError>>;

    /// Carries out all steps, or none: if all conditions of all of them hold. Only in timed containers.
    fn transact(&self, steps: &[Step<'_>]) -> impl Future<Output = Result<(), DsrError>>;

    /// The same for steps that bring new data. They need room and quota, even if others remove something.
    fn transact_adding(&self, steps: &[Step<'_>]) -> impl Future<Output = Result<(), DsrError>> {
        self.transact(steps)
    }

    /// The same for one step that sets or removes keys. Its values may be as long as those of an update, if its conditions are about numbers only.
    fn change(&self, step: Step<'_>) -> impl Future<Output = Result<(), DsrError>> {
        async move { self.transact(&[step]).await }
    }

    /// Uses an object from now on, as the user of this number (random, not 0), until [the end](Self::end_uses) or until the
    /// container handle is closed. Returns what others have [noted](Change::Note) for its users. Only in timed containers.
    fn begin_use(&self, at: ObjectAddress, user: u64) -> impl Future<Output = Result<Vec<u8>, DsrError>>;

    /// See [`ObjectIo::open_entry`](daos_dsm::client::ObjectIo::open_entry).
    #[doc(hidden)]
    fn open_entry(
        &self,
        _at: ObjectAddress,
        _dkey: &[u8],
        _akeys: &[&[u8]],
        _open: Open,
    ) -> impl Future<Output = Result<OpenedEntry, DsrError>> {
        async { Ok(OpenedEntry::default()) }
    }

    /// A time of the client's monotonic clock that is not after the present.
    #[doc(hidden)]
    fn moment(&self) -> Time {
        Time(0)
    }

    /// Waits by that clock.
    #[doc(hidden)]
    fn sleep(&self, _time: Duration) -> impl Future<Output = ()> {
        async {}
    }

    /// Whether a promise of [`open_entry`](Self::open_entry) that ends at `until` still holds.
    #[doc(hidden)]
    fn is_before(&self, _until: Time) -> bool {
        false
    }

    /// See [`ObjectIo::transact_sole`](daos_dsm::client::ObjectIo::transact_sole). Each step is one part.
    #[doc(hidden)]
    fn transact_sole(&self, steps: &[Step<'_>], sole: &[u16]) -> impl Future<Output = Result<(), DsrError>> {
        async move {
            if sole.iter().any(|sole| sole & !flags::ARMS != 0) {
                let message = "these targets do not know who has read an entry".to_owned();
                return Err(DsrError::Target { status: Status::CHANGED.0, message, in_doubt: false });
            }
            self.transact(steps).await
        }
    }

    /// Uses some objects no more, all of which the target of `at` serves. Each comes with its user's number.
    ///
    /// If it `may_wait`, the request may leave with the next one, or a quarter of a second later.
    fn end_uses(
        &self,
        at: ObjectAddress,
        uses: &[(ObjectId, u64)],
        may_wait: bool,
    ) -> impl Future<Output = Result<(), DsrError>>;

    /// Starts something for which nobody waits. The end of the client is its end.
    fn spawn(&self, task: impl Future<Output = ()> + 'static);

    /// Lists keys.
    fn enumerate(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        enumeration: Enumeration<'_>,
    ) -> impl Future<Output = Result<EnumeratePage, DsrError>>;

    /// Asks for an object as a whole.
    fn query(&self, at: ObjectAddress, epoch: Epoch) -> impl Future<Output = Result<ObjectQuery, DsrError>>;

    /// Asks where the data of an array's shard ends. The first shard of a dynamic array can answer `with_width`.
    #[doc(hidden)]
    fn query_end(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        _with_width: bool,
    ) -> impl Future<Output = Result<(ArrayEnd, Option<u32>), DsrError>> {
        async move {
            Ok((
                ArrayEnd { size: self.query(at, epoch).await?.size, uncut_since: Time::NEVER, written_at: 0 },
                None,
            ))
        }
    }

    /// Asks for the newest pool map: the pool may have grown.
    fn refresh_map(&self) -> impl Future<Output = Result<(), DsrError>> {
        async { Ok(()) }
    }

    /// Lists the objects of which the target at `ordinal` holds a shard, in the order of their IDs.
    fn enumerate_objects(
        &self,
        ordinal: u32,
        epoch: Epoch,
        anchor: &[u8],
        objects_max: u32,
    ) -> impl Future<Output = Result<(Vec<ObjectId>, Option<Vec<u8>>), DsrError>>;
}
