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
    Class, CoreId, Durability, Env, MediaError, Spawn, submit_to,
    sync::{Notify, Semaphore},
};
use uuid::Uuid;

use crate::{
    Found,
    allocation::Released,
    frame::Position,
    inode::Inode,
    journal::Journal,
    loading::{Loaded, flawed},
    ports::Ports,
    removal::Stage,
    set::{DriveSet, each},
    space::Space,
    table::{Entry, Member, Record, Table},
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
    /// The drives that a task is emptying.
    pub(crate) removals: RefCell<BTreeMap<u8, Stage>>,
    /// Held while a drive grows, begins or ceases to leave, or is dropped.
    pub(crate) reshaping: Rc<Semaphore>,
    /// A snapshot is being encoded.
    is_frozen: Cell<bool>,
    /// Taken out by the one who holds `committing`.
    journal: RefCell<Option<Journal<E>>>,
    committing: Rc<Semaphore>,
    pub(crate) witness: Rc<Witness<E>>,
    /// The drives of which only an older state was found.
    pub(crate) gone_back: BTreeSet<Uuid>,
    /// Encoded records that no commit has taken yet.
    pending: RefCell<Vec<u8>>,
    /// How many changes were made, and how many of them are durable.
    changes: Cell<u64>,
    durable: Cell<u64>,
    /// The drives of the last commit, one bit each.
    committed_to: Cell<u64>,
}

impl<E: Env> Manager<E> {
    /// Loads the file table from the drives that were found. Drives that have just got their labels get an empty one.
    pub async fn open(env: &E, engine: Uuid, found: Vec<Found<E>>) -> Result<Rc<Self>, MediaError> {
        let witness = Witness::open(env, engine).await?;
        let mut loaded = Loaded::read(env, found).await?;
        loaded.leave_out_images(env, &mut witness.floors.borrow_mut());
        loaded.check_current(witness.confirmed(), &witness.floors.borrow())?;
        Self::start(env, Rc::new(witness), loaded).await
    }

    /// Takes the drives that were found as they are, even if they have gone back. Later starts accept them.
    pub async fn accept_older(env: &E, engine: Uuid, found: Vec<Found<E>>) -> Result<(), MediaError> {
        let witness = Witness::open(env, engine).await?;
        let loaded = Loaded::read(env, found).await?;
        loaded.check_sound()?;
        loaded.lower(&mut witness.floors.borrow_mut(), witness.next_generation(loaded.position.generation));
        Self::start(env, Rc::new(witness), loaded).await?.pulse().await
    }

    async fn start(env: &E, witness: Rc<Witness<E>>, loaded: Loaded<E>) -> Result<Rc<Self>, MediaError> {
        assert_eq!(env.core(), CoreId(0), "the first xstream has the table");
        let Loaded { mut table, position, areas, found, gone_back, .. } = loaded;
        let used = table.files.values().fold(0, |all, entry| all | entry.extents.drives());
        table.retain_drives(|drive, member| !member.is_replaced || used >> drive & 1 == 1);
        witness
            .floors
            .borrow_mut()
            .retain(|drive, _| table.drives.values().any(|member| member.label.drive == *drive));
        let areas = table
            .drives
            .iter()
            .filter_map(|(drive, member)| Some((*drive, *areas.get(&member.label.drive)?)))
            .collect();
        let (spaces, ports) = (table.free_space().map_err(flawed)?, Ports::of(env, &DriveSet::new()));
        let manager = Rc::new(Self {
            journal: RefCell::new(Some(Journal::new(ports.clone(), witness.clone(), position, areas))),
            witness,
            gone_back,
            ports,
            spaces: RefCell::new(spaces),
            last_file: Cell::new(table.files.keys().next_back().copied().unwrap_or(0)),
            table: RefCell::new(table),
            inodes: RefCell::default(),
            released: RefCell::default(),
            busy: RefCell::default(),
            less_busy: Notify::new(),
            removals: RefCell::default(),
            reshaping: Semaphore::new(1),
            is_frozen: Cell::new(false),
            committing: Semaphore::new(1),
            pending: RefCell::default(),
            // What was read may be on one drive only, or in its cache.
            changes: Cell::new(1),
            durable: Cell::new(0),
            committed_to: Cell::new(0),
        });
        match position == Position::default() {
            true => manager.add(found, None).await?,
            false => manager.take_back(found).await?,
        }
        manager.note_generation().await?;
        manager.witness.is_patient.set(true);
        manager.follow_leaving();
        env.scheduler().spawn(Class::Background, "reclaim clusters", manager.clone().keep_reclaiming());
        env.scheduler().spawn(Class::Service, "pulse", manager.clone().keep_pulsing());
        env.locals().insert(manager.clone());
        Ok(manager)
    }

