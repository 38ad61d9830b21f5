//! `flock` and `fcntl` locks, which other mounts respect, and waiting for them.
//!
//! # Invariants
//!
//! * A process's `fcntl` locks end in `FLUSH`, before `close` returns.
//! * The locks of a description (`flock`, `F_OFD_SETLK`) end in `RELEASE`, for which `close` does not wait. So a lock call first waits
//!   for this mount's unlocks under way, and a refused `flock` looks again for a moment, for those of other mounts.
//! * Only one mount at a time holds the lock by which SQLite announces a mapping of its WAL index.
//! * A handover parks a wait between two attempts, where it has changed nothing.

use std::{rc::Rc, time::Duration};

use daos::fs::{FileLock, LockKind};
use daos_xstream::{Env, timeout};
use linux_raw_sys::general::{F_RDLCK, F_UNLCK, F_WRLCK};

use crate::{
    calls::Call,
    errors::{EAGAIN, EINTR, PARKED, Refused},
    fuse::abi::{LK_FLOCK, Lock, LockIn, opcode},
    state::{
        answers::{Outcome, Reply},
        files::OpenFile,
        locks::Owner,
        tree::Tree,
    },
};

/// The pause between two attempts: at first, and at most.
const PAUSE_FIRST: Duration = Duration::from_millis(1);
const PAUSE_LAST: Duration = Duration::from_millis(50);
/// How long a refused `flock` that must not wait looks again.
const RELEASE_GRACE: Duration = Duration::from_millis(200);
/// Each SQLite connection in WAL mode holds a shared lock on this byte of `NAME-shm` while it maps that file.
const WAL_INDEX_BYTE: u64 = 128;

fn parse(call: &Call) -> Result<(LockIn, Owner, FileLock), Refused> {
    let asked: LockIn = call.arguments().take()?;
    // The kernel's owner of a `flock` is an address, which the next open may get. A handle is never reused.
    let owner = match asked.flags & LK_FLOCK {
        0 => Owner { kind: LockKind::Range, id: asked.owner },
        _ => Owner { kind: LockKind::Flock, id: asked.handle },
    };
    let Lock { first, last, kind, pid } = asked.lock;
    Ok((asked, owner, FileLock { owner: owner.id, process: pid, first, last, exclusive: kind == F_WRLCK }))
}

/// Tells which lock would be in the way.
pub async fn test(tree: &Tree, call: &Call) -> Outcome {
    let (asked, owner, lock) = parse(call)?;
    let file = OpenFile::get(tree, asked.handle)?;
    settle(tree, &file).await;
    Ok(Reply::of(&match file.fs().test_lock(&file.node, owner.kind, lock).await? {
        None => Lock { kind: F_UNLCK, ..asked.lock },
        Some(FileLock { first, last, exclusive, process, .. }) => Lock {
            first,
            last: last.min(i64::MAX as u64),
            kind: if exclusive { F_WRLCK } else { F_RDLCK },
            pid: process,
        },
    }))
}

/// Takes or gives up a lock.
pub async fn set(tree: &Tree, call: &Call) -> Outcome {
    let (asked, owner, lock) = parse(call)?;
    let file = OpenFile::get(tree, asked.handle)?;
    let locks = &file.entry.locks;
    settle(tree, &file).await;
    let had_locks = locks.has(owner) && !call.had_no_locks.get();
    call.had_no_locks.set(!had_locks);
    if asked.lock.kind == F_UNLCK {
        if had_locks {
            unlock(tree, &file, owner, (lock.first, lock.last)).await?;
        }
        return Ok(Reply::default());
    }
    // Noted before: if the answer is lost the lock may be there.
    locks.remove(owner);
    locks.owners.borrow_mut().push((owner, asked.handle));
    // The records name the description.
    locks.record(&tree.ledger, |_| {});
    acquire(tree, call, &file, (owner, lock), had_locks).await?;
    locks.record(&tree.ledger, |granted| granted.lock(owner.kind, lock));
    // The caller took it for refused. Unlocking would also end its earlier locks in the range, so those owners keep it until they close.
    if call.is_given_up() && (!had_locks || !locks.has(owner)) {
        unlock(tree, &file, owner, (lock.first, lock.last)).await?;
    }
    Ok(Reply::default())
}

