//! Bodies of the procedures about changes between epochs, and about read-only copies. They are postcard.

use daos_types::{Among, ChangedName, Difference, Epoch, NamesAnchor, Reach, Start};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A bit of a container's span: all its objects lie in that span, whatever their IDs name. The IDs were made in another pool.
pub const CONFINED: u8 = 0x80;
/// Longest [`CopyState::kept`].
pub const KEPT_BYTES_MAX: usize = 2 << 10;

/// OBJECT / CHANGED_NAMES. The reply is a [`NamesPage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamesRequest {
    /// Both states.
    pub epochs: [Epoch; 2],
    /// Where to go on.
    pub anchor: NamesAnchor,
}

/// Objects and keys that may differ between two states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamesPage {
    /// Some of them. Other pages may repeat them.
    pub names: Vec<ChangedName>,
    /// Where to go on.
    pub next: NamesAnchor,
}

/// OBJECT / DIFFERENCES. The reply is a [`DifferencesPage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DifferencesRequest {
    /// The first state and the second. [`Epoch::MAX`] is the present one.
    pub epochs: [Epoch; 2],
    /// The kinds of objects.
    pub among: Among,
    /// Longer values are named, and not given.
    pub value_bytes_max: u32,
    /// What is compared, in order.
    pub parts: Vec<(Start, Reach)>,
}

/// Records that differ between two states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DifferencesPage {
    /// The next ones.
    pub differences: Vec<Difference>,
    /// So many parts are done.
    pub done: u32,
    /// Where the next part goes on.
    pub resume: Resume,
}

/// Where a part of a comparison goes on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resume {
    /// Where the request has said.
    #[default]
    Unchanged,
    /// Behind the last difference of the page.
    BehindLast,
    /// Here.
    At(Start),
}

/// CONTAINER / SETTLE, with the container handle in the header. The reply is the epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    /// An epoch that has begun, or [`Epoch::MAX`] for the present one.
    pub epoch: Epoch,
    /// Mounts store what they have gathered first.
    pub drains: bool,
}

/// CONTAINER / SNAPSHOT_IDENTITY, with the container handle in the header. The reply is a [`SnapshotIdentity`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityRequest {
    /// The epoch of the snapshot.
    pub epoch: Epoch,
    /// The identity shall outlast the snapshot. Only writers may ask for that.
    pub remembers: bool,
}

/// Tells apart the states that one epoch has in two pasts, as before and after the restore of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotIdentity {
    /// The system or the sender is too old to say.
    #[default]
    Unknown,
    /// The epoch has no snapshot.
    Absent,
    /// A random number.
    Known(u64),
}

/// What a read-only copy shows. Also its record in the metadata store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyState {
    /// The copy's snapshot that readers see; 0 until one was received.
    pub shown: Epoch,
    /// The container that was sent.
    pub source: Uuid,
    /// The epoch of that snapshot there.
    pub source_epoch: Epoch,
    /// When the source was in that state, in milliseconds since 1970.
    pub taken_ms: u64,
    /// Seconds from one round of its mirror to the next; 0 if it has none.
    pub every_seconds: u64,
    /// What the receiver keeps for the next one.
    pub kept: Vec<u8>,
}

/// Ends a [`CopyState::kept`] that has an appendix. The byte before it is the length of that.
const APPENDIX: &[u8] = b"\xffappendix\xff";

/// A [`CopyState::kept`] with up to 255 further bytes.
pub fn with_appendix(kept: &[u8], appendix: &[u8]) -> Vec<u8> {
    [kept, appendix, &[u8::try_from(appendix.len()).expect("an appendix is short")], APPENDIX].concat()
}

/// The two parts again. The second may be empty.
pub fn split_appendix(kept: &[u8]) -> (&[u8], &[u8]) {
    let split = || {
        let (length, both) = kept.strip_suffix(APPENDIX)?.split_last()?;
        both.split_at_checked(both.len().checked_sub(usize::from(*length))?)
    };
    split().unwrap_or((kept, &[]))
}

/// CONTAINER / COPY_SET, with a claimed handle in the header. The reply is empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopySet {
    /// `None` makes the copy writable, for good.
    pub state: Option<CopyState>,
    /// See [`AttributesSet`](super::control::AttributesSet).
    pub request: u64,
}

/// Lowers the epoch in the body of a fetch, query or enumeration to `newest`. Each has it behind the object's ID.
pub fn limit_epoch(body: &mut [u8], newest: Epoch) {
    let place = body[24..].first_chunk_mut().expect("these bodies begin with a header");
    *place = u64::from_le_bytes(*place).min(newest.0).to_le_bytes();
}

/// Why a copy takes no change.
pub const IS_COPY: &str = "the container is a copy of another one; daos container promote makes it writable";
