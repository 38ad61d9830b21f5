//! Blocks: the clients that an administrator keeps out.
//!
//! | State | Connects and opens | At targets | Left when |
//! |---|---|---|---|
//! | `Recalling` | refused | served, so that mounts store what they have gathered | none of its handles has a credit |
//! | `Enforced` | refused | refused | its time is over, and all its handles are closed |
//!
//! # Invariants
//!
//! * A block outlives its handles. So the end of its time cancels no close, and a new leader goes on with them.
//! * Locks and leases end with the close of a handle, and never with the block alone.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::{
    clients::{BLOCKS_MAX, Block, ClientName, Selector, blocked, version_of},
    control::page,
    target::{Advice, Order},
};
use daos_dsm_base::{
    handle_canaries::{FORGOTTEN_BLOCK, UNTOLD_BLOCK},
    refusal::Refusal,
};
use daos_dsm_rdb::{Batch, Rdb, Table};
use daos_xstream::{Clock, Env, Time, race, rpc::Status, sync::Notify};
use uuid::Uuid;

use super::{
    Reach, leadership::Leadership, limits::one_more, pools::Pools, state::Tables,
    system_records::SystemRecords,
};
use crate::records;

/// What the keys of blocks begin with. The selector follows.
const PREFIX: &[u8] = b"block ";
/// How often the handles of a block are looked at while it waits for them.
pub const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// The time of day may be set meanwhile, so no sleep is longer.
const SLEEP_MAX: Duration = Duration::from_secs(5);
/// A page of blocks fits into a message of every fabric.
const PAGE_BYTES: usize = 3000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Recalling,
    Enforced,
}

fn key(selector: &Selector) -> Vec<u8> {
    [PREFIX, &records::encode(selector)].concat()
}

/// The blocks of a system.
pub struct Blocks<E: Env> {
    env: E,
    leadership: Rc<Leadership<E>>,
    pools: Rc<Pools<E>>,
    records: SystemRecords<E>,
    all: RefCell<BTreeMap<Selector, (Block, State)>>,
    /// That of the enforced ones.
    version: Cell<Option<u64>>,
    changed: Notify,
}

impl<E: Env> Blocks<E> {
    pub fn new(env: &E, leadership: &Rc<Leadership<E>>, pools: &Rc<Pools<E>>) -> Rc<Self> {
        let (records, (all, version, changed)) = (SystemRecords::new(leadership, pools), Default::default());
        let (env, leadership, pools) = (env.clone(), leadership.clone(), pools.clone());
        Rc::new(Self { env, leadership, pools, records, all, version, changed })
    }

    /// For a new leader, when it has loaded its pools.
    pub fn load(&self) -> Result<(), Refusal> {
        self.records.in_all(|rdb| {
            for key in rdb.keys(Table::Main, PREFIX)? {
                let Some(bytes) = rdb.get(Table::Main, &key)? else { continue };
                let block: Block = records::decode(&bytes)?;
                // The system's own record comes first, and is newer than that of a pool.
                self.all.borrow_mut().entry(block.selector.clone()).or_insert((block, State::Recalling));
            }
            Ok(())
        })?;
        if self.env.has_defect(FORGOTTEN_BLOCK) {
            self.all.take();
        }
        self.enforce();
        Ok(())
    }

    /// Stores a block, in place of one of the same clients. The caller has the sweep close their handles, and [settles](Self::settled) it.
    pub fn add(&self, block: Block) -> Result<(), Refusal> {
        if block.selector == Selector::default() {
            return Err(Refusal::new(Status::INVALID, "name a client, a job, a user or a node"));
        }
        let before = self.all.borrow().get(&block.selector).map(|(_, state)| *state);
        if before.is_none() {
            one_more(self.all.borrow().len(), BLOCKS_MAX, "blocks", "end one with dmg client unblock")?;
        }
        self.records.add(|rdb| {
            let mut batch = Batch::default();
            batch.put(Table::Main, key(&block.selector), records::encode(&block));
            match rdb.submit(batch) {
                // A full pool of a lone engine must not stop it. The block then holds until that engine ends.
                Err(refusal) if refusal.status == Status::NO_SPACE && self.leadership.session.is_none() => {
                    Ok(())
                }
                stored => stored,
            }
        })?;
        self.all.borrow_mut().insert(block.selector.clone(), (block, before.unwrap_or(State::Recalling)));
        self.enforce();
        self.changed.notify_one();
        Ok(())
    }

    /// Ends a block. False: some of its handles are still open, so it ends with the last of them.
    pub fn end(&self, selector: &Selector) -> Result<bool, Refusal> {
        let Some((block, _)) = self.all.borrow().get(selector).cloned() else { return Ok(true) };
        if self.connections(selector) > 0 {
            return if block.until_ms == 0 {
                Ok(false)
            } else {
                self.add(Block { until_ms: 0, ..block }).map(|()| false)
            };
        }
        self.records.in_all(|rdb: &Rdb<E>| {
            let mut batch = Batch::default();
            batch.remove(Table::Main, key(selector));
            if rdb.get(Table::Main, &key(selector))?.is_some() { rdb.submit(batch) } else { Ok(()) }
        })?;
        self.all.borrow_mut().remove(selector);
        self.enforce();
        self.changed.notify_one();
        Ok(true)
    }

