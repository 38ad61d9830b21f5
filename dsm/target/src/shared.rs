//! What all targets of an xstream share: memory, the clock of epochs, and the ways to the services and to other engines.

use std::{cell::RefCell, pin::Pin, rc::Rc, time::Duration};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        clients::ClientName,
        target::{Advice, HandleInfo, Question},
    },
};
use daos_dsm_base::{
    engines::Engines, handle_canaries::FORGOTTEN_REVOCATION, recent::KNOWN_MAX, refusal::Refusal,
    user_places::UserPlaces, wait_canaries::UNLIMITED_WAITS,
};
use daos_types::Epoch;
use daos_vos::{MediaKind, PageCache};
use daos_xstream::{
    Class, Clock, Defect, Env, Spawn, Time,
    rpc::Status,
    spawn_joined,
    sync::{Permit, Semaphore},
    telemetry::{Counter, Metrics},
    timeout,
};
use uuid::Uuid;

use super::{
    Failed, Handle, OpenFileLimits, UseModule, epoch_clock::EpochClock, fair::FairShares, load::Meters,
    misunderstood, orders::counts::OrderCounts,
};

/// A target goes on announcing a write whose attempt is over.
const LATE_ANNOUNCEMENT: Defect = Defect::Named("late-announcement");
/// How soon a notice is repeated that has not arrived.
const NOTICE_AGAIN: Duration = Duration::from_millis(500);
/// Questions about the quotas of one user's containers that are under way.
const QUOTA_QUESTIONS_MAX: usize = 8;

/// An answer of the services that is under way.
pub type Asking = Pin<Box<dyn Future<Output = Result<Advice, Refusal>>>>;
/// How a target asks the services, wherever they are.
pub type Ask = Rc<dyn Fn(Question) -> Asking>;

/// Bytes of objects that a target has taken and given.
#[derive(Clone)]
pub struct Traffic {
    /// Bytes of updates that were made.
    pub written: Counter,
    /// Bytes of what fetches found.
    pub read: Counter,
}

impl Traffic {
    fn new(metrics: &Metrics) -> Self {
        Self {
            written: metrics.counter("engine_bytes_written_total", "Bytes of values and extents written."),
            read: metrics.counter("engine_bytes_read_total", "Bytes of values and extents read."),
        }
    }
}

/// The resources of one xstream.
pub(super) struct Shared<E: Env> {
    env: E,
    pub media: MediaKind,
    /// Holds the resident pages of all vpools.
    pub cache: PageCache,
    ask: Ask,
    quota_questions: UserPlaces,
    pub clock: EpochClock,
    pub traffic: Traffic,
    pub shares: Rc<FairShares<E>>,
    pub meters: Meters,
    /// One vpool is scrubbed at a time.
    pub scrubbing: Rc<Semaphore>,
    /// The way to other engines, if there are any.
    pub links: RefCell<Option<Rc<Engines<E>>>>,
    /// The system's feature level, as the last grant of a lease has told it; 0 before the first one, and in a lone engine.
    pub feature_level: std::cell::Cell<u32>,
    /// How many handles its targets have revoked.
    pub revocations: std::cell::Cell<usize>,
    pub orders: OrderCounts,
    pub use_module: Rc<UseModule<E>>,
    pub open_files: OpenFileLimits,
}

impl<E: Env> Shared<E> {
    pub fn new(
        env: &E,
        media: MediaKind,
        memory_bytes: u64,
        open_files: OpenFileLimits,
        ask: Ask,
    ) -> Result<Rc<Self>, Refusal> {
        let missing =
            || Refusal::new(Status::INTERNAL, "no module for open files was offered before the start");
        // A world without metrics counts into the void.
        let metrics = env.locals().get::<Metrics>().unwrap_or_default();
        Ok(Rc::new(Self {
            env: env.clone(),
            media,
            cache: PageCache::new(memory_bytes.max(PageCache::BYTES_MIN)),
            ask,
            quota_questions: UserPlaces::default(),
            clock: EpochClock::default(),
            traffic: Traffic::new(&metrics),
            shares: FairShares::start(env),
            meters: Meters::new(),
            scrubbing: Semaphore::new(1),
            links: RefCell::default(),
            feature_level: 0.into(),
            revocations: 0.into(),
            orders: OrderCounts::new(&metrics),
            use_module: env.locals().get().ok_or_else(missing)?,
            open_files,
        }))
    }

    /// Asks the services.
    pub async fn ask(&self, question: Question) -> Result<Advice, Refusal> {
        let links = self.links.borrow().clone();
        let _place = match links {
            Some(links) => links.place_of_question(&question).await?,
            None => None,
        };
        let is_about_room = matches!(
            question,
            Question::Allowance { .. }
                | Question::Loan { .. }
                | Question::Margin { .. }
                | Question::Draw { .. }
        );
        (self.ask)(question).await.map_err(|refusal| match refusal.status {
            // Credits are being recalled.
            Status::IN_USE if is_about_room => Refusal::new(Status::TRY_AGAIN, refusal.message),
            _ => refusal,
        })
    }

