//! A file in the engine's folder that knows the newest generation of the file table.
//!
//! A drive that was out has an old table. Without a witness it would be believed whenever the other drives are missing.
//!
//! # Invariants
//!
//! * A generation is reserved here before any drive has it. So two tables of one generation have one history.
//! * It is confirmed here before a change in it is acknowledged.
//! * One of its two copies is sound while the other is written.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_xstream::{
    BLOCK_BYTES, Clock, Durability, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, open_alone,
    sync::Semaphore, timeout,
};
use uuid::Uuid;

use crate::{
    BLOCK,
    frame::{self, Position},
    ports::ANSWER_MAX,
};

/// Name of the witness.
pub const WITNESS: &str = "drives.witness";

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A position that each drive has had durably. A device that is behind it has gone back.
pub type Floors = BTreeMap<Uuid, Position>;

pub struct Witness<E: Env> {
    file: <E::Media as Media>::File,
    env: E,
    engine: Uuid,
    reserved: Cell<u64>,
    /// 0: the witness is new.
    confirmed: Cell<u64>,
    /// Stored with the next write.
    pub floors: RefCell<Floors>,
    /// The copy that is written first: the other one is sound.
    weaker: Cell<u64>,
    writing: Rc<Semaphore>,
    /// The engine serves. So a generation waits until the folder can be written, where a start would fail.
    pub is_patient: Cell<bool>,
    /// The error for which a generation waits.
    pub obstacle: RefCell<Option<MediaError>>,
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
        let copy = |offset: u64| {
            let (state, payload) =
                frame::decode(engine, &bytes.as_slice()[offset as usize..][..BLOCK_BYTES])?;
            // A frame stored by release 0.2.0 has no payload.
            Some((state, postcard::from_bytes::<Floors>(payload).unwrap_or_default(), offset))
        };
        let (newest, floors, offset) = copy(0).max(copy(BLOCK)).unwrap_or_default();
        Ok(Self {
            file,
            env: env.clone(),
            engine,
            reserved: Cell::new(newest.generation),
            confirmed: Cell::new(newest.sequence),
            floors: RefCell::new(floors),
            weaker: Cell::new(BLOCK - offset),
            writing: Semaphore::new(1),
            is_patient: Cell::new(false),
            obstacle: RefCell::default(),
        })
    }

    pub fn confirmed(&self) -> u64 {
        self.confirmed.get()
    }

    /// A generation after `last` that was never used.
    pub fn next_generation(&self, last: u64) -> u64 {
        self.reserved.get().max(last).saturating_add(1)
    }

    /// Takes the [next generation](Self::next_generation).
    pub async fn reserve(&self, last: u64) -> Result<u64, MediaError> {
        self.reserved.set(self.next_generation(last));
        self.write_generation().await.map(|()| self.reserved.get())
    }

    /// All drives in use have the reserved generation.
    pub async fn confirm(&self) -> Result<(), MediaError> {
        self.confirmed.set(self.reserved.get());
        self.write_generation().await
    }

    async fn write_generation(&self) -> Result<(), MediaError> {
        if !self.is_patient.get() {
            return self.write_in_time().await;
        }
        while let Err(error) = self.write().await {
            if self.obstacle.replace(Some(error.clone())).is_none() {
                tracing::error!(%error, "the drives wait until the engine's folder can be written; make room on its disk, or repair it");
            }
            self.env.clock().sleep_until(self.env.clock().now() + RETRY_INTERVAL).await;
        }
        if self.obstacle.take().is_some() {
            tracing::info!("the engine's folder can be written again, and the drives go on");
        }
        Ok(())
    }

    async fn write_in_time(&self) -> Result<(), MediaError> {
        let written = timeout(self.env.clock(), self.env.clock().now() + ANSWER_MAX, self.write()).await;
        written.map_err(|_| MediaError::Failed(format!("{WITNESS}: the write does not end")))?
    }

    pub async fn write(&self) -> Result<(), MediaError> {
        let _turn = self.writing.acquire().await;
        let state = Position { generation: self.reserved.get(), sequence: self.confirmed.get() };
        let floors = postcard::to_vec(&*self.floors.borrow()).expect("floors are plain data");
        assert_eq!(frame::bytes_for(floors.len()), BLOCK, "only the drives of the table have floors");
        for _ in 0..2 {
            let copy = frame::encode(self.engine, state, &floors);
            self.file.write(self.weaker.get(), copy, Durability::Durable).await.1?;
            self.weaker.update(|offset| BLOCK - offset);
        }
        Ok(())
    }
}
