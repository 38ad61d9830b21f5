//! Keeps the system's time of day, and reports jumps of clocks. `docs/dev/clocks.md` has the design.
//!
//! # Invariants
//!
//! * A clock moves epochs only at a start of all engines, and only ahead. Any other jump changes the offset.
//! * The clock of the system is the median of those of the metadata replicas.

mod record;
mod rules;

use std::{cell::Cell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::{
    rpc::notices::Finding,
    timeline::{Break, JUMP_MS, difference},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::Batch;
use daos_dsm_target::{TICK_MS, ahead_for};
use daos_types::Epoch;
use daos_xstream::{Clock, Env, rpc::Status, sync::Notify};

use self::{
    record::Record,
    rules::{CEILING_MS, DAY_MS, SKEW_MS},
};
use crate::{
    clock_canaries::{LEADERS_CLOCK, NO_CEILING},
    pool_service::PoolService,
    system::{
        membership::{Roster, SECONDS_MAX},
        seats::Seats,
        several::Links,
    },
};

pub use self::record::FILE as CLOCK_FILE;

/// How often the leader looks at its own clock.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the present epoch is stored.
const STORE_EVERY_MS: u64 = CEILING_MS / 2;
// An engine serves for a whole lease after the last leader has ended.
const _: () = assert!(STORE_EVERY_MS + 1100 * SECONDS_MAX + SKEW_MS < CEILING_MS);
/// The same on the day after a jump. If a restart corrects the clock, the stored epoch dates what was written meanwhile.
const STORE_IN_DOUBT_MS: u64 = 2000;
/// The newest jumps that findings name. Events have the others.
const JUMPS_NAMED: usize = 4;

/// The keeper of the time of day.
pub struct Clocks<E: Env> {
    service: Rc<PoolService<E>>,
    roster: Rc<Roster<E>>,
    seats: Rc<Seats<E>>,
    /// The epoch at which the record was last stored, or that was tried.
    stored_ms: Cell<u64>,
    is_storing: Cell<bool>,
    stored: Notify,
}

impl<E: Env> Clocks<E> {
    pub fn new(service: &Rc<PoolService<E>>, roster: &Rc<Roster<E>>, seats: &Rc<Seats<E>>) -> Self {
        Self {
            service: service.clone(),
            roster: roster.clone(),
            seats: seats.clone(),
            stored_ms: Cell::new(0),
            is_storing: Cell::new(false),
            stored: Notify::new(),
        }
    }

    /// Sets the epochs of new services. They go on from `running` if engines still have the last leader's, and lie beyond `newest`.
    pub async fn begin(&self, running: Option<u64>, newest: Epoch) -> Result<(), Refusal> {
        let stored_ms = match self.load().await {
            Err(_) if self.service.leadership.session.is_none() => None,
            loaded => loaded?,
        };
        self.service.time.ahead.set(running.unwrap_or(0));
        // A leader may have stored a start, and have ended before any engine heard of it.
        if running.is_none() || Some(self.service.time.epoch_ms() + SKEW_MS) < stored_ms {
            self.start(stored_ms, newest).await;
        }
        self.store_or_warn().await;
        Ok(())
    }

    /// The record as a system of several engines has it.
    pub fn export(&self) -> Batch {
        Record { seen_ms: self.service.time.epoch_ms(), log: self.service.time.clock_log.borrow().clone() }
            .batch()
    }

    /// Takes the stored log, and returns the stored epoch.
    async fn load(&self) -> Result<Option<u64>, Refusal> {
        let record = Record::load(&self.service).await;
        self.service.time.is_clock_log_unread.set(record.is_err());
        Ok(record?.map(|Record { seen_ms, log }| {
            self.service.time.clock_log.replace(log);
            seen_ms
        }))
    }

    /// Chooses the first epoch after a stop of all engines.
    async fn start(&self, stored_ms: Option<u64>, newest: Epoch) {
        let (env, offset_ms) = (&self.service.env, self.service.time.clock_log.borrow().offset_ms());
        let known_ms = stored_ms.max((newest != Epoch::ZERO).then_some(newest.0));
        let readings = self.readings().await;
        let wall_ms = self.agreed_ms(&readings, known_ms.map(|known| known.saturating_add_signed(offset_ms)));
        // Release 0.2.0 has stored no epoch. Its last event shows that it ran then.
        let event_ms = self.roster.chronicle.last_event_ms();
        let seen_ms = known_ms.or(event_ms.map(|at_ms| at_ms.min(wall_ms))).unwrap_or(wall_ms);
        let ceiling_ms = seen_ms + if env.has_defect(NO_CEILING) { 0 } else { CEILING_MS };
        let (first_ms, entry) = rules::start(seen_ms, ceiling_ms, offset_ms, wall_ms);
        self.service.time.ahead.set(ahead_for(env.clock().now(), first_ms, newest));
        assert!(self.service.time.epoch_ms() >= seen_ms, "a start moves epochs only ahead");
        if let Some(mut entry) = entry {
            // Without a record, a long pause may be one in which the system was only idle.
            entry.is_reported &= stored_ms.is_some() || wall_ms < seen_ms;
            self.note(entry);
        }
    }

    /// Follows the clocks, and stores the present epoch, for ever.
    pub async fn watch(&self) {
        let clock = self.service.env.clock();
        loop {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
            if self.service.time.is_clock_log_unread.get() && self.load().await.is_err() {
                continue;
            }
            let now_ms = self.service.time.epoch_ms();
            let is_recent = |(entry, _): (Break, i64)| entry.is_reported && now_ms < entry.from + DAY_MS;
            let is_in_doubt = self.service.time.clock_log.borrow().jumps().any(is_recent);
            let is_due =
                now_ms >= self.stored_ms.get() + if is_in_doubt { STORE_IN_DOUBT_MS } else { STORE_EVERY_MS };
            if is_due {
                self.store_or_warn().await;
            }
            let own_ms = clock.wall().0 / 1_000_000;
            if is_due || own_ms.abs_diff(self.service.time.time_of_day_ms()) >= SKEW_MS {
                self.follow().await;
            }
        }
    }

    /// By rank, how far the clock of each metadata replica that answers is ahead of this engine's monotonic one, in milliseconds.
    async fn readings(&self) -> BTreeMap<u32, i64> {
        let env = &self.service.env;
        let mut readings = match env.locals().get::<Links<E>>() {
            Some(links) => links.engines().wall_clocks().await,
            None => BTreeMap::new(),
        };
        readings.insert(
            self.service.leadership.config.rank,
            difference(env.clock().wall().0 / 1_000_000, self.monotonic_ms()),
        );
        readings
    }

    fn monotonic_ms(&self) -> u64 {
        self.service.env.clock().now().0 / 1_000_000
    }

    /// The time of day by most clocks. This engine's own reading is the most exact one, if it is among them.
    fn agreed_ms(&self, readings: &BTreeMap<u32, i64>, expected_ms: Option<u64>) -> u64 {
        let (own, now_ms) = (readings[&self.service.leadership.config.rank], self.monotonic_ms());
        let expected = expected_ms.map_or(own, |expected_ms| difference(expected_ms, now_ms));
        let median = rules::median(readings.values().copied().collect(), expected);
        let takes_own = own.abs_diff(median) < SKEW_MS / 2 || self.service.env.has_defect(LEADERS_CLOCK);
        now_ms.saturating_add_signed(if takes_own { own } else { median })
    }

    /// Notes a break if most clocks have left the system's time. Returns how far each is ahead of that afterwards.
    async fn follow(&self) -> Vec<(u32, i64)> {
        let readings = self.readings().await;
        let (now_ms, time_ms) = (self.service.time.epoch_ms(), self.service.time.time_of_day_ms());
        let wall_ms = self.agreed_ms(&readings, Some(time_ms));
        let replicas = self.seats.replica_count().max(1) as usize;
        if readings.len() <= replicas / 2 {
            return Vec::new();
        }
        if wall_ms.abs_diff(time_ms) >= SKEW_MS {
            self.note(Break {
                from: now_ms / TICK_MS * TICK_MS,
                offset_ms: rules::offset(wall_ms, now_ms),
                is_reported: wall_ms.abs_diff(time_ms) >= JUMP_MS,
                ..Break::default()
            });
            self.store_or_warn().await;
        }
        let system = difference(self.service.time.time_of_day_ms(), self.monotonic_ms());
        readings.into_iter().map(|(rank, reading)| (rank, reading.saturating_sub(system))).collect()
    }

    fn note(&self, entry: Break) {
        self.service.time.note_break(entry);
        let jump = self.service.time.clock_log.borrow().jumps().next_back();
        if let Some(jump) = jump.filter(|_| entry.is_reported) {
            self.roster.chronicle.notify(self.service.leadership.config.rank, "ClockJumped", &describe(jump));
        }
    }

    async fn store(&self) -> Result<(), Refusal> {
        if self.service.time.is_clock_log_unread.get() {
            return Err(Refusal::new(Status::MEDIA_FAILED, unread_text()));
        }
        while self.is_storing.replace(true) {
            self.stored.notified().await;
        }
        let record = Record {
            seen_ms: self.service.time.epoch_ms(),
            log: self.service.time.clock_log.borrow().clone(),
        };
        self.stored_ms.set(record.seen_ms);
        let outcome = record.store(&self.service).await;
        self.is_storing.set(false);
        self.stored.notify_all();
        outcome
    }

    /// A full disk must not keep an engine from serving.
    async fn store_or_warn(&self) {
        if let Err(refusal) = self.store().await {
            tracing::warn!(
                error = refusal.message,
                "the system's time was not stored; it will be tried again"
            );
        }
    }

    /// The clocks that differ from the system's, and the jumps that no administrator has seen to.
    pub async fn findings(&self) -> Vec<Finding> {
        let apart = self.follow().await.into_iter().filter(|(_, by_ms)| by_ms.unsigned_abs() >= JUMP_MS);
        let apart = apart.map(|(rank, by_ms)| {
            Finding::fault(&format!(
                "the clock of engine {rank} has jumped or drifted {} from the system's time, which does not follow it; set that clock",
                distance(by_ms)
            ))
        });
        let log = self.service.time.clock_log.borrow();
        let jumps = log.jumps().rev().filter(|(entry, _)| entry.is_reported).take(JUMPS_NAMED);
        let remedy = "when the clocks are right, dmg system set-time ends this warning";
        let unread = self.service.time.is_clock_log_unread.get().then(|| Finding::fault(&unread_text()));
        apart
            .chain(unread)
            .chain(jumps.map(|jump| Finding::warning(&format!("{}; {remedy}", describe(jump)))))
            .collect()
    }

    /// Takes the engines' clocks for right, if the administrator's agrees. Returns the time of day.
    pub async fn set_time(&self, callers_ms: u64) -> Result<u64, Refusal> {
        self.follow().await;
        let time_ms = self.service.time.time_of_day_ms();
        if time_ms.abs_diff(callers_ms) >= JUMP_MS {
            let text = format!(
                "the system's time is {}, and this machine's {}; set the clocks that are wrong first",
                utc(time_ms),
                utc(callers_ms)
            );
            return Err(Refusal::new(Status::INVALID, text));
        }
        self.service.time.clock_log.borrow_mut().confirm();
        self.store().await.map(|()| time_ms)
    }
}

fn unread_text() -> String {
    format!(
        "the engine's file {} cannot be read, so no history is dropped; check the disk, or remove the file",
        record::FILE
    )
}

fn describe((entry, by_ms): (Break, i64)) -> String {
    let (before, after) = (utc(entry.time_ms().saturating_add_signed(-by_ms)), utc(entry.time_ms()));
    let otherwise = if entry.is_start && by_ms > 0 { ", or the system was off for that long" } else { "" };
    format!("the system's clock has jumped {}, from {before} to {after}{otherwise}", distance(by_ms))
}

/// Such as "365 days ahead".
fn distance(by_ms: i64) -> String {
    let size = by_ms.unsigned_abs();
    let units = [(DAY_MS, "days"), (3_600_000, "hours"), (60_000, "minutes")];
    let (unit, name) = units.into_iter().find(|(unit, _)| size >= 2 * unit).unwrap_or((1000, "seconds"));
    format!("{} {name} {}", (size + unit / 2) / unit, if by_ms > 0 { "ahead" } else { "back" })
}

fn utc(time_ms: u64) -> String {
    jiff::Timestamp::from_second((time_ms / 1000).cast_signed()).unwrap_or(jiff::Timestamp::MAX).to_string()
}
