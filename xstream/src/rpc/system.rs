//! The system module, which every engine serves on every xstream: what it is, its metrics, and the way to stop it.
//!
//! | Procedure | Body | Reply |
//! |---|---|---|
//! | `NULL` | – | – |
//! | `ECHO` | anything | the same |
//! | `QUERY` | – | [`SystemInfo`], postcard |
//! | `TELEMETRY` | offset, u32 little-endian | a piece of the metrics' text from there; empty at its end |
//! | `STOP` | – | –; the engine shuts down after the reply |
//! | `FORMAT` | one byte, 1 to format over data | – |
//! | `KEY_WITH_GROUPS` | –, or for who may stop the engine a [`KeyRequest`] and [`Groups`], postcard | the key of the caller, or of that user, as text |
//! | `NODE_KEY` | a [`NodeKeyRequest`], postcard | the key of a node, as text |

use std::{cell::RefCell, collections::VecDeque, rc::Rc};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Call, Endpoint, Opcode, Request, Responder, RpcError, Service, Status, module};
use crate::{Credentials, Env, Groups, PeerId, telemetry::Registry};

/// Does nothing: measures the way.
pub const NULL: Opcode = Opcode::new(module::SYSTEM, 0);
/// Sends the body back.
pub const ECHO: Opcode = Opcode::new(module::SYSTEM, 1);
/// What the engine is.
pub const QUERY: Opcode = Opcode::new(module::SYSTEM, 2);
/// The metrics, piece by piece.
pub const TELEMETRY: Opcode = Opcode::new(module::SYSTEM, 3);
/// Shut down cleanly. Only for the user who runs the engine, and root, and not with a key from an agent.
pub const STOP: Opcode = Opcode::new(module::SYSTEM, 4);

/// Format the storage of an engine that waits for it. Who may stop the engine may do this.
pub const FORMAT: Opcode = Opcode::new(module::SYSTEM, 5);

/// How an engine without formatted storage begins its refusals. The remedy follows.
///
/// Their status is [`Status::TRY_AGAIN`], because other engines may serve in place of one whose disk was replaced.
pub const UNFORMATTED: &str = "not formatted: ";

/// The remedy, if `error` is the refusal of an engine without formatted storage.
pub fn unformatted(error: &RpcError) -> Option<&str> {
    let RpcError::Refused { status: Status::TRY_AGAIN, message, .. } = error else { return None };
    message.strip_prefix(UNFORMATTED)
}

/// Gives a caller an expiring key for other engines, with the caller's groups. The kernel must say who calls. Number 6 is retired.
pub const KEY_WITH_GROUPS: Opcode = Opcode::new(module::SYSTEM, 7);

/// A flag of [`KEY_WITH_GROUPS`]: the caller renews its own key, so that key can have a short life.
pub const RENEWS_KEY: u16 = 1;

/// Makes the key of a node. Who may format may do this.
pub const NODE_KEY: Opcode = Opcode::new(module::SYSTEM, 8);

/// For whom a node's key is to vouch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeKeyRequest {
    /// Stands for the node when its keys are revoked.
    pub subject: u32,
    /// Until when the key is good, in seconds since 1970; 0 for ever.
    pub expires: u64,
    /// The first and the last ID of its users.
    pub uids: (u32, u32),
    /// The same of its groups.
    pub gids: (u32, u32),
    /// The user and group that the node's root acts as.
    pub root_as: Option<(u32, u32)>,
}

/// What an engine is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemInfo {
    /// Name of the system.
    pub system: String,
    /// Its number in the system.
    pub rank: u32,
    /// Identity of its storage.
    pub uuid: Uuid,
    /// Version of the program.
    pub version: String,
    /// Process ID.
    pub pid: u32,
    /// Number of targets.
    pub targets: u32,
    /// Whether the storage is formatted; without that, only formatting is served.
    pub formatted: bool,
    /// Whether it serves clients.
    pub serves: bool,
    /// TCP port of the metrics on loopback, if they are served there.
    pub telemetry_port: Option<u16>,
}

/// Whose key an administrator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRequest {
    /// The user.
    pub uid: u32,
    /// His group.
    pub gid: u32,
    /// Until when it is good, in seconds since 1970; 0 for ever.
    pub expires: u64,
}

/// Formats the storage; the argument says whether data may be lost.
type Format = dyn Fn(bool) -> Result<(), (Status, String)>;

/// Makes the keys of users.
struct KeyMaker {
    own_expiry: Box<dyn Fn(bool) -> u64>,
    give: Box<dyn Fn(KeyRequest, Groups) -> String>,
}

