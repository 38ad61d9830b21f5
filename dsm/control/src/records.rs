//! Records of the metadata store.
//!
//! ```text
//! Main        pool                       PoolRecord
//!             map                        PoolMapChanges since version 0
//!             table                      TableRecord, in pools with their own redundancy
//!             v ORDINAL                  Row of a vpool, in the same
//!             f ORDINAL                  ordinal and Floor of a vpool, in systems of several engines
//!             x ORDINAL RANK             ordinal and Replica of a vpool that has no row yet, in the same
//!             m PART                     a part of the map, in pools with many targets
//!             p HANDLE                   PoolHandleRecord; without groups and client in older pools
//!             c CONTAINER                ContainerRecord
//!             e CONTAINER                ContainerHce
//!             h CONTAINER HANDLE         HandleRecord
//!             s CONTAINER EPOCH          SnapshotRecord; empty in older pools
//!             d CONTAINER                (empty): it is being destroyed
//!             k CONTAINER                ContainerSettings; absent in containers of older pools
//!             r PLACE                    a request that was applied: number, time and outcome; a later one has a greater place
//!             t CONTAINER                Schedule of its snapshots, if it has one
//!             y CONTAINER                CopyState, while it is a read-only copy
//!             i CONTAINER                epochs and numbers of snapshots whose identity outlasts them
//!             a CONTAINER                Activity, from feature level 2 on
//!             q SUBJECT                  the subject and its limits, from feature level 2 on
//!             o SUBJECT                  the subject and where its overdraft begins, in the same
//!             w HANDLE                   the credit of a container handle, from feature level 3 on
//!             g SUBJECT                  a user and the budget of metadata, from feature level 3 on
//!             j CONTAINER                the user who pays for it, if that is not its owner; from feature level 3 on
//!             n CONTAINER USER           that user and the bytes that she has added as a guest, in the same. Nil: the pool's attributes
//!             u CONTAINER                the stranger who has chosen its owner or label, in the same
//!             z CONTAINER                how often its handles were evicted on request, from feature level 4 on. Nil: those of the pool
//!             list                       (empty): the pool's list is not one that earlier releases gave by default; from feature level 4 on
//!             past                       the number that renews all identities of snapshots, after a loss
//! Attributes  NAME                       value
//! ```
//!
//! UUIDs are 16 bytes, epochs 8 bytes big-endian, so that records of one container are neighbours.

use daos_dsm::{
    access::{Capabilities, Identity, Ownership, User},
    epochs::HandleEpochs,
    levels::Levels,
    rpc::{
        clients::ClientDescription,
        control::{ContainerKind, ContainerProperties, History, Label},
        handles::OpenMode,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::encoding::corrupt;
pub use daos_dsm_rdb::encoding::{decode, decode_grown, encode};
use daos_types::Epoch;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use daos_xstream::{Groups, TooManyGroups};

/// Key of the [`PoolRecord`].
pub const POOL: &[u8] = b"pool";
/// Key of the pool map.
pub const MAP: &[u8] = b"map";

/// Key of the number that is mixed into the identities of snapshots.
pub const PAST: &[u8] = b"past";

/// Key of the mark that the pool's access list needs no migration.
pub const LIST_MIGRATED: &[u8] = b"list";

/// Key of the [`TableRecord`].
pub const TABLE: &[u8] = b"table";

/// The redundancy of a pool that has its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRecord {
    /// Each vpool has one replica more than this.
    pub rd_fac: u8,
    /// Vpools for each target.
    pub vpools_per_target: u8,
    /// The pool was made without a table. Engines may still have its files where such pools lie.
    pub is_upgraded: bool,
}

/// What a pool is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PoolRecord {
    /// Its label.
    pub label: Option<Label>,
    /// Owner and list.
    pub ownership: Ownership,
    /// Bytes of all targets together.
    pub bytes: u64,
    /// Both tiers of each target share one space. Absent in older pools: read with [`decode_grown`].
    pub is_one_space: bool,
}

/// An open pool handle.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PoolHandleRecord {
    /// Whose it is.
    pub identity: Identity,
    /// What it permits.
    pub capabilities: Capabilities,
    /// The supplementary groups of its user.
    groups: Groups,
    /// The number of supplementary groups if there were too many, otherwise 0.
    ignored_groups: u32,
    /// What its client has said of itself.
    pub client: Option<ClientDescription>,
}

impl PoolHandleRecord {
    /// What the bytes of its record say. The last three fields came later.
    pub fn decode(bytes: &[u8]) -> Result<Self, Refusal> {
        decode(&[bytes, &[0, 0, 0]].concat())
    }

