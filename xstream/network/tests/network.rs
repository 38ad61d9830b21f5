//! Engines with sockets, libfabric or both, and which of them their callers take.

#![allow(clippy::disallowed_methods, reason = "tests of a real backend run in the real world")]

use std::{
    future::poll_fn,
    net::{SocketAddr, TcpListener, TcpStream},
    pin::pin,
    sync::{LazyLock, mpsc},
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use daos_xstream::{Address, Fabric, FabricError, PeerId, Sink, SplitMix64, Time, conformance};
use daos_xstream_network::{Listening, Network, SOCKET, port_beside};
use daos_xstream_ofi::{DEFAULT_PROVIDER, OfiConfig, OfiFabric};

fn now() -> Time {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Time(START.elapsed().as_nanos() as u64)
}

fn engine_at(place: &str, provider: &str, has_sockets: bool) -> Network {
    let (provider, place) = (provider.to_owned(), place.to_owned());
    let listening =
        Listening { provider, place, has_sockets, peers_max: 64, strangers_max: 64, admission_timeout: None };
    Network::listen(&listening, now, SplitMix64::new(now().0)).unwrap()
}

fn engine(has_sockets: bool) -> (Network, Address) {
    let engine = engine_at("127.0.0.1:0", DEFAULT_PROVIDER, has_sockets);
    let [address] = engine.addresses().try_into().unwrap();
    (engine, address)
}

fn client_of(address: &Address) -> Network {
    Network::client(std::slice::from_ref(address), now, SplitMix64::new(now().0)).unwrap()
}

fn place_beside(address: &Address) -> SocketAddr {
    let place: SocketAddr = address.rest().parse().unwrap();
    (place.ip(), port_beside(place.port())).into()
}

struct Nobody;

impl Sink for Nobody {
    fn message(&mut self, _: PeerId, _: &[u8]) {}

    fn closed(&mut self, _: PeerId) {}
}

fn drive<T>(all: &[&Network], future: impl Future<Output = T>) -> T {
    let (mut future, give_up) = (pin!(future), now() + Duration::from_secs(30));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
        assert!(now() < give_up, "timed out");
        all.iter().for_each(|network| _ = network.poll(64, &mut Nobody));
    }
}

/// Connects and sends a message. Returns the fabrics that the caller has, and the one that has taken the message.
fn way(caller: &Network, engine: &Network, address: &Address) -> (usize, &'static str) {
    let sent = || {
        let mut all = Vec::new();
        caller.visit_counters(&mut |name, counters| all.push((name, counters.messages_sent)));
        all
    };
    let peer = drive(&[caller, engine], caller.connect(address)).unwrap();
    let before = sent();
    caller.send(peer, &[b"message"]).unwrap();
    (before.len(), sent().into_iter().find(|after| !before.contains(after)).unwrap().0)
}

#[test]
fn it_is_a_fabric_on_either_way_at_once() {
    for (provider, has_sockets) in [(SOCKET, false), (DEFAULT_PROVIDER, true), (DEFAULT_PROVIDER, false)] {
        let (tell, told) = mpsc::channel();
        let serving = std::thread::spawn(move || {
            conformance::serve(engine_at("127.0.0.1:0", provider, has_sockets), now, |mut own| {
                tell.send(own.remove(0)).unwrap()
            });
        });
        let address = told.recv().unwrap();
        // A client of libfabric alone is a peer meanwhile. Its number there is that of the other's at the sockets, or near it.
        let old = (provider != SOCKET).then(|| {
            OfiFabric::open(OfiConfig::client_of(address.clone()), now, SplitMix64::new(7)).unwrap()
        });
        old.iter().for_each(|old| {
            let mut connecting = pin!(old.connect(&address));
            while connecting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
                old.poll(64, &mut Nobody);
            }
        });
        conformance::call(client_of(&address), now, &address).unwrap();
        serving.join().unwrap();
    }
}

#[test]
fn a_client_loads_libfabric_only_for_an_engine_without_sockets() {
    let [(new, at_new), (old, at_old)] = [true, false].map(engine);
    assert_eq!(new.message_bytes_max(), client_of(&at_new).message_bytes_max());
    let client = client_of(&at_new);
    assert_eq!(way(&client, &new, &at_new), (1, "socket"));
    assert_eq!(way(&client, &old, &at_old), (2, "ofi"));
    assert_eq!([way(&new, &old, &at_old).1, way(&old, &new, &at_new).1], ["ofi", "socket"]);
}

