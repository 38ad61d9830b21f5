//! The calls of the library, made as the C interface makes them.

use std::time::Duration;

use daos::{OpenOptions, copy::Undelete, history::Removals};
use daos_dsp::{Changes, Edit, File, Kind, NewEntry, Opened, SetAttributes};
use daos_dsr::client::{Anchor, Container};
use daos_xstream::IoBuffer;
use daos_xstream_sim::SimEnv;

use super::{
    BLOCK_BYTES, Done, Folder, NARROW_BYTES, READS, SMALL_BYTES, TINY_BYTES,
    maker::{Maker, make_files, write_large},
    meter::{CALLS, Meter},
    name, scattered,
};
use crate::mounts::system::{Files, attributes};

pub(super) async fn count(meter: &Meter, files: &Files, other: &Maker) -> Done {
    let theirs = other.folder("/library").await?;
    other.file(&theirs, b"large").await?;
    let folder = files.open_directory("/library").await?;
    count_small_files(meter, &folder).await?;
    count_large_files(meter, &folder, &theirs).await?;
    count_cuts(meter, files, &folder).await?;
    count_names(meter, files).await
}

/// As `dfs_open`.
async fn open(folder: &Folder, name: &[u8]) -> Done<File<Container<SimEnv>>> {
    file_of(folder.open_and_peek(name).await?.0)
}

fn file_of(opened: Opened<Container<SimEnv>>) -> Done<File<Container<SimEnv>>> {
    match opened {
        Opened::File(file) => Ok(file),
        _ => Err("it is no file".into()),
    }
}

/// As `dfs_open` with `O_CREAT` and `O_TRUNC`, `dfs_write` and `dfs_release`.
async fn write_whole(folder: &Folder, name: &[u8], bytes: usize) -> Done {
    let (opened, _, is_new) = folder.create_or_open(name, attributes()).await?;
    let file = file_of(opened)?;
    if !is_new {
        file.set_attributes(SetAttributes { size: Some(0), ..SetAttributes::default() }).await?;
    }
    file.write_at(0, &vec![7; bytes]).await?;
    Ok(file.close().await?)
}

async fn read(file: &File<Container<SimEnv>>, offset: u64, bytes: usize) -> Done {
    assert!(file.read_bytes(offset, bytes).await? == vec![7; bytes], "{bytes} bytes at {offset}");
    Ok(())
}

async fn read_whole(folder: &Folder, name: &[u8], bytes: usize) -> Done {
    let file = open(folder, name).await?;
    read(&file, 0, bytes).await?;
    Ok(file.close().await?)
}

async fn count_small_files(meter: &Meter, folder: &Folder) -> Done {
    for (size, bytes) in [("3,901 B", TINY_BYTES), ("20 KB", SMALL_BYTES)] {
        let write = async |call| write_whole(folder, &name(size, call), bytes).await;
        meter.row(&format!("library: create, write, close {size}"), &write).await?;
        let read = async |call| read_whole(folder, &name(size, call), bytes).await;
        meter.row(&format!("library: open, read, close {size}"), read).await?;
        meter.row(&format!("library: O_TRUNC, write, close {size}"), &write).await?;
        let stat = async |call| Ok(folder.stat(&name(size, call)).await.map(drop)?);
        meter.row(&format!("library: stat {size}"), stat).await?;
        let remove = async |call| Ok(folder.unlink(&name(size, call)).await?);
        meter.row(&format!("library: remove {size}"), remove).await?;
    }
    Ok(())
}

async fn count_large_files(meter: &Meter, folder: &Folder, theirs: &Folder) -> Done {
    let written = write_large(folder, b"large").await?;
    count_reads(meter, ", by the writer", &written).await?;
    let beside = open(theirs, b"large").await?;
    count_reads(meter, ", beside a writer", &beside).await?;
    let stat = async |_| Ok(theirs.stat(b"large").await.map(drop)?);
    meter.row("library: stat 8 MiB, beside a writer", stat).await?;
    let write = async |call| Ok(written.write_at(scattered(call), &[7; BLOCK_BYTES]).await?);
    meter.row("library: random write of 4 KiB", write).await?;
    let append = async |_| Ok(written.append(IoBuffer::copy_of(&[7; 100])).await.1.map(drop)?);
    meter.row("library: append 100 B, after a write", append).await?;
    beside.close().await?;
    written.close().await?;
    let settled = open(folder, b"large").await?;
    count_reads(meter, "", &settled).await?;
    Ok(settled.close().await?)
}

async fn count_reads(meter: &Meter, case: &str, file: &File<Container<SimEnv>>) -> Done {
    let reads = async |call| {
        for number in call * READS..(call + 1) * READS {
            read(file, scattered(number), BLOCK_BYTES).await?;
        }
        Ok(())
    };
    meter.slow_row(&format!("library: {READS} reads of 4 KiB{case}"), reads).await
}

