//! The secondaries of vpools on one xstream.
//!
//! # Invariants
//!
//! * A replica has one session at most, and never returns to an earlier one.
//! * No earlier session is left when a replica becomes the primary, or when its pool is closed.

use std::{cell::RefCell, collections::BTreeMap, ops::RangeInclusive, rc::Rc};

use daos_dsm::rpc::{control, hosting::VpoolName, transit};
use daos_dsm_target::{Host, read_mark};
use daos_xstream::{
    BLOCK_BYTES, Bug, Class, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, RemoteBuffer, Spawn,
    rpc::{Endpoint, Request, Responder, Service, Status, module},
    sync::Semaphore,
};
use uuid::Uuid;
use zerocopy::FromBytes;

use super::{
    held::{Session, WRITE_BYTES_MAX},
    older_state,
    undo::{self, Undo},
};
use crate::{
    records::{absences::List, sealed, stamp::Stamp},
    resync::{
        budget::{self, Booking},
        progress,
    },
    vpools::drives,
    wire::{Asked, FLAG_REMOTE, Step, Told, greeting::Greeting, procedure},
};

type Refused = (Status, String);

/// Keeps copies at one xstream. A cheap handle.
pub struct Holder<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for Holder<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct Inner<E: Env> {
    env: E,
    sessions: RefCell<BTreeMap<VpoolName, Rc<Session<E>>>>,
    /// Earlier terms and sessions of these vpools have ended, and of all vpools of these pools.
    terms: RefCell<BTreeMap<VpoolName, u64>>,
    closed: RefCell<BTreeMap<Uuid, u64>>,
    answer_bytes_max: usize,
    /// The undo logs that were loaded only to be read, until the next session.
    peeked: RefCell<BTreeMap<VpoolName, Rc<Undo<E>>>>,
    /// Held while a replica is reverted.
    reverting: Rc<Semaphore>,
}

/// What a session begins for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Resync,
    /// See [`procedure::RESUME`].
    Resume(Uuid),
    Removal,
    Revert,
}

fn is_inside(vpool: VpoolName, path: &str) -> bool {
    path.starts_with(&format!("{}/", vpool.folder())) && !path.split('/').any(|part| part == "..")
}

fn failed(error: MediaError) -> Refused {
    (Status::MEDIA_FAILED, error.to_string())
}

impl<E: Env> Holder<E> {
    /// Has an xstream keep whatever primaries bring.
    pub fn start(endpoint: &Endpoint<E>) -> Self {
        let env = endpoint.env().clone();
        let (sessions, terms, closed) = Default::default();
        let inner = Inner {
            env,
            sessions,
            terms,
            closed,
            answer_bytes_max: endpoint.body_bytes_max(),
            peeked: RefCell::default(),
            reverting: Semaphore::new(1),
        };
        let holder = Self(Rc::new(inner));
        endpoint.register(Rc::new(holder.clone()));
        holder
    }

    /// Takes nothing more of a vpool from sessions before `term`, and returns when its files are closed. False: it has seen a later number.
    pub async fn end(&self, vpool: VpoolName, term: u64) -> bool {
        if term < self.0.turn(vpool)
            || self.0.sessions.borrow().get(&vpool).is_some_and(|known| known.number > term)
        {
            return false;
        }
        self.0.terms.borrow_mut().insert(vpool, term);
        self.0.end_sessions(vpool..=vpool, term, true).await;
        assert!(!self.0.has_session_before(vpool..=vpool, term), "a session of {vpool} outlasts its term");
        true
    }

    /// Takes no further change of a vpool from sessions before `number`.
    pub(crate) fn fence(&self, vpool: VpoolName, number: u64) {
        let turn = self.0.turn(vpool).max(number);
        self.0.terms.borrow_mut().insert(vpool, turn);
    }

