//! Opening a file with one request, and the short promises under which it is read without its entry.
//!
//! The library has no thread, so it cannot answer a recall. A [promise](Open) only runs out, or ends with a request of its holder.
//!
//! # Invariants
//!
//! * A promise counts from before its request. A read rests on it only if it holds before the array is asked, and when the data arrives.
//! * A handle stops believing a promise before it sends what ends it: a change of the entry, or the end of its use.
//! * Every use that a request may have begun is adopted by a handle, or ended.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_dsm::rpc::object::{Open, PROMISE_TERM};
use daos_dsr::client::{Change, Condition, DsrError, Step};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Defect, Time, boxed};

use crate::{
    Directory, File, FsError, Inode,
    directory::{
        Place,
        entry::{Read, fetch_entry},
    },
    error::shown,
    file::OpenFile,
    format::{inode::AKEYS, layout::akey, stored::Stored},
    fs::{Shared, Store},
    timed::uses::Unadopted,
};

/// A canary: a handle believes a promise that has run out.
pub const OVERSTAYED_PROMISE: Defect = Defect::Named("overstayed-promise");

/// An entry that stays as it is for a moment. No mount gathers writes of its file meanwhile.
pub(crate) struct Promise<T> {
    pub(crate) entry: Rc<Read<T>>,
    /// The entry was read with its first block.
    pub(crate) has_first: bool,
    open: Open,
    until: Time,
    /// A request that ends it may be on its way.
    is_given_up: Cell<bool>,
}

/// The last promise that an open file has got.
pub(crate) struct Promised<T> {
    last: RefCell<Option<Rc<Promise<T>>>>,
    /// One read at a time asks for the next.
    is_asking: Cell<bool>,
}

impl<T> Default for Promised<T> {
    fn default() -> Self {
        Self { last: RefCell::default(), is_asking: Cell::default() }
    }
}

/// Clears a flag when it is dropped.
struct Asking<'a>(&'a Cell<bool>);

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

/// What a vpool has granted with an entry.
struct Grant {
    open: Open,
    used: Option<Unadopted>,
    promised_until: Option<Time>,
}

impl Grant {
    fn promise<T>(&self, entry: &Rc<Read<T>>, has_first: bool) -> Option<Rc<Promise<T>>> {
        // The inode behind a pointer lies elsewhere.
        let until = self.promised_until.filter(|_| entry.pointer.is_none())?;
        Some(Rc::new(Promise {
            entry: entry.clone(),
            has_first,
            open: self.open,
            until,
            is_given_up: Cell::new(false),
        }))
    }
}

/// An inode that a name leads to, and its file if the same request has opened it.
pub(crate) type Looked<T> = (Inode, Option<File<T>>);

impl<T: Store> Shared<T> {
    /// Like [`read`](Self::read), and asks for a promise. That belongs to the use of the number `user`, or to a new use.
    async fn read_and_ask(
        &self,
        place: &Place<T>,
        akeys: &[&'static [u8]],
        user: Option<u64>,
    ) -> Result<Option<(Read<T>, Grant)>, FsError> {
        let last = Cell::new(None);
        let fetch = async |at: &Place<T>| {
            let (stored, grant) = self.open_at(at, akeys, user).await?;
            last.set(Some(grant));
            Ok(stored)
        };
        let found = self.find_by(place, fetch).await?;
        Ok(self.inode_of(place, found, Epoch::MAX, akeys).await?.zip(last.take()))
    }

    async fn open_at(
        &self,
        at: &Place<T>,
        akeys: &[&'static [u8]],
        user: Option<u64>,
    ) -> Result<(Stored, Grant), FsError> {
        let (form, promise) = (self.form(), self.uses.next_number());
        let open = Open { user: user.unwrap_or(promise), promise, begins: user.is_none() };
        let stored_akeys = form.akeys_of(akeys);
        // Made first: if nobody waits for the answer any more, the use ends all the same.
        let mut unadopted: Option<Unadopted> = None;
        let opened = loop {
            let address = at.address()?;
            // A newer map may show where a folder lies.
            if open.begins && !unadopted.as_ref().is_some_and(|unadopted| unadopted.is_at(address)) {
                unadopted = Some(self.uses.expect(address, open.user));
            }
            match self.targets.open_entry(address, &at.dkey, &stored_akeys, open).await {
                Err(DsrError::StaleMap { .. }) => {}
                opened => break opened?,
            }
        };
        let used = unadopted.and_then(|unadopted| unadopted.turns_out(opened.used));
        let stored = match opened.values {
            Some(values) => form.entry_of(&at.dkey, &stored_akeys, values)?,
            None => fetch_entry(form, &at.document, Epoch::MAX, &at.dkey, akeys).await?,
        };
        Ok((stored, Grant { open, used, promised_until: opened.promised_until }))
    }

    /// The step that ends this mount's promise of a file's entry, if it may have one. Without it, a change would wait for that promise.
    pub(crate) fn step_to_yield(&self, file: ObjectId) -> Result<Option<Step<'static>>, FsError> {
        let Some(promise) = self.opened(file).and_then(|open| open.promised.last.take()) else {
            return Ok(None);
        };
        promise.is_given_up.set(true);
        // The vpool has begun to count later.
        if !self.targets.is_before(promise.until + PROMISE_TERM) {
            return Ok(None);
        }
        let (at, conditions) = (promise.entry.at.address()?, vec![Condition::Unused(promise.open.promise)]);
        Ok(Some(Step { at, dkey: b"", conditions, change: Change::Nothing }))
    }
}

impl<T: Store> OpenFile<T> {
    /// Its promise, if that holds now.
    pub(crate) fn promise(&self) -> Option<Rc<Promise<T>>> {
        self.promised.last.borrow().clone().filter(|promise| self.holds(promise))
    }

