//! Scans of a tree: `Mount.find`, `du` and `purge`.

use std::{cell::RefCell, ffi::OsString, os::unix::ffi::OsStringExt, rc::Rc};

use daos::{
    ClientEnv, DaosError, FsError,
    fs::{
        Kind, Timestamp,
        scan::{self, GroupBy, ScanOptions, Subject},
    },
};
use pyo3::{
    exceptions::{PyTypeError, PyValueError},
    prelude::*,
    types::{PyDict, PyList},
};

use crate::{
    calls::{There, World, object, plain},
    files::{Entry, FileSystem},
    memory::Path,
};

/// A name that a scan has found.
#[pyclass(frozen, module = "daos")]
pub struct Found(scan::Found);

#[pymethods]
impl Found {
    /// Its path. `os.fsencode` gives the bytes of one that is not UTF-8.
    #[getter]
    fn path(&self) -> OsString {
        OsString::from_vec(self.0.path().to_vec())
    }

    /// Its attributes.
    #[getter]
    fn entry(&self) -> Entry {
        Entry::new(self.0.path().rsplit(|byte| *byte == b'/').next().unwrap_or_default(), self.0.inode())
    }

    fn __repr__(&self) -> String {
        format!("<daos.Found {:?}>", self.path())
    }
}

/// A sum of `Mount.du`. A file with several names counts once.
#[pyclass(frozen, get_all, module = "daos")]
pub struct Usage {
    bytes: u64,
    /// Everything but folders.
    files: u64,
    folders: u64,
}

#[pymethods]
impl Usage {
    fn __repr__(&self) -> String {
        format!("<daos.Usage: {} bytes, {} files, {} folders>", self.bytes, self.files, self.folders)
    }
}

impl From<scan::Usage> for Usage {
    fn from(usage: scan::Usage) -> Self {
        Self { bytes: usage.bytes, files: usage.files, folders: usage.folders }
    }
}

/// A scan under way. A `for` loop goes through it, and reads a page at a time.
#[pyclass(frozen, module = "daos")]
pub struct Scan(There);

#[pymethods]
impl Scan {
    /// The next matches: at least one, or none at the end.
    fn read(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let read = |kept: Rc<RefCell<Option<scan::Scan<ClientEnv>>>>, _| async move {
            let in_use =
                || FsError::Invalid("the scan has failed, or is being read; begin another one".to_owned());
            let mut scan = kept.take().ok_or_else(in_use)?;
            let page = loop {
                match scan.next().await? {
                    Some(page) if page.is_empty() => {}
                    page => break page.unwrap_or_default(),
                }
            };
            kept.replace(Some(scan));
            Ok::<_, DaosError>(page)
        };
        self.0.call(py, read, |py, page| plain(py, Vec::from_iter(page.into_iter().map(Found))))
    }

    fn __iter__<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let py = this.py();
        this.get().0.check_sync()?;
        let pages =
            py.import("builtins")?.call_method1("iter", (this.getattr("read")?, PyList::empty(py)))?;
        py.import("itertools")?.getattr("chain")?.call_method1("from_iterable", (pages,))
    }
}

/// The conditions among the keywords of a call. `None` is refused: a variable that was not set must not widen a purge.
pub fn options_of(conditions: Option<&Bound<'_, PyDict>>) -> PyResult<ScanOptions> {
    let invalid = |error: FsError| PyValueError::new_err(error.to_string());
    let mut options = ScanOptions::default();
    for (keyword, value) in conditions.into_iter().flatten() {
        match keyword.extract::<String>()?.as_str() {
            "name" => options.name = Some(value.extract::<String>()?.parse().map_err(invalid)?),
            "type" => options.kind = Some(kind_of(&value.extract::<String>()?)?),
            "uid" => options.uid = Some(value.extract()?),
            "gid" => options.gid = Some(value.extract()?),
            "larger_than" => options.larger_than = Some(value.extract()?),
            "smaller_than" => options.smaller_than = Some(value.extract()?),
            "before" => options.older_than = Some(timestamp_of(value.extract()?)?),
            "after" => options.newer_than = Some(timestamp_of(value.extract()?)?),
            "time" => options.time = value.extract::<String>()?.parse().map_err(invalid)?,
            "max_depth" => options.depth_max = Some(value.extract()?),
            other => return Err(PyTypeError::new_err(format!("{other:?} is no condition of a scan"))),
        }
    }
    Ok(options)
}

