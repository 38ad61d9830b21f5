//! A client that fills a container with a quota, makes room, and fills it again.
//!
//! # Invariants
//!
//! * The container holds no more than its quota, and one value for each target. Without copies an engine that is away does not count.
//! * A quota costs no value that was acknowledged.
//! * Whoever has emptied the container can write to it again.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    error::Error,
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::Capabilities,
    client::{DsmError, OpenOptions, PoolHandle},
    rpc::{
        control::{ContainerProperties, History},
        object::EPOCH_NOW,
    },
};
use daos_dsr::{
    class::{class_by_name, object_id},
    client::{Container, DsrError, Kv},
};
use daos_types::ObjectType;
use daos_xstream::{Clock, Env, Rng};
use daos_xstream_sim::{SimEnv, Stopped};

use crate::{
    cluster::{Cluster, Shared, pool_name},
    hits::Hit,
    run::LIVENESS_MAX,
    violation::Rule,
};

const LABEL: &str = "quota";
const VALUE_BYTES: usize = 8 << 10;
/// The quota has room for so many values.
const VALUES: usize = 6;
const VISITS: u8 = 8;
const PUTS_A_VISIT: u8 = 6;
const PAUSE_MS_MAX: u64 = 2000;

type Store = Kv<Container<SimEnv>>;

/// What it knows.
#[derive(Default)]
pub struct State {
    /// Keys that are surely there. A value repeats its key.
    keys: RefCell<BTreeSet<u8>>,
    is_working: Cell<bool>,
}

pub(crate) async fn set_up(pool: &PoolHandle<SimEnv>) -> Result<(), DsmError> {
    let quota = (VALUES * VALUE_BYTES) as u64;
    let properties = ContainerProperties { history: History::None, quota, ..ContainerProperties::default() };
    pool.container_create(LABEL.parse().ok(), properties, None).await.map(drop)
}

/// Opens the store for `work`.
async fn visit(
    env: &SimEnv,
    shared: &Shared,
    work: impl AsyncFnOnce(&Store) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    let pool = shared.service(env).pool_connect(pool_name(), Capabilities::ALL).await?;
    let worked = async {
        let handle = pool.container_open(LABEL.parse()?, OpenOptions::WRITE).await?;
        let object = object_id(ObjectType::KeyValue, class_by_name("SX")?, (0, 0, 1));
        work(&Kv::open(&Container::new(&handle), object)?).await
    };
    let worked = worked.await;
    pool.disconnect().await?;
    worked
}

/// Puts a value. If the quota refuses it, the two oldest ones go.
async fn put(shared: &Shared, store: &Store, key: u8) -> Result<(), DsrError> {
    let (keys, plan) = (&shared.quota.keys, &shared.plan);
    match store.put(EPOCH_NOW, &[key], &[key; VALUE_BYTES]).await {
        Err(refusal) if refusal.to_string().contains("quota of") => {
            shared.hit(Hit::QuotaReached);
            for _ in 0..2 {
                let Some(oldest) = keys.borrow_mut().pop_first() else { break };
                store.remove(EPOCH_NOW, &[&[oldest]]).await?;
            }
        }
        outcome => {
            outcome?;
            keys.borrow_mut().insert(key);
        }
    }
    let (held, targets) = (keys.borrow().len(), plan.engines * plan.targets_of_each() as usize);
    if held > VALUES + targets && (plan.engines == 1 || plan.copies > 0) {
        let story = format!("{targets} targets have taken {held} values, and the quota is {VALUES}");
        shared.model.borrow_mut().violate(Rule::Quota, story);
    }
    Ok(())
}

async fn live(env: SimEnv, shared: Rc<Shared>) {
    for first in (0..VISITS).map(|visit| visit * PUTS_A_VISIT).take_while(|_| !shared.calm.get()) {
        let work = async |store: &Store| {
            for key in first..first + PUTS_A_VISIT {
                put(&shared, store, key).await?;
                let pause = (env.rng().next_u64() % PAUSE_MS_MAX) >> (env.rng().next_u64() % 12);
                env.clock().sleep_until(env.clock().now() + Duration::from_millis(pause)).await;
            }
            Ok(())
        };
        // It may be evicted, or find media that have failed.
        let outcome = visit(&env, &shared, work).await;
        shared.log(|| format!("-- quota: {outcome:?}, keys {:?}", shared.quota.keys));
    }
    shared.quota.is_working.set(false);
}

/// Compares all values, removes them, and fills the quota once more.
async fn audit(shared: &Shared, store: &Store) -> Result<(), Box<dyn Error>> {
    for key in shared.quota.keys.take() {
        if store.get(EPOCH_NOW, &[key]).await?.value().as_deref() != Some(&[key; VALUE_BYTES]) {
            return Err(format!("value {key} is not what was written").into());
        }
    }
    store.punch(EPOCH_NOW).await?;
    for key in 0..VALUES as u8 {
        store.put(EPOCH_NOW, &[key], &[key; VALUE_BYTES]).await?;
    }
    Ok(())
}

impl Cluster {
    pub(crate) fn start_quota(&self) {
        if self.shared.plan.has_quota {
            self.shared.quota.is_working.set(true);
            self.admin.start(|env| live(env, self.shared.clone()));
        }
    }

    pub(crate) fn audit_quota(&self) -> Result<(), Stopped> {
        if !self.shared.plan.has_quota || self.is_broken() {
            return Ok(());
        }
        self.sim.run_until(LIVENESS_MAX, || !self.shared.quota.is_working.get())?;
        let shared = self.shared.clone();
        self.sim.block_on(&self.admin, async move |env| {
            if let Err(error) = visit(&env, &shared, async |store| audit(&shared, store).await).await {
                shared.model.borrow_mut().violate(Rule::Quota, format!("when all is over: {error}"));
            }
        })
    }
}
