//! Replaying the log into an arena, whose pages are loaded as the log names them.

use std::{collections::BTreeMap, rc::Rc};

use daos_xstream::{Env, IoBuffer, MediaFile};

use crate::{
    HeapError, PAGE_BYTES,
    arena::Arena,
    inspection::FrameInfo,
    layout::{ArenaHeader, HEADER_OFFSET, Layout},
    paging::{Access, Damage},
    store::StoreError,
    wal::{
        BLOCK, File,
        dirty::DirtyPages,
        frame::{ClaimRecord, FrameHeader, HEADER_BYTES, LogIdentity, apply_payload, claims_in},
        home::{Home, LOST, Table},
        loader::Loader,
        log_file::LogFile,
        mark::UNREADABLE_MAX,
        newest::{Claimed, DroppedFrame},
    },
};

/// What is read of a log at once: little at first, for there may be no more.
const READ_BYTES_MIN: usize = 64 << 10;
const READ_BYTES_MAX: usize = 1 << 20;
/// Beyond the end of the log, this far is looked for frames that should not be there.
const SCAN_BYTES_MIN: u64 = 64 << 20;
/// Bytes of frames whose pages are loaded together.
const WINDOW_BYTES: usize = 2 << 20;

const NO_SENSE: &str = "a frame with a right checksum makes no sense";

/// Makes the arena as long as its header says.
pub(super) fn grow_to_header(arena: &mut Arena, layout: &Layout) -> Result<(), HeapError> {
    let header = *arena.value::<ArenaHeader>(0, HEADER_OFFSET)?;
    match layout.agrees_with(&header) {
        true => arena.grow(layout.bytes_with(header.added_zones)),
        false => Err(HeapError::DamagedTable(HEADER_OFFSET)),
    }
}

/// Reads the log forward.
pub(super) struct LogReader<F> {
    pub log: LogFile<F>,
    /// What was read last, and the position of its first byte.
    window: IoBuffer,
    start: u64,
    /// How much is read next.
    next: usize,
}

impl<F: MediaFile> LogReader<F> {
    pub fn new(log: LogFile<F>, start: u64) -> Self {
        Self { log, window: IoBuffer::zeroed(0), start, next: READ_BYTES_MIN }
    }

    /// `length` bytes at `position`. Both are in whole blocks.
    async fn get(&mut self, position: u64, length: u64) -> Result<&[u8], StoreError> {
        let length = length as usize;
        if position < self.start || position + length as u64 > self.start + self.window.len() as u64 {
            // The beginning of a frame may be there already. To read it again costs less than to move it.
            let buffer = self.buffer(self.next.max(length));
            let read = self.log.read(position, buffer).await?;
            self.next = (self.next * 2).min(READ_BYTES_MAX);
            self.window =
                if read.len() < length { self.go_round(position, read, length).await? } else { read };
            self.start = position;
        }
        Ok(&self.window.as_slice()[(position - self.start) as usize..][..length])
    }

    /// The same, also if bytes behind these cannot be read.
    pub async fn get_beside_damage(&mut self, position: u64, length: u64) -> Result<&[u8], StoreError> {
        if self.get(position, length).await.is_err() {
            self.next = BLOCK as usize;
        }
        self.get(position, length).await
    }

    /// Whether the frames from the reader's start up to `end` can be read, and have their checksums.
    pub async fn is_sound(&mut self, identity: &LogIdentity, end: u64) -> bool {
        let mut position = self.start;
        while position < end {
            let header =
                self.get(position, BLOCK).await.ok().and_then(|block| FrameHeader::parse(identity, block));
            let Some(header) = header.filter(|header| header.position == position) else { return false };
            let payload = HEADER_BYTES..HEADER_BYTES + header.payload_bytes as usize;
            let frame = self.get(position, header.frame_bytes()).await;
            if !frame.is_ok_and(|frame| header.matches(identity, &frame[payload])) {
                return false;
            }
            position += header.frame_bytes();
        }
        true
    }

    /// The memory of the window, if that is enough.
    fn buffer(&mut self, bytes: usize) -> IoBuffer {
        let mut buffer = std::mem::replace(&mut self.window, IoBuffer::zeroed(0));
        if buffer.capacity() < bytes {
            return IoBuffer::for_overwrite(bytes);
        }
        buffer.set_len(bytes);
        buffer
    }

