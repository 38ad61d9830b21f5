//! Who uses which object, and what is to be done once nobody does.
//!
//! A client says that it uses an object for as long as it has, for example, a file open. Others may remove or move what the
//! object belongs to. They leave a note then: it tells the users where to go on, and the target what to remove when the last
//! one has gone.
//!
//! # Invariants
//!
//! * A use lasts until its client ends it, or its handle is closed. It survives a restart of the engine.
//! * The use of a writer is on media no later than its first change. So no crash lets others take a written file for closed.
//! * A transaction that must not touch an object in use is refused, or the use begins after it.
//! * Uses and notes count against the limits of the [ledger](super::ledger).
//! * What a note wants removed is removed once, after the last use, also if the engine ends in between.
//! * Nothing is removed before the note is on media. Until then a crash takes back the transaction that has left it.
//! * Its parts in documents go first, and pass the [gate](daos_dsm_target::Gate). So whoever finds an entry, or holds its lease, has its data.
//!
//! Files are opened all the time, mostly for a moment. So the use of a reader is stored only when it has lasted for a while, and a crash
//! forgets younger ones. If the file is then removed or moved, that reader hears that it is gone.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::Duration,
};

use daos_dsm::{
    alias::alias_of,
    rpc::object::{ObjectRequest, RecordKind, TransactPart, UseOf, parse_parts},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::{Failed, Handle};
use daos_dsr::client::Walk;
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_vos::{Batch, Container, Error, RECORD_BYTES};
use daos_xstream::{Bug, Class, Clock, Either, Env, Spawn, race, rpc::Status};
use uuid::Uuid;

use super::{
    OVERTAKEN_OPEN, OpenFiles, UNNOTICED_USE, UNSTORED_NOTE, UNSTORED_WRITER,
    ledger::Resource,
    notes::put_note,
    table::{InUse, Key, State, Uses, put_use},
};

/// A use is written down when it has lasted for one to two of these.
const WRITTEN_AFTER: Duration = Duration::from_millis(400);
/// How long the last ones may take when a pool is closed.
const LAST_WRITTEN_MAX: Duration = Duration::from_secs(2);
/// Handles that the services are asked about at a time.
const HANDLES_AT_ONCE: usize = 64;

impl<E: Env> OpenFiles<E> {
    /// Forgets the uses of a container that is being destroyed.
    pub(super) fn forget_uses(&self, pool: Uuid, container: Uuid) {
        if let Ok(users) = self.users_of(pool) {
            users.forget_container(container);
        }
    }

    /// Forgets the notes of a container, for a rollback, and returns when that is on media. Refuses until what nobody uses is removed.
    pub(super) async fn forget_notes(&self, pool: Uuid, container: Uuid) -> Result<(), Refusal> {
        self.host.check_serving(pool)?;
        let (users, vpool) = (self.users_of(pool)?, self.host.vpool(pool)?);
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
            self.host.with_room(&vpool, pool, &forget).await?;
        }
        Ok(vpool.flush().await.map(drop)?)
    }

    /// The open pools whose tables are `wanted`.
    fn pools_where(&self, wanted: &dyn Fn(&State) -> bool) -> Vec<Uuid> {
        let mut pools = self.host.pools();
        pools.retain(|pool| self.users_of(*pool).is_ok_and(|users| wanted(&users.0.borrow())));
        pools
    }

    /// Refuses a change that must not touch an object in use.
    #[inline]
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
        object: ObjectId,
    ) -> Result<(), Refusal> {
        match self.users_of(pool)?.is_leaving(&(container, object)) {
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
        self.ledger.check((handle.uuid, handle.uid), Resource::Files, 1)?;
        self.ledger.check((handle.uuid, handle.uid), Resource::NoteBytes, users.unpaid(&key))
    }

    /// The records and values of a container's stored uses.
    pub(super) fn weight_of_uses(&self, pool: Uuid, container: Uuid) -> u64 {
        /// An object ID and the number of a user.
        const VALUE_BYTES: u64 = 32;
        let Ok(users) = self.users_of(pool) else { return 0 };
        let state = users.0.borrow();
        let own = state.handles.values().filter(|uses| uses.container == container);
        own.map(|uses| uses.written.len() as u64 * (RECORD_BYTES + VALUE_BYTES)).sum()
    }

    /// Counts what a handle holds against its user.
    pub(super) fn identify(&self, handle: &Handle<E>) {
        if let Some(uid) = handle.uid {
            self.ledger.identify(handle.uuid, uid);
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
            debug_assert!(
                state.handles.get(&handle.uuid).is_none_or(|uses| !uses.by_slot.contains_key(&slot)),
                "a new use takes the slot of one that has not ended"
            );
            state.begin((container, handle.uuid), slot, of);
            state.young[1].push((handle.uuid, slot, of));
            self.identify(handle);
            if !self.env.has_defect(UNNOTICED_USE) {
                self.tables_of(handle.pool)?.unread.disarm_array(handle.container_uuid(), of.object);
            }
        }
        Ok(users.told(&key))
    }

    /// Begins a use unless it has begun, and stores it. The caller's flush follows.
    pub(super) fn store_writer(&self, handle: &Handle<E>, of: UseOf) -> Result<(), Failed> {
        self.begin_use(handle, of)?;
        let (users, store) = (self.users_of(handle.pool)?, &handle.container);
        let slot = users
            .slot_of(&(handle.container_uuid(), of.object), handle.uuid, of.user)
            .expect("the use has begun");
        if users.is_written(handle.uuid, slot) || self.env.has_defect(UNSTORED_WRITER) {
            return Ok(());
        }
        let oldest = store.oldest_readable()?;
        let _ = store.transaction(|tx| put_use(tx, oldest, (handle.uuid, slot), Some(of)))?;
        users.0.borrow_mut().set_written(handle.uuid, slot, true);
        Ok(())
    }

    /// Removes the record of a use, within the transaction that ends it.
    pub(super) fn remove_stored_use(
        &self,
        handle: &Handle<E>,
        (tx, oldest): (&mut Batch<'_, '_, '_>, Epoch),
        of: UseOf,
    ) -> Result<(), Failed> {
        let users = self.users_of(handle.pool)?;
        let slot = users.slot_of(&(handle.container_uuid(), of.object), handle.uuid, of.user);
        match slot.filter(|slot| users.is_written(handle.uuid, *slot)) {
            Some(slot) => Ok(put_use(tx, oldest, (handle.uuid, slot), None)?),
            None => Ok(()),
        }
    }

    /// Begins a use of `object` if it can, unless the handle has a use of this number. Returns the object of that use.
    pub(super) fn open_object(
        &self,
        handle: &Handle<E>,
        user: u64,
        object: Option<ObjectId>,
    ) -> Option<ObjectId> {
        // A request that comes late must not end or move a use on which its client relies.
        let users = self.users_of(handle.pool).ok()?;
        users.used_by(handle.uuid, user).or_else(|| {
            // The end of the use has overtaken this request, and does not come again.
            if users.is_given_up(handle.uuid, user) && !self.env.has_defect(OVERTAKEN_OPEN) {
                return None;
            }
            object.filter(|object| self.begin_use(handle, UseOf { object: *object, user }).is_ok())
        })
    }

    /// Ends a use; there may be none. A client that has not heard which file it has opened names the folder in its place.
    pub(super) fn end_use(&self, handle: &Handle<E>, of: UseOf) -> Result<(), Failed> {
        let users = self.users_of(handle.pool)?;
        let slot_of = |object| users.slot_of(&(handle.container_uuid(), object), handle.uuid, of.user);
        let is_folder = of.object.object_type() == ObjectType::Document;
        if is_folder {
            users.give_up(handle.uuid, of.user);
        }
        match slot_of(of.object)
            .or_else(|| slot_of(users.used_by(handle.uuid, of.user).filter(|_| is_folder)?))
        {
            Some(slot) => {
                self.end_slot(handle.pool, &handle.container, (handle.container_uuid(), handle.uuid), slot)
            }
            None => Ok(()),
        }
    }

    /// Ends a use in a step that cannot wait for the store. Unless its record `is_removed`, a stored use ends in the background.
    pub(super) fn end_use_soon(&self, handle: &Handle<E>, of: UseOf, is_removed: bool) {
        let Ok(users) = self.users_of(handle.pool) else { return };
        let (pool, store, uuid) = (handle.pool, handle.container.clone(), handle.uuid);
        let key = (handle.container_uuid(), of.object);
        let Some(slot) = users.slot_of(&key, uuid, of.user) else { return };
        if is_removed {
            users.0.borrow_mut().set_written(uuid, slot, false);
        }
        if !users.is_written(uuid, slot) {
            return drop(self.end_slot(pool, &store, (key.0, uuid), slot));
        }
        let (files, Ok(opening)) = (self.clone(), self.host.opening(pool)) else { return };
        self.env.scheduler().spawn(Class::Foreground, "end a use", async move {
            let end = || match users.slot_of(&key, uuid, of.user) {
                Some(slot) => files.end_slot(pool, &store, (key.0, uuid), slot),
                None => Ok(()),
            };
            if let Err(refusal) = opening.run(files.host.with_room(store.pool(), pool, &end)).await {
                tracing::debug!(handle = %alias_of(uuid), error = refusal.message, "a use lasts until its handle is closed");
            }
        });
    }

    fn end_slot(
        &self,
        pool: Uuid,
        store: &Container<E>,
        (container, handle): (Uuid, Uuid),
        slot: u32,
    ) -> Result<(), Failed> {
        let users = self.users_of(pool)?;
        if users.is_written(handle, slot) {
            let oldest = store.oldest_readable()?;
            let _ = store.reserved_transaction(|tx| put_use(tx, oldest, (handle, slot), None))?;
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
        let (users, vpool) = (self.users_of(pool)?, self.host.vpool(pool)?);
        loop {
            let Some((handle, slot, of)) = users.0.borrow().young[0].last().copied() else { break };
            let write = || {
                let container = match users.0.borrow().handles.get(&handle) {
                    Some(uses) if uses.by_slot.get(&slot) == Some(&of) && !uses.written.contains(&slot) => {
                        uses.container
                    }
                    _ => return Ok(()),
                };
                let store = vpool.container_open(container)?;
                let oldest = store.oldest_readable()?;
                match store.transaction(|tx| put_use(tx, oldest, (handle, slot), Some(of))) {
                    Ok(_) => users.0.borrow_mut().set_written(handle, slot, true),
                    // Files of a full pool can be open. A restart forgets who has them so.
                    Err(Error::NoSpace(_)) => {}
                    Err(error) => return Err(error.into()),
                }
                Ok(())
            };
            self.host.with_room(&vpool, pool, &write).await?;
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
        if !matches!(written, Either::First(Ok(()))) && self.host.vpool(pool).is_ok() {
            tracing::warn!(%pool, "the next start may not know of all files that are open");
        }
    }

    /// Ends all uses of a handle that was closed, in the background.
    pub(super) fn end_uses_soon(&self, handle: Uuid) {
        if self.pools_where(&|state| state.handles.contains_key(&handle)).is_empty() {
            return;
        }
        let files = self.clone();
        self.env.scheduler().spawn(Class::Background, "end uses", async move {
            for pool in files.host.pools() {
                if let Err(refusal) = files.end_uses(pool, handle).await {
                    tracing::debug!(handle = %alias_of(handle), error = refusal.message, "uses were not ended; another round will");
                }
            }
        });
    }

    async fn end_uses(&self, pool: Uuid, handle: Uuid) -> Result<(), Refusal> {
        let Some((container, slots)) = self.users_of(pool)?.slots_of(handle) else { return Ok(()) };
        let vpool = self.host.vpool(pool)?;
        let store = vpool.container_open(container)?;
        for slot in slots {
            let end = || self.end_slot(pool, &store, (container, handle), slot);
            self.host.with_room(&vpool, pool, &end).await?;
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
        }
        Ok(())
    }

    /// Nobody uses an object any more that has a note.
    fn end_soon(&self, pool: Uuid, key: Key) {
        let files = self.clone();
        self.env.scheduler().spawn(Class::Background, "remove what was in use", async move {
            files.end_object(pool, key).await;
        });
    }

    async fn end_object(&self, pool: Uuid, key: Key) {
        let (Ok(users), Ok(opening)) = (self.users_of(pool), self.host.opening(pool)) else { return };
        // The transaction that has left the note may not be done everywhere.
        opening.until_unheld(key.0, key.1).await;
        if !users.set_ending(&key, true) {
            return;
        }
        let removed = match users.removal(&key) {
            Some(removal) => opening.run(self.remove_unused(pool, key, &removal)).await,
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
        let vpool = self.host.vpool(pool)?;
        if !removal.is_empty() && !self.env.has_defect(UNSTORED_NOTE) {
            let _ = vpool.flush().await?;
        }
        let mut parts = if removal.is_empty() { Vec::new() } else { parse_parts(removal)? };
        let walk = parts.iter().find_map(Walk::of_part).filter(|_| object.object_type() == ObjectType::Array);
        parts.retain(|part| Walk::of_part(part).is_none());
        let is_document =
            |part: &TransactPart<'_>| part.request.object().object_type() == ObjectType::Document;
        let (documents, data): (Vec<_>, Vec<_>) = parts.iter().copied().partition(is_document);
        for (parts, is_data) in [(documents, false), (data, true)] {
            if parts.is_empty() {
                continue;
            }
            // Snapshots would wait at the gate, too, if they waited for documents.
            self.host.carry((pool, container), &parts, is_data).await?;
        }
        if let Some(walk) = walk {
            self.remove_array((pool, container), object, walk).await?;
        }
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
        self.host.with_room(&vpool, pool, &forget).await
    }

    /// Looks after uses whose handles were closed while the engine was not there, and after what is left to remove.
    pub(super) async fn look_after_uses(&self, pool: Uuid) -> Result<(), Refusal> {
        let users = self.users_of(pool)?;
        let mut unknown: BTreeMap<Uuid, Vec<Uuid>> = BTreeMap::new();
        for (handle, uses) in &users.0.borrow().handles {
            if !self.host.knows(*handle) {
                unknown.entry(uses.container).or_default().push(*handle);
            }
        }
        for (container, handles) in unknown {
            for handles in handles.chunks(HANDLES_AT_ONCE) {
                let closed = match self.host.closed_among((pool, container), handles.to_vec()).await {
                    Err(refusal) if refusal.status == Status::NOT_FOUND => {
                        users.forget_container(container);
                        break;
                    }
                    closed => closed?,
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

    /// Writes down, for ever, what is in use for longer than a moment.
    pub(super) async fn keep_writing(&self) {
        loop {
            self.env.clock().sleep_until(self.env.clock().now() + WRITTEN_AFTER).await;
            for pool in self.pools_where(&|state| state.young.iter().any(|young| !young.is_empty())) {
                if let Err(refusal) = self.write_uses(pool).await {
                    tracing::debug!(%pool, error = refusal.message, "uses were not written down");
                }
            }
        }
    }
}
