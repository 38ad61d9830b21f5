//! What clients have written and were told, kept outside the world.
//!
//! A place in a file, and a name, are each a register. A read may return any write that it overlaps, or the last one before it. A write
//! of a *doomed* mount (killed, or silent for long enough to be evicted) may be lost, unless it was synced. It may never come late.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

use serde::Serialize;

/// What the file system promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Promise {
    /// What one client has written, every other sees when the call has returned. So does the kernel's cache.
    NoStaleRead,
    /// What was synced, or written without write-back, outlives its mount.
    SyncedStays,
    /// What a mount had gathered under a lease that was broken never replaces a later write.
    NoLateWrite,
    /// A file that was written and then renamed has all its bytes.
    RenamedIsWhole,
    /// No size is too small for a write that has returned, whoever has closed the file since.
    SizeCoversWrites,
    /// Bytes and sizes that a cut has removed do not come back.
    CutStays,
    /// After the close of its only user, the entry of a file has its size.
    SizeIsStored,
    /// No shard keeps data of a file that was removed and closed.
    RemovalFreesAll,
    /// Each append is there once.
    AppendsOnce,
    /// Two clients never hold one exclusive lock.
    OneLockHolder,
    /// The changes between two snapshots are those that were made, also after aggregation.
    ChangesAreComplete,
    /// After a rollback the tree is that of its snapshot, and stays so. A restore gives removed files their last content.
    UndoIsExact,
    /// A read of the past gives the bytes of that time, or an error. It gives no error within the history that the container reports.
    PastIsTrue,
    /// A snapshot has all its data, also one of the past.
    SnapshotsAreWhole,
    /// No other container takes history within the floor, and large dead files go before small ones.
    SmallHistoryStays,
    /// Each removal within the history is listed, and no move.
    RemovalsAreListed,
    /// A copy shows a state that its source has had, and never an older one than before.
    CopyShowsOneMoment,
    /// After a round the sums of users, groups and folders are those of the tree, and so is the list of reached limits.
    SumsAreExact,
    /// A round reads all entries only after a rollback or a lost snapshot. An idle container needs none, and keeps one snapshot.
    RoundsAreCheap,
    /// A file whose close has succeeded is whole, however full its pool or quota gets.
    ClosedStays,
    /// Gathered changes take no owner beyond a hard quota.
    QuotaHolds,
    /// No request and no forged record makes an engine or a client panic.
    NoPanic,
    /// A rogue changes nothing of the others' data, epochs, lists and attributes, and manages nothing.
    OthersAreUntouched,
    /// The calls of the others end in bounded time.
    OthersGoOn,
    /// No answer to a rogue holds bytes that its lists do not allow, or the handle of another user.
    NothingLeaks,
    /// After a rogue has gone, the engines hold no more requests, buffers and tasks than before.
    NothingIsLeft,
    /// All that reads a forged file system comes to an end.
    ForgeryIsHarmless,
    /// A rogue has a generator for each procedure that an engine serves to clients.
    EveryProcedureIsSent,
    /// No call fails without a reason.
    NoRefusal,
    /// All work ends once faults have stopped.
    Liveness,
}

/// A promise that was broken.
#[derive(Clone, Debug, Serialize)]
pub struct Breach {
    /// Which one.
    pub promise: Promise,
    /// How.
    pub story: String,
}

/// The value of a name that is absent, and of a place that was never written.
pub(super) const NOTHING: u64 = 0;

#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) value: u64,
    life: u64,
    begun: u64,
    /// [`u64::MAX`] until it has succeeded.
    returned: u64,
    /// From when on it outlives its mount.
    safe: u64,
}

pub(super) struct Model {
    log: bool,
    /// Orders all events, and gives values and lives their numbers.
    counter: Cell<u64>,
    registers: RefCell<BTreeMap<String, Vec<Write>>>,
    doomed: RefCell<BTreeSet<u64>>,
    /// The life that holds the lock, as far as it was told.
    pub(super) lock_holder: Cell<Option<u64>>,
    pub(super) faults: Cell<u64>,
    /// The folder that others turn to, because its mount is silent.
    pub(super) focus: Cell<Option<usize>>,
    /// The clients begin no step for a while.
    pub(super) is_lulled: Cell<bool>,
    pub(super) is_ending: Cell<bool>,
    pub(super) operations: Cell<u64>,
    pub(super) leased: Cell<u64>,
    pub(super) evictions: Cell<u64>,
    breach: RefCell<Option<Breach>>,
}

