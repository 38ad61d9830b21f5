//! The network of an engine or a client: plain sockets and one provider of libfabric, as one fabric.
//!
//! An xstream has one network address. Its scheme says how it is reached:
//!
//! | Scheme | It listens on | Callers use |
//! |---|---|---|
//! | `socket` | sockets | sockets |
//! | `tcp` | libfabric, and sockets at the [port beside](port_beside) | sockets; libfabric if those do not answer |
//! | any other | libfabric, and sockets if they are switched on | libfabric; sockets if a client cannot open the provider |
//!
//! The port beside is computed, and not published as a second address. Release 0.4.0 takes an address of an unknown scheme for a
//! final error, so its calls would fail whenever an engine restarts.
//!
//! | Part | Job |
//! |---|---|
//! | `opening` | the endpoints of an engine and of a client |
//! | `choosing` | which of the two fabrics reaches an address |
//! | `fabric` | hands each call to the fabric of its peer |

#![forbid(unsafe_code)]

mod choosing;
mod fabric;
mod opening;

pub use daos_xstream_socket::SCHEME as SOCKET;
pub use fabric::{Exposed, Network};
pub use opening::{Listening, port_beside};
