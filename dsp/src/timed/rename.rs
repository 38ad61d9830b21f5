//! Renames in a timed container, each one transaction.
//!
//! # Invariants
//!
//! * Directories move one at a time ([`MOVES`]), or two could end up inside each other.
//! * The users of a file whose inode moves get a note with its new place. The inode of a hard link stays in its table.

use bumpalo::Bump;
use daos_dsr::client::{Change, Condition, Document, Fetched};
use daos_types::{Epoch, ObjectId};
use daos_xstream::boxed;

use crate::{
    Attributes, Directory, FileType, Fs, FsError, Kind, NewEntry,
    directory::{
        Place,
        entry::Read,
        path::{Last, check_name, walk},
    },
    error::shown,
    format::{
        folder::{NameChange, OWN_DKEY, Touch, UP, subfolder, up_to},
        inode::ALL,
        layout,
    },
    fs::{Shared, Store},
    timed::{
        attempts::Attempts, in_use::is_in_use, is_not_empty, is_outdated, names, transaction::Transaction,
    },
    transactional::TimedOnly,
};

/// akey of the superblock: how many moves of directories there have been, 8 bytes.
const MOVES: &[u8] = b"moves";

/// What a rename does with an entry that has the new name already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameMode {
    /// It goes away.
    Replace,
    /// The rename is refused.
    NoReplace,
    /// Both entries change places. There must be one.
    Exchange,
}

/// One name of a rename.
pub(crate) struct End<'a, T> {
    pub(crate) parent: &'a Directory<T>,
    pub(crate) name: &'a [u8],
    /// The directories from the root to `parent`, if the path to it was followed.
    pub(crate) chain: Option<&'a [ObjectId]>,
}

/// What became of a move. If it is not done, nothing has changed.
pub(crate) enum Renamed {
    Done,
    /// Something has changed since the paths were followed: they have to be followed again.
    Outdated,
    /// A directory is to move, and the path to its new place was not followed.
    NeedsPaths,
    /// One of the files is open, and its users have to get a note.
    InUse,
    /// A name is not that of the inode which the caller expects.
    Unexpected,
}

/// How a move is made.
#[derive(Clone, Copy)]
pub(crate) struct Manner {
    /// One of the files may be open.
    pub(crate) in_use: bool,
    pub(crate) mode: RenameMode,
    /// The old name becomes a whiteout with these attributes: a character device of number 0.
    pub(crate) whiteout: Option<Attributes>,
    /// The caller means directories.
    pub(crate) has_slash: bool,
    /// The inodes that the old and the new name must have.
    pub(crate) expected: Option<[Option<ObjectId>; 2]>,
}

impl Manner {
    pub(crate) fn of(mode: RenameMode) -> Self {
        Self { in_use: false, mode, whiteout: None, has_slash: false, expected: None }
    }
}

/// How many moves of directories there have been.
#[boxed]
pub(crate) async fn moves<T: Store>(shared: &Shared<T>) -> Result<Option<Vec<u8>>, FsError> {
    let fetched = shared.superblock_document.fetch(Epoch::MAX, layout::SUPERBLOCK_DKEY, &[MOVES]).await?;
    Ok(fetched.into_iter().next().and_then(Fetched::value))
}

