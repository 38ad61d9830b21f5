//! From what the library says to what the kernel understands.
//!
//! Time-outs count from now, so nothing may be awaited between making an answer here and returning it.

use std::time::Duration;

use daos::{Bytes, fs::mount::Seen};
use daos_xstream::Time;
use zerocopy::{Immutable, IntoBytes};

use crate::{
    errors::Refused,
    fuse::abi::{Attr, AttrOut, EntryOut},
    process::arguments::FOR_EVER,
    state::{
        mappings::Transfer,
        nodes::{Access, Entry},
        tree::Tree,
    },
};

pub type Outcome = Result<Reply, Refused>;

/// An answer, and what the kernel owns once it has got it.
#[derive(Default)]
pub struct Reply {
    pub body: Bytes,
    /// In place of a body: bytes of a file.
    pub data: Option<Data>,
    /// One lookup of each of these nodes.
    pub lookups: Vec<u64>,
    pub opened: Option<Opened>,
}

/// The answer to a read.
pub struct Data {
    pub parts: Vec<Bytes>,
    /// Direct writes of these bytes wait until the kernel has them.
    pub _transfer: Option<Transfer>,
}

pub enum Opened {
    File(u64),
    Folder(u64),
}

impl Reply {
    pub fn of(message: &(impl IntoBytes + Immutable)) -> Self {
        Self::bytes(Bytes::copy_from_slice(message.as_bytes()))
    }

    pub fn bytes(body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..Self::default() }
    }

    /// An entry whose lookup has been counted.
    pub fn entry(entry: &EntryOut) -> Self {
        Self { lookups: vec![entry.node], ..Self::of(entry) }
    }
}

pub fn attr(ino: u64, seen: &Seen) -> Attr {
    let inode = &seen.inode;
    let (accessed, modified, changed) = (inode.access_time(), inode.modification_time(), inode.change_time());
    Attr {
        ino,
        size: inode.size,
        blocks: seen.stored_bytes.div_ceil(512),
        atime: accessed.seconds,
        mtime: modified.seconds,
        ctime: changed.seconds,
        atimensec: accessed.nanoseconds,
        mtimensec: modified.nanoseconds,
        ctimensec: changed.nanoseconds,
        mode: inode.kind().mode_bits() | inode.permissions,
        nlink: seen.links,
        uid: inode.uid,
        gid: inode.gid,
        // The kernel's 32 bits are the lower half of a `dev_t`.
        rdev: inode.device() as u32,
        blksize: inode.block_bytes(),
        flags: 0,
    }
}

pub fn attr_out(attr: Attr, valid: Duration) -> AttrOut {
    AttrOut { attr_valid: valid.as_secs(), attr_valid_nsec: valid.subsec_nanos(), unused: 0, attr }
}

/// A `node` of 0 says that there is no such name.
pub fn entry_out(node: u64, valid: Duration, attributes: AttrOut) -> EntryOut {
    EntryOut {
        node,
        generation: 0,
        entry_valid: valid.as_secs(),
        entry_valid_nsec: valid.subsec_nanos(),
        attr_valid: attributes.attr_valid,
        attr_valid_nsec: attributes.attr_valid_nsec,
        attr: attributes.attr,
    }
}

/// How long the kernel may believe something of `entry`, or of its view, that the library vouches for `until`.
pub fn believed(tree: &Tree, entry: &Entry, until: Time) -> Duration {
    match entry.view.epoch {
        Some(_) => FOR_EVER,
        None => until.since(tree.now()).max(tree.settings.believed).min(FOR_EVER),
    }
}

/// The attributes of a node. Notes that the kernel hears them.
pub fn attributes(tree: &Tree, entry: &Entry, seen: &Seen) -> AttrOut {
    entry.access.set(Access::of(&seen.inode));
    entry.pages.size.note_told(seen.inode.size, tree.now());
    let is_cacheable = !entry.is_stand_in() && !entry.pages.may_be_read_stale(seen);
    let valid = if is_cacheable { believed(tree, entry, seen.until) } else { Duration::ZERO };
    entry.told.set(attr(entry.ino, seen));
    entry.had_links.update(|had| had || entry.told.get().nlink > 1);
    attr_out(entry.told.get(), valid)
}

/// The same with a name, which the library vouches for `until`.
pub fn named(tree: &Tree, entry: &Entry, seen: &Seen, until: Time) -> EntryOut {
    entry.named_until.update(|before| before.max(until));
    let named = entry_out(entry.number, believed(tree, entry, until), attributes(tree, entry, seen));
    EntryOut { generation: entry.generation.into(), ..named }
}
