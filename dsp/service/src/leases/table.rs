//! The sessions and leases of one vpool. It has no clock and no I/O.
//!
//! ```text
//! session:  (stored) ──► Reclaiming ──► Active ──► ended: closed, silent without a write lease, or its handle is closed
//! lease:    granted ──► recalled ──► ended: released, or a read lease has run out
//! ```
//!
//! # Invariants
//!
//! * No two handles hold overlapping leases unless both are read leases.
//! * A recalled lease is never renewed: each reply that renews lists every recall that its mount has not confirmed.
//! * A write lease ends only when its holder releases it, or when its handle is closed.
//! * A read, and the grant of a read lease, cost the same however many mounts read the key.
//! * A lease that its holder has not released outlasts the holder's belief in it by [`MARGIN`].

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use daos_dsm_target::Access;
use daos_dsp_format::lease::{Claim, Key, LEASES_MAX, Mode, Reply, TERM};
use daos_xstream::Time;
use uuid::Uuid;

/// For clocks that do not run alike.
const MARGIN: Duration = Duration::from_millis(100);
/// How long a silent holder of a write lease may hold others up before its handle is evicted.
const BREAK_AFTER: Duration = Duration::from_secs(10);
/// When the session of a silent mount ends, or the services are asked whether its handle is open.
const SILENT_MAX: Duration = Duration::from_secs(30);
/// How often they are asked while others wait.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// How long a key is not leased after its first recall, and at most. Each recall that follows soon doubles that.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(32);
/// Limits of one vpool.
const SESSIONS_MAX: usize = 16_384;
const ALL_LEASES_MAX: usize = 4 * LEASES_MAX;
/// Of one session. A mount has a second one only if the reply that granted the first was lost.
const LEASES_OF_KEY_MAX: usize = 4;
/// Recalls in one reply.
const RECALLS_MAX: usize = 128;

/// A container, and a handle of it.
pub(super) type Holder = (Uuid, Uuid);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The vpool has opened again. The mount may hold any lease, and has to say which.
    Reclaiming,
    Active,
}

struct Lease {
    key: Key,
    mode: Mode,
    /// When it was recalled, and when it runs out if it is a read lease.
    recalled: Option<(Time, Time)>,
}

struct Session {
    number: u64,
    state: State,
    /// Its record says, or is about to say, that it may hold write leases.
    may_write: bool,
    heard: Time,
    leases: BTreeMap<u64, Lease>,
    /// Leases whose recall the mount has not confirmed, after the first `seen`.
    recalls: VecDeque<u64>,
    seen: u64,
    /// Since when others wait for it to reclaim.
    awaited: Option<Time>,
    /// When the services may be asked about its handle again.
    ask_at: Time,
    is_handle_closed: bool,
}

impl Session {
    fn new(number: u64, state: State, may_write: bool, now: Time) -> Self {
        let (leases, recalls) = Default::default();
        Self {
            number,
            state,
            may_write,
            heard: now,
            leases,
            recalls,
            seen: 0,
            awaited: None,
            ask_at: now,
            is_handle_closed: false,
        }
    }

    /// When its mount believes in no lease any more, unless it is heard again.
    fn expiry(&self) -> Time {
        self.heard + TERM + MARGIN
    }

    fn may_hold_write_leases(&self) -> bool {
        match self.state {
            State::Reclaiming => self.may_write,
            State::Active => self.leases.values().any(|lease| lease.mode == Mode::Write),
        }
    }

    /// Since when others wait for a write lease of it.
    fn blocks_since(&self) -> Option<Time> {
        let recalled =
            self.leases.values().filter(|lease| lease.mode == Mode::Write).filter_map(|lease| lease.recalled);
        recalled.map(|(since, _)| since).chain(self.awaited.filter(|_| self.may_write)).min()
    }
}

/// A key that was recalled lately.
struct Contention {
    until: Time,
    backoff: Duration,
    /// The weakest mode that is refused.
    refused: Mode,
}

