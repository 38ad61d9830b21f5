//! Pulses: empty commits that tell a drive from an image of it. Writes to clusters alone leave no trace in the file table.
//!
//! # Invariants
//!
//! * No write of data waits for a pulse, and idle drives get none.
//! * The witness names a position only when the drives have it durably twice: in the table, and in the commit mark.

use std::{rc::Rc, time::Duration};

use daos_xstream::{Clock, CoreId, Env, MediaError, timeout};

use crate::{
    Manager,
    canaries::NO_PULSE,
    ports::{ANSWER_MAX, Ports},
};

const PULSE_INTERVAL: Duration = Duration::from_secs(2);
/// How often the first xstream looks whether the others have stopped.
const LOOK_INTERVAL: Duration = Duration::from_millis(2);

impl<E: Env> Manager<E> {
    pub(crate) async fn keep_pulsing(self: Rc<Self>) {
        let clock = self.ports.env.clock();
        let mut has_failed = false;
        while !self.ports.env.has_defect(NO_PULSE) {
            clock.sleep_until(clock.now() + PULSE_INTERVAL).await;
            if self.set().take_change() || has_failed {
                let pulsed = self.pulse().await;
                if !std::mem::replace(&mut has_failed, pulsed.is_err()) {
                    complain(pulsed);
                }
            }
        }
    }

    /// For each xstream, once, when it writes no more. After the last of them, no earlier image of a drive passes for the drive.
    pub async fn close(env: &E) {
        let Some(ports) = env.locals().get::<Ports<E>>() else { return };
        ports.set.leave();
        if env.core() != CoreId(0) || env.locals().get::<Self>().is_none() {
            return;
        }
        let clock = env.clock();
        let last = async {
            while ports.set.is_used() {
                clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
            }
            Self::call(env, async |manager| manager.pulse().await).await
        };
        let late = |_| Err(MediaError::Failed("it takes too long".to_owned()));
        complain(timeout(clock, clock.now() + ANSWER_MAX, last).await.unwrap_or_else(late));
    }
}

fn complain(pulsed: Result<(), MediaError>) {
    if let Err(error) = pulsed {
        tracing::warn!(%error, "the drives' position is not noted, so a recent image could pass for a drive; check the drives and the engine's folder");
    }
}
