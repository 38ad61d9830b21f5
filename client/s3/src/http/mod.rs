//! HTTP on the scheduler of a DAOS client, and the limits in front of `s3s`.

mod chunks;
pub mod control;
pub mod cors;
pub mod document;
pub mod exchange;
mod form;
pub mod guard;
mod inbound;
pub mod server;
mod socket;

use hyper::HeaderMap;
use s3s::dto::{Timestamp, TimestampFormat};

pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    str::from_utf8(headers.get(name)?.as_bytes()).ok()
}

/// Leaves out what cannot be a header.
pub fn headers<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> HeaderMap {
    pairs.into_iter().filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?))).collect()
}

pub fn encode_path(key: &str) -> String {
    urlencoding::encode(key).replace("%2F", "/")
}

/// The bucket in a host name `BUCKET.DOMAIN`.
pub fn bucket_of_host<'a>(host: &'a str, domain: Option<&str>) -> Option<&'a str> {
    host.split(':').next()?.strip_suffix(domain?)?.strip_suffix('.')
}

/// What a request names, still in the encoding of URLs.
fn bucket_and_key<'a>(
    uri: &'a hyper::Uri,
    headers: &'a HeaderMap,
    domain: Option<&str>,
) -> (&'a str, &'a str) {
    let path = uri.path().strip_prefix('/').unwrap_or_default();
    match domain.and_then(|_| bucket_of_host(header(headers, "host")?, domain)) {
        Some(bucket) => (bucket, path),
        None => path.split_once('/').unwrap_or((path, "")),
    }
}

pub fn http_date(time: &Timestamp) -> String {
    let mut text = Vec::new();
    let _ = time.format(TimestampFormat::HttpDate, &mut text);
    String::from_utf8_lossy(&text).into_owned()
}
