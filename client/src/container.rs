//! Open containers: their objects, and the epochs in which those are written.

use std::rc::Rc;

use daos_dsm::{
    client::{ContainerHandle, DsmError},
    epochs::{EPOCH_LAST, EpochState},
    rpc::{
        control::{Label, SnapshotEntry},
        object::EPOCH_NOW,
    },
};
use daos_dsp::{Fs, Options};
use daos_dsr::client::TargetObjects;
use daos_dsr::{
    class::{SX, class_by_name, object_id},
    client::{Container as Objects, Epochs, ObjectList, ShardPlace, Ticket, places_of},
};
use daos_types::{Epoch, EpochRange, ObjectClass, ObjectId, ObjectType};
use daos_xstream::{Clock, Env, Rng, boxed};

use crate::{Array, Client, ClientEnv, DaosError, Document, Identity, Kv};

/// When something is written, or read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum At {
    /// A write takes an epoch of its own; a read sees the newest state, uncommitted writes included.
    #[default]
    Auto,
    /// In this epoch.
    Epoch(Epoch),
}

impl From<Epoch> for At {
    fn from(epoch: Epoch) -> Self {
        Self::Epoch(epoch)
    }
}

/// An open container.
///
/// Two ways to write:
///
/// * **Explicit epochs**: [`hold`](Self::hold) one, write as much as wanted `At::Epoch` of it, [`flush`](Self::flush),
///   [`commit`](Self::commit). All of it becomes visible as one, or after a crash none of it is there.
/// * **Auto**: every call takes the next epoch by itself; [`sync`](Self::sync) makes what was written so far last. Mounted
///   file systems write so too.
///
/// They may be mixed: a commit, of whatever kind, commits everything of this handle up to its epoch, and waits for the
/// automatic writes under way there.
///
/// Dropping it does not close it; [`close`](Self::close) does, and so does the end of the process. What was not
/// committed by then is gone.
///
/// It outlasts a silence of any length, with its open files, unless it holds an epoch or a lock. After an eviction it stays closed.
pub struct Container<E: Env = ClientEnv> {
    client: Client<E>,
    pub(crate) objects: Objects<E>,
    handle: ContainerHandle<E>,
    /// Epochs of automatic writes.
    automatic: Rc<Epochs>,
}

impl<E: Env> Clone for Container<E> {
    fn clone(&self) -> Self {
        Self {
            client: self.client.clone(),
            objects: self.objects.clone(),
            handle: self.handle.clone(),
            automatic: self.automatic.clone(),
        }
    }
}

impl<E: Env> Container<E> {
    /// The container that `client` has opened as `handle`.
    pub(crate) fn new(client: Client<E>, handle: ContainerHandle<E>) -> Self {
        let automatic = if handle.is_timed() { Epochs::timed() } else { Epochs::new(handle.held()) };
        let objects = Objects::new(&handle);
        Self { client, objects, handle, automatic }
    }

    /// Asks where the pool has room for new objects.
    pub(crate) async fn learn_room(&self) {
        self.objects.learn_room().await;
    }

    /// The handle, for what has no call here.
    pub fn handle(&self) -> &ContainerHandle<E> {
        &self.handle
    }

    /// Packs the handle, so that another process can [go on](Client::container_from_bytes) with it: also with what was written and not
    /// committed. It should have been opened as [shared](crate::OpenOptions::shared), or it ends with this process.
    pub fn to_bytes(&self) -> Vec<u8> {
        let (pool, container) = (self.handle.pool().local_to_global(), self.handle.local_to_global());
        let length = u32::try_from(pool.len()).expect("a pool map fits into memory");
        [&length.to_le_bytes(), &*pool, &*container].concat()
    }

    /// Gives the container to another user, group or both, and returns the new owner. `None` keeps that part.
    ///
    /// Needs permission `o`. Open handles keep their capabilities, and files in the container keep their owners.
    pub async fn set_owner(&self, uid: Option<u32>, gid: Option<u32>) -> Result<Identity, DaosError> {
        Ok(self.handle.set_owner(uid, gid).await?)
    }

