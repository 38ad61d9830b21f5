//! The command line, which is also that of `mount -t fuse.dfuse`.

use std::{path::PathBuf, time::Duration};

use clap::Parser;
use daos::{Container, DataThreads, Epoch};
use daos_program::{durations::seconds_within, output::Failure, system::SystemArguments};

/// Mount the files of a DAOS container.
#[derive(Debug, Parser)]
#[command(
    name = "dfuse",
    version,
    override_usage = "dfuse [OPTIONS] POOL/CONTAINER[/PATH] MOUNTPOINT\n       dfuse --upgrade <MOUNTPOINT...|--all>",
    after_help = "Try: dfuse tank/home ~/daos\n     dfuse tank/sets/imagenet ~/data --snapshot v1\n     dfuse --upgrade ~/daos\n     fusermount3 -u ~/daos\n\n\
                  In /etc/fstab: tank/home /srv/home fuse.dfuse _netdev,multi-user,dir=/var/lib/daos 0 0\n\
                  DAOS's own form works too: dfuse MOUNTPOINT POOL CONTAINER"
)]
pub struct Dfuse {
    #[command(flatten)]
    pub system: SystemArguments,
    /// What to mount: a container, or a folder in one. Then the folder where. With `--upgrade`: mount points, or any paths on the mounts.
    #[arg(value_name = "PLACE")]
    pub places: Vec<String>,
    /// Hand mounts over to the program that now has the path by which each was started. Their files stay open, and calls wait for
    /// a moment. If that fails, the old program goes on.
    #[arg(long, conflicts_with_all = MOUNT_ONLY)]
    pub upgrade: bool,
    /// With `--upgrade`: all mounts of this mount namespace, or for an ordinary user all of that user.
    #[arg(long, requires = "upgrade", conflicts_with = "places")]
    pub all: bool,
    /// This process is the child of a keeper.
    #[arg(long, hide = true)]
    pub serve: bool,
    /// Root has made the mount for this user, and standard input is its descriptor of `/dev/fuse`. For Slurm's prolog.
    #[arg(long, hide = true)]
    pub premounted: bool,
    /// Show the files as a snapshot has them. They cannot be changed.
    #[arg(long, value_name = "NAME", visible_alias = "snap", conflicts_with_all = ["epoch", "at"])]
    snapshot: Option<String>,
    /// Show the files as they were at this epoch.
    #[arg(long, value_name = "EPOCH", conflicts_with = "at")]
    epoch: Option<u64>,
    /// Show the files as they were at this time, such as '10 minutes ago' or '2026-12-24 18:00'.
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Let nobody change anything through this mount.
    #[arg(long, short)]
    read_only: bool,
    /// Let all users in, as far as owners and permissions of the files do. Otherwise it is only for who mounts.
    #[arg(long)]
    multi_user: bool,
    /// Mount a home. If the folder has the name of an account, that account must own the container, or root with no other writer.
    /// This is the default for the folders in /home, unless `-o nohome` is given.
    #[arg(long)]
    home: bool,
    /// Answer writes and other changes before they are on media, as a local file system does. Much faster, but a crash of this
    /// mount or its machine loses the last second of what was not synced (`fsync`). Other mounts still see every change at once.
    #[arg(long)]
    write_back: bool,
    /// Stay in the foreground until the mount ends.
    #[arg(long, short)]
    pub foreground: bool,
    /// Seconds for which a call waits for an engine that does not answer, before it fails.
    #[arg(long, env = "DAOS_TIMEOUT", value_name = "SECONDS", default_value_t = 60, value_parser = seconds_within(0..=u64::MAX))]
    timeout: u64,
    /// Seconds for which this node may go by what it knows of names and attributes, although others may change them. It does so
    /// in any case as long as nobody else changes them.
    #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = seconds_within(0..=u64::MAX))]
    cache: u64,
    /// Threads for checksums, copies and encryption of large reads and writes: 0 (none) to 64, or `auto`. With `auto` they start when
    /// the main thread is busy, if the process may use at least four cores. [env: DAOS_DATA_THREADS] [default: auto]
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    data_threads: Option<DataThreads>,
    /// As without `--cache`.
    #[arg(long, hide = true, conflicts_with = "cache")]
    disable_caching: bool,
    /// Options as `mount` has them, with commas between them: those above without their dashes, and the usual ones, such as `ro`,
    /// `noexec` and `remount`. Only with `relatime`, `nodiratime` or `strictatime` does opening a file set its time of access.
    #[arg(short = 'o', value_name = "OPTIONS", value_delimiter = ',')]
    options: Vec<String>,
}

