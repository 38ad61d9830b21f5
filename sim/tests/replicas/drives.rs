//! Engines with several drives. One of them fails, is missing, hangs or is wiped.

use daos_drives::{Label, Manager, Roles};
use daos_xstream::join_all;

use super::{
    parity::{Coded, MIB},
    *,
};

const FAST: Roles = Roles { wal: true, meta: true, data: false };
const DATA: Roles = Roles { wal: false, meta: false, data: true };

impl System {
    /// Starts all engines again, each with drives of these roles.
    pub(super) fn with_drives(self, roles: &[Roles]) -> Self {
        for rank in 0..self.engines.len() {
            roles.iter().for_each(|roles| drop(self.attach(rank, *roles)));
            self.restart(rank);
        }
        self.run(Duration::from_secs(8));
        self
    }

    fn attach(&self, rank: usize, roles: Roles) -> Arc<SimDrive> {
        let uuid = Uuid::from_u128(self.sim.choose(u64::MAX).into());
        let drive = SimDrive::new(&Label::new("sim", self.owner.config(rank).storage, uuid, roles, 16 << 30));
        drive.state().lacks_fua = rank.is_multiple_of(2);
        self.owner.drives[rank].borrow_mut().push(drive.clone());
        drive
    }

    fn drive(&self, rank: usize, number: usize) -> Arc<SimDrive> {
        self.owner.drives(rank)[number].clone()
    }

    /// Writes tear in units of so many bytes.
    fn cut_power(&self, rank: usize, unit: usize) {
        self.engines[rank].kill(Loss::Power);
        for drive in self.owner.drives(rank) {
            drive.state().lose_power(unit, |bound| self.sim.choose(bound));
        }
    }
}

#[test]
fn writers_go_on_while_each_engine_loses_a_drive() {
    let system = System::new(0, ENGINES).with_drives(&[Roles::ALL; 3]);
    let told = begin_writing(&system);
    for rank in 0..ENGINES {
        system.run_a_moment();
        let drive = system.drive(rank, system.sim.choose(3) as usize);
        match rank {
            0 => drive.state().has_failed = true,
            1 => drive.state().overwrite(0, &vec![0; 64 * MIB]),
            _ => {
                system.cut_power(rank, 512);
                drive.state().has_failed = true;
                system.start_again(rank);
            }
        }
        system.run(Duration::from_secs(4));
        system.await_healthy();
    }
    system.await_vpools(|all| {
        (0..ENGINES as u32).all(|rank| all.iter().any(|vpool| vpool.primary == Some(rank)))
    });
    check_all(&system, &told);
}

/// An array that nobody touches. A drive for data fails; when all looks well again, another engine is lost.
fn idle_data_survives(class: &str, bug: Option<Bug>, hangs: bool) -> bool {
    let scenario = || {
        let mut coded = Coded::within(System::new(0, ENGINES).with_drives(&[FAST, DATA]), 0..3, class);
        coded.write(0..12 * MIB, MIB).expect("written");
        coded.after(15);
        let system = &coded.system;
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        let new = system.attach(1, DATA).find().expect("it has a label");
        let added = system.sim.block_on(&system.engines[1], async |env| {
            Manager::call(&env, async |manager| manager.add(vec![new], None).await).await
        });
        assert_eq!(added.expect("it ends"), Ok(()));
        match hangs {
            true => system.drive(1, 1).state().delay = Duration::from_secs(3600),
            false => system.drive(1, 1).state().has_failed = true,
        }
        assert_eq!(coded.after(if hangs { 70 } else { 25 }).degraded_bytes, 0);
        assert!(system.is_at_home(), "{:?}", system.vpools());
        system.cut_power(2, 512);
        coded.after(5);
        coded.read().expect("all is there");
    };
    catch_unwind(scenario).is_ok()
}

#[test]
fn idle_replicas_of_a_lost_drive_are_repaired() {
    assert!(idle_data_survives("SX", None, false));
    assert!(!idle_data_survives("SX", Some(Bug::UnreportedDrive), false));
    assert!(!idle_data_survives("SX", Some(Bug::UncheckedReplica), false));
}

#[test]
fn idle_columns_of_a_lost_drive_are_repaired() {
    assert!(idle_data_survives("EC_2P1G1", None, false));
    assert!(!idle_data_survives("EC_2P1G1", Some(Bug::UncheckedColumn), false));
}

#[test]
fn a_drive_that_hangs_is_given_up() {
    assert!(idle_data_survives("SX", None, true));
}

