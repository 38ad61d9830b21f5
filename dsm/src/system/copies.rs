//! Which of the storages of an engine serves, and which others could.
//!
//! An engine may have its storage copied to other engines. If it dies, a stand-in serves with a copy: a process of the same rank, beside one of
//! those. What the engine has when it is back is a copy then, until it has everything again.
//!
//! # Invariants
//!
//! * One storage of a rank serves. Another one may take over if it is whole: it has all that was acknowledged.
//! * Replicas of the metadata agree that a storage is not whole before anybody is answered without it.
//! * Sessions of copying have numbers that grow. Who takes over lets nobody write to his storage any more who has begun before.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use daos_xstream::{Address, Bug, Clock, Env, Time, rpc::Status};
use uuid::Uuid;

use super::{
    Member, System,
    storages::{Content, Other, Place, Storages},
};
use crate::{
    engines::over_network,
    refusal::Refusal,
    rpc::{
        engine::{CopyAsked, CopyReport, CopyState, CopyTo, Duties, DutiesAsked, FormerCopy, LEASE, StandIn},
        members::CopyEntry,
    },
};

/// How long a storage that has taken over may need until it serves, before the other one is asked.
pub(super) const START_MAX: Duration = Duration::from_secs(10);
/// How long a stand-in still serves once the engine has everything again: nobody is to wait for both changes in one call.
const HANDOVER_PAUSE: Duration = Duration::from_secs(2);
/// How long a storage that is leaving serves again, after its heir could not. Each attempt makes calls wait.
const FALLBACK_COUNTS: Duration = Duration::from_secs(60);

/// Addresses of each target of an engine.
type Targets = Vec<Vec<Address>>;

/// What the leader knows of storages.
#[derive(Default)]
pub struct Copies {
    pub(super) known: RefCell<BTreeMap<u32, Storages>>,
    /// Engines that are there while another one stands in for them: since when, their incarnations, and their targets.
    pub(super) waiting: RefCell<BTreeMap<u32, (Time, Uuid, Targets)>>,
    /// When engines have started last.
    pub(super) starting: RefCell<BTreeMap<u32, Time>>,
    /// When a storage has taken over last.
    taken_over: RefCell<BTreeMap<u32, Time>>,
    /// The same of a storage that is leaving.
    fallen_back: RefCell<BTreeMap<u32, Time>>,
    /// How far copying has come, as engines say.
    reports: RefCell<BTreeMap<u32, Vec<CopyReport>>>,
    /// What engines have said last of their devices.
    moves: RefCell<BTreeMap<u32, u64>>,
    /// Engines that cannot hold copies, and since when.
    missed_holders: RefCell<BTreeMap<u32, Time>>,
    /// Engines that are away while another one stands in for them, and since when.
    missed_owners: RefCell<BTreeMap<u32, Time>>,
    /// Engines that have failed to take their storage back, and when they did first. They stay here until they have everything.
    failed_owners: RefCell<BTreeMap<u32, Time>>,
    /// Those of them that are awaited no more.
    pub(super) unfit: RefCell<BTreeSet<u32>>,
    /// Engines that have everything again while another one still stands in for them, and since when.
    returned: RefCell<BTreeMap<u32, Time>>,
    /// Ranks whose last request for a lease was refused, because their storage is leaving.
    pub(super) dismissed: RefCell<BTreeSet<u32>>,
    /// Engines that have not taken a copy to its end, and when.
    pub(super) refused: RefCell<BTreeMap<u32, Time>>,
}

impl Copies {
    /// What replicas have agreed on.
    pub fn new(known: BTreeMap<u32, Storages>) -> Self {
        Self { known: RefCell::new(known), ..Self::default() }
    }

    /// The storages of a rank.
    pub fn of(&self, rank: u32) -> Storages {
        self.known.borrow().get(&rank).cloned().unwrap_or_default()
    }
}

