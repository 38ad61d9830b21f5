//! What clients do with the files, and how each answer is judged.
//!
//! Each folder has a file of numbered places, a log, names that are published by a rename, and symbolic links that come and go.
//! One more link lies in subfolders, which come and go with it.

use daos_dsp::{
    Changes, FileLock, FsError, Kind, LockKind, NewEntry, RenameMode,
    mount::{Mount, Node},
};
use daos_dsr::client::Anchor;
use daos_xstream::{Clock, Env, IoBuffer, Time};
use daos_xstream_sim::SimEnv;

use super::{
    actor::{Life, Way},
    model::{Model, NOTHING, Promise},
    system::{Files, attributes},
};

pub(super) const FOLDERS: usize = 4;
/// In the first block, in the first cell, and in the second one.
pub(super) const PLACES: [u64; 4] = [8, 2048, 8192, (1 << 20) + 64];
pub(super) const NAMES: usize = 2;
/// The way from a folder to the link in its subfolders.
const NESTED: [&str; 3] = ["outer", "inner", "symlink"];
/// Of one append. The first block holds a whole number of them.
const RECORD_BYTES: usize = 512;

pub(super) async fn prepare(files: &Files) -> Result<(), FsError> {
    for folder in 0..FOLDERS {
        files.mkdir(format!("/{folder}"), attributes()).await?;
        for name in ["data", "log"] {
            files.create(format!("/{folder}/{name}"), attributes()).await?.close().await?;
        }
    }
    Ok(())
}

/// The bytes of a published file. Their number follows from the value.
pub(super) fn published(value: u64) -> Vec<u8> {
    value.to_le_bytes().repeat([1, 400, 700, 3000][value as usize % 4])
}

/// The number that some bytes begin with. A short read has found a place beyond the end.
pub(super) fn number_in(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or(NOTHING, |bytes| u64::from_le_bytes(*bytes))
}

pub(super) fn number_of_link(target: Option<&Vec<u8>>) -> u64 {
    target.map_or(NOTHING, |target| String::from_utf8_lossy(target).parse().unwrap_or(u64::MAX))
}

pub(super) fn whole_lock(owner: u64) -> FileLock {
    FileLock { owner, process: 1, first: 0, last: u64::MAX, exclusive: true }
}

/// `None` for what is absent.
pub(super) fn found<T>(result: Result<T, FsError>) -> Result<Option<T>, FsError> {
    match result {
        Err(FsError::NotFound(_)) => Ok(None),
        result => result.map(Some),
    }
}

/// A folder of a mount.
struct At<'a> {
    mount: &'a Mount<SimEnv>,
    node: Node<SimEnv>,
    folder: usize,
}

impl At<'_> {
    async fn open(&self, name: &str) -> Result<Node<SimEnv>, FsError> {
        let (node, _) = self
            .mount
            .lookup(&self.node, name.as_bytes())
            .await?
            .0
            .ok_or(FsError::NotFound(name.to_owned()))?;
        self.mount.open(&node).await?;
        Ok(node)
    }

    /// This folder and the nodes of [`NESTED`], as far as they exist, and the number in the link.
    async fn descend(&self) -> Result<(Vec<Node<SimEnv>>, u64), FsError> {
        let (mut way, mut value) = (vec![self.node.clone()], NOTHING);
        for (depth, name) in NESTED.iter().enumerate() {
            let answer = found(self.mount.lookup(&way[depth], name.as_bytes()).await)?;
            let Some((Some((node, seen)), _)) = answer else { break };
            way.push(node);
            value = number_of_link(seen.inode.link.as_ref());
        }
        Ok((way, value))
    }

    fn register(&self, name: &str) -> String {
        format!("/{}/{name}", self.folder)
    }
}

impl Life {
    fn model(&self) -> &Model {
        &self.actor.model
    }

    pub(super) fn log(&self, line: impl FnOnce() -> String) {
        self.model().log(|| {
            format!("life {} ({:?}) at {:?}: {}", self.number, self.actor.way, self.env.clock().now(), line())
        });
    }

    /// Makes a write of a register. Without write-back, or if it `is_synchronous`, it is on media then. Returns its number.
    async fn write(
        &self,
        (register, value): (&str, u64),
        is_synchronous: bool,
        write: impl Future<Output = Result<(), FsError>>,
    ) -> Result<Option<usize>, FsError> {
        let number = self.model().begin(register, value, self.number);
        self.log(|| format!("writes {value} to {register}"));
        let written = write.await;
        self.log(|| format!("has written {value} to {register}: {written:?}"));
        if let Err(FsError::Exists(_) | FsError::NotFound(_)) = written {
            self.model().refuse(register, number);
            return Ok(None);
        }
        written?;
        self.model().succeed(register, number);
        if is_synchronous || self.actor.way != Way::WriteBack {
            self.model().secure(register, number);
        }
        Ok(Some(number))
    }

