//! The query that brings the width of an array.

use daos_types::Epoch;
use daos_xstream::{Env, boxed};

use super::{DsmError, ObjectAddress, ObjectIo};
use crate::rpc::{
    object::{QueryReply, encode_flagged_query, flags},
    object_procedure as procedure,
};

impl<E: Env> ObjectIo<E> {
    /// A [query](Self::query) of the first shard of an array. It brings the array's [width](QueryReply::width).
    #[boxed]
    pub async fn query_with_width(&self, at: ObjectAddress, epoch: Epoch) -> Result<QueryReply, DsmError> {
        let encode = |body: &mut Vec<u8>, _| encode_flagged_query(body, at.object, epoch, flags::WIDTH);
        Ok(QueryReply::parse(self.exchange(at, procedure::QUERY, None, &encode).await.1?.body())?)
    }
}
