//! Whether an engine's disk takes writes. After an alarm it is tested every second, until it does. A quiet disk is not touched.

use std::{
    cell::{Cell, RefCell},
    future::ready,
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::target::Answer;
use daos_vos::DiskAlarm;
use daos_xstream::{
    Class, Clock, CoreId, Durability, Env, IoBuffer, Mailbox, Media, MediaError, MediaFile, OpenOptions,
    Spawn, Time, submit_to, sync::Semaphore,
};

use crate::hooks::hardware;

const INTERVAL: Duration = Duration::from_secs(1);
/// The folders of the test's file: in the engine's folder, and on its drives.
const PROBES: [&str; 2] = ["disk-probe", "pools/disk-probe"];
const PROBE_BYTES: u64 = 1 << 20;

/// What the first xstream knows of the disk. The others pass their alarms on.
pub(crate) struct DiskHealth<E: Env> {
    env: E,
    rank: u32,
    fault: RefCell<Option<String>>,
    recovered: Cell<Option<Time>>,
    testing: Rc<Semaphore>,
}

impl<E: Env> DiskHealth<E> {
    pub fn start(env: &E, rank: u32) -> Rc<Self> {
        let (fault, recovered) = Default::default();
        let health = Rc::new(Self { env: env.clone(), rank, fault, recovered, testing: Semaphore::new(1) });
        env.scheduler().spawn(Class::Service, "watch the disk", health.clone().watch());
        health
    }

    async fn watch(self: Rc<Self>) {
        let (alarm, clock, is_first) =
            (DiskAlarm::of(&self.env), self.env.clock(), self.env.core() == CoreId(0));
        for folder in PROBES.into_iter().filter(|_| is_first) {
            // A crash has left the file. The next test removes it.
            if self.env.media().list(folder).await.is_ok_and(|files| !files.is_empty()) {
                alarm.raise();
            }
        }
        loop {
            alarm.raised().await;
            if is_first {
                self.test().await;
            } else {
                let pass_on = |env: &E| {
                    DiskAlarm::of(env).raise();
                    ready(())
                };
                let _ = submit_to(&self.env, CoreId(0), pass_on).await;
            }
            clock.sleep_until(clock.now() + INTERVAL).await;
        }
    }

    /// Answers the leader. A disk can be full before any write has met that.
    pub async fn report(&self) -> Answer {
        let is_tight =
            hardware::folder(&self.env).await.is_some_and(|folder| folder.free_bytes < PROBE_BYTES);
        if is_tight && self.fault.borrow().is_none() {
            self.test().await;
        }
        let recovered_ms = self.recovered.get().map(|at| self.env.clock().now().since(at).as_millis() as u64);
        Answer::Disk { fault: self.fault.borrow().clone(), recovered_ms }
    }

    async fn test(&self) {
        let _alone = self.testing.acquire().await;
        let fault = self.find_fault().await;
        match (self.fault.replace(fault.clone()), &fault) {
            (None, Some(text)) => tracing::error!("{text}"),
            (Some(_), None) => {
                tracing::info!("the disk takes writes again");
                self.recovered.set(Some(self.env.clock().now()));
            }
            _ => {}
        }
        if fault.is_some() {
            DiskAlarm::of(&self.env).raise();
        }
    }

    async fn find_fault(&self) -> Option<String> {
        let (rank, has_drives) = (self.rank, self.env.media().capacity().is_some());
        let error = match self.probe(PROBES[0]).await {
            Err(error) => error,
            Ok(()) if has_drives => {
                // Drives that fail are taken out, and have findings of their own.
                let errors = [self.probe(PROBES[1]).await.err(), self.stall().await];
                return errors.iter().any(|error| matches!(error, Some(MediaError::Full(_)))).then(|| {
                    format!("engine {rank}: its drives are full; remove data or add a drive, and writes go on by themselves")
                });
            }
            Ok(()) => self.stall().await?,
        };
        let folder =
            hardware::folder(&self.env).await.map_or_else(|| "its folder".to_owned(), |folder| folder.path);
        Some(match error {
            MediaError::Full(_) => {
                format!(
                    "engine {rank}: the disk of {folder} is full; make room there, and writes go on by themselves"
                )
            }
            error => format!(
                "engine {rank}: the disk of {folder} fails ({error}); repair it, and writes go on by themselves"
            ),
        })
    }

    /// Writes a new file in `folder`, and removes both.
    async fn probe(&self, folder: &str) -> Result<(), MediaError> {
        let (media, new) =
            (self.env.media(), OpenOptions { create_new: true, size: PROBE_BYTES, ..OpenOptions::default() });
        media.remove(folder).await?;
        // With this name it lies on the drives for data.
        let written = match media.open(&format!("{folder}/blocks"), new).await {
            Ok(file) => file.write(0, IoBuffer::zeroed(PROBE_BYTES as usize), Durability::Durable).await.1,
            Err(error) => Err(error),
        };
        written.and(media.remove(folder).await)
    }

    /// The error for which a heap of any xstream is stalled.
    async fn stall(&self) -> Option<MediaError> {
        for core in (0..self.env.mailbox().cores()).map(CoreId) {
            if let Ok(Some(error)) =
                submit_to(&self.env, core, |env: &E| ready(DiskAlarm::of(env).stall())).await
            {
                return Some(error);
            }
        }
        None
    }
}
