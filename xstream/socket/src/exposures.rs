//! Memory that one peer may read or write.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    ops::Range,
    rc::Rc,
};

use daos_xstream::{Access, IoBuffer, PeerId, RemoteBuffer};
use smallvec::SmallVec;

use crate::endpoint::Endpoint;

/// Keys of abandoned calls that a connection remembers: several times the calls that can be under way.
const ABANDONED_MAX: usize = 1024;

pub(crate) type Memory = Rc<RefCell<IoBuffer>>;

#[derive(Default)]
pub(crate) struct Exposures {
    open: BTreeMap<u64, (Memory, Access)>,
    /// Those that no message has followed yet.
    unannounced: SmallVec<u64, 2>,
    /// Those whose calls were given up. The peer may still write to them, and nobody believes its reply.
    abandoned: VecDeque<u64>,
}

impl Exposures {
    pub fn add(&mut self, key: u64, memory: Memory, access: Access) {
        self.open.insert(key, (memory, access));
        self.unannounced.push(key);
    }

    /// The memory and the range of a transfer, if that is allowed.
    #[inline]
    pub fn find(&self, key: u64, access: Access, skip: u64, length: u32) -> Option<(&Memory, Range<usize>)> {
        let (memory, _) = self.open.get(&key).filter(|(_, allowed)| *allowed == access)?;
        let end = skip.checked_add(length.into()).filter(|end| *end <= memory.borrow().len() as u64)?;
        Some((memory, skip as usize..end as usize))
    }

    pub fn is_abandoned(&self, key: u64) -> bool {
        self.abandoned.iter().rev().any(|known| *known == key)
    }

    /// A message follows now. Returns the exposures whose bytes may go ahead of it, as far as `room` reaches.
    #[inline]
    pub fn announce(&mut self, mut room: usize) -> SmallVec<(u64, Memory), 2> {
        let eager = |key| {
            let (memory, access) = &self.open[&key];
            let length =
                Some(memory.borrow().len()).filter(|length| *access == Access::Read && *length > 0)?;
            room = room.checked_sub(length)?;
            Some((key, memory.clone()))
        };
        self.unannounced.drain(..).filter_map(eager).take(8).collect()
    }

    fn remove(&mut self, key: u64, is_answered: bool) {
        let access = self.open.remove(&key).map(|(_, access)| access);
        if let Some(place) = self.unannounced.iter().position(|known| *known == key) {
            self.unannounced.remove(place);
        } else if access == Some(Access::Write) && !is_answered {
            self.abandoned.push_back(key);
            self.abandoned.drain(..self.abandoned.len().saturating_sub(ABANDONED_MAX));
        }
    }
}

/// An exposed buffer. Dropping it revokes the key.
pub struct Exposed {
    endpoint: Rc<RefCell<Endpoint>>,
    peer: PeerId,
    key: u64,
    memory: Memory,
    is_revoked: bool,
}

impl Exposed {
    pub(crate) fn new(
        endpoint: &Rc<RefCell<Endpoint>>,
        peer: PeerId,
        mut buffer: IoBuffer,
        access: Access,
    ) -> Result<Self, IoBuffer> {
        let Endpoint { connections, keys, .. } = &mut *endpoint.borrow_mut();
        let Some(connection) = connections.get(peer) else { return Err(buffer) };
        if access == Access::Write {
            // Shared bytes get memory of their own now, and not in the middle of a poll.
            buffer.as_mut_slice();
        }
        // A key opens nothing for another peer, so it need not be secret.
        *keys += 1;
        let memory = Rc::new(RefCell::new(buffer));
        connection.exposures.add(*keys, memory.clone(), access);
        Ok(Self { endpoint: endpoint.clone(), peer, key: *keys, memory, is_revoked: false })
    }

    pub(crate) fn remote(&self) -> RemoteBuffer {
        RemoteBuffer { key: self.key, offset: 0, length: self.memory.borrow().len() as u64 }
    }

    pub(crate) fn withdraw(mut self, is_answered: bool) -> IoBuffer {
        self.revoke(is_answered);
        self.memory.replace(IoBuffer::zeroed(0))
    }

    fn revoke(&mut self, is_answered: bool) {
        if !std::mem::replace(&mut self.is_revoked, true) {
            let Endpoint { connections, .. } = &mut *self.endpoint.borrow_mut();
            let Some(connection) = connections.get(self.peer) else { return };
            connection.exposures.remove(self.key, is_answered);
            connection.incoming.revoke(&self.memory);
            connection.outgoing.revoke(&self.memory);
        }
    }
}

/// The exposed memory. A layer above may keep a weak reference to it, which ends with the exposure.
impl AsRef<Rc<RefCell<IoBuffer>>> for Exposed {
    fn as_ref(&self) -> &Memory {
        &self.memory
    }
}

impl Drop for Exposed {
    fn drop(&mut self) {
        self.revoke(false);
    }
}
