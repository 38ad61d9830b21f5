//! An open file. Its transfers go straight to the drives; only a write into a hole, or into clusters that move, waits for the manager.

use std::{
    cell::Cell,
    future::{Future, pending, ready},
    ops::Range,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use daos_xstream::{
    Class, Doing, Durability, Env, IoBuffer, MediaError, Spawn, Transfer, VolumeFile, join_all, sync::oneshot,
};
use smallvec::SmallVec;

use crate::{
    BLOCK, CLUSTER_BYTES, Manager,
    allocation::Need,
    canaries::KEPT_ROUTE,
    extents::{Run, clusters_of},
    inode::Inode,
    placement::{Role, is_column},
    ports::Ports,
    set::each,
};

/// The step in which a growing file gets clusters ahead of time: this part of its drive at most, and so many.
const AHEAD_DIVISOR: u64 = 256;
const AHEAD_MAX: u32 = 64;

pub struct DriveFile<E: Env> {
    ports: Rc<Ports<E>>,
    inode: Arc<Inode>,
    _writer: Arc<()>,
    /// The end of the clusters that were last asked for ahead of time.
    asked_to: Cell<u32>,
}

/// Part of a transfer.
struct Piece {
    /// Bytes of the buffer.
    part: Range<usize>,
    /// Drive and offset; `None` for a hole.
    place: Option<(u8, u64)>,
}

/// The pieces of a transfer. Their clusters go to no other file while this lives.
struct Route {
    pieces: SmallVec<Piece, 2>,
    /// Some of them are being copied to another drive.
    is_moving: bool,
    _pin: Arc<()>,
}

type Moved = (IoBuffer, Result<(), MediaError>);

impl<E: Env> DriveFile<E> {
    pub fn new(ports: Rc<Ports<E>>, inode: Arc<Inode>, is_alone: bool) -> Result<Self, MediaError> {
        let writer = Arc::new(());
        if is_alone {
            let mut mapping = inode.lock();
            if mapping.writer.strong_count() > 0 {
                return Err(MediaError::InUse(inode.path.clone()));
            }
            mapping.writer = Arc::downgrade(&writer);
        }
        Ok(Self { ports, inode, _writer: writer, asked_to: Cell::new(0) })
    }

    /// Begins `work` at once. Unless it ends in this step, as on persistent memory, a task brings it to its end.
    fn start<T: 'static>(&self, work: impl Future<Output = T> + 'static) -> Pin<Box<dyn Future<Output = T>>> {
        let mut work = Box::pin(work);
        if let Poll::Ready(outcome) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return Box::pin(ready(outcome));
        }
        let (done, outcome) = oneshot();
        self.ports.env.scheduler().spawn(Class::Foreground, "drive", async move { done.send(work.await) });
        Box::pin(async move {
            match outcome.await {
                Ok(outcome) => outcome,
                // The xstream is ending.
                Err(_) => pending().await,
            }
        })
    }

    fn route(&self, offset: u64, length: u64) -> Result<Route, MediaError> {
        let size = self.inode.size;
        let end =
            offset.checked_add(length).filter(|end| *end <= size && (offset | length).is_multiple_of(BLOCK));
        let end = end.ok_or(MediaError::BadRange { offset, length, size })?;
        let mapping = self.inode.lock();
        self.ports.set.check(mapping.extents.drives())?;
        let piece = |(clusters, run): (Range<u32>, Option<Run>)| {
            let [from, to] = [clusters.start, clusters.end]
                .map(|cluster| (u64::from(cluster) * CLUSTER_BYTES).clamp(offset, end));
            let place = run.map(|run| (run.drive, run.bytes().start + from % CLUSTER_BYTES));
            Piece { part: (from - offset) as usize..(to - offset) as usize, place }
        };
        let clusters = clusters_of(&(offset..end));
        Ok(Route {
            is_moving: clusters.start < mapping.moving.end && mapping.moving.start < clusters.end,
            pieces: mapping.extents.parts(clusters).map(piece).collect(),
            _pin: mapping.pin.clone(),
        })
    }

    async fn read_at(self: Rc<Self>, offset: u64, mut buffer: IoBuffer) -> Moved {
        let route = match self.route(offset, buffer.len() as u64) {
            Ok(route) => route,
            Err(error) => return (buffer, Err(error)),
        };
        if let [Piece { place: Some((drive, at)), .. }] = route.pieces[..] {
            return self.ports.read(drive, at, buffer).await;
        }
        let read = async |piece: &Piece| {
            let (drive, at) = piece.place?;
            Some(self.ports.read(drive, at, IoBuffer::for_overwrite(piece.part.len())).await)
        };
        for (piece, read) in route.pieces.iter().zip(join_all(route.pieces.iter().map(&read)).await) {
            match read {
                None => buffer.as_mut_slice()[piece.part.clone()].fill(0),
                Some((bytes, Ok(()))) => {
                    buffer.as_mut_slice()[piece.part.clone()].copy_from_slice(bytes.as_slice())
                }
                Some((_, Err(error))) => return (buffer, Err(error)),
            }
        }
        (buffer, Ok(()))
    }

    async fn write_at(self: Rc<Self>, offset: u64, buffer: IoBuffer, durability: Durability) -> Moved {
        let route = match self.route_without_holes(offset, buffer.len() as u64).await {
            Ok(route) => route,
            Err(error) => return (buffer, Err(error)),
        };
        if let [Piece { place: Some((drive, at)), .. }] = route.pieces[..] {
            let moved = self.ports.write(drive, at, buffer, durability).await;
            if moved.1.is_ok() {
                self.ports.set.note_change();
            }
            return moved;
        }
        let write = |piece: &Piece| {
            let (drive, at) = piece.place.expect("the route has no holes");
            self.ports.write(drive, at, buffer.part(piece.part.clone()), durability)
        };
        let written =
            join_all(route.pieces.iter().map(write)).await.into_iter().try_for_each(|(_, written)| written);
        (buffer, written.inspect(|()| self.ports.set.note_change()))
    }

    async fn route_without_holes(&self, offset: u64, length: u64) -> Result<Route, MediaError> {
        loop {
            let route = self.route(offset, length)?;
            let clusters = clusters_of(&(offset..offset + length));
            self.allocate_ahead(&(offset..offset + length));
            if !route.is_moving && route.pieces.iter().all(|piece| piece.place.is_some()) {
                return Ok(route);
            }
            // This also waits for a move, and that waits for the route's pin.
            let _kept = self.ports.env.has_defect(KEPT_ROUTE).then_some(route);
            self.allocate(clusters, Need::Write).await?;
        }
    }

    fn allocate(&self, clusters: Range<u32>, need: Need) -> Doing {
        let (env, inode) = (self.ports.env.clone(), self.inode.clone());
        Box::pin(async move {
            Manager::call(&env, async move |manager| manager.allocate(&inode, clusters, need).await).await
        })
    }

    /// Asks for more clusters when a write comes near the last one.
    fn allocate_ahead(&self, bytes: &Range<u64>) {
        // A heap grows in checkpoints, for which no client waits. A file below a cluster may stay small.
        if self.inode.role == Role::Meta || bytes.end < CLUSTER_BYTES {
            return;
        }
        let written = clusters_of(bytes);
        let (end, count) = {
            let extents = &self.inode.lock().extents;
            (extents.end(), extents.clusters())
        };
        let most = (self.ports.set.clusters_of(self.inode.home) / AHEAD_DIVISOR).clamp(1, AHEAD_MAX.into());
        // A column may stay half empty for ever.
        let step = if is_column(&self.inode.path) { 2 } else { count.max(8) }.min(most as u32);
        let wanted =
            end.max(written.start)..(written.end + 2 * step).min(clusters_of(&(0..self.inode.size)).end);
        if (written.end + step).min(wanted.end) > end.max(self.asked_to.get()) {
            self.asked_to.set(wanted.end);
            // If it fails, the write that needs the clusters asks again.
            drop(self.start(self.allocate(wanted, Need::Ahead)));
        }
    }
}

