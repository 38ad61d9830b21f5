//! The operations of S3. `s3s` answers all others with `NotImplemented`.
//!
//! `s3s` wants futures that are `Send`. No request leaves its thread, so [`SendWrapper`] gives it those.

mod buckets;
mod configuration;
mod description;
mod listing;
mod multipart;
mod reading;
mod writing;

use std::{rc::Rc, sync::Arc};

use async_trait::async_trait;
use daos::{Capabilities, s3::S3Key};
use hyper::{HeaderMap, Method, Uri};
use s3s::{
    S3, S3Request, S3Response, S3Result, TrailingHeaders,
    auth::{S3Auth, SecretKey},
    config::{S3Config, StaticConfigProvider},
    dto,
    host::{S3Host, VirtualHost},
    service::{S3Service, S3ServiceBuilder},
};
use send_wrapper::SendWrapper;

use crate::{
    buckets::Bucket,
    errors::{Result, error},
    gateway::Gateway,
    http::{self, exchange::Exchange, guard},
};

/// A request whose signature is verified.
struct Call {
    exchange: Rc<Exchange>,
    gateway: &'static Gateway,
    key: Rc<S3Key>,
    uri: Uri,
    /// None for a form, whose headers are not signed.
    headers: HeaderMap,
    trailers: Option<TrailingHeaders>,
}

impl Call {
    async fn of<T>(mut request: S3Request<T>, operation: &'static str) -> Result<(Self, T)> {
        let exchange =
            request.extensions.remove::<SendWrapper<Rc<Exchange>>>().expect("each request has one").take();
        let credentials =
            request.credentials.ok_or_else(|| error!(AccessDenied, "the request is not signed"))?;
        request.region.ok_or_else(guard::version_2)?;
        if request.method == Method::POST && operation == "put_object" {
            request.headers.clear();
        }
        let (gateway, key) = (exchange.gateway, exchange.gateway.key(&credentials.access_key).await?);
        exchange.line.borrow_mut().uid = Some(key.user.uid);
        exchange.line.borrow_mut().operation = operation;
        Ok((
            Self {
                exchange,
                gateway,
                key,
                uri: request.uri,
                headers: request.headers,
                trailers: request.trailing_headers,
            },
            request.input,
        ))
    }

    async fn bucket(&self, name: &str, needed: Capabilities) -> Result<Rc<Bucket>> {
        let bucket = self.gateway.bucket(name).await?;
        bucket.admit(&self.key, needed).map(|()| bucket)
    }

    async fn readable(&self, name: &str) -> Result<Rc<Bucket>> {
        self.bucket(name, Capabilities::READ).await
    }

    async fn writable(&self, name: &str) -> Result<Rc<Bucket>> {
        self.bucket(name, Capabilities::WRITE).await
    }
}

fn owner(uid: u32) -> Option<dto::Owner> {
    Some(dto::Owner { id: Some(uid.to_string()), display_name: Some(uid.to_string()) })
}

fn etag(text: &str) -> Option<dto::ETag> {
    Some(dto::ETag::Strong(text.to_owned()))
}

/// The only storage class.
fn standard<T: From<String>>() -> Option<T> {
    Some("STANDARD".to_owned().into())
}

#[derive(Clone)]
struct Front(SendWrapper<&'static Gateway>);

#[async_trait]
impl S3Auth for Front {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        SendWrapper::new(async {
            self.0.key(id).await.map(|key| key.secret.as_str().into()).map_err(|error| error.0)
        })
        .await
    }
}

impl S3Host for Front {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        let bucket = http::bucket_of_host(host, self.0.arguments.domain.as_deref());
        Ok(bucket.into_iter().fold(VirtualHost::new(host), VirtualHost::with_bucket))
    }
}

/// Hands each operation to the method of [`Call`] that has its name.
macro_rules! operations {
    ($($name:ident: $input:ident -> $output:ident;)+) => {
        #[async_trait]
        impl S3 for Front {
            $(async fn $name(&self, request: S3Request<dto::$input>) -> S3Result<S3Response<dto::$output>> {
                let work = SendWrapper::new(async {
                    let (call, input) = Call::of(request, stringify!($name)).await?;
                    let _turn = if stringify!($name).starts_with("list_") { Some(call.gateway.listings.acquire().await) } else { None };
                    call.$name(input).await
                });
                work.await.map(S3Response::new).map_err(|error| error.0)
            })+
        }
    };
}

