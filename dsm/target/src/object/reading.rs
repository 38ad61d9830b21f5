//! The right to answer a read, once that is allowed.

use std::ops::Deref;

use daos_dsm::rpc::object::ObjectRequest;
use daos_dsm_base::refusal::vos_status;
use daos_vos::{Pool, Sealed};
use daos_xstream::{Bug, Class, Env, Spawn, rpc::Responder};

use super::{Handle, settling::Part};

/// The right to answer a read. In a timed container the answer leaves once every change that it may rest on is on media.
pub(super) struct Reading<E: Env> {
    responder: Responder<E>,
    /// The newest change that the answer may rest on, if that is not known to be on media.
    rests_on: Option<(Pool<E>, Sealed)>,
}

impl<E: Env> Deref for Reading<E> {
    type Target = Responder<E>;

    fn deref(&self) -> &Responder<E> {
        &self.responder
    }
}

impl<E: Env> Reading<E> {
    /// To be called in the same step as the read itself.
    #[inline]
    pub fn new(handle: &Handle<E>, newest: impl FnOnce() -> Sealed, responder: Responder<E>) -> Self {
        let waits = handle.is_timed() && !handle.container.pool().env().planted(Bug::UnsettledRead);
        let rests_on = waits.then(newest).and_then(|newest| {
            let pool = handle.container.pool();
            (!pool.is_persisted(newest)).then(|| (pool.clone(), newest))
        });
        Self { responder, rests_on }
    }

    /// Of the records of a request.
    #[inline]
    pub fn of_records(handle: &Handle<E>, request: &ObjectRequest<'_>, responder: Responder<E>) -> Self {
        let (container, object) = (handle.container_uuid(), request.object());
        if object.object_type() == daos_types::ObjectType::Document
            && let Some(table) = handle.table.upgrade()
        {
            table.before_read(container, object, request.dkey());
        }
        let newest = || {
            let of_key = |key| handle.settling.newest(container, object, Part::Key(key));
            keys_of(request).map(of_key).max().unwrap_or(Sealed::START)
        };
        Self::new(handle, newest, responder)
    }

    /// Answers with success; the body is the concatenation of `parts`.
    pub fn reply(self, parts: &[&[u8]]) {
        let Some((pool, sealed)) = self.rests_on else { return self.responder.reply(parts) };
        let (responder, body) = (self.responder, parts.concat());
        pool.env().clone().scheduler().spawn(Class::Foreground, "read of a new change", async move {
            match pool.persisted(sealed).await {
                Ok(_) => responder.reply(&[&body]),
                Err(error) => responder.fail(vos_status(&error), &error.to_string()),
            }
        });
    }

    /// Gives the right up: nothing was read.
    pub fn unanswered(self) -> Responder<E> {
        self.responder
    }

    /// Answers with an error.
    pub fn fail(self, status: daos_xstream::rpc::Status, message: &str) {
        self.responder.fail(status, message);
    }
}

/// The keys of a request, as the table of what settles knows them.
#[inline]
pub(super) fn keys_of<'a>(request: &ObjectRequest<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let (dkey, by_record) =
        (request.dkey(), request.object().object_type() == daos_types::ObjectType::KeyValue);
    // All records of a document are below one dkey, and an array has no keys.
    let count = if by_record { usize::MAX } else { 1 };
    request.records().map(move |record| if by_record { record.key } else { dkey }).take(count)
}
