//! A store whose engine is lost opens where its copy is, with all that was acknowledged.

mod absences;
mod applications;
mod link;
mod transit;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::hosting::VpoolName;
use daos_dsr_service::{Destination, Holder, LinkState, PIECE_BYTES, Sender, Senders, Stamp};
use daos_types::{Checksum, Cookie, Epoch, KeyOrder, ObjectClass, ObjectId, ObjectType, Writer, WriterKind};
use daos_vos::{
    Conflict, Data, Error, FetchRequest, Fetched, KeyUpdate, MediaKind, Pool, PoolOptions, Update, Value,
    ValueRef,
};
use daos_xstream::{
    Bug, Class, Clock, Durability, Env, IoBuffer, Media, MediaFile, OpenOptions, Rng, Spawn,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};
use uuid::Uuid;

const VPOOL: VpoolName = VpoolName { pool: Uuid::from_u128(1), ordinal: 0 };
const CONTAINER: Uuid = Uuid::from_u128(7);
const KEYS: u64 = 50;

/// What was acknowledged last, by key.
type Told = Rc<RefCell<BTreeMap<u64, u64>>>;

fn object() -> ObjectId {
    ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, ObjectClass(1), (0, 0, 1))
}

/// Values are long now and then, so that a checkpoint and long messages come into it.
fn value(number: u64) -> Vec<u8> {
    let mut value = number.to_le_bytes().to_vec();
    value.resize(if number.is_multiple_of(7) { 3000 } else { 40 }, number as u8);
    value
}

/// Writes until the engine is lost. Tells what was acknowledged since its copy is whole.
async fn work(env: SimEnv, told: Told, is_whole: Rc<Cell<bool>>) {
    let options = PoolOptions {
        uuid: Uuid::from_u128(1),
        media: MediaKind::Wal,
        heap_bytes: 4 << 20,
        log_bytes: 256 << 10,
        block_bytes: 0,
    };
    let pool = Pool::create(&env, &VPOOL.folder(), options).await.expect("a pool");
    let _ = pool.container_create(CONTAINER).expect("a container");
    let container = pool.container_open(CONTAINER).expect("the container");
    let writer = Writer { cookie: Cookie(2), map_version: 1, kind: WriterKind::Application };
    for number in 1.. {
        let (key, value) = ((number % KEYS).to_le_bytes(), value(number));
        let value = Value::Inline(&value, Checksum(crc32c::crc32c(&value)));
        let update = Update::KeyValue(&[KeyUpdate { key: &key, value: Some(value) }]);
        let write = || container.update(object(), Epoch(number), writer, Conflict::LastWins, &update);
        while let Err(error) = write() {
            // A checkpoint waits until the part that it writes has been copied.
            assert!(matches!(error, Error::LogFull), "{error}");
            env.clock().sleep_until(env.clock().now() + Duration::from_micros(100)).await;
        }
        if !env.rng().next_u64().is_multiple_of(3) {
            continue;
        }
        let _ = pool.flush().await.expect("flushed");
        if is_whole.get() {
            let mut told = told.borrow_mut();
            told.extend(
                (number.saturating_sub(KEYS - 1).max(1)..=number).map(|number| (number % KEYS, number)),
            );
        }
    }
}

fn destination(holder: &Node) -> Destination {
    Destination { addresses: vec![holder.address(0)], life: Uuid::nil() }
}

/// An engine, another one that keeps its copy, and the holder there.
fn pair(sim: &Simulation) -> (Node, Node, Rc<Cell<Option<Holder<SimEnv>>>>) {
    let [engine, other] = [(); 2].map(|()| sim.add_node(1));
    [&engine, &other].into_iter().for_each(Node::trust);
    let holder: Rc<Cell<Option<Holder<SimEnv>>>> = Rc::default();
    let started = holder.clone();
    other.start(move |env| {
        started.set(Some(Holder::start(&Endpoint::new(&env, EndpointConfig::default()))));
        std::future::pending()
    });
    sim.run_for(Duration::from_millis(1)).expect("it goes on");
    (engine, other, holder)
}

