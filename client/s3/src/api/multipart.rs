//! The operations of multipart uploads.

use s3s::dto::*;

use super::{
    Call,
    description::described,
    etag,
    listing::{Page, page_size},
    owner, standard,
};
use crate::{
    checksums::{Algorithm, Checksum, Verifier, fields, kind, refuse_other_checksums, with_checksum},
    errors::{Result, error},
    http::{control::masked, encode_path},
    store::{
        folders::{ENTRY, Index, Names},
        key::Key,
        listing::Walk,
        record::timestamp,
        transfer::Source,
        uploads::{Completion, State, Upload},
    },
};

fn initiator(state: &State) -> Option<Initiator> {
    owner(state.user.uid).map(|Owner { id, display_name }| Initiator { id, display_name })
}

fn checksum_of(state: &State) -> (Option<ChecksumAlgorithm>, Option<ChecksumType>) {
    state
        .checksum
        .map(|(algorithm, is_full)| (ChecksumAlgorithm::from_static(algorithm.name()), kind(is_full)))
        .unzip()
}

impl Call {
    pub async fn create_multipart_upload(
        &self,
        mut input: CreateMultipartUploadInput,
    ) -> Result<CreateMultipartUploadOutput> {
        let (bucket, record) = (self.writable(&input.bucket).await?, described!(input)?);
        let algorithm = input.checksum_algorithm.map(|name| Algorithm::parse(name.as_str())).transpose()?;
        let checksum = match (algorithm, input.checksum_type.as_ref().map(ChecksumType::as_str)) {
            (algorithm, None) => algorithm.map(|algorithm| (algorithm, algorithm == Algorithm::Crc64Nvme)),
            (Some(algorithm), Some("COMPOSITE")) => Some((algorithm, false)),
            (Some(algorithm), Some("FULL_OBJECT")) if algorithm.crc().is_some() => Some((algorithm, true)),
            _ => {
                return Err(error!(
                    InvalidRequest,
                    "the checksum type is COMPOSITE with any algorithm, or FULL_OBJECT with a CRC"
                ));
            }
        };
        let state =
            State { user: self.key.user, initiated: self.gateway.now(), record, checksum, slot_bytes: None };
        let key = Key::parse(&input.key)?;
        // Its size is not known yet.
        Box::pin(bucket.check_quota_ahead(key, state.user, u64::MAX)).await?;
        let upload_id = Some(Upload::create(&bucket, key, &state).await?);
        let (checksum_algorithm, checksum_type) = checksum_of(&state);
        Ok(CreateMultipartUploadOutput {
            bucket: Some(input.bucket),
            key: Some(masked(&input.key)),
            upload_id,
            checksum_algorithm,
            checksum_type,
            ..Default::default()
        })
    }

    pub async fn upload_part(&self, mut input: UploadPartInput) -> Result<UploadPartOutput> {
        let (bucket, stated) = (self.writable(&input.bucket).await?, Checksum::take(fields!(input))?);
        let upload = Upload::open(&bucket, Key::parse(&input.key)?, &input.upload_id).await?;
        let usual = upload.state().await?.1.checksum.unzip().0;
        let part = upload
            .add_part(
                input.part_number,
                self.source((input.body, input.content_length), (None, stated), usual)?,
            )
            .await?;
        Ok(with_checksum!(part.checksum, UploadPartOutput { e_tag: etag(&part.etag), ..Default::default() }))
    }

    pub async fn upload_part_copy(&self, input: UploadPartCopyInput) -> Result<UploadPartCopyOutput> {
        let bucket = self.writable(&input.bucket).await?;
        let upload = Upload::open(&bucket, Key::parse(&input.key)?, &input.upload_id).await?;
        let same = (&input.copy_source_if_match, &input.copy_source_if_unmodified_since);
        let other = (&input.copy_source_if_none_match, &input.copy_source_if_modified_since);
        let (object, content, copy_source_version_id) =
            self.original(&input.copy_source, same, other).await?;
        let range = match input.copy_source_range.as_deref().map(Range::parse) {
            None => 0..object.inode.size,
            Some(Ok(Range::Int { first, last: Some(last) })) if last < object.inode.size => first..last + 1,
            Some(Ok(Range::Int { last: Some(_), .. })) => {
                return Err(error!(InvalidRange, "the source has {} bytes", object.inode.size));
            }
            Some(_) => {
                return Err(error!(InvalidArgument, "x-amz-copy-source-range must be bytes=FIRST-LAST"));
            }
        };
        let verifier = Verifier::new(None, None, upload.state().await?.1.checksum.unzip().0)?;
        let source =
            Source::new(content.read(Some(&object), range.clone()), range.end - range.start, verifier)?;
        let part = upload.add_part(input.part_number, source).await?;
        let result = CopyPartResult {
            e_tag: etag(&part.etag),
            last_modified: Some(timestamp(part.stored)),
            ..Default::default()
        };
        Ok(UploadPartCopyOutput {
            copy_part_result: Some(with_checksum!(part.checksum, result)),
            copy_source_version_id,
            ..Default::default()
        })
    }

