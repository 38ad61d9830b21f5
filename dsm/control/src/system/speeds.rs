//! Finds the links and drives that are much slower than the others. Nothing is excluded for that.
//!
//! # Invariants
//!
//! * Successive probes of an engine go to different machines, and its best one counts. So a slow peer taints nobody.
//! * Only what two surveys in a row have found is a finding.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::rpc::{
    clients::Claim,
    gather::{Inquiry, Kind, Spread, Stop, Timing},
    notices::Finding,
};
use daos_dsm_base::engines::over_network;
use daos_types::show_size;
use daos_xstream::{Clock, Env};

use super::{
    FindingKind,
    membership::{Member, Roster},
};

const INTERVAL: Duration = Duration::from_secs(5);
/// Slow is what takes so many times the median, and longer than the floor of its kind.
const FACTOR: u64 = 8;
const LINK_FLOOR: Duration = Duration::from_millis(20);
const DRIVE_FLOOR: Duration = Duration::from_millis(2);
/// If the median of the links is beyond this, no single engine is to blame.
const NETWORK_FLOOR: Duration = Duration::from_millis(100);
/// What moves more than this in a second, and twice the median, is slow because of its load.
const BUSY_BYTES: u64 = 32 << 20;

/// What is slow.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Suspect {
    Network,
    Link(u32),
    Drive(u32, Claim),
    /// A link or drive of this engine, because of its load.
    Overloaded(u32, Claim),
}

/// The last two surveys.
pub struct Speeds<E: Env> {
    roster: Rc<Roster<E>>,
    /// What the last one has found, and whether the one before had found it, too.
    suspects: RefCell<BTreeMap<Suspect, (String, bool)>>,
}

impl<E: Env> Speeds<E> {
    pub fn new(roster: &Rc<Roster<E>>) -> Self {
        Self { roster: roster.clone(), suspects: RefCell::default() }
    }

    /// Surveys for ever.
    pub async fn watch(&self) {
        let clock = self.roster.service().env.clock();
        for round in 0..usize::MAX {
            clock.sleep_until(clock.now() + INTERVAL).await;
            let stops = stops(self.roster.engines.borrow().values().filter(|member| member.is_in), round);
            let found = suspects(&self.roster.gather(&Inquiry::Speeds, stops).await.speeds);
            let before = self.suspects.take();
            let confirm = |(suspect, text)| {
                let is_confirmed = before.contains_key(&suspect);
                (suspect, (text, is_confirmed))
            };
            self.suspects.replace(found.into_iter().map(confirm).collect());
        }
    }

    pub fn findings(&self) -> Vec<(FindingKind, Finding)> {
        let finding = |(suspect, (text, is_confirmed)): (&Suspect, &(String, bool))| {
            let kind = match suspect {
                Suspect::Network | Suspect::Link(_) => FindingKind::SlowEngine,
                Suspect::Drive(..) => FindingKind::SlowDrive,
                Suspect::Overloaded(..) => FindingKind::Overloaded,
            };
            is_confirmed.then(|| (kind, Finding::warning(text)))
        };
        self.suspects.borrow().iter().filter_map(finding).collect()
    }
}

/// The engines, each with its peer of this round.
fn stops<'a>(members: impl Iterator<Item = &'a Member>, round: usize) -> Vec<Stop> {
    let mut by_path = BTreeMap::<&str, Vec<Stop>>::new();
    members.for_each(|member| by_path.entry(&member.join.fault_domain).or_default().push(member.stop()));
    let mut machines = Vec::from_iter(by_path.into_values());
    if let [only] = &machines[..] {
        machines = only.iter().map(|stop| vec![stop.clone()]).collect();
    }
    let mut stops = Vec::new();
    for (place, engines) in machines.iter().enumerate() {
        let others =
            round.checked_rem(machines.len() - 1).map(|step| &machines[(place + 1 + step) % machines.len()]);
        for (index, stop) in engines.iter().enumerate() {
            let other = others.map(|others| &others[(index + round / (machines.len() - 1)) % others.len()]);
            let peer = other
                .and_then(|other| Some((other.rank, over_network(&other.addresses).into_iter().next()?)));
            stops.push(Stop { peer, ..stop.clone() });
        }
    }
    stops
}

