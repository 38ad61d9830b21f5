//! The calls of a mount. After each call the mount stores what it has gathered, so that counts as the call's cost.

use daos_dsp::{
    Changes, FileLock, Kind, LockKind, NewEntry, Presence, RenameMode, Seek, layout,
    mount::{Mount, Node},
};
use daos_dsr::client::Anchor;
use daos_xstream_sim::SimEnv;

use super::{
    BLOCK_BYTES, Done, NARROW_BYTES, READS, SMALL_BYTES, TINY_BYTES,
    maker::{Maker, make_files, write_large},
    meter::Meter,
    name, scattered,
};
use crate::mounts::system::{Files, attributes, mount};

/// A mount, and the folder in which it works.
struct Caller<'a> {
    meter: &'a Meter,
    mode: &'static str,
    mount: Mount<SimEnv>,
    folder: Node<SimEnv>,
}

/// `other` makes the files that the mount has not seen before.
pub(super) async fn count(meter: &Meter, files: Files, other: &Maker, write_back: bool) -> Done {
    let theirs = other.folder(mode_of(write_back)).await?;
    for (prefix, size) in [
        ("3,901 B", TINY_BYTES as u64),
        ("20 KB", SMALL_BYTES as u64),
        ("found", SMALL_BYTES as u64),
        ("cut", NARROW_BYTES),
        ("removed", NARROW_BYTES),
    ] {
        make_files(&theirs, prefix, size).await?;
    }
    other.file(&theirs, b"large").await?;
    other.file(&theirs, b"written").await?;
    write_large(&theirs, b"large").await?.close().await?;
    let written = write_large(&theirs, b"written").await?;
    let caller = Caller::new(meter, &files, write_back).await?;
    Box::pin(caller.count_lookups()).await?;
    Box::pin(caller.count_small_files()).await?;
    Box::pin(caller.count_open_files()).await?;
    Box::pin(caller.count_attributes()).await?;
    Box::pin(caller.count_names()).await?;
    Box::pin(caller.count_beside_writer()).await?;
    written.close().await?;
    caller.mount.end().await?;
    Box::pin(count_folders(meter, &files, other, write_back)).await
}

/// A mount polls each vpool on which it has leases. So each call has a new mount, and a folder on a vpool that is new to it.
async fn count_folders(meter: &Meter, files: &Files, other: &Maker, write_back: bool) -> Done {
    let mode = mode_of(write_back);
    let mkdir = async |number| loop {
        let (caller, name) = (Caller::warm(meter, files, write_back).await?, name("folder", number));
        let Caller { mount, folder, .. } = &caller;
        let make = async {
            mount.make(folder, &name, new(Kind::Directory)).await?;
            Ok(mount.sync_all().await?)
        };
        let cost = meter.cost_of(make).await?;
        let known = [layout::superblock_object(), mount.root().object(), folder.object()];
        let is_apart = other.is_apart(caller.find(&name).await?.object(), &known);
        if !is_apart {
            mount.rmdir(folder, &name).await?;
        }
        mount.end().await?;
        if is_apart {
            return Ok(cost);
        }
    };
    meter.prepared_row(&format!("{mode}: mkdir"), mkdir).await?;
    let rmdir = async |number| {
        let Caller { mount, folder, .. } = Caller::warm(meter, files, write_back).await?;
        let remove = async {
            mount.rmdir(&folder, &name("folder", number)).await?;
            Ok(mount.sync_all().await?)
        };
        let cost = meter.cost_of(remove).await?;
        mount.end().await?;
        Ok(cost)
    };
    meter.prepared_row(&format!("{mode}: rmdir"), rmdir).await
}

/// Names the rows of a mount, and its folder.
fn mode_of(write_back: bool) -> &'static str {
    if write_back { "write-back" } else { "mount" }
}

fn new(kind: Kind) -> NewEntry {
    NewEntry::new(kind, attributes())
}

fn cut_to(size: u64) -> Changes {
    let mut changes = Changes::default();
    changes.size = Some(size);
    changes
}

impl<'a> Caller<'a> {
    async fn new(meter: &'a Meter, files: &Files, write_back: bool) -> Done<Self> {
        let (mount, mode) = (mount(files.clone(), write_back), mode_of(write_back));
        let (folder, _) =
            mount.lookup(&mount.root(), mode.as_bytes()).await?.0.ok_or("the folder is missing")?;
        Ok(Self { meter, mode, mount, folder })
    }

