//! An open folder that is read, while others change it.
//!
//! # Invariants
//!
//! * The offset of a name is its number in the order in which the names were given, whatever has changed before it.
//! * The kernel may go on anywhere within the last answer, so its names are kept until a request begins behind them. A request from
//!   further back reads from the beginning again, and skips.
//! * Attributes are looked up by the request that gives them: the kernel takes them for those of now.

use std::{cell::RefCell, rc::Rc};

use daos::{Epoch, FsError, fs::Kind};
use daos_xstream::{Time, join_all};
use zerocopy::IntoBytes;

use crate::{
    calls::{Call, past},
    errors::{EIO, ESTALE, Refused},
    fuse::abi::{Dirent, EntryOut, FOPEN_CACHE_DIR, FOPEN_KEEP_CACHE, OpenOut, TransferIn, opcode},
    state::{
        answers::{
            Opened, Outcome, Reply, {self},
        },
        listing::{Listing, OWN_NAMES, Window},
        nodes::{Entry, ROOT, SNAPSHOTS, ino_of},
        session::Past,
        tree::Tree,
    },
};

/// An answer that is being filled.
struct Page {
    body: Vec<u8>,
    lookups: Vec<u64>,
    room: usize,
    /// `READDIRPLUS`: each name comes with an entry, which counts as a lookup.
    has_entries: bool,
}

impl Page {
    fn bytes_of(&self, name: &[u8]) -> usize {
        let entry = if self.has_entries { size_of::<EntryOut>() } else { 0 };
        entry + size_of::<Dirent>() + name.len().next_multiple_of(8)
    }

    /// As many of the names as there is room for.
    fn fitting<'a>(&self, names: impl Iterator<Item = &'a [u8]>) -> impl Iterator<Item = &'a [u8]> {
        let mut left = self.room - self.body.len();
        names.take_while(move |name| {
            left.checked_sub(self.bytes_of(name)).inspect(|rest| left = *rest).is_some()
        })
    }

    fn add(&mut self, offset: u64, name: &[u8], (ino, kind): (u64, Kind), entry: impl FnOnce() -> EntryOut) {
        let end = self.body.len() + self.bytes_of(name);
        if self.has_entries {
            let entry = entry();
            self.lookups.extend((entry.node != 0).then_some(entry.node));
            self.body.extend_from_slice(entry.as_bytes());
        }
        let dirent = Dirent {
            ino,
            next_offset: offset + 1,
            name_len: name.len() as u32,
            kind: kind.mode_bits() >> 12,
        };
        self.body.extend_from_slice(dirent.as_bytes());
        self.body.extend_from_slice(name);
        self.body.resize(end, 0);
    }
}

pub async fn open(tree: &Tree, call: &Call) -> Outcome {
    let handle = call.number();
    let is_past = matches!(&*begin(tree, call, handle).await?, Listing::Folder(folder, _) if folder.view.epoch.is_some());
    // After an eviction the root may show a newer snapshot.
    let flags = if is_past && (call.node() != ROOT || tree.is_without_opens) {
        FOPEN_CACHE_DIR | FOPEN_KEEP_CACHE
    } else {
        0
    };
    Ok(Reply { opened: Some(Opened::Folder(handle)), ..Reply::of(&OpenOut { handle, flags, unused: 0 }) })
}

async fn begin(tree: &Tree, call: &Call, handle: u64) -> Result<Rc<Listing>, Refused> {
    let listing = match call.node() {
        SNAPSHOTS => Listing::Snapshots(Box::pin(past::list(tree)).await?),
        number => {
            let folder = tree.nodes.get(number)?;
            past::check_owner(tree, call, &folder).await?;
            Listing::Folder(folder, RefCell::new(Window::beginning()))
        }
    };
    Ok(tree.listings.insert(handle, listing))
}

/// The listing of a folder that a killed server has opened. Counting names again would skip some if others were removed.
async fn begin_again(tree: &Tree, call: &Call, asked: &TransferIn) -> Result<Rc<Listing>, Refused> {
    let is_past = tree.nodes.get(call.node()).is_ok_and(|folder| folder.view.epoch.is_some());
    if asked.offset > OWN_NAMES && !is_past { Err(EIO) } else { begin(tree, call, asked.handle).await }
}

pub async fn release(tree: &Tree, call: &Call) -> Outcome {
    tree.listings.remove(call.arguments().take()?);
    Ok(Reply::default())
}

