//! What a target finds out about its containers, in the background: how much of each is history, and which clients have gone.
//!
//! # Invariants
//!
//! * A container that nobody has changed is not looked at again.
//! * A small container is counted after every change. A large one is counted again when an eighth of it has changed, or after a day. So
//!   the cost follows the changes, and not the size.
//! * Counting large containers takes at most a twentieth of a target's time, unless a client asks for a [`recount`].
//!   Their results are stored, so a restart counts none of them.
//! * The numbers of calls are kept as long as the services know their handle, and no longer.

use std::{
    cell::{Cell, RefCell},
    cmp::Reverse,
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::target::Held;
use daos_dsm_base::{refusal::Refusal, reserved::is_reserved};
use daos_types::Epoch;
use daos_vos::{Container, Error, Pool, ScrubRate};
use daos_xstream::{Bug, Clock, Env, Time, WallTime};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::rounds::unless_gone;
use crate::{
    Uses, handles::handle_table::HandleTable, shared::Shared, visit::Visit, vpool_table::VpoolTable,
};

mod closed;
mod recount;

/// From the end of one round over all pools to the next. Half of it after a question about a container's space, such as of `df`.
const PERIOD: Duration = Duration::from_secs(10);
/// How fast containers are looked at: some ten thousand records a second.
const RATE: ScrubRate = ScrubRate { bytes_per_second: 64 << 20 };
/// A container with more records on this target is large.
const SMALL_RECORDS_MAX: u64 = 10_000;
/// A large container is counted again when this part of its records, or of its bytes, has come or gone.
const CHANGED_PART: u64 = 8;
/// After this time any change is enough.
const AGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The rest after counting a large container, as a multiple of the time that it took.
const REST_FACTOR: u32 = 19;
/// The bookmark with the accounts of a pool's large containers.
const BOOKMARK: &str = "census";
/// Accounts that are stored, those of the largest containers: some 20 KiB.
const STORED_MAX: usize = 256;

/// What a container tells without a walk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Totals {
    newest: u64,
    records: u64,
    data_bytes: u64,
}

impl Totals {
    fn of<E: Env>(store: &Container<E>) -> Result<Self, Error> {
        let usage = store.usage()?;
        Ok(Self { newest: store.newest()?.0, records: usage.records, data_bytes: usage.data_bytes })
    }

    fn is_large(&self) -> bool {
        self.records > SMALL_RECORDS_MAX
    }
}

/// What was found out of one container.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Account {
    /// At the last look.
    seen: Totals,
    /// As counted, less what has gone since.
    history_bytes: u64,
    /// Wall-clock time of the count, in nanoseconds.
    counted_at: u64,
    /// Records and bytes that have come or gone since. `None`: nothing has changed.
    changed: Option<(u64, u64)>,
}

impl Account {
    /// Takes note of the present totals.
    fn follow(&mut self, now: Totals) {
        let before = std::mem::replace(&mut self.seen, now);
        if before == now {
            return;
        }
        let (records, bytes) = self.changed.get_or_insert_default();
        *records = records.saturating_add(now.records.abs_diff(before.records));
        *bytes = bytes.saturating_add(now.data_bytes.abs_diff(before.data_bytes));
        // What aggregation gives back was history.
        self.history_bytes =
            self.history_bytes.saturating_sub(before.data_bytes.saturating_sub(now.data_bytes));
    }

    /// Whether the container is to be counted again.
    fn is_stale(&self, now: WallTime) -> bool {
        self.changed.is_some_and(|(records, bytes)| {
            !self.seen.is_large()
                || records > self.seen.records / CHANGED_PART
                || bytes > self.seen.data_bytes / CHANGED_PART
                || Duration::from_nanos(now.0.abs_diff(self.counted_at)) >= AGE_MAX
        })
    }
}

/// The accounts of a pool.
#[derive(Default)]
pub(crate) struct Accounts {
    by_container: BTreeMap<Uuid, Account>,
    /// The totals of each container when its closed handles were last looked for.
    swept: BTreeMap<Uuid, Totals>,
    /// The stored ones have been read.
    is_loaded: bool,
    /// The stored ones lack a count, or have a container that is gone or has become small.
    is_dirty: bool,
}

impl Accounts {
    /// Takes note of bytes that aggregation has given back. New data may replace them before the next look.
    pub fn give_back(&mut self, container: Uuid, bytes: u64) {
        if let Some(account) = self.by_container.get_mut(&container) {
            account
                .follow(Totals { data_bytes: account.seen.data_bytes.saturating_sub(bytes), ..account.seen });
        }
    }
}

