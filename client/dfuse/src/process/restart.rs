//! The successor of a killed server. It takes the [ledger](crate::state::ledger) from the keeper, and goes on with new handles.
//!
//! | Step | The will names | Others are kept from its locks and open files by |
//! |---|---|---|
//! | open new handles | the old ones, and their heir | the old handle |
//! | hold the open files, and bequeath the locks | the same | both |
//! | close the old handles | the new ones, and the former | the new handle |
//! | check the locks, reopen the files, and take in the closed ones | the new ones | the new handle |
//!
//! # Invariants
//!
//! * No request is read before the old handle is closed. So no write of the killed server lands after one of its successor.
//! * If another client may have had one of its locks meanwhile, the mount ends.
//! * A successor may be killed at any step. The next one ends that restart first.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet, hash_map::Entry},
    os::fd::OwnedFd,
    rc::Rc,
    time::Duration,
};

use daos::{Client, Container, DaosError, ObjectId, fs::LockSet};
use daos_program::output::Failure;
use daos_xstream::{Clock, Env, Spawn, Time, join_all};
use rustix::fs::OFlags;

use crate::{
    calls::kernel::Kernel,
    errors::EIO,
    fuse::{Device, Features, Invalidator},
    process::{arguments::Mount, orders::Orders},
    state::{
        files::OpenFile,
        ledger::{FileRecord, Ledger, Record, Slot, ViewName, Will},
        locks::LockRecord,
        mappings,
        nodes::{Access, NodeRecord},
        originals::{ExtentRecord, Originals},
        requests,
        session::{Session, View},
        tree::Tree,
    },
};

/// For so long the kernel may believe what the killed server has told it under its leases.
const BELIEVED: Duration = Duration::from_millis(200);
/// How often the leader is asked whether the old handle is closed.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// After so many nodes the client runs, so that the engines hear of its handle.
const NODES_AT_ONCE: usize = 4096;

/// The files that have locks.
type Locked = BTreeMap<ObjectId, LockSet>;

type NodeRecords = Vec<(Slot, u64, ViewName, NodeRecord)>;

/// The records of a ledger.
#[derive(Default)]
struct Sorted {
    /// Those of folders and open files.
    nodes: NodeRecords,
    /// They come last: millions take longer than the engines keep the old handle.
    closed_files: NodeRecords,
    descriptions: Vec<(Slot, FileRecord)>,
    locks: Vec<(Slot, LockRecord)>,
    originals: Vec<(Slot, ExtentRecord)>,
}

/// Returns when the mount is served again whenever the client runs.
pub fn restart(
    client: &Client,
    mount: &Mount,
    orders: &Rc<Orders>,
    [device, will]: [OwnedFd; 2],
    ledger: [OwnedFd; 3],
) -> Result<Rc<Kernel>, Failure> {
    let (begun, mut device, will) = (client.env().clock().now(), Device::new(device)?, Will::read(will)?);
    let features = Features(will.features);
    let (ledger, mut records) = Ledger::open(ledger, orders, &mut device, features)?;
    if let Some(heads) = &device.heads {
        // Descriptions whose `OPEN` fails, and those whose `RELEASE` was read.
        let failed = records.iter().flat_map(|(_, record)| requests::fail(&device, record));
        let closed = HashSet::<u64>::from_iter(failed.chain(heads.released()));
        let is_void = |(_, record): &mut (Slot, Record)| match record {
            Record::File(file) => closed.contains(&file.handle),
            record => matches!(record, Record::Reached(_) | Record::Request(_)),
        };
        records.extract_if(.., is_void).for_each(|(slot, _)| ledger.free(slot));
    } else {
        // It fails if the mount has ended, which the first read then finds.
        let _ = device.resend();
    }
    let invalidator = Invalidator::start(&device)?;
    let tree = client.block_on(async {
        let settings = Mount { residents: will.residents.clone(), ..mount.clone() };
        let pinned = settings.pinned(&client.container_from_bytes(&will.handles)?, will.epoch);
        let session =
            Session::reopen_whole(client, &Mount { is_read_only: will.is_read_only, ..pinned }).await?;
        session.top.life.set(will.life);
        session.top.follow(will.way.clone())?;
        let mut tree = Tree::new(client.clone(), session, settings, features, (invalidator, ledger));
        (tree.handovers, tree.restarts) = (will.handovers, will.restarts + 1);
        tree.nodes.follow_killed(will.passing);
        let Sorted { nodes, closed_files, descriptions, locks, originals } = Sorted::of(records);
        let mut views = HashMap::new();
        revive_nodes(&tree, nodes, &mut views).await?;
        take_over(&tree, will, revive_files(&tree, descriptions, locks), begun).await?;
        revive_nodes(&tree, closed_files, &mut views).await?;
        tree.originals = Rc::new(Originals::open(tree.ledger.clone(), originals));
        for node in tree.originals.nodes() {
            if !tree.nodes.any(node).is_some_and(|entry| entry.pages.may_be_mapped()) {
                tree.originals.end(node);
            }
        }
        Ok::<_, Failure>(tree)
    })?;
    let kernel = Kernel::serve(device, Rc::new(tree))?;
    // The killed server may have owed them a drop, after a direct write.
    mappings::drop_mapped_pages(&kernel.tree, |_| true);
    Ok(kernel)
}

