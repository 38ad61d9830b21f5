//! Engines of several releases in one system.

use daos_dsm::rpc::engine::FEATURE_LEVEL;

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