/// What one survey finds, with its description.
fn suspects(speeds: &BTreeMap<Kind, Spread>) -> BTreeMap<Suspect, String> {
    let mut found = BTreeMap::new();
    for (kind, spread) in speeds {
        let usual = Duration::from_micros(spread.micros.median());
        if *kind == Kind::Link && usual > NETWORK_FLOOR && spread.bytes_per_second.median() <= BUSY_BYTES {
            let which = match &spread.slowest[..] {
                [one, other] => format!(
                    "the link between engine {} and engine {}",
                    one.rank.min(other.rank),
                    one.rank.max(other.rank)
                ),
                _ => "the network between the engines".to_owned(),
            };
            found.insert(
                Suspect::Network,
                format!("{which} is slow: 256 KiB there and back take {usual:.0?}; see dmg network test"),
            );
        }
        for Timing { rank, path, micros, bytes_per_second } in &spread.slowest {
            let took = Duration::from_micros(*micros);
            let (suspect, floor, name, work, remedy) = match kind {
                Kind::Link => {
                    let name = format!("the link of engine {rank}");
                    (
                        Suspect::Link(*rank),
                        LINK_FLOOR,
                        name,
                        "256 KiB there and back take".to_owned(),
                        "check its cable and port, unless a rebuild loads it",
                    )
                }
                Kind::Drive { operation, .. } => {
                    let name = format!("drive {path} of engine {rank}");
                    (
                        Suspect::Drive(*rank, path.clone()),
                        DRIVE_FLOOR,
                        name,
                        format!("a {operation} takes"),
                        "check it, or replace it",
                    )
                }
            };
            if took <= floor || *micros < FACTOR * spread.micros.median() {
                continue;
            }
            let compared = format!("{work} {took:.1?}, and {usual:.1?} elsewhere");
            let is_busy = *bytes_per_second > BUSY_BYTES.max(2 * spread.bytes_per_second.median());
            let suspect = if is_busy { Suspect::Overloaded(*rank, path.clone()) } else { suspect };
            let text = match is_busy {
                true => format!(
                    "{name} is overloaded with {}/s: {compared}; see dmg system top --ranks {rank}",
                    show_size(*bytes_per_second)
                ),
                false => format!(
                    "{name} is slow: {compared}; {remedy}. dmg system drain {rank} moves its data away"
                ),
            };
            found.entry(suspect).or_insert(text);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_links(links: &[(u64, u64)]) -> Vec<(Suspect, String)> {
        let mut spread = Spread::default();
        for (rank, (millis, bytes_per_second)) in (0..).zip(links.iter().copied()) {
            spread.add(Timing { rank, path: Claim::default(), micros: millis * 1000, bytes_per_second });
        }
        suspects(&BTreeMap::from([(Kind::Link, spread)])).into_iter().collect()
    }

    #[test]
    fn a_link_is_slow_or_overloaded_only_beside_the_others_and_above_the_floor() {
        assert_eq!(of_links(&[(1, 0), (1, 0), (19, 0)]), []);
        assert_eq!(of_links(&[(10, 0), (10, 0), (60, 0)]), []);
        let [(Suspect::Link(2), slow)] = &of_links(&[(1, 0), (1, 0), (200, 2 << 20)])[..] else { panic!() };
        let [(Suspect::Overloaded(2, _), busy)] = &of_links(&[(1, 0), (1, 0), (200, 1 << 30)])[..] else {
            panic!()
        };
        assert!(slow.contains("is slow") && busy.contains("is overloaded"), "{slow}\n{busy}");
    }

    #[test]
    fn of_two_engines_the_link_is_named() {
        let [(Suspect::Network, text)] = &of_links(&[(210, 0), (220, 0)])[..] else { panic!() };
        assert!(text.starts_with("the link between engine 0 and engine 1 is slow"), "{text}");
    }
}
