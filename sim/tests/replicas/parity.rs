//! Large arrays lie in cells. Engines, disks and cells are lost.

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        cells::{CellState, HoldersAsked},
        control::History,
        members::{Drain, MemberEntry, Rebuild},
        redundancy::PoolProperty,
    },
};
use daos_dsm_control::ask_for_holders;
use daos_dsm_target::Host;
use daos_dsr::class::class_by_name;
use daos_sim::columns_on;
use daos_types::{Epoch, EpochRange};

use super::*;

pub const MIB: usize = 1 << 20;

/// A system with one array, and what that has to hold.
pub struct Coded {
    pub system: System,
    object: ObjectId,
    bytes: Vec<u8>,
}

impl Coded {
    pub fn new(seed: u64, engines: usize, copies: u8, class: &str) -> Self {
        Self::on(seed, engines, 0..engines as u32, copies, class)
    }

    /// The same with a pool on some of the engines.
    fn on(seed: u64, engines: usize, ranks: Range<u32>, copies: u8, class: &str) -> Self {
        let scrub = ScrubConfig { period: Duration::from_secs(10), ..ScrubConfig::default() };
        Self::within(System::scrubbed(seed, engines, copies, scrub), ranks, class)
    }

    pub fn within(system: System, ranks: Range<u32>, class: &str) -> Self {
        system.do_task(async move |_, service| {
            let spec = PoolSpec {
                label: "tank".parse().ok(),
                bytes: ranks.len() as u64 * (40 << 20),
                ranks: ranks.collect(),
                ..PoolSpec::default()
            };
            service.pool_create(&spec).await.expect("a pool");
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            let properties = ContainerProperties { history: History::None, ..ContainerProperties::default() };
            pool.container_create("box".parse().ok(), properties, None).await.expect("a container");
        });
        let class = class_by_name(class).expect("a class");
        let object = ObjectId::new(ObjectType::Array, KeyOrder::Hashed, KeyOrder::Hashed, class, (0, 0, 1));
        Self { system, object, bytes: Vec::new() }
    }

    /// The same with 4 MiB in it.
    pub fn filled(engines: usize, copies: u8, class: &str, bug: Option<Bug>) -> Self {
        Self::new(0, engines, copies, class).fill(bug)
    }

    fn fill(mut self, bug: Option<Bug>) -> Self {
        bug.into_iter().for_each(|bug| self.system.sim.plant(bug));
        self.write(0..4 * MIB, MIB).expect("written");
        assert_eq!(self.after(2).bytes, 4 << 20, "full rows are encoded at once");
        self
    }

