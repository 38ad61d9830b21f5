//! What an engine is to be: from a server file in YAML, or from a few flags (`--dev`).
//!
//! The server file uses DAOS's names where the meaning is the same, so that a file written for DAOS reads familiarly.
//! Unknown keys are refused: a misspelt one must not silently fall back to a default.

mod clashes;
mod file;
mod hardware;
mod membership;
mod paths;
mod report;
mod tiers;

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use daos_dsm_target::ScrubConfig;
use daos_types::show_size;
use daos_xstream_network::SOCKET;
use daos_xstream_secure::BulkEncryption;

pub(crate) use self::report::{Report, wrong};
pub use self::{
    hardware::host_name,
    report::ConfigError,
    tiers::{DRIVES_MAX, DriveClass, DriveConfig},
};
use crate::{
    log_mask::{self, BadMask},
    memory,
    server_file::{default_host, default_log_mask, default_system},
};
#[cfg(not(test))]
pub(crate) use hardware::is_tmpfs;

/// So one user gets a job of 12,288 ranks.
pub const CLIENTS_PER_TARGET: u32 = 16_384;
/// Long, because clients of release 0.4.0 do not renew their keys.
pub const LOCAL_KEY_LIFE: Duration = Duration::from_secs(90 * 86_400);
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
    /// The NUMA node that the engine runs on. `first_core` counts within it.
    pub numa_node: Option<u32>,
    /// The drives. Without any, everything is stored in `directory`.
    pub drives: Vec<DriveConfig>,
    /// Capacity that a format gives the storage, over all targets. Unused with drives.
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
    /// Their certificate. With one, other machines must use TLS.
    pub telemetry_tls: Option<TlsFiles>,
    /// `tracing` filter, such as `info` or `daos_vos=debug`.
    pub log_mask: String,
    /// File that the log goes to instead of standard error.
    pub log_file: Option<PathBuf>,
    /// Whether the storage is formatted when it is empty, without an administrator's command.
    pub format_when_empty: bool,
    /// Users who may manage pools, besides root and the user who runs the engine.
    pub administrators: Vec<u32>,
    /// Connections of clients to each target over the network.
    pub clients_per_target: u32,
    /// Whether and how targets compare what they store with its checksums in the background.
    pub scrub: Option<ScrubConfig>,
    /// Path of the engine's fault domains, such as `rack3/node17`; `None` for a domain of its own.
    pub fault_path: Option<String>,
    /// File with the system's secret. Who comes in over the network proves that he has a key made from it.
    pub secret_file: Option<PathBuf>,
    /// Whether bulk data is encrypted on the network. Without a secret nothing is.
    pub bulk_encryption: BulkEncryption,
    /// The longest life of a key that a process of this machine gets for its own user.
    pub local_key_life: Duration,
    /// The system of several engines that this one belongs to; `None`: it is alone.
    pub membership: Option<Membership>,
    /// The `rd_fac` of new pools for which none is named.
    pub copies: Option<u8>,
    /// The engine only prepares to go on alone with its copy of the metadata.
    pub takes_over: bool,
    /// The engine is alone, and only makes itself the first member of a system.
    pub founds: bool,
    /// What the engine does to its storage instead of serving.
    pub offline_work: Option<OfflineWork>,
    /// The server file, and the number of this engine in it.
    pub source: Option<(PathBuf, usize)>,
    /// Folders in which clients find the other engines of the server file.
    pub siblings: Vec<PathBuf>,
    /// One line for each key of the server file that does not do what it does in DAOS.
    pub notices: Vec<String>,
}

/// The files of a certificate, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate, and those of its issuers.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// Work on the storage of an engine that does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OfflineWork {
    /// `--move-to-drives`.
    MoveToDrives,
    /// `--restore-folder`.
    RestoreFolder,
    /// `--replace-drives`.
    ReplaceDrives,
    /// `--accept-older`.
    AcceptOlder,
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
    /// Sockets or libfabric, for the network.
    pub network: Option<Network>,
}

/// How the network fabric is to be opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Network {
    /// `socket`, or a provider of libfabric, such as `tcp;ofi_rxm`.
    pub provider: String,
    /// Whether sockets listen beside libfabric.
    pub has_sockets: bool,
    /// Address to listen on.
    pub host: String,
    /// Port of target 0, the others follow; 0 lets the system choose for each.
    pub port: u16,
}

/// The `tracing` filter for a log mask that was given at `place`.
pub(crate) fn log_filter(mask: &str, place: &str) -> Result<String, ConfigError> {
    log_mask::to_filter(mask).map_err(|BadMask { what, remedy }| wrong(place, what, remedy))
}

impl Config {
    /// Whether `mgmt_svc_replicas` names this engine, and no other.
    pub fn is_only_founder(&self) -> bool {
        self.membership.as_ref().is_some_and(|system| system.replicas.len() == 1 && system.own.is_some())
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
            telemetry_tls: None,
            log_mask: default_log_mask(),
            log_file: None,
            format_when_empty: true,
            administrators: Vec::new(),
            clients_per_target: CLIENTS_PER_TARGET,
            scrub: Some(ScrubConfig::default()),
            fault_path: None,
            secret_file: None,
            bulk_encryption: BulkEncryption::default(),
            local_key_life: LOCAL_KEY_LIFE,
            membership: None,
            copies: None,
            takes_over: false,
            founds: false,
            offline_work: None,
            numa_node: None,
            drives: Vec::new(),
            source: None,
            siblings: Vec::new(),
            notices: Vec::new(),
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
        let usable = hardware::usable_cpus(self.numa_node, "pinned_numa_node")?;
        let first = self.first_core as usize;
        if first >= usable.len() {
            let what = format!("first_core {first} of a process that may use {} cores", usable.len());
            return Err(wrong("first_core", what, "choose a lower one"));
        }
        Ok(usable[first..].iter().copied().take(self.targets as usize).collect())
    }

