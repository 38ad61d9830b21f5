//! The states of the link to one secondary, as a pure function. `dsr/service/testdata/link-states.txt` has every state with every event.
//!
//! ```text
//!        Connect              Greeting             Copied
//! Idle ─────────► Connecting ─────────► Resyncing ────────► InSync      GaveUp: a state with a session → Lost
//!  │ Resume                        Reconciled                ▲ ▲        Drop:   any state but Fenced → Idle
//!  ├────────► Reconciling ───────────────────────────────────┘ │        Fence:  any state → Fenced
//!  └───────────────────────────────────────────────────────────┘
//!    Resume, if nothing differs
//! ```

/// How a primary stands with one secondary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// There is no secondary. A write is local.
    Idle,
    /// A resync waits for the secondary's greeting. A write is local.
    Connecting,
    /// A write is sent if the cursor has reached its file.
    Resyncing,
    /// The secondary has all acknowledged writes, but may differ in others from the last term. A write waits until log and heap are equal.
    Reconciling,
    /// A write is sent. This state begins before the mirror reports it; until the report, the link may be dropped without the leader.
    InSync,
    /// The session has given up. A write is still tried. If that fails, it waits until the secondary is dropped.
    Lost {
        /// The leader may still count on the secondary.
        was_in_sync: bool,
    },
    /// The term is over. A write fails, except `Close`. One that has entered before may still reach the local media.
    Fenced,
}

impl LinkState {
    /// Whether the link has a session.
    pub fn has_session(self) -> bool {
        matches!(self, Self::Resyncing | Self::Reconciling | Self::InSync | Self::Lost { .. })
    }

    /// Whether the secondary has all acknowledged writes. That stays true when it is lost, because no write is acknowledged without it.
    pub fn is_complete(self) -> bool {
        matches!(self, Self::Reconciling | Self::InSync | Self::Lost { was_in_sync: true })
    }
}

/// What happens to a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A resync is wanted. `Drop` comes right before it.
    Connect,
    /// The secondary of a resync has answered.
    Greeting {
        /// The link was dropped since that resync was wanted: it is of an older generation.
        is_stale: bool,
    },
    /// A secondary that was in sync in the last term stays so.
    Resume {
        /// One of the two replicas has dirty regions.
        differs: bool,
    },
    /// The resync has copied everything.
    Copied,
    /// The regions of `Resume` are equal.
    Reconciled,
    /// The session cannot reach the secondary, or that refuses a change.
    GaveUp,
    /// The primary goes on without the secondary.
    Drop,
    /// The term is over.
    Fence,
}

/// What a transition does beside changing the state. No action waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Makes the greetings stale that are under way.
    NextGeneration,
    /// Takes the session that comes with the event, and its regions to reconcile.
    Attach,
    /// Forgets that changes have failed or were refused: the resync compares their regions.
    ForgetFailures,
    /// No file counts as copied.
    RewindCursor,
    /// All files count as copied.
    FinishCursor,
    /// Remembers the session as the last one in sync, also in the list of absences.
    RecordInSync,
    /// Forgets the regions to reconcile, if there are any.
    EndReconciliation,
    /// Remembers what the secondary has for certain, to tell later whether its disk has gone back.
    RecordMark,
    /// Lists the secondary as absent, so that a later term knows what it has missed.
    RecordAbsence,
    /// Ends the session. The changes that wait for it go on.
    DropSession,
    /// Ends the session. The changes that wait for it fail.
    FenceSession,
}

