//! Callers that have found all places for newcomers taken. Each gets the next free one, and need not hit the moment with its next hello.
//!
//! # Invariants
//!
//! * Hosts take turns, and so do the callers of a host. So an engine waits for one caller of each other host, and for those of its own.
//! * A caller that has stopped saying hello is not answered. It would hold a place until its time is up.
//! * Its size is bounded, and so is the work of each call.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    ops::Bound::{Excluded, Unbounded},
    time::Duration,
};

use daos_xstream::Time;

use crate::timers::HELLO_IN_LOBBY;

const HEARD_WITHIN: Duration = HELLO_IN_LOBBY.saturating_mul(2);
const CALLERS_MAX: usize = 1 << 15;
/// Hosts that one search looks at.
const LOOKS_MAX: usize = 64;

/// `None` for a provider whose names have no host.
type Host = Option<IpAddr>;

#[derive(Default)]
struct Callers {
    /// The token of each, and when it was heard last.
    by_name: BTreeMap<Box<[u8]>, (u64, Time)>,
    /// Whose turn it was last.
    last: Box<[u8]>,
}

#[derive(Default)]
pub(crate) struct Lobby {
    /// None is empty.
    hosts: BTreeMap<Host, Callers>,
    count: usize,
    /// Whose turn it was last.
    last: Host,
}

impl Lobby {
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// A caller that finds the lobby full says hello again, like all others.
    pub(crate) fn enter(&mut self, host: Host, name: &[u8], token: u64, now: Time) {
        let of_host = self.hosts.get(&host).map_or(0, |callers| callers.by_name.len());
        // So one host gets half of the places at most.
        if self.count + of_host < CALLERS_MAX {
            let earlier = self.hosts.entry(host).or_default().by_name.insert(name.into(), (token, now));
            self.count += usize::from(earlier.is_none());
        }
    }

    pub(crate) fn leave(&mut self, host: Host, name: &[u8]) -> Option<(u64, Time)> {
        let callers = self.hosts.get_mut(&host)?;
        let left = callers.by_name.remove(name)?;
        if callers.by_name.is_empty() {
            self.hosts.remove(&host);
        }
        self.count -= 1;
        Some(left)
    }

    /// Takes out a caller of the next host that `has_place`. Returns its name and token.
    pub(crate) fn next(&mut self, now: Time, has_place: impl Fn(Host) -> bool) -> Option<(Box<[u8]>, u64)> {
        for _ in 0..LOOKS_MAX.min(self.count) {
            let (host, callers) =
                self.hosts.range((Excluded(self.last), Unbounded)).chain(&self.hosts).next()?;
            self.last = *host;
            if !has_place(self.last) {
                continue;
            }
            let later = callers.by_name.range::<[u8], _>((Excluded(&*callers.last), Unbounded));
            let name = later.chain(&callers.by_name).next()?.0.clone();
            self.hosts.get_mut(&self.last)?.last.clone_from(&name);
            let (token, heard) = self.leave(self.last, &name)?;
            if now.since(heard) < HEARD_WITHIN {
                return Some((name, token));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_take_turns_and_silent_callers_are_passed_over() {
        let (mut lobby, [job, engine, full]) =
            (Lobby::default(), [1, 2, 3].map(|last| Some(IpAddr::from([10, 0, 0, last]))));
        let now = Time(0) + HEARD_WITHIN;
        for (token, host, heard) in
            [(1, job, Time(0)), (2, job, now), (3, job, now), (4, engine, now), (5, full, now)]
        {
            lobby.enter(host, &[token], token.into(), heard);
        }
        let tokens = std::iter::from_fn(|| lobby.next(now, |host| host != full)).map(|(_, token)| token);
        assert_eq!(Vec::from_iter(tokens), [4, 2, 3]);
        assert!(lobby.leave(full, &[5]).is_some() && lobby.is_empty());
    }

    #[test]
    fn it_holds_a_bounded_number() {
        let mut lobby = Lobby::default();
        (0..2 * CALLERS_MAX).for_each(|caller| lobby.enter(None, &caller.to_le_bytes(), 1, Time(0)));
        assert_eq!(lobby.count, CALLERS_MAX / 2);
    }
}
