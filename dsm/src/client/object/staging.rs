//! Sending the data of a write ahead of the write itself.

use daos_types::Epoch;
use daos_xstream::{Access, Defect, Either, Env, IoBuffer, RemoteBuffer, Rng, race};

use super::{
    DsmError, ObjectAddress, ObjectIo,
    limits::{check_length, overhead},
    procedure,
};
use crate::rpc::object::{UpdateRecord, encode_update, set_remote};

/// Canary: a cell counts as written when it is sealed.
#[doc(hidden)]
pub const UNAWAITED_CELL: Defect = Defect::Named("unawaited-cell");

/// A write to an array whose data may be on its target already. Nothing is changed before [`ObjectIo::write_staged`].
#[derive(Debug)]
pub struct StagedWrite {
    at: ObjectAddress,
    epoch: Epoch,
    /// The update with its checksums, and the ticket.
    body: Vec<u8>,
    data: IoBuffer,
}

fn encode(body: &[u8]) -> impl Fn(&mut Vec<u8>, Option<RemoteBuffer>) {
    move |out, remote| {
        out.extend_from_slice(body);
        set_remote(out, remote.unwrap_or_default());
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
        let mut body = Vec::new();
        encode_update(&mut body, at.object, epoch, flags, b"", &records, Some(RemoteBuffer::default()));
        body.extend(self.env().rng().next_u64().to_le_bytes());
        let (mut bulk, patience) = (Some((data, Access::Read)), self.container.caller().patience());
        let timing = (&patience, None);
        self.attempt(at, procedure::STAGE, &mut bulk, &encode(&body), &mut Vec::new(), timing).await.ok()?;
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
                .attempt(at, procedure::AWAIT_SEALED, &mut None, &encode, &mut Vec::new(), (&patience, None))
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
        let StagedWrite { at, epoch, body, data } = staged;
        self.check_held(epoch)?;
        self.exchange(at, procedure::UPDATE_STAGED, Some((data, Access::Read)), &encode(&body))
            .await
            .1
            .map(drop)
    }
}
