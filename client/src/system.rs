//! Where a system is: the file that an engine writes for its clients.

use std::{
    collections::BTreeMap,
    env,
    fs::File,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use daos_types::input::Limit;
use daos_xstream::Address;
use serde::{Deserialize, Serialize};

use crate::{DaosError, error::shown, starting};

/// Version of the protocol that this client speaks.
pub const PROTOCOL: u32 = daos_xstream::rpc::PROTOCOL_VERSION as u32;

/// Where a system is if nobody says it: what an administrator has put there, and what an engine of this machine writes.
const USUAL: [&str; 3] = ["/etc/daos/daos.json", "/run/daos/daos.json", "/var/lib/daos/daos.json"];
/// Most engines of a server file. The unit of engine N has the folder `/run/daos-engine-N`.
const ENGINES_MAX: u32 = 64;
/// Says what the engine of this machine is to be, if it has one.
const SERVER_FILE: &str = "/etc/daos/server.yml";
/// Enough for the addresses of about 100,000 targets.
const AGENT_FILE: Limit = Limit { what: "an agent file", bytes_max: 16 << 20 };

/// The engines of a system and their addresses, as in `daos.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct System {
    /// The system's name.
    pub system: String,
    /// The protocol that its engines speak.
    pub protocol: u32,
    /// Whether who comes in over the network needs a key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secured: bool,
    /// The engines, or those that may lead the services.
    pub ranks: Vec<Rank>,
}

/// An engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rank {
    /// Its number.
    pub rank: u32,
    /// Its targets.
    pub targets: Vec<RankTarget>,
}

/// A target of an engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankTarget {
    /// Its index.
    pub target: u32,
    /// Where it is reached, nearest first.
    pub addresses: Vec<Address>,
}

impl System {
    /// Reads the file; of a folder, its `daos.json`. If the engine of that folder is starting, it waits for the file, 30 s at most.
    ///
    /// A folder that another user has made in a place like `/var/tmp` is refused. Name its `daos.json` to use that user's engine.
    pub fn read(path: &Path) -> Result<Self, DaosError> {
        Self::read_while(path, || true)
    }

    fn read_while(path: &Path, goes_on: impl FnMut() -> bool) -> Result<Self, DaosError> {
        let file: PathBuf = if path.is_dir() { path.join("daos.json") } else { path.to_owned() };
        let wrong = |why: String| DaosError::NoSystem { path: file.clone(), why };
        if let Some((folder, owner)) = path.is_dir().then(|| foreign_folder(path)).flatten() {
            return Err(wrong(format!(
                "{} belongs to user {owner}, who could read all that you store there; choose another folder, \
                 or name this file instead of its folder to trust that user",
                shown(&folder)
            )));
        }
        if !starting::await_address_file(&file, goes_on) {
            return Err(wrong(
                "its engine runs, but does not serve yet; its log says what it does".to_owned(),
            ));
        }
        let text = File::open(&file).and_then(|source| AGENT_FILE.read_text(source));
        let text = text.map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => wrong("no engine is running there".to_owned()),
            _ => wrong(error.to_string()),
        })?;
        let system: Self = serde_json::from_str(&text).map_err(|error| wrong(error.to_string()))?;
        if system.protocol != PROTOCOL {
            let protocol = system.protocol;
            return Err(wrong(format!(
                "its engines speak protocol {protocol}, this program {PROTOCOL}: use programs of the same version"
            )));
        }
        if system.service_addresses().is_empty() {
            return Err(wrong("it names no address".to_owned()));
        }
        Ok(system.with_siblings())
    }

    /// Finds the system: at `path` if given, else where `DAOS_DIR` or `DAOS_AGENT_FILE` say, else where packages have it.
    pub fn find(path: Option<&Path>) -> Result<Self, DaosError> {
        Self::find_while(path, || true)
    }

    /// The same, but it waits for an engine that is starting only while `goes_on` is true. That is asked several times a second.
    pub fn find_while(path: Option<&Path>, goes_on: impl FnMut() -> bool) -> Result<Self, DaosError> {
        if let Some(path) = path {
            return Self::read_while(path, goes_on);
        }
        for variable in ["DAOS_DIR", "DAOS_AGENT_FILE"] {
            if let Some(path) = env::var_os(variable) {
                return Self::read_while(Path::new(&path), goes_on);
            }
        }
        let [given, running, stored] = USUAL.map(PathBuf::from);
        let of_several = (0..ENGINES_MAX).map(|engine| format!("/run/daos-engine-{engine}/daos.json").into());
        let usual = [given, running].into_iter().chain(of_several).find(|path| path.exists());
        // Of these files, only `stored` lies beside an engine's socket.
        let usual = usual.or_else(|| Some(stored).filter(|path| path.exists() || starting::has_engine(path)));
        let (server_file, why) = (
            Path::new(SERVER_FILE),
            "its engine does not run: systemctl status daos-engine says why (daos-engine@0 for the first of several). \
             For an engine that was started by hand, set DAOS_DIR to its folder",
        );
        match usual {
            Some(path) => Self::read_while(&path, goes_on),
            None if server_file.exists() => {
                Err(DaosError::NoSystem { path: server_file.to_owned(), why: why.to_owned() })
            }
            None => Err(DaosError::NotNamed),
        }
    }

    /// Addresses of the first target of every engine: one of them leads the services.
    pub fn engines(&self) -> Vec<Vec<Address>> {
        let first = |rank: &Rank| rank.targets.first().map(|target| target.addresses.clone());
        self.ranks.iter().filter_map(first).collect()
    }

    /// The engine behind each listed address.
    pub(crate) fn ranks_by_address(&self) -> BTreeMap<Address, u32> {
        let targets =
            self.ranks.iter().flat_map(|rank| rank.targets.iter().map(|target| (target, rank.rank)));
        targets
            .flat_map(|(target, rank)| target.addresses.iter().map(move |address| (address.clone(), rank)))
            .collect()
    }

    /// Addresses of the first target of the first engine: where the services are, if it is alone.
    pub fn service_addresses(&self) -> Vec<Address> {
        let first = self.ranks.first().and_then(|rank| rank.targets.first());
        first.map(|target| target.addresses.clone()).unwrap_or_default()
    }
}

/// A folder or link on the way to `path` that anybody could have made, and that neither root nor this user owns. With its owner.
fn foreign_folder(path: &Path) -> Option<(PathBuf, u32)> {
    let trusted = [0, rustix::process::geteuid().as_raw()];
    let ways = [std::path::absolute(path), path.canonicalize()];
    ways.iter().flatten().flat_map(|way| way.ancestors()).find_map(|step| {
        let is_in_public = step.parent()?.metadata().ok()?.mode() & 0o002 != 0;
        // Without a slash at its end, a link is not followed.
        let owner = step.components().as_path().symlink_metadata().ok()?.uid();
        (is_in_public && !trusted.contains(&owner)).then(|| (step.to_owned(), owner))
    })
}
