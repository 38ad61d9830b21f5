//! The calls that the two kinds of container make differently, and the one place that chooses between them.
//!
//! The public call has checked its arguments.

use std::{ops::Range, rc::Rc};

use daos_dsr::client::Record;
use daos_types::ObjectId;
use daos_xstream::IoBuffer;

use crate::{
    Attributes, Changes, Directory, File, Fs, FsError, Inode,
    directory::{Place, making::Free},
    file::{OpenFile, state::UnderWay},
    fs::{Shared, Store},
    timed::uses::InUse,
};

/// Makes a call of [`Namespace`] for the kind of container that a mount has.
macro_rules! in_namespace {
    ($shared:expr, $($call:tt)+) => {
        match $shared.is_timed() {
            true => <$crate::timed::Timed as $crate::namespace::Namespace<_>>::$($call)+,
            false => <$crate::transactional::Transactional as $crate::namespace::Namespace<_>>::$($call)+,
        }
    };
}
pub(crate) use in_namespace;

/// The buffer of a write, how many bytes from its start were written, and why the others were not.
pub(crate) type Written = (IoBuffer, usize, Result<(), FsError>);

/// How one kind of container changes its tree and its files.
pub(crate) trait Namespace<T: Store> {
    /// Adds an entry, with the `extra` records beside its attributes. Returns where it lies.
    async fn insert(
        parent: &Directory<T>,
        name: &[u8],
        entry: (&Inode, &[Record<'_>]),
        manner: (Free, Option<&InUse>),
    ) -> Result<Place<T>, FsError>;

    /// See [`Fs::create_filled`].
    async fn create_filled(
        fs: &Fs<T>,
        path: &[u8],
        attributes: Attributes,
        data: &[u8],
    ) -> Result<(File<T>, usize), FsError>;

    /// Removes a file or link. False: the name belongs to another object than `expected`, and stays.
    async fn unlink(parent: &Directory<T>, name: &[u8], expected: Option<ObjectId>) -> Result<bool, FsError>;

    /// Removes an empty directory.
    async fn rmdir(parent: &Directory<T>, name: &[u8]) -> Result<(), FsError>;

    /// See [`Fs::rename`].
    async fn rename(fs: &Fs<T>, from: &[u8], to: &[u8]) -> Result<(), FsError>;

    /// Changes attributes of an entry. If `object` is given, the name must still belong to it.
    async fn change_entry(
        parent: &Directory<T>,
        name: &[u8],
        object: Option<ObjectId>,
        changes: &Changes,
    ) -> Result<(), FsError>;

    /// Changes attributes of a directory through its own handle.
    async fn change_own(directory: &Directory<T>, changes: &Changes) -> Result<(), FsError>;

    /// Gives the inode of a directory the times that its entry lacks.
    async fn add_own_times(shared: &Shared<T>, inode: &mut Inode) -> Result<(), FsError>;

    /// The number of subfolders in a directory's own document, if it keeps an index of them.
    async fn count_indexed(directory: &Directory<T>) -> Result<Option<usize>, FsError>;

    /// The attributes that a listing shows for a name.
    async fn listed(parent: &Directory<T>, name: &[u8]) -> Result<Option<Inode>, FsError>;

    /// Opens the file whose inode lies at `place`. No request is made.
    fn open(shared: &Rc<Shared<T>>, place: Place<T>, inode: &Inode) -> Result<File<T>, FsError>;

    /// Lets later opens share a file that was handed over.
    fn adopt(file: &Rc<OpenFile<T>>);

    /// Writes from front to back.
    async fn write(file: &OpenFile<T>, offset: u64, data: IoBuffer) -> Written;

    /// Begins a write to the array, within the size that the file was made with.
    async fn begin_chunk(file: &OpenFile<T>) -> Result<UnderWay<'_>, FsError>;

    /// Writes at the end of the file. The caller serialises appends.
    async fn append(file: &File<T>, data: IoBuffer) -> (IoBuffer, Result<Range<u64>, FsError>);

    /// See [`File::refill`].
    async fn refill(file: &File<T>, data: &[u8]) -> Result<usize, FsError>;

    /// See [`File::punch`].
    async fn punch(file: &OpenFile<T>, range: Range<u64>, size_min: u64) -> Result<(), FsError>;

    /// See [`File::punch_end`].
    async fn punch_end(file: &File<T>, range: Range<u64>) -> Result<(), FsError>;

    /// Stores the size that was reached. At the `last` close the mark may go, too.
    /// The request may also end the file's use, if `leaves` says at that moment that no other handle needs it.
    async fn store_size(file: &OpenFile<T>, last: bool, leaves: &dyn Fn() -> bool) -> Result<(), FsError>;

    /// See [`File::sync`].
    async fn sync(file: &OpenFile<T>) -> Result<(), FsError>;
}