    /// A frame that goes over the end of the file, of which `head` was read.
    async fn go_round(&self, position: u64, head: IoBuffer, length: usize) -> Result<IoBuffer, StoreError> {
        let rest = IoBuffer::for_overwrite(length - head.len());
        let tail = self.log.read(position + head.len() as u64, rest).await?;
        let mut whole = IoBuffer::for_overwrite(length);
        let (first, second) = whole.as_mut_slice().split_at_mut(head.len());
        first.copy_from_slice(head.as_slice());
        second.copy_from_slice(tail.as_slice());
        Ok(whole)
    }
}

/// The replay of a log into an arena.
pub(super) struct Replay<'a, E: Env> {
    pub home: &'a Rc<Home<E>>,
    pub arena: &'a mut Arena,
    pub layout: Layout,
    pub dirty: DirtyPages,
    /// The blocks of the page table in which pages were marked as lost.
    pub lost: BTreeMap<u64, Rc<Table>>,
    pub reader: LogReader<File<E>>,
    pub identity: LogIdentity,
    pub path: String,
    /// Where the next frame is expected, and its number.
    pub position: u64,
    pub sequence: u64,
    pub generation: u64,
    /// Where the log ended when it was opened last, or later, and the generation that has written from there on.
    pub opened: (u64, u64),
    /// One round of the log.
    pub limit: u64,
    /// Where applied frames are told of, if anybody asks.
    pub frames: Option<Vec<FrameInfo>>,
    /// The header of the last frame that is not empty.
    pub last: Option<FrameHeader>,
    /// Why the next frame cannot be read, if the device has failed there.
    pub unreadable: Option<StoreError>,
    pub env: &'a E,
    pub directory: &'a str,
    /// Frames before this position were durable with their claims.
    pub promised: u64,
    /// The blocks of the last frame whose claims were checked.
    pub claimed: Option<Claimed<E>>,
    /// The next frame is whole, but lacks its blocks.
    pub lacks_blocks: bool,
    /// The next frame, if it has a header and is left out.
    pub dropped: Option<DroppedFrame>,
    /// A part of the next frame lies at the end of the log.
    pub has_remnant: bool,
}

/// Frames that were read, and are not applied yet.
#[derive(Default)]
struct Window {
    payloads: Vec<u8>,
    transactions: u32,
    /// The pages that they change.
    pages: Vec<u64>,
}

