//! Small messages that are ready together share a send, and nothing else changes.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_xstream::{
    Access, Address, Class, Clock, Defect, Env, Fabric, IoBuffer, PeerId, Sink, Spawn, both, join_all, race,
    rpc::{
        BATCH_MESSAGES_MAX, Batch, Call, Endpoint, EndpointConfig, HEADER_BYTES, Header, Opcode, OrderedCall,
        Request, Responder, RpcError, Service, Status,
    },
    telemetry::Registry,
    timeout,
};
use daos_xstream_sim::{Config, Node, SimEnv, Simulation};

use crate::{ECHO, Echo, World, request, seal, world};

const OVERTAKEN_BATCH: Defect = Defect::Named("overtaken-batch");

const SLOW: Opcode = Opcode::new(9, 1);
const RECORD: Opcode = Opcode::new(10, 0);

/// Echoes, and keeps the number at the start of each request.
#[derive(Default)]
struct Recorder(RefCell<Vec<(PeerId, u32)>>);

impl Service<SimEnv> for Recorder {
    fn module(&self) -> u8 {
        10
    }

    fn name(&self) -> &'static str {
        "recorder"
    }

    fn procedures(&self) -> &'static [(u8, &'static str)] {
        &[(0, "record")]
    }

    fn call(&self, request: Request<'_>, responder: Responder<SimEnv>) {
        let number = u32::from_le_bytes(*request.body.first_chunk().unwrap());
        self.0.borrow_mut().push((request.peer, number));
        responder.reply(&[request.body]);
    }
}

#[derive(Clone)]
struct Client {
    endpoint: Endpoint<SimEnv>,
    peer: PeerId,
}

impl Client {
    /// Connects, and makes the one call whose reply says whether the server takes batches.
    async fn connect(env: SimEnv, address: Address) -> Self {
        let endpoint = Endpoint::of(&env).unwrap_or_else(|| Endpoint::new(&env, EndpointConfig::default()));
        let client = Self { peer: endpoint.connect(&address).await.unwrap(), endpoint };
        // A lossy network may end the connection already.
        let _ = client.call(ECHO, b"").await;
        client
    }

    async fn call(&self, opcode: Opcode, body: &[u8]) -> Result<Vec<u8>, RpcError> {
        let call = Call { opcode, timeout: Duration::from_secs(1), ..Call::default() };
        Ok(self.endpoint.call(self.peer, &call, &[body]).await?.body().to_vec())
    }

    /// Makes `count` echoes at once. Returns how many were answered.
    async fn burst(&self, count: u32) -> usize {
        let echo = async |number: u32| {
            let body = vec![number as u8; number as usize % 19];
            self.call(ECHO, &body).await.map(|reply| assert_eq!(reply, body))
        };
        join_all((0..count).map(echo)).await.into_iter().flatten().count()
    }
}

/// The sends that it took an endpoint to send so many messages.
fn sends(endpoint: &Endpoint<SimEnv>, messages: u64) -> u64 {
    let counters = endpoint.batch_counters();
    messages - counters.batched_messages_sent.get() + counters.batches_sent.get()
}

fn serve(node: &Node) -> Endpoint<SimEnv> {
    let endpoint = Endpoint::new(&node.env(0), EndpointConfig::default());
    endpoint.register(Rc::new(Echo { env: node.env(0), closed: Rc::default() }));
    endpoint
}

/// A batch, byte by byte as documented.
fn batch(messages: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = vec![0x7c, 0xba, messages.len() as u8, 0, 0, 0, 0, 0];
    for message in messages {
        bytes.extend_from_slice(message);
        bytes.resize(bytes.len().next_multiple_of(8), 0);
    }
    bytes
}

/// The replies that have come to a peer without an endpoint.
#[derive(Default)]
struct Replies(Vec<(u64, Status)>);

impl Sink for Replies {
    fn message(&mut self, _: PeerId, bytes: &[u8]) {
        for message in Batch::parse(bytes).map_or_else(|| vec![bytes], Iterator::collect) {
            let (header, _) = Header::parse(message).expect("an endpoint sends well-formed messages");
            self.0.push((header.request_id(), header.status()));
        }
    }

