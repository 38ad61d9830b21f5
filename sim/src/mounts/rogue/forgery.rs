//! A second rogue makes a file system, and forges its records through the object interface. Then all that reads file systems runs on it.
//!
//! Any error is right. A panic is not, and neither is work without end.

use std::{pin::Pin, time::Duration};

use daos::{
    Anchor, At, Container, ContainerProperties, DaosError, Epoch, FormatOptions, FsError, ObjectId,
    ObjectType, OpenOptions, Pool,
    copy::{CopyOptions, Restore, Trust, between_with},
};
use daos_dsm::rpc::{control::encode, transit::checksum};
use daos_dsp::{
    FileType, Kind, NewEntry, Presence, RenameMode, Seek, SetAttributes,
    accounting::{Account, Limits},
    layout::{SUPERBLOCK_DKEY, akey},
    mount::{Mount, Node},
    scan::{GroupBy, ScanOptions},
};
use daos_xstream::{Clock, Env, Rng, timeout};
use daos_xstream_sim::SimEnv;

use super::{Known, Promise, memory::Memory};
use crate::mounts::system::{attributes, mount};

const FORGED: &str = "forged";
const FOLDERS: [&str; 4] = ["/a", "/a/b", "/a/b/c", "/d"];
const FILES: [&str; 4] = ["/small", "/a/large", "/a/b/linked", "/a/b/c/deep"];
/// Where the packed attributes of an entry name its object.
const OBJECT_PLACE: usize = 48;
/// How long one reader may take. The tree has a dozen entries, and the longest honest wait is that for a lease.
const READER_MAX: Duration = Duration::from_secs(15);
/// A program that walks a mount stops at some depth. The mount itself cannot know of a cycle.
const ENTRIES_WALKED: usize = 24;

#[derive(Clone, Debug)]
struct Record {
    object: ObjectId,
    dkey: Vec<u8>,
    akey: Vec<u8>,
    value: Vec<u8>,
}

pub(super) async fn live(env: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    let memory = Memory::new(env.rng().next_u64());
    let format = FormatOptions { packed_attributes: !memory.one_in(4), ..FormatOptions::default() };
    pool.container_create_posix_with(Some(FORGED), ContainerProperties::default(), format).await?;
    pool.container_create_posix(Some("copied"), FormatOptions::default()).await?;
    let container = pool.container_open(FORGED, OpenOptions::WRITE).await?;
    fill(&container).await?;
    let honest = container.snapshot_create(None).await?;
    let records = records_of(&container, &memory).await?;
    for _ in 0..=memory.below(10) {
        let forged = forge(&container, &memory, &records).await;
        known.model.log(|| format!("forged: {forged:?}"));
    }
    let forged = container.snapshot_create(None).await?;
    read(pool, known, &container, [honest, forged]).await;
    Ok(())
}

async fn fill(container: &Container<SimEnv>) -> Result<(), DaosError> {
    let files = container.mount().await?;
    for path in FOLDERS {
        files.mkdir(path, attributes()).await?;
    }
    for (path, length) in FILES.into_iter().zip([10, 20_000, 100, 5000]) {
        let file = files.create(path, attributes()).await?;
        file.write_at(0, &vec![7; length]).await?;
        file.set_extended_attribute((b"user.name", Some(b"value")), Presence::Any).await?;
        file.close().await?;
    }
    files.link(FILES[2], "/d/link").await?;
    files.symlink("../a", "/d/symlink", attributes()).await?;
    for account in [Account::User(0), Account::Folder(files.stat("/a").await?.object)] {
        files.set_limits(account, Some(Limits { bytes: Some(1000), files: None })).await?;
    }
    Ok(files.account(&mut |_| {}).await.map(drop)?)
}

