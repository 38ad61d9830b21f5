//! The writer, the reader and the administrator of a story.

use std::{
    cell::{Cell, RefCell},
    fmt::Display,
    ops::Range,
    rc::Rc,
};

use daos_dsm::{
    access::{Capabilities, Identity},
    client::{Caller, ClientConfig, DsmError, OpenOptions, PoolSpec, Service},
    rpc::{
        control::{ContainerProperties, Name},
        object::EPOCH_NOW,
        properties::SystemProperty,
        redundancy::Redundancy,
        sizes::PoolSize,
        target::Order,
        vpools::VpoolEntry,
    },
};
use daos_dsm_target::Host;
use daos_dsr::{
    class::SX,
    client::{Container, Fetched, ObjectAddress, TargetObjects},
};
use daos_types::{KeyOrder, ObjectId, ObjectType};
use daos_xstream::{
    Class, Env, Rng, Spawn,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Node, SimEnv, Simulation};

use super::{
    Checked,
    cluster::{Cluster, VOTERS, WAIT_MAX},
    ensure,
    model::Model,
    stalled,
};

const VPOOL_BYTES: u64 = 16 << 20;
/// The repair delay serves as a counter in the metadata. It begins far beyond the length of a run.
const FIRST_SETTING: u64 = 3600;

pub struct Client {
    node: Node,
    /// It remembers the leader.
    caller: RefCell<Caller<SimEnv>>,
    container: RefCell<Option<Container<SimEnv>>>,
    /// The vpools that are written.
    vpools: RefCell<Vec<u32>>,
    model: Rc<RefCell<Model>>,
    /// How the last round of writes has ended. `None`: it is under way.
    round: Rc<RefCell<Option<Checked>>>,
    /// The last acknowledged value of the counter.
    setting: Cell<u64>,
}

impl Client {
    pub fn new(sim: &Simulation) -> Self {
        let (container, vpools, model) = Default::default();
        let (round, setting) = (Rc::new(RefCell::new(Some(Ok(())))), Cell::new(FIRST_SETTING));
        let node = sim.add_node(1);
        Self { caller: caller(&node).into(), node, container, vpools, model, round, setting }
    }
}

fn caller(node: &Node) -> Caller<SimEnv> {
    let endpoint = Endpoint::new(&node.env(0), EndpointConfig::default());
    Caller::new(endpoint, ClientConfig::new(Identity { uid: 1000, gid: 1000 }))
}

/// Of the pool, and of its container.
fn name() -> Name {
    "tank".parse().expect("a name")
}

fn address(ordinal: u32) -> ObjectAddress {
    let object = ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, SX, (0, 0, 1));
    ObjectAddress { ordinal, object, map_version: 0 }
}

