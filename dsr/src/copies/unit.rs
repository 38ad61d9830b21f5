//! What one sender copies: all pools of a target, or one vpool.

use daos_dsm::{rpc::hosting::VpoolName, service::Target};
use daos_xstream::{Env, Media, MediaError};
use std::rc::Rc;

use super::{ROOT, holder::FOLDER};

/// The files that are copied together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unit {
    /// The shares of all pools that have the `copies` of their engines: a rank, and the number of a target there.
    Target(u32, u32),
    /// A vpool of a pool that has its own redundancy. Its files have the same paths on every engine.
    Vpool(VpoolName),
}

impl Unit {
    /// A folder that holds all its files.
    pub(super) fn root(self) -> String {
        match self {
            Self::Target(..) => ROOT.to_owned(),
            Self::Vpool(vpool) => vpool.folder(),
        }
    }

    /// Where its files lie, in order. Their paths begin with `prefix`.
    pub(super) async fn folders(self, media: &impl Media, prefix: &str) -> Result<Vec<String>, MediaError> {
        let root = format!("{prefix}{}", self.root());
        match self {
            Self::Target(_, target) => {
                Ok(media.list(&root).await?.iter().map(|pool| format!("{root}/{pool}/{target}")).collect())
            }
            Self::Vpool(_) => Ok(vec![root]),
        }
    }

    /// The path of its [stamp](super::Stamp).
    pub fn stamp(self, prefix: &str) -> String {
        match self {
            Self::Target(_, target) => format!("{prefix}{FOLDER}/stamps/{target}"),
            Self::Vpool(vpool) => format!("{}.stamp", vpool.folder()),
        }
    }

    /// The target that has its stores open on this xstream.
    pub(super) fn target<E: Env>(self, env: &E) -> Option<Rc<Target<E>>> {
        let host = env.locals().get::<Target<E>>();
        match self {
            Self::Target(..) => host,
            Self::Vpool(vpool) => host?.hosted(vpool),
        }
    }
}
