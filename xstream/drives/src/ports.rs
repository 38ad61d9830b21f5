//! The ways of one xstream to the drives. Every transfer passes here: it is counted, and its error is judged.
//!
//! # Invariants
//!
//! * A failed write or flush takes its drive out. A failed read does so only if the label is unreadable too.
//! * Nobody waits for a drive that is out.

use std::{
    cell::{Cell, RefCell},
    future::Future,
    ops::{Add, Range},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use daos_xstream::{
    Class, Clock, CoreId, Durability, Either, Env, IoBuffer, Mailbox, MediaError, Spawn, Transfer, join_all,
    race, submit_to, sync::Notify, timeout,
};

use crate::{
    Device, LABEL_BYTES, Label,
    flush_gate::FlushGate,
    set::{DriveSet, each},
    table::DRIVES_MAX,
    write_zeros,
};

/// A drive that does not answer for so long is faulty. The kernel resets an NVMe controller after 30 seconds.
pub const ANSWER_MAX: Duration = Duration::from_secs(40);
/// How soon those who wait for a drive hear that it is out.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Operations of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// How many have ended.
    pub operations: u64,
    /// How many of them have failed.
    pub errors: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The sum of their latencies.
    pub time: Duration,
}

/// What a drive has done since the engine started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Reads.
    pub reads: Counts,
    /// Writes.
    pub writes: Counts,
    /// Flushes.
    pub flushes: Counts,
}

impl Add for Counts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            operations: self.operations + other.operations,
            errors: self.errors + other.errors,
            bytes: self.bytes + other.bytes,
            time: self.time + other.time,
        }
    }
}

impl Add for Traffic {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            reads: self.reads + other.reads,
            writes: self.writes + other.writes,
            flushes: self.flushes + other.flushes,
        }
    }
}

#[derive(Default)]
struct Port {
    device: RefCell<Option<Rc<dyn Device>>>,
    reads: Cell<Counts>,
    writes: Cell<Counts>,
    flushes: Cell<Counts>,
    /// Each write or flush holds this while it is under way.
    changing: Rc<()>,
    /// How many of them had ended when that was last news, and for how long none has since.
    progress: Cell<(u64, Duration)>,
    is_out: Notify,
    /// Each durable write holds this while it is under way.
    durable_writes: Rc<()>,
    gate: FlushGate,
}

pub struct Ports<E: Env> {
    pub env: E,
    pub set: Arc<DriveSet<E>>,
    ports: Vec<Port>,
}

type Moved = (IoBuffer, Result<(), MediaError>);

impl<E: Env> Ports<E> {
    /// Those of the xstream of `env`.
    pub fn of(env: &E, set: &Arc<DriveSet<E>>) -> Rc<Self> {
        env.locals().get().unwrap_or_else(|| {
            let ports = (0..DRIVES_MAX).map(|_| Port::default()).collect();
            let ports = Rc::new(Self { env: env.clone(), set: set.clone(), ports });
            set.enter();
            env.locals().insert(ports.clone());
            env.scheduler().spawn(Class::Service, "notice lost drives", ports.clone().notice_faults());
            ports
        })
    }

    async fn notice_faults(self: Rc<Self>) {
        loop {
            each(self.set.live()).for_each(|drive| self.watch(drive));
            self.env.clock().sleep_until(self.env.clock().now() + LOOK_INTERVAL).await;
            for port in each(self.set.out()).map(|drive| self.port(drive)) {
                port.device.take();
                port.is_out.notify_all();
            }
        }
    }

    /// Takes a drive out whose writes hang. Its reads may still work.
    fn watch(&self, drive: u8) {
        // Before clients can take all file descriptors. An error shows again at the first transfer.
        let _ = self.device(drive);
        let port = self.port(drive);
        let (ended, (before, still)) =
            (port.writes.get().operations + port.flushes.get().operations, port.progress.get());
        let is_still = ended == before && Rc::strong_count(&port.changing) > 1;
        port.progress.set((ended, if is_still { still + LOOK_INTERVAL } else { Duration::ZERO }));
        if is_still && still >= ANSWER_MAX {
            self.set.fail(drive, format!("it has ended no write for {} seconds", still.as_secs()));
        }
    }

    fn port(&self, drive: u8) -> &Port {
        &self.ports[usize::from(drive)]
    }

    /// By the numbers of the drives.
    pub fn traffic(&self) -> Vec<Traffic> {
        self.ports
            .iter()
            .map(|port| Traffic {
                reads: port.reads.get(),
                writes: port.writes.get(),
                flushes: port.flushes.get(),
            })
            .collect()
    }

    pub fn device(&self, drive: u8) -> Result<Rc<dyn Device>, MediaError> {
        let mut known = self.port(drive).device.borrow_mut();
        if known.is_none() {
            let source = self.set.drive(drive).source().clone();
            *known = source.map(|source| source.attach(&self.env)).transpose()?;
        }
        self.set.check(1 << drive).map(|()| known.clone().expect("a drive in use has its source"))
    }

