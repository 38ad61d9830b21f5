//! Ordinary users. Each container has one writer, so its model is exact.

use std::{collections::BTreeMap, time::Duration};

use daos::{
    Acl, Anchor, Container, ContainerKind, ContainerProperties, DaosError, Epoch, FormatOptions, FsError,
    OpenOptions, Ownership, Pool,
};
use daos_dsp::{Kind, NewEntry};
use daos_xstream::{Clock, Env};
use daos_xstream_sim::SimEnv;

use super::{Known, Promise, ROGUE, SECRET};
use crate::mounts::{
    history::{below, pause},
    system::{Files, attributes, mount},
};

/// How long a step may take.
const STEP_MAX: Duration = Duration::from_secs(5);
/// The same where the rogue may read. A change waits until the rogue's read leases have run out.
const STEP_BESIDE_READER_MAX: Duration = Duration::from_secs(15);
const SNAPSHOTS_KEPT: usize = 2;

type Tree = BTreeMap<Vec<u8>, Vec<u8>>;

/// The model of a container.
#[derive(Default)]
pub(super) struct Home {
    label: String,
    /// The rogue may read it.
    is_shown: bool,
    tree: Tree,
    snapshots: BTreeMap<Epoch, Tree>,
    attributes: Vec<(String, Vec<u8>)>,
    lists: Option<(Ownership, ContainerProperties)>,
    /// The last commit, if it is transactional.
    committed: Option<Epoch>,
}

struct User<'a> {
    env: &'a SimEnv,
    pool: &'a Pool<SimEnv>,
    known: &'a Known,
    home: Home,
}

/// Makes the container of this number. Odd ones are transactional.
pub(super) async fn make(
    env: &SimEnv,
    pool: &Pool<SimEnv>,
    known: &Known,
    number: usize,
) -> Result<(), DaosError> {
    let home =
        Home { label: format!("home{number}"), is_shown: known.is_reader && number < 2, ..Home::default() };
    let kind = [ContainerKind::Timed, ContainerKind::Transactional][number % 2];
    let properties = ContainerProperties { kind, ..ContainerProperties::default() };
    pool.container_create_posix_with(Some(&home.label), properties, FormatOptions::default()).await?;
    let container = pool
        .container_open(
            &home.label,
            OpenOptions { capabilities: daos::Capabilities::ALL, ..OpenOptions::WRITE },
        )
        .await?;
    if home.is_shown {
        let reader = format!("A::{ROGUE}@:r").parse().expect("an entry");
        container
            .handle()
            .set_acl(Acl::try_from([Acl::private().entries(), &[reader]].concat()).expect("a list"))
            .await?;
    }
    let mut user = User { env, pool, known, home };
    user.home.lists = Some(lists_of(&container).await?);
    user.set_attribute(&container).await?;
    user.write(&container).await?;
    known.homes[number].set(user.home);
    container.close().await
}

/// Works until the run ends. After that it only compares the container with its model.
pub(super) async fn work(
    env: &SimEnv,
    pool: &Pool<SimEnv>,
    known: &Known,
    number: usize,
) -> Result<(), DaosError> {
    let mut user = User { env, pool, known, home: known.homes[number].take() };
    known.handles.borrow_mut().insert(pool.handle().handle());
    loop {
        let (is_last, mut begun) = (known.model.is_ending.get(), env.clock().now());
        let container = pool.container_open(&user.home.label, OpenOptions::WRITE).await?;
        known.handles.borrow_mut().insert(container.handle().handle());
        for step in 0..if is_last { 0 } else { 4 } {
            let dice = below(env, 8);
            match dice {
                0 | 1 => user.snapshot(&container).await?,
                2 => user.set_attribute(&container).await?,
                3 => user.make_and_destroy().await?,
                _ => user.write(&container).await?,
            }
            user.check_time(env.clock().now().since(begun), &format!("step {step} of kind {dice}"));
            known.model.operations.update(|operations| operations + 1);
            pause(env, below(env, 400)).await;
            begun = env.clock().now();
        }
        user.compare(&container).await?;
        container.close().await?;
        user.check_time(env.clock().now().since(begun), "a comparison");
        if is_last {
            known.homes[number].set(user.home);
            return Ok(());
        }
    }
}

async fn lists_of(container: &Container<SimEnv>) -> Result<(Ownership, ContainerProperties), DaosError> {
    Ok((container.handle().get_acl().await?, container.handle().query().await?.properties))
}

async fn tree_of(files: &Files) -> Result<Tree, FsError> {
    let (mut tree, mut anchor) = (Tree::new(), Some(Anchor::default()));
    while let Some(from) = anchor {
        let page = files.root().list(&from, 100).await?;
        for name in page.items {
            let bytes = files.root().read_file(&name).await?;
            tree.insert(name, bytes);
        }
        anchor = page.next;
    }
    Ok(tree)
}

