//! The only client that changes the source. So it knows each state.

use std::collections::BTreeSet;

use daos::{
    Container, DaosError, DsrError, Epoch, OpenOptions, Pool,
    history::{ChangeKind, Frame},
};
use daos_xstream::rpc::Status;
use daos_xstream_sim::SimEnv;

use super::{
    Known, Promise, SOURCE, below, pause,
    tree::{self, Node, ROOT, Spot, Tree},
};
use crate::mounts::system::{Files, attributes};

/// The copy that streams go to.
const TAPE: &str = "tape";
const SNAPSHOTS_KEPT: usize = 4;
const NAMES: usize = 5;
/// A rollback or a stream may fail beside a fault, and is repeated.
const ATTEMPTS: usize = 10;

struct Snapshot {
    epoch: Epoch,
    tree: Tree,
    /// Rollbacks before it.
    rollbacks: usize,
}

struct Writer<'a> {
    env: &'a SimEnv,
    pool: &'a Pool<SimEnv>,
    known: &'a Known,
    container: Container<SimEnv>,
    files: Files,
    tree: Tree,
    snapshots: Vec<Snapshot>,
    /// The source's epoch that the copy shows.
    sent: Option<Epoch>,
}

pub(super) async fn live(env: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    let container = pool.container_open(SOURCE, OpenOptions::WRITE).await?;
    let (files, tree, snapshots) = (container.mount().await?, Tree::default(), Vec::new());
    let mut writer = Writer { env, pool, known, container, files, tree, snapshots, sent: None };
    while !known.model.is_ending.get() {
        match below(env, 40) {
            0..4 => writer.snapshot().await?,
            4..7 => writer.check_changes().await?,
            7..9 => writer.send().await?,
            9 => writer.roll_back().await?,
            _ => writer.change().await?,
        }
        known.model.operations.update(|operations| operations + 1);
        pause(env, below(env, 300)).await;
    }
    known.last.set(Some(writer.tree.digest()));
    writer.container.close().await
}

