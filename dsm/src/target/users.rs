//! Who uses which object, and what is to be done once nobody does.
//!
//! A client says that it uses an object for as long as it has, for example, a file open. Others may remove or move what the
//! object belongs to. They leave a note then: it tells the users where to go on, and the target what to remove when the last
//! one has gone.
//!
//! # Invariants
//!
//! * A use lasts until its client ends it, or its handle is closed. It survives a restart of the engine.
//! * A transaction that must not touch an object in use is refused, or the use begins after it.
//! * Uses and notes count against the limits of the [ledger](super::ledger).
//! * What a note wants removed is removed once, after the last use, also if the engine ends in between.
//! * Its parts in documents go first, and pass the [gate](super::gate). So whoever finds an entry, or holds its lease, has its data.
//!
//! Files are opened all the time, mostly for a moment. So a use is written down only when it has lasted for a while, and a crash
//! forgets younger ones. Who then finds that the file was removed hears that it is gone.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    rc::Rc,
    time::Duration,
};

use daos_types::{ObjectId, ObjectType};
use daos_vos::{Container, Error, Pool};
use daos_xstream::{Bug, Class, Clock, Either, Env, Spawn, join_all, race, rpc::Status};
use uuid::Uuid;

use super::{
    Failed, Handle, Peers, Target,
    aging::Patience,
    holds::hold_key,
    ledger::{Charge, Ledger, Resource},
    misunderstood,
    notes::{KeptNote, NOBODY, decode_note, notes, put_note},
    once::{own_object, own_values, put_own},
    settling::Part,
};
use crate::{
    rdb::is_reserved,
    refusal::Refusal,
    rpc::{
        object::{ObjectRequest, RecordKind, TransactPart, UseOf, parse_parts},
        target::{Advice, Question},
    },
};

/// A use is written down when it has lasted for one to two of these.
const WRITTEN_AFTER: Duration = Duration::from_millis(400);
/// How long the last ones may take when a pool is closed.
const LAST_WRITTEN_MAX: Duration = Duration::from_secs(2);
/// Handles that the services are asked about at a time.
const HANDLES_AT_ONCE: usize = 64;

/// Where uses are kept: by handle and slot, so that no history of them grows.
fn uses() -> ObjectId {
    own_object(ObjectType::KeyValue, 3)
}

/// An object of a container.
type Key = (Uuid, ObjectId);

struct User {
    handle: Uuid,
    number: u64,
    slot: u32,
    _charge: Charge,
}

/// What is known of an object in use.
#[derive(Default)]
struct InUse {
    users: Vec<User>,
    note: Option<KeptNote>,
    /// What the note wants removed is being removed.
    ending: bool,
}

impl InUse {
    /// The handle that a new note counts against: the oldest user, because the note is kept for the users.
    fn payer(&self) -> Uuid {
        let user = self.users.first().map(|user| user.handle);
        user.or(self.note.as_ref().map(KeptNote::payer)).unwrap_or(NOBODY)
    }
}

/// The uses of one handle.
struct Uses {
    container: Uuid,
    by_slot: BTreeMap<u32, UseOf>,
    free: Vec<u32>,
    /// Slots that the container holds.
    written: BTreeSet<u32>,
}

impl Uses {
    fn of(container: Uuid) -> Self {
        Self { container, by_slot: BTreeMap::new(), free: Vec::new(), written: BTreeSet::new() }
    }

    /// The slot that the next use gets.
    fn next(&self) -> u32 {
        let after = self.by_slot.last_key_value().map_or(0, |(last, _)| last + 1);
        self.free.last().copied().unwrap_or(after)
    }
}

/// Who uses the objects of a pool on one target.
pub(super) struct Users(RefCell<State>);

#[derive(Default)]
struct State {
    ledger: Rc<Ledger>,
    objects: BTreeMap<Key, InUse>,
    handles: BTreeMap<Uuid, Uses>,
    /// Uses that are not written down: those that were there at the last round, and newer ones.
    young: [Vec<(Uuid, u32, UseOf)>; 2],
}

