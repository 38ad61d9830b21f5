//! Whether a client is writing a file, and who knows where that file ends, as a pure function. `dsp/testdata/write-states.txt` has every
//! state with every event.
//!
//! A file's entry stores its size. Writes to its array do not touch the entry, so the entry first gets a *mark*: the array may reach
//! further. The library has one such state for each open file. A mount has one for each file that it writes under a lease.
//!
//! ```text
//!         Mark            Marked               Close           Closed
//! Clean ────────► Marking ──────► Exclusive ─────────► Closing ──────► Clean
//!   │                                 │ Exposed           ▲
//!   │ SawMark          Join           ▼           Close   │           Failed: Marking, Closing → Marked
//!   └───────► Marked ──────────────► Shared ──────────────┘           Marked takes Mark and Close, too
//! ```
//!
//! # Invariants
//!
//! * A write reaches the array only in `Exclusive` or `Shared`, unless its transaction also stores the size.
//! * The mark is cleared only with no write in flight. A write that begins meanwhile sets it again.
//! * A client knows the end only while each of its writes has succeeded, and that end never falls. A cut reads the entry, which exposes it.

use std::cell::Cell;

/// Why nobody else writes to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// The mount holds the entry's write lease, and caches the size.
    WriteLease,
    /// Nobody has read the entry since this client has marked it, unless its vpool says otherwise at the close.
    EntryUnread {
        /// Where this client's writes to the array end.
        end: u64,
    },
}

/// How a client stands with the mark of one file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The entry has the size, as far as this client knows.
    #[default]
    Clean,
    /// The entry may have a mark on which this client does not rely. Its last close tries to clear it.
    Marked,
    /// The transaction that sets the mark is on its way.
    Marking,
    /// The mark stays until this client closes the file, and this client knows the size.
    Exclusive(Proof),
    /// The mark stays until this client closes the file. Only the shards know the size.
    Shared,
    /// The transaction that stores the size and clears the mark is on its way.
    Closing,
}

/// A phase, and the writes in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteState {
    phase: Phase,
    writes: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A write that may reach the array begins.
    BeginWrite,
    /// It has ended, and its bytes in the array reach this offset.
    Wrote(u64),
    /// It has failed or was given up, and may have changed the array.
    WriteInDoubt,
    /// The client is about to send the mark. One task at a time causes this and `Close`.
    Mark,
    /// The mark is stored.
    Marked(Option<Proof>),
    /// The client has read the mark while its use was stored. So no other client can clear it.
    Join,
    /// A read has found the mark.
    SawMark,
    /// The client has read the entry, or does not know what is in it.
    Exposed,
    /// The last handle is closed, or the write lease is to be given back.
    Close,
    /// The entry has the size, and no mark.
    Closed,
    /// The transaction of `Marking` or `Closing` was refused, has failed, or was given up.
    Failed,
    /// The caller takes over what is stored in the entry, or has lost it.
    Abandon,
}

/// What the caller has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    None,
    /// Write to the array.
    Write,
    /// Wait for the turn to change the entry, and see to the mark.
    AwaitMark,
    /// Send the mark.
    StoreMark,
    /// Leave the mark, because a write is in flight.
    KeepMark,
    /// Store the known size and clear the mark, in one transaction that rests on the proof.
    StoreSize(Proof),
    /// See that no other client uses the file, ask the shards for the size, store it, and clear the mark.
    AskShards,
}

/// The next state, and the action. `None`: the event cannot happen in this state.
fn step(WriteState { phase, writes }: WriteState, event: Event) -> Option<(WriteState, Action)> {
    use Phase::{Clean, Closing, Exclusive, Marked, Marking, Shared};
    use Proof::{EntryUnread, WriteLease};
    let (phase, action) = match (phase, event) {
        (Exclusive(_) | Shared, Event::BeginWrite | Event::Mark) => (phase, Action::Write),
        (_, Event::BeginWrite) => (phase, Action::AwaitMark),
        (Clean | Marked, Event::Mark) => (Marking, Action::StoreMark),
        (Marking | Closing, Event::Mark | Event::Join | Event::Close) => return None,
        (Marking, Event::Marked(proof)) => (proof.map_or(Shared, Exclusive), Action::Write),
        (Clean | Marked, Event::Join) => (Shared, Action::Write),
        (Exclusive(EntryUnread { end }), Event::Wrote(reached)) => {
            (Exclusive(EntryUnread { end: end.max(reached) }), Action::None)
        }
        (Exclusive(EntryUnread { .. }), Event::WriteInDoubt | Event::Exposed) => (Shared, Action::None),
        (Exclusive(WriteLease), Event::WriteInDoubt) | (Clean, Event::SawMark) => (Marked, Action::None),
        (_, Event::Close) if writes > 0 => (phase, Action::KeepMark),
        (Exclusive(proof), Event::Close) => (Closing, Action::StoreSize(proof)),
        (Marked | Shared, Event::Close) => (Closing, Action::AskShards),
        (Closing, Event::Closed) | (_, Event::Abandon) => (Clean, Action::None),
        (Marking | Closing, Event::Failed) => (Marked, Action::None),
        _ => (phase, Action::None),
    };
    let writes = match event {
        Event::BeginWrite => writes + 1,
        Event::Wrote(_) | Event::WriteInDoubt => writes.checked_sub(1)?,
        _ => writes,
    };
    Some((WriteState { phase, writes }, action))
}

/// The state of one file, which its tasks share.
#[derive(Default)]
pub(crate) struct Writing(Cell<WriteState>);

