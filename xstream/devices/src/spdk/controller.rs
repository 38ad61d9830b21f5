//! A controller and one of its namespaces: connection, keep-alive and failure.

#![allow(clippy::disallowed_methods, reason = "a real backend, outside of xstreams")]

use std::{
    ptr::{NonNull, null_mut},
    sync::{Arc, Mutex, OnceLock, Weak},
    time::{Duration, Instant},
};

use daos_xstream::{BLOCK_BYTES, MediaError};

use super::{NvmeAddress, Spdk, environment::unless_exiting, sys};

const ADMIN_INTERVAL: Duration = Duration::from_secs(1);
/// A target disconnects a host that is silent for so long.
const KEEP_ALIVE: Duration = Duration::from_secs(60);
/// The longest wait for a Connect command or a shutdown.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// SPDK attaches and detaches on one thread at a time.
static ATTACHING: Mutex<()> = Mutex::new(());

#[derive(Clone, Copy)]
pub struct Format {
    pub bytes: u64,
    pub sector_bytes: u64,
    pub transfer_bytes_max: u64,
    pub has_write_cache: bool,
    pub has_write_zeroes: bool,
    /// SPDK's own target accepts FUA, and ignores it for its AIO devices. So no target on a fabric is trusted with it.
    pub honours_fua: bool,
}

pub struct Controller {
    handle: Handle,
    pub namespace: NonNull<sys::spdk_nvme_ns>,
    pub format: Format,
    failure: OnceLock<MediaError>,
}

// SAFETY: SPDK ties no controller to a thread.
unsafe impl Send for Controller {}
// SAFETY: SPDK locks the controller in the calls that change it. Commands only read the namespace.
unsafe impl Sync for Controller {}

impl Controller {
    pub fn connect(spdk: Spdk, address: &NvmeAddress) -> Result<Arc<Self>, String> {
        if address.is_pcie() && !spdk.has_pcie {
            return Err("SPDK was started without PCIe; start the engine again".to_owned());
        }
        let handle = Handle::connect(address)?;
        let (namespace, format) = handle.namespace(address)?;
        let controller = Arc::new(Self { handle, namespace, format, failure: OnceLock::new() });
        // SPDK returns the old controller of this address while that is attached, even a failed one.
        controller.poll_admin();
        let watched = Arc::downgrade(&controller);
        std::thread::Builder::new()
            .name("nvme-admin".to_owned())
            .spawn(move || keep_alive(&watched))
            .map_err(|error| format!("no thread for the admin queue: {error}; raise the limit of tasks"))?;
        Ok(controller)
    }

    pub fn raw(&self) -> *mut sys::spdk_nvme_ctrlr {
        self.handle.0.as_ptr()
    }

    pub fn failure(&self) -> Option<&MediaError> {
        self.failure.get()
    }

    /// Gives the controller up, for all xstreams. The first cause is kept.
    pub fn fail(&self, cause: &str) -> &MediaError {
        self.failure.get_or_init(|| {
            // SAFETY: the controller is attached, and any thread may call this.
            unsafe { sys::spdk_nvme_ctrlr_fail(self.raw()) };
            MediaError::Failed(format!(
                "the NVMe controller {cause}; bring it back, and start the engine again"
            ))
        })
    }

    /// Sends a keep-alive if one is due. Returns whether the controller works.
    fn poll_admin(&self) -> bool {
        // SAFETY: the controller is attached, and any thread may call this.
        if unsafe { sys::spdk_nvme_ctrlr_process_admin_completions(self.raw()) } < 0 {
            self.fail("has disconnected");
        }
        self.failure().is_none()
    }
}

fn keep_alive(controller: &Weak<Controller>) {
    while unless_exiting(|| controller.upgrade().is_some_and(|controller| controller.poll_admin()))
        == Some(true)
    {
        std::thread::sleep(ADMIN_INTERVAL);
    }
}

/// One reference to an attached controller.
struct Handle(NonNull<sys::spdk_nvme_ctrlr>);