    /// Removes the replica of a vpool, unless it has seen a term or session after `number`.
    pub(crate) async fn remove(&self, vpool: VpoolName, number: u64) -> Result<(), Refused> {
        let media = self.0.env.media();
        // Each attempt is a session of its own: one that has failed must not speak for the next.
        let repeated = self.0.sessions.borrow().get(&vpool).filter(|known| known.number == number).cloned();
        if let Some(earlier) = repeated {
            earlier.end().await;
            self.0.forget(&earlier);
        }
        match self.0.begin(vpool, number, Purpose::Removal).await {
            Err((Status::STALE_HANDLE, _)) => return Ok(()),
            begun => begun?,
        };
        let Ok(nothing) = self.0.session(vpool, number) else { return Ok(()) };
        let removed =
            nothing.once.carry_out(1, 0, async || media.remove(&vpool.folder()).await.map(|()| false));
        removed.await.map(drop).map_err(failed)
    }

    /// Brings a replica back to its last whole state, unless it has seen a term or session after `number`. False: it has none.
    pub(crate) async fn revert(&self, vpool: VpoolName, number: u64) -> Result<bool, Refused> {
        let _alone = self.0.reverting.acquire().await;
        self.0.end_sessions(vpool..=vpool, number + 1, false).await;
        // As a session, so that a later one waits for it.
        self.0.begin(vpool, number, Purpose::Revert).await?;
        Ok(Stamp::of(self.0.env.media(), vpool).await.is_some())
    }

    /// Takes nothing more for the vpools of a pool from sessions before `number`. Returns when their files are closed.
    pub(crate) async fn close_pool(&self, pool: Uuid, number: u64) {
        let vpool = |ordinal| VpoolName { pool, ordinal };
        let all = vpool(0)..=vpool(u32::MAX);
        let newest = self.0.sessions.borrow().range(all.clone()).map(|(_, session)| session.number).max();
        let number = number.max(newest.map_or(0, |newest| newest + 1)).max(self.0.turn(vpool(0)));
        self.0.closed.borrow_mut().insert(pool, number);
        self.0.peeked.borrow_mut().retain(|vpool, _| vpool.pool != pool);
        self.0.terms.borrow_mut().retain(|vpool, term| vpool.pool != pool || *term > number);
        self.0.end_sessions(all.clone(), number, false).await;
        assert!(!self.0.has_session_before(all, number), "a session outlasts the close of pool {pool}");
    }
}

impl<E: Env> Inner<E> {
    /// Sessions before this one have ended.
    fn turn(&self, vpool: VpoolName) -> u64 {
        self.terms
            .borrow()
            .get(&vpool)
            .copied()
            .max(self.closed.borrow().get(&vpool.pool).copied())
            .unwrap_or_default()
    }

    /// Returns when the sessions of these vpools before `turn` have closed their files.
    async fn end_sessions(&self, vpools: RangeInclusive<VpoolName>, turn: u64, is_stamped: bool) {
        let all: Vec<_> = self.sessions.borrow().range(vpools).map(|(_, session)| session.clone()).collect();
        for session in all.into_iter().filter(|session| session.number < turn) {
            session.end().await;
            let stamp = session.stamp(&session.doubts.borrow());
            if let Some(stamp) = stamp.filter(|_| is_stamped)
                && let Err(error) = stamp.write(self.env.media(), session.vpool).await
            {
                tracing::warn!(%error, "it is forgotten where a copy may differ");
            }
            self.forget(&session);
        }
    }

    fn has_session_before(&self, vpools: RangeInclusive<VpoolName>, number: u64) -> bool {
        self.sessions.borrow().range(vpools).any(|(_, session)| session.number < number)
    }

    fn forget(&self, session: &Rc<Session<E>>) {
        let mut sessions = self.sessions.borrow_mut();
        if sessions.get(&session.vpool).is_some_and(|known| Rc::ptr_eq(known, session)) {
            sessions.remove(&session.vpool);
        }
    }

