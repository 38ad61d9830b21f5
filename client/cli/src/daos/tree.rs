//! `daos filesystem mkdir`, `remove` and `move`.

use daos::{
    Client, FsError,
    fs::{FileType, Inode},
    own_attributes,
};
use daos_program::output::{Answer, Failure};
use serde_json::json;

use super::files::{FileSystem, Remote, failure};

pub async fn mkdir(client: &Client, place: &Remote, parents: bool) -> Result<Answer, Failure> {
    let path = place.path.as_str();
    let made = place.write(client, async |fs: &FileSystem| {
        if !parents {
            return fs.mkdir(path, own_attributes(fs, 0o777)).await.map(drop).map_err(failure);
        }
        fs.mkdir_all(path, own_attributes(fs, 0o777)).await.map(drop).map_err(failure)
    });
    made.await?;
    Ok(Answer::new(json!({ "path": path }), ""))
}

/// Returns how many names have gone.
pub async fn remove(client: &Client, place: &Remote, recursive: bool, force: bool) -> Result<u64, Failure> {
    let path = place.path.as_str();
    if path.bytes().all(|byte| byte == b'/') {
        let Remote { pool, container, .. } = place;
        let what = "the root of a container cannot be removed; its end is that of the container";
        return Err(Failure::new(16, format!("{what}: daos container destroy {pool} {container}")));
    }
    let removed = place.write(client, async |fs: &FileSystem| {
        let inode = match fs.lstat(path).await {
            Err(FsError::NotFound(_)) if force => return Ok(0),
            found => found.map_err(failure)?,
        };
        if inode.file_type != FileType::Directory {
            fs.unlink(path).await.map_err(failure)?;
            return Ok(1);
        }
        if !recursive {
            return match fs.rmdir(path).await {
                Ok(()) => Ok(1),
                Err(FsError::NotEmpty(_)) => {
                    let what = format!("{path}: the folder is not empty; --recursive removes what is in it");
                    Err(Failure::new(39, what))
                }
                Err(error) => Err(failure(error)),
            };
        }
        fs.remove_tree(path).await.map_err(failure)
    });
    removed.await
}

pub async fn rename(client: &Client, from: &Remote, to: &Remote) -> Result<Answer, Failure> {
    if (&from.pool, &from.container) != (&to.pool, &to.container) {
        return Err(Failure::new(
            18,
            "the two places are in different containers: copy it with daos filesystem copy, then remove it here",
        ));
    }
    let moved = from.write(client, async |fs: &FileSystem| {
        let mut target = to.path.clone();
        // As everywhere: what is moved to a folder comes into it.
        if found(fs.stat(&target).await)?.is_some_and(|inode| inode.file_type == FileType::Directory) {
            let name = from.path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
            target = format!("{}/{name}", target.trim_end_matches('/'));
        }
        if is_link_to(fs, &from.path, &target).await? {
            let what = format!(
                "{} is a link to {target}, and would replace that file; name another place",
                from.path
            );
            return Err(Failure::new(22, what));
        }
        fs.rename(&from.path, &target).await.map_err(failure)?;
        Ok(target)
    });
    let target = moved.await?;
    Ok(Answer::new(json!({ "path": target }), ""))
}

/// Whether `link` is a symbolic link that leads to the file with the name `file`.
async fn is_link_to(fs: &FileSystem, link: &str, file: &str) -> Result<bool, Failure> {
    if found(fs.lstat(link).await)?.is_none_or(|inode| inode.file_type != FileType::Symlink) {
        return Ok(false);
    }
    let (linked, named) = (found(fs.stat(link).await)?, found(fs.lstat(file).await)?);
    Ok(linked.zip(named).is_some_and(|(linked, named)| linked.object == named.object))
}

/// `None` if a path leads nowhere.
fn found(stat: Result<Inode, FsError>) -> Result<Option<Inode>, Failure> {
    match stat {
        Err(error) if error.is_absence() => Ok(None),
        stat => stat.map(Some).map_err(failure),
    }
}
