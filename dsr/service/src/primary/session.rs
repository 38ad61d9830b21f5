//! One session with a secondary: its calls, their repetition, and when it gives up.
//!
//! # Invariants
//!
//! * A change is repeated until the secondary has answered, the session has given up, or it has ended.
//! * After the fence a change fails, unless the secondary has it.
//! * `Dropped` and `Fenced` are final.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeSet,
    ops::Range,
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::{control, hosting::VpoolName, marks::Mark};
use daos_xstream::{
    Access, Address, BLOCK_BYTES, Clock, Either, Env, IoBuffer, MediaError, Payload, PeerId, race,
    rpc::{Call, Endpoint, Opcode, Reply, RpcError, Status, module},
    sync::{Notify, Semaphore},
};
use uuid::Uuid;
use zerocopy::IntoBytes;

use super::fenced;
use crate::{
    records::{
        doubts::{Doubts, RUNS_MAX},
        part::Part,
    },
    resync::budget::Booking,
    wire::{
        Asked, FLAG_REMOTE, Step, Told,
        greeting::{FLAG_GREETING, Greeting},
        procedure,
    },
};

/// How long one attempt waits for an answer.
const ATTEMPT: Duration = Duration::from_secs(5);
/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(20);
/// A connection may break just then.
const RESUME_ATTEMPTS: u32 = 3;
/// A change that arrives damaged so often ends the session: clients wait for it.
const DAMAGED_MAX: u32 = 8;

/// The xstream that holds a copy.
#[derive(Clone, Debug)]
pub struct Destination {
    /// Its addresses.
    pub addresses: Vec<Address>,
    /// The incarnation of its engine for which the session is meant.
    pub life: Uuid,
}

/// What is brought to one holder, since it has begun.
pub struct Session<E: Env> {
    endpoint: Endpoint<E>,
    holder: Destination,
    vpool: VpoolName,
    pub number: u64,
    last: Cell<u64>,
    /// Changes whose answer has not come yet.
    under_way: RefCell<BTreeSet<u64>>,
    state: Cell<SessionState>,
    changed: Notify,
    listener: OnceCell<Box<dyn Fn()>>,
    /// What the holder has noted as in doubt, by changes that are not before `since`.
    noted: RefCell<Doubts>,
    since: Cell<u64>,
    /// The version of the list of absences that the holder has.
    pub absences: Cell<u64>,
    pub telling: Rc<Semaphore>,
}

/// What the changes that wait for a session go by. They may outlast the link's interest in it, so it has a state of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionState {
    /// The secondary takes changes.
    Active,
    /// The session has given up. Changes wait until it ends.
    Lost,
    /// It has ended, and changes go on without the secondary.
    Dropped,
    /// It has ended with the term. Changes that have not reached the secondary fail.
    Fenced,
}

impl SessionState {
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Dropped | Self::Fenced)
    }
}

/// Whether another attempt cannot help.
fn is_final(error: &RpcError) -> bool {
    match error {
        RpcError::Refused { status, .. } => !status.retry_helps(),
        error => matches!(error, RpcError::TimedOut),
    }
}

/// A change is under way until this is dropped. The holder remembers all later ones meanwhile, so a caller that gives up must end it too.
struct UnderWay<'a>(&'a RefCell<BTreeSet<u64>>, u64);

impl<'a> UnderWay<'a> {
    fn begin(all: &'a RefCell<BTreeSet<u64>>, number: u64) -> Self {
        all.borrow_mut().insert(number);
        Self(all, number)
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.borrow_mut().remove(&self.1);
    }
}

impl<E: Env> Session<E> {
    /// A session that has not begun yet.
    pub fn new(endpoint: &Endpoint<E>, vpool: VpoolName, holder: Destination, number: u64) -> Self {
        Self {
            endpoint: endpoint.clone(),
            holder,
            vpool,
            number,
            last: Cell::new(0),
            under_way: RefCell::default(),
            state: Cell::new(SessionState::Active),
            listener: OnceCell::new(),
            changed: Notify::new(),
            noted: RefCell::default(),
            since: Cell::new(0),
            absences: Cell::new(0),
            telling: Semaphore::new(1),
        }
    }

    /// Begins. Returns what the holder has of this storage already.
    pub async fn begin(&self) -> Result<Greeting, RpcError> {
        let body = control::encode(&(self.number, self.holder.life));
        let answer = self.call(self.connect().await?, procedure::BEGIN, FLAG_GREETING, &[&body]).await?;
        Ok(Greeting::decode(answer.body()))
    }

    /// The same without touching the copy. If it has all that was acknowledged, changes of this life of the engine may follow.
    pub async fn resume(&self, life: Uuid) -> Result<Greeting, RpcError> {
        let body = control::encode(&(self.number, self.holder.life, life));
        Ok(Greeting::decode(self.insist(procedure::RESUME, FLAG_GREETING, &body).await?.body()))
    }