    /// Answers a call that begins or resumes a session.
    async fn greet(&self, vpool: VpoolName, procedure: u8, body: &[u8]) -> Result<Vec<u8>, Refused> {
        let malformed = || (Status::INVALID, "this begins no session".to_owned());
        let (number, life, purpose): (u64, Uuid, _) = match procedure {
            procedure::BEGIN => control::decode(body).map(|(number, life)| (number, life, Purpose::Resync)),
            _ => {
                control::decode(body).map(|(number, life, resumer)| (number, life, Purpose::Resume(resumer)))
            }
        }
        .map_err(|_| malformed())?;
        if let Some(host) = self.env.locals().get::<Host<E>>() {
            if host.life() != life {
                return Err((Status::STALE_HANDLE, "the engine has started again since".to_owned()));
            }
            host.vacate(vpool, number).await.map_err(|refusal| (refusal.status, refusal.message))?;
        }
        self.begin(vpool, number, purpose).await.map(|greeting| greeting.encode(self.answer_bytes_max))
    }

    /// Takes changes from this session on. Returns when nothing of an earlier one is written any more, and what the copy was until then.
    async fn begin(&self, vpool: VpoolName, number: u64, purpose: Purpose) -> Result<Greeting, Refused> {
        let known = self.sessions.borrow().get(&vpool).map_or(0, |known| known.number);
        let turn = self.turn(vpool);
        if number > known && number >= turn {
            let mut sessions = self.sessions.borrow_mut();
            let earlier = sessions.remove(&vpool);
            let session = Session::new(&self.env, vpool, number, earlier);
            sessions.insert(vpool, Rc::new(session));
        }
        // The request may come again, or late.
        let session = self.session(vpool, number)?;
        if session.once.has_begun() {
            // It is another one's: this one's changes would be taken for those.
            return Err((Status::STALE_HANDLE, "this session has begun before".to_owned()));
        }
        let begun = session.once.carry_out(0, 0, async || {
            let (earlier, media) = (session.earlier.take(), self.env.media());
            let (mut stamp, mut undo, mut unfinished) = (None, None, None);
            self.peeked.borrow_mut().remove(&vpool);
            if let Some(earlier) = earlier {
                earlier.end().await;
                undo = earlier.older.undo();
                unfinished = earlier.found.borrow().unfinished.clone().filter(|_| !earlier.once.has_begun());
                // It has not forgotten where the copy may differ.
                stamp = Some(earlier.stamp(&earlier.doubts.borrow()).filter(|_| !earlier.has_failed.get()));
            }
            let stored = Stamp::of(media, vpool).await;
            let is_lost = drives::check(&self.env, vpool).await.is_err();
            let stamp = stamp.unwrap_or_else(|| stored.clone()).filter(|_| !is_lost);
            let mut greeting = Greeting::new(stamp.as_ref());
            match (&stamp, &stored) {
                _ if purpose != Purpose::Resync || is_lost => {}
                (Some(stamp), _) => greeting.in_sync = List::of(media, vpool, stamp).await.in_sync,
                (None, None) => {
                    greeting.unfinished =
                        sealed::read(media, &progress::path(vpool)).await.ok().flatten().or(unfinished)
                }
                (None, Some(_)) => {}
            }
            session.found.replace(greeting);
            // It says nothing of the changes of this session.
            sealed::remove(media, &progress::path(vpool)).await?;
            match purpose {
                Purpose::Resume(life) => {
                    session.whole.set(Some(life));
                    return Ok(false);
                }
                Purpose::Revert => return Box::pin(older_state::revert(&self.env, vpool)).await,
                Purpose::Resync if !is_lost => Box::pin(session.older.begin(stored.as_ref(), undo)).await?,
                // A crash must not leave it beside some of the files.
                Purpose::Resync | Purpose::Removal => undo::remove(media, vpool).await?,
            }
            Stamp::remove(media, session.vpool).await?;
            // Only now that another replica serves: a missing drive may come back with the last sound one.
            if is_lost {
                media.remove(&vpool.folder()).await?;
            }
            Ok(false)
        });
        begun.await.map_err(failed)?;
        Ok(session.found.borrow().clone())
    }

