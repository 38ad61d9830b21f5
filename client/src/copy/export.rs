//! From a container to the local file system.

use std::{
    cell::RefCell,
    ffi::OsStr,
    fs, io,
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
    rc::Rc,
};

use daos_dsp::{Directory, File, FileType, FsError, Inode, Kind, NewEntry, Store, Visited};
use daos_dsr::client::Anchor;
use daos_xstream::{Env, Rng, boxed, join_all};

use super::{
    CopyError, container,
    import::name_beside,
    job::{Job, Pipe},
    local, originals,
};

#[boxed]
pub(super) async fn start<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    from: &[u8],
    to: &Path,
    directories: &mut Vec<(PathBuf, NewEntry)>,
) -> Result<(), CopyError> {
    let failed = |error| container(Path::new(OsStr::from_bytes(from)), error);
    let inode = job.fs.stat(from).await.map_err(failed)?;
    if inode.file_type == FileType::Directory {
        let directory = job.fs.open_directory(from).await.map_err(failed)?;
        // The tree's own place may be a link: who names it on the command line means what it leads to.
        if !to.is_dir() {
            make_local_directory(to)?;
        }
        let xattrs = directory.extended_attributes().await.map_err(failed)?;
        directories.push((to.to_owned(), job.local_copy_of(&inode, xattrs, to)));
        return export_tree(job, directory, to, directories).await;
    }
    let entry = from.strip_suffix(b"/").unwrap_or(from);
    let (parent, name) = match entry.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&entry[..slash + 1], &entry[slash + 1..]),
        None => (&b"/"[..], entry),
    };
    let parent = job.fs.open_directory(parent).await.map_err(failed)?;
    // As everywhere: what is copied to a folder comes into it.
    let to = if to.is_dir() { to.join(OsStr::from_bytes(name)) } else { to.to_owned() };
    export_entry(job, parent, name.to_vec(), to, Links::Follow).await.map(drop)
}

fn make_local_directory(path: &Path) -> Result<(), CopyError> {
    // Writable for us until its attributes are set at the end.
    let make = || fs::DirBuilder::new().mode(0o700).create(path);
    let made = match make() {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => match fs::symlink_metadata(path) {
            Ok(found) if found.is_dir() => Ok(()),
            // A link that an earlier copy has left would lead out of the tree.
            Ok(found) if found.is_symlink() => fs::remove_file(path).and_then(|()| make()),
            _ => Err(error),
        },
        made => made,
    };
    made.map_err(|error| local(path, error))
}

/// What becomes of a link that stands where a file shall be.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Links {
    /// The place was named by whoever copies, and means what it leads to: `/dev/stdout` is one.
    Follow,
    /// It was left in the tree by an earlier copy, and may lead anywhere.
    Replace,
}

/// Opens an empty file for writing; gives where it is, too. A file that is at `path` stays until the new one is whole, and takes its place.
fn make_local_file(path: &Path, links: Links, unique: u64) -> io::Result<(fs::File, PathBuf)> {
    if fs::symlink_metadata(path).is_ok_and(|found| found.is_file()) {
        let beside = path_beside(path, unique);
        // Who may change a file need not be allowed to make one there.
        if let Ok(file) = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&beside) {
            return Ok((file, beside));
        }
    }
    let flags = match links {
        Links::Follow => rustix::fs::OFlags::empty(),
        Links::Replace => rustix::fs::OFlags::NOFOLLOW,
    };
    let open = || {
        fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .custom_flags(flags.bits().cast_signed())
            .open(path)
    };
    match open() {
        Err(error)
            if links == Links::Replace
                && error.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error()) =>
        {
            fs::remove_file(path)?;
            open()
        }
        opened => opened,
    }
    .map(|file| (file, path.to_owned()))
}

/// What an export has found to be a directory.
type Found<T> = Rc<RefCell<Vec<(Directory<T>, PathBuf, NewEntry)>>>;

/// Copies a tree. Whether a name is a file or a directory shows only when it is fetched. So every name is a task.
/// Directories that turn up are gone through once the page of their parent is done.
async fn export_tree<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    directory: Directory<T>,
    to: &Path,
    directories: &mut Vec<(PathBuf, NewEntry)>,
) -> Result<(), CopyError> {
    let (found, visited): (Found<T>, _) = (Rc::default(), Visited::default());
    directory.visit(&visited).await.map_err(|error| container(to, error))?;
    let mut pending = vec![(directory, to.to_owned())];
    loop {
        let Some((directory, path)) = pending.pop() else {
            // Names under way may still turn out to be directories.
            let _permits =
                join_all((0..job.options.files_in_flight.max(1)).map(|_| job.files.acquire())).await;
            let more: Vec<_> = found.borrow_mut().drain(..).collect();
            if more.is_empty() || job.has_failed() {
                return Ok(());
            }
            for (directory, path, original) in more {
                if let Err(error) = directory.visit(&visited).await {
                    job.note(Err(container(&path, error)));
                    continue;
                }
                make_local_directory(&path)?;
                directories.push((path.clone(), original));
                pending.push((directory, path));
            }
            continue;
        };
        job.done(|progress| progress.directories += 1);
        let mut anchor = Some(Anchor::default());
        while let Some(from) = anchor {
            let page = match directory.list(&from, 512).await {
                Ok(page) => page,
                Err(error) => {
                    job.note(Err(container(&path, error)));
                    if job.has_failed() {
                        return Ok(());
                    }
                    break;
                }
            };
            for name in page.items {
                let to = path.join(OsStr::from_bytes(&name));
                let (task, parent, found) = (job.clone(), directory.clone(), found.clone());
                job.start(async move {
                    if let Some((inode, original)) =
                        export_entry(&task, parent.clone(), name.clone(), to.clone(), Links::Replace).await?
                    {
                        let child = parent.child(&name, &inode).map_err(|error| container(&to, error))?;
                        found.borrow_mut().push((child, to, original));
                    }
                    Ok(())
                })
                .await;
                if job.has_failed() {
                    return Ok(());
                }
            }
            anchor = page.next;
        }
    }
}

