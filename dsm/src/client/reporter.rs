//! A client that works for others tells a target for whom and for which files, and hears who of them is blocked.
//!
//! # Invariants
//!
//! * One target has the client's report, and the leader is not asked.
//! * Reports are at most a hundredth of a busy client's requests. An idle client sends none, unless it knows of a block.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_xstream::{Clock, Env, Time};

use super::ObjectIo;
use crate::{
    rpc::{
        clients::{CallerName, Claim, ClaimedPath, Selector},
        control::{encode, page},
        top::{Rates, Report},
    },
    sketch::Sketch,
};

/// So much work is reported at the next [tick](Reporter::TICK).
const URGENT_WORK: u64 = 100;

/// A report that was sent.
#[derive(Clone, Copy)]
struct Sent {
    at: Time,
    /// The target that has it; `None` after a failure.
    ordinal: Option<u32>,
    was_urgent: bool,
}

/// Counts the work of callers, and of files with keys of the type `F`.
pub struct Reporter<F> {
    /// The client's machine.
    host: Option<Claim>,
    callers: RefCell<Sketch<Rc<CallerName>>>,
    files: RefCell<Sketch<F>>,
    /// All work since the last report.
    work: Cell<Rates>,
    /// The last report, or the last tick before that work.
    since: Cell<Option<Time>>,
    last: Cell<Option<Sent>>,
    /// The blocks that callers have matched, each with one of these callers.
    blocks: RefCell<Vec<(Selector, CallerName)>>,
}

impl<F: Clone + PartialEq> Reporter<F> {
    /// How often to call [`tick`](Self::tick).
    pub const TICK: Duration = Duration::from_secs(1);

    /// The reporter of a client with these settings.
    pub fn new(config: &super::ClientConfig) -> Self {
        let host = config.description.as_ref().map(|description| description.process.host.clone());
        let (callers, files, work, since, last, blocks) = Default::default();
        Self { host, callers, files, work, since, last, blocks }
    }

    /// Counts the requests and bytes of a call.
    pub fn charge(&self, caller: &Rc<CallerName>, file: &F, rates: Rates) {
        self.callers.borrow_mut().add(caller, rates);
        self.files.borrow_mut().add(file, rates);
        self.work.update(|mut work| {
            work.add(rates);
            work
        });
    }

    /// Whether any caller is known to be blocked.
    pub fn has_blocks(&self) -> bool {
        !self.blocks.borrow().is_empty()
    }

    /// The block of a caller, as far as this client has heard.
    pub fn block_of(&self, caller: &CallerName) -> Option<Selector> {
        let blocks = self.blocks.borrow();
        let mut selectors = blocks.iter().map(|(selector, _)| selector);
        selectors.find(|selector| selector.selects_caller(caller, self.host.as_ref())).cloned()
    }

    /// Sends a report if one is due. After a failure the known blocks stay.
    pub async fn tick<E: Env>(&self, io: &ObjectIo<E>, path_of: &dyn Fn(&F) -> Option<String>) {
        let now = io.container().caller().env().clock().now();
        let (work, last) = (self.work.get().work(), self.last.get());
        let is_late = last.is_none_or(|last| now.since(last.at) >= Report::INTERVAL_MAX);
        // The end of a flood is reported at once, too.
        let is_urgent = work >= URGENT_WORK || last.is_some_and(|last| last.was_urgent);
        if !(is_urgent || is_late && (work > 0 || self.has_blocks())) {
            return self.since.update(|since| since.filter(|_| work > 0).or(Some(now)));
        }
        let span = self.since.replace(Some(now)).map_or(Self::TICK, |since| now.since(since));
        let report = self.take_report(span, io.container().caller().body_bytes_max(), path_of);
        let kept = last.filter(|last| now.since(last.at) <= Report::VALID_FOR).and_then(|last| last.ordinal);
        let Some(ordinal) = kept.or_else(|| io.target_in_use()) else { return };
        let answer = io.report(ordinal, &report).await;
        let (ordinal, was_urgent) = (answer.is_some().then_some(ordinal), work >= URGENT_WORK);
        self.last.set(Some(Sent { at: now, ordinal, was_urgent }));
        let with_caller = |selector: Selector| {
            let mut callers = report.callers.iter().map(|(caller, _)| caller);
            let caller = callers.find(|caller| selector.selects_caller(caller, self.host.as_ref()))?.clone();
            Some((selector, caller))
        };
        if let Some(selectors) = answer {
            self.blocks.replace(selectors.into_iter().filter_map(with_caller).collect());
        }
    }

    fn take_report(
        &self,
        span: Duration,
        bytes_max: usize,
        path_of: &dyn Fn(&F) -> Option<String>,
    ) -> Report {
        self.work.take();
        let files = self.files.borrow_mut().take().0.into_iter();
        let paths = files.filter_map(|(file, rates)| Some((ClaimedPath::end_of(&path_of(&file)?), rates)));
        let paths = Vec::from_iter(paths.take(Report::KEPT.1));
        let busy = self.callers.borrow_mut().take().0.into_iter();
        let mut callers = Vec::from_iter(busy.map(|(caller, rates)| ((*caller).clone(), rates)));
        // Blocked callers do no work. They are named so that the end of their block is heard of.
        let (blocks, behind_kept) = (self.blocks.borrow(), callers.len().min(Report::KEPT.0));
        let blocked = blocks.iter().map(|(_, caller)| (caller.clone(), Rates::default()));
        callers.splice(behind_kept..behind_kept, blocked);
        callers.truncate(crate::sketch::PLACES);
        let (callers, _) = page(callers, bytes_max.saturating_sub(encode(&paths).len()));
        Report { span_ms: u32::try_from(span.as_millis()).unwrap_or(u32::MAX), callers, paths }
    }
}
