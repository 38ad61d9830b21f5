//! Files that widen, and files on more vpools than one transaction has parts.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    client::{ObjectAddress, OpenOptions},
    rpc::{
        control::ContainerProperties,
        object::{Outcome, ReadRecord, index_table},
    },
};
use daos_dsm_target::UNSETTLED_WIDTH;
use daos_dsp::{
    Attributes, Changes, Edit, File, FileOptions, FormatOptions, Fs, Kind, NewEntry, Options, UNSIZED_CUT,
    errno,
};
use daos_dsp_service::{EARLY_WIDTH_REMOVAL, NARROW_REMOVAL, UNSTORED_NOTE};
use daos_dsr::{
    class::{SX, class_by_name},
    client::{Array, Container, Epochs, ObjectList, TargetObjects, UNGUARDED_CUT, places_of},
};
use daos_types::{Epoch, ObjectClass, ObjectId};
use daos_xstream::{Defect, Either, Env, IoBuffer, Rng, both, race, rpc::Endpoint};
use daos_xstream_sim::{Loss, SimEnv};

use super::{
    cluster::{Cluster, Tree, attributes},
    mounts::{begin_until_ready, mount},
};

type Objects = Container<SimEnv>;

const MIB: u64 = 1 << 20;
const MINUTE: Duration = Duration::from_secs(60);
const BYTES: &[u8] = b"bytes";
/// The limit of a transaction in the tests of wide files, and the vpools that these lie on.
const PARTS_MAX: usize = 20;
const VPOOLS: u32 = 24;
/// From this cell on a dynamic file lies on all of them.
const WIDE_CELL: u64 = 256;

fn dynamic() -> ObjectClass {
    class_by_name("DYN_SX").expect("a class")
}

pub(super) fn of_class(class: ObjectClass) -> Attributes {
    Attributes { options: FileOptions { class: Some(class), ..FileOptions::default() }, ..attributes() }
}

fn options(tree: &Tree) -> Options {
    let random = tree.container.objects().env().rng().next_u64();
    Options { now: Rc::new(|| 1), random, directory_times: true, read_at: None, epochs: Epochs::timed() }
}

fn array(tree: &Tree, object: ObjectId) -> Array<Objects> {
    Array::open(&Container::new(&tree.container), object).expect("an array")
}

/// The endpoints of a cluster with so many targets.
fn endpoints(cluster: &Cluster, targets: u32) -> Vec<Endpoint<SimEnv>> {
    let cores = 0..targets / cluster.engines.len() as u32;
    let worlds = cluster.engines.iter().flat_map(|engine| cores.clone().map(|core| engine.env(core)));
    worlds.map(|env| Endpoint::of(&env).expect("an endpoint")).collect()
}

async fn requests(tree: &Tree, endpoints: &[Endpoint<SimEnv>], work: impl Future<Output = ()>) -> u64 {
    let count = || endpoints.iter().map(Endpoint::object_requests).sum::<u64>();
    tree.sleep(Duration::from_millis(10)).await;
    let before = count();
    work.await;
    count() - before
}

/// Writes a few bytes at the beginning of each cell.
async fn write_cells(file: &File<Objects>, cells: impl IntoIterator<Item = u64>) {
    for cell in cells {
        file.write_at(cell * MIB, BYTES).await.expect("written");
    }
}

/// Those of the cells that have their bytes.
async fn cells_of(file: &File<Objects>, cells: impl IntoIterator<Item = u64>) -> Vec<u64> {
    let mut found = Vec::new();
    for cell in cells {
        let bytes = file.read_bytes(cell * MIB, BYTES.len()).await.expect("read");
        found.extend((bytes == BYTES).then_some(cell));
    }
    found
}

/// When the width of an array was stored, if it is.
async fn width_epoch(tree: &Tree, object: ObjectId) -> Option<Epoch> {
    let at = ObjectAddress { object: index_table(), ..array(tree, object).first_shard().expect("placed") };
    let records = [ReadRecord::Value { key: &object.to_bytes(), room: 0 }];
    let fetched = tree.container.objects().fetch(at, Epoch::MAX, b"", &records).await.expect("an answer");
    let outcome = fetched.records().next().expect("a record").outcome;
    if let Outcome::Value { epoch, .. } = outcome { Some(epoch) } else { None }
}

