//! Hands each call to the fabric of its peer.

use std::{
    cell::{Cell, OnceCell, RefCell},
    os::fd::RawFd,
    rc::Rc,
};

use daos_xstream::{
    Access, Address, Credentials, Either, Fabric, FabricCounters, FabricError, IoBuffer, Park, PeerId,
    RemoteBuffer, Sink, Time,
};
use daos_xstream_ofi::OfiFabric;
use daos_xstream_socket::SocketFabric;

use crate::choosing::Ways;

/// Set in the numbers of libfabric's peers. [`Pair`](daos_xstream::Pair) has the bit above.
const LIBFABRIC: u64 = 1 << 62;

/// A fabric is *warm* for so many polls after it has found something.
const WARM_POLLS: u32 = 512;
/// Beside a warm fabric, a cold one is polled once in so many polls.
const COLD_PAUSE: u32 = 64;

type OpenLibfabric = Box<dyn Fn(&Address) -> Result<OfiFabric, FabricError>>;

/// Sockets and libfabric as one endpoint. A cheap handle.
#[derive(Clone)]
pub struct Network(pub(crate) Rc<Inner>);

pub(crate) struct Inner {
    pub sockets: SocketFabric,
    pub libfabric: OnceCell<OfiFabric>,
    /// A client's way to open it later.
    pub open_libfabric: Option<OpenLibfabric>,
    pub now: Rc<dyn Fn() -> Time>,
    pub ways: Ways,
    /// Of sockets and of libfabric: polls until it is cold.
    warmth: [Cell<u32>; 2],
    /// Polls since both were polled.
    skipped: Cell<u32>,
}

/// An exposed buffer. Dropping it revokes the key.
pub struct Exposed(Either<daos_xstream_socket::Exposed, daos_xstream_ofi::Exposed>);

impl AsRef<Rc<RefCell<IoBuffer>>> for Exposed {
    fn as_ref(&self) -> &Rc<RefCell<IoBuffer>> {
        match &self.0 {
            Either::First(exposed) => exposed.as_ref(),
            Either::Second(exposed) => exposed.as_ref(),
        }
    }
}

#[inline]
pub(crate) fn of_libfabric(peer: PeerId) -> PeerId {
    assert!(peer.0 < LIBFABRIC, "a fabric leaves the top two bits of a peer's number alone");
    PeerId(peer.0 | LIBFABRIC)
}

struct Marked<'a, S>(&'a mut S);

impl<S: Sink> Sink for Marked<'_, S> {
    fn message(&mut self, peer: PeerId, bytes: &[u8]) {
        self.0.message(of_libfabric(peer), bytes);
    }

    fn closed(&mut self, peer: PeerId) {
        self.0.closed(of_libfabric(peer));
    }
}

/// Evaluates one expression with the fabric of a peer, and with the number that the peer has there.
macro_rules! at_peer {
    ($network:expr, $peer:ident, |$fabric:ident| $call:expr) => {
        match $network.libfabric_of($peer) {
            None => {
                let $fabric = &$network.0.sockets;
                $call
            }
            Some(($fabric, $peer)) => $call,
        }
    };
}

/// The same for an exposure.
macro_rules! at_exposure {
    ($network:expr, $either:expr, |$fabric:ident, $exposed:ident| $call:expr) => {
        match $either {
            Either::First($exposed) => {
                let $fabric = &$network.0.sockets;
                $call
            }
            Either::Second($exposed) => {
                let $fabric = $network.0.libfabric.get().expect("it has made the exposure");
                $call
            }
        }
    };
}

impl Network {
    pub(crate) fn new(
        sockets: SocketFabric,
        libfabric: OnceCell<OfiFabric>,
        open_libfabric: Option<OpenLibfabric>,
        now: Rc<dyn Fn() -> Time>,
    ) -> Self {
        let (ways, warmth, skipped) = Default::default();
        Self(Rc::new(Inner { sockets, libfabric, open_libfabric, now, ways, warmth, skipped }))
    }

    #[inline]
    fn libfabric_of(&self, peer: PeerId) -> Option<(&OfiFabric, PeerId)> {
        self.0
            .libfabric
            .get()
            .filter(|_| peer.0 & LIBFABRIC != 0)
            .map(|fabric| (fabric, PeerId(peer.0 & !LIBFABRIC)))
    }
}

async fn either<T>(transfer: Either<impl Future<Output = T>, impl Future<Output = T>>) -> T {
    match transfer {
        Either::First(transfer) => transfer.await,
        Either::Second(transfer) => transfer.await,
    }
}

impl Fabric for Network {
    type Exposed = Exposed;

    fn addresses(&self) -> Vec<Address> {
        self.0.libfabric.get().map_or_else(|| self.0.sockets.addresses(), Fabric::addresses)
    }

    async fn connect(&self, address: &Address) -> Result<PeerId, FabricError> {
        match self.find(address) {
            Some(peer) => Ok(peer),
            // The future would be a part of each caller's.
            None => Box::pin(self.choose(address)).await,
        }
    }

