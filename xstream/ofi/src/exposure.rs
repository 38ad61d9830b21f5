//! Memory that a client lets an engine read or write for the time of one request.
//!
//! # Invariants
//!
//! * Memory is given back, or freed, only when the peer cannot touch it any more. libfabric's software providers check
//!   a key once, when a transfer begins. Closing the region does not stop a transfer that has begun.
//! * After the answer to the request the owner gets the buffer back as it is, because an engine answers when its
//!   transfers are over. If nothing has arrived since the exposure, an owner who says that there was an answer is not
//!   believed.
//! * Otherwise the owner gets a copy, and the memory stays **fenced**. The fence ends when the connection is closed, or
//!   when the peer has answered two pings. The second ping is sent after the answer to the first.
//! * Some providers cannot close a connection. There the fenced memory of a lost peer stays until the endpoint is closed.

use std::rc::Rc;

use daos_xstream::{Access, FabricError, IoBuffer, PeerId, RemoteBuffer};

use crate::{
    inner::{Fenced, Inner},
    raw::Region,
};

/// An exposed buffer. Dropping it revokes the key.
pub struct Exposed {
    // Dropped before `inner`, whose port it uses.
    region: Option<Region>,
    buffer: Option<Rc<IoBuffer>>,
    remote: RemoteBuffer,
    peer: PeerId,
    /// Messages that had come from the peer before.
    messages: u64,
    inner: Rc<Inner>,
}

/// Keys that are tried: a second random key is as unlikely to be taken as the first was.
const KEY_ATTEMPTS: usize = 4;

impl Exposed {
    pub(crate) fn new(
        inner: &Rc<Inner>,
        peer: PeerId,
        mut buffer: IoBuffer,
        access: Access,
    ) -> Result<Self, (IoBuffer, FabricError)> {
        let Some(messages) = inner.state.borrow().peers.get(peer).map(|peer| peer.messages) else {
            return Err((buffer, FabricError::PeerGone));
        };
        let length = buffer.len();
        let mut region = None;
        let mut remote = RemoteBuffer { key: inner.rng.next_u64(), offset: 0, length: length as u64 };
        for attempt in 1..=KEY_ATTEMPTS {
            // There is nothing to let anybody touch in an empty buffer.
            if length == 0 {
                break;
            }
            let start = match access {
                // The memory may be shared with the caller, and the peer gets no right to write it.
                Access::Read => buffer.as_slice().as_ptr().cast_mut(),
                Access::Write => buffer.as_mut_slice().as_mut_ptr(),
            };
            // SAFETY: the buffer's memory does not move. This value keeps it until the region is closed, and after that
            // until nothing that the peer had begun can be under way (see the invariants above).
            match unsafe { inner.port.register(start, length, access == Access::Write, remote.key) } {
                Ok(registered) => {
                    (remote.key, remote.offset) = (registered.key(), registered.offset());
                    region = Some(registered);
                    break;
                }
                Err(error) if attempt == KEY_ATTEMPTS => return Err((buffer, error)),
                Err(_) => remote.key = inner.rng.next_u64(),
            }
        }
        Ok(Self { region, buffer: Some(Rc::new(buffer)), remote, peer, messages, inner: Rc::clone(inner) })
    }

    pub(crate) fn remote(&self) -> RemoteBuffer {
        self.remote
    }

    /// The memory, or a copy if the request was not `answered`: that something else has arrived since then proves nothing.
    pub(crate) fn withdraw(mut self, answered: bool) -> IoBuffer {
        let exposed = self.region.take().is_some();
        let buffer = self.take_buffer().expect("a buffer is withdrawn once");
        if exposed && (!answered || self.may_be_in_use()) {
            let copy = buffer.part(0..buffer.len());
            self.fence(buffer);
            return copy;
        }
        buffer
    }

    fn take_buffer(&mut self) -> Option<IoBuffer> {
        self.buffer.take().map(|shown| Rc::into_inner(shown).expect("others keep only weak references"))
    }

    /// Whether the peer may have begun a transfer that has not ended: it is there, and has not said a word since.
    fn may_be_in_use(&self) -> bool {
        let state = self.inner.state.borrow();
        state.peers.get(self.peer).is_some_and(|peer| peer.messages == self.messages)
    }

    fn fence(&self, buffer: IoBuffer) {
        let state = &mut *self.inner.state.borrow_mut();
        if state.peers.get(self.peer).is_some() {
            let serial = self.inner.owe_ping(state, self.peer);
            state.fenced.push(Fenced { peer: self.peer, serial, last_round: false, memory: buffer });
        } else if self.inner.config.transfers_outlive_peers() {
            state.stranded.push(buffer);
        } else if state.leaving.iter().any(|left| left.peer == self.peer && left.operations > 0) {
            // The connection is closed after its last operation, which ends the fence.
            state.fenced.push(Fenced { peer: self.peer, serial: 0, last_round: false, memory: buffer });
        }
    }
}

/// The exposed memory. A layer above may keep a weak reference to it, which ends with the exposure. A strong one that outlives the
/// exposure causes a panic.
///
/// Bytes that the peer has reported as written may be read. A hostile peer can write them again at any time, so they are copied once,
/// and then checked.
impl AsRef<Rc<IoBuffer>> for Exposed {
    fn as_ref(&self) -> &Rc<IoBuffer> {
        self.buffer.as_ref().expect("only the end of an exposure takes its buffer")
    }
}

impl Drop for Exposed {
    fn drop(&mut self) {
        let exposed = self.region.take().is_some();
        // Whoever drops an exposure instead of withdrawing it has usually given up waiting for the answer.
        if exposed && let Some(buffer) = self.take_buffer() {
            self.fence(buffer);
        }
    }
}
