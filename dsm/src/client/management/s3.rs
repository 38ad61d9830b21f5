//! S3 keys and exports. All calls are for administrators.

use daos_xstream::{Env, rpc::module};
use serde::de::DeserializeOwned;

use super::Service;
use crate::{
    client::DsmError,
    rpc::{management, s3::S3Request},
};

impl<E: Env> Service<E> {
    /// The users who have keys, each with the number of them.
    pub async fn s3_users(&self) -> Result<Vec<(u32, u32)>, DsmError> {
        self.pages(management::S3_USERS, |known: &[(u32, u32)]| known.last().map(|(uid, _)| u64::from(*uid)))
            .await
    }

    /// Makes a request. Its variant says what the reply is.
    pub async fn s3<Answer: DeserializeOwned>(&self, request: S3Request) -> Result<Answer, DsmError> {
        let body = (self.identity(), &request);
        match request {
            S3Request::AddKey(_) | S3Request::RevokeKeys(..) => {
                self.change(module::MANAGEMENT, management::S3, &body).await
            }
            _ => self.call(module::MANAGEMENT, management::S3, &body).await,
        }
    }
}
