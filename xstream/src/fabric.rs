//! Messages and bulk transfers between processes.
//!
//! A message is one datagram-like unit up to [`Fabric::message_bytes_max`]; delivery is reliable and in order while the
//! peer lives, and undefined once it does not. Larger data goes by bulk: the *client* exposes a buffer for the time of one
//! request and the *engine* reads or writes it. An engine never exposes memory.

use std::{fmt, future::Future, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{FabricCounters, Groups, IoBuffer, TooManyGroups};

/// A peer of this endpoint: a slot and its generation, so that a number is never used for two peers.
/// Fabrics leave the top two bits 0. [`Pair`](crate::Pair) marks its second fabric's peers with the first, and the network with the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(pub u64);

/// Where an endpoint can be reached, in the form `FABRIC://REST`: `tcp://127.0.0.1:10416`, `local:///run/daos/0.sock#0`,
/// `sim://3.0`. Fabrics parse the rest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Address(String);

impl Address {
    /// The part before `://`: which fabric speaks this address.
    pub fn fabric(&self) -> &str {
        self.0.split_once("://").map_or("", |(fabric, _)| fabric)
    }

    /// The part after `://`, whose meaning is the fabric's.
    pub fn rest(&self) -> &str {
        self.0.split_once("://").map_or("", |(_, rest)| rest)
    }

    /// What the xstreams of one engine have in common: the address without its last number, such as a port.
    ///
    /// ```
    /// let common = |text: &str| text.parse::<daos_xstream::Address>().unwrap().without_xstream().to_owned();
    /// assert_eq!(common("tcp://10.0.0.1:10416"), "tcp://10.0.0.1:");
    /// assert_eq!(common("local:///run/daos/0.sock#12"), "local:///run/daos/0.sock#");
    /// ```
    pub fn without_xstream(&self) -> &str {
        self.0.trim_end_matches(|character: char| character.is_ascii_digit())
    }
}

impl FromStr for Address {
    type Err = FabricError;

    fn from_str(text: &str) -> Result<Self, FabricError> {
        match text.split_once("://") {
            Some((fabric, rest)) if !fabric.is_empty() && !rest.is_empty() => Ok(Self(text.to_owned())),
            _ => Err(FabricError::BadAddress(format!("{text:?} is not of the form FABRIC://PLACE"))),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Who a peer is, as far as something better than the peer itself vouches for it: on `local` the kernel, over a network a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// Process ID; 0 if it is on another node, and `u32::MAX` if it is in a PID namespace that this process cannot see.
    pub pid: u32,
    /// User ID.
    pub uid: u32,
    /// Group ID.
    pub gid: u32,
    /// It is an engine of this system.
    pub is_engine: bool,
}

/// What the engine may do with an exposed buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The engine reads it: data of a write.
    Read,
    /// The engine writes it: room for the data of a read.
    Write,
}

/// Names memory that a client has exposed; travels in a request. Its numbers mean something only to the fabric that made
/// it, and to an engine they are untrusted: a wrong one makes the transfer fail, nothing else.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Default,
    zerocopy::FromBytes,
    zerocopy::IntoBytes,
    zerocopy::Immutable,
    zerocopy::KnownLayout,
)]
#[repr(C)]
pub struct RemoteBuffer {
    /// Chosen for this exposure. It is random where other peers could use it.
    pub key: u64,
    /// Where the buffer starts, in the fabric's terms. Nobody else changes it: a transfer says how much it skips.
    pub offset: u64,
    /// Bytes.
    pub length: u64,
}

/// What a fabric reports when it is polled.
pub trait Sink {
    /// A message from `peer`. The bytes are private to this process and do not change, and are gone after the call.
    fn message(&mut self, peer: PeerId, bytes: &[u8]);
    /// `peer` is gone; its number will not come again and everything the fabric held for it is released.
    fn closed(&mut self, peer: PeerId);
}

