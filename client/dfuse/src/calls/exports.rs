//! File handles, as NFS and `open_by_handle_at` use them: from the number of a node that the kernel has forgotten back to the node.
//!
//! An inode lies with its name, and no index leads there. So a scan of the container finds it, and notes all places on its way.
//! Later scans read only the names that have changed since. They find what is new or has moved, and the [`Census`] of the last full scan
//! tells what was absent already. So one full scan serves all handles whose files were removed before it.
//!
//! # Invariants
//!
//! * A place is a hint. It counts only if the path through it leads to a node with that number.
//! * A number counts as gone in two cases only. This mount has removed its last name, or neither the last full scan nor a later one has met it.
//! * No place is noted until the kernel first asks for a handle.

use std::{collections::HashMap, rc::Rc, time::Duration};

use daos::{
    DaosError, Epoch, FsError,
    fs::{history::Named, mount::Seen},
};
use daos_xstream::{Clock, Either, Env, Time, race};

use crate::{
    calls::{Call, past},
    errors::{EINVAL, ESTALE, Refused},
    state::{
        answers::{
            Outcome, Reply, {self},
        },
        census::Census,
        exports::Scanned,
        nodes::{Place, ROOT, SNAPSHOTS, is_lasting, lasting_number},
        session::Node,
        tree::Tree,
    },
};

/// Full scans for one handle. Another one is needed if a node on its path has moved meanwhile.
const SCANS_MAX: usize = 8;
/// More folders above each other are a circle of outdated hints.
const DEPTH_MAX: usize = 1 << 16;

/// A node, and the way by which it was found.
struct Found {
    node: Node,
    seen: Seen,
    place: Place,
    /// The folder of `place`, unless that is the root.
    parent: Option<Box<Found>>,
}

/// Answers the lookup of `.` or `..`, which the kernel sends only for handles.
pub async fn lookup(tree: &Tree, call: &Call, name: &[u8]) -> Outcome {
    let (number, top) = (call.node(), tree.session().top.clone());
    if !is_lasting(number) {
        return lookup_passing(tree, number, name).await;
    }
    let keep_waiting = async {
        loop {
            tree.env.clock().sleep_until(tree.now() + Duration::from_secs(1)).await;
            tree.exports.scanning.get().inspect(|at| call.keep_waiting(*at));
        }
    };
    let found = match race(locate(tree, number), keep_waiting).await {
        Either::First(found) => found?,
        Either::Second(never) => never,
    };
    let Found { node, seen, place, .. } = match (name, found) {
        (b".", found) => found,
        (_, Found { parent: Some(parent), .. }) => *parent,
        _ => return known(tree, ROOT).await,
    };
    let entry = tree.nodes.found(&top, node, &seen.inode, Some(place));
    Ok(Reply::entry(&answers::named(tree, &entry, &seen, Time(0))))
}

/// Finds a node that the kernel knows, and that another mount has moved.
pub async fn follow_move(tree: &Tree, number: u64) -> Result<(), Refused> {
    if !is_lasting(number) {
        return Err(ESTALE);
    }
    let Found { node, place, .. } = locate(tree, number).await?;
    let entry = tree.nodes.get(number)?;
    if !entry.follow(node) {
        return Err(ESTALE);
    }
    tree.nodes.set_place(&entry, Some(place));
    Ok(())
}

/// Answers such a lookup for a number that means something only while the kernel knows it.
async fn lookup_passing(tree: &Tree, number: u64, name: &[u8]) -> Outcome {
    let parent = match (number, name) {
        (SNAPSHOTS, b"..") => ROOT,
        (SNAPSHOTS, _) => SNAPSHOTS,
        (_, b".") => number,
        _ => tree.nodes.get(number)?.place().map_or(SNAPSHOTS, |(parent, _)| parent),
    };
    if parent == SNAPSHOTS { past::entry(tree).await } else { known(tree, parent).await }
}

async fn known(tree: &Tree, number: u64) -> Outcome {
    let entry = tree.nodes.get(number)?;
    let seen = entry.view.fs.stat(&entry.node()).await?;
    // The kernel may have forgotten it meanwhile.
    tree.nodes.count_lookup(&*tree.nodes.get(number)?);
    Ok(Reply::entry(&answers::named(tree, &entry, &seen, Time(0))))
}

