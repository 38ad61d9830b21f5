//! The scrubber of a target: what it finds, how fast it goes, and whom it lets go first.

use std::time::Duration;

use crate::common::{Client, Cluster, POOL_BYTES, at, kv, label, name};
use daos_dsm::{
    client::{OpenOptions, PoolSpec},
    rpc::object::{Outcome, ReadRecord, UpdateRecord},
};
use daos_dsm_control::ServiceConfig;
use daos_dsm_target::{Host, ScrubConfig, ScrubUsage};
use daos_types::Epoch;
use daos_vos::ScrubRate;
use daos_xstream::{Bug, Clock, Env, WallTime};
use daos_xstream_sim::{Config, Disk, Loss, SimEnv, Simulation, seeds_of};

const TARGETS: u32 = 2;
const VALUES: u32 = 24;
const VALUE_BYTES: usize = 64 << 10;
/// A pass over the values of one target takes about three seconds.
const RATE: u64 = VALUE_BYTES as u64 * VALUES as u64 / 3;
const PERIOD: Duration = Duration::from_secs(3600);

fn cluster(seed: u64, bytes_per_second: u64) -> Cluster {
    let sim = Simulation::new(seed, Config::default());
    let engine = sim.add_node(TARGETS);
    let scrub = ScrubConfig { period: PERIOD, rate: ScrubRate { bytes_per_second } };
    let config =
        ServiceConfig { grace: Duration::from_secs(5), scrub: Some(scrub), ..ServiceConfig::default() };
    let cluster = Cluster { sim, engine, config };
    cluster.start();
    cluster
}

/// Writes values that lie on the block tier to both targets, and commits them.
async fn fill(client: &Client) -> Epoch {
    client.make().await;
    let handle = client.open(OpenOptions::NO_TRANSACTION).await;
    let epoch = handle.held();
    for number in 0..VALUES * TARGETS {
        let value = vec![number as u8; VALUE_BYTES];
        let record = [UpdateRecord::Value { key: &number.to_le_bytes(), value: &value }];
        let place = at(number % TARGETS, kv(1));
        handle.objects().update(place, epoch, 0, b"", &record).await.expect("written");
    }
    handle.flush(epoch).await.expect("flushed");
    handle.commit(epoch).await.expect("committed");
    epoch
}

fn scrubbed(cluster: &Cluster, target: u32) -> ScrubUsage {
    let target = cluster.engine.env(target).locals().get::<Host<SimEnv>>();
    target.map(|target| target.usage().scrub).unwrap_or_default()
}

/// The file of the second target's block tier.
fn blocks_of(cluster: &Cluster) -> String {
    let mut paths = cluster.engine.disk().files().into_iter().map(|(path, _)| path);
    paths.find(|path| path.ends_with("/1/blocks")).expect("a block tier")
}

/// Where a value with an odd number begins in that file.
fn place_of(cluster: &Cluster, number: u32) -> u64 {
    let (disk, blocks) = (cluster.engine.disk(), blocks_of(cluster));
    let is_it = |at: &u64| disk.bytes(&blocks, *at..at + 4096) == [number as u8; 4096];
    (0..POOL_BYTES / 4).step_by(4096).find(is_it).expect("the value")
}

/// The events about frames that a start has dropped.
fn dropped_frames(cluster: &Cluster) -> Vec<String> {
    cluster.sim.run_for(Duration::from_millis(600)).expect("it runs");
    let notices = cluster.run(&cluster.client(), |client| async move { client.service.notices().await });
    let notices = notices.expect("the events").into_iter();
    notices.filter(|notice| notice.kind == "DroppedFrame").map(|notice| notice.text).collect()
}

/// Starts an engine that was killed, when the next pass is due.
fn start_when_due(cluster: &Cluster) {
    cluster.sim.run_for(PERIOD).expect("it runs");
    cluster.engine.restart();
    cluster.start();
}

