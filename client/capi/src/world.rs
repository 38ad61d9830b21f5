//! What is open, by number.
//!
//! # Invariants
//!
//! * What belongs to something else has a greater number, and that stays until it has gone.

use std::{any::Any, cell::RefCell, collections::BTreeMap, rc::Rc};

use daos::Client;
use daos_xstream::{Class, Env, Spawn};

use crate::{
    containers::Container,
    fault::{Fault, Style},
    files::Entry,
    library::new_number,
    mounts::Mount,
    pools::Pool,
};

pub struct World {
    pub client: Client,
    things: RefCell<BTreeMap<u64, Thing>>,
}

struct Thing {
    owner: u64,
    /// How many things have this one as owner.
    owned: usize,
    value: Rc<dyn Any>,
}

/// The owner of what belongs to nothing.
pub const NOBODY: u64 = 0;

impl World {
    pub fn new(client: Client) -> Self {
        Self { client, things: RefCell::default() }
    }

    /// Keeps something, and gives it a number. The owner may have been closed until now.
    pub fn keep<T: Any>(&self, owner: u64, value: T) -> Result<u64, Fault> {
        let mut things = self.things.borrow_mut();
        if owner != NOBODY {
            things.get_mut(&owner).ok_or(Fault::NO_HDL)?.owned += 1;
        }
        let number = new_number();
        things.insert(number, Thing { owner, owned: 0, value: Rc::new(value) });
        Ok(number)
    }

    /// What has this number.
    pub fn get<T: Any>(&self, number: u64) -> Result<Rc<T>, Fault> {
        let value = self.things.borrow().get(&number).map(|thing| thing.value.clone());
        value.and_then(|value| value.downcast().ok()).ok_or(Fault::NO_HDL)
    }

    /// The number of the thing that another one belongs to.
    pub fn owner_of(&self, number: u64) -> Result<u64, Fault> {
        self.things.borrow().get(&number).map(|thing| thing.owner).ok_or(Fault::NO_HDL)
    }

    /// Gives a number back.
    pub fn release<T: Any>(&self, number: u64) -> Result<Rc<T>, Fault> {
        let value = self.get::<T>(number)?;
        let mut things = self.things.borrow_mut();
        if things[&number].owned > 0 {
            return Err(Fault::BUSY);
        }
        if let Some(Thing { owner, .. }) = things.remove(&number)
            && let Some(owner) = things.get_mut(&owner)
        {
            owner.owned -= 1;
        }
        Ok(value)
    }

    /// Lets go of what belongs to a container, so that it can be closed. The numbers stay until the program releases them.
    pub async fn disown(&self, container: u64) -> Result<(), Fault> {
        let mut things = Vec::new();
        for (_, thing) in self.things.borrow_mut().range_mut(container..).rev() {
            if thing.owner == container {
                thing.owner = NOBODY;
                things.push(thing.value.clone());
            }
        }
        self.things.borrow_mut().entry(container).and_modify(|container| container.owned = 0);
        let mut result = Ok(());
        for thing in things {
            if let Some(entry) = thing.downcast_ref::<Entry>() {
                result = result.and(entry.close().await);
            } else if let Some(mount) = thing.downcast_ref::<Mount>() {
                result = result.and(mount.sync().await);
                mount.is_orphan.set(true);
            }
        }
        result
    }

    /// Has something done that nobody waits for.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.client.env().scheduler().spawn(Class::Foreground, "call", task);
    }

    pub async fn say_hello(&self) {
        let values: Vec<_> = self.things.borrow().values().map(|thing| thing.value.clone()).collect();
        for container in values.into_iter().filter_map(|value| value.downcast::<Container>().ok()) {
            if container.open.epochs().await.is_err() {
                // Who needs the engine next hears of trouble.
                return;
            }
        }
    }

    /// Closes all that the program has left open. Fails if something that it has written may be lost by that.
    pub async fn close(&self) -> Result<(), Fault> {
        let mut result = Ok(());
        loop {
            let last = self.things.borrow_mut().pop_last();
            let Some((_, Thing { value, .. })) = last else { return result };
            let closed = if let Some(entry) = value.downcast_ref::<Entry>() {
                entry.close().await
            } else if let Some(mount) = value.downcast_ref::<Mount>() {
                mount.sync().await
            } else if let Some(container) = value.downcast_ref::<Container>() {
                container.close().await
            } else if let Some(pool) = value.downcast_ref::<Pool>() {
                pool.close().await
            } else {
                Ok(())
            };
            let number = closed.map_or_else(|fault| fault.code(Style::Posix), |()| 0);
            if matches!(number, libc::ETIMEDOUT | libc::EHOSTUNREACH) {
                // The engine finds out by itself what it cannot be told.
                self.things.borrow_mut().clear();
            }
            result = result.and(closed);
        }
    }
}
