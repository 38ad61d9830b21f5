//! What the rogue has seen, and how it draws values from that.

use std::cell::{Cell, RefCell};

use daos_dsp::layout;
use daos_dsr::class::S1;
use daos_types::{KEY_BYTES_MAX, KeyOrder, ObjectClass, ObjectId, ObjectType};
use daos_xstream::SplitMix64;
use uuid::Uuid;

use super::{ADMINISTRATOR, POOL, ROGUE, USERS};

/// Lengths at and beside the limits of names, lists and values.
const LENGTHS: [usize; 14] = [63, 64, 65, 127, 128, 255, 256, 257, 511, 512, 1024, 3072, 3073, 4096];

/// The container in which a pool has its metadata.
const METADATA: Uuid = Uuid::from_u128(0xda05 << 112 | 1);

/// The last things of one kind.
pub(super) struct Seen<T>(RefCell<Vec<T>>);

impl<T> Default for Seen<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T: Clone + PartialEq> Seen<T> {
    const KEPT: usize = 24;

    pub(super) fn add(&self, thing: T) {
        let mut things = self.0.borrow_mut();
        things.retain(|other| *other != thing);
        things.push(thing);
        if things.len() > Self::KEPT {
            things.remove(0);
        }
    }

    pub(super) fn take(&self) -> Vec<T> {
        self.0.take()
    }
}

/// An open container handle.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Opened {
    pub(super) handle: Uuid,
    pub(super) is_timed: bool,
}

/// It outlives the rogue's processes.
pub(super) struct Memory {
    dice: SplitMix64,
    pub(super) pool: Cell<Uuid>,
    /// The handle in the header of the request that is being made up.
    pub(super) named: Cell<Uuid>,
    /// The present epoch of timed containers, roughly.
    pub(super) now: Cell<u64>,
    /// What the lease service last called itself.
    pub(super) opening: Cell<u64>,
    pub(super) pool_handles: Seen<Uuid>,
    pub(super) handles: Seen<Opened>,
    pub(super) containers: Seen<Uuid>,
    /// Any others, such as closed handles.
    pub(super) uuids: Seen<Uuid>,
    pub(super) labels: Seen<String>,
    pub(super) numbers: Seen<u64>,
    pub(super) objects: Seen<ObjectId>,
    pub(super) keys: Seen<Vec<u8>>,
}

