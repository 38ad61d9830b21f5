//! A drive is emptied and taken out while the engine serves.
//!
//! ```text
//! staying ◄──► moving ◄──► blocked
//!                └──► closing ──► gone
//! ```
//!
//! # Invariants
//!
//! * The table says which drives leave, so a start goes on with them. They give no file a cluster, and offer pools nothing.
//! * A drive is dropped only when all its clusters are free. So no file and no transfer uses it.
//! * Its label is erased only when the witness has confirmed a generation without it.

use std::{ops::Bound, rc::Rc, time::Duration};

use daos_xstream::{Class, Clock, Durability, Env, IoBuffer, MediaError, Rng, Spawn, timeout};
use uuid::Uuid;

use crate::{
    CLUSTER_BYTES, Device, Manager, Roles,
    allocation::Released,
    canaries::{EARLY_DROP, EARLY_ERASE},
    placement::{self, Role},
    ports::ANSWER_MAX,
    set::each,
    table::Record,
};

/// The pause between two passes over the files, and that after a pass that has met an obstacle.
const PASS_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How far the removal of a drive has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// Nobody has asked for it.
    Staying,
    /// So many bytes are left.
    Moving(u64),
    /// The same, but some cannot move for this reason. They are tried again.
    Blocked(u64, String),
    /// The engine has no such drive.
    Gone,
}

/// Why a drive cannot grow or leave.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// The UUID is wrong.
    #[error("this engine has no drive {0}; see dmg storage query list-devices")]
    Unknown(Uuid),
    /// It is missing or faulty.
    #[error("{0}; bring it back and restart the engine, or give it up with dmg storage replace")]
    Out(MediaError),
    /// It is the last one with this role.
    #[error("no other drive of this engine has the role `{0}`; add one first, with dmg storage add")]
    LastOfRole(&'static str),
    /// So many clusters have to move, and so many are free.
    #[error(
        "{0} MiB have to move, and the other drives have room for {1} MiB; add one first, with dmg storage add"
    )]
    NoRoom(u64, u64),
    /// A drive, the file table or the engine's folder has refused.
    #[error(transparent)]
    Media(#[from] MediaError),
}

/// What the task that empties a drive is doing.
pub enum Stage {
    Moving,
    Blocked(String),
    /// The drive is being dropped from the table, and erased.
    Closing,
}

impl<E: Env> Manager<E> {
    /// Refuses a drive that cannot be emptied. Returns the bytes that the engine offers to pools without it.
    pub fn check_removal(&self, uuid: Uuid) -> Result<u64, Unfit> {
        let drive = self.number_of(uuid)?;
        if !self.is_leaving(drive) {
            self.check_roles(drive)?;
            self.check_room(drive)?;
            self.check_table_for_move(1)?;
        }
        Ok(self.set().bytes_offered(self.set().staying() & !(1 << drive)))
    }

    /// Begins to empty a drive, or ceases to. What has moved stays where it is.
    pub async fn set_leaving(self: &Rc<Self>, uuid: Uuid, is_leaving: bool) -> Result<(), Unfit> {
        let _alone = self.reshaping.acquire().await;
        self.thawed().await;
        let drive = self.number_of(uuid)?;
        if is_leaving {
            self.check_removal(uuid)?;
        }
        if is_leaving != self.is_leaving(drive) {
            let leaving = self.table.borrow().leaving ^ (1 << drive);
            self.record(Record::Leaving(leaving));
            self.follow_leaving();
        }
        Ok(self.settle().await?)
    }

    /// How far a drive has been emptied.
    pub fn removal(&self, uuid: Uuid) -> Result<Removal, Unfit> {
        let removals = self.removals.borrow();
        let stage = removals.iter().find(|(drive, _)| self.set().drive(**drive).label.drive == uuid);
        Ok(match (self.number_of(uuid), stage.map(|(_, stage)| stage)) {
            (_, Some(Stage::Closing)) => Removal::Moving(0),
            // With all drives out, nobody knows whether the stored table has dropped it.
            (Err(_), _) if self.set().live() == 0 => {
                return Err(self.set().check(u64::MAX).err().map_or(Unfit::Unknown(uuid), Unfit::Out));
            }
            (Err(Unfit::Unknown(_)), _) => Removal::Gone,
            (Err(unfit), _) => return Err(unfit),
            (Ok(drive), _) if !self.is_leaving(drive) => Removal::Staying,
            (Ok(drive), Some(Stage::Blocked(why))) => {
                Removal::Blocked(self.used(drive) * CLUSTER_BYTES, why.clone())
            }
            (Ok(drive), _) => Removal::Moving(self.used(drive) * CLUSTER_BYTES),
        })
    }

