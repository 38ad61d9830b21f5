//! Folders on more vpools than one transaction has parts.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use daos_dsm::{client::OpenOptions, rpc::control::ContainerProperties};
use daos_dsp::{FormatOptions, Fs, FsError, Options, errno};
use daos_dsr::{
    class::SX,
    client::{Container, Document, Epochs},
};
use daos_types::Epoch;
use daos_xstream::{Env, Rng, both};
use daos_xstream_sim::SimEnv;

use super::cluster::{Cluster, Tree, attributes};

type Objects = Container<SimEnv>;

const PARTS_MAX: usize = 12;
const VPOOLS: u32 = 20;

/// The clock stands still, so no time tells of a change, unless it is a folder's first.
fn options(objects: &Objects, directory_times: bool) -> Options {
    let random = objects.handle().objects().env().rng().next_u64();
    Options { now: Rc::new(|| 1), random, directory_times, read_at: None, epochs: Epochs::timed() }
}

async fn mount(objects: &Objects, parts_max: usize, directory_times: bool) -> Fs<Objects> {
    Fs::mount(&objects.with_parts_max(parts_max), options(objects, directory_times)).await.expect("mounted")
}

/// Runs a test with a file system whose folders have the class `SX`.
fn with_wide_folders(test: impl AsyncFnOnce(&Tree, Objects) + 'static) {
    let cluster = Cluster::sized(2, VPOOLS, true, 2 << 30);
    cluster.run(&cluster.client(), async move |tree| {
        let pool = tree.container.pool();
        pool.container_create("wide".parse().ok(), ContainerProperties::default(), None).await.expect("made");
        let handle = pool.container_open("wide".parse().expect("a name"), OpenOptions::WRITE).await;
        let objects = Container::new(&handle.expect("opened"));
        let format = FormatOptions { directory_class: SX, ..FormatOptions::default() };
        Fs::format(&objects, format, attributes(), &options(&objects, true)).await.expect("formatted");
        test(&tree, objects).await;
    });
}

async fn create(fs: &Fs<Objects>, path: &str) -> Result<(), FsError> {
    fs.create(path, attributes()).await?.close().await
}

#[test]
fn a_wide_folder_is_removed_or_replaced_only_while_it_is_empty() {
    with_wide_folders(async |_, objects| {
        let fs = mount(&objects, PARTS_MAX, true).await;
        for is_replaced in [false, true] {
            let folder = fs.mkdir("/folder", attributes()).await.expect("made").object();
            fs.mkdir("/other", attributes()).await.expect("made");
            let end = async || {
                if is_replaced { fs.rename("/other", "/folder").await } else { fs.rmdir("/folder").await }
            };
            // These names reach each of the transactions that check the shards.
            for path in (0..VPOOLS).map(|number| format!("/folder/{number}")) {
                create(&fs, &path).await.expect("made");
                assert_eq!(end().await.map_err(|error| error.errno()), Err(errno::ENOTEMPTY), "{path}");
                fs.unlink(&path).await.expect("it is still there");
            }
            end().await.expect("it is empty");
            let left = Document::open(&objects, folder).expect("a document");
            assert!(
                left.list_dkeys(Epoch::MAX, &Default::default(), 8).await.expect("listed").items.is_empty()
            );
            fs.rmdir(if is_replaced { "/folder" } else { "/other" }).await.expect("removed");
        }
    });
}

#[test]
fn no_name_is_added_to_a_wide_folder_while_it_is_removed() {
    with_wide_folders(async |tree, objects| {
        let remover = mount(&objects, PARTS_MAX, true).await;
        // The second one takes no folder for wide, as a client of 0.4.0 does.
        for adder in [mount(&objects, PARTS_MAX, false).await, mount(&objects, usize::MAX, true).await] {
            remover.mkdir("/timed", attributes()).await.expect("made");
            let began = tree.now();
            remover.rmdir("/timed").await.expect("removed");
            let (took, mut outcomes) = (tree.now().since(began), BTreeSet::new());
            for round in 0..40 {
                let (name, path) = (format!("{round}"), format!("/folder/{round}"));
                remover.mkdir("/folder", attributes()).await.expect("made");
                let folder = adder.open_directory("/folder").await.expect("opened");
                let add = async {
                    tree.sleep(took * round / 30 + Duration::from_nanos(1)).await;
                    folder.create(name.as_bytes(), attributes()).await?.close().await
                };
                let (removed, added) = both(remover.rmdir("/folder"), add).await;
                let outcome = [removed, added].map(|outcome| outcome.err().map(|error| error.errno()));
                if outcome == [Some(errno::ENOTEMPTY), None] {
                    remover.unlink(&path).await.and(remover.rmdir("/folder").await).expect("removed");
                } else {
                    assert_eq!(outcome, [None, Some(errno::ENOENT)], "round {round}");
                }
                outcomes.insert(outcome);
            }
            assert_eq!(outcomes.len(), 2, "they do not race");
        }
    });
}
