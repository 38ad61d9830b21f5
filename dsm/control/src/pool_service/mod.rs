//! Pools and their containers: the parts that answer requests about them.
//!
//! Each part has its own fields, and uses only parts above it. So their `Rc`s form no cycle, and they end with [`PoolService`].
//!
//! ```text
//! Leadership   leadership.rs        the session, the configuration, the feature level, the identity of callers
//! TimeOfDay    time_of_day.rs       the present epoch, and its time of day
//! Pools        pools/               the pools, by name and by handle
//! Blocks       blocks.rs            the clients that an administrator keeps out
//! Clients      clients.rs           who has the handles
//! Admission    admission/           each change at most once; the request queues and places of users
//! Recalls      credits/recall.rs    credits are taken back for changes that need their room
//! Budgets      budgets/             who pays for metadata
//! Commands     command/applying.rs  a command is applied within its budget
//! Surveyor     surveys.rs           questions about space to all vpools
//! Handles      handles/             handles are opened, closed and evicted
//! Epochs       epochs/              epochs, snapshots and their schedules
//! Cuts         cuts.rs              history that has gone for lack of space
//! Quotas       quotas/              quotas, allowances and loans
//! Credits      credits/             room for what mounts have gathered
//! Containers   containers/          containers are made, found and destroyed
//! Properties   properties/          properties, owners, access lists and attributes
//! Queries      queries.rs           what pools and containers tell of themselves
//! S3Access     s3/                  exports and keys for S3 gateways
//! PoolService  dispatch.rs          each request goes to its part
//!              opening.rs           what follows when targets have opened a pool
//! ```
//!
//! All parts work on [`PoolState`](state::PoolState), which is one pool in memory, and which a [command] changes. A part's folder
//! also has the data that a pool keeps for that part. `targets.rs` and `routes.rs` carry orders to the targets.
//! `system_records.rs` stores what belongs to no pool.
//!
//! # Invariants
//!
//! * A request is: who asks, then one [command], then [settled](daos_dsm_rdb::Rdb::settled), then the reply. Nothing that is
//!   only proposed is visible to a client or a target.
//! * So an answer is read before the settling. What is read afterwards may have been proposed meanwhile.
//! * Targets are told by [orders](daos_dsm::rpc::target::Order), and know nothing of what is here.

use std::{rc::Rc, time::Duration};

use daos_dsm_rdb::group::Session;
use daos_xstream::Env;

mod admission;
mod ask;
pub(crate) mod blocks;
mod budgets;
mod clients;
pub(crate) mod command;
mod config;
mod containers;
mod credits;
mod cuts;
mod dispatch;
mod epochs;
mod handles;
mod leadership;
mod limits;
pub(crate) mod opening;
mod pools;
mod properties;
mod queries;
mod quotas;
mod routes;
mod s3;
pub(crate) mod state;
mod surveys;
mod system_records;
mod targets;
pub(crate) mod time_of_day;

pub(crate) use ask::{Ask, answer};
pub use budgets::NO_METADATA_RESERVE;
pub use config::{ServiceConfig, SystemConfig};
pub use containers::MirrorLag;
pub(crate) use handles::connect_request;
pub(crate) use leadership::FEATURE_LEVEL_KEY;
pub use limits::Limits;
pub(crate) use pools::Reserved;
pub(crate) use routes::{Host, Route, Routes};
pub(crate) use state::map_records;
pub(crate) use surveys::Rounds;
pub(crate) use targets::{Reach, Targets};

use admission::Admission;
use blocks::Blocks;
use budgets::Budgets;
use clients::Clients;
use command::Commands;
use containers::Containers;
use credits::{Credits, Recalls};
use cuts::Cuts;
use epochs::Epochs;
use handles::Handles;
use leadership::Leadership;
use pools::Pools;
use properties::Properties;
use queries::Queries;
use quotas::Quotas;
use s3::S3Access;
use surveys::Surveyor;
use time_of_day::TimeOfDay;

/// How soon an eviction that failed is tried again, and, the first time, the destruction of a container.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The pools of this engine, on its service xstream.
pub(crate) struct PoolService<E: Env> {
    pub env: E,
    pub reach: Reach<E>,
    pub leadership: Rc<Leadership<E>>,
    pub time: Rc<TimeOfDay<E>>,
    pub pools: Rc<Pools<E>>,
    pub blocks: Rc<Blocks<E>>,
    pub clients: Clients<E>,
    pub admission: Rc<Admission<E>>,
    recalls: Rc<Recalls<E>>,
    pub surveyor: Rc<Surveyor<E>>,
    pub handles: Rc<Handles<E>>,
    pub epochs: Rc<Epochs<E>>,
    pub cuts: Rc<Cuts<E>>,
    pub quotas: Rc<Quotas<E>>,
    pub credits: Rc<Credits<E>>,
    pub containers: Rc<Containers<E>>,
    pub properties: Rc<Properties<E>>,
    queries: Rc<Queries<E>>,
    pub s3: Rc<S3Access<E>>,
}

impl<E: Env> PoolService<E> {
    /// A service without pools, which serves nobody yet.
    pub fn new(env: &E, config: ServiceConfig, reach: Reach<E>, session: Option<Session<E>>) -> Rc<Self> {
        let leadership = Leadership::new(config, session, reach.is_wide());
        let time = TimeOfDay::new(env);
        let pools = Pools::new();
        let (blocks, clients) =
            (Blocks::new(env, &leadership, &pools), Clients::new(env, &leadership, &pools));
        let admission = Admission::new(env, &leadership, &pools);
        let recalls = Recalls::new(env, &leadership);
        let budgets = Budgets::new(env, &leadership, &pools, &recalls);
        let commands = Commands::new(env, &leadership, &time, &budgets);
        let surveyor = Surveyor::new(env, &pools, &admission);
        let handles =
            Handles::new(env, &leadership, &time, (&pools, &blocks), &admission, &recalls, &commands);
        let epochs = Epochs::new(env, &leadership, &time, &pools, &admission, &commands, &handles);
        let cuts = Cuts::new(env, &time, &pools);
        let quotas =
            Quotas::new(env, &leadership, &pools, &admission, (&recalls, &cuts), &budgets, &commands);
        let credits = Credits::new(env, &leadership, &pools, &recalls, &commands, &handles, &quotas);
        let containers = Containers::new(env, &leadership, &time, &pools, &commands, &handles);
        let properties = Properties::new(&time, &pools, &admission, &recalls, &commands, &handles, &quotas);
        let queries = Queries::new(&pools, &surveyor, &handles);
        let s3 = S3Access::new(env, &leadership, (&pools, &blocks), &admission, &commands);
        Rc::new(Self {
            env: env.clone(),
            reach,
            leadership,
            time,
            pools,
            blocks,
            clients,
            admission,
            recalls,
            surveyor,
            handles,
            epochs,
            cuts,
            quotas,
            credits,
            containers,
            properties,
            queries,
            s3,
        })
    }
}