/// Whether no vpool has bytes or the width of an array, once the notes have had their time.
async fn is_gone(tree: &Tree, object: ObjectId) -> bool {
    tree.sleep(Duration::from_secs(1)).await;
    let listed = ObjectList::new(&Container::new(&tree.container), Epoch::MAX, None).rest().await;
    !listed.expect("listed").contains(&object) && width_epoch(tree, object).await.is_none()
}

#[test]
fn files_widen_unless_a_class_was_named_and_on_request() {
    let cluster = Cluster::new(2, 2);
    cluster.run(&cluster.client(), async |tree| {
        let class_of = async |fs: &Fs<Objects>, path| {
            fs.create(path, attributes()).await.expect("made").object().class()
        };
        assert_eq!(class_of(&tree.fs, "/new").await, dynamic());
        assert_eq!(tree.fs.superblock().options.file_class, SX, "the IDs of its tables contain that class");
        for (name, switched) in [("SX", Some("DYN_SX")), ("DYN_S2", Some("DYN_S2")), ("AFF_S1", None)] {
            let (pool, file_class) = (tree.container.pool(), class_by_name(name).expect("a class"));
            pool.container_create(name.parse().ok(), ContainerProperties::default(), None)
                .await
                .expect("made");
            let handle = pool.container_open(name.parse().expect("a name"), OpenOptions::WRITE).await;
            let objects = Container::new(&handle.expect("opened"));
            let format = FormatOptions { file_class, ..FormatOptions::default() };
            Fs::format(&objects, format, attributes(), &options(&tree)).await.expect("formatted");
            let mount = async || Fs::mount(&objects, options(&tree)).await.expect("mounted");
            let (fs, earlier) = (mount().await, mount().await);
            assert_eq!(class_of(&fs, "/old").await, file_class);
            fs.link("/old", "/linked").await.expect("linked");
            let refusal = fs.make_files_dynamic().await.err().map(|error| error.errno());
            assert_eq!(refusal, switched.is_none().then_some(errno::EINVAL));
            let (later, new) =
                (mount().await, switched.map_or(Ok(file_class), class_by_name).expect("a class"));
            assert_eq!([class_of(&fs, "/a").await, class_of(&later, "/b").await], [new; 2]);
            assert_eq!(class_of(&earlier, "/c").await, file_class);
            assert_eq!(later.stat("/linked").await.expect("the table of links is the same").links(), 2);
        }
    });
}

#[test]
fn stat_and_removal_cost_the_same_in_any_pool() {
    let costs = |seed, targets| {
        let cluster = Cluster::new(seed, targets);
        let endpoints = endpoints(&cluster, targets);
        cluster.run(&cluster.client(), async move |tree| {
            let (root, other) = (tree.fs.root(), tree.remount().await.root());
            let mut costs = Vec::new();
            let marked = root.create(b"marked", attributes()).await.expect("made");
            write_cells(&marked, [1, 7]).await;
            let stat = async |size| assert_eq!(other.stat(b"marked").await.expect("there").size, size);
            // The first call installs the handle on the vpools.
            stat(7 * MIB + 5).await;
            costs.push(requests(&tree, &endpoints, stat(7 * MIB + 5)).await);
            write_cells(&marked, [17]).await;
            stat(17 * MIB + 5).await;
            for bytes in [20_000, 3901] {
                let file = root.create(b"file", attributes()).await.expect("made");
                let object = file.object();
                file.write_at(0, &vec![1; bytes]).await.and(file.close().await).expect("written");
                tree.fs.sync().await.expect("synced");
                // An open folder reads its own flags once a second.
                other.unlink(b"absent").await.expect_err("not there");
                costs.push(
                    requests(&tree, &endpoints, async { other.unlink(b"file").await.expect("removed") })
                        .await,
                );
                assert!(is_gone(&tree, object).await);
            }
            costs
        })
    };
    assert_eq!(costs(2, 1), [2, 2, 2], "a pool of one vpool has no widths");
    assert_eq!([costs(3, 3), costs(2, 12)], [[2, 2, 2]; 2]);
}

