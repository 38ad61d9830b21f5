//! Drives without direct I/O whose write-back fails. It needs root, for a loop device.
//!
//! Linux drops a page that it could not write, and tells only the first `fsync` of each open file. So the other callers were told
//! that their writes were durable.

use std::{
    convert::Infallible,
    fs::File,
    os::fd::{AsRawFd, OwnedFd},
    pin::pin,
    process::Command,
    sync::Arc,
    task::{Context, Waker},
};

use daos_devices::Kernel;
use daos_drives::Source;
use daos_xstream::{
    Durability::{Durable, Volatile},
    Env, FileCommit, IoBuffer, MediaFile, join_all,
};
use daos_xstream_uring::{Config, NoFabric, Shutdown, UringEnv, UringFile, run};
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, ftruncate, memfd_create};

const BYTES: u64 = 8 << 20;
/// The device refuses writes from here on.
const BAD: u64 = BYTES / 2;
/// No two writes share a page of the cache.
const STEP: u64 = 64 << 10;

/// A loop device, opened without direct I/O. It goes away with the file.
fn failing_device() -> File {
    let image = memfd_create("image", MemfdFlags::ALLOW_SEALING | MemfdFlags::CLOEXEC).unwrap();
    ftruncate(&image, BYTES).unwrap();
    let path = format!("/proc/{}/fd/{}", std::process::id(), image.as_raw_fd());
    let made = Command::new("losetup").args(["--find", "--show", &path]).output().unwrap();
    assert!(made.status.success(), "losetup needs root: {made:?}");
    let name = String::from_utf8(made.stdout).unwrap();
    let device = File::options().read(true).write(true).open(name.trim());
    // While the device is open, this only marks it.
    assert!(Command::new("losetup").args(["--detach", name.trim()]).status().unwrap().success());
    ftruncate(&image, BAD).unwrap();
    fcntl_add_seals(&image, SealFlags::GROW).unwrap();
    device.unwrap()
}

fn on_a_core<M: Future<Output = ()> + 'static>(main: impl Fn(UringEnv<NoFabric>) -> M + Sync) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    run(&Config::new(1, folder.path()), &Shutdown::new(), |_| Ok::<_, Infallible>(NoFabric::new()), main)
        .unwrap();
}

/// The device as the kind of file that folders have.
fn failing_file(env: &UringEnv<NoFabric>) -> UringFile {
    let file = env.media().own().base().adopt(OwnedFd::from(failing_device()), "file".to_owned(), BYTES);
    assert!(!file.is_direct());
    file
}

fn block() -> IoBuffer {
    IoBuffer::copy_of(&[7; 4096])
}

#[test]
fn no_durable_write_succeeds_whose_page_was_dropped() {
    on_a_core(async |env| {
        let file = failing_file(&env);
        let write_from = async |start: u64| {
            let writes = (0..32).map(|number| file.write(start + number * STEP, block(), Durable));
            join_all(writes).await.iter().filter(|(_, written)| written.is_ok()).count()
        };
        assert_eq!([write_from(0).await, write_from(BAD).await, write_from(0).await], [32, 0, 32]);
    });
}

#[test]
fn a_flush_fails_if_a_durable_write_has_taken_its_error() {
    on_a_core(async |env| {
        let file = failing_file(&env);
        file.write(BAD, block(), Volatile).await.1.unwrap();
        file.write(0, block(), Durable).await.1.unwrap_err();
        assert!(join_all([file.flush(), file.flush()]).await.iter().all(Result::is_err));
        file.flush().await.expect("the loss has been reported");
    });
}

#[test]
fn a_flush_that_is_given_up_takes_no_error_with_it() {
    on_a_core(async |env| {
        let file = failing_file(&env);
        file.write(BAD, block(), Volatile).await.1.unwrap();
        assert!(pin!(file.flush()).poll(&mut Context::from_waker(Waker::noop())).is_pending());
        file.flush().await.unwrap_err();
    });
}

#[test]
fn no_commit_succeeds_whose_pages_were_dropped() {
    on_a_core(async |env| {
        let file = failing_file(&env);
        let commit = |number: u64| {
            let writes = [0, 1].map(|piece| (BAD + (2 * number + piece) * STEP, block())).into();
            UringFile::commit(vec![FileCommit { file: file.clone(), writes, flushes: false }])
        };
        assert!(join_all((0..16).map(commit)).await.iter().all(Result::is_err));
    });
}

#[test]
fn each_core_hears_that_a_drive_has_dropped_pages() {
    on_a_core(async |env| {
        let source = Arc::new(Kernel::new(failing_device(), "drive".to_owned(), BYTES).unwrap());
        let [one, other] = [source.clone(), source].map(|source| source.attach(&env).unwrap());
        one.write(BAD, block(), Volatile).await.1.unwrap();
        other.flush().await.unwrap_err();
        one.flush().await.unwrap_err();
    });
}
