//! Data and log in one flush on both replicas, and what a replica has missed of them.

use daos_dsm::{client::UNAWAITED_CELL, rpc::properties::SystemProperty};
use daos_dsr::client::CellOrder;
use daos_dsr_service::UNTOLD_FAILURE;
use daos_vos::UNREPEATED_CLAIM;

use super::*;

const MIB: u64 = 1 << 20;

impl Pair {
    /// Writes one large value, and has both engines lose their power as it is acknowledged. Returns where it lies.
    fn put_last(&self) -> (String, u64) {
        self.system.do_task(async |_, service| {
            open(&service).await.put(EPOCH_NOW, b"last0", &value("last", 0)).await.expect("written");
        });
        [0, self.secondary].iter().for_each(|rank| self.system.engines[*rank].kill(Loss::Power));
        self.find(0, "blocks", "value last 0.")
    }

    fn heap_version(&self) -> u8 {
        self.system.engines[0].disk().bytes(&self.file(0, "heap").expect("a heap").0, 0..4096)[8]
    }
}

/// The other replica serves, vouches for the frame, and is lost before any resync of blocks.
#[test]
fn a_replica_with_the_newest_frame_but_not_its_blocks_gets_them() {
    let has_it = |is_secondary, defect| {
        let pair = Pair::new(0, defect);
        assert_eq!(pair.heap_version(), 3);
        let (lacking, other) = if is_secondary { (pair.secondary, 0) } else { (0, pair.secondary) };
        pair.damage(lacking, pair.put_last(), false);
        [lacking, other].iter().for_each(|rank| pair.system.start_again(*rank));
        assert_eq!(
            (0..9).find_map(|_| {
                pair.system.run(Duration::from_millis(500));
                pair.count("last")
            }),
            Some(1)
        );
        pair.system.engines[other].kill(Loss::Power);
        pair.system.run(Duration::from_secs(8));
        pair.count("last") == Some(1)
    };
    assert!(has_it(true, None) && has_it(false, None) && !has_it(true, Some(UNREPEATED_CLAIM)));
}

#[test]
fn a_write_that_fails_at_the_secondary_waits_for_its_drop() {
    let after_writes = |defect| {
        let pair = Pair::new(0, defect);
        let disk = pair.system.engines[pair.secondary].disk();
        disk.set_capacity(disk.used());
        pair.put("new");
        let in_sync = pair.system.vpools()[0].in_sync.len();
        disk.set_capacity(u64::MAX);
        (pair, in_sync)
    };
    let (pair, in_sync) = after_writes(None);
    assert!(in_sync == 1 && pair.both_have(&["old", "new"]));
    assert_eq!(after_writes(Some(UNTOLD_FAILURE)).1, 2);
}

#[test]
fn after_several_terms_only_the_changes_are_compared_at_the_rate_that_was_set() {
    for is_secondary in [true, false] {
        let pair = Pair::new(0, None);
        let (system, (absent, serving)) =
            (&pair.system, if is_secondary { (pair.secondary, 0) } else { (0, pair.secondary) });
        let set = |rate| {
            system.do_task(async move |_, service| {
                service.system_set_property(SystemProperty::ResyncRate(rate)).await
            })
        };
        assert!(set(Some(9)).is_err_and(|error| error.to_string().contains("1MiB")));
        assert_eq!(set(Some(MIB)).expect("it is set").resync_rate, Some(MIB));
        system.run(Duration::from_secs(7));
        system.engines[absent].kill(Loss::Power);
        for round in ["second", "third"] {
            pair.put(round);
            system.restart(serving);
        }
        (0..14).for_each(|_| pair.put("new"));
        system.start_again(absent);
        // Only a resync that does not compare everything has a record from its start.
        pair.wait_for(|| pair.file(absent, "aside").is_some());
        system.run(Duration::from_secs(1));
        assert!(pair.file(absent, "aside.left").is_some());
        system.run(Duration::from_secs(6));
        system.restart(absent);
        system.run(Duration::from_secs(4));
        assert_eq!(system.vpools()[0].in_sync.len(), 1);
        set(None).expect("it is set");
        system.run(Duration::from_secs(4));
        assert_eq!(system.vpools()[0].in_sync.len(), 2);
        assert!(pair.both_have(&["old", "second", "third", "new"]));
    }
}

