//! The contract of replication. DSR implements it in `dsr/service`, and the leader carries the table out in `dsm/control`.

pub mod floor;
pub mod mirroring;
pub mod table;