/// The next state, and the actions in their order. `None`: the sender cannot cause this event in this state.
pub fn step(state: LinkState, event: Event) -> Option<(LinkState, &'static [Action])> {
    use Action::*;
    use LinkState::*;
    Some(match (state, event) {
        (_, Event::Greeting { is_stale: true }) => (state, &[]),
        (Fenced, Event::Connect | Event::Greeting { .. } | Event::Drop | Event::Fence) => (Fenced, &[]),

        (Idle, Event::Connect) => (Connecting, &[]),
        (Connecting, Event::Greeting { .. }) => (Resyncing, &[Attach, ForgetFailures]),
        (Resyncing, Event::Copied) => (InSync, &[RecordInSync]),

        (Idle, Event::Resume { differs: true }) => (Reconciling, &[Attach, FinishCursor, RecordInSync]),
        (Idle, Event::Resume { differs: false }) => (InSync, &[Attach, FinishCursor, RecordInSync]),
        (Reconciling, Event::Reconciled) => (InSync, &[EndReconciliation]),

        (Resyncing, Event::GaveUp) => (Lost { was_in_sync: false }, &[]),
        (Reconciling | InSync, Event::GaveUp) => (Lost { was_in_sync: true }, &[]),

        (Idle | Connecting, Event::Drop) => (Idle, &[NextGeneration]),
        (Resyncing | Lost { was_in_sync: false }, Event::Drop) => {
            (Idle, &[NextGeneration, RewindCursor, DropSession])
        }
        (Reconciling | InSync | Lost { was_in_sync: true }, Event::Drop) => {
            (Idle, &[NextGeneration, RewindCursor, EndReconciliation, RecordMark, RecordAbsence, DropSession])
        }

        (Idle | Connecting, Event::Fence) => (Fenced, &[]),
        (Resyncing | Lost { was_in_sync: false }, Event::Fence) => (Fenced, &[RewindCursor, FenceSession]),
        // No absence: the secondary has missed nothing, and may be the next primary.
        (Reconciling | InSync | Lost { was_in_sync: true }, Event::Fence) => {
            (Fenced, &[RewindCursor, EndReconciliation, RecordMark, FenceSession])
        }

        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use super::{LinkState::*, *};

    const STATES: [LinkState; 8] = [
        Idle,
        Connecting,
        Resyncing,
        Reconciling,
        InSync,
        Lost { was_in_sync: false },
        Lost { was_in_sync: true },
        Fenced,
    ];

    const EVENTS: [Event; 10] = [
        Event::Connect,
        Event::Greeting { is_stale: false },
        Event::Greeting { is_stale: true },
        Event::Resume { differs: true },
        Event::Resume { differs: false },
        Event::Copied,
        Event::Reconciled,
        Event::GaveUp,
        Event::Drop,
        Event::Fence,
    ];

    const HEADING: &str = "\
# Every state of the link from a primary to a secondary, with every event: `step` in dsr/service/src/primary/link/states.rs.
# The test there compares it. WRITE_GOLDEN=1 has the test write it. dsr/service/tests/copies/link.rs takes a sender through each transition.
#
# Under each state: the event, the next state, and the actions in their order.
# `ignored`: nothing changes. `impossible`: the sender cannot cause the event in this state, and asserts that.
";

    #[test]
    fn every_state_and_event_match_the_golden_table() {
        let mut text = HEADING.to_owned();
        for state in STATES {
            writeln!(text, "\n{state:?}").unwrap();
            for event in EVENTS {
                let outcome = match step(state, event) {
                    None => "impossible".to_owned(),
                    Some((next, [])) if next == state => "ignored".to_owned(),
                    Some((next, actions)) => {
                        let actions = Vec::from_iter(actions.iter().map(|action| format!("{action:?}")));
                        format!("-> {:<13}{}", format!("{next:?}"), actions.join(", "))
                    }
                };
                writeln!(text, "  {:<31}{}", format!("{event:?}"), outcome.trim_end()).unwrap();
            }
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/link-states.txt");
        if std::env::var_os("WRITE_GOLDEN").is_some() {
            std::fs::write(path, &text).unwrap();
        }
        let golden = std::fs::read_to_string(path).unwrap();
        for (index, (found, expected)) in text.lines().zip(golden.lines()).enumerate() {
            assert_eq!(found, expected, "line {} of {path}", index + 1);
        }
        assert_eq!(text.lines().count(), golden.lines().count(), "lines of {path}");
    }

    /// The golden table can be written again. These rules hold for any table.
    #[test]
    fn every_transition_keeps_the_rules() {
        for (state, event) in STATES.into_iter().flat_map(|state| EVENTS.map(|event| (state, event))) {
            let Some((next, actions)) = step(state, event) else {
                assert!(!matches!(event, Event::Drop | Event::Fence), "{event:?} may come in {state:?}");
                continue;
            };
            let (has, case) = (|action| actions.contains(&action), format!("{event:?} in {state:?}"));
            let (joins, leaves) =
                (!state.is_complete() && next.is_complete(), state.is_complete() && !next.is_complete());
            assert_eq!(next == Fenced, state == Fenced || event == Event::Fence, "{case}");
            assert_eq!(has(Action::Attach), !state.has_session() && next.has_session(), "{case}");
            assert_eq!(has(Action::DropSession), state.has_session() && next == Idle, "{case}");
            assert_eq!(has(Action::FenceSession), state.has_session() && next == Fenced, "{case}");
            assert_eq!(has(Action::RecordInSync), joins, "{case}");
            assert_eq!(has(Action::RecordMark), leaves, "{case}");
            assert_eq!(has(Action::RecordAbsence), leaves && event == Event::Drop, "{case}");
        }
    }
}
