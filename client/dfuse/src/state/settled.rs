//! Up to which epoch nothing changes any more. Finding that out asks all vpools, and any user can make a mount do it.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos::{Container, DaosError, Epoch};
use daos_xstream::{Clock, Env, Time, sync::Semaphore};

/// From one question to the next.
const INTERVAL: Duration = Duration::from_secs(1);

pub struct Settled {
    newest: Cell<Epoch>,
    next_at: Cell<Time>,
    asking: Rc<Semaphore>,
    turns: RefCell<BTreeMap<u32, Rc<Semaphore>>>,
}

impl Default for Settled {
    fn default() -> Self {
        Self {
            newest: Cell::default(),
            next_at: Cell::default(),
            asking: Semaphore::new(1),
            turns: RefCell::default(),
        }
    }
}

impl Settled {
    /// What a user holds during another question that may go to all vpools. So each has one under way, and delays no other user.
    pub fn turn_of(&self, uid: u32) -> Rc<Semaphore> {
        let mut turns = self.turns.borrow_mut();
        turns.retain(|_, turn| Rc::strong_count(turn) > 1);
        turns.entry(uid).or_insert_with(|| Semaphore::new(1)).clone()
    }

    /// Returns once an epoch shows one moment. False: it is yet to come.
    pub async fn reach(&self, container: &Container, epoch: Epoch) -> Result<bool, DaosError> {
        /// The engines settle an epoch that is so far ahead: a time within the present tick lies above its epoch.
        const AHEAD_MS: u64 = 500;
        if epoch <= self.newest.get() {
            return Ok(true);
        }
        let (handle, clock) = (container.handle(), container.env().clock());
        let asked_at = clock.now();
        let _alone = self.asking.acquire().await;
        // Those who have waited for a turn share a question.
        if epoch > self.newest.get() && self.next_at.get() <= asked_at + INTERVAL {
            clock.sleep_until(self.next_at.get()).await;
            self.next_at.set(clock.now() + INTERVAL);
            let present = handle.settle(Epoch::MAX, false).await?;
            self.newest.update(|newest| newest.max(present));
        }
        if handle.is_timed() && (1..=AHEAD_MS).contains(&epoch.0.saturating_sub(self.newest.get().0)) {
            self.newest.set(handle.settle(epoch, false).await?);
        }
        Ok(epoch <= self.newest.get())
    }
}
