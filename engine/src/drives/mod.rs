//! The engine's drives: they are found by their labels, formatted and added. `daos_drives` keeps the files on them.
//!
//! # Invariants
//!
//! * No drive is written to before all drives of a request are found fit, and claimed.
//! * Foreign data is overwritten only by force, and a device in use never.

pub mod adding;
mod findings;
mod identity;
mod medium;
#[cfg(feature = "spdk")]
mod nvme;
pub mod offline;
pub mod reports;
pub mod reshaping;

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use daos_drives::{BYTES_MIN, CLUSTER_BYTES, Label, Roles};
use daos_types::show_size;
use daos_xstream::IoBuffer;
use uuid::Uuid;

pub use findings::findings;
use medium::{Holding, Medium};

use crate::{
    config::{Config, DriveClass, DriveConfig},
    node::random_uuid,
    storage::StorageError,
};

pub use daos_engine_data::{Found, Manager};

/// How long a start waits for a drive: the writes of a killed engine keep its claim until they have ended.
const START_PATIENCE: Duration = Duration::from_secs(60);
/// The same for a format, and for a clone. udev opens a device for a moment after each change.
const FORMAT_PATIENCE: Duration = Duration::from_secs(2);

/// Claims the drives that have the label of `engine`, wherever they are today, and their clones. The listed ones come first.
pub fn find(config: &Config, engine: Uuid) -> Result<Vec<Found>, StorageError> {
    let (mut found, mut media) = (Vec::<Found>::new(), Vec::new());
    let mut take = |drive: &DriveConfig, label: Label| {
        let medium = identity::of(drive).map(|identity| (label.drive, identity));
        if medium.as_ref().is_some_and(|medium| media.contains(medium)) {
            return;
        }
        let is_twin = found.iter().any(|known| known.label == label);
        let patience = if is_twin { FORMAT_PATIENCE } else { START_PATIENCE };
        if let Some(claimed) = claim_labelled(config, drive, label, patience) {
            found.push(claimed);
            media.extend(medium);
        }
    };
    let mut listed = Vec::new();
    for drive in &config.drives {
        let why = match medium::label(config, drive) {
            Ok(Ok(label)) if label.engine == engine => {
                listed.push(label.drive);
                take(drive, label);
                continue;
            }
            Ok(Ok(label)) => format!("it belongs to engine {}", label.engine),
            Ok(Err(error @ daos_drives::LabelError::UnknownVersion(_))) => return Err(refusal(drive, error)),
            Ok(Err(error)) => error.to_string(),
            Err(error) => medium::explain(&error),
        };
        tracing::warn!("{} is not used: {why}", drive.path.display());
    }
    // The kernel may name devices differently after each boot, and give a drive's name to its clone.
    let has_devices = config.drives.iter().any(|drive| drive.class == DriveClass::Kdev);
    let lacks_one = listed.len() < config.drives.len();
    let patience = if lacks_one { START_PATIENCE } else { FORMAT_PATIENCE };
    for (drive, label) in if has_devices { unlisted_labels(config, patience) } else { Vec::new() } {
        // A drive that was taken off the list stays out.
        if label.engine == engine && (lacks_one || listed.contains(&label.drive)) {
            take(&drive, label);
        }
    }
    Ok(found)
}

/// The other devices that have a label. One that hangs is passed over: it may have nothing to do with this engine.
#[allow(clippy::disallowed_methods, reason = "these threads touch no service")]
fn unlisted_labels(config: &Config, patience: Duration) -> Vec<(DriveConfig, Label)> {
    let ((sender, answers), mut silent) = (std::sync::mpsc::channel(), unlisted_devices(config));
    for drive in silent.clone() {
        let (sender, config) = (sender.clone(), config.clone());
        std::thread::spawn(move || {
            let label = medium::label(&config, &drive).ok().and_then(Result::ok);
            let _ = sender.send((drive, label));
        });
    }
    drop(sender);
    let mut labelled = Vec::new();
    while let Ok((drive, label)) = answers.recv_timeout(patience) {
        silent.retain(|other| *other != drive);
        labelled.extend(label.map(|label| (drive, label)));
    }
    for drive in silent {
        tracing::warn!("{} does not answer, and is taken for no drive of this engine", drive.path.display());
    }
    labelled.sort_by(|(one, _), (other, _)| one.path.cmp(&other.path));
    labelled
}

fn unlisted_devices(config: &Config) -> Vec<DriveConfig> {
    let listed: BTreeSet<_> =
        config.drives.iter().filter_map(|drive| drive.path.canonicalize().ok()).collect();
    // One path of a multipath device shows the label too.
    let is_free = |entry: &fs::DirEntry| {
        fs::read_dir(entry.path().join("holders")).is_ok_and(|mut holders| holders.next().is_none())
    };
    let all = fs::read_dir("/sys/class/block").into_iter().flatten().flatten().filter(is_free);
    let paths =
        all.map(|entry| Path::new("/dev").join(entry.file_name())).filter(|path| !listed.contains(path));
    paths
        .map(|path| DriveConfig {
            class: DriveClass::Kdev,
            path,
            size: None,
            wal: true,
            meta: true,
            data: true,
        })
        .collect()
}

