//! What an engine does for copies, as the leader of the services says.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    pin::Pin,
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    rpc::engine::{CopyProgress, CopyReport, CopyState, CopyTo, Duties, FormerCopy, StandIn},
    service::{CopyKeeper, Copying},
};
use daos_xstream::{
    Address, Bug, Class, Clock, CoreId, Either, Env, Media, Spawn, join_all, race,
    rpc::Endpoint,
    submit_to,
    sync::{Notify, oneshot},
    timeout,
};

use super::{Holder, Sender, Senders, holder::FOLDER};

/// How often an xstream is looked for that has not started yet.
const START_INTERVAL: Duration = Duration::from_millis(1);

/// How often it is looked whose copies are here.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);

/// Between two attempts to copy a storage.
const PAUSE: Duration = Duration::from_secs(1);

/// How long clients wait for a holder that is asked where its copy may differ.
const RESUME_MAX: Duration = Duration::from_secs(2);

/// Whoever starts engines beside this one.
pub trait Host {
    /// Starts an engine of another rank on the copy of its storage, which lies in [`folder`](super::folder). Nobody else writes there.
    fn start(&self, stand_in: StandIn);

    /// Stops the one of this rank, so that it says that it does.
    fn stop(&self, rank: u32);

    /// Ends this process, and starts it again.
    fn restart(&self);
}

/// What an xstream has of copies.
struct Part<E: Env> {
    senders: Senders<E>,
    holder: Holder<E>,
}

/// Has an xstream take part, in a system with so many copies of each storage, and one more while a copy moves. To be called before the services
/// start, and what is returned is to be given all changes of the xstream's media.
pub fn open<E: Env>(endpoint: &Endpoint<E>, rank: u32, copies: u8) -> Senders<E> {
    let senders: Senders<E> = (0..=copies).map(|_| Sender::new(endpoint, rank)).collect();
    let holder = Holder::start(endpoint, rank);
    endpoint.env().locals().insert(Rc::new(Part { senders: senders.clone(), holder }));
    senders
}

/// The holder of this xstream, if its engine has `copies`.
pub(super) fn holder<E: Env>(env: &E) -> Option<Holder<E>> {
    Some(env.locals().get::<Part<E>>()?.holder.clone())
}

/// The same of its senders.
pub(super) fn senders<E: Env>(env: &E) -> Option<Senders<E>> {
    Some(env.locals().get::<Part<E>>()?.senders.clone())
}

async fn part<E: Env>(env: &E) -> Rc<Part<E>> {
    loop {
        match env.locals().get::<Part<E>>() {
            Some(part) => return part,
            None => env.clock().sleep_until(env.clock().now() + START_INTERVAL).await,
        }
    }
}

/// Addresses of the xstream that holds what this one has.
fn place_of(to: &CopyTo, core: u32) -> Vec<Address> {
    to.targets.get(core as usize % to.targets.len().max(1)).cloned().unwrap_or_default()
}

/// Does an engine's duties, from its first xstream.
pub struct Keeper<E: Env>(Rc<Inner<E>>);

struct Inner<E: Env> {
    env: E,
    /// Xstreams of the engine.
    cores: u32,
    rank: u32,
    host: Rc<dyn Host>,
    copies: Vec<Copy>,
    /// An administrator has stopped the making of copies.
    is_stopped: Cell<bool>,
    pace_changed: Notify,
    stand_ins: RefCell<BTreeMap<u32, StandIn>>,
    /// Ranks of whose storage there may be a copy here.
    held: RefCell<Vec<u32>>,
    /// Grows while no device of this engine stands still.
    moves: Cell<u64>,
    /// Copies that were removed, and since which session of copying others have them.
    removed: RefCell<BTreeMap<u32, u64>>,
}

/// One copy of the engine's storage, which each xstream makes by the sender of the same number.
#[derive(Default)]
struct Copy {
    to: RefCell<Option<CopyTo>>,
    /// Where it went last: the senders know what may differ there.
    last: RefCell<Vec<Vec<Address>>>,
    changed: Notify,
    report: Cell<CopyReport>,
}

impl Copy {
    fn session(&self) -> Option<u64> {
        Some(self.to.borrow().as_ref()?.session)
    }

