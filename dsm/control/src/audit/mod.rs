//! The audit log: who has changed what, and who was denied. `docs/audit.md` is its manual.
//!
//! # Invariants
//!
//! * A change is in the log before it is made, so no crash hides its author. Only a log that fails or hangs is not waited for.
//! * A procedure counts as a change unless [`requests`] knows better.
//! * Each user adds bytes at a bounded rate, but for administrators who manage the system. No line gives way to a later one, and what is left out is counted in a line.
//! * A line holds only fields that [`requests`] picks one by one: no handle, no secret, no value, no text of a refusal.

use std::{cell::RefCell, collections::BTreeMap, mem, rc::Rc, time::Duration};

use daos_dsm::rpc::{module, pool};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Class, Clock, Credentials, Defect, Env, Spawn, rpc::Status};

use self::{
    budget::{Budget, Kind},
    record::{Caller, Outcome, is_denial},
};
use crate::pool_service::{Ask, PoolService};

mod budget;
mod record;
mod requests;

pub use record::Record;

/// A change is made although its line is not on media yet.
pub const UNAWAITED_AUDIT: Defect = Defect::Named("unawaited-audit");

/// How long a change waits for its line at most, and how often it looks.
const WRITE_WAIT_MAX: Duration = Duration::from_secs(1);
const LOOK_INTERVAL: Duration = Duration::from_micros(200);
/// How soon lines that were left out are counted in the log.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);

/// Where the lines of an engine go. No method blocks.
pub trait AuditLog {
    /// Adds a line, and returns its number. A line that is lost uses its number up.
    fn append(&self, record: &Record) -> u64;

    /// Whether this line is still on its way to media. False while the log fails or hangs.
    fn is_pending(&self, number: u64) -> bool;
}

/// The audit log, as one xstream writes to it.
pub struct Audit<E: Env> {
    env: E,
    log: Box<dyn AuditLog>,
    administrators: Vec<u32>,
    budgets: RefCell<BTreeMap<(Option<u32>, Kind), Budget>>,
    /// Requests beyond a budget that the log has not counted yet.
    excess: RefCell<BTreeMap<(Option<u32>, Kind), u64>>,
}

/// A request to the services, from its arrival to its answer.
pub(crate) struct Audited<E: Env> {
    audit: Rc<Audit<E>>,
    module: u8,
    name: Option<&'static str>,
    caller: Caller,
    /// The line for its end, if it is a change.
    change: Option<(Kind, Box<Record>)>,
}

impl<E: Env> Audit<E> {
    /// Gives an xstream its audit log, before its services start. Without one nothing is audited.
    pub fn offer(env: &E, log: Box<dyn AuditLog>, administrators: Vec<u32>) -> Rc<Self> {
        let (budgets, excess) = Default::default();
        let audit = Rc::new(Self { env: env.clone(), log, administrators, budgets, excess });
        env.locals().insert(audit.clone());
        audit
    }

    /// Adds a line about a request that another module has answered.
    pub fn note(self: &Rc<Self>, record: Record) {
        match record.outcome {
            Outcome::Denied => self.write_or_count(Kind::Denial, record),
            _ => _ = self.write(record),
        }
    }

    /// The services start.
    pub(crate) fn start(&self) {
        self.write(Record::new("audit_start", None));
    }

    /// The services have stopped in order.
    pub(crate) fn stop(&self) {
        self.count_excess();
        self.write(Record::new("audit_stop", None));
    }

