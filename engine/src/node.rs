//! One engine from start to stop: storage, xstreams, services, addresses; and everything in reverse.
//!
//! # Order
//!
//! Storage is locked before anything is bound; services are up on every xstream before the address file appears, so
//! whoever finds the file finds an engine that answers; the file goes before anything is shut down. Storage that is not
//! formatted is served by the system module alone until an administrator formats it; then the services start.

use std::{
    cell::{Cell, RefCell},
    os::{
        linux::net::SocketAddrExt,
        unix::{
            ffi::OsStrExt,
            net::{SocketAddr, UnixDatagram},
        },
    },
    rc::Rc,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::Context;
use daos_dsm::access::Revocations;
use daos_dsm_control::Audit;
use daos_xstream::{
    Address, Class, Clock, CoreId, Credentials, Either, Env, Fabric, Rng, Spawn, race,
    rpc::{
        Endpoint, PROTOCOL_VERSION, RANK_ANY, Status,
        system::{KeyRequest, NodeKeyRequest, SystemInfo, SystemService, UNFORMATTED},
    },
    telemetry::Registry,
};
use daos_xstream_secure::{NodeClaim, Role, Secret, Who};
use daos_xstream_uring::{Config as WorldConfig, Shutdown, UringRng};
use serde::Serialize;
use uuid::Uuid;

use crate::{
    audit::{self, AuditedSystem},
    config::{Config, Network},
    descriptors::{self, Shares},
    drives,
    fabric::{self, FabricMaker, NodeEnv, client_shares},
    http::Tls,
    log::Log,
    metrics,
    page::{self, Access, History, Page},
    predecessor::{self, TakenOver},
    secrets::{read_password, read_secret},
    services,
    storage::{Storage, StorageError, Superblock},
};

mod alerts;
mod founding;
mod hardware;
mod mounting;
mod seats;

pub use founding::found;

/// How long the last replies have to leave before the endpoints go.
const FAREWELL: Duration = Duration::from_millis(20);

/// Where clients reach the engine: the content of `daos.json`.
#[derive(Serialize)]
struct AddressFile<'a> {
    system: &'a str,
    protocol: u8,
    /// Whether who comes in over the network needs a key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    secured: bool,
    /// This engine, then others that may lead the services.
    ranks: Vec<RankAddresses>,
    /// No other engine can join, so clients of this machine need no network.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    alone: bool,
    /// Folders of the other engines of the server file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    siblings: Vec<std::path::PathBuf>,
}

#[derive(Serialize)]
struct RankAddresses {
    rank: u32,
    targets: Vec<TargetAddresses>,
}

#[derive(Clone, Serialize)]
struct TargetAddresses {
    target: u32,
    addresses: Vec<Address>,
}

/// What the xstreams of an engine share: read-only but for what is behind locks, none of which is on an I/O path.
#[derive(Clone)]
pub(crate) struct Node(Arc<Inner>);

struct Inner {
    config: Config,
    secret: Option<Secret>,
    revocations: Revocations,
    seats: seats::Seats,
    shares: Shares,
    storage: Storage,
    registry: Registry,
    audit: audit::Writer,
    shutdown: Shutdown,
    telemetry_port: Option<u16>,
    history: History,
    superblock: Mutex<Option<Superblock>>,
    /// The drives that were claimed, until the first xstream opens them.
    drives: Mutex<Vec<drives::Found>>,
    /// Why the last format failed.
    format_failure: Mutex<Option<String>>,
    /// Addresses of the xstreams that are ready, by number.
    addresses: Mutex<Vec<Option<Vec<Address>>>>,
    /// Why the engine cannot go on, as the first xstream said that noticed.
    failure: Mutex<Option<String>>,
}

/// An engine that takes longer to start goes on doing so, but counts as started.
const START_SHOWN_MAX: Duration = Duration::from_secs(60);
/// A core frees the spare buffers that it has not used for so long.
const BUFFER_IDLE: Duration = Duration::from_secs(5);

