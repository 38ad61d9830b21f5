//! One request, from its head to the last byte of its answer.

use std::{
    cell::{Cell, RefCell},
    net::IpAddr,
    panic::AssertUnwindSafe,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use daos_xstream::{Clock, Env, Rng, Time, sync::Receiver, timeout};
use futures_util::{FutureExt, StreamExt, stream};
use hyper::{
    HeaderMap, Method, Request, Response,
    body::{Body, Frame, Incoming, SizeHint},
    header::{CONNECTION, EXPECT, HeaderValue},
};
use s3s::HttpResponse;
use send_wrapper::SendWrapper;

use super::{
    control,
    cors::CrossOrigin,
    guard::{self, BodyKind},
    inbound,
    server::Server,
    socket::Peer,
};
use crate::{
    api,
    errors::{Error, Result, error},
    gateway::Gateway,
    log::Line,
    memory::{Charge, DOCUMENTS, SMALL_PIECE, Shares},
    store::transfer::Stream,
    usage::Bill,
};
use hyper::header::CONTENT_LENGTH;

const UNSIGNED_FORM: &str = "the request is not signed; a form needs its signature before its file";

const DECLARATION: &[u8] = b"<?xml version=\"1.0\" encoding=\"UTF-8\"?>";

/// Its line is logged when it is dropped.
pub struct Exchange {
    pub gateway: &'static Gateway,
    pub line: RefCell<Line>,
    /// Why the request's body has failed. `s3s` would call that an internal error.
    pub body_error: RefCell<Option<Error>>,
    pub is_body_read: Cell<bool>,
    pub charges: RefCell<Vec<Charge>>,
    /// The user whose key the request names. `s3s` reads a body beyond its first piece only if the signature is right.
    pub signer: Cell<Option<u32>>,
    /// The pieces of an XML body that `s3s` has read.
    pub document: RefCell<Vec<Bytes>>,
    /// The ID of the version that a copy or completion will make. A late answer has to name it in advance.
    pub version: RefCell<Option<String>>,
    /// The request is a POST form.
    pub is_form: Cell<bool>,
    /// The bytes of an object, which go past `s3s`.
    pub content: RefCell<Option<Stream>>,
    /// Headers of the answer for which `s3s` has no field.
    pub headers: RefCell<HeaderMap>,
    pub bill: Bill,
    begun: Time,
}

impl Exchange {
    /// Takes memory from the share of the request's user. A client without a key gets none.
    pub fn charge(&self, budget: &'static Shares, bytes: usize) -> Result<Charge> {
        let unsigned = || error!(AccessDenied, "{UNSIGNED_FORM}");
        budget
            .charge(self.signer.get().ok_or_else(unsigned)?, bytes)
            .ok_or_else(|| error!(SlowDown, "the gateway holds too many large requests; try again"))
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let micros = self.gateway.clock().now().since(self.begun).as_micros() as u64;
        self.bill.close(&self.line.borrow());
        self.gateway.log.add(Line { micros, ..self.line.take() });
    }
}

/// The body of an answer.
pub struct Reply {
    whole: Option<Bytes>,
    stream: Option<Stream>,
    of: Option<(Rc<Exchange>, Rc<Peer>)>,
}

impl Reply {
    pub fn whole(bytes: Bytes) -> Self {
        Self { whole: Some(bytes).filter(|bytes| !bytes.is_empty()), stream: None, of: None }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.of.iter().for_each(|(exchange, peer)| peer.idle_since.set(Some(exchange.gateway.clock().now())));
    }
}

impl Body for Reply {
    type Data = Bytes;
    type Error = s3s::S3Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<s3s::S3Result<Frame<Bytes>>>> {
        let next = match (self.whole.take(), &mut self.stream) {
            (None, Some(stream)) => std::task::ready!(stream.poll_next_unpin(context)),
            (whole, _) => whole.map(Ok),
        };
        match (&next, &self.of) {
            (Some(Ok(bytes)), Some((exchange, _))) => exchange.line.borrow_mut().sent += bytes.len() as u64,
            (Some(Err(error)), Some((exchange, _))) => {
                exchange.line.borrow_mut().error = Some(error.message().to_owned())
            }
            _ => {}
        }
        Poll::Ready(next.map(|bytes| bytes.map(Frame::data).map_err(|error| error.0)))
    }

    fn is_end_stream(&self) -> bool {
        self.whole.is_none() && self.stream.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match self.stream {
            Some(_) => SizeHint::new(),
            None => SizeHint::with_exact(self.whole.as_ref().map_or(0, Bytes::len) as u64),
        }
    }
}

fn refusal(error: Error) -> HttpResponse {
    error.0.to_http_response().expect("XML is written into memory")
}

fn failure() -> HttpResponse {
    refusal(error!(InternalError, "the gateway has failed; its standard error says more"))
}

/// The code and the message in the XML of an error, as plain ASCII.
fn reason(response: &HttpResponse) -> Option<String> {
    let bytes = response.body().bytes()?;
    let element = |start| str::from_utf8(&bytes).ok()?.split_once(start)?.1.split('<').next();
    let text = format!("{}: {}", element("<Code>")?, element("<Message>").unwrap_or_default());
    Some(text.chars().take(300).map(|c| if c.is_ascii_graphic() { c } else { ' ' }).collect())
}

fn replaced(response: HttpResponse, old: &str, new: &str) -> HttpResponse {
    response.map(|body| String::from_utf8_lossy(&body.bytes().unwrap_or_default()).replace(old, new).into())
}

/// Replaces messages of `s3s` that do not say what to do, and adds the size to that of a range.
fn explained(response: HttpResponse) -> HttpResponse {
    // Amazon's CRT client asks for a range of every object, and learns from this that one is empty.
    let range = super::header(response.headers(), "content-range");
    if let Some(size) = range.and_then(|range| range.strip_prefix("bytes */")) {
        let end = format!("<ActualObjectSize>{size}</ActualObjectSize></Error>");
        return replaced(response, "</Error>", &end);
    }
    let reason = reason(&response).unwrap_or_default();
    let Some((code, text)) = reason.split_once(": ") else { return response };
    let is_general = text.is_empty()
        || text.starts_with("This happens when")
        || text == "The specified bucket is not valid.";
    let message = match code {
        "InvalidBucketName" if is_general => {
            "a bucket has a name of 3 to 63 small letters, digits, dots and hyphens; any snapshot is BUCKET--EPOCH"
        }
        "MalformedXML" if is_general => {
            "the XML is not well-formed, or has not the elements of this operation"
        }
        "AccessDenied" if text == "Signature is required" => UNSIGNED_FORM,
        _ => return response,
    };
    response.map(|body| {
        let xml = String::from_utf8_lossy(&body.bytes().unwrap_or_default()).into_owned();
        let (head, rest) = xml.split_once("</Code>").unwrap_or((&xml, ""));
        let rest = rest.split_once("</Message>").map_or(rest, |(_, rest)| rest);
        format!("{head}</Code><Message>{message}</Message>{rest}").into()
    })
}

async fn dispatch(
    server: &Server,
    exchange: &Rc<Exchange>,
    request: Request<Incoming>,
) -> Result<HttpResponse> {
    let (mut head, body) = request.into_parts();
    let (kind, is_read) =
        (guard::admit(&mut head, exchange.gateway.arguments.domain.as_deref())?, head.method == Method::GET);
    let is_held = !matches!(kind, BodyKind::Data | BodyKind::Chunks) && !body.is_end_stream();
    let body = inbound::limited(exchange, &head, kind, body)?;
    if kind == BodyKind::Form {
        exchange.is_form.set(true);
        // `s3s` would take the file's length from it, and gets fewer bytes than were sent.
        head.headers.remove(CONTENT_LENGTH);
    }
    head.extensions.insert(SendWrapper::new(exchange.clone()));
    let response = if is_held && kind == BodyKind::ChunkedDocument {
        Box::pin(api::unchunking::serve(exchange, head, body)).await?
    } else {
        let own = is_held.then(|| api::service_for_held_body(exchange, kind));
        own.as_ref().unwrap_or(&server.service).call(Request::from_parts(head, body)).await
    };
    let response = response.map_or_else(|_| failure(), control::escaped);
    drop((exchange.charges.take(), exchange.document.take()));
    let response = match exchange.line.borrow().operation {
        _ if response.status().is_client_error() => explained(response),
        "list_object_versions" => {
            response.map(|body| api::with_delete_markers(&body.bytes().unwrap_or_default()).into())
        }
        _ => response,
    };
    if let Some(bytes) = response.body().bytes().filter(|bytes| is_read && bytes.len() > SMALL_PIECE) {
        let charge = exchange.charge(&DOCUMENTS, bytes.len())?;
        return Ok(response.map(|_| crate::memory::charged(bytes, Some(charge)).into()));
    }
    exchange.body_error.take().map_or(Ok(response), Err)
}

/// When a long copy sends its next space, as S3 does, so that its client goes on waiting. SDKs wait for a minute.
fn next_space(gateway: &Gateway) -> Time {
    gateway.clock().now() + Duration::from_secs(gateway.arguments.client_timeout.min(60)) / 3
}

/// The XML of a late answer, after spaces. Clients of these operations look for an error in it.
fn late(gateway: &'static Gateway, task: Receiver<HttpResponse>) -> Stream {
    let next = async move |task: Option<Receiver<HttpResponse>>| {
        let mut task = task?;
        let Ok(response) = timeout(gateway.clock(), next_space(gateway), &mut task).await else {
            return Some((Ok(Bytes::from_static(b" ")), Some(task)));
        };
        let xml = response.unwrap_or_else(|_| failure()).body().bytes().unwrap_or_default();
        Some((Ok(xml.slice_ref(xml.strip_prefix(DECLARATION).unwrap_or(&xml))), None))
    };
    stream::unfold(Some(task), move |task| async move { next(task).await }).boxed_local()
}

/// The work runs in a task of its own, so a broken connection cancels no change half-way.
async fn work(
    (server, peer): (Rc<Server>, Rc<Peer>),
    exchange: &Rc<Exchange>,
    request: Request<Incoming>,
) -> HttpResponse {
    let (gateway, shared, may_copy) = (
        exchange.gateway,
        exchange.clone(),
        request.method() == Method::POST || request.headers().contains_key("x-amz-copy-source"),
    );
    let mut task = gateway.spawn(async move {
        let _place_among_connections = peer;
        let outcome = AssertUnwindSafe(dispatch(&server, &shared, request)).catch_unwind().await;
        let response = outcome.map_or_else(|_| failure(), |outcome| outcome.unwrap_or_else(refusal));
        let line = &mut *shared.line.borrow_mut();
        line.status = response.status().as_u16();
        line.error = if line.status >= 400 { reason(&response) } else { None };
        match line.operation {
            _ if line.status >= 400 => {
                // Clients sign again for the region that a refusal names.
                let region = super::header(response.headers(), guard::REGION_HEADER);
                let region = region.map(|name| format!("<Region>{name}</Region>")).unwrap_or_default();
                replaced(response, "</Error>", &format!("{region}<RequestId>{}</RequestId></Error>", line.id))
            }
            // Only this operation has its ETag without quotes.
            "get_object_attributes" => {
                replaced(replaced(response, "<ETag>\"", "<ETag>"), "\"</ETag>", "</ETag>")
            }
            _ => response,
        }
    });
    if may_copy {
        if let Ok(response) = timeout(gateway.clock(), next_space(gateway), &mut task).await {
            return response.unwrap_or_else(|_| failure());
        }
        if matches!(
            exchange.line.borrow().operation,
            "copy_object" | "upload_part_copy" | "complete_multipart_upload"
        ) {
            exchange.content.replace(Some(late(gateway, task)));
            let version = exchange.version.take();
            let mut response: HttpResponse = Response::new(Bytes::from_static(DECLARATION).into());
            *response.headers_mut() = super::headers(version.as_deref().map(|id| ("x-amz-version-id", id)));
            return response;
        }
    }
    task.await.unwrap_or_else(|_| failure())
}

pub async fn answer(
    server: Rc<Server>,
    peer: Rc<Peer>,
    from: IpAddr,
    request: Request<Incoming>,
) -> Response<Reply> {
    let gateway = server.gateway;
    peer.idle_since.set(None);
    let id = format!("{:016X}", gateway.client.env().rng().next_u64());
    let id_header = HeaderValue::from_str(&id).expect("digits");
    let path = request.uri().path();
    let path = path[..path.floor_char_boundary(3200)].replace(|c: char| !c.is_ascii_graphic(), "?");
    let line = Line {
        time_ms: gateway.now_ns() / 1_000_000,
        id,
        client: Some(from),
        operation: "other",
        path,
        ..Line::default()
    };
    let exchange = Rc::new(Exchange {
        gateway,
        line: line.into(),
        body_error: RefCell::default(),
        is_body_read: request.body().is_end_stream().into(),
        charges: RefCell::default(),
        signer: Cell::new(None),
        document: RefCell::default(),
        version: RefCell::default(),
        is_form: Cell::new(false),
        content: RefCell::default(),
        headers: RefCell::default(),
        bill: Bill::default(),
        begun: gateway.clock().now(),
    });
    // An empty body gets no "100 Continue". Older versions of botocore then misread the next answer on that connection.
    let lacks_continue = request.body().is_end_stream() && request.headers().contains_key(EXPECT);
    let cross_origin = CrossOrigin::of(gateway, &request);
    let mut response = if request.method() == Method::OPTIONS {
        let response = Box::pin(CrossOrigin::preflight(cross_origin)).await.unwrap_or_else(refusal);
        let line = &mut *exchange.line.borrow_mut();
        (line.operation, line.status) = ("preflight", response.status().as_u16());
        response
    } else {
        let mut response = work((server, peer.clone()), &exchange, request).await;
        if let Some(cross_origin) = cross_origin {
            response.headers_mut().extend(Box::pin(cross_origin.allowance()).await.unwrap_or_default());
        }
        response
    };
    response.headers_mut().extend(exchange.headers.take());
    response.headers_mut().insert("x-amz-request-id", id_header);
    if lacks_continue || !exchange.is_body_read.get() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let stream = exchange.content.take().filter(|_| response.status().is_success());
    response.map(|body| Reply {
        whole: body.bytes().filter(|bytes| !bytes.is_empty()),
        stream,
        of: Some((exchange, peer)),
    })
}
