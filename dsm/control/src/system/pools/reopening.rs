//! Pools that have not opened: a lone engine tries them again, and `dmg system check` names them.
//!
//! # Invariants
//!
//! * A pool counts as broken until it serves, and as busy during an attempt. So nothing in it is taken for gone, and nobody destroys it meanwhile.
//! * It serves only once the time lies beyond all its epochs.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::{control::Name, notices::Finding, target::Order};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Class, Clock, Env, Media, Spawn, Time, rpc::Status};
use uuid::Uuid;

use crate::{pool_service::Reserved, system::System};

/// From one attempt to the next; and the same for damage or a missing drive, which seldom go away.
const PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(60));

impl<E: Env> System<E> {
    /// Tries the pools that have not opened at the start of a lone engine, until they open or are destroyed.
    pub fn reopen_in_background(self: &Rc<Self>) {
        for &pool in self.service.pools.broken.borrow().keys() {
            self.service.env.scheduler().spawn(
                Class::Service,
                "open a pool again",
                self.clone().keep_trying(pool),
            );
        }
    }

    async fn keep_trying(self: Rc<Self>, pool: Uuid) {
        let (service, env) = (&self.service, &self.service.env);
        let cause = || service.pools.broken.borrow().get(&pool).map(|refusal| refusal.status);
        while let Some(status) = cause() {
            let lasts =
                status == Status::CORRUPT || env.media().capacity().is_some_and(|drives| drives.faults > 0);
            env.clock().sleep_until(env.clock().now() + if lasts { PAUSE.1 } else { PAUSE.0 }).await;
            if cause().is_none() || service.pools.unless_busy(pool).is_err() {
                continue;
            }
            service.pools.busy.borrow_mut().insert(pool, Reserved::default());
            if let Err(refusal) = self.reopen(pool).await {
                service.pools.broken.borrow_mut().insert(pool, refusal);
                service.abandon_pool(pool, &service.reach.own()).await;
            }
            service.pools.busy.borrow_mut().remove(&pool);
        }
    }

    async fn reopen(&self, uuid: Uuid) -> Result<(), Refusal> {
        let (service, own) = (&self.service, self.service.reach.own());
        if !self.register.pools().await?.0.contains(&uuid) {
            return Err(Refusal::new(Status::MEDIA_FAILED, "its destruction failed half-way"));
        }
        self.maps.forget(uuid);
        let pool = self.load_pool(uuid).await?;
        own.tell(Order::Recover { pool: uuid }).await?;
        service.go_beyond(service.newest(&pool, &own).await?).await;
        own.tell(Order::Clock {
            ahead: service.time.ahead.get(),
            until: Time::NEVER.0,
            margin: Default::default(),
        })
        .await?;
        if let Some(label) = pool.tables.borrow().record.label.clone() {
            let is_reserved =
                service.pools.busy.borrow().values().any(|busy| busy.label.as_ref() == Some(&label));
            if is_reserved || service.pools.named(&Name::Label(label.clone())).is_ok() {
                let text = format!("a newer pool has its label {label}; destroy one of the two");
                return Err(Refusal::new(Status::EXISTS, text));
            }
        }
        assert!(
            service.pools.broken.borrow().contains_key(&uuid) && service.pools.unless_busy(uuid).is_err(),
            "a pool counts as broken and busy until it serves"
        );
        tracing::info!(pool = %uuid, "the pool has opened, and is served");
        service.add_late(pool);
        Ok(())
    }

    /// One for each pool that a lone engine does not serve, and for each engine that a pool keeps out.
    pub fn unopened_findings(&self) -> Vec<Finding> {
        let finding = |pool: Uuid, what: String, why: &Refusal| {
            Finding::fault(&format!("{what}: {why}; see \"A pool that does not open\" in docs/recovery.md"))
                .about(pool)
        };
        let (broken, pools) = (self.service.pools.broken.borrow(), self.service.pools.served());
        let mut findings = Vec::from_iter(
            broken.iter().map(|(pool, why)| finding(*pool, format!("pool {pool} cannot be opened"), why)),
        );
        for ((rank, uuid), why) in self.membership.unopened.borrow().iter() {
            let is_kept_out = self.roster.life_of(*rank).is_none();
            if let Some(pool) =
                pools.get(uuid).filter(|pool| is_kept_out && !pool.tables.borrow().lost.contains(rank))
            {
                let what = format!("engine {rank} stays out because it cannot open pool {}", pool.name());
                findings.push(finding(*uuid, what, why));
            }
        }
        findings
    }
}
