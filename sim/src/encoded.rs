//! A client that works on an array with an erasure code, in full rows and in small pieces.
//!
//! # Invariants
//!
//! * It reads what it was told it had written, also in a snapshot. Of a change that has failed it knows nothing.
//! * Damage and lost disks together never take more cells of a row than it has of parity.

use std::{
    cell::{Cell, RefCell},
    error::Error,
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::Capabilities,
    client::{DsmError, OpenOptions, PoolHandle},
    rpc::{
        control::{ContainerProperties, History, Name},
        object::EPOCH_NOW,
    },
};
use daos_dsr::{
    class::CELL_BYTES,
    client::{Array, Container, DsrError},
};
use daos_types::{Epoch, KeyOrder, ObjectId, ObjectType};
use daos_xstream::{Clock, Env, IoBuffer, Rng, rpc::Status};
use daos_xstream_sim::{Node, SimEnv, Stopped};

use crate::{
    cluster::{Cluster, Shared, pool_name},
    run::{LIVENESS_MAX, TIDY_MAX},
    violation::Rule,
};

const LABEL: &str = "encoded";
/// It works on so many bytes, on both sides of the border between two shards.
const BYTES: usize = 256 << 10;
const START: u64 = 2 * CELL_BYTES - BYTES as u64 / 2;
/// Fills the rows of each code that a plan names.
const FULL_BYTES: usize = 64 << 10;
const CHANGES: u32 = 24;
const PAUSE_MS_MAX: u64 = 4000;

/// What it knows.
#[derive(Default)]
pub struct State {
    bytes: RefCell<Vec<Option<u8>>>,
    /// A snapshot, and what it knew then.
    snapshot: RefCell<Option<(Epoch, Vec<Option<u8>>)>>,
    is_working: Cell<bool>,
}

fn name() -> Name {
    LABEL.parse().expect("a name")
}

pub(crate) async fn set_up(shared: &Shared, pool: &PoolHandle<SimEnv>) -> Result<(), DsmError> {
    shared.encoded.bytes.replace(vec![Some(0); BYTES]);
    let properties = ContainerProperties { history: History::None, ..ContainerProperties::default() };
    pool.container_create(LABEL.parse().ok(), properties, None).await.map(drop)
}

/// Opens the array, changes it once if it `writes`, and compares it.
async fn visit(env: &SimEnv, shared: &Shared, writes: bool) -> Result<(), Box<dyn Error>> {
    let pool = shared.service(env).pool_connect(pool_name(), Capabilities::ALL).await?;
    let handle = pool.container_open(name(), OpenOptions::WRITE).await?;
    let class = shared.plan.encoded.expect("the plan has one");
    let object = ObjectId::new(ObjectType::Array, KeyOrder::Hashed, KeyOrder::Hashed, class, (0, 0, 1));
    let array = Array::open(&Container::new(&handle), object)?;
    if writes {
        change(env, shared, &array).await?;
    }
    let known = shared.encoded.bytes.borrow().clone();
    compare(shared, &array, (EPOCH_NOW, known.clone())).await?;
    let (snapshot, dice) = (shared.encoded.snapshot.borrow().clone(), env.rng().next_u64() % 8);
    match snapshot {
        None if dice < 2 => {
            let epoch = handle.snapshot_create(EPOCH_NOW).await?;
            shared.encoded.snapshot.replace(Some((epoch, known)));
        }
        Some(snapshot) if dice < 2 || !writes => {
            compare(shared, &array, snapshot.clone()).await?;
            if dice == 0 {
                shared.encoded.snapshot.take();
                handle.snapshot_destroy(snapshot.0).await?;
            }
        }
        _ => {}
    }
    handle.close().await?;
    Ok(pool.disconnect().await?)
}

