//! Gives a file new contents without a moment in which it is empty.
//!
//! In a timed container the first [`APPEND_BYTES_MAX`] bytes come with the transaction that makes or cuts the file. In a transactional
//! one nobody sees the steps, so all bytes are left to the caller.

use daos_dsr::client::ARRAY_BYTES_MAX;
use daos_xstream::{boxed, rpc::Status};

use crate::{
    APPEND_BYTES_MAX, Attributes, Changes, File, Fs, FsError, Kind, NewEntry,
    directory::{
        making::beside,
        path::{Last, check_name, walk},
    },
    file::OpenFile,
    format::{folder::Touch, layout::akey},
    fs::{Shared, Store},
    timed::{attempts::Attempts, entry_change::EntryChange},
};

impl<T: Store> Shared<T> {
    /// What one transaction takes of a file's contents: for its first block, and for its array.
    fn first_step<'a>(&self, data: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        data[..data.len().min(APPEND_BYTES_MAX)].split_at(data.len().min(self.first_block() as usize))
    }
}

impl<T: Store> Fs<T> {
    /// As [`create`](Self::create), but the file appears with the beginning of `data`. Returns how many bytes that is.
    #[boxed]
    pub async fn create_filled(
        &self,
        path: &[u8],
        attributes: Attributes,
        data: &[u8],
    ) -> Result<(File<T>, usize), FsError> {
        let shared = &self.0;
        // `create` has the error for a path that means a folder.
        if !shared.is_timed() || path.ends_with(b"/") {
            return Ok((self.create(path, attributes).await?, 0));
        }
        let (parent, name) = walk(self.root(), path, Last::Entry).await?.absent()?;
        check_name(&name)?;
        let (head, tail) = shared.first_step(data);
        let mut inode = parent.new_inode(&name, &NewEntry::new(Kind::File, attributes)).await?;
        inode.size = (head.len() + tail.len()) as u64;
        let in_use = shared.use_of(inode.object);
        let first = (&beside(&inode, head, &[])[..], tail);
        let at = parent.insert_timed(&name, &inode, first, (Some(&in_use), Touch::at(inode.changed))).await?;
        Ok((File::made_with(shared, at, (&inode, first.0), Some(in_use))?, inode.size as usize))
    }
}

impl<T: Store> File<T> {
    /// Replaces all its bytes with the beginning of `data`, in one step. Returns how many bytes that is.
    #[boxed]
    pub async fn refill(&self, data: &[u8]) -> Result<usize, FsError> {
        let file = &self.0;
        file.check_writable()?;
        if !file.shared.is_timed() {
            return self.apply(&Changes { size: Some(0), ..Changes::default() }).await.map(|()| 0);
        }
        let (head, mut tail) = file.shared.first_step(data);
        let mut attempts = Attempts::default();
        loop {
            match file.try_refill(head, tail, &mut attempts).await {
                Ok(true) => return Ok(head.len() + tail.len()),
                Ok(false) => {}
                // The old bytes have to make room first.
                Err(error) if error.errno() == Status::NO_SPACE.0 && !tail.is_empty() => tail = &[],
                Err(error) => return Err(error),
            }
        }
    }
}

impl<T: Store> OpenFile<T> {
    /// False: the entry has changed meanwhile.
    async fn try_refill(&self, head: &[u8], tail: &[u8], attempts: &mut Attempts) -> Result<bool, FsError> {
        let (entry, end) = (self.entry().await?, (head.len() + tail.len()) as u64);
        let (inode, now) = (&entry.inode, self.now());
        self.forget_size();
        let mut steps = self.array().steps_to_write(self.first_block(), tail).await?;
        if head.len() < entry.stored.first().len() {
            steps.insert(0, entry.at.step_to_clear(&[akey::DATA])?);
        }
        if entry.has_array(&self.shared) && (inode.is_being_written() || inode.size > end) {
            let beyond = end.max(self.first_block())..ARRAY_BYTES_MAX;
            let Some(cut) = self.shared.steps_to_cut(self.array(), &entry, beyond, attempts).await? else {
                return Ok(false);
            };
            steps.extend(cut);
        }
        let change = EntryChange::of(&entry)
            .new_first(head)
            .cut_to(end)
            .modified(now)
            .marked(inode.is_being_written());
        self.try_write(&change, steps, &[]).await.inspect(|_| self.forget_size())
    }
}