    fn make(&self, to: Option<CopyTo>) {
        let session = to.as_ref().map_or(0, |to| to.session);
        self.report.set(CopyReport { session, ..CopyReport::default() });
        if let Some(to) = &to {
            self.last.replace(to.targets.clone());
        }
        self.to.replace(to);
        self.changed.notify_one();
    }
}

impl<E: Env> Keeper<E> {
    /// Leaves one in the locals of the first xstream, where the services look for him.
    pub fn start(env: &E, cores: u32, rank: u32, copies: u8, host: Rc<dyn Host>) {
        let inner = Rc::new(Inner {
            env: env.clone(),
            cores,
            rank,
            host,
            copies: (0..=copies).map(|_| Copy::default()).collect(),
            is_stopped: Cell::new(false),
            pace_changed: Notify::new(),
            stand_ins: RefCell::default(),
            held: RefCell::default(),
            moves: Cell::default(),
            removed: RefCell::default(),
        });
        let looking = inner.clone();
        env.scheduler().spawn(Class::Background, "look for copies", async move {
            let clock = looking.env.clock();
            loop {
                let names = looking.env.media().list(FOLDER).await.unwrap_or_default();
                looking.held.replace(names.iter().filter_map(|name| name.parse().ok()).collect());
                clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
            }
        });
        let pacing = inner.clone();
        env.scheduler().spawn(Class::Service, "pace copies", async move { pacing.pass_on_pace().await });
        let watching = inner.clone();
        env.scheduler().spawn(Class::Service, "watch devices", async move { watching.watch_devices().await });
        env.locals().insert(Rc::new(Copying(Rc::new(Self(inner.clone())))));
        for index in 0..inner.copies.len() {
            let inner = inner.clone();
            env.scheduler().spawn(Class::Service, "copies", async move { inner.copy_as_told(index).await });
        }
    }
}

impl<E: Env> Inner<E> {
    /// Tells all xstreams whether copying is stopped. One task does, so that no older word overtakes a newer one.
    async fn pass_on_pace(&self) {
        loop {
            self.pace_changed.notified().await;
            let is_stopped = self.is_stopped.get();
            self.everywhere(move |_, part| async move {
                part.senders.iter().for_each(|sender| sender.stop(is_stopped));
            })
            .await;
        }
    }

    async fn watch_devices(&self) {
        let (clock, mut last) = (self.env.clock(), Vec::new());
        loop {
            let progress = move |_, part: Rc<Part<E>>| async move {
                part.senders.first().and_then(|sender| sender.env().media().progress())
            };
            let now: Vec<Option<u64>> =
                self.everywhere(progress).await.into_iter().map(Option::flatten).collect();
            // A device with nothing to do does not stand still.
            let stands_still = now.iter().zip(&last).any(|(now, last)| now.is_some() && now == last);
            self.moves.set(self.moves.get() + u64::from(!stands_still));
            last = now;
            clock.sleep_until(clock.now() + PAUSE).await;
        }
    }

    async fn copy_as_told(self: &Rc<Self>, index: usize) {
        let copy = &self.copies[index];
        copy.changed.notified().await;
        loop {
            // The system goes on without whatever there was.
            self.everywhere(move |_, part| async move { part.senders[index].strike_off() }).await;
            let to = copy.to.borrow().clone();
            let copying = async {
                match to {
                    Some(to) => self.copy_to(index, to).await,
                    None => std::future::pending().await,
                }
            };
            if let Either::First(()) = race(copying, copy.changed.notified()).await {
                copy.changed.notified().await;
            }
        }
    }

    async fn copy_to(self: &Rc<Self>, index: usize, to: CopyTo) {
        let (session, report) = (to.session, &self.copies[index].report);
        let copied = self.everywhere(move |core, part| {
            let (sender, (done, is_whole)) = (&part.senders[index], oneshot());
            let copying = sender.copy_to(place_of(&to, core), session, to.is_behind);
            sender.env().scheduler().spawn(Class::Rebuild, "make a copy", async move {
                let copied = copying.await;
                if let Err(error) = &copied {
                    tracing::info!(%error, session, "the storage could not be copied");
                }
                done.send(copied.is_ok());
            });
            async move { is_whole.await.unwrap_or(false) }
        });
        let copied = match race(copied, self.tell_progress(index, session)).await {
            Either::First(copied) => copied,
            // The others need not go on.
            Either::Second(()) => vec![None],
        };
        let is_whole = copied.into_iter().all(|copied| copied == Some(true));
        if !is_whole {
            // The system tries again at once.
            self.env.clock().sleep_until(self.env.clock().now() + PAUSE).await;
        }
        let state = if is_whole { CopyState::Whole } else { CopyState::Lost };
        report.set(CopyReport { session, state, ..CopyReport::default() });
        self.report_loss(index, session);
    }

