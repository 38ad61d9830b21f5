//! What administrators and engines ask the leader about seats.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::{
    contacts::{Contact, SeatAnswer, SeatProgress, SeatRequest},
    engine::Successor,
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::group::{
    canaries::REUSED_NUMBER,
    numbers::{self, PLACES},
};
use daos_xstream::{Address, Clock, Env, rpc::Status};
use uuid::Uuid;

use super::{SEATED, Seats, plan::Step};
use crate::system::membership::listed;

/// In this time every running engine renews its lease, and stores the contacts of which it hears then.
const SPREADING: Duration = Duration::from_millis(750);

impl<E: Env> Seats<E> {
    /// Begins to move the metadata to these engines, if some are named. The caller settles it.
    pub fn set_replicas(
        self: &Rc<Self>,
        ranks: Option<Vec<u32>>,
        request: u64,
    ) -> Result<SeatProgress, Refusal> {
        let (session, _) = self.of_several()?;
        if let Some(ranks) = ranks {
            self.service
                .admission
                .change_system_once(request, || self.want_seats(ranks, "an administrator"))?;
            self.keep_seats();
        }
        let (wanted, (version, since)) = (self.wanted_seats(), self.published.get());
        let record = self.seat_record().ok();
        let step = record.as_ref().map_or(Step::Done, |record| self.next_step(session, record));
        let has_spread = record.is_none_or(|record| {
            record.contacts.version == version && self.service.env.clock().now() > since + SPREADING
        });
        let away = wanted
            .iter()
            .copied()
            .find(|rank| step == Step::Wait && self.roster.gone.borrow().contains_key(rank));
        Ok(SeatProgress { wanted, away, is_done: step == Step::Done && !session.is_changing() && has_spread })
    }

    /// `cause` begins the text of the event.
    pub(super) fn want_seats(&self, mut ranks: Vec<u32>, cause: &str) -> Result<(), Refusal> {
        let invalid = |text: &str| Err(Refusal::new(Status::INVALID, text));
        ranks.sort_unstable();
        if !matches!(ranks.len(), 1 | 3 | 5) || ranks.windows(2).any(|pair| pair[0] == pair[1]) {
            return invalid("name 1, 3 or 5 different engines: more than half of them have to run");
        }
        self.roster.check_known(&ranks)?;
        let mut record = match self.seat_record() {
            Ok(record) if record.wanted == ranks => return self.store_seats(record),
            Ok(record) => record,
            Err(_) => {
                // By its oldest storage, so that metadata from a backup finds the same name again.
                let name = self.register.engines()?.values().copied().find(|storage| !storage.is_nil());
                self.first_record(
                    name.unwrap_or(self.service.leadership.config.storage),
                    self.founders(),
                    self.of_several()?.0.generation(),
                )?
            }
        };
        for &rank in &ranks {
            match self.contact(rank) {
                None if self.roster.is_unknown(rank) => {
                    return Err(Refusal::new(
                        Status::TRY_AGAIN,
                        format!("engine {rank} has not reported yet"),
                    ));
                }
                None => {
                    return invalid(&format!("engine {rank} has not joined; start it, or name another one"));
                }
                Some(_) if record.contacts.seat(rank).is_some() => {}
                Some(_) if self.roster.wishes.of(rank).is_drained => {
                    return invalid(&format!(
                        "engine {rank} is drained, and may be switched off; reintegrate it, or name another one"
                    ));
                }
                Some(contact) => record.contacts.seats.push(contact),
            }
        }
        if record.contacts.seats.len() as u64 >= PLACES {
            return invalid("too many earlier moves have not ended; name engines that vote already");
        }
        let text = format!("{cause} moves the metadata to the engines {}", listed(&ranks));
        record.wanted = ranks;
        self.store_seats(record)?;
        self.roster.chronicle.notify(self.service.leadership.config.rank, "ReplicasSet", &text);
        Ok(())
    }

