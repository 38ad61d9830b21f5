//! A naive reference of the store, and random operations for both.

#![allow(dead_code, reason = "each test uses a part of it")]

pub mod arrays;
pub mod driver;
pub mod far_sample;
pub mod hollow_sample;
pub mod image;
pub mod paged;
pub mod pool;
pub mod reference;
pub mod sample;

pub use daos_xstream::SplitMix64 as Random;
