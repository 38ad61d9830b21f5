//! The owner of the file table, on the first xstream: it loads the table, and commits changes in groups.
//!
//! # Invariants
//!
//! * The table in memory may be ahead of the drives. No answer shows a change before it is durable.
//! * A call runs to its end as a task of its own, whatever becomes of its caller.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    future::Future,
    rc::Rc,
    sync::{Arc, Weak},
};

use daos_xstream::{
    Clock, CoreId, Env, MediaError, submit_to,
    sync::{Notify, Semaphore},
    timeout,
};
use uuid::Uuid;

use crate::{
    Found, WITNESS,
    allocation::Released,
    frame::Position,
    inode::Inode,
    journal::{self, Journal, Stored},
    ports::{ANSWER_MAX, Ports},
    set::DriveSet,
    space::Space,
    table::{Entry, Record, Table},
    witness::Witness,
};

/// The drives of an engine, for its first xstream.
pub struct Manager<E: Env> {
    pub(crate) ports: Rc<Ports<E>>,
    pub(crate) table: RefCell<Table>,
    pub(crate) spaces: RefCell<BTreeMap<u8, Space>>,
    /// Open files, by number.
    pub(crate) inodes: RefCell<BTreeMap<u64, Weak<Inode>>>,
    pub(crate) last_file: Cell<u64>,
    /// Clusters that become free when nobody can write to them any more.
    pub(crate) released: RefCell<Vec<Released>>,
    /// Files whose clusters are being changed.
    pub(crate) busy: RefCell<BTreeSet<u64>>,
    pub(crate) less_busy: Notify,
    /// Taken out by the one who holds `committing`.
    journal: RefCell<Option<Journal<E>>>,
    committing: Rc<Semaphore>,
    /// Encoded records that no commit has taken yet.
    pending: RefCell<Vec<u8>>,
    /// How many changes were made, and how many of them are durable.
    changes: Cell<u64>,
    durable: Cell<u64>,
}

impl<E: Env> Manager<E> {
    /// Loads the file table from the drives that were found. Drives that have just got their labels get an empty one.
    pub async fn open(env: &E, engine: Uuid, found: Vec<Found<E>>) -> Result<Rc<Self>, MediaError> {
        assert_eq!(env.core(), CoreId(0), "the first xstream has the table");
        let witness = Witness::open(env, engine).await?;
        let (newest, areas) = read_newest(env, &found).await?;
        let flawed = |flaw| MediaError::Failed(format!("the file table of the drives is damaged: {flaw}"));
        let mut table = Table::replay(&newest.records).map_err(flawed)?;
        check_current(&table, &newest, witness.confirmed(), &found)?;
        let used = table.files.values().fold(0, |all, entry| all | entry.extents.drives());
        table.drives.retain(|drive, member| !member.is_replaced || used >> drive & 1 == 1);
        let areas = table
            .drives
            .iter()
            .filter_map(|(drive, member)| Some((*drive, *areas.get(&member.label.drive)?)))
            .collect();
        let (spaces, ports) = (table.free_space().map_err(flawed)?, Ports::of(env, &DriveSet::new()));
        let manager = Rc::new(Self {
            journal: RefCell::new(Some(Journal::new(ports.clone(), witness, newest.position, areas))),
            ports,
            spaces: RefCell::new(spaces),
            last_file: Cell::new(table.files.keys().next_back().copied().unwrap_or(0)),
            table: RefCell::new(table),
            inodes: RefCell::default(),
            released: RefCell::default(),
            busy: RefCell::default(),
            less_busy: Notify::new(),
            committing: Semaphore::new(1),
            pending: RefCell::default(),
            // What was read may be on one drive only, or in its cache.
            changes: Cell::new(1),
            durable: Cell::new(0),
        });
        match newest.position == Position::default() {
            true => manager.add(found, None).await?,
            false => manager.take_back(found).await?,
        }
        env.locals().insert(manager.clone());
        Ok(manager)
    }

