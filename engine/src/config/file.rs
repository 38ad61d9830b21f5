//! From a server file to the configuration of each of its engines.

use std::{path::Path, time::Duration};

use daos_dsm_target::ScrubConfig;
use daos_types::input::Limit;
use daos_vos::ScrubRate;
use daos_xstream_network::SOCKET;
use daos_xstream_secure::BulkEncryption;

use super::{
    COPIES_MAX, Config, ConfigError, Fabrics, LOCAL_KEY_LIFE, Network, PORT, Report, ScrubMode,
    TARGET_MEMORY_BYTES_MIN, TARGETS_MAX, TlsFiles, check_targets, clashes, hardware, log_filter, membership,
    paths, tiers, wrong,
};
use crate::{
    input::Input,
    memory,
    server_file::{EngineSection, ServerFile},
};

/// Distance between the default ports of two engines of a file.
const PORTS_PER_ENGINE: u16 = 100;

impl Config {
    /// Reads the engine `number` of a server file, or its only one.
    pub fn of_engine(path: &Path, number: Option<usize>) -> Result<Self, ConfigError> {
        let mut all = engines(&read(path)?, path, number)?;
        let last = all.len() - 1;
        match number {
            None if last > 0 => Err(wrong(
                path.display(),
                format!("`engines` lists {} engines", all.len()),
                format!("choose one with --engine, from 0 to {last}; the unit daos-engine@N starts engine N"),
            )),
            Some(number) if number > last => Err(wrong(
                path.display(),
                format!("there is no engine {number}"),
                format!("--engine counts from 0, and the last one is {last}"),
            )),
            _ => Ok(all.swap_remove(number.unwrap_or(0))),
        }
    }

    /// Reads all engines of a server file.
    pub fn of_all_engines(path: &Path) -> Result<Vec<Self>, ConfigError> {
        engines(&read(path)?, path, None)
    }

    /// What the server file says of this engine now, without the flags of the command line. May block.
    pub fn reread(&self) -> Result<Self, ConfigError> {
        let (path, number) = self.source.as_ref().ok_or_else(|| {
            wrong("--dev", "a development engine has no server file", "start the engine with --config")
        })?;
        Self::of_engine(path, Some(*number))
    }
}

fn read(path: &Path) -> Result<String, ConfigError> {
    Input::open(path).and_then(|input| Limit::SERVER_FILE.read_text(input)).map_err(|error| {
        wrong(path.display(), error, "name a server file that can be read; dmg system init writes one")
    })
}

/// At least one engine. If one is `wanted`, the others may lack hardware, and must not be used.
pub(super) fn engines(text: &str, path: &Path, wanted: Option<usize>) -> Result<Vec<Config>, ConfigError> {
    let mut report = Report::for_engine(wanted);
    let mut configs: Vec<Config> = Vec::new();
    if let Some(mut file) = ServerFile::parse(text, &mut report) {
        normalise(&mut file, &mut report);
        paths::check(&file, &mut report);
        for (number, section) in file.engines.iter().enumerate() {
            let Some(section) = section else { continue };
            let first_core =
                section.first_core.unwrap_or_else(|| next_core(&configs, section.pinned_numa_node));
            let source = Some((path.to_owned(), number));
            configs.push(Config { first_core, source, ..engine(&file, number, section, &mut report) });
        }
        membership::assign(&file, &mut configs, &mut report);
        clashes::check(&mut configs, &mut report);
    }
    let notices = report.finish(&path.display().to_string())?;
    let folders: Vec<_> = configs.iter().map(|config| config.directory.clone()).collect();
    for config in &mut configs {
        config.siblings = folders.iter().filter(|folder| **folder != config.directory).cloned().collect();
        config.notices = notices.clone();
    }
    Ok(configs)
}

/// Checks the keys that all engines share, and gives them the form that [`Config`] has.
fn normalise(file: &mut ServerFile, report: &mut Report) {
    file.control_log_mask =
        report.take(log_filter(&file.control_log_mask, "control_log_mask")).unwrap_or_default();
    file.provider = provider(&file.provider.to_ascii_lowercase(), report);
    match file.listen_on_sockets {
        Some(false) if file.provider == SOCKET => {
            report.problem(
                "listen_on_sockets",
                "the provider `socket` always uses sockets",
                "leave the key out",
            );
        }
        Some(true) if file.provider != SOCKET && !daos_xstream_ofi::has_ip_addresses(&file.provider) => {
            report.problem(
                "listen_on_sockets",
                format!("the provider {} has no IP addresses", file.provider),
                "leave the key out",
            );
        }
        _ => {}
    }
    if let Some(copies) = file.copies.filter(|copies| *copies > COPIES_MAX) {
        report.problem("copies", format!("`copies: {copies}`"), format!("choose between 0 and {COPIES_MAX}"));
    }
    if file.bulk_encryption == Some(BulkEncryption::Required) && file.secret_file.is_none() {
        report.problem(
            "bulk_encryption",
            "nothing is encrypted without `secret_file`",
            "name that file, too",
        );
    }
    if file.telemetry_cert_file.is_some() != file.telemetry_key_file.is_some() {
        let missing =
            if file.telemetry_cert_file.is_some() { "telemetry_key_file" } else { "telemetry_cert_file" };
        report.problem(missing, "TLS needs a certificate and its key", "name both files, or none");
    }
    if let Some(path) = &mut file.fault_path {
        *path = path.trim_matches('/').to_owned();
        if path.split('/').any(str::is_empty) {
            report.problem("fault_path", "a name in the path is empty", "write a path such as rack3/node17");
        }
    } else if file.engines.len() > 1 {
        file.fault_path = Some(hardware::host_name());
    }
}