    /// A handle of `user`.
    pub fn new(user: User<'_>, capabilities: Capabilities) -> Self {
        let (groups, ignored_groups) = match user.groups {
            Ok(groups) => (groups.clone(), 0),
            Err(TooManyGroups(count)) => (Groups::default(), count),
        };
        Self { identity: user.identity, capabilities, groups, ignored_groups, client: None }
    }

    /// The user who opened it.
    pub fn user(&self) -> User<'_> {
        let groups = match self.ignored_groups {
            0 => Ok(&self.groups),
            count => Err(TooManyGroups(count)),
        };
        User { identity: self.identity, groups }
    }
}

/// What a container is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ContainerRecord {
    /// Its label.
    pub label: Option<Label>,
    /// Owner and list.
    pub ownership: Ownership,
    /// What it is for.
    pub properties: StoredProperties,
}

/// Properties that containers had from the beginning.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoredProperties {
    /// Layout of the upper layer.
    pub layout: String,
    /// Class of objects whose maker does not choose one.
    pub object_class: u16,
}

/// Properties that came later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerSettings {
    /// Who chooses epochs.
    pub kind: ContainerKind,
    /// How much of the past is kept.
    pub history: History,
    /// The span of the pool in which objects lie whose ID names none.
    pub span: u8,
    /// Bytes of data that it may hold; 0: no limit.
    pub quota: u64,
    /// `None`: all its objects lie in the pool's usual vpools. It is of a lone engine, or was stored by a client of release 0.1.0.
    pub levels: Option<Levels>,
}

impl ContainerSettings {
    /// What a container has of which no settings are stored: it was made when there was one kind, and nothing aged.
    pub const BEFORE: Self =
        Self { kind: ContainerKind::Transactional, history: History::All, span: 0, quota: 0, levels: None };

    /// What the bytes of its record say. The last three fields came later.
    pub fn decode(bytes: &[u8]) -> Result<Self, Refusal> {
        decode(bytes).or_else(|_| decode(&[bytes, &[0, 0, 0]].concat()))
    }

    /// The level of its objects whose class asks for nothing.
    pub fn level(&self) -> u8 {
        self.levels.map_or(0, |levels| levels.of(0))
    }
}

/// A snapshot, beside its epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRecord {
    /// Its name, which no other snapshot of the container has.
    pub name: Option<Label>,
    /// The number that its maker has chosen: who asks again with the same one is answered with this snapshot.
    /// It is random, so it also makes the snapshot's identity.
    pub request: u64,
    /// If the container's schedule wanted it: for when, in seconds since 1970.
    pub scheduled: Option<u64>,
    /// It was taken through an [administrator's handle](HandleFlags::is_administrators). Older records end before this.
    pub is_administrators: bool,
}

impl SnapshotRecord {
    /// What the bytes of a snapshot's record say. There are none in pools that were made before snapshots had names.
    pub fn decode(bytes: &[u8]) -> Result<Self, Refusal> {
        if bytes.is_empty() { Ok(Self::default()) } else { decode_grown(bytes) }
    }
}

/// The two records that hold the properties of a container.
pub fn split(
    properties: ContainerProperties,
    levels: Option<Levels>,
) -> (StoredProperties, ContainerSettings) {
    let ContainerProperties { layout, object_class, kind, history, rd_fac: _, span, quota } = properties;
    (StoredProperties { layout, object_class }, ContainerSettings { kind, history, span, quota, levels })
}

/// What was last done to a container.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Activity {
    /// When it was opened, in the milliseconds of epochs.
    pub opened: u64,
    /// When its metadata changed, or a handle was closed.
    pub modified: u64,
    /// The handle that has set the owner, and its rights before that. It keeps them until somebody else sets the owner or the list.
    pub giver: Option<(Uuid, Capabilities)>,
}

/// An open container handle.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HandleRecord {
    /// The pool handle that it was opened with.
    pub pool_handle: Uuid,
    /// What it permits.
    pub capabilities: Capabilities,
    /// How it was opened.
    pub flags: HandleFlags,
    /// Its epochs.
    pub epochs: HandleEpochs,
}

/// How a container handle was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HandleFlags(u8);

impl HandleFlags {
    const SHARED: u8 = 1;
    const AUTOMATIC: u8 = 2;
    const LEFT: u8 = 4;
    const CLAIMED: u8 = 8;
    const WITH_MODE: u8 = 16;
    const EXCLUSIVE: u8 = 32;
    const QUIET: u8 = 64;
    const ADMINISTRATORS: u8 = 128;