#[test]
fn a_restart_leaves_nobody_on_libfabric() {
    let ((first, address), (other, _)) = (engine(true), engine(true));
    let client = client_of(&address);
    let peer = drive(&[&client, &first], client.connect(&address)).unwrap();
    client.disconnect(peer);
    drop(first);
    assert!(matches!(drive(&[&client], client.connect(&address)), Err(FabricError::Unreachable(_))));
    assert!(matches!(drive(&[&other], other.connect(&address)), Err(FabricError::Unreachable(_))));
    // The sockets have refused the other engine's call when the first one comes back.
    let mut calling = Box::pin(other.connect(&address));
    assert!(calling.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    let second = engine_at(address.rest(), DEFAULT_PROVIDER, true);
    let peer = drive(&[&other, &second], calling).unwrap();
    assert_eq!(drive(&[], other.connect(&address)), Ok(peer));
    assert_eq!(
        [way(&other, &second, &address), way(&client, &second, &address)],
        [(2, "socket"), (1, "socket")]
    );
}

#[test]
fn an_engine_that_returns_without_sockets_is_reached_by_the_next_call() {
    let (first, address) = engine(true);
    let client = client_of(&address);
    client.disconnect(drive(&[&client, &first], client.connect(&address)).unwrap());
    drop(first);
    assert_eq!(way(&client, &engine_at(address.rest(), DEFAULT_PROVIDER, false), &address).1, "ofi");
}

/// An engine without sockets, and a listener that never answers at the port beside.
fn engine_beside_listener() -> (Network, Address, TcpListener) {
    let with_listener =
        |(old, address)| TcpListener::bind(place_beside(&address)).ok().map(|at| (old, address, at));
    (0..20).map(|_| engine(false)).find_map(with_listener).unwrap()
}

#[test]
fn a_silent_program_at_the_port_beside_is_passed_over() {
    let (old, address, _listener) = engine_beside_listener();
    assert_eq!(way(&client_of(&address), &old, &address).1, "ofi");
}

#[test]
fn a_lost_handshake_keeps_nobody_from_sockets_that_are_the_only_way() {
    let (old, address, listener) = engine_beside_listener();
    drop(old);
    let (client, queued) = (client_of(&address), drop_handshakes(&listener));
    let mut calling = Box::pin(client.connect(&address));
    let end = now() + Duration::from_millis(400);
    drive(
        &[&client],
        poll_fn(|context| {
            assert!(calling.as_mut().poll(context).is_pending());
            if now() < end { Poll::Pending } else { Poll::Ready(()) }
        }),
    );
    drop((queued, listener));
    let new = engine_at(address.rest(), DEFAULT_PROVIDER, true);
    drive(&[&client, &new], calling).unwrap();
    assert_eq!(way(&client, &new, &address), (1, "socket"));
}

#[test]
fn sockets_that_do_not_answer_are_passed_over() {
    let (old, address, listener) = engine_beside_listener();
    let _queued = drop_handshakes(&listener);
    assert_eq!(way(&client_of(&address), &old, &address).1, "ofi");
}

fn drop_handshakes(listener: &TcpListener) -> Vec<TcpStream> {
    // A listener whose queue is full drops further handshakes, as a firewall does.
    let fill =
        |_| TcpStream::connect_timeout(&listener.local_addr().unwrap(), Duration::from_millis(300)).ok();
    rustix::net::listen(listener, 0).unwrap();
    Vec::from_iter((0..100).map_while(fill))
}

#[test]
fn an_engine_goes_on_if_the_port_beside_is_taken() {
    let (first, address) = engine(true);
    drop(first);
    // By another system's engine, which must not be taken for this one.
    let other = engine_at(&place_beside(&address).to_string(), SOCKET, false);
    let (second, client) = (engine_at(address.rest(), DEFAULT_PROVIDER, true), client_of(&address));
    drive(&[&client, &second, &other], client.connect(&address)).unwrap();
    assert_eq!(way(&client, &second, &address).1, "ofi");
}
