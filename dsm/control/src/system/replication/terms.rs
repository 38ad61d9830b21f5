//! The orders that carry out a row: a term is opened, mirrored and closed, and replicas are removed.
//!
//! Each task makes one attempt. The planner starts it again for as long as the row calls for it, under any leader.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::{
    hosting::{ENDED, HostOrder, Mirroring, SessionTo, VpoolName},
    target::{Answer, Order},
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::{
        floor::Floor,
        table::{Event, Replica, Row, State},
    },
};
use daos_xstream::{Bug, Class, Clock, Env, Spawn, race, rpc::Status};

use super::{
    floors::Floors,
    hosts::Hosts,
    inspection::Inspector,
    sets::{ReplicaSets, row_of},
    tracker::Tracker,
};
use crate::{
    pool_service::{Host, PoolService, Targets, state::PoolState},
    system::membership::{Properties, Roster},
};

/// How soon a task is tried again; and the same after an error that is not of the moment.
const AGAIN: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Work on one vpool, with the number of its term or removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    Open(u64),
    Mirror(u64),
    Close(u64),
    Remove(u64),
    /// Comes before that, and goes to the primary.
    Salvage(u64),
    /// With the rank of the replica's engine.
    Inspect(u32),
}

/// What a primary has heard of its secondaries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Told {
    pub revision: u64,
    rd_fac: u8,
    is_paused: bool,
    /// Secondaries whose addresses it has got. A new leader learns them one by one.
    addressed: usize,
    /// A digest of the incarnations whose replicas it consults.
    consulted: u128,
    may_have_fork: bool,
    resync_rate: Option<u64>,
}

/// The order that tells a primary what is new in the map since a version.
pub(super) fn map_order<E: Env>(pool: &PoolState<E>, since: u32) -> Order {
    let map = &pool.tables.borrow().map;
    Order::MapVersion {
        pool: pool.uuid,
        version: map.version(),
        first: 0,
        map: Some(map.changes_since(since)),
        lost: Vec::new(),
    }
}

/// Gives primaries and replicas their orders, and takes their reports.
pub struct Terms<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    pub(super) roster: Rc<Roster<E>>,
    pub(super) properties: Rc<Properties<E>>,
    pub(super) hosts: Rc<Hosts<E>>,
    pub(super) tracker: Rc<Tracker<E>>,
    pub(super) floors: Rc<Floors<E>>,
    pub(super) inspector: Rc<Inspector<E>>,
    pub(super) sets: Rc<ReplicaSets<E>>,
}

impl<E: Env> Terms<E> {
    /// Has a primary close in order, if it serves.
    pub(super) fn begin_hand_over(&self, pool: &PoolState<E>, ordinal: u32, heir: Option<u32>) {
        let vpool = VpoolName { pool: pool.uuid, ordinal };
        let (row, mut progress) = (row_of(pool, vpool), self.tracker.progress(vpool));
        if row.serving().is_some_and(|primary| primary.number == progress.served_term) {
            progress.closing = Some((progress.served_term, heir));
        }
    }