    /// Tells an engine what to do about its replica.
    pub async fn answer_seat(&self, request: SeatRequest) -> Result<SeatAnswer, Refusal> {
        let answer = match request {
            SeatRequest::Has(replica) => self.judge_replica(replica)?,
            SeatRequest::Lacks { seat, storage, life } => self.number_seat(seat, storage, life)?,
        };
        self.of_several()?.0.settled().await?;
        Ok(answer)
    }

    fn judge_replica(&self, replica: u64) -> Result<SeatAnswer, Refusal> {
        let ((session, _), record) = (self.of_several()?, self.seat_record()?);
        let is_needed = record.contacts.seats.iter().any(|seat| seat.replica == Some(replica))
            || session.voters().contains(&replica);
        Ok(if is_needed || replica >= numbers::floor(session.generation() + 1) {
            SeatAnswer::Wait
        } else if replica > record.last_number {
            SeatAnswer::Forgotten
        } else {
            SeatAnswer::Remove
        })
    }

    /// Each start of an engine that makes a replica gets a new number: the replica before may have voted.
    fn number_seat(&self, asking: Contact, storage: Uuid, life: Uuid) -> Result<SeatAnswer, Refusal> {
        let (mut record, rank) = (self.seat_record()?, asking.rank);
        let is_copy = rank == self.service.leadership.config.rank
            || self.contact(rank).is_some_and(|there| there.addresses != asking.addresses);
        if is_copy || !record.wanted.contains(&rank) || self.register.engines()?.get(&rank) != Some(&storage)
        {
            return Ok(SeatAnswer::Wait);
        }
        let contacts = &mut record.contacts;
        match contacts.seat(rank).and_then(|seat| seat.replica) {
            Some(replica)
                if record.lives.get(&rank) == Some(&life) || self.service.env.has_defect(REUSED_NUMBER) =>
            {
                return Ok(SeatAnswer::Make(replica));
            }
            // A late request of an earlier start would take the seat from a replica that runs.
            replica if replica != asking.replica => return Ok(SeatAnswer::Wait),
            _ => contacts.seats.retain(|seat| seat.rank != rank),
        }
        let taken: Vec<u64> = contacts
            .seats
            .iter()
            .filter_map(|seat| Some(numbers::place(seat.replica?, contacts.founders)))
            .collect();
        let place =
            (1..PLACES).find(|place| !taken.contains(place)).expect("there are fewer seats than places");
        let replica = numbers::next(record.last_number, place);
        contacts.seats.push(Contact { replica: Some(replica), ..asking });
        record.last_number = replica;
        record.lives.insert(rank, life);
        self.store_seats(record).map(|()| SeatAnswer::Make(replica))
    }

    /// The number of a replica in the place of a founder.
    pub async fn succeed(&self, asking: &Successor) -> Result<u64, Refusal> {
        match self.is_seated() {
            true => Err(Refusal::new(SEATED, "the server files no longer say where the metadata is")),
            false => self.register.succeed(asking, self.founders()).await,
        }
    }

    /// The rank of a storage. A new one at the address of a seat gets that seat's rank.
    pub async fn enrol(&self, (storage, addresses): (Uuid, Vec<Address>)) -> Result<u32, Refusal> {
        let Ok(record) = self.seat_record() else {
            return self.register.enrol(storage, self.founders()).await;
        };
        let engines = self.register.engines()?;
        let is_there = |seat: &&Contact| seat.addresses.iter().any(|address| addresses.contains(address));
        match record
            .contacts
            .seats
            .iter()
            .find(is_there)
            .filter(|_| !engines.values().any(|known| *known == storage))
        {
            None => self.register.enrol(storage, 0).await,
            Some(&Contact { rank, .. }) if engines.get(&rank).is_some_and(Uuid::is_nil) => {
                self.register.claim(rank, storage).await.map(|()| rank)
            }
            Some(Contact { rank, .. }) => {
                let text = format!(
                    "this storage is new, and its address is that of engine {rank}; if that is lost, dmg system replace {rank} gives its rank to this one"
                );
                Err(Refusal::new(Status::EXISTS, text))
            }
        }
    }
}