    /// The paths of the drives that were removed since the engine started.
    pub fn removed_paths(&self) -> Vec<String> {
        each(self.set().removed()).map(|drive| self.set().drive(drive).path.clone()).collect()
    }

    /// The number of a drive in use.
    pub(crate) fn number_of(&self, uuid: Uuid) -> Result<u8, Unfit> {
        let table = self.table.borrow();
        let found = table.drives.iter().find(|(_, member)| member.label.drive == uuid);
        let drive = *found.ok_or(Unfit::Unknown(uuid))?.0;
        self.set().check(1 << drive).map(|()| drive).map_err(Unfit::Out)
    }

    pub(crate) fn is_leaving(&self, drive: u8) -> bool {
        (self.table.borrow().leaving & !self.set().out()) >> drive & 1 == 1
    }

    /// The clusters of a drive that are not free.
    fn used(&self, drive: u8) -> u64 {
        self.set().clusters_of(drive) - u64::from(self.spaces.borrow()[&drive].free())
    }

    fn roles(&self, drive: u8) -> Roles {
        self.set().drive(drive).label.roles
    }

    fn check_roles(&self, drive: u8) -> Result<(), Unfit> {
        let others = self.set().staying() & !(1 << drive);
        for (role, name) in [(Role::Data, "data"), (Role::Meta, "meta"), (Role::Wal, "wal")] {
            if role.is_in(self.roles(drive)) && !each(others).any(|other| role.is_in(self.roles(other))) {
                return Err(Unfit::LastOfRole(name));
            }
        }
        Ok(())
    }

    fn check_room(&self, drive: u8) -> Result<(), Unfit> {
        self.reclaim();
        let leaving = self.set().live() & !self.set().staying();
        let needed = each(leaving | 1 << drive).map(|drive| self.used(drive)).sum();
        let takers = self
            .offers()
            .into_iter()
            .filter(|offer| offer.drive != drive && (offer.roles.data || !self.roles(drive).data));
        let free = takers.map(|offer| u64::from(offer.free_for(Role::Data))).sum();
        if needed > free { Err(Unfit::NoRoom(needed, free)) } else { Ok(()) }
    }

    /// Takes the drives that leave out of the offers, and has one task empty each.
    pub(crate) fn follow_leaving(self: &Rc<Self>) {
        let leaving = self.table.borrow().leaving;
        self.set().set_leaving(leaving);
        self.reclaim();
        for drive in each(leaving) {
            self.removals.borrow_mut().entry(drive).or_insert_with(|| {
                // Writes wait for its steps, so it must not starve. It rests between them.
                self.ports.env.scheduler().spawn(Class::Service, "empty a drive", self.clone().empty(drive));
                Stage::Moving
            });
        }
    }

    async fn empty(self: Rc<Self>, drive: u8) {
        let (clock, path) = (self.ports.env.clock(), &self.set().drive(drive).path);
        while self.is_leaving(drive) {
            let pass = async {
                self.give_new_homes(drive).await;
                self.move_files(drive).await?;
                self.drop_if_empty(drive).await.map_err(|unfit| unfit.to_string())
            };
            let (stage, pause) = match pass.await {
                _ if !self.is_leaving(drive) => break,
                Ok(()) => (Stage::Moving, PASS_INTERVAL),
                Err(reason) => {
                    if !matches!(self.removals.borrow()[&drive], Stage::Blocked(_)) {
                        tracing::warn!(path, reason, "a drive cannot be emptied for now");
                    }
                    (Stage::Blocked(reason), RETRY_INTERVAL)
                }
            };
            self.removals.borrow_mut().insert(drive, stage);
            clock.sleep_until(clock.now() + pause).await;
        }
        self.removals.borrow_mut().remove(&drive);
    }

