//! What the `daos` and `dmg` programs are made of: command lines, commands, and how answers are printed.

#![forbid(unsafe_code)]

mod access;
pub mod accounts;
pub mod daos;
pub mod dmg;
pub mod durations;
mod input;
pub mod moments;
pub mod output;
mod owner;
mod pools;
mod quotas;
pub mod system;
pub mod usage;