#[test]
fn only_the_first_writer_commits_a_widening() {
    let cluster = Cluster::new(2, 4);
    cluster.run(&cluster.client(), async |tree| {
        let first = tree.fs.create("/file", attributes()).await.expect("made");
        let second = tree.remount().await.open("/file").await.expect("opened");
        write_cells(&first, [17]).await;
        let widened = width_epoch(&tree, first.object()).await.expect("a width");
        write_cells(&second, [18]).await;
        assert_eq!(width_epoch(&tree, first.object()).await, Some(widened));
        assert_eq!(cells_of(&first, 16..20).await, [17, 18]);
    });
}

#[test]
fn a_mount_asks_once_to_widen() {
    let cluster = Cluster::sized(2, 4, true, 1 << 30);
    let endpoints = endpoints(&cluster, 4);
    cluster.run(&cluster.client(), async move |tree| {
        let mount = mount(&tree, true);
        let (file, ..) = mount
            .create(&mount.root(), b"file", NewEntry::new(Kind::File, attributes()))
            .await
            .expect("made");
        let store = async |cell: u64| {
            mount.write(&file, cell * MIB, BYTES).await.expect("gathered");
            mount.sync(&file, true).await.expect("stored");
        };
        store(1).await;
        let narrow = requests(&tree, &endpoints, store(2)).await;
        assert!(requests(&tree, &endpoints, store(17)).await > narrow);
        assert_eq!(requests(&tree, &endpoints, store(18)).await, narrow);
    });
}

/// B hears of a width whose change is not on media yet, and the engine loses power. Then B writes to a shard that the width has added.
#[test]
fn a_query_tells_no_width_that_a_crash_takes_back() {
    let keeps_size = |seed, canary: Option<Defect>| {
        let cluster = Cluster::new(seed, 4);
        canary.into_iter().for_each(|canary| cluster.sim.plant(canary));
        let object = cluster.run(&cluster.client(), async |tree| {
            let file = tree.fs.create("/file", attributes()).await.expect("made");
            write_cells(&file, [1]).await;
            file.object()
        });
        let [a, b] = [0; 2].map(|_| cluster.client());
        let (stage, has_written) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(false)));
        for (node, is_b) in [(&a, false), (&b, true)] {
            let (stage, has_written) = (stage.clone(), has_written.clone());
            begin_until_ready(&cluster, node, move |tree, is_ready| {
                let (stage, has_written) = (stage.clone(), has_written.clone());
                async move {
                    let reach = async |wanted| {
                        while stage.get() < wanted {
                            tree.sleep(Duration::from_millis(1)).await;
                        }
                    };
                    let array = array(&tree, object);
                    is_ready.set(true);
                    reach(1).await;
                    if is_b {
                        tree.sleep(Duration::from_millis(10)).await;
                        array.size(Epoch::MAX).await.expect("a size");
                        reach(2).await;
                    }
                    array.write(Epoch::MAX, 17 * MIB, IoBuffer::copy_of(BYTES)).await.1.expect("written");
                    has_written.set(is_b);
                }
            });
        }
        cluster.engines[0].disk().set_speed(4096);
        stage.set(1);
        cluster.sim.run_for(Duration::from_millis(50)).expect("it runs");
        a.kill(Loss::Process);
        cluster.engines[0].disk().set_speed(1 << 30);
        cluster.restart(Loss::Power);
        stage.set(2);
        cluster.sim.run_until(MINUTE, || has_written.get()).expect("B writes");
        cluster.run(&cluster.client(), async move |tree| array(&tree, object).size(Epoch::MAX).await)
            == Ok(17 * MIB + 5)
    };
    assert!([2, 4, 6, 8].into_iter().all(|seed| keeps_size(seed, None)));
    assert!(![2, 4, 6, 8].into_iter().all(|seed| keeps_size(seed, Some(UNSETTLED_WIDTH))));
}

/// A writer widens without the knowledge of the note's author, and of the file's home.
#[test]
fn an_orphan_that_widens_leaves_nothing() {
    let leaves_nothing = |cluster: Cluster, canary: Option<Defect>| {
        canary.into_iter().for_each(|canary| cluster.sim.plant(canary));
        cluster.run(&cluster.client(), async |tree| {
            let file = tree.fs.create("/file", attributes()).await.expect("made");
            tree.with_new_handle().await.fs.unlink("/file").await.expect("removed");
            let (object, cells) = (file.object(), [1, 17, 18, 19, 68, 69]);
            write_cells(&file, cells).await;
            tree.sleep(Duration::from_secs(1)).await;
            assert_eq!(cells_of(&file, cells).await, cells);
            file.close().await.expect("closed");
            is_gone(&tree, object).await
        })
    };
    assert!(leaves_nothing(Cluster::new(2, 5), None) && leaves_nothing(Cluster::new(3, 5), None));
    assert!(!leaves_nothing(Cluster::new(2, 5), Some(NARROW_REMOVAL)));
}

