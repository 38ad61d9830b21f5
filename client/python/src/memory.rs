//! Bytes that come from Python, and go there.

use std::{
    ffi::{c_int, c_void},
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use daos::{Bytes, IoBuffer};
use pyo3::{
    buffer::PyUntypedBuffer,
    exceptions::{PyMemoryError, PyTypeError, PyValueError},
    ffi,
    prelude::*,
    pybacked::PyBackedBytes,
    types::{PyBytes, PyMemoryView, PyString},
};

/// Bytes that were read. They stay where the engine has put them: `memoryview`, `numpy.frombuffer` and `torch.frombuffer` show them there.
#[pyclass(frozen, module = "daos")]
pub struct Memory {
    bytes: IoBuffer,
    /// Where they begin. It is asked once, before anybody else can change them.
    start: OnceLock<usize>,
}

impl Memory {
    pub fn new(bytes: IoBuffer) -> Self {
        Self { bytes, start: OnceLock::new() }
    }
}

#[pymethods]
impl Memory {
    fn __len__(&self) -> usize {
        self.bytes.len()
    }

    /// Some of the bytes, as of a `memoryview`.
    fn __getitem__<'py>(this: &Bound<'py, Self>, index: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        PyMemoryView::from(this)?.get_item(index)
    }

    /// Whether these are the same bytes.
    fn __eq__(this: &Bound<'_, Self>, other: &Bound<'_, PyAny>) -> PyResult<bool> {
        match PyMemoryView::from(other) {
            Ok(other) => PyMemoryView::from(this)?.eq(other),
            Err(_) => Ok(false),
        }
    }

    fn __repr__(&self) -> String {
        format!("<daos.Memory of {} bytes>", self.bytes.len())
    }

    /// # Safety
    ///
    /// Python calls it, with a view to be filled.
    unsafe fn __getbuffer__(this: Bound<'_, Self>, view: *mut ffi::Py_buffer, flags: c_int) -> PyResult<()> {
        let memory = this.get();
        let start = *memory.start.get_or_init(|| memory.bytes.as_slice().as_ptr().addr());
        let length = memory.bytes.len() as ffi::Py_ssize_t;
        // SAFETY: the bytes stay there for as long as the object lives, which the view refers to. They are shown as they are and cannot be
        // changed through it.
        let filled =
            unsafe { ffi::PyBuffer_FillInfo(view, this.as_ptr(), start as *mut c_void, length, 1, flags) };
        match filled {
            0 => Ok(()),
            _ => Err(PyErr::fetch(this.py())),
        }
    }
}

/// Bytes of an array as memory. Pages come when they are touched: `numpy.frombuffer(mapping, "f8")` reads nothing yet.
#[pyclass(frozen, module = "daos")]
pub struct Mapped(pub Arc<daos_map::Mapping>);

#[pymethods]
impl Mapped {
    fn __len__(&self) -> usize {
        self.0.len()
    }

    fn __repr__(&self) -> String {
        format!("<daos.Mapped of {} bytes>", self.0.len())
    }

    /// # Safety
    ///
    /// Python calls it, with a view to be filled.
    unsafe fn __getbuffer__(this: Bound<'_, Self>, view: *mut ffi::Py_buffer, flags: c_int) -> PyResult<()> {
        let mapping = &this.get().0;
        let (start, length) = (mapping.as_ptr().cast(), mapping.len() as ffi::Py_ssize_t);
        let is_read_only = c_int::from(mapping.access() == daos_map::Access::Read);
        // SAFETY: the bytes stay mapped for as long as the object lives, which the view refers to. No code of Rust's keeps a reference to them.
        match unsafe { ffi::PyBuffer_FillInfo(view, this.as_ptr(), start, length, is_read_only, flags) } {
            0 => Ok(()),
            _ => Err(PyErr::fetch(this.py())),
        }
    }
}

/// Fewer bytes are copied, which costs no more than sharing them.
const SHARED_BYTES_MIN: usize = 64 << 10;

