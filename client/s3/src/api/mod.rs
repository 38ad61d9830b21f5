//! The operations of S3. `s3s` answers all others with `NotImplemented`.
//!
//! `s3s` wants futures that are `Send`. No request leaves its thread, so [`SendWrapper`] gives it those.

mod buckets;
mod configuration;
mod description;
mod listing;
mod multipart;
mod reading;
pub mod unchunking;
mod writing;

use std::{pin::pin, rc::Rc, sync::Arc};

use async_trait::async_trait;
use daos::{Capabilities, clients::CallerName, s3::S3Key};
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
    http::{
        self, document,
        exchange::Exchange,
        guard::{self, BodyKind},
    },
    store::{objects::Put, settings::Versioning},
};
pub use listing::with_delete_markers;

/// A request whose signature is verified.
struct Call {
    exchange: Rc<Exchange>,
    gateway: &'static Gateway,
    key: Rc<S3Key>,
    caller: Rc<CallerName>,
    uri: Uri,
    /// None for a form, whose headers are not signed.
    headers: HeaderMap,
    trailers: Option<TrailingHeaders>,
}

impl Call {
    async fn of<T>(mut request: S3Request<T>, operation: &'static str) -> Result<(Self, T)> {
        unchunking::Signed::restore(&mut request);
        let exchange =
            request.extensions.remove::<SendWrapper<Rc<Exchange>>>().expect("each request has one").take();
        let credentials =
            request.credentials.ok_or_else(|| error!(AccessDenied, "the request is not signed"))?;
        // Only a form comes this far without a region.
        request.region.ok_or_else(guard::form_without_region)?;
        if request.method == Method::POST && operation == "put_object" {
            request.headers.clear();
        }
        let (gateway, key) = (exchange.gateway, exchange.gateway.key(&credentials.access_key).await?);
        exchange.line.borrow_mut().uid = Some(key.user.uid);
        exchange.line.borrow_mut().operation = operation;
        exchange.signer.set(Some(key.user.uid));
        // The bytes of an object are not read yet.
        if let pieces @ [_, ..] = &exchange.document.take()[..] {
            document::check(&pieces.concat())?;
        }
        let caller =
            Rc::new(crate::usage::caller(key.user.uid, exchange.line.borrow().client, &request.headers));
        Ok((
            Self {
                caller,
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
        bucket.admit(&self.key, needed)?;
        self.exchange.bill.open(bucket.reporter(), &self.caller).map(|()| bucket)
    }

    async fn readable(&self, name: &str) -> Result<Rc<Bucket>> {
        self.bucket(name, Capabilities::READ).await
    }

    async fn writable(&self, name: &str) -> Result<Rc<Bucket>> {
        self.bucket(name, Capabilities::WRITE).await
    }

    /// Says which version a long request will make.
    fn announce(&self, bucket: &Bucket, put: &Put<'_>) {
        let has_version = bucket.settings.versioning == Versioning::Enabled && !put.key.is_folder();
        self.exchange.version.replace(has_version.then(|| put.version.clone()));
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
struct Front(SendWrapper<&'static Gateway>, Option<SendWrapper<Rc<Exchange>>>);

impl Front {
    fn of(exchange: &Rc<Exchange>) -> Self {
        Self(SendWrapper::new(exchange.gateway), Some(SendWrapper::new(exchange.clone())))
    }
}

#[async_trait]
impl S3Auth for Front {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        SendWrapper::new(async {
            let key = self.0.key(id).await.map_err(|error| error.0)?;
            self.1.iter().for_each(|exchange| exchange.signer.set(Some(key.user.uid)));
            Ok(key.secret.as_str().into())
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
                    let exchange = call.exchange.clone();
                    exchange.gateway.client.caller().traffic().counting(&exchange.bill.requests, pin!(call.$name(input))).await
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

const SKEW_SECONDS_MAX: u32 = 15 * 60;

/// The service that all requests of a thread share, unless `s3s` holds their bodies.
pub fn service(gateway: &'static Gateway) -> S3Service {
    build(Front(SendWrapper::new(gateway), None), SKEW_SECONDS_MAX)
}

/// A service for one request. It tells the exchange whose key the request has, before the body takes memory.
pub fn service_for_held_body(exchange: &Rc<Exchange>, kind: BodyKind) -> S3Service {
    let front = Front::of(exchange);
    // `s3s` refuses a form that is older than the allowed skew of clocks, whatever its policy says.
    build(front, if kind == BodyKind::Form { guard::PRESIGNED_SECONDS_MAX } else { SKEW_SECONDS_MAX })
}

fn build(front: Front, skew_seconds: u32) -> S3Service {
    let mut builder = builder(&front, skew_seconds);
    builder.set_auth(front);
    builder.build()
}

/// It has no keys yet.
fn builder(front: &Front, skew_seconds: u32) -> S3ServiceBuilder {
    let mut config = S3Config::default();
    config.presigned_url_max_skew_time_secs = skew_seconds;
    config.xml_max_body_size = guard::DOCUMENT_BYTES_MAX as usize;
    // The guard tells a request by its method and parameters, so `x-id` must not choose another operation.
    config.operation_id_routing = false;
    // The first pass over XML in the encoding `aws-chunked` is such a route.
    config.custom_route_max_body_size = Some(guard::DOCUMENT_BYTES_MAX);
    config.post_object_max_file_size = guard::FORM_BYTES_MAX;
    (config.form_max_field_size, config.form_max_fields_size) = (32 << 10, 64 << 10);
    let mut builder = S3ServiceBuilder::new(front.clone());
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
    front.0.arguments.domain.iter().for_each(|_| builder.set_host(front.clone()));
    builder
}