/// The module. One per xstream.
pub struct SystemService {
    info: Rc<RefCell<SystemInfo>>,
    registry: Registry,
    may_stop: Box<dyn Fn(Option<Credentials>) -> bool>,
    stop: Box<dyn Fn()>,
    format: Option<Box<Format>>,
    hides_metrics: bool,
    keys: Option<KeyMaker>,
    give_to_node: Option<Box<dyn Fn(NodeKeyRequest) -> String>>,
    // What the pieces of a reading are cut from, for each reader: metrics go on changing between two of them.
    texts: RefCell<VecDeque<(PeerId, String)>>,
}

impl SystemService {
    /// The module of one xstream. `stop` begins the shutdown, if `may_stop` allows it to a caller with these credentials.
    pub fn new(
        info: Rc<RefCell<SystemInfo>>,
        registry: Registry,
        may_stop: impl Fn(Option<Credentials>) -> bool + 'static,
        stop: impl Fn() + 'static,
    ) -> Self {
        let (may_stop, stop) = (Box::new(may_stop), Box::new(stop));
        Self {
            info,
            registry,
            may_stop,
            stop,
            format: None,
            hides_metrics: false,
            keys: None,
            give_to_node: None,
            texts: RefCell::default(),
        }
    }

    /// The same, with a way to format the storage; its argument says whether data may be lost.
    pub fn with_format(mut self, format: impl Fn(bool) -> Result<(), (Status, String)> + 'static) -> Self {
        self.format = Some(Box::new(format));
        self
    }

    /// With `hides`, callers whom neither the kernel nor a key vouches for get no metrics.
    pub fn hiding_metrics(self, hides: bool) -> Self {
        Self { hides_metrics: hides, ..self }
    }

    /// Adds a way to make keys. `own_expiry` says when a caller's own key expires; its argument is [`RENEWS_KEY`].
    pub fn with_keys(
        mut self,
        own_expiry: impl Fn(bool) -> u64 + 'static,
        give: impl Fn(KeyRequest, Groups) -> String + 'static,
    ) -> Self {
        self.keys = Some(KeyMaker { own_expiry: Box::new(own_expiry), give: Box::new(give) });
        self
    }

    /// The same, with a way to make the keys of nodes.
    pub fn with_node_keys(mut self, give: impl Fn(NodeKeyRequest) -> String + 'static) -> Self {
        self.give_to_node = Some(Box::new(give));
        self
    }

    fn key(
        &self,
        who: Option<Credentials>,
        own_groups: Groups,
        request: Request<'_>,
    ) -> Result<String, (Status, &'static str)> {
        let KeyMaker { own_expiry, give } =
            self.keys.as_ref().ok_or((Status::NO_SUCH_PROCEDURE, "nobody needs a key here"))?;
        // Over the network a key would only vouch for another one.
        let who = who.filter(|who| who.pid != 0);
        let who = who.ok_or((
            Status::ACCESS_DENIED,
            "nothing vouches for who you are; keys are made only on an engine's machine",
        ))?;
        if request.body.is_empty() {
            let expires = own_expiry(request.flags() & RENEWS_KEY != 0);
            return Ok(give(KeyRequest { uid: who.uid, gid: who.gid, expires }, own_groups));
        }
        match postcard::from_bytes(request.body) {
            Ok((request, groups)) if (self.may_stop)(Some(who)) => Ok(give(request, groups)),
            Ok(_) => Err((Status::NOT_PERMITTED, "only root and the user who runs the engine may do this")),
            Err(_) => Err((Status::INVALID, "not a request for a key")),
        }
    }

    /// Whether a caller may format the storage. A key is not enough for that: it may be used on any machine.
    pub fn may_format(&self, who: Option<Credentials>) -> bool {
        who.is_some_and(|who| who.pid != 0) && (self.may_stop)(who)
    }

    fn format(&self, body: &[u8]) -> Result<(), (Status, String)> {
        let &[force @ (0 | 1)] = body else {
            return Err((Status::INVALID, "the body is one byte, 0 or 1".into()));
        };
        let refuse = || (Status::NO_SUCH_PROCEDURE, "this engine has no storage to format".into());
        let format = self.format.as_ref().ok_or_else(refuse)?;
        format(force == 1)
    }
}

impl<E: Env> Service<E> for SystemService {
    fn module(&self) -> u8 {
        module::SYSTEM
    }

