//! How a client proves over the network who it is.
//!
//! An engine on the same node gives a process its key: there the kernel says who asks. On a node without one the user has a file,
//! or the node has an [agent](crate::agent). Keys from an engine or an agent expire, and are renewed.

mod renewal;

use std::{
    cell::LazyCell,
    env,
    fs::File,
    io::ErrorKind,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use daos_types::input::Limit;
use daos_xstream::{
    Address, Clock, Env, FabricError,
    rpc::{Call, Endpoint, EndpointConfig, system},
    timeout,
};
use daos_xstream_network::Network as NetworkFabric;
use daos_xstream_secure::{BulkEncryption, Keys, Secure, UserKey};

use self::renewal::Renewal;
use crate::{
    ClientEnv, DaosError, Identity, System, agent,
    client::is_local,
    env::{ClientClock, ClientRng},
    error::shown,
    settings::warn,
};

/// How long an engine on the same node has to answer one request.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a renewal waits for such an engine. The client's calls wait meanwhile.
const RENEWAL_TIMEOUT: Duration = Duration::from_millis(200);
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
    /// The network address of each engine.
    toward: Arc<[Address]>,
    key: Option<UserKey>,
    /// `None` if the key is from a file.
    renewal: Option<Arc<Renewal>>,
}

impl Network {
    /// Opens the network as this system wants it. Without a key file, a silent engine on this node is asked for as long as `patience`.
    pub fn open(
        system: &System,
        (clock, rng): (&ClientClock, &ClientRng),
        patience: Duration,
    ) -> Result<(Self, Secure<NetworkFabric>), DaosError> {
        let toward: Arc<[_]> =
            system.engines().into_iter().flatten().filter(|address| !is_local(address)).collect();
        let below = endpoint_toward(&toward, clock, rng)?;
        let (key, renewal) = system.secured.then(|| obtain(system, clock, patience)).transpose()?.unzip();
        let renewal = renewal.flatten().map(Arc::new);
        let network = Self { toward, key, renewal };
        let fabric = network.guard(below, clock);
        Ok((network, fabric))
    }

    /// Opens another endpoint, for `env`.
    pub fn open_for(&self, env: &ClientEnv) -> Result<Secure<NetworkFabric>, FabricError> {
        Ok(self.guard(endpoint_toward(&self.toward, env.clock(), env.rng())?, env.clock()))
    }

    fn guard(&self, below: NetworkFabric, clock: &ClientClock) -> Secure<NetworkFabric> {
        let (Some(key), own) = (self.key.clone(), clock.clone()) else { return Secure::open(below) };
        let fabric = Secure::new(below, Keys::User(key), move || own.now(), |_| None)
            .with_bulk_encryption(BulkEncryption::Offered);
        let (Some(renewal), clock) = (self.renewal.clone(), clock.clone()) else { return fabric };
        fabric.with_renewal(move |was_refused| renewal.key(&clock, was_refused))
    }

    /// Whom the agent has taken this process for. That is another account for root.
    pub fn identity_by_agent(&self) -> Option<Identity> {
        let who = self.key.as_ref().filter(|key| key.is_from_agent())?.who();
        Some(Identity { uid: who.uid, gid: who.gid })
    }
}

fn endpoint_toward(
    engines: &[Address],
    clock: &ClientClock,
    rng: &ClientRng,
) -> Result<NetworkFabric, FabricError> {
    let clock = clock.clone();
    NetworkFabric::client(engines, move || clock.now(), rng.clone())
}

/// The first key, and the way to later ones.
fn obtain(
    system: &System,
    clock: &ClientClock,
    patience: Duration,
) -> Result<(UserKey, Option<Renewal>), DaosError> {
    let local: Vec<Address> = system.engines().into_iter().flatten().filter(is_on_this_node).collect();
    // Also where an engine gives the key, its user hears of a file that others can read.
    let from_file = read(system);
    let (other, begun, mut rounds) =
        (LazyCell::new(|| without_engine(system, from_file, clock)), clock.now(), 0);
    loop {
        let mut silent = Vec::new();
        for address in &local {
            match ask(address, TIMEOUT) {
                Ok(key) => return Ok((key.clone(), Some(renewal_by_engines(key, local.clone())))),
                Err(Missing::Silent) => silent.push(address),
                Err(Missing::Refused) => {}
            }
        }
        let address = match (&*other, silent.first(), local.first()) {
            (Ok(key), ..) => return Ok((key.clone(), renewal_by_agent(key, system))),
            (Err(_), Some(&address), _) | (Err(DaosError::NoKey { .. }), None, Some(address)) => address,
            (Err(error), ..) => return Err(error.clone()),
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

/// A copy of `daos.json` also has the sockets of the machine that it is from.
fn is_on_this_node(address: &Address) -> bool {
    let socket = address.rest().rsplit_once('#').map(|(socket, _)| Path::new(socket));
    is_local(address)
        && socket.and_then(Path::parent).is_none_or(|folder| folder.try_exists().unwrap_or(true))
}

fn renewal_by_engines(key: UserKey, local: Vec<Address>) -> Renewal {
    Renewal::new(key, move || local.iter().find_map(|address| ask(address, RENEWAL_TIMEOUT).ok()))
}

fn renewal_by_agent(key: &UserKey, system: &System) -> Option<Renewal> {
    let (socket, system) = (agent::socket(), system.system.clone());
    key.is_from_agent().then(|| Renewal::new(key.clone(), move || agent::later_key(&socket, &system)))
}

/// The user's file unless it has expired, or else what the agent gives.
fn without_engine(
    system: &System,
    from_file: Result<UserKey, DaosError>,
    clock: &ClientClock,
) -> Result<UserKey, DaosError> {
    let is_missing = match &from_file {
        Ok(key) => key.who().end().is_some_and(|end| end <= clock.wall().0 / 1_000_000_000),
        Err(error) => matches!(error, DaosError::NoKey { .. }),
    };
    is_missing.then(|| agent::first_key(&system.system, clock)).flatten().unwrap_or(from_file)
}

/// Asks an engine on this node.
fn ask(address: &Address, patience: Duration) -> Result<UserKey, Missing> {
    let env = ClientEnv::without_network().map_err(|_| Missing::Refused)?;
    let endpoint = Endpoint::new(&env, EndpointConfig::default());
    let asking = async {
        let peer = endpoint.connect(address).await.ok()?;
        let (opcode, flags) = (system::KEY_WITH_GROUPS, system::RENEWS_KEY);
        let call = Call { opcode, flags, timeout: patience, ..Call::default() };
        let reply = endpoint.call(peer, &call, &[]).await.ok()?;
        std::str::from_utf8(reply.body()).ok()?.parse().ok()
    };
    // One that stands still takes connections, too.
    let clock = env.clock();
    let end = clock.now() + patience;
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
