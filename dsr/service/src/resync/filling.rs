//! Making a copy equal, while the storage changes.

use std::{ops::Range, time::Duration};

use daos_dsm_service::{is_block_tier, is_heap, is_log};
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
    primary::{line::Part, sender::Inner, session::Session},
    records::doubts::{Doubts, PIECE_BYTES},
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

impl<E: Env> Inner<E> {
    /// Brings the copy whatever it may lack: what is in the `plan`, and what changes from now on.
    pub async fn fill(&self, session: &Session<E>, plan: &Plan) -> Result<(), MediaError> {
        let (bytes, in_doubt) =
            self.bytes(&plan.doubts.clone().and(self.doubts.clone().into_inner())).await?;
        tracing::info!(vpool = %self.vpool, holder = ?session.place(), bytes, in_doubt, "a resync begins");
        self.copied.set((0, bytes));
        self.bytes_in_doubt.set(in_doubt);
        let mut last = String::new();
        loop {
            // A file that is being made is there before anybody looks, or after all have been copied.
            let closed = self.line.close(Part::all(&self.vpool.folder())).await;
            let next = self.file_after(&last).await?;
            let follows = Step::Follows { next: next.clone() };
            session.copy(last.clone(), follows, None).await?;
            let Some(next) = next else {
                self.line.end();
                let whole = Step::Whole { life: self.life.get(), doubts: Doubts::default() };
                return session.copy(String::new(), whole, None).await.map(drop);
            };
            // What is made before it from now on is made at the copy, too.
            self.line.advance(&next, false);
            drop(closed);
            match self.fill_file(session, &next, plan, Haste::GivesWay).await {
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

    /// Makes a file of the copy equal, where it is in the `plan` or has changed without the copy.
    pub async fn fill_file(
        &self,
        session: &Session<E>,
        path: &str,
        plan: &Plan,
        haste: Haste,
    ) -> Result<(), MediaError> {
        let closed = self.line.close(Part::all(path)).await;
        let open = async || self.endpoint.env().media().open(path, OpenOptions::default()).await;
        let size = open().await?.size();
        let is_new = session.copy(path.to_owned(), Step::Fill { bytes: size }, None).await?;
        let missed =
            if self.line.has_passed(path) { Doubts::default() } else { self.doubts.borrow().clone() };
        self.line.advance(path, true);
        drop(closed);
        let (clock, scheduler) = (self.endpoint.env().clock(), self.endpoint.env().scheduler());
        let mut file = open().await?;
        // What is written into a hole from now on goes to the copy, too.
        let wanted = match is_new {
            true => std::iter::once(0..end_of_data(&file)).collect(),
            false => missed.and(plan.doubts.clone()).ranges(path, size),
        };
        let next_wanted = |offset: u64| {
            wanted
                .get(wanted.partition_point(|range| range.end <= offset))
                .map_or(size, |range| range.start.max(offset))
        };
        let is_in_doubt = |start: &u64| *start < size && next_wanted(*start) == *start;
        self.record_progress((session, plan), (path, &file), (&wanted, 0)).await?;
        drop(file);
        // A copy that only catches up goes on: otherwise each restart would leave data in one place.
        let is_stopped = || self.pace.is_stopped() && plan.is_full;
        // A pool that is being opened has verified its heap by itself.
        let verifies = !is_new && haste == Haste::GivesWay;
        let is_whole = self.whole_in.get() == Some(session.number);
        let differences = (verifies && is_whole && !self.endpoint.env().has_defect(LATE_COMPARISON))
            .then(Differences::default);
        if verifies && differences.is_none() {
            // What has decayed here must not cover what the copy has.
            self.mend_blocks((path, size), false, is_in_doubt, is_stopped).await?;
        }
        file = open().await?;
        let (mut offset, mut worked) = (0, Duration::ZERO);
        while offset < size {
            if is_stopped() {
                // Its pool may be destroyed meanwhile.
                drop(file);
                self.pace.started().await;
                file = open().await?;
            }
            let mut end = size.min((offset + 1).next_multiple_of(PIECE_BYTES)).max(next_wanted(offset));
            if is_in_doubt(&offset) && !(is_new && file.is_hole(offset..end)) {
                let stride = match haste {
                    Haste::GivesWay => self.pace.stride(&self.endpoint, worked).await,
                    Haste::Urgent => Stride::IDLE,
                };
                let slice_at = |start: u64| {
                    is_in_doubt(&start).then(|| start..size.min((start + 1).next_multiple_of(stride.bytes)))
                };
                let pieces =
                    std::iter::successors(slice_at(offset), |slice| slice_at(slice.end)).take(stride.count);
                end = pieces.clone().last().map_or(end, |last| last.end);
                if let Some(time) =
                    self.pace.time_for(end - offset).filter(|_| !is_whole && !file.is_hole(offset..end))
                {
                    let here = budget::book(self.endpoint.env(), file.drive_at(offset), time);
                    let (here, there) = both(here, session.book(path, offset, time)).await;
                    clock.sleep_until(clock.now() + here.max(there)).await;
                }
                let _closed = self.line.close(Part { path: path.to_owned(), bytes: offset..end }).await;
                let begun = clock.now();
                let filled = join_all(pieces.map(async |piece| match &differences {
                    Some(found) => self.find_differences(session, (path, &file), piece, found).await,
                    None => self.fill_piece(session, path, &file, piece, (is_new, stride.is_durable)).await,
                }));
                filled.await.into_iter().collect::<Result<(), _>>()?;
                worked = clock.now().since(begun);
            }
            self.copied.update(|(done, all)| (done + end - offset, all));
            offset = end;
            self.record_progress((session, plan), (path, &file), (&wanted, offset)).await?;
            if scheduler.should_yield() {
                scheduler.yield_now().await;
            }
        }
        // Here, too: what was compared may not have been on media yet. But a flush is a change, and would wait for who is urgent.
        if haste == Haste::GivesWay {
            file.flush().await?;
        }
        drop(file);
        if let Some(found) = differences {
            self.send_differences(session, (path, size), found).await?;
        }
        let may_replace = (is_new || plan.is_full) && self.copy_count() > 1;
        let has_undo = !is_new && !is_whole && !self.endpoint.env().has_defect(UNPROVEN_RESYNC);
        if haste == Haste::GivesWay && (may_replace || has_undo || is_log(path)) {
            // Something may have decayed just before it was copied, and the copy or undo log that has it may go once this one is whole (seed 14250).
            self.line.advance_beyond(path);
            let is_unproven = |start: &u64| is_in_doubt(start) || plan.unproven.has(path, *start);
            self.mend_blocks((path, size), has_undo, is_unproven, is_stopped).await?;
        }
        session.copy(path.to_owned(), Step::Flush, None).await.map(drop)
    }

    /// How many other replicas can be asked for these files.
    fn copy_count(&self) -> usize {
        self.senders().map_or(0, |senders| senders.iter().map(|sender| sender.replica_count()).sum())
    }

    /// Has the store read the blocks that are in doubt, if this is a file of a block tier or a heap. What has decayed here is taken from a copy, and brought to all.
    /// A damaged log gets a checkpoint instead. If that fails, so does the resync. If it `compares`, the copies have to show the very bytes that were verified.
    pub async fn mend_blocks(
        &self,
        (path, size): (&str, u64),
        compares: bool,
        is_in_doubt: impl Fn(&u64) -> bool,
        is_stopped: impl Fn() -> bool,
    ) -> Result<(), MediaError> {
        let env = self.endpoint.env();
        let wanted = |bytes: Range<u64>| {
            (bytes.start / PIECE_BYTES..bytes.end.div_ceil(PIECE_BYTES))
                .any(|piece| is_in_doubt(&(piece * PIECE_BYTES)))
        };
        let rest = async |worked| {
            if is_stopped() {
                self.pace.started().await;
            }
            self.pace.rest_from_verifying(&self.endpoint, worked).await;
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

    pub async fn fill_piece(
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
