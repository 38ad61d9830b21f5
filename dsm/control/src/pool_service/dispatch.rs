//! Hands each request, and each question of a target, to the part that answers it.

use daos_dsm::{
    access::Resource,
    alias::alias_of,
    rpc::{
        container, pool,
        target::{Advice, Question},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};

use super::{Ask, PoolService, answer, credits::for_vpool};

impl<E: Env> PoolService<E> {
    /// Answers a request to the pool module.
    pub async fn pool(&self, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        match ask.procedure {
            pool::CONNECT | pool::CONNECT_DESCRIBED => self.handles.connect(ask).await,
            pool::DESCRIBE => answer(&self.handles.describe(ask).await?),
            pool::DISCONNECT => answer(&self.handles.disconnect_own(ask).await?),
            pool::QUERY | pool::QUERY_SPACE => answer(&self.queries.pool(ask).await?),
            pool::SPACE => answer(&Box::pin(self.surveyor.space_summary(ask)).await?),
            pool::LIST_CONTAINERS => answer(&self.containers.list(ask).await?),
            pool::EVICT => answer(&self.handles.evict(ask).await?),
            pool::SET_ACL => answer(&self.properties.set_pool_acl(ask).await?),
            pool::SWAP_ACL => answer(&self.properties.swap_acl(ask, Resource::Pool).await?),
            pool::QUOTAS => answer(&Box::pin(self.quotas.own_quotas(ask)).await?),
            pool::GET_ACL => answer(&self.properties.pool_acl(ask).await?),
            pool::ATTRIBUTES_SET => answer(&self.properties.set_pool_attributes(ask).await?),
            pool::ATTRIBUTES_GET => answer(&self.properties.pool_attributes(ask).await?),
            _ => Err(Status::NO_SUCH_PROCEDURE.into()),
        }
    }

    /// Answers a request to the container module.
    pub async fn container(&self, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        match ask.procedure {
            container::CREATE_LEVELLED | container::CREATE_COPY => {
                answer(&self.containers.create(ask).await?)
            }
            container::DESTROY => answer(&self.containers.destroy(ask).await?),
            container::LOOKUP => answer(&self.containers.find(ask).await?),
            container::EXPORT => answer(&self.s3.export(ask).await?),
            container::QUOTAS => answer(&Box::pin(self.quotas.container_quotas(ask)).await?),
            container::CREDIT => answer(&Box::pin(self.credits.serve(ask)).await?),
            container::ORIGIN => answer(&self.queries.container_origin(ask).await?),
            container::INFO => answer(&self.queries.container_info(ask).await?),
            container::OPEN
            | container::OPEN_LEVELLED
            | container::OPEN_CLAIMED
            | container::OPEN_WITH_MODE => {
                let (opened, levels, standing) = self.handles.open(ask).await?;
                match ask.procedure {
                    container::OPEN => answer(&(opened, levels, standing)),
                    _ => answer(&(opened, levels)),
                }
            }
            container::SETTLE => answer(&Box::pin(self.epochs.settled_epoch(ask)).await?),
            container::SNAPSHOT_IDENTITY => answer(&self.epochs.snapshot_identity(ask).await?),
            container::COPY_GET_WHOLE => answer(&self.containers.copy_get(ask).await?),
            container::CLOCK_LOG => answer(&self.epochs.clock_reply(ask).await?),
            container::COPY_SET => answer(&self.containers.copy_set(ask).await?),
            container::FORGET_NOTES => answer(&self.containers.forget_notes(ask).await?),
            container::CLOSE => answer(&self.handles.close_own(ask).await?),
            container::QUERY => answer(&self.queries.container(ask).await?),
            container::REACH => answer(&self.cuts.reach(ask).await?),
            container::RECOUNT => answer(&self.surveyor.recount(ask).await?),
            container::EPOCH_COMMIT => answer(&self.epochs.commit(ask).await?),
            container::SNAPSHOT_LIST => answer(&self.epochs.snapshot_list(ask).await?),
            container::SNAPSHOT_CREATE => answer(&self.epochs.snapshot_create(ask).await?),
            container::PROPERTIES_SET => answer(&self.properties.set(ask).await?),
            container::GET_ACL | container::ACL_TO_EDIT => answer(&self.properties.container_acl(ask).await?),
            container::SET_ACL => answer(&self.properties.set_container_acl(ask).await?),
            container::SWAP_ACL => answer(&self.properties.swap_container_acl(ask).await?),
            container::SET_OWNER => answer(&self.properties.set_owner(ask).await?),
            container::ATTRIBUTES_SET => answer(&self.properties.set_container_attributes(ask).await?),
            container::ATTRIBUTES_GET => answer(&self.properties.container_attributes(ask).await?),
            container::CLOSE_OTHERS => answer(&self.handles.close_others(ask).await?),
            container::HOLDERS => answer(&self.clients.holders(ask).await?),
            container::HANDLES_CLOSED => answer(&self.handles.handles_closed(ask).await?),
            procedure => {
                let (pool, container) = self.epochs.serve(ask, procedure).await?;
                answer(&self.handles.settled_state(&pool, container, ask.handle).await?)
            }
        }
    }

    /// Answers a target.
    pub async fn advise(&self, question: Question) -> Result<Advice, Refusal> {
        match question {
            Question::Handle(handle) => self.handles.lookup(handle, None).await,
            Question::HandleFor { handle, vpool } => self.handles.lookup(handle, Some(vpool)).await,
            Question::Blocks(skip) => self.blocks.advise(skip).await,
            Question::Rewrite { handle, epoch } => {
                self.epochs.rewrite(handle, epoch)?;
                // Another leader would go on taking the epoch for flushed.
                self.leadership.leads_still().await?;
                Ok(Advice::Granted)
            }
            Question::History { pool, container, keep_ms_max, now } => {
                self.epochs.history_to_drop(pool, container, keep_ms_max, now).await.map(Advice::Aggregate)
            }
            Question::Hollow { pool, container, now } => {
                self.epochs.history_to_hollow(pool, container, now).await.map(Advice::Aggregate)
            }
            Question::Cut { pool, container, cut, cause } => {
                let pool = self.pools.served().get(&pool).cloned().ok_or(Status::TRY_AGAIN)?;
                self.cuts.note(&pool, container, cut, cause);
                Ok(Advice::Granted)
            }
            Question::Allowance { pool, container, asker } => {
                let pool = self.pools.served().get(&pool).cloned().ok_or(Status::NOT_FOUND)?;
                self.quotas.renew_allowances(&pool, container, asker, None).await.map_err(for_vpool)?;
                Ok(Advice::Granted)
            }
            Question::Loan { pool, container, asker, cost } => {
                let pool = self.pools.served().get(&pool).cloned().ok_or(Status::NOT_FOUND)?;
                self.quotas.renew_allowances(&pool, container, asker, Some(cost)).await.map_err(for_vpool)?;
                Ok(Advice::Granted)
            }
            Question::Margin { pool, room } => {
                let pool = self.pools.served().get(&pool).cloned().ok_or(Status::TRY_AGAIN)?;
                self.recalls.lower_margin(&pool, room).await.map(Advice::Margin).map_err(for_vpool)
            }
            Question::Draw { pool, handle, draw, insists } => {
                let pool = self.pools.served().get(&pool).cloned().ok_or(Status::TRY_AGAIN)?;
                self.credits.draw(&pool, handle, draw, insists).await.map(Advice::Drawn).map_err(for_vpool)
            }
            Question::Closed { pool, container, handles } => {
                self.handles.closed_among(pool, container, handles).await.map(Advice::Closed)
            }
            Question::Evict { pool, handle } => {
                let pool = self.pools.served().get(&pool).cloned().ok_or(Status::TRY_AGAIN)?;
                tracing::warn!(handle = %alias_of(handle), pool = %pool.uuid, "evicting a handle whose mount does not give a write lease back");
                Box::pin(self.handles.close(&pool, handle)).await.map(|()| Advice::Granted)
            }
            Question::Map { .. }
            | Question::Report(_)
            | Question::Stop
            | Question::Machine(_)
            | Question::Notice { .. }
            | Question::Batch { .. } => {
                Err(Refusal::new(Status::INVALID, "only an engine of a system may ask this"))
            }
        }
    }
}
