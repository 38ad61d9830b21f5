//! Transactions: several changes of one container, on any targets, of which all are made or none.
//!
//! # Invariants
//!
//! * On one target a transaction is one of the store.
//! * Over several, the target that was asked leads. All hold the keys and see that the conditions hold. Then the leader
//!   writes the decision down, with all that is to be done and its one epoch. Then all do it. Then the decision is removed,
//!   and the keys are free.
//! * What conditions rest on is on media before anything is decided.

use std::{collections::BTreeSet, rc::Rc};

use daos_dsm::{
    access::Capabilities,
    rpc::{
        Malformed,
        credits::Draw,
        object::{
            CallNumber, ObjectRequest, Procedure, RecordKind, RecordRef, TransactPart, flags, parse_parts,
        },
        target::{IfHeld, TransactShare},
    },
};
use daos_dsm_base::{refusal::Refusal, rogue_canaries::STUBBORN_REMOVAL};
use daos_types::{Cookie, Epoch, ObjectType, Writer, WriterKind};
use daos_vos::{Anchor, Batch, Container, EndSearch, Error, Pool, Sealed};
use daos_xstream::{
    Bug, Clock, Env, IoBuffer, Rng, Spawn,
    rpc::{Responder, Status},
};
use uuid::Uuid;

use super::{
    Transactions,
    holds::HoldKey,
    precedence::Precedence,
    tickets::{Ticket, Tickets},
};
use crate::{
    Failed, Handle, Uses, check_awaited,
    handles::once::{self, Turn},
    hooks::uses::PutNote,
    object::{
        self, access_of, check_permitted, note_change,
        retries::Retries,
        settling::Settling,
        update::{self, Pulled},
        watch_of,
    },
    orders::siblings::Siblings,
    shared::Shared,
    space::{
        aging::{Aging, Patience},
        cost::Change,
        margin::Taken,
    },
    vpool_table::VpoolTable,
};

/// Bytes of an array from which a part of a transaction goes to the block tier.
const LONG_BYTES: u64 = 16 << 10;
/// Room that a target must have for its part, besides the part itself.
const ROOM_BYTES: u64 = 256 << 10;
/// The same for a removal that rests on the reserve: a new chunk for each size of record that it writes.
const RESERVE_ROOM_BYTES: u64 = 1 << 20;
/// The writer of what targets keep for themselves, and of all in timed containers.
const WRITER: Writer = Writer { cookie: Cookie(1), map_version: 0, kind: WriterKind::Application };

/// Whether a part has extents that belong on the block tier: it writes many bytes of an array, or the arena fills.
pub fn is_long<E: Env>(vpool: &Pool<E>, part: &TransactPart<'_>) -> bool {
    let is_long = |record: RecordRef<'_>| record.kind == RecordKind::Extent && record.length >= LONG_BYTES;
    let is_array = part.request.object().object_type() == ObjectType::Array;
    is_array && part.request.records().any(is_long) || update::wants_blocks(vpool, &part.request)
}

/// How much of the log a part takes, at most.
fn log_bytes_max(part: &TransactPart<'_>) -> u64 {
    const RECORD_BYTES_MAX: u64 = 600;
    part.bytes.len() as u64 + RECORD_BYTES_MAX * part.request.record_count() as u64
}

/// What a target is in a transaction over several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It does its part.
    Follows,
    /// It writes the decision down.
    Leads,
    /// No other one changes anything.
    Alone,
}

/// How a vpool has taken the keys of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prepared {
    /// It holds them. No change of them is later than this epoch.
    Since(Epoch),
    /// Another transaction holds one, and this one has yielded; or the gate holds it up.
    Busy,
}

/// How a change went that is made to see whether it can be, and is always taken back.
enum Rehearsed {
    Well,
    Badly(Failed),
}

impl<F: Into<Failed>> From<F> for Rehearsed {
    fn from(failed: F) -> Self {
        Self::Badly(failed.into())
    }
}

/// The keys that a change is about.
pub fn keys_held(container: Uuid, part: &TransactPart<'_>) -> Vec<HoldKey> {
    object::keys_held(container, part.procedure, &part.request)
}

