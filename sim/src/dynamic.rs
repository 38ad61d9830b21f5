//! Clients that share a key-value store and an array of a dynamic class. The store splits, and the array gets wider, while they work.
//!
//! Each key, and each of some places of the array, is a register of its own.
//!
//! # Invariants
//!
//! * A read finds what a change has left that had begun by its end, unless another change came wholly between the two.
//! * A snapshot is a read, made while it was taken. A listing, or a size, reads all registers.
//! * A change that nobody has heard the end of may be made at any time.

use std::{
    cell::{Cell, RefCell},
    error::Error,
    ops::Range,
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::Capabilities,
    client::{ContainerHandle, DsmError, OpenOptions, PoolHandle},
    rpc::{
        control::{ContainerProperties, History},
        object::EPOCH_NOW,
    },
};
use daos_dsr::{
    class::{CELL_BYTES, class_by_name, object_id},
    client::{ARRAY_BYTES_MAX, Anchor, Array, Container, DsrError, Kv},
};
use daos_types::{Epoch, ObjectType};
use daos_xstream::{Clock, Env, IoBuffer, Rng};
use daos_xstream_sim::SimEnv;

use crate::{
    cluster::{Shared, pool_name},
    hits::Hit,
    violation::Rule,
};

const LABEL: &str = "dynamic";
const KEYS: usize = 40;
/// A shard splits beyond so many.
const SHARD_KEYS: u32 = 6;
/// The cells of the array in which eight bytes are written. Their registers follow those of the keys.
const CELLS: [u64; 6] = [0, 15, 17, 18, 69, 70];
const PLACES: Range<usize> = KEYS..KEYS + CELLS.len();
/// Calls in one life of a client.
const CALLS: u32 = 24;

/// A change of a register. Values are the moments at which their changes began; `None` is no value.
struct Change {
    value: Option<u64>,
    begun: u64,
    ended: Option<u64>,
}

/// What all know.
#[derive(Default)]
pub struct State {
    /// Counts beginnings and ends of calls.
    moment: Cell<u64>,
    changes: RefCell<Vec<(usize, Change)>>,
    snapshots: RefCell<Vec<(Epoch, Range<u64>)>>,
}

impl State {
    fn now(&self) -> u64 {
        self.moment.update(|moment| moment + 1);
        self.moment.get()
    }

    /// Notes a change of some registers while `call` makes it.
    async fn change(
        &self,
        registers: impl Iterator<Item = usize>,
        value: Option<u64>,
        call: impl Future<Output = Result<(), DsrError>>,
    ) -> Result<(), DsrError> {
        let begun = self.now();
        self.changes
            .borrow_mut()
            .extend(registers.map(|register| (register, Change { value, begun, ended: None })));
        call.await?;
        let (ended, mut changes) = (Some(self.now()), self.changes.borrow_mut());
        changes
            .iter_mut()
            .filter(|(_, change)| change.begun == begun)
            .for_each(|(_, change)| change.ended = ended);
        Ok(())
    }

    /// What a register may hold for a read during these moments.
    fn possible(&self, register: usize, read: &Range<u64>) -> Vec<Option<u64>> {
        let (changes, first) = (self.changes.borrow(), Change { value: None, begun: 0, ended: Some(0) });
        let all = changes.iter().filter(|(of, _)| *of == register).map(|(_, change)| change).chain([&first]);
        let done = all.clone().filter(|change| change.ended.is_some_and(|ended| ended < read.start));
        let newest = done.map(|change| change.begun).max().unwrap_or(0);
        let may_show =
            |change: &&Change| change.begun < read.end && change.ended.is_none_or(|ended| ended >= newest);
        all.filter(may_show).map(|change| change.value).collect()
    }
}

/// The objects, as one client has them open.
struct Opened<'a> {
    shared: &'a Shared,
    handle: ContainerHandle<SimEnv>,
    kv: Kv<Container<SimEnv>>,
    array: Array<Container<SimEnv>>,
}

/// When something is read: now, or in a snapshot that was taken during some moments.
type When<'a> = Option<&'a (Epoch, Range<u64>)>;

