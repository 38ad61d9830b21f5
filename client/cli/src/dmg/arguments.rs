//! The command line of `dmg`. Names and words are DAOS's where the meaning is the same.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use daos_program::system::SystemArguments;

use daos::{PoolProperty, PoolSize, SystemProperty};
use daos_types::parse_size;

use super::{
    init::Init,
    pool_properties::{self, Setting},
    ranks::{self, RankList},
    support::CollectLog,
};
use crate::{access::AclCommand, owner::NewOwner, quotas::SetQuota};

mod hardware;

pub use hardware::{NetworkCommand, NewDrives, StorageCommand, StorageQuery};

/// Administer a DAOS system.
#[derive(Debug, Parser)]
#[command(
    name = "dmg",
    version,
    after_help = "A program finds the engine by --dir or DAOS_DIR (a development engine's folder) or --agent-file.\n\
                  Try: dmg pool create mypool"
)]
pub struct Dmg {
    #[command(flatten)]
    pub system: SystemArguments,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Storage of the engines.
    #[command(subcommand)]
    Storage(StorageCommand),
    /// The network between the engines.
    #[command(subcommand)]
    Network(NetworkCommand),
    /// The system as a whole.
    #[command(subcommand)]
    System(SystemCommand),
    /// Pools.
    #[command(subcommand)]
    Pool(PoolCommand),
    /// Containers, regardless of their access lists.
    #[command(subcommand, visible_alias = "cont")]
    Container(ContainerCommand),
    /// Programs, mounts and gateways that are connected: list them, and stop some.
    #[command(subcommand)]
    Client(super::clients::ClientCommand),
    /// Users who come over the network.
    #[command(subcommand)]
    User(UserCommand),
    /// Nodes without an engine, whose agents give their users keys.
    #[command(subcommand)]
    Node(super::nodes::NodeCommand),
    /// Metrics of the engines.
    #[command(subcommand)]
    Telemetry(TelemetryCommand),
    /// Help with faults.
    #[command(subcommand)]
    Support(SupportCommand),
    /// Print a completion script for a shell.
    Completion {
        /// The shell.
        shell: Shell,
    },
}

