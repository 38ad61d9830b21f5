//! One handshake, and the keys that came of it.
//!
//! The pattern is Noise's `NNpsk0`: both sides make a fresh pair of keys, and the key that both know goes into the first message. So what was
//! said stays secret even if that key becomes known later.
//!
//! The payloads of the two messages settle the encryption of bulk data. They are encrypted and authenticated, so nobody can strip the
//! offer. The first one is the byte [`BULK`], and the second one that byte and a random secret. Without an offer a payload is empty.
//! Earlier releases send empty payloads and ignore others. Further bits and bytes are ignored here, too.

use snow::{Builder, HandshakeState, StatelessTransportState};

use crate::{
    bulk::cipher::BulkSecret,
    keys::Key,
    wire::{self, HANDSHAKE_BYTES_MAX, HEADER_BYTES, Kind, Number, OVERHEAD},
};

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";
/// Both sides mix this in: another version of this protocol has another text.
const PROLOGUE: &[u8] = b"daos-rs secure 1";

/// The bit of a payload's first byte that offers encrypted bulk data.
const BULK: u8 = 1;

/// A handshake that this side has begun.
pub struct Greeting(HandshakeState);

fn builder(key: &Key) -> Builder<'_> {
    let pattern = PATTERN.parse().expect("the pattern is well-formed");
    let builder = Builder::new(pattern).prologue(PROLOGUE).expect("it is set once");
    builder.psk(0, &key.0).expect("it is set once")
}

impl Greeting {
    /// Begins; returns the first message, too.
    pub fn new(key: &Key, offers_bulk: bool) -> (Self, Vec<u8>) {
        let mut handshake = builder(key).build_initiator().expect("nothing is missing");
        let mut message = vec![0; HANDSHAKE_BYTES_MAX];
        let offer: &[u8] = if offers_bulk { &[BULK] } else { &[] };
        let length = handshake.write_message(offer, &mut message).expect("it is the first to write");
        message.truncate(length);
        (Self(handshake), message)
    }

    /// Takes the answer. `None`: who has answered does not know the key.
    pub fn finish(mut self, answer: &[u8]) -> Option<Channel> {
        let mut payload = [0; HANDSHAKE_BYTES_MAX];
        let length = self.0.read_message(answer, &mut payload).ok()?;
        let bulk = match after_offer(&payload[..length]) {
            Some(rest) => Some(BulkSecret(Key(*rest.first_chunk()?))),
            None => None,
        };
        Channel::new(self.0, bulk)
    }
}

/// The rest of a payload that offers encrypted bulk data.
fn after_offer(payload: &[u8]) -> Option<&[u8]> {
    payload.split_first().filter(|(flags, _)| **flags & BULK != 0).map(|(_, rest)| rest)
}

/// Answers a first message. `None`: who has sent it does not know the key.
pub fn answer(key: &Key, message: &[u8], offers_bulk: bool) -> Option<(Channel, Vec<u8>)> {
    let mut handshake = builder(key).build_responder().expect("nothing is missing");
    let mut payload = [0; HANDSHAKE_BYTES_MAX];
    let length = handshake.read_message(message, &mut payload).ok()?;
    let is_agreed = offers_bulk && after_offer(&payload[..length]).is_some();
    let bulk = if is_agreed { Some(BulkSecret::random()?) } else { None };
    let payload = bulk.map_or_else(Vec::new, |BulkSecret(Key(secret))| [&[BULK][..], &secret].concat());
    let mut answer = vec![0; HANDSHAKE_BYTES_MAX];
    let length = handshake.write_message(&payload, &mut answer).ok()?;
    answer.truncate(length);
    Some((Channel::new(handshake, bulk)?, answer))
}

/// Messages in both directions, each under a number of its own.
pub struct Channel {
    keys: StatelessTransportState,
    /// Numbers below this one have come, or will not be taken any more.
    expected: u64,
    /// `None`: bulk data is plain.
    pub bulk: Option<BulkSecret>,
}

