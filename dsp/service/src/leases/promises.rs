//! The [promises](daos_dsm::rpc::object::Open) of one vpool to clients that cannot answer a recall. It has no clock and no I/O.
//!
//! ```text
//! promise:  given ──► ended: it has run out, its use has ended, or its holder changes the entry
//! entry:    open ──► resting, when a promise holds a change up ──► open, after a while without changes
//! ```
//!
//! # Invariants
//!
//! * A promise that its holder has not ended outlasts the holder's belief in it by [`MARGIN`].
//! * A resting entry gets no promise. So a change waits for one term at most, and those that follow it closely do not wait.
//! * Promises live in memory. A vpool that opens acts as if it had just promised everything.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::object::{Open, PROMISE_TERM};
use daos_dsp_format::lease::Key;
use daos_xstream::Time;
use uuid::Uuid;

/// For clocks that do not run alike.
const MARGIN: Duration = Duration::from_millis(2);
/// How long a promise holds changes up.
pub(super) const HOLD: Duration = PROMISE_TERM.saturating_add(MARGIN);
/// How long an entry rests after its last change. Clients repeat a refused transaction sooner.
const REST: Duration = Duration::from_secs(1);
/// Promises that one vpool gives within a term, and resting entries from which on it gives none.
const PROMISES_MAX: usize = 16_384;
const RESTS_MAX: usize = 4096;

/// A container, and a dkey or a whole document in it.
pub(super) type Place = (Uuid, Key);
/// A handle, and the number of a promise.
type Name = (Uuid, u64);

struct Promise {
    place: Rc<Place>,
    user: u64,
    until: Time,
}

/// Whether a change may be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Free,
    /// It may after [`HOLD`], and nothing else waits for that time yet.
    FirstHeld,
    Held,
}

/// The promises of one vpool.
#[derive(Default)]
pub(super) struct Promises {
    given: BTreeMap<Name, Promise>,
    by_place: BTreeSet<(Rc<Place>, Name)>,
    by_user: BTreeSet<(Uuid, u64, u64)>,
    /// In the order in which they run out, with those that have ended early.
    order: VecDeque<(Time, Name)>,
    /// When each rest ends.
    rests: BTreeMap<Place, Time>,
    /// When rests that have ended are removed next.
    sweep_at: Time,
    /// When the promises of earlier openings have run out.
    inherited: Option<Time>,
}

impl Promises {
    /// Those of a vpool that opens at `now`, and may have served before.
    pub(super) fn after_opening(now: Time) -> Self {
        Self { inherited: Some(now + HOLD), ..Self::default() }
    }

    /// Whether a change needs no look at it.
    pub(super) fn is_idle(&self) -> bool {
        self.given.is_empty() && self.rests.is_empty() && self.inherited.is_none()
    }

    /// When the promises of earlier openings have run out, if that may be still to come.
    pub(super) fn inherited_until(&self) -> Option<Time> {
        self.inherited
    }

    fn expire(&mut self, now: Time) {
        self.inherited.take_if(|until| *until <= now);
        while let Some((until, name)) = self.order.pop_front_if(|(until, _)| *until <= now) {
            if self.given.get(&name).is_some_and(|promise| promise.until == until) {
                self.end(name);
            }
        }
        if now >= self.sweep_at {
            self.rests.retain(|_, until| now < *until);
            self.sweep_at = now + REST;
        }
    }

    /// Gives a promise of a dkey, unless that rests or there are too many.
    pub(super) fn give(&mut self, place: Place, handle: Uuid, open: Open, now: Time) -> bool {
        self.expire(now);
        let whole = (place.0, Key { object: place.1.object, dkey: None });
        let rests = |place| self.rests.get(place).is_some_and(|until| now < *until);
        if self.order.len() >= PROMISES_MAX || self.rests.len() >= RESTS_MAX || rests(&place) || rests(&whole)
        {
            return false;
        }
        let (name, place, until) = ((handle, open.promise), Rc::new(place), now + HOLD);
        // The request may be a repeated one.
        self.end(name);
        self.by_place.insert((place.clone(), name));
        self.by_user.insert((handle, open.user, open.promise));
        self.order.push_back((until, name));
        self.given.insert(name, Promise { place, user: open.user, until });
        true
    }

    /// Ends a promise. True if a change may have waited for it.
    pub(super) fn end(&mut self, name: Name) -> bool {
        let Some(Promise { place, user, .. }) = self.given.remove(&name) else { return false };
        let is_listed =
            self.by_user.remove(&(name.0, user, name.1)) && self.by_place.remove(&(place.clone(), name));
        assert!(is_listed, "each promise is listed by its user and by its place");
        self.rests.contains_key(&place)
    }

