//! Budgets of metadata: no user takes the room that others need to make, open and destroy containers.
//!
//! ```text
//! accounts.rs  the weights of records, and their payers
//! tally.rs     bytes by user
//! ```
//!
//! # Invariants
//!
//! * Only growth is refused. What is stored can be read, replaced and removed, however far its user is above the budget.
//! * Handles count, but a quarter of the budget is always there for them.
//! * The last room of a store is for users who hold little. See [`Room`].
//! * A user's metadata counts as far as it shares a store: in all pools of a system, and in one pool of a lone engine.

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::quotas::{QuotaAmount, QuotaLimit, QuotaSubject},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Room};
use daos_types::show_size;
use daos_xstream::{Defect, Env, rpc::Status};
use uuid::Uuid;

use super::{
    command::Command,
    credits::Recalls,
    leadership::Leadership,
    pools::Pools,
    quotas::Ledger,
    state::{PoolState, Tables},
};
use crate::records::PoolHandleRecord;

mod accounts;
mod tally;

pub use accounts::{Accounts, POOL_ACCOUNT};
pub use tally::Tally;

/// All users count as if they held much, so none has the last room of the store.
pub const NO_METADATA_RESERVE: Defect = Defect::Named("no-metadata-reserve");

/// The budget where none is set: this part of the store, but at least so many bytes, unless that is more than a quarter.
const USUAL: (u64, u64) = (8, 32 << 20);
/// A user with no more than this holds little.
const LITTLE_BYTES: u64 = 256 << 10;
/// What a handle counts, without the groups of its user.
pub const HANDLE_BYTES: u64 = 256;
/// A user whose handles count less than this opens one of her first.
const FIRST_HANDLES_BYTES: u64 = 8 * HANDLE_BYTES;

/// What a pool handle counts, with the groups of its user and the description of its client.
pub fn weight_of_connection(record: &PoolHandleRecord) -> u64 {
    let described = record.client.as_ref().map_or(0, |client| crate::records::encode(client).len() as u64);
    HANDLE_BYTES + described + record.user().groups.map_or(0, |groups| 4 * groups.ids().len() as u64)
}

/// What a user holds in a store, and may.
#[derive(Clone, Copy)]
struct Standing {
    uid: u32,
    record_bytes: u64,
    handle_bytes: u64,
    budget: Option<u64>,
    /// Up to here the user holds little.
    little_bytes: u64,
}

impl Standing {
    fn used(&self) -> u64 {
        self.record_bytes + self.handle_bytes
    }

    /// Refuses more bytes than the budget has left.
    fn check(&self, bytes: u64, remedy: &str) -> Result<(), Refusal> {
        let Some(budget) = self.budget.filter(|budget| self.used() + bytes > *budget) else { return Ok(()) };
        let text = format!(
            "user {uid} holds {} of metadata, and may hold {}; {remedy}, or ask an administrator for more: \
             dmg pool set-quota POOL --user {uid} --metadata SIZE",
            show_size(self.used()),
            show_size(budget),
            uid = self.uid
        );
        Err(Refusal::new(Status::NO_SPACE, text))
    }
}

/// The charge for the batch of the command that is being applied.
#[derive(Clone, Copy)]
pub struct Charge {
    account: Uuid,
    standing: Standing,
    /// It replaces something, or must not fail.
    is_free_to_grow: bool,
    /// The payer of the account before the batch, and after it.
    payers: (u32, u32),
    /// The same of its owner.
    owners: (u32, u32),
}

impl Tables {
    /// The user of a pool handle or container handle.
    pub(super) fn user_of(&self, handle: Uuid) -> Option<u32> {
        let pool_handle = self.open_handle(handle).map_or(handle, |(_, open)| open.pool_handle);
        self.handles.get(&pool_handle).map(|record| record.identity.uid)
    }

    /// The account that a command may change, and its owner.
    fn account_of(&self, command: &Command) -> Option<(Uuid, u32)> {
        let container = match command {
            Command::Create { container, record, .. } => {
                return Some((*container, record.ownership.owner.uid));
            }
            Command::Attributes { container: None, .. } => {
                return Some((POOL_ACCOUNT, self.record.ownership.owner.uid));
            }
            Command::ContainerAcl { asking, .. } => self.container_of.get(asking)?,
            Command::Attributes { container: Some(container), .. }
            | Command::Snapshot { container, .. }
            | Command::Release { container, .. }
            | Command::Properties { container, .. }
            | Command::Owner { container, .. }
            | Command::Copy { container, .. }
            | Command::Identities { container, .. } => container,
            _ => return None,
        };
        Some((*container, self.containers.get(container)?.record.ownership.owner.uid))
    }

