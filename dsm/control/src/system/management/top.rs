//! What is busiest on all targets, for administrators.
//!
//! # Invariant
//!
//! * Those who ask for the same rows of all engines share a round.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::rpc::{
    control::{Label, encode},
    gather::Inquiry,
    top::{Busiest, BusyContainer, Subject, Top, TopBy},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::Host;
use daos_xstream::{Env, both};
use uuid::Uuid;

use crate::{pool_service::Rounds, system::System};

/// The rounds for each kind of rows.
#[derive(Default)]
pub struct TopRounds(RefCell<BTreeMap<TopBy, Rc<Rounds<Busiest>>>>);

impl<E: Env> System<E> {
    /// Counts a request to the services for the client of its handle, while somebody watches. False: that is still to do.
    pub(in crate::system) fn count_call(&self, handle: Uuid) -> bool {
        let Some(host) = self.service.env.locals().get::<Host<E>>().filter(|host| host.is_watched()) else {
            return true;
        };
        let found = self.service.clients.of_handle(handle);
        found.map(|(client, place)| host.count_service_call(handle, place, client)).is_some()
    }

    /// The busiest of some engines, or of all, as far as they fit into so many bytes.
    pub(super) async fn top_by(
        &self,
        by: TopBy,
        ranks: &[u32],
        bytes_max: usize,
    ) -> Result<Busiest, Refusal> {
        let mut busiest = self.busiest(by, ranks).await?;
        loop {
            let places = Vec::from_iter(busiest.rows().into_iter().filter_map(|row| row.subject.container()));
            busiest.names =
                places.into_iter().map(|place| (place, self.busy_container(place).name())).collect();
            if encode(&busiest).len() <= bytes_max {
                return Ok(busiest);
            }
            let longer = [&mut busiest.measured, &mut busiest.reported]
                .into_iter()
                .max_by_key(|ranking| ranking.rows.len());
            longer.and_then(|ranking| ranking.rows.pop()).expect("a message has room for an empty list");
        }
    }

    /// The busiest users and containers, as targets have measured them.
    pub(super) async fn top(&self) -> Result<Top, Refusal> {
        let (users, containers) =
            both(self.busiest(TopBy::User, &[]), self.busiest(TopBy::Container, &[])).await;
        let (users, containers, mut top) = (users?, containers?, Top::default());
        top.silent_targets = users.silent_targets.max(containers.silent_targets);
        top.measuring_targets = users.measuring_targets.max(containers.measuring_targets);
        for row in users.measured.rows.into_iter().chain(containers.measured.rows) {
            match row.subject {
                Subject::User(uid) => top.users.push((uid, row.rates)),
                Subject::Container(place) => {
                    top.containers.push_mut(self.busy_container(place)).rates = row.rates
                }
                _ => {}
            }
        }
        Ok(top)
    }

    async fn busiest(&self, by: TopBy, ranks: &[u32]) -> Result<Busiest, Refusal> {
        if !ranks.is_empty() {
            if self.service.leadership.is_wide {
                self.roster.check_known(ranks)?;
            }
            return Ok(self.round(by, ranks).await);
        }
        let rounds = self.top_rounds.0.borrow_mut().entry(by).or_default().clone();
        rounds.always_shared(&self.service.env, Duration::ZERO, async { Ok(self.round(by, &[]).await) }).await
    }

    async fn round(&self, by: TopBy, ranks: &[u32]) -> Busiest {
        let (stops, targets): (Vec<_>, Vec<_>) = {
            let engines = self.roster.engines.borrow();
            let asked = engines
                .values()
                .filter(|member| member.is_in && (ranks.is_empty() || ranks.contains(&member.join.rank)));
            asked.map(|member| (member.stop(), member.join.targets.len() as u32)).unzip()
        };
        let inquiry =
            Inquiry::Load { by, administrators: self.service.leadership.config.administrators.clone() };
        let (gathered, mut busiest) = (self.roster.gather(&inquiry, stops).await, Busiest::default());
        (busiest.measured, busiest.reported) = (gathered.measured.listed(), gathered.reported.listed());
        busiest.silent_targets = targets.into_iter().sum::<u32>().saturating_sub(gathered.targets);
        busiest.measuring_targets = gathered.measuring_targets;
        busiest
    }

    fn busy_container(&self, (pool, container): (Uuid, Uuid)) -> BusyContainer {
        let labels = self.service.pools.served().get(&pool).map(|state| {
            let tables = state.tables.borrow();
            let label: Option<Label> =
                tables.containers.get(&container).and_then(|state| state.record.label.clone());
            (tables.record.label.clone(), label)
        });
        let mut entry = BusyContainer::default();
        (entry.pool, entry.container, (entry.pool_label, entry.label)) =
            (pool, container, labels.unwrap_or_default());
        entry
    }
}
