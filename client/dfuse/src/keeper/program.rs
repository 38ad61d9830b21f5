//! The program of a keeper's servers: the file that has the path by which the keeper was started, whatever it is by then.

use std::{
    env,
    ffi::OsString,
    fs, io,
    os::unix::{fs::MetadataExt, process::CommandExt},
    path::{self, Path, PathBuf},
    process::{Child, Command, Stdio},
};

use super::link::{Link, Order};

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
    Ok(found.and_then(|path| path::absolute(path).ok()).unwrap_or(own))
}

/// In a server: what a path of the command line means.
pub fn as_typed(path: &Path) -> PathBuf {
    Path::new(&env::var_os(STARTED_IN).unwrap_or_default()).join(path)
}

impl Program {
    /// To be called before the process leaves its working folder.
    pub fn own() -> io::Result<Self> {
        let absolute = |name| Some((name, path::absolute(env::var_os(name)?).ok()?.into_os_string()));
        let mut environment = Vec::from_iter(PATHS.into_iter().filter_map(absolute));
        environment.push((STARTED_IN, env::current_dir().unwrap_or_default().into_os_string()));
        Ok(Self { path: own_path()?, environment })
    }

    /// Starts a server with the keeper's command line. Its standard input is the link.
    pub fn start(&self, first: &Order) -> io::Result<Server> {
        let (link, other) = Link::pair()?;
        link.send(first, &[])?;
        let mut command = Command::new(&self.path);
        // A program of a release without keepers refuses this flag, and so mounts nothing.
        command.arg0("dfuse-server").arg("--serve").args(env::args_os().skip(1));
        let process = command.envs(self.environment.clone()).stdin(Stdio::from(other)).spawn()?;
        Ok(Server { process, link })
    }
}

impl Server {
    /// Returns when it has ended. It closes nothing at the engines.
    pub fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