#[test]
fn a_file_that_was_wide_once_takes_its_width_along() {
    for cluster in [Cluster::new(2, 4), Cluster::formatted(2, 4, false), Cluster::new(3, 3)] {
        cluster.run(&cluster.client(), async move |tree| {
            for (size, refills) in [(0, false), (20_000, false), (100, true)] {
                let file = tree.fs.create("/file", attributes()).await.expect("made");
                let object = file.object();
                write_cells(&file, [17]).await;
                if refills {
                    file.refill(&vec![1; size as usize]).await.expect("refilled");
                }
                file.close().await.expect("closed");
                tree.fs.truncate("/file", size).await.expect("cut");
                // Later changes keep the memory of the cut.
                tree.fs.truncate("/file", size / 100).await.expect("cut");
                assert!(width_epoch(&tree, object).await.is_some());
                tree.fs.unlink("/file").await.expect("removed");
                assert!(is_gone(&tree, object).await, "cut to {size}");
            }
        });
    }
}

/// A file on four engines, of which the first two are not its home. Returns the ranks of the home and of those two.
async fn file_apart(tree: &Tree, cells: &[u64]) -> (ObjectId, [usize; 3]) {
    let objects = Container::new(&tree.container);
    let home = places_of(&objects, tree.fs.root().object()).expect("placed")[0].rank;
    loop {
        let file = tree.fs.create("/file", attributes()).await.expect("made");
        let (object, places) = (file.object(), places_of(&objects, file.object()).expect("placed"));
        let ranks = [home, places[0].rank, places[1].rank];
        write_cells(&file, cells.iter().copied()).await;
        file.close().await.and(tree.fs.sync().await).expect("closed");
        if !ranks[1..].contains(&home) {
            return (object, ranks.map(|rank| rank as usize));
        }
        tree.fs.unlink("/file").await.expect("removed");
    }
}

#[test]
fn a_home_that_fails_between_two_batches_begins_again() {
    let leaves_nothing = |seed, canary: Option<Defect>| {
        let cluster = Cluster::new(seed, 4);
        canary.into_iter().for_each(|canary| cluster.sim.plant(canary));
        let (object, [home, _, second]) =
            cluster.run(&cluster.client(), async |tree| file_apart(&tree, &[16, 17, 18, 19]).await);
        let (sim, nodes) = (cluster.sim.clone(), [home, second].map(|rank| cluster.engines[rank].clone()));
        cluster.run(&cluster.client(), async move |tree| {
            // The home asks the leader for the handle, and the fault may hit the leader.
            tree.fs.stat("/file").await.expect("there");
            sim.partition(&nodes[0], &nodes[1]);
            tree.fs.unlink("/file").await.expect("removed");
            tree.sleep(Duration::from_millis(100)).await;
        });
        cluster.engines[home].kill(Loss::Power);
        cluster.sim.run_for(Duration::from_millis(100)).expect("it runs");
        cluster.sim.heal(&cluster.engines[home], &cluster.engines[second]);
        cluster.restart_rank(home, Loss::Power);
        cluster.sim.run_for(Duration::from_secs(15)).expect("it runs");
        cluster.run(&cluster.client(), async move |tree| is_gone(&tree, object).await)
    };
    assert!(leaves_nothing(1, None) && leaves_nothing(3, None));
    assert!(!leaves_nothing(1, Some(EARLY_WIDTH_REMOVAL)));
}

