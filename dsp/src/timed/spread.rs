//! Large folders spread over targets.
//!
//! A folder that spreads gets *parts*: hidden documents on different targets, each with its own [`OWN_DKEY`]. A new name goes to the
//! part that its hash chooses. So a create changes one vpool.
//!
//! # Invariants
//!
//! * No entry moves. The folder's own document keeps its names, and gets no new one: a transaction that adds a name there has the
//!   condition that there are no parts.
//! * A name lies in the folder's own document or in its part, never in both.
//! * Only a rollback changes the parts of a folder. So a client may remember them, until it finds that they are others.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use bumpalo::Bump;
use daos_dsm::rpc::object::anchor_after;
use daos_dsr::{
    class::{Groups, Schema},
    client::{Anchor, Change, Condition, Document, Fetched, KeysOf, Page, places_of},
};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{both, boxed, join_all};

use crate::{
    Directory, FsError, Options,
    directory::Place,
    format::{
        folder::{ALIVE, NEW_FOLDER, OWN_DKEY, PARTS, UP, up_to},
        layout,
    },
    fs::{Shared, Store},
    timed::{is_outdated, old_names::OldNames, transaction::Transaction},
};

/// Names from which a folder spreads.
pub(crate) const SPREAD_FROM: usize = 4096;
/// Most parts. The attributes of the folder, and each page of its listing, cost a request to each.
const PARTS_MAX: usize = 16;
/// Folders whose parts a client remembers.
const KNOWN_MAX: usize = 1024;
/// Begins the anchor of a merged listing, where others have the number of a shard. The last name follows.
const MERGED: [u8; 4] = [0xff; 4];

/// The parts of a folder: at least one.
pub(crate) struct Parts<T>(Rc<[Rc<Document<T>>]>, Rc<OldNames>);

impl<T> Clone for Parts<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }
}

/// The parts of the folders that a mount has seen spread.
pub(crate) struct KnownParts<T> {
    targets: T,
    options: Options,
    by_folder: RefCell<BTreeMap<ObjectId, Parts<T>>>,
}

impl<T: Store> KnownParts<T> {
    pub(crate) fn new(targets: T, options: Options) -> Self {
        Self { targets, options, by_folder: RefCell::default() }
    }

    fn can_spread(&self, document: &Document<T>) -> bool {
        self.options.epochs.is_timed()
            && has_one_shard(document.id())
            && layout::is_folder(document.id())
            && self.targets.placement().targets().len() > 1
    }

    pub(crate) fn known(&self, folder: ObjectId) -> Option<Parts<T>> {
        self.by_folder.borrow().get(&folder).cloned()
    }

    /// Where a new entry of this name goes, as far as is known.
    pub(crate) fn place_of_new(&self, place: &Place<T>) -> Place<T> {
        self.known(place.document.id()).map_or_else(|| place.clone(), |parts| parts.place_of(&place.dkey))
    }

    /// The parts of a folder, if it has spread.
    pub(crate) async fn of(&self, folder: &Document<T>) -> Result<Option<Parts<T>>, FsError> {
        let known = self.known(folder.id());
        if known.is_some() || !self.can_spread(folder) {
            return Ok(known);
        }
        let stored =
            folder.fetch(self.options.read_epoch(), OWN_DKEY, &[PARTS]).await?.pop().and_then(Fetched::value);
        stored.map(|bytes| self.learn(folder.id(), &bytes)).transpose()
    }

    /// Forgets the parts of a folder, unless they are those that its record of [`PARTS`] names.
    pub(crate) fn check(&self, folder: ObjectId, stored: Option<&[u8]>) {
        let is_stored =
            |parts: &Parts<T>| stored.is_some_and(|bytes| bytes.starts_with(&parts.0[0].id().to_bytes()));
        if self.known(folder).is_some_and(|parts| !is_stored(&parts)) {
            self.by_folder.borrow_mut().remove(&folder);
        }
    }

    /// Remembers the parts that the record of [`PARTS`] names.
    pub(crate) fn learn(&self, folder: ObjectId, bytes: &[u8]) -> Result<Parts<T>, FsError> {
        let corrupt = || FsError::Corrupt(format!("the parts of folder {folder} make no sense"));
        let (objects @ [_, ..], []) = bytes.as_chunks::<24>() else { return Err(corrupt()) };
        let open = |bytes: &[u8; 24]| {
            Ok(Rc::new(Document::open(&self.targets, ObjectId::from_bytes(bytes).ok_or_else(corrupt)?)?))
        };
        let parts =
            Parts(objects.iter().map(open).collect::<Result<_, FsError>>()?, Rc::new(OldNames::new()));
        let mut known = self.by_folder.borrow_mut();
        if known.len() >= KNOWN_MAX {
            known.pop_first();
        }
        Ok(known.entry(folder).or_insert(parts).clone())
    }
}