/// `None`: the drive counts as missing.
fn claim_labelled(config: &Config, drive: &DriveConfig, label: Label, patience: Duration) -> Option<Found> {
    let why = match medium::claim(config, drive, patience) {
        Ok(medium) if medium.bytes() >= label.bytes() => match ready(drive, medium, label) {
            Ok(found) => return Some(found),
            Err(error) => error.to_string(),
        },
        Ok(medium) => {
            format!("it has shrunk from {} to {}", show_size(label.bytes()), show_size(medium.bytes()))
        }
        Err(error) => medium::explain(&error),
    };
    tracing::error!("{} is not used: {why}", drive.path.display());
    None
}

fn ready(drive: &DriveConfig, medium: Box<dyn Medium>, label: Label) -> Result<Found, StorageError> {
    let path = drive.path.display().to_string();
    if drive.class == (DriveClass::Dcpm { emulated: true }) {
        tracing::warn!("{path}: persistent memory is emulated; a power failure or a reboot loses data");
    }
    let source = medium.into_source(label.bytes()).map_err(|error| refusal(drive, error))?;
    Ok(Found { label, path, class: medium::class_name(drive.class).to_owned(), source })
}

fn refusal(drive: &DriveConfig, why: impl std::fmt::Display) -> StorageError {
    StorageError::Drives(format!("{}: {why}", drive.path.display()))
}

/// What a format may overwrite besides blank drives.
#[derive(Clone, Copy)]
pub struct Consent<'a> {
    /// The drives of these engines.
    pub engines: &'a [Uuid],
    pub force: bool,
}

/// Why a drive may not be formatted, if so.
fn objection(config: &Config, drive: &DriveConfig, consent: Consent<'_>) -> Option<String> {
    let why = match medium::inspect(config, drive) {
        Err(error) => medium::explain(&error),
        Ok(Holding::InUse(what)) => format!("it holds {what}; end that use first"),
        Ok(Holding::Foreign(what)) if !consent.force => format!("it holds {what}; --force overwrites that"),
        Ok(Holding::Labelled(label)) if !consent.force && !consent.engines.contains(&label.engine) => {
            format!(
                "it holds the data of engine {} of system {:?}; --force overwrites that, and daos_engine --restore-folder gives it a new folder",
                label.engine, label.system
            )
        }
        Ok(_) => return None,
    };
    Some(refusal(drive, why).to_string())
}

/// Why the engine's folder does not go with durable drives, if so.
fn volatile_folder(config: &Config) -> Option<String> {
    let is_trial = config.drives.iter().any(|drive| drive.class == DriveClass::Dcpm { emulated: true });
    let folder = config.directory.display();
    (crate::config::is_tmpfs(&config.directory) && !is_trial).then(|| {
        format!(
            "{folder} is a tmpfs, so a reboot would lose the metadata; set `scm_mount` to a folder on a disk"
        )
    })
}

/// Gives drives new labels of `engine`.
pub fn format(
    config: &Config,
    drives: &[DriveConfig],
    engine: Uuid,
    consent: Consent<'_>,
) -> Result<Vec<Found>, StorageError> {
    let of_drives = drives.iter().filter_map(|drive| objection(config, drive, consent));
    let objections: Vec<_> = volatile_folder(config).into_iter().chain(of_drives).collect();
    if !objections.is_empty() {
        return Err(StorageError::Drives(format!("nothing was formatted. {}", objections.join(". "))));
    }
    let mut made = medium::NewFiles::default();
    let claim = |drive: &DriveConfig| {
        let medium = made.prepare(drive).and_then(|()| medium::claim(config, drive, FORMAT_PATIENCE));
        match medium.map_err(|error| refusal(drive, medium::explain(&error)))? {
            small if small.bytes() < BYTES_MIN => Err(refusal(
                drive,
                format!("it has {}, and a drive needs {}", show_size(small.bytes()), show_size(BYTES_MIN)),
            )),
            medium => Ok(medium),
        }
    };
    let claimed = drives.iter().map(claim).collect::<Result<Vec<_>, _>>()?;
    let label = |(drive, medium): (&DriveConfig, Box<dyn Medium>)| {
        let roles = Roles { wal: drive.wal, meta: drive.meta, data: drive.data };
        let uuid = random_uuid().map_err(|error| refusal(drive, error))?;
        let label = Label::new(&config.system, engine, uuid, roles, medium.bytes());
        write_label(&*medium, &label).map_err(|error| refusal(drive, error))?;
        ready(drive, medium, label)
    };
    let found = drives.iter().zip(claimed).map(label).collect::<Result<_, _>>()?;
    made.keep();
    Ok(found)
}

/// It also removes the signatures of others, which lie at either end.
fn write_label(medium: &dyn Medium, label: &Label) -> std::io::Result<()> {
    let mut cluster = IoBuffer::zeroed(CLUSTER_BYTES as usize);
    // A former label goes before its table. A drive that has no room for a commit would be out until a restart.
    for offset in std::iter::once(0).chain(label.table_offsets()) {
        medium.write_at(offset, &cluster)?;
    }
    let label = label.to_bytes();
    medium.write_at(medium.bytes() - CLUSTER_BYTES, &cluster)?;
    cluster.as_mut_slice()[..label.len()].copy_from_slice(label.as_slice());
    medium.write_at(0, &cluster)
}