    /// The client that has opened it.
    pub fn client(&self) -> &Client<E> {
        &self.client
    }

    /// The world.
    pub fn env(&self) -> &E {
        self.client.env()
    }

    /// Objects as DSR serves them.
    pub fn objects(&self) -> &Objects<E> {
        &self.objects
    }

    /// A new object ID, random: of this type, in the class of this name (`None`: the container's own, or else `SX`).
    ///
    /// `S1` lies on one target and `SX` on all. `DYN_SX` begins on one and spreads as it grows. `AFF_S1` lies on this node.
    pub fn new_object_id(&self, object_type: ObjectType, class: Option<&str>) -> Result<ObjectId, DaosError> {
        let class = match (class, self.handle.properties().object_class) {
            (Some(name), _) => class_by_name(name)?,
            (None, 0) => SX,
            (None, class) if object_type == ObjectType::Document => {
                daos_dsr::class::fixed(ObjectClass(class))
            }
            (None, class) => ObjectClass(class),
        };
        daos_dsr::class::Schema::for_type(class, object_type)?;
        let rng = self.env().rng();
        let caller = (rng.next_u64() as u32, rng.next_u64(), rng.next_u64());
        Ok(self.objects.with_room(object_id(object_type, class, caller)))
    }

    /// The same for a class `AFF_…`, on the engine of this rank.
    pub fn new_object_id_on(
        &self,
        object_type: ObjectType,
        class: Option<&str>,
        rank: u32,
    ) -> Result<ObjectId, DaosError> {
        Ok(self.objects.on_rank(self.new_object_id(object_type, class)?, rank)?)
    }

    /// Returns the first of `count` consecutive numbers that nobody else gets in this container, for IDs of the caller's own making.
    /// Fails in a transactional container.
    pub async fn allocate_numbers(&self, count: u64) -> Result<u64, DaosError> {
        Ok(self.objects.allocate_numbers(count).await?)
    }

    /// A key-value object.
    pub fn kv(&self, id: ObjectId) -> Result<Kv<E>, DaosError> {
        Kv::open(self, id)
    }

    /// A byte array.
    pub fn array(&self, id: ObjectId) -> Result<Array<E>, DaosError> {
        Array::open(self, id)
    }

    /// A document: distribution key → attribute key → value.
    pub fn document(&self, id: ObjectId) -> Result<Document<E>, DaosError> {
        Document::open(self, id)
    }

    /// Lists the container's objects in the order of their IDs, from behind `after` on.
    pub fn list_objects(&self, at: impl Into<At>, after: Option<ObjectId>) -> ObjectList<Objects<E>> {
        ObjectList::new(&self.objects, read_epoch(at.into()), after)
    }

    /// Which parts of an object are in use. Only an object of a dynamic class has others.
    pub async fn parts_in_use(&self, at: impl Into<At>, object: ObjectId) -> Result<Vec<u32>, DaosError> {
        use daos_dsr::client::{Array, Kv};
        let epoch = read_epoch(at.into());
        Ok(match object.object_type() {
            ObjectType::KeyValue => Kv::open(&self.objects, object)?.shards(epoch).await?,
            ObjectType::Array => (0..Array::open(&self.objects, object)?.width(epoch).await?).collect(),
            ObjectType::Document => (0..self.places_of(object)?.len() as u32).collect(),
        })
    }

    /// Where the parts of an object lie, in order.
    pub fn places_of(&self, object: ObjectId) -> Result<Vec<ShardPlace>, DaosError> {
        Ok(places_of(&self.objects, object)?)
    }

    /// Mounts the container's file system for reading and writing.
    pub async fn mount(&self) -> Result<Fs<Objects<E>>, DaosError> {
        Ok(Fs::mount(&self.objects, self.fs_options()).await?)
    }

    /// Mounts the container's file system for filling it: the times of directories do not change with their entries, which
    /// saves a request for every change.
    pub async fn mount_for_copy(&self) -> Result<Fs<Objects<E>>, DaosError> {
        Ok(Fs::mount(&self.objects, Options { directory_times: false, ..self.fs_options() }).await?)
    }