/// The file came back with zeros behind its first block (seed 7720018).
#[test]
fn a_removal_that_a_crash_takes_back_leaves_the_data() {
    const CELLS: [u64; 3] = [1, 16, 17];
    let is_whole_or_gone = |seed, replaces: bool, canary: Option<Defect>| {
        let cluster = Cluster::new(seed, 4);
        canary.into_iter().for_each(|canary| cluster.sim.plant(canary));
        let (object, [home, ..]) =
            cluster.run(&cluster.client(), async |tree| file_apart(&tree, &CELLS).await);
        let (client, engine, is_removing) =
            (cluster.client(), cluster.engines[home].clone(), Rc::new(Cell::new(false)));
        let has_begun = is_removing.clone();
        cluster.begin(&client, move |tree| {
            let (engine, is_removing) = (engine.clone(), is_removing.clone());
            async move {
                tree.fs.create("/new", attributes()).await.expect("made").close().await.expect("closed");
                tree.sleep(Duration::from_secs(1)).await;
                engine.disk().hang(Duration::from_millis(200));
                is_removing.set(true);
                let removed = match replaces {
                    true => tree.fs.rename("/new", "/file").await,
                    false => tree.fs.unlink("/file").await,
                };
                panic!("it has not waited for the disk: {removed:?}");
            }
        });
        cluster.sim.run_until(MINUTE, || has_begun.get()).expect("it begins");
        cluster.sim.run_for(Duration::from_millis(100)).expect("it runs");
        client.kill(Loss::Process);
        cluster.restart_rank(home, Loss::Power);
        cluster.sim.run_for(Duration::from_secs(15)).expect("it runs");
        cluster.run(&cluster.client(), async move |tree| match tree.fs.open("/file").await {
            Ok(file) if file.object() == object => cells_of(&file, CELLS).await == CELLS,
            _ => is_gone(&tree, object).await,
        })
    };
    for replaces in [false, true] {
        assert!([1, 3, 5, 7].into_iter().all(|seed| is_whole_or_gone(seed, replaces, None)));
        assert!(![1, 3, 5, 7].into_iter().all(|seed| is_whole_or_gone(seed, replaces, Some(UNSTORED_NOTE))));
    }
}

/// Its batch is broken off, and a later round begins again.
#[test]
fn a_wide_removal_outlasts_an_absent_vpool() {
    let cluster = Cluster::new(1, 8);
    let (object, [home, first, absent]) =
        cluster.run(&cluster.client(), async |tree| file_apart(&tree, &Vec::from_iter(64..72)).await);
    assert!(absent != home && absent != first);
    let engine = cluster.engines[absent].clone();
    cluster.run(&cluster.client(), async move |tree| {
        tree.fs.stat("/file").await.expect("there");
        engine.freeze(Duration::from_secs(7));
        tree.fs.unlink("/file").await.expect("removed");
    });
    cluster.sim.run_for(Duration::from_secs(30)).expect("it runs");
    assert!(cluster.run(&cluster.client(), async move |tree| is_gone(&tree, object).await));
}

#[test]
fn a_removal_does_not_wait_for_the_vpool_of_the_array() {
    for cells in [&[][..], &[1]] {
        let cluster = Cluster::new(1, 4);
        let (_, [_, first, _]) = cluster.run(&cluster.client(), async |tree| file_apart(&tree, cells).await);
        let (sim, engine) = (cluster.sim.clone(), cluster.engines[first].clone());
        let took = cluster.run(&cluster.client(), async move |tree| {
            // The home asks the leader for the handle, and the fault may hit the leader.
            tree.fs.stat("/file").await.expect("there");
            let begun = sim.elapsed();
            engine.freeze(Duration::from_millis(600));
            tree.fs.unlink("/file").await.expect("removed");
            sim.elapsed() - begun
        });
        assert!(took < Duration::from_millis(200), "{took:?}");
    }
}

/// Otherwise the cut would remove a later write to the first shard, and leave an earlier one to the second.
#[test]
fn a_cut_is_refused_if_the_file_has_widened_meanwhile() {
    let is_refused = |canary: Option<Defect>| {
        let cluster = Cluster::new(2, 4);
        canary.into_iter().for_each(|canary| cluster.sim.plant(canary));
        cluster.run(&cluster.client(), async |tree| {
            let file = tree.fs.create("/file", attributes()).await.expect("made");
            let cutter = array(&tree, file.object());
            let (steps, _) = cutter.steps_to_punch_some(MIB..1 << 62, 0).await.expect("steps");
            write_cells(&file, [17, 1]).await;
            let is_refused = Container::new(&tree.container).transact(&steps).await.is_err();
            assert_eq!(cells_of(&file, [1, 17]).await.len(), if is_refused { 2 } else { 1 });
            is_refused
        })
    };
    assert!(is_refused(None) && !is_refused(Some(UNGUARDED_CUT)));
}

