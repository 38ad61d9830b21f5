//! Finds ports, folders and drives that a server file gives out twice.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use daos_xstream_network::port_beside;

use super::{Config, Network, Report};

pub(super) fn check(configs: &mut [Config], report: &mut Report) {
    paths(configs, report);
    // `--check` has its own findings about the ports of one engine.
    if configs.len() > 1 {
        ports(configs, report);
    }
}

fn place(config: &Config) -> String {
    format!("engines[{}]", config.source.as_ref().map_or(0, |(_, number)| *number))
}

/// `path` without symbolic links, as far as it exists.
pub(super) fn real_path(path: &Path) -> PathBuf {
    let resolved = |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
    path.ancestors().find_map(resolved).unwrap_or_else(|| path.to_owned())
}

fn paths(configs: &[Config], report: &mut Report) {
    let mut taken: Vec<(PathBuf, &Path, &Config)> = Vec::new();
    // The folder is empty if the tiers were refused.
    for config in configs.iter().filter(|config| !config.directory.as_os_str().is_empty()) {
        let of_others = taken.len();
        let drives = config.drives.iter().map(|drive| (&drive.path, true));
        for (path, is_drive) in drives.chain([(&config.directory, false)]) {
            let real = real_path(path);
            // A drive may lie in the folder of its own engine.
            let rivals = if is_drive { &taken[..] } else { &taken[..of_others] };
            if let Some((_, other, owner)) =
                rivals.iter().find(|(other, ..)| other.starts_with(&real) || real.starts_with(other))
            {
                let what = format!("{} overlaps {} of {}", path.display(), other.display(), place(owner));
                report.problem(
                    place(config),
                    what,
                    "give each engine its own folder, and list each drive once",
                );
            }
            taken.push((real, path, config));
        }
    }
}

fn ports(configs: &mut [Config], report: &mut Report) {
    // Without a host, the ports are taken at every address.
    let mut taken: Vec<(Option<String>, Range<u32>, String)> = Vec::new();
    for config in &*configs {
        let network = config.fabrics.network.as_ref().filter(|network| !network.host.is_empty());
        let targets =
            network.map(|network| (Some(&*network.host), network.port, config.targets, "fabric_iface_port"));
        let telemetry = config.telemetry_port.map(|port| (None, port, 1, "telemetry_port"));
        for (host, first, count, key) in
            targets.into_iter().chain(telemetry).filter(|(_, first, ..)| *first > 0)
        {
            let ports = u32::from(first)..u32::from(first) + count;
            for (other_host, other, owner) in &taken {
                let shared = ports.start.max(other.start)..ports.end.min(other.end);
                if !shared.is_empty()
                    && host.zip(other_host.as_deref()).is_none_or(|(one, other)| one == other)
                {
                    report.problem(place(config), format!("port {} is taken by {owner}", shared.start), format!("choose another `{key}`: each target has a port, and each engine one for telemetry"));
                }
            }
            taken.push((host.map(str::to_owned), ports, format!("`{key}` of {}", place(config))));
        }
    }
    // Sockets beside libfabric give way, so that a server file of release 0.4.0 stays valid.
    for config in configs {
        let (place, targets) = (place(config), config.targets);
        let has_sockets = |network: &&mut Network| network.has_sockets && network.port > 0;
        let Some(network) = config.fabrics.network.as_mut().filter(has_sockets) else { continue };
        let mut beside = (network.port..=u16::MAX).take(targets as usize).map(port_beside);
        let owner_of = |port: u16| {
            let mut rivals =
                taken.iter().filter(|(host, ..)| host.as_ref().is_none_or(|host| *host == network.host));
            rivals.find(|(_, ports, _)| ports.contains(&port.into())).map(|(.., owner)| (port, owner))
        };
        if let Some((port, owner)) = beside.find_map(owner_of) {
            report.notice(place, format!("it does not listen on sockets, because port {port} is taken by {owner}; choose another `fabric_iface_port`"));
            network.has_sockets = false;
        }
    }
}
