//! The busiest of any number of keys, in a fixed space.
//!
//! This is Space-Saving: Metwally, Agrawal and El Abbadi, "Efficient Computation of Frequent and Top-k Elements in Data Streams", 2005.
//!
//! # Invariant
//!
//! * A key with more than one part in [`PLACES`] of all work has a place.

use std::cmp::Reverse;

use crate::rpc::top::Rates;

/// The keys that a sketch keeps.
pub const PLACES: usize = 64;

struct Place<K> {
    key: K,
    /// What the key has done since it got the place.
    rates: Rates,
    /// The work of that, and of the keys that had the place before.
    weight: u64,
}

/// Counts the work of keys.
pub struct Sketch<K>(Vec<Place<K>>);

impl<K> Default for Sketch<K> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: Clone + PartialEq> Sketch<K> {
    /// Counts work of a key. A new key takes the place of the lightest one.
    pub fn add(&mut self, key: &K, rates: Rates) {
        if let Some(place) = self.0.iter_mut().find(|place| place.key == *key) {
            let before = place.rates.work();
            place.rates.add(rates);
            place.weight += place.rates.work() - before;
            return;
        }
        let new = |inherited| Place { key: key.clone(), rates, weight: inherited + rates.work() };
        if self.0.len() < PLACES {
            return self.0.push(new(0));
        }
        let lightest = self.0.iter_mut().min_by_key(|place| place.weight).expect("it is full");
        *lightest = new(lightest.weight);
    }

    /// Empties it. Returns the keys, the busiest first, and the most work that the count of any key lacks.
    pub fn take(&mut self) -> (Vec<(K, Rates)>, u64) {
        let has_dropped = self.0.iter().any(|place| place.weight > place.rates.work());
        let error = self.0.iter().map(|place| place.weight).min().filter(|_| has_dropped);
        let mut keys = Vec::from_iter(self.0.drain(..).map(|place| (place.key, place.rates)));
        keys.sort_by_key(|(_, rates)| Reverse(rates.work()));
        (keys, error.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenth_of_the_work_on_one_of_many_keys_is_first() {
        let mut sketch = Sketch::default();
        for step in 0..100_000u32 {
            sketch.add(&if step % 10 == 9 { 0 } else { step + 1 }, Rates::new(1, 0, 0));
        }
        let (keys, error) = sketch.take();
        assert_eq!((keys.len(), keys[0].0), (PLACES, 0));
        assert!((keys[0].1.calls..=keys[0].1.calls + error).contains(&10_000) && error <= 100_000 / 64);
    }
}