#[test]
fn a_cut_beside_a_widening_leaves_the_later_writes() {
    let cluster = Cluster::new(2, 4);
    cluster.run(&cluster.client(), async |tree| {
        let (other, mut outcomes) = (tree.remount().await, std::collections::BTreeSet::new());
        for round in 0..40 {
            let path = format!("/{round}");
            let file = tree.fs.create(&path, attributes()).await.expect("made");
            write_cells(&file, [2]).await;
            let cut = async {
                tree.sleep(Duration::from_micros(tree.below(100 * round + 1) as u64)).await;
                other.truncate(&path, 0).await.expect("cut");
            };
            both(cut, write_cells(&file, [17, 1])).await;
            file.close().await.expect("closed");
            other.truncate(&path, 20 * MIB).await.expect("extended");
            let left = cells_of(&other.open(&path).await.expect("opened"), [1, 2, 17]).await;
            assert!(matches!(left[..], [] | [1] | [1, 17]), "round {round}: {left:?}");
            outcomes.insert(left);
        }
        assert!(outcomes.len() > 1, "they do not race");
    });
}

/// A mount whose transactions have at most [`PARTS_MAX`] parts.
async fn limited(tree: &Tree) -> Fs<Objects> {
    let objects = Container::new(&tree.container).with_parts_max(PARTS_MAX);
    Fs::mount(&objects, options(tree)).await.expect("mounted")
}

/// Cells that go round all vpools twice.
fn wide_cells() -> std::ops::Range<u64> {
    WIDE_CELL..WIDE_CELL + 2 * u64::from(VPOOLS)
}

/// Runs a test with a file `/file` on all vpools: fixed and dynamic, still open or closed.
fn with_wide_files(test: impl AsyncFn(&Tree, &Fs<Objects>, File<Objects>) + 'static) {
    let cluster = Cluster::sized(2, VPOOLS, true, 2 << 30);
    cluster.run(&cluster.client(), async move |tree| {
        let fs = limited(&tree).await;
        for (class, is_marked) in [(SX, true), (SX, false), (dynamic(), true), (dynamic(), false)] {
            let mut file = fs.create("/file", of_class(class)).await.expect("made");
            let object = file.object();
            write_cells(&file, wide_cells()).await;
            if !is_marked {
                file.close().await.expect("closed");
                file = fs.open("/file").await.expect("opened");
            }
            test(&tree, &fs, file).await;
            fs.sync().await.expect("synced");
            if fs.stat("/file").await.is_ok() {
                fs.unlink("/file").await.expect("removed");
            }
            assert!(is_gone(&tree, object).await);
        }
    });
}

#[test]
fn a_file_on_more_vpools_than_a_transaction_has_parts_is_cut() {
    with_wide_files(async |tree, fs, file| {
        let size = (WIDE_CELL + 3) * MIB + 2;
        fs.truncate("/file", size).await.expect("cut");
        assert_eq!(
            [file.size().await.ok(), array(tree, file.object()).size(Epoch::MAX).await.ok()],
            [Some(size); 2]
        );
        fs.truncate("/file", 1 << 40).await.expect("extended");
        assert_eq!(cells_of(&file, wide_cells()).await, Vec::from_iter(wide_cells().take(3)));
        write_cells(&file, wide_cells()).await;
        assert_eq!(file.refill(&[7; 9000]).await, Ok(9000));
        file.close().await.expect("closed");
        assert_eq!(fs.read_file("/file").await, Ok(vec![7; 9000]));
    });
}

#[test]
fn a_file_on_more_vpools_than_a_transaction_has_parts_gets_a_hole() {
    with_wide_files(async |_, _, file| {
        let (size, last) = (file.size().await, wide_cells().end - 1);
        file.punch((WIDE_CELL + 1) * MIB..last * MIB, 0).await.expect("punched");
        assert_eq!((cells_of(&file, wide_cells()).await, file.size().await), (vec![WIDE_CELL, last], size));
        file.close().await.expect("closed");
    });
}

