//! What an endpoint keeps for one peer.

use std::{os::fd::OwnedFd, rc::Rc};

use daos_xstream::{Address, PeerId, Time};

use crate::{
    exposures::Exposures, opening::Call, receiving::Incoming, sending::Outgoing, strangers::Stranger,
    timers::Life, transfers::Reads,
};

/// ```text
/// called:    Dialling ──► Greeting ──► Open
/// accepted:  Newcomer ──► Stranger ──► Open
/// ```
pub(crate) enum Stage {
    /// TCP's handshake is under way.
    Dialling(Rc<Call>),
    /// The hello has left.
    Greeting(Rc<Call>),
    /// No hello has come.
    Newcomer(Stranger),
    /// It may send messages, and the layer above has not admitted it.
    Stranger(Stranger),
    Open,
}

pub(crate) struct Connection {
    pub id: PeerId,
    pub socket: OwnedFd,
    pub stage: Stage,
    /// The address at which it was called.
    pub address: Option<Address>,
    /// The end of its stage, unless that is `Open`.
    pub deadline: Time,
    pub life: Life,
    pub incoming: Incoming,
    pub outgoing: Outgoing,
    pub exposures: Exposures,
    pub reads: Reads,
}

impl Connection {
    pub fn new(id: PeerId, socket: OwnedFd, stage: Stage, (now, deadline): (Time, Time)) -> Self {
        let (incoming, outgoing, exposures, reads) = Default::default();
        let life = Life::new(now);
        Self { id, socket, stage, address: None, deadline, life, incoming, outgoing, exposures, reads }
    }

    /// Whether the layer above may know of it.
    #[inline]
    pub fn is_peer(&self) -> bool {
        matches!(self.stage, Stage::Stranger(_) | Stage::Open)
    }
}
