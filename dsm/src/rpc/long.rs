//! Bodies that are longer than a message.
//!
//! # Invariants
//!
//! * A request between engines that is too long is read from the sender's memory, piece by piece, for as long as the call lasts.
//! * An answer that is too long is refused. Whoever wants it asks again, and says where in his memory there is room for it.
//! * Both travel with a [checksum](transit), and are asked for again if it does not match.

use daos_xstream::{
    Access, Env, IoBuffer, PeerId,
    rpc::{Call, Endpoint, Reply, RpcError, Status},
};
use zerocopy::IntoBytes;

use super::transit;

pub use receiving::{Room, body, fill, room};

/// Set where the body names the sender's memory, and the checksum of its content.
const FLAG_LONG: u16 = 1;
/// Set where the body begins with the place where the answer belongs.
const FLAG_ROOM: u16 = 2;
/// Always set beside [`FLAG_ROOM`]: the reply has the answer's checksum after its length.
const FLAG_CHECKSUM: u16 = 8;
/// The first attempt to make room for an answer, and the last one. Each makes eight times as much as the one before.
const ROOM_BYTES: (usize, usize) = (256 << 10, 16 << 20);

/// Calls with a body of any length.
pub async fn call<E: Env>(
    endpoint: &Endpoint<E>,
    peer: PeerId,
    call: &Call,
    body: &[u8],
) -> Result<Reply, RpcError> {
    if body.len() <= endpoint.body_bytes_max() {
        return endpoint.call(peer, call, &[body]).await;
    }
    let exposed = endpoint.expose(peer, IoBuffer::copy_of(body), Access::Read);
    let (exposed, remote) = exposed.map_err(|(_, error)| error)?;
    let place = [remote.as_bytes(), &transit::checksum(body)].concat();
    let reply = endpoint.call(peer, &Call { flags: FLAG_LONG, ..*call }, &[&place]).await;
    let _ = endpoint.withdraw(exposed, reply.is_ok());
    reply
}

/// Calls for an answer that is too long for a message.
pub async fn call_with_room<E: Env>(
    endpoint: &Endpoint<E>,
    peer: PeerId,
    call: &Call,
    body: &[u8],
) -> Result<Vec<u8>, RpcError> {
    let mut bytes = ROOM_BYTES.0;
    loop {
        let exposed = endpoint.expose(peer, IoBuffer::zeroed(bytes), Access::Write);
        let (exposed, remote) = exposed.map_err(|(_, error)| error)?;
        let reply = endpoint
            .call(peer, &Call { flags: FLAG_ROOM | FLAG_CHECKSUM, ..*call }, &[remote.as_bytes(), body])
            .await;
        let filled = endpoint.withdraw(exposed, reply.is_ok());
        match reply {
            Err(RpcError::Refused { status: Status::TOO_LONG, .. }) if bytes < ROOM_BYTES.1 => bytes *= 8,
            Err(error) => return Err(error),
            Ok(reply) => {
                let intact = reply.body().split_first_chunk().and_then(|(length, checksum)| {
                    let answer = filled.as_slice().get(..u64::from_le_bytes(*length) as usize)?;
                    transit::is_intact(endpoint.env(), answer, checksum.try_into().ok()?).then_some(answer)
                });
                return intact.map(<[u8]>::to_vec).ok_or_else(|| RpcError::Refused {
                    status: transit::DAMAGED,
                    map_version: 0,
                    message: transit::DAMAGED_TEXT.to_owned(),
                });
            }
        }
    }
}

mod receiving {
    use daos_xstream::{
        Env, IoBuffer, RemoteBuffer,
        rpc::{Responder, Status},
    };
    use zerocopy::FromBytes;

    use super::transit;

    const PIECE_BYTES: u64 = 1 << 20;
    /// The longest body.
    const BYTES_MAX: u64 = 1 << 30;

    /// The caller's memory for a long answer.
    #[derive(Clone, Copy)]
    pub struct Room {
        /// Where it is.
        pub remote: RemoteBuffer,
    }

    /// Where the answer belongs, of a request that came with these flags and bytes, and the body of the request.
    pub fn room(flags: u16, bytes: &[u8]) -> Result<(Option<Room>, &[u8]), Status> {
        if flags & super::FLAG_ROOM == 0 {
            return Ok((None, bytes));
        }
        let (remote, body) = RemoteBuffer::read_from_prefix(bytes).map_err(|_| Status::INVALID)?;
        Ok((Some(Room { remote }), body))
    }

    /// Answers a request, in a message or where there is room for it. Whoever calls this has the right to hold so much.
    pub async fn fill<E: Env>(responder: Responder<E>, room: Option<Room>, body: &[u8]) {
        let Some(Room { remote }) = room else { return responder.reply(&[body]) };
        if remote.length < body.len() as u64 {
            return responder.fail(Status::TOO_LONG, "there is too little room for the answer");
        }
        for (piece, skip) in body.chunks(PIECE_BYTES as usize).zip((0..).step_by(PIECE_BYTES as usize)) {
            if let (_, Err(error)) = responder.push(remote, skip, IoBuffer::copy_of(piece)).await {
                return responder.fail(Status::BULK_FAILED, &error.to_string());
            }
        }
        let length = (body.len() as u64).to_le_bytes();
        responder.reply(&[&length, &transit::checksum(body)]);
    }

    /// The body of a request that came with these flags and bytes.
    pub async fn body<E: Env>(
        env: &E,
        flags: u16,
        bytes: Vec<u8>,
        responder: &Responder<E>,
    ) -> Result<Vec<u8>, Status> {
        if flags & super::FLAG_LONG == 0 {
            return Ok(bytes);
        }
        let (remote, checksum) = RemoteBuffer::read_from_prefix(&bytes).map_err(|_| Status::INVALID)?;
        let checksum = checksum.try_into().map_err(|_| Status::INVALID)?;
        if remote.length > BYTES_MAX {
            return Err(Status::TOO_LARGE);
        }
        let mut body = Vec::new();
        while (body.len() as u64) < remote.length {
            let length = (remote.length - body.len() as u64).min(PIECE_BYTES);
            let _room = responder.bulk_room(length).await;
            let piece = IoBuffer::for_overwrite(length as usize);
            let (piece, read) = responder.pull(remote, body.len() as u64, piece).await;
            read.map_err(|_| Status::BULK_FAILED)?;
            body.extend_from_slice(piece.as_slice());
        }
        if transit::is_intact(env, &body, checksum) { Ok(body) } else { Err(transit::DAMAGED) }
    }
}
