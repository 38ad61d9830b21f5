//! Objects of single targets through DSM's client half: the [`TargetObjects`] of the real system and of the simulator.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    ops::{Deref, Range},
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use daos_dsm::{
    client::{ContainerHandle, DsmError, ObjectAddress, ObjectIo, OpenedEntry, ReadPiece, StagedWrite},
    pool_map::{PoolMap, TargetState},
    rpc::object::{
        EnumerateKind, Enumerated, Open, Outcome, PieceKind, ReadRecord, TRANSACT_PARTS_MAX, UpdateRecord,
        flags,
    },
};
use daos_types::{Epoch, KeyOrder, ObjectClass, ObjectId, ObjectType};
use daos_xstream::{Bug, Class, Clock, Env, IoBuffer, Spawn, Time, boxed};
use uuid::Uuid;

use self::steps::condition;
use super::{
    ArrayEnd, Change, Condition, ContainerEpochs, DsrError, EnumeratePage, Enumeration, Extent, ExtentKind,
    Fetched, Listing, ObjectQuery, Punch, Record, Step, TargetObjects, all, object::Object, room::Room,
};
use crate::{
    class::{Family, Schema},
    placement::{PlacedTarget, Placement, Standing},
};

mod steps;

/// An open container, as DSR sees it. Clones share the handle.
pub struct Container<E: Env> {
    objects: ObjectIo<E>,
    placement: Rc<RefCell<Rc<Placement>>>,
    room: Rc<Room>,
    /// Of every change.
    flags: u16,
    parts_max: usize,
}

impl<E: Env> Clone for Container<E> {
    fn clone(&self) -> Self {
        let (objects, placement, room) = (self.objects.clone(), self.placement.clone(), self.room.clone());
        Self { objects, placement, room, ..*self }
    }
}

impl<E: Env> Container<E> {
    /// Spreads objects over the targets of an open container.
    pub fn new(handle: &ContainerHandle<E>) -> Self {
        let (objects, map) = (handle.objects().with_classes(failures_of), handle.pool().map());
        let mut placement = placement_for(objects.env(), handle);
        if objects.env().planted(Bug::ForgottenPlace) {
            let there = map.targets().iter().take_while(|target| target.state == TargetState::UpIn).count();
            placement = Placement::new(map.version(), placement.targets()[..there].to_vec());
        }
        let placement = Rc::new(RefCell::new(Rc::new(placement)));
        Self {
            objects,
            placement,
            room: Rc::default(),
            flags: flags::LAST_WINS,
            parts_max: TRANSACT_PARTS_MAX,
        }
    }

    /// Asks where the pool has room for new objects. Without this the first ones may go to full targets.
    #[boxed]
    pub async fn learn_room(&self) {
        if self.placement().targets().len() > 1 {
            self.room.learn(self.objects.env(), self.handle().pool()).await;
        }
    }

    /// An ID like `id`, of an affinity class, whose first shard is on the engine of this rank.
    pub fn on_rank(&self, id: ObjectId, rank: u32) -> Result<ObjectId, DsrError> {
        if Schema::of(id.class())?.family != Family::Affinity {
            return Err(DsrError::Invalid(
                "only an object of a class AFF_… can choose its engine".to_owned(),
            ));
        }
        let level = self.level_of(id);
        let chosen = self.room.on_ranks(self.objects.env(), &self.handle().pool().map(), &[rank], level);
        let ordinal = chosen.ok_or_else(|| {
            DsrError::Invalid(format!("the pool has no target on engine {rank} for this class"))
        })?;
        Ok(self.placement().anchored(id, ordinal))
    }

    /// The same, with changes that are acknowledged only once they survive any crash.
    pub fn durable(&self) -> Self {
        Self { flags: self.flags | flags::DURABLE, ..self.clone() }
    }

