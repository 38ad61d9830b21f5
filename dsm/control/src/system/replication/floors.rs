//! Keeps the [floors](daos_dsm_base::replication::floor) of all vpools up to date, also in pools without a table. No write waits for that.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        hosting::HostOrder,
        marks::Mark,
        target::{Answer, Order},
    },
};
use daos_dsm_base::{refusal::Refusal, replication::floor::Floor};
use daos_xstream::{Class, Clock, Env, Spawn, join_all, race, rpc::Status, timeout};
use uuid::Uuid;

use super::inspection::BELIEVED_ROW;
use crate::{
    pool_service::{Host, PoolService, Route, Targets, command::Command, state::PoolState},
    system::{ENGINES_AT_ONCE, membership::Roster},
};

/// The rest between two rounds over all vpools, and that for each vpool within a round.
const ROUND_REST: Duration = Duration::from_secs(5);
const VPOOL_REST: Duration = Duration::from_millis(5);
/// A vpool that takes longer is asked in the next round.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How often the order to scrub is repeated, and how soon, while its vpool has no primary.
const SCRUB_ORDERS: (u32, Duration) = (30, Duration::from_secs(2));

/// Raises floors, and finds disks that have gone back below them.
pub struct Floors<E: Env> {
    service: Rc<PoolService<E>>,
    roster: Rc<Roster<E>>,
    /// The ordinals that have gone back in pools without a table, by pool and engine.
    shares_behind: RefCell<BTreeMap<(Uuid, u32), Vec<u32>>>,
}

impl<E: Env> Floors<E> {
    pub(super) fn new(service: &Rc<PoolService<E>>, roster: &Rc<Roster<E>>) -> Rc<Self> {
        Rc::new(Self { service: service.clone(), roster: roster.clone(), shares_behind: RefCell::default() })
    }

    /// A lone engine keeps none: its metadata goes back with its vpools.
    pub fn keeps_floors(&self) -> bool {
        self.service.leadership.session.is_some() && !self.service.env.has_defect(BELIEVED_ROW)
    }

    /// Gives an order to a primary. Returns its mark after that, too.
    pub(super) async fn ask_marked(
        &self,
        host: Host,
        order: HostOrder,
    ) -> Result<(Answer, Option<Mark>), Refusal> {
        let order = match (order, self.keeps_floors()) {
            (HostOrder::WithPolicy(order, policy), true) => {
                HostOrder::WithPolicy(Box::new(HostOrder::Marked(order)), policy)
            }
            (HostOrder::WithPolicy(order, _), false) => *order,
            (order, true) => HostOrder::Marked(Box::new(order)),
            (order, false) => order,
        };
        Ok(match self.service.reach.ask_host(host, order).await? {
            Answer::Marked(answer, mark) => (*answer, Some(mark)),
            answer => (answer, None),
        })
    }

    /// Raises floors to the marks of primaries that the table still has as serving. The session settles it.
    pub(super) fn raise_floors(
        &self,
        pool: &PoolState<E>,
        marks: &[(u32, Option<Mark>)],
        is_final: bool,
    ) -> Result<(), Refusal> {
        let raised = |(ordinal, mark): &(u32, Option<Mark>)| {
            let term = match pool.tables.borrow().rows.get(*ordinal as usize) {
                Some(row) => row.serving()?.number,
                None => 0,
            };
            let mut floor = pool.floor(*ordinal);
            floor.raise(mark.filter(|mark| mark.term == term)?, is_final);
            (floor != pool.floor(*ordinal)).then_some((*ordinal, floor))
        };
        self.store_floors(pool, marks.iter().filter_map(raised).collect())
    }

    /// Stores what these secondaries had: until the primary heard of their drop, its writes waited for them.
    pub(super) fn note_drops(
        &self,
        pool: &PoolState<E>,
        ordinal: u32,
        engines: &[u32],
        mark: Option<Mark>,
    ) -> Result<(), Refusal> {
        let Some(mark) = mark else { return Ok(()) };
        let mut floor = pool.floor(ordinal);
        engines.iter().for_each(|engine| floor.note_drop(*engine, mark));
        self.store_floors(pool, Vec::from_iter((floor != pool.floor(ordinal)).then_some((ordinal, floor))))
    }

    pub(super) fn store_floors(&self, pool: &PoolState<E>, floors: Vec<(u32, Floor)>) -> Result<(), Refusal> {
        // A new pool may have the UUID of one that was destroyed meanwhile.
        let exists =
            self.service.pools.served().get(&pool.uuid).is_some_and(|known| std::ptr::eq(&**known, pool));
        if exists && !floors.is_empty() {
            pool.apply(
                &Command::Rows { rows: Vec::new(), floors, map: None },
                &self.service.leadership.config.limits,
            )?;
        }
        Ok(())
    }

    /// Asks all vpools for their marks, round after round.
    pub async fn keep_floors(&self) {
        let clock = self.service.env.clock();
        loop {
            clock.sleep_until(clock.now() + ROUND_REST).await;
            for pool in self.pools_with_floors() {
                for some in pool.targets().ids.chunks(ENGINES_AT_ONCE) {
                    self.ask_for_floors(&pool, some).await;
                    clock.sleep_until(clock.now() + VPOOL_REST * some.len() as u32).await;
                }
            }
        }
    }

