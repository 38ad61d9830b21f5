//! The handles of a pool in memory: their users, how far each is closed, and what targets are told of them.

use daos_dsm::{
    access::Capabilities,
    rpc::{control::ContainerKind, target::HandleInfo},
};
use daos_dsm_base::refusal::Refusal;
use daos_types::{Cookie, Epoch, EpochRange};
use daos_xstream::{Env, PeerId, Time, rpc::Status};
use uuid::Uuid;

use super::{PoolState, Tables};
use crate::{
    pool_service::budgets::{HANDLE_BYTES, weight_of_connection},
    records::{HandleFlags, PoolHandleRecord},
};

/// The tag of all that is written in timed containers.
const TIMED_COOKIE: Cookie = Cookie(1);
/// A handle that was taken out, and the number of its removal.
pub type Removal = (Uuid, u64);
/// What a closed handle has written and not committed: container, tag and epochs.
pub type Missed = (Uuid, Cookie, EpochRange);

/// An open container handle, as far as it is not epochs.
#[derive(Clone, Debug)]
pub struct OpenHandle {
    /// The pool handle that it was opened with.
    pub pool_handle: Uuid,
    /// What it permits.
    pub capabilities: Capabilities,
    /// How it was opened.
    pub flags: HandleFlags,
    /// How often its LHE was changed by a hold since the service started: which of two things that targets are told is newer.
    pub holds: u64,
    /// It is being closed.
    pub closing: bool,
    /// Targets have begun to refuse it: it can only be closed, if need be again, for what it wrote may be half discarded.
    pub revoked: bool,
}

impl OpenHandle {
    /// A handle that is open.
    pub fn new(pool_handle: Uuid, capabilities: Capabilities, flags: HandleFlags) -> Self {
        Self { pool_handle, capabilities, flags, holds: 0, closing: false, revoked: flags.is_left() }
    }

    /// Whether its user chooses epochs and has access to data, and so may need the past.
    pub fn keeps_history(&self) -> bool {
        let data = Capabilities::READ.with(Capabilities::WRITE);
        !self.flags.is_automatic() && self.capabilities.within(data) != Capabilities::NONE
    }
}

/// Who uses a handle.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    /// The connection of the last request; `None` once it is gone.
    pub peer: Option<PeerId>,
    /// Whether the kernel vouches for the peer, so that a lost connection hardly means anything but a dead process.
    pub verified: bool,
    /// Since when nobody has used it.
    pub gone_since: Option<Time>,
}

impl Tables {
    /// The container handles that were opened with a pool handle.
    pub fn opened_with(&self, pool_handle: Uuid) -> impl Iterator<Item = Uuid> {
        let range = (pool_handle, Uuid::nil())..=(pool_handle, Uuid::max());
        self.opened_with.range(range).map(|(_, handle)| *handle)
    }

    /// Adds a pool handle.
    pub fn add_pool_handle(&mut self, handle: Uuid, record: PoolHandleRecord) {
        self.ledger.connections.add(handle, record.identity.uid);
        self.handle_bytes.add(record.identity.uid, weight_of_connection(&record));
        self.index_handle(handle, true);
        self.handles.insert(handle, record);
    }

    /// Adds the container handle that a pool handle has opened.
    pub fn add_open(&mut self, handle: Uuid, container: Uuid, pool_handle: Uuid) {
        self.container_of.insert(handle, container);
        self.index_handle(handle, true);
        self.opened_with.insert((pool_handle, handle));
        if let Some(connection) = self.handles.get(&pool_handle) {
            self.ledger.opens.add(handle, connection.identity.uid);
            self.handle_bytes.add(connection.identity.uid, HANDLE_BYTES);
        }
    }

    /// Takes a container handle out. Returns the [removal](Self::removal).
    pub fn remove_open(&mut self, handle: Uuid) -> Removal {
        if let Some(uid) = self.ledger.opens.holder(handle) {
            self.handle_bytes.subtract(uid, HANDLE_BYTES);
        }
        self.ledger.opens.remove(handle);
        self.forget_holder(handle);
        let container = self.container_of.remove(&handle);
        let open = container
            .and_then(|container| self.containers.get_mut(&container))
            .and_then(|state| state.handles.remove(&handle));
        if let Some(open) = open {
            self.opened_with.remove(&(open.pool_handle, handle));
        }
        self.forget_owner(handle);
        self.removal(handle)
    }

