//! The loop of a resync: file by file and range by range, while the files change.

use std::{ops::Range, time::Duration};

use daos_dsm_target::{is_block_tier, is_heap, is_log};
use daos_xstream::{
    BLOCK_BYTES, Bug, Clock, Defect, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, Spawn, both,
    is_zero, join_all,
};

use super::{
    budget,
    differences::{Differences, LATE_COMPARISON},
    pace::Stride,
    progress::{Plan, end_of_data},
};
use crate::{
    primary::{sender::Inner, session::Session},
    records::{
        doubts::{Doubts, PIECE_BYTES},
        part::Part,
    },
    secondary::undo::is_undo,
    wire::Step,
};

/// A resync ends without verifying what it has copied over older bytes.
pub const UNPROVEN_RESYNC: Defect = Defect::Named("unproven-resync");

/// How often it is looked whether the engine is in.
const LEASE_LOOK: Duration = Duration::from_millis(20);

/// Who waits for a file to be equal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Haste {
    /// Nobody: applications come first.
    GivesWay,
    /// The pool that is being opened.
    Urgent,
}

/// Brings what is on the media here already.
pub fn bring(offset: u64, length: u64) -> Step {
    Step::Write { offset, length, durable: false, is_change: false }
}

/// The transfer of one file.
struct FileTransfer<'a, E: Env> {
    session: &'a Session<E>,
    plan: &'a Plan,
    haste: Haste,
    path: &'a str,
    size: u64,
    /// The secondary has just made the file, so it reads as zeros there.
    is_new: bool,
    /// The secondary has all acknowledged writes: this is a reconciliation.
    is_complete: bool,
    /// The ranges to compare. They ascend.
    wanted: Vec<Range<u64>>,
}

impl<E: Env> FileTransfer<'_, E> {
    /// The first wanted byte from `offset` on, or the end of the file.
    fn next_wanted(&self, offset: u64) -> u64 {
        let next = self.wanted.get(self.wanted.partition_point(|range| range.end <= offset));
        next.map_or(self.size, |range| range.start.max(offset))
    }

    fn is_wanted(&self, offset: u64) -> bool {
        offset < self.size && self.next_wanted(offset) == offset
    }
}

impl<E: Env> Inner<E> {
    /// Sends the secondary whatever it may lack: what is in the `plan`, and what changes ahead of the cursor. The last step is its stamp.
    pub async fn transfer_all(&self, session: &Session<E>, plan: &Plan) -> Result<(), MediaError> {
        let regions = plan.doubts.clone().and(self.dirty.regions().clone());
        let (bytes, in_doubt) = self.bytes(&regions).await?;
        tracing::info!(vpool = %self.vpool, holder = ?session.place(), bytes, in_doubt, "a resync begins");
        self.resync.begin(bytes, in_doubt);
        let (cursor, mut last) = (&self.resync.cursor, String::new());
        loop {
            // A file that is being made is there before the listing, or after the cursor has moved.
            let lock = cursor.lock(Part::all(&self.vpool.folder())).await;
            let next = self.file_after(&last).await?;
            let follows = Step::Follows { next: next.clone() };
            session.copy(last.clone(), follows, None).await?;
            let Some(next) = next else {
                cursor.finish();
                let stamp = Step::Whole { life: self.dirty.term_id(), doubts: Doubts::default() };
                return session.copy(String::new(), stamp, None).await.map(drop);
            };
            // What is made before it from now on is made at the secondary, too.
            cursor.advance(&next, false);
            drop(lock);
            match self.transfer_file(session, &next, plan, Haste::GivesWay).await {
                // It was removed meanwhile, here and there.
                Err(MediaError::NotFound(_)) => {}
                result => result?,
            }
            last = next;
        }
    }

    /// All files of the vpool.
    pub async fn files(&self) -> Result<Vec<String>, MediaError> {
        let mut files: Vec<String> = Vec::new();
        while let Some(next) = self.file_after(files.last().map_or("", |last| last)).await? {
            files.push(next);
        }
        Ok(files)
    }