/// One endpoint: the way of one xstream, or one client, to other processes.
pub trait Fabric: 'static {
    /// A buffer exposed to a peer. Dropping it revokes the key; the engine's access fails from then on.
    type Exposed: 'static;

    /// Where others reach this endpoint; empty for a client that cannot be called.
    fn addresses(&self) -> Vec<Address>;

    /// Finds or makes the peer at `address`. The connection itself may come about with the first message.
    fn connect(&self, address: &Address) -> impl Future<Output = Result<PeerId, FabricError>>;

    /// Hands each fabric's name (`local`, `socket`, `ofi`) and counters to `visit`; an endpoint that joins several calls it for each. Cheap,
    /// but not meant for every request.
    fn visit_counters(&self, visit: &mut dyn FnMut(&'static str, FabricCounters)) {
        let _ = visit;
    }

    /// Forgets a peer and releases everything held for it. Transfers under way end with [`FabricError::PeerGone`].
    /// Nothing of this peer is handed up afterwards, not even [`Sink::closed`]. A peer that is not known is no error.
    fn disconnect(&self, peer: PeerId);

    /// Reports that `peer` has proved its identity to a layer above. A fabric may limit and end peers that never do.
    fn admit(&self, peer: PeerId) {
        let _ = peer;
    }

    /// Who `peer` is, where something vouches for it.
    fn credentials(&self, peer: PeerId) -> Option<Credentials>;

    /// The supplementary groups of `peer`, from the same source as its [credentials](Self::credentials).
    /// Not meant for every request. A fabric that wraps another one must pass this on.
    fn groups(&self, peer: PeerId) -> Result<Groups, TooManyGroups> {
        let _ = peer;
        Ok(Groups::default())
    }

    /// Whether the agent of another node vouches for `peer`. A fabric that wraps another one must pass this on.
    fn is_from_agent(&self, peer: PeerId) -> bool {
        let _ = peer;
        false
    }

    /// The longest message that can be sent to every peer, in bytes.
    fn message_bytes_max(&self) -> usize;

    /// The longest message to `peer`, which may be more: an endpoint may reach different peers by different ways.
    fn message_bytes_max_to(&self, peer: PeerId) -> usize {
        let _ = peer;
        self.message_bytes_max()
    }

    /// Whether a send to `peer` costs so much that small messages should share one. A fabric that wraps another one must pass this on.
    fn prefers_batches(&self, peer: PeerId) -> bool {
        let _ = peer;
        false
    }

    /// Whether a send to `peer` would surely be [busy](FabricError::Busy) now, so that preparing a message is a waste.
    fn is_stalled(&self, peer: PeerId) -> bool {
        let _ = peer;
        false
    }

    /// Says that nobody waits for the next message to `peer`. It may leave with the one after it, or a few polls later.
    /// Without either it leaves within a quarter of a second. A fabric that wraps another one must pass this on.
    fn expect_more(&self, peer: PeerId) {
        let _ = peer;
    }

    /// Sends the concatenation of `parts` as one message, and copies it before it returns. [`FabricError::Busy`] means
    /// that nothing was sent and the caller may try again after progress.
    fn send(&self, peer: PeerId, parts: &[&[u8]]) -> Result<(), FabricError>;

    /// Moves the endpoint forward and hands what has arrived to `sink`, at most `limit` messages. Returns how many
    /// things happened.
    ///
    /// The sink may call every method of the same endpoint but `poll` itself: a message is often answered while it is
    /// handed up. So no borrow of the endpoint's state may be held while the sink runs.
    fn poll(&self, limit: usize, sink: &mut impl Sink) -> usize;

    /// Exposes `buffer` to `peer`. With an error the buffer comes back: its data may be sent again.
    fn expose(
        &self,
        peer: PeerId,
        buffer: IoBuffer,
        access: Access,
    ) -> Result<Self::Exposed, (IoBuffer, FabricError)>;

    /// Exposes `length` bytes of the fabric's own memory for ciphertext, after `fill` has had them. `None`: it keeps no such memory.
    ///
    /// The memory stays registered afterwards, so any peer may read or change it at any time, also during `fill`.
    /// Its withdrawal returns an empty buffer.
    #[doc(hidden)]
    fn expose_ciphertext(
        &self,
        peer: PeerId,
        (length, access): (usize, Access),
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Option<Result<Self::Exposed, FabricError>> {
        let _ = (peer, length, access, fill);
        None
    }

    /// The name of an exposed buffer, to be sent in a request.
    fn remote(&self, exposed: &Self::Exposed) -> RemoteBuffer;

    /// Revokes an exposure and gives the buffer back, with what the peer wrote to it. For after the peer's answer: a peer
    /// answers when its transfers have ended.
    fn withdraw(&self, exposed: Self::Exposed) -> IoBuffer;

    /// Revokes an exposure whose request was not answered. The peer may still be at it. So the buffer that comes back
    /// is one that the peer cannot reach, with the content of the exposed one.
    fn withdraw_unanswered(&self, exposed: Self::Exposed) -> IoBuffer {
        self.withdraw(exposed)
    }

    /// Fills `buffer` (its length in use) from `remote`, `skip` bytes after its start. The buffer that comes back may be other memory.
    /// `remote` has the length with which it was exposed.
    fn read(
        &self,
        peer: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), FabricError>)> + 'static;

    /// Writes the bytes in use of `buffer` to `remote`, `skip` bytes after its start. When it completes the bytes are
    /// where the peer sees them before it sees any message sent afterwards.
    ///
    /// A fabric may encrypt in place, so the content of the buffer that comes back is undefined. Writes to one exposure must not
    /// overlap: a fabric may end the connection over that.
    fn write(
        &self,
        peer: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), FabricError>)> + 'static;
}

/// Why the fabric could not do something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FabricError {
    /// The queue to the peer is full. Nothing was sent; retry after progress.
    #[error("the queue to the peer is full")]
    Busy,
    /// The peer is not there any more. Whether earlier messages reached it is unknown. Connect again.
    #[error("the peer is gone")]
    PeerGone,
    /// Nobody answers at the address. Nothing was sent; a retry helps once somebody does.
    #[error("nobody answers at {0}")]
    Unreachable(String),
    /// Who answers does not let this process in. The text says why. A retry cannot help.
    #[error("not let in: {0}")]
    Refused(String),
    /// The text is no address of this fabric. A retry cannot help.
    #[error("bad address: {0}")]
    BadAddress(String),
    /// The message or transfer exceeds a limit. Nothing was sent.
    #[error("{length} bytes exceed the limit of {limit}")]
    TooLong {
        /// Bytes asked for.
        length: u64,
        /// Bytes allowed.
        limit: u64,
    },
    /// The remote buffer is not exposed, or not for this. No byte was moved.
    #[error("the peer has not exposed that memory")]
    NotExposed,
    /// The machine lacks this fabric, or the fabric failed. The text says how.
    #[error("{0}")]
    Failed(String),
}
