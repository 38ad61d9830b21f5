//! Events with a text, and the findings of all parts of the services.

use daos_dsm::rpc::{
    control::page,
    notices::{Finding, Notice},
};
use daos_xstream::{Clock, Env};
use uuid::Uuid;

use super::roster::Roster;
use crate::{
    rdb::{
        Batch, Table,
        records::{decode, encode},
    },
    refusal::Refusal,
    system::{System, management::FindingKind},
};

/// What the keys of notices begin with, among the records of the system. Their numbers follow, highest byte first.
const NOTICE: &[u8] = b"n ";
/// Notices that are kept.
const NOTICES_MAX: usize = 1000;
/// The same notice within this time is a repeated message.
const REPEAT_MS: u64 = 10_000;

fn key(notice: &Notice) -> Vec<u8> {
    [NOTICE, &notice.number.to_be_bytes()].concat()
}

impl<E: Env> Roster<E> {
    /// The notices that earlier leaders have kept, oldest first.
    pub(super) fn stored_notices(&self) -> Result<Vec<Notice>, Refusal> {
        let Some(session) = &self.service.leadership.session else { return Ok(Vec::new()) };
        let mut notices = Vec::new();
        for key in session.keys(Uuid::nil(), Table::Main, NOTICE)? {
            if let Some(bytes) = session.get(Uuid::nil(), Table::Main, &key)? {
                notices.push(decode(&bytes)?);
            }
        }
        Ok(notices)
    }

    /// Adds a line to `dmg system events`, and to the log. The session settles it. False: it has just been said.
    pub fn notify(&self, rank: u32, kind: &str, text: &str) -> bool {
        let (at_ms, mut chronicle) =
            (self.service.env.clock().wall().0 / 1_000_000, self.chronicle.borrow_mut());
        let notice = Notice::new(chronicle.next_number(), at_ms, rank, kind, text);
        let mut recent =
            chronicle.notices.iter().rev().take_while(|old| old.at_ms.abs_diff(at_ms) < REPEAT_MS);
        if recent.any(|old| (old.rank, &old.text) == (rank, &notice.text)) {
            return false;
        }
        tracing::warn!(rank, kind, "{text}");
        let mut batch = Batch::default();
        batch.put(Table::Main, key(&notice), encode(&notice));
        chronicle.notices.push_back(notice);
        if chronicle.notices.len() > NOTICES_MAX
            && let Some(oldest) = chronicle.notices.pop_front()
        {
            batch.remove(Table::Main, key(&oldest));
        }
        if let Some(session) = &self.service.leadership.session {
            // This fails only with the session, and so does the change that the notice is about.
            let _ = session.submit(Uuid::nil(), batch);
        }
        true
    }

    /// The engines whose disks have gone back within the last 30 days.
    pub fn lately_gone_back(&self) -> Vec<u32> {
        let now_ms = self.service.env.clock().wall().0 / 1_000_000;
        let is_one =
            |notice: &&Notice| notice.kind == "WentBack" && notice.at_ms.abs_diff(now_ms) < 30 * 86_400_000;
        self.chronicle.borrow().notices.iter().filter(is_one).map(|notice| notice.rank).collect()
    }

    /// The notices after a number, and whether there are more.
    pub fn notices(&self, after: Option<u64>, bytes_max: usize) -> (Vec<Notice>, bool) {
        let notices = &self.chronicle.borrow().notices;
        page(notices.iter().filter(|notice| Some(notice.number) > after).cloned(), bytes_max)
    }
}

impl<E: Env> System<E> {
    /// All that `dmg system check` has to say beyond the states of engines and vpools.
    pub async fn findings(&self) -> Result<Vec<Finding>, Refusal> {
        Ok(self.findings_by_kind().await?.into_iter().map(|(_, finding)| finding).collect())
    }

    /// The same, each with its kind.
    pub async fn findings_by_kind(&self) -> Result<Vec<(FindingKind, Finding)>, Refusal> {
        use FindingKind as Kind;
        // The kind of a source's faults, that of its warnings, and what it has found.
        let sources = [
            (Kind::WentBack, Kind::WritesInDoubt, self.steering.findings()),
            (Kind::Disk, Kind::Disk, self.roster.disk_findings().await),
            (Kind::UnopenedPool, Kind::UnopenedPool, self.unopened_findings()),
            (Kind::UnknownPool, Kind::UnknownPool, self.provisioner.orphans.findings().await?),
            (Kind::DrainWaits, Kind::DrainWaits, self.maintenance.stuck_drains()?),
            (Kind::Access, Kind::Access, self.service.pools.access_findings()),
            (Kind::WeakEncoding, Kind::WeakEncoding, self.weak_data.findings()),
            (Kind::Metadata, Kind::MetadataMoves, self.metadata_findings().await),
            (Kind::Clock, Kind::ClockJumped, self.clocks.findings().await),
        ];
        let with_kinds = |(fault, warning, found): (Kind, Kind, Vec<Finding>)| {
            found.into_iter().map(move |finding| (if finding.is_fault { fault } else { warning }, finding))
        };
        Ok(sources.into_iter().flat_map(with_kinds).collect())
    }
}
