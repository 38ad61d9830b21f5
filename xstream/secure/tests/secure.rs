//! Two endpoints on loopback, of which one may be anybody.

mod bulk;

use std::{
    cell::Cell,
    future::Future,
    pin::pin,
    rc::Rc,
    sync::mpsc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use daos_xstream::{Address, Fabric, FabricError, PeerId, Sink, SplitMix64, Time, conformance};
use daos_xstream_ofi::{OfiConfig, OfiFabric};
use daos_xstream_secure::{BulkEncryption, Keys, LOOK_INTERVAL, Role, Secret, Secure, UserKey, Who};
use daos_xstream_socket::{SocketConfig, SocketFabric};

const ALICE: Who = Who { role: Role::User, uid: 1000, gid: 100, serial: 7, expires: 0 };

#[allow(clippy::disallowed_methods, reason = "a test of the real world")]
fn now() -> impl Fn() -> Time + Copy {
    let start = Instant::now();
    move || Time(start.elapsed().as_nanos() as u64)
}

fn secret(text: &str) -> Secret {
    Secret::new(text.as_bytes()).expect("long enough")
}

fn ours() -> Secret {
    secret("the secret of this system")
}

fn below(config: OfiConfig, seed: u64) -> OfiFabric {
    let seed = seed << 32 | u64::from(std::process::id());
    OfiFabric::open(config, now(), SplitMix64::new(seed)).expect("an endpoint")
}

fn anywhere() -> OfiConfig {
    OfiConfig::server("tcp://127.0.0.1:0".parse().expect("an address"))
}

fn client(address: &Address, keys: Keys, seed: u64) -> Secure<OfiFabric> {
    Secure::new(below(OfiConfig::client_of(address.clone()), seed), keys, now(), |_| None)
        .with_bulk_encryption(BulkEncryption::Offered)
}

/// What every fabric has to do, this one does, too.
#[test]
fn it_is_a_fabric() {
    conforms(BulkEncryption::Required);
}

#[test]
fn it_is_a_fabric_with_plain_bulk_data() {
    conforms(BulkEncryption::Off);
}

#[test]
fn it_is_a_fabric_over_sockets() {
    let open = |config| SocketFabric::open(config, now()).expect("an endpoint");
    let (tell, told) = mpsc::channel();
    #[allow(clippy::disallowed_methods, reason = "a test of the real world")]
    let engine = std::thread::spawn(move || {
        let below = open(SocketConfig::server(([127, 0, 0, 1], 0).into()));
        let fabric = Secure::new(below, Keys::Engine(ours()), now(), |_| None);
        let tell = |mut addresses: Vec<Address>| tell.send(addresses.remove(0)).expect("heard");
        conformance::serve(fabric.with_bulk_encryption(BulkEncryption::Required), now(), tell);
    });
    let client = Secure::new(open(SocketConfig::client()), Keys::User(ours().give(ALICE)), now(), |_| None);
    let (client, address) =
        (client.with_bulk_encryption(BulkEncryption::Offered), told.recv().expect("an address"));
    conformance::call(client, now(), &address).expect("it passes");
    engine.join().expect("it ends");
}

fn conforms(bulk: BulkEncryption) {
    let (tell, told) = mpsc::channel();
    #[allow(clippy::disallowed_methods, reason = "a test of the real world")]
    let engine = std::thread::spawn(move || {
        let fabric = Secure::new(below(anywhere(), 1), Keys::Engine(ours()), now(), |_| None);
        conformance::serve(fabric.with_bulk_encryption(bulk), now(), |mut addresses| {
            tell.send(addresses.remove(0)).expect("heard")
        });
    });
    let address = told.recv().expect("an address");
    conformance::call(client(&address, Keys::User(ours().give(ALICE)), 2), now(), &address)
        .expect("it passes");
    engine.join().expect("it ends");
}

#[derive(Default)]
struct Inbox {
    messages: Vec<(PeerId, Vec<u8>)>,
    closed: Vec<PeerId>,
}

impl Sink for Inbox {
    fn message(&mut self, peer: PeerId, bytes: &[u8]) {
        self.messages.push((peer, bytes.to_vec()));
    }

    fn closed(&mut self, peer: PeerId) {
        self.closed.push(peer);
    }
}

/// An engine whose doors open and close.
struct Engine {
    fabric: Secure<OfiFabric>,
    network: OfiFabric,
    address: Address,
    inbox: Inbox,
    objection: Rc<Cell<Option<&'static str>>>,
}

impl Engine {
    fn new(secret: Secret) -> Self {
        Self::at(anywhere(), secret)
    }

    fn at(config: OfiConfig, secret: Secret) -> Self {
        let objection: Rc<Cell<Option<&'static str>>> = Rc::default();
        let asked = objection.clone();
        let network = below(config, 3);
        let fabric = Secure::new(network.clone(), Keys::Engine(secret), now(), move |_| asked.get())
            .with_bulk_encryption(BulkEncryption::Offered);
        let address = fabric.addresses().remove(0);
        Self { fabric, network, address, inbox: Inbox::default(), objection }
    }

    /// Polls both sides until a future is done.
    fn run<T>(&mut self, other: &impl Fabric, inbox: &mut Inbox, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        let clock = now();
        while clock() < Time(20_000_000_000) {
            if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return done;
            }
            self.fabric.poll(64, &mut self.inbox);
            other.poll(64, inbox);
        }
        panic!("timed out");
    }

    fn call(&mut self, keys: Keys) -> Result<(Secure<OfiFabric>, PeerId), FabricError> {
        let (caller, address) = (client(&self.address, keys, 4), self.address.clone());
        let peer = self.run(&caller, &mut Inbox::default(), caller.connect(&address))?;
        Ok((caller, peer))
    }
}

