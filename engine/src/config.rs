//! What an engine is to be: from a server file in YAML, or from a few flags (`--dev`).
//!
//! The server file uses DAOS's names where the meaning is the same, so that a file written for DAOS reads familiarly.
//! Unknown keys are refused: a misspelt one must not silently fall back to a default.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use daos_dsm::service::ScrubConfig;
use daos_types::{input::Limit, show_size};
use daos_vos::ScrubRate;

use crate::{
    input::Input,
    log_mask::{self, BadMask},
    memory,
    server_file::{
        EngineSection, ServerFile, StorageSection, default_host, default_log_mask, default_system,
    },
};

/// Bytes in a GiB: the unit of sizes in the server file.
const GIB: u64 = 1 << 30;
/// The smallest share of storage that a target can work with, in bytes.
pub const TARGET_BYTES_MIN: u64 = 256 << 20;
/// The smallest memory budget of a target, in bytes.
const TARGET_MEMORY_BYTES_MIN: u64 = 4 << 20;
/// Most copies of an engine's storage: classes of objects go up to `RP_6G…`.
pub const COPIES_MAX: u8 = 5;
/// Most targets of an engine.
pub const TARGETS_MAX: u32 = 256;
/// The port of an engine's first target, where a server file names none.
const PORT: u16 = 31316;

/// A checked configuration: what the engine will do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Name of the system that this engine belongs to.
    pub system: String,
    /// Folder with everything that the engine stores, its socket and its address file.
    pub directory: PathBuf,
    /// Number of targets; each has an xstream of its own.
    pub targets: u32,
    /// The core of target 0; the others follow.
    pub first_core: u32,
    /// Capacity that a format gives the storage, over all targets.
    pub size: u64,
    /// Bytes of `size` that `scm_size` contributes. Only a format takes them.
    pub memory_size: u64,
    /// Bytes of memory for the page caches of all targets together.
    pub memory_budget: u64,
    /// How clients reach the engine.
    pub fabrics: Fabrics,
    /// TCP port of the metrics and the page; 0 lets the system choose.
    pub telemetry_port: Option<u16>,
    /// File with the password for them. Only with one they are served to other machines.
    pub telemetry_password_file: Option<PathBuf>,
    /// `tracing` filter, such as `info` or `daos_vos=debug`.
    pub log_mask: String,
    /// File that the log goes to instead of standard error.
    pub log_file: Option<PathBuf>,
    /// Whether the storage is formatted when it is empty, without an administrator's command.
    pub format_when_empty: bool,
    /// Users who may manage pools, besides root and the user who runs the engine.
    pub administrators: Vec<u32>,
    /// Whether and how targets compare what they store with its checksums in the background.
    pub scrub: Option<ScrubConfig>,
    /// Path of the engine's fault domains, such as `rack3/node17`; `None` for a domain of its own.
    pub fault_path: Option<String>,
    /// File with the system's secret. Who comes in over the network proves that he has a key made from it.
    pub secret_file: Option<PathBuf>,
    /// The system of several engines that this one belongs to; `None`: it is alone.
    pub membership: Option<Membership>,
    /// The `rd_fac` of new pools for which none is named.
    pub copies: u8,
    /// The engine only prepares to go on alone with its copy of the metadata.
    pub takes_over: bool,
}

/// How an engine finds the others of its system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// Where the engines are that keep the system's metadata, as `HOST:PORT`.
    pub replicas: Vec<String>,
    /// The place of this engine in the list, if it is there. That is its rank, too.
    pub own: Option<u32>,
}

/// Whether the scrubber runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ScrubMode {
    /// It does not.
    Off,
    /// A pass over every pool begins every so often.
    Timed,
}

/// Which fabrics serve clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fabrics {
    /// Shared memory, for processes of this node.
    pub local: bool,
    /// libfabric, for the network.
    pub network: Option<Network>,
}

/// How the network fabric is to be opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Network {
    /// libfabric provider, such as `tcp;ofi_rxm`.
    pub provider: String,
    /// Address to listen on.
    pub host: String,
    /// Port of target 0, the others follow; 0 lets the system choose for each.
    pub port: u16,
}

/// Why a configuration cannot be used. Nothing was started or changed.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {what}; {remedy}")]
pub struct ConfigError {
    /// The file, key or flag.
    pub place: String,
    /// What is wrong.
    pub what: String,
    /// What to do.
    pub remedy: String,
}

