//! Whether a host on this machine's link answers ARP, or IPv6's neighbour discovery.
//!
//! To connect, `verbs` resolves the peer's hardware address, and blocks the thread for two seconds if the host is off. An engine would lose
//! its lease. So nothing that may connect is tried while the kernel looks for the host.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read, Write},
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

use daos_xstream::Time;

use crate::raw::sockets;

/// The kernel probes for three seconds before it forgets a hardware address. So one that it does not probe lasts for longer than this.
const FOUND_FOR: Duration = Duration::from_secs(1);
const MISSED_FOR: Duration = Duration::from_millis(20);
const DISCARD_PORT: u16 = 9;
/// `struct nlmsghdr` and `struct ndmsg`.
const HEADERS_BYTES: usize = 28;

/// Recent answers by host, and when they expire.
#[derive(Default)]
pub(crate) struct Neighbours(BTreeMap<IpAddr, (bool, Time)>);

impl Neighbours {
    /// Whether the kernel still looks for the host of `peer`. It does not for a host behind a router.
    pub(crate) fn is_missed(&mut self, mut own: SocketAddr, mut peer: SocketAddr, now: Time) -> bool {
        if let Some((is_missed, _)) = self.0.get(&peer.ip()).filter(|(_, expiry)| now < *expiry) {
            return *is_missed;
        }
        self.0.retain(|_, (_, expiry)| now < *expiry);
        own.set_port(0);
        peer.set_port(DISCARD_PORT);
        // An empty datagram starts the search. After an error libfabric may try for itself.
        let search = || UdpSocket::bind(own)?.send_to(&[], peer).and_then(|_| is_sought(peer.ip()));
        let is_missed = sockets::keeping_errno(search).unwrap_or(false);
        self.0.insert(peer.ip(), (is_missed, now + if is_missed { MISSED_FOR } else { FOUND_FOR }));
        is_missed
    }
}

/// Reads the kernel's table of neighbours; see rtnetlink(7).
fn is_sought(host: IpAddr) -> io::Result<bool> {
    let (family, address) = match host {
        IpAddr::V4(host) => (libc::AF_INET, host.octets().to_vec()),
        IpAddr::V6(host) => (libc::AF_INET6, host.octets().to_vec()),
    };
    let mut request = [0; HEADERS_BYTES];
    request[..4].copy_from_slice(&(HEADERS_BYTES as u32).to_ne_bytes());
    request[4..6].copy_from_slice(&libc::RTM_GETNEIGH.to_ne_bytes());
    request[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16).to_ne_bytes());
    request[16] = family as u8;
    let mut kernel = File::from(sockets::routing_socket()?);
    kernel.write_all(&request)?;
    let mut buffer = vec![0; 32 << 10];
    loop {
        let length = kernel.read(&mut buffer)?;
        let mut rest = &buffer[..length];
        while let Some(length) = rest.first_chunk().map(|bytes| u32::from_ne_bytes(*bytes) as usize) {
            let has = |at: usize, bytes: &[u8]| rest.get(at..).is_some_and(|found| found.starts_with(bytes));
            if length < HEADERS_BYTES || !has(4, &libc::RTM_NEWNEIGH.to_ne_bytes()) {
                return Ok(false);
            }
            // The address is an entry's first attribute.
            if has(HEADERS_BYTES + 4, &address)
                && [libc::NUD_INCOMPLETE, libc::NUD_PROBE].iter().any(|state| has(24, &state.to_ne_bytes()))
            {
                return Ok(true);
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
