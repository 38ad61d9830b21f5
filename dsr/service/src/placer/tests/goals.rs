//! How well the placer spreads load, repair and risk, and what that costs.

use std::collections::BTreeSet;

use daos_dsm::pool_map::TargetId;
use daos_dsm_base::replication::table::{Event, Presence, Replica, Row, State};
use uuid::Uuid;

use super::{
    LOOKS,
    leader::{Leader, Machine, alike},
};

fn in_racks(count: u32, targets: u32, rack: impl Fn(u32) -> u32) -> Vec<Machine> {
    (0..count).map(|rank| Machine { rack: rack(rank), targets, room: None }).collect()
}

fn are_all_at_home(leader: &Leader) -> bool {
    leader.primaries().into_iter().eq(leader.view.homes.iter().map(|home| home.rank))
}

fn racks_of(leader: &Leader, row: &Row) -> usize {
    BTreeSet::from_iter(row.kept().map(|replica| leader.machines[replica.engine as usize].rack)).len()
}

#[test]
fn many_survivors_share_the_primaries_and_the_repair_of_a_lost_engine() {
    for (rd_fac, lost) in [1, 2].into_iter().flat_map(|rd_fac| (0..6).map(move |lost| (rd_fac, lost))) {
        let mut leader = Leader::new(&alike(6, 1), 4, rd_fac);
        assert!(are_all_at_home(&leader) && leader.transfers.is_empty());
        leader.set_presence(lost, Presence::Away);
        leader.settle();
        let heirs = leader.primaries()[4 * lost as usize..][..4].to_vec();
        let most = heirs.iter().map(|heir| heirs.iter().filter(|other| *other == heir).count()).max();
        assert!(most <= Some(2), "{heirs:?} follow {lost}");
        assert!(leader.transfers.is_empty(), "nothing is copied for an engine that is expected back");
        leader.lose(lost);
        let receivers = BTreeSet::from_iter(leader.transfers.iter().map(|(_, to)| *to));
        assert!(receivers.len() >= 4, "{receivers:?}");
        assert_eq!(leader.transfers.len(), 4 * leader.wanted(), "only what was lost is copied");
    }
}

#[test]
fn four_engines_grow_to_six_with_few_moves() {
    for (targets, rd_fac) in [(1, 0), (1, 1), (1, 2), (4, 0), (4, 1), (4, 2)] {
        let mut leader = Leader::new(&alike(4, targets), 4, rd_fac);
        let old = leader.view.rows.len();
        assert!(leader.grow(&alike(2, targets)));
        leader.settle();
        let (counts, total, moves) = (leader.replicas(old), old * leader.wanted(), leader.transfers.len());
        let (fullest, even) = (*counts.iter().max().unwrap(), total.div_ceil(6));
        // The old engines keep as much as an even spread lets them.
        let least = total - (4 * (total / 6) + (total % 6).min(4));
        let primaries = leader.primaries();
        let served =
            Vec::from_iter((0..6).map(|rank| primaries[..old].iter().filter(|on| **on == rank).count()));
        println!("{old} vpools, rd_fac {rd_fac}: {counts:?}, {moves} moves of {least}, primaries {served:?}");
        assert!(fullest == even && fullest * 6 * 10 <= total * 12, "{counts:?}");
        assert!(moves * 10 <= least * 12, "{moves} moves where {least} would do");
        assert!(served.iter().all(|count| *count <= old.div_ceil(6) + 1), "{served:?}");
    }
}

/// Reads and writes of the busiest engine in the repair of one lost engine.
fn repair_time(engines: usize, per_target: u32, lost: u32) -> usize {
    let mut leader = Leader::new(&alike(engines, 16), per_target, 1);
    leader.lose(lost);
    let ends: Vec<u32> = leader.transfers.iter().flat_map(|(from, to)| [*from, *to]).collect();
    (0..engines as u32).map(|rank| ends.iter().filter(|end| **end == rank).count()).max().unwrap()
}

#[test]
fn sixteen_engines_repair_much_faster_than_four() {
    for (per_target, lost) in [(1, 0), (1, 3), (4, 2)] {
        let (few, many) = (repair_time(4, per_target, lost), repair_time(16, per_target, lost));
        println!("{per_target} vpools for each target: {few} transfers with 4 engines, {many} with 16");
        assert!(few * 10 >= many * 35, "{few} and {many}");
    }
}

fn most_partners(leader: &Leader) -> usize {
    let mut partners = vec![BTreeSet::new(); leader.machines.len()];
    for row in &leader.view.rows {
        for replica in row.kept() {
            partners[replica.engine as usize].extend(row.kept().map(|other| other.engine));
        }
    }
    partners.iter().map(|with_itself| with_itself.len().saturating_sub(1)).max().unwrap()
}

#[test]
fn an_engine_has_few_partners() {
    for (racks, rd_fac) in [(10, 1), (1, 2)] {
        let mut leader = Leader::new(&in_racks(100, 3, |rank| rank * racks / 100), 4, rd_fac);
        let at_first = most_partners(&leader);
        assert!(leader.transfers.is_empty(), "a new pool has nothing to move");
        leader.lose(7);
        println!(
            "{racks} racks, rd_fac {rd_fac}: {at_first} partners, {} after a repair",
            most_partners(&leader)
        );
        assert!(at_first <= 16 && most_partners(&leader) <= 18);
    }
}

