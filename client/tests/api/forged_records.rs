//! A writer of a container forges single records of a file system. Calls used to repeat without end, or to overflow.

use daos::{
    At, Container, ContainerKind, Fetched, FsError,
    copy::{self, CopyOptions, Trust},
    fs::{
        Seek,
        layout::{SUPERBLOCK_DKEY, akey::ATTRIBUTES, superblock_object},
    },
};
use daos_xstream_sim::SimEnv;

use crate::{
    common::Cluster,
    history::pool_with,
    restoring::{Files, mine, posix, put},
};

/// Runs a test on a file system with the folder `/a/b` and the file `/a/file`.
fn with_tree(test: impl AsyncFnOnce(&Container<SimEnv>, &Files) + 'static) {
    Cluster::new(3).run(move |client| async move {
        let (_, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
        let fs = container.mount().await.unwrap();
        fs.mkdir_all("/a/b", mine()).await.unwrap();
        put(&fs, "/a/file", 0, b"kept").await;
        test(&container, &fs).await;
    });
}

#[track_caller]
fn assert_corrupt<T>(outcome: Result<T, FsError>) {
    let error = outcome.err();
    assert!(matches!(error, Some(FsError::Corrupt(_))), "{error:?}");
}

#[test]
fn changes_in_a_folder_whose_own_record_is_forged_end_with_an_error() {
    with_tree(async |container, fs| {
        let folder = container.document(fs.stat("/a").await.unwrap().object).unwrap();
        folder.update(At::Auto, b"/", &[(b"alive", b"2")]).await.unwrap();
        assert_corrupt(fs.mkdir("/a/new", mine()).await);
        assert_corrupt(fs.unlink("/a/file").await);
        assert_corrupt(fs.rmdir("/a/b").await);
        assert_corrupt(fs.link("/a/file", "/a/link").await);
        assert_corrupt(fs.rename("/a/file", "/moved").await);
        assert_eq!(fs.read_file("/a/file").await.unwrap(), b"kept");
    });
}

#[test]
fn a_rename_between_two_entries_of_a_file_with_one_link_ends_with_an_error() {
    with_tree(async |container, fs| {
        let folder = container.document(fs.stat("/a").await.unwrap().object).unwrap();
        let entry = folder.fetch(At::Auto, b"file", &[ATTRIBUTES]).await.unwrap();
        let entry = entry.into_iter().find_map(Fetched::value).unwrap();
        folder.update(At::Auto, b"twin", &[(ATTRIBUTES, &entry)]).await.unwrap();
        assert_corrupt(fs.rename("/a/file", "/a/twin").await);
    });
}

#[test]
fn counters_at_their_end_do_not_overflow() {
    with_tree(async |container, _| {
        let (superblock, end) = (container.document(superblock_object()).unwrap(), u64::MAX.to_le_bytes());
        superblock.update(At::Auto, SUPERBLOCK_DKEY, &[(b"next", &end), (b"moves", &end)]).await.unwrap();
        let fs = container.mount().await.unwrap();
        assert_corrupt(fs.mkdir("/new", mine()).await);
        fs.rename("/a/b", "/b").await.unwrap();
    });
}

/// The search for the next data asked about each 16 MiB of the gap.
#[test]
fn a_copy_leaps_over_gaps_of_exbibytes() {
    const LAST: u64 = (1 << 62) - 4;
    with_tree(async |container, fs| {
        for path in ["/a/file", "/a/2", "/a/3", "/a/4", "/a/5"] {
            put(fs, path, 1 << 50, b"mid").await;
            put(fs, path, LAST, b"end").await;
        }
        let copied = copy::between_with(
            container,
            b"/a",
            container,
            b"/copy",
            CopyOptions::default(),
            Trust::Trusted,
            |_| {},
        );
        assert_eq!(copied.await.unwrap().bytes, u64::MAX);
        let file = fs.open("/copy/file").await.unwrap();
        assert_eq!(file.seek(1 << 30, Seek::Data).await.unwrap(), Some(1 << 50));
        assert_eq!(file.seek(1 << 51, Seek::Data).await.unwrap(), Some(LAST));
    });
}
