//! What the leader knows of history that has gone before its time. None of it is stored but the notices.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::{
    access::Capabilities,
    rpc::{
        control::{ContainerKind, History, Label},
        cuts::{Cut, CutCause, HistoryReach},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_types::Epoch;
use daos_xstream::{Clock, Env, sync::Notify};
use uuid::Uuid;

use super::{Ask, pools::Pools, state::PoolState, time_of_day::TimeOfDay};

/// The cuts of all containers.
pub struct Cuts<E: Env> {
    env: E,
    time: Rc<TimeOfDay<E>>,
    pools: Rc<Pools<E>>,
    /// The texts of notices to come, by container.
    untold: RefCell<BTreeMap<Uuid, String>>,
    noted: Notify,
}

impl<E: Env> Cuts<E> {
    pub fn new(env: &E, time: &Rc<TimeOfDay<E>>, pools: &Rc<Pools<E>>) -> Rc<Self> {
        let (untold, noted) = Default::default();
        Rc::new(Self { env: env.clone(), time: time.clone(), pools: pools.clone(), untold, noted })
    }

    /// A quota has left a container so many milliseconds of history.
    pub fn note_shortened(&self, pool: &PoolState<E>, container: Uuid, keep_ms: u64) {
        let oldest = Epoch(self.time.epoch_now().0.saturating_sub(keep_ms));
        let kept =
            pool.tables.borrow().containers.get(&container).and_then(|state| state.settings.history.kept());
        if kept.is_some_and(|kept| kept > Duration::from_millis(keep_ms)) {
            self.note(pool, container, Cut::Moments(oldest), CutCause::Quota);
        }
    }

    /// Remembers the cause of a cut, and prepares its notice.
    pub fn note(&self, pool: &PoolState<E>, container: Uuid, cut: Cut, cause: CutCause) {
        let tables = pool.tables.borrow();
        let keeps = |kept: Duration| !kept.is_zero();
        let Some(state) = tables
            .containers
            .get(&container)
            .filter(|state| state.settings.history.kept().is_some_and(keeps))
        else {
            return;
        };
        state.sharing.last_cut.set(Some((self.env.clock().now(), cause)));
        let age = |epoch: Epoch| {
            History::Seconds(self.time.epoch_now().0.saturating_sub(epoch.0).div_ceil(1000).max(1))
        };
        let left = match cut {
            _ if state.settings.kind != ContainerKind::Timed => "its oldest epochs are gone".to_owned(),
            Cut::Large(epoch) => {
                format!(
                    "files of over 1 MiB may lack their data before {} ago; names and small files go next",
                    age(epoch)
                )
            }
            Cut::Moments(epoch) => format!("it reaches back {}", age(epoch)),
        };
        let (why, remedy) = match cause {
            CutCause::Quota => ("a quota is reached", "raise the quota"),
            _ => ("the pool is nearly full", "run dmg pool resize"),
        };
        let name =
            |label: &Option<Label>, uuid: Uuid| label.as_ref().map_or(uuid.to_string(), ToString::to_string);
        let (pool, label) = (name(&tables.record.label, pool.uuid), name(&state.record.label, container));
        let text = format!(
            "the history of container {pool}/{label} ({container}) was cut, because {why}: {left}. To keep more, remove something or {remedy}"
        );
        self.untold.borrow_mut().insert(container, text);
        self.noted.notify_one();
    }

    /// The next cut to be told, with its container.
    pub async fn next_notice(&self) -> (Uuid, String) {
        loop {
            if let Some(next) = self.untold.borrow_mut().pop_first() {
                return next;
            }
            self.noted.notified().await;
        }
    }

    /// Answers [`REACH`](daos_dsm::rpc::container::REACH).
    pub async fn reach(&self, ask: &Ask<E>) -> Result<HistoryReach, Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::GET_PROPERTIES)?;
        let (sharing, kept) = {
            let mut tables = pool.tables.borrow_mut();
            let state = tables.container(container)?;
            (state.sharing.clone(), state.settings.history.kept())
        };
        let round = async { pool.targets_for(container).whole_from(pool.uuid, container).await };
        let whole_from = sharing.whole_from.shared((&self.env, &pool), Duration::ZERO, round).await?;
        let counts = |(at, _): &(_, _)| kept.is_none_or(|kept| self.env.clock().now().since(*at) < kept);
        Ok(HistoryReach { whole_from, cause: sharing.last_cut.get().filter(counts).map(|(_, cause)| cause) })
    }
}
