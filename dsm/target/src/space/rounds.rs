//! When a vpool looks at its containers, and how it asks the services about those that have changed.
//!
//! All vpools of an engine begin their rounds together and ask in batches. The engine then sends one message.

use std::time::Duration;

use daos_dsm::rpc::target::{Advice, Question, Routine};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, Time, rpc::Status};

use crate::{misunderstood, shared::Shared};

/// Questions of one vpool that are under way at a time.
pub(super) const BATCH_MAX: usize = 256;

impl<E: Env> Shared<E> {
    /// When the next round begins, at most `period` after `now`.
    pub(super) fn next_round(&self, now: Time, period: Duration) -> Time {
        match self.links.borrow().is_some() {
            true => Time((now.0 + 1).next_multiple_of(period.as_nanos() as u64)),
            false => now + period,
        }
    }

    /// The answer to each question, in their order.
    pub(super) async fn ask_all(
        &self,
        routines: &[Routine],
        is_urgent: bool,
    ) -> Result<Vec<Result<Advice, Refusal>>, Refusal> {
        let mut answers = Vec::with_capacity(routines.len());
        while answers.len() < routines.len() {
            let rest = &routines[answers.len()..];
            let outcomes = match self.ask(Question::Batch { routines: rest.to_vec(), is_urgent }).await? {
                Advice::Batch(outcomes) if !outcomes.is_empty() => outcomes,
                other => return Err(misunderstood(&other)),
            };
            let refusal = |(status, text)| Refusal::new(Status(status), text);
            answers.extend(outcomes.into_iter().map(|outcome| outcome.map_err(refusal)));
        }
        Ok(answers)
    }
}

/// Passes over the failure of one container that must not hold up a round: it was destroyed meanwhile, or is damaged.
pub(super) fn unless_gone<T>(result: Result<T, Refusal>) -> Result<Option<T>, Refusal> {
    match result {
        Err(refusal)
            if matches!(refusal.status, Status::NOT_FOUND | Status::BAD_CHECKSUM | Status::CORRUPT) =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}
