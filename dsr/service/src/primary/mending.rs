//! Where a primary looks for bytes that are damaged on its own media: in every other replica, and in their undo logs. Checksums decide.

use std::rc::Rc;

use daos_dsm_service::is_heap;
use daos_xstream::{
    BLOCK_BYTES, Choose, Env, IoBuffer,
    rpc::{RpcError, Status},
};

use super::{
    sender::{Inner, Sender},
    senders::Senders,
    session::{Session, State},
};
use crate::{vpools::Vpools, wire::procedure};

/// A replica that cannot read more blocks of one range is taken to have nothing of it.
const UNREADABLE_MAX: u32 = 4;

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
    /// The senders of all copies of these files.
    pub fn senders(&self) -> Option<Senders<E>> {
        self.endpoint.env().locals().get::<Vpools<E>>()?.senders(&self.vpool.folder())
    }

    /// The replicas without a session that are asked about a file. An old page must not pass for the answer of a replica in sync.
    pub fn consulted_for(&self, path: &str) -> Vec<Rc<Session<E>>> {
        let mut replicas =
            match is_heap(path) && self.senders().is_some_and(|all| all.iter().any(Sender::is_whole)) {
                true => Vec::new(),
                false => self.consulted.borrow().clone(),
            };
        let salvages = self.salvages.borrow();
        replicas.extend(
            salvages.values().filter(|salvage| salvage.is_at(path)).map(|salvage| salvage.session.clone()),
        );
        replicas
    }

    /// Shows `choose` each version of these bytes, until it has made them right. Returns whether it has.
    pub async fn ask_replicas(&self, place: (&str, u64), damaged: &mut [u8], choose: &Choose) -> bool {
        let mut sources = Vec::new();
        if let Some(session) = self.session.borrow().clone() {
            sources.push((session.clone(), procedure::READ));
            sources.extend(
                (self.whole_in.get() != Some(session.number)).then_some((session, procedure::PEEK_UNDO)),
            );
        }
        for replica in &self.consulted_for(place.0) {
            sources.extend(
                [procedure::PEEK, procedure::PEEK_UNDO].map(|procedure| (replica.clone(), procedure)),
            );
        }
        for (replica, procedure) in sources {
            match replica.read_beside_damage(procedure, place, damaged).await {
                Ok(copy) if choose(damaged, copy.as_slice()) => return true,
                // Each further read would wait as long.
                Err(RpcError::TimedOut) => {
                    self.consulted.borrow_mut().retain(|other| !Rc::ptr_eq(other, &replica))
                }
                Ok(_) => {}
                Err(RpcError::Refused { status, .. }) if !status.retry_helps() => {}
                // It may have had these bytes, so it must not be removed yet.
                Err(_)
                    if self
                        .salvages
                        .borrow()
                        .values()
                        .any(|salvage| Rc::ptr_eq(&salvage.session, &replica)) =>
                {
                    replica.set(State::Lost)
                }
                Err(_) => {}
            }
        }
        false
    }
}
