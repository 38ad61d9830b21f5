//! The entries of a mount in a handover.

use std::{cell::Cell, io, rc::Rc};

use daos::{ObjectId, fs::Kind};
use daos_xstream::Time;
use zerocopy::{FromBytes, IntoBytes};

use super::{Access, Entry, NodeRecord, Nodes};
use crate::{
    fuse::abi::Attr,
    process::handover::{
        image::{EntryImage, damaged},
        tables::{Export, Import},
    },
    state::{locks::Locks, pages::Pages},
};

impl Nodes {
    /// Names all entries. Returns the nodes that rest, each with its number and view.
    pub fn export(&self, export: &mut Export) -> Vec<(u64, usize, NodeRecord)> {
        for entry in self.entries.borrow().values() {
            export.entry(entry);
        }
        let mut resting = Vec::new();
        self.each_resting(|number, view, record| resting.push((number, export.view(view), record.clone())));
        resting
    }

    pub fn image_of(&self, entry: &Rc<Entry>, export: &mut Export, now: Time) -> EntryImage {
        let is_this = |known: Option<&Rc<Entry>>| known.is_some_and(|known| Rc::ptr_eq(known, entry));
        let (Access { permissions, uid, gid, file_flags }, place) = (entry.access.get(), entry.place());
        EntryImage {
            number: entry.number,
            generation: entry.generation,
            ino: entry.ino,
            kind: entry.kind.mode_bits(),
            view: export.view(&entry.view),
            access: [permissions, uid, gid, file_flags],
            told: entry.told.get().as_bytes().to_vec(),
            had_links: entry.had_links.get(),
            opens: entry.opens.get(),
            pages: entry.pages.image(),
            lock_owners: entry.locks.image(),
            size_before_cut: entry.regrowth.size(entry.opens.get() > 0, now),
            object: entry.object.to_bytes(),
            node: export.node(&entry.view, entry.node()),
            is_found_by: [
                is_this(self.entries.borrow().get(&entry.number)),
                is_this(self.by_identity.borrow().get(&entry.identity())),
                place.as_ref().is_some_and(|place| is_this(self.by_place.borrow().get(place))),
            ],
            place,
            lookups: entry.lookups.get(),
        }
    }

    /// Makes the entries, and adds them to `import`.
    pub fn restore(
        &mut self,
        images: Vec<EntryImage>,
        (next_passing, generation): (u64, u32),
        import: &mut Import,
        now: Time,
    ) -> io::Result<()> {
        (self.next_number, self.generation) = (Cell::new(next_passing), generation);
        let (entries, by_identity, by_place) =
            (self.entries.get_mut(), self.by_identity.get_mut(), self.by_place.get_mut());
        entries.reserve(images.len());
        by_identity.reserve(images.len());
        by_place.reserve(images.len());
        for image in images {
            let ([has_number, has_identity, has_place], view) = (image.is_found_by, image.view);
            let entry = Rc::new(Entry::restore(image, import, now)?);
            entries.extend(has_number.then(|| (entry.number, entry.clone())));
            by_identity.extend(has_identity.then(|| (entry.identity(), entry.clone())));
            by_place.extend(entry.place().filter(|_| has_place).map(|place| (place, entry.clone())));
            self.awake
                .get_mut()
                .extend((has_number && entry.kind != Kind::Directory).then_some(entry.number));
            import.entries.push((entry, view));
        }
        import.entries.iter().for_each(|(entry, _)| self.record(entry));
        Ok(())
    }
}

impl Entry {
    fn restore(image: EntryImage, import: &Import, now: Time) -> io::Result<Self> {
        let ((view, node), [permissions, uid, gid, file_flags]) =
            (import.node(image.view, image.node)?, image.access);
        let kind = Kind::of_mode(image.kind).ok_or_else(damaged)?;
        let entry = Self {
            access: Cell::new(Access { permissions, uid, gid, file_flags }),
            told: Cell::new(Attr::read_from_bytes(&image.told).map_err(|_| damaged())?),
            had_links: Cell::new(image.had_links),
            opens: Cell::new(image.opens),
            pages: Pages::restore(&image.pages, now),
            locks: Locks::restore(image.lock_owners),
            object: ObjectId::from_bytes(&image.object).ok_or_else(damaged)?,
            place: image.place.into(),
            lookups: Cell::new(image.lookups),
            ..Self::new((image.number, image.generation, image.ino), kind, view, node)
        };
        entry.regrowth.note_cut(image.size_before_cut, now);
        Ok(entry)
    }
}
