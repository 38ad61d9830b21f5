//! The command line of `daos`. Names and words are DAOS's where the meaning is the same.

use std::{path::PathBuf, str::FromStr};

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use daos_program::system::SystemArguments;

use daos::{History, Label, class::class_by_name};
use daos_types::{ObjectClass, ObjectId, Threshold, parse_size};

use super::{
    past::{ContainerPast, FilePast},
    scan::{Du, Find},
};
use crate::access::AclCommand;

/// Work with DAOS pools, containers, objects and files.
#[derive(Debug, Parser)]
#[command(
    name = "daos",
    version,
    after_help = "A program finds the engine by --dir or DAOS_DIR (a development engine's folder) or --agent-file.\n\
                  Try: daos container create mypool mycont --type POSIX\n     \
                  daos filesystem copy /usr/share/doc daos://mypool/mycont/doc"
)]
pub struct Daos {
    #[command(flatten)]
    pub system: SystemArguments,
    /// Open the container as an administrator, whatever its access list says: to read it, and to take snapshots for a backup.
    ///
    /// It changes no data, and destroys only the snapshots that were taken so. Each such open is in the audit log.
    #[arg(long, global = true)]
    pub as_admin: bool,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Pools: what there is and what is in it.
    #[command(subcommand)]
    Pool(PoolCommand),
    /// Containers: private object address spaces, with epochs and snapshots.
    #[command(subcommand, visible_alias = "cont")]
    Container(ContainerCommand),
    /// Files of a POSIX container.
    #[command(subcommand, visible_alias = "fs")]
    Filesystem(FilesystemCommand),
    /// Key-value objects.
    #[command(subcommand)]
    Kv(KvCommand),
    /// Byte-array objects.
    #[command(subcommand)]
    Array(ArrayCommand),
    /// Objects of any type.
    #[command(subcommand, visible_alias = "obj")]
    Object(ObjectCommand),
    /// Give the users of a node without an engine their keys, until it is ended.
    ///
    /// The packages start it by daos-agent.socket. It listens at /run/daos-agent/agent.sock, or where DAOS_AGENT_SOCKET says.
    /// The system is that of /etc/daos/daos.json, or of --agent-file.
    Agent(super::agent::Agent),
    /// Print a completion script for a shell.
    Completion {
        /// The shell.
        shell: Shell,
    },
}

#[derive(Debug, Subcommand)]
pub enum PoolCommand {
    /// The pools that you may use.
    #[command(visible_alias = "ls")]
    List,
    /// State, space and targets of a pool.
    Query {
        /// Label or UUID of the pool.
        pool: String,
    },
    /// Your use and your limits in a pool, and those of your groups and containers that have a hard quota.
    Quota {
        /// Label or UUID of the pool.
        pool: String,
    },
    /// Containers of a pool.
    #[command(visible_alias = "list-cont")]
    ListContainers {
        /// Label or UUID of the pool.
        pool: String,
    },
    /// Set an attribute of a pool: a name and a value of your choice.
    SetAttr {
        /// Label or UUID of the pool.
        pool: String,
        /// Its name.
        name: String,
        /// Its value.
        value: String,
    },
    /// Print the value of an attribute of a pool.
    GetAttr {
        /// Label or UUID of the pool.
        pool: String,
        /// Its name.
        name: String,
    },
    /// Attributes of a pool.
    #[command(visible_alias = "list-attrs")]
    ListAttr {
        /// Label or UUID of the pool.
        pool: String,
    },
    /// Remove an attribute of a pool.
    DelAttr {
        /// Label or UUID of the pool.
        pool: String,
        /// Its name.
        name: String,
    },
}

/// A container within its pool.
#[derive(Debug, Args)]
pub struct ContainerPath {
    /// Label or UUID of the pool.
    pub pool: String,
    /// Label or UUID of the container.
    #[arg(value_name = "CONT")]
    pub container: String,
}

/// What a container is laid out for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "UPPER")]
pub enum Layout {
    /// A POSIX namespace: files and folders.
    Posix,
    /// Objects, as the application likes.
    Unknown,
}

/// A property that a container is given.
#[derive(Clone, Debug)]
pub enum Property {
    /// How much of the past is kept.
    History(History),
    /// Its name.
    Label(Label),
    /// How many engines may fail at once without a loss.
    RdFac(u8),
    /// Bytes that it may hold; 0: no limit.
    Quota(u64),
    /// Whether S3 gateways serve it.
    S3(bool),
}

