//! The names of clients, and the blocks that keep some clients out.
//!
//! # Invariants
//!
//! * Engines vouch for a client's user ID. All else is a [`Claim`], and counts only together with that ID.
//! * Nothing here has a handle, which is a secret.

use std::{fmt, str::FromStr};

use blake2::{Blake2s256, Digest};
use daos_types::text::escape;
use serde::{Deserialize, Serialize, Serializer};
use uuid::Uuid;

use super::control::{Label, Name};
use crate::access::{Identity, Ownership};

/// The feature level from which targets hear of clients and blocks, and engines gather figures.
pub const FEATURE_LEVEL: u32 = 4;
/// The most blocks of a system.
pub const BLOCKS_MAX: usize = 256;

/// A text of at most `N` bytes that a client says of itself. It is displayed with escapes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Claim<const N: usize = 64>(String);

/// A path that a client reports.
pub type ClaimedPath = Claim<256>;

impl<const N: usize> Claim<N> {
    /// The beginning of a text.
    pub fn new(text: &str) -> Self {
        Self(text[..text.floor_char_boundary(N)].to_owned())
    }

    /// The end of a text. An ellipsis stands for what is left out.
    pub fn end_of(text: &str) -> Self {
        match text.len() <= N {
            true => Self(text.to_owned()),
            false => Self(format!("…{}", &text[text.ceil_char_boundary(text.len() + '…'.len_utf8() - N)..])),
        }
    }

    /// The text without escapes.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<const N: usize> TryFrom<String> for Claim<N> {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if text.len() <= N { Ok(Self(text)) } else { Err("a client's text is too long") }
    }
}

impl<const N: usize> From<Claim<N>> for String {
    fn from(claim: Claim<N>) -> Self {
        claim.0
    }
}

impl<const N: usize> fmt::Display for Claim<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escape(&self.0))
    }
}

/// The public name of a client. Clients of different users never share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct ClientId(u64);

impl ClientId {
    /// The name of a user's client that has chosen this number. That of one without a description comes from its pool handle.
    pub fn of(uid: u32, chosen: &[u8]) -> Self {
        let hash = Blake2s256::new().chain_update(b"daos client").chain_update(uid.to_le_bytes());
        let hash = hash.chain_update(chosen).finalize();
        Self(u64::from_le_bytes(*hash.first_chunk().expect("a hash has 32 bytes")))
    }
}

impl Serialize for ClientId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for ClientId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
        number.map(Self).ok_or("a client's ID has 16 hexadecimal digits; dmg client list shows them")
    }
}

/// What a client says of its process.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Process {
    /// The name of its machine.
    pub host: Claim,
    /// Its process ID there.
    pub pid: u32,
    /// The name of its program.
    pub program: Claim,
    /// The release of its library.
    pub release: Claim,
    /// The job that it belongs to.
    pub job: Option<Claim>,
}

/// POOL / CONNECT_DESCRIBED carries this behind a [`PoolConnect`](super::control::PoolConnect). It is the body of POOL / DESCRIBE.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientDescription {
    /// All connections of a user that have the same number are one client.
    pub number: u64,
    /// Its process.
    pub process: Process,
}

impl ClientDescription {
    /// The variables that name the job of a process. The first that is set counts.
    pub const JOB_VARIABLES: [&str; 2] = ["DAOS_JOBID", "SLURM_JOB_ID"];

    /// Makes it one client with all processes of its user that give the same bytes.
    pub fn identify_by(&mut self, bytes: &[u8]) {
        self.number = ClientId::of(0, bytes).0;
    }
}

/// A client, as administrators see it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientName {
    /// Its name.
    pub id: ClientId,
    /// Its user.
    pub uid: u32,
    /// `None` if it has not described itself.
    pub process: Option<Process>,
}

impl ClientName {
    /// The job that it claims.
    pub fn job(&self) -> Option<&Claim> {
        self.process.as_ref()?.job.as_ref()
    }

    /// The machine that it claims.
    pub fn host(&self) -> Option<&Claim> {
        self.process.as_ref().map(|process| &process.host)
    }
}

impl fmt::Display for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} of user {}", self.id, self.uid)?;
        let Some(Process { host, pid, program, job, .. }) = &self.process else { return Ok(()) };
        let job = job.as_ref().map_or_else(String::new, |job| format!(", job {job}"));
        write!(f, " ({program}, pid {pid} on {host}{job})")
    }
}

/// A user on whose behalf a mount or a gateway works.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CallerName {
    /// The user.
    pub uid: u32,
    /// The job that the caller claims.
    pub job: Option<Claim>,
    /// The caller's machine, unless it is that of the client.
    pub host: Option<Claim>,
}

/// Some clients: those that match each field that is given.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Selector {
    /// One client.
    pub client: Option<ClientId>,
    /// A user.
    pub uid: Option<u32>,
    /// A job.
    pub job: Option<Claim>,
    /// A machine.
    pub host: Option<Claim>,
}

fn fits<T: PartialEq>(wanted: Option<&T>, found: Option<&T>) -> bool {
    wanted.is_none() || wanted == found
}

impl Selector {
    /// Whether it selects a client.
    pub fn selects(&self, client: &ClientName) -> bool {
        fits(self.client.as_ref(), Some(&client.id))
            && self.selects_process(client.uid, client.process.as_ref())
    }

