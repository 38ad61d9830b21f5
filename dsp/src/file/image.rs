//! An open file in a [`MountImage`](crate::mount::MountImage). The order and the types of the fields are a format.

use std::{collections::BTreeMap, rc::Rc};

use daos_dsr::client::Document;
use daos_types::ObjectId;
use serde::{Deserialize, Serialize};

use super::{File, OpenFile, state::Phase};
use crate::{
    FsError,
    directory::Place,
    format::layout::FileOptions,
    fs::{Shared, Store},
    mount::FORGOTTEN_USE,
    namespace::in_namespace,
    timed::uses::UseState,
};

#[derive(Serialize, Deserialize)]
pub(crate) struct PlaceImage {
    document: [u8; 24],
    dkey: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct FileImage {
    place: Option<PlaceImage>,
    options: u32,
    /// The number of its use. Another number would leave this use at the file's home for as long as the handle lasts.
    user: Option<u64>,
    may_be_gone: bool,
    writing: bool,
    is_marked: bool,
    end: u64,
    written_at: u64,
    changed: u64,
}

pub(crate) fn object_of(bytes: [u8; 24]) -> Result<ObjectId, FsError> {
    ObjectId::from_bytes(&bytes)
        .ok_or_else(|| FsError::Corrupt("the image of a mount names no object".to_owned()))
}

impl PlaceImage {
    pub(crate) fn of<T: Store>(place: &Place<T>) -> Self {
        Self { document: place.document.id().to_bytes(), dkey: place.dkey.clone() }
    }
}

/// Makes places of their images. Those of one folder share its document.
pub(crate) struct Places<'a, T> {
    shared: &'a Rc<Shared<T>>,
    documents: BTreeMap<[u8; 24], Rc<Document<T>>>,
}

impl<'a, T: Store> Places<'a, T> {
    pub(crate) fn new(shared: &'a Rc<Shared<T>>) -> Self {
        let own = [&shared.superblock_document, &shared.links];
        Self { shared, documents: own.map(|document| (document.id().to_bytes(), document.clone())).into() }
    }

    pub(crate) fn restore(&mut self, PlaceImage { document, dkey }: PlaceImage) -> Result<Place<T>, FsError> {
        if let Some(known) = self.documents.get(&document) {
            return Ok(Place { document: known.clone(), dkey });
        }
        let opened = Rc::new(Document::open(&self.shared.targets, object_of(document)?)?);
        self.documents.insert(document, opened.clone());
        Ok(Place { document: opened, dkey })
    }
}

impl FileImage {
    pub(crate) fn of<T: Store>(File(file): &File<T>) -> Self {
        assert!(!file.state.has_writes_in_flight(), "a file is handed over while it is written");
        let in_use = file.tracker.in_use.borrow();
        Self {
            place: file.tracker.place.borrow().as_ref().map(PlaceImage::of),
            options: file.options.to_flags(),
            user: in_use.as_ref().filter(|used| used.state.get() != UseState::Void).map(|used| used.number),
            may_be_gone: file.tracker.may_be_gone.get(),
            writing: file.state.holds_mark(),
            is_marked: file.state.phase() == Phase::Marked,
            end: file.end.get(),
            written_at: file.written_at.get(),
            changed: file.changed.get(),
        }
    }

    /// No request is made.
    pub(crate) fn restore<T: Store>(
        self,
        object: ObjectId,
        places: &mut Places<'_, T>,
    ) -> Result<File<T>, FsError> {
        let (shared, place) = (places.shared, self.place.map(|place| places.restore(place)).transpose()?);
        let file =
            Rc::new(OpenFile::new(shared, object, place, FileOptions::of_flags(self.options), self.changed)?);
        let user = self.user.filter(|_| !shared.targets.has_defect(FORGOTTEN_USE));
        file.tracker.in_use.replace(user.map(|number| shared.uses.inherit(object, number)));
        file.tracker.may_be_gone.set(self.may_be_gone);
        // The image does not say whether the use is stored. So the next write sees to that, and to the mark.
        file.note_mark(self.writing || self.is_marked);
        file.end.set(self.end);
        file.written_at.set(self.written_at);
        in_namespace!(shared, adopt(&file));
        Ok(File(file))
    }
}
