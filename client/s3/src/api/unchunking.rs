//! XML in the encoding `aws-chunked`. `s3s` decodes it, and then refuses it for its length.
//!
//! So such a request passes `s3s` twice. The first pass verifies the signatures and decodes the body. The second one has no signature.
//!
//! # Invariant
//!
//! * Only a verified signature makes a [`Signed`]. No operation runs without either.

use std::rc::Rc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use hyper::{
    HeaderMap, Method, Request, Uri,
    header::{AUTHORIZATION, CONTENT_LENGTH},
    http::{Extensions, request::Parts},
};
use s3s::{
    Body, HttpError, HttpResponse, S3Request, S3Response, S3Result, TrailingHeaders, auth::Credentials,
    dto::StreamingBlob, region::Region, route::S3Route,
};
use send_wrapper::SendWrapper;

use super::{Front, SKEW_SECONDS_MAX, builder, writing::body_error};
use crate::{
    checksums::Checksum,
    errors::{Result, error},
    http::{document, exchange::Exchange, header},
};

/// What the first pass has found.
#[derive(Clone)]
pub struct Signed {
    credentials: Option<Credentials>,
    region: Option<Region>,
    trailers: Option<TrailingHeaders>,
}

impl Signed {
    /// Gives a request of the second pass what the first one has found.
    pub fn restore<T>(request: &mut S3Request<T>) {
        if let Some(Self { credentials, region, trailers }) = request.extensions.remove() {
            (request.credentials, request.region, request.trailing_headers) = (credentials, region, trailers);
        }
    }
}

/// Answers a request with its decoded body. `s3s` calls a route only after a right signature.
struct FirstPass;

#[async_trait]
impl S3Route for FirstPass {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        true
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let S3Request { input, credentials, region, trailing_headers: trailers, .. } = request;
        let mut response = S3Response::new(input);
        response.extensions.insert(Signed { credentials, region, trailers });
        Ok(response)
    }
}

/// The whole body, if it has the stated length and checksums.
async fn verified(head: &Parts, signed: &Signed, mut body: Body) -> Result<Bytes> {
    let mut bytes = Vec::new();
    while let Some(piece) = body.try_next().await.map_err(body_error)? {
        bytes.extend_from_slice(&piece);
    }
    if header(&head.headers, "x-amz-decoded-content-length").and_then(|text| text.parse().ok())
        != Some(bytes.len())
    {
        return Err(error!(IncompleteBody, "the body has not the length of x-amz-decoded-content-length"));
    }
    let trailers = signed.trailers.as_ref().and_then(|trailers| trailers.read(HeaderMap::clone));
    let trailing = Checksum::in_headers(&trailers.unwrap_or_default())?;
    if trailing.is_none() && head.headers.contains_key("x-amz-trailer") {
        return Err(error!(IncompleteBody, "the checksum that x-amz-trailer announces is missing"));
    }
    let mut verifier = document::verifier(head, trailing)?;
    verifier.update(&bytes);
    verifier.finish().map(|_| bytes.into_boxed_slice().into())
}

/// Serves a request whose body is a [`ChunkedDocument`](crate::http::guard::BodyKind::ChunkedDocument).
pub async fn serve(
    exchange: &Rc<Exchange>,
    mut head: Parts,
    body: Body,
) -> Result<std::result::Result<HttpResponse, HttpError>> {
    let front = Front::of(exchange);
    let mut first = builder(&front, SKEW_SECONDS_MAX);
    first.set_auth(front.clone());
    first.set_route(FirstPass);
    let mut response = first.build().call(Request::from_parts(head.clone(), body)).await;
    let Some(signed) =
        response.as_mut().ok().and_then(|response| response.extensions_mut().remove::<Signed>())
    else {
        return Ok(response);
    };
    let body = response.map(HttpResponse::into_body).unwrap_or_default();
    let bytes =
        verified(&head, &signed, body).await.map_err(|error| exchange.body_error.take().unwrap_or(error))?;
    head.headers.remove(AUTHORIZATION);
    head.headers.remove("x-amz-content-sha256");
    head.headers.insert(CONTENT_LENGTH, bytes.len().into());
    head.extensions.insert(signed);
    // It is XML only if `s3s` reads it before the operation begins.
    let exchange = exchange.clone();
    let noted = stream::once(async move {
        exchange.document.borrow_mut().extend((!bytes.is_empty()).then(|| bytes.clone()));
        Ok::<_, std::io::Error>(bytes)
    });
    let request = Request::from_parts(head, StreamingBlob::wrap(SendWrapper::new(noted)).into());
    Ok(builder(&front, SKEW_SECONDS_MAX).build().call(request).await)
}
