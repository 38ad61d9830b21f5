//! The pools that a lone engine has destroyed last. A retry of their creation must not make them again, also after a restart.
//!
//! Each is a file without data, named by a serial number and the UUID. Errors are only logged: a pool must be destroyable on a full disk.

use daos_dsm::rpc::control::PoolCreate;
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{BLOCK_BYTES, Env, Media, MediaError, OpenOptions};
use uuid::Uuid;

use crate::pool_service::PoolService;

const FOLDER: &str = "system/destroyed";
const KEPT_MAX: usize = 256;

/// Notes a pool before it is destroyed. A system has its log of requests for that.
pub async fn note<E: Env>(service: &PoolService<E>, pool: Uuid) {
    if service.leadership.session.is_none()
        && let Err(error) = store(&service.env, pool).await
    {
        tracing::warn!(%pool, %error, "the destruction of a pool is not noted");
    }
}

/// Puts their creations into the log of requests, at a start.
pub async fn load<E: Env>(service: &PoolService<E>) -> Result<(), Refusal> {
    let names = service.env.media().list(FOLDER).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "the destroyed pools cannot be listed");
        Vec::new()
    });
    for (_, pool) in names.iter().map(String::as_str).filter_map(parse) {
        service.admission.log_system_request(PoolCreate::number_for(pool), 0)?;
    }
    Ok(())
}

async fn store<E: Env>(env: &E, pool: Uuid) -> Result<(), MediaError> {
    let names = env.media().list(FOLDER).await?;
    let last = names.iter().rev().map(String::as_str).find_map(parse);
    let serial = last.map_or(0, |(serial, _)| serial.saturating_add(1));
    let new = OpenOptions { create_new: true, size: BLOCK_BYTES as u64, ..OpenOptions::default() };
    env.media().open(&format!("{FOLDER}/{serial:020}-{}", pool.simple()), new).await?;
    for name in names.iter().rev().skip(KEPT_MAX - 1) {
        env.media().remove(&format!("{FOLDER}/{name}")).await?;
    }
    Ok(())
}

fn parse(name: &str) -> Option<(u64, Uuid)> {
    let (serial, pool) = name.split_once('-')?;
    Some((serial.parse().ok()?, Uuid::try_parse(pool).ok()?))
}
