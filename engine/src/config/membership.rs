//! Which system the engines of a server file belong to, and which of them keep its metadata.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use super::{Config, Membership, PORT, Report, hardware};
use crate::server_file::ServerFile;

const KEY: &str = "mgmt_svc_replicas";

/// Sets the membership of each engine. The host of an engine is empty if its interface is missing.
pub(super) fn assign(file: &ServerFile, configs: &mut [Config], report: &mut Report) {
    let networks: Vec<_> = configs.iter().filter_map(|config| config.fabrics.network.clone()).collect();
    let (Some(first), Some(Some(section))) = (networks.first(), file.engines.first()) else { return };
    let is_alone = file.engines.len() == 1;
    // A file with one engine that names no interface has its own rules for `localhost` and the default port (docs/operations.md).
    let is_released_form = is_alone && first.host == section.fabric_iface;
    let mut listed = &file.mgmt_svc_replicas[..];
    if let Some(entry) = listed.iter().find(|entry| !is_one_host(entry)) {
        let remedy = "list each engine by itself, as HOST or HOST:PORT: [node1, node2, node3]";
        return report.problem(KEY, format!("{entry:?} is not one host"), remedy);
    }
    if listed == ["localhost"] && !(is_released_form && file.secret_file.is_some()) {
        report.notice(KEY, "no effect: with only `localhost`, the engines of this file are the whole system");
        listed = &[];
    }
    if listed.is_empty() && is_alone {
        if file.copies > Some(0) {
            report.notice(
                "copies",
                "no effect: a lone engine has no other one to copy to; see `mgmt_svc_replicas`",
            );
        }
        return;
    }
    if file.secret_file.is_none() {
        let remedy = "name a file of mode 0600 that all engines of the system have: head -c 32 /dev/urandom | base64 >FILE";
        report.problem(
            if listed.is_empty() { "engines" } else { KEY },
            "several engines cannot authenticate each other without `secret_file`",
            remedy,
        );
    }
    let places: Vec<_> = networks.iter().map(|network| with_port(&network.host, network.port)).collect();
    let replicas = if listed.is_empty() {
        if first.port == 0 || first.host.is_empty() {
            report.problem(
                "engines[0]",
                "the other engines cannot find this one, which keeps the metadata",
                "give it a `fabric_iface` with an address, and a `fabric_iface_port` other than 0",
            );
        }
        vec![places[0].clone()]
    } else {
        let port = if is_released_form || first.port == 0 { PORT } else { first.port };
        listed.iter().map(|host| with_default_port(host, port)).collect()
    };
    if !is_quorum(&replicas, report) {
        return;
    }
    let resolved: Vec<_> = replicas.iter().map(|replica| resolve(replica)).collect();
    for (config, place) in configs.iter_mut().zip(&places) {
        let by_address =
            || resolve(place).and_then(|own| resolved.iter().position(|replica| *replica == Some(own)));
        let own = replicas.iter().position(|replica| replica == place).or_else(by_address);
        config.membership = Some(Membership { replicas: replicas.clone(), own: own.map(|own| own as u32) });
    }
    // DAOS lists names of the management network, at which no engine listens here.
    let this_machine = format!("{}:", hardware::host_name());
    let listens_at = |address: SocketAddr| {
        places.iter().filter_map(|place| resolve(place)).any(|own| own.ip() == address.ip())
    };
    for (replica, address) in replicas.iter().zip(resolved) {
        if !is_released_form
            && !first.host.is_empty()
            && replica.starts_with(&this_machine)
            && !address.is_some_and(listens_at)
        {
            report.problem(
                KEY,
                format!("{replica} is this machine, but not the address of a `fabric_iface`"),
                format!("list {} instead, on all machines", places[0]),
            );
        } else if address.is_none() {
            report.notice(KEY, format!("{replica} has no address now, and is taken for another machine"));
        }
    }
}

/// False for a list or a pattern, such as `node[1-3]`. Only an IPv6 address has brackets, and it begins with one.
fn is_one_host(entry: &str) -> bool {
    let is_of_list = |letter: char| letter.is_whitespace() || ",[{*".contains(letter);
    !entry.is_empty() && !entry.strip_prefix('[').unwrap_or(entry).contains(is_of_list)
}

fn is_quorum(replicas: &[String], report: &mut Report) -> bool {
    if !matches!(replicas.len(), 1 | 3 | 5) {
        report.problem(
            KEY,
            format!("it lists {} engines", replicas.len()),
            "list 1, 3 or 5: half of them and one more have to be there",
        );
        return false;
    }
    let twice = replicas.iter().enumerate().find(|(at, host)| replicas[..*at].contains(host));
    if let Some((_, host)) = twice {
        report.problem(KEY, format!("it lists {host} twice"), "list each once");
    }
    twice.is_none()
}

/// The address that the fabric will call: the first one of the name.
fn resolve(place: &str) -> Option<SocketAddr> {
    place.to_socket_addrs().ok()?.next()
}

fn with_default_port(host: &str, default: u16) -> String {
    match host.rsplit_once(':') {
        Some((_, port)) if port.parse::<u16>().is_ok() && host.parse::<IpAddr>().is_err() => host.to_owned(),
        _ => with_port(host, default),
    }
}

/// A host and a port, as addresses are written.
fn with_port(host: &str, port: u16) -> String {
    match host.parse::<IpAddr>() {
        Ok(address) => SocketAddr::new(address, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}
