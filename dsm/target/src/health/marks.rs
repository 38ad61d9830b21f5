//! The marks of vpools: of an open one from memory, and of any other from its files.

use daos_dsm::{pool_map::TargetId, rpc::marks::Mark};
use daos_dsm_base::refusal::Refusal;
use daos_vos::{LogMark, Pool};
use daos_xstream::{Env, Media};
use uuid::Uuid;

use crate::{Target, health::identity};

pub(crate) fn in_term(term: u64, mark: LogMark) -> Mark {
    let LogMark { generation, frame, log_offset, earlier_frame, checkpoint_steps, has_gaps } = mark;
    Mark { term, generation, frame, log_offset, earlier_frame, checkpoint_steps, has_gaps }
}

/// The mark of the store in `directory`, without its term.
pub async fn read_mark<E: Env>(env: &E, directory: &str) -> Result<Mark, Refusal> {
    Ok(in_term(0, Box::pin(Pool::read_mark(env, directory)).await?))
}

/// The same for a folder that may be empty, or hold the files of another target.
pub(crate) async fn read_mark_of<E: Env>(
    env: &E,
    pool: Uuid,
    id: TargetId,
    directory: &str,
) -> Result<Mark, Refusal> {
    if env.media().list(directory).await?.is_empty() {
        return Ok(Mark::default());
    }
    identity::check(pool, id, directory, Pool::read_heap_uuid(env, directory).await?)?;
    read_mark(env, directory).await
}

impl<E: Env> Target<E> {
    /// What an open vpool has found on its media, and what is durable now on all its replicas in sync.
    pub fn marks(&self, pool: Uuid) -> Option<[Mark; 2]> {
        let term = self.term().map_or(0, |(_, term)| term);
        Some(self.pools.vpool(pool).ok()?.marks().map(|mark| in_term(term, mark)))
    }

    /// The mark of a vpool, open or not.
    pub(crate) async fn mark(&self, pool: Uuid) -> Result<Mark, Refusal> {
        match self.marks(pool) {
            Some([_, now]) => Ok(now),
            None => read_mark_of(&self.env, pool, self.id, &self.directory(pool)).await,
        }
    }
}
