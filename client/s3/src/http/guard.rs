//! What is refused by the head of a request, before `s3s` sees it.

use hyper::{Method, StatusCode, Uri, http::request::Parts};

use super::header;
use crate::{
    checksums::Algorithm,
    errors::{Error, Result, error},
    store::transfer::BODY_BYTES_MAX,
};

pub const PRESIGNED_SECONDS_MAX: u32 = 7 * 86_400;
/// Enough to complete 10,000 parts with their checksums.
pub const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
pub const FORM_BYTES_MAX: u64 = 64 << 20;
/// The region that the gateway names. It takes signatures for others too.
pub const REGION: &str = "us-east-1";
pub const REGION_HEADER: &str = "x-amz-bucket-region";
const URL_BYTES_MAX: usize = 16 << 10;

/// Beginnings of headers that ask for what is not offered, after `x-amz-`.
const NOT_OFFERED: [&str; 9] = [
    "server-side-encryption",
    "copy-source-server-side-encryption",
    "object-lock-",
    "grant-",
    "website-redirect-location",
    "write-offset-bytes",
    "rename-source",
    "expected-bucket-owner",
    "source-expected-bucket-owner",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BodyKind {
    /// The bytes of an object or part.
    Data,
    /// The same in the encoding `aws-chunked`.
    Chunks,
    Document,
    /// The same in the encoding `aws-chunked`.
    ChunkedDocument,
    Form,
}

/// boto3 and aws cli 1 presign with version 2 by default.
const USE_VERSION_4: &str = "use AWS4-HMAC-SHA256. boto3: Config(signature_version='s3v4'); \
    aws cli 1: aws configure set default.s3.signature_version s3v4";

fn version_2() -> Error {
    error!(InvalidRequest, "signature version 2 is switched off; {USE_VERSION_4}")
}

pub fn form_without_region() -> Error {
    error!(
        InvalidRequest,
        "the form has no region, or signature version 2, which is switched off; {USE_VERSION_4}"
    )
}

/// Refuses a region that `s3s` cannot take, in the words of S3. `credential` is `KEY/DATE/REGION/SERVICE/aws4_request`.
fn check_region(credential: &str, code: &'static str) -> Result {
    let is_name = |region: &&str| {
        !region.is_empty() && region.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    let Some(region) = credential.split('/').nth(2).filter(|region| !is_name(region)) else { return Ok(()) };
    let region: String = region.escape_default().take(64).collect();
    let message = format!("the region '{region}' is wrong; expecting '{REGION}'");
    let mut error = Error::custom(StatusCode::BAD_REQUEST, code, message);
    error.0.set_headers(super::headers([("content-type", "application/xml"), (REGION_HEADER, REGION)]));
    Err(error)
}

/// Refuses a header `x-amz-NAME` whose promise the gateway would not keep.
pub fn check_offered(name: &str, value: &str) -> Result {
    let is_offered = match name {
        "acl" => matches!(value, "" | "private" | "bucket-owner-full-control"),
        "storage-class" => matches!(value, "" | "STANDARD"),
        "bucket-object-lock-enabled" => value.eq_ignore_ascii_case("false"),
        "object-ownership" => value == "BucketOwnerEnforced",
        "checksum-algorithm" | "checksum-mode" | "checksum-type" => true,
        _ => match name.strip_prefix("checksum-") {
            Some(algorithm) => Algorithm::parse(algorithm).is_ok(),
            None => !NOT_OFFERED.iter().any(|start| name.starts_with(start)),
        },
    };
    is_offered.then_some(()).ok_or_else(|| {
        error!(NotImplemented, "this gateway does not offer what {:?} asks for", format!("x-amz-{name}"))
    })
}

fn query(uri: &Uri) -> form_urlencoded::Parse<'_> {
    form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
}

/// `s3s` takes a request for an unknown subresource for one on the object or bucket itself, which could delete that.
pub fn check_no_subresource(uri: &Uri, allowed: &[&str]) -> Result {
    match query(uri).find(|(name, _)| !name.starts_with(['x', 'X']) && !allowed.contains(&&**name)) {
        Some((name, _)) => Err(error!(NotImplemented, "this request does not take the parameter {name:?}")),
        None => Ok(()),
    }
}

/// What the query string says.
#[derive(Default)]
struct Query {
    is_presigned: bool,
    signed_headers: String,
    /// Headers that an SDK has moved into a presigned URL.
    hoisted: Vec<(String, String)>,
    names_subresource: bool,
}

impl Query {
    fn parse(uri: &Uri) -> Result<Self> {
        let mut found = Self::default();
        for (name, value) in query(uri) {
            match &*name {
                "Signature" => return Err(version_2()),
                "renameObject" => return Err(error!(NotImplemented, "this gateway does not rename objects")),
                "X-Amz-Signature" => found.is_presigned = true,
                "X-Amz-SignedHeaders" => found.signed_headers = value.into_owned(),
                "X-Amz-Expires"
                    if !value.parse().is_ok_and(|seconds| (1..=PRESIGNED_SECONDS_MAX).contains(&seconds)) =>
                {
                    return Err(error!(
                        AccessDenied,
                        "a presigned URL may last from one second to seven days"
                    ));
                }
                "X-Amz-Credential" => check_region(&value, "AuthorizationQueryParametersError")?,
                "X-Amz-Expires" | "X-Amz-Algorithm" | "X-Amz-Date" | "X-Amz-Content-Sha256" => {}
                "partNumber" | "uploadId" | "x-id" => {}
                name if name.to_ascii_lowercase().starts_with("x-amz-") => {
                    found.hoisted.push((name.to_ascii_lowercase(), value.into_owned()))
                }
                _ => found.names_subresource = true,
            }
        }
        Ok(found)
    }
}

/// An unsigned header could change what a presigned request does, for example into a copy of another object.
fn check_signed(head: &Parts, query: &Query) -> Result {
    let signed = match (header(&head.headers, "authorization"), query.is_presigned) {
        (Some(text), _) if text.starts_with("AWS ") => return Err(version_2()),
        (Some(_), true) => {
            return Err(error!(InvalidArgument, "a presigned request may have no Authorization header"));
        }
        (Some(text), false) if text.matches("SignedHeaders=").count() == 1 => {
            check_region(text, "AuthorizationHeaderMalformed")?;
            text.split_once("SignedHeaders=").and_then(|(_, rest)| rest.split(',').next()).unwrap_or_default()
        }
        (None, true) => &query.signed_headers,
        _ => return Err(error!(AccessDenied, "the request is not signed; dmg user s3-key makes a key")),
    };
    // The hash of the body is a part of each signature anyway.
    let names = head
        .headers
        .keys()
        .map(|name| name.as_str())
        .filter(|name| name.starts_with("x-amz-") && *name != "x-amz-content-sha256");
    if let Some(name) = names.chain(["host"]).find(|name| !signed.split(';').any(|one| one == *name)) {
        return Err(error!(AccessDenied, "the header {name} is not signed"));
    }
    Ok(())
}

/// Refuses a request, or says what its body is.
pub fn admit(head: &mut Parts, domain: Option<&str>) -> Result<BodyKind> {
    if head.uri.path_and_query().is_some_and(|all| all.as_str().len() > URL_BYTES_MAX) {
        return Err(error!(InvalidURI, "a URL may have at most 16 KiB"));
    }
    let query = Query::parse(&head.uri)?;
    let has = |name, start: &str| {
        header(&head.headers, name)
            .and_then(|value| value.get(..start.len()))
            .is_some_and(|found| found.eq_ignore_ascii_case(start))
    };
    let has_key = !super::bucket_and_key(&head.uri, &head.headers, domain).1.is_empty();
    let kind = match head.method {
        Method::POST if has("content-type", "multipart/form-data") => BodyKind::Form,
        Method::PUT if has_key && !query.names_subresource && has("x-amz-content-sha256", "STREAMING-") => {
            BodyKind::Chunks
        }
        Method::PUT if has_key && !query.names_subresource => BodyKind::Data,
        _ if !query.is_presigned && has("x-amz-content-sha256", "STREAMING-") => BodyKind::ChunkedDocument,
        _ => BodyKind::Document,
    };
    match kind {
        BodyKind::Form if query.is_presigned || head.headers.contains_key("authorization") => {
            return Err(error!(InvalidArgument, "a POST form has its signature in its fields"));
        }
        BodyKind::Form => {}
        _ => check_signed(head, &query)?,
    }
    // The SDK for JavaScript puts the checksum of an empty body into each presigned URL.
    let hoisted = query.hoisted.iter().filter(|(name, value)| {
        query.is_presigned && !(name == "x-amz-checksum-crc32" && value == "AAAAAA==")
    });
    head.headers.extend(super::headers(hoisted.map(|(name, value)| (&**name, &**value))));
    for (name, value) in &head.headers {
        if let Some(name) = name.as_str().strip_prefix("x-amz-") {
            check_offered(name, value.to_str().unwrap_or("?"))?;
        }
    }
    let length = header(
        &head.headers,
        if kind == BodyKind::Chunks { "x-amz-decoded-content-length" } else { "content-length" },
    );
    kind.check_length(length.and_then(|text| text.parse().ok()).unwrap_or(0)).map(|()| kind)
}

impl BodyKind {
    pub fn check_length(self, bytes: u64) -> Result {
        match self {
            Self::Form if bytes > FORM_BYTES_MAX => {
                Err(error!(EntityTooLarge, "a POST form may have at most 64 MiB; use a presigned PUT"))
            }
            Self::Document | Self::ChunkedDocument if bytes > DOCUMENT_BYTES_MAX => {
                Err(error!(MaxMessageLengthExceeded, "an XML document may have at most 4 MiB"))
            }
            _ if bytes > BODY_BYTES_MAX => {
                Err(error!(EntityTooLarge, "one request may store at most 5 GiB; use a multipart upload"))
            }
            _ => Ok(()),
        }
    }
}
