//! Which files this mount uses, and telling that to their targets.
//!
//! # Invariants
//!
//! * A use lasts as long as its [`InUse`]. Then its target is told, if need be in the background: nobody waits for a target that has
//!   nothing to do with him.
//! * A few requests tell a target at a time. What ends meanwhile goes with the next request, all of it together.
//! * A use counts as stored only after a transaction with its [step](InUse::step_to_store) was made.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsr::client::{Array, Change, Condition, DsrError, ObjectAddress, Step};
use daos_types::ObjectId;
use daos_xstream::{Time, boxed, rpc::Status, sync::Notify};

use crate::{
    FsError,
    format::layout,
    fs::Store,
    timed::{Place, has_status},
};
use daos_dsm::rpc::object::flags;
use daos_dsr::client::Document;

/// Uses, each with its number.
type Ended = Vec<(ObjectId, u64)>;
/// The same for uses that no handle has had.
type Abandoned = Vec<(ObjectAddress, u64)>;

/// In place of the number of a use that is [void](UseState::Void).
const UNTOLD: u64 = 0;
/// Requests that end uses at one target at a time. The reply to one may wait for a flush.
const TELLERS_MAX: u32 = 4;
/// A target stores each use within this time of its own accord. A crash before that forgets the use.
const STORED_WITHIN: Duration = Duration::from_secs(1);

/// ```text
/// Held ◄──► Ending ──► Void
///   └◄────────────────►┘ while the transaction that begins it is refused
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UseState {
    /// Its target may know of it.
    Held,
    /// A transaction that ends it is on its way. Nothing new rests on it.
    Ending,
    /// Its target does not know of it, so there is nothing to tell.
    Void,
}

/// The error of a transaction that stores a use. Its target refuses that of a file which it is removing.
pub(super) fn gone_if_leaving(error: DsrError) -> FsError {
    match has_status(&error, Status::NOT_FOUND) {
        true => FsError::NotFound("the file was removed".to_owned()),
        false => error.into(),
    }
}

/// A file that this mount uses, until this is dropped.
pub(crate) struct InUse {
    object: ObjectId,
    /// Names the use among all others.
    pub(crate) number: u64,
    /// The number of the container handle at its beginning. It ends with that handle.
    pub(crate) handle: u128,
    pub(crate) state: Cell<UseState>,
    /// No crash forgets it.
    pub(crate) is_stored: Cell<bool>,
    /// When its target was told last.
    told_at: Cell<Time>,
    ended: Rc<RefCell<Ended>>,
}

impl InUse {
    /// The step that tells the target of it, as a part of the transaction that makes the file.
    pub(crate) fn step<T: Store>(&self, uses: &Uses<T>) -> Result<Step<'static>, FsError> {
        uses.step_for_users(self.object, vec![Condition::Used(self.number)], Change::Nothing)
    }

    /// The last step of a transaction that has the target store it.
    pub(crate) fn step_to_store<T: Store>(&self, uses: &Uses<T>) -> Result<Step<'static>, FsError> {
        uses.step_for_users(self.object, vec![Condition::Writes(self.number)], Change::Nothing)
    }

    /// Has the target store it, with a request of its own.
    #[boxed]
    pub(crate) async fn store<T: Store>(&self, uses: &Uses<T>) -> Result<(), FsError> {
        loop {
            match uses.targets.transact(&[self.step_to_store(uses)?]).await {
                Err(DsrError::StaleMap { .. }) => {}
                stored => return stored.map(|()| self.is_stored.set(true)).map_err(gone_if_leaving),
            }
        }
    }

    /// Whether a crash may have forgotten it too long ago for a new open to rely on it.
    pub(crate) fn is_doubtful<T: Store>(&self, uses: &Uses<T>) -> bool {
        !self.is_stored.get() && !uses.targets.is_before(self.told_at.get() + STORED_WITHIN)
    }

    /// Tells the target of it.
    #[boxed]
    pub(crate) async fn tell<T: Store>(&self, uses: &Uses<T>) -> Result<Vec<u8>, FsError> {
        loop {
            match uses.targets.begin_use(uses.home_of(self.object)?, self.number).await {
                Err(DsrError::StaleMap { .. }) => {}
                told => return Ok(told.inspect(|_| self.told_at.set(uses.targets.moment()))?),
            }
        }
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        let number = if self.state.get() == UseState::Void { UNTOLD } else { self.number };
        self.ended.borrow_mut().push((self.object, number));
    }
}

