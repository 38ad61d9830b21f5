//! Containers: their objects, epochs, snapshots and file systems.

use std::rc::Rc;

use daos::{
    DaosError, Epoch, ObjectId, ObjectType,
    class::{Family, SX, Schema, class_by_name, object_id},
};
use pyo3::{
    exceptions::PyValueError,
    prelude::*,
    types::{PyBytes, PyDict, PyTuple},
};

use crate::{
    calls::{There, World, nothing, object, plain},
    changes::Changes,
    epochs::{Opened, refused},
    files::{FileSystem, Mount},
    objects::{Array, Document, Kv},
    optimistic::{Attempts, OptimisticTransaction},
};

/// An open container.
///
/// In a usual one every change counts at once, and survives any crash when its call returns. In a transactional one changes count when they
/// are committed: by `with container.transaction():`, or by `hold`, `flush` and `commit`.
#[pyclass(frozen, module = "daos")]
pub struct Container(pub There);

/// How a program names an object: by a number of its choice, as `daos kv` does, or by its ID.
#[derive(FromPyObject)]
pub enum Name {
    Number(u64),
    Id(String),
}

impl Name {
    fn id(self, object_type: ObjectType, oclass: Option<&str>) -> PyResult<ObjectId> {
        match self {
            Self::Number(number) => {
                let class = oclass.map(class_by_name).transpose();
                let class = class.map_err(|error| PyValueError::new_err(error.to_string()))?.unwrap_or(SX);
                if Schema::of(class).is_ok_and(|schema| schema.family == Family::Affinity) {
                    return Err(PyValueError::new_err(
                        "a number cannot say where an object is near: make a new one, and keep its id",
                    ));
                }
                Ok(object_id(object_type, class, (0, 0, number)))
            }
            Self::Id(_) if oclass.is_some() => Err(PyValueError::new_err("an ID has its class in it")),
            Self::Id(id) => daos::parse_object_id(&id).map_err(|error| PyValueError::new_err(error.0)),
        }
    }
}

impl Container {
    fn object<T: daos::Object<daos::ClientEnv> + 'static>(
        &self,
        py: Python<'_>,
        (object_type, id, oclass): (ObjectType, Option<Name>, Option<String>),
        open: fn(&daos::Container, ObjectId) -> Result<T, DaosError>,
        shown: impl FnOnce(Python<'_>, (There, ObjectId)) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> PyResult<Py<PyAny>> {
        let id = id.map(|id| id.id(object_type, oclass.as_deref())).transpose()?;
        let opened = self.0.opened();
        let call = move |container: Rc<daos::Container>, world: Rc<World>| async move {
            let id = match id {
                Some(id) => id,
                None => container.new_object_id(object_type, oclass.as_deref())?,
            };
            let object = open(&container, id)?;
            Ok((world.keep(Opened::new(object, &container, world.epochs_of(&container))), id))
        };
        self.0.call(py, call, move |py, (number, id)| shown(py, (opened(number), id)))
    }

    fn epoch_call<F: Future<Output = Result<Epoch, DaosError>> + 'static>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(Rc<daos::Container>) -> F + Send + 'static,
    ) -> PyResult<Py<PyAny>> {
        self.0.call(py, |container, _| call(container), |py, epoch: Epoch| plain(py, epoch.0))
    }

    fn act<F: Future<Output = Result<(), DaosError>> + 'static>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(Rc<daos::Container>) -> F + Send + 'static,
    ) -> PyResult<Py<PyAny>> {
        self.0.call(py, |container, _| call(container), nothing)
    }
}

async fn timeline(container: &daos::Container) -> Result<daos::Timeline, DaosError> {
    match container.handle().is_timed() {
        true => container.timeline().await,
        false => Err(refused("epochs of a transactional container are no times")),
    }
}

#[pymethods]
impl Container {
    /// The same container, whose calls are awaited.
    #[getter]
    fn aio(&self) -> Self {
        Self(self.0.to_async())
    }

    /// Whether changes count when they are committed, and not at once.
    fn is_transactional(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let ask = |container: Rc<daos::Container>, _| async move { Ok(!container.handle().is_timed()) };
        self.0.call(py, ask, plain)
    }

    /// Whether it was made for files.
    fn is_posix(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.call(py, |container: Rc<daos::Container>, _| async move { Ok(container.is_posix()) }, plain)
    }

    /// A key-value store: the one with this number or ID, or a new one. `oclass` says how it is spread, such as `S1`, `SX` or `DYN_SX`.
    #[pyo3(signature = (id = None, *, oclass = None))]
    fn kv(&self, py: Python<'_>, id: Option<Name>, oclass: Option<String>) -> PyResult<Py<PyAny>> {
        self.object(py, (ObjectType::KeyValue, id, oclass), daos::Container::kv, |py, (there, id)| {
            plain(py, Kv(there, id))
        })
    }

