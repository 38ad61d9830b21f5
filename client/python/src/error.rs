//! What a failed call raises.

use pyo3::{PyErr, PyTypeInfo, Python, create_exception, exceptions::PyOSError, types::PyAnyMethods};

create_exception!(
    daos,
    DaosError,
    PyOSError,
    "A call failed for a reason that the operating system has no number for. `errno` is the number that DAOS gives it."
);
create_exception!(
    daos,
    Interrupted,
    DaosError,
    "An engine has started again while a transaction was under way. Discard what it has written, and write it again."
);
create_exception!(
    daos,
    Conflict,
    DaosError,
    "Somebody has changed what an optimistic transaction has read. It has changed nothing: run it again from its beginning."
);

create_exception!(
    daos,
    Closed,
    DaosError,
    "The container was closed by an eviction, or has lost a lock or an epoch during a silence. The call has changed nothing: open it again."
);

/// What Python raises for an error. Where there is one, it is that of the operating system: `FileNotFoundError`, `PermissionError`.
pub fn raised(py: Python<'_>, error: &daos::DaosError) -> PyErr {
    let (number, text) = (error.status(), error.to_string());
    if error.is_interrupted() {
        return Interrupted::new_err((number, text));
    }
    if error.is_conflict() {
        return Conflict::new_err((number, text));
    }
    if error.is_closed() {
        return Closed::new_err((number, format!("{text}; open the container or file again")));
    }
    if !(1..1000).contains(&number) {
        return DaosError::new_err((number, text));
    }
    // Python chooses the kind by the number.
    match PyOSError::type_object(py).call1((number, text)) {
        Ok(value) => PyErr::from_value(value),
        Err(error) => error,
    }
}
