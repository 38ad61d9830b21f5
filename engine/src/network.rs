//! Opens a libfabric endpoint as the configuration describes it, for an xstream and for `--check` alike.

use daos_xstream::{Address, FabricError};
use daos_xstream_ofi::{OfiConfig, OfiFabric};
use daos_xstream_uring::UringRng;

use crate::config::Network;

/// Listens on `port`, or on any free port for 0, with room for `peers_max` peers.
pub fn open(network: &Network, port: u16, peers_max: usize) -> Result<OfiFabric, FabricError> {
    let Network { provider, host, .. } = network;
    let address: Address = format!("{}://{host}:{port}", network.scheme()).parse()?;
    let random =
        UringRng::from_system().map_err(|error| FabricError::Failed(format!("randomness: {error}")))?;
    let mut config = OfiConfig::server(address).with_provider(provider);
    config.peers_max = peers_max;
    OfiFabric::open(config, daos_xstream_uring::now, random).map_err(|error| {
        FabricError::Failed(format!(
            "{error} (provider {provider} at {host}); choose a provider and an address that this machine has: fi_info \
             lists them"
        ))
    })
}