    fn closed(&mut self, _: PeerId) {}
}

/// Sends any bytes, and returns the replies.
fn exchange(world: &World, sends: Vec<Vec<u8>>) -> Vec<(u64, Status)> {
    let address = world.engine.address(0);
    let replies = world.sim.block_on(&world.client, |env| async move {
        let peer = env.fabric().connect(&address).await.unwrap();
        sends.iter().for_each(|bytes| env.fabric().send(peer, &[bytes]).unwrap());
        env.clock().sleep_until(env.clock().now() + Duration::from_millis(200)).await;
        let mut replies = Replies::default();
        env.fabric().poll(usize::MAX, &mut replies);
        replies.0
    });
    replies.unwrap()
}

#[test]
fn calls_that_are_ready_together_share_sends_and_each_one_counts() {
    const ROUNDS: u64 = 50;
    for (seed, depth) in [(1, 4), (2, 16), (3, 32), (4, 128)] {
        let World { sim, engine, client, endpoint, .. } = world(seed, EndpointConfig::default());
        let registry = Registry::default();
        endpoint.register(Rc::new(Recorder::default()));
        endpoint.measure(&registry.scope(&[]));
        let address = engine.address(0);
        let caller = sim.block_on(&client, |env| async move {
            let client = Client::connect(env, address).await;
            for _ in 0..ROUNDS {
                let replies = join_all((0..depth).map(|_| client.call(RECORD, b"four"))).await;
                assert!(replies.into_iter().all(|reply| reply.unwrap() == b"four"));
            }
            client.endpoint
        });
        let (caller, calls) = (caller.unwrap(), ROUNDS * depth + 1);
        // The first call, and the first of the first round, do not know that others will follow.
        let most = ROUNDS * depth.div_ceil(BATCH_MESSAGES_MAX as u64) + 2;
        let sends = [sends(&caller, calls), sends(&endpoint, calls)];
        assert!(sends.iter().all(|sends| *sends <= most), "{sends:?} sends for {calls} calls");
        assert_eq!((caller.counters().calls.get(), endpoint.counters().requests.get()), (calls, calls));
        assert_eq!(sim.messages().0, 2 * calls);
        let line = "engine_operations_seconds_count{module=\"recorder\",operation=\"record\"}";
        assert!(registry.render().contains(&format!("{line} {}\n", calls - 1)), "{}", registry.render());
    }
}

#[test]
fn a_lone_call_and_one_with_exposed_memory_leave_at_once() {
    let World { sim, engine, client, endpoint, .. } = world(1, EndpointConfig::default());
    let address = engine.address(0);
    let caller = sim.block_on(&client, |env| async move {
        let client = Client::connect(env, address).await;
        // A future that is polled after the call sees whether that waits for the next poll.
        let waits = async || {
            let (reply, waits) =
                both(client.call(ECHO, b"x"), async { client.endpoint.is_gathering() }).await;
            reply.map(|_| waits).unwrap()
        };
        assert!(!waits().await && !waits().await);
        let exposing = async {
            let _exposed = client.endpoint.expose(client.peer, IoBuffer::zeroed(4096), Access::Read);
            assert!(!waits().await, "with exposed memory");
            assert!(!waits().await, "an old call that is still open is no company");
        };
        both(client.call(SLOW, b""), exposing).await.0.unwrap();
        assert_eq!(sends(&client.endpoint, 6), 6);
        assert_eq!(client.endpoint.batch_counters().batches_sent.get(), 0);
        assert!(both(client.call(SLOW, b""), waits()).await.1, "right after another call");
    });
    caller.unwrap();
    assert_eq!(endpoint.batch_counters().batches_received.get(), 1);
}

/// The engine finds many sends waiting, each with one request.
#[test]
fn requests_that_came_one_by_one_are_answered_together() {
    let world = world(1, EndpointConfig::default());
    world.engine.freeze(Duration::from_millis(50));
    let replies = exchange(&world, (0..16).map(|id| batch(&[request(ECHO.0, id, b"")])).collect());
    assert_eq!(replies, (0..16).map(|id| (id, Status::OK)).collect::<Vec<_>>());
    assert_eq!(sends(&world.endpoint, 16), 1);
}

