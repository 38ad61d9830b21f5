//! Opens a network endpoint as the configuration describes it, for an xstream and for `--check` alike.

use std::time::Duration;

use daos_xstream::FabricError;
use daos_xstream_network::{Listening, Network as NetworkFabric, SOCKET};
use daos_xstream_uring::UringRng;

use crate::config::Network;

/// How long a caller has to prove its key: 5 s to be reached, and 5 s for the handshake.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Listens on `port`, or on any free port for 0, with room for so many clients, and a reserve. With `needs_key`, callers that
/// prove no key in time are disconnected.
pub fn open(
    network: &Network,
    port: u16,
    (clients, reserve): (usize, usize),
    needs_key: bool,
) -> Result<NetworkFabric, FabricError> {
    let Network { provider, host, has_sockets, .. } = network;
    let random =
        UringRng::from_system().map_err(|error| FabricError::Failed(format!("randomness: {error}")))?;
    let listening = Listening {
        provider: provider.clone(),
        place: format!("{host}:{port}"),
        has_sockets: *has_sockets,
        // Only the check of keys counts the peers of both fabrics together.
        peers_max: (clients + reserve).div_ceil(if *has_sockets && !needs_key { 2 } else { 1 }),
        strangers_max: reserve.div_ceil(2),
        admission_timeout: needs_key.then_some(ADMISSION_TIMEOUT),
    };
    NetworkFabric::listen(&listening, daos_xstream_uring::now, random).map_err(|error| {
        FabricError::Failed(match &**provider {
            SOCKET => format!("{error}; choose an address of this machine as fabric_iface, and a free fabric_iface_port"),
            _ => format!(
                "{error} (provider {provider} at {host}); choose a provider and an address that dmg network scan \
                 lists, such as `socket`, which needs no libfabric"
            ),
        })
    })
}
