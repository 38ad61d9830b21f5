//! What absent replicas have missed. The list outlasts restarts and changes of the primary, in a file beside each stamp.
//!
//! # Invariants
//!
//! * A listed replica differs from this one only in its own dirty regions, in those of this one's stamp, and in what the list says.
//! * So the primary stores the list before it changes a further region, and a secondary gets it before it forgets dirty regions.
//! * A list counts only beside the stamp that it names. To forget an entry is always safe: all of that replica is compared then.

use std::{
    cell::{Cell, OnceCell, RefCell},
    rc::Rc,
};

use daos_dsm::rpc::{hosting::VpoolName, marks::Mark};
use daos_dsm_target::is_block_tier;
use daos_xstream::{Defect, Env, Media, MediaError, sync::Semaphore};
use serde::{Deserialize, Serialize};

use super::{
    doubts::{Compact, Doubts},
    part::Part,
    sealed,
    stamp::{Stamp, StampId},
};
use crate::primary::fenced;

/// Canary: the primary changes a region before the stored list has it.
pub const LATE_ABSENCE: Defect = Defect::Named("late-absence");
/// Canary: a new primary does not add its own dirty regions to the list.
pub const UNINHERITED_REGIONS: Defect = Defect::Named("uninherited-regions");

/// Changes are listed in units of this size. The block tier fills in order, so more is listed ahead there.
const UNIT_BYTES: u64 = 16 << 20;
const AHEAD_BYTES: u64 = 48 << 20;
/// Beyond so many entries the oldest is forgotten.
const ENTRIES_MAX: usize = 8;

/// When a replica was seen last.
#[derive(Clone, Serialize, Deserialize)]
pub enum Departure {
    /// It has left the in-sync set.
    Dropped,
    /// It was in sync when its term ended.
    TermEnded {
        /// The session of the secondary that took over; `None`: the primary itself went on.
        heir: Option<u64>,
        /// The dirty regions of that one.
        dirty: Compact,
    },
    /// It was being resynced.
    Resyncing,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Absent {
    pub id: StampId,
    pub departure: Departure,
    /// The primary's mark then. It is added when the store is open.
    pub had: Option<Mark>,
    pub changed: Compact,
}

/// Stored, and sent to secondaries.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct List {
    /// Sessions of this term that are in sync. It may lack some.
    pub in_sync: Vec<u64>,
    absent: Vec<Absent>,
}

pub fn path(vpool: VpoolName) -> String {
    format!("{}.stamp.absent", vpool.folder())
}

impl List {
    /// That of a replica with this stamp. It is empty if nothing is known.
    pub async fn of(media: &impl Media, vpool: VpoolName, stamp: &Stamp) -> Self {
        match sealed::read::<(StampId, Self)>(media, &path(vpool)).await {
            Ok(Some((id, list))) if id == stamp.id() => list,
            _ => Self::default(),
        }
    }

    /// Afterwards no older list is stored. This one may have found no room.
    pub async fn write(&self, media: &impl Media, vpool: VpoolName, id: StampId) -> Result<(), MediaError> {
        sealed::replace_or_remove(media, &path(vpool), &(id, self)).await
    }

    fn add(&mut self, absent: Absent) {
        self.absent.retain(|known| known.id != absent.id);
        self.absent.drain(..self.absent.len().saturating_sub(ENTRIES_MAX - 1));
        self.absent.push(absent);
    }
}

type Listener = Box<dyn Fn(&MediaError)>;

/// The list of a primary. All its senders share it.
pub struct Absences<E: Env> {
    env: E,
    vpool: VpoolName,
    id: StampId,
    list: RefCell<List>,
    /// Rises with each change of the list.
    version: Cell<u64>,
    /// The version that is stored, and the one that has to be before the next change.
    stored: Cell<u64>,
    needed: Cell<u64>,
    storing: Rc<Semaphore>,
    is_ended: Cell<bool>,
    /// Hears when the drive refuses.
    pub(crate) listener: OnceCell<Listener>,
}

impl<E: Env> Absences<E> {
    /// Takes over the list of a replica that had the stamp `before`, and now serves in `life`.
    pub async fn inherit(
        env: &E,
        vpool: VpoolName,
        life: uuid::Uuid,
        before: Option<&Stamp>,
    ) -> Result<Rc<Self>, MediaError> {
        let (mut list, mut is_inherited) = (List::default(), false);
        if let Some(before) = before.filter(|before| before.doubts().count().is_some()) {
            list = List::of(env.media(), vpool, before).await;
            is_inherited = !list.absent.is_empty();
            let (heir, dirty) = (before.id().session, Compact(before.doubts()));
            let sessions = std::mem::take(&mut list.in_sync).into_iter().map(Some).chain([None]);
            for session in sessions.filter(|session| *session != heir) {
                let (id, departure) =
                    (StampId { session, ..before.id() }, Departure::TermEnded { heir, dirty: dirty.clone() });
                list.add(Absent { id, departure, had: None, changed: Compact::default() });
            }
            if !env.has_defect(UNINHERITED_REGIONS) {
                list.absent.iter_mut().for_each(|absent| absent.changed.add(&dirty.0));
            }
        }
        let absences = Rc::new(Self {
            env: env.clone(),
            vpool,
            id: StampId { life, session: None },
            list: RefCell::new(list),
            version: Cell::new(1),
            stored: Cell::new(0),
            needed: Cell::new(0),
            storing: Semaphore::new(1),
            is_ended: Cell::new(false),
            listener: OnceCell::new(),
        });
        // This term may end before its first change.
        if is_inherited {
            absences.store().await?;
        }
        Ok(absences)
    }