    /// Goes on with a copy if all xstreams know where it may differ. Otherwise none of them touches it.
    async fn resume(self: &Rc<Self>, index: usize, to: CopyTo) {
        let (copy, session, clock) = (&self.copies[index], to.session, self.env.clock());
        let (asked, told) = (to.clone(), to.clone());
        let differences = self.everywhere(move |core, part| {
            let place = place_of(&asked, core);
            async move { part.senders[index].differences(place, session).await }
        });
        let differences = timeout(clock, clock.now() + RESUME_MAX, differences).await.ok();
        let Some(differences) =
            differences.and_then(|all| all.into_iter().map(Option::flatten).collect::<Option<Vec<_>>>())
        else {
            return tracing::info!(
                session,
                "a copy may differ anywhere, and is made equal while this storage serves"
            );
        };
        self.everywhere(move |core, part| {
            part.senders[index].resume(place_of(&told, core), session, differences[core as usize].clone());
            std::future::ready(())
        })
        .await;
        tracing::info!(session, "a copy stays whole");
        copy.last.replace(to.targets.clone());
        copy.to.replace(Some(to));
        copy.report.set(CopyReport { session, state: CopyState::Whole, ..CopyReport::default() });
        self.report_loss(index, session);
    }

    /// Has it reported when an xstream loses a session of copying.
    fn report_loss(self: &Rc<Self>, index: usize, session: u64) {
        for core in 0..self.cores {
            let inner = self.clone();
            self.env.scheduler().spawn(Class::Service, "lost copies", async move {
                let lost = submit_to(&inner.env, CoreId(core), move |env: &E| {
                    let env = env.clone();
                    async move { part(&env).await.senders[index].lost().await }
                });
                let report = &inner.copies[index].report;
                let is_lost = lost.await.unwrap_or(false) && report.get().session == session;
                if is_lost && inner.env.planted(Bug::ForgottenStrike) {
                    inner.everywhere(move |_, part| async move { part.senders[index].strike_off() }).await;
                } else if is_lost {
                    report.set(CopyReport { session, state: CopyState::Lost, ..CopyReport::default() });
                }
            });
        }
    }

    /// Says how far a session of copying is. Returns if an xstream has lost it: its changes wait then.
    async fn tell_progress(&self, index: usize, session: u64) {
        let (clock, mut elapsed_ms) = (self.env.clock(), 0);
        loop {
            let begun = clock.now();
            clock.sleep_until(begun + PAUSE).await;
            let copied = self.everywhere(move |_, part| async move {
                let sender = &part.senders[index];
                (!sender.is_lost()).then(|| sender.copied())
            });
            let copied: Vec<_> = copied.await.into_iter().flatten().collect();
            if copied.contains(&None) {
                return;
            }
            let (done, bytes) =
                copied.into_iter().flatten().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
            if !self.is_stopped.get() {
                elapsed_ms += clock.now().since(begun).as_millis() as u64;
            }
            let progress = CopyProgress { done, bytes, elapsed_ms };
            self.copies[index].report.set(CopyReport { session, state: CopyState::None, progress });
        }
    }

    /// Has every xstream do something, and returns when all have.
    async fn everywhere<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        work: impl Fn(u32, Rc<Part<E>>) -> F + Clone + Send + 'static,
    ) -> Vec<Option<T>> {
        let calls = (0..self.cores).map(|core| {
            let work = work.clone();
            let call = submit_to(&self.env, CoreId(core), move |env: &E| {
                let env = env.clone();
                async move { work(core, part(&env).await).await }
            });
            async move { call.await.ok() }
        });
        join_all(calls).await
    }
}

impl<E: Env> CopyKeeper for Keeper<E> {
    fn wanted(&self) -> u8 {
        self.0.copies.len() as u8 - 1
    }

