//! Requests for [transactions](crate::transaction).

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::{
        Malformed,
        object::{Procedure, Transact, TransactPart, flags, parse_parts},
        transit,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{
    Class, Env, IoBuffer, Spawn,
    rpc::{Responder, Status},
};

use super::{Failed, Handle, ObjectService, change::answer, check_awaited, check_permitted, check_unheld};
use crate::{
    space::{aging::Patience, cost::Change},
    transaction::{
        executor::{is_long, keys_held},
        holds::HoldKey,
    },
};

impl<E: Env> ObjectService<E> {
    /// Makes a transaction: at once if it is about this target only and there is room, else in a task.
    #[inline(never)]
    pub(super) fn transact(&self, handle: &Rc<Handle<E>>, body: &[u8], responder: Responder<E>) {
        let begun = check_permitted(handle, &responder, Capabilities::WRITE)
            .and_then(|()| unless_transactional(handle))
            .and_then(|()| self.target.pools.check_mapped(handle.pool))
            .and_then(|()| Ok(Transact::parse(body)?));
        let transact = match begun {
            Ok(transact) => transact,
            Err(refusal) => return responder.fail(refusal.status, &refusal.message),
        };
        if transact.remote.is_none() {
            let parts = match parse_parts(transact.parts) {
                Ok(parts) => parts,
                Err(Malformed(text)) => return responder.fail(Status::INVALID, text),
            };
            if self.is_free_here(handle, &parts)
                && self.check_removals(handle, &parts, &responder).is_ok()
                && !parts.iter().any(|part| is_long(handle.container.pool(), part))
                && handle.admits(Change::Transaction(&parts))
                && let Ok(Ok(sealed)) = handle
                    .container
                    .pool()
                    .attempt(|| self.target.executor.transact_here(handle, transact.call, &parts, &[], false))
            {
                let vpool = handle.container.pool().clone();
                self.env.scheduler().spawn(Class::Foreground, "transaction", async move {
                    match vpool.persisted(sealed).await {
                        Ok(_) => responder.reply(&[]),
                        Err(error) => super::fail(responder, &error),
                    }
                });
                return;
            }
        }
        let (service, handle, body) = (self.clone(), handle.clone(), body.to_vec());
        self.env.scheduler().spawn(Class::Foreground, "transaction", async move {
            let done = service.transact_in_task(&handle, &body, &responder).await;
            answer(responder, done);
        });
    }

    /// Whether all parts are about this target, and nobody holds any of their keys.
    fn is_free_here(&self, handle: &Handle<E>, parts: &[TransactPart<'_>]) -> bool {
        let here = self.target.siblings.ordinal(handle.pool);
        let container = handle.container_uuid();
        let free = |part: &TransactPart<'_>| {
            handle.transactions.holds.are_none()
                || !keys_held(container, part).iter().any(|key| handle.transactions.holds.is_held(key))
        };
        parts.iter().all(|part| part.target == here && free(part))
    }

    /// Refuses a note whose removal names no target of the pool. It would stay for ever, in memory that all users share.
    fn check_removals(
        &self,
        handle: &Handle<E>,
        parts: &[TransactPart<'_>],
        responder: &Responder<E>,
    ) -> Result<(), Refusal> {
        // A client with a newer map may know more targets.
        let status = if responder.asked_map_version() > handle.map_version() {
            Status::TRY_AGAIN
        } else {
            Status::BAD_TARGET
        };
        let notes =
            parts.iter().filter(|part| part.procedure == Procedure::Note).filter_map(TransactPart::note);
        for note in notes.filter(|note| !note.removal().is_empty()) {
            if !parse_parts(note.removal())?
                .iter()
                .all(|part| self.target.siblings.has_target(handle.pool, part.target))
            {
                return Err(Refusal::new(status, "a note names a target that is not there"));
            }
        }
        Ok(())
    }

    async fn transact_in_task(
        &self,
        handle: &Rc<Handle<E>>,
        body: &[u8],
        responder: &Responder<E>,
    ) -> Result<(), Refusal> {
        let transact = Transact::parse(body)?;
        // Held until the answer: the parts are in memory for that long.
        let _room = responder.bulk_room(transact.length as u64).await;
        let pulled;
        let parts = match transact.remote {
            None => transact.parts,
            Some(remote) => {
                let (buffer, result) =
                    responder.pull(remote, 0, IoBuffer::for_overwrite(transact.length)).await;
                result?;
                if transact
                    .checksum
                    .is_some_and(|sent| !transit::is_intact(&self.env, buffer.as_slice(), sent))
                {
                    return Err(Refusal::new(transit::DAMAGED, transit::DAMAGED_TEXT));
                }
                pulled = buffer;
                pulled.as_slice()
            }
        };
        let parts = parse_parts(parts)?;
        self.check_removals(handle, &parts, responder)?;
        let _pending =
            self.admit_change(handle, Some(transact.call), Change::Transaction(&parts), responder).await?;
        let here = self.target.siblings.ordinal(handle.pool);
        if parts.iter().any(|part| part.target != here) {
            check_repeatable(&parts)?;
            return self.target.coordinator.transact_across(handle, transact.call, &parts, responder).await;
        }
        let vpool = handle.container.pool();
        let keys: Vec<HoldKey> =
            parts.iter().flat_map(|part| keys_held(handle.container_uuid(), part)).collect();
        let stored =
            self.target.executor.store_long(vpool, (handle.pool, handle.container_uuid()), &parts).await?;
        let patience = Patience::of(handle.container_uuid());
        loop {
            vpool.turn().await;
            handle.transactions.holds.wait_as(&self.env, responder, &keys).await;
            check_awaited(&self.env, responder)?;
            check_permitted(handle, responder, Capabilities::WRITE)?;
            let change = || {
                check_awaited(&self.env, responder)?;
                check_permitted(handle, responder, Capabilities::WRITE)?;
                check_unheld(handle, &keys)?;
                self.target.executor.transact_here(handle, transact.call, &parts, &stored, false)
            };
            match vpool.paged(change).await {
                Ok(sealed) => return Ok(vpool.persisted(sealed).await.map(drop)?),
                // While the keys are held there is time to look.
                Err(Failed::Long) => {
                    return self
                        .target
                        .coordinator
                        .transact_across(handle, transact.call, &parts, responder)
                        .await;
                }
                Err(failed) => {
                    self.target.retries.room_after(vpool, (handle.pool, &patience), failed).await?
                }
            }
        }
    }
}

/// Refuses parts that could conflict with themselves. After a crash a decided transaction is made again, and that must not fail.
fn check_repeatable(parts: &[TransactPart<'_>]) -> Result<(), Refusal> {
    match parts.iter().all(|part| !part.changes() || part.request.has(flags::LAST_WINS)) {
        true => Ok(()),
        false => Err(Refusal::new(
            Status::INVALID,
            "in a transaction over several vpools each change needs the flag LAST_WINS",
        )),
    }
}

/// Refuses what only timed containers have.
pub(super) fn unless_transactional<E: Env>(handle: &Handle<E>) -> Result<(), Refusal> {
    match handle.is_timed() {
        true => Ok(()),
        false => Err(Refusal::new(
            Status::BAD_EPOCH,
            "the container is transactional: write in an epoch, and commit it",
        )),
    }
}
