//! Sockets that wake tasks of the client's scheduler, through one epoll descriptor for each thread.

use std::{
    cell::{Cell, RefCell},
    io::{self, ErrorKind, IoSlice, Read, Write},
    mem::MaybeUninit,
    net::TcpStream,
    os::fd::{AsFd, OwnedFd},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
};

use daos::{ClientClock, ClientEnv};
use daos_xstream::{Clock, Env, Spawn, Time};
use rustix::event::{
    Timespec,
    epoll::{self, CreateFlags, EventData, EventFlags},
};
use slab::Slab;

use crate::memory::SMALL_PIECE;

struct Interest {
    waker: Waker,
    may_read: bool,
    /// No further event will come.
    has_ended: bool,
}

pub struct Reactor {
    epoll: OwnedFd,
    clock: ClientClock,
    sockets: RefCell<Slab<Interest>>,
    /// Safe code cannot read into the buffer of `hyper`.
    scratch: RefCell<Vec<u8>>,
}

impl Reactor {
    pub fn start(env: &ClientEnv) -> io::Result<Rc<Self>> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        env.wake_on(Some(epoll.try_clone()?));
        let reactor = Rc::new(Self {
            epoll,
            clock: env.clock().clone(),
            sockets: RefCell::default(),
            scratch: vec![0; SMALL_PIECE].into(),
        });
        let polled = reactor.clone();
        env.scheduler().add_progress("sockets", move || polled.poll());
        Ok(reactor)
    }

    fn poll(&self) -> usize {
        let mut room = [MaybeUninit::uninit(); 128];
        let Ok((events, _)) = epoll::wait(&self.epoll, &mut room, Some(&Timespec::default())) else {
            return 0;
        };
        for &epoll::Event { flags, data, .. } in &*events {
            if let Some(interest) = self.sockets.borrow_mut().get_mut(data.u64() as usize) {
                interest.may_read |= flags.contains(EventFlags::IN);
                interest.has_ended |= flags.intersects(EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR);
                interest.waker.wake_by_ref();
            }
        }
        events.len()
    }
}

/// A socket without blocking that one task uses.
pub struct Watched<S> {
    pub socket: S,
    reactor: Rc<Reactor>,
    token: usize,
}

impl<S: AsFd> Watched<S> {
    pub fn new(reactor: &Rc<Reactor>, socket: S) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&socket, true)?;
        let token = reactor.sockets.borrow_mut().insert(Interest {
            waker: Waker::noop().clone(),
            may_read: true,
            has_ended: false,
        });
        let watched = Self { socket, reactor: reactor.clone(), token };
        let flags = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        epoll::add(&reactor.epoll, &watched.socket, EventData::new_u64(token as u64), flags)?;
        Ok(watched)
    }

    /// Has the task wait if a call would have blocked.
    pub fn poll<T>(&self, context: &Context<'_>, outcome: io::Result<T>) -> Poll<io::Result<T>> {
        if outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            self.reactor.sockets.borrow_mut()[self.token].waker.clone_from(context.waker());
            return Poll::Pending;
        }
        Poll::Ready(outcome)
    }
}

impl<S> Drop for Watched<S> {
    fn drop(&mut self) {
        self.reactor.sockets.borrow_mut().remove(self.token);
    }
}

/// A client's connection, below TLS.
pub struct Peer {
    pub tcp: Watched<TcpStream>,
    /// Since when the gateway waits for a request.
    pub idle_since: Cell<Option<Time>>,
    /// Since when the client takes no bytes.
    pub blocked_since: Cell<Option<Time>>,
}

impl Read for &Peer {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        let interest = &mut self.tcp.reactor.sockets.borrow_mut()[self.tcp.token];
        if !interest.may_read && !interest.has_ended {
            return Err(ErrorKind::WouldBlock.into());
        }
        let read = (&self.tcp.socket).read(room);
        // After a short read, new bytes bring a new event.
        interest.may_read = read.as_ref().is_ok_and(|count| *count == room.len());
        read
    }
}

impl Write for &Peer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let (written, now) = ((&self.tcp.socket).write_vectored(slices), || self.tcp.reactor.clock.now());
        match self.blocked_since.take() {
            since if written.is_err() => self.blocked_since.set(since.or_else(|| Some(now()))),
            // The end of the last answer is still on its way.
            Some(_) => self.idle_since.update(|since| since.map(|_| now())),
            None => {}
        }
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

trait Duplex: Read + Write {}

impl<T: Read + Write> Duplex for T {}

/// A connection as `hyper` uses it.
pub struct Transport {
    pub peer: Rc<Peer>,
    pub tls: Option<Box<rustls::ServerConnection>>,
}

impl Transport {
    fn poll<T>(
        &mut self,
        context: &Context<'_>,
        call: impl FnOnce(&mut dyn Duplex) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        let mut peer = &*self.peer;
        let outcome = match &mut self.tls {
            Some(tls) => call(&mut rustls::Stream::new(&mut **tls, &mut peer)),
            None => call(&mut peer),
        };
        self.peer.tcp.poll(context, outcome)
    }

    /// Sends all that TLS has buffered. Its own `flush` may stop after a part.
    fn poll_drained(&mut self, context: &Context<'_>) -> Poll<io::Result<()>> {
        while let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write()) {
            std::task::ready!(self.peer.tcp.poll(context, tls.write_tls(&mut &*self.peer)))?;
        }
        Poll::Ready(Ok(()))
    }
}

impl hyper::rt::Read for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut room: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let reactor = self.peer.tcp.reactor.clone();
        let scratch = &mut reactor.scratch.borrow_mut()[..room.remaining().min(SMALL_PIECE)];
        self.poll(context, |stream| stream.read(scratch)).map_ok(|count| room.put_slice(&scratch[..count]))
    }
}

impl hyper::rt::Write for Transport {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        std::task::ready!(self.poll_drained(context))?;
        self.poll(context, |stream| stream.write_vectored(slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_drained(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tls.iter_mut().for_each(|tls| tls.send_close_notify());
        self.poll_drained(context)
    }
}
