//! The state of a mount, which all requests share.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos::{Client, ClientEnv, fs::mount::Seen};
use daos_program::output::Failure;
use daos_xstream::{Class, Clock, Env, Rng, Spawn, Time, sync::Semaphore};
use serde_json::json;

use crate::{
    errors::{EPERM, Refused},
    fuse::{Features, Invalidator},
    log::warn,
    process::{arguments::Mount, orders::RELEASE},
    state::{
        exports::Exports,
        files::{OpenFile, Retries},
        handles::Handles,
        ledger::{Ledger, Will},
        listing::Listing,
        locks::Unlocks,
        long_answers::LongAnswers,
        mappings::Transfers,
        nfs::ServerThreads,
        nodes::{Entry, Nodes},
        originals::Originals,
        parking::Parking,
        session::Session,
        usage::Usage,
    },
};

/// A blocked mount asks the leader only once in this time.
const BLOCK_KEPT_FOR: Duration = Duration::from_secs(1);

pub struct Tree {
    pub env: ClientEnv,
    pub settings: Mount,
    pub features: Features,
    pub invalidator: Invalidator,
    pub ledger: Rc<Ledger>,
    /// Nothing can change, and nobody is refused an open. So the kernel opens files by itself, and reads them by their nodes.
    pub is_without_opens: bool,
    pub nodes: Nodes,
    pub exports: Exports,
    pub nfs_threads: ServerThreads,
    pub files: Handles<OpenFile>,
    pub listings: Handles<Listing>,
    pub long_answers: LongAnswers,
    pub transfers: Rc<Transfers>,
    pub originals: Rc<Originals>,
    pub unlocks: Unlocks,
    pub retries: Retries,
    pub usage: Usage,
    /// The root, as it was seen last.
    pub root_seen: RefCell<Option<Seen>>,
    /// An evicted session had gathered changes, and no sync has reported that yet.
    pub has_lost_changes: Cell<bool>,
    pub parking: Parking,
    /// A signal has ended write-back for good.
    is_unbuffered: Cell<bool>,
    /// How often a server has handed the mount over.
    pub handovers: u64,
    /// How often one was killed.
    pub restarts: u64,
    pub client: Client,
    session: RefCell<Rc<Session>>,
    reconnecting: Rc<Semaphore>,
    /// When a block has last kept it from reconnecting.
    refusal: Cell<Option<(Time, Refused)>>,
}

impl Tree {
    pub fn new(
        client: Client,
        session: Session,
        settings: Mount,
        features: Features,
        (invalidator, ledger): (Invalidator, Ledger),
    ) -> Self {
        let ledger = Rc::new(ledger);
        Self {
            env: client.env().clone(),
            // The folder of snapshots has moments, whose files open to their owners only.
            is_without_opens: settings.moment.is_some() && session.container.handle().is_timed(),
            settings,
            features,
            invalidator,
            nodes: Nodes::new(&session.top, client.env().rng().next_u64() as u32, ledger.clone()),
            originals: Rc::new(Originals::open(ledger.clone(), Vec::new())),
            ledger,
            exports: Exports::default(),
            nfs_threads: ServerThreads::default(),
            files: Handles::default(),
            listings: Handles::default(),
            long_answers: LongAnswers::default(),
            transfers: Rc::default(),
            unlocks: Unlocks::default(),
            retries: Retries::default(),
            usage: Usage::new(&client),
            root_seen: RefCell::default(),
            has_lost_changes: Cell::new(false),
            parking: Parking::default(),
            is_unbuffered: Cell::new(false),
            handovers: 0,
            restarts: 0,
            client,
            session: RefCell::new(Rc::new(session)),
            reconnecting: Semaphore::new(1),
            refusal: Cell::new(None),
        }
    }

    pub fn now(&self) -> Time {
        self.env.clock().now()
    }

    pub fn session(&self) -> Rc<Session> {
        self.session.borrow().clone()
    }

