//! Which callers are threads of the kernel's NFS server.

use crate::state::callers;
use daos_xstream::Time;
use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    time::Duration,
};

/// How long the ID of a thread is taken to stay with that thread.
const KNOWN_FOR: Duration = Duration::from_millis(100);

/// Which recent callers are threads of the NFS server. It spares the other changes a look into `/proc`.
#[derive(Default)]
pub struct ServerThreads {
    known: RefCell<HashMap<u32, bool>>,
    known_until: Cell<Time>,
}

impl ServerThreads {
    pub fn has(&self, thread: u32, now: Time) -> bool {
        let mut known = self.known.borrow_mut();
        if now >= self.known_until.get() {
            known.clear();
            self.known_until.set(now + KNOWN_FOR);
        }
        *known.entry(thread).or_insert_with(|| callers::is_nfs_server(thread))
    }
}