async fn compare(
    shared: &Shared,
    array: &Array<Container<SimEnv>>,
    (epoch, known): (Epoch, Vec<Option<u8>>),
) -> Result<(), DsrError> {
    let (found, read) = array.read(epoch, START, IoBuffer::zeroed(BYTES)).await;
    if let Err(DsrError::Target { status, message, .. }) = &read
        && (matches!(Status(*status), Status::BAD_CHECKSUM | Status::CORRUPT)
            || message.contains("encoded data is lost"))
        && !shared.model.borrow().may_be_sick()
        && !shared.model.borrow().damaged
    {
        shared.model.borrow_mut().violate(Rule::Parity, message.clone());
    }
    read?;
    let differs = |(known, found): (&Option<u8>, &u8)| known.is_some_and(|known| known != *found);
    if let Some(at) = known.iter().zip(found.as_slice()).position(differs) {
        shared
            .model
            .borrow_mut()
            .violate(Rule::Parity, format!("byte {at} of {epoch} is not what was written"));
    }
    Ok(())
}

async fn change(env: &SimEnv, shared: &Shared, array: &Array<Container<SimEnv>>) -> Result<(), DsrError> {
    let below = |end: usize| env.rng().next_u64() as usize % end;
    let (kind, length) = (below(8), 1 + below(2 * FULL_BYTES));
    let (at, length) =
        if kind < 4 { (kind * FULL_BYTES, FULL_BYTES) } else { (below(BYTES - length), length) };
    let (is_punch, offset, seed) = (kind == 7, START + at as u64, below(1 << 20));
    let data: Vec<u8> =
        (seed..seed + length).map(|at| if is_punch { 0 } else { (at * at / 999) as u8 }).collect();
    shared.log(|| format!("-- encoded: change {kind} of {length} bytes at {at}"));
    shared.encoded.bytes.borrow_mut()[at..at + length].fill(None);
    match is_punch {
        true => array.punch_range(EPOCH_NOW, offset, offset + length as u64).await?,
        false => array.write(EPOCH_NOW, offset, IoBuffer::copy_of(&data)).await.1?,
    }
    shared.encoded.bytes.borrow_mut().splice(at..at + length, data.into_iter().map(Some));
    Ok(())
}

async fn live(env: SimEnv, shared: Rc<Shared>) {
    for _ in (0..CHANGES).take_while(|_| !shared.calm.get()) {
        // It may be evicted, or find media that have failed.
        let outcome = visit(&env, &shared, true).await;
        shared.log(|| format!("-- encoded: {outcome:?}"));
        let pause = (env.rng().next_u64() % PAUSE_MS_MAX) >> (env.rng().next_u64() % 6);
        env.clock().sleep_until(env.clock().now() + Duration::from_millis(pause)).await;
    }
    shared.encoded.is_working.set(false);
}

/// The files with cells that an engine has.
pub fn columns_on(engine: &Node) -> impl Iterator<Item = String> + use<> {
    engine
        .disk()
        .files()
        .into_iter()
        .map(|(path, _)| path)
        .filter(|path| path.starts_with(daos_parity::FOLDER))
}

impl Cluster {
    pub(crate) fn start_encoded(&self) {
        if self.shared.plan.encoded.is_some() {
            self.shared.encoded.is_working.set(true);
            self.admin.start(|env| live(env, self.shared.clone()));
        }
    }

    /// When all is over every byte is there. Then the container goes, and all cells with it.
    pub(crate) fn audit_encoded(&self) -> Result<(), Stopped> {
        if self.shared.plan.encoded.is_none() || self.is_broken() {
            return Ok(());
        }
        self.sim.run_until(LIVENESS_MAX, || !self.shared.encoded.is_working.get())?;
        let shared = self.shared.clone();
        let audited = self.sim.block_on(&self.admin, async move |env| -> Result<(), Box<dyn Error>> {
            visit(&env, &shared, false).await?;
            let pool = shared.service(&env).pool_connect(pool_name(), Capabilities::ALL).await?;
            pool.container_destroy(name(), true).await?;
            Ok(pool.disconnect().await?)
        })?;
        let (left, end) = (|| self.engines.iter().flat_map(columns_on).next(), self.sim.elapsed() + TIDY_MAX);
        while left().is_some() && self.sim.elapsed() < end {
            self.sim.run_for(Duration::from_millis(100))?;
        }
        if let Some(story) =
            audited.err().map(|error| error.to_string()).or(left().map(|path| format!("{path} is left")))
        {
            self.shared.model.borrow_mut().violate(Rule::Parity, format!("when all is over: {story}"));
        }
        Ok(())
    }
}
