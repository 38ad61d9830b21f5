//! A server's link to its [keeper](crate::keeper).

use std::{
    future::poll_fn,
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    process,
    sync::{
        Arc,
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

use crate::keeper::link::{Heard, Link, Order, Report};

/// The release of this program.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

pub struct Orders {
    link: Arc<Link>,
    received: Receiver<(Order, Vec<OwnedFd>)>,
    waker: Arc<AtomicWaker>,
}

impl Orders {
    /// Takes standard input as the link. From now on the process ends with its keeper.
    pub fn attach() -> io::Result<Self> {
        if socket_type(io::stdin()) != Ok(SocketType::SEQPACKET) {
            return Err(io::Error::other("only dfuse itself gives the flag --serve"));
        }
        // That also ends a process that is stopped. The thread notices a keeper that has gone before.
        set_parent_process_death_signal(Some(Signal::KILL))?;
        rustix::thread::set_name(c"dfuse-server")?;
        let link = Arc::new(Link(io::stdin().as_fd().try_clone_to_owned()?));
        let ((sender, received), waker) = (channel(), Arc::new(AtomicWaker::new()));
        let orders = Self { link: link.clone(), received, waker: waker.clone() };
        thread::Builder::new().name("orders".to_owned()).spawn(move || {
            loop {
                match link.receive() {
                    Ok(Heard::Message(order, descriptors)) => drop(sender.send((order, descriptors))),
                    Ok(Heard::End) => process::exit(1),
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

    /// Has the keeper unmount at the first signal, and exits at the second. Each process counts its own: a unit signals all of them.
    pub fn pass_on(&self, mut signals: Signals) -> io::Result<()> {
        let link = self.link.clone();
        let pass_on = move || {
            signals.forever().next();
            let _ = link.send(&Report::Signalled, &[]);
            signals.forever().next();
            process::exit(1)
        };
        thread::Builder::new().name("signals".to_owned()).spawn(pass_on).map(drop)
    }
}
