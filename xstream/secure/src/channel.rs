//! One handshake, and the keys that came of it.
//!
//! The pattern is Noise's `NNpsk0`: both sides make a fresh pair of keys, and the key that both know goes into the first message. So what was
//! said stays secret even if that key becomes known later.
//!
//! The payloads of the two messages settle the ciphers. They are encrypted and authenticated, so nobody can strip an offer.
//! The first one is a byte of offers: [`BULK`] and [`GCM`]. The second one has those that both sides make, and a random secret; without any it is empty.
//! Further bits and bytes are ignored. Release 0.4.0 does not offer [`GCM`], so its messages take the cipher of the pattern.

use ring::aead::{Aad, LessSafeKey};
use snow::{Builder, HandshakeState, StatelessTransportState};

use crate::{
    bulk::{
        cipher::{BulkSecret, nonce},
        layout::Side,
    },
    keys::Key,
    wire::{self, HANDSHAKE_BYTES_MAX, HEADER_BYTES, Kind, Number, OVERHEAD},
};

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";
/// Both sides mix this in: another version of this protocol has another text.
const PROLOGUE: &[u8] = b"daos-rs secure 1";

/// The bit of a payload's first byte that offers encrypted bulk data.
const BULK: u8 = 1;
/// The bit that offers AES-GCM for messages, which is several times as fast as ChaCha20-Poly1305.
const GCM: u8 = 2;

/// A key of AES-GCM seals 2^20 messages. That is below the limit of TLS 1.3 for records of the same length (RFC 8446, 5.5).
const EPOCH_BITS: u32 = 20;

fn offers(has_bulk: bool) -> u8 {
    if has_bulk { BULK | GCM } else { GCM }
}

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
        Self::offering(key, offers(offers_bulk))
    }

    fn offering(key: &Key, offers: u8) -> (Self, Vec<u8>) {
        let mut handshake = builder(key).build_initiator().expect("nothing is missing");
        let mut message = vec![0; HANDSHAKE_BYTES_MAX];
        let length = handshake.write_message(&[offers], &mut message).expect("it is the first to write");
        message.truncate(length);
        (Self(handshake), message)
    }

    /// Takes the answer. `None`: who has answered does not know the key.
    pub fn finish(mut self, answer: &[u8]) -> Option<Channel> {
        let mut payload = [0; HANDSHAKE_BYTES_MAX];
        let length = self.0.read_message(answer, &mut payload).ok()?;
        let agreed = match payload[..length].split_first() {
            Some((agreed, rest)) => Some((*agreed, BulkSecret(Key(*rest.first_chunk()?)))),
            None => None,
        };
        Channel::new(self.0, agreed, [Side::Caller, Side::Called])
    }
}

/// Answers a first message. `None`: who has sent it does not know the key.
pub fn answer(key: &Key, message: &[u8], offers_bulk: bool) -> Option<(Channel, Vec<u8>)> {
    let mut handshake = builder(key).build_responder().expect("nothing is missing");
    let mut payload = [0; HANDSHAKE_BYTES_MAX];
    let length = handshake.read_message(message, &mut payload).ok()?;
    let common = payload[..length].first().map_or(0, |offered| offered & offers(offers_bulk));
    let agreed = if common != 0 { Some((common, BulkSecret::random()?)) } else { None };
    let payload =
        agreed.map_or_else(Vec::new, |(common, BulkSecret(Key(secret)))| [&[common][..], &secret].concat());
    let mut answer = vec![0; HANDSHAKE_BYTES_MAX];
    let length = handshake.write_message(&payload, &mut answer).ok()?;
    answer.truncate(length);
    Some((Channel::new(handshake, agreed, [Side::Called, Side::Caller])?, answer))
}

/// The key of one direction under AES-GCM.
struct EpochKey {
    secret: BulkSecret,
    sender: Side,
    epoch: u64,
    key: LessSafeKey,
}

impl EpochKey {
    fn new(secret: BulkSecret, sender: Side, epoch: u64) -> Self {
        Self { secret, sender, epoch, key: secret.for_messages(sender, epoch) }
    }

    #[inline]
    fn of(&mut self, number: Number) -> &LessSafeKey {
        if number.count() >> EPOCH_BITS != self.epoch {
            *self = Self::new(self.secret, self.sender, number.count() >> EPOCH_BITS);
        }
        &self.key
    }
}

enum Cipher {
    /// For sending, and for receiving.
    Gcm(Box<[EpochKey; 2]>),
    OfPattern(Box<StatelessTransportState>),
}

/// Messages in both directions, each under a number of its own.
pub struct Channel {
    cipher: Cipher,
    /// Numbers below this one have come, or will not be taken any more.
    expected: u64,
    /// `None`: bulk data is plain.
    pub bulk: Option<BulkSecret>,
}

