//! Copies what an xstream counts for itself to where scrapers read it.

use std::{collections::BTreeMap, time::Duration};

use daos_dsm_control::{FindingKind, MirrorLag, SystemUsage};
use daos_dsm_target::{Host, ScrubUsage};
use daos_vos::CacheUsage;
use daos_xstream::{
    Class, Clock, CoreId, CounterKind, Env, Fabric, Spawn,
    rpc::{Endpoint, SlowRequest},
    telemetry::{Counter, Gauge, Metrics},
};

use crate::{
    fabric::NodeEnv,
    page::{History, SlowCall},
};

/// How old a published number may be.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause between two surveys, and what each vpool adds to it. So surveys take the same part of a core in a system of any size.
const SURVEY_PAUSE: Duration = Duration::from_secs(5);
const SURVEY_PAUSE_PER_VPOOL: Duration = Duration::from_millis(1);

/// Publishes the counts of the runtime, the RPC layer, the fabrics and the target of `env`'s xstream from now on.
/// Operations and bytes are counted where scrapers read them; everything else is copied every [`INTERVAL`].
pub fn publish(env: &NodeEnv, endpoint: &Endpoint<NodeEnv>, metrics: &Metrics, history: &History) {
    endpoint.measure(metrics);
    if env.core() == CoreId(0) {
        let release = metrics.with("version", env!("CARGO_PKG_VERSION"));
        release.gauge("engine_release", "1 for the version of this engine.").set(1);
        publish_findings(env, metrics);
    }
    let mut published =
        Published { metrics: metrics.clone(), counters: BTreeMap::new(), gauges: BTreeMap::new() };
    let (env, endpoint, history) = (env.clone(), endpoint.clone(), history.clone());
    let task_env = env.clone();
    let task = async move {
        loop {
            published.copy(&env, &endpoint);
            published.copy_fabrics(&env);
            history.add_slow(slow_calls(&env, &endpoint));
            if let Some(host) = env.locals().get::<Host<NodeEnv>>() {
                published.copy_target(&host);
            }
            if env.core() == CoreId(0) {
                let now =
                    "The engine's time of day in milliseconds since 1970, when metrics were last copied.";
                published.gauge("engine_clock_milliseconds", now, env.clock().wall().0 / 1_000_000);
                published.copy_system(SystemUsage::of(&env));
                published.copy_mirrors(&MirrorLag::all(&env));
            }
            env.clock().sleep_until(env.clock().now() + INTERVAL).await;
        }
    };
    task_env.scheduler().spawn(Class::Background, "publish metrics", task);
}

/// Counts the findings of `dmg system check` now and then. A scrape only reads the last counts.
fn publish_findings(env: &NodeEnv, metrics: &Metrics) {
    let help = "Findings of dmg system check, as the leader counts them. The others say 0.";
    let gauge =
        |kind: &FindingKind| (*kind, metrics.with("kind", kind.name()).gauge("engine_system_findings", help));
    let (gauges, own) = (Vec::from_iter(FindingKind::ALL.iter().map(gauge)), env.clone());
    env.scheduler().spawn(Class::Background, "count findings", async move {
        loop {
            let survey = daos_engine_control::survey(&own).await;
            gauges.iter().for_each(|(kind, gauge)| gauge.set(survey.count(*kind)));
            let pause =
                SURVEY_PAUSE + SURVEY_PAUSE_PER_VPOOL * u32::try_from(survey.vpools).unwrap_or(u32::MAX);
            own.clock().sleep_until(own.clock().now() + pause).await;
        }
    });
}

/// Modules that clients call.
const OF_CLIENTS: [&str; 4] = ["object", "container", "pool", "management"];

/// What clients have waited long for since this was last called. Who waits for a commit is not served slowly.
fn slow_calls(env: &NodeEnv, endpoint: &Endpoint<NodeEnv>) -> Vec<SlowCall> {
    let (now, wall, target) = (env.clock().now(), env.clock().wall(), env.core().0);
    let call = |SlowRequest { module, operation, answered, took }: SlowRequest| SlowCall {
        at_ms: (wall.0 - now.since(answered).as_nanos() as u64) / 1_000_000,
        target,
        operation: format!("{module} {operation}"),
        took_us: took.as_micros() as u64,
    };
    let requests = endpoint.take_slowest().into_iter();
    let counts =
        |request: &SlowRequest| OF_CLIENTS.contains(&request.module) && request.operation != "epoch_wait";
    requests.filter(counts).map(call).collect()
}

/// Name and value of one more label.
type Label = (&'static str, &'static str);

struct Published {
    metrics: Metrics,
    counters: BTreeMap<String, Counter>,
    gauges: BTreeMap<String, Gauge>,
}

