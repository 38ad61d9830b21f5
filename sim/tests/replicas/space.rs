//! Space with several engines: quotas while they fail, copies that look for room, and targets that are full.

use daos_dsm::rpc::control::PropertiesSet;
use daos_dsr::{class::S1, client::places_of};

use super::*;

const PIECE: u64 = 64 << 10;
/// Of the quota.
const PIECES: u64 = 60;

fn make_limited(system: &System) {
    system.do_task(|_, service| make(service));
    system.do_task(async |_, service| {
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        let handle = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
        let limited = PropertiesSet { quota: Some(PIECES * PIECE), ..Default::default() };
        handle.properties_set(&limited).await.expect("set");
    });
}

/// The others waited for an excluded engine whenever they had used up what they were allowed.
#[test]
fn a_quota_does_not_wait_for_an_excluded_engine() {
    let system = System::new(0, ENGINES);
    make_limited(&system);
    system.do_task(async |_, service| {
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        let io = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened").objects();
        let object = ObjectId::new(ObjectType::Array, KeyOrder::Hashed, KeyOrder::Hashed, S1, (0, 0, 1));
        let leader = service.members().await.expect("an answer").leader;
        service.members_exclude(&[(leader + 1) % ENGINES as u32], true).await.expect("excluded");
        let at = ObjectAddress { ordinal: leader * CORES, object, map_version: 0 };
        for piece in 0..PIECES - 1 {
            let data = IoBuffer::zeroed(PIECE as usize);
            io.write(at, EPOCH_NOW, 0, None, piece * PIECE, data).await.1.expect("written");
        }
    });
}

/// An engine is lost while a container fills. Each of them is the leader once.
#[test]
fn a_quota_holds_while_an_engine_is_lost() {
    for lost in 0..ENGINES {
        let system = System::new(0, ENGINES);
        make_limited(&system);
        let (written, refusal) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(String::new())));
        system.sim.add_node(1).start(|env| {
            let (service, written, refusal) = (system.client(&env), written.clone(), refusal.clone());
            async move {
                let array = array(&service).await;
                while written.get() < 2 * PIECES {
                    match array
                        .write(EPOCH_NOW, written.get() << 20, IoBuffer::zeroed(PIECE as usize))
                        .await
                        .1
                    {
                        Ok(()) => written.update(|written| written + 1),
                        Err(error) => return drop(refusal.replace(error.to_string())),
                    }
                }
            }
        });
        system.sim.run_until(Duration::from_secs(5), || written.get() == PIECES / 2).expect("it fills");
        system.engines[lost].kill(Loss::Power);
        system.run(Duration::from_secs(15));
        assert!(refusal.borrow().contains("quota of"), "{refusal:?}");
        assert!((PIECES..=PIECES + 6).contains(&written.get()), "each target may take one more: {written:?}");
    }
}

/// A pool on one engine borrows another one for its secondaries. It chose the first, and was refused if that one was too small.
#[test]
fn a_copy_goes_to_an_engine_that_has_room() {
    for (bug, expected) in [(None, 2), (Some(Bug::ForgottenReserve), 1)] {
        let system = System::new(0, ENGINES);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.owner.bytes.set(100 << 20);
        system.restart(1);
        system.run(Duration::from_secs(10));
        system.do_task(|_, service| make_on(service, vec![0]));
        for _ in 0..20 {
            assert!(
                system.vpools().iter().all(|vpool| vpool.in_sync == [0, expected]),
                "{:?}",
                system.vpools()
            );
            system.run(Duration::from_millis(200));
        }
    }
}

#[test]
fn new_objects_avoid_a_full_target() {
    let system = System::with_copies(0, ENGINES, 0);
    system.do_task(|_, service| make(service));
    system.do_task(async |_, service| {
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        let handle = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
        let container = Container::new(&handle);
        let id =
            |number| ObjectId::new(ObjectType::Array, KeyOrder::Hashed, KeyOrder::Hashed, S1, (0, 1, number));
        let write = async |id, cell: u64| {
            Array::open(&container, id)
                .expect("an array")
                .write(EPOCH_NOW, cell << 20, IoBuffer::zeroed(1 << 20))
                .await
                .1
        };
        let mut cells = 0;
        while write(id(0), cells).await.is_ok() {
            cells += 1;
        }
        container.learn_room().await;
        let place = |id| places_of(&container, id).expect("computed");
        for unlucky in (1..).map(id).filter(|other| place(*other) == place(id(0))).take(5) {
            write(unlucky, 0).await.expect_err("its target is full");
            write(container.with_room(unlucky), 0).await.expect("another one has room");
        }
    });
}