#[test]
fn a_file_on_more_vpools_than_a_transaction_has_parts_is_removed_while_open() {
    with_wide_files(async |tree, _, file| {
        limited(tree).await.unlink("/file").await.expect("removed");
        assert_eq!(cells_of(&file, wide_cells()).await, Vec::from_iter(wide_cells()));
        file.close().await.expect("closed");
    });
}

#[test]
fn appends_beside_a_wide_cut_leave_no_bytes_beyond_the_size() {
    with_wide_files(async |tree, fs, file| {
        let other = limited(tree).await.open("/file").await.expect("opened");
        let append = async {
            for _ in 0..6 {
                other.append(IoBuffer::copy_of(b"line")).await.1.expect("appended");
                tree.sleep(Duration::from_micros(tree.below(3000) as u64)).await;
            }
        };
        both(append, fs.truncate("/file", MIB)).await.1.expect("cut");
        let (size, end) =
            (file.size().await.expect("a size"), array(tree, file.object()).size(Epoch::MAX).await);
        assert!((MIB..=MIB + 24).contains(&size) && end.is_ok_and(|end| end <= size), "{size}");
        other.close().await.and(file.close().await).expect("closed");
    });
}

#[test]
fn a_wide_cut_that_is_broken_off_leaves_a_shorter_file() {
    let leaves_prefixes = |canary: Option<Defect>| {
        let cluster = Cluster::sized(2, VPOOLS, true, 2 << 30);
        canary.into_iter().for_each(|canary| cluster.sim.plant(canary));
        cluster.run(&cluster.client(), async |tree| {
            let fs = limited(&tree).await;
            let file = fs.create("/file", of_class(SX)).await.expect("made");
            write_cells(&file, wide_cells()).await;
            file.close().await.expect("closed");
            let (file, mut sizes) =
                (fs.open("/file").await.expect("opened"), std::collections::BTreeSet::new());
            for attempt in 1.. {
                let cut =
                    race(fs.truncate("/file", 0), tree.sleep(attempt * Duration::from_micros(500))).await;
                tree.sleep(Duration::from_millis(100)).await;
                let size = file.size().await.expect("a size");
                if !cells_of(&file, wide_cells()).await.into_iter().eq(WIDE_CELL..size.div_ceil(MIB)) {
                    return false;
                }
                sizes.insert(size);
                if let Either::First(cut) = cut {
                    cut.expect("cut");
                    break;
                }
            }
            assert!(sizes.len() > 2 && sizes.contains(&0), "no cut was broken off: {sizes:?}");
            true
        })
    };
    assert!(leaves_prefixes(None) && !leaves_prefixes(Some(UNSIZED_CUT)));
}

/// What the S3 gateway does for a large PUT, and for an upload whose last parts are left out.
#[test]
fn a_file_without_a_name_is_published_in_a_pool_of_more_vpools_than_parts() {
    // More than one batch of a removal.
    let cluster = Cluster::sized(2, 70, true, 8 << 30);
    cluster.run(&cluster.client(), async |tree| {
        let (root, cells) = (limited(&tree).await.root(), 1024..1024 + 70);
        let fs = limited(&tree).await;
        for class in [SX, dynamic()] {
            let (file, _) =
                fs.root().create_unnamed(&NewEntry::new(Kind::File, of_class(class))).await.expect("made");
            write_cells(&file, cells.clone()).await;
            let (from, to) =
                (file.finish().await.expect("finished"), fs.root().look(b"key").await.expect("free"));
            let publish = async |cells: u64| {
                let mut changes = Changes::default();
                changes.size = Some(cells * MIB);
                fs.edit(&[Edit::Publish(&from, &to, &changes)]).await.map_err(|error| error.errno())
            };
            assert_eq!(publish(1030).await, Err(errno::EINVAL), "more shards than one edit cuts");
            assert_eq!(publish(1090).await, Ok(true));
            assert_eq!(cells_of(&file, cells.clone()).await, Vec::from_iter(1024..1090));
            let object = file.object();
            assert_eq!(array(&tree, object).size(Epoch::MAX).await, Ok(1089 * MIB + 5));
            file.close().await.and(fs.sync().await).expect("closed");
            root.unlink(b"key").await.expect("removed");
            assert!(is_gone(&tree, object).await);
        }
    });
}
