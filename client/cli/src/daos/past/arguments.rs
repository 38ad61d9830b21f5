//! The command lines of undo and backup.

use std::{path::PathBuf, str::FromStr, time::Duration};

use clap::{Args, Subcommand};

use crate::daos::arguments::ContainerPath;

/// One moment of the past.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct Moment {
    /// The snapshot of this name.
    #[arg(long, visible_alias = "snapshot", value_name = "NAME")]
    pub snap: Option<String>,
    /// This epoch.
    #[arg(long, visible_alias = "epc")]
    pub epoch: Option<u64>,
    /// This time, such as '5 minutes ago' or '2026-12-24 18:00'.
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum FilePast {
    /// The versions of a file or folder that history and snapshots still have, newest first.
    #[command(after_help = "Example: daos filesystem versions daos://tank/home/paper.tex")]
    Versions {
        /// daos://POOL/CONT/PATH, or a path on a mount
        path: String,
    },
    /// What was removed from a folder within the container's history, newest first.
    ///
    /// Removals less than 10 s apart form a burst. Each line has what one folder has lost in a burst, and where cp finds it. On a mount
    /// it needs no key, and then lists your own files.
    #[command(
        after_help = "Examples:\n  daos filesystem removed ~/scratch\n  daos filesystem removed -r daos://tank/home"
    )]
    Removed {
        /// daos://POOL/CONT/PATH, or a path on a mount; the folder itself may be gone
        path: String,
        /// Also look into the folders below it that are still there.
        #[arg(long, short)]
        recursive: bool,
    },
    /// Bring a file or folder back. No snapshot is needed within the container's history, and on a mount no key.
    ///
    /// Without a moment, a file gets the content that it has lost last. A folder, or a path that is gone, gets back what the newest burst
    /// of removals has taken, and nothing is replaced.
    ///
    /// With a moment, it first lists what it will replace. Files that were made since then stay.
    ///
    /// Each file appears whole, so a restore that was killed is finished by running it again. A restore is a change like any other:
    /// restore an earlier moment to undo it.
    #[command(after_help = "Examples:\n  daos filesystem restore ~/scratch/thesis\n  \
                            daos filesystem restore daos://tank/home/results --at '5 minutes ago'\n  \
                            daos filesystem restore daos://tank/home/paper.tex --snap monday --to /paper-monday.tex")]
    Restore(Restore),
    /// Paths that were made, changed, removed or moved since a moment. It takes time for the changes only.
    ///
    /// A moved folder is one change. The last line, on standard error, has the cursor from which the next call goes on.
    #[command(after_help = "Examples:\n  daos filesystem changes daos://tank/home --since monday\n  \
                            daos -j filesystem changes daos://tank/home/results --since now --follow")]
    Changes(Changes),
}

#[derive(Debug, Args)]
pub struct Restore {
    /// daos://POOL/CONT/PATH, or a path on a mount
    pub path: String,
    #[command(flatten)]
    pub moment: Moment,
    /// Undo this burst of removals, not the newest: an epoch from daos filesystem removed.
    #[arg(long, value_name = "EPOCH", conflicts_with = "Moment")]
    pub burst: Option<u64>,
    /// Put it at this path of the same container or mount instead. If a folder is there, a file goes into it, and so does what a folder holds.
    #[arg(long, value_name = "PATH")]
    pub to: Option<String>,
    /// List what would be made and replaced, and change nothing.
    #[arg(long, short = 'n')]
    pub dry_run: bool,
    /// No progress bar.
    #[arg(long, short)]
    pub quiet: bool,
}

#[derive(Debug, Args)]
pub struct Changes {
    /// daos://POOL/CONT, with the path of a folder or file if only that matters; or a path on a mount
    pub path: String,
    /// Name of a snapshot, epoch, a time such as '10 minutes ago', or the cursor of an earlier call.
    #[arg(long, value_name = "MOMENT")]
    pub since: String,
    /// The same for the end [default: now].
    #[arg(long, value_name = "MOMENT", conflicts_with = "follow")]
    pub until: Option<String>,
    /// Go on for ever, and list new changes each second. With -j each answer is one line.
    #[arg(long, short)]
    pub follow: bool,
    /// Stop after about so many; the cursor then leads to the rest [default: all, and with -j 100000].
    #[arg(long, value_name = "COUNT", conflicts_with = "follow", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
}