impl Sorted {
    fn of(records: Vec<(Slot, Record)>) -> Self {
        let mut sorted = Self::default();
        for (slot, record) in records {
            match record {
                Record::Node(number, view, node) => sorted.closed_files.push((slot, number, view, node)),
                Record::File(file) => sorted.descriptions.push((slot, file)),
                Record::Lock(lock) => sorted.locks.push((slot, lock)),
                Record::Originals(extent) => sorted.originals.push((slot, extent)),
                Record::Whole | Record::Reached(_) | Record::Request(_) => {}
            }
        }
        let open = BTreeSet::from_iter(sorted.descriptions.iter().map(|(_, file)| file.node));
        sorted.nodes = sorted
            .closed_files
            .extract_if(.., |(_, number, _, node)| node.is_folder() || open.contains(number))
            .collect();
        sorted
    }
}

async fn take_over(
    tree: &Tree,
    will: Will,
    (files, locked): (Vec<Rc<OpenFile>>, Locked),
    begun: Time,
) -> Result<(), Failure> {
    let (session, ledger) = (tree.session(), &tree.ledger);
    let holds = join_all(files.iter().map(|file| file.fs().hold(&file.node))).await;
    let old = tree.client.container_from_bytes(&will.handles)?;
    // It must not be opened again under another name.
    old.handle().block_resumption(true);
    if let Some(heir) = &will.heir {
        close(tree, heir).await?;
    }
    if let Some(former) = &will.former {
        inherit(&old, close(tree, former).await?, &locked).await?;
    }
    let own = tree.will();
    ledger.leave(&Will { handles: will.handles.clone(), heir: Some(own.handles.clone()), ..own.clone() });
    bequeath(&old, session.container.handle().public_name().as_u128(), &locked).await?;
    ledger.leave(&Will { former: Some(will.handles.clone()), ..own.clone() });
    tree.env.clock().sleep_until(begun + BELIEVED).await;
    inherit(&session.container, close(tree, &will.handles).await?, &locked).await?;
    ledger.leave(&own);
    let reopen = async |(file, hold): (&Rc<OpenFile>, Result<_, _>)| {
        // The calls of a description whose file has gone get `ESTALE`.
        if let Ok(seen) = file.fs().reopen(&file.node, &hold.unwrap_or_default()).await {
            file.entry.access.set(Access::of(&seen.inode));
        }
    };
    join_all(files.iter().zip(holds).map(reopen)).await;
    Ok(())
}

async fn revive_nodes(
    tree: &Tree,
    records: NodeRecords,
    views: &mut HashMap<ViewName, Rc<View>>,
) -> Result<(), Failure> {
    tree.nodes.reserve(records.len());
    for (index, (slot, number, name, record)) in records.into_iter().enumerate() {
        let view = match views.entry(name) {
            Entry::Occupied(view) => view.into_mut(),
            Entry::Vacant(place) => place.insert(view_named(&tree.session(), name).await?),
        };
        tree.nodes.revive(number, view, record, Some(slot));
        if index % NODES_AT_ONCE == 0 {
            tree.env.scheduler().yield_now().await;
        }
    }
    Ok(())
}

