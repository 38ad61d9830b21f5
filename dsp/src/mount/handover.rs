//! Handing a mount over to a successor that goes on with the same container handle.
//!
//! ```text
//! caching ──stop_caching──► giving back ──► no backlog ──the caller makes no more calls──► still ──► image
//!    └◄──────────resume_caching─────────────────┴────────────────────────────────────────────┘
//! ```
//!
//! Without leases a mount serves all calls, so programs wait only during the last step.
//!
//! # Invariants
//!
//! * An image is taken of a mount without leases, credit and changes under way. So its locks and uses are at the targets, no other
//!   client waits for it, and nothing of it can land after a change of its successor.
//! * Taking an image changes nothing: the mount can go on. Adopting one makes no request.
//! * The order and the types of the fields of an image are a format.

use std::{collections::BTreeMap, rc::Rc};

use daos_dsr::client::DsrError;
use daos_types::ObjectId;
use daos_xstream::{Defect, Env, rpc::Endpoint};
use serde::{Deserialize, Serialize};

use super::{Mount, Node};
use crate::{
    Directory, FsError,
    file::image::{FileImage, PlaceImage, Places, object_of},
    format::layout::FileOptions,
};

/// A canary: a mount that stops caching drops the locks that it has kept under a lease.
pub const DROPPED_LOCKS: Defect = Defect::Named("dropped-locks");
/// A canary: a successor begins a new use of each open file.
pub const FORGOTTEN_USE: Defect = Defect::Named("forgotten-use");

/// What a mount knows of some nodes, and no target can tell its successor.
#[derive(Serialize, Deserialize)]
pub struct MountImage {
    stamp: u64,
    unreported: Option<Loss>,
    nodes: Vec<NodeImage>,
}

/// Why gathered changes were lost.
#[derive(Serialize, Deserialize)]
struct Loss {
    errno: i32,
    message: String,
}

#[derive(Serialize, Deserialize)]
struct NodeImage {
    object: [u8; 24],
    at: PlaceImage,
    parent: Option<[u8; 24]>,
    name: Vec<u8>,
    /// Of a folder: where it was found first, and what it hands on.
    folder: Option<(PlaceImage, u32)>,
    loss: Option<Loss>,
    opens: u32,
    file: Option<Box<FileImage>>,
}

impl Loss {
    fn of(error: &FsError) -> Self {
        Self { errno: error.errno(), message: error.to_string() }
    }

    fn restore(self) -> FsError {
        FsError::Storage(DsrError::Target { status: self.errno, message: self.message, in_doubt: true })
    }
}

impl NodeImage {
    fn of<E: Env>(node: &Node<E>, is_lost: bool) -> Self {
        let (state, folder) = (&node.0, node.folder().ok().map(|folder| folder.directory.borrow()));
        Self {
            object: node.object().to_bytes(),
            at: PlaceImage::of(&state.at.borrow()),
            parent: node.parent().map(|parent| parent.object().to_bytes()),
            name: state.name.borrow().1.clone(),
            folder: folder.map(|folder| (PlaceImage::of(&folder.place), folder.handed_on().get().to_flags())),
            loss: node.check_stored(node.failures()).err().as_ref().map(Loss::of),
            opens: state.data.opens.get(),
            file: node.handle().filter(|_| !is_lost).map(|file| Box::new(FileImage::of(&file))),
        }
    }
}

impl<E: Env> Mount<E> {
    /// Begins to store what is gathered, and to give the credit and all leases back. Calls go on, and ask the targets.
    pub fn stop_caching(&self) {
        self.0.credit.suspend();
        self.0.leases.suspend();
    }

    /// Takes leases again.
    pub fn resume_caching(&self) {
        self.0.credit.resume();
        self.0.leases.resume();
    }

