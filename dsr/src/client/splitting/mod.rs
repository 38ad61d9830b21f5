//! A key-value store of a dynamic class: it begins on one shard, and spreads while it is used.
//!
//! Shards sort keys by a hash, their **position**. A shard with too many keys gives the lowest ones to an **heir**, slice by slice
//! ([`moving`]). Who is the heir of what is computed ([`ranges`]). How far a shard has come lies in that shard, beside the keys. So a client
//! learns it from the shards that it meets, as in GIGA+ (Patil and Gibson, FAST 2011).
//!
//! ```text
//!  positions   0 ─────────────────────────────────────────────────────── END
//!  shard 0                     │ frozen │ from                      upto │
//!  its heir    │ from     upto │ copied │
//! ```
//!
//! # Invariants
//!
//! * One shard takes the changes of a position, at most. Each change has the condition that its shard has not given the position away.
//! * A slice that is given away is **frozen** until it has arrived. Readers find it at the giver meanwhile. A writer finishes its move.
//! * All of this is made of ordinary changes. So each epoch has the keys, and the way to them, as they were then.
//! * Nobody holds anything. A client may die between any two requests.

mod moving;
mod ranges;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt,
    rc::Rc,
};

use daos_dsm::rpc::object::{REQUEST_DATA_BYTES_MAX, anchor_after, last_of_anchor};
use daos_types::{Epoch, KeyOrder, ObjectId};
use daos_xstream::{Bug, sync::Semaphore};

use self::ranges::{Bounds, END, Holder, IN, OUT, before, key_of, position_of, stored};
use super::{
    Anchor, Change, Condition, DsrError, EnumeratePage, Enumeration, Fetched, Listing, Page, Punch, Record,
    Step, TargetObjects, all, held, object::Object,
};

/// The longest key. Several must fit into a message.
const KEY_BYTES_MAX: usize = 4 << 10;
/// The longest value. The bounds of its shard are read with it.
const VALUE_BYTES_MAX: usize = REQUEST_DATA_BYTES_MAX as usize - 32;
/// A shard gives keys away when it has more.
const SHARD_KEYS: u32 = 4096;

/// What a handle knows of a store that splits.
pub(super) struct Known {
    /// [`Bounds::upto`] of shards, as far as it was seen.
    arrived: RefCell<BTreeMap<u32, u64>>,
    /// [`Bounds::from`] of shards, as far as nothing is left to do below.
    settled: RefCell<BTreeMap<u32, u64>>,
    /// Counts keys that are written.
    written: Cell<Option<u64>>,
    /// So many more do not count.
    resting: Cell<usize>,
    /// One call of a handle moves keys at a time.
    moving: Rc<Semaphore>,
    pub shard_keys: u32,
}

impl fmt::Debug for Known {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Known").field("arrived", &self.arrived).finish_non_exhaustive()
    }
}

impl Known {
    pub fn new(id: ObjectId) -> Result<Self, DsrError> {
        if id.dkey_order() != KeyOrder::Lexical {
            let what = "a key-value store of a class DYN_… sorts its keys itself: its ID must name the lexical order";
            return Err(DsrError::Invalid(what.to_owned()));
        }
        let (arrived, settled, written, resting) = Default::default();
        Ok(Self { arrived, settled, written, resting, moving: Semaphore::new(1), shard_keys: SHARD_KEYS })
    }
}

/// The user's key in one that a shard stores; `None` for what the shard keeps about itself.
pub(super) fn users_key(stored: &[u8]) -> Option<&[u8]> {
    position_of(stored).map(|_| key_of(stored))
}

/// A store that splits, for the time of a call.
pub(super) struct Splitting<'a, T> {
    object: &'a Object<T>,
    known: &'a Known,
    root: Holder,
}

/// A key of the user's.
struct Key {
    position: u64,
    stored: Vec<u8>,
}

