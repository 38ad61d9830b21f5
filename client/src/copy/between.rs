//! From one container to another, or to another place in the same one. Nothing touches the local file system.

use std::{cell::RefCell, ffi::OsStr, os::unix::ffi::OsStrExt, path::Path, rc::Rc};

use daos_dsp::{Directory, File, FileType, Fs, FsError, Kind, Options, Store, Visited};
use daos_dsr::client::{Anchor, DsrError};
use daos_types::ObjectId;
use daos_xstream::{Env, IoBuffer, boxed, join_all, rpc::Status};

use super::{
    ATTEMPTS_MAX, CopyError, CopyOptions, Progress, Trust, commit, container, import,
    job::{Job, Pipe},
    originals,
};
use crate::Container;

/// Names that one request lists.
pub(super) const PAGE_NAMES: u32 = 512;

/// Copies the file or tree at `from` in `source` to `to` in `into`, which is open for writing, and commits it. What is copied is the
/// newest committed state of `source`. `to` and `report` are as in [`import`](super::import()); so is what happens if the engine
/// restarts meanwhile. `trust` decides whether privileges are copied. [`Trust::between`] finds it for two containers.
pub async fn between_with<E: Env>(
    source: &Container<E>,
    from: &[u8],
    into: &Container<E>,
    to: &[u8],
    options: CopyOptions,
    trust: Trust,
    report: impl FnMut(&Progress) + 'static,
) -> Result<Progress, CopyError> {
    let failed = |error| container(shown(from), error);
    let report = Rc::new(RefCell::new(report));
    let read_at = match source.handle().is_timed() {
        // A copy would move on to its next snapshot.
        true => source.handle().shown().await.map_err(|error| failed(FsError::Storage(error.into())))?,
        false => {
            let state = source.handle().epoch_query().await;
            Some(state.map_err(|error| failed(FsError::Storage(error.into())))?.container_hce)
        }
    };
    let source =
        Fs::mount(source.objects(), Options { read_at, ..source.fs_options() }).await.map_err(failed)?;
    let mut attempts = 0;
    loop {
        let mount = Options { directory_times: false, ..into.fs_options() };
        let target = Fs::mount(into.objects(), mount).await.map_err(|error| container(shown(to), error))?;
        let shared = report.clone();
        let shown_progress = move |progress: &Progress| (shared.borrow_mut())(progress);
        attempts += 1;
        match copy(into.env(), (&source, from), (&target, to), (options, trust), shown_progress).await {
            Err(CopyError::Container {
                error: FsError::Storage(DsrError::Target { status, .. }), ..
            }) if Status(status) == Status::INTERRUPTED && attempts < ATTEMPTS_MAX => {
                let discarded = into.discard_uncommitted().await;
                discarded.map_err(|error| container(shown(to), FsError::Storage(error.into())))?;
            }
            outcome => return outcome,
        }
    }
}

pub(super) fn shown(path: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(path))
}

/// Copies between two mounts, and commits.
async fn copy<E: Env, T: Store>(
    env: &E,
    (source, from): (&Fs<T>, &[u8]),
    (target, to): (&Fs<T>, &[u8]),
    options: (CopyOptions, Trust),
    report: impl FnMut(&Progress) + 'static,
) -> Result<Progress, CopyError> {
    let job = Job::new(env, target, options, Box::new(report));
    let walked = start(&job, source, from, to).await;
    commit(&job, walked, shown(to)).await
}

