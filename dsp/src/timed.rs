//! The name space of a timed container: many processes change one tree, and do not notice each other.
//!
//! # Invariants
//!
//! * Every call is one transaction: all of its steps are made, or none, whoever dies. So the tree is whole at any moment.
//! * A transaction states what it was built upon. If that has changed meanwhile it is refused, and built anew.
//! * A directory is there as long as its own document says so ([`ALIVE`]). Who makes something in it, sees to that in the
//!   same transaction.
//! * Directories move one at a time ([`MOVES`]), or two could end up inside each other.
//!
//! Times of a directory lie with its entries, under [`OWN_DKEY`]: they change with every entry, in the same step. Where attributes
//! are packed, that step writes [`akey::CTIME`] behind [`akey::MTIME`], in one record. The latest that is found counts.

use daos_dsr::client::{
    ARRAY_BYTES_MAX, Array, Change, Condition, Document, DsrError, Fetched, Punch, Record, Step,
};
use daos_types::{Epoch, ObjectId};
use daos_xstream::rpc::Status;

use crate::{
    Directory, FileType, FsError, Inode, SetAttributes,
    directory::Place,
    error::shown,
    file::FILE_BYTES_MAX,
    fs::{Shared, Store},
    in_use::{Leaving, encode_place, is_in_use},
    inode::{AKEYS, ALL, akeys_without_data},
    layout::{self, FileOptions, WRITING, akey},
    path::{Walked, check_name},
    stored::{Form, Stored},
    uses::InUse,
};

/// dkey of a directory's document that is no entry: what the directory keeps of itself. No name has a slash.
pub(crate) const OWN_DKEY: &[u8] = b"/";
/// akey below it: the directory is there.
pub(crate) const ALIVE: &[u8] = b"alive";
/// akey of the superblock: how many moves of directories there have been, 8 bytes.
pub(crate) const MOVES: &[u8] = b"moves";

/// An entry as it was read.
pub(crate) struct Read {
    pub(crate) inode: Inode,
    pub(crate) stored: Stored,
}

/// The akeys that say which file an entry is, and where its bytes lie.
pub(crate) const PLACE: &[&[u8]] = &[akey::OBJECT, akey::SIZE, akey::FLAGS];

impl Read {
    /// Whether some of its bytes lie in its array.
    pub(crate) fn has_array<T: Store>(&self, shared: &Shared<T>) -> bool {
        self.inode.file_type == FileType::File
            && (self.inode.writing || self.inode.size > shared.first_block())
    }
}

/// Whether a transaction has to be built anew, because what it was built upon has changed.
pub(crate) fn is_outdated(error: &DsrError) -> bool {
    match error {
        DsrError::StaleMap { .. } => true,
        DsrError::Target { status, in_doubt, .. } => match Status(*status) {
            Status::CHANGED | Status::EXISTS => true,
            Status::TRY_AGAIN => !in_doubt,
            _ => false,
        },
        _ => false,
    }
}

fn is_not_empty(error: &DsrError) -> bool {
    matches!(error, DsrError::Target { status, .. } if Status(*status) == Status::NOT_EMPTY)
}

/// Times of a change of a directory's entries.
struct Touch {
    now: [[u8; 8]; 2],
    form: Form,
    /// The mount lets them change.
    wanted: bool,
}

impl Touch {
    fn now<T: Store>(shared: &Shared<T>) -> Self {
        let now = [shared.now().to_le_bytes(); 2];
        Self { now, form: shared.form(), wanted: shared.options.directory_times }
    }

    fn records(&self) -> Vec<Record<'_>> {
        match self.form {
            Form::Apart => vec![(akey::MTIME, &self.now[0]), (akey::CTIME, &self.now[1])],
            Form::Packed => vec![(akey::MTIME, self.now.as_flattened())],
        }
    }

    fn change<'a>(&self, records: &'a [Record<'a>]) -> Change<'a> {
        if self.wanted { Change::Set(records) } else { Change::Nothing }
    }
}