impl<E: Env> System<E> {
    /// Takes up what replicas have agreed on.
    pub fn take_up_copies(&self) {
        if self.env.planted(Bug::ForgottenTurn) {
            for storages in
                self.copies.known.borrow_mut().values_mut().filter(|storages| storages.stands_in())
            {
                *storages = storages.clone().taken_over_by(Place::Own);
            }
        }
        self.reach.set_away(self.is_stood_in(self.config.rank));
        let known = self.copies.known.borrow();
        known.iter().for_each(|(rank, storages)| self.reach.set_copies(*rank, storages.wanted));
    }

    /// Whether a copy of a storage serves.
    pub fn is_stood_in(&self, rank: u32) -> bool {
        self.copies.of(rank).stands_in()
    }

    /// What an administrator hears of the copies of a storage.
    pub fn copies_of(&self, rank: u32) -> Vec<CopyEntry> {
        let (storages, reports) = (self.copies.of(rank), self.copies.reports.borrow());
        let serving = Other { place: storages.serves, content: Content::Unknown, session: 0 };
        let entry = |other: &Other| {
            let Place::At(holder) = other.place else { return None };
            let serves = other.place == storages.serves;
            // Who serves brings everything to the engine itself.
            let own = storages.others.iter().find(|other| other.place == Place::Own);
            let copied = own.filter(|_| serves).unwrap_or(other);
            let is_reported = |report: &&CopyReport| report.session == copied.session;
            let (is_whole, reported) =
                (copied.can_serve(), reports.get(&rank).into_iter().flatten().find(is_reported));
            let progress = reported.map(|report| report.progress).unwrap_or_default();
            Some(CopyEntry { holder, serves, is_whole, progress, is_there: self.can_hold(holder) })
        };
        // The storage of a drained engine is at home where it serves.
        let serving = (storages.is_at(Place::Own) || !self.wishes.of(rank).is_drained).then_some(serving);
        serving.iter().chain(&storages.others).filter_map(entry).collect()
    }

    /// Who has everything that an engine has stored, besides that engine.
    pub fn whole_copy_of(&self, rank: u32) -> Option<u32> {
        let storages = self.copies.of(rank);
        let whole = storages.others.iter().filter(|other| other.can_serve()).map(|other| other.place);
        [storages.serves].into_iter().chain(whole).find_map(|place| match place {
            Place::At(holder) => Some(holder),
            Place::Own => None,
        })
    }

    /// The copies that an engine had are lost. Whoever was copied there may be away, and cannot say so.
    pub fn lose_copies_at(&self, holder: u32) -> Result<(), Refusal> {
        let known = self.copies.known.borrow().clone();
        known.into_iter().try_for_each(|(rank, mut before)| {
            // The empty disk that comes in its place must not serve.
            let heir =
                before.others.iter().filter(|other| other.may_serve()).max_by_key(|other| other.content);
            if let Some(heir) = heir.filter(|_| before.serves == Place::At(holder)).map(|heir| heir.place) {
                before = before.taken_over_by(heir);
            }
            let is_there = |other: &Other| other.may_serve() && other.place == Place::At(holder);
            self.agree(rank, before.strike_off(|other| is_there(other).then_some(Content::Unknown)))
        })
    }

    /// Engines whose storage serves beside this one, or shall.
    pub fn served_at(&self, holder: u32) -> Vec<u32> {
        let known = self.copies.known.borrow();
        known
            .iter()
            .filter(|(_, storages)| storages.serves == Place::At(holder))
            .map(|(rank, _)| *rank)
            .collect()
    }

    /// The storage of an engine that is served from its copy is given up: whatever comes in its place has nothing yet.
    pub fn forget_storage(&self, rank: u32) -> Result<(), Refusal> {
        self.copies.waiting.borrow_mut().remove(&rank);
        let forget = |other: &Other| (other.place == Place::Own).then_some(Content::Unknown);
        self.agree(rank, self.copies.of(rank).strike_off(forget))
    }

    /// All storages of an engine are lost. It may begin anew.
    pub fn lose_storages(&self, rank: u32) -> Result<(), Refusal> {
        let before = self.copies.of(rank);
        let session = before.last + 1;
        match before == Storages::default() {
            true => Ok(()),
            false => self.agree(
                rank,
                Storages { wanted: before.wanted, last: session, turn: session, ..Storages::default() },
            ),
        }
    }

