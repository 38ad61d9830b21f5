//! What travels between the halves of DSM: procedure numbers, and the bodies of requests and replies.
//!
//! # Invariants
//!
//! * Bodies of hot procedures ([`object`]) have a fixed little-endian layout, are parsed in place and without allocation.
//!   What has parsed is consistent: every count, length and offset was checked against the others and the limits.
//! * Bodies of control procedures ([`control`]) are postcard; lists in them are bounded by the size of a message.
//! * What services and targets tell each other ([`target`]) is plain data too: no closure, no pointer. So it travels between engines
//!   ([`engine`]).
//! * A number that means something on the wire is never given another meaning; see `docs/dev/protocol.md`.

pub mod allowances;
pub mod cells;
pub mod clients;
pub mod clocks;
pub mod contacts;
pub mod control;
pub mod credits;
pub mod cuts;
pub mod engine;
pub mod gather;
pub mod handles;
pub mod history;
pub mod hosting;
pub mod keys;
mod kind;
pub mod long;
pub mod machines;
pub mod marks;
pub mod members;
pub mod node;
pub mod node_keys;
pub mod notices;
pub mod object;
pub mod pieces;
pub mod properties;
pub mod quotas;
pub mod redundancy;
#[cfg(test)]
mod released;
pub mod repeat;
pub mod s3;
pub mod sizes;
pub mod space;
pub mod target;
pub mod top;
pub mod transit;
pub mod users;
pub mod vpools;

pub use daos_xstream::rpc::module;

