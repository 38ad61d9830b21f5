//! What the services tell administrators in words: events with a text, and findings.

use serde::{Deserialize, Serialize};

/// Longest text of a notice or a finding. The rest is cut off.
pub const TEXT_BYTES_MAX: usize = 1000;

/// An event that has its own text. The list of [`EventKind`](super::members::EventKind) is closed, because released clients decode it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Notice {
    /// Counts up, together with the numbers of the other events.
    pub number: u64,
    /// When, in milliseconds of the time of day.
    pub at_ms: u64,
    /// The engine that it is about.
    pub rank: u32,
    /// One word for scripts, such as `WentBack`.
    pub kind: String,
    /// What has happened, and what to do.
    pub text: String,
}

impl Notice {
    /// A notice with these fields.
    pub fn new(number: u64, at_ms: u64, rank: u32, kind: &str, text: &str) -> Self {
        Self { number, at_ms, rank, kind: cut(kind), text: cut(text) }
    }
}

/// A state of the system that an administrator should know of. It lasts as long as its cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// An administrator has to act. Otherwise it is a warning.
    pub is_fault: bool,
    /// What is wrong, and what to do.
    pub text: String,
    /// The pool that it is about, if any.
    pub pool: Option<uuid::Uuid>,
}

impl Finding {
    /// The same about a pool.
    pub fn about(self, pool: uuid::Uuid) -> Self {
        Self { pool: Some(pool), ..self }
    }

    /// One that makes `dmg system check` fail.
    pub fn fault(text: &str) -> Self {
        Self { is_fault: true, text: cut(text), pool: None }
    }

    /// One that does not.
    pub fn warning(text: &str) -> Self {
        Self { is_fault: false, text: cut(text), pool: None }
    }
}

fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}
