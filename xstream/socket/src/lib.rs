//! A network fabric on plain TCP sockets: one `epoll` set, and a connection for each peer.
//!
//! | Part | Job |
//! |---|---|
//! | [`frame`] | what travels in a connection, and its parser |
//! | `fabric`, `endpoint` | the calls of the layers above; the table of connections, and one poll |
//! | `connection`, `opening` | one peer; how it is called or accepted |
//! | `sending`, `receiving` | the two directions of a connection |
//! | `exposures`, `transfers`, `eager` | memory that peers may use; reads and writes of theirs; data that comes ahead of its read |
//! | `strangers`, `timers` | callers that have proved nothing; keep-alives and deadlines |
//!
//! # Invariants
//!
//! * A connection is a peer. It is never repaired: when it ends, the peer is gone, and holds nothing.
//! * Only the endpoint's own calls touch exposed memory. So a revocation holds at once, and lent memory needs no copy.
//! * A write ends when the socket has its bytes. A later message follows them in the stream, so a write needs no receipt.
//! * A connection is always read, whatever waits to be sent. So two endpoints never wait for each other.
//! * Every queue of a peer has a limit, and every wait a deadline. An idle connection holds no buffer.
//! * No poll costs more with more idle connections.

#![forbid(unsafe_code)]

mod config;
mod connection;
mod eager;
mod endpoint;
mod exposures;
mod fabric;
pub mod frame;
mod opening;
mod receiving;
mod sending;
mod strangers;
mod system;
mod timers;
mod transfers;

pub use config::{SCHEME, SocketConfig};
pub use exposures::Exposed;
pub use fabric::SocketFabric;
pub use opening::{CallError, Callee};
pub use system::{raise_file_limit_for, resolve};