const USAGE: &str = "write dfuse POOL/CONTAINER MOUNTPOINT; dfuse --help has the options";

/// Arguments that an upgrade would ignore.
const MOUNT_ONLY: [&str; 10] = [
    "snapshot",
    "epoch",
    "at",
    "read_only",
    "multi_user",
    "home",
    "write_back",
    "cache",
    "data_threads",
    "options",
];

/// Longer than the kernel keeps anything.
pub const FOR_EVER: Duration = Duration::from_secs(1 << 24);

/// Options of `mount` that name a default, or that only `mount` itself needs. A mount stays `nosuid` and `nodev`.
const WITHOUT_EFFECT: &str = "rw suid dev exec async atime diratime norelatime nostrictatime lazytime nolazytime symfollow acl \
                              user_xattr defaults auto noauto user nouser users owner group nofail _netdev silent loud \
                              default_permissions";

/// A moment of the past.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Moment {
    Epoch(Epoch),
    Snapshot(String),
    Time(String),
}

/// When opening a file sets its time of access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessTimes {
    Never,
    /// If the file has changed since that time, or a day has passed.
    Relative,
    Always,
}

/// What to mount, where and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    pub pool: String,
    pub container: String,
    /// The folder that is mounted, with a slash before each name. It is empty for the container's root.
    pub path: String,
    pub mountpoint: PathBuf,
    /// What it shows, if not the present.
    pub moment: Option<Moment>,
    pub is_read_only: bool,
    pub is_for_all: bool,
    /// Whether the container must belong to the account that has the mount point as its home. `None`: if that is in `/home`.
    pub is_home: Option<bool>,
    /// Those accounts, once they are looked up.
    pub residents: Vec<u32>,
    pub writes_back: bool,
    /// `write-back` or `sync` was given.
    pub names_mode: bool,
    pub access_times: AccessTimes,
    /// The mount runs already, and gets these options.
    pub is_remount: bool,
    pub timeout: Duration,
    /// How long the kernel may believe what it has heard.
    pub believed: Duration,
    /// `None`: as the environment says.
    pub data_threads: Option<DataThreads>,
    /// Folder of a development engine, if an option names it.
    pub directory: Option<PathBuf>,
    /// `mount` has started this, maybe because the machine starts.
    pub is_from_table: bool,
    /// What the kernel is told as it is.
    pub options: Vec<String>,
}

fn wrong(what: impl Into<String>) -> Failure {
    Failure::new(22, what)
}

impl Dfuse {
    /// Refuses a wrong number of places.
    pub fn check_places(&self) -> Result<(), Failure> {
        match (self.upgrade, self.places.len()) {
            (true, 0) if !self.all => Err(wrong("--upgrade takes either mount points or --all")),
            (true, _) | (false, 2 | 3) => Ok(()),
            _ => Err(wrong(USAGE)),
        }
    }

