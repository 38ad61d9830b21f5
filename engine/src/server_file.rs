//! The server file, as it is written. Keys have DAOS's names where they mean the same.
//!
//! What is said of a key here is what the guide says of it (`scripts/reference.py`).

use std::path::PathBuf;

use clap::ValueEnum;
use serde::{Deserialize, Deserializer, de::Error};
use serde_json::Value;

use crate::config::ScrubMode;

/// The whole file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerFile {
    /// Name of the system. All engines of a system have the same.
    #[serde(default = "default_system")]
    pub name: String,
    /// Provider of libfabric: any with reliable datagrams.
    #[serde(default = "default_provider")]
    pub provider: String,
    /// Must be `scm_mount`; for files that were written for DAOS.
    pub socket_dir: Option<PathBuf>,
    /// Port of the page and the metrics. Without it there are none.
    pub telemetry_port: Option<u16>,
    /// File whose first line is the password for them (user `daos`), mode 0600. With it other machines see them, too.
    pub telemetry_password_file: Option<PathBuf>,
    /// What is logged: a level of DAOS such as `INFO` or `ERR`, or a mask such as `ERR,rdb=DEBUG`.
    #[serde(default = "default_log_mask")]
    pub control_log_mask: String,
    /// Where the log goes instead of standard error.
    pub control_log_file: Option<PathBuf>,
    /// Users, by number, who may manage pools besides root and the user who runs the engine.
    #[serde(default)]
    pub administrators: Vec<u32>,
    /// For a system of several engines: those that keep the metadata, as `HOST` or `HOST:PORT`. 1, 3 or 5, in the same order on all machines.
    #[serde(default)]
    pub mgmt_svc_replicas: Vec<String>,
    /// Which machines may fail together, such as `rack3/node17`. Without it the engine has a place of its own.
    pub fault_path: Option<String>,
    /// File with the system's secret, mode 0600, the same on all machines. Without it clients of this machine only are served.
    pub secret_file: Option<PathBuf>,
    /// The `rd_fac` of new pools for which none is named, 0 to 5. The same on all machines.
    #[serde(default)]
    pub copies: u8,
    /// The engine: exactly one.
    pub engines: Vec<EngineSection>,
}

/// In `engines`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EngineSection {
    /// Number of targets, each with a core of its own. It stays what it was when the storage was formatted.
    pub targets: u32,
    /// The core of the first target; the others follow.
    #[serde(default)]
    pub first_core: u32,
    /// Address at which the engine listens.
    #[serde(default = "default_host")]
    pub fabric_iface: String,
    /// Port of the first target; the others have the next ones. 31316 if it is left out.
    pub fabric_iface_port: Option<u16>,
    /// Instead of `control_log_mask`.
    pub log_mask: Option<String>,
    /// Instead of `control_log_file`.
    pub log_file: Option<PathBuf>,
    /// Whether stored data is compared with its checksums in the background: `timed` or `off`.
    #[serde(default = "default_scrub", deserialize_with = "scrub_in_any_case")]
    pub scrub: ScrubMode,
    /// Seconds from the start of one such pass to the start of the next. A week if it is left out.
    pub scrub_freq: Option<u64>,
    /// MiB per second and target that are read for it at most. 8 if it is left out.
    pub scrub_rate: Option<u64>,
    /// First the tier of class `ram`, then the one of class `file`, which may be left out.
    #[serde(deserialize_with = "tiers_in_any_case")]
    pub storage: Vec<StorageSection>,
}

/// In `storage`.
#[derive(Debug, Deserialize)]
#[serde(tag = "class", rename_all = "lowercase", deny_unknown_fields)]
pub enum StorageSection {
    /// Metadata and small values: on disk, and cached in memory.
    Ram {
        /// Folder of the engine, with all that it stores.
        scm_mount: PathBuf,
        /// GiB of memory over all targets. The value at the format also counts as capacity.
        #[serde(deserialize_with = "gibibytes")]
        scm_size: u64,
    },
    /// Large values: on disk.
    File {
        /// A file below `scm_mount` that is not there yet.
        bdev_list: Vec<PathBuf>,
        /// GiB over all targets. It may be raised between starts.
        #[serde(deserialize_with = "gibibytes")]
        bdev_size: u64,
    },
}

/// A size of a tier. People write units there, as they do in commands.
fn gibibytes<'de, D: serde::Deserializer<'de>>(value: D) -> Result<u64, D::Error> {
    u64::deserialize(value).map_err(|error| {
        serde::de::Error::custom(format_args!(
            "{error}: scm_size and bdev_size are whole numbers of GiB, without a unit"
        ))
    })
}

// These limits are far above any real file. They keep aliases from multiplying a small text.
const VALUES_MAX: usize = 50_000;
const TEXT_MIB_MAX: usize = 2;

impl ServerFile {
    pub fn parse(text: &str) -> Result<Self, String> {
        let options = serde_saphyr::options! {
            budget: serde_saphyr::budget! { max_nodes: VALUES_MAX, max_total_scalar_bytes: TEXT_MIB_MAX << 20 },
            // An error is one line, and quotes no lines of a file that may be a secret named by mistake.
            with_snippet: false,
        };
        serde_saphyr::from_str_with_options(text, options).map_err(|error| {
            if !is_over_budget(&error) {
                return error.to_string();
            }
            format!(
                "too large: with its aliases expanded, a server file may have at most {VALUES_MAX} values and \
                 {TEXT_MIB_MAX} MiB of text ({error})"
            )
        })
    }
}

fn is_over_budget(error: &serde_saphyr::Error) -> bool {
    match error {
        serde_saphyr::Error::AliasError { error, .. } => is_over_budget(error),
        error => matches!(error, serde_saphyr::Error::Budget { .. }),
    }
}

fn scrub_in_any_case<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ScrubMode, D::Error> {
    let word = String::deserialize(deserializer)?;
    ScrubMode::from_str(&word, true).map_err(|_| D::Error::unknown_variant(&word, &["off", "timed"]))
}

fn tiers_in_any_case<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<StorageSection>, D::Error> {
    let tier = |(number, mut tier): (u32, Value)| {
        if let Some(Value::String(class)) = tier.get_mut("class") {
            class.make_ascii_lowercase();
        }
        StorageSection::deserialize(tier)
            .map_err(|error| D::Error::custom(format!("tier {number}: {error}, in `storage`")))
    };
    (1..).zip(Vec::deserialize(deserializer)?).map(tier).collect()
}

pub fn default_system() -> String {
    "daos_server".into()
}

fn default_provider() -> String {
    "ofi+tcp;ofi_rxm".into()
}

pub fn default_log_mask() -> String {
    "info".into()
}

fn default_scrub() -> ScrubMode {
    ScrubMode::Timed
}

pub fn default_host() -> String {
    "127.0.0.1".into()
}
