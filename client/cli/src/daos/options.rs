//! `daos filesystem get-attr`, `set-attr` and `query`.

use std::{os::fd::AsRawFd, path::Path};

use daos::{
    Client, FsError, Identity, Threshold,
    class::{Redundancy, Schema, class_by_name, class_name},
    fs::{Attributes, FileOptions, FileType, SetAttributes},
    mounter::{mount_at, mounter_of},
};
use daos_program::output::{Answer, Failure, warn};
use daos_types::show_size;
use rustix::fs::{CWD, Mode, OFlags};
use serde_json::json;

use super::files::{FileSystem, Remote, failure};

pub async fn get(client: &Client, place: &Remote) -> Result<Answer, Failure> {
    let found = async |fs: &FileSystem| {
        let inode = fs.stat(&place.path).await.map_err(failure)?;
        Ok((inode, fs.superblock().options, fs.file_class()))
    };
    let (inode, format, usual_class) = place.read(client, found).await?;
    let (class, threshold) = match inode.file_type {
        FileType::File => (inode.object.class(), inode.object.threshold()),
        _ => (inode.options.class.unwrap_or(usual_class), inode.options.threshold.or(format.threshold)),
    };
    let has_parity =
        Schema::of(class).is_ok_and(|schema| matches!(schema.redundancy, Redundancy::Erasure { .. }));
    let (class, chunk_bytes) = (class_name(class), inode.options.chunk_bytes.unwrap_or(format.chunk_bytes));
    let of = if inode.file_type == FileType::Directory { " of new files" } else { "" };
    let encoded = if has_parity { format!(", encoded from {threshold} on") } else { String::new() };
    let text = format!("class{of} {class}, chunks of {}{encoded}", show_size(chunk_bytes.into()));
    let threshold = has_parity.then(|| threshold.bytes());
    Ok(Answer::new(json!({ "oclass": class, "chunk_size": chunk_bytes, "ec_threshold": threshold }), text))
}

pub async fn set(
    client: &Client,
    place: &Remote,
    class: Option<&str>,
    chunk_size: Option<u64>,
    threshold: Threshold,
) -> Result<Answer, Failure> {
    let class = class.map(class_by_name).transpose().map_err(daos::DaosError::from)?;
    let is_possible = |bytes: &u64| bytes.is_power_of_two() && (4096..=1 << 30).contains(bytes);
    if chunk_size.is_some_and(|bytes| !is_possible(&bytes)) {
        return Err(Failure::new(22, "a chunk has a power of two of bytes, from 4KiB to 1GiB"));
    }
    let new = FileOptions { class, chunk_bytes: chunk_size.map(|bytes| bytes as u32), threshold };
    let changed = place.write(client, async |fs: &FileSystem| {
        let inode = match fs.stat(&place.path).await {
            Err(FsError::NotFound(_)) => {
                let attributes = Attributes { options: new, ..daos::own_attributes(fs, 0o666) };
                let file = fs.create(&place.path, attributes).await.map_err(failure)?;
                return file.close().await.map_err(failure);
            }
            found => found.map_err(failure)?,
        };
        if inode.file_type != FileType::Directory {
            let message =
                format!("{}: a file keeps what it was made with; copy it to change that", place.path);
            return Err(Failure::new(17, message));
        }
        let set = SetAttributes { options: Some(new.or(inode.options)), ..SetAttributes::default() };
        fs.set_attributes(&place.path, set).await.map_err(failure)
    });
    changed.await?;
    Ok(Answer::new(json!({ "path": place.path }), ""))
}

/// `set-attr --dynamic`.
pub async fn set_dynamic(client: &Client, place: &Remote) -> Result<Answer, Failure> {
    let changed = place.write(client, async |fs: &FileSystem| {
        let root = fs.stat(&place.path).await.map_err(failure)?;
        if root.object != fs.root().object() {
            let message = format!(
                "{}: --dynamic is for a whole file system; name its root, or give this path a class with --oclass DYN_SX",
                place.path
            );
            return Err(Failure::new(22, message));
        }
        fs.make_files_dynamic().await.map_err(failure)?;
        if root.options.class.is_some() {
            warn("warning: the root folder has a class of its own, which new files keep; change it with --oclass DYN_SX");
        }
        Ok(())
    });
    changed.await?;
    Ok(Answer::new(json!({ "path": place.path }), ""))
}

/// The extended attribute in which `dfuse` says how it is.
pub const MOUNT_STATE: &str = "user.daos.mount";

/// What the mount says whose root this is, and who has mounted it.
fn mount_state(path: &Path) -> Result<(serde_json::Value, Identity), Failure> {
    ask_mount(path, MOUNT_STATE)
}