    /// Refuses who serves with a storage whose turn it is not.
    pub fn check_copies(&self, rank: u32, copies: Option<&CopyAsked>) -> Result<(), Refusal> {
        let storages = self.copies.of(rank);
        match copies {
            Some(copies) if (storages.stands_in(), storages.turn) == (copies.stands_in, copies.turn) => {
                Ok(())
            }
            Some(_) => Err(Refusal::new(Status::TRY_AGAIN, "another storage of this engine serves now")),
            None if !storages.stands_in() => Ok(()),
            None => {
                let text = format!(
                    "what engine {rank} has stored is served from its copy; set `copies: {}` in its server file again, and it gets that",
                    storages.wanted.max(1)
                );
                Err(Refusal::new(Status::NOT_PERMITTED, text))
            }
        }
    }

    /// An engine is about to serve that was not in. Copies that it has not brought everything to all along lack what it acknowledges from now on.
    pub fn begin_uncopied(&self, rank: u32, copies: Option<&CopyAsked>) -> Result<(), Refusal> {
        let storages = self.copies.of(rank);
        let Some(copies) = copies else {
            // Nobody notes what it changes.
            let storages =
                storages.strike_off(|other| (other.content != Content::Unknown).then_some(Content::Unknown));
            return self.agree(rank, Storages { wanted: 0, ..storages });
        };
        let content = |other: &Other| match copies.state_of(other.session) {
            // A new life of the engine.
            None if other.can_serve() => Some(Content::Behind),
            None => Some(Content::Unknown),
            Some(CopyState::Whole) => None,
            Some(_) => other.may_serve().then_some(Content::Unknown),
        };
        let mut storages = storages.strike_off(content);
        // It has resumed copying to those that are left.
        storages
            .others
            .iter_mut()
            .filter(|other| other.can_serve())
            .for_each(|other| other.content = Content::Whole);
        self.agree(rank, storages)
    }

    /// The targets beside which a storage of this rank lies, if they are there.
    pub fn targets_at(&self, rank: u32, place: Place) -> Option<Targets> {
        let Place::At(holder) = place else { return self.waiting(rank) };
        let engines = self.engines.borrow();
        let member = engines.get(&holder).filter(|member| member.is_in && !self.is_stood_in(holder))?;
        Some(member.join.targets.clone())
    }

    /// The targets of an engine for which another one stands in, if it is there and has no order to stop.
    pub fn waiting(&self, rank: u32) -> Option<Targets> {
        let (_, life, targets) = self.waiting_process(rank)?;
        (!self.has_to_stop(rank, life)).then_some(targets)
    }

    /// When such an engine has reported last, its incarnation and its targets, also if it is stopping.
    pub(super) fn waiting_process(&self, rank: u32) -> Option<(Time, Uuid, Targets)> {
        let waiting = self.copies.waiting.borrow();
        waiting.get(&rank).filter(|(heard, ..)| self.env.clock().now().since(*heard) < LEASE).cloned()
    }

    /// An engine that is gone, and about to be served from another storage.
    pub fn expected(&self) -> Option<u32> {
        let (now, engines) = (self.env.clock().now(), self.engines.borrow());
        let is_in = |rank: &u32| engines.get(rank).is_some_and(|member| member.is_in);
        let taken_over = self.copies.taken_over.borrow();
        let mut expected =
            taken_over.iter().filter(|(rank, since)| now.since(**since) < START_MAX && !is_in(rank));
        expected.next().map(|(rank, _)| *rank)
    }

    /// Whether an engine runs, and not only who stands in for it.
    fn can_hold(&self, rank: u32) -> bool {
        !self.is_stood_in(rank) && self.engines.borrow().get(&rank).is_some_and(|member| member.is_in)
    }

    /// Whether an engine that is missed may be back soon.
    fn is_awaited(&self, rank: u32, missed: &RefCell<BTreeMap<u32, Time>>, for_long: Duration) -> bool {
        let now = self.env.clock().now();
        let since = *missed.borrow_mut().entry(rank).or_insert(now);
        now.since(since) < for_long && !self.wishes.of(rank).is_unawaited
    }

