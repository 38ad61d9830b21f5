//! The command lines of `daos filesystem du` and `find`.

use clap::{Args, ValueEnum};
use daos::fs::{
    Kind, Timestamp,
    scan::{NamePattern, ScanOptions, TimeField},
};
use daos_program::{
    accounts::{group_id, user_id},
    moments::time_named,
    output::Failure,
};
use daos_types::parse_size;

/// Add up the sizes in a tree, by folder, user or group.
///
/// All targets are read at once, which is much faster than du on a mount. A file with several names counts once.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  daos filesystem du daos://tank/scratch\n  \
                        daos filesystem du /scratch --by user --older-than 90d")]
pub struct Du {
    #[command(flatten)]
    pub tree: Tree,
    /// What each row is of.
    #[arg(long, value_enum, default_value = "folder")]
    pub by: By,
    /// Levels of folders that get a row; 0 prints only the total [default: 1].
    #[arg(long, short, value_name = "LEVELS")]
    pub depth: Option<u32>,
    /// Count the space that files take, without their holes, instead of their sizes. Slower for large files.
    #[arg(long)]
    pub stored: bool,
    /// Print sizes in bytes.
    #[arg(long, short)]
    pub bytes: bool,
    #[command(flatten)]
    pub conditions: Conditions,
}

/// List what is below a folder, by age, size, name or owner, and remove it if you say so.
///
/// All targets are read at once, so names come in no order. Symbolic links are not followed.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  daos filesystem find daos://tank/home --name '*.h5' --larger-than 1GiB\n  \
                        daos filesystem find /scratch --user alice -0 | xargs -0 ls -ld\n  \
                        daos filesystem find /scratch --older-than 30d --time latest --delete"
)]
pub struct Find {
    #[command(flatten)]
    pub tree: Tree,
    /// Read only so many levels of folders.
    #[arg(long, value_name = "LEVELS", value_parser = clap::value_parser!(u32).range(1..))]
    pub max_depth: Option<u32>,
    /// With type, mode, owner, size and time of modification.
    #[arg(long, short)]
    pub long: bool,
    /// End each path with a zero byte, and escape nothing: for xargs -0.
    #[arg(long, short = '0', visible_alias = "print0", conflicts_with = "long")]
    pub null: bool,
    /// Remove what is found, and list what was removed. Run the command without it first.
    ///
    /// A file stays if it is open, immutable, or has changed or moved since it was found. Folders stay, but with --type directory
    /// the empty ones go. Pipes, sockets and devices go only with their --type. Owners and modes of files are not checked.
    #[arg(long, conflicts_with = "at")]
    pub delete: bool,
    #[command(flatten)]
    pub conditions: Conditions,
}

/// What is scanned.
#[derive(Debug, Args)]
pub struct Tree {
    /// daos://POOL/CONT/PATH, or a path on a mount
    pub path: String,
    /// The tree at one moment: name of a snapshot, epoch, or a time such as '10 minutes ago'.
    #[arg(long, value_name = "MOMENT")]
    pub at: Option<String>,
    /// No progress bar.
    #[arg(long, short)]
    pub quiet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum By {
    Folder,
    User,
    Group,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Type {
    #[value(alias = "f")]
    File,
    #[value(alias = "d", alias = "folder")]
    Directory,
    #[value(alias = "l")]
    Symlink,
    #[value(alias = "p", alias = "pipe")]
    Fifo,
    #[value(alias = "s")]
    Socket,
    #[value(alias = "c")]
    CharDevice,
    #[value(alias = "b")]
    BlockDevice,
}

/// What a name must meet.
#[derive(Debug, Args)]
#[command(next_help_heading = "Conditions, of which all must hold")]
pub struct Conditions {
    /// The name matches this pattern, with *, ?, [a-z] and [!a-z]. Put it in quotes.
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    name: Option<NamePattern>,
    /// It is of this type.
    #[arg(long = "type", value_enum, value_name = "TYPE")]
    pub kind: Option<Type>,
    /// This user owns it, by name or number.
    #[arg(long)]
    user: Option<String>,
    /// This group owns it.
    #[arg(long)]
    group: Option<String>,
    /// It has more bytes than this, such as 100MiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    larger_than: Option<u64>,
    /// It has fewer bytes than this.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    smaller_than: Option<u64>,
    /// Its time is before this: an age such as 30d or 12h, or a date such as 2026-12-24.
    #[arg(long, value_name = "TIME", value_parser = timestamp)]
    older_than: Option<Timestamp>,
    /// Its time is after this.
    #[arg(long, value_name = "TIME", value_parser = timestamp)]
    newer_than: Option<Timestamp>,
    /// The time that counts: modified, accessed, changed, or the latest of these.
    ///
    /// tar and rsync give new files old times of modification. With latest, those count as new.
    #[arg(long, value_name = "WHICH", default_value = "modified")]
    time: TimeField,
}

fn timestamp(text: &str) -> Result<Timestamp, &'static str> {
    let milliseconds = time_named(text)
        .ok_or("write an age such as 30d, 12h, 10min or 6mo, or a date such as 2026-12-24")?;
    Ok(Timestamp {
        seconds: (milliseconds / 1000) as i64,
        nanoseconds: (milliseconds % 1000) as u32 * 1_000_000,
    })
}

impl Conditions {
    /// Whether everything meets them.
    pub fn are_none(&self) -> bool {
        self.name.is_none()
            && self.kind.is_none()
            && self.user.as_ref().or(self.group.as_ref()).is_none()
            && self.larger_than.or(self.smaller_than).is_none()
            && self.older_than.or(self.newer_than).is_none()
    }

    /// Whether `--older-than` names a time that has not come, and so is true of everything.
    pub fn reach_into_the_future(&self) -> bool {
        let now = timestamp("now").ok();
        self.older_than.zip(now).is_some_and(|(bound, now)| bound.seconds > now.seconds)
    }

    pub fn options(&self) -> Result<ScanOptions, Failure> {
        let mut options = ScanOptions::default();
        options.kind = self.kind.map(|kind| match kind {
            Type::File => Kind::File,
            Type::Directory => Kind::Directory,
            Type::Symlink => Kind::Symlink,
            Type::Fifo => Kind::Fifo,
            Type::Socket => Kind::Socket,
            Type::CharDevice => Kind::CharDevice,
            Type::BlockDevice => Kind::BlockDevice,
        });
        options.name = self.name.clone();
        options.uid = self.user.as_deref().map(user_id).transpose()?;
        options.gid = self.group.as_deref().map(group_id).transpose()?;
        (options.larger_than, options.smaller_than) = (self.larger_than, self.smaller_than);
        (options.older_than, options.newer_than, options.time) =
            (self.older_than, self.newer_than, self.time);
        Ok(options)
    }
}