fn wrong(place: impl Into<String>, what: impl Into<String>, remedy: impl Into<String>) -> ConfigError {
    ConfigError { place: place.into(), what: what.into(), remedy: remedy.into() }
}

/// The `tracing` filter for a log mask that was given at `place`.
pub(crate) fn log_filter(mask: &str, place: &str) -> Result<String, ConfigError> {
    log_mask::to_filter(mask).map_err(|BadMask { what, remedy }| wrong(place, what, remedy))
}

impl Config {
    /// Reads a server file.
    pub fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let place = path.display().to_string();
        let text =
            Input::open(path).and_then(|input| Limit::SERVER_FILE.read_text(input)).map_err(|error| {
                wrong(
                    &place,
                    error.to_string(),
                    "name a server file that can be read; dmg system init writes one",
                )
            })?;
        let file = ServerFile::parse(&text).map_err(|error| {
            wrong(&place, error, "operations.md has the keys (in docs/, or /usr/share/doc/daos-server/)")
        })?;
        Self::from_server_file(file, &place)
    }

    fn from_server_file(file: ServerFile, place: &str) -> Result<Self, ConfigError> {
        let [engine] = <[EngineSection; 1]>::try_from(file.engines).map_err(|engines| {
            let what = format!("`engines` lists {} engines", engines.len());
            wrong(place, what, "give each engine a server file and a process of its own")
        })?;
        let scrub = scrub_config(&engine, place)?;
        let mut memory = None;
        let mut block_bytes = None;
        for storage in engine.storage {
            match storage {
                StorageSection::Ram { scm_mount, scm_size } if memory.is_none() => {
                    memory = Some((scm_mount, scm_size.saturating_mul(GIB)));
                }
                StorageSection::Ram { .. } => {
                    return Err(wrong(place, "two storage tiers of class ram", "keep one"));
                }
                StorageSection::File { .. } if block_bytes.is_some() => {
                    return Err(wrong(place, "two storage tiers of class file", "keep one"));
                }
                StorageSection::File { bdev_list, bdev_size } => {
                    let below = |mount: &PathBuf| bdev_list.iter().all(|bdev| bdev.starts_with(mount));
                    if !memory.as_ref().is_some_and(|(mount, _)| below(mount)) {
                        let what = "a file of `bdev_list` lies outside `scm_mount`";
                        return Err(wrong(
                            place,
                            what,
                            "list the ram tier first and keep both in one folder",
                        ));
                    }
                    block_bytes = Some(bdev_size.saturating_mul(GIB));
                }
            }
        }
        let (directory, memory_size) = memory.ok_or_else(|| {
            wrong(place, "no storage tier of class ram", "add one with `scm_mount` and `scm_size`")
        })?;
        let mut log_mask = log_filter(&file.control_log_mask, &format!("{place}: control_log_mask"))?;
        if let Some(mask) = &engine.log_mask {
            log_mask = log_filter(mask, &format!("{place}: log_mask"))?;
        }
        let provider = file.provider.to_ascii_lowercase().trim_start_matches("ofi+").to_owned();
        let port = engine.fabric_iface_port.unwrap_or(PORT);
        let place_of_engine = with_port(&engine.fabric_iface, port);
        let membership = Membership::new(file.mgmt_svc_replicas, &place_of_engine, place)?;
        if membership.is_some() && file.secret_file.is_none() {
            let what = "`mgmt_svc_replicas` without `secret_file`";
            let remedy =
                "name a file that all engines of the system have: head -c 32 /dev/urandom | base64 >FILE";
            return Err(wrong(place, what, remedy));
        }
        let config = Self {
            system: file.name,
            directory: file.socket_dir.filter(|socket_dir| *socket_dir != directory).map_or(
                Ok(directory),
                |socket_dir| {
                    let what = format!("`socket_dir` {} is not `scm_mount`", socket_dir.display());
                    Err(wrong(place, what, "leave it out: the socket lives in the engine's folder"))
                },
            )?,
            targets: engine.targets,
            first_core: engine.first_core,
            size: memory_size.saturating_add(block_bytes.unwrap_or(0)),
            memory_size,
            // Release 0.1.0 has accepted `scm_size: 0`.
            memory_budget: memory_size.max(TARGET_MEMORY_BYTES_MIN * u64::from(engine.targets)),
            fabrics: Fabrics {
                local: true,
                network: Some(Network { provider, host: engine.fabric_iface, port }),
            },
            telemetry_port: file.telemetry_port,
            telemetry_password_file: file.telemetry_password_file,
            log_mask,
            log_file: engine.log_file.or(file.control_log_file),
            format_when_empty: false,
            administrators: file.administrators,
            scrub,
            fault_path: file.fault_path,
            secret_file: file.secret_file,
            membership,
            copies: file.copies,
            takes_over: false,
        };
        config.checked(place)
    }

    /// A development engine: everything in one folder, formatted on first use, loopback only.
    pub fn development(
        directory: PathBuf,
        targets: u32,
        size: u64,
        fabrics: Fabrics,
    ) -> Result<Self, ConfigError> {
        Self {
            system: default_system(),
            directory,
            targets,
            first_core: 0,
            size,
            // With a server file that divides the size in the same way, the folder can serve a configured engine.
            memory_size: size / 4,
            memory_budget: (memory::usable_bytes() / 4).max(TARGET_MEMORY_BYTES_MIN * u64::from(targets)),
            fabrics,
            telemetry_port: Some(0),
            telemetry_password_file: None,
            log_mask: default_log_mask(),
            log_file: None,
            format_when_empty: true,
            administrators: Vec::new(),
            scrub: Some(ScrubConfig::default()),
            fault_path: None,
            secret_file: None,
            membership: None,
            copies: 0,
            takes_over: false,
        }
        .checked("--dev")
    }

    /// The same development engine with the budget of `--memory`.
    pub fn with_memory_budget(self, bytes: u64) -> Result<Self, ConfigError> {
        let least = TARGET_MEMORY_BYTES_MIN * u64::from(self.targets);
        if bytes < least {
            let what = format!("{} for {} targets", show_size(bytes), self.targets);
            return Err(wrong("--memory", what, format!("give at least {}", show_size(least))));
        }
        Ok(Self { memory_budget: bytes, ..self })
    }

    /// Where the metrics and the page are served: to other machines only with a password.
    pub fn telemetry_address(&self) -> Option<SocketAddr> {
        let host = match self.telemetry_password_file {
            Some(_) => Ipv4Addr::UNSPECIFIED,
            None => Ipv4Addr::LOCALHOST,
        };
        self.telemetry_port.map(|port| (host, port).into())
    }

    /// The CPUs of the targets' xstreams: from `first_core` on, as far as this process may use them.
    pub fn cpus(&self) -> Result<Vec<usize>, ConfigError> {
        let usable = daos_xstream_uring::usable_cpus()
            .map_err(|error| wrong("the machine", error.to_string(), "check the process's CPU affinity"))?;
        let first = self.first_core as usize;
        if first >= usable.len() {
            let what = format!("first_core {first} of a process that may use {} cores", usable.len());
            return Err(wrong("first_core", what, "choose a lower one"));
        }
        Ok(usable[first..].iter().copied().take(self.targets as usize).collect())
    }

    fn checked(self, place: &str) -> Result<Self, ConfigError> {
        if self.targets == 0 || self.targets > TARGETS_MAX {
            let what = format!("{} targets", self.targets);
            return Err(wrong(place, what, format!("choose between 1 and {TARGETS_MAX}")));
        }
        let need = TARGET_BYTES_MIN * u64::from(self.targets);
        if self.size < need {
            let what = format!("{} bytes for {} targets", self.size, self.targets);
            return Err(wrong(place, what, format!("give at least {need}: {TARGET_BYTES_MIN} for each")));
        }
        if self.copies > COPIES_MAX {
            let what = format!("`copies: {}`", self.copies);
            return Err(wrong(place, what, format!("choose between 0 and {COPIES_MAX}")));
        }
        if !self.fabrics.local && self.fabrics.network.is_none() {
            return Err(wrong(place, "no fabric", "name `local`, `tcp`, or both"));
        }
        Ok(self)
    }
}

