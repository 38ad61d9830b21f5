//! What an endpoint is opened with.

use std::{net::SocketAddr, time::Duration};

/// What the addresses of this fabric begin with.
pub const SCHEME: &str = "socket";

/// How to open a [`SocketFabric`](crate::SocketFabric).
#[derive(Clone, Debug)]
pub struct SocketConfig {
    /// Where it listens; port 0 lets the system choose. `None` for a client.
    pub place: Option<SocketAddr>,
    /// The port of the libfabric endpoint for which it listens, or 0. Callers have to name the same.
    pub beside: u16,
    /// Most connections.
    pub peers_max: usize,
    /// Most accepted connections whose callers are not admitted yet.
    pub strangers_max: usize,
    /// How long a caller has until the layer above [admits](daos_xstream::Fabric::admit) it. `None`: its hello admits it.
    pub admission_timeout: Option<Duration>,
    /// How long a call waits for its welcome, and an accepted connection for its hello.
    pub connect_timeout: Duration,
    /// A peer that was not heard for so long is pinged.
    pub keep_alive_idle: Duration,
    /// A peer that was pinged and is silent for so long is gone.
    pub keep_alive_timeout: Duration,
    /// A peer that does not let a transfer end within this time is gone.
    pub transfer_timeout: Duration,
}

impl SocketConfig {
    /// An endpoint that others call. It is patient, because a client that computes does not answer.
    pub fn server(place: SocketAddr) -> Self {
        Self {
            place: Some(place),
            peers_max: 1 << 15,
            keep_alive_idle: Duration::from_secs(20),
            keep_alive_timeout: Duration::from_secs(20),
            ..Self::client()
        }
    }

    /// An endpoint that only calls. Servers poll all the time, so their silence counts sooner.
    pub fn client() -> Self {
        Self {
            place: None,
            beside: 0,
            peers_max: 1 << 18,
            strangers_max: 4096,
            admission_timeout: None,
            connect_timeout: Duration::from_secs(5),
            keep_alive_idle: Duration::from_secs(2),
            keep_alive_timeout: Duration::from_secs(2),
            transfer_timeout: Duration::from_secs(30),
        }
    }
}