    /// Starts the tasks that a row calls for, unless they are under way.
    pub(super) fn begin_tasks(self: &Rc<Self>, pool: &Rc<PoolState<E>>, ordinal: u32, is_paused: bool) {
        let vpool = VpoolName { pool: pool.uuid, ordinal };
        let (tables, mut progress) = (pool.tables.borrow(), self.tracker.progress(vpool));
        let (row, mut due) = (&tables.rows[ordinal as usize], Vec::new());
        let floor = pool.floor(ordinal);
        let told = self.to_tell(row, &floor, pool.rd_fac(), is_paused);
        if let Some(primary) =
            row.primary().filter(|primary| self.roster.life_of(primary.engine) == Some(primary.life))
        {
            let term = primary.number;
            let tasks = [
                (progress.served_term != term).then_some(Task::Open(term)),
                (primary.state == State::Serving && progress.told != Some(told))
                    .then_some(Task::Mirror(term)),
                progress.closing.is_some_and(|(closing, _)| closing == term).then_some(Task::Close(term)),
            ];
            due.extend(tasks.into_iter().flatten().map(|task| (task, *primary)));
        }
        due.extend(
            self.inspector
                .to_inspect(&progress, row, &floor)
                .into_iter()
                .map(|replica| (Task::Inspect(replica.engine), replica)),
        );
        let is_removable = |replica: &&Replica| {
            let is_let_go =
                row.primary().is_none() || progress.told.is_some_and(|told| told.revision >= replica.number);
            replica.state == State::Leaving
                && is_let_go
                && self.roster.life_of(replica.engine).is_some()
                && !self.inspector.held(&progress, row, &floor).contains(&replica.engine)
        };
        for replica in row.replicas.iter().filter(is_removable) {
            if progress.salvaged.contains(&replica.number) || row.is_lost() || !self.floors.keeps_floors() {
                due.push((Task::Remove(replica.number), *replica));
            } else {
                due.extend(row.serving().map(|primary| (Task::Salvage(replica.number), *primary)));
            }
        }
        for (task, replica) in due.into_iter().filter(|(task, _)| progress.tasks.insert(*task)) {
            let (terms, pool, host) = (self.clone(), pool.clone(), self.hosts.host_of(vpool, &replica));
            self.service.env.scheduler().spawn(Class::Service, "vpool", async move {
                let _ = race(terms.service.leadership.over(), terms.run(&pool, host, task, is_paused)).await;
            });
        }
    }

    async fn run(&self, pool: &Rc<PoolState<E>>, host: Host, task: Task, is_paused: bool) {
        let done = match task {
            Task::Open(_) => self.open_term(pool, host).await,
            Task::Mirror(_) => self.tell_secondaries(pool, host, is_paused).await,
            Task::Close(_) => self.close_term(pool, host, true, false).await,
            Task::Remove(_) => self.remove_replica(pool, host).await,
            Task::Salvage(removal) => self.salvage(pool, host, removal).await,
            Task::Inspect(_) => self.inspector.inspect(pool, host).await,
        };
        if let Err(refusal) = done {
            tracing::debug!(vpool = %host.vpool, ?task, error = refusal.message, "work on a vpool has to be repeated");
            let pause = if refusal.status.retry_helps() { AGAIN.0 } else { AGAIN.1 };
            self.service.env.clock().sleep_until(self.service.env.clock().now() + pause).await;
        }
        self.tracker.progress(host.vpool).tasks.remove(&task);
        if !self.service.pools.served().contains_key(&pool.uuid) {
            self.tracker.forget(pool.uuid);
            self.floors.forget(pool.uuid);
        }
        self.sets.wake.notify_one();
    }

    fn to_tell(&self, row: &Row, floor: &Floor, rd_fac: u8, is_paused: bool) -> Told {
        let is_addressed = |replica: &&Replica| {
            replica.state.is_mirrored() && self.roster.life_of(replica.engine) == Some(replica.life)
        };
        let counts = !self.service.env.planted(Bug::UnaddressedResync);
        let addressed = row.replicas.iter().filter(is_addressed).filter(|_| counts).count();
        let consulted = self.hosts.to_consult(row).iter().fold(0, |all, to| all ^ to.life.as_u128());
        Told {
            revision: row.revision,
            rd_fac,
            is_paused,
            addressed,
            consulted,
            may_have_fork: floor.may_have_fork(),
            resync_rate: self.properties.resync_rate(),
        }
    }

    /// Brings a primary to serve, or ends its term if it cannot. A new leader does the same with each primary that it finds.
    async fn open_term(&self, pool: &Rc<PoolState<E>>, host: Host) -> Result<(), Refusal> {
        match self.bring_to_serve(pool, host).await {
            Err(refusal) if refusal.status == ENDED => self.close_term(pool, host, false, false).await,
            Err(refusal) if !refusal.status.retry_helps() && refusal.status != Status::NOT_LEADER => {
                let (vpool, engine) = (host.vpool, host.xstream.rank);
                tracing::error!(%vpool, engine, error = refusal.message, "a replica cannot serve; another one is tried");
                self.tracker.note_setback(vpool, engine);
                self.close_term(pool, host, false, true).await
            }
            done => done,
        }
    }