impl<T: Store> Parts<T> {
    /// Where a new entry of this name goes.
    pub(crate) fn place_of(&self, name: &[u8]) -> Place<T> {
        // Names that differ in few bits have related checksums, and the product spreads these.
        let hash = u64::from(crc32c::crc32c(name).wrapping_mul(0x9e37_79b1));
        Place { document: self.0[((hash * self.0.len() as u64) >> 32) as usize].clone(), dkey: name.to_vec() }
    }

    pub(crate) fn old_names(&self) -> &OldNames {
        &self.1
    }

    pub(crate) fn documents(&self) -> &[Rc<Document<T>>] {
        &self.0
    }
}

/// Whether the maker of this object looks how large its folder is: one in so many does.
pub(crate) fn is_sampled(object: ObjectId, one_in: u64) -> bool {
    let (_, stamp, number) = object.to_parts();
    (stamp ^ number).is_multiple_of(one_in)
}

pub(crate) fn has_one_shard(document: ObjectId) -> bool {
    Schema::of(document.class()).is_ok_and(|schema| schema.groups == Groups::Fixed(1))
}

impl<T: Store> Directory<T> {
    /// The documents that hold its entries: its own, and the parts that this client has seen if it has spread.
    pub fn documents(&self) -> Vec<ObjectId> {
        let parts = self.shared.parts.known(self.object());
        [self.object()]
            .into_iter()
            .chain(parts.iter().flat_map(Parts::documents).map(|part| part.id()))
            .collect()
    }

    /// Up to `names_max` names behind `after`, in bytewise order whatever the folder's class. Also tells whether more may follow.
    #[boxed]
    pub async fn names_after(&self, after: &[u8], names_max: u32) -> Result<(Vec<Vec<u8>>, bool), FsError> {
        let parts = self.shared.parts.of(&self.document).await?;
        let parts = parts.as_ref().map_or(&[][..], Parts::documents);
        let shards = places_of(&self.shared.targets, self.object())?.len() as u32;
        let start =
            if after.is_empty() { Anchor::default() } else { Anchor::from_bytes(&anchor_after(after)) };
        // At least two, because one may be the folder's own key.
        let names_max = names_max.clamp(2, 1 << 16);
        let list = async |(document, shard, among): (&Rc<Document<T>>, u32, u32)| {
            let share = (2 * names_max / among).clamp(2, names_max);
            Ok(document.list_shard(self.read_epoch(), KeysOf::Shard(shard), &start, share).await?)
        };
        let own = (0..shards).map(|shard| (&self.document, shard, shards));
        let pages =
            join_all(own.chain(parts.iter().map(|part| (part, 0, parts.len() as u32))).map(list)).await;
        let (mut names, goes_on) = merge(pages, names_max as usize)?;
        names.retain(|name| name != OWN_DKEY);
        match names.is_empty() && goes_on {
            true => Box::pin(self.names_after(OWN_DKEY, names_max)).await,
            false => Ok((names, goes_on)),
        }
    }
}

/// The first names of sorted pages, and whether more may follow.
fn merge(
    pages: Vec<Result<Page<Vec<u8>>, FsError>>,
    names_max: usize,
) -> Result<(Vec<Vec<u8>>, bool), FsError> {
    let pages = pages.into_iter().collect::<Result<Vec<_>, _>>()?;
    // Beyond the last name of an unfinished page, that document may have names which are not here.
    let unfinished = pages.iter().filter(|page| page.next.is_some());
    let bound = unfinished.filter_map(|page| page.items.last()).min().cloned();
    let mut items: Vec<Vec<u8>> = pages.into_iter().flat_map(|page| page.items).collect();
    items.retain(|name| bound.as_ref().is_none_or(|bound| name <= bound));
    items.sort_unstable();
    items.dedup();
    let goes_on = bound.is_some() || items.len() > names_max.max(1);
    items.truncate(names_max.max(1));
    Ok((items, goes_on))
}

/// IDs of documents on different targets. The caller's map may have more targets than a document can lie on.
async fn new_parts<T: Store>(shared: &Shared<T>) -> Result<Vec<Document<T>>, FsError> {
    const TRIES: usize = 16 * PARTS_MAX;
    let wanted = PARTS_MAX.min(shared.targets.placement().targets().len());
    let mut by_target = BTreeMap::new();
    for _ in 0..TRIES {
        let part = Document::open(&shared.targets, shared.new_directory().await?)?;
        by_target.insert(part.step(OWN_DKEY, Vec::new(), Change::Nothing)?.at.ordinal, part);
        if by_target.len() == wanted {
            break;
        }
    }
    Ok(by_target.into_values().collect())
}