    /// The flags of a handle.
    pub fn new(shared: bool, automatic: bool) -> Self {
        Self((u8::from(shared) * Self::SHARED) | (u8::from(automatic) * Self::AUTOMATIC))
    }

    /// It outlives the connection that opened it.
    pub fn is_shared(self) -> bool {
        self.0 & Self::SHARED != 0
    }

    /// Its user chooses no epochs, and so needs none of the past.
    pub fn is_automatic(self) -> bool {
        self.0 & Self::AUTOMATIC != 0
    }

    /// Its user has closed it, and some target has not heard of it.
    pub fn is_left(self) -> bool {
        self.0 & Self::LEFT != 0
    }

    /// It rolls the container back, or receives into it.
    pub fn is_claimed(self) -> bool {
        self.0 & Self::CLAIMED != 0
    }

    /// It was opened with an [`OpenMode`].
    pub fn has_mode(self) -> bool {
        self.0 & Self::WITH_MODE != 0
    }

    /// See [`OpenMode::is_exclusive`].
    pub fn is_exclusive(self) -> bool {
        self.0 & Self::EXCLUSIVE != 0
    }

    /// See [`OpenMode::is_quiet`].
    pub fn is_quiet(self) -> bool {
        self.0 & Self::QUIET != 0
    }

    /// See [`as_administrator`](daos_dsm::rpc::handles::OpenTerms::as_administrator).
    pub fn is_administrators(self) -> bool {
        self.0 & Self::ADMINISTRATORS != 0
    }

    /// The same for a handle that is an administrator's.
    pub fn administrators(self) -> Self {
        Self(self.0 | Self::ADMINISTRATORS)
    }

    /// The same for a handle with this mode.
    pub fn with_mode(self, mode: OpenMode) -> Self {
        Self(
            self.0
                | Self::WITH_MODE
                | (u8::from(mode.is_exclusive) * Self::EXCLUSIVE)
                | (u8::from(mode.is_quiet) * Self::QUIET),
        )
    }

    /// The same for a handle that is claimed.
    pub fn claimed(self) -> Self {
        Self(self.0 | Self::CLAIMED)
    }

    /// The same for a handle that is left.
    pub fn left(self) -> Self {
        Self(self.0 | Self::LEFT)
    }
}

/// Kinds of records with a key that begins with a letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// [`PoolHandleRecord`].
    PoolHandle,
    /// [`ContainerRecord`].
    Container,
    /// [`daos_dsm::epochs::ContainerHce`].
    Hce,
    /// [`HandleRecord`].
    Handle,
    /// A snapshot.
    Snapshot,
    /// The mark of a container that is being destroyed.
    Destroying,
    /// [`ContainerSettings`].
    Settings,
    /// [`Schedule`](daos_dsm::rpc::control::Schedule).
    Schedule,
    /// The rank of an engine whose share of the pool is lost.
    Lost,
    /// The number of a request that was carried out.
    Request,
    /// A part of the pool map.
    MapPart,
    /// The [`Row`](daos_dsm_base::replication::table::Row) of a vpool.
    Row,
    /// The [`Floor`](daos_dsm_base::replication::floor::Floor) of a vpool.
    Floor,
    /// A [`Replica`](daos_dsm_base::replication::table::Replica) of a vpool that has no row.
    Stray,
    /// [`CopyState`](daos_dsm::rpc::history::CopyState).
    Copy,
    /// The identities that outlast their snapshots.
    Identities,
    /// [`Activity`].
    Activity,
    /// Since when S3 gateways serve a container.
    Export,
    /// The limits of a subject of hard quotas.
    Quota,
    /// Where its overdraft begins.
    Debt,
    /// The credit of a container handle.
    Credit,
    /// A user's budget of metadata.
    Budget,
    /// The payer of a container's metadata.
    Payer,
    /// Another user's share of that metadata.
    Share,
    /// The stranger who has chosen a container's owner or label.
    Stranger,
    /// The count of a container's evictions, or of the pool's.
    Evictions,
}

/// Key of a record of a kind, below one or two names.
pub fn key(kind: Kind, parts: &[&[u8]]) -> Vec<u8> {
    let letter = match kind {
        Kind::PoolHandle => b'p',
        Kind::Container => b'c',
        Kind::Hce => b'e',
        Kind::Handle => b'h',
        Kind::Snapshot => b's',
        Kind::Destroying => b'd',
        Kind::Settings => b'k',
        Kind::Schedule => b't',
        Kind::Lost => b'l',
        Kind::Request => b'r',
        Kind::MapPart => b'm',
        Kind::Row => b'v',
        Kind::Floor => b'f',
        Kind::Stray => b'x',
        Kind::Copy => b'y',
        Kind::Identities => b'i',
        Kind::Activity => b'a',
        Kind::Export => b'b',
        Kind::Quota => b'q',
        Kind::Debt => b'o',
        Kind::Credit => b'w',
        Kind::Budget => b'g',
        Kind::Payer => b'j',
        Kind::Share => b'n',
        Kind::Stranger => b'u',
        Kind::Evictions => b'z',
    };
    [&[letter, b' '], parts.concat().as_slice()].concat()
}

