//! The routine questions of an engine's vpools go to the leader together, so that its messages do not grow with their number.
//!
//! ```text
//! each vpool ── a batch ──► the first xstream ── a batch without duplicates ──► the leader
//! ```
//!
//! # Invariant
//!
//! * A question shares an answer only with equal questions that were asked before it was sent. So no answer is older than its question.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::rpc::{
    control::page,
    target::{Advice, Question, Routine, Subject},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{
    Class, Clock, CoreId, Env, Spawn, join_all,
    rpc::Status,
    submit_to,
    sync::{Sender, oneshot},
};

use super::several::Links;
use crate::pool_service::PoolService;

/// How long the first question waits for others. The vpools of an engine begin their rounds at the same moment.
const GATHERED_FOR: Duration = Duration::from_millis(10);
/// Bytes of a batch, and of its answer. They fit into a message.
const BYTES_MAX: usize = 12 << 10;

/// The answer to one question of a batch.
type Outcome = Result<Advice, (i32, String)>;

/// The questions that have not been sent, and who waits for each. On the first xstream.
#[derive(Default)]
pub(super) struct Gathered(RefCell<BTreeMap<Routine, Vec<Sender<Outcome>>>>);

fn refused(Refusal { status, message }: Refusal) -> Outcome {
    Err((status.0, message))
}

/// The leader's answer to a batch.
pub(super) async fn answer<E: Env>(service: &PoolService<E>, routines: Vec<Routine>) -> Advice {
    let advise =
        async |routine: Routine| match (service.advise(routine.clone().into()).await, routine.subject) {
            (
                Ok(Advice::Aggregate(ranges)),
                Subject::History { after, .. } | Subject::Hollow { after, .. },
            ) => {
                let wanted = ranges.into_iter().filter(|range| range.high > after);
                Ok(Advice::Aggregate(wanted.take(Routine::RANGES_MAX).collect()))
            }
            (Ok(advice), _) => Ok(advice),
            (Err(refusal), _) => refused(service.leadership.confirmed(refusal).await),
        };
    // All at once, so that one round of Raft settles them.
    let outcomes = join_all(routines.into_iter().map(&advise)).await;
    Advice::Batch(page(outcomes, BYTES_MAX).0)
}

/// Asks a vpool's questions together with those of the engine's other vpools.
pub(super) async fn ask_together<E: Env>(env: &E, routines: Vec<Routine>) -> Result<Advice, Refusal> {
    let asked = submit_to(env, CoreId(0), move |env: &E| {
        let links = env.locals().get::<Links<E>>();
        async move { Ok(Advice::Batch(gather(&links.ok_or(Status::TRY_AGAIN)?, routines).await)) }
    });
    asked.await?
}

async fn gather<E: Env>(links: &Rc<Links<E>>, routines: Vec<Routine>) -> Vec<Outcome> {
    if links.gathered.0.borrow().is_empty() {
        let sending = links.clone();
        links.env().scheduler().spawn(Class::Service, "ask in batches", async move {
            let clock = sending.env().clock();
            clock.sleep_until(clock.now() + GATHERED_FOR).await;
            send(&sending, sending.gathered.0.take()).await;
        });
    }
    let add = |routine| {
        let (sender, outcome) = oneshot();
        links.gathered.0.borrow_mut().entry(routine).or_default().push(sender);
        outcome
    };
    let mut outcomes = Vec::new();
    for outcome in Vec::from_iter(routines.into_iter().map(add)) {
        outcomes.push(outcome.await.unwrap_or_else(|_| refused(Status::TRY_AGAIN.into())));
    }
    outcomes
}

async fn send<E: Env>(links: &Links<E>, mut waiting: BTreeMap<Routine, Vec<Sender<Outcome>>>) {
    let mut questions_max = usize::MAX;
    while !waiting.is_empty() {
        let (routines, _) = page(waiting.keys().take(questions_max).cloned(), BYTES_MAX);
        let outcomes = match links.ask(Question::Batch { routines, is_urgent: false }).await {
            Ok(Advice::Batch(outcomes)) if !outcomes.is_empty() => outcomes,
            Ok(_) => vec![refused(Status::INTERNAL.into()); waiting.len()],
            Err(refusal) => vec![refused(refusal); waiting.len()],
        };
        // The leader works on all questions, even on those whose answers do not fit.
        questions_max = 2 * outcomes.len();
        for outcome in outcomes {
            let Some((_, senders)) = waiting.pop_first() else { return };
            senders.into_iter().for_each(|sender| sender.send(outcome.clone()));
        }
    }
}
