//! Operations on whole buckets.

use daos::Capabilities;
use daos_dsm::access::Resource;
use s3s::dto::*;

use super::{Call, owner};
use crate::{
    errors::{Result, error},
    gateway::require,
    http::guard::{REGION, check_no_subresource},
    store::record::timestamp,
};

impl Call {
    pub async fn list_buckets(&self, input: ListBucketsInput) -> Result<ListBucketsOutput> {
        let (client, pool) = (&self.gateway.client, self.gateway.pool_uuid);
        require(&self.key, Resource::Pool, &client.s3_pool_access(pool).await?, Capabilities::READ)?;
        let count_max @ 1..=10_000 = input.max_buckets.unwrap_or(10_000) as usize else {
            return Err(error!(InvalidArgument, "max-buckets goes from 1 to 10000"));
        };

        let mut exports = client.s3_exports(pool).await?;
        exports.retain(|export| {
            let name = export.label.as_str();
            name.starts_with(input.prefix.as_deref().unwrap_or_default())
                && Some(name) > input.continuation_token.as_deref()
                && s3s::path::check_bucket_name(name)
                && !name.contains(crate::buckets::SNAPSHOT_MARK)
                && require(&self.key, Resource::Container, &export.ownership, Capabilities::READ).is_ok()
        });
        exports.sort_by(|one, other| one.label.cmp(&other.label));
        let buckets = exports.iter().take(count_max).map(|export| Bucket {
            bucket_arn: None,
            name: Some(export.label.to_string()),
            creation_date: Some(timestamp(export.since as i64)),
            bucket_region: None,
        });
        let continuation_token =
            (exports.len() > count_max).then(|| exports[count_max - 1].label.to_string());
        let prefix = input.prefix.filter(|prefix| crate::store::key::is_plain(prefix));
        Ok(ListBucketsOutput {
            buckets: Some(buckets.collect()),
            continuation_token,
            owner: owner(self.key.user.uid),
            prefix,
        })
    }

    pub async fn create_bucket(&self, input: CreateBucketInput) -> Result<CreateBucketOutput> {
        check_no_subresource(&self.uri, &[])?;
        self.gateway.create_bucket(&self.key, &input.bucket).await?;
        Ok(CreateBucketOutput { location: Some(format!("/{}", input.bucket)), bucket_arn: None })
    }

    pub async fn delete_bucket(&self, input: DeleteBucketInput) -> Result<DeleteBucketOutput> {
        check_no_subresource(&self.uri, &[])?;
        self.gateway.delete_bucket(&self.key, &input.bucket).await.map(|()| Default::default())
    }

    pub async fn head_bucket(&self, input: HeadBucketInput) -> Result<HeadBucketOutput> {
        self.readable(&input.bucket).await?;
        Ok(HeadBucketOutput { bucket_region: Some(REGION.to_owned()), ..Default::default() })
    }

    pub async fn get_bucket_location(
        &self,
        input: GetBucketLocationInput,
    ) -> Result<GetBucketLocationOutput> {
        self.readable(&input.bucket).await.map(|_| Default::default())
    }
}
