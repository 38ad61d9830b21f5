//! Opens a libfabric endpoint as the configuration describes it, for an xstream and for `--check` alike.

use std::time::Duration;

use daos_xstream::{Address, FabricError};
use daos_xstream_ofi::{OfiConfig, OfiFabric};
use daos_xstream_uring::UringRng;

use crate::config::Network;

/// How long a caller has to prove its key: 5 s to be reached, and 5 s for the handshake.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Listens on `port`, or on any free port for 0, with room for `peers_max` peers. With `needs_key`, callers that
/// prove no key in time are disconnected.
pub fn open(
    network: &Network,
    port: u16,
    peers_max: usize,
    needs_key: bool,
) -> Result<OfiFabric, FabricError> {
    let Network { provider, host, .. } = network;
    let address: Address = format!("{}://{host}:{port}", network.scheme()).parse()?;
    let random =
        UringRng::from_system().map_err(|error| FabricError::Failed(format!("randomness: {error}")))?;
    let mut config = OfiConfig::server(address).with_provider(provider);
    config.peers_max = peers_max;
    let fabric = OfiFabric::open(config, daos_xstream_uring::now, random).map_err(|error| {
        FabricError::Failed(format!(
            "{error} (provider {provider} at {host}); choose a provider and an address that this machine has: fi_info \
             lists them"
        ))
    })?;
    if needs_key {
        fabric.require_admission_within(ADMISSION_TIMEOUT);
    }
    Ok(fabric)
}