impl Published {
    fn copy(&mut self, env: &NodeEnv, endpoint: &Endpoint<NodeEnv>) {
        for (name, total) in endpoint.counters().list().chain(endpoint.batch_counters().list()) {
            self.counter(
                &format!("engine_rpc_{name}_total"),
                "Messages and requests, as the RPC layer counts them.",
                total,
            );
        }
        let world = env.counters();
        self.counter("engine_xstream_task_polls_total", "Polls of tasks.", world.task_polls);
        self.counter(
            "engine_xstream_stalls_total",
            "Tasks that ran longer than 2 ms without yielding.",
            world.stalls,
        );
        self.counter("engine_xstream_rounds_total", "Progress rounds.", world.rounds);
        self.counter("engine_xstream_parks_total", "Times the core went to sleep.", world.parks);
        self.gauge("engine_xstream_tasks", "Tasks alive.", world.tasks);
        let longest = "Longest time a task ran without yielding, in nanoseconds.";
        self.gauge("engine_xstream_stall_max_nanoseconds", longest, world.stall_ns_max);
    }

    /// The fabrics, by name: they all count the same.
    fn copy_fabrics(&mut self, env: &NodeEnv) {
        env.fabric().visit_counters(&mut |fabric, counters| {
            for (name, help, kind, value) in counters.list() {
                let labelled = ("fabric", fabric);
                match kind {
                    CounterKind::Total => {
                        self.labelled_counter(&format!("engine_fabric_{name}_total"), labelled, help, value);
                    }
                    CounterKind::Now => {
                        self.labelled_gauge(&format!("engine_fabric_{name}"), labelled, help, value);
                    }
                }
            }
        });
    }

    fn copy_target(&mut self, host: &Host<NodeEnv>) {
        let usage = host.usage();
        self.gauge("engine_pools", "Pools that the target has a share of.", usage.pools);
        self.gauge("engine_container_handles", "Container handles that the target knows.", usage.handles);
        let log = (usage.log.bytes, usage.log.bytes.saturating_sub(usage.log.bytes_used));
        for (tier, (bytes, free)) in [("memory", usage.space.scm), ("block", usage.space.block), ("log", log)]
        {
            let help = "Bytes of the target's shares of pools: memory tier, block tier and log.";
            self.labelled_gauge("engine_space_bytes", ("tier", tier), help, bytes);
            let used = bytes.saturating_sub(free);
            self.labelled_gauge("engine_space_used_bytes", ("tier", tier), "Of these, used.", used);
            self.labelled_gauge("engine_space_free_bytes", ("tier", tier), "Of these, free.", free);
        }
        let fullest = "How full the fullest tier of any one vpool of the target is.";
        self.gauge("engine_space_fullest_percent", fullest, usage.fullest_percent);
        let shed = "Bytes of history that went early: data of large dead files, and the oldest moments of a vpool that was short of space.";
        for (step, bytes) in [("large", usage.aging.hollowed_bytes), ("moments", usage.aging.cut_bytes)] {
            self.labelled_counter("engine_history_shed_bytes_total", ("step", step), shed, bytes);
        }
        let since = "Bytes in the logs since their last checkpoints: what a restart would replay.";
        self.gauge("engine_log_bytes_since_checkpoint", since, usage.log.bytes_used);
        let commits = "Durable writes to the logs; one carries all that was sealed meanwhile.";
        self.counter("engine_log_commits_total", commits, usage.log.commits);
        self.counter("engine_log_bytes_written_total", "Bytes written to the logs.", usage.log.bytes_written);
        self.counter("engine_log_checkpoints_total", "Checkpoints completed.", usage.log.checkpoints);
        self.copy_scrubber(&usage.scrub);
        self.copy_cache(&usage.cache);
    }

    fn copy_cache(&mut self, cache: &CacheUsage) {
        for (name, help, bytes) in [
            ("budget", "Memory that the target's page cache may take.", cache.budget_bytes),
            ("resident", "Memory that the page cache has now.", cache.resident_bytes),
            ("dirty", "Changed pages in the cache that wait for a checkpoint.", cache.dirty_bytes),
        ] {
            self.gauge(&format!("engine_cache_{name}_bytes"), help, bytes);
        }
        for (name, help, total) in [
            ("lookups", "Operations on the store.", cache.lookups),
            ("misses", "Operations on the store that waited for pages from the disk.", cache.misses),
            ("reads", "Disk reads of heap pages.", cache.reads),
            ("blocking_reads", "Disk reads of heap pages that stopped the core.", cache.blocking_reads),
            ("evictions", "Pages that left the cache to make room.", cache.evictions),
            ("mended_pages", "Damaged heap pages that were repaired.", cache.mended_pages),
            ("damaged_pages", "Damaged heap pages that could not be repaired.", cache.damaged_pages),
        ] {
            self.counter(&format!("engine_cache_{name}_total"), help, total);
        }
    }

