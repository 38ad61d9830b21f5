//! What users set on pools and containers.
//!
//! ```text
//! acl.rs         access lists
//! attributes.rs  attributes
//! owner.rs       the owners of containers
//! ```

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::{control::PropertiesSet, quotas::QuotaSubject, target::Order},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;

use super::{
    Ask,
    admission::Admission,
    command::{Command, Commands},
    credits::Recalls,
    handles::Handles,
    pools::Pools,
    quotas::Quotas,
    time_of_day::TimeOfDay,
};

mod acl;
mod attributes;
mod owner;

/// Changes properties, owners, access lists and attributes.
pub struct Properties<E: Env> {
    time: Rc<TimeOfDay<E>>,
    pools: Rc<Pools<E>>,
    admission: Rc<Admission<E>>,
    recalls: Rc<Recalls<E>>,
    commands: Rc<Commands<E>>,
    handles: Rc<Handles<E>>,
    quotas: Rc<Quotas<E>>,
}

impl<E: Env> Properties<E> {
    pub fn new(
        time: &Rc<TimeOfDay<E>>,
        pools: &Rc<Pools<E>>,
        admission: &Rc<Admission<E>>,
        recalls: &Rc<Recalls<E>>,
        commands: &Rc<Commands<E>>,
        handles: &Rc<Handles<E>>,
        quotas: &Rc<Quotas<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            time: time.clone(),
            pools: pools.clone(),
            admission: admission.clone(),
            recalls: recalls.clone(),
            commands: commands.clone(),
            handles: handles.clone(),
            quotas: quotas.clone(),
        })
    }

    /// Changes properties of a container.
    pub async fn set(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let set: PropertiesSet = ask.body()?;
        let (pool, container) = self.pools.open_container(ask, Capabilities::SET_PROPERTIES)?;
        let changes_quota = set.quota.is_some();
        let concerns_vpools = changes_quota || set.history.is_some() || set.schedule.is_some();
        let mut _drained = None;
        if let Some(quota) = set.quota {
            pool.tables.borrow().container_ownership(ask.handle, Capabilities::SET_ACL)?;
            _drained = Some(self.recalls.drain(&pool, QuotaSubject::Container(container)).await?);
            self.quotas.check_quota(&pool, container, quota).await?;
            self.admission.admit(ask)?;
        }
        self.commands.apply_once(ask, &pool, set.request, &Command::Properties { container, set })?;
        pool.rdb.settled().await?;
        self.time.rescheduled.notify_one();
        if changes_quota {
            self.quotas.take_back_allowances(&pool, container).await?;
        }
        if concerns_vpools {
            pool.targets().tell(Order::HistoryChanged { pool: pool.uuid, container }).await?;
        }
        Ok(())
    }
}
