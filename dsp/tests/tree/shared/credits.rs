//! Credits for write-back: what they cost, and users who misuse them. `sim --filling` runs mounts into their limits under faults.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    client::ObjectAddress,
    rpc::{
        control::PropertiesSet,
        credits::{CreditRequest, CreditVerb, POLL},
        object::{EPOCH_NOW, flags},
    },
};
use daos_dsm_base::quota_canaries::FORGOTTEN_MARGIN;
use daos_dsm_target::Host;
use daos_dsp::{FsError, Kind, NewEntry, mount::Mount};
use daos_xstream::{
    Clock, Env, IoBuffer, Time, both, join_all,
    rpc::{Endpoint, Status},
    telemetry::Registry,
};
use daos_xstream_sim::{Loss, Node, SimEnv};

use super::{
    MINUTE,
    cluster::{Cluster, Tree, attributes},
    mounts::{begin_until_ready, mount, mount_with},
};

const MIB: usize = 1 << 20;
const SMALL_POOL_BYTES: u64 = 48 << 20;

/// Makes a folder with so many closed files of `bytes`.
async fn write_files(mount: &Mount<SimEnv>, name: &str, count: usize, bytes: usize) {
    let new = |kind| NewEntry::new(kind, attributes());
    let (folder, ..) = mount.make(&mount.root(), name.as_bytes(), new(Kind::Directory)).await.expect("made");
    for number in 0..count {
        let name = number.to_string();
        let (file, ..) = mount.create(&folder, name.as_bytes(), new(Kind::File)).await.expect("made");
        assert_eq!(mount.write(&file, 0, &vec![7; bytes]).await, Ok(bytes));
        mount.close(&file).await.expect("closed");
    }
}

/// Writes through the library until that fails. Returns the bytes that were written, and why it has ended.
async fn fill(tree: &Tree, path: &str) -> (usize, FsError) {
    let (file, mut size) = (tree.fs.create(path, attributes()).await.expect("made"), 0);
    loop {
        match file.write_at(size as u64, &vec![1; MIB / 2]).await {
            Ok(()) => size += MIB / 2,
            Err(error) => return (size, error),
        }
    }
}

/// Asks for all the credit that the handle can get.
async fn hoard(tree: &Tree) -> u64 {
    let request = CreditRequest { number: 1, verb: CreditVerb::Ask { least: 0, wanted: u64::MAX } };
    tree.container.credit(request).await.expect("an answer").bytes
}

/// A mount that has gathered two files, and is then frozen for so long.
fn frozen_mount(cluster: &Cluster, time: Duration) -> (Node, Rc<Cell<bool>>) {
    let (client, has_stored) = (cluster.client(), Rc::new(Cell::new(false)));
    let told = has_stored.clone();
    begin_until_ready(cluster, &client, move |tree, is_ready| {
        let told = told.clone();
        async move {
            tree.fs.mkdir("/mine", attributes()).await.expect("made");
            let mount = mount(&tree, true);
            let (folder, _) =
                mount.lookup(&mount.root(), b"mine").await.expect("an answer").0.expect("there");
            for name in [b"0", b"1"] {
                let new = NewEntry::new(Kind::File, attributes());
                let (file, ..) = mount.create(&folder, name, new).await.expect("made");
                assert_eq!(mount.write(&file, 0, &vec![7; MIB / 2]).await, Ok(MIB / 2));
                mount.close(&file).await.expect("closed");
            }
            assert!(mount.counts().gathered_bytes > MIB as u64 / 2);
            is_ready.set(true);
            tree.sleep(time + Duration::from_secs(2)).await;
            mount.end().await.expect("nothing is lost");
            assert!(tree.fs.read_file("/mine/1").await == Ok(vec![7; MIB / 2]));
            told.set(true);
        }
    });
    client.freeze(time);
    (client, has_stored)
}