    fn with_array<T: 'static>(&self, work: impl AsyncFnOnce(Array<Container<SimEnv>>) -> T + 'static) -> T {
        let object = self.object;
        self.system.do_task(async move |_, service| {
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            let handle = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
            let done = work(Array::open(&Container::new(&handle), object).expect("an array")).await;
            handle.close().await.expect("closed");
            done
        })
    }

    /// Writes new bytes, so many in each call.
    pub fn write(&mut self, range: Range<usize>, piece: usize) -> Result<(), DsrError> {
        let (seed, start) = (self.system.sim.choose(1 << 20) as usize, range.start);
        let data: Vec<u8> = range.clone().map(|at| ((at + seed) * at / 999) as u8).collect();
        let data = self.with_array(async move |array| {
            for (bytes, at) in data.chunks(piece).zip((start as u64..).step_by(piece)) {
                array.write(EPOCH_NOW, at, IoBuffer::copy_of(bytes)).await.1?;
            }
            Ok::<_, DsrError>(data)
        })?;
        self.bytes.resize(self.bytes.len().max(range.end), 0);
        self.bytes[range].copy_from_slice(&data);
        Ok(())
    }

    /// Reads all of it, and a small odd part. Wrong bytes are never an answer.
    pub fn read(&self) -> Result<(), DsrError> {
        let at = self.system.sim.choose(self.bytes.len() as u64 - 20_000) as usize;
        for Range { start, end } in [0..self.bytes.len(), at..at + 20_000] {
            let (found, read) = self.with_array(async move |array| {
                array.read(EPOCH_NOW, start as u64, IoBuffer::zeroed(end - start)).await
            });
            read?;
            assert!(found.as_slice() == &self.bytes[start..end], "what was read is not what was written");
        }
        Ok(())
    }

    /// What an administrator hears after so many seconds.
    pub fn after(&self, seconds: u64) -> CellState {
        self.system.run(Duration::from_secs(seconds));
        CellState::of_all(self.system.members().iter().map(|member| member.cells))
    }

    pub fn lose_disk(&self, rank: usize) {
        self.system.engines[rank].kill(Loss::Power);
        assert_eq!(self.system.give_up(rank), 0);
        self.system.replace_disks(&[rank]);
    }

    /// All engines lose their power, and so many get it back.
    pub fn lose_power(&self, returning: usize) {
        self.system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
        for (rank, engine) in self.system.engines[..returning].iter().enumerate() {
            engine.restart();
            self.system.machines.start(rank);
        }
    }

    /// The engine with the most columns, of those that run.
    pub fn holder(&self) -> usize {
        let engines = self.system.engines.iter().enumerate().filter(|(_, engine)| engine.is_alive());
        engines.max_by_key(|(_, engine)| columns_on(engine).count()).expect("one runs").0
    }

    /// How many columns each engine has.
    fn counts(&self) -> Vec<usize> {
        self.system.engines.iter().map(|engine| columns_on(engine).count()).collect()
    }

    fn columns(&self) -> usize {
        self.counts().iter().sum()
    }

    /// Holds the stores of all primaries against their format. Returns their bytes on the far tier.
    fn verify(&self) -> u64 {
        let verify = |rank: usize| {
            let targets = self.system.hosted(rank);
            let verified = self.system.sim.block_on(&self.system.engines[rank], async move |_| {
                let mut bytes = 0;
                for target in targets {
                    let vpool = target.vpool(target.pools()[0]).expect("the pool");
                    let report = vpool.verify().await.expect("a report");
                    assert!(report.is_sound(), "{:?}", report.faults);
                    bytes += report.far_bytes;
                }
                bytes
            });
            verified.expect("it ends")
        };
        (0..self.system.engines.len()).map(verify).sum()
    }

    /// The engines that have replicas of an array with one shard. The primary comes first.
    pub fn replicas(&self) -> Vec<usize> {
        let has_cells = |member: &MemberEntry| member.cells.is_some_and(|cells| cells.bytes > 0);
        let primary = self.system.members().iter().position(has_cells).expect("an engine has counted them");
        let path = self.paths().pop().expect("a column");
        let is_owner = |id: TargetId| path.contains(&format!("/{}.{}/", id.rank, id.index));
        let owner = self.system.hosted(primary).into_iter().find(|target| is_owner(target.id()));
        let (vpool, _) = owner.and_then(|target| target.term()).expect("its primary");
        let replicas = self.system.vpools().swap_remove(vpool.ordinal as usize).replicas;
        let others = replicas.into_iter().map(|rank| rank as usize).filter(|rank| *rank != primary);
        [primary].into_iter().chain(others).collect()
    }

    /// An engine that has columns of an array with one shard, and no replica of it.
    fn mere_holder(&self) -> usize {
        let (replicas, counts) = (self.replicas(), self.counts());
        (0..counts.len()).find(|rank| counts[*rank] > 0 && !replicas.contains(rank)).expect("there is one")
    }

    /// Those of all columns.
    fn paths(&self) -> Vec<String> {
        self.system.engines.iter().flat_map(columns_on).collect()
    }

    fn extend(&self, ranks: Vec<u32>) {
        self.system
            .do_task(async |_, service| service.pool_extend(name("tank"), ranks).await)
            .expect("grown");
    }

    fn set_rd_fac(&self, rd_fac: u8) {
        let change = PoolProperty::RdFac(rd_fac);
        let set = async move |_, service: Service<SimEnv>| {
            service.pool_set_property(name("tank"), change, true).await
        };
        self.system.do_task(set).expect("changed");
    }
}

#[test]
fn a_file_of_small_appends_gets_parity() {
    let mut coded = Coded::new(0, 3, 1, "EC_2P1GX");
    coded.write(0..4 * MIB, 2000).expect("written");
    let encoded = coded.after(30).bytes;
    assert!(encoded > 3 << 20, "only {encoded} bytes are encoded");
    coded.lose_disk(2);
    coded.read().expect("read");
}

