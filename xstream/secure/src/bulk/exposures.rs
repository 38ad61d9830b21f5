//! What an endpoint has exposed in encrypted form, and the memory for that.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::{Rc, Weak},
};

use daos_xstream::{Access, BLOCK_BYTES, Fabric, FabricError, IoBuffer, PeerId, RemoteBuffer};

use super::{
    cipher::BulkSecret,
    layout::{Name, Note, Side, sealed_length},
};

/// Buffers for ciphertext that are kept for later exposures, and their bytes.
const SPARE_BUFFERS_MAX: usize = 64;
const SPARE_BYTES_MAX: usize = 40 << 20;

/// The place of an exposure in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    peer: PeerId,
    takes_pushes: bool,
    name: Name,
}

struct Exposure {
    /// It ends with the exposure of the fabric below, which the owner holds.
    ciphertext: Weak<RefCell<IoBuffer>>,
    /// The owner's buffer.
    plain: IoBuffer,
    remote: RemoteBuffer,
    secret: BulkSecret,
}

impl Exposure {
    fn is_revoked(&self) -> bool {
        self.ciphertext.strong_count() == 0
    }
}

/// Shows the memory of an exposure of the fabric below.
pub type MemoryOf<F> = fn(&<F as Fabric>::Exposed) -> &Rc<RefCell<IoBuffer>>;

/// All encrypted exposures of an endpoint.
#[derive(Default)]
pub struct Exposures {
    open: BTreeMap<Place, Exposure>,
    /// By the address of the ciphertext's `Rc`, which the weak reference in `open` keeps from being used again.
    places: BTreeMap<*const RefCell<IoBuffer>, Place>,
    /// The number of entries at which those of dropped exposures are removed.
    sweep_at: usize,
    /// Apart from the memory that [`IoBuffer`] keeps, which holds plaintext and will do so again.
    spare: Vec<IoBuffer>,
    /// Whether something was exposed since the last [`trim`](Self::trim).
    is_in_use: bool,
}

impl Exposures {
    /// Exposes ciphertext instead of `plain`. `serial` has never been used with this secret, side and access.
    pub fn expose<F: Fabric>(
        &mut self,
        (below, memory_of): (&F, MemoryOf<F>),
        peer: PeerId,
        plain: IoBuffer,
        access: Access,
        (secret, owner, serial): (BulkSecret, Side, u64),
    ) -> Result<F::Exposed, (IoBuffer, FabricError)> {
        if self.open.len() >= self.sweep_at {
            self.sweep();
        }
        let (name, length) = (Name::new(owner, serial), plain.len() as u64);
        let place = Place { peer, takes_pushes: access == Access::Write, name };
        // An exposure may outlive all other names. The next attempt has the next one.
        if self.open.contains_key(&place) {
            return Err((plain, FabricError::Busy));
        }
        let bytes = match access {
            Access::Write => plain.len(),
            Access::Read => sealed_length(length).expect("it is in memory") as usize,
        };
        let key = || (access == Access::Read).then(|| secret.for_pulls(owner, serial, length));
        let mut fill =
            |kept: &mut [u8]| key().into_iter().for_each(|key| key.seal_in_public(plain.as_slice(), kept));
        let exposed = below.expose_ciphertext(peer, (bytes, access), &mut fill).unwrap_or_else(|| {
            let mut ciphertext = self.buffer(bytes);
            key().into_iter().for_each(|key| key.seal(plain.as_slice(), ciphertext.as_mut_slice()));
            below.expose(peer, ciphertext, access).map_err(|(_, error)| error)
        });
        let exposed = match exposed {
            Ok(exposed) => exposed,
            Err(error) => return Err((plain, error)),
        };
        let RemoteBuffer { key, offset, .. } = below.remote(&exposed);
        let Some(offset) = name.attach(offset) else {
            let what = "the provider's addresses of memory do not allow encryption: set bulk_encryption: off";
            return Err((plain, FabricError::Failed(what.to_owned())));
        };
        let (ciphertext, remote) = (Rc::downgrade(memory_of(&exposed)), RemoteBuffer { key, offset, length });
        self.places.insert(ciphertext.as_ptr(), place);
        self.open.insert(place, Exposure { ciphertext, plain, remote, secret });
        Ok(exposed)
    }

