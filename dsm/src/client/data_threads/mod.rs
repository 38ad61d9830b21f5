//! Data threads: further worlds of one client, which take checksums, copies, cipher and sockets off its main thread.
//!
//! The *main thread* keeps handles, the pool map, call numbers and all retries. A data thread knows none of them. It gets [jobs](job):
//! one attempt to fetch an extent, or to stage one. If a job fails, the main thread makes the request itself.
//!
//! # Invariants
//!
//! * No job changes stored data. The update that names a staged extent goes over the main thread's connection. So the rules that
//!   [order changes](daos_xstream::rpc::OrderedCall) need to know only one endpoint, and a late job does no harm.
//! * Each connection of the main thread has at most one twin, on one data thread. So a process has at most two to an xstream.
//! * A twin ends with the main thread's connection, and not when it is idle: a target judges a handle's use by its last connection.
//! * Every job is reported, at its deadline at the latest, and the report brings its buffer back.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_xstream::{Class, Clock, CoreId, Env, PeerId, Returns, Spawn, Time, Work, rpc::Endpoint};

use super::Caller;

pub(super) mod job;

use job::Worker;

/// A shorter transfer costs less than its way through the rings.
pub const JOB_BYTES_MIN: usize = 128 << 10;
/// The number of the main thread. Data threads count from 1.
pub const MAIN_THREAD: CoreId = CoreId(0);
/// After a twin has failed, the main thread serves its xstream for so long.
const REST: Duration = Duration::from_secs(10);
/// The same for writes, after a target has shown that it cannot take them from a twin.
const REST_OF_WRITES: Duration = Duration::from_secs(60);

/// One thread's way to the others. The main thread reaches each data thread, and those reach only the main thread.
pub trait Rings<E: Env> {
    /// Queues work, without waiting. Work for one thread runs in the order in which it was sent.
    fn send(&self, to: CoreId, work: Work<E>);
}

/// The main thread's side.
pub struct DataThreads<E: Env> {
    env: E,
    rings: Rc<dyn Rings<E>>,
    start: Box<dyn Fn(u32) -> u32>,
    /// Bulk requests in flight, on any thread.
    requests: Cell<u32>,
    /// For each thread that runs, the number of its twins.
    twins: RefCell<Vec<u32>>,
    routes: RefCell<BTreeMap<PeerId, Route>>,
}

/// Where the jobs for one connection go, and from when on.
#[derive(Clone, Copy)]
struct Route {
    thread: CoreId,
    reads_from: Time,
    writes_from: Time,
}

/// A request that is large enough for a data thread. It counts as in flight until this is dropped.
pub(super) struct BulkRequest<E: Env>(Rc<DataThreads<E>>);

impl<E: Env> Caller<E> {
    /// Lets all callers of this world use data threads. Only the first call counts.
    ///
    /// `start` is called at each bulk request, with the number of those in flight. It returns how many threads run, which never falls.
    /// Each of these has begun with [`serve_as_data_thread`].
    #[doc(hidden)]
    pub fn use_data_threads(&self, rings: Rc<dyn Rings<E>>, start: Box<dyn Fn(u32) -> u32>) {
        let (env, (requests, twins, routes)) = (self.env().clone(), Default::default());
        self.connections()
            .data_threads
            .get_or_init(|| Rc::new(DataThreads { env, rings, start, requests, twins, routes }));
    }

    /// The data threads of this world, if it may have any.
    #[doc(hidden)]
    pub fn data_threads(&self) -> Option<&Rc<DataThreads<E>>> {
        self.connections().data_threads.get()
    }

    /// Counts a request that moves so many bytes. `None` if it is none for a data thread.
    #[inline]
    pub(super) fn bulk_request(&self, bytes: usize) -> Option<BulkRequest<E>> {
        self.data_threads().filter(|_| bytes >= JOB_BYTES_MIN).map(BulkRequest::begin)
    }
}

