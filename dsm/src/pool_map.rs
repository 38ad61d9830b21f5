//! The pool map: which targets a pool has, where they are, and in what state.
//!
//! # Invariants
//!
//! * A target keeps its **ordinal** (its place in the map) for ever: failed targets stay, new ones are appended. What is
//!   computed from ordinals does not move because another target came or went.
//! * Every change adds one to the version and stamps what it changed. So the difference between two versions can be
//!   taken from the newer map alone ([`PoolMap::changes_since`]).
//! * To exclude a target and to make its data anew elsewhere are two decisions. Until the second one its place waits for it.
//! * A change that asks for what is already so changes nothing, not even the version: it may be repeated.
//! * The vpools of a [level](crate::levels) are appended like a growth, all at once, and hold nothing else by choice.
//! * A pool that grows gets new **spans** of targets, and keeps those that it has. An object lies within one for ever.

use std::{
    collections::BTreeMap,
    fmt,
    ops::Range,
    str::FromStr,
    sync::{Arc, OnceLock},
};

use daos_types::ObjectId;
use daos_xstream::Address;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

#[cfg(test)]
mod tests;

/// Most targets that a map may have; bounds what a peer can make us hold.
pub const TARGETS_MAX: usize = 1 << 20;

/// How often a pool can grow: an object's ID names one of 63 spans, and a growth makes two.
pub const GROWTHS_MAX: usize = (ObjectId::SPANS_MAX as usize - 2) / 2;

/// A target: which engine, and which of its xstreams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TargetId {
    /// Persistent number of the engine.
    pub rank: u32,
    /// Index of the target within the engine.
    pub index: u32,
}

impl TargetId {
    /// The vpools of level N have the indexes from N times this on.
    pub const LEVEL_STRIDE: u32 = 10_000;

    /// The [level](crate::levels) of this vpool; 0 for those that have the redundancy of their pool.
    pub fn level(self) -> u8 {
        u8::try_from(self.index / Self::LEVEL_STRIDE).unwrap_or(u8::MAX)
    }
}

impl fmt::Display for TargetId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.rank, self.index)
    }
}

/// What a target is good for at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TargetState {
    /// Appended to the map; it receives data, and nobody reads from it yet.
    New,
    /// Coming back to its place; it gets what it has missed.
    Up,
    /// In full service.
    UpIn,
    /// In full service, and its data is being copied elsewhere so that it can leave.
    Drain,
    /// Failed or excluded. Its place waits for it.
    Down,
    /// Gone; nothing refers to it any more.
    DownOut,
    /// Failed or excluded, and what it held is being made anew elsewhere.
    Rebuild,
}

impl TargetState {
    /// Every state.
    pub const ALL: [TargetState; 7] = [
        TargetState::New,
        TargetState::Up,
        TargetState::UpIn,
        TargetState::Drain,
        TargetState::Down,
        TargetState::Rebuild,
        TargetState::DownOut,
    ];

    /// Whether the target has its place in layouts: it holds what belongs there, or brings it back.
    pub fn has_place(self) -> bool {
        matches!(self, Self::Up | Self::UpIn | Self::Drain | Self::Down)
    }

    /// The state after `change`; `None` if the change makes no sense in this state.
    pub fn after(self, change: StateChange) -> Option<TargetState> {
        use StateChange::{Drain, Exclude, Filled, Rebuild, Rebuilt, Reintegrate};
        Some(match (self, change) {
            // Repetitions.
            (Self::UpIn, Reintegrate | Filled) => Self::UpIn,
            (Self::Up, Reintegrate) => Self::Up,
            (Self::Drain, Drain) => Self::Drain,
            (Self::Down, Exclude) => Self::Down,
            (Self::Rebuild, Exclude | Rebuild) => Self::Rebuild,
            (Self::DownOut, Exclude | Rebuild | Rebuilt) => Self::DownOut,
            // A target that was never filled holds nothing that has to be rebuilt.
            (Self::New, Exclude) => Self::DownOut,
            (Self::New | Self::Up, Filled) => Self::UpIn,
            (Self::UpIn, Drain) => Self::Drain,
            (Self::Up | Self::UpIn | Self::Drain, Exclude) => Self::Down,
            (Self::Down, Rebuild) => Self::Rebuild,
            (Self::Rebuild | Self::Drain, Rebuilt) => Self::DownOut,
            // Its own data is there again: what was made anew is not needed.
            (Self::Down | Self::Rebuild, Reintegrate) => Self::Up,
            // Others have its place until it is filled.
            (Self::DownOut, Reintegrate) => Self::New,
            _ => return None,
        })
    }
}

