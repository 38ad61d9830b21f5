//! Encryption of bulk data, with AES-256-GCM. The fabric below moves ciphertext only.
//!
//! One side *exposes* memory, and the other one *pulls* from it or *pushes* to it.
//!
//! * For a pull, an encrypted copy is exposed, with a tag after each chunk. Its key follows from the secret of the handshake and from a
//!   serial number, which travels within the [`RemoteBuffer`](daos_xstream::RemoteBuffer) of the request. So a pull needs no further
//!   message, and the side that pulls keeps nothing for an exposure.
//! * For a push, scratch memory is exposed. The side that pushes encrypts in place, under a key for this push alone. A
//!   [`Note`](layout::Note) with range and tag rides on its next message, which usually is the reply.
//!
//! # Invariants
//!
//! * No key encrypts twice under one nonce. Serial numbers and numbers of pushes only rise, and the side that encrypts counts them.
//! * Ciphertext opens only at its place: exposure, length, chunk and direction go into key, nonce or associated data.
//! * Ciphertext is copied out of exposed memory before it is checked. The owner's buffer is never exposed.
//! * A tag that does not fit, or a missing message that may have had notes, ends the connection before a later message is handed up.
//!   So a call fails, and never succeeds with wrong or missing data.

pub(crate) mod cipher;
pub(crate) mod exposures;
pub(crate) mod layout;

/// Whether bulk data is encrypted. Both sides of a connection agree on that in the handshake, which nobody else can change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BulkEncryption {
    /// Never.
    Off,
    /// With each peer that offers it, too.
    Offered,
    /// Always. Other peers are refused.
    #[default]
    Required,
}
