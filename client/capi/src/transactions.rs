//! Handles of transactions: optimistic ones, and views of a snapshot.

use std::{
    cell::{Cell, RefCell},
    ffi::c_int,
    rc::Rc,
};

use daos::{ClientEnv, Epoch, TransactionState};

use crate::{
    calls::{Call, begin, guarded, wait},
    containers::Container,
    events::Event,
    fault::{Fault, Style},
    memory::Out,
    world::{NOBODY, World},
};

pub type Transaction = daos_dsr::client::Transaction<ClientEnv>;

/// `DAOS_TF_RDONLY`, and `DAOS_TF_ZERO_COPY`, which only allows not to copy.
const READ_ONLY: u64 = 1;
const ZERO_COPY: u64 = 2;

/// Which state a call reads, and when its changes count.
#[derive(Clone)]
pub enum Moment {
    /// The newest, and at once.
    Now,
    Snapshot(Epoch),
    Within(Rc<Transaction>),
}

struct Handle {
    container: Rc<Container>,
    is_writable: bool,
    moment: RefCell<Moment>,
    /// One in which the commit can be read, once somebody has asked.
    epoch: Cell<Option<Epoch>>,
}

/// Refuses a transaction that takes no more calls.
fn check_open(transaction: &Transaction) -> Result<(), Fault> {
    match transaction.state() {
        TransactionState::Open => Ok(()),
        TransactionState::Conflicted => Err(Fault::TX_RESTART),
        _ => Err(Fault::NO_PERM),
    }
}

impl Moment {
    /// What a handle means for a call in this container; 0 is no transaction.
    pub fn of(world: &World, number: u64, container: &Container, changes: bool) -> Result<Self, Fault> {
        if number == 0 {
            return Ok(Self::Now);
        }
        let handle = world.get::<Handle>(number)?;
        if handle.container.open.handle().container() != container.open.handle().container() {
            return Err(Fault::INVAL);
        }
        let moment = handle.moment.borrow().clone();
        match &moment {
            _ if changes && !handle.is_writable => Err(Fault::NO_PERM),
            Self::Within(transaction) => check_open(transaction).map(|()| moment.clone()),
            _ => Ok(moment),
        }
    }
}

/// As [`begin`], for a change. If that fails, its transaction cannot be committed; a condition that is not met is no failure.
///
/// # Safety
///
/// As for [`begin`].
pub unsafe fn begin_change<C: Call>(
    number: u64,
    event: *mut Event,
    prepare: impl FnOnce() -> Result<C, Fault>,
) -> c_int {
    let prepare = || {
        let call = match prepare() {
            Err(fault) if number == 0 => return Err(fault),
            call => call,
        };
        Ok(async move |world: Rc<World>| {
            let handle = world.get::<Handle>(number).ok().filter(|handle| handle.is_writable);
            let transaction = handle.and_then(|handle| handle.transaction().ok());
            let changing = transaction.as_deref().map(Transaction::changing);
            let done = call?(world).await;
            if let (Some(changing), Ok(()) | Err(Fault::EXIST | Fault::NONEXIST)) = (changing, done) {
                changing.done();
            }
            done
        })
    };
    // SAFETY: the caller says so.
    unsafe { begin(Style::Daos, event, prepare) }
}

impl Handle {
    fn transaction(&self) -> Result<Rc<Transaction>, Fault> {
        match &*self.moment.borrow() {
            Moment::Within(transaction) => Ok(transaction.clone()),
            _ => Err(Fault::NO_PERM),
        }
    }
}

/// Returns `epoch` once nothing can change at it. That of the present tick is waited for, and one of the future is refused.
async fn committed(container: &Container, epoch: Epoch) -> Result<Epoch, Fault> {
    /// Epochs of a timed container are milliseconds. This leaves room for clocks that differ.
    const AHEAD_MAX: u64 = 2000;
    let open = &container.open;
    let ahead = epoch.0.saturating_sub(open.epochs().await?.container_hce.0);
    match ahead {
        0 => {}
        1..=AHEAD_MAX if open.handle().is_timed() => _ = open.wait(epoch).await?,
        _ => return Err(Fault::INVAL),
    }
    Ok(epoch)
}

