//! What a system stores about its clocks: a record of the metadata, or a file of a lone engine.

use daos_dsm::timeline::ClockLog;
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Table};
use daos_xstream::{BLOCK_BYTES, Durability, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    pool_service::PoolService,
    records::{decode, encode},
};

const KEY: &[u8] = b"clock";
pub const FILE: &str = "system/clock";
/// The file has two copies. They are written in turn, so a crash tears one at most.
const COPIES: [u64; 2] = [0, BLOCK_BYTES as u64];
const CHECKSUM_BYTES: usize = 4;

#[derive(Serialize, Deserialize)]
pub struct Record {
    /// The epoch at which it was stored.
    pub seen_ms: u64,
    pub log: ClockLog,
}

impl Record {
    /// The stored one. A lone engine starts without it if its file is damaged.
    pub async fn load<E: Env>(service: &PoolService<E>) -> Result<Option<Self>, Refusal> {
        if let Some(session) = &service.leadership.session {
            let Some(bytes) = session.get(Uuid::nil(), Table::Main, KEY)? else { return Ok(None) };
            return Ok(Some(decode(&bytes)?));
        }
        let file = match service.env.media().open(FILE, OpenOptions::default()).await {
            Err(MediaError::NotFound(_)) => return Ok(None),
            file => file?,
        };
        let mut are_read = Ok(());
        for offset in COPIES.into_iter().filter(|offset| offset + BLOCK_BYTES as u64 <= file.size()) {
            let (block, read) = file.read(offset, IoBuffer::zeroed(BLOCK_BYTES)).await;
            if let Some(record) = Self::parse(block.as_slice()).filter(|_| read.is_ok()) {
                return Ok(Some(record));
            }
            are_read = are_read.and(read);
        }
        are_read?;
        tracing::warn!(
            "the file {FILE} is damaged, and is made again; earlier jumps of the clock are forgotten"
        );
        // If this fails, storing does too, and says so.
        let _ = service.env.media().remove(FILE).await;
        Ok(None)
    }

    fn parse(block: &[u8]) -> Option<Self> {
        let (checksum, body) = block.split_at(CHECKSUM_BYTES);
        (checksum == crc32c::crc32c(body).to_le_bytes()).then(|| postcard::from_bytes(body).ok())?
    }

    pub fn batch(&self) -> Batch {
        let mut batch = Batch::default();
        batch.put(Table::Main, KEY.to_vec(), encode(self));
        batch
    }

    /// Stores it. A session settles it before it gives the next lease or answer.
    pub async fn store<E: Env>(&self, service: &PoolService<E>) -> Result<(), Refusal> {
        if let Some(session) = &service.leadership.session {
            return session.submit(Uuid::nil(), self.batch());
        }
        let mut body = encode(self);
        assert!(body.len() <= BLOCK_BYTES - CHECKSUM_BYTES, "the log of clocks is bounded");
        body.resize(BLOCK_BYTES - CHECKSUM_BYTES, 0);
        let block = [&crc32c::crc32c(&body).to_le_bytes()[..], &body].concat();
        let (media, existing) = (service.env.media(), OpenOptions::default());
        let file = match media.open(FILE, existing).await {
            Err(MediaError::NotFound(_)) => {
                let size = (COPIES.len() * BLOCK_BYTES) as u64;
                media.open(FILE, OpenOptions { create_new: true, size, ..existing }).await?
            }
            opened => opened?,
        };
        for offset in COPIES {
            file.write(offset, IoBuffer::copy_of(&block), Durability::Durable).await.1?;
        }
        Ok(())
    }
}