    fn reports(&self) -> Vec<CopyReport> {
        let told = self.0.copies.iter().filter(|copy| copy.session().is_some());
        told.map(|copy| copy.report.get()).collect()
    }

    fn moves(&self) -> u64 {
        self.0.moves.get()
    }

    fn holds(&self) -> Vec<u32> {
        self.0.held.borrow().clone()
    }

    fn take_duties(&self, duties: Duties) {
        let inner = &self.0;
        if inner.is_stopped.replace(duties.is_stopped) != duties.is_stopped {
            inner.pace_changed.notify_one();
        }
        let is_told = |copy: &&Copy| duties.copies.iter().any(|to| Some(to.session) == copy.session());
        let mut free: Vec<&Copy> = inner.copies.iter().filter(|copy| !is_told(copy)).collect();
        let begins = |to: &&CopyTo| {
            !to.targets.is_empty() && inner.copies.iter().all(|copy| copy.session() != Some(to.session))
        };
        let mut new: Vec<&CopyTo> = duties.copies.iter().filter(begins).collect();
        // First those that go where they were.
        for is_known in [true, false] {
            new.retain(|to| {
                let place = free.iter().position(|copy| !is_known || *copy.last.borrow() == to.targets);
                place.map(|place| free.remove(place).make(Some((*to).clone()))).is_none()
            });
        }
        free.into_iter().filter(|copy| copy.session().is_some()).for_each(|copy| copy.make(None));
        for FormerCopy { rank, session } in duties.former {
            if inner.removed.borrow_mut().insert(rank, session) == Some(session) {
                continue;
            }
            let inner = inner.clone();
            inner.env.clone().scheduler().spawn(Class::Background, "remove a copy", async move {
                let remove = move |_, part: Rc<Part<E>>| async move {
                    part.holder.remove(rank, session).await.inspect_err(|(_, error)| {
                        tracing::warn!(
                            rank,
                            error,
                            "a copy that is not needed any more could not be removed"
                        );
                    })
                };
                if inner.everywhere(remove).await.into_iter().any(|removed| !matches!(removed, Some(Ok(()))))
                {
                    inner.removed.borrow_mut().remove(&rank);
                }
            });
        }
        let wanted: BTreeMap<u32, StandIn> =
            duties.stand_ins.into_iter().map(|stand_in| (stand_in.rank, stand_in)).collect();
        let before = inner.stand_ins.replace(wanted.clone());
        for (rank, _) in before.iter().filter(|(rank, old)| wanted.get(rank) != Some(old)) {
            inner.host.stop(*rank);
        }
        for stand_in in wanted.into_values().filter(|stand_in| before.get(&stand_in.rank) != Some(stand_in)) {
            let inner = inner.clone();
            inner.env.clone().scheduler().spawn(Class::Service, "stand in", async move {
                let StandIn { rank, turn } = stand_in;
                inner.everywhere(move |_, part| async move { part.holder.end(rank, turn).await }).await;
                if inner.stand_ins.borrow().get(&rank) == Some(&stand_in) {
                    inner.host.start(stand_in);
                }
            });
        }
    }

    fn take_turn(&self, session: u64) -> Pin<Box<dyn Future<Output = ()>>> {
        let inner = self.0.clone();
        Box::pin(async move {
            let rank = inner.rank;
            let end = move |_, part: Rc<Part<E>>| async move {
                part.holder.end(rank, session).await;
                part.senders.begin().await;
            };
            inner.everywhere(end).await;
        })
    }

    fn resume(&self, copies: Vec<CopyTo>) -> Pin<Box<dyn Future<Output = ()>>> {
        let inner = self.0.clone();
        Box::pin(async move {
            join_all((0..inner.copies.len()).zip(copies).map(|(index, to)| inner.resume(index, to))).await;
        })
    }

    fn settle(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        let inner = self.0.clone();
        Box::pin(async move {
            inner
                .everywhere(|_, part| async move { join_all(part.senders.iter().map(Sender::settle)).await })
                .await;
        })
    }

    fn rest(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        let inner = self.0.clone();
        Box::pin(async move {
            inner.everywhere(|_, part| async move { part.senders.iter().for_each(Sender::rest) }).await;
        })
    }

    fn restart(&self) {
        self.0.host.restart();
    }
}
