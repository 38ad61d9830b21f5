//! The credits of one pool.
//!
//! ```text
//! Held ──► Recalled ──► Stopped ──► released, spent, or its handle is closed
//!   └───────────────────────┘ its holder stops by itself
//! ```
//!
//! # Invariants
//!
//! * A credit counts with its whole size until it ends. What was drawn on it counts as used from then on.
//! * A credit is stored. Its phase and its draws are not: the holder repeats its `Stop`, and a new leader counts the stores.
//! * All credits together are granted within the least margin of any vpool.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::credits::{CallSlot, CreditReply, Draw};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Rdb, Table};
use daos_xstream::{Env, Time, sync::Notify};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    pool_service::state::Tables,
    records::{self, Kind},
};

/// Calls whose draws one credit remembers.
const CALLS_MAX: usize = 8192;
/// How long no credit is granted after somebody has waited for a recall. Clients repeat a request several times within that.
const PAUSE: Duration = Duration::from_millis(800);
/// Seconds that a holder has to answer a recall.
const SILENT_SECONDS_MAX: u64 = 10;
/// Seconds that it has to release its credit, and one more for so many bytes of that. A call of a waiting client lasts longer.
const STORING_SECONDS_MAX: u64 = 20;
const STORED_BYTES_PER_SECOND: u64 = 64 << 20;

/// A credit, as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreditRecord {
    pub container: Uuid,
    /// The user who has opened the handle.
    pub uid: u32,
    pub bytes: u64,
    /// The request that it was granted for.
    pub number: u64,
}

struct Credit {
    record: CreditRecord,
    /// Its holder gathers no more.
    is_stopped: bool,
    drawn: u64,
    /// The number and the draw of the last call in each slot.
    calls: BTreeMap<CallSlot, (u64, u64)>,
    /// Ends the request that waits.
    news: Rc<Notify>,
}

/// Keeps new credits from being granted, in a pool or a container.
#[derive(Default)]
pub struct Embargo {
    /// Changes of limits that are under way.
    pub(super) changes: Cell<u32>,
    until: Cell<Time>,
}

impl Embargo {
    /// Somebody has been told to try again, and shall find the room that a recall makes.
    pub fn prolong(&self, now: Time) {
        self.until.set(now + PAUSE);
    }

    pub(super) fn holds(&self, now: Time) -> bool {
        self.changes.get() > 0 || now < self.until.get()
    }
}

/// What the leader knows of the margins of the vpools.
#[derive(Default)]
pub(super) struct Margins {
    /// The least one, if `vpools` is right.
    pub least: u64,
    /// How many vpools the pool had when all of them answered; 0 while a round is under way, and after one has failed.
    pub vpools: usize,
    /// When the last round began.
    pub asked_at: Option<Time>,
    /// The draws of the credits that have ended since.
    pub spent: u64,
}

/// What has come of a draw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Drawing {
    Paid,
    NoCredit,
    /// The holder would count on the same bytes again.
    NotStopped,
    TooMuch,
}

/// The credits of one pool, by container handle.
#[derive(Default)]
pub struct Book {
    credits: BTreeMap<Uuid, Credit>,
    /// The number of the last request of each open handle.
    numbers: BTreeMap<Uuid, u64>,
    /// The credits that are recalled, each with the seconds that its holder has had.
    recalled: BTreeMap<Uuid, u64>,
    /// The credits that are recalled for a stop. Their holders are not evicted.
    asked_back: BTreeSet<Uuid>,
    total: u64,
    by_user: BTreeMap<u32, u64>,
    by_container: BTreeMap<Uuid, u64>,
    pub(super) margins: Margins,
    pub(super) embargo: Rc<Embargo>,
    /// A credit has ended.
    pub(super) ended: Rc<Notify>,
}

fn key(handle: Uuid) -> Vec<u8> {
    records::key(Kind::Credit, &[handle.as_bytes()])
}

fn subtract<K: Ord>(sums: &mut BTreeMap<K, u64>, key: K, bytes: u64) {
    let sum = sums.get_mut(&key).expect("each credit is in its sums");
    *sum -= bytes;
    if *sum == 0 {
        sums.remove(&key);
    }
}

impl Book {
    /// The stored credits of a pool.
    pub async fn load<E: Env>(rdb: &Rdb<E>) -> Result<Vec<(Uuid, CreditRecord)>, Refusal> {
        let mut found = Vec::new();
        rdb.for_each(Table::Main, &records::key(Kind::Credit, &[]), |key, value| {
            found.push((records::uuid_at(key, 0)?, records::decode(value)?));
            Ok::<(), Refusal>(())
        })
        .await?;
        Ok(found)
    }

    /// Puts the credit of a handle, or its end, into a batch.
    pub fn put(handle: Uuid, record: Option<CreditRecord>, batch: &mut Batch) {
        match record {
            Some(record) => batch.put(Table::Main, key(handle), records::encode(&record)),
            None => batch.remove(Table::Main, key(handle)),
        }
    }

