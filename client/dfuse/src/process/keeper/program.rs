//! The program of a keeper's servers: the file that has the path by which the keeper was started, whatever it is by then.

use std::{
    cell::Cell,
    env,
    ffi::OsString,
    fs, io,
    os::{
        fd::{AsRawFd, BorrowedFd},
        unix::{fs::MetadataExt, process::CommandExt},
    },
    path::{Component, Path, PathBuf},
    process::{
        Child, Command, Stdio, {self},
    },
};

use rustix::process::{Pid, Signal, kill_process};

use super::link::{Link, Order};
use crate::process::ending::Urgency;

/// In the environment of a server: the folder from which the relative paths of the command line count.
const STARTED_IN: &str = "DFUSE_STARTED_IN";
/// Variables whose values are paths.
const PATHS: [&str; 4] = ["DAOS_DIR", "DAOS_AGENT_FILE", "DAOS_KEY_FILE", "DAOS_AGENT_SOCKET"];

pub struct Program {
    pub path: PathBuf,
    environment: Vec<(&'static str, OsString)>,
}

/// A child of the keeper.
pub struct Server {
    pub process: Child,
    pub link: Link,
    /// What it has been told of the keeper's signals.
    told: Cell<Urgency>,
}

/// The path by which this process was started. Symbolic links stay in it: a site may upgrade by changing one.
pub fn own_path() -> io::Result<PathBuf> {
    let (own, typed) = (env::current_exe()?, PathBuf::from(env::args_os().next().unwrap_or_default()));
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let candidates = match typed.components().count() {
        1 => env::split_paths(&env::var_os("PATH").unwrap_or_default())
            .map(|folder| folder.join(&typed))
            .collect(),
        _ => vec![typed],
    };
    let found =
        candidates.into_iter().find(|path| identity(path).is_some_and(|file| Some(file) == identity(&own)));
    Ok(found.and_then(|path| absolute(&path).ok()).unwrap_or(own))
}

/// In a server: what a path of the command line means.
pub fn as_typed(path: &Path) -> PathBuf {
    join(env::var_os(STARTED_IN).unwrap_or_default().into(), path)
}

fn absolute(path: &Path) -> io::Result<PathBuf> {
    Ok(if path.is_absolute() { path.to_owned() } else { join(env::current_dir()?, path) })
}

/// Resolves each leading `..` at once, so the result outlasts `folder`. That must be free of symbolic links.
fn join(mut folder: PathBuf, path: &Path) -> PathBuf {
    let mut parts = path.components().filter(|part| *part != Component::CurDir).peekable();
    while parts.peek() == Some(&Component::ParentDir) && folder.pop() {
        parts.next();
    }
    folder.extend(parts);
    folder
}

impl Program {
    /// To be called before the process leaves its working folder.
    pub fn own() -> io::Result<Self> {
        let resolved = |name| {
            let path = env::var_os(name).filter(|path| !path.is_empty())?;
            Some((name, absolute(Path::new(&path)).ok()?.into_os_string()))
        };
        let mut environment = Vec::from_iter(PATHS.into_iter().filter_map(resolved));
        environment.push((STARTED_IN, env::current_dir().unwrap_or_default().into_os_string()));
        Ok(Self { path: own_path()?, environment })
    }

    /// Starts a server with the keeper's command line. Its standard input is the link.
    pub fn start(&self, first: &Order, descriptors: &[BorrowedFd<'_>]) -> io::Result<Server> {
        self.run(Command::new(&self.path), first, descriptors)
    }

    /// The same for the successor of a killed server. The first descriptor is its program.
    pub fn restart(&self, place: &Path, descriptors: &[BorrowedFd<'_>]) -> io::Result<Server> {
        let mut command = Command::new(format!("/proc/self/fd/{}", descriptors[0].as_raw_fd()));
        // Nobody serves the mount while it starts, so it would wait for itself there.
        for name in ["HOME", "LD_LIBRARY_PATH", "LD_PRELOAD"].into_iter().chain(PATHS) {
            let own = self.environment.iter().find(|(own, _)| *own == name).map(|(_, value)| value.clone());
            let Some(value) = own.or_else(|| env::var_os(name)) else { continue };
            let (inside, outside): (Vec<_>, Vec<_>) =
                env::split_paths(&value).partition(|path| path.starts_with(place));
            if !inside.is_empty() {
                command.env(name, env::join_paths(outside).unwrap_or_default());
            }
        }
        self.run(command, &Order::Restart, descriptors)
    }

    fn run(&self, mut command: Command, first: &Order, descriptors: &[BorrowedFd<'_>]) -> io::Result<Server> {
        let (link, other) = Link::pair()?;
        link.send(first, descriptors)?;
        let is_unset = |(name, _): &&(&str, OsString)| command.get_envs().all(|(set, _)| set != *name);
        let environment = Vec::from_iter(self.environment.iter().filter(is_unset).cloned());
        // A program of a release without keepers refuses this flag, and so mounts nothing.
        command.arg0("dfuse-server").arg("--serve").args(env::args_os().skip(1));
        let process = command.envs(environment).stdin(Stdio::from(other)).spawn()?;
        Ok(Server { process, link, told: Cell::default() })
    }
}

impl Server {
    pub fn signal(&self, signal: Signal) {
        let _ = kill_process(Pid::from_child(&self.process), signal);
    }

    /// Passes on what the keeper's signals ask for. Returns whether that is news to the server.
    pub fn urge(&self, urgency: Urgency) -> bool {
        let is_news = self.told.replace(urgency) < urgency;
        match urgency {
            Urgency::Unmount if is_news => drop(self.link.send(&Order::Unmounting, &[])),
            Urgency::Quit if is_news => drop(self.link.send(&Order::Quit, &[])),
            Urgency::Kill if is_news => self.signal(Signal::KILL),
            _ => {}
        }
        is_news
    }

    /// Whether it has been killed or has crashed. Its link stays open as long as one of its threads waits in the kernel.
    pub fn is_dying(&self) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap_or_default();
        let has = |start: &str| status.lines().any(|line| line.starts_with(start));
        // `/proc` may be that of another PID namespace.
        status.contains(&format!("\nPPid:\t{}\n", process::id()))
            && (has("State:\tZ") || has("CoreDumping:\t1"))
    }

    /// Returns when it has ended. It closes nothing at the engines.
    pub fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
