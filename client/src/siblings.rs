//! The other engines of a server file. An engine names their folders in its `daos.json`.

use std::{
    fs::File,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use daos_types::input::Limit;
use daos_xstream::Address;
use serde::Deserialize;

use crate::{Rank, System, client::is_local};

const ADDRESS_FILE: Limit = Limit { what: "an engine's address file", bytes_max: 1 << 20 };

/// What a running engine has in its folder. Its own rank is the first.
#[derive(Deserialize)]
struct Published {
    system: String,
    ranks: Vec<Rank>,
    #[serde(default)]
    siblings: Vec<PathBuf>,
    #[serde(default)]
    alone: bool,
}

fn published(folder: &Path) -> Option<Published> {
    // Without NONBLOCK, opening a FIFO waits for a writer.
    let flags = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    let file = File::options().read(true).custom_flags(flags).open(folder.join("daos.json")).ok()?;
    serde_json::from_slice(&ADDRESS_FILE.read(file).ok()?).ok()
}

impl System {
    /// The folders of all engines in the server file of the first engine, beginning with its own.
    ///
    /// Empty if that engine does not run on this machine.
    pub fn engine_folders(&self) -> Vec<PathBuf> {
        self.first_engine().map(|(own, found)| [vec![own], found.siblings].concat()).unwrap_or_default()
    }

    /// Whether the system may have engines that are not listed. Engines join only a system that has a secret.
    pub(crate) fn may_have_more_engines(&self) -> bool {
        self.secured && !self.first_engine().is_some_and(|(_, found)| found.alone)
    }

    /// The folder of the first engine and its file there, if it runs on this machine.
    fn first_engine(&self) -> Option<(PathBuf, Published)> {
        let folder = self.first_folder()?;
        let found = published(&folder)?;
        // This file may be a copy from another machine, whose engines have the same folders.
        (found.ranks.first().map(network) == self.ranks.first().map(network)).then_some((folder, found))
    }

    /// The folder of the first engine, on its machine.
    pub(crate) fn first_folder(&self) -> Option<PathBuf> {
        let socket = self.service_addresses().into_iter().find(is_local)?;
        Some(Path::new(socket.rest().rsplit_once('#')?.0).parent()?.to_owned())
    }

    /// With the addresses of the other running engines of the server file, so that these are reached over shared memory too.
    pub(crate) fn with_siblings(mut self) -> Self {
        for found in self.engine_folders().iter().skip(1).filter_map(|folder| published(folder)) {
            let Some(sibling) = found.ranks.into_iter().next().filter(|_| found.system == self.system) else {
                continue;
            };
            if let Some(listed) = self.ranks.iter_mut().find(|listed| network(listed) == network(&sibling)) {
                listed.targets = sibling.targets;
            // An engine without a rank calls itself 0, which is always listed.
            } else if self.ranks.iter().all(|listed| listed.rank != sibling.rank) {
                self.ranks.push(sibling);
            }
        }
        self
    }
}

fn network(rank: &Rank) -> Option<&Address> {
    rank.targets.first()?.addresses.iter().find(|address| !is_local(address))
}