    /// Has each xstream use the present source of a drive, or let go of a drive that has none. Transfers that are under way go on.
    pub async fn reattach_everywhere(&self, drive: u8) -> Result<(), MediaError> {
        let reattach = move |env: &E| {
            std::future::ready(env.locals().get::<Self>().map_or(Ok(()), |ports| {
                let source = ports.set.drive(drive).source().clone();
                let device = source.map(|source| source.attach(env)).transpose();
                device.map(|device| drop(ports.port(drive).device.replace(device)))
            }))
        };
        let all = (0..self.env.mailbox().cores()).map(|core| submit_to(&self.env, CoreId(core), reattach));
        join_all(all)
            .await
            .into_iter()
            .try_for_each(|done| done.map_err(|error| MediaError::Failed(error.to_string()))?)
    }

    async fn transfer(
        &self,
        drive: u8,
        counts: &Cell<Counts>,
        buffer: IoBuffer,
        begin: impl FnOnce(Rc<dyn Device>, IoBuffer) -> Transfer,
    ) -> Moved {
        let (length, begun) = (buffer.len(), self.env.clock().now());
        let transfer = match self.device(drive) {
            Ok(device) => begin(device, buffer),
            Err(error) => return (buffer, Err(error)),
        };
        let _changing =
            (!std::ptr::eq(counts, &self.port(drive).reads)).then(|| self.port(drive).changing.clone());
        let (buffer, result) = match race(transfer, self.port(drive).is_out.notified()).await {
            Either::First(moved) => moved,
            // The device keeps the buffer.
            Either::Second(()) => (IoBuffer::zeroed(length), self.set.check(1 << drive)),
        };
        let time = self.env.clock().now().since(begun);
        counts.update(|counts| {
            counts + Counts { operations: 1, errors: result.is_err().into(), bytes: length as u64, time }
        });
        (buffer, result)
    }

    /// What the result of a change means.
    fn judge(&self, drive: u8, result: Result<(), MediaError>) -> Result<(), MediaError> {
        if let Some(error) = result.as_ref().err().filter(|error| !matches!(error, MediaError::Full(_))) {
            self.set.fail(drive, error.to_string());
        }
        self.set.check(1 << drive).and(result)
    }

    pub async fn read(&self, drive: u8, offset: u64, buffer: IoBuffer) -> Moved {
        let (buffer, read) = self
            .transfer(drive, &self.port(drive).reads, buffer, |device, buffer| device.read(offset, buffer))
            .await;
        if read.is_err() {
            Box::pin(self.probe(drive)).await;
        }
        (buffer, self.set.check(1 << drive).and(read))
    }

    pub async fn write(&self, drive: u8, offset: u64, buffer: IoBuffer, durability: Durability) -> Moved {
        let port = self.port(drive);
        let durable = (durability == Durability::Durable).then(|| port.durable_writes.clone());
        // A lone write is faster with its own flush, which the device begins without waiting for this core.
        let shares_flush = durable.as_ref().is_some_and(|all| Rc::strong_count(all) > 2)
            && self.device(drive).is_ok_and(|device| device.flushes_durable_writes());
        let durability = if shares_flush { Durability::Volatile } else { durability };
        let write = |device: Rc<dyn Device>, buffer| device.write(offset, buffer, durability);
        let (buffer, written) = self.transfer(drive, &port.writes, buffer, write).await;
        match self.judge(drive, written) {
            Ok(()) if shares_flush => (buffer, Box::pin(self.flush(drive)).await),
            written => (buffer, written),
        }
    }

    pub async fn flush(&self, drive: u8) -> Result<(), MediaError> {
        let port = self.port(drive);
        let flush = |device: Rc<dyn Device>, nothing| -> Transfer {
            Box::pin(async move { (nothing, device.flush().await) })
        };
        let judged = async {
            self.judge(drive, self.transfer(drive, &port.flushes, IoBuffer::zeroed(0), flush).await.1)
        };
        port.gate.pass(&self.env, judged).await
    }

    /// Zeroes clusters. With `is_written` the zeros are really written, so that the device allocates nothing later.
    pub async fn zero(&self, drive: u8, bytes: Range<u64>, is_written: bool) -> Result<(), MediaError> {
        let zero = |device: Rc<dyn Device>, nothing| -> Transfer {
            Box::pin(async move {
                (
                    nothing,
                    if is_written { write_zeros(&*device, bytes).await } else { device.zero(bytes).await },
                )
            })
        };
        self.judge(drive, self.transfer(drive, &self.port(drive).writes, IoBuffer::zeroed(0), zero).await.1)
    }

    /// Takes a drive out unless `work` on it succeeds in time.
    pub async fn demand(&self, drive: u8, work: impl Future<Output = Result<(), MediaError>>) {
        match timeout(self.env.clock(), self.env.clock().now() + ANSWER_MAX, work).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => self.set.fail(drive, error.to_string()),
            Err(_) => {
                self.set.fail(drive, format!("it has not answered for {} seconds", ANSWER_MAX.as_secs()))
            }
        }
    }

    /// Takes a drive out unless it shows its label.
    pub async fn probe(&self, drive: u8) {
        let probe = async {
            let (bytes, read) = self.device(drive)?.read(0, IoBuffer::for_overwrite(LABEL_BYTES)).await;
            read?;
            let is_same =
                Label::parse(bytes.as_slice()).is_ok_and(|label| label == self.set.drive(drive).label);
            is_same.then_some(()).ok_or_else(|| MediaError::Failed("its label was overwritten".to_owned()))
        };
        self.demand(drive, probe).await;
    }
}
