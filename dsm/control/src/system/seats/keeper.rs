//! The task that makes, runs and removes the metadata replica of this engine.
//!
//! # Invariants
//!
//! * The contacts only prompt a question. A replica is made or removed by the leader's committed answer.
//! * That happens only while the contacts are on media. Storage with seated contacts never founds a system.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::rpc::{
    contacts::{Contact, SeatAnswer, SeatRequest},
    engine::{Join, Successor, procedure},
};
use daos_dsm_base::{engines::over_network, refusal::Refusal};
use daos_dsm_rdb::group::{
    self, Carrier, Founding, Group, News, canaries::EARLY_RETIREMENT, numbers, seated,
};
use daos_dsm_target::Host;
use daos_vos::MediaKind;
use daos_xstream::{Class, Clock, Either, Env, Fabric, Spawn, race, rpc::Endpoint, sync::Notify};

use super::{SEATED, entering::carrier, metadata};
use crate::{
    pool_service::{ServiceConfig, SystemConfig},
    system::{
        desk::Desk,
        several::{Links, RETRY_INTERVAL},
    },
};

/// How often the replica is compared with the contacts.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How often a replica looks whether another one has taken over, too.
const RIVAL_INTERVAL: Duration = Duration::from_secs(2);

pub struct Keeper<E: Env> {
    links: Rc<Links<E>>,
    desk: Rc<Desk<E>>,
    carrier: Rc<Carrier<E>>,
    config: ServiceConfig,
    system: SystemConfig,
    own: Successor,
    has_task: Cell<bool>,
    /// Told when the system has got seats.
    seated: Notify,
}

