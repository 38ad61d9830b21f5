//! A drive in memory, for the simulator: it has a speed, reorders and tears writes, and fails on demand.

use std::{
    collections::BTreeMap,
    ops::Range,
    rc::Rc,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use daos_xstream::{
    BLOCK_BYTES, Clock, Doing, Durability, Env, IoBuffer, MediaError, Rng, Time, Transfer, is_zero,
};

use crate::{BLOCK, Device, Found, LABEL_BYTES, Label, Source};

/// `None` is zeros.
type Block = Option<Arc<[u8]>>;

/// A simulated drive. It outlives the engine that uses it.
#[derive(Default)]
pub struct SimDrive(Mutex<DriveState>);

/// How it behaves, and what it holds.
#[derive(Default)]
pub struct DriveState {
    /// The size of the device.
    pub bytes: u64,
    /// Reads that cover this offset fail.
    pub bad_sector: Option<u64>,
    /// Every call fails.
    pub has_failed: bool,
    /// Writes find no room, as in a sparse file on a full disk.
    pub is_full: bool,
    /// Calls that begin now take so much longer.
    pub delay: Duration,
    /// Writes and flushes that begin now never end.
    pub is_frozen: bool,
    /// It says that a durable write costs a flush. Such a write still makes nothing else durable.
    pub lacks_fua: bool,
    /// A flush takes so much longer than other calls.
    pub flush_time: Duration,
    /// The next flush fails so, and later ones succeed.
    pub next_flush_error: Option<MediaError>,
    /// How many flushes have begun.
    pub flushes: u64,
    /// 0: no limit.
    pub bytes_per_second: u64,
    /// How often its cache or its medium has changed.
    pub steps: u64,
    blocks: BTreeMap<u64, Arc<[u8]>>,
    /// What is durable of blocks that were written since the last flush.
    durable: BTreeMap<u64, Block>,
    busy_until: Time,
}

impl SimDrive {
    /// A drive with this label.
    pub fn new(label: &Label) -> Arc<Self> {
        let drive = Arc::new(Self::default());
        drive.state().overwrite(0, label.to_bytes().as_slice());
        drive.state().bytes = label.bytes();
        drive
    }

    /// A clone of the drive, as `dd` would make it now.
    pub fn image(&self) -> Arc<Self> {
        let state = self.state();
        Arc::new(Self(Mutex::new(DriveState {
            bytes: state.bytes,
            blocks: state.blocks.clone(),
            ..DriveState::default()
        })))
    }

    /// For tests to change.
    pub fn state(&self) -> MutexGuard<'_, DriveState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The drive, if an engine that starts would find it.
    pub fn find<E: Env>(self: &Arc<Self>) -> Option<Found<E>> {
        let mut bytes = [0; LABEL_BYTES];
        self.state().read(0, &mut bytes).ok()?;
        let label = Label::parse(&bytes).ok()?;
        Some(Found {
            path: format!("sim:{}", label.drive),
            label,
            class: "simulated".to_owned(),
            source: self.clone(),
        })
    }
}

impl DriveState {
    /// A power failure. Each block that is not durable survives whole, not at all, or in some of its `unit`s of bytes.
    pub fn lose_power(&mut self, unit: usize, choose: impl Fn(u64) -> u64) {
        for (offset, old) in std::mem::take(&mut self.durable) {
            let bytes =
                |block: Option<&Arc<[u8]>>| block.map_or(vec![0; BLOCK_BYTES], |block| block.to_vec());
            let (old, mut new, fate) = (bytes(old.as_ref()), bytes(self.blocks.get(&offset)), choose(3));
            for (new, old) in new
                .chunks_mut(unit)
                .zip(old.chunks(unit))
                .filter(|_| fate == 0 || (fate == 1 && choose(2) == 0))
            {
                new.copy_from_slice(old);
            }
            self.overwrite(offset, &new);
        }
        self.busy_until = Time::default();
    }

    /// Changes whole blocks, durably.
    pub fn overwrite(&mut self, offset: u64, bytes: &[u8]) {
        self.store(offset, bytes);
        self.persist(offset..offset + bytes.len() as u64);
    }

    /// Reads whole blocks.
    pub fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<(), MediaError> {
        self.check()?;
        if self.bad_sector.is_some_and(|bad| (offset..offset + bytes.len() as u64).contains(&bad)) {
            return Err(MediaError::Failed("a sector cannot be read".to_owned()));
        }
        for (at, part) in (offset..).step_by(BLOCK_BYTES).zip(bytes.chunks_mut(BLOCK_BYTES)) {
            part.copy_from_slice(self.blocks.get(&at).map_or(&[0; BLOCK_BYTES], |block| block));
        }
        Ok(())
    }

    fn check(&self) -> Result<(), MediaError> {
        if self.has_failed { Err(MediaError::Failed("the device has failed".to_owned())) } else { Ok(()) }
    }

    fn store(&mut self, offset: u64, bytes: &[u8]) {
        assert!((offset | bytes.len() as u64).is_multiple_of(BLOCK), "drives take whole blocks");
        for (at, part) in (offset..).step_by(BLOCK_BYTES).zip(bytes.chunks(BLOCK_BYTES)) {
            let old =
                if is_zero(part) { self.blocks.remove(&at) } else { self.blocks.insert(at, part.into()) };
            if old.is_some() || !is_zero(part) {
                self.durable.entry(at).or_insert(old);
            }
        }
    }

    fn persist(&mut self, bytes: Range<u64>) {
        self.durable.extract_if(bytes, |_, _| true).for_each(drop);
    }
}

#[derive(Clone)]
struct Attached<E> {
    env: E,
    drive: Arc<SimDrive>,
}

impl<E: Env> Source<E> for SimDrive {
    fn attach(self: Arc<Self>, env: &E) -> Result<Rc<dyn Device>, MediaError> {
        Ok(Rc::new(Attached { env: env.clone(), drive: self }))
    }

    fn measure(&self) -> Result<u64, MediaError> {
        Ok(self.state().bytes)
    }

    fn widen(self: Arc<Self>, _: u64) -> Result<Arc<dyn Source<E>>, MediaError> {
        Ok(self)
    }
}

impl<E: Env> Attached<E> {
    /// Takes the time that a transfer of so many bytes needs.
    async fn wait(&self, bytes: usize) {
        let end = {
            let mut state = self.drive.state();
            let moving = (bytes as u64 * 1_000_000_000).checked_div(state.bytes_per_second).unwrap_or(0);
            let begin =
                if moving > 0 { state.busy_until } else { Time::default() }.max(self.env.clock().now());
            let end = begin + Duration::from_nanos(moving);
            state.busy_until = state.busy_until.max(end);
            end + state.delay + Duration::from_micros(10 + self.env.rng().next_u64() % 40)
        };
        self.env.clock().sleep_until(end).await;
    }

    async fn change(&self, bytes: usize, change: impl FnOnce(&mut DriveState)) -> Result<(), MediaError> {
        if self.drive.state().is_frozen {
            return std::future::pending().await;
        }
        self.wait(bytes).await;
        let mut state = self.drive.state();
        state.steps += 1;
        state.check().map(|()| change(&mut state))
    }
}

impl<E: Env> Device for Attached<E> {
    fn read(&self, offset: u64, mut buffer: IoBuffer) -> Transfer {
        let this = self.clone();
        Box::pin(async move {
            this.wait(buffer.len()).await;
            let read = this.read_blocking(offset, &mut buffer);
            (buffer, read)
        })
    }

    fn read_blocking(&self, offset: u64, buffer: &mut IoBuffer) -> Result<(), MediaError> {
        self.drive.state().read(offset, buffer.as_mut_slice())
    }

    fn write(&self, offset: u64, buffer: IoBuffer, durability: Durability) -> Transfer {
        let this = self.clone();
        Box::pin(async move {
            if this.drive.state().is_full {
                return (buffer, Err(MediaError::Full("the simulated drive".to_owned())));
            }
            let mut written = this.change(buffer.len(), |state| state.store(offset, buffer.as_slice())).await;
            if written.is_ok() && durability == Durability::Durable {
                written = this.change(0, |state| state.persist(offset..offset + buffer.len() as u64)).await;
            }
            (buffer, written)
        })
    }

    fn flush(&self) -> Doing {
        let this = self.clone();
        let mut state = self.drive.state();
        state.flushes += 1;
        let (error, time) = (state.next_flush_error.take(), state.flush_time);
        let cached = |(at, old): (&u64, &Block)| (*at, old.clone(), state.blocks.get(at).cloned());
        let covered: Vec<_> = state.durable.iter().map(cached).collect();
        let persist = |state: &mut DriveState| {
            for (at, old, flushed) in covered {
                // What was written meanwhile is not covered.
                if state.durable.remove(&at) == Some(old) && state.blocks.get(&at) != flushed.as_ref() {
                    state.durable.insert(at, flushed);
                }
            }
        };
        Box::pin(async move {
            if !time.is_zero() {
                this.env.clock().sleep_until(this.env.clock().now() + time).await;
            }
            error.map_or(Ok(()), Err)?;
            this.change(0, persist).await
        })
    }

    fn flushes_durable_writes(&self) -> bool {
        self.drive.state().lacks_fua
    }

    fn zero(self: Rc<Self>, bytes: Range<u64>) -> Doing {
        let zero = |state: &mut DriveState| {
            for (at, old) in state.blocks.extract_if(bytes, |_, _| true) {
                state.durable.entry(at).or_insert(Some(old));
            }
        };
        Box::pin(async move { self.change(0, zero).await })
    }
}
