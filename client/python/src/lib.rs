//! The Python package `daos`: what is written in Rust of it. The rest lies in `python/daos`.
//!
//! # Invariants
//!
//! * A Python object has a number, and a thing of the Rust library has the same one. That thing never leaves the client
//!   ([`calls::World`]), which goes from thread to thread as `daos_threads` says.
//! * Nobody waits for an engine, or for another thread, while he keeps others from running Python.
//! * A process that a fork has made cannot use what its parent had open: it hears so.

mod calls;
mod changes;
mod client;
mod container;
mod epochs;
mod error;
mod files;
mod mailbox;
mod memory;
mod objects;
mod open_files;
mod optimistic;
mod scan;
mod whole_files;

/// The module `daos._daos`.
#[pyo3::pymodule]
mod _daos {
    #[pymodule_export]
    use crate::{
        changes::{Changes, FileChange, RecordChange},
        client::{Client, Pool, connect},
        container::{Container, Transaction},
        error::{Closed, Conflict, DaosError, Interrupted},
        files::{Entry, Mount},
        memory::{Mapped, Memory},
        objects::{Array, Document, Kv},
        open_files::{Draft, File},
        optimistic::OptimisticTransaction,
        scan::{Found, Scan, Usage},
    };
}
