//! `dmg system init`: writes the server file of this machine's engine.
//!
//! It proposes what suits the machine, and asks if somebody is there to answer. No engine has to run.

use std::{
    fs,
    io::{self, BufRead, IsTerminal, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use clap::Args;
use daos_types::{input::Limit, parse_size, show_size};
use rustix::fs::{OFlags, statvfs};
use serde_json::json;

use crate::{
    access::numbers_of,
    output::{Answer, Failure},
};

const GIB: u64 = 1 << 30;
/// Enough for most disks; more targets than that on one engine are for those who have measured it.
const TARGETS_PROPOSED_MAX: u32 = 16;
/// The user of the unit in the packages.
const ENGINE_USER: &str = "daos";
/// The smallest share of the disk with which a target works.
const TARGET_BYTES_MIN: u64 = 256 << 20;
const SECRET_BYTES: usize = 32;

/// What the engine of this machine is to be.
#[derive(Debug, Args)]
pub struct Init {
    /// Where the server file goes.
    #[arg(long, short, default_value = "/etc/daos/server.yml", value_name = "FILE")]
    output: PathBuf,
    /// Folder on the disk that is to hold the data.
    #[arg(long, default_value = "/var/lib/daos", value_name = "DIR")]
    storage: PathBuf,
    /// Targets, one core each [default: the machine's cores but one].
    #[arg(long)]
    targets: Option<u32>,
    /// Space on the disk for all data, for example 500GiB [default: nine tenths of what is free].
    #[arg(long, value_parser = parse_size)]
    size: Option<u64>,
    /// Memory that caches metadata and small values [default: a quarter of the space, at most half of the memory].
    #[arg(long, value_parser = parse_size)]
    memory: Option<u64>,
    /// Address at which other machines reach this one [default: none do; with --replicas the one that leads out].
    #[arg(long)]
    address: Option<IpAddr>,
    /// Port of the first target; the others follow.
    #[arg(long, default_value_t = 31316)]
    port: u16,
    /// Engines that keep the metadata of a system of several, the same on each machine: 1, 3 or 5 addresses with commas between.
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    replicas: Vec<IpAddr>,
    /// How many engines may fail at once: the rd_fac of new pools.
    #[arg(long, default_value_t = 0, requires = "replicas")]
    copies: u8,
    /// Take the place of a server file that is there.
    #[arg(long)]
    force: bool,
    /// Ask nothing: use what is proposed.
    #[arg(long, short)]
    yes: bool,
}

/// All that the file says.
struct Plan {
    storage: PathBuf,
    targets: u32,
    memory_gib: u64,
    blocks_gib: u64,
    address: IpAddr,
    port: u16,
    replicas: Vec<IpAddr>,
    secret: PathBuf,
    copies: u8,
}

/// Writes the file.
pub fn run(init: &Init, is_json: bool) -> Result<Answer, Failure> {
    if init.output.exists() && !init.force {
        let message = format!("{} is there already; --force writes it anew", init.output.display());
        return Err(Failure::new(17, message));
    }
    let asks = !init.yes && !is_json && io::stdin().is_terminal() && io::stdout().is_terminal();
    let plan = plan(init, asks)?;
    make_folder(&plan.storage)?;
    let mut notes = Vec::new();
    if !plan.replicas.is_empty() {
        notes.push(secret(&plan)?);
    }
    write(&init.output, 0o644, &plan.text())?;
    // The file stays: the obstacle may go away, as when the disk is mounted later.
    let findings = super::check::of_machine(&init.output);
    let obstacles = findings.iter().filter_map(|line| line.strip_prefix("wrong"));
    notes.extend(obstacles.map(|text| format!("an engine cannot work here yet: {}", text.trim_start())));
    notes.push(format!("look at it, then: daos_engine --config {} --check", init.output.display()));
    let start = "then start the engine: systemctl enable --now daos-engine";
    notes.push(match formatted(&plan.storage) {
        Some(_) => format!("{start}; {} is formatted, and what it holds is there", plan.storage.display()),
        None => format!("{start}; and run dmg storage format"),
    });
    let summary = format!(
        "{}: {} targets, {} GiB in memory and {} GiB on disk in {}",
        init.output.display(),
        plan.targets,
        plan.memory_gib,
        plan.blocks_gib,
        plan.storage.display()
    );
    let response = json!({
        "file": init.output, "storage": plan.storage, "targets": plan.targets, "address": plan.address,
        "memory_gib": plan.memory_gib, "blocks_gib": plan.blocks_gib, "next": notes,
    });
    Ok(Answer::new(response, format!("{summary}\n{}", notes.join("\n"))))
}

fn plan(init: &Init, asks: bool) -> Result<Plan, Failure> {
    let ask =
        |question: &str, proposed: String| if asks { answered(question, proposed) } else { Ok(proposed) };
    let storage = ask("Folder on the disk for the data", init.storage.display().to_string())?;
    // The engine may start in another folder than this program.
    let storage = std::path::absolute(storage)?;
    // What holds data already keeps its sizes.
    let formatted = formatted(&storage);
    let is_new = formatted.is_none();
    let proposed = formatted.map_or_else(|| Sizes::proposed(&storage), Ok)?;
    let sized = |question, proposed: u64| {
        let text = ask(question, format!("{}GiB", proposed / GIB))?;
        // Nobody means bytes here.
        let unit = if text.bytes().all(|digit| digit.is_ascii_digit()) { "GiB" } else { "" };
        parse_size(&(text + unit)).map_err(|error| Failure::new(22, error))
    };
    let size = sized("Space on the disk", init.size.unwrap_or(proposed.size))?;
    let most = size / TARGET_BYTES_MIN;
    let targets = init.targets.unwrap_or(proposed.targets.min(most as u32).max(1));
    let targets = ask("Targets, one core each", targets.to_string())?;
    let targets: u32 =
        targets.parse().map_err(|_| Failure::new(22, format!("{targets:?} is no number of targets")))?;
    if most == 0 {
        return Err(too_little(size, size / 4));
    }
    if targets == 0 || u64::from(targets) > most {
        let message = format!("{targets} targets do not work in {}: 1 to {most} do", show_size(size));
        return Err(Failure::new(22, message));
    }
    let memory = if is_new { proposed.memory.min(size / 4).max(GIB) } else { proposed.memory };
    let memory = init.memory.unwrap_or(memory);
    let memory = sized("Memory for metadata and small values", memory)?;
    // The capacity of formatted storage counts the memory that it was formatted with, whatever the budget is now.
    let counted = if is_new { memory } else { proposed.memory };
    if memory < GIB || size < counted + GIB {
        return Err(too_little(size, memory));
    }
    let address = init.address.unwrap_or_else(|| {
        // One of the replicas may be this machine.
        let is_own = |address: &&IpAddr| UdpSocket::bind((**address, 0)).is_ok();
        let own = init.replicas.iter().find(is_own).copied();
        let own = own.or_else(|| address_out().filter(|_| !init.replicas.is_empty()));
        own.unwrap_or(Ipv4Addr::LOCALHOST.into())
    });
    let address = ask("Address at which other machines reach this one", address.to_string())?;
    let address = address.parse().map_err(|_| Failure::new(22, format!("{address:?} is no address")))?;
    Ok(Plan {
        storage,
        targets,
        memory_gib: memory / GIB,
        blocks_gib: (size - counted) / GIB,
        address,
        port: init.port,
        replicas: init.replicas.clone(),
        secret: std::path::absolute(&init.output)?.with_file_name("secret"),
        copies: init.copies,
    })
}

fn too_little(size: u64, memory: u64) -> Failure {
    let message = format!(
        "{} on the disk and {} in memory are too little: 1 GiB in memory and 1 GiB more on the disk are the least; name another --storage, or --size",
        show_size(size),
        show_size(memory)
    );
    Failure::new(28, message)
}

/// How much an engine has.
struct Sizes {
    targets: u32,
    /// All of it, in bytes.
    size: u64,
    /// Of these, memory.
    memory: u64,
}

impl Sizes {
    /// What suits this machine, with the data in `storage`.
    fn proposed(storage: &Path) -> Result<Self, Failure> {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
        let there = storage.ancestors().find(|folder| folder.exists()).unwrap_or(Path::new("/"));
        let disk = statvfs(there).map_err(|error| Failure::from(io::Error::from(error)))?;
        let info = rustix::system::sysinfo();
        Ok(Self {
            // One is left for everything else, if there are some.
            targets: if cores > 2 { cores - 1 } else { cores }.min(TARGETS_PROPOSED_MAX),
            size: disk.f_bavail * disk.f_frsize / 10 * 9,
            memory: info.totalram as u64 * u64::from(info.mem_unit.max(1)) / 2,
        })
    }
}

/// What the engine had that has formatted `storage`, if one has.
fn formatted(storage: &Path) -> Option<Sizes> {
    // Without NONBLOCK, opening a FIFO waits for a writer.
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    let file =
        fs::File::options().read(true).custom_flags(flags).open(storage.join("superblock.json")).ok()?;
    let text = Limit::SUPERBLOCK.read(file).ok()?;
    let sealed: serde_json::Value = serde_json::from_slice(&text).ok()?;
    let number = |key: &str| sealed["superblock"][key].as_u64();
    let targets = number("targets")?;
    // A share of a target was rounded down.
    let whole = |share: u64| (targets * share).next_multiple_of(GIB);
    let memory = whole(number("memory_bytes_per_target")?);
    let size = memory + whole(number("block_bytes_per_target")?);
    Some(Sizes { targets: targets as u32, size, memory })
}

/// Asks a person; an empty line takes what is proposed.
fn answered(question: &str, proposed: String) -> Result<String, Failure> {
    print!("{question} [{proposed}]: ");
    io::stdout().flush()?;
    let mut line = String::new();
    if io::stdin().lock().read_line(&mut line)? == 0 {
        return Err(Failure::new(125, "given up; nothing was written"));
    }
    let line = line.trim();
    Ok(if line.is_empty() { proposed } else { line.to_owned() })
}

/// The address with which this machine would talk to others. Nothing is sent.
fn address_out() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Sees that the folder is there, and that the user has it as whom packages run the engine. What holds something stays whose it is.
fn make_folder(folder: &Path) -> Result<(), Failure> {
    let failed = |error: io::Error| {
        Failure::new(error.raw_os_error().unwrap_or(5), format!("{}: {error}", folder.display()))
    };
    fs::create_dir_all(folder).map_err(failed)?;
    // A new file system has that one.
    let holds = |entry: io::Result<fs::DirEntry>| entry.is_ok_and(|entry| entry.file_name() != "lost+found");
    if fs::read_dir(folder).map_err(failed)?.any(holds) {
        return Ok(());
    }
    let mut numbers = numbers_of("passwd", ENGINE_USER);
    if let (true, Some(Some(uid)), Some(Some(gid))) =
        (rustix::process::geteuid().is_root(), numbers.next(), numbers.next())
    {
        chown(folder, Some(uid), Some(gid))?;
    }
    Ok(())
}

/// Sees that there is a secret, and says what to do with it.
fn secret(plan: &Plan) -> Result<String, Failure> {
    let path = &plan.secret;
    // The engine reads it, whose folder this is.
    let give = || {
        let owner = fs::metadata(&plan.storage)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
        chown(path, Some(owner.uid()), Some(owner.gid()))
    };
    if path.exists() {
        give()?;
        return Ok(format!("{} has to be the same on all machines", path.display()));
    }
    let mut random = [0; SECRET_BYTES];
    rustix::rand::getrandom(&mut random, rustix::rand::GetRandomFlags::empty()).map_err(io::Error::from)?;
    let text: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
    write(path, 0o600, &(text + "\n"))?;
    give()?;
    Ok(format!(
        "copy {} to the other machines before you run this there: whoever has it can join",
        path.display()
    ))
}

/// Writes a file whole, or not at all.
fn write(path: &Path, mode: u32, text: &str) -> Result<(), Failure> {
    let failed = |error: io::Error| {
        Failure::new(error.raw_os_error().unwrap_or(5), format!("{}: {error}", path.display()))
    };
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    folder.map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    let beside = PathBuf::from(name);
    // What an attempt has left that was cut short.
    let _ = fs::remove_file(&beside);
    let written = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&beside);
    let written = written.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.and_then(|()| fs::rename(&beside, path)).map_err(|error| {
        let _ = fs::remove_file(&beside);
        failed(error)
    })
}

impl Plan {
    fn text(&self) -> String {
        let Self { storage, targets, memory_gib, blocks_gib, address, port, copies, .. } = self;
        let path = |path: &Path| format!("{:?}", path.display().to_string());
        let mut text =
            "# Written by dmg system init. operations.md says what else may stand here (/usr/share/doc/daos-server/).\n".to_owned();
        let mut line = |line: String, comment: &str| {
            let line = if comment.is_empty() { line } else { format!("{line:33} # {comment}") };
            text += line.trim_end();
            text += "\n";
        };
        line("name: daos_server".into(), "");
        line("provider: ofi+tcp;ofi_rxm".into(), "");
        line("telemetry_port: 9191".into(), "http://127.0.0.1:9191 shows how the engine is");
        if !self.replicas.is_empty() {
            let replicas: Vec<_> = self
                .replicas
                .iter()
                .map(|replica| format!("\"{}\"", SocketAddr::from((*replica, *port))))
                .collect();
            line("# The same on all machines: the engines that keep the metadata, and a secret".into(), "");
            line(format!("mgmt_svc_replicas: [{}]", replicas.join(", ")), "");
            line(format!("secret_file: {}", path(&self.secret)), "");
            line(format!("copies: {copies}"), "rd_fac of new pools: how many engines may fail at once");
        }
        line("engines:".into(), "");
        line(format!("- targets: {targets}"), "one core each");
        line(format!("  fabric_iface: {address}"), "");
        line(format!("  fabric_iface_port: {port}"), "the other targets have the next ones");
        line("  storage:".into(), "");
        line("  - class: ram".into(), "metadata and small values: on disk, and cached in this much memory");
        line(format!("    scm_mount: {}", path(storage)), "");
        line(format!("    scm_size: {memory_gib}"), "GiB");
        line("  - class: file".into(), "large values");
        line(format!("    bdev_list: [{}]", path(&storage.join("blocks"))), "");
        line(format!("    bdev_size: {blocks_gib}"), "GiB");
        text
    }
}