/// What the table wants done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Bring the record of a session up to date.
    Store(Holder),
    /// Find out whether a handle is closed, and close it first if `evict`. Then call [`Table::note_closed`].
    Ask { holder: Holder, evict: bool },
}

/// Handle and number of leases, by container and key.
#[derive(Default)]
struct Index(BTreeMap<(Uuid, Key), BTreeSet<(Uuid, u64)>>);

impl Index {
    fn insert(&mut self, (container, handle): Holder, id: u64, key: &Key) {
        self.0.entry((container, key.clone())).or_default().insert((handle, id));
    }

    /// Returns how many leases the key has left.
    fn remove(&mut self, place: &(Uuid, Key), handle: Uuid, id: u64) -> usize {
        let leases = self.0.get_mut(place).expect("each lease is listed by its key");
        leases.remove(&(handle, id));
        let left = leases.len();
        if left == 0 {
            self.0.remove(place);
        }
        left
    }

    /// Those that overlap a key.
    fn overlapping(&self, container: Uuid, key: &Key) -> impl Iterator<Item = (Uuid, u64)> {
        let whole = (container, Key { object: key.object, dkey: None });
        let (own, below) = match key.dkey {
            Some(_) => ([self.0.get(&whole), self.0.get(&(container, key.clone()))], None),
            // All keys of a document come after the document itself.
            None => ([None; 2], Some(self.0.range(whole..))),
        };
        let below = below
            .into_iter()
            .flatten()
            .take_while(move |((of, other), _)| (*of, other.object) == (container, key.object));
        own.into_iter().flatten().chain(below.map(|(_, leases)| leases)).flatten().copied()
    }
}

/// The leases of one vpool.
#[derive(Default)]
pub(super) struct Table {
    sessions: BTreeMap<Holder, Session>,
    holders: Index,
    /// The write leases among them.
    writers: Index,
    recalled: BTreeSet<(Holder, u64)>,
    /// Sessions with a recall that their waiting poll does not know of yet.
    to_tell: Vec<Holder>,
    contended: BTreeMap<(Uuid, Key), Contention>,
    leases: usize,
    reclaiming: usize,
}

impl Table {
    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Takes in the record of a session from an earlier opening.
    pub(super) fn restore(&mut self, holder: Holder, (number, may_write): (u64, bool), now: Time) {
        self.sessions.insert(holder, Session::new(number, State::Reclaiming, may_write, now));
        self.reclaiming += 1;
    }

    /// What is to be stored of a handle: the number of its session, and whether that may hold write leases.
    pub(super) fn record(&self, holder: Holder) -> Option<(u64, bool)> {
        self.sessions.get(&holder).map(|session| (session.number, session.may_write))
    }

    /// Begins a session. False if a later one has begun, or there are too many.
    pub(super) fn open(&mut self, holder: Holder, number: u64, now: Time) -> bool {
        match self.sessions.get_mut(&holder) {
            Some(session) if session.number > number => return false,
            // A mount asks for no lease until it has heard that its session is open.
            Some(session) if session.number == number && session.state == State::Active => {
                session.heard = now;
                return true;
            }
            Some(session) if session.number == number && session.may_write => return false,
            _ => self.end(holder),
        }
        let has_room = self.sessions.len() < SESSIONS_MAX;
        has_room && self.sessions.insert(holder, Session::new(number, State::Active, false, now)).is_none()
    }

    /// The reply to a request that only an active session may make, unless the session is one.
    pub(super) fn refusal(&self, holder: Holder, number: u64, opening: u64) -> Option<Reply> {
        match self
            .sessions
            .get(&holder)
            .filter(|session| session.number == number)
            .map(|session| session.state)
        {
            None => Some(Reply::Unknown),
            Some(State::Reclaiming) => Some(Reply::Reclaim { opening }),
            Some(State::Active) => None,
        }
    }

    /// Notes that a session may hold write leases. Its record has to say so before it gets one.
    pub(super) fn allow_writes(&mut self, holder: Holder) {
        self.sessions.entry(holder).and_modify(|session| session.may_write = true);
    }

