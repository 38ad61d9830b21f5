//! Writers in several containers of one owner who has a hard quota. Some disguise their writes as removals.
//!
//! # Invariants
//!
//! * The values that were acknowledged as writes never exceed the quota. With the disguised ones they stay within the overdraft.
//! * The reported use is no less than what was acknowledged.
//! * An owner who has emptied the containers can store 95 % of the quota again.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    error::Error,
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::Capabilities,
    client::{DsmError, OpenOptions, PoolHandle, Service},
    rpc::{
        control::{ContainerProperties, History, Name},
        object::EPOCH_NOW,
        quotas::{QuotaChange, QuotaLimit, QuotaSubject, SubjectName},
    },
};
use daos_dsr::{
    class::{class_by_name, object_id},
    client::{Change, Container, Document, DsrError, Punch, TargetObjects},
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

/// No other client of a run owns anything as this user.
const OWNER: u32 = 4242;
const CONTAINERS: u8 = 3;
const QUOTA_BYTES: usize = 512 << 10;
/// The overdraft of a small quota for all but removals.
const OVERDRAFT_BYTES: usize = 320 << 10;
const VALUE_BYTES: usize = 24 << 10;
const VISITS: u8 = 6;
const PUTS_A_VISIT: u8 = 6;
const PAUSE_MS_MAX: u64 = 2000;

type Store = Document<Container<SimEnv>>;

/// What the writers know.
#[derive(Default)]
pub struct State {
    /// The values that are surely there, by container and key, and whether each was disguised.
    values: RefCell<BTreeMap<(u8, u8), bool>>,
    working: Cell<u8>,
}

fn name(container: u8) -> Name {
    format!("owned{container}").parse().expect("a name")
}

pub(crate) async fn set_up(service: &Service<SimEnv>, pool: &PoolHandle<SimEnv>) -> Result<(), DsmError> {
    for container in 0..CONTAINERS {
        let history = if container == 0 { History::None } else { History::default() };
        let properties = ContainerProperties { history, ..ContainerProperties::default() };
        let (label, acl) = (name(container).to_string().parse().ok(), "A::EVERYONE@:rwt".parse().ok());
        pool.container_create(label, properties, acl).await?;
        service.container_set_owner(pool_name(), name(container), Some(OWNER), Some(OWNER)).await?;
    }
    let change =
        QuotaChange { bytes: Some(QuotaLimit::AtMost(QUOTA_BYTES as u64)), ..QuotaChange::default() };
    service.quota_set(pool_name(), SubjectName::Subject(QuotaSubject::User(OWNER)), change).await.map(drop)
}

/// Opens the store of a container for `work`.
async fn visit(
    env: &SimEnv,
    (shared, container): (&Shared, u8),
    work: impl AsyncFnOnce(&Container<SimEnv>, &Store) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    let pool = shared.service(env).pool_connect(pool_name(), Capabilities::ALL).await?;
    let worked = async {
        let objects = Container::new(&pool.container_open(name(container), OpenOptions::WRITE).await?);
        let object = object_id(ObjectType::Document, class_by_name("SX")?, (0, 0, 1));
        work(&objects, &Document::open(&objects, object)?).await
    };
    let worked = worked.await;
    pool.disconnect().await?;
    worked
}

/// Puts a value, and returns whether the quota has let it pass. A disguised one goes with the removal of a key that is not there.
async fn put(
    objects: &Container<SimEnv>,
    store: &Store,
    key: u8,
    is_disguised: bool,
) -> Result<bool, DsrError> {
    let (dkey, value) = ([key], vec![key; VALUE_BYTES]);
    let records = [(&b"value"[..], value.as_slice())];
    let outcome = if is_disguised {
        let removal = store.step(b"absent", Vec::new(), Change::Remove(Punch::Dkey(b"absent")))?;
        objects.transact(&[removal, store.step(&dkey, Vec::new(), Change::Set(&records))?]).await
    } else {
        store.update(EPOCH_NOW, &dkey, &records).await
    };
    match outcome {
        Err(refusal) if refusal.to_string().contains("quota of") => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

fn check(shared: &Shared) {
    let values = shared.hard_quota.values.borrow();
    let plain = values.values().filter(|is_disguised| !**is_disguised).count() * VALUE_BYTES;
    let all = values.len() * VALUE_BYTES;
    if plain > QUOTA_BYTES || all > QUOTA_BYTES + OVERDRAFT_BYTES {
        let story = format!(
            "an owner has written {plain} bytes, and {all} with transactions; the quota is {QUOTA_BYTES}"
        );
        shared.model.borrow_mut().violate(Rule::Quota, story);
    }
}

async fn live(env: SimEnv, shared: Rc<Shared>, container: u8) {
    let values = &shared.hard_quota.values;
    for first in (0..VISITS).map(|visit| visit * PUTS_A_VISIT).take_while(|_| !shared.calm.get()) {
        let work = async |objects: &Container<SimEnv>, store: &Store| {
            for key in first..first + PUTS_A_VISIT {
                let is_disguised = env.rng().next_u64().is_multiple_of(2);
                if put(objects, store, key, is_disguised).await? {
                    values.borrow_mut().insert((container, key), is_disguised);
                    check(&shared);
                } else if env.rng().next_u64().is_multiple_of(3) {
                    shared.hit(Hit::QuotaReached);
                    let own = (container, 0)..=(container, u8::MAX);
                    let oldest: Vec<_> = values.borrow_mut().extract_if(own, |_, _| true).take(3).collect();
                    for ((_, key), _) in oldest {
                        store.remove_dkey(EPOCH_NOW, &[key]).await?;
                    }
                }
                let pause = (env.rng().next_u64() % PAUSE_MS_MAX) >> (env.rng().next_u64() % 12);
                env.clock().sleep_until(env.clock().now() + Duration::from_millis(pause)).await;
            }
            Ok(())
        };
        // It may be evicted, or find media that have failed.
        let outcome = visit(&env, (&shared, container), work).await;
        shared.log(|| {
            format!("-- hard quota, container {container}: {outcome:?}, {} values", values.borrow().len())
        });
    }
    shared.hard_quota.working.update(|working| working - 1);
}

/// Compares the reported use, empties all containers, and fills the quota once more.
async fn audit(env: &SimEnv, shared: &Shared) -> Result<(), Box<dyn Error>> {
    let (stored, quotas) =
        (shared.hard_quota.values.take(), shared.service(env).quota_list(pool_name()).await?);
    let own = quotas.iter().find(|quota| quota.subject == QuotaSubject::User(OWNER));
    let is_right = |bytes: u64| (stored.len() * VALUE_BYTES) as u64 <= bytes;
    if !own.is_some_and(|own| own.bytes.limit == Some(QUOTA_BYTES as u64) && is_right(own.bytes.used)) {
        return Err(format!("{} values are stored, and the report is {own:?}", stored.len()).into());
    }
    for container in 0..CONTAINERS {
        visit(env, (shared, container), async |_, store| Ok(store.punch(EPOCH_NOW).await?)).await?;
    }
    let fill = async |objects: &Container<SimEnv>, store: &Store| {
        // Each value has a record, and so has the number of its call.
        for key in 0..(QUOTA_BYTES * 95 / 100 / (VALUE_BYTES + 400)) as u8 {
            if !put(objects, store, key, false).await? {
                return Err(format!("value {key} is refused").into());
            }
        }
        Ok(())
    };
    visit(env, (shared, 1), fill).await
}

impl Cluster {
    pub(crate) fn start_hard_quota(&self) {
        for container in (0..CONTAINERS).filter(|_| self.shared.plan.has_hard_quota) {
            self.shared.hard_quota.working.update(|working| working + 1);
            self.admin.start(|env| live(env, self.shared.clone(), container));
        }
    }

    pub(crate) fn audit_hard_quota(&self) -> Result<(), Stopped> {
        if !self.shared.plan.has_hard_quota || self.is_broken() {
            return Ok(());
        }
        self.sim.run_until(LIVENESS_MAX, || self.shared.hard_quota.working.get() == 0)?;
        let shared = self.shared.clone();
        self.sim.block_on(&self.admin, async move |env| {
            if let Err(error) = audit(&env, &shared).await {
                shared
                    .model
                    .borrow_mut()
                    .violate(Rule::Quota, format!("a hard quota, when all is over: {error}"));
            }
        })
    }
}
