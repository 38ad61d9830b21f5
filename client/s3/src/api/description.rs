//! The headers, metadata and tags of objects.

use s3s::dto::*;

use super::Call;
use crate::{
    errors::{ATTEMPTS, Error, Result, error},
    store::{
        key::{Key, is_plain},
        record::{Pairs, Record},
    },
};

const TAGS_MAX: usize = 10;
/// Of all names and values of metadata and headers together.
const METADATA_BYTES_MAX: usize = 8 << 10;

/// The record that an input describes.
macro_rules! described {
    ($input:expr) => {
        $crate::api::description::record(
            [
                ("content-type", $input.content_type.take()),
                (
                    "content-encoding",
                    $input.content_encoding.take().map($crate::api::description::without_chunks),
                ),
                ("content-disposition", $input.content_disposition.take()),
                ("content-language", $input.content_language.take()),
                ("cache-control", $input.cache_control.take()),
                ("expires", $input.expires.take()),
            ],
            $input.metadata.take(),
            $input.tagging.as_deref(),
        )
    };
}
pub(super) use described;

/// `aws-chunked` is an encoding of the request, and not of the object.
pub fn without_chunks(encodings: String) -> String {
    encodings
        .split(',')
        .filter(|one| one.trim() != "aws-chunked")
        .collect::<Vec<_>>()
        .join(",")
        .trim()
        .to_owned()
}

/// Whether a pair can be sent as a header.
pub fn is_header((name, value): (&String, &String)) -> bool {
    name.parse::<hyper::header::HeaderName>().is_ok() && value.split('\t').all(is_plain)
}

pub fn record(
    headers: [(&str, Option<String>); 6],
    metadata: Option<Metadata>,
    tagging: Option<&str>,
) -> Result<Record> {
    let headers: Pairs = headers
        .into_iter()
        .filter_map(|(name, value)| {
            value.filter(|value| !value.is_empty()).map(|value| (name.to_owned(), value))
        })
        .collect();
    let metadata: Pairs = metadata.into_iter().flatten().collect();
    if headers.iter().chain(&metadata).map(|(name, value)| name.len() + value.len()).sum::<usize>()
        > METADATA_BYTES_MAX
    {
        return Err(error!(MetadataTooLarge, "the metadata and headers of an object may have at most 8 KiB"));
    }
    if !headers.iter().chain(&metadata).all(is_header) {
        return Err(error!(
            InvalidArgument,
            "metadata needs the name of a header, and a value without control characters"
        ));
    }
    let tags = match tagging.unwrap_or_default() {
        // A form has them as XML.
        xml if xml.starts_with('<') => {
            let parsed: s3s::xml::DeResult<Tagging> =
                s3s::xml::Deserialize::deserialize(&mut s3s::xml::Deserializer::new(xml.as_bytes()));
            parsed.map_err(|error| error!(MalformedXML, "{error}"))?.tag_set
        }
        query => tag_set(form_urlencoded::parse(query.as_bytes()).into_owned()),
    };
    Ok(Record { headers, metadata, tags: tags_of(tags, TAGS_MAX)?, ..Record::default() })
}

pub fn tags_of(set: Vec<Tag>, count_max: usize) -> Result<Pairs> {
    let count = set.len();
    let tags: Pairs =
        set.into_iter().map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())).collect();
    let fits = |text: &str, length_max| is_plain(text) && text.chars().count() <= length_max;
    match count <= count_max
        && count == tags.len()
        && tags.iter().all(|(key, value)| !key.is_empty() && fits(key, 128) && fits(value, 256))
    {
        true => Ok(tags),
        false => Err(error!(
            InvalidTag,
            "there may be {count_max} tags, with different keys of 1 to 128 printable characters, and values of up to 256"
        )),
    }
}

pub fn tag_set(tags: impl IntoIterator<Item = (String, String)>) -> Vec<Tag> {
    tags.into_iter().map(|(key, value)| Tag { key: Some(key), value: Some(value) }).collect()
}

impl Call {
    pub async fn get_object_tagging(&self, input: GetObjectTaggingInput) -> Result<GetObjectTaggingOutput> {
        let bucket = self.readable(&input.bucket).await?;
        let object = bucket.locate(Key::parse(&input.key)?, input.version_id.as_deref()).await?.object;
        Ok(GetObjectTaggingOutput {
            version_id: bucket.shown_version(&object),
            tag_set: tag_set(object.record.tags),
        })
    }

    /// Returns the ID of the version.
    async fn set_tags(
        &self,
        bucket: &str,
        key: &str,
        version: Option<String>,
        tags: Pairs,
    ) -> Result<Option<String>> {
        let bucket = self.writable(bucket).await?;
        for _ in ATTEMPTS {
            let found = bucket.locate(Key::parse(key)?, version.as_deref()).await?;
            let record =
                Record { tags: tags.clone(), ..Record::read(&found.seen.xattrs()?).unwrap_or_default() };
            if bucket.try_set_record(&found.seen, &record).await? {
                return Ok(bucket.shown_version(&found.object));
            }
        }
        Err(Error::contended())
    }

    pub async fn put_object_tagging(&self, input: PutObjectTaggingInput) -> Result<PutObjectTaggingOutput> {
        let tags = tags_of(input.tagging.tag_set, TAGS_MAX)?;
        Ok(PutObjectTaggingOutput {
            version_id: self.set_tags(&input.bucket, &input.key, input.version_id, tags).await?,
        })
    }

    pub async fn delete_object_tagging(
        &self,
        input: DeleteObjectTaggingInput,
    ) -> Result<DeleteObjectTaggingOutput> {
        Ok(DeleteObjectTaggingOutput {
            version_id: self.set_tags(&input.bucket, &input.key, input.version_id, Pairs::new()).await?,
        })
    }
}
