//! `drives.released`: the engines whose drives a format in this folder may overwrite without force.
//!
//! Those are an engine that was cleared here, and one whose format has not ended.

use std::{fs::OpenOptions, path::Path};

use daos_types::input::Limit;
use uuid::Uuid;

use super::{Storage, StorageError, at, open_regular, remove_if_there, write_whole};

const NAME: &str = "drives.released";
const KEPT_MAX: usize = 100;
const FILE: Limit = Limit { what: "a list of engines", bytes_max: 4096 };

/// None if the list cannot be read.
pub fn released_in(directory: &Path) -> Vec<Uuid> {
    let text = open_regular(OpenOptions::new().read(true), &directory.join(NAME))
        .and_then(|file| FILE.read_text(file));
    text.unwrap_or_default().lines().filter_map(|line| line.parse().ok()).collect()
}

impl Storage {
    /// Adds an engine to the list, and returns that.
    pub(crate) fn release_drives(&self, engine: Uuid) -> Result<Vec<Uuid>, StorageError> {
        let engines: Vec<_> =
            [engine].into_iter().chain(released_in(&self.directory)).take(KEPT_MAX).collect();
        let (path, text) = (
            self.directory.join(NAME),
            engines.iter().map(|engine| format!("{engine}\n")).collect::<String>(),
        );
        write_whole(&path, text.as_bytes(), 0o600).map(|()| engines).map_err(|error| at(path, error))
    }

    /// Empties the list.
    pub(crate) fn keep_drives(&self) -> Result<(), StorageError> {
        let path = self.directory.join(NAME);
        remove_if_there(&path).map_err(|error| at(path, error))
    }
}