async fn acquire(
    tree: &Tree,
    call: &Call,
    file: &Rc<OpenFile>,
    (owner, lock): (Owner, FileLock),
    had_locks: bool,
) -> Result<(), Refused> {
    let (waits, is_flock) = (call.header().opcode == opcode::SETLKW, owner.kind == LockKind::Flock);
    let (mut pause, mut refused_at) = (PAUSE_FIRST, None);
    let is_for_one_mount = announces_wal_index(file, lock);
    loop {
        let asked_at = tree.now();
        let conflict = match is_for_one_mount {
            true => file.fs().lock_for_one_mount(&file.node, owner.kind, lock).await?,
            false => file.fs().lock(&file.node, owner.kind, lock).await?,
        };
        if conflict.is_none() {
            return Ok(());
        }
        if waits && is_flock && had_locks && refused_at.is_none() {
            // As in Linux: two holders of a shared `flock` that both convert it would wait for each other.
            unlock(tree, file, owner, (0, u64::MAX)).await?;
        }
        let refused_at = *refused_at.get_or_insert(tree.now());
        if !waits && (!is_flock || asked_at >= refused_at + RELEASE_GRACE) {
            return Err(EAGAIN);
        }
        call.keep_waiting(tree.now());
        let _ = timeout(tree.env.clock(), tree.now() + pause, tree.unlocks.done.notified()).await;
        if call.is_given_up() || waits && call.is_interrupted() {
            return Err(EINTR);
        }
        if waits && tree.parking.is_on() {
            return Err(PARKED);
        }
        pause = (pause * 2).min(PAUSE_LAST);
    }
}

/// Whether SQLite takes this lock before it maps the index of a WAL. Mappings on two mounts do not see each other's stores, so
/// connections on both would overwrite each other's commits. FUSE does not report the mapping itself.
fn announces_wal_index(file: &OpenFile, lock: FileLock) -> bool {
    (lock.first, lock.last) == (WAL_INDEX_BYTE, WAL_INDEX_BYTE)
        && file.entry.place().is_some_and(|(_, name)| name.ends_with(b"-shm"))
}

/// Waits for the unlocks of closed descriptors of a file.
async fn settle(tree: &Tree, file: &OpenFile) {
    Box::pin(crate::process::relay::catch_up(&tree.client)).await;
    while file.entry.locks.ending.get() > 0 {
        tree.unlocks.done.notified().await;
    }
}

async fn unlock(
    tree: &Tree,
    file: &OpenFile,
    owner: Owner,
    (first, last): (u64, u64),
) -> Result<(), Refused> {
    let forget = || {
        file.entry.locks.record(&tree.ledger, |granted| granted.unlock(owner.kind, owner.id, (first, last)))
    };
    forget();
    let unlocked = file.fs().unlock(&file.node, owner.kind, owner.id, first, last).await;
    // An earlier call of the owner may have got its lock meanwhile.
    forget();
    tree.unlocks.done.notify_all();
    Ok(unlocked?)
}

/// A process closes a descriptor: its `fcntl` locks of the file end.
pub async fn end_of_process(tree: &Tree, file: &Rc<OpenFile>, id: u64) -> Result<(), Refused> {
    let owner = Owner { kind: LockKind::Range, id };
    if file.entry.locks.has(owner) { Box::pin(end(tree, file, &[owner])).await } else { Ok(()) }
}

/// A description is closed: the locks that were taken through it end.
pub async fn end_of_description(tree: &Tree, file: &Rc<OpenFile>, handle: u64) -> Result<(), Refused> {
    let of_handle = |(owner, through): &(Owner, u64)| (*through == handle).then_some(*owner);
    let owners: Vec<Owner> = file.entry.locks.owners.borrow().iter().filter_map(of_handle).collect();
    if owners.is_empty() { Ok(()) } else { Box::pin(end(tree, file, &owners)).await }
}

async fn end(tree: &Tree, file: &Rc<OpenFile>, owners: &[Owner]) -> Result<(), Refused> {
    let (locks, mut result) = (&file.entry.locks, Ok(()));
    owners.iter().for_each(|owner| locks.remove(*owner));
    locks.ending.update(|ending| ending + 1);
    for owner in owners.iter().filter(|_| !file.entry.view.is_lost()) {
        if let Err(refused) = unlock(tree, file, *owner, (0, u64::MAX)).await {
            tree.unlocks.owed.borrow_mut().push((file.clone(), *owner));
            result = Err(refused);
        }
    }
    locks.ending.update(|ending| ending - 1);
    tree.unlocks.done.notify_all();
    result
}

/// Repeats the unlocks that have failed.
pub async fn end_owed(tree: &Tree) {
    tree.unlocks.are_repeated.set(true);
    for (file, owner) in tree.unlocks.owed.take() {
        // An owner that has locked again unlocks all when it closes again.
        if !file.entry.locks.has(owner) {
            let _ = end(tree, &file, &[owner]).await;
        }
    }
    tree.unlocks.are_repeated.set(false);
}