    /// Returns when all changes of blocks are stored for good.
    pub async fn settled(&self) -> Result<(), Refusal> {
        self.records.settled().await
    }

    pub fn list(&self) -> Vec<Block> {
        self.all.borrow().values().map(|(block, _)| block.clone()).collect()
    }

    /// Whether the mounts of a block are still storing their changes.
    pub fn is_recalling(&self, selector: &Selector) -> bool {
        self.all.borrow().get(selector).is_some_and(|(_, state)| *state == State::Recalling)
    }

    /// The block of a handle's client. An immediate one comes first.
    pub fn of_handle(&self, tables: &Tables, handle: Uuid) -> Option<Block> {
        if self.all.borrow().is_empty() { None } else { self.of(&tables.client_of(handle)?) }
    }

    fn of(&self, client: &ClientName) -> Option<Block> {
        let all = self.all.borrow();
        let blocks = all.values().map(|(block, _)| block).filter(|block| block.selector.selects(client));
        blocks.max_by_key(|block| block.is_immediate).cloned()
    }

    /// Refuses a client that is blocked.
    pub fn check(&self, client: &ClientName) -> Result<(), Refusal> {
        self.of(client)
            .map_or(Ok(()), |block| Err(Refusal::new(Status::NOT_PERMITTED, blocked(&block.selector))))
    }

    /// Refuses a user who is blocked as a whole.
    pub fn check_user(&self, uid: u32) -> Result<(), Refusal> {
        let selector = Selector { uid: Some(uid), ..Selector::default() };
        let is_blocked = self.all.borrow().contains_key(&selector);
        if is_blocked { Err(Refusal::new(Status::NOT_PERMITTED, blocked(&selector))) } else { Ok(()) }
    }

    /// How many pool handles some clients have.
    pub fn connections(&self, selector: &Selector) -> u64 {
        let of_pool = |tables: &Tables| {
            tables.handles.iter().filter(|(handle, record)| record.is_selected(**handle, selector)).count()
        };
        self.pools.served().values().map(|pool| of_pool(&pool.tables.borrow()) as u64).sum()
    }

    fn has_credits(&self, selector: &Selector) -> bool {
        self.pools.served().values().any(|pool| {
            let tables = pool.tables.borrow();
            let mut holders =
                tables.container_of.keys().filter(|handle| tables.credits.bytes_of(**handle) > 0);
            holders.any(|handle| tables.client_of(*handle).is_some_and(|client| selector.selects(&client)))
        })
    }

    /// Takes each block to its next state that is ready for it.
    fn enforce(&self) {
        for (block, state) in self.all.borrow_mut().values_mut() {
            if *state == State::Recalling && (block.is_immediate || !self.has_credits(&block.selector)) {
                *state = State::Enforced;
            }
        }
        self.version.set(version_of(&self.enforced()));
    }

    fn enforced(&self) -> Vec<Selector> {
        let all = self.all.borrow();
        let is_told = |state: State| state == State::Enforced && !self.env.has_defect(UNTOLD_BLOCK);
        all.iter().filter(|(_, (_, state))| is_told(*state)).map(|(selector, _)| selector.clone()).collect()
    }

    /// What grants tell engines of the enforced blocks.
    pub fn version(&self) -> Option<u64> {
        self.version.get()
    }

    /// Answers [`Question::Blocks`](daos_dsm::rpc::target::Question::Blocks).
    pub async fn advise(&self, skip: u32) -> Result<Advice, Refusal> {
        let ((selectors, more), version) =
            (page(self.enforced().into_iter().skip(skip as usize), PAGE_BYTES), self.version());
        self.leadership.leads_still().await.map(|()| Advice::Blocks { version, selectors, more })
    }

    /// Takes blocks through their states, for ever. The targets of a lone engine get no grants, and are told from here.
    pub async fn watch(&self, reach: &Reach<E>) {
        let (clock, mut told) = (self.env.clock(), None);
        loop {
            self.enforce();
            let (now_ms, mut pause) = (clock.wall().0 / 1_000_000, None);
            for Block { selector, until_ms, .. } in self.list() {
                let left = match until_ms.saturating_sub(now_ms) {
                    0 if self.end(&selector) == Ok(true) => continue,
                    0 => LOOK_INTERVAL,
                    _ if self.is_recalling(&selector) => LOOK_INTERVAL,
                    left_ms => Duration::from_millis(left_ms),
                };
                pause = Some(left.min(pause.unwrap_or(SLEEP_MAX)));
            }
            let version = self.version();
            if !reach.is_wide() && told != version {
                match reach.own().tell(Order::Blocks(self.enforced())).await {
                    Ok(()) => told = version,
                    Err(_) => pause = Some(LOOK_INTERVAL),
                }
            }
            let next = pause.map_or(Time::NEVER, |pause| clock.now() + pause);
            let _ = race(self.changed.notified(), clock.sleep_until(next)).await;
        }
    }
}
