//! From the entries, open files and open folders of a mount to their images, and back.

use std::{
    collections::{BTreeMap, HashMap},
    io,
    rc::Rc,
};

use daos::ObjectId;
use daos_xstream::{Clock, Env};

use super::image::{Later, Object, Tables, ViewImage, damaged};
use crate::state::{
    files::OpenFile,
    listing::Listing,
    nodes::Entry,
    originals::Originals,
    session::{Node, View},
    tree::Tree,
};

/// Gives each entry and view an index when it is first named, and collects the nodes of each view.
pub struct Export {
    entries: Vec<Rc<Entry>>,
    indices: HashMap<*const Entry, usize>,
    views: Vec<(Rc<View>, Vec<Node>)>,
}

/// What those indices and objects mean in the successor.
pub struct Import {
    pub views: Vec<(Rc<View>, BTreeMap<ObjectId, Node>)>,
    /// Each with the index of its view.
    pub entries: Vec<(Rc<Entry>, usize)>,
}

impl Export {
    pub fn entry(&mut self, entry: &Rc<Entry>) -> usize {
        *self.indices.entry(Rc::as_ptr(entry)).or_insert_with(|| {
            self.entries.push(entry.clone());
            self.entries.len() - 1
        })
    }

    pub fn view(&mut self, view: &Rc<View>) -> usize {
        self.views.iter().position(|(known, _)| Rc::ptr_eq(known, view)).unwrap_or_else(|| {
            self.views.push((view.clone(), Vec::new()));
            self.views.len() - 1
        })
    }

    pub fn node(&mut self, view: &Rc<View>, node: Node) -> Object {
        let (view, object) = (self.view(view), node.object());
        self.views[view].1.push(node);
        object.to_bytes()
    }
}

impl Import {
    pub fn entry(&self, index: usize) -> io::Result<&(Rc<Entry>, usize)> {
        self.entries.get(index).ok_or_else(damaged)
    }

    pub fn node(&self, view: usize, object: Object) -> io::Result<(&Rc<View>, Node)> {
        let (view, nodes) = self.views.get(view).ok_or_else(damaged)?;
        let node = ObjectId::from_bytes(&object).and_then(|object| nodes.get(&object));
        Ok((view, node.ok_or_else(damaged)?.clone()))
    }
}

pub(super) fn image_of(tree: &Tree) -> (Vec<ViewImage>, Tables, Later) {
    let top = tree.session().top.clone();
    let views = vec![(top.clone(), top.nodes_of_way())];
    let mut export = Export { entries: Vec::new(), indices: HashMap::new(), views };
    let files = tree.files.image(|file| file.image(&mut export));
    let listings = tree.listings.image(|listing| listing.image(&mut export));
    let owed_unlocks = tree.unlocks.image(&mut export);
    let ((next_passing, generation), resting) = (tree.nodes.passing(), tree.nodes.export(&mut export));
    let entries = std::mem::take(&mut export.entries);
    let entries = entries.iter().map(|entry| tree.nodes.image_of(entry, &mut export, tree.now())).collect();
    let views = export.views.into_iter().map(|(view, nodes)| ViewImage::of(&view, view.fs.image(nodes)));
    let tables = Tables {
        entries,
        next_passing,
        generation,
        files,
        next_file: 0,
        listings,
        next_listing: 0,
        owed_unlocks,
    };
    (
        views.collect(),
        tables,
        Later { restarts: tree.restarts, way: top.way(), resting, originals: tree.originals.image() },
    )
}

/// Fills the tables of a new tree.
pub(super) fn restore(tree: &mut Tree, mut import: Import, tables: Tables, later: Later) -> io::Result<()> {
    tree.nodes.restore(
        tables.entries,
        (tables.next_passing, tables.generation),
        &mut import,
        tree.env.clock().now(),
    )?;
    for (number, view, record) in later.resting {
        tree.nodes.revive(number, &import.views.get(view).ok_or_else(damaged)?.0, record, None);
    }
    for (handle, file) in tables.files {
        tree.files.insert(handle, OpenFile::restore(&file, &import)?).record(&tree.ledger, handle);
    }
    tree.originals = Rc::new(Originals::restore(tree.ledger.clone(), later.originals));
    for (handle, listing) in tables.listings {
        tree.listings.insert(handle, Listing::restore(listing, &import)?);
    }
    tree.unlocks.restore(tables.owed_unlocks, &import)
}