/// Bytes of data that only reads of the past see, in all containers, as last counted.
pub(crate) fn history_bytes(accounts: &Accounts) -> u64 {
    accounts.by_container.values().map(|account| account.history_bytes).sum()
}

/// The counting of one target.
pub(crate) struct Counting<E: Env> {
    env: E,
    shared: Rc<Shared<E>>,
    pools: Rc<VpoolTable<E>>,
    handles: Rc<HandleTable<E>>,
    uses: Rc<dyn Uses<E>>,
    pub visit: Visit,
    /// Counts that have come to their end.
    pub censuses: Cell<u64>,
    /// The space of a container was asked for since the middle of the last pause.
    is_asked: Cell<bool>,
    /// Until then no large container is counted.
    rests_until: Cell<Time>,
    /// The pool of the large container that was counted last.
    last_pool: Cell<Uuid>,
    recounts: recount::Recounts,
}

impl<E: Env> Counting<E> {
    pub fn new(
        env: &E,
        shared: &Rc<Shared<E>>,
        pools: &Rc<VpoolTable<E>>,
        handles: &Rc<HandleTable<E>>,
        uses: &Rc<dyn Uses<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            shared: shared.clone(),
            pools: pools.clone(),
            handles: handles.clone(),
            uses: uses.clone(),
            visit: Visit::default(),
            censuses: Cell::default(),
            is_asked: Cell::default(),
            rests_until: Cell::default(),
            last_pool: Cell::default(),
            recounts: Default::default(),
        })
    }

    /// What the target holds of a container.
    pub fn held(&self, pool: Uuid, container: Uuid) -> Result<Held, Refusal> {
        self.is_asked.set(true);
        let store = match self.pools.vpool(pool)?.container_open(container) {
            // Nothing was ever written here.
            Err(Error::NotFound(_)) => return Ok(Held::default()),
            store => store?,
        };
        let data_bytes = store.usage()?.data_bytes;
        let history_bytes = self.history_of(pool, container).min(data_bytes);
        // Aggregation of the first epoch alone has lost nothing.
        let oldest =
            Some(store.oldest_readable()?).filter(|oldest| *oldest > Epoch(1)).unwrap_or(Epoch::ZERO);
        Ok(Held { data_bytes, history_bytes, oldest })
    }

    /// Bytes of a container's history, as last counted.
    pub fn history_of(&self, pool: Uuid, container: Uuid) -> u64 {
        let pools = self.pools.open.borrow();
        let account =
            pools.get(&pool).and_then(|pool| pool.accounts.borrow().by_container.get(&container).copied());
        account.map_or(0, |account| account.history_bytes)
    }

    /// Looks at all pools for ever.
    pub async fn run(self: Rc<Self>) {
        let clock = self.env.clock();
        let pause = || clock.sleep_until(self.shared.next_round(clock.now(), PERIOD / 2));
        loop {
            pause().await;
            if !self.is_asked.take() {
                pause().await;
            }
            // The pool that has had the last turn of a large container comes last.
            let mut pools = self.pools.uuids();
            pools.sort_by_key(|pool| *pool <= self.last_pool.get());
            for pool in pools {
                let look = async |vpool: &Pool<E>| self.look_at_pool(pool, vpool).await;
                if let Some(Err(refusal)) = self.visit.of(&self.pools, pool, look).await {
                    tracing::debug!(%pool, target = self.env.core().0, error = refusal.message, "history was not counted");
                }
            }
        }
    }

    async fn look_at_pool(&self, pool: Uuid, vpool: &Pool<E>) -> Result<(), Refusal> {
        let accounts = match self.pools.open.borrow().get(&pool) {
            Some(pool) => pool.accounts.clone(),
            None => return Ok(()),
        };
        if !accounts.borrow().is_loaded {
            let by_container = load(vpool).await;
            accounts.replace(Accounts { by_container, is_loaded: true, ..Accounts::default() });
        }
        let mut containers = vpool.paged(|| vpool.containers()).await?;
        {
            let Accounts { by_container, is_dirty, .. } = &mut *accounts.borrow_mut();
            for (_, gone) in by_container.extract_if(.., |uuid, _| containers.binary_search(uuid).is_err()) {
                *is_dirty |= gone.seen.is_large();
            }
        }
        containers.retain(|container| !is_reserved(*container));
        self.forget_closed((pool, vpool), &containers, &accounts).await?;
        // The oldest count first: a container that always changes must not take every turn.
        containers
            .sort_by_key(|uuid| accounts.borrow().by_container.get(uuid).map(|account| account.counted_at));
        for container in containers {
            unless_gone(self.look_at((pool, container), vpool, &accounts).await)?;
        }
        self.uses.look_after(pool).await?;
        Ok(store(vpool, &accounts).await?)
    }

    async fn look_at(
        &self,
        (pool, container): (Uuid, Uuid),
        vpool: &Pool<E>,
        accounts: &RefCell<Accounts>,
    ) -> Result<(), Refusal> {
        let clock = self.env.clock();
        let store = vpool.paged(|| vpool.container_open(container)).await?;
        let totals = vpool.paged(|| Totals::of(&store)).await?;
        let before = accounts.borrow().by_container.get(&container).copied();
        let was_large = before.is_some_and(|account| account.seen.is_large());
        if let Some(mut account) = before {
            account.follow(totals);
            accounts.borrow_mut().by_container.insert(container, account);
            if !account.is_stale(clock.wall()) {
                return Ok(());
            }
        }
        let began = clock.now();
        if totals.is_large() && began < self.rests_until.get() {
            return Ok(());
        }
        let census = store.census(RATE).await;
        if totals.is_large() {
            self.rests_until.set(clock.now() + clock.now().since(began) * REST_FACTOR);
            self.last_pool.set(pool);
        }
        // Changes that came during the walk count towards the next one.
        let (history_bytes, counted_at) = (census?.history_bytes(), clock.wall().0);
        let mut accounts = accounts.borrow_mut();
        accounts
            .by_container
            .insert(container, Account { seen: totals, history_bytes, counted_at, changed: None });
        accounts.is_dirty |= was_large || totals.is_large();
        self.censuses.update(|censuses| censuses + 1);
        Ok(())
    }
}

