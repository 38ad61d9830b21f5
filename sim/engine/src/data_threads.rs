//! A simulated client with data threads: its node's further cores, and their mailboxes as rings.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    time::Duration,
};

use daos_dsm::client::{
    Caller,
    data_threads::{Rings, serve_as_data_thread},
};
use daos_xstream::{
    Class, Clock, CoreId, Env, Mailbox, Spawn, Work,
    rpc::{Endpoint, EndpointConfig},
    sync::Notify,
};
use daos_xstream_sim::{Node, SimEnv};

/// The rings from one core.
#[derive(Default)]
pub struct SimRings {
    queue: RefCell<VecDeque<(CoreId, Work<SimEnv>)>>,
    queued: Notify,
    /// The next piece of work waits for so long, and all others behind it.
    pub delay: Cell<Duration>,
    /// Pieces of work so far.
    pub sent: Cell<u64>,
}

impl Rings<SimEnv> for SimRings {
    fn send(&self, to: CoreId, work: Work<SimEnv>) {
        self.sent.update(|sent| sent + 1);
        self.queue.borrow_mut().push_back((to, work));
        self.queued.notify_one();
    }
}

impl SimRings {
    fn of(env: &SimEnv) -> Rc<Self> {
        let rings = Rc::<Self>::default();
        env.scheduler().spawn(Class::Foreground, "rings", rings.clone().pass_on(env.clone()));
        rings
    }

    async fn pass_on(self: Rc<Self>, env: SimEnv) {
        loop {
            let next = self.queue.borrow_mut().pop_front();
            match next {
                None => self.queued.notified().await,
                Some((to, work)) => {
                    env.clock().sleep_until(env.clock().now() + self.delay.take()).await;
                    env.mailbox().send(to, work).await.expect("the cores of a node die together");
                }
            }
        }
    }
}

/// Makes all other cores of `node` the data threads of a caller on core 0. Returns the main thread's rings.
pub fn start(node: &Node, caller: &Caller<SimEnv>) -> Rc<SimRings> {
    let (threads, rings) = (caller.env().mailbox().cores() - 1, SimRings::of(caller.env()));
    for env in (1..=threads).map(|core| node.env(core)) {
        serve_as_data_thread(Endpoint::new(&env, EndpointConfig::default()), SimRings::of(&env));
    }
    caller.use_data_threads(rings.clone(), Box::new(move |_| threads));
    rings
}
