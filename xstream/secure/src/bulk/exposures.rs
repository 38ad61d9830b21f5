//! What an endpoint has exposed in encrypted form, and the memory for that.

use std::collections::{BTreeMap, btree_map::Entry};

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
pub struct Place {
    peer: PeerId,
    takes_pushes: bool,
    name: Name,
}

struct Exposure<F: Fabric> {
    /// The ciphertext.
    below: F::Exposed,
    /// The owner's buffer.
    plain: IoBuffer,
    remote: RemoteBuffer,
    secret: BulkSecret,
}

/// All encrypted exposures of an endpoint.
pub struct Exposures<F: Fabric> {
    open: BTreeMap<Place, Exposure<F>>,
    /// Apart from the memory that [`IoBuffer`] keeps, which holds plaintext and will do so again.
    spare: Vec<IoBuffer>,
    /// Whether something was exposed since the last [`trim`](Self::trim).
    is_in_use: bool,
}

impl<F: Fabric> Default for Exposures<F> {
    fn default() -> Self {
        Self { open: BTreeMap::new(), spare: Vec::new(), is_in_use: false }
    }
}

impl<F: Fabric> Exposures<F> {
    /// Exposes ciphertext instead of `plain`. `serial` has never been used with this secret, side and access.
    pub fn expose(
        &mut self,
        below: &F,
        peer: PeerId,
        plain: IoBuffer,
        access: Access,
        (secret, owner, serial): (BulkSecret, Side, u64),
    ) -> Result<Place, (IoBuffer, FabricError)> {
        let (name, length) = (Name::new(owner, serial), plain.len() as u64);
        let ciphertext = match access {
            Access::Write => self.buffer(plain.len()),
            Access::Read => {
                let mut sealed = self.buffer(sealed_length(length).expect("it is in memory") as usize);
                secret.for_pulls(owner, serial, length).seal(plain.as_slice(), sealed.as_mut_slice());
                sealed
            }
        };
        let place = Place { peer, takes_pushes: access == Access::Write, name };
        // An exposure may outlive all other names. The next attempt has the next one.
        let Entry::Vacant(entry) = self.open.entry(place) else { return Err((plain, FabricError::Busy)) };
        let exposed = match below.expose(peer, ciphertext, access) {
            Ok(exposed) => exposed,
            Err((_, error)) => return Err((plain, error)),
        };
        let RemoteBuffer { key, offset, .. } = below.remote(&exposed);
        let Some(offset) = name.attach(offset) else {
            let what = "the provider's addresses of memory do not allow encryption: set bulk_encryption: off";
            return Err((plain, FabricError::Failed(what.to_owned())));
        };
        entry.insert(Exposure {
            below: exposed,
            plain,
            remote: RemoteBuffer { key, offset, length },
            secret,
        });
        Ok(place)
    }

    pub fn remote(&self, place: Place) -> RemoteBuffer {
        self.open[&place].remote
    }

    /// Ends an exposure whose request was answered, and keeps its memory for the next one.
    pub fn withdraw(&mut self, below: &F, place: Place) -> IoBuffer {
        let exposure = self.open.remove(&place).expect("an exposure is withdrawn once");
        let buffer = below.withdraw(exposure.below);
        let bytes: usize = self.spare.iter().chain([&buffer]).map(IoBuffer::capacity).sum();
        if self.spare.len() < SPARE_BUFFERS_MAX && bytes <= SPARE_BYTES_MAX {
            self.spare.push(buffer);
        }
        exposure.plain
    }

    /// Ends an exposure that the peer may still be using. The fabric below keeps the ciphertext for as long as that takes.
    pub fn revoke(&mut self, place: Place) -> Option<IoBuffer> {
        self.open.remove(&place).map(|exposure| exposure.plain)
    }

    /// Whether `peer` may push to any exposure.
    pub fn await_pushes_of(&self, peer: PeerId) -> bool {
        let place = |name| Place { peer, takes_pushes: true, name: Name(name) };
        self.open.range(place(0)..=place(u32::MAX)).next().is_some()
    }

    /// Decrypts a push into the owner's buffer. False: note and ciphertext do not fit together.
    #[must_use]
    pub fn take_push(&mut self, peer: PeerId, note: &Note) -> bool
    where
        F::Exposed: AsRef<[u8]>,
    {
        let name = Name(note.name.get());
        // The call may have been given up.
        let Some(exposure) = self.open.get_mut(&Place { peer, takes_pushes: true, name }) else {
            return true;
        };
        let Some(range) = note.range(exposure.plain.len()) else { return false };
        let text = &mut exposure.plain.as_mut_slice()[range.clone()];
        text.copy_from_slice(&exposure.below.as_ref()[range]);
        exposure.secret.for_push(name.owner(), note.number.get()).open(text, note.tag)
    }

    /// Frees the spare memory if nothing was exposed since the last call.
    pub fn trim(&mut self) {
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