/// Makes the world of `endpoint` that of a data thread.
pub fn serve_as_data_thread<E: Env>(endpoint: Endpoint<E>, rings: Rc<dyn Rings<E>>) {
    endpoint.env().locals().insert(Rc::new(Worker::new(endpoint.clone(), rings)));
}

impl<E: Env> BulkRequest<E> {
    fn begin(threads: &Rc<DataThreads<E>>) -> Self {
        threads.requests.update(|requests| requests + 1);
        let running = (threads.start)(threads.requests.get());
        assert!(running >= threads.running(), "data threads end only with their client");
        threads.twins.borrow_mut().resize(running as usize, 0);
        Self(threads.clone())
    }

    /// The data threads, if they have started.
    pub(super) fn threads(&self) -> Option<&DataThreads<E>> {
        (self.0.running() > 0).then_some(&self.0)
    }
}

impl<E: Env> Drop for BulkRequest<E> {
    fn drop(&mut self) {
        self.0.requests.update(|requests| requests - 1);
    }
}

impl<E: Env> DataThreads<E> {
    /// How many run.
    pub fn running(&self) -> u32 {
        self.twins.borrow().len() as u32
    }

    /// Runs `work` as a task of a data thread, from now on. Dropping the future does not stop it.
    pub fn run<R: Send + 'static, F: Future<Output = R> + 'static, W: FnOnce(&E) -> F + Send + 'static>(
        &self,
        thread: CoreId,
        work: W,
    ) -> impl Future<Output = R> + use<E, R, F, W> {
        let (number, result) = Returns::of(&self.env).expect();
        let start = move |env: &E| {
            let (work, rings) = (work(env), Worker::of(env).rings.clone());
            env.scheduler().spawn(Class::Foreground, "job", async move {
                let result = work.await;
                rings.send(
                    MAIN_THREAD,
                    Box::new(move |main: &E| Returns::of(main).deliver(number, Box::new(result))),
                );
            });
        };
        self.rings.send(thread, Box::new(start));
        async move {
            match result.await {
                Ok(result) => *result.downcast().expect("a result has the type of its number"),
                // The world ends, and this task with it.
                Err(_) => std::future::pending().await,
            }
        }
    }

    /// The thread for a job beside this connection. `None`: the main thread serves it for now.
    pub(super) fn thread_for(&self, connection: PeerId, writes: bool) -> Option<CoreId> {
        let route = *self.routes.borrow_mut().entry(connection).or_insert_with(|| {
            let mut twins = self.twins.borrow_mut();
            let (fewest, thread) = twins.iter_mut().zip(1..).min().expect("a data thread runs");
            *fewest += 1;
            Route { thread: CoreId(thread), reads_from: Time(0), writes_from: Time(0) }
        });
        (self.env.clock().recent() >= if writes { route.writes_from } else { route.reads_from })
            .then_some(route.thread)
    }

    /// Leaves the xstream of a connection to the main thread for a while.
    pub(super) fn rest(&self, connection: PeerId) {
        if let Some(route) = self.routes.borrow_mut().get_mut(&connection) {
            route.reads_from = self.env.clock().now() + REST;
            route.writes_from = route.writes_from.max(route.reads_from);
        }
    }

    /// The same for writes alone.
    pub(super) fn rest_from_writes(&self, connection: PeerId) {
        if let Some(route) = self.routes.borrow_mut().get_mut(&connection) {
            route.writes_from = self.env.clock().now() + REST_OF_WRITES;
        }
    }

    /// Ends the twin of a connection that has ended. Its jobs fail at once.
    pub(super) fn disconnect(&self, connection: PeerId) {
        let Some(Route { thread, .. }) = self.routes.borrow_mut().remove(&connection) else { return };
        self.twins.borrow_mut()[thread.0 as usize - 1] -= 1;
        if !self.env.has_defect(job::LINGERING_TWIN) {
            self.rings.send(thread, Box::new(move |env: &E| Worker::of(env).disconnect(connection)));
        }
    }
}
