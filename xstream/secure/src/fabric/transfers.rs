//! Exposures, pulls and pushes of a [`Secure`] fabric. [`crate::bulk`] says how they are encrypted.

use std::{cell::RefCell, future::poll_fn, mem, rc::Rc, task::Poll};

use daos_xstream::{Access, Fabric, FabricError, IoBuffer, PeerId, RemoteBuffer};

use super::{Call, Guard, Peer, Secure};
use crate::bulk::{
    cipher::BulkSecret,
    exposures::{Exposures, MemoryOf},
    layout::{CHUNK_BYTES, Name, Note, STRIDE_BYTES, Side, Span, sealed_length},
};

/// So many notes go out without waiting for a message to ride on.
const NOTES_BATCH: usize = 64;
/// Notes that are kept for a peer that takes no messages. Further pushes fail.
const NOTES_MAX: usize = 512;
/// Chunks that are decrypted before other tasks get their turn.
const CHUNKS_PER_TURN: usize = (1 << 20) / CHUNK_BYTES;

/// What a transfer ends with.
pub(super) type Outcome = (IoBuffer, Result<(), FabricError>);

/// What an encrypted transfer needs.
type Encryption<'a, F> = (&'a Rc<Guard<F>>, BulkSecret);

/// What is kept for the encrypted transfers with one peer.
#[derive(Default)]
pub(super) struct Transfers {
    /// Exposures of this side so far: for pulls, and for pushes.
    sources: u64,
    sinks: u64,
    /// The highest serial number of an exposure that this side has pulled from.
    pulled: u64,
    /// Pushes of this side so far.
    pushes: u64,
    /// Of pushes that have arrived, until a message takes them along.
    pub notes: Vec<Note>,
}

/// What encryption needs of the fabric below, beyond its trait.
pub(super) struct Carrier<F: Fabric> {
    /// For transfers, which do not borrow the endpoint.
    pub below: F,
    pub memory_of: MemoryOf<F>,
}

impl<F: Fabric> Guard<F> {
    fn carrier(&self) -> &Carrier<F> {
        self.carrier.get().expect("encryption is offered only with a carrier")
    }
}

impl Peer {
    /// The secret of the handshake in which this endpoint is `side`; `None` if bulk data is plain.
    fn secret(&self, side: Side) -> Result<Option<BulkSecret>, FabricError> {
        match (side, &self.call, &self.caller) {
            (Side::Caller, Call::Open(channel), _) => Ok(channel.bulk),
            (Side::Called, _, Some((_, channel))) => Ok(channel.bulk),
            _ => Err(FabricError::PeerGone),
        }
    }

    /// The secret of the peer's exposure `name`; `None` if bulk data is plain, and so has no name.
    fn secret_of(&self, name: Name) -> Result<Option<BulkSecret>, FabricError> {
        if self.secret(self.side())?.is_none() {
            return Ok(None);
        }
        let side = if name.owner() == Side::Caller { Side::Called } else { Side::Caller };
        self.secret(side).ok().flatten().map(Some).ok_or(FabricError::NotExposed)
    }
}

/// The arguments of a transfer in the fabric below, and what has to be done after it if it is encrypted.
pub(super) struct Begun<Then> {
    pub remote: RemoteBuffer,
    pub skip: u64,
    pub buffer: IoBuffer,
    pub then: Option<Then>,
}

/// An encrypted pull that is under way.
pub(super) struct Pull<F: Fabric> {
    guard: Rc<Guard<F>>,
    peer: PeerId,
    secret: BulkSecret,
    owner: Side,
    serial: u64,
    length: u64,
    span: Span,
}

/// An encrypted push that is under way.
pub(super) struct Push<F: Fabric> {
    guard: Rc<Guard<F>>,
    peer: PeerId,
    note: Note,
}