impl Memory {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            dice: SplitMix64::new(seed),
            pool: Cell::default(),
            named: Cell::default(),
            now: Cell::new(0),
            opening: Cell::new(0),
            pool_handles: Seen::default(),
            handles: Seen::default(),
            containers: Seen::default(),
            uuids: Seen::default(),
            labels: Seen::default(),
            numbers: Seen::default(),
            objects: Seen::default(),
            keys: Seen::default(),
        }
    }

    pub(super) fn random(&self) -> u64 {
        self.dice.next()
    }

    pub(super) fn below(&self, end: usize) -> usize {
        self.dice.below(end as u64) as usize
    }

    pub(super) fn one_in(&self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    pub(super) fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    pub(super) fn recall<T: Clone>(&self, seen: &Seen<T>) -> Option<T> {
        let things = seen.0.borrow();
        things.get(self.below(things.len())).cloned()
    }

    /// A number at which arithmetic overflows, or a limit begins.
    pub(super) fn boundary(&self) -> u64 {
        match self.below(8) {
            0 | 1 => u64::MAX - self.below(4) as u64,
            2 => self.now.get() * 1000,
            3 => self.random(),
            _ => {
                (1 << self.pick(&[7, 8, 12, 15, 16, 20, 24, 31, 32, 40, 48, 62, 63])) - self.below(3) as u64
                    + 1
            }
        }
    }

    /// A number for the field of this name. Narrower types take its low bits.
    pub(super) fn number(&self, field: &str) -> u64 {
        match (field, self.below(10)) {
            ("request", 0..9) => self.random(),
            ("session", 0..8) => 1,
            ("subjects", 0..8) => ROGUE.into(),
            ("epochs", 0..6) => self.pick(&[0, u64::MAX]),
            ("commits", 0..6) => self.below(4) as u64,
            ("opening", 0..8) => self.opening.get(),
            ("capabilities", _) => self.pick(&[0, 1, 1, 3, 3, 511, self.random() & 511]),
            ("uid" | "gid" | "principal", 0..7) => {
                self.pick(&[0, ADMINISTRATOR, ROGUE, USERS[0], USERS[1]]).into()
            }
            ("rd_fac" | "quota", 0..7) => 0,
            (_, 0..4) => self.below(5) as u64,
            (_, 4) => (self.now.get() + 500).saturating_sub(self.below(3000) as u64),
            (_, 5) => self.recall(&self.numbers).unwrap_or(0),
            (_, 6) => u64::MAX,
            _ => self.boundary(),
        }
    }

    pub(super) fn length(&self) -> usize {
        match self.below(12) {
            0 => 0,
            1 => self.pick(&LENGTHS),
            _ => 1 + self.below(3),
        }
    }

    pub(super) fn new_uuid(&self) -> Uuid {
        Uuid::from_u64_pair(self.random(), self.random())
    }

    /// A UUID for the field of this name: mostly one of the right kind.
    pub(super) fn uuid(&self, field: &str) -> Uuid {
        let handle = || self.recall(&self.handles).map(|opened| opened.handle);
        let seen = match (field, self.below(10)) {
            ("pool", 0..9) => Some(self.pool.get()),
            ("pool_handle", 0..9) => self.recall(&self.pool_handles),
            ("container", 0..9) => self.recall(&self.containers),
            ("commits", 0..9) => Some(self.named.get()),
            ("handle" | "handles" | "beside", 0..9) => handle(),
            ("uuid", 0..8) => None,
            _ => match self.below(8) {
                0 => Some(self.pick(&[Uuid::nil(), Uuid::max(), Uuid::from_u128(1), METADATA])),
                1 => Some(self.pool.get()),
                2 => self.recall(&self.pool_handles),
                3 => handle(),
                4 => self.recall(&self.containers),
                5 => self.recall(&self.uuids).map(|uuid| Uuid::from_u128(uuid.as_u128() ^ 1)),
                _ => self.recall(&self.uuids),
            },
        };
        seen.unwrap_or_else(|| self.new_uuid())
    }

    pub(super) fn text(&self, field: &str) -> String {
        match (field, self.below(10)) {
            ("pool", 0..9) => POOL.to_owned(),
            ("layout", 0..7) => "POSIX".to_owned(),
            ("container", 0..9) | (_, 0) => self.recall(&self.labels).unwrap_or_default(),
            (_, 1 | 2) => self.pick(&["x", "x", "\0", "\n", "/", "é"]).repeat(self.length()),
            _ => format!("r{}", self.below(12)),
        }
    }

    pub(super) fn key(&self) -> Vec<u8> {
        match self.below(40) {
            0 => vec![b'k'; KEY_BYTES_MAX - self.below(2)],
            1..5 => vec![self.pick(&[0, b'k', 0xff]); self.length()],
            5..13 => self.recall(&self.keys).unwrap_or_default(),
            13..17 => {
                self.pick(&[layout::ROOT_DKEY, layout::SUPERBLOCK_DKEY, layout::akey::ATTRIBUTES]).to_vec()
            }
            // As long as the keys of objects that order them as numbers.
            _ => (self.below(3) as u64).to_le_bytes().to_vec(),
        }
    }

    /// Mostly one of a few objects, so that requests meet.
    pub(super) fn object(&self) -> ObjectId {
        let kind = self.pick(&[ObjectType::KeyValue, ObjectType::Array, ObjectType::Document]);
        let usual = ObjectId::new(kind, KeyOrder::Lexical, KeyOrder::Lexical, S1, (0, 1, 1));
        match self.below(10) {
            0 | 1 => self.recall(&self.objects).unwrap_or(usual),
            2 => self.pick(&[layout::superblock_object(), layout::root_object(S1)]),
            // It refuses most keys.
            4 => ObjectId::new(kind, KeyOrder::Integer, KeyOrder::Integer, S1, (0, 1, 1)),
            3 => {
                let class = ObjectClass(self.number("class") as u16);
                let caller = (self.number("") as u32, self.number(""), self.number(""));
                let (high, middle, low) =
                    ObjectId::new(kind, KeyOrder::Hashed, KeyOrder::Hashed, class, caller).to_parts();
                // These bits hold the orders of keys, a threshold, and the span.
                let odd = self.random() & self.pick(&[0, 0x33 << 48, 0xfcff << 48]);
                ObjectId::from_parts(high | odd, middle, low).unwrap_or(usual)
            }
            _ => usual,
        }
    }

    /// Damages a body or a record. That gives unknown flags and variants, and lengths that do not add up.
    pub(super) fn garble(&self, bytes: &mut Vec<u8>) {
        let place = self.below(bytes.len());
        let (width, number) = match self.below(6) {
            0 => return bytes.truncate(place),
            1 => return bytes.resize(bytes.len() + self.length(), self.random() as u8),
            2 => (1, bytes.get(place).map_or(0, |byte| byte ^ 1 << self.below(8)).into()),
            _ => (self.pick(&[2, 4, 8, 8]), self.number("")),
        };
        for (byte, new) in bytes.iter_mut().skip(place / width * width).zip(&number.to_le_bytes()[..width]) {
            *byte = *new;
        }
    }
}
