//! What a target knows of uses and notes: in memory, and as it is read at a start.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    rc::Rc,
};

use daos_dsm::rpc::object::UseOf;
use daos_dsm_base::reserved::is_reserved;
use daos_dsm_target::{own_object, own_values, put_own};
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_vos::{Batch, Container, Error, Pool};
use daos_xstream::{Env, Spawn};
use uuid::Uuid;

use super::{
    UNREAD_NOTES,
    ledger::{Charge, Ledger, Resource},
    notes::{KeptNote, NOBODY, decode_note, notes},
    turns::Turns,
};

/// Where uses are kept: by handle and slot, so that no history of them grows.
fn uses() -> ObjectId {
    own_object(ObjectType::KeyValue, 3)
}

/// Uses of one generation that were given up. When it is full, the one before is forgotten.
const GIVEN_UP_MAX: usize = 1024;

/// An object of a container.
pub(super) type Key = (Uuid, ObjectId);

pub(super) struct User {
    handle: Uuid,
    number: u64,
    slot: u32,
    _charge: Charge,
}

/// What is known of an object in use.
#[derive(Default)]
pub(super) struct InUse {
    pub users: Vec<User>,
    pub note: Option<KeptNote>,
    /// What the note wants removed is being removed.
    pub ending: bool,
}

impl InUse {
    /// The handle that a new note counts against: the oldest user, because the note is kept for the users.
    fn payer(&self) -> Uuid {
        let user = self.users.first().map(|user| user.handle);
        user.or(self.note.as_ref().map(KeptNote::payer)).unwrap_or(NOBODY)
    }
}

/// The uses of one handle.
pub(super) struct Uses {
    pub container: Uuid,
    pub by_slot: BTreeMap<u32, UseOf>,
    /// Slots by the number of their user. Of equal numbers the last one counts.
    by_number: BTreeMap<u64, u32>,
    free: Vec<u32>,
    /// Slots that the container holds.
    pub written: BTreeSet<u32>,
}

impl Uses {
    fn of(container: Uuid) -> Self {
        let (by_slot, by_number, free, written) = Default::default();
        Self { container, by_slot, by_number, free, written }
    }

    /// The slot that the next use gets.
    pub fn next(&self) -> u32 {
        let after = self.by_slot.last_key_value().map_or(0, |(last, _)| last + 1);
        self.free.last().copied().unwrap_or(after)
    }
}

/// The handles that use the objects of a pool on one target, and the notes about those objects.
pub(super) struct Users(pub(super) RefCell<State>);

#[derive(Default)]
pub(super) struct State {
    ledger: Rc<Ledger>,
    pub objects: BTreeMap<Key, InUse>,
    pub handles: BTreeMap<Uuid, Uses>,
    /// Uses that are not written down: those that were there at the last round, and newer ones.
    pub young: [Vec<(Uuid, u32, UseOf)>; 2],
    /// Handles and numbers of uses that were ended before a reply had named their file: the young generation, and the old one.
    given_up: [BTreeSet<(Uuid, u64)>; 2],
    pub turns: Turns,
}

impl State {
    pub fn begin(&mut self, (container, handle): (Uuid, Uuid), slot: u32, of: UseOf) {
        let uses = self.handles.entry(handle).or_insert_with(|| Uses::of(container));
        uses.free.retain(|free| *free != slot);
        uses.by_slot.insert(slot, of);
        uses.by_number.insert(of.user, slot);
        let object = self.objects.entry((container, of.object)).or_default();
        let _charge = self.ledger.charge(handle, Resource::Files, 1);
        object.users.push(User { handle, number: of.user, slot, _charge });
        if let Some(note) = object.note.as_mut().filter(|note| note.payer() == NOBODY) {
            note.pass_to(&self.ledger, handle);
        }
    }

    pub fn keep_note(&mut self, key: Key, told: usize, bytes: Vec<u8>) {
        let object = self.objects.entry(key).or_default();
        object.note = Some(KeptNote::new(&self.ledger, object.payer(), told, bytes));
    }

    pub fn set_written(&mut self, handle: Uuid, slot: u32, written: bool) {
        if let Some(uses) = self.handles.get_mut(&handle) {
            let _ = if written { uses.written.insert(slot) } else { uses.written.remove(&slot) };
        }
    }

