//! What administrators hear of the engines of a system.

use daos_dsm::rpc::{
    cells::CellState,
    control::page,
    members::{MemberEntry, MemberState, Members, MembersRequest},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::group::Session;
use daos_xstream::Env;

use crate::system::{System, desk::Desk};

/// What there is to count of a system. Only who leads it knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SystemUsage {
    /// Whether this engine leads the services.
    pub leads: bool,
    /// Rises with every election.
    pub term: u64,
    /// Engines that serve.
    pub joined: u64,
    /// Engines without which the system goes on: silent ones, and those that were stopped. Drained ones count only with a metadata replica.
    pub missing: u64,
    /// Engines that an administrator has excluded.
    pub excluded: u64,
    /// All that has happened to engines.
    pub events: u64,
    /// How data is that has an erasure code.
    pub cells: CellState,
}

impl SystemUsage {
    /// What the engine on whose first xstream this is asked knows.
    pub fn of<E: Env>(env: &E) -> Self {
        let system = env.locals().get::<Desk<E>>().and_then(|desk| desk.system());
        system.map_or(Self::default(), |system| system.usage())
    }
}

impl crate::pool_service::MirrorLag {
    /// Those of all mirrored containers, if this engine leads the services. To be asked on its first xstream.
    pub fn all<E: Env>(env: &E) -> Vec<Self> {
        let system = env.locals().get::<Desk<E>>().and_then(|desk| desk.system());
        system.map_or_else(Vec::new, |system| system.service.containers.mirror_lags())
    }
}

impl<E: Env> System<E> {
    fn usage(&self) -> SystemUsage {
        let (gone, cells) = (self.roster.gone.borrow(), self.cells.cell_states());
        SystemUsage {
            leads: true,
            term: self.service.leadership.session.as_ref().map_or(0, Session::term),
            joined: self.roster.engines.borrow().values().filter(|member| member.is_in).count() as u64,
            missing: gone.keys().filter(|rank| !self.maintenance.is_retired(**rank)).count() as u64,
            excluded: self.service.reach.excluded.borrow().len() as u64,
            events: self.roster.chronicle.next_number() - 1,
            cells: CellState::of_all(
                self.roster.engines.borrow().keys().map(|rank| cells.get(rank).copied()),
            ),
        }
    }

    /// The engines, and what they are to the system.
    pub fn members(&self, request: &MembersRequest, bytes_max: usize) -> Result<Members, Refusal> {
        let (members, more) = page(self.member_entries(request.after)?, bytes_max);
        Ok(Members {
            leader: self.service.leadership.config.rank,
            replicas: self.seats.replica_count().max(1),
            members,
            more,
        })
    }

    /// The engines after a rank, or all. They are made as they are taken.
    pub(super) fn member_entries(
        &self,
        after: Option<u32>,
    ) -> Result<impl Iterator<Item = MemberEntry>, Refusal> {
        self.cells.list_cell_holders()?;
        let (engines, gone) = (self.roster.engines.borrow(), self.roster.gone.borrow());
        let state_of = move |rank: u32| match (self.roster.is_excluded(rank), engines.get(&rank)) {
            (true, _) => MemberState::AdminExcluded,
            (false, Some(member)) if member.is_in => MemberState::Joined,
            (false, Some(_)) => MemberState::Starting,
            (false, None) => match gone.get(&rank) {
                Some(true) => MemberState::Stopped,
                Some(false) if self.roster.apart.borrow().contains(&rank) => MemberState::Apart,
                Some(false) => MemberState::Excluded,
                None if self.roster.chronicle.has_stopped(rank) => MemberState::Stopped,
                None => MemberState::Starting,
            },
        };
        let (taken, copies, cells) =
            (self.accounts.bytes_taken(), self.steering.status.copies_by_home(), self.cells.cell_states());
        let mut storages = (*self.register.engines()?).clone();
        storages
            .extend(self.roster.engines.borrow().iter().map(|(rank, member)| (*rank, member.join.storage)));
        let entries = storages.into_iter().filter(move |(rank, _)| Some(*rank) > after);
        Ok(entries.map(move |(rank, storage)| {
            let state = if storage.is_nil() { MemberState::Awaited } else { state_of(rank) };
            MemberEntry {
                rank,
                storage,
                state,
                replica: self.seats.replica_of(rank),
                copies: copies.get(&rank).cloned().unwrap_or_default(),
                drain: self.maintenance.drain_of(rank),
                cells: cells.get(&rank).copied(),
                is_rebuild_stopped: self.roster.wishes.of(rank).is_stopped,
                room: self.accounts.room_of(rank, &taken),
            }
        }))
    }
}