impl<E: Env> Replay<'_, E> {
    /// Applies the whole log. Frames that are damaged here are taken from replicas.
    pub async fn run_to_end(&mut self, promise_may_be_lost: bool) -> Result<(), StoreError> {
        let (env, promised) = (self.env, self.promised);
        let mut repaired = None;
        loop {
            self.run().await?;
            let mut end = self.unreadable.clone().map_or(Ok(()), Err);
            if end.is_ok() {
                end = self.check_remnant(promise_may_be_lost).await;
            }
            if end.is_ok() {
                end = self.check_end(promised).await;
            }
            // A replica that lacks writes may not answer, and cannot have the newest frame alone.
            let log = self.reader.log.clone();
            if !log.is_replicated()
                || self.lacks_blocks
                || end.is_ok() && !log.are_replicas_in_sync()
                || !Box::pin(self.repair(env)).await
            {
                return end;
            }
            if repaired.replace(self.position) == Some(self.position) {
                return Err(self.damaged("a frame is damaged, and the device does not take its repair"));
            }
            (self.reader, self.unreadable, self.dropped) = (LogReader::new(log, self.position), None, None);
        }
    }

    /// The header in `block`, if it is that of the next frame.
    pub fn next_header(&self, block: &[u8]) -> Option<FrameHeader> {
        FrameHeader::parse(&self.identity, block).filter(|header| {
            header.position == self.position
                && header.sequence == self.sequence
                && header.generation >= self.generation_at(self.position)
                && header.frame_bytes() <= self.limit - self.position
        })
    }

    /// The header of the next frame, which the reader then has in memory.
    async fn read_header(&mut self) -> Result<Option<FrameHeader>, StoreError> {
        let block = self.reader.get_beside_damage(self.position, BLOCK).await?;
        let first: [u8; HEADER_BYTES] = *block.first_chunk().expect("a block");
        let Some(header) = self.next_header(&first) else { return Ok(None) };
        self.reader.get_beside_damage(self.position, header.frame_bytes()).await.map(|_| Some(header))
    }

    /// Applies frames until there is none where the next one belongs.
    async fn run(&mut self) -> Result<(), StoreError> {
        let mut window = Window::default();
        loop {
            let is_full = self.read_frames(&mut window).await?;
            self.apply(&mut window).await?;
            if !is_full {
                return Ok(());
            }
        }
    }

    /// Loads the pages of a window, and changes them.
    async fn apply(&mut self, window: &mut Window) -> Result<(), StoreError> {
        let (arena, dirty, layout) = (&mut *self.arena, &mut self.dirty, self.layout);
        let residency = arena.residency().expect("a heap with a log is paged").clone();
        // A zone that this window adds was never written: its pages need no read.
        let added = arena.len();
        window.pages.retain(|page| *page < added / PAGE_BYTES);
        window.pages.sort_unstable();
        window.pages.dedup();
        let fill = |page, bytes: &[u8]| arena.fill(page, bytes);
        let loader = Loader { home: self.home, residency: &residency, fill: &fill, access: Access::Attempt };
        loader.load(&window.pages).await;
        for &page in window.pages.iter().filter(|page| !residency.is_resident(**page)) {
            // The page lacks these changes for ever, so it must never be taken for whole. A replica, or a device that recovers, can still have them.
            let (home, table) = (self.home.geometry.home_of(page), self.home.table(page).await);
            if self.home.series.locate(0).0.is_replicated()
                || residency.damage_of(page) != Some(Damage::Corrupt)
            {
                return Err(self.home.damaged(
                    home,
                    format!("page {page}, which the log changes, is damaged or cannot be read"),
                ));
            }
            table.checksum(page).set(LOST);
            self.lost.insert(table.block, table);
        }
        let applied = apply_payload(window.transactions, &window.payloads, |mut offset, mut bytes| {
            if offset + bytes.len() as u64 > arena.len() {
                grow_to_header(arena, &layout).ok()?;
            }
            while !bytes.is_empty() {
                let (part, rest) =
                    bytes.split_at(bytes.len().min((PAGE_BYTES - offset % PAGE_BYTES) as usize));
                if (added..arena.len()).contains(&offset) {
                    arena.claim(offset - offset % PAGE_BYTES, PAGE_BYTES);
                }
                match arena.bytes_mut(HEADER_OFFSET, offset, part.len() as u64) {
                    Err(HeapError::DamagedPage(_)) => {}
                    place => {
                        place.ok()?.copy_from_slice(part);
                        dirty.mark(offset, part.len() as u64);
                    }
                }
                (offset, bytes) = (offset + part.len() as u64, rest);
            }
            Some(())
        });
        window.payloads.clear();
        window.pages.clear();
        window.transactions = 0;
        applied.ok_or_else(|| self.damaged(NO_SENSE))
    }

    /// Reads frames into a window. Returns whether more may follow.
    async fn read_frames(&mut self, window: &mut Window) -> Result<bool, StoreError> {
        while self.position + BLOCK <= self.limit {
            if window.payloads.len() >= WINDOW_BYTES {
                return Ok(true);
            }
            let header = self.read_header().await.unwrap_or_else(|error| {
                self.unreadable = Some(error);
                None
            });
            let Some(header) = header else { break };
            let frame = self.reader.get(self.position, header.frame_bytes()).await?;
            let payload = &frame[HEADER_BYTES..][..header.payload_bytes as usize].to_vec();
            if !header.matches(&self.identity, payload) {
                self.dropped = Some(DroppedFrame::new(&header, &[]));
                break;
            }
            let claims = claims_in(header.transactions, payload).ok_or_else(|| self.damaged(NO_SENSE))?;
            // The frame before was durable with its claims, and their blocks may have other owners by now.
            self.claimed = None;
            if !claims.is_empty() && !Box::pin(self.has_blocks(&header, &claims)).await? {
                self.lacks_blocks = true;
                self.dropped = Some(DroppedFrame::new(&header, &claims));
                break;
            }
            let parsed = apply_payload(header.transactions, payload, |offset, bytes| {
                window.pages.extend(offset / PAGE_BYTES..(offset + bytes.len() as u64).div_ceil(PAGE_BYTES));
                Some(())
            });
            window.payloads.extend_from_slice(payload);
            parsed.ok_or_else(|| self.damaged(NO_SENSE))?;
            window.transactions += header.transactions;
            if let Some(frames) = &mut self.frames {
                frames.push(FrameInfo {
                    position: header.position,
                    sequence: header.sequence,
                    generation: header.generation,
                    transactions: header.transactions,
                    payload_bytes: header.payload_bytes,
                });
            }
            self.position += header.frame_bytes();
            self.sequence += 1;
            self.generation = header.generation;
            self.last = Some(header).filter(|header| header.payload_bytes > 0).or(self.last);
        }
        Ok(false)
    }

    /// Whether the claims of the next frame, which is whole, had reached media. Any later frame proves that.
    async fn has_blocks(&mut self, header: &FrameHeader, claims: &[ClaimRecord]) -> Result<bool, StoreError> {
        let end = header.position + header.frame_bytes();
        if header.position < self.promised {
            return Ok(true);
        }
        let next = self.reader.get_beside_damage(end, BLOCK).await.ok();
        let next = next.and_then(|block| FrameHeader::parse(&self.identity, block));
        if next.is_some_and(|next| next.position == end && next.generation >= header.generation) {
            return Ok(true);
        }
        let found =
            Claimed::read(self.env, (self.directory, self.identity), claims, self.frames.is_none()).await;
        if !matches!(found, Ok(Some(_))) && matches!(self.check_end(0).await, Err(StoreError::Damaged { .. }))
        {
            return Ok(true);
        }
        self.claimed = found?;
        Ok(self.claimed.is_some())
    }

    /// The least generation of a frame at `position`. Where the log ended when it was opened, a frame may lie that a crash had
    /// torn: what is written there later could make it whole.
    fn generation_at(&self, position: u64) -> u64 {
        let (end, generation) = self.opened;
        if position >= end { self.generation.max(generation) } else { self.generation }
    }

    /// Notes whether a frame begins here that is not whole. A crash leaves one; but where a super-block is damaged that may have vouched for
    /// it, that cannot be told from the loss of what was durable.
    async fn check_remnant(&mut self, promise_may_be_lost: bool) -> Result<(), StoreError> {
        self.has_remnant = false;
        if self.position + BLOCK > self.limit {
            return Ok(());
        }
        let generation = self.generation_at(self.position);
        let block = self.reader.get_beside_damage(self.position, BLOCK).await?;
        // One that was whole and left out is none that a super-block vouches for.
        let left_out =
            FrameHeader::parse(&self.identity, block).is_some_and(|header| header.generation < generation);
        self.has_remnant =
            !left_out && FrameHeader::is_remnant(&self.identity, block, self.position, self.sequence);
        if self.has_remnant && promise_may_be_lost {
            return Err(self
                .damaged("the last frame is not whole, and a super-block is damaged that may vouch for it"));
        }
        Ok(())
    }

    /// Whether the log may end here. A crash damages the newest frame only, because it is the only one on its way. So a
    /// frame beyond, or a promise that the log reaches further, means that media lost something.
    async fn check_end(&mut self, valid_position: u64) -> Result<(), StoreError> {
        if self.position < valid_position {
            return Err(
                self.damaged(&format!("a frame is damaged, and the log was durable up to {valid_position}"))
            );
        }
        let scan = SCAN_BYTES_MIN.max((self.limit - self.position) / 4);
        let end = self.limit.min(self.position + scan);
        let mut position = self.position;
        // Otherwise one bad sector in the unused part of each replica's log would keep them all from opening.
        let mut tolerated = if self.reader.log.is_replicated() { UNREADABLE_MAX } else { 0 };
        while position + BLOCK <= end {
            let place = self.reader.log.place(position);
            let block = match self.reader.get_beside_damage(position, BLOCK).await {
                Err(_) if tolerated > 0 => {
                    tolerated -= 1;
                    &[]
                }
                block => block?,
            };
            // An unreadable block could hide that this frame was acknowledged.
            if position == self.position
                && FrameHeader::is_remnant(&self.identity, block, position, self.sequence)
            {
                tolerated = 0;
            }
            if let Some(header) = FrameHeader::parse(&self.identity, block)
                && self.reader.log.place(header.position) == place
                && header.position > self.position
            {
                let beyond = header.position;
                return Err(self.damaged(&format!("a frame is damaged, and a later one exists at {beyond}")));
            }
            position += BLOCK;
        }
        Ok(())
    }

    fn damaged(&self, what: &str) -> StoreError {
        let offset = self.reader.log.place(self.position);
        StoreError::Damaged { file: self.path.clone(), offset, what: what.to_owned() }
    }
}