/// Makes a folder and a file in the folder of this number, and gathers writes for longer than a request waits for a recall.
async fn write_for_a_while(tree: &Tree, number: usize) {
    let (mount, new) = (mount(tree, true), |kind| NewEntry::new(kind, attributes()));
    let found = mount.lookup(&mount.root(), number.to_string().as_bytes()).await;
    let (folder, _) = found.expect("an answer").0.expect("there");
    mount.make(&folder, b"d", new(Kind::Directory)).await.expect("made");
    let (file, ..) = mount.create(&folder, b"file", new(Kind::File)).await.expect("made");
    for second in 0..2 {
        assert_eq!(mount.write(&file, 5000 * second, &[7; 5000]).await, Ok(5000));
        assert!(mount.has_unsynced(), "mount {number} writes through");
        tree.sleep(Duration::from_secs(1)).await;
    }
    mount.close(&file).await.and(mount.end().await).expect("stored");
}

fn space_orders(cluster: &Cluster, targets: u32) -> u64 {
    let of_core =
        |core| cluster.engines[0].env(core).locals().get::<Host<SimEnv>>().expect("it serves").space_orders();
    (0..targets).map(of_core).sum()
}

#[test]
fn far_from_any_limit_a_file_costs_no_request_to_the_leader() {
    let cluster = Cluster::sized(2, 3, true, 6 << 30);
    let leader = Endpoint::of(&cluster.engines[0].env(0)).expect("it runs");
    cluster.run(&cluster.client(), move |tree| async move {
        let metrics = Registry::default();
        leader.measure(&metrics.scope(&[]));
        let mount = mount(&tree, true);
        write_files(&mount, "d", 400, 9000).await;
        assert!(mount.has_unsynced());
        mount.end().await.expect("stored");
        let of_module = |module| metrics.durations("engine_operations_seconds", "module", module).count();
        let to_leader = of_module("pool") + of_module("container");
        // To get the credit, raise it twice and release it, and the requests that wait in between.
        assert!((2..=10).contains(&to_leader), "{to_leader} requests");
    });
}

#[test]
fn two_hundred_mounts_cause_no_more_orders_about_space_than_one() {
    const VPOOLS: u32 = 66;
    let orders = |mounts: usize| {
        let cluster = Cluster::sized(2, VPOOLS, true, u64::from(VPOOLS) * (10 << 30));
        let (before, ended) = (space_orders(&cluster, VPOOLS), Rc::new(Cell::new(0)));
        cluster.run(&cluster.client(), move |tree| async move {
            for number in 0..mounts {
                tree.fs.mkdir(format!("/{number}"), attributes()).await.expect("made");
            }
        });
        for number in 0..mounts {
            let ended = ended.clone();
            cluster.begin(&cluster.client(), move |tree| {
                let ended = ended.clone();
                async move {
                    tree.sleep(Duration::from_millis(5 * number as u64)).await;
                    write_for_a_while(&tree, number).await;
                    ended.update(|ended| ended + 1);
                }
            });
        }
        cluster.sim.run_until(MINUTE, || ended.get() == mounts).expect("all mounts end");
        space_orders(&cluster, VPOOLS) - before
    };
    let (one, many) = (orders(1), orders(200));
    assert!(one > 0 && many <= one, "{one} orders for one mount, and {many} for 200");
}

