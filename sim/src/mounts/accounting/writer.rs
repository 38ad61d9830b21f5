//! The only client that changes the tree. So it knows what the sums must be.

use daos::{Container, DaosError, Epoch, File, ObjectId, Objects, OpenOptions, Pool};
use daos_dsp::{
    Attributes, SetAttributes,
    accounting::{Account, Limits, Resource, Watch, is_own_snapshot},
};
use daos_xstream_sim::SimEnv;

use super::{
    COUNTED, Known, Promise, below, pause,
    tree::{Node, Sums, Tree, is_below},
};
use crate::mounts::system::Files;

const NAMES: usize = 4;
const OWNERS: usize = 3;
/// A round or a rollback may fail beside a fault, and is repeated.
const ATTEMPTS: usize = 20;
/// The limit of each user but root, in files and folders.
const FILES_MAX: u64 = 4;

struct Writer<'a> {
    env: &'a SimEnv,
    pool: &'a Pool<SimEnv>,
    known: &'a Known,
    container: Container<SimEnv>,
    files: Files,
    tree: Tree,
    /// A file that stays open, and grows.
    open: Option<File<Objects<SimEnv>>>,
    snapshot: Option<(Epoch, Tree)>,
}

pub(super) async fn live(env: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    let container = pool.container_open(COUNTED, OpenOptions::WRITE).await?;
    let files = container.mount().await?;
    files.set_limits(Account::DefaultUser, Some(Limits { bytes: None, files: Some(FILES_MAX) })).await?;
    let tree = Tree { paths: [(String::new(), files.root().object())].into(), nodes: Default::default() };
    let mut writer = Writer { env, pool, known, container, files, tree, open: None, snapshot: None };
    writer.end_disruption().await?;
    while !known.model.is_ending.get() && known.model.first_breach().is_none() {
        match below(env, 200) {
            0 => writer.lose_snapshot().await?,
            1 | 2 => writer.snapshot_or_roll_back().await?,
            3..6 => writer.check_orphan().await?,
            6..14 => writer.check().await?,
            14..40 => writer.use_open_file().await?,
            _ => writer.change().await?,
        }
        known.model.operations.update(|operations| operations + 1);
        pause(env, below(env, 100)).await;
    }
    writer.close().await?;
    writer.check().await?;
    writer.container.close().await
}

