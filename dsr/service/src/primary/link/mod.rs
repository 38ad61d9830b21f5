//! The link from a primary to one secondary. Its state changes only here, by the transitions of [`states`]. Writes only read it.
//!
//! # Invariants
//!
//! * `Fenced` is final.
//! * The link has a session exactly in the states that say so. That session has given up exactly in `Lost`.
//! * Before a resync the cursor is at its start. While the secondary has all acknowledged writes, the cursor is at its end.
//! * Regions to reconcile exist only with a session that was in sync.

pub mod states;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_dsm::rpc::marks::Mark;
use daos_xstream::Env;

use self::states::{Action, Event, LinkState, step};
use super::{
    sender::Inner,
    session::{Session, SessionState},
};
use crate::{
    records::{absences::Departure, doubts::Doubts},
    resync::reconcile::Reconciliation,
};

/// The state of a link, and what belongs to that state.
pub struct Link<E: Env> {
    state: Cell<LinkState>,
    /// Rises with each `Drop`, so that a resync that is wanted no more can be told.
    generation: Cell<u64>,
    session: RefCell<Option<Rc<Session<E>>>>,
    /// It stays when the session is lost: the writes that are still tried must not overtake it.
    reconciliation: RefCell<Option<Rc<Reconciliation>>>,
    /// The number of the last session in sync. It outlives that session: the sender's dirty regions say what that replica lacks when it returns.
    last_in_sync: Cell<Option<u64>>,
    /// What that replica had for certain when its session ended.
    last_mark: Cell<Option<Mark>>,
}

/// What comes with `Greeting` and `Resume`.
type Offer<E> = (Rc<Session<E>>, Option<Rc<Reconciliation>>);

impl<E: Env> Default for Link<E> {
    fn default() -> Self {
        let (generation, session, reconciliation, last_in_sync, last_mark) = Default::default();
        Self {
            state: Cell::new(LinkState::Idle),
            generation,
            session,
            reconciliation,
            last_in_sync,
            last_mark,
        }
    }
}

impl<E: Env> Link<E> {
    pub fn state(&self) -> LinkState {
        self.state.get()
    }

    pub fn is_fenced(&self) -> bool {
        self.state() == LinkState::Fenced
    }

    pub fn generation(&self) -> u64 {
        self.generation.get()
    }

    pub fn session(&self) -> Option<Rc<Session<E>>> {
        self.session.borrow().clone()
    }

    pub fn reconciliation(&self) -> Option<Rc<Reconciliation>> {
        self.reconciliation.borrow().clone()
    }

    /// Whether this is the link's session, and its secondary has all acknowledged writes and takes more. Unlike
    /// [`is_complete`](LinkState::is_complete), this is false in `Lost`.
    pub fn is_in_sync_by(&self, session: &Session<E>) -> bool {
        matches!(self.state(), LinkState::Reconciling | LinkState::InSync) && self.holds(session)
    }

    fn holds(&self, session: &Session<E>) -> bool {
        self.session.borrow().as_deref().is_some_and(|own| std::ptr::eq(own, session))
    }

    pub fn last_in_sync(&self) -> Option<u64> {
        self.last_in_sync.get()
    }

    pub fn last_mark(&self) -> Option<Mark> {
        self.last_mark.get()
    }

    /// The dirty regions no longer say what the last replica in sync lacks.
    pub fn forget_last_in_sync(&self) {
        self.last_in_sync.set(None);
    }

    fn attached(&self) -> Rc<Session<E>> {
        self.session().expect("the state has a session")
    }

    fn end_session(&self, end: SessionState) {
        self.session.take().expect("the state has a session").end(end);
    }
}

impl<E: Env> Inner<E> {
    /// Takes the link through an event that brings no session.
    pub fn handle(&self, event: Event) {
        self.transition(event, None);
    }

    /// Takes the link through `Greeting` or `Resume`. Returns whether it has taken the session.
    pub fn offer(
        self: &Rc<Self>,
        event: Event,
        session: &Rc<Session<E>>,
        reconciliation: Option<Rc<Reconciliation>>,
    ) -> bool {
        self.transition(event, Some((session.clone(), reconciliation)));
        let is_taken = self.link.holds(session);
        if is_taken {
            let sender = Rc::downgrade(self);
            session
                .on_give_up(move || sender.upgrade().iter().for_each(|sender| sender.handle(Event::GaveUp)));
        }
        is_taken
    }

    fn transition(&self, event: Event, mut offer: Option<Offer<E>>) {
        let state = self.link.state();
        let Some((next, actions)) = step(state, event) else {
            panic!("{event:?} cannot happen to a link of vpool {} in {state:?}", self.vpool)
        };
        assert!(state != LinkState::Fenced || next == state, "a link leaves the fence for {next:?}");
        self.check_cursor();
        self.link.state.set(next);
        actions.iter().for_each(|action| self.perform(*action, &mut offer));
        self.check_cursor();
        self.check_session();
    }

    fn perform(&self, action: Action, offer: &mut Option<Offer<E>>) {
        let link = &self.link;
        match action {
            Action::NextGeneration => link.generation.update(|generation| generation + 1),
            Action::Attach => {
                let (session, reconciliation) = offer.take().expect("the event comes with a session");
                link.session.replace(Some(session));
                link.reconciliation.replace(reconciliation);
            }
            Action::ForgetFailures => self.dirty.forget_failures(),
            Action::RewindCursor => self.resync.cursor.rewind(),
            Action::FinishCursor => self.resync.cursor.finish(),
            Action::RecordInSync => {
                let (session, reconciliation) = (link.attached().number, link.reconciliation());
                link.last_in_sync.set(Some(session));
                if let Some(absences) = self.dirty.absences() {
                    absences.arrive(
                        session,
                        reconciliation.as_ref().map_or(&Doubts::default(), |it| it.regions()),
                    );
                }
            }
            Action::EndReconciliation => drop(link.reconciliation.take()),
            Action::RecordMark => link.last_mark.set(self.marks().map(|[_, now]| now)),
            Action::RecordAbsence => {
                if let Some(absences) = self.dirty.absences() {
                    let session = link.attached().number;
                    absences.depart(
                        session,
                        Departure::Dropped,
                        link.last_mark(),
                        self.dirty.regions().clone(),
                    );
                }
            }
            Action::DropSession => link.end_session(SessionState::Dropped),
            Action::FenceSession => link.end_session(SessionState::Fenced),
        }
    }

    /// The resync moves the cursor between transitions, so this is checked before each of them, too.
    fn check_cursor(&self) {
        let (state, cursor) = (self.link.state(), &self.resync.cursor);
        match state {
            LinkState::Idle | LinkState::Connecting => {
                assert!(cursor.is_at_start(), "files count as copied while the link is {state:?}")
            }
            _ if state.is_complete() => {
                assert!(cursor.is_at_end(), "writes to some files are not sent while the link is {state:?}")
            }
            _ => {}
        }
    }

    fn check_session(&self) {
        let (state, session) = (self.link.state(), self.link.session());
        let expected = match state {
            LinkState::Lost { .. } => Some(SessionState::Lost),
            _ => state.has_session().then_some(SessionState::Active),
        };
        assert_eq!(session.map(|session| session.state()), expected, "the session of a link in {state:?}");
        match self.link.reconciliation.borrow().is_some() {
            true => assert!(
                matches!(state, LinkState::Reconciling | LinkState::Lost { was_in_sync: true }),
                "a link in {state:?} has regions to reconcile"
            ),
            false => assert_ne!(state, LinkState::Reconciling, "the link has no regions to reconcile"),
        }
    }
}
