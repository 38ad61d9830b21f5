//! What differs between two epochs of a container, in pages, from all its targets.
//!
//! Each target first names what may have changed, from its index. Then only those names are compared. A target without a complete
//! index, or with very many changes, compares all objects that have changed since the older epoch.
//!
//! # Invariants
//!
//! * The differences do not depend on the pool's shape. A store that splits gives the user's keys. Widths of arrays are left out.
//! * Each is given once. An exception is a key of a store that splits: it may come twice if it has moved.
//! * [`LANES`] targets are read at a time, each with [`NAMES_BYTES_MAX`] of memory at most.

use std::collections::{BTreeSet, VecDeque};

use daos_dsm::client::DsmError;
use daos_types::{
    Among, ChangedName, Content, Difference, Epoch, NamesAnchor, ObjectId, ObjectType, Reach, Start,
};
use daos_xstream::{Env, boxed, rpc::Status};

use super::{Container, DsrError, Kv, ObjectAddress, TargetObjects, all, index, splitting::users_key};
use crate::{
    class::{Family, Schema},
    placement::Standing,
};

const LANES: usize = 8;
const NAMES_BYTES_MAX: usize = 16 << 20;
/// What a name takes beside its key.
const NAME_BYTES: usize = 128;
/// Keys of stores that split that are read at once. Each value may have 16 MiB.
const KEYS_AT_ONCE: usize = 16;

/// What is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compared {
    /// The first state; 0 is the empty one. It may be the newer of both, and [`Epoch::MAX`] for the present.
    pub from: Epoch,
    /// The second state.
    pub to: Epoch,
    /// The kinds of objects.
    pub among: Among,
    /// Longer values are named, and not given.
    pub value_bytes_max: u32,
}

/// Where a listing goes on: the next target that was not begun, and for each begun one the object and offset that it has come to.
pub type ChangesCursor = (u32, Vec<(u32, Option<(ObjectId, u64)>)>);

/// A target that is being read.
struct Lane {
    ordinal: u32,
    /// What lies before it was given by an earlier listing.
    resumed: Option<(ObjectId, u64)>,
    /// What is left to compare; `None` until the names are known.
    parts: Option<VecDeque<(Start, Reach)>>,
}

/// A listing of differences under way. Nothing may change in either state meanwhile.
pub struct ChangeList<E: Env> {
    container: Container<E>,
    compared: Compared,
    next_ordinal: u32,
    lanes: Vec<Lane>,
    has_begun: bool,
}

impl<E: Env> ChangeList<E> {
    /// Lists from the beginning, or from the [cursor](Self::cursor) of a listing of the same epochs. That may repeat some differences.
    pub fn new(container: &Container<E>, compared: Compared, (next_ordinal, begun): ChangesCursor) -> Self {
        let lanes =
            begun.into_iter().map(|(ordinal, resumed)| Lane { ordinal, resumed, parts: None }).collect();
        Self { container: container.clone(), compared, next_ordinal, lanes, has_begun: false }
    }

    /// Where a listing goes on behind all that this one has given.
    pub fn cursor(&self) -> ChangesCursor {
        let reached = |lane: &Lane| {
            let Some((start, _)) = lane.parts.as_ref().and_then(VecDeque::front) else { return lane.resumed };
            // Another listing may go through the keys of an object in another order.
            start.object.map(|object| {
                (object, if object.object_type() == ObjectType::Array { start.offset } else { 0 })
            })
        };
        (self.next_ordinal, self.lanes.iter().map(|lane| (lane.ordinal, reached(lane))).collect())
    }

    /// The next differences, in no order: at least one, or none at the end. An error ends the listing.
    #[boxed]
    pub async fn next(&mut self) -> Result<Vec<Difference>, DsrError> {
        if !std::mem::replace(&mut self.has_begun, true) {
            // New targets may have objects before this client has heard of them.
            self.container.refresh_map().await?;
        }
        loop {
            self.fill_lanes()?;
            if self.lanes.is_empty() {
                return Ok(Vec::new());
            }
            let (container, compared) = (&self.container, self.compared);
            let pages = all(self.lanes.iter_mut().map(|lane| lane.page(container, compared)).collect()).await;
            let found = pages.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
            self.lanes.retain(|lane| lane.parts.as_ref().is_none_or(|parts| !parts.is_empty()));
            let found = self.of_container(found).await?;
            if !found.is_empty() {
                return Ok(found);
            }
        }
    }

    fn fill_lanes(&mut self) -> Result<(), DsrError> {
        let (placement, map) = (self.container.placement(), self.container.handle().pool().map());
        let own_level = self.container.handle().level_of(0);
        while self.lanes.len() < LANES
            && let Some(target) = placement.targets().get(self.next_ordinal as usize)
        {
            let ordinal = self.next_ordinal;
            self.next_ordinal += 1;
            match target.standing {
                _ if map.targets()[ordinal as usize].id.level() < own_level => {}
                Standing::Joining => {}
                Standing::Placed => self.lanes.push(Lane { ordinal, resumed: None, parts: None }),
                Standing::Lost => {
                    let message =
                        format!("vpool {ordinal} of the pool is lost, so its changes are not known");
                    return Err(DsrError::Target {
                        status: Status::MEDIA_FAILED.0,
                        message,
                        in_doubt: false,
                    });
                }
            }
        }
        Ok(())
    }

