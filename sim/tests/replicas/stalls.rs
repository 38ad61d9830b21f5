//! Disks are full, or fail, for a while. The system names them, and goes on without a restart when they recover.

use daos_dsm::rpc::members::Rebuild;
use daos_sim::columns_on;
use daos_xstream_sim::Disk;

use super::{parity::Coded, *};

impl System {
    fn is_named(&self, text: &str) -> bool {
        let findings = self.do_task(async |_, service| service.findings().await.expect("an answer"));
        findings.iter().any(|finding| finding.is_fault && finding.text.contains(text))
    }

    fn pass(&self, seconds: u64) {
        self.run(Duration::from_secs(seconds));
    }

    /// Writes small and large values to all vpools. Returns the keys that were acknowledged.
    fn try_to_put(&self, keys: Range<u8>) -> Vec<u8> {
        self.do_task(async move |_, service| {
            let (kv, mut stored) = (open(&service).await, Vec::new());
            for key in keys {
                stored.extend(kv.put(EPOCH_NOW, &[key], &value_of(key)).await.ok().map(|_| key));
            }
            stored
        })
    }

    fn assert_stored(&self, keys: &[u8]) {
        let keys = keys.to_vec();
        self.do_task(async move |_, service| {
            let kv = open(&service).await;
            for key in keys {
                let found = kv.get(EPOCH_NOW, &[key]).await.expect("an answer");
                assert!(found.value().is_some_and(|found| *found == *value_of(key)), "key {key} is lost");
            }
        });
    }

    /// Has each primary of an engine begin a checkpoint.
    fn begin_checkpoints(&self, rank: usize) {
        use daos_xstream::{Class, Spawn};
        for target in self.hosted(rank) {
            let vpool = target.vpool(target.pools()[0]).expect("its vpool");
            vpool
                .env()
                .clone()
                .scheduler()
                .spawn(Class::Service, "checkpoint", async move { drop(vpool.checkpoint().await) });
        }
    }
}

fn value_of(key: u8) -> Vec<u8> {
    vec![key; [3000, 20_000][usize::from(key % 2)]]
}

fn set_full(disk: &Disk, is_full: bool) {
    disk.set_capacity(if is_full { disk.used() } else { u64::MAX });
}

/// The disk of the leader has a fault for 20 s.
fn outlasts(seed: u64, copies: u8, set_fault: fn(&Disk, bool), word: &str) {
    let system = System::with_copies(seed, ENGINES, copies);
    system.do_task(|_, service| make(service));
    let (rank, mut stored) = (system.leader(), system.try_to_put(0..30));
    set_fault(&system.engines[rank].disk(), true);
    system.begin_checkpoints(rank);
    stored.extend(system.try_to_put(30..60));
    system.pass(20);
    assert!(system.is_named(&format!("engine {rank}: the disk of its folder {word}")));
    if word == "is full" || copies > 0 {
        system.assert_stored(&stored);
    }
    set_fault(&system.engines[rank].disk(), false);
    system.pass(2);
    assert_eq!(system.try_to_put(60..90).len(), 30);
    stored.extend(60..90);
    system.pass(10);
    assert!(!system.is_named("") && system.is_healthy(), "{:#?}", system.vpools());
    assert!(system.primaries().contains(&Some(rank)), "it stays unfit");
    // Its metadata replica has to vote, and its copies to serve.
    let other = (rank + 1) % ENGINES;
    system.engines[other].kill(Loss::Power);
    system.pass(5);
    assert_ne!(system.leader(), other);
    if copies == 0 {
        system.start_again(other);
    }
    system.assert_stored(&stored);
}

#[test]
fn copies_outlast_a_full_disk() {
    seeds_of(0..2).for_each(|seed| outlasts(seed, 1, set_full, "is full"));
}

#[test]
fn copies_outlast_a_failing_disk() {
    seeds_of(0..2).for_each(|seed| outlasts(seed, 1, Disk::set_failed, "fails"));
}

#[test]
fn a_pool_without_copies_outlasts_both() {
    outlasts(0, 0, set_full, "is full");
    outlasts(0, 0, Disk::set_failed, "fails");
}

#[test]
fn the_only_metadata_replica_leads_again() {
    let system = System::with_copies(0, 1, 0);
    system.do_task(|_, service| make(service));
    let disk = system.engines[0].disk();
    system.do_task(async move |env, service| {
        disk.set_failed(true);
        let repair = async {
            env.clock().sleep_until(env.clock().now() + Duration::from_secs(5)).await;
            disk.set_failed(false);
        };
        daos_xstream::both(open(&service), repair).await;
    });
    assert_eq!(system.try_to_put(0..10).len(), 10);
}

