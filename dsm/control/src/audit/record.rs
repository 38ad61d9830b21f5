//! One line of the audit log.

use daos_types::text::escape_json;
use daos_xstream::{Credentials, WallTime, rpc::Status};
use serde::Serialize;
use serde_json::{Map, Value};
use uuid::Uuid;

/// What has become of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The change is about to be checked and made. Another line has its end, unless the engine stops first.
    Begun,
    /// It was made.
    #[default]
    Done,
    /// There was nothing to do.
    Unchanged,
    /// It has the number of an earlier request, so it has changed nothing itself.
    Repeated,
    /// The caller lacks the permission.
    Denied,
    /// Any other error. A change may have been made all the same.
    Failed,
}

/// The caller.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Caller {
    /// `None` if neither a kernel nor a key vouches for it.
    pub uid: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// The user who has opened the handle, if that is another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handle_uid: Option<u32>,
}

/// A line without its number. The keys are explained in `docs/audit.md`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Record {
    pub(super) time: String,
    pub(super) action: String,
    pub(super) outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) begun: Option<u64>,
    #[serde(flatten)]
    pub(super) caller: Caller,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) pool: Option<Uuid>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) pool_label: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) container: Option<Uuid>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) container_label: Option<String>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(super) details: Map<String, Value>,
}

/// Characters of a user's text that a line holds.
const TEXT_CHARS_MAX: usize = 64;

impl Caller {
    pub fn of(credentials: Option<Credentials>) -> Self {
        let pid = credentials.map(|who| who.pid).filter(|pid| *pid != 0);
        Self { uid: credentials.map(|who| who.uid), pid, handle_uid: None }
    }

    /// The user whose budget pays.
    pub fn payer(self) -> Option<u32> {
        self.uid.or(self.handle_uid)
    }
}

impl Record {
    /// Something that a caller has done. Without credentials it was the engine itself, or an unknown caller.
    pub fn new(action: &str, credentials: Option<Credentials>) -> Self {
        Self { action: action.to_owned(), caller: Caller::of(credentials), ..Self::default() }
    }

    /// Adds a detail, unless it is `None`. It must be neither a secret nor a handle.
    pub fn detail(&mut self, key: &str, value: impl Serialize) {
        match serde_json::to_value(value).expect("details are plain data") {
            Value::Null => {}
            value => drop(self.details.insert(key.to_owned(), value)),
        }
    }

    /// Notes that the outcome is not known.
    pub fn begin(&mut self) {
        self.outcome = Outcome::Begun;
    }

    /// Notes a refusal. Its text stays out, because that may quote the request.
    pub fn refuse(&mut self, status: Status) {
        self.outcome = if is_denial(status) { Outcome::Denied } else { Outcome::Failed };
        self.error = status.name();
    }

    /// The line of JSON, without a line feed. It holds no control character.
    pub fn line(&self, number: u64) -> String {
        #[derive(Serialize)]
        struct Line<'a> {
            number: u64,
            #[serde(flatten)]
            record: &'a Record,
        }
        let json = serde_json::to_string(&Line { number, record: self }).expect("a record is plain data");
        escape_json(&json).into_owned()
    }

    /// Notes when it has happened.
    pub fn set_time(&mut self, wall: WallTime) {
        let time = jiff::Timestamp::from_nanosecond(wall.0.into()).expect("64 bits end in the year 2554");
        self.time = format!("{time:.3}");
    }
}

pub(super) fn is_denial(status: Status) -> bool {
    matches!(status, Status::ACCESS_DENIED | Status::NOT_PERMITTED)
}

/// The beginning of a user's text.
pub(super) fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}
