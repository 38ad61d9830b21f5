//! Container handles: what each permits, which ones a target knows, and the numbers that make their calls happen once.

pub mod handle;
pub mod handle_table;
pub mod once;
mod revocations;