impl<F: Fabric> Secure<F> {
    pub(super) fn expose_to(
        &self,
        id: PeerId,
        buffer: IoBuffer,
        access: Access,
    ) -> Result<F::Exposed, (IoBuffer, FabricError)> {
        let plain = |buffer| self.below.expose(id, buffer, access);
        let Some(guard) = &self.guard else { return plain(buffer) };
        let mut peers = guard.peers.borrow_mut();
        let Some(peer) = peers.get_mut(&id) else { return Err((buffer, FabricError::PeerGone)) };
        let side = peer.side();
        let secret = match peer.secret(side) {
            Ok(Some(secret)) => secret,
            Ok(None) => return plain(buffer),
            Err(error) => return Err((buffer, error)),
        };
        let Transfers { sources, sinks, .. } = &mut peer.transfers;
        let serial = if access == Access::Read { sources } else { sinks };
        *serial += 1;
        let keys = (secret, side, *serial);
        guard.exposures.borrow_mut().expose(
            (&self.below, guard.carrier().memory_of),
            id,
            buffer,
            access,
            keys,
        )
    }

    /// The table that may know an exposure, and the memory by which it does.
    fn table_of<'a>(
        &'a self,
        exposed: &'a F::Exposed,
    ) -> Option<(&'a RefCell<Exposures>, &'a Rc<RefCell<IoBuffer>>)> {
        let guard = self.guard.as_ref()?;
        Some((&guard.exposures, (guard.carrier.get()?.memory_of)(exposed)))
    }

    pub(super) fn remote_of(&self, exposed: &F::Exposed) -> RemoteBuffer {
        let encrypted = self.table_of(exposed).and_then(|(table, memory)| table.borrow().remote(memory));
        encrypted.unwrap_or_else(|| self.below.remote(exposed))
    }

    pub(super) fn end_exposure(&self, exposed: F::Exposed, answered: bool) -> IoBuffer {
        let plain = self.table_of(&exposed).and_then(|(table, memory)| table.borrow_mut().remove(memory));
        match (plain.zip(self.guard.as_ref()), answered) {
            (None, true) => self.below.withdraw(exposed),
            (None, false) => self.below.withdraw_unanswered(exposed),
            (Some((plain, guard)), true) => {
                guard.exposures.borrow_mut().recycle(self.below.withdraw(exposed));
                plain
            }
            // The fabric below keeps the ciphertext for as long as the peer may use it.
            (Some((plain, _)), false) => plain,
        }
    }

    /// The guard and the secret of a transfer; `None` if it is plain, or moves nothing.
    fn encryption(
        &self,
        id: PeerId,
        remote: RemoteBuffer,
        buffer: &IoBuffer,
    ) -> Result<Option<Encryption<'_, F>>, FabricError> {
        let Some(guard) = self.guard.as_ref().filter(|_| !buffer.is_empty()) else { return Ok(None) };
        let peers = guard.peers.borrow();
        let secret = peers.get(&id).ok_or(FabricError::PeerGone)?.secret_of(Name::detach(remote, 0).0)?;
        Ok(secret.map(|secret| (guard, secret)))
    }

    pub(super) fn begin_pull(
        &self,
        id: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        mut buffer: IoBuffer,
    ) -> Result<Begun<Pull<F>>, (IoBuffer, FabricError)> {
        let (guard, secret) = match self.encryption(id, remote, &buffer) {
            Ok(Some(encryption)) => encryption,
            Ok(None) => return Ok(Begun { remote, skip, buffer, then: None }),
            Err(error) => return Err((buffer, error)),
        };
        let length = remote.length;
        let Some((span, sealed_length)) = Span::new(length, skip, buffer.len()).zip(sealed_length(length))
        else {
            return Err((buffer, FabricError::NotExposed));
        };
        let (name, remote) = Name::detach(remote, sealed_length);
        let (skip, bytes) = (span.sealed.start, (span.sealed.end - span.sealed.start) as usize);
        // The tags need room, too. The larger buffer comes back as spare memory, so later pulls have that room.
        if buffer.capacity() < bytes {
            buffer = IoBuffer::for_overwrite(bytes);
        }
        buffer.set_len(bytes);
        let serial = name.serial_near(guard.peers.borrow()[&id].transfers.pulled);
        let pull = Pull { guard: guard.clone(), peer: id, secret, owner: name.owner(), serial, length, span };
        Ok(Begun { remote, skip, buffer, then: Some(pull) })
    }

    pub(super) fn begin_push(
        &self,
        id: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        mut buffer: IoBuffer,
    ) -> Result<Begun<Push<F>>, (IoBuffer, FabricError)> {
        let (guard, secret) = match self.encryption(id, remote, &buffer) {
            Ok(Some(encryption)) => encryption,
            Ok(None) => return Ok(Begun { remote, skip, buffer, then: None }),
            Err(error) => return Err((buffer, error)),
        };
        let Ok(length) = u32::try_from(buffer.len()) else {
            let error = FabricError::TooLong { length: buffer.len() as u64, limit: u32::MAX.into() };
            return Err((buffer, error));
        };
        let (name, remote) = Name::detach(remote, remote.length);
        let mut peers = guard.peers.borrow_mut();
        let pushes = &mut peers.get_mut(&id).expect("it has a secret").transfers.pushes;
        *pushes += 1;
        let tag = secret.for_push(name.owner(), *pushes).seal(buffer.as_mut_slice());
        let note = Note {
            name: name.0.into(),
            length: length.into(),
            skip: skip.into(),
            number: (*pushes).into(),
            tag,
        };
        let push = Push { guard: guard.clone(), peer: id, note };
        Ok(Begun { remote, skip, buffer, then: Some(push) })
    }
}

