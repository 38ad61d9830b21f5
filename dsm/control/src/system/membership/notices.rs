//! Notices: the events of the chronicle that have a text.

use daos_dsm::rpc::{control::page, notices::Notice};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Table};
use daos_xstream::{Clock, Env};
use uuid::Uuid;

use super::chronicle::Chronicle;
use crate::records::{decode, encode};

/// What the keys of notices begin with, among the records of the system. Their numbers follow, highest byte first.
const NOTICE: &[u8] = b"n ";
/// Notices that are kept.
const NOTICES_MAX: usize = 1000;
/// The same notice within this time is a repeated message.
const REPEAT_MS: u64 = 10_000;
/// The kind of a notice about history that has gone for lack of space.
const HISTORY_CUT: &str = "HistoryCut";
/// Notices of that kind that are kept, so that they push no others out.
const HISTORY_CUTS_MAX: usize = 100;
const DAY_MS: u64 = 86_400_000;

fn key(notice: &Notice) -> Vec<u8> {
    [NOTICE, &notice.number.to_be_bytes()].concat()
}

impl<E: Env> Chronicle<E> {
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
        let at_ms = self.service.env.clock().wall().0 / 1_000_000;
        let notice = Notice::new(self.next_number(), at_ms, rank, kind, text);
        let mut notices = self.notices.borrow_mut();
        let mut recent = notices.iter().rev().take_while(|old| old.at_ms.abs_diff(at_ms) < REPEAT_MS);
        if recent.any(|old| (old.rank, &old.text) == (rank, &notice.text)) {
            return false;
        }
        tracing::warn!(rank, kind, "{text}");
        let mut batch = Batch::default();
        batch.put(Table::Main, key(&notice), encode(&notice));
        notices.push_back(notice);
        let mut cuts = notices.iter().enumerate().filter(|(_, notice)| notice.kind == HISTORY_CUT);
        let surplus = match cuts.clone().count() > HISTORY_CUTS_MAX {
            true => cuts.next().map(|(index, _)| index),
            false => (notices.len() > NOTICES_MAX).then_some(0),
        };
        if let Some(oldest) = surplus.and_then(|index| notices.remove(index)) {
            batch.remove(Table::Main, key(&oldest));
        }
        if let Some(session) = &self.service.leadership.session {
            // This fails only with the session, and so does the change that the notice is about.
            let _ = session.submit(Uuid::nil(), batch);
        }
        true
    }

    /// Tells of cuts of history for ever: of each container once a day, and of [`HISTORY_CUTS_MAX`] a day.
    pub async fn tell_cuts(&self) {
        loop {
            let (container, text) = self.service.cuts.next_notice().await;
            let (now_ms, container) = (self.service.env.clock().wall().0 / 1_000_000, container.to_string());
            let is_new = {
                let notices = self.notices.borrow();
                let today = notices
                    .iter()
                    .filter(|old| old.kind == HISTORY_CUT && old.at_ms.abs_diff(now_ms) < DAY_MS);
                today.clone().count() < HISTORY_CUTS_MAX
                    && today.into_iter().all(|old| !old.text.contains(&container))
            };
            if is_new {
                self.notify(self.service.leadership.config.rank, HISTORY_CUT, &text);
            }
        }
    }

    /// The engines whose disks have gone back within the last 30 days.
    pub fn lately_gone_back(&self) -> Vec<u32> {
        let now_ms = self.service.env.clock().wall().0 / 1_000_000;
        let is_one =
            |notice: &&Notice| notice.kind == "WentBack" && notice.at_ms.abs_diff(now_ms) < 30 * DAY_MS;
        self.notices.borrow().iter().filter(is_one).map(|notice| notice.rank).collect()
    }

    /// The notices after a number, and whether there are more.
    pub fn notices(&self, after: Option<u64>, bytes_max: usize) -> (Vec<Notice>, bool) {
        let notices = self.notices.borrow();
        page(notices.iter().filter(|notice| Some(notice.number) > after).cloned(), bytes_max)
    }
}