#[boxed]
async fn start<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    source: &Fs<T>,
    from: &[u8],
    to: &[u8],
) -> Result<(), CopyError> {
    let (read, write) = (|error| container(shown(from), error), |error: FsError| container(shown(to), error));
    let inode = source.stat(from).await.map_err(read)?;
    if inode.file_type == FileType::Directory {
        let directory = source.open_directory(from).await.map_err(read)?;
        let original = job.copy_of(&inode, directory.extended_attributes().await.map_err(read)?, shown(to));
        let (child, _) = import::make_top(job, to, &original, shown(to)).await.map_err(write)?;
        return copy_tree(job, directory, child, to).await;
    }
    let (from_parent, from_name) = split(from);
    let directory = source.open_directory(from_parent).await.map_err(read)?;
    // As everywhere: what is copied to a folder comes into it.
    let place = match job.fs.open_directory(to).await {
        Ok(parent) => Place { parent, name: from_name.to_vec(), path: [to, &b"/"[..], from_name].concat() },
        Err(error) if !error.is_absence() => return Err(write(error)),
        Err(_) => {
            let (to_parent, to_name) = split(to);
            let parent = job.fs.open_directory(to_parent).await.map_err(write)?;
            Place { parent, name: to_name.to_vec(), path: to.to_vec() }
        }
    };
    // The copy of a link would replace the file that the link leads to, and leave a loop.
    let is_link = source.lstat(from).await.map_err(read)?.file_type == FileType::Symlink;
    if is_link && place.parent.stat(&place.name).await.is_ok_and(|replaced| replaced.object == inode.object) {
        let what = "the link that is copied leads to this file; name another place";
        return Err(write(FsError::Invalid(what.to_owned())));
    }
    let own = place.parent.object();
    copy_entry(job, &directory, from_name, &place, own).await.map(drop)
}

/// A path's directory and its last name.
pub(super) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    let path = path.strip_suffix(b"/").unwrap_or(path);
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash + 1], &path[slash + 1..]),
        None => (b"/", path),
    }
}

/// Where an entry goes.
struct Place<T> {
    parent: Directory<T>,
    name: Vec<u8>,
    /// The same as a path, for messages.
    path: Vec<u8>,
}

/// A directory that was found, the one that was made for it, and the path of that.
type Found<T> = Rc<RefCell<Vec<(Directory<T>, Directory<T>, Vec<u8>)>>>;

/// Copies what is in a directory. What a name stands for shows only when it is fetched, so every name is a task, and directories that
/// turn up are gone through afterwards.
async fn copy_tree<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    from: Directory<T>,
    to: Directory<T>,
    path: &[u8],
) -> Result<(), CopyError> {
    // Who copies a folder into itself wants one copy, not one in another without end.
    let (own, visited) = (to.object(), Visited::default());
    let found: Found<T> = Rc::new(RefCell::new(vec![(from, to, path.to_vec())]));
    loop {
        // Names under way may still turn out to be directories.
        let next = found.borrow_mut().pop();
        let Some((from, to, path)) = next else {
            drop(join_all((0..job.options.files_in_flight.max(1)).map(|_| job.files.acquire())).await);
            match found.borrow().is_empty() || job.has_failed() {
                true => return Ok(()),
                false => continue,
            }
        };
        if let Err(error) = from.visit(&visited).await {
            job.note(Err(container(shown(&path), error)));
            continue;
        }
        job.done(|progress| progress.directories += 1);
        let mut anchor = Some(Anchor::default());
        while let Some(start) = anchor {
            let page = match from.list(&start, PAGE_NAMES).await {
                Ok(page) => page,
                Err(error) => {
                    job.note(Err(container(shown(&path), error)));
                    if job.has_failed() {
                        return Ok(());
                    }
                    break;
                }
            };
            for name in page.items {
                let path = [&path[..], b"/", &name].concat();
                let place = Place { parent: to.clone(), name: name.clone(), path };
                let (task, from, found) = (job.clone(), from.clone(), found.clone());
                let copy = async move {
                    if let Some((inner, made)) = copy_entry(&task, &from, &name, &place, own).await? {
                        found.borrow_mut().push((inner, made, place.path));
                    }
                    Ok(())
                };
                job.start(copy).await;
                if job.has_failed() {
                    return Ok(());
                }
            }
            anchor = page.next;
        }
    }
}