#[test]
fn in_a_wide_pool_questions_about_space_share_their_rounds() {
    const VPOOLS: u32 = 66;
    let cluster = Cluster::sized(2, VPOOLS, true, u64::from(VPOOLS) * (64 << 20));
    let before = space_orders(&cluster, VPOOLS);
    cluster.run(&cluster.client(), |tree| async move {
        let pool = tree.container.pool();
        let ask = async |_| both(pool.query(true), tree.container.query_with_space()).await;
        let (exact, held) = join_all((0..50).map(ask)).await.remove(49);
        let (exact, summary) = (exact.expect("an answer"), pool.space(MINUTE).await.expect("an answer"));
        assert!(held.expect("an answer").space.is_some_and(|space| space.data_bytes > 0));
        let summary = summary.expect("a wide pool");
        let free: u64 =
            exact.space.iter().map(|target| target.scm_bytes_free + target.block_bytes_free).sum();
        assert_eq!((summary.levels.len(), summary.levels[0].bytes_free), (1, free));
        assert!(
            summary.parts_free(VPOOLS as usize).iter().all(|part| (0.8..1.0).contains(part)),
            "{summary:?}"
        );
    });
    // Of each kind one round for the first request, and one for those that came while it was under way.
    assert!(space_orders(&cluster, VPOOLS) - before <= 4 * u64::from(VPOOLS));
}

#[test]
fn what_a_silent_mount_has_gathered_outlasts_a_forged_flag_and_a_restart() {
    for restarts in [false, true] {
        let cluster = Cluster::sized(2, 2, true, SMALL_POOL_BYTES);
        let (_client, has_stored) = frozen_mount(&cluster, Duration::from_secs(3));
        if restarts {
            cluster.restart(Loss::Power);
        }
        let (_, error) = cluster.run(&cluster.client(), |tree| async move {
            tree.container.as_gathered(fill(&tree, "/forged")).await
        });
        assert_eq!(error.errno(), Status::NO_SPACE.0);
        cluster.sim.run_until(MINUTE, || has_stored.get()).expect("the mount stores its files");
    }
}

#[test]
fn a_holder_that_draws_more_than_its_credit_takes_nothing_of_another_one() {
    let cluster = Cluster::sized(2, 2, true, SMALL_POOL_BYTES);
    let (_client, has_stored) = frozen_mount(&cluster, Duration::from_secs(6));
    let (_, error) = cluster.run(&cluster.client(), |tree| async move {
        assert!(hoard(&tree).await > MIB as u64);
        let stop = CreditRequest { number: 2, verb: CreditVerb::Stop };
        tree.container.credit(stop).await.expect("an answer");
        tree.container.as_gathered(fill(&tree, "/forged")).await
    });
    assert_eq!(error.errno(), Status::NO_SPACE.0);
    cluster.sim.run_until(MINUTE, || has_stored.get()).expect("the mount stores its files");
}

#[test]
fn a_pool_fills_to_the_same_end_beside_an_idle_mount_and_a_hoarder() {
    let filled = |has_company: bool| {
        let cluster = Cluster::sized(2, 2, true, SMALL_POOL_BYTES);
        let began = cluster.sim.elapsed();
        let size = cluster.run(&cluster.client(), move |tree| async move {
            let (idle, hoarder) = (tree.with_new_handle().await, tree.with_new_handle().await);
            let (mount, log) = mount_with(&idle, has_company);
            write_files(&mount, "idle", 1, 100).await;
            assert!(!has_company || hoard(&hoarder).await > MIB as u64);
            let (size, error) = fill(&tree, "/file").await;
            assert_eq!(error.errno(), Status::NO_SPACE.0);
            assert_eq!(hoarder.container.query().await.is_err(), has_company, "the hoarder is evicted");
            assert!(idle.container.query().await.is_ok() && log.borrow().is_empty());
            size
        });
        (size, cluster.sim.elapsed() - began)
    };
    let ((alone, short), (beside, long)) = (filled(false), filled(true));
    assert!(beside + MIB >= alone, "{beside} bytes of {alone}");
    assert!(long < short + Duration::from_secs(13), "{long:?}");
}

