//! Making, removing and moving names.
//!
//! With write-back, the creates and unlinks in a folder are gathered under its write lease. All else goes through the library, after the
//! names and files that it depends on are stored. So a rename never shows a file without its content.
//! [`new_folders`](super::new_folders) stores a gathered `mkdir`.
//!
//! # Invariant
//!
//! * The library removes or moves only an inode whose node is prepared for that. A mount's own requests recall none of its leases.

use std::rc::Rc;

use bytes::Bytes;
use daos_types::ObjectId;
use daos_xstream::{Bug, Env, Time, boxed};

use super::{
    Inner, Mount, Node, Seen,
    attributes::Through,
    node::{Cached, Contents, Name, Own, Pending},
    room::room_beside_inode,
    storing::Reach,
};
use crate::{
    Attributes, File, Fs, FsError, Kind, NewEntry, RenameMode,
    attributes::xattrs,
    directory::{making::beside, path::check_name},
    error::shown,
    format::{folder::Touch, inode::akeys_without_data},
    lease::{Lease, Mode},
    timed::{
        links, names, rename,
        rename::Manner,
        spread,
        spread::{SPREAD_FROM, is_sampled},
    },
};

/// Names from which a folder spreads while its creates are gathered. In a folder that has spread they are not.
const SPREAD_GATHERED_FROM: usize = 16 * SPREAD_FROM;

/// A change of a name by the library. While it lasts, nothing is cached or gathered for the name.
struct Naming<'a, E: Env> {
    inner: &'a Inner<E>,
    parent: &'a Node<E>,
    name: &'a [u8],
    stamp: u64,
    /// The node that had the name.
    node: Option<Node<E>>,
    /// The folder's times, if the change is known to have set these.
    touch: Option<Touch>,
}

impl<E: Env> Naming<'_, E> {
    /// The change was made at `touch`, and has added or removed so many subfolders. The name is `value` now.
    fn succeed(mut self, value: Name, touch: Touch, subfolders: i32) {
        let Ok(folder) = self.parent.folder() else { return };
        // If the folder has spread unnoticed, the name can come back in a part, which this lease does not cover.
        let now = self.inner.now();
        let is_plain = |own: &Own| own.lease.as_ref().is_ok_and(|lease| lease.allows(Mode::Read, now));
        let knows_place = value != Name::Absent
            || self.inner.shared.parts.known(self.parent.object()).is_some()
            || folder.own.borrow().as_ref().is_some_and(is_plain);
        if knows_place && folder.busy.borrow().iter().filter(|busy| *busy == self.name).count() == 1 {
            let at = self.inner.shared.parts.place_of_new(&folder.directory.borrow().place_of(self.name));
            self.inner.cache.remember_name(self.parent, (at.document.id(), self.name), value, self.stamp);
        }
        folder.add_links(subfolders);
        self.touch = Some(touch);
    }
}

impl<E: Env> Drop for Naming<'_, E> {
    fn drop(&mut self) {
        let Ok(folder) = self.parent.folder() else { return };
        let place = folder.busy.borrow().iter().position(|busy| busy == self.name);
        folder.busy.borrow_mut().swap_remove(place.expect("the name was noted as busy"));
        self.inner.cache.touch(self.parent, self.touch.unwrap_or_else(|| Touch::at(self.inner.shared.now())));
        if self.touch.is_none() {
            folder.own.take();
        }
    }
}

impl<E: Env> Mount<E> {
    /// Makes an entry of any kind. Also tells until when no other client changes the name.
    #[boxed]
    pub async fn make(
        &self,
        parent: &Node<E>,
        name: &[u8],
        new: NewEntry,
    ) -> Result<(Node<E>, Seen, Time), FsError> {
        make(&self.0, parent, name, &new, false).await
    }

    /// Makes a regular file, and opens it.
    #[boxed]
    pub async fn create(
        &self,
        parent: &Node<E>,
        name: &[u8],
        new: NewEntry,
    ) -> Result<(Node<E>, Seen, Time), FsError> {
        make(&self.0, parent, name, &NewEntry { kind: Kind::File, ..new }, true).await
    }

    /// Makes a regular file without a name, and opens it.
    #[boxed]
    pub async fn create_unnamed(&self, parent: &Node<E>, new: NewEntry) -> Result<(Node<E>, Seen), FsError> {
        self.0.store_way(parent).await;
        let (file, inode) = parent.directory()?.create_unnamed(&new).await?;
        let node = self.0.cache.node_of(parent, b"(no name)", &inode, &file.0.tracker.place()?)?;
        self.0.note_open(&node, file);
        let contents = Contents { inode, first: Bytes::new(), xattrs: Bytes::new() };
        let seen = self.0.seen(&node, (contents, None), Time::NEVER).await?;
        Ok((node, seen))
    }