/// Staged cells did not count against the pool before their update. So each of them found the same last room.
#[test]
fn staged_cells_do_not_overfill_a_pool() {
    let [by_cell, staged] = [MIB, 32 * MIB].map(|piece| {
        Coded::new(0, 3, 1, "EC_2P1GX").with_array(async move |array| {
            let mut end = 0;
            loop {
                let data = IoBuffer::copy_of(&vec![7; piece]);
                let (_, written, result) = array.write_in_order(EPOCH_NOW, end as u64, data).await;
                end += written;
                if result.is_err() {
                    return end;
                }
            }
        })
    });
    assert!(by_cell > 32 * MIB && staged.abs_diff(by_cell) <= MIB, "{staged} bytes, against {by_cell}");
}

#[test]
fn small_writes_become_parity_and_all_room_comes_back() {
    let mut coded = Coded::new(0, 3, 1, "EC_2P1GX");
    coded.write(0..MIB / 2, 50_000).expect("written");
    assert_eq!(coded.after(6).bytes, 0, "a small array stays copied");
    coded.write(MIB / 2..4 * MIB, 40 << 10).expect("written");
    // The first attempt meets an aggregation.
    let cells = coded.after(10);
    assert!((6 << 20..(4 << 20) * 16 / 10).contains(&cells.cell_bytes), "{cells:?}");
    coded.write(MIB / 3..3 * MIB + 77, 300_001).expect("written");
    let cells = coded.after(15);
    assert!(cells.cell_bytes < 7 << 20 && coded.verify() > 0, "{cells:?}");
    coded.read().expect("read");
    coded.with_array(async |array| array.punch(EPOCH_NOW).await).expect("removed");
    assert_eq!((coded.after(15).bytes, coded.columns(), coded.verify()), (0, 0, 0));
    coded.write(0..MIB, MIB).expect("written");
    assert_eq!(coded.columns(), 3);
    coded
        .system
        .do_task(async |_, service| service.pool_destroy(name("tank"), true).await)
        .expect("destroyed");
    assert_eq!((coded.after(12).bytes, coded.columns()), (0, 0));
}

#[test]
fn a_pool_takes_a_third_more_than_with_copies() {
    let [copied, encoded] = ["RP_2G1", "EC_2P1G1"].map(|class| {
        let mut coded = Coded::new(0, 3, 1, class);
        let count = (0..100).take_while(|at| coded.write(at * MIB..(at + 1) * MIB, MIB).is_ok()).count();
        coded.read().expect("read");
        count
    });
    assert!(encoded.abs_diff(copied * 4 / 3) <= 1, "{encoded} MiB instead of {copied}");
}

#[test]
fn cells_are_on_media_when_a_write_returns() {
    let survives = |bug| {
        let coded = Coded::filled(3, 1, "EC_2P1GX", bug);
        coded.lose_power(3);
        coded.read().is_ok()
    };
    assert!(survives(None) && !survives(Some(Bug::ForgottenCells)));
}

#[test]
fn one_disk_after_the_other_may_be_lost() {
    let survives = |bug| {
        let coded = Coded::filled(3, 1, "EC_2P1GX", bug);
        for rank in 0..3 {
            coded.lose_disk(rank);
            coded.after(12);
        }
        coded.read().is_ok()
    };
    assert!(survives(None) && !survives(Some(Bug::ForgottenColumn)));
}

#[test]
fn the_scrubber_mends_cells_that_nobody_reads() {
    let survives = |bug| {
        let coded = Coded::filled(3, 1, "EC_2P1GX", bug);
        assert!(damage(&coded.system, &coded.system.engines[..1], "cells/", "") > 20);
        coded.after(12);
        coded.lose_disk(2);
        coded.read().is_ok()
    };
    assert!(survives(None) && !survives(Some(Bug::ForgottenMending)));
}

#[test]
fn two_cells_of_parity_make_up_for_two_engines() {
    let mut coded = Coded::filled(6, 2, "EC_4P2GX", None);
    assert_eq!(coded.after(0).may_fail, Some(2));
    [0, 3].into_iter().for_each(|rank| coded.system.engines[rank].kill(Loss::Power));
    coded.write(4 * MIB..5 * MIB, MIB).expect("written");
    coded.read().expect("read");
    let cells = coded.after(3);
    assert_eq!((cells.may_fail, cells.bytes), (Some(0), 4 << 20), "new data is copied meanwhile");
    for rank in [0, 3] {
        coded.system.engines[rank].restart();
        coded.system.machines.start(rank);
    }
    let cells = coded.after(15);
    assert_eq!((cells.may_fail, cells.bytes, cells.repaired_bytes), (Some(2), 5 << 20, 0));
}

