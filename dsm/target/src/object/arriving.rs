//! A long extent whose first pieces are checked and stored while the client still sends the others.

use std::collections::VecDeque;

use daos_dsm::rpc::object::{ObjectRequest, RecordKind};
use daos_dsm_base::refusal::Refusal;
use daos_types::Checksum;
use daos_vos::{Checksums, Error, PIECE_BYTES};
use daos_xstream::{Env, Fabric, IoBuffer, rpc::Responder};
use smallvec::SmallVec;

use super::{Handle, ObjectService, check_awaited, update::Pulled};

/// Shorter data may have come with its request.
const BYTES_MIN: u64 = 2 * PIECE_BYTES as u64;
/// Pieces that are asked for at a time.
const PIECES_AHEAD: usize = 16;

impl<E: Env> ObjectService<E> {
    /// Whether an update is worth [`pull_in_pieces`](Self::pull_in_pieces).
    #[inline]
    pub(super) fn may_come_in_pieces(handle: &Handle<E>, request: &ObjectRequest<'_>) -> bool {
        request.data_length() > BYTES_MIN
            && request.record_count() == 1
            && request.records().all(|record| record.kind == RecordKind::Extent)
            && handle.container.pool().prefers_pieces()
    }

    /// Pulls and stores the data of an update. The caller holds room for it. `None`: nothing is stored, and it has to be pulled whole.
    pub(super) async fn pull_in_pieces(
        &self,
        handle: &Handle<E>,
        request: &ObjectRequest<'_>,
        responder: &Responder<E>,
    ) -> Result<Option<Pulled>, Refusal> {
        check_awaited(&self.env, responder)?;
        let record = request.records().next().expect("it has one record");
        let pull = |skip: u64| {
            let buffer = IoBuffer::for_overwrite(PIECE_BYTES.min((record.length - skip) as usize));
            Box::pin(self.env.fabric().read(
                responder.peer(),
                request.remote(),
                record.data_offset + skip,
                buffer,
            ))
        };
        let (mut pulls, mut under_way) = ((0..record.length).step_by(PIECE_BYTES).map(pull), VecDeque::new());
        let next = async || {
            under_way.extend(pulls.by_ref().take(PIECES_AHEAD - under_way.len()));
            let (piece, pulled) = under_way.pop_front().expect("no piece lies beyond the end").await;
            pulled.map(|()| piece).map_err(Failure::Pull)
        };
        let chunks: SmallVec<_, 32> = record.checksums.iter().map(|sum| Checksum(sum.get())).collect();
        let checksums = Checksums { chunk_bytes: request.chunk_bytes(), chunks: &chunks };
        let range = record.offset..record.offset + record.length;
        let stored = handle.container.pool().store_arriving(range, checksums, next).await;
        // Their buffers count against the caller's room.
        for pull in under_way {
            _ = pull.await;
        }
        match stored {
            Ok(stored) => Ok(stored.map(|stored| Pulled { bytes: None, stored: vec![[stored].into()] })),
            // The other way makes room.
            Err(Failure::Store(Error::NoSpace(_))) => Ok(None),
            Err(Failure::Store(error)) => Err(error.into()),
            Err(Failure::Pull(error)) => Err(error.into()),
        }
    }
}

enum Failure {
    Store(Error),
    Pull(daos_xstream::FabricError),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}
