//! Scans against a model of the tree, and purges beside every kind of change.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    rc::Rc,
    time::Duration,
};

use daos_dsp::{
    Attributes, Changes, FsError, Kind, NewEntry, Timestamp,
    scan::{BLIND_PURGE, Found, GroupBy, Purged, ScanOptions, Subject, UNANCHORED_PURGE},
};
use daos_dsr::client::{Container, Document};
use daos_types::Epoch;
use daos_xstream::{Defect, Either, IoBuffer, join_all, race};
use daos_xstream_sim::{Loss, SimEnv};

use super::{
    cluster::{Cluster, Tree, attributes},
    mounts::{begin_until_ready, mount},
};

type Fs = daos_dsp::Fs<Container<SimEnv>>;

const MINUTE: Duration = Duration::from_secs(60);

/// What the model knows of a name. Names of one file have the same `number`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Known {
    kind: Kind,
    size: u64,
    uid: u32,
    number: u64,
}

type Model = BTreeMap<Vec<u8>, Known>;

async fn scanned(fs: &Fs, path: &[u8], options: ScanOptions) -> Vec<Found> {
    let (mut scan, mut all) = (fs.scan(path, options).await.expect("begun"), Vec::new());
    while let Some(page) = scan.next().await.expect("scanned") {
        all.extend(page);
    }
    all.sort_by(|one, other| one.path().cmp(other.path()));
    all
}

fn files() -> ScanOptions {
    let mut options = ScanOptions::default();
    options.kind = Some(Kind::File);
    options
}

fn listed(found: &[Found]) -> Vec<(Vec<u8>, Known)> {
    let known = |found: &Found| {
        let inode = found.inode();
        Known { kind: inode.kind(), size: inode.size, uid: inode.uid, number: inode.number() }
    };
    found.iter().map(|found| (found.path().to_vec(), known(found))).collect()
}

async fn write(fs: &Fs, path: impl AsRef<[u8]>, bytes: usize) {
    let file = fs.create(path, attributes()).await.expect("made");
    file.write_at(0, &vec![1; bytes]).await.expect("written");
    file.close().await.expect("closed");
}

/// Makes a random tree. One file stays open, with a size that only its array knows.
async fn grow(tree: &Tree) -> (Model, daos_dsp::File<Container<SimEnv>>) {
    let (fs, mut model, mut folders) = (&tree.fs, Model::new(), vec![Vec::new()]);
    for number in 0..120 {
        let name = [&b"\xff\n"[..], b"!", b"plain", &[b'n'; 250]][tree.below(4)];
        let path =
            [&folders[tree.below(folders.len())], &b"/"[..], name, format!("{number}").as_bytes()].concat();
        let (uid, choice) = (tree.below(3) as u32, tree.below(8));
        let linkable = model.iter().filter(|(_, known)| known.kind != Kind::Directory).nth(tree.below(4));
        if let (0, Some((existing, known))) = (choice, linkable) {
            fs.link(existing, &path).await.expect("linked");
            model.insert(path, known.clone());
            continue;
        }
        let (kind, size) = match choice {
            1 | 2 => (Kind::Directory, 0),
            3 => (Kind::Symlink, [1, 900][tree.below(2)]),
            4 => (Kind::Fifo, 0),
            _ => (Kind::File, [0, 100, 3000, 9000][tree.below(4)]),
        };
        let mut new = NewEntry::new(kind, Attributes::new(0o755, uid, 7));
        new.target = vec![b'.'; size];
        let number = fs.make(&path, &new).await.expect("made").number();
        if kind == Kind::File {
            let file = fs.open(&path).await.expect("opened");
            file.write_at(0, &vec![1; size]).await.expect("written");
            file.close().await.expect("closed");
        }
        folders.extend((kind == Kind::Directory).then(|| path.clone()));
        model.insert(path, Known { kind, size: size as u64, uid, number });
    }
    let open = fs.create("/open", attributes()).await.expect("made");
    open.write_at(1 << 20, b"x").await.expect("written");
    let number = open.stat().await.expect("there").number();
    model.insert(b"/open".to_vec(), Known { kind: Kind::File, size: (1 << 20) + 1, uid: 1000, number });
    (model, open)
}