/// Whether every connection has delivered its requests in order and without a gap. Queues are short, and connections break.
fn keeps_order(seed: u64, defect: Option<Defect>) -> bool {
    let config = Config { connection_capacity: 2, connection_loss_ppm: 5_000, ..Config::default() };
    let sim = Simulation::new(seed, config);
    defect.into_iter().for_each(|defect| sim.plant(defect));
    let (engine, node) = (sim.add_node(1), sim.add_node(1));
    let (server, recorder) = (serve(&engine), Rc::new(Recorder::default()));
    server.register(recorder.clone());
    let (address, chooser) = (engine.address(0), sim.clone());
    // The planted bug is to show as disorder, before a full queue trips an assertion.
    let (rounds, depth) = if defect.is_some() { (1, 3) } else { (30, 40) };
    let caller = sim.block_on(&node, |env| async move {
        let next = Cell::new(0_u32);
        for _ in 0..rounds {
            let client = Client::connect(env.clone(), address.clone()).await;
            let call = async |index: u64| {
                let mut body = next.replace(next.get() + 1).to_le_bytes().to_vec();
                let sizes = [4, 5, 70, 3000, 7000, 12_000];
                let size = if defect.is_some() { [0, 0, 5][index as usize] } else { chooser.choose(6) };
                body.resize(sizes[size as usize], 7);
                match client.call(RECORD, &body).await {
                    Ok(reply) => assert_eq!(reply, body),
                    Err(error) => assert_eq!(error, RpcError::PeerGone),
                }
            };
            join_all((0..depth).map(call)).await;
        }
        Endpoint::of(&env).unwrap()
    });
    let caller = caller.unwrap();
    sim.run_for(Duration::from_secs(1)).unwrap();
    assert_eq!(
        (caller.load().1, server.load().2, caller.bytes_held().0, server.bytes_held().0),
        (0, 0, 0, 0)
    );
    if defect.is_none() {
        assert!(caller.batch_counters().batches_sent.get() > 0 && caller.counters().sends_deferred.get() > 0);
    }
    recorder.0.borrow().windows(2).all(|pair| pair[0].0 != pair[1].0 || pair[0].1 + 1 == pair[1].1)
}

#[test]
fn messages_of_all_sizes_keep_their_order() {
    assert!((0..10).all(|seed| keeps_order(seed, None)));
    assert!(!keeps_order(1, Some(OVERTAKEN_BATCH)));
}

#[test]
fn each_request_of_a_batch_takes_a_place() {
    let world = world(1, EndpointConfig { requests_per_peer_max: 4, ..EndpointConfig::default() });
    let requests: Vec<_> = (0..10).map(|id| request(SLOW.0, id, b"")).collect();
    let mut replies = exchange(&world, vec![batch(&requests)]);
    replies.sort_by_key(|(id, _)| *id);
    let expected = (0..10).map(|id| (id, if id < 4 { Status::OK } else { Status::BUSY }));
    assert_eq!(replies, expected.collect::<Vec<_>>());
}

#[test]
fn a_peer_that_sends_batches_and_does_not_read_is_held_within_bounds() {
    let config = Config { connection_capacity: 8, ..Config::default() };
    let sim = Simulation::new(1, config);
    let (engine, node) = (sim.add_node(1), sim.add_node(1));
    let (endpoint, address) = (serve(&engine), engine.address(0));
    let (server, most) = (endpoint.clone(), Rc::new(Cell::new(0)));
    let held = most.clone();
    let flood = sim.block_on(&node, |env| async move {
        let peer = env.fabric().connect(&address).await.unwrap();
        let requests = batch(&vec![request(ECHO.0, 1, &[7; 900]); 16]);
        for _ in 0..100 {
            let _ = env.fabric().send(peer, &[&requests]);
            env.clock().sleep_until(env.clock().now() + Duration::from_millis(1)).await;
            held.set(held.get().max(server.bytes_held().0));
        }
    });
    flood.unwrap();
    // As many answers as requests may be open, and refusals up to the outbox's limit.
    assert_eq!(most.get(), 256 * 900 + 1024 * HEADER_BYTES);
    assert_eq!((endpoint.counters().peers_dropped_stuck.get(), endpoint.bytes_held().0), (1, 0));
}

