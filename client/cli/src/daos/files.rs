//! `daos filesystem`.

use std::{
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use daos::{
    Anchor, Capabilities, Client, ClientEnv, DaosError, Fs, FsError, Identity, Objects, OpenOptions,
    copy::{self, CopyOptions, Progress, Trust},
    fs::{Entry, FileType, Inode},
    mounter,
};
use daos_program::{
    moments::utc,
    output::{Answer, Failure, lines, table},
};
use daos_types::text::escape_bytes;
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use serde_json::json;

use super::{Opened, arguments::FilesystemCommand, diff, options, scan, streams, tree};

/// Entries that one request lists.
pub(super) const PAGE_ENTRIES: u32 = 256;

pub(super) use daos_program::entries::{attributes, set_name, type_name};

/// A place in a POSIX container: `daos://POOL/CONT/PATH`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Remote {
    pub pool: String,
    pub container: String,
    pub path: String,
    /// Whose mount has named the container, if the caller has not.
    pub mounter: Option<Identity>,
    /// The root of that mount.
    pub mount: Option<PathBuf>,
    /// The path of the subfolder that it shows; empty for the whole container.
    pub shown: String,
    /// The subfolder from which `path` counts, if not from the container's root.
    pub base: String,
}

/// What a path has behind that of a folder, if it is the folder's or lies below it.
pub(super) fn below<'a>(folder: &str, path: &'a [u8]) -> Option<&'a [u8]> {
    path.strip_prefix(folder.as_bytes()).filter(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

impl Remote {
    /// A path of the container as the caller would name it on its mount. Without one it stays as it is.
    pub fn local(&self, path: &[u8]) -> Vec<u8> {
        let (Some(root), Some(rest)) = (&self.mount, below(&self.shown, path)) else { return path.to_vec() };
        let root = root.as_os_str().as_encoded_bytes();
        [root.strip_suffix(b"/").unwrap_or(root), rest].concat()
    }

    /// The same place, with paths that count from the root of its mount.
    pub fn seen_from_mount(&self) -> Self {
        Self {
            path: self.path[self.shown.len()..].to_owned(),
            shown: String::new(),
            base: self.shown.clone(),
            ..self.clone()
        }
    }

    /// Opens the container, with no more rights than the user whose mount has named it.
    pub async fn open(&self, client: &Client, options: OpenOptions) -> Result<Opened, Failure> {
        self.open_for(client, options, options.capabilities).await
    }

    /// The same for work that takes `needed`, whatever this handle permits.
    pub async fn open_for(
        &self,
        client: &Client,
        options: OpenOptions,
        needed: Capabilities,
    ) -> Result<Opened, Failure> {
        let opened = Opened::open(client, &self.pool, &self.container, options).await?;
        let Some(user) = self.mounter else { return Ok(opened) };
        match mounter::check(&opened.container, user, needed).await {
            Ok(()) => Ok(opened),
            Err(error) => opened.close(Err(error.into())).await,
        }
    }

    /// Has `work` read the file system as its newest committed epoch shows it.
    pub async fn read<T>(
        &self,
        client: &Client,
        work: impl AsyncFnOnce(&FileSystem) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let opened = self.open(client, OpenOptions::READ).await?;
        let read = async { work(&committed(&opened).await?).await };
        let outcome = read.await;
        opened.close(outcome).await
    }

    /// Has `work` change the file system, and commits all of it, or nothing if it fails.
    pub async fn write<T>(
        &self,
        client: &Client,
        work: impl AsyncFnOnce(&FileSystem) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let opened = self.open(client, OpenOptions::WRITE).await?;
        let written = async {
            let fs = opened.container.mount().await?;
            let value = work(&fs).await?;
            fs.sync().await.map_err(failure)?;
            Ok(value)
        };
        let outcome = written.await;
        opened.close(outcome).await
    }
}

/// A mounted container.
pub(super) type FileSystem = Fs<Objects<ClientEnv>>;

/// A failure of a call on files.
pub(super) fn failure(error: FsError) -> Failure {
    DaosError::from(error).into()
}

impl FromStr for Remote {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let wrong = || {
            Failure::new(22, format!("{text:?} names no place in a container: write daos://POOL/CONT/PATH"))
        };
        let rest = text.strip_prefix("daos://").ok_or_else(wrong)?;
        let (pool, rest) = rest.split_once('/').ok_or_else(wrong)?;
        let (container, path) = rest.split_once('/').unwrap_or((rest, ""));
        if pool.is_empty() || container.is_empty() {
            return Err(wrong());
        }
        Ok(Self {
            pool: pool.into(),
            container: container.into(),
            path: format!("/{path}"),
            mounter: None,
            mount: None,
            shown: String::new(),
            base: String::new(),
        })
    }
}

