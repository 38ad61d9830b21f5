//! The settings of buckets: versioning, lifecycle rules, CORS and tags.

use std::collections::BTreeSet;

use s3s::dto::*;

use super::{
    Call,
    description::{tag_set, tags_of},
};
use crate::{
    errors::{Result, error},
    store::settings::{Setting, Versioning},
};

const BUCKET_TAGS_MAX: usize = 50;

/// What is wrong with a lifecycle rule. An unclear rule must not delete anything.
fn fault_of(rule: &LifecycleRule) -> Option<&'static str> {
    let (filter, when) =
        (rule.filter.clone().unwrap_or_default(), rule.expiration.clone().unwrap_or_default());
    let older = rule.noncurrent_version_expiration.as_ref();
    let abort = rule.abort_incomplete_multipart_upload.as_ref().map(|abort| abort.days_after_initiation);
    let count = |flags: &[bool]| flags.iter().filter(|flag| **flag).count();
    let and = filter.and.clone().unwrap_or_default();
    let sizes = [
        filter.object_size_greater_than,
        filter.object_size_less_than,
        and.object_size_greater_than,
        and.object_size_less_than,
    ];
    let is_selective = filter.tag.is_some() || and.tags.is_some() || sizes.iter().any(Option::is_some);
    let is_midnight = |date: &Timestamp| {
        let mut text = Vec::new();
        date.format(TimestampFormat::DateTime, &mut text).is_ok() && text.ends_with(b"T00:00:00.000Z")
    };
    let faults = [
        (rule.id.as_ref().is_some_and(|id| id.len() > 255), "its ID has more than 255 bytes"),
        (rule.filter.is_none() && rule.prefix.is_none(), "it needs a Filter; an empty one means all objects"),
        (
            count(&[rule.prefix.is_some(), filter.prefix.is_some(), and.prefix.is_some()]) > 1,
            "it has two prefixes",
        ),
        (rule.expiration.is_none() && older.is_none() && abort.is_none(), "it has no action"),
        (
            rule.expiration.is_some()
                && count(&[
                    when.days.is_some(),
                    when.date.is_some(),
                    when.expired_object_delete_marker.is_some(),
                ]) != 1,
            "Expiration needs one of Days, Date and ExpiredObjectDeleteMarker",
        ),
        (
            [when.days.map(Some), older.map(|older| older.noncurrent_days), abort]
                .iter()
                .flatten()
                .any(|days| *days < Some(1)),
            "days must be 1 or more",
        ),
        (
            older.and_then(|older| older.newer_noncurrent_versions).is_some_and(|kept| kept < 1),
            "NewerNoncurrentVersions must be 1 or more",
        ),
        (when.date.as_ref().is_some_and(|date| !is_midnight(date)), "its Date must be at midnight UTC"),
        (abort.is_some() && is_selective, "uploads cannot be chosen by tags or size"),
    ];
    faults.into_iter().find_map(|(is_wrong, fault)| is_wrong.then_some(fault))
}

fn check_cors(rule: &CORSRule) -> Result {
    let is_known = |method: &String| ["GET", "HEAD", "PUT", "POST", "DELETE"].contains(&method.as_str());
    let mut patterns = rule.allowed_origins.iter().chain(rule.allowed_headers.iter().flatten());
    match rule.allowed_methods.iter().all(is_known)
        && patterns.all(|pattern| pattern.matches('*').count() <= 1)
    {
        true => Ok(()),
        false => Err(error!(
            InvalidRequest,
            "a CORS rule may allow GET, HEAD, PUT, POST and DELETE, and a pattern may have one star"
        )),
    }
}

impl Call {
    async fn configure<S: Setting, Output: Default>(
        &self,
        bucket: &str,
        setting: Option<S>,
    ) -> Result<Output> {
        self.writable(bucket).await?.configure(setting).await.map(|()| Output::default())
    }

    pub async fn get_bucket_versioning(
        &self,
        input: GetBucketVersioningInput,
    ) -> Result<GetBucketVersioningOutput> {
        let status = match self.readable(&input.bucket).await?.settings.versioning {
            Versioning::Never => None,
            Versioning::Enabled => Some("Enabled"),
            Versioning::Suspended => Some("Suspended"),
        };
        Ok(GetBucketVersioningOutput {
            status: status.map(BucketVersioningStatus::from_static),
            ..Default::default()
        })
    }

