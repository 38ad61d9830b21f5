//! Engines of several releases in one system.

use daos_dsm::rpc::engine::{FEATURE_LEVEL, FEATURE_LEVEL_MIN};

use super::*;

const NEXT: u32 = FEATURE_LEVEL + 1;

impl System {
    /// The system's feature level, and how many engines have the next one.
    fn features(&self) -> (u32, u32) {
        let properties =
            self.do_task(async |_, service| service.system_properties().await.expect("an answer"));
        (properties.feature_level, properties.engines_upgraded)
    }

    /// Stops an engine, and starts it with the release of this feature level. Returns why it is refused, if it is.
    fn install(&self, rank: usize, feature_level: u32) -> Option<String> {
        self.stop(rank, false);
        self.start_as(rank, feature_level)
    }

    fn start_as(&self, rank: usize, feature_level: u32) -> Option<String> {
        self.owner.feature_levels[rank].set(Some(feature_level));
        self.start_again(rank);
        self.run(Duration::from_secs(4));
        let refusal = self.owner.misfits.borrow_mut().pop().map(|(_, text)| text);
        match refusal {
            Some(_) => self.engines[rank].kill(Loss::Process),
            None => self.await_healthy(),
        }
        refusal
    }
}

#[test]
fn engines_are_upgraded_one_by_one_while_clients_write() {
    check_with_canary(Bug::EarlyFeatures, |seed, bug| {
        let system = System::new(seed, ENGINES);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        let told = begin_writing(&system);
        for rank in 0..2 {
            assert_eq!(system.install(rank, NEXT), None);
            assert_eq!(system.features(), (FEATURE_LEVEL, rank as u32 + 1));
        }
        // Until the last one is upgraded there is a way back, whoever leads.
        assert_eq!(system.install(2, FEATURE_LEVEL), None);
        assert_eq!(system.install(0, FEATURE_LEVEL), None);
        assert_eq!(system.features(), (FEATURE_LEVEL, 1));
        assert_eq!([system.install(0, NEXT), system.install(2, NEXT)], [None, None]);
        assert_eq!(system.features(), (NEXT, 0));
        check_all(&system, &told);
    });
}

/// Such engines were refused, so a stored system opened only in the release after its own.
#[test]
fn a_system_skips_a_release() {
    let system = System::new(0, ENGINES);
    let told = begin_writing(&system);
    assert_eq!([system.install(0, NEXT + 1), system.install(1, NEXT + 1)], [None, None]);
    assert_eq!(system.features(), (FEATURE_LEVEL, 2));
    assert_eq!(system.install(2, NEXT + 1), None);
    assert_eq!(system.features(), (NEXT + 1, 0));
    check_all(&system, &told);
}

#[test]
fn an_engine_that_goes_back_too_late_is_refused() {
    let system = System::new(0, ENGINES);
    let told = begin_writing(&system);
    assert_eq!([0, 1, 2].map(|rank| system.install(rank, NEXT)), [None, None, None]);
    let refusal = system.install(1, FEATURE_LEVEL).expect("it is refused");
    assert!(refusal.contains("upgrade this one"), "{refusal}");
    assert_eq!(system.start_as(1, NEXT), None);
    check_all(&system, &told);
}

#[test]
fn an_absent_engine_holds_the_feature_level_until_it_is_given_up() {
    let system = System::new(0, 5);
    system.make_pool(&[0, 1, 2, 3]);
    system.stop(4, false);
    (0..4).for_each(|rank| assert_eq!(system.install(rank, NEXT), None));
    assert_eq!(system.features(), (FEATURE_LEVEL, 4));
    system.give_up(4);
    assert_eq!(system.features(), (NEXT, 0));
}

