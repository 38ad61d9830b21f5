//! What can go wrong for a program that uses this library.

use std::path::{Path, PathBuf};

use daos_dsm::client::DsmError;
use daos_dsp::FsError;
use daos_dsr::{class::ClassError, client::DsrError};
use daos_types::{
    ParseError,
    text::{escape, escape_bytes},
};
use daos_xstream::FabricError;

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DaosError {
    /// Nothing says where the system is. Nothing was sent.
    #[error(
        "which system? name the engine's folder with --dir or DAOS_DIR, or a client file with DAOS_AGENT_FILE"
    )]
    NotNamed,
    /// The file that says where the system is cannot be used. Nothing was sent.
    #[error("{}: {}", shown(path), escape(why))]
    NoSystem {
        /// The file.
        path: PathBuf,
        /// Why.
        why: String,
    },
    /// The system wants to know who calls over the network, and this user has no key. Nothing was sent.
    #[error(
        "system {} lets nobody in over the network without a key; ask its administrator for one and put it into {}, \
         or to start daos-agent on this node",
        escape(system),
        shown(path)
    )]
    NoKey {
        /// The system.
        system: String,
        /// Where the key is looked for.
        path: PathBuf,
    },
    /// The machine lacks what is needed to reach the system.
    #[error("cannot start: {0}")]
    World(#[from] FabricError),
    /// A pool, container or epoch operation failed.
    #[error(transparent)]
    Service(#[from] DsmError),
    /// An operation on an object failed.
    #[error(transparent)]
    Object(#[from] DsrError),
    /// An operation on a file system failed.
    #[error(transparent)]
    Fs(#[from] FsError),
    /// A class is unknown or not served. Nothing was sent.
    #[error(transparent)]
    Class(#[from] ClassError),
    /// A text is not what it should be. Nothing was sent.
    #[error(transparent)]
    Parse(#[from] ParseError),
    /// The user's key file exists and cannot be read. Nothing was sent.
    #[error("{}: {why}; DAOS_KEY_FILE names the file with your key", shown(path))]
    KeyFile {
        /// The file.
        path: PathBuf,
        /// Why it cannot be read.
        why: String,
    },
}

/// A path for messages, which end up on terminals.
pub(crate) fn shown(path: &Path) -> String {
    escape_bytes(path.as_os_str().as_encoded_bytes())
}

impl DaosError {
    /// Whether an engine has started again, or another one has taken its place, while a transaction was under way. What was written and not
    /// committed may be lost in part: [`discard`](crate::Container::discard) it, and write it again.
    pub fn is_interrupted(&self) -> bool {
        self.status() == daos_xstream::rpc::Status::INTERRUPTED.0
    }

    /// Whether an optimistic [transaction](crate::Transaction) has to be run again. It has changed nothing.
    pub fn is_conflict(&self) -> bool {
        *self == Self::Object(DsrError::Conflict)
    }

    /// Whether the call has changed nothing, because its handle is closed for good. Open the container again.
    pub fn is_closed(&self) -> bool {
        match self {
            Self::Object(error) | Self::Fs(FsError::Storage(error)) => {
                matches!(error, DsrError::Target { status, in_doubt: false, .. } if *status == daos_xstream::rpc::Status::BAD_HANDLE.0)
            }
            _ => self.status() == daos_xstream::rpc::Status::BAD_HANDLE.0,
        }
    }

    /// The status or errno that says the same; 0 where there is none.
    pub fn status(&self) -> i32 {
        match self {
            Self::Service(error) => error.status().0,
            Self::Object(DsrError::Target { status, .. }) => *status,
            Self::Object(DsrError::StaleMap { .. }) => daos_xstream::rpc::Status::STALE_MAP.0,
            Self::Object(DsrError::Conflict) => daos_xstream::rpc::Status::CHANGED.0,
            Self::Fs(error) => error.errno(),
            Self::Object(DsrError::HalfDone(_) | DsrError::GivenUp) => 5,
            Self::NotNamed | Self::Class(_) | Self::Parse(_) | Self::Object(_) => 22,
            Self::NoKey { .. } | Self::KeyFile { .. } => 13,
            Self::NoSystem { .. } | Self::World(_) => 111,
        }
    }
}