operations! {
    abort_multipart_upload: AbortMultipartUploadInput -> AbortMultipartUploadOutput;
    complete_multipart_upload: CompleteMultipartUploadInput -> CompleteMultipartUploadOutput;
    copy_object: CopyObjectInput -> CopyObjectOutput;
    create_bucket: CreateBucketInput -> CreateBucketOutput;
    create_multipart_upload: CreateMultipartUploadInput -> CreateMultipartUploadOutput;
    delete_bucket: DeleteBucketInput -> DeleteBucketOutput;
    delete_bucket_cors: DeleteBucketCorsInput -> DeleteBucketCorsOutput;
    delete_bucket_lifecycle: DeleteBucketLifecycleInput -> DeleteBucketLifecycleOutput;
    delete_bucket_tagging: DeleteBucketTaggingInput -> DeleteBucketTaggingOutput;
    delete_object: DeleteObjectInput -> DeleteObjectOutput;
    delete_object_tagging: DeleteObjectTaggingInput -> DeleteObjectTaggingOutput;
    delete_objects: DeleteObjectsInput -> DeleteObjectsOutput;
    get_bucket_cors: GetBucketCorsInput -> GetBucketCorsOutput;
    get_bucket_lifecycle_configuration: GetBucketLifecycleConfigurationInput -> GetBucketLifecycleConfigurationOutput;
    get_bucket_location: GetBucketLocationInput -> GetBucketLocationOutput;
    get_bucket_tagging: GetBucketTaggingInput -> GetBucketTaggingOutput;
    get_bucket_versioning: GetBucketVersioningInput -> GetBucketVersioningOutput;
    get_object: GetObjectInput -> GetObjectOutput;
    get_object_attributes: GetObjectAttributesInput -> GetObjectAttributesOutput;
    get_object_tagging: GetObjectTaggingInput -> GetObjectTaggingOutput;
    head_bucket: HeadBucketInput -> HeadBucketOutput;
    head_object: HeadObjectInput -> HeadObjectOutput;
    list_buckets: ListBucketsInput -> ListBucketsOutput;
    list_multipart_uploads: ListMultipartUploadsInput -> ListMultipartUploadsOutput;
    list_object_versions: ListObjectVersionsInput -> ListObjectVersionsOutput;
    list_objects: ListObjectsInput -> ListObjectsOutput;
    list_objects_v2: ListObjectsV2Input -> ListObjectsV2Output;
    list_parts: ListPartsInput -> ListPartsOutput;
    put_bucket_cors: PutBucketCorsInput -> PutBucketCorsOutput;
    put_bucket_lifecycle_configuration: PutBucketLifecycleConfigurationInput -> PutBucketLifecycleConfigurationOutput;
    put_bucket_tagging: PutBucketTaggingInput -> PutBucketTaggingOutput;
    put_bucket_versioning: PutBucketVersioningInput -> PutBucketVersioningOutput;
    put_object: PutObjectInput -> PutObjectOutput;
    put_object_tagging: PutObjectTaggingInput -> PutObjectTaggingOutput;
    upload_part: UploadPartInput -> UploadPartOutput;
    upload_part_copy: UploadPartCopyInput -> UploadPartCopyOutput;
}

pub struct Services {
    /// `s3s` refuses a form that is older than the allowed skew of clocks, whatever its policy says. So forms have their own.
    pub forms: S3Service,
    pub others: S3Service,
}

impl Services {
    pub fn new(gateway: &'static Gateway) -> Self {
        let with_skew = |seconds| {
            let (front, mut config) = (Front(SendWrapper::new(gateway)), S3Config::default());
            config.presigned_url_max_skew_time_secs = seconds;
            config.xml_max_body_size = guard::DOCUMENT_BYTES_MAX as usize;
            config.post_object_max_file_size = guard::FORM_BYTES_MAX;
            (config.form_max_field_size, config.form_max_fields_size) = (32 << 10, 64 << 10);
            let mut builder = S3ServiceBuilder::new(front.clone());
            builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
            gateway.arguments.domain.iter().for_each(|_| builder.set_host(front.clone()));
            builder.set_auth(front);
            builder.build()
        };
        Self { forms: with_skew(guard::PRESIGNED_SECONDS_MAX), others: with_skew(15 * 60) }
    }
}