async fn locate(tree: &Tree, number: u64) -> Result<Found, Refused> {
    let (exports, mut has_caught_up, mut scans) = (&tree.exports, false, 0);
    loop {
        let lacking = match follow(tree, number, !has_caught_up).await? {
            Ok(found) => return Ok(found),
            Err(lacking) => lacking,
        };
        let is_gone = |number| exports.with_hints(|hints| hints.gone.get(number).is_some());
        if scans == SCANS_MAX || is_gone(number) || scans > 0 && is_gone(lacking) {
            return Err(ESTALE);
        }
        exports.wanted.borrow_mut().extend([number, lacking]);
        if exports.scanning.get().is_some() {
            exports.scanned.notified().await;
            continue;
        }
        exports.scanning.set(Some(tree.now()));
        let session = Rc::downgrade(&tree.session());
        let earlier = exports.last.take().filter(|last| !has_caught_up && last.session.ptr_eq(&session));
        let is_full = earlier.is_none();
        let scanned = scan(tree, earlier).await;
        exports.scanning.set(None);
        exports.scanned.notify_all();
        match scanned {
            Ok(scanned) => drop(exports.last.replace(Some(scanned))),
            Err(refused) if is_full => return Err(refused),
            // The history may not reach back to the last scan. A full one follows.
            Err(_) => {}
        }
        (has_caught_up, scans) = (true, scans + usize::from(is_full));
    }
}

/// Goes from the root along the hints. The inner error is the number whose hint is missing or outdated.
async fn follow(tree: &Tree, number: u64, trusts_kernel: bool) -> Result<Result<Found, u64>, Refused> {
    let (mut way, mut at) = (Vec::new(), number);
    while at != ROOT {
        let known = tree.nodes.get(at).ok().and_then(|entry| entry.place());
        let hinted = tree.exports.with_hints(|hints| hints.folders.get(at).or(hints.files.get(at)).cloned());
        let place = if trusts_kernel { known.or(hinted) } else { hinted.or(known) };
        let Some((parent, name)) = place.filter(|_| way.len() < DEPTH_MAX) else { return Ok(Err(at)) };
        way.push((std::mem::replace(&mut at, parent), name));
    }
    let (top, mut last) = (tree.session().top.clone(), None::<Found>);
    for (number, name) in way.into_iter().rev().filter(|(_, name)| !name.is_empty()) {
        let folder = last.as_ref().map_or_else(|| top.root(), |found| found.node.clone());
        let (node, seen) = match top.fs.lookup(&folder, &name).await {
            Ok((Some((node, seen)), _)) if lasting_number(node.object()) == number => (node, seen),
            Ok(_) | Err(FsError::NotFound(_) | FsError::NotADirectory(_)) => return Ok(Err(number)),
            Err(error) => return Err(error.into()),
        };
        let place = (std::mem::replace(&mut at, number), name);
        let parent = last.map(|found| Box::new(Found { parent: None, ..found }));
        last = Some(Found { node, seen, place, parent });
    }
    last.filter(|_| at == number).map(Ok).ok_or(EINVAL)
}

/// Notes the place of every name in the container, or of those that have changed since an earlier scan.
async fn scan(tree: &Tree, earlier: Option<Scanned>) -> Result<Scanned, Refused> {
    let (exports, session) = (&tree.exports, tree.session());
    // Only numbers that were asked for before the epoch is chosen can be judged by it.
    let mut wanted: HashMap<_, _> = exports.wanted.take().into_iter().map(|number| (number, None)).collect();
    let epoch = match (session.top.epoch, session.container.handle().shown().await.map_err(DaosError::from)?)
    {
        (Some(epoch), _) | (None, Some(epoch)) => epoch,
        (None, None) => session.container.settle(None).await?,
    };
    let fs = session.container.mount_at(epoch).await?;
    let root = session.top.root().object();
    let (since, mut census) =
        earlier.map_or_else(|| (Epoch::ZERO, Census::default()), |last| (last.epoch, last.census));
    exports.full_scans.update(|scans| scans + u64::from(since == Epoch::ZERO));
    let mut visit = |Named { object, is_folder, parent, name }| {
        let parent = if parent == root { ROOT } else { lasting_number(parent) };
        let number = lasting_number(object);
        census.add(number);
        match wanted.get_mut(&number) {
            Some(found) => *found = Some((is_folder, (parent, name))),
            None => exports.with_hints(|hints| hints.set(number, is_folder, (parent, name))),
        }
    };
    let mut entries = fs.entries_since(since);
    while since != epoch
        && let Some(page) = entries.next().await?
    {
        page.into_iter().for_each(&mut visit);
        exports.scanning.set(Some(tree.now()));
    }
    // These come last, so that no others push them out.
    exports.with_hints(|hints| {
        for (number, found) in wanted {
            match found {
                Some((is_folder, place)) => hints.set(number, is_folder, place),
                None if since != Epoch::ZERO && census.may_have(number) => {}
                None => hints.gone.insert(number, ()),
            }
        }
    });
    Ok(Scanned { session: Rc::downgrade(&session), epoch, census })
}
