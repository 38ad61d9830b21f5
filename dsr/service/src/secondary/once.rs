//! Changes that are carried out once.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use daos_xstream::{MediaError, sync::Notify};

/// What a change says, if it was made.
type Outcome = Result<bool, MediaError>;

/// What is known of the changes of a session.
#[derive(Default)]
pub struct Once {
    /// The sender has the answers to all changes before this one.
    oldest: Cell<u64>,
    /// `None` while a change is carried out.
    known: RefCell<BTreeMap<u64, Option<Outcome>>>,
    ended: Notify,
}

impl Once {
    /// Carries out a change by `work`, unless that was done before. Then it returns what came of it.
    pub async fn carry_out(&self, number: u64, oldest: u64, work: impl AsyncFnOnce() -> Outcome) -> Outcome {
        if oldest > self.oldest.get() {
            self.oldest.set(oldest);
            self.known.borrow_mut().retain(|number, outcome| *number >= oldest || outcome.is_none());
        }
        loop {
            let known = self.known.borrow().get(&number).cloned();
            match known {
                Some(Some(outcome)) => return outcome,
                Some(None) => self.ended.notified().await,
                None => break,
            }
        }
        if number < self.oldest.get() {
            // Its answer has arrived long ago.
            return Ok(false);
        }
        self.known.borrow_mut().insert(number, None);
        let outcome = work().await;
        let before = self.known.borrow_mut().insert(number, Some(outcome.clone()));
        debug_assert!(
            matches!(before, Some(None)),
            "change {number} was forgotten or repeated while under way"
        );
        self.ended.notify_all();
        outcome
    }

    /// Whether a numbered change has come.
    pub fn has_begun(&self) -> bool {
        self.oldest.get() > 0
    }

    /// Returns once nothing is being carried out.
    pub async fn idle(&self) {
        while self.known.borrow().values().any(Option::is_none) {
            self.ended.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{rc::Rc, time::Duration};

    use daos_xstream::{Class, Clock, Env, Spawn};
    use daos_xstream_sim::{Config, Simulation};

    use super::*;

    #[test]
    fn what_comes_late_covers_nothing_newer() {
        let sim = Simulation::new(1, Config::default());
        let node = sim.add_node(1);
        let ended = sim.block_on(&node, async |env| {
            let (once, written) = (Rc::new(Once::default()), Rc::new(Cell::new(' ')));
            let write = async |number, oldest, what| {
                once.carry_out(number, oldest, async || {
                    written.set(what);
                    Ok(true)
                })
                .await
            };
            assert_eq!((write(1, 1, 'a').await, written.get()), (Ok(true), 'a'));
            // The answer to the first one was not there yet, so it may come again.
            assert_eq!((write(2, 1, 'b').await, written.get()), (Ok(true), 'b'));
            assert_eq!((write(1, 1, 'a').await, written.get()), (Ok(true), 'b'));
            assert_eq!((write(3, 3, 'c').await, written.get()), (Ok(true), 'c'));
            assert_eq!((write(2, 1, 'b').await, written.get()), (Ok(false), 'c'), "it was answered long ago");
            // One that is being carried out is waited for.
            let (slow, clock) = (once.clone(), env.clone());
            env.scheduler().spawn(Class::Service, "slow", async move {
                let late = async || {
                    clock.clock().sleep_until(clock.clock().now() + Duration::from_secs(1)).await;
                    Err(MediaError::Failed("worn out".to_owned()))
                };
                let _ = slow.carry_out(4, 4, late).await;
            });
            env.clock().sleep_until(env.clock().now() + Duration::from_millis(1)).await;
            assert!(write(4, 4, 'd').await.is_err() && written.get() == 'c');
            once.idle().await;
        });
        ended.expect("it ends");
    }
}
