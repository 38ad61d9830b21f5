//! Management procedures about engines, their drives and seats, and the properties and time of the system.

use daos_dsm::rpc::{
    clocks::SetTime,
    contacts::SetReplicas,
    management,
    members::{MembersExclude, MembersRebuild, MembersReplace, MembersStop, PrepareStop},
    node::NodeCall,
    properties::PropertiesRequest,
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;

use crate::{
    pool_service::{Ask, answer},
    system::System,
};

impl<E: Env> System<E> {
    /// The reply, or `None` for a procedure of another group.
    pub(super) async fn manage_engines(&self, ask: &Ask<E>) -> Result<Option<Vec<u8>>, Refusal> {
        let reply = match ask.procedure {
            management::MEMBERS_STOP => {
                let request: MembersStop = ask.body()?;
                self.administrator(ask, request.identity)?;
                self.check_own_key(ask, "stops no engine")?;
                answer(&self.maintenance.stop_engines(&request, ask.request()).await?)
            }
            management::CHECK_FEATURE_LEVEL => answer(&self.roster.check_level_for_client(ask.body()?)?),
            management::PREPARE_STOP => {
                let request: PrepareStop = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.maintenance.prepare_stop(&request.ranks).await?)
            }
            management::MEMBERS_EXCLUDE => {
                let request: MembersExclude = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.maintenance.exclude(&request, ask.request()).await?)
            }
            management::MEMBERS_REPLACE | management::MEMBERS_REPLACE_FORCED => {
                let request: MembersReplace = ask.body()?;
                self.administrator(ask, request.identity)?;
                let force = ask.procedure == management::MEMBERS_REPLACE_FORCED;
                answer(&self.maintenance.give_up(request.rank, force, ask.request()).await?)
            }
            management::MEMBERS_REMOVE => {
                let request: MembersReplace = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.maintenance.remove(&request).await?)
            }
            management::MEMBERS_REBUILD => {
                let request: MembersRebuild = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.maintenance.rebuild(&request.wish, ask.request()).await?)
            }
            management::NODE | management::RESHAPE => {
                let NodeCall { identity, rank, request } = ask.body()?;
                self.administrator(ask, identity)?;
                answer(&self.offers.node_request(rank, request).await?)
            }
            management::SET_REPLICAS => {
                let request: SetReplicas = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.seats.set_replicas(request.ranks, ask.request())?)
            }
            management::ALL_PROPERTIES => {
                let request: PropertiesRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&(
                    self.properties.update(request.change, ask.request())?,
                    self.roster.timeout.seconds(),
                    self.properties.resync_rate(),
                ))
            }
            management::SET_TIME => {
                let request: SetTime = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.clocks.set_time(request.wall_ms).await?)
            }
            _ => return Ok(None),
        };
        reply.map(Some)
    }
}