/// The same for any extended attribute in which a mount tells of itself.
pub fn ask_mount<T: serde::de::DeserializeOwned>(path: &Path, name: &str) -> Result<(T, Identity), Failure> {
    let mut room = vec![0; daos_program::mount_usage::VALUE_BYTES_MAX];
    // Both come from one descriptor: a mount that lies over another one may go away after it has answered.
    let read = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).and_then(|top| {
        let pinned = format!("/proc/self/fd/{}", top.as_raw_fd());
        let length = rustix::fs::getxattr(pinned, name, &mut room[..])?;
        Ok((length, mounter_of(&top, path).ok_or(rustix::io::Errno::NODATA)?))
    });
    let (length, mounter) = read.map_err(|error| {
        let message = match error {
            rustix::io::Errno::NODATA | rustix::io::Errno::NOTSUP | rustix::io::Errno::NOENT => {
                "no container is mounted here; name the folder where dfuse has mounted one".to_owned()
            }
            error => error.to_string(),
        };
        Failure::new(error.raw_os_error(), format!("{}: {message}", path.display()))
    })?;
    let state = serde_json::from_slice(&room[..length])
        .map_err(|_| Failure::new(71, "the mount answers in another way: use programs of one version"))?;
    Ok((state, mounter))
}

/// The place that a text names: `daos://POOL/CONT/PATH`, or a path on a mount, of which the last names need not be there.
pub fn place_of(text: &str) -> Result<Remote, Failure> {
    let named = text.parse();
    let path = Path::new(text);
    let whole =
        std::path::absolute(path).or_else(|error| from_removed_folder(path).ok_or(error)).and_then(|path| {
            let real = |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
            path.ancestors().find_map(real).ok_or(std::io::ErrorKind::NotFound.into())
        });
    let (Err(_), Ok(whole)) = (&named, whole) else { return named };
    place_on_mount(text, &whole)
}

/// The whole form of a relative path, if the working folder was removed. The shell still knows its path.
fn from_removed_folder(path: &Path) -> Option<std::path::PathBuf> {
    let mut whole = std::path::PathBuf::from(std::env::var_os("PWD")?);
    for part in path.components() {
        match part {
            std::path::Component::ParentDir => _ = whole.pop(),
            std::path::Component::Normal(name) => whole.push(name),
            _ => {}
        }
    }
    whole.is_absolute().then_some(whole)
}

/// The same, but it refuses a path on a mount that has a symbolic link. The link's maker would choose the place.
pub fn place_without_links(text: &str) -> Result<Remote, Failure> {
    if let Ok(place) = text.parse() {
        return Ok(place);
    }
    let whole = std::path::absolute(text)?;
    match whole.canonicalize() {
        Ok(real) if real == whole => place_on_mount(text, &real),
        Ok(real) => Err(Failure::new(
            22,
            format!(
                "{text} has a symbolic link or \"..\", and leads to {}; name that if you mean it",
                real.display()
            ),
        )),
        Err(error) => Err(Failure::new(error.raw_os_error().unwrap_or(5), format!("{text}: {error}"))),
    }
}

/// The place of `text`, which is `whole` without symbolic links.
fn place_on_mount(text: &str, whole: &Path) -> Result<Remote, Failure> {
    if let Some(root) = whole.ancestors().find(|above| mount_at(CWD, above).is_some())
        && let Ok((state, mounter)) = mount_state(root)
    {
        if !state["epoch"].is_null() {
            return Err(Failure::new(
                30,
                format!(
                    "{text}: what is mounted there is of the past; use daos://POOL/CONTAINER/PATH, with --at for that time"
                ),
            ));
        }
        if let (Some(container), Ok(inside)) = (state["container"].as_str(), whole.strip_prefix(root)) {
            let place = format!("daos://{container}/{}", inside.display()).parse()?;
            let shown =
                container.match_indices('/').nth(1).map_or("", |(slash, _)| &container[slash..]).to_owned();
            return Ok(Remote { mounter: Some(mounter), mount: Some(root.to_owned()), shown, ..place });
        }
    }
    text.parse()
        .map_err(|failure: Failure| Failure::new(failure.status, failure.message + ", or a path on a mount"))
}

pub fn query(path: &Path) -> Result<Answer, Failure> {
    let (state, _) = mount_state(&path.canonicalize().unwrap_or_else(|_| path.to_owned()))?;
    let known = state.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let lines = known.map(|(name, value)| {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        format!("{}: {value}", name.replace('_', " "))
    });
    let text = lines.collect::<Vec<_>>().join("\n");
    Ok(Answer::new(state, text))
}