impl FromStr for Property {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, value) =
            text.split_once(':').ok_or_else(|| format!("{text:?}: write NAME:VALUE, such as history:1h"))?;
        match name {
            "history" => daos_program::durations::history(value).map(Self::History),
            "label" => value.parse().map(Self::Label).map_err(|error| format!("{error}")),
            "quota" if value == "none" => Ok(Self::Quota(0)),
            "quota" => match daos_types::parse_size(value) {
                Ok(bytes @ 1..) => Ok(Self::Quota(bytes)),
                _ => Err(format!("quota:{value}: write a size such as 10GiB, or none")),
            },
            "s3" if matches!(value, "on" | "off") => Ok(Self::S3(value == "on")),
            "s3" => Err(format!("s3:{value}: write on or off")),
            "rd_fac" => value.parse().map(Self::RdFac).map_err(|_| format!("rd_fac:{value}: 0 to 5")),
            _ => Err(format!(
                "there is no property {name:?} that can be given: history, label, quota, rd_fac and s3 are"
            )),
        }
    }
}

/// Object classes of a new container.
#[derive(Debug, Args)]
pub struct Classes {
    /// Class of new objects, files and folders: S1 lies on one target, SX on all. RP_2G1 and RP_2GX do the same, and insist on one copy.
    ///
    /// With DYN_SX an array, file or key-value store begins on one target, and spreads as it grows. With AFF_S1 it lies on the node of its maker.
    #[arg(long, value_name = "CLASS", value_parser = class_by_name)]
    pub oclass: Option<ObjectClass>,
    /// Class of folders, with --type POSIX [default: --oclass, or S1].
    #[arg(long, value_name = "CLASS", value_parser = class_by_name)]
    pub dir_oclass: Option<ObjectClass>,
    /// Class of files, with --type POSIX [default: --oclass, or the widest code that the pool can repair, or SX; in a timed container as DYN_…].
    ///
    /// With EC_2P1GX large files take 1.5 times their size on three engines, with EC_4P1GX 1.25 times on five. The number behind P says how many may fail.
    #[arg(long, value_name = "CLASS", value_parser = class_by_name)]
    pub file_oclass: Option<ObjectClass>,
    /// Files of a class EC_… are copied below this size, and encoded from it on: a power of two [default: 1MiB].
    #[arg(long, value_name = "SIZE")]
    pub ec_threshold: Option<Threshold>,
}