#[derive(Debug, Subcommand)]
pub enum ContainerPast {
    /// Give a container all the objects or files that it had at a moment, and no others.
    ///
    /// Snapshots stay, and a new one keeps the state before: roll back to that to undo this. Mounts see the result at once. If the
    /// command is killed, run it again.
    #[command(after_help = "Example: daos container rollback tank home --snap monday")]
    #[command(mut_group("Moment", |group| group.required(true)))]
    Rollback {
        #[command(flatten)]
        container: ContainerPath,
        #[command(flatten)]
        moment: Moment,
        /// Also while others have it open for writing, as every writable mount has. Their changes until the end are undone too.
        #[arg(long, short)]
        force: bool,
        /// No progress bar.
        #[arg(long, short)]
        quiet: bool,
    },
    /// Write a snapshot as a stream, for a file, a tape or a pipe: all of it, or what has changed since an older one.
    #[command(after_help = "Examples:\n  daos container send tank home --snap monday >monday.daos\n  \
                            daos container send tank home --snap tuesday --since monday | ssh vault daos container receive vault home")]
    Send(Send),
    /// Read a stream of send into a read-only copy. A full stream makes the copy, and an incremental one adds a snapshot.
    ///
    /// A stream that is cut, damaged or based on another snapshot is refused, and the copy shows what it showed before.
    #[command(visible_alias = "recv", after_help = "Example: daos container receive vault home <monday.daos")]
    Receive {
        #[command(flatten)]
        container: ContainerPath,
        /// File with the stream; standard input if left out.
        #[arg(long, short)]
        input: Option<PathBuf>,
        /// No progress bar.
        #[arg(long, short)]
        quiet: bool,
    },
    /// Keep a read-only copy up to date, in another system or pool. The copy always shows one moment of the source.
    ///
    /// Each round takes a snapshot mirror-… and sends what has changed. With --every it outlasts failures of either side. The source keeps
    /// the last such snapshot: destroy it when the mirror is given up. daos container query of the copy says how far it is behind.
    #[command(
        after_help = "Example: daos container mirror tank home --to /etc/daos/vault.json:vault/home --every 1m"
    )]
    Mirror(Mirror),
    /// Make a read-only copy writable, in the state that it shows. It takes no streams afterwards.
    Promote {
        #[command(flatten)]
        container: ContainerPath,
    },
}

#[derive(Debug, Args)]
pub struct Send {
    #[command(flatten)]
    pub container: ContainerPath,
    /// Name or epoch of the snapshot.
    #[arg(long, visible_alias = "snapshot", value_name = "SNAPSHOT")]
    pub snap: String,
    /// Only what has changed since this snapshot, which must be the last one that the receiver has.
    #[arg(long, value_name = "SNAPSHOT")]
    pub since: Option<String>,
    /// New file for the stream, or a device; standard output if left out. -j needs it.
    #[arg(long, short)]
    pub output: Option<PathBuf>,
    /// No progress bar.
    #[arg(long, short)]
    pub quiet: bool,
}

#[derive(Debug, Args)]
pub struct Mirror {
    #[command(flatten)]
    pub container: ContainerPath,
    /// The copy. AGENT-FILE is the daos.json of the other system; without it the copy is in this one.
    #[arg(long, value_name = "[AGENT-FILE:]POOL/CONT")]
    pub to: CopyPlace,
    /// Begin a round so often, such as 30s, 1m or 6h. Without it there is one round.
    #[arg(long, value_name = "TIME", value_parser = interval)]
    pub every: Option<Duration>,
    /// So many of the mirror's snapshots stay in the copy.
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=3000))]
    pub keep: u16,
    /// No progress bar, and no line for each round.
    #[arg(long, short)]
    pub quiet: bool,
}

pub fn interval(text: &str) -> Result<Duration, String> {
    const SECONDS_MAX: u64 = 366 * 86_400;
    match daos_program::durations::seconds(text) {
        Some(seconds @ 1..=SECONDS_MAX) => Ok(Duration::from_secs(seconds)),
        _ => Err("write a time from a second to a year, such as 30s, 1m or 6h".to_owned()),
    }
}

/// Where a mirror has its copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyPlace {
    pub system: Option<PathBuf>,
    pub pool: String,
    pub container: String,
}

impl FromStr for CopyPlace {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || "write POOL/CONT, or AGENT-FILE:POOL/CONT for another system".to_owned();
        let (rest, container) =
            text.strip_prefix("daos://").unwrap_or(text).rsplit_once('/').ok_or_else(wrong)?;
        let (system, pool) =
            rest.rsplit_once(':').map_or((None, rest), |(system, pool)| (Some(system), pool));
        if pool.is_empty() || pool.contains('/') || container.is_empty() || system == Some("") {
            return Err(wrong());
        }
        Ok(Self { system: system.map(PathBuf::from), pool: pool.to_owned(), container: container.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_of_copies_are_read() {
        let read =
            |text: &str| text.parse().map(|CopyPlace { system, pool, container }| (system, pool, container));
        assert_eq!(read("vault/home"), Ok((None, "vault".into(), "home".into())));
        assert_eq!(
            read("/a:b/c.json:vault/h:1"),
            Ok((Some("/a:b/c.json".into()), "vault".into(), "h:1".into()))
        );
        for text in
            ["", "vault", "/home", "vault/", ":vault/home", "/etc/vault.json/vault/home", "file:/home"]
        {
            assert!(read(text).is_err(), "{text:?} was taken");
        }
    }
}