/// Procedures of [`module::MANAGEMENT`]. Number 22 is retired.
pub mod management {
    /// Make a pool on every target of the engine.
    pub const POOL_CREATE: u8 = 1;
    /// Destroy a pool with all it holds.
    pub const POOL_DESTROY: u8 = 2;
    /// The engine's pools.
    pub const POOL_LIST: u8 = 3;
    /// Space of the engine's targets.
    pub const STORAGE_QUERY: u8 = 4;
    /// The UUID of the pool of a name.
    pub const POOL_LOOKUP: u8 = 5;
    /// The engines of the system, and who of them leads it.
    pub const MEMBERS: u8 = 6;
    /// Take engines out of service, or let them in again.
    pub const MEMBERS_EXCLUDE: u8 = 7;
    /// What has happened to the engines.
    pub const EVENTS: u8 = 8;
    /// [`MEMBERS_REPLACE`], whatever is lost.
    pub const MEMBERS_REPLACE_FORCED: u8 = 9;
    /// Take an engine out for good. The body is that of [`MEMBERS_REPLACE`], and the reply is empty.
    pub const MEMBERS_REMOVE: u8 = 40;
    /// The removed ranks, in pages as those of [`NOTICES`].
    pub const MEMBERS_REMOVED: u8 = 41;
    /// Note that a user is given a key.
    pub const USER_ADD: u8 = 10;
    /// Users who were given keys.
    pub const USER_LIST: u8 = 11;
    /// Let a user in no more with the keys that he has.
    pub const USER_REVOKE: u8 = 12;
    /// Keys and exports of S3 gateways.
    pub const S3: u8 = 46;
    /// Space and containers of a pool.
    pub const POOL_QUERY: u8 = 13;
    /// Have more engines take part in a pool.
    pub const POOL_EXTEND: u8 = 14;
    /// Drain engines, or take them back; stop their rebuild, or start it.
    pub const MEMBERS_REBUILD: u8 = 15;
    /// Change the owner of a container, whatever its access list says.
    pub const CONTAINER_SET_OWNER: u8 = 16;
    /// Make a pool larger on the targets that it has.
    pub const POOL_RESIZE: u8 = 17;
    /// Whether the tiers of a pool share one space.
    pub const POOL_TIERS: u8 = 18;
    /// The page caches of the targets.
    pub const CACHE_QUERY: u8 = 19;
    /// The busiest users and containers. The body is that of [`STORAGE_QUERY`], and the reply a [`Top`](super::top::Top).
    pub const TOP: u8 = 57;
    /// The vpools of a pool, and their replicas.
    pub const POOL_VPOOLS: u8 = 20;
    /// Stop some engines.
    pub const MEMBERS_STOP: u8 = 21;
    /// Read or change the properties of the system. `engine_timeout` and `resync_rate` follow the others in the reply.
    pub const ALL_PROPERTIES: u8 = 42;
    /// Make a pool that has its own redundancy.
    pub const POOL_CREATE_REDUNDANT: u8 = 23;
    /// Read or change the properties of a pool.
    pub const POOL_PROPERTIES: u8 = 24;
    /// Ask one engine about its drives or its network.
    pub const NODE: u8 = 25;
    /// [`NODE`] for drives that grow or leave.
    pub const RESHAPE: u8 = 45;
    /// The events that have a text. The body is that of [`EVENTS`]; the reply has some notices, and whether there are more.
    pub const NOTICES: u8 = 26;
    /// The same of findings. The request counts those of earlier replies.
    pub const FINDINGS: u8 = 27;
    /// Have the vpools of a pool go on that have gone back, or have forked.
    pub const POOL_ACCEPT_LOSS: u8 = 28;
    /// Where the metadata replicas are. Every engine answers with a [`Directions`](super::contacts::Directions).
    pub const CONTACTS: u8 = 34;
    /// Choose the engines that keep the metadata, or ask how far that is.
    pub const SET_REPLICAS: u8 = 35;
    /// Has lost vpools go on from an older state, and makes their pool read-only.
    pub const POOL_REVERT: u8 = 31;
    /// Takes the clocks for right after a jump.
    pub const SET_TIME: u8 = 29;
    /// Which engines fail together, for a pool. The body is that of [`POOL_VPOOLS`], and counts engines.
    pub const POOL_FAULT_DOMAINS: u8 = 32;
    /// Change the hard quota of a user, group or container.
    pub const QUOTA_SET: u8 = 50;
    /// Use and hard quotas of all users, groups and containers of a pool.
    pub const QUOTA_LIST: u8 = 51;
    /// Change a user's budget of metadata.
    pub const BUDGET_SET: u8 = 60;
    /// How much metadata some users hold, and may.
    pub const BUDGET_QUERY: u8 = 61;
    /// The users who have S3 keys, each with their number, in pages as those of [`NOTICES`].
    pub const S3_USERS: u8 = 62;
    /// Note that a node is given a key.
    pub const NODE_ADD: u8 = 63;
    /// The nodes that were given keys, in pages as those of [`NOTICES`].
    pub const NODE_LIST: u8 = 64;
    /// Let nobody in any more with what a node's keys vouch for.
    pub const NODE_REVOKE: u8 = 65;
    /// Before a stop: have mounts store what they have gathered.
    pub const PREPARE_STOP: u8 = 66;
    /// Give up the storage of an engine, unless a pool may lose data with it.
    pub const MEMBERS_REPLACE: u8 = 67;
    /// Refused unless the system works at the feature level in the body, a `u32`. The reply is empty.
    pub const CHECK_FEATURE_LEVEL: u8 = 68;
    /// The [machines](super::machines::Machine) of engines, in pages as those of [`NOTICES`].
    pub const MACHINES: u8 = 69;
    /// The connections of [clients](super::clients::ClientsRequest).
    pub const CLIENTS: u8 = 70;
    /// [Block](super::clients::ClientEvict) some clients, and close their handles.
    pub const CLIENT_EVICT: u8 = 71;
    /// The [blocks](super::clients::Block), in pages as those of [`FINDINGS`].
    pub const CLIENT_BLOCKS: u8 = 72;
    /// [End](super::clients::ClientUnblock) a block.
    pub const CLIENT_UNBLOCK: u8 = 73;
    /// The [busiest](super::top::TopRequest) of one kind.
    pub const TOP_BY: u8 = 74;
    /// The [containers](super::clients::ContainersRequest) of a pool, with their owners and sizes.
    pub const CONTAINERS: u8 = 75;
}

/// Procedures of [`module::POOL`].
pub mod pool {
    /// Open a handle.
    pub const CONNECT: u8 = 1;
    /// Close a handle, and the container handles opened with it.
    pub const DISCONNECT: u8 = 2;
    /// State, and what is new in the pool map.
    pub const QUERY: u8 = 3;
    /// The pool's containers.
    pub const LIST_CONTAINERS: u8 = 4;
    /// Close handles of others.
    pub const EVICT: u8 = 5;
    /// Replace the access control list.
    pub const SET_ACL: u8 = 6;
    /// Set or remove attributes.
    pub const ATTRIBUTES_SET: u8 = 7;
    /// Read attributes.
    pub const ATTRIBUTES_GET: u8 = 8;
    /// Owner and access control list.
    pub const GET_ACL: u8 = 9;
    /// [`SET_ACL`], unless the list has changed since it was read.
    pub const SWAP_ACL: u8 = 10;
    /// Use and hard quotas of the handle's user. The body is the last subject of the page before, if any.
    pub const QUOTAS: u8 = 11;
    /// [`QUERY`], with the space of each target.
    pub const QUERY_SPACE: u8 = 12;
    /// A [summary](super::space::PoolSpace) of the pool's space, which may be some seconds old.
    pub const SPACE: u8 = 13;
    /// [`CONNECT`] of a client that [describes](super::clients::ClientDescription) itself.
    pub const CONNECT_DESCRIBED: u8 = 14;
    /// Replace that description, as a mount does that has taken a handle over.
    pub const DESCRIBE: u8 = 15;
}

