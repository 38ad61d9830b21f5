//! Changes: made at once, or when there is room for them; answered when they are visible, or on media.

use std::rc::Rc;

use daos_dsm::rpc::{
    Malformed,
    object::{EPOCH_NOW, ObjectRequest, Procedure, RecordKind, flags},
};
use daos_dsm_base::refusal::Refusal;
use daos_types::{Writer, WriterKind};
use daos_vos::{Error, Sealed};
use daos_xstream::{
    Bug, Class, Env, IoBuffer, Spawn,
    rpc::{Responder, Status},
};

use super::{
    Handle, ObjectService, Target, access_of, check, check_awaited, check_unheld, held_by, note_change,
    update::{self, Pulled},
};
use crate::{
    handles::once::{self, Turn},
    space::{aging::Patience, cost::Change},
};

/// Why a change was not made.
#[derive(Debug)]
pub enum Failed {
    /// The store could not; it may later if there is no space or the log is full.
    Store(Error),
    /// It must not be.
    Refused(Refusal),
    /// Whether it may be made takes longer to see than one step may take.
    Long,
    /// Its tick may not have begun on other engines.
    Early,
    /// Something has changed while it waited for pages: it has to wait for that, and begin again.
    Again,
    /// The gate of its vpool holds it up.
    Gated,
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

impl From<Refusal> for Failed {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Failed> for Refusal {
    fn from(failed: Failed) -> Self {
        match failed {
            Failed::Store(error) => error.into(),
            Failed::Refused(refusal) => refusal,
            Failed::Long => {
                Refusal::new(Status::TRY_AGAIN, "too many keys of the document were removed lately")
            }
            Failed::Again => Refusal::new(Status::TRY_AGAIN, "it has to wait for a page or a key"),
            Failed::Gated => Refusal::new(Status::TRY_AGAIN, "a mount has to give a lease back first"),
            Failed::Early => Refusal::new(Status::TRY_AGAIN, "it is too early"),
        }
    }
}

fn writer_of<E: Env>(handle: &Handle<E>, request: &ObjectRequest<'_>, responder: &Responder<E>) -> Writer {
    let kind = if request.has(flags::REBUILD) { WriterKind::Rebuild } else { WriterKind::Application };
    Writer { cookie: handle.cookie, map_version: responder.asked_map_version(), kind }
}

/// Makes a change, if there is room for it now.
fn make<E: Env>(
    target: &Target<E>,
    handle: &Handle<E>,
    (procedure, request): (Procedure, &ObjectRequest<'_>),
    data: &Pulled,
    writer: Writer,
) -> Result<Sealed, Failed> {
    debug_assert!(handle.check_open().is_ok(), "a change is made through a revoked handle");
    if handle.is_timed()
        && !target.pools.admits(handle.pool, &access_of(handle.container_uuid, handle.uuid, request, true))
    {
        return Err(Failed::Gated);
    }
    let is_chosen = target.env.planted(Bug::ChosenEpoch) && request.epoch() != EPOCH_NOW;
    let epoch =
        if handle.is_timed() && !is_chosen { target.shared.epoch_of_change()? } else { request.epoch() };
    let container = &handle.container;
    let sealed = if request.call().is_none() && !request.has_conditions() {
        match procedure {
            Procedure::Punch => update::punch(container, epoch, writer, request)?,
            _ => update::update(container, epoch, writer, request, data)?,
        }
    } else {
        let oldest = container.oldest_readable()?;
        update::transaction(container, procedure, |tx| {
            if let Some(call) = request.call()
                && once::begin(tx, oldest, handle.uuid, call)? == Turn::Repeated
                && !container.pool().env().planted(Bug::ForgottenCall)
            {
                return Ok(());
            }
            if request.records().any(|record| matches!(record.kind, RecordKind::Used | RecordKind::Writes)) {
                return Err(Refusal::from(Malformed("a use begins with a transaction")).into());
            }
            update::check_conditions(tx, request, false)?;
            target.executor.check_watch((handle.pool, handle.container_uuid()), request)?;
            target.uses.check((handle.pool, handle.container_uuid()), request, false)?;
            match procedure {
                Procedure::Punch => Ok(update::punch_in(tx, epoch, writer, request)?),
                _ => Ok(update::update_in(tx, epoch, writer, request, data)?),
            }
        })?
    };
    handle.count_written(request.data_length());
    if handle.is_timed() {
        note_change((&handle.settling, &handle.transactions), handle.container_uuid(), request, sealed);
        if procedure == Procedure::Punch {
            handle.settling.punched(request.object(), target.env.clock());
        }
    }
    Ok(sealed)
}

impl<E: Env> ObjectService<E> {
    /// Makes a change whose data came with the request: at once, or in a task when there is room.
    pub(super) fn change(
        &self,
        handle: &Rc<Handle<E>>,
        procedure: Procedure,
        request: &ObjectRequest<'_>,
        body: &[u8],
        responder: Responder<E>,
    ) {
        let writer = writer_of(handle, request, &responder);
        let vpool = handle.container.pool();
        let is_charged = handle.admits(Change::One(procedure, request));
        let made =
            match !is_charged || vpool.is_pressed() || update::goes_to_blocks(&handle.container, request) {
                // It has to wait for an allowance, its turn, or the block tier, and is treated as if the log were full.
                true => Err(Failed::Store(Error::LogFull)),
                false => vpool
                    .attempt(|| make(&self.target, handle, (procedure, request), &Pulled::default(), writer))
                    .unwrap_or(Err(Failed::Again)),
            };
        match made {
            Ok(_) if !handle.is_timed() && !request.has(flags::DURABLE) => responder.reply(&[]),
            Ok(sealed) => {
                let vpool = handle.container.pool().clone();
                self.env.scheduler().spawn(Class::Foreground, "durable update", async move {
                    match vpool.persisted(sealed).await {
                        Ok(_) => responder.reply(&[]),
                        Err(error) => super::fail(responder, &error),
                    }
                });
            }
            Err(Failed::Store(error))
                if !matches!(error, Error::LogFull | Error::NoSpace(_) | Error::Repairing) =>
            {
                super::fail(responder, &error);
            }
            // The log fills too fast, the log or the media are full, it is early, a page is absent, or it must be settled why the change is refused.
            Err(_) => {
                let (service, handle, body) = (self.clone(), handle.clone(), body.to_vec());
                let pending = is_charged.then(|| handle.admitted(Change::One(procedure, request)));
                self.env.scheduler().spawn(Class::Foreground, "wait for room", async move {
                    let store_and_change = async {
                        let request = ObjectRequest::parse(procedure, &body)?;
                        let change = Change::One(procedure, &request);
                        let _pending = match pending {
                            None => service.admit_change(&handle, request.call(), change, &responder).await?,
                            Some(admitted) => admitted,
                        };
                        let (vpool, bytes) = (handle.container.pool(), || IoBuffer::copy_of(request.data()));
                        let data = match update::goes_to_blocks(&handle.container, &request) {
                            true if update::wants_blocks(vpool, &request) => {
                                service.store(&handle, &request, bytes()).await?
                            }
                            // If the block tier does not take it, the arena has room.
                            true => update::store_large(vpool, &request, bytes(), async || Ok(false))
                                .await
                                .unwrap_or_default(),
                            false => Pulled::default(),
                        };
                        let call = (procedure, &request);
                        change_with_room(&service.target, &handle, call, data, &responder, None).await
                    };
                    let changed = store_and_change.await;
                    answer(responder, changed);
                });
            }
        }
    }

    /// Updates with the data that is staged under `ticket`. Without that it pulls the data from the client, if it may.
    pub(super) fn update_by_bulk(
        &self,
        handle: &Rc<Handle<E>>,
        body: &[u8],
        (ticket, may_pull): (Option<u64>, bool),
        responder: Responder<E>,
    ) {
        let (service, handle, body) = (self.clone(), handle.clone(), body.to_vec());
        self.env.scheduler().spawn(Class::Foreground, "bulk update", async move {
            let pull_and_change = async {
                let request = ObjectRequest::parse(Procedure::Update, &body)?;
                let change = Change::One(Procedure::Update, &request);
                let _pending = service.admit_change(&handle, request.call(), change, &responder).await?;
                let staged = ticket.and_then(|ticket| handle.staging.take(ticket, &request));
                let making = ticket.filter(|_| staged.is_some()).map(|ticket| handle.staging.begin(ticket));
                // The room is held until the end: the data is in memory for that long.
                let (stored, _room) = match staged {
                    Some(stored) => (stored, None),
                    None if !may_pull => {
                        return Err(Refusal::new(Status::TRY_AGAIN, "the staged data is gone"));
                    }
                    None => {
                        let room = service.target.room_to_write(&responder, request.data_length()).await;
                        if Self::may_come_in_pieces(&handle, &request)
                            && let Some(stored) =
                                Box::pin(service.pull_in_pieces(&handle, &request, &responder)).await?
                        {
                            (stored, Some((room, None)))
                        } else {
                            let buffer = service.pull(&handle, &request, &responder).await?;
                            let queued = service.target.queue_write(request.data_length());
                            (service.store(&handle, &request, buffer).await?, Some((room, queued)))
                        }
                    }
                };
                let call = (Procedure::Update, &request);
                change_with_room(&service.target, &handle, call, stored, &responder, making.as_ref()).await
            };
            let changed = pull_and_change.await;
            answer(responder, changed);
        });
    }

    /// Fetches the data of an update from the client's memory. The caller holds room for it.
    pub(super) async fn pull(
        &self,
        handle: &Handle<E>,
        request: &ObjectRequest<'_>,
        responder: &Responder<E>,
    ) -> Result<IoBuffer, Refusal> {
        check_awaited(&self.env, responder)?;
        let (holds, is_early) = (&handle.transactions.holds, self.env.planted(Bug::EarlyHold));
        if is_early {
            holds.take(handle.uuid, held_by(handle, Procedure::Update, request).into_iter().collect()).await;
        }
        let buffer = IoBuffer::for_overwrite(request.data_length() as usize);
        let (buffer, pulled) = responder.pull(request.remote(), 0, buffer).await;
        if is_early {
            holds.release(handle.uuid);
        }
        pulled?;
        Ok(buffer)
    }

    /// Writes what is large to the block tier, and makes room there if it must.
    async fn store(
        &self,
        handle: &Handle<E>,
        request: &ObjectRequest<'_>,
        data: IoBuffer,
    ) -> Result<Pulled, Refusal> {
        let patience = Patience::of(handle.container_uuid());
        let room = async || self.target.aging.make_room(handle.pool, &patience).await;
        update::store_large(handle.container.pool(), request, data, room).await
    }
}

pub(super) fn answer<E: Env>(responder: Responder<E>, changed: Result<(), Refusal>) {
    match changed {
        Ok(()) => responder.reply(&[]),
        Err(refusal) => responder.fail(refusal.status, &refusal.message),
    }
}

/// Makes a change, waiting for room as often as it takes, and for media if that was asked for.
async fn change_with_room<E: Env>(
    target: &Target<E>,
    handle: &Handle<E>,
    (procedure, request): (Procedure, &ObjectRequest<'_>),
    data: Pulled,
    responder: &Responder<E>,
    making: Option<&super::staging::Making<'_>>,
) -> Result<(), Refusal> {
    let vpool = handle.container.pool();
    let (writer, patience) = (writer_of(handle, request, responder), Patience::of(handle.container_uuid()));
    let keys = held_by(handle, procedure, request);
    loop {
        vpool.turn().await;
        if handle.is_timed() {
            // A transaction may have taken the keys since the request was looked at.
            handle.transactions.holds.wait_as(vpool.env(), responder, &keys).await;
        }
        // Time has passed since the handle was looked at, and since the caller asked.
        check_awaited(vpool.env(), responder)?;
        check(handle, responder, request, true)?;
        if handle.is_flushed(request.epoch()) {
            target.shared.announce(handle, request.epoch(), responder.deadline()).await?;
            continue;
        }
        let change = || {
            check_awaited(vpool.env(), responder)?;
            check(handle, responder, request, true)?;
            match handle.is_timed() {
                true => check_unheld(handle, &keys)?,
                false if handle.is_flushed(request.epoch()) => return Err(Failed::Again),
                false => {}
            }
            make(target, handle, (procedure, request), &data, writer)
        };
        match vpool.paged(change).await {
            Err(failed) => target.retries.room_after(vpool, (handle.pool, &patience), failed).await?,
            Ok(sealed) => {
                making.inspect(|making| making.sealed());
                if handle.is_timed() || request.has(flags::DURABLE) {
                    let _ = vpool.persisted(sealed).await?;
                }
                return Ok(());
            }
        }
    }
}