/// Bytes, files and folders of some names.
fn sum<'a>(names: impl Iterator<Item = &'a Known>) -> (u64, u64, u64) {
    let once: BTreeMap<_, _> = names.map(|known| (known.number, known)).collect();
    let folders = once.values().filter(|known| known.kind == Kind::Directory).count() as u64;
    (once.values().map(|known| known.size).sum(), once.len() as u64 - folders, folders)
}

async fn compare(fs: &Fs, model: &Model, top: &[u8]) {
    let prefix = [top, b"/"].concat();
    let below = || model.iter().filter(|(path, _)| path.starts_with(&prefix));
    let expected = |admits: &dyn Fn(&[u8], &Known) -> bool| -> Vec<_> {
        below()
            .filter(|(path, known)| admits(path, known))
            .map(|(path, known)| (path.clone(), known.clone()))
            .collect()
    };
    assert_eq!(listed(&scanned(fs, &prefix, ScanOptions::default()).await), expected(&|_, _| true));

    let mut options = ScanOptions::default();
    (options.uid, options.larger_than, options.depth_max) = (Some(1), Some(100), Some(2));
    let depth = |path: &[u8]| path[top.len()..].iter().filter(|byte| **byte == b'/').count();
    let wanted = expected(&|path, known| known.uid == 1 && known.size > 100 && depth(path) <= 2);
    assert_eq!(listed(&scanned(fs, &prefix, options).await), wanted);

    let usage = async |by| {
        let scan = fs.scan(&prefix, ScanOptions::default()).await.expect("begun");
        scan.usage(by, |_| {}).await.expect("summed")
    };
    let parts = |usage: &daos_dsp::scan::Usage| (usage.bytes, usage.files, usage.folders);
    let by_user = usage(GroupBy::User).await;
    assert_eq!(parts(&by_user.total), sum(below().map(|(_, known)| known)));
    for uid in below().map(|(_, known)| known.uid) {
        let own = below().map(|(_, known)| known).filter(|known| known.uid == uid);
        assert_eq!(parts(&by_user.rows[&Subject::Owner(uid)]), sum(own));
    }
    let by_folder = usage(GroupBy::Folder(2)).await;
    let folders = expected(&|path, known| known.kind == Kind::Directory && depth(path) <= 2);
    assert_eq!((by_folder.total, by_folder.rows.len()), (by_user.total, folders.len()));
    for (folder, _) in folders {
        let inside = |path: &[u8]| path.starts_with(&[&folder[..], b"/"].concat());
        let outside: BTreeSet<_> =
            below().filter(|(path, _)| !inside(path)).map(|(_, known)| known.number).collect();
        let own = || below().filter(|(path, _)| inside(path)).map(|(_, known)| known);
        // A file that also has a name elsewhere may count there.
        let (least, most) = (sum(own().filter(|known| !outside.contains(&known.number))), sum(own()));
        let row = parts(&by_folder.rows[&Subject::Folder(folder.clone())]);
        assert!(least <= row && row <= most && row.2 == most.2, "{least:?} {row:?} {most:?}");
    }
}

#[test]
fn scans_and_sums_agree_with_the_model_and_a_purge_leaves_only_folders() {
    for (seed, packed) in [(1, true), (2, false)] {
        let cluster = Cluster::formatted(seed, 3, packed);
        cluster.run(&cluster.client(), async |tree| {
            let ((model, _open), fs) = (grow(&tree).await, &tree.fs);
            let folders = model.iter().filter(|(_, known)| known.kind == Kind::Directory);
            for top in [&Vec::new()].into_iter().chain(folders.map(|(path, _)| path).take(2)) {
                compare(fs, &model, top).await;
            }
            let past = tree.mount_at(tree.container.settle(Epoch::MAX, true).await.expect("settled")).await;

            let mut found = scanned(fs, b"/", ScanOptions::default()).await;
            found.retain(|found| found.inode().kind() != Kind::Directory);
            let outcomes = fs.purge().expect("timed").remove(&found).await.expect("purged");
            for (found, outcome) in found.iter().zip(outcomes) {
                let expected = match found.inode().kind() {
                    Kind::Fifo => Purged::Protected,
                    _ if found.path() == b"/open" => Purged::InUse,
                    _ => Purged::Removed,
                };
                assert_eq!(outcome, expected);
            }
            let mut only_pipes = ScanOptions::default();
            only_pipes.kind = Some(Kind::Fifo);
            let pipes = scanned(fs, b"/", only_pipes).await;
            let outcomes = fs.purge().expect("timed").remove(&pipes).await.expect("purged");
            assert!(!pipes.is_empty() && outcomes.iter().all(|outcome| *outcome == Purged::Removed));
            let mut left = model.clone();
            left.retain(|path, known| known.kind == Kind::Directory || path == b"/open");
            compare(fs, &left, b"").await;
            compare(&past, &model, b"").await;
        });
    }
}

