//! Several changes in one transaction.

use std::{cell::RefCell, rc::Rc};

use daos_types::{Epoch, ObjectId, Writer};

use super::view_of;
use crate::{
    Anchor, Conflict, Error, FetchRequest, Fetched, Punch, Update, ValueRef,
    blocks::Pins,
    editor::Editor,
    extents::{EndSearch, Scratch},
    past::Past,
    read::View,
    write::{self, Terms},
};

/// The changes of one transaction: see [`Container::transaction`](super::Container::transaction). None of them is made if one fails.
pub struct Batch<'b, 't, 'h> {
    pub(super) editor: &'b mut Editor<'t, 'h>,
    pub(super) scratch: &'b RefCell<Scratch>,
    pub(super) pins: &'b Rc<Pins>,
    /// A change was refused, or has failed half-way.
    pub(super) failed: bool,
}

impl Batch<'_, '_, '_> {
    /// As [`Container::update`](super::Container::update).
    #[inline]
    pub fn update(
        &mut self,
        object: ObjectId,
        epoch: Epoch,
        writer: Writer,
        conflict: Conflict,
        update: &Update<'_>,
    ) -> Result<(), Error> {
        let done = write::update(self.editor, object, Terms { epoch, writer, conflict }, update);
        self.failed |= done.is_err();
        done
    }

    /// As [`Container::punch`](super::Container::punch).
    pub fn punch(
        &mut self,
        object: ObjectId,
        epoch: Epoch,
        writer: Writer,
        conflict: Conflict,
        punch: &Punch<'_>,
    ) -> Result<(), Error> {
        let done = write::punch(self.editor, object, Terms { epoch, writer, conflict }, punch);
        self.failed |= done.is_err();
        done
    }

    /// As [`Container::set_metadata`](super::Container::set_metadata).
    pub fn set_metadata(&mut self, object: ObjectId, bytes: &[u8]) -> Result<(), Error> {
        let done = write::set_metadata(self.editor, object, bytes);
        self.failed |= done.is_err();
        done
    }

    /// As [`Container::fetch`](super::Container::fetch), with the changes of this transaction.
    pub fn fetch<R>(
        &self,
        request: &FetchRequest<'_>,
        epoch: Epoch,
        visit: impl FnOnce(Fetched<ValueRef<'_>>) -> R,
    ) -> Result<R, Error> {
        self.view_at(epoch)?.fetch(request, epoch).map(visit)
    }

    /// As [`Container::enumerate_keys`](super::Container::enumerate_keys), with the changes of this transaction.
    pub fn enumerate_keys(
        &self,
        object: ObjectId,
        epoch: Epoch,
        anchor: &mut Anchor,
        limit: usize,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), Error> {
        let mut scratch = self.scratch.borrow_mut();
        self.view_at(epoch)?.keys(object, None, epoch, anchor, limit, &mut scratch, &mut |key| visit(key))
    }

    /// As [`Container::array_end`](super::Container::array_end) for an array object, with the changes of this transaction.
    pub fn array_end(&self, object: ObjectId, search: &mut EndSearch) -> Result<Option<u64>, Error> {
        self.view_at(Epoch::MAX)?.array_end(object, None, Epoch::MAX, search, &mut self.scratch.borrow_mut())
    }

    fn view_at(&self, epoch: Epoch) -> Result<View<'_>, Error> {
        if epoch < self.editor.aggregated_to {
            Past::read(self.editor.heap(), self.editor.container)?.check_read(epoch)?;
        }
        view_of(self.editor.heap(), self.editor.container, self.editor.seed, self.pins)
    }
}