    /// The same, with a lower limit on the steps of a transaction. So a test needs no pool of thousands of vpools.
    #[doc(hidden)]
    #[must_use]
    pub fn with_parts_max(&self, parts_max: usize) -> Self {
        Self { parts_max: parts_max.min(TRANSACT_PARTS_MAX), ..self.clone() }
    }

    /// The epoch of a key's newest version, and whether that version is a value and not a removal.
    pub(super) async fn version(
        &self,
        at: ObjectAddress,
        key: &[u8],
    ) -> Result<Option<(Epoch, bool)>, DsrError> {
        let fetched = self.objects.fetch(at, Epoch::MAX, b"", &[ReadRecord::Value { key, room: 0 }]).await?;
        let outcome = fetched.records().next().map(|record| record.outcome);
        Ok(match outcome {
            Some(Outcome::Value { epoch, .. }) => Some((epoch, true)),
            Some(Outcome::Punched(epoch)) => Some((epoch, false)),
            _ => None,
        })
    }

    /// The epochs of the writes and punches that one shard shows in a range of an array. No data travels.
    pub(super) async fn versions(
        &self,
        at: ObjectAddress,
        range: Range<u64>,
    ) -> Result<BTreeSet<Epoch>, DsrError> {
        let (mut epochs, mut start) = (BTreeSet::new(), range.start);
        while start < range.end {
            let pieces = self.objects.places(at, Epoch::MAX, start, range.end - start).await?;
            let changed = pieces.iter().filter(|piece| !matches!(piece.kind, PieceKind::Miss));
            epochs.extend(changed.map(|piece| piece.epoch));
            start = pieces.last().map_or(range.end, |last| last.range.end);
        }
        Ok(epochs)
    }

    /// The epoch of an object's newest change, but at most `epoch`; 0 if nothing is left of the object.
    #[boxed]
    pub async fn newest_change(&self, epoch: Epoch, id: ObjectId) -> Result<Epoch, DsrError> {
        let object = Object::open(self, id, id.object_type())?;
        let ask = async || {
            let shards = object.shards(0..object.striping().shards())?;
            let epochs = all(shards.into_iter().map(|at| self.objects.newest_change(at, epoch)).collect());
            epochs.await.into_iter().try_fold(Epoch::ZERO, |newest, epoch| Ok(newest.max(epoch?)))
        };
        object.repeat(ask).await
    }

    /// The requests of its handle to targets.
    #[doc(hidden)]
    pub fn io(&self) -> &ObjectIo<E> {
        &self.objects
    }

    /// The level of the vpools that have an object.
    pub(super) fn level_of(&self, object: ObjectId) -> u8 {
        self.handle().level_of(failures_of(object))
    }

    /// The container handle.
    pub fn handle(&self) -> &ContainerHandle<E> {
        self.objects.container()
    }
}

/// The records of a request. A single one needs no allocation.
enum Mapped<R> {
    One([R; 1]),
    Many(Vec<R>),
}

impl<R> Mapped<R> {
    fn of<T: Copy>(items: &[T], record: impl Fn(T) -> R) -> Self {
        match items {
            [item] => Self::One([record(*item)]),
            _ => Self::Many(items.iter().copied().map(record).collect()),
        }
    }
}

impl<R> Deref for Mapped<R> {
    type Target = [R];

    fn deref(&self) -> &[R] {
        match self {
            Self::One(record) => record,
            Self::Many(records) => records,
        }
    }
}

/// How many failures the class of an object survives.
fn failures_of(object: ObjectId) -> u8 {
    Schema::of(object.class()).map_or(0, |schema| schema.redundancy.failures())
}

/// By the newest map. All containers of a pool handle share the targets.
fn placement_for<E: Env>(env: &E, handle: &ContainerHandle<E>) -> Placement {
    let levels = handle.levels().filter(|_| !env.planted(Bug::ForgottenLevel));
    let (map, targets) = (handle.pool().map(), handle.pool().derived_from_map(targets_of));
    (*targets).clone().with_spans(map.spans(), handle.properties().span).with_levels(map.levels(), levels)
}