    /// To be called on arrival: the credentials of a peer go with its connection.
    pub(crate) fn arrived(
        self: &Rc<Self>,
        (module, name): (u8, Option<&'static str>),
        credentials: Option<Credentials>,
    ) -> Audited<E> {
        Audited { audit: self.clone(), module, name, caller: Caller::of(credentials), change: None }
    }

    /// Returns the number and the length of the line.
    fn write(&self, mut record: Record) -> (u64, usize) {
        record.set_time(self.env.clock().wall());
        let number = self.log.append(&record);
        (number, record.line(number).len() + 1)
    }

    fn is_administrator(&self, uid: Option<u32>) -> bool {
        uid.is_some_and(|uid| self.administrators.contains(&uid))
    }

    fn with_budget<T>(&self, (uid, kind): (Option<u32>, Kind), work: impl FnOnce(&mut Budget) -> T) -> T {
        let new = || Budget::new(kind, self.is_administrator(uid));
        work(self.budgets.borrow_mut().entry((uid, kind)).or_insert_with(new))
    }

    /// Adds a line at the cost of its caller, and returns its number.
    fn write_charged(&self, kind: Kind, record: Record) -> u64 {
        let payer = record.caller.payer();
        let (number, bytes) = self.write(record);
        self.with_budget((payer, kind), |budget| budget.spend(bytes, self.env.clock().now()));
        number
    }

    fn write_or_count(self: &Rc<Self>, kind: Kind, record: Record) {
        if self.admits(kind, record.caller) {
            self.write_charged(kind, record);
        }
    }

    /// Whether the caller has some budget left. Otherwise the request is counted.
    fn admits(self: &Rc<Self>, kind: Kind, caller: Caller) -> bool {
        let (key, now) = ((caller.payer(), kind), self.env.clock().now());
        if !self.with_budget(key, |budget| budget.is_spent(now)) {
            return true;
        }
        if self.excess.borrow().is_empty() {
            let audit = self.clone();
            self.env.scheduler().spawn(Class::Service, "count audit lines", async move {
                audit.env.clock().sleep_until(now + COUNT_INTERVAL).await;
                audit.count_excess();
            });
        }
        *self.excess.borrow_mut().entry(key).or_default() += 1;
        false
    }

    fn count_excess(&self) {
        for ((uid, kind), count) in mem::take(&mut *self.excess.borrow_mut()) {
            let mut record = Record::new("audit_limit", None);
            record.caller.uid = uid;
            let key = match kind {
                Kind::Change => "delayed_requests",
                Kind::Routine => "omitted_changes",
                Kind::Denial => "omitted_denials",
            };
            record.detail(key, count);
            self.write(record);
        }
    }

    async fn until_written(&self, number: u64) {
        let clock = self.env.clock();
        let end = clock.now() + WRITE_WAIT_MAX;
        while self.log.is_pending(number) && clock.now() < end && !self.env.has_defect(UNAWAITED_AUDIT) {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
    }
}

impl<E: Env> Audited<E> {
    /// Logs a change. The request must be served right after this, with no suspension in between.
    pub async fn begin(&mut self, service: &PoolService<E>, ask: &Ask<E>) -> Result<(), Refusal> {
        let Some(kind) = requests::kind(self.module, ask) else { return Ok(()) };
        let mut begun = None;
        if kind == Kind::Change {
            let record = Record { outcome: Outcome::Begun, ..self.describe(service, ask) };
            // Mounts and gateways spend root's budget for other users. That must not keep root from revoking their keys.
            let is_exempt =
                self.module == module::MANAGEMENT && self.audit.is_administrator(record.caller.uid);
            if !is_exempt && !self.audit.admits(kind, record.caller) {
                let text =
                    "this user has made too many changes for the audit log; further ones are slowed down";
                return Err(Refusal::new(Status::TRY_AGAIN, text));
            }
            begun = Some(self.audit.write_charged(kind, record));
        }
        if let Some(number) = begun {
            self.audit.until_written(number).await;
        }
        if self.module == module::MANAGEMENT {
            ask.is_known
                .set(service.admission.system_outcome(ask.request()).is_ok_and(|outcome| outcome.is_some()));
        }
        // Labels may have changed during the wait, and the change may remove them.
        self.change = Some((kind, Box::new(Record { begun, ..self.describe(service, ask) })));
        Ok(())
    }

    /// Logs the end of a change, or a denial.
    pub fn end(mut self, service: &PoolService<E>, ask: &Ask<E>, result: &Result<Vec<u8>, Refusal>) {
        let is_denied = result.as_ref().is_err_and(|refusal| is_denial(refusal.status));
        let module = self.module;
        let is_first_try = || {
            matches!((module, ask.procedure), (module::POOL, pool::CONNECT | pool::CONNECT_DESCRIBED))
                && service.handles.is_first_try_of_reader(ask) == Ok(true)
        };
        let (kind, mut record) = match self.change.take() {
            Some((Kind::Routine, record)) if is_denied => (Kind::Denial, *record),
            Some((kind, record)) => (kind, *record),
            None if is_denied && !is_first_try() => (Kind::Denial, self.describe(service, ask)),
            None => return,
        };
        assert!(kind != Kind::Change || record.begun.is_some(), "a change is in the log before it is made");
        match result {
            Ok(reply) if requests::is_declined(self.module, ask, reply) => {
                record.outcome = Outcome::Unchanged
            }
            Ok(_) if ask.is_known.get() => record.outcome = Outcome::Repeated,
            Ok(_) => {}
            Err(refusal) => record.refuse(refusal.status),
        }
        match kind {
            Kind::Change => _ = self.audit.write_charged(kind, record),
            Kind::Routine | Kind::Denial => self.audit.write_or_count(kind, record),
        }
    }

    fn describe(&self, service: &PoolService<E>, ask: &Ask<E>) -> Record {
        requests::describe(service, (self.module, self.name), self.caller, ask)
    }
}