fn kind_of(text: &str) -> PyResult<Kind> {
    match text {
        "file" => Ok(Kind::File),
        "directory" => Ok(Kind::Directory),
        "link" => Ok(Kind::Symlink),
        "fifo" => Ok(Kind::Fifo),
        "socket" => Ok(Kind::Socket),
        "char-device" => Ok(Kind::CharDevice),
        "block-device" => Ok(Kind::BlockDevice),
        _ => Err(PyValueError::new_err(
            "type is 'file', 'directory', 'link', 'fifo', 'socket', 'char-device' or 'block-device'",
        )),
    }
}

fn timestamp_of(seconds: f64) -> PyResult<Timestamp> {
    let nanoseconds = (((seconds - seconds.floor()) * 1e9) as u32).min(999_999_999);
    let time = seconds.is_finite().then_some(Timestamp { seconds: seconds.floor() as i64, nanoseconds });
    time.ok_or_else(|| PyValueError::new_err("a time is a finite number of seconds since 1970"))
}

pub fn find(py: Python<'_>, mount: &There, path: Path, options: ScanOptions) -> PyResult<Py<PyAny>> {
    let opened = mount.opened();
    let begin = move |fs: Rc<FileSystem>, world: Rc<World>| async move {
        Ok(world.keep(RefCell::new(Some(fs.scan(&path.0, options).await?))))
    };
    mount.call(py, begin, move |py, number| plain(py, Scan(opened(number))))
}

pub fn du(
    py: Python<'_>,
    mount: &There,
    (path, options): (Path, ScanOptions),
    (by, depth): (&str, u32),
) -> PyResult<Py<PyAny>> {
    let by = match by {
        "folder" => GroupBy::Folder(depth),
        "user" => GroupBy::User,
        "group" => GroupBy::Group,
        _ => return Err(PyValueError::new_err("by is 'folder', 'user' or 'group'")),
    };
    let add_up = move |fs: Rc<FileSystem>, _| async move {
        let scan = fs.scan(&path.0, options).await?;
        let top = if scan.path().is_empty() { b"/" } else { scan.path() }.to_vec();
        let mut report = scan.usage(by, |_| {}).await?;
        if let GroupBy::Folder(_) = by {
            report.rows.insert(Subject::Folder(top), report.total);
        }
        Ok(report.rows)
    };
    mount.call(py, add_up, |py, rows| {
        let sums = PyDict::new(py);
        for (subject, usage) in rows {
            match subject {
                Subject::Folder(path) => sums.set_item(OsString::from_vec(path), Usage::from(usage))?,
                Subject::Owner(id) => sums.set_item(id, Usage::from(usage))?,
            }
        }
        object(sums)
    })
}

pub fn purge(py: Python<'_>, mount: &There, found: &Bound<'_, PyAny>) -> PyResult<Py<PyAny>> {
    let own = |item: PyResult<Bound<'_, PyAny>>| Ok(item?.cast::<Found>()?.get().0.clone());
    let found = found.try_iter()?.map(own).collect::<PyResult<Vec<_>>>()?;
    let remove = move |fs: Rc<FileSystem>, _| async move { Ok(fs.purge()?.remove(&found).await?) };
    mount.call(py, remove, |py, outcomes| plain(py, Vec::from_iter(outcomes.iter().map(|one| one.as_str()))))
}
