//! The query for the end of an array, which can bring its width.

use daos_types::Epoch;
use daos_xstream::{Env, boxed};

use super::{DsmError, ObjectAddress, ObjectIo};
use crate::rpc::{
    object::{QueryReply, encode_flagged_query, flags},
    object_procedure as procedure,
};

impl<E: Env> ObjectIo<E> {
    /// A [query](Self::query) of an array's shard, and [when that was changed last](QueryReply::parse_with_time).
    /// The first shard can answer `with_width`: see [`QueryReply::width`].
    #[boxed]
    pub async fn query_end(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        with_width: bool,
    ) -> Result<(QueryReply, u64), DsmError> {
        let flags = flags::TIME | if with_width { flags::WIDTH } else { 0 };
        let encode = |body: &mut Vec<u8>, _| encode_flagged_query(body, at.object, epoch, flags);
        Ok(QueryReply::parse_with_time(self.exchange(&at, procedure::QUERY, None, &encode).await.1?.body())?)
    }
}