impl<F: Fabric> Pull<F> {
    /// Decrypts what the fabric below has brought.
    pub async fn finish(self, (mut buffer, mut result): Outcome) -> Outcome {
        if result.is_ok() {
            result = self.decrypt(buffer.as_mut_slice()).await;
        }
        if result.is_err() {
            // It holds bytes that nobody vouches for, or those of an earlier request.
            buffer.as_mut_slice().fill(0);
        }
        buffer.set_len(self.span.wanted.len());
        (buffer, result)
    }

    async fn decrypt(&self, run: &mut [u8]) -> Result<(), FabricError> {
        let chunks = run.len().div_ceil(STRIDE_BYTES);
        for start in (0..chunks).step_by(CHUNKS_PER_TURN) {
            if start > 0 {
                give_way().await;
            }
            // Made for each turn: kept in this future, it would make that of each request larger.
            let key = self.secret.for_pulls(self.owner, self.serial, self.length);
            if !(start..chunks.min(start + CHUNKS_PER_TURN))
                .all(|index| key.open(run, self.span.first, index))
            {
                self.guard.end(&self.guard.carrier().below, self.peer, super::CHANGED);
                return Err(FabricError::Failed(super::CHANGED.to_owned()));
            }
        }
        if self.span.wanted.start > 0 {
            run.copy_within(self.span.wanted.clone(), 0);
        }
        if let Some(peer) = self.guard.peers.borrow_mut().get_mut(&self.peer) {
            peer.transfers.pulled = peer.transfers.pulled.max(self.serial);
        }
        Ok(())
    }
}

/// Lets the other tasks of this thread run once.
async fn give_way() {
    let mut is_first = true;
    poll_fn(|context| match mem::take(&mut is_first) {
        true => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
        false => Poll::Ready(()),
    })
    .await;
}

impl<F: Fabric> Push<F> {
    /// Has the next message tell the peer of the bytes that have arrived.
    pub fn finish(self) -> Result<(), FabricError> {
        let mut peers = self.guard.peers.borrow_mut();
        let peer = peers.get_mut(&self.peer).ok_or(FabricError::PeerGone)?;
        if peer.transfers.notes.len() >= NOTES_BATCH {
            match self.guard.send_notes(&self.guard.carrier().below, self.peer, peer) {
                Err(FabricError::Busy) if peer.transfers.notes.len() < NOTES_MAX => {}
                sent => sent?,
            }
        }
        peer.transfers.notes.push(self.note);
        Ok(())
    }
}