#[test]
fn a_reader_does_not_notice_that_a_drive_has_just_failed() {
    let mut coded = Coded::within(System::new(0, ENGINES).with_drives(&[Roles::ALL; 2]), 0..3, "SX");
    coded.write(0..12 * MIB, MIB).expect("written");
    for rank in 0..ENGINES {
        coded.system.drive(rank, 0).state().has_failed = true;
        coded.read().expect("another replica answers");
        coded.after(4);
        coded.system.await_healthy();
    }
}

#[test]
fn a_pool_without_copies_is_whole_again_when_its_drive_returns() {
    let mut coded =
        Coded::within(System::with_copies(0, ENGINES, 0).with_drives(&[Roles::ALL; 2]), 0..3, "SX");
    coded.write(0..12 * MIB, MIB).expect("written");
    let system = &coded.system;
    system.drive(1, 0).state().has_failed = true;
    coded.after(10);
    assert!(coded.read().is_err());
    let vpools = system.vpools();
    assert!(
        vpools.iter().any(|vpool| vpool.primary == Some(1) && vpool.state == VpoolState::Healthy),
        "{vpools:?}"
    );
    system.drive(1, 0).state().has_failed = false;
    system.restart(1);
    coded.after(10);
    coded.read().expect("all is there");
}

/// Persistent memory tears at 8 bytes, so a super-block can be neither old nor new. The cuts also hit the start, which writes these.
#[test]
fn acknowledged_writes_survive_tears_of_eight_bytes() {
    let system = System::with_copies(0, 1, 0).with_drives(&[Roles::ALL]);
    system.do_task(|_, service| make(service));
    let (told, node, drive) = (Rc::new(Told::default()), system.sim.add_node(1), system.drive(0, 0));
    let (service, writer) = (Cell::new(Some(system.client(&node.env(0)))), told.clone());
    node.start(move |env| write(env, service.take().expect("one xstream"), 0, writer.clone()));
    let cut_after = |steps: u64| {
        let end = drive.state().steps + steps;
        system.sim.run_until(Duration::from_secs(30), || drive.state().steps >= end).expect("it writes");
        system.cut_power(0, 8);
        system.start_again(0);
    };
    for steps in 1..100 {
        let known = told.values.borrow().len();
        system
            .sim
            .run_until(Duration::from_secs(30), || told.values.borrow().len() > known)
            .expect("it serves");
        cut_after(1 + steps % 4);
        cut_after(steps);
    }
    system.run(Duration::from_secs(8));
    told.longest.take();
    told.ended.set(WRITERS);
    check_all(&system, &told);
}

/// Simulated time for 96 MiB to one engine with 8 targets, whose drives take 50 MB/s each.
fn time_to_write(drives: usize) -> f64 {
    let system = System::with_cores(0, &[8], 0).with_drives(&vec![Roles::ALL; drives]);
    system.do_task(|_, service| make(service));
    // The first clusters of a file cannot come ahead of time. In so short a run, the wait for them would take a tenth.
    system.do_task(async |_, service| {
        array(&service).await.write(EPOCH_NOW, 0, IoBuffer::zeroed(8 * MIB)).await.1.expect("written")
    });
    system.owner.drives(0).iter().for_each(|drive| drive.state().bytes_per_second = 50_000_000);
    system.do_task(async |env, service| {
        let (array, begun) = (&array(&service).await, env.clock().now());
        let write = async |first: u64| {
            for piece in (8 + first..8 + 96).step_by(32) {
                array
                    .write(EPOCH_NOW, piece << 20, IoBuffer::copy_of(&vec![7; MIB]))
                    .await
                    .1
                    .expect("written");
            }
        };
        join_all((0..32).map(&write)).await;
        env.clock().now().since(begun).as_secs_f64()
    })
}

#[test]
fn bandwidth_grows_with_the_drives() {
    let one = time_to_write(1);
    for drives in [2, 4, 8] {
        let share = one / time_to_write(drives) / drives as f64;
        println!("{drives} drives: {share:.2} of linear; one takes {one:.2} s");
        assert!(share >= 0.9);
    }
}

#[test]
fn writers_go_on_while_an_engine_cannot_note_the_loss_of_a_drive() {
    // The last one has no copy of the metadata.
    let mut coded = Coded::within(System::new(0, 8).with_drives(&[Roles::ALL; 2]), 5..8, "SX");
    coded.write(0..6 * MIB, MIB).expect("written");
    coded.system.engines[7].disk().set_failed(true);
    coded.system.drive(7, 0).state().has_failed = true;
    coded.after(5);
    coded.write(6 * MIB..12 * MIB, MIB).expect("other replicas serve");
    coded.system.engines[7].disk().set_failed(false);
    coded.system.await_vpools(|all| all.iter().any(|vpool| vpool.primary == Some(7)));
    coded.read().expect("all is there");
}
