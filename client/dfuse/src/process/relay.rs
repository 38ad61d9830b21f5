//! Who reads and writes the device. The kernel copies a large request or answer within that system call, so data threads take those over.
//!
//! # Invariants
//!
//! * Data threads pass every request on, and decide nothing.
//! * Either the main thread reads, or the data threads are asked to. Several readers can change the order of requests: an interrupt may
//!   arrive before its call. What depends on the order [catches up](catch_up) first.
//! * A read is over only when the kernel has its answer.

use std::{
    cell::{Cell, RefCell},
    io,
    os::fd::AsFd,
    rc::Rc,
    sync::Arc,
};

use daos::{Bytes, Client, ClientEnv};
use daos_xstream::{
    Class, CoreId, Env, Spawn, join_all,
    sync::{Sender, oneshot},
};
use rustix::io::Errno;

use crate::fuse::{Device, Received, Request, abi::opcode};

/// From this size on, the copy of a request or answer costs more than its way through the rings.
const LARGE_BYTES: usize = 128 << 10;
/// The main thread reads again after so many requests in a row that were no large writes.
const OTHER_REQUESTS_MAX: u32 = 16;

/// Takes the result of a read of the device.
pub type Take = Rc<dyn Fn(io::Result<Received>)>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    MainThread,
    /// `others`: requests since the last large write.
    DataThreads {
        others: u32,
    },
    /// The descriptor is readable for ever.
    Ended,
}

pub struct Relay {
    pub device: Arc<Device>,
    client: Client,
    reading: Cell<Reading>,
    /// For each data thread, whether it has a read to report.
    readers: RefCell<Vec<bool>>,
    /// Otherwise the main thread reads, whatever comes.
    allows_readers: Cell<bool>,
    /// The thread that has written the last answer.
    writer: Cell<u32>,
}

impl Relay {
    pub fn new(device: Device, client: Client) -> Rc<Self> {
        let (readers, writer) = Default::default();
        Rc::new(Self {
            device: Arc::new(device),
            client,
            reading: Cell::new(Reading::MainThread),
            readers,
            allows_readers: Cell::new(true),
            writer,
        })
    }

    /// Hands all requests to `take` whenever the client runs, and then the end.
    pub fn start(self: &Rc<Self>, take: Take) -> io::Result<()> {
        watch(self.client.env(), &self.device)?;
        let relay = self.clone();
        self.client.env().scheduler().add_progress("kernel", move || relay.read(&take));
        Ok(())
    }

    /// Whether a request may be on its way from the kernel to its task, or its answer on the way back.
    pub fn may_be_late(&self) -> bool {
        self.threads() > 0
    }

    /// Lets data threads read the device, or takes that back from them.
    pub fn allow_readers(&self, allows: bool) {
        self.allows_readers.set(allows);
        let have_read = matches!(self.reading.get(), Reading::DataThreads { .. });
        if !allows && have_read && watch(self.client.env(), &self.device).is_ok() {
            self.reading.set(Reading::MainThread);
            self.stop_readers();
        }
    }

    /// Whether no request is read unless the client runs.
    pub fn has_no_readers(&self) -> bool {
        self.reading.get() == Reading::MainThread && !self.readers.borrow().contains(&true)
    }

    /// Answers a read. Fails if the kernel no longer waits for it.
    pub async fn answer(&self, unique: u64, parts: &[Bytes]) -> Result<(), Errno> {
        let is_large = parts.iter().map(Bytes::len).sum::<usize>() >= LARGE_BYTES;
        let Some(threads) =
            self.client.caller().data_threads().filter(|threads| is_large && threads.running() > 0)
        else {
            return self.device.answer_with_parts(unique, parts);
        };
        self.writer.update(|last| last % threads.running() + 1);
        // The caller keeps the parts, so their memory is freed by the thread that uses it again.
        let (device, parts) = (self.device.clone(), parts.to_vec());
        threads
            .run(CoreId(self.writer.get()), move |_| {
                std::future::ready(device.answer_with_parts(unique, &parts))
            })
            .await
    }

    fn threads(&self) -> u32 {
        self.client.caller().data_threads().map_or(0, |threads| threads.running())
    }

    /// Takes one request at most, so each has begun before the next one is read: an interrupt finds its call.
    fn read(self: &Rc<Self>, take: &Take) -> usize {
        if self.reading.get() != Reading::MainThread {
            return 0;
        }
        match self.device.receive() {
            Ok(Received::Nothing) => return 0,
            received => self.pass_on(received, take),
        }
        1
    }