const STATE_NAMES: [(TargetState, &str); 7] = [
    (TargetState::New, "NEW"),
    (TargetState::Up, "UP"),
    (TargetState::UpIn, "UP_IN"),
    (TargetState::Drain, "DRAIN"),
    (TargetState::Down, "DOWN"),
    (TargetState::Rebuild, "REBUILD"),
    (TargetState::DownOut, "DOWN_OUT"),
];

impl fmt::Display for TargetState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = STATE_NAMES.iter().find(|(state, _)| state == self).map_or("?", |(_, name)| name);
        f.pad(name)
    }
}

impl FromStr for TargetState {
    type Err = PoolMapError;

    fn from_str(text: &str) -> Result<Self, PoolMapError> {
        STATE_NAMES
            .iter()
            .find(|(_, name)| *name == text)
            .map(|(state, _)| *state)
            .ok_or_else(|| PoolMapError::Malformed(format!("{text:?} is no target state")))
    }
}

/// What can happen to a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StateChange {
    /// It is dead or unwanted.
    Exclude,
    /// It shall leave in good order.
    Drain,
    /// What it held is elsewhere now.
    Rebuilt,
    /// It shall come back.
    Reintegrate,
    /// It has everything that it should have.
    Filled,
    /// What it held shall be made anew elsewhere, because it is not expected back.
    Rebuild,
}

impl StateChange {
    /// Every change.
    pub const ALL: [StateChange; 6] = [
        StateChange::Exclude,
        StateChange::Drain,
        StateChange::Rebuild,
        StateChange::Rebuilt,
        StateChange::Reintegrate,
        StateChange::Filled,
    ];
}

/// A target of a pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// Its name.
    pub id: TargetId,
    /// Its state.
    pub state: TargetState,
    /// The map version that last changed its state (or, at the beginning, the one that added it).
    pub changed: u32,
    /// The map version that decided that others take its place; 0 while it has its place, or never had one.
    pub replaced: u32,
    /// Index in [`PoolMap::domains`] of the fault domain that holds its engine.
    pub domain: u32,
    /// Where the target's xstream can be reached, nearest first by the engine's own order.
    pub addresses: Vec<Address>,
}

impl Target {
    /// Whether this is a vpool whose last replica was given up. It is down, and has no address.
    #[inline]
    pub fn is_lost(&self) -> bool {
        self.state == TargetState::Down && self.addresses.is_empty()
    }
}

/// A node of the tree of fault domains.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Domain {
    /// Its name among its siblings.
    pub name: String,
    /// Index of the domain that contains it; `None` at the top. Always less than its own index.
    pub parent: Option<u32>,
}

/// A target to be added to a map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTarget {
    /// Its name.
    pub id: TargetId,
    /// Path of fault domains from the top, such as `rack3/node17`.
    pub fault_domain: String,
    /// Where its xstream can be reached.
    pub addresses: Vec<Address>,
}

/// Which targets a pool has, where they are, and in what state.
#[derive(Clone, Debug)]
pub struct PoolMap {
    pool: Uuid,
    version: u32,
    domains: Vec<Domain>,
    /// The version that has brought the last fault domains, or a later one.
    grown: u32,
    targets: Vec<Target>,
    ordinals: BTreeMap<TargetId, u32>,
    /// How many targets there were at first, and after each growth.
    sizes: Vec<u32>,
    encoded: Encoded,
}

/// The bytes of a whole map, once somebody has asked for them. Each change of the map drops them.
#[derive(Clone, Default)]
struct Encoded(OnceLock<Arc<[u8]>>);

impl fmt::Debug for Encoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl PartialEq for PoolMap {
    fn eq(&self, other: &Self) -> bool {
        let of = |map: &Self| (map.pool, map.version);
        of(self) == of(other)
            && (&self.domains, &self.targets, &self.sizes) == (&other.domains, &other.targets, &other.sizes)
    }
}

impl Eq for PoolMap {}

/// What is different in a newer version of a map. Also the form in which a whole map travels and is stored
/// (the changes since version 0).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolMapChanges {
    /// The pool.
    pub pool: Uuid,
    /// Version to which the changes apply; 0 is the empty map.
    pub from: u32,
    /// Version that results.
    pub version: u32,
    /// All fault domains; those of an older version are the first of them. None: they are as they were.
    pub domains: Vec<Domain>,
    /// Ordinals and targets that were added or changed.
    pub targets: Vec<(u32, Target)>,
    /// How many targets there were at first, and after each growth. None: it has not grown since it was made.
    pub sizes: Vec<u32>,
}

