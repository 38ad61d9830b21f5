//! Answers the [questions](daos_program::undo) of `daos filesystem removed`, `versions` and `restore`.
//!
//! # Invariants
//!
//! * A caller has opened the folder, so the kernel has checked the right to list it.
//! * A caller hears of the files that were their own, and of the names in a folder that was and is their own.
//! * Nothing here changes a file, or tells its content.

use std::{collections::BTreeMap, rc::Rc};

use daos::{
    Epoch,
    fs::Kind,
    history::{FileVersion, Removal, RemovalSource, RemovalsCursor},
};
use daos_program::{
    moments,
    output::Failure,
    undo::{self, Question},
};
use daos_xstream_local::mounts::Frame;

use crate::{
    calls::{Call, past},
    errors::{EAGAIN, EINVAL, ENOENT, ENOTTY, EOPNOTSUPP, Refused},
    state::{
        nodes::Entry,
        session::{Past, Session},
        tree::Tree,
    },
};

/// The versions of a path that a mount lists. Each takes some requests, and a call has to end in time.
const VERSIONS_MAX: usize = 1000;

/// The frame that answers the one of a call on the open folder `handle`.
pub async fn answer(tree: &Tree, call: &Call, handle: u64, frame: &[u8]) -> Result<Vec<u8>, Refused> {
    let folder =
        tree.nodes.get(call.node()).ok().filter(|entry| entry.kind == Kind::Directory).ok_or(ENOTTY)?;
    let ((offset, question), _): ((u32, Question), _) =
        postcard::take_from_bytes(frame).map_err(|_| EINVAL)?;
    let answer: Rc<[u8]> = match (tree.long_answers.take(handle), offset) {
        (_, 0) => Asker { session: &tree.session(), folder: &folder, uid: call.header().uid }
            .answer(question)
            .await
            .into(),
        (kept, _) => kept.ok_or(EAGAIN)?,
    };
    let (length, rest) = ((answer.len() as u32).to_le_bytes(), answer.get(offset as usize..).ok_or(EINVAL)?);
    let (part, more) = rest.split_at(rest.len().min(size_of::<Frame>() - length.len()));
    if !more.is_empty() {
        tree.long_answers.keep(handle, answer.clone());
    }
    Ok([&length, part].concat())
}

struct Asker<'a> {
    session: &'a Session,
    folder: &'a Entry,
    uid: u32,
}

impl Asker<'_> {
    async fn answer(&self, question: Question) -> Vec<u8> {
        let Session { container, top, settled, .. } = self.session;
        let _turn = match question {
            Question::Removals(..) | Question::PathAt(_) => None,
            _ => Some(settled.turn_of(self.uid).acquire().await),
        };
        match question {
            Question::Removals(only, cursor) => undo::encode(self.removals(only.as_deref(), &cursor).await),
            Question::PathAt(epoch) => undo::encode(self.path_at(epoch).await),
            Question::Times(epochs) => {
                let timeline = container.timeline().await.map_err(Failure::from);
                undo::encode(
                    timeline
                        .map(|timeline| Vec::from_iter(epochs.iter().map(|epoch| timeline.time_ms(*epoch)))),
                )
            }
            Question::EpochAt(time) => undo::encode(moments::epoch_at(container, &time).await),
            Question::Snapshot(name) => undo::encode(moments::snapshot_named(container, &name).await),
            Question::Versions(path) => undo::encode(self.versions(&path).await),
            Question::Previous(path) => {
                top.fs.store_all().await;
                let version = async {
                    Ok::<_, Failure>(
                        container.previous_version(self.whole(&path).await?.as_bytes(), true).await?,
                    )
                };
                let version = version.await;
                undo::encode(
                    version.map(|version| {
                        version.filter(|version| self.owns(version)).map(|version| version.epoch)
                    }),
                )
            }
            Question::Reach => undo::encode(moments::reach(container).await),
        }
    }

    /// The container's path for one of the mount.
    async fn whole(&self, path: &str) -> Result<String, Failure> {
        Ok(self.session.top.locate_root().await? + path)
    }

    /// The folder's path within `.snapshots/@EPOCH`.
    async fn path_at(&self, epoch: Epoch) -> Result<Option<Vec<u8>>, Failure> {
        let top = &self.session.top;
        let path = top.files.path_at(&(self.folder.node().object(), epoch), epoch).await?;
        let Some(path) = path.as_ref().filter(|_| !top.way().is_empty()) else { return Ok(path) };
        let root = match self.session.view_of(Past::Moment(epoch)).await.map_err(Failure::from) {
            Err(failure) if failure.status == ENOENT.number() => return Ok(None),
            view => view?.path(),
        };
        Ok(path
            .strip_prefix(&root[..])
            .filter(|rest| rest.is_empty() || rest.starts_with(b"/"))
            .map(<[u8]>::to_vec))
    }

    fn owns(&self, version: &FileVersion) -> bool {
        version.inode.as_ref().is_some_and(|inode| inode.uid == self.uid || past::is_privileged(self.uid))
    }

    async fn removals(
        &self,
        only: Option<&[u8]>,
        cursor: &RemovalsCursor,
    ) -> Result<(Vec<Removal>, Option<RemovalsCursor>), Failure> {
        let (top, object) = (&self.session.top, self.folder.node().object());
        if !self.session.container.handle().is_timed() {
            return Err(Failure::new(EOPNOTSUPP.number(), undo::UNTIMED));
        }
        if self.folder.view.is_top() && *cursor == RemovalsCursor::default() {
            top.fs.store_all().await;
        }
        let epoch = self.folder.view.epoch.unwrap_or(Epoch::MAX);
        let (removals, next) = top.files.removals((object, epoch), only, cursor).await?;
        if past::is_privileged(self.uid) {
            return Ok((removals, next));
        }
        let owns_folder = self.folder.view.fs.stat(&self.folder.node()).await?.inode.uid == self.uid;
        let (mut shown, mut owned_then) = (Vec::new(), BTreeMap::new());
        for removal in removals {
            if removal.uid != self.uid && owns_folder && !owned_then.contains_key(&removal.epoch) {
                let then = top.files.at(removal.before()).await?.inode_of_object(object, None).await?;
                owned_then.insert(removal.epoch, then.is_some_and(|then| then.uid == self.uid));
            }
            if removal.uid == self.uid || owned_then.get(&removal.epoch) == Some(&true) {
                shown.push(removal);
            }
        }
        Ok((shown, next))
    }

    async fn versions(&self, path: &str) -> Result<(String, String), Failure> {
        let Session { container, top, .. } = self.session;
        top.fs.store_all().await;
        let versions =
            container.newest_versions(self.whole(path).await?.as_bytes(), VERSIONS_MAX, true).await?;
        // A file that has another owner now is theirs with all its past.
        let object = |version: &FileVersion| version.inode.as_ref().map(|inode| inode.object);
        let given_away = versions.first().filter(|present| !self.owns(present)).and_then(object);
        let is_own = |index: usize| {
            versions.get(index).is_some_and(|version| self.owns(version) && object(version) != given_away)
        };
        let is_shown = |index: usize| is_own(index + usize::from(versions[index].inode.is_none()));
        let answer = undo::versions_answer(container, path, &versions, is_shown).await?;
        Ok((answer.response.to_string(), answer.text))
    }
}