impl<E: Env> Keeper<E> {
    /// Opens the replica of a founder, or founds the system. With seats all work is left to [`follow_seats`](Self::follow_seats).
    pub async fn start(
        links: &Rc<Links<E>>,
        endpoint: &Endpoint<E>,
        config: ServiceConfig,
        desk: Rc<Desk<E>>,
        join: &Join,
    ) -> Result<Rc<Self>, Refusal> {
        let system = config.system.clone().unwrap_or_default();
        let keeper = Rc::new(Self {
            links: links.clone(),
            desk,
            carrier: carrier(endpoint, &system),
            config,
            system,
            own: Successor { rank: join.rank, storage: join.storage, life: join.life },
            has_task: Cell::new(false),
            seated: Notify::new(),
        });
        if let Some(founding) = keeper.founding() {
            let succeed = async || keeper.succeed().await;
            match group::open_or_succeed(links.env(), &founding, keeper.storage(), &keeper.carrier, succeed)
                .await
            {
                Ok(group) => keeper.spawn(Some(group)),
                Err(refusal) if refusal.status == SEATED => {}
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(keeper)
    }

    /// To be called again and again. It does nothing until the system has seats.
    pub fn follow_seats(self: &Rc<Self>) {
        if self.system.contacts.seated().is_some() {
            self.seated.notify_all();
            self.spawn(None);
        }
    }

    fn spawn(self: &Rc<Self>, group: Option<Rc<Group<E>>>) {
        if !self.has_task.replace(true) {
            let keeper = self.clone();
            self.links
                .env()
                .scheduler()
                .spawn(Class::Service, "lead the services", async move { keeper.run(group).await });
        }
    }

    async fn run(&self, mut next: Option<Rc<Group<E>>>) {
        let mut last_error = String::new();
        loop {
            let outcome = match next.take() {
                None => self.take_seat().await,
                Some(group) => {
                    match race(self.links.lead(&group, &self.config, &self.desk), self.until_replaced(&group))
                        .await
                    {
                        Either::First(()) => return,
                        Either::Second(outcome) => outcome,
                    }
                }
            };
            self.desk.set(None);
            match outcome {
                Ok(group) => next = group,
                Err(Refusal { message: error, .. }) => {
                    if error != last_error {
                        tracing::error!(
                            error,
                            "this engine cannot use system/ in its folder, and tries again; if it is damaged and most metadata replicas run, move it away and restart the engine"
                        );
                    }
                    last_error = error;
                    self.sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Returns when a replica is gone, with the one that has taken its place.
    async fn until_replaced(&self, group: &Rc<Group<E>>) -> Result<Option<Rc<Group<E>>>, Refusal> {
        let superseded = async {
            metadata::report(self.links.env(), group, self.own.rank).await;
            // A leader that was left behind too may still give numbers.
            let least = group.generation() + u64::from(group.news().contains(&News::LeftBehind));
            while let Some(founding) = self.founding() {
                match self.succeed().await {
                    Ok(replica) if numbers::generation(replica, founding.voters.len() as u32) >= least => {
                        return (replica, founding);
                    }
                    Err(refusal) if refusal.status != SEATED => {
                        tracing::warn!(
                            error = refusal.message,
                            "this engine gets no new metadata replica; it asks again"
                        );
                    }
                    _ => {}
                }
                self.sleep(RETRY_INTERVAL).await;
            }
            std::future::pending().await
        };
        match race(superseded, self.until_dismissed(group)).await {
            Either::First((replica, founding)) => Ok(Some(self.renew(group, replica, &founding).await)),
            Either::Second(()) => {
                tracing::info!(
                    replica = group.number(),
                    "this metadata replica has no seat any more, and is removed"
                );
                seated::remove(group, &self.carrier).await.map(|()| None)
            }
        }
    }

    /// Replaces a stopped replica as soon as the disk allows it. A failed attempt has not voted, so the number stays good.
    async fn renew(&self, old: &Group<E>, replica: u64, founding: &Founding) -> Rc<Group<E>> {
        let mut last_error = String::new();
        loop {
            match group::renew(old, replica, founding, self.storage(), &self.carrier).await {
                Ok(group) => return group,
                Err(Refusal { message: error, .. }) if error != last_error => {
                    tracing::error!(
                        error,
                        "no new metadata replica can be made in system/; this engine tries again"
                    );
                    last_error = error;
                }
                Err(_) => {}
            }
            self.sleep(RETRY_INTERVAL).await;
        }
    }

    async fn until_dismissed(&self, group: &Group<E>) {
        let (env, replica) = (self.links.env(), group.number());
        let mut next_search = env.clock().now();
        loop {
            let Some(contacts) = self.system.contacts.seated() else {
                self.seated.notified().await;
                continue;
            };
            if contacts.generation > group.generation() {
                group.retire();
            }
            let seated = contacts.seat(self.own.rank).and_then(|seat| seat.replica);
            if seated != Some(replica) && !group.news().contains(&News::Forked) {
                if seated.is_none() && env.has_defect(EARLY_RETIREMENT) {
                    return;
                }
                match self.ask(SeatRequest::Has(replica)).await {
                    // The leader of an earlier generation does not know that this replica has taken over.
                    SeatAnswer::Remove
                        if contacts.generation >= group.generation()
                            && !group.news().contains(&News::Forked) =>
                    {
                        if seated > Some(replica) {
                            Host::of(env)
                                .await
                                .notify("MetadataWentBack", metadata::went_back(self.own.rank));
                        }
                        return;
                    }
                    SeatAnswer::Forgotten => group.stop_forked(),
                    _ => {}
                }
            } else if group.generation() > 0 && env.clock().now() >= next_search {
                self.links.engines().search().await;
                next_search = env.clock().now() + RIVAL_INTERVAL;
            }
            self.sleep(LOOK_INTERVAL).await;
        }
    }

    /// Starts the replica that is on media. Without one it waits for a seat, and makes its files.
    async fn take_seat(&self) -> Result<Option<Rc<Group<E>>>, Refusal> {
        let (env, Successor { rank, storage, life }) = (self.links.env(), self.own);
        let contacts = || self.system.contacts.seated().expect("a system keeps its seats");
        if let Some(group) = seated::open(env, contacts().founders, &self.carrier).await? {
            return Ok(Some(group));
        }
        loop {
            let contacts = contacts();
            // An empty founder must hear that the system exists.
            self.carrier.run(contacts.generation);
            if let Some(seat) = contacts.seat(rank) {
                let seat = Contact { addresses: over_network(&env.fabric().addresses()), ..*seat };
                if let SeatAnswer::Make(replica) = self.ask(SeatRequest::Lacks { seat, storage, life }).await
                {
                    tracing::info!(replica, "this engine gets a metadata replica");
                    return seated::make(env, replica, self.storage()).await.map(|()| None);
                }
            }
            self.sleep(LOOK_INTERVAL).await;
        }
    }

    async fn ask(&self, request: SeatRequest) -> SeatAnswer {
        if self.system.contacts.unstored().is_some() || self.links.is_leaving.get() {
            return SeatAnswer::Wait;
        }
        self.links.engines().ask_leader(procedure::SEAT, &request).await.unwrap_or(SeatAnswer::Wait)
    }

    /// Asks the leader for the number of a replica in a founder's place.
    async fn succeed(&self) -> Result<u64, Refusal> {
        // Most of the others may be away for longer than one question waits.
        loop {
            let refusal = match self.links.engines().ask_leader(procedure::SUCCEED, &self.own).await {
                Err(refusal) if refusal.status.retry_helps() && refusal.status != SEATED => refusal,
                answer => return answer,
            };
            tracing::warn!(
                error = refusal.message,
                "this engine has no copy of the metadata, and nobody gives it one; it tries again"
            );
            self.sleep(RETRY_INTERVAL).await;
        }
    }

    /// This engine's place among the founders, while that counts.
    fn founding(&self) -> Option<Founding> {
        let own = self.system.own.filter(|_| self.system.contacts.seated().is_none())?;
        Some(Founding { replica: own as u64 + 1, voters: (1..=self.system.replicas.len() as u64).collect() })
    }

    fn storage(&self) -> (MediaKind, Option<u64>) {
        (self.config.media.clone(), self.system.log_bytes)
    }

    async fn sleep(&self, time: Duration) {
        let clock = self.links.env().clock();
        clock.sleep_until(clock.now() + time).await;
    }
}
