//! The successor's steps.

use std::{collections::HashSet, io, os::fd::OwnedFd, rc::Rc, time::Duration};

use daos::{Bytes, Client, DaosError, Epoch};
use daos_program::output::Failure;
use daos_xstream::{Clock, Env, join_all, timeout};

use super::{
    image::{Image, ParkedImage, VERSION, VERSION_BEFORE, ViewImage, damaged},
    tables::{
        Import, {self},
    },
};
use crate::{
    calls::{attributes, kernel::Kernel},
    fuse::{Device, Features, Invalidator, Request},
    process::{
        arguments::Mount,
        keeper::link::{Order, Report},
        orders::{Orders, RELEASE},
    },
    state::{
        ledger::Ledger,
        mappings,
        nodes::ROOT,
        parking::Parked,
        session::{Session, View, Way},
        tree::Tree,
    },
};

/// How long the engines have to show the file systems. Calls wait meanwhile.
const MOUNTING_MAX: Duration = Duration::from_secs(3);

/// Takes the mount over from the old server, and serves it whenever the client runs.
pub fn take(client: &Client, mount: &Mount, orders: &Rc<Orders>) -> Result<Rc<Kernel>, Failure> {
    orders.report(&Report::Ready { release: RELEASE.to_owned(), versions: vec![VERSION_BEFORE, VERSION] })?;
    let (Order::Restore, mut descriptors) = orders.wait() else { return Err(damaged().into()) };
    // An image of the version before comes without originals.
    let originals = if descriptors.len() > 2 { descriptors.pop() } else { None };
    let [device, image] = <[OwnedFd; 2]>::try_from(descriptors).map_err(|_| damaged())?;
    let (mut device, mut image) = (Device::new(device)?, Image::read(image)?);
    let parked = |ParkedImage { request, is_interrupted, had_no_locks }| {
        Ok(Parked { request: Request::new(Bytes::from(request))?, is_interrupted, had_no_locks })
    };
    let parked = image.parked.drain(..).map(parked).collect::<io::Result<Vec<_>>>()?;
    let ledger = Ledger::of_mount(mount, orders, &mut device, Features(image.features), originals)?;
    let tree = restore(client, mount, (&device, ledger), image)?;
    // From here on nothing can fail, and nothing runs before the client does.
    let kernel = Kernel::serve(device, Rc::new(tree))?;
    orders.report(&Report::Restored)?;
    let (Order::Go, _) = orders.wait() else { return Err(damaged().into()) };
    orders.report(&Report::Serving)?;
    kernel.run(parked);
    // A page without a copy would be stored whole. It gets one when the kernel reads it again.
    let copied = HashSet::<u64>::from_iter(kernel.tree.originals.nodes());
    mappings::drop_mapped_pages(&kernel.tree, |node| !copied.contains(&node));
    kernel.tree.ledger.leave(&kernel.tree.will());
    let (tree, orders) = (kernel.tree.clone(), orders.clone());
    super::claim(&kernel.tree, async move || {
        let _ = orders.report(&Report::Claimed);
        // So the root can be shown while no engine answers.
        if let Ok(root) = tree.nodes.get(ROOT) {
            let _ = attributes::stat_root(&tree, &root).await;
        }
    });
    Ok(kernel)
}

fn restore(
    client: &Client,
    mount: &Mount,
    (device, ledger): (&Device, Ledger),
    mut image: Image,
) -> Result<Tree, Failure> {
    let settings = Mount { residents: image.residents, ..mount.clone() };
    let clock = client.env().clock();
    let opened = timeout(
        clock,
        clock.now() + MOUNTING_MAX,
        open(client, &settings, (&image.handles, &image.later.way), &image.views),
    );
    let silence =
        || Failure::new(110, "no engine answers the new program; dmg system check says what is wrong");
    let (session, views) = client.block_on(opened).map_err(|_| silence())??;
    let mut import = Import { views: Vec::new(), entries: Vec::new() };
    for (view, image) in views.into_iter().zip(image.views) {
        let (view, nodes) = match view {
            Some(view) => (view.clone(), view.fs.adopt(image.mount)),
            None => {
                let lost = session.spare_view();
                (lost.clone(), lost.fs.adopt_lost(image.mount))
            }
        };
        import.views.push((view, nodes.map_err(DaosError::from)?));
    }
    session.top.follow(std::mem::take(&mut image.later.way))?;
    let mut tree = Tree::new(
        client.clone(),
        session,
        settings,
        Features(image.features),
        (Invalidator::start(device)?, ledger),
    );
    (tree.handovers, tree.restarts) = (image.handovers + 1, image.later.restarts);
    tree.has_lost_changes.set(image.has_lost_changes);
    tree.exports.is_used.set(image.serves_handles);
    tables::restore(&mut tree, import, image.tables, image.later)?;
    client
        .block_on(timeout(clock, clock.now() + MOUNTING_MAX, record_locks(&tree)))
        .map_err(|_| silence())??;
    Ok(tree)
}

/// Writes the locks into the ledger. The old server has stored them all.
async fn record_locks(tree: &Tree) -> Result<(), Failure> {
    let session = tree.session();
    let own = session.container.handle().public_name().as_u128();
    let mut entries =
        Vec::from_iter(tree.files.image(|file| file.entry.clone()).into_iter().map(|(_, entry)| entry));
    entries.retain(|entry| tree.ledger.is_on() && entry.locks.owners() > 0 && !entry.view.is_lost());
    entries.sort_by_key(|entry| entry.number);
    entries.dedup_by_key(|entry| entry.number);
    let stored =
        join_all(entries.iter().map(|entry| session.top.files.locks_of(entry.node().object()))).await;
    for (entry, stored) in entries.iter().zip(stored) {
        let locks = stored?.into_iter().filter(|(handle, ..)| *handle == own);
        entry
            .locks
            .record(&tree.ledger, |granted| locks.for_each(|(_, kind, lock)| granted.lock(kind, lock)));
    }
    Ok(())
}

/// Returns the session, and for each image its view. `None`: its handle was evicted, or its snapshot or moment has gone.
async fn open(
    client: &Client,
    settings: &Mount,
    (handles, way): (&[u8], &Way),
    views: &[ViewImage],
) -> Result<(Session, Vec<Option<Rc<View>>>), Failure> {
    let (top, others) = views.split_first().ok_or_else(damaged)?;
    let settings = &Mount { is_read_only: top.is_read_only, ..settings.clone() };
    let session =
        Session::inherit(client.container_from_bytes(handles)?, top.epoch.map(Epoch), settings).await?;
    let snapshot = async |view: &ViewImage| {
        let Some(past) = view.past() else { return Ok(None) };
        match session.view_behind(past, way).await.map_err(Failure::from) {
            Err(failure) if failure.is_gone => Ok(None),
            opened => opened.map(Some),
        }
    };
    let others = join_all(others.iter().map(snapshot)).await;
    let views = [Ok(Some(session.top.clone()))].into_iter().chain(others).collect::<Result<_, _>>()?;
    Ok((session, views))
}