    /// Asks for room under a quota, in one of the user's places. Root needs none, since its mounts serve all users.
    ///
    /// The place and the container's `turn` stay taken until the answer comes, also if the caller gives up.
    pub async fn ask_for_room(
        self: &Rc<Self>,
        uid: Option<u32>,
        turn: Rc<Permit>,
        question: Question,
    ) -> Result<(), Refusal> {
        let place = match uid.filter(|uid| *uid != 0 && !self.env.has_defect(UNLIMITED_WAITS)) {
            Some(uid) => Some(self.quota_questions.of(uid, QUOTA_QUESTIONS_MAX).acquire().await),
            None => None,
        };
        let shared = self.clone();
        let asked = spawn_joined(self.env.scheduler(), Class::Foreground, "ask for room", async move {
            let _held = (place, turn);
            shared.ask(question).await.map(drop)
        });
        asked.await.unwrap_or_else(|_| Err(Status::TRY_AGAIN.into()))
    }

    /// See [`Host::notify`](super::Host::notify).
    pub fn notify(self: &Rc<Self>, kind: &str, text: String) {
        tracing::warn!(kind, "{text}");
        self.report(Question::Notice { kind: kind.to_owned(), text });
    }

    /// Whether the system works at a feature level. A lone engine is all of its system.
    pub fn has_feature_level(&self, level: u32) -> bool {
        self.links.borrow().is_none() || self.feature_level.get() >= level
    }

    /// Tells the services something in the background, until they have heard it.
    pub fn report(self: &Rc<Self>, notice: Question) {
        let (env, shared) = (self.env.clone(), self.clone());
        self.env.scheduler().spawn(Class::Service, "notice", async move {
            let may_pass =
                |refusal: Refusal| refusal.status.retry_helps() || refusal.status == Status::NOT_LEADER;
            while shared.ask(notice.clone()).await.is_err_and(may_pass) {
                env.clock().sleep_until(env.clock().now() + NOTICE_AGAIN).await;
            }
        });
    }

    /// Asks what `vpool` has to know of a handle that a client uses. The caller installs it in the same step.
    pub async fn handle_asked(
        &self,
        handle: Uuid,
        vpool: TargetId,
    ) -> Result<(HandleInfo, Option<ClientName>), Refusal> {
        let before = self.revocations.get();
        match self.ask(Question::HandleFor { handle, vpool }).await? {
            // The revocation of this handle may have overtaken the answer, and be forgotten already.
            _ if self.revocations.get() - before > KNOWN_MAX
                && !self.env.has_defect(FORGOTTEN_REVOCATION) =>
            {
                Err(Refusal::new(Status::TRY_AGAIN, "the answer about the handle is out of date"))
            }
            Advice::Handle(info) => Ok((info, None)),
            Advice::HandleOf(info, client) => Ok((info, Some(*client))),
            other => Err(misunderstood(&other)),
        }
    }

    /// Announces a write at an epoch that a handle has flushed; returns when it may be made, at once.
    ///
    /// It ends with the attempt of the write, at `deadline`. Later it could void a flush that has followed the repeated write.
    pub async fn announce(&self, handle: &Handle<E>, epoch: Epoch, deadline: Time) -> Result<(), Refusal> {
        let ask = async |handle, epoch| self.ask(Question::Rewrite { handle, epoch }).await.map(drop);
        let deadline = if self.env.has_defect(LATE_ANNOUNCEMENT) { Time::NEVER } else { deadline };
        let late = |_| {
            Refusal::new(Status::TIMED_OUT, "the services have not answered in time: nothing was changed")
        };
        timeout(self.env.clock(), deadline, handle.announce(epoch, ask)).await.map_err(late)?
    }

    /// The epoch of a change that is made now in a timed container.
    #[inline]
    pub fn epoch_now(&self) -> Result<Epoch, Refusal> {
        let epoch = self.clock.epoch(self.env.clock().now());
        epoch.ok_or_else(|| Refusal::new(Status::TRY_AGAIN, "the engine is starting"))
    }

    /// The epoch of a change that is made now, unless other engines may not have come to it.
    #[inline]
    pub fn epoch_of_change(&self) -> Result<Epoch, Failed> {
        match self.clock.early_until(self.env.clock().now()) {
            Some(_) => Err(Failed::Early),
            None => Ok(self.epoch_now()?),
        }
    }

    /// Returns once an epoch has begun here.
    pub async fn reach(&self, epoch: Epoch) -> Result<(), Refusal> {
        while self.epoch_now()? < epoch {
            let before = Epoch(epoch.0.saturating_sub(1));
            self.env.clock().sleep_until(self.clock.end_of(before)).await;
        }
        Ok(())
    }
}
