//! The numbers of all nodes that a container had up to some epoch, in a fixed amount of memory: a Bloom filter.
//!
//! # Invariant
//!
//! * A number that was added is never denied. The more there are, the more others seem present: 5 % with ten million.

/// The filter has 2^26 bits, which is 8 MiB.
const INDEX_BITS: u32 = 26;
/// Odd numbers without a pattern, one for each bit of a number.
const MULTIPLIERS: [u64; 3] = [0x9e37_79b9_7f4a_7c15, 0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb];

pub struct Census(Vec<u64>);

impl Default for Census {
    fn default() -> Self {
        Self(vec![0; 1 << (INDEX_BITS - 6)])
    }
}

impl Census {
    pub fn add(&mut self, number: u64) {
        for (word, bit) in bits_of(number) {
            self.0[word] |= bit;
        }
    }

    pub fn may_have(&self, number: u64) -> bool {
        bits_of(number).into_iter().all(|(word, bit)| self.0[word] & bit != 0)
    }
}

fn bits_of(number: u64) -> [(usize, u64); 3] {
    MULTIPLIERS.map(|multiplier| {
        let index = (number ^ number >> 32).wrapping_mul(multiplier) >> (64 - INDEX_BITS);
        ((index / 64) as usize, 1 << (index % 64))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_added_numbers_are_present_and_hardly_any_other() {
        let (mut census, numbers) =
            (Census::default(), |odd: u64| (0..100_000).map(move |half| 2 * half + odd));
        numbers(0).for_each(|number| census.add(number));
        assert!(numbers(0).all(|number| census.may_have(number)));
        assert!(numbers(1).filter(|number| census.may_have(*number)).count() < 10);
    }
}
