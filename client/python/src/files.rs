//! Files and folders of a container.

use std::{ffi::OsString, os::unix::ffi::OsStringExt, rc::Rc};

use daos::{
    Anchor, ClientEnv, DaosError, Fs, FsError, IoBuffer, Objects,
    fs::{Changes, FileType, Inode, OpenFlags, RenameMode, Replace, SetAttributes, Timestamp},
    own_attributes,
};
use pyo3::{
    exceptions::PyValueError,
    prelude::*,
    types::{PyBytes, PyDict, PyList},
};

use crate::{
    calls::{There, World, nothing, object, plain},
    error::raised,
    memory::{Data, Path},
    open_files::{Draft, File, OpenDraft},
    scan,
    whole_files::{self, Read},
};

/// Entries that one request lists.
const ENTRIES_AT_ONCE: u32 = 500;

pub type FileSystem = Fs<Objects<ClientEnv>>;

fn timestamp(seconds: f64) -> PyResult<Timestamp> {
    let whole = Some(seconds.floor()).filter(|whole| whole.abs() < i64::MAX as f64);
    let whole = whole.ok_or_else(|| PyValueError::new_err(format!("{seconds} is no time")))?;
    Ok(Timestamp { seconds: whole as i64, nanoseconds: (((seconds - whole) * 1e9) as u32).min(999_999_999) })
}

fn closed() -> FsError {
    FsError::Invalid("it was closed".to_owned())
}

fn replace_of(exclusive: bool, in_place: bool) -> Replace {
    match (exclusive, in_place) {
        (true, _) => Replace::Never,
        (false, true) => Replace::Contents,
        (false, false) => Replace::Name,
    }
}

/// What is known of a file or folder.
#[pyclass(frozen, get_all, module = "daos")]
pub struct Entry {
    /// The last part of its path.
    name: OsString,
    /// `file`, `directory` or `link`.
    r#type: &'static str,
    /// Bytes.
    size: u64,
    /// As `os.stat` has it.
    mode: u32,
    uid: u32,
    gid: u32,
    /// Seconds since 1970.
    mtime: f64,
    atime: f64,
    ctime: f64,
    /// How many names it has.
    nlink: u32,
    /// A number that no other file has at the same time.
    ino: u64,
    /// Where a link leads.
    target: Option<OsString>,
}

impl Entry {
    pub fn new(name: &[u8], inode: &Inode) -> Self {
        let seconds = |time: Timestamp| time.seconds as f64 + f64::from(time.nanoseconds) * 1e-9;
        Self {
            name: OsString::from_vec(name.to_vec()),
            r#type: match inode.file_type {
                FileType::File => "file",
                FileType::Directory => "directory",
                FileType::Symlink => "link",
            },
            size: inode.size,
            mode: inode.kind().mode_bits() | inode.permissions,
            nlink: inode.links(),
            uid: inode.uid,
            gid: inode.gid,
            mtime: seconds(inode.modification_time()),
            atime: seconds(inode.access_time()),
            ctime: seconds(inode.change_time()),
            ino: inode.number(),
            target: inode.link.clone().map(OsString::from_vec),
        }
    }
}

#[pymethods]
impl Entry {
    fn __repr__(&self) -> String {
        format!("<daos.Entry {:?}: {}, {} bytes>", self.name, self.r#type, self.size)
    }
}

/// The file system of a container. Paths begin with a slash.
#[pyclass(frozen, module = "daos")]
pub struct Mount(pub There);

impl Mount {
    fn act<F: Future<Output = Result<(), FsError>> + 'static>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(Rc<FileSystem>, Rc<World>) -> F + Send + 'static,
    ) -> PyResult<Py<PyAny>> {
        let call = |fs, world| {
            let done = call(fs, world);
            async move { done.await.map_err(DaosError::from) }
        };
        self.0.call(py, call, nothing)
    }
}

#[pymethods]
impl Mount {
    /// The same file system, whose calls are awaited.
    #[getter]
    fn aio(&self) -> Self {
        Self(self.0.to_async())
    }

