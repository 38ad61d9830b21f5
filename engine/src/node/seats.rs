//! The contacts of a node: it finds them, keeps them in its superblock, and passes them on in `daos.json`.

use std::{
    rc::Rc,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use anyhow::Context;
use daos_dsm::rpc::contacts::{Contact, ContactBook};
use daos_xstream::{Clock, CoreId, Env, rpc::Endpoint};

use super::{Node, RankAddresses, TargetAddresses, locked};
use crate::{fabric::NodeEnv, services, storage::Superblock};

/// How often new contacts are looked for.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Seats {
    book: ContactBook,
    /// The rank in the superblock counts, if it has one.
    is_placed: AtomicBool,
    /// This engine's part of `daos.json`. Locked while that file is written.
    pub published: Mutex<Option<Vec<TargetAddresses>>>,
}

impl Seats {
    pub fn of(superblock: Option<&Superblock>) -> Self {
        let book = ContactBook::on_storage(superblock.and_then(|superblock| superblock.contacts.clone()));
        Self { book, is_placed: AtomicBool::new(false), published: Mutex::default() }
    }
}

impl Node {
    /// For each xstream. The place of new storage in the server file is its rank, unless the listed engines have a system with seats.
    pub(super) async fn find_system(
        &self,
        env: &NodeEnv,
        endpoint: &Endpoint<NodeEnv>,
    ) -> anyhow::Result<()> {
        let Seats { book, is_placed, .. } = &self.0.seats;
        env.locals().insert(Rc::new(book.clone()));
        let Some(system) = services::system(env, &self.0.config, &self.0.revocations)? else { return Ok(()) };
        if env.core() == CoreId(0) {
            if system.own.is_some()
                && book.get().is_none()
                && !self.0.storage.directory().join("system").exists()
            {
                daos_engine_control::find_system(endpoint, &system).await;
                if let Some(superblock) =
                    locked(&self.0.superblock).as_mut().filter(|_| book.seated().is_some())
                {
                    superblock.rank = None;
                }
            }
            is_placed.store(true, Ordering::Release);
        }
        while !is_placed.load(Ordering::Acquire) && !self.0.shutdown.requested() {
            env.clock().sleep_until(env.clock().now() + Duration::from_millis(1)).await;
        }
        Ok(())
    }

    /// Stores the rank that the system has given, together with its contacts.
    pub(super) fn store_rank(&self, rank: u32) -> anyhow::Result<()> {
        let mut known = locked(&self.0.superblock);
        let before = known.as_ref().context("the storage is not formatted")?;
        let found = self.0.seats.book.get().map(|contacts| before.with_contacts(&contacts));
        *known = Some(self.0.storage.set_rank(found.as_ref().unwrap_or(before), rank)?);
        Ok(())
    }

    /// Runs the engine beside a thread that stores new contacts, so that no xstream waits for the folder's disk.
    pub(super) fn keeping_contacts(&self, run: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        if self.0.config.membership.is_none() {
            return run();
        }
        thread::scope(|scope| {
            let (_running, end) = mpsc::channel::<()>();
            let keep = move || {
                let (mut has_failed, mut runs) = (false, true);
                while runs {
                    runs = end.recv_timeout(LOOK_INTERVAL) == Err(RecvTimeoutError::Timeout);
                    let stored = self.store_contacts();
                    if let (Err(error), false) = (&stored, has_failed) {
                        tracing::warn!(
                            "where the metadata is now cannot be stored; the engine tries again: {error:#}"
                        );
                    }
                    has_failed = stored.is_err();
                }
            };
            thread::Builder::new()
                .name("contacts".into())
                .spawn_scoped(scope, keep)
                .context("starting a thread")?;
            run()
        })
    }

    fn store_contacts(&self) -> anyhow::Result<()> {
        let Seats { book, is_placed, published } = &self.0.seats;
        let Some(contacts) = book.unstored().filter(|_| is_placed.load(Ordering::Acquire)) else {
            return Ok(());
        };
        let Some(before) = locked(&self.0.superblock).clone().filter(|known| known.rank.is_some()) else {
            return Ok(());
        };
        // Nobody else writes it once the engine has its rank.
        let after = before.with_contacts(&contacts);
        if after != before {
            self.0.storage.write_superblock(&after)?;
            *locked(&self.0.superblock) = Some(after);
        }
        if let Some(targets) = locked(published).as_ref().filter(|_| !self.0.shutdown.requested()) {
            self.write_addresses(targets.clone())?;
        }
        book.note_stored(&contacts);
        Ok(())
    }

    /// The other engines that may lead the services, if there are contacts.
    pub(super) fn other_seats(&self) -> Option<Vec<RankAddresses>> {
        let (contacts, own) = (self.0.seats.book.get()?, self.rank());
        let entry = |seat: &Contact| RankAddresses {
            rank: seat.rank,
            targets: vec![TargetAddresses { target: 0, addresses: seat.addresses.clone() }],
        };
        Some(contacts.seats.iter().filter(|seat| Some(seat.rank) != own).map(entry).collect())
    }
}
