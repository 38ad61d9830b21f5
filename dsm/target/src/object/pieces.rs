//! Serves reads of keys that are too long for a message, and lists them [in pieces](daos_dsm::rpc::pieces).

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::{
        Malformed, object_procedure,
        pieces::{BYTES_MAX, Piece, PieceRequest},
        transit,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{
    Class, Env, IoBuffer, RemoteBuffer, Spawn,
    rpc::{Responder, Status},
};
use zerocopy::FromBytes;

use super::{Handle, ObjectService, Waiting, check_awaited, check_permitted};

/// What the reply to a listing holds.
#[derive(Clone, Copy)]
pub(super) enum Window {
    /// As many entries as fit into a message.
    Message,
    /// One entry of any length, without so many bytes at the beginning.
    Piece(u32),
}

impl Window {
    /// Bytes and entries of a page, in place of those for a message.
    pub fn limits(self, of_message: (usize, usize)) -> (usize, usize) {
        match self {
            Self::Message => of_message,
            Self::Piece(_) => (BYTES_MAX, 1),
        }
    }

    /// What is sent of a page.
    pub fn cut(self, page: Vec<u8>, bytes_max: usize) -> Vec<u8> {
        match self {
            Self::Message => page,
            Self::Piece(skip) => Piece::cut(&page, skip, bytes_max),
        }
    }

    /// An enumeration as it has arrived, to be served again.
    pub fn waiting<E: Env>(self, body: &[u8], responder: Responder<E>) -> Waiting<E> {
        let procedure = object_procedure::ENUMERATE;
        match self {
            Self::Message => Waiting { procedure, body: body.to_vec(), responder },
            Self::Piece(skip) => {
                let body = PieceRequest { procedure, skip, body }.encode();
                Waiting { procedure: object_procedure::LIST_PIECE, body, responder }
            }
        }
    }
}

impl<E: Env> ObjectService<E> {
    #[inline(never)]
    pub(super) fn list_piece(&self, handle: &Rc<Handle<E>>, body: &[u8], responder: Responder<E>) {
        let PieceRequest { procedure, skip, body } = match PieceRequest::parse(body) {
            Ok(request) => request,
            Err(Malformed(text)) => return responder.fail(Status::INVALID, text),
        };
        match procedure {
            object_procedure::ENUMERATE => self.enumerate(handle, body, Window::Piece(skip), responder),
            object_procedure::DIFFERENCES => {
                self.compare(handle, procedure, body, Window::Piece(skip), responder)
            }
            _ => responder.fail(Status::INVALID, "only listings come in pieces"),
        }
    }

    #[inline(never)]
    pub(super) fn long_read(&self, handle: &Rc<Handle<E>>, body: &[u8], responder: Responder<E>) {
        match body.split_first().filter(|(procedure, _)| object_procedure::may_be_long(**procedure)) {
            Some((procedure, place)) => self.pull_request(handle, *procedure, place, responder),
            None => responder.fail(Status::INVALID, "only reads may be longer than a message"),
        }
    }

    /// Serves a request in the client's memory. `body` has its place and its checksum.
    #[inline(never)]
    pub(super) fn pull_request(
        &self,
        handle: &Rc<Handle<E>>,
        procedure: u8,
        body: &[u8],
        responder: Responder<E>,
    ) {
        let (service, handle, body) = (self.clone(), handle.clone(), body.to_vec());
        self.env.scheduler().spawn(Class::Foreground, "fetch long keys", async move {
            match service.pulled(&handle, &body, &responder).await {
                Ok(request) => service.serve_weighed(&handle, procedure, request.as_slice(), responder),
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }

    async fn pulled(
        &self,
        handle: &Handle<E>,
        body: &[u8],
        responder: &Responder<E>,
    ) -> Result<IoBuffer, Refusal> {
        check_permitted(handle, responder, Capabilities::READ)?;
        let malformed = Malformed("not the place and checksum of a request");
        let (remote, checksum) = RemoteBuffer::read_from_prefix(body).map_err(|_| malformed)?;
        let checksum = transit::Checksum::try_from(checksum).map_err(|_| malformed)?;
        if !(1..=BYTES_MAX as u64).contains(&remote.length) {
            return Err(malformed.into());
        }
        let _room = responder.bulk_room(remote.length).await;
        let (request, read) =
            responder.pull(remote, 0, IoBuffer::for_overwrite(remote.length as usize)).await;
        read.map_err(|error| Refusal::new(Status::BULK_FAILED, error.to_string()))?;
        if !transit::is_intact(&self.env, request.as_slice(), checksum) {
            return Err(Refusal::new(transit::DAMAGED, transit::DAMAGED_TEXT));
        }
        check_awaited(&self.env, responder)?;
        self.target.lease.check()?;
        Ok(request)
    }
}