    /// Adds a credit, or raises it.
    pub fn grant(&mut self, handle: Uuid, record: CreditRecord) {
        let more = record.bytes.checked_sub(self.bytes_of(handle)).filter(|more| *more > 0);
        let more = more.expect("a credit only grows");
        let (calls, news) = Default::default();
        let new = Credit { record, is_stopped: false, drawn: 0, calls, news };
        self.credits.entry(handle).or_insert(new).record = record;
        self.total += more;
        *self.by_user.entry(record.uid).or_default() += more;
        *self.by_container.entry(record.container).or_default() += more;
        self.note_request(handle, record.number);
    }

    /// Removes a credit. Returns its container, and what was drawn on it.
    fn end(&mut self, handle: Uuid) -> Option<(Uuid, u64)> {
        let Credit { record, drawn, news, .. } = self.credits.remove(&handle)?;
        self.recalled.remove(&handle);
        self.asked_back.remove(&handle);
        self.total -= record.bytes;
        subtract(&mut self.by_user, record.uid, record.bytes);
        subtract(&mut self.by_container, record.container, record.bytes);
        assert!(drawn <= record.bytes, "no more is drawn than a credit has");
        assert_eq!(self.total == 0, self.credits.is_empty(), "a credit counts until it ends, and no longer");
        self.margins.spent = self.margins.spent.saturating_add(drawn);
        news.notify_all();
        self.ended.notify_all();
        Some((record.container, drawn))
    }

    /// The credit of a handle; 0 if it has none.
    pub fn bytes_of(&self, handle: Uuid) -> u64 {
        self.credits.get(&handle).map_or(0, |credit| credit.record.bytes)
    }

    /// All credits of a container.
    pub fn of_container(&self, container: Uuid) -> u64 {
        self.by_container.get(&container).copied().unwrap_or(0)
    }

    pub(super) fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn reply(&self, handle: Uuid) -> CreditReply {
        CreditReply { bytes: self.bytes_of(handle), is_recalled: self.is_recalled(handle) }
    }

    /// Notes a request of a handle, and ends the one that waits. False: it is late.
    pub(super) fn note_request(&mut self, handle: Uuid, number: u64) -> bool {
        let last = self.numbers.entry(handle).or_default();
        *last = number.max(*last);
        let is_newest = *last == number;
        self.credits.get(&handle).filter(|_| is_newest).inspect(|credit| credit.news.notify_all());
        is_newest
    }

    /// What a request about this credit waits for.
    pub(super) fn news_of(&self, handle: Uuid) -> Option<Rc<Notify>> {
        self.credits.get(&handle).map(|credit| credit.news.clone())
    }

    /// Has all holders ask again.
    pub fn wake_all(&self) {
        self.credits.values().for_each(|credit| credit.news.notify_all());
    }

    /// The largest credit that the margins have for a handle. It leaves half of what is there to other handles, and its user leaves
    /// an eighth to other users.
    pub(super) fn offer(&self, handle: Uuid, uid: u32, vpools: usize) -> u64 {
        let free = self.kept(vpools).unwrap_or(0).saturating_sub(self.total);
        let (own, of_user) = (self.bytes_of(handle), self.by_user.get(&uid).copied().unwrap_or(0));
        let for_user = ((free + of_user) / 8 * 7).saturating_sub(of_user - own);
        ((free + own) / 2).min(for_user)
    }

    /// What each of so many vpools keeps free, if that is known.
    pub(super) fn kept(&self, vpools: usize) -> Option<u64> {
        (self.margins.vpools == vpools).then(|| self.margins.least.saturating_sub(self.margins.spent))
    }

    /// Whether a credit may be raised, or a new one granted to this handle.
    pub(super) fn may_grow(&self, handle: Uuid) -> bool {
        !self.is_recalled(handle) && self.credits.get(&handle).is_none_or(|credit| !credit.is_stopped)
    }

    /// Recalls the credit of a handle, if it has one.
    pub(super) fn recall(&mut self, handle: Uuid) {
        if let Some(credit) = self.credits.get(&handle).filter(|_| !self.recalled.contains_key(&handle)) {
            credit.news.notify_all();
            self.recalled.insert(handle, 0);
        }
    }

    pub(super) fn recall_all(&mut self) {
        if self.recalled.len() < self.credits.len() {
            Vec::from_iter(self.credits.keys().copied()).into_iter().for_each(|handle| self.recall(handle));
        }
    }

    /// Recalls all credits without a deadline. Returns them.
    pub(super) fn ask_back(&mut self) -> impl ExactSizeIterator<Item = &CreditRecord> {
        if self.asked_back.len() < self.credits.len() {
            self.asked_back = self.credits.keys().copied().collect();
            self.wake_all();
        }
        self.credits.values().map(|credit| &credit.record)
    }

