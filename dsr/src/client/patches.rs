//! Patches: differences with their data. Applied to the first of two states, in any order, they give the second.

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;
use daos_types::{Content, Difference, Epoch, ObjectId, ObjectType};
use daos_xstream::{Env, IoBuffer, boxed};

use super::{
    Array, ChangeList, ChangesCursor, Compared, Container, Document, DsrError, Fetched, Kv, all, index,
    object::Object,
};
use crate::class::CELL_BYTES;

/// Bytes and requests that are read at once.
const BATCH_BYTES: u64 = 8 << 20;
const BATCH_READS: usize = 128;

/// A change of one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Patch {
    /// The object.
    pub object: ObjectId,
    /// The key of a key-value store, or the dkey of a document. Empty for an array.
    pub dkey: Vec<u8>,
    /// The akey of a document; otherwise empty.
    pub akey: Vec<u8>,
    /// What happens there.
    pub action: Action,
}

/// What a patch does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Sets a value.
    Set(Bytes),
    /// Removes a value.
    Remove,
    /// Writes bytes of an array at this offset.
    Write(u64, Bytes),
    /// Removes bytes of an array.
    Punch(Range<u64>),
}

impl Patch {
    /// Bytes of its value or data.
    pub fn data_bytes(&self) -> usize {
        match &self.action {
            Action::Set(bytes) | Action::Write(_, bytes) => bytes.len(),
            Action::Remove | Action::Punch(_) => 0,
        }
    }

    /// Whether it is about what the container keeps beside its objects: the shape of an array, or the count of allocated numbers.
    pub fn is_of_index(object: ObjectId) -> bool {
        object == index::table()
    }

    /// Whether it changes the count of the numbers that the container has given out.
    pub fn counts_numbers(&self) -> bool {
        Self::is_of_index(self.object) && index::owner_of(&self.dkey) == Some(index::counter_home())
    }
}

/// The patches that make one state of a container from another.
pub struct Patches<E: Env> {
    container: Container<E>,
    to: Epoch,
    list: ChangeList<E>,
    unread: VecDeque<Difference>,
}

impl<E: Env> Patches<E> {
    /// Begins at a cursor; the default one is the beginning.
    pub fn new(container: &Container<E>, compared: Compared, cursor: ChangesCursor) -> Self {
        let list = ChangeList::new(container, compared, cursor);
        Self { container: container.clone(), to: compared.to, list, unread: VecDeque::new() }
    }

    /// Where to go on behind the patches so far, if that can be said at the moment.
    pub fn cursor(&self) -> Option<ChangesCursor> {
        self.unread.is_empty().then(|| self.list.cursor())
    }

    /// The next patches: at least one, or none at the end. An error ends the listing.
    #[boxed]
    pub async fn next(&mut self) -> Result<Vec<Patch>, DsrError> {
        if self.unread.is_empty() {
            self.unread = self.list.next().await?.into();
        }
        let (mut patches, mut reads, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < BATCH_BYTES
            && reads.len() < BATCH_READS
            && let Some(mut difference) = self.unread.pop_front()
        {
            let action = match &mut difference.content {
                Content::Value(value) => Some(Action::Set(std::mem::take(value).into())),
                Content::NoValue => Some(Action::Remove),
                Content::Hole(range) => Some(Action::Punch(range.clone())),
                Content::LongValue(length) => {
                    bytes += u64::from(*length);
                    None
                }
                Content::Data(range) => {
                    let rest = (range.start / CELL_BYTES + 1) * CELL_BYTES..range.end;
                    range.end = range.end.min(rest.start);
                    bytes += range.end - range.start;
                    if !rest.is_empty() {
                        self.unread
                            .push_front(Difference { content: Content::Data(rest), ..difference.clone() });
                    }
                    None
                }
            };
            match action {
                Some(action) => patches.push(patch(difference, action)),
                None => reads.push(difference),
            }
        }
        for read in all(reads.into_iter().map(|difference| self.read(difference)).collect()).await {
            patches.push(read?);
        }
        Ok(patches)
    }

    async fn read(&self, difference: Difference) -> Result<Patch, DsrError> {
        let name = (difference.object, &difference.dkey[..], &difference.akey[..]);
        let action = match &difference.content {
            Content::Data(range) => {
                Action::Write(range.start, self.container.bytes_at(self.to, name, range.clone()).await?.0)
            }
            _ => self.container.value_at(self.to, name).await?.map_or(Action::Remove, Action::Set),
        };
        Ok(patch(difference, action))
    }
}

fn patch(Difference { object, dkey, akey, .. }: Difference, action: Action) -> Patch {
    Patch { object, dkey, akey, action }
}

/// An object, a key or dkey, and an akey.
type Name<'a> = (ObjectId, &'a [u8], &'a [u8]);

impl<E: Env> Container<E> {
    async fn value_at(
        &self,
        epoch: Epoch,
        (object, dkey, akey): Name<'_>,
    ) -> Result<Option<Bytes>, DsrError> {
        if object.object_type() == ObjectType::KeyValue {
            return match index::owner_of(dkey).filter(|_| object == index::table()) {
                Some(owner) => {
                    Ok(index::fetch(&Object::open(self, owner, owner.object_type())?, epoch, dkey)
                        .await?
                        .map(Bytes::from))
                }
                None => Kv::open(self, object)?.get_bytes(epoch, dkey).await,
            };
        }
        let mut fetched = Document::open(self, object)?.fetch(epoch, dkey, &[akey]).await?;
        Ok(fetched.pop().and_then(Fetched::value).map(Bytes::from))
    }