fn offset_of(register: usize) -> u64 {
    CELLS[register - KEYS] * CELL_BYTES
}

impl<'a> Opened<'a> {
    async fn open(shared: &'a Shared, pool: &PoolHandle<SimEnv>) -> Result<Self, Box<dyn Error>> {
        let handle = pool.container_open(LABEL.parse()?, OpenOptions::WRITE).await?;
        let (objects, class) = (Container::new(&handle), class_by_name("DYN_SX")?);
        let kv = Kv::open(&objects, object_id(ObjectType::KeyValue, class, (0, 0, 1)))?;
        let array = Array::open(&objects, object_id(ObjectType::Array, class, (0, 0, 1)))?;
        Ok(Self { shared, handle, kv: kv.splitting_beyond(SHARD_KEYS), array })
    }

    /// Makes a call that reads. Returns its answer, and the moments at which that counts.
    async fn read<R>(
        &self,
        when: When<'_>,
        call: impl AsyncFnOnce(Epoch) -> Result<R, DsrError>,
    ) -> Result<(R, Range<u64>), DsrError> {
        let begun = self.shared.dynamic.now();
        let answer = call(when.map_or(EPOCH_NOW, |(epoch, _)| *epoch)).await?;
        Ok((answer, when.map_or(begun..self.shared.dynamic.now(), |(_, moments)| moments.clone())))
    }

    fn check(&self, register: usize, moments: &Range<u64>, found: &str, fits: impl Fn(&Option<u64>) -> bool) {
        let (possible, mut model) =
            (self.shared.dynamic.possible(register, moments), self.shared.model.borrow_mut());
        model.comparisons += 1;
        if !possible.iter().any(fits) {
            model.violate(
                Rule::Growth,
                format!("register {register} may hold {possible:?} at {moments:?}: {found}"),
            );
        }
    }

    async fn check_value(&self, register: usize, when: When<'_>) -> Result<(), DsrError> {
        let get = async |epoch| {
            if register < KEYS {
                return Ok(self.kv.get(epoch, &[register as u8]).await?.value());
            }
            let (bytes, read) = self.array.read(epoch, offset_of(register), IoBuffer::zeroed(8)).await;
            Ok((read?.data_bytes() > 0).then(|| bytes.as_slice().to_vec()))
        };
        let (found, moments) = self.read(when, get).await?;
        let is_found = |value: &Option<u64>| value.map(|value| value.to_le_bytes().to_vec()) == found;
        self.check(register, &moments, &format!("found {found:?}"), is_found);
        Ok(())
    }

    async fn check_listing(&self, when: When<'_>) -> Result<(), DsrError> {
        let list = async |epoch| {
            let (mut keys, mut anchor) = (Vec::new(), Some(Anchor::default()));
            while let Some(from) = anchor {
                let page = self.kv.list(epoch, &from, 9).await?;
                keys.extend(page.items);
                anchor = page.next;
            }
            Ok(keys)
        };
        let (keys, moments) = self.read(when, list).await?;
        for register in 0..KEYS {
            let count = keys.iter().filter(|key| **key == [register as u8]).count();
            self.check(register, &moments, &format!("listed {count} times"), |value| {
                value.iter().count() == count
            });
        }
        Ok(())
    }

    async fn check_size(&self, when: When<'_>) -> Result<(), DsrError> {
        let (size, moments) = self.read(when, async |epoch| self.array.size(epoch).await).await?;
        for register in PLACES.filter(|register| offset_of(*register) + 8 >= size) {
            let is_last = offset_of(register) + 8 == size;
            self.check(register, &moments, &format!("the size is {size}"), |value| {
                value.is_some() == is_last
            });
        }
        Ok(())
    }

