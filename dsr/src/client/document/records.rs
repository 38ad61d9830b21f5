//! Attribute keys that hold an array of records in place of a single value.
//!
//! A target keeps bytes there. The first eight have the size of a record, little-endian. The records follow from [`RECORDS_START`] on.
//!
//! # Invariant
//!
//! * The first write of records writes their size in the same step, and each later one has the condition that this is unchanged.
//!   So an akey holds an array exactly if it has a size.

use std::ops::Range;

use daos_dsm::{
    client::ReadPiece,
    rpc::object::{
        EnumerateKind, Enumerated, HEAD_BYTES, Outcome, PieceKind, REQUEST_DATA_BYTES_MAX, ReadRecord,
    },
};
use daos_types::Epoch;
use daos_xstream::{Env, IoBuffer, boxed, rpc::Status};

use super::Document;
use crate::client::{ARRAY_BYTES_MAX, Container, DsrError, ObjectAddress};

/// Where an array has the size of its records.
pub(in crate::client) const SIZE_PLACE: Range<u64> = 0..HEAD_BYTES;
/// Where it has record 0. Blocks and chunks of checksums begin there, too.
const RECORDS_START: u64 = 1 << 20;
/// Bytes of a request that name what it reads, at most; and what one thing takes there beside its key.
const REQUEST_BYTES: usize = 8 << 10;
const WANTED_BYTES: usize = 56;
/// Extents in one page of a listing.
const PAGE_EXTENTS: u32 = 1024;

/// A change of an attribute key. Each holds either a single value or an array of records, of one size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Edit<'a> {
    /// Writes a single value.
    Set {
        /// The key.
        akey: &'a [u8],
        /// The value.
        value: &'a [u8],
    },
    /// Writes records.
    Write {
        /// The key.
        akey: &'a [u8],
        /// The size of each.
        record_bytes: u64,
        /// The index of the first.
        first: u64,
        /// All of them.
        data: &'a [u8],
    },
    /// Removes the key, whatever it holds.
    Remove {
        /// The key.
        akey: &'a [u8],
    },
    /// Removes records. The array keeps their size.
    RemoveRecords {
        /// The key.
        akey: &'a [u8],
        /// The index of the first.
        first: u64,
        /// How many.
        count: u64,
    },
}

/// Something to read below a distribution key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Wanted<'a> {
    /// The single value of an attribute key.
    Value(&'a [u8]),
    /// The size of its records.
    RecordSize(&'a [u8]),
    /// Records. The answer means nothing unless they have this size.
    Records {
        /// The key.
        akey: &'a [u8],
        /// The size of each.
        record_bytes: u64,
        /// The index of the first.
        first: u64,
        /// How many.
        count: u64,
    },
}

/// What was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Found {
    /// The value; or the records, with zeros for those that are missing.
    pub bytes: Vec<u8>,
    /// Where `bytes` holds data, in order. Without any range nothing was found.
    pub data: Vec<Range<usize>>,
}

/// Where an array has records.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordMap {
    /// The size of each.
    pub record_bytes: u64,
    /// Runs of indexes in ascending order, each with the epoch of its write.
    pub runs: Vec<(Range<u64>, Epoch)>,
}

/// The bytes that a target has for some records.
pub(in crate::client) fn bytes_of(record_bytes: u64, first: u64, count: u64) -> Result<Range<u64>, DsrError> {
    if record_bytes == 0 {
        return Err(DsrError::Invalid("a record has at least one byte".to_owned()));
    }
    let place = |index: u64| index.saturating_mul(record_bytes).saturating_add(RECORDS_START);
    let (offset, end) = (place(first), place(first.saturating_add(count)));
    match end <= ARRAY_BYTES_MAX {
        true => Ok(offset..end),
        false => Err(DsrError::BadRange { offset, length: count.saturating_mul(record_bytes) }),
    }
}

impl Found {
    /// The answer to [`Wanted::RecordSize`]; `None` if the key holds no array.
    pub fn record_size(&self) -> Option<u64> {
        self.bytes.first_chunk().map(|bytes| u64::from_le_bytes(*bytes)).filter(|size| *size > 0)
    }

    fn add(&mut self, start: usize, data: &[u8]) {
        let end = start + data.len();
        self.bytes[start..end].copy_from_slice(data);
        match self.data.last_mut() {
            Some(last) if last.end == start => last.end = end,
            _ => self.data.push(start..end),
        }
    }
}