#[test]
fn cells_of_an_engine_that_stays_away_are_made_elsewhere() {
    let coded = Coded::filled(5, 1, "EC_2P1GX", None);
    coded.system.engines[coded.holder()].kill(Loss::Power);
    assert_eq!(coded.after(20).may_fail, Some(0), "it is awaited");
    coded.system.wish(Rebuild::Start(name("tank"))).expect("started");
    assert_eq!(coded.after(8).may_fail, Some(1));
    coded.system.engines[coded.holder()].kill(Loss::Power);
    coded.read().expect("read");
}

/// With three engines two are left, and the array has to be copied again.
#[test]
fn a_drained_engine_has_no_cells_that_anybody_needs() {
    for (engines, bytes) in [(4, 4 << 20), (3, 0)] {
        let coded = Coded::filled(engines, 1, "EC_2P1GX", None);
        let drained = coded.holder();
        coded.system.drain(drained);
        coded.system.engines[drained].kill(Loss::Power);
        let cells = coded.after(8);
        assert_eq!((cells.bytes, cells.degraded_bytes, cells.lacks_engines), (bytes, 0, bytes == 0));
        coded.read().expect("read");
    }
}

/// A reader has found an extent. Then that is removed and aggregated away, before he loads it.
#[test]
fn cells_stay_for_who_is_about_to_read_them() {
    let survives = |bug| {
        let coded = Coded::filled(3, 1, "EC_2P1GX", bug);
        let (system, object) = (&coded.system, coded.object);
        let extent_on = |rank: usize| {
            system.hosted(rank).into_iter().find_map(|target| {
                let vpool = target.vpool(target.pools()[0]).expect("the pool");
                let extents_in =
                    |uuid| vpool.container_open(uuid)?.movable(object, &mut Default::default(), 1, |_| true);
                let found =
                    vpool.containers().expect("a list").into_iter().flat_map(extents_in).flatten().next()?;
                Some((&system.engines[rank], vpool, found))
            })
        };
        let (sim, (engine, vpool, found)) = (&system.sim, (0..3).find_map(extent_on).expect("an extent"));
        coded.with_array(async |array| array.punch(EPOCH_NOW).await).expect("removed");
        assert_eq!(coded.after(15).bytes, 0);
        sim.block_on(engine, async move |_| vpool.load(&found.bytes).await.is_ok()).expect("it ends")
    };
    assert!(survives(None) && !survives(Some(Bug::HastyRelease)));
}

#[test]
fn a_class_with_too_little_parity_is_named_while_it_is_so() {
    let coded = Coded::filled(3, 1, "EC_2P1GX", None);
    for (rd_fac, count) in [(1, 0), (2, 1), (1, 0)] {
        coded.set_rd_fac(rd_fac);
        coded.after(3);
        let findings = coded.system.do_task(async |_, service| service.findings().await).expect("an answer");
        assert_eq!(findings.len(), count, "{findings:?}");
        assert!(findings.iter().all(|finding| finding.text.contains("EC_2P1, which has too little parity")));
    }
}

/// The class survives one loss, and the copies two. Whoever gives up the second disk hears what that costs, and readers do not wait.
#[test]
fn a_loss_beyond_parity_is_told() {
    let coded = Coded::filled(5, 2, "EC_4P1GX", None);
    [3, 4].into_iter().for_each(|rank| coded.system.engines[rank].kill(Loss::Power));
    assert_eq!([3, 4].map(|rank| coded.system.give_up(rank)), [0, 1]);
    assert_eq!(coded.after(2).unreadable_bytes, 4 << 20);
    coded.lose_power(3);
    coded.after(8);
    assert_eq!([3, 4].map(|rank| coded.system.give_up(rank)), [0, 1], "the next leader says the same");
    assert!(
        matches!(coded.read(), Err(DsrError::Target { status, .. }) if Status(status) == Status::MEDIA_FAILED)
    );
}