    fn pass_on(self: &Rc<Self>, received: io::Result<Received>, take: &Take) {
        let before = self.reading.get();
        let next = match (before, &received) {
            (Reading::Ended, Ok(Received::Request(_))) => Reading::Ended,
            (Reading::Ended, _) => return,
            (_, Ok(Received::Request(request)))
                if is_large_write(request) && self.threads() > 0 && self.allows_readers.get() =>
            {
                Reading::DataThreads { others: 0 }
            }
            (Reading::DataThreads { others: OTHER_REQUESTS_MAX }, Ok(Received::Request(_))) => {
                Reading::MainThread
            }
            (Reading::DataThreads { others }, Ok(Received::Request(_))) => {
                Reading::DataThreads { others: others + 1 }
            }
            (_, Ok(Received::Request(_) | Received::Nothing)) => before,
            (_, Ok(Received::End) | Err(_)) => Reading::Ended,
        };
        self.reading.set(next);
        match (before, next) {
            (Reading::MainThread, Reading::MainThread) | (Reading::Ended, _) => {}
            (Reading::MainThread, _) => self.client.env().wake_on(None),
            (_, Reading::DataThreads { .. }) => {}
            // Without a free descriptor it could not sleep on the device.
            (_, Reading::MainThread) if watch(self.client.env(), &self.device).is_err() => {
                self.reading.set(before)
            }
            _ => self.stop_readers(),
        }
        if matches!(self.reading.get(), Reading::DataThreads { .. }) {
            self.start_readers(take);
        }
        take(received);
    }

    fn start_readers(self: &Rc<Self>, take: &Take) {
        let threads = self.client.caller().data_threads().expect("they run");
        let mut readers = self.readers.borrow_mut();
        readers.resize(threads.running() as usize, false);
        for (index, is_reading) in readers.iter_mut().enumerate().filter(|(_, is_reading)| !**is_reading) {
            *is_reading = true;
            let (device, relay, take) = (self.device.clone(), self.clone(), take.clone());
            let received =
                threads.run(CoreId(index as u32 + 1), move |env| Reader::of(env, device).next(env));
            self.client.env().scheduler().spawn(Class::Foreground, "take a request", async move {
                let received = received.await;
                relay.readers.borrow_mut()[index] = false;
                relay.pass_on(received, &take);
            });
        }
    }

    /// Otherwise each request would wake them.
    fn stop_readers(&self) {
        let threads = self.client.caller().data_threads().expect("they run");
        for thread in 1..=threads.running() {
            let device = self.device.clone();
            drop(threads.run(CoreId(thread), move |env| {
                Reader::of(env, device).report(env, Ok(Received::Nothing));
                std::future::ready(())
            }));
        }
    }
}

/// Returns when each request has begun that was read before the caller's.
pub async fn catch_up(client: &Client) {
    let Some(threads) = client.caller().data_threads().filter(|threads| threads.running() > 0) else {
        return;
    };
    // A thread reports in order. During the second round trip, the tasks of its earlier reports begin.
    for _ in 0..2 {
        join_all(
            (1..=threads.running()).map(|thread| threads.run(CoreId(thread), |_| std::future::ready(()))),
        )
        .await;
    }
}

fn is_large_write(request: &Request) -> bool {
    request.header.opcode == opcode::WRITE && request.header.len as usize >= LARGE_BYTES
}

/// Ends each sleep of `env` when there is a request.
fn watch(env: &ClientEnv, device: &Device) -> io::Result<()> {
    env.wake_on(Some(device.as_fd().try_clone_to_owned()?));
    Ok(())
}

/// A data thread's side.
struct Reader {
    device: Arc<Device>,
    waiting: RefCell<Option<Sender<io::Result<Received>>>>,
}

impl Reader {
    fn of(env: &ClientEnv, device: Arc<Device>) -> Rc<Self> {
        env.locals().get().unwrap_or_else(|| {
            let reader = Rc::new(Self { device, waiting: RefCell::default() });
            let (polled, own) = (reader.clone(), env.clone());
            env.scheduler().add_progress("kernel", move || polled.read(&own));
            env.locals().insert(reader.clone());
            reader
        })
    }

    /// The next request that this thread reads, or nothing if it is stopped before.
    fn next(&self, env: &ClientEnv) -> impl Future<Output = io::Result<Received>> + use<> {
        let (sender, receiver) = oneshot();
        assert!(self.waiting.replace(Some(sender)).is_none(), "a thread makes one read at a time");
        // Without a free descriptor it still reads whenever something else wakes it, twice a second at least.
        let _ = watch(env, &self.device);
        async { receiver.await.unwrap_or(Ok(Received::Nothing)) }
    }

    fn read(&self, env: &ClientEnv) -> usize {
        if self.waiting.borrow().is_none() {
            return 0;
        }
        match self.device.receive() {
            Ok(Received::Nothing) => return 0,
            received => self.report(env, received),
        }
        1
    }

    fn report(&self, env: &ClientEnv, received: io::Result<Received>) {
        if let Some(waiting) = self.waiting.take() {
            env.wake_on(None);
            waiting.send(received);
        }
    }
}