    /// Whether nobody keeps a storage of a rank any more. A new leader does not know that yet.
    pub(super) fn is_forsaken(&self, rank: u32, place: Place) -> bool {
        match place {
            Place::Own => self.waiting(rank).is_none() && self.reach.is_settled(),
            Place::At(holder) => {
                // Who stands in for the holder has nothing that others have brought.
                let is_gone = self.reach.is_out(holder) && !self.engines.borrow().contains_key(&holder);
                is_gone || self.is_stood_in(holder)
            }
        }
    }

    /// What an engine has to do for copies, by what it says of its own. Replicas have agreed on what follows from that.
    pub async fn duties(&self, asked: &DutiesAsked) -> Result<Duties, Refusal> {
        let DutiesAsked { own: asked, holds } = asked;
        self.check_copies(asked.rank, Some(asked))?;
        if self.copies.moves.borrow_mut().insert(asked.rank, asked.moves) != Some(asked.moves)
            && let Some(member) = self.engines.borrow_mut().get_mut(&asked.rank)
        {
            // Large pools take long to open.
            member.begun = self.env.clock().now();
        }
        self.check_opened(asked)?;
        self.copies.reports.borrow_mut().insert(asked.rank, asked.reports.clone());
        let copies = self.consider(asked)?;
        let former = self.former(asked.rank, holds);
        // What an engine holds for others is on its machine, and not with who stands in for it.
        let stand_ins = if asked.stands_in { Vec::new() } else { self.stand_ins(asked.rank) };
        if let Some(session) = &self.session {
            session.settled().await?;
        }
        Ok(Duties { copies, stand_ins, former, is_stopped: self.wishes.of(asked.rank).is_stopped })
    }

    /// Which storages are whole, and where an engine has to copy its own to.
    fn consider(&self, asked: &CopyAsked) -> Result<Vec<CopyTo>, Refusal> {
        let (rank, mut storages) = (asked.rank, self.copies.of(asked.rank));
        let others = self.register.engines()?.len().saturating_sub(1);
        storages.wanted = asked.wanted.min(u8::try_from(others).unwrap_or(u8::MAX));
        let delays = self.repair_delays()?;
        let is_lost = self.is_engine_lost(asked, &storages, delays.own);
        for index in (0..storages.others.len()).rev() {
            let before = storages.others[index];
            let state = asked.state_of(before.session);
            let is_forsaken = self.is_forsaken(rank, before.place);
            let missed = &self.copies.missed_holders;
            // One that is being taken in may fail in that again and again.
            let engine = before.place.engine(rank);
            if self.can_hold(engine) || (!is_forsaken && self.env.planted(Bug::EndlessWait)) {
                missed.borrow_mut().remove(&engine);
            }
            let is_whole = state == Some(CopyState::Whole) && !is_forsaken;
            if is_whole {
                storages.others[index].content = Content::Whole;
            }
            if !is_forsaken && state != Some(CopyState::Lost) && (is_whole || !before.can_serve()) {
                continue;
            }
            let patience =
                if self.waiting(engine).is_some() { delays.held_while_resyncing } else { delays.held };
            let moves_on = match before.place {
                Place::Own => None,
                // Who has only started again has forgotten the session, and lacks little.
                Place::At(_) if !is_forsaken && before.can_serve() => None,
                Place::At(holder) => {
                    Some(holder).filter(|holder| !is_forsaken || !self.is_awaited(*holder, missed, patience))
                }
            };
            // What nobody has begun is no news.
            if moves_on.is_none() && !before.can_serve() && state.is_none() {
                continue;
            }
            let session = storages.new_session();
            // What comes from now on is acknowledged without it.
            let content =
                if before.can_serve() || state.is_some() { Content::Unknown } else { before.content };
            let mut other = Some(Other { session, content, ..before });
            storages.others.remove(index);
            if let Some(holder) = moves_on {
                if !is_forsaken {
                    self.copies.refused.borrow_mut().insert(holder, self.env.clock().now());
                }
                // One that was only to relieve somebody goes nowhere else.
                let is_needed = storages.whole() < usize::from(storages.wanted);
                let next = self.next_holder(rank, &storages, Some(holder)).filter(|_| is_needed);
                other = next.map(|next| Other { place: Place::At(next), content: Content::Unknown, session });
            }
            other.into_iter().for_each(|other| storages.others.insert(index, other));
        }
        self.follow_drains(rank, &mut storages);
        self.choose_holders(rank, &mut storages, is_lost);
        self.agree(rank, storages.clone())?;
        let copy_to = |other: &Other| {
            let targets = self.targets_at(rank, other.place);
            // It goes on as it does until it is known whether the holder is there. But it does not wait for a copy that was struck off.
            let goes_on = asked.state_of(other.session).is_some()
                && (other.can_serve() || !self.is_forsaken(rank, other.place));
            let targets = targets.or_else(|| goes_on.then(Vec::new))?;
            let targets = targets.iter().map(|addresses| over_network(addresses)).collect();
            Some(CopyTo { session: other.session, targets, is_behind: other.content == Content::Behind })
        };
        Ok(storages.others.iter().filter_map(copy_to).collect())
    }