    /// How far the copy has come. An answer that cannot be read says that it has nothing.
    pub async fn mark(&self) -> Result<Mark, RpcError> {
        Ok(control::decode(self.insist(procedure::MARK, 0, &[]).await?.body()).unwrap_or_default())
    }

    /// Books time on the holder's drive, and returns how long it is until then. An error shows again in the step that follows.
    pub async fn book(&self, path: &str, offset: u64, time: Duration) -> Duration {
        let booking = control::encode(&Booking { session: self.number, path: path.to_owned(), offset, time });
        let answer = self.insist(procedure::BOOK, 0, &booking).await;
        answer.ok().and_then(|answer| control::decode(answer.body()).ok()).unwrap_or_default()
    }

    /// A call for which there is no later chance.
    async fn insist(&self, procedure: u8, flags: u16, body: &[u8]) -> Result<Reply, RpcError> {
        let clock = self.endpoint.env().clock();
        let attempt = async || self.call(self.connect().await?, procedure, flags, &[body]).await;
        for _ in 1..RESUME_ATTEMPTS {
            match attempt().await {
                Err(error) if !is_final(&error) => clock.sleep_until(clock.now() + PAUSE).await,
                answered => return answered,
            }
        }
        attempt().await
    }

    /// Where the copy is.
    pub fn place(&self) -> Option<&Address> {
        self.holder.addresses.first()
    }

    pub fn state(&self) -> SessionState {
        self.state.get()
    }

    pub fn is_active(&self) -> bool {
        self.state() == SessionState::Active
    }

    /// Whether the holder has noted that the storages may differ there.
    pub fn has_noted(&self, part: &Part) -> bool {
        self.noted.borrow().names(part)
    }

    /// The holder has answered to this change.
    pub fn note(&self, part: &Part, change: u64) {
        // With more runs they would get coarser, and name what the holder has not noted.
        if change >= self.since.get() && self.noted.borrow().run_count() < RUNS_MAX / 2 {
            self.noted.borrow_mut().touch(part, 0);
        }
    }

    /// The holder is about to forget what it has noted of changes before this one. Returns their number in this session.
    pub fn forget(&self, change: u64) -> u64 {
        self.since.set(change);
        self.noted.take();
        self.last.get() + 1
    }

    /// What the copy has of a part of a file. An error means that it has nothing, or that the session is over: whoever goes on covers those bytes.
    pub async fn read(&self, procedure: u8, path: &str, bytes: Range<u64>) -> Result<IoBuffer, RpcError> {
        let (clock, mut attempts) = (self.endpoint.env().clock(), 0);
        let begun = clock.now();
        while self.is_active() {
            match race(self.until_inactive(), self.try_read(procedure, path, bytes.clone())).await {
                Either::First(()) => {}
                Either::Second(Err(RpcError::TimedOut)) => self.give_up(),
                Either::Second(Err(error)) if !is_final(&error) && clock.now().since(begun) > ATTEMPT => {
                    self.give_up()
                }
                // Nobody ends the session of a replica that is only consulted.
                Either::Second(Err(error))
                    if !is_final(&error) && (self.number > 0 || attempts < RESUME_ATTEMPTS) =>
                {
                    attempts += 1;
                    clock.sleep_until(clock.now() + PAUSE).await
                }
                Either::Second(answered) => return answered,
            }
        }
        Err(RpcError::TimedOut)
    }

    async fn try_read(&self, procedure: u8, path: &str, bytes: Range<u64>) -> Result<IoBuffer, RpcError> {
        let mut copy = IoBuffer::for_overwrite((bytes.end - bytes.start) as usize);
        let peer = self.connect().await?;
        let step = self.endpoint.body_bytes_max() / BLOCK_BYTES * BLOCK_BYTES;
        for (piece, offset) in copy.as_mut_slice().chunks_mut(step).zip((bytes.start..).step_by(step)) {
            let asked =
                Asked { session: self.number, path: path.to_owned(), offset, length: piece.len() as u64 };
            let answer = self.call(peer, procedure, 0, &[&control::encode(&asked)]).await?;
            match answer.body() {
                found if found.len() == piece.len() => piece.copy_from_slice(found),
                _ => return Err(RpcError::TimedOut),
            }
        }
        Ok(copy)
    }

    /// Has `listener` called in the step in which the session gives up.
    pub fn on_give_up(&self, listener: impl Fn() + 'static) {
        self.listener.get_or_init(|| Box::new(listener));
    }