impl<E: Env> VolumeFile for DriveFile<E> {
    fn size(&self) -> u64 {
        self.inode.size
    }

    fn read(self: Rc<Self>, offset: u64, buffer: IoBuffer) -> Transfer {
        self.start(self.clone().read_at(offset, buffer))
    }

    fn read_blocking(&self, offset: u64, buffer: &mut IoBuffer) -> Result<(), MediaError> {
        let route = self.route(offset, buffer.len() as u64)?;
        for Piece { part, place } in &route.pieces {
            let mut bytes = IoBuffer::zeroed(part.len());
            if let Some((drive, at)) = *place {
                self.ports.device(drive)?.read_blocking(at, &mut bytes)?;
            }
            buffer.as_mut_slice()[part.clone()].copy_from_slice(bytes.as_slice());
        }
        Ok(())
    }

    fn write(self: Rc<Self>, offset: u64, buffer: IoBuffer, durability: Durability) -> Transfer {
        self.start(self.clone().write_at(offset, buffer, durability))
    }

    fn drives(&self) -> u64 {
        self.inode.lock().extents.drives()
    }

    fn drive_at(&self, offset: u64) -> u8 {
        let place = self.route(offset, BLOCK).ok().and_then(|route| route.pieces.first()?.place);
        place.map_or(self.inode.home, |(drive, _)| drive)
    }

    fn flushes_durable_writes(&self) -> bool {
        each(self.drives())
            .any(|drive| self.ports.device(drive).is_ok_and(|device| device.flushes_durable_writes()))
    }

    fn allocate(self: Rc<Self>, bytes: Range<u64>) -> Doing {
        self.clone().start(async move {
            self.route_without_holes(bytes.start, bytes.end - bytes.start).await.map(drop)
        })
    }

    fn flush(self: Rc<Self>, drives: u64) -> Doing {
        let ports = self.ports.clone();
        self.start(async move {
            let flushed = join_all(each(drives).map(|drive| ports.flush(drive))).await;
            // What lay on a drive that was removed meanwhile is durable elsewhere.
            let is_excused =
                |index| each(drives).nth(index).is_some_and(|drive| ports.set.removed() >> drive & 1 == 1);
            flushed.into_iter().enumerate().try_for_each(|(index, flushed)| {
                flushed.or_else(|error| is_excused(index).then_some(()).ok_or(error))
            })
        })
    }

    fn discard(self: Rc<Self>, offset: u64, length: u64) -> Doing {
        self.clone().start(async move {
            self.route(offset, length)?;
            let whole = offset.div_ceil(CLUSTER_BYTES) as u32..((offset + length) / CLUSTER_BYTES) as u32;
            if self.inode.lock().extents.is_hole(whole.clone()) {
                return Ok(());
            }
            let inode = self.inode.clone();
            Manager::call(&self.ports.env, async move |manager| manager.release(&inode, whole).await).await
        })
    }

    fn allocated_bytes(&self) -> u64 {
        u64::from(self.inode.lock().extents.clusters()) * CLUSTER_BYTES
    }

    fn is_hole(&self, bytes: Range<u64>) -> bool {
        self.inode.lock().extents.is_hole(clusters_of(&bytes))
    }
}