impl State {
    fn begin(&mut self, (container, handle): (Uuid, Uuid), slot: u32, of: UseOf) {
        let uses = self.handles.entry(handle).or_insert_with(|| Uses::of(container));
        uses.free.retain(|free| *free != slot);
        uses.by_slot.insert(slot, of);
        let object = self.objects.entry((container, of.object)).or_default();
        let _charge = self.ledger.charge(handle, Resource::Files, 1);
        object.users.push(User { handle, number: of.user, slot, _charge });
        if let Some(note) = object.note.as_mut().filter(|note| note.payer() == NOBODY) {
            note.pass_to(&self.ledger, handle);
        }
    }

    fn keep_note(&mut self, key: Key, told: usize, bytes: Vec<u8>) {
        let object = self.objects.entry(key).or_default();
        object.note = Some(KeptNote::new(&self.ledger, object.payer(), told, bytes));
    }

    fn set_written(&mut self, handle: Uuid, slot: u32, written: bool) {
        if let Some(uses) = self.handles.get_mut(&handle) {
            let _ = if written { uses.written.insert(slot) } else { uses.written.remove(&slot) };
        }
    }

    /// Ends a use. True: it was the last one, and there is a note.
    fn end(&mut self, (container, handle): (Uuid, Uuid), slot: u32) -> bool {
        let Entry::Occupied(mut uses) = self.handles.entry(handle) else { return false };
        let Some(of) = uses.get_mut().by_slot.remove(&slot) else { return false };
        match uses.get().by_slot.is_empty() {
            true => drop(uses.remove()),
            false => uses.get_mut().free.push(slot),
        }
        let Entry::Occupied(mut object) = self.objects.entry((container, of.object)) else { return false };
        object.get_mut().users.retain(|user| (user.handle, user.slot) != (handle, slot));
        match object.get() {
            object if !object.users.is_empty() => false,
            object if object.note.is_some() => true,
            _ => {
                object.remove();
                false
            }
        }
    }
}

impl Users {
    /// Those of a new pool.
    pub fn new(ledger: &Rc<Ledger>) -> Self {
        Self(RefCell::new(State { ledger: ledger.clone(), ..State::default() }))
    }

    /// Reads what an earlier start of the engine knew.
    pub async fn load<E: Env>(vpool: &Pool<E>, ledger: &Rc<Ledger>) -> Result<Self, Error> {
        let users = Self::new(ledger);
        for container in vpool.containers()? {
            if is_reserved(container) {
                continue;
            }
            let store = vpool.container_open(container)?;
            users.load_container(&store, container).await?;
            if vpool.env().scheduler().should_yield() {
                vpool.env().scheduler().yield_now().await;
            }
        }
        Ok(users)
    }

    async fn load_container<E: Env>(&self, store: &Container<E>, container: Uuid) -> Result<(), Error> {
        let (uses, notes) = (own_values(store, uses()).await?, own_values(store, notes()).await?);
        let state = &mut *self.0.borrow_mut();
        for (key, value) in uses {
            let (handle, slot, of) =
                decode_use(&key, &value).ok_or(Error::Invalid("a stored use that makes no sense"))?;
            state.begin((container, handle), slot, of);
            state.set_written(handle, slot, true);
        }
        for (key, value) in notes {
            let (object, told, bytes) =
                decode_note(&key, &value).ok_or(Error::Invalid("a stored note that makes no sense"))?;
            state.keep_note((container, object), told, bytes.to_vec());
        }
        Ok(())
    }

    /// Whether somebody uses an object, other than the user of number `but`.
    fn is_used(&self, key: &Key, but: u64) -> bool {
        let state = self.0.borrow();
        state.objects.get(key).is_some_and(|object| object.users.iter().any(|user| user.number != but))
    }

    fn has_note(&self, key: &Key) -> bool {
        self.0.borrow().objects.get(key).is_some_and(|object| object.note.is_some())
    }

    fn slot_of(&self, key: &Key, handle: Uuid, number: u64) -> Option<u32> {
        let state = self.0.borrow();
        let users = &state.objects.get(key)?.users;
        users.iter().find(|user| (user.handle, user.number) == (handle, number)).map(|user| user.slot)
    }

    /// What the users of an object are told.
    fn told(&self, key: &Key) -> Vec<u8> {
        let state = self.0.borrow();
        let note = state.objects.get(key).and_then(|object| object.note.as_ref());
        note.map_or_else(Vec::new, |note| note.told().to_vec())
    }