impl<'a, T: TargetObjects> Splitting<'a, T> {
    pub async fn new(object: &'a Object<T>, known: &'a Known) -> Result<Self, DsrError> {
        object.learn_layout().await?;
        Ok(Self { object, known, root: Holder::root(object.striping().shards()) })
    }

    /// Reads one value.
    pub async fn get(&self, epoch: Epoch, key: &[u8]) -> Result<Fetched, DsrError> {
        let key = self.key(key)?;
        let read = async |holder| self.bounds_and(holder, epoch, &[&key.stored]).await;
        let (_, mut values) = self.find(key.position, read).await?;
        Ok(values.pop().unwrap_or(Fetched::Miss))
    }

    /// The shard that has a key now, and the form in which that shard stores the key.
    pub async fn locate(&self, key: &[u8]) -> Result<(u32, Vec<u8>), DsrError> {
        let key = self.key(key)?;
        let read = async |holder: Holder| Ok((self.bounds(holder, Epoch::MAX).await?, holder.shard()));
        Ok((self.find(key.position, read).await?.1, key.stored))
    }

    /// Writes values.
    pub async fn put_all(&self, records: &[Record<'_>]) -> Result<(), DsrError> {
        if let Some(bytes) =
            records.iter().map(|(_, value)| value.len()).find(|bytes| *bytes > VALUE_BYTES_MAX)
        {
            return Err(DsrError::Invalid(format!(
                "a value of {bytes} bytes: a class DYN_… takes at most {VALUE_BYTES_MAX}"
            )));
        }
        let keys = records.iter().map(|(key, _)| self.key(key)).collect::<Result<Vec<_>, _>>()?;
        let set = async |holder, lowest, indexes: &[usize]| {
            let records: Vec<Record<'_>> =
                indexes.iter().map(|&at| (&keys[at].stored[..], records[at].1)).collect();
            self.change(holder, self.fence(lowest), Change::Set(&records)).await
        };
        self.change_all(&keys, set).await?;
        self.count(&keys).await;
        Ok(())
    }

    /// Removes keys.
    pub async fn remove(&self, keys: &[&[u8]]) -> Result<(), DsrError> {
        let keys = keys.iter().map(|key| self.key(key)).collect::<Result<Vec<_>, _>>()?;
        let remove = async |holder, lowest, indexes: &[usize]| {
            let keys: Vec<&[u8]> = indexes.iter().map(|&at| &keys[at].stored[..]).collect();
            self.change(holder, self.fence(lowest), Change::Remove(Punch::Keys(&keys))).await
        };
        self.change_all(&keys, remove).await
    }

    /// Gives a key the value `new`, if it has `old`. `None` is no value. False if it has not.
    pub async fn swap(&self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) -> Result<bool, DsrError> {
        let key = self.key(key)?;
        let (stored, position) = (&key.stored[..], key.position);
        let records = [(stored, new.unwrap_or_default())];
        let change = if new.is_some() { Change::Set(&records) } else { Change::Remove(Punch::Key(stored)) };
        loop {
            let (holder, mut conditions) = (self.nearest(position), self.fence(position));
            conditions.push(old.map_or(Condition::Free(stored), |old| Condition::Holds(stored, old)));
            if self.change(holder, conditions, change).await? {
                break;
            }
            if !self.follow(holder, position).await? {
                return Ok(false);
            }
        }
        self.count(&[key]).await;
        Ok(true)
    }

    /// Lists keys in the order of their positions. So an anchor stays good, wherever keys move.
    pub async fn list(
        &self,
        epoch: Epoch,
        anchor: &Anchor,
        keys_max: u32,
    ) -> Result<Page<Vec<u8>>, DsrError> {
        let start = before(0);
        let after = if anchor.to_bytes().is_empty() { &start } else { anchor.to_bytes() };
        let read = async |holder| {
            // The page has what had arrived before it, and what had not left after it.
            let Bounds { upto, .. } = self.bounds(holder, epoch).await?;
            let page = self.page(holder, epoch, after, keys_max).await?;
            Ok((Bounds { upto, ..self.bounds(holder, epoch).await? }, page))
        };
        let (Bounds { upto, .. }, page) =
            self.find(position_of(after).ok_or(DsrError::BadAnchor)?, read).await?;
        let is_there = |stored: &[u8]| position_of(stored).is_some_and(|position| position < upto);
        let items =
            page.keys.iter().take_while(|key| is_there(key)).map(|key| key_of(key).to_vec()).collect();
        let next = match page.next.as_deref().map(last_of_anchor) {
            Some(last) if is_there(last) => Some(Anchor::from_bytes(last)),
            _ => (upto < END).then(|| Anchor::from_bytes(&before(upto))),
        };
        Ok(Page { items, next })
    }

    /// The shards that are in use at `epoch`, in order.
    pub async fn shards(&self, epoch: Epoch) -> Result<Vec<u32>, DsrError> {
        let heirs = async |holder: Holder| Ok(self.bounds(holder, epoch).await?.from);
        let mut shards = self.descend(heirs).await?;
        shards.sort_unstable();
        Ok(shards)
    }

    /// Visits all shards that are in use, each before its heirs. `visit` returns [`Bounds::from`].
    async fn descend(
        &self,
        visit: impl AsyncFn(Holder) -> Result<u64, DsrError>,
    ) -> Result<Vec<u32>, DsrError> {
        let (mut level, mut shards) = (vec![self.root], Vec::new());
        while !level.is_empty() {
            let visited = all(level.iter().map(|holder| visit(*holder)).collect()).await;
            for (holder, from) in std::mem::take(&mut level).into_iter().zip(visited) {
                let from = from?;
                shards.push(holder.shard());
                level.extend(holder.heirs().take_while(|heir| heir.low() < from));
            }
        }
        Ok(shards)
    }

    fn key(&self, key: &[u8]) -> Result<Key, DsrError> {
        if key.len() > KEY_BYTES_MAX {
            let what = format!("a key of {} bytes: a class DYN_… takes at most {KEY_BYTES_MAX}", key.len());
            return Err(DsrError::Invalid(what));
        }
        let position = crate::placement::hash::mix(self.object.striping().hash_of_key(key)) >> 1;
        Ok(Key { position, stored: stored(position, key) })
    }

    fn has_arrived(&self, holder: Holder, position: u64) -> bool {
        self.known.arrived.borrow().get(&holder.shard()).is_some_and(|upto| position < *upto)
    }

    /// The last shard at which a position is known to have arrived.
    fn nearest(&self, position: u64) -> Holder {
        self.root
            .path(position)
            .filter(|holder| self.has_arrived(*holder, position))
            .last()
            .unwrap_or(self.root)
    }

    /// What `read` says of the shard that has a position. It may be one of the past.
    async fn find<R>(
        &self,
        position: u64,
        read: impl AsyncFn(Holder) -> Result<(Bounds, R), DsrError>,
    ) -> Result<(Bounds, R), DsrError> {
        let (mut holder, mut frozen) = (self.nearest(position), None);
        loop {
            let found = read(holder).await?;
            let next = if position >= found.0.upto {
                // It has not arrived even now. So the giver still had it, unchanged.
                if let Some(frozen) = frozen {
                    return Ok(frozen);
                }
                self.root.path(position).take_while(|giver| *giver != holder).last()
            } else if position < found.0.from {
                frozen = Some(found);
                holder.heir_of(position)
            } else {
                return Ok(found);
            };
            holder = next.expect("the root has got everything, and nobody gives away what he keeps");
        }
    }

    /// The condition of a change at `lowest` and above.
    fn fence(&self, lowest: u64) -> Vec<Condition<'static>> {
        let is_fenced = !self.object.targets().planted(Bug::ForgottenSplit);
        vec![Condition::AtMost(OUT, if is_fenced { lowest } else { END })]
    }