#[test]
fn columns_whose_files_are_gone_are_made_anew() {
    let coded = Coded::filled(3, 1, "EC_2P1GX", None);
    let removed =
        coded.system.sim.block_on(&coded.system.engines[0], async |env| env.media().remove("cells").await);
    removed.expect("it ends").expect("removed");
    assert_eq!(coded.after(20).repaired_bytes, 4 << 20);
    coded.lose_disk(2);
    coded.read().expect("read");
}

#[test]
fn an_empty_disk_gets_what_the_lost_one_had() {
    let coded = Coded::filled(5, 1, "EC_2P1GX", None);
    let before = coded.counts();
    coded.lose_disk(coded.holder());
    assert_eq!((coded.after(12).may_fail, coded.counts()), (Some(1), before));
}

#[test]
fn an_engine_that_is_reintegrated_gets_its_cells_back() {
    let are_back = |bug| {
        let coded = Coded::filled(5, 1, "EC_2P1GX", bug);
        let (before, drained) = (coded.counts(), coded.holder());
        coded.system.drain(drained);
        coded.after(3);
        assert_eq!(coded.counts()[drained], 0);
        coded.system.wish(Rebuild::Reintegrate(vec![drained as u32])).expect("wished");
        let is_back = coded.after(12).degraded_bytes == 0 && coded.counts() == before;
        coded.lose_disk((drained + 1) % 5);
        coded.read().expect("read");
        is_back
    };
    assert!(are_back(None) && !are_back(Some(Bug::ForgottenHome)));
}

/// Primaries know the way home after a loss of all power, too.
#[test]
fn cells_that_were_made_elsewhere_go_home() {
    let coded = Coded::filled(5, 1, "EC_2P1GX", None);
    let (before, away) = (coded.counts(), coded.holder());
    coded.system.engines[away].kill(Loss::Power);
    coded.after(8);
    coded.system.wish(Rebuild::Start(name("tank"))).expect("started");
    assert_eq!(coded.after(8).may_fail, Some(1));
    coded.lose_power(5);
    assert_eq!((coded.after(25).may_fail, coded.counts()), (Some(1), before));
    coded.read().expect("read");
}

#[test]
fn an_array_is_copied_up_to_its_own_threshold() {
    let mut coded = Coded::new(0, 3, 1, "EC_2P1G1");
    coded.object = coded.object.with_threshold("4MiB".parse().expect("a threshold"));
    coded.write(0..3 * MIB, MIB).expect("written");
    assert_eq!(coded.after(6).bytes, 0);
    coded.write(3 * MIB..5 * MIB, MIB).expect("written");
    assert_eq!(coded.after(8).bytes, 5 << 20, "what was copied follows");
    coded.read().expect("read");
    (coded.object, coded.bytes) =
        (coded.object.with_threshold("64KiB".parse().expect("a threshold")), Vec::new());
    coded.write(0..MIB / 8, MIB).expect("written");
    assert_eq!(coded.after(2).bytes, (5 << 20) + (128 << 10));
}

/// The widest code, with as many engines gone as it has parity.
#[test]
fn sixteen_cells_of_data_survive_three_losses() {
    let coded = Coded::filled(19, 3, "EC_16P3G1", None);
    let cells = coded.after(0);
    assert_eq!((cells.may_fail, cells.cell_bytes), (Some(3), (4 << 20) / 16 * 19));
    [5, 11, 17].into_iter().for_each(|rank| coded.system.engines[rank].kill(Loss::Power));
    coded.read().expect("read");
    assert_eq!(coded.after(3).may_fail, Some(0));
}

/// The disk of an engine fails, and the engine runs on. Its cells counted as healthy for ever.
#[test]
fn cells_leave_an_engine_whose_disk_keeps_failing() {
    let may_fail = |bug| {
        // These engines have no metadata.
        let coded = Coded::on(0, 11, 7..11, 1, "EC_2P1GX").fill(bug);
        let (system, failing) = (&coded.system, coded.holder());
        system.engines[failing].disk().set_failed(true);
        system.set_repair_delay(Some(10)).expect("it is set");
        coded.after(48);
        let is_leaving = |env: SimEnv| async move {
            let asked =
                HoldersAsked { rank: 0, life: Host::of(&env).await.life(), ..HoldersAsked::default() };
            ask_for_holders(&env, &asked).await.expect("a list").holders[failing].is_leaving
        };
        let is_leaving = system.sim.block_on(&system.engines[0], is_leaving).expect("it ends");
        system.engines[failing].kill(Loss::Power);
        coded.read().expect("read");
        (is_leaving, coded.after(5).may_fail)
    };
    assert_eq!(may_fail(None), (true, Some(1)));
    assert!(!may_fail(Some(Bug::EndlessWait)).0, "nobody notices the canary");
}