/// Runs an engine until `shutdown` is asked for, be it by a signal or by `dmg system stop`.
pub fn serve(config: Config, shutdown: Shutdown, registry: Registry, log: &Log) -> anyhow::Result<()> {
    let shares = client_shares(config.targets, config.clients_per_target)?;
    // A machine that cannot run xstreams is refused before anything is stored.
    daos_xstream_uring::ensure_locked_memory(config.targets)?;
    daos_xstream_uring::ensure_io_uring()?;
    let stopped = || shutdown.requested();
    let Some(TakenOver { storage, is_sudden }) = predecessor::take_folder(&config.directory, stopped)? else {
        return Ok(());
    };
    if is_sudden {
        predecessor::wait_for_ports(&config, stopped)?;
    }
    let secret = config.secret_file.as_deref().map(read_secret).transpose()?;
    let (superblock, drives) = mounting::open_storage(&storage, &config)?;
    let audit = audit::Writer::start(storage.directory(), log.clone(), &registry);
    let audit = audit.with_context(|| format!("the audit log in {}", storage.directory().display()))?;
    descriptors::watch(&registry).context("watching the file descriptors")?;
    let history = History::default();
    let telemetry_port = config.telemetry_address().map(|address| {
        let password = config.telemetry_password_file.as_deref().map(read_password).transpose()?;
        let page = Page {
            registry: registry.clone(),
            history: history.clone(),
            access: Access::new(password.as_deref(), services::administrators(&config)),
            title: (config.system.clone(), env!("CARGO_PKG_VERSION")),
        };
        let (port, tls) = (address.port(), config.telemetry_tls.as_ref().map(Tls::read).transpose()?);
        let served = page::serve(page, address, tls, &config.directory);
        served.with_context(|| format!("metrics on port {port}: choose another telemetry_port"))
    });
    let node = Node(Arc::new(Inner {
        telemetry_port: telemetry_port.transpose()?.map(|address| address.port()),
        history,
        seats: seats::Seats::of(superblock.as_ref()),
        superblock: Mutex::new(superblock),
        drives: Mutex::new(drives),
        format_failure: Mutex::default(),
        addresses: Mutex::new(vec![None; config.targets as usize]),
        failure: Mutex::default(),
        config,
        secret,
        revocations: Revocations::default(),
        shares,
        storage,
        registry,
        audit,
        shutdown,
    }));
    if node.0.config.membership.is_some() {
        // It may have to wait for others for ever.
        tell_supervisor();
    }
    let outcome = node.keeping_contacts(|| node.run());
    node.0.storage.withdraw();
    node.0.audit.finish();
    outcome
}

/// A UUID from the operating system's randomness, for what is named before any xstream runs.
pub(crate) fn random_uuid() -> anyhow::Result<Uuid> {
    let random = UringRng::from_system().context("asking for randomness")?;
    Ok(uuid_of(&random))
}