/// A use that a request to open may have begun, and that no handle has. It ends when this is dropped.
pub(crate) struct Unadopted {
    /// The vpool that was asked. Its object is the folder until the reply names the file.
    at: ObjectAddress,
    number: u64,
    abandoned: Option<Rc<RefCell<Abandoned>>>,
}

impl Unadopted {
    /// The reply says that the use is of this object, or that none has begun.
    pub(crate) fn turns_out(mut self, used: Option<ObjectId>) -> Option<Self> {
        let Some(object) = used else {
            self.abandoned = None;
            return None;
        };
        self.at.object = object;
        Some(self)
    }

    /// Whether it is a use of this object, at this vpool.
    pub(crate) fn is_at(&self, home: ObjectAddress) -> bool {
        (self.at.ordinal, self.at.object) == (home.ordinal, home.object)
    }
}

impl Drop for Unadopted {
    fn drop(&mut self) {
        self.abandoned.iter().for_each(|abandoned| abandoned.borrow_mut().push((self.at, self.number)));
    }
}

/// The ended uses that one target has yet to be sent, and the tasks that send them.
#[derive(Default)]
struct Outbox {
    ended: Ended,
    tellers: u32,
}

/// The files that a mount uses.
pub(crate) struct Uses<T> {
    targets: T,
    /// Numbers count from here.
    random: u64,
    /// Those in use, and those whose end a target has not confirmed.
    known: RefCell<BTreeMap<ObjectId, Weak<InUse>>>,
    /// Not sorted by target yet.
    ended: Rc<RefCell<Ended>>,
    abandoned: Rc<RefCell<Abandoned>>,
    /// By ordinal of the target, for as long as a task tells it.
    outboxes: RefCell<BTreeMap<u32, Outbox>>,
    /// Requests have left, or were answered.
    told: Notify,
    count: Cell<u64>,
    /// The file that was closed last, if the end of its use may wait.
    unhurried: Cell<Option<ObjectId>>,
}

impl<T: Store> Uses<T> {
    pub(crate) fn new(targets: T, random: u64) -> Rc<Self> {
        let (known, ended, abandoned, outboxes, told, count, unhurried) = Default::default();
        Rc::new(Self { targets, random, known, ended, abandoned, outboxes, told, count, unhurried })
    }

    /// The use of a file that lasts already.
    pub(crate) fn of(&self, object: ObjectId) -> Option<Rc<InUse>> {
        self.known.borrow().get(&object).and_then(Weak::upgrade).filter(|known| self.holds(known))
    }

    /// A use ends with the container handle under which it has begun.
    #[inline]
    pub(crate) fn holds(&self, in_use: &InUse) -> bool {
        in_use.state.get() == UseState::Held && in_use.handle == self.targets.handle_number()
    }

    /// This mount's use of a file, which ends when it is dropped. The target of a new one has to be told.
    pub(crate) fn use_of(&self, file: ObjectId) -> Rc<InUse> {
        self.of(file).unwrap_or_else(|| self.keep(file, self.next_number(), self.targets.moment()))
    }

    /// A number for a use or a promise.
    pub(crate) fn next_number(&self) -> u64 {
        self.count.set(self.count.get() + 1);
        self.random.wrapping_add(self.count.get()).max(1)
    }

    /// A request to open an entry at `at` is about to begin a use of this number.
    pub(crate) fn expect(&self, at: ObjectAddress, number: u64) -> Unadopted {
        Unadopted { at, number, abandoned: Some(self.abandoned.clone()) }
    }

    /// Makes that use this mount's use of its file.
    pub(crate) fn adopt(&self, mut used: Unadopted, now: Time) -> Rc<InUse> {
        assert!(self.of(used.at.object).is_none(), "a mount has two uses of one file");
        used.abandoned = None;
        self.keep(used.at.object, used.number, now)
    }

    /// Goes on with a use that an earlier mount of the same handle has begun.
    pub(crate) fn inherit(&self, object: ObjectId, number: u64) -> Rc<InUse> {
        assert!(self.of(object).is_none(), "a mount has two uses of one file");
        self.keep(object, number, Time(0))
    }

