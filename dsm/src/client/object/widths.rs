//! The query that brings the width of an array. Its answer also tells whether the system works at feature level 3.

use daos_types::Epoch;
use daos_xstream::{Env, boxed, rpc::Status};

use super::{DsmError, ObjectAddress, ObjectIo};
use crate::rpc::{
    object::{QueryReply, encode_flagged_query, flags},
    object_procedure as procedure,
};

impl<E: Env> ObjectIo<E> {
    /// A [query](Self::query) of the first shard of an array. From feature level 3 on it brings the array's [width](QueryReply::width).
    #[boxed]
    pub async fn query_with_width(&self, at: ObjectAddress, epoch: Epoch) -> Result<QueryReply, DsmError> {
        match self.try_query_with_width(at, epoch).await? {
            Some(reply) => Ok(reply),
            None => self.query(at, epoch, None).await,
        }
    }

    /// Whether the system works at feature level 3. If that is not known, the vpool of `at` is asked.
    #[boxed]
    pub async fn has_level_3(&self, at: ObjectAddress) -> Result<bool, DsmError> {
        Ok(self.shared.has_level_3.get() || self.try_query_with_width(at, Epoch::MAX).await?.is_some())
    }

    async fn try_query_with_width(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
    ) -> Result<Option<QueryReply>, DsmError> {
        if self.is_old() {
            return Ok(None);
        }
        let encode = |body: &mut Vec<u8>, _| encode_flagged_query(body, at.object, epoch, flags::WIDTH);
        match self.exchange(at, procedure::QUERY, None, &encode).await.1 {
            Err(error) if error.status() == Status::INVALID => {
                self.note_old();
                Ok(None)
            }
            reply => {
                let reply = QueryReply::parse(reply?.body())?;
                self.shared.has_level_3.set(true);
                Ok(Some(reply))
            }
        }
    }
}
