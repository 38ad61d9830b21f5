//! From `daos_init` to `daos_fini`: the client of this process.
//!
//! # Invariants
//!
//! * A process that a fork has made knows nothing of what its parent had open: it begins anew.
//! * There is a client from the first pool on. It belongs to one system.

use std::{
    collections::BTreeMap,
    ffi::c_int,
    io::{self, Write},
    path::Path,
    ptr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize, Ordering},
        mpsc::{RecvTimeoutError, Sender, channel},
    },
    thread::JoinHandle,
    time::Duration,
};

use daos::{Client, DataThreads, FabricChoice, System};
use daos_threads::Threads;
use daos_xstream_local::spawn_without_signals;

use crate::{
    calls::guarded,
    events::Queue,
    fault::{Fault, Style},
    world::World,
};

/// How often the services hear that this process lives. Else they would close its handles, some time after a restart of the engine.
const HELLO_EVERY: Duration = Duration::from_secs(10);
/// How long the thread of the library waits for an answer. What comes later is for whoever uses the client next.
const HELLO_FOR: Duration = Duration::from_secs(1);
/// What the system is called where nobody has named it.
const DEFAULT_NAME: &str = "daos_server";

static LIBRARY: AtomicPtr<Library> = AtomicPtr::new(ptr::null_mut());
/// What the process had that made this one. Nobody may touch it. It is kept so that no tool takes it for a leak.
static PARENTS: AtomicPtr<Library> = AtomicPtr::new(ptr::null_mut());
/// No number is ever given again. None is an address that anything could be at.
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0x0da0_5000_0000_0010);

#[derive(Default)]
pub struct Library {
    state: Mutex<State>,
    queues: Mutex<BTreeMap<u64, Arc<Queue>>>,
    /// Events under way.
    pub events: AtomicUsize,
    /// See [`PARENTS`].
    _parents: AtomicPtr<Library>,
}

#[derive(Default)]
struct State {
    /// `daos_init` without `daos_fini`.
    users: u32,
    running: Option<Running>,
}

struct Running {
    threads: Threads<World>,
    system: System,
    hello: Hello,
}

/// A thread that says hello until this is dropped.
struct Hello {
    end: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn new_number() -> u64 {
    NEXT_NUMBER.fetch_add(16, Ordering::Relaxed)
}

/// The state of this process.
pub fn library() -> &'static Library {
    extern "C" fn forget() {
        let parents = LIBRARY.swap(ptr::null_mut(), Ordering::AcqRel);
        if !parents.is_null() {
            PARENTS.store(parents, Ordering::Release);
        }
    }
    let mut library = LIBRARY.load(Ordering::Acquire);
    if library.is_null() {
        let parents = AtomicPtr::new(PARENTS.load(Ordering::Acquire));
        let new = Box::into_raw(Box::new(Library { _parents: parents, ..Library::default() }));
        match LIBRARY.compare_exchange(ptr::null_mut(), new, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) => {
                library = new;
                // SAFETY: it stores words, which is all that a handler may do there.
                unsafe { libc::pthread_atfork(None, None, Some(forget)) };
            }
            Err(other) => {
                library = other;
                // SAFETY: it came from a box, and nobody else has seen it.
                drop(unsafe { Box::from_raw(new) });
            }
        }
    }
    // SAFETY: it came from a box that is never dropped.
    unsafe { &*library }
}

impl Library {
    pub fn queue(&self, number: u64) -> Result<Arc<Queue>, Fault> {
        lock(&self.queues).get(&number).cloned().ok_or(Fault::NO_HDL)
    }

    pub fn add_queue(&self) -> Result<u64, Fault> {
        if lock(&self.state).users == 0 {
            return Err(Fault::UNINIT);
        }
        let number = new_number();
        lock(&self.queues).insert(number, Arc::default());
        Ok(number)
    }

    pub fn remove_queue(&self, number: u64) {
        lock(&self.queues).remove(&number);
    }
}

/// The client. There is none before the first pool.
pub fn threads() -> Result<Threads<World>, Fault> {
    let state = lock(&library().state);
    match &state.running {
        Some(running) => Ok(running.threads.clone()),
        None if state.users == 0 => Err(Fault::UNINIT),
        None => Err(Fault::NO_HDL),
    }
}

/// The system that a program calls so: by the path of its folder or client file, by its name, or not at all.
fn named(name: Option<&str>) -> Result<System, Fault> {
    let Some(name) = name.filter(|name| !name.is_empty()) else { return Ok(System::find(None)?) };
    if name.contains('/') {
        return Ok(System::read(Path::new(name))?);
    }
    let system = System::find(None)?;
    if name != system.system && name != DEFAULT_NAME {
        let (called, wanted) = (system.system.escape_debug(), name.escape_debug());
        let _ = writeln!(io::stderr(), "daos: the system is called {called}, not {wanted}");
        return Err(Fault::NONEXIST);
    }
    Ok(system)
}