impl Writer<'_> {
    fn any(&self, is_folder: bool) -> Option<String> {
        let paths =
            Vec::from_iter(self.tree.paths.keys().filter(|path| self.tree.is_folder(path) == is_folder));
        paths.get(below(self.env, paths.len().max(1))).map(|path| (*path).clone())
    }

    fn node(&mut self, object: ObjectId) -> &mut Node {
        self.tree.nodes.get_mut(&object).expect("it has a name")
    }

    async fn change(&mut self) -> Result<(), DaosError> {
        let (dice, files) = (below(self.env, 16), self.files.clone());
        let (is_folder, [uid, gid]) = (dice >= 12, [0; 2].map(|_| below(self.env, OWNERS) as u32));
        let parent = self.any(true).expect("the root is a folder");
        let to = format!("{parent}/{}{}", if is_folder { 'd' } else { 'f' }, below(self.env, NAMES));
        let (there, attributes) = (self.tree.paths.get(&to).copied(), Attributes::new(0o755, uid, gid));
        let from = self.any(is_folder).unwrap_or_default();
        let chosen = (!from.is_empty()).then_some(self.tree.paths[&from]);
        let is_open = |object| self.open.as_ref().is_some_and(|open| Some(open.object()) == object);
        self.known.model.log(|| format!("change {dice} of {from:?} and {to:?}"));
        match (dice, chosen, there) {
            (0..3 | 12, _, None) if to.len() < 16 => {
                let object = match dice {
                    12 => files.mkdir(&to, attributes).await?.object(),
                    // Too long for a listing of changes.
                    2 => {
                        files.symlink([b'x'; 600], &to, attributes).await?;
                        files.lstat(&to).await?.object
                    }
                    _ => {
                        files.create(&to, attributes).await?.close().await?;
                        files.lstat(&to).await?.object
                    }
                };
                let size = (!is_folder).then_some(if dice == 2 { 600 } else { 0 });
                self.tree.paths.insert(to, object);
                self.tree.nodes.insert(object, Node { uid, gid, size });
            }
            (3..6 | 13, Some(object), _) if files.readlink(&from).await.is_err() => {
                let size = (!is_folder && dice != 3).then(|| below(self.env, 20_000) as u64);
                let set = SetAttributes { uid: Some(uid), gid: Some(gid), size, ..SetAttributes::default() };
                files.set_attributes(&from, set).await?;
                *self.node(object) = Node { uid, gid, size: size.or(self.node(object).size) };
            }
            (6 | 7, Some(object), None) => {
                files.link(&from, &to).await?;
                self.tree.paths.insert(to, object);
            }
            (8 | 9, Some(_), _) if !is_open(chosen) => {
                files.unlink(&from).await?;
                self.tree.remove(&from);
            }
            (10 | 11, Some(_), _) | (14, Some(_), None)
                if chosen != there && !is_open(there) && !is_below(&to, &from) =>
            {
                files.rename(&from, &to).await?;
                self.tree.rename(&from, &to);
            }
            (15, Some(_), _) if !self.tree.paths.keys().any(|path| is_below(path, &from)) => {
                files.rmdir(&from).await?;
                self.tree.remove(&from);
            }
            _ => {}
        }
        Ok(())
    }

    /// Opens a regular file, if the dice find one.
    async fn open_any(&self) -> Result<Option<File<Objects<SimEnv>>>, DaosError> {
        match self.any(false) {
            Some(path) if self.files.readlink(&path).await.is_err() => {
                Ok(Some(self.files.open(&path).await?))
            }
            _ => Ok(None),
        }
    }

    async fn use_open_file(&mut self) -> Result<(), DaosError> {
        let Some(file) = self.open.clone() else {
            self.open = self.open_any().await?;
            return Ok(());
        };
        if below(self.env, 10) == 0 {
            drop(file);
            return self.close().await;
        }
        let offset = self.node(file.object()).size.unwrap_or(0).max(5000);
        self.known.model.log(|| format!("write at {offset} of {}", file.object()));
        file.write_at(offset, &[1; 1000]).await?;
        self.node(file.object()).size = Some(offset + 1000);
        Ok(())
    }

    async fn close(&mut self) -> Result<(), DaosError> {
        match self.open.take() {
            Some(file) => Ok(file.close().await?),
            None => Ok(()),
        }
    }

    /// The sums after a round, with those of all folders of the model.
    async fn counted(&self) -> Result<Sums, DaosError> {
        for attempt in 1.. {
            match self.known.account(&self.container, None).await {
                Ok(_) => break,
                Err(error) if attempt == ATTEMPTS => return Err(error),
                Err(_) => pause(self.env, 1000).await,
            }
        }
        let folders =
            Vec::from_iter(self.tree.sums().into_keys().filter(|one| matches!(one, Account::Folder(_))));
        let mut quotas = [self.files.quotas().await?, self.files.quotas_of(&folders).await?].concat();
        quotas.retain(|quota| quota.account != Account::DefaultUser);
        let sums = quotas
            .iter()
            .map(|quota| (quota.account, [quota.usage.bytes, quota.usage.files, quota.usage.folders]));
        Ok(sums.collect())
    }

    fn compare(&self, counted: &Sums) {
        let expected = self.tree.sums();
        let accounts = std::collections::BTreeSet::from_iter(expected.keys().chain(counted.keys()));
        if let Some(wrong) = accounts.into_iter().find(|one| expected.get(one) != counted.get(one)) {
            let story = format!("{wrong:?} has {:?}, and not {:?}", counted.get(wrong), expected.get(wrong));
            self.known.model.breach(Promise::SumsAreExact, story);
        }
    }

    async fn check(&self) -> Result<(), DaosError> {
        let (faults, counted) = (self.known.model.faults.get(), self.counted().await?);
        self.compare(&counted);
        let exceeded = Watch::new(&self.files).exceeded().await;
        // A watch does not wait for a silent target.
        let is_calm = faults.is_multiple_of(2) && faults == self.known.model.faults.get();
        for user in (0..OWNERS as u32).map(Account::User) {
            let is_over = user != Account::User(0)
                && counted.get(&user).is_some_and(|sum| sum[1] + sum[2] >= FILES_MAX);
            let is_refused = exceeded.check([user], Resource::Files).is_err();
            if is_refused != is_over && (is_refused || is_calm) {
                self.known
                    .model
                    .breach(Promise::SumsAreExact, format!("{user:?} in {exceeded:?} with {counted:?}"));
            }
        }
        Ok(())
    }

    /// A removed file counts until it is closed.
    async fn check_orphan(&mut self) -> Result<(), DaosError> {
        self.close().await?;
        let faults = self.known.model.faults.get();
        let Some(file) = self.open_any().await? else { return Ok(()) };
        let object = file.object();
        self.known.model.log(|| format!("remove the open {object}"));
        for (path, _) in Vec::from_iter(self.tree.paths.extract_if(.., |_, named| *named == object)) {
            self.files.unlink(&path).await?;
        }
        let counted = self.counted().await?;
        // An engine that crashes may forget the use.
        if faults.is_multiple_of(2) && faults == self.known.model.faults.get() {
            self.compare(&counted);
        }
        let _ = file.close().await;
        self.tree.nodes.remove(&object);
        // Its target removes it in the background.
        for _ in 0..10 * ATTEMPTS {
            if self.counted().await? == self.tree.sums() {
                break;
            }
            pause(self.env, 200).await;
        }
        self.check().await
    }

    fn begin_disruption(&self) {
        self.known.disruptions.update(|count| count + 1);
    }

    async fn end_disruption(&self) -> Result<(), DaosError> {
        self.check().await?;
        self.known.disruptions.update(|count| count + 1);
        Ok(())
    }

    /// A promoted mirror lacks the snapshot, too.
    async fn lose_snapshot(&self) -> Result<(), DaosError> {
        self.begin_disruption();
        if let Some(snapshot) = self.container.snapshot_list().await?.into_iter().find(is_own_snapshot) {
            self.known.model.log(|| format!("destroy {snapshot:?}"));
            // A job may be faster.
            let _ = self.container.snapshot_destroy(snapshot.epoch).await;
        }
        self.end_disruption().await
    }

    async fn snapshot_or_roll_back(&mut self) -> Result<(), DaosError> {
        self.close().await?;
        let Some((epoch, tree)) = self.snapshot.take() else {
            self.snapshot = Some((self.container.snapshot_create(None).await?, self.tree.clone()));
            return Ok(());
        };
        self.known.model.log(|| format!("roll back to {epoch}"));
        self.begin_disruption();
        for attempt in 1.. {
            match self.pool.container_rollback(COUNTED, epoch, true, |_| {}).await {
                Ok(_) => break,
                Err(error) if attempt == ATTEMPTS => return Err(error),
                Err(_) => pause(self.env, 1000).await,
            }
        }
        self.tree = tree;
        self.end_disruption().await
    }
}