/// Schedule 48: a vpool moves, and its cells stay where they are, under its name.
#[test]
fn a_vpool_that_has_moved_finds_its_cells() {
    let mut coded = Coded::filled(5, 1, "EC_2P1G1", None);
    let (paths, primary) = (coded.paths(), coded.replicas()[0]);
    coded.system.stop_in_order(primary);
    coded.read().expect("read");
    coded.write(4 * MIB..5 * MIB, MIB).expect("written");
    coded.system.start_again(primary);
    let cells = coded.after(15);
    assert_eq!((cells.bytes, cells.may_fail, cells.repaired_bytes), (5 << 20, Some(1), 0));
    assert!(paths.iter().all(|path| coded.paths().contains(path)));
    coded.read().expect("read");
}

/// Both engines of a vpool fail as the drain of one of its holders begins. Returns those two, and the holder.
fn drain_without_a_vpool(bug: Option<Bug>) -> (Coded, Vec<usize>, usize) {
    let coded = Coded::filled(7, 1, "EC_2P1G1", bug);
    let (replicas, holder) = (coded.replicas(), coded.mere_holder());
    coded.system.wish(Rebuild::Drain(vec![holder as u32])).expect("it may go");
    replicas.iter().for_each(|rank| coded.system.engines[*rank].kill(Loss::Power));
    coded.after(8);
    coded.system.wish(Rebuild::Start(name("tank"))).expect("started");
    coded.after(20);
    assert!(coded.counts()[holder] > 0, "nobody has moved its cells");
    (coded, replicas, holder)
}

/// Schedule 48: the engines that are there all say that they need nothing of the holder.
#[test]
fn no_engine_is_spared_by_counts_that_miss_a_vpool() {
    let is_spared = |bug| {
        let (coded, _, holder) = drain_without_a_vpool(bug);
        let is_drained = matches!(coded.system.members()[holder].drain, Some(Drain::Done { .. }));
        let may_stop = coded.system.order_stop(&[holder], false).is_ok();
        coded.system.engines[holder].kill(Loss::Power);
        [is_drained, may_stop, coded.system.give_up(holder) == 0]
    };
    assert_eq!([None, Some(Bug::UncountedVpool)].map(is_spared), [[false; 3], [true; 3]]);
}

#[test]
fn a_drain_ends_when_the_missing_vpool_has_moved_its_cells() {
    let (coded, replicas, holder) = drain_without_a_vpool(None);
    replicas.iter().for_each(|rank| coded.system.start_again(*rank));
    coded.after(5);
    coded.system.drain(holder);
    coded.system.engines[holder].kill(Loss::Power);
    assert_eq!(coded.after(8).may_fail, Some(1));
    coded.read().expect("read");
}

#[test]
fn a_pool_with_too_few_engines_copies_until_it_grows() {
    let mut coded = Coded::on(0, 5, 0..2, 1, "EC_2P1GX");
    coded.write(0..4 * MIB, MIB).expect("written");
    assert_eq!((coded.after(8).lacks_engines, coded.columns()), (true, 0));
    coded.extend(vec![2]);
    let cells = coded.after(20);
    assert_eq!((cells.bytes, cells.lacks_engines, &coded.counts()[3..]), (4 << 20, false, &[0, 0][..]));
    coded.read().expect("read");
}

#[test]
fn a_removed_array_no_longer_counts_as_copied() {
    let mut coded = Coded::on(0, 3, 0..2, 1, "EC_2P1GX");
    coded.write(0..4 * MIB, MIB).expect("written");
    assert!(coded.after(8).lacks_engines);
    coded.with_array(async |array| array.punch(EPOCH_NOW).await).expect("removed");
    assert!(!coded.after(18).lacks_engines);
}