    /// Gives a node a further name, or its first one.
    #[boxed]
    pub async fn link(&self, node: &Node<E>, parent: &Node<E>, name: &[u8]) -> Result<(Seen, Time), FsError> {
        let inner = &self.0;
        {
            let _naming = begin_naming(inner, parent, name).await?;
            let _through = inner.through(node).await?;
            node.check_whole()?;
            let (directory, at) = (parent.directory()?, node.0.at.borrow().clone());
            match node.handle() {
                Some(file) => file.link(&directory, name).await?,
                None => links::link_place(&directory, name, &at, Some(node.object())).await?,
            }
            node.0.at.replace(if inner.shared.is_orphan(&at) {
                directory.place_of(name)
            } else {
                inner.shared.linked_place(node.object())
            });
            node.set_name(parent, name);
        }
        inner.cache.note_linking();
        match self.lookup(parent, name).await? {
            (Some((found, seen)), until) if found.object() == node.object() => Ok((seen, until)),
            // Another client has changed the name since.
            _ => Ok((self.stat(node).await?, inner.now())),
        }
    }

    /// Removes a name of anything but a directory.
    #[boxed]
    pub async fn unlink(&self, parent: &Node<E>, name: &[u8]) -> Result<(), FsError> {
        let inner = &self.0;
        inner.shared.check_writable()?;
        if gather_unlink(inner, parent, name).await? {
            return Ok(());
        }
        let directory = parent.directory()?;
        remove(inner, parent, name, 0, async |touch, object| {
            names::unlink(&directory, name, touch, Some(object)).await
        })
        .await
    }

    /// Removes an empty directory.
    #[boxed]
    pub async fn rmdir(&self, parent: &Node<E>, name: &[u8]) -> Result<(), FsError> {
        let (inner, directory) = (&self.0, parent.directory()?);
        inner.shared.check_writable()?;
        remove(inner, parent, name, -1, async |touch, object| {
            names::rmdir(&directory, name, touch, Some(object)).await
        })
        .await
    }

    /// Moves an entry. With `whiteout` its old name becomes a character device of number 0 with these attributes.
    #[boxed]
    pub async fn rename(
        &self,
        (from, name): (&Node<E>, &[u8]),
        (to, to_name): (&Node<E>, &[u8]),
        mode: RenameMode,
        whiteout: Option<Attributes>,
    ) -> Result<(), FsError> {
        let inner = &self.0;
        inner.shared.check_writable()?;
        if inner.env.planted(Bug::EarlyRename)
            && let Some((node, _)) = inner.find(from, name).await?
        {
            inner.unstored.drop_gathered(&node);
        }
        let manner = Manner { whiteout, ..Manner::of(mode) };
        while !try_rename(inner, (from, name), (to, to_name), manner).await? {}
        Ok(())
    }
}

impl<E: Env> Inner<E> {
    /// The write lease of a folder, if a change that needs this further `room` can be gathered.
    pub(super) async fn lease_to_gather(self: &Rc<Self>, node: &Node<E>, room: u64) -> Option<Rc<Lease>> {
        if !self.reserve(room).await || self.shared.parts.known(node.object()).is_some() {
            return None;
        }
        let lease = self.cache.folder_lease(&node.directory().ok()?, Mode::Write).await?;
        self.own(node).await.ok()?;
        Some(lease)
    }

    /// Whether such a change may be gathered under this lease now.
    pub(super) fn may_gather(&self, node: &Node<E>, lease: &Rc<Lease>, room: u64) -> bool {
        let Ok(folder) = node.folder() else { return false };
        let is_plain = folder.own.borrow().as_ref().is_some_and(|own| {
            own.times.is_alive && own.lease.as_ref().is_ok_and(|known| Rc::ptr_eq(known, lease))
        });
        is_plain
            && node.0.changing.get() == 0
            && lease.allows(Mode::Write, self.now())
            && self.is_covered(room)
    }

