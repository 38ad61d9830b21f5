//! Calls from Python, and what they are about.

use std::{
    any::Any,
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use daos::{Client, DataThreads, FabricChoice, System};
use daos_threads::Threads;
use pyo3::{
    BoundObject,
    exceptions::{PyRuntimeError, PyTypeError, PyValueError},
    prelude::*,
    sync::PyOnceLock,
};

use uuid::Uuid;

use crate::{epochs::Epochs, error::raised, mailbox::Mailbox, open_files::OpenFile};

/// How soon Ctrl-C is noticed by who waits for an engine.
const SIGNALS_EVERY: Duration = Duration::from_millis(200);
/// How often the services hear that this process lives. Else they would close its handles some time after a restart of the engine,
/// and its epochs would be lost.
const HELLO_EVERY: Duration = Duration::from_secs(10);
/// How long a hello may keep others from working.
const HELLO_FOR: Duration = Duration::from_secs(1);

/// The client of a system, and what Python objects mean by their numbers.
pub struct World {
    pub client: Client,
    things: RefCell<BTreeMap<u64, Rc<dyn Any>>>,
    last: Cell<u64>,
    /// Transactions of open containers, by handle.
    epochs: RefCell<BTreeMap<Uuid, Rc<Epochs>>>,
}

impl World {
    /// Keeps something, and gives it a number.
    pub fn keep<T: 'static>(&self, thing: T) -> u64 {
        let number = self.last.get() + 1;
        self.last.set(number);
        self.things.borrow_mut().insert(number, Rc::new(thing));
        number
    }

    /// What has this number, unless it was closed.
    pub fn get<T: 'static>(&self, number: u64) -> Option<Rc<T>> {
        self.things.borrow().get(&number).cloned()?.downcast().ok()
    }

    /// Takes away what has this number.
    pub fn take<T: 'static>(&self, number: u64) -> Option<Rc<T>> {
        self.things.borrow_mut().remove(&number)?.downcast().ok()
    }

    /// The transactions of an open container.
    pub fn epochs_of(&self, container: &daos::Container) -> Rc<Epochs> {
        self.epochs.borrow_mut().entry(container.handle().id()).or_default().clone()
    }

    async fn say_hello(&self) {
        let things: Vec<_> = self.things.borrow().values().cloned().collect();
        for container in things.into_iter().filter_map(|thing| thing.downcast::<daos::Container>().ok()) {
            // Who needs the engine next hears of trouble.
            let _ = container.epochs().await;
        }
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The way to the client. Clones lead to the same one.
#[derive(Clone)]
pub struct Link(Arc<Shared>);

struct Shared {
    /// Gone when this is dropped.
    threads: Option<Threads<World>>,
    /// The process that has made the client.
    process: u32,
    /// How many calls of `asyncio` are not done.
    awaited: Arc<AtomicUsize>,
    /// The thread that works for those. It begins with the first of them.
    worker: Mutex<Option<Worker>>,
    /// To the thread that says hello. It gets the client in the end.
    hello: Sender<Last>,
}

/// A thread, and what wakes it.
type Worker = (Sender<()>, Option<JoinHandle<()>>);

/// The client, which nobody needs any more, and the thread that has worked for `asyncio`.
type Last = (Threads<World>, Option<JoinHandle<()>>);

struct Answer<T> {
    is_there: AtomicBool,
    value: Mutex<Option<T>>,
}

impl Link {
    pub fn connect(system: &System, config: daos::ClientConfig) -> Result<Self, daos::DaosError> {
        let data_threads = DataThreads::from_environment()?;
        let client = Client::connect_with(system, FabricChoice::Nearest, config)?;
        let (things, last, epochs) = Default::default();
        let world = World { client: client.clone(), things, last, epochs };
        let threads = Threads::new(client, world);
        threads.use_data_threads(data_threads);
        let (hello, ended) = channel();
        spawn("daos-hello", keep_saying_hello(threads.clone(), ended));
        Ok(Self(Arc::new(Shared {
            threads: Some(threads),
            process: std::process::id(),
            awaited: Arc::default(),
            worker: Mutex::default(),
            hello,
        })))
    }

    /// Makes a call. Returns what comes of it, as `shown` to Python.
    pub fn call<T: Send + 'static, F: Future<Output = Result<T, daos::DaosError>> + 'static>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(Rc<World>) -> F + Send + 'static,
        shown: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>>,
    ) -> PyResult<Py<PyAny>> {
        let threads = self.check_process()?.threads();
        threads.note_caller();
        let answer = Arc::new(Answer { is_there: AtomicBool::new(false), value: Mutex::new(None) });
        let (place, waker) = (answer.clone(), threads.clone());
        threads.launch(move |world| {
            let done = call(world);
            async move {
                *lock(&place.value) = Some(done.await);
                place.is_there.store(true, Ordering::Release);
                waker.wake();
            }
        });
        let is_there = || answer.is_there.load(Ordering::Acquire);
        while !is_there() {
            py.detach(|| threads.work_for(SIGNALS_EVERY, is_there));
            if !is_there() {
                // The call goes on, whatever a signal does here.
                py.check_signals()?;
            }
        }
        let value = lock(&answer.value).take().expect("it is there");
        shown(py, value.map_err(|error| raised(py, &error))?)
    }

    /// Begins a call, and returns a future of `asyncio`.
    pub fn begin<T: Send + 'static, F: Future<Output = Result<T, daos::DaosError>> + 'static>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(Rc<World>) -> F + Send + 'static,
        shown: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> PyResult<Py<PyAny>> {
        static RUNNING: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let shared = self.check_process()?;
        let event_loop = RUNNING.import(py, "asyncio", "get_running_loop")?.call0()?;
        let future = event_loop.call_method0("create_future")?.unbind();
        let (place, mailbox) = (future.clone_ref(py), Mailbox::of(&event_loop)?);
        let (awaited, waker) = (shared.awaited.clone(), shared.threads().clone());
        if awaited.fetch_add(1, Ordering::SeqCst) > 0 {
            waker.note_further_caller();
        }
        shared.threads().launch(move |world| {
            let done = call(world);
            async move {
                let result = done.await;
                mailbox
                    .post(place, Box::new(move |py| shown(py, result.map_err(|error| raised(py, &error))?)));
                awaited.fetch_sub(1, Ordering::SeqCst);
                waker.wake();
            }
        });
        let mut worker = lock(&shared.worker);
        let wake = worker.get_or_insert_with(|| {
            let (wake, woken) = channel();
            let work = keep_working(shared.threads().clone(), shared.awaited.clone(), woken);
            (wake, spawn("daos-asyncio", work))
        });
        wake.0.send(()).map_err(|_| PyRuntimeError::new_err("the thread for asyncio has ended"))?;
        Ok(future)
    }

    fn check_process(&self) -> PyResult<&Shared> {
        match self.0.process == std::process::id() {
            true => Ok(&self.0),
            false => Err(PyRuntimeError::new_err(
                "this was opened by the parent process; call daos.connect() in this one",
            )),
        }
    }
}

