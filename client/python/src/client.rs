//! Systems and pools.

use std::{
    path::PathBuf,
    rc::Rc,
    time::{Duration, Instant},
};

use daos::{
    ContainerKind, ContainerProperties, DaosError, FormatOptions, History, OpenOptions, PoolSpec, System,
};
use pyo3::{
    exceptions::PyValueError,
    prelude::*,
    types::{PyDict, PyTuple},
};

use crate::{
    calls::{Link, There, World, nothing, object, plain},
    container::Container,
    error::raised,
};

const EXISTS: i32 = 17;

/// Whether somebody may not do this.
fn is_refusal(error: &DaosError) -> bool {
    matches!(error.status(), 1 | 13)
}

/// Connects to a system.
///
/// `path` is the folder of a development engine, or a client file (`daos.json`). Without it `DAOS_DIR` or `DAOS_AGENT_FILE` say where the system is.
/// A call that gets no answer fails after `timeout` seconds. Without it `DAOS_TIMEOUT` says that, or else it is a minute.
#[pyfunction]
#[pyo3(signature = (path = None, *, timeout = None))]
pub fn connect(py: Python<'_>, path: Option<PathBuf>, timeout: Option<f64>) -> PyResult<Client> {
    let limit = |seconds| {
        let limit = Duration::try_from_secs_f64(seconds).ok().filter(|limit| !limit.is_zero());
        limit.ok_or_else(|| PyValueError::new_err("timeout is a number of seconds above 0"))
    };
    let config = daos::client_config(timeout.map(limit).transpose()?).map_err(|error| raised(py, &error))?;
    #[allow(clippy::disallowed_methods, reason = "the time begins before there is a client")]
    let (begun, patience) = (Instant::now(), config.call_timeout);
    let mut signals = Ok(());
    let goes_on = || {
        signals = Python::attach(|py| py.check_signals());
        signals.is_ok() && begun.elapsed() < patience
    };
    let link = py.detach(|| Link::connect(&System::find_while(path.as_deref(), goes_on)?, config));
    signals?;
    let link = link.map_err(|error| raised(py, &error))?;
    Ok(Client { link, is_async: false })
}

/// A connection to a system. `aio` is the same for `asyncio`.
#[pyclass(frozen, module = "daos")]
pub struct Client {
    link: Link,
    is_async: bool,
}

impl Client {
    fn call<T: Send + 'static, F: Future<Output = Result<T, DaosError>> + 'static>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(Rc<World>) -> F + Send + 'static,
        shown: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> PyResult<Py<PyAny>> {
        match self.is_async {
            true => self.link.begin(py, call, shown),
            false => self.link.call(py, call, shown),
        }
    }
}

#[pymethods]
impl Client {
    /// The same connection, whose calls are awaited. So are the calls of whatever it opens.
    #[getter]
    fn aio(&self) -> Self {
        Self { link: self.link.clone(), is_async: true }
    }

    /// Labels of the pools; their UUIDs where they have none.
    fn pools(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let pools = |world: Rc<World>| async move {
            let pools = world.client.pool_list().await?;
            let name = |pool: daos::PoolEntry| {
                pool.label.map_or_else(|| pool.uuid.to_string(), |label| label.to_string())
            };
            Ok(pools.into_iter().map(name).collect::<Vec<_>>())
        };
        self.call(py, pools, plain)
    }

    /// Makes a pool of so many bytes on all engines.
    fn create_pool(&self, py: Python<'_>, label: &str, size: u64) -> PyResult<Py<PyAny>> {
        let label = label.parse::<daos::Label>().map_err(|error| PyValueError::new_err(error.to_string()))?;
        let create = move |world: Rc<World>| async move {
            let spec = PoolSpec { label: Some(label), bytes: size, ..PoolSpec::default() };
            world.client.pool_create(&spec).await.map(drop)
        };
        self.call(py, create, nothing)
    }

    /// Destroys a pool with all it holds. It is refused while somebody uses the pool, unless forced.
    #[pyo3(signature = (pool, force = false))]
    fn destroy_pool(&self, py: Python<'_>, pool: String, force: bool) -> PyResult<Py<PyAny>> {
        let destroy = move |world: Rc<World>| async move { world.client.pool_destroy(&pool, force).await };
        self.call(py, destroy, nothing)
    }

    /// Connects to a pool by its label or UUID. Who may not change it can still read.
    fn pool(&self, py: Python<'_>, name: String) -> PyResult<Py<PyAny>> {
        let (link, is_async) = (self.link.clone(), self.is_async);
        let open = move |world: Rc<World>| async move {
            let pool = world.client.pool_connect(&name).await?;
            Ok(world.keep(pool))
        };
        self.call(py, open, move |py, number| plain(py, Pool(There::new(&link, number, is_async))))
    }
}

/// An open pool.
#[pyclass(frozen, module = "daos")]
pub struct Pool(There);

#[pymethods]
impl Pool {
    /// The same pool, whose calls are awaited.
    #[getter]
    fn aio(&self) -> Self {
        Self(self.0.to_async())
    }

