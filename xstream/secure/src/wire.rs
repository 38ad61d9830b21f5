//! What a message begins with.
//!
//! | Kind | Then | From |
//! |---|---|---|
//! | [`Hello`](Kind::Hello) | who calls, and the first message of the handshake | the caller |
//! | [`Welcome`](Kind::Welcome) | the second one | who was called |
//! | [`Refused`](Kind::Refused) | why, as text. Anybody can write this: it ends a call, and nothing else | who was called |
//! | [`FromCaller`](Kind::FromCaller) | [`Number`], and encrypted message | the caller |
//! | [`FromCalled`](Kind::FromCalled) | the same | who was called |

use zerocopy::little_endian::U64;

/// Bytes of kind and number.
pub const HEADER_BYTES: usize = 1 + 8;
/// Bytes that a message has more than what it carries.
pub const OVERHEAD: usize = HEADER_BYTES + 16;
/// The longest message of a handshake.
pub const HANDSHAKE_BYTES_MAX: usize = 128;

/// The text of a refusal after which a caller gets a new key, and tries again.
pub const STALE_KEY: &str =
    "the key from this node's agent has expired; check the agent and the node's clock";

/// The refusal of any other key that has expired. Callers that renew their keys recognise this text.
pub const EXPIRED_KEY: &str = "the key has expired; ask for another one (dmg user add)";

/// What a message is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    Hello = 1,
    Welcome = 2,
    Refused = 3,
    FromCaller = 4,
    FromCalled = 5,
}

/// The number of an encrypted message, and its nonce. The top bit says that the plaintext begins with notes of pushes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Number(pub u64);

impl Number {
    const NOTES: u64 = 1 << 63;

    pub fn new(count: u64, has_notes: bool) -> Self {
        Self(if has_notes { count | Self::NOTES } else { count })
    }

    /// How many messages the sender has sent before.
    pub fn count(self) -> u64 {
        self.0 & !Self::NOTES
    }

    pub fn has_notes(self) -> bool {
        self.0 & Self::NOTES != 0
    }
}

/// Splits a message into its kind and the rest.
pub fn split(bytes: &[u8]) -> Option<(Kind, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    let kinds = [Kind::Hello, Kind::Welcome, Kind::Refused, Kind::FromCaller, Kind::FromCalled];
    Some((*kinds.get(usize::from(*first).checked_sub(1)?)?, rest))
}

/// Splits an encrypted message into its number and the rest.
pub fn numbered(bytes: &[u8]) -> Option<(Number, &[u8])> {
    let (number, rest) = zerocopy::FromBytes::read_from_prefix(bytes).ok()?;
    Some((Number(U64::get(number)), rest))
}
