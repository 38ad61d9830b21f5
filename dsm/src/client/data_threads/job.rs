//! A data thread's side: its connections, and one attempt of a bulk request.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use daos_xstream::{
    Access, Address, Clock, Defect, Either, Env, FabricError, IoBuffer, PeerId, RemoteBuffer, race,
    rpc::{Call, Endpoint, Reply, RpcError},
    sync::{Budget, Notify, Semaphore},
    timeout,
};

use super::Rings;
use crate::rpc::object::{REQUEST_DATA_BYTES_MAX, set_remote};

/// Canary: a twin stays when the main thread gives its connection up.
pub(super) const LINGERING_TWIN: Defect = Defect::Named("lingering-twin");

/// Bytes that one twin exposes at once. Shared memory has room for so many, and more would only take memory for ciphertext.
const EXPOSED_BYTES_MAX: u64 = REQUEST_DATA_BYTES_MAX;

/// One attempt of a request with a buffer.
pub(in crate::client) struct Job {
    /// The main thread's connection to the target, and where that leads.
    pub connection: PeerId,
    pub address: Address,
    /// Its time counts from when the data thread takes the job.
    pub call: Call,
    pub access: Access,
}

pub(in crate::client) struct Worker<E: Env> {
    endpoint: Endpoint<E>,
    pub(super) rings: Rc<dyn Rings<E>>,
    twins: RefCell<BTreeMap<PeerId, Rc<Twin>>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unconnected,
    Connected(PeerId),
    /// The main thread has given its connection up.
    Ended,
}

/// A data thread's connection beside one of the main thread.
struct Twin {
    state: Cell<State>,
    has_ended: Notify,
    connecting: Rc<Semaphore>,
    room: Rc<Budget>,
}

/// Whether a failed attempt leaves its connection fit for the next one.
pub(in crate::client) fn spares_connection(error: &RpcError) -> bool {
    matches!(error, RpcError::Refused { .. } | RpcError::Fabric(FabricError::Busy))
}

impl<E: Env> Worker<E> {
    pub(super) fn new(endpoint: Endpoint<E>, rings: Rc<dyn Rings<E>>) -> Self {
        Self { endpoint, rings, twins: RefCell::default() }
    }

    pub fn of(env: &E) -> Rc<Self> {
        env.locals().get().expect("a data thread serves before it takes work")
    }

    pub(super) fn disconnect(&self, connection: PeerId) {
        let Some(twin) = self.twins.borrow_mut().remove(&connection) else { return };
        if let State::Connected(peer) = twin.state.replace(State::Ended) {
            self.endpoint.disconnect(peer);
        }
        twin.has_ended.notify_all();
    }

    /// Makes the attempt. `encode` makes its body from the buffer, when that has its turn. The body comes back with the reply.
    ///
    /// The twin is looked up at once, so that a later [`disconnect`](Self::disconnect) ends this job too.
    pub fn attempt<F: FnOnce(&IoBuffer) -> Vec<u8>>(
        self: Rc<Self>,
        job: Job,
        buffer: IoBuffer,
        encode: F,
    ) -> impl Future<Output = (IoBuffer, Result<(Vec<u8>, Reply), RpcError>)> + use<E, F> {
        let new = || {
            let (connecting, room) = (Semaphore::new(1), Budget::new(EXPOSED_BYTES_MAX));
            Rc::new(Twin { state: Cell::new(State::Unconnected), has_ended: Notify::new(), connecting, room })
        };
        let twin = self.twins.borrow_mut().entry(job.connection).or_insert_with(new).clone();
        async move {
            let (endpoint, clock) = (&self.endpoint, self.endpoint.env().clock());
            let (deadline, length) = (clock.now() + job.call.timeout, buffer.len() as u64);
            let turn = async {
                let room = twin.room.take(length).await;
                self.connect(&twin, &job.address).await.map(|peer| (peer, room))
            };
            let (peer, _room) = match timeout(clock, deadline, turn).await.unwrap_or(Err(RpcError::TimedOut))
            {
                Ok(turn) => turn,
                Err(error) => return (buffer, Err(error)),
            };
            let mut body = encode(&buffer);
            let (buffer, result) = match endpoint.expose(peer, buffer, job.access) {
                Err((buffer, error)) => (buffer, Err(error)),
                Ok((exposed, remote)) => {
                    set_remote(&mut body, RemoteBuffer { length, ..remote });
                    let call = Call { timeout: deadline.since(clock.now()), ..job.call };
                    let result = endpoint.call(peer, &call, &[&body]).await;
                    (endpoint.withdraw(exposed, result.is_ok()), result)
                }
            };
            if !result.as_ref().err().is_none_or(spares_connection)
                && twin.state.get() == State::Connected(peer)
            {
                twin.state.set(State::Unconnected);
                endpoint.disconnect(peer);
            }
            (buffer, result.map(|reply| (body, reply)))
        }
    }

    async fn connect(&self, twin: &Twin, address: &Address) -> Result<PeerId, RpcError> {
        let _one = twin.connecting.acquire().await;
        match twin.state.get() {
            State::Connected(peer) => return Ok(peer),
            State::Ended => return Err(RpcError::PeerGone),
            State::Unconnected => {}
        }
        let Either::First(connected) = race(self.endpoint.connect(address), twin.has_ended.notified()).await
        else {
            return Err(RpcError::PeerGone);
        };
        let peer = connected?;
        if twin.state.get() == State::Ended {
            self.endpoint.disconnect(peer);
            return Err(RpcError::PeerGone);
        }
        twin.state.set(State::Connected(peer));
        Ok(peer)
    }
}
