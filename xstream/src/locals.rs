//! State that a module keeps once per xstream, found by its type.

use std::{
    any::{Any, TypeId},
    cell::RefCell,
    collections::BTreeMap,
    rc::Rc,
};

/// The per-xstream state of all modules.
///
/// Work that arrives from another core ([`crate::Mailbox`]) carries no pointers; this is where it finds what it is to
/// work on. Not for hot paths: a module that is asked often keeps its own `Rc`.
#[derive(Clone, Default)]
pub struct Locals(Rc<RefCell<BTreeMap<TypeId, Entry>>>, Rc<RefCell<Vec<Farewell>>>);

struct Entry {
    /// How many other types were there when this one was first stored.
    position: usize,
    value: Rc<dyn Any>,
}

type Farewell = Box<dyn FnOnce()>;

impl Locals {
    /// Stores `value`, in place of an earlier one of its type.
    pub fn insert<T: 'static>(&self, value: Rc<T>) {
        let mut entries = self.0.borrow_mut();
        let position = entries.get(&TypeId::of::<T>()).map_or(entries.len(), |entry| entry.position);
        entries.insert(TypeId::of::<T>(), Entry { position, value });
    }

    /// The value of type `T`, if this xstream has one.
    pub fn get<T: 'static>(&self) -> Option<Rc<T>> {
        self.0.borrow().get(&TypeId::of::<T>())?.value.clone().downcast().ok()
    }

    /// Has `work` done before all of them are [dropped](Self::clear): for what others would keep alive.
    pub fn at_end(&self, work: impl FnOnce() + 'static) {
        self.1.borrow_mut().push(Box::new(work));
    }

    /// Drops all of them: the end of an xstream, for worlds that end before their process does.
    ///
    /// They are dropped in the order of insertion. The order of type IDs would differ between builds, and with it a seed's run.
    pub fn clear(&self) {
        let farewells = std::mem::take(&mut *self.1.borrow_mut());
        farewells.into_iter().for_each(|farewell| farewell());
        let mut entries: Vec<Entry> = std::mem::take(&mut *self.0.borrow_mut()).into_values().collect();
        entries.sort_unstable_by_key(|entry| entry.position);
        drop(entries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Numbered<const N: u8>(Rc<RefCell<Vec<u8>>>);

    impl<const N: u8> Drop for Numbered<N> {
        fn drop(&mut self) {
            self.0.borrow_mut().push(N);
        }
    }

    #[test]
    fn values_are_dropped_in_the_order_of_insertion() {
        let (locals, dropped) = (Locals::default(), Rc::new(RefCell::new(Vec::new())));
        macro_rules! insert {
            ($($n:literal)*) => { $(locals.insert(Rc::new(Numbered::<$n>(dropped.clone())));)* };
        }
        insert!(3 1 4 0 5 9 2 6);
        locals.clear();
        assert_eq!(*dropped.borrow(), [3, 1, 4, 0, 5, 9, 2, 6]);
    }
}