#[derive(Debug, Subcommand)]
pub enum SystemCommand {
    /// Write the server file of this machine's engines, with what suits the machine.
    ///
    /// With drives it proposes one engine for each NUMA node, with that node's drives, persistent memory and network card. It writes to no drive.
    /// It asks, if somebody is there to answer; an empty line takes what is proposed. DAOS calls this dmg config generate.
    #[command(
        after_help = "Examples:\n  dmg system init\n  dmg system init --drives /dev/sdb,/dev/sdc\n  dmg system init --drives none"
    )]
    Init(Init),
    /// Say whether anything needs an operator: this machine, all engines, drives, clocks, pools and mirrors.
    ///
    /// It ends within 15 s, and fails if a line begins with "wrong". What begins with "careful" ends by itself, or may be intended.
    Check {
        /// Server file of this machine's engine, if it has one.
        #[arg(long, default_value = "/etc/daos/server.yml", value_name = "FILE")]
        config: PathBuf,
    },
    /// Engines and their state.
    Query,
    Top(super::top::Top),
    /// Stop the engines cleanly: all of this machine, or those of --ranks.
    ///
    /// Mounts with write-back store their changes first; it refuses if one does not.
    /// With --ranks it refuses if data would become unavailable, and returns when other engines serve that data.
    #[command(after_help = "Example: dmg system stop --ranks 2")]
    Stop(Stop),
    /// Show the properties of the system.
    GetProp,
    /// Change a property of the system.
    ///
    /// repair_delay: how long an engine may be away before its replicas and cells are repaired on other engines. Raise it before planned work
    /// on a machine. Data has less redundancy for that long. It holds at once, also for engines that are away already.
    ///
    /// engine_timeout: how long an engine may be silent before it counts as dead. Raise it if engines on busy hosts lose their leases.
    /// After a crash, calls wait a little longer than this. A rise holds at once, and a fall when the old time has passed.
    ///
    /// resync_rate: the bytes a second that all resyncs together copy from or to each drive, whatever applications do. By default they
    /// run at full speed, and slow down beside busy applications. It holds at once.
    #[command(
        after_help = "Examples:\n  dmg system set-prop repair_delay:2h\n  dmg system set-prop repair_delay:default\n  dmg system set-prop engine_timeout:10s\n  dmg system set-prop resync_rate:200MiB"
    )]
    SetProp {
        /// repair_delay (10s to 30d), engine_timeout (2s to 30s) or resync_rate (1MiB to 100GiB), and a value or default.
        #[arg(value_name = "NAME:VALUE", value_parser = super::properties::parse)]
        property: SystemProperty,
    },
    /// Confirm that the engines' clocks are right, after dmg system check has named a jump.
    ///
    /// From now on --at and history go by these clocks, and the warning ends. It sets no clock, and changes no data.
    /// It refuses if the clock of this machine disagrees.
    SetTime,
    /// Choose the engines that keep the metadata: add, remove or move its replicas while the system serves.
    ///
    /// Three serve on without one of them, and five without two. All named engines have to run. It returns when only they vote, goes on
    /// after Ctrl-C, and may be repeated. Server files stay valid, and running clients follow.
    #[command(after_help = "Example: dmg system set-replicas 3,4,5")]
    SetReplicas {
        /// 1, 3 or 5 ranks, such as 0-2 or 0,3,7.
        #[arg(required = true, value_name = "RANK,...")]
        ranks: Vec<RankList>,
    },
    /// Which engine leads the services.
    LeaderQuery,
    /// Take engines out of service, until clear-exclude lets them in again.
    ///
    /// The others go on without them. What they hold waits for them.
    Exclude(Ranks),
    /// Let engines in again that were excluded.
    ClearExclude(Ranks),
    /// Give up an engine whose storage is lost, so that an empty one can take its rank.
    ///
    /// It refuses if a pool has data that no other engine has. The storage is never taken again. Then start an empty engine in its place, and format it.
    Replace {
        /// Give that data up for good. daos filesystem verify lists the lost files afterwards.
        #[arg(long)]
        force: bool,
        /// Rank of the engine, as dmg system query lists it.
        rank: u32,
    },
    /// Have the others take over all that engines have, so that these can be switched off.
    ///
    /// Programs go on meanwhile. Pools keep their size: the disks of the others need room for what comes.
    Drain(Draining),
    /// Take an engine out of the system for good.
    ///
    /// Drain it first, or give it up with replace if its storage is lost. If it has a metadata replica, move that with set-replicas.
    /// It may be switched off; for one that runs, the command takes as long as engine_timeout. Its rank is never used again.
    /// To have it join as a new engine, list running engines in its mgmt_svc_replicas, and clear its storage.
    #[command(after_help = "Example:\n  dmg system drain 3\n  dmg system remove 3")]
    Remove {
        /// Rank of the engine, as dmg system query lists it.
        rank: u32,
    },
    /// Take drained engines back into their pools. Start them first.
    ///
    /// Their cells of encoded files follow in the background: dmg pool rebuild status says how many are left.
    Reintegrate(Moving),
    /// What has happened to the engines, and what to do about it.
    Events,
}

/// Engines that are to stop.
#[derive(Debug, Args)]
pub struct Stop {
    /// Only the engines of these ranks, on any machine, such as 0-3,7.
    #[arg(long, short, value_name = "RANK,...")]
    pub ranks: Vec<RankList>,
    /// Also if data becomes unavailable, or a mount has not stored its changes. Returns without waiting.
    #[arg(long)]
    pub force: bool,
}

/// Engines that are to have nothing.
#[derive(Debug, Args)]
pub struct Draining {
    #[command(flatten)]
    pub moving: Moving,
    /// Skip the estimate of the room that the others need. The system still refuses if a replica would find none.
    #[arg(long)]
    pub force: bool,
}

/// Engines whose storage moves.
#[derive(Debug, Args)]
pub struct Moving {
    #[command(flatten)]
    pub ranks: Ranks,
    /// Return at once. The work goes on, as it does after Ctrl-C.
    #[arg(long)]
    pub no_wait: bool,
}

