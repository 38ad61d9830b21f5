//! New vpools, of a new pool or of one that grows.
//!
//! # Invariants
//!
//! * A vpool has a row when all its replicas are made and closed, and not before. It opens like any other from there.
//! * Revisions begin with the time. So those of a repeated attempt are higher, and engines refuse what is left of the one before.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::Identity,
    pool_map::{NewTarget, PoolMap, TargetId},
    rpc::{
        control::{PoolCreate, PoolEntry},
        hosting::{ENDED, HostOrder, Opening, VpoolName},
        redundancy::Redundancy,
        sizes::PoolSize,
        target::{Answer, Order},
    },
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::table::{Replica, Row, State, View},
};
use daos_dsm_target::time_us;
use daos_types::show_size;
use daos_xstream::{Clock, Env, join_all, rpc::Status};
use uuid::Uuid;

use super::{provisioner::Provisioner, shares::share_order};
use crate::{
    pool_service::{Reserved, Route, command::Command, state::PoolState},
    records::TableRecord,
    system::{
        ENGINES_AT_ONCE,
        management::entry,
        replication::{largest_vpool, replica_counts},
    },
};

/// A pool gets fewer of them rather than smaller ones.
const VPOOL_BYTES_USUAL: u64 = 64 << 20;
/// More than the clocks of engines differ, in microseconds.
const CLOCK_MARGIN_US: u64 = 10_000;
/// How long the answer waits until new vpools serve, and how often it looks.
const SERVED_MAX: Duration = Duration::from_secs(5);
const SERVED_INTERVAL: Duration = Duration::from_millis(5);

/// A pool that is to be made.
struct Layout {
    map: PoolMap,
    record: TableRecord,
    rows: Vec<Row>,
    bytes: u64,
}

/// The least that each of so many engines gets, so that several others share its load and its repair.
/// Each vpool has its own log and flushes, so an engine with only two others gets no more than two.
fn vpools_per_engine(engines: usize) -> usize {
    if engines <= 3 { 2 } else { 4 }
}

fn invalid<T>(text: String) -> Result<T, Refusal> {
    Err(Refusal::new(Status::INVALID, text))
}

/// So many vpools for each of these targets. Those of one engine have the indexes from 0 on, and go round its targets.
fn vpools_of(targets: &[NewTarget], per_target: u8) -> Vec<NewTarget> {
    let engines = targets.chunk_by(|one, other| one.id.rank == other.id.rank);
    let of_engine = |own: &'_ [NewTarget]| -> Vec<NewTarget> {
        let repeated = own.iter().cycle().take(own.len() * usize::from(per_target));
        (0..)
            .zip(repeated)
            .map(|(index, target)| NewTarget { id: TargetId { index, ..target.id }, ..target.clone() })
            .collect()
    };
    engines.flat_map(of_engine).collect()
}

/// Refuses an `rd_fac` that so many engines cannot give.
pub(super) fn check_rd_fac(rd_fac: u8, engines: usize) -> Result<(), Refusal> {
    match rd_fac {
        _ if rd_fac > Redundancy::RD_FAC_MAX => {
            invalid(format!("rd_fac:{rd_fac} is out of range; choose from 0 to {}", Redundancy::RD_FAC_MAX))
        }
        _ if usize::from(rd_fac) >= engines => invalid(format!(
            "rd_fac:{rd_fac} needs {} engines, and the pool has {engines}; add engines, or choose a lower one",
            rd_fac + 1
        )),
        _ => Ok(()),
    }
}

/// The map of a pool with further vpools.
fn extended<E: Env>(pool: &PoolState<E>, new: &[NewTarget]) -> Result<PoolMap, Refusal> {
    let mut map = pool.tables.borrow().map.clone();
    map.extend(new)?;
    Ok(map)
}

fn reserved(rows: &[Row], each: u64) -> BTreeMap<u32, u64> {
    replica_counts(rows).into_iter().map(|(rank, count)| (rank, count.saturating_mul(each))).collect()
}

