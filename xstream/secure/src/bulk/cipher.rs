//! The keys of transfers, and their use.

use blake2::{
    Blake2sMac256,
    digest::{KeyInit, Mac},
};
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    rand::{SecureRandom, SystemRandom},
};

use super::layout::{CHUNK_BYTES, STRIDE_BYTES, Side, TAG_BYTES};
use crate::keys::Key;

/// What both sides of one handshake know, and nobody else.
#[derive(Clone, Copy, Debug)]
pub struct BulkSecret(pub Key);

impl BulkSecret {
    pub fn random() -> Option<Self> {
        let mut bytes = [0; 32];
        SystemRandom::new().fill(&mut bytes).ok().map(|()| Self(Key(bytes)))
    }

    /// The key of an exposure of `length` bytes for pulls.
    pub fn for_pulls(&self, owner: Side, serial: u64, length: u64) -> PullKey {
        PullKey { key: self.derive(b"pull", owner, serial), length }
    }

    /// The key of one push to memory of `owner`.
    pub fn for_push(&self, owner: Side, number: u64) -> PushKey {
        PushKey(self.derive(b"push", owner, number))
    }

    /// The key of the messages that `sender` sends in one epoch.
    pub fn for_messages(&self, sender: Side, epoch: u64) -> LessSafeKey {
        self.derive(b"mesg", sender, epoch)
    }

    fn derive(&self, purpose: &[u8; 4], owner: Side, number: u64) -> LessSafeKey {
        let mut mac = Blake2sMac256::new_from_slice(&self.0.0).expect("BLAKE2s takes keys of 32 bytes");
        mac.update(purpose);
        mac.update(&[owner as u8]);
        mac.update(&number.to_le_bytes());
        let key = UnboundKey::new(&AES_256_GCM, &mac.finalize().into_bytes());
        LessSafeKey::new(key.expect("AES-256 takes keys of 32 bytes"))
    }
}

pub fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// Encrypts one exposure. The nonce of a chunk is its number.
pub struct PullKey {
    key: LessSafeKey,
    length: u64,
}

impl PullKey {
    /// Writes the encrypted copy of `plain` to `sealed`. Each chunk is encrypted while its copy is in the cache.
    pub fn seal(self, plain: &[u8], sealed: &mut [u8]) {
        for ((chunk, place), number) in
            plain.chunks(CHUNK_BYTES).zip(sealed.chunks_mut(STRIDE_BYTES)).zip(0..)
        {
            self.seal_chunk(number, chunk, place);
        }
    }

    /// The same for memory that peers can read meanwhile: no plaintext gets there.
    pub fn seal_in_public(self, plain: &[u8], sealed: &mut [u8]) {
        let mut private = [0; STRIDE_BYTES];
        for ((chunk, place), number) in
            plain.chunks(CHUNK_BYTES).zip(sealed.chunks_mut(STRIDE_BYTES)).zip(0..)
        {
            let private = &mut private[..place.len()];
            self.seal_chunk(number, chunk, private);
            place.copy_from_slice(private);
        }
    }

    #[inline]
    fn seal_chunk(&self, number: u64, chunk: &[u8], place: &mut [u8]) {
        let (text, tag) = place.split_at_mut(chunk.len());
        text.copy_from_slice(chunk);
        let made =
            self.key.seal_in_place_separate_tag(nonce(number), Aad::from(self.length.to_le_bytes()), text);
        tag.copy_from_slice(made.expect("a chunk is short enough").as_ref());
    }

    /// Decrypts the chunk at `index` of a run that begins with chunk `first`. The plaintext moves down over the tags of the chunks
    /// before it, at no cost. So a run that is opened in order ends as contiguous plaintext.
    #[must_use]
    pub fn open(&self, run: &mut [u8], first: u64, index: usize) -> bool {
        let end = run.len().min((index + 1) * STRIDE_BYTES);
        let (nonce, aad) = (nonce(first + index as u64), Aad::from(self.length.to_le_bytes()));
        self.key.open_within(nonce, aad, &mut run[index * CHUNK_BYTES..end], index * TAG_BYTES..).is_ok()
    }
}

/// Encrypts one push. The place needs no associated data: it travels beside the tag, in an encrypted message.
pub struct PushKey(LessSafeKey);

impl PushKey {
    /// Encrypts less than 4 GiB in place, and returns the tag.
    pub fn seal(self, text: &mut [u8]) -> [u8; TAG_BYTES] {
        let tag = self.0.seal_in_place_separate_tag(nonce(0), Aad::empty(), text);
        tag.expect("GCM takes 64 GiB").as_ref().try_into().expect("a tag has 16 bytes")
    }

    /// Decrypts in place. False: the tag does not fit, and `text` holds zeros.
    #[must_use]
    pub fn open(self, text: &mut [u8], tag: [u8; TAG_BYTES]) -> bool {
        let fits = self.0.open_in_place_separate_tag(nonce(0), Aad::empty(), tag.into(), text, 0..).is_ok();
        if !fits {
            text.fill(0);
        }
        fits
    }
}
