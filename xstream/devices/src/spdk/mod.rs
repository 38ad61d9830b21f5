//! NVMe namespaces through SPDK's driver, over PCIe or a fabric.
//!
//! # Invariants
//!
//! * Each xstream has a queue pair of its own. A controller touches only the registered memory of a queue pair.
//! * A controller that disconnects or stays silent has failed for good. Every request then ends with an error.

mod address;
mod attached;
mod controller;
mod environment;
mod queue;
mod queue_pair;

#[allow(
    nonstandard_style,
    dead_code,
    unnecessary_transmutes,
    clippy::all,
    clippy::undocumented_unsafe_blocks
)]
mod sys {
    include!(concat!(env!("OUT_DIR"), "/spdk.rs"));
}

use std::{
    rc::Rc,
    sync::{Arc, Mutex},
};

pub use address::NvmeAddress;
use attached::Attached;
use controller::Controller;
use daos_drives::{Device, Source};
use daos_xstream::{Durability, Env, IoBuffer, MediaError};
pub use environment::Spdk;
use queue::{Operation, Queue};

/// A namespace that SPDK's driver has attached.
pub struct Nvme {
    controller: Arc<Controller>,
    /// For callers outside of xstreams.
    queue: Mutex<Queue<()>>,
}

impl Nvme {
    /// Attaches the namespace at `address`. Nothing is written.
    pub fn connect(spdk: Spdk, address: &NvmeAddress) -> Result<Self, MediaError> {
        let controller = Controller::connect(spdk, address).map_err(MediaError::Failed)?;
        Ok(Self { queue: Mutex::new(Queue::new(controller.clone())?), controller })
    }

    /// Whether its controller has disconnected or stayed silent.
    pub fn has_failed(&self) -> bool {
        self.controller.failure().is_some()
    }

    /// Its size.
    pub fn bytes(&self) -> u64 {
        self.controller.format.bytes
    }

    /// Reads whole sectors, and blocks the thread meanwhile.
    pub fn read_at(&self, offset: u64, bytes: &mut [u8]) -> Result<(), MediaError> {
        let read = self.run(Operation::Read, offset, IoBuffer::for_overwrite(bytes.len()))?;
        bytes.copy_from_slice(read.as_slice());
        Ok(())
    }

    /// Writes whole sectors durably, and blocks the thread meanwhile.
    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), MediaError> {
        self.run(Operation::Write(Durability::Durable), offset, IoBuffer::copy_of(bytes)).map(drop)
    }

    fn run(&self, operation: Operation, offset: u64, buffer: IoBuffer) -> Result<IoBuffer, MediaError> {
        let mut queue = self.queue.lock().expect("no panic while polling");
        queue.submit((), operation, offset, buffer);
        loop {
            queue.poll();
            if let Some(((), (buffer, result))) = queue.take_ended() {
                return result.map(|()| buffer);
            }
            std::thread::yield_now();
        }
    }
}

impl<E: Env> Source<E> for Nvme {
    fn attach(self: Arc<Self>, env: &E) -> Result<Rc<dyn Device>, MediaError> {
        Ok(Attached::of(&self.controller, env)?)
    }

    fn measure(&self) -> Result<u64, MediaError> {
        // The size is read when the namespace is attached.
        Ok(self.bytes())
    }

    fn widen(self: Arc<Self>, _: u64) -> Result<Arc<dyn Source<E>>, MediaError> {
        Ok(self)
    }
}
