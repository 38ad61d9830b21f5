//! The power fails at every step of the drives, while three tasks change files of their own.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_xstream::{Bug, Rng, join_all};

use super::*;

const CLUSTERS: u64 = 6;
const TASKS: usize = 3;

/// By path and offset: the values that the bytes of a block may have. Other blocks are zeros.
type Files = BTreeMap<String, BTreeMap<u64, Vec<u8>>>;

/// The files of one task before the call that is under way, and after it.
type Model = Rc<RefCell<[Files; 2]>>;

/// The first and the last block of each cluster.
fn places() -> impl Iterator<Item = u64> {
    (0..CLUSTERS).flat_map(|cluster| [cluster * CLUSTER_BYTES, (cluster + 1) * CLUSTER_BYTES - BLOCK])
}

async fn work(env: &SimEnv, task: usize, model: &Model) {
    let choose = |bound: u64| env.rng().next_u64() % bound;
    let name = || format!("pools/{task}/{}", choose(2));
    let expect = |change: &dyn Fn(&mut Files)| change(&mut model.borrow_mut()[1]);
    for byte in (1..=24).map(|step| step + 50 * task as u8) {
        let (path, other) = (name(), name());
        match (env.media().open(&path, OpenOptions::default()).await, choose(8)) {
            (Err(_), _) => {
                expect(&|files| drop(files.insert(path.clone(), BTreeMap::new())));
                create(env, &path, CLUSTERS).await.unwrap();
            }
            (Ok(_), 0) => {
                expect(&|files| drop(files.remove(&path)));
                env.media().remove(&path).await.unwrap();
            }
            (Ok(_), 1) => {
                expect(&|files| drop(files.remove(&path).map(|file| files.insert(other.clone(), file))));
                env.media().rename(&path, &other).await.unwrap();
            }
            (Ok(file), 2) => {
                let start = choose(CLUSTERS - 1) * CLUSTER_BYTES;
                let range = start..start + 2 * CLUSTER_BYTES;
                expect(&|files| files.get_mut(&path).unwrap().retain(|offset, _| !range.contains(offset)));
                file.discard(start, 2 * CLUSTER_BYTES).await.unwrap();
            }
            (Ok(file), dice) => {
                // Across the border of two clusters.
                let offset = (1 + choose(CLUSTERS - 1)) * CLUSTER_BYTES - BLOCK;
                let both = [offset, offset + BLOCK];
                expect(&|files| {
                    both.iter()
                        .for_each(|at| files.get_mut(&path).unwrap().entry(*at).or_insert(vec![0]).push(byte))
                });
                let durability = if dice == 3 { Durability::Volatile } else { Durability::Durable };
                file.write(offset, IoBuffer::copy_of(&[byte; 2 * BLOCK_BYTES]), durability).await.1.unwrap();
                if durability == Durability::Volatile {
                    file.flush().await.unwrap();
                }
                expect(&|files| files.get_mut(&path).unwrap().extend(both.map(|at| (at, vec![byte]))));
            }
        }
        let [before, after] = &mut *model.borrow_mut();
        before.clone_from(after);
    }
}

async fn matches(env: &SimEnv, task: usize, files: &Files) -> bool {
    let names = env.media().list(&format!("pools/{task}")).await.unwrap();
    let mut is_same = names.iter().map(|name| format!("pools/{task}/{name}")).eq(files.keys().cloned());
    for (path, blocks) in files {
        let Ok(file) = env.media().open(path, OpenOptions::default()).await else { return false };
        for offset in places() {
            let allowed = blocks.get(&offset).map_or(&[0][..], Vec::as_slice);
            is_same &=
                read(&file, offset).await.unwrap().iter().step_by(8).all(|byte| allowed.contains(byte));
        }
    }
    is_same
}

/// Whether all is as acknowledged after a crash at this step; `None`: the work has ended before.
fn survives(seed: u64, drives: usize, unit: usize, step: u64, bug: Option<Bug>) -> Option<bool> {
    let engine = Engine::new(seed, &vec![Roles::ALL; drives]);
    engine.drives.iter().for_each(|drive| drive.state().lacks_fua = seed > 3);
    bug.into_iter().for_each(|bug| engine.sim.plant(bug));
    let (models, has_ended) = (<[Model; TASKS]>::default(), Rc::new(Cell::new(false)));
    engine.node.start(|env| {
        let (models, has_ended) = (models.clone(), has_ended.clone());
        async move {
            join_all(models.iter().enumerate().map(|(task, model)| work(&env, task, model))).await;
            has_ended.set(true);
        }
    });
    let crash_after = |count: u64| {
        let steps = || engine.drives.iter().map(|drive| drive.state().steps).sum::<u64>();
        let end = steps() + count;
        engine.sim.run_until(Duration::from_secs(10), || steps() >= end || has_ended.get()).unwrap();
        engine.cut_power(unit);
    };
    crash_after(step);
    // Once more while it starts.
    engine.node.start(|env| {
        let mounted = mount(env, engine.drives.clone());
        async { mounted.await.unwrap() }
    });
    crash_after(step % (4 * drives as u64));
    engine.restart().unwrap();
    let is_right = engine.run(async move |env| {
        let mut is_right = true;
        for (task, [before, after]) in models.iter().map(|model| model.take()).enumerate() {
            is_right &= matches(&env, task, &before).await || matches(&env, task, &after).await;
        }
        env.media().remove("pools").await.unwrap();
        is_right
    });
    assert_eq!(engine.used(), vec![0; drives], "no cluster leaks");
    (!has_ended.get()).then_some(is_right)
}

#[test]
fn acknowledged_changes_survive_a_crash_at_every_step() {
    for (seed, drives, unit) in [(1, 1, 512), (2, 3, 512), (3, 2, 8), (4, 1, 512)] {
        let outcomes: Vec<bool> = (0..).map_while(|step| survives(seed, drives, unit, step, None)).collect();
        assert!(outcomes.len() > 200, "{} steps", outcomes.len());
        assert_eq!(outcomes.iter().position(|is_right| !is_right), None, "seed {seed}");
    }
}

#[test]
fn planted_bugs_are_noticed() {
    for bug in [Bug::StaleCluster, Bug::UnrecordedCluster] {
        assert!(
            (0..).map_while(|step| survives(1, 1, 512, step, Some(bug))).any(|is_right| !is_right),
            "{bug:?}"
        );
    }
}

#[test]
fn the_table_survives_crashes_while_it_changes_its_area() {
    // An area takes 256 frames behind its snapshot, each in three steps.
    for step in 3 * 254..3 * 258 {
        let (engine, made) = (Engine::new(step, &[Roles::ALL]), Rc::new(Cell::new(0)));
        engine.drives[0].state().lacks_fua = true;
        let end = engine.drives[0].state().steps + step;
        engine.node.start(|env| {
            let made = made.clone();
            async move {
                while create(&env, &format!("pools/{}", made.get()), 1).await.is_ok() {
                    made.update(|made| made + 1);
                }
            }
        });
        engine.sim.run_until(Duration::from_secs(10), || engine.drives[0].state().steps >= end).unwrap();
        engine.restart().unwrap();
        let found = engine.run(async |env| env.media().list("pools").await.unwrap().len());
        assert!(made.get() > 250 && [made.get(), made.get() + 1].contains(&found));
    }
}
