//! An I/O queue pair with its registered memory. A command takes a run of slots there, and its data is copied in or out.

use std::{
    cell::Cell,
    ffi::{CStr, c_void},
    io,
    ptr::{NonNull, null, null_mut},
    rc::Rc,
    sync::Arc,
};

use daos_xstream::{BLOCK_BYTES, MediaError};

use super::{controller::Controller, sys};

const SLOTS: usize = u128::BITS as usize;
const SLOT_BYTES: usize = 16 << 10;
/// The most data of one command.
pub const COMMAND_BYTES_MAX: u64 = 128 << 10;

#[derive(Clone, Copy)]
pub enum Command<'a> {
    Read { bytes: usize },
    Write { data: &'a [u8], fua: bool },
    WriteZeroes { bytes: usize },
    Flush,
}

type Status = Cell<Option<sys::spdk_nvme_status>>;

struct Outstanding {
    tag: usize,
    offset: u64,
    /// One bit for each.
    slots: u128,
    read_bytes: usize,
}

pub struct QueuePair {
    pub controller: Arc<Controller>,
    raw: NonNull<sys::spdk_nvme_qpair>,
    memory: NonNull<u8>,
    free: u128,
    /// By a command's first slot. SPDK points into it, which a `Box` would forbid.
    statuses: Rc<[Status]>,
    outstanding: Vec<Outstanding>,
}

// SAFETY: SPDK allows one thread at a time, which `&mut self` ensures. The `Rc` is never cloned.
unsafe impl Send for QueuePair {}

impl QueuePair {
    pub fn new(controller: Arc<Controller>) -> Result<Self, MediaError> {
        let refusal =
            |text: &str| controller.failure().cloned().unwrap_or(MediaError::Failed(text.to_owned()));
        // SAFETY: SPDK has started, since a controller is attached.
        let memory =
            NonNull::new(unsafe { sys::spdk_dma_zmalloc(SLOTS * SLOT_BYTES, BLOCK_BYTES, null_mut()) })
                .ok_or_else(|| {
                    refusal("SPDK is out of memory; start the engine again, for PCIe with more huge pages")
                })?;
        // SAFETY: the controller is attached. Null selects the default options.
        let raw = unsafe { sys::spdk_nvme_ctrlr_alloc_io_qpair(controller.raw(), null(), 0) };
        let Some(raw) = NonNull::new(raw) else {
            // SAFETY: it was allocated above, and no command has used it.
            unsafe { sys::spdk_dma_free(memory.as_ptr()) };
            return Err(refusal(
                "the NVMe controller gives no queue pair; check that it answers, and offers more I/O queues than the engine has xstreams",
            ));
        };
        let statuses = (0..SLOTS).map(|_| Cell::new(None)).collect();
        Ok(Self {
            controller,
            raw,
            memory: memory.cast(),
            free: u128::MAX,
            statuses,
            outstanding: Vec::new(),
        })
    }

