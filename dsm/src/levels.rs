//! Levels: the place of objects that ask for more redundancy than their pool gives.
//!
//! Level N is a further set of vpools in the pool, each with N + 1 replicas or more. It is made at its first use.
//!
//! # Invariant
//!
//! * The level of an object never changes. It follows from the object's class and from what its container stored when it was made.

use serde::{Deserialize, Serialize};

/// What a container stores for ever about its redundancy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Levels {
    /// The `rd_fac` that its maker has asked for.
    pub asked: u8,
    /// The `rd_fac` that its pool had then.
    pub given: u8,
}

impl Levels {
    /// The level of an object whose class survives so many failures. 0: it lies in the pool's usual vpools.
    pub fn of(self, failures: u8) -> u8 {
        Some(failures.max(self.asked)).filter(|wanted| *wanted > self.given).unwrap_or(0)
    }
}
