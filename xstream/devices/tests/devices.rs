//! Files and emulated persistent memory as drives. `tests/test_drives.py` uses block devices.

mod common;

use std::{io::ErrorKind, sync::Arc};

use daos_devices::{Dax, Kernel};
use daos_drives::BYTES_MIN;

#[test]
fn a_file_is_a_drive() {
    // tmpfs cannot zero a range.
    for folder in [env!("CARGO_TARGET_TMPDIR"), "/dev/shm"] {
        let file = tempfile::tempfile_in(folder).unwrap();
        file.set_len(BYTES_MIN).unwrap();
        common::check(Arc::new(Kernel::new(file, folder.to_owned(), BYTES_MIN).unwrap()));
    }
}

#[test]
fn a_mapped_file_is_a_drive_only_with_dax_or_as_an_emulation() {
    let map = |is_emulated| {
        Dax::map(tempfile::tempfile_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), BYTES_MIN, is_emulated)
    };
    assert_eq!(map(false).err().map(|error| error.kind()), Some(ErrorKind::Unsupported));
    common::check(Arc::new(map(true).unwrap()));
}
