//! Open files, and drafts of files.

use std::rc::Rc;

use daos::{ClientEnv, IoBuffer, Objects, fs::SetAttributes};
use pyo3::{exceptions::PyOSError, prelude::*, types::PyTuple};

use crate::{
    calls::{There, World, nothing, plain},
    memory::{Data, Memory, check_room},
};

const BAD_DESCRIPTOR: i32 = 9;

pub type OpenFile = daos::File<Objects<ClientEnv>>;
pub type OpenDraft = daos::fs::Draft<Objects<ClientEnv>>;

/// The next contents of a file. `Mount.publish` gives it its name. Without that it is lost.
#[pyclass(frozen, module = "daos")]
pub struct Draft(pub There);

#[pymethods]
impl Draft {
    /// Opens it to write and read.
    fn open(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let opened = self.0.opened();
        let open =
            |draft: Rc<OpenDraft>, world: Rc<World>| async move { Ok(world.keep(draft.file().clone())) };
        self.0.call(py, open, move |py, number| plain(py, File(opened(number), true)))
    }

    /// Ends the draft. Its space comes back unless it was published.
    fn close(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.close(py, |draft: OpenDraft| async move { Ok(draft.close().await?) })
    }
}

/// An open file. Reads and writes say at which offset.
#[pyclass(frozen, module = "daos")]
pub struct File(pub There, pub bool);

impl File {
    fn to_change(&self) -> PyResult<&There> {
        self.1
            .then_some(&self.0)
            .ok_or_else(|| PyOSError::new_err((BAD_DESCRIPTOR, "the file is open for reading only")))
    }
}

#[pymethods]
impl File {
    /// The same file, whose calls are awaited.
    #[getter]
    fn aio(&self) -> Self {
        Self(self.0.to_async(), self.1)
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
        self.to_change()?.call(py, write, nothing)
    }

    /// Writes bytes at the end of the file, and returns the offset behind them. Up to 16 MiB stay in one piece, whoever else appends.
    fn append(&self, py: Python<'_>, data: Data) -> PyResult<Py<PyAny>> {
        let append = move |file: Rc<OpenFile>, _| async move {
            let (data, mut done) = (data.0.sharing(), 0);
            loop {
                let written = file.append(data.part(done..data.len())).await.1?;
                done += (written.end - written.start) as usize;
                if done == data.len() {
                    return Ok(written.end);
                }
            }
        };
        self.to_change()?.call(py, append, plain)
    }

    /// Bytes of the file.
    fn size(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.call(py, |file: Rc<OpenFile>, _| async move { Ok(file.size().await?) }, plain)
    }

    /// Cuts the file, or makes it longer.
    fn truncate(&self, py: Python<'_>, size: u64) -> PyResult<Py<PyAny>> {
        let set = SetAttributes { size: Some(size), ..SetAttributes::default() };
        let cut = move |file: Rc<OpenFile>, _| async move { Ok(file.set_attributes(set).await?) };
        self.to_change()?.call(py, cut, nothing)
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
        Self(self.0.to_async(), self.1).close(py)
    }

    #[pyo3(signature = (*_error))]
    fn __exit__(&self, py: Python<'_>, _error: &Bound<'_, PyTuple>) -> PyResult<()> {
        self.close(py).map(drop)
    }
}
