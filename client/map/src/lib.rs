//! An array as memory of this process. Pages come when they are touched, so the array may be far larger than memory.
//!
//! ```no_run
//! use daos_map::{Access, Mapping};
//!
//! # async fn example(container: &daos::Container, array: &daos::Array) -> Result<(), daos::DaosError> {
//! let snapshot = container.snapshot_create(None).await?;
//! let mut bytes = Mapping::open(container, array.id(), 0..1 << 30, snapshot, Access::Update)?;
//! bytes[4711] += 1;
//! bytes.store(array, daos::At::Auto).await
//! # }
//! ```
//!
//! Any array can be mapped. The pages of one of class `AFF_S1` come over shared memory, on the node of its maker.
//!
//! * A page that cannot be read ends the process with SIGBUS, as with a mapped file.
//! * Pages stay until the mapping is dropped. A child of `fork` that touches one gets SIGSEGV.
//! * For users other than root the kernel does not wait for a page. So [`load`](Mapping::load) what a system call shall read, and let none write here.
//!
//! # Invariants
//!
//! * A mapping shows a snapshot, and what this process has changed. Nobody else sees those changes before they are stored.
//! * The engine shares none of its memory. Pages come by ordinary reads, with their checksums.
//! * The thread that brings pages has a client of its own. So whoever touches a page may hold any other.

mod forks;
mod memory;
mod pager;

use std::{
    ops::{Deref, DerefMut, Range},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

use daos::{Array, At, Container, DaosError, Epoch, ObjectId};
use daos_dsm::client::DsmError;

use crate::memory::Memory;

/// Bytes that are stored by one write.
const STORE_BYTES: usize = 1 << 20;

/// What may be done with a mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It is read.
    Read,
    /// It is changed, too, and the changes can be [stored](Mapping::store).
    Update,
}

/// Bytes of an array, as memory. What holds no data reads as zeros.
pub struct Mapping {
    memory: Arc<Memory>,
    array: ObjectId,
    bytes: Range<u64>,
    /// UUIDs of its pool and its container: others may have an array of the same ID.
    home: [u128; 2],
    pager: Option<JoinHandle<()>>,
    is_timed: bool,
    is_storing: AtomicBool,
    /// The process that has the pager.
    process: u32,
}

/// A call of [`Mapping::store`], until this is dropped.
struct Storing<'a>(&'a AtomicBool);

impl<'a> Storing<'a> {
    fn begin(is_storing: &'a AtomicBool) -> Option<Self> {
        (!is_storing.swap(true, Ordering::Acquire)).then(|| Self(is_storing))
    }
}

impl Drop for Storing<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

fn invalid(what: impl ToString) -> DaosError {
    DsmError::Invalid(what.to_string()).into()
}

fn home_of(container: &Container) -> [u128; 2] {
    [container.handle().pool().pool().as_u128(), container.handle().container().as_u128()]
}

impl Mapping {
    /// Maps `bytes` of an array as they are in a snapshot. That has to stay for as long as the mapping.
    ///
    /// It blocks until the thread that brings pages has opened the container.
    pub fn open(
        container: &Container,
        array: ObjectId,
        bytes: Range<u64>,
        snapshot: Epoch,
        access: Access,
    ) -> Result<Self, DaosError> {
        if bytes.is_empty() || bytes.end > 1 << 63 {
            return Err(invalid(format!("bytes {bytes:?} of an array cannot be mapped")));
        }
        let memory = Memory::new((bytes.end - bytes.start) as usize, access).map_err(|error| {
            invalid(format!(
                "no mapping of {} bytes ({error}); it takes address space, and userfaultfd of Linux 5.11",
                bytes.end - bytes.start
            ))
        })?;
        let memory = Arc::new(memory);
        let pager = Some(pager::start(container, (array, bytes.clone(), snapshot), memory.clone())?);
        let (is_timed, is_storing) = (container.handle().is_timed(), AtomicBool::new(false));
        let home = home_of(container);
        Ok(Self { memory, array, bytes, home, pager, is_timed, is_storing, process: std::process::id() })
    }

    /// What may be done with it.
    pub fn access(&self) -> Access {
        self.memory.access
    }

    /// Where it begins. It may be written through this if it is for [update](Access::Update), and nobody has borrowed those bytes.
    pub fn as_ptr(&self) -> *mut u8 {
        self.memory.start()
    }

    /// Brings the pages of some bytes now.
    pub fn load(&self, bytes: Range<usize>) {
        let bytes = &self[bytes];
        for byte in bytes.iter().step_by(self.memory.page_bytes).chain(bytes.last()) {
            std::hint::black_box(*byte);
        }
    }

    /// Writes the pages to the array that were changed since the last time: whole ones, over whatever others have written there.
    ///
    /// In a transactional container it writes all that were ever changed: an earlier epoch may have been discarded. After an error it may be
    /// called again. Two calls at once are refused.
    pub async fn store(&self, array: &Array, at: impl Into<At>) -> Result<(), DaosError> {
        if array.id() != self.array {
            return Err(invalid(format!(
                "this is a mapping of array {}, and not of {}",
                self.array,
                array.id()
            )));
        }
        if home_of(array.container()) != self.home {
            return Err(invalid("this is a mapping of an array in another container"));
        }
        // The older bytes of a page could arrive last.
        let _alone =
            Storing::begin(&self.is_storing).ok_or_else(|| invalid("the mapping is being stored already"))?;
        let (at, mut from) = (at.into(), 0);
        while let Some(changed) = self.memory.take_changed(from, STORE_BYTES).map_err(invalid)? {
            let bytes = changed.bytes.start..changed.bytes.end.min(self.len());
            array.write(at, self.bytes.start + bytes.start as u64, self.memory.copy_of(bytes)).await.1?;
            from = changed.bytes.end;
            if self.is_timed {
                changed.forget();
            }
        }
        Ok(())
    }
}

impl Deref for Mapping {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: so many bytes are mapped for as long as this lives. Nobody sees a page before it is filled, and the pager never changes it then.
        unsafe { std::slice::from_raw_parts(self.as_ptr(), (self.bytes.end - self.bytes.start) as usize) }
    }
}

impl DerefMut for Mapping {
    /// # Panics
    ///
    /// If it is mapped for reading only.
    fn deref_mut(&mut self) -> &mut [u8] {
        assert_eq!(self.access(), Access::Update, "the array is mapped for reading only");
        // SAFETY: as above, and nobody else has borrowed them.
        unsafe { std::slice::from_raw_parts_mut(self.as_ptr(), self.len()) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        let pager = self.pager.take();
        if self.process == std::process::id() {
            self.memory.end();
            // A panic there has ended the process.
            pager.map(JoinHandle::join);
        } else {
            // A child of `fork` has no pager, and must not end that of its parent. That one's reference keeps the addresses.
            std::mem::forget(pager);
        }
    }
}
