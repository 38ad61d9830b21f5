//! Files that somebody has open, in a timed container: others remove and move them, and he works on.
//!
//! # Invariants
//!
//! * A mount tells the target of a file's array before it opens or makes the file, and after it has closed it. So no data goes
//!   away that somebody still reads.
//! * Who removes or moves a file that nobody uses, says so in the transaction. It is refused if somebody does. Then the file is
//!   moved to the [orphans](crate::layout::orphans_object) instead of removed, and a note says where it is now.
//! * The target removes an orphan when its last user has closed it, or is dead.

use std::rc::Rc;

use daos_dsr::client::{Array, Change, Condition, Document, DsrError, Punch, Record, Step};
use daos_types::{Epoch, ObjectId};
use daos_xstream::rpc::Status;

use crate::{
    FileType, FsError,
    directory::Place,
    errno,
    file::OpenFile,
    fs::{Shared, Store},
    layout::{self, akey},
    timed::Read,
    uses::InUse,
};

/// How often a file is looked for that others move all the time.
const MOVES_MAX: usize = 100;

impl<T: Store> OpenFile<T> {
    /// Keeps others from removing the data of a file that was found. False if it has gone meanwhile.
    pub(crate) async fn begin_use(&self) -> Result<bool, FsError> {
        if !self.shared.tells_uses() || self.in_use.borrow().is_some() {
            return Ok(true);
        }
        if !self.claim().await? {
            return Ok(false);
        }
        // Somebody may have removed it until the target knew.
        let place = self.place.borrow().clone();
        let Some(place) = place else { return Ok(false) };
        let stored =
            self.shared.form().fetch(&place.document, Epoch::MAX, &place.dkey, &[akey::OBJECT]).await?;
        let is_there = stored.get(akey::OBJECT) == Some(&self.object().to_bytes());
        if !is_there {
            self.in_use.borrow_mut().take();
        }
        Ok(is_there)
    }

    /// Tells the target of a file that was found. Whether the file is still there has to be seen afterwards. False if it is on its
    /// way out.
    pub(crate) async fn claim(&self) -> Result<bool, FsError> {
        let (in_use, moved) = match self.shared.begin_use(&self.array).await {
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
        let moved = match self.shared.begin_use(&self.array).await {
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

/// Whether a transaction was refused because somebody has a file open.
pub(crate) fn is_in_use(error: &DsrError) -> bool {
    matches!(error, DsrError::Target { status, .. } if Status(*status) == Status::IN_USE)
}

/// What a note tells the users of a file that has moved: the directory's document, and the name in it.
pub(crate) fn encode_place(directory: ObjectId, name: &[u8]) -> Vec<u8> {
    [&directory.to_bytes()[..], name].concat()
}

impl<T: Store> Shared<T> {
    /// Whether targets know what this mount has open.
    pub(crate) fn tells_uses(&self) -> bool {
        self.is_timed() && self.options.read_at.is_none()
    }

    /// Uses a file from now on. Also returns its place, if somebody has moved it while others used it.
    pub(crate) async fn begin_use(
        self: &Rc<Self>,
        array: &Array<T>,
    ) -> Result<(Rc<InUse>, Option<Place<T>>), FsError> {
        self.end_uses_soon();
        // Made first: if nobody waits for the answer any more the use ends all the same.
        let in_use = self.uses.begin(array.id(), self.options.random);
        let told = in_use.tell(array).await?;
        if told.is_empty() {
            return Ok((in_use, None));
        }
        let place = told.split_at_checked(24).and_then(|(directory, name)| {
            ObjectId::from_bytes(directory).map(|directory| (directory, name.to_vec()))
        });
        let (directory, dkey) =
            place.ok_or_else(|| FsError::Corrupt("the note about a file makes no sense".to_owned()))?;
        let document = Rc::new(Document::open(&self.targets, directory)?);
        Ok((in_use, Some(Place { document, dkey })))
    }

    /// The number of this mount's use of a file; 0 if it does not use it.
    pub(crate) fn user_of(&self, file: ObjectId) -> u64 {
        self.uses.of(file).map_or(0, |own| own.number)
    }

    /// The step that moves a file for its users, this mount among them: refused if there are some, unless they get a `note`.
    pub(crate) fn step_to_move<'a>(
        &self,
        file: ObjectId,
        note: Option<&'a [u8]>,
    ) -> Result<Step<'a>, FsError> {
        let array = Array::open(&self.targets, file)?;
        Ok(match note {
            None => array.step_for_users(vec![Condition::Unused(0)], Change::Nothing)?,
            Some(place) => array.step_for_users(Vec::new(), Change::Note(place, &[]))?,
        })
    }
}

/// A file whose entry goes away.
pub(crate) struct Leaving<T> {
    array: Array<T>,
    has_array: bool,
    orphans: Document<T>,
    /// Its name among the orphans.
    name: Vec<u8>,
    place: Vec<u8>,
}

impl<T: Store> Leaving<T> {
    /// The file of an entry; `None` if the entry is none of a file.
    pub(crate) fn new(shared: &Shared<T>, entry: &Read) -> Result<Option<Self>, FsError> {
        if entry.inode.file_type != FileType::File {
            return Ok(None);
        }
        let file = entry.inode.object;
        let orphans = layout::orphans_object(shared.superblock.options.directory_class);
        let name = file.to_string().into_bytes();
        Ok(Some(Self {
            array: Array::open(&shared.targets, file)?,
            has_array: entry.has_array(shared),
            place: encode_place(orphans, &name),
            orphans: Document::open(&shared.targets, orphans)?,
            name,
        }))
    }

    /// The steps that remove its data. They are refused while somebody uses it.
    pub(crate) async fn steps_to_remove(&self) -> Result<Vec<Step<'_>>, FsError> {
        let unused = self.array.step_for_users(vec![Condition::Unused(0)], Change::Nothing)?;
        Ok([unused].into_iter().chain(self.array.steps_to_remove(self.has_array).await?).collect())
    }

    /// What is left to remove once nobody uses it. Its users may have written an array meanwhile.
    pub(crate) fn removal(&self) -> Result<Vec<Step<'_>>, FsError> {
        let mut steps = self.array.steps_to_remove_later()?;
        let entry = Change::Remove(Punch::Dkey(&self.name));
        steps.push(self.orphans.step(&self.name, Vec::new(), entry)?);
        Ok(steps)
    }

    /// The steps that keep it for its users, with the attributes that it had.
    pub(crate) fn steps_to_keep<'a>(
        &'a self,
        records: &'a [Record<'a>],
        removal: &'a [Step<'a>],
    ) -> Result<[Step<'a>; 2], FsError> {
        Ok([
            self.orphans.step(&self.name, Vec::new(), Change::Set(records))?,
            self.array.step_for_users(Vec::new(), Change::Note(&self.place, removal))?,
        ])
    }
}
