//! The processes of a mount: their [`arguments`], the [`keeper`], the [`run`] of a server, its [`handover`] to the next, and the [`restart`] after its death.

pub mod addresses;
pub mod arguments;
pub mod background;
pub mod ending;
pub mod handover;
pub mod homes;
pub mod keeper;
pub mod orders;
pub mod relay;
pub mod remount;
pub mod restart;
pub mod run;
pub mod trust;
pub mod upgrade;