/// The stored accounts. What cannot be read is counted again.
async fn load<E: Env>(vpool: &Pool<E>) -> BTreeMap<Uuid, Account> {
    let stored = vpool.bookmark(BOOKMARK).await.ok().flatten();
    let stored = stored.filter(|_| !vpool.env().planted(Bug::ForgottenCensus));
    stored.and_then(|bytes| postcard::from_bytes(&bytes).ok()).unwrap_or_default()
}

/// Stores the accounts of large containers, if the stored ones are out of date.
async fn store<E: Env>(vpool: &Pool<E>, accounts: &RefCell<Accounts>) -> Result<(), Error> {
    if !accounts.borrow().is_dirty {
        return Ok(());
    }
    assert!(accounts.borrow().is_loaded, "the stored counts are overwritten before they were read");
    let mut large: Vec<(Uuid, Account)> = accounts.borrow().by_container.clone().into_iter().collect();
    large.retain(|(_, account)| account.seen.is_large());
    large.sort_by_key(|(_, account)| Reverse(account.seen.records));
    let large: BTreeMap<_, _> = large.into_iter().take(STORED_MAX).collect();
    vpool.set_bookmark(BOOKMARK, &postcard::to_vec(&large).expect("plain numbers")).await?;
    accounts.borrow_mut().is_dirty = false;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEEN: Totals = Totals { newest: 1, records: 80_000, data_bytes: 8_000_000 };
    const COUNTED: Account = Account { seen: SEEN, history_bytes: 500_000, counted_at: 0, changed: None };

    fn after(steps: &[Totals]) -> Account {
        let mut account = COUNTED;
        steps.iter().for_each(|totals| account.follow(*totals));
        account
    }

    #[test]
    fn a_large_container_is_stale_after_an_eighth_has_changed_or_a_day_has_passed() {
        let (soon, tomorrow) = (WallTime(1), WallTime(AGE_MAX.as_nanos() as u64));
        assert!(!after(&[SEEN]).is_stale(tomorrow), "nothing has changed");
        let more = Totals { records: 86_000, ..SEEN };
        assert!(!after(&[more]).is_stale(soon) && after(&[more]).is_stale(tomorrow));
        assert!(after(&[more, SEEN]).is_stale(soon), "what has come and gone adds up");
        assert!(after(&[Totals { data_bytes: 10_000_000, ..SEEN }]).is_stale(soon));
    }

    #[test]
    fn what_has_gone_is_history_no_more() {
        assert_eq!(after(&[Totals { data_bytes: 7_800_000, ..SEEN }]).history_bytes, 300_000);
    }
}