/// Refuses a move that POSIX forbids. Returns its outcome if no transaction is to be made.
fn check<T: Store>(
    (from, source): (&End<'_, T>, &Read<T>),
    (to, target): (&End<'_, T>, Option<&Read<T>>),
    manner: Manner,
) -> Result<Option<Renamed>, FsError> {
    let is_directory = source.inode.file_type == FileType::Directory;
    if manner.has_slash && !is_directory {
        return Err(FsError::NotADirectory(shown(from.name)));
    }
    let swapped = target.filter(|_| manner.mode == RenameMode::Exchange).map(|target| (target, from));
    for (entry, end) in [(source, to)].into_iter().chain(swapped) {
        match (subfolder(&entry.inode), end.chain) {
            (Some(_), None) => return Ok(Some(Renamed::NeedsPaths)),
            (Some(folder), Some(chain)) if chain.contains(&folder) => {
                return Err(FsError::Invalid("a directory cannot be moved into itself".to_owned()));
            }
            _ => {}
        }
    }
    let target = match (target, manner.mode) {
        (None, RenameMode::Exchange) => return Err(FsError::NotFound(shown(to.name))),
        (None, _) => return Ok(None),
        (Some(_), RenameMode::NoReplace) => return Err(FsError::Exists(shown(to.name))),
        (Some(target), _) => target,
    };
    if from.chain.is_some_and(|chain| chain.contains(&target.inode.object)) {
        return Err(FsError::NotEmpty(shown(to.name)));
    }
    if target.inode.object == source.inode.object {
        let is_same = (from.parent.object(), from.name) == (to.parent.object(), to.name);
        // Else somebody has just moved it there, or linked it.
        let are_links = source.inode.links() > 1 && target.inode.links() > 1;
        return Ok(Some(if is_same || are_links { Renamed::Done } else { Renamed::Outdated }));
    }
    match (is_directory, target.inode.file_type == FileType::Directory) {
        _ if manner.mode == RenameMode::Exchange => Ok(None),
        (true, false) => Err(FsError::NotADirectory(shown(to.name))),
        (false, true) => Err(FsError::IsADirectory(shown(to.name))),
        _ => Ok(None),
    }
}

impl<T: Store> Shared<T> {
    /// Adds the steps that give the records of a name to the place `at`.
    pub(crate) fn arrive(
        &self,
        transaction: &mut Transaction<'_>,
        entry: &Read<T>,
        (at, conditions): (&Place<T>, Vec<Condition<'_>>),
        (now, in_use): (u64, bool),
    ) -> Result<(), FsError> {
        if let Some((_, pointer)) = &entry.pointer {
            return transaction.at(at, conditions, Change::Set(&pointer.records()));
        }
        let moved = entry.stored.changed_at(&entry.inode.change_of_name(now).to_le_bytes());
        transaction.at(at, conditions, Change::Set(&moved.records()))?;
        self.tell_move(transaction, &entry.inode, in_use.then_some(at))
    }

    /// After a move: a file that this mount has open lies at `at` now.
    pub(crate) fn note_moved(&self, entry: &Read<T>, at: &Place<T>) {
        if let Some(open) = self.opened(entry.inode.object).filter(|_| entry.pointer.is_none()) {
            *open.tracker.place.borrow_mut() = Some(at.clone());
        }
    }
}

/// Moves an entry. `moves` was read before the paths were followed.
#[boxed]
async fn rename<T: Store>(
    from: &End<'_, T>,
    to: &End<'_, T>,
    moves: Option<&[u8]>,
    manner: Manner,
    attempts: &mut Attempts,
) -> Result<Renamed, FsError> {
    let (shared, in_use) = (&from.parent.shared, manner.in_use);
    check_name(from.name)?;
    let source = shared.read_existing(&from.parent.place_of(from.name), None, Epoch::MAX, &ALL).await?;
    check_name(to.name)?;
    let target = shared.read(&to.parent.place_of(to.name), Epoch::MAX, &ALL).await?;
    let found = [Some(&source), target.as_ref()].map(|entry| entry.map(|entry| entry.inode.object));
    if manner.expected.is_some_and(|expected| expected != found) {
        return Ok(Renamed::Unexpected);
    }
    if let Some(outcome) = check((from, &source), (to, target.as_ref()), manner)? {
        attempts.note(from.name, &source.inode.changed.to_le_bytes())?;
        return Ok(outcome);
    }
    let replaced = target.as_ref().map(|target| &target.inode);
    from.parent.admit_move((from.name, &source.inode), to.parent, (to.name, replaced)).await?;
    let (old, now, arena) = (source.name_at(), shared.now(), Bump::new());
    let new = match &target {
        Some(target) => target.name_at().clone(),
        None => match names::place_to_add(to.parent, to.name).await {
            Err(FsError::Exists(_)) => return attempts.note(to.name, b"").map(|()| Renamed::Outdated),
            at => at?,
        },
    };
    let swapped = target.as_ref().filter(|_| manner.mode == RenameMode::Exchange);
    let (moving, displaced) =
        (subfolder(&source.inode), target.as_ref().and_then(|target| subfolder(&target.inode)));
    let mut transaction = Transaction::new(&arena);
    let comes_back = swapped.and(displaced);
    if old.document.id() == new.document.id() {
        let leaves = displaced.filter(|_| swapped.is_none());
        shared.touch(
            &mut transaction,
            old,
            Touch::at(now),
            NameChange { is_new: target.is_none(), leaves, comes: None },
        )?;
    } else {
        let departure = NameChange { is_new: false, leaves: moving, comes: comes_back };
        shared.touch(&mut transaction, old, Touch::at(now), departure)?;
        let arrival = NameChange { is_new: target.is_none(), leaves: displaced, comes: moving };
        shared.touch(&mut transaction, &new, Touch::at(now), arrival)?;
    }
    transaction.take_name(&source)?;
    match (&target, swapped) {
        (_, Some(target)) => {
            transaction.take_name(target)?;
            shared.arrive(&mut transaction, target, (old, Vec::new()), (now, in_use))?;
        }
        (Some(target), None) => shared.remove_name(&mut transaction, target, in_use).await?,
        (None, None) => {}
    }
    let absent = target.is_none().then(|| shared.form().absent());
    shared.arrive(&mut transaction, &source, (&new, absent.into_iter().collect()), (now, in_use))?;
    if let Some(attributes) = manner.whiteout {
        let whiteout =
            from.parent.new_inode(from.name, &NewEntry::new(Kind::CharDevice, attributes)).await?.encode();
        transaction.at(
            old,
            Vec::new(),
            Change::Set(&shared.form().new_entry(&whiteout.records()).records()),
        )?;
    }
    for (folder, end) in [(moving, to), (comes_back, from)] {
        let Some(folder) = folder else { continue };
        let (own, up) = (Document::open(&shared.targets, folder)?, up_to(end.parent.object(), end.name));
        transaction.add(&own.step(OWN_DKEY, Vec::new(), Change::Set(&[(UP, &up)]))?);
    }
    if moving.or(comes_back).is_some() {
        let before = moves.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
        let same = moves.map_or(Condition::Free(MOVES), |moves| Condition::Holds(MOVES, moves));
        let next = before.wrapping_add(1).to_le_bytes();
        transaction.add(&shared.superblock_document.step(
            layout::SUPERBLOCK_DKEY,
            vec![same],
            Change::Set(&[(MOVES, &next)]),
        )?);
    }
    match transaction.commit(&shared.targets).await {
        Ok(()) => {
            match (&target, swapped) {
                (_, Some(target)) => shared.note_moved(target, old),
                (Some(target), None) => shared.note_removed(&target.inode, in_use),
                (None, None) => {}
            }
            shared.note_moved(&source, &new);
            Ok(Renamed::Done)
        }
        Err(error) if is_in_use(&error) => Ok(Renamed::InUse),
        Err(error) if is_not_empty(&error) => Err(FsError::NotEmpty(shown(to.name))),
        Err(error) if is_outdated(&error) => {
            names::check_there(from.parent).await?;
            names::check_there(to.parent).await?;
            attempts.note_refusal(from.name, &transaction, &error).map(|()| Renamed::Outdated)
        }
        Err(error) => Err(error.into()),
    }
}

/// A name in an open directory, and a path to that directory.
pub(crate) type Named<'a, T> = (&'a Directory<T>, &'a [u8], Option<&'a [u8]>);

impl<T: Store> Fs<T> {
    /// Moves an entry by path, in a timed container.
    pub async fn rename_with(
        &self,
        from: impl AsRef<[u8]>,
        to: impl AsRef<[u8]>,
        mode: RenameMode,
    ) -> Result<(), FsError> {
        self.0.require(TimedOnly::RenameModes)?;
        self.0.check_writable()?;
        self.0.use_features().await?;
        let (mut manner, mut attempts) = (Manner::of(mode), Attempts::default());
        loop {
            // Before the paths are followed: a move of a directory after that is noticed.
            let count = moves(&self.0).await?;
            let from = walk(self.root(), from.as_ref(), Last::Name).await?;
            let to = walk(self.root(), to.as_ref(), Last::Name).await?;
            let (Some(from_name), Some(to_name)) = (&from.name, &to.name) else {
                return Err(FsError::Busy("the root directory, \".\" or \"..\"".to_owned()));
            };
            manner.has_slash = from.slash || to.slash;
            let source = End { parent: &from.parent, name: from_name, chain: Some(&from.chain) };
            let target = End { parent: &to.parent, name: to_name, chain: Some(&to.chain) };
            match rename(&source, &target, count.as_deref(), manner, &mut attempts).await? {
                Renamed::Done => return Ok(()),
                Renamed::Outdated | Renamed::NeedsPaths | Renamed::Unexpected => {}
                Renamed::InUse => manner.in_use = !self.0.uses.end_uses().await,
            }
        }
    }
}

/// Moves an entry between open directories. A path is followed only if a directory is to move there.
/// False if the names are not those of the expected inodes.
#[boxed]
pub(crate) async fn rename_named<T: Store>(
    fs: &Fs<T>,
    from: Named<'_, T>,
    to: Named<'_, T>,
    mut manner: Manner,
) -> Result<bool, FsError> {
    fs.0.require(TimedOnly::RenameByHandle)?;
    if manner.whiteout.is_some() && manner.mode == RenameMode::Exchange {
        return Err(FsError::Invalid("an exchange leaves no name for a whiteout".to_owned()));
    }
    fs.0.check_writable()?;
    fs.0.use_features().await?;
    let (mut follows_paths, mut attempts) = (false, Attempts::default());
    loop {
        let (mut count, mut chains) = (None, [None, None]);
        if follows_paths {
            // Before the paths are followed: a move of a directory after that is noticed.
            count = moves(&fs.0).await?;
            if manner.mode == RenameMode::Exchange {
                chains[0] = Some(chain_to(fs, from).await?);
            }
            chains[1] = Some(chain_to(fs, to).await?);
        }
        let source = End { parent: from.0, name: from.1, chain: chains[0].as_deref() };
        let target = End { parent: to.0, name: to.1, chain: chains[1].as_deref() };
        match rename(&source, &target, count.as_deref(), manner, &mut attempts).await? {
            Renamed::Done => return Ok(true),
            Renamed::Unexpected => return Ok(false),
            Renamed::Outdated => {}
            Renamed::NeedsPaths => follows_paths = true,
            Renamed::InUse => manner.in_use = !fs.0.uses.end_uses().await,
        }
    }
}

async fn chain_to<T: Store>(
    fs: &Fs<T>,
    (directory, name, path): Named<'_, T>,
) -> Result<Vec<ObjectId>, FsError> {
    let path = path.ok_or_else(|| FsError::NotFound(format!("the folder of {}", shown(name))))?;
    let found = walk(fs.root(), path, Last::Follow).await?;
    let mut chain = found.chain.clone();
    chain.push(found.directory()?.object());
    match chain.last() == Some(&directory.object()) {
        true => Ok(chain),
        false => Err(FsError::NotFound(shown(path))),
    }
}
