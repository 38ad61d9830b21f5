//! Both ends of `dmg network test`, and of the probe that finds slow links: random bytes go to another engine and back, as messages and as bulk data.
//!
//! The test uses the endpoints and connections that serve data. So it finds their faults, and its figures fall under load.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::{
    control::{decode, encode},
    node::{LINK_MODULE, LinkFigures},
};
use daos_xstream::{
    Access, Address, Class, Clock, Env, IoBuffer, PeerId, RemoteBuffer, Rng, Spawn, Time,
    rpc::{Call, Endpoint, Opcode, Request, Responder, RpcError, Service, Status, system},
    timeout,
};
use serde::{Deserialize, Serialize};

use crate::refusal::Refusal;

/// Reads one buffer of the caller, and writes its bytes into another. The reply is the nanoseconds that the read took.
const REFLECT: Opcode = Opcode::new(LINK_MODULE, 1);
const BULK_BYTES: usize = 1 << 20;
const SMALL_BYTES: usize = 64;
/// The bytes that a [`probe`] moves in each direction.
pub const PROBE_BYTES: usize = 256 << 10;
/// How long messages are timed, and then bulk transfers.
const MEASURED: Duration = Duration::from_millis(100);
/// How long one step may take. The leader waits 10 s for the whole test.
const STEP_MAX: Duration = Duration::from_secs(2);

/// The body of [`REFLECT`]: key and offset of both buffers, and their length.
#[derive(Serialize, Deserialize)]
struct Reflect {
    source: (u64, u64),
    sink: (u64, u64),
    length: u64,
}

#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error("{0}; check the firewall, and that both engines have the same provider")]
    Call(#[from] RpcError),
    #[error("the bytes came back changed; check cards, cables and memory, or choose another provider")]
    Changed,
}

/// Tests the link to engine `rank` at `address`.
pub async fn run<E: Env>(endpoint: Endpoint<E>, rank: u32, address: Address) -> Result<LinkFigures, Refusal> {
    // Nobody repeats a request after this status.
    let failed =
        |step: &str, fault: Fault| Refusal::new(Status::BULK_FAILED, format!("{step} to {address}: {fault}"));
    // A connection from before a restart of the other engine is silent. The first attempt ends it.
    let link = match Link::open(&endpoint, rank, &address, true).await {
        Err(_) => Link::open(&endpoint, rank, &address, true).await,
        link => link,
    };
    let mut link = link.map_err(|error| failed("connecting", error.into()))?;
    let round_trip = link.time_messages().await.map_err(|fault| failed("messages", fault))?;
    let [read, write] = link.time_bulk().await.map_err(|fault| failed("bulk data", fault))?;
    Ok(LinkFigures {
        address: address.to_string(),
        round_trip_ns: round_trip.as_nanos() as u64,
        read_bytes_per_second: read,
        write_bytes_per_second: write,
        compared_bytes: link.compared_bytes,
    })
}

/// How long a few bytes take to engine `rank` at `address` and back. `None`: that engine is not reached.
pub async fn probe<E: Env>(endpoint: Endpoint<E>, rank: u32, address: Address) -> Option<Duration> {
    let mut link = Link::open(&endpoint, rank, &address, false).await.ok()?;
    match link.reflect(&vec![0; PROBE_BYTES]).await {
        Ok([read, write]) => Some(read + write),
        Err(Fault::Call(RpcError::TimedOut)) => Some(STEP_MAX),
        Err(_) => None,
    }
}

/// The calling end.
struct Link<'a, E: Env> {
    endpoint: &'a Endpoint<E>,
    peer: PeerId,
    call: Call,
    compared_bytes: u64,
}

impl<'a, E: Env> Link<'a, E> {
    async fn open(
        endpoint: &'a Endpoint<E>,
        rank: u32,
        address: &Address,
        may_hang_up: bool,
    ) -> Result<Self, RpcError> {
        let clock = endpoint.env().clock();
        let connected = timeout(clock, clock.now() + STEP_MAX, endpoint.connect(address)).await;
        let peer = connected.map_err(|_| RpcError::TimedOut)??;
        let call = Call { opcode: system::NULL, rank, timeout: STEP_MAX, ..Call::default() };
        // The services share the connection. One that is merely busy stays.
        let is_idle = endpoint.has_credit(peer);
        let answer = endpoint.call(peer, &call, &[]).await;
        if may_hang_up && is_idle && !matches!(answer, Ok(_) | Err(RpcError::Refused { .. })) {
            endpoint.disconnect(peer);
        }
        answer.map(|_| Self { endpoint, peer, call, compared_bytes: 0 })
    }

    /// The median round trip of small messages. The longest message is sent too: it reveals a wrong MTU.
    async fn time_messages(&mut self) -> Result<Duration, Fault> {
        self.echo(self.endpoint.body_bytes_max()).await?;
        let (end, mut times) = (self.now() + MEASURED, Vec::new());
        while times.is_empty() || self.now() < end {
            times.push(self.echo(SMALL_BYTES).await?);
        }
        let middle = times.len() / 2;
        Ok(*times.select_nth_unstable(middle).1)
    }

