//! The `daos` and `dmg` programs: their command lines and commands.

#![forbid(unsafe_code)]

mod access;
mod completion;
pub mod daos;
pub mod dmg;
mod input;
mod owner;
mod pools;
mod private_output;
mod quotas;