    fn visit_counters(&self, visit: &mut dyn FnMut(&'static str, FabricCounters)) {
        self.0.sockets.visit_counters(visit);
        self.0.libfabric.get().inspect(|fabric| fabric.visit_counters(visit));
    }

    fn disconnect(&self, peer: PeerId) {
        at_peer!(self, peer, |fabric| fabric.disconnect(peer));
    }

    fn admit(&self, peer: PeerId) {
        at_peer!(self, peer, |fabric| fabric.admit(peer));
    }

    /// Always `None`: over a network nobody vouches for a peer.
    fn credentials(&self, _peer: PeerId) -> Option<Credentials> {
        None
    }

    #[inline]
    fn message_bytes_max(&self) -> usize {
        self.0
            .sockets
            .message_bytes_max()
            .min(self.0.libfabric.get().map_or(usize::MAX, Fabric::message_bytes_max))
    }

    #[inline]
    fn prefers_batches(&self, peer: PeerId) -> bool {
        at_peer!(self, peer, |fabric| fabric.prefers_batches(peer))
    }

    #[inline]
    fn is_stalled(&self, peer: PeerId) -> bool {
        at_peer!(self, peer, |fabric| fabric.is_stalled(peer))
    }

    fn expect_more(&self, peer: PeerId) {
        at_peer!(self, peer, |fabric| fabric.expect_more(peer));
    }

    #[inline]
    fn send(&self, peer: PeerId, parts: &[&[u8]]) -> Result<(), FabricError> {
        at_peer!(self, peer, |fabric| fabric.send(peer, parts))
    }

    /// Each poll of a fabric is a system call. That of an unused one must not stand between a message of the other and its answer.
    #[inline]
    fn poll(&self, limit: usize, sink: &mut impl Sink) -> usize {
        let Inner { sockets, libfabric, warmth, skipped, .. } = &*self.0;
        let Some(libfabric) = libfabric.get() else { return sockets.poll(limit, sink) };
        let is_warm = [0, 1].map(|which| warmth[which].get() > 0);
        let polls_both = is_warm == [true; 2] || skipped.get() >= COLD_PAUSE;
        skipped.set(if polls_both { 0 } else { skipped.get() + 1 });
        // Two cold ones take turns, so that a call over shared memory waits for one system call at most.
        let is_due =
            if is_warm == [false; 2] { [0, 1].map(|turn| skipped.get() % 2 == turn) } else { is_warm };
        let found = [
            if polls_both || is_due[0] { sockets.poll(limit, sink) } else { 0 },
            if polls_both || is_due[1] { libfabric.poll(limit, &mut Marked(sink)) } else { 0 },
        ];
        for (warmth, found) in warmth.iter().zip(found) {
            warmth.set(if found > 0 { WARM_POLLS } else { warmth.get().saturating_sub(1) });
        }
        found[0] + found[1]
    }

    fn expose(
        &self,
        peer: PeerId,
        buffer: IoBuffer,
        access: Access,
    ) -> Result<Exposed, (IoBuffer, FabricError)> {
        let exposed = match self.libfabric_of(peer) {
            None => self.0.sockets.expose(peer, buffer, access).map(Either::First),
            Some((fabric, peer)) => fabric.expose(peer, buffer, access).map(Either::Second),
        };
        exposed.map(Exposed)
    }

    fn expose_ciphertext(
        &self,
        peer: PeerId,
        wanted: (usize, Access),
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Option<Result<Exposed, FabricError>> {
        let (fabric, peer) = self.libfabric_of(peer)?;
        Some(fabric.expose_ciphertext(peer, wanted, fill)?.map(Either::Second).map(Exposed))
    }

    fn remote(&self, exposed: &Exposed) -> RemoteBuffer {
        at_exposure!(self, &exposed.0, |fabric, exposed| fabric.remote(exposed))
    }

    fn withdraw(&self, exposed: Exposed) -> IoBuffer {
        at_exposure!(self, exposed.0, |fabric, exposed| fabric.withdraw(exposed))
    }

    fn withdraw_unanswered(&self, exposed: Exposed) -> IoBuffer {
        at_exposure!(self, exposed.0, |fabric, exposed| fabric.withdraw_unanswered(exposed))
    }

    fn read(
        &self,
        peer: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), FabricError>)> + 'static {
        either(match self.libfabric_of(peer) {
            None => Either::First(self.0.sockets.read(peer, remote, skip, buffer)),
            Some((fabric, peer)) => Either::Second(fabric.read(peer, remote, skip, buffer)),
        })
    }

    fn write(
        &self,
        peer: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), FabricError>)> + 'static {
        either(match self.libfabric_of(peer) {
            None => Either::First(self.0.sockets.write(peer, remote, skip, buffer)),
            Some((fabric, peer)) => Either::Second(fabric.write(peer, remote, skip, buffer)),
        })
    }
}

impl Park for Network {
    fn descriptors(&self) -> Vec<RawFd> {
        [self.0.sockets.descriptors(), self.0.libfabric.get().map(Park::descriptors).unwrap_or_default()]
            .concat()
    }

    fn prepare_to_park(&self) -> bool {
        self.0.skipped.set(COLD_PAUSE);
        self.0.sockets.prepare_to_park() && self.0.libfabric.get().is_none_or(Park::prepare_to_park)
    }

    fn wake_at(&self) -> Time {
        self.0.sockets.wake_at().min(self.0.libfabric.get().map_or(Time::NEVER, Park::wake_at))
    }

    fn unpark(&self) {
        self.0.skipped.set(COLD_PAUSE);
        self.0.sockets.unpark();
    }
}