    pub(super) async fn read(
        &self,
        register: &str,
        read: impl Future<Output = Result<u64, FsError>>,
    ) -> Result<u64, FsError> {
        let begun = self.model().next();
        let value = read.await?;
        self.log(|| format!("has read {value} of {register} since {begun}"));
        self.model().check(register, value, begun, None);
        Ok(value)
    }

    /// The kernel believes an answer until then, and knows only of this mount's changes meanwhile.
    async fn believe(&self, register: &str, value: u64, until: Time) {
        let clock = self.env.clock();
        if until > clock.now() {
            self.model().leased.update(|leased| leased + 1);
            clock.sleep_until(until).await;
            // A frozen machine wakes up later.
            if clock.now().since(until).as_millis() < 2 {
                self.model().check(register, value, self.model().next(), Some(self.number));
            }
        }
    }

    fn check_published(&self, register: &str, bytes: &[u8]) -> u64 {
        let value = number_in(bytes);
        if bytes != published(value) {
            self.model().breach(
                Promise::RenamedIsWhole,
                format!("{register} has {} bytes, which begin with {value}", bytes.len()),
            );
        }
        value
    }

    pub(super) async fn step(&self) -> Result<(), FsError> {
        let folder =
            if self.below(8) == 0 || self.mount.is_none() { self.below(FOLDERS) } else { self.actor.home };
        let folder = self.model().focus.get().filter(|_| self.below(4) != 0).unwrap_or(folder);
        let Some(mount) = &self.mount else { return self.use_library(folder).await };
        let (node, _) =
            mount.lookup(&mount.root(), folder.to_string().as_bytes()).await?.0.expect("the folders stay");
        let at = At { mount, node, folder };
        let kind = self.below(9);
        let done = match kind {
            0..3 => self.use_places(&at).await,
            3 => self.append(&at).await,
            4 => self.publish(&at).await,
            5 => self.read_published(&at).await,
            6 => self.use_links(&at).await,
            7 => self.use_subfolders(&at).await,
            _ => self.lock(mount).await,
        };
        done.inspect_err(|error| self.log(|| format!("step {kind} in folder {folder} has failed: {error}")))
    }

    async fn use_places(&self, at: &At<'_>) -> Result<(), FsError> {
        let (mount, file) = (at.mount, at.open("data").await?);
        for _ in 0..=self.below(6) {
            let offset = PLACES[self.below(PLACES.len())];
            let (register, value) = (at.register(&format!("data@{offset}")), self.model().next());
            if self.below(2) == 0 {
                self.read(&register, async { Ok(number_in(&mount.read(&file, offset, 8).await?)) }).await?;
            } else {
                let write = async { mount.write(&file, offset, &value.to_le_bytes()).await.map(drop) };
                let number = self.write((&register, value), false, write).await?;
                if let Some(number) = number.filter(|_| self.below(3) == 0) {
                    mount.sync(&file, self.below(2) == 0).await?;
                    self.model().secure(&register, number);
                }
            }
            self.pause(40).await;
        }
        mount.close(&file).await
    }

    async fn append(&self, at: &At<'_>) -> Result<(), FsError> {
        let (file, register) = (at.open("log").await?, at.register("log"));
        for _ in 0..=self.below(3) {
            let value = self.model().next();
            let record = value.to_le_bytes().repeat(RECORD_BYTES / 8);
            self.write((&register, value), false, async { at.mount.append(&file, &record).await.map(drop) })
                .await?;
        }
        let begun = self.model().next();
        let size = at.mount.stat(&file).await?.inode.size;
        let least = (self.model().certain(&register, begun).len() * RECORD_BYTES) as u64;
        if size < least {
            self.model()
                .breach(Promise::NoStaleRead, format!("{register} has {size} bytes, and had {least}"));
        }
        at.mount.close(&file).await
    }

    /// Writes a file, and renames it. Some go by way of a hard link, or have no name at first.
    async fn publish(&self, at: &At<'_>) -> Result<(), FsError> {
        let (mount, value, way) = (at.mount, self.model().next(), self.below(6));
        let (first, second, new) =
            (format!("new{value}"), format!("link{value}"), NewEntry::new(Kind::File, attributes()));
        let made = async {
            let file = match way {
                0 => mount.create_unnamed(&at.node, new).await?.0,
                _ => mount.create(&at.node, first.as_bytes(), new).await?.0,
            };
            for (offset, part) in (0..).step_by(5000).zip(published(value).chunks(5000)) {
                mount.write(&file, offset, part).await?;
            }
            let mut changes = Changes::default();
            changes.permissions = Some(0o600);
            mount.change(&file, changes).await?;
            if way < 2 {
                mount.link(&file, &at.node, second.as_bytes()).await?;
            }
            if way == 1 {
                mount.unlink(&at.node, first.as_bytes()).await?;
            }
            mount.close(&file).await
        };
        made.await?;
        let (from, name) = (if way < 2 { second } else { first }, format!("published{}", self.below(NAMES)));
        let rename =
            mount.rename((&at.node, from.as_bytes()), (&at.node, name.as_bytes()), RenameMode::Replace, None);
        self.write((&at.register(&name), value), true, rename).await.map(drop)
    }

