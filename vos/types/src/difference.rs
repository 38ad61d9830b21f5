//! What differs between two states of one target's objects.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::ObjectId;

/// A record that is not the same in two states.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The object.
    pub object: ObjectId,
    /// The key of a key-value store, or the dkey of a document. Empty for an array.
    pub dkey: Vec<u8>,
    /// The akey of a document; otherwise empty.
    pub akey: Vec<u8>,
    /// What the second state has there.
    pub content: Content,
}

/// What the second of two states has in a place where the first has something else.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// This value.
    Value(Vec<u8>),
    /// A value of this length, which has to be fetched.
    LongValue(u32),
    /// No value.
    NoValue,
    /// Data in these bytes of an array.
    Data(Range<u64>),
    /// No data in these bytes of an array.
    Hole(Range<u64>),
}

/// An object that may have changed, or with a key only that part of it.
pub type ChangedName = (ObjectId, Option<Vec<u8>>);

/// Where a comparison begins. What is `None` begins with its first entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The object.
    pub object: Option<ObjectId>,
    /// Its key or dkey.
    pub dkey: Option<Vec<u8>>,
    /// The akey below that.
    pub akey: Option<Vec<u8>>,
    /// The first byte of an array. Above 0, a single value is left out.
    pub offset: u64,
}

/// Where a comparison ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reach {
    /// With the key or dkey in which it begins.
    Key,
    /// With the object in which it begins.
    Object,
    /// With the container.
    Container,
}

/// The kinds of objects that are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Among {
    /// All.
    All,
    /// Arrays only.
    Arrays,
    /// Key-value stores and documents only.
    Keyed,
}

impl Among {
    /// Whether an object is of these kinds.
    pub fn has(self, object: ObjectId) -> bool {
        self == Self::All || (self == Self::Arrays) == (object.object_type() == crate::ObjectType::Array)
    }
}

impl Difference {
    /// Where a comparison goes on behind it.
    pub fn end(&self) -> Start {
        let offset = match &self.content {
            Content::Data(range) | Content::Hole(range) => range.end,
            _ => 1,
        };
        Start {
            object: Some(self.object),
            dkey: Some(self.dkey.clone()),
            akey: Some(self.akey.clone()),
            offset,
        }
    }

    /// Bytes that it takes in a message, at most.
    pub fn bytes_max(&self) -> usize {
        const FIXED_BYTES: usize = 56;
        let value = if let Content::Value(value) = &self.content { value.len() } else { 0 };
        FIXED_BYTES + self.dkey.len() + self.akey.len() + value
    }
}

impl Start {
    /// Bytes that it takes in a message, at most.
    pub fn bytes_max(&self) -> usize {
        const FIXED_BYTES: usize = 56;
        FIXED_BYTES + [&self.dkey, &self.akey].into_iter().flatten().map(Vec::len).sum::<usize>()
    }
}

/// Where a listing of changed names goes on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamesAnchor {
    /// At its beginning.
    #[default]
    First,
    /// Among the changes that aggregation has not come to.
    Recent {
        /// The epoch of a group of changes.
        epoch: u64,
        /// Its cookie.
        cookie: u64,
        /// Chunks of its list that were passed.
        chunks: u64,
        /// Words of the next chunk that were passed.
        words: u16,
    },
    /// In the journal of what aggregation has passed, behind this key.
    Journal(Vec<u8>),
    /// At its end.
    End,
    /// The target has no complete list, so all objects have to be compared.
    Unknown,
}
