//! RDMA cards after a `fork`.
//!
//! libfabric opens a card once for the process, and a child inherits that context without its pinned memory and its threads.
//! Nothing resets it, so a child that opened the card would share its parent's state.

use std::{
    env, process,
    sync::atomic::{AtomicU32, Ordering},
};

use daos_xstream::FabricError;

/// With the value `1` a child may open the card all the same.
const ALLOWING_VARIABLE: &str = "DAOS_RDMA_AFTER_FORK";

/// The process that has first asked libfabric for a card; 0 if none has. A child inherits the value.
static OWNER: AtomicU32 = AtomicU32::new(0);

/// Notes that this process uses a card. Refuses if it is a fork of one that had done so.
pub(crate) fn claim_card() -> Result<(), FabricError> {
    let own = process::id();
    match OWNER.compare_exchange(0, own, Ordering::Relaxed, Ordering::Relaxed) {
        Err(owner) if owner != own && env::var_os(ALLOWING_VARIABLE).is_none_or(|value| value != "1") => {
            Err(FabricError::Failed(format!(
                "this process is a fork of process {owner}, which had opened the RDMA card; connect only after the fork, or start \
                 workers with spawn (in PyTorch: DataLoader(..., multiprocessing_context=\"spawn\"))"
            )))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raw::{Port, PortSpec};

    fn is_refused_as_fork(provider: &str) -> bool {
        let bind = "127.0.0.1:0".parse().ok();
        let spec = PortSpec {
            provider,
            bind,
            service: None,
            transmit_queue: 16,
            receive_queue: 16,
            inject_bytes: 0,
            registers_locally: false,
        };
        Port::open(&spec).is_err_and(|error| error.to_string().contains("spawn"))
    }

    /// The refusal comes before libfabric is asked, so the test needs no card.
    #[test]
    fn a_fork_cannot_open_the_card_of_its_parent() {
        // Afterwards no thread holds the lock of the environment for writing.
        crate::environment::prepare(false);
        assert!(claim_card().is_ok() && claim_card().is_ok());
        // SAFETY: the child only reads the environment and allocates, which glibc allows after a fork. It leaves by `_exit`.
        let status = unsafe {
            let (child, mut status) = (libc::fork(), -1);
            if child == 0 {
                libc::_exit(i32::from(!is_refused_as_fork("verbs;ofi_rxm")));
            }
            assert_eq!(libc::waitpid(child, &mut status, 0), child);
            status
        };
        assert_eq!(status, 0, "the child was not refused");
    }
}