/// A byte of a value changed on a disk that stood still, and nobody was to know before the value was read.
#[test]
fn damage_is_found_while_others_are_served() {
    let mut scrubbed_seeds = 0;
    for seed in seeds_of(0..8) {
        let cluster = cluster(seed, RATE);
        let client = cluster.client();
        let epoch = cluster.run(&client, |client| async move { fill(&client).await });
        assert_eq!(scrubbed(&cluster, 1).faults, 0);
        cluster.engine.kill(Loss::Process);
        let (disk, blocks) = (cluster.engine.disk(), &blocks_of(&cluster));
        let byte = disk.written_byte(blocks, 1).expect("something written");
        assert!(disk.flip_bit(blocks, byte * 8));
        start_when_due(&cluster);
        // The newest frame goes with its data, so the scrubber has nothing to find. An event says so.
        if !dropped_frames(&cluster).is_empty() {
            continue;
        }
        scrubbed_seeds += 1;
        // Everything else is read meanwhile, over and over.
        let engine = cluster.engine.env(1);
        let (refused, rounds) = cluster.run(&client, move |client| async move {
            let handle = client.open(OpenOptions::READ).await;
            let (mut refused, mut rounds) = (0, 0);
            let host = Host::of(&engine).await;
            while host.usage().scrub.passes == 0 {
                rounds += 1;
                for number in 0..VALUES * TARGETS {
                    let key = number.to_le_bytes();
                    let records = [ReadRecord::Value { key: &key, room: VALUE_BYTES as u64 }];
                    let place = at(number % TARGETS, kv(1));
                    match handle.objects().fetch(place, epoch, b"", &records).await {
                        Ok(fetched) => {
                            let record = fetched.records().next().expect("a record");
                            assert!(matches!(record.outcome, Outcome::Value { .. }), "{number}");
                            assert_eq!(record.value, vec![number as u8; VALUE_BYTES], "{number}");
                        }
                        Err(_) => refused += 1,
                    }
                }
            }
            (refused, rounds)
        });
        assert!(rounds > 1, "the pass was over before anybody had read anything");
        assert_eq!(refused, rounds, "one value is damaged, and is never given out");
        let found = scrubbed(&cluster, 1);
        assert_eq!((found.passes, found.faults, found.damaged_pools), (1, 1, 1), "{found:?}");
        assert_eq!(found.records, u64::from(VALUES));
        assert!(found.last_pass_end > WallTime(0));
        let bytes = u64::from(VALUES) * VALUE_BYTES as u64;
        assert!((bytes - VALUE_BYTES as u64..bytes + 4096).contains(&found.bytes), "{found:?}");
        cluster.sim.run_for(Duration::from_secs(10)).expect("it runs");
        let other = scrubbed(&cluster, 0);
        assert_eq!((other.faults, other.damaged_pools), (0, 0), "{other:?}");
        // What stays is found again, and the pool counts as damaged until a pass finds nothing.
        cluster.sim.run_for(PERIOD).expect("it runs");
        let again = scrubbed(&cluster, 1);
        assert_eq!((again.passes, again.faults, again.damaged_pools), (2, 2, 1), "{again:?}");
        assert!(disk.flip_bit(blocks, byte * 8));
        cluster.sim.run_for(PERIOD).expect("it runs");
        let mended = scrubbed(&cluster, 1);
        assert_eq!((mended.passes, mended.faults, mended.damaged_pools), (3, 2, 0), "{mended:?}");
    }
    assert!(scrubbed_seeds > 0);
}

/// Fills a pool, kills its engine after `idle`, damages the value that was written last, and starts the engine.
fn with_newest_value_damaged(idle: Duration, damage: impl Fn(&Disk, &str, u64) -> bool) -> Cluster {
    let cluster = cluster(0, RATE);
    cluster.run(&cluster.client(), |client| async move { fill(&client).await });
    cluster.sim.run_for(idle).expect("it runs");
    cluster.engine.kill(Loss::Process);
    assert!(damage(&cluster.engine.disk(), &blocks_of(&cluster), place_of(&cluster, VALUES * TARGETS - 1)));
    start_when_due(&cluster);
    cluster
}

/// Such damage looks like a torn write. The committed values of that frame were gone without a word.
#[test]
fn damage_to_the_data_of_the_newest_frame_is_an_event() {
    let cluster = with_newest_value_damaged(Duration::ZERO, |disk, blocks, at| disk.flip_bit(blocks, at * 8));
    let [event] = &dropped_frames(&cluster)[..] else { panic!("there is not one event") };
    cluster.sim.run_for(Duration::from_secs(20)).expect("it runs");
    let found = scrubbed(&cluster, 1);
    let lost_bytes = (u64::from(VALUES) - found.records) * VALUE_BYTES as u64;
    assert!(found.faults == 0 && lost_bytes > 0, "{found:?}");
    assert!(
        event.contains("on target 0.1 ") && event.contains(&format!(" {lost_bytes} bytes of data")),
        "{event}"
    );
    cluster.restart(Loss::Process);
    assert!(dropped_frames(&cluster).is_empty(), "the next start drops nothing");
}