/// Procedures of [`module::CONTAINER`]. Numbers 1, 3, 21 and 32 are retired.
pub mod container {
    /// Destroy a container with all it holds.
    pub const DESTROY: u8 = 2;
    /// Close a handle; what it did not commit is discarded.
    pub const CLOSE: u8 = 4;
    /// Properties and counts.
    pub const QUERY: u8 = 5;
    /// Epochs as the handle sees them. Also tells the service that the handle's owner lives.
    pub const EPOCH_QUERY: u8 = 6;
    /// Hold epochs.
    pub const EPOCH_HOLD: u8 = 7;
    /// Move the lowest referenced epoch forward.
    pub const EPOCH_SLIP: u8 = 8;
    /// Make everything up to an epoch durable on all targets.
    pub const EPOCH_FLUSH: u8 = 9;
    /// Forget the handle's writes of some epochs.
    pub const EPOCH_DISCARD: u8 = 10;
    /// Commit epochs of one or several handles, all or none.
    pub const EPOCH_COMMIT: u8 = 11;
    /// Wait until an epoch is committed.
    pub const EPOCH_WAIT: u8 = 12;
    /// Take a snapshot.
    pub const SNAPSHOT_CREATE: u8 = 13;
    /// The snapshots.
    pub const SNAPSHOT_LIST: u8 = 14;
    /// Give up a snapshot.
    pub const SNAPSHOT_DESTROY: u8 = 15;
    /// Set or remove attributes.
    pub const ATTRIBUTES_SET: u8 = 16;
    /// Read attributes.
    pub const ATTRIBUTES_GET: u8 = 17;
    /// The UUID of the container of a name.
    pub const LOOKUP: u8 = 18;
    /// Change properties.
    pub const PROPERTIES_SET: u8 = 19;
    /// Which of some handles are closed.
    pub const HANDLES_CLOSED: u8 = 20;
    /// Owner and access control list.
    pub const GET_ACL: u8 = 22;
    /// Replace the access control list.
    pub const SET_ACL: u8 = 23;
    /// Close all other handles that the same user has of the container.
    pub const CLOSE_OTHERS: u8 = 24;
    /// Change the owning user or group.
    pub const SET_OWNER: u8 = 25;
    /// Make a container.
    pub const CREATE_LEVELLED: u8 = 26;
    /// [`OPEN`] as clients of release 0.4.0 ask for it. The container's [levels](crate::levels) follow the reply.
    pub const OPEN_LEVELLED: u8 = 27;
    /// Give the pool the vpools of a level, unless it has them. The body is the level.
    pub const LEVEL_MAKE: u8 = 28;
    /// An epoch in which nothing changes any more.
    pub const SETTLE: u8 = 29;
    /// [`OPEN_LEVELLED`] for a rollback or a receive: a container has one such handle at a time.
    pub const OPEN_CLAIMED: u8 = 30;
    /// Make a read-only copy.
    pub const CREATE_COPY: u8 = 31;
    /// Have a copy show another snapshot, or make it writable.
    pub const COPY_SET: u8 = 33;
    /// Have targets forget their notes about objects in use, so that they remove nothing more.
    pub const FORGET_NOTES: u8 = 34;
    /// The random number that tells a snapshot from one of the same epoch in another past.
    pub const SNAPSHOT_IDENTITY: u8 = 35;
    /// What a copy shows, and what its receiver keeps.
    pub const COPY_GET_WHOLE: u8 = 36;
    /// How epochs and times of day are related.
    pub const CLOCK_LOG: u8 = 37;
    /// [`SET_ACL`], unless the list has changed since it was read.
    pub const SWAP_ACL: u8 = 38;
    /// The space that a container takes, with its history counted now.
    pub const RECOUNT: u8 = 39;
    /// [`OPEN_LEVELLED`] by the rules of DAOS: see [`OpenMode`](super::handles::OpenMode).
    pub const OPEN_WITH_MODE: u8 = 40;
    /// Its counts and times.
    pub const INFO: u8 = 41;
    /// Its owner and list, for a user who may change the list.
    pub const ACL_TO_EDIT: u8 = 42;
    /// Reads or sets whether S3 gateways serve the container.
    pub const EXPORT: u8 = 43;
    /// The hard quotas that limit its space.
    pub const QUOTAS: u8 = 44;
    /// Get, keep or release a [credit](super::credits).
    pub const CREDIT: u8 = 45;
    /// Its [`Origin`](super::handles::Origin).
    pub const ORIGIN: u8 = 46;
    /// Open a handle on [`OpenTerms`](super::handles::OpenTerms). Its levels and its [`Standing`](super::handles::Standing) follow the reply.
    pub const OPEN: u8 = 47;
    /// Tells what history was cut, and why: [`HistoryReach`](super::cuts::HistoryReach).
    pub const REACH: u8 = 48;
    /// For some aliases of handles, the [client](super::clients::ClientName) of each that is open for this container.
    pub const HOLDERS: u8 = 49;
}

