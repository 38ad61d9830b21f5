//! The files of one secondary during one session: it applies each step.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use daos_dsm::rpc::{control, hosting::VpoolName};
use daos_xstream::{
    Bug, Durability, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, open_alone, sync::Semaphore,
};
use uuid::Uuid;

use super::{older_state::OlderState, once::Once, regions::Kept, undo::is_undo};
use crate::{
    records::{
        absences::List,
        doubts::Doubts,
        part::Part,
        stamp::{Copied, Stamp, StampId},
    },
    resync::progress::Unfinished,
    wire::{Step, greeting::Greeting, hash_of},
};

/// The longest write that is taken.
pub const WRITE_BYTES_MAX: u64 = 64 << 20;

type File<E> = <<E as Env>::Media as Media>::File;

pub struct Session<E: Env> {
    pub env: E,
    pub number: u64,
    pub vpool: VpoolName,
    /// Open files, by their paths.
    files: RefCell<BTreeMap<String, File<E>>>,
    /// By path: a commit holds one file while it opens the next.
    opening: RefCell<BTreeMap<String, Rc<Semaphore>>>,
    pub once: Once,
    /// Some of its changes may be under way.
    pub earlier: RefCell<Option<Rc<Session<E>>>>,
    /// What the copy was before.
    pub found: RefCell<Greeting>,
    /// The life of the engine whose changes these are, once the copy has everything.
    pub whole: Cell<Option<Uuid>>,
    /// Where the original may differ since then.
    pub doubts: RefCell<Doubts>,
    /// The same as it is on media: at least that.
    pub kept: RefCell<Kept>,
    pub keeping: Rc<Semaphore>,
    /// The record of its resync, without the dirty regions.
    pub unfinished: RefCell<Option<Unfinished>>,
    pub is_ended: Cell<bool>,
    /// A change has failed. No later term may resume this replica: each would end at its first write.
    pub has_failed: Cell<bool>,
    pub older: OlderState<E>,
}

impl<E: Env> Session<E> {
    pub fn new(env: &E, vpool: VpoolName, number: u64, earlier: Option<Rc<Self>>) -> Self {
        Self {
            env: env.clone(),
            number,
            vpool,
            files: RefCell::default(),
            opening: RefCell::default(),
            once: Once::default(),
            earlier: RefCell::new(earlier),
            found: RefCell::default(),
            whole: Cell::default(),
            doubts: RefCell::default(),
            kept: RefCell::default(),
            keeping: Semaphore::new(1),
            unfinished: RefCell::default(),
            is_ended: Cell::new(false),
            has_failed: Cell::new(false),
            older: OlderState::new(env, vpool),
        }
    }

    /// What the copy is, if it has had everything.
    pub fn stamp(&self, doubts: &Doubts) -> Option<Stamp> {
        if self.whole.get().is_some() && !self.once.has_begun() {
            return self.found.borrow().stamp();
        }
        let copied = Copied { session: self.number, doubts: doubts.clone() };
        Some(Stamp { life: self.whole.get()?, copied: Some(copied) })
    }

    /// Returns when nothing is written any more.
    pub async fn end(&self) {
        self.once.idle().await;
        self.is_ended.set(true);
        drop(self.keeping.acquire().await);
        self.files.take();
    }

    /// Removes the files that lie behind `last`, up to `next`: their original is gone.
    async fn remove_between(&self, last: &str, next: Option<&str>) -> Result<(), MediaError> {
        let (media, folder) = (self.env.media(), self.vpool.folder());
        for path in media.list(&folder).await?.iter().map(|name| format!("{folder}/{name}")) {
            if path.as_str() > last && next.is_none_or(|next| path.as_str() < next) && !is_undo(&path) {
                self.older.save(&path, 0..u64::MAX, None).await?;
                self.close(&path);
                media.remove(&path).await?;
            }
        }
        Ok(())
    }

