//! Credits before a stop that takes data out of service.
//!
//! # Invariants
//!
//! * Only a mount with a credit has closed files that are not stored. So without credits a stop loses nothing.
//! * No credit is granted while a stop is asked for, and no holder is evicted for one: it can still store after the next start.

use std::time::Duration;

use daos_dsm_base::{quota_canaries::UNRECALLED_STOP, refusal::Refusal};
use daos_xstream::{Clock, Env, rpc::Status};

use super::Credits;

/// How long no credit is granted after the last question about a stop. The engines have ended by then.
const PAUSE: Duration = Duration::from_secs(10);
/// Mounts that one refusal names.
const MOUNTS_NAMED: usize = 4;

impl<E: Env> Credits<E> {
    /// Recalls all credits. Refuses with `IN_USE`, and names the mounts, until these have stored their changes.
    pub fn recall_for_stop(&self) -> Result<(), Refusal> {
        if self.env.has_defect(UNRECALLED_STOP) {
            return Ok(());
        }
        self.stop_ends.set(self.env.clock().now() + PAUSE);
        let (mut named, mut count) = (Vec::new(), 0);
        for pool in self.pools.served().values() {
            let (name, tables) = (pool.name(), &mut *pool.tables.borrow_mut());
            let held = tables.credits.ask_back();
            count += held.len();
            for credit in held.take(MOUNTS_NAMED - named.len()) {
                let label =
                    tables.containers.get(&credit.container).and_then(|state| state.record.label.as_ref());
                let container = label.map_or_else(|| credit.container.to_string(), ToString::to_string);
                named.push(format!("{name}/{container} of user {}", credit.uid));
            }
        }
        if count == 0 {
            return Ok(());
        }
        let more =
            if count > named.len() { format!(", and {} more", count - named.len()) } else { String::new() };
        let text =
            format!("mounts with write-back have not stored their changes yet: {}{more}", named.join(", "));
        Err(Refusal::new(Status::IN_USE, text))
    }

    /// Whether a stop was asked for a moment ago.
    pub(super) fn is_stopping(&self) -> bool {
        self.env.clock().now() < self.stop_ends.get()
    }

    /// Whether a stop waits for mounts. They need all vpools meanwhile.
    pub fn delay_a_stop(&self) -> bool {
        self.is_stopping()
            && self.pools.served().values().any(|pool| pool.tables.borrow().credits.total() > 0)
    }
}