    /// Starts a command on whole sectors. Returns false if it must wait for slots.
    pub fn start(&mut self, tag: usize, offset: u64, command: Command<'_>) -> bool {
        let (data_bytes, read_bytes) = match command {
            Command::Read { bytes } => (bytes, bytes),
            Command::Write { data, .. } => (data.len(), 0),
            Command::WriteZeroes { .. } | Command::Flush => (0, 0),
        };
        assert!(data_bytes as u64 <= COMMAND_BYTES_MAX);
        let count = data_bytes.div_ceil(SLOT_BYTES).max(1);
        let first =
            (0..count).fold(u128::MAX, |runs, shift| runs & (self.free >> shift)).trailing_zeros() as usize;
        if first == SLOTS {
            return false;
        }
        let slots = ((1 << count) - 1) << first;
        self.free &= !slots;
        self.outstanding.push(Outstanding { tag, offset, slots, read_bytes });

        let (namespace, pair) = (self.controller.namespace.as_ptr(), self.raw.as_ptr());
        let sector_bytes = self.controller.format.sector_bytes;
        let (lba, sectors) = (offset / sector_bytes, |bytes| (bytes as u64 / sector_bytes) as u32);
        let done: sys::spdk_nvme_cmd_cb = Some(note_status);
        let status = std::ptr::from_ref(&self.statuses[first]).cast_mut().cast();
        // SAFETY: the slots hold the data, and belong to this command until it completes. The status outlives the queue pair.
        let code = unsafe {
            let memory: *mut c_void = self.memory.add(first * SLOT_BYTES).as_ptr().cast();
            match command {
                Command::Read { bytes } => {
                    sys::spdk_nvme_ns_cmd_read(namespace, pair, memory, lba, sectors(bytes), done, status, 0)
                }
                Command::Write { data, fua } => {
                    memory.cast::<u8>().copy_from_nonoverlapping(data.as_ptr(), data.len());
                    let flags = if fua { sys::SPDK_NVME_IO_FLAGS_FORCE_UNIT_ACCESS } else { 0 };
                    let count = sectors(data.len());
                    sys::spdk_nvme_ns_cmd_write(namespace, pair, memory, lba, count, done, status, flags)
                }
                Command::WriteZeroes { bytes } => {
                    sys::spdk_nvme_ns_cmd_write_zeroes(namespace, pair, lba, sectors(bytes), done, status, 0)
                }
                Command::Flush => sys::spdk_nvme_ns_cmd_flush(namespace, pair, done, status),
            }
        };
        if code != 0 {
            self.controller.fail(&format!("takes no command: {}", io::Error::from_raw_os_error(-code)));
        }
        true
    }

    /// Reports each completed command: its tag, its offset, and the bytes that it read.
    pub fn poll(&mut self, mut completed: impl FnMut(usize, u64, Result<&[u8], MediaError>)) {
        // SAFETY: the queue pair is allocated, and only this thread uses it now.
        if unsafe { sys::spdk_nvme_qpair_process_completions(self.raw.as_ptr(), 0) } < 0 {
            self.controller.fail("has disconnected");
            return;
        }
        self.outstanding.retain(|command| {
            let first = command.slots.trailing_zeros() as usize;
            let Some(status) = self.statuses[first].take() else { return true };
            // SAFETY: the bytes lie in the command's slots and are initialised. The controller is done with them.
            let read = unsafe {
                std::slice::from_raw_parts(self.memory.add(first * SLOT_BYTES).as_ptr(), command.read_bytes)
            };
            completed(command.tag, command.offset, check(status).map(|()| read));
            self.free |= command.slots;
            false
        });
    }
}

unsafe extern "C" fn note_status(status: *mut c_void, completion: *const sys::spdk_nvme_cpl) {
    // SAFETY: `start` passed a live status. SPDK calls with a valid completion, on the thread that uses the queue pair.
    unsafe { (*status.cast::<Status>()).set(Some((*completion).__bindgen_anon_1.status)) };
}

fn check(status: sys::spdk_nvme_status) -> Result<(), MediaError> {
    if (status.sct(), status.sc()) == (0, 0) {
        return Ok(());
    }
    // SAFETY: SPDK returns a static string for every status.
    let name = unsafe { CStr::from_ptr(sys::spdk_nvme_cpl_get_status_string(&status)) };
    Err(MediaError::Failed(format!("an NVMe command failed with {name:?}; check the drive")))
}

impl Drop for QueuePair {
    fn drop(&mut self) {
        // SAFETY: nothing uses the queue pair after this. The statuses of aborted commands still live.
        unsafe { sys::spdk_nvme_ctrlr_free_io_qpair(self.raw.as_ptr()) };
        // A failed controller may still touch the memory of its commands, so that memory is leaked.
        if self.outstanding.is_empty() {
            // SAFETY: `new` allocated it, and all commands have completed.
            unsafe { sys::spdk_dma_free(self.memory.as_ptr().cast()) };
        }
    }
}