#[test]
fn batches_count_against_the_limit_of_a_poll() {
    let world = world(1, EndpointConfig { poll_limit: 32, ..EndpointConfig::default() });
    let full = || batch(&vec![request(ECHO.0, 1, b""); 16]);
    exchange(&world, vec![full()]);
    world.engine.freeze(Duration::from_millis(50));
    let (env, address) = (world.client.env(0), world.engine.address(0));
    let peer = world.sim.block_on(&world.client, |env| async move { env.fabric().connect(&address).await });
    let peer = peer.unwrap().unwrap();
    (0..20).for_each(|_| env.fabric().send(peer, &[&full()]).unwrap());
    let (mut served, mut most) = (16, 0);
    let are_all_served = || {
        let before = std::mem::replace(&mut served, world.endpoint.counters().requests.get());
        most = most.max(served - before);
        served == 21 * 16
    };
    world.sim.run_until(Duration::from_secs(1), are_all_served).unwrap();
    assert_eq!(most, 32);
}

#[test]
fn nothing_of_a_malformed_batch_is_served() {
    let echo = |id| request(ECHO.0, id, b"hello");
    let good = batch(&[echo(1), echo(2)]);
    let changed = |at: usize, value: u8| {
        let mut bytes = good.clone();
        bytes[at] = value;
        bytes
    };
    let mut malformed = vec![batch(&[]), batch(&vec![echo(1); 17]), [&good[..], &[0; 8]].concat()];
    malformed.extend([
        changed(2, 1),
        changed(2, 3),
        changed(3, 1),
        changed(8 + 52, 13),
        changed(8 + 55, 255),
    ]);
    malformed.extend((2..good.len()).map(|length| good[..length].to_vec()));
    let patient = world(1, EndpointConfig { offences_max: 1000, ..EndpointConfig::default() });
    for some in malformed.chunks(50) {
        assert_eq!(exchange(&patient, some.to_vec()), []);
    }
    assert_eq!(patient.endpoint.batch_counters().malformed_batch.get(), malformed.len() as u64);
    assert_eq!(exchange(&patient, vec![good]), [(1, Status::OK), (2, Status::OK)]);

    let strict = world(2, EndpointConfig::default());
    exchange(&strict, malformed[..8].to_vec());
    assert_eq!(strict.endpoint.counters().peers_dropped_malformed.get(), 1);
}

#[test]
fn a_bad_message_in_a_batch_is_dealt_with_like_a_single_one() {
    let world = world(1, EndpointConfig::default());
    let echo = |id| request(ECHO.0, id, b"hello");
    let (mut damaged, mut nested) = (echo(2), echo(3));
    damaged[HEADER_BYTES] ^= 1;
    nested[..8].copy_from_slice(&batch(&[echo(5)])[..8]);
    let nested = seal(nested);
    let replies = exchange(&world, vec![batch(&[echo(1), damaged, nested.clone(), echo(4)])]);
    assert_eq!(replies, [(1, Status::OK), (2, Status::BAD_CHECKSUM), (4, Status::OK)]);
    assert_eq!(world.endpoint.counters().malformed_magic.get(), 1);

    // Each one is an offence, and nothing is served after the last that is tolerated.
    exchange(&world, vec![batch(&[vec![nested; 15], vec![echo(6)]].concat())]);
    let counters = world.endpoint.counters();
    assert_eq!((counters.peers_dropped_malformed.get(), counters.requests.get()), (1, 2));
}

#[test]
fn random_batches_do_no_harm() {
    for seed in 0..10 {
        let world = world(seed, EndpointConfig { offences_max: 1000, ..EndpointConfig::default() });
        let choose = |bound: usize| world.sim.choose(bound as u64) as usize;
        let random = |_| {
            let message = |id| request(ECHO.0 + choose(2) as u16, id as u64, &vec![7; choose(20)]);
            let mut bytes = batch(&(0..choose(5)).map(message).collect::<Vec<_>>());
            for _ in 0..choose(4) {
                let bit = choose(bytes.len() * 8);
                bytes[bit / 8] ^= 1 << (bit % 8);
            }
            bytes
        };
        assert!(!exchange(&world, (0..30).map(random).collect()).is_empty());
        assert_eq!(world.endpoint.load().2, 0, "no request is left");
    }
}

