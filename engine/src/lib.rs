//! The DAOS engine: the server process of a storage node.
//!
//! [`node::serve`] is where everything comes together: the real world (`daos_xstream_uring`) with both fabrics, and the
//! service modules on every xstream.

#![forbid(unsafe_code)]
// The unit tests leave out what brings all services along: compiling these a second time takes minutes.
#![cfg_attr(test, allow(dead_code))]

pub mod arguments;
pub mod audit;
pub mod check;
pub mod config;
mod descriptors;
#[cfg(not(test))]
mod drives;
#[cfg(not(test))]
mod fabric;
pub mod http;
mod input;
pub mod log;
mod log_mask;
mod memory;
#[cfg(not(test))]
mod metrics;
mod network;
#[cfg(not(test))]
pub mod node;
pub mod page;
mod predecessor;
mod secrets;
mod server_file;
#[cfg(not(test))]
mod services;
pub mod storage;
