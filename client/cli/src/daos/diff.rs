//! `daos filesystem diff`: what has changed in a tree between two moments.

use std::collections::BTreeMap;

use daos::{
    Anchor, Client, Container, Epoch, FsError, ObjectId, OpenOptions,
    fs::{FileType, Inode, Visited},
    history::{ChangeKind, Hints},
};
use daos_program::{
    moments::epoch_of,
    output::{Answer, Failure, lines},
};
use daos_xstream::{both, join_all, rpc::Status};
use serde_json::json;

use super::files::{FileSystem, PAGE_ENTRIES, Remote, failure};

/// Entries of a folder by name.
type Entries = BTreeMap<Vec<u8>, Inode>;
/// `+`, `-` or `~` for each path that differs.
type Signs = BTreeMap<Vec<u8>, char>;

pub async fn run(client: &Client, place: &Remote, from: &str, to: Option<&str>) -> Result<Answer, Failure> {
    let opened = place.open(client, OpenOptions::READ).await?;
    let compared = async {
        let from = epoch_of(&opened.container, from).await?;
        let before = opened.container.mount_at(from).await?;
        let to = match to {
            Some(to) => Some(epoch_of(&opened.container, to).await?),
            None => None,
        };
        match from_changes(&opened.container, (from, to), &place.path).await {
            // An epoch that is yet to come.
            Err(failure) if failure.status == Status::BAD_EPOCH.0 => {}
            // Without history the present epoch is soon gone.
            Err(failure) if to.is_none() && failure.is_gone => {}
            Ok(None) => {}
            found => return found.map(Option::unwrap_or_default),
        }
        let after = match to {
            Some(to) => opened.container.mount_at(to).await?,
            // The last epoch in which everything has ended is older than what somebody has just written.
            None if opened.container.handle().is_timed() => opened.container.mount_newest().await?,
            None => {
                let now = opened.container.epochs().await?.container_hce;
                opened.container.mount_at(now.max(from)).await?
            }
        };
        // One of both must have it, or a wrong path would look like no change.
        if before.stat(&place.path).await.is_err() {
            after.stat(&place.path).await.map_err(failure)?;
        }
        let mut signs = Signs::new();
        compare(&before, &after, (place.path.trim_end_matches('/').into(), true, true), &mut signs).await?;
        Ok(signs)
    };
    let outcome = compared.await;
    let signs = opened.close(outcome).await?;
    let mut changes = Vec::from_iter(signs.iter().map(|(path, sign)| (*sign, String::from_utf8_lossy(path))));
    changes.sort_by(|left, right| left.1.cmp(&right.1));
    let text = lines(changes.iter().map(|(sign, path)| format!("{sign} {path}")));
    let list: Vec<_> = changes
        .iter()
        .map(|(sign, path)| {
            let change = match sign {
                '+' => "added",
                '-' => "removed",
                _ => "changed",
            };
            json!({ "change": change, "path": path })
        })
        .collect();
    Ok(Answer::new(json!({ "changes": list }), text))
}

/// The entries of a folder. Nothing is listed unless `is_folder`, because a link in a folder's place would be followed.
async fn entries(
    fs: &FileSystem,
    path: &[u8],
    is_folder: bool,
    visited: &Visited,
) -> Result<Entries, Failure> {
    let (mut found, mut anchor) = (Entries::new(), Some(Anchor::default()));
    if !is_folder {
        return Ok(found);
    }
    let folder = match fs.open_directory(path).await {
        // It was not there yet, or is no more, or is no folder.
        Err(FsError::NotFound(_) | FsError::NotADirectory(_)) => return Ok(found),
        opened => opened.map_err(failure)?,
    };
    folder.visit(visited).await.map_err(failure)?;
    while let Some(from) = anchor {
        let page = match folder.list_with_attributes(&from, PAGE_ENTRIES).await {
            Err(FsError::NotFound(_)) => return Ok(found),
            page => page.map_err(failure)?,
        };
        found.extend(page.items.into_iter().map(|entry| (entry.name, entry.inode)));
        anchor = page.next;
    }
    Ok(found)
}

/// Whether people would say that something has changed: not if somebody has only read it.
fn differs(before: &Inode, after: &Inode) -> bool {
    let what = |inode: &Inode| (inode.file_type, inode.permissions, inode.uid, inode.gid, inode.link.clone());
    let is_directory = after.file_type == FileType::Directory;
    let content = |inode: &Inode| (inode.object, inode.size, inode.modified);
    what(before) != what(after) || !is_directory && content(before) != content(after)
}

