//! Sending the data of a write ahead of the write itself.

use daos_types::Epoch;
use daos_xstream::{Access, Defect, Either, Env, IoBuffer, RemoteBuffer, Rng, boxed, race};

use super::{
    DsmError, ObjectAddress, ObjectIo,
    limits::{check_length, overhead},
    offload::Declined,
    procedure,
};
use crate::{
    client::data_threads::BulkRequest,
    rpc::object::{UpdateRecord, encode_update, set_remote},
};

/// Canary: a cell counts as written when it is sealed.
#[doc(hidden)]
pub const UNAWAITED_CELL: Defect = Defect::Named("unawaited-cell");

/// A write to an array whose data may be on its target already. Nothing is changed before [`ObjectIo::write_staged`].
#[derive(Debug)]
pub struct StagedWrite {
    pub(super) at: ObjectAddress,
    pub(super) epoch: Epoch,
    /// The update with its checksums, and the ticket.
    pub(super) body: Vec<u8>,
    pub(super) data: IoBuffer,
}

/// The body that stages `data`, and later writes it.
pub(super) fn encode_staged(
    (at, epoch, flags): (ObjectAddress, Epoch, u16),
    offset: u64,
    data: &IoBuffer,
    ticket: u64,
) -> Vec<u8> {
    let (mut body, records) =
        (Vec::new(), [UpdateRecord::Extent { key: b"", offset, data: data.as_slice() }]);
    encode_update(&mut body, at.object, epoch, flags, b"", &records, Some(RemoteBuffer::default()));
    body.extend(ticket.to_le_bytes());
    body
}

/// Without an exposure the body names no memory, of the data's length.
fn encode(body: &[u8], length: usize) -> impl Fn(&mut Vec<u8>, Option<RemoteBuffer>) {
    move |out, remote| {
        out.extend_from_slice(body);
        set_remote(out, remote.unwrap_or(RemoteBuffer { length: length as u64, ..RemoteBuffer::default() }));
    }
}

impl<E: Env> ObjectIo<E> {
    /// Tries once to bring the data of a [`write`](Self::write) to its target. `None` if that has failed, or is not worth while.
    pub async fn stage(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        flags: u16,
        offset: u64,
        data: IoBuffer,
    ) -> Option<StagedWrite> {
        let records = [UpdateRecord::Extent { key: b"", offset, data: data.as_slice() }];
        if self.fits_message(data.len() + overhead(b"", &records))
            || check_length(data.len()).and_then(|()| self.check_held(epoch)).is_err()
            || self.container.pool().map().targets().len() <= at.ordinal as usize
        {
            return None;
        }
        let request = self.container.caller().bulk_request(data.len());
        let data = match request.as_ref().and_then(BulkRequest::threads) {
            None => data,
            Some(threads) => match self.stage_by_job(threads, (at, epoch, flags), offset, data).await {
                Ok(staged) => return Some(staged),
                Err(Declined { buffer, spent }) if spent.is_zero() => buffer,
                // That was its one try.
                Err(_) => return None,
            },
        };
        let (length, body) =
            (data.len(), encode_staged((at, epoch, flags), offset, &data, self.env().rng().next_u64()));
        let (mut bulk, patience) = (Some((data, Access::Read)), self.container.caller().patience());
        let timing = (&patience, None);
        self.attempt(
            (&at, &self.handle_for(true)),
            procedure::STAGE,
            &mut bulk,
            &encode(&body, length),
            &mut Vec::new(),
            timing,
        )
        .await
        .ok()?;
        Some(StagedWrite { at, epoch, body, data: bulk?.0 })
    }

    /// As [`write_staged`](Self::write_staged). If the target says that only its flush is left, `sealed` is called at that moment.
    pub async fn write_staged_and_tell(
        &self,
        staged: StagedWrite,
        sealed: impl FnOnce(),
    ) -> Result<(), DsmError> {
        let (at, ticket) = (staged.at, *staged.body.last_chunk::<8>().expect("it ends in its ticket"));
        let listen = async {
            let (patience, encode) =
                (self.container.caller().patience(), |out: &mut Vec<u8>, _| out.extend(ticket));
            let reply = self
                .attempt(
                    (&at, &self.handle_for(true)),
                    procedure::AWAIT_SEALED,
                    &mut None,
                    &encode,
                    &mut Vec::new(),
                    (&patience, None),
                )
                .await;
            if reply.is_ok_and(|reply| reply.body() == [1]) {
                sealed();
                if self.env().has_defect(UNAWAITED_CELL) {
                    return Ok(());
                }
            }
            std::future::pending().await
        };
        let (Either::First(written) | Either::Second(written)) =
            race(self.write_staged(staged), listen).await;
        written
    }

    /// Makes a staged write, with the outcomes of [`write`](Self::write). A target that has dropped the data fetches it again.
    pub async fn write_staged(&self, staged: StagedWrite) -> Result<(), DsmError> {
        self.update_staged(staged).await.1
    }

    /// The same, and the buffer comes back.
    #[boxed]
    pub(super) async fn update_staged(&self, staged: StagedWrite) -> (IoBuffer, Result<(), DsmError>) {
        let StagedWrite { at, epoch, body, data } = staged;
        if let Err(error) = self.check_held(epoch) {
            return (data, Err(error));
        }
        let encode = encode(&body, data.len());
        let (data, result) =
            self.exchange(&at, procedure::UPDATE_IF_STAGED, Some((data, Access::Read)), &encode).await;
        (data.unwrap_or_else(|| IoBuffer::zeroed(0)), result.map(drop))
    }
}
