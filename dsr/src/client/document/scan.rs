//! Reads many documents as a whole, from all their targets at once. One request brings the keys and short values of several documents.
//!
//! # Invariants
//!
//! * Each dkey comes once, with all its akeys. In the present state, one that changes meanwhile may have values of two moments.
//! * No request is under way between two calls, so the caller may take its time.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
};

use daos_types::{Among, Content, Difference, Epoch, ObjectId, Reach, Start};
use daos_xstream::{Env, boxed};

use super::Document;
use crate::{
    client::{Container, DsrError, ObjectAddress, all},
    placement::UNKNOWN_TARGET,
};

/// Requests under way. With several for each target, it works while the client decodes, and loads several pages at once.
const LANES_MAX: usize = 64;
const LANES_OF_TARGET: usize = 8;
/// Documents that one request names. About so many nearly empty ones fill a reply.
const DOCUMENTS_AT_ONCE: usize = 32;
/// A call asks for no more once it has so many dkeys.
const KEYS_OF_CALL: usize = 8192;

/// A dkey with all that it holds.
#[derive(Debug)]
pub struct ScannedKey<Tag> {
    /// What its document was added with.
    pub tag: Tag,
    /// The document.
    pub document: ObjectId,
    /// The key.
    pub dkey: Vec<u8>,
    /// Its akeys, each with its value or the length of that.
    pub akeys: Vec<(Vec<u8>, Content)>,
}

/// A scan of documents. More can be added while it is under way.
pub struct DocumentScan<E: Env, Tag> {
    container: Container<E>,
    epoch: Epoch,
    value_bytes_max: u32,
    /// Shards that no lane has taken, by the ordinal of their vpool. The newest go first, which keeps the walk of a tree narrow.
    waiting: RefCell<BTreeMap<u32, Vec<(ObjectId, Tag)>>>,
    lanes: Vec<Lane<Tag>>,
}

/// A series of requests to one vpool.
struct Lane<Tag> {
    ordinal: u32,
    /// The documents that it has taken, and what is left to read of them.
    tags: BTreeMap<ObjectId, Tag>,
    parts: VecDeque<(Start, Reach)>,
    /// The next reply may have more akeys of it.
    last: Option<ScannedKey<Tag>>,
}

impl<E: Env, Tag: Clone + 'static> DocumentScan<E, Tag> {
    /// A scan of the state at `epoch`. Of a value that is longer than `value_bytes_max` with its keys, only the length is given.
    pub fn new(container: &Container<E>, epoch: Epoch, value_bytes_max: u32) -> Self {
        let (waiting, lanes) = Default::default();
        Self { container: container.clone(), epoch, value_bytes_max, waiting, lanes }
    }

    /// Adds a document, which must not be added twice. This asks nobody, unless the document is newer than the pool map.
    pub async fn add(&mut self, document: ObjectId, tag: &Tag) -> Result<(), DsrError> {
        let Document(object) = Document::open(&self.container, document)?;
        object.learn_layout().await?;
        for at in object.shards(0..object.striping().shards())? {
            // Nobody has written to a level without targets.
            if at.ordinal != UNKNOWN_TARGET {
                self.waiting.get_mut().entry(at.ordinal).or_default().push((document, tag.clone()));
            }
        }
        Ok(())
    }

    /// The next dkeys, which may be none; `None` if all documents are read. An error ends the scan.
    #[boxed]
    pub async fn next(&mut self) -> Result<Option<Vec<ScannedKey<Tag>>>, DsrError> {
        self.open_lanes();
        if self.lanes.is_empty() {
            return Ok(None);
        }
        let (mut lanes, count) = (std::mem::take(&mut self.lanes), Cell::new(0));
        let read = all(lanes.iter_mut().map(|lane| self.read(lane, &count)).collect()).await;
        let mut keys = Vec::with_capacity(count.get());
        for of_lane in read {
            keys.append(&mut of_lane?);
        }
        lanes.retain(|lane| !lane.parts.is_empty());
        self.lanes = lanes;
        Ok(Some(keys))
    }

    /// Each vpool gets its first lane before any gets a second one.
    fn open_lanes(&mut self) {
        let waiting = self.waiting.get_mut();
        waiting.retain(|_, shards| !shards.is_empty());
        for wanted in 1..=LANES_OF_TARGET {
            for &ordinal in waiting.keys() {
                if self.lanes.len() == LANES_MAX {
                    return;
                }
                if self.lanes.iter().filter(|lane| lane.ordinal == ordinal).count() < wanted {
                    let (tags, parts, last) = Default::default();
                    self.lanes.push(Lane { ordinal, tags, parts, last });
                }
            }
        }
    }

    /// Gives an idle lane its share of the waiting documents. False if there are none.
    fn refill(&self, lane: &mut Lane<Tag>) -> bool {
        let mut waiting = self.waiting.borrow_mut();
        let Some(shards) = waiting.get_mut(&lane.ordinal) else { return false };
        let share = shards.len().div_ceil(LANES_OF_TARGET).min(DOCUMENTS_AT_ONCE);
        lane.tags = shards.drain(shards.len() - share..).collect();
        let whole = |id: &ObjectId| (Start { object: Some(*id), ..Start::default() }, Reach::Object);
        lane.parts = lane.tags.keys().map(whole).collect();
        share > 0
    }

    /// Reads until the vpool has no more, or all lanes together have `count`ed enough.
    async fn read(
        &self,
        lane: &mut Lane<Tag>,
        count: &Cell<usize>,
    ) -> Result<Vec<ScannedKey<Tag>>, DsrError> {
        let (mut keys, asked) = (Vec::new(), ([Epoch::ZERO, self.epoch], Among::Keyed, self.value_bytes_max));
        while count.get() < KEYS_OF_CALL && (!lane.parts.is_empty() || self.refill(lane)) {
            // A vpool keeps its ordinal in every map.
            let object = lane.parts[0].0.object.ok_or_else(unasked)?;
            let (at, before) = (ObjectAddress { ordinal: lane.ordinal, map_version: 0, object }, keys.len());
            for record in self.container.io().differences(at, asked, &mut lane.parts).await? {
                keys.extend(lane.take(record)?);
            }
            keys.extend(lane.last.take_if(|_| lane.parts.is_empty()));
            count.update(|count| count + keys.len() - before);
        }
        Ok(keys)
    }
}

impl<Tag: Clone> Lane<Tag> {
    /// Takes in a record. Returns the dkey before it, if that is complete now.
    fn take(&mut self, record: Difference) -> Result<Option<ScannedKey<Tag>>, DsrError> {
        let Difference { object: document, dkey, akey, content } = record;
        if let Some(last) = self.last.as_mut().filter(|last| last.document == document && last.dkey == dkey) {
            last.akeys.push((akey, content));
            return Ok(None);
        }
        let tag = self.tags.get(&document).ok_or_else(unasked)?.clone();
        Ok(self.last.replace(ScannedKey { tag, document, dkey, akeys: vec![(akey, content)] }))
    }
}

fn unasked() -> DsrError {
    DsrError::Invalid("a target has answered about another document than it was asked".to_owned())
}