    /// Bytes of all files of the vpool, and how many of them are in `doubts`.
    async fn bytes(&self, doubts: &Doubts) -> Result<(u64, u64), MediaError> {
        let (mut bytes, mut in_doubt) = (0, 0);
        for path in self.files().await? {
            let size = self.size_of(&path).await?;
            bytes += size;
            in_doubt += doubts.ranges(&path, size).iter().map(|range| range.end - range.start).sum::<u64>();
        }
        Ok((bytes, in_doubt))
    }

    /// Bytes of a file. One that was removed has none.
    pub async fn size_of(&self, path: &str) -> Result<u64, MediaError> {
        match self.endpoint.env().media().open(path, OpenOptions::default()).await {
            Err(MediaError::NotFound(_)) => Ok(0),
            file => Ok(file?.size()),
        }
    }

    /// The first file of the vpool whose path is greater.
    async fn file_after(&self, last: &str) -> Result<Option<String>, MediaError> {
        let folder = self.vpool.folder();
        let names = self.endpoint.env().media().list(&folder).await?;
        Ok(names
            .into_iter()
            .map(|name| format!("{folder}/{name}"))
            .find(|path| path.as_str() > last && !is_undo(path)))
    }

    /// Makes a file of the secondary equal, where it is in the `plan` or has changed ahead of the cursor.
    pub async fn transfer_file(
        &self,
        session: &Session<E>,
        path: &str,
        plan: &Plan,
        haste: Haste,
    ) -> Result<(), MediaError> {
        let (env, transfer) = (self.endpoint.env(), self.begin_file(session, path, plan, haste).await?);
        let FileTransfer { size, is_new, is_complete, .. } = transfer;
        let (is_wanted, is_paused) = (|start: &u64| transfer.is_wanted(*start), || self.is_paused(plan));
        // A pool that is being opened has verified its heap by itself.
        let verifies = !is_new && haste == Haste::GivesWay;
        let differences =
            (verifies && is_complete && !env.has_defect(LATE_COMPARISON)).then(Differences::default);
        if verifies && differences.is_none() {
            // What is corrupt here must not cover what the secondary has.
            self.verify_blocks((path, size), false, is_wanted, is_paused).await?;
        }
        self.transfer_ranges(&transfer, differences.as_ref()).await?;
        if let Some(found) = differences {
            self.send_differences(session, (path, size), found).await?;
        }
        let may_replace = (is_new || plan.is_full) && self.replica_count() > 1;
        let has_undo = !is_new && !is_complete && !env.has_defect(UNPROVEN_RESYNC);
        if haste == Haste::GivesWay && (may_replace || has_undo || is_log(path)) {
            // A block may have become corrupt just before it was copied, and the replica or undo log that has it may go once this secondary is
            // in sync (seed 14250).
            self.resync.cursor.advance_beyond(path);
            let is_unproven = |start: &u64| is_wanted(start) || plan.unproven.has(path, *start);
            self.verify_blocks((path, size), has_undo, is_unproven, is_paused).await?;
        }
        session.copy(path.to_owned(), Step::Flush, None).await.map(drop)
    }

