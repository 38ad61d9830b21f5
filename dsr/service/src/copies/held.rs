//! The files of one secondary during one session: it applies each step, and keeps the stamp.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use daos_dsm::rpc::hosting::VpoolName;
use daos_xstream::{
    Bug, Durability, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, open_alone, sync::Semaphore,
};
use uuid::Uuid;

use super::{
    Step,
    doubts::Doubts,
    hash_of,
    line::Part,
    older_state::OlderState,
    once::Once,
    stamp::{Copied, Stamp},
    undo::is_undo,
};

/// What is noted on media as in doubt is noted in parts of this size, so that it is seldom news.
const REGION_BYTES: u64 = 128 << 20;
/// So many pieces may be noted there before it is looked which are still in doubt.
const KEPT_MAX: usize = 4096;
/// The longest write that is taken.
pub const WRITE_BYTES_MAX: u64 = 64 << 20;

type File<E> = <<E as Env>::Media as Media>::File;

pub struct Session<E: Env> {
    env: E,
    pub number: u64,
    pub vpool: VpoolName,
    /// Open files, by their paths.
    files: RefCell<BTreeMap<String, File<E>>>,
    opening: Rc<Semaphore>,
    pub once: Once,
    /// Some of its changes may be under way.
    pub earlier: RefCell<Option<Rc<Session<E>>>>,
    /// What the copy was before.
    pub found: RefCell<Option<Stamp>>,
    /// The life of the engine whose changes these are, once the copy has everything.
    pub whole: Cell<Option<Uuid>>,
    /// Where the original may differ since then.
    pub doubts: RefCell<Doubts>,
    /// The same as it is on media: at least that.
    kept: RefCell<Doubts>,
    keeping: Rc<Semaphore>,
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
            opening: Semaphore::new(1),
            once: Once::default(),
            earlier: RefCell::new(earlier),
            found: RefCell::default(),
            whole: Cell::default(),
            doubts: RefCell::default(),
            kept: RefCell::default(),
            keeping: Semaphore::new(1),
            has_failed: Cell::new(false),
            older: OlderState::new(env, vpool),
        }
    }

    /// What the copy is, if it has had everything.
    pub fn stamp(&self, doubts: &RefCell<Doubts>) -> Option<Stamp> {
        if self.whole.get().is_some() && !self.once.has_begun() {
            return self.found.borrow().clone();
        }
        let copied = Copied { session: self.number, doubts: doubts.borrow().clone() };
        Some(Stamp { life: self.whole.get()?, copied: Some(copied) })
    }

    /// Notes on media that the original may differ there, unless they say so.
    pub async fn keep(&self, part: &Part) -> Result<(), MediaError> {
        let is_noted = |kept: &Doubts| kept.count().is_none() || kept.names(part);
        let is_kept = || self.whole.get().is_none() || is_noted(&self.kept.borrow());
        if is_kept() {
            return Ok(());
        }
        let _alone = self.keeping.acquire().await;
        if is_kept() {
            return Ok(());
        }
        let mut kept = self.kept.borrow().clone();
        kept.touch(&part.around(REGION_BYTES), 0);
        self.write_stamp(kept).await
    }

    async fn write_stamp(&self, kept: Doubts) -> Result<(), MediaError> {
        let kept = RefCell::new(kept);
        if let Some(stamp) = self.stamp(&kept) {
            stamp.write(self.env.media(), self.vpool).await?;
        }
        // Not before: whoever changes something relies on it.
        self.kept.swap(&kept);
        Ok(())
    }

    /// Returns when nothing is written any more.
    pub async fn end(&self) {
        self.once.idle().await;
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
        let _alone = self.opening.acquire().await;
        if let Some(file) = known() {
            return Ok(file);
        }
        let file = open_alone(&self.env, path).await?;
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
            Step::Follows { next } => self.remove_between(path, next.as_deref()).await?,
            Step::Fill { bytes } => return self.fill(path, bytes).await,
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
            Step::Whole { life, doubts } => {
                self.doubts.replace_with(|known| std::mem::take(known).and(doubts.anew()));
                let _alone = self.keeping.acquire().await;
                self.whole.set(Some(life));
                let kept = self.doubts.borrow().around(REGION_BYTES);
                self.write_stamp(kept).await?;
            }
            Step::Settled { before } => {
                self.doubts.borrow_mut().settle(before);
                if self.kept.borrow().count().is_none_or(|count| count > KEPT_MAX) {
                    let _alone = self.keeping.acquire().await;
                    // Changes wait until it is known again what is noted.
                    self.kept.take();
                    let kept = self.doubts.borrow().around(REGION_BYTES);
                    self.write_stamp(kept).await?;
                }
            }
        }
        Ok(false)
    }
}