    /// Changes the list in a way that the stored one must not miss.
    fn change(&self, change: impl FnOnce(&mut List)) {
        change(&mut self.list.borrow_mut());
        self.version.update(|version| version + 1);
        let may_be_stored = self.stored.get() > 0 || self.storing.free() == 0;
        if may_be_stored || !self.list.borrow().absent.is_empty() {
            self.needed.set(self.version.get());
        }
    }

    /// Lists parts that are about to change. Returns whether the list has to be [stored](Self::store) first.
    pub(crate) fn note(&self, parts: &[Part], found: impl FnOnce() -> Option<Mark>) -> bool {
        for part in parts {
            let is_listed = |absent: &Absent| match part.bytes.end {
                u64::MAX => absent.changed.0.has(&part.path, u64::MAX),
                _ => absent.changed.0.names(part),
            };
            if !self.list.borrow().absent.iter().all(is_listed) {
                let part = part
                    .and_ahead(if is_block_tier(&part.path) { AHEAD_BYTES } else { 0 })
                    .around(UNIT_BYTES);
                self.change(|list| {
                    list.absent.iter_mut().for_each(|absent| absent.changed.0.touch(&part, 0))
                });
            }
        }
        if self.list.borrow().absent.iter().any(|absent| absent.had.is_none())
            && let found @ Some(_) = found()
        {
            self.change(|list| list.absent.iter_mut().for_each(|absent| absent.had = absent.had.or(found)));
        }
        self.stored.get() < self.needed.get() && !self.env.has_defect(LATE_ABSENCE)
    }

    /// Stores the list, unless that was done.
    pub(crate) async fn store(&self) -> Result<(), MediaError> {
        let wanted = self.version.get();
        let _alone = self.storing.acquire().await;
        if self.is_ended.get() {
            return Err(fenced());
        }
        if self.stored.get() < wanted {
            let (version, list) = self.snapshot();
            if let Err(error) = list.write(self.env.media(), self.vpool, self.id).await {
                // It may be stored all the same.
                self.needed.set(self.version.get());
                self.listener.get().inspect(|listener| listener(&error));
                return Err(error);
            }
            let before = self.stored.replace(version);
            assert!(before < version, "version {version} of the list of absences is stored over {before}");
        }
        Ok(())
    }

    /// Returns when nothing is stored any more.
    pub(crate) async fn end(&self, is_damaged: bool) {
        if is_damaged && self.stored.get() > 0 {
            // No heir goes by its list for a replica that does not name it. A drive that refuses this is left to the scrubber.
            self.change(|list| list.in_sync.clear());
            let _ = self.store().await;
        }
        self.is_ended.set(true);
        drop(self.storing.acquire().await);
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.get()
    }

    pub(crate) fn snapshot(&self) -> (u64, List) {
        (self.version.get(), self.list.borrow().clone())
    }

    pub(crate) fn find(&self, id: StampId) -> Option<Absent> {
        self.list.borrow().absent.iter().find(|absent| absent.id == id).cloned()
    }

    /// Forgets the replicas that are back, or will not come back.
    pub(crate) fn forget(&self, is_done: impl Fn(StampId) -> bool) {
        if self.list.borrow().absent.iter().any(|absent| is_done(absent.id)) {
            self.change(|list| list.absent.retain(|absent| !is_done(absent.id)));
        }
    }

    /// The replica of a session is in sync. The store may take what differs in `dirty` from it, which is no change.
    pub(crate) fn arrive(&self, session: u64, dirty: &Doubts) {
        self.forget(|id| id == StampId { session: Some(session), ..self.id });
        if !dirty.is_none() {
            self.change(|list| list.absent.iter_mut().for_each(|absent| absent.changed.add(dirty)));
        }
        self.list.borrow_mut().in_sync.push(session);
        self.version.update(|version| version + 1);
    }

    /// The replica of a session may miss all further changes, and those in `changed`.
    pub(crate) fn depart(&self, session: u64, departure: Departure, had: Option<Mark>, changed: Doubts) {
        self.change(|list| {
            list.in_sync.retain(|other| *other != session);
            list.add(Absent {
                id: StampId { session: Some(session), ..self.id },
                departure,
                had,
                changed: Compact(changed.anew()),
            });
        });
    }
}
