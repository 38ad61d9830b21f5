//! The drives of an engine, as all its xstreams see them. Transfers write to this once per pulse at most.

use std::sync::{
    Arc, Mutex, MutexGuard, OnceLock, PoisonError,
    atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
};

use daos_xstream::{Capacity, Env, MediaError};

use crate::{Label, Source, table::DRIVES_MAX};

/// The drives of an engine.
pub struct DriveSet<E> {
    drives: [OnceLock<Drive<E>>; DRIVES_MAX as usize],
    /// One bit for each drive that is missing, faulty, replaced or removed.
    out: AtomicU64,
    /// The same for those that are being emptied, and for those that were emptied and removed.
    leaving: AtomicU64,
    removed: AtomicU64,
    /// See [`daos_xstream::Media::room`].
    room: AtomicU64,
    /// Data or the table has changed since the last pulse.
    has_changed: AtomicBool,
    /// The xstreams that may still write.
    users: AtomicU64,
}

pub(crate) struct Drive<E> {
    pub label: Label,
    pub path: String,
    pub was_found: bool,
    /// Those of its label, unless it has grown.
    clusters: AtomicU32,
    /// `None` once it is out, so that it can be detached or formatted.
    source: Mutex<Option<Arc<dyn Source<E>>>>,
    /// Why it is out.
    pub fault: OnceLock<String>,
}

impl<E> Drive<E> {
    pub fn clusters(&self) -> u32 {
        self.clusters.load(Ordering::Relaxed)
    }

    pub fn grow_to(&self, clusters: u32) {
        self.clusters.store(clusters, Ordering::Relaxed);
    }

    pub fn source(&self) -> MutexGuard<'_, Option<Arc<dyn Source<E>>>> {
        self.source.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The numbers of the drives whose bits are set.
pub(crate) fn each(drives: u64) -> impl Iterator<Item = u8> {
    (0..DRIVES_MAX).filter(move |drive| drives >> drive & 1 == 1)
}

impl<E: Env> DriveSet<E> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            drives: std::array::from_fn(|_| OnceLock::new()),
            out: AtomicU64::new(0),
            leaving: AtomicU64::new(0),
            removed: AtomicU64::new(0),
            room: AtomicU64::new(0),
            has_changed: AtomicBool::new(false),
            users: AtomicU64::new(0),
        })
    }

    pub(crate) fn insert(&self, number: u8, label: Label, path: String, source: Option<Arc<dyn Source<E>>>) {
        self.out.fetch_or(u64::from(source.is_none()) << number, Ordering::Release);
        let drive = Drive {
            clusters: AtomicU32::new(label.clusters),
            label,
            path,
            was_found: source.is_some(),
            source: Mutex::new(source),
            fault: OnceLock::new(),
        };
        assert!(self.drives[usize::from(number)].set(drive).is_ok(), "a number names one drive");
    }

    pub(crate) fn drive(&self, number: u8) -> &Drive<E> {
        self.drives[usize::from(number)].get().expect("the table names only drives of the set")
    }

    /// 0 if there is no such drive.
    pub(crate) fn clusters_of(&self, number: u8) -> u64 {
        self.drives
            .get(usize::from(number))
            .and_then(OnceLock::get)
            .map_or(0, |drive| drive.label.data_clusters_of(drive.clusters()).len() as u64)
    }

    pub(crate) fn room(&self) -> u64 {
        self.room.load(Ordering::Relaxed)
    }

    pub(crate) fn set_room(&self, bytes: u64) {
        self.room.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn note_change(&self) {
        // Reading leaves the cache line shared among the cores.
        if !self.has_changed.load(Ordering::Relaxed) {
            self.has_changed.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn take_change(&self) -> bool {
        self.has_changed.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn enter(&self) {
        self.users.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn leave(&self) {
        assert!(self.users.fetch_sub(1, Ordering::Release) > 0, "each xstream leaves once");
    }

    pub(crate) fn is_used(&self) -> bool {
        self.users.load(Ordering::Acquire) > 0
    }

    pub(crate) fn out(&self) -> u64 {
        self.out.load(Ordering::Acquire)
    }

    /// The drives that are in use, one bit each.
    pub(crate) fn live(&self) -> u64 {
        let known = (0..).zip(&self.drives).map(|(number, drive)| u64::from(drive.get().is_some()) << number);
        known.sum::<u64>() & !self.out()
    }

    /// The drives that give files new clusters.
    pub(crate) fn staying(&self) -> u64 {
        self.live() & !self.leaving.load(Ordering::Relaxed)
    }

    pub(crate) fn set_leaving(&self, drives: u64) {
        self.leaving.store(drives, Ordering::Relaxed);
    }

    pub(crate) fn removed(&self) -> u64 {
        self.removed.load(Ordering::Acquire)
    }

    /// Takes an empty drive out of use, which is no fault.
    pub(crate) fn remove(&self, number: u8) {
        let reason = self.drive(number).fault.get_or_init(|| "it was removed".to_owned());
        self.removed.fetch_or(1 << number, Ordering::Release);
        self.fail(number, reason.clone());
    }

    /// Takes a drive out of use.
    pub(crate) fn fail(&self, number: u8, reason: String) {
        let Drive { label, path, fault, .. } = self.drive(number);
        if fault.set(reason.clone()).is_ok() {
            tracing::error!(drive = %label.drive, path, reason, "a drive is out; see dmg storage query list-devices");
        }
        self.out.fetch_or(1 << number, Ordering::Release);
        self.drive(number).source().take();
    }

    /// Refuses if one of these drives is out.
    pub(crate) fn check(&self, drives: u64) -> Result<(), MediaError> {
        match drives & self.out() {
            0 => Ok(()),
            out => {
                let first = each(out & !self.removed()).next().unwrap_or(out.trailing_zeros() as u8);
                let Drive { label, path, fault, .. } = self.drive(first);
                let reason = fault.get().map_or("it was replaced", String::as_str);
                Err(MediaError::Lost(format!("drive {} ({path}) is out: {reason}", label.drive)))
            }
        }
    }

    pub(crate) fn capacity(&self) -> Capacity {
        // In this order of reading, a drive that is being removed never counts as a fault.
        let faults = (self.out() & !self.removed()).count_ones();
        Capacity { bytes: self.bytes_offered(self.staying()), faults }
    }

    /// What pools may take of these drives. Never 0, which would mean no limit.
    pub(crate) fn bytes_offered(&self, drives: u64) -> u64 {
        let drives = each(drives).map(|number| self.drive(number));
        drives.map(|drive| drive.label.bytes_offered_of(drive.clusters())).sum::<u64>().max(1)
    }
}