    /// The same for all promises of a use.
    pub(super) fn end_of_user(&mut self, handle: Uuid, user: u64) -> bool {
        let mut was_awaited = false;
        while let Some((.., number)) = self.by_user.range((handle, user, 0)..=(handle, user, u64::MAX)).next()
        {
            was_awaited |= self.end((handle, *number));
        }
        was_awaited
    }

    /// Whether a promise covers a dkey, or any dkey of a whole document.
    pub(super) fn covers(&mut self, place: &Place, now: Time) -> bool {
        self.expire(now);
        // All keys of a document come after the document itself.
        let next = self.by_place.range((Rc::new(place.clone()), (Uuid::nil(), 0))..).next();
        self.inherited.is_some()
            || next.is_some_and(|(next, _)| match place.1.dkey {
                Some(_) => **next == *place,
                None => (next.0, next.1.object) == (place.0, place.1.object),
            })
    }

    /// Judges a change. The entry rests if the change is held up, and goes on resting if it does already.
    pub(super) fn judge(&mut self, place: Place, now: Time) -> Verdict {
        let is_held = self.covers(&place, now);
        let rest = self.rests.get_mut(&place).filter(|until| now < **until);
        let was_resting = rest.map(|until| *until = now + REST).is_some();
        match (is_held, was_resting) {
            (false, _) => Verdict::Free,
            (true, true) => Verdict::Held,
            (true, false) => {
                self.rests.insert(place, now + REST);
                Verdict::FirstHeld
            }
        }
    }

    /// Ends all rests, for a canary.
    pub(super) fn forget_rests(&mut self) {
        self.rests.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HANDLE: Uuid = Uuid::from_u128(2);

    fn at(milliseconds: u64) -> Time {
        Time(milliseconds * 1_000_000)
    }

    fn place(object: u8, dkey: Option<&str>) -> Place {
        (Uuid::from_u128(1), Key { object: [object; 24], dkey: dkey.map(Into::into) })
    }

    fn give(promises: &mut Promises, dkey: &str, (user, promise): (u64, u64), now: u64) -> bool {
        promises.give(place(1, Some(dkey)), HANDLE, Open { user, promise, begins: false }, at(now))
    }

    #[test]
    fn a_promise_covers_its_entry_and_its_folder_for_one_term() {
        let mut promises = Promises::default();
        assert!(give(&mut promises, "x", (1, 1), 0));
        let places =
            [place(1, Some("x")), place(1, None), place(1, Some("w")), place(0, None), place(2, None)];
        assert_eq!(
            places.each_ref().map(|place| promises.covers(place, at(21))),
            [true, true, false, false, false]
        );
        assert!(!promises.covers(&places[0], at(22)) && promises.is_idle());
    }

    #[test]
    fn a_promise_ends_by_its_own_number_or_with_its_use() {
        let (mut promises, entry) = (Promises::default(), place(1, Some("x")));
        assert!(give(&mut promises, "x", (1, 2), 0) && give(&mut promises, "x", (1, 3), 0));
        promises.end((HANDLE, 2));
        promises.end((Uuid::nil(), 3));
        assert!(promises.covers(&entry, at(1)));
        promises.end_of_user(HANDLE, 1);
        assert!(!promises.covers(&entry, at(1)));
    }

    #[test]
    fn an_entry_rests_for_as_long_as_it_keeps_changing() {
        let (mut promises, entry) = (Promises::default(), || place(1, Some("x")));
        assert!(give(&mut promises, "x", (1, 1), 0));
        let verdicts = [1, 2, 22, 900].map(|now| promises.judge(entry(), at(now)));
        assert_eq!(verdicts, [Verdict::FirstHeld, Verdict::Held, Verdict::Free, Verdict::Free]);
        assert!(!give(&mut promises, "x", (2, 2), 1899) && give(&mut promises, "y", (3, 3), 1899));
        assert!(give(&mut promises, "x", (2, 2), 1900));
    }

    #[test]
    fn repeated_requests_stay_within_the_budget() {
        let mut promises = Promises::default();
        assert_eq!(
            (0..2 * PROMISES_MAX).filter(|_| give(&mut promises, "x", (1, 1), 0)).count(),
            PROMISES_MAX
        );
        assert!(give(&mut promises, "x", (1, 1), 22));
    }
}