#[test]
fn two_writes_that_wait_for_the_same_store_both_go_on() {
    let cluster = Cluster::sized(2, 2, true, SMALL_POOL_BYTES);
    cluster.run(&cluster.client(), |tree| async move {
        let (mount, new) = (mount(&tree, true), NewEntry::new(Kind::File, attributes()));
        let (file, ..) = mount.create(&mount.root(), b"file", new).await.expect("made");
        assert!(mount.has_unsynced(), "the mount has a credit");
        mount.sync_all().await.expect("stored");
        // The first one is too large for the credit, so no credit covers the store of its mark.
        let (large, small) = (vec![1; 4 * MIB], [2; 100]);
        let later = both(mount.write(&file, 5 << 20, &small), mount.write(&file, 6 << 20, &small));
        let written = both(mount.write(&file, 0, &large), later).await;
        assert_eq!(written, (Ok(4 * MIB), (Ok(100), Ok(100))));
        mount.close(&file).await.and(mount.end().await).expect("stored");
        assert_eq!(tree.fs.stat("/file").await.expect("there").size, (6 << 20) + 100);
    });
}

/// A vpool on another engine than the leader repeated its question during a recall, and never drew. Its holder was evicted.
#[test]
fn vpools_of_all_engines_draw_on_a_credit_under_a_quota() {
    let cluster = Cluster::sized(3, 3, true, 8 * SMALL_POOL_BYTES);
    let began = cluster.sim.elapsed();
    let (size, error) = cluster.run(&cluster.client(), |tree| async move {
        let set = PropertiesSet { quota: Some(32 << 20), ..PropertiesSet::default() };
        tree.container.properties_set(&set).await.expect("a quota");
        assert!(hoard(&tree).await > 4 * MIB as u64);
        let stop = CreditRequest { number: 2, verb: CreditVerb::Stop };
        tree.container.credit(stop).await.expect("an answer");
        tree.container.as_gathered(fill(&tree, "/file")).await
    });
    assert!(error.errno() == Status::NO_SPACE.0 && size > 30 * MIB, "{error} after {size} bytes");
    assert!(cluster.sim.elapsed() - began < Duration::from_secs(9), "no question waits for its time limit");
}

/// On a lone engine the metadata lies in a vpool. Attributes took the room that was kept there for a mount.
#[test]
fn attributes_recall_a_credit_before_they_take_its_room() {
    let cluster = Cluster::sized(2, 2, true, SMALL_POOL_BYTES);
    cluster.run(&cluster.client(), |tree| async move {
        let (holder, file) = (tree.with_new_handle().await, tree.fs.create("/file", attributes()).await);
        let tell = async |number, verb| {
            let reply = holder.container.credit(CreditRequest { number, verb }).await;
            reply.expect("an answer").bytes
        };
        let (file, ask) = (file.expect("made"), CreditVerb::Ask { least: 0, wanted: u64::MAX });
        // Fill the pool until the largest credit is small.
        for round in 0.. {
            match tell(2 * round, ask).await {
                0 => panic!("no credit"),
                1..700_000 => break,
                _ => tell(2 * round + 1, CreditVerb::Release).await,
            };
            file.write_at(round * MIB as u64, &vec![1; MIB]).await.expect("written");
            tree.sleep(Duration::from_secs(1)).await;
        }
        for number in 0..1000 {
            let attribute = (format!("{number}"), Some(vec![1; 3000]));
            if tree.container.attributes_set(vec![attribute]).await.is_err() {
                break;
            }
        }
        assert!(holder.container.query().await.is_err(), "the holder was recalled, and evicted");
    });
}

#[test]
fn the_leader_keeps_a_limited_number_of_holders_waiting() {
    let cluster = Cluster::sized(2, 2, true, 1 << 40);
    let (answered, holders) = (Rc::new(Cell::new(0)), 1100);
    for _ in 0..11 {
        let answered = answered.clone();
        cluster.begin(&cluster.client(), move |tree| {
            let answered = answered.clone();
            async move {
                let hold = async |_| {
                    let holder = tree.with_new_handle().await;
                    let verb = CreditVerb::Ask { least: 0, wanted: MIB as u64 };
                    holder.container.credit(CreditRequest { number: 1, verb }).await.expect("an answer");
                    holder
                };
                let handles = join_all((0..holders / 11).map(hold)).await;
                let env = tree.container.objects().env().clone();
                let clock = env.clock();
                clock.sleep_until(Time(0) + 2 * MINUTE).await;
                let wait = async |holder: &Tree| {
                    let (began, request) = (clock.now(), CreditRequest { number: 2, verb: CreditVerb::Wait });
                    holder.container.credit(request).await.expect("an answer");
                    answered.update(|early| early + usize::from(clock.now() < began + POLL / 2));
                };
                join_all(handles.iter().map(wait)).await;
            }
        });
    }
    cluster.sim.run_for(3 * MINUTE).expect("it runs");
    assert_eq!(answered.get(), holders - 1024, "so many are answered at once");
}

