//! `daos_engine --check`: whether this machine can do what its server file asks for.
//!
//! Nothing is changed, and an engine that runs is not disturbed. Each line begins with `ok`, `careful` or `wrong`.

use std::{
    fs, io,
    net::{IpAddr, TcpListener},
    os::unix::fs::MetadataExt,
    path::Path,
};

use daos_types::text::escape;
use rustix::{fs::statvfs, process::Resource};

use crate::{
    config::Config,
    descriptors::files_of_share,
    http::Tls,
    memory::usable_bytes,
    predecessor,
    secrets::{read_password, read_secret},
    storage::{StorageError, Superblock, bytes_below, check_folder, check_room, superblock_in},
};

/// What was found out about one thing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// It will do.
    Good(String),
    /// It works, and not as well as it could.
    Careful(String),
    /// The engine cannot work like this.
    Wrong(String),
}

use Finding::{Careful, Good, Wrong};

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (word, text) = match self {
            Good(text) => ("ok", text),
            Careful(text) => ("careful", text),
            Wrong(text) => ("wrong", text),
        };
        write!(f, "{word:8}{}", escape(text))
    }
}

/// The notices of a server file, and what its engines need, each and together.
pub fn engines(configs: &[Config]) -> Vec<Finding> {
    let Some(first) = configs.first() else { return Vec::new() };
    let mut findings: Vec<_> = first.notices.iter().cloned().map(Careful).collect();
    if configs.len() == 1 {
        findings.extend(machine(first));
        return findings;
    }
    let about = |subject: &str, mut finding| {
        let (Good(text) | Careful(text) | Wrong(text)) = &mut finding;
        *text = format!("{subject}: {text}");
        finding
    };
    let mut taken = Vec::new();
    for (number, config) in configs.iter().enumerate() {
        let cpus = config.cpus().unwrap_or_default();
        let shared = cpus.iter().find(|cpu| taken.contains(*cpu)).map(|cpu| {
            Careful(format!("another engine polls on CPU {cpu} too: change `first_core` or `pinned_numa_node`, or lower `targets`"))
        });
        findings.extend(
            machine(config).into_iter().chain(shared).map(|found| about(&format!("engine {number}"), found)),
        );
        taken.extend(cpus);
    }
    let memory_budget = configs.iter().map(|config| config.memory_budget).fold(0, u64::saturating_add);
    findings.push(about("all engines", memory(&Config { memory_budget, ..first.clone() }, usable_bytes())));
    findings
}

/// Looks at everything that the engine of `config` needs.
pub fn machine(config: &Config) -> Vec<Finding> {
    // Others than the engine's user cannot see its lock, but where it is reached.
    let runs = predecessor::runs(&config.directory) || config.directory.join("daos.json").exists();
    let files_max = rustix::process::getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let mut findings = vec![
        cores(config),
        memory(config, usable_bytes()),
        kernel(),
        locked_memory(config),
        open_files(config, files_max),
    ];
    findings.extend(overcommit(&fs::read_to_string("/proc/sys/vm/overcommit_memory").unwrap_or_default()));
    findings.extend(storage(config));
    #[cfg(not(test))]
    findings.extend(crate::drives::findings(config));
    let network = network(config, runs);
    // A provider cannot be tried at an address that is wrong.
    let provider = is_fit(&network).then(|| provider(config)).flatten();
    findings.extend(network.into_iter().chain(provider));
    findings.extend(ports(config));
    if let Some(address) = config.telemetry_address().filter(|address| !runs && address.port() > 0)
        && let Err(error) = TcpListener::bind(address)
    {
        findings.push(Wrong(format!("telemetry_port {}: {error}; choose another one", address.port())));
    }
    // The engine runs as whoever owns its folder.
    let owner = fs::metadata(&config.directory).ok().map(|folder| folder.uid());
    if let Some(owner) = owner {
        findings.push(Good(format!(
            "{} belongs to user {owner}: the engine has to run as him",
            config.directory.display()
        )));
    }
    findings.extend(config.log_file.as_deref().zip(owner).and_then(|(path, owner)| log_file(path, owner)));
    findings.extend(config.secret_file.as_deref().map(|path| secret(read_secret(path), path, owner)));
    let password = config.telemetry_password_file.as_deref();
    findings.extend(password.map(|path| secret(read_password(path), path, owner)));
    findings.extend(config.telemetry_tls.as_ref().map(|files| secret(Tls::read(files), &files.key, owner)));
    findings
}

fn gibibytes(bytes: u64) -> String {
    format!("{:.1} GiB", bytes as f64 / (1u64 << 30) as f64)
}

