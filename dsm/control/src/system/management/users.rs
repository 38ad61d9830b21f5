//! Management procedures about users: their keys, quotas and budgets of metadata.

use daos_dsm::rpc::{
    control::page,
    management,
    members::EventsRequest,
    node_keys::{NodeAdd, NodeRevoke},
    quotas::{BudgetSet, QuotaList, QuotaSet},
    s3::S3Request,
    users::{UserAdd, UserList, UserRevoke},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;

use crate::{
    pool_service::{Ask, answer},
    system::System,
};

impl<E: Env> System<E> {
    /// The reply, or `None` for a procedure of another group.
    pub(super) async fn manage_users(&self, ask: &Ask<E>) -> Result<Option<Vec<u8>>, Refusal> {
        let reply = match ask.procedure {
            management::USER_ADD => {
                let request: UserAdd = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.keys.user_add(&request, ask.request()).await?)
            }
            management::USER_LIST => {
                let request: UserList = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.keys.users(&request, ask.responder.body_bytes_max())?)
            }
            management::USER_REVOKE => {
                let request: UserRevoke = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.keys.user_revoke(&request, ask.request()).await?)
            }
            management::NODE_ADD => {
                let request: NodeAdd = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.keys.node_add(request, ask.request()).await?)
            }
            management::NODE_LIST => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.keys.nodes(request.after, ask.responder.body_bytes_max())?)
            }
            management::NODE_REVOKE => {
                let request: NodeRevoke = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.keys.node_revoke(&request, ask.request()).await?)
            }
            management::S3 => {
                let (identity, request) = ask.body()?;
                self.administrator(ask, identity)?;
                if matches!(request, S3Request::AddKey(_)) {
                    self.check_own_key(ask, "makes no other key")?;
                }
                self.service.s3.serve(ask, request).await
            }
            management::S3_USERS => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                let users = self.service.s3.users()?.into_iter();
                self.service.s3.keys_settled().await?;
                let rest = users.filter(|(uid, _)| Some(u64::from(*uid)) > request.after);
                answer(&page(rest, ask.responder.body_bytes_max()))
            }
            management::QUOTA_SET => {
                let request: QuotaSet = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&Box::pin(self.service.quotas.set(ask, &request)).await?)
            }
            management::QUOTA_LIST => {
                let request: QuotaList = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&Box::pin(self.service.quotas.list(ask, &request)).await?)
            }
            management::BUDGET_SET => {
                let request: BudgetSet = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.service.quotas.budget_set(ask, &request).await?)
            }
            management::BUDGET_QUERY => answer(&self.service.quotas.budget_query(ask).await?),
            _ => return Ok(None),
        };
        reply.map(Some)
    }
}