    /// One that has the lease of its folder, and a credit.
    async fn warm(meter: &'a Meter, files: &Files, write_back: bool) -> Done<Self> {
        let caller = Self::new(meter, files, write_back).await?;
        let Self { mount, folder, .. } = &caller;
        let warm_up = async {
            mount.make(folder, b"warm", new(Kind::File)).await?;
            mount.unlink(folder, b"warm").await?;
            Ok(mount.sync_all().await?)
        };
        meter.cost_of(warm_up).await?;
        Ok(caller)
    }

    async fn row(&self, call: &str, make: impl AsyncFn(usize) -> Done) -> Done {
        let stored = async |number| {
            make(number).await?;
            Ok(self.mount.sync_all().await?)
        };
        self.meter.row(&format!("{}: {call}", self.mode), stored).await
    }

    async fn find(&self, name: &[u8]) -> Done<Node<SimEnv>> {
        Ok(self.mount.lookup(&self.folder, name).await?.0.ok_or("the file is missing")?.0)
    }

    async fn open(&self, name: &[u8]) -> Done<Node<SimEnv>> {
        let file = self.find(name).await?;
        self.mount.open(&file).await?;
        Ok(file)
    }

    async fn read(&self, file: &Node<SimEnv>, offset: u64, bytes: usize) -> Done {
        assert!(self.mount.read(file, offset, bytes).await? == vec![7; bytes], "{bytes} bytes at {offset}");
        Ok(())
    }

    async fn write_and_close(&self, file: &Node<SimEnv>, bytes: usize) -> Done {
        self.mount.write(file, 0, &vec![7; bytes]).await?;
        Ok(self.mount.close(file).await?)
    }

    async fn count_lookups(&self) -> Done {
        let (mount, folder) = (&self.mount, &self.folder);
        self.row("lookup 20 KB", async |call| self.find(&name("found", call)).await.map(drop)).await?;
        let miss = async |call| Ok(mount.lookup(folder, &name("absent", call)).await.map(drop)?);
        self.row("lookup of a free name", miss).await?;
        let file = self.find(b"large").await?;
        self.row("stat 8 MiB", async |_| Ok(mount.stat(&file).await.map(drop)?)).await?;
        self.row("list 127 names", async |_| Ok(mount.list(folder, &Anchor::default()).await.map(drop)?))
            .await
    }

    async fn count_small_files(&self) -> Done {
        let (mount, folder) = (&self.mount, &self.folder);
        for (size, bytes) in [("3,901 B", TINY_BYTES), ("20 KB", SMALL_BYTES)] {
            let read = async |call| {
                let file = self.open(&name(size, call)).await?;
                self.read(&file, 0, bytes).await?;
                Ok(mount.close(&file).await?)
            };
            self.row(&format!("open, read, close {size}"), read).await?;
            let replace = async |call| {
                let file = self.open(&name(size, call)).await?;
                mount.change(&file, cut_to(0)).await?;
                self.write_and_close(&file, bytes).await
            };
            self.row(&format!("O_TRUNC, write, close {size}"), replace).await?;
            let remove = async |call| Ok(mount.unlink(folder, &name(size, call)).await?);
            self.row(&format!("remove {size}"), remove).await?;
            let create = async |call| {
                let (file, ..) = mount.create(folder, &name(size, call), new(Kind::File)).await?;
                self.write_and_close(&file, bytes).await
            };
            self.row(&format!("create, write, close {size}"), create).await?;
        }
        let unnamed = async |call| {
            let (file, _) = mount.create_unnamed(folder, new(Kind::File)).await?;
            mount.write(&file, 0, &[7; SMALL_BYTES]).await?;
            mount.link(&file, folder, &name("unnamed", call)).await?;
            Ok(mount.close(&file).await?)
        };
        self.row("O_TMPFILE, write 20 KB, link, close", unnamed).await
    }

