//! The body of a request, within limits on its pace and on what `s3s` holds of it.

use std::{future::poll_fn, pin::Pin, rc::Rc, time::Duration};

use bytes::Bytes;
use daos_xstream::{Clock, timeout};
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::{
    body::{Body, Incoming},
    http::request::Parts,
};
use s3s::dto::StreamingBlob;
use send_wrapper::SendWrapper;

use super::{chunks::Chunks, document, exchange::Exchange, form::Form, guard::BodyKind};
use crate::{
    checksums::Verifier,
    errors::{Result, error},
    memory::{DOCUMENTS, FORMS, SMALL_PIECE},
};

/// A client has the time limit for so many bytes.
const STEP_BYTES: usize = 16 << 10;
/// What is held in memory as a whole has so many time limits.
const HELD_LIMITS: u64 = 10;

/// Bytes as they come from a client.
pub struct Inbound {
    pub exchange: Rc<Exchange>,
    body: Incoming,
    pub unread: Bytes,
    /// Bytes of the present step, and how long the gateway has waited for them.
    step: (usize, Duration),
    /// How long it has waited for the document, form or chunk that it holds.
    pub waited: Duration,
}

impl Inbound {
    /// Waits until there are unread bytes. False at the end.
    pub async fn fill(&mut self) -> Result<bool> {
        let (clock, seconds) =
            (self.exchange.gateway.clock(), self.exchange.gateway.arguments.client_timeout);
        while self.unread.is_empty() && !self.exchange.is_body_read.get() {
            self.unread = Bytes::new();
            let (begun, next) =
                (clock.now(), poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)));
            let frame =
                timeout(clock, begun + Duration::from_secs(seconds).saturating_sub(self.step.1), next).await;
            let frame = frame.map_err(|_| {
                error!(RequestTimeout, "less than 16 KiB of the body came within {seconds} seconds")
            })?;
            self.exchange.is_body_read.set(frame.is_none() || self.body.is_end_stream());
            let frame = frame.transpose().map_err(|error| error!(IncompleteBody, "{error}"))?;
            self.unread = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
            self.exchange.line.borrow_mut().received += self.unread.len() as u64;
            self.waited += clock.now().since(begun);
            let step = (self.step.0 + self.unread.len(), self.step.1 + clock.now().since(begun));
            self.step = if step.0 < STEP_BYTES { step } else { Default::default() };
        }
        Ok(!self.unread.is_empty())
    }

    /// Appends so many bytes, or fewer at the end.
    pub async fn read(&mut self, bytes: &mut Vec<u8>, count: usize) -> Result {
        let end = bytes.len() + count;
        while bytes.len() < end && self.fill().await? {
            let seconds = HELD_LIMITS * self.exchange.gateway.arguments.client_timeout;
            if self.waited.as_secs() > seconds {
                return Err(error!(
                    RequestTimeout,
                    "a document, form or chunk must arrive within {seconds} seconds"
                ));
            }
            bytes.extend_from_slice(&self.unread.split_to(self.unread.len().min(end - bytes.len())));
        }
        Ok(())
    }

    async fn next(mut self) -> Result<Option<(Bytes, Self)>> {
        Ok(self.fill().await?.then(|| (std::mem::take(&mut self.unread), self)))
    }
}

/// A body that `s3s` holds as a whole. It gets full pieces, because each piece costs it memory, and a form is parsed again with each.
struct Held {
    inbound: Inbound,
    kind: BodyKind,
    length: u64,
    verifier: Option<Verifier>,
    form: Option<Form>,
}

impl Held {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>> {
        let (exchange, mut piece) = (self.inbound.exchange.clone(), Vec::new());
        self.inbound.read(&mut piece, SMALL_PIECE).await?;
        self.verifier.iter_mut().for_each(|verifier| verifier.update(&piece));
        if piece.is_empty() {
            return self.verifier.map(Verifier::finish).transpose().map(|_| None);
        }
        if self.length > 0 {
            let budget = if self.kind == BodyKind::Form { &FORMS } else { &DOCUMENTS };
            exchange.charges.borrow_mut().push(exchange.charge(budget, piece.len())?);
        }
        self.length += piece.len() as u64;
        self.kind.check_length(self.length)?;
        self.form.iter_mut().try_for_each(|form| form.pass(&mut piece))?;
        let piece = Bytes::from(piece.into_boxed_slice());
        exchange.document.borrow_mut().extend((self.kind == BodyKind::Document).then(|| piece.clone()));
        Ok(Some((piece, self)))
    }
}

pub fn limited(exchange: &Rc<Exchange>, head: &Parts, kind: BodyKind, body: Incoming) -> Result<s3s::Body> {
    if body.is_end_stream() {
        return Ok(s3s::Body::empty());
    }
    let inbound = Inbound {
        exchange: exchange.clone(),
        body,
        unread: Bytes::new(),
        step: Default::default(),
        waited: Duration::ZERO,
    };
    let bytes = match kind {
        BodyKind::Data => stream::try_unfold(inbound, Inbound::next).boxed_local(),
        BodyKind::Chunks => stream::try_unfold(Chunks::new(inbound), Chunks::next).boxed_local(),
        BodyKind::Form | BodyKind::Document | BodyKind::ChunkedDocument => {
            let verifier = (kind == BodyKind::Document).then_some(document::verifier(head, None)?);
            let form = (kind == BodyKind::Form).then(|| Form::new(head));
            let held = Held { inbound, kind, length: 0, verifier, form };
            stream::try_unfold(held, Held::next).boxed_local()
        }
    };
    let exchange = exchange.clone();
    let noted = bytes.map_err(move |error| {
        exchange.body_error.replace(Some(error));
        std::io::Error::other("the body has failed")
    });
    Ok(StreamingBlob::wrap(SendWrapper::new(noted.fuse())).into())
}
