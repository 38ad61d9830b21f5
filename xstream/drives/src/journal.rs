//! The file table on the drives: a snapshot, and frames of records behind it.
//!
//! # Invariants
//!
//! * A change is acknowledged when every drive in use has it.
//! * A snapshot goes to the area of a drive that does not hold its newest table.
//! * The commit mark of a drive names a position that was durable on all drives. A table that ends before it is damaged, not torn.
//! * A position has one content. A frame that some drive had no room for is written again before any other.

use std::{cell::Cell, collections::BTreeMap, rc::Rc};

use daos_xstream::{BLOCK_BYTES, Durability, Env, IoBuffer, MediaError, join_all};

use crate::{
    BLOCK, Device, LABEL_BYTES, Label,
    frame::{self, Position},
    ports::Ports,
    set::each,
    witness::Witness,
};

const MARK_OFFSET: u64 = LABEL_BYTES as u64;
/// The frames behind a snapshot take so many bytes, or as many as the snapshot, before the next one is written.
const LOG_BYTES_MIN: u64 = 1 << 20;
/// In a damaged table, frames are looked for beyond so many blocks that are none.
const SKIPPED_BLOCKS_MAX: u32 = 256;

/// What one drive has of the table.
#[derive(Default)]
pub struct Stored {
    /// The default: it has none.
    pub position: Position,
    pub records: Vec<u8>,
    pub area: u64,
    pub mark: Position,
    /// The newest position that the drive has had: that of its table, its commit mark, or a frame beyond damage.
    pub reached: Position,
}

/// Reads the newest table of a drive, as far as it is sound. `None`: reads fail, and no commit mark says what that hides.
pub async fn read(device: &dyn Device, label: &Label) -> Option<Stored> {
    let has_failed = Cell::new(false);
    let bytes_at = async |offset: u64, length: u64| {
        let (bytes, read) = device.read(offset, IoBuffer::for_overwrite(length as usize)).await;
        read.inspect_err(|_| has_failed.set(true)).ok().map(|()| bytes)
    };
    let frame_at = async |offset: u64, room: u64| {
        let first = bytes_at(offset, BLOCK).await?;
        let length = Some(frame::bytes_for(frame::header(label.drive, first.as_slice())?.1))
            .filter(|length| *length <= room)?;
        let whole = if length == BLOCK { first } else { bytes_at(offset, length).await? };
        frame::decode(label.drive, whole.as_slice()).map(|(position, payload)| (position, payload.to_vec()))
    };
    let mark = frame_at(MARK_OFFSET, BLOCK).await.unwrap_or_default().0;
    let mut stored = Stored { mark, ..Stored::default() };
    for area in 0..2 {
        let (position, records) =
            frame_at(label.area_offset(area), label.area_bytes()).await.unwrap_or_default();
        if position > stored.position {
            stored = Stored { position, records, area, ..stored };
        }
    }
    let mut end = frame::bytes_for(stored.records.len());
    while let Some((position, records)) =
        frame_at(label.area_offset(stored.area) + end, label.area_bytes() - end).await
        && position == stored.position.next()
    {
        end += frame::bytes_for(records.len());
        stored.position = position;
        stored.records.extend(records);
    }
    stored.reached = stored.position.max(mark);
    // A crash may have come between the last frame and its mark, which another drive has.
    for area in (0..2).filter(|_| stored.position < mark) {
        let (mut at, mut skipped) = (0, 0);
        while at < label.area_bytes() && skipped < SKIPPED_BLOCKS_MAX {
            match frame_at(label.area_offset(area) + at, label.area_bytes() - at).await {
                Some((position, payload)) => {
                    stored.reached = stored.reached.max(position);
                    at += frame::bytes_for(payload.len());
                }
                None => (at, skipped) = (at + BLOCK, skipped + 1),
            }
        }
    }
    (!has_failed.get() || mark != Position::default()).then_some(stored)
}

/// What follows if a drive has no room for a frame, as a sparse file on a full disk.
#[derive(Clone, Copy, PartialEq)]
enum IfFull {
    FailDrive,
    Abandon,
}

/// Writes the table.
pub struct Journal<E: Env> {
    ports: Rc<Ports<E>>,
    witness: Rc<Witness<E>>,
    position: Position,
    /// The drives that have this generation, one bit each.
    drives: u64,
    /// The area with the newest table of each drive.
    areas: BTreeMap<u8, u64>,
    /// Where the next frame begins within an area, and where frames have to end.
    end: u64,
    limit: u64,
    /// The payload of the present position, until all drives have it.
    unfinished: Option<Vec<u8>>,
}

impl<E: Env> Journal<E> {
    /// Its first commit begins a generation.
    pub fn new(
        ports: Rc<Ports<E>>,
        witness: Rc<Witness<E>>,
        position: Position,
        areas: BTreeMap<u8, u64>,
    ) -> Self {
        Self { ports, witness, position, drives: 0, areas, end: 0, limit: 0, unfinished: None }
    }

    pub fn generation(&self) -> u64 {
        self.position.generation
    }