async fn count_cuts(meter: &Meter, files: &Files, folder: &Folder) -> Done {
    make_files(folder, "cut", NARROW_BYTES).await?;
    let set = SetAttributes { size: Some(SMALL_BYTES as u64), ..SetAttributes::default() };
    let cut = async |call| Ok(folder.set_attributes(&name("cut", call), set).await?);
    meter.row("library: cut 16 MiB", cut).await?;
    make_files(folder, "removed", NARROW_BYTES).await?;
    meter
        .row("library: remove 16 MiB", async |call| Ok(folder.unlink(&name("removed", call)).await?))
        .await?;
    let remove_open = async |call| {
        let file = open(folder, &name("cut", call)).await?;
        folder.unlink(&name("cut", call)).await?;
        Ok(file.close().await?)
    };
    meter.row("library: open, remove, close 20 KB", remove_open).await?;
    let publish = async |call| {
        let (file, _) = folder.create_unnamed(&NewEntry::new(Kind::File, attributes())).await?;
        file.write_at(0, &[7; SMALL_BYTES]).await?;
        let (from, to) = (file.finish().await?, folder.presume_free(&name("published", call))?);
        let mut changes = Changes::default();
        changes.size = Some(SMALL_BYTES as u64);
        assert!(files.edit(&[Edit::Publish(&from, &to, &changes)]).await?, "nobody else has the name");
        Ok(file.close().await?)
    };
    meter.row("library: create unnamed, write 20 KB, publish", publish).await
}

async fn count_names(meter: &Meter, files: &Files) -> Done {
    let folder = files.mkdir("/names", attributes()).await?;
    make_files(&folder, "old", SMALL_BYTES as u64).await?;
    let rename = async |call| {
        let (old, new) = (name("old", call), name("new", call));
        Ok(files.rename_between((&folder, &old), (&folder, &new), "/names", true).await?)
    };
    meter.row("library: rename", rename).await?;
    let list = async |_| {
        assert_eq!(folder.list(&Anchor::default(), 100).await?.items.len(), CALLS, "names");
        Ok(())
    };
    meter.row("library: list 25 names", list).await?;
    let list = async |_| Ok(folder.list_with_attributes(&Anchor::default(), 100).await.map(drop)?);
    meter.row("library: list 25 names with attributes", list).await?;
    let mkdir = async |call| Ok(folder.mkdir(&name("folder", call), attributes()).await.map(drop)?);
    meter.row("library: mkdir", mkdir).await?;
    meter.row("library: rmdir", async |call| Ok(folder.rmdir(&name("folder", call)).await?)).await
}

/// `container` is open already.
pub(super) async fn count_containers(
    meter: &Meter,
    pool: &daos::Pool<SimEnv>,
    container: &daos::Container<SimEnv>,
) -> Done {
    for (purpose, options) in [("reading", OpenOptions::READ), ("writing", OpenOptions::WRITE)] {
        let open = async |_| Ok(pool.container_open("home", options).await?.close().await?);
        meter.row(&format!("container: open for {purpose}, close"), open).await?;
    }
    write_whole(&container.mount().await?.root(), b"touched", TINY_BYTES).await?;
    let touch = async |_| {
        let container = pool.container_open("home", OpenOptions::READ).await?;
        read_whole(&container.mount().await?.root(), b"touched", TINY_BYTES).await?;
        Ok(container.close().await?)
    };
    meter.row("container: open, mount, read one file, close", touch).await?;
    // The calls of `client/dfuse/src/state/space.rs`.
    let statfs = async |_| {
        container.handle().query_with_space().await?;
        if pool.handle().space(Duration::from_secs(1)).await?.is_none() {
            pool.query(true).await?;
            pool.tiers().await?;
        }
        container.handle().query().await?;
        Ok(container.quotas().await.map(drop)?)
    };
    meter.row("container: statfs", statfs).await
}

/// The calls of `daos filesystem removed` and `restore`, for one removed file of a folder with three.
pub(super) async fn count_undo(meter: &Meter, container: &daos::Container<SimEnv>) -> Done {
    let files = container.mount().await?;
    let top = files.mkdir("/undo", attributes()).await?;
    for call in 0..CALLS {
        let folder = top.mkdir(&name("folder", call), attributes()).await?;
        for file in 0..3 {
            write_whole(&folder, &name("file", file), TINY_BYTES).await?;
        }
        container.settle(None).await?;
        folder.unlink(&name("file", 0)).await?;
    }
    let search = async |call| Removals::search(&files, format!("/undo/folder-{call}").as_bytes(), true).await;
    let list = async |call| {
        let removals = search(call).await?;
        assert_eq!(removals.losses(removals.bursts()[0]).await?[0].count, 1, "removals");
        Ok(())
    };
    meter.row("undo: list a folder's removal", list).await?;
    let restore = async |call| {
        let removals = search(call).await?;
        let undelete = Undelete::new(container, removals.missing(removals.bursts()[0], false).await?).await?;
        assert_eq!(undelete.run(|_| {}).await?.files, 1, "restored files");
        Ok(())
    };
    meter.row("undo: restore a folder's file", restore).await
}