async fn records_of(container: &Container<SimEnv>, memory: &Memory) -> Result<Vec<Record>, DaosError> {
    let (mut records, start) = (Vec::new(), Anchor::default());
    for object in container.list_objects(At::Auto, None).rest().await? {
        memory.objects.add(object);
        let Ok(document) = container.document(object) else { continue };
        for dkey in document.list_dkeys(At::Auto, &start, 100).await?.items {
            for akey in document.list_akeys(At::Auto, &dkey, &start, 100).await?.items {
                let value = document
                    .fetch(At::Auto, &dkey, &[&akey])
                    .await?
                    .pop()
                    .and_then(|fetched| fetched.value());
                records.extend(value.map(|value| Record { object, dkey: dkey.clone(), akey, value }));
            }
        }
    }
    Ok(records)
}

/// Stores one forged record, and returns it.
async fn forge(
    container: &Container<SimEnv>,
    memory: &Memory,
    records: &[Record],
) -> Result<Record, DaosError> {
    let (mut record, other) = (memory.pick(records), memory.pick(records));
    let object = if memory.one_in(4) {
        memory.object()
    } else {
        memory.recall(&memory.objects).unwrap_or(other.object)
    };
    if memory.one_in(8) {
        record = memory
            .pick(&Vec::from_iter(records.iter().filter(|record| record.dkey == SUPERBLOCK_DKEY)))
            .clone();
    }
    let (value, dice) = (&mut record.value, memory.below(12));
    match dice {
        // An entry names another object. That makes cycles.
        0..3 if record.akey == akey::ATTRIBUTES => {
            value[OBJECT_PLACE..][..24].copy_from_slice(&object.to_bytes())
        }
        0..3 if value.len() == 24 => *value = object.to_bytes().to_vec(),
        // The accounting's records are postcard. Some begin with their parent.
        0 | 1 => *value = encode(&(Some(object), [(); 3].map(|()| memory.number("")))),
        2 | 3 => {
            value.truncate(memory.below(value.len()));
            value.extend(encode(&[(); 8].map(|()| memory.number(""))));
        }
        // The record appears in another place, or under a name that none may have.
        4 => record.object = other.object,
        5 => {
            record.dkey =
                memory.pick(&[&b"."[..], b"..", b"a/b", b"/", b"\0", &[b'n'; 300], &other.dkey]).to_vec()
        }
        6 => {
            record.akey =
                memory.pick(&[akey::EXTRA, akey::XATTRS, akey::LINK, akey::SIZE, &other.akey]).to_vec()
        }
        7 if object.object_type() == ObjectType::Array => {
            container.array(object)?.write_at(At::Auto, memory.boundary(), b"far").await?;
        }
        7 => container.document(record.object)?.remove_dkey(At::Auto, &other.dkey).await?,
        _ => memory.garble(value),
    }
    if let (true, Some((signed, sum))) =
        (record.value.starts_with(b"DAOS-DSP"), record.value.split_last_chunk_mut())
    {
        *sum = checksum(&[signed, &[0; 4][..]].concat());
    }
    container
        .document(record.object)?
        .update(At::Auto, &record.dkey, &[(&record.akey, &record.value)])
        .await?;
    Ok(record)
}

type Reader<'a> = Pin<Box<dyn Future<Output = Result<(), Box<dyn std::error::Error>>> + 'a>>;