    /// Has `change` change each key at its shard. That gets the lowest position, and the indexes of the keys.
    async fn change_all(
        &self,
        keys: &[Key],
        change: impl AsyncFn(Holder, u64, &[usize]) -> Result<bool, DsrError>,
    ) -> Result<(), DsrError> {
        let mut left: Vec<usize> = (0..keys.len()).collect();
        while !left.is_empty() {
            let mut by_shard = BTreeMap::new();
            for at in left.drain(..) {
                let (position, holder) = (keys[at].position, self.nearest(keys[at].position));
                let (_, lowest, indexes) =
                    by_shard.entry(holder.shard()).or_insert((holder, position, Vec::new()));
                *lowest = position.min(*lowest);
                indexes.push(at);
            }
            let attempt = async |(holder, lowest, indexes): (Holder, u64, Vec<usize>)| {
                if change(holder, lowest, &indexes).await? {
                    return Ok(Vec::new());
                }
                match self.follow(holder, lowest).await? {
                    true => Ok(indexes),
                    false => Err(DsrError::corrupt("the split", self.object.id())),
                }
            };
            for refused in all(by_shard.into_values().map(attempt).collect()).await {
                left.extend(refused?);
            }
        }
        Ok(())
    }

    /// Whether a shard has given a position away. Then that has arrived at the heir when this returns.
    async fn follow(&self, holder: Holder, position: u64) -> Result<bool, DsrError> {
        let bounds = self.bounds(holder, Epoch::MAX).await?;
        let Some(heir) = holder.heir_of(position).filter(|_| position < bounds.from) else {
            return Ok(false);
        };
        if self.bounds(heir, Epoch::MAX).await?.upto <= position {
            let _alone = self.known.moving.acquire().await;
            self.settle(holder, bounds).await?;
        }
        Ok(true)
    }

