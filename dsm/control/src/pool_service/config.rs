//! How an engine is told to run its services.

use std::time::Duration;

use daos_dsm::{
    access::Revocations,
    rpc::{engine::FEATURE_LEVEL, machines::Description},
};
use daos_dsm_target::ScrubConfig;
use daos_vos::MediaKind;
use daos_xstream::Address;
use uuid::Uuid;

use super::Limits;

/// How the services behave.
#[derive(Clone, Debug)]
pub struct ServiceConfig {
    /// Rank of this engine.
    pub rank: u32,
    /// Identity of its storage.
    pub storage: Uuid,
    /// Path of fault domains of this engine, such as `rack3/node17`.
    pub fault_domain: String,
    /// What it tells administrators of its machine.
    pub description: Option<Description>,
    /// Where heaps of pools live.
    pub media: MediaKind,
    /// Bytes that pools may take; 0 for no limit but the device's.
    pub bytes: u64,
    /// Bytes of memory for the heaps of all pools on one target; `u64::MAX` for no limit.
    pub memory_bytes: u64,
    /// Believe the identity that a client states where the kernel does not vouch for it. For development.
    pub trust_stated_identity: bool,
    /// Users who may manage pools; `None` for everybody.
    pub administrators: Option<Vec<u32>>,
    /// How long a handle is kept after its user's connection was lost, or after a restart of the engine, for the user to
    /// come back.
    pub grace: Duration,
    /// The same, where the kernel vouches for the peer: there a lost connection almost always means a dead process.
    pub grace_verified: Duration,
    /// How much clients may make a pool hold.
    pub limits: Limits,
    /// How much open files may make a target hold.
    pub open_files: daos_dsm_target::OpenFileLimits,
    /// Whether and how targets compare what they store with its checksums in the background.
    pub scrub: Option<ScrubConfig>,
    /// While it leads, the engines time their links and drives, so that a slow one is named.
    pub compares_speeds: bool,
    /// The system that the engine belongs to; `None`: it is alone.
    pub system: Option<SystemConfig>,
    /// A lone engine serves nobody, and writes the metadata of a system of one. Its next start may be as rank 0 of that.
    pub founds: bool,
}

/// A system of several engines, as each of them is told.
#[derive(Clone, Debug, Default)]
pub struct SystemConfig {
    /// The engines that found the system, by the addresses of their first targets; the same list for every engine.
    pub replicas: Vec<Vec<Address>>,
    /// The place of this engine in the list, if it is there.
    pub own: Option<usize>,
    /// Where the metadata is by now. Once they are seated, the list only helps to find newer contacts.
    pub contacts: daos_dsm::rpc::contacts::ContactBook,
    /// The `rd_fac` of new pools for which none is named.
    pub copies: u8,
    /// The server file names no `copies`. While this engine leads, a new pool in a system of several engines gets at least two replicas.
    pub chooses_copies: bool,
    /// While this engine leads, a single replica of the metadata becomes three as soon as there are engines for them.
    pub spreads_metadata: bool,
    /// Where the engine learns whose keys are not good any more.
    pub revocations: Revocations,
    /// Bytes of the log of a new replica of the metadata; `None`: the usual 16 MiB.
    pub log_bytes: Option<u64>,
    /// The feature level of another release, for which the simulator has this engine pass.
    pub feature_level: Option<u32>,
}

impl SystemConfig {
    /// Where its metadata replicas are found.
    pub(crate) fn directory(&self) -> daos_dsm_base::engines::Directory<'_> {
        daos_dsm_base::engines::Directory {
            replicas: &self.replicas,
            own: self.own,
            contacts: &self.contacts,
        }
    }
}

impl ServiceConfig {
    /// The [`FEATURE_LEVEL`] of this engine.
    pub fn feature_level(&self) -> u32 {
        self.system.as_ref().and_then(|system| system.feature_level).unwrap_or(FEATURE_LEVEL)
    }
}

impl Default for ServiceConfig {
    /// A development engine of rank 0.
    fn default() -> Self {
        Self {
            rank: 0,
            storage: Uuid::nil(),
            fault_domain: "node0".to_owned(),
            description: None,
            media: MediaKind::Wal,
            bytes: 0,
            memory_bytes: u64::MAX,
            trust_stated_identity: true,
            administrators: None,
            grace: Duration::from_secs(30),
            grace_verified: Duration::from_secs(1),
            limits: Limits::default(),
            open_files: daos_dsm_target::OpenFileLimits::default(),
            scrub: Some(ScrubConfig::default()),
            compares_speeds: false,
            system: None,
            founds: false,
        }
    }
}