    /// Steps `path` to the next file, while the drive is leaving. On return the table may change.
    async fn next_file(&self, drive: u8, path: &mut String) -> Option<u64> {
        if self.ports.env.scheduler().should_yield() {
            self.ports.env.scheduler().yield_now().await;
        }
        self.thawed().await;
        let table = self.table.borrow();
        let (next, file) =
            table.names.range::<str, _>((Bound::Excluded(path.as_str()), Bound::Unbounded)).next()?;
        path.clone_from(next);
        self.is_leaving(drive).then_some(*file)
    }

    /// So the files of a replica stay together.
    async fn give_new_homes(&self, drive: u8) {
        let mut path = String::new();
        while let Some(file) = self.next_file(drive, &mut path).await {
            if self.table.borrow().files[&file].home == drive {
                let home = placement::home(
                    &self.table.borrow(),
                    &self.offers(),
                    &path,
                    self.ports.env.rng().next_u64(),
                );
                if let Some(home) = home {
                    self.record(Record::Home { file, home });
                }
            }
        }
    }

    /// One pass over all files, also those that are removed and still open. Returns the first obstacle.
    async fn move_files(&self, drive: u8) -> Result<(), String> {
        let (mut path, mut outcome) = (String::new(), Ok(()));
        while let Some(file) = self.next_file(drive, &mut path).await {
            if self.table.borrow().files[&file].extents.drives() >> drive & 1 == 1 {
                let moved = self.move_file(&self.inode_of(file, &path), drive).await;
                outcome = outcome.and(moved.map_err(|error| obstacle(&path, &error)));
            }
        }
        self.reclaim();
        let inode_of = |released: &Released| match released {
            Released::File(inode) => Some(inode.clone()),
            Released::Runs(..) => None,
        };
        let removed: Vec<_> = self.released.borrow().iter().filter_map(inode_of).collect();
        for inode in removed {
            let moved = self.move_file(&inode, drive).await;
            outcome = outcome.and(moved.map_err(|error| obstacle(&inode.path, &error)));
        }
        outcome
    }

    async fn drop_if_empty(&self, drive: u8) -> Result<(), Unfit> {
        self.reclaim();
        if self.used(drive) > 0 && !self.ports.env.has_defect(EARLY_DROP) {
            return Ok(());
        }
        self.check_folder().await?;
        let _alone = self.reshaping.acquire().await;
        let device = self.ports.device(drive)?;
        if self.ports.env.has_defect(EARLY_ERASE) {
            self.erase(&*device).await?;
        }
        self.thawed().await;
        // The removal may have been cancelled meanwhile, and begun again.
        if !self.is_leaving(drive) || (self.used(drive) > 0 && !self.ports.env.has_defect(EARLY_DROP)) {
            return Ok(());
        }
        self.check_roles(drive)?;
        self.removals.borrow_mut().insert(drive, Stage::Closing);
        self.forget_drive(drive);
        self.settle().await?;
        let path = &self.set().drive(drive).path;
        match self.erase(&*device).await {
            Ok(()) => tracing::info!(path, "a drive was emptied and removed"),
            Err(error) => {
                tracing::warn!(path, %error, "a drive was emptied and removed, but keeps its label")
            }
        }
        Ok(self.ports.reattach_everywhere(drive).await?)
    }

    async fn erase(&self, device: &dyn Device) -> Result<(), MediaError> {
        let clock = self.ports.env.clock();
        let write = device.write(0, IoBuffer::zeroed(CLUSTER_BYTES as usize), Durability::Durable);
        let written = timeout(clock, clock.now() + ANSWER_MAX, write).await;
        written.map_err(|_| MediaError::Failed("it does not answer".to_owned()))?.1
    }
}

/// What keeps a file from moving, and what to do.
fn obstacle(path: &str, error: &MediaError) -> String {
    let pool = path.split('/').find_map(|part| Uuid::try_parse(part).ok());
    let what = pool.map_or_else(|| path.to_owned(), |pool| format!("data of pool {pool}"));
    match error {
        MediaError::Full(_) => format!("{what} finds no room ({error}); delete data, or use dmg storage add"),
        MediaError::Lost(_) => format!("{what} was not moved ({error}); it is tried again"),
        _ => format!(
            "{what} cannot be copied ({error}); if that stays so and the pool has copies, detach the drive and use dmg storage replace"
        ),
    }
}