fn cores(config: &Config) -> Finding {
    match config.cpus() {
        Err(error) => Wrong(error.to_string()),
        Ok(cpus) if cpus.len() < config.targets as usize => Careful(format!(
            "{} targets share {} cores; each works best with one of its own: lower `targets`, or `first_core`",
            config.targets,
            cpus.len()
        )),
        Ok(cpus) => Good(format!("{} targets, each with a core of its own", cpus.len())),
    }
}

/// The budget beside the `usable` bytes of the machine.
fn memory(config: &Config, usable: u64) -> Finding {
    let budget = config.memory_budget;
    let text = format!(
        "the memory budget is {} of this machine's {}; transfers and connections need more",
        daos_types::show_size(budget),
        gibibytes(usable)
    );
    match budget {
        _ if budget > usable / 10 * 9 => Wrong(format!("{text}: lower `scm_size`")),
        _ if budget > usable / 4 * 3 => Careful(format!("{text}: little is left for anything else")),
        _ => Good(text),
    }
}

/// In mode 2 the kernel charges the whole mapping of a heap, and not only the pages that are in memory.
fn overcommit(mode: &str) -> Option<Finding> {
    let text = "vm.overcommit_memory is 2, so metadata cannot grow beyond CommitLimit of /proc/meminfo, whatever room the \
                drives have: sysctl vm.overcommit_memory=0";
    (mode.trim() == "2").then(|| Careful(text.into()))
}

/// io_uring has to be there, and allowed.
fn kernel() -> Finding {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    if let Err(error) = daos_xstream_uring::ensure_io_uring() {
        return Wrong(error.to_string());
    }
    let disabled = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
    if disabled.trim() == "1" && rustix::process::geteuid().is_root() {
        let text =
            "only root may use io_uring: sysctl kernel.io_uring_disabled=0 lets the engine's user, too";
        return Careful(text.into());
    }
    Good(format!("kernel {release} lets programs use io_uring"))
}

fn locked_memory(config: &Config) -> Finding {
    match daos_xstream_uring::ensure_locked_memory(config.targets) {
        Ok(()) => Good("enough memory may be locked".into()),
        Err(error) => Wrong(error.to_string()),
    }
}

fn open_files(config: &Config, limit: u64) -> Finding {
    let targets = u64::from(config.targets);
    // With copies an engine is the home of four vpools, or of one for each target.
    let copies = config.copies.unwrap_or(config.membership.is_some().into());
    let vpools = if copies > 0 { 4u64.next_multiple_of(targets) } else { targets };
    let replicas = vpools * (1 + u64::from(copies));
    // Files get a quarter of the descriptors.
    let for_files = 4 * replicas * files_of_share(config.size / replicas);
    let (least, good) = (64 * u64::from(config.targets), 1024 * u64::from(config.targets));
    let text = format!("{limit} files and connections may be open");
    match limit {
        _ if limit < least => {
            Wrong(format!("{text}, and {least} are needed: LimitNOFILE= in the unit, or ulimit -Hn"))
        }
        _ if limit < for_files => Careful(format!(
            "{text}, and a pool that fills this engine needs up to {for_files}: raise LimitNOFILE="
        )),
        _ if limit < good => {
            Careful(format!("{text}: few clients can connect at a time; raise LimitNOFILE="))
        }
        _ => Good(text),
    }
}

/// The folder, its superblock and its disk.
fn storage(config: &Config) -> Vec<Finding> {
    let folder = fs::metadata(&config.directory);
    let usable = folder.map_or(Ok(()), |folder| check_folder(&config.directory, folder.uid()));
    match usable.and_then(|()| superblock_in(&config.directory)) {
        Ok(superblock) if !superblock.is_member && config.is_only_founder() => {
            let founds =
                "this engine is alone; its next start makes it rank 0 of a system, which cannot be undone";
            vec![
                superblock
                    .as_member()
                    .check(config)
                    .map_or_else(|error| Wrong(error.to_string()), |()| Careful(founds.into())),
            ]
        }
        // With drives, the disk of the folder does not limit the capacity.
        Ok(superblock) if !config.drives.is_empty() => {
            Vec::from_iter(superblock.check(config).err().map(|error| Wrong(error.to_string())))
        }
        Err(StorageError::NotFormatted(_)) if !config.drives.is_empty() => Vec::new(),
        Ok(superblock) => capacity(config, &superblock),
        Err(StorageError::NotFormatted(_)) => vec![disk(config)],
        // Only the engine's user and root may look inside.
        Err(StorageError::Io { error, .. }) if error.kind() == io::ErrorKind::PermissionDenied => Vec::new(),
        Err(error) => vec![Wrong(error.to_string())],
    }
}