/// Why a map cannot be changed, or is none. The map is as it was.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PoolMapError {
    /// The pool has no such target. A retry cannot help.
    #[error("the pool has no target {0}")]
    NoSuchTarget(TargetId),
    /// The change makes no sense in the target's state. A retry helps once the state is another.
    #[error("target {target} is {state}: it cannot be changed by {change:?}")]
    NotNow {
        /// The target.
        target: TargetId,
        /// The state it is in.
        state: TargetState,
        /// What was asked for.
        change: StateChange,
    },
    /// The changes apply to another version than this map's. Ask for the whole map.
    #[error("changes from version {from} do not apply to version {version}")]
    OtherVersion {
        /// The version that the changes apply to.
        from: u32,
        /// The map's version.
        version: u32,
    },
    /// It has grown too often.
    #[error("the pool has grown {GROWTHS_MAX} times, and cannot do so again")]
    GrownUp,
    /// What was sent is no map. A retry cannot help.
    #[error("malformed pool map: {0}")]
    Malformed(String),
}

impl PoolMap {
    /// The map of a new pool, at version 1, with every target in service.
    pub fn new(pool: Uuid, targets: &[NewTarget]) -> Result<Self, PoolMapError> {
        let mut map = Self::empty(pool);
        map.append(targets, TargetState::UpIn)?;
        Ok(map)
    }

    /// The map that `changes` since version 0 describe.
    pub fn from_changes(changes: &PoolMapChanges) -> Result<Self, PoolMapError> {
        let mut map = Self::empty(changes.pool);
        map.apply(changes)?;
        Ok(map)
    }

    fn empty(pool: Uuid) -> Self {
        let (domains, targets, ordinals, sizes, encoded) = Default::default();
        Self { pool, version: 0, domains, grown: 0, targets, ordinals, sizes, encoded }
    }

    /// The pool.
    pub fn pool(&self) -> Uuid {
        self.pool
    }

    /// The version; the first is 1.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// The fault domains, parents before children.
    pub fn domains(&self) -> &[Domain] {
        &self.domains
    }

    /// The targets by ordinal.
    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// The ordinal of a target.
    pub fn ordinal(&self, id: TargetId) -> Option<u32> {
        self.ordinals.get(&id).copied()
    }

    /// The targets of an engine, with their ordinals.
    pub fn targets_of(&self, rank: u32) -> impl Iterator<Item = (TargetId, u32)> {
        let all = TargetId { rank, index: 0 }..=TargetId { rank, index: u32::MAX };
        self.ordinals.range(all).map(|(id, ordinal)| (*id, *ordinal))
    }

    /// The target with this name.
    pub fn target(&self, id: TargetId) -> Option<&Target> {
        self.targets.get(self.ordinal(id)? as usize)
    }

    /// How many parts of the pool fail apart: the domains of the first level at which its engines differ, or else the engines.
    pub fn failure_units(&self) -> u32 {
        let mut above = None;
        loop {
            let mut below = (0u32..).zip(&self.domains).filter(|(_, domain)| domain.parent == above);
            match (below.next(), below.count()) {
                (Some((only, _)), 0) => above = Some(only),
                (Some(_), others) => return 1 + others as u32,
                (None, _) => return self.targets.iter().filter(|target| target.id.index == 0).count() as u32,
            }
        }
    }

    /// The path of a fault domain from the top, such as `rack3/node17`; empty for an index that is none.
    pub fn domain_path(&self, domain: u32) -> String {
        let mut names = Vec::new();
        let mut next = Some(domain);
        while let Some(domain) = next.and_then(|index| self.domains.get(index as usize)) {
            names.push(domain.name.as_str());
            next = domain.parent;
        }
        names.reverse();
        names.join("/")
    }

    /// The spans of the pool, as ordinals of targets: the first one, then for each growth all targets that there were, and the new ones.
    pub fn spans(&self) -> Vec<Range<u32>> {
        let first = self.sizes.first().copied().unwrap_or(self.targets.len() as u32);
        let grown = self.sizes.windows(2).flat_map(|sizes| [0..sizes[1], sizes[0]..sizes[1]]);
        std::iter::once(0..first).chain(grown).collect()
    }