fn sign_of(old: Option<&Inode>, new: Option<&Inode>) -> Option<char> {
    match (old, new) {
        (None, None) => None,
        (None, _) => Some('+'),
        (_, None) => Some('-'),
        (Some(old), Some(new)) => differs(old, new).then_some('~'),
    }
}

fn is_directory(inode: Option<&Inode>) -> bool {
    inode.is_some_and(|inode| inode.file_type == FileType::Directory)
}

/// The object of the folder at `root`, and its path without links.
async fn located(fs: &FileSystem, root: &str, hints: &Hints) -> Result<Option<(ObjectId, Vec<u8>)>, Failure> {
    let Ok(folder) = fs.open_directory(root).await else { return Ok(None) };
    let path = fs.path_of_folder(folder.object(), hints).await.map_err(failure)?;
    Ok(path.map(|path| (folder.object(), path)))
}

/// Looks only at the paths that have changed, and into folders that have moved. `None` if `root` is not the same folder in both states.
async fn from_changes(
    container: &Container,
    (from, to): (Epoch, Option<Epoch>),
    root: &str,
) -> Result<Option<Signs>, Failure> {
    let newest = container.settle(to.map(|to| to.max(from))).await?;
    let to = match to {
        None if newest < from => container.settle(Some(from)).await?,
        to => to.unwrap_or(newest),
    };
    let (before, after, hints) =
        (container.mount_at(from).await?, container.mount_at(to).await?, Hints::default());
    let place = located(&before, root, &hints).await?;
    let Some((_, real)) = located(&after, root, &hints).await?.filter(|other| Some(other) == place.as_ref())
    else {
        return Ok(None);
    };
    let (mut changes, mut signs) =
        (before.changes_until(&after, None, &hints).map_err(failure)?, Signs::new());
    while let page @ [_, ..] = &changes.next(usize::MAX).await.map_err(failure)?[..] {
        let paths = page.iter().flat_map(|change| {
            let has_moved = change.kind == ChangeKind::Moved;
            change.from.iter().chain([&change.path]).map(move |path| (path, has_moved))
        });
        let paths = Vec::from_iter(paths.filter(|(path, _)| {
            path.strip_prefix(&real[..]).is_some_and(|rest| rest.len() > 1 && rest[0] == b'/')
        }));
        let found =
            join_all(paths.iter().map(|(path, _)| both(before.lookup(path), after.lookup(path)))).await;
        for ((path, has_moved), (old, new)) in paths.into_iter().zip(found) {
            let (old, new) = (old.map_err(failure)?, new.map_err(failure)?);
            let path = [root.trim_end_matches('/').as_bytes(), &path[real.len()..]].concat();
            signs.extend(sign_of(old.as_ref(), new.as_ref()).map(|sign| (path.clone(), sign)));
            if has_moved {
                compare(
                    &before,
                    &after,
                    (path, is_directory(old.as_ref()), is_directory(new.as_ref())),
                    &mut signs,
                )
                .await?;
            }
        }
    }
    Ok(Some(signs))
}

/// Walks both trees below a path, which was and is a folder or not.
async fn compare(
    before: &FileSystem,
    after: &FileSystem,
    top: (Vec<u8>, bool, bool),
    signs: &mut Signs,
) -> Result<(), Failure> {
    let (mut pending, visited) = (vec![top], [Visited::default(), Visited::default()]);
    while let Some((folder, was_folder, is_folder)) = pending.pop() {
        let path = [&folder[..], b"/"].concat();
        let (old, new) = both(
            entries(before, &path, was_folder, &visited[0]),
            entries(after, &path, is_folder, &visited[1]),
        )
        .await;
        let (old, new) = (old?, new?);
        let names = old.keys().chain(new.keys().filter(|name| !old.contains_key(*name)));
        for name in names {
            let path = [&path[..], name].concat();
            signs.extend(sign_of(old.get(name), new.get(name)).map(|sign| (path.clone(), sign)));
            let (was_folder, is_folder) = (is_directory(old.get(name)), is_directory(new.get(name)));
            if was_folder || is_folder {
                pending.push((path, was_folder, is_folder));
            }
        }
    }
    Ok(())
}