/// Copies a file or link, over what is there. Of a directory makes the counterpart, and returns both, unless it is `own`: the one
/// that all is copied into.
async fn copy_entry<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    from: &Directory<T>,
    name: &[u8],
    to: &Place<T>,
    own: ObjectId,
) -> Result<Option<(Directory<T>, Directory<T>)>, CopyError> {
    let failed = |error| container(shown(&to.path), error);
    let (inode, mut first, source, xattrs) = match from.open_and_read_all(name).await {
        // Others have removed it since it was found.
        Err(FsError::NotFound(_)) => return Ok(None),
        read => read.map_err(failed)?,
    };
    let (original, place) = (job.copy_of(&inode, xattrs, shown(&to.path)), (&to.parent, &to.name[..]));
    let turn = job.stored_copies.turn(inode.object.to_parts().into(), inode.links().into()).await;
    if import::link_to_copy(job, turn.as_ref(), place, original.kind).await.map_err(failed)? {
        return Ok(None);
    }
    let note_copy = || turn.iter().for_each(|turn| turn.note((to.parent.clone(), to.name.clone())));
    match original.kind {
        Kind::Directory if inode.object == own => return Ok(None),
        Kind::Directory => {
            let (made, _) =
                import::make_directory(job, place, &original, shown(&to.path)).await.map_err(failed)?;
            return Ok(Some((from.child(name, &inode).map_err(failed)?, made)));
        }
        Kind::Symlink => {
            let make = async || to.parent.make(&to.name, &original).await;
            import::replace(&to.parent, &to.name, make).await.map_err(failed)?;
            note_copy();
            job.done(|progress| progress.links += 1);
        }
        Kind::Fifo | Kind::Socket | Kind::CharDevice | Kind::BlockDevice => {
            job.done(|progress| progress.skipped += 1)
        }
        Kind::File => {
            let size = inode.size;
            let wanted = size.min(job.first_block()) as usize;
            if let Some(source) = source.as_ref().filter(|_| first.len() < wanted) {
                // The two containers may store files differently, and a file may begin with a hole.
                let (buffer, read) = source.read(0, IoBuffer::zeroed(wanted)).await;
                read.map_err(failed)?;
                first = buffer.as_slice().to_vec();
            }
            let tail = first.split_off(wanted.min(first.len()));
            let new = import::NewFile { original: &original, first: &first, size, fresh: false };
            let rest = async |made: &File<T>| match &source {
                Some(source) => copy_chunks(job, source, made, &to.path, size).await,
                None if tail.is_empty() => Ok(true),
                None => made
                    .write_chunk(wanted as u64, IoBuffer::copy_of(&tail))
                    .await
                    .1
                    .map(|()| true)
                    .map_err(failed),
            };
            if !import::put_file(job, (&to.parent, &to.name), new, shown(&to.path), rest).await? {
                return Ok(None);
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

pub(super) async fn copy_chunks<E: Env, T: Store>(
    job: &Rc<Job<E, T>>,
    source: &File<T>,
    target: &File<T>,
    path: &[u8],
    size: u64,
) -> Result<bool, CopyError> {
    let (pipe, mut at) = (Pipe::new(), job.first_block());
    while let Some(data) =
        originals::stored_data(source, at..size).await.map_err(|error| container(shown(path), error))?
    {
        at = data.end;
        for (offset, length) in job.chunks_of(data) {
            let permit = job.chunks.acquire().await;
            if pipe.has_failed() || job.has_failed() {
                return pipe.finish().await.map(|()| false);
            }
            let buffer = job.buffer(length);
            let (job, source, target, path) = (job.clone(), source.clone(), target.clone(), path.to_vec());
            pipe.start(&job.env.clone(), async move {
                let (buffer, read) = source.read(offset, buffer).await;
                let (buffer, result) = match read {
                    Ok(_) => target.write_chunk(offset, buffer).await,
                    Err(error) => (buffer, Err(error)),
                };
                job.give_back(buffer);
                drop(permit);
                result.map_err(|error| container(shown(&path), error))
            });
        }
    }
    pipe.finish().await.map(|()| true)
}
