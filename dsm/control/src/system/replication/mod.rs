//! The leader's side of pools that have their own redundancy: it keeps their [tables](daos_dsm_base::replication::table), and has engines do what these say.
//!
//! ```text
//! engines come and go ──► planner ── events ──► rows ── terms ──► orders to hosts
//! administrators      ──►    ▲                    ▲                      │
//!                            └──── reports ───────┴──────────────────────┘
//! ```
//!
//! Each part uses only those above it.
//!
//! | Part | Job | Uses |
//! |---|---|---|
//! | [`Hosts`] | whether engines are there, and the ways to their replicas | |
//! | [`Tracker`] | what the leader remembers of each vpool; failures of replicas | |
//! | [`Floors`] | how far each vpool has surely come | |
//! | [`Inspector`] | which replicas can be trusted after a restart | hosts, tracker, floors |
//! | [`ReplicaSets`] | the changes of rows, with their routes and maps | hosts, tracker, inspector |
//! | [`Views`] | pools as the policy sees them | hosts, tracker, inspector |
//! | [`Terms`] | orders that open, replicate and close; reports of primaries | hosts, tracker, floors, inspector, sets |
//! | [`Strays`] | replicas of vpools that have no row yet | hosts |
//! | [`Planner`] | the loop that asks the policy, and starts the work | hosts, tracker, floors, sets, views, terms, strays |
//! | [`Recovery`] | `dmg pool accept-loss` and `revert` | hosts, tracker, floors, inspector, sets, terms |
//! | [`VpoolStatus`] | what administrators hear | tracker |

use std::{cell::Cell, rc::Rc};

use daos_xstream::{Env, sync::Semaphore};
use uuid::Uuid;

use self::{
    floors::Floors, hosts::Hosts, inspection::Inspector, losses::Recovery, planner::Planner,
    sets::ReplicaSets, status::VpoolStatus, strays::Strays, terms::Terms, tracker::Tracker, views::Views,
};
use super::{
    membership::{Nodes, Properties, Roster},
    register::Register,
    space::{Accounts, Cells},
};
use crate::pool_service::PoolService;

mod drains;
mod floors;
mod forgotten;
mod hosts;
mod inspection;
mod losses;
mod pardons;
mod planner;
mod questions;
mod reverts;
mod sets;
mod space;
mod status;
mod stops;
mod strays;
mod terms;
mod tracker;
mod views;

pub use inspection::{BELIEVED_ROW, OVERWRITTEN_FORK, UNUSED_EQUAL};
pub use space::{keeps_reserve, largest_vpool, replica_counts, reserved_by};

/// The parts that carry the tables out, as far as the other services call them.
pub(super) struct Steering<E: Env> {
    pub hosts: Rc<Hosts<E>>,
    pub tracker: Rc<Tracker<E>>,
    pub floors: Rc<Floors<E>>,
    pub inspector: Rc<Inspector<E>>,
    pub sets: Rc<ReplicaSets<E>>,
    pub views: Rc<Views<E>>,
    pub terms: Rc<Terms<E>>,
    pub strays: Rc<Strays<E>>,
    pub planner: Rc<Planner<E>>,
    pub recovery: Rc<Recovery<E>>,
    pub status: Rc<VpoolStatus<E>>,
}

impl<E: Env> Steering<E> {
    pub fn new(
        service: &Rc<PoolService<E>>,
        register: &Rc<Register<E>>,
        roster: &Rc<Roster<E>>,
        properties: &Rc<Properties<E>>,
        nodes: &Rc<Nodes<E>>,
        accounts: &Rc<Accounts<E>>,
        cells: &Rc<Cells<E>>,
    ) -> Rc<Self> {
        let hosts = Hosts::new(service, register, roster);
        let tracker = Tracker::new(service, roster, nodes, cells);
        let floors = Floors::new(service, roster);
        let inspector = Rc::new(Inspector {
            service: service.clone(),
            roster: roster.clone(),
            properties: properties.clone(),
            hosts: hosts.clone(),
            tracker: tracker.clone(),
            floors: floors.clone(),
        });
        let sets = ReplicaSets::new(service, roster, &hosts, &tracker, &inspector);
        let views = Rc::new(Views {
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            properties: properties.clone(),
            accounts: accounts.clone(),
            hosts: hosts.clone(),
            tracker: tracker.clone(),
            inspector: inspector.clone(),
        });
        let terms = Rc::new(Terms {
            service: service.clone(),
            roster: roster.clone(),
            properties: properties.clone(),
            hosts: hosts.clone(),
            tracker: tracker.clone(),
            floors: floors.clone(),
            inspector: inspector.clone(),
            sets: sets.clone(),
        });
        let strays = Rc::new(Strays {
            service: service.clone(),
            roster: roster.clone(),
            accounts: accounts.clone(),
            hosts: hosts.clone(),
        });
        let planner = Rc::new(Planner {
            service: service.clone(),
            roster: roster.clone(),
            hosts: hosts.clone(),
            tracker: tracker.clone(),
            floors: floors.clone(),
            sets: sets.clone(),
            views: views.clone(),
            terms: terms.clone(),
            strays: strays.clone(),
            is_running: Cell::default(),
        });
        let recovery = Rc::new(Recovery {
            service: service.clone(),
            roster: roster.clone(),
            hosts: hosts.clone(),
            tracker: tracker.clone(),
            floors: floors.clone(),
            inspector: inspector.clone(),
            sets: sets.clone(),
            terms: terms.clone(),
            reverting: Semaphore::new(1),
        });
        let status = Rc::new(VpoolStatus {
            service: service.clone(),
            roster: roster.clone(),
            tracker: tracker.clone(),
        });
        Rc::new(Self {
            hosts,
            tracker,
            floors,
            inspector,
            sets,
            views,
            terms,
            strays,
            planner,
            recovery,
            status,
        })
    }

    /// Forgets a pool that is destroyed.
    pub fn forget(&self, pool: Uuid) {
        self.tracker.forget(pool);
        self.floors.forget(pool);
    }
}