    /// What the command line means.
    pub fn mount(&self) -> Result<Mount, Failure> {
        let (what, mountpoint) = match self.places.as_slice() {
            [what, mountpoint] => (what.split_once('/'), mountpoint),
            [mountpoint, pool, container] => (Some((pool.as_str(), container.as_str())), mountpoint),
            _ => return Err(wrong(USAGE)),
        };
        let parts = what.map(|(pool, rest)| (pool, rest.split_once('/').unwrap_or((rest, ""))));
        let (pool, (container, path)) =
            parts.filter(|(pool, (container, _))| !pool.is_empty() && !container.is_empty()).ok_or_else(
                || wrong(format!("{:?} names no container: write POOL/CONTAINER[/PATH]", self.places[0])),
            )?;
        let names = || path.split('/').filter(|name| !matches!(*name, "" | "."));
        if names().any(|name| name == "..") {
            return Err(wrong(format!(
                "{path:?} has \"..\"; name the folder by its path from the container's root"
            )));
        }
        let mut mount = Mount {
            pool: pool.to_owned(),
            container: container.to_owned(),
            path: names().flat_map(|name| ["/", name]).collect(),
            mountpoint: mountpoint.into(),
            moment: (self.epoch.map(|epoch| Moment::Epoch(Epoch(epoch))))
                .or_else(|| self.snapshot.clone().map(Moment::Snapshot))
                .or_else(|| self.at.clone().map(Moment::Time)),
            is_read_only: self.read_only,
            is_for_all: self.multi_user,
            is_home: self.home.then_some(true),
            residents: Vec::new(),
            writes_back: self.write_back,
            names_mode: self.write_back,
            access_times: AccessTimes::Never,
            is_remount: false,
            timeout: Duration::from_secs(self.timeout),
            believed: Duration::from_secs(self.cache),
            data_threads: self.data_threads,
            directory: None,
            is_from_table: !self.options.is_empty(),
            options: Vec::new(),
        };
        for option in self.options.iter().filter(|option| !option.is_empty()) {
            mount.apply(option)?;
        }
        if mount.timeout.is_zero() {
            return Err(wrong(
                "with a timeout of 0 each call would fail; give it at least 1 second".to_owned(),
            ));
        }
        let has = |word: &str| self.options.iter().any(|option| option == word);
        if has("sync") || has("dirsync") {
            (mount.writes_back, mount.names_mode) = (false, true);
        }
        if has("nodiratime") && !has("noatime") && mount.access_times == AccessTimes::Never {
            mount.access_times = AccessTimes::Relative;
        }
        if mount.moment.is_some() {
            (mount.is_read_only, mount.believed) = (true, FOR_EVER);
        }
        Ok(mount)
    }
}

impl Mount {
    /// `POOL/CONTAINER`, as it was typed.
    pub fn container_name(&self) -> String {
        format!("{}/{}", self.pool, self.container)
    }

    /// The same with its path.
    pub fn name(&self) -> String {
        self.container_name() + &self.path
    }

    /// The settings that open this container and epoch again, whatever their names have become.
    pub fn pinned(&self, container: &Container, epoch: Option<Epoch>) -> Self {
        let (pool, container) =
            (container.handle().pool().pool().to_string(), container.handle().container().to_string());
        Self { pool, container, moment: epoch.map(Moment::Epoch), ..self.clone() }
    }