fn until<'a>(mut done: impl FnMut() -> bool + 'a) -> impl Future<Output = ()> + 'a {
    std::future::poll_fn(move |_| if done() { Poll::Ready(()) } else { Poll::Pending })
}

#[test]
fn a_user_is_who_his_key_says() {
    let mut engine = Engine::new(ours());
    let (caller, peer) = engine.call(Keys::User(ours().give(ALICE))).expect("she comes in");
    assert!(engine.inbox.messages.is_empty(), "the layer above hears nothing of a handshake");
    caller.send(peer, &[b"good ", b"morning"]).expect("sent");
    let clock = now();
    let waited = until(move || clock() > Time(200_000_000));
    engine.run(&caller, &mut Inbox::default(), waited);
    let (alice, said) = engine.inbox.messages.pop().expect("a message");
    assert_eq!(said, b"good morning");
    let who = engine.fabric.credentials(alice).expect("she is known");
    assert_eq!((who.uid, who.gid, who.is_engine), (1000, 100, false));
    let (other, peer) = engine.call(Keys::Engine(ours())).expect("another engine comes in");
    assert!(other.credentials(peer).expect("it is known").is_engine);
}

#[test]
fn nobody_else_comes_in() {
    let mut engine = Engine::new(ours());
    // Her own key, with the number of another user in it: digits 8 to 15 are the uid.
    let forged = ours().give(ALICE).to_string().replacen("e8030000", "00000000", 1);
    let forged: UserKey = forged.parse().expect("it looks like a key");
    assert_eq!(forged.who().uid, 0);
    for keys in [
        Keys::User(forged),
        Keys::User(secret("the secret of another system").give(ALICE)),
        Keys::Engine(secret("the secret of another system")),
    ] {
        let refused = engine.call(keys).err();
        assert_eq!(refused, Some(FabricError::Refused("the key is not of this system".to_owned())));
    }
    engine.objection.set(Some("the key has expired"));
    let refused = engine.call(Keys::User(ours().give(ALICE))).err();
    assert_eq!(refused, Some(FabricError::Refused("the key has expired".to_owned())));
    assert!(engine.inbox.messages.is_empty() && engine.inbox.closed.is_empty());
}