pub async fn run(client: &Client, command: FilesystemCommand, json_wanted: bool) -> Result<Answer, Failure> {
    match command {
        FilesystemCommand::Copy { from, to, src, dst, depth, quiet, trust_source } => {
            let (Some(src), Some(dst)) = (from.or(src), to.or(dst)) else {
                unreachable!("the command line has both");
            };
            let options =
                CopyOptions { files_in_flight: depth as usize, owners: is_root(), ..CopyOptions::default() };
            let (bar, trust) = (progress_bar(quiet || json_wanted), trust_source.then_some(Trust::Trusted));
            match (src.starts_with("daos://"), dst.starts_with("daos://")) {
                (false, true) => copy_in(client, Path::new(&src), &dst.parse()?, options, bar).await,
                (true, false) => {
                    copy_out(client, &src.parse()?, Path::new(&dst), (options, trust), bar).await
                }
                (false, false) => {
                    Err(Failure::new(22, "both places are local: use cp; one must be daos://POOL/CONT/PATH"))
                }
                (true, true) => {
                    copy_between(client, &src.parse()?, &dst.parse()?, (options, trust), bar).await
                }
            }
        }
        FilesystemCommand::List { path, long } => list(client, &path.parse()?, long).await,
        FilesystemCommand::Stat { path } => stat(client, &path.parse()?).await,
        FilesystemCommand::Du(du) => scan::du::run(client, &du, json_wanted).await,
        FilesystemCommand::Find(_) | FilesystemCommand::Past(_) => unreachable!("it connects by itself"),
        FilesystemCommand::Mkdir { path, parents } => tree::mkdir(client, &path.parse()?, parents).await,
        FilesystemCommand::Remove { paths, recursive, force } => {
            let places = paths.iter().map(|path| path.parse()).collect::<Result<Vec<Remote>, _>>()?;
            let mut removed = 0;
            for place in &places {
                removed += tree::remove(client, place, recursive, force).await?;
            }
            Ok(Answer::new(json!({ "removed": removed }), ""))
        }
        FilesystemCommand::Move { from, to } => tree::rename(client, &from.parse()?, &to.parse()?).await,
        FilesystemCommand::Cat { path } => streams::cat(client, &path.parse()?, json_wanted).await,
        FilesystemCommand::Put { path, input, append } => {
            streams::put(client, &path.parse()?, input.as_deref(), append).await
        }
        FilesystemCommand::GetAttr { path } => options::get(client, &options::place_of(&path)?).await,
        FilesystemCommand::SetAttr { path, dynamic: true, .. } => {
            options::set_dynamic(client, &options::place_of(&path)?).await
        }
        FilesystemCommand::SetAttr { path, oclass, chunk_size, ec_threshold, .. } => {
            options::set(
                client,
                &options::place_of(&path)?,
                oclass.as_deref(),
                chunk_size,
                ec_threshold.unwrap_or_default(),
            )
            .await
        }
        FilesystemCommand::Verify(_) | FilesystemCommand::Accounting(_) => {
            unreachable!("it connects by itself")
        }
        FilesystemCommand::Usage(_) => unreachable!("it asks no engine"),
        FilesystemCommand::Locks { path } => super::locks::run(client, &options::place_of(&path)?).await,
        FilesystemCommand::Query { path } => options::query(&path),
        FilesystemCommand::Diff { path, from, to } => {
            diff::run(client, &path.parse()?, &from, to.as_deref()).await
        }
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// The root of a user namespace is an ordinary user to the engines, and keeps no owners.
fn into(target: &Opened, options: CopyOptions) -> CopyOptions {
    CopyOptions { owners: options.owners && target.container.handle().user().uid == 0, ..options }
}

async fn copy_in(
    client: &Client,
    from: &Path,
    to: &Remote,
    options: CopyOptions,
    bar: ProgressBar,
) -> Result<Answer, Failure> {
    // What is wrong with the source is said before anything is opened.
    std::fs::symlink_metadata(from).map_err(|error| {
        Failure::new(error.raw_os_error().unwrap_or(5), format!("{}: {error}", from.display()))
    })?;
    let opened = Opened::open(client, &to.pool, &to.container, OpenOptions::WRITE).await?;
    let copied = async {
        let (shown, options) = (bar.clone(), into(&opened, options));
        let report = move |progress: &Progress| show(&shown, progress);
        Ok(copy::into_container(&opened.container, from, to.path.as_bytes(), options, report).await?)
    };
    let outcome = copied.await;
    copied_answer(opened.close(outcome).await, &bar)
}

async fn copy_out(
    client: &Client,
    from: &Remote,
    to: &Path,
    (options, trust): (CopyOptions, Option<Trust>),
    bar: ProgressBar,
) -> Result<Answer, Failure> {
    let opened = Opened::open(client, &from.pool, &from.container, OpenOptions::READ).await?;
    let copied = async {
        let fs = committed(&opened).await?;
        let shown = bar.clone();
        let report = move |progress: &Progress| show(&shown, progress);
        let trust = match trust {
            Some(trust) => trust,
            None => Trust::of(&opened.container).await,
        };
        Ok(copy::export_with(client.env(), &fs, from.path.as_bytes(), to, options, trust, report).await?)
    };
    let outcome = copied.await;
    copied_answer(opened.close(outcome).await, &bar)
}

async fn copy_between(
    client: &Client,
    from: &Remote,
    to: &Remote,
    (options, trust): (CopyOptions, Option<Trust>),
    bar: ProgressBar,
) -> Result<Answer, Failure> {
    let source = Opened::open(client, &from.pool, &from.container, OpenOptions::READ).await?;
    let copied = async {
        let target = Opened::open(client, &to.pool, &to.container, OpenOptions::WRITE).await?;
        let shown = bar.clone();
        let report = move |progress: &Progress| show(&shown, progress);
        let (from, to, options) = (from.path.as_bytes(), to.path.as_bytes(), into(&target, options));
        let trust = match trust {
            Some(trust) => trust,
            None => Trust::between(&source.container, &target.container).await,
        };
        let copied =
            copy::between_with(&source.container, from, &target.container, to, options, trust, report).await;
        target.close(copied.map_err(Failure::from)).await
    };
    let outcome = copied.await;
    copied_answer(source.close(outcome).await, &bar)
}

/// The file system as everybody sees it.
async fn committed(opened: &Opened) -> Result<FileSystem, Failure> {
    Ok(opened.container.mount_newest().await?)
}

pub(super) fn progress_bar(hidden: bool) -> ProgressBar {
    if hidden {
        return ProgressBar::hidden();
    }
    let style =
        ProgressStyle::with_template("{spinner} {elapsed}  {msg}").expect("the template is well-formed");
    ProgressBar::new_spinner().with_style(style)
}

pub(super) fn show(bar: &ProgressBar, progress: &Progress) {
    let seconds = bar.elapsed().max(Duration::from_millis(1)).as_secs_f64();
    bar.set_message(format!(
        "{} files, {}, {}/s",
        progress.files,
        HumanBytes(progress.bytes),
        HumanBytes((progress.bytes as f64 / seconds) as u64)
    ));
    bar.tick();
}

fn copied_answer(outcome: Result<Progress, Failure>, bar: &ProgressBar) -> Result<Answer, Failure> {
    let elapsed = bar.elapsed().as_secs_f64();
    bar.finish_and_clear();
    let progress = outcome?;
    let Progress { files, directories, links, bytes, skipped } = progress;
    let mut text = format!(
        "{files} files, {directories} folders, {links} links, {} in {elapsed:.2} s ({}/s, {:.0} files/s)",
        HumanBytes(bytes),
        HumanBytes((bytes as f64 / elapsed.max(1e-3)) as u64),
        files as f64 / elapsed.max(1e-3)
    );
    if skipped > 0 {
        text += &format!("; {skipped} devices, pipes or sockets left out");
    }
    let response = json!({
        "files": files, "directories": directories, "links": links, "bytes": bytes, "skipped": skipped,
        "seconds": elapsed,
    });
    Ok(Answer::new(response, text))
}

async fn list(client: &Client, place: &Remote, long: bool) -> Result<Answer, Failure> {
    let listed = place.read(client, async |fs: &FileSystem| {
        let (mut entries, mut anchor) = (Vec::new(), Some(Anchor::default()));
        while let Some(from) = anchor {
            let page = fs.list(&place.path, &from, PAGE_ENTRIES).await.map_err(failure)?;
            entries.extend(page.items);
            anchor = page.next;
        }
        Ok(entries)
    });
    let mut entries: Vec<Entry> = listed.await?;
    entries.sort_by(|left, right| left.name.cmp(&right.name));
    let text = if long {
        table(
            &entries
                .iter()
                .map(|entry| long_row(&entry.inode, escape_bytes(&entry.name)))
                .collect::<Vec<_>>(),
        )
    } else {
        lines(entries.iter().map(|entry| &entry.name))
    };
    let response: Vec<_> = entries.iter().map(|entry| attributes(&entry.inode, &entry.name)).collect();
    Ok(Answer::new(json!({ "entries": response }), text))
}

async fn stat(client: &Client, place: &Remote) -> Result<Answer, Failure> {
    let found = async |fs: &FileSystem| fs.lstat(&place.path).await.map_err(failure);
    let inode = place.read(client, found).await?;
    let text = table(&[long_row(&inode, place.path.clone())]) + &format!("object {}", inode.object);
    Ok(Answer::new(attributes(&inode, place.path.as_bytes()), text))
}

pub(super) fn long_row(inode: &Inode, name: String) -> Vec<String> {
    let letter = match inode.file_type {
        FileType::File => '-',
        FileType::Directory => 'd',
        FileType::Symlink => 'l',
    };
    let bit = |bit: u32, letter| if inode.permissions & bit != 0 { letter } else { '-' };
    let bits: String = (0..9).map(|place| bit(0o400 >> place, ['r', 'w', 'x'][place % 3])).collect();
    let seconds = inode.modified / 1_000_000_000;
    vec![
        format!("{letter}{bits}"),
        inode.uid.to_string(),
        inode.gid.to_string(),
        inode.size.to_string(),
        utc(seconds),
        name,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_in_containers_are_read() {
        let place: Remote = "daos://tank/home/a/b".parse().unwrap();
        assert_eq!(
            (place.pool.as_str(), place.container.as_str(), place.path.as_str()),
            ("tank", "home", "/a/b")
        );
        assert_eq!("daos://tank/home".parse::<Remote>().unwrap().path, "/");
        for text in
            ["", "/tmp", "daos://", "daos://tank", "daos:///home/a", "daos://tank//a", "http://tank/home"]
        {
            assert!(text.parse::<Remote>().is_err(), "{text:?} was taken");
        }
    }
}
