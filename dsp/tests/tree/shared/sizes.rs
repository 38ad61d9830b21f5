//! The size of a file that is being written, asked for while its writer cuts it.

use std::{cell::Cell, collections::BTreeSet, rc::Rc, time::Duration};

use daos_dsp::UNNOTICED_CUT;
use daos_xstream::{Defect, sync::Notify};

use super::{
    closing::cut_to,
    cluster::{Cluster, Tree, attributes},
    mounts::{begin_until_ready, mount},
};

const MS: Duration = Duration::from_millis(1);
/// The file has some bytes, which its stored size counts, then a hole and one more byte.
const STORED: usize = 100;
const BEFORE: u64 = 24_001;
/// Cuts that raise the stored size, and that lower it.
const CUTS: [u64; 2] = [10_000, 0];
const CALLS: usize = 9;
/// Each call meets a cut after so many different delays.
const DELAYS: usize = 12;

/// Makes one of the calls that tell a size. It calls `begin` right before.
async fn size_by(call: usize, tree: &Tree, name: &str, begin: impl Fn()) -> u64 {
    let (root, bytes) = (tree.fs.root(), name.as_bytes());
    let file = root.open(bytes).await.expect("opened");
    // Its promise ends.
    tree.sleep(100 * MS).await;
    begin();
    match call {
        0 => root.stat(bytes).await.expect("there").size,
        1 => tree.fs.stat(format!("/{name}")).await.expect("there").size,
        2 => root.describe(bytes).await.expect("read").expect("there").0.size,
        3 => root.open_and_read(bytes).await.expect("read").0.size,
        4 => root.open_any(bytes).await.expect("opened").1.size,
        5 => file.stat().await.expect("there").size,
        6 => file.size().await.expect("a size"),
        7 => file.read_bytes(0, 30_000).await.expect("read").len() as u64,
        _ => {
            let mount = mount(tree, false);
            let found = mount.lookup(&mount.root(), bytes).await.expect("looked up").0;
            mount.end().await.expect("ended");
            found.expect("there").1.inode.size
        }
    }
}

/// The calls that have told a size which the file has never had.
fn wrong_calls(seed: u64, after: u64, canary: Option<Defect>) -> BTreeSet<usize> {
    let cluster = Cluster::new(seed, 3);
    canary.into_iter().for_each(|canary| cluster.sim.plant(canary));
    let (writer, reader) = (cluster.client(), cluster.client());
    cluster.engines.iter().for_each(|engine| cluster.sim.set_distance(&reader, engine, 15 * MS));
    let turn = Rc::new((Cell::new(0), Notify::new()));
    let heard = turn.clone();
    begin_until_ready(&cluster, &writer, move |tree, is_ready| {
        let turn = heard.clone();
        async move {
            let mut files = Vec::new();
            for number in 0..CALLS * DELAYS {
                let file = tree.fs.create(format!("/{number}"), attributes()).await.expect("made");
                file.write_at(0, &[1; STORED]).await.expect("written");
                file.write_at(BEFORE - 1, b"x").await.expect("written");
                files.push(file);
            }
            is_ready.set(true);
            for (number, file) in files.iter().enumerate() {
                while turn.0.get() <= number {
                    turn.1.notified().await;
                }
                tree.sleep((number % DELAYS) as u32 * 10 * MS).await;
                file.set_attributes(cut_to(after)).await.expect("cut");
            }
            std::future::pending::<()>().await;
        }
    });
    cluster.run(&reader, async move |tree| {
        let mut wrong = BTreeSet::new();
        for number in 0..CALLS * DELAYS {
            let begin = || {
                turn.0.set(number + 1);
                turn.1.notify_all();
            };
            let size = size_by(number / DELAYS, &tree, &number.to_string(), begin).await;
            wrong.extend((size != BEFORE && size != after).then_some(number / DELAYS));
        }
        wrong
    })
}

#[test]
fn a_size_beside_a_cut_is_the_old_one_or_the_new_one() {
    for (seed, after) in [1, 2].into_iter().zip(CUTS) {
        assert_eq!(wrong_calls(seed, after, None), BTreeSet::new());
        let noticed = wrong_calls(seed, after, Some(UNNOTICED_CUT));
        assert_eq!(noticed, BTreeSet::from_iter(0..CALLS), "the check sees too little");
    }
}