#[test]
fn a_spread_folder_costs_few_requests_and_its_scan_outlasts_a_crash() {
    const FILES: usize = 4800;
    let (cluster, counts) = (Cluster::new(3, 3), Rc::new(RefCell::new(Vec::new())));
    let client = cluster.client();
    let counted = client.clone();
    cluster.run(&client, move |tree| async move {
        let large = tree.fs.mkdir("/large", attributes()).await.expect("made");
        let new = NewEntry::new(Kind::File, attributes());
        for names in Vec::from_iter((0..FILES).map(|number| format!("{number}"))).chunks(32) {
            for made in join_all(names.iter().map(|name| large.make(name.as_bytes(), &new))).await {
                made.expect("made");
            }
        }
        assert!(large.documents().len() > 1, "it has not spread");
        tree.fs.mkdir_all("/large/inner/empty", attributes()).await.expect("made");
        let before = counted.messages();
        assert_eq!(scanned(&tree.fs, b"/large/inner", ScanOptions::default()).await.len(), 1);
        assert!(counted.messages() - before < 40, "a small tree costs as much as its container");
        assert_eq!(scanned(&tree.fs, b"/", files()).await.len(), FILES);
        assert!(counted.messages() - before < FILES as u64 / 4, "{}", counted.messages() - before);
    });
    let (scanner, noted) = (cluster.client(), counts.clone());
    begin_until_ready(&cluster, &scanner, move |tree, is_ready| {
        let noted = noted.clone();
        async move {
            is_ready.set(true);
            let found = scanned(&tree.fs, b"/", files()).await;
            noted.replace(vec![found.len(), BTreeSet::from_iter(found.iter().map(Found::path)).len()]);
        }
    });
    let before = scanner.messages();
    cluster.sim.run_until(MINUTE, || scanner.messages() > before + 40).expect("it scans");
    assert!(counts.borrow().is_empty());
    cluster.restart(Loss::Power);
    cluster.sim.run_until(MINUTE, || !counts.borrow().is_empty()).expect("it ends");
    assert_eq!(counts.take(), [FILES, FILES]);
}

#[test]
fn forged_entries_lead_neither_in_a_circle_nor_out_of_the_tree() {
    let cluster = Cluster::new(2, 2);
    cluster.run(&cluster.client(), async |tree| {
        let folder = tree.fs.mkdir("/a", attributes()).await.expect("made");
        let open = |object| Document::open(&Container::new(&tree.container), object).expect("a document");
        let akey = daos_dsp::layout::akey::ATTRIBUTES;
        let entry = open(tree.fs.root().object()).fetch(Epoch::MAX, b"a", &[akey]).await.expect("read");
        let entry = entry.into_iter().find_map(|fetched| fetched.value()).expect("an entry");
        open(folder.object()).update(Epoch::MAX, b"again", &[(akey, &entry)]).await.expect("written");
        assert_eq!(scanned(&tree.fs, b"/", ScanOptions::default()).await.len(), 2);
        open(folder.object()).update(Epoch::MAX, b"../etc", &[(akey, &entry)]).await.expect("written");
        let mut scan = tree.fs.scan(b"/a", ScanOptions::default()).await.expect("begun");
        assert!(matches!(scan.next().await, Err(FsError::Corrupt(_))));
    });
}

/// Ways in which a user comes back to the file `top/old/f`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Return {
    Overwrite,
    WriteArray,
    Append,
    Touch,
    Replace,
    Rename,
    Link,
    MoveFolder,
    /// It leaves a symbolic link in its place.
    MoveAndLink,
    Open,
    OpenOnMount,
    WriteBack,
}