impl<E: Env> Provisioner<E> {
    /// Makes a pool that has its own redundancy on these targets.
    pub async fn create_redundant(
        &self,
        (request, asking): (PoolCreate, Identity),
        (size, redundancy): (PoolSize, Redundancy),
        targets: &[NewTarget],
    ) -> Result<PoolEntry, Refusal> {
        let layout = self.layout(request.uuid, size, redundancy, targets)?;
        let (request, count) = (PoolCreate { bytes: layout.bytes, ..request }, layout.rows.len() as u64);
        let make = share_order(&request, count)?;
        let bytes = reserved(&layout.rows, layout.bytes / count);
        self.service
            .pools
            .busy
            .borrow_mut()
            .insert(request.uuid, Reserved { label: request.label.clone(), bytes });
        let xstreams = self.service.reach.to(targets.iter().map(|target| target.id).collect());
        let made = async {
            self.register.begin(&layout.map).await?;
            self.note_holders(request.uuid, &layout.rows)?;
            self.service.leadership.leads_still().await?;
            // What an attempt of another leader may have left.
            xstreams.tell(Order::PoolClose { pool: request.uuid }).await?;
            xstreams.tell(Order::PoolRemove { pool: request.uuid }).await?;
            let mut rows = layout.rows.clone();
            self.number(&mut rows);
            self.make_vpools(&layout.map, &rows, layout.record.rd_fac, make).await?;
            let pool = self.store_pool(&request, asking, &layout.map).await?;
            let mut floor = pool.floor(0);
            floor.pool.first_term = rows[0].replicas[0].number;
            pool.store_table(layout.record, rows, layout.map.clone())?;
            if self.steering.floors.keeps_floors() {
                pool.apply(
                    &Command::Rows { rows: Vec::new(), floors: vec![(0, floor)], map: None },
                    &self.service.leadership.config.limits,
                )?;
            }
            Ok::<_, Refusal>(pool)
        };
        let made = match made.await {
            Ok(pool) => self.register.complete(&layout.map).await.map(|()| pool),
            refused => refused,
        };
        match &made {
            Ok(pool) => self.service.pools.add(pool.clone()),
            Err(_) => self.pool_remove(request.uuid, &xstreams).await,
        }
        self.service.pools.busy.borrow_mut().remove(&request.uuid);
        let pool = made?;
        self.steering.planner.steer_soon();
        self.orphans.announce(pool.uuid, xstreams.ranks()).await;
        self.until_served(&pool).await;
        Ok(entry(&pool))
    }

    fn layout(
        &self,
        pool: Uuid,
        size: PoolSize,
        redundancy: Redundancy,
        targets: &[NewTarget],
    ) -> Result<Layout, Refusal> {
        self.steering.sets.policy()?;
        let engines = targets.chunk_by(|one, other| one.id.rank == other.id.rank);
        let fewest_targets = engines.clone().map(<[_]>::len).min().unwrap_or(1);
        let usual = vpools_per_engine(engines.count()).div_ceil(fewest_targets) as u8;
        let mut per_target = redundancy.vpools_per_target.unwrap_or(usual);
        if !(1..=Redundancy::VPOOLS_PER_TARGET_MAX).contains(&per_target) {
            return invalid(format!(
                "a target can have 1 to {} vpools, not {per_target}",
                Redundancy::VPOOLS_PER_TARGET_MAX
            ));
        }
        loop {
            let record =
                TableRecord { rd_fac: redundancy.rd_fac, vpools_per_target: per_target, is_upgraded: false };
            let layout =
                self.layout_with(PoolMap::new(pool, &vpools_of(targets, per_target))?, record, size)?;
            let is_small = layout.bytes / (layout.rows.len() as u64) < VPOOL_BYTES_USUAL;
            if !is_small || per_target == 1 || redundancy.vpools_per_target.is_some() {
                return Ok(layout);
            }
            per_target -= 1;
        }
    }

    fn layout_with(&self, map: PoolMap, record: TableRecord, size: PoolSize) -> Result<Layout, Refusal> {
        let mut view =
            self.steering.views.view_of(&map, record, Vec::new(), &self.steering.views.totals())?;
        // The planner adds the replicas for which there are no engines yet.
        let running =
            view.engines.values().filter(|engine| engine.life().is_some() && !engine.is_drained).count();
        view.rd_fac = view.rd_fac.min(running.saturating_sub(1).min(usize::from(u8::MAX)) as u8);
        let count = view.homes.len() as u64;
        let even = self.place(view.clone())?.ok_or(Status::TRY_AGAIN)?;
        let largest = |with_reserve| {
            largest_vpool(&view, &even, with_reserve).map(|(bytes, _)| bytes.saturating_mul(count))
        };
        let bytes = match (size, largest(true)) {
            (PoolSize::Bytes(bytes), _) => bytes,
            (PoolSize::Percent(percent @ 1..=100), Some(most)) => {
                (u128::from(most) * u128::from(percent) / 100) as u64
            }
            (PoolSize::Percent(1..=100), None) => {
                return invalid("the engines have no limit on their space; name the size in bytes".into());
            }
            (PoolSize::Percent(percent), _) => {
                return invalid(format!("{percent} % is no size; name 1 % to 100 %"));
            }
            _ => return invalid("this kind of size is not supported; name the size in bytes".into()),
        };
        if let Some(most) = largest(false).filter(|most| bytes > *most) {
            let fewer = match record.rd_fac {
                0 => "",
                _ => ". A pool with --properties rd_fac:0 can be larger, but loses data with any disk",
            };
            let text = format!(
                "with rd_fac:{} the engines have room for a pool of {} at most, not {}; see dmg storage query usage{fewer}",
                record.rd_fac,
                show_size(most),
                show_size(bytes)
            );
            return Err(Refusal::new(Status::NO_SPACE, text));
        }
        Ok(Layout { map, record, rows: even, bytes })
    }

