//! The columns that an engine holds for targets, as files.
//!
//! # Invariants
//!
//! * A shelf decides nothing, and stores nothing but cells. Its files are not copied.
//! * It answers only for its own storage: an empty disk at the same address has none of the cells.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    ops::Range,
    rc::Rc,
};

use daos_code::cell;
use daos_dsm::rpc::{control, transit};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{
    Bug, Class, Durability, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, RemoteBuffer, Spawn,
    rpc::{Request, Responder, Service, Status, module},
    sync::{Semaphore, oneshot},
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use zerocopy::FromBytes;

use crate::{CELL_BYTES, region::Column};

/// The folder with all cells that an engine holds.
pub const FOLDER: &str = "cells";
/// Rows of a region, at most.
pub const ROWS_MAX: u32 = 2048;
/// The procedure of [`module::CELL`]. The body is the caller's memory as a [`RemoteBuffer`], the checksum of the cells to write, and an
/// [`Errand`]. The reply is the checksum of the cells that were read. Both are zero for other steps.
pub const ERRAND: u8 = 1;
/// Files that stay open.
const OPEN_MAX: usize = 32;
/// Removed files that are remembered.
const REMOVED_MAX: usize = 256;

type File<E> = <<E as Env>::Media as Media>::File;

/// What a target wants of the holder of a column.
#[derive(Serialize, Deserialize)]
pub struct Errand {
    pub pool: Uuid,
    /// The vpool's name in pool maps, whichever engine serves it.
    pub owner: (u32, u32),
    pub column: Column,
    pub step: Step,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Step {
    /// Make the file, for so many rows.
    Make(u32),
    /// Write the cells of these rows, durably.
    Write(Range<u32>),
    /// Read them. One that the device cannot read is zeros.
    Read(Range<u32>),
    /// Give their room back to the device.
    Release(Vec<Range<u32>>),
    Remove,
    /// Say whether the file is there.
    Probe,
}

impl Step {
    /// Bytes that travel with it.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Write(rows) | Self::Read(rows) => rows.len() * CELL_BYTES,
            _ => 0,
        }
    }
}

fn offset_of(row: u32) -> u64 {
    u64::from(row) * CELL_BYTES as u64
}

/// The shelf of one xstream. A cheap handle.
#[derive(Clone)]
pub struct Shelf<E: Env> {
    env: E,
    storage: Uuid,
    open: Rc<RefCell<BTreeMap<Uuid, File<E>>>>,
    naming: Rc<Semaphore>,
    /// The files that were removed last.
    removed: Rc<RefCell<VecDeque<Uuid>>>,
}

impl<E: Env> Shelf<E> {
    pub fn new(env: &E, storage: Uuid) -> Self {
        Self {
            env: env.clone(),
            storage,
            open: Rc::default(),
            naming: Semaphore::new(1),
            removed: Rc::default(),
        }
    }

    /// Whether a column lies here.
    pub fn has(&self, column: &Column) -> bool {
        self.storage == column.storage
    }

    /// Closes all files: those of a destroyed pool take room until then.
    pub fn close_files(&self) {
        self.open.take();
    }

    async fn file(&self, name: Uuid, path: &str) -> Result<File<E>, MediaError> {
        if let Some(file) = self.open.borrow().get(&name) {
            return Ok(file.clone());
        }
        let file = self.env.media().open(path, OpenOptions::default()).await?;
        let mut open = self.open.borrow_mut();
        if open.len() >= OPEN_MAX {
            open.pop_first();
        }
        Ok(open.entry(name).or_insert(file).clone())
    }

    /// Does an errand, with a buffer of its [bytes](Step::bytes). `NOT_FOUND`: the file is gone, or cut short.
    pub async fn run(&self, errand: &Errand, cells: IoBuffer) -> Result<IoBuffer, Refusal> {
        assert!(self.has(&errand.column), "a shelf answers for another storage");
        self.carry_out(errand, cells).await.map_err(|error| match error {
            MediaError::NotFound(_) | MediaError::Lost(_) | MediaError::BadRange { .. } => {
                Refusal::new(Status::NOT_FOUND, error.to_string())
            }
            error => {
                daos_vos::DiskAlarm::of(&self.env).raise();
                error.into()
            }
        })
    }

    async fn carry_out(&self, errand: &Errand, cells: IoBuffer) -> Result<IoBuffer, MediaError> {
        let Errand { pool, owner: (rank, target), column: Column { file, .. }, step } = errand;
        let path = format!("{FOLDER}/{pool}/{rank}.{target}/{file}");
        match step {
            Step::Make(rows) => self.make_or_remove(*file, path, Some(*rows)).await?,
            Step::Write(rows) => {
                let durability = if self.env.planted(Bug::ForgottenCells) {
                    Durability::Volatile
                } else {
                    Durability::Durable
                };
                let (cells, written) =
                    self.file(*file, &path).await?.write(offset_of(rows.start), cells, durability).await;
                return written.map(|()| cells);
            }
            Step::Read(rows) => return Ok(read(&self.file(*file, &path).await?, rows.clone(), cells).await),
            Step::Release(runs) => {
                let file = self.file(*file, &path).await?;
                for rows in runs {
                    file.discard(offset_of(rows.start), offset_of(rows.len() as u32)).await?;
                }
            }
            Step::Probe => drop(self.env.media().open(&path, OpenOptions::default()).await?),
            Step::Remove => self.make_or_remove(*file, path, None).await?,
        }
        Ok(cells)
    }

