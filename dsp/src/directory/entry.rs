//! From a name to its inode: through the parts of a large folder, and through the pointer of a hard link.

use daos_dsr::client::{Condition, Document, Fetched, Record, TargetObjects};
use daos_types::{Epoch, ObjectId};

use crate::{
    FileType, FsError, Inode,
    directory::Place,
    error::shown,
    file::state::Event,
    format::{
        kind::TYPE_MASK,
        layout::{POINTER_MODE, akey},
        stored::{Form, Stored},
    },
    fs::{Shared, Store},
};

/// An inode as it was read.
pub(crate) struct Read<T> {
    pub(crate) inode: Inode,
    pub(crate) stored: Stored,
    /// Where `stored` lies.
    pub(crate) at: Place<T>,
    /// The entry that has led there, if the inode lies in the table of links.
    pub(crate) pointer: Option<(Place<T>, Stored)>,
}

impl<T: Store> Read<T> {
    /// Whether some of its bytes lie in its array.
    pub(crate) fn has_array(&self, shared: &Shared<T>) -> bool {
        self.inode.file_type == FileType::File
            && (self.inode.is_being_written() || self.inode.size > shared.first_block())
    }

    /// The entry that this client has written at `at`, with these records `beside` those of the inode.
    pub(crate) fn written(form: Form, at: Place<T>, inode: &Inode, beside: &[Record<'_>]) -> Self {
        let stored = Stored::written(form, &[&inode.encode().records()[..], beside].concat());
        Self { inode: inode.clone(), stored, at, pointer: None }
    }

    /// The same entry after these records were written.
    pub(crate) fn after(&self, written: &[Record<'_>]) -> Option<Self> {
        let stored = self.stored.after(written);
        Some(Self { inode: Inode::decode(&stored).ok()??, stored, at: self.at.clone(), pointer: None })
    }

    /// Where its name lies.
    pub(crate) fn name_at(&self) -> &Place<T> {
        self.pointer.as_ref().map_or(&self.at, |(at, _)| at)
    }

    /// What must hold for its name to have the same records: these akeys, or the pointer.
    pub(crate) fn same_name(&self, akeys: &[&'static [u8]]) -> Vec<Condition<'_>> {
        match &self.pointer {
            Some((_, pointer)) => pointer.same(&[akey::OBJECT]),
            None => self.stored.same(akeys),
        }
    }
}

/// Fetches these attributes of an entry, and others if that costs nothing.
pub(crate) async fn fetch_entry<T: TargetObjects>(
    form: Form,
    document: &Document<T>,
    epoch: Epoch,
    dkey: &[u8],
    akeys: &[&'static [u8]],
) -> Result<Stored, FsError> {
    let akeys = form.akeys_of(akeys);
    let fetched = document.fetch(epoch, dkey, &akeys).await?;
    form.entry_of(dkey, &akeys, fetched.into_iter().map(Fetched::value))
}

/// The records of an entry that points to the table of links.
pub(crate) fn with_pointer<R>(form: Form, object: ObjectId, take: impl FnOnce(&[Record<'_>]) -> R) -> R {
    let (mode, object) = (POINTER_MODE.to_le_bytes(), object.to_bytes());
    take(&form.new_entry(&[(akey::MODE, &mode), (akey::OBJECT, &object)]).records())
}

/// The inode that an entry points to, if it is a pointer.
pub(crate) fn pointer_of(stored: &Stored) -> Option<ObjectId> {
    let mode = u32::from_le_bytes(stored.get(akey::MODE)?.try_into().ok()?);
    stored.get(akey::OBJECT).and_then(ObjectId::from_bytes).filter(|_| mode & TYPE_MASK == POINTER_MODE)
}

impl<T: Store> Shared<T> {
    /// The place of an inode in the table of links.
    pub(crate) fn linked_place(&self, object: ObjectId) -> Place<T> {
        Place { document: self.links.clone(), dkey: object.to_string().into_bytes() }
    }

    /// The inode that a place leads to, with these akeys. They include [`akeys_without_data`](crate::format::inode::akeys_without_data).
    pub(crate) async fn read(
        &self,
        place: &Place<T>,
        epoch: Epoch,
        akeys: &[&'static [u8]],
    ) -> Result<Option<Read<T>>, FsError> {
        let found = self.find(place, epoch, akeys).await?;
        self.inode_of(place, found, epoch, akeys).await
    }

    /// The inode of the entry that was found for a place.
    pub(crate) async fn inode_of(
        &self,
        place: &Place<T>,
        found: Option<(Place<T>, Stored)>,
        epoch: Epoch,
        akeys: &[&'static [u8]],
    ) -> Result<Option<Read<T>>, FsError> {
        let Some((at, stored)) = found else { return Ok(None) };
        let read = match pointer_of(&stored) {
            // Boxed: the futures of all other lookups stay small.
            Some(_) => Box::pin(self.follow(place, (at, stored), epoch, akeys)).await?,
            None => Inode::decode(&stored)?.map(|inode| Read { inode, stored, at, pointer: None }),
        };
        let marked = read.as_ref().filter(|read| read.inode.is_being_written());
        if let Some(open) = marked.and_then(|read| self.opened(read.inode.object)) {
            open.state.handle(Event::Exposed);
        }
        Ok(read)
    }

    /// The same, but the inode must be there, and be that of `object` if one is given.
    pub(crate) async fn read_existing(
        &self,
        place: &Place<T>,
        object: Option<ObjectId>,
        epoch: Epoch,
        akeys: &[&'static [u8]],
    ) -> Result<Read<T>, FsError> {
        let found = self.read(place, epoch, akeys).await?;
        // Another file may have the name now.
        let found = found.filter(|found| object.is_none_or(|object| object == found.inode.object));
        found.ok_or_else(|| FsError::NotFound(shown(&place.dkey)))
    }

    async fn follow(
        &self,
        place: &Place<T>,
        mut entry: (Place<T>, Stored),
        epoch: Epoch,
        akeys: &[&'static [u8]],
    ) -> Result<Option<Read<T>>, FsError> {
        while let Some(object) = pointer_of(&entry.1) {
            let at = self.linked_place(object);
            let stored = fetch_entry(self.form(), &at.document, epoch, &at.dkey, akeys).await?;
            if let Some(inode) = Inode::decode(&stored)? {
                return Ok(Some(Read { inode, stored, at, pointer: Some(entry) }));
            }
            // The last name was removed or replaced between both requests.
            let Some(again) = self.find(place, epoch, akeys).await? else { return Ok(None) };
            if pointer_of(&again.1) == Some(object) {
                return Err(FsError::Corrupt(format!(
                    "{}: a hard link without its inode",
                    shown(&place.dkey)
                )));
            }
            entry = again;
        }
        let (at, stored) = entry;
        Ok(Inode::decode(&stored)?.map(|inode| Read { inode, stored, at, pointer: None }))
    }

    /// The entry of a name, in the folder's own document or in one of its parts.
    async fn find(
        &self,
        place: &Place<T>,
        epoch: Epoch,
        akeys: &[&'static [u8]],
    ) -> Result<Option<(Place<T>, Stored)>, FsError> {
        self.find_by(place, async |at| fetch_entry(self.form(), &at.document, epoch, &at.dkey, akeys).await)
            .await
    }

    /// The same, with another way to fetch an entry. The last call of that has found it.
    pub(crate) async fn find_by(
        &self,
        place: &Place<T>,
        fetch: impl AsyncFn(&Place<T>) -> Result<Stored, FsError>,
    ) -> Result<Option<(Place<T>, Stored)>, FsError> {
        let mut is_spread = self.parts.known(place.document.id()).is_some();
        let mut at = self.parts.place_of_new(place);
        let mut has_asked_folder = false;
        loop {
            let stored = fetch(&at).await?;
            if stored.get(akey::MODE).is_some() {
                return Ok(Some((at, stored)));
            }
            let is_folder = at.document.id() == place.document.id();
            at = match (is_folder, is_spread) {
                (false, _) if !has_asked_folder => place.clone(),
                (true, false) => match self.parts.of(&place.document).await? {
                    Some(parts) => parts.place_of(&place.dkey),
                    None => return Ok(None),
                },
                _ => return Ok(None),
            };
            (is_spread, has_asked_folder) = (true, is_folder);
        }
    }
}
