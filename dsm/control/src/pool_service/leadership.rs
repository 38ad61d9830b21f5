//! This engine's term as the leader of the services: its session, its configuration, and the identity of callers.

use std::{cell::Cell, rc::Rc};

use daos_dsm::{access::Identity, rpc::engine::FEATURE_LEVEL_MIN};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Table, group::Session};
use daos_xstream::{
    Env,
    rpc::{Responder, Status},
};
use uuid::Uuid;

use super::ServiceConfig;
use crate::records;

/// The key of the system's feature level, among the records of the system.
pub const FEATURE_LEVEL_KEY: &[u8] = b"level";

/// One term in which this engine has the services.
pub struct Leadership<E: Env> {
    pub config: ServiceConfig,
    /// For how long this engine has the services; `None`: for as long as it lives.
    pub session: Option<Session<E>>,
    /// There are other engines.
    pub is_wide: bool,
    /// It has been said in the log that the identity of clients is believed.
    trust_logged: Cell<bool>,
}

impl<E: Env> Leadership<E> {
    pub fn new(config: ServiceConfig, session: Option<Session<E>>, is_wide: bool) -> Rc<Self> {
        Rc::new(Self { config, session, is_wide, trust_logged: Cell::new(false) })
    }

    /// Completes when this engine has the services no more.
    pub async fn over(&self) {
        match &self.session {
            Some(session) => session.over().await,
            None => std::future::pending().await,
        }
    }

    /// Refuses if another engine leads the services by now. Who was frozen does not know that, nor what he has never heard of.
    pub async fn leads_still(&self) -> Result<(), Refusal> {
        match &self.session {
            Some(session) => session.settled().await,
            None => Ok(()),
        }
    }

    /// What to answer instead of a refusal. Who was frozen may lead no more: then it rests on what is out of date.
    pub async fn confirmed(&self, refusal: Refusal) -> Refusal {
        match &self.session {
            Some(session) if !refusal.status.retry_helps() => {
                session.settled().await.err().unwrap_or(refusal)
            }
            _ => refusal,
        }
    }

    /// Whether all engines understand the messages and records of a feature level, and none can go back. A lone engine has all.
    pub fn has_feature_level(&self, level: u32) -> Result<bool, Refusal> {
        let Some(session) = &self.session else { return Ok(true) };
        let stored = session.get(Uuid::nil(), Table::Main, FEATURE_LEVEL_KEY)?;
        Ok(stored.map_or(Ok(FEATURE_LEVEL_MIN), |bytes| records::decode(&bytes))? >= level)
    }

    /// Who asks: as the kernel says, or as the client says if that is enough here.
    pub fn identity(&self, responder: &Responder<E>, stated: Identity) -> Result<Identity, Refusal> {
        match responder.credentials() {
            Some(verified) => Ok(Identity { uid: verified.uid, gid: verified.gid }),
            None if self.config.trust_stated_identity => {
                if !self.trust_logged.replace(true) {
                    tracing::warn!(
                        uid = stated.uid,
                        gid = stated.gid,
                        "a network client states who it is and is believed, as all of them are from now on: \
                         a development engine checks nobody"
                    );
                }
                Ok(stated)
            }
            None => Err(Refusal::new(Status::ACCESS_DENIED, "nothing vouches for who you are")),
        }
    }

    /// Whether a user may manage pools.
    pub fn is_administrator(&self, uid: u32) -> bool {
        self.config.administrators.as_ref().is_none_or(|all| all.contains(&uid))
    }
}