    /// Whether an engine may never serve again: it stays away, or copying to it fails again and again. It gets everything if it can. Until then somebody else has it.
    fn is_engine_lost(&self, asked: &CopyAsked, storages: &Storages, delay: Duration) -> bool {
        let (rank, Copies { missed_owners, failed_owners, unfit, .. }) = (asked.rank, &self.copies);
        let own = storages.others.iter().find(|other| other.place == Place::Own);
        match own.map(|own| asked.state_of(own.session)) {
            None | Some(Some(CopyState::Whole)) => {
                failed_owners.borrow_mut().remove(&rank);
                unfit.borrow_mut().remove(&rank);
            }
            Some(Some(CopyState::Lost)) if !self.is_awaited(rank, failed_owners, delay) => {
                unfit.borrow_mut().extend((!self.env.planted(Bug::EndlessWait)).then_some(rank));
            }
            Some(_) => {}
        }
        let is_away = storages.stands_in() && self.is_forsaken(rank, Place::Own);
        if !is_away {
            missed_owners.borrow_mut().remove(&rank);
        }
        (is_away && !self.is_awaited(rank, missed_owners, delay)) || unfit.borrow().contains(&rank)
    }

    /// Of the copies that an engine has, those that nobody needs: there are as many elsewhere as there shall be.
    fn former(&self, engine: u32, holds: &[u32]) -> Vec<FormerCopy> {
        let former = |rank: &u32| {
            let storages = self.copies.of(*rank);
            let whole = storages.others.iter().filter(|other| other.content == Content::Whole).count();
            let is_needed =
                storages.is_at(Place::At(engine)) || whole == 0 || whole < usize::from(storages.wanted);
            (!is_needed).then_some(FormerCopy { rank: *rank, session: storages.last })
        };
        holds.iter().filter_map(former).collect()
    }

    /// Whether a stand-in may end, as the engine `is_back`.
    fn may_hand_over(&self, rank: u32, is_back: bool) -> bool {
        let (now, mut returned) = (self.env.clock().now(), self.copies.returned.borrow_mut());
        if !is_back {
            returned.remove(&rank);
        }
        is_back && now.since(*returned.entry(rank).or_insert(now)) >= HANDOVER_PAUSE
    }

    /// For whom an engine stands in. Not for one that has everything again, and waits.
    pub(super) fn stand_ins(&self, holder: u32) -> Vec<StandIn> {
        let known = self.copies.known.borrow();
        let stands_in = known.iter().filter(|(rank, storages)| {
            let is_whole = |other: &Other| other.place == Place::Own && other.content == Content::Whole;
            // One that others do not reach would not be taken in.
            let is_back = storages.others.iter().any(is_whole)
                && self.waiting(**rank).is_some_and(|targets| !self.is_unreached(&targets))
                && !self.wishes.of(**rank).is_drained;
            storages.serves == Place::At(holder) && !self.may_hand_over(**rank, is_back)
        });
        let stand_in = |(rank, storages): (&u32, &Storages)| StandIn { rank: *rank, turn: storages.turn };
        stands_in.map(stand_in).collect()
    }