/// A pool map, as placement needs it, for a container of this span.
pub fn placement_of(map: &PoolMap, span: u8) -> Placement {
    targets_of(map).with_spans(map.spans(), span)
}

/// The part of a placement that is the same for all containers.
fn targets_of(map: &PoolMap) -> Placement {
    let place = |target: &daos_dsm::pool_map::Target| PlacedTarget {
        rank: target.id.rank,
        target: target.id.index,
        standing: match (target.state.has_place(), target.replaced) {
            (true, _) => Standing::Placed,
            (false, 0) => Standing::Joining,
            (false, _) => Standing::Lost,
        },
    };
    Placement::new(map.version(), map.targets().iter().map(place).collect())
}

impl From<DsmError> for DsrError {
    fn from(error: DsmError) -> Self {
        match error {
            DsmError::StaleMap { version } => Self::StaleMap { version },
            other => Self::Target {
                status: other.status().0,
                message: other.to_string(),
                in_doubt: !other.nothing_changed(),
            },
        }
    }
}

fn extents(pieces: Vec<ReadPiece>) -> Vec<Extent> {
    let extent = |piece: ReadPiece| Extent {
        range: piece.range,
        kind: match piece.kind {
            PieceKind::Data(_) => ExtentKind::Data,
            PieceKind::Punched => ExtentKind::Punched,
            PieceKind::Miss => ExtentKind::Miss,
        },
    };
    pieces.into_iter().map(extent).collect()
}

impl<E: Env> ContainerEpochs for Container<E> {
    async fn hold(&self, epoch: Epoch) -> Result<Epoch, DsrError> {
        Ok(self.handle().hold(epoch).await?.lhe)
    }

    async fn flush(&self, epoch: Epoch) -> Result<(), DsrError> {
        self.handle().flush(epoch).await?;
        Ok(())
    }

    async fn commit(&self, epoch: Epoch) -> Result<(), DsrError> {
        self.handle().commit(epoch).await?;
        Ok(())
    }

    async fn committed(&self) -> Result<Epoch, DsrError> {
        // What is acknowledged by now has the present epoch, at most. That is the first one that is not complete.
        Ok(self.handle().epoch_query().await?.container_hce.next())
    }

    fn handle_number(&self) -> u128 {
        self.handle().handle().as_u128()
    }

    fn block_resumption(&self, blocks: bool) {
        self.handle().block_resumption(blocks);
    }

    fn user(&self) -> (u32, u32) {
        let user = self.handle().user();
        (user.uid, user.gid)
    }

    fn public_number(&self) -> u128 {
        self.handle().public_name().as_u128()
    }

    async fn closed(&self, handles: &[u128]) -> Result<Vec<u128>, DsrError> {
        let handles = handles.iter().copied().map(Uuid::from_u128).collect();
        Ok(self.handle().closed(handles).await?.iter().map(Uuid::as_u128).collect())
    }
}

impl<E: Env> TargetObjects for Container<E> {
    fn rd_fac(&self) -> u8 {
        // A class beyond this would put a file into another level than its folder.
        let own = self.handle().levels().map_or(u8::MAX, |levels| levels.asked.max(levels.given));
        self.handle().properties().rd_fac.min(own)
    }

    fn failure_units(&self) -> u32 {
        self.handle().pool().map().failure_units()
    }

    fn is_timed(&self) -> bool {
        self.handle().is_timed()
    }

    fn parts_max(&self) -> usize {
        self.parts_max
    }

    fn planted(&self, bug: Bug) -> bool {
        self.objects.env().planted(bug)
    }

    fn has_defect(&self, defect: daos_xstream::Defect) -> bool {
        self.objects.env().has_defect(defect)
    }

