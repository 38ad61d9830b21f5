//! Files and folders of a container.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos::{
    Anchor, ClientEnv, DaosError, Fs, FsError, IoBuffer, Objects,
    fs::{Attributes, FileType, Inode, SetAttributes},
};
use daos_xstream::join_all;
use pyo3::{
    exceptions::PyValueError,
    prelude::*,
    types::{PyBytes, PyDict, PyList, PyTuple},
};

use crate::{
    calls::{There, World, nothing, object, plain},
    memory::{Data, Memory, Name, check_room},
    scan,
};

/// Entries that one request lists.
const ENTRIES_AT_ONCE: u32 = 500;
/// Files that one call reads at the same time.
const FILES_AT_ONCE: usize = 64;

pub type FileSystem = Fs<Objects<ClientEnv>>;
type OpenFile = daos::File<Objects<ClientEnv>>;

fn attributes(world: &World, mode: u32) -> Attributes {
    let identity = world.client.caller().config().identity;
    Attributes::new(mode, identity.uid, identity.gid)
}

/// The path that the link at `link` names with `target`.
fn linked_path(link: &[u8], target: &[u8]) -> Vec<u8> {
    let folder = link.iter().rposition(|byte| *byte == b'/').filter(|_| !target.starts_with(b"/"));
    [&link[..folder.map_or(0, |slash| slash + 1)], target].concat()
}

async fn read_files(fs: &FileSystem, paths: &[Name]) -> Result<Vec<Vec<u8>>, FsError> {
    fn split(path: &Name) -> (&[u8], &[u8]) {
        path.0.split_at(path.0.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1))
    }
    let names: BTreeSet<_> = paths.iter().map(|path| split(path).0).collect();
    let opened = join_all(names.iter().map(|folder| fs.open_directory(folder))).await;
    let folders: BTreeMap<_, _> = names.into_iter().zip(opened).collect();
    let read = async |path: &Name| {
        let (folder, name) = split(path);
        if let Ok(folder) = &folders[folder]
            && let Ok(bytes) = folder.read_file(name).await
        {
            return Ok(bytes);
        }
        // The whole path follows a link at its end, and gives the usual error.
        Box::pin(fs.read_file(&path.0)).await
    };
    join_all(paths.iter().map(read)).await.into_iter().collect()
}

/// What is known of a file or folder.
#[pyclass(frozen, get_all, module = "daos")]
pub struct Entry {
    /// The last part of its path.
    name: String,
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
    /// A number that no other file has at the same time.
    ino: u64,
    /// Where a link leads.
    target: Option<String>,
}

