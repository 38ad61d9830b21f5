//! The keeper's side of a handover.
//!
//! ```text
//! Preparing ──Ready──► Pausing ──Image──► Restoring ──Restored──► Starting ──Serving──► Claiming ──Claimed──► the old server is killed
//!     └───────────────────┴───────────────────┴──────────────────────┴──► the successor is killed, and the old server resumes
//! ```
//!
//! # Invariants
//!
//! * At most one server takes requests. The old one resumes only if the successor has ended without saying `Serving`.
//! * The old server stays connected until the successor has claimed the handles. Otherwise the engines would begin to evict them.

use std::{
    os::fd::{AsFd, OwnedFd},
    time::{Duration, Instant},
};

use super::{
    Event, Keeper,
    link::{Heard, Order, Outcome, Report},
    program::Server,
};
use crate::fuse::mounting;

/// How long each step may take. The old server has its own, shorter limits for the pause, and names the limit for its image.
const PREPARING_MAX: Duration = Duration::from_secs(8);
const PAUSING_MAX: Duration = Duration::from_secs(90);
const STARTING_MAX: Duration = Duration::from_secs(5);
const CLAIMING_MAX: Duration = Duration::from_secs(5);

/// A mount that has paused.
struct Paused {
    descriptors: Vec<OwnedFd>,
    since: Instant,
    patience: Duration,
}

impl Keeper {
    /// Replaces the server by a new process of the program. After an error the old one goes on.
    pub(super) fn replace_server(&mut self) -> Result<Outcome, String> {
        let path = self.program.path.display().to_string();
        // A server that runs from its own mount would wait for itself at a page fault.
        if mounting::device_at(&self.program.path).is_ok_and(|device| device == self.watch.device) {
            return Err(format!("{path} lies on this mount; put the program on another file system"));
        }
        let kept = Vec::from_iter(self.kept.iter().map(AsFd::as_fd));
        let mut successor = self
            .program
            .start(&Order::Prepare, &kept)
            .map_err(|error| format!("cannot run {path}: {error}"))?;
        let (release, paused) = self.hand_to(&mut successor).inspect_err(|_| {
            successor.kill();
            // A server that has not paused ignores it.
            let _ = self.server.link.send(&Order::Resume, &[]);
        })?;
        // If the engines have gone just now, they hear of the successor as soon as of the old server's end.
        let claimed = self.watch.wait(&successor, None, Some(Instant::now() + CLAIMING_MAX));
        // It may have got a signal.
        self.watch.wait(&self.server, None, Some(Instant::now()));
        std::mem::replace(&mut self.server, successor).kill();
        if matches!(claimed, Event::Gone) {
            return Err("the new process has died just after the handover".to_owned());
        }
        let from = std::mem::replace(&mut self.release, release.clone());
        Ok(Outcome::Upgraded {
            from,
            to: release,
            program: path,
            pid: self.server.process.id(),
            paused_ms: paused.as_millis() as u64,
        })
    }

    /// Returns once the successor serves: with its release, and the time for which calls have waited.
    fn hand_to(&mut self, successor: &mut Server) -> Result<(String, Duration), String> {
        let Report::Ready { release, versions } = self.hear(successor, PREPARING_MAX, "was ready")? else {
            return Err(self.confusion());
        };
        let Paused { descriptors, since, patience } = self.pause(versions)?;
        // A successor that has gone is noticed by the wait.
        let _ = successor.link.send(&Order::Restore, &Vec::from_iter(descriptors.iter().map(AsFd::as_fd)));
        drop(descriptors);
        let Report::Restored = self.hear(successor, patience, "had read the state of the mount")? else {
            return Err(self.confusion());
        };
        let _ = successor.link.send(&Order::Go, &[]);
        let reason = match self.hear(successor, STARTING_MAX, "served") {
            Ok(Report::Serving) => {
                self.watch.keepsakes.clear();
                return Ok((release, since.elapsed()));
            }
            Ok(_) => self.confusion(),
            Err(reason) => reason,
        };
        // It may begin at any moment. After its end, all that it has said can be read.
        successor.kill();
        let _ = rustix::net::shutdown(&successor.link, rustix::net::Shutdown::Read);
        loop {
            match successor.link.receive() {
                Ok(Heard::End) => return Err(reason),
                Ok(Heard::Message(Report::Serving, _)) | Err(_) => break,
                Ok(_) => {}
            }
        }
        self.watch.keepsakes.clear();
        self.server.kill();
        Err(format!("{reason}, but had just begun; the mount has ended: unmount it, and mount it again"))
    }

    fn pause(&mut self, versions: Vec<u32>) -> Result<Paused, String> {
        self.attempts += 1;
        let (own, deadline) = (self.attempts, Instant::now() + PAUSING_MAX);
        let _ = self.server.link.send(&Order::Pause { attempt: own, versions }, &[]);
        loop {
            match self.watch.wait(&self.server, None, Some(deadline)) {
                Event::Said(Report::Image { attempt, paused_ms, patience_ms }, descriptors)
                    if attempt == own =>
                {
                    let (now, patience) = (Instant::now(), Duration::from_millis(patience_ms));
                    let since = now.checked_sub(Duration::from_millis(paused_ms)).unwrap_or(now);
                    return Ok(Paused { descriptors, since, patience });
                }
                Event::Said(Report::NotPaused { attempt, reason }, _) if attempt == own => {
                    return Err(reason);
                }
                Event::Said(..) | Event::Caller => {}
                Event::Gone => return Err("the process of the mount has ended".to_owned()),
                Event::Late => {
                    return Err(format!("process {} of the mount does not answer", self.server.process.id()));
                }
            }
        }
    }

    /// The successor's next word, or why it has failed before it `has_done` its step.
    fn hear(&mut self, successor: &mut Server, time: Duration, has_done: &str) -> Result<Report, String> {
        let path = self.program.path.display();
        match self.watch.wait(successor, None, Some(Instant::now() + time)) {
            Event::Said(Report::Failed { reason }, _) => Err(reason),
            Event::Said(report, _) => Ok(report),
            Event::Gone => {
                successor.kill();
                Err(match successor.process.wait() {
                    // The code for a wrong command line.
                    Ok(status) if status.code() == Some(2) => {
                        format!("{path} cannot take a mount over; that needs release 0.4.0 or later")
                    }
                    Ok(status) => format!("{path} ended before it {has_done} ({status})"),
                    Err(error) => format!("{path} ended before it {has_done} ({error})"),
                })
            }
            Event::Late | Event::Caller => Err(format!(
                "{} s passed before {path} {has_done}; dmg system check says whether the engines answer",
                time.as_secs()
            )),
        }
    }

    fn confusion(&self) -> String {
        format!("{} does not keep to the steps of a handover", self.program.path.display())
    }
}
