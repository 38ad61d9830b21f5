//! The service half of DSR. [`replicas`] decides where the replicas of each vpool are, and [`copies`] keeps their files equal.

#![forbid(unsafe_code)]

pub mod copies;
pub mod replicas;
