//! The endpoints of an engine: shared memory for this node, and the network, one of each per xstream.
//!
//! An engine that has a secret lets nobody in over the network without a key. One without takes all connections. Its services then refuse
//! such callers, except on a development engine.

use std::time::Duration;

use daos_dsm::access::{NODE_SUBJECTS, Revocations};
use daos_xstream::{CoreId, FabricError, Pair, WallTime};
use daos_xstream_local::{LocalOptions, LocalServer};
use daos_xstream_network::{Network as NetworkFabric, SOCKET};
use daos_xstream_secure::{BulkEncryption, EXPIRED_KEY, Keys, Protected, Role, Secret, Secure, Who};

use crate::{
    config::{Config, Network},
    descriptors::{self, Shares},
};

pub use daos_engine_data::{NodeEnv, NodeFabric};

/// Makes the endpoints of all xstreams.
pub struct FabricMaker {
    shares: Shares,
    local: Option<LocalServer>,
    network: Option<Network>,
    secret: Option<(Secret, Revocations)>,
    bulk_encryption: BulkEncryption,
    protected: Protected,
    /// How to get more places for clients.
    remedy: &'static str,
}

/// Places of each xstream for other engines, and for callers who have not proved a key yet.
const RESERVE_MAX: usize = 8192;

/// Serial numbers of keys are the times when they were given, in microseconds. Larger ones are random, of an earlier version: no one
/// knows when those were given.
const SERIAL_MAX: u64 = 1 << 53;

/// The serial number of a key that is given now to somebody whose keys of before may be revoked.
pub fn serial(now: WallTime, revoked_until_us: Option<u64>) -> u64 {
    (now.0 / 1000).max(revoked_until_us.map_or(0, |until| until + 1))
}

/// The life of a key that its client renews. For almost so long the client works on while this engine is down.
const RENEWED_KEY_LIFE: Duration = Duration::from_secs(7 * 86_400);

/// When the key expires that a process of this machine gets now, as [`Who::expires`].
pub fn own_key_expiry(now: WallTime, life_max: Duration, is_renewed: bool) -> u64 {
    let life = if is_renewed { life_max.min(RENEWED_KEY_LIFE) } else { life_max };
    (now.0.div_ceil(1_000_000_000) + life.as_secs()) | Who::KEEPS_CONNECTIONS
}

/// Why somebody with a key is not let in.
fn objection(who: &Who, revocations: &Revocations) -> Option<&'static str> {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Realtime).tv_sec.cast_unsigned();
    let is_node = NODE_SUBJECTS.contains(&who.uid);
    if who.end().is_some_and(|end| end <= now) {
        return Some(match is_node {
            true => "this node's key has expired; ask an administrator for another one (dmg node add)",
            false => EXPIRED_KEY,
        });
    }
    let given_us = if who.serial < SERIAL_MAX { who.serial } else { 0 };
    let is_revoked = who.role == Role::User && revocations.of(who.uid).is_some_and(|until| given_us <= until);
    is_revoked.then_some(match is_node {
        true => "this node's key was revoked; ask an administrator for another one (dmg node add)",
        false => "the key was revoked; ask an administrator for another one",
    })
}

/// How many clients each xstream may have, as far as the process's descriptors reach.
pub fn client_shares(targets: u32, clients_per_target: u32) -> anyhow::Result<Shares> {
    let most = Shares {
        local: LocalOptions::default().peers_max,
        network: clients_per_target as usize,
        reserve: RESERVE_MAX,
    };
    Ok(descriptors::shares(descriptors::raise_limit(), targets, most)?)
}

impl FabricMaker {
    /// Binds what the engine has once: its socket.
    pub fn new(
        config: &Config,
        shares: Shares,
        secret: Option<(Secret, Revocations)>,
    ) -> Result<Self, FabricError> {
        let socket = config.directory.join("daos.sock");
        let defaults = LocalOptions::default();
        let options = LocalOptions {
            peers_max: shares.local,
            // Of 1024 places 768, and of fewer as many in proportion.
            peers_per_user_max: (shares.local / 4 * 3).min(defaults.peers_per_user_max),
            ..defaults
        };
        let local = config.fabrics.local.then(|| LocalServer::bind(&socket, config.targets, options));
        let network = config.fabrics.network.clone();
        if network.as_ref().is_some_and(|network| network.provider != SOCKET) {
            daos_xstream_ofi::prepare_process();
        }
        if secret.is_some() && shares.network < config.clients_per_target as usize {
            let (most, wanted) = (shares.network, config.clients_per_target);
            tracing::info!(
                "the limit on open files allows each target {most} of its {wanted} clients; raise LimitNOFILE for more"
            );
        }
        Ok(Self {
            shares,
            local: local.transpose()?,
            network,
            secret,
            bulk_encryption: config.bulk_encryption,
            protected: Protected {
                users: crate::services::administrators(config),
                groups: vec![rustix::process::getegid().as_raw()],
            },
            remedy: match shares.network < config.clients_per_target as usize {
                true => {
                    "raise the engine's limit on open files (LimitNOFILE), which is too low for its clients_per_target"
                }
                false => "raise clients_per_target in the server file",
            },
        })
    }

    /// The endpoint of one xstream; called on its thread.
    pub fn make(&self, xstream: CoreId) -> Result<NodeFabric, FabricError> {
        let local = self.local.as_ref().map(|server| server.fabric(xstream.0)).transpose()?;
        let network = self.network.as_ref().map(|network| self.open_network(network, xstream)).transpose()?;
        Ok(Pair::new(local, "local", network))
    }

    fn open_network(&self, network: &Network, xstream: CoreId) -> Result<Secure<NetworkFabric>, FabricError> {
        // Every xstream listens on a port of its own: the base and its number, or whatever is free.
        let port = match network.port {
            0 => 0,
            base => u16::try_from(u32::from(base) + xstream.0)
                .map_err(|_| FabricError::BadAddress(format!("port {base} + {} is no port", xstream.0)))?,
        };
        let places = (self.shares.network, self.shares.reserve);
        let opened = crate::network::open(network, port, places, self.secret.is_some())?;
        Ok(match &self.secret {
            Some((secret, revocations)) => {
                let revocations = revocations.clone();
                let objection = move |who: &Who| objection(who, &revocations);
                Secure::new(opened, Keys::Engine(secret.clone()), daos_xstream_uring::now, objection)
                    .with_connections_per_user(self.shares.network / 4 * 3)
                    .with_connections_of_users(self.shares.network, self.remedy)
                    .with_nodes(self.protected.clone())
                    .with_bulk_encryption(self.bulk_encryption)
            }
            None => Secure::open(opened),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LOCAL_KEY_LIFE;

    #[test]
    fn the_key_of_a_local_user_expires() {
        const DAY: u64 = 86_400;
        let life = |max, is_renewed| {
            own_key_expiry(WallTime(5_000_000_000), max, is_renewed) - Who::KEEPS_CONNECTIONS - 5
        };
        assert_eq!([life(LOCAL_KEY_LIFE, false), life(LOCAL_KEY_LIFE, true)], [90 * DAY, 7 * DAY]);
        assert_eq!([false, true].map(|is_renewed| life(Duration::from_secs(DAY), is_renewed)), [DAY; 2]);
    }
}
