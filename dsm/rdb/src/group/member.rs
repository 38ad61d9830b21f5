//! What a replica does: it hears the others, writes its log, applies what is agreed on.
//!
//! The algorithm is Raft, by the `raft` crate, which does no input and output of its own.
//!
//! # Invariants
//!
//! * One task drives the replica. Others put messages and batches into queues, and are told of what has changed.
//! * Nothing leaves before what it promises is on media ([`Log`]).
//! * While a disk writes, the replica goes on to hear and to say that it is there. That lasts for [`WRITE_MAX`] at most: one whose disk
//!   hangs must not lead.
//! * No step of writing or applying is larger than what the vpool's log takes at once, however much has come together.
//! * Chance comes from the world's source, so that a simulated run can be repeated.

use std::{cell::Cell, collections::VecDeque, future::pending, pin::pin, rc::Rc, time::Duration};

use daos_dsm_base::refusal::Refusal;
use daos_vos::{Error, Pool, Sealed};
use daos_xstream::{Bug, Clock, Either, Env, Rng, SplitMix64, Time, race, rpc::Status};
use prost::Message as _;
use raft::{
    Config, RawNode, SnapshotStatus, StateRole, Storage,
    eraftpb::{
        ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType, Message, MessageType, Snapshot,
        SnapshotMetadata,
    },
};
use uuid::Uuid;

use super::{
    Group, MemberChange, News,
    canaries::{CRASH_AFTER_HEAD, HEAD_FAR_AHEAD},
    guard::Guard,
    log::{ENTRIES_OPEN_MAX, Log},
    pause,
    state::{Proposal, State},
};
use crate::{
    Batch, RECORD_BYTES,
    encoding::{decode, encode},
};

/// How often a leader tells the others that it is there.
const TICK: Duration = Duration::from_millis(50);
/// Ticks of silence after which a replica wants to lead: so many, up to twice as many.
const SILENCE_TICKS: usize = 10;
/// Entries that a replica may lack when it begins to vote.
const BEHIND_MAX: u64 = 64;
/// A replica that was silent for longer does not count as running.
const HEARD_WITHIN: Duration = Duration::from_millis(500);
/// How long a replica may be silent while it gets and installs a snapshot.
const INSTALL_MAX: Duration = Duration::from_secs(120);
/// Bytes of entries in one message, as a rule.
const MESSAGE_BYTES: u64 = 256 << 10;
/// The part of the vpool's log that changes take which are agreed on together, or written together, unless one alone takes more.
const TOGETHER_PART: u64 = 64;
/// Some media have no log.
const TOGETHER_LEAST: u64 = 32 << 10;
/// Bytes of changes that may wait to be agreed on.
const OPEN_BYTES_MAX: usize = 8 << 20;
/// How long a disk may take before the replica waits for it with all else.
const WRITE_MAX: Duration = Duration::from_secs(2);

/// A step of the library whose entries are on their way to media.
struct Writing {
    step: u64,
    sealed: Sealed,
    since: Time,
    /// What may be said once they are there.
    messages: Vec<Message>,
}

/// A replica, as the one task sees it that drives it.
pub struct Member<E: Env> {
    group: Rc<Group<E>>,
    log: Log<E>,
    node: RawNode<Log<E>>,
    guard: Guard<E>,
    /// Decides how long the replica is patient.
    seed: u64,
    /// That [part](TOGETHER_PART) in bytes.
    together_max: usize,
    /// Up to which question of [`Session::settled`](super::Session::settled) the others have been asked.
    asked: u64,
    /// The term of its last session.
    led: u64,
    /// In the order of the steps.
    writing: VecDeque<Writing>,
    /// See [`pause`].
    is_paused: Rc<Cell<bool>>,
}