    /// Returns whether the file is new.
    async fn fill(&self, path: &str, bytes: u64) -> Result<bool, MediaError> {
        match self.file(path).await {
            Ok(file) if file.size() == bytes => return Ok(false),
            Ok(_) => {
                self.older.save(path, 0..u64::MAX, None).await?;
                self.close(path);
                self.env.media().remove(path).await?;
            }
            Err(MediaError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        self.record(|unfinished| {
            unfinished.iter_mut().for_each(|record| record.left.0.touch(&Part::all(path), 0))
        })
        .await?;
        self.make(path, bytes).await?;
        Ok(true)
    }

    async fn make(&self, path: &str, bytes: u64) -> Result<(), MediaError> {
        let options = OpenOptions { create_new: true, size: bytes, ..OpenOptions::default() };
        self.env.media().open(path, options).await.map(drop)
    }

    pub async fn file(&self, path: &str) -> Result<File<E>, MediaError> {
        let known = || self.files.borrow().get(path).cloned();
        if let Some(file) = known() {
            return Ok(file);
        }
        // A second open would wait until the first is closed.
        let opening =
            self.opening.borrow_mut().entry(path.to_owned()).or_insert_with(|| Semaphore::new(1)).clone();
        let _alone = opening.acquire().await;
        if let Some(file) = known() {
            return Ok(file);
        }
        let file = Box::pin(open_alone(&self.env, path)).await?;
        Ok(self.files.borrow_mut().entry(path.to_owned()).or_insert(file).clone())
    }

    /// Forgets a file, or those in a folder.
    fn close(&self, path: &str) {
        let is_below =
            |name: &str| name.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        self.files.borrow_mut().retain(|name, _| !is_below(name));
    }

    pub async fn apply_with_undo(
        &self,
        path: &str,
        step: Step,
        buffer: IoBuffer,
    ) -> Result<bool, MediaError> {
        match &step {
            Step::Write { offset, length, .. } | Step::Discard { offset, length } => {
                // Opening it waits for the writes of a killed process.
                self.file(path).await?;
                let new = matches!(step, Step::Write { .. }).then(|| buffer.as_slice());
                self.older.save(path, *offset..offset.saturating_add(*length), new).await?;
            }
            Step::Commit { files } => {
                for Part { path, bytes } in files.iter().flat_map(|file| file.parts()) {
                    self.file(&path).await?;
                    self.older.save(&path, bytes, None).await?;
                }
            }
            Step::Remove if path == self.vpool.folder() => self.older.end(None).await?,
            Step::Remove => self.older.save(path, 0..u64::MAX, None).await?,
            Step::Rename { to } => {
                self.older.save(path, 0..u64::MAX, None).await?;
                self.older.save(to, 0..u64::MAX, None).await?;
            }
            _ => {}
        }
        match self.apply(path, step.clone(), IoBuffer::copy_of(buffer.as_slice())).await {
            Err(error @ MediaError::Full(_)) => {
                self.older.end(Some(&error)).await?;
                self.apply(path, step, buffer).await
            }
            Ok(said) if matches!(step, Step::Whole { .. }) => self.older.end(None).await.map(|()| said),
            applied => applied,
        }
    }

    pub async fn apply(&self, path: &str, step: Step, buffer: IoBuffer) -> Result<bool, MediaError> {
        let media = self.env.media();
        match step {
            Step::Follows { next } => Box::pin(self.remove_between(path, next.as_deref())).await?,
            Step::Fill { bytes } => return Box::pin(self.fill(path, bytes)).await,
            Step::Compare { offset, length, hash, .. } => {
                let piece = IoBuffer::for_overwrite(length.min(WRITE_BYTES_MAX) as usize);
                let (piece, read) = self.file(path).await?.read(offset, piece).await;
                if self.env.planted(Bug::ForgottenDifference) {
                    return Ok(true);
                }
                // What cannot be read is written anew.
                return Ok(read.is_ok() && hash_of(&self.env, piece.as_slice()).await == hash);
            }
            Step::Make { bytes } => self.make(path, bytes).await?,
            Step::Write { offset, durable, .. } => {
                let durability = if durable { Durability::Durable } else { Durability::Volatile };
                self.file(path).await?.write(offset, buffer, durability).await.1?;
            }
            Step::Flush => self.file(path).await?.flush().await?,
            Step::Discard { offset, length } => self.file(path).await?.discard(offset, length).await?,
            Step::Remove => {
                self.close(path);
                match media.remove(path).await {
                    // It was refused here, too.
                    Err(MediaError::NotFound(_)) => {}
                    removed => removed?,
                }
            }
            Step::Rename { to } => {
                self.close(path);
                media.rename(path, &to).await?;
            }
            Step::Close => self.close(path),
            Step::Whole { life, doubts } => Box::pin(self.become_whole(life, doubts)).await?,
            Step::Settled { before } => Box::pin(self.settle(before)).await?,
            Step::Commit { files } => self.commit(files, buffer).await?,
            Step::Absences { .. } => {
                let list: List = control::decode(buffer.as_slice()).unwrap_or_default();
                let id = StampId { life: self.whole.get().unwrap_or_default(), session: Some(self.number) };
                Box::pin(list.write(media, self.vpool, id)).await?;
            }
            Step::Progress { .. } => {
                // A failed flush may have lost what the sender takes for done.
                if let (Ok(record), false) = (control::decode(buffer.as_slice()), self.has_failed.get()) {
                    Box::pin(self.record(|unfinished| *unfinished = Some(record))).await?;
                }
            }
        }
        Ok(false)
    }
}