#[test]
fn on_drives_whole_blocks_within_a_large_array_go_to_the_block_tier() {
    for drives in [&[][..], &[daos_drives::Roles::ALL]] {
        let system = System::with_copies(0, 3, 1).with_drives(drives);
        system.make_pool(&[0]);
        let used = || -> u64 {
            let stores =
                system.hosted(0).into_iter().map(|target| target.vpool(target.pools()[0]).expect("open"));
            stores
                .map(|store| store.usage().expect("its usage"))
                .map(|usage| usage.block_bytes - usage.block_bytes_free)
                .sum()
        };
        let taken_by = |offset, length| {
            let before = used();
            system.do_task(async move |_, service| {
                let data = IoBuffer::copy_of(&vec![7; length]);
                array(&service).await.write(EPOCH_NOW, offset, data).await.1.expect("written");
            });
            used() - before
        };
        // After this the heaps take claims.
        taken_by(6 * MIB, 2 * MIB as usize);
        system.run(Duration::from_secs(1));
        let [appended, unaligned, within] = [8 * MIB, MIB + 9, 2 * MIB].map(|offset| taken_by(offset, 4096));
        assert_eq!([appended, unaligned, within], [0, 0, 4096 * drives.len() as u64]);
        system.engines[0].kill(Loss::Power);
        let (found, read) = system.do_task(async |_, service| {
            array(&service).await.read(EPOCH_NOW, 2 * MIB, IoBuffer::zeroed(4096)).await
        });
        assert!(read.is_ok() && found.as_slice() == [7; 4096]);
    }
}

/// Two cells lie on two vpools of one engine. All disks stand still, and then the power fails.
#[test]
fn a_cell_is_written_while_the_one_before_is_flushed_unless_it_is_appended() {
    let sealed_and_whole = |order, defect: Option<Defect>| {
        let system = System::with_cores(0, &[2; 3], 1);
        defect.inspect(|defect| system.sim.plant(*defect));
        system.make_pool(&[0]);
        let (offset, steps) = (MIB - LARGE as u64, Rc::new(Cell::new(0)));
        system.sim.add_node(1).start(|env| {
            let (service, steps) = (system.client(&env), steps.clone());
            let disks = [0, 1, 2].map(|rank| system.engines[rank].disk());
            async move {
                let (array, data) = (array(&service).await, [value("first", 0), value("second", 0)].concat());
                // After these the heaps take claims, and blocks are set aside.
                for _ in 0..3 {
                    array.write(EPOCH_NOW, offset, IoBuffer::zeroed(data.len())).await.1.expect("written");
                    env.clock().sleep_until(env.clock().now() + Duration::from_millis(50)).await;
                }
                disks.iter().for_each(|disk| disk.hang(Duration::from_secs(1)));
                steps.set(1);
                array
                    .write_ordered(EPOCH_NOW, offset, IoBuffer::copy_of(&data), order)
                    .await
                    .2
                    .expect("written");
                let (found, read) = array.read(EPOCH_NOW, offset, IoBuffer::zeroed(data.len())).await;
                steps.set(2 + u8::from(read.is_ok() && found.as_slice() == data));
            }
        });
        system.sim.run_until(Duration::from_secs(9), || steps.get() == 1).expect("it begins");
        system.run(Duration::from_millis(20));
        let stores =
            system.hosted(0).into_iter().map(|target| target.vpool(target.pools()[0]).expect("open"));
        let sealed = stores.filter(|store| !store.is_persisted(store.changed())).count();
        assert_eq!(steps.get(), 1);
        (0..3).for_each(|rank| system.engines[rank].kill(Loss::Power));
        (1..3).for_each(|rank| system.start_again(rank));
        system.sim.run_until(Duration::from_secs(30), || steps.get() >= 2).expect("it ends");
        (sealed, steps.get() == 3)
    };
    let found = [CellOrder::Visible, CellOrder::Durable].map(|order| sealed_and_whole(order, None));
    let (_, is_whole) = sealed_and_whole(CellOrder::Visible, Some(UNAWAITED_CELL));
    assert_eq!((found, is_whole), ([(2, true), (1, true)], false));
}