    async fn bring_to_serve(&self, pool: &Rc<PoolState<E>>, host: Host) -> Result<(), Refusal> {
        let (Host { vpool, term, .. }, row) = (host, row_of(pool, host.vpool));
        let primary = row.primary().filter(|primary| primary.number == term).ok_or(ENDED)?;
        let id = pool.tables.borrow().map.targets()[vpool.ordinal as usize].id;
        let mut opening = self.hosts.opening(id, &row, primary, pool.rd_fac());
        opening
            .sessions
            .iter_mut()
            .for_each(|to| to.is_behind = !self.tracker.progress(vpool).alike.contains(&to.life));
        let mut lives: Vec<_> =
            opening.sessions.iter().map(|session| (session.engine, session.life)).collect();
        // A repeated order gets the first answer, which says nothing of an incarnation that has begun since.
        lives.retain(|(engine, life)| {
            self.tracker.progress(vpool).present.contains(life)
                || row.on(*engine).is_some_and(|replica| replica.life == *life)
        });
        pool.rdb.settled().await?;
        self.hosts.adopt(&self.service.reach, pool, vpool.ordinal, primary).await?;
        // The term belongs to one incarnation, and the order goes to whichever has joined by now.
        if self.roster.life_of(primary.engine) != Some(primary.life) {
            return Err(Status::TRY_AGAIN.into());
        }
        let (Answer::Resumed(engines), mark) = self.floors.ask_marked(host, HostOrder::Open(opening)).await?
        else {
            return Err(Status::INTERNAL.into());
        };
        let there = self.service.reach.at(host, id);
        self.catch_up(pool, &there, host).await?;
        // An earlier attempt may have resumed them, with an incarnation that has ended since. They are dropped as such.
        let life = |engine: u32| {
            lives.iter().find(|(other, _)| *other == engine).map(|(_, life)| *life).unwrap_or_default()
        };
        let resumed = engines.into_iter().map(|engine| (engine, life(engine))).collect();
        self.tracker.progress(vpool).opened_at = mark;
        self.sets.change_rows(pool, vec![(vpool.ordinal, Event::Opened { term, resumed })])?;
        row_of(pool, vpool).serving().filter(|primary| primary.number == term).ok_or(ENDED)?;
        let map = map_order(pool, 0);
        pool.rdb.settled().await?;
        there.tell(map).await?;
        self.service.reach.ask_host(host, HostOrder::Serve).await?;
        let mut progress = self.tracker.progress(vpool);
        progress.served_term = progress.served_term.max(term);
        drop(progress);
        self.sets.set_route(pool, vpool.ordinal, false);
        self.service.containers.take_up_what_waits();
        Ok(())
    }

    /// Tells a primary what its vpool has missed while it had none.
    async fn catch_up(&self, pool: &Rc<PoolState<E>>, there: &Targets<E>, host: Host) -> Result<(), Refusal> {
        let missed = pool.tables.borrow_mut().missed_discards()?;
        self.service.handles.discard_missed(pool, there, &missed).await?;
        let is_clean = self.tracker.progress(host.vpool).clean_term == host.term
            && !self.service.env.planted(Bug::InterruptingMove);
        self.service.take_up(pool, there, is_clean).await?;
        self.service.tell_size(pool, there).await
    }

    async fn tell_secondaries(
        &self,
        pool: &PoolState<E>,
        host: Host,
        is_paused: bool,
    ) -> Result<(), Refusal> {
        let (row, rd_fac) = (row_of(pool, host.vpool), pool.rd_fac());
        if row.serving().is_none_or(|primary| primary.number != host.term) {
            return Ok(());
        }
        let mirrored = row.replicas.iter().filter(|replica| replica.state.is_mirrored());
        let mut sessions: Vec<SessionTo> = mirrored.map(|replica| self.hosts.session_to(replica)).collect();
        sessions.retain(|session| {
            !session.addresses.is_empty() || !self.service.env.planted(Bug::UnrecordedDrop)
        });
        let (told, consulted) = (
            self.to_tell(&row, &pool.floor(host.vpool.ordinal), rd_fac, is_paused),
            self.hosts.to_consult(&row),
        );
        let dropped = std::mem::take(&mut self.tracker.progress(host.vpool).untold_drops);
        pool.rdb.settled().await?;
        let mirroring = Mirroring { revision: row.revision, rd_fac, sessions, is_paused };
        let order = match consulted.is_empty() || !self.floors.keeps_floors() {
            _ if told.may_have_fork => HostOrder::MirrorBesideFork(mirroring, consulted),
            true => HostOrder::Mirror(mirroring),
            false => HostOrder::MirrorAndConsult(mirroring, consulted),
        };
        let is_complete = row
            .replicas
            .iter()
            .all(|replica| matches!(replica.state, State::Serving | State::InSync | State::Leaving));
        let policy = daos_dsm::rpc::hosting::ResyncPolicy {
            revision: row.revision,
            rate: told.resync_rate,
            is_complete,
        };
        let order = HostOrder::WithPolicy(Box::new(order), policy);
        let (_, mark) = match self.floors.ask_marked(host, order).await {
            Err(refusal) if refusal.status == ENDED => {
                return self.close_term(pool, host, false, false).await;
            }
            answer => answer?,
        };
        self.floors.raise_floors(pool, &[(host.vpool.ordinal, mark)], false)?;
        self.floors.note_drops(pool, host.vpool.ordinal, &dropped, mark)?;
        if row_of(pool, host.vpool).serving().is_some_and(|primary| primary.number == host.term) {
            self.tracker.progress(host.vpool).told = Some(told);
        }
        Ok(())
    }

