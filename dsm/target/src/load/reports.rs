//! What mounts and gateways say of their callers and files.
//!
//! # Invariant
//!
//! * A report changes no measured figure. Callers of other users count only if an administrator's client reports them.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use daos_dsm::rpc::{
    clients::Claim,
    top::{Ranking, Report, SPAN_MIN, Subject, Sums, TopBy},
};
use daos_xstream::Time;
use uuid::Uuid;

/// The reports that one xstream keeps. Root's handles have as many places again.
const KEPT_MAX: usize = 512;

struct Kept {
    at: Time,
    uid: u32,
    host: Option<Claim>,
    /// Pool and container.
    place: (Uuid, Uuid),
    report: Report,
}

/// The last report of each handle.
#[derive(Default)]
pub(super) struct Reports {
    kept: RefCell<BTreeMap<Uuid, Kept>>,
    swept: Cell<Time>,
}

impl Reports {
    pub fn keep(
        &self,
        handle: Uuid,
        (uid, host): (u32, Option<&Claim>),
        place: (Uuid, Uuid),
        mut report: Report,
        now: Time,
    ) {
        let mut kept = self.kept.borrow_mut();
        if now.since(self.swept.get()) >= SPAN_MIN {
            kept.retain(|_, kept| now.since(kept.at) <= Report::VALID_FOR);
            self.swept.set(now);
        }
        kept.remove(&handle);
        if kept.len() < KEPT_MAX * if uid == 0 { 2 } else { 1 } {
            report.callers.truncate(Report::KEPT.0);
            report.callers.shrink_to_fit();
            report.paths.truncate(Report::KEPT.1);
            report.paths.shrink_to_fit();
            kept.insert(handle, Kept { at: now, uid, host: host.cloned(), place, report });
        }
    }

    pub fn ranking(&self, by: TopBy, administrators: Option<&[u32]>, now: Time) -> Ranking {
        let (kept, mut sums) = (self.kept.borrow(), Sums::default());
        for Kept { uid, host, place, report, .. } in
            kept.values().filter(|kept| now.since(kept.at) <= Report::VALID_FOR)
        {
            let span = Duration::from_millis(report.span_ms.max(1).into());
            for (path, counts) in report.paths.iter().filter(|_| by == TopBy::File) {
                sums.add(Subject::Path(*place, path.clone()), Some(*uid), counts.gathered_over(span));
            }
            let is_believed = administrators.is_none_or(|administrators| administrators.contains(uid));
            for (caller, counts) in
                report.callers.iter().filter(|(caller, _)| is_believed || caller.uid == *uid)
            {
                let subject = match by {
                    // Its own work is measured.
                    TopBy::User | TopBy::Node if caller.uid == *uid && caller.host.is_none() => continue,
                    TopBy::Job if caller.uid == *uid && caller.job.is_none() => continue,
                    TopBy::User => Subject::User(caller.uid),
                    TopBy::Job => Subject::Job(caller.uid, caller.job.clone()),
                    TopBy::Node => Subject::Node(caller.uid, caller.host.as_ref().or(host.as_ref()).cloned()),
                    TopBy::Client | TopBy::Container | TopBy::File => break,
                };
                sums.add(subject, Some(*uid), counts.gathered_over(span));
            }
        }
        sums.ranked(0)
    }
}