    /// Whether the targets have heard of every use that has ended.
    pub(crate) fn are_told(&self) -> bool {
        self.ended.borrow().is_empty() && self.outboxes.borrow().is_empty()
    }

    fn keep(&self, object: ObjectId, number: u64, told_at: Time) -> Rc<InUse> {
        let (state, is_stored, told_at) = (Cell::new(UseState::Held), Cell::new(false), Cell::new(told_at));
        let handle = self.targets.handle_number();
        let new =
            Rc::new(InUse { object, number, handle, state, is_stored, told_at, ended: self.ended.clone() });
        self.known.borrow_mut().insert(object, Rc::downgrade(&new));
        new
    }

    fn is_ending(&self, object: ObjectId) -> bool {
        self.known.borrow().get(&object).is_some_and(|known| known.strong_count() == 0)
    }

    /// Files whose uses have ended, as far as targets have not confirmed that.
    fn closed(&self) -> Vec<ObjectId> {
        let known = self.known.borrow();
        known.iter().filter(|(_, known)| known.strong_count() == 0).map(|(object, _)| *object).collect()
    }

    fn has_to_be_sent(&self, object: ObjectId) -> bool {
        self.outboxes.borrow().values().any(|outbox| outbox.ended.iter().any(|(other, _)| *other == object))
    }

    /// What the next request tells a target. If that is nothing, the calling task ends.
    fn next_for(&self, target: u32) -> Ended {
        let mut outboxes = self.outboxes.borrow_mut();
        let outbox = outboxes.get_mut(&target).expect("an outbox lasts as long as its tasks");
        let ended = std::mem::take(&mut outbox.ended);
        outbox.tellers -= u32::from(ended.is_empty());
        if outbox.tellers == 0 {
            outboxes.remove(&target);
        }
        ended
    }

    /// The vpool that knows the uses of a file.
    pub(crate) fn home_of(&self, file: ObjectId) -> Result<ObjectAddress, FsError> {
        Ok(match layout::number_and_home(file) {
            (_, Some(ordinal)) => {
                let placement = self.targets.placement();
                ObjectAddress {
                    ordinal: placement.named_target(ordinal),
                    map_version: placement.map_version(),
                    object: file,
                }
            }
            (_, None) => Array::open(&self.targets, file)?.first_shard()?,
        })
    }

