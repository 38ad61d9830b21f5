//! A request to the services, and the bytes of its answer.

use std::cell::Cell;

use daos_dsm::rpc::{control, repeat::Repeat};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Responder};
use uuid::Uuid;

/// A request that is dealt with in a task.
pub(crate) struct Ask<E: Env> {
    pub procedure: u8,
    pub handle: Uuid,
    /// Present if the request is a change that names its age.
    pub repeat: Option<Repeat>,
    pub body: Vec<u8>,
    pub responder: Responder<E>,
    /// Set if it has the number of an earlier change, and so changes nothing. The audit log says that.
    pub is_known: Cell<bool>,
}

impl<E: Env> Ask<E> {
    /// The body.
    pub fn body<T: serde::de::DeserializeOwned>(&self) -> Result<T, Refusal> {
        Ok(control::decode(&self.body)?)
    }

    /// The number of the request; 0 if it has none.
    pub fn request(&self) -> u64 {
        self.repeat.map_or(0, |repeat| repeat.request.get())
    }
}

/// The bytes of an answer.
pub(crate) fn answer<T: serde::Serialize>(body: &T) -> Result<Vec<u8>, Refusal> {
    Ok(control::encode(body))
}
