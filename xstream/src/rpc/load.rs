//! The weight of requests that are not answered yet.

use std::cell::Cell;

use crate::Time;

/// A sum of weights. A request is a part of it [until it is answered](super::Responder::weigh).
#[derive(Default)]
pub struct Load {
    weight: Cell<u32>,
    /// The integral of `weight` until `changed`, in weight × nanoseconds.
    integral: Cell<u64>,
    changed: Cell<Time>,
}

impl Load {
    /// The sum.
    #[inline]
    pub fn weight(&self) -> u32 {
        self.weight.get()
    }

    /// A request begins.
    pub fn add(&self, weight: u32, now: Time) {
        self.advance(now);
        self.weight.update(|sum| sum + weight);
    }

    /// A request ends.
    pub fn remove(&self, weight: u32, now: Time) {
        self.advance(now);
        self.weight.update(|sum| sum - weight);
    }

    /// The integral of the sum since the last call, in weight × nanoseconds.
    pub fn take_integral(&self, now: Time) -> u64 {
        self.advance(now);
        self.integral.take()
    }

    fn advance(&self, now: Time) {
        let passed_ns = now.0.saturating_sub(self.changed.get().0);
        self.changed.update(|changed| changed.max(now));
        self.integral.update(|sum| sum.saturating_add(passed_ns.saturating_mul(self.weight.get().into())));
    }
}
