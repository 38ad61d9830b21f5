//! What has ended not long ago: messages about it may still come.

use std::{
    cell::RefCell,
    collections::{BTreeSet, VecDeque},
};

use uuid::Uuid;

/// More than can be under way at one time.
pub const KNOWN_MAX: usize = 8192;

/// The last things that have ended, by name.
#[derive(Default)]
pub struct Recent(RefCell<(BTreeSet<Uuid>, VecDeque<Uuid>)>);

impl Recent {
    /// Notes that something has ended. The oldest is forgotten when there are too many, and returned.
    pub fn note(&self, name: Uuid) -> Option<Uuid> {
        let (known, order) = &mut *self.0.borrow_mut();
        if known.insert(name) {
            order.push_back(name);
        }
        if order.len() <= KNOWN_MAX {
            return None;
        }
        let oldest = order.pop_front()?;
        known.remove(&oldest);
        Some(oldest)
    }

    /// Whether it has ended, as far as that is remembered.
    pub fn has(&self, name: Uuid) -> bool {
        self.0.borrow().0.contains(&name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_is_forgotten_first() {
        let recent = Recent::default();
        let name = |number: usize| Uuid::from_u128(number as u128);
        let forgotten: Vec<_> = (0..=KNOWN_MAX).filter_map(|number| recent.note(name(number))).collect();
        assert_eq!((forgotten, recent.note(name(5))), (vec![name(0)], None));
        assert!(!recent.has(name(0)) && recent.has(name(1)) && recent.has(name(KNOWN_MAX)));
    }
}