    /// Whether a fault has begun or ended since there were so many such events, or lasts still.
    pub(super) fn has_fault_since(&self, events: u64) -> bool {
        self.model().faults.get() != events || events % 2 == 1
    }

    /// The file is read a while after it was opened, when another may have its name.
    async fn read_published(&self, at: &At<'_>) -> Result<(), FsError> {
        let name = format!("published{}", self.below(NAMES));
        let (register, begun, faults) = (at.register(&name), self.model().next(), self.model().faults.get());
        let Some((file, _)) = at.mount.lookup(&at.node, name.as_bytes()).await?.0 else {
            self.model().check(&register, NOTHING, begun, None);
            return Ok(());
        };
        if found(at.mount.open(&file).await)?.is_none() {
            return Ok(());
        }
        self.pause(1500).await;
        match at.mount.read(&file, 0, 1 << 20).await {
            Err(FsError::NotFound(_)) if self.has_fault_since(faults) => {}
            bytes => self.model().check(&register, self.check_published(&register, &bytes?), begun, None),
        }
        at.mount.close(&file).await
    }

    async fn use_links(&self, at: &At<'_>) -> Result<(), FsError> {
        let (mount, name) = (at.mount, format!("symlink{}", self.below(NAMES)));
        let register = at.register(&name);
        for _ in 0..=self.below(4) {
            let (value, begun) = (self.model().next(), self.model().next());
            let mut new = NewEntry::new(Kind::Symlink, attributes());
            new.target = value.to_string().into_bytes();
            let written = match self.below(4) {
                0 => {
                    self.write((&register, value), false, async {
                        mount.make(&at.node, name.as_bytes(), new).await.map(drop)
                    })
                    .await?
                }
                1 => self.write((&register, NOTHING), false, mount.unlink(&at.node, name.as_bytes())).await?,
                2 => {
                    let (link, until) = mount.lookup(&at.node, name.as_bytes()).await?;
                    let value = number_of_link(link.as_ref().and_then(|(_, seen)| seen.inode.link.as_ref()));
                    self.model().check(&register, value, begun, None);
                    self.believe(&register, value, until).await;
                    None
                }
                _ => {
                    let page = mount.list(&at.node, &Anchor::default()).await?;
                    if page.next.is_none() && !page.items.contains(&name.clone().into_bytes()) {
                        self.model().check(&register, NOTHING, begun, None);
                    }
                    None
                }
            };
            if let Some(number) = written.filter(|_| self.below(4) == 0) {
                mount.sync_all().await?;
                self.model().secure(&register, number);
            }
        }
        Ok(())
    }

