//! A lone engine becomes a system of one: the metadata of its pools is copied into a new Raft group.
//!
//! # Invariants
//!
//! * Nobody is served meanwhile, and the pools keep their own records. So the engine can stay alone until its caller has written the new superblock.
//! * Once that group has run, those records are out of date, and the engine never starts alone again.

use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::group;
use daos_xstream::{BLOCK_BYTES, Env, Media, OpenOptions, rpc::Status};
use uuid::Uuid;

use super::{System, register, time::CLOCK_FILE};

/// Lies with the pools, which may be on drives, and so stays when the engine's folder goes back.
const MARKER: (&str, &str) = ("pools", "member");

/// For a lone engine, before it touches a pool: whether it has only to write its superblock. Refuses other storage that has been in a system.
pub(super) async fn is_done<E: Env>(env: &E, founds: bool) -> Result<bool, Refusal> {
    let remedy = match group::has_run(env).await? {
        true if founds => return Ok(true),
        true => "name only this engine in mgmt_svc_replicas, and start it again",
        false if env.media().list(MARKER.0).await?.iter().any(|name| name == MARKER.1) => {
            "restore a later backup of it"
        }
        false => return Ok(false),
    };
    let text = format!(
        "this engine belongs to a system, and its folder is from the time when it was alone; {remedy}"
    );
    Err(Refusal::new(Status::NOT_PERMITTED, text))
}

/// For a member: makes the marker if it was alone until this start.
pub(super) async fn finish<E: Env>(env: &E) -> Result<(), Refusal> {
    let media = env.media();
    if media.open(CLOCK_FILE, OpenOptions::default()).await.is_ok() {
        if media.list(MARKER.0).await?.iter().all(|name| name != MARKER.1) {
            let options =
                OpenOptions { create_new: true, size: BLOCK_BYTES as u64, ..OpenOptions::default() };
            media.open(&format!("{}/{}", MARKER.0, MARKER.1), options).await?;
        }
        media.remove(CLOCK_FILE).await?;
    }
    Ok(())
}

impl<E: Env> System<E> {
    /// To be called when the pools are open, and their transactions are finished.
    pub(super) async fn found(&self) -> Result<(), Refusal> {
        assert!(self.service.leadership.session.is_none(), "only a lone engine founds with pools");
        if let Some((pool, cause)) = self.service.pools.broken.borrow().iter().next() {
            let text = format!(
                "pool {pool} does not open ({}); start without mgmt_svc_replicas, and repair or destroy that pool first",
                cause.message
            );
            return Err(Refusal::new(cause.status, text));
        }
        let pools: Vec<_> = self.service.pools.served().values().cloned().collect();
        let config = &self.service.leadership.config;
        let mut batches = vec![(Uuid::nil(), register::founder(config)), (Uuid::nil(), self.clocks.export())];
        for pool in pools {
            batches.extend(pool.rdb.export().await?.into_iter().map(|batch| (pool.uuid, batch)));
            batches.push((Uuid::nil(), register::complete_pool(&pool.tables.borrow().map)));
        }
        group::found_with(&self.service.env, config.media.clone(), &batches).await
    }
}