    /// An engine serves nobody any more: another storage of its rank takes over, if one is whole and there. Rather that of the engine itself.
    pub fn change_storage(&self, rank: u32) -> Result<(), Refusal> {
        let storages = self.copies.of(rank);
        let may_serve = |other: &&Other| other.may_serve() && self.targets_at(rank, other.place).is_some();
        let others = storages.others.iter().filter(may_serve);
        // If the heir of a storage that is leaving has never served, it is tried itself again.
        let is_avoided =
            |other: &Other| self.wishes.is_leaving(rank, other.place) == (other.content == Content::Whole);
        let next =
            others.min_by_key(|other| (!other.can_serve(), is_avoided(other), other.place != Place::Own));
        let Some(next) = next.map(|other| other.place) else { return Ok(()) };
        self.copies.taken_over.borrow_mut().insert(rank, self.env.clock().now());
        if self.wishes.is_leaving(rank, next) {
            self.copies.fallen_back.borrow_mut().insert(rank, self.env.clock().now());
        }
        tracing::info!(rank, ?next, "another storage of this engine takes over");
        self.agree(rank, storages.taken_over_by(next))
    }

    /// Whether a storage that is leaving has had to take over a moment ago.
    pub fn has_just_fallen_back(&self, rank: u32) -> bool {
        self.copies
            .fallen_back
            .borrow()
            .get(&rank)
            .is_some_and(|since| self.env.clock().now().since(*since) < FALLBACK_COUNTS)
    }

    /// An engine cannot open what it has stored: another storage of its rank takes over, and this one is made equal to it.
    pub fn replace_damaged(&self, rank: u32) -> Result<(), Refusal> {
        let now = self.env.clock().now();
        // If all are damaged they need not take turns faster.
        let since = self.copies.taken_over.borrow().get(&rank).copied();
        let is_one_more = self.copies.of(rank).others.iter().any(|other| other.content == Content::Damaged);
        if is_one_more && since.is_some_and(|since| now.since(since) < START_MAX) {
            return Ok(());
        }
        let damaged = self.copies.of(rank).serves;
        self.change_storage(rank)?;
        let is_damaged = |other: &Other| (other.place == damaged).then_some(Content::Damaged);
        self.agree(rank, self.copies.of(rank).strike_off(is_damaged))
    }

    /// Has other storages take over for engines that are not there, now that those may be.
    pub fn fill_gaps(&self) {
        let known = self.copies.known.borrow();
        let now = self.env.clock().now();
        let is_out = |(rank, storages): &(&u32, &Storages)| {
            let is_new = |since: &Time| now.since(*since) < START_MAX;
            // Unless it is gone in its turn.
            let is_lost = storages.stands_in() && self.is_forsaken(**rank, storages.serves);
            let is_starting = !is_lost && self.copies.taken_over.borrow().get(rank).is_some_and(is_new);
            // Its disk may stand still.
            let is_taken_in = |member: &Member| member.is_in || now.since(member.begun) < START_MAX;
            let is_there = self.engines.borrow().get(rank).is_some_and(is_taken_in);
            !is_starting && !is_there && self.reach.is_out(**rank)
        };
        let whole = known.iter().filter(|(_, storages)| storages.has_another());
        let gaps: Vec<u32> = whole.filter(is_out).map(|(rank, _)| *rank).collect();
        drop(known);
        for rank in gaps {
            if let Err(refusal) = self.change_storage(rank) {
                tracing::warn!(rank, error = refusal.message, "no other storage can take over yet");
            }
        }
    }

    fn agree(&self, rank: u32, storages: Storages) -> Result<(), Refusal> {
        if storages != self.copies.of(rank) {
            tracing::debug!(rank, ?storages, "the storages of an engine change");
            self.register.note_storages(rank, &storages)?;
            self.reach.set_copies(rank, storages.wanted);
            if rank == self.config.rank {
                self.reach.set_away(storages.stands_in());
            }
            self.copies.known.borrow_mut().insert(rank, storages);
        }
        Ok(())
    }
}