/// The cells of an upgraded pool may lie on other engines from the start.
#[test]
fn cells_lie_outside_of_their_pool_only_while_it_has_too_few_engines() {
    let coded = Coded::on(0, 6, 0..3, 1, "EC_2P1G1").fill(None);
    let each = coded.counts()[0];
    assert_eq!(coded.counts(), [each, each, each, 0, 0, 0]);
    coded.system.drain(2);
    assert_eq!((coded.after(3).may_fail, coded.counts()[3..].iter().sum()), (Some(1), each));
    let new = (3..6).find(|rank| coded.counts()[*rank] == 0).expect("one has nothing");
    coded.extend(vec![new as u32]);
    let cells = coded.after(15);
    assert_eq!((cells.degraded_bytes, coded.counts()[new], coded.columns()), (0, each, 3 * each));
    coded.lose_disk(0);
    coded.read().expect("read");
}

/// A stop paused all pools on the same engines, and a start resumed them all.
#[test]
fn a_stop_and_a_start_concern_one_pool() {
    let coded = Coded::filled(4, 1, "EC_2P1GX", None);
    coded.system.do_task(async |_, service| {
        let spec = PoolSpec { label: "other".parse().ok(), bytes: 160 << 20, ..PoolSpec::default() };
        service.pool_create(&spec).await.expect("a pool");
    });
    let stopped_after = |wish| {
        coded.system.wish(wish).expect("taken");
        ["tank", "other"].map(|pool| {
            let properties =
                coded.system.do_task(async move |_, service| service.pool_properties(name(pool)).await);
            properties.expect("a pool").is_rebuild_stopped
        })
    };
    assert_eq!(stopped_after(Rebuild::Stop(name("other"))), [false, true]);
    assert_eq!(stopped_after(Rebuild::Stop(name("tank"))), [true, true]);
    coded.lose_disk(coded.holder());
    assert!(coded.after(8).degraded_bytes > 0);
    assert_eq!(stopped_after(Rebuild::Start(name("tank"))), [false, true]);
    let cells = coded.after(12);
    assert_eq!((cells.bytes, cells.degraded_bytes), (4 << 20, 0));
}

#[test]
fn columns_spread_to_new_engines_unless_that_is_stopped() {
    let mut coded = Coded::on(0, 6, 0..3, 1, "EC_2P1GX");
    coded.write(0..32 * MIB, MIB).expect("written");
    let all = coded.columns();
    coded.system.wish(Rebuild::Stop(name("tank"))).expect("stopped");
    coded.after(1);
    coded.extend(vec![3, 4, 5]);
    coded.after(10);
    assert_eq!(coded.counts()[3..], [0; 3]);
    coded.system.wish(Rebuild::Start(name("tank"))).expect("started");
    let (cells, counts) = (coded.after(40), coded.counts());
    assert_eq!((cells.degraded_bytes, cells.may_fail, coded.columns()), (0, Some(1), all));
    assert!((all / 4..all * 3 / 4).contains(&counts[3..].iter().sum()), "{counts:?}");
    coded.read().expect("read");
}

#[test]
fn a_pool_without_copies_keeps_its_cells_and_makes_no_new_ones() {
    let mut coded = Coded::filled(4, 1, "EC_2P1G1", None);
    coded.set_rd_fac(0);
    coded.after(8);
    coded.write(4 * MIB..6 * MIB, MIB).expect("written");
    coded.system.drain(coded.mere_holder());
    let cells = coded.after(8);
    assert_eq!((cells.bytes, cells.degraded_bytes, cells.lacks_engines), (4 << 20, 0, false));
    coded.set_rd_fac(1);
    assert_eq!(coded.after(15).bytes, 6 << 20);
    coded.read().expect("read");
}