    /// Whether a schedule has all snapshots that it keeps, so that the next one takes the place of the oldest.
    fn rotates(&self, container: Uuid) -> bool {
        let Some(state) = self.containers.get(&container) else { return false };
        let scheduled = state.snapshots.values().filter(|record| record.scheduled.is_some());
        state.schedule.is_some_and(|schedule| scheduled.count() >= schedule.keep as usize)
    }
}

impl<E: Env> PoolState<E> {
    /// Has `submit` store a batch, if its payer and the store have room for it.
    pub(super) fn submit_charged(
        &self,
        mut batch: Batch,
        submit: impl FnOnce(Batch) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let Some(Charge { account, standing, is_free_to_grow, payers, owners }) = self.charge.take() else {
            return submit(batch);
        };
        let weights = accounts::weigh(&self.rdb, &batch)?;
        let booking = self.accounts.borrow().plan(account, payers, standing.uid, weights);
        let more = booking.growth(standing.uid);
        if more > 0 && !is_free_to_grow {
            standing.check(more, "remove containers, snapshots or attributes")?;
            let is_little = standing.record_bytes + more <= standing.little_bytes;
            let room = if is_little { Room::ToAddLittle } else { Room::ToAdd };
            self.rdb.check_share(room, self.accounts.borrow().sum() + more)?;
            self.rdb.check_room(room)?;
        }
        booking.put(owners, &mut batch);
        submit(batch)?;
        self.accounts.borrow_mut().book(booking);
        Ok(())
    }

    /// The users who pay for metadata of the pool, or have a budget of their own there.
    pub fn budget_subjects(&self) -> Vec<QuotaSubject> {
        let (accounts, tables) = (self.accounts.borrow(), self.tables.borrow());
        accounts.totals.users().map(QuotaSubject::User).chain(tables.budgets.keys().copied()).collect()
    }
}

/// Charges each command to the user who pays for its records.
pub struct Budgets<E: Env> {
    env: E,
    leadership: Rc<Leadership<E>>,
    pools: Rc<Pools<E>>,
    recalls: Rc<Recalls<E>>,
}