    /// Adds to what is gathered for a folder, which shows these times from now on.
    pub(super) fn with_pending(
        self: &Rc<Self>,
        node: &Node<E>,
        lease: &Rc<Lease>,
        touch: Touch,
        add: impl FnOnce(&mut Pending<E>),
    ) {
        let Ok(folder) = node.folder() else { return };
        {
            let mut pending = folder.pending.borrow_mut();
            let (created, removed) = Default::default();
            let pending = pending.get_or_insert(Pending {
                lease: lease.clone(),
                created,
                removed,
                changes: None,
                touch,
            });
            // The last lease has ended, so nothing can be left from it.
            (pending.lease, pending.touch) = (lease.clone(), touch);
            add(pending);
        }
        self.note_dirty(node, true);
    }
}

/// Has the library remove a name, which changes the count of subfolders by so much.
async fn remove<E: Env>(
    inner: &Rc<Inner<E>>,
    parent: &Node<E>,
    name: &[u8],
    subfolders: i32,
    remove: impl AsyncFn(Touch, ObjectId) -> Result<bool, FsError>,
) -> Result<(), FsError> {
    loop {
        let naming = begin_replacing(inner, parent, name).await?;
        let node = naming.node.clone().ok_or_else(|| FsError::NotFound(shown(name)))?;
        let _through = through_any(inner, Some(&node)).await?;
        let touch = Touch::at(inner.shared.now());
        if remove(touch, node.object()).await? {
            naming.succeed(Name::Absent, touch, subfolders);
            return Ok(());
        }
    }
}

/// False: another call has changed one of the names meanwhile.
async fn try_rename<E: Env>(
    inner: &Rc<Inner<E>>,
    (from, name): (&Node<E>, &[u8]),
    (to, to_name): (&Node<E>, &[u8]),
    manner: Manner,
) -> Result<bool, FsError> {
    let (old, new) = (begin_replacing(inner, from, name).await?, begin_replacing(inner, to, to_name).await?);
    let _through =
        (through_any(inner, old.node.as_ref()).await?, through_any(inner, new.node.as_ref()).await?);
    let swapped = new.node.as_ref().filter(|_| manner.mode == RenameMode::Exchange);
    old.node.iter().chain(swapped).try_for_each(Node::check_whole)?;
    let (source, target, ways) = (from.directory()?, to.directory()?, [from.path(), to.path()]);
    let expected = Some([&old, &new].map(|naming| naming.node.as_ref().map(Node::object)));
    let ends = ((&source, name, Some(&ways[0][..])), (&target, to_name, Some(&ways[1][..])));
    if !rename::rename_named(&Fs(inner.shared.clone()), ends.0, ends.1, Manner { expected, ..manner }).await?
    {
        return Ok(false);
    }
    let moves = old.node.iter().map(|node| (node, to, to_name)).chain(swapped.map(|node| (node, from, name)));
    for (node, parent, name) in moves {
        node.set_name(parent, name);
        if node.0.at.borrow().document.id() != inner.shared.links.id() {
            node.0.at.replace(parent.directory()?.place_of(name));
        }
    }
    Ok(true)
}

async fn through_any<'a, E: Env>(
    inner: &'a Rc<Inner<E>>,
    node: Option<&'a Node<E>>,
) -> Result<Option<Through<'a, E>>, FsError> {
    let Some(node) = node else { return Ok(None) };
    match inner.begin_through(node).await {
        // Another client has removed or moved that file. The library finds out which.
        (through, Ok(()) | Err(FsError::NotFound(_))) => Ok(Some(through)),
        (_, Err(error)) => Err(error),
    }
}

/// Prepares a name that is to be added for a change by the library.
async fn begin_naming<'a, E: Env>(
    inner: &'a Rc<Inner<E>>,
    parent: &'a Node<E>,
    name: &'a [u8],
) -> Result<Naming<'a, E>, FsError> {
    check_name(name)?;
    let folder = parent.folder()?;
    folder.busy.borrow_mut().push(name.to_vec());
    folder.forget_name(name);
    let naming = Naming { inner, parent, name, stamp: inner.leases.stamp(), node: None, touch: None };
    inner.store_way(parent).await;
    inner.store_name(parent, name).await;
    Ok(naming)
}

/// The same for a name that may have a node, which is looked for.
async fn begin_replacing<'a, E: Env>(
    inner: &'a Rc<Inner<E>>,
    parent: &'a Node<E>,
    name: &'a [u8],
) -> Result<Naming<'a, E>, FsError> {
    let cached = inner.cache.cached_name(parent, name).map(|(known, _)| known);
    let mut naming = begin_naming(inner, parent, name).await?;
    if let Some(Name::Of(object)) = cached {
        naming.node = inner.cache.node(object, name);
    }
    if naming.node.is_none() && cached != Some(Name::Absent) {
        let place = parent.directory()?.place_of(name);
        let read = inner.shared.read(&place, inner.shared.read_epoch(), akeys_without_data()).await?;
        naming.node =
            read.map(|read| inner.cache.node_of(parent, name, &read.inode, &read.at)).transpose()?;
    }
    Ok(naming)
}

