//! Places for requests that wait: the same number for each user.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::{Rc, Weak},
};

use daos_xstream::sync::Semaphore;

/// A user has an entry while a request holds or awaits a place.
#[derive(Default)]
pub struct UserPlaces(RefCell<BTreeMap<u32, Weak<Semaphore>>>);

impl UserPlaces {
    /// The `count` places of a user.
    pub fn of(&self, uid: u32, count: usize) -> Rc<Semaphore> {
        let mut users = self.0.borrow_mut();
        users.get(&uid).and_then(Weak::upgrade).unwrap_or_else(|| {
            let places = Semaphore::new(count);
            users.retain(|_, other| other.strong_count() > 0);
            users.insert(uid, Rc::downgrade(&places));
            places
        })
    }
}
