//! Writes that one full target refuses, while another one has room.

use std::time::Duration;

use daos_dsm::{
    client::ObjectAddress,
    rpc::object::{EPOCH_NOW, flags},
};
use daos_dsp::{FileLock, Kind, LockKind, NewEntry, layout::file_object};
use daos_dsr::class;
use daos_xstream::{Bug, IoBuffer, rpc::Status};

use super::{
    cluster::{Cluster, Tree, attributes},
    mounts::mount,
    widening::of_class,
};

const MIB: usize = 1 << 20;

/// Takes all room of a target for large data.
async fn fill(tree: &Tree, ordinal: u32) {
    let (io, object) = (tree.container.objects(), file_object(class::S1, 1, 1));
    for offset in (0..).step_by(MIB / 4) {
        let (at, data) =
            (ObjectAddress { ordinal, map_version: 0, object }, IoBuffer::copy_of(&[9; MIB / 4]));
        if let Err(error) = io.write(at, EPOCH_NOW, flags::LAST_WINS, None, offset, data).await.1 {
            return assert_eq!(error.status(), Status::NO_SPACE);
        }
    }
}

/// The cases in which a file is not its old content with the prefix that the write has reported.
fn cases_with_a_gap(bug: Option<Bug>) -> Vec<usize> {
    let cluster = Cluster::sized(0, 2, true, 64 << 20);
    bug.into_iter().for_each(|bug| cluster.sim.plant(bug));
    cluster.run(&cluster.client(), async |tree| {
        let (mut files, mut wrong) = (Vec::new(), Vec::new());
        // Old length, and offset and length of the write: a new file, an append, two cells, an overwrite, several groups of cells.
        let cases = [
            (0, 0, 4 * MIB),
            (MIB, MIB, 4 * MIB),
            (MIB, MIB, 2 * MIB),
            (3 * MIB, 0, 4 * MIB),
            (0, 0, 12 * MIB),
        ];
        for (number, (old, offset, length)) in cases.into_iter().enumerate() {
            let file = tree.fs.create(format!("/{number}"), of_class(class::SX)).await.expect("a file");
            file.write_at(0, &vec![1; old]).await.expect("written");
            files.push((file, vec![1; old], offset, length));
        }
        fill(&tree, 0).await;
        for (number, (file, mut expected, offset, length)) in files.into_iter().enumerate() {
            let (_, written) = file.write_some(offset as u64, IoBuffer::copy_of(&vec![2; length])).await;
            let written =
                written.inspect_err(|error| assert_eq!(error.errno(), Status::NO_SPACE.0)).unwrap_or(0);
            assert!(written < length, "case {number}: the pool is full");
            expected.resize(expected.len().max(offset + written), 0);
            expected[offset..offset + written].fill(2);
            let size = file.size().await.expect("a size");
            file.close().await.expect("closed");
            let found = tree.remount().await.read_file(format!("/{number}")).await.expect("read");
            wrong.extend((size != expected.len() as u64 || found != expected).then_some(number));
        }
        wrong
    })
}

/// The cells of a write went to their targets at once. The accepted ones made the file longer, and the refused ones read as zeros.
#[test]
fn a_refused_write_leaves_a_reported_prefix_and_no_gap() {
    assert_eq!(cases_with_a_gap(None), [0; 0]);
    assert!(!cases_with_a_gap(Some(Bug::UnorderedCells)).is_empty(), "the check sees nothing");
}

/// Simulated time: the order of the cells must not make their data wait for each other.
#[test]
fn the_cells_of_one_write_travel_at_once() {
    let cluster = Cluster::sized(0, 4, true, 256 << 20);
    let data: Vec<u8> = (0..20 * MIB).map(|at| (at / 4099) as u8).collect();
    let [whole, by_cell] = [data.len(), MIB].map(|bytes| {
        let (data, sim) = (data.clone(), cluster.sim.clone());
        cluster.run(&cluster.client(), async move |tree| {
            let file = tree.fs.create(format!("/{bytes}"), of_class(class::SX)).await.expect("a file");
            let begun = sim.elapsed();
            for (number, part) in data.chunks(bytes).enumerate() {
                file.write_at((number * bytes) as u64, part).await.expect("written");
            }
            let took = sim.elapsed() - begun;
            file.close().await.expect("closed");
            assert!(tree.remount().await.read_file(format!("/{bytes}")).await.expect("read") == data);
            took
        })
    });
    assert!(whole < by_cell * 3 / 4, "{whole:?} in one call, {by_cell:?} in a call for each cell");
}

/// The handover that has stopped the caching is refused then. Programs must not notice.
#[test]
fn locks_that_a_full_pool_cannot_store_go_on_working() {
    let cluster = Cluster::sized(2, 1, true, 32 << 20);
    cluster.run(&cluster.client(), async |tree| {
        let (filler, mount) =
            (tree.fs.mkdir("/filler", attributes()).await.expect("made"), mount(&tree, false));
        let (file, ..) = mount
            .create(&mount.root(), b"file", NewEntry::new(Kind::File, attributes()))
            .await
            .expect("made");
        let lock = async |owner| {
            let lock = FileLock { owner, process: 1, first: owner, last: owner, exclusive: true };
            mount.lock(&file, LockKind::Range, lock).await
        };
        for number in 0.. {
            assert_eq!(lock(1).await, Ok(None));
            let name = format!("{number}");
            if filler.create_with(name.as_bytes(), attributes(), &[1; 4096], 4096, true).await.is_err() {
                break;
            }
        }
        for owner in 2..100 {
            assert_eq!(lock(owner).await, Ok(None));
        }
        mount.stop_caching();
        tree.sleep(Duration::from_secs(4)).await;
        assert!(mount.backlog() > 0, "the pool has taken the locks");
        mount.resume_caching();
        assert_eq!(lock(100).await, Ok(None));
        for owner in 1..=100 {
            assert_eq!(mount.unlock(&file, LockKind::Range, owner, 0, u64::MAX).await, Ok(()));
        }
    });
}