impl Shared {
    fn threads(&self) -> &Threads<World> {
        self.threads.as_ref().expect("it is there until this is dropped")
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let Some(threads) = self.threads.take() else { return };
        if self.process != std::process::id() {
            // Its connections are those of the parent. Nothing of it can be touched here, not even to end it.
            return std::mem::forget(threads);
        }
        // Without its sender the thread ends.
        let worker = lock(&self.worker).take().and_then(|(_, thread)| thread);
        let _ = self.hello.send((threads, worker));
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Option<JoinHandle<()>> {
    // Without it the program goes on: it is missed by who needs it.
    thread::Builder::new().name(name.to_owned()).spawn(work).ok()
}

fn keep_saying_hello(threads: Threads<World>, ended: Receiver<Last>) -> impl FnOnce() + Send {
    move || {
        let is_said = Arc::new(AtomicBool::new(true));
        let last = loop {
            match ended.recv_timeout(HELLO_EVERY) {
                Ok(last) => break Some(last),
                Err(RecvTimeoutError::Disconnected) => break None,
                // The last time may still wait for an engine.
                Err(RecvTimeoutError::Timeout) if !is_said.swap(false, Ordering::AcqRel) => {}
                Err(RecvTimeoutError::Timeout) => {
                    let (said, waker) = (is_said.clone(), threads.clone());
                    threads.launch(|world| async move {
                        world.say_hello().await;
                        said.store(true, Ordering::Release);
                        waker.wake();
                    });
                    threads.work_for(HELLO_FOR, || is_said.load(Ordering::Acquire));
                }
            }
        };
        drop(threads);
        if let Some(last) = last {
            end(last);
        }
    }
}

/// Ends the connections. The system closes what was open there, but for what is shared with other processes.
fn end((threads, worker): Last) {
    // It has the client, too.
    let _ = worker.map(JoinHandle::join);
    if let Some((client, world)) = threads.end() {
        let env = client.env().clone();
        drop((client, world));
        env.end();
    }
}

fn keep_working(
    threads: Threads<World>,
    awaited: Arc<AtomicUsize>,
    woken: Receiver<()>,
) -> impl FnOnce() + Send {
    move || {
        while woken.recv().is_ok() {
            threads.work_for(Duration::MAX, || awaited.load(Ordering::SeqCst) == 0);
        }
    }
}

/// What a Python object means.
#[derive(Clone)]
pub struct There {
    kept: Arc<Kept>,
    /// Its calls return futures of `asyncio`.
    is_async: bool,
}

struct Kept {
    link: Link,
    number: u64,
}

impl Drop for Kept {
    fn drop(&mut self) {
        let number = self.number;
        if let Ok(shared) = self.link.check_process() {
            // Whoever works next does that.
            shared.threads().launch(move |world| async move {
                let thing = world.things.borrow_mut().remove(&number);
                // A file that the program forgets is closed, as Python's own are. Nobody could hear of an error.
                if let Some(file) = thing.and_then(|thing| thing.downcast::<OpenFile>().ok()) {
                    let _ = Rc::unwrap_or_clone(file).close().await;
                }
            });
        }
    }
}

impl There {
    pub fn new(link: &Link, number: u64, is_async: bool) -> Self {
        Self { kept: Arc::new(Kept { link: link.clone(), number }), is_async }
    }

    /// The same, whose calls return futures.
    pub fn to_async(&self) -> Self {
        Self { kept: self.kept.clone(), is_async: true }
    }

    /// Something that a call about this one has opened.
    pub fn opened(&self) -> impl Fn(u64) -> Self + Send + 'static {
        let (link, is_async) = (self.kept.link.clone(), self.is_async);
        move |number| Self::new(&link, number, is_async)
    }

    /// The number of another thing, for a call about this one. Refuses one of another client.
    pub fn number_of(&self, other: &Self) -> PyResult<u64> {
        match Arc::ptr_eq(&self.kept.link.0, &other.kept.link.0) {
            true => Ok(other.kept.number),
            false => Err(PyValueError::new_err("they were opened through different clients")),
        }
    }

    /// Refuses what Python does without awaiting it.
    pub fn check_sync(&self) -> PyResult<()> {
        match self.is_async {
            true => Err(PyTypeError::new_err("this is for asyncio: await one of its methods instead")),
            false => Ok(()),
        }
    }

    /// A call that does nothing.
    pub fn pass(&self, py: Python<'_>, result: Py<PyAny>) -> PyResult<Py<PyAny>> {
        self.kept.link.begin(py, |_| async { Ok(()) }, move |_, ()| Ok(result))
    }

    /// Makes a call about it.
    pub fn call<K: 'static, T: Send + 'static, F: Future<Output = Result<T, daos::DaosError>> + 'static>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(Rc<K>, Rc<World>) -> F + Send + 'static,
        shown: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> PyResult<Py<PyAny>> {
        let number = self.kept.number;
        let work = move |world: Rc<World>| {
            let call = world.get::<K>(number).map(|thing| call(thing, world));
            async move {
                match call {
                    Some(call) => call.await.map(Some),
                    None => Ok(None),
                }
            }
        };
        let shown = move |py: Python<'_>, value: Option<T>| match value {
            Some(value) => shown(py, value),
            None => Err(PyValueError::new_err("it was closed")),
        };
        match self.is_async {
            true => self.kept.link.begin(py, work, shown),
            false => self.kept.link.call(py, work, shown),
        }
    }