    fn name(&self) -> &'static str {
        "system"
    }

    fn call(&self, request: Request<'_>, responder: Responder<E>) {
        match request.header.opcode() {
            NULL => responder.reply(&[]),
            ECHO => responder.reply(&[request.body]),
            QUERY => match postcard::to_vec(&*self.info.borrow()) {
                Ok(body) => responder.reply(&[&body]),
                Err(error) => responder.fail(Status::INTERNAL, &error.to_string()),
            },
            TELEMETRY if self.hides_metrics && responder.credentials().is_none() => responder.fail(
                Status::ACCESS_DENIED,
                "nothing vouches for who you are; without a secret_file only the engine's machine sees its metrics",
            ),
            TELEMETRY => {
                let Ok(offset) = <[u8; 4]>::try_from(request.body).map(u32::from_le_bytes) else {
                    return responder.fail(Status::INVALID, "the body is an offset of 4 bytes");
                };
                let mut texts = self.texts.borrow_mut();
                if offset == 0 {
                    forget(&mut texts, request.peer);
                    if texts.len() >= READERS_MAX {
                        texts.pop_front();
                    }
                    texts.push_back((request.peer, self.registry.render()));
                }
                let Some((_, text)) = texts.iter().find(|(reader, _)| *reader == request.peer) else {
                    return responder.fail(Status::TRY_AGAIN, "too many read the metrics; begin at 0 again");
                };
                let rest = text.as_bytes().get(offset as usize..).unwrap_or_default();
                let piece = &rest[..rest.len().min(responder.body_bytes_max())];
                responder.reply(&[piece]);
                if piece.is_empty() {
                    forget(&mut texts, request.peer);
                }
            }
            STOP if responder.is_from_agent() => {
                responder.fail(
                    Status::NOT_PERMITTED,
                    "a key from an agent stops no engine; do it on the engine's machine",
                );
            }
            NODE_KEY if self.may_format(responder.credentials()) => {
                match (&self.give_to_node, postcard::from_bytes(request.body)) {
                    (None, _) => responder.fail(Status::NO_SUCH_PROCEDURE, "nobody needs a key here"),
                    (_, Err(_)) => responder.fail(Status::INVALID, "not a request for a node's key"),
                    (Some(give), Ok(request)) => responder.reply(&[give(request).as_bytes()]),
                }
            }
            STOP if (self.may_stop)(responder.credentials()) => {
                responder.reply(&[]);
                (self.stop)();
            }
            FORMAT if self.may_format(responder.credentials()) => match self.format(request.body) {
                Ok(()) => responder.reply(&[]),
                Err((status, message)) => responder.fail(status, &message),
            },
            KEY_WITH_GROUPS => {
                // A caller with too many groups keeps what the user ID and the primary group permit.
                let groups = responder.groups().unwrap_or_default();
                match self.key(responder.credentials(), groups, request) {
                    Ok(key) => responder.reply(&[key.as_bytes()]),
                    Err((status, text)) => responder.fail(status, text),
                }
            }
            STOP => responder.fail(
                Status::NOT_PERMITTED,
                "only root and the user who runs the engine may do this, with a key or from the same node (fabric local)",
            ),
            FORMAT | NODE_KEY => responder.fail(
                Status::NOT_PERMITTED,
                "only root and the user who runs the engine may do this, from the same node (fabric local)",
            ),
            _ => responder.fail(Status::NO_SUCH_PROCEDURE, "the system module has no such procedure"),
        }
    }

    fn closed(&self, peer: PeerId) {
        forget(&mut self.texts.borrow_mut(), peer);
    }
}

/// Peers whose reading of the metrics is kept; the oldest gives way.
const READERS_MAX: usize = 16;

fn forget(texts: &mut VecDeque<(PeerId, String)>, reader: PeerId) {
    texts.retain(|(other, _)| *other != reader);
}

/// Asks an engine what it is.
pub async fn query<E: Env>(endpoint: &Endpoint<E>, peer: PeerId) -> Result<SystemInfo, RpcError> {
    let reply = endpoint.call(peer, &Call { opcode: QUERY, ..Call::default() }, &[]).await?;
    postcard::from_bytes(reply.body()).map_err(|error| RpcError::Refused {
        status: Status::BAD_PROTOCOL,
        map_version: 0,
        message: format!("the engine's description cannot be read: {error:?}"),
    })
}

/// Reads the metrics of an engine, in the text format of Prometheus.
pub async fn telemetry<E: Env>(endpoint: &Endpoint<E>, peer: PeerId) -> Result<String, RpcError> {
    let mut text = Vec::new();
    loop {
        let offset = u32::try_from(text.len()).unwrap_or(u32::MAX).to_le_bytes();
        let reply = endpoint.call(peer, &Call { opcode: TELEMETRY, ..Call::default() }, &[&offset]).await?;
        if reply.body().is_empty() {
            return Ok(String::from_utf8_lossy(&text).into_owned());
        }
        text.extend_from_slice(reply.body());
    }
}

/// Has an engine shut down.
pub async fn stop<E: Env>(endpoint: &Endpoint<E>, peer: PeerId) -> Result<(), RpcError> {
    endpoint.call(peer, &Call { opcode: STOP, ..Call::default() }, &[]).await?;
    Ok(())
}

/// Formats the storage of an engine that waits for it; with `force` also over data, which is lost.
pub async fn format<E: Env>(endpoint: &Endpoint<E>, peer: PeerId, force: bool) -> Result<(), RpcError> {
    endpoint.call(peer, &Call { opcode: FORMAT, ..Call::default() }, &[&[u8::from(force)]]).await?;
    Ok(())
}