/// Whether the folder could spread, and has at least so many names.
pub(crate) async fn is_crowded<T: Store>(directory: &Directory<T>, names: usize) -> Result<bool, FsError> {
    if !directory.shared.parts.can_spread(&directory.document)
        || directory.shared.parts.known(directory.object()).is_some()
    {
        return Ok(false);
    }
    let (mut count, mut anchor) = (0, Some(Anchor::default()));
    while let Some(from) = anchor.filter(|_| count < names) {
        let page = directory.document.list_dkeys(Epoch::MAX, &from, 1024).await?;
        (count, anchor) = (count + page.items.len(), page.next);
    }
    Ok(count >= names)
}

/// To be called when an entry of `object` is made. A later call tries again what fails here.
pub(crate) async fn spread_if_due<T: Store>(directory: &Directory<T>, object: ObjectId) {
    if directory.shared.spreads_folders.get() && is_sampled(object, SPREAD_FROM as u64 / 8) {
        let spread = async {
            if is_crowded(directory, SPREAD_FROM).await == Ok(true) {
                let _ = spread(directory).await;
            }
        };
        Box::pin(spread).await;
    }
}

/// Gives the folder its parts, unless another client was faster.
pub(crate) async fn spread<T: Store>(directory: &Directory<T>) -> Result<(), FsError> {
    let parts = new_parts(&directory.shared).await?;
    if parts.len() < 2 {
        return Ok(());
    }
    let named: Vec<u8> = parts.iter().flat_map(|part| part.id().to_bytes()).collect();
    let arena = Bump::new();
    let mut transaction = Transaction::new(&arena);
    let conditions = vec![Condition::Holds(ALIVE, b"1"), Condition::Free(PARTS)];
    transaction.add(&directory.document.step(OWN_DKEY, conditions, Change::Set(&[(PARTS, &named)]))?);
    let up = up_to(directory.object(), b"");
    let own = [NEW_FOLDER, &[(UP, &up[..])]].concat();
    for part in &parts {
        transaction.add(&part.step(OWN_DKEY, Vec::new(), Change::Set(&own))?);
    }
    match transaction.commit(&directory.shared.targets).await {
        Ok(()) => directory.shared.parts.learn(directory.object(), &named).map(drop),
        Err(error) if is_outdated(&error) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// A page of dkeys. A listing that has begun before the folder spread goes on in its own document: the parts have newer names only.
pub(crate) async fn list_keys<T: Store>(
    directory: &Directory<T>,
    anchor: &Anchor,
    names_max: u32,
) -> Result<Page<Vec<u8>>, FsError> {
    let list_own = || directory.document.list_dkeys(directory.read_epoch(), anchor, names_max);
    let (parts, after) = match anchor.to_bytes().strip_prefix(&MERGED) {
        Some(after) => (directory.shared.parts.of(&directory.document).await?, after),
        None if anchor.to_bytes().is_empty() => {
            match both(directory.shared.parts.of(&directory.document), list_own()).await {
                (Ok(None), page) => return Ok(page?),
                (parts, _) => (parts?, &[][..]),
            }
        }
        None => return Ok(list_own().await?),
    };
    match parts {
        // Boxed: the futures of all other listings stay small.
        Some(parts) => Box::pin(list_merged(directory, &parts, after, names_max as usize)).await,
        // The folder was removed.
        None => Ok(Page { items: Vec::new(), next: None }),
    }
}

async fn list_merged<T: Store>(
    directory: &Directory<T>,
    parts: &Parts<T>,
    after: &[u8],
    names_max: usize,
) -> Result<Page<Vec<u8>>, FsError> {
    let start = if after.is_empty() { Anchor::default() } else { Anchor::after_key(after) };
    // The hash deals names out evenly, so twice its share is enough from a part.
    let share = (2 * names_max / parts.0.len()).clamp(2, u32::MAX as usize) as u32;
    let list = async |(document, keys_max): (&Rc<Document<T>>, u32)| {
        let mut page = document.list_dkeys(directory.read_epoch(), &start, keys_max).await?;
        while let Some(next) = page.next.as_ref().filter(|_| page.items.is_empty()) {
            page = document.list_dkeys(directory.read_epoch(), next, keys_max).await?;
        }
        Ok::<_, FsError>(page)
    };
    let own = (&directory.document, names_max.max(2) as u32);
    let pages = join_all(parts.0.iter().map(|part| (part, share)).chain([own]).map(list)).await;
    let (items, goes_on) = merge(pages, names_max)?;
    let next = items.last().filter(|_| goes_on).map(|last| Anchor::from_bytes(&[&MERGED[..], last].concat()));
    Ok(Page { items, next })
}