/// The capacity of a formatted storage, as it is after the next start.
fn capacity(config: &Config, superblock: &Superblock) -> Vec<Finding> {
    if let Err(error) = superblock.check(config) {
        return vec![Wrong(error.to_string())];
    }
    let present = gibibytes(superblock.capacity());
    let Some(grown) = superblock.grown(config) else {
        let found = Good(format!("the storage has a capacity of {present}"));
        return [found].into_iter().chain(room_to_grow(config, superblock.capacity())).collect();
    };
    vec![match check_room(&config.directory, &grown) {
        Err(error @ StorageError::CannotGrow { .. }) => Wrong(error.to_string()),
        // Only the engine's user and root may look into all folders.
        _ => Good(format!(
            "the capacity grows from {present} to {} at the next start",
            gibibytes(grown.capacity())
        )),
    }]
}

/// The disk of a storage that is not formatted yet.
fn disk(config: &Config) -> Finding {
    let there = config.directory.ancestors().find(|folder| folder.exists()).unwrap_or(Path::new("/"));
    let free = match statvfs(there) {
        Ok(stat) => stat.f_bavail * stat.f_frsize,
        Err(error) => return Wrong(format!("{}: {error}", there.display())),
    };
    let text = format!("{} of {} free in {}", gibibytes(config.size), gibibytes(free), there.display());
    if config.size > free {
        Wrong(format!(
            "{text}: the disk is too small; lower `bdev_size` or `scm_size`, which both take disk space, or choose another folder"
        ))
    } else {
        Good(text)
    }
}

/// Pools take what they need of the disk bit by bit. Others may have taken it.
fn room_to_grow(config: &Config, capacity: u64) -> Option<Finding> {
    let stat = statvfs(&config.directory).ok()?;
    let (free, taken) = (stat.f_bavail * stat.f_frsize, bytes_below(&config.directory).ok()?);
    let wanted = capacity.saturating_sub(taken);
    (wanted > free).then(|| {
        Careful(format!(
            "{} are free in {}, and pools may need {} more: something else fills the disk",
            gibibytes(free),
            config.directory.display(),
            gibibytes(wanted)
        ))
    })
}

/// Ports that the engine cannot have, whoever uses them now.
fn ports(config: &Config) -> Option<Finding> {
    let first = config.fabrics.network.as_ref().map(|network| network.port).filter(|port| *port > 0)?;
    let taken = u32::from(first)..u32::from(first) + config.targets;
    let owner = fs::metadata(&config.directory).map_or(0, |folder| folder.uid());
    match config.telemetry_port {
        Some(port) if taken.contains(&u32::from(port)) => Some(Wrong(format!(
            "telemetry_port {port} is that of a target, too: they have {first} to {}",
            taken.end - 1
        ))),
        _ if first < 1024 && owner != 0 => {
            Some(Wrong(format!("only root may use port {first}: choose a fabric_iface_port from 1024 on")))
        }
        _ => None,
    }
}

/// Whether the engine's user can write the log.
fn log_file(path: &Path, owner: u32) -> Option<Finding> {
    const WRITABLE_BY_OWNER: u32 = 0o200;
    const WRITABLE_BY_ALL: u32 = 0o002;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let found = fs::metadata(path).or_else(|_| fs::metadata(folder));
    let may_write = found.is_ok_and(|found| {
        found.mode() & WRITABLE_BY_ALL != 0 || found.uid() == owner && found.mode() & WRITABLE_BY_OWNER != 0
    });
    (owner != 0 && !may_write).then(|| {
        let path = path.display();
        Wrong(format!("the engine's user cannot write {path}: touch {path}; chown {owner} {path}"))
    })
}