    /// Runs `work` with the manager, from any xstream.
    pub async fn call<T, F>(
        env: &E,
        work: impl FnOnce(Rc<Self>) -> F + Send + 'static,
    ) -> Result<T, MediaError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, MediaError>> + 'static,
    {
        let closed = || MediaError::Failed("the engine's drives are not open".to_owned());
        let there = move |env: &E| {
            let work = env.locals().get::<Self>().map(work);
            async move { work.ok_or_else(closed)?.await }
        };
        submit_to(env, CoreId(0), there).await.map_err(|_| closed())?
    }

    pub(crate) fn set(&self) -> &Arc<DriveSet<E>> {
        &self.ports.set
    }

    /// What [`set_identity`](Self::set_identity) has stored.
    pub fn identity(&self) -> Vec<u8> {
        self.table.borrow().identity.clone()
    }

    /// Stores some hundred bytes on every drive, for the day when the engine's folder is lost.
    pub async fn set_identity(&self, identity: Vec<u8>) -> Result<(), MediaError> {
        if identity != self.identity() {
            self.record(Record::Identity(identity));
        }
        self.settle().await
    }

    /// Changes the table in memory. Returns the files that are gone.
    pub(crate) fn record(&self, record: Record) -> Vec<(u64, Entry)> {
        record.encode(&mut self.pending.borrow_mut());
        self.changes.update(|changes| changes + 1);
        self.table.borrow_mut().apply(record).expect("the manager makes sound records")
    }

    /// Returns when all changes so far are durable.
    pub(crate) async fn settle(&self) -> Result<(), MediaError> {
        let wanted = self.changes.get();
        let _turn = self.committing.acquire().await;
        if self.durable.get() >= wanted {
            return Ok(());
        }
        let (mut journal, taken) =
            (self.journal.take().expect("a commit runs to its end"), self.changes.get());
        let snapshot = || {
            self.pending.take();
            self.table.borrow().snapshot()
        };
        let committed = journal.commit(self.pending.take(), snapshot).await;
        self.journal.replace(Some(journal));
        committed.map(|()| self.durable.set(taken))
    }
}

/// The newest table with the newest commit mark, and the area in which each drive has its own table.
async fn read_newest<E: Env>(
    env: &E,
    found: &[Found<E>],
) -> Result<(Stored, BTreeMap<Uuid, u64>), MediaError> {
    let (mut newest, mut areas) = (Stored::default(), BTreeMap::new());
    for Found { label, path, source, .. } in found {
        let device = source.clone().attach(env)?;
        // The other area is overwritten next. So what is read here must not vanish with the drive's cache.
        let read = async {
            device.flush().await.ok()?;
            Some(journal::read(&*device, label).await)
        };
        let stored = timeout(env.clock(), env.clock().now() + ANSWER_MAX, read)
            .await
            .ok()
            .flatten()
            .unwrap_or_default();
        if areas.insert(label.drive, stored.area).is_some() {
            let text = format!(
                "{path} and another device both have the label of drive {}; detach the copy",
                label.drive
            );
            return Err(MediaError::Failed(text));
        }
        let mark = newest.mark.max(stored.mark);
        newest = Stored { mark, ..std::cmp::max_by_key(newest, stored, |stored| stored.position) };
    }
    Ok((newest, areas))
}

/// Refuses a table that may lack acknowledged changes.
fn check_current<E>(
    table: &Table,
    newest: &Stored,
    confirmed: u64,
    found: &[Found<E>],
) -> Result<(), MediaError> {
    let mut members = table.drives.values().filter(|member| !member.is_replaced);
    let absent = members.find(|member| !found.iter().any(|drive| drive.label == member.label));
    let why = match absent {
        _ if found.is_empty() => "none of the engine's drives was found".to_owned(),
        _ if newest.position < newest.mark => {
            "the file table is damaged on each drive that was found".to_owned()
        }
        _ if newest.position.generation < confirmed => {
            "no drive that was found has the newest file table".to_owned()
        }
        Some(member) if confirmed == 0 => format!(
            "{WITNESS} is lost, so drive {} ({}) may have a newer file table",
            member.label.drive, member.path
        ),
        _ => return Ok(()),
    };
    Err(MediaError::Failed(format!("{why}; attach the missing drives, or replace the engine (recovery.md)")))
}