    /// What a successor needs beside the ledger.
    pub fn will(&self) -> Will {
        let session = self.session();
        Will {
            handles: session.container.to_bytes(),
            heir: None,
            former: None,
            life: session.top.life.get(),
            epoch: session.top.epoch,
            is_read_only: session.top.is_read_only,
            way: session.top.way(),
            features: self.features.0,
            residents: self.settings.residents.clone(),
            handovers: self.handovers,
            restarts: self.restarts,
            passing: self.nodes.passing(),
        }
    }

    /// Begins to store what is buffered. Each later change is stored before it is answered.
    pub fn stop_buffering(&self) {
        if self.settings.writes_back {
            self.is_unbuffered.set(true);
            self.session().top.fs.stop_caching();
        }
    }

    /// Takes leases again after a handover that has failed.
    pub fn resume_caching(&self) {
        if !self.is_unbuffered.get() {
            self.session().top.fs.resume_caching();
        }
    }

    /// Replaces a session that is lost. Its nodes stay stale, and its open files fail.
    pub async fn reconnect(&self) -> Result<(), Refused> {
        let _alone = self.reconnecting.acquire().await;
        if !self.session().is_lost() {
            return Ok(());
        }
        if let Some((_, refused)) =
            self.refusal.get().filter(|(at, _)| self.now().since(*at) < BLOCK_KEPT_FOR)
        {
            return Err(refused);
        }
        let (name, lost) = (self.settings.name(), self.session());
        // Without opens the kernel never follows a path again. So its nodes go on, with the same files.
        let same = self.is_without_opens.then(|| self.settings.pinned(&lost.container, lost.top.epoch));
        let session = lost.reopen(&self.client, same.as_ref().unwrap_or(&self.settings)).await.map_err(
            |Failure { status, message, .. }| {
                warn(&format!("dfuse: {name} was evicted, and cannot be opened again: {message}"));
                let refused = Refused::of_status(status);
                self.refusal.set((refused == EPERM).then(|| (self.now(), refused)));
                refused
            },
        )?;
        let advice = if self.is_without_opens { "" } else { "; programs must open their files again" };
        warn(&format!("dfuse: {name} was evicted, and is open again{advice}"));
        if self.is_unbuffered.get() {
            session.top.fs.stop_caching();
        }
        self.nodes.set_root(&session.top);
        if self.is_without_opens {
            session.top.life.set(lost.top.life.get());
            self.nodes.move_all(&session.top);
        }
        self.session.replace(Rc::new(session));
        self.ledger.leave(&self.will());
        self.has_lost_changes.update(|before| before || lost.top.fs.has_unsynced());
        self.env.scheduler().spawn(Class::Foreground, "lost session", async move {
            // The engines have dropped most of it already.
            let _ = lost.top.fs.end().await;
            let _ = lost.close().await;
        });
        Ok(())
    }

    /// The kernel takes back lookups of a node. Returns its entry if those were the last.
    pub fn forget(&self, number: u64, lookups: u64) -> Option<Rc<Entry>> {
        self.nodes.forget(number, lookups, |entry| self.exports.note_forgotten(entry))
    }

    /// What `daos filesystem query` shows, if the mounted folder has this path.
    pub fn state(&self, path: &str) -> Vec<u8> {
        let session = self.session();
        let ((known, open, locks), counts) = (self.nodes.counts(), session.top.fs.counts());
        let state = json!({
            "container": self.settings.container_name() + path, "epoch": session.top.epoch, "known_entries": known, "open_files": open,
            "open_folders": self.listings.all().len(), "locks": locks, "scans_for_handles": self.exports.full_scans.get(),
            "read_only": session.top.is_read_only, "write_back": self.settings.writes_back, "leases": counts.leases, "gathered_bytes": counts.gathered_bytes,
            "pid": std::process::id(), "release": RELEASE, "handovers": self.handovers, "restarts": self.restarts,
        });
        state.to_string().into_bytes()
    }
}