impl<E: Env> Member<E> {
    pub fn new(group: &Rc<Group<E>>, log: Log<E>) -> Result<Self, Refusal> {
        let applied = group.state.borrow().applied();
        // What is applied was agreed on. That may have been written later than the last head.
        log.edit(|head| head.agreed = head.agreed.max(applied));
        let config = Config {
            id: group.replica,
            election_tick: SILENCE_TICKS,
            heartbeat_tick: 1,
            applied,
            max_size_per_msg: MESSAGE_BYTES,
            check_quorum: true,
            pre_vote: true,
            // The others hear of it with the next entry, or within a tick.
            skip_bcast_commit: true,
            ..Config::default()
        };
        let quiet = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, log.clone(), &quiet).map_err(stopped)?;
        let seed = group.env.rng().next_u64();
        group.vote.set((log.head().term, log.head().vote));
        let together_max = (group.state.borrow().store().pool().log_usage().bytes / TOGETHER_PART)
            .max(TOGETHER_LEAST) as usize;
        Ok(Self {
            group: group.clone(),
            log,
            node,
            guard: Guard::new(group),
            seed,
            together_max,
            asked: 0,
            led: 0,
            writing: VecDeque::new(),
            is_paused: Rc::default(),
        })
    }

    /// Drives the replica until it fails.
    pub async fn run(mut self) {
        let (group, pool, is_paused) = (self.group.clone(), self.pool(), self.is_paused.clone());
        pool.set_patient();
        let Either::First(Err(refusal)) = race(self.drive(), pause::watch(&group, &pool, &is_paused)).await;
        // These have events, with another remedy.
        if !self.group.is_retired.get() && self.group.news().iter().all(|news| *news == News::WentBack) {
            tracing::error!(
                error = refusal.message,
                "this replica of the metadata has stopped; restart the engine"
            );
        }
        *self.group.failure.borrow_mut() = Some(refusal);
        self.group.inbox.borrow_mut().clear();
        self.end_session();
        self.group.has_ended.set(true);
        self.group.changed.notify_all();
    }

    async fn drive(&mut self) -> Result<std::convert::Infallible, Refusal> {
        if self.log.head().voters == [self.group.replica] {
            // Nobody else could lead.
            self.node.campaign().map_err(stopped)?;
        }
        let group = self.group.clone();
        let mut next_tick = group.env.clock().now() + TICK;
        loop {
            if let Some(refusal) = group.failure() {
                return Err(refusal);
            }
            if self.is_paused.get() {
                self.rest().await?;
                continue;
            }
            let now = group.env.clock().now();
            let ticks = now >= next_tick;
            if ticks {
                self.node.tick();
                next_tick = now + TICK;
                self.forget_snapshot();
                self.watch_followers(now);
            }
            self.hear();
            self.propose(ticks);
            self.be_patient();
            if self.node.has_ready() {
                self.advance().await?;
                self.see_who_leads();
            } else if self.log.is_snapshot_wanted() {
                self.pack().await?;
            } else {
                let news =
                    async { race(group.wake.notified(), group.env.clock().sleep_until(next_tick)).await };
                if let Either::First(written) = race(self.written_next(), news).await {
                    written?;
                }
            }
            if self.writing.front().is_some_and(|oldest| group.env.clock().now() > oldest.since + WRITE_MAX) {
                self.written_next().await?;
            }
            self.tell_written();
        }
    }

    /// One tick of a pause.
    async fn rest(&mut self) -> Result<(), Refusal> {
        self.end_session();
        self.node.raft.become_follower(self.node.raft.term, raft::INVALID_ID);
        self.group.env.clock().sleep_until(self.group.env.clock().now() + TICK).await;
        if !self.pool().is_blocked() {
            let _ = self.pool().flush().await?;
            self.tell_written();
            self.is_paused.set(false);
        }
        Ok(())
    }

    /// Returns when the oldest entries that are on their way are on media.
    async fn written_next(&self) -> Result<(), Refusal> {
        match self.writing.front() {
            Some(oldest) => Ok(self.pool().persisted(oldest.sealed).await.map(drop)?),
            None => pending().await,
        }
    }

    /// Says what may be said, as far as entries are on media.
    fn tell_written(&mut self) {
        let pool = self.pool();
        while let Some(oldest) = self.writing.pop_front() {
            if !pool.is_persisted(oldest.sealed) {
                return self.writing.push_front(oldest);
            }
            self.group.send(oldest.messages);
            self.node.on_persist_ready(oldest.step);
        }
    }

    /// Takes in what others have sent, and what became of messages to them.
    fn hear(&mut self) {
        self.guard.hear(&mut self.node);
        for (to, with_state, arrived) in std::mem::take(&mut *self.group.reports.borrow_mut()) {
            if !arrived {
                self.node.report_unreachable(to);
            }
            if with_state {
                let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                self.node.report_snapshot(to, status);
            }
        }
    }

    /// Proposes what was submitted, and asks the others whether this replica still leads. What comes while something is written goes together,
    /// but questions wait for no longer than a tick.
    fn propose(&mut self, ticks: bool) {
        let term = self.group.session.get();
        if term == 0 {
            return;
        }
        if self.node.raft.state != StateRole::Leader || self.node.raft.term != term {
            // A message that was just heard has ended the session. What follows would be handed on to the next leader.
            return self.end_session();
        }
        let (mut open, mut bytes) = self.log.waiting(self.group.state.borrow().applied());
        let is_renewed = self.group.env.planted(Bug::RenewedSession);
        // During a hand-over Raft refuses entries. They wait: it may come to nothing.
        while (self.node.raft.lead_transferee.is_none() || is_renewed)
            && self.writing.is_empty()
            && open < ENTRIES_OPEN_MAX
            && bytes < OPEN_BYTES_MAX
            && !self.group.proposals.borrow().is_empty()
        {
            open += 1;
            let (batches, left) = {
                let waiting = &mut *self.group.proposals.borrow_mut();
                let batches: Vec<_> = waiting.drain(..how_many_fit(waiting, self.together_max)).collect();
                (batches, waiting.len() as u64)
            };
            let proposal = encode(&Proposal { term, number: self.group.submitted.get() - left, batches });
            bytes += proposal.len();
            if self.node.propose(Vec::new(), proposal).is_err() {
                // The term names the session. So it has to end, too, or who waits would take the entry for agreed on.
                if !is_renewed {
                    self.node.raft.become_follower(term, raft::INVALID_ID);
                }
                return self.end_session();
            }
        }
        let changes = std::mem::take(&mut *self.group.changes.borrow_mut());
        let changes: Vec<_> = changes.into_iter().filter_map(|change| self.carefully(change)).collect();
        for change in changes {
            // One that is refused, because another is under way, is asked for again.
            let _ = self.node.propose_conf_change(Vec::new(), change_of(change));
            self.group.is_changing.set(self.node.raft.has_pending_conf());
        }
        let heirs = self.group.heirs.take().into_iter().filter(|voter| *voter != self.group.replica);
        if let Some(heir) =
            heirs.max_by_key(|voter| self.node.raft.prs().get(*voter).map(|known| known.matched))
        {
            self.node.transfer_leader(heir);
        }
        if self.group.asked.get() > self.asked && (ticks || self.writing.is_empty()) {
            self.asked = self.group.asked.get();
            self.node.read_index(self.asked.to_le_bytes().to_vec());
        }
    }

    /// What to do about a change. A replica that votes before it has everything would only be missed.
    fn carefully(&self, change: MemberChange) -> Option<MemberChange> {
        let MemberChange::Vote(replica) = change else { return Some(change) };
        let head = self.log.head();
        if !head.learners.contains(&replica) {
            return (!head.voters.contains(&replica)).then_some(MemberChange::Learn(replica));
        }
        let known = self.node.raft.prs().get(replica)?;
        let is_there = known.recent_active && known.matched > 0;
        (is_there && known.matched + BEHIND_MAX >= head.agreed).then_some(change)
    }

    /// The library draws patience from the operating system's chance, so it is replaced.
    fn be_patient(&mut self) {
        let more = SplitMix64::new(self.seed ^ self.node.raft.term).below(SILENCE_TICKS as u64);
        self.node.raft.set_randomized_election_timeout(SILENCE_TICKS + more as usize);
    }

    /// Does what the library wants done: write, send, apply.
    async fn advance(&mut self) -> Result<(), Refusal> {
        self.guard.annotate(&mut self.node);
        let mut ready = self.node.ready();
        self.group.send(ready.take_messages());
        // Without anything to write: as soon as all before it is on media.
        let mut sealed = self.writing.back().map_or(Sealed::START, |last| last.sealed);
        let is_taken_over = !ready.snapshot().is_empty();
        if is_taken_over {
            sealed = self.take_over(ready.snapshot()).await?;
        }
        self.apply(ready.take_committed_entries()).await?;
        let (entries, before) = (ready.take_entries(), self.log.head());
        if let Some(hard) = ready.hs() {
            self.log.edit(|head| (head.term, head.vote, head.agreed) = (hard.term, hard.vote, hard.commit));
        }
        let (term, vote) = (self.log.head().term, self.log.head().vote);
        let is_new = (term, vote) != (before.term, before.vote);
        if is_new || !entries.is_empty() {
            sealed = self.write(&entries).await?;
        }
        if is_new || is_taken_over {
            // Nobody hears of a term, or of a vote, before it is on media. A state that was taken over counts as applied at once.
            let _ = self.pool().persisted(sealed).await?;
        }
        if is_new && vote != 0 && !self.group.env.planted(Bug::ForgottenVote) {
            sealed = self.written(|| self.log.write_vote()).await?;
            let _ = self.pool().persisted(sealed).await?;
        }
        for read in ready.take_read_states() {
            if let Ok(number) = read.request_ctx[..].try_into() {
                let confirmed = u64::from_le_bytes(number);
                self.group.confirmed.set(self.group.confirmed.get().max(confirmed));
                self.group.changed.notify_all();
            }
        }
        // That a replica is there promises nothing about its log.
        let is_sign = |message: &Message| message.msg_type() == MessageType::MsgHeartbeatResponse;
        let (signs, messages) = ready.take_persisted_messages().into_iter().partition(is_sign);
        self.group.send(signs);
        let since = self.group.env.clock().now();
        self.writing.push_back(Writing { step: ready.number(), sealed, since, messages });
        self.node.advance_append_async(ready);
        // What is on media has to be known to be before it counts as applied.
        self.tell_written();
        self.node.advance_apply();
        Ok(())
    }

    /// Writes the head, and new entries, which may be many.
    async fn write(&mut self, entries: &[Entry]) -> Result<Sealed, Refusal> {
        let applied = self.group.state.borrow().applied();
        let mut rest = entries;
        loop {
            let mut bytes = 0;
            let fits = |entry: &&Entry| {
                bytes += RECORD_BYTES + entry.data.len();
                bytes <= self.together_max
            };
            let count = rest.iter().take_while(fits).count().max(1).min(rest.len());
            let (some, later) = rest.split_at(count);
            self.log.add(some, applied);
            let sealed = self.written(|| self.log.write(some)).await?;
            if later.is_empty() {
                return Ok(sealed);
            }
            rest = later;
        }
    }

    /// Applies what is agreed on.
    async fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Refusal> {
        let Some(last) = entries.last().map(|entry| entry.index) else { return Ok(()) };
        let (mut batches, mut own, mut weight) = (Vec::new(), None, 0);
        let state = self.group.state.borrow().clone();
        let mut has_changed_members = false;
        assert!(entries[0].index > state.applied(), "an entry is applied once");
        for entry in entries {
            match entry.entry_type() {
                EntryType::EntryNormal if entry.data.is_empty() => {}
                EntryType::EntryNormal => {
                    let proposal: Proposal = decode(&entry.data)?;
                    if proposal.term != entry.term {
                        // It was handed on by a former leader. The present one knows nothing of it.
                        continue;
                    }
                    if proposal.term == self.group.session.get() {
                        own = Some(proposal.number);
                    }
                    weight += proposal.batches.iter().map(|(_, batch)| batch.weight()).sum::<usize>();
                    batches.extend(proposal.batches);
                    if weight >= self.together_max {
                        let _ = self.written(|| state.apply(&batches, entry.index)).await?;
                        (batches, weight) = (Vec::new(), 0);
                    }
                }
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    // A start repeats the changes that the head has and the state lacks. That is harmless only for the last one.
                    if std::mem::replace(&mut has_changed_members, true)
                        && !self.group.env.has_defect(HEAD_FAR_AHEAD)
                    {
                        let _ = self.written(|| state.apply(&batches, entry.index - 1)).await?;
                        (batches, weight) = (Vec::new(), 0);
                    }
                    let change = ConfChangeV2::decode(&entry.data[..]).map_err(stopped)?;
                    let members = self.node.apply_conf_change(&change).map_err(stopped)?;
                    if self.node.raft.state == StateRole::Leader
                        && !members.voters.contains(&self.group.replica)
                    {
                        // It was elected while its removal was under way. The library would lead on.
                        let term = self.node.raft.term;
                        self.node.raft.become_follower(term, raft::INVALID_ID);
                    }
                    let crashes = self.group.env.has_defect(CRASH_AFTER_HEAD)
                        && members.learners.contains(&self.group.replica)
                        && members.voters.len() < self.log.head().voters.len();
                    self.log.edit(|head| (head.voters, head.learners) = (members.voters, members.learners));
                    let _ = self.written(|| self.log.write(&[])).await?;
                    if crashes {
                        let _ = self.pool().flush().await?;
                        return Err(stopped("a planted crash"));
                    }
                    // A replica ignores a state of before it was a member.
                    self.log.set_snapshot(None);
                }
            }
        }
        let _ = self.written(|| state.apply(&batches, last)).await?;
        state.store().sweep().await?;
        if let Some(number) = own {
            self.group.applied.set(number);
            self.group.open.borrow_mut().retain(|_, (of, _)| *of > number);
        }
        self.group.changed.notify_all();
        Ok(())
    }

    /// Drops a packed state that everybody is beyond.
    fn forget_snapshot(&mut self) {
        let Some(index) = self.log.snapshot_index() else { return };
        if self.node.raft.prs().iter().all(|(_, known)| known.matched >= index) {
            self.log.set_snapshot(None);
        }
    }

    /// Notes which members are current, and drops the entries that were kept for those who needed a snapshot.
    fn watch_followers(&self, now: Time) {
        let (raft, heard) = (&self.node.raft, self.group.heard.borrow());
        let within =
            |replica: u64, time| replica == raft.id || heard.get(&replica).is_some_and(|at| now < *at + time);
        let members = || {
            raft.prs()
                .iter()
                .filter(|_| raft.state == StateRole::Leader)
                .map(|(replica, known)| (*replica, known.matched))
        };
        let current = members().filter(|(replica, matched)| {
            within(*replica, HEARD_WITHIN)
                && *matched > 0
                && matched + ENTRIES_OPEN_MAX >= raft.raft_log.committed
        });
        self.group.current.replace(current.map(|(replica, _)| replica).collect());
        self.log.trim_tail(
            members().filter(|(replica, _)| within(*replica, INSTALL_MAX)).map(|(_, matched)| matched).min(),
        );
    }

    /// Packs the whole state for a replica that lags behind the log. That takes a while, and the others have to hear that their leader is
    /// there.
    async fn pack(&mut self) -> Result<(), Refusal> {
        let group = self.group.clone();
        let mut packed = pin!(group.pack());
        let (index, bytes) = loop {
            let clock = group.env.clock();
            match race(packed.as_mut(), clock.sleep_until(clock.now() + TICK)).await {
                Either::First(packed) => break packed?,
                Either::Second(()) => {
                    self.node.ping();
                    self.guard.annotate(&mut self.node);
                    group.send(std::mem::take(&mut self.node.raft.msgs));
                }
            }
        };
        let metadata = SnapshotMetadata {
            conf_state: Some(self.log.members()),
            index,
            term: self.log.term(index).map_err(stopped)?,
        };
        self.log.set_snapshot(Some(Snapshot { data: bytes, metadata: Some(metadata) }));
        Ok(())
    }

    /// Takes over the whole state of another replica.
    async fn take_over(&mut self, snapshot: &Snapshot) -> Result<Sealed, Refusal> {
        let (pool, before) = (self.pool(), self.log.head().state);
        let index = snapshot.get_metadata().index;
        let state = State::unpack(&pool, before + 1, index, &snapshot.data).await?;
        self.log.begin_at(snapshot, before + 1);
        let sealed = self.written(|| self.log.write(&[])).await?;
        let _ = pool.persisted(sealed).await?;
        *self.group.state.borrow_mut() = Rc::new(state);
        pool.log_space().await?;
        State::remove(&pool, before).await?;
        Ok(sealed)
    }

    /// Begins and ends sessions.
    fn see_who_leads(&mut self) {
        let head = self.log.head();
        self.group.vote.set((head.term, head.vote));
        if *self.group.voters.borrow() != head.voters || *self.group.learners.borrow() != head.learners {
            *self.group.voters.borrow_mut() = head.voters;
            *self.group.learners.borrow_mut() = head.learners;
        }
        let raft = &self.node.raft;
        let leads = raft.state == StateRole::Leader && !self.is_paused.get();
        self.group.is_changing.set(raft.has_pending_conf());
        let (term, session) = (raft.term, self.group.session.get());
        if session != 0 && !(leads && term == session) {
            self.end_session();
        }
        // Then everything of former leaders is applied, too.
        if leads && self.group.session.get() == 0 && raft.apply_to_current_term() {
            let before = std::mem::replace(&mut self.led, term);
            assert!(
                before < term || self.group.env.planted(Bug::RenewedSession),
                "a second session in term {term}"
            );
            assert!(
                self.group.open.borrow().is_empty() && self.group.proposals.borrow().is_empty(),
                "a session begins without changes of an earlier one"
            );
            tracing::info!(replica = self.group.replica, term, "this replica leads the metadata");
            self.log.set_snapshot(None);
            // What an earlier session has submitted and did not see agreed on is no concern of this one: nobody has to wait for it.
            self.group.applied.set(self.group.submitted.get());
            self.group.session.set(term);
            self.group.changed.notify_all();
        }
    }

    fn end_session(&self) {
        self.group.session.set(0);
        self.group.open.borrow_mut().clear();
        self.group.proposals.borrow_mut().clear();
        self.group.changes.borrow_mut().clear();
        self.group.heirs.borrow_mut().clear();
        self.group.changed.notify_all();
    }

    fn pool(&self) -> Pool<E> {
        self.group.state.borrow().store().pool().clone()
    }

    /// Makes a change, once the vpool's own log has room for it.
    async fn written(&self, write: impl Fn() -> Result<Sealed, Error>) -> Result<Sealed, Refusal> {
        let pool = self.pool();
        loop {
            match write() {
                Err(Error::LogFull) => pool.log_space().await?,
                done => return Ok(done?),
            }
        }
    }
}

fn change_of(change: MemberChange) -> ConfChangeV2 {
    let (kind, node_id) = match change {
        MemberChange::Learn(replica) => (ConfChangeType::AddLearnerNode, replica),
        MemberChange::Vote(replica) => (ConfChangeType::AddNode, replica),
        MemberChange::Leave(replica) => (ConfChangeType::RemoveNode, replica),
    };
    let single = ConfChangeSingle { change_type: kind as i32, node_id };
    ConfChangeV2 { changes: vec![single], ..ConfChangeV2::default() }
}

fn stopped(error: impl std::fmt::Display) -> Refusal {
    Refusal::new(Status::INTERNAL, format!("the metadata's replica cannot go on: {error}"))
}

/// How many of the first batches go into one entry: the log stores no longer ones. At least one does.
fn how_many_fit(batches: &[(Uuid, Batch)], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |(_, batch): &&(Uuid, Batch)| {
        bytes += batch.weight();
        bytes <= bytes_max
    };
    batches.iter().take_while(fits).count().max(1)
}