impl Return {
    const ALL: [Self; 12] = [
        Self::Overwrite,
        Self::WriteArray,
        Self::Append,
        Self::Touch,
        Self::Replace,
        Self::Rename,
        Self::Link,
        Self::MoveFolder,
        Self::MoveAndLink,
        Self::Open,
        Self::OpenOnMount,
        Self::WriteBack,
    ];

    /// Does it, and then has `purge` go on. Returns the path that the file had in between, or an error if it had gone before.
    async fn run(self, tree: &Tree, top: &str, purge: impl Future<Output = ()>) -> Result<String, FsError> {
        let (fs, mut path) = (&tree.fs, format!("{top}/old/f"));
        let (mut open, mut on_mount) = (None, None);
        match self {
            Self::Overwrite | Self::WriteArray | Self::Append => {
                let file = fs.open(&path).await?;
                match self {
                    Self::Append => file.append(IoBuffer::copy_of(b"new")).await.1.map(drop)?,
                    _ => file.write_at(if self == Self::Overwrite { 0 } else { 5000 }, b"new").await?,
                }
                file.close().await?;
            }
            Self::Touch => {
                let mut changes = Changes::default();
                changes.accessed = Some(Timestamp { seconds: 1, nanoseconds: 0 });
                fs.open_directory(format!("{top}/old")).await?.apply(b"f", &changes).await?;
            }
            Self::Replace => {
                write(fs, format!("{top}/new"), 9000).await;
                fs.rename(format!("{top}/new"), &path).await?;
            }
            Self::Rename => {
                fs.rename(&path, format!("{top}/away")).await?;
                fs.rename(format!("{top}/away"), &path).await?;
            }
            Self::Link => fs.link(&path, format!("{top}/link")).await?,
            Self::MoveFolder | Self::MoveAndLink => {
                fs.rename(top, format!("{top}-saved")).await?;
                if self == Self::MoveAndLink {
                    fs.symlink(format!("{top}-saved"), top, attributes()).await?;
                }
                path = format!("{top}-saved/old/f");
            }
            Self::Open => open = Some(fs.open(&path).await?),
            Self::OpenOnMount | Self::WriteBack => {
                let mount = mount(tree, true);
                let mut node = mount.root();
                for name in path.split('/').skip(1) {
                    let found = mount.lookup(&node, name.as_bytes()).await?.0;
                    match found {
                        Some(found) => node = found.0,
                        None => return mount.end().await.and(Err(FsError::NotFound(path))),
                    }
                }
                if let Err(error) = mount.open(&node).await {
                    return mount.end().await.and(Err(error));
                }
                if self == Self::WriteBack {
                    mount.write(&node, 5000, b"new").await?;
                    mount.close(&node).await?;
                }
                on_mount = Some((mount, node));
            }
        }
        let is_there = if on_mount.is_some() { Ok(()) } else { fs.stat(&path).await.map(drop) };
        purge.await;
        if let Some((mount, node)) = on_mount {
            if self == Self::OpenOnMount {
                mount.close(&node).await?;
            }
            mount.end().await?;
        }
        drop(open);
        is_there.map(|()| path)
    }
}

