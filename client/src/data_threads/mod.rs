//! Data threads in the real world: when they start, and how they end. `daos_dsm::client::data_threads` has their logic.
//!
//! # Invariants
//!
//! * Before the start there is no thread, ring or endpoint.
//! * Threads share nothing but their rings. Each has a world of its own.
//! * They end with the main thread's world, which waits for them.

use std::{
    cell::{Cell, RefCell},
    env, fmt,
    rc::Rc,
    str::FromStr,
    sync::mpsc,
    thread::{self, JoinHandle},
};

use daos_dsm::client::{
    DsmError,
    data_threads::{MAIN_THREAD, Rings, serve_as_data_thread},
};
use daos_memory::ring::{Receiver, Sender, ring};
use daos_xstream::{
    Class, Clock, CoreId, Env, Spawn, Work,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_local::spawn_without_signals;

use crate::{Client, ClientEnv, DaosError, key::Network, settings::warn};

mod load;
mod rings;

use load::Load;
use rings::{Outbox, run_inbox};

/// Jobs or reports in one ring. Further ones wait with their sender.
const RING_ENTRIES: usize = 256;
/// With fewer usable cores no threads start by themselves.
const CORES_MIN: usize = 4;
const AUTOMATIC_MAX: usize = 8;
const VARIABLE: &str = "DAOS_DATA_THREADS";
/// For tests: the number of usable cores.
const FAKED_CORES: &str = "DAOS_FAKED_CORES";

/// How many threads a client has for large reads and writes of files and arrays. They do checksums, copies and encryption.
///
/// As text it is `auto` or a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DataThreads {
    /// None, until the client's thread is the limit. Then one for every two usable cores, and at most 8. None with fewer than 4 cores.
    #[default]
    Automatic,
    /// So many, from the first large request on. At most [`MAX`](Self::MAX) count.
    Fixed(u32),
}

impl DataThreads {
    /// The most that a client can have.
    pub const MAX: u32 = 64;

    /// What the variable `DAOS_DATA_THREADS` says, or else the default.
    pub fn from_environment() -> Result<Self, DaosError> {
        let Some(text) = env::var_os(VARIABLE).filter(|text| !text.is_empty()) else {
            return Ok(Self::default());
        };
        let parsed = text.to_string_lossy().parse();
        Ok(parsed.map_err(|why| DsmError::Invalid(format!("{VARIABLE} is {text:?}; {why}")))?)
    }
}

impl FromStr for DataThreads {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().parse() {
            Ok(count @ ..=Self::MAX) => Ok(Self::Fixed(count)),
            _ if text.trim().eq_ignore_ascii_case("auto") => Ok(Self::Automatic),
            _ => Err(format!("give auto, or a number of threads from 0 to {}", Self::MAX)),
        }
    }
}

impl fmt::Display for DataThreads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Automatic => f.write_str("auto"),
            Self::Fixed(count) => count.fmt(f),
        }
    }
}

impl Client<ClientEnv> {
    /// Lets this client use data threads. Only the first call counts. They end with [`ClientEnv::end`], or with the process.
    pub fn use_data_threads(&self, setting: DataThreads) {
        self.use_data_threads_if(setting, || true);
    }

    /// The same with one more condition for an automatic start. It is asked about each period of load.
    #[doc(hidden)]
    pub fn use_data_threads_if(&self, setting: DataThreads, is_wanted: impl Fn() -> bool + 'static) {
        if setting == DataThreads::Fixed(0) || self.caller().data_threads().is_some() {
            return;
        }
        let (outboxes, threads, has_network, has_started) = Default::default();
        let crew = Rc::new(Crew { env: self.env().clone(), outboxes, threads, has_network, has_started });
        let (starter, load) = (crew.clone(), RefCell::new(Load::default()));
        let start = move |requests| {
            if !starter.has_started.get() {
                let (now, idle) = (starter.env.clock().now(), starter.env.idle_time());
                let wanted = match setting {
                    DataThreads::Fixed(count) => count.min(DataThreads::MAX),
                    DataThreads::Automatic => match load.borrow_mut().note(now, idle, requests) {
                        Some(is_limit) if is_wanted() && is_limit => automatic_count(usable_cores()),
                        _ => 0,
                    },
                };
                starter.start(wanted);
            }
            starter.running()
        };
        self.caller().use_data_threads(crew, Box::new(start));
    }
}

/// By the affinity of the calling thread, and the quota of its cgroup.
fn usable_cores() -> usize {
    let faked = env::var(FAKED_CORES).ok().and_then(|text| text.parse().ok());
    faked.or_else(|| thread::available_parallelism().ok().map(usize::from)).unwrap_or(1)
}

