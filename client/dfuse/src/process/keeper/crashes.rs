//! The keeper's side of a [restart](crate::process::restart).
//!
//! # Invariants
//!
//! * The keeper holds the device meanwhile, so the kernel lets calls wait.
//! * No thread of the killed server reads a request any more when its successor starts.

use std::{
    collections::VecDeque,
    env,
    os::fd::AsFd,
    process::Child,
    thread,
    time::{Duration, Instant},
};

use rustix::process::Signal;

use super::{Keeper, Phase};
use crate::{log::warn, process::ending::Urgency};

/// So many crashes within that time end the mount.
const CRASHES_MAX: usize = 3;
const CRASHES_WITHIN: Duration = Duration::from_secs(60);
/// For tests: with this variable set, no number of crashes does.
const ENDLESS_RESTARTS: &str = "DFUSE_ENDLESS_RESTARTS";
/// The time for the threads of a dying server that are not stuck in the kernel.
const DYING: Duration = Duration::from_millis(50);

/// A successor that has no handles by then may be waiting for a file on its own mount.
const RESTART_MAX: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct Crashes {
    times: VecDeque<Instant>,
    /// Killed servers with a thread that waits in the kernel for an answer, which a successor gives.
    unreaped: Vec<Child>,
}

impl Crashes {
    /// Returns whether any is left.
    pub(super) fn reap(&mut self) -> bool {
        self.unreaped.retain_mut(|process| matches!(process.try_wait(), Ok(None)));
        !self.unreaped.is_empty()
    }
}

impl Keeper {
    /// Kills a successor that does not get on. The mount then ends.
    pub(super) fn end_late_restart(&mut self) {
        if self.watch.restart_ends.take_if(|end| *end <= Instant::now()).is_some() {
            warn("dfuse: the new server does not start; unmount it, and mount it again");
            self.watch.keepsakes.clear();
            self.server.signal(Signal::KILL);
        }
    }

    /// Starts a successor for a server that has gone, or `is_dying`. False: the mount ends.
    pub(super) fn restart(&mut self, is_dying: bool) -> bool {
        let (watch, times) = (&self.watch, &mut self.crashes.times);
        if watch.keepsakes.is_empty()
            || !matches!(watch.phase, Phase::Mounted)
            || watch.urgency != Urgency::None
        {
            return false;
        }
        times.retain(|time| time.elapsed() < CRASHES_WITHIN && env::var_os(ENDLESS_RESTARTS).is_none());
        times.push_back(Instant::now());
        if times.len() >= CRASHES_MAX {
            warn(&format!(
                "dfuse: the server has died {CRASHES_MAX} times within a minute; unmount it, and mount it again"
            ));
            return false;
        }
        if is_dying {
            thread::sleep(DYING);
        }
        warn(&format!(
            "dfuse: process {} of the mount has died; another one goes on",
            self.server.process.id()
        ));
        let descriptors = Vec::from_iter(watch.keepsakes.iter().chain(&self.kept).map(AsFd::as_fd));
        match self.program.restart(&self.place, &descriptors) {
            Ok(successor) => {
                self.watch.restart_ends = Some(Instant::now() + RESTART_MAX);
                self.crashes.unreaped.push(std::mem::replace(&mut self.server, successor).process)
            }
            Err(error) => {
                warn(&format!("dfuse: cannot start that process: {error}"));
                return false;
            }
        }
        true
    }
}
