//! The services of a system: who runs them, which pools there are, how they are made and destroyed.
//!
//! | | a development engine ([`alone`]) | a system of several engines ([`several`]) |
//! |---|---|---|
//! | who runs the services | the only engine | the one whose replica of the metadata leads |
//! | metadata of a pool | in the pool's own vpool | in records that replicas agree on |
//! | which pools there are | folders with a marker file | records, too |
//!
//! | Folder | Job |
//! |---|---|
//! | [`membership`] | which engines are in; their leases; what administrators want of them |
//! | [`seats`] | which engines have a replica of the metadata |
//! | [`time`] | epochs and the time of day |
//! | [`space`] | what engines offer, and what pools and cells take |
//! | [`replication`] | the replicas of vpools: failover, resync, moves |
//! | [`pools`] | making, growing and destroying pools |
//! | [`management`] | the procedures of administrators |
//!
//! Requests arrive at the [`desk`], and the [`register`] has the system's records. The routine questions of vpools travel in [`batches`].
//! [`gathering`] sums figures of all engines, and [`speeds`] finds the slow ones. Other engines call at [`incoming`].
//! [`System::new`] shows which part uses which.

use std::rc::Rc;

use daos_dsm::rpc::{
    engine::Asked,
    target::{Advice, Question},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::{Ask as AskServices, Host, HostSetup, StartHost};
use daos_xstream::{
    Class, CoreId, Env, Spawn, race,
    rpc::{Endpoint, Status},
    submit_to,
};

use self::{
    desk::Desk,
    management::TopRounds,
    membership::{Keys, Maintenance, Member, Membership, Nodes, Properties, Roster},
    pools::{Maps, Orphans, Provisioner},
    register::Register,
    replication::Steering,
    seats::Seats,
    space::{Accounts, Cells, Offers, WeakData},
    speeds::Speeds,
    time::Clocks,
};
use crate::{
    audit::Audit,
    pool_service::{PoolService, ServiceConfig},
};

mod alone;
mod batches;
mod desk;
mod founding;
mod gathering;
mod incoming;
mod leader;
mod management;
mod membership;
mod pools;
mod register;
mod replication;
mod seats;
mod several;
mod space;
mod speeds;
mod time;

pub use management::{FindingKind, Survey, SystemUsage};
pub use membership::{EARLY_DRAIN, REUSED_RANK, STOP_GRACE, stop_ordered};
pub use replication::{BELIEVED_ROW, OVERWRITTEN_FORK, UNUSED_EQUAL};
pub use seats::{enrol, find_system, take_over};
pub use space::{HASTY_VERDICT, LATE_OFFER, ask_for_holders};

/// Engines that are told something at a time, if that is not urgent.
const ENGINES_AT_ONCE: usize = 64;

/// The services while this engine has them. It hands each request to one of its parts, and each part uses only those before it.
struct System<E: Env> {
    service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
    roster: Rc<Roster<E>>,
    properties: Rc<Properties<E>>,
    nodes: Rc<Nodes<E>>,
    seats: Rc<Seats<E>>,
    clocks: Clocks<E>,
    keys: Rc<Keys<E>>,
    maps: Rc<Maps<E>>,
    accounts: Rc<Accounts<E>>,
    offers: Rc<Offers<E>>,
    cells: Rc<Cells<E>>,
    weak_data: WeakData<E>,
    steering: Rc<Steering<E>>,
    provisioner: Provisioner<E>,
    membership: Membership<E>,
    maintenance: Maintenance<E>,
    speeds: Speeds<E>,
    top_rounds: TopRounds,
}

/// Starts what runs on one xstream. To be called once on every xstream of the engine, at the same time. On the service xstream (core 0)
/// it returns once the pools can be used. `start_host` is [`daos_dsm_target::start`].
pub async fn start<E: Env>(
    env: &E,
    endpoint: &Endpoint<E>,
    config: ServiceConfig,
    start_host: StartHost<E>,
) -> Result<(), Refusal> {
    if let Some(audit) = env.locals().get::<Audit<E>>().filter(|_| env.core() == CoreId(0)) {
        audit.start();
    }
    let several = config.system.as_ref().map(|system| several::Links::open(endpoint, &config, system));
    if several.is_some() {
        daos_dsm_base::leader::offer(env, Rc::new(leader::LeaderOf(env.clone())));
    }
    let ask = several.as_ref().map_or_else(|| to_services(env), several::Links::to_leader);
    let ServiceConfig { rank, memory_bytes, open_files, scrub, .. } = config;
    let (media, engines) = (config.media.clone(), several.as_ref().map(|links| links.engines()));
    start_host(endpoint, HostSetup { rank, media, memory_bytes, open_files, scrub, ask, engines })?;
    if let Some(links) = several {
        let may_have_founded = config.rank == 0 && env.core() == CoreId(0);
        links.start(config).await?;
        return if may_have_founded { founding::finish(env).await } else { Ok(()) };
    }
    if env.core() != CoreId(0) {
        return Ok(());
    }
    let desk = Desk::open(endpoint, None);
    alone::start(env, config, &desk).await
}

/// Ends what [`start`] began on one xstream: nothing is served any more, and nothing is left for the next start to replay.
pub async fn stop<E: Env>(env: &E) -> Result<(), Refusal> {
    match env.locals().get::<several::Links<E>>() {
        Some(links) => links.hand_vpools_over().await,
        None => membership::stopping::await_mounts(env, to_services(env)).await,
    }
    if let Some(endpoint) = Endpoint::of(env) {
        endpoint.stop();
    }
    if let Some(links) = env.locals().get::<several::Links<E>>() {
        links.leave().await;
    }
    if let Some(desk) = env.locals().get::<Desk<E>>() {
        desk.set(None);
    }
    if let Some(audit) = env.locals().get::<Audit<E>>().filter(|_| env.core() == CoreId(0)) {
        audit.stop();
    }
    match env.locals().get::<Host<E>>() {
        Some(host) => host.orders().stop().await,
        None => Ok(()),
    }
}

/// How a target asks the services of its own engine: they are on core 0.
fn to_services<E: Env>(env: &E) -> AskServices {
    let env = env.clone();
    Rc::new(move |question: Question| {
        let env = env.clone();
        Box::pin(async move {
            let asked = submit_to(&env, CoreId(0), move |env: &E| {
                let desk = env.locals().get::<Desk<E>>();
                async move {
                    match desk {
                        Some(desk) => desk.advise(question).await,
                        None => Err(Status::TRY_AGAIN.into()),
                    }
                }
            });
            asked.await?
        })
    })
}

impl<E: Env> System<E> {
    fn new(service: Rc<PoolService<E>>, register: Register<E>) -> Rc<Self> {
        let register = Rc::new(register);
        let roster = Roster::new(&service, &register);
        let properties = Properties::new(&service, &register, &roster);
        let nodes = Nodes::new(&service, &roster);
        let seats = Seats::new(&service, &register, &roster);
        let keys = Keys::new(&service, &register, &roster);
        let maps = Maps::new(&service, &roster);
        let accounts = Accounts::new(&service, &register, &roster);
        let offers = Offers::new(&service, &register, &roster, &nodes, &accounts);
        let cells = Cells::new(&service, &register, &roster, &properties);
        let steering = Steering::new(&service, &register, &roster, &properties, &nodes, &accounts, &cells);
        let provisioner = Provisioner {
            orphans: Orphans::new(&service, &register, &roster),
            cleared: Default::default(),
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            maps: maps.clone(),
            accounts: accounts.clone(),
            steering: steering.clone(),
        };
        let membership = Membership::new(&roster, &seats, &offers, &keys, &maps, &steering);
        let maintenance = Maintenance {
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            seats: seats.clone(),
            maps: maps.clone(),
            accounts: accounts.clone(),
            cells: cells.clone(),
            steering: steering.clone(),
        };
        Rc::new(Self {
            clocks: Clocks::new(&service, &roster, &seats),
            weak_data: WeakData::new(&service, &roster),
            speeds: Speeds::new(&roster),
            top_rounds: TopRounds::default(),
            service,
            register,
            roster,
            properties,
            nodes,
            seats,
            keys,
            maps,
            accounts,
            offers,
            cells,
            steering,
            provisioner,
            membership,
            maintenance,
        })
    }

    /// What the services do by themselves, for as long as this engine has them.
    fn work_in_background(self: &Rc<Self>) {
        let scheduler = self.service.env.scheduler();
        let system = self.clone();
        scheduler.spawn(Class::Service, "evict unused handles", async move {
            let _ =
                race(system.service.leadership.over(), system.service.handles.evict_unused_handles()).await;
        });
        let system = self.clone();
        scheduler.spawn(Class::Service, "watch credits", async move {
            let _ = race(system.service.leadership.over(), system.service.credits.watch()).await;
        });
        let system = self.clone();
        scheduler.spawn(Class::Service, "scheduled snapshots", async move {
            let _ = race(system.service.leadership.over(), system.service.epochs.take_scheduled_snapshots())
                .await;
        });
        let system = self.clone();
        scheduler.spawn(Class::Service, "destroy containers", async move {
            let _ =
                race(system.service.leadership.over(), system.service.containers.finish_destroying()).await;
        });
        let system = self.clone();
        scheduler.spawn(Class::Service, "tell cuts of history", async move {
            let _ = race(system.service.leadership.over(), system.roster.chronicle.tell_cuts()).await;
        });
        let system = self.clone();
        scheduler.spawn(Class::Service, "watch clocks", async move {
            let _ = race(system.service.leadership.over(), system.clocks.watch()).await;
        });
        let system = self.clone();
        scheduler.spawn(Class::Service, "watch blocks", async move {
            let _ =
                race(system.service.leadership.over(), system.service.blocks.watch(&system.service.reach))
                    .await;
        });
        if self.service.leadership.config.compares_speeds {
            let system = self.clone();
            scheduler.spawn(Class::Service, "compare speeds", async move {
                let _ = race(system.service.leadership.over(), system.speeds.watch()).await;
            });
        }
        if self.service.leadership.session.is_some() {
            let system = self.clone();
            scheduler.spawn(Class::Service, "keep floors", async move {
                let _ = race(system.service.leadership.over(), system.steering.floors.keep_floors()).await;
            });
        }
    }

    /// Answers what the targets of a lone engine ask, too.
    async fn advise(&self, rank: u32, question: Question) -> Result<Advice, Refusal> {
        match question {
            Question::Notice { kind, text } => {
                self.roster.chronicle.notify(rank, &kind, &text);
                self.service.leadership.leads_still().await.map(|()| Advice::Granted)
            }
            Question::Batch { routines, .. } => Ok(batches::answer(&self.service, routines).await),
            Question::Stop => self.service.credits.recall_for_stop().map(|()| Advice::Granted),
            question => self.service.advise(question).await,
        }
    }

    /// Answers a target of an engine that is in.
    pub async fn advise_engine(&self, asked: Asked) -> Result<Advice, Refusal> {
        let is_in = |member: &Member| member.is_in && member.join.life == asked.life;
        match self.roster.engines.borrow().get(&asked.rank).is_some_and(is_in) {
            true => {}
            false => return Err(Refusal::new(Status::TRY_AGAIN, "the engine has not joined")),
        }
        let advice = match asked.question {
            Question::Report(report) => self.steering.terms.hear_primary(report).map(|()| Advice::Granted),
            Question::Map { vpool, version } => {
                self.steering.terms.send_map(vpool, version).await.map(|()| Advice::Granted)
            }
            Question::Machine(description) => {
                self.roster.note_machine(asked.rank, description).await.map(|()| Advice::Granted)
            }
            Question::Stop => {
                self.maintenance.let_stop(asked.rank, asked.life).await.map(|()| Advice::Granted)
            }
            question => self.advise(asked.rank, question).await,
        };
        match advice {
            Err(refusal) => Err(self.service.leadership.confirmed(refusal).await),
            advice => advice,
        }
    }
}