/// Two epochs are committed, and a third is discarded. Each has rows of its own.
#[test]
fn old_epochs_of_a_transactional_container_survive_a_lost_disk() {
    let coded = Coded::new(0, 3, 1, "EC_2P1GX");
    let object = coded.object;
    let open = async move |service: Service<SimEnv>| {
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        if pool.list_containers().await.expect("a list").len() == 1 {
            let made =
                pool.container_create("epochs".parse().ok(), ContainerProperties::transactional(), None);
            made.await.expect("a container");
        }
        let handle = pool.container_open(name("epochs"), OpenOptions::WRITE).await.expect("opened");
        (Array::open(&Container::new(&handle), object).expect("an array"), handle)
    };
    coded.system.do_task(async move |_, service| {
        let (array, handle) = open(service).await;
        handle.hold(Epoch(1)).await.expect("held");
        for epoch in [1, 2, 3].map(Epoch) {
            array.write(epoch, 0, IoBuffer::copy_of(&vec![epoch.0 as u8; 2 * MIB])).await.1.expect("written");
            handle.flush(epoch).await.expect("flushed");
        }
        handle.discard(EpochRange { low: Epoch(3), high: Epoch(3) }).await.expect("discarded");
        handle.commit(Epoch(2)).await.expect("committed");
        handle.close().await.expect("closed");
    });
    assert_eq!(coded.after(3).bytes, 4 << 20);
    coded.lose_disk(coded.holder());
    coded.system.do_task(async move |_, service| {
        let (array, _handle) = open(service).await;
        for (epoch, byte) in [(1, 1), (2, 2), (3, 2)] {
            let (found, read) = array.read(Epoch(epoch), 0, IoBuffer::zeroed(2 * MIB)).await;
            assert!(read.is_ok() && found.as_slice().iter().all(|found| *found == byte), "epoch {epoch}");
        }
    });
}

/// All power fails when an empty disk has two thirds of its columns. Each vpool makes one of those again at most.
#[test]
fn a_repair_goes_on_where_it_was() {
    let mut coded = Coded::filled(3, 1, "EC_2P1GX", None);
    coded.write(4 * MIB..32 * MIB, MIB).expect("written");
    let columns = || columns_on(&coded.system.engines[2]).collect::<Vec<_>>();
    let all = columns().len();
    coded.lose_disk(2);
    let is_far = || columns().len() > all * 2 / 3;
    coded.system.sim.run_until(Duration::from_secs(20), is_far).expect("it is being repaired");
    let made = columns();
    coded.lose_power(3);
    // A half-made column stays for as long as the leader tries to read half-made replicas.
    assert_eq!((coded.after(40).may_fail, columns().len()), (Some(1), all));
    let again = made.iter().filter(|path| !columns().contains(path)).count();
    let targets = 3 * CORES as usize;
    assert!(
        again <= targets && made.len() > targets && made.len() < all,
        "{again} of {} of {all}",
        made.len()
    );
    coded.read().expect("read");
}

/// Cells travelled without a checksum. A holder stored the damage, so the row had lost its redundancy from the start.
#[test]
fn cells_that_are_damaged_in_transit_are_sent_again() {
    let is_stored_intact = |bug| {
        let mut coded = Coded::filled(3, 1, "EC_2P1G1", bug);
        let (replicas, holder) = (coded.replicas(), coded.system.engines[coded.mere_holder()].clone());
        holder.damage_transfers(3);
        coded.write(4 * MIB..8 * MIB, MIB).expect("written");
        assert_eq!(holder.damage_transfers(0), 0);
        coded.system.engines[replicas[1]].kill(Loss::Power);
        coded.after(5);
        // No parity is left to make up for cells that arrive damaged at a reader.
        coded.system.engines[replicas[0]].damage_transfers(2);
        coded.read().is_ok()
    };
    assert!(is_stored_intact(None));
    assert!(!is_stored_intact(Some(Bug::UncheckedTransfer)), "the check sees nothing");
}

/// The primary loaded 256 KiB at a time, and asked each holder four times for each MiB.
#[test]
fn a_read_asks_each_holder_once_for_each_mib() {
    let coded = Coded::filled(6, 2, "EC_4P2G1", None);
    let engines = coded.system.engines.clone();
    let requests = move || -> u64 {
        let endpoints =
            engines.iter().flat_map(|engine| (0..CORES).map(|core| Endpoint::of(&engine.env(core))));
        endpoints.flatten().map(|endpoint| endpoint.counters().requests.get()).sum()
    };
    let fewest = coded.with_array(async move |array| {
        // Heartbeats add to some counts.
        let mut fewest = u64::MAX;
        for _ in 0..5 {
            let before = requests();
            array.read(EPOCH_NOW, 0, IoBuffer::zeroed(4 * MIB)).await.1.expect("read");
            fewest = fewest.min(requests() - before);
        }
        fewest
    });
    // The client's fetch, and one request for each cell of a row that the primary does not hold itself.
    assert!((1 + 4 * 3..=1 + 4 * 4).contains(&fewest), "{fewest} requests");
}