    async fn read(&self, vpool: VpoolName, procedure: u8, body: &[u8]) -> Result<Vec<u8>, Refused> {
        let asked: Asked = control::decode(body).map_err(|error| (Status::INVALID, error.to_string()))?;
        let Asked { session, path, offset, length } = asked;
        if !is_inside(vpool, &path)
            || length > WRITE_BYTES_MAX
            || offset > u64::MAX - length
            || !(offset | length).is_multiple_of(BLOCK_BYTES as u64)
        {
            return Err((Status::INVALID, "this is no part of a copy".to_owned()));
        }
        if procedure == procedure::PEEK_UNDO {
            let known = self.sessions.borrow().get(&vpool).and_then(|session| session.older.undo());
            let known = known.or_else(|| self.peeked.borrow().get(&vpool).cloned());
            let keep = |undo: &Rc<Undo<E>>| drop(self.peeked.borrow_mut().insert(vpool, undo.clone()));
            let undo = match known {
                None => {
                    Box::pin(Undo::load(&self.env, vpool)).await.map_err(failed)?.map(Rc::new).inspect(keep)
                }
                known => known,
            };
            let undo = undo.ok_or_else(|| (Status::NOT_FOUND, "this replica has no undo log".to_owned()))?;
            return Ok(Box::pin(undo.read(&path, offset..offset + length))
                .await
                .map_err(failed)?
                .as_slice()
                .to_vec());
        }
        let buffer = IoBuffer::for_overwrite(length as usize);
        let (buffer, read) = if procedure == procedure::PEEK {
            let file = self.env.media().open(&path, OpenOptions::default()).await.map_err(failed)?;
            file.read(offset, buffer).await
        } else {
            self.session(vpool, session)?.file(&path).await.map_err(failed)?.read(offset, buffer).await
        };
        read.map(|()| buffer.as_slice().to_vec()).map_err(failed)
    }

    async fn book(&self, vpool: VpoolName, body: &[u8]) -> Result<Vec<u8>, Refused> {
        let booking = control::decode(body).ok().filter(|booking: &Booking| is_inside(vpool, &booking.path));
        let Booking { session, path, offset, time } =
            booking.ok_or_else(|| (Status::INVALID, "this is no booking".to_owned()))?;
        let drive = self.session(vpool, session)?.file(&path).await.map_err(failed)?.drive_at(offset);
        Ok(control::encode(&budget::book(&self.env, drive, time).await))
    }

    fn session(&self, vpool: VpoolName, session: u64) -> Result<Rc<Session<E>>, Refused> {
        let turn = self.turn(vpool);
        let is_it = |known: &&Rc<Session<E>>| known.number == session && session >= turn;
        let known = self.sessions.borrow().get(&vpool).filter(is_it).cloned();
        known.ok_or_else(|| (Status::STALE_HANDLE, "this copy is not up to date any more".to_owned()))
    }

