//! Conditional edits, on which S3 builds `If-Match` and versions.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_dsp::{BLIND_EDIT, Changes, Edit, FsError, Kind, NewEntry};
use daos_xstream::Defect;
use daos_xstream_sim::Loss;

use super::cluster::{Cluster, Tree, attributes};

const CLIENTS: usize = 4;
const STEPS: u8 = 40;

/// Even counts fit into one transaction. Odd ones are written into a file without a name first.
fn content(count: u8) -> Vec<u8> {
    vec![count; if count.is_multiple_of(2) { 5000 } else { 70_000 }]
}

/// Tries to raise the counter by one. Returns the new count, and whether this client has stored it.
async fn step(tree: &Tree) -> Result<(u8, bool), FsError> {
    let (root, new) = (tree.fs.root(), NewEntry::new(Kind::File, attributes()));
    let seen = root.look(b"counter").await?;
    let count = seen.first_bytes().first().map_or(1, |count| count + 1);
    if count.is_multiple_of(2) {
        return Ok((count, tree.fs.edit(&[Edit::Create(&seen, &new, &content(count))]).await?));
    }
    let (file, _) = root.create_unnamed(&new).await?;
    file.write_at(0, &content(count)).await?;
    let mut changes = Changes::default();
    changes.size = Some(content(count).len() as u64);
    let has_won = tree.fs.edit(&[Edit::Publish(&file.finish().await?, &seen, &changes)]).await?;
    let _ = file.close().await;
    Ok((count, has_won))
}

/// Clients race while engines lose power. Returns whether each count had one winner, and the last one is whole.
fn has_single_winners(seed: u64, defect: Option<Defect>) -> bool {
    let cluster = Cluster::formatted(seed, 3, seed < 2);
    defect.into_iter().for_each(|defect| cluster.sim.plant(defect));
    let (won, ended) = (Rc::new(RefCell::new(Vec::new())), Rc::new(Cell::new(0)));
    for _ in 0..CLIENTS {
        let (won, ended) = (won.clone(), ended.clone());
        cluster.begin(&cluster.client(), move |tree| {
            let (won, ended) = (won.clone(), ended.clone());
            async move {
                while won.borrow().len() < STEPS.into() {
                    match step(&tree).await {
                        Ok((count, true)) => won.borrow_mut().push(count),
                        Ok(_) => {}
                        Err(error) => panic!("{error}"),
                    }
                }
                ended.set(ended.get() + 1);
            }
        });
    }
    for steps in [10, 21] {
        cluster.sim.run_until(Duration::from_secs(600), || won.borrow().len() >= steps).expect("they go on");
        cluster.restart(Loss::Power);
    }
    cluster.sim.run_until(Duration::from_secs(600), || ended.get() == CLIENTS).expect("they end");
    let mut won = won.take();
    won.sort_unstable();
    let last = cluster.run(&cluster.client(), async |tree| tree.fs.read_file("/counter").await);
    last == Ok(content(won.len() as u8)) && won.iter().copied().eq(1..=won.len() as u8)
}

#[test]
fn each_step_of_a_counter_has_one_winner() {
    (0..4).for_each(|seed| assert!(has_single_winners(seed, None), "seed {seed}"));
    assert!(!has_single_winners(0, Some(BLIND_EDIT)), "the check sees nothing");
}

#[test]
fn a_write_in_place_refuses_all_parts_of_an_edit() {
    for packed in [false, true] {
        let cluster = Cluster::formatted(2, 2, packed);
        cluster.run(&cluster.client(), async |tree| {
            let (root, new) = (tree.fs.root(), NewEntry::new(Kind::File, attributes()));
            let file = tree.fs.create("/a", attributes()).await.expect("made");
            file.write_at(0, b"one").await.expect("written");
            let (stale, kept) =
                (root.look(b"a").await.expect("seen"), root.presume_free(b"kept").expect("a name"));
            file.write_at(0, b"two").await.expect("written");
            assert_eq!(
                tree.fs.edit(&[Edit::Create(&kept, &new, b""), Edit::Remove(&stale)]).await,
                Ok(false)
            );
            let seen = root.look(b"a").await.expect("seen");
            assert_eq!(
                tree.fs.edit(&[Edit::Create(&seen, &new, b"new"), Edit::Move(&seen, &kept)]).await,
                Ok(true)
            );
            file.write_at(3, b"!").await.expect("the handle follows its file");
            assert_eq!(tree.fs.read_file("/kept").await, Ok(b"two!".to_vec()));
            assert_eq!(tree.fs.read_file("/a").await, Ok(b"new".to_vec()));
        });
    }
}
