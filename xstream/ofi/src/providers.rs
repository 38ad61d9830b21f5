//! Providers: their names, the schemes of their addresses, and which of them a machine has.

use std::net::{IpAddr, SocketAddr};

use crate::raw::{Port, PortSpec};

/// The providers with socket addresses, best first, and the scheme of each. Any other provider's name is its scheme.
const KNOWN: [(&str, &str); 6] = [
    ("verbs;ofi_rxm", "verbs"),
    ("tcp;ofi_rxm", "tcp"),
    ("net;ofi_rxm", "net+rxm"),
    ("net", "net"),
    ("sockets", "sockets"),
    ("udp;ofi_rxd", "udp"),
];

/// What the addresses of `provider` begin with. Providers that cannot talk to each other have different schemes.
pub fn scheme_of(provider: &str) -> &str {
    KNOWN.iter().find(|(name, _)| *name == provider).map_or(provider, |(_, scheme)| scheme)
}

/// libfabric's name of the provider with this scheme or short name: `tcp;ofi_rxm` for `tcp`. A full name stays as it is.
pub fn provider_of(scheme: &str) -> &str {
    KNOWN.iter().find(|(_, short)| *short == scheme).map_or(scheme, |(name, _)| name)
}

/// Whether the addresses of a provider are socket addresses.
pub fn has_ip_addresses(provider: &str) -> bool {
    matches!(provider.split(';').next(), Some("tcp" | "verbs" | "net" | "sockets" | "udp"))
}

/// Whether the provider drives an RDMA card, and so pins the memory that it is given.
pub(crate) fn uses_card(provider: &str) -> bool {
    !matches!(provider.split(';').next(), Some("tcp" | "net" | "sockets" | "udp" | "shm"))
}

/// The providers with reliable datagrams and RMA at a local IP address, best first, named as after `ofi+`.
///
/// Providers whose endpoints have no IP address, such as `cxi`, are not listed. Nor is any without libfabric.
pub fn providers_at(address: &str) -> Vec<String> {
    let Ok(ip) = address.parse::<IpAddr>() else { return Vec::new() };
    crate::prepare_process();
    let opens = |provider: &&str| {
        let (bind, inject_bytes) = (Some(SocketAddr::new(ip, 0)), crate::wire::CONTROL_BYTES_MAX);
        Port::open(&PortSpec {
            provider,
            bind,
            service: None,
            transmit_queue: 16,
            receive_queue: 16,
            inject_bytes,
            registers_locally: false,
        })
        .is_ok()
    };
    KNOWN.iter().map(|(name, _)| *name).filter(opens).map(str::to_owned).collect()
}
