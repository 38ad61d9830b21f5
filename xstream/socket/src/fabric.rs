//! The endpoint as the layers above see it.

use std::{
    cell::RefCell,
    io,
    net::SocketAddr,
    os::fd::{AsRawFd, RawFd},
    rc::Rc,
};

use daos_xstream::{
    Access, Address, Credentials, Fabric, FabricCounters, FabricError, IoBuffer, Park, PeerId, RemoteBuffer,
    Sink, Time,
};

use crate::{
    CallError, Callee, Exposed, SCHEME, SocketConfig,
    connection::Stage,
    endpoint::{End, Endpoint},
    frame::{BULK_BYTES_MAX, MESSAGE_BYTES_MAX},
    receiving::AHEAD_BYTES,
    resolve,
    transfers::Transferring,
};

/// A poll reads no further connection after so many bytes, and a connection's turn ends after a bulk frame's.
const POLL_BYTES_MAX: usize = 1 << 20;

/// An endpoint on TCP sockets. A cheap handle. Everything moves only while somebody calls [`poll`](Fabric::poll).
#[derive(Clone)]
pub struct SocketFabric {
    endpoint: Rc<RefCell<Endpoint>>,
    /// Apart from the endpoint, because the sink reads it and calls the endpoint meanwhile.
    ahead: Rc<RefCell<Box<[u8]>>>,
    now: Rc<dyn Fn() -> Time>,
}

/// What is left of one poll.
struct Allowance {
    messages: usize,
    bytes: usize,
}

impl SocketFabric {
    /// Opens an endpoint. `now` tells the monotonic time.
    pub fn open(config: SocketConfig, now: impl Fn() -> Time + 'static) -> io::Result<Self> {
        let endpoint = Rc::new(RefCell::new(Endpoint::new(config, now())?));
        Ok(Self { endpoint, ahead: Rc::new(RefCell::new(vec![0; AHEAD_BYTES].into())), now: Rc::new(now) })
    }

    /// Where it listens.
    pub fn place(&self) -> Option<SocketAddr> {
        self.endpoint.borrow().listener.as_ref().map(|listener| listener.place)
    }

    /// The open connection that a call to `address` has made.
    #[inline]
    pub fn find(&self, address: &Address) -> Option<PeerId> {
        let Endpoint { called, connections, .. } = &mut *self.endpoint.borrow_mut();
        called.get(address).copied().filter(|id| connections.get(*id).is_some_and(|known| known.is_peer()))
    }

    /// Calls `callee`, unless there is a connection or a call under the name `address`. The call goes on if the future is dropped.
    pub fn call(
        &self,
        address: &Address,
        callee: Callee,
    ) -> impl Future<Output = Result<PeerId, CallError>> + use<> {
        let endpoint = &mut *self.endpoint.borrow_mut();
        endpoint.shared.now = (self.now)();
        let known = endpoint.called.get(address).and_then(|id| endpoint.connections.get(*id));
        let call = match known.map(|connection| (&connection.stage, connection.id)) {
            Some((Stage::Dialling(call) | Stage::Greeting(call), _)) => Ok(call.clone()),
            Some((_, id)) => Err(Ok(id)),
            None => endpoint.call(address, callee).map_err(Err),
        };
        async move {
            match call {
                Ok(call) => call.outcome().await,
                Err(outcome) => outcome,
            }
        }
    }

    /// Its connections, the transfers that nobody has taken, and the bytes of eager data. For tests of what a peer can make it hold.
    pub fn load(&self) -> (usize, usize, usize) {
        let Endpoint { connections, shared, .. } = &*self.endpoint.borrow();
        (connections.count(), shared.transfers.len(), shared.eager_bytes)
    }

    /// Gives a connection its turn.
    #[inline]
    fn read_turn(&self, id: PeerId, allowance: &mut Allowance, sink: &mut impl Sink) -> usize {
        let (ahead, mut bytes, messages) = (&mut **self.ahead.borrow_mut(), 0, allowance.messages);
        loop {
            let received =
                self.endpoint.borrow_mut().with(id, |connection, shared| connection.receive(shared, ahead));
            let Some(received) = received.filter(|received| received.bytes > 0) else { break };
            bytes += received.bytes;
            self.hand_up(id, &ahead[..received.ahead], allowance, sink);
            if !received.is_cut || bytes >= BULK_BYTES_MAX || allowance.messages == 0 {
                break;
            }
        }
        if bytes == 0 {
            return 0;
        }
        allowance.bytes = allowance.bytes.saturating_sub(bytes);
        self.endpoint.borrow_mut().note_read(id);
        (messages - allowance.messages).max(1)
    }

    #[inline]
    fn hand_up(&self, id: PeerId, mut input: &[u8], allowance: &mut Allowance, sink: &mut impl Sink) {
        while !input.is_empty() {
            let mut endpoint = self.endpoint.borrow_mut();
            if allowance.messages == 0 {
                endpoint
                    .connections
                    .get(id)
                    .into_iter()
                    .for_each(|known| known.incoming.unparsed = input.to_vec());
                return endpoint.ready.push_back(id);
            }
            let message = endpoint.with(id, |connection, shared| {
                let message = connection.next_message(shared, &mut input)?;
                // The answers to messages that came together leave together.
                connection.outgoing.expects_more = message.is_some() && !input.is_empty();
                Ok(message)
            });
            let Some(message) = message.flatten() else { return };
            drop(endpoint);
            allowance.messages -= 1;
            sink.message(id, &message);
        }
    }
}