#[test]
fn damage_behind_the_header_of_the_newest_frame_is_an_event() {
    let cluster = with_newest_value_damaged(Duration::ZERO, |disk, blocks, _| {
        let log = blocks.replace("blocks", "log");
        let (_, bytes) = disk.files().into_iter().find(|(path, _)| *path == log).expect("a log");
        let is_frame = |at: &u64| disk.bytes(&log, *at..at + 4096).starts_with(b"dfrm");
        let newest = (0..bytes / 4096).map(|block| block * 4096).rfind(is_frame).expect("a frame");
        disk.flip_bit(&log, (newest + 100) * 8)
    });
    let events = dropped_frames(&cluster);
    assert!(matches!(&events[..], [event] if event.contains(" bytes of changes. ")), "{events:?}");
}

#[test]
fn unreadable_data_of_the_newest_frame_keeps_its_pool_closed() {
    let cluster = with_newest_value_damaged(Duration::ZERO, Disk::break_sector);
    let findings = cluster.run(&cluster.client(), |client| async move { client.service.findings().await });
    let findings = findings.expect("the findings");
    assert!(
        findings.iter().any(|finding| finding.is_fault && finding.text.contains("cut-log")),
        "{findings:?}"
    );
    assert!(dropped_frames(&cluster).is_empty());
}

/// An idle log ends in an empty frame, so the one before is known to be whole.
#[test]
fn damage_to_the_newest_data_of_an_idle_log_is_a_fault() {
    let idle = Duration::from_millis(200);
    let cluster = with_newest_value_damaged(idle, |disk, blocks, at| disk.flip_bit(blocks, at * 8));
    cluster.sim.run_for(Duration::from_secs(20)).expect("it runs");
    let found = scrubbed(&cluster, 1);
    assert_eq!((found.records, found.faults, dropped_frames(&cluster).len()), (u64::from(VALUES), 1, 0));
}

/// A sector that cannot be read is damage like any other, and the pass goes on behind it; a device that is gone ends the
/// pass, which begins again later.
#[test]
fn one_sector_is_a_fault_and_a_whole_device_is_another_matter() {
    let cluster = cluster(3, RATE);
    let client = cluster.client();
    cluster.run(&client, |client| async move { fill(&client).await });
    cluster.engine.kill(Loss::Process);
    let disk = cluster.engine.disk();
    assert!(disk.break_sector(&blocks_of(&cluster), place_of(&cluster, 1)));
    start_when_due(&cluster);
    cluster.sim.run_for(Duration::from_secs(20)).expect("it runs");
    let found = scrubbed(&cluster, 1);
    assert_eq!(
        (found.passes, found.passes_failed, found.faults, found.damaged_pools),
        (1, 0, 1, 1),
        "{found:?}"
    );
    assert_eq!(found.records, u64::from(VALUES), "those behind it were looked at");

    disk.set_failed(true);
    cluster.sim.run_for(PERIOD).expect("it runs");
    for target in 0..TARGETS {
        let gone = scrubbed(&cluster, target);
        assert!(gone.passes_failed > 0 && gone.passes == 1, "{gone:?}");
        assert!(gone.faults < 40, "it does not go on for ever: {gone:?}");
    }
    disk.set_failed(false);
    cluster.sim.run_for(Duration::from_secs(620)).expect("it runs");
    let back = scrubbed(&cluster, 0);
    assert_eq!((back.passes, back.damaged_pools), (2, 0), "{back:?}");
}

/// However it is looked at, no stretch of time has more bytes than the rate allows, but for a slice; and a pass takes no
/// longer than it must.
#[test]
fn the_rate_is_kept_and_used() {
    const STEP: Duration = Duration::from_millis(20);
    // What may come at once: the bytes of 10 ms, and a slice.
    const SLACK: u64 = RATE / 100 + (256 << 10) + VALUE_BYTES as u64;
    let cluster = cluster(1, RATE);
    let client = cluster.client();
    cluster.run(&client, |client| async move { fill(&client).await });
    cluster.engine.kill(Loss::Process);
    start_when_due(&cluster);
    let mut seen = vec![0];
    while scrubbed(&cluster, 0).passes == 0 {
        cluster.sim.run_for(STEP).expect("it runs");
        seen.push(scrubbed(&cluster, 0).bytes);
        assert!(seen.len() < 1000, "the pass does not end");
    }
    for from in 0..seen.len() {
        for to in from..seen.len() {
            let allowed = (to - from) as u64 * RATE * STEP.as_millis() as u64 / 1000 + SLACK;
            assert!(
                seen[to] - seen[from] <= allowed,
                "{} bytes in {} steps",
                seen[to] - seen[from],
                to - from
            );
        }
    }
    let least = Duration::from_millis(seen[seen.len() - 1] * 1000 / RATE);
    let took = scrubbed(&cluster, 0).last_pass;
    assert!(took >= least && took < least * 2, "{took:?} for what may be read in {least:?}");
}