    /// A step of a transaction that is about the users of a file.
    pub(crate) fn step_for_users<'a>(
        &self,
        file: ObjectId,
        conditions: Vec<Condition<'a>>,
        change: Change<'a>,
    ) -> Result<Step<'a>, FsError> {
        Ok(Step { at: self.home_of(file)?, dkey: b"", conditions, change })
    }

    /// Has targets told of what was closed. What they do not hear they find out when the container is closed.
    pub(crate) fn end_uses_soon(self: &Rc<Self>) {
        for (object, number) in self.ended.take() {
            // A target that was lost knows no users any more.
            let Some(home) = self.home_of(object).ok().filter(|_| number != UNTOLD) else {
                self.forget_closed(object);
                self.told.notify_all();
                continue;
            };
            let mut outboxes = self.outboxes.borrow_mut();
            let outbox = outboxes.entry(home.ordinal).or_default();
            outbox.ended.push((object, number));
            if outbox.ended.len() == 1 && outbox.tellers < TELLERS_MAX {
                outbox.tellers += 1;
                let uses = self.clone();
                self.targets.spawn(async move { uses.tell(home.ordinal).await });
            }
        }
        for (at, number) in self.abandoned.take() {
            let uses = self.clone();
            self.targets.spawn(async move { drop(uses.end_at(at, number).await) });
        }
    }

    /// Ends a use that no handle needs, and returns when its target knows.
    pub(crate) async fn end_unadopted(&self, used: Unadopted) -> Result<(), FsError> {
        self.end_at(used.at, used.number).await?;
        drop(used.turns_out(None));
        Ok(())
    }

    #[boxed]
    async fn end_at(&self, at: ObjectAddress, number: u64) -> Result<(), DsrError> {
        // An entry was opened in a vpool that the map of that time had, or not at all.
        loop {
            let placement = self.targets.placement();
            if at.ordinal as usize >= placement.targets().len() {
                return Ok(());
            }
            let at = ObjectAddress { map_version: placement.map_version(), ..at };
            match self.targets.end_uses(at, &[(at.object, number)], false).await {
                Err(DsrError::StaleMap { .. }) => {}
                ended => return ended,
            }
        }
    }

    async fn tell(&self, target: u32) {
        loop {
            let ended = self.next_for(target);
            if ended.is_empty() {
                return;
            }
            // Whoever waits for that runs after the request has left.
            self.told.notify_all();
            let may_wait = ended.len() == 1 && self.unhurried.take() == Some(ended[0].0);
            while let Ok(home) = self.home_of(ended[0].0)
                && let Err(DsrError::StaleMap { .. }) = self.targets.end_uses(home, &ended, may_wait).await
            {
            }
            ended.iter().for_each(|(object, _)| self.forget_closed(*object));
            self.told.notify_all();
        }
    }

    /// Returns when the end of the use of `object` is on its way: a program that has closed a file may do nothing else for long.
    /// An end that `may_wait` holds nobody up, and shares the send of the next request.
    pub(crate) async fn end_use_at_once(self: &Rc<Self>, object: ObjectId, may_wait: bool) {
        self.unhurried.set(may_wait.then_some(object));
        self.end_uses_soon();
        while self.has_to_be_sent(object) {
            self.told.notified().await;
        }
    }

    /// Returns when the target knows of the end. False if there was nothing to tell.
    pub(crate) async fn end_use(self: &Rc<Self>, object: ObjectId) -> bool {
        self.end_uses_soon();
        let ends = self.is_ending(object);
        while self.is_ending(object) {
            self.told.notified().await;
        }
        ends
    }

    /// The same for all that was closed until now.
    pub(crate) async fn end_uses(self: &Rc<Self>) -> bool {
        self.end_uses_soon();
        let closed = self.closed();
        for object in &closed {
            self.end_use(*object).await;
        }
        !closed.is_empty()
    }

    fn forget_closed(&self, object: ObjectId) {
        if self.is_ending(object) {
            self.known.borrow_mut().remove(&object);
        }
    }

    /// Uses a file from now on. Also returns its place, if somebody has moved it while others used it.
    pub(crate) async fn begin_use(
        self: &Rc<Self>,
        file: ObjectId,
    ) -> Result<(Rc<InUse>, Option<Place<T>>), FsError> {
        self.end_uses_soon();
        // Made first: if nobody waits for the answer any more the use ends all the same.
        let in_use = self.use_of(file);
        let told = in_use.tell(self).await?;
        if told.is_empty() {
            return Ok((in_use, None));
        }
        let place = told.split_at_checked(24).and_then(|(directory, name)| {
            ObjectId::from_bytes(directory).map(|directory| (directory, name.to_vec()))
        });
        let (directory, dkey) =
            place.ok_or_else(|| FsError::Corrupt("the note about a file makes no sense".to_owned()))?;
        let document = Rc::new(Document::open(&self.targets, directory)?);
        Ok((in_use, Some(Place { document, dkey })))
    }

    /// The number of this mount's use of a file; 0 if it does not use it.
    pub(crate) fn user_of(&self, file: ObjectId) -> u64 {
        self.of(file).map_or(0, |own| own.number)
    }

    pub(super) fn step_to_be_alone(&self, file: ObjectId, user: u64) -> Result<Step<'static>, FsError> {
        self.step_for_users(file, vec![Condition::Unused(user)], Change::Nothing)
    }

    /// The number of a use; for 0, a new one that keeps two callers without a use apart.
    pub(crate) fn user_or_new(&self, user: u64) -> u64 {
        if user == 0 { self.next_number() } else { user }
    }

    /// Fails if a file has any use but that of `user`, or if somebody else is storing its size. Its home notices new uses from now on.
    /// Returns a step that is refused after such a use, if it has the flag [`UNREAD`](flags::UNREAD).
    pub(crate) async fn check_alone(&self, file: ObjectId, user: u64) -> Result<Step<'static>, FsError> {
        let step = self.step_to_be_alone(file, user)?;
        self.targets.transact_sole(std::slice::from_ref(&step), &[flags::ARMS]).await?;
        Ok(step)
    }
}