#[test]
fn an_engine_that_returns_gets_its_primaries_back() {
    for (engines, targets, rd_fac, rank) in
        [(6, 1, 1, 0), (6, 1, 2, 5), (4, 4, 1, 2), (10, 1, 1, 3), (7, 2, 2, 1), (20, 2, 1, 9)]
    {
        for absence in [Presence::Away, Presence::Gone] {
            let mut leader = Leader::new(&alike(engines, targets), 4, rd_fac);
            let before = leader.replicas(leader.view.rows.len());
            leader.set_presence(rank, absence);
            leader.settle();
            leader.start(rank);
            leader.settle();
            assert!(are_all_at_home(&leader), "{rank} was {absence:?}: {:?}", leader.primaries());
            assert_eq!(leader.replicas(leader.view.rows.len()), before);
        }
    }
}

#[test]
fn a_drained_engine_is_emptied_and_filled_again() {
    for rd_fac in 0..3 {
        let mut leader = Leader::new(&alike(5, 1), 4, rd_fac);
        leader.engine(1).is_drained = true;
        leader.settle();
        let each = 5 * leader.wanted();
        assert_eq!(leader.replicas(20), [each, 0, each, each, each]);
        leader.engine(1).is_drained = false;
        leader.settle();
        assert!(are_all_at_home(&leader), "{:?}", leader.primaries());
    }
}

/// A pool of the default size leaves just this room.
#[test]
fn room_for_the_replicas_of_one_engine_is_enough_to_repair_it() {
    for (engines, per_target, rd_fac) in [(3, 4, 1), (5, 2, 1), (9, 4, 1), (5, 4, 2), (7, 4, 2), (10, 3, 2)] {
        let all: u32 = engines * per_target * (u32::from(rd_fac) + 1);
        let machine = Machine { rack: 0, targets: 1, room: Some(all.div_ceil(engines - 1).into()) };
        for lost in 0..engines {
            let mut leader = Leader::new(&vec![machine; engines as usize], per_target, rd_fac);
            leader.lose(lost);
            let counts = leader.replicas(leader.view.rows.len());
            assert_eq!(counts[lost as usize], 0, "{counts:?} with rd_fac {rd_fac}");
            assert!(leader.transfers.len() as u32 <= all / engines + 2, "{:?}", leader.transfers);
        }
    }
}

#[test]
fn replicas_lie_in_different_racks() {
    for rd_fac in [1, 2] {
        let mut leader = Leader::new(&in_racks(9, 1, |rank| rank / 3), 4, rd_fac);
        for lost in [4, 0] {
            assert!(leader.view.rows.iter().all(|row| racks_of(&leader, row) == leader.wanted()));
            leader.lose(lost);
        }
    }
    let mut leader = Leader::new(&alike(4, 1), 4, 1);
    assert!(leader.grow(&in_racks(2, 1, |_| 1)));
    leader.settle();
    assert!(leader.view.rows.iter().all(|row| racks_of(&leader, row) == 2), "a new rack is put to use");
}

#[test]
fn engines_hold_replicas_by_their_size() {
    let leader = Leader::new(&[alike(4, 1), alike(2, 2)].concat(), 4, 1);
    assert_eq!(leader.replicas(32), [8, 8, 8, 8, 16, 16]);
}

/// A pool of 1,000 engines and 4,000 vpools, each on engines that are a stride apart. Placing it would take too long here.
fn large_pool(machines: &[Machine], rd_fac: u8, stride: u32, used: u32) -> Leader {
    let mut leader = Leader::empty(0, 4, rd_fac);
    leader.join(machines);
    for ordinal in 0..4000 {
        let (rank, index) = (ordinal % used, ordinal / used);
        let replica = |place: u32| Replica {
            engine: (rank + place * stride) % used,
            core: 0,
            state: State::Former,
            number: place.into(),
            life: Uuid::nil(),
            is_retiring: false,
        };
        leader.view.rows.push(Row { revision: 3, replicas: (0..=rd_fac.into()).map(replica).collect() });
        leader.view.hints.push(Default::default());
        leader.view.homes.push(TargetId { rank, index });
        let life = leader.engine(rank).life().unwrap();
        leader.happen(ordinal as usize, &Event::Appoint { engine: rank, life });
    }
    leader.view.generations.push(4000);
    leader.work(4);
    leader
}

#[test]
fn a_plan_for_a_large_pool_at_rest_is_cheap() {
    let full = |count, room| vec![Machine { rack: 0, targets: 1, room: Some(room) }; count];
    let mut without_room = large_pool(&full(1000, 8), 1, 1, 1000);
    without_room.view.rd_fac = 2;
    let pools = [
        ("even", large_pool(&in_racks(1000, 1, |rank| rank / 32), 1, 32, 1000)),
        ("fewer racks than replicas", large_pool(&in_racks(1000, 1, |rank| rank % 2), 2, 1, 1000)),
        ("engines without room", large_pool(&[full(800, 10), full(200, 0)].concat(), 1, 1, 800)),
        ("no room for repair", without_room),
    ];
    for (name, mut leader) in pools {
        LOOKS.set(0);
        assert_eq!(leader.plan(), [], "{name}");
        assert!(LOOKS.get() < 200 * 4000, "{name}: {} looks", LOOKS.get());
    }
}