    /// The handle that a new note about an object counts against, and the bytes that the note replaces in that account.
    pub fn payer_of(&self, key: &Key) -> (Uuid, u64) {
        let state = self.0.borrow();
        let Some(object) = state.objects.get(key) else { return (NOBODY, 0) };
        let payer = object.payer();
        (payer, object.note.as_ref().map_or(0, |note| note.bytes_of(payer)))
    }

    /// Bytes of an object's note that its next user takes over.
    fn unpaid(&self, key: &Key) -> u64 {
        let state = self.0.borrow();
        state.objects.get(key).and_then(|object| object.note.as_ref()).map_or(0, |note| note.bytes_of(NOBODY))
    }

    fn slots_of(&self, handle: Uuid) -> Option<(Uuid, Vec<u32>)> {
        let state = self.0.borrow();
        state.handles.get(&handle).map(|uses| (uses.container, uses.by_slot.keys().copied().collect()))
    }

    /// What the note of an object wants removed, if nobody uses the object.
    fn removal(&self, key: &Key) -> Option<Vec<u8>> {
        let state = self.0.borrow();
        let object = state.objects.get(key).filter(|object| object.users.is_empty())?;
        object.note.as_ref().map(|note| note.removal().to_vec())
    }

    /// Whether an object is on its way out: nobody begins to use it any more.
    fn is_leaving(&self, key: &Key) -> bool {
        self.removal(key).is_some_and(|removal| !removal.is_empty())
    }

    /// Somebody begins to remove what a note wants removed, or ends. False: another one is at it.
    fn set_ending(&self, key: &Key, ending: bool) -> bool {
        let mut state = self.0.borrow_mut();
        let object = state.objects.get_mut(key);
        object.is_some_and(|object| std::mem::replace(&mut object.ending, ending) != ending)
    }

    /// Forgets a container that was destroyed.
    fn forget_container(&self, container: Uuid) {
        let state = &mut *self.0.borrow_mut();
        state.handles.retain(|_, uses| uses.container != container);
        state.objects.retain(|(of, _), _| *of != container);
    }
}

fn key_of_use(handle: Uuid, slot: u32) -> [u8; 20] {
    let mut key = [0; 20];
    key[..16].copy_from_slice(handle.as_bytes());
    key[16..].copy_from_slice(&slot.to_be_bytes());
    key
}

fn decode_use(key: &[u8], value: &[u8]) -> Option<(Uuid, u32, UseOf)> {
    let (handle, slot) = key.split_at_checked(16)?;
    let (object, user) = value.split_at_checked(24)?;
    let (slot, user) = (u32::from_be_bytes(slot.try_into().ok()?), u64::from_le_bytes(user.try_into().ok()?));
    Some((Uuid::from_slice(handle).ok()?, slot, UseOf { object: ObjectId::from_bytes(object)?, user }))
}

impl<E: Env> Target<E> {
    /// Forgets the uses of a container that is being destroyed.
    pub(super) fn forget_uses(&self, pool: Uuid, container: Uuid) {
        if let Ok(users) = self.users_of(pool) {
            users.forget_container(container);
        }
    }

    /// Forgets the notes of a container, for a rollback, and returns when that is on media. Refuses until what nobody uses is removed.
    pub(super) async fn forget_notes(&self, pool: Uuid, container: Uuid) -> Result<(), Refusal> {
        self.check_serves()?;
        self.transactions(pool)?.check_serving()?;
        let (users, vpool) = (self.users_of(pool)?, self.vpool(pool)?);
        let has_note =
            |(key, object): (&Key, &InUse)| (key.0 == container && object.note.is_some()).then_some(*key);
        let noted: Vec<Key> = users.0.borrow().objects.iter().filter_map(has_note).collect();
        for key in noted {
            let forget = || {
                if users.is_leaving(&key)
                    || users.0.borrow().objects.get(&key).is_some_and(|object| object.ending)
                {
                    return Err(Refusal::new(Status::TRY_AGAIN, "the data of a file is being freed").into());
                }
                let store = vpool.container_open(container)?;
                let oldest = store.oldest_readable()?;
                let _ = store.reserved_transaction(|tx| put_note(tx, oldest, key.1, None))?;
                if let Entry::Occupied(mut object) = users.0.borrow_mut().objects.entry(key) {
                    object.get_mut().note = None;
                    if object.get().users.is_empty() {
                        object.remove();
                    }
                }
                Ok(())
            };
            self.with_room(&vpool, pool, forget).await?;
        }
        Ok(vpool.flush().await.map(drop)?)
    }

