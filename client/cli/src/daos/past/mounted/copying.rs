//! Carries the plan of a restore out, by system calls on a mount.
//!
//! # Invariants
//!
//! * A file gets its name only when it is whole and stored.
//! * A task that makes a name replaces nothing. One that replaces a file does so in one step.

use std::{
    collections::BTreeMap,
    fs::File,
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, BufWriter, Read, Seek},
    os::fd::{AsRawFd, OwnedFd},
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use daos::copy::{CopyError, Progress, Step};
use rustix::{
    fs::{self, AtFlags, FileType, Gid, Mode, OFlags, SeekFrom, Stat, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};

use super::{
    FOLDER, Mounted,
    planning::{Plan, Task, content, reason},
    split,
};

/// Files that are copied at once. Each call waits for an engine.
const THREADS: usize = 16;
const CHUNK_BYTES: usize = 1 << 20;
/// The longest extended attribute, and the longest list of their names.
const XATTR_BYTES_MAX: usize = 1 << 16;

/// An entry with all that a copy of it gets.
pub(super) struct Original {
    pub stat: Stat,
    /// Of a file or folder.
    pub file: Option<File>,
    /// Of a symbolic link.
    pub target: Vec<u8>,
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

fn xattr_names(file: &File) -> io::Result<Vec<Vec<u8>>> {
    let mut names = Vec::with_capacity(XATTR_BYTES_MAX);
    fs::flistxattr(file, rustix::buffer::spare_capacity(&mut names))?;
    Ok(names.split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(<[u8]>::to_vec).collect())
}

impl Original {
    pub fn read(mounted: &Mounted, path: &[u8]) -> io::Result<Self> {
        let mut own =
            Self { stat: mounted.stat(path)?, file: None, target: Vec::new(), xattrs: BTreeMap::new() };
        match own.kind() {
            FileType::Symlink => {
                let (folder, name) = split(path);
                own.target =
                    fs::readlinkat(mounted.open(folder, OFlags::PATH)?, name, Vec::new())?.into_bytes();
            }
            FileType::RegularFile | FileType::Directory => {
                let file = File::from(mounted.open(path, OFlags::RDONLY | OFlags::NONBLOCK)?);
                for name in xattr_names(&file)? {
                    let mut value = Vec::with_capacity(XATTR_BYTES_MAX);
                    fs::fgetxattr(&file, &name, rustix::buffer::spare_capacity(&mut value))?;
                    own.xattrs.insert(name, value);
                }
                own.file = Some(file);
            }
            _ => {}
        }
        Ok(own)
    }

    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    fn times(&self) -> Timestamps {
        let time = |tv_sec, nanoseconds| Timespec { tv_sec, tv_nsec: nanoseconds as _ };
        let Stat { st_atime, st_atime_nsec, st_mtime, st_mtime_nsec, .. } = self.stat;
        Timestamps {
            last_access: time(st_atime, st_atime_nsec),
            last_modification: time(st_mtime, st_mtime_nsec),
        }
    }

    /// Gives a file or folder its owner as far as the caller may, its extended attributes and its mode.
    fn give_access(&self, to: &File) -> io::Result<()> {
        let (now, mut mode) = (fs::fstat(to)?, Mode::from_raw_mode(self.stat.st_mode));
        if now.st_uid != self.stat.st_uid
            && fs::fchown(to, Some(Uid::from_raw(self.stat.st_uid)), None).is_err()
        {
            mode -= Mode::SUID;
        }
        if now.st_gid != self.stat.st_gid
            && fs::fchown(to, None, Some(Gid::from_raw(self.stat.st_gid))).is_err()
        {
            // Another group must not get the rights of the old one.
            mode -= Mode::SGID | Mode::RWXG;
        }
        // Others are not the caller's to set.
        let is_own = |name: &[u8]| name.starts_with(b"user.") || name.starts_with(b"system.posix_acl");
        for name in xattr_names(to)?.iter().filter(|name| is_own(name) && !self.xattrs.contains_key(*name)) {
            fs::fremovexattr(to, name)?;
        }
        // An access list may take the right to set the others.
        for (name, value) in self.xattrs.iter().rev() {
            fs::fsetxattr(to, name, value, XattrFlags::empty())
                .or_else(|error| if is_own(name) { Err(error) } else { Ok(()) })?;
        }
        Ok(fs::fchmod(to, mode)?)
    }

    /// A whole copy of a file, without a name.
    fn copy_into(&self, mut from: &File, folder: &OwnedFd) -> io::Result<File> {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let (mut to, size) =
            (File::from(fs::openat(folder, ".", flags, Mode::RUSR | Mode::WUSR)?), self.stat.st_size as u64);
        let (is_sparse, mut at) = ((self.stat.st_blocks as u64) * 512 < size, 0);
        while at < size {
            let (start, end) = match is_sparse.then(|| fs::seek(from, SeekFrom::Data(at))) {
                None => (0, size),
                Some(Err(Errno::NXIO)) => break,
                Some(start) => (start?, fs::seek(from, SeekFrom::Hole(start?))?),
            };
            from.seek(io::SeekFrom::Start(start))?;
            to.seek(io::SeekFrom::Start(start))?;
            let mut writer = BufWriter::with_capacity(CHUNK_BYTES.min((end - start) as usize), &to);
            // Between two files the library would try calls that a mount lacks, and then copy in pieces of 8 KiB.
            let mut reader: &mut dyn Read = &mut from.take(end - start);
            if io::copy(&mut reader, &mut writer)? != end - start {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            writer.into_inner()?;
            at = end;
        }
        if at < size {
            to.set_len(size)?;
        }
        self.give_access(&to)?;
        fs::futimens(&to, &self.times())?;
        to.sync_all()?;
        Ok(to)
    }
}

impl Task {
    /// Makes a folder unless one is there. Its owner can fill it, whatever its mode was.
    fn make_folder(&self, mounted: &Mounted) -> io::Result<bool> {
        let (old, (above, name)) = (Original::read(mounted, &self.source)?, split(&self.path));
        let above = mounted.open(above, OFlags::PATH)?;
        if self.step == Some(Step::Replace)
            && mounted.open(&self.path, OFlags::PATH | OFlags::DIRECTORY).is_err()
        {
            fs::unlinkat(&above, name, AtFlags::empty())?;
        }
        match fs::mkdirat(&above, name, Mode::RWXU) {
            Err(Errno::EXIST) if self.step == Some(Step::Make) => return Ok(false),
            Err(Errno::EXIST) => {}
            made => made?,
        }
        // So a restore that is killed leaves the right mode, or nearly.
        let mut open = old;
        open.stat.st_mode |= Mode::RWXU.bits();
        open.give_access(&mounted.open(&self.path, FOLDER)?.into()).map(|()| true)
    }

    fn finish_folder(&self, mounted: &Mounted) -> io::Result<()> {
        let (mut old, folder) =
            (Original::read(mounted, &self.source)?, File::from(mounted.open(&self.path, FOLDER)?));
        let is_opened =
            self.step.is_some() || fs::fstat(&folder)?.st_mode == old.stat.st_mode | Mode::RWXU.bits();
        if is_opened && !Mode::from_raw_mode(old.stat.st_mode).contains(Mode::RWXU) {
            old.give_access(&folder)?;
        }
        if let Some(untouched) = &self.times {
            old.stat = mounted.stat(untouched)?;
        }
        match fs::futimens(&folder, &old.times()) {
            // It is another user's.
            Err(Errno::PERM) if self.step.is_none() => Ok(()),
            set => Ok(set?),
        }
    }

    /// Makes what is no folder. Returns its original, unless another one has taken the name.
    fn make_file(&self, mounted: &Mounted) -> io::Result<Option<Original>> {
        let (old, (above, name)) = (Original::read(mounted, &self.source)?, split(&self.path));
        let above = mounted.open(above, OFlags::PATH)?;
        let twin = self
            .twin
            .as_deref()
            .filter(|twin| mounted.stat(twin).is_ok_and(|stat| content(&stat) == content(&old.stat)));
        let copy = old
            .file
            .as_ref()
            .filter(|_| twin.is_none())
            .map(|file| old.copy_into(file, &above))
            .transpose()?;
        let make = |name: &[u8]| {
            if let Some((folder, first)) = twin.map(split) {
                return fs::linkat(
                    mounted.open(folder, OFlags::PATH)?,
                    first,
                    &above,
                    name,
                    AtFlags::empty(),
                );
            } else if let Some(copy) = &copy {
                return fs::linkat(
                    fs::CWD,
                    format!("/proc/self/fd/{}", copy.as_raw_fd()),
                    &above,
                    name,
                    AtFlags::SYMLINK_FOLLOW,
                );
            }
            match old.kind() {
                FileType::Symlink => fs::symlinkat(&old.target, &above, name)?,
                kind => {
                    fs::mknodat(&above, name, kind, Mode::from_raw_mode(old.stat.st_mode), old.stat.st_rdev)?
                }
            }
            let (uid, gid) = (Uid::from_raw(old.stat.st_uid), Gid::from_raw(old.stat.st_gid));
            let _ = fs::chownat(&above, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW);
            fs::utimensat(&above, name, &old.times(), AtFlags::SYMLINK_NOFOLLOW)
        };
        if self.step == Some(Step::Make) {
            return match make(name) {
                Err(Errno::EXIST) => Ok(None),
                made => Ok(made.map(|()| Some(old))?),
            };
        }
        // The name is always the same, so the next run removes what a killed one has left.
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        let beside = format!(".restore-{:016x}", hasher.finish());
        let _ = fs::unlinkat(&above, &beside, AtFlags::empty());
        let replaced = make(beside.as_bytes()).and_then(|()| fs::renameat(&above, &beside, &above, name));
        // A rename between two names of one file leaves both.
        let _ = fs::unlinkat(&above, &beside, AtFlags::empty());
        match replaced {
            // Another restore is at the same name.
            Err(Errno::EXIST | Errno::NOENT) => Ok(None),
            replaced => Ok(replaced.map(|()| Some(old))?),
        }
    }
}

impl Plan {
    /// `report` is called after every file.
    pub fn run(self, mounted: &Mounted, report: impl Fn(&Progress) + Sync) -> Result<Progress, CopyError> {
        let state = Mutex::new((Progress::default(), self.left));
        let note = |task: &Task, outcome: io::Result<&dyn Fn(&mut Progress)>| {
            let (progress, left) = &mut *state.lock().expect("no thread has panicked");
            match outcome {
                Ok(count) => count(progress),
                Err(error) => left.push((task.path.clone(), reason(&error))),
            }
            report(progress);
        };
        let mut folders = Vec::new();
        for task in self.tasks.iter().filter(|task| task.is_folder) {
            match if task.step.is_some() { task.make_folder(mounted) } else { Ok(false) } {
                Ok(is_new) => {
                    folders.push(task);
                    note(task, Ok(&|progress| progress.directories += u64::from(is_new)));
                }
                Err(error) => note(task, Err(error)),
            }
        }
        // A further name needs the first one.
        for are_twins in [false, true] {
            let files = Vec::from_iter(
                self.tasks.iter().filter(|task| !task.is_folder && task.twin.is_some() == are_twins),
            );
            in_parallel(&files, |task| match task.make_file(mounted) {
                Ok(None) => {}
                Ok(Some(old)) if old.kind().is_symlink() => note(task, Ok(&|progress| progress.links += 1)),
                Ok(Some(old)) => {
                    let bytes = if are_twins { 0 } else { old.stat.st_size as u64 };
                    note(
                        task,
                        Ok(&|progress| {
                            (progress.files, progress.bytes) = (progress.files + 1, progress.bytes + bytes)
                        }),
                    );
                }
                Err(error) => note(task, Err(error)),
            });
        }
        for task in folders.into_iter().rev() {
            note(task, task.finish_folder(mounted).map(|()| &(|_: &mut Progress| {}) as _));
        }
        fs::fsync(&mounted.desk)
            .map_err(|error| CopyError::Local { path: "/".into(), error: error.into() })?;
        let (done, mut left) = state.into_inner().expect("no thread has panicked");
        left.sort_unstable();
        if left.is_empty() { Ok(done) } else { Err(CopyError::Partial { done, left }) }
    }
}

fn in_parallel(tasks: &[&Task], work: impl Fn(&Task) + Sync) {
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..THREADS.min(tasks.len()) {
            scope.spawn(|| {
                while let Some(task) = tasks.get(next.fetch_add(1, Ordering::Relaxed)) {
                    work(task);
                }
            });
        }
    });
}