    /// Makes differences of the container from those of its shards.
    async fn of_container(&self, mut found: Vec<Difference>) -> Result<Vec<Difference>, DsrError> {
        found.retain(|difference| {
            difference.object != index::table() || index::owner_of(&difference.dkey).is_some()
        });
        let (split, mut found): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|difference| splits(&self.container, difference.object));
        let keys: BTreeSet<_> =
            split.iter().filter_map(|one| Some((one.object, users_key(&one.dkey)?))).collect();
        for keys in Vec::from_iter(keys).chunks(KEYS_AT_ONCE) {
            for compared in
                all(keys.iter().map(|(object, key)| self.compare_key(*object, key)).collect()).await
            {
                found.extend(compared?);
            }
        }
        Ok(found)
    }

    /// A shard of a store that splits also changes when keys move, and keeps outdated ones for a while.
    async fn compare_key(&self, object: ObjectId, key: &[u8]) -> Result<Option<Difference>, DsrError> {
        let Compared { from, to, value_bytes_max, .. } = self.compared;
        let store = Kv::open(&self.container, object)?;
        let before = if from == Epoch::ZERO { None } else { store.get(from, key).await?.value() };
        let content = match store.get(to, key).await?.value() {
            after if after == before => return Ok(None),
            Some(value) if value.len() > value_bytes_max as usize => Content::LongValue(value.len() as u32),
            Some(value) => Content::Value(value),
            None => Content::NoValue,
        };
        Ok(Some(Difference { object, dkey: key.to_vec(), akey: Vec::new(), content }))
    }
}

/// Whether an object is a key-value store that splits.
pub(super) fn splits(targets: &impl TargetObjects, object: ObjectId) -> bool {
    object.object_type() == ObjectType::KeyValue
        && targets.is_timed()
        && Schema::of(object.class()).is_ok_and(|schema| schema.family == Family::Dynamic)
}

impl Lane {
    async fn page<E: Env>(
        &mut self,
        container: &Container<E>,
        compared: Compared,
    ) -> Result<Vec<Difference>, DsrError> {
        // A vpool keeps its ordinal in every map. The object of such a request means nothing.
        let at = ObjectAddress { ordinal: self.ordinal, map_version: 0, object: index::counter_home() };
        let parts = match &mut self.parts {
            Some(parts) => parts,
            None => {
                let names = changed_names(container, at, compared).await?;
                self.parts.insert(parts_of(names, self.resumed))
            }
        };
        if parts.is_empty() {
            return Ok(Vec::new());
        }
        let Compared { from, to, among, value_bytes_max } = compared;
        Ok(container.io().differences(at, ([from, to], among, value_bytes_max), parts).await?)
    }
}

/// The names that may differ on a target; `None` if all its objects have to be compared.
async fn changed_names<E: Env>(
    container: &Container<E>,
    at: ObjectAddress,
    Compared { from, to, among, .. }: Compared,
) -> Result<Option<BTreeSet<ChangedName>>, DsmError> {
    let (mut names, mut bytes, mut anchor) = (BTreeSet::new(), 0, NamesAnchor::First);
    while from.min(to) > Epoch::ZERO && bytes <= NAMES_BYTES_MAX && anchor != NamesAnchor::Unknown {
        if anchor == NamesAnchor::End {
            return Ok(Some(names));
        }
        let page = container.io().changed_names(at, [from, to], anchor).await?;
        for name in page.names.into_iter().filter(|(object, _)| among.has(*object)) {
            let weight = NAME_BYTES + name.1.as_ref().map_or(0, Vec::len);
            bytes += weight * usize::from(names.insert(name));
        }
        anchor = page.next;
    }
    Ok(None)
}

/// What has to be compared for some names, or for all objects, from `resumed` on.
fn parts_of(
    names: Option<BTreeSet<ChangedName>>,
    resumed: Option<(ObjectId, u64)>,
) -> VecDeque<(Start, Reach)> {
    let (first, offset) = (resumed.map(|(object, _)| object), resumed.map_or(0, |(_, offset)| offset));
    let Some(names) = names else {
        return [(Start { object: first, offset, ..Start::default() }, Reach::Container)].into();
    };
    let (mut parts, mut whole) = (VecDeque::new(), None);
    for (object, dkey) in names.into_iter().map(|(object, dkey)| (Some(object), dkey)) {
        if object < first || object == whole {
            continue;
        }
        let reach = if dkey.is_some() { Reach::Key } else { Reach::Object };
        whole = object.filter(|_| reach == Reach::Object);
        parts.push_back((
            Start { object, dkey, akey: None, offset: if object == first { offset } else { 0 } },
            reach,
        ));
    }
    parts
}
