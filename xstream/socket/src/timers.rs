//! Keep-alives and deadlines. Each connection has one entry in a sorted set, and traffic does not move it.

use std::time::Duration;

use daos_xstream::{PeerId, Time};
use rustix::{io::ioctl_fionread, net::getpeername};

use crate::{
    connection::{Connection, Stage},
    endpoint::{End, Endpoint, Shared},
    frame::Frame,
};

/// Connections that one poll looks at.
const CHECKS_MAX: usize = 64;
/// Open connections are looked at on ticks of this part of the keep-alive time. So many idle ones share a wake-up.
const TICKS_PER_IDLE: u32 = 16;
/// A resting client waits so much longer before a ping: longer than its server does.
const RESTING_FACTOR: u32 = 12;

pub(crate) struct Life {
    heard_at: Time,
    /// When a ping left that has had no answer.
    pinged_at: Option<Time>,
    /// When the layer above sent its last message.
    used_at: Time,
    pub check_at: Time,
}

impl Life {
    pub fn new(now: Time) -> Self {
        Self { heard_at: now, pinged_at: None, used_at: now, check_at: Time::NEVER }
    }

    #[inline]
    pub fn hear(&mut self, now: Time) {
        (self.heard_at, self.pinged_at) = (now, None);
    }

    /// The layer above sends a message. The silence of a rest does not count against its answer.
    #[inline]
    pub fn note_use(&mut self, shared: &Shared) {
        if self.is_resting(shared) {
            self.heard_at = shared.now;
        }
        self.used_at = shared.now;
    }

    /// A client that has asked for nothing lately leaves the pings to the server, which sends many at each wake-up.
    #[inline]
    fn is_resting(&self, Shared { config, now, .. }: &Shared) -> bool {
        config.place.is_none() && self.used_at + config.keep_alive_idle * 3 <= *now
    }
}

impl Endpoint {
    pub fn check_by(&mut self, id: PeerId, time: Time) {
        if let Some(connection) = self.connections.get(id) {
            connection.life.check_at = time;
            self.checks.insert((time, id));
        }
    }

    /// When [`run_timers`](Self::run_timers) has something to do.
    pub fn next_timer(&self) -> Time {
        let rest = self.listener.as_ref().and_then(|listener| listener.rests_until);
        self.checks.first().map_or(Time::NEVER, |(time, _)| *time).min(rest.unwrap_or(Time::NEVER))
    }

    #[cold]
    pub fn run_timers(&mut self) {
        let now = self.shared.now;
        if let Some(listener) = &mut self.listener
            && listener.rests_until.is_some_and(|until| until <= now)
        {
            listener.rest_until(None, &self.shared.epoll);
        }
        for _ in 0..CHECKS_MAX {
            let Some(&(_, id)) = self.checks.first().filter(|(time, _)| *time <= now) else { return };
            self.checks.pop_first();
            self.with(id, Connection::check).into_iter().for_each(|next| self.check_by(id, next));
        }
    }
}

impl Connection {
    /// Returns when to look again.
    fn check(&mut self, shared: &mut Shared) -> Result<Time, End> {
        let (now, idle) = (shared.now, shared.config.keep_alive_idle);
        // This side may not have polled for long. What has arrived meanwhile counts.
        if matches!(self.stage, Stage::Dialling(_)) && getpeername(&self.socket).is_ok() {
            self.take_room(shared)?;
        }
        let has_unread = |own: &Self| ioctl_fionread(&own.socket).is_ok_and(|bytes| bytes > 0);
        match self.stage {
            Stage::Open => {}
            _ if now < self.deadline => return Ok(self.deadline),
            Stage::Greeting(_) if has_unread(self) => return Ok(now + Duration::from_millis(100)),
            _ => return Err(End::Silent),
        }
        self.incoming.eager.expire(shared);
        let transfers_end =
            self.oldest_transfer(shared).map_or(Time::NEVER, |begun| begun + shared.config.transfer_timeout);
        if transfers_end <= now {
            return Err(End::Silent);
        }
        if self.life.pinged_at.is_some_and(|at| at + shared.config.keep_alive_timeout <= now) {
            if !has_unread(self) {
                return Err(End::Silent);
            }
            self.life.hear(now);
        }
        let ping_at =
            self.life.heard_at + if self.life.is_resting(shared) { idle * RESTING_FACTOR } else { idle };
        if self.life.pinged_at.is_none() && ping_at <= now {
            self.send_control(shared, Frame::Ping)?;
            self.life.pinged_at = Some(now);
        }
        let next = self.life.pinged_at.map_or(ping_at, |at| at + shared.config.keep_alive_timeout);
        let tick = (idle / TICKS_PER_IDLE).as_nanos().max(1) as u64;
        Ok(Time(next.min(transfers_end).min(now + idle).0.next_multiple_of(tick)))
    }
}