    pub async fn put_bucket_versioning(
        &self,
        input: PutBucketVersioningInput,
    ) -> Result<PutBucketVersioningOutput> {
        let wanted = input.versioning_configuration;
        if wanted.mfa_delete.as_ref().is_some_and(|mfa| mfa.as_str() != "Disabled") {
            return Err(error!(NotImplemented, "this gateway does not offer MFA delete"));
        }
        match wanted.status.as_ref().map(BucketVersioningStatus::as_str) {
            Some("Enabled" | "Suspended") => self.configure(&input.bucket, Some(wanted)).await,
            _ => Err(error!(MalformedXML, "Status must be Enabled or Suspended")),
        }
    }

    pub async fn get_bucket_lifecycle_configuration(
        &self,
        input: GetBucketLifecycleConfigurationInput,
    ) -> Result<GetBucketLifecycleConfigurationOutput> {
        let stored = self.readable(&input.bucket).await?.settings.lifecycle.clone();
        let stored = stored
            .ok_or_else(|| error!(NoSuchLifecycleConfiguration, "the bucket has no lifecycle rules"))?;
        Ok(GetBucketLifecycleConfigurationOutput { rules: Some(stored.rules), ..Default::default() })
    }

    pub async fn put_bucket_lifecycle_configuration(
        &self,
        input: PutBucketLifecycleConfigurationInput,
    ) -> Result<PutBucketLifecycleConfigurationOutput> {
        let mut wanted =
            input.lifecycle_configuration.ok_or_else(|| error!(MalformedXML, "the rules are missing"))?;
        let mut ids = BTreeSet::new();
        for (number, rule) in (1..).zip(&mut wanted.rules) {
            if !matches!(rule.status.as_str(), "Enabled" | "Disabled") {
                return Err(error!(MalformedXML, "rule {number}: Status must be Enabled or Disabled"));
            }
            if rule.transitions.is_some() || rule.noncurrent_version_transitions.is_some() {
                return Err(error!(NotImplemented, "rule {number}: there is only one storage class"));
            }
            let is_repeated = !ids.insert(rule.id.get_or_insert_with(|| self.gateway.new_id()).clone());
            if let Some(fault) = fault_of(rule).or(is_repeated.then_some("another rule has its ID")) {
                return Err(error!(InvalidArgument, "rule {number}: {fault}"));
            }
        }
        self.configure(&input.bucket, Some(wanted)).await
    }

    pub async fn delete_bucket_lifecycle(
        &self,
        input: DeleteBucketLifecycleInput,
    ) -> Result<DeleteBucketLifecycleOutput> {
        self.configure(&input.bucket, None::<BucketLifecycleConfiguration>).await
    }

    pub async fn get_bucket_cors(&self, input: GetBucketCorsInput) -> Result<GetBucketCorsOutput> {
        let stored = self.readable(&input.bucket).await?.settings.cors.clone();
        Ok(GetBucketCorsOutput {
            cors_rules: Some(
                stored
                    .ok_or_else(|| error!(NoSuchCORSConfiguration, "the bucket has no CORS rules"))?
                    .cors_rules,
            ),
        })
    }

    pub async fn put_bucket_cors(&self, input: PutBucketCorsInput) -> Result<PutBucketCorsOutput> {
        input.cors_configuration.cors_rules.iter().try_for_each(check_cors)?;
        self.configure(&input.bucket, Some(input.cors_configuration)).await
    }

    pub async fn delete_bucket_cors(&self, input: DeleteBucketCorsInput) -> Result<DeleteBucketCorsOutput> {
        self.configure(&input.bucket, None::<CORSConfiguration>).await
    }

    pub async fn get_bucket_tagging(&self, input: GetBucketTaggingInput) -> Result<GetBucketTaggingOutput> {
        let stored = self.readable(&input.bucket).await?.settings.tagging.clone();
        Ok(GetBucketTaggingOutput {
            tag_set: stored.ok_or_else(|| error!(NoSuchTagSet, "the bucket has no tags"))?.tag_set,
        })
    }

    pub async fn put_bucket_tagging(&self, input: PutBucketTaggingInput) -> Result<PutBucketTaggingOutput> {
        self.configure(
            &input.bucket,
            Some(Tagging { tag_set: tag_set(tags_of(input.tagging.tag_set, BUCKET_TAGS_MAX)?) }),
        )
        .await
    }

    pub async fn delete_bucket_tagging(
        &self,
        input: DeleteBucketTaggingInput,
    ) -> Result<DeleteBucketTaggingOutput> {
        self.configure(&input.bucket, None::<Tagging>).await
    }
}