    /// A measure of what it has yet to store or give back. After [`stop_caching`](Self::stop_caching) it falls to 0.
    pub fn backlog(&self) -> u64 {
        let inner = &self.0;
        let held =
            inner.leases.count() + inner.leases.open_sessions() + usize::from(!inner.credit.is_released());
        (held + inner.unstored.dirty.borrow().len() + inner.unmade_folders.get()) as u64
            + inner.unstored.gathered_bytes.get()
    }

    /// Whether it has no backlog, and changes nothing in the background. The caller knows whether calls are under way.
    pub fn is_still(&self) -> bool {
        let inner = &self.0;
        inner.shared.uses.end_uses_soon();
        self.backlog() == 0
            && inner.young.claims.get() == 0
            && inner.shared.uses.are_told()
            && !Endpoint::of(&inner.env).is_some_and(|endpoint| endpoint.has_abandoned_changes())
    }

    /// The image of these nodes, which may repeat. The mount must be still, or lost.
    pub fn image(&self, nodes: impl IntoIterator<Item = Node<E>>) -> MountImage {
        assert!(self.is_lost() || self.backlog() == 0, "a mount is handed over with its leases");
        let mut nodes = Vec::from_iter(nodes);
        nodes.sort_by_cached_key(Node::object);
        nodes.dedup_by_key(|node| node.object());
        MountImage {
            stamp: self.0.leases.stamp(),
            unreported: self.0.unreported.borrow().as_ref().map(Loss::of),
            nodes: nodes.iter().map(|node| NodeImage::of(node, self.is_lost())).collect(),
        }
    }

    /// Makes the nodes of an image, in a new mount of the same handle and epoch. Returns them by their objects.
    pub fn adopt(&self, image: MountImage) -> Result<BTreeMap<ObjectId, Node<E>>, FsError> {
        let inner = &self.0;
        inner.leases.follow(image.stamp);
        inner.unreported.replace(image.unreported.map(Loss::restore));
        let (mut places, mut named) = (Places::new(&inner.shared), Vec::with_capacity(image.nodes.len()));
        for NodeImage { object, at, parent, name, folder, loss, opens, file } in image.nodes {
            let object = object_of(object)?;
            if object == inner.root.object() {
                named.push((self.root(), None, name));
                continue;
            }
            let directory = folder.map(|(place, options)| {
                let directory = Directory::new(&inner.shared, object, places.restore(place)?)?;
                directory.handed_on().set(FileOptions::of_flags(options));
                Ok::<_, FsError>(directory)
            });
            let directory = directory.transpose()?;
            let node = inner.cache.add(object, places.restore(at)?, directory);
            node.0.has_lost.set(loss.is_some());
            node.0.failure.replace(loss.map(|loss| (1, loss.restore())));
            node.0.data.opens.set(opens);
            if let Some(file) = file {
                inner.keep_handle(&node, file.restore(object, &mut places)?);
            }
            named.push((node, parent.map(object_of).transpose()?, name));
        }
        let nodes = BTreeMap::from_iter(named.iter().map(|(node, ..)| (node.object(), node.clone())));
        for (node, parent, name) in named {
            let root = parent.filter(|parent| *parent == inner.root.object()).map(|_| &inner.root);
            let parent = root.or_else(|| nodes.get(&parent?));
            node.0.name.replace((parent.map(|parent| Rc::downgrade(&parent.0)).unwrap_or_default(), name));
        }
        Ok(nodes)
    }

    /// The same for the image of a mount whose handle or epoch has gone. This mount is lost then, and its files can only be closed.
    pub fn adopt_lost(&self, image: MountImage) -> Result<BTreeMap<ObjectId, Node<E>>, FsError> {
        self.note_lost();
        let adopt = |NodeImage { object, opens, .. }| {
            let node = Node::new(
                object_of(object)?,
                self.0.root.0.at.borrow().clone(),
                None,
                &self.0.cache.dropped_at,
            );
            node.0.data.opens.set(opens);
            Ok((node.object(), node))
        };
        image.nodes.into_iter().map(adopt).collect()
    }
}