    /// Ends a use. True: it was the last one, and there is a note.
    pub fn end(&mut self, (container, handle): (Uuid, Uuid), slot: u32) -> bool {
        let Entry::Occupied(mut uses) = self.handles.entry(handle) else { return false };
        let Some(of) = uses.get_mut().by_slot.remove(&slot) else { return false };
        if uses.get().by_number.get(&of.user) == Some(&slot) {
            uses.get_mut().by_number.remove(&of.user);
        }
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
        for (key, value) in notes.into_iter().filter(|_| !store.pool().env().has_defect(UNREAD_NOTES)) {
            let (object, told, bytes) =
                decode_note(&key, &value).ok_or(Error::Invalid("a stored note that makes no sense"))?;
            state.keep_note((container, object), told, bytes.to_vec());
        }
        Ok(())
    }

    /// Whether somebody uses an object, other than the user of number `but`.
    pub fn is_used(&self, key: &Key, but: u64) -> bool {
        let state = self.0.borrow();
        state.objects.get(key).is_some_and(|object| object.users.iter().any(|user| user.number != but))
    }

    pub fn has_note(&self, key: &Key) -> bool {
        self.0.borrow().objects.get(key).is_some_and(|object| object.note.is_some())
    }

    pub fn slot_of(&self, key: &Key, handle: Uuid, number: u64) -> Option<u32> {
        let state = self.0.borrow();
        let users = &state.objects.get(key)?.users;
        users.iter().find(|user| (user.handle, user.number) == (handle, number)).map(|user| user.slot)
    }

    /// The object that the user of this number uses.
    pub fn used_by(&self, handle: Uuid, number: u64) -> Option<ObjectId> {
        let state = self.0.borrow();
        let uses = state.handles.get(&handle)?;
        Some(uses.by_slot.get(uses.by_number.get(&number)?)?.object)
    }

    /// A client does not wait for the request that begins this use any more. That request may still wait here.
    pub fn give_up(&self, handle: Uuid, number: u64) {
        let [young, old] = &mut self.0.borrow_mut().given_up;
        if young.len() >= GIVEN_UP_MAX {
            *old = std::mem::take(young);
        }
        young.insert((handle, number));
    }

    /// Whether a use was given up lately. One that begins after this is forgotten lasts until its handle is closed.
    pub fn is_given_up(&self, handle: Uuid, number: u64) -> bool {
        self.0.borrow().given_up.iter().any(|uses| uses.contains(&(handle, number)))
    }

    /// Whether a use is in the store.
    pub fn is_written(&self, handle: Uuid, slot: u32) -> bool {
        self.0.borrow().handles.get(&handle).is_some_and(|uses| uses.written.contains(&slot))
    }

    /// What the users of an object are told.
    pub fn told(&self, key: &Key) -> Vec<u8> {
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
    pub fn unpaid(&self, key: &Key) -> u64 {
        let state = self.0.borrow();
        state.objects.get(key).and_then(|object| object.note.as_ref()).map_or(0, |note| note.bytes_of(NOBODY))
    }

    pub fn slots_of(&self, handle: Uuid) -> Option<(Uuid, Vec<u32>)> {
        let state = self.0.borrow();
        state.handles.get(&handle).map(|uses| (uses.container, uses.by_slot.keys().copied().collect()))
    }

    /// What the note of an object wants removed, if nobody uses the object.
    pub fn removal(&self, key: &Key) -> Option<Vec<u8>> {
        let state = self.0.borrow();
        let object = state.objects.get(key).filter(|object| object.users.is_empty())?;
        object.note.as_ref().map(|note| note.removal().to_vec())
    }

    /// Whether an object is on its way out: nobody begins to use it any more.
    pub fn is_leaving(&self, key: &Key) -> bool {
        self.removal(key).is_some_and(|removal| !removal.is_empty())
    }

    /// Somebody begins to remove what a note wants removed, or ends. False: another one is at it.
    pub fn set_ending(&self, key: &Key, ending: bool) -> bool {
        let mut state = self.0.borrow_mut();
        let object = state.objects.get_mut(key);
        object.is_some_and(|object| std::mem::replace(&mut object.ending, ending) != ending)
    }

    /// Forgets a container that was destroyed.
    pub fn forget_container(&self, container: Uuid) {
        let state = &mut *self.0.borrow_mut();
        state.handles.retain(|_, uses| uses.container != container);
        state.objects.retain(|(of, _), _| *of != container);
    }
}

/// Stores the use in a handle's slot, or removes it. `oldest` is the oldest epoch that can be written.
pub(super) fn put_use(
    tx: &mut Batch<'_, '_, '_>,
    oldest: Epoch,
    (handle, slot): (Uuid, u32),
    of: Option<UseOf>,
) -> Result<(), Error> {
    let value = of.map(|of| [&of.object.to_bytes()[..], &of.user.to_le_bytes()].concat());
    put_own(tx, uses(), oldest, &key_of_use(handle, slot), value.as_deref())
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