/// Makes the changes of some parts within one transaction of the store. `oldest` is the oldest epoch that can be written.
/// `stored` has what is on the block tier already, by part; it is empty if nothing is.
fn make(
    tx: &mut Batch<'_, '_, '_>,
    (epoch, oldest): (Epoch, Epoch),
    parts: &[TransactPart<'_>],
    stored: &[Pulled],
    put_note: PutNote,
) -> Result<(), Error> {
    debug_assert!(stored.is_empty() || stored.len() == parts.len(), "stored extents go to the wrong parts");
    let inline = Pulled::default();
    for (index, part) in parts.iter().enumerate().filter(|(_, part)| part.changes()) {
        match part.procedure {
            Procedure::Punch => update::punch_part(tx, epoch, WRITER, &part.request)?,
            Procedure::Note => put_note(tx, oldest, part.request.object(), part.note())?,
            _ => update::update_in(tx, epoch, WRITER, &part.request, stored.get(index).unwrap_or(&inline))?,
        }
    }
    Ok(())
}

fn settle(
    vpool: (&Settling, &Transactions),
    container: Uuid,
    parts: &[TransactPart<'_>],
    sealed: Sealed,
    clock: &impl Clock,
) {
    for part in parts.iter().filter(|part| part.changes()) {
        note_change(vpool, container, &part.request, sealed);
        if part.procedure == Procedure::Punch {
            vpool.0.punched(part.request.object(), clock);
        }
    }
}

/// Whether parts are refused for what they say, so that no later attempt helps.
fn is_hopeless(status: Status) -> bool {
    matches!(status, Status::INVALID | Status::EPOCH_CONFLICT | Status::TOO_LARGE)
}

/// Whether a transaction gives space back, and so may use the reserve.
pub(super) fn removes(parts: &[TransactPart<'_>]) -> bool {
    parts.iter().any(|part| part.procedure == Procedure::Punch)
        && !parts.iter().any(|part| part.request.has(flags::ADDS))
}

/// Whether a vpool's parts may use its reserve. If they make more names than they remove, as an S3 delete marker does, they leave
/// half of it to the other removals.
fn may_use_reserve<E: Env>(vpool: &Pool<E>, parts: &[TransactPart<'_>]) -> Result<bool, Error> {
    if !removes(parts) {
        return Ok(false);
    }
    let has = |part: &TransactPart<'_>, kind| part.request.records().any(|record| record.kind == kind);
    let made = parts.iter().filter(|part| {
        has(part, RecordKind::Free) && has(part, RecordKind::Value) && !has(part, RecordKind::Holds)
    });
    // A move takes the akeys of its entry, on the condition that they are there.
    let takes_name = |part: &TransactPart<'_>| part.request.has(flags::DKEY) || has(part, RecordKind::Holds);
    let removed = parts.iter().filter(|part| part.procedure == Procedure::Punch && takes_name(part));
    Ok(made.count() <= removed.count()
        || vpool.room_with_reserve()? >= vpool.reserve_bytes().midpoint(RESERVE_ROOM_BYTES))
}

/// Whether the reserve can store a promise or decision of `bytes`, and then the change itself, which must not fail.
pub(super) fn fits_reserve<E: Env>(vpool: &Pool<E>, bytes: usize) -> Result<bool, Error> {
    Ok(vpool.room_with_reserve()? >= RESERVE_ROOM_BYTES + 2 * bytes as u64)
}

/// Checks and makes the parts of transactions that are about one target's own vpools.
pub(crate) struct Executor<E: Env> {
    env: E,
    shared: Rc<Shared<E>>,
    pools: Rc<VpoolTable<E>>,
    siblings: Rc<Siblings<E>>,
    aging: Rc<Aging<E>>,
    retries: Rc<Retries<E>>,
    uses: Rc<dyn Uses<E>>,
    precedence: Precedence,
    tickets: Rc<Tickets>,
}

impl<E: Env> Executor<E> {
    pub fn new(
        env: &E,
        shared: &Rc<Shared<E>>,
        pools: &Rc<VpoolTable<E>>,
        siblings: &Rc<Siblings<E>>,
        aging: &Rc<Aging<E>>,
        retries: &Rc<Retries<E>>,
        uses: &Rc<dyn Uses<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            shared: shared.clone(),
            pools: pools.clone(),
            siblings: siblings.clone(),
            aging: aging.clone(),
            retries: retries.clone(),
            uses: uses.clone(),
            precedence: Precedence::default(),
            tickets: Rc::default(),
        })
    }

    /// Refuses a transaction that the gate holds up. The gate hears of all its parts, so that it can clear the way for them at once.
    fn check_gate(
        &self,
        (pool, container): (Uuid, Uuid),
        handle: Uuid,
        parts: &[TransactPart<'_>],
    ) -> Result<(), Failed> {
        let documents =
            parts.iter().filter(|part| part.request.object().object_type() == ObjectType::Document);
        for yielded in documents.flat_map(TransactPart::excepted) {
            self.pools.gate(pool).inspect(|gate| gate.end_promise(handle, yielded.user));
        }
        let is_held_up = |part: &&TransactPart<'_>| {
            let access = access_of(container, handle, &part.request, part.changes());
            !self.pools.admits(pool, &access)
                // Without a gate there is no place to wait.
                || !self.precedence.is_idle() && self.pools.gate(pool).is_some() && self.precedence.holds_up(&access, self.env.clock().now())
        };
        if parts.iter().filter(is_held_up).count() == 0 { Ok(()) } else { Err(Failed::Gated) }
    }

    /// Refuses a change whose watch is broken.
    pub fn check_watch(
        &self,
        (pool, container): (Uuid, Uuid),
        request: &ObjectRequest<'_>,
    ) -> Result<(), Refusal> {
        let Some(watch) = request.watch().filter(|_| !self.env.planted(Bug::UncheckedCommit)) else {
            return Ok(());
        };
        let key = self.pools.transactions(pool)?.watches.key_of(container, watch.stamp)?;
        match Some(key) == watch_of(container, request) {
            true => Ok(()),
            false => Err(Malformed("the stamp of another key's watch").into()),
        }
    }

    fn check_conditions(
        &self,
        (container, handle): ((Uuid, Uuid), Uuid),
        tx: &Batch<'_, '_, '_>,
        parts: &[TransactPart<'_>],
        seen_empty: bool,
    ) -> Result<(), Failed> {
        for part in parts {
            // First: a client that has to wait for another's append must pause, and gain no precedence over it.
            self.uses.check(container, &part.request, part.note().is_some())?;
            let checked = update::check_conditions(tx, &part.request, seen_empty);
            if matches!(&checked, Err(Failed::Refused(refusal)) if refusal.status == Status::CHANGED)
                && part.request.object().object_type() == ObjectType::Document
            {
                self.precedence
                    .note_loss(&access_of(container.1, handle, &part.request, true), self.env.clock().now());
            }
            checked?;
            self.check_watch(container, &part.request)?;
            self.uses.check_last(container, &part.request)?;
        }
        for part in parts.iter().take_while(|_| !self.precedence.is_idle()) {
            if self.precedence.note_success(&access_of(container.1, handle, &part.request, true))
                && let Some(gate) = self.pools.gate(container.0)
            {
                gate.opened().notify_all();
            }
        }
        Ok(())
    }

    /// Makes a transaction whose parts are all about this target. `seen_empty`: see [`update::check_conditions`].
    pub fn transact_here(
        &self,
        handle: &Handle<E>,
        call: CallNumber,
        parts: &[TransactPart<'_>],
        stored: &[Pulled],
        seen_empty: bool,
    ) -> Result<Sealed, Failed> {
        debug_assert!(handle.check_open().is_ok(), "a transaction is made through a revoked handle");
        debug_assert!(
            parts.iter().all(|part| part.target == parts[0].target),
            "one transaction of the store has parts of several targets"
        );
        let (epoch, container) = (self.shared.epoch_of_change()?, &handle.container);
        let (oldest, at) = (container.oldest_readable()?, (handle.pool, handle.container_uuid()));
        // With its keys held, it has passed the gate already.
        if !seen_empty {
            self.check_gate(at, handle.uuid, parts)?;
        }
        self.uses.store_writers(handle, parts)?;
        let work = |tx: &mut Batch<'_, '_, '_>| {
            let turn = once::begin(tx, oldest, handle.uuid, call)?;
            if turn == Turn::New {
                self.check_conditions((at, handle.uuid), tx, parts, seen_empty)?;
                self.uses.admit(handle, (tx, oldest), parts)?;
                make(tx, (epoch, oldest), parts, stored, self.shared.use_module.put_note)?;
            }
            Ok::<_, Failed>(turn)
        };
        let (turn, sealed) = match may_use_reserve(container.pool(), parts)? {
            true => container.reserved_transaction(work)?,
            false => container.transaction(work)?,
        };
        if turn == Turn::New {
            handle.count_written(parts.iter().map(|part| part.request.data_length()).sum());
            settle(
                (&handle.settling, &handle.transactions),
                handle.container_uuid(),
                parts,
                sealed,
                self.env.clock(),
            );
            self.uses.made(at, parts);
        }
        self.uses.change_uses(handle, parts, turn == Turn::New);
        for ended in parts.iter().flat_map(TransactPart::ended_uses) {
            self.pools.gate(handle.pool).inspect(|gate| gate.end_promises_of(handle.uuid, ended.user));
        }
        Ok(sealed)
    }

    /// Stores the uses of a transaction that this vpool leads. Its keys are held, and the flush of its decision follows.
    pub async fn store_writers(&self, handle: &Handle<E>, parts: &[TransactPart<'_>]) -> Result<(), Refusal> {
        let vpool = handle.container.pool();
        let store = || {
            // The uses of a handle that was closed meanwhile have been ended already.
            handle.check_open().map_err(|(status, text)| Refusal::new(status, text))?;
            self.uses.store_writers(handle, parts)
        };
        self.retries.with_room(vpool, (handle.pool, handle.container_uuid()), store).await
    }

    /// Makes the parts of a transaction that are about this target. The keys are held.
    pub async fn transact_alone(
        &self,
        handle: &Handle<E>,
        call: CallNumber,
        parts: &[TransactPart<'_>],
        responder: &Responder<E>,
    ) -> Result<(), Refusal> {
        let (here, vpool) = (self.siblings.ordinal(handle.pool), handle.container.pool());
        let own: Vec<TransactPart<'_>> = parts.iter().filter(|part| part.target == here).copied().collect();
        let stored = self.store_long(vpool, (handle.pool, handle.container_uuid()), &own).await?;
        let transact = || {
            // Time has passed since the client asked.
            check_awaited(&self.env, responder)?;
            check_permitted(handle, responder, Capabilities::WRITE)?;
            self.transact_here(handle, call, &own, &stored, true)
        };
        let sealed = self.retries.with_room(vpool, (handle.pool, handle.container_uuid()), transact).await?;
        Ok(vpool.persisted(sealed).await.map(drop)?)
    }

    /// Holds what a transaction is about here, and sees whether its conditions hold and its changes can be made. What conditions
    /// rest on is on media then, or comes there before the decision, if both are in the log of this target.
    pub async fn prepare(
        &self,
        own: &Transactions,
        (share, handle): (&TransactShare, Uuid),
        (role, if_held): (Role, IfHeld),
    ) -> Result<Prepared, Refusal> {
        let parts = parse_parts(&share.parts)?;
        // The coordinator has admitted the whole transaction to its own vpool.
        let taken = match role == Role::Follows && parts.iter().any(TransactPart::changes) {
            true => match self.admit_share(share, handle, &parts).await {
                Err(refusal) if refusal.status == Status::TRY_AGAIN => return Ok(Prepared::Busy),
                taken => Some(taken?),
            },
            false => None,
        };
        let keys: BTreeSet<HoldKey> =
            parts.iter().flat_map(|part| keys_held(share.container, part)).collect();
        if if_held == IfHeld::Yield && keys.iter().any(|key| own.holds.is_held(key)) {
            return Ok(Prepared::Busy);
        }
        own.holds.take_in_time(&self.env, share.transaction, keys).await?;
        // No refusal: another engine would repeat its order, and hold its own keys meanwhile.
        if self.check_gate((share.pool, share.container), handle, &parts).is_err() {
            return Ok(Prepared::Busy);
        }
        let since = self.shared.epoch_now()?;
        own.holds.begin(share.transaction, (share.container, since));
        self.pools.check_destruction(share).await?;
        let vpool = self.pools.vpool(share.pool)?;
        let container = vpool.paged(|| self.pools.open_or_make(&vpool, share)).await?;
        self.see_empty(&container, &parts).await?;
        self.see_ends(&container, &parts).await?;
        if role == Role::Alone {
            return Ok(Prepared::Since(since));
        }
        // Once it is decided it must not fail.
        if parts.iter().any(|part| log_bytes_max(part) > vpool.log_usage().bytes / 8) {
            return Err(Refusal::new(
                Status::TOO_LARGE,
                "a part of a transaction that is too large for the log",
            ));
        }
        let patience = Patience::of(share.container);
        let changes = parts.iter().any(TransactPart::changes);
        if let Some(error) = vpool.failure().filter(|_| changes && (!removes(&parts) || vpool.is_blocked())) {
            return Err(error.into());
        }
        while changes && vpool.usage()?.arena_bytes_free < ROOM_BYTES + 2 * share.parts.len() as u64 {
            if may_use_reserve(&vpool, &parts)? && fits_reserve(&vpool, share.parts.len())? {
                break;
            }
            if !self.aging.make_room(share.pool, &patience).await? {
                return Err(vpool
                    .name_full_space(Error::NoSpace("memory tier (names and small values)"))
                    .into());
            }
        }
        let rehearse = || {
            let (epoch, oldest) = (self.shared.epoch_now()?, container.oldest_readable()?);
            let rehearsed: Result<((), Sealed), Rehearsed> = container.reserved_transaction(|tx| {
                self.check_conditions(((share.pool, share.container), handle), tx, &parts, true)?;
                make(tx, (epoch, oldest), &parts, &[], self.shared.use_module.put_note)?;
                Err(Rehearsed::Well)
            });
            match rehearsed {
                Err(Rehearsed::Badly(failed)) => Err(failed),
                _ => Ok(()),
            }
        };
        self.retries.with_room(&vpool, (share.pool, share.container), rehearse).await?;
        let for_notes = self.uses.reserve((share.pool, share.container), &parts)?;
        own.holds.reserve(share.transaction, Some(Box::new((for_notes, taken))));
        let rests =
            |part: &TransactPart<'_>| part.request.records().any(|record| record.kind.is_about_data());
        if role == Role::Follows && parts.iter().any(rests) {
            let _ = vpool.flush().await?;
        }
        Ok(Prepared::Since(since))
    }

    /// Finds room beside the margin, or in the credit of `handle`, for the parts of another vpool's transaction and for their promise.
    async fn admit_share(
        &self,
        share: &TransactShare,
        handle: Uuid,
        parts: &[TransactPart<'_>],
    ) -> Result<(Taken, Option<Ticket>), Refusal> {
        let pool = share.pool;
        let (margin, vpool, change) =
            (self.pools.margin(pool)?, self.pools.vpool(pool)?, Change::Transaction(parts));
        let bytes = 2 * change.room();
        match margin.take(&self.shared, (pool, &vpool), bytes).await {
            Err(refusal) if change.is_gathered() => {
                let ticket = self.tickets.take(share.transaction, handle, self.env.rng().next_u64());
                let call = Some(((self.siblings.ordinal(pool), ticket.number, 0), 0));
                let taken = margin.draw(&self.shared, (pool, handle), Draw { bytes, call }, refusal).await?;
                Ok((taken, Some(ticket)))
            }
            taken => Ok((taken?, None)),
        }
    }

    /// Writes long extents to the block tier, by part: a file that grows by appends must not fill the memory tier.
    pub async fn store_long(
        &self,
        vpool: &Pool<E>,
        (pool, container): (Uuid, Uuid),
        parts: &[TransactPart<'_>],
    ) -> Result<Vec<Pulled>, Refusal> {
        if !parts.iter().any(|part| is_long(vpool, part)) {
            return Ok(Vec::new());
        }
        let patience = Patience::of(container);
        let room = async || self.aging.make_room(pool, &patience).await;
        let mut stored = Vec::with_capacity(parts.len());
        for part in parts {
            stored.push(match is_long(vpool, part) {
                true => {
                    let data = IoBuffer::copy_of(part.request.data());
                    update::store_large(vpool, &part.request, data, &room).await?
                }
                false => Pulled::default(),
            });
        }
        Ok(stored)
    }

    /// Sees that documents are empty that have to be. They are held, so they stay so.
    async fn see_empty(&self, container: &Container<E>, parts: &[TransactPart<'_>]) -> Result<(), Refusal> {
        let is_wanted =
            |part: &&TransactPart<'_>| part.request.records().any(|record| record.kind == RecordKind::Empty);
        for part in parts.iter().filter(is_wanted) {
            let (object, but) = (part.request.object(), part.request.dkey());
            let (mut anchor, mut found) = (Anchor::default(), false);
            while !anchor.at_end() {
                let list = || {
                    let mut next = anchor.clone();
                    container
                        .enumerate_keys(object, Epoch::MAX, &mut next, 2, |key| found |= key != but)
                        .map(|()| next)
                };
                anchor = container.pool().paged(list).await?;
                if found {
                    // What was found may not be on media yet, and a crash could take it back.
                    let _ = container.pool().flush().await?;
                    return Err(update::not_empty());
                }
                if self.env.scheduler().should_yield() {
                    self.env.scheduler().yield_now().await;
                }
            }
        }
        Ok(())
    }

    /// Sees that arrays end where they have to. They are held, so they stay so.
    async fn see_ends(&self, container: &Container<E>, parts: &[TransactPart<'_>]) -> Result<(), Refusal> {
        let arrays = parts
            .iter()
            .map(|part| part.request)
            .filter(|request| request.object().object_type() == ObjectType::Array);
        for request in arrays {
            let ends = request.records().filter(|record| record.kind == RecordKind::AtMost);
            let Some(end_max) = ends.map(|record| record.offset).min() else { continue };
            let mut search = EndSearch::default();
            let end = loop {
                let slice = || {
                    let mut next = search;
                    container.array_end(request.object(), None, Epoch::MAX, &mut next).map(|end| (end, next))
                };
                match container.pool().paged(slice).await? {
                    (Some(end), _) => break end,
                    (None, next) => search = next,
                }
                self.env.scheduler().yield_now().await;
            };
            update::check_end(end, end_max)?;
        }
        Ok(())
    }

    /// Makes this target's part of a decided transaction. Returns when it is on media.
    pub async fn carry(&self, share: &TransactShare, epoch: Epoch) -> Result<(), Refusal> {
        let carried = async {
            let sealed = match self.make_part(share, epoch).await {
                // Nobody has rehearsed the removal of a note. Until it ends, all snapshots of the pool wait.
                Err(refusal)
                    if share.transaction.is_nil()
                        && is_hopeless(refusal.status)
                        && !self.env.has_defect(STUBBORN_REMOVAL) =>
                {
                    tracing::debug!(container = %share.container, error = refusal.message, "a note asks for an impossible removal");
                    return Ok(());
                }
                made => made?,
            };
            Ok(self.pools.vpool(share.pool)?.persisted(sealed).await.map(drop)?)
        };
        self.pools.unless_destroyed(share, carried.await)
    }

    /// The same without the wait for media.
    pub async fn make_part(&self, share: &TransactShare, epoch: Epoch) -> Result<Sealed, Refusal> {
        self.tickets.spend(share.transaction);
        let parts = parse_parts(&share.parts)?;
        let vpool = self.pools.vpool(share.pool)?;
        let container = vpool.paged(|| self.pools.open_or_make(&vpool, share)).await?;
        let stored = match self.store_long(&vpool, (share.pool, share.container), &parts).await {
            // It was rehearsed without the block tier.
            Err(refusal) if matches!(refusal.status, Status::NO_SPACE | Status::TRY_AGAIN) => Vec::new(),
            stored => stored?,
        };
        let make = || {
            let mut at = (epoch, container.oldest_readable()?);
            // What a note wants removed holds no keys, and has yet to pass the gate. It comes after what the gate has waited for.
            if share.transaction.is_nil() {
                self.check_gate((share.pool, share.container), Uuid::nil(), &parts)?;
                at.0 = epoch.max(self.shared.epoch_of_change()?);
            }
            match container
                .reserved_transaction(|tx| make(tx, at, &parts, &stored, self.shared.use_module.put_note))
            {
                // It is decided, and nobody sees the keys: one part may come after the other.
                Err(Error::TooLarge) => {
                    let mut done = ((), Sealed::START);
                    for (index, part) in parts.iter().enumerate() {
                        let (part, stored) = (std::slice::from_ref(part), stored.get(index..=index));
                        let stored = stored.unwrap_or_default();
                        done = container.reserved_transaction(|tx| {
                            make(tx, at, part, stored, self.shared.use_module.put_note)
                        })?;
                    }
                    Ok(done)
                }
                made => Ok(made?),
            }
        };
        let ((), sealed) = self.retries.with_room(&vpool, (share.pool, share.container), make).await?;
        if let Some(pool) = self.pools.open.borrow().get(&share.pool) {
            settle((&pool.settling, &pool.transactions), share.container, &parts, sealed, self.env.clock());
        }
        self.uses.made((share.pool, share.container), &parts);
        Ok(sealed)
    }

    /// Holds again what a share is about, after a restart. Nobody else holds anything yet.
    pub async fn hold_again(&self, own: &Transactions, share: &TransactShare) -> Result<(), Refusal> {
        let parts = parse_parts(&share.parts)?;
        let keys = parts.iter().flat_map(|part| keys_held(share.container, part)).collect();
        own.holds.take(share.transaction, keys).await;
        own.holds.begin(share.transaction, (share.container, Epoch(1)));
        Ok(())
    }
}