    /// The secondary is lost. A session that has given up or ended stays as it is.
    pub fn give_up(&self) {
        if self.is_active() {
            self.state.set(SessionState::Lost);
            self.changed.notify_all();
            self.listener.get().inspect(|listener| listener());
        }
    }

    /// Ends it as `Dropped` or `Fenced`.
    pub fn end(&self, end: SessionState) {
        let before = self.state.replace(end);
        assert!(end.has_ended() && !before.has_ended(), "a session that was {before:?} ends as {end:?}");
        self.changed.notify_all();
    }

    /// Returns when it has given up or ended.
    pub async fn until_inactive(&self) {
        while self.is_active() {
            self.changed.notified().await;
        }
    }

    /// Returns when it has ended.
    pub async fn until_ended(&self) {
        while !self.state().has_ended() {
            self.changed.notified().await;
        }
    }

    /// Has the holder make a change. Returns when it has, or when that does not matter any more, and what the change says.
    pub async fn copy(&self, path: String, step: Step, bytes: Option<IoBuffer>) -> Result<bool, MediaError> {
        self.send(path, step, bytes.map(Payload::new)).await
    }

    /// The same with bytes that other sessions may send, too.
    pub async fn send(
        &self,
        path: String,
        step: Step,
        bytes: Option<Rc<Payload>>,
    ) -> Result<bool, MediaError> {
        let number = self.last.get() + 1;
        self.last.set(number);
        let under_way = UnderWay::begin(&self.under_way, number);
        let brought = race(self.bring(number, path, step, bytes), self.until_ended()).await;
        drop(under_way);
        match brought {
            Either::First(said) => Ok(said),
            Either::Second(()) if self.state() == SessionState::Fenced => Err(fenced()),
            Either::Second(()) => Ok(false),
        }
    }

    async fn bring(&self, number: u64, path: String, step: Step, bytes: Option<Rc<Payload>>) -> bool {
        let oldest = self.under_way.borrow().first().copied().unwrap_or(number);
        let told = control::encode(&Told { session: self.number, number, oldest, path, step });
        let length = u16::try_from(told.len()).expect("paths are short").to_le_bytes();
        let clock = self.endpoint.env().clock();
        let (mut damaged, begun) = (0, clock.now());
        loop {
            let error = match self.attempt(&[&length, &told], bytes.as_deref()).await {
                Ok(said) => return said,
                Err(error) => error,
            };
            let gives_up = match error {
                RpcError::Refused { status: Status::BAD_CHECKSUM, .. } => {
                    damaged += 1;
                    damaged >= DAMAGED_MAX
                }
                // The leader may reach an engine that this one does not.
                _ => is_final(&error) || clock.now().since(begun) > ATTEMPT,
            };
            if gives_up {
                tracing::warn!(%error, "the copy of this storage is not whole any more");
                self.give_up();
                return std::future::pending().await;
            }
            clock.sleep_until(clock.now() + PAUSE).await;
        }
    }

    async fn attempt(&self, told: &[&[u8]; 2], bytes: Option<&Payload>) -> Result<bool, RpcError> {
        let [length, told] = *told;
        let peer = self.connect().await?;
        let room = self.endpoint.body_bytes_max().saturating_sub(length.len() + told.len());
        let Some(long) = bytes.filter(|payload| payload.bytes().len() > room) else {
            let here = bytes.map_or(&[][..], |payload| payload.bytes().as_slice());
            return Ok(self.call(peer, procedure::CHANGE, 0, &[length, told, here]).await?.body() == [1]);
        };
        let checksum = long.checksum().to_le_bytes();
        let (exposed, remote) =
            self.endpoint.expose(peer, long.bytes().whole(), Access::Read).map_err(|(_, error)| error)?;
        let outcome = self
            .call(peer, procedure::CHANGE, FLAG_REMOTE, &[length, told, remote.as_bytes(), &checksum])
            .await;
        drop(self.endpoint.withdraw(exposed, outcome.is_ok()));
        Ok(outcome?.body() == [1])
    }

    async fn connect(&self) -> Result<PeerId, RpcError> {
        let mut last = RpcError::TimedOut;
        for address in &self.holder.addresses {
            match self.endpoint.connect(address).await {
                Ok(peer) => return Ok(peer),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    async fn call(&self, peer: PeerId, procedure: u8, flags: u16, body: &[&[u8]]) -> Result<Reply, RpcError> {
        let call = Call {
            opcode: Opcode::new(module::COPY, procedure),
            handle: self.vpool.pool,
            target: self.vpool.ordinal,
            flags,
            timeout: ATTEMPT,
            ..Call::default()
        };
        let reply = self.endpoint.call(peer, &call, body).await;
        if let Err(error) = &reply
            && !matches!(error, RpcError::Refused { .. })
        {
            self.endpoint.disconnect(peer);
        }
        reply
    }
}