    /// The number of the widest span that has no vpool of a level.
    pub fn widest_span(&self) -> u8 {
        let levels = self.levels();
        let is_plain = |span: &Range<u32>| levels.iter().all(|(_, set)| !span.contains(&set.start));
        let plain = (0..).zip(self.spans()).filter(|(_, span)| is_plain(span));
        plain.max_by_key(|(_, span)| span.len()).map_or(0, |(number, _)| number)
    }

    /// The levels that the pool has, each with the ordinals of its vpools.
    pub fn levels(&self) -> Vec<(u8, Range<u32>)> {
        let growths = self.sizes.windows(2).map(|sizes| sizes[0]..sizes[1]);
        let sets = growths.map(|set| (self.targets[set.start as usize].id.level(), set));
        sets.filter(|(level, _)| *level > 0).collect()
    }

    /// Whether the objects of a level have their vpools.
    pub fn has_level(&self, level: u8) -> bool {
        level == 0 || self.levels().iter().any(|(other, _)| *other == level)
    }

    /// Appends targets, and puts them into service: the pool has grown. A target that is there already changes nothing.
    pub fn extend(&mut self, targets: &[NewTarget]) -> Result<(), PoolMapError> {
        let missing: Vec<_> =
            targets.iter().filter(|target| self.ordinal(target.id).is_none()).cloned().collect();
        if missing.is_empty() {
            return Ok(());
        }
        let before = self.targets.len() as u32;
        if self.sizes.len() > GROWTHS_MAX {
            return Err(PoolMapError::GrownUp);
        }
        self.append(&missing, TargetState::UpIn)?;
        if self.sizes.is_empty() {
            self.sizes.push(before);
        }
        self.sizes.push(self.targets.len() as u32);
        Ok(())
    }

    /// Changes the state of a target. Returns whether anything changed.
    pub fn change(&mut self, id: TargetId, change: StateChange) -> Result<bool, PoolMapError> {
        let ordinal = self.ordinal(id).ok_or(PoolMapError::NoSuchTarget(id))?;
        let target = &mut self.targets[ordinal as usize];
        let state = target.state.after(change).ok_or(PoolMapError::NotNow {
            target: id,
            state: target.state,
            change,
        })?;
        if state == target.state {
            return Ok(false);
        }
        (self.version, self.encoded) = (self.version + 1, Encoded::default());
        target.replaced = match state {
            TargetState::Up | TargetState::UpIn | TargetState::Down => 0,
            TargetState::Drain | TargetState::Rebuild => self.version,
            // Spares are chosen in the order of decisions: later steps must not change it.
            TargetState::New | TargetState::DownOut => target.replaced,
        };
        target.state = state;
        target.changed = self.version;
        Ok(true)
    }

    /// Replaces the addresses of a target, as after a restart of its engine. Returns whether anything changed.
    pub fn set_addresses(&mut self, id: TargetId, addresses: &[Address]) -> Result<bool, PoolMapError> {
        let ordinal = self.ordinal(id).ok_or(PoolMapError::NoSuchTarget(id))?;
        let target = &mut self.targets[ordinal as usize];
        if target.addresses == addresses {
            return Ok(false);
        }
        (self.version, self.encoded) = (self.version + 1, Encoded::default());
        target.addresses = addresses.to_vec();
        target.changed = self.version;
        Ok(true)
    }

    /// Marks a target as changed: another process is at its addresses, and does not know the connections of the last one.
    pub fn renew(&mut self, ordinal: u32) {
        (self.version, self.encoded) = (self.version + 1, Encoded::default());
        self.targets[ordinal as usize].changed = self.version;
    }

    /// The whole map as it travels: the [body](crate::rpc::control::encode) of the changes since version 0. Each version is encoded once.
    pub fn encoded(&self) -> Arc<[u8]> {
        self.encoded.0.get_or_init(|| crate::rpc::control::encode(self).into()).clone()
    }

    /// What is different from the map of version `from`.
    pub fn changes_since(&self, from: u32) -> PoolMapChanges {
        // Clients ask with the newest version five times a second while a target is silent.
        let candidates = if from < self.version { &self.targets[..] } else { &[] };
        let targets = (0u32..)
            .zip(candidates)
            .filter(|(_, target)| target.changed > from)
            .map(|(ordinal, target)| (ordinal, target.clone()))
            .collect();
        PoolMapChanges {
            pool: self.pool,
            from,
            version: self.version,
            // They are only ever appended.
            domains: if from < self.grown { self.domains.clone() } else { Vec::new() },
            targets,
            sizes: self.sizes.clone(),
        }
    }