    /// The leases that are in the way of another handle's change of a key, or else of its read.
    fn in_the_way(&self, container: Uuid, key: &Key, changes: bool) -> impl Iterator<Item = (Uuid, u64)> {
        if changes { &self.holders } else { &self.writers }.overlapping(container, key)
    }

    fn reclaimers(&mut self, container: Uuid) -> impl Iterator<Item = (&Holder, &mut Session)> {
        // Each fetch asks, so even the search for the range would grow with the count of mounts.
        let range = (container, Uuid::nil())..=(container, Uuid::max());
        let sessions = (self.reclaiming > 0).then(|| self.sessions.range_mut(range));
        sessions.into_iter().flatten().filter(|(_, session)| session.state == State::Reclaiming)
    }

    /// Whether any handle may hold a write lease that covers a key.
    pub(super) fn has_writer(&mut self, container: Uuid, key: &Key) -> bool {
        let has_lease = self.writers.overlapping(container, key).next().is_some();
        has_lease || self.reclaimers(container).any(|(_, session)| session.may_write)
    }

    /// Grants a lease to an active session, if nothing is in its way.
    pub(super) fn grant(&mut self, holder: Holder, claim: Claim, now: Time) -> bool {
        let (container, session) = (holder.0, &self.sessions[&holder]);
        // The session may have been closed and opened again while its record was stored.
        if claim.mode == Mode::Write && !session.may_write {
            return false;
        }
        let holders = self.holders.0.get(&(container, claim.key.clone()));
        let of_key = holders.map_or(0, |all| all.range((holder.1, 0)..=(holder.1, u64::MAX)).count());
        let is_possible = match session.leases.get(&claim.id) {
            Some(known) => known.key == claim.key && known.recalled.is_none(),
            None => {
                of_key < LEASES_OF_KEY_MAX
                    && session.leases.len() + session.recalls.len() < LEASES_MAX
                    && self.leases < ALL_LEASES_MAX
            }
        };
        let contention = self.contended.get(&(container, claim.key.clone()));
        let is_contended = contention.is_some_and(|known| now < known.until && claim.mode >= known.refused);
        let is_own = |(handle, _)| handle == holder.1;
        let is_free = is_possible
            && !is_contended
            && self.in_the_way(container, &claim.key, claim.mode == Mode::Write).all(is_own);
        let is_granted = is_free && self.reclaimers(container).next().is_none();
        if is_granted {
            self.insert(holder, claim);
        }
        is_granted
    }

    fn insert(&mut self, holder: Holder, Claim { id, key, mode }: Claim) {
        let session = self.sessions.get_mut(&holder).expect("a session");
        assert!(
            mode == Mode::Read || session.may_write,
            "a write lease of a session that is stored as a reader"
        );
        let lease = session.leases.entry(id).or_insert_with(|| {
            self.holders.insert(holder, id, &key);
            self.leases += 1;
            Lease { key, mode, recalled: None }
        });
        lease.mode = lease.mode.max(mode);
        if lease.mode == Mode::Write {
            self.writers.insert(holder, id, &lease.key);
        }
    }

    /// Takes in write leases of a session from an earlier opening. None of them can have ended since.
    pub(super) fn reclaim(&mut self, holder: Holder, claims: Vec<Claim>, is_last: bool, now: Time) {
        let Some(session) =
            self.sessions.get_mut(&holder).filter(|session| session.state == State::Reclaiming)
        else {
            return;
        };
        let room = if session.may_write { LEASES_MAX.saturating_sub(session.leases.len()) } else { 0 };
        // Others wait meanwhile, so only progress gives it more time.
        if is_last || room > 0 && claims.iter().any(|claim| !session.leases.contains_key(&claim.id)) {
            session.heard = now;
        }
        if is_last {
            (session.state, session.awaited) = (State::Active, None);
            self.reclaiming -= 1;
        }
        claims.into_iter().take(room).for_each(|claim| self.insert(holder, claim));
    }