/// A pool is destroyed, or the engine told to stop, in the middle of a pass that would take a day. Neither waits for it, no
/// access fails, and a pool that is made later is scrubbed.
#[test]
fn a_pass_is_given_up_when_its_pool_goes() {
    for seed in seeds_of(0..8) {
        let cluster = cluster(seed, 200);
        let client = cluster.client();
        cluster.run(&client, |client| async move { fill(&client).await });
        // The pass that began when the pool was empty is over.
        cluster.engine.kill(Loss::Process);
        start_when_due(&cluster);
        cluster.sim.run_for(Duration::from_secs(60)).expect("it runs");
        let took = cluster.run(&client, |client| async move {
            let env = client.caller.env().clone();
            let began = env.clock().now();
            client.service.pool_destroy(name("tank"), true).await.expect("destroyed");
            env.clock().now().since(began)
        });
        assert!(took < Duration::from_secs(1), "{took:?}");
        let files = cluster.engine.disk().files();
        assert!(files.iter().all(|(path, _)| path.starts_with("system/")), "{files:?}");
        for target in 0..TARGETS {
            let usage = scrubbed(&cluster, target);
            assert_eq!((usage.passes, usage.passes_failed, usage.faults), (0, 0, 0), "{usage:?}");
        }
        cluster.run(&client, |client| async move {
            let spec = PoolSpec { label: Some(label("pond")), bytes: POOL_BYTES, ..PoolSpec::default() };
            client.service.pool_create(&spec).await.expect("a pool");
        });
        cluster.sim.run_for(Duration::from_secs(3000)).expect("it runs");
        assert_eq!(scrubbed(&cluster, 1).passes, 1, "an empty pool is soon done");
        for target in 0..TARGETS {
            let env = cluster.engine.env(target);
            let closed = cluster.sim.block_on(&client, move |_| async move {
                env.locals().get::<Host<SimEnv>>().expect("a target").close().await
            });
            closed.expect("it ends").expect("closed cleanly");
        }
    }
}

#[test]
fn a_restart_neither_begins_a_pass_nor_gives_one_up() {
    let holds = |bug: Option<Bug>| {
        // A pass takes five minutes.
        let cluster = cluster(5, RATE / 100);
        bug.into_iter().for_each(|bug| cluster.sim.plant(bug));
        let wait = |seconds| cluster.sim.run_for(Duration::from_secs(seconds)).expect("it runs");
        cluster.run(&cluster.client(), |client| async move { fill(&client).await });
        wait(600);
        cluster.engine.kill(Loss::Process);
        let disk = cluster.engine.disk();
        let files = disk.files();
        let (blocks, _) = files.iter().find(|(path, _)| path.ends_with("/1/blocks")).expect("a block tier");
        assert!(disk.flip_bit(blocks, disk.written_byte(blocks, 1).expect("something written") * 8));
        start_when_due(&cluster);
        wait(200);
        let first = scrubbed(&cluster, 1);
        cluster.restart(Loss::Power);
        wait(1000);
        let rest = scrubbed(&cluster, 1);
        assert_eq!((first.passes, rest.passes, rest.damaged_pools), (0, 1, 1), "{first:?}, then {rest:?}");
        let records = first.records + rest.records;
        let is_resumed = (u64::from(VALUES)..=u64::from(VALUES) + 4).contains(&records);
        // The result of that pass is known after the next restart, and the next pass comes a period after its beginning.
        cluster.restart(Loss::Power);
        wait(PERIOD.as_secs() - 1300);
        let early = scrubbed(&cluster, 1);
        let is_remembered =
            (early.records, early.damaged_pools, early.last_pass_end) == (0, 1, rest.last_pass_end);
        wait(200);
        (is_resumed, is_remembered && scrubbed(&cluster, 1).records > 0)
    };
    assert_eq!((holds(None), holds(Some(Bug::ForgottenScrub))), ((true, true), (false, false)));
}