#[test]
fn a_copy_opens_with_all_that_was_acknowledged() {
    let mut values = 0;
    for seed in 0..60 {
        let sim = Simulation::new(seed, Config::default());
        let (engine, other, holder) = pair(&sim);
        let told = Told::default();
        let (place, writes) = (destination(&other), told.clone());
        // There is a pool already, or not.
        let begins = Duration::from_micros(sim.choose(30_000));
        engine.start(move |env| {
            let (place, told) = (place.clone(), writes.clone());
            async move {
                let endpoint = Endpoint::new(&env, EndpointConfig::default());
                let sender = Sender::new(&endpoint, VPOOL);
                env.media().copy_to(Rc::new(sender.clone()));
                let is_whole = Rc::new(Cell::new(false));
                let (clock, done, before) = (env.clone(), is_whole.clone(), told.clone());
                env.scheduler().spawn(Class::Service, "copy all", async move {
                    // A copy may be given up, and made whole again from what is left of it.
                    for session in 1..=1 + clock.rng().next_u64() % 3 {
                        clock.clock().sleep_until(clock.clock().now() + begins).await;
                        done.set(false);
                        before.borrow_mut().clear();
                        sender.resync(place.clone(), session, false).await.expect("copied");
                        done.set(true);
                    }
                });
                work(env, told, is_whole).await;
            }
        });
        for _ in 0..sim.choose(40) {
            sim.run_for(Duration::from_micros(sim.choose(3000))).expect("it goes on");
            other.disk().hang(Duration::from_micros(sim.choose(3000)));
            sim.run_for(Duration::from_micros(sim.choose(300))).expect("it goes on");
            sim.partition(&engine, &other);
            sim.run_for(Duration::from_micros(sim.choose(3000))).expect("it goes on");
            sim.heal_all();
        }
        sim.run_for(Duration::from_micros(sim.choose(200_000))).expect("it goes on");
        engine.kill(Loss::Power);
        let told = told.take();
        values += told.len();
        let holder = holder.take().expect("it has started");
        let opened = sim.block_on(&other, async move |env| {
            holder.end(VPOOL, 9).await;
            let pool = match Pool::open(&env, &VPOOL.folder()).await {
                Err(error) if told.is_empty() => return println!("seed {seed}: no pool yet: {error}"),
                pool => pool.expect("it opens"),
            };
            if told.is_empty() {
                return;
            }
            let container = pool.container_open(CONTAINER).expect("the container");
            for (key, number) in told {
                let request = FetchRequest { object: object(), dkey: &key.to_le_bytes(), akey: None };
                let found = container.fetch(&request, Epoch::MAX, |found| {
                    let Fetched::Value(ValueRef { epoch, data: Data::Inline(data), .. }) = found else {
                        panic!("key {key} is lost");
                    };
                    assert!(epoch.0 >= number && data == value(epoch.0), "key {key}: {epoch}, not {number}");
                });
                found.expect("an answer");
            }
        });
        opened.expect("it ends");
    }
    assert!(values > 1000, "{values}");
}

const PIECES: u64 = 40;

/// The path of a vpool's only file.
fn data(vpool: VpoolName) -> String {
    format!("{}/data", vpool.folder())
}

/// Writes here and there for ever, and waits for each write.
async fn scribble(env: SimEnv) {
    let file = env.media().open(&data(VPOOL), OpenOptions::default()).await.expect("a file");
    loop {
        let (place, kind) = (env.rng().next_u64() % (PIECES * 256) * 4096, env.rng().next_u64() % 8);
        let durability = if kind < 4 { Durability::Durable } else { Durability::Volatile };
        let bytes = IoBuffer::copy_of(&[env.rng().next_u64() as u8; 4096]);
        file.write(place, bytes, durability).await.1.expect("written");
        if kind == 7 {
            file.flush().await.expect("flushed");
        }
        env.clock().sleep_until(env.clock().now() + Duration::from_millis(env.rng().next_u64() % 40)).await;
    }
}

