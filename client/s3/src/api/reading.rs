//! GET and HEAD of objects.

use futures_util::{StreamExt, stream};
use s3s::dto::*;

use super::{Call, description::is_header, etag, listing::page_size, standard};
use crate::{
    checksums::with_checksum,
    errors::{Error, Result, error},
    http::{headers, http_date},
    store::{
        key::Key,
        objects::{check_settled, matches, unmet},
        record::Object,
    },
};

/// `If-Match` with `If-Unmodified-Since`, or their opposites. The ETag decides if both are given.
pub type Validators<'a> = (&'a Option<ETagCondition>, &'a Option<Timestamp>);

fn is_unchanged(object: &Object, (etag, since): Validators<'_>) -> Option<bool> {
    etag.as_ref()
        .map(|etag| matches(etag, object))
        .or(since.as_ref().map(|since| object.modified() <= *since))
}

pub fn check_conditions(object: &Object, same: Validators<'_>, other: Validators<'_>) -> Result {
    if same.0.is_some() {
        check_settled(object)?;
    }
    if is_unchanged(object, same) == Some(false) {
        return Err(unmet("If-Match or If-Unmodified-Since"));
    }
    if is_unchanged(object, other) == Some(true) && object.is_settled {
        let mut error = error!(NotModified, "Not Modified");
        error.0.set_headers(headers([
            ("etag", &*format!("\"{}\"", object.record.etag)),
            ("last-modified", &http_date(&object.modified())),
        ]));
        return Err(error);
    }
    Ok(())
}

/// Its XML gets the size from the header.
fn outside(size: u64) -> Error {
    let mut error = error!(InvalidRange, "the object has {size} bytes");
    error.0.set_headers(headers([
        ("content-type", "application/xml"),
        ("content-range", &format!("bytes */{size}")),
    ]));
    error
}

/// The bytes that a request asks for, unless it wants all.
fn wanted_range(
    object: &Object,
    range: Option<Range>,
    part: Option<i32>,
) -> Result<Option<std::ops::Range<u64>>> {
    let (size, sizes) = (object.inode.size, object.record.part_sizes());
    let range = match (range, part) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            return Err(error!(InvalidRequest, "a request may name a range or a part, but not both"));
        }
        (Some(range), None) => range.check(size).map_err(|_| outside(size))?,
        (None, Some(1)) if object.record.parts.is_empty() => 0..size,
        (None, Some(number)) => {
            let before = (number as usize).wrapping_sub(1);
            let length = sizes
                .clone()
                .nth(before)
                .ok_or_else(|| error!(InvalidPart, "the object has no part {number}"))?;
            let start = sizes.take(before).fold(0, u64::saturating_add);
            start.min(size)..start.saturating_add(length).min(size)
        }
    };
    Ok((size > 0).then_some(range))
}

/// The answer to a GET or HEAD without its body, and the range of that.
macro_rules! answer {
    ($output:ident, $call:expr, $input:expr, $bucket:expr, $object:expr) => {{
        let (input, object, record) = (&$input, &$object, &$object.record);
        check_conditions(
            object,
            (&input.if_match, &input.if_unmodified_since),
            (&input.if_none_match, &input.if_modified_since),
        )?;
        let part =
            wanted_range(object, input.range.filter(|_| $call.is_range_current(object)), input.part_number)?;
        let range = part.clone().unwrap_or(0..object.inode.size);
        let header = |name: &str| {
            record.headers.get_key_value(name).filter(|pair| is_header(*pair)).map(|(_, value)| value.clone())
        };
        let checksum = if part.is_none() {
            record.checksum.clone()
        } else {
            input.part_number.and_then(|number| record.part_checksum(number))
        };
        let checksum = checksum.filter(|_| input.checksum_mode.is_some());
        let expiration = $bucket.expiration(&input.key, (record, object.inode.size), object.touched());
        let output = $output {
            accept_ranges: Some("bytes".to_owned()),
            cache_control: header("cache-control"),
            checksum_type: checksum.as_ref().and(record.checksum.as_ref()).map(|sum| sum.kind()),
            expiration: expiration.filter(|_| input.version_id.is_none()),
            content_disposition: header("content-disposition"),
            content_encoding: header("content-encoding"),
            content_language: header("content-language"),
            content_length: Some((range.end - range.start) as i64),
            content_range: part
                .filter(|part| !part.is_empty())
                .map(|part| format!("bytes {}-{}/{}", part.start, part.end - 1, object.inode.size)),
            content_type: header("content-type").or_else(|| Some("binary/octet-stream".to_owned())),
            e_tag: etag(&record.etag),
            expires: header("expires"),
            last_modified: Some(object.modified()),
            metadata: Some(
                record
                    .metadata
                    .clone()
                    .into_iter()
                    .filter(|(name, value)| is_header((name, value)))
                    .collect(),
            ),
            parts_count: input
                .part_number
                .map(|_| record.part_sizes().count() as i32)
                .filter(|count| *count > 0),
            version_id: $bucket.shown_version(object),
            ..Default::default()
        };
        (with_checksum!(checksum, output), range)
    }};
}

