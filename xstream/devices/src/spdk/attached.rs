//! A namespace as one xstream reaches it. The xstream polls its queue pair while commands are under way.

use std::{
    cell::{Cell, RefCell},
    ops::Range,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use daos_drives::{CLUSTER_BYTES, Device, write_zeros};
use daos_xstream::{
    Class, Clock, Doing, Durability, Env, IoBuffer, MediaError, Spawn, Transfer,
    sync::{Notify, Receiver, Sender, oneshot},
};

use super::{
    controller::Controller,
    queue::{Ended, Operation, Queue},
};

/// The core spins so long for a completion. Then it may park, for as long at a time: a completion wakes nobody.
const SPIN_MAX: Duration = Duration::from_micros(500);
/// Zeroing leaves most of the queue to other requests.
const ZERO_STEP_BYTES: u64 = 16 * CLUSTER_BYTES;

pub struct Attached {
    controller: Arc<Controller>,
    queue: RefCell<Queue<Sender<Ended>>>,
    is_slow: Notify,
    has_write_zeroes: Cell<bool>,
}

impl Attached {
    /// Each xstream has one for a namespace, which lives as long as the xstream.
    pub fn of(controller: &Arc<Controller>, env: &impl Env) -> Result<Rc<Self>, MediaError> {
        let all: Rc<RefCell<Vec<Rc<Self>>>> = env.locals().get().unwrap_or_default();
        if let Some(known) = all.borrow().iter().find(|known| Arc::ptr_eq(&known.controller, controller)) {
            return Ok(known.clone());
        }
        let attached = Self::new(controller.clone(), env)?;
        all.borrow_mut().push(attached.clone());
        env.locals().insert(all);
        Ok(attached)
    }

    fn new(controller: Arc<Controller>, env: &impl Env) -> Result<Rc<Self>, MediaError> {
        let attached = Rc::new(Self {
            has_write_zeroes: Cell::new(controller.format.has_write_zeroes),
            queue: RefCell::new(Queue::new(controller.clone())?),
            controller,
            is_slow: Notify::new(),
        });
        let polled = attached.clone();
        env.scheduler().add_progress("NVMe queue pair", move || polled.poll());
        env.scheduler().spawn(
            Class::Foreground,
            "wake for NVMe",
            attached.clone().limit_parking(env.clone()),
        );
        Ok(attached)
    }

    /// Returns 0 if the core may park.
    fn poll(&self) -> usize {
        let mut queue = self.queue.borrow_mut();
        queue.poll();
        let mut happened = 0;
        while let Some((sender, ended)) = queue.take_ended() {
            sender.send(ended);
            happened += 1;
        }
        match queue.silence() {
            Some(silence) if silence < SPIN_MAX => happened += 1,
            Some(_) => self.is_slow.notify_one(),
            None => {}
        }
        happened
    }

    async fn limit_parking(self: Rc<Self>, env: impl Env) {
        loop {
            self.is_slow.notified().await;
            env.clock().sleep_until(env.clock().now() + SPIN_MAX).await;
        }
    }

    fn submit(&self, operation: Operation, offset: u64, buffer: IoBuffer) -> Receiver<Ended> {
        let (sender, receiver) = oneshot();
        self.queue.borrow_mut().submit(sender, operation, offset, buffer);
        receiver
    }

    fn transfer(&self, operation: Operation, offset: u64, buffer: IoBuffer) -> Transfer {
        let ended = self.submit(operation, offset, buffer);
        Box::pin(async { ended.await.expect("the queue lives as long as the xstream") })
    }
}

impl Device for Attached {
    fn read(&self, offset: u64, buffer: IoBuffer) -> Transfer {
        self.transfer(Operation::Read, offset, buffer)
    }

    fn read_blocking(&self, offset: u64, buffer: &mut IoBuffer) -> Result<(), MediaError> {
        let mut ended = self.submit(Operation::Read, offset, std::mem::replace(buffer, IoBuffer::zeroed(0)));
        loop {
            self.poll();
            if let Some((read, result)) = ended.try_take() {
                *buffer = read;
                return result;
            }
            std::thread::yield_now();
        }
    }

    fn write(&self, offset: u64, buffer: IoBuffer, durability: Durability) -> Transfer {
        self.transfer(Operation::Write(durability), offset, buffer)
    }

    fn flush(&self) -> Doing {
        let flushed = self.transfer(Operation::Flush, 0, IoBuffer::zeroed(0));
        Box::pin(async { flushed.await.1 })
    }

    fn zero(self: Rc<Self>, mut bytes: Range<u64>) -> Doing {
        Box::pin(async move {
            while self.has_write_zeroes.get() && !bytes.is_empty() {
                let length = ZERO_STEP_BYTES.min(bytes.end - bytes.start);
                match self.transfer(Operation::Zero(length), bytes.start, IoBuffer::zeroed(0)).await.1 {
                    Ok(()) => bytes.start += length,
                    // A controller may limit the command to less than a cluster. A broken one fails the writes too.
                    Err(_) => self.has_write_zeroes.set(false),
                }
            }
            write_zeros(&*self, bytes).await
        })
    }
}