    /// Makes this map the version that `changes` lead to. What comes from outside is checked: after an error the map is
    /// as it was. Changes to a version that this map has already reached are no error and change nothing.
    pub fn apply(&mut self, changes: &PoolMapChanges) -> Result<(), PoolMapError> {
        let malformed = |text: &str| PoolMapError::Malformed(text.to_owned());
        if changes.pool != self.pool {
            return Err(malformed("it is of another pool"));
        }
        if changes.version <= self.version {
            return Ok(());
        }
        if changes.from > self.version {
            return Err(PoolMapError::OtherVersion { from: changes.from, version: self.version });
        }
        let domains = if changes.domains.is_empty() { &self.domains } else { &changes.domains };
        if !domains.starts_with(&self.domains) {
            return Err(malformed("its fault domains are others"));
        }
        if (0u32..).zip(domains).any(|(index, domain)| domain.parent.is_some_and(|parent| parent >= index)) {
            return Err(malformed("a fault domain precedes the one that contains it"));
        }
        let mut targets = self.targets.clone();
        let mut ordinals = self.ordinals.clone();
        for (ordinal, target) in &changes.targets {
            if target.domain as usize >= domains.len() {
                return Err(malformed("a target is in a fault domain that is not there"));
            }
            if target.changed == 0 || target.changed > changes.version || target.replaced > target.changed {
                return Err(malformed("a target changed in a version that is not there yet"));
            }
            let (ordinal, count) = (*ordinal, targets.len());
            match targets.get_mut(ordinal as usize) {
                Some(known) if known.id == target.id => *known = target.clone(),
                Some(_) => return Err(malformed("a target has moved")),
                None if ordinal as usize == count && count < TARGETS_MAX => {
                    targets.push(target.clone());
                    if ordinals.insert(target.id, ordinal).is_some() {
                        return Err(malformed("a target is there twice"));
                    }
                }
                None => return Err(malformed("targets are missing, or too many")),
            }
        }
        let sizes = changes.sizes.clone();
        let is_growth = sizes.is_sorted_by(|before, after| before < after)
            && sizes.first().is_none_or(|first| *first > 0)
            && sizes.last().is_none_or(|last| *last as usize == targets.len());
        if !is_growth || !sizes.starts_with(&self.sizes) || sizes.len() > GROWTHS_MAX + 1 {
            return Err(malformed("its spans are others"));
        }
        let (version, domains) = (changes.version, domains.clone());
        let grown = if domains.len() > self.domains.len() { version } else { self.grown };
        let encoded = Encoded::default();
        *self = Self { pool: self.pool, version, domains, grown, targets, ordinals, sizes, encoded };
        Ok(())
    }

    fn append(&mut self, targets: &[NewTarget], state: TargetState) -> Result<(), PoolMapError> {
        let mut next = self.clone();
        (next.version, next.encoded) = (next.version + 1, Encoded::default());
        let mut domain_indices: BTreeMap<_, _> =
            (0u32..).zip(&next.domains).map(|(index, domain)| (domain.clone(), index)).collect();
        for target in targets {
            let mut parent = None;
            for name in target.fault_domain.split('/') {
                if name.is_empty() {
                    return Err(PoolMapError::Malformed(format!(
                        "{:?} is no path of fault domains (NAME or NAME/NAME…)",
                        target.fault_domain
                    )));
                }
                let domain = Domain { name: name.to_owned(), parent };
                let index = *domain_indices.entry(domain.clone()).or_insert_with(|| {
                    next.domains.push(domain);
                    next.domains.len() as u32 - 1
                });
                parent = Some(index);
            }
            let ordinal = next.targets.len() as u32;
            if next.targets.len() >= TARGETS_MAX || next.ordinals.insert(target.id, ordinal).is_some() {
                let id = target.id;
                return Err(PoolMapError::Malformed(format!("target {id} is there twice, or one too many")));
            }
            next.targets.push(Target {
                id: target.id,
                state,
                changed: next.version,
                replaced: 0,
                domain: parent.expect("a split text has a first part"),
                addresses: target.addresses.clone(),
            });
        }
        if next.domains.len() > self.domains.len() {
            next.grown = next.version;
        }
        *self = next;
        Ok(())
    }
}

impl Serialize for PoolMap {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.changes_since(0).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for PoolMap {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let changes = PoolMapChanges::deserialize(deserializer)?;
        Self::from_changes(&changes).map_err(serde::de::Error::custom)
    }
}
