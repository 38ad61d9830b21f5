//! `superblock.json`: what a storage is, and whether that fits a configuration.
//!
//! # Invariant
//!
//! * The capacity of a storage is set by its format, and only grows. The memory budget has no part in it afterwards.

use std::{fs::OpenOptions, io, path::Path};

use daos_dsm::rpc::contacts::Contacts;
use daos_types::{input::Limit, show_size};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{FORMAT_VERSION, StorageError, at, open_regular};
use crate::config::Config;

const MAGIC: &str = "daos-rs engine storage";

/// What the storage remembers about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superblock {
    magic: String,
    format_version: u32,
    /// Identity of this storage.
    pub uuid: Uuid,
    /// Name of the system.
    pub system: String,
    /// Number of the engine within the system. An engine that joins one gets it from there.
    pub rank: Option<u32>,
    /// It belongs to a system of several engines, which keeps the metadata of its pools.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_member: bool,
    /// Its pools lie on drives, which give it its capacity.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_drives: bool,
    /// Number of targets.
    pub targets: u32,
    /// One target's part of `scm_size` at the format. It counts as capacity.
    pub memory_bytes_per_target: u64,
    /// One target's part of `bdev_size`: the rest of its capacity.
    pub block_bytes_per_target: u64,
    /// Where the metadata is, if the server file may be wrong about that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contacts: Option<Contacts>,
}

/// Version 2 may have vpools with a table, which an engine of version 1 would not see. A lone engine has none.
fn version_for(is_member: bool) -> u32 {
    if is_member { 2 } else { 1 }
}

impl Superblock {
    /// The same in the version that this engine needs, if that is a later one.
    pub(super) fn upgraded(&self) -> Option<Self> {
        let format_version = version_for(self.is_member);
        (self.format_version < format_version).then(|| Self { format_version, ..self.clone() })
    }

    /// The same after the engine has founded a system.
    pub(crate) fn as_member(&self) -> Self {
        Self { is_member: true, format_version: self.format_version.max(version_for(true)), ..self.clone() }
    }

    pub(super) fn new(config: &Config, uuid: Uuid, rank: Option<u32>) -> Self {
        let (memory_bytes_per_target, block_bytes_per_target) = tiers(config);
        let superblock = Self {
            has_drives: false,
            contacts: None,
            magic: MAGIC.into(),
            format_version: version_for(config.membership.is_some()),
            uuid,
            system: config.system.clone(),
            rank,
            is_member: config.membership.is_some(),
            targets: config.targets,
            memory_bytes_per_target,
            block_bytes_per_target,
        };
        if config.drives.is_empty() { superblock } else { superblock.on_drives() }
    }

    /// The same with contacts. That is version 4: an earlier engine would go by its server file.
    pub(crate) fn with_contacts(&self, contacts: &Contacts) -> Self {
        Self { format_version: self.format_version.max(4), contacts: Some(contacts.clone()), ..self.clone() }
    }

    /// The contacts, if they and not the server file decide where the metadata is.
    pub(crate) fn seats(&self) -> Option<&Contacts> {
        self.contacts.as_ref().filter(|contacts| contacts.is_seated())
    }

    /// The same for an engine with drives. That is version 3: an earlier engine would take the folder for empty.
    pub(crate) fn on_drives(&self) -> Self {
        Self {
            format_version: self.format_version.max(3),
            has_drives: true,
            memory_bytes_per_target: 0,
            block_bytes_per_target: 0,
            ..self.clone()
        }
    }
}

/// The superblock as it lies in the file: its text, and the CRC32C of that text.
#[derive(Serialize, Deserialize)]
struct Sealed {
    crc32c: u32,
    superblock: Superblock,
}

/// Reads the superblock of a folder. It may be in use.
pub fn superblock_in(directory: &Path) -> Result<Superblock, StorageError> {
    let path = directory.join("superblock.json");
    let file = open_regular(OpenOptions::new().read(true), &path);
    let text = match file.and_then(|file| Limit::SUPERBLOCK.read(file)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(StorageError::NotFormatted(directory.to_owned()));
        }
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            return Err(StorageError::Damaged { path, why: error.to_string() });
        }
        Err(error) => return Err(at(path, error)),
    };
    // The version is looked at before the rest: another version may have other fields.
    let value: serde_json::Value = serde_json::from_slice(&text)
        .map_err(|error| StorageError::Damaged { path: path.clone(), why: error.to_string() })?;
    let found =
        value["superblock"]["format_version"].as_u64().and_then(|version| u32::try_from(version).ok());
    if let Some(found) = found.filter(|found| !(1..=FORMAT_VERSION).contains(found)) {
        return Err(StorageError::UnknownFormat { path, found });
    }
    let sealed: Sealed = serde_json::from_value(value)
        .map_err(|error| StorageError::Damaged { path: path.clone(), why: error.to_string() })?;
    if sealed.superblock.magic != MAGIC || sealed.crc32c != sealed.superblock.checksum() {
        return Err(StorageError::Damaged { path, why: "its checksum does not match".into() });
    }
    Ok(sealed.superblock)
}

