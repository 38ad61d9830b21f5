//! What a mount keeps between requests. [`tree`] joins the parts. Nothing here sees a request under way.

pub mod access_log;
pub mod answers;
pub mod callers;
pub mod census;
pub mod exports;
pub mod files;
pub mod handles;
pub mod jobs;
pub mod ledger;
pub mod listing;
pub mod locks;
pub mod long_answers;
pub mod mappings;
pub mod nfs;
pub mod nodes;
pub mod originals;
pub mod pages;
pub mod parking;
pub mod quotas;
pub mod requests;
pub mod session;
pub mod settled;
pub mod sizes;
pub mod space;
pub mod tree;
pub mod usage;