fn network(config: &Config, runs: bool) -> Vec<Finding> {
    let Some(network) = &config.fabrics.network else { return Vec::new() };
    let host = &network.host;
    let Ok(address) = host.parse::<IpAddr>() else {
        return vec![Wrong(format!("fabric_iface {host} is no address: name one that `ip address` lists"))];
    };
    if config.membership.is_some() && address.is_loopback() {
        let text = "no other machine reaches this engine: fabric_iface has to be an address of the network";
        return vec![Careful(text.into())];
    }
    // Whether a port is taken is known only if nobody here has it for good reason.
    let ports = if runs { 0..1 } else { u32::from(network.port)..u32::from(network.port) + config.targets };
    let is_in_use = |port: &u16| {
        TcpListener::bind((address, *port)).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    };
    let with_sockets = ports
        .clone()
        .filter_map(|port| u16::try_from(port).ok())
        .filter(|port| network.has_sockets && *port > 0);
    let beside = with_sockets.map(daos_xstream_network::port_beside).find(is_in_use).map(|port| {
        Careful(format!("port {port} is taken, so clients of its target need libfabric: ss -ltnp shows by whom; or choose another fabric_iface_port"))
    });
    let taken = ports.filter_map(|port| {
        let port = u16::try_from(port).ok()?;
        let error = TcpListener::bind((address, port)).err()?;
        Some(match error.kind() {
            io::ErrorKind::AddrInUse => Wrong(format!(
                "port {port} is taken: ss -ltnp shows by whom; or choose another fabric_iface_port"
            )),
            io::ErrorKind::AddrNotAvailable => Wrong(format!(
                "this machine does not have the address {host}: ip address lists those that it has"
            )),
            _ => Wrong(format!("{host}:{port}: {error}")),
        })
    });
    let first = taken.take(1).next().or(beside);
    vec![
        first
            .unwrap_or_else(|| Good(format!("{host} is an address of this machine, and its ports are free"))),
    ]
}

/// Opens an endpoint on a free port, because only libfabric knows which providers work here.
fn provider(config: &Config) -> Option<Finding> {
    let error = crate::network::open(config.fabrics.network.as_ref()?, 0, (1, 1), false).err()?;
    Some(Wrong(error.to_string()))
}

fn secret<T>(read: anyhow::Result<T>, path: &Path, engine: Option<u32>) -> Finding {
    let owner = fs::metadata(path).ok().map(|file| file.uid());
    match read {
        Ok(_) if engine.is_some() && owner != engine => {
            let user = engine.unwrap_or_default();
            Wrong(format!("{0} is not the engine's: chown {user} {0}", path.display()))
        }
        Ok(_) => Good(format!("nobody else reads {}", path.display())),
        Err(error) => Wrong(format!("{error:#}")),
    }
}

/// Whether an engine can start with all of this.
pub fn is_fit(findings: &[Finding]) -> bool {
    !findings.iter().any(|finding| matches!(finding, Wrong(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Fabrics, TARGET_BYTES_MIN};

    fn engine(size: u64) -> Config {
        Config::development("/absent".into(), 1, size, Fabrics::parse("local").unwrap()).unwrap()
    }

    #[test]
    fn strict_overcommit_gets_a_warning() {
        assert!(matches!(["0\n", "1\n", "2\n"].map(overcommit), [None, None, Some(Careful(_))]));
    }

    #[test]
    fn memory_is_the_budget_of_the_engine_whatever_its_copies() {
        let found = |copies| {
            memory(&Config { memory_budget: 4 << 30, copies: Some(copies), ..engine(1 << 50) }, 8 << 30)
        };
        assert!(
            matches!(found(0), Good(text) if text.starts_with("the memory budget is 4.00 GiB of this machine's 8.0 GiB"))
        );
        assert!(matches!(found(1), Good(_)));
    }

    #[test]
    fn large_pools_need_more_open_files() {
        assert!(matches!(open_files(&engine(1 << 40), 1024), Good(_)));
        assert!(
            matches!(open_files(&engine(200 << 40), 1024), Careful(text) if text.contains("fills this engine"))
        );
    }

    #[test]
    fn what_a_machine_cannot_do_is_said() {
        let folder = tempfile::tempdir().unwrap();
        let config = |targets, size| {
            let fabrics = Fabrics::parse("tcp").unwrap();
            Config::development(folder.path().to_owned(), targets, size, fabrics).unwrap()
        };
        let small = config(1, TARGET_BYTES_MIN);
        assert!(is_fit(&machine(&small)), "{:?}", machine(&small));
        let said = |config: &Config, part: &str| {
            let findings = machine(config);
            let found = findings.iter().any(|finding| finding.to_string().contains(part));
            assert!(found && !is_fit(&findings), "no {part:?} in {findings:?}");
        };
        said(&Config { memory_budget: 1 << 50, ..small.clone() }, "lower `scm_size`");
        said(&Config { size: 1 << 50, ..small.clone() }, "lower `bdev_size`");
        let at = |host: &str, port| {
            let mut config = small.clone();
            let network = config.fabrics.network.as_mut().unwrap();
            (network.host, network.port) = (host.to_owned(), port);
            config
        };
        said(&at("192.0.2.1", 31316), "does not have the address 192.0.2.1");
        said(&at("node7", 31316), "is no address");
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        said(&at("127.0.0.1", taken.local_addr().unwrap().port()), "is taken");
        said(&Config { secret_file: Some("/absent".into()), ..small }, "secret_file /absent");
    }
}