/// Who does not know what a handshake is gets nothing through, whatever he sends.
#[test]
fn what_is_not_encrypted_is_not_heard() {
    let mut engine = Engine::new(ours());
    let (stranger, address) =
        (below(OfiConfig::client_of(engine.address.clone()), 5), engine.address.clone());
    let peer = engine
        .run(&stranger, &mut Inbox::default(), stranger.connect(&address))
        .expect("the network connects");
    for first in 0..=255u8 {
        let message = [vec![first], vec![0; usize::from(first)]].concat();
        let sent = until(|| stranger.send(peer, &[&message]).is_ok());
        engine.run(&stranger, &mut Inbox::default(), sent);
    }
    let clock = now();
    engine.run(&stranger, &mut Inbox::default(), until(move || clock() > Time(200_000_000)));
    assert!(engine.inbox.messages.is_empty());
}

/// An engine that does not know the secret gets no user.
#[test]
fn a_false_engine_is_noticed() {
    let mut engine = Engine::new(secret("a secret that somebody has made up"));
    assert!(matches!(engine.call(Keys::User(ours().give(ALICE))).err(), Some(FabricError::Refused(_))));
}

#[test]
fn who_is_not_welcome_any_more_is_disconnected() {
    let mut engine = Engine::new(ours());
    let (caller, peer) = engine.call(Keys::User(ours().give(ALICE))).expect("she comes in");
    caller.send(peer, &[b"hello"]).expect("sent");
    let (clock, wait) = (now(), LOOK_INTERVAL + Duration::from_millis(500));
    engine.objection.set(None);
    engine.run(&caller, &mut Inbox::default(), until(move || clock() > Time(0) + wait));
    assert!(engine.inbox.closed.is_empty() && engine.inbox.messages.len() == 1);
    engine.objection.set(Some("the key was revoked"));
    let (clock, mut inbox) = (now(), Inbox::default());
    engine.run(&caller, &mut inbox, until(move || clock() > Time(0) + wait));
    assert_eq!(engine.inbox.closed, [engine.inbox.messages[0].0]);
}

/// A stranger that answered pings and said nothing else kept its place for ever.
#[test]
fn a_stranger_that_proves_no_key_is_disconnected() {
    let mut engine = Engine::at(anywhere(), ours());
    engine.network.require_admission_within(Duration::from_secs(2));
    let (alice, to_engine) = engine.call(Keys::User(ours().give(ALICE))).expect("she comes in");
    alice.send(to_engine, &[b"hello"]).expect("sent");
    let (network, address) = (engine.network.clone(), engine.address.clone());
    for (seed, noise) in [(5, None), (6, Some([0xff; 40]))] {
        let stranger = below(OfiConfig::client_of(address.clone()), seed);
        let peer =
            engine.run(&stranger, &mut Inbox::default(), stranger.connect(&address)).expect("connected");
        assert_eq!(network.counters().peers, 2);
        let is_gone = until(|| {
            alice.poll(64, &mut Inbox::default());
            let _ = noise.map(|noise| stranger.send(peer, &[&noise]));
            network.counters().peers < 2
        });
        engine.run(&stranger, &mut Inbox::default(), is_gone);
    }
    assert!(engine.inbox.closed.is_empty(), "a user with a key stays");
    assert_eq!(engine.fabric.credentials(engine.inbox.messages[0].0).map(|who| who.uid), Some(ALICE.uid));
}