/// Something under way that ends with an event: with the one for its failure, if it is dropped.
#[must_use = "dropping it counts as a failure"]
pub(crate) struct UnderWay<'a> {
    writing: &'a Writing,
    last: Option<Event>,
    pub(crate) action: Action,
}

impl UnderWay<'_> {
    /// Changes the event with which it ends if it is dropped.
    pub(crate) fn or_else(mut self, event: Event) -> Self {
        self.last = self.last.and(Some(event));
        self
    }

    pub(crate) fn end(self, event: Event) {
        drop(self.or_else(event));
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.last.map(|event| self.writing.handle(event));
    }
}

impl Writing {
    pub(crate) fn handle(&self, event: Event) -> Action {
        let state = self.0.get();
        let (next, action) = step(state, event).unwrap_or_else(|| panic!("{event:?} in {state:?}"));
        assert!(action != Action::Write || next.holds_mark(), "a write to the array of an unmarked file");
        let clears = matches!(action, Action::StoreSize(_) | Action::AskShards);
        assert!(!clears || next.writes == 0, "a mark is cleared while a write is in flight");
        self.0.set(next);
        action
    }

    /// Handles [`Event::BeginWrite`], [`Event::Mark`] or [`Event::Close`].
    pub(crate) fn begin(&self, event: Event) -> UnderWay<'_> {
        let action = self.handle(event);
        let last = match action {
            _ if event == Event::BeginWrite => Some(Event::WriteInDoubt),
            Action::StoreMark | Action::StoreSize(_) | Action::AskShards => Some(Event::Failed),
            _ => None,
        };
        UnderWay { writing: self, last, action }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.0.get().phase
    }

    /// Whether this client may write to the array.
    pub(crate) fn holds_mark(&self) -> bool {
        self.0.get().holds_mark()
    }

    pub(crate) fn has_writes_in_flight(&self) -> bool {
        self.0.get().writes > 0
    }
}

impl WriteState {
    fn holds_mark(self) -> bool {
        matches!(self.phase, Phase::Exclusive(_) | Phase::Shared)
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use super::*;

    const UNREAD: Proof = Proof::EntryUnread { end: 5 };
    const PHASES: [Phase; 7] = [
        Phase::Clean,
        Phase::Marked,
        Phase::Marking,
        Phase::Exclusive(Proof::WriteLease),
        Phase::Exclusive(UNREAD),
        Phase::Shared,
        Phase::Closing,
    ];
    const EVENTS: [Event; 15] = [
        Event::BeginWrite,
        Event::Wrote(3),
        Event::Wrote(9),
        Event::WriteInDoubt,
        Event::Mark,
        Event::Marked(Some(Proof::WriteLease)),
        Event::Marked(Some(Proof::EntryUnread { end: 0 })),
        Event::Marked(None),
        Event::Join,
        Event::SawMark,
        Event::Exposed,
        Event::Close,
        Event::Closed,
        Event::Failed,
        Event::Abandon,
    ];
    const HEADING: &str = "\
# Every state of a file that a client may be writing, with every event: `step` in dsp/src/file/state.rs.
# The test there compares it. WRITE_GOLDEN=1 has the test write it.
#
# Under each state: the event, the next phase, and the action. Events that change neither the phase nor ask for an action are left out.
# `impossible`: the client cannot cause the event in this state, and asserts that.
";

    fn states() -> impl Iterator<Item = WriteState> {
        PHASES.into_iter().flat_map(|phase| [0, 1].map(|writes| WriteState { phase, writes }))
    }

    #[test]
    fn every_state_and_event_match_the_golden_table() {
        let mut text = HEADING.to_owned();
        for state in states() {
            writeln!(
                text,
                "\n{:?}, with {} in flight",
                state.phase,
                ["no write", "a write"][state.writes as usize]
            )
            .unwrap();
            for event in EVENTS {
                let outcome = match step(state, event) {
                    None => "impossible".to_owned(),
                    Some((next, Action::None)) if next.phase == state.phase => continue,
                    Some((next, Action::None)) => format!("-> {:?}", next.phase),
                    Some((next, action)) => format!("-> {:<36}{action:?}", format!("{:?}", next.phase)),
                };
                writeln!(text, "    {:<40}{outcome}", format!("{event:?}")).unwrap();
            }
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/write-states.txt");
        if std::env::var_os("WRITE_GOLDEN").is_some() {
            std::fs::write(path, &text).unwrap();
        }
        assert_eq!(text, std::fs::read_to_string(path).unwrap(), "{path}");
    }

    /// The golden table can be written again. These rules hold for any table.
    #[test]
    fn every_transition_keeps_the_rules() {
        let end_of = |phase| match phase {
            Phase::Exclusive(Proof::EntryUnread { end }) => Some(end),
            _ => None,
        };
        for (state, event) in states().flat_map(|state| EVENTS.map(|event| (state, event))) {
            let Some((next, action)) = step(state, event) else { continue };
            let case = format!("{event:?} in {state:?}");
            assert!(action != Action::Write || next.holds_mark(), "{case}");
            assert!(
                next.phase != Phase::Closing || state.phase == Phase::Closing || state.writes == 0,
                "{case}"
            );
            assert!(
                !next.holds_mark() || state.holds_mark() || matches!(event, Event::Marked(_) | Event::Join),
                "{case}"
            );
            assert!(event != Event::WriteInDoubt || !matches!(next.phase, Phase::Exclusive(_)), "{case}");
            assert!(end_of(next.phase).is_none() || end_of(state.phase) <= end_of(next.phase), "{case}");
        }
    }
}