    async fn change(
        &self,
        vpool: VpoolName,
        flags: u16,
        body: &[u8],
        responder: &Responder<E>,
    ) -> Result<bool, Refused> {
        let malformed = || (Status::INVALID, "this is no change of a copy".to_owned());
        let (length, rest) = body.split_first_chunk().ok_or_else(malformed)?;
        let told = rest.split_at_checked(usize::from(u16::from_le_bytes(*length))).ok_or_else(malformed)?;
        let (told, bytes): (Told, _) = (control::decode(told.0).map_err(|_| malformed())?, told.1);
        if told.path.split('/').any(|part| part == "..") {
            return Err(malformed());
        }
        let session = self.session(vpool, told.session)?;
        let bytes = match (&told.step.sent_bytes().ok_or_else(malformed)?, flags & FLAG_REMOTE != 0) {
            (length, true) => {
                let (remote, checksum) = RemoteBuffer::read_from_prefix(bytes).map_err(|_| malformed())?;
                let checksum = checksum.try_into().map_err(|_| malformed())?;
                if *length != remote.length || *length > WRITE_BYTES_MAX {
                    return Err(malformed());
                }
                let _room = match self.env.planted(Bug::ForgottenRoom) {
                    false => responder.bulk_room_for_copy(*length).await,
                    true => responder.bulk_room(*length).await,
                };
                let (bytes, read) =
                    responder.pull(remote, 0, IoBuffer::for_overwrite(*length as usize)).await;
                read.map_err(|error| (Status::BULK_FAILED, error.to_string()))?;
                if !transit::is_intact(&self.env, bytes.as_slice(), checksum) {
                    return Err((Status::BAD_CHECKSUM, transit::DAMAGED_TEXT.to_owned()));
                }
                bytes
            }
            (length, false) if *length != bytes.len() as u64 => return Err(malformed()),
            _ => IoBuffer::copy_of(bytes),
        };
        // A new session may have begun while the bytes came.
        let _ = self.session(vpool, told.session)?;
        let Told { number, oldest, path, step, .. } = told;
        let outcome = session.once.carry_out(number, oldest, async || {
            for touched in step.announces(&path) {
                session.doubts.borrow_mut().touch(&touched, number);
                session.keep(&touched).await?;
            }
            let may_be_gone = matches!(
                step,
                Step::Compare { may_be_gone: true, .. } | Step::Write { is_change: false, .. } | Step::Flush
            );
            let applied = match session.older.undo() {
                Some(_) => Box::pin(session.apply_with_undo(&path, step, bytes)).await,
                None => session.apply(&path, step, bytes).await,
            };
            match applied {
                Err(MediaError::NotFound(_)) if may_be_gone => Ok(true),
                outcome => outcome,
            }
        });
        outcome.await.inspect_err(|_| session.has_failed.set(true)).map_err(failed)
    }
}

impl<E: Env> Service<E> for Holder<E> {
    fn module(&self) -> u8 {
        module::COPY
    }

    fn name(&self) -> &'static str {
        "copy"
    }

    fn procedures(&self) -> &'static [(u8, &'static str)] {
        &[(procedure::CHANGE, "change")]
    }

    fn call(&self, request: Request<'_>, responder: Responder<E>) {
        if !responder.credentials().is_some_and(|who| who.is_engine) {
            return responder.fail(Status::ACCESS_DENIED, "only engines of this system may ask this");
        }
        let (holder, body) = (self.0.clone(), request.body.to_vec());
        let (procedure, flags) = (request.procedure(), request.flags());
        let vpool = VpoolName { pool: request.handle(), ordinal: request.target() };
        self.0.env.scheduler().spawn(Class::Foreground, "copy", async move {
            let done = match procedure {
                procedure::BEGIN | procedure::RESUME => Box::pin(holder.greet(vpool, procedure, &body)).await,
                procedure::CHANGE => {
                    holder.change(vpool, flags, &body, &responder).await.map(|said| vec![said.into()])
                }
                procedure::READ | procedure::PEEK | procedure::PEEK_UNDO => {
                    Box::pin(holder.read(vpool, procedure, &body)).await
                }
                procedure::BOOK => Box::pin(holder.book(vpool, &body)).await,
                procedure::MARK => match Box::pin(read_mark(&holder.env, &vpool.folder())).await {
                    Ok(mark) => Ok(control::encode(&mark)),
                    Err(refusal) => Err((refusal.status, refusal.message)),
                },
                _ => Err((Status::NO_SUCH_PROCEDURE, String::new())),
            };
            if matches!(done, Err((Status::MEDIA_FAILED, _))) {
                daos_vos::DiskAlarm::of(&holder.env).raise();
            }
            match done {
                Ok(answer) => responder.reply(&[&answer]),
                Err((status, text)) => responder.fail(status, &text),
            }
        });
    }
}
