//! The storage of a node, with or without drives: it is opened or formatted, and each xstream mounts the drives.

use anyhow::Context;
use daos_xstream::{CoreId, Either, Env, race, telemetry::Metrics};
use uuid::Uuid;

use super::{Inner, Node, locked, random_uuid};
use crate::{
    config::{Config, OfflineWork},
    drives::{self, Consent, Found, Manager, offline},
    fabric::NodeEnv,
    storage::{Storage, StorageError, Superblock},
};

/// Whether the engine only works on its storage, and ends.
pub(super) fn is_offline(config: &Config) -> bool {
    config.offline_work.is_some()
}

/// The superblock of formatted storage, and its drives.
pub(super) fn open_storage(
    storage: &Storage,
    config: &Config,
) -> anyhow::Result<(Option<Superblock>, Vec<Found>)> {
    if is_offline(config) {
        return Ok((None, Vec::new()));
    }
    match storage.open_or_format(config, random_uuid()?) {
        Ok(superblock) => Ok(drives::find(config, superblock.uuid).map(|found| (Some(superblock), found))?),
        Err(error @ StorageError::NotFormatted(_)) => {
            tracing::warn!("{error}");
            Ok((None, Vec::new()))
        }
        Err(error) => Err(error.into()),
    }
}

impl Node {
    /// Labels the drives, then writes the superblock.
    pub(super) fn format_storage(&self, uuid: Uuid, force: bool) -> Result<Superblock, StorageError> {
        let Inner { config, storage, .. } = &*self.0;
        let found = match config.drives.is_empty() {
            true => Vec::new(),
            false => drives::format(
                config,
                &config.drives,
                uuid,
                Consent { engines: &storage.release_drives(uuid)?, force },
            )?,
        };
        storage.format(config, uuid, force).inspect(|_| *locked(&self.0.drives) = found)
    }

    /// For each xstream of an engine that has its rank.
    pub(super) async fn mount_drives(&self, env: &NodeEnv, metrics: Metrics) -> anyhow::Result<()> {
        if env.core() == CoreId(0) {
            let superblock = locked(&self.0.superblock).clone().context("the storage is not formatted")?;
            self.0.storage.keep_drives()?;
            let found = std::mem::take(&mut *locked(&self.0.drives));
            let manager = daos_engine_data::open_drives(env, superblock.uuid, found).await?;
            let identity = serde_json::to_vec(&superblock)?;
            Manager::call(env, async |manager| manager.set_identity(identity).await).await?;
            drives::reports::publish(env, manager, self.0.config.drives.clone(), metrics);
        }
        daos_engine_data::mount_drives(env).await;
        Ok(())
    }

    pub(super) async fn work_offline(&self, env: &NodeEnv) -> anyhow::Result<()> {
        let Inner { config, storage, .. } = &*self.0;
        let work = async {
            match config.offline_work.filter(|_| env.core() == CoreId(0)) {
                Some(OfflineWork::MoveToDrives) => offline::move_to_drives(env, storage, config).await,
                Some(OfflineWork::RestoreFolder) => offline::restore_folder(env, storage, config).await,
                Some(OfflineWork::ReplaceDrives) => offline::replace_drives(env, storage, config).await,
                Some(OfflineWork::AcceptOlder) => offline::accept_older(env, storage, config).await,
                None => Ok(()),
            }
        };
        match race(Box::pin(work), env.stop_requested()).await {
            Either::First(done) => done,
            Either::Second(()) => {
                anyhow::bail!("interrupted; nothing is lost, and the same command begins again")
            }
        }
    }
}