    /// Refuses a redundancy that was asked for by name, and that these targets cannot give.
    pub fn check_named(&self, named: Redundancy, targets: &[NewTarget]) -> Result<(), Refusal> {
        self.steering.sets.policy()?;
        match named.rd_fac <= self.roster.usual_rd_fac(targets) {
            true => Ok(()),
            false => check_rd_fac(named.rd_fac, targets.iter().filter(|target| target.id.index == 0).count()),
        }
    }

    /// Bytes of the largest pool with this `rd_fac` that these targets can still get; 0 if they have no limit.
    pub fn largest_pool(&self, rd_fac: u8, targets: &[NewTarget]) -> u64 {
        let record = TableRecord { rd_fac, vpools_per_target: 1, is_upgraded: false };
        let largest = || {
            let Layout { map, rows, .. } = self
                .layout_with(PoolMap::new(Uuid::nil(), targets).ok()?, record, PoolSize::Bytes(0))
                .ok()?;
            let view =
                self.steering.views.view_of(&map, record, Vec::new(), &self.steering.views.totals()).ok()?;
            Some(largest_vpool(&view, &rows, false)?.0.saturating_mul(rows.len() as u64))
        };
        largest().unwrap_or(0)
    }

    /// Notes the xstreams of replicas beside the pool's own targets, so that its files are removed there, too. The caller settles it.
    pub fn note_holders(&self, pool: Uuid, rows: &[Row]) -> Result<(), Refusal> {
        let replicas = rows.iter().flat_map(|row| &row.replicas);
        let xstreams: BTreeSet<TargetId> =
            replicas.flat_map(|at| (0..=at.core).map(|index| TargetId { rank: at.engine, index })).collect();
        if xstreams.is_empty() {
            Ok(())
        } else {
            self.register.note_also_on(pool, xstreams.into_iter().collect())
        }
    }

    /// Gives new rows their first numbers.
    pub fn number(&self, rows: &mut [Row]) {
        let first = time_us(self.service.env.clock().now(), self.service.time.ahead.get()) + CLOCK_MARGIN_US;
        for row in rows {
            (first..).zip(&mut row.replicas).for_each(|(number, replica)| replica.number = number);
            row.revision = first + row.replicas.len() as u64;
        }
    }

    /// The rows of the vpools that have none yet, without numbers. The first replica of each is the one that makes it.
    fn place(&self, view: View) -> Result<Option<Vec<Row>>, Refusal> {
        let replica = |(engine, core)| Replica {
            engine,
            core,
            state: State::Former,
            number: 0,
            life: Uuid::nil(),
            is_retiring: false,
        };
        let row = |places: Vec<(u32, u32)>| Row {
            revision: 0,
            replicas: places.into_iter().map(replica).collect(),
        };
        Ok(self.steering.sets.policy()?.place(view).map(|all| all.into_iter().map(row).collect()))
    }

    /// Makes the last vpools of a map, where these rows say.
    async fn make_vpools(&self, map: &PoolMap, rows: &[Row], rd_fac: u8, make: Order) -> Result<(), Refusal> {
        let make_one = async |(ordinal, row): (usize, &Row)| {
            let host = self
                .steering
                .hosts
                .host_of(VpoolName { pool: map.pool(), ordinal: ordinal as u32 }, &row.replicas[0]);
            let opening =
                self.steering.hosts.opening(map.targets()[ordinal].id, row, &row.replicas[0], rd_fac);
            let has_all = opening.sessions.len() + 1 == row.replicas.len();
            let opening = Opening { make: Some(Box::new(make.clone())), ..opening };
            let failed = || Refusal::new(Status::TRY_AGAIN, "an engine has failed while a vpool was made");
            let made = if has_all {
                self.service.reach.ask_host(host, HostOrder::Open(opening)).await
            } else {
                Err(failed())
            };
            let closed = self.service.reach.ask_host(host, HostOrder::Close { in_order: made.is_ok() }).await;
            made.map_err(|refusal| if refusal.status == ENDED { failed() } else { refusal })?;
            matches!(closed?, Answer::Closed { is_clean: true }).then_some(()).ok_or_else(failed)
        };
        let numbered: Vec<_> = (map.targets().len() - rows.len()..).zip(rows).collect();
        for some in numbered.chunks(ENGINES_AT_ONCE) {
            join_all(some.iter().copied().map(&make_one))
                .await
                .into_iter()
                .collect::<Result<(), Refusal>>()?;
        }
        Ok(())
    }