/// Stops a purge at one point after the other, while a user comes back. Returns the ways in which the user has lost the file.
fn losses(seed: u64, ways: &[Return], defect: Option<Defect>) -> Vec<Return> {
    let cluster = Cluster::formatted(seed, 3, seed < 2);
    defect.into_iter().for_each(|defect| cluster.sim.plant(defect));
    let ways = ways.to_vec();
    cluster.run(&cluster.client(), async move |purger| {
        let (user, mut lost) = (purger.with_new_handle().await, Vec::new());
        for way in ways {
            let mut rescues = 0;
            for polls in 0.. {
                let top = format!("/{way:?}{polls}");
                purger.fs.mkdir_all(format!("{top}/old"), attributes()).await.expect("made");
                for name in ["f", "other"] {
                    write(&purger.fs, format!("{top}/old/{name}"), 9000).await;
                }
                let (found, outcome) = (scanned(&purger.fs, top.as_bytes(), files()).await, Cell::new(None));
                let mut purge = pin!(async {
                    let outcomes = purger.fs.purge().expect("timed").remove(&found).await.expect("purged");
                    assert!(
                        outcomes[1] == Purged::Removed
                            || matches!(way, Return::MoveFolder | Return::MoveAndLink),
                        "{way:?}"
                    );
                    outcome.set(Some(outcomes[0]));
                });
                if let Either::First(()) = race(purge.as_mut(), after_polls(polls)).await {
                    assert_eq!(outcome.get(), Some(Purged::Removed));
                    break;
                }
                let kept = way.run(&user, &top, purge.as_mut()).await;
                if outcome.get().is_none() {
                    purge.await;
                }
                match kept {
                    Ok(path) if user.fs.stat(&path).await.is_err() => lost.push(way),
                    Ok(_) | Err(FsError::NotFound(_)) => {}
                    Err(error) => panic!("{way:?}: {error}"),
                }
                rescues += u32::from(outcome.get() != Some(Purged::Removed));
            }
            assert!(defect.is_some() || rescues > 1, "{way:?} was no race");
        }
        lost.dedup();
        lost
    })
}

/// Ends when its task has been woken so often.
async fn after_polls(mut polls: u32) {
    std::future::poll_fn(|_| match polls.checked_sub(1) {
        Some(left) => {
            polls = left;
            std::task::Poll::Pending
        }
        None => std::task::Poll::Ready(()),
    })
    .await
}

#[test]
fn a_purge_keeps_a_file_whose_user_comes_back_at_any_point() {
    for seed in [1, 2] {
        assert_eq!(losses(seed, &Return::ALL, None), [], "seed {seed}");
    }
    let ways = [Return::Overwrite, Return::Replace, Return::WriteBack];
    assert_eq!(losses(1, &ways, Some(BLIND_PURGE)), ways, "the check sees nothing");
    let ways = [Return::MoveFolder];
    assert_eq!(losses(1, &ways, Some(UNANCHORED_PURGE)), ways, "the check sees nothing");
}

#[test]
fn moves_of_other_folders_do_not_hold_a_purge_up() {
    let cluster = Cluster::new(2, 2);
    cluster.run(&cluster.client(), async |tree| {
        for folder in ["/old", "/0"] {
            tree.fs.mkdir(folder, attributes()).await.expect("made");
        }
        write(&tree.fs, "/old/f", 1).await;
        let (found, mut purge) = (scanned(&tree.fs, b"/old", files()).await, tree.fs.purge().expect("timed"));
        let mut purged = pin!(purge.remove(&found));
        for moves in 0.. {
            if let Either::First(outcomes) = race(purged.as_mut(), after_polls(0)).await {
                assert_eq!(outcomes, Ok(vec![Purged::Removed]));
                break;
            }
            tree.fs.rename(format!("/{moves}"), format!("/{}", moves + 1)).await.expect("moved");
        }
    });
}

#[test]
fn the_file_of_a_dead_writer_counts_as_written_when_a_purge_meets_it() {
    let cluster = Cluster::new(1, 3);
    let writer = cluster.client();
    begin_until_ready(&cluster, &writer, async |tree, is_ready| {
        let file = tree.fs.create("/f", attributes()).await.expect("made");
        file.write_at(1 << 20, b"last").await.expect("written");
        is_ready.set(true);
        std::future::pending().await
    });
    let purge = async |tree: Tree| {
        let found = scanned(&tree.fs, b"/f", files()).await;
        let outcomes = tree.fs.purge().expect("timed").remove(&found).await.expect("purged");
        let after = tree.fs.stat("/f").await.ok();
        (outcomes[0], after.map(|after| (after.size, after.modified > found[0].inode().modified)))
    };
    assert_eq!(cluster.run(&cluster.client(), purge), (Purged::InUse, Some(((1 << 20) + 4, false))));
    writer.kill(Loss::Process);
    cluster.run(&cluster.client(), async |tree| tree.sleep(MINUTE).await);
    assert_eq!(cluster.run(&cluster.client(), purge), (Purged::InUse, Some(((1 << 20) + 4, true))));
    assert_eq!(cluster.run(&cluster.client(), purge), (Purged::Removed, None));
}
