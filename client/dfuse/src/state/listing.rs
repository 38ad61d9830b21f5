//! Open folders, and the names that each has given last.

use crate::{
    process::handover::{
        image::ListingImage,
        tables::{Export, Import},
    },
    state::{nodes::Entry, session::Node},
};
use daos::{Anchor, Epoch};
use std::{cell::RefCell, collections::VecDeque, io, rc::Rc};

/// Names that every folder has: `.` and `..`.
pub const OWN_NAMES: u64 = 2;

pub enum Listing {
    Folder(Rc<Entry>, RefCell<Window>),
    Snapshots(Vec<(Vec<u8>, Epoch)>),
}

impl Listing {
    pub fn image(&self, export: &mut Export) -> ListingImage {
        match self {
            Self::Folder(entry, window) => {
                let Window { first, names, next, .. } = &*window.borrow();
                let (names, next) =
                    (names.clone().into(), next.as_ref().map(|next| next.to_bytes().to_vec()));
                ListingImage::Folder { entry: export.entry(entry), first: *first, names, next }
            }
            Self::Snapshots(all) => {
                ListingImage::Snapshots(all.iter().map(|(name, epoch)| (name.clone(), epoch.0)).collect())
            }
        }
    }

    pub fn restore(image: ListingImage, import: &Import) -> io::Result<Self> {
        Ok(match image {
            ListingImage::Folder { entry, first, names, next } => {
                let window = Window {
                    first,
                    names: names.into(),
                    next: next.as_deref().map(Anchor::from_bytes),
                    nodes: Vec::new(),
                };
                Self::Folder(import.entry(entry)?.0.clone(), RefCell::new(window))
            }
            ListingImage::Snapshots(all) => {
                Self::Snapshots(all.into_iter().map(|(name, epoch)| (name, Epoch(epoch))).collect())
            }
        })
    }
}

/// The names of a folder that were fetched and may still be asked for.
pub struct Window {
    /// Offset of the first one.
    pub first: u64,
    pub names: VecDeque<Vec<u8>>,
    /// Where to go on; `None` at the end.
    pub next: Option<Anchor>,
    /// They keep the attributes of the names cached.
    pub nodes: Vec<Node>,
}

impl Window {
    pub fn beginning() -> Self {
        Self { first: OWN_NAMES, names: VecDeque::new(), next: Some(Anchor::default()), nodes: Vec::new() }
    }

    /// Drops the names before `offset`. Returns where to fetch more, if none is left.
    pub fn advance(&mut self, offset: u64) -> Option<Anchor> {
        let passed = (offset - self.first).min(self.names.len() as u64);
        self.names.drain(..passed as usize);
        self.first += passed;
        if self.names.is_empty() {
            self.nodes = Vec::new();
        }
        self.next.clone().filter(|_| self.names.is_empty())
    }
}