/// The condition that a directory is there.
fn alive() -> Vec<Condition<'static>> {
    vec![Condition::Holds(ALIVE, b"1")]
}

impl<T: Store> Directory<T> {
    async fn existing_entry(&self, name: &[u8], akeys: &[&'static [u8]]) -> Result<Read, FsError> {
        let entry = read(&self.shared, &self.document, name, akeys).await?;
        entry.ok_or_else(|| FsError::NotFound(shown(name)))
    }

    /// Refuses a directory that was removed.
    async fn check_there(&self) -> Result<(), FsError> {
        let alive = self.document.fetch(self.read_epoch(), OWN_DKEY, &[ALIVE]).await?;
        match alive.into_iter().any(|fetched| fetched.value().is_some()) {
            true => Ok(()),
            false => Err(FsError::NotFound("the folder was removed".to_owned())),
        }
    }

    /// Makes an entry; there must be none of this name. A file may be in use from the beginning.
    pub(crate) async fn insert_timed(
        &self,
        name: &[u8],
        inode: &Inode,
        extra: &[Record<'_>],
        mut in_use: Option<&InUse>,
    ) -> Result<(), FsError> {
        self.shared.check_writable()?;
        let encoded = inode.encode();
        let mut records = encoded.records();
        records.extend_from_slice(extra);
        let (touch, form) = (Touch::now(&self.shared), self.shared.form());
        let written = form.new_entry(&records);
        let records = written.records();
        loop {
            let times = touch.records();
            let mut steps = vec![
                self.document.step(OWN_DKEY, alive(), touch.change(&times))?,
                self.document.step(name, vec![form.absent()], Change::Set(&records))?,
            ];
            let own = [(ALIVE, &b"1"[..])];
            if inode.file_type == FileType::Directory {
                let document = Document::open(&self.shared.targets, inode.object)?;
                steps.push(document.step(OWN_DKEY, Vec::new(), Change::Set(&own))?);
            }
            if let Some(begins) = in_use {
                let array = Array::open(&self.shared.targets, inode.object)?;
                let step = begins.step(&array)?;
                // Where one target has both, one request is enough. Otherwise the use begins first.
                match steps.iter().all(|other| other.at.ordinal == step.at.ordinal) {
                    true => steps.push(step),
                    false => {
                        begins.tell(&array).await?;
                        in_use = None;
                    }
                }
            }
            match self.shared.targets.transact(&steps).await {
                Ok(()) => return Ok(()),
                Err(error) if is_outdated(&error) => {
                    if self.inode(self.read_epoch(), name).await?.is_some() {
                        return Err(FsError::Exists(shown(name)));
                    }
                    self.check_there().await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Removes a file or link.
    pub(crate) async fn unlink_timed(&self, name: &[u8]) -> Result<(), FsError> {
        let mut in_use = false;
        loop {
            let entry = self.existing_entry(name, akeys_to_move(in_use)).await?;
            if entry.inode.file_type == FileType::Directory {
                return Err(FsError::IsADirectory(shown(name)));
            }
            let touch = Touch::now(&self.shared);
            let (times, records, remove) =
                (touch.records(), entry.stored.records(), Change::Remove(Punch::Dkey(name)));
            let mut steps = vec![
                self.document.step(OWN_DKEY, alive(), touch.change(&times))?,
                self.document.step(name, entry.stored.same(same_to_move(in_use)), remove)?,
            ];
            let leaving = Leaving::new(&self.shared, &entry)?;
            let removal =
                leaving.as_ref().filter(|_| in_use).map(Leaving::removal).transpose()?.unwrap_or_default();
            match &leaving {
                Some(file) if in_use => steps.extend(file.steps_to_keep(&records, &removal)?),
                Some(file) => steps.extend(file.steps_to_remove().await?),
                None => {}
            }
            match self.shared.targets.transact(&steps).await {
                Ok(()) => {
                    if let Some(open) = self.shared.opened(entry.inode.object).filter(|_| !in_use) {
                        open.forget();
                    }
                    return Ok(());
                }
                // If this mount has just closed it, its target may not know yet.
                Err(error) if is_in_use(&error) => in_use = !self.shared.end_use(entry.inode.object).await,
                Err(error) if is_outdated(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Removes an empty directory.
    pub(crate) async fn rmdir_timed(&self, name: &[u8]) -> Result<(), FsError> {
        loop {
            let entry = self.existing_entry(name, akeys_without_data()).await?;
            let child = self.child(name, &entry.inode)?;
            let touch = Touch::now(&self.shared);
            let times = touch.records();
            let mut steps = vec![
                self.document.step(OWN_DKEY, alive(), touch.change(&times))?,
                self.document.step(name, entry.stored.same(PLACE), Change::Remove(Punch::Dkey(name)))?,
            ];
            steps.extend(child.steps_to_end()?);
            match self.shared.targets.transact(&steps).await {
                Ok(()) => return Ok(()),
                Err(error) if is_not_empty(&error) => return Err(FsError::NotEmpty(shown(name))),
                Err(error) if is_outdated(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The steps that remove the document of a directory, if it is empty.
    fn steps_to_end(&self) -> Result<Vec<Step<'static>>, FsError> {
        let mut steps = self.document.steps_to_remove()?;
        for step in &mut steps {
            (step.dkey, step.conditions) = (OWN_DKEY, vec![Condition::Empty]);
        }
        Ok(steps)
    }

    /// Changes attributes of an entry, the size of a file among them.
    pub(crate) async fn set_attributes_timed(
        &self,
        name: &[u8],
        object: Option<ObjectId>,
        set: SetAttributes,
    ) -> Result<(), FsError> {
        loop {
            // Only a cut changes the first block.
            let akeys = if set.size.is_some() { AKEYS } else { akeys_without_data() };
            let entry = self.existing_entry(name, akeys).await?;
            if object.is_some_and(|object| object != entry.inode.object) {
                return Err(FsError::NotFound(shown(name)));
            }
            let mut encoded = Encoded::new(&self.shared, &entry.inode, set);
            let array;
            let (mut same, mut steps) = (vec![akey::OBJECT, akey::FLAGS], Vec::new());
            if let Some(size) = set.size {
                match entry.inode.file_type {
                    FileType::File if size > FILE_BYTES_MAX => return Err(FsError::TooLarge(shown(name))),
                    FileType::File => {}
                    FileType::Directory => return Err(FsError::IsADirectory(shown(name))),
                    FileType::Symlink => {
                        return Err(FsError::Invalid(format!("{}: a symbolic link", shown(name))));
                    }
                }
                same = PLACE.to_vec();
                if size < entry.stored.first().len() as u64 {
                    same.push(akey::DATA);
                    encoded.first = Some(entry.stored.first()[..size as usize].to_vec());
                }
                if entry.has_array(&self.shared) {
                    array = Array::open(&self.shared.targets, entry.inode.object)?;
                    steps =
                        array.steps_to_punch(size.max(self.shared.first_block())..ARRAY_BYTES_MAX).await?;
                }
            }
            let own = match entry.inode.file_type {
                FileType::Directory => Some(Document::open(&self.shared.targets, entry.inode.object)?),
                _ => None,
            };
            let (same, written) = entry.stored.change(&same, &encoded.records());
            let (records, times) = (written.records(), encoded.times());
            steps.insert(0, self.document.step(name, same, Change::Set(&records))?);
            if let Some(own) = &own {
                // A directory's own times count before those of its entry.
                steps.push(own.step(OWN_DKEY, alive(), Change::Set(&times))?);
            }
            match self.shared.targets.transact(&steps).await {
                Ok(()) => {
                    let open = self.shared.opened(entry.inode.object);
                    if let Some(open) = open.filter(|_| set.modified.is_some()) {
                        open.is_unchanged();
                    }
                    return Ok(());
                }
                Err(error) if is_outdated(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Changes attributes of the directory itself.
    pub(crate) async fn set_own_attributes_timed(
        &self,
        place: &Place<T>,
        set: SetAttributes,
    ) -> Result<(), FsError> {
        loop {
            let entry = read(&self.shared, &place.document, &place.dkey, akeys_without_data()).await?;
            // Another directory may have the name now.
            let entry = entry.filter(|entry| entry.inode.object == self.object());
            let entry = entry.ok_or_else(|| FsError::NotFound(shown(&place.dkey)))?;
            let encoded = Encoded::new(&self.shared, &entry.inode, set);
            let (same, written) = entry.stored.change(&[akey::OBJECT, akey::FLAGS], &encoded.records());
            let (records, times) = (written.records(), encoded.times());
            let steps = [
                place.document.step(&place.dkey, same, Change::Set(&records))?,
                self.document.step(OWN_DKEY, alive(), Change::Set(&times))?,
            ];
            match self.shared.targets.transact(&steps).await {
                Ok(()) => return Ok(()),
                Err(error) if is_outdated(&error) => self.check_there().await?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The attributes of a directory, with the times that its document has.
    pub(crate) async fn with_own_times(&self, mut inode: Inode) -> Result<Inode, FsError> {
        let akeys = [akey::ATIME, akey::MTIME, akey::CTIME];
        let document = Document::open(&self.shared.targets, inode.object)?;
        let times = document.fetch(self.read_epoch(), OWN_DKEY, &akeys).await?;
        let times: Vec<Vec<u8>> = times.into_iter().map(|time| time.value().unwrap_or_default()).collect();
        let time = |akey: usize, index: usize| {
            let bytes = times.get(akey)?.as_chunks::<8>().0.get(index)?;
            Some(u64::from_le_bytes(*bytes))
        };
        inode.accessed = time(0, 0).unwrap_or(inode.accessed);
        inode.modified = time(1, 0).unwrap_or(inode.modified);
        // Its entry knows of moves.
        inode.changed = time(1, 1).max(time(2, 0)).unwrap_or(0).max(inode.changed);
        Ok(inode)
    }
}

/// An entry with these attributes, all of [`akeys_without_data`] among them.
pub(crate) async fn read<T: Store>(
    shared: &Shared<T>,
    document: &Document<T>,
    name: &[u8],
    akeys: &[&'static [u8]],
) -> Result<Option<Read>, FsError> {
    let stored = shared.form().fetch(document, Epoch::MAX, name, akeys).await?;
    Ok(Inode::decode(&stored)?.map(|inode| Read { inode, stored }))
}

/// The flags of an entry.
pub(crate) fn flags_of(options: FileOptions, writing: bool) -> [u8; 4] {
    (options.to_flags() | if writing { WRITING } else { 0 }).to_le_bytes()
}

/// Attributes that change, as they are stored.
struct Encoded {
    mode: Option<[u8; 4]>,
    uid: Option<[u8; 4]>,
    gid: Option<[u8; 4]>,
    size: Option<[u8; 8]>,
    flags: Option<[u8; 4]>,
    accessed: Option<[u8; 8]>,
    modified: Option<[u8; 8]>,
    changed: [u8; 8],
    first: Option<Vec<u8>>,
}

impl Encoded {
    fn new<T: Store>(shared: &Shared<T>, inode: &Inode, set: SetAttributes) -> Self {
        let now = shared.now();
        let mode = |bits: u32| (inode.file_type.mode_bits() | bits & 0o7777).to_le_bytes();
        Self {
            mode: set.permissions.map(mode),
            uid: set.uid.map(u32::to_le_bytes),
            gid: set.gid.map(u32::to_le_bytes),
            size: set.size.map(u64::to_le_bytes),
            flags: set.options.map(|options| flags_of(options, inode.writing)),
            accessed: set.accessed.map(u64::to_le_bytes),
            // Another size is another content.
            modified: set.modified.or(set.size.map(|_| now)).map(u64::to_le_bytes),
            changed: now.to_le_bytes(),
            first: None,
        }
    }

    fn times(&self) -> Vec<Record<'_>> {
        let mut records: Vec<Record<'_>> = vec![(akey::CTIME, &self.changed)];
        records.extend(self.accessed.as_ref().map(|bytes| (akey::ATIME, &bytes[..])));
        records.extend(self.modified.as_ref().map(|bytes| (akey::MTIME, &bytes[..])));
        records
    }

    fn records(&self) -> Vec<Record<'_>> {
        let mut records = self.times();
        records.extend(self.mode.as_ref().map(|bytes| (akey::MODE, &bytes[..])));
        records.extend(self.uid.as_ref().map(|bytes| (akey::UID, &bytes[..])));
        records.extend(self.gid.as_ref().map(|bytes| (akey::GID, &bytes[..])));
        records.extend(self.size.as_ref().map(|bytes| (akey::SIZE, &bytes[..])));
        records.extend(self.flags.as_ref().map(|bytes| (akey::FLAGS, &bytes[..])));
        records.extend(self.first.as_ref().map(|bytes| (akey::DATA, &bytes[..])));
        records
    }
}

/// How many moves of directories there have been.
pub(crate) async fn moves<T: Store>(shared: &Shared<T>) -> Result<Option<Vec<u8>>, FsError> {
    let fetched = shared.superblock_document.fetch(Epoch::MAX, layout::SUPERBLOCK_DKEY, &[MOVES]).await?;
    Ok(fetched.into_iter().next().and_then(Fetched::value))
}

/// What became of a move. If it is not done, nothing has changed.
pub(crate) enum Renamed {
    Done,
    /// Something has changed since the paths were followed: they have to be followed again.
    Outdated,
    /// Somebody has one of the files open: he has to be left a note.
    InUse,
}

/// Akeys to read of an entry that is to go. All of them if it goes to the orphans.
fn akeys_to_move(in_use: bool) -> &'static [&'static [u8]] {
    if in_use { &ALL } else { akeys_without_data() }
}

/// What of an entry must be as it was read for it to go.
fn same_to_move(in_use: bool) -> &'static [&'static [u8]] {
    if in_use { &ALL } else { PLACE }
}

/// How a move is made.
#[derive(Clone, Copy)]
pub(crate) struct Manner {
    /// Somebody may have one of the files open, and is left a note.
    pub(crate) in_use: bool,
    /// What is there goes away. Else the move is refused.
    pub(crate) replaces: bool,
}

/// Moves what `from` found to where `to` leads. `moves` was read before the paths were followed.
pub(crate) async fn rename<T: Store>(
    from: &Walked<T>,
    to: &Walked<T>,
    moves: Option<&[u8]>,
    Manner { in_use, replaces }: Manner,
) -> Result<Renamed, FsError> {
    let (Some(from_name), Some(to_name)) = (&from.name, &to.name) else {
        return Err(FsError::Busy("the root directory, \".\" or \"..\"".to_owned()));
    };
    let shared = &from.parent.shared;
    check_name(from_name)?;
    let source = from.parent.existing_entry(from_name, &ALL).await?;
    check_name(to_name)?;
    let target = read(shared, &to.parent.document, to_name, akeys_to_move(in_use)).await?;
    let is_directory = source.inode.file_type == FileType::Directory;
    if (from.slash || to.slash) && !is_directory {
        return Err(FsError::NotADirectory(shown(from_name)));
    }
    if is_directory && to.chain.contains(&source.inode.object) {
        return Err(FsError::Invalid("a directory cannot be moved into itself".to_owned()));
    }
    if let Some(target) = &target {
        if !replaces {
            return Err(FsError::Exists(shown(to_name)));
        }
        if from.chain.contains(&target.inode.object) {
            return Err(FsError::NotEmpty(shown(to_name)));
        }
        if target.inode.object == source.inode.object {
            let is_same = (from.parent.object(), from_name) == (to.parent.object(), to_name);
            // Else somebody has just moved it there.
            return Ok(if is_same { Renamed::Done } else { Renamed::Outdated });
        }
        match (is_directory, target.inode.file_type == FileType::Directory) {
            (true, false) => return Err(FsError::NotADirectory(shown(to_name))),
            (false, true) => return Err(FsError::IsADirectory(shown(to_name))),
            _ => {}
        }
    }
    let touch = Touch::now(shared);
    let moved = source.stored.changed_at(&touch.now[1]);
    let (times, records) = (touch.records(), moved.records());
    let remove = Change::Remove(Punch::Dkey(from_name));
    let mut steps = vec![
        from.parent.document.step(OWN_DKEY, alive(), touch.change(&times))?,
        from.parent.document.step(from_name, source.stored.same(&ALL), remove)?,
    ];
    if from.parent.object() != to.parent.object() {
        steps.push(to.parent.document.step(OWN_DKEY, alive(), touch.change(&times))?);
    }
    let place = encode_place(to.parent.object(), to_name);
    if source.inode.file_type == FileType::File {
        steps.push(shared.step_to_move(source.inode.object, in_use.then_some(&place))?);
    }
    let replaced = target.as_ref().map(|target| target.stored.records()).unwrap_or_default();
    let leaving = target.as_ref().map(|target| Leaving::new(shared, target)).transpose()?.flatten();
    let removal = leaving.as_ref().filter(|_| in_use).map(Leaving::removal).transpose()?.unwrap_or_default();
    match &leaving {
        Some(file) if in_use => steps.extend(file.steps_to_keep(&replaced, &removal)?),
        Some(file) => steps.extend(file.steps_to_remove().await?),
        None => {}
    }
    match &target {
        None => steps.push(to.parent.document.step(
            to_name,
            vec![shared.form().absent()],
            Change::Set(&records),
        )?),
        Some(target) => {
            let remove = Change::Remove(Punch::Dkey(to_name));
            steps.push(to.parent.document.step(to_name, target.stored.same(same_to_move(in_use)), remove)?);
            steps.push(to.parent.document.step(to_name, Vec::new(), Change::Set(&records))?);
            if is_directory {
                steps.extend(to.parent.child(to_name, &target.inode)?.steps_to_end()?);
            }
        }
    }
    let before = moves.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
    let after = (before + 1).to_le_bytes();
    let next: [Record<'_>; 1] = [(MOVES, &after)];
    if is_directory {
        let same = moves.map_or(Condition::Free(MOVES), |moves| Condition::Holds(MOVES, moves));
        steps.push(shared.superblock_document.step(
            layout::SUPERBLOCK_DKEY,
            vec![same],
            Change::Set(&next),
        )?);
    }
    match shared.targets.transact(&steps).await {
        Ok(()) => {
            let replaced = target.as_ref().and_then(|target| shared.opened(target.inode.object));
            if let Some(open) = replaced.filter(|_| !in_use) {
                open.forget();
            }
            if let Some(open) = shared.opened(source.inode.object) {
                open.move_to(&to.parent, to_name);
            }
            Ok(Renamed::Done)
        }
        Err(error) if is_in_use(&error) => Ok(Renamed::InUse),
        Err(error) if is_not_empty(&error) => Err(FsError::NotEmpty(shown(to_name))),
        Err(error) if is_outdated(&error) => {
            from.parent.check_there().await?;
            to.parent.check_there().await?;
            Ok(Renamed::Outdated)
        }
        Err(error) => Err(error.into()),
    }
}