    /// One call, by dice.
    async fn work(&self, env: &SimEnv) -> Result<(), Box<dyn Error>> {
        let (state, below) = (&self.shared.dynamic, |end: usize| env.rng().next_u64() as usize % end);
        let (kind, key, place, value) = (below(40), below(KEYS), KEYS + below(CELLS.len()), state.now());
        let (bytes, snapshot) = (value.to_le_bytes(), state.snapshots.borrow().last().cloned());
        let when = snapshot.as_ref().filter(|_| below(3) == 0);
        self.shared
            .log(|| format!("-- dynamic: call {kind} at {value} of key {key}, place {place}, {when:?}"));
        match kind {
            0..14 => {
                let keys: Vec<[u8; 1]> = (key..KEYS.min(key + 1 + below(6))).map(|key| [key as u8]).collect();
                let records: Vec<_> = keys.iter().map(|key| (&key[..], &bytes[..])).collect();
                state
                    .change(key..key + keys.len(), Some(value), self.kv.put_all(EPOCH_NOW, &records))
                    .await?;
            }
            14..16 => state.change(key..=key, None, self.kv.remove(EPOCH_NOW, &[&[key as u8]])).await?,
            16 if below(3) == 0 => state.change(0..KEYS, None, self.kv.punch(EPOCH_NOW)).await?,
            16..24 => self.check_value(key, when).await?,
            24..27 => self.check_listing(when).await?,
            27..32 => {
                let write = async {
                    self.array.write(EPOCH_NOW, offset_of(place), IoBuffer::copy_of(&bytes)).await.1
                };
                state.change(place..=place, Some(value), write).await?;
            }
            32 => {
                let cut = self.array.punch_range(EPOCH_NOW, offset_of(place), ARRAY_BYTES_MAX);
                state.change(place..PLACES.end, None, cut).await?;
            }
            33..35 => self.check_value(place, when).await?,
            35..38 => self.check_size(when).await?,
            _ => {
                let epoch = self.handle.snapshot_create(EPOCH_NOW).await?;
                state.snapshots.borrow_mut().push((epoch, value..state.now()));
            }
        }
        Ok(())
    }
}

pub(crate) async fn set_up(pool: &PoolHandle<SimEnv>) -> Result<(), DsmError> {
    let properties = ContainerProperties { history: History::None, ..ContainerProperties::default() };
    pool.container_create(LABEL.parse().ok(), properties, None).await.map(drop)
}

/// Opens the objects for `work`.
async fn visit(
    env: &SimEnv,
    shared: &Shared,
    work: impl AsyncFnOnce(&Opened<'_>) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    let pool = shared.service(env).pool_connect(pool_name(), Capabilities::ALL).await?;
    let worked = async { work(&Opened::open(shared, &pool).await?).await }.await;
    pool.disconnect().await?;
    worked
}

/// A life of a client.
pub(crate) async fn live(env: SimEnv, shared: Rc<Shared>) {
    let work = async |opened: &Opened<'_>| {
        for _ in (0..CALLS).take_while(|_| !shared.calm.get()) {
            opened.work(&env).await?;
            let pause = (env.rng().next_u64() % 2000) >> (env.rng().next_u64() % 12);
            env.clock().sleep_until(env.clock().now() + Duration::from_millis(pause)).await;
        }
        Ok(())
    };
    // It may be evicted, or find media that have failed.
    let outcome = visit(&env, &shared, work).await;
    shared.log(|| format!("-- dynamic: {outcome:?}"));
}

/// When all is over everything is there, also in the last snapshot.
pub(crate) async fn audit(env: SimEnv, shared: Rc<Shared>) {
    let snapshot = shared.dynamic.snapshots.borrow().last().cloned();
    let compare = async |opened: &Opened<'_>| {
        for when in snapshot.iter().map(Some).chain([None]) {
            for register in 0..PLACES.end {
                opened.check_value(register, when).await?;
            }
            opened.check_listing(when).await?;
            opened.check_size(when).await?;
        }
        (1..opened.kv.shards(EPOCH_NOW).await?.len()).for_each(|_| shared.hit(Hit::ShardSplit));
        Ok(())
    };
    if let Err(error) = visit(&env, &shared, compare).await {
        shared.model.borrow_mut().violate(Rule::Growth, format!("when all is over: {error}"));
    }
}
