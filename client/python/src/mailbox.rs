//! Brings the results of awaited calls to their event loop.
//!
//! The loop watches a socket, and fetches the results itself. So no thread of this library runs Python code, which would abort a program
//! that is ending.

use std::{
    io::{Read, Write},
    os::{fd::AsRawFd, unix::net::UnixStream},
    sync::{Arc, Mutex},
};

use pyo3::{prelude::*, sync::PyOnceLock, types::PyDict};

use crate::calls::lock;

/// Makes the result of a call into a value of Python.
type Outcome = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

struct Queue {
    done: Mutex<Vec<(Py<PyAny>, Outcome)>>,
    /// It has a byte for each time that `done` has ceased to be empty.
    bell: (UnixStream, UnixStream),
}

/// The results for one event loop.
#[pyclass(frozen)]
#[derive(Clone)]
pub struct Mailbox(Arc<Queue>);

impl Mailbox {
    /// The mailbox of a loop that runs in this thread.
    pub fn of(event_loop: &Bound<'_, PyAny>) -> PyResult<Self> {
        static ALL: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
        let py = event_loop.py();
        let all = ALL.get_or_init(py, || PyDict::new(py).unbind()).bind(py);
        if let Some(known) = all.get_item(event_loop)? {
            return Ok(known.cast::<Self>()?.get().clone());
        }
        for other in all.keys() {
            if other.call_method0("is_closed")?.is_truthy()? {
                all.call_method1("pop", (other, py.None()))?;
            }
        }
        let bell = UnixStream::pair()?;
        bell.0.set_nonblocking(true)?;
        let mailbox = Self(Arc::new(Queue { done: Mutex::default(), bell }));
        event_loop.call_method1("add_reader", (mailbox.0.bell.0.as_raw_fd(), mailbox.clone()))?;
        all.set_item(event_loop, mailbox.clone())?;
        Ok(mailbox)
    }

    /// Has the loop settle a future. Any thread may call it.
    pub fn post(&self, future: Py<PyAny>, outcome: Outcome) {
        let mut done = lock(&self.0.done);
        if done.is_empty() {
            (&self.0.bell.1).write_all(&[0]).expect("the other end is open, and has room");
        }
        done.push((future, outcome));
    }
}

#[pymethods]
impl Mailbox {
    /// Gives the futures their results, unless nobody wants them any more.
    fn __call__(&self, py: Python<'_>) -> PyResult<()> {
        // There may be no byte: the loop can call it in vain.
        let _ = (&self.0.bell.0).read(&mut [0; 16]);
        let done = std::mem::take(&mut *lock(&self.0.done));
        let settle = |(future, outcome): (Py<PyAny>, Outcome)| {
            // Also for a cancelled call: the value frees what the call has opened.
            let (future, outcome) = (future.into_bound(py), outcome(py));
            match outcome {
                _ if future.call_method0("done")?.is_truthy()? => Ok(()),
                Ok(value) => future.call_method1("set_result", (value,)).map(drop),
                Err(error) => future.call_method1("set_exception", (error.into_value(py),)).map(drop),
            }
        };
        done.into_iter().map(settle).fold(Ok(()), PyResult::and)
    }
}
