//! From the local file system into a container.

use std::{
    fs,
    io::{self, Read},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt},
    },
    path::{Path, PathBuf},
    rc::Rc,
};

use daos_dsp::{Changes, Directory, File, FsError, Kind, NAME_BYTES_MAX, NewEntry, Store};
use daos_xstream::{Env, Rng, boxed, join_all};

use super::{
    CopyError, container,
    job::{Job, Pipe},
    local,
    originals::{self, Turn},
};

/// How often an entry is replaced that somebody else makes again and again.
const REPLACE_ATTEMPTS: u32 = 100;

#[boxed]
pub(super) async fn start<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    from: &Path,
    meta: &fs::Metadata,
    to: &[u8],
) -> Result<(), CopyError> {
    let failed = |error| container(from, error);
    if meta.is_dir() {
        let original = originals::of_local((job.options, job.fs.user()), from, meta)
            .map_err(|error| local(from, error))?;
        let (directory, fresh) = make_top(job, to, &original, from).await.map_err(failed)?;
        return import_tree(job, from, directory, fresh).await;
    }
    // As everywhere: what is copied to a folder comes into it.
    if let (Ok(directory), Some(name)) = (job.fs.open_directory(to).await, from.file_name()) {
        let name = name.as_bytes().to_vec();
        return import_entry(job, from.to_owned(), meta.clone(), directory, name, false).await;
    }
    if to.ends_with(b"/") {
        return Err(failed(FsError::NotADirectory(String::from_utf8_lossy(to).into_owned())));
    }
    let (parent, name) = match to.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&to[..slash + 1], &to[slash + 1..]),
        None => (&b"/"[..], to),
    };
    let parent = job.fs.open_directory(parent).await.map_err(failed)?;
    import_entry(job, from.to_owned(), meta.clone(), parent, name.to_vec(), false).await
}

