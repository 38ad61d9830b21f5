//! Storing, copying and deleting objects.

use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::StatusCode;
use s3s::{
    StdError,
    dto::{self, *},
};

use super::{
    Call,
    description::described,
    etag,
    reading::{Validators, check_conditions},
};
use crate::{
    buckets::Bucket,
    checksums::{Algorithm, Checksum, Verifier, fields, refuse_other_checksums, with_checksum},
    errors::{Error, Result, error},
    http::{
        guard::{check_no_subresource, check_offered},
        header,
    },
    store::{
        deletion::Delete,
        key::{Key, is_plain},
        objects::{Put, check_settled, matches, unmet},
        record::{Object, timestamp},
        transfer::{Content, Source},
    },
};

const DELETIONS_MAX: usize = 1000;
const DELETIONS_AT_ONCE: usize = 32;

/// The types of these errors are private to `s3s`.
pub(super) fn body_error(error: StdError) -> Error {
    match format!("{error:?}").as_str() {
        "Sha256Mismatch" => Error::custom(
            StatusCode::BAD_REQUEST,
            "XAmzContentSHA256Mismatch",
            "the body does not match x-amz-content-sha256",
        ),
        "SignatureMismatch" => error!(SignatureDoesNotMatch, "a chunk does not match its signature"),
        _ => error!(IncompleteBody, "{error}"),
    }
}

/// The guard sees the headers of a request, but not the fields of a form.
fn check_form(input: &PutObjectInput) -> Result {
    let grants =
        [&input.grant_full_control, &input.grant_read, &input.grant_read_acp, &input.grant_write_acp];
    let fields = [
        ("acl", input.acl.as_ref().map(ObjectCannedACL::as_str)),
        ("storage-class", input.storage_class.as_ref().map(StorageClass::as_str)),
        ("server-side-encryption", input.server_side_encryption.as_ref().map(ServerSideEncryption::as_str)),
        ("server-side-encryption-customer-key", input.sse_customer_key.as_deref()),
        ("object-lock-mode", input.object_lock_mode.as_ref().map(ObjectLockMode::as_str)),
        (
            "object-lock-legal-hold",
            input.object_lock_legal_hold_status.as_ref().map(ObjectLockLegalHoldStatus::as_str),
        ),
        ("website-redirect-location", input.website_redirect_location.as_deref()),
        ("write-offset-bytes", input.write_offset_bytes.map(|_| "")),
        ("grant-*", grants.into_iter().find_map(Option::as_deref)),
    ];
    fields.into_iter().try_for_each(|(name, value)| value.map_or(Ok(()), |value| check_offered(name, value)))
}

impl Call {
    /// The body of a request. Without a checksum of its own it gets one of the `usual` algorithm.
    pub fn source(
        &self,
        (body, length): (Option<StreamingBlob>, Option<i64>),
        (md5, stated): (Option<String>, Option<Checksum>),
        usual: Option<Algorithm>,
    ) -> Result<Source> {
        let length = length.or_else(|| header(&self.headers, "x-amz-decoded-content-length")?.parse().ok());
        let length =
            length.ok_or_else(|| error!(MissingContentLength, "the request needs a Content-Length"))?;
        let trailing = header(&self.headers, "x-amz-trailer").map(Algorithm::parse).transpose()?;
        let own = trailing.or(stated.as_ref().map(|sum| sum.0));
        if own.zip(usual).is_some_and(|(own, usual)| own != usual) {
            return Err(error!(InvalidRequest, "the checksum is not of the algorithm that was chosen"));
        }
        let mut verifier =
            Verifier::new(header(&self.headers, "content-md5").or(md5.as_deref()), stated, own.or(usual))?;
        let missing = || error!(InvalidRequest, "x-amz-trailer needs the encoding aws-chunked");
        verifier.trailers = trailing.map(|_| self.trailers.clone().ok_or_else(missing)).transpose()?;
        Source::new(stream::iter(body).flatten().map_err(body_error).boxed_local(), length as u64, verifier)
    }

