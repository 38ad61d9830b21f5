//! A sender goes through each transition of `testdata/link-states.txt`, and its writes do what the state says.

use std::pin::Pin;

use LinkState::*;
use daos_dsr_service::ResyncError;

use super::{
    absences::{Three, path},
    *,
};

const STATES: [LinkState; 8] = [
    Idle,
    Connecting,
    Resyncing,
    Reconciling,
    InSync,
    Lost { was_in_sync: false },
    Lost { was_in_sync: true },
    Fenced,
];
const PRIMARY: usize = 1;
const SECONDARY: usize = 2;

type Resync = Pin<Box<dyn Future<Output = Result<(), ResyncError>>>>;
/// The result of a task, once it has ended.
type Outcome<T> = Rc<Cell<Option<T>>>;

/// The link to the secondary, in a term that has just begun on another replica.
struct Link {
    three: Three,
    sender: Sender<SimEnv>,
    /// A resync that was dropped before its task had started.
    stale: Cell<Option<Resync>>,
}

impl Link {
    /// If the replicas `differ`, the last term has ended with dirty regions.
    fn idle(differ: bool) -> Self {
        let mut three = Three::new(1, None).in_sync();
        if differ {
            three.write((0..40).map(|slice| slice * PIECE_BYTES / 4).collect());
        }
        three.next_term(PRIMARY);
        let sender = three.senders[SECONDARY].clone();
        let link = Self { three, sender, stale: Cell::new(None) };
        link.stale.set(Some(link.resync(0)));
        link.sender.drop_secondary();
        link
    }

    fn new(state: LinkState) -> Self {
        let link = Self::idle(state != InSync);
        match state {
            Idle => {}
            Connecting => drop(link.resync(SECONDARY)),
            Resyncing | Lost { was_in_sync: false } => {
                // Each slice that was written takes a second.
                link.sender.set_rate(Some(1));
                link.spawn(link.resync(SECONDARY));
                link.three.run(500);
            }
            Reconciling | InSync | Lost { was_in_sync: true } => link.resume(),
            Fenced => link.sender.fence(),
        }
        if matches!(state, Lost { .. }) {
            assert_eq!(link.lose_secondary().take(), None);
        }
        assert_eq!(link.sender.state(), state);
        link
    }

    fn spawn<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> Outcome<T> {
        let outcome = Outcome::default();
        let (task, ended) = (Cell::new(Some(task)), outcome.clone());
        self.three.nodes[PRIMARY].start(|_| {
            let (task, ended) = (task.take().expect("the node has one core"), ended.clone());
            async move { ended.set(Some(task.await)) }
        });
        outcome
    }

    fn resync(&self, to: usize) -> Resync {
        Box::pin(self.sender.resync(destination(&self.three.nodes[to]), self.three.next_number(), false))
    }

    fn resume(&self) {
        let (sender, number) = (self.sender.clone(), self.three.next_number());
        let secondary = destination(&self.three.nodes[SECONDARY]);
        self.spawn(async move {
            let resumable = sender.differences(secondary.clone(), number, false).await;
            sender.resume(secondary, number, resumable.expect("it was in sync"));
        });
        self.three.run(500);
    }

    /// Writes a block, and waits for as long as a session may take to give up. The outcome says whether it was acknowledged.
    fn write(&self) -> Outcome<bool> {
        let outcome = Outcome::default();
        self.three.nodes[PRIMARY].start(|env| {
            let outcome = outcome.clone();
            async move {
                let file = env.media().open(&path(), OpenOptions::default()).await.expect("a file");
                let (_, written) = file.write(0, IoBuffer::copy_of(&[0xab; 4096]), Durability::Durable).await;
                outcome.set(Some(written.is_ok()));
            }
        });
        self.three.run(12_000);
        outcome
    }

    /// Returns the write that has met the loss.
    fn lose_secondary(&self) -> Outcome<bool> {
        self.three.nodes[SECONDARY].kill(Loss::Power);
        self.write()
    }

    fn secondary_has_the_write(&self) -> bool {
        let block = |node: usize| self.three.nodes[node].disk().bytes(&path(), 0..4096);
        block(PRIMARY) == block(SECONDARY)
    }
}

#[test]
fn a_write_does_what_the_state_says() {
    for state in STATES {
        let link = Link::new(state);
        let expected = if matches!(state, Lost { .. }) { None } else { Some(state != Fenced) };
        assert_eq!(link.write().take(), expected, "{state:?}");
        if expected == Some(true) {
            assert_eq!(link.secondary_has_the_write(), state.has_session(), "{state:?}");
        }
    }
}

#[test]
fn a_dropped_link_is_idle_and_can_resync() {
    for state in STATES.into_iter().filter(|state| *state != Fenced) {
        let link = Link::new(state);
        link.sender.drop_secondary();
        assert_eq!((link.sender.state(), link.write().take()), (Idle, Some(true)), "{state:?}");
        assert!(!link.secondary_has_the_write(), "{state:?}");
        if !matches!(state, Lost { .. }) {
            link.sender.set_rate(None);
            link.spawn(link.resync(SECONDARY));
            let is_in_sync = || link.sender.state() == InSync;
            link.three.sim.run_until(Duration::from_secs(99), is_in_sync).expect("it ends");
            assert!(link.secondary_has_the_write(), "{state:?}");
        }
    }
}

#[test]
fn the_fence_is_final() {
    for state in STATES {
        let link = Link::new(state);
        link.sender.fence();
        link.sender.drop_secondary();
        let resync = link.spawn(link.resync(0));
        assert_eq!((link.write().take(), link.sender.state()), (Some(false), Fenced), "{state:?}");
        assert!(matches!(resync.take(), Some(Err(ResyncError::Lost))), "{state:?}");
    }
}

#[test]
fn a_stale_greeting_changes_nothing() {
    for state in STATES {
        let link = Link::new(state);
        let stale = link.spawn(link.stale.take().expect("it has not started"));
        link.three.run(500);
        assert!(matches!(stale.take(), Some(Err(ResyncError::Lost))), "{state:?}");
        assert_eq!(link.sender.state(), state);
    }
}

#[test]
fn a_write_waits_for_a_lost_secondary_until_that_is_dropped_or_the_term_ends() {
    for state in [Resyncing, Reconciling, InSync] {
        for is_dropped in [true, false] {
            let link = Link::new(state);
            let write = link.lose_secondary();
            assert_eq!((link.sender.state(), write.take()), (Lost { was_in_sync: state != Resyncing }, None));
            if is_dropped {
                link.sender.drop_secondary()
            } else {
                link.sender.fence()
            }
            link.three.run(500);
            assert_eq!(write.take(), Some(is_dropped), "{state:?}");
        }
    }
}

#[test]
fn a_reconciliation_ends_by_itself() {
    let link = Link::new(Reconciling);
    link.three.sim.run_until(Duration::from_secs(99), || link.sender.state() == InSync).expect("it ends");
    assert!(link.secondary_has_the_write());
}