/// Copies a tree, directory by directory; files are started and not waited for.
async fn import_tree<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    from: &Path,
    directory: Directory<T>,
    fresh: bool,
) -> Result<(), CopyError> {
    let mut pending = vec![(from.to_owned(), directory, fresh)];
    while let Some((path, directory, fresh)) = pending.pop() {
        job.done(|progress| progress.directories += 1);
        for entry in fs::read_dir(&path).map_err(|error| local(&path, error))? {
            let entry = entry.map_err(|error| local(&path, error))?;
            let (from, name) = (entry.path(), entry.file_name().as_bytes().to_vec());
            let kind = entry.file_type().map_err(|error| local(&from, error))?;
            if kind.is_dir() {
                let meta = entry.metadata().map_err(|error| local(&from, error))?;
                let original = originals::of_local((job.options, job.fs.user()), &from, &meta)
                    .map_err(|error| local(&from, error))?;
                let made = make_directory(job, (&directory, &name), &original, &from).await;
                let (child, fresh) = made.map_err(|error| container(&from, error))?;
                pending.push((from, child, fresh));
                continue;
            }
            let (task, parent) = (job.clone(), directory.clone());
            job.start(async move {
                let meta = entry.metadata().map_err(|error| local(&from, error))?;
                import_entry(&task, from, meta, parent, name, fresh).await
            })
            .await;
            if job.has_failed() {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Copies what is no directory.
async fn import_entry<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    from: PathBuf,
    meta: fs::Metadata,
    parent: Directory<T>,
    name: Vec<u8>,
    fresh: bool,
) -> Result<(), CopyError> {
    if !meta.is_file() && !meta.is_symlink() {
        job.done(|progress| progress.skipped += 1);
        return Ok(());
    }
    let mut original = originals::of_local((job.options, job.fs.user()), &from, &meta)
        .map_err(|error| local(&from, error))?;
    let turn = job.stored_copies.turn([meta.dev(), meta.ino(), 0], meta.nlink()).await;
    if link_to_copy(job, turn.as_ref(), (&parent, &name), original.kind)
        .await
        .map_err(|error| container(&from, error))?
    {
        return Ok(());
    }
    let note_copy = || turn.iter().for_each(|turn| turn.note((parent.clone(), name.clone())));
    if meta.is_symlink() {
        original.target =
            fs::read_link(&from).map_err(|error| local(&from, error))?.as_os_str().as_bytes().to_vec();
        let made = replace(&parent, &name, async || parent.make(&name, &original).await);
        made.await.map_err(|error| container(&from, error))?;
        note_copy();
        job.done(|progress| progress.links += 1);
        return Ok(());
    }
    let size = meta.len();
    let mut source = fs::File::open(&from).map_err(|error| local(&from, error))?;
    let mut first = vec![0; size.min(job.first_block()) as usize];
    source.read_exact(&mut first).map_err(|error| short(&from, error))?;
    let new = NewFile { original: &original, first: &first, size, fresh };
    let rest = async |file: &File<T>| import_chunks(job, &from, &source, file, size).await;
    if put_file(job, (&parent, &name), new, &from, rest).await? {
        note_copy();
        job.done(|progress| {
            progress.files += 1;
            progress.bytes = progress.bytes.saturating_add(size);
        });
    }
    Ok(())
}

/// A file that is to be made.
pub(super) struct NewFile<'a> {
    pub original: &'a NewEntry,
    /// Its first block.
    pub first: &'a [u8],
    pub size: u64,
    /// Nothing of its name is there.
    pub fresh: bool,
}

/// Makes a file, over what is there, and has `rest` write what is behind its first block. That says whether the file is whole. `path` is for messages.
pub(super) async fn put_file<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    (parent, name): (&Directory<T>, &[u8]),
    new: NewFile<'_>,
    path: &Path,
    rest: impl AsyncFnOnce(&File<T>) -> Result<bool, CopyError>,
) -> Result<bool, CopyError> {
    let failed = |error| container(path, error);
    let NewFile { original, first, size, fresh } = new;
    let is_whole = size == first.len() as u64;
    // Others see it from now on. It gets its time when it is whole.
    let is_seen = job.fs.is_timed();
    let mut made_as = original.clone();
    made_as.modified = original.modified.filter(|_| is_whole || !is_seen);
    let make = async |name: &[u8]| parent.create_from(name, &made_as, (first, size), fresh).await;
    let mut is_replaced = false;
    let (file, beside) = match make(name).await {
        Err(FsError::Exists(_)) if is_seen => {
            // What is there stays until this one is whole.
            let beside = name_beside(name, job.env.rng().next_u64());
            (make(&beside).await, Some(beside))
        }
        Err(FsError::Exists(_)) => {
            is_replaced = true;
            (replace(parent, name, async || make(name).await).await, None)
        }
        made => (made, None),
    };
    let file = file.map_err(failed)?;
    let object = file.object();
    let finish = async {
        if !is_whole && !rest(&file).await? {
            return Ok(false);
        }
        let closed = if is_seen && !is_whole {
            file.close_with(&times_of(original)).await
        } else {
            file.close().await
        };
        closed.map_err(failed)?;
        if let Some(beside) = &beside {
            job.fs.rename_between((parent, beside), (parent, name), "/", true).await.map_err(failed)?;
        }
        Ok(true)
    };
    let finished = finish.await;
    if !matches!(finished, Ok(true)) && job.answers(finished.as_ref().err()) {
        // What went wrong first is what people have to know.
        let _ = parent.unlink_of(beside.as_deref().unwrap_or(name), object).await;
    }
    match finished {
        // What was there is gone, unless nothing is committed.
        Err(error) if is_replaced => {
            job.fail(error);
            Ok(false)
        }
        finished => finished,
    }
}

/// Makes an entry in the place of the one that may be there. Others may make and remove one of that name meanwhile.
pub(super) async fn replace<T: Store, R>(
    parent: &Directory<T>,
    name: &[u8],
    make: impl AsyncFn() -> Result<R, FsError>,
) -> Result<R, FsError> {
    for _ in 0..REPLACE_ATTEMPTS {
        match make().await {
            Err(FsError::Exists(_)) => match parent.unlink(name).await {
                Ok(()) | Err(FsError::NotFound(_)) => {}
                Err(error) => return Err(error),
            },
            made => return made,
        }
    }
    make().await
}

fn short(path: &Path, error: io::Error) -> CopyError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => CopyError::Changed(path.to_owned()),
        _ => local(path, error),
    }
}