/// Procedures of [`module::OBJECT`].
pub mod object_procedure {
    /// Write records of one object, atomically.
    pub const UPDATE: u8 = 1;
    /// Read records of one object.
    pub const FETCH: u8 = 2;
    /// Punch an object, a distribution key, keys or extents.
    pub const PUNCH: u8 = 3;
    /// List objects, keys or extents.
    pub const ENUMERATE: u8 = 4;
    /// Whether an object is there, and how far its data reaches.
    pub const QUERY: u8 = 5;
    /// Change several objects, on any targets: all of it, or nothing.
    pub const TRANSACT: u8 = 6;
    /// Use an object from now on: who removes what it belongs to leaves it until the use ends.
    pub const BEGIN_USE: u8 = 7;
    /// Use an object no more.
    pub const END_USE: u8 = 8;
    /// Write the data of an update to the block tier, and change nothing yet. The body is that of the update, and a ticket.
    /// The reply is [`STAGED_FOR_HANDLE`].
    pub const STAGE: u8 = 9;
    /// An update that takes its data from what was staged under its ticket, if that is still there.
    pub const UPDATE_STAGED: u8 = 10;
    /// A request to the vpool's gate, which belongs to a layer above. Body and reply are that layer's.
    pub const GATE: u8 = 11;
    /// Watch a key for changes from now on.
    pub const WATCH: u8 = 12;
    /// Whether some watches are intact.
    pub const CHECK_WATCHES: u8 = 13;
    /// List the objects and keys that may differ between two epochs.
    pub const CHANGED_NAMES: u8 = 14;
    /// List the records that differ between two epochs.
    pub const DIFFERENCES: u8 = 15;
    /// A [piece](super::pieces) of the reply to [`ENUMERATE`] or [`DIFFERENCES`], where a key is too long for those.
    pub const LIST_PIECE: u8 = 16;
    /// The same, with the request in the client's memory.
    pub const LIST_PIECE_BULK: u8 = 17;
    /// A read whose keys are too long for a message. The target fetches the request from the client's memory.
    pub const LONG_READ: u8 = 18;
    /// Answer 1 when the [`UPDATE_STAGED`] with this ticket is sealed, which promises no durability; 0 if that is not known.
    pub const AWAIT_SEALED: u8 = 19;
    /// [Fetch an entry](super::object::Open) of a folder. The same step may begin a use of its file, and give a promise.
    pub const OPEN: u8 = 20;
    /// As [`UPDATE_STAGED`], but without a remote buffer: it is refused if the data is gone.
    pub const UPDATE_IF_STAGED: u8 = 21;
    /// A mount or gateway [tells](super::top::Report) for whom it works, and hears which of these callers are blocked.
    pub const REPORT: u8 = 22;
    /// [Read](super::keys) the same akeys below many dkeys.
    pub const FETCH_KEYS: u8 = 23;

    /// In a reply to [`STAGE`]: any connection of the handle can use the data, and by [`UPDATE_IF_STAGED`].
    pub const STAGED_FOR_HANDLE: &[u8] = &[1];

    /// Whether [`LONG_READ`] can carry a procedure.
    pub fn may_be_long(procedure: u8) -> bool {
        matches!(procedure, FETCH | QUERY | WATCH)
    }

    /// Whether a procedure changes stored data.
    #[inline]
    pub fn changes(procedure: u8) -> bool {
        matches!(procedure, UPDATE | UPDATE_STAGED | UPDATE_IF_STAGED | PUNCH | TRANSACT)
    }
}

/// Why bytes are no body of their procedure. A retry cannot help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed body: {0}")]
pub struct Malformed(pub &'static str);