#[test]
fn full_drives_are_named_until_they_have_room() {
    use daos_drives::{Label, Roles};
    use daos_xstream::{Durability, MediaFile};
    const FILLER: &str = "pools/filler/heap";
    let system = System::with_cores(0, &[1], 0);
    let label = Label::new("sim", system.owner.config(0).storage, Uuid::max(), Roles::ALL, 512 << 20);
    system.owner.drives[0].borrow_mut().push(SimDrive::new(&label));
    system.restart(0);
    system.pass(8);
    system.do_task(|_, service| make(service));
    let mut stored = system.try_to_put(0..10);
    let fill = async |env: SimEnv| {
        let new = daos_xstream::OpenOptions { create_new: true, size: 1 << 30, ..Default::default() };
        let (file, mut offset) = (env.media().open(FILLER, new).await.expect("a file"), 0);
        while file.write(offset, IoBuffer::copy_of(&[1; 4096]), Durability::Volatile).await.1.is_ok() {
            offset += 1 << 20;
        }
    };
    system.sim.block_on(&system.engines[0], fill).expect("it ends");
    stored.extend(system.try_to_put(10..240));
    system.begin_checkpoints(0);
    system.pass(3);
    assert!(system.is_named("engine 0: its drives are full"), "{} were stored", stored.len());
    let removed = system.sim.block_on(&system.engines[0], async |env| env.media().remove(FILLER).await);
    removed.expect("it ends").expect("removed");
    system.pass(5);
    assert!(system.try_to_put(240..250).len() == 10 && !system.is_named(""));
    system.assert_stored(&stored);
}

#[test]
fn a_damaged_pool_that_keeps_its_engine_out_is_named() {
    let system = System::without_tables(0, ENGINES);
    system.do_task(|_, service| make(service));
    let disk = system.engines[2].disk();
    let (heap, _) = disk.files().into_iter().find(|(path, _)| path.ends_with("/1/heap")).expect("a heap");
    let flip = || [0, 4096].map(|block| disk.flip_bit(&heap, (block + 40) * 8));
    system.engines[2].kill(Loss::Power);
    flip();
    system.start_again(2);
    system.pass(6);
    assert!(system.is_named("engine 2 stays out because it cannot open pool tank"));
    flip();
    system.pass(2);
    assert!(system.is_healthy() && !system.is_named(""));
}

fn extends(system: &System, ranks: Vec<u32>) -> bool {
    system.do_task(async move |_, service| service.pool_extend(name("tank"), ranks).await.is_ok())
}

#[test]
fn a_failed_extension_leaves_no_shares() {
    let system = System::without_tables(0, ENGINES);
    system.do_task(|_, service| make_on(service, vec![0]));
    let has_share =
        |rank: usize| system.engines[rank].disk().files().iter().any(|(path, _)| path.starts_with("pools/"));
    set_full(&system.engines[2].disk(), true);
    assert!(!extends(&system, vec![1, 2]));
    system.pass(3);
    assert_eq!([0, 1, 2].map(has_share), [true, false, false]);
    assert!(extends(&system, vec![1]));
    system.pass(3);
    assert_eq!([0, 1, 2].map(has_share), [true, true, false]);
}

#[test]
fn replicas_that_cannot_be_removed_hold_up_no_extension() {
    let system = System::with_cores(0, &[1; 4], 1);
    system.make_pool(&[0, 1]);
    system.engines[2].disk().set_failed(true);
    assert!(!extends(&system, vec![2]) && extends(&system, vec![3]));
    system.engines[2].disk().set_failed(false);
    system.await_healthy();
}

/// Its vpools stayed "moving", and its cells waited for the repair delay.
#[test]
fn nothing_waits_for_an_engine_whose_disk_keeps_failing() {
    let coded = Coded::filled(4, 1, "EC_2P1GX", None);
    let (system, failing) = (&coded.system, coded.holder());
    system.engines[failing].disk().set_failed(true);
    system.pass(30);
    assert!(system.is_healthy(), "{:#?}", system.vpools());
    system.wish(Rebuild::Start(name("tank"))).expect("started");
    system.pass(10);
    system.engines[failing].kill(Loss::Power);
    assert_eq!(coded.after(6).may_fail, Some(1));
}

#[test]
fn data_is_copied_while_the_only_place_for_its_cells_is_full() {
    let coded = Coded::filled(4, 1, "EC_2P1G1", None);
    let (system, primary) = (&coded.system, coded.replicas()[0]);
    let columns = |rank: &usize| columns_on(&system.engines[*rank]).count();
    let full = (0..4).filter(|rank| *rank != primary).min_by_key(columns).expect("an engine");
    let lost = (0..4).filter(|rank| ![primary, full].contains(rank)).max_by_key(columns).expect("an engine");
    set_full(&system.engines[full].disk(), true);
    system.engines[lost].kill(Loss::Power);
    system.pass(6);
    system.wish(Rebuild::Start(name("tank"))).expect("started");
    let cells = coded.after(30);
    assert!(cells.degraded_bytes == 0 && cells.bytes < 4 << 20, "{cells:?}");
    coded.read().expect("read");
    set_full(&system.engines[full].disk(), false);
    assert_eq!(coded.after(25).bytes, 4 << 20);
}

#[test]
fn cells_go_home_when_their_engine_has_room_again() {
    let coded = Coded::filled(4, 1, "EC_2P1G1", None);
    let (system, home) = (&coded.system, coded.holder());
    let (engine, before) = (&system.engines[home], columns_on(&system.engines[home]).count());
    system.drain(home);
    system.pass(3);
    set_full(&engine.disk(), true);
    system.wish(Rebuild::Reintegrate(vec![home as u32])).expect("wished");
    system.pass(18);
    set_full(&engine.disk(), false);
    system.pass(25);
    assert_eq!(columns_on(engine).count(), before);
}
