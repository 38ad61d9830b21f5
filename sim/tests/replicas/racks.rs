//! Engines stand in racks. Racks are lost, are away, or come later.

use daos_sim::columns_on;

use super::{
    parity::{Coded, MIB},
    *,
};

#[test]
fn any_of_three_racks_may_be_lost() {
    for lost in [0, 2, 4] {
        let mut coded = Coded::new(0, 6, 1, "EC_2P1GX");
        coded.system.owner.racks.iter().zip("aabbcc".chars()).for_each(|(rack, name)| rack.set(name));
        coded.lose_power(6);
        coded.after(15);
        coded.write(0..4 * MIB, MIB).expect("written");
        assert_eq!(coded.after(2).bytes, 4 << 20);
        coded.system.engines[lost..lost + 2].iter().for_each(|engine| engine.kill(Loss::Power));
        coded.read().expect("read");
    }
}

/// Two racks are too few for 2 + 1, so the array is copied from one to the other. A leader that had never seen the second one encoded it into the first.
#[test]
fn a_rack_that_is_away_still_counts() {
    let encoded = |bug: Option<Bug>| {
        let mut coded = Coded::new(0, 5, 1, "EC_2P1GX");
        bug.into_iter().for_each(|bug| coded.system.sim.plant(bug));
        coded.system.owner.racks[3..].iter().for_each(|rack| rack.set('b'));
        coded.lose_power(5);
        coded.after(10);
        coded.write(0..4 * MIB, MIB).expect("written");
        coded.lose_power(3);
        coded.after(50).bytes
    };
    assert_eq!([None, Some(Bug::ForgottenRack)].map(encoded), [0, 4 << 20]);
}

/// One engine moves to a second rack. From then on the first rack had more columns than it may, and got none for one that was lost.
#[test]
fn a_region_that_is_older_than_the_racks_is_repaired() {
    let is_repaired = |bug| {
        let coded = Coded::filled(5, 1, "EC_2P1GX", bug);
        coded.system.owner.racks[4].set('b');
        coded.lose_power(5);
        coded.after(15);
        let columns = |rank: &usize| columns_on(&coded.system.engines[*rank]).count();
        coded.lose_disk((0..4).max_by_key(columns).expect("engines"));
        let cells = coded.after(15);
        coded.read().expect("read");
        (cells.may_fail, cells.bytes) == (Some(1), 4 << 20)
    };
    assert!(is_repaired(None) && !is_repaired(Some(Bug::NewRack)));
}

/// Two engines move to a second rack. Each vpool had its copy, so none moved, and most vpools lay in one rack only.
#[test]
fn copies_move_to_a_rack_that_has_come_later() {
    let are_apart = |bug: Option<Bug>| {
        let system = System::new(0, 5);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.do_task(|_, service| make(service));
        for rank in 3..5 {
            system.owner.racks[rank].set('b');
            system.engines[rank].kill(Loss::Process);
            system.engines[rank].restart();
            system.machines.start(rank);
            system.run(Duration::from_secs(10));
        }
        system.run(Duration::from_secs(20));
        let is_apart =
            |vpool: &VpoolEntry| matches!(vpool.in_sync[..], [one, other] if (one < 3) != (other < 3));
        system.vpools().iter().all(is_apart)
    };
    assert!(are_apart(None) && !are_apart(Some(Bug::NewRack)));
}

/// Two of three cells lie in the first rack, and two racks are too few to spread them. The count said that one may fail.
#[test]
fn cells_in_one_rack_let_no_rack_fail() {
    let coded = Coded::filled(3, 1, "EC_2P1GX", None);
    let tolerance = || {
        let domains = coded.system.do_task(async |_, service| service.pool_fault_domains(name("tank")).await);
        let found = daos::Tolerance::of(
            &coded.system.vpools(),
            &coded.system.members(),
            &domains.expect("an answer"),
        );
        (found.replicas, found.data, found.metadata)
    };
    assert_eq!(tolerance(), (1, 1, 1));
    coded.system.owner.racks[2].set('b');
    coded.lose_power(3);
    coded.after(20);
    assert_eq!(tolerance(), (1, 0, 0));
}
