//! Files and emulated persistent memory as drives. `tests/test_drives.py` uses block devices.

mod common;

use std::{convert::Infallible, fs::File, io::ErrorKind, sync::Arc};

use daos_devices::{Dax, Kernel, needs_no_flush};
use daos_drives::{BYTES_MIN, Source};
use daos_xstream::{Durability, IoBuffer, MediaError};
use daos_xstream_uring::{Config, NoFabric, Shutdown, UringEnv, run};

#[test]
fn a_file_is_a_drive() {
    // tmpfs cannot zero a range.
    for folder in [env!("CARGO_TARGET_TMPDIR"), "/dev/shm"] {
        let file = tempfile::tempfile_in(folder).unwrap();
        file.set_len(BYTES_MIN).unwrap();
        common::check(Arc::new(Kernel::new(file, folder.to_owned(), BYTES_MIN).unwrap()));
    }
}

/// The drive stayed in use, and the next flush confirmed writes that the page cache had dropped.
#[test]
fn a_durable_write_that_the_page_cache_has_no_room_for_fails_the_drive() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let main = async |env: UringEnv<NoFabric>| {
        let file = File::options().write(true).open("/dev/full").unwrap();
        let drive = Arc::new(Kernel::new(file, "drive".to_owned(), BYTES_MIN).unwrap()).attach(&env).unwrap();
        let (_, volatile) = drive.write(0, IoBuffer::zeroed(4096), Durability::Volatile).await;
        assert!(matches!(volatile, Err(MediaError::Full(_))), "{volatile:?}");
        let (_, durable) = drive.write(0, IoBuffer::zeroed(4096), Durability::Durable).await;
        assert!(matches!(&durable, Err(MediaError::Failed(text)) if text.contains("is full")), "{durable:?}");
    };
    run(&Config::new(1, folder.path()), &Shutdown::new(), |_| Ok::<_, Infallible>(NoFabric::new()), main)
        .unwrap();
}

#[test]
fn a_mapped_file_is_a_drive_only_with_dax_or_as_an_emulation() {
    let map = |is_emulated| {
        Dax::map(tempfile::tempfile_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), BYTES_MIN, is_emulated)
    };
    assert_eq!(map(false).err().map(|error| error.kind()), Some(ErrorKind::Unsupported));
    common::check(Arc::new(map(true).unwrap()));
}

#[test]
fn only_local_nvme_is_trusted_with_fua() {
    let cases = [
        (false, "", ""),
        (true, "", "queue/write_cache=write through"),
        (true, "p1", "queue/write_cache=write through,p1/partition=1"),
        (false, "", "queue/write_cache=write back,queue/fua=0,device/transport=pcie"),
        (true, "", "queue/write_cache=write back,queue/fua=1,device/transport=pcie"),
        (true, "", "queue/fua=1,device/nvme0/transport=pcie"),
        (false, "", "queue/fua=1,device/nvme0/transport=pcie,device/nvme1/transport=tcp"),
        (false, "", "queue/fua=1"),
        (true, "", "queue/fua=1,slaves/a/queue/fua=1,slaves/a/device/transport=pcie"),
        (false, "", "queue/fua=1,slaves/a/queue/write_cache=write through,slaves/b/queue/fua=0"),
    ];
    for (expected, device, files) in cases {
        let disk = tempfile::tempdir().unwrap();
        for (name, text) in files.split(',').filter_map(|file| file.split_once('=')) {
            let path = disk.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        }
        assert_eq!(needs_no_flush(&disk.path().join(device)), expected, "{files}");
    }
}
