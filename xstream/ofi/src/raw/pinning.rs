//! What RDMA cards need beyond software providers: pinned memory, and keys that end with their regions.

use std::{
    fs,
    rc::Rc,
    sync::atomic::{AtomicU64, Ordering},
};

use daos_xstream::{Access, FabricError};

use super::{Port, Usage};
use crate::kept::KEPT_BYTES_MAX;

/// Pinned bytes that one endpoint needs: two pools of `ofi_rxm` with 17 MiB each, its queues, and transfers under way.
const ENDPOINT_BYTES: u64 = 64 << 20;
const CAP_IPC_LOCK: u32 = 14;

pub(super) const ADVICE: &str = "raise the limit on locked memory: put \"* - memlock unlimited\" into \
                                 /etc/security/limits.d/daos.conf and log in again, or set LimitMEMLOCK=infinity in the unit";

static ENDPOINTS: AtomicU64 = AtomicU64::new(0);

/// One endpoint's part of the process's limit on locked memory.
pub(super) struct Allowance {
    /// That limit, in bytes.
    limit: u64,
}

impl Allowance {
    /// Raises the limit as far as the process may. Refuses if that is too little: libfabric would then retry for ever.
    pub(super) fn take() -> Result<Self, FabricError> {
        let (needed, mut allowance) =
            ((ENDPOINTS.fetch_add(1, Ordering::Relaxed) + 1) * ENDPOINT_BYTES, Self { limit: u64::MAX });
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: the first call writes one structure, and the second reads it.
        unsafe {
            libc::getrlimit(libc::RLIMIT_MEMLOCK, &mut limit);
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_MEMLOCK, &limit);
        }
        if limit.rlim_max != libc::RLIM_INFINITY
            && !is_exempt(&fs::read_to_string("/proc/self/status").unwrap_or_default())
        {
            allowance.limit = limit.rlim_max;
        }
        if allowance.limit >= needed {
            return Ok(allowance);
        }
        Err(FabricError::Failed(format!(
            "RDMA needs {} MiB of locked memory, and this process may have {} MiB (ulimit -l); {ADVICE}",
            needed >> 20,
            limit.rlim_max >> 20
        )))
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        ENDPOINTS.fetch_sub(1, Ordering::Relaxed);
    }
}

fn is_exempt(status: &str) -> bool {
    let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    capabilities
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask >> CAP_IPC_LOCK & 1 == 1)
}

impl Port {
    /// Whether it drives an RDMA card.
    pub(crate) fn has_card(&self) -> bool {
        self.allowance.is_some()
    }

    /// Whether it drives a card, and all endpoints of the process could keep memory registered within its limit.
    pub(crate) fn may_keep_regions(&self) -> bool {
        let needed = ENDPOINTS.load(Ordering::Relaxed) * (ENDPOINT_BYTES + KEPT_BYTES_MAX);
        self.allowance.as_ref().is_some_and(|allowance| allowance.limit >= needed)
    }

    /// Refuses a port with a registration cache, whose keys go on working after their regions are closed.
    ///
    /// It has one if another library of the process has started libfabric before our variables were set.
    pub(crate) fn check_revocation(self: &Rc<Self>) -> Result<(), FabricError> {
        if !self.has_card() {
            return Ok(());
        }
        let mut memory = vec![0_u8; 64];
        // SAFETY: the memory outlives both regions, and no peer learns their keys.
        let [first, second] = [1, 2].map(|key| unsafe {
            self.register(memory.as_mut_ptr(), memory.len(), Usage::Exposed(Access::Read), key)
        });
        if first?.key() != second?.key() {
            return Ok(());
        }
        let text = "libfabric caches registrations in this process, so a late transfer could overwrite memory; \
                    start the program with FI_MR_CACHE_MAX_COUNT=0";
        Err(FabricError::Failed(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_effective_capability_lifts_the_limit() {
        assert!(super::is_exempt("CapPrm:\t0000000000000000\nCapEff:\t0000000000004000\n"));
        assert!(!super::is_exempt("CapPrm:\t000001ffffffffff\nCapEff:\t000001ffffffbfff\n"));
    }
}