    /// Confines this thread, and the threads that it starts, to the engine's NUMA node.
    ///
    /// Linux takes a page from the node of the thread that touches it first, so the engine's memory lies there too.
    pub fn enter_numa_node(&self) -> Result<(), ConfigError> {
        self.numa_node.map_or(Ok(()), hardware::run_on)
    }

    fn checked(self, place: &str) -> Result<Self, ConfigError> {
        check_targets(self.targets, place)?;
        check_size(self.size, self.targets, place)?;
        if !self.fabrics.local && self.fabrics.network.is_none() {
            return Err(wrong(place, "no fabric", "name `local`, `tcp`, or both"));
        }
        Ok(self)
    }
}

fn check_targets(targets: u32, place: &str) -> Result<(), ConfigError> {
    if targets == 0 || targets > TARGETS_MAX {
        return Err(wrong(
            place,
            format!("{targets} targets"),
            format!("choose between 1 and {TARGETS_MAX}"),
        ));
    }
    Ok(())
}

fn check_size(size: u64, targets: u32, place: &str) -> Result<(), ConfigError> {
    let need = TARGET_BYTES_MIN * u64::from(targets);
    if size < need {
        let what = format!("{size} bytes for {targets} targets");
        return Err(wrong(place, what, format!("give at least {need}: {TARGET_BYTES_MIN} for each")));
    }
    Ok(())
}

impl Network {
    /// What addresses of this fabric begin with.
    pub fn scheme(&self) -> &str {
        daos_xstream_ofi::scheme_of(&self.provider)
    }
}

impl Fabrics {
    /// Parses a list such as `local,tcp`.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let mut fabrics = Fabrics { local: false, network: None };
        for name in text.split(',') {
            match &*name.trim().to_ascii_lowercase() {
                "local" => fabrics.local = true,
                name @ (SOCKET | "libfabric" | "tcp") => {
                    let provider = if name == SOCKET { SOCKET } else { daos_xstream_ofi::DEFAULT_PROVIDER };
                    fabrics.network = Some(Network {
                        provider: provider.to_owned(),
                        has_sockets: name == "tcp",
                        host: default_host(),
                        port: 0,
                    });
                }
                other => {
                    let what = format!("{other:?} is no fabric of a development engine");
                    return Err(wrong(
                        "--fabric",
                        what,
                        "name `local`, `socket`, `libfabric` or `tcp`, or a pair such as `local,socket`",
                    ));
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
        file::engines(text, "test.yml".as_ref(), None)
            .map(|mut all| all.remove(0))
            .map_err(|error| error.to_string())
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
            ("[/srv/daos/blocks]", "[/elsewhere, /elsewhere]", "overlaps"),
            ("telemetry_port: 9191", "socket_dir: /run/other", "is not `scm_mount`"),
        ] {
            let error = parse(&FILE.replace(from, to)).unwrap_err();
            assert!(error.contains(reason), "{to}: {error}");
        }
    }

    /// `scm_mount: ~/daos` passed `--check`, and the engine made a folder `~` where it was started.
    #[test]
    fn a_path_must_not_depend_on_a_shell_or_the_working_folder() {
        let top = [
            "secret_file",
            "control_log_file",
            "socket_dir",
            "telemetry_password_file",
            "telemetry_cert_file",
            "telemetry_key_file",
        ];
        for path in ["~/daos", "$HOME/daos", "daos", "./daos", "/home/$USER/daos"] {
            let mut files = vec![
                ("scm_mount", FILE.replace("scm_mount: /srv/daos", &format!("scm_mount: {path}"))),
                ("bdev_list", FILE.replace("/srv/daos/blocks", path)),
                ("bdev_exclude", format!("{FILE}bdev_exclude: [{path}]")),
                ("log_file", FILE.replace("first_core: 0", &format!("log_file: {path}"))),
            ];
            files.extend(top.map(|key| (key, format!("{FILE}{key}: {path}"))));
            for (key, text) in files {
                let error = parse(&text).unwrap_err();
                assert!(error.contains(&format!("{key}: {path:?}")), "{key}: {path}: {error}");
            }
        }
        parse(&format!("{FILE}bdev_exclude: [\"0000:81:00.0\", /dev/sdz]")).unwrap();
    }

    #[test]
    fn a_host_list_is_no_host() {
        for hosts in ["node[1-3]", "127.0.0.[1-3]:31316", "a,b,c", "a b c", "node{1..3}", ""] {
            let error = parse(&format!("{FILE}secret_file: /s\nmgmt_svc_replicas: [{hosts:?}]")).unwrap_err();
            assert!(error.contains(&format!("mgmt_svc_replicas: {hosts:?} is not one host")), "{error}");
        }
    }

    #[test]
    fn bulk_encryption_is_required_by_default() {
        let with = |lines: &str| parse(&format!("{FILE}{lines}")).map(|config| config.bulk_encryption);
        assert_eq!(with("secret_file: /s"), Ok(BulkEncryption::Required));
        assert_eq!(with("secret_file: /s\nbulk_encryption: offered"), Ok(BulkEncryption::Offered));
        assert!(with("").is_ok(), "an engine without a secret has no peers on the network");
        assert!(with("bulk_encryption: required").unwrap_err().contains("without `secret_file`"));
    }

    #[test]
    fn fabrics_are_named() {
        assert!(Fabrics::parse("local").unwrap().network.is_none());
        assert!(Fabrics::parse("tcp, local").unwrap().local);
        assert!(Fabrics::parse("verbs").unwrap_err().to_string().contains("verbs"));
    }
}