    pub(crate) fn holds(&self, promise: &Promise<T>) -> bool {
        (self.targets().is_before(promise.until) || self.targets().has_defect(OVERSTAYED_PROMISE))
            && !promise.is_given_up.get()
            && promise.open.user == self.tracker.user()
    }

    /// Reads the entry for a read of the file, and gets a promise with it if it can. `None`: this handle cannot ask for one now.
    pub(crate) async fn entry_with_promise(
        &self,
        akeys: &[&'static [u8]],
    ) -> Result<Option<Rc<Read<T>>>, FsError> {
        // Only a use keeps the data of a removed file, and a promise ends with its use.
        if !self.tracker.is_protected() || self.promised.is_asking.replace(true) {
            return Ok(None);
        }
        let (_asking, user) = (Asking(&self.promised.is_asking), self.tracker.user());
        let look = async |place: &Place<T>| {
            let found = self.shared.read_and_ask(place, akeys, Some(user)).await?;
            let found = found.filter(|(entry, _)| entry.inode.object == self.object());
            found.ok_or_else(|| FsError::NotFound(shown(&place.dkey)))
        };
        let (entry, grant) = self.tracker.wherever(look).await?;
        let entry = Rc::new(entry);
        if let Some(promise) = grant.promise(&entry, akeys.contains(&akey::DATA)) {
            self.promised.last.replace(Some(promise));
        }
        Ok(Some(entry))
    }
}

/// Looks a name up. A regular file whose entry lies at its home is opened by the same request.
#[boxed]
pub(crate) async fn look_to_open<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
) -> Result<Option<Looked<T>>, FsError> {
    let shared = &directory.shared;
    if !shared.tells_uses() {
        return Ok(directory.inode(directory.read_epoch(), name).await?.map(|inode| (inode, None)));
    }
    let looked = match shared.read_and_ask(&directory.place_of(name), AKEYS, None).await {
        Ok(Some((entry, grant))) => adopt(directory, name, entry, grant).await.map(Some),
        other => other.map(|_| None),
    };
    shared.uses.end_uses_soon();
    looked
}

/// Makes the handle of a file whose use has begun with the read of its entry.
async fn adopt<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    entry: Read<T>,
    mut grant: Grant,
) -> Result<Looked<T>, FsError> {
    let (shared, inode) = (&directory.shared, entry.inode.clone());
    let Some(used) = grant.used.take() else { return Ok((inode, None)) };
    if entry.pointer.is_some() || !shared.uses.home_of(inode.object).is_ok_and(|home| used.is_at(home)) {
        return shared.uses.end_unadopted(used).await.map(|()| (inode, None));
    }
    let file = File::reopen(directory, name, &inode)?;
    if shared.uses.of(inode.object).is_some() {
        // A second use would keep this mount from storing the size when it closes the file.
        let is_open = file.0.tracker.is_protected();
        return shared.uses.end_unadopted(used).await.map(|()| (inode, is_open.then_some(file)));
    }
    let (open, entry) = (&file.0, Rc::new(entry));
    open.tracker.move_to(directory, name);
    open.tracker.in_use.replace(Some(shared.uses.adopt(used, shared.targets.moment())));
    open.tracker.may_be_gone.set(false);
    open.remembered.note_read(&entry);
    open.promised.last.replace(grant.promise(&entry, true));
    Ok((inode, Some(file)))
}
