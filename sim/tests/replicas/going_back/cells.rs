//! Cells on disks that go back, and those that both sides of a fork name.

use daos_sim::columns_on;

use super::*;
use crate::parity::{Coded, MIB};

/// The older primary freed the rows that it did not know, as soon as it served.
#[test]
fn the_cells_of_a_fork_stay_until_an_administrator_chooses() {
    for keeps_fork in [true, false] {
        let mut coded = Coded::within(System::with_cores(0, &[1; 3], 1), 0..3, "EC_2P1G1");
        coded.after(1);
        coded.write(0..MIB, MIB).expect("written");
        coded.after(2);
        let [old, new] = coded.replicas()[..] else { panic!("it has two replicas") };
        let image = coded.system.engines[old].disk().save();
        coded.write(MIB..2 * MIB, MIB / 4).expect("written");
        let (system, holder) = (&coded.system, &coded.system.engines[old]);
        let cells = || Vec::from_iter(columns_on(holder).map(|path| holder.disk().digest(&path)));
        let written = cells();
        system.engines[new].kill(Loss::Power);
        system.put_back(old, &image);
        system.start_again(old);
        system.await_vpools(|vpools| {
            vpools.iter().all(|vpool| vpool.primary.is_some() && !vpool.in_sync.contains(&(new as u32)))
        });
        system.run(Duration::from_secs(2));
        system.start_again(new);
        system.await_fault("DATA FORKED");
        system.run(Duration::from_secs(3));
        assert_eq!(cells(), written);
        assert!(system.accept_loss(keeps_fork.then_some(new as u32)).is_some());
        system.heal();
        match keeps_fork {
            true => coded.read().expect("all is there"),
            false => assert_ne!(cells(), written, "their room comes back"),
        }
    }
}

/// The scrub passed most of the engine's columns by, and the pool counted as healthy.
#[test]
fn the_cells_that_a_disk_has_lost_are_repaired_without_a_scrub() {
    let survives = |bug: Option<Bug>| {
        let scrub =
            ScrubConfig { rate: daos_vos::ScrubRate { bytes_per_second: 1 }, ..ScrubConfig::default() };
        let mut coded = Coded::within(System::build(0, &[1; 3], 1, scrub, None), 0..3, "EC_2P1G1");
        bug.inspect(|bug| coded.system.sim.plant(*bug));
        coded.after(1);
        coded.write(0..MIB, MIB).expect("written");
        coded.after(2);
        let [primary, old] = coded.replicas()[..] else { panic!("it has two replicas") };
        let image = coded.system.engines[old].disk().save();
        coded.write(MIB..12 * MIB, MIB).expect("written");
        coded.after(6);
        coded.system.put_back(old, &image);
        coded.system.engines[old].disk().restore(&image, "cells");
        coded.system.start_again(old);
        assert_eq!(coded.after(20).may_fail, Some(1));
        coded.system.engines[primary].kill(Loss::Power);
        coded.read().is_ok()
    };
    assert!(survives(None) && !survives(Some(Bug::UncheckedColumn)));
}