async fn make<E: Env>(
    inner: &Rc<Inner<E>>,
    parent: &Node<E>,
    name: &[u8],
    new: &NewEntry,
    opens: bool,
) -> Result<(Node<E>, Seen, Time), FsError> {
    check_name(name)?;
    let xattrs = Bytes::from(xattrs::encode_new(&new.xattrs)?);
    let contents =
        Contents { inode: parent.directory()?.new_inode(name, new).await?, first: Bytes::new(), xattrs };
    let (node, spreads_from) = match gather_create(inner, parent, name, &contents, opens).await? {
        Some(node) => (node, SPREAD_GATHERED_FROM),
        None => (Box::pin(create_through(inner, parent, name, &contents, opens)).await?, SPREAD_FROM),
    };
    let spreads_from = if inner.options.write_back && new.kind == Kind::Directory {
        SPREAD_GATHERED_FROM
    } else {
        spreads_from
    };
    if is_sampled(node.object(), spreads_from as u64 / 8) {
        // The entry is made. A later call tries again what fails here.
        let _ = Box::pin(spread_if_crowded(inner, parent, spreads_from)).await;
    }
    let known = inner.cache.known(&node).unwrap_or((contents, None));
    let seen = match inner.seen(&node, known.clone(), Time::NEVER).await {
        Ok(seen) => seen,
        Err(_) => {
            Seen { inode: known.0.inode, links: 2, stored_bytes: 0, until: inner.now(), data_version: None }
        }
    };
    let until = inner.cache.promise_name(parent, name, Some(node.object()));
    Ok((node, seen, until))
}

async fn create_through<E: Env>(
    inner: &Rc<Inner<E>>,
    parent: &Node<E>,
    name: &[u8],
    contents: &Contents,
    opens: bool,
) -> Result<Node<E>, FsError> {
    let (shared, inode, naming) = (&inner.shared, &contents.inode, begin_naming(inner, parent, name).await?);
    let in_use = opens.then(|| shared.uses.use_of(inode.object));
    shared.uses.end_uses_soon();
    let own_lease = match inode.kind() {
        Kind::Directory => inner.cache.lease_of_new(parent, name, inode, Mode::Read).await?,
        _ => None,
    };
    let (extra, touch) = (beside(inode, &[], &contents.xattrs), Touch::at(inode.changed));
    let at =
        names::insert(&parent.directory()?, name, inode, (&extra, &[]), (in_use.as_deref(), touch)).await?;
    // A lookup of this mount may have found it already, and a change may have followed.
    let is_new = inner.cache.node(inode.object, name).is_none();
    let node = inner.cache.node_of(parent, name, inode, &at)?;
    let is_new = is_new && node.0.changed_at.get() < naming.stamp;
    let lease = inner.leases.covering(at.document.id(), Some(name), naming.stamp).filter(|_| is_new);
    if let Some(lease) = lease {
        node.0.cached.replace(Some(Cached::new(lease, contents.clone(), true)));
    }
    if let Some(lease) = own_lease.filter(|_| is_new) {
        node.folder()?.note_empty(inode.object, lease);
    }
    if opens {
        inner.note_open(&node, File::made(shared, at, inode, in_use)?);
    }
    naming.succeed(Name::Of(inode.object), touch, i32::from(inode.kind() == Kind::Directory));
    Ok(node)
}