    /// Takes a pool handle out. Returns the [removal](Self::removal).
    pub fn remove_pool_handle(&mut self, handle: Uuid) -> Removal {
        if let Some(record) = self.handles.remove(&handle) {
            self.handle_bytes.subtract(record.identity.uid, weight_of_connection(&record));
        }
        self.ledger.connections.remove(handle);
        self.forget_owner(handle);
        self.removal(handle)
    }

    /// Remembers the removal of a handle until it [is settled](Self::removal_settled): who asks for it once more meanwhile is
    /// answered then.
    fn removal(&mut self, handle: Uuid) -> Removal {
        self.removals += 1;
        self.removed.insert(handle, self.removals);
        (handle, self.removals)
    }

    /// Forgets a removal; not a later one of the same handle.
    pub fn removal_settled(&mut self, (handle, number): Removal) {
        if self.removed.get(&handle) == Some(&number) {
            self.removed.remove(&handle);
        }
    }

    /// Whether the handle was taken out, and that is not settled.
    pub fn is_being_removed(&self, handle: Uuid) -> bool {
        self.removed.contains_key(&handle)
    }

    /// Notes who uses a handle.
    pub fn set_owner(&mut self, handle: Uuid, owner: Owner) {
        let before = self.owners.insert(handle, owner).and_then(|before| before.peer);
        if let Some(peer) = before.filter(|_| before != owner.peer) {
            self.used_over.remove(&(peer, handle));
        }
        self.used_over.extend(owner.peer.map(|peer| (peer, handle)));
    }

    /// The handles that were used over a connection are unused from `now` on.
    pub fn lose_peer(&mut self, peer: PeerId, now: Time) {
        for (_, handle) in self.used_over.extract_if((peer, Uuid::nil())..=(peer, Uuid::max()), |_| true) {
            let owner = self.owners.get_mut(&handle).expect("only handles with an owner have a connection");
            (owner.peer, owner.gone_since) = (None, Some(now));
        }
    }

    /// Forgets who used a handle that is gone. Pools made before the UUIDs of handles were checked may have two of one.
    fn forget_owner(&mut self, handle: Uuid) {
        if !self.handles.contains_key(&handle) && !self.container_of.contains_key(&handle) {
            let peer = self.owners.remove(&handle).and_then(|owner| owner.peer);
            if let Some(peer) = peer {
                self.used_over.remove(&(peer, handle));
            }
            self.index_handle(handle, false);
        }
    }

    /// The container of an open handle, and the handle.
    pub fn open_handle(&self, handle: Uuid) -> Result<(Uuid, OpenHandle), Refusal> {
        let bad = || Refusal::new(Status::BAD_HANDLE, "the container handle is not open");
        let container = *self.container_of.get(&handle).ok_or_else(bad)?;
        let open = self.containers.get(&container).and_then(|state| state.handles.get(&handle));
        match open {
            Some(open) if !open.closing && !open.revoked => Ok((container, open.clone())),
            _ => Err(bad()),
        }
    }

    /// Notes that a handle is refused by targets, if it is open: it can only be closed.
    pub fn close_begins(&mut self, handle: Uuid) {
        let container =
            self.container_of.get(&handle).and_then(|container| self.containers.get_mut(container));
        if let Some(open) = container.and_then(|state| state.handles.get_mut(&handle)) {
            open.revoked = true;
        }
    }

    /// Whether closing the handle has failed after it had begun. Nothing else is possible with it.
    pub fn is_half_closed(&self, handle: Uuid) -> bool {
        let container = self.container_of.get(&handle).and_then(|container| self.containers.get(container));
        let open = container.and_then(|state| state.handles.get(&handle));
        open.is_some_and(|open| open.revoked && !open.closing)
    }