    /// What is known of a file or folder. Of a link: of what it leads to, unless you say otherwise.
    #[pyo3(signature = (path, *, follow = true))]
    fn stat(&self, py: Python<'_>, path: Path, follow: bool) -> PyResult<Py<PyAny>> {
        let stat = move |fs: Rc<FileSystem>, _| async move {
            let inode = if follow { fs.stat(&path.0).await? } else { fs.lstat(&path.0).await? };
            let name = path.0.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            Ok(Entry::new(name, &inode))
        };
        self.0.call(py, stat, plain)
    }

    /// The entries of a folder.
    #[pyo3(signature = (path = Path(b"/".to_vec())))]
    fn list(&self, py: Python<'_>, path: Path) -> PyResult<Py<PyAny>> {
        let list = move |fs: Rc<FileSystem>, _| async move {
            let (folder, mut entries, mut anchor) =
                (fs.open_directory(&path.0).await?, Vec::new(), Anchor::default());
            loop {
                let page = folder.list_with_attributes(&anchor, ENTRIES_AT_ONCE).await?;
                entries.extend(page.items.iter().map(|entry| Entry::new(&entry.name, &entry.inode)));
                match page.next {
                    Some(next) => anchor = next,
                    None => return Ok(entries),
                }
            }
        };
        self.0.call(py, list, plain)
    }

    /// Scans the tree below a folder, on all targets at once. Names come in no order.
    ///
    /// Conditions: `name` (a pattern such as `*.h5`), `type`, `uid`, `gid`, `larger_than` and `smaller_than` (bytes), `before` and `after`
    /// (seconds since 1970), `time` (`modified`, `accessed`, `changed` or `latest`), and `max_depth`.
    #[pyo3(signature = (path = Path(b"/".to_vec()), **conditions))]
    fn find(
        &self,
        py: Python<'_>,
        path: Path,
        conditions: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Py<PyAny>> {
        scan::find(py, &self.0, path, scan::options_of(conditions)?)
    }

    /// Adds up what `find` would give: a dict of `Usage` by `user`, by `group`, or by `folder` for `path` and `depth` levels below it.
    ///
    /// With `stored` it counts the space that files take without their holes, instead of their sizes.
    #[pyo3(signature = (path = Path(b"/".to_vec()), *, by = "folder", depth = 1, stored = false, **conditions))]
    fn du(
        &self,
        py: Python<'_>,
        path: Path,
        by: &str,
        depth: u32,
        stored: bool,
        conditions: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Py<PyAny>> {
        let mut options = scan::options_of(conditions)?;
        options.measures = stored;
        scan::du(py, &self.0, (path, options), (by, depth))
    }

    /// Removes files, links and empty folders that `find` has given, unless they have changed since or are open.
    /// Pipes, sockets and devices go only if `find` was given their `type`: `fifo`, `socket`, `char-device` or `block-device`.
    ///
    /// Returns a word for each: `removed`, `changed`, `in_use`, `protected` or `not_empty`.
    fn purge(&self, py: Python<'_>, found: &Bound<'_, PyAny>) -> PyResult<Py<PyAny>> {
        scan::purge(py, &self.0, found)
    }

    /// Makes a folder.
    #[pyo3(signature = (path, mode = 0o777))]
    fn mkdir(&self, py: Python<'_>, path: Path, mode: u32) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, _| async move { fs.mkdir(&path.0, own_attributes(&fs, mode)).await.map(drop) })
    }

    /// Makes a folder with this mode, and its missing parents with the usual one. Returns whether the folder is new.
    #[pyo3(signature = (path, mode = 0o777))]
    fn makedirs(&self, py: Python<'_>, path: Path, mode: u32) -> PyResult<Py<PyAny>> {
        let make = move |fs: Rc<FileSystem>, _| async move {
            let usual = own_attributes(&fs, 0o777);
            Ok(fs
                .mkdir_all_with(&path.0, usual, daos::fs::Attributes { permissions: mode & 0o7777, ..usual })
                .await?)
        };
        self.0.call(py, make, plain)
    }

    /// Removes a folder with all that is in it. Symbolic links are not followed.
    fn rmtree(&self, py: Python<'_>, path: Path) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, _| async move { fs.remove_tree(&path.0).await.map(drop) })
    }

    /// Removes an empty folder.
    fn rmdir(&self, py: Python<'_>, path: Path) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, _| async move { fs.rmdir(&path.0).await })
    }

    /// Removes a file or a link.
    fn unlink(&self, py: Python<'_>, path: Path) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, _| async move { fs.unlink(&path.0).await })
    }

    /// Gives something another name. What has that name is replaced. A timed container can refuse that instead, with `replace=False`.
    #[pyo3(signature = (source, target, *, replace = true))]
    fn rename(&self, py: Python<'_>, source: Path, target: Path, replace: bool) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, _| async move {
            match replace {
                true => fs.rename(&source.0, &target.0).await,
                false => fs.rename_with(&source.0, &target.0, RenameMode::NoReplace).await,
            }
        })
    }

