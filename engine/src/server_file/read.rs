//! From YAML to a [`ServerFile`]. A wrong value is reported and replaced by a default, so that the checks go on.

use clap::ValueEnum;
use daos_xstream_secure::BulkEncryption;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    EngineSection, ServerFile, StorageSection, default_host, default_log_mask, default_system, foreign,
    section::{SEE_MANUAL, Section},
};
use crate::config::{Report, ScrubMode};

// These limits are far above any real file. They keep aliases from multiplying a small text.
const VALUES_MAX: usize = 50_000;
const TEXT_MIB_MAX: usize = 2;

const ENGINES_MAX: usize = 64;

/// Names as they are spelt. An untyped parse would turn `1.10` into a number.
#[derive(Deserialize)]
struct Names {
    name: Option<String>,
    fault_path: Option<String>,
}

impl ServerFile {
    /// `None` if the reported problems leave nothing to check.
    pub(crate) fn parse(text: &str, report: &mut Report) -> Option<Self> {
        let tree = yaml(text).map_err(|error| report.problem("YAML", error, SEE_MANUAL)).ok()?;
        let mut file = file(Section::new(String::new(), tree, report)?);
        if let Ok(Names { name, fault_path }) = yaml(text) {
            (file.name, file.fault_path) = (name.unwrap_or(file.name), fault_path);
        }
        Some(file)
    }
}

fn yaml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! { max_nodes: VALUES_MAX, max_total_scalar_bytes: TEXT_MIB_MAX << 20 },
        // An error is one line, and quotes no lines of a file that may be a secret named by mistake.
        with_snippet: false,
        // `off` is a word here.
        strict_booleans: true,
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

fn is_over_budget(error: &serde_saphyr::Error) -> bool {
    match error {
        serde_saphyr::Error::AliasError { error, .. } => is_over_budget(error),
        error => matches!(error, serde_saphyr::Error::Budget { .. }),
    }
}

fn clients_per_target(keys: &mut Section<'_>) -> u32 {
    let clients = keys.optional("clients_per_target").unwrap_or(crate::config::CLIENTS_PER_TARGET);
    if !(16..=1_000_000).contains(&clients) {
        keys.problem("clients_per_target", &clients.to_string(), "give a number from 16 to 1000000");
    }
    clients
}

fn file(mut keys: Section<'_>) -> ServerFile {
    let mut file = ServerFile {
        name: keys.optional("name").unwrap_or_else(default_system),
        provider: keys.optional("provider").unwrap_or_else(|| daos_xstream_ofi::DEFAULT_PROVIDER.into()),
        listen_on_sockets: keys.optional("listen_on_sockets"),
        socket_dir: keys.optional("socket_dir"),
        telemetry_port: keys.optional("telemetry_port"),
        telemetry_password_file: keys.optional("telemetry_password_file"),
        telemetry_cert_file: keys.optional("telemetry_cert_file"),
        telemetry_key_file: keys.optional("telemetry_key_file"),
        control_log_mask: keys.optional("control_log_mask").unwrap_or_else(default_log_mask),
        control_log_file: keys.optional("control_log_file"),
        administrators: keys.optional("administrators").unwrap_or_default(),
        clients_per_target: clients_per_target(&mut keys),
        mgmt_svc_replicas: replicas(&mut keys),
        fault_path: keys.optional("fault_path"),
        secret_file: keys.optional("secret_file"),
        bulk_encryption: bulk_encryption(&mut keys),
        local_key_seconds: keys.optional("local_key_seconds"),
        copies: keys.optional("copies"),
        bdev_exclude: keys.optional("bdev_exclude").unwrap_or_default(),
        control_metadata: keys.optional::<Value>("control_metadata").is_some(),
        engines: Vec::new(),
    };
    match keys.list("engines", engine) {
        Some(engines) if !(1..=ENGINES_MAX).contains(&engines.len()) => {
            keys.problem(
                "engines",
                &format!("{} engines", engines.len()),
                &format!("list between 1 and {ENGINES_MAX}"),
            );
        }
        engines => file.engines = engines.unwrap_or_default(),
    }
    if file.control_metadata {
        keys.report.notice(
            "control_metadata",
            "no effect: an engine keeps its own files in `scm_mount`, which has to survive a reboot",
        );
    }
    transport(&mut keys);
    variables(&mut keys, "client_env_vars", "clients read only their own environment");
    keys.finish(foreign::FILE);
    file
}

fn replicas(keys: &mut Section<'_>) -> Vec<String> {
    if keys.has("mgmt_svc_replicas") && keys.has("access_points") {
        keys.problem("access_points", "this is the older name of `mgmt_svc_replicas`", "keep one of them");
    }
    keys.optional("mgmt_svc_replicas").or(keys.optional("access_points")).unwrap_or_default()
}

