//! A writer of a container stores a second entry of a folder through the object interface. Removals, copies, restores and
//! verifications used to follow it without end.

use daos::{
    At, Container, ContainerKind, Fetched, FsError,
    copy::{self, CopyError, CopyOptions, Restore, Trust},
    fs::{Visited, layout::akey::ATTRIBUTES},
    verify,
};
use daos_xstream_sim::SimEnv;

use crate::{
    common::Cluster,
    history::pool_with,
    restoring::{Files, mine, posix, put},
};

/// Stores the entry `name` of the folder `from` once more, as `again` in the folder `to`.
async fn forge(container: &Container<SimEnv>, fs: &Files, (from, name): (&str, &str), to: &str) {
    let open = async |path| container.document(fs.open_directory(path).await.unwrap().object()).unwrap();
    let entry = open(from).await.fetch(At::Auto, name.as_bytes(), &[ATTRIBUTES]).await.unwrap();
    let entry = entry.into_iter().find_map(Fetched::value).unwrap();
    open(to).await.update(At::Auto, b"again", &[(ATTRIBUTES, &entry)]).await.unwrap();
}

#[track_caller]
fn assert_damaged<T: std::fmt::Debug>(outcome: Result<T, CopyError>) {
    let is_named = |first: &str| first.contains("a second entry of folder");
    assert!(
        matches!(&outcome, Err(CopyError::Damaged { missing: 1, first }) if is_named(first)),
        "{outcome:?}"
    );
}

#[test]
fn each_walk_ends_at_a_second_entry_of_a_folder_and_names_it() {
    // A cycle, and two ways down.
    for (entry, to) in [(("/", "a"), "/a/b"), (("/a", "b"), "/a")] {
        Cluster::new(3).run(move |client| async move {
            let (_, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
            let (fs, options) = (container.mount().await.unwrap(), CopyOptions::default());
            fs.mkdir_all("/a/b", mine()).await.unwrap();
            put(&fs, "/a/file", 0, b"kept").await;
            forge(&container, &fs, entry, to).await;
            let epoch = container.settle(None).await.unwrap();

            let report = verify::tree(&container, b"/", 4, |_| {}).await.unwrap();
            assert_eq!((report.unreadable.len(), report.progress.files), (1, 1));

            let local = tempfile::tempdir().unwrap();
            assert_damaged(
                copy::export_with(
                    container.env(),
                    &fs,
                    b"/a",
                    local.path(),
                    options,
                    Trust::Untrusted,
                    |_| {},
                )
                .await,
            );
            assert_eq!(std::fs::read(local.path().join("file")).unwrap(), b"kept");

            assert_damaged(
                copy::between_with(&container, b"/a", &container, b"/copy", options, Trust::Trusted, |_| {})
                    .await,
            );
            assert_eq!(fs.read_file("/copy/file").await.unwrap(), b"kept");

            let restore = Restore::new(&container, epoch, b"/a", Some(b"/back")).await.unwrap();
            assert_damaged(restore.plan(|_, _| {}).await);
            assert_damaged(restore.run(|_| {}).await);

            if to == "/a/b" {
                assert!(matches!(fs.remove_tree("/a").await, Err(FsError::Corrupt(_))));
                // What the error asks for.
                let folder = container.document(fs.open_directory(to).await.unwrap().object()).unwrap();
                folder.remove_dkey(At::Auto, b"again").await.unwrap();
                fs.remove_tree("/a").await.unwrap();
            }
        });
    }
}

#[test]
fn a_folder_that_moves_during_a_walk_is_entered_again() {
    Cluster::new(3).run(|client| async move {
        let (_, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
        let (fs, visited) = (container.mount().await.unwrap(), Visited::default());
        let visit = async |path: &str| fs.open_directory(path).await.unwrap().visit(&visited).await;
        fs.mkdir_all("/a/inner", mine()).await.unwrap();
        for (name, next) in [("/a", "/z"), ("/z", "/a"), ("/a", "/end")] {
            assert_eq!(visit(name).await, Ok(()));
            assert_eq!(visit(&format!("{name}/inner")).await, Ok(()));
            fs.rename(name, next).await.unwrap();
        }
        // One listing that gives a name twice.
        assert!(matches!(visit("/end/inner").await, Err(FsError::Corrupt(_))));
    });
}