/// The system that this process uses, or else the one that its environment names.
pub fn system() -> Result<System, Fault> {
    let running = lock(&library().state).running.as_ref().map(|running| running.system.clone());
    running.map_or_else(|| named(None), Ok)
}

/// Makes the client, unless it is there: of the system with this name.
pub fn start(name: Option<&str>) -> Result<System, Fault> {
    let mut state = lock(&library().state);
    match &state.running {
        Some(running) if name.is_none_or(str::is_empty) => Ok(running.system.clone()),
        _ => start_for(&mut state, named(name)?),
    }
}

/// The same for a system that another process has described. How this process reaches it, its own environment knows better.
pub fn start_described(described: System) -> Result<System, Fault> {
    let mut state = lock(&library().state);
    let own = match &state.running {
        Some(running) => Ok(running.system.clone()),
        // The described system serves as well, so a local engine that is starting is not waited for.
        None => System::find_while(None, || false),
    };
    let system = own.ok().filter(|own| is_same(own, &described)).unwrap_or(described);
    start_for(&mut state, system)
}

fn is_same(one: &System, other: &System) -> bool {
    let others = other.service_addresses();
    one.service_addresses().iter().any(|address| others.contains(address))
}

fn start_for(state: &mut State, system: System) -> Result<System, Fault> {
    if state.users == 0 {
        return Err(Fault::UNINIT);
    }
    match &state.running {
        Some(running) if is_same(&running.system, &system) => {}
        Some(_) => {
            let _ = writeln!(io::stderr(), "daos: a process can use one system, and has another one open");
            return Err(Fault::NOTSUPPORTED);
        }
        None => {
            let settings =
                daos::client_config(None).and_then(|config| Ok((config, DataThreads::from_environment()?)));
            let (config, data_threads) = settings.inspect_err(|error| {
                // The number alone would blame the arguments of the call.
                let _ = writeln!(io::stderr(), "daos: {error}");
            })?;
            let client = Client::connect_with(&system, FabricChoice::Nearest, config)?;
            let threads = Threads::new(client.clone(), World::new(client));
            threads.use_data_threads(data_threads);
            let hello = Hello::begin(&threads)?;
            state.running = Some(Running { threads, system: system.clone(), hello });
        }
    }
    Ok(system)
}

impl Hello {
    fn begin(threads: &Threads<World>) -> Result<Self, Fault> {
        let (end, ended) = channel();
        let threads = threads.clone();
        let begun = spawn_without_signals("daos-hello".to_owned(), move || {
            while ended.recv_timeout(HELLO_EVERY) == Err(RecvTimeoutError::Timeout) {
                let is_said = Arc::new(AtomicBool::new(false));
                let (said, waker) = (is_said.clone(), threads.clone());
                threads.launch(|world| async move {
                    world.say_hello().await;
                    said.store(true, Ordering::Release);
                    waker.wake();
                });
                // Other threads do not wait for an engine that does not answer.
                threads.work_for(HELLO_FOR, || is_said.load(Ordering::Acquire));
            }
        });
        Ok(Self { end: Some(end), thread: Some(begun.map_err(|_| Fault::NOMEM)?) })
    }
}

impl Drop for Hello {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[unsafe(no_mangle)]
extern "C" fn daos_init() -> c_int {
    init(Style::Daos)
}

#[unsafe(no_mangle)]
extern "C" fn daos_fini() -> c_int {
    fini(Style::Daos)
}

#[unsafe(no_mangle)]
extern "C" fn dfs_init() -> c_int {
    init(Style::Posix)
}

#[unsafe(no_mangle)]
extern "C" fn dfs_fini() -> c_int {
    fini(Style::Posix)
}

fn init(style: Style) -> c_int {
    guarded(style, || {
        lock(&library().state).users += 1;
        Ok(())
    })
}

fn fini(style: Style) -> c_int {
    guarded(style, || {
        let library = library();
        let running = {
            let mut state = lock(&library.state);
            state.users = state.users.checked_sub(1).ok_or(Fault::UNINIT)?;
            if state.users > 0 {
                return Ok(());
            }
            state.running.take()
        };
        let mut closed = Ok(());
        if let Some(Running { threads, hello, .. }) = running {
            drop(hello);
            threads.work_for(Duration::MAX, || library.events.load(Ordering::Acquire) == 0);
            closed = threads.call(|world| async move { world.close().await });
            // If another thread still makes a call, it ends with that.
            if let Some((client, world)) = threads.end() {
                let env = client.env().clone();
                drop((client, world));
                env.end();
            }
        }
        lock(&library.queues).clear();
        closed
    })
}