#[test]
fn a_late_release_does_not_end_a_later_credit() {
    let cluster = Cluster::new(2, 2);
    cluster.run(&cluster.client(), |tree| async move {
        let tell = async |number, verb| {
            let reply = tree.container.credit(CreditRequest { number, verb }).await;
            reply.expect("an answer").bytes
        };
        let ask = CreditVerb::Ask { least: 0, wanted: MIB as u64 };
        assert_eq!([tell(5, ask).await, tell(4, CreditVerb::Release).await], [MIB as u64, 0]);
        assert_eq!(tell(6, CreditVerb::Wait).await, MIB as u64);
        assert_eq!([tell(8, CreditVerb::Release).await, tell(7, ask).await], [0, 0]);
        assert_eq!(tell(9, CreditVerb::Wait).await, 0);
    });
}

#[test]
fn another_attempt_of_a_denied_request_gets_no_credit() {
    let cluster = Cluster::new(2, 2);
    cluster.run(&cluster.client(), |tree| async move {
        let ask = async |number, least| {
            let verb = CreditVerb::Ask { least, wanted: MIB as u64 };
            let reply = tree.container.credit(CreditRequest { number, verb }).await;
            reply.expect("an answer").bytes
        };
        assert_eq!([ask(1, u64::MAX).await, ask(1, 0).await, ask(2, 0).await], [0, 0, MIB as u64]);
    });
}

#[test]
fn a_vpool_keeps_its_margin_when_it_opens_again_under_the_same_leader() {
    // Whether a writer that fills the vpool of this engine has to wait for the eviction of a holder.
    let waits = |rank: usize, is_planted: bool| {
        let cluster = Cluster::sized(3, 3, true, SMALL_POOL_BYTES);
        if is_planted {
            cluster.sim.plant(FORGOTTEN_MARGIN);
        }
        let holder = cluster.client();
        begin_until_ready(&cluster, &holder, |tree, is_ready| async move {
            assert!(hoard(&tree).await > MIB as u64);
            is_ready.set(true);
            tree.sleep(MINUTE).await;
        });
        cluster.restart_rank(rank, Loss::Power);
        let began = cluster.sim.elapsed();
        cluster.run(&cluster.client(), move |tree| async move {
            let object =
                tree.fs.create("/file", attributes()).await.map(drop).and(tree.fs.stat("/file").await);
            let at =
                ObjectAddress { ordinal: rank as u32, map_version: 0, object: object.expect("made").object };
            let (objects, mut offset) = (tree.container.objects(), 0);
            let error = loop {
                let data = IoBuffer::copy_of(&vec![1; MIB / 2]);
                match objects.write(at, EPOCH_NOW, flags::LAST_WINS, None, offset, data).await.1 {
                    Ok(()) => offset += MIB as u64 / 2,
                    Err(error) => break error,
                }
            };
            assert_eq!(error.status(), Status::NO_SPACE);
        });
        cluster.sim.elapsed() - began > Duration::from_secs(9)
    };
    // A new leader orders the margins again, so the canary needs an engine that does not lead.
    let rank = (1..3).find(|rank| !waits(*rank, true)).expect("the canary is noticed");
    assert!(waits(rank, false));
}