    /// The drives that have this generation, one bit each.
    pub fn drives(&self) -> u64 {
        self.drives
    }

    /// Makes records durable. `snapshot` encodes the whole table, with them. After an error no drive is in use.
    /// A durable commit `mark` raises the floors of the witness, in memory.
    /// With such a mark and no records it is a pulse, which may also fail with `Full`. Then the drives stay in use.
    pub async fn commit(
        &mut self,
        records: Vec<u8>,
        mark: Durability,
        snapshot: impl AsyncFn() -> Vec<u8>,
    ) -> Result<(), MediaError> {
        let set = self.ports.set.clone();
        let is_pulse = mark == Durability::Durable && records.is_empty() && self.drives == set.live();
        let if_full = if is_pulse { IfFull::Abandon } else { IfFull::FailDrive };
        self.finish(if_full).await?;
        if self.drives != 0 && self.drives == set.live() {
            match self.end + frame::bytes_for(records.len()) <= self.limit {
                true => self.append(records, if_full).await?,
                false => self.restart(snapshot().await, if_full).await?,
            }
        }
        while self.drives != set.live() && set.live() != 0 {
            if let Err(error) = self.begin_generation(&snapshot).await {
                each(set.live())
                    .for_each(|drive| set.fail(drive, format!("the engine's folder has failed: {error}")));
            }
        }
        if set.live() == 0 {
            return set.check(u64::MAX);
        }
        self.write_all(&[], mark, if_full, |_, _| MARK_OFFSET).await?;
        if mark == Durability::Durable {
            let floors =
                each(self.drives & set.live()).map(|drive| (set.drive(drive).label.drive, self.position));
            self.witness.floors.borrow_mut().extend(floors);
        }
        Ok(())
    }

    async fn begin_generation(&mut self, snapshot: &impl AsyncFn() -> Vec<u8>) -> Result<(), MediaError> {
        self.position.generation = self.witness.reserve(self.position.generation).await?;
        self.drives = self.ports.set.live();
        self.restart(snapshot().await, IfFull::FailDrive).await?;
        // If no drive has taken it, the next start has to accept the generation before.
        if self.drives & self.ports.set.live() != 0 { self.witness.confirm().await } else { Ok(()) }
    }

    /// Writes a snapshot to the other area of each drive.
    async fn restart(&mut self, snapshot: Vec<u8>, if_full: IfFull) -> Result<(), MediaError> {
        let bytes = frame::bytes_for(snapshot.len());
        (self.end, self.limit) = (0, bytes + LOG_BYTES_MIN.max(bytes));
        for drive in each(self.drives) {
            *self.areas.entry(drive).or_default() ^= 1;
            let room = self.ports.set.drive(drive).label.area_bytes();
            self.limit = self.limit.min(room);
            if room < bytes {
                self.ports.set.fail(drive, "it is too small for the file table".to_owned());
            }
        }
        self.append(snapshot, if_full).await
    }

    async fn append(&mut self, payload: Vec<u8>, if_full: IfFull) -> Result<(), MediaError> {
        assert!(self.unfinished.is_none(), "the table of a drive would have a gap");
        (self.position, self.unfinished) = (self.position.next(), Some(payload));
        self.finish(if_full).await
    }

    /// Brings all drives to the present position.
    async fn finish(&mut self, if_full: IfFull) -> Result<(), MediaError> {
        let Some(payload) = &self.unfinished else { return Ok(()) };
        self.write_all(payload, Durability::Durable, if_full, |drive, label| {
            label.area_offset(self.areas[&drive]) + self.end
        })
        .await?;
        self.end += frame::bytes_for(payload.len());
        self.unfinished = None;
        Ok(())
    }

    /// Writes a frame of the present position to each drive. One that does not take it is out, unless `if_full` spares it.
    async fn write_all(
        &self,
        payload: &[u8],
        durability: Durability,
        if_full: IfFull,
        offset: impl Fn(u8, &Label) -> u64,
    ) -> Result<(), MediaError> {
        let outcome = Cell::new(Ok(()));
        let write = async |drive: &u8| {
            let label = &self.ports.set.drive(*drive).label;
            let frame = frame::encode(label.drive, self.position, payload);
            let work = async {
                // A volatile commit mark is durable with the next flush, and such a drive seldom gets one.
                let has_fua = !self.ports.device(*drive)?.flushes_durable_writes();
                let durability = if has_fua { Durability::Durable } else { durability };
                match self.ports.write(*drive, offset(*drive, label), frame, durability).await.1 {
                    full @ Err(MediaError::Full(_)) if if_full == IfFull::Abandon => outcome.set(full),
                    written => written?,
                }
                Ok(())
            };
            self.ports.demand(*drive, work).await;
        };
        // Each drive gets a frame of its own. So a large snapshot goes to few at once.
        let at_once = (64 << 20) / payload.len().max(BLOCK_BYTES) + 1;
        for some in each(self.drives).collect::<Vec<_>>().chunks(at_once) {
            join_all(some.iter().map(&write)).await;
        }
        outcome.into_inner()
    }
}
