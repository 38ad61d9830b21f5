//! Reads and listings whose request or reply is too long for a message.

use daos_xstream::{
    Access, Env, IoBuffer, PeerId, RemoteBuffer,
    rpc::{Call, Opcode, Reply, RpcError, Status},
};
use zerocopy::IntoBytes;

use super::{DsmError, ObjectAddress, ObjectIo, procedure};
use crate::rpc::{
    Malformed, control,
    history::limit_epoch,
    module,
    pieces::{BYTES_MAX, Piece, PieceRequest},
    transit,
};

/// How often a reply may change between two of its pieces.
const ATTEMPTS: usize = 64;

impl<E: Env> ObjectIo<E> {
    /// One attempt of a request that exceeds a message. It fails as too long unless the target can fetch it.
    pub(super) async fn call_long(
        &self,
        peer: PeerId,
        call: &Call,
        procedure: u8,
        body: &[u8],
    ) -> Result<Reply, RpcError> {
        let endpoint = self.container.caller().endpoint();
        if procedure::may_be_long(procedure) && body.len() <= BYTES_MAX {
            let (exposed, remote) =
                endpoint.expose(peer, IoBuffer::copy_of(body), Access::Read).map_err(|(_, error)| error)?;
            let long = Call { opcode: Opcode::new(module::OBJECT, procedure::LONG_READ), ..*call };
            let place = [&[procedure][..], remote.as_bytes(), &transit::checksum(body)].concat();
            let result = endpoint.call(peer, &long, &[&place]).await;
            drop(endpoint.withdraw(exposed, result.is_ok()));
            return result;
        }
        endpoint.call(peer, call, &[body]).await
    }

    /// The reply to a listing that has failed with `error`, if its length was the cause.
    pub(super) async fn list_in_pieces(
        &self,
        at: ObjectAddress,
        procedure: u8,
        encode: &dyn Fn(&mut Vec<u8>, Option<RemoteBuffer>),
        error: DsmError,
    ) -> Result<Vec<u8>, DsmError> {
        if error.status() != Status::TOO_LONG {
            return Err(error);
        }
        let mut body = Vec::new();
        encode(&mut body, None);
        if procedure == procedure::ENUMERATE
            && let Some(shown) = self.container.shown().await?
        {
            limit_epoch(&mut body, shown);
        }
        for _ in 0..ATTEMPTS {
            if let Some(reply) = self.gather(at, procedure, &body).await? {
                return Ok(reply);
            }
        }
        let message = "long keys change faster than they can be listed; try again, or list a snapshot";
        Err(DsmError::Refused { status: Status::TRY_AGAIN, message: message.to_owned() })
    }

    /// All pieces of one reply. `None`: it has changed meanwhile.
    async fn gather(
        &self,
        at: ObjectAddress,
        procedure: u8,
        body: &[u8],
    ) -> Result<Option<Vec<u8>>, DsmError> {
        let (mut reply, mut first) = (Vec::new(), None);
        loop {
            let Piece { whole, bytes } =
                self.piece(at, PieceRequest { procedure, skip: reply.len() as u32, body }).await?;
            if *first.get_or_insert(whole) != whole {
                return Ok(None);
            }
            if bytes.is_empty() || whole.0 as usize > BYTES_MAX {
                return Err(Malformed("an empty piece, or one of too long a reply").into());
            }
            reply.extend(bytes);
            if reply.len() >= whole.0 as usize {
                return Ok((transit::checksum(&reply) == whole.1).then_some(reply));
            }
        }
    }

    async fn piece(&self, at: ObjectAddress, request: PieceRequest<'_>) -> Result<Piece, DsmError> {
        let request = request.encode();
        let (procedure, bulk) = match self.fits_message(request.len()) {
            true => (procedure::LIST_PIECE, None),
            false => (procedure::LIST_PIECE_BULK, Some((IoBuffer::copy_of(&request), Access::Read))),
        };
        let encode = |body: &mut Vec<u8>, remote: Option<RemoteBuffer>| match remote {
            Some(remote) => body.extend([remote.as_bytes(), &transit::checksum(&request)].concat()),
            None => body.extend_from_slice(&request),
        };
        Ok(control::decode(self.exchange(&at, procedure, bulk, &encode).await.1?.body())?)
    }
}