    async fn echo(&mut self, length: usize) -> Result<Duration, Fault> {
        let bytes = self.random_bytes(length);
        let began = self.now();
        let reply =
            self.endpoint.call(self.peer, &Call { opcode: system::ECHO, ..self.call }, &[&bytes]).await?;
        let took = self.now().since(began);
        self.compare(&bytes, reply.body()).map(|()| took)
    }

    /// Bytes per second of remote reads, and of remote writes.
    async fn time_bulk(&mut self) -> Result<[u64; 2], Fault> {
        let mut bytes = self.random_bytes(BULK_BYTES);
        // Not timed: an odd length, and the provider's first registrations.
        self.reflect(&bytes[1..]).await?;
        let (end, mut moved, mut times) = (self.now() + MEASURED, 0, [Duration::ZERO; 2]);
        while moved == 0 || self.now() < end {
            // Stale bytes of the transfer before must not pass.
            bytes.rotate_right(1);
            let [read, write] = self.reflect(&bytes).await?;
            times = [times[0] + read, times[1] + write];
            moved += BULK_BYTES as u128;
        }
        Ok(times.map(|time| (moved * 1_000_000_000 / time.as_nanos().max(1)) as u64))
    }

    /// How long the read and the write took. A write may complete before its bytes have arrived, so it counts until the reply.
    async fn reflect(&mut self, bytes: &[u8]) -> Result<[Duration; 2], Fault> {
        let expose =
            |buffer, access| self.endpoint.expose(self.peer, buffer, access).map_err(|(_, error)| error);
        let (source, from) = expose(IoBuffer::copy_of(bytes), Access::Read)?;
        let (sink, to) = expose(IoBuffer::zeroed(bytes.len()), Access::Write)?;
        let body = encode(&Reflect {
            source: (from.key, from.offset),
            sink: (to.key, to.offset),
            length: from.length,
        });
        let began = self.now();
        let reply = self.endpoint.call(self.peer, &Call { opcode: REFLECT, ..self.call }, &[&body]).await;
        let took = self.now().since(began);
        let _ = self.endpoint.withdraw(source, reply.is_ok());
        let returned = self.endpoint.withdraw(sink, reply.is_ok());
        let read = Duration::from_nanos(decode(reply?.body()).map_err(|_| Fault::Changed)?).min(took);
        self.compare(bytes, returned.as_slice()).map(|()| [read, took - read])
    }

    fn compare(&mut self, sent: &[u8], returned: &[u8]) -> Result<(), Fault> {
        self.compared_bytes += sent.len() as u64;
        if sent == returned { Ok(()) } else { Err(Fault::Changed) }
    }

    fn random_bytes(&self, length: usize) -> Vec<u8> {
        let rng = self.endpoint.env().rng();
        std::iter::repeat_with(|| rng.next_u64().to_le_bytes()).flatten().take(length).collect()
    }

    fn now(&self) -> Time {
        self.endpoint.env().clock().now()
    }
}

/// Answers link tests on this xstream. An engine without a secret cannot tell engines from other callers, and answers all.
pub fn serve<E: Env>(endpoint: &Endpoint<E>, has_secret: bool) {
    endpoint.register(Rc::new(Reflector { env: endpoint.env().clone(), has_secret }));
}

/// The called end.
struct Reflector<E> {
    env: E,
    has_secret: bool,
}

impl<E: Env> Service<E> for Reflector<E> {
    fn module(&self) -> u8 {
        LINK_MODULE
    }

    fn name(&self) -> &'static str {
        "link"
    }

    fn call(&self, request: Request<'_>, responder: Responder<E>) {
        if self.has_secret && !responder.credentials().is_some_and(|who| who.is_engine) {
            return responder.fail(Status::ACCESS_DENIED, "only engines of this system may ask this");
        }
        if request.header.opcode() != REFLECT {
            return responder.fail(Status::NO_SUCH_PROCEDURE, "the link module has no such procedure");
        }
        let is_bounded = |body: &Reflect| (1..=BULK_BYTES as u64).contains(&body.length);
        let Some(body) = decode(request.body).ok().filter(is_bounded) else {
            return responder.fail(Status::INVALID, "the body names two buffers of at most 1 MiB");
        };
        let env = self.env.clone();
        self.env.scheduler().spawn(Class::Service, "link test", async move {
            match send_back(&env, &responder, &body).await {
                Ok(read) => responder.reply(&[&encode(&(read.as_nanos() as u64))]),
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }
}

/// Returns how long the read took.
async fn send_back<E: Env>(env: &E, responder: &Responder<E>, body: &Reflect) -> Result<Duration, Refusal> {
    let remote = |(key, offset)| RemoteBuffer { key, offset, length: body.length };
    let _room = responder.bulk_room(body.length).await;
    // Zeroed: a fabric that loses bytes must not send old memory back.
    let buffer = IoBuffer::zeroed(body.length as usize);
    let began = env.clock().now();
    let (buffer, read) = responder.pull(remote(body.source), 0, buffer).await;
    read?;
    let took = env.clock().now().since(began);
    responder.push(remote(body.sink), 0, buffer).await.1?;
    Ok(took)
}
