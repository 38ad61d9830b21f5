//! Containers and classes that ask for more redundancy than their pool has.

use daos_dsm::client::{DsmError, PoolHandle};
use daos_dsr::{
    class::{class_by_name, object_id},
    client::ObjectList,
};

use super::*;

const KEYS: u32 = 40;

async fn connect(service: &Service<SimEnv>) -> PoolHandle<SimEnv> {
    service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected")
}

fn object(class: &str) -> ObjectId {
    object_id(ObjectType::KeyValue, class_by_name(class).expect("a class"), (0, 0, 1))
}

async fn opened(service: &Service<SimEnv>, label: &str, options: OpenOptions) -> Container<SimEnv> {
    Container::new(&connect(service).await.container_open(name(label), options).await.expect("opened"))
}

impl System {
    fn make_container(&self, label: &'static str, rd_fac: u8) -> Result<(), DsmError> {
        self.do_task(async move |_, service| {
            let properties = ContainerProperties { rd_fac, ..ContainerProperties::default() };
            connect(&service).await.container_create(label.parse().ok(), properties, None).await.map(drop)
        })
    }

    fn put_keys(&self, label: &'static str, class: &'static str) -> Result<(), DsrError> {
        self.do_task(async move |_, service| {
            let kv = Kv::open(&opened(&service, label, OpenOptions::WRITE).await, object(class))?;
            for key in 0..KEYS {
                kv.put(EPOCH_NOW, &key.to_le_bytes(), class.as_bytes()).await?;
            }
            Ok(())
        })
    }

    /// How many of those keys a reader finds.
    fn count_keys(&self, label: &'static str, class: &'static str) -> usize {
        self.do_task(async move |_, service| {
            let kv =
                Kv::open(&opened(&service, label, OpenOptions::READ).await, object(class)).expect("a KV");
            let mut found = 0;
            for key in 0..KEYS {
                let value = kv.get(EPOCH_NOW, &key.to_le_bytes()).await.expect("an answer").value();
                found += usize::from(value.is_some_and(|value| value == class.as_bytes()));
            }
            found
        })
    }

    /// For each number of replicas, how many vpools have it.
    fn replica_counts(&self) -> Vec<(usize, usize)> {
        let mut counts = BTreeMap::<usize, usize>::new();
        self.vpools().iter().for_each(|vpool| *counts.entry(vpool.in_sync.len()).or_default() += 1);
        counts.into_iter().collect()
    }
}

/// The two engines that are lost have all replicas of one of the pool's usual vpools.
#[test]
fn a_container_and_a_class_survive_more_losses_than_their_pool() {
    check_with_canary(Bug::ForgottenLevel, |seed, bug| {
        let system = System::new(seed, 5);
        system.make_pool(&[0, 1, 2, 3, 4]);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.make_container("safe", 2).expect("a container");
        for (label, class) in [("safe", "SX"), ("box", "RP_3GX"), ("box", "SX")] {
            system.put_keys(label, class).expect("written");
        }
        system.await_rest();
        assert_eq!(system.replica_counts(), [(2, 10), (3, 5)], "other data pays for no further copy");
        let lost = system.vpools()[seed as usize].replicas.clone();
        lost.iter().for_each(|rank| system.engines[*rank as usize].kill(Loss::Power));
        system.run(Duration::from_secs(8));
        assert_eq!([system.count_keys("safe", "SX"), system.count_keys("box", "RP_3GX")], [KEYS as usize; 2]);
        lost.iter().for_each(|rank| _ = system.give_up(*rank as usize));
        system.await_vpools(|vpools| vpools[10..].iter().all(|vpool| vpool.state == VpoolState::Healthy));
        assert!(system.vpools()[10..].iter().all(|vpool| vpool.in_sync.len() == 3), "they are repaired");
        system.put_keys("safe", "S2").expect("written");
    });
}

/// The engine has the only replica of some vpools of the pool. It is away at first, and then given up.
#[test]
fn a_container_in_a_level_commits_and_lists_without_the_other_vpools() {
    let system = System::with_copies(0, 4, 0);
    system.do_task(async |_, service| {
        let spec = PoolSpec { label: "tank".parse().ok(), ..PoolSpec::default() };
        let made = service.pool_create_redundant(&spec, PoolSize::Bytes(256 * MIB), Redundancy::new(0)).await;
        let properties =
            ContainerProperties { rd_fac: 1, quota: 10 * MIB, ..ContainerProperties::transactional() };
        connect(&service)
            .await
            .container_create("safe".parse().ok(), properties, None)
            .await
            .expect("a container");
        assert_eq!(service.pool_list().await.expect("a list")[0].targets, made.expect("a pool").targets);
    });
    let commit = || {
        system.do_task(async |_, service| {
            let container = opened(&service, "safe", OpenOptions::NO_TRANSACTION).await;
            let (handle, kv) =
                (container.handle().clone(), Kv::open(&container, object("SX")).expect("a KV"));
            let epoch = handle.held();
            kv.put(epoch, b"key", b"value").await.expect("written");
            handle.flush(epoch).await.expect("flushed");
            handle.commit(epoch).await.expect("committed");
            assert_eq!(
                ObjectList::new(&container, epoch, None).rest().await.expect("a list"),
                [object("SX")]
            );
            handle.close().await.expect("closed");
        })
    };
    let lost = system.followers()[0];
    system.engines[lost].kill(Loss::Power);
    system.run(Duration::from_secs(4));
    commit();
    assert_eq!(system.give_up(lost), 1);
    commit();
}