async fn piece(env: &SimEnv, path: &str, offset: u64) -> Vec<u8> {
    let file = env.media().open(path, OpenOptions::default()).await.expect("a file");
    let (piece, read) = file.read(offset, IoBuffer::for_overwrite(PIECE_BYTES as usize)).await;
    read.expect("read");
    piece.as_slice().to_vec()
}

/// An engine is lost, and the other one says where the storages may differ. Returns in how many pieces they do, and in how many nobody has doubted.
fn differences(seed: u64, bug: Option<Bug>) -> (usize, usize) {
    let sim = Simulation::new(seed, Config::default());
    let (engine, other, holder) = pair(&sim);
    let (place, copied) = (destination(&other), Rc::new(Cell::new(false)));
    let done = copied.clone();
    engine.start(move |env| {
        let (place, done) = (place.clone(), done.clone());
        async move {
            let endpoint = Endpoint::new(&env, EndpointConfig::default());
            let senders: Senders<SimEnv> = [Sender::new(&endpoint, VPOOL)].into_iter().collect();
            env.media().copy_to(Rc::new(senders.clone()));
            senders[0].begin(Uuid::from_u128(2), None);
            let options =
                OpenOptions { create_new: true, size: PIECES * PIECE_BYTES, ..OpenOptions::default() };
            drop(env.media().open(&data(VPOOL), options).await.expect("a file"));
            for _ in 0..3 {
                env.scheduler().spawn(Class::Service, "scribble", scribble(env.clone()));
            }
            senders[0].resync(place, 1, false).await.expect("copied");
            done.set(true);
            std::future::pending().await
        }
    });
    sim.run_for(Duration::from_millis(3000 + sim.choose(6000))).expect("it goes on");
    assert!(copied.get(), "the copy is whole");
    if let Some(bug) = bug {
        sim.plant(bug);
    }
    sim.partition(&engine, &other);
    sim.run_for(Duration::from_millis(sim.choose(100))).expect("it goes on");
    engine.kill(if sim.choose(2) == 0 { Loss::Power } else { Loss::Process });
    engine.restart();
    let holder = holder.take().expect("it has started");
    let (mut different, mut undoubted) = (0, 0);
    // The other one may have lost power, too. Then it has on media what it knew.
    let is_lost = sim.choose(3) == 0;
    if is_lost {
        other.kill(Loss::Power);
        other.restart();
    }
    let ended = sim.block_on(&other, async move |env| {
        if !is_lost {
            holder.end(VPOOL, 9).await;
        }
        Stamp::of(env.media(), VPOOL).await
    });
    let doubts = ended.expect("it ends").expect("a stamp").doubts();
    for offset in (0..PIECES).map(|piece| piece * PIECE_BYTES) {
        let own = sim.block_on(&engine, async move |env| piece(&env, &data(VPOOL), offset).await);
        let copy = sim.block_on(&other, async move |env| piece(&env, &data(VPOOL), offset).await);
        if own.expect("read") != copy.expect("read") {
            different += 1;
            undoubted += usize::from(!doubts.has(&data(VPOOL), offset));
        }
    }
    (different, undoubted)
}

#[test]
fn storages_differ_only_where_that_is_known() {
    let all: Vec<_> = (0..40).map(|seed| differences(seed, None)).collect();
    assert!(all.iter().all(|(_, undoubted)| *undoubted == 0), "{all:?}");
    assert!(all.iter().filter(|(different, _)| *different > 0).count() > 10, "{all:?}");
    let noticed = (0..40).find(|seed| differences(*seed, Some(Bug::ForgottenDoubt)).1 > 0);
    assert!(noticed.is_some(), "nobody notices that the holder was not told first");
}