impl Writer<'_> {
    fn any(&self, is_wanted: impl Fn(&Node) -> bool) -> Option<u64> {
        let numbers =
            Vec::from_iter(self.tree.0.iter().filter(|(_, node)| is_wanted(node)).map(|(number, _)| *number));
        numbers.get(below(self.env, numbers.len().max(1))).copied()
    }

    fn any_spot(&self, letter: char) -> Spot {
        let folder = self.any(|node| node.bytes.is_none()).filter(|_| below(self.env, 3) > 0);
        (folder.unwrap_or(ROOT), format!("{letter}{}", below(self.env, NAMES)))
    }

    /// Notes the state that the next call makes: a mirror may see it before that call returns.
    fn expect(&mut self, what: &str, change: impl FnOnce(&mut Tree)) {
        self.known.model.log(|| what.to_owned());
        change(&mut self.tree);
        self.known.states.borrow_mut().insert(self.tree.digest());
    }

    /// One call that changes the tree in one step.
    async fn change(&mut self) -> Result<(), DaosError> {
        let (number, dice) = (self.known.model.next(), below(self.env, 12));
        let is_folder = dice >= 10;
        let spot = self.any_spot(if is_folder { 'd' } else { 'f' });
        let (path, there, files) = (self.tree.path(&spot), self.tree.at(&spot), self.files.clone());
        let chosen = self.any(|node| node.bytes.is_none() == is_folder);
        let chosen = chosen.map(|chosen| (chosen, self.tree.path(&self.tree.0[&chosen].spot)));
        match (dice, there, chosen) {
            (0..3 | 10, None, _) if !is_folder || path.len() < 8 => {
                self.expect(&format!("make {path}"), |tree| {
                    drop(tree.0.insert(number, Node { spot, bytes: (!is_folder).then(Vec::new) }))
                });
                match is_folder {
                    true => drop(files.mkdir(&path, attributes()).await?),
                    false => files.create(&path, attributes()).await?.close().await?,
                }
            }
            (3..7, _, Some((file, path))) => {
                let first_block = files.superblock().options.first_block_bytes as usize;
                let offset =
                    if dice == 3 { below(self.env, 1000) } else { first_block + below(self.env, 10_000) };
                let data =
                    number.to_le_bytes().repeat(1 + below(self.env, if dice == 3 { 20 } else { 1000 }));
                self.expect(&format!("write {} at {offset} of {path}", data.len()), |tree| {
                    let bytes = tree.0.get_mut(&file).and_then(|node| node.bytes.as_mut()).expect("a file");
                    bytes.resize(bytes.len().max(offset + data.len()), 0);
                    bytes[offset..][..data.len()].copy_from_slice(&data);
                });
                let file = files.open(&path).await?;
                file.write_at(offset as u64, &data).await?;
                file.close().await?;
            }
            (7, _, Some((file, path))) => {
                self.expect(&format!("remove {path}"), |tree| drop(tree.0.remove(&file)));
                files.unlink(&path).await?;
            }
            (8 | 9, _, Some((moved, from))) | (11, None, Some((moved, from))) if !path.starts_with(&from) => {
                self.expect(&format!("move {from} to {path}"), |tree| {
                    tree.0.retain(|number, _| Some(*number) != there);
                    tree.0.get_mut(&moved).expect("it is there").spot = spot;
                });
                files.rename(&from, &path).await?;
            }
            _ => {}
        }
        Ok(())
    }

    async fn snapshot(&mut self) -> Result<(), DaosError> {
        let (epoch, rollbacks) =
            (self.container.snapshot_create(None).await?, self.known.mixed.borrow().len());
        self.known.model.log(|| format!("snapshot {epoch}"));
        self.snapshots.push(Snapshot { epoch, tree: self.tree.clone(), rollbacks });
        let gone = below(self.env, SNAPSHOTS_KEPT);
        if self.snapshots.len() > SNAPSHOTS_KEPT && Some(self.snapshots[gone].epoch) != self.sent {
            self.container.snapshot_destroy(self.snapshots.remove(gone).epoch).await?;
        }
        Ok(())
    }

    fn any_snapshot(&self) -> Option<&Snapshot> {
        self.snapshots.get(below(self.env, self.snapshots.len().max(1)))
    }

    async fn check_changes(&self) -> Result<(), DaosError> {
        let (Some(one), Some(other)) = (self.any_snapshot(), self.any_snapshot()) else { return Ok(()) };
        let (from, to) = if one.epoch < other.epoch { (one, other) } else { (other, one) };
        let mut changes =
            self.container.path_changes(from.epoch, to.epoch).await?.keeping_at_most(3 << below(self.env, 4));
        let (mut listed, expected) = (BTreeSet::new(), from.tree.changes_until(&to.tree));
        while let page @ [_, ..] = &changes.next(1 + below(self.env, 8)).await?[..] {
            listed.extend(page.iter().map(tree::change_of));
        }
        // A rollback writes the same bytes again.
        listed.retain(|change| {
            expected.contains(change) || change.0 != ChangeKind::Changed || from.rollbacks == to.rollbacks
        });
        if listed != expected {
            let wrong = Vec::from_iter(
                listed.symmetric_difference(&expected).map(|change| (change, listed.contains(change))),
            );
            let story = format!("from {} to {}, with whether it was listed: {wrong:?}", from.epoch, to.epoch);
            self.known.model.breach(Promise::ChangesAreComplete, story);
        }
        Ok(())
    }

    /// Rolls back while the data of a removed file waits to be freed.
    async fn roll_back(&mut self) -> Result<(), DaosError> {
        let Some((epoch, tree)) = self.any_snapshot().map(|snapshot| (snapshot.epoch, snapshot.tree.clone()))
        else {
            return Ok(());
        };
        let mut open = None;
        if let Some(file) = self.any(|node| node.bytes.as_ref().is_some_and(|bytes| bytes.len() > 2000)) {
            let path = self.tree.path(&self.tree.0[&file].spot);
            open = Some(self.files.open(&path).await?);
            self.expect(&format!("remove the open {path}"), |tree| drop(tree.0.remove(&file)));
            self.files.unlink(&path).await?;
        }
        self.known.model.log(|| format!("roll back to {epoch}"));
        let begun = self.container.settle(None).await?;
        self.known.mixed.borrow_mut().push(begun..=Epoch::MAX);
        for attempt in 1.. {
            match self.pool.container_rollback(SOURCE, epoch, true, |_| {}).await {
                Ok(done) => {
                    self.container.snapshot_destroy(done.before).await?;
                    break;
                }
                Err(error) if attempt == ATTEMPTS => return Err(error),
                Err(_) => pause(self.env, 1000).await,
            }
        }
        let ended = self.container.settle(None).await?;
        *self.known.mixed.borrow_mut().last_mut().expect("it has begun") = begun..=ended;
        self.tree = tree;
        if let Some(file) = open {
            // Its entry among the orphans is gone.
            let _ = file.close().await;
            pause(self.env, 2000).await;
        }
        if tree::read(&self.files).await? != self.tree.digest() {
            self.known
                .model
                .breach(Promise::UndoIsExact, format!("the tree is not that of {epoch} after a rollback"));
        }
        Ok(())
    }

    /// Sends a newer snapshot than the copy has, whole or cut, and compares what the copy shows then.
    async fn send(&mut self) -> Result<(), DaosError> {
        let Some(epoch) =
            self.any_snapshot().map(|snapshot| snapshot.epoch).filter(|epoch| Some(*epoch) > self.sent)
        else {
            return Ok(());
        };
        let (mut sending, is_cut) = (self.container.send(epoch, self.sent).await?, below(self.env, 2) == 0);
        let next = async || match sending.next().await? {
            Frame::End if is_cut => Err(DaosError::from(DsrError::GivenUp)),
            frame => Ok(frame),
        };
        let received = self.pool.container_receive(TAPE, next, |_| {}).await;
        self.known.model.log(|| format!("send {epoch} since {:?}: {received:?}", self.sent));
        let copy = match self.pool.container_open(TAPE, OpenOptions::READ).await {
            Err(error) if error.status() == Status::NOT_FOUND.0 && received.is_err() => return Ok(()),
            opened => opened?,
        };
        let state = copy.handle().copy_state().await?.filter(|state| state.shown != Epoch::ZERO);
        let shown = state.map(|state| state.source_epoch);
        let is_expected = shown == Some(epoch) && !is_cut || shown == self.sent && received.is_err();
        self.sent = shown;
        let digest = self
            .snapshots
            .iter()
            .find(|snapshot| Some(snapshot.epoch) == shown)
            .map(|snapshot| snapshot.tree.digest());
        let read = async { Ok::<_, DaosError>(tree::read(&copy.mount().await?).await?) }.await;
        if !is_expected || read.ok() != digest {
            self.known
                .model
                .breach(Promise::CopyShowsOneMoment, format!("the copy is not {shown:?} after {received:?}"));
        }
        copy.close().await
    }
}
