//! What has changed between two epochs of a container.

use std::{cell::RefCell, ffi::OsString, os::unix::ffi::OsStringExt, rc::Rc};

use daos::{
    ClientEnv, DaosError, DsrError, Epoch,
    fs::FileType,
    history::{ChangeKind, Content, Difference, ObjectChanges, PathChange, PathChanges},
};
use pyo3::{
    prelude::*,
    types::{PyBytes, PyList},
};

use crate::calls::{There, World, plain};

/// A record of an object that differs between two epochs.
#[pyclass(frozen, get_all, module = "daos")]
pub struct RecordChange {
    /// The ID of the object.
    id: String,
    /// The key of a key-value store, or the dkey of a document.
    key: Py<PyBytes>,
    /// The akey of a document.
    akey: Py<PyBytes>,
    /// `set` or `removed` for a value, `written` or `punched` for bytes of an array.
    kind: &'static str,
    /// Those bytes: the first one, and the one behind the last.
    range: Option<(u64, u64)>,
}

/// A path that differs between two epochs.
#[pyclass(frozen, get_all, module = "daos")]
pub struct FileChange {
    /// `made`, `changed`, `removed` or `moved`.
    kind: &'static str,
    /// Its path in the second epoch; of what was removed, in the first.
    path: OsString,
    /// The path from which it was moved.
    old_path: Option<OsString>,
    /// `file`, `directory` or `link`.
    r#type: &'static str,
}

#[pymethods]
impl RecordChange {
    fn __repr__(&self, py: Python<'_>) -> String {
        format!("<daos.RecordChange {} {} {} {}>", self.kind, self.id, self.key.bind(py), self.akey.bind(py))
    }
}

#[pymethods]
impl FileChange {
    fn __repr__(&self) -> String {
        format!("<daos.FileChange {} {:?}>", self.kind, self.path)
    }
}

impl RecordChange {
    fn new(py: Python<'_>, Difference { object, dkey, akey, content }: Difference) -> Self {
        let (kind, range) = match content {
            Content::Value(_) | Content::LongValue(_) => ("set", None),
            Content::NoValue => ("removed", None),
            Content::Data(range) => ("written", Some((range.start, range.end))),
            Content::Hole(range) => ("punched", Some((range.start, range.end))),
        };
        let [key, akey] = [dkey, akey].map(|key| PyBytes::new(py, &key).unbind());
        Self { id: object.to_string(), key, akey, kind, range }
    }
}

impl From<PathChange> for FileChange {
    fn from(change: PathChange) -> Self {
        let text = |path: &Vec<u8>| OsString::from_vec(path.clone());
        Self {
            kind: match change.kind {
                ChangeKind::Made => "made",
                ChangeKind::Changed => "changed",
                ChangeKind::Removed => "removed",
                ChangeKind::Moved => "moved",
            },
            path: text(&change.path),
            old_path: change.from.as_ref().map(text),
            r#type: match change.file_type {
                FileType::File => "file",
                FileType::Directory => "directory",
                FileType::Symlink => "link",
            },
        }
    }
}

enum Listing {
    Records(Box<ObjectChanges>),
    Paths(Box<PathChanges<ClientEnv>>),
}

enum Page {
    Records(Vec<Difference>),
    Paths(Vec<PathChange>),
}

/// A listing of changes. A `for` loop goes through it, and reads a page at a time.
#[pyclass(frozen, module = "daos")]
pub struct Changes {
    there: There,
    /// The second epoch. The next listing begins there.
    #[pyo3(get)]
    until: u64,
}

impl Changes {
    /// Begins to list the paths, or the records, of the container that is `there`.
    pub fn begin(
        py: Python<'_>,
        there: &There,
        (since, until): (u64, Option<u64>),
        of_paths: bool,
    ) -> PyResult<Py<PyAny>> {
        let opened = there.opened();
        let begin = move |container: Rc<daos::Container>, world: Rc<World>| async move {
            let (since, until) = (Epoch(since), container.settle(until.map(Epoch)).await?);
            let listing = match of_paths {
                true => Listing::Paths(Box::new(container.path_changes(since, until).await?)),
                false => Listing::Records(Box::new(container.changes(since, until).await?)),
            };
            Ok((world.keep(RefCell::new(Some(listing))), until.0))
        };
        there.call(py, begin, move |py, (number, until)| plain(py, Self { there: opened(number), until }))
    }
}

#[pymethods]
impl Changes {
    /// The next changes: at least one, or none at the end.
    fn read(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let read = |kept: Rc<RefCell<Option<Listing>>>, _| async move {
            let in_use = || {
                DsrError::Invalid("the listing has failed, or is being read; begin another one".to_owned())
            };
            let mut listing = kept.take().ok_or_else(in_use)?;
            let page = match &mut listing {
                Listing::Records(records) => Page::Records(records.next().await?),
                Listing::Paths(paths) => Page::Paths(paths.next(usize::MAX).await?),
            };
            kept.replace(Some(listing));
            Ok::<_, DaosError>(page)
        };
        self.there.call(py, read, |py, page| match page {
            Page::Records(page) => {
                plain(py, Vec::from_iter(page.into_iter().map(|record| RecordChange::new(py, record))))
            }
            Page::Paths(page) => plain(py, Vec::from_iter(page.into_iter().map(FileChange::from))),
        })
    }

    fn __iter__<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let py = this.py();
        this.get().there.check_sync()?;
        let pages =
            py.import("builtins")?.call_method1("iter", (this.getattr("read")?, PyList::empty(py)))?;
        py.import("itertools")?.getattr("chain")?.call_method1("from_iterable", (pages,))
    }
}