    pub async fn complete_multipart_upload(
        &self,
        mut input: CompleteMultipartUploadInput,
    ) -> Result<CompleteMultipartUploadOutput> {
        let (bucket, mut put) = (self.writable(&input.bucket).await?, self.put_of(&input.key)?);
        // So each attempt announces the same version, whichever of them makes it.
        put.version.clone_from(&input.upload_id);
        self.announce(&bucket, &put);
        let listed = input.multipart_upload.and_then(|upload| upload.parts).filter(|parts| !parts.is_empty());
        let part = |mut part: CompletedPart| {
            refuse_other_checksums!(part);
            Ok((
                part.part_number.unwrap_or(0),
                part.e_tag.map(ETag::into_value).unwrap_or_default(),
                Checksum::take(fields!(part))?,
            ))
        };
        let parts = listed
            .ok_or_else(|| error!(MalformedXML, "the list of parts is empty"))?
            .into_iter()
            .map(part)
            .collect::<Result<_>>()?;
        let completion = Completion {
            parts,
            checksum: Checksum::take(fields!(input))?,
            size: input.mpu_object_size.map(|size| size as u64),
        };
        let record = match async {
            Upload::open(&bucket, put.key, &input.upload_id).await?.complete(&put, &completion).await
        }
        .await
        {
            Ok(record) => record,
            // An earlier attempt of the client may have completed it.
            Err(error) => {
                let current = bucket.current(put.key).await?.map(|found| found.object.record);
                current
                    .filter(|record| {
                        record.upload.as_ref() == Some(&input.upload_id) && record.etag == completion.etag()
                    })
                    .ok_or(error)?
            }
        };
        let output = CompleteMultipartUploadOutput {
            location: Some(format!("/{}/{}", input.bucket, encode_path(&input.key))),
            bucket: Some(input.bucket),
            key: Some(masked(&input.key)),
            e_tag: etag(&record.etag),
            checksum_type: record.checksum.as_ref().map(Checksum::kind),
            version_id: record.version,
            ..Default::default()
        };
        Ok(with_checksum!(record.checksum, output))
    }

    pub async fn abort_multipart_upload(
        &self,
        input: AbortMultipartUploadInput,
    ) -> Result<AbortMultipartUploadOutput> {
        let bucket = self.writable(&input.bucket).await?;
        Upload::open(&bucket, Key::parse(&input.key)?, &input.upload_id)
            .await?
            .abort()
            .await
            .map(|()| Default::default())
    }

    pub async fn list_parts(&self, input: ListPartsInput) -> Result<ListPartsOutput> {
        let (bucket, count_max) = (self.readable(&input.bucket).await?, page_size(input.max_parts)?);
        let upload = Upload::open(&bucket, Key::parse(&input.key)?, &input.upload_id).await?;
        let (stored, (_, state), after) =
            (upload.parts().await?, upload.state().await?, input.part_number_marker.unwrap_or(0));
        let mut rest = stored.range(after.saturating_add(1)..).filter_map(|(number, known)| {
            let part = known.part()?;
            let (part_number, size, last_modified) =
                (Some(*number), Some(part.size as i64), Some(timestamp(part.stored)));
            Some(with_checksum!(
                part.checksum.clone(),
                Part { part_number, size, last_modified, e_tag: etag(&part.etag), ..Default::default() }
            ))
        });
        let (parts, (checksum_algorithm, checksum_type)) =
            (rest.by_ref().take(count_max).collect::<Vec<_>>(), checksum_of(&state));
        Ok(ListPartsOutput {
            bucket: Some(input.bucket),
            key: Some(masked(&input.key)),
            upload_id: Some(input.upload_id),
            checksum_algorithm,
            checksum_type,
            initiator: initiator(&state),
            owner: owner(state.user.uid),
            is_truncated: Some(rest.next().is_some()),
            max_parts: Some(count_max as i32),
            part_number_marker: Some(after),
            next_part_number_marker: parts.last().and_then(|part| part.part_number),
            parts: Some(parts),
            storage_class: standard(),
            ..Default::default()
        })
    }

    pub async fn list_multipart_uploads(
        &self,
        input: ListMultipartUploadsInput,
    ) -> Result<ListMultipartUploadsOutput> {
        let bucket = self.readable(&input.bucket).await?;
        let mut page = Page::new(
            (input.prefix, input.delimiter),
            (input.key_marker, input.upload_id_marker),
            input.max_uploads,
            &input.encoding_type,
        )?;
        let (mut walk, mut uploads) =
            (Walk::new(&bucket, Some(Index::Uploads), &page.prefix).await?, Vec::new());
        while let Some(found) = page.next_key(&mut walk).await? {
            let Some(entries) = found.entries else { continue };
            let mut names = Names::after(
                &entries,
                &[&[ENTRY], page.marker_in(&found.key).unwrap_or_default().as_bytes()].concat(),
            );
            while let Some(name) = names.next().await? {
                let Some(upload) =
                    Upload::in_folder(&bucket, Key::parse(&found.key)?, &entries, &name).await?
                else {
                    continue;
                };
                let Some((_, state)) = upload.try_state().await? else { continue };
                if !page.add(&found.key, Some(&upload.id)) {
                    break;
                }
                let (checksum_algorithm, checksum_type) = checksum_of(&state);
                uploads.push(MultipartUpload {
                    key: page.shown(&found.key),
                    upload_id: Some(upload.id),
                    initiated: Some(timestamp(state.initiated)),
                    initiator: initiator(&state),
                    owner: owner(state.user.uid),
                    storage_class: standard(),
                    checksum_algorithm,
                    checksum_type,
                });
            }
        }
        let (next_key_marker, next_upload_id_marker) = page.next_markers();
        Ok(ListMultipartUploadsOutput {
            bucket: Some(input.bucket),
            prefix: page.shown(&page.prefix),
            delimiter: page.shown_delimiter(),
            key_marker: page.shown(&page.marker),
            upload_id_marker: page.id_marker,
            next_key_marker,
            next_upload_id_marker,
            max_uploads: Some(page.count_max as i32),
            is_truncated: Some(page.is_truncated),
            encoding_type: input.encoding_type,
            common_prefixes: Some(page.prefixes),
            uploads: Some(uploads),
            ..Default::default()
        })
    }
}