impl<E: Env> Budgets<E> {
    pub fn new(
        env: &E,
        leadership: &Rc<Leadership<E>>,
        pools: &Rc<Pools<E>>,
        recalls: &Rc<Recalls<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            leadership: leadership.clone(),
            pools: pools.clone(),
            recalls: recalls.clone(),
        })
    }

    /// Calls `apply`, which applies `command`, within the budget of its payer. `asking` is the handle of a user's request.
    pub fn within_budget<T>(
        &self,
        (pool, asking): (&PoolState<E>, Option<Uuid>),
        command: &Command,
        apply: impl FnOnce() -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.check_handle(pool, command)?;
        let Some((account, owner)) = pool.tables.borrow().account_of(command) else { return apply() };
        if !matches!(command, Command::Release { .. } | Command::Owner { .. }) {
            self.recalls.spare_credits(pool)?;
        }
        // The request may have waited, and its handle be closed by now. It must not pass for one without a user.
        let user = asking
            .map(|handle| pool.tables.borrow().user_of(handle).ok_or(Status::BAD_HANDLE))
            .transpose()?;
        // Gateways and mounts of administrators act for the owner.
        let user = user.filter(|uid| !self.leadership.is_administrator(*uid));
        pool.accounts.borrow_mut().open(POOL_ACCOUNT, pool.tables.borrow().record.ownership.owner.uid);
        let (payer, share) = pool.accounts.borrow().payer(account).unwrap_or((owner, 0));
        let is_free_to_grow = match command {
            Command::Snapshot { record, .. } => {
                record.scheduled.is_some() && pool.tables.borrow().rotates(account)
            }
            Command::Owner { .. } => true,
            _ => false,
        };
        let (mut payers, mut owners) = ((payer, payer), (owner, owner));
        if let Command::Owner { uid: Some(to), asking, .. } = command {
            owners.1 = *to;
            // An ordinary user pays for a gift until it is accepted. Otherwise gifts would get round the giver's budget, and could use up another's.
            if user.is_none_or(|uid| uid == *to) || *to != owner {
                payers.1 = user.unwrap_or(*to);
            }
            if payers.1 != payer && asking.is_some() {
                self.standing(pool, payers.1)?.check(share, "that user has to remove something first")?;
            }
        }
        let standing = self.standing(pool, user.unwrap_or(payer))?;
        let left = pool.charge.replace(Some(Charge { account, standing, is_free_to_grow, payers, owners }));
        assert!(left.is_none(), "a charge is for the batch of its own command");
        let applied = apply();
        pool.charge.set(None);
        applied
    }

    /// Refuses a new handle for which its user or the store has no room.
    fn check_handle(&self, pool: &PoolState<E>, command: &Command) -> Result<(), Refusal> {
        let tables = pool.tables.borrow();
        let (uid, more) = match command {
            Command::Connect { handle, record } if !tables.handles.contains_key(handle) => {
                (record.identity.uid, weight_of_connection(record))
            }
            Command::Open(open) if !tables.container_of.contains_key(&open.handle) => {
                (tables.pool_handle(open.pool_handle, Capabilities::NONE)?.identity.uid, HANDLE_BYTES)
            }
            // A mount can do without one.
            Command::Credit { record: Some(_), .. } => return pool.rdb.check_room(Room::ToOpenMany),
            _ => return Ok(()),
        };
        let standing = self.standing(pool, uid)?;
        let after = standing.handle_bytes + more;
        if standing.budget.is_some_and(|budget| after > (budget / 4).max(LITTLE_BYTES)) {
            standing.check(more, "end some programs or mounts")?;
        }
        let is_first = standing.handle_bytes < FIRST_HANDLES_BYTES.min(standing.little_bytes);
        let may_remove =
            is_first || matches!(command, Command::Connect { .. }) && self.leadership.is_administrator(uid);
        drop(tables);
        let room = if after <= standing.little_bytes {
            Room::ToOpen
        } else {
            self.recalls.spare_credits(pool)?;
            Room::ToOpenMany
        };
        pool.rdb.check_room(if may_remove { Room::ToRemove } else { room })
    }

    fn standing(&self, pool: &PoolState<E>, uid: u32) -> Result<Standing, Refusal> {
        let (record_bytes, handle_bytes) = match self.leadership.session {
            Some(_) => (
                self.pools.index.record_bytes.borrow().of(uid),
                self.pools.index.handle_bytes.borrow().of(uid),
            ),
            None => (pool.accounts.borrow().totals.of(uid), pool.tables.borrow().handle_bytes.of(uid)),
        };
        let budget = self.budget(pool, QuotaSubject::User(uid))?;
        let little_bytes = if self.env.has_defect(NO_METADATA_RESERVE) { 0 } else { LITTLE_BYTES };
        Ok(Standing { uid, record_bytes, handle_bytes, budget, little_bytes })
    }

    /// The budget of a user, or of the default user.
    fn budget(&self, pool: &PoolState<E>, subject: QuotaSubject) -> Result<Option<u64>, Refusal> {
        let own = pool.tables.borrow().budgets.get(&subject).copied().unwrap_or_default();
        Ok(match (own, Ledger::default_of(subject)) {
            (QuotaLimit::AtMost(bytes), _) => Some(bytes),
            (QuotaLimit::Inherited, Some(default)) => self.budget(pool, default)?,
            (QuotaLimit::Inherited, None) if subject == QuotaSubject::DefaultUser => {
                Some(usual_budget(pool.rdb.size()?))
            }
            _ => None,
        })
    }

    /// Use and budget of a subject.
    pub fn metadata_of(&self, pool: &PoolState<E>, subject: QuotaSubject) -> Result<QuotaAmount, Refusal> {
        let used = match subject {
            QuotaSubject::User(uid) => self.standing(pool, uid)?.used(),
            _ => 0,
        };
        let is_inherited = !pool.tables.borrow().budgets.contains_key(&subject);
        Ok(QuotaAmount { used, limit: self.budget(pool, subject)?, is_inherited })
    }
}

fn usual_budget(store_bytes: u64) -> u64 {
    (store_bytes / USUAL.0).max(USUAL.1.min(store_bytes / 4))
}