impl Channel {
    fn new(handshake: HandshakeState, bulk: Option<BulkSecret>) -> Option<Self> {
        Some(Self { keys: handshake.into_stateless_transport_mode().ok()?, expected: 0, bulk })
    }

    /// Writes the message that carries `plain` to `message`. No message with this number may have been sent before.
    pub fn seal(&self, kind: Kind, number: Number, plain: &[u8], message: &mut Vec<u8>) {
        message.resize(plain.len() + OVERHEAD, 0);
        message[0] = kind as u8;
        message[1..HEADER_BYTES].copy_from_slice(&number.0.to_le_bytes());
        let written = self.keys.write_message(number.0, plain, &mut message[HEADER_BYTES..]);
        assert_eq!(written.ok(), Some(plain.len() + OVERHEAD - HEADER_BYTES), "the room is what is needed");
    }

    /// Writes what a message carries to `plain`. `None`: it was not sealed for this channel, was changed, or has come before.
    pub fn open(&mut self, numbered: &[u8], plain: &mut Vec<u8>) -> Option<Number> {
        let (number, sealed) =
            wire::numbered(numbered).filter(|(number, _)| number.count() >= self.expected)?;
        plain.resize(sealed.len(), 0);
        let length = self.keys.read_message(number.0, sealed, plain).ok()?;
        plain.truncate(length);
        self.expected = number.count() + 1;
        Some(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (Channel, Channel) {
        let key = Key([7; 32]);
        let (greeting, hello) = Greeting::new(&key, true);
        let (called, welcome) = answer(&key, &hello, true).expect("the same key");
        (greeting.finish(&welcome).expect("the same key"), called)
    }

    #[test]
    fn what_was_changed_or_repeated_is_dropped() {
        let (mut caller, mut called) = pair();
        let (mut first, mut second, mut plain) = (Vec::new(), Vec::new(), Vec::new());
        caller.seal(Kind::FromCaller, Number(0), b"one", &mut first);
        caller.seal(Kind::FromCaller, Number(1), b"two", &mut second);
        for at in 1..first.len() {
            let mut changed = first.clone();
            changed[at] ^= 1;
            assert!(called.open(&changed[1..], &mut plain).is_none(), "byte {at}");
        }
        assert!(called.open(&first[1..], &mut plain).is_some() && plain == b"one");
        assert!(called.open(&first[1..], &mut plain).is_none(), "it has come before");
        assert!(called.open(&second[1..], &mut plain).is_some() && plain == b"two");
        assert!(called.open(&first[1..], &mut plain).is_none(), "it is older than the last one");
        assert!(caller.open(&second[1..], &mut plain).is_none(), "nobody hears his own words from the other");
    }

    #[test]
    fn a_lost_message_does_not_end_a_channel() {
        let (caller, mut called) = pair();
        let (mut message, mut plain) = (Vec::new(), Vec::new());
        caller.seal(Kind::FromCaller, Number(0), b"lost", &mut message);
        caller.seal(Kind::FromCaller, Number(1), b"", &mut message);
        assert!(called.open(&message[1..], &mut plain).is_some() && plain.is_empty());
    }

    #[test]
    fn an_old_handshake_opens_no_channel() {
        let key = Key([7; 32]);
        let (greeting, hello) = Greeting::new(&key, true);
        let (_, welcome) = answer(&key, &hello, true).expect("the same key");
        let caller = greeting.finish(&welcome).expect("the same key");
        // Somebody repeats what he has recorded.
        let (mut again, _) = answer(&key, &hello, true).expect("it is well-formed");
        let (mut message, mut plain) = (Vec::new(), Vec::new());
        caller.seal(Kind::FromCaller, Number(0), b"old words", &mut message);
        assert!(again.open(&message[1..], &mut plain).is_none());
        assert!(answer(&Key([8; 32]), &hello, true).is_none());
    }
}