impl<'a> Wanted<'a> {
    fn record(&self) -> Result<ReadRecord<'a>, DsrError> {
        let (key, bytes) = match *self {
            Self::Value(key) => return Ok(ReadRecord::Value { key, room: 0 }),
            Self::RecordSize(akey) => (akey, SIZE_PLACE),
            Self::Records { akey, record_bytes, first, count } => {
                (akey, bytes_of(record_bytes, first, count)?)
            }
        };
        Ok(ReadRecord::Extent { key, offset: bytes.start, length: bytes.end - bytes.start })
    }
}

fn key_and_length<'a>(record: &ReadRecord<'a>) -> (&'a [u8], u64) {
    match *record {
        ReadRecord::Value { key, .. } => (key, 0),
        ReadRecord::Extent { key, length, .. } => (key, length),
    }
}

fn is_data(piece: &ReadPiece) -> bool {
    matches!(piece.kind, PieceKind::Data(_))
}

impl<E: Env> Document<Container<E>> {
    /// Reads values and records of one dkey; one answer for each, in order. In a timed container they are of one moment.
    pub async fn read(
        &self,
        epoch: Epoch,
        dkey: &[u8],
        wanted: &[Wanted<'_>],
    ) -> Result<Vec<Found>, DsrError> {
        let records = wanted.iter().map(Wanted::record).collect::<Result<Vec<_>, _>>()?;
        let read_all = async || {
            let at = self.shard(dkey)?;
            match self.read_together(at, epoch, dkey, &records).await? {
                Some(found) => Ok(found),
                None => self.read_of_one_moment(at, epoch, dkey, &records).await,
            }
        };
        self.0.repeat(read_all).await
    }

    /// Reads by several requests. That waits for the end of a tick only if the shard has changed in it.
    #[boxed]
    async fn read_of_one_moment(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        dkey: &[u8],
        records: &[ReadRecord<'_>],
    ) -> Result<Vec<Found>, DsrError> {
        let (io, handle) = (self.0.targets().io(), self.0.targets().handle());
        if epoch != Epoch::MAX || !handle.is_timed() {
            return self.read_in_parts(at, epoch, dkey, records).await;
        }
        // Once its tick is over, each further change has a later epoch.
        let newest = io.newest_change(at, epoch).await?;
        if newest > Epoch::ZERO {
            handle.settle(newest, false).await?;
        }
        let found = self.read_in_parts(at, epoch, dkey, records).await?;
        if io.newest_change(at, epoch).await? == newest {
            return Ok(found);
        }
        self.read_in_parts(at, handle.settle(Epoch::MAX, false).await?, dkey, records).await
    }

    async fn read_in_parts(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        dkey: &[u8],
        records: &[ReadRecord<'_>],
    ) -> Result<Vec<Found>, DsrError> {
        let (mut found, mut left) =
            (Vec::new(), Vec::from_iter(records.chunks(records.len().div_ceil(2)).rev()));
        while let Some(some) = left.pop() {
            if let &[ReadRecord::Extent { key, offset, length }] = some {
                found.push(self.read_bytes(at, epoch, (dkey, key), offset, length).await?);
                continue;
            }
            match self.read_together(at, epoch, dkey, some).await? {
                Some(more) => found.extend(more),
                None => left.extend(some.chunks(some.len().div_ceil(2)).rev()),
            }
        }
        Ok(found)
    }

    /// `None` if they are too much for one request. A single value never is.
    async fn read_together(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        dkey: &[u8],
        records: &[ReadRecord<'_>],
    ) -> Result<Option<Vec<Found>>, DsrError> {
        let sizes = records.iter().map(key_and_length);
        let fits = sizes.clone().map(|(key, _)| WANTED_BYTES + key.len()).sum::<usize>() <= REQUEST_BYTES
            && sizes.map(|(_, length)| length).fold(0, u64::saturating_add) <= REQUEST_DATA_BYTES_MAX;
        let is_empty = |record: &ReadRecord<'_>| matches!(record, ReadRecord::Extent { length: 0, .. });
        let fetched = match records {
            [] => return Ok(Some(Vec::new())),
            [_, _, ..] | [ReadRecord::Extent { .. }] if !fits || records.iter().any(is_empty) => {
                return Ok(None);
            }
            _ => match self.0.targets().io().fetch(at, epoch, dkey, records).await {
                // The values are too long together.
                Err(error) if records.len() > 1 && error.status() == Status::INVALID => return Ok(None),
                fetched => fetched?,
            },
        };
        let mut all = Vec::with_capacity(records.len());
        for (asked, record) in records.iter().zip(fetched.records()) {
            let mut found = Found::default();
            match record.outcome {
                Outcome::Value { .. } => {
                    found.bytes = record.value.to_vec();
                    found.data.push(0..record.value.len());
                }
                // It has more pieces than the reply can name.
                Outcome::Extent { covered } if covered < key_and_length(asked).1 => return Ok(None),
                Outcome::Extent { covered } => {
                    found.bytes = vec![0; covered as usize];
                    let pieces = record.pieces.iter().filter(|(piece, _)| is_data(piece));
                    pieces.for_each(|(piece, data)| found.add(piece.range.start as usize, data));
                }
                Outcome::Miss | Outcome::Punched(_) | Outcome::TooLong { .. } => {}
            }
            all.push(found);
        }
        Ok(Some(all))
    }

    async fn read_bytes(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        keys: (&[u8], &[u8]),
        offset: u64,
        length: u64,
    ) -> Result<Found, DsrError> {
        let mut found = Found::default();
        if found.bytes.try_reserve_exact(length as usize).is_err() {
            return Err(DsrError::Invalid(format!("{length} bytes of records do not fit into memory")));
        }
        for done in (0..length).step_by(REQUEST_DATA_BYTES_MAX as usize) {
            let room = IoBuffer::for_overwrite((length - done).min(REQUEST_DATA_BYTES_MAX) as usize);
            let (room, pieces) = self.0.targets().io().read(at, epoch, Some(keys), offset + done, room).await;
            found.bytes.resize(done as usize + room.len(), 0);
            for ReadPiece { range, .. } in pieces?.into_iter().filter(is_data) {
                let within = (range.start - offset - done) as usize..(range.end - offset - done) as usize;
                found.add((range.start - offset) as usize, &room.as_slice()[within]);
            }
        }
        Ok(found)
    }

    /// The size of the records of an akey; `None` if it holds no array.
    #[boxed]
    pub async fn record_size(&self, epoch: Epoch, dkey: &[u8], akey: &[u8]) -> Result<Option<u64>, DsrError> {
        Ok(self.read(epoch, dkey, &[Wanted::RecordSize(akey)]).await?[0].record_size())
    }

    /// Where an akey has records; `None` if it holds no array.
    #[boxed]
    pub async fn record_map(
        &self,
        epoch: Epoch,
        dkey: &[u8],
        akey: &[u8],
    ) -> Result<Option<RecordMap>, DsrError> {
        let Some(record_bytes) = self.record_size(epoch, dkey, akey).await? else { return Ok(None) };
        let (io, keys) = (self.0.targets().io(), (dkey, akey));
        let index = |offset: u64| (offset - RECORDS_START) / record_bytes;
        let look = async || {
            let (at, mut done) = (self.shard(dkey)?, RECORDS_START);
            let mut runs: Vec<(Range<u64>, Epoch)> = Vec::new();
            for written in self.written(at, epoch, keys).await? {
                done = done.max(written.start);
                while done < written.end {
                    for piece in io.places_below(at, epoch, keys, done, written.end - done).await? {
                        done = piece.range.end;
                        match runs.last_mut() {
                            _ if !is_data(&piece) => {}
                            Some((last, of)) if (last.end, *of) == (piece.range.start, piece.epoch) => {
                                last.end = done
                            }
                            _ => runs.push((piece.range, piece.epoch)),
                        }
                    }
                }
            }
            // Aggregation may join pieces within a record. That one belongs to the run in which it ends.
            let runs = runs.into_iter().map(|(bytes, epoch)| (index(bytes.start)..index(bytes.end), epoch));
            Ok(runs.filter(|(records, _)| !records.is_empty()).collect())
        };
        Ok(Some(RecordMap { record_bytes, runs: self.0.repeat(look).await? }))
    }

    /// Ranges that cover all data of an array, in order. Much of them may be removed by now.
    async fn written(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        keys: (&[u8], &[u8]),
    ) -> Result<Vec<Range<u64>>, DsrError> {
        let (mut ranges, mut anchor) = (Vec::new(), Some(Vec::new()));
        while let Some(from) = anchor {
            let visit = |entry: Enumerated<'_>| {
                if let Enumerated::Extent { low, high, punched: false, .. } = entry {
                    ranges.push(low..high);
                }
            };
            let io = self.0.targets().io();
            anchor =
                io.enumerate(at, epoch, EnumerateKind::Extents, keys, &from, PAGE_EXTENTS, visit).await?;
        }
        ranges.sort_by_key(|range| range.start);
        // One request tells about all that lie near each other.
        ranges.dedup_by(|next, last| {
            let is_near = next.start <= last.end.saturating_add(REQUEST_DATA_BYTES_MAX);
            last.end = if is_near { last.end.max(next.end) } else { last.end };
            is_near
        });
        Ok(ranges)
    }
}