impl Model {
    pub(super) fn new(log: bool) -> Self {
        let (
            counter,
            registers,
            doomed,
            lock_holder,
            faults,
            is_ending,
            operations,
            leased,
            evictions,
            breach,
        ) = Default::default();
        Self {
            log,
            focus: Cell::new(None),
            is_lulled: Cell::new(false),
            counter,
            registers,
            doomed,
            lock_holder,
            faults,
            is_ending,
            operations,
            leased,
            evictions,
            breach,
        }
    }

    pub(super) fn next(&self) -> u64 {
        self.counter.replace(self.counter.get() + 1) + 1
    }

    pub(super) fn log(&self, line: impl FnOnce() -> String) {
        if self.log {
            eprintln!("[{}] {}", self.counter.get(), line());
        }
    }

    pub(super) fn note_fault(&self, line: impl FnOnce() -> String) {
        self.faults.update(|faults| faults + 1);
        self.log(line);
    }

    pub(super) fn breach(&self, promise: Promise, story: String) {
        self.log(|| format!("{promise:?}: {story}"));
        self.breach.borrow_mut().get_or_insert(Breach { promise, story });
    }

    pub(super) fn is_broken(&self) -> bool {
        self.breach.borrow().is_some()
    }

    pub(super) fn first_breach(&self) -> Option<Breach> {
        self.breach.borrow().clone()
    }

    pub(super) fn doom(&self, life: u64) {
        self.doomed.borrow_mut().insert(life);
    }

    pub(super) fn is_doomed(&self, life: u64) -> bool {
        self.doomed.borrow().contains(&life)
    }

    /// A write begins. Returns its number among those of the register.
    pub(super) fn begin(&self, register: &str, value: u64, life: u64) -> usize {
        let mut registers = self.registers.borrow_mut();
        let first = Write { value: NOTHING, life: 0, begun: 0, returned: 0, safe: 0 };
        let writes = registers.entry(register.to_owned()).or_insert_with(|| vec![first]);
        writes.push(Write { value, life, begun: self.next(), returned: u64::MAX, safe: u64::MAX });
        writes.len() - 1
    }

    fn change(&self, register: &str, number: usize, change: impl FnOnce(&mut Write)) {
        change(&mut self.registers.borrow_mut().get_mut(register).expect("a write has begun")[number]);
    }

    pub(super) fn succeed(&self, register: &str, number: usize) {
        self.change(register, number, |write| write.returned = self.next());
    }

    /// A write that has succeeded is on media.
    pub(super) fn secure(&self, register: &str, number: usize) {
        self.change(register, number, |write| write.safe = self.next());
    }

    /// A write was refused, and has changed nothing.
    pub(super) fn refuse(&self, register: &str, number: usize) {
        self.change(register, number, |write| write.value = u64::MAX);
    }

    /// Whether a write had returned before `moment`, and cannot have been lost.
    fn counts(&self, write: &Write, moment: u64) -> bool {
        write.returned < moment && (write.safe < moment || !self.is_doomed(write.life))
    }

    /// The writes of a register that a read must find which began at `moment`.
    pub(super) fn certain(&self, register: &str, moment: u64) -> Vec<Write> {
        let registers = self.registers.borrow();
        let writes = registers.get(register).into_iter().flatten().skip(1);
        writes.filter(|write| self.counts(write, moment)).copied().collect()
    }

    /// Judges a read that began at `begun`. Writes of the life `but` do not outdate it.
    pub(super) fn check(&self, register: &str, value: u64, begun: u64, but: Option<u64>) {
        let registers = self.registers.borrow();
        let Some(writes) = registers.get(register) else {
            if value != NOTHING {
                self.breach(Promise::NoStaleRead, format!("{register} holds {value}"));
            }
            return;
        };
        let outdating = |seen: &Write| {
            writes.iter().rfind(|later| {
                seen.returned < later.begun && self.counts(later, begun) && Some(later.life) != but
            })
        };
        let mut last = None;
        for seen in writes.iter().filter(|write| write.value == value) {
            let Some(later) = outdating(seen) else { return };
            last = Some((seen, later));
        }
        let promise = match last {
            Some((_, later)) if self.is_doomed(later.life) => Promise::SyncedStays,
            Some((seen, _)) if self.is_doomed(seen.life) && seen.safe == u64::MAX => Promise::NoLateWrite,
            _ => Promise::NoStaleRead,
        };
        self.breach(
            promise,
            format!("a read of {register} from {begun} on has found {value}; it and a later write: {last:?}"),
        );
    }
}