/// Strangers from one host took all places, and users of other hosts could not connect.
#[test]
fn strangers_of_one_host_leave_places_for_other_hosts() {
    const PLACES: usize = 4;
    let mut engine = Engine::at(OfiConfig { peers_max: PLACES, ..anywhere() }, ours());
    engine.network.require_admission_within(Duration::from_secs(600));
    let (network, address) = (engine.network.clone(), engine.address.clone());
    let mut strangers = Vec::new();
    for seed in 0..PLACES as u64 {
        let stranger = below(OfiConfig::server("tcp://127.0.0.2:0".parse().expect("an address")), 10 + seed);
        let refused = network.counters().peers_refused;
        drop(stranger.connect(&address));
        let is_decided =
            || network.counters().peers_established > seed || network.counters().peers_refused > refused;
        engine.run(&stranger, &mut Inbox::default(), until(is_decided));
        strangers.push(stranger);
    }
    assert_eq!(network.counters().peers, 1, "a host gets a quarter of the places");
    // Users that have proved their keys do not count against their host.
    let mut users = Vec::new();
    for _ in 1..PLACES {
        let (user, peer) = engine.call(Keys::User(ours().give(ALICE))).expect("she comes in");
        let received = network.counters().messages_received;
        user.send(peer, &[b"hello"]).expect("sent");
        engine.run(&user, &mut Inbox::default(), until(|| network.counters().messages_received > received));
        users.push(user);
    }
    assert_eq!(engine.inbox.messages.len(), PLACES - 1);
}

/// One user could take all places of a target.
#[test]
fn a_user_has_a_limited_number_of_connections() {
    let mut engine = Engine::new(ours());
    engine.fabric = engine.fabric.clone().with_connections_per_user(2);
    let key_of = |uid| Keys::User(ours().give(Who { uid, ..ALICE }));
    let _open = [1000; 2].map(|uid| engine.call(key_of(uid)).expect("there is room"));
    let Err(FabricError::Refused(why)) = engine.call(key_of(1000)) else { panic!("a third one comes in") };
    assert!(why.contains("at most 2 connections"), "{why}");
    engine.call(key_of(2000)).expect("another user comes in");
}

/// A reply to a client that had ended was encrypted again in each round, which took a fifth of a busy core.
#[test]
fn a_message_is_not_sealed_while_its_peer_is_stalled() {
    let mut engine = Engine::new(ours());
    let (caller, peer) = engine.call(Keys::User(ours().give(ALICE))).expect("she comes in");
    caller.send(peer, &[b"hello"]).expect("sent");
    while engine.inbox.messages.is_empty() {
        caller.poll(64, &mut Inbox::default());
        engine.fabric.poll(64, &mut engine.inbox);
    }
    // She does not read any more.
    let (alice, mut busy, mut sealed) = (engine.inbox.messages[0].0, 0, 0);
    while busy < 20_000 {
        match engine.fabric.send(alice, &[&[0; 16_000]]) {
            Err(FabricError::Busy) => busy += 1,
            sent => sent.expect("she is not given up yet"),
        }
        engine.fabric.poll(64, &mut engine.inbox);
    }
    engine.network.visit_counters(&mut |_, counters| sealed = counters.sends_refused);
    assert!(sealed < busy / 2, "{sealed} messages were sealed in vain");
}

/// One poll answered up to 64 callers, and meanwhile a busy engine lost its lease.
#[test]
fn a_poll_answers_only_the_callers_that_it_has_time_for() {
    let (network, time) = (below(anywhere(), 3), Rc::new(Cell::new(Time(0))));
    let (address, answered, clock) = (network.addresses().remove(0), Rc::new(Cell::new(0)), time.clone());
    let counted = answered.clone();
    // Each handshake takes a millisecond.
    let objection = move |_: &Who| {
        counted.update(|count| count + 1);
        time.update(|time| time + Duration::from_millis(1));
        None
    };
    let engine = Secure::new(network, Keys::Engine(ours()), move || clock.get(), objection);
    let callers = Vec::from_iter((10..30).map(|seed| client(&address, Keys::User(ours().give(ALICE)), seed)));
    let mut calls = pin!(daos_xstream::join_all(callers.iter().map(|caller| caller.connect(&address))));
    let connected = loop {
        if let Poll::Ready(connected) = calls.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            break connected;
        }
        for caller in &callers {
            caller.poll(64, &mut Inbox::default());
        }
        engine.poll(64, &mut Inbox::default());
        assert!(answered.take() <= 1);
    };
    assert!(connected.iter().all(Result::is_ok));
}
