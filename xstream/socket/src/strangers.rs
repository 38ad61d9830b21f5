//! Accepted connections whose callers are not admitted yet, and which of them makes room for a new one.
//!
//! The host with most of them loses its oldest one. So no host keeps another one out. Within a host, each has a grace first.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use daos_xstream::{PeerId, Time};

/// How long a connection is safe from later ones of its host: until its hello, and after its welcome.
pub(crate) const HELLO_GRACE: Duration = Duration::from_millis(100);
pub(crate) const WELCOME_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(crate) struct Stranger {
    pub host: IpAddr,
    pub id: PeerId,
    safe_until: Time,
}

#[derive(Default)]
pub(crate) struct Strangers {
    /// No set is empty.
    by_host: BTreeMap<IpAddr, BTreeSet<(Time, PeerId)>>,
    /// The same hosts by the size of their sets.
    crowds: BTreeSet<(usize, IpAddr)>,
    count: usize,
}

impl Strangers {
    pub fn count(&self) -> usize {
        self.count
    }

    pub fn add(&mut self, host: IpAddr, id: PeerId, safe_until: Time) -> Stranger {
        self.change(host, |own| own.insert((safe_until, id)));
        self.count += 1;
        Stranger { host, id, safe_until }
    }

    pub fn remove(&mut self, Stranger { host, id, safe_until }: Stranger) {
        self.change(host, |own| own.remove(&(safe_until, id)));
        self.count -= 1;
    }

    fn change(&mut self, host: IpAddr, change: impl FnOnce(&mut BTreeSet<(Time, PeerId)>) -> bool) {
        let own = self.by_host.entry(host).or_default();
        self.crowds.remove(&(own.len(), host));
        assert!(change(own), "a stranger comes once and leaves once");
        match own.len() {
            0 => _ = self.by_host.remove(&host),
            count => _ = self.crowds.insert((count, host)),
        }
    }

    /// The one that makes room for a newcomer from `host`. `None`: the newcomer is refused.
    pub fn to_displace(&self, host: IpAddr, now: Time) -> Option<PeerId> {
        let &(count, crowded) = self.crowds.last()?;
        let &(safe_until, id) = self.by_host[&crowded].first()?;
        let own = self.by_host.get(&host).map_or(0, BTreeSet::len);
        (safe_until <= now || count > own + 1).then_some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crowd_makes_room_for_other_hosts_at_once_and_for_its_own_after_a_grace() {
        let (mut strangers, [job, engine]) =
            (Strangers::default(), [1, 2].map(|last| IpAddr::from([10, 0, 0, last])));
        let all = [(job, 1), (job, 2), (job, 3), (engine, 0)]
            .map(|(host, at)| strangers.add(host, PeerId(at), Time(at + 10)));
        assert_eq!(strangers.to_displace(engine, Time(0)), Some(PeerId(1)));
        assert_eq!([10, 11].map(|now| strangers.to_displace(job, Time(now))), [None, Some(PeerId(1))]);
        all.into_iter().for_each(|stranger| strangers.remove(stranger));
        assert!(strangers.count() == 0 && strangers.by_host.is_empty() && strangers.crowds.is_empty());
    }
}