async fn import_chunks<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    path: &Path,
    source: &fs::File,
    file: &File<T>,
    size: u64,
) -> Result<bool, CopyError> {
    let (pipe, mut at) = (Pipe::new(), job.first_block());
    while let Some(data) = originals::local_data(source, at..size).map_err(|error| local(path, error))? {
        at = data.end;
        for (offset, length) in job.chunks_of(data) {
            let permit = job.chunks.acquire().await;
            if pipe.has_failed() || job.has_failed() {
                return pipe.finish().await.map(|()| false);
            }
            let mut buffer = job.buffer(length);
            source.read_exact_at(buffer.as_mut_slice(), offset).map_err(|error| short(path, error))?;
            let (job, file, path) = (job.clone(), file.clone(), path.to_owned());
            pipe.start(&job.env.clone(), async move {
                let (buffer, result) = file.write_chunk(offset, buffer).await;
                job.give_back(buffer);
                drop(permit);
                result.map_err(|error| container(&path, error))
            });
        }
    }
    pipe.finish().await.map(|()| true)
}

/// The change that gives a copy the times of its original.
pub(super) fn times_of(original: &NewEntry) -> Changes {
    let mut times = Changes::default();
    (times.accessed, times.modified) = (original.accessed, original.modified);
    times
}

/// Makes a directory, or opens the one that is there. Also says whether it is new. `path` is for messages.
pub(super) async fn make_directory<E: Env, T: Store>(
    job: &Job<E, T>,
    (parent, name): (&Directory<T>, &[u8]),
    original: &NewEntry,
    path: &Path,
) -> Result<(Directory<T>, bool), FsError> {
    let made = match parent.make(name, original).await {
        Err(FsError::Exists(_)) => return Ok((parent.open_directory(name).await?, false)),
        made => parent.child(name, &made?)?,
    };
    job.state.borrow_mut().made.push((path.to_owned(), made.clone(), times_of(original)));
    Ok((made, true))
}

/// The same for the directory at `to`, into which all is copied.
pub(super) async fn make_top<E: Env, T: Store>(
    job: &Job<E, T>,
    to: &[u8],
    original: &NewEntry,
    path: &Path,
) -> Result<(Directory<T>, bool), FsError> {
    let made = match job.fs.make(to, original).await {
        Err(FsError::Exists(_)) => return Ok((job.fs.open_directory(to).await?, false)),
        Err(error) => return Err(error),
        Ok(_) => job.fs.open_directory(to).await?,
    };
    job.state.borrow_mut().made.push((path.to_owned(), made.clone(), times_of(original)));
    Ok((made, true))
}

/// Makes a name a hard link to the copy that another name of its original has got. False: it needs a copy of its own.
pub(super) async fn link_to_copy<E: Env, T: Store>(
    job: &Job<E, T>,
    turn: Option<&Turn<(Directory<T>, Vec<u8>)>>,
    (parent, name): (&Directory<T>, &[u8]),
    kind: Kind,
) -> Result<bool, FsError> {
    let Some((folder, first)) = turn.and_then(Turn::place).filter(|_| job.fs.is_timed()) else {
        return Ok(false);
    };
    match parent.link(name, (&folder, &first)).await {
        // What is there stays until the link takes its place.
        Err(FsError::Exists(_)) => {
            let beside = name_beside(name, job.env.rng().next_u64());
            parent.link(&beside, (&folder, &first)).await?;
            let moved = job.fs.rename_between((parent, &beside), (parent, name), "/", true).await;
            // It is still there if the rename has failed, or if both names were links of one file.
            let _ = parent.unlink(&beside).await;
            moved?;
        }
        // Another client has removed the copy, or it has as many names as it can have.
        Err(FsError::NotFound(_) | FsError::TooManyLinks(_)) => return Ok(false),
        linked => linked?,
    }
    job.count_further_name(kind);
    Ok(true)
}

/// The name under which a copy is made until it is whole.
pub(super) fn name_beside(name: &[u8], unique: u64) -> Vec<u8> {
    [b".", &name[..name.len().min(NAME_BYTES_MAX - 30)], format!(".copy-{unique:016x}").as_bytes()].concat()
}

/// Gives the directories that were made their times again, where the mount has changed them with every entry.
pub(super) async fn restore_times<E: Env, T: Store>(job: &Rc<Job<E, T>>) -> Result<(), CopyError> {
    let made = std::mem::take(&mut job.state.borrow_mut().made);
    if !job.fs.has_directory_times() {
        return Ok(());
    }
    for some in made.chunks(job.options.files_in_flight.max(1)) {
        let restored = some.iter().map(|(path, directory, times)| async move {
            directory.apply_own(times).await.map_err(|error| container(path, error))
        });
        join_all(restored).await.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}