    /// Mounts the container's file system for reading the newest state that counts: that of now, and of a transactional
    /// container the one that was committed last. Of a read-only copy it is the snapshot that the copy shows now.
    #[boxed]
    pub async fn mount_newest(&self) -> Result<Fs<Objects<E>>, DaosError> {
        if let Some(shown) = self.handle.shown().await? {
            return self.mount_at(shown).await;
        }
        match self.handle.is_timed() {
            true => self.mount().await,
            false => self.mount_at(self.epochs().await?.container_hce).await,
        }
    }

    /// Mounts the container's file system as it was at an epoch, for reading.
    pub async fn mount_at(&self, epoch: Epoch) -> Result<Fs<Objects<E>>, DaosError> {
        Ok(Fs::mount(&self.objects, Options { read_at: Some(epoch), ..self.fs_options() }).await?)
    }

    /// What a mount gets from this world; with it [`Fs::mount`] can be called with other options.
    pub fn fs_options(&self) -> Options {
        let env = self.env().clone();
        Options {
            now: Rc::new(move || env.clock().wall().0),
            random: self.env().rng().next_u64(),
            directory_times: true,
            read_at: None,
            epochs: self.automatic.clone(),
        }
    }

    /// The epochs, as this handle sees them.
    pub async fn epochs(&self) -> Result<EpochState, DaosError> {
        Ok(self.handle.epoch_query().await?)
    }

    /// Holds `epoch`, or the first that can be held if that is later, and returns it: the first epoch to write in. If an
    /// earlier one was held, what was written below `epoch` and not committed is given up; file systems that were mounted
    /// before must be mounted again then.
    #[boxed]
    pub async fn hold(&self, epoch: Epoch) -> Result<Epoch, DaosError> {
        let giving_up = match self.handle.held() < epoch {
            true => Some(self.automatic.give_up().await),
            false => None,
        };
        let held = self.handle.hold(epoch).await?.lhe;
        match giving_up {
            Some(giving_up) => giving_up.done(epoch, held),
            None => self.automatic.begin_at(held),
        }
        Ok(held)
    }

    /// Returns once everything written up to `epoch` survives any crash. Waits for the automatic writes that are under way
    /// there, so that a [`commit`](Self::commit) takes none of them by half; later ones go beyond it.
    #[boxed]
    pub async fn flush(&self, epoch: Epoch) -> Result<(), DaosError> {
        self.close_epochs(epoch).await;
        self.handle.flush(epoch).await?;
        Ok(())
    }

    /// Commits everything up to `epoch`, which was flushed; the epochs after it stay held.
    #[boxed]
    pub async fn commit(&self, epoch: Epoch) -> Result<(), DaosError> {
        self.close_epochs(epoch).await;
        self.automatic.check_whole(epoch)?;
        let lhe = self.handle.commit(epoch).await?.lhe;
        self.automatic.begin_at(lhe);
        Ok(())
    }

    async fn close_epochs(&self, epoch: Epoch) {
        // Nothing can be committed beyond the last epoch, so nobody has to wait.
        if epoch <= EPOCH_LAST {
            self.automatic.close(epoch).await;
        }
    }

    /// Forgets everything that was written through this handle and not committed; it can be written again. File systems that
    /// were mounted before must be mounted again. If there were automatic writes, what is held begins after them from then on.
    pub async fn discard(&self) -> Result<(), DaosError> {
        Ok(self.discard_uncommitted().await?)
    }

    pub(crate) async fn discard_uncommitted(&self) -> Result<(), DsmError> {
        let giving_up = self.automatic.give_up().await;
        self.handle.discard(EpochRange { low: Epoch::ZERO, high: Epoch::MAX }).await?;
        // A write that nobody awaits any more may still be on its way. From here on it is refused.
        let mut held = self.handle.held();
        if held < self.automatic.reached() {
            held = self.handle.hold(self.automatic.reached()).await?.lhe;
        }
        giving_up.done(Epoch::MAX, held);
        Ok(())
    }

