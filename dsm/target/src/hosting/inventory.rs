//! Tells the leader which pools and replicas have files on this engine.

use std::collections::BTreeSet;

use daos_dsm::rpc::{
    hosting::{FOLDER, VpoolName},
    target::{Answer, InventoryOrder},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{BLOCK_BYTES, Env, Media, OpenOptions, join_all};
use uuid::Uuid;

use super::Host;
use crate::pool_directory;

/// Each of these has a folder for each pool.
const DATA_FOLDERS: [&str; 3] = ["pools", FOLDER, "cells"];
/// It has a file for each pool whose creation was complete.
pub(super) const COMPLETE: &str = "complete";

impl<E: Env> Host<E> {
    pub(super) async fn inventory(&self, order: InventoryOrder) -> Result<Answer, Refusal> {
        let media = self.env.media();
        match order {
            InventoryOrder::Pools(after) => return self.stored_pools(after).await.map(Answer::Pools),
            InventoryOrder::Replicas(first) => {
                return self.stored_replicas(first).await.map(Answer::Replicas);
            }
            InventoryOrder::IfComplete(pool) => {
                let is_complete = media.list(COMPLETE).await?.contains(&pool.to_string());
                return Ok(Answer::Pools(Vec::from_iter(is_complete.then_some(pool))));
            }
            InventoryOrder::Complete(pool) => self.note_complete(pool).await?,
            InventoryOrder::SetAside(VpoolName { pool, ordinal }, aside) => {
                // Renaming needs the new folder.
                self.leave_marker(&format!("{FOLDER}/{aside}"), format!("from-{pool}")).await?;
                // The replica's folder comes first, and then the files beside it, such as its stamp.
                for name in media.list(&format!("{FOLDER}/{pool}")).await? {
                    if name.split('.').next().is_some_and(|stem| stem.parse() == Ok(ordinal)) {
                        media
                            .rename(&format!("{FOLDER}/{pool}/{name}"), &format!("{FOLDER}/{aside}/{name}"))
                            .await?;
                    }
                }
            }
        }
        Ok(Answer::Done)
    }

    /// Leaves no marker without files: the order may meet the removal of its pool, which takes the marker last.
    async fn note_complete(&self, pool: Uuid) -> Result<(), Refusal> {
        self.leave_marker(COMPLETE, pool.to_string()).await?;
        for folder in [pool_directory(pool), format!("{FOLDER}/{pool}")] {
            if !self.env.media().list(&folder).await?.is_empty() {
                return Ok(());
            }
        }
        Ok(self.env.media().remove(&format!("{COMPLETE}/{pool}")).await?)
    }

    /// Makes a file without content, unless it is there.
    async fn leave_marker(&self, folder: &str, name: String) -> Result<(), Refusal> {
        if !self.env.media().list(folder).await?.contains(&name) {
            let options = OpenOptions {
                create_new: true,
                size: BLOCK_BYTES as u64,
                preallocate: false,
                ..OpenOptions::default()
            };
            self.env.media().open(&format!("{folder}/{name}"), options).await?;
        }
        Ok(())
    }

    async fn stored_pools(&self, after: Option<Uuid>) -> Result<Vec<Uuid>, Refusal> {
        let (media, mut pools) = (self.env.media(), BTreeSet::new());
        for folder in DATA_FOLDERS {
            for pool in media.list(folder).await?.iter().filter_map(|name| Uuid::parse_str(name).ok()) {
                if Some(pool) > after && !media.list(&format!("{folder}/{pool}")).await?.is_empty() {
                    pools.insert(pool);
                }
            }
        }
        Ok(pools.into_iter().take(InventoryOrder::PAGE_ENTRIES).collect())
    }

    async fn stored_replicas(&self, first: VpoolName) -> Result<Vec<(u32, u64)>, Refusal> {
        let names = self.env.media().list(&format!("{FOLDER}/{}", first.pool)).await?;
        let ordinals: BTreeSet<u32> = names.iter().filter_map(|name| name.parse().ok()).collect();
        let replicas = self.replicas()?;
        let with_term = async |ordinal: u32| {
            (ordinal, replicas.last_term(VpoolName { ordinal, ..first }, 0).await.unwrap_or(0))
        };
        Ok(join_all(
            ordinals.range(first.ordinal..).copied().take(InventoryOrder::PAGE_ENTRIES).map(with_term),
        )
        .await)
    }
}