fn automatic_count(cores: usize) -> u32 {
    if cores < CORES_MIN { 0 } else { (cores / 2).min(AUTOMATIC_MAX) as u32 }
}

/// The data threads of one client.
struct Crew {
    env: ClientEnv,
    outboxes: RefCell<Vec<Rc<Outbox>>>,
    threads: RefCell<Vec<JoinHandle<()>>>,
    /// They were told to open the network.
    has_network: Cell<bool>,
    has_started: Cell<bool>,
}

impl Rings<ClientEnv> for Crew {
    fn send(&self, to: CoreId, work: Work<ClientEnv>) {
        // There is none once the world ends.
        if let Some(outbox) = self.outboxes.borrow().get(to.0 as usize - 1) {
            outbox.send(to, work);
        }
    }
}

impl Crew {
    fn start(self: &Rc<Self>, count: u32) {
        if count == 0 {
            return;
        }
        self.has_started.set(true);
        let crew = self.clone();
        self.env.locals().at_end(move || crew.end());
        if let Err(why) = (1..=count).try_for_each(|number| self.add(number)) {
            warn(&format!(
                "only {} of {count} data threads have started: {why}",
                self.threads.borrow().len()
            ));
        }
    }

    fn add(&self, number: u32) -> Result<(), String> {
        let ((jobs, inbox), (outbox, reports)) = (ring(RING_ENTRIES), ring(RING_ENTRIES));
        let (tell, told) = mpsc::channel();
        let work = move || match ClientEnv::without_network() {
            Ok(env) => {
                let _ = tell.send(Ok(()));
                serve(env, inbox, outbox);
            }
            Err(error) => drop(tell.send(Err(error.to_string()))),
        };
        let thread =
            spawn_without_signals(format!("daos-data-{number}"), work).map_err(|error| error.to_string())?;
        told.recv().map_err(|error| error.to_string())??;
        self.threads.borrow_mut().push(thread);
        self.outboxes.borrow_mut().push(Outbox::new(&self.env, jobs));
        self.env.scheduler().spawn(Class::Foreground, "take reports", run_inbox(self.env.clone(), reports));
        Ok(())
    }

    /// How many run. They get the network first, which the main thread may have opened only now.
    fn running(&self) -> u32 {
        let count = self.threads.borrow().len() as u32;
        if count > 0
            && !self.has_network.get()
            && let Some(network) = self.env.locals().get::<Network>()
        {
            self.has_network.set(true);
            for number in 1..=count {
                let network = Network::clone(&network);
                self.send(CoreId(number), Box::new(move |env| open_network(env, &network, number)));
            }
        }
        count
    }

    fn end(&self) {
        self.outboxes.take().iter().for_each(|outbox| outbox.close());
        self.threads.take().into_iter().for_each(|thread| drop(thread.join()));
    }
}

fn open_network(env: &ClientEnv, network: &Network, number: u32) {
    match network.open_for(env) {
        Ok(fabric) => env.add_network(fabric),
        Err(error) => {
            let text =
                format!("data thread {number} has no network, so the main thread does its work: {error}");
            let outbox = env.locals().get::<Outbox>().expect("it serves");
            outbox.send(MAIN_THREAD, Box::new(move |_| warn(&text)));
        }
    }
}

/// The life of a data thread.
fn serve(env: ClientEnv, inbox: Receiver<Work<ClientEnv>>, outbox: Sender<Work<ClientEnv>>) {
    /// Calls would wait for ever for the reports of a thread that has panicked.
    struct AbortOnPanic;

    impl Drop for AbortOnPanic {
        fn drop(&mut self) {
            if thread::panicking() {
                std::process::abort();
            }
        }
    }

    let (_guard, outbox) = (AbortOnPanic, Outbox::new(&env, outbox));
    env.locals().insert(outbox.clone());
    serve_as_data_thread(Endpoint::new(&env, EndpointConfig::default()), outbox);
    env.block_on(run_inbox(env.clone(), inbox));
    env.end();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_auto_or_a_number_up_to_the_limit() {
        let fixed = |count| Ok(DataThreads::Fixed(count));
        assert_eq!(
            ["0", " 4 ", "64", "Auto"].map(str::parse),
            [fixed(0), fixed(4), fixed(64), Ok(DataThreads::Automatic)]
        );
        for text in ["", "65", "-1", "2.5", "many", "99999999999"] {
            assert!(text.parse::<DataThreads>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn half_of_the_cores_get_a_thread() {
        assert_eq!([1, 3, 4, 7, 16, 256].map(automatic_count), [0, 0, 2, 3, 8, 8]);
    }
}