#[test]
fn a_level_leaves_room_for_its_repair_in_a_pool_without_copies() {
    let system = System::with_copies(0, 4, 0);
    // The pool takes 64 MiB of each. Four vpools with two replicas would take all the rest.
    system.owner.bytes.set(128 * MIB);
    for rank in 0..4 {
        system.restart(rank);
        system.run(Duration::from_secs(8));
    }
    system.do_task(|_, service| make(service));
    system.make_container("safe", 1).expect("a container");
    assert_eq!(system.replica_counts(), [(1, 8), (2, 3)]);
}

#[test]
fn a_pool_without_copies_gets_a_level_from_its_first_writer() {
    let system = System::with_copies(0, ENGINES, 0);
    system.do_task(|_, service| make(service));
    system.put_keys("box", "SX").expect("written");
    assert_eq!(system.count_keys("box", "RP_2GX"), 0);
    assert_eq!(system.replica_counts(), [(1, 6)], "a reader makes no level");
    system.put_keys("box", "RP_2GX").expect("written");
    system.await_rest();
    assert_eq!(system.replica_counts(), [(1, 6), (2, 3)]);
    let listed = system.do_task(async |_, service| {
        ObjectList::new(&opened(&service, "box", OpenOptions::READ).await, EPOCH_NOW, None).rest().await
    });
    assert_eq!(listed.expect("a list").len(), 2);
    assert_eq!(system.count_keys("box", "SX"), KEYS as usize);
    system.engines[system.followers()[0]].kill(Loss::Power);
    system.run(Duration::from_secs(4));
    assert_eq!(system.count_keys("box", "RP_2GX"), KEYS as usize);
}

#[test]
fn no_object_changes_its_place_with_the_size_or_the_rd_fac_of_its_pool() {
    let system = System::new(0, 6);
    system.make_pool(&[0, 1, 2, 3]);
    system.make_container("safe", 2).expect("a container");
    let all = [("safe", "SX"), ("box", "RP_3GX"), ("box", "RP_2GX"), ("box", "SX")];
    all.iter().for_each(|(label, class)| system.put_keys(label, class).expect("written"));
    system.do_task(async |_, service| service.pool_extend(name("tank"), vec![4, 5]).await.expect("extended"));
    system.make_container("later", 0).expect("a container");
    let levels = system.do_task(async |_, service| {
        let container = opened(&service, "later", OpenOptions::WRITE).await;
        container.learn_room().await;
        let ids = (0..50).map(|_| container.with_room(object("SX"))).chain([object("SX")]);
        let places = ids.flat_map(|id| places_of(&container, id).expect("places"));
        places.map(|place| place.target / daos_dsm::pool_map::TargetId::LEVEL_STRIDE).max()
    });
    assert_eq!(levels, Some(0), "new objects keep out of the level");
    for (rd_fac, counts) in [(3, vec![(4, 16)]), (0, vec![(1, 12), (3, 4)])] {
        let change = daos_dsm::rpc::redundancy::PoolProperty::RdFac(rd_fac);
        system.do_task(async move |_, service| {
            service.pool_set_property(name("tank"), change, true).await.expect("set")
        });
        system.await_rest();
        assert_eq!(system.replica_counts(), counts);
        all.iter().for_each(|(label, class)| assert_eq!(system.count_keys(label, class), KEYS as usize));
    }
    system.check_files();
    system.do_task(async |_, service| service.pool_destroy(name("tank"), true).await.expect("destroyed"));
    system.run(Duration::from_secs(3));
    assert!(
        system.engines.iter().all(|engine| engine
            .disk()
            .files()
            .iter()
            .all(|(path, _)| ordinal_of(path).is_none()))
    );
}

