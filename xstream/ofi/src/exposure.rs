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
//! * [Lent](IoBuffer::is_lent) memory is never exposed, because its call could not end before the fence. A copy is.

use std::{cell::RefCell, rc::Rc};

use daos_xstream::{Access, FabricError, IoBuffer, PeerId, RemoteBuffer};

use crate::{
    inner::{Fenced, Inner},
    kept::Ciphertext,
    raw::{Region, Usage},
};

/// An exposed buffer. Dropping it revokes the key.
pub struct Exposed {
    // Dropped before `inner`, whose port it uses.
    region: Option<Region>,
    buffer: Option<Rc<RefCell<IoBuffer>>>,
    remote: RemoteBuffer,
    peer: PeerId,
    /// Messages that had come from the peer before.
    messages: u64,
    access: Access,
    origin: Origin,
    inner: Rc<Inner>,
}

/// Whose memory is exposed.
enum Origin {
    Owner,
    /// A copy of this buffer.
    CopyOf(IoBuffer),
    /// The endpoint's, which is [kept](crate::kept) afterwards.
    Ciphertext,
}

/// Keys that are tried: a second random key is as unlikely to be taken as the first was.
const KEY_ATTEMPTS: usize = 4;

/// Registers the first `length` bytes of a buffer's capacity.
///
/// # Safety
///
/// The buffer is kept until the region is closed, and after that until nothing that a peer had begun can be under way.
unsafe fn register(
    inner: &Inner,
    buffer: &mut IoBuffer,
    length: usize,
    access: Access,
) -> Result<Region, FabricError> {
    let start = match access {
        // The memory may be shared with the caller, and the peer gets no right to write it.
        Access::Read => buffer.as_slice().as_ptr().cast_mut(),
        Access::Write => buffer.as_mut_slice().as_mut_ptr(),
    };
    let kept = &mut inner.state.borrow_mut().kept;
    let mut attempt = || {
        // SAFETY: the buffer's memory does not move, and the caller keeps it.
        unsafe { kept.register(&inner.port, (start, length), Usage::Exposed(access), inner.rng.next_u64()) }
    };
    (1..KEY_ATTEMPTS).fold(attempt(), |result, _| result.or_else(|_| attempt()))
}

fn messages_of(inner: &Inner, peer: PeerId) -> Result<u64, FabricError> {
    inner.state.borrow().peers.get(peer).map(|peer| peer.messages).ok_or(FabricError::PeerGone)
}

impl Exposed {
    pub(crate) fn new(
        inner: &Rc<Inner>,
        peer: PeerId,
        buffer: IoBuffer,
        access: Access,
    ) -> Result<Self, (IoBuffer, FabricError)> {
        let (messages, length) = match messages_of(inner, peer) {
            Ok(messages) => (messages, buffer.len()),
            Err(error) => return Err((buffer, error)),
        };
        let (mut buffer, origin) = match (buffer.is_lent(), access) {
            (false, _) => (buffer, Origin::Owner),
            (true, Access::Read) => (IoBuffer::copy_of(buffer.as_slice()), Origin::CopyOf(buffer)),
            (true, Access::Write) => (IoBuffer::for_overwrite(length), Origin::CopyOf(buffer)),
        };
        // There is nothing to let anybody touch in an empty buffer.
        let region = (length > 0).then(|| {
            // SAFETY: the exposure keeps the buffer for so long; see the invariants above.
            unsafe { register(inner, &mut buffer, length, access) }
        });
        match (region.transpose(), origin) {
            (Ok(region), origin) => Ok(Self::of(inner, (peer, messages), (region, buffer, access), origin)),
            (Err(error), Origin::CopyOf(lent)) => Err((lent, error)),
            (Err(error), _) => Err((buffer, error)),
        }
    }

    /// See [`Fabric::expose_ciphertext`](daos_xstream::Fabric::expose_ciphertext).
    pub(crate) fn of_ciphertext(
        inner: &Rc<Inner>,
        peer: PeerId,
        (length, access): (usize, Access),
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Result<Self, FabricError> {
        let messages = messages_of(inner, peer)?;
        let kept = inner.state.borrow_mut().kept.take_ciphertext(length, access);
        let (region, mut memory) = match kept {
            Some(Ciphertext { region, memory, .. }) => (region, memory),
            None => {
                // Fresh memory: that of an earlier buffer could show plaintext.
                let mut memory = IoBuffer::zeroed(length);
                let capacity = memory.capacity();
                // SAFETY: the exposure keeps the buffer, and after it the kept regions do.
                (unsafe { register(inner, &mut memory, capacity, access) }?, memory)
            }
        };
        fill(memory.as_mut_slice());
        Ok(Self::of(inner, (peer, messages), (Some(region), memory, access), Origin::Ciphertext))
    }

    fn of(
        inner: &Rc<Inner>,
        (peer, messages): (PeerId, u64),
        (region, buffer, access): (Option<Region>, IoBuffer, Access),
        origin: Origin,
    ) -> Self {
        let (key, offset) = region
            .as_ref()
            .map_or_else(|| (inner.rng.next_u64(), 0), |region| (region.key(), region.offset()));
        let remote = RemoteBuffer { key, offset, length: buffer.len() as u64 };
        Self {
            region,
            buffer: Some(Rc::new(RefCell::new(buffer))),
            remote,
            peer,
            messages,
            access,
            origin,
            inner: Rc::clone(inner),
        }
    }

    pub(crate) fn remote(&self) -> RemoteBuffer {
        self.remote
    }

    /// The memory, or a copy if the request was not `answered`: that something else has arrived since then proves nothing.
    pub(crate) fn withdraw(mut self, answered: bool) -> IoBuffer {
        let is_over = answered && !self.may_be_in_use();
        let (region, buffer) = (self.region.take(), self.take_buffer().expect("a buffer is withdrawn once"));
        let needs_fence = region.is_some() && !is_over;
        let given = match (std::mem::replace(&mut self.origin, Origin::Owner), region.filter(|_| is_over)) {
            (Origin::Ciphertext, Some(region)) => {
                let state = &mut *self.inner.state.borrow_mut();
                state
                    .kept
                    .keep_ciphertext(Ciphertext { region, memory: buffer, access: self.access }, state.now);
                return IoBuffer::zeroed(0);
            }
            (Origin::Ciphertext, None) => IoBuffer::zeroed(0),
            (Origin::CopyOf(mut lent), _) => {
                if self.access == Access::Write {
                    lent.as_mut_slice().copy_from_slice(buffer.as_slice());
                }
                lent
            }
            (Origin::Owner, _) if needs_fence => buffer.whole(),
            (Origin::Owner, _) => return buffer,
        };
        if needs_fence {
            self.fence(buffer);
        }
        given
    }

    fn take_buffer(&mut self) -> Option<IoBuffer> {
        self.buffer
            .take()
            .map(|shown| Rc::into_inner(shown).expect("others keep only weak references").into_inner())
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
impl AsRef<Rc<RefCell<IoBuffer>>> for Exposed {
    fn as_ref(&self) -> &Rc<RefCell<IoBuffer>> {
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