    fn apply(&mut self, option: &str) -> Result<(), Failure> {
        let number =
            |text: &str| text.parse::<u64>().map_err(|_| wrong(format!("{option:?} needs a number")));
        let length = |text: &str| {
            seconds_within(0..=u64::MAX)(text)
                .map(Duration::from_secs)
                .map_err(|why| wrong(format!("{option:?}: {why}")))
        };
        match option.split_once('=') {
            Some(("epoch", epoch)) => self.moment = Some(Moment::Epoch(Epoch(number(epoch)?))),
            Some(("snapshot" | "snap", name)) => self.moment = Some(Moment::Snapshot(name.to_owned())),
            Some(("at", time)) => self.moment = Some(Moment::Time(time.to_owned())),
            Some(("timeout", seconds)) => self.timeout = length(seconds)?,
            Some(("cache", seconds)) => self.believed = length(seconds)?,
            Some(("data-threads", count)) => {
                self.data_threads = Some(count.parse().map_err(|why| wrong(format!("{option:?}: {why}")))?);
            }
            Some(("dir", directory)) => self.directory = Some(directory.into()),
            // What programs that read the table of mounts keep there.
            // The kernel's own, which `mount` repeats in a remount.
            Some(("user_id" | "group_id" | "max_read", _)) => {}
            Some((name, _)) if name.starts_with("x-") || name == "comment" => {}
            Some(_) => return Err(wrong(format!("the option {option:?} is not known"))),
            None => match option {
                "ro" | "read-only" => self.is_read_only = true,
                "multi-user" | "allow_other" => self.is_for_all = true,
                "write-back" => (self.writes_back, self.names_mode) = (true, true),
                "home" => self.is_home = Some(true),
                "nohome" => self.is_home = Some(false),
                "remount" => self.is_remount = true,
                "relatime" => self.access_times = AccessTimes::Relative,
                "strictatime" => self.access_times = AccessTimes::Always,
                "noatime" => {
                    self.access_times = AccessTimes::Never;
                    self.options.push(option.to_owned());
                }
                "nosuid" | "nodev" | "noexec" | "nosymfollow" => self.options.push(option.to_owned()),
                "sync" | "dirsync" | "nodiratime" => {}
                _ if WITHOUT_EFFECT.split(' ').any(|word| word == option) => {}
                _ if option.starts_with("x-") => {}
                "timeout" | "cache" | "data-threads" | "dir" => {
                    return Err(wrong(format!("the option {option:?} needs a value: {option}=…")));
                }
                _ => return Err(wrong(format!("the option {option:?} is not known"))),
            },
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(line: &str) -> Result<Mount, Failure> {
        let words = ["dfuse"].into_iter().chain(line.split_whitespace());
        Dfuse::try_parse_from(words).map_err(|error| wrong(error.to_string()))?.mount()
    }

    #[test]
    fn all_forms_mean_the_same() {
        let plain = mount("tank/home /mnt").expect("the usual form");
        assert_eq!((plain.pool.as_str(), plain.container.as_str()), ("tank", "home"));
        assert_eq!(mount("/mnt tank home").expect("DAOS's form"), plain);
        let table =
            mount("tank/home /mnt -o rw,nosuid,_netdev,multi-user,epoch=7,dir=/d").expect("mount's form");
        assert_eq!(table.moment, Some(Moment::Epoch(Epoch(7))));
        assert!(table.is_read_only && table.is_for_all);
        assert_eq!((table.options, table.directory), (vec!["nosuid".to_owned()], Some("/d".into())));
    }

    #[test]
    fn a_path_has_one_form() {
        let name = |line| mount(line).expect("a mount").name();
        assert_eq!(["a/b/ /m", "a/b/. /m"].map(name), ["a/b"; 2]);
        assert_eq!(["a/b/c/d /m", "a/b//c/./d/ /m", "/m a b/c/d"].map(name), ["a/b/c/d"; 3]);
    }

    #[test]
    fn a_timeout_of_zero_is_refused() {
        assert!(mount("a/b /m --timeout 0").is_err() && mount("a/b /m -o timeout=0").is_err());
        assert!(mount("a/b /m --timeout 1").is_ok());
    }

    #[test]
    fn data_threads_are_a_flag_and_an_option() {
        let threads = |line| mount(line).map(|mount| mount.data_threads).ok();
        assert_eq!(threads("a/b /m --data-threads 3"), Some(Some(DataThreads::Fixed(3))));
        assert_eq!(threads("a/b /m -o data-threads=auto"), Some(Some(DataThreads::Automatic)));
        assert_eq!([threads("a/b /m"), threads("a/b /m -o data-threads=65")], [Some(None), None]);
    }

    #[test]
    fn write_back_is_a_flag_and_an_option() {
        let writes_back = |line| mount(line).expect("a mount").writes_back;
        assert!(writes_back("a/b /m --write-back") && writes_back("a/b /m -o write-back"));
        assert!(!writes_back("a/b /m"));
    }

    #[test]
    fn the_options_of_mount_choose_times_of_access_and_the_mode() {
        let times = |options| mount(&format!("a/b /m -o {options}")).expect("a mount").access_times;
        assert_eq!(
            ["defaults", "strictatime,noatime", "noatime,nodiratime"].map(times),
            [AccessTimes::Never; 3]
        );
        assert_eq!(["relatime", "nodiratime,lazytime"].map(times), [AccessTimes::Relative; 2]);
        assert_eq!(times("nodiratime,strictatime"), AccessTimes::Always);
        assert!(!mount("a/b /m -o sync,write-back").expect("a mount").writes_back);
    }

    #[test]
    fn the_past_has_many_names() {
        assert_eq!(mount("a/b /m --cache 2").expect("a time").believed, Duration::from_secs(2));
        for (line, moment) in [
            ("a/b /m --snapshot monday", Moment::Snapshot("monday".to_owned())),
            ("a/b /m --snap monday", Moment::Snapshot("monday".to_owned())),
            ("a/b /m -o at=yesterday", Moment::Time("yesterday".to_owned())),
            ("a/b /m --epoch 5", Moment::Epoch(Epoch(5))),
        ] {
            let mount = mount(line).expect("a moment");
            assert!(mount.is_read_only && mount.moment == Some(moment), "{line}");
        }
        assert!(mount("a/b /m --epoch 5 --at now").is_err());
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for line in [
            "tank /mnt",
            "tank/ /mnt",
            "tank//a /mnt",
            "tank/a/b/../c /mnt",
            "tank/home",
            "tank/home /mnt -o no",
            "a/b /m -o epoch=x",
        ] {
            assert!(mount(line).is_err(), "{line}");
        }
    }
}
