//! The command lines of sizes and quotas.

use std::time::Duration;

use clap::{Args, Subcommand};
use daos_types::parse_size;

use crate::daos::past::interval;

/// Sizes and quotas within a container.
#[derive(Debug, Subcommand)]
pub enum Accounting {
    /// Count what each user, group and folder holds. The commands size and quota, and all limits, rest on this count.
    ///
    /// The first round reads all entries, and later ones only what has changed. One snapshot daos-account-… stays between rounds, and
    /// keeps removed data until the next. So end with --stop if you give it up. A round may be killed, or run on two machines at once.
    #[command(after_help = "Example: daos filesystem account tank/scratch --every 30s")]
    Account(Job),
    /// The size of folders with all below them, from the last round of daos filesystem account.
    Size {
        /// A folder on a mount, or daos://POOL/CONT/PATH.
        #[arg(default_value = ".", value_name = "PATH")]
        paths: Vec<String>,
    },
    /// Your use and your limits: as a user, in your groups, in the folders on a path, and in the pool.
    ///
    /// On a mount this needs no access to the container. The options do: they show the use of others.
    #[command(
        after_help = "Examples:\n  daos filesystem quota\n  daos filesystem quota /scratch/physics\n  \
                            daos filesystem quota daos://tank/scratch --all"
    )]
    Quota(ShowQuota),
    /// Limit a user or a group in a container. Without such an option, limit the folder at PATH.
    ///
    /// At a limit, mounts answer "Disk quota exceeded", and S3 QuotaExceeded. Files can still be removed and shortened. Limits need
    /// daos filesystem account, and lag by one of its rounds. They do not bind programs that open the container themselves.
    #[command(
        after_help = "Examples:\n  daos filesystem set-quota /scratch --default-user --size 1TiB --files 1000000\n  \
                            daos filesystem set-quota /scratch --user alice --size none\n  \
                            daos filesystem set-quota daos://tank/scratch/physics --size 20TiB"
    )]
    SetQuota(SetQuota),
}

#[derive(Debug, Args)]
pub struct Job {
    /// POOL/CONT, daos://POOL/CONT, or a path on a mount.
    #[arg(value_name = "POOL/CONT")]
    pub place: String,
    /// Begin a round so often, such as 30s or 5m, and outlast failures. Without it there is one round.
    #[arg(long, value_name = "TIME", value_parser = interval)]
    pub every: Option<Duration>,
    /// Count everything again, as after dmg pool revert.
    #[arg(long)]
    pub recount: bool,
    /// Remove the sums and the snapshot. Limits stay, and have no effect until the next round.
    #[arg(long, conflicts_with_all = ["every", "recount"])]
    pub stop: bool,
    /// No progress bar, and with --every no line for each round.
    #[arg(long, short)]
    pub quiet: bool,
}

#[derive(Debug, Args)]
#[group(id = "subject", multiple = false, requires = "path")]
pub struct Subject {
    /// The files of this user, by name or number.
    #[arg(long, short)]
    pub user: Option<String>,
    /// The files of this group, by name or number.
    #[arg(long, short)]
    pub group: Option<String>,
    /// Each user but root that has no limits of its own.
    #[arg(long)]
    pub default_user: bool,
    /// Each group but that of root that has no limits of its own.
    #[arg(long)]
    pub default_group: bool,
}

#[derive(Debug, Args)]
pub struct ShowQuota {
    /// A path on a mount, or daos://POOL/CONT/PATH [default: each mount of this machine].
    pub path: Option<String>,
    #[command(flatten)]
    pub subject: Subject,
    /// All users and groups, and all folders that have a limit.
    #[arg(long, short, requires = "path", conflicts_with = "subject")]
    pub all: bool,
}

#[derive(Debug, Args)]
pub struct SetQuota {
    /// A path on a mount, or daos://POOL/CONT/PATH.
    pub path: String,
    #[command(flatten)]
    pub subject: Subject,
    /// The sizes of all files, such as 500GiB, or none. If it is left out, the present limit stays.
    #[arg(long, value_parser = size, required_unless_present_any = ["files", "remove"])]
    pub size: Option<Limit>,
    /// The number of files and folders, or none. If it is left out, the present limit stays.
    #[arg(long, value_name = "COUNT", value_parser = count)]
    pub files: Option<Limit>,
    /// Remove both limits. A user or group has the default again.
    #[arg(long, conflicts_with_all = ["size", "files"])]
    pub remove: bool,
}

/// `None` is no limit.
#[derive(Clone, Copy, Debug)]
pub struct Limit(pub Option<u64>);

fn limit(text: &str, number: Option<u64>, example: &str) -> Result<Limit, String> {
    match number {
        _ if text == "none" => Ok(Limit(None)),
        Some(1..) => Ok(Limit(number)),
        _ => Err(format!("write an amount above 0, such as {example}, or none")),
    }
}

fn size(text: &str) -> Result<Limit, String> {
    limit(text, parse_size(text).ok(), "500GiB")
}

fn count(text: &str) -> Result<Limit, String> {
    limit(text, text.parse().ok(), "1000000")
}