    /// Makes a call that closes it. To close it again does nothing. `close` gets the value itself: beside a clone, a file would not be
    /// closed by its last holder.
    pub fn close<K: Clone + 'static, F: Future<Output = Result<(), daos::DaosError>> + 'static>(
        &self,
        py: Python<'_>,
        close: impl FnOnce(K) -> F + Send + 'static,
    ) -> PyResult<Py<PyAny>> {
        let number = self.kept.number;
        let work = move |world: Rc<World>| {
            let close = world.take::<K>(number).map(Rc::unwrap_or_clone).map(close);
            async move {
                match close {
                    Some(close) => close.await,
                    None => Ok(()),
                }
            }
        };
        match self.is_async {
            true => self.kept.link.begin(py, work, nothing),
            false => self.kept.link.call(py, work, nothing),
        }
    }
}

/// What a call returns that only does something.
pub fn nothing(py: Python<'_>, (): ()) -> PyResult<Py<PyAny>> {
    Ok(py.None())
}

/// Shows what Python has a form for.
pub fn plain<T: for<'py> IntoPyObject<'py>>(py: Python<'_>, value: T) -> PyResult<Py<PyAny>> {
    let value = value.into_pyobject(py).map_err(Into::into)?;
    Ok(value.into_any().unbind())
}

/// Shows an object that is Python's already.
pub fn object<T>(value: Bound<'_, T>) -> PyResult<Py<PyAny>> {
    Ok(value.into_any().unbind())
}
