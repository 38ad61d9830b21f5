//! The leader's task that carries the [plan](super::plan) out, and keeps the contacts fresh.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::{contacts::Contact, notices::Finding};
use daos_dsm_base::{engines::over_network, refusal::Refusal};
use daos_dsm_rdb::group::{MemberChange, Session, canaries::EARLY_RETIREMENT};
use daos_xstream::{Class, Clock, Env, Spawn, race};

use super::{
    Record, Seats,
    plan::{self, Role, Step, View},
};
use crate::system::membership::{Member, listed};

const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a hand-over that has failed, or an error. No change is committed during a hand-over.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Engines without a seat that the contacts name.
const OTHERS: usize = 8;

fn contact_of(member: &Member) -> Contact {
    let addresses = member.join.targets.first().map(|all| over_network(all)).unwrap_or_default();
    Contact { rank: member.join.rank, addresses, replica: None }
}

impl<E: Env> Seats<E> {
    /// Starts the task, if the system has seats.
    pub fn keep_seats(self: &Rc<Self>) {
        if self.is_seated() && !self.is_kept.replace(true) {
            let seats = self.clone();
            self.service.env.scheduler().spawn(Class::Service, "keep the seats", async move {
                let _ = race(seats.service.leadership.over(), seats.move_replicas()).await;
            });
        }
    }

    async fn move_replicas(&self) {
        let clock = self.service.env.clock();
        loop {
            let pause =
                self.publish_seats().await.and_then(|()| self.step_seats()).unwrap_or_else(|refusal| {
                    tracing::warn!(error = refusal.message, "the metadata replicas cannot move now");
                    RETRY_INTERVAL
                });
            clock.sleep_until(clock.now() + pause).await;
        }
    }

    /// Takes one step, and returns the pause before the next.
    fn step_seats(&self) -> Result<Duration, Refusal> {
        let ((session, system), before) = (self.of_several()?, self.seat_record()?);
        // After a crash this engine has to find the members that it adds.
        let is_known =
            self.published.get().0 == before.contacts.version && system.contacts.unstored().is_none();
        if session.is_changing() || !is_known {
            return Ok(STEP_INTERVAL);
        }
        let (mut record, mut heirs) = (before.clone(), Vec::new());
        match self.next_step(session, &record) {
            Step::Change(MemberChange::Leave(replica)) if replica == session.number() => {
                heirs = session.voters()
            }
            Step::Change(MemberChange::Leave(_))
                if self.service.env.has_defect(EARLY_RETIREMENT)
                    && record.contacts.seats.len() > record.wanted.len() =>
            {
                record.contacts.seats.retain(|seat| record.wanted.contains(&seat.rank));
            }
            Step::Change(change) => session.change(change)?,
            Step::Delete(rank) => {
                let replica = record.contacts.seat(rank).and_then(|seat| seat.replica);
                assert!(
                    replica.is_none_or(|replica| !session.voters().contains(&replica)),
                    "a voter keeps its seat"
                );
                record.contacts.seats.retain(|seat| seat.rank != rank);
            }
            Step::Resign(wanted) => heirs = wanted,
            Step::Done | Step::Wait => {}
        }
        self.refresh_contacts(&mut record)?;
        if record != before {
            self.store_seats(record)?;
        }
        if heirs.is_empty() {
            return Ok(STEP_INTERVAL);
        }
        session.resign_to(heirs);
        Ok(RETRY_INTERVAL)
    }

    fn views(&self, session: &Session<E>, record: &Record) -> Vec<View> {
        let (voters, learners, current) = (session.voters(), session.learners(), session.current());
        let view = |&Contact { rank, replica, .. }: &Contact| {
            let role = match replica {
                None => Role::Vacant,
                Some(replica) if voters.contains(&replica) => Role::Votes,
                Some(replica) if learners.contains(&replica) => Role::Learns,
                Some(_) => Role::Outside,
            };
            let (replica, stops) = (
                replica.unwrap_or(0),
                self.roster.incarnation(rank).is_some_and(|life| self.roster.has_to_stop(rank, life)),
            );
            View {
                rank,
                replica,
                role,
                is_wanted: record.wanted.contains(&rank),
                runs: current.contains(&replica) && !stops,
            }
        };
        record.contacts.seats.iter().map(view).collect()
    }

    pub(super) fn next_step(&self, session: &Session<E>, record: &Record) -> Step {
        let (seats, members) = (self.views(session, record), [session.voters(), session.learners()].concat());
        let lost = members.into_iter().find(|member| seats.iter().all(|seat| seat.replica != *member));
        plan::next(&seats, lost, session.number())
    }

    /// Where an engine is that has joined.
    pub(super) fn contact(&self, rank: u32) -> Option<Contact> {
        self.roster.engines.borrow().get(&rank).filter(|member| member.is_in).map(contact_of)
    }

    /// Follows changed addresses, and replaces the other engines that are on their way out.
    fn refresh_contacts(&self, record: &mut Record) -> Result<(), Refusal> {
        let (storages, mut others) = (self.register.engines()?, std::mem::take(&mut record.contacts.others));
        let stays = |rank: u32| {
            record.contacts.seat(rank).is_none()
                && !self.roster.wishes.of(rank).is_drained
                && storages.get(&rank).is_some_and(|storage| !storage.is_nil())
        };
        others.retain(|other| stays(other.rank));
        // The newest engines are likely to stay longest.
        for (rank, member) in self.roster.engines.borrow().iter().rev() {
            if others.len() >= OTHERS {
                break;
            }
            if member.is_in && stays(*rank) && others.iter().all(|other| other.rank != *rank) {
                others.push(contact_of(member));
            }
        }
        for contact in record.contacts.seats.iter_mut().chain(&mut others) {
            if let Some(now) = self.contact(contact.rank) {
                contact.addresses = now.addresses;
            }
        }
        record.contacts.others = others;
        Ok(())
    }

    /// What `dmg system check` says of the seats.
    pub fn seat_findings(&self) -> Option<Finding> {
        let (session, record) = (self.service.leadership.session.as_ref()?, self.seat_record().ok()?);
        let seats = self.views(session, &record);
        let late: Vec<u32> =
            seats.iter().filter(|seat| seat.is_wanted && !seat.runs).map(|seat| seat.rank).collect();
        let mut text = format!("the metadata is moving to the engines {}", listed(&record.wanted));
        if !late.is_empty() {
            text += &format!(
                ", and waits for engine {}; if that lasts, see its log or choose others with dmg system set-replicas",
                listed(&late)
            );
        }
        (self.next_step(session, &record) != Step::Done).then(|| Finding::warning(&text))
    }
}
