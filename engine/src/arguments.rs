//! The command line of `daos_engine`.

use std::path::PathBuf;

use clap::Parser;

use crate::{
    config::{Config, ConfigError, Fabrics, OfflineWork, ScrubMode, log_filter},
    storage::superblock_in,
};

/// Size of a new development engine without `--size`.
const DEVELOPMENT_BYTES: u64 = 4 << 30;

/// Serve the DAOS targets of a storage node.
///
/// A development engine needs nothing but a folder. It formats it on first use, serves this machine only, and leaves a
/// file there by which `daos` and `dmg` find it.
#[derive(Debug, Parser)]
#[command(
    name = "daos_engine",
    version,
    group(clap::ArgGroup::new("kind").required(true).args(["dev", "config"])),
    after_help = "Try: daos_engine --dev --dir /var/tmp/daos\n     DAOS_DIR=/var/tmp/daos dmg pool create --size 1G mypool"
)]
pub struct Arguments {
    /// Run a development engine.
    #[arg(long, conflicts_with = "config")]
    pub dev: bool,
    /// Folder of a development engine.
    // It does not conflict with a server file: DAOS_DIR may be set for the programs that use the engine.
    #[arg(long, env = "DAOS_DIR", default_value = "/var/tmp/daos")]
    pub dir: PathBuf,
    /// Targets of a development engine, each with a core of its own [default: the machine's cores, at most 4].
    #[arg(long, conflicts_with = "config")]
    pub targets: Option<u32>,
    /// Space of a development engine over all targets, for example 20GiB. A formatted folder grows to a larger size, and keeps its
    /// own otherwise. A new folder needs none [default: 4GiB].
    #[arg(long, value_parser = daos_types::parse_size, conflicts_with = "config")]
    pub size: Option<u64>,
    /// Memory in which a development engine caches metadata and small values, over all targets, for example 256MiB. It may differ at
    /// each start [default: a quarter of the machine's memory, or of its cgroup's limit].
    #[arg(long, value_parser = daos_types::parse_size, value_name = "SIZE", conflicts_with = "config")]
    pub memory: Option<u64>,
    /// Fabrics of a development engine: local (shared memory), a network on loopback, or a pair such as local,socket.
    /// The networks are socket (plain TCP), libfabric, and tcp (sockets beside libfabric).
    /// Over TCP, any user of this machine can claim any user ID.
    #[arg(long, default_value = "local", conflicts_with = "config")]
    pub fabric: String,
    /// Whether a development engine compares what it stores with its checksums in the background: timed (once a week, at
    /// 8 MiB/s for each target) or off.
    #[arg(
        long,
        value_enum,
        ignore_case = true,
        default_value = "timed",
        hide_possible_values = true,
        conflicts_with = "config"
    )]
    pub scrub: ScrubMode,
    /// Server file of a production engine (YAML, see docs/operations.md).
    #[arg(long, short = 'o')]
    pub config: Option<PathBuf>,
    /// Which engine of a server file with several, counted from 0. `--check` checks all of them without it.
    #[arg(long, value_name = "N", requires = "config", conflicts_with = "dev")]
    pub engine: Option<usize>,
    /// Copy the pools of a stopped engine from its folder to the drives of the server file, and end.
    #[arg(long, requires = "config", conflicts_with_all = ["dev", "take_over", "check", "clear"])]
    pub move_to_drives: bool,
    /// Give an engine whose folder is lost its identity back from its drives, and end.
    #[arg(long, requires = "config", conflicts_with_all = ["dev", "take_over", "check", "clear", "move_to_drives"])]
    pub restore_folder: bool,
    /// Format blank drives for an engine that has lost all its drives and holds the system's only metadata, and end. The metadata stays.
    #[arg(long, requires = "config", conflicts_with_all = ["dev", "take_over", "check", "clear", "move_to_drives", "restore_folder"])]
    pub replace_drives: bool,
    /// Accept all attached drives as they are, although they were put back to an older state, and end. Later writes to them are lost.
    #[arg(long, requires = "config", conflicts_with_all = ["dev", "take_over", "check", "clear", "move_to_drives", "restore_folder", "replace_drives"])]
    pub accept_older: bool,
    /// Go on with this engine's copy of the system's metadata, because most of the others are lost for good. Then the program ends: start the
    /// engine as usual. What others had acknowledged last may be missing (docs/recovery.md, "When most replicas are lost").
    #[arg(long, requires = "config", conflicts_with = "dev")]
    pub take_over: bool,
    /// Say whether this machine can do what the server file asks for, and end. Nothing is changed.
    #[arg(long, requires = "config", conflicts_with_all = ["dev", "take_over"])]
    pub check: bool,
    /// Remove all data of the storage that the server file names, and end. No engine may run there.
    #[arg(long, requires = "config", conflicts_with_all = ["dev", "take_over", "check"])]
    pub clear: bool,
    /// With `--clear`: all engines of the server file, or none of them if one runs.
    #[arg(long, conflicts_with = "engine")]
    pub all_engines: bool,
    /// What to log, such as `INFO`, `ERR,rdb=DEBUG` or `daos_dsm=debug,warn`, in any letter case [default: the server file's log_mask, or info].
    #[arg(long, env = "DAOS_LOG", value_name = "FILTER")]
    pub log: Option<String>,
}

impl Arguments {
    /// The engine that `--engine` names, or all of the server file.
    pub fn into_configs(self) -> Result<Vec<Config>, ConfigError> {
        let (Some(path), None) = (&self.config, self.engine) else { return Ok(vec![self.into_config()?]) };
        self.log.map(|log| log_filter(&log, "--log or DAOS_LOG")).transpose()?;
        Config::of_all_engines(path)
    }

    /// The configuration that these arguments ask for.
    pub fn into_config(self) -> Result<Config, ConfigError> {
        let mut config = match self.config {
            Some(path) => Config::of_engine(&path, self.engine)?,
            None => {
                let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get().min(4) as u32);
                let fabrics = Fabrics::parse(&self.fabric)?;
                let formatted = superblock_in(&self.dir).ok();
                let targets = self.targets.or(formatted.as_ref().map(|found| found.targets)).unwrap_or(cores);
                let size = self.size.or(formatted.map(|found| found.capacity())).unwrap_or(DEVELOPMENT_BYTES);
                let mut config = Config::development(self.dir, targets, size, fabrics)?;
                if let Some(bytes) = self.memory {
                    config = config.with_memory_budget(bytes)?;
                }
                Config { scrub: config.scrub.filter(|_| self.scrub == ScrubMode::Timed), ..config }
            }
        };
        config.takes_over = self.take_over;
        config.offline_work = [
            (self.move_to_drives, OfflineWork::MoveToDrives),
            (self.restore_folder, OfflineWork::RestoreFolder),
            (self.replace_drives, OfflineWork::ReplaceDrives),
            (self.accept_older, OfflineWork::AcceptOlder),
        ]
        .into_iter()
        .find_map(|(is_asked, work)| is_asked.then_some(work));
        if let Some(log) = self.log {
            config.log_mask = log_filter(&log, "--log or DAOS_LOG")?;
        }
        Ok(config)
    }
}
