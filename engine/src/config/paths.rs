//! Refuses paths whose meaning would depend on a shell, or on the folder in which the engine starts.

use std::path::Path;

use super::{Report, hardware};
use crate::server_file::{ServerFile, StorageSection};

pub(super) fn check(file: &ServerFile, report: &mut Report) {
    for (key, path) in [
        ("socket_dir", &file.socket_dir),
        ("telemetry_password_file", &file.telemetry_password_file),
        ("telemetry_cert_file", &file.telemetry_cert_file),
        ("telemetry_key_file", &file.telemetry_key_file),
        ("control_log_file", &file.control_log_file),
        ("secret_file", &file.secret_file),
    ] {
        path.iter().for_each(|path| check_path(key, path, report));
    }
    for path in file.bdev_exclude.iter().filter(|entry| hardware::pci_address(entry).is_none()) {
        check_path("bdev_exclude", path, report);
    }
    for (number, engine) in file.engines.iter().enumerate() {
        let Some(engine) = engine else { continue };
        if let Some(path) = &engine.log_file {
            check_path(&format!("engines[{number}].log_file"), path, report);
        }
        for (index, tier) in engine.storage.iter().flatten().enumerate() {
            let (key, paths) = match tier {
                StorageSection::Ram { scm_mount, .. } | StorageSection::Dcpm { scm_mount, .. } => {
                    ("scm_mount", std::slice::from_ref(scm_mount))
                }
                StorageSection::File { bdev_list, .. } | StorageSection::Kdev { bdev_list, .. } => {
                    ("bdev_list", &bdev_list[..])
                }
                StorageSection::Nvme { .. } => continue,
            };
            let place = format!("engines[{number}].storage[{index}].{key}");
            paths.iter().for_each(|path| check_path(&place, path, report));
        }
    }
}

fn check_path(place: &str, path: &Path, report: &mut Report) {
    const REMEDY: &str = "write the whole path from / on: the engine expands no ~ and no variables";
    if path.is_relative() {
        let is_pci = hardware::pci_address(path).is_some();
        let remedy = if is_pci { "PCI addresses need `class: nvme`" } else { REMEDY };
        report.problem(place, format!("{path:?} is no absolute path"), remedy);
    } else if path.to_string_lossy().contains('$') {
        report.problem(place, format!("{path:?} has a variable"), REMEDY);
    }
}