    pub(super) fn users_of(&self, pool: Uuid) -> Result<Rc<Users>, Refusal> {
        let users = self.pools.borrow().get(&pool).map(|pool| pool.users.clone());
        users.ok_or_else(|| Refusal::new(Status::SHUTTING_DOWN, "the pool is being closed"))
    }

    /// Refuses a change that must not touch an object in use.
    pub(super) fn check_unused(
        &self,
        (pool, container): (Uuid, Uuid),
        request: &ObjectRequest<'_>,
    ) -> Result<(), Failed> {
        for record in request.records().filter(|record| record.kind == RecordKind::Unused) {
            let (users, key, but) = (self.users_of(pool)?, (container, request.object()), record.offset);
            // A note must not grow old, even if nobody is there to read it at the moment.
            let is_used = users.is_used(&key, but) || but == 0 && users.has_note(&key);
            if is_used && !self.env.planted(Bug::ForgottenUser) {
                return Err(Refusal::new(Status::IN_USE, "somebody uses the object").into());
            }
        }
        Ok(())
    }

    /// Refuses a new note for an object that is being removed. It would keep a name, and lose its data.
    pub(super) fn check_note(
        &self,
        (pool, container): (Uuid, Uuid),
        part: &TransactPart<'_>,
    ) -> Result<(), Refusal> {
        match part.note().is_some() && self.users_of(pool)?.is_leaving(&(container, part.request.object())) {
            true => Err(Refusal::new(Status::CHANGED, "the object is being removed")),
            false => Ok(()),
        }
    }