    /// Closes all other handles of the container that the same user has open to write, in any process. What they have written and not committed is
    /// gone, and nobody waits any more for the epochs that they held. With this a job goes on at once that was killed and started again.
    pub async fn close_others(&self) -> Result<(), DaosError> {
        self.handle.close_others().await?;
        Ok(())
    }

    /// Waits until `epoch` is committed, by whomever.
    pub async fn wait(&self, epoch: Epoch) -> Result<EpochState, DaosError> {
        Ok(self.handle.wait(epoch).await?)
    }

    /// Makes every automatic write that was complete before the call last, operations of mounted file systems too; returns
    /// the committed epoch. Waits for those under way, so that none of them is committed by half; those to come write in
    /// later epochs meanwhile. A write that was given up (its future was dropped) may be there in part; one that nobody polls
    /// holds everything up.
    pub async fn sync(&self) -> Result<Epoch, DaosError> {
        Ok(self.automatic.sync(&self.objects).await?)
    }

    /// Takes a snapshot of the newest committed state (or of `epoch`), and returns its epoch.
    pub async fn snapshot_create(&self, epoch: Option<Epoch>) -> Result<Epoch, DaosError> {
        Ok(self.handle.snapshot_create(epoch.unwrap_or(EPOCH_NOW)).await?)
    }

    /// The same, with a name that no other snapshot of the container has.
    pub async fn snapshot_create_named(&self, epoch: Option<Epoch>, name: &str) -> Result<Epoch, DaosError> {
        let name = name.parse::<Label>().map_err(|error| DaosError::Service(error.into()))?;
        Ok(self.handle.snapshot_create_named(epoch.unwrap_or(EPOCH_NOW), Some(name)).await?)
    }

    /// Converts between the epochs of a timed container and times of day. They differ after a jump of the engines' clocks.
    pub async fn timeline(&self) -> Result<crate::Timeline, DaosError> {
        Ok(self.handle.timeline().await?)
    }

    /// The snapshots with their names, oldest first.
    pub async fn snapshot_list(&self) -> Result<Vec<SnapshotEntry>, DaosError> {
        Ok(self.handle.snapshot_list().await?)
    }

    /// Epochs of the snapshots, oldest first.
    pub async fn snapshots(&self) -> Result<Vec<Epoch>, DaosError> {
        Ok(self.handle.snapshots().await?)
    }

    /// Gives a snapshot up.
    pub async fn snapshot_destroy(&self, epoch: Epoch) -> Result<(), DaosError> {
        self.handle.snapshot_destroy(epoch).await?;
        Ok(())
    }

    /// Closes the handle. What it did not commit is discarded.
    pub async fn close(self) -> Result<(), DaosError> {
        Ok(self.handle.close().await?)
    }

    /// Epoch of a write, which lasts as long as this is kept.
    pub(crate) async fn turn(&self, at: At) -> Result<Turn, DaosError> {
        if let At::Epoch(epoch) = at {
            return Ok(Turn::Chosen(epoch));
        }
        self.automatic.begin(&self.objects).await?;
        let ticket = self.automatic.ticket();
        // Automatic writes are ordered by when they are called, not by when they arrive.
        self.automatic.advance();
        Ok(Turn::Automatic(ticket))
    }

    /// Lets automatic writes go where they may, after a target has refused one: somebody else has committed that epoch.
    #[boxed]
    pub(crate) async fn overtaken(&self) -> Result<(), DaosError> {
        let mut held = self.handle.epoch_query().await?.lhe;
        if held == Epoch::MAX {
            held = self.handle.hold(Epoch::ZERO).await?.lhe;
        }
        self.automatic.begin_at(held);
        Ok(())
    }
}

/// The right to write into an epoch.
pub(crate) enum Turn {
    Chosen(Epoch),
    Automatic(Ticket),
}

impl Turn {
    pub(crate) fn epoch(&self) -> Epoch {
        match self {
            Self::Chosen(epoch) => *epoch,
            Self::Automatic(ticket) => ticket.epoch(),
        }
    }
}

/// Epoch of a read.
pub(crate) fn read_epoch(at: At) -> Epoch {
    match at {
        At::Epoch(epoch) => epoch,
        At::Auto => Epoch::MAX,
    }
}
