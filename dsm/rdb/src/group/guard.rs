//! Stands between the network and Raft, because the disk of any replica may have gone back.
//!
//! # Invariants
//!
//! * A heartbeat commits only entries that are known to be its leader's.
//! * No message that contradicts a committed entry reaches Raft.
//! * Messages wait until the [survey](super::survey) allows them. To Raft that is a slow network.
//!
//! The guards of two replicas talk in fields that Raft leaves empty: see [`Guard::annotate`].

use std::{collections::VecDeque, rc::Rc, time::Duration};

use daos_xstream::{Class, Clock, Env, Rng, Spawn, Time};
use raft::{
    RawNode, StateRole,
    eraftpb::{
        Message,
        MessageType::{
            MsgAppend, MsgAppendResponse, MsgHeartbeat, MsgHeartbeatResponse, MsgRequestPreVote,
            MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse, MsgTimeoutNow,
        },
    },
};

use super::{
    Group, News,
    canaries::{
        FORGOTTEN_TERM, HASTY_ELECTION, KEPT_PROGRESS, OLD_LOG_SUPPORTED, REPEATED_TERM, TRUSTED_HEARTBEAT,
    },
    log::{Log, PLACES},
    standing::{Point, Standing},
    survey::Phase,
};

/// A message that has waited for so long is dropped. Raft sends it again.
const HELD_MAX: Duration = Duration::from_millis(500);
/// The context of a pre-vote from a replica that [is blind](super::survey::Survey::is_blind).
const BLIND: &[u8] = b"blind";
/// An election with a blind voter skips so many terms, up to twice as many.
const SKIPPED_TERMS: u64 = 512;

type Node<E> = RawNode<Log<E>>;

pub struct Guard<E: Env> {
    group: Rc<Group<E>>,
    /// Messages that wait, and since when.
    held: VecDeque<(Time, Message)>,
    /// The leader counts on entries that may not be here.
    wants_probe: bool,
    /// The term for which a blind replica has given its pre-vote to this one.
    blind_term: u64,
}

impl<E: Env> Guard<E> {
    pub fn new(group: &Rc<Group<E>>) -> Self {
        Self { group: group.clone(), held: VecDeque::new(), wants_probe: false, blind_term: 0 }
    }

    /// Gives Raft the messages that may pass by now.
    pub fn hear(&mut self, node: &mut Node<E>) {
        let group = self.group.clone();
        let now = group.env.clock().now();
        group.driven.set(now);
        group.survey.borrow_mut().tick(now);
        self.held.retain(|(since, _)| now < *since + HELD_MAX);
        self.held.extend(group.inbox.borrow_mut().drain(..).map(|message| (now, message)));
        if !group.survey.borrow().is_current() {
            self.ask(now);
            if group.survey.borrow().is_outvoted(now) {
                return group.stop_forked();
            }
        }
        if self.spent_term() > node.raft.term {
            node.raft.become_follower(self.spent_term(), raft::INVALID_ID);
        }
        let mut is_led = false;
        for (since, message) in std::mem::take(&mut self.held) {
            if !self.may_pass(node, &message, now) {
                self.held.push_back((since, message));
            } else if contradicts(node, &message) {
                group.survey.borrow_mut().doubt(Phase::Adrift);
            } else {
                let from = message.from;
                group.heard.borrow_mut().insert(from, now);
                self.step(node, message);
                is_led |= from == node.raft.leader_id;
            }
        }
        let (index, term) = node.raft.raft_log.commit_info();
        if (is_led || node.raft.state == StateRole::Leader) && term == node.raft.term && !self.wants_probe {
            group.survey.borrow_mut().follow(Point { term, index }, now);
        }
    }

    /// Adds to the messages that are about to leave what the guards of the others need.
    pub fn annotate(&mut self, node: &mut Node<E>) {
        let stored = node.raft.raft_log.persisted.min(node.raft.raft_log.committed);
        let wants_probe = std::mem::take(&mut self.wants_probe);
        for message in &mut node.raft.msgs {
            match message.msg_type() {
                MsgHeartbeat => message.index = stored,
                MsgHeartbeatResponse => (message.index, message.reject) = (stored, wants_probe),
                MsgRequestPreVoteResponse if self.group.survey.borrow().is_blind() => {
                    message.context = BLIND.to_vec()
                }
                _ => {}
            }
        }
    }

    fn spent_term(&self) -> u64 {
        if self.group.env.has_defect(FORGOTTEN_TERM) { 0 } else { self.group.survey.borrow().spent_term() }
    }

    /// Asks the others for their standing, as far as that is due.
    fn ask(&self, now: Time) {
        let mut voters = self.group.log.head().voters;
        voters.retain(|voter| *voter != self.group.replica);
        self.group.survey.borrow_mut().set_voters(voters);
        let senders: Vec<u64> = self.held.iter().map(|(_, message)| message.from).collect();
        let due = self.group.survey.borrow_mut().due(&senders, now);
        for replica in due {
            let group = self.group.clone();
            self.group.env.scheduler().spawn(Class::Service, "survey a replica", async move {
                let standing = (group.inquire)(replica).await;
                if let Some(Standing::Has(summary)) = &standing {
                    group.expect_entry(summary.callers_index, group.log.last().index);
                }
                group.survey.borrow_mut().note(replica, now, standing, &group.log.milestones());
                group.wake.notify_one();
            });
        }
    }