    /// Takes in the notes of a transaction that was made.
    pub(super) fn take_notes(&self, (pool, container): (Uuid, Uuid), parts: &[TransactPart<'_>]) {
        for part in parts {
            let (Some(note), Ok(users)) = (part.note(), self.users_of(pool)) else { continue };
            let key = (container, part.request.object());
            let bytes = [note.told(), note.removal()].concat();
            users.0.borrow_mut().keep_note(key, note.told().len(), bytes);
            if !users.is_used(&key, 0) {
                self.end_soon(pool, key);
            }
        }
    }

    /// Refuses a use that cannot begin.
    pub(super) fn check_use(&self, handle: &Handle<E>, of: UseOf) -> Result<(), Refusal> {
        let users = self.users_of(handle.pool)?;
        let key = (handle.container_uuid(), of.object);
        if users.is_leaving(&key) {
            return Err(Refusal::new(Status::NOT_FOUND, "the object is being removed"));
        }
        if users.slot_of(&key, handle.uuid, of.user).is_some() || self.env.planted(Bug::ForgottenRoom) {
            return Ok(());
        }
        self.shared.ledger.check((handle.uuid, handle.uid), Resource::Files, 1)?;
        self.shared.ledger.check((handle.uuid, handle.uid), Resource::NoteBytes, users.unpaid(&key))
    }

    /// Counts what a handle holds against its user.
    pub(super) fn identify(&self, handle: &Handle<E>) {
        if let Some(uid) = handle.uid {
            self.shared.ledger.identify(handle.uuid, uid);
        }
    }

    /// Begins a use. Returns what a note tells the users of the object.
    pub(super) fn begin_use(&self, handle: &Handle<E>, of: UseOf) -> Result<Vec<u8>, Refusal> {
        self.check_use(handle, of)?;
        let users = self.users_of(handle.pool)?;
        let (container, key) = (handle.container_uuid(), (handle.container_uuid(), of.object));
        if users.slot_of(&key, handle.uuid, of.user).is_none() {
            let state = &mut *users.0.borrow_mut();
            let slot = state.handles.get(&handle.uuid).map_or(0, Uses::next);
            state.begin((container, handle.uuid), slot, of);
            state.young[1].push((handle.uuid, slot, of));
            self.identify(handle);
        }
        Ok(users.told(&key))
    }

    /// Ends a use; there may be none.
    pub(super) fn end_use(&self, handle: &Handle<E>, of: UseOf) -> Result<(), Failed> {
        let key = (handle.container_uuid(), of.object);
        match self.users_of(handle.pool)?.slot_of(&key, handle.uuid, of.user) {
            Some(slot) => self.end_slot(handle.pool, &handle.container, (key.0, handle.uuid), slot),
            None => Ok(()),
        }
    }

    fn end_slot(
        &self,
        pool: Uuid,
        store: &Container<E>,
        (container, handle): (Uuid, Uuid),
        slot: u32,
    ) -> Result<(), Failed> {
        let users = self.users_of(pool)?;
        let is_written =
            users.0.borrow().handles.get(&handle).is_some_and(|uses| uses.written.contains(&slot));
        if is_written {
            let (oldest, key) = (store.oldest_readable()?, key_of_use(handle, slot));
            let _ = store.reserved_transaction(|tx| put_own(tx, uses(), oldest, &key, None))?;
            users.0.borrow_mut().set_written(handle, slot, false);
        }
        let state = &mut *users.0.borrow_mut();
        let object = state.handles.get(&handle).and_then(|uses| uses.by_slot.get(&slot)).map(|of| of.object);
        if let (true, Some(object)) = (state.end((container, handle), slot), object) {
            self.end_soon(pool, (container, object));
        }
        Ok(())
    }

    /// Writes down the uses of a pool that have lasted since the last round.
    async fn write_uses(&self, pool: Uuid) -> Result<(), Refusal> {
        let (users, vpool) = (self.users_of(pool)?, self.vpool(pool)?);
        loop {
            let Some((handle, slot, of)) = users.0.borrow().young[0].last().copied() else { break };
            let write = || {
                let container = match users.0.borrow().handles.get(&handle) {
                    Some(uses) if uses.by_slot.get(&slot) == Some(&of) => uses.container,
                    _ => return Ok(()),
                };
                let store = vpool.container_open(container)?;
                let (oldest, key) = (store.oldest_readable()?, key_of_use(handle, slot));
                let value = [&of.object.to_bytes()[..], &of.user.to_le_bytes()].concat();
                match store.transaction(|tx| put_own(tx, uses(), oldest, &key, Some(&value))) {
                    Ok(_) => users.0.borrow_mut().set_written(handle, slot, true),
                    // Files of a full pool can be open. A restart forgets who has them so.
                    Err(Error::NoSpace(_)) => {}
                    Err(error) => return Err(error.into()),
                }
                Ok(())
            };
            self.with_room(&vpool, pool, write).await?;
            // Not before: the pool may be closed meanwhile, and whoever does that writes down what is left.
            users.0.borrow_mut().young[0].pop_if(|young| *young == (handle, slot, of));
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
        }
        let young = &mut users.0.borrow_mut().young;
        young[0] = std::mem::take(&mut young[1]);
        Ok(())
    }

    /// Writes down all uses of a pool that is being closed: the next start knows them. Media that fail, or are full, do not keep it open.
    pub(super) async fn write_last_uses(&self, pool: Uuid) {
        if self.env.planted(Bug::UnstoredUse) {
            return;
        }
        let clock = self.env.clock();
        let write = async {
            // Those of the last round, and then the newest.
            self.write_uses(pool).await?;
            self.write_uses(pool).await
        };
        let written = race(write, clock.sleep_until(clock.now() + LAST_WRITTEN_MAX)).await;
        // A pool that was closed before has nothing to write.
        if !matches!(written, Either::First(Ok(()))) && self.vpool(pool).is_ok() {
            tracing::warn!(%pool, "the next start may not know of all files that are open");
        }
    }

    /// Ends all uses of a handle that was closed, in the background.
    pub(super) fn end_uses_soon(&self, handle: Uuid) {
        let is_user = |pool: &super::TargetPool<E>| pool.users.0.borrow().handles.contains_key(&handle);
        if !self.pools.borrow().values().any(is_user) {
            return;
        }
        let target = self.this();
        self.env.scheduler().spawn(Class::Background, "end uses", async move {
            let pools: Vec<Uuid> = target.pools.borrow().keys().copied().collect();
            for pool in pools {
                if let Err(refusal) = target.end_uses(pool, handle).await {
                    tracing::debug!(%handle, error = refusal.message, "uses were not ended; another round will");
                }
            }
        });
    }

    async fn end_uses(&self, pool: Uuid, handle: Uuid) -> Result<(), Refusal> {
        let Some((container, slots)) = self.users_of(pool)?.slots_of(handle) else { return Ok(()) };
        let vpool = self.vpool(pool)?;
        let store = vpool.container_open(container)?;
        for slot in slots {
            let end = || self.end_slot(pool, &store, (container, handle), slot);
            self.with_room(&vpool, pool, end).await?;
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
        }
        Ok(())
    }

    /// Does something that may lack room, as often as it takes.
    pub(super) async fn with_room<R>(
        &self,
        vpool: &Pool<E>,
        pool: Uuid,
        mut work: impl FnMut() -> Result<R, Failed>,
    ) -> Result<R, Refusal> {
        let patience = Patience::default();
        loop {
            match vpool.paged(&mut work).await {
                Ok(done) => return Ok(done),
                Err(failed) => self.room_after(vpool, (pool, &patience), failed).await?,
            }
        }
    }

    /// Nobody uses an object any more that has a note.
    fn end_soon(&self, pool: Uuid, key: Key) {
        let target = self.this();
        self.env.scheduler().spawn(Class::Background, "remove what was in use", async move {
            target.end_object(pool, key).await;
        });
    }

    async fn end_object(&self, pool: Uuid, key: Key) {
        let (Ok(users), Ok(transactions)) = (self.users_of(pool), self.transactions(pool)) else { return };
        // The transaction that has left the note may not be done everywhere.
        transactions.holds.wait(&[hold_key(key.0, key.1, Part::Object)]).await;
        if !users.set_ending(&key, true) {
            return;
        }
        let removed = match users.removal(&key) {
            Some(removal) => transactions.run(self.remove_unused(pool, key, &removal)).await,
            None => Ok(()),
        };
        users.set_ending(&key, false);
        if let Err(refusal) = removed {
            let (container, object) = key;
            tracing::debug!(%container, ?object, error = refusal.message, "not removed yet; another round will");
        }
    }

    /// Removes what a note wants removed, then the note. Nobody else changes these things any more, so a part may be made twice.
    async fn remove_unused(
        &self,
        pool: Uuid,
        (container, object): Key,
        removal: &[u8],
    ) -> Result<(), Refusal> {
        let parts = if removal.is_empty() { Vec::new() } else { parse_parts(removal)? };
        let is_document =
            |part: &TransactPart<'_>| part.request.object().object_type() == ObjectType::Document;
        let (documents, data): (Vec<_>, Vec<_>) = parts.iter().copied().partition(is_document);
        for (parts, is_data) in [(documents, false), (data, true)] {
            if parts.is_empty() {
                continue;
            }
            let (epoch, own) = (self.epoch_now()?, self.transactions(pool)?);
            // Snapshots would wait at the gate, too.
            let _turn = is_data.then(|| own.under_way.begin(epoch));
            let is_there = |ordinal| self.has_target(pool, ordinal);
            let shares = Peers::new(&self.env).shares_of(&parts, Uuid::nil(), (pool, container), is_there)?;
            let carry = |(ordinal, share)| self.carry_at(ordinal, share, epoch);
            for outcome in join_all(shares.into_iter().map(carry)).await {
                outcome?;
            }
        }
        let vpool = self.vpool(pool)?;
        let store = vpool.container_open(container)?;
        let (users, key) = (self.users_of(pool)?, (container, object));
        let forget = || {
            // Somebody may use the object again, if it was only moved; or move it again.
            if users.removal(&key).as_deref() == Some(removal) {
                let oldest = store.oldest_readable()?;
                let _ = store.reserved_transaction(|tx| put_note(tx, oldest, object, None))?;
                users.0.borrow_mut().objects.remove(&key);
            }
            Ok(())
        };
        self.with_room(&vpool, pool, forget).await
    }

    /// Looks after uses whose handles were closed while the engine was not there, and after what is left to remove.
    pub(super) async fn look_after_uses(&self, pool: Uuid) -> Result<(), Refusal> {
        let users = self.users_of(pool)?;
        let mut unknown: BTreeMap<Uuid, Vec<Uuid>> = BTreeMap::new();
        for (handle, uses) in &users.0.borrow().handles {
            if self.handle(*handle).is_none() {
                unknown.entry(uses.container).or_default().push(*handle);
            }
        }
        for (container, handles) in unknown {
            for handles in handles.chunks(HANDLES_AT_ONCE) {
                let question = Question::Closed { pool, container, handles: handles.to_vec() };
                let closed = match self.ask(question).await {
                    Err(refusal) if refusal.status == Status::NOT_FOUND => {
                        users.forget_container(container);
                        break;
                    }
                    Ok(Advice::Closed(closed)) => closed,
                    other => return Err(misunderstood(&other?)),
                };
                for handle in closed {
                    self.end_uses(pool, handle).await?;
                }
            }
        }
        let is_left = |object: &InUse| object.users.is_empty() && object.note.is_some();
        let left: Vec<Key> = users
            .0
            .borrow()
            .objects
            .iter()
            .filter(|(_, object)| is_left(object))
            .map(|(key, _)| *key)
            .collect();
        left.into_iter().for_each(|key| self.end_soon(pool, key));
        Ok(())
    }
}

/// Writes down, for ever, what is in use for longer than a moment.
pub(super) async fn run<E: Env>(env: E, target: Rc<Target<E>>) {
    loop {
        env.clock().sleep_until(env.clock().now() + WRITTEN_AFTER).await;
        let has_young =
            |pool: &super::TargetPool<E>| pool.users.0.borrow().young.iter().any(|young| !young.is_empty());
        let pools: Vec<Uuid> = {
            let pools = target.pools.borrow();
            pools.iter().filter(|(_, pool)| has_young(pool)).map(|(uuid, _)| *uuid).collect()
        };
        for pool in pools {
            if let Err(refusal) = target.write_uses(pool).await {
                tracing::debug!(%pool, error = refusal.message, "uses were not written down");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use daos_types::{KeyOrder, ObjectClass};

    use super::*;

    #[test]
    fn slots_are_used_again_and_the_last_use_is_noticed() {
        let object = |low| {
            ObjectId::new(ObjectType::Array, KeyOrder::Hashed, KeyOrder::Hashed, ObjectClass(1), (0, 0, low))
        };
        let (container, first, second) = (Uuid::from_u128(1), Uuid::from_u128(2), Uuid::from_u128(3));
        let users = Users::new(&Rc::default());
        let begin = |handle, object, user| {
            let slot = users.0.borrow().handles.get(&handle).map_or(0, Uses::next);
            users.0.borrow_mut().begin((container, handle), slot, UseOf { object, user });
            slot
        };
        assert_eq!(
            [begin(first, object(1), 7), begin(first, object(2), 7), begin(first, object(3), 7)],
            [0, 1, 2]
        );
        assert_eq!(begin(second, object(1), 8), 0);
        let key = (container, object(1));
        assert!(users.is_used(&key, 0) && users.is_used(&key, 7) && users.is_used(&key, 8));
        users.0.borrow_mut().keep_note(key, 2, b"torest".to_vec());
        assert_eq!(users.told(&key), b"to");
        assert!(!users.0.borrow_mut().end((container, first), 0), "the second one uses it");
        assert!(users.is_used(&key, 0) && !users.is_used(&key, 8));
        assert_eq!(begin(first, object(4), 7), 0, "a free slot");
        assert!(!users.is_leaving(&key));
        assert!(users.0.borrow_mut().end((container, second), 0), "nobody uses it, and there is a note");
        assert!(users.is_leaving(&key));
        assert_eq!(users.removal(&key).as_deref(), Some(&b"rest"[..]));
        assert!(users.set_ending(&key, true) && !users.set_ending(&key, true), "one is enough");
        assert!(!users.0.borrow_mut().end((container, first), 1), "there is no note");
    }

    #[test]
    fn what_is_stored_comes_back() {
        let object =
            ObjectId::new(ObjectType::Array, KeyOrder::Hashed, KeyOrder::Hashed, ObjectClass(1), (1, 2, 3));
        let handle = Uuid::from_u128(5);
        let value = [&object.to_bytes()[..], &9u64.to_le_bytes()].concat();
        let of = UseOf { object, user: 9 };
        assert_eq!(decode_use(&key_of_use(handle, 4), &value), Some((handle, 4, of)));
        assert_eq!(decode_use(&key_of_use(handle, 4), &value[1..]), None);
    }
}
