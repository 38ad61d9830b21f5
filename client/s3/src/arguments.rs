//! The command line.

use std::{
    net::{SocketAddr, ToSocketAddrs},
    path::PathBuf,
};

use clap::{Parser, value_parser};
use daos_program::system::SystemArguments;

const EXAMPLE: &str = "Example:
  daos container set-prop tank data --properties s3:on
  daos_s3 tank &
  dmg user s3-key alice        # prints what ~/.aws/credentials needs
  aws --endpoint-url http://127.0.0.1:9000 s3 ls s3://data";

/// Serves the files of a pool's containers over S3.
///
/// Each container with the property s3:on is a bucket. A key from dmg user s3-key may do what the access lists of the pool
/// and the container allow its user. Modes of files do not count.
///
/// Run it as an administrator with permissions rw on the pool. It keeps no state, so any number may run at once.
/// SIGTERM lets requests finish for 30 seconds.
#[derive(Parser)]
#[command(name = "daos_s3", version, after_help = EXAMPLE)]
pub struct Arguments {
    /// Label or UUID of the pool.
    pub pool: String,
    /// Address and port for clients. 0.0.0.0:9000 serves the network.
    #[arg(long, value_name = "HOST:PORT", value_parser = address, default_value = "127.0.0.1:9000")]
    pub listen: SocketAddr,
    /// Serve HTTPS with this chain of certificates, in PEM.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// The private key of the certificate, in PEM.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Also take the bucket from host names BUCKET.DOMAIN.
    #[arg(long)]
    pub domain: Option<String>,
    /// Threads, each with a client of its own [default: one for each core].
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1024))]
    pub threads: Option<u16>,
    /// Connections at once; further ones get SlowDown. Each takes up to 300 KiB.
    #[arg(long, value_name = "N", default_value_t = 2048, value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub max_connections: u32,
    /// How long a client may take for its next request, or for the next 16 KiB of a body.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = value_parser!(u64).range(1..=86_400))]
    pub client_timeout: u64,
    /// Append a line of JSON for each request to this file; SIGHUP opens it again [default: standard output].
    #[arg(long, value_name = "FILE")]
    pub log: Option<PathBuf>,
    /// Serve metrics for Prometheus here, without a password.
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub metrics: Option<SocketAddr>,
    /// The length of a day in lifecycle rules, for tests.
    #[arg(long, hide = true, default_value_t = 86_400, value_parser = value_parser!(u32).range(1..))]
    pub day_seconds: u32,
    #[command(flatten)]
    pub system: SystemArguments,
}

fn address(text: &str) -> Result<SocketAddr, &'static str> {
    let found = text.to_socket_addrs().ok().and_then(|all| all.min_by_key(SocketAddr::is_ipv6));
    found.ok_or("name an address or host of this machine with a port, such as 0.0.0.0:9000")
}