    /// A condition that cannot be read is refused, and never ignored.
    pub fn put_of<'a>(&self, key: &'a str) -> Result<Put<'a>> {
        let condition = |name| {
            let parsed =
                self.headers.get(name).map(|value| ETagCondition::parse_http_header(value.as_bytes()));
            parsed.transpose().map_err(|_| error!(InvalidArgument, "{name} needs one ETag, or a star"))
        };
        if self.headers.contains_key("if-unmodified-since") {
            return Err(error!(NotImplemented, "a write takes If-Match and If-None-Match, and no time"));
        }
        Ok(Put {
            key: Key::parse(key)?,
            user: self.key.user,
            version: self.gateway.new_id(),
            if_match: condition("if-match")?,
            if_none_match: condition("if-none-match")?,
        })
    }

    pub async fn put_object(&self, mut input: PutObjectInput) -> Result<PutObjectOutput> {
        check_no_subresource(&self.uri, &[])?;
        let (bucket, record) = (self.writable(&input.bucket).await?, described!(input)?);
        if self.exchange.is_form.get() {
            check_form(&input)?;
            refuse_other_checksums!(input);
            // `s3s` states no length for an empty file.
            input.content_length.get_or_insert(0);
        }
        let usual =
            input.checksum_algorithm.as_ref().map(|name| Algorithm::parse(name.as_str())).transpose()?;
        let stated = Checksum::take(fields!(input))?;
        let source = self.source((input.body, input.content_length), (input.content_md5, stated), usual)?;
        let put =
            Put { if_match: input.if_match, if_none_match: input.if_none_match, ..self.put_of(&input.key)? };
        let record = bucket.put(&put, source, record).await?;
        let expiration = record
            .of
            .and_then(|(size, _)| bucket.expiration(&input.key, (&record, size), self.gateway.now()));
        let checksum_type = record.checksum.as_ref().map(Checksum::kind);
        Ok(with_checksum!(
            record.checksum,
            PutObjectOutput {
                e_tag: etag(&record.etag),
                version_id: record.version,
                checksum_type,
                expiration,
                ..Default::default()
            }
        ))
    }

    /// What a copy reads, and the ID of that version.
    pub async fn original(
        &self,
        source: &CopySource,
        same: Validators<'_>,
        other: Validators<'_>,
    ) -> Result<(Object, Content, Option<String>)> {
        let CopySource::Bucket { bucket, key, version_id } = source else {
            return Err(error!(NotImplemented, "the source of a copy must be BUCKET/KEY"));
        };
        let bucket = self.readable(bucket).await?;
        let (object, content) = bucket.open(Key::parse(key)?, version_id.as_deref()).await?;
        check_settled(&object)?;
        check_conditions(&object, same, other).map_err(|_| unmet("x-amz-copy-source-if-*"))?;
        let version = bucket.shown_version(&object);
        Ok((object, content, version))
    }

    pub async fn copy_object(&self, mut input: CopyObjectInput) -> Result<CopyObjectOutput> {
        check_no_subresource(&self.uri, &[])?;
        let (bucket, mut record, mut put) =
            (self.writable(&input.bucket).await?, described!(input)?, self.put_of(&input.key)?);
        self.announce(&bucket, &put);
        let same = (&input.copy_source_if_match, &input.copy_source_if_unmodified_since);
        let other = (&input.copy_source_if_none_match, &input.copy_source_if_modified_since);
        let (object, content, copy_source_version_id) =
            self.original(&input.copy_source, same, other).await?;
        let copies = |name| match header(&self.headers, name) {
            None | Some("COPY") => Ok(true),
            Some("REPLACE") => Ok(false),
            Some(_) => Err(error!(InvalidArgument, "{name} must be COPY or REPLACE")),
        };
        let is_onto_itself = matches!(&input.copy_source, CopySource::Bucket { bucket, key, version_id: None } if **bucket == input.bucket && **key == input.key);
        if is_onto_itself {
            // Otherwise the new record could describe a write that comes meanwhile.
            put.check(Some(&object))?;
            put.if_match = etag(&object.record.etag).map(ETagCondition::ETag);
        }
        let algorithm = input.checksum_algorithm.map(|name| Algorithm::parse(name.as_str())).transpose()?;
        if copies("x-amz-metadata-directive")? {
            if is_onto_itself && algorithm.is_none() {
                return Err(error!(
                    InvalidRequest,
                    "a copy of an object to itself needs the metadata directive REPLACE, or a checksum algorithm"
                ));
            }
            (record.headers, record.metadata) =
                (object.record.headers.clone(), object.record.metadata.clone());
        }
        if copies("x-amz-tagging-directive")? {
            record.tags = object.record.tags.clone();
        }
        let record = if is_onto_itself && !object.is_folder() {
            drop(content);
            Box::pin(bucket.copy_onto_itself(&put, record, algorithm)).await?
        } else {
            let verifier =
                Verifier::new(None, None, algorithm.or(object.record.checksum.as_ref().map(|sum| sum.0)))?;
            let source =
                Source::new(content.read(Some(&object), 0..object.inode.size), object.inode.size, verifier)?;
            bucket.put(&put, source, record).await?
        };
        let stored = record.of.map(|(_, time)| (time / 1_000_000_000) as i64);
        let last_modified = record.copied.or(stored).map(timestamp);
        let result = with_checksum!(
            record.checksum,
            CopyObjectResult { e_tag: etag(&record.etag), last_modified, ..Default::default() }
        );
        Ok(CopyObjectOutput {
            copy_object_result: Some(result),
            copy_source_version_id,
            version_id: record.version,
            ..Default::default()
        })
    }

    async fn delete(
        &self,
        bucket: &Bucket,
        meant: &ObjectIdentifier,
        if_match: Option<ETagCondition>,
    ) -> Result<Option<String>> {
        let condition = |object: &Object, _| {
            if_match.as_ref().is_none_or(|wanted| matches(wanted, object) && !object.inode.is_being_written())
                && meant.size.is_none_or(|size| size as u64 == object.inode.size)
                && meant.last_modified_time.as_ref().is_none_or(|time| *time == object.modified())
        };
        let (key, version) =
            (Key::parse(&meant.key)?, meant.version_id.as_deref().filter(|id| !id.is_empty()));
        if !version.is_none_or(is_plain) {
            return Err(error!(InvalidArgument, "this is no ID of a version"));
        }
        let marks_absent = if_match.is_none() && meant.size.is_none() && meant.last_modified_time.is_none();
        bucket
            .delete(&Delete { key, version, user: self.key.user, condition: &condition, marks_absent })
            .await
    }

    pub async fn delete_object(&self, input: DeleteObjectInput) -> Result<DeleteObjectOutput> {
        check_no_subresource(&self.uri, &["versionId"])?;
        let DeleteObjectInput {
            bucket,
            key,
            version_id,
            if_match,
            if_match_size: size,
            if_match_last_modified_time: last_modified_time,
            ..
        } = input;
        let meant = ObjectIdentifier { key, version_id, size, last_modified_time, e_tag: None };
        let marker = self.delete(&*self.writable(&bucket).await?, &meant, if_match).await?;
        Ok(DeleteObjectOutput {
            delete_marker: marker.as_ref().map(|_| true),
            version_id: marker.or(meant.version_id),
            ..Default::default()
        })
    }

    pub async fn delete_objects(&self, input: DeleteObjectsInput) -> Result<DeleteObjectsOutput> {
        let bucket = self.writable(&input.bucket).await?;
        if input.delete.objects.len() > DELETIONS_MAX {
            return Err(error!(MalformedXML, "one request may delete at most {DELETIONS_MAX} objects"));
        }
        // Versions of one key would only overtake each other.
        let of_one_key = async |all: &[ObjectIdentifier]| {
            let mut outcomes = Vec::new();
            for meant in all {
                let if_match = meant.e_tag.clone().map(|etag| match etag.value() {
                    "*" => ETagCondition::Any,
                    _ => ETagCondition::ETag(etag),
                });
                outcomes.push(self.delete(&bucket, meant, if_match).await);
            }
            outcomes
        };
        let keys = input.delete.objects.chunk_by(|one, next| one.key == next.key);
        let outcomes = stream::iter(keys.map(of_one_key)).buffered(DELETIONS_AT_ONCE).concat().await;
        let (mut deleted, mut errors) = (Vec::new(), Vec::new());
        for (meant, outcome) in input.delete.objects.into_iter().zip(outcomes) {
            // Clients that cannot read a character would lose the whole answer.
            let key = Some(meant.key).filter(|key| key.split(['\t', '\n', '\r']).all(is_plain));
            let version_id = meant.version_id.filter(|id| is_plain(id));
            match outcome {
                Ok(_) if input.delete.quiet == Some(true) => {}
                Ok(marker) => deleted.push(DeletedObject {
                    key,
                    version_id,
                    delete_marker: marker.as_ref().map(|_| true),
                    delete_marker_version_id: marker,
                }),
                Err(error) => errors.push(dto::Error {
                    key,
                    version_id,
                    code: Some(error.0.code().as_str().to_owned()),
                    message: Some(error.message().to_owned()),
                }),
            }
        }
        Ok(DeleteObjectsOutput { deleted: Some(deleted), errors: Some(errors), ..Default::default() })
    }
}
