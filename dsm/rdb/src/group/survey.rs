//! What a replica without a leader knows of the others' logs, and whom it may support. No clock and no I/O.
//!
//! Raft trusts each replica to remember its entries and votes. A disk that has gone back breaks that, and its replica cannot tell.
//!
//! | Phase | Begins | Hears | Supports in an election |
//! |---|---|---|---|
//! | `Unproven` | at a start, or when a loss shows | those that answer with the same history | no log older than one that answers |
//! | `Current` | when it has caught up with a leader | all | as Raft does |
//! | `Adrift` | [`ADRIFT_AFTER`] without a leader | those that answer with the same history | as Raft does |

use std::{collections::BTreeMap, time::Duration};

use daos_xstream::Time;

use super::standing::{Point, Standing, Summary};

/// How long a start waits for a silent replica, if all the others have just started too.
const COLD_PATIENCE: Duration = Duration::from_secs(8);
/// The same if one of them has kept running. It is shorter than the silence before an election.
const WARM_PATIENCE: Duration = Duration::from_millis(250);
/// Longer than an ordinary failover.
const ADRIFT_AFTER: Duration = Duration::from_secs(2);
/// How often each replica is asked.
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// For how long an answer counts.
const FRESH: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Unproven { since: Time },
    Current { leader_heard: Time },
    Adrift,
}

#[derive(Default)]
struct Peer {
    asked: Option<Time>,
    /// Questions under way.
    open: u32,
    /// Its last question has failed.
    is_silent: bool,
    /// The newest answer, and when its question was asked.
    answer: Option<(Time, Standing)>,
    /// By that answer it has committed other entries than this replica.
    contradicts: bool,
}

impl Peer {
    fn answers(&self, now: Time) -> bool {
        !self.is_silent && self.answer.as_ref().is_some_and(|(asked, _)| now < *asked + FRESH)
    }

    /// Its log, if that has the same history, and was seen not long ago.
    fn summary(&self, now: Time) -> Option<&Summary> {
        match &self.answer {
            Some((asked, Standing::Has(summary))) if !self.contradicts && now < *asked + COLD_PATIENCE => {
                Some(summary)
            }
            _ => None,
        }
    }
}

pub struct Survey {
    phase: Phase,
    /// The other voters.
    voters: Vec<u64>,
    peers: BTreeMap<u64, Peer>,
    /// The newest term in which this replica may have given a vote that it has forgotten.
    spent_term: u64,
}

impl Survey {
    pub fn new(now: Time) -> Self {
        Self {
            phase: Phase::Unproven { since: now },
            voters: Vec::new(),
            peers: BTreeMap::new(),
            spent_term: 0,
        }
    }

    pub fn is_current(&self) -> bool {
        matches!(self.phase, Phase::Current { .. })
    }

    pub fn has_served(&self) -> bool {
        !matches!(self.phase, Phase::Unproven { .. })
    }

    pub fn spent_term(&self) -> u64 {
        self.spent_term
    }

    pub fn set_voters(&mut self, others: Vec<u64>) {
        self.voters = others;
    }

    /// Time has passed.
    pub fn tick(&mut self, now: Time) {
        if matches!(self.phase, Phase::Current { leader_heard } if now > leader_heard + ADRIFT_AFTER) {
            self.doubt(Phase::Adrift);
        }
    }

    /// Ends the phase `Current`, and forgets all answers.
    pub fn doubt(&mut self, next: Phase) {
        if self.is_current() {
            self.phase = next;
            self.peers.values_mut().for_each(|peer| *peer = Peer { open: peer.open, ..Peer::default() });
        }
    }

    /// This replica leads or has heard its leader, and has committed an entry of that term.
    pub fn follow(&mut self, committed: Point, now: Time) {
        if self.is_current() || committed >= self.committed(now) {
            self.phase = Phase::Current { leader_heard: now };
        }
    }

