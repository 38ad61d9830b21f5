//! Hands the first attempt of a large read or write to a [data thread](crate::client::data_threads).

use std::time::Duration;

use daos_types::Epoch;
use daos_xstream::{
    Access, Clock, CoreId, Defect, Env, IoBuffer, RemoteBuffer, Rng, boxed,
    rpc::{Call, Opcode, RpcError, Status},
};

use super::{ObjectAddress, ObjectIo, ReadPiece, StagedWrite, fetched, procedure, staging::encode_staged};
use crate::{
    client::{
        caller::connections::Hold,
        data_threads::{
            DataThreads,
            job::{Job, Worker, spares_connection},
        },
    },
    rpc::{
        history::limit_epoch,
        module,
        object::{ReadRecord, encode_fetch},
    },
};

/// Canary: a data thread makes the update itself.
const CHANGING_JOB: Defect = Defect::Named("changing-job");
/// Canary: a connection that has ended gets a twin.
const ORPHANED_TWIN: Defect = Defect::Named("orphaned-twin");

/// A request that is left to the main thread.
pub(super) struct Declined {
    pub buffer: IoBuffer,
    /// What a job has used of the call's time.
    pub spent: Duration,
}

impl From<IoBuffer> for Declined {
    fn from(buffer: IoBuffer) -> Self {
        Self { buffer, spent: Duration::ZERO }
    }
}

impl<E: Env> ObjectIo<E> {
    /// The job for a request, and its thread. Without them, what the try has used of the call's time.
    async fn job_for(
        &self,
        threads: &DataThreads<E>,
        at: ObjectAddress,
        (procedure, access): (u8, Access),
    ) -> Result<(Hold, CoreId, Job), Duration> {
        let (patience, clock) = (self.container.caller().patience(), self.env().clock());
        let begun = clock.recent();
        let found = self.target(at.ordinal, patience.attempt_end()).await;
        let (hold, rank, target) = found.map_err(|_| clock.now().since(begun).min(patience.attempt()))?;
        // Nobody would end the twin of a connection that has ended. The main thread's own attempt fails at once, and connects anew.
        if !self.container.caller().connections().has(hold.peer()) && !self.env().has_defect(ORPHANED_TWIN) {
            return Err(Duration::ZERO);
        }
        let thread = threads.thread_for(hold.peer(), access == Access::Read).ok_or(Duration::ZERO)?;
        let call = Call {
            opcode: Opcode::new(module::OBJECT, procedure),
            rank,
            target,
            map_version: at.map_version,
            handle: self.container.handle(),
            flags: 0,
            timeout: patience.attempt(),
        };
        let job = Job { connection: hold.peer(), address: hold.address().clone(), call, access };
        Ok((hold, thread, job))
    }

    /// Stages the data of a write by a data thread.
    #[boxed]
    pub(super) async fn stage_by_job(
        &self,
        threads: &DataThreads<E>,
        (at, epoch, flags): (ObjectAddress, Epoch, u16),
        offset: u64,
        data: IoBuffer,
    ) -> Result<StagedWrite, Declined> {
        let changes = self.env().has_defect(CHANGING_JOB);
        let procedure = if changes { procedure::UPDATE_STAGED } else { procedure::STAGE };
        let (hold, thread, job) = match self.job_for(threads, at, (procedure, Access::Read)).await {
            Ok(found) => found,
            Err(spent) => return Err(Declined { buffer: data, spent }),
        };
        let (_waiting, ticket) = (self.wait_for(at.ordinal, procedure), self.env().rng().next_u64());
        let stage = move |env: &E| {
            let encode = move |data: &IoBuffer| encode_staged((at, epoch, flags), offset, data, ticket);
            let (env, attempt) = (env.clone(), Worker::of(env).attempt(job, data, encode));
            async move {
                let begun = env.clock().now();
                let (data, result) = attempt.await;
                (data, result.map(|(body, _)| body), env.clock().now().since(begun))
            }
        };
        let (data, staged, spent) = threads.run(thread, stage).await;
        match staged {
            Ok(body) => return Ok(StagedWrite { at, epoch, body, data }),
            // The pool has no block tier.
            Err(RpcError::Refused { status: Status::INVALID, .. }) => threads.rest_from_writes(hold.peer()),
            Err(error) if spares_connection(&error) => {}
            Err(_) => threads.rest(hold.peer()),
        }
        Err(Declined { buffer: data, spent })
    }

    /// Fills a buffer from its beginning by a data thread, as far as one request reaches. Returns the verified pieces.
    #[boxed]
    pub(super) async fn fetch_by_job(
        &self,
        threads: &DataThreads<E>,
        (at, epoch): (ObjectAddress, Epoch),
        (dkey, key): (&[u8], &[u8]),
        start: u64,
        room: IoBuffer,
    ) -> Result<(IoBuffer, usize, Vec<ReadPiece>), Declined> {
        let records = [ReadRecord::Extent { key, offset: start, length: room.len() as u64 }];
        let mut body = Vec::new();
        encode_fetch(&mut body, at.object, epoch, dkey, &records, Some(RemoteBuffer::default()));
        // The main thread's own request deals with an old map, long keys, and a copy whose snapshot is not known.
        let Some(shown) =
            self.container.shown_now().filter(|_| self.is_mapped(at) && self.fits_message(body.len()))
        else {
            return Err(room.into());
        };
        shown.inspect(|shown| limit_epoch(&mut body, *shown));
        let (hold, thread, job) = match self.job_for(threads, at, (procedure::FETCH, Access::Write)).await {
            Ok(found) => found,
            Err(spent) => return Err(Declined { buffer: room, spent }),
        };
        let _waiting = self.wait_for(at.ordinal, procedure::FETCH);
        let fetch = move |env: &E| {
            let (env, attempt) = (env.clone(), Worker::of(env).attempt(job, room, |_| body));
            async move {
                let (begun, mut pieces) = (env.clock().now(), Vec::new());
                let (mut room, result) = attempt.await;
                let taken = result.map(|(_, reply)| {
                    fetched::take_extent(&reply, start, room.as_mut_slice(), &mut pieces).ok()
                });
                (room, taken, pieces, env.clock().now().since(begun))
            }
        };
        let (room, taken, pieces, spent) = threads.run(thread, fetch).await;
        match taken {
            Ok(Some(covered)) => return Ok((room, covered, pieces)),
            Err(error) if !spares_connection(&error) => threads.rest(hold.peer()),
            _ => {}
        }
        Err(Declined { buffer: room, spent })
    }
}