#[derive(Debug, Subcommand)]
pub enum ContainerCommand {
    /// Make a container.
    Create {
        /// Label or UUID of the pool.
        pool: String,
        /// Label of the new container.
        label: String,
        /// What it is laid out for.
        #[arg(long = "type", value_enum, default_value = "UNKNOWN", ignore_case = true)]
        layout: Layout,
        /// Properties, as NAME:VALUE with commas between them.
        ///
        /// history: how much of the past is kept besides snapshots (none, all, or a time such as 30m, 1h, 7d).
        ///
        /// quota: how much data it may hold, with its snapshots (a size such as 10GiB, or none).
        ///
        /// s3: on has daos_s3 serve it as a bucket.
        ///
        /// rd_fac: how many engines must be able to fail at once without a loss (0 to 5). A container gets at least what its pool has.
        /// For more, the pool gets further vpools with more replicas; their room comes from the engines' free space.
        #[arg(long, value_name = "NAME:VALUE,...", value_delimiter = ',')]
        properties: Vec<Property>,
        /// Let users choose epochs: they hold one, write in it, flush it and commit it. All of it counts, or nothing.
        #[arg(long)]
        transactional: bool,
        #[command(flatten)]
        classes: Classes,
    },
    /// Containers of a pool.
    List {
        /// Label or UUID of the pool.
        pool: String,
    },
    /// State, epochs and space of a container.
    Query {
        #[command(flatten)]
        container: ContainerPath,
    },
    /// Print a container's properties.
    GetProp {
        #[command(flatten)]
        container: ContainerPath,
    },
    /// Change a container's properties.
    SetProp {
        #[command(flatten)]
        container: ContainerPath,
        /// NAME:VALUE with commas between them: history (none, all, or a time such as 30m, 1h, 7d), label, quota (a size, or none), s3 (on or off).
        #[arg(long, value_name = "NAME:VALUE,...", value_delimiter = ',', required = true)]
        properties: Vec<Property>,
    },
    #[command(flatten)]
    Acl(AclCommand<ContainerPath>),
    /// Give a container to another user or group.
    ///
    /// This needs permission o in the container's access list; the first owner has it. The list itself stays, so the former owner
    /// keeps only what other entries grant. In a POSIX container the root folder changes its owner too, if you may write there.
    /// Other files keep theirs. To accept a container that another user has given you, name yourself.
    ///
    /// If nobody has permission o any more, an administrator can use dmg container set-owner.
    #[command(after_help = "Example: daos container set-owner --user bob --group physics tank home")]
    SetOwner {
        #[command(flatten)]
        container: ContainerPath,
        #[command(flatten)]
        new: crate::owner::NewOwner,
    },
    /// Set an attribute of a container: a name and a value of your choice.
    SetAttr {
        #[command(flatten)]
        container: ContainerPath,
        /// Its name.
        name: String,
        /// Its value.
        value: String,
    },
    /// Print the value of an attribute of a container.
    GetAttr {
        #[command(flatten)]
        container: ContainerPath,
        /// Its name.
        name: String,
    },
    /// Attributes of a container.
    #[command(visible_alias = "list-attrs")]
    ListAttr {
        #[command(flatten)]
        container: ContainerPath,
    },
    /// Remove an attribute of a container.
    DelAttr {
        #[command(flatten)]
        container: ContainerPath,
        /// Its name.
        name: String,
    },
    /// Remove a container with everything in it.
    Destroy {
        #[command(flatten)]
        container: ContainerPath,
        /// Also when somebody has it open: their handles are evicted.
        #[arg(long, short)]
        force: bool,
    },
    /// Keep the present state readable until the snapshot is destroyed.
    CreateSnap {
        #[command(flatten)]
        container: ContainerPath,
        /// Its name: letters, digits, '_', '-', '.' and ':'.
        #[arg(long, visible_alias = "name", value_name = "NAME")]
        snap: Option<String>,
        /// This committed epoch instead of the newest.
        #[arg(long, visible_alias = "epc")]
        epoch: Option<u64>,
    },
    /// Take snapshots by themselves at round times, and keep the last ones. Without flags: how it is now.
    Snapshots {
        #[command(flatten)]
        container: ContainerPath,
        /// From one snapshot to the next, such as 10m, 1h or 1d.
        #[arg(long, value_name = "TIME", conflicts_with = "off", value_parser = daos_program::durations::history)]
        every: Option<History>,
        /// So many stay. By default as many as now, or 24 in a new schedule.
        #[arg(long, value_name = "COUNT", requires = "every")]
        keep: Option<u32>,
        /// No more are taken. Those that are there stay.
        #[arg(long)]
        off: bool,
    },
    /// Snapshots of a container.
    ListSnaps {
        #[command(flatten)]
        container: ContainerPath,
    },
    /// Remove a snapshot.
    DestroySnap {
        #[command(flatten)]
        container: ContainerPath,
        /// The snapshot's name.
        #[arg(long, visible_alias = "name", value_name = "NAME", required_unless_present = "epoch")]
        snap: Option<String>,
        /// The snapshot's epoch.
        #[arg(long, visible_alias = "epc", conflicts_with = "snap")]
        epoch: Option<u64>,
    },
    #[command(flatten)]
    Past(ContainerPast),
}