    fn copy_scrubber(&mut self, scrub: &ScrubUsage) {
        for (name, help, total) in [
            ("passes", "Passes of the scrubber over a pool that came to their end.", scrub.passes),
            ("passes_failed", "Passes of the scrubber that media cut short.", scrub.passes_failed),
            ("records", "Records that the scrubber looked at.", scrub.records),
            ("bytes", "Bytes that the scrubber compared with their checksums.", scrub.bytes),
            (
                "faults",
                "Faults that the scrubber found; one that stays is found by every pass.",
                scrub.faults,
            ),
        ] {
            self.counter(&format!("engine_scrub_{name}_total"), help, total);
        }
        let help = "Pools in which the last pass of the scrubber found a fault.";
        self.gauge("engine_scrub_damaged_pools", help, scrub.damaged_pools);
        let took = u64::try_from(scrub.last_pass.as_millis()).unwrap_or(u64::MAX);
        self.gauge("engine_scrub_last_pass_milliseconds", "How long the last whole pass took.", took);
        let help = "When the last whole pass ended, in seconds since 1970 (UTC); 0 if none has.";
        self.gauge("engine_scrub_last_pass_end_seconds", help, scrub.last_pass_end.0 / 1_000_000_000);
    }

    fn copy_system(&mut self, system: SystemUsage) {
        let SystemUsage { leads, term, joined, missing, excluded, events, cells } = system;
        self.gauge(
            "engine_system_leads",
            "1: this engine leads the services of its system.",
            u64::from(leads),
        );
        if leads {
            self.gauge("engine_system_term", "Of the metadata: it rises with every election.", term);
            self.gauge(
                "engine_system_events",
                "All that has happened to engines; see dmg system events.",
                events,
            );
        }
        let help = "Engines of the system, as its leader sees them. The others say 0.";
        for (state, engines) in [("joined", joined), ("missing", missing), ("excluded", excluded)] {
            self.labelled_gauge("engine_system_engines", ("state", state), help, engines);
        }
        let help = "Data that has an erasure code, as the leader sees it. The others say 0.";
        for (state, bytes) in
            [("all", cells.bytes), ("degraded", cells.degraded_bytes), ("unreadable", cells.unreadable_bytes)]
        {
            self.labelled_gauge("engine_system_encoded_bytes", ("state", state), help, bytes);
        }
    }

    fn copy_mirrors(&mut self, mirrors: &[MirrorLag]) {
        const LAG: &str = "engine_mirror_lag_seconds";
        const INTERVAL: &str = "engine_mirror_interval_seconds";
        // A series cannot be removed. That of a container which is mirrored no more says 0.
        let mut values: BTreeMap<String, u64> = self
            .gauges
            .keys()
            .filter(|key| key.starts_with("engine_mirror_"))
            .map(|key| (key.clone(), 0))
            .collect();
        for mirror in mirrors {
            for (name, help, value) in [
                (
                    LAG,
                    "Age of the moment that a mirrored container shows. Only the leader knows; the others say 0.",
                    mirror.lag_seconds,
                ),
                (INTERVAL, "Time from one round of a container's mirror to the next.", mirror.every_seconds),
            ] {
                let key = format!("{name} {}", mirror.name);
                let new = || self.metrics.with("container", &mirror.name).gauge(name, help);
                self.gauges.entry(key.clone()).or_insert_with(new);
                values.insert(key, value);
            }
        }
        values.iter().for_each(|(key, value)| self.gauges[key].set(*value));
    }

    fn labelled_counter(&mut self, name: &str, label: Label, help: &'static str, total: u64) {
        let key = format!("{name} {}", label.1);
        let new = || self.metrics.with(label.0, label.1).counter(name, help);
        self.counters.entry(key).or_insert_with(new).set(total);
    }

    fn labelled_gauge(&mut self, name: &str, label: Label, help: &'static str, value: u64) {
        let key = format!("{name} {}", label.1);
        let new = || self.metrics.with(label.0, label.1).gauge(name, help);
        self.gauges.entry(key).or_insert_with(new).set(value);
    }

    fn counter(&mut self, name: &str, help: &'static str, total: u64) {
        if !self.counters.contains_key(name) {
            self.counters.insert(name.to_owned(), self.metrics.counter(name, help));
        }
        self.counters[name].set(total);
    }

    fn gauge(&mut self, name: &str, help: &'static str, value: u64) {
        if !self.gauges.contains_key(name) {
            self.gauges.insert(name.to_owned(), self.metrics.gauge(name, help));
        }
        self.gauges[name].set(value);
    }
}
