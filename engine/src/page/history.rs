//! What the engine did in the last hour, for whoever looks later.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use daos_xstream::telemetry::{Durations, Registry};
use serde::Serialize;

/// From one sample to the next.
const STEP: Duration = Duration::from_secs(5);
/// So many are kept: an hour.
const SAMPLES: usize = 720;
const HOUR_MS: u64 = 3_600_000;
/// So many of the slowest requests are kept, for as long.
const SLOW: usize = 10;
/// What is slow within this time has one reason.
const TOGETHER_MS: u64 = 60_000;

/// What happened between one moment and the one before.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Sample {
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// Operations on objects, each second.
    pub operations: u64,
    /// Requests of any kind that were answered with an error, each second.
    pub failed: u64,
    /// Bytes read, each second.
    pub read: u64,
    /// Bytes written, each second.
    pub written: u64,
    /// The time that half of the operations took at most, in microseconds.
    pub p50_us: u64,
    /// The time that 99 of a hundred took at most.
    pub p99_us: u64,
    /// Operations on the store that waited for pages from the disk, each second.
    pub misses: u64,
}

/// A request that took long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SlowCall {
    /// When it was answered, in milliseconds since 1970.
    pub at_ms: u64,
    /// The target that served it.
    pub target: u32,
    /// What was asked for, such as `object update`.
    pub operation: String,
    /// How long it took.
    pub took_us: u64,
}

/// The last hour. Clones share it.
#[derive(Clone, Default)]
pub struct History(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    samples: VecDeque<Sample>,
    slow: Vec<SlowCall>,
    totals: Totals,
}

/// The engine's counters at one moment.
#[derive(Clone, Copy, Default)]
struct Totals {
    at_ms: u64,
    durations: Durations,
    failed: u64,
    read: u64,
    written: u64,
    misses: u64,
}

impl Totals {
    fn of(registry: &Registry, at_ms: u64) -> Self {
        Self {
            at_ms,
            durations: registry.durations("engine_operations_seconds", "module", "object"),
            failed: registry.sum("engine_operations_failed_total"),
            read: registry.sum("engine_bytes_read_total"),
            written: registry.sum("engine_bytes_written_total"),
            misses: registry.sum("engine_cache_misses_total"),
        }
    }

    fn since(&self, earlier: &Self) -> Sample {
        let elapsed_ms = self.at_ms.saturating_sub(earlier.at_ms).max(1);
        let rate = |now: u64, before: u64| {
            (u128::from(now.saturating_sub(before)) * 1000 / u128::from(elapsed_ms)) as u64
        };
        let durations = self.durations.since(&earlier.durations);
        let within =
            |percent| durations.percentile(percent).map_or(0, |duration| duration.as_micros() as u64);
        Sample {
            at_ms: self.at_ms,
            operations: rate(durations.count(), 0),
            failed: rate(self.failed, earlier.failed),
            read: rate(self.read, earlier.read),
            written: rate(self.written, earlier.written),
            p50_us: within(50),
            p99_us: within(99),
            misses: rate(self.misses, earlier.misses),
        }
    }
}

/// The time of day, in milliseconds since 1970.
#[allow(clippy::disallowed_methods, reason = "for people who look at the page; no service sees it")]
pub fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    now.as_millis() as u64
}

impl History {
    /// Follows the counters of `registry` from now on.
    #[allow(clippy::disallowed_methods, reason = "a thread that touches no service")]
    pub fn follow(&self, registry: Registry) -> std::io::Result<()> {
        let history = self.clone();
        history.sample(&registry, now_ms());
        std::thread::Builder::new().name("history".into()).spawn(move || {
            loop {
                std::thread::sleep(STEP);
                history.sample(&registry, now_ms());
            }
        })?;
        Ok(())
    }

    fn sample(&self, registry: &Registry, now_ms: u64) {
        let totals = Totals::of(registry, now_ms);
        let mut inner = self.locked();
        if inner.totals.at_ms != 0 {
            let sample = totals.since(&inner.totals);
            inner.samples.push_back(sample);
            if inner.samples.len() > SAMPLES {
                inner.samples.pop_front();
            }
        }
        inner.totals = totals;
    }

    /// Takes note of requests that took long. Of those that were slow together the slowest one stands for all.
    pub fn add_slow(&self, calls: impl IntoIterator<Item = SlowCall>) {
        let slow = &mut self.locked().slow;
        for call in calls {
            slow.retain(|other| other.at_ms + HOUR_MS > call.at_ms);
            let is_together = |other: &SlowCall| {
                (&other.operation, other.target) == (&call.operation, call.target)
                    && other.at_ms.abs_diff(call.at_ms) < TOGETHER_MS
            };
            match slow.iter_mut().find(|other| is_together(other)) {
                Some(other) if other.took_us < call.took_us => *other = call,
                Some(_) => {}
                None => slow.push(call),
            }
        }
        slow.sort_by_key(|call| std::cmp::Reverse(call.took_us));
        slow.truncate(SLOW);
    }

    /// What was sampled after `after_ms`.
    pub fn samples(&self, after_ms: u64) -> Vec<Sample> {
        self.locked().samples.iter().filter(|sample| sample.at_ms > after_ms).copied().collect()
    }

    /// The slowest requests of the last hour, slowest first.
    pub fn slow(&self, now_ms: u64) -> Vec<SlowCall> {
        let mut inner = self.locked();
        inner.slow.retain(|call| call.at_ms + HOUR_MS > now_ms);
        inner.slow.clone()
    }

    fn locked(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_of_the_time_between() {
        let registry = Registry::default();
        let metrics = registry.scope(&[("module", "object".into())]);
        let (seconds, written) = (
            metrics.histogram("engine_operations_seconds", ""),
            metrics.counter("engine_bytes_written_total", ""),
        );
        written.add(1 << 30);
        let history = History::default();
        history.sample(&registry, 10_000);
        assert!(history.samples(0).is_empty());
        (0..1000).for_each(|_| seconds.record(Duration::from_micros(100)));
        written.add(5000);
        metrics.counter("engine_cache_misses_total", "").add(50);
        history.sample(&registry, 15_000);
        history.sample(&registry, 20_000);
        let samples = history.samples(0);
        assert_eq!((samples[0].operations, samples[0].written, samples[0].read), (200, 1000, 0));
        assert!((50..200).contains(&samples[0].p99_us), "{samples:?}");
        assert_eq!((samples[1].operations, samples[1].p99_us), (0, 0));
        assert_eq!((samples[0].misses, samples[1].misses), (10, 0));
        assert_eq!(history.samples(15_000).len(), 1);
        (0..1000).for_each(|step| history.sample(&registry, 25_000 + step));
        assert_eq!(history.samples(0).len(), SAMPLES);
    }

    #[test]
    fn the_slowest_are_kept_for_an_hour() {
        let history = History::default();
        let call = |minute, took_us| SlowCall {
            at_ms: minute * 60_000,
            target: 0,
            operation: "object fetch".into(),
            took_us,
        };
        history.add_slow((1..=30).map(|minute| call(minute, minute * 10)));
        history.add_slow([call(30, 299), call(29, 291), call(28, 5)]);
        let took = |minute: u64| {
            let slow = history.slow(minute * 60_000);
            slow.iter().map(|call| call.took_us).collect::<Vec<_>>()
        };
        let kept = took(30);
        assert_eq!((&kept[..3], kept.len()), (&[300, 291, 280][..], SLOW));
        // What is an hour old makes room, whether somebody looks or not.
        history.add_slow([call(60 + 28, 7)]);
        assert_eq!(took(60 + 28), [300, 291, 7]);
    }
}