    /// The replicas to ask now. Messages of the `senders` are waiting, so an earlier question to them may be lost.
    pub fn due(&mut self, senders: &[u64], now: Time) -> Vec<u64> {
        assert!(!self.is_current(), "a replica that has a leader asks nobody");
        let mut due = Vec::new();
        for replica in self.voters.iter().chain(senders) {
            let peer = self.peers.entry(*replica).or_default();
            if peer.asked.is_none_or(|asked| now >= asked + ASK_INTERVAL)
                && (peer.open == 0 || senders.contains(replica))
            {
                (peer.asked, peer.open) = (Some(now), peer.open + 1);
                due.push(*replica);
            }
        }
        due
    }

    /// A question has ended. `own` are the milestones of this replica.
    pub fn note(&mut self, replica: u64, asked: Time, standing: Option<Standing>, own: &[Point]) {
        let has_served = self.has_served();
        let peer = self.peers.get_mut(&replica).expect("it was asked");
        peer.open -= 1;
        if peer.answer.as_ref().is_some_and(|(newest, _)| *newest > asked) {
            return;
        }
        peer.is_silent = standing.is_none();
        let Some(standing) = standing else { return };
        peer.contradicts = matches!(&standing, Standing::Has(summary) if summary.contradicts(own));
        // Terms that begin after the first answer have no forgotten votes.
        if let Standing::Has(summary) = &standing
            && !has_served
            && !peer.contradicts
            && !matches!(peer.answer, Some((_, Standing::Has(_))))
        {
            self.spent_term = self.spent_term.max(summary.term);
        }
        peer.answer = Some((asked, standing));
    }

    /// Whether messages of a replica may reach Raft.
    pub fn admits(&self, replica: u64, now: Time) -> bool {
        let agrees = || self.peers.get(&replica).is_some_and(|peer| peer.answers(now) && !peer.contradicts);
        match self.phase {
            Phase::Current { .. } => true,
            Phase::Adrift => agrees(),
            // Another one may know that the sender was deposed.
            Phase::Unproven { since } => {
                let ended = self.count(|peer| peer.is_silent || peer.answer.is_some());
                agrees() && (ended == self.voters.len() || now >= since + WARM_PATIENCE)
            }
        }
    }

    /// Whether a voter that has never answered may know terms and entries that this replica has forgotten.
    pub fn is_blind(&self) -> bool {
        !self.has_served() && self.count(|peer| peer.answer.is_some()) < self.voters.len()
    }

    /// Whether an election has to wait for a voter that may be starting, too.
    pub fn waits(&self, now: Time) -> bool {
        let is_warm =
            |peer: &Peer| matches!(&peer.answer, Some((_, Standing::Has(summary))) if summary.has_served);
        matches!(self.phase, Phase::Unproven { since } if now < since + COLD_PATIENCE)
            && self.is_blind()
            && self.count(is_warm) == 0
    }

    /// Whether this replica may help to elect a log that ends at `last`.
    pub fn supports(&self, last: Point, now: Time) -> bool {
        let mut rivals = self
            .peers
            .values()
            .filter(|peer| peer.answers(now))
            .filter_map(|peer| peer.summary(now)?.candidacy);
        self.has_served() || last >= self.committed(now) && rivals.all(|rival| last >= rival)
    }

    /// Whether a majority has committed other entries than this replica.
    pub fn is_outvoted(&self, now: Time) -> bool {
        2 * self.count(|peer| peer.answers(now) && peer.contradicts) > self.voters.len() + 1
    }

    /// The newest entry that another replica has committed.
    fn committed(&self, now: Time) -> Point {
        let all = self.peers.values().filter_map(|peer| peer.summary(now)?.milestones.last());
        all.max().copied().unwrap_or_default()
    }

    fn count(&self, holds: impl Fn(&Peer) -> bool) -> usize {
        self.voters.iter().filter(|voter| self.peers.get(voter).is_some_and(&holds)).count()
    }
}