/// Returns the descriptions, which the library has yet to open, and the locks.
fn revive_files(
    tree: &Tree,
    descriptions: Vec<(Slot, FileRecord)>,
    mut locks: Vec<(Slot, LockRecord)>,
) -> (Vec<Rc<OpenFile>>, Locked) {
    let mut files = Vec::new();
    for (slot, FileRecord { handle, node, flags, caching, version }) in descriptions {
        let Some(entry) = tree.nodes.any(node) else {
            tree.ledger.free(slot);
            continue;
        };
        let file = OpenFile {
            version,
            slot: slot.into(),
            ..OpenFile::new(&entry, entry.node(), OFlags::from_bits_retain(flags), caching)
        };
        entry.opens.update(|opens| opens + 1);
        entry.pages.reopen(file.flags, caching);
        files.push(tree.files.insert(handle, file));
    }
    // Where the kill has left an old lock beside its successor, the stronger one counts.
    locks.sort_by_key(|(_, lock)| lock.is_exclusive());
    for (slot, lock) in locks {
        let file = tree.files.get(lock.through).ok().filter(|file| !file.entry.view.is_lost());
        file.map_or(Some(slot), |file| file.entry.locks.revive(slot, lock))
            .inspect(|spare| tree.ledger.free(*spare));
    }
    // Several entries can show one file: those of snapshots, and stand-ins.
    let sets = files.iter().filter_map(|file| Some((file.node.object(), file.entry.locks.granted()?)));
    let mut granted =
        Vec::from_iter(sets.flat_map(|(file, set)| Vec::from_iter(set.iter().map(|lock| (file, lock)))));
    granted.sort_by_key(|(_, (_, lock))| lock.exclusive);
    let mut locked = Locked::new();
    granted.into_iter().for_each(|(file, (kind, lock))| locked.entry(file).or_default().lock(kind, lock));
    (files, locked)
}

/// A view that is lost stands for one of an earlier life, and for a snapshot or moment that has gone.
async fn view_named(session: &Session, name: ViewName) -> Result<Rc<View>, Failure> {
    match name.past {
        _ if name.life != session.top.life.get() => {}
        None => return Ok(session.top.clone()),
        Some(past) => match session.view_of(past).await.map_err(Failure::from) {
            Err(failure) if failure.is_gone => {}
            opened => return opened,
        },
    }
    let lost = session.spare_view();
    lost.fs.note_lost();
    Ok(lost)
}

/// Returns the public name of a container handle, once no target serves it.
async fn close(tree: &Tree, handles: &[u8]) -> Result<u128, Failure> {
    let (old, session) = (tree.client.container_from_bytes(handles)?, tree.session());
    let (name, pool, deadline) = (old.handle().public_name(), old.pool(), tree.now() + tree.settings.timeout);
    // The engines may have evicted both already.
    let _ = old.close().await;
    let _ = pool.disconnect().await;
    while session.container.handle().closed(vec![name]).await.map_err(DaosError::from)?.is_empty() {
        if tree.now() >= deadline {
            return Err(Failure::new(
                EIO.number(),
                "the engines do not close the handle of the killed server",
            ));
        }
        tree.env.clock().sleep_until(tree.now() + LOOK_EVERY).await;
    }
    Ok(name.as_u128())
}

async fn bequeath(old: &Container, heir: u128, locked: &Locked) -> Result<(), Failure> {
    check_locks(locked, async || {
        let files = old.mount().await?;
        let passed =
            join_all(locked.iter().map(|(file, locks)| files.bequeath_locks(*file, locks, heir))).await;
        Ok(passed.into_iter().collect::<Result<_, _>>()?)
    })
    .await
}

async fn inherit(heir: &Container, former: u128, locked: &Locked) -> Result<(), Failure> {
    check_locks(locked, async || {
        let files = heir.mount().await?;
        let kept = join_all(locked.keys().map(|file| files.inherit_locks(*file, former))).await;
        Ok(kept.into_iter().collect::<Result<_, _>>()?)
    })
    .await
}

/// Fails unless there are no locks, or `step` says of each file that they have lasted.
async fn check_locks(
    locked: &Locked,
    step: impl AsyncFnOnce() -> Result<Vec<bool>, DaosError>,
) -> Result<(), Failure> {
    let cause = match if locked.is_empty() { Ok(Vec::new()) } else { step().await } {
        Ok(lasted) if !lasted.contains(&false) => return Ok(()),
        Ok(_) => String::new(),
        Err(error) => format!(" ({error})"),
    };
    Err(Failure::new(EIO.number(), format!("another client may have had one of its locks meanwhile{cause}")))
}