/// Copies a file or link; of a directory, returns its attributes.
async fn export_entry<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    parent: Directory<T>,
    name: Vec<u8>,
    to: PathBuf,
    links: Links,
) -> Result<Option<(Inode, NewEntry)>, CopyError> {
    let (inode, first, file, xattrs) = match parent.open_and_read_all(&name).await {
        // Others have removed it since it was found.
        Err(FsError::NotFound(_)) => return Ok(None),
        read => read.map_err(|error| container(&to, error))?,
    };
    let original = job.local_copy_of(&inode, xattrs, &to);
    let turn = job.local_copies.turn(inode.object.to_parts().into(), inode.links().into()).await;
    // Where the local file system has no hard links, each name gets a copy.
    if turn
        .as_ref()
        .and_then(|turn| turn.place())
        .is_some_and(|first| link_locally(&first, &to, job.env.rng().next_u64()).is_ok())
    {
        job.count_further_name(original.kind);
        return Ok(None);
    }
    let note_copy = || turn.iter().for_each(|turn| turn.note(to.clone()));
    match original.kind {
        Kind::Directory => return Ok(Some((inode, original))),
        Kind::Fifo | Kind::Socket | Kind::CharDevice | Kind::BlockDevice => {
            job.done(|progress| progress.skipped += 1)
        }
        Kind::Symlink => {
            let target = inode.link.as_deref().unwrap_or_default();
            match fs::symlink_metadata(&to) {
                Ok(meta) if !meta.is_dir() => fs::remove_file(&to).map_err(|error| local(&to, error))?,
                _ => {}
            }
            std::os::unix::fs::symlink(OsStr::from_bytes(target), &to).map_err(|error| local(&to, error))?;
            originals::set_local((&to, &to), &original, job.options).map_err(|error| local(&to, error))?;
            note_copy();
            job.done(|progress| progress.links += 1);
        }
        Kind::File => {
            let unique = job.env.rng().next_u64();
            let (target, place) = make_local_file(&to, links, unique).map_err(|error| local(&to, error))?;
            let size = inode.size;
            let written = async {
                target.write_all_at(&first, 0).map_err(|error| local(&to, error))?;
                match file {
                    Some(file) => export_chunks(job, &file, Rc::new(target), &to, size).await,
                    None => Ok(true),
                }
            };
            let written = written.await;
            if !matches!(written, Ok(true)) && fs::symlink_metadata(&place).is_ok_and(|found| found.is_file())
            {
                // Nobody is to take it for the whole file. What went wrong first is what people have to know.
                let _ = fs::remove_file(&place);
            }
            if !written? {
                return Ok(None);
            }
            originals::set_local((&place, &to), &original, job.options).map_err(|error| local(&to, error))?;
            if place != to {
                fs::rename(&place, &to).map_err(|error| local(&to, error))?;
            }
            note_copy();
            job.done(|progress| {
                progress.files += 1;
                progress.bytes = progress.bytes.saturating_add(size);
            });
        }
    }
    Ok(None)
}

/// Says whether it was copied to its end: another file may have failed meanwhile.
async fn export_chunks<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    file: &File<T>,
    target: Rc<fs::File>,
    path: &Path,
    size: u64,
) -> Result<bool, CopyError> {
    // What is no regular file, such as a device, has no holes.
    let has_holes = target.metadata().is_ok_and(|meta| meta.is_file()) && target.set_len(size).is_ok();
    let (pipe, mut at) = (Pipe::new(), job.first_block());
    while at < size {
        let data = if has_holes { originals::stored_data(file, at..size).await } else { Ok(Some(at..size)) };
        let Some(data) = data.map_err(|error| container(path, error))? else { break };
        at = data.end;
        for (offset, length) in job.chunks_of(data) {
            let permit = job.chunks.acquire().await;
            if pipe.has_failed() || job.has_failed() {
                return pipe.finish().await.map(|()| false);
            }
            let buffer = job.buffer(length);
            let (job, file, target, path) = (job.clone(), file.clone(), target.clone(), path.to_owned());
            pipe.start(&job.env.clone(), async move {
                let (buffer, result) = file.read_chunk(offset, buffer).await;
                let result = match result {
                    Ok(()) => {
                        target.write_all_at(buffer.as_slice(), offset).map_err(|error| local(&path, error))
                    }
                    Err(error) => Err(container(&path, error)),
                };
                job.give_back(buffer);
                drop(permit);
                result
            });
        }
    }
    pipe.finish().await.map(|()| true)
}

/// Makes `to` a hard link to `first`. What is there stays until the link takes its place.
fn link_locally(first: &Path, to: &Path, unique: u64) -> io::Result<()> {
    match fs::hard_link(first, to) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let beside = path_beside(to, unique);
            fs::hard_link(first, &beside)?;
            let moved = fs::rename(&beside, to);
            // It is still there if the rename has failed, or if both names were links of one file.
            let _ = fs::remove_file(&beside);
            moved
        }
        linked => linked,
    }
}

fn path_beside(path: &Path, unique: u64) -> PathBuf {
    path.with_file_name(OsStr::from_bytes(&name_beside(
        path.file_name().unwrap_or_default().as_bytes(),
        unique,
    )))
}
