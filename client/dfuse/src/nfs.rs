//! Stable operations of the kernel's NFS server, on a mount with write-back.
//!
//! NFS promises its clients that a change of a name or of attributes is on media when it is answered, so they never repeat one.
//! The server asks a FUSE file system for no such sync. Only data has its own: a `COMMIT`, or `O_DSYNC` in a stable write.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    time::Duration,
};

use daos_xstream::Time;

use crate::{callers, calls::Call, fuse::abi::opcode, tree::Tree};

/// How long the ID of a thread is taken to stay with that thread.
const KNOWN_FOR: Duration = Duration::from_millis(100);

/// Which recent callers are threads of the NFS server. It spares the other changes a look into `/proc`.
#[derive(Default)]
pub struct ServerThreads {
    known: RefCell<HashMap<u32, bool>>,
    known_until: Cell<Time>,
}

impl ServerThreads {
    fn has(&self, thread: u32, now: Time) -> bool {
        let mut known = self.known.borrow_mut();
        if now >= self.known_until.get() {
            known.clear();
            self.known_until.set(now + KNOWN_FOR);
        }
        *known.entry(thread).or_insert_with(|| callers::is_nfs_server(thread))
    }
}

/// Whether what a call has gathered must be stored before it is answered.
pub fn must_be_stable(tree: &Tree, call: &Call) -> bool {
    tree.settings.writes_back
        && call.header().opcode != opcode::WRITE
        && call.changed_nodes().next().is_some()
        && tree.nfs_threads.has(call.header().pid, tree.now())
}