    fn may_pass(&self, node: &Node<E>, message: &Message, now: Time) -> bool {
        let (survey, env, log) = (self.group.survey.borrow(), &self.group.env, &node.raft.raft_log);
        let supports = |term, index| {
            (!survey.waits(now) || env.has_defect(HASTY_ELECTION))
                && (survey.supports(Point { term, index }, now) || env.has_defect(OLD_LOG_SUPPORTED))
        };
        survey.admits(message.from, now)
            && match message.msg_type() {
                MsgRequestVote if message.term <= self.spent_term() => false,
                MsgRequestPreVote | MsgRequestVote => supports(message.log_term, message.index),
                MsgRequestPreVoteResponse | MsgRequestVoteResponse | MsgTimeoutNow if !message.reject => {
                    supports(log.last_term(), log.last_index())
                }
                _ => true,
            }
    }

    fn step(&mut self, node: &mut Node<E>, mut message: Message) {
        let (kind, role) = (message.msg_type(), node.raft.state);
        if matches!(kind, MsgHeartbeat | MsgHeartbeatResponse) {
            self.group.stored_by.borrow_mut().insert(message.from, message.index);
        }
        match kind {
            MsgHeartbeat if message.term >= node.raft.term => self.check_heartbeat(node, &mut message),
            MsgHeartbeatResponse if message.reject && message.term == node.raft.term => {
                self.probe(node, message.from)
            }
            MsgRequestPreVoteResponse if message.context == BLIND => self.blind_term = message.term,
            _ => {}
        }
        // There is no place for more until some of them are applied. The leader sends the rest again.
        let last = self.group.state.borrow().applied() + PLACES;
        message.entries.retain(|entry| entry.index <= last);
        // What makes no sense at the moment is no trouble: it is old.
        let _ = node.step(message);
        if (role, node.raft.state) == (StateRole::PreCandidate, StateRole::Candidate)
            && (self.blind_term == node.raft.term || self.group.survey.borrow().is_blind())
            && !self.group.env.has_defect(REPEATED_TERM)
        {
            self.skip_terms(node);
        }
    }

    /// A heartbeat commits what this replica has once acknowledged. An older image lacks those entries, or has others in their place.
    fn check_heartbeat(&mut self, node: &Node<E>, heartbeat: &mut Message) {
        let log = &node.raft.raft_log;
        let is_leaders = log.last_term() == heartbeat.term && heartbeat.commit <= log.last_index();
        if heartbeat.commit > log.committed && !is_leaders && !self.group.env.has_defect(TRUSTED_HEARTBEAT) {
            self.group.expect_entry(heartbeat.commit, log.last_index());
            (heartbeat.commit, self.wants_probe) = (log.committed, true);
        }
    }

    /// Has the leader find out again where the log of a replica ends.
    fn probe(&self, node: &mut Node<E>, replica: u64) {
        if let Some(progress) = node.raft.mut_prs().get_mut(replica)
            && progress.matched > 0
            && !self.group.env.has_defect(KEPT_PROGRESS)
        {
            progress.become_probe();
            progress.matched = 0;
        }
    }

    /// Moves a candidacy that has not left this replica yet to a later term. The absent voter may know the next terms with other
    /// entries, and Raft takes two entries of one term and index for the same.
    fn skip_terms(&self, node: &mut Node<E>) {
        let term = node.raft.term;
        let later = term + SKIPPED_TERMS + self.group.env.rng().next_u64() % SKIPPED_TERMS;
        assert_eq!(node.raft.vote, self.group.replica, "a candidate has its own vote");
        node.raft.term = later;
        for message in &mut node.raft.msgs {
            if (message.msg_type(), message.term) == (MsgRequestVote, term) {
                message.term = later;
            }
        }
    }
}

/// Whether a message shows that its sender has another history.
fn contradicts<E: Env>(node: &Node<E>, message: &Message) -> bool {
    let log = &node.raft.raft_log;
    match message.msg_type() {
        MsgAppend if message.term >= node.raft.term => {
            let entries = message.entries.iter().map(|entry| Point { term: entry.term, index: entry.index });
            let all = std::iter::once(Point { term: message.log_term, index: message.index }).chain(entries);
            all.take_while(|theirs| theirs.index <= log.committed).any(|theirs| {
                let index = theirs.index.max(log.first_index() - 1);
                log.term(index).is_ok_and(|term| theirs.contradicts(Point { term, index }))
            })
        }
        MsgAppendResponse if node.raft.state == StateRole::Leader => {
            message.term == node.raft.term && !message.reject && message.index > log.last_index()
        }
        _ => false,
    }
}

impl<E: Env> Group<E> {
    /// Another replica knows that this one has had the entry `index` on media.
    fn expect_entry(&self, index: u64, last: u64) {
        if index > last {
            self.survey.borrow_mut().doubt(Phase::Unproven { since: self.env.clock().now() });
            self.announce(News::WentBack);
        }
    }
}