    async fn count_open_files(&self) -> Done {
        let (mount, file) = (&self.mount, self.open(b"large").await?);
        self.row("random read of 4 KiB", async |call| self.read(&file, scattered(call), BLOCK_BYTES).await)
            .await?;
        let write =
            async |call| Ok(mount.write(&file, scattered(call), &[7; BLOCK_BYTES]).await.map(drop)?);
        self.row("random write of 4 KiB", &write).await?;
        let sync = async |call| {
            write(call).await?;
            Ok(mount.sync(&file, false).await?)
        };
        self.row("random write of 4 KiB, fsync", sync).await?;
        self.row("append 100 B", async |_| Ok(mount.append(&file, &[7; 100]).await.map(drop)?)).await?;
        let punch = async |call| {
            Ok(mount.punch(&file, scattered(call)..scattered(call) + BLOCK_BYTES as u64, 0).await?)
        };
        self.row("punch 4 KiB", punch).await?;
        let seek = async |call| Ok(mount.seek(&file, scattered(call), Seek::Data).await.map(drop)?);
        self.row("SEEK_DATA in 8 MiB", seek).await?;
        let lock = async |_| {
            let whole = FileLock { owner: 1, process: 1, first: 0, last: u64::MAX, exclusive: true };
            mount.lock(&file, LockKind::Flock, whole).await?;
            Ok(mount.unlock(&file, LockKind::Flock, 1, 0, u64::MAX).await?)
        };
        self.row("lock, unlock", lock).await?;
        Ok(mount.close(&file).await?)
    }

    async fn count_attributes(&self) -> Done {
        let change = async |prefix, call, changes| {
            Ok(self.mount.change(&self.find(&name(prefix, call)).await?, changes).await.map(drop)?)
        };
        let (mut mode, mut xattr) = (Changes::default(), Changes::default());
        mode.permissions = Some(0o600);
        xattr.xattrs.push((b"user.key".to_vec(), Some(b"value".to_vec()), Presence::Any));
        self.row("chmod", async |call| change("found", call, mode.clone()).await).await?;
        self.row("setxattr", async |call| change("found", call, xattr.clone()).await).await?;
        let get =
            async |call| Ok(self.mount.xattrs(&self.find(&name("found", call)).await?).await.map(drop)?);
        self.row("getxattr", get).await?;
        self.row("lookup, cut 16 MiB", async |call| change("cut", call, cut_to(SMALL_BYTES as u64)).await)
            .await
    }

    async fn count_names(&self) -> Done {
        let (mount, folder) = (&self.mount, &self.folder);
        let rename = async |from, to, call| {
            let (from, to) = (name(from, call), name(to, call));
            Ok(mount.rename((folder, &from), (folder, &to), RenameMode::Replace, None).await?)
        };
        self.row("rename", async |call| rename("found", "moved", call).await).await?;
        self.row("rename over 20 KB", async |call| rename("moved", "20 KB", call).await).await?;
        let link = async |call| {
            Ok(mount
                .link(&self.find(&name("20 KB", call)).await?, folder, &name("link", call))
                .await
                .map(drop)?)
        };
        self.row("link", link).await?;
        let symlink = async |call| {
            let mut link = new(Kind::Symlink);
            link.target = b"large".to_vec();
            Ok(mount.make(folder, &name("symlink", call), link).await.map(drop)?)
        };
        self.row("symlink", symlink).await?;
        self.row("remove 16 MiB", async |call| Ok(mount.unlink(folder, &name("removed", call)).await?))
            .await?;
        let remove_open = async |call| {
            let file = self.open(&name("cut", call)).await?;
            mount.unlink(folder, &name("cut", call)).await?;
            Ok(mount.close(&file).await?)
        };
        self.row("open, remove, close 20 KB", remove_open).await
    }

    async fn count_beside_writer(&self) -> Done {
        let (mount, file) = (&self.mount, self.open(b"written").await?);
        self.row("stat 8 MiB, beside a writer", async |_| Ok(mount.stat(&file).await.map(drop)?)).await?;
        let reads = async |call| {
            for number in call * READS..(call + 1) * READS {
                self.read(&file, scattered(number), BLOCK_BYTES).await?;
            }
            Ok(())
        };
        self.meter
            .slow_row(&format!("{}: {READS} reads of 4 KiB, beside a writer", self.mode), reads)
            .await?;
        let write =
            async |call| Ok(mount.write(&file, scattered(call), &[7; BLOCK_BYTES]).await.map(drop)?);
        self.row("random write of 4 KiB, beside a writer", write).await?;
        Ok(mount.close(&file).await?)
    }
}
