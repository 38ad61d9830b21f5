//! The command lines of `dmg storage` and `dmg network`.

use clap::{Args, Subcommand};
use uuid::Uuid;

use crate::dmg::{hosts::HostList, ranks::RankList};

#[derive(Debug, Subcommand)]
pub enum StorageCommand {
    /// Drives, persistent memory and NUMA nodes of this machine. No engine has to run.
    ///
    /// It reads both ends of each device to tell what it holds, which needs root. It writes nothing.
    Scan,
    /// Prepare empty storage for use: that of all engines in this machine's server file.
    ///
    /// The engines have to run. One that is formatted already stays as it is. A drive with a file system or other foreign data is refused.
    #[command(after_help = "Examples:\n  dmg storage format\n  dmg storage format --hosts 'node[01-20]'")]
    Format {
        /// Also when it holds data: everything is lost. A running engine that awaits its format overwrites foreign data on its drives.
        ///
        /// To format again, stop the engines first. Then this empties their storage; start them, and format it.
        /// Stopped engines are found by /etc/daos/server.yml, if no folder is named. Empty any other with `daos_engine --config FILE --clear`.
        #[arg(long)]
        force: bool,
        /// On these machines instead of this one, such as 'node[01-20,25],login1'.
        ///
        /// It runs `dmg storage format` on each by ssh, 32 at once, so the login must need no password. Each machine uses its own server file.
        /// The command is safe to repeat. The exit code is 1 if a machine is not formatted afterwards.
        #[arg(long, value_name = "HOST,...", conflicts_with = "force")]
        hosts: Option<HostList>,
    },
    /// What the storage holds.
    #[command(subcommand)]
    Query(StorageQuery),
    /// Give a running engine more drives.
    ///
    /// List them in the engine's server file first. The engine reads that file again, and formats the listed drives that are not yet its own.
    /// The command is safe to repeat.
    #[command(after_help = "Example: dmg storage add --rank 2")]
    Add(NewDrives),
    /// Take in a new drive for one that is missing or faulty.
    ///
    /// List the new drive in the engine's server file first, in place of the old one. The engine formats it, and forgets the old drive for
    /// good. Data that has no replica on another engine is lost with it. With --force it also goes on without a new drive,
    /// and may format the old one again.
    #[command(after_help = "Example: dmg storage replace --old-uuid 6f1c0e1a-55b7-4c39-9d0e-2a8f3b7c41d5")]
    Replace {
        /// UUID of the old drive, as dmg storage query list-devices shows it. It also identifies the engine.
        #[arg(long, value_name = "UUID")]
        old_uuid: Uuid,
        #[command(flatten)]
        new: NewDrives,
    },
    /// Use the new room of drives that were enlarged, while the engine serves.
    ///
    /// Enlarge the device first, for example with lvextend. For the classes file and dcpm, raise bdev_size or scm_size in the engine's server
    /// file. An engine sees the new size of an nvme drive after a restart. Afterwards dmg pool resize gives the room to a pool.
    /// A drive never shrinks. The command is safe to repeat.
    #[command(after_help = "Example: dmg storage grow --rank 2")]
    Grow {
        /// Only this drive, as dmg storage query list-devices shows it. It also identifies the engine.
        #[arg(long)]
        uuid: Option<Uuid>,
        /// Rank of the engine, as dmg system query lists it. A system of one engine needs none.
        #[arg(long, short)]
        rank: Option<u32>,
    },
    /// Empty a sound drive and take it out, while the engine serves.
    ///
    /// Its data moves to the other drives of its engine. These need its roles, and room for the engine's pools. The command shows the progress.
    /// The engine goes on without it, also after a restart; repeat it to watch again. Take the drive out of the server file only when it is
    /// done. The drive loses its label, but its data is not wiped. For a missing or faulty drive, see dmg storage replace.
    #[command(after_help = "Example: dmg storage remove --uuid 6f1c0e1a-55b7-4c39-9d0e-2a8f3b7c41d5")]
    Remove {
        /// UUID of the drive, as dmg storage query list-devices shows it. It also identifies the engine.
        #[arg(long)]
        uuid: Uuid,
        /// Rank of its engine. Then no other engine is asked.
        #[arg(long, short)]
        rank: Option<u32>,
        /// Return when the engine has begun. dmg storage query list-devices shows what is left.
        #[arg(long)]
        no_wait: bool,
        /// Keep a drive that is being emptied. What has moved stays where it is.
        #[arg(long, conflicts_with = "no_wait")]
        cancel: bool,
    },
}

/// Which engine takes drives in, and how.
#[derive(Debug, Args)]
pub struct NewDrives {
    /// Rank of the engine, as dmg system query lists it. A system of one engine needs none.
    #[arg(long, short)]
    pub rank: Option<u32>,
    /// Also overwrite a file system or other foreign data on the new drives. That data is lost.
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Subcommand)]
pub enum StorageQuery {
    /// Space of each target and each drive, and each target's memory: budget, resident bytes, hit rate and misses.
    Usage,
    /// Drives of all engines: state, space, errors and latency.
    ///
    /// Read, Write and Flush are mean latencies. They and the errors count from the engine's start. A drive is normal, missing, faulty, or
    /// new: listed in the server file, and not taken in yet. An engine without drives shows its folder, with the space of that file system.
    ListDevices {
        /// Only the engine of this rank.
        #[arg(long, short)]
        rank: Option<u32>,
    },
}

#[derive(Debug, Subcommand)]
pub enum NetworkCommand {
    /// Interfaces and RDMA cards of this machine, and the providers that open on each. No engine has to run.
    ///
    /// The server file takes an address as fabric_iface, and a provider as provider. All engines of a system need the same provider.
    Scan,
    /// Move messages and bulk data between each engine and three others, and compare the bytes.
    ///
    /// It shows the median round trip of 64 bytes, and the rates of remote reads and writes of 1 MiB, one at a time. A single engine is tested
    /// between two of its targets. The engines serve meanwhile. The exit code is 1 if a link fails, or an engine is away.
    /// So it is if a link has less than a quarter of the rate of the faster ones.
    #[command(after_help = "Examples:\n  dmg network test\n  dmg network test --ranks 0,7")]
    Test {
        /// Only between these engines, such as 0-3,7.
        #[arg(long, short, value_name = "RANK,...")]
        ranks: Vec<RankList>,
        /// Between each pair of engines. That takes about a second for each engine, and for each 64 of them.
        #[arg(long)]
        all_pairs: bool,
    },
}