/// # Safety
///
/// As for [`begin`].
unsafe fn open(
    container: u64,
    snapshot: Option<u64>,
    flags: u64,
    handle: *mut u64,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        let handle = Out::needed(handle)?;
        if flags & !(READ_ONLY | ZERO_COPY) != 0 || matches!(snapshot, Some(0 | u64::MAX)) {
            return Err(Fault::INVAL);
        }
        Ok(async move |world: Rc<World>| {
            let container = world.get::<Container>(container)?;
            let moment = RefCell::new(match snapshot {
                Some(epoch) => Moment::Snapshot(committed(&container, Epoch(epoch)).await?),
                None => Moment::Within(Rc::new(Transaction::begin(container.open.objects())?)),
            });
            let is_writable = container.is_writable && flags & READ_ONLY == 0;
            let epoch = Cell::new(snapshot.map(Epoch));
            handle.set(world.keep(NOBODY, Handle { container, is_writable, moment, epoch })?);
            Ok(())
        })
    };
    // SAFETY: the caller says so.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_tx_open(container: u64, handle: *mut u64, flags: u64, event: *mut Event) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe { open(container, None, flags, handle, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_tx_open_snap(
    container: u64,
    epoch: u64,
    handle: *mut u64,
    event: *mut Event,
) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe { open(container, Some(epoch), READ_ONLY, handle, event) }
}

/// What a program does with a handle.
#[derive(Clone, Copy)]
enum Step {
    Commit,
    Abort,
    Restart,
    Close,
}

async fn take(world: &World, number: u64, step: Step) -> Result<(), Fault> {
    use TransactionState::{Aborted, Committed, Committing, Conflicted, Failed, Open};
    let handle = world.get::<Handle>(number)?;
    let Ok(transaction) = handle.transaction() else {
        return match step {
            Step::Close => world.release::<Handle>(number).map(drop),
            Step::Commit | Step::Abort => Ok(()),
            Step::Restart => Err(Fault::NO_PERM),
        };
    };
    match (step, transaction.state()) {
        (_, Committing) => return Err(Fault::BUSY),
        (Step::Commit, Committed) | (Step::Abort, Aborted) => return Err(Fault::ALREADY),
        (Step::Commit, Open | Conflicted) => transaction.commit().await?,
        (Step::Abort, Open | Conflicted | Failed) => transaction.abort(),
        (Step::Restart, Open | Conflicted | Failed) => {
            handle.moment.replace(Moment::Within(Rc::new(transaction.restarted().await)));
        }
        (Step::Close, _) => drop(world.release::<Handle>(number)?),
        _ => return Err(Fault::NO_PERM),
    }
    Ok(())
}

/// # Safety
///
/// As for [`begin`].
unsafe fn call(number: u64, step: Step, event: *mut Event) -> c_int {
    // SAFETY: the caller says so.
    unsafe {
        begin(Style::Daos, event, || Ok(async move |world: Rc<World>| take(&world, number, step).await))
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_tx_commit(handle: u64, event: *mut Event) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe { call(handle, Step::Commit, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_tx_abort(handle: u64, event: *mut Event) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe { call(handle, Step::Abort, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_tx_restart(handle: u64, event: *mut Event) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe { call(handle, Step::Restart, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_tx_close(handle: u64, event: *mut Event) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe { call(handle, Step::Close, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_tx_hdl2epoch(handle: u64, answer: *mut u64) -> c_int {
    wait(Style::Daos, || {
        let answer = Out::needed(answer)?;
        Ok(async move |world: Rc<World>| {
            let handle = world.get::<Handle>(handle)?;
            let epoch = match handle.epoch.get() {
                Some(epoch) => epoch,
                None if handle.transaction()?.state() == TransactionState::Committed => {
                    committed(&handle.container, handle.container.open.sync().await?).await?
                }
                None => return Err(Fault::UNINIT),
            };
            handle.epoch.set(Some(epoch));
            answer.set(epoch.0);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_hlc2timespec(epoch: u64, time: *mut libc::timespec) -> c_int {
    let (tv_sec, tv_nsec) = ((epoch / 1000).cast_signed(), (epoch % 1000 * 1_000_000).cast_signed());
    guarded(Style::Daos, || Out::needed(time).map(|time| time.set(libc::timespec { tv_sec, tv_nsec })))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_hlc2timestamp(epoch: u64, time: *mut i64) -> c_int {
    guarded(Style::Daos, || Out::needed(time).map(|time| time.set((epoch / 1000).cast_signed())))
}