    /// Returns whether that may let an access pass: no lease of its key is left, but perhaps those of the one who waits.
    pub(super) fn release(&mut self, holder: Holder, id: u64) -> bool {
        let Some(lease) = self.sessions.get_mut(&holder).and_then(|session| session.leases.remove(&id))
        else {
            return false;
        };
        let place = (holder.0, lease.key);
        if lease.mode == Mode::Write {
            self.writers.remove(&place, holder.1, id);
        }
        self.recalled.remove(&(holder, id));
        self.leases -= 1;
        self.holders.remove(&place, holder.1, id) <= LEASES_OF_KEY_MAX
    }

    /// Ends a session with all its leases.
    pub(super) fn end(&mut self, holder: Holder) {
        let leases: Vec<u64> =
            self.sessions.get(&holder).iter().flat_map(|session| session.leases.keys().copied()).collect();
        leases.into_iter().for_each(|id| _ = self.release(holder, id));
        if self.sessions.remove(&holder).is_some_and(|session| session.state == State::Reclaiming) {
            self.reclaiming -= 1;
        }
        assert!(
            !self.is_empty()
                || [
                    self.leases,
                    self.reclaiming,
                    self.holders.0.len(),
                    self.writers.0.len(),
                    self.recalled.len()
                ] == [0; 5],
            "a lease, or the wait for a reclaim, has outlived its session"
        );
    }

    /// A poll of an active session has arrived, whose mount has heard of so many recalls.
    pub(super) fn hear(&mut self, holder: Holder, seen: u64, now: Time) {
        let session = self.sessions.get_mut(&holder).expect("a session");
        let confirmed = seen.saturating_sub(session.seen).min(session.recalls.len() as u64);
        session.recalls.drain(..confirmed as usize);
        (session.seen, session.heard) = (session.seen + confirmed, now);
    }

    pub(super) fn has_recalls(&self, holder: Holder) -> bool {
        self.sessions.get(&holder).is_none_or(|session| !session.recalls.is_empty())
    }

    /// The reply to a poll of an active session.
    pub(super) fn recalls(&self, holder: Holder) -> Reply {
        let session = &self.sessions[&holder];
        let leases: Vec<u64> = session.recalls.iter().take(RECALLS_MAX).copied().collect();
        Reply::Recalls {
            seen: session.seen + leases.len() as u64,
            renews: leases.len() == session.recalls.len(),
            leases,
        }
    }

    /// The sessions that have got a recall since the last call.
    pub(super) fn take_told(&mut self) -> Vec<Holder> {
        std::mem::take(&mut self.to_tell)
    }

    fn recall(&mut self, holder: Holder, id: u64, now: Time) -> &Key {
        let session = self.sessions.get_mut(&holder).expect("a session");
        let (expiry, lease) = (session.expiry(), session.leases.get_mut(&id).expect("a lease"));
        if lease.recalled.is_none() {
            lease.recalled = Some((now, expiry));
            session.recalls.push_back(id);
            self.recalled.insert((holder, id));
            self.to_tell.push(holder);
        }
        &lease.key
    }

    /// Keeps a key from being leased in a mode from `refused` on.
    fn contend(&mut self, place: (Uuid, Key), refused: Mode, now: Time) {
        let fresh = Contention { until: now, backoff: BACKOFF_MIN / 2, refused };
        let known = self.contended.entry(place).or_insert(fresh);
        if now >= known.until {
            (known.backoff, known.refused) = (BACKOFF_MAX.min(2 * known.backoff), refused);
        }
        (known.until, known.refused) = (now + known.backoff, known.refused.min(refused));
    }