#[test]
fn an_absent_engine_keeps_no_new_client_from_the_data() {
    let system = System::of_feature_level(0, 5, FEATURE_LEVEL_MIN);
    system.make_pool(&[0, 1, 2, 3]);
    let check = || {
        system.do_task(async |_, service| {
            service.check_feature_level().await.map_err(|error| error.to_string())
        })
    };
    system.stop(4, false);
    (0..3).for_each(|rank| assert_eq!(system.install(rank, FEATURE_LEVEL), None));
    assert!(check().is_err_and(|text| text.contains("needs feature level 4")));
    assert_eq!(system.install(3, FEATURE_LEVEL), None);
    assert_eq!(system.features().0, FEATURE_LEVEL_MIN);
    assert_eq!((check(), system.features().0), (Ok(()), FEATURE_LEVEL));
    assert!(
        system.start_as(4, FEATURE_LEVEL_MIN).is_some_and(|refusal| refusal.contains("upgrade this one"))
    );
    assert_eq!(system.start_as(4, FEATURE_LEVEL), None);
}

/// Three engines of the last release, with a pool that has no table.
fn of_last_release() -> System {
    let system = System::of_feature_level(0, ENGINES, FEATURE_LEVEL_MIN);
    system.do_task(async |_, service| {
        let acl = "A::OWNER@:rwcdtTaAo A:G:GROUP@:rwt".parse().ok();
        let spec = PoolSpec { label: "tank".parse().ok(), bytes: 192 * MIB, acl, ..PoolSpec::default() };
        service.pool_create(&spec).await.expect("a pool");
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        pool.container_create("box".parse().ok(), ContainerProperties::default(), None).await.expect("made");
    });
    system
}

#[test]
fn new_clients_tables_and_the_new_default_list_wait_for_the_last_engine() {
    let system = of_last_release();
    let state = || {
        system.do_task(async |_, service| {
            let pool = service.pool_connect(name("tank"), Capabilities::READ).await.expect("connected");
            let has_table =
                service.pool_properties(name("tank")).await.expect("its properties").has_own_redundancy;
            let group = pool.get_acl().await.expect("its list").acl.entries()[1].to_string();
            (service.check_feature_level().await.map_err(|error| error.to_string()), has_table, group)
        })
    };
    let kv = system.do_task(async |_, service| open(&service).await.put(EPOCH_NOW, b"key", b"value").await);
    kv.expect("written");
    // The pool has one replica, so each stop interrupts it.
    let install = |rank| {
        system.stop(rank, true);
        system.start_as(rank, FEATURE_LEVEL)
    };
    assert_eq!([0, 1].map(install), [None, None]);
    let (refusal, has_table, group) = state();
    assert!(refusal.as_ref().is_err_and(|text| text.contains("needs feature level 4")), "{refusal:?}");
    assert_eq!((has_table, group.as_str()), (false, "A:G:GROUP@:rwt"));
    assert_eq!(install(2), None);
    system.run(Duration::from_secs(5));
    assert_eq!(state(), (Ok(()), true, "A:G:GROUP@:rc".to_owned()));
    let found = system.do_task(async |_, service| open(&service).await.get(EPOCH_NOW, b"key").await);
    assert_eq!(found.expect("read"), daos::Fetched::Value(b"value".to_vec()));
}

#[test]
fn no_engine_serves_below_the_lowest_feature_level_and_a_leader_raises_it() {
    let system = System::of_feature_level(0, ENGINES, FEATURE_LEVEL_MIN - 1);
    let misfits = system.owner.misfits.take();
    assert!(
        !misfits.is_empty() && misfits.iter().all(|(_, text)| text.contains("upgrade all of them")),
        "{misfits:?}"
    );
    for rank in 0..ENGINES {
        system.engines[rank].kill(Loss::Process);
        system.owner.feature_levels[rank].set(Some(FEATURE_LEVEL));
    }
    (0..2).for_each(|rank| system.start_again(rank));
    system.run(Duration::from_secs(10));
    assert!(system.features().0 >= FEATURE_LEVEL_MIN);
    system.start_again(2);
    system.run(Duration::from_secs(5));
    assert_eq!((system.features(), system.owner.misfits.take()), ((FEATURE_LEVEL, 0), Vec::new()));
}