    async fn bounds(&self, holder: Holder, epoch: Epoch) -> Result<Bounds, DsrError> {
        Ok(self.bounds_and(holder, epoch, &[]).await?.0)
    }

    /// How far a shard has come, and the values that it has at the same moment.
    async fn bounds_and(
        &self,
        holder: Holder,
        epoch: Epoch,
        keys: &[&[u8]],
    ) -> Result<(Bounds, Vec<Fetched>), DsrError> {
        let mut values = self.fetch(holder, epoch, &[keys, &[OUT, IN]].concat()).await?;
        let own = values.split_off(keys.len()).try_into().expect("there is an answer for each key");
        let bounds = Bounds::parse(self.object.id(), holder, own)?;
        let mut arrived = self.known.arrived.borrow_mut();
        let upto = arrived.entry(holder.shard()).or_default();
        *upto = bounds.upto.max(*upto);
        Ok((bounds, values))
    }

    async fn fetch(&self, holder: Holder, epoch: Epoch, keys: &[&[u8]]) -> Result<Vec<Fetched>, DsrError> {
        let object = self.object;
        object
            .repeat(async || object.targets().fetch(object.shard(holder.shard())?, epoch, None, keys).await)
            .await
    }

    async fn page(
        &self,
        holder: Holder,
        epoch: Epoch,
        after: &[u8],
        keys_max: u32,
    ) -> Result<EnumeratePage, DsrError> {
        let (object, anchor) = (self.object, anchor_after(after));
        let enumeration = Enumeration { listing: Listing::Keys, anchor: &anchor, keys_max };
        object
            .repeat(async || {
                object.targets().enumerate(object.shard(holder.shard())?, epoch, enumeration).await
            })
            .await
    }

    /// Changes a shard. False if a condition does not hold.
    async fn change(
        &self,
        holder: Holder,
        conditions: Vec<Condition<'_>>,
        change: Change<'_>,
    ) -> Result<bool, DsrError> {
        let attempt = async || {
            let at = self.object.shard(holder.shard())?;
            self.object.targets().change(Step { at, dkey: b"", conditions: conditions.clone(), change }).await
        };
        held(self.object.repeat(attempt).await)
    }
}