impl Membership {
    /// What a list of hosts says to the engine at `own`.
    fn new(replicas: Vec<String>, own: &str, place: &str) -> Result<Option<Self>, ConfigError> {
        if replicas.is_empty() {
            return Ok(None);
        }
        let whole = |host: String| match host.rsplit_once(':') {
            Some((_, port)) if port.parse::<u16>().is_ok() && host.parse::<IpAddr>().is_err() => host,
            _ => with_port(&host, PORT),
        };
        let replicas: Vec<String> = replicas.into_iter().map(whole).collect();
        if !matches!(replicas.len(), 1 | 3 | 5) {
            let what = format!("`mgmt_svc_replicas` lists {} engines", replicas.len());
            return Err(wrong(place, what, "list 1, 3 or 5: half of them and one more have to be there"));
        }
        if let Some(twice) = replicas.iter().enumerate().find(|(at, host)| replicas[..*at].contains(host)) {
            return Err(wrong(
                place,
                format!("`mgmt_svc_replicas` lists {} twice", twice.1),
                "list each once",
            ));
        }
        let own = replicas.iter().position(|host| host == own).map(|place| place as u32);
        Ok(Some(Self { replicas, own }))
    }
}

/// A host and a port, as addresses are written.
fn with_port(host: &str, port: u16) -> String {
    match host.parse::<IpAddr>() {
        Ok(address) => SocketAddr::new(address, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}

/// What an engine's section says of the scrubber.
fn scrub_config(engine: &EngineSection, place: &str) -> Result<Option<ScrubConfig>, ConfigError> {
    let default = ScrubConfig::default();
    let at_least_one = |key, value: Option<u64>| match value {
        Some(0) => Err(wrong(place, format!("`{key}` is 0"), "choose 1 or more, or `scrub: off`")),
        value => Ok(value),
    };
    let period = at_least_one("scrub_freq", engine.scrub_freq)?.map_or(default.period, Duration::from_secs);
    let rate = at_least_one("scrub_rate", engine.scrub_rate)?
        .map_or(default.rate, |mebibytes| ScrubRate { bytes_per_second: mebibytes.saturating_mul(1 << 20) });
    Ok((engine.scrub == ScrubMode::Timed).then_some(ScrubConfig { period, rate }))
}

impl Network {
    /// What addresses of this fabric begin with.
    pub fn scheme(&self) -> &str {
        self.provider.split(';').next().unwrap_or_default()
    }
}

impl Fabrics {
    /// Parses a list such as `local,tcp`.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let mut fabrics = Fabrics { local: false, network: None };
        for name in text.split(',') {
            match &*name.trim().to_ascii_lowercase() {
                "local" => fabrics.local = true,
                "tcp" => {
                    fabrics.network =
                        Some(Network { provider: "tcp;ofi_rxm".into(), host: default_host(), port: 0 });
                }
                other => {
                    let what = format!("{other:?} is no fabric of a development engine");
                    return Err(wrong("--fabric", what, "name `local`, `tcp`, or both with a comma between"));
                }
            }
        }
        Ok(fabrics)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "
name: daos_server
provider: ofi+tcp;ofi_rxm
telemetry_port: 9191
control_log_mask: INFO
engines:
- targets: 2
  first_core: 0
  fabric_iface: 127.0.0.1
  fabric_iface_port: 31316
  storage:
  - class: ram
    scm_mount: /srv/daos
    scm_size: 1
  - class: file
    bdev_list: [/srv/daos/blocks]
    bdev_size: 3
";

    fn parse(text: &str) -> Result<Config, String> {
        let file = ServerFile::parse(text)?;
        Config::from_server_file(file, "test.yml").map_err(|error| error.to_string())
    }

    #[test]
    fn a_server_file_is_read() {
        let config = parse(FILE).unwrap();
        assert_eq!((config.targets, config.memory_size, config.size), (2, GIB, 4 * GIB));
        assert_eq!(config.fabrics.network.unwrap().provider, "tcp;ofi_rxm");
        assert_eq!((config.telemetry_port, config.log_mask.as_str()), (Some(9191), "info"));
        assert!(!config.format_when_empty);
        assert!(config.administrators.is_empty());
    }

    #[test]
    fn scm_size_is_the_memory_budget() {
        let config = parse(&FILE.replace("scm_size: 1", "scm_size: 5")).unwrap();
        assert_eq!(config.memory_budget, 5 * GIB);
        let none = parse(&FILE.replace("scm_size: 1", "scm_size: 0")).unwrap();
        assert_eq!(none.memory_budget, 2 * TARGET_MEMORY_BYTES_MIN);
    }

    #[test]
    fn words_may_have_any_letter_case() {
        let lower = FILE.replace("first_core: 0", "scrub: off");
        let mut upper = lower.clone();
        for word in ["ofi+tcp;ofi_rxm", " ram", " file", " off"] {
            upper = upper.replace(word, &word.to_uppercase());
        }
        assert_eq!(parse(&upper).unwrap(), parse(&lower).unwrap());
        assert_eq!(Fabrics::parse("Local,TCP").unwrap(), Fabrics::parse("local,tcp").unwrap());
    }

    #[test]
    fn a_member_of_a_system_finds_its_place() {
        let with = |lines: &str| parse(&FILE.replace("telemetry_port: 9191", lines));
        let secret = "secret_file: /etc/daos/secret\n";
        let three = "mgmt_svc_replicas: [10.0.0.1, \"127.0.0.1:31316\", \"10.0.0.3:4000\"]";
        let membership = with(&format!("{secret}{three}")).unwrap().membership.unwrap();
        assert_eq!(membership.own, Some(1));
        assert_eq!(membership.replicas, ["10.0.0.1:31316", "127.0.0.1:31316", "10.0.0.3:4000"]);
        let text = FILE.replace("127.0.0.1", "fd00::2");
        let six = "mgmt_svc_replicas: [\"fd00::1\", \"[fd00::2]:31316\", \"fd00::3\"]";
        let membership =
            parse(&text.replace("telemetry_port: 9191", &format!("{secret}{six}"))).unwrap().membership;
        assert_eq!(membership.unwrap().own, Some(1));
        let elsewhere = with(&format!("{secret}mgmt_svc_replicas: [10.0.0.1]")).unwrap().membership.unwrap();
        assert_eq!(elsewhere.own, None);
        for (lines, reason) in [
            (three.to_owned(), "without `secret_file`"),
            (format!("{secret}mgmt_svc_replicas: [a, b]"), "lists 2 engines"),
            (format!("{secret}mgmt_svc_replicas: [a, b, \"a:31316\"]"), "a:31316 twice"),
        ] {
            let error = with(&lines).unwrap_err();
            assert!(error.contains(reason), "{lines}: {error}");
        }
    }

    #[test]
    fn administrators_are_named_by_number() {
        let text = FILE.replace("telemetry_port: 9191", "administrators: [1000, 1001]");
        assert_eq!(parse(&text).unwrap().administrators, [1000, 1001]);
        let error = parse(&FILE.replace("telemetry_port: 9191", "administrators: [alice]")).unwrap_err();
        assert!(error.contains("administrators") || error.contains("u32"), "{error}");
    }

    #[test]
    fn the_scrubber_runs_unless_told_otherwise() {
        assert_eq!(parse(FILE).unwrap().scrub, Some(ScrubConfig::default()));
        let with = |lines: &str| parse(&FILE.replace("  first_core: 0\n", lines));
        assert_eq!(with("  scrub: off\n").unwrap().scrub, None);
        let scrub = with("  scrub: timed\n  scrub_freq: 3600\n  scrub_rate: 2\n").unwrap().scrub.unwrap();
        assert_eq!((scrub.period.as_secs(), scrub.rate.bytes_per_second), (3600, 2 << 20));
        for (lines, reason) in [
            ("  scrub: lazy\n", "lazy"),
            ("  scrub_freq: 0\n", "`scrub_freq` is 0"),
            ("  scrub_rate: 0\n", "`scrub_rate` is 0"),
        ] {
            let error = with(lines).unwrap_err();
            assert!(error.contains(reason), "{lines}: {error}");
        }
    }

    #[test]
    fn a_wrong_server_file_is_refused_with_its_reason() {
        for (from, to, reason) in [
            ("targets: 2", "targets: 0", "0 targets"),
            ("targets: 2", "targets: 20", "for 20 targets"),
            ("targets: 2", "tragets: 2", "tragets"),
            ("class: ram", "class: rma", "rma"),
            ("[/srv/daos/blocks]", "[/elsewhere]", "outside `scm_mount`"),
            ("telemetry_port: 9191", "socket_dir: /run/other", "is not `scm_mount`"),
        ] {
            let error = parse(&FILE.replace(from, to)).unwrap_err();
            assert!(error.contains(reason), "{to}: {error}");
        }
    }

    #[test]
    fn fabrics_are_named() {
        assert!(Fabrics::parse("local").unwrap().network.is_none());
        assert!(Fabrics::parse("tcp, local").unwrap().local);
        assert!(Fabrics::parse("verbs").unwrap_err().to_string().contains("verbs"));
    }
}
