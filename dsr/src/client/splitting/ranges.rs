//! The arithmetic of a store that splits, and the form of what its shards hold. Both are part of the format.

use daos_types::ObjectId;

use crate::client::{DsrError, Fetched};

/// Positions lie below this.
pub const END: u64 = 1 << 63;
/// Bytes that stand before the user's key: its position, big-endian and with the top bit set, and a colon.
const PREFIX_BYTES: usize = 9;

/// Key of what a shard has given away: [`Bounds::from`] and [`Bounds::slice`].
pub const OUT: &[u8] = b"out";
/// Key of what a shard has taken over: [`Bounds::version`] and [`Bounds::upto`].
pub const IN: &[u8] = b"in";

/// Sorts before all keys at a position, and behind all at lower ones.
pub fn before(position: u64) -> [u8; 8] {
    (END | position).to_be_bytes()
}

/// A key as it is stored.
pub fn stored(position: u64, key: &[u8]) -> Vec<u8> {
    [&before(position)[..], b":", key].concat()
}

/// The position of a stored key, or of what [`before`] gave. `None` if it is neither.
pub fn position_of(stored: &[u8]) -> Option<u64> {
    stored.first_chunk().and_then(|bytes| u64::from_be_bytes(*bytes).checked_sub(END))
}

/// The user's key in a stored one.
pub fn key_of(stored: &[u8]) -> &[u8] {
    stored.get(PREFIX_BYTES..).unwrap_or_default()
}

/// The value of [`OUT`] or [`IN`]. Conditions compare the first number.
pub fn pair(first: u64, second: u64) -> Vec<u8> {
    [first.to_le_bytes(), second.to_le_bytes()].concat()
}

/// A shard, and the positions that pass through it. Of `shards` equal parts of all positions it takes `first..end`, and keeps the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    first: u32,
    end: u32,
    shards: u32,
}

impl Holder {
    /// The first of so many shards. It begins with everything.
    pub fn root(shards: u32) -> Self {
        Self { first: 0, end: shards, shards }
    }

    /// Its place in the layout.
    pub fn shard(self) -> u32 {
        self.shards - self.end
    }

    fn border(self, part: u32) -> u64 {
        (u128::from(END) * u128::from(part) / u128::from(self.shards)) as u64
    }

    /// Its lowest position.
    pub fn low(self) -> u64 {
        self.border(self.first)
    }

    /// From here on it gives nothing away.
    pub fn kept(self) -> u64 {
        self.border(self.end - 1)
    }

    /// One more than its highest position.
    pub fn high(self) -> u64 {
        self.border(self.end)
    }

    /// Those to which it gives, lowest first. Each gets half of what is left.
    pub fn heirs(self) -> impl Iterator<Item = Self> {
        let mut first = self.first;
        std::iter::from_fn(move || {
            let heir = Self { first, end: first + (self.end - first) / 2, ..self };
            first = heir.end;
            (heir.end > heir.first).then_some(heir)
        })
    }

    /// The one to which it gives a position, unless it keeps that.
    pub fn heir_of(self, position: u64) -> Option<Self> {
        self.heirs().find(|heir| position < heir.high())
    }

    /// This one, and all that a position goes to one after the other.
    pub fn path(self, position: u64) -> impl Iterator<Item = Self> {
        std::iter::successors(Some(self), move |holder| holder.heir_of(position))
    }
}

/// How far a shard has come. It takes changes of the positions `from..upto`. No number ever shrinks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// It has given away what is below.
    pub from: u64,
    /// Where the last slice begins that it has given away.
    pub slice: u64,
    /// Grows when a slice has arrived, and when the shard is punched.
    pub version: u64,
    /// What is below has arrived.
    pub upto: u64,
}

impl Bounds {
    /// What the values of [`OUT`] and [`IN`] say.
    pub fn parse(object: ObjectId, holder: Holder, [out, taken]: [Fetched; 2]) -> Result<Self, DsrError> {
        let numbers = |fetched: Fetched, usual| match fetched.value() {
            None => Some(usual),
            Some(bytes) => match bytes.as_chunks() {
                (&[first, second], []) => Some((u64::from_le_bytes(first), u64::from_le_bytes(second))),
                _ => None,
            },
        };
        let (low, high) = (holder.low(), holder.high());
        let both =
            numbers(out, (low, low)).zip(numbers(taken, (0, if holder.shard() == 0 { high } else { low })));
        let bounds = both.map(|((from, slice), (version, upto))| Self { from, slice, version, upto });
        let makes_sense = |&Self { from, slice, version, upto }: &Self| {
            let is_whole = holder.shard() > 0 || upto == high;
            [low, slice, from, upto, high].is_sorted()
                && from <= holder.kept()
                && is_whole
                && version < u64::MAX
        };
        bounds.filter(makes_sense).ok_or_else(|| DsrError::corrupt("the split", object))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_the_end_each_shard_keeps_an_equal_part() {
        for shards in (1..40).chain([1000]) {
            let (mut all, mut next) = (vec![Holder::root(shards)], 0);
            while let Some(holder) = all.get(next).copied() {
                all.extend(holder.heirs());
                next += 1;
            }
            all.sort_by_key(|holder| holder.kept());
            assert!(all.iter().map(|holder| holder.shard()).eq((0..shards).rev()));
            assert!(all.windows(2).all(|pair| pair[0].high() == pair[1].kept()));
            assert_eq!((all[0].kept(), all[all.len() - 1].high()), (0, END));
            for holder in all {
                assert!((holder.high() - holder.kept()).abs_diff(END / u64::from(shards)) <= 1);
                for position in [holder.kept(), holder.high() - 1] {
                    let path: Vec<_> = Holder::root(shards).path(position).collect();
                    assert!(path.last() == Some(&holder) && path.len() as u32 <= shards.ilog2() + 1);
                }
            }
        }
    }

    #[test]
    fn what_a_shard_keeps_for_itself_sorts_before_all_keys() {
        assert!(IN < OUT && OUT < &before(0)[..] && position_of(OUT).is_none());
        assert!(before(7)[..] < stored(7, b"")[..] && stored(7, &[0xff; 20])[..] < before(8)[..]);
        assert_eq!((position_of(&stored(7, b"key")), key_of(&stored(7, b"key"))), (Some(7), &b"key"[..]));
    }
}
