//! The repair of corrupt blocks. The primary takes its own from any other replica, or from an undo log; checksums decide. A secondary gets
//! its blocks from the primary.

use std::{cell::RefCell, collections::BTreeMap, ops::Range, rc::Rc};

use daos_dsm_target::is_heap;
use daos_xstream::{
    BLOCK_BYTES, Bug, Choose, Doing, Env, IoBuffer,
    rpc::{RpcError, Status},
};

use super::{
    salvage::Salvage,
    sender::Inner,
    senders::Senders,
    session::{Session, SessionState},
};
use crate::{
    records::part::Part,
    vpools::Vpools,
    wire::{Step, hash_of, procedure},
};

/// A replica that cannot read more blocks of one range is taken to have nothing of it.
const UNREADABLE_MAX: u32 = 4;

/// The replicas beside its secondary that a sender may read.
pub struct RepairSources<E: Env> {
    /// Replicas that lack writes.
    consulted: RefCell<Vec<Rc<Session<E>>>>,
    /// Replicas that are about to be removed, by the number of their removal.
    salvages: RefCell<BTreeMap<u64, Rc<Salvage<E>>>>,
}

impl<E: Env> Default for RepairSources<E> {
    fn default() -> Self {
        Self { consulted: RefCell::default(), salvages: RefCell::default() }
    }
}

impl<E: Env> RepairSources<E> {
    pub fn consult(&self, replicas: Vec<Rc<Session<E>>>) {
        self.consulted.replace(replicas);
    }

    pub fn consulted_count(&self) -> usize {
        self.consulted.borrow().len()
    }

    pub fn salvage(&self, removal: u64) -> Option<Rc<Salvage<E>>> {
        self.salvages.borrow().get(&removal).cloned()
    }

    pub fn add_salvage(&self, removal: u64, salvage: &Rc<Salvage<E>>) {
        self.salvages.borrow_mut().insert(removal, salvage.clone());
    }

    pub fn remove_salvage(&self, removal: u64) {
        self.salvages.borrow_mut().remove(&removal);
    }

    /// Ends all salvages.
    pub fn fence(&self) {
        self.salvages.take().values().for_each(|salvage| salvage.session.end(SessionState::Fenced));
    }

    /// The replicas whose salvage is at this file, behind the consulted ones if those are wanted.
    fn for_file(&self, path: &str, with_consulted: bool) -> Vec<Rc<Session<E>>> {
        let mut replicas = if with_consulted { self.consulted.borrow().clone() } else { Vec::new() };
        let salvages = self.salvages.borrow();
        replicas.extend(
            salvages.values().filter(|salvage| salvage.is_at(path)).map(|salvage| salvage.session.clone()),
        );
        replicas
    }

    /// A read of a replica has failed.
    fn note_error(&self, replica: &Rc<Session<E>>, error: &RpcError) {
        let is_salvaged =
            || self.salvages.borrow().values().any(|salvage| Rc::ptr_eq(&salvage.session, replica));
        match error {
            // Each further read would wait as long.
            RpcError::TimedOut => self.consulted.borrow_mut().retain(|other| !Rc::ptr_eq(other, replica)),
            RpcError::Refused { status, .. } if !status.retry_helps() => {}
            // It may have had these bytes, so it must not be removed yet.
            _ if is_salvaged() => replica.give_up(),
            _ => {}
        }
    }
}

impl<E: Env> Session<E> {
    /// What the replica has in place of `own`, which stands in for blocks that it cannot read.
    pub async fn read_beside_damage(
        &self,
        procedure: u8,
        (path, offset): (&str, u64),
        own: &[u8],
    ) -> Result<IoBuffer, RpcError> {
        let read = |offset, bytes: usize| self.read(procedure, path, offset..offset + bytes as u64);
        match read(offset, own.len()).await {
            // A page has to be told from one that was not read.
            Err(RpcError::Refused { status: Status::MEDIA_FAILED, .. })
                if own.len() > BLOCK_BYTES && !is_heap(path) => {}
            answer => return answer,
        }
        let (mut copy, mut unreadable) = (IoBuffer::copy_of(own), 0);
        for (block, offset) in
            copy.as_mut_slice().chunks_mut(BLOCK_BYTES).zip((offset..).step_by(BLOCK_BYTES))
        {
            match read(offset, block.len()).await {
                Ok(found) => block.copy_from_slice(found.as_slice()),
                Err(RpcError::Refused { .. }) if unreadable < UNREADABLE_MAX => unreadable += 1,
                Err(error) => return Err(error),
            }
        }
        Ok(copy)
    }
}

impl<E: Env> Inner<E> {
    /// All senders of the vpool.
    pub fn senders(&self) -> Option<Senders<E>> {
        self.endpoint.env().locals().get::<Vpools<E>>()?.senders(&self.vpool.folder())
    }

