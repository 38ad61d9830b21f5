//! What has ended not long ago: messages about it may still come.

use std::{
    cell::RefCell,
    collections::{BTreeSet, VecDeque},
};

use uuid::Uuid;

/// More than can be under way at one time.
const KNOWN_MAX: usize = 8192;

/// The last things that have ended, by name.
#[derive(Default)]
pub(super) struct Recent(RefCell<(BTreeSet<Uuid>, VecDeque<Uuid>)>);

impl Recent {
    /// Notes that something has ended. The oldest is forgotten when there are too many.
    pub fn note(&self, name: Uuid) {
        let (known, order) = &mut *self.0.borrow_mut();
        if known.insert(name) {
            order.push_back(name);
        }
        if order.len() > KNOWN_MAX
            && let Some(oldest) = order.pop_front()
        {
            known.remove(&oldest);
        }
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
        (0..=KNOWN_MAX).for_each(|number| recent.note(name(number)));
        recent.note(name(5));
        assert!(!recent.has(name(0)) && recent.has(name(1)) && recent.has(name(KNOWN_MAX)));
    }
}