    /// The name of the exposure of this memory; `None` if it is plain.
    pub fn remote(&self, memory: &Rc<RefCell<IoBuffer>>) -> Option<RemoteBuffer> {
        self.places.get(&Rc::as_ptr(memory)).map(|place| self.open[place].remote)
    }

    /// Forgets the exposure of this memory, and returns the owner's buffer; `None` if it is plain.
    pub fn remove(&mut self, memory: &Rc<RefCell<IoBuffer>>) -> Option<IoBuffer> {
        let place = self.places.remove(&Rc::as_ptr(memory))?;
        self.open.remove(&place).map(|exposure| exposure.plain)
    }

    /// Keeps the memory of an exposure that has ended for the next one.
    pub fn recycle(&mut self, ciphertext: IoBuffer) {
        let bytes: usize = self.spare.iter().chain([&ciphertext]).map(IoBuffer::capacity).sum();
        if !ciphertext.is_empty() && self.spare.len() < SPARE_BUFFERS_MAX && bytes <= SPARE_BYTES_MAX {
            self.spare.push(ciphertext);
        }
    }

    /// Whether `peer` may push to any exposure.
    pub fn await_pushes_of(&self, peer: PeerId) -> bool {
        let place = |name| Place { peer, takes_pushes: true, name: Name(name) };
        self.open.range(place(0)..=place(u32::MAX)).any(|(_, exposure)| !exposure.is_revoked())
    }

    /// Decrypts a push into the owner's buffer. False: note and ciphertext do not fit together.
    #[must_use]
    pub fn take_push(&mut self, peer: PeerId, note: &Note) -> bool {
        let name = Name(note.name.get());
        let exposure = self.open.get_mut(&Place { peer, takes_pushes: true, name });
        // The call may have been given up.
        let Some((ciphertext, exposure)) = exposure.and_then(|open| Some((open.ciphertext.upgrade()?, open)))
        else {
            return true;
        };
        let Some(range) = note.range(exposure.plain.len()) else { return false };
        let text = &mut exposure.plain.as_mut_slice()[range.clone()];
        text.copy_from_slice(&ciphertext.borrow().as_slice()[range]);
        exposure.secret.for_push(name.owner(), note.number.get()).open(text, note.tag)
    }

    /// Frees the owners' buffers of exposures that were dropped.
    fn sweep(&mut self) {
        self.open.retain(|_, exposure| !exposure.is_revoked());
        self.places.retain(|_, place| self.open.contains_key(place));
        self.sweep_at = 2 * self.open.len() + 1;
    }

    /// Frees what dropped exposures have left, and the spare memory if nothing was exposed since the last call.
    pub fn trim(&mut self) {
        self.sweep();
        if !std::mem::take(&mut self.is_in_use) {
            self.spare.clear();
        }
    }

    /// Memory for `length` bytes of ciphertext. The buffer that was used last is the one most likely to be in the cache.
    fn buffer(&mut self, length: usize) -> IoBuffer {
        self.is_in_use = true;
        let fitting = length..=2 * length + BLOCK_BYTES;
        let Some(index) = self.spare.iter().rposition(|buffer| fitting.contains(&buffer.capacity())) else {
            // Sizes have changed, perhaps: the oldest buffer makes room for this one.
            if !self.spare.is_empty() {
                self.spare.remove(0);
            }
            return IoBuffer::zeroed(length);
        };
        let mut buffer = self.spare.remove(index);
        buffer.set_len(length);
        buffer
    }
}