    /// Bytes that the pool has, and those that are free.
    fn space(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let query = |pool: Rc<daos::Pool>, _| async move {
            let space = pool.query(true).await?.space;
            let sum = |bytes: fn(&daos::TargetSpace) -> u64| space.iter().map(bytes).sum::<u64>();
            let total = sum(|target| target.scm_bytes + target.block_bytes);
            Ok((total, sum(|target| target.scm_bytes_free + target.block_bytes_free)))
        };
        self.0.call(py, query, |py, (total, free): (u64, u64)| {
            let space = PyDict::new(py);
            space.set_item("total", total)?;
            space.set_item("free", free)?;
            object(space)
        })
    }

    /// Labels of the containers; their UUIDs where they have none.
    fn containers(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let list = |pool: Rc<daos::Pool>, _| async move {
            let containers = pool.container_list().await?;
            let name = |container: daos::ContainerEntry| {
                container.label.map_or_else(|| container.uuid.to_string(), |label| label.to_string())
            };
            Ok(containers.into_iter().map(name).collect::<Vec<_>>())
        };
        self.0.call(py, list, plain)
    }

    /// The UUID of the container that has this label now.
    fn container_uuid(&self, py: Python<'_>, name: String) -> PyResult<Py<PyAny>> {
        let find =
            move |pool: Rc<daos::Pool>, _| async move { Ok(pool.container_uuid(&name).await?.to_string()) };
        self.0.call(py, find, plain)
    }

    /// Makes a container.
    ///
    /// `type="POSIX"` makes one for files. In a `transactional` one many changes count together. `history` is how many seconds of the past are kept;
    /// it is an hour if left out. With `exist_ok` one that is there already is fine, whatever it is like. Returns the UUID.
    #[pyo3(signature = (label = None, *, r#type = None, transactional = false, history = None, exist_ok = false))]
    fn create_container(
        &self,
        py: Python<'_>,
        label: Option<String>,
        r#type: Option<&str>,
        transactional: bool,
        history: Option<u64>,
        exist_ok: bool,
    ) -> PyResult<Py<PyAny>> {
        let is_posix = match r#type {
            None => false,
            Some("POSIX") => true,
            Some(other) => {
                return Err(PyValueError::new_err(format!("there is no type {other:?}: POSIX, or None")));
            }
        };
        let kind = if transactional { ContainerKind::Transactional } else { ContainerKind::Timed };
        let mut properties = ContainerProperties { kind, ..ContainerProperties::default() };
        if let Some(seconds) = history {
            properties.history = History::Seconds(seconds);
        }
        let create = move |pool: Rc<daos::Pool>, _| async move {
            let made = match is_posix {
                true => {
                    let format = FormatOptions::default();
                    pool.container_create_posix_with(label.as_deref(), properties, format).await
                }
                false => pool.container_create(label.as_deref(), properties, None).await,
            };
            let has_label = |entry: &daos::ContainerEntry| {
                entry.label.as_ref().map(ToString::to_string) == label && label.is_some()
            };
            let there = match &made {
                Err(error) if exist_ok && error.status() == EXISTS => {
                    pool.container_list().await?.into_iter().find(has_label)
                }
                _ => None,
            };
            Ok(there.map_or(made, |there| Ok(there.uuid))?.to_string())
        };
        self.0.call(py, create, plain)
    }

    /// Opens a container by its label or UUID. Who may not change it can still read.
    ///
    /// A `shared` one can be used by other processes, see `Container.to_bytes()`.
    #[pyo3(signature = (name, *, read_only = false, shared = false))]
    fn open(&self, py: Python<'_>, name: String, read_only: bool, shared: bool) -> PyResult<Py<PyAny>> {
        let options = if read_only { OpenOptions::READ } else { OpenOptions::WRITE };
        let opened = self.0.opened();
        let open = move |pool: Rc<daos::Pool>, world: Rc<World>| async move {
            let open = async |options| pool.container_open(&name, OpenOptions { shared, ..options }).await;
            let container = match open(options).await {
                Err(error) if !read_only && is_refusal(&error) => {
                    open(OpenOptions::READ).await.map_err(|_| error)?
                }
                container => container?,
            };
            Ok(world.keep(container))
        };
        self.0.call(py, open, move |py, number| plain(py, Container(opened(number))))
    }

    /// Goes on with a container that another process has open: with what `to_bytes()` has given there.
    fn open_from(&self, py: Python<'_>, packed: Vec<u8>) -> PyResult<Py<PyAny>> {
        let opened = self.0.opened();
        let open = move |_: Rc<daos::Pool>, world: Rc<World>| async move {
            Ok(world.keep(world.client.container_from_bytes(&packed)?))
        };
        self.0.call(py, open, move |py, number| plain(py, Container(opened(number))))
    }

    /// Destroys a container with all it holds. It is refused while somebody has it open, unless forced.
    #[pyo3(signature = (name, force = false))]
    fn destroy_container(&self, py: Python<'_>, name: String, force: bool) -> PyResult<Py<PyAny>> {
        let destroy =
            move |pool: Rc<daos::Pool>, _| async move { pool.container_destroy(&name, force).await };
        self.0.call(py, destroy, nothing)
    }

    /// Closes the pool, and what was opened in it.
    fn close(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.close(py, |pool: daos::Pool| async move { pool.disconnect().await })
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
