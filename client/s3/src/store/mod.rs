//! Objects as files of a container. `docs/dev/decisions/s3.md` describes what is stored.

pub mod deletion;
pub mod expiry;
pub mod folders;
pub mod key;
pub mod listing;
pub mod objects;
mod quotas;
pub mod record;
mod self_copy;
pub mod settings;
pub mod transfer;
pub mod uploads;
pub mod versions;

type Objects = daos::Objects<daos::ClientEnv>;
pub type Fs = daos::Fs<Objects>;
pub type Directory = daos::fs::Directory<Objects>;
pub type Seen = daos::fs::Seen<Objects>;
pub type Edit<'a> = daos::fs::Edit<'a, Objects>;
pub type File = daos::File<Objects>;
