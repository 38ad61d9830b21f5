//! The first start of a lone engine whose server file names it in `mgmt_svc_replicas`.
//!
//! It starts alone once more, serves nobody, and copies its metadata. The new superblock is the commit. The process then starts again.

use anyhow::Context;
use daos_xstream::{CoreId, Env, telemetry::Registry};
use daos_xstream_uring::Shutdown;

use super::{Node, mounting::is_offline, serve};
use crate::{
    config::{Config, Fabrics},
    fabric::NodeEnv,
    log::Log,
    services,
    storage::{Superblock, superblock_in},
};

/// Founds a system, if this start has to. Returns whether it has. An attempt ends with `shutdown` requested.
pub fn found(config: &Config, shutdown: &Shutdown, log: &Log) -> anyhow::Result<bool> {
    let is_alone = || superblock_in(&config.directory).is_ok_and(|superblock| !superblock.is_member);
    if !config.is_only_founder() || is_offline(config) || config.takes_over || !is_alone() {
        return Ok(false);
    }
    // A socket of libfabric can outlast `exec`, and would keep the port.
    let fabrics = Fabrics { local: true, network: None };
    let alone = Config { fabrics, membership: None, founds: true, telemetry_port: None, ..config.clone() };
    serve(alone, shutdown.clone(), Registry::default(), log).context("this engine cannot become a system")?;
    Ok(!is_alone())
}

impl Node {
    /// For each xstream, when its services have started.
    pub(super) async fn end_founding(&self, env: &NodeEnv, superblock: &Superblock) -> anyhow::Result<()> {
        // After a request to stop, the other targets may not have finished their transactions.
        if env.core() == CoreId(0) && !self.0.shutdown.requested() {
            self.0.storage.write_superblock(&superblock.as_member())?;
            tracing::info!("this engine was alone, and is now rank 0 of a system; other engines can join it");
            self.0.shutdown.request();
        }
        env.stop_requested().await;
        services::stop(env).await
    }
}
