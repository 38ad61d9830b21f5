//! `daos filesystem diff`: what has changed in a tree between two moments.

use std::collections::BTreeMap;

use daos::{
    Anchor, Client, FsError, OpenOptions,
    fs::{FileType, Inode},
};
use daos_xstream::both;
use serde_json::json;

use super::{
    Opened,
    files::{FileSystem, PAGE_ENTRIES, Remote, failure},
};
use crate::{
    moments::epoch_of,
    output::{Answer, Failure, lines},
};

/// Entries of a folder by name.
type Entries = BTreeMap<Vec<u8>, Inode>;

pub async fn run(client: &Client, place: &Remote, from: &str, to: Option<&str>) -> Result<Answer, Failure> {
    let opened = Opened::open(client, &place.pool, &place.container, OpenOptions::READ).await?;
    let compared = async {
        let from = epoch_of(&opened.container, from).await?;
        let before = opened.container.mount_at(from).await?;
        let after = match to {
            Some(to) => opened.container.mount_at(epoch_of(&opened.container, to).await?).await?,
            // The last epoch in which everything has ended is older than what somebody has just written.
            None if opened.container.handle().is_timed() => opened.container.mount_newest().await?,
            None => {
                let now = opened.container.epochs().await?.container_hce;
                opened.container.mount_at(now.max(from)).await?
            }
        };
        compare(&before, &after, &place.path).await
    };
    let outcome = compared.await;
    let changes = opened.close(outcome).await?;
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
async fn entries(fs: &FileSystem, path: &[u8], is_folder: bool) -> Result<Entries, Failure> {
    let (mut found, mut anchor) = (Entries::new(), is_folder.then(Anchor::default));
    while let Some(from) = anchor {
        let page = match fs.list(path, &from, PAGE_ENTRIES).await {
            // It was not there yet, or is no more, or is no folder.
            Err(FsError::NotFound(_) | FsError::NotADirectory(_)) => return Ok(found),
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

async fn compare(
    before: &FileSystem,
    after: &FileSystem,
    root: &str,
) -> Result<Vec<(char, String)>, Failure> {
    // One of both must have it, or a wrong path would look like no change.
    if before.stat(root).await.is_err() {
        after.stat(root).await.map_err(failure)?;
    }
    let mut changes = Vec::new();
    let mut pending = vec![(root.trim_end_matches('/').as_bytes().to_vec(), true, true)];
    while let Some((folder, was_folder, is_folder)) = pending.pop() {
        let path = [&folder[..], b"/"].concat();
        let (old, new) = both(entries(before, &path, was_folder), entries(after, &path, is_folder)).await;
        let (old, new) = (old?, new?);
        let names = old.keys().chain(new.keys().filter(|name| !old.contains_key(*name)));
        for name in names {
            let path = [&path[..], name].concat();
            let sign = match (old.get(name), new.get(name)) {
                (None, _) => '+',
                (_, None) => '-',
                (Some(old), Some(new)) if differs(old, new) => '~',
                _ => ' ',
            };
            if sign != ' ' {
                changes.push((sign, String::from_utf8_lossy(&path).into_owned()));
            }
            let is_directory =
                |inode: Option<&Inode>| inode.is_some_and(|inode| inode.file_type == FileType::Directory);
            let (was_folder, is_folder) = (is_directory(old.get(name)), is_directory(new.get(name)));
            if was_folder || is_folder {
                pending.push((path, was_folder, is_folder));
            }
        }
    }
    changes.sort_by(|left, right| left.1.cmp(&right.1));
    Ok(changes)
}