fn bulk_encryption(keys: &mut Section<'_>) -> Option<BulkEncryption> {
    let word: String = keys.optional("bulk_encryption")?;
    match &*word.to_ascii_lowercase() {
        "off" => Some(BulkEncryption::Off),
        "offered" => Some(BulkEncryption::Offered),
        "required" => Some(BulkEncryption::Required),
        _ => {
            keys.problem(
                "bulk_encryption",
                &format!("unknown mode {word:?}"),
                "write off, offered or required",
            );
            None
        }
    }
}

fn transport(file: &mut Section<'_>) {
    let Some(value) = file.optional("transport_config") else { return };
    let Some(mut keys) = Section::new("transport_config".into(), value, file.report) else { return };
    let text = match keys.optional("allow_insecure") {
        Some(true) => "authentication stays on: network clients always need a key made from `secret_file`",
        _ => "network clients are authenticated by keys made from `secret_file`, not by certificates",
    };
    keys.report.notice(keys.place_of("allow_insecure"), text);
    keys.finish(foreign::TRANSPORT);
}

/// A list of environment variables, which the engine does not set.
fn variables(keys: &mut Section<'_>, key: &'static str, why: &str) {
    let Some(variables) = keys.optional::<Vec<String>>(key) else { return };
    keys.report.notice(keys.place_of(key), format!("no effect: {why}"));
    let names = variables.iter().filter_map(|variable| variable.split('=').next());
    for name in names.filter(|name| name.ends_with("AUTH_KEY")) {
        keys.problem(
            key,
            &format!("{name} would not restrict the fabric"),
            "remove it, and restrict access with `secret_file`",
        );
    }
}

fn engine(mut keys: Section<'_>) -> Option<EngineSection> {
    let engine = EngineSection {
        targets: keys.required("targets").unwrap_or(1),
        first_core: keys.optional("first_core"),
        pinned_numa_node: keys.optional("pinned_numa_node"),
        fabric_iface: keys.optional("fabric_iface").unwrap_or_else(default_host),
        fabric_iface_port: keys.optional("fabric_iface_port"),
        log_mask: keys.optional("log_mask"),
        log_file: keys.optional("log_file"),
        scrub: scrub(&mut keys).unwrap_or(ScrubMode::Timed),
        scrub_freq: keys.optional("scrub_freq"),
        scrub_rate: keys.optional("scrub_rate"),
        storage: keys.list("storage", tier).and_then(|tiers| tiers.into_iter().collect()),
    };
    variables(
        &mut keys,
        "env_vars",
        "the engine inherits its environment; set variables with Environment= in its systemd unit",
    );
    keys.finish(foreign::ENGINE);
    Some(engine)
}

fn scrub(keys: &mut Section<'_>) -> Option<ScrubMode> {
    let word: String = keys.optional("scrub")?;
    ScrubMode::from_str(&word, true)
        .map_err(|_| keys.problem("scrub", &format!("unknown mode {word:?}"), "write timed or off"))
        .ok()
}

fn tier(mut keys: Section<'_>) -> Option<StorageSection> {
    let class = keys.required::<String>("class")?.to_ascii_lowercase();
    match &*class {
        "ram" | "dcpm" => {
            let has_size = keys.has("scm_size");
            let (mount, scm_size) = (keys.required("scm_mount"), keys.optional("scm_size"));
            let scm_emulated = class == "dcpm" && keys.optional("scm_emulated").unwrap_or_default();
            keys.finish(foreign::MEMORY_TIER);
            let scm_mount = mount.filter(|_| has_size == scm_size.is_some())?;
            Some(match &*class {
                "ram" => StorageSection::Ram { scm_mount, scm_size },
                _ => StorageSection::Dcpm { scm_mount, scm_size, scm_emulated },
            })
        }
        "file" | "kdev" | "nvme" => {
            let (list, bdev_roles) = (keys.required("bdev_list"), keys.optional("bdev_roles"));
            let size = if class == "file" { keys.required("bdev_size") } else { None };
            keys.finish(foreign::BLOCK_TIER);
            Some(match &*class {
                "file" => StorageSection::File { bdev_list: list?, bdev_size: size?, bdev_roles },
                "kdev" => StorageSection::Kdev { bdev_list: list?, bdev_roles },
                _ => StorageSection::Nvme { bdev_list: list?, bdev_roles },
            })
        }
        _ => {
            keys.problem("class", &format!("unknown class {class:?}"), "write ram, dcpm, file, kdev or nvme");
            None
        }
    }
}