    /// Makes a file of so many rows, or removes it. A request that was given up must not make one after its removal.
    async fn make_or_remove(&self, file: Uuid, path: String, rows: Option<u32>) -> Result<(), MediaError> {
        let (shelf, (done, outcome)) = (self.clone(), oneshot());
        self.env.scheduler().spawn(Class::Foreground, "name a column", async move {
            let (_alone, media) = (shelf.naming.acquire().await, shelf.env.media());
            let is_removed = shelf.removed.borrow().contains(&file);
            done.send(match rows {
                Some(_) if is_removed => Err(MediaError::NotFound(path)),
                Some(rows) => {
                    let options =
                        OpenOptions { create_new: true, size: offset_of(rows), ..OpenOptions::default() };
                    media.open(&path, options).await.map(drop)
                }
                None => {
                    shelf.open.borrow_mut().remove(&file);
                    shelf.removed.borrow_mut().push_front(file);
                    shelf.removed.borrow_mut().truncate(REMOVED_MAX);
                    media.remove(&path).await
                }
            });
        });
        outcome.await.unwrap_or_else(|_| Err(MediaError::Failed("the engine is ending".to_owned())))
    }

    async fn answer(&self, body: &[u8], responder: &Responder<E>) -> Result<transit::Checksum, Refusal> {
        let (remote, errand) = RemoteBuffer::read_from_prefix(body).map_err(|_| Status::INVALID)?;
        let (checksum, errand) = errand.split_first_chunk().ok_or(Status::INVALID)?;
        let errand: Errand = control::decode(errand)?;
        if errand.step.bytes() as u64 != remote.length || remote.length > offset_of(ROWS_MAX) {
            return Err(Refusal::new(Status::INVALID, "these are no cells of a column"));
        }
        if !self.has(&errand.column) {
            return Err(Refusal::new(Status::BAD_TARGET, "this engine has another storage"));
        }
        let _room = responder.bulk_room_for_copy(remote.length).await;
        let mut cells = IoBuffer::for_overwrite(errand.step.bytes());
        if let Step::Write(_) = errand.step {
            let moved;
            (cells, moved) = responder.pull(remote, 0, cells).await;
            moved.map_err(|_| Status::BULK_FAILED)?;
            if !transit::is_intact(&self.env, cells.as_slice(), *checksum) {
                return Err(Refusal::new(Status::BAD_CHECKSUM, transit::DAMAGED_TEXT));
            }
        }
        cells = self.run(&errand, cells).await?;
        let Step::Read(_) = errand.step else { return Ok(transit::Checksum::default()) };
        let checksum = transit::checksum(cells.as_slice());
        responder.push(remote, 0, cells).await.1.map_err(|_| Status::BULK_FAILED)?;
        Ok(checksum)
    }
}

/// Reads cells. A bad sector costs its own cell only.
async fn read(file: &impl MediaFile, rows: Range<u32>, cells: IoBuffer) -> IoBuffer {
    let (mut cells, outcome) = file.read(offset_of(rows.start), cells).await;
    if outcome.is_err() {
        for (index, row) in rows.enumerate() {
            match file.read(offset_of(row), IoBuffer::for_overwrite(CELL_BYTES)).await {
                (one, Ok(())) => cells.as_mut_slice()[cell(index)].copy_from_slice(one.as_slice()),
                (_, Err(_)) => cells.as_mut_slice()[cell(index)].fill(0),
            }
        }
    }
    cells
}

impl<E: Env> Service<E> for Shelf<E> {
    fn module(&self) -> u8 {
        module::CELL
    }

    fn name(&self) -> &'static str {
        "cell"
    }

    fn procedures(&self) -> &'static [(u8, &'static str)] {
        &[(ERRAND, "errand")]
    }

    fn call(&self, request: Request<'_>, responder: Responder<E>) {
        if !responder.credentials().is_some_and(|who| who.is_engine) {
            return responder.fail(Status::ACCESS_DENIED, "only engines of this system may ask this");
        }
        if request.procedure() != ERRAND {
            return responder.fail(Status::NO_SUCH_PROCEDURE, "");
        }
        let (shelf, body) = (self.clone(), request.body.to_vec());
        self.env.scheduler().spawn(Class::Foreground, "cells", async move {
            match shelf.answer(&body, &responder).await {
                Ok(checksum) => responder.reply(&[&checksum]),
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }
}
