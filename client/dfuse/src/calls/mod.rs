//! The kernel's requests. [`kernel`] reads them, and hands each [`Call`] to the module for its kind.

pub mod access_times;
pub mod appends;
pub mod attributes;
mod call;
pub mod data;
pub mod exports;
pub mod files;
pub mod flags;
pub mod kernel;
pub mod listing;
pub mod locks;
pub mod making;
pub mod mapped_writes;
pub mod names;
pub mod nfs;
pub mod past;
pub mod privileges;
pub mod quotas;
mod resent;
pub mod space;
mod undo;
pub mod usage;
pub mod xattrs;

pub use call::Call;