/// Bytes of whatever lies in one piece: `bytes`, `bytearray`, `memoryview`, an array of numpy. Only `bytes` and views of them cannot
/// change meanwhile, so all others are copied once.
pub struct Data(pub IoBuffer);

impl<'py> FromPyObject<'_, 'py> for Data {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        if let Ok(bytes) = object.cast::<PyBytes>() {
            return Ok(Self(match bytes.as_bytes() {
                few if few.len() < SHARED_BYTES_MIN => IoBuffer::copy_of(few),
                _ => Bytes::from_owner(PyBackedBytes::from(bytes.to_owned())).into(),
            }));
        }
        let view = match PyUntypedBuffer::get(&object) {
            Ok(view) => view,
            // A single number of numpy.
            Err(error) => {
                let bytes = PyMemoryView::from(&object).and_then(|view| view.call_method0("tobytes"));
                return Ok(Self(IoBuffer::copy_of(bytes.map_err(|_| error)?.cast::<PyBytes>()?.as_bytes())));
            }
        };
        // The names of fields stand between colons.
        if view.format().to_bytes().split(|byte| *byte == b':').step_by(2).any(|codes| codes.contains(&b'O'))
        {
            return Err(PyTypeError::new_err(
                "objects of Python are no bytes: pickle.dumps() makes some of them",
            ));
        }
        if !view.is_c_contiguous() {
            return Err(PyValueError::new_err(
                "the bytes do not lie in one piece: copy them first, as numpy.ascontiguousarray does",
            ));
        }
        if view.len_bytes() >= SHARED_BYTES_MIN
            && let Ok(memory) = object.cast::<PyMemoryView>()
            && let Ok(whole) = memory.getattr(pyo3::intern!(object.py(), "obj"))?.cast_into_exact::<PyBytes>()
        {
            let start = view.buf_ptr().addr() - whole.as_bytes().as_ptr().addr();
            return Ok(Self(
                Bytes::from_owner(PyBackedBytes::from(whole)).slice(start..start + view.len_bytes()).into(),
            ));
        }
        let mut copy = IoBuffer::for_overwrite(view.len_bytes());
        let bytes = copy.as_mut_slice();
        // SAFETY: the view says that so many bytes lie there in one piece, and keeps them. Whoever changes them at the same time from another
        // thread gets some of each, as with any program that does so.
        unsafe {
            std::ptr::copy_nonoverlapping(view.buf_ptr().cast::<u8>(), bytes.as_mut_ptr(), bytes.len())
        };
        Ok(Self(copy))
    }
}

/// A path, as the functions of `os` take it. Bytes that are no text are surrogates in a `str`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Path(pub Vec<u8>);

impl<'py> FromPyObject<'_, 'py> for Path {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        match object.cast::<PyBytes>() {
            Ok(bytes) => Ok(Self(bytes.as_bytes().to_vec())),
            Err(_) => Ok(Self(object.extract::<PathBuf>()?.into_os_string().into_encoded_bytes())),
        }
    }
}

/// A key: bytes, or text as UTF-8.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(pub Vec<u8>);

impl<'py> FromPyObject<'_, 'py> for Name {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        if let Ok(bytes) = object.cast::<PyBytes>() {
            return Ok(Self(bytes.as_bytes().to_vec()));
        }
        match object.cast::<PyString>() {
            Ok(text) => Ok(Self(text.to_cow()?.into_owned().into_bytes())),
            Err(_) => Err(PyTypeError::new_err("a name is bytes or str")),
        }
    }
}

/// There is room for so much, or Python has none either. To ask takes system calls.
const USUAL_BYTES: usize = 64 << 20;

/// Refuses what this machine has no room for. Without that the process would end.
pub fn check_room(length: usize) -> PyResult<()> {
    has_room(length)
        .then_some(())
        .ok_or_else(|| PyMemoryError::new_err(format!("no room for {length} bytes")))
}

pub fn has_room(length: usize) -> bool {
    length <= USUAL_BYTES || Vec::<u8>::new().try_reserve_exact(length).is_ok()
}
