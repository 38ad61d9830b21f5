//! Optimistic transactions.

use std::{cell::RefCell, rc::Rc, time::Instant};

use daos::{ClientEnv, DaosError, Object, ObjectId, RESTARTS_FOR, Transaction};
use pyo3::prelude::*;

use crate::{
    calls::{There, World, nothing, plain},
    epochs::{Opened, refused},
    error::Conflict,
};

/// A transaction through all its restarts.
pub struct Attempts(RefCell<Rc<Transaction>>);

impl Attempts {
    pub fn new(first: Transaction) -> Self {
        Self(RefCell::new(Rc::new(first)))
    }

    pub fn current(&self) -> Rc<Transaction> {
        self.0.borrow().clone()
    }
}

/// Reads and changes that count as if nobody else had worked meanwhile. Objects take part by `kv.within(transaction)`.
///
/// All reads show one moment. They do not show the transaction's own changes, which wait in this process until the commit.
/// If somebody has changed what it has read, the next read or the commit raises `Conflict`. It holds at most 4,096 reads and changes, and 768 KiB.
#[pyclass(frozen, module = "daos")]
pub struct OptimisticTransaction(pub There);

#[pymethods]
impl OptimisticTransaction {
    /// The same transaction, whose calls are awaited.
    #[getter]
    fn aio(&self) -> Self {
        Self(self.0.to_async())
    }

    /// Makes all changes. After `Conflict` none is made. After another error all may be.
    fn commit(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.call(py, |attempts: Rc<Attempts>, _| async move { attempts.current().commit().await }, nothing)
    }

    /// Drops all changes.
    fn abort(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let abort = |attempts: Rc<Attempts>, _| async move {
            attempts.current().abort();
            Ok(())
        };
        self.0.call(py, abort, nothing)
    }

    /// Drops all changes, forgets what was read, and begins anew after a short random pause.
    fn restart(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let restart = |attempts: Rc<Attempts>, _| async move {
            let next = attempts.current().restarted().await;
            attempts.0.replace(Rc::new(next));
            Ok(())
        };
        self.0.call(py, restart, nothing)
    }
}

impl OptimisticTransaction {
    /// Calls `work` and commits, again after each conflict.
    #[expect(clippy::disallowed_methods, reason = "Python runs in the real world only")]
    pub fn run(this: &Bound<'_, Self>, work: &Bound<'_, PyAny>) -> PyResult<Py<PyAny>> {
        let (py, begun) = (this.py(), Instant::now());
        loop {
            match work.call1((this,)).and_then(|result| this.get().commit(py).map(|_| result)) {
                Err(error) if error.is_instance_of::<Conflict>(py) && begun.elapsed() < RESTARTS_FOR => {
                    this.get().restart(py)?;
                }
                done => return done.map(Bound::unbind),
            }
        }
    }

    /// Opens an object once more, as a part of this transaction.
    pub fn take_in<T: Object<ClientEnv> + 'static, Shown: for<'py> IntoPyObject<'py> + 'static>(
        &self,
        py: Python<'_>,
        (there, id): (&There, ObjectId),
        open: fn(&daos::Container, ObjectId) -> Result<T, DaosError>,
        shown: fn(There, ObjectId) -> Shown,
    ) -> PyResult<Py<PyAny>> {
        let (number, opened, kept) = (there.number_of(&self.0)?, there.opened(), self.0.clone());
        let take_in = move |object: Rc<Opened<T>>, world: Rc<World>| async move {
            let attempts = world.get::<Attempts>(number).ok_or_else(|| refused("the transaction is gone"))?;
            Ok(world.keep(object.within(open(&object.container, id)?, attempts)))
        };
        there.call(py, take_in, move |py, number| {
            drop(kept);
            plain(py, shown(opened(number), id))
        })
    }
}