impl User<'_> {
    /// What all names and bytes begin with. The rogue must never see the secret one.
    fn mark(&self) -> &'static str {
        if self.home.is_shown { "shown" } else { SECRET }
    }

    fn bytes(&self, length: usize) -> Vec<u8> {
        format!("{}{}", self.mark(), self.known.model.next()).bytes().cycle().take(length).collect()
    }

    fn check_time(&self, taken: Duration, what: &str) {
        if taken > if self.home.is_shown { STEP_BESIDE_READER_MAX } else { STEP_MAX } {
            self.known
                .model
                .breach(Promise::OthersGoOn, format!("{}: {what} took {taken:?}", self.home.label));
        }
    }

    /// Replaces a file, through the library or through a mount with write-back.
    async fn write(&mut self, container: &Container<SimEnv>) -> Result<(), DaosError> {
        let name = format!("{}{}", self.mark(), below(self.env, 3)).into_bytes();
        let (files, bytes) = (container.mount().await?, self.bytes([30, 5000, 40_000][below(self.env, 3)]));
        if self.home.tree.remove(&name).is_some() {
            files.root().unlink(&name).await?;
        }
        if files.is_timed() && below(self.env, 2) == 0 {
            let mount = mount(files, true);
            let (file, ..) =
                mount.create(&mount.root(), &name, NewEntry::new(Kind::File, attributes())).await?;
            mount.write(&file, 0, &bytes).await?;
            mount.close(&file).await?;
            mount.end().await?;
        } else {
            let file = files.create([b"/", &name[..]].concat(), attributes()).await?;
            file.write_at(0, &bytes).await?;
            file.close().await?;
            let epoch = files.sync().await?;
            self.home.committed = (!files.is_timed()).then_some(epoch);
        }
        self.home.tree.insert(name, bytes);
        Ok(())
    }

    async fn snapshot(&mut self, container: &Container<SimEnv>) -> Result<(), DaosError> {
        self.home.snapshots.insert(container.snapshot_create(None).await?, self.home.tree.clone());
        if self.home.snapshots.len() > SNAPSHOTS_KEPT {
            container.snapshot_destroy(self.home.snapshots.pop_first().expect("there are some").0).await?;
        }
        Ok(())
    }

    async fn set_attribute(&mut self, container: &Container<SimEnv>) -> Result<(), DaosError> {
        let (name, value) = (self.mark().to_owned(), self.bytes(100));
        container.handle().attributes_set(vec![(name.clone(), Some(value.clone()))]).await?;
        self.home.attributes = vec![(name, value)];
        Ok(())
    }

    /// The rogue may see its UUID, and make a container of that UUID afterwards.
    async fn make_and_destroy(&self) -> Result<(), DaosError> {
        let label = format!("brief{}", below(self.env, usize::MAX));
        self.pool.container_create_posix(Some(&label), FormatOptions::default()).await?;
        let container = self.pool.container_open(&label, OpenOptions::WRITE).await?;
        container.mount().await?.mkdir(format!("/{SECRET}"), attributes()).await?;
        container.close().await?;
        self.pool.container_destroy(&label, false).await
    }

    async fn compare(&self, container: &Container<SimEnv>) -> Result<(), DaosError> {
        let (home, hce) = (&self.home, container.epochs().await?.container_hce);
        let expect = |is_right: bool, what: &str| {
            if !is_right {
                self.known
                    .model
                    .breach(Promise::OthersAreUntouched, format!("{}: {what} changed", home.label));
            }
        };
        expect(home.committed.is_none_or(|committed| committed == hce), "the committed epoch");
        expect(Some(lists_of(container).await?) == home.lists, "the owner, list or properties");
        expect(container.handle().attributes_get(Vec::new()).await? == home.attributes, "the attributes");
        expect(container.snapshots().await?.iter().eq(home.snapshots.keys()), "the list of snapshots");
        let present = async { Ok::<_, DaosError>(tree_of(&container.mount().await?).await?) }.await;
        expect(
            present.as_ref().is_ok_and(|tree| *tree == home.tree),
            &format!("the files ({:?})", present.as_ref().err()),
        );
        // These are the numbers of the objects that the rogue mostly writes.
        let objects = container.list_objects(daos::At::Auto, None).rest().await?;
        expect(objects.iter().all(|object| object.caller() != (0, 1, 1)), "the list of objects");
        for (epoch, tree) in &home.snapshots {
            expect(tree_of(&container.mount_at(*epoch).await?).await? == *tree, "a snapshot");
        }
        Ok(())
    }
}