    /// Makes a link that leads to `target`.
    fn symlink(&self, py: Python<'_>, target: Path, path: Path) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, _| async move {
            fs.symlink(&target.0, &path.0, own_attributes(&fs, 0o777)).await.map(drop)
        })
    }

    /// Where a symbolic link leads.
    fn readlink(&self, py: Python<'_>, path: Path) -> PyResult<Py<PyAny>> {
        let read =
            move |fs: Rc<FileSystem>, _| async move { Ok(OsString::from_vec(fs.readlink(&path.0).await?)) };
        self.0.call(py, read, plain)
    }

    /// Gives a file a further name: a hard link.
    fn link(&self, py: Python<'_>, existing: Path, new: Path) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, _| async move { fs.link(&existing.0, &new.0).await })
    }

    /// Gives a file or folder the mode, group, times, ACLs and user attributes of `source`, which lies in the file system `of`.
    fn copystat(&self, py: Python<'_>, path: Path, of: &Self, source: Path) -> PyResult<Py<PyAny>> {
        let number = self.0.number_of(&of.0)?;
        self.act(py, move |fs, world| async move {
            let of = world.get::<FileSystem>(number).ok_or_else(closed)?;
            whole_files::copy_attributes((&of, &source.0), (&fs, &path.0)).await
        })
    }

    /// Sets permissions.
    fn chmod(&self, py: Python<'_>, path: Path, mode: u32) -> PyResult<Py<PyAny>> {
        let set = SetAttributes { permissions: Some(mode & 0o7777), ..SetAttributes::default() };
        self.act(py, move |fs, _| async move { fs.set_attributes(&path.0, set).await })
    }

    /// Sets the times of the last access and change, in seconds since 1970.
    fn utime(&self, py: Python<'_>, path: Path, atime: f64, mtime: f64) -> PyResult<Py<PyAny>> {
        let mut changes = Changes::default();
        (changes.accessed, changes.modified) = (Some(timestamp(atime)?), Some(timestamp(mtime)?));
        self.act(py, move |fs, _| async move { fs.apply(&path.0, &changes).await })
    }

    /// Opens a file: `r` to read, `r+` to change it, `w` to begin anew, `a` to append. With `x` there must be none yet.
    ///
    /// Reads and writes say at which offset. `daos.filesystem` makes files of Python's own kind of these.
    #[pyo3(signature = (path, mode = "r", *, permissions = 0o666))]
    fn open(&self, py: Python<'_>, path: Path, mode: &str, permissions: u32) -> PyResult<Py<PyAny>> {
        let usual = OpenFlags::default();
        let (is_made, flags) = match mode.replacen('b', "", 1).as_str() {
            "r" => (false, usual),
            "r+" => (false, OpenFlags { write: true, ..usual }),
            "w" | "w+" => (true, OpenFlags { write: true, truncate: true, ..usual }),
            "x" | "x+" => (true, OpenFlags { write: true, exclusive: true, ..usual }),
            "a" | "a+" => (true, OpenFlags { append: true, ..usual }),
            _ => {
                return Err(PyValueError::new_err(format!(
                    "a file is opened as r, r+, w, x or a, not {mode:?}"
                )));
            }
        };
        let opened = self.0.opened();
        let open = move |fs: Rc<FileSystem>, world: Rc<World>| async move {
            let create = is_made.then(|| own_attributes(&fs, permissions));
            Ok(world.keep(fs.open_with(&path.0, OpenFlags { create, ..flags }).await?))
        };
        self.0.call(py, open, move |py, number| plain(py, File(opened(number), flags != usual)))
    }

    /// The bytes of a file: all, or those of the slice `[start:end]`.
    #[pyo3(signature = (path, start = None, end = None))]
    fn read(&self, py: Python<'_>, path: Path, start: Option<i64>, end: Option<i64>) -> PyResult<Py<PyAny>> {
        let read = move |fs: Rc<FileSystem>, _| async move {
            Ok(whole_files::read_one(&fs, &path.0, (start, end)).await?)
        };
        self.0.call(py, read, |py, bytes: IoBuffer| object(PyBytes::new(py, bytes.as_slice())))
    }

    /// All bytes of each of these files. They are read at the same time, and each folder is looked up once.
    fn read_many(&self, py: Python<'_>, paths: Vec<Path>) -> PyResult<Py<PyAny>> {
        let read = move |fs: Rc<FileSystem>, _| async move {
            let wanted = Vec::from_iter(paths.iter().map(|path| (&path.0[..], (None, None))));
            Ok(whole_files::read_all(&fs, &wanted).await.into_iter().collect::<Result<Vec<_>, _>>()?)
        };
        self.0.call(py, read, |py, files: Vec<IoBuffer>| {
            object(PyList::new(py, files.into_iter().map(|bytes| PyBytes::new(py, bytes.as_slice())))?)
        })
    }

    /// The same for slices, each `(path, start, end)`. One that fails has its exception in place of its bytes.
    fn read_slices(
        &self,
        py: Python<'_>,
        slices: Vec<(Path, Option<i64>, Option<i64>)>,
    ) -> PyResult<Py<PyAny>> {
        let read = move |fs: Rc<FileSystem>, _| async move {
            let wanted =
                Vec::from_iter(slices.iter().map(|(path, start, end)| (&path.0[..], (*start, *end))));
            Ok(whole_files::read_all(&fs, &wanted).await)
        };
        self.0.call(py, read, |py, slices: Vec<Read>| {
            let shown = |read: Read| match read {
                Ok(bytes) => PyBytes::new(py, bytes.as_slice()).into_any().unbind(),
                Err(error) => raised(py, &error.into()).into_value(py).into_any(),
            };
            object(PyList::new(py, slices.into_iter().map(shown))?)
        })
    }

    /// Gives a file these bytes in one step: readers get the old ones or the new ones. It keeps its owner, mode and ACL.
    ///
    /// With `exclusive` there must be none yet. A file with hard links is written in place.
    #[pyo3(signature = (path, data, *, exclusive = false, permissions = 0o666))]
    fn write(
        &self,
        py: Python<'_>,
        path: Path,
        data: Data,
        exclusive: bool,
        permissions: u32,
    ) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, _| async move {
            fs.write_file(&path.0, own_attributes(&fs, permissions), data.0, replace_of(exclusive, true))
                .await
        })
    }

    /// Begins what `write` does, for bytes that come in pieces. Without `in_place` a file's other hard links keep the old bytes.
    #[pyo3(signature = (path, *, exclusive = false, in_place = true, permissions = 0o666))]
    fn draft(
        &self,
        py: Python<'_>,
        path: Path,
        exclusive: bool,
        in_place: bool,
        permissions: u32,
    ) -> PyResult<Py<PyAny>> {
        let opened = self.0.opened();
        let begin = move |fs: Rc<FileSystem>, world: Rc<World>| async move {
            Ok(world.keep(
                fs.draft(&path.0, own_attributes(&fs, permissions), replace_of(exclusive, in_place)).await?,
            ))
        };
        self.0.call(py, begin, move |py, number| plain(py, Draft(opened(number))))
    }

    /// Gives drafts their names. Up to 16 appear at the same moment.
    fn publish(&self, py: Python<'_>, drafts: Vec<Py<Draft>>) -> PyResult<Py<PyAny>> {
        let numbers =
            drafts.iter().map(|draft| self.0.number_of(&draft.get().0)).collect::<PyResult<Vec<_>>>()?;
        self.act(py, move |fs, world| {
            let drafts: Option<Vec<_>> =
                numbers.iter().map(|number| world.get::<OpenDraft>(*number)).collect();
            async move {
                fs.publish(&Vec::from_iter(drafts.as_ref().ok_or_else(closed)?.iter().map(|draft| &**draft)))
                    .await
            }
        })
    }

    /// In a transactional container: has everything count that was changed so far.
    fn sync(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.act(py, |fs, _| async move { fs.sync().await.map(drop) })
    }
}