    fn placement(&self) -> Rc<Placement> {
        let map = self.handle().pool().map();
        let known = self.placement.borrow().clone();
        if known.map_version() == map.version() {
            return known;
        }
        let newer = Rc::new(placement_for(self.objects.env(), self.handle()));
        *self.placement.borrow_mut() = newer.clone();
        newer
    }

    fn pinned(&self) -> Self {
        Self {
            objects: self.objects.pinned(),
            placement: self.placement.clone(),
            room: self.room.clone(),
            ..*self
        }
    }

    fn with_room(&self, id: ObjectId) -> ObjectId {
        self.room.place(self.objects.env(), self.handle().pool(), &self.placement(), id)
    }

    async fn update(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        dkey: Option<&[u8]>,
        records: &[Record<'_>],
    ) -> Result<(), DsrError> {
        let records = Mapped::of(records, |(key, value)| UpdateRecord::Value { key, value });
        let dkey = dkey.unwrap_or_default();
        Ok(self.objects.update(at, epoch, self.flags, dkey, &records).await?)
    }

    async fn fetch(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        dkey: Option<&[u8]>,
        keys: &[&[u8]],
    ) -> Result<Vec<Fetched>, DsrError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let records = Mapped::of(keys, |key| ReadRecord::Value { key, room: 0 });
        let fetched = self.objects.fetch(at, epoch, dkey.unwrap_or_default(), &records).await?;
        Ok(fetched
            .records()
            .map(|record| match record.outcome {
                Outcome::Value { .. } => Fetched::Value(record.value.to_vec()),
                Outcome::Punched(_) => Fetched::Punched,
                // The others do not come for single values: the fetch has seen to it.
                Outcome::Miss | Outcome::TooLong { .. } | Outcome::Extent { .. } => Fetched::Miss,
            })
            .collect())
    }

    async fn fetch_keys(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        dkeys: &[&[u8]],
        akeys: &[&[u8]],
    ) -> Result<Vec<Option<super::targets::Values>>, DsrError> {
        Ok(self.objects.fetch_keys(at, epoch, dkeys, akeys).await?)
    }

    async fn put_bytes(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        key: &[u8],
        value: Bytes,
    ) -> Result<(), DsrError> {
        Ok(self.objects.put(at, epoch, self.flags, key, value.into()).await?)
    }

    async fn get_bytes(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        key: &[u8],
    ) -> Result<Option<Bytes>, DsrError> {
        Ok(self.objects.fetch(at, epoch, b"", &[ReadRecord::Value { key, room: 0 }]).await?.into_value())
    }

    async fn write(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        offset: u64,
        data: IoBuffer,
    ) -> (IoBuffer, Result<(), DsrError>) {
        let (data, result) = self.objects.write(at, epoch, self.flags, None, offset, data).await;
        (data, result.map_err(DsrError::from))
    }

    async fn stage(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        offset: u64,
        data: IoBuffer,
    ) -> Option<StagedWrite> {
        self.objects.stage(at, epoch, self.flags, offset, data).await
    }

    async fn write_staged_and_tell(
        &self,
        staged: StagedWrite,
        sealed: impl FnOnce(),
    ) -> Result<(), DsrError> {
        Ok(self.objects.write_staged_and_tell(staged, sealed).await?)
    }

    async fn write_staged(&self, staged: StagedWrite) -> Result<(), DsrError> {
        Ok(self.objects.write_staged(staged).await?)
    }

    async fn read(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        offset: u64,
        room: IoBuffer,
    ) -> (IoBuffer, Result<Vec<Extent>, DsrError>) {
        let (room, result) = self.objects.read(at, epoch, None, offset, room).await;
        (room, result.map(extents).map_err(DsrError::from))
    }

    async fn places(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        range: Range<u64>,
    ) -> Result<Vec<Extent>, DsrError> {
        Ok(extents(self.objects.places(at, epoch, range.start, range.end - range.start).await?))
    }

