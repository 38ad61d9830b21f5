//! The mirror of one vpool, for one term of its primary: a [`Sender`] for each secondary.
//!
//! # Invariants
//!
//! * Every change passes all senders that there were when it began. A new sender starts its resync when the older changes have ended.
//! * A secondary that was reported as in sync leaves only when the leader says so (`set`), or with the fence.
//! * Once it is fenced nothing is written, here or there.

use std::{
    cell::{Cell, RefCell},
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsm::{
    client::new_uuid,
    rpc::{
        engine::{CopyProgress, CopyState},
        hosting::{ResyncPolicy, SessionReport, SessionTo, VpoolName},
    },
};
use daos_dsm_base::replication::mirroring::{self, MirrorNews, Work};
use daos_vos::DiskAlarm;
use daos_xstream::{
    Bug, Change, Class, Clock, Copier, Doing, Env, MediaError, Spawn, Time, join_all,
    rpc::Endpoint,
    sync::{self, oneshot},
    timeout,
};
use uuid::Uuid;

use super::{fenced, sender::Sender, senders::Senders, session::Destination};
use crate::{
    records::{absences::Absences, stamp::Stamp},
    vpools::Vpools,
};

/// How long clients wait for a secondary that is asked where it may differ.
const RESUME_MAX: Duration = Duration::from_secs(1);

pub struct Mirror<E: Env> {
    this: Weak<Self>,
    all: Weak<Vpools<E>>,
    endpoint: Endpoint<E>,
    vpool: VpoolName,
    /// Names this term in stamps.
    life: Uuid,
    senders: RefCell<Senders<E>>,
    /// One for each sender.
    slots: RefCell<Vec<Slot>>,
    /// Held by the changes that go through the present list of senders, and told when the last of them has ended.
    changes: RefCell<(Rc<sync::Sender<()>>, sync::Receiver<()>)>,
    absences: Rc<Absences<E>>,
    is_fenced: Cell<bool>,
    listener: Box<dyn Fn(MirrorNews)>,
}

/// What a sender is used for.
#[derive(Default)]
struct Slot {
    /// The engine that it has sent to last. It knows what may differ there.
    engine: Option<u32>,
    session: Option<u64>,
    state: CopyState,
    /// The session was reported as in sync, so the leader may count on its secondary, even if that is lost by now.
    is_counted_on: bool,
    begun: Time,
    /// Ends when all changes that do not pass its sender have ended. `None`: they have.
    older_changes: Option<Rc<sync::Semaphore>>,
}

fn destination(to: &SessionTo) -> Destination {
    Destination { addresses: to.addresses.clone(), life: to.life }
}

fn no_changes() -> (Rc<sync::Sender<()>>, sync::Receiver<()>) {
    let (held, ended) = oneshot();
    (Rc::new(held), ended)
}

impl<E: Env> Mirror<E> {
    /// Stamps a replica that nobody else writes to.
    pub async fn begin(
        all: &Rc<Vpools<E>>,
        vpool: VpoolName,
        term: u64,
        secondaries: usize,
        listener: Box<dyn Fn(MirrorNews)>,
    ) -> Result<Rc<Self>, MediaError> {
        let endpoint = all.endpoint.clone();
        let life = Stamp::life_of(term, new_uuid(endpoint.env()));
        let before = Stamp::replace(endpoint.env().media(), vpool, life).await?;
        let senders: Senders<E> = (0..secondaries.max(1)).map(|_| Sender::new(&endpoint, vpool)).collect();
        senders.iter().for_each(|sender| sender.begin(life, before.clone()));
        let absences = Absences::inherit(endpoint.env(), vpool, life, before.as_ref()).await;
        // Only the fence ends the background task of a sender.
        let absences = absences.inspect_err(|_| senders.iter().for_each(Sender::fence))?;
        senders.iter().for_each(|sender| sender.track(&absences));
        let mirror = Rc::new_cyclic(|this| Self {
            absences,
            this: this.clone(),
            all: Rc::downgrade(all),
            endpoint,
            vpool,
            life,
            slots: RefCell::new(senders.iter().map(|_| Slot::default()).collect()),
            senders: RefCell::new(senders),
            changes: RefCell::new(no_changes()),
            is_fenced: Cell::new(false),
            listener,
        });
        let weak = Rc::downgrade(&mirror);
        let listen =
            move |error: &MediaError| weak.upgrade().iter().for_each(|mirror| mirror.note_refusal(error));
        mirror.absences.listener.get_or_init(|| Box::new(listen));
        Ok(mirror)
    }

    /// The drive here has refused a change.
    fn note_refusal(&self, error: &MediaError) {
        if matches!(error, MediaError::Full(_) | MediaError::Failed(_)) {
            DiskAlarm::of(self.endpoint.env()).raise();
        }
        let has_secondary = || self.slots.borrow().iter().any(|slot| slot.state == CopyState::Whole);
        if error.is_failure() && !self.is_fenced.get() && has_secondary() {
            (self.listener)(MirrorNews::DriveFailed);
        }
    }

    fn this(&self) -> Rc<Self> {
        self.this.upgrade().expect("it is borrowed")
    }

    pub fn senders(&self) -> Senders<E> {
        self.senders.borrow().clone()
    }

    pub fn is_fenced(&self) -> bool {
        self.is_fenced.get()
    }

    /// Whether each secondary that the leader may count on still has all acknowledged writes. The canary that breaks this has a check of its own.
    fn keeps_in_sync_set(&self) -> bool {
        let (slots, senders) = (self.slots.borrow(), self.senders.borrow());
        let is_kept =
            |(slot, sender): (&Slot, &Sender<E>)| !slot.is_counted_on || sender.state().is_complete();
        slots.iter().zip(senders.iter()).all(is_kept)
            || self.is_fenced.get()
            || self.endpoint.env().planted(Bug::ForgottenStrike)
    }

    /// See [`Copier::carry_out`].
    pub fn carry_out(&self, path: &str, change: Change, own: Box<dyn FnOnce() -> Doing>) -> Doing {
        let (mirror, held) = (self.this(), self.changes.borrow().0.clone());
        debug_assert!(self.keeps_in_sync_set(), "a write misses a secondary that was reported as in sync");
        let is_of_blocks = daos_dsm_target::is_block_tier(path);
        let own = move || -> Doing {
            let doing = own();
            Box::pin(async move {
                let done = doing.await;
                drop(held);
                if done.is_err() && is_of_blocks {
                    mirror.senders()[0].note_block_failure();
                }
                done.inspect_err(|error| mirror.note_refusal(error))
            })
        };
        match self.is_fenced.get() && !matches!(change, Change::Close) {
            true => Box::pin(std::future::ready(Err(fenced()))),
            false => self.senders().carry_out(path, change, Box::new(own)),
        }
    }

    /// Adds a sender, and returns the index of its slot.
    fn add_sender(&self) -> usize {
        let sender = Sender::new(&self.endpoint, self.vpool);
        sender.begin(self.life, None);
        sender.track(&self.absences);
        self.senders.replace_with(|senders| senders.iter().cloned().chain([sender]).collect());
        let ((_, ended), gate) = (self.changes.replace(no_changes()), sync::Semaphore::new(1));
        let closed = gate.try_acquire();
        let earlier = self.slots.borrow().last().and_then(|slot| slot.older_changes.clone());
        self.endpoint.env().scheduler().spawn(Class::Service, "await older changes", async move {
            if let Some(earlier) = earlier {
                drop(earlier.acquire().await);
            }
            let _ = ended.await;
            drop(closed);
        });
        let mut slots = self.slots.borrow_mut();
        slots.push(Slot { older_changes: Some(gate), ..Slot::default() });
        slots.len() - 1
    }

    /// Sets the state of a session that is still wanted.
    fn note(&self, index: usize, session: u64, state: CopyState, news: MirrorNews) {
        let mut slots = self.slots.borrow_mut();
        if slots[index].session == Some(session) && slots[index].state != CopyState::Lost {
            slots[index].state = state;
            slots[index].is_counted_on |= state == CopyState::Whole;
            drop(slots);
            (self.listener)(news);
        }
    }

    fn is_resyncing(&self, index: usize, session: u64) -> bool {
        let slot = &self.slots.borrow()[index];
        (slot.session, slot.state) == (Some(session), CopyState::None) && !self.is_fenced.get()
    }

    fn assign(&self, index: usize, to: &SessionTo, state: CopyState) {
        let slot = &mut self.slots.borrow_mut()[index];
        (slot.engine, slot.session, slot.state) = (Some(to.engine), Some(to.session), state);
        slot.is_counted_on = state == CopyState::Whole;
        slot.begun = self.endpoint.env().clock().now();
    }

    async fn resync(&self, index: usize, to: SessionTo) {
        let (sender, gate) =
            (self.senders()[index].clone(), self.slots.borrow()[index].older_changes.clone());
        if let Some(gate) = gate {
            drop(gate.acquire().await);
        }
        if !self.is_resyncing(index, to.session) {
            return;
        }
        let copied = sender.resync(destination(&to), to.session, to.is_behind).await;
        match copied {
            _ if !self.is_resyncing(index, to.session) => {}
            Ok(()) => {
                self.note(index, to.session, CopyState::Whole, MirrorNews::ResyncEnded);
                self.watch(index, to.session).await;
            }
            Err(error) => {
                tracing::warn!(vpool = %self.vpool, engine = to.engine, %error, "a replica could not be resynced");
                // Nobody counts on it yet, so no write waits for the leader.
                sender.drop_secondary();
                self.note(index, to.session, CopyState::Lost, MirrorNews::ResyncEnded);
            }
        }
    }

    async fn watch(&self, index: usize, session: u64) {
        if self.senders()[index].lost().await {
            if self.endpoint.env().planted(Bug::ForgottenStrike) {
                return self.senders()[index].drop_secondary();
            }
            self.note(index, session, CopyState::Lost, MirrorNews::SecondaryLost);
        }
    }

    async fn resume_one(self: &Rc<Self>, index: usize, to: SessionTo) -> Option<u32> {
        let (sender, env) = (self.senders().get(index)?.clone(), self.endpoint.env());
        self.slots.borrow_mut()[index].engine = Some(to.engine);
        let asked = sender.differences(destination(&to), to.session, to.is_behind);
        let resumable = timeout(env.clock(), env.clock().now() + RESUME_MAX, asked).await.ok()??;
        // A list of secondaries that comes while the primary opens may have taken the slot.
        if self.is_fenced.get() || self.slots.borrow()[index].session.is_some() {
            return None;
        }
        sender.resume(destination(&to), to.session, resumable);
        tracing::info!(engine = to.engine, session = to.session, "a replica stays in sync");
        self.assign(index, &to, CopyState::Whole);
        let mirror = self.clone();
        env.scheduler()
            .spawn(Class::Service, "watch a secondary", async move { mirror.watch(index, to.session).await });
        Some(to.engine)
    }
}

impl<E: Env> mirroring::Mirror for Mirror<E> {
    fn resume(&self, sessions: Vec<SessionTo>) -> Work<Vec<u32>> {
        let mirror = self.this();
        Box::pin(async move {
            let resumed = sessions.into_iter().enumerate().map(|(index, to)| mirror.resume_one(index, to));
            join_all(resumed).await.into_iter().flatten().collect()
        })
    }

    fn consult(&self, replicas: &[SessionTo]) {
        self.senders()[0].consult(replicas.iter().map(destination));
    }

    fn salvage(&self, replica: &SessionTo) -> bool {
        self.senders()[0].salvage(replica.session, destination(replica))
    }

    fn set(&self, sessions: &[SessionTo], is_paused: bool) {
        if self.is_fenced.get() {
            return;
        }
        for (slot, sender) in self.slots.borrow_mut().iter_mut().zip(self.senders().iter()) {
            if slot.session.take_if(|session| sessions.iter().all(|to| to.session != *session)).is_some() {
                (slot.state, slot.is_counted_on) = (CopyState::None, false);
                sender.drop_secondary();
            }
        }
        for to in sessions.iter().filter(|to| !to.addresses.is_empty()) {
            let slots = self.slots.borrow();
            if slots.iter().any(|slot| slot.session == Some(to.session)) {
                continue;
            }
            let free = slots.iter().enumerate().filter(|(_, slot)| slot.session.is_none());
            let best = free
                .min_by_key(|(_, slot)| (slot.engine != Some(to.engine), slot.engine.is_some()))
                .map(|(index, _)| index);
            drop(slots);
            let (index, mirror, to) = (best.unwrap_or_else(|| self.add_sender()), self.this(), to.clone());
            self.assign(index, &to, CopyState::None);
            self.endpoint
                .env()
                .scheduler()
                .spawn(Class::Rebuild, "resync", async move { mirror.resync(index, to).await });
        }
        self.senders().iter().for_each(|sender| sender.pause(is_paused));
    }

    fn follow(&self, policy: ResyncPolicy) {
        self.senders().iter().for_each(|sender| sender.set_rate(policy.rate));
        self.absences.forget(|_| policy.is_complete);
    }

    fn reports(&self) -> Vec<SessionReport> {
        assert!(
            self.keeps_in_sync_set(),
            "a secondary that was reported as in sync has left without the leader"
        );
        let now = self.endpoint.env().clock().now();
        let report = |(slot, sender): (&Slot, &Sender<E>)| {
            let ((done, bytes), elapsed_ms) = (sender.copied(), now.since(slot.begun).as_millis() as u64);
            Some(SessionReport {
                session: slot.session?,
                state: slot.state,
                progress: CopyProgress { done, bytes, elapsed_ms },
            })
        };
        self.slots.borrow().iter().zip(self.senders().iter()).filter_map(report).collect()
    }

    fn cancel_resyncs(&self) {
        for (slot, sender) in self.slots.borrow_mut().iter_mut().zip(self.senders().iter()) {
            if slot.session.is_some() && slot.state == CopyState::None {
                slot.state = CopyState::Lost;
                sender.drop_secondary();
            }
        }
    }

    fn settle(&self) -> Work<()> {
        let senders = self.senders();
        Box::pin(async move { drop(join_all(senders.iter().map(Sender::clear_dirty_regions)).await) })
    }

    fn fence(&self) {
        self.is_fenced.set(true);
        self.senders().iter().for_each(Sender::fence);
    }

    fn end(&self, is_damaged: bool) -> Work<()> {
        self.fence();
        let (mirror, (_, ended)) = (self.this(), self.changes.replace(no_changes()));
        Box::pin(async move {
            let gate = mirror.slots.borrow().last().and_then(|slot| slot.older_changes.clone());
            if let Some(gate) = gate {
                drop(gate.acquire().await);
            }
            let _ = ended.await;
            mirror.absences.end(is_damaged).await;
            mirror.all.upgrade().inspect(|all| all.forget(mirror.vpool));
        })
    }
}