#[derive(Debug, Subcommand)]
pub enum FilesystemCommand {
    /// Copy a file or tree between this machine and a container, or between containers.
    ///
    /// What a folder holds goes into the folder that the second place names, which is made if it is missing.
    #[command(visible_alias = "cp")]
    Copy {
        /// A local path, or daos://POOL/CONT/PATH.
        #[arg(required_unless_present = "src")]
        from: Option<String>,
        /// Where to: a local path, or daos://POOL/CONT/PATH.
        #[arg(required_unless_present = "dst")]
        to: Option<String>,
        /// The same as FROM.
        #[arg(long, requires = "dst", conflicts_with = "from")]
        src: Option<String>,
        /// The same as TO.
        #[arg(long, requires = "src", conflicts_with = "to")]
        dst: Option<String>,
        /// How many files are under way at a time.
        #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
        depth: u32,
        /// No progress bar.
        #[arg(long, short)]
        quiet: bool,
        /// Keep set-ID bits and the attributes security.* and trusted.*, although other users can write to the source container.
        ///
        /// Such a user can forge all of these, and any owner. A copy with another owner loses its set-ID bits in any case.
        #[arg(long)]
        trust_source: bool,
    },
    /// Names in a folder of a container.
    #[command(visible_alias = "ls")]
    List {
        /// daos://POOL/CONT/PATH
        path: String,
        /// With type, mode, owner, size and time.
        #[arg(long, short)]
        long: bool,
    },
    /// Attributes of a file or folder of a container.
    Stat {
        /// daos://POOL/CONT/PATH
        path: String,
    },
    Du(Box<Du>),
    Find(Box<Find>),
    /// Make a folder in a container.
    Mkdir {
        /// daos://POOL/CONT/PATH
        path: String,
        /// Also the folders above it; a folder that is there is no error.
        #[arg(long, short)]
        parents: bool,
    },
    /// Remove files, links or folders of containers.
    #[command(visible_alias = "rm")]
    Remove {
        /// daos://POOL/CONT/PATH
        #[arg(required = true, value_name = "PATH")]
        paths: Vec<String>,
        /// A folder with everything in it.
        #[arg(long, short)]
        recursive: bool,
        /// It is no error if nothing is there.
        #[arg(long, short)]
        force: bool,
    },
    /// Move or rename a file or folder within a container, over a file that is there, or into a folder.
    #[command(visible_alias = "mv")]
    Move {
        /// daos://POOL/CONT/PATH
        from: String,
        /// daos://POOL/CONT/PATH of the same container.
        to: String,
    },
    /// Print a file of a container.
    Cat {
        /// daos://POOL/CONT/PATH
        path: String,
    },
    /// Write a file of a container: replace what it holds, or make it.
    Put {
        /// daos://POOL/CONT/PATH
        path: String,
        /// File with the bytes; standard input if left out.
        #[arg(long, short)]
        input: Option<PathBuf>,
        /// Add to the end of what the file holds.
        #[arg(long, short)]
        append: bool,
    },
    /// Class, chunk size and threshold of a file, or those that a folder gives to new files.
    GetAttr {
        /// daos://POOL/CONT/PATH, or a path on a mount
        path: String,
    },
    /// Choose class, chunk size and threshold of files that will be made in a folder. Where nothing is, a file is made with them.
    SetAttr {
        /// daos://POOL/CONT/PATH, or a path on a mount
        path: String,
        /// Object class, such as S1 (one target), SX (all of them), DYN_SX (more as it grows), AFF_S1 (the maker's node) or EC_4P1GX (with parity).
        #[arg(long, value_name = "CLASS", required_unless_present_any = ["chunk_size", "ec_threshold", "dynamic"])]
        oclass: Option<String>,
        /// What programs should read and write at once: a power of two from 4KiB on.
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        chunk_size: Option<u64>,
        /// Files of a class EC_… are copied below this size, and encoded from it on: a power of two.
        #[arg(long, value_name = "SIZE")]
        ec_threshold: Option<Threshold>,
        /// Give new files of the whole file system the DYN_ form of its class. The path is its root. Running mounts follow when they are mounted again.
        #[arg(long, conflicts_with_all = ["oclass", "chunk_size", "ec_threshold"])]
        dynamic: bool,
    },
    /// What a mount of dfuse knows and holds open.
    Query {
        /// The folder where it is mounted.
        path: PathBuf,
    },
    #[command(flatten)]
    Usage(super::mount_usage::MountUsage),
    /// The locks of a file, each with its client, node and process.
    Locks {
        /// daos://POOL/CONT/PATH, or a path on a mount
        path: String,
    },
    /// What has changed in a tree between two moments: added (+), removed (-), changed (~).
    Diff {
        /// daos://POOL/CONT/PATH
        path: String,
        /// The first moment: name of a snapshot, epoch, or a time such as '10 minutes ago'.
        from: String,
        /// The second one; now if it is left out.
        to: Option<String>,
    },
    #[command(flatten)]
    Past(FilePast),
    #[command(flatten)]
    Accounting(super::accounting::Accounting),
    /// Read all files of a tree, and list the files and folders that cannot be read.
    ///
    /// Each has a cause. lost: its storage was given up, or has failed. damaged: its bytes fail their checksum. unavailable: an engine
    /// does not answer, and the data may be intact. Nothing is changed. The exit code is 0 only if everything was read.
    #[command(after_help = "Examples:\n  daos filesystem verify tank/home\n  \
                            daos -j filesystem verify tank/home /results | jq -r '.response.unreadable[].path'")]
    Verify(Verify),
}