/// Key of the row of a vpool.
pub fn row_key(ordinal: u32) -> Vec<u8> {
    key(Kind::Row, &[&ordinal.to_be_bytes()])
}

/// Key of a replica, on this engine, of a vpool that has no row.
pub fn stray_key((ordinal, rank): (u32, u32)) -> Vec<u8> {
    key(Kind::Stray, &[&ordinal.to_be_bytes(), &rank.to_be_bytes()])
}

/// Key of a user's share of a container's metadata.
pub fn share_key(container: Uuid, uid: u32) -> Vec<u8> {
    key(Kind::Share, &[container.as_bytes(), &uid.to_be_bytes()])
}

/// Key of a snapshot.
pub fn snapshot_key(container: Uuid, epoch: Epoch) -> Vec<u8> {
    key(Kind::Snapshot, &[container.as_bytes(), &epoch.0.to_be_bytes()])
}

/// The UUID that `key` holds at `place` (0: the first) after its letter.
pub fn uuid_at(key: &[u8], place: usize) -> Result<Uuid, Refusal> {
    let start = 2 + place * 16;
    key.get(start..start + 16).and_then(|bytes| Uuid::from_slice(bytes).ok()).ok_or_else(corrupt)
}

/// The epoch of a snapshot's key.
pub fn epoch_of(key: &[u8]) -> Result<Epoch, Refusal> {
    let bytes = key.get(18..26).and_then(|bytes| bytes.try_into().ok()).ok_or_else(corrupt)?;
    Ok(Epoch(u64::from_be_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_handles_stored_by_release_0_1_0_have_no_groups() {
        // User 1000 in group 100, with `rw`.
        let record = PoolHandleRecord::decode(&[0xe8, 0x07, 100, 3]).expect("an old record");
        assert_eq!(record.identity, Identity { uid: 1000, gid: 100 });
        assert_eq!(record.capabilities.to_string(), "rw");
        assert_eq!(record.user().groups, Ok(&Groups::default()));
    }

    #[test]
    fn records_of_release_0_4_0_have_no_client_and_no_administrator() {
        // The same user, also in group 7.
        let record = PoolHandleRecord::decode(&[0xe8, 0x07, 100, 3, 1, 7, 0]).expect("an old record");
        assert_eq!((record.user().groups.map(Groups::ids), &record.client), (Ok(&[7][..]), &None));
        let snapshot = SnapshotRecord { request: 5, scheduled: Some(6), ..SnapshotRecord::default() };
        assert_eq!(SnapshotRecord::decode(&[0, 5, 1, 6]), Ok(snapshot));
    }

    #[test]
    fn pools_stored_by_release_0_1_0_have_fixed_tiers() {
        let ownership =
            Ownership { owner: Identity { uid: 1, gid: 2 }, acl: daos_dsm::access::Acl::private() };
        let record: PoolRecord =
            decode_grown(&encode(&(None::<Label>, ownership, 1u64 << 30))).expect("an old record");
        assert_eq!((record.bytes, record.is_one_space), (1 << 30, false));
    }

    #[test]
    fn records_of_before_pools_grew_are_understood() {
        let before = encode(&(ContainerKind::Timed, History::All));
        let settings = ContainerSettings {
            kind: ContainerKind::Timed,
            history: History::All,
            span: 0,
            quota: 0,
            levels: None,
        };
        assert_eq!(ContainerSettings::decode(&before).ok(), Some(settings));
        let settings = ContainerSettings { span: 3, ..settings };
        let grown = encode(&(ContainerKind::Timed, History::All, 3u8));
        assert_eq!(ContainerSettings::decode(&grown).ok(), Some(settings));
        let settings = ContainerSettings { quota: 1 << 40, ..settings };
        assert_eq!(ContainerSettings::decode(&encode(&settings)).ok(), Some(settings));
        let released = encode(&(ContainerKind::Timed, History::All, 3u8, 1u64 << 40));
        assert_eq!(ContainerSettings::decode(&released).ok(), Some(settings));
        assert!(ContainerSettings::decode(&before[..before.len() - 1]).is_err());
    }
}