    /// Gives the secondary a file of the right size, moves the cursor to it, and finds the ranges to compare.
    async fn begin_file<'a>(
        &self,
        session: &'a Session<E>,
        path: &'a str,
        plan: &'a Plan,
        haste: Haste,
    ) -> Result<FileTransfer<'a, E>, MediaError> {
        let (media, cursor) = (self.endpoint.env().media(), &self.resync.cursor);
        let lock = cursor.lock(Part::all(path)).await;
        let size = media.open(path, OpenOptions::default()).await?.size();
        let is_new = session.copy(path.to_owned(), Step::Fill { bytes: size }, None).await?;
        let missed = if cursor.has_passed(path) { Doubts::default() } else { self.dirty.regions().clone() };
        cursor.advance(path, true);
        drop(lock);
        let file = media.open(path, OpenOptions::default()).await?;
        // What is written into a hole from now on goes to the secondary, too.
        let wanted = match is_new {
            true => std::iter::once(0..end_of_data(&file)).collect(),
            false => missed.and(plan.doubts.clone()).ranges(path, size),
        };
        self.record_progress((session, plan), (path, &file), (&wanted, 0)).await?;
        let is_complete = self.link.state().is_complete();
        Ok(FileTransfer { session, plan, haste, path, size, is_new, is_complete, wanted })
    }

    /// A secondary that only catches up goes on during a pause: otherwise each restart would leave data in one place.
    fn is_paused(&self, plan: &Plan) -> bool {
        self.resync.pace.is_stopped() && plan.is_full
    }

    /// Goes through the wanted ranges of a file. With `differences` it only collects the blocks that differ.
    async fn transfer_ranges(
        &self,
        transfer: &FileTransfer<'_, E>,
        differences: Option<&Differences>,
    ) -> Result<(), MediaError> {
        let (env, &FileTransfer { session, plan, path, size, .. }) = (self.endpoint.env(), transfer);
        let open = async || env.media().open(path, OpenOptions::default()).await;
        let (mut file, mut offset, mut worked) = (open().await?, 0, Duration::ZERO);
        while offset < size {
            if self.is_paused(plan) {
                // Its pool may be destroyed meanwhile.
                drop(file);
                self.resync.pace.started().await;
                file = open().await?;
            }
            let mut end =
                size.min((offset + 1).next_multiple_of(PIECE_BYTES)).max(transfer.next_wanted(offset));
            if transfer.is_wanted(offset) && !(transfer.is_new && file.is_hole(offset..end)) {
                let stride = match transfer.haste {
                    Haste::GivesWay => self.resync.pace.stride(&self.endpoint, worked).await,
                    Haste::Urgent => Stride::IDLE,
                };
                (end, worked) =
                    self.transfer_stride(transfer, &file, offset..end, stride, differences).await?;
            }
            self.resync.note_copied(end - offset);
            offset = end;
            self.record_progress((session, plan), (path, &file), (&transfer.wanted, offset)).await?;
            if env.scheduler().should_yield() {
                env.scheduler().yield_now().await;
            }
        }
        // Here, too: what was compared may not have been on media yet. But a flush is a change, and would wait for an urgent transfer.
        if transfer.haste == Haste::GivesWay {
            file.flush().await?;
        }
        Ok(())
    }

    /// Transfers the slices of one stride at once, under one range lock. The first begins with `piece`. Returns where the last ends, and how
    /// long the work took.
    async fn transfer_stride(
        &self,
        transfer: &FileTransfer<'_, E>,
        file: &impl MediaFile,
        piece: Range<u64>,
        stride: Stride,
        differences: Option<&Differences>,
    ) -> Result<(u64, Duration), MediaError> {
        let &FileTransfer { session, path, size, is_new, is_complete, .. } = transfer;
        let (env, clock, start) = (self.endpoint.env(), self.endpoint.env().clock(), piece.start);
        let slice_at = |start: u64| {
            transfer.is_wanted(start).then(|| start..size.min((start + 1).next_multiple_of(stride.bytes)))
        };
        let slices = std::iter::successors(slice_at(start), |slice| slice_at(slice.end)).take(stride.count);
        let end = slices.clone().last().map_or(piece.end, |last| last.end);
        if let Some(time) =
            self.resync.pace.time_for(end - start).filter(|_| !is_complete && !file.is_hole(start..end))
        {
            let here = budget::book(env, file.drive_at(start), time);
            let (here, there) = both(here, session.book(path, start, time)).await;
            clock.sleep_until(clock.now() + here.max(there)).await;
        }
        let _lock = self.resync.cursor.lock(Part { path: path.to_owned(), bytes: start..end }).await;
        let begun = clock.now();
        let transferred = join_all(slices.map(async |slice| match differences {
            Some(found) => self.find_differences(session, (path, file), slice, found).await,
            None => self.transfer_piece(session, path, file, slice, (is_new, stride.is_durable)).await,
        }));
        transferred.await.into_iter().collect::<Result<(), _>>()?;
        Ok((end, clock.now().since(begun)))
    }

    /// How many other replicas can be asked for these files.
    fn replica_count(&self) -> usize {
        self.senders().map_or(0, |senders| senders.iter().map(|sender| sender.replica_count()).sum())
    }

    /// Has the store read the wanted blocks, if this is a file of a block tier or a heap. What is corrupt here is repaired from another replica, and
    /// sent to all. A corrupt log gets a checkpoint instead. If that fails, so does the resync. If it `compares`, the secondaries have to show the
    /// very bytes that were verified.
    pub async fn verify_blocks(
        &self,
        (path, size): (&str, u64),
        compares: bool,
        is_wanted: impl Fn(&u64) -> bool,
        is_paused: impl Fn() -> bool,
    ) -> Result<(), MediaError> {
        let env = self.endpoint.env();
        let wanted = |bytes: Range<u64>| {
            (bytes.start / PIECE_BYTES..bytes.end.div_ceil(PIECE_BYTES))
                .any(|piece| is_wanted(&(piece * PIECE_BYTES)))
        };
        let rest = async |worked| {
            if is_paused() {
                self.resync.pace.started().await;
            }
            self.resync.pace.rest_from_verifying(&self.endpoint, worked).await;
        };
        if let Some(target) = self.target()
            && (is_block_tier(path) && !env.planted(Bug::SpreadDecay)
                || is_heap(path) && !env.planted(Bug::SpreadPage)
                || is_log(path) && !env.planted(Bug::SpreadLog))
            && wanted(0..size)
        {
            // The store is open while the primary serves. One that closes must not go on unmended.
            while target.check_lease().is_err()
                || !target.mend_file((path, size), compares, &wanted, &rest).await?
            {
                env.clock().sleep_until(env.clock().now() + LEASE_LOOK).await;
            }
        }
        Ok(())
    }

    /// Sends bytes of a file unless the secondary has them. The caller has locked their range.
    pub async fn transfer_piece(
        &self,
        session: &Session<E>,
        path: &str,
        file: &impl MediaFile,
        bytes: Range<u64>,
        (is_new, durable): (bool, bool),
    ) -> Result<(), MediaError> {
        let (offset, length) = (bytes.start, bytes.end - bytes.start);
        if is_new && file.is_hole(bytes.clone()) {
            return Ok(());
        }
        let (piece, read) = file.read(offset, IoBuffer::for_overwrite(length as usize)).await;
        if let Err(error) = read {
            tracing::error!(path, offset, %error, "what can be read of this is copied; check the device");
            for offset in bytes.clone().step_by(BLOCK_BYTES) {
                match file.read(offset, IoBuffer::for_overwrite(BLOCK_BYTES)).await {
                    (block, Ok(())) => {
                        session.copy(path.to_owned(), bring(offset, BLOCK_BYTES as u64), Some(block)).await?;
                    }
                    // The whole drive is gone. A replica that is made from nothing must not count as complete.
                    (_, Err(error @ MediaError::Lost(_))) => return Err(error),
                    (_, Err(_)) => {}
                }
            }
            return Ok(());
        }
        let is_there = match is_new {
            true => is_zero(piece.as_slice()),
            false => self.is_at_copy(session, path, offset, &piece).await?,
        };
        if !is_there {
            session
                .copy(path.to_owned(), Step::Write { offset, length, durable, is_change: false }, Some(piece))
                .await?;
        }
        Ok(())
    }
}