    /// Whether an access may happen now. Leases that are in its way are recalled. `passes_readers` is a planted bug.
    pub(super) fn admits(&mut self, access: &Access<'_>, passes_readers: bool, now: Time) -> bool {
        let Access { container, handle, changes, .. } = *access;
        let mut is_admitted = true;
        for (_, session) in self
            .reclaimers(container)
            .filter(|(holder, session)| holder.1 != handle && (changes || session.may_write))
        {
            session.awaited.get_or_insert(now);
            is_admitted = false;
        }
        let key = Key { object: access.object.to_bytes(), dkey: Some(access.dkey.to_vec()) };
        let others = self
            .in_the_way(container, &key, changes && !passes_readers)
            .filter(|(other, _)| *other != handle);
        // They cover the dkey, or the whole document.
        let mut contended: Option<Key> = None;
        for (other, id) in Vec::from_iter(others) {
            let leased = self.recall((container, other), id, now);
            if contended.as_ref() != Some(leased) {
                let leased = contended.insert(leased.clone()).clone();
                self.contend((container, leased), if changes { Mode::Read } else { Mode::Write }, now);
            }
        }
        is_admitted && contended.is_none()
    }

    /// Recalls all write leases of a container, and returns them. `None`: a mount has yet to say which it holds.
    pub(super) fn recall_writers(&mut self, container: Uuid, now: Time) -> Option<Vec<(Holder, u64)>> {
        let writers = self.reclaimers(container).filter(|(_, session)| session.may_write);
        if writers.map(|(_, session)| *session.awaited.get_or_insert(now)).count() > 0 {
            return None;
        }
        let first = (container, Key { object: [0; 24], dkey: None });
        let leases = self
            .writers
            .0
            .range(first..)
            .take_while(|((of, _), _)| *of == container)
            .flat_map(|(_, leases)| leases);
        let recalled = Vec::from_iter(leases.map(|(handle, id)| ((container, *handle), *id)));
        recalled.iter().for_each(|(holder, id)| _ = self.recall(*holder, *id, now));
        Some(recalled)
    }

    /// What a lease covers, while it lasts.
    pub(super) fn key_of(&self, holder: Holder, id: u64) -> Option<&Key> {
        Some(&self.sessions.get(&holder)?.leases.get(&id)?.key)
    }

    /// The answer to [`Action::Ask`].
    pub(super) fn note_closed(&mut self, holder: Holder, is_closed: bool, now: Time) {
        if let Some(session) = self.sessions.get_mut(&holder) {
            session.is_handle_closed |= is_closed;
            session.ask_at = now + ASK_EVERY;
        }
    }

    /// The vpool has not served until now, so no mount has been silent. An earlier primary may have renewed leases just before.
    pub(super) fn restart_clocks(&mut self, now: Time) {
        self.sessions.values_mut().for_each(|session| session.heard = now);
    }

    /// Ends what has run out. Also returns whether anything is waited for, so that the next tick is due soon.
    pub(super) fn tick(&mut self, now: Time) -> (Vec<Action>, bool) {
        self.contended.retain(|_, known| now < known.until + known.backoff);
        let (mut actions, mut ended, is_busy) =
            (Vec::new(), Vec::new(), self.reclaiming > 0 || !self.recalled.is_empty());
        let has_run_out = |(holder, id): &(Holder, u64)| {
            let lease = &self.sessions[holder].leases[id];
            lease.mode == Mode::Read && lease.recalled.is_some_and(|(_, expiry)| now >= expiry)
        };
        let run_out = Vec::from_iter(self.recalled.iter().copied().filter(has_run_out));
        for (holder, session) in &mut self.sessions {
            if now < session.expiry() {
                continue;
            }
            let is_long_silent = now >= session.heard + SILENT_MAX;
            let is_over = is_long_silent || session.state == State::Reclaiming;
            if session.is_handle_closed || is_over && !session.may_hold_write_leases() {
                ended.push(*holder);
            } else if let since = session.blocks_since()
                && now >= session.ask_at
                && (since.is_some() || is_long_silent)
            {
                session.ask_at = Time::NEVER;
                let evict = since.is_some_and(|since| now >= since.max(session.heard) + BREAK_AFTER);
                actions.push(Action::Ask { holder: *holder, evict });
            }
        }
        run_out.into_iter().for_each(|(holder, id)| _ = self.release(holder, id));
        ended.iter().for_each(|holder| self.end(*holder));
        actions.extend(ended.into_iter().map(Action::Store));
        (actions, is_busy)
    }
}

#[cfg(test)]
mod tests;