impl Superblock {
    /// Whether the storage is what `config` asks for.
    pub fn check(&self, config: &Config) -> Result<(), StorageError> {
        if self.targets != config.targets {
            let what = format!("{} targets, not {}", self.targets, config.targets);
            return Err(StorageError::Mismatch { directory: config.directory.clone(), what });
        }
        if self.system != config.system {
            let what = format!("system name {:?}, not {:?}", self.system, config.system);
            return Err(StorageError::Mismatch { directory: config.directory.clone(), what });
        }
        let mismatch =
            |what: &str| StorageError::Mismatch { directory: config.directory.clone(), what: what.into() };
        match &config.membership {
            Some(_) if self.seats().is_some() => {}
            None if self.is_member => {
                return Err(mismatch("`mgmt_svc_replicas`: it belongs to a system of several engines"));
            }
            Some(_) if !self.is_member => {
                return Err(mismatch(
                    "no `mgmt_svc_replicas`: it belongs to an engine that is alone, which becomes a system if that list names it and no other, as HOST:PORT with its fabric_iface_port",
                ));
            }
            Some(membership) if membership.own.is_some() && membership.own != self.rank => {
                let rank = self.rank.map_or("another".to_owned(), |rank| rank.to_string());
                return Err(mismatch(&format!(
                    "rank {rank}, which is the engine's place in `mgmt_svc_replicas` (from 0): that list keeps its order until dmg system set-replicas has run"
                )));
            }
            _ => {}
        }
        match (self.has_drives, config.drives.is_empty()) {
            (true, true) => return Err(mismatch("drives in `bdev_list`")),
            (false, false) => {
                return Err(StorageError::Drives(format!(
                    "{}: the pools lie in this folder, and the server file lists drives; run daos_engine --config SERVER_FILE --move-to-drives",
                    config.directory.display()
                )));
            }
            _ => {}
        }
        let (formatted, wanted) = (self.block_bytes_per_target, tiers(config).1);
        // A development engine keeps a size that is larger than its flag.
        if wanted < formatted && !config.format_when_empty {
            let all = |bytes: u64| show_size(bytes * u64::from(self.targets));
            return Err(mismatch(&format!(
                "a `bdev_size` of {}, not {}: an engine can grow, but not shrink",
                all(formatted),
                all(wanted)
            )));
        }
        Ok(())
    }

    /// Bytes that the storage has for pools and copies, over all targets.
    pub fn capacity(&self) -> u64 {
        self.memory_bytes_per_target
            .saturating_add(self.block_bytes_per_target)
            .saturating_mul(u64::from(self.targets))
    }

    /// The superblock with the larger capacity that `config` asks for, if it does: by `bdev_size`, or by `--size`.
    pub fn grown(&self, config: &Config) -> Option<Self> {
        let (memory, blocks) = tiers(config);
        let wanted = match config.format_when_empty {
            true => (memory + blocks).saturating_sub(self.memory_bytes_per_target),
            false => blocks,
        };
        (wanted > self.block_bytes_per_target && !self.has_drives)
            .then(|| Self { block_bytes_per_target: wanted, ..self.clone() })
    }

    /// The content of the file.
    pub(super) fn sealed(&self) -> Vec<u8> {
        let sealed = Sealed { crc32c: self.checksum(), superblock: self.clone() };
        serde_json::to_vec_pretty(&sealed).expect("a superblock is plain data")
    }

    fn checksum(&self) -> u32 {
        crc32c::crc32c(&serde_json::to_vec(self).expect("a superblock is plain data"))
    }
}

/// Each target's part of `scm_size` and of `bdev_size`.
fn tiers(config: &Config) -> (u64, u64) {
    let whole_blocks = |bytes: u64| bytes / u64::from(config.targets) / 4096 * 4096;
    (whole_blocks(config.memory_size), whole_blocks(config.size - config.memory_size))
}
