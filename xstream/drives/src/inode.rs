//! What the xstreams that have a file open know of it: its durable clusters.
//!
//! As a rule one xstream uses a file. The manager takes the lock only to add or remove clusters, so transfers do not contend for it.

use std::{
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use crate::{extents::Extents, placement::Role};

pub struct Inode {
    pub file: u64,
    pub path: String,
    pub size: u64,
    pub role: Role,
    /// Its home when it was opened.
    pub home: u8,
    pub state: Mutex<Mapping>,
}

#[derive(Default)]
pub struct Mapping {
    pub extents: Extents,
    /// Clusters that are being copied to another drive. Writes to them wait.
    pub moving: Range<u32>,
    /// Lives while the file is open alone.
    pub writer: Weak<()>,
    /// Each transfer holds the pin that was current when it looked its clusters up.
    pub pin: Arc<()>,
    older_pins: Vec<Weak<()>>,
}

impl Inode {
    pub fn lock(&self) -> MutexGuard<'_, Mapping> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Mapping {
    pub fn new(extents: Extents) -> Self {
        Self { extents, ..Self::default() }
    }

    /// The pins of the transfers that are under way. Later transfers hold another one.
    pub fn retire_pin(&mut self) -> Vec<Weak<()>> {
        self.older_pins.push(Arc::downgrade(&std::mem::take(&mut self.pin)));
        self.older_pins.retain(|pin| pin.strong_count() > 0);
        self.older_pins.clone()
    }
}