impl Fabric for SocketFabric {
    type Exposed = Exposed;

    fn addresses(&self) -> Vec<Address> {
        self.place().and_then(|place| format!("{SCHEME}://{place}").parse().ok()).into_iter().collect()
    }

    /// Completes when the peer has answered, which needs polls in the meantime.
    async fn connect(&self, address: &Address) -> Result<PeerId, FabricError> {
        if let Some(peer) = self.find(address) {
            return Ok(peer);
        }
        if address.fabric() != SCHEME {
            return Err(FabricError::BadAddress(format!(
                "{address} is not of the form {SCHEME}://HOST:PORT"
            )));
        }
        let callee = Callee { place: resolve(address)?, beside: Some(0), patience: None };
        self.call(address, callee).await.map_err(|error| error.at(address))
    }

    fn visit_counters(&self, visit: &mut dyn FnMut(&'static str, FabricCounters)) {
        let counters = self.endpoint.borrow().shared.counters;
        visit(SCHEME, counters);
    }

    fn disconnect(&self, peer: PeerId) {
        let endpoint = &mut *self.endpoint.borrow_mut();
        endpoint.close(peer, End::Wanted);
        endpoint.closed.retain(|closed| *closed != peer);
    }

    fn admit(&self, peer: PeerId) {
        let Endpoint { connections, shared, .. } = &mut *self.endpoint.borrow_mut();
        connections.get(peer).into_iter().for_each(|connection| connection.admit(shared));
    }

    /// Always `None`: over a network nobody vouches for a peer.
    fn credentials(&self, _peer: PeerId) -> Option<Credentials> {
        None
    }

    #[inline]
    fn message_bytes_max(&self) -> usize {
        MESSAGE_BYTES_MAX
    }

    /// Each send costs system calls on both sides.
    #[inline]
    fn prefers_batches(&self, _peer: PeerId) -> bool {
        true
    }

    #[inline]
    fn is_stalled(&self, peer: PeerId) -> bool {
        self.endpoint
            .borrow_mut()
            .connections
            .get(peer)
            .is_some_and(|connection| connection.outgoing.is_full())
    }

    fn expect_more(&self, peer: PeerId) {
        self.endpoint
            .borrow_mut()
            .connections
            .get(peer)
            .into_iter()
            .for_each(|known| known.outgoing.expects_more = true);
    }

    fn send(&self, peer: PeerId, parts: &[&[u8]]) -> Result<(), FabricError> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if length > MESSAGE_BYTES_MAX {
            return Err(FabricError::TooLong { length: length as u64, limit: MESSAGE_BYTES_MAX as u64 });
        }
        let sent = self
            .endpoint
            .borrow_mut()
            .with(peer, |connection, shared| connection.send_message(shared, parts, length));
        sent.unwrap_or(Err(FabricError::PeerGone))
    }

    fn poll(&self, limit: usize, sink: &mut impl Sink) -> usize {
        let mut endpoint = self.endpoint.borrow_mut();
        endpoint.shared.now = (self.now)();
        endpoint.uncork();
        if endpoint.next_timer() <= endpoint.shared.now {
            endpoint.run_timers();
        }
        let mut done = endpoint.find_ready();
        let mut allowance = Allowance { messages: limit, bytes: POLL_BYTES_MAX };
        while let Some(id) = endpoint.ready.pop_front_if(|_| allowance.messages > 0 && allowance.bytes > 0) {
            drop(endpoint);
            done += self.read_turn(id, &mut allowance, sink);
            endpoint = self.endpoint.borrow_mut();
        }
        while let Some(id) = endpoint.closed.pop() {
            drop(endpoint);
            sink.closed(id);
            (done, endpoint) = (done + 1, self.endpoint.borrow_mut());
        }
        done
    }

    fn expose(
        &self,
        peer: PeerId,
        buffer: IoBuffer,
        access: Access,
    ) -> Result<Exposed, (IoBuffer, FabricError)> {
        Exposed::new(&self.endpoint, peer, buffer, access).map_err(|buffer| (buffer, FabricError::PeerGone))
    }

    fn remote(&self, exposed: &Exposed) -> RemoteBuffer {
        exposed.remote()
    }

    fn withdraw(&self, exposed: Exposed) -> IoBuffer {
        exposed.withdraw(true)
    }

    fn withdraw_unanswered(&self, exposed: Exposed) -> IoBuffer {
        exposed.withdraw(false)
    }

    fn read(
        &self,
        peer: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), FabricError>)> + 'static {
        Transferring::begin(&self.endpoint, peer, (remote, skip), buffer, true)
    }

    fn write(
        &self,
        peer: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), FabricError>)> + 'static {
        Transferring::begin(&self.endpoint, peer, (remote, skip), buffer, false)
    }
}

impl Park for SocketFabric {
    fn descriptors(&self) -> Vec<RawFd> {
        vec![self.endpoint.borrow().shared.epoll.as_raw_fd()]
    }

    fn prepare_to_park(&self) -> bool {
        let endpoint = &mut *self.endpoint.borrow_mut();
        endpoint.ask_epoll_next();
        endpoint.flush();
        endpoint.ready.is_empty() && endpoint.closed.is_empty()
    }

    fn wake_at(&self) -> Time {
        self.endpoint.borrow().next_timer()
    }

    fn unpark(&self) {
        self.endpoint.borrow_mut().ask_epoll_next();
    }
}