/// Those that change the container come last.
async fn read(
    pool: &Pool<SimEnv>,
    known: &Known,
    container: &Container<SimEnv>,
    [honest, forged]: [Epoch; 2],
) {
    let scan = async || {
        let mut options = ScanOptions::default();
        options.measures = true;
        Ok::<_, DaosError>(container.mount().await?.scan(b"/", options).await?)
    };
    macro_rules! readers {
        ($($name:literal => $work:expr,)*) => {
            [$(($name, Box::pin(async { let _ = $work; Ok(()) }) as Reader<'_>),)*]
        };
    }
    let readers = readers! {
        "du" => scan().await?.usage(GroupBy::Folder(2), |_| {}).await?,
        "paths" => {
            let files = container.mount().await?;
            for path in FILES.into_iter().chain(["/d/link", "/d/symlink/large"]) {
                let _ = (files.read_file(path).await, container.versions(path).await);
            }
        },
        "changes" => {
            let mut changes = container.path_changes(honest, forged).await?;
            while !changes.next(100).await?.is_empty() {}
        },
        "copy" => {
            let into = pool.container_open("copied", OpenOptions::WRITE).await?;
            let trust = Trust::between(container, &into).await;
            between_with(container, b"/", &into, b"/", CopyOptions::default(), trust, |_| {}).await?
        },
        "stream" => for (epoch, since) in [(honest, None), (forged, Some(honest))] {
            let mut sending = container.send(epoch, since).await?;
            pool.container_receive("received", async || sending.next().await, |_| {}).await?;
        },
        "quotas" => {
            let files = container.mount().await?;
            for quota in files.quotas().await? {
                if let Account::Folder(folder) = quota.account {
                    let _ = (files.path_of_account(folder).await, files.folder_usage(folder).await);
                }
            }
            files.folders_of_linked(files.stat(FILES[2]).await?.object).await?
        },
        "accounting" => container.mount().await?.account(&mut |_| {}).await?,
        "mount" => {
            let mount = mount(container.mount().await?, known.is_reader);
            walk(&mount).await;
            mount.end().await?
        },
        "accounting again" => container.mount().await?.account(&mut |_| {}).await?,
        "restore" => Restore::new(container, forged, b"/d", Some(b"/restored")).await?.run(|_| {}).await?,
        "removal" => container.mount().await?.remove_tree("/a").await?,
        "purge" => {
            let (mut scan, mut purge) = (scan().await?, container.mount().await?.purge()?);
            while let Some(found) = scan.next().await? {
                purge.remove(&found).await?;
            }
        },
        "rollback" => pool.container_rollback(FORGED, forged, true, |_| {}).await?,
    };
    let clock = container.env().clock();
    for (name, reader) in readers {
        known.model.log(|| format!("reader: {name}"));
        match timeout(clock, clock.now() + READER_MAX, reader).await {
            Ok(outcome) => known.model.log(|| format!("reader: {name}: {outcome:?}")),
            Err(_) => return known.model.breach(Promise::ForgeryIsHarmless, format!("{name} does not end")),
        }
    }
}

/// Does to each entry what programs do.
async fn walk(mount: &Mount<SimEnv>) {
    let (mut folders, mut entries) = (vec![mount.root()], 0..ENTRIES_WALKED);
    while let Some(folder) = folders.pop() {
        let names = mount.list(&folder, &Anchor::default()).await.map(|page| page.items).unwrap_or_default();
        for (name, number) in names.into_iter().zip(&mut entries) {
            let Ok((Some((node, seen)), _)) = mount.lookup(&folder, &name).await else { continue };
            let _ = mount.xattrs(&node).await;
            match seen.inode.file_type {
                FileType::Directory => folders.push(node),
                FileType::File => drop(use_file(mount, &folder, &node).await),
                FileType::Symlink => {}
            }
            if number % 4 == 3 {
                let _ = mount
                    .rename((&folder, &name), (&mount.root(), b"moved"), RenameMode::Replace, None)
                    .await;
            }
        }
        let _ = mount.make(&folder, b"new", NewEntry::new(Kind::Directory, attributes())).await;
    }
}

async fn use_file(mount: &Mount<SimEnv>, folder: &Node<SimEnv>, file: &Node<SimEnv>) -> Result<(), FsError> {
    let size = mount.open(file).await?.inode.size;
    for offset in [0, size.saturating_sub(100)] {
        let _ = mount.read(file, offset, 1 << 16).await;
    }
    let _ = (mount.seek(file, 0, Seek::Gap).await, mount.seek(file, 30_000, Seek::Data).await);
    let _ = (mount.append(file, b"more").await, mount.write(file, 4000, &[1; 200]).await);
    let _ = (mount.link(file, folder, b"second").await, mount.unlink(folder, b"second").await);
    let _ = mount.change(file, SetAttributes { size: Some(50), ..SetAttributes::default() }.into()).await;
    mount.close(file).await
}
