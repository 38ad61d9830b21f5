//! Values that are fetched again after [`CACHED_FOR`], by one task at a time. Errors are not kept.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use daos::{ClientClock, s3::CACHED_FOR};
use daos_xstream::{Clock, Time, sync::Semaphore};

use crate::errors::Result;

struct Slot<T> {
    fetching: Rc<Semaphore>,
    /// With the time at which its fetch began.
    value: RefCell<Option<(Time, Rc<T>)>>,
}

pub struct Cache<T>(RefCell<BTreeMap<String, Rc<Slot<T>>>>);

impl<T> Cache<T> {
    pub fn new() -> Self {
        Self(RefCell::default())
    }

    /// The value, if it holds for a question of that time.
    pub fn fresh(&self, asked: Time, name: &str) -> Option<Rc<T>> {
        let (fetched, value) = self.0.borrow().get(name)?.value.borrow().clone()?;
        (asked < fetched + CACHED_FOR).then_some(value)
    }

    /// `fetch` gets the outdated value.
    pub async fn get(
        &self,
        clock: &ClientClock,
        name: &str,
        fetch: impl AsyncFnOnce(Option<Rc<T>>) -> Result<T>,
    ) -> Result<Rc<T>> {
        let asked = clock.now();
        if let Some(value) = self.fresh(asked, name) {
            return Ok(value);
        }
        let empty = || Rc::new(Slot { fetching: Semaphore::new(1), value: RefCell::default() });
        let slot = self.0.borrow_mut().entry(name.to_owned()).or_insert_with(empty).clone();
        let _alone = slot.fetching.acquire().await;
        if let Some(value) = self.fresh(asked, name) {
            return Ok(value);
        }
        // Otherwise each request in the queue would wait for the engines on its own.
        if clock.now().since(asked) > crate::gateway::ENGINE_TIMEOUT / 2 {
            return Err(crate::errors::error!(ServiceUnavailable, "the engines do not answer"));
        }
        let (begun, outdated) = (clock.now(), slot.value.borrow().clone());
        let value = Rc::new(Box::pin(fetch(outdated.map(|(_, value)| value))).await?);
        slot.value.replace(Some((begun, value.clone())));
        Ok(value)
    }

    /// `keeps` gets each value with the time of its fetch.
    pub fn retain(&self, keeps: impl Fn(Time, &Rc<T>) -> bool) {
        let is_kept = |slot: &Slot<T>| {
            slot.value.borrow().as_ref().is_some_and(|(fetched, value)| keeps(*fetched, value))
        };
        self.0.borrow_mut().retain(|_, slot| Rc::strong_count(slot) > 1 || is_kept(slot));
    }
}