    fn is_recalled(&self, handle: Uuid) -> bool {
        self.recalled.contains_key(&handle) || self.asked_back.contains(&handle)
    }

    pub(super) fn recalled(&self) -> Vec<Uuid> {
        self.recalled.keys().copied().collect()
    }

    pub(super) fn has_recalls(&self) -> bool {
        !self.recalled.is_empty()
    }

    /// Counts a second in which the holder of a recalled credit could have stored. True: it has had enough of them.
    pub(super) fn count_second(&mut self, handle: Uuid) -> bool {
        let (Some(seconds), Some(credit)) = (self.recalled.get_mut(&handle), self.credits.get(&handle))
        else {
            return false;
        };
        *seconds += 1;
        *seconds
            >= match credit.is_stopped {
                true => STORING_SECONDS_MAX + credit.record.bytes / STORED_BYTES_PER_SECOND,
                false => SILENT_SECONDS_MAX,
            }
    }

    /// The holder gathers no more.
    pub(super) fn stop(&mut self, handle: Uuid) {
        self.credits.entry(handle).and_modify(|credit| credit.is_stopped = true);
    }

    pub(super) fn draw(&mut self, handle: Uuid, Draw { bytes, call }: Draw) -> Drawing {
        let Some(credit) = self.credits.get_mut(&handle) else { return Drawing::NoCredit };
        if !credit.is_stopped {
            return Drawing::NotStopped;
        }
        let before =
            call.and_then(|(slot, number)| credit.calls.get(&slot).filter(|(last, _)| *last == number));
        let paid = before.map_or(0, |(_, paid)| *paid);
        let drawn = credit.drawn.saturating_add(bytes.saturating_sub(paid));
        if drawn > credit.record.bytes {
            return Drawing::TooMuch;
        }
        credit.drawn = drawn;
        if credit.calls.len() >= CALLS_MAX {
            credit.calls.pop_first();
        }
        credit.calls.extend(call.map(|(slot, number)| (slot, (number, bytes.max(paid)))));
        Drawing::Paid
    }
}

impl Tables {
    /// Ends the credit of a handle, if it has one. What was drawn on it counts under the container's quotas from now on.
    pub fn end_credit(&mut self, handle: Uuid) {
        if let Some((container, drawn)) = self.credits.end(handle)
            && let Some(state) = self.containers.get(&container)
        {
            state.sharing.note_drawn(drawn);
        }
    }

    /// The same for a handle that is closed.
    pub fn forget_holder(&mut self, handle: Uuid) {
        self.end_credit(handle);
        self.credits.numbers.remove(&handle);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn book_with_margin(bytes: u64) -> Book {
        Book { margins: Margins { least: bytes, vpools: 4, ..Margins::default() }, ..Book::default() }
    }

    /// Grants a new handle all that is on offer.
    fn take_all(book: &mut Book, handle: u128, uid: u32) -> u64 {
        let handle = Uuid::from_u128(handle);
        let bytes = book.offer(handle, uid, 4);
        if bytes > 0 {
            book.grant(handle, CreditRecord { container: Uuid::nil(), uid, bytes, number: 1 });
        }
        bytes
    }

    #[test]
    fn a_user_with_many_handles_leaves_credit_to_the_others() {
        let mut book = book_with_margin(800 * MIB);
        let hoarded: u64 = (0..100).map(|handle| take_all(&mut book, handle, 1)).sum();
        assert_eq!(hoarded, 700 * MIB);
        assert_eq!(take_all(&mut book, 100, 2), 50 * MIB);
        assert_eq!(book.offer(Uuid::max(), 3, 5), 0, "the pool has grown, and a vpool has no margin");
    }

    #[test]
    fn a_stopped_credit_pays_each_call_once_and_no_more_than_its_size() {
        let (mut book, handle) = (book_with_margin(8 * MIB), Uuid::from_u128(1));
        assert_eq!(take_all(&mut book, 1, 1), 4 * MIB);
        let draw = |vpool, number| Draw { bytes: 2 * MIB, call: Some(((vpool, 7, 0), number)) };
        assert_eq!(book.draw(Uuid::max(), draw(0, 1)), Drawing::NoCredit);
        assert_eq!(book.draw(handle, draw(0, 1)), Drawing::NotStopped);
        book.stop(handle);
        for (vpool, number) in [(0, 1), (0, 1), (1, 1), (1, 1)] {
            assert_eq!(book.draw(handle, draw(vpool, number)), Drawing::Paid);
        }
        assert_eq!(book.draw(handle, draw(0, 2)), Drawing::TooMuch);
        assert_eq!(book.end(handle), Some((Uuid::nil(), 4 * MIB)));
        assert_eq!((book.total(), book.kept(4)), (0, Some(4 * MIB)));
    }
}
