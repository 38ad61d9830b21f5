//! What signals do to a mount.
//!
//! # Invariant
//!
//! * Only a third `SIGTERM` or `SIGINT` gives up buffered changes. Two are common: `timeout` signals its child, and then its group.

use std::{process, rc::Rc, thread, time::Duration};

use daos_xstream::{Clock, Env, timeout};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::{fuse, log::warn, process::orders::Orders, state::tree::Tree};

/// The signals that ask for the end of a mount.
pub const END_SIGNALS: [i32; 3] = [SIGTERM, SIGINT, SIGHUP];
/// The shortest time for which a mount that ends waits for the engines.
pub const FAREWELL: Duration = Duration::from_secs(10);

/// How urgently a mount is to end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    #[default]
    None,
    /// Unmount, and serve the open files without buffering. So the `SIGKILL` that ends a unit or a session loses nothing.
    Unmount,
    /// Store the buffers and exit, although files are open.
    Quit,
    /// Exit at once.
    Kill,
}

/// Counts the signals of one process. Keeper and server count separately, because a unit signals both.
#[derive(Default)]
pub struct SignalCount(u32);

impl SignalCount {
    /// `SIGHUP` only unmounts: a logout sends it before or after `SIGTERM`, and may send it twice.
    pub fn add(&mut self, signal: i32) -> Urgency {
        self.0 += u32::from(signal != SIGHUP);
        match self.0 {
            0 | 1 => Urgency::Unmount,
            2 => Urgency::Quit,
            _ => Urgency::Kill,
        }
    }
}

/// The server's task that acts on signals.
pub async fn obey_signals(tree: Rc<Tree>, orders: Rc<Orders>) {
    orders.urgency_reaches(Urgency::Unmount).await;
    tree.stop_buffering();
    orders.urgency_reaches(Urgency::Quit).await;
    if tree.settings.writes_back {
        let (name, session) = (tree.settings.name(), tree.session());
        warn(&format!("dfuse: {name}: storing buffered changes; a further signal gives them up"));
        match while_storing(&tree, session.top.fs.sync_all()).await {
            Some(Ok(())) => {}
            Some(Err(error)) => warn(&format!("dfuse: {name}: changes were lost: {error}")),
            None => warn(&format!("dfuse: {}", silence(&tree))),
        }
    }
    // This thread must go on answering the kernel.
    if thread::Builder::new().spawn(|| fuse::exit_between_invalidations(1)).is_err() {
        process::exit(1);
    }
}

/// Waits for `work` as long as the mount's buffers shrink. `None`: they have not for a whole timeout.
pub async fn while_storing<T>(tree: &Tree, work: impl Future<Output = T>) -> Option<T> {
    let (mut work, settings) = (Box::pin(work), &tree.settings);
    let patience = if settings.writes_back { settings.timeout.max(FAREWELL) } else { FAREWELL };
    let clock = tree.env.clock();
    loop {
        let before = tree.session().top.fs.backlog();
        match timeout(clock, clock.now() + patience, work.as_mut()).await {
            Ok(done) => return Some(done),
            Err(_) if tree.session().top.fs.backlog() < before => {}
            Err(_) => return None,
        }
    }
}

/// The message of a write-back mount that gives up its buffers.
pub fn silence(tree: &Tree) -> String {
    format!("{}: no engine answers; changes that were not synced may be lost", tree.settings.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hangup_never_counts() {
        let after = |signals: &[i32]| {
            let mut count = SignalCount::default();
            signals.iter().map(|signal| count.add(*signal)).max()
        };
        assert_eq!(after(&[SIGHUP]), Some(Urgency::Unmount));
        assert_eq!(after(&[SIGHUP, SIGTERM, SIGHUP]), Some(Urgency::Unmount));
        assert_eq!(after(&[SIGTERM, SIGHUP, SIGINT]), Some(Urgency::Quit));
        assert_eq!(after(&[SIGINT; 3]), Some(Urgency::Kill));
    }
}
