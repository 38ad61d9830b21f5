//! Gives a file new contents without a moment in which it is empty.
//!
//! In a timed container the first [`APPEND_BYTES_MAX`] bytes come with the transaction that makes or cuts the file. In a transactional
//! one nobody sees the steps, so all bytes are left to the caller.

use daos_dsr::client::ARRAY_BYTES_MAX;
use daos_xstream::{boxed, rpc::Status};

use crate::{
    APPEND_BYTES_MAX, Attributes, File, Fs, FsError, Kind, NewEntry,
    attributes::{flags::Access, xattrs},
    directory::{
        making::beside,
        path::{Last, check_name, walk},
    },
    file::OpenFile,
    format::{folder::Touch, layout::akey},
    fs::{Shared, Store},
    namespace::in_namespace,
    timed::{attempts::Attempts, cuts, entry_change::EntryChange, names},
};

impl<T: Store> Fs<T> {
    /// As [`create`](Self::create), but the file appears with the beginning of `data`. Returns how many bytes that is.
    #[boxed]
    pub async fn create_filled(
        &self,
        path: &[u8],
        attributes: Attributes,
        data: &[u8],
    ) -> Result<(File<T>, usize), FsError> {
        // `create` has the error for a path that means a folder.
        if path.ends_with(b"/") {
            return Ok((self.create(path, attributes).await?, 0));
        }
        in_namespace!(self.0, create_filled(self, path, attributes, data).await)
    }
}

impl<T: Store> File<T> {
    /// Replaces all its bytes with the beginning of `data`, in one step. Returns how many bytes that is.
    #[boxed]
    pub async fn refill(&self, data: &[u8]) -> Result<usize, FsError> {
        self.0.begin_change(Access::Change).await?;
        in_namespace!(self.0.shared, refill(self, data).await)
    }
}

/// What one transaction takes of a file's contents: for its first block, and for its array.
fn first_step<'a, T: Store>(shared: &Shared<T>, data: &'a [u8]) -> (&'a [u8], &'a [u8]) {
    data[..data.len().min(APPEND_BYTES_MAX)].split_at(data.len().min(shared.first_block() as usize))
}

/// False: the entry has changed meanwhile.
async fn try_refill<T: Store>(
    file: &OpenFile<T>,
    head: &[u8],
    tail: &[u8],
    attempts: &mut Attempts,
) -> Result<bool, FsError> {
    let (entry, end) = (file.entry().await?, (head.len() + tail.len()) as u64);
    let (inode, now) = (&entry.inode, file.now());
    file.forget_size();
    let array = file.array();
    let mut steps = array.steps_to_write(file.first_block(), tail).await?;
    if head.len() < entry.stored.first().len() {
        steps.insert(0, entry.at.step_to_clear(&[akey::DATA])?);
    }
    if entry.has_array(&file.shared) && (inode.is_being_written() || inode.size > end) {
        let beyond = end.max(file.first_block())..ARRAY_BYTES_MAX;
        let Some(cut) = cuts::steps_to_cut(&file.shared, &array, &entry, beyond, attempts).await? else {
            return Ok(false);
        };
        steps.extend(cut);
    }
    let change =
        EntryChange::of(&entry).new_first(head).cut_to(end).modified(now).marked(inode.is_being_written());
    file.try_write(&change, steps, &[]).await.inspect(|_| file.forget_size())
}

/// See [`Fs::create_filled`].
pub(crate) async fn create_filled<T: Store>(
    fs: &Fs<T>,
    path: &[u8],
    attributes: Attributes,
    data: &[u8],
) -> Result<(File<T>, usize), FsError> {
    let shared = &fs.0;
    let (parent, name) = walk(fs.root(), path, Last::Entry).await?.absent()?;
    check_name(&name)?;
    let (head, tail) = first_step(shared, data);
    let new = NewEntry::new(Kind::File, attributes);
    let new = &*parent.admit_new(&new).await?;
    let (xattrs, mut inode) = (xattrs::encode_new(&new.xattrs)?, parent.new_inode(&name, new).await?);
    inode.size = (head.len() + tail.len()) as u64;
    let in_use = shared.uses.use_of(inode.object);
    let first = (&beside(&inode, head, &xattrs)[..], tail);
    let at = names::insert(&parent, &name, &inode, first, (Some(&in_use), Touch::at(inode.changed))).await?;
    Ok((File::made_with(shared, at, (&inode, first.0), Some(in_use))?, inode.size as usize))
}

/// See [`File::refill`].
pub(crate) async fn refill<T: Store>(file: &OpenFile<T>, data: &[u8]) -> Result<usize, FsError> {
    let (head, mut tail) = first_step(&file.shared, data);
    let mut attempts = Attempts::default();
    loop {
        match try_refill(file, head, tail, &mut attempts).await {
            Ok(true) => return Ok(head.len() + tail.len()),
            Ok(false) => {}
            // The old bytes have to make room first.
            Err(error) if error.errno() == Status::NO_SPACE.0 && !tail.is_empty() => tail = &[],
            Err(error) => return Err(error),
        }
    }
}