/// Whether sockets listen beside libfabric.
fn has_sockets(file: &ServerFile) -> bool {
    file.provider != SOCKET
        && file.listen_on_sockets.unwrap_or(file.provider == daos_xstream_ofi::DEFAULT_PROVIDER)
}

/// libfabric's name for a provider in DAOS's spelling.
fn provider(written: &str, report: &mut Report) -> String {
    if written.contains(',') || written.trim_start_matches("ofi+").is_empty() {
        report.problem(
            "provider",
            format!("{written:?} is not one provider"),
            "name one that dmg network scan lists",
        );
    }
    if written == "sockets" {
        report.problem(
            "provider",
            "`sockets` is ambiguous",
            "write `socket` for plain TCP, or `ofi+sockets` for libfabric's trial provider",
        );
    }
    let name = match written.strip_prefix("ucx+") {
        Some(transport) => {
            let name = if transport == "tcp" { "tcp" } else { "verbs" };
            report.notice(
                "provider",
                format!("the engine has no UCX, and uses ofi+{name} on the same interface"),
            );
            name
        }
        None => written.trim_start_matches("ofi+"),
    };
    daos_xstream_ofi::provider_of(name).to_owned()
}

/// The core after those of the last engine on the same node. Too few cores are shared in turn.
fn next_core(earlier: &[Config], node: Option<u32>) -> u32 {
    let Some(before) = earlier.iter().rfind(|config| config.numa_node == node) else { return 0 };
    let cores = hardware::usable_cpus(node, "pinned_numa_node").map_or(1, |cpus| cpus.len() as u32);
    before.first_core.saturating_add(before.targets) % cores
}

fn engine(file: &ServerFile, number: usize, section: &EngineSection, report: &mut Report) -> Config {
    let at = |key: &str| format!("engines[{number}].{key}");
    report.take(check_targets(section.targets, &at("targets")));
    let targets = section.targets.clamp(1, TARGETS_MAX);
    let layout = section
        .storage
        .as_ref()
        .and_then(|storage| tiers::layout(file, storage, targets, &at("storage"), report));
    if let (Some(socket_dir), Some(layout)) = (&file.socket_dir, &layout)
        && *socket_dir != layout.directory
    {
        let what = format!("{} is not `scm_mount`, whose mode decides who may connect", socket_dir.display());
        report.problem("socket_dir", what, "leave it out: the socket lives in the engine's folder");
    }
    let layout = layout.unwrap_or_default();
    if let Err(error) = hardware::usable_cpus(section.pinned_numa_node, &at("pinned_numa_node")) {
        report.missing_hardware(error);
    }
    let host = hardware::host_of(&section.fabric_iface, &at("fabric_iface")).unwrap_or_else(|error| {
        report.missing_hardware(error);
        String::new()
    });
    let port = section.fabric_iface_port.unwrap_or(PORT + PORTS_PER_ENGINE * number as u16);
    let log_mask = section.log_mask.as_ref().and_then(|mask| report.take(log_filter(mask, &at("log_mask"))));
    let budget =
        layout.memory_bytes.unwrap_or_else(|| memory::usable_bytes() / 4 / file.engines.len() as u64);
    Config {
        system: file.name.clone(),
        directory: layout.directory,
        targets,
        first_core: 0,
        numa_node: section.pinned_numa_node,
        drives: layout.drives,
        size: layout.size,
        memory_size: layout.memory_bytes.unwrap_or(0),
        // `scm_size` may be 0.
        memory_budget: budget.max(TARGET_MEMORY_BYTES_MIN * u64::from(targets)),
        fabrics: Fabrics {
            local: true,
            network: Some(Network {
                provider: file.provider.clone(),
                has_sockets: has_sockets(file),
                host,
                port,
            }),
        },
        telemetry_port: file
            .telemetry_port
            .map(|port| if port == 0 { 0 } else { port.saturating_add(number as u16) }),
        telemetry_password_file: file.telemetry_password_file.clone(),
        telemetry_tls: Option::zip(file.telemetry_cert_file.clone(), file.telemetry_key_file.clone())
            .map(|(certificate, key)| TlsFiles { certificate, key }),
        log_mask: log_mask.unwrap_or_else(|| file.control_log_mask.clone()),
        log_file: section.log_file.clone().or_else(|| file.control_log_file.clone()),
        format_when_empty: false,
        administrators: file.administrators.clone(),
        clients_per_target: file.clients_per_target,
        scrub: scrub_config(section, &format!("engines[{number}]"), report),
        fault_path: file.fault_path.clone(),
        secret_file: file.secret_file.clone(),
        bulk_encryption: file.bulk_encryption.unwrap_or_default(),
        local_key_life: file
            .local_key_seconds
            .map_or(LOCAL_KEY_LIFE, |seconds| Duration::from_secs(seconds.get().into())),
        membership: None,
        copies: file.copies,
        takes_over: false,
        founds: false,
        offline_work: None,
        source: None,
        siblings: Vec::new(),
        notices: Vec::new(),
    }
}

/// What an engine's section says of the scrubber.
fn scrub_config(engine: &EngineSection, place: &str, report: &mut Report) -> Option<ScrubConfig> {
    for (key, value) in [("scrub_freq", engine.scrub_freq), ("scrub_rate", engine.scrub_rate)] {
        if value == Some(0) {
            report.problem(place, format!("`{key}` is 0"), "choose 1 or more, or `scrub: off`");
        }
    }
    let default = ScrubConfig::default();
    let period = engine.scrub_freq.map_or(default.period, Duration::from_secs);
    let rate = engine
        .scrub_rate
        .map_or(default.rate, |mebibytes| ScrubRate { bytes_per_second: mebibytes.saturating_mul(1 << 20) });
    (engine.scrub == ScrubMode::Timed).then_some(ScrubConfig { period, rate })
}