fn uuid_of(random: &impl Rng) -> Uuid {
    let (high, low) = (random.next_u64(), random.next_u64());
    uuid::Builder::from_random_bytes((u128::from(high) << 64 | u128::from(low)).to_le_bytes()).into_uuid()
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Node {
    fn run(&self) -> anyhow::Result<()> {
        let Inner { config, secret, revocations, shares, storage, shutdown, .. } = &*self.0;
        let guard = secret.clone().map(|secret| (secret, revocations.clone()));
        let fabrics = FabricMaker::new(config, *shares, guard)?;
        let mut world = WorldConfig::new(config.targets, storage.directory());
        world.cpus = config.cpus()?;
        daos_engine_data::run(&world, shutdown, &|xstream| fabrics.make(xstream), &|env| {
            let node = self.clone();
            Box::pin(async move {
                if let Err(error) = node.xstream(&env).await {
                    locked(&node.0.failure).get_or_insert(format!("{error:#}"));
                    node.0.shutdown.request();
                }
                // Offline work may have been interrupted within a commit.
                if !mounting::is_offline(&node.0.config) {
                    drives::Manager::close(&env).await;
                }
            })
        })?;
        match locked(&self.0.failure).take() {
            Some(failure) => Err(anyhow::anyhow!(failure)),
            None => Ok(()),
        }
    }

    /// The life of one xstream.
    async fn xstream(&self, env: &NodeEnv) -> anyhow::Result<()> {
        if mounting::is_offline(&self.0.config) {
            return self.work_offline(env).await;
        }
        let clock = env.clock().clone();
        env.scheduler().spawn(Class::Background, "free idle buffers", async move {
            loop {
                clock.sleep_until(clock.now() + BUFFER_IDLE).await;
                daos_xstream::free_idle_buffers();
            }
        });
        let endpoint = daos_engine_data::open_endpoint(env);
        // Clients may look here for an engine whose disk is lost. They find it elsewhere.
        endpoint.set_starting(true);
        let node = self.clone();
        endpoint.set_start_obstacle(move || node.start_obstacle());
        if env.core() == CoreId(0) {
            let clock = env.clock().clone();
            // Others wait for it when the machine starts: those who log in, too.
            env.scheduler().spawn(Class::Background, "tell the supervisor", async move {
                clock.sleep_until(clock.now() + START_SHOWN_MAX).await;
                tell_supervisor();
            });
        }
        let info = Rc::new(RefCell::new(self.info()));
        endpoint.register(Rc::new(self.system_service(env, info.clone())));

        if locked(&self.0.superblock).is_none() {
            self.announce(env)?;
        }
        let Some(superblock) = self.formatted(env).await else { return Ok(()) };
        self.find_system(env, &endpoint).await?;
        let Some(rank) = self.ranked(env, &endpoint, &superblock).await? else { return Ok(()) };
        endpoint.set_rank(rank);
        let labels = [("rank", rank.to_string()), ("target", env.core().0.to_string())];
        let scope = self.0.registry.scope(&labels);
        env.locals().insert(Rc::new(scope.clone()));
        metrics::publish(env, &endpoint, &scope, &self.0.history);
        *info.borrow_mut() = self.info();
        let Inner { config, revocations, .. } = &*self.0;
        if config.takes_over {
            if env.core() == CoreId(0) {
                services::take_over(&endpoint, config).await?;
                self.0.shutdown.request();
            }
            return Ok(());
        }
        if superblock.has_drives {
            let Either::Second(mounted) = race(env.stop_requested(), self.mount_drives(env, scope)).await
            else {
                return Ok(());
            };
            mounted?;
        } else if env.core() == CoreId(0) {
            drives::reports::Findings::new(&scope);
        }
        if config.membership.is_some() {
            daos_engine_data::start_redundancy(&endpoint, rank, superblock.uuid);
        }
        if env.core() == CoreId(0) {
            let (node, own) = (self.clone(), env.clone());
            env.scheduler().spawn(Class::Service, "await an order to stop", async move {
                daos_engine_control::stop_ordered(&own).await;
                tracing::info!("an administrator stops this engine");
                own.clock().sleep_until(own.clock().now() + daos_dsm_control::STOP_GRACE).await;
                node.0.shutdown.request();
            });
        }
        hardware::start(self, &endpoint);
        let started = services::start(env, &endpoint, config, &superblock, revocations, rank);
        match self.0.config.membership {
            None => started.await?,
            // It may have to wait for others for ever.
            Some(_) => match race(self.wait_in_public(env), started).await {
                Either::First(waited) => return services::stop(env).await.and(waited),
                Either::Second(started) => started?,
            },
        }
        if config.founds {
            return self.end_founding(env, &superblock).await;
        }
        if env.core() == CoreId(0) {
            // Whoever has an answer of the services finds the address file.
            race(env.stop_requested(), self.until_others_announced(env)).await;
        }
        endpoint.set_starting(false);
        info.borrow_mut().serves = true;
        self.announce(env)?;
        tracing::info!(target = env.core().0, "serving");

        env.stop_requested().await;
        if env.core() == CoreId(0) {
            self.0.storage.withdraw();
        }
        env.clock().sleep_until(env.clock().now() + FAREWELL).await;
        services::stop(env).await
    }

    /// Returns when the engine is to stop. One that waits for its system does not serve for long. Clients on its machine find
    /// the system all the same.
    async fn wait_in_public(&self, env: &NodeEnv) -> anyhow::Result<()> {
        const USUAL_START: Duration = Duration::from_secs(3);
        let late = race(env.stop_requested(), env.clock().sleep_until(env.clock().now() + USUAL_START)).await;
        let shows = env.core() == CoreId(0) && matches!(late, Either::Second(()));
        if shows {
            self.publish(vec![TargetAddresses { target: 0, addresses: env.fabric().addresses() }])?;
        }
        env.stop_requested().await;
        if shows {
            self.0.storage.withdraw();
        }
        Ok(())
    }

    fn info(&self) -> SystemInfo {
        let superblock = locked(&self.0.superblock);
        SystemInfo {
            system: self.0.config.system.clone(),
            rank: superblock.as_ref().and_then(|superblock| superblock.rank).unwrap_or(RANK_ANY),
            uuid: superblock.as_ref().map_or(Uuid::nil(), |superblock| superblock.uuid),
            version: env!("CARGO_PKG_VERSION").into(),
            pid: std::process::id(),
            targets: self.0.config.targets,
            formatted: superblock.is_some(),
            serves: false,
            telemetry_port: self.0.telemetry_port,
        }
    }

    fn system_service(&self, env: &NodeEnv, info: Rc<RefCell<SystemInfo>>) -> AuditedSystem<NodeEnv> {
        let shutdown = self.0.shutdown.clone();
        let (node, format_env) = (self.clone(), env.clone());
        let service =
            SystemService::new(info, self.0.registry.clone(), may_administer, move || shutdown.request())
                .hiding_metrics(!self.0.config.format_when_empty)
                .with_format(move |force| node.format(&format_env, force));
        let given = Rc::new(Cell::new(None));
        let service = match self.0.secret.clone() {
            Some(secret) => {
                let own = || (env.clone(), self.0.revocations.clone(), given.clone(), secret.clone());
                let (env, revocations, given, secret) = own();
                let service = service.with_node_keys(
                    move |NodeKeyRequest { subject, expires, uids, gids, root_as }| {
                        let serial = fabric::serial(env.clock().wall(), revocations.of(subject));
                        let claim = NodeClaim { subject, serial, expires, uids, gids, root_as };
                        given.set(Some(claim.holder()));
                        secret.give_to_node(claim).to_string()
                    },
                );
                let (env, revocations, given, secret) = own();
                let (clock, life) = (env.clock().clone(), self.0.config.local_key_life);
                let own_expiry = move |is_renewed| fabric::own_key_expiry(clock.wall(), life, is_renewed);
                service.with_keys(own_expiry, move |KeyRequest { uid, gid, expires }, groups| {
                    let serial = fabric::serial(env.clock().wall(), revocations.of(uid));
                    let who = Who { role: Role::User, uid, gid, serial, expires };
                    given.set(Some(who));
                    secret.give_with_groups(who, groups).to_string()
                })
            }
            None => service,
        };
        let audit =
            Audit::offer(env, Box::new(self.0.audit.clone()), services::administrators(&self.0.config));
        AuditedSystem { service, audit, may_administer, given }
    }

    fn format(&self, env: &NodeEnv, force: bool) -> Result<(), (Status, String)> {
        let refusal = |error: StorageError| (error.status(), error.to_string());
        let mut superblock = locked(&self.0.superblock);
        if superblock.is_some() {
            return Err(refusal(StorageError::Formatted(self.0.storage.directory().to_owned())));
        }
        let formatted = self.format_storage(uuid_of(env.rng()), force).inspect_err(|error| {
            tracing::error!("the format has failed: {error}");
            *locked(&self.0.format_failure) = Some(error.to_string());
        });
        *superblock = Some(formatted.map_err(refusal)?);
        Ok(())
    }

    /// What callers are told for as long as the storage is not formatted.
    fn start_obstacle(&self) -> Option<String> {
        let is_missing = locked(&self.0.superblock).is_none();
        is_missing.then(|| match &*locked(&self.0.format_failure) {
            Some(failure) => format!("{UNFORMATTED}dmg storage format has failed: {failure}"),
            None => format!("{UNFORMATTED}the engine's storage is new; run dmg storage format"),
        })
    }

    /// Waits until the storage is formatted. `None`: the engine is to stop.
    async fn formatted(&self, env: &NodeEnv) -> Option<Superblock> {
        const LOOK_INTERVAL: Duration = Duration::from_millis(100);
        loop {
            if let Some(superblock) = &*locked(&self.0.superblock) {
                return Some(superblock.clone());
            }
            if self.0.shutdown.requested() {
                return None;
            }
            env.clock().sleep_until(env.clock().now() + LOOK_INTERVAL).await;
        }
    }

    fn rank(&self) -> Option<u32> {
        locked(&self.0.superblock).as_ref()?.rank
    }

    /// The engine's rank. A new one gets it from its system, which the first xstream asks. `None`: the engine is to stop.
    async fn ranked(
        &self,
        env: &NodeEnv,
        endpoint: &Endpoint<NodeEnv>,
        superblock: &Superblock,
    ) -> anyhow::Result<Option<u32>> {
        const LOOK_INTERVAL: Duration = Duration::from_millis(10);
        loop {
            if let Some(rank) = self.rank() {
                return Ok(Some(rank));
            }
            if self.0.shutdown.requested() {
                return Ok(None);
            }
            if env.core() == CoreId(0) {
                let enrolled = services::enrol(env, endpoint, &self.0.config, superblock.uuid).await?;
                let Some(rank) = enrolled else { return Ok(None) };
                self.store_rank(rank)?;
            } else {
                env.clock().sleep_until(env.clock().now() + LOOK_INTERVAL).await;
            }
        }
    }

    /// The other engines that may lead the services.
    fn others(&self) -> anyhow::Result<Vec<RankAddresses>> {
        let Config { membership: Some(membership), fabrics, .. } = &self.0.config else {
            return Ok(Vec::new());
        };
        if let Some(seats) = self.other_seats() {
            return Ok(seats);
        }
        let scheme = fabrics.network.as_ref().map_or("tcp", Network::scheme);
        let others = (0..).zip(&membership.replicas).filter(|(rank, _)| Some(*rank) != membership.own);
        let other = |(rank, host): (u32, &String)| {
            let addresses = vec![format!("{scheme}://{host}").parse()?];
            Ok(RankAddresses { rank, targets: vec![TargetAddresses { target: 0, addresses }] })
        };
        others.map(other).collect()
    }

    async fn until_others_announced(&self, env: &NodeEnv) {
        while locked(&self.0.addresses)[1..].iter().any(Option::is_none) {
            env.clock().sleep_until(env.clock().now() + Duration::from_millis(1)).await;
        }
    }

    /// Says that this xstream is ready; the last one to say so writes the address file.
    fn announce(&self, env: &NodeEnv) -> anyhow::Result<()> {
        let mut addresses = locked(&self.0.addresses);
        addresses[env.core().0 as usize] = Some(env.fabric().addresses());
        if addresses.iter().all(Option::is_some) {
            let target = |(target, addresses): (u32, &mut Option<_>)| TargetAddresses {
                target,
                addresses: addresses.take().unwrap_or_default(),
            };
            self.publish((0..).zip(addresses.iter_mut()).map(target).collect())?;
            tell_supervisor();
        }
        Ok(())
    }

    /// Writes the address file.
    fn publish(&self, targets: Vec<TargetAddresses>) -> anyhow::Result<()> {
        self.write_addresses(locked(&self.0.seats.published).insert(targets).clone())
    }

    fn write_addresses(&self, targets: Vec<TargetAddresses>) -> anyhow::Result<()> {
        let mut ranks = vec![RankAddresses { rank: self.rank().unwrap_or_default(), targets }];
        ranks.append(&mut self.others()?);
        let (system, secured) = (&self.0.config.system, self.0.secret.is_some());
        let siblings = self.0.config.siblings.iter().map(std::path::absolute).collect::<Result<_, _>>()?;
        Ok(self.0.storage.publish(&AddressFile {
            system,
            protocol: PROTOCOL_VERSION,
            secured,
            ranks,
            siblings,
            alone: self.0.config.membership.is_none(),
        })?)
    }
}

/// Tells whoever has started this process that it answers, as systemd wants to know it.
fn tell_supervisor() {
    let Some(place) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let address = match place.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(&place),
    };
    let told = address.and_then(|address| UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address));
    if let Err(error) = told {
        tracing::warn!(%error, "the supervisor does not hear that this engine answers");
    }
}

/// Root, and the user who runs the engine; both only where the kernel vouches for them.
fn may_administer(credentials: Option<Credentials>) -> bool {
    credentials.is_some_and(|who| who.uid == 0 || who.uid == rustix::process::geteuid().as_raw())
}
