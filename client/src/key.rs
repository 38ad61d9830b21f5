//! How a client proves over the network who it is.
//!
//! An engine on the same node gives a process its key: there the kernel says who asks. On a node without one the user has a file,
//! or the node has an [agent](crate::agent).

use std::{
    cell::LazyCell, env, fs::File, io::ErrorKind, os::unix::fs::PermissionsExt, path::PathBuf, sync::Arc,
    time::Duration,
};

use daos_types::input::Limit;
use daos_xstream::{
    Address, Clock, Env, FabricError,
    rpc::{Call, Endpoint, EndpointConfig, Status, system},
    timeout,
};
use daos_xstream_ofi::{OfiConfig, OfiFabric};
use daos_xstream_secure::{BulkEncryption, Keys, Secure, UserKey};

use crate::{
    ClientEnv, DaosError, Identity, System,
    agent::{self, Renewal},
    client::is_local,
    env::{ClientClock, ClientRng},
    error::shown,
    settings::warn,
};

/// How long an engine on the same node has to answer one request.
const TIMEOUT: Duration = Duration::from_secs(2);
/// So many silent rounds are reported.
const QUIET_ROUNDS: u32 = 3;
const KEY_FILE: Limit = Limit { what: "a key file", bytes_max: 1 << 20 };

/// Why an engine has given no key.
enum Missing {
    /// It may still answer.
    Silent,
    /// It does not run, or refuses.
    Refused,
}

/// How a client has opened its network. Its data threads do the same, without asking for a key again.
#[derive(Clone)]
pub struct Network {
    toward: Address,
    key: Option<UserKey>,
    /// With the system's name, if the key is from an agent.
    renewal: Option<Arc<(String, Renewal)>>,
}

impl Network {
    /// Opens the network as this system wants it. Without a key file, a silent engine on this node is asked for as long as `patience`.
    pub fn open(
        (system, toward): (&System, &Address),
        (clock, rng): (&ClientClock, &ClientRng),
        patience: Duration,
    ) -> Result<(Self, Secure<OfiFabric>), DaosError> {
        let below = endpoint_toward(toward, clock, rng)?;
        let key = system.secured.then(|| obtain(system, clock, patience)).transpose()?;
        let renewal = key.clone().filter(UserKey::is_from_agent);
        let renewal = renewal.map(|key| Arc::new((system.system.clone(), Renewal::of(key))));
        let network = Self { toward: toward.clone(), key, renewal };
        let fabric = network.guard(below, clock);
        Ok((network, fabric))
    }

    /// Opens another endpoint, for `env`.
    pub fn open_for(&self, env: &ClientEnv) -> Result<Secure<OfiFabric>, FabricError> {
        Ok(self.guard(endpoint_toward(&self.toward, env.clock(), env.rng())?, env.clock()))
    }

    fn guard(&self, below: OfiFabric, clock: &ClientClock) -> Secure<OfiFabric> {
        let (Some(key), own) = (self.key.clone(), clock.clone()) else { return Secure::open(below) };
        let fabric = Secure::new(below, Keys::User(key), move || own.now(), |_| None)
            .with_bulk_encryption(BulkEncryption::Offered);
        let (Some(renewal), clock) = (self.renewal.clone(), clock.clone()) else { return fabric };
        fabric.with_renewal(move |was_refused| renewal.1.key(&renewal.0, &clock, was_refused))
    }

    /// Whom the agent has taken this process for. That is another account for root.
    pub fn identity_by_agent(&self) -> Option<Identity> {
        let who = self.key.as_ref().filter(|key| key.is_from_agent())?.who();
        Some(Identity { uid: who.uid, gid: who.gid })
    }
}

fn endpoint_toward(
    address: &Address,
    clock: &ClientClock,
    rng: &ClientRng,
) -> Result<OfiFabric, FabricError> {
    let clock = clock.clone();
    OfiFabric::open(OfiConfig::client_of(address.clone()), move || clock.now(), rng.clone())
}

