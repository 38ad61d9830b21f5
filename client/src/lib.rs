//! Client API of DAOS: pools, containers, objects and files.
//!
//! ```no_run
//! use daos::{At, Client, ObjectType, OpenOptions};
//!
//! # fn main() -> Result<(), daos::DaosError> {
//! let client = Client::connect("/tmp/daos")?;
//! client.block_on(async {
//!     let pool = client.pool_connect("tank").await?;
//!     let container = pool.container_open("things", OpenOptions::WRITE).await?;
//!     let kv = container.kv(container.new_object_id(ObjectType::KeyValue, None)?)?;
//!
//!     // Once this returns, any crash leaves the value in place, and every other client sees it.
//!     kv.put(At::Auto, b"answer", b"42").await?;
//!     assert_eq!(kv.get(At::Auto, b"answer").await?.value(), Some(b"42".to_vec()));
//!     container.close().await
//! })
//! # }
//! ```
//!
//! Every call is a future. There are no threads: futures move forward while the caller is in [`Client::block_on`] or polls
//! an [`EventQueue`]. A program that moves much data can [ask for some](Client::use_data_threads). The types are generic over the world; programs leave that to its default.
//!
//! Many clients may change the same things: [`Kv::insert`] and [`Kv::replace`] do so only if nobody was faster.
//! [`Container::transact`] does the same for several keys and objects at once.
//!
//! In a container made with [`ContainerProperties::transactional`] many writes count together: hold an epoch, write in it,
//! flush, commit. The example `kv` shows it.
//!
//! Runnable examples are in the crate's `examples/`: `kv`, `array` and `files` show the calls; `checkpoint`, `pipeline`,
//! `producers` and `workflow` what transactions are good for.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod agent;
mod client;
pub mod clients;
#[doc(hidden)]
pub mod compiled;
mod container;
pub mod copy;
mod data_threads;

mod env;
mod error;
mod event;
mod folding;
mod growth;
mod hardware;
mod health;
pub mod history;
mod key;
#[doc(hidden)]
pub mod mounter;
mod node_keys;
mod objects;
mod pool;
mod quotas;
pub mod s3;
mod settings;
mod short_id;
mod siblings;
mod starting;
mod system;
mod tolerance;
mod transaction;
mod umask;
pub mod verify;
#[doc(hidden)]
pub mod writers;

// It only selects features.
use daos_features as _;

pub use client::{Client, FabricChoice, random_uuid};
pub use container::{At, Container};
pub use daos_dsm::fault_domains::FaultDomains;
pub use data_threads::DataThreads;
pub use env::{ClientClock, ClientEnv, ClientFabric, ClientRng, Tasks};
pub use error::DaosError;
pub use event::{Event, EventQueue};
pub use folding::Folding;
pub use health::{EngineLoad, PoolHealth};
pub use objects::{Array, Document, Kv, VALUE_BYTES_MAX};
pub use pool::Pool;
pub use settings::{client_config, set_warning_handler};
pub use short_id::{ShortId, class_number, class_of_number, parse_object_id};
pub use system::{PROTOCOL, Rank, RankTarget, System};
pub use tolerance::Tolerance;
pub use transaction::{Object, Transaction};
pub use umask::own_attributes;

pub use bytes::Bytes;
pub use daos_dsm::rpc::handles::{ContainerInfo, Evicts, OpenMode};
pub use daos_dsm::rpc::machines::{Machine, Machines};
pub use daos_dsm::rpc::node_keys::{NodeEntry, NodeLimits};
pub use daos_dsm::rpc::notices::{Finding, Notice};
pub use daos_dsm::rpc::quotas::{QuotaAmount, QuotaChange, QuotaLimit, QuotaSubject, QuotaUse};
pub use daos_dsm::timeline::Timeline;
pub use daos_dsm::{
    access::{AccessError, Acl, Capabilities, Entry, Identity, Ownership, Principal},
    client::{ClientConfig, OpenOptions, PoolSpec},
    epochs::EpochState,
    pool_map::{TargetId, TargetState},
    rpc::{
        cells::CellState,
        control::{
            ContainerEntry, ContainerKind, ContainerProperties, History, Label, PoolEntry, PoolQueryReply,
            PoolSummary, PropertiesSet, Schedule, SnapshotEntry, StorageReply, TargetSpace,
        },
        engine::CopyProgress,
        members::{
            CopyEntry, Drain, Event as SystemEvent, MemberEntry, MemberState, Members, Rebuild, ReplicaState,
            Room,
        },
        node::{DriveEntry, DriveOperations, DriveRemoval, DriveRoles, DriveState, LinkFigures, Vitals},
        properties::{SystemProperties, SystemProperty},
        redundancy::{PoolProperties, PoolProperty, Redundancy},
        sizes::{PoolSize, TargetCache, Tiers},
        top::{BusyContainer, Rates, Top},
        users::UserEntry,
        vpools::{VpoolEntry, VpoolState},
    },
};
/// Files: the name space of a mounted container.
pub use daos_dsp as fs;
pub use daos_dsp::{File, FormatOptions, Fs, FsError};
/// Object classes by name and number.
pub use daos_dsr::class;
pub use daos_dsr::client::{
    Anchor, ArrayShape, Container as Objects, DsrError, Edit, Extent, ExtentKind, Fetched, Found, ObjectList,
    Page, RESTARTS_FOR, ReadOutcome, ReadScope, RecordMap, TransactionState, Wanted,
};
pub use daos_types::{Epoch, KeyOrder, ObjectClass, ObjectId, ObjectType, ParseError, Threshold};
pub use daos_xstream::IoBuffer;