    /// The same, whatever the client's name is.
    pub fn selects_process(&self, uid: u32, process: Option<&Process>) -> bool {
        fits(self.uid.as_ref(), Some(&uid))
            && fits(self.job.as_ref(), process.and_then(|process| process.job.as_ref()))
            && fits(self.host.as_ref(), process.map(|process| &process.host))
    }

    /// Whether it selects a caller of a client on the machine `own`.
    pub fn selects_caller(&self, caller: &CallerName, own: Option<&Claim>) -> bool {
        self.client.is_none()
            && fits(self.uid.as_ref(), Some(&caller.uid))
            && fits(self.job.as_ref(), caller.job.as_ref())
            && fits(self.host.as_ref(), caller.host.as_ref().or(own))
    }

    /// Whether `other` has each field that this one has.
    pub fn covers(&self, other: &Self) -> bool {
        fits(self.client.as_ref(), other.client.as_ref())
            && fits(self.uid.as_ref(), other.uid.as_ref())
            && fits(self.job.as_ref(), other.job.as_ref())
            && fits(self.host.as_ref(), other.host.as_ref())
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.client.map(|id| format!("client {id}")),
            self.job.as_ref().map(|job| format!("job {job}")),
            self.uid.map(|uid| format!("user {uid}")),
            self.host.as_ref().map(|host| format!("node {host}")),
        ];
        f.write_str(&Vec::from_iter(parts.into_iter().flatten()).join(", "))
    }
}

/// Keeps clients out for a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The clients. It names at least one field.
    pub selector: Selector,
    /// Its end, in milliseconds since 1970.
    pub until_ms: u64,
    /// Mounts get no time to store what they have gathered.
    pub is_immediate: bool,
}

/// The same number for the same list, under every leader. An empty one has none.
pub fn version_of(selectors: &[Selector]) -> Option<u64> {
    (!selectors.is_empty()).then(|| ClientId::of(0, &super::control::encode(&selectors)).0)
}

/// What a blocked client is told.
pub fn blocked(selector: &Selector) -> String {
    format!("an administrator has blocked {selector}; she sees until when with dmg client blocks")
}

/// MANAGEMENT / CLIENT_EVICT. The reply is the number of connections that are refused already, and still have to be closed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientEvict {
    /// The caller.
    pub identity: Identity,
    /// The clients.
    pub selector: Selector,
    /// How long they stay blocked. It replaces the time of an earlier block of the same clients.
    pub seconds: u32,
    /// See [`Block::is_immediate`].
    pub is_immediate: bool,
}

/// MANAGEMENT / CLIENT_UNBLOCK. The reply is empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientUnblock {
    /// The caller.
    pub identity: Identity,
    /// That of the block.
    pub selector: Selector,
}

/// Where a list of connections goes on: a pool, and the alias of a pool handle.
pub type ClientCursor = (Uuid, Uuid);

/// MANAGEMENT / CLIENTS. The reply is some [`ClientConnection`]s, and the next cursor if there are more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientsRequest {
    /// The caller.
    pub identity: Identity,
    /// The clients.
    pub selector: Selector,
    /// Only the connections to this pool.
    pub pool: Option<Name>,
    /// The first one.
    pub from: ClientCursor,
}

/// What the leader knows of a client's connection to it. The best is the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Contact {
    /// It is there.
    Connected,
    /// This leader has not heard from the client, which may still use the targets.
    Unheard,
    /// It has ended so many seconds ago.
    Lost(u64),
}

/// A connection of a client to a pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientConnection {
    /// The client.
    pub client: ClientName,
    /// The pool's label, or else its UUID.
    pub pool: String,
    /// The same of the first containers that it has open, and whether it may write there.
    pub containers: Vec<(String, bool)>,
    /// How many container handles it has.
    pub handles: u32,
    /// When it was heard last.
    pub contact: Contact,
}

/// MANAGEMENT / CONTAINERS. The reply is some [`ContainerDetails`], and whether there are more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainersRequest {
    /// The caller.
    pub identity: Identity,
    /// The pool.
    pub pool: Name,
    /// The last container of the page before.
    pub after: Option<Uuid>,
}

/// A container, as administrators see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerDetails {
    /// The container.
    pub uuid: Uuid,
    /// Its label.
    pub label: Option<Label>,
    /// Its owner and access list.
    pub ownership: Ownership,
    /// Its bytes with snapshots and history, on the vpools that are served.
    pub data_bytes: u64,
    /// Of these, what only reads of the past see.
    pub history_bytes: u64,
    /// Its snapshots.
    pub snapshots: u64,
    /// Its open handles.
    pub handles: u64,
    /// A vpool is not served, so the bytes may be too few.
    pub is_partial: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::control::{decode, encode};

    #[test]
    fn a_claim_is_bounded_and_stays_text() {
        let long = "é".repeat(1 << 19);
        assert!(decode::<Claim>(&encode(&long)).is_err());
        assert_eq!(Claim::<5>::new(&long).as_str(), "éé");
        assert_eq!(Claim::<8>::end_of("/aé/ébc").as_str(), "/aé/ébc".replacen("/aé", "…", 1));
        assert_eq!(Claim::<64>::new("a\x1b[2J\n").to_string(), "a\\x1b[2J\\n");
    }

    #[test]
    fn a_user_cannot_take_the_id_of_another_users_client() {
        let id = ClientId::of(1000, b"chosen");
        assert_ne!(id, ClientId::of(1001, b"chosen"));
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(decode(&encode(&id)), Ok(id));
    }
}