    async fn end_of_gap(&self, at: ObjectAddress, epoch: Epoch, from: u64) -> Result<u64, DsrError> {
        let mut end = u64::MAX;
        let visit = |entry: Enumerated<'_>| match entry {
            Enumerated::Extent { low, high, punched: false, .. } if high > from => {
                end = end.min(low.max(from))
            }
            _ => {}
        };
        let rest = self
            .objects
            .enumerate(at, epoch, EnumerateKind::Extents, (b"", b""), b"", u32::MAX, visit)
            .await?;
        // Extents are not listed by offset, and aggregation may move one from a later page to an earlier one.
        Ok(if rest.is_none() { end } else { from })
    }

    async fn punch(&self, at: ObjectAddress, epoch: Epoch, punch: Punch<'_>) -> Result<(), DsrError> {
        let last_wins = self.flags;
        let keys = |keys: &[&[u8]]| -> Vec<Vec<u8>> { keys.iter().map(|key| key.to_vec()).collect() };
        let (dkey, keys) = match punch {
            Punch::Object => {
                return Ok(self.objects.punch(at, epoch, flags::OBJECT | last_wins, b"", &[]).await?);
            }
            Punch::Dkey(dkey) => {
                return Ok(self.objects.punch(at, epoch, flags::DKEY | last_wins, dkey, &[]).await?);
            }
            Punch::Range(start, end) => {
                let record =
                    UpdateRecord::PunchExtent { key: b"", offset: start, length: end.saturating_sub(start) };
                return Ok(self.objects.punch(at, epoch, last_wins, b"", &[record]).await?);
            }
            Punch::Key(key) => (&b""[..], keys(&[key])),
            Punch::Keys(list) => (&b""[..], keys(list)),
            Punch::Akeys(dkey, list) => (dkey, keys(list)),
        };
        if keys.is_empty() {
            return Ok(());
        }
        let records: Vec<UpdateRecord<'_>> = keys.iter().map(|key| UpdateRecord::Punch { key }).collect();
        Ok(self.objects.punch(at, epoch, last_wins, dkey, &records).await?)
    }

    fn replacing(&self) -> Self {
        Self { flags: self.flags | flags::REPLACES, ..self.clone() }
    }

    async fn transact(&self, steps: &[Step<'_>]) -> Result<(), DsrError> {
        self.commit_steps(steps, false, &[]).await
    }

    async fn transact_adding(&self, steps: &[Step<'_>]) -> Result<(), DsrError> {
        self.commit_steps(steps, true, &[]).await
    }

    async fn change(&self, step: Step<'_>) -> Result<(), DsrError> {
        let mut records: Vec<UpdateRecord<'_>> = step.conditions.iter().map(condition).collect();
        // What is inserted may be compared later, so it has to stay in memory.
        let compares = !step.conditions.iter().all(|condition| matches!(condition, Condition::AtMost(..)));
        let (at, dkey) = (step.at, step.dkey);
        match step.change {
            Change::Set(values) if !compares => {
                records.extend(values.iter().map(|(key, value)| UpdateRecord::Value { key, value }));
                Ok(self.objects.update(at, Epoch::MAX, self.flags, dkey, &records).await?)
            }
            _ => self.transact(&[step]).await,
        }
    }

    async fn begin_use(&self, at: ObjectAddress, user: u64) -> Result<Vec<u8>, DsrError> {
        Ok(self.objects.begin_use(at, user).await?)
    }

    async fn open_entry(
        &self,
        at: ObjectAddress,
        dkey: &[u8],
        akeys: &[&[u8]],
        open: Open,
    ) -> Result<OpenedEntry, DsrError> {
        Ok(self.objects.open_entry(at, dkey, akeys, open).await?)
    }

    fn shown(&self) -> Option<Epoch> {
        self.handle().shown_last()
    }

    fn moment(&self) -> Time {
        self.objects.env().clock().recent()
    }

    async fn sleep(&self, time: Duration) {
        let clock = self.objects.env().clock();
        clock.sleep_until(clock.now() + time).await;
    }

    fn is_before(&self, until: Time) -> bool {
        self.objects.env().clock().now() < until
    }

    async fn transact_sole(&self, steps: &[Step<'_>], sole: &[u16]) -> Result<(), DsrError> {
        self.commit_steps(steps, false, sole).await
    }

    async fn end_uses(
        &self,
        at: ObjectAddress,
        uses: &[(ObjectId, u64)],
        may_wait: bool,
    ) -> Result<(), DsrError> {
        Ok(self.objects.end_uses(at, uses, may_wait).await?)
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.objects.env().scheduler().spawn(Class::Foreground, "nobody waits", task);
    }

    async fn enumerate(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        enumeration: Enumeration<'_>,
    ) -> Result<EnumeratePage, DsrError> {
        let (kind, dkey) = match enumeration.listing {
            Listing::Keys => (EnumerateKind::Keys, &b""[..]),
            Listing::Dkeys => (EnumerateKind::Dkeys, &b""[..]),
            Listing::Akeys(dkey) => (EnumerateKind::Akeys, dkey),
        };
        let mut keys = Vec::new();
        let visit = |entry: Enumerated<'_>| {
            if let Enumerated::Key(key) = entry {
                keys.push(key.to_vec());
            }
        };
        let Enumeration { anchor, keys_max, .. } = enumeration;
        let next = self.objects.enumerate(at, epoch, kind, (dkey, b""), anchor, keys_max, visit).await?;
        Ok(EnumeratePage { keys, next })
    }

    async fn query(&self, at: ObjectAddress, epoch: Epoch) -> Result<ObjectQuery, DsrError> {
        let reply = self.objects.query(at, epoch, None).await?;
        Ok(ObjectQuery { exists: reply.exists(), size: reply.end() })
    }

    async fn query_end(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        with_width: bool,
    ) -> Result<(ArrayEnd, Option<u32>), DsrError> {
        let (reply, written_at_ms) = self.objects.query_end(at, epoch, with_width).await?;
        // The engine's clock may run faster than this one.
        let (now, uncut_for) = (self.objects.env().clock().now(), reply.uncut_for() / 2);
        let uncut_since = match uncut_for.is_zero() {
            true => Time::NEVER,
            false => Time(now.0.saturating_sub(uncut_for.as_nanos() as u64)),
        };
        let written_at = written_at_ms.saturating_mul(1_000_000);
        Ok((ArrayEnd { size: reply.end(), uncut_since, written_at }, reply.width()))
    }

    async fn refresh_map(&self) -> Result<(), DsrError> {
        Ok(self.handle().pool().refresh_map().await.map(drop)?)
    }

    async fn enumerate_objects(
        &self,
        ordinal: u32,
        epoch: Epoch,
        anchor: &[u8],
        objects_max: u32,
    ) -> Result<(Vec<ObjectId>, Option<Vec<u8>>), DsrError> {
        let (map, own) = (self.handle().pool().map(), self.handle().level_of(0));
        if map.targets().get(ordinal as usize).is_some_and(|target| target.id.level() < own) {
            return Ok((Vec::new(), None));
        }
        // The object of such a request means nothing; an address needs one.
        let any = ObjectId::new(
            ObjectType::KeyValue,
            KeyOrder::Hashed,
            KeyOrder::Hashed,
            ObjectClass(0),
            (0, 0, 0),
        );
        let map_version = self.placement().map_version();
        let at = ObjectAddress { ordinal, map_version, object: any };
        let mut objects = Vec::new();
        let visit = |entry: Enumerated<'_>| {
            if let Enumerated::Object(object) = entry {
                objects.push(object);
            }
        };
        let kind = EnumerateKind::Objects;
        let next = self.objects.enumerate(at, epoch, kind, (b"", b""), anchor, objects_max, visit).await?;
        Ok((objects, next))
    }
}