#[test]
fn an_endpoint_that_stops_keeps_nothing_for_the_next_poll() {
    let World { sim, engine, client, .. } = world(1, EndpointConfig::default());
    let address = engine.address(0);
    let stopped = sim.block_on(&client, |env| async move {
        let client = Client::connect(env, address).await;
        let endpoint = &client.endpoint;
        let stop = async {
            assert!(endpoint.is_gathering());
            endpoint.stop();
            assert_eq!(endpoint.batch_counters().batched_messages_sent.get(), 3);
            both(client.burst(4), async { assert!(!endpoint.is_gathering()) }).await.0
        };
        both(client.burst(4), stop).await
    });
    assert_eq!(stopped.unwrap(), (4, 4));
}

/// Never answers. Keeps each request's number, and the time that it had left.
struct Silent(SimEnv, RefCell<Vec<(u8, Duration, Responder<SimEnv>)>>);

impl Service<SimEnv> for Silent {
    fn module(&self) -> u8 {
        10
    }

    fn name(&self) -> &'static str {
        "silent"
    }

    fn call(&self, request: Request<'_>, responder: Responder<SimEnv>) {
        let left = responder.deadline().since(self.0.clock().now());
        self.1.borrow_mut().push((request.body[0], left, responder));
    }
}

#[test]
fn a_stalled_change_gets_its_time_anew_unless_it_is_a_repeat_or_was_given_up() {
    const SECOND: Duration = Duration::from_secs(1);
    for seed in 0..8 {
        let World { sim, engine, client, endpoint, .. } = world(seed, EndpointConfig::default());
        let silent = Rc::new(Silent(engine.env(0), RefCell::default()));
        endpoint.register(silent.clone());
        let address = engine.address(0);
        let caller = sim.block_on(&client, |env| Client::connect(env, address)).unwrap();
        let (Client { endpoint, peer }, next_began) = (caller.clone(), Rc::new(Cell::new(None)));
        let (env, began) = (client.env(0), next_began.clone());
        client.env(0).scheduler().spawn(Class::Foreground, "changes", async move {
            let (clock, call) = (env.clock(), Call { opcode: RECORD, ..Call::default() });
            let (first, repeated) =
                (OrderedCall::begin(&endpoint).await, OrderedCall::begin(&endpoint).await);
            let echo = Call { opcode: ECHO, ..call };
            repeated.attempt(peer, &echo, &[], clock.now() + SECOND).await.unwrap();
            let (start, deadline) = (clock.now(), clock.now() + SECOND);
            let given_up = async {
                let ordered = OrderedCall::begin(&endpoint).await;
                race(ordered.attempt(peer, &call, &[&[2]], deadline), async {}).await;
            };
            let attempts = both(
                first.attempt(peer, &call, &[&[0]], deadline),
                repeated.attempt(peer, &call, &[&[1]], deadline),
            );
            // The first change is given up after it has left.
            let all = both(endpoint.call(peer, &echo, &[]), both(attempts, given_up));
            assert!(timeout(clock, start + SECOND * 41 / 2, all).await.is_err());
            drop(first);
            OrderedCall::begin(&endpoint).await.end();
            began.set(Some(clock.now().since(start)));
        });
        sim.run_until(SECOND, || caller.endpoint.is_gathering()).unwrap();
        client.freeze(20 * SECOND);
        sim.run_until(30 * SECOND, || next_began.get().is_some()).unwrap();
        let in_time =
            Vec::from_iter(silent.1.take().iter().map(|(number, left, _)| (*number, *left > SECOND / 2)));
        assert_eq!(in_time, [(0, true), (1, false), (2, false)]);
        assert!(
            next_began.get().unwrap() >= 21 * SECOND,
            "the next change has not waited for the new deadline"
        );
    }
}