    /// The same once, for an engine that stops. Its vpools with a table give their marks when they close.
    pub(super) async fn note_last_floors(&self, rank: u32) {
        for pool in self.pools_with_floors().iter().filter(|pool| !pool.has_table()) {
            let own: Vec<TargetId> = pool.targets().ids.into_iter().filter(|id| id.rank == rank).collect();
            self.ask_for_floors(pool, &own).await;
        }
    }

    pub(super) fn pools_with_floors(&self) -> Vec<Rc<PoolState<E>>> {
        self.service.pools.served().values().filter(|_| self.keeps_floors()).cloned().collect()
    }

    async fn ask_for_floors(&self, pool: &PoolState<E>, ids: &[TargetId]) {
        let clock = self.service.env.clock();
        let ask = async |id: &TargetId| {
            let ordinal = pool.tables.borrow().map.ordinal(*id)?;
            let there = match pool.routes.of(*id) {
                Route::Served(host) => self.service.reach.at(host, *id),
                _ if pool.has_table() || self.roster.life_of(id.rank).is_none() => return None,
                _ => self.service.reach.to(vec![*id]),
            };
            match timeout(clock, clock.now() + ANSWER_MAX, there.ask(Order::Mark { pool: pool.uuid }))
                .await
                .ok()?
                .ok()?
                .pop()?
            {
                Answer::Marked(_, mark) => Some((ordinal, Some(mark))),
                _ => None,
            }
        };
        let marks: Vec<_> = join_all(ids.iter().map(ask)).await.into_iter().flatten().collect();
        if let Err(refusal) = self.raise_floors(pool, &marks, false) {
            tracing::debug!(pool = %pool.uuid, error = refusal.message, "floors stay as they are until the next round");
        }
    }

    /// Keeps an engine out whose share of a pool without a table has gone back. To be called before it opens that.
    pub async fn check_share(
        &self,
        pool: &Rc<PoolState<E>>,
        rank: u32,
        there: &Targets<E>,
    ) -> Result<(), Refusal> {
        if !self.keeps_floors() || pool.tables.borrow().floors.is_empty() {
            return Ok(());
        }
        let answers = there.ask(Order::Mark { pool: pool.uuid }).await?;
        let if_behind = |(id, answer): (&TargetId, Answer)| {
            let ordinal = pool.tables.borrow().map.ordinal(*id)?;
            matches!(answer, Answer::Marked(_, mark) if pool.floor(ordinal).is_above(mark)).then_some(ordinal)
        };
        let behind: Vec<u32> = there.ids.iter().zip(answers).filter_map(if_behind).collect();
        if behind.is_empty() {
            self.shares_behind.borrow_mut().remove(&(pool.uuid, rank));
            return Ok(());
        }
        let text = super::losses::went_back_text(&pool.name(), behind.len(), &[rank].into(), &[].into());
        if self.shares_behind.borrow_mut().insert((pool.uuid, rank), behind).is_none() {
            self.report_going_back(pool, rank);
        }
        Err(Refusal::new(Status::NOT_PERMITTED, text))
    }

    /// Names an engine that has lost acknowledged writes. Its cells may be old as well, which only a scrub finds.
    pub(super) fn report_going_back(&self, pool: &PoolState<E>, engine: u32) {
        let text = format!(
            "engine {engine} lacks writes to pool {} that it had acknowledged; unless its disk was restored on purpose, check that the drive honours flushes",
            pool.name()
        );
        if !self.roster.chronicle.notify(engine, "WentBack", &text) {
            return;
        }
        for pool in self.service.pools.with_table() {
            let service = self.service.clone();
            self.service.env.scheduler().spawn(Class::Service, "order a scrub", async move {
                let orders = pool.targets().ids.into_iter().map(|id| order_scrub(&service.env, &pool, id));
                let _ = race(service.leadership.over(), join_all(orders)).await;
            });
        }
    }

    /// The engines whose share of a pool without a table has gone back, with the ordinals.
    pub(super) fn shares_gone_back(&self, pool: &PoolState<E>) -> Vec<(u32, Vec<u32>)> {
        let all = self.shares_behind.borrow();
        let own = all
            .range((pool.uuid, 0)..=(pool.uuid, u32::MAX))
            .map(|((_, rank), behind)| (*rank, behind.clone()));
        own.filter(|(rank, _)| !pool.tables.borrow().lost.contains(rank)).collect()
    }

    /// An administrator has accepted what the share of an engine lacks.
    pub(super) fn forget_share(&self, pool: Uuid, rank: u32) {
        self.shares_behind.borrow_mut().remove(&(pool, rank));
    }

    pub(super) fn forget(&self, pool: Uuid) {
        self.shares_behind.borrow_mut().retain(|(other, _), _| *other != pool);
    }
}

/// Has one vpool scrubbed. Each order that arrives begins a new pass, so only a failed one is repeated.
async fn order_scrub<E: Env>(env: &E, pool: &PoolState<E>, id: TargetId) {
    for _ in 0..SCRUB_ORDERS.0 {
        env.clock().sleep_until(env.clock().now() + SCRUB_ORDERS.1).await;
        if pool.some_targets(vec![id]).tell(Order::Scrub { pool: pool.uuid }).await.is_ok() {
            break;
        }
    }
}