/// A tree to verify.
#[derive(Debug, Args)]
pub struct Verify {
    /// POOL/CONT, or daos://POOL/CONT/PATH.
    #[arg(value_name = "POOL/CONT")]
    pub place: String,
    /// A folder or file in the container [default: all of it].
    pub path: Option<String>,
    /// How long a target may be silent. After that, all its files are listed as unavailable without a wait.
    #[arg(long, default_value_t = 15, value_name = "SECONDS", value_parser = daos_program::durations::seconds_within(1..=3600))]
    pub timeout: u64,
    /// How many reads are under way at a time.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub depth: u32,
    /// No progress bar.
    #[arg(long, short)]
    pub quiet: bool,
}

#[derive(Debug, Subcommand)]
pub enum KvCommand {
    /// Store a value under a key.
    Put {
        #[command(flatten)]
        object: ObjectPath,
        /// The key.
        key: String,
        /// The value; `-` reads standard input.
        value: String,
        /// Write in this epoch, held and committed by this command, instead of the next free one.
        #[arg(long)]
        epoch: Option<u64>,
    },
    /// Print the value of a key.
    Get {
        #[command(flatten)]
        object: ObjectPath,
        /// The key.
        key: String,
        /// As of this epoch, instead of the newest state.
        #[arg(long)]
        epoch: Option<u64>,
    },
    /// Keys of an object.
    List {
        #[command(flatten)]
        object: ObjectPath,
        /// As of this epoch, instead of the newest state.
        #[arg(long)]
        epoch: Option<u64>,
    },
    /// Remove a key; its history stays readable at older epochs.
    Del {
        #[command(flatten)]
        object: ObjectPath,
        /// The key.
        key: String,
        /// Remove in this epoch, held and committed by this command, instead of the next free one.
        #[arg(long)]
        epoch: Option<u64>,
    },
}

/// An object within its container.
#[derive(Debug, Args)]
pub struct ObjectPath {
    #[command(flatten)]
    pub container: ContainerPath,
    /// Object: HIGH.MIDDLE.LOW as printed by `daos object list`, HI.LO of a program in C, or a number N for the N-th object of class SX.
    #[arg(value_name = "OID")]
    pub object: String,
}

#[derive(Debug, Subcommand)]
pub enum ArrayCommand {
    /// Write bytes at an offset.
    Write {
        #[command(flatten)]
        object: ObjectPath,
        /// First byte, with an optional unit.
        #[arg(long, default_value = "0", value_parser = parse_size)]
        offset: u64,
        /// File with the bytes; standard input if left out.
        #[arg(long, short)]
        input: Option<PathBuf>,
        /// Write in this epoch, held and committed by this command, instead of the next free one.
        #[arg(long)]
        epoch: Option<u64>,
    },
    /// Read bytes from an offset.
    Read {
        #[command(flatten)]
        object: ObjectPath,
        /// First byte, with an optional unit.
        #[arg(long, default_value = "0", value_parser = parse_size)]
        offset: u64,
        /// How many bytes, with an optional unit; up to the end if left out.
        #[arg(long, value_parser = parse_size)]
        length: Option<u64>,
        /// File for the bytes; standard output if left out.
        #[arg(long, short)]
        output: Option<PathBuf>,
        /// As of this epoch, instead of the newest state.
        #[arg(long)]
        epoch: Option<u64>,
    },
}

/// What a new object holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum NewObject {
    /// Keys and values.
    Kv,
    /// Bytes.
    Array,
}

#[derive(Debug, Subcommand)]
pub enum ObjectCommand {
    /// Print the ID of a new object. The object is there once something is written to it.
    New {
        #[command(flatten)]
        container: ContainerPath,
        /// What it holds.
        #[arg(long = "type", value_enum, ignore_case = true)]
        object_type: NewObject,
        /// Its class, such as S1 (one target), SX (all), DYN_SX (more as it grows) or AFF_S1 (this node) [default: the container's].
        #[arg(long, value_name = "CLASS")]
        oclass: Option<String>,
        /// With a class AFF_…: on this engine instead of this node.
        #[arg(long)]
        rank: Option<u32>,
    },
    /// Objects of a container, in the order of their IDs.
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        container: ContainerPath,
        /// As of this epoch, instead of the newest state.
        #[arg(long)]
        epoch: Option<u64>,
        /// Only those behind this ID. With it a listing goes on where another one has ended.
        #[arg(long, value_name = "OID", value_parser = daos::parse_object_id)]
        after: Option<ObjectId>,
        /// At most so many.
        #[arg(long, value_name = "COUNT")]
        limit: Option<usize>,
    },
    /// Where the parts of an object lie.
    Query {
        #[command(flatten)]
        object: ObjectPath,
    },
}