#[test]
fn a_level_needs_engines_and_room() {
    let system = System::new(0, ENGINES);
    // The pool takes 128 MiB of each.
    system.owner.bytes.set(170 * MIB);
    for rank in 0..ENGINES {
        system.restart(rank);
        system.run(Duration::from_secs(8));
    }
    system.make_pool(&[0, 1, 2]);
    let refusal = system.make_container("many", 3).expect_err("too few engines").to_string();
    assert!(refusal.contains("needs 4 engines"), "{refusal}");
    assert!(
        system.put_keys("box", "RP_4G1").is_err_and(|error| error.to_string().contains("needs 4 engines"))
    );
    system.make_container("safe", 2).expect("one vpool fits");
    assert_eq!(system.replica_counts(), [(2, 6), (3, 1)]);
    let refusal = system.wish(Rebuild::Drain(vec![0])).expect_err("too few would be left").to_string();
    assert!(refusal.contains("has data with rd_fac:2"), "{refusal}");

    system.do_task(async |_, service| service.pool_destroy(name("tank"), true).await.expect("destroyed"));
    system.do_task(async |_, service| {
        let spec = PoolSpec { label: "tank".parse().ok(), ..PoolSpec::default() };
        service
            .pool_create_redundant(&spec, PoolSize::Percent(100), Redundancy::new(0))
            .await
            .expect("a pool");
    });
    assert_eq!(system.make_container("safe", 1).map_err(|error| error.status()), Err(Status::NO_SPACE));
    system.make_container("safe", 0).expect("its label is free");
}

/// The leader dies at any moment of the making, and the client asks again.
#[test]
fn a_level_that_is_cut_short_is_made_once() {
    for seed in 0..6 {
        let system = System::new(seed, 5);
        system.make_pool(&[0, 1, 2, 3, 4]);
        let (leader, node, made) = (system.leader(), system.sim.add_node(1), Rc::new(Cell::new(false)));
        let (service, done) = (Cell::new(Some(system.client(&node.env(0)))), made.clone());
        node.start(move |_| {
            let (service, done) = (service.take().expect("one xstream"), done.clone());
            async move {
                let kv = Kv::open(&opened(&service, "box", OpenOptions::WRITE).await, object("RP_3GX"));
                kv.expect("a KV").put(EPOCH_NOW, &0u32.to_le_bytes(), b"RP_3GX").await.expect("written");
                done.set(true);
            }
        });
        let is_begun = || (0..5).any(|rank| !system.replica_files(rank, 10).is_empty());
        system.sim.run_until(Duration::from_secs(5), is_begun).expect("it begins");
        system.run(Duration::from_millis(seed * seed * 2));
        system.restart(leader);
        system.sim.run_until(Duration::from_secs(60), || made.get()).expect("it ends");
        system.await_rest();
        assert!(matches!(system.replica_counts()[..], [(2, 10), (3, 4 | 5)]), "{:?}", system.vpools());
        assert_eq!(system.count_keys("box", "RP_3GX"), 1);
        system.check_files();
    }
}

/// It would look for objects of a level in the pool's usual vpools.
/// The vpools of a new level began like those of an engine that has crashed, so all uncommitted epochs of the pool were lost.
#[test]
fn a_new_level_interrupts_no_handle() {
    check_with_canary(Bug::InterruptingMove, |seed, bug| {
        let system = System::new(seed, 3);
        system.make_pool(&[0, 1, 2]);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.do_task(async move |_, service| {
            let pool = connect(&service).await;
            let made =
                pool.container_create("epochs".parse().ok(), ContainerProperties::transactional(), None);
            made.await.expect("a container");
            let container = opened(&service, "epochs", OpenOptions::NO_TRANSACTION).await;
            let (handle, kv) = (container.handle(), Kv::open(&container, object("SX")).expect("a KV"));
            let epoch = handle.held();
            kv.put(epoch, b"key", b"value").await.expect("written");
            let safe = ContainerProperties { rd_fac: 2, ..ContainerProperties::default() };
            pool.container_create("safe".parse().ok(), safe, None).await.expect("a level");
            handle.flush(epoch).await.expect("flushed");
            handle.commit(epoch).await.expect("committed");
        });
    });
}

/// The pool gets its table then, and its first terms began like those after a crash.
#[test]
fn the_first_level_of_a_pool_without_an_rd_fac_interrupts_no_handle() {
    check_with_canary(Bug::InterruptingMove, |seed, bug| {
        let system = System::with_copies(seed, 3, 0);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.do_task(async move |_, service| {
            let spec = PoolSpec { label: "tank".parse().ok(), bytes: 256 * MIB, ..PoolSpec::default() };
            service.pool_create(&spec).await.expect("a pool");
            let pool = connect(&service).await;
            let made =
                pool.container_create("epochs".parse().ok(), ContainerProperties::transactional(), None);
            made.await.expect("a container");
            let container = opened(&service, "epochs", OpenOptions::NO_TRANSACTION).await;
            let (handle, kv) = (container.handle(), Kv::open(&container, object("SX")).expect("a KV"));
            let epoch = handle.held();
            for key in 0..KEYS {
                kv.put(epoch, &key.to_le_bytes(), b"value").await.expect("written");
            }
            let safe = ContainerProperties { rd_fac: 1, ..ContainerProperties::default() };
            pool.container_create("safe".parse().ok(), safe, None).await.expect("a level");
            handle.flush(epoch).await.expect("flushed");
            handle.commit(epoch).await.expect("committed");
            for key in 0..KEYS {
                let found = kv.get(epoch, &key.to_le_bytes()).await.expect("an answer");
                assert!(found.value().is_some(), "key {key} is lost");
            }
        });
    });
}