impl Entry {
    pub fn new(name: &[u8], inode: &Inode) -> Self {
        let seconds = |nanoseconds: u64| nanoseconds as f64 / 1e9;
        Self {
            name: String::from_utf8_lossy(name).into_owned(),
            r#type: match inode.file_type {
                FileType::File => "file",
                FileType::Directory => "directory",
                FileType::Symlink => "link",
            },
            size: inode.size,
            mode: inode.mode(),
            uid: inode.uid,
            gid: inode.gid,
            mtime: seconds(inode.modified),
            atime: seconds(inode.accessed),
            ctime: seconds(inode.changed),
            ino: inode.number(),
            target: inode.link.as_ref().map(|link| String::from_utf8_lossy(link).into_owned()),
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
    fn stat(&self, py: Python<'_>, path: Name, follow: bool) -> PyResult<Py<PyAny>> {
        let stat = move |fs: Rc<FileSystem>, _| async move {
            let inode = if follow { fs.stat(&path.0).await? } else { fs.lstat(&path.0).await? };
            let name = path.0.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            Ok(Entry::new(name, &inode))
        };
        self.0.call(py, stat, plain)
    }

    /// The entries of a folder.
    #[pyo3(signature = (path = Name(b"/".to_vec())))]
    fn list(&self, py: Python<'_>, path: Name) -> PyResult<Py<PyAny>> {
        let list = move |fs: Rc<FileSystem>, _| async move {
            let (mut entries, mut anchor) = (Vec::new(), Anchor::default());
            loop {
                let page = fs.list(&path.0, &anchor, ENTRIES_AT_ONCE).await?;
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
    #[pyo3(signature = (path = Name(b"/".to_vec()), **conditions))]
    fn find(
        &self,
        py: Python<'_>,
        path: Name,
        conditions: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Py<PyAny>> {
        scan::find(py, &self.0, path, scan::options_of(conditions)?)
    }

    /// Adds up what `find` would give: a dict of `Usage` by `user`, by `group`, or by `folder` for `path` and `depth` levels below it.
    ///
    /// With `stored` it counts the space that files take without their holes, instead of their sizes.
    #[pyo3(signature = (path = Name(b"/".to_vec()), *, by = "folder", depth = 1, stored = false, **conditions))]
    fn du(
        &self,
        py: Python<'_>,
        path: Name,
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
    #[pyo3(signature = (path, mode = 0o755))]
    fn mkdir(&self, py: Python<'_>, path: Name, mode: u32) -> PyResult<Py<PyAny>> {
        self.act(
            py,
            move |fs, world| async move { fs.mkdir(&path.0, attributes(&world, mode)).await.map(drop) },
        )
    }

    /// Makes a folder and its missing parents. Returns whether the folder is new.
    #[pyo3(signature = (path, mode = 0o755))]
    fn makedirs(&self, py: Python<'_>, path: Name, mode: u32) -> PyResult<Py<PyAny>> {
        let make = move |fs: Rc<FileSystem>, world: Rc<World>| async move {
            Ok(fs.mkdir_all(&path.0, attributes(&world, mode)).await?)
        };
        self.0.call(py, make, plain)
    }

    /// Removes an empty folder.
    fn rmdir(&self, py: Python<'_>, path: Name) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, _| async move { fs.rmdir(&path.0).await })
    }

    /// Removes a file or a link.
    fn unlink(&self, py: Python<'_>, path: Name) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, _| async move { fs.unlink(&path.0).await })
    }

    /// Gives something another name. What has that name is replaced.
    fn rename(&self, py: Python<'_>, source: Name, target: Name) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, _| async move { fs.rename(&source.0, &target.0).await })
    }

    /// Makes a link that leads to `target`.
    fn symlink(&self, py: Python<'_>, target: Name, path: Name) -> PyResult<Py<PyAny>> {
        self.act(py, move |fs, world| async move {
            fs.symlink(&target.0, &path.0, attributes(&world, 0o777)).await.map(drop)
        })
    }

    /// Sets permissions.
    fn chmod(&self, py: Python<'_>, path: Name, mode: u32) -> PyResult<Py<PyAny>> {
        let set = SetAttributes { permissions: Some(mode & 0o7777), ..SetAttributes::default() };
        self.act(py, move |fs, _| async move { fs.set_attributes(&path.0, set).await })
    }

    /// Sets the times of the last access and change, in seconds since 1970.
    fn utime(&self, py: Python<'_>, path: Name, atime: f64, mtime: f64) -> PyResult<Py<PyAny>> {
        let nanoseconds = |seconds: f64| Some((seconds.max(0.0) * 1e9) as u64);
        let (accessed, modified) = (nanoseconds(atime), nanoseconds(mtime));
        let set = SetAttributes { accessed, modified, ..SetAttributes::default() };
        self.act(py, move |fs, _| async move { fs.set_attributes(&path.0, set).await })
    }

    /// Opens a file: `r` to read, `r+` to change it, `w` to begin anew, `a` to go on at its end. With `x` there must be none yet.
    ///
    /// Reads and writes say at which offset. `daos.filesystem` makes files of Python's own kind of these.
    #[pyo3(signature = (path, mode = "r", *, permissions = 0o644))]
    fn open(&self, py: Python<'_>, path: Name, mode: &str, permissions: u32) -> PyResult<Py<PyAny>> {
        let (is_made, is_new, is_cut) = match mode.trim_end_matches('b') {
            "r" | "r+" => (false, false, false),
            "w" | "w+" => (true, false, true),
            "x" | "x+" => (true, true, false),
            "a" | "a+" => (true, false, false),
            _ => {
                return Err(PyValueError::new_err(format!(
                    "a file is opened as r, r+, w, x or a, not {mode:?}"
                )));
            }
        };
        let opened = self.0.opened();
        let open = move |fs: Rc<FileSystem>, world: Rc<World>| async move {
            let mut path = path;
            let file = loop {
                let made = match is_made {
                    true => fs.create(&path.0, attributes(&world, permissions)).await,
                    false => Err(FsError::Exists(String::new())),
                };
                match made {
                    Err(FsError::Exists(_)) if !is_new => {}
                    made => break made?,
                }
                match fs.open(&path.0).await {
                    // The name is a dangling link, whose target is made as POSIX does. Or the file was removed just now.
                    Err(FsError::NotFound(_)) if is_made => {
                        if let Ok(target) = fs.readlink(&path.0).await {
                            path.0 = linked_path(&path.0, &target);
                        }
                    }
                    file => {
                        let file = file?;
                        if is_cut {
                            file.set_attributes(SetAttributes { size: Some(0), ..SetAttributes::default() })
                                .await?;
                        }
                        break file;
                    }
                }
            };
            Ok(world.keep(file))
        };
        self.0.call(py, open, move |py, number| plain(py, File(opened(number))))
    }

    /// All bytes of a file.
    fn read(&self, py: Python<'_>, path: Name) -> PyResult<Py<PyAny>> {
        let read = move |fs: Rc<FileSystem>, _| async move { Ok(fs.read_file(&path.0).await?) };
        self.0.call(py, read, |py, bytes: Vec<u8>| object(PyBytes::new(py, &bytes)))
    }

    /// All bytes of each of these files. They are read at the same time, and each folder is looked up once.
    fn read_many(&self, py: Python<'_>, paths: Vec<Name>) -> PyResult<Py<PyAny>> {
        let read = move |fs: Rc<FileSystem>, _| async move {
            let mut files = Vec::new();
            for paths in paths.chunks(FILES_AT_ONCE) {
                files.extend(read_files(&fs, paths).await?);
            }
            Ok(files)
        };
        self.0.call(py, read, |py, files: Vec<Vec<u8>>| {
            object(PyList::new(py, files.into_iter().map(|bytes| PyBytes::new(py, &bytes)))?)
        })
    }

    /// In a transactional container: has everything count that was changed so far.
    fn sync(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.act(py, |fs, _| async move { fs.sync().await.map(drop) })
    }
}

/// An open file. Reads and writes say at which offset.
#[pyclass(frozen, module = "daos")]
pub struct File(There);

#[pymethods]
impl File {
    /// The same file, whose calls are awaited.
    #[getter]
    fn aio(&self) -> Self {
        Self(self.0.to_async())
    }

    /// Reads up to so many bytes at an offset: fewer at the end of the file. They are not copied.
    fn read(&self, py: Python<'_>, offset: u64, length: usize) -> PyResult<Py<PyAny>> {
        check_room(length)?;
        let read = move |file: Rc<OpenFile>, _| async move {
            let (mut bytes, read) = file.read(offset, IoBuffer::for_overwrite(length)).await;
            bytes.set_len(read?);
            Ok(bytes)
        };
        self.0.call(py, read, |py, bytes: IoBuffer| plain(py, Memory::new(bytes)))
    }

    /// Writes bytes at an offset.
    fn write(&self, py: Python<'_>, offset: u64, data: Data) -> PyResult<Py<PyAny>> {
        let write = move |file: Rc<OpenFile>, _| async move { Ok(file.write(offset, data.0).await.1?) };
        self.0.call(py, write, nothing)
    }

    /// Bytes of the file.
    fn size(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.call(py, |file: Rc<OpenFile>, _| async move { Ok(file.size().await?) }, plain)
    }

    /// Cuts the file, or makes it longer.
    fn truncate(&self, py: Python<'_>, size: u64) -> PyResult<Py<PyAny>> {
        let set = SetAttributes { size: Some(size), ..SetAttributes::default() };
        let cut = move |file: Rc<OpenFile>, _| async move { Ok(file.set_attributes(set).await?) };
        self.0.call(py, cut, nothing)
    }

    /// Has everything that was written survive any crash.
    fn sync(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.call(py, |file: Rc<OpenFile>, _| async move { Ok(file.sync().await?) }, nothing)
    }

    /// Closes the file.
    fn close(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.close(py, |file: OpenFile| async move { Ok(file.close().await?) })
    }

    fn __enter__(this: Py<Self>) -> PyResult<Py<Self>> {
        this.get().0.check_sync()?;
        Ok(this)
    }

    fn __aenter__(this: Py<Self>, py: Python<'_>) -> PyResult<Py<PyAny>> {
        this.get().0.pass(py, this.clone_ref(py).into_any())
    }

    #[pyo3(signature = (*_error))]
    fn __aexit__(&self, py: Python<'_>, _error: &Bound<'_, PyTuple>) -> PyResult<Py<PyAny>> {
        Self(self.0.to_async()).close(py)
    }

    #[pyo3(signature = (*_error))]
    fn __exit__(&self, py: Python<'_>, _error: &Bound<'_, PyTuple>) -> PyResult<()> {
        self.close(py).map(drop)
    }
}
