//! A server's link to its [keeper](crate::process::keeper).

use std::{
    future::poll_fn,
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    process,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        mpsc::{Receiver, channel},
    },
    task::Poll,
    thread,
};

use futures_util::task::AtomicWaker;
use rustix::{
    net::{SocketType, sockopt::socket_type},
    process::{Signal, set_parent_process_death_signal},
};
use signal_hook::iterator::Signals;

use crate::{
    fuse,
    process::{
        ending::{SignalCount, Urgency},
        keeper::link::{Heard, Link, Order, Report},
    },
};

/// The release of this program.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

pub struct Orders {
    link: Arc<Link>,
    received: Receiver<(Order, Vec<OwnedFd>)>,
    waker: Arc<AtomicWaker>,
    end: Arc<End>,
}

/// What the signals to keeper and server ask for. It bypasses the queue, so no step of a handover sees it.
#[derive(Default)]
struct End {
    urgency: Mutex<Urgency>,
    waker: AtomicWaker,
}

impl End {
    fn urgency(&self) -> MutexGuard<'_, Urgency> {
        self.urgency.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn raise(&self, to: Urgency) {
        let mut urgency = self.urgency();
        *urgency = to.max(*urgency);
        self.waker.wake();
    }
}

impl Orders {
    /// Takes standard input as the link. From now on the process ends with its keeper.
    pub fn attach() -> io::Result<Self> {
        if socket_type(io::stdin()) != Ok(SocketType::SEQPACKET) {
            return Err(io::Error::other("only dfuse itself gives the flag --serve"));
        }
        // The thread notices the keeper's end, and exits at a safe moment. For that a stopped process must run again.
        set_parent_process_death_signal(Some(Signal::CONT))?;
        rustix::thread::set_name(c"dfuse-server")?;
        let link = Arc::new(Link(io::stdin().as_fd().try_clone_to_owned()?));
        let ((sender, received), waker) = (channel(), Arc::new(AtomicWaker::new()));
        let end = Arc::new(End::default());
        let orders = Self { link: link.clone(), received, waker: waker.clone(), end: end.clone() };
        thread::Builder::new().name("orders".to_owned()).spawn(move || {
            loop {
                match link.receive() {
                    Ok(Heard::Message(Order::Unmounting, _)) => end.raise(Urgency::Unmount),
                    Ok(Heard::Message(Order::Quit, _)) => end.raise(Urgency::Quit),
                    Ok(Heard::Message(order, descriptors)) => drop(sender.send((order, descriptors))),
                    Ok(Heard::End) => fuse::exit_between_invalidations(1),
                    Ok(Heard::Unknown) | Err(_) => {}
                }
                waker.wake();
            }
        })?;
        Ok(orders)
    }

    /// The next order. The client does not run meanwhile.
    pub fn wait(&self) -> (Order, Vec<OwnedFd>) {
        self.received.recv().expect("the thread lives as long as the process")
    }

    /// The same while it runs.
    pub async fn next(&self) -> Order {
        poll_fn(|context| {
            self.waker.register(context.waker());
            self.received.try_recv().map_or(Poll::Pending, |(order, _)| Poll::Ready(order))
        })
        .await
    }

    pub fn report(&self, report: &Report) -> io::Result<()> {
        self.report_with(report, &[])
    }

    pub fn report_with(&self, report: &Report, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        self.link.send(report, descriptors)
    }

    /// Returns when signals have asked for so much.
    pub async fn urgency_reaches(&self, urgency: Urgency) {
        poll_fn(|context| {
            self.end.waker.register(context.waker());
            if *self.end.urgency() >= urgency { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Counts the signals of this process, and has the keeper unmount.
    pub fn pass_on(&self, mut signals: Signals) -> io::Result<()> {
        let (link, end, mut count) = (self.link.clone(), self.end.clone(), SignalCount::default());
        let pass_on = move || {
            for signal in signals.forever() {
                let _ = link.send(&Report::Signalled, &[]);
                match count.add(signal) {
                    Urgency::Kill => process::exit(1),
                    urgency => end.raise(urgency),
                }
            }
        };
        thread::Builder::new().name("signals".to_owned()).spawn(pass_on).map(drop)
    }
}