fn obtain(system: &System, clock: &ClientClock, patience: Duration) -> Result<UserKey, DaosError> {
    let local: Vec<Address> = system.engines().into_iter().flatten().filter(is_local).collect();
    // Also where an engine gives the key, its user hears of a file that others can read.
    let from_file = read(system);
    let (other, begun, mut rounds) =
        (LazyCell::new(|| without_engine(system, from_file, clock)), clock.now(), 0);
    loop {
        let mut silent = Vec::new();
        for address in &local {
            match ask(address) {
                Ok(key) => return Ok(key),
                Err(Missing::Silent) => silent.push(address),
                Err(Missing::Refused) => {}
            }
        }
        let (Err(_), Some(address)) = (&*other, silent.first().copied().or(local.first())) else {
            return (*other).clone();
        };
        let rank = system.ranks_by_address()[address];
        let what = format!(
            "engine {rank} on this node, and nobody else here gives keys for the network: look at its process and its log"
        );
        if silent.is_empty() || clock.now().since(begun) + TIMEOUT * silent.len() as u32 > patience {
            return Err(FabricError::Unreachable(what).into());
        }
        rounds += 1;
        if rounds == QUIET_ROUNDS {
            warn(&format!("still waiting for {what}"));
        }
    }
}

/// The user's file unless it has expired, or else what the agent gives.
fn without_engine(
    system: &System,
    from_file: Result<UserKey, DaosError>,
    clock: &ClientClock,
) -> Result<UserKey, DaosError> {
    let is_missing = match &from_file {
        Ok(key) => (1..=clock.wall().0 / 1_000_000_000).contains(&key.who().expires),
        Err(error) => matches!(error, DaosError::NoKey { .. }),
    };
    is_missing.then(|| agent::first_key(&system.system, clock)).flatten().unwrap_or(from_file)
}

/// Asks an engine on this node.
fn ask(address: &Address) -> Result<UserKey, Missing> {
    let env = ClientEnv::without_network().map_err(|_| Missing::Refused)?;
    let endpoint = Endpoint::new(&env, EndpointConfig::default());
    let asking = async {
        let peer = endpoint.connect(address).await.ok()?;
        let call = |opcode| Call { opcode, timeout: TIMEOUT, ..Call::default() };
        let reply = match endpoint.call(peer, &call(system::KEY_WITH_GROUPS), &[]).await {
            // An engine of release 0.1.0.
            Err(error) if error.status() == Status::NO_SUCH_PROCEDURE => {
                endpoint.call(peer, &call(system::KEY), &[]).await.ok()?
            }
            reply => reply.ok()?,
        };
        std::str::from_utf8(reply.body()).ok()?.parse().ok()
    };
    // One that stands still takes connections, too.
    let clock = env.clock();
    let end = clock.now() + TIMEOUT;
    let key = env.block_on(timeout(clock, end, asking)).ok().flatten();
    key.ok_or(if clock.now() < end { Missing::Refused } else { Missing::Silent })
}

/// Reads the user's file.
fn read(system: &System) -> Result<UserKey, DaosError> {
    let home = || PathBuf::from(env::var_os("HOME").unwrap_or_default());
    let default = || home().join(".config/daos").join(format!("{}.key", system.system));
    let path = env::var_os("DAOS_KEY_FILE").map_or_else(default, PathBuf::from);
    let text = match File::open(&path).and_then(|file| KEY_FILE.read_text(file)) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(DaosError::KeyFile { path, why: error.to_string() });
        }
        text => text.ok(),
    };
    let key = text.and_then(|text| text.parse().ok());
    let is_shared = |file: std::fs::Metadata| file.is_file() && file.permissions().mode() & 0o044 != 0;
    if key.is_some() && path.metadata().is_ok_and(is_shared) {
        warn(&format!(
            "other users can read the key file {}, and act in your name; chmod 600 it",
            shown(&path)
        ));
    }
    key.ok_or_else(|| DaosError::NoKey { system: system.system.clone(), path })
}
