//! Follows an open file through renames and removals by others: where its entry lies, and the [use](super::uses) that hears of its moves.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_types::ObjectId;

use crate::{
    Directory, FsError,
    directory::Place,
    errno,
    fs::Store,
    timed::uses::{InUse, UseState, Uses},
};

/// How often a file is looked for that others move all the time.
const MOVES_MAX: usize = 100;

pub(crate) struct Tracker<T> {
    uses: Rc<Uses<T>>,
    object: ObjectId,
    /// Directory and name; `None` once the file is unlinked.
    pub(crate) place: RefCell<Option<Place<T>>>,
    /// Keeps its data from being removed.
    pub(crate) in_use: RefCell<Option<Rc<InUse>>>,
    /// The file may have been removed before that use began.
    pub(crate) may_be_gone: Cell<bool>,
}

impl<T: Store> Tracker<T> {
    pub(crate) fn new(uses: Rc<Uses<T>>, object: ObjectId, place: Option<Place<T>>) -> Self {
        Self {
            uses,
            object,
            place: RefCell::new(place),
            in_use: RefCell::default(),
            may_be_gone: Cell::new(false),
        }
    }

    pub(crate) fn place(&self) -> Result<Place<T>, FsError> {
        let place = self.place.borrow().clone();
        place.ok_or_else(|| FsError::NotFound("the file was removed".to_owned()))
    }

    /// The file has another name.
    pub(crate) fn move_to(&self, parent: &Directory<T>, name: &[u8]) {
        *self.place.borrow_mut() = Some(Place { document: parent.document.clone(), dkey: name.to_vec() });
    }

    /// The file is unlinked.
    pub(crate) fn forget(&self) {
        *self.place.borrow_mut() = None;
    }

    /// The number of this mount's use of the file.
    pub(crate) fn user(&self) -> u64 {
        self.uses.user_of(self.object)
    }

    /// Whether an error says that another client has moved the entry, of which a handle without a use hears nothing. Its array is still there.
    pub(crate) fn was_left_behind(&self, error: &FsError) -> bool {
        matches!(error, FsError::NotFound(_))
            && self.in_use.borrow().is_none()
            && self.place.borrow().is_some()
    }

    /// Whether its use has begun, and the file was there then.
    pub(crate) fn is_protected(&self) -> bool {
        self.in_use.borrow().as_ref().is_some_and(|in_use| self.uses.holds(in_use)) && !self.may_be_gone.get()
    }

    /// Its use, if that has begun and a crash could forget it.
    pub(crate) fn unstored_use(&self) -> Option<Rc<InUse>> {
        let in_use = self.in_use.borrow();
        in_use
            .as_ref()
            .filter(|in_use| in_use.state.get() == UseState::Held && !in_use.is_stored.get())
            .cloned()
    }

    /// Whether it has a use that no crash forgets.
    pub(crate) fn is_use_stored(&self) -> bool {
        self.in_use
            .borrow()
            .as_ref()
            .is_some_and(|in_use| in_use.state.get() == UseState::Held && in_use.is_stored.get())
    }

    /// The file is opened once more, and was just found at `place`. If a crash may have forgotten its use, or that `has_lapsed`, it has to begin again.
    pub(crate) fn reopen_at(&self, place: Place<T>, has_lapsed: bool) {
        if has_lapsed || self.unstored_use().is_some_and(|in_use| in_use.is_doubtful(&self.uses)) {
            self.may_be_gone.set(true);
            self.place.replace(Some(place));
        }
    }

    /// Like [`claim`](Self::claim), and no crash forgets the use.
    pub(crate) async fn claim_to_write(&self) -> Result<(), FsError> {
        if !self.is_use_stored() {
            self.may_be_gone.set(!self.is_protected());
            let in_use = self.uses.use_of(self.object);
            self.in_use.replace(Some(in_use.clone()));
            in_use.store(&self.uses).await?;
        }
        self.may_be_gone.set(false);
        Ok(())
    }

    /// The same under a lease of its entry, where the file cannot have gone.
    pub(crate) async fn claim(&self) -> Result<(), FsError> {
        if !self.is_protected() && self.tell_use().await? {
            self.may_be_gone.set(false);
        }
        Ok(())
    }

    /// Tells the target of a file that was found. False if the file is on its way out. Somebody may remove it until the target knows,
    /// so it has to be looked for afterwards. From then on a note says where it has gone.
    pub(crate) async fn tell_use(&self) -> Result<bool, FsError> {
        self.may_be_gone.set(!self.is_protected());
        let (in_use, moved) = match self.uses.begin_use(self.object).await {
            Err(error) if error.errno() == errno::ENOENT => return Ok(false),
            begun => begun?,
        };
        if moved.is_some() {
            *self.place.borrow_mut() = moved;
        }
        *self.in_use.borrow_mut() = Some(in_use);
        Ok(true)
    }

    /// Looks at the entry, and again where it is now if others have moved it.
    pub(crate) async fn wherever<R>(
        &self,
        look: impl AsyncFn(&Place<T>) -> Result<R, FsError>,
    ) -> Result<R, FsError> {
        let mut moves = 0;
        loop {
            let place = self.place()?;
            match look(&place).await {
                Err(FsError::NotFound(_)) if moves < MOVES_MAX && self.look_around(&place).await? => {
                    moves += 1
                }
                looked => return looked,
            }
        }
    }

    /// Whether the file may be found elsewhere than at `from`, or there again.
    async fn look_around(&self, from: &Place<T>) -> Result<bool, FsError> {
        if self.in_use.borrow().is_none() {
            return Ok(false);
        }
        let now = self.place()?;
        if (now.document.id(), &now.dkey) != (from.document.id(), &from.dkey) {
            return Ok(true);
        }
        let moved = match self.uses.begin_use(self.object).await {
            // An engine that has restarted may have forgotten this use, and removes the file.
            Err(error) if error.errno() == errno::ENOENT => return Ok(false),
            begun => begun?.1,
        };
        let found = moved.is_some();
        if found {
            *self.place.borrow_mut() = moved;
        }
        Ok(found)
    }
}