#[derive(Debug, Subcommand)]
pub enum RebuildCommand {
    /// Go on with repairs and moves. Replicas of engines that are away are repaired elsewhere now, and not after the repair delay.
    Start {
        /// Label or UUID of the pool.
        pool: String,
    },
    /// Pause repairs, moves and drains, until start. Replicas that are in sync stay in sync.
    ///
    /// Failovers still happen. A replica that lacks only the latest changes still gets them.
    Stop {
        /// Label or UUID of the pool.
        pool: String,
    },
    /// What may fail now, and how far repairs and moves are.
    Status {
        /// Label or UUID of the pool.
        pool: String,
    },
}

/// Which engines.
#[derive(Debug, Args)]
pub struct Ranks {
    /// Ranks of the engines, such as 0-3,7. dmg system query lists them.
    #[arg(required_unless_present = "ranks", value_name = "RANK")]
    named: Vec<RankList>,
    /// The same, in the words of DAOS.
    #[arg(long, hide = true)]
    ranks: Vec<RankList>,
}

impl Ranks {
    /// All of them.
    pub fn all(&self) -> Vec<u32> {
        [ranks::all(&self.named), ranks::all(&self.ranks)].concat()
    }
}

#[derive(Debug, Subcommand)]
pub enum ContainerCommand {
    /// All containers of a pool with owner, size, snapshots and open handles. With -j also their access lists.
    ///
    /// The size is that of one replica, with snapshots and history. To back a container up, use daos --as-admin.
    #[command(visible_alias = "ls")]
    List {
        /// Label or UUID of the pool.
        pool: String,
    },
    /// Give a container to another user or group, for example after its owner has left.
    ///
    /// Administrators need no entry in any access list for this. The new owner can always read and change the container's list, with
    /// daos container get-acl and update-acl. So to repair a list, make yourself the owner first. Files in the container keep their owners.
    #[command(after_help = "Example: dmg container set-owner --user bob tank home")]
    SetOwner {
        /// Label or UUID of the pool.
        pool: String,
        /// Label or UUID of the container.
        #[arg(value_name = "CONT")]
        container: String,
        #[command(flatten)]
        new: NewOwner,
    },
}

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Print a key by which a user is let in from nodes without an engine.
    ///
    /// He keeps it in ~/.config/daos/SYSTEM.key, readable for himself only; SYSTEM is the system's name. DAOS_KEY_FILE names another place.
    ///
    /// The key holds the groups that the user has now, at most 512 besides the primary one. After a change of groups, revoke the key
    /// and add a new one.
    Add {
        /// Name or number of the user.
        user: String,
        /// Days for which the key is good [default: for ever; 90 on a lone engine, which cannot revoke keys].
        #[arg(long)]
        days: Option<u32>,
        /// Supplementary groups that the key holds, by name or number [default: all groups of the user on this machine].
        #[arg(long, value_name = "GROUP,...", value_delimiter = ',')]
        groups: Vec<String>,
        /// Leave supplementary groups out.
        #[arg(long, conflicts_with = "groups")]
        no_groups: bool,
    },
    /// Print a new S3 key of a user, in the form of ~/.aws/credentials.
    ///
    /// It works at every daos_s3 of the system, and may do what access lists allow its user. The secret is shown only once.
    /// A user has at most 16 keys. dmg user revoke ends all of them.
    S3Key {
        /// Name or number of the user.
        user: String,
        /// Days for which the key is good [default: for ever].
        #[arg(long)]
        days: Option<u32>,
        /// Supplementary groups that the key holds, by name or number [default: all groups of the user on this machine].
        #[arg(long, value_name = "GROUP,...", value_delimiter = ',')]
        groups: Vec<String>,
        /// Name of the section, for aws --profile. Append the output to ~/.aws/credentials [default: default].
        #[arg(long, value_name = "NAME", value_parser = super::users::profile_name)]
        profile: Option<String>,
        /// List the IDs of the user's keys instead.
        #[arg(long, conflicts_with_all = ["days", "groups", "profile"])]
        list: bool,
        /// End the user's key with this ID instead.
        #[arg(long, value_name = "ID", conflicts_with_all = ["days", "groups", "profile", "list"])]
        revoke: Option<String>,
    },
    /// Users who were given keys, and users who have S3 keys.
    List,
    /// Let a user in no more with the keys that he has.
    ///
    /// Who is connected with one is disconnected. On machines with an engine he needs no key: there access lists decide what he may do.
    Revoke {
        /// Name or number of the user.
        user: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum PoolCommand {
    /// Make a pool over all targets.
    ///
    /// With --properties rd_fac:N it survives the loss of any N engines at once. Its data is divided into vpools, and each has N+1 replicas on
    /// different engines. All engines share a failover and a repair, and new engines take over their part. That needs a system of more than N
    /// engines. The size is without the replicas, and even 100% leaves room to repair one lost engine.
    ///
    /// In a system of several engines the default rd_fac is 1, or the highest `copies` in the server files of the pool's engines.
    #[command(
        after_help = "Examples:\n  dmg pool create tank\n  dmg pool create --size 50% --properties rd_fac:1 tank"
    )]
    Create {
        /// Space of the pool over all targets, for example 4GiB or 50% of what is free [default: all but the room for a repair].
        #[arg(long, short = 'z', value_parser = pool_size)]
        size: Option<PoolSize>,
        /// Ranks of the engines that the pool shall lie on, such as 0-3,7; for a pool without replicas this takes a --size in bytes [default: all].
        #[arg(long)]
        ranks: Vec<RankList>,
        /// rd_fac:N, how many engines may fail at once (0 to 5). With it vpools_per_target:K (1 to 16): more vpools spread repairs more evenly,
        /// and take more memory [default: four for each engine, two in a pool of up to three engines, and at least one for each target].
        #[arg(long, short = 'P', value_name = "NAME:VALUE,...", value_delimiter = ',', value_parser = pool_properties::parse)]
        properties: Vec<Setting>,
        /// Label of the new pool.
        label: String,
    },
    /// Show the properties of a pool.
    GetProp {
        /// Label or UUID of the pool.
        pool: String,
    },
    /// Change a property of a pool while it serves.
    ///
    /// rd_fac: how many engines may fail at once, from 0 to 5. Only a pool that was made with an rd_fac can change it. The command returns at
    /// once, and replicas are added or removed in the background: dmg pool rebuild status says how many engines may fail by now.
    #[command(
        after_help = "Examples:\n  dmg pool set-prop tank rd_fac:2\n  dmg pool set-prop tank rd_fac:1 --force"
    )]
    SetProp {
        /// Label or UUID of the pool.
        pool: String,
        /// rd_fac, and a number.
        #[arg(value_name = "NAME:VALUE", value_parser = pool_properties::parse_change)]
        property: PoolProperty,
        /// Also lower the rd_fac of a pool that has containers. They then survive fewer failures than they were made for.
        #[arg(long, short)]
        force: bool,
    },
    /// Make a pool larger on the targets that it has, while it serves.
    ///
    /// A pool never shrinks. Its two tiers share one space afterwards, also if they were fixed and the size stays. An engine that is away grows
    /// its shares when it returns. The command is safe to repeat. To give an engine more space, see dmg storage add and grow; without drives,
    /// raise its bdev_size and restart it.
    #[command(after_help = "Example: dmg pool resize tank --size 2TiB")]
    Resize {
        /// New space of the pool over all targets, for example 8GiB, or 90% of the pool and the free space together.
        #[arg(long, short = 'z', value_parser = pool_size)]
        size: PoolSize,
        /// Label or UUID of the pool.
        pool: String,
    },
    /// Have more engines take part in a pool: those that came later, for instance.
    ///
    /// Each gives it as much space as the others do. A pool that was made with an rd_fac moves replicas to them in the background. In any other
    /// what is stored stays where it is, and new files and objects go where there is room.
    Extend {
        /// Ranks of the engines, such as 0-3,7 [default: all that take no part yet].
        #[arg(long)]
        ranks: Vec<RankList>,
        /// Label or UUID of the pool.
        pool: String,
    },
    /// Have the others take over all that engines have: of this pool, and of all others. See dmg system drain.
    Drain {
        /// Label or UUID of the pool.
        pool: String,
        #[command(flatten)]
        moving: Draining,
    },
    /// Take drained engines back into their pools. See dmg system reintegrate.
    Reintegrate {
        /// Label or UUID of the pool.
        pool: String,
        #[command(flatten)]
        moving: Moving,
    },
    /// Go on without acknowledged writes, after dmg system check has said DATA WENT BACK or DATA FORKED.
    ///
    /// This cannot be undone. First start all engines that are away, and look for newer disks. Vpools that have gone back
    /// go on from their newest replica. Forked ones keep what is served now.
    AcceptLoss {
        /// Label or UUID of the pool.
        pool: String,
        /// Go on from the state on this engine instead, and overwrite the other replicas.
        #[arg(long, value_name = "RANK")]
        keep: Option<u32>,
    },
    /// Bring back an older state of lost vpools from their copies, to save files from it. The pool becomes read-only.
    ///
    /// This is for a disk that was lost while its only copy was away, or was being resynced. It cannot be undone, and
    /// all writers lose their handles. Give the lost engine up first, with dmg system replace.
    Revert {
        /// Label or UUID of the pool.
        pool: String,
        /// Take only the copies on this engine, instead of the newest.
        #[arg(long, value_name = "RANK")]
        keep: Option<u32>,
    },
    /// Repairs after a failure, and moves of replicas.
    #[command(subcommand)]
    Rebuild(RebuildCommand),
    /// Pools of the system.
    List,
    /// State, space and targets of a pool.
    Query {
        /// Label or UUID of the pool.
        pool: String,
        /// Also each vpool (a target's share of the pool): its state, its size, the engines that have its replicas, and how far a resync is.
        #[arg(long)]
        vpools: bool,
    },
    #[command(flatten)]
    Acl(AclCommand<PoolPath>),
    /// Limit the space, containers, handles and metadata of a user, or the space of a group or container.
    ///
    /// A quota counts all containers of its owner, with history, snapshots and 200 bytes for each record. It holds at once,
    /// also for programs that run. Only administrators can change it. Limits that you leave out stay as they are.
    /// Mounts with write-back first store what they have gathered. One that does not answer for 10 s is evicted, and loses that.
    #[command(after_help = "Examples:\n  dmg pool set-quota tank --default-user 10GiB --containers 20\n  \
                            dmg pool set-quota tank --user alice 1TiB --metadata 64MiB\n  dmg pool set-quota tank --user alice default")]
    #[command(
        override_usage = "dmg pool set-quota <POOL> <--user <USER>|--group <GROUP>|--container <CONTAINER>|\
                                --default-user|--default-group> [SIZE] [OPTIONS]"
    )]
    SetQuota(SetQuota),
    /// Use and quotas of the users, groups and containers of a pool.
    ListQuotas {
        /// Label or UUID of the pool.
        pool: String,
    },
    /// End all connections to a pool, also those of programs that have died.
    Evict {
        /// Label or UUID of the pool.
        pool: String,
    },
    /// Remove a pool.
    Destroy {
        /// Label or UUID of the pool.
        pool: String,
        /// Also when somebody is connected, or containers are left: with all that they hold.
        #[arg(long, short)]
        force: bool,
    },
}

/// Which pool.
#[derive(Clone, Debug, Args)]
pub struct PoolPath {
    /// Label or UUID of the pool.
    pub pool: String,
}

fn pool_size(text: &str) -> Result<PoolSize, String> {
    match text.strip_suffix('%') {
        Some(number) => match number.parse() {
            Ok(percent @ 1..=100) => Ok(PoolSize::Percent(percent)),
            _ => Err(format!("{text:?} is no share: write a whole number from 1% to 100%")),
        },
        None => parse_size(text).map(PoolSize::Bytes),
    }
}

#[derive(Debug, Subcommand)]
pub enum SupportCommand {
    /// Pack logs and states for a report of a fault, without secrets.
    CollectLog(CollectLog),
}

#[derive(Debug, Subcommand)]
pub enum TelemetryCommand {
    /// Metrics, with their values.
    Metrics {
        /// Only metrics whose name contains this.
        #[arg(long, short)]
        filter: Option<String>,
    },
}