    /// All other handles of the container that the user of this one has open to write.
    pub fn others_of_user(&self, container: Uuid, handle: Uuid) -> Vec<Uuid> {
        let Some(state) = self.containers.get(&container) else { return Vec::new() };
        let user =
            |open: &OpenHandle| self.handles.get(&open.pool_handle).map(|connection| connection.identity);
        let own = state.handles.get(&handle).and_then(user);
        let is_other = |(other, open): &(&Uuid, &OpenHandle)| {
            let writes = open.capabilities.permits(Capabilities::WRITE);
            **other != handle && writes && !open.flags.is_left() && user(open) == own
        };
        state.handles.iter().filter(is_other).map(|(other, _)| *other).collect()
    }

    /// Whether a handle is closed but for an engine that is not there.
    pub fn is_left(&self, handle: Uuid) -> bool {
        let container = self.container_of.get(&handle).and_then(|container| self.containers.get(container));
        let open = container.and_then(|state| state.handles.get(&handle));
        open.is_some_and(|open| open.flags.is_left())
    }

    /// What handles have written, and not committed, whose end some target has not heard of.
    pub fn missed_discards(&mut self) -> Result<Vec<Missed>, Refusal> {
        let mut missed = Vec::new();
        for (uuid, state) in
            self.containers.iter_mut().filter(|(_, state)| state.settings.kind != ContainerKind::Timed)
        {
            for handle in state.handles.iter().filter(|(_, open)| open.revoked).map(|(handle, _)| *handle) {
                let range = state.epochs.uncommitted(handle)?;
                missed.push((*uuid, state.epochs.handle(handle)?.cookie, range));
            }
        }
        missed.retain(|(.., range)| !range.is_empty());
        Ok(missed)
    }

    /// Makes what targets are told of a handle's LHE from now on newer than what they were told before.
    pub fn begin_hold(&mut self, handle: Uuid) {
        let container =
            self.container_of.get(&handle).and_then(|container| self.containers.get_mut(container));
        if let Some(open) = container.and_then(|state| state.handles.get_mut(&handle)) {
            open.holds += 1;
        }
    }

    /// What targets are told about an open handle.
    pub fn info(&self, pool: Uuid, handle: Uuid) -> Result<HandleInfo, Refusal> {
        self.open_handle(handle)?;
        self.info_of_any(pool, handle)
    }

    /// The same, of one that may be half closed.
    pub fn info_of_any(&self, pool: Uuid, handle: Uuid) -> Result<HandleInfo, Refusal> {
        let bad = || Refusal::new(Status::BAD_HANDLE, "the container handle is not open");
        let container = *self.container_of.get(&handle).ok_or_else(bad)?;
        let state = self.containers.get(&container).ok_or(Status::NOT_FOUND)?;
        let open = state.handles.get(&handle).ok_or_else(bad)?;
        let epochs = state.epochs.handle(handle)?;
        let timed = state.settings.kind == ContainerKind::Timed;
        Ok(HandleInfo {
            pool,
            container,
            kind: state.settings.kind,
            handle,
            // Nobody chooses epochs there, so two writers may meet in one; the later change counts.
            cookie: if timed { TIMED_COOKIE } else { epochs.cookie },
            capabilities: self.capabilities_at_targets(container, open),
            lhe: epochs.lhe.unwrap_or(Epoch::MAX),
            holds: self.holds_before + open.holds,
            flushed: epochs.flushed,
            quota: self.quota_kind(container),
            uid: self.handles.get(&open.pool_handle).map(|record| record.identity.uid),
            has_table: self.redundancy.is_some(),
        })
    }
}

impl<E: Env> PoolState<E> {
    /// Begins a discard of what a handle wrote in `range`; returns the part of it that may be discarded.
    pub fn begin_discard(
        &self,
        container: Uuid,
        handle: Uuid,
        range: EpochRange,
    ) -> Result<EpochRange, Refusal> {
        Ok(self.tables.borrow_mut().container(container)?.epochs.begin_discard(handle, range)?)
    }

    /// Notes that a discard has failed.
    pub fn discard_failed(&self, container: Uuid, handle: Uuid) {
        if let Ok(state) = self.tables.borrow_mut().container(container) {
            state.epochs.discard_failed(handle);
        }
    }
}