    async fn note_generation(&self) -> Result<(), MediaError> {
        let generation = self.journal.borrow().as_ref().map_or(0, Journal::generation);
        for drive in each(self.set().live()) {
            let member = Member { generation, ..self.table.borrow().drives[&drive].clone() };
            self.record(Record::Drive(drive, member));
        }
        self.settle().await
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

    /// What [`set_identity`](Self::set_identity) has stored on these drives, if anything. Nothing is written.
    pub async fn identity(env: &E, found: Vec<Found<E>>) -> Result<Vec<u8>, MediaError> {
        Ok(Loaded::read(env, found).await?.table.identity)
    }

    /// Stores some hundred bytes on every drive, for the day when the engine's folder is lost.
    pub async fn set_identity(&self, identity: Vec<u8>) -> Result<(), MediaError> {
        self.thawed().await;
        if identity != self.table.borrow().identity {
            self.record(Record::Identity(identity));
        }
        self.settle().await
    }

    /// Changes the table in memory. Returns the files that are gone.
    pub(crate) fn record(&self, record: Record) -> Vec<(u64, Entry)> {
        assert!(!self.is_frozen.get(), "a snapshot shows one state of the table");
        self.set().note_change();
        record.encode(&mut self.pending.borrow_mut());
        self.changes.update(|changes| changes + 1);
        self.table.borrow_mut().apply(record).expect("the manager makes sound records")
    }

    /// Takes an empty drive out of the table, and out of use. So the next commit begins a generation, with a snapshot.
    pub(crate) fn forget_drive(&self, drive: u8) {
        assert!(!self.is_frozen.get(), "a snapshot shows one state of the table");
        self.table.borrow_mut().retain_drives(|other, _| other != drive);
        self.changes.update(|changes| changes + 1);
        self.set().remove(drive);
    }

    /// Encodes the table, which takes seconds for millions of files. The xstream serves meanwhile, and only changes of the table wait.
    async fn snapshot(&self) -> Vec<u8> {
        self.pending.take();
        self.is_frozen.set(true);
        let (mut bytes, mut last) = (Vec::new(), None);
        loop {
            last = self.table.borrow().snapshot(last, &mut bytes);
            if last.is_none() {
                break;
            }
            self.ports.env.scheduler().yield_now().await;
        }
        self.is_frozen.set(false);
        self.less_busy.notify_all();
        bytes
    }

    /// Returns when the table may change, until the caller waits again.
    pub(crate) async fn thawed(&self) {
        while self.is_frozen.get() {
            self.less_busy.notified().await;
        }
    }

    /// Returns when all changes so far are durable. The loss of a drive counts as one: an engine whose folder cannot note that opens
    /// no file, so its replicas fail over instead of hanging at their next cluster.
    pub(crate) async fn settle(&self) -> Result<(), MediaError> {
        let wanted = self.changes.get();
        let is_settled =
            || self.durable.get() >= wanted && [0, self.committed_to.get()].contains(&self.set().live());
        if is_settled() {
            return Ok(());
        }
        let _turn = self.committing.acquire().await;
        if is_settled() {
            return Ok(());
        }
        self.commit(Durability::Volatile).await
    }

    /// Moves the drives in use to a new position, and notes it in the witness. Other commits do not wait for the engine's folder.
    pub(crate) async fn pulse(&self) -> Result<(), MediaError> {
        let turn = self.committing.acquire().await;
        self.commit(Durability::Durable).await?;
        drop(turn);
        self.witness.write().await
    }

    /// Refuses if the engine's folder cannot be written. A change of the set of drives would hold up all commits then.
    pub async fn check_folder(&self) -> Result<(), MediaError> {
        self.witness.write().await.map_err(|error| {
            MediaError::Failed(format!(
                "the engine's folder cannot be written ({error}); make room on its disk, or repair it"
            ))
        })
    }

    /// For the one who holds `committing`.
    async fn commit(&self, mark: Durability) -> Result<(), MediaError> {
        let (mut journal, taken) =
            (self.journal.take().expect("a commit runs to its end"), self.changes.get());
        let committed = journal.commit(self.pending.take(), mark, async || self.snapshot().await).await;
        self.committed_to.set(journal.drives());
        self.journal.replace(Some(journal));
        committed.map(|()| self.durable.set(taken))
    }
}