pub async fn read(tree: &Tree, call: &Call) -> Outcome {
    let asked: TransferIn = call.arguments().take()?;
    let listing = match tree.listings.get(asked.handle) {
        Ok(listing) => listing,
        Err(_) => Box::pin(begin_again(tree, call, &asked)).await?,
    };
    let has_entries = call.header().opcode == opcode::READDIRPLUS;
    let mut page = Page { body: Vec::new(), lookups: Vec::new(), room: asked.size as usize, has_entries };
    let (own, parent) = match &*listing {
        Listing::Folder(folder, _) => {
            let parent = folder.place().and_then(|(parent, _)| tree.nodes.get(parent).ok());
            (
                folder.ino,
                parent.map_or(if folder.number == ROOT { ROOT } else { SNAPSHOTS }, |parent| parent.ino),
            )
        }
        Listing::Snapshots(_) => (SNAPSHOTS, ROOT),
    };
    // The kernel asks for a page at least, so these fit.
    for (offset, name, ino) in [(0, &b"."[..], own), (1, b"..", parent)] {
        if offset >= asked.offset {
            page.add(offset, name, (ino, Kind::Directory), EntryOut::default);
        }
    }
    let offset = asked.offset.max(OWN_NAMES);
    match &*listing {
        Listing::Folder(folder, window) => read_folder(tree, folder, window, offset, &mut page).await?,
        Listing::Snapshots(snapshots) => Box::pin(read_snapshots(tree, snapshots, offset, &mut page)).await,
    }
    Ok(Reply { lookups: page.lookups, ..Reply::bytes(page.body) })
}

async fn read_folder(
    tree: &Tree,
    folder: &Entry,
    window: &RefCell<Window>,
    mut offset: u64,
    page: &mut Page,
) -> Result<(), Refused> {
    let (view, node) = (&folder.view, folder.node());
    if view.is_lost() {
        return Err(ESTALE);
    }
    // After `rewinddir` a program wants to see what there is now.
    if offset < window.borrow().first || offset == OWN_NAMES {
        window.replace(Window::beginning());
    }
    loop {
        let next = window.borrow_mut().advance(offset);
        if let Some(anchor) = next {
            let fetched = view.fs.list(&node, &anchor).await?;
            // A page that is skipped needs no attributes.
            let is_wanted = offset < window.borrow().first + fetched.items.len() as u64;
            let nodes = if is_wanted { view.fs.preload(&node, &fetched.items).await } else { Vec::new() };
            let mut window = window.borrow_mut();
            window.names.extend(fetched.items);
            (window.next, window.nodes) = (fetched.next, nodes);
            continue;
        }
        let names: Vec<Vec<u8>> =
            page.fitting(window.borrow().names.iter().map(Vec::as_slice)).map(<[u8]>::to_vec).collect();
        let found = join_all(names.iter().map(|name| view.fs.lookup(&node, name))).await;
        let absent_if_gone = |found| match found {
            Err(FsError::NotFound(_)) => Ok((None, Time(0))),
            found => found,
        };
        let found = found.into_iter().map(absent_if_gone).collect::<Result<Vec<_>, _>>()?;
        // An empty answer would end the listing, so it goes on if others have removed all of these.
        if !names.is_empty() && found.iter().all(|(found, _)| found.is_none()) {
            offset += names.len() as u64;
            continue;
        }
        for ((name, (found, until)), offset) in names.iter().zip(found).zip(offset..) {
            let Some((node, seen)) = found else { continue };
            page.add(offset, name, (ino_of(view, seen.inode.object), seen.inode.kind()), || {
                let entry = tree.nodes.found(view, node, &seen.inode, Some((folder.number, name.clone())));
                answers::named(tree, &entry, &seen, until)
            });
        }
        return Ok(());
    }
}

async fn read_snapshots(tree: &Tree, snapshots: &[(Vec<u8>, Epoch)], from: u64, page: &mut Page) {
    for ((name, epoch), offset) in snapshots.iter().zip(OWN_NAMES..).skip_while(|(_, offset)| *offset < from)
    {
        if page.body.len() + page.bytes_of(name) > page.room {
            return;
        }
        // It may have been destroyed meanwhile.
        if let Ok((view, seen)) = past::root_of(tree, Past::Snapshot(*epoch)).await {
            let identity = (ino_of(&view, seen.inode.object), Kind::Directory);
            page.add(offset, name, identity, || past::found(tree, &view, &seen));
        }
    }
}