    /// An array of bytes: the one with this number or ID, or a new one.
    #[pyo3(signature = (id = None, *, oclass = None))]
    fn array(&self, py: Python<'_>, id: Option<Name>, oclass: Option<String>) -> PyResult<Py<PyAny>> {
        self.object(py, (ObjectType::Array, id, oclass), daos::Container::array, |py, (there, id)| {
            plain(py, Array(there, id))
        })
    }

    /// A document, which has values below two keys: the one with this number or ID, or a new one.
    #[pyo3(signature = (id = None, *, oclass = None))]
    fn document(&self, py: Python<'_>, id: Option<Name>, oclass: Option<String>) -> PyResult<Py<PyAny>> {
        self.object(py, (ObjectType::Document, id, oclass), daos::Container::document, |py, (there, id)| {
            plain(py, Document(there, id))
        })
    }

    /// The file system of the container. At an `epoch` it is read-only, and as it was then.
    #[pyo3(signature = (epoch = None))]
    fn mount(&self, py: Python<'_>, epoch: Option<u64>) -> PyResult<Py<PyAny>> {
        let opened = self.0.opened();
        let mount = move |container: Rc<daos::Container>, world: Rc<World>| async move {
            let fs: FileSystem = match epoch {
                Some(epoch) => container.mount_at(Epoch(epoch)).await?,
                None => container.mount().await?,
            };
            Ok(world.keep(fs))
        };
        self.0.call(py, mount, move |py, number| plain(py, Mount(opened(number))))
    }

    /// Has all changes within a `with` block count together, or not at all if it ends with an error.
    ///
    /// Everything that is changed through this open container takes part, by whichever thread. It has to be a transactional one. Outside of a transaction
    /// its objects show what is committed, and cannot be changed but in an epoch that is held.
    fn transaction(this: Py<Self>) -> Transaction {
        Transaction(this)
    }

    /// Begins an optimistic transaction, in a usual container. `transact` does that, too, and restarts it after a conflict.
    fn begin(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let opened = self.0.opened();
        let begin = |container: Rc<daos::Container>, world: Rc<World>| async move {
            Ok(world.keep(Attempts::new(container.begin()?)))
        };
        self.0.call(py, begin, move |py, number| plain(py, OptimisticTransaction(opened(number))))
    }

    /// Calls `work` with a new optimistic transaction, commits that, and returns what `work` has returned.
    ///
    /// After a conflict it does both again, for a minute at most. If `work` raises anything else, nothing is changed.
    fn transact(&self, py: Python<'_>, work: &Bound<'_, PyAny>) -> PyResult<Py<PyAny>> {
        self.0.check_sync()?;
        OptimisticTransaction::run(self.begin(py)?.bind(py).cast()?, work)
    }

    /// Holds this epoch, or the first one that can be held, and returns it: the first one to write in.
    #[pyo3(signature = (epoch = 0))]
    fn hold(&self, py: Python<'_>, epoch: u64) -> PyResult<Py<PyAny>> {
        self.epoch_call(py, move |container| async move { container.hold(Epoch(epoch)).await })
    }

    /// Holds nothing any more, and gives up what was not committed. What others commit shows when nobody holds an earlier epoch.
    fn release(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.act(py, |container| async move { container.hold(Epoch::MAX).await.map(drop) })
    }

    /// Has everything that was written up to this epoch survive any crash.
    fn flush(&self, py: Python<'_>, epoch: u64) -> PyResult<Py<PyAny>> {
        self.act(py, move |container| async move { container.flush(Epoch(epoch)).await })
    }

    /// Has everything that was written up to this epoch count. It was flushed before.
    fn commit(&self, py: Python<'_>, epoch: u64) -> PyResult<Py<PyAny>> {
        self.act(py, move |container| async move { container.commit(Epoch(epoch)).await })
    }

    /// Gives up what was written and not committed. File systems have to be mounted again.
    fn discard(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.act(py, |container| async move { container.discard().await })
    }

    /// Has everything count that was written so far without a chosen epoch. Returns the epoch in which it does.
    fn sync(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.epoch_call(py, |container| async move { container.sync().await })
    }

    /// Waits until this epoch is committed, by whomever.
    fn wait(&self, py: Python<'_>, epoch: u64) -> PyResult<Py<PyAny>> {
        self.act(py, move |container| async move { container.wait(Epoch(epoch)).await.map(drop) })
    }

    /// The newest epoch that counts.
    fn committed(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.epoch_call(py, |container| async move { Ok(container.epochs().await?.container_hce) })
    }

    /// Keeps the present state, or that of an epoch, for good. Returns its epoch.
    #[pyo3(signature = (name = None, *, epoch = None))]
    fn create_snapshot(
        &self,
        py: Python<'_>,
        name: Option<String>,
        epoch: Option<u64>,
    ) -> PyResult<Py<PyAny>> {
        self.epoch_call(py, move |container| async move {
            match name {
                Some(name) => container.snapshot_create_named(epoch.map(Epoch), &name).await,
                None => container.snapshot_create(epoch.map(Epoch)).await,
            }
        })
    }