impl Channel {
    /// `sides`: this one, and the other.
    fn new(handshake: HandshakeState, agreed: Option<(u8, BulkSecret)>, sides: [Side; 2]) -> Option<Self> {
        let secret_if = |offer| agreed.filter(|(agreed, _)| agreed & offer != 0).map(|(_, secret)| secret);
        let cipher = match secret_if(GCM) {
            Some(secret) => Cipher::Gcm(Box::new(sides.map(|sender| EpochKey::new(secret, sender, 0)))),
            None => Cipher::OfPattern(Box::new(handshake.into_stateless_transport_mode().ok()?)),
        };
        Some(Self { cipher, expected: 0, bulk: secret_if(BULK) })
    }

    /// Writes the message that carries `plain` to `message`. No message with this number may have been sent before.
    pub fn seal(&mut self, kind: Kind, number: Number, plain: &[u8], message: &mut Vec<u8>) {
        message.clear();
        message.push(kind as u8);
        message.extend_from_slice(&number.0.to_le_bytes());
        match &mut self.cipher {
            Cipher::Gcm(keys) => {
                message.extend_from_slice(plain);
                let tag = keys[0].of(number).seal_in_place_separate_tag(
                    nonce(number.0),
                    Aad::empty(),
                    &mut message[HEADER_BYTES..],
                );
                message.extend_from_slice(tag.expect("a message is short enough").as_ref());
            }
            Cipher::OfPattern(keys) => {
                message.resize(plain.len() + OVERHEAD, 0);
                let written = keys.write_message(number.0, plain, &mut message[HEADER_BYTES..]);
                assert_eq!(
                    written.ok(),
                    Some(plain.len() + OVERHEAD - HEADER_BYTES),
                    "the room is what is needed"
                );
            }
        }
    }

    /// Writes what a message carries to `plain`. `None`: it was not sealed for this channel, was changed, or has come before.
    pub fn open(&mut self, numbered: &[u8], plain: &mut Vec<u8>) -> Option<Number> {
        let (number, sealed) =
            wire::numbered(numbered).filter(|(number, _)| number.count() >= self.expected)?;
        plain.clear();
        plain.extend_from_slice(sealed);
        let length = match &mut self.cipher {
            Cipher::Gcm(keys) => {
                keys[1].of(number).open_in_place(nonce(number.0), Aad::empty(), plain).ok()?.len()
            }
            Cipher::OfPattern(keys) => keys.read_message(number.0, sealed, plain).ok()?,
        };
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
        let (mut caller, mut called) = pair();
        let (mut message, mut plain) = (Vec::new(), Vec::new());
        caller.seal(Kind::FromCaller, Number(0), b"lost", &mut message);
        caller.seal(Kind::FromCaller, Number(1), b"", &mut message);
        assert!(called.open(&message[1..], &mut plain).is_some() && plain.is_empty());
    }

    #[test]
    fn both_sides_agree_on_the_ciphers_and_on_the_keys_of_later_epochs() {
        let key = Key([7; 32]);
        for (offered, offers_bulk) in
            [0, BULK, GCM, BULK | GCM].into_iter().flat_map(|offered| [(offered, false), (offered, true)])
        {
            let (greeting, hello) = Greeting::offering(&key, offered);
            let (called, welcome) = answer(&key, &hello, offers_bulk).unwrap();
            let mut sides = [greeting.finish(&welcome).unwrap(), called];
            for count in [0, (1 << EPOCH_BITS) - 1, 1 << EPOCH_BITS, 5 << EPOCH_BITS]
                .into_iter()
                .flat_map(|count| [count; 2])
            {
                sides.reverse();
                assert_eq!(sides[0].bulk.is_some(), offered & BULK != 0 && offers_bulk);
                assert_eq!(matches!(sides[0].cipher, Cipher::Gcm(_)), offered & GCM != 0);
                let (mut message, mut plain) = (Vec::new(), Vec::new());
                sides[0].seal(Kind::FromCaller, Number(count), b"words", &mut message);
                assert!(sides[1].open(&message[1..], &mut plain).is_some() && plain == b"words");
            }
        }
    }

    #[test]
    fn an_old_handshake_opens_no_channel() {
        let key = Key([7; 32]);
        let (greeting, hello) = Greeting::new(&key, true);
        let (_, welcome) = answer(&key, &hello, true).expect("the same key");
        let mut caller = greeting.finish(&welcome).expect("the same key");
        // Somebody repeats what he has recorded.
        let (mut again, _) = answer(&key, &hello, true).expect("it is well-formed");
        let (mut message, mut plain) = (Vec::new(), Vec::new());
        caller.seal(Kind::FromCaller, Number(0), b"old words", &mut message);
        assert!(again.open(&message[1..], &mut plain).is_none());
        assert!(answer(&Key([8; 32]), &hello, true).is_none());
    }
}
