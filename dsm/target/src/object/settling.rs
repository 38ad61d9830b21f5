//! Changes that are visible in memory and may not be on media yet.
//!
//! # Invariant
//!
//! * In a timed container no answer rests on a change that a crash could take back. A change is answered once it is on
//!   media. A read that has seen such a change waits for it, and so does a refusal ("exists already").
//!
//! Keys share places by their hash, so this takes no memory for a change. Who shares a place with a key that is being
//! changed waits in vain, for one write of the log.

use std::{cell::Cell, time::Duration};

use daos_types::{ObjectId, ObjectType};
use daos_vos::Sealed;
use daos_xstream::{Clock, Time};
use uuid::Uuid;

/// Places for keys, and as many for objects; a power of two.
const PLACES: usize = 4096;

/// What a change or a read is about.
#[derive(Clone, Copy, Debug)]
pub enum Part<'a> {
    /// One key: a distribution key, a key of a KV, or (empty) an array.
    Key(&'a [u8]),
    /// A whole object.
    Object,
}

/// The newest changes of one target's share of a pool, by what they are about.
pub struct Settling {
    keys: Box<[Cell<Sealed>]>,
    objects: Box<[Cell<Sealed>]>,
    /// The newest change of a whole object: every read of a key waits for it. There are few.
    whole: Cell<Sealed>,
    /// When an array was punched last, or the vpool was opened.
    uncut_since: Cell<Time>,
    /// The newest end of a stored use.
    pub(super) last_end: Cell<Sealed>,
}

impl Default for Settling {
    fn default() -> Self {
        Self::opened_at(Time::NEVER)
    }
}

impl Settling {
    /// For a vpool that is opened `now`.
    pub fn opened_at(now: Time) -> Self {
        let places = || vec![Cell::new(Sealed::START); PLACES].into();
        Self {
            keys: places(),
            objects: places(),
            whole: Cell::new(Sealed::START),
            uncut_since: Cell::new(now),
            last_end: Cell::new(Sealed::START),
        }
    }

    /// Notes a punch, which may have cut a file.
    pub fn punched(&self, object: ObjectId, clock: &impl Clock) {
        if object.object_type() == ObjectType::Array {
            self.uncut_since.set(clock.now());
        }
    }

    /// For how long no array was punched. A client that has read the entry of a file since then need not read it again.
    pub fn uncut_for(&self, clock: &impl Clock) -> Duration {
        clock.recent().since(self.uncut_since.get())
    }

    /// Notes a change.
    #[inline]
    pub fn changed(&self, container: Uuid, object: ObjectId, part: Part<'_>, sealed: Sealed) {
        let place = place_of(container, object);
        raise(&self.objects[place % PLACES], sealed);
        match part {
            Part::Key(key) => raise(&self.keys[place_below(place, key)], sealed),
            Part::Object => raise(&self.whole, sealed),
        }
    }

    /// The newest change that a read of this may see.
    #[inline]
    pub fn newest(&self, container: Uuid, object: ObjectId, part: Part<'_>) -> Sealed {
        let place = place_of(container, object);
        match part {
            Part::Key(key) => self.keys[place_below(place, key)].get().max(self.whole.get()),
            Part::Object => self.objects[place % PLACES].get(),
        }
    }
}

#[inline]
fn raise(place: &Cell<Sealed>, sealed: Sealed) {
    place.set(place.get().max(sealed));
}

#[inline]
fn place_of(container: Uuid, object: ObjectId) -> usize {
    let (high, middle, low) = object.to_parts();
    let (first, second) = container.as_u64_pair();
    let mixed = (high ^ middle.rotate_left(21) ^ low.rotate_left(42) ^ first ^ second.rotate_left(11))
        .wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 32) as usize
}

#[inline]
fn place_below(object: usize, key: &[u8]) -> usize {
    (object ^ daos_crc::crc32c(key) as usize) % PLACES
}

#[cfg(test)]
mod tests {
    use daos_types::{KeyOrder, ObjectClass};
    use daos_vos::{MediaKind, Pool, PoolOptions};
    use daos_xstream_sim::{Config, Simulation};

    use super::*;

    #[test]
    fn a_read_waits_for_its_key_and_a_list_for_its_object() {
        let sim = Simulation::new(1, Config::default());
        let node = sim.add_node(1);
        let run = sim.block_on(&node, |env| async move {
            let options = PoolOptions {
                uuid: Uuid::from_u128(1),
                media: MediaKind::Heap,
                heap_bytes: 8 << 20,
                log_bytes: 0,
                block_bytes: 0,
            };
            let pool = Pool::create(&env, "pool", options).await.expect("a pool");
            let sealed = pool.container_create(Uuid::from_u128(2)).expect("a container");
            assert!(sealed > Sealed::START);
            let object = |low| {
                ObjectId::new(
                    ObjectType::KeyValue,
                    KeyOrder::Hashed,
                    KeyOrder::Hashed,
                    ObjectClass(0),
                    (0, 0, low),
                )
            };
            let (container, settling) = (Uuid::from_u128(2), Settling::default());
            settling.changed(container, object(1), Part::Key(b"a"), sealed);
            assert_eq!(settling.newest(container, object(1), Part::Key(b"a")), sealed);
            assert_eq!(settling.newest(container, object(1), Part::Key(b"b")), Sealed::START);
            assert_eq!(settling.newest(container, object(1), Part::Object), sealed);
            assert_eq!(settling.newest(container, object(2), Part::Object), Sealed::START);
            settling.changed(container, object(2), Part::Object, sealed);
            assert_eq!(settling.newest(container, object(2), Part::Key(b"c")), sealed);
        });
        run.expect("ends");
    }
}
