//! A range of bytes that lies in a series of files, and grows by adding one: `heap`, `heap.1`, `heap.2`.
//!
//! # Invariants
//!
//! * Each further file is as large as all before it, within limits. So few files hold a large range, and they are less than twice as long as
//!   what is used of them.
//! * The owner records durably how far the series reaches before it stores anything there. A file beyond that is left over from a crash.

use std::{cell::RefCell, rc::Rc};

use daos_xstream::{Env, Media, MediaError, MediaFile, OpenOptions, open_alone, sync::Semaphore};

/// Sizes of further files. ext4 ends a file at 16 TiB.
const FILE_BYTES_MIN: u64 = 8 << 20;
const FILE_BYTES_MAX: u64 = 1 << 40;

type File<E> = <<E as Env>::Media as Media>::File;

pub(crate) fn path_of(first: &str, index: usize) -> String {
    if index == 0 { first.to_owned() } else { format!("{first}.{index}") }
}

/// Sparse files, one behind the other.
pub struct Series<E: Env> {
    env: E,
    path: String,
    /// Whether the files are opened as by their only writer.
    is_alone: bool,
    /// Each with the offset of its first byte.
    files: RefCell<Vec<(u64, File<E>)>>,
    growing: Rc<Semaphore>,
}

impl<E: Env> Series<E> {
    /// Opens the first file, as its only writer if `is_alone`.
    pub async fn open(env: &E, path: String, is_alone: bool) -> Result<Self, MediaError> {
        let series =
            Self { env: env.clone(), path, is_alone, files: RefCell::default(), growing: Semaphore::new(1) };
        series.open_next().await?;
        Ok(series)
    }

    /// Opens further files until the series has `bytes`. They must exist.
    pub async fn open_to(&self, bytes: u64) -> Result<(), MediaError> {
        while self.bytes() < bytes {
            self.open_next().await?;
        }
        Ok(())
    }

    /// Makes further files until the series has `bytes`. Durable on return.
    pub async fn grow_to(&self, bytes: u64) -> Result<(), MediaError> {
        let _alone = self.growing.acquire().await;
        while self.bytes() < bytes {
            let path = self.path_of(self.files.borrow().len());
            self.env.media().remove(&path).await?;
            let new = OpenOptions { create_new: true, size: self.next_bytes(), ..OpenOptions::default() };
            drop(self.env.media().open(&path, new).await?);
            self.open_next().await?;
        }
        Ok(())
    }

    async fn open_next(&self) -> Result<(), MediaError> {
        let index = self.files.borrow().len();
        let path = self.path_of(index);
        let file = match self.is_alone {
            true => open_alone(&self.env, &path).await?,
            false => self.env.media().open(&path, OpenOptions::default()).await?,
        };
        if index > 0 && file.size() != self.next_bytes() {
            let (found, wanted) = (file.size(), self.next_bytes());
            return Err(MediaError::Failed(format!(
                "{path}: the file has {found} bytes instead of {wanted}"
            )));
        }
        let start = self.bytes();
        self.files.borrow_mut().push((start, file));
        Ok(())
    }

    fn next_bytes(&self) -> u64 {
        self.bytes().clamp(FILE_BYTES_MIN, FILE_BYTES_MAX)
    }

    /// The path of the file with this index.
    pub fn path_of(&self, index: usize) -> String {
        path_of(&self.path, index)
    }

    /// Bytes of all files.
    pub fn bytes(&self) -> u64 {
        self.files.borrow().last().map_or(0, |(start, file)| start + file.size())
    }

    /// See [`MediaFile::allocated_bytes`].
    pub fn allocated_bytes(&self) -> u64 {
        self.files.borrow().iter().map(|(_, file)| file.allocated_bytes()).sum()
    }

    /// All files, each with the offset of its first byte.
    pub fn files(&self) -> Vec<(u64, File<E>)> {
        self.files.borrow().clone()
    }

    /// The index of the file that has the byte at `offset`; of the last one if none has.
    pub fn index_of(&self, offset: u64) -> usize {
        self.files.borrow().partition_point(|(start, _)| *start <= offset) - 1
    }

    /// That file, and where the byte lies in it.
    pub fn locate(&self, offset: u64) -> (File<E>, u64) {
        let (start, file) = &self.files.borrow()[self.index_of(offset)];
        (file.clone(), offset - start)
    }
}