    pub(super) async fn close_term(
        &self,
        pool: &PoolState<E>,
        host: Host,
        in_order: bool,
        is_damaged: bool,
    ) -> Result<(), Refusal> {
        // A close in order goes on, whoever else has noticed it.
        let in_order =
            in_order || self.tracker.progress(host.vpool).closing.is_some_and(|(term, _)| term == host.term);
        let (answer, mark) = self.floors.ask_marked(host, HostOrder::Close { in_order }).await?;
        self.floors.raise_floors(
            pool,
            &[(host.vpool.ordinal, mark)],
            matches!(answer, Answer::Closed { is_clean: true }),
        )?;
        if row_of(pool, host.vpool).primary().is_some_and(|primary| primary.number == host.term) {
            self.tracker.progress(host.vpool).has_closed_cleanly =
                in_order && matches!(answer, Answer::Closed { is_clean: true });
        }
        self.sets.change_rows(pool, vec![(host.vpool.ordinal, Event::Ended { term: host.term, is_damaged })])
    }

    async fn salvage(&self, pool: &PoolState<E>, primary: Host, removal: u64) -> Result<(), Refusal> {
        let (clock, mut pause) = (self.service.env.clock(), AGAIN.0);
        let leaving = || {
            let row = row_of(pool, primary.vpool);
            self.hosts.if_running(row.replicas.iter().find(|replica| replica.number == removal)?)
        };
        while let Some(replica) = leaving() {
            if matches!(
                self.service.reach.ask_host(primary, HostOrder::Salvage(replica)).await?,
                Answer::Done
            ) {
                self.tracker.progress(primary.vpool).salvaged.insert(removal);
                break;
            }
            clock.sleep_until(clock.now() + pause).await;
            pause = AGAIN.1.min(pause * 2);
        }
        Ok(())
    }

    async fn remove_replica(&self, pool: &PoolState<E>, host: Host) -> Result<(), Refusal> {
        pool.rdb.settled().await?;
        // The order is for the engine's present incarnation, which refuses it if the replica comes back meanwhile.
        let is_leaving = |replica: &Replica| (replica.state, replica.number) == (State::Leaving, host.term);
        if row_of(pool, host.vpool).replicas.iter().any(is_leaving) {
            let removed = self.service.reach.ask_host(host, HostOrder::Remove).await;
            // A disk that has failed takes no new replica until this one is gone, so nothing else would show it.
            if removed.as_ref().is_err_and(|refusal| refusal.status == Status::MEDIA_FAILED) {
                self.tracker.note_setback(host.vpool, host.xstream.rank);
            }
            removed?;
        }
        self.tracker.progress(host.vpool).salvaged.remove(&host.term);
        self.sets.change_rows(pool, vec![(host.vpool.ordinal, Event::Removed(host.term))])
    }

    /// Tells all primaries of a pool its map.
    pub async fn tell_map_to_primaries(&self, pool: &PoolState<E>) -> Result<(), Refusal> {
        let order = map_order(pool, 0);
        pool.rdb.settled().await?;
        pool.targets().tell_those_there(order).await.map(drop)
    }
}