impl Cluster {
    /// Makes a call of the client, which must succeed.
    pub(super) fn call<T: 'static, E: Display + 'static, F: Future<Output = Result<T, E>> + 'static>(
        &self,
        what: &str,
        call: impl FnOnce(Service<SimEnv>) -> F,
    ) -> Checked<T> {
        let caller = self.client.caller.borrow().clone();
        let service =
            Service::of_engines(caller, (0..VOTERS).map(|rank| vec![self.node(rank).address(0)]).collect());
        let result = self.sim.block_on(&self.client.node, |_| call(service)).map_err(stalled(what))?;
        result.map_err(|error| format!("{what} fails: {error}"))
    }

    /// Founds the system, and writes to a pool with one vpool on each of these engines. Without an `rd_fac` it has no table.
    pub(super) fn begin_with_pool(&self, holders: &[usize], rd_fac: Option<u8>) -> Checked {
        self.boot()?;
        self.note(format_args!("a pool on {holders:?} with rd_fac {rd_fac:?}"));
        let spec = PoolSpec {
            label: "tank".parse().ok(),
            bytes: VPOOL_BYTES * holders.len() as u64,
            ranks: holders.iter().map(|rank| *rank as u32).collect(),
            ..PoolSpec::default()
        };
        self.call("making the pool", async move |service| {
            match rd_fac.map(Redundancy::new) {
                Some(mut redundancy) => {
                    redundancy.vpools_per_target = Some(1);
                    service.pool_create_redundant(&spec, PoolSize::Bytes(spec.bytes), redundancy).await?
                }
                None => service.pool_create(&spec).await?,
            };
            let pool = service.pool_connect(name(), Capabilities::ALL).await?;
            pool.container_create(spec.label, ContainerProperties::default(), None).await?;
            pool.disconnect().await
        })?;
        self.client.vpools.replace((0..holders.len() as u32).collect());
        self.await_health()?;
        self.write()
    }

    fn container(&self) -> Checked<Container<SimEnv>> {
        if let Some(container) = self.client.container.borrow().clone() {
            return Ok(container);
        }
        let container = self.call("opening the container", async |service| {
            let pool = service.pool_connect(name(), Capabilities::ALL).await?;
            Ok::<_, DsmError>(Container::new(&pool.container_open(name(), OpenOptions::WRITE).await?))
        })?;
        Ok(self.client.container.borrow_mut().insert(container).clone())
    }

    /// Kills the client, and starts another. A write under way stays in doubt.
    pub(super) fn replace_client(&self) {
        self.client.container.take();
        self.client.node.restart();
        self.client.caller.replace(caller(&self.client.node));
        self.client.round.borrow_mut().get_or_insert(Ok(()));
    }

    /// From now on all writes go to one vpool.
    pub(super) fn write_one_vpool(&self) {
        self.client.vpools.replace_with(|vpools| vec![self.pick(vpools)]);
    }

    /// Begins a round of writes, and returns at some moment of it. Each vpool gets at least three frames.
    pub(super) fn begin_writes(&self) -> Checked {
        self.await_writes()?;
        let (container, env, vpools) =
            (self.container()?, self.client.node.env(0), self.client.vpools.borrow().clone());
        let (model, round) = (self.client.model.clone(), self.client.round.clone());
        let count = vpools.len() * self.pick(&[3, 4, 5]);
        self.note(format_args!("{count} writes begin"));
        let write = async move {
            for vpool in vpools.into_iter().cycle().take(count) {
                let (number, key) = model.borrow_mut().begin(vpool, |bound| env.rng().next_u64() % bound);
                let (key, value) = (key.to_string(), model.borrow().value(number));
                let written =
                    container.update(address(vpool), EPOCH_NOW, None, &[(key.as_bytes(), &value)]).await;
                written.map_err(|error| format!("write {number} fails: {error}"))?;
                model.borrow_mut().acknowledge(number);
            }
            Ok(())
        };
        round.take();
        let task = async move { drop(round.replace(Some(write.await))) };
        self.client.node.env(0).scheduler().spawn(Class::Service, "write", task);
        self.pass_up_to(10)
    }

    pub(super) fn await_writes(&self) -> Checked {
        self.sim.run_until(WAIT_MAX, || self.client.round.borrow().is_some()).map_err(stalled("a write"))?;
        self.client.round.borrow().clone().expect("it has ended")
    }

    /// A whole round of writes.
    pub(super) fn write(&self) -> Checked {
        self.begin_writes()?;
        self.await_writes()
    }

    /// All writes below this number have ended.
    pub(super) fn writes(&self) -> usize {
        self.client.model.borrow().ended
    }

    /// Allows these vpools to lack these writes.
    pub(super) fn give_up(&self, writes: Range<usize>, vpools: &[VpoolEntry]) {
        vpools.iter().for_each(|vpool| self.client.model.borrow_mut().give_up(writes.clone(), vpool.ordinal));
    }

    /// Compares every key with the model.
    pub(super) fn check_data(&self) -> Checked {
        self.await_writes()?;
        self.note("all is read");
        let (container, model) = (self.container()?, self.client.model.clone());
        self.call("reading", async move |_| {
            let keys = model.borrow().keys();
            for (vpool, key) in keys {
                let found =
                    container.fetch(address(vpool), EPOCH_NOW, None, &[key.to_string().as_bytes()]).await;
                let mut found = found.map_err(|error| format!("key {key} of vpool {vpool}: {error}"))?;
                model.borrow_mut().compare(key, found.pop().and_then(Fetched::value))?;
            }
            Checked::Ok(())
        })
    }

    /// Commits so many entries of the metadata.
    pub(super) fn change_metadata(&self, entries: u64) -> Checked {
        self.note(format_args!("{entries} changes of the metadata"));
        let first = self.client.setting.replace(self.client.setting.get() + entries) + 1;
        self.call("changing the metadata", async move |service| {
            for setting in first..first + entries {
                service.system_set_property(SystemProperty::RepairDelaySeconds(Some(setting))).await?;
            }
            Ok::<_, DsmError>(())
        })
    }

    /// The last of those entries must be there.
    pub(super) fn check_metadata(&self) -> Checked {
        let found = self.call("reading the metadata", async |service| service.system_properties().await)?;
        let (found, wanted) = (found.repair_delay_seconds, self.client.setting.get());
        ensure(found == Some(wanted), || {
            format!("the metadata has lost change {wanted}, and holds {found:?}")
        })
    }

    pub(super) fn vpools(&self) -> Checked<Vec<VpoolEntry>> {
        self.call("listing the vpools", async |service| service.pool_vpools(name()).await)
    }

    pub(super) fn accept_loss(&self, keep: Option<usize>) -> Checked {
        self.note(format_args!("the loss is accepted, keeping {keep:?}"));
        let keep = keep.map(|rank| rank as u32);
        self.call("accepting the loss", async move |service| {
            service.pool_accept_loss(name(), keep).await.map(drop)
        })
    }

    /// Reverts the lost vpools, and returns how many. The client can only read from then on.
    pub(super) fn revert(&self) -> Checked<usize> {
        self.note("the pool is reverted");
        let (count, is_writable, container) = self.call("reverting the pool", async |service| {
            let count = service.pool_revert(name(), None).await?;
            let pool = service.pool_connect(name(), Capabilities::ALL).await?;
            let is_writable = pool.container_open(name(), OpenOptions::WRITE).await.is_ok();
            Ok::<_, DsmError>((
                count,
                is_writable,
                Container::new(&pool.container_open(name(), OpenOptions::READ).await?),
            ))
        })?;
        self.client.container.replace(Some(container));
        super::ensure(!is_writable, || "a reverted pool takes writers".to_owned()).map(|()| count as usize)
    }

    /// Has the weekly pass of the scrubbers begin now, and gives them the time for it.
    pub(super) fn scrub(&self) -> Checked {
        self.note("a scrub is ordered");
        for node in &self.engines.nodes {
            let hosted = node.env(0).locals().get::<Host<SimEnv>>().map(|host| host.all_hosted());
            for primary in hosted.into_iter().flatten() {
                let Some((vpool, _)) = primary.term() else { continue };
                let order = async move |_| primary.obey(Order::Scrub { pool: vpool.pool }).await;
                self.sim
                    .block_on(node, order)
                    .map_err(stalled("a scrub"))?
                    .map_err(|refusal| refusal.message)?;
            }
        }
        self.pass(2000)
    }
}