impl Handle {
    fn connect(address: &NvmeAddress) -> Result<Self, String> {
        let _alone = ATTACHING.lock();
        let mut id = sys::spdk_nvme_transport_id::default();
        // SAFETY: both pointers are valid, and the text ends with a NUL.
        if unsafe { sys::spdk_nvme_transport_id_parse(&mut id, address.transport_id.as_ptr()) } != 0 {
            return Err("SPDK refuses the transport ID; correct `adrfam` or `trsvcid`".to_owned());
        }
        let mut options = sys::spdk_nvme_ctrlr_opts::default();
        let size = size_of_val(&options);
        // SAFETY: SPDK has started, and the size is that of the options.
        unsafe { sys::spdk_nvme_ctrlr_get_default_ctrlr_opts(&mut options, size) };
        options.keep_alive_timeout_ms = KEEP_ALIVE.as_millis() as u32;
        options.fabrics_connect_timeout_us = HANDSHAKE_MAX.as_micros() as u64;
        if let Some(host) = &address.host {
            options.hostnqn = std::array::from_fn(|at| host.as_bytes().get(at).map_or(0, |byte| *byte as _));
        }
        // SAFETY: both pointers are valid, their strings end with a NUL, and no other thread attaches.
        NonNull::new(unsafe { sys::spdk_nvme_connect(&id, &options, size) }).map(Self).ok_or_else(|| {
            let remedy = match address.is_pcie() {
                true => "bind it to vfio-pci, and stop other programs that use it",
                false => "check that the target runs, has this `subnqn`, and admits this `hostnqn`",
            };
            format!("SPDK cannot attach the NVMe controller; {remedy}")
        })
    }

    fn namespace(&self, address: &NvmeAddress) -> Result<(NonNull<sys::spdk_nvme_ns>, Format), String> {
        let number = address.namespace;
        // SAFETY: the controller is attached. A namespace that it returns lives as long, and is only read here.
        unsafe {
            let namespace = NonNull::new(sys::spdk_nvme_ctrlr_get_ns(self.0.as_ptr(), number))
                .filter(|namespace| sys::spdk_nvme_ns_is_active(namespace.as_ptr()))
                .ok_or_else(|| {
                    format!("the NVMe controller has no namespace {number}; name another with `ns`")
                })?;
            let raw = namespace.as_ptr();
            let flags = sys::spdk_nvme_ns_get_flags(raw);
            let format = Format {
                bytes: sys::spdk_nvme_ns_get_size(raw),
                sector_bytes: sys::spdk_nvme_ns_get_sector_size(raw).into(),
                transfer_bytes_max: sys::spdk_nvme_ns_get_max_io_xfer_size(raw).into(),
                has_write_cache: flags & sys::SPDK_NVME_NS_FLUSH_SUPPORTED != 0,
                has_write_zeroes: flags & sys::SPDK_NVME_NS_WRITE_ZEROES_SUPPORTED != 0,
                honours_fua: address.is_pcie(),
            };
            let is_plain = sys::spdk_nvme_ns_get_md_size(raw) == 0
                && sys::spdk_nvme_ns_get_csi(raw) == sys::SPDK_NVME_CSI_NVM
                && (512..=BLOCK_BYTES as u64).contains(&format.sector_bytes);
            is_plain.then_some((namespace, format)).ok_or_else(|| {
                format!("namespace {number} has an unsupported format; give it sectors of 512 or 4096 bytes, without metadata or zones")
            })
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let _alone = ATTACHING.lock();
        let (mut context, begun) = (null_mut(), Instant::now());
        // SAFETY: each queue pair holds its controller, so none is left. The context is valid while polls return EAGAIN.
        unsafe {
            sys::spdk_nvme_detach_async(self.0.as_ptr(), &mut context);
            while !context.is_null()
                && sys::spdk_nvme_detach_poll_async(context) == -libc::EAGAIN
                && begun.elapsed() < HANDSHAKE_MAX
            {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }
}