    /// Names of the snapshots, by epoch; `None` for those that have none.
    fn snapshots(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let list = |container: Rc<daos::Container>, _| async move { container.snapshot_list().await };
        self.0.call(py, list, |py, snapshots: Vec<daos::SnapshotEntry>| {
            let names = PyDict::new(py);
            for snapshot in snapshots {
                names.set_item(snapshot.epoch.0, snapshot.name.map(|name| name.to_string()))?;
            }
            object(names)
        })
    }

    /// The epoch of a timed container at a time, in seconds since 1970.
    fn epoch_at(&self, py: Python<'_>, time: f64) -> PyResult<Py<PyAny>> {
        self.epoch_call(py, move |container| async move {
            if !time.is_finite() || time < 0.0 {
                return Err(refused("a time is a number of seconds since 1970"));
            }
            Ok(timeline(&container).await?.epoch_at((time * 1000.0).round() as u64))
        })
    }

    /// The time of an epoch of a timed container, in seconds since 1970.
    fn time_of(&self, py: Python<'_>, epoch: u64) -> PyResult<Py<PyAny>> {
        let ask = |container: Rc<daos::Container>, _| async move { timeline(&container).await };
        self.0.call(py, ask, move |py, times: daos::Timeline| {
            plain(py, times.time_ms(Epoch(epoch)) as f64 / 1000.0)
        })
    }

    /// Gives a snapshot up.
    fn destroy_snapshot(&self, py: Python<'_>, epoch: u64) -> PyResult<Py<PyAny>> {
        self.act(py, move |container| async move { container.snapshot_destroy(Epoch(epoch)).await })
    }

    /// The records of objects that differ between two epochs, in no order. `until` is now if it is left out, and 0 the empty state.
    ///
    /// Each epoch is a snapshot, or within the history. The time that it takes depends on what has changed.
    #[pyo3(signature = (since, until = None))]
    fn changes(&self, py: Python<'_>, since: u64, until: Option<u64>) -> PyResult<Py<PyAny>> {
        Changes::begin(py, &self.0, (since, until), false)
    }

    /// The same for the file system: paths that were made, changed, removed or moved. A moved folder is one change.
    #[pyo3(signature = (since, until = None))]
    fn file_changes(&self, py: Python<'_>, since: u64, until: Option<u64>) -> PyResult<Py<PyAny>> {
        Changes::begin(py, &self.0, (since, until), true)
    }

    /// Closes the container for all others of the same user that can write, and gives up what they have not committed. A job that was killed goes on
    /// at once after this.
    fn close_others(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.act(py, |container| async move { container.close_others().await })
    }

    /// Packs the open container for other processes: `Pool.open_from()` goes on with it there. It was opened as `shared`.
    fn to_bytes(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let pack = |container: Rc<daos::Container>, _| async move { Ok(container.to_bytes()) };
        self.0.call(py, pack, |py, packed: Vec<u8>| object(PyBytes::new(py, &packed)))
    }

    /// Closes the container. What was not committed is given up.
    fn close(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.close(py, |container: daos::Container| async move { container.close().await })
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

/// What `Container.transaction()` returns, for `with` or `async with`.
#[pyclass(frozen, module = "daos")]
pub struct Transaction(Py<Container>);

#[pymethods]
impl Transaction {
    fn __enter__(&self, py: Python<'_>) -> PyResult<()> {
        self.0.get().0.check_sync()?;
        self.begin(py).map(drop)
    }

    fn __exit__(
        &self,
        py: Python<'_>,
        kind: &Bound<'_, PyAny>,
        _value: &Bound<'_, PyAny>,
        _trace: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        self.end(py, kind).map(drop)
    }

    fn __aenter__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.begin(py)
    }

    fn __aexit__(
        &self,
        py: Python<'_>,
        kind: &Bound<'_, PyAny>,
        _value: &Bound<'_, PyAny>,
        _trace: &Bound<'_, PyAny>,
    ) -> PyResult<Py<PyAny>> {
        self.end(py, kind)
    }
}

impl Transaction {
    fn begin(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let begin = |container: Rc<daos::Container>, world: Rc<World>| async move {
            world.epochs_of(&container).begin(&container).await
        };
        self.0.get().0.call(py, begin, nothing)
    }

    fn end(&self, py: Python<'_>, error: &Bound<'_, PyAny>) -> PyResult<Py<PyAny>> {
        let is_done = error.is_none();
        let end = move |container: Rc<daos::Container>, world: Rc<World>| async move {
            world.epochs_of(&container).end(&container, is_done).await
        };
        self.0.get().0.call(py, end, nothing)
    }
}