    /// Bytes of an array, and how many of them hold data.
    async fn bytes_at(
        &self,
        epoch: Epoch,
        (object, dkey, akey): Name<'_>,
        range: Range<u64>,
    ) -> Result<(Bytes, u64), DsrError> {
        let room = || IoBuffer::for_overwrite((range.end - range.start) as usize);
        if object.object_type() == ObjectType::Array {
            let (room, read) = Array::open(self, object)?.read(epoch, range.start, room()).await;
            return read.map(|read| (room.into(), read.data_bytes()));
        }
        let document = Object::open(self, object, ObjectType::Document)?;
        let read = async || {
            let at = document.shard_of_key(dkey)?;
            let (room, pieces) = self.io().read(at, epoch, Some((dkey, akey)), range.start, room()).await;
            let data = pieces?
                .into_iter()
                .filter(|piece| matches!(piece.kind, daos_dsm::rpc::object::PieceKind::Data(_)));
            Ok((room.into(), data.map(|piece| piece.range.end - piece.range.start).sum()))
        };
        document.repeat(read).await
    }

    /// Whether a patch would change nothing in the state of `epoch`, although it is listed: the same bytes were written again.
    #[boxed]
    pub async fn has_patch(&self, epoch: Epoch, patch: &Patch) -> Result<bool, DsrError> {
        let name = (patch.object, &patch.dkey[..], &patch.akey[..]);
        Ok(match &patch.action {
            Action::Set(value) => self.value_at(epoch, name).await?.as_ref() == Some(value),
            Action::Write(offset, data) => {
                let (there, data_bytes) =
                    self.bytes_at(epoch, name, *offset..*offset + data.len() as u64).await?;
                there == data && data_bytes == data.len() as u64
            }
            Action::Remove | Action::Punch(_) => false,
        })
    }

    /// The last punches of about `dkeys_max` dkeys on one shard of a document, and where to go on. With a `dkey`, only those of that,
    /// wherever it lies. A page may be empty.
    #[boxed]
    pub async fn punches(
        &self,
        object: ObjectId,
        (shard, anchor): (u32, &[u8]),
        dkey: Option<&[u8]>,
        dkeys_max: u32,
    ) -> Result<(Vec<(Vec<u8>, Epoch)>, Option<Vec<u8>>), DsrError> {
        use daos_dsm::rpc::object::{EnumerateKind, Enumerated};
        let document = Object::open(self, object, ObjectType::Document)?;
        if shard >= document.striping().shards() {
            return Err(DsrError::BadAnchor);
        }
        let ask = async || {
            let at = dkey.map_or_else(|| document.shard(shard), |dkey| document.shard_of_key(dkey))?;
            let (mut punches, keys) = (Vec::new(), (dkey.unwrap_or_default(), &b""[..]));
            let visit = |entry: Enumerated<'_>| {
                if let Enumerated::Punch(dkey, epoch) = entry {
                    punches.push((dkey.to_vec(), epoch));
                }
            };
            let next = self
                .io()
                .enumerate(at, Epoch::MAX, EnumerateKind::Punches, keys, anchor, dkeys_max, visit)
                .await?;
            Ok((punches, next))
        };
        document.repeat(ask).await
    }

    /// The newest epoch up to `epoch` in which one of these akeys of a document was set or removed; 0 if none is known.
    #[boxed]
    pub async fn last_change(
        &self,
        epoch: Epoch,
        object: ObjectId,
        dkey: &[u8],
        akeys: &[&[u8]],
    ) -> Result<Epoch, DsrError> {
        use daos_dsm::rpc::object::{Outcome, ReadRecord};
        let document = Object::open(self, object, ObjectType::Document)?;
        let records: Vec<_> = akeys.iter().map(|key| ReadRecord::Value { key, room: 0 }).collect();
        let ask = async || {
            let fetched = self.io().fetch(document.shard_of_key(dkey)?, epoch, dkey, &records).await?;
            let epochs = fetched.records().map(|record| match record.outcome {
                Outcome::Value { epoch, .. } | Outcome::Punched(epoch) => epoch,
                _ => Epoch::ZERO,
            });
            Ok(epochs.max().unwrap_or_default())
        };
        document.repeat(ask).await
    }
}
