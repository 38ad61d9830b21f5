//! A file in the engine's folder that knows the newest generation of the file table.
//!
//! A drive that was out has an old table. Without a witness it would be believed whenever the other drives are missing.
//!
//! # Invariants
//!
//! * A generation is reserved here before any drive has it. So two tables of one generation have one history.
//! * It is confirmed here before a change in it is acknowledged.

use daos_xstream::{
    BLOCK_BYTES, Clock, Durability, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, open_alone,
    timeout,
};
use uuid::Uuid;

use crate::{
    BLOCK,
    frame::{self, Position},
    ports::ANSWER_MAX,
};

/// Name of the witness.
pub const WITNESS: &str = "drives.witness";

pub struct Witness<E: Env> {
    file: <E::Media as Media>::File,
    env: E,
    engine: Uuid,
    reserved: u64,
    /// 0: the witness is new.
    confirmed: u64,
}

impl<E: Env> Witness<E> {
    /// Reads it, or makes one that knows nothing.
    pub async fn open(env: &E, engine: Uuid) -> Result<Self, MediaError> {
        let file = match open_alone(env, WITNESS).await {
            Ok(file) if file.size() == 2 * BLOCK => file,
            Ok(_) | Err(MediaError::NotFound(_)) => {
                env.media().remove(WITNESS).await?;
                let new = OpenOptions { create_new: true, size: 2 * BLOCK, preallocate: true, alone: false };
                env.media().open(WITNESS, new).await?;
                open_alone(env, WITNESS).await?
            }
            Err(error) => return Err(error),
        };
        let (bytes, read) = file.read(0, IoBuffer::for_overwrite(2 * BLOCK_BYTES)).await;
        read?;
        let copies = bytes.as_slice().chunks(BLOCK_BYTES).filter_map(|copy| frame::decode(engine, copy));
        let newest = copies.map(|(position, _)| position).max().unwrap_or_default();
        Ok(Self { file, env: env.clone(), engine, reserved: newest.generation, confirmed: newest.sequence })
    }

    pub fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// A generation after `last` that was never used.
    pub async fn reserve(&mut self, last: u64) -> Result<u64, MediaError> {
        self.reserved = self.reserved.max(last).saturating_add(1);
        self.write().await.map(|()| self.reserved)
    }

    /// All drives in use have the reserved generation.
    pub async fn confirm(&mut self) -> Result<(), MediaError> {
        self.confirmed = self.reserved;
        self.write().await
    }

    async fn write(&self) -> Result<(), MediaError> {
        let state = Position { generation: self.reserved, sequence: self.confirmed };
        for offset in [0, BLOCK] {
            let write = self.file.write(offset, frame::encode(self.engine, state, &[]), Durability::Durable);
            let written = timeout(self.env.clock(), self.env.clock().now() + ANSWER_MAX, write).await;
            written.map_err(|_| MediaError::Failed(format!("{WITNESS}: the write does not end")))?.1?;
        }
        Ok(())
    }
}