    /// Gives new vpools a moment to open. Calls would wait for them anyway.
    async fn until_served(&self, pool: &PoolState<E>) {
        self.steering.planner.steer_soon();
        let (clock, ids) = (self.service.env.clock(), pool.targets().ids);
        let deadline = clock.now() + SERVED_MAX;
        let is_opening = |id: &TargetId| matches!(pool.routes.of(*id), Route::Changing | Route::Starting);
        while ids.iter().any(is_opening) && clock.now() < deadline {
            clock.sleep_until(clock.now() + SERVED_INTERVAL).await;
        }
    }

    /// Adds vpools for the targets of further engines. The planner then moves old vpools there.
    pub async fn grow_table(
        &self,
        pool: &Rc<PoolState<E>>,
        targets: &[NewTarget],
        make: Order,
    ) -> Result<(), Refusal> {
        self.steering.strays.remove_strays(pool).await?;
        let record = pool.tables.borrow().redundancy.expect("the pool has a table");
        self.add_vpools(pool, &vpools_of(targets, record.vpools_per_target), make).await
    }

    /// The pool as it would be with further vpools, and the rows of these without numbers. No rows: they do not fit.
    pub(super) fn place_further(
        &self,
        pool: &PoolState<E>,
        new: &[NewTarget],
    ) -> Result<(View, Option<Vec<Row>>), Refusal> {
        let record = pool.tables.borrow().redundancy.unwrap_or(super::upgrade::FIRST_TABLE);
        let (map, totals) = (extended(pool, new)?, self.steering.views.totals());
        let View { rows, hints, rd_fac, replica_bytes, .. } = self.steering.views.view(pool, &totals)?;
        let view = View {
            hints,
            replica_bytes,
            ..self.steering.views.view_of(&map, TableRecord { rd_fac, ..record }, rows, &totals)?
        };
        Ok((view.clone(), self.place(view)?))
    }

    /// Makes further vpools, and gives them their rows. The caller has marked the pool as growing, and removed its strays.
    pub(super) async fn add_vpools(
        &self,
        pool: &Rc<PoolState<E>>,
        new: &[NewTarget],
        make: Order,
    ) -> Result<(), Refusal> {
        let (map, (View { rd_fac, replica_bytes, .. }, rows)) =
            (extended(pool, new)?, self.place_further(pool, new)?);
        let Some(mut rows) = rows else {
            let text = format!(
                "{} more vpools of {} with rd_fac:{rd_fac} do not fit on the engines that run; see dmg storage query usage",
                new.len(),
                show_size(replica_bytes)
            );
            return Err(Refusal::new(Status::NO_SPACE, text));
        };
        let (storages, first) = (self.register.engines()?, pool.tables.borrow().rows.len() as u32);
        self.number(&mut rows);
        self.steering.strays.note_strays(pool, &mut rows).await?;
        self.register.note_targets(&map).await?;
        self.make_vpools(&map, &rows, rd_fac, make).await?;
        if replica_counts(&rows)
            .keys()
            .any(|rank| self.register.engines().is_ok_and(|now| now.get(rank) != storages.get(rank)))
        {
            return Err(Refusal::new(Status::TRY_AGAIN, "the storage of an engine was given up meanwhile"));
        }
        let bytes = pool.tables.borrow().record.bytes + replica_bytes * new.len() as u64;
        self.steering.strays.take_strays_in(pool, &mut rows);
        assert_eq!(
            pool.tables.borrow().rows.len() as u32,
            first,
            "new vpools get the rows of the ordinals that they were made with"
        );
        pool.apply(
            &Command::Grow { map: extended(pool, new)?, bytes, rows },
            &self.service.leadership.config.limits,
        )?;
        // Their first terms have lost nothing. Else a user who asks for a level would interrupt the epochs of all others.
        for ordinal in (first..).take(new.len()) {
            self.steering.tracker.note_clean_close(VpoolName { pool: pool.uuid, ordinal });
        }
        self.until_served(pool).await;
        if let Err(refusal) = self.steering.terms.tell_map_to_primaries(pool).await {
            tracing::info!(pool = %pool.uuid, error = refusal.message, "not every vpool knows yet that its pool has grown");
        }
        pool.rdb.settled().await
    }
}