impl Call {
    /// A browser that resumes the download of an object that has changed gets all of it.
    fn is_range_current(&self, object: &Object) -> bool {
        crate::http::header(&self.headers, "if-range").is_none_or(|known| {
            known.trim_matches('"') == object.record.etag || known == http_date(&object.modified())
        })
    }

    pub async fn head_object(&self, input: HeadObjectInput) -> Result<HeadObjectOutput> {
        let bucket = self.readable(&input.bucket).await?;
        let object = bucket.locate(Key::parse(&input.key)?, input.version_id.as_deref()).await?.object;
        if let count @ 1.. = object.record.tags.len() {
            self.exchange.headers.borrow_mut().insert("x-amz-tagging-count", count.into());
        }
        Ok(answer!(HeadObjectOutput, self, input, bucket, object).0)
    }

    pub async fn get_object(&self, input: GetObjectInput) -> Result<GetObjectOutput> {
        let bucket = self.readable(&input.bucket).await?;
        let (object, content) = bucket.open(Key::parse(&input.key)?, input.version_id.as_deref()).await?;
        let (output, range) = answer!(GetObjectOutput, self, input, bucket, object);
        let mut bytes = content.read(Some(&object), range);
        // An error here still gets its status. A later one breaks the connection.
        if let Some(first) = bytes.next().await.transpose()? {
            self.exchange.content.replace(Some(stream::iter([Ok(first)]).chain(bytes).boxed_local()));
        }
        Ok(GetObjectOutput {
            tag_count: Some(object.record.tags.len() as i32).filter(|count| *count > 0),
            ..output
        })
    }

    pub async fn get_object_attributes(
        &self,
        input: GetObjectAttributesInput,
    ) -> Result<GetObjectAttributesOutput> {
        let bucket = self.readable(&input.bucket).await?;
        let object = bucket.locate(Key::parse(&input.key)?, input.version_id.as_deref()).await?.object;
        let wants = |name: &str| {
            input
                .object_attributes
                .iter()
                .flat_map(|list| list.as_str().split(','))
                .any(|one| one.trim() == name)
        };
        let (after, count_max) = (input.part_number_marker.unwrap_or(0).max(0), page_size(input.max_parts)?);
        let sizes = (1..).zip(object.record.part_sizes());
        let part = |(number, size)| {
            with_checksum!(
                object.record.part_checksum(number),
                ObjectPart { part_number: Some(number), size: Some(size as i64), ..Default::default() }
            )
        };
        let (total, page) = (
            sizes.clone().count() as i32,
            sizes.skip(after as usize).take(count_max).map(part).collect::<Vec<_>>(),
        );
        let last = after + page.len() as i32;
        let parts = GetObjectAttributesParts {
            is_truncated: Some(last < total),
            max_parts: Some(count_max as i32),
            next_part_number_marker: Some(last),
            part_number_marker: Some(after),
            parts: Some(page),
            total_parts_count: Some(total),
        };
        let checksum = object.record.checksum.clone().filter(|_| wants("Checksum"));
        Ok(GetObjectAttributesOutput {
            checksum: checksum.map(|sum| {
                with_checksum!(Some(sum), Checksum { checksum_type: Some(sum.kind()), ..Default::default() })
            }),
            e_tag: etag(&object.record.etag).filter(|_| wants("ETag")),
            last_modified: Some(object.modified()),
            object_parts: (wants("ObjectParts") && total > 0).then_some(parts),
            object_size: wants("ObjectSize").then_some(object.inode.size as i64),
            storage_class: standard().filter(|_| wants("StorageClass")),
            version_id: bucket.shown_version(&object),
            ..Default::default()
        })
    }
}
