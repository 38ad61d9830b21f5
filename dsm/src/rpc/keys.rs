//! A fetch of the same akeys below many dkeys, as a listing with attributes needs it. The bodies are postcard.

use daos_types::{Epoch, ObjectId};
use serde::{Deserialize, Serialize};

/// Most akeys of a request.
pub const AKEYS_MAX: usize = 16;
/// Most dkeys of a reply.
pub const DKEYS_MAX: usize = 512;
/// What a key or a value takes beside its bytes, at most.
pub const FRAME_BYTES: usize = 8;

/// OBJECT / FETCH_KEYS. The reply is a list of [`Values`]: those of the first dkeys, and of one at least.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysRequest {
    /// A document.
    pub object: ObjectId,
    /// The state that is read. Each dkey is read in one step.
    pub epoch: Epoch,
    /// What is read below each dkey.
    pub akeys: Vec<Vec<u8>>,
    /// Keys of one shard.
    pub dkeys: Vec<Vec<u8>>,
}

/// For each akey its value with the checksum, if it has one. `None`: the dkey needs a fetch of its own, which can wait or be long.
pub type Values = Option<Vec<Option<(Vec<u8>, u32)>>>;