async fn gather_create<E: Env>(
    inner: &Rc<Inner<E>>,
    parent: &Node<E>,
    name: &[u8],
    contents: &Contents,
    opens: bool,
) -> Result<Option<Node<E>>, FsError> {
    let (folder, inode) = (parent.folder()?, &contents.inode);
    let is_folder = inode.kind() == Kind::Directory;
    let is_direct = || is_folder && !inner.may_gather_folder() || opens && inner.young.are_uses_refused.get();
    // A `mkdir` is a transaction of two vpools.
    let room = room_beside_inode(contents, 0) + if is_folder { inner.credit.node_room() } else { 0 };
    let lease = if is_direct() { None } else { inner.lease_to_gather(parent, room).await };
    let Some(lease) = lease else { return Ok(None) };
    let own_lease = if is_folder {
        Box::pin(inner.cache.lease_of_new(parent, name, inode, Mode::Write)).await?
    } else {
        None
    };
    if is_folder && own_lease.is_none() {
        return Ok(None);
    }
    if !folder.with_names(parent.object(), &lease, |names| names.was_listed) {
        // In a small folder that spares all further lookups of absent names.
        Box::pin(inner.list(parent, &Default::default())).await?;
    }
    inner.store_name(parent, name).await;
    if inner.find(parent, name).await?.is_some() {
        return Err(FsError::Exists(shown(name)));
    }
    let is_free =
        matches!(inner.cache.cached_name(parent, name), Some((Name::Absent, _))) && !parent.is_pending(name);
    if !is_free || is_direct() || folder.is_busy(name) || !inner.may_gather(parent, &lease, room) {
        return Ok(None);
    }
    let (at, touch) = (parent.directory()?.place_of(name), Touch::at(inode.changed));
    let file = opens.then(|| File::at(&inner.shared, at.clone(), inode)).transpose()?;
    let node = inner.cache.node_of(parent, name, inode, &at)?;
    node.0.cached.replace(Some(Cached::new(lease.clone(), contents.clone(), is_folder)));
    folder.with_names(parent.object(), &lease, |names| names.set(name, Name::Of(inode.object)));
    inner.with_pending(parent, &lease, touch, |pending| {
        drop(pending.created.insert(name.to_vec(), Rc::downgrade(&node.0)))
    });
    inner.cache.touch(parent, touch);
    inner.note_dirty(&node, true);
    inner.unstored.add_room(&node, room);
    if let Some(own_lease) = own_lease {
        folder.add_links(1);
        inner.begin_making(&node, contents.clone(), own_lease)?;
    }
    file.into_iter().for_each(|file| inner.note_open(&node, file));
    Ok(Some(node))
}

/// Gathers the unlink of a file that has one name, and that this mount has not open. False: the library has to make it.
async fn gather_unlink<E: Env>(inner: &Rc<Inner<E>>, parent: &Node<E>, name: &[u8]) -> Result<bool, FsError> {
    let Some(lease) = inner.lease_to_gather(parent, inner.credit.room_to_unlink(0)).await else {
        return Ok(false);
    };
    let (node, (contents, _)) =
        inner.find(parent, name).await?.ok_or_else(|| FsError::NotFound(shown(name)))?;
    if node.0.folder.is_some() || contents.inode.is_in_table() || node.0.data.opens.get() > 0 {
        return Ok(false);
    }
    let is_stored = || node.with_cached(|cached| cached.stored.is_some()) != Some(false);
    if is_stored() || node.0.storing.free() == 0 {
        // Another client may have it open.
        inner.store(&node, Reach::Final).await;
    }
    let folder = parent.folder()?;
    let is_same = matches!(inner.cache.cached_name(parent, name), Some((Name::Of(object), _)) if object == node.object());
    let is_idle = node.0.changing.get() == 0 && node.0.data.opens.get() == 0 && node.0.storing.free() == 1;
    let room = if is_stored() { inner.credit.room_to_unlink(contents.inode.size) } else { 0 };
    if !is_same
        || !is_idle
        || is_stored() && inner.unstored.is_dirty(&node)
        || !inner.may_gather(parent, &lease, room)
    {
        return Ok(false);
    }
    let (touch, is_stored) = (Touch::at(inner.shared.now()), is_stored());
    inner.with_pending(parent, &lease, touch, |pending| match is_stored {
        true => drop(pending.removed.insert(name.to_vec())),
        false => drop(pending.created.remove(name)),
    });
    inner.unstored.add_room(parent, room);
    inner.unstored.drop_gathered(&node);
    node.0.cached.take();
    node.0.changed_at.set(inner.leases.stamp());
    inner.unstored.note_clean(&node);
    folder.with_names(parent.object(), &lease, |names| names.set(name, Name::Absent));
    inner.cache.touch(parent, touch);
    Ok(true)
}

async fn spread_if_crowded<E: Env>(
    inner: &Rc<Inner<E>>,
    node: &Node<E>,
    names: usize,
) -> Result<(), FsError> {
    let directory = node.directory()?;
    if spread::is_crowded(&directory, names).await? {
        let _through = inner.through(node).await?;
        node.folder()?.names.take();
        let spread = spread::spread(&directory).await;
        node.folder()?.names.take();
        spread?;
    }
    Ok(())
}