    /// The replicas without a session that are asked about a file. An old page must not pass for the answer of a replica in sync.
    pub fn consulted_for(&self, path: &str) -> Vec<Rc<Session<E>>> {
        let has_in_sync = |all: Senders<E>| all.iter().any(|sender| sender.state().is_complete());
        self.repair.for_file(path, !(is_heap(path) && self.senders().is_some_and(has_in_sync)))
    }

    /// See [`Copier::mend`](daos_xstream::Copier::mend).
    pub async fn repair_primary(
        &self,
        path: &str,
        offset: u64,
        mut bytes: IoBuffer,
        choose: &Choose,
        write_locally: &dyn Fn(IoBuffer) -> Doing,
    ) -> (IoBuffer, bool) {
        if !self.link.state().has_session() && self.consulted_for(path).is_empty() {
            return (bytes, false);
        }
        let part = Part { path: path.to_owned(), bytes: offset..offset + bytes.len() as u64 };
        let _lock = self.resync.cursor.lock(part).await;
        let is_right = self.ask_replicas((path, offset), bytes.as_mut_slice(), choose).await;
        if is_right && !self.link.is_fenced() {
            let written = write_locally(IoBuffer::copy_of(bytes.as_slice())).await;
            if written.is_err() {
                self.note_block_failure();
            }
            tracing::warn!(
                path,
                offset,
                ?written,
                "what was damaged here was taken from the copy; check the device"
            );
        }
        (bytes, is_right)
    }

    /// Shows `choose` each version of these bytes, until it has made them right. Returns whether it has.
    async fn ask_replicas(&self, place: (&str, u64), damaged: &mut [u8], choose: &Choose) -> bool {
        let mut sources = Vec::new();
        if let Some(session) = self.link.session() {
            sources.push((session.clone(), procedure::READ));
            sources.extend((!self.link.state().is_complete()).then_some((session, procedure::PEEK_UNDO)));
        }
        for replica in &self.consulted_for(place.0) {
            sources.extend(
                [procedure::PEEK, procedure::PEEK_UNDO].map(|procedure| (replica.clone(), procedure)),
            );
        }
        for (replica, procedure) in sources {
            match replica.read_beside_damage(procedure, place, damaged).await {
                Ok(found) if choose(damaged, found.as_slice()) => return true,
                Ok(_) => {}
                Err(error) => self.repair.note_error(&replica, &error),
            }
        }
        false
    }

    /// See [`Copier::compare`](daos_xstream::Copier::compare).
    pub async fn repair_secondary(
        &self,
        path: String,
        offset: u64,
        bytes: IoBuffer,
        right: Range<usize>,
    ) -> (IoBuffer, bool) {
        let (env, cursor, length) = (self.endpoint.env(), &self.resync.cursor, bytes.len() as u64);
        let Some(session) = self.link.session() else { return (bytes, false) };
        let _lock = cursor.lock(Part { path: path.clone(), bytes: offset..offset + length }).await;
        // A file that is being copied differs anyway. But what was repaired here may have come there corrupt.
        let is_wanted = if right.is_empty() { cursor.has_passed(&path) } else { cursor.has_reached(&path) };
        if !is_wanted || env.planted(Bug::ForgottenDecay) {
            return (bytes, false);
        }
        let may_lag = !cursor.has_passed(&path)
            || self.unreconciled(&path, offset + length).iter().any(|region| region.end > offset);
        let hash = hash_of(env, bytes.as_slice()).await;
        let is_same = session
            .copy(path.clone(), Step::Compare { offset, length, hash, may_be_gone: false }, None)
            .await;
        // A session that was dropped answers without asking the secondary.
        let differs = matches!(is_same, Ok(false)) && session.is_active();
        if differs && !right.is_empty() {
            let mut repaired = IoBuffer::copy_of(bytes.as_slice());
            // The other bytes of these blocks may be corrupt here. The secondary keeps its own.
            if right.len() < bytes.len()
                && !env.planted(Bug::SpreadDecay)
                && let Ok(theirs) =
                    session.read_beside_damage(procedure::READ, (&path, offset), bytes.as_slice()).await
            {
                // If all is equal, the secondary has a block that it cannot read.
                if theirs.as_slice()[right.clone()] == bytes.as_slice()[right.clone()]
                    && theirs.as_slice() != bytes.as_slice()
                {
                    return (bytes, false);
                }
                repaired = theirs;
                repaired.as_mut_slice()[right.clone()].copy_from_slice(&bytes.as_slice()[right]);
            }
            if !may_lag {
                tracing::warn!(path, offset, holder = ?session.place(), "what has decayed in a copy is written anew; check the device there");
            }
            let step = Step::Write { offset, length, durable: true, is_change: false };
            let _ = session.copy(path, step, Some(repaired)).await;
        }
        (bytes, differs)
    }
}
