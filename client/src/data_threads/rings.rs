//! The two ends of a ring of work, each within a world.

use std::{cell::RefCell, future::poll_fn, num::NonZero, rc::Rc, task::Poll, time::Duration};

use daos_dsm::client::data_threads::Rings;
use daos_memory::ring::{Receiver, Sender};
use daos_xstream::{Class, Clock, CoreId, Env, Rng, Spawn, Work};

use crate::{ClientEnv, Tasks};

/// For tests: the most microseconds by which each piece of work is delayed.
const FAKED_DELAY: &str = "DAOS_FAKED_RING_DELAY";

/// The sending end. A task flushes what the ring has no room for.
pub(super) struct Outbox {
    tasks: Tasks,
    ring: Rc<RefCell<Option<Sender<Work<ClientEnv>>>>>,
}

impl Outbox {
    pub fn new(env: &ClientEnv, ring: Sender<Work<ClientEnv>>) -> Rc<Self> {
        Rc::new(Self { tasks: env.scheduler().clone(), ring: Rc::new(RefCell::new(Some(ring))) })
    }

    /// Lets the receiver end.
    pub fn close(&self) {
        self.ring.take();
    }
}

/// It leads to one thread, whichever is named.
impl Rings<ClientEnv> for Outbox {
    fn send(&self, _to: CoreId, work: Work<ClientEnv>) {
        if self.ring.borrow_mut().as_mut().is_some_and(|ring| ring.send(work)) {
            let ring = self.ring.clone();
            let flush = poll_fn(move |context| {
                ring.borrow_mut().as_mut().map_or(Poll::Ready(()), |ring| ring.poll_flush(context))
            });
            self.tasks.spawn(Class::Foreground, "flush a ring", flush);
        }
    }
}

/// Runs the work that arrives, until the ring is closed.
pub(super) async fn run_inbox(env: ClientEnv, mut ring: Receiver<Work<ClientEnv>>) {
    let delay_max = std::env::var(FAKED_DELAY).ok().and_then(|text| text.parse::<NonZero<u64>>().ok());
    while let Some(work) = poll_fn(|context| ring.poll_next(context)).await {
        if let Some(max) = delay_max {
            env.clock()
                .sleep_until(env.clock().now() + Duration::from_micros(env.rng().next_u64() % max))
                .await;
        }
        work(&env);
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "threads are what is tested")]
mod tests {
    use std::{
        sync::{Arc, Mutex},
        thread,
    };

    use daos_memory::ring::ring;

    use super::*;

    #[test]
    fn work_runs_in_order_although_the_ring_is_full() {
        let (env, (sender, receiver)) = (ClientEnv::without_network().unwrap(), ring(2));
        let (outbox, done) = (Outbox::new(&env, sender), Arc::new(Mutex::new(Vec::new())));
        for number in 0..1000 {
            let done = done.clone();
            outbox.send(CoreId(1), Box::new(move |_| done.lock().unwrap().push(number)));
        }
        let other = thread::spawn(move || {
            let env = ClientEnv::without_network().unwrap();
            env.block_on(run_inbox(env.clone(), receiver));
        });
        while done.lock().unwrap().len() < 1000 {
            env.progress();
            thread::yield_now();
        }
        outbox.close();
        other.join().unwrap();
        assert_eq!(*done.lock().unwrap(), Vec::from_iter(0..1000));
    }
}