    /// Makes the subfolders and their link, or removes them. Another client may be doing the opposite.
    async fn use_subfolders(&self, at: &At<'_>) -> Result<(), FsError> {
        let (mount, register, begun) = (at.mount, at.register(&NESTED.join("/")), self.model().next());
        let (mut way, value) = at.descend().await?;
        self.model().check(&register, value, begun, None);
        let [outer, inner, link] = NESTED.map(str::as_bytes);
        if way.len() > NESTED.len() {
            self.write((&register, NOTHING), false, mount.unlink(&way[2], link)).await?;
            for (parent, name) in [(&way[1], inner), (&way[0], outer)] {
                match mount.rmdir(parent, name).await {
                    Ok(()) | Err(FsError::NotFound(_) | FsError::NotEmpty(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            return Ok(());
        }
        let value = self.model().next();
        let make = async {
            for depth in way.len() - 1..NESTED.len() {
                let mut new = NewEntry::new(Kind::Directory, attributes());
                if depth + 1 == NESTED.len() {
                    (new.kind, new.target) = (Kind::Symlink, value.to_string().into_bytes());
                }
                let (node, ..) = mount.make(&way[depth], NESTED[depth].as_bytes(), new).await?;
                way.push(node);
            }
            Ok(())
        };
        let written = self.write((&register, value), false, make).await?;
        if let Some(number) = written.filter(|_| self.below(2) == 0) {
            // The folders above it have to be stored with it.
            mount.sync(&way[NESTED.len()], false).await?;
            self.model().secure(&register, number);
        }
        Ok(())
    }

    async fn lock(&self, mount: &Mount<SimEnv>) -> Result<(), FsError> {
        let Some((file, owner)) = self.take_lock(mount).await? else { return Ok(()) };
        self.pause(1000).await;
        self.unlock(mount, &file, owner).await
    }

    /// Tries to lock the file that all mounts lock. Returns that file, and the lock's owner.
    pub(super) async fn take_lock(
        &self,
        mount: &Mount<SimEnv>,
    ) -> Result<Option<(Node<SimEnv>, u64)>, FsError> {
        let (node, _) = mount.lookup(&mount.root(), b"3").await?.0.expect("the folders stay");
        let (file, _) = mount.lookup(&node, b"log").await?.0.expect("the logs stay");
        // One mount asks most of the time, so that it gets the lease of the locks.
        if self.actor.home != 0 && self.below(4) != 0 {
            return Ok(None);
        }
        let (model, owner) = (self.model(), self.model().next());
        if mount.lock(&file, LockKind::Flock, whole_lock(owner)).await?.is_some() {
            return Ok(None);
        }
        if !model.is_doomed(self.number)
            && let Some(other) =
                model.lock_holder.replace(Some(self.number)).filter(|other| !model.is_doomed(*other))
        {
            model.breach(Promise::OneLockHolder, format!("lives {other} and {} hold the lock", self.number));
        }
        Ok(Some((file, owner)))
    }

    pub(super) async fn unlock(
        &self,
        mount: &Mount<SimEnv>,
        file: &Node<SimEnv>,
        owner: u64,
    ) -> Result<(), FsError> {
        self.model().lock_holder.update(|holder| holder.filter(|holder| *holder != self.number));
        mount.unlock(file, LockKind::Flock, owner, 0, u64::MAX).await
    }

    async fn use_library(&self, folder: usize) -> Result<(), FsError> {
        let (offset, value) = (PLACES[self.below(PLACES.len())], self.model().next());
        let name = if self.below(4) == 0 { "log" } else { "data" };
        let file = self.files.open(format!("/{folder}/{name}")).await?;
        let register = format!("/{folder}/data@{offset}");
        // A mount may get a lease between the open and the call.
        self.pause(3000).await;
        if name == "log" {
            let record = IoBuffer::copy_of(&value.to_le_bytes().repeat(RECORD_BYTES / 8));
            self.write((&format!("/{folder}/log"), value), true, async {
                file.append(record).await.1.map(drop)
            })
            .await?;
        } else if self.below(2) == 0 {
            self.write((&register, value), true, file.write_at(offset, &value.to_le_bytes())).await?;
        } else {
            self.read(&register, async { Ok(number_in(&file.read_bytes(offset, 8).await?)) }).await?;
        }
        file.close().await
    }

    /// Reads everything.
    pub(super) async fn audit(&self) -> Result<(), FsError> {
        for folder in 0..FOLDERS {
            let data = self.files.open(format!("/{folder}/data")).await?;
            for offset in PLACES {
                self.read(&format!("/{folder}/data@{offset}"), async {
                    Ok(number_in(&data.read_bytes(offset, 8).await?))
                })
                .await?;
            }
            for number in 0..NAMES {
                let (file, link) =
                    (format!("/{folder}/published{number}"), format!("/{folder}/symlink{number}"));
                let read = async {
                    Ok(found(self.files.read_file(&file).await)?
                        .map_or(NOTHING, |bytes| self.check_published(&file, &bytes)))
                };
                self.read(&file, read).await?;
                self.read(&link, async {
                    Ok(number_of_link(found(self.files.readlink(&link).await)?.as_ref()))
                })
                .await?;
            }
            let nested = format!("/{folder}/{}", NESTED.join("/"));
            self.read(&nested, async {
                Ok(number_of_link(found(self.files.readlink(&nested).await)?.as_ref()))
            })
            .await?;
            let log = format!("/{folder}/log");
            let bytes = self.files.read_file(&log).await?;
            let mut values: Vec<u64> = bytes.chunks(RECORD_BYTES).map(number_in).collect();
            let whole: Vec<u8> =
                values.iter().flat_map(|value| value.to_le_bytes().repeat(RECORD_BYTES / 8)).collect();
            values.sort_unstable();
            let lost = self
                .model()
                .certain(&log, u64::MAX)
                .into_iter()
                .find(|write| values.binary_search(&write.value).is_err());
            if whole != bytes
                || lost.is_some()
                || values.contains(&NOTHING)
                || values.windows(2).any(|pair| pair[0] == pair[1])
            {
                self.model().breach(
                    Promise::AppendsOnce,
                    format!("{log} lacks {lost:?}, or has a record twice or in part: {values:?}"),
                );
            }
        }
        Ok(())
    }
}
