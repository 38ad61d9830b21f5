//! An open container: its epochs, snapshots and attributes.

use std::{
    cell::Cell,
    convert::Infallible,
    mem::take,
    pin::{Pin, pin},
    rc::Rc,
};

use daos_types::{Epoch, EpochRange};
use daos_xstream::{Either, Env, boxed, race, rpc::Status};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::{Caller, DsmError, ObjectIo, PoolHandle, new_uuid};
use crate::{
    access::{Acl, Capabilities, Identity, Ownership},
    alias::alias_of,
    epochs::EpochState,
    levels::Levels,
    rpc::{
        clients::ClientName,
        container,
        control::{
            self, AttributesGet, AttributesReply, AttributesSet, ContainerKind, ContainerOpen,
            ContainerOpened, ContainerProperties, ContainerQuery, ContainerQueryReply, ContainerSpace,
            EpochCommit, EpochDiscard, EpochRequest, HandlesClosed, Label, Name, PropertiesSet, SetAcl,
            SetOwner, SnapshotCreate, SnapshotEntry, SnapshotList, SnapshotListRequest, SwapAcl,
        },
        handles::{ContainerInfo, OpenMode, OpenTerms, Origin, Standing},
        module,
    },
};

mod copies;
mod credits;
mod failed_opens;
mod quotas;
mod resuming;
mod times;
mod witnesses;

use copies::View;
use resuming::Resumption;
use witnesses::Witnesses;

/// Names of attributes that one request carries: as many as always fit.
const NAMES_PER_REQUEST: usize = 6;

/// How a container is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenOptions {
    /// What the handle shall permit.
    pub capabilities: Capabilities,
    /// Hold the first epoch that can be held in the same step: for writers that do not choose epochs. They write in
    /// [`ContainerHandle::held`], and [`commit`](ContainerHandle::commit) it.
    pub hold: bool,
    /// Other processes will use the handle: it outlives the connection that opened it, until it is closed or evicted.
    pub shared: bool,
}

impl OpenOptions {
    /// For reading.
    pub const READ: Self = Self { capabilities: Capabilities::READ, hold: false, shared: false };
    /// For reading and writing in epochs that the caller chooses and holds.
    pub const WRITE: Self =
        Self { capabilities: Capabilities::READ.with(Capabilities::WRITE), hold: false, shared: false };
    /// For reading and writing in whatever epoch comes next.
    pub const NO_TRANSACTION: Self = Self { hold: true, ..Self::WRITE };
}

/// Which request opens a handle.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Opening {
    Plain,
    Claimed { force: bool },
    WithMode(OpenMode),
}

/// An open handle of a container. Clones are the same handle.
///
/// Dropping it does not close it: [`close`](Self::close) does, and so does the end of the process. What it has written
/// and not committed by then is gone.
pub struct ContainerHandle<E: Env>(Rc<Inner<E>>);

struct Inner<E: Env> {
    pool: PoolHandle<E>,
    /// The UUID with which it was opened.
    id: Uuid,
    /// Its UUID now.
    handle: Cell<Uuid>,
    user: Identity,
    resumption: Resumption,
    container: Uuid,
    properties: ContainerProperties,
    levels: Option<Levels>,
    capabilities: Capabilities,
    held: Cell<Epoch>,
    /// Of a handle that another process has opened: the caller's lost connections when its pool handle was used last.
    losses: Option<Cell<u64>>,
    view: Cell<View>,
    /// The task that runs stores gathered changes.
    stores_gathered: Cell<bool>,
    witnesses: Witnesses,
}

impl<E: Env> Clone for ContainerHandle<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// What another process needs to use the handle. The container's optional [`Levels`] and the handle's user follow.
#[derive(Serialize, Deserialize)]
struct Global {
    handle: Uuid,
    container: Uuid,
    properties: ContainerProperties,
    capabilities: Capabilities,
    held: Epoch,
}

impl<E: Env> ContainerHandle<E> {
    pub(super) async fn open(
        pool: PoolHandle<E>,
        container: Name,
        options: OpenOptions,
        opening: Opening,
    ) -> Result<Self, DsmError> {
        let handle = new_uuid(pool.caller().env());
        let OpenOptions { capabilities, hold, shared } = options;
        let request = ContainerOpen { pool_handle: pool.handle(), container, capabilities, hold, shared };
        let mode = if let Opening::WithMode(mode) = opening { Some(mode) } else { None };
        let opened = async {
            let (opened, levels, standing): (ContainerOpened, Option<Levels>, Option<Standing>) =
                match opening {
                    Opening::Claimed { force } => {
                        let request = (&request, force);
                        let (opened, levels) = pool
                            .call_with(handle, module::CONTAINER, container::OPEN_CLAIMED, &request)
                            .await?;
                        (opened, levels, None)
                    }
                    Opening::Plain | Opening::WithMode(_) => {
                        let as_administrator = pool.caller().config().as_administrator;
                        let request = (&request, OpenTerms { mode, resumes: None, as_administrator });
                        let (opened, levels, standing) =
                            pool.call_with(handle, module::CONTAINER, container::OPEN, &request).await?;
                        (opened, levels, Some(standing))
                    }
                };
            if levels.is_some_and(|levels| !pool.map().has_level(levels.of(0))) {
                pool.refresh_map().await?;
            }
            Ok((opened, levels, standing))
        };
        let (opened, levels, standing) = match opened.await {
            Ok(opened) => opened,
            Err(error) => {
                failed_opens::close_failed_open(pool, handle);
                return Err(error);
            }
        };
        let config = pool.caller().config();
        Ok(Self(Rc::new(Inner {
            user: standing.map_or(config.identity, |standing| standing.user),
            resumption: Resumption::of(options, mode, standing.filter(|_| config.resumes)),
            pool,
            id: handle,
            handle: Cell::new(handle),
            container: opened.uuid,
            view: Cell::new(if matches!(opening, Opening::Claimed { .. }) {
                View::Present
            } else {
                View::of(&opened.properties)
            }),
            properties: opened.properties,
            levels,
            capabilities: opened.capabilities,
            held: Cell::new(opened.epochs.lhe),
            losses: None,
            stores_gathered: Cell::new(false),
            witnesses: Witnesses::default(),
        })))
    }

    /// Packs the handle, so that another process of the group can use it. It should have been opened as
    /// [shared](OpenOptions::shared), or it ends with the process that opened it.
    pub fn local_to_global(&self) -> Vec<u8> {
        let mut bytes = control::encode(&Global {
            handle: self.handle(),
            container: self.0.container,
            properties: self.0.properties.clone(),
            capabilities: self.0.capabilities,
            held: self.held(),
        });
        bytes.extend(control::encode(&(self.0.levels, self.0.user)));
        bytes
    }

    /// Rebuilds a handle that another process has packed.
    pub fn global_to_local(pool: PoolHandle<E>, bytes: &[u8]) -> Result<Self, DsmError> {
        // A mount of release 0.4.0 hands its handle over without a user, and with its levels if it has some.
        let own = pool.caller().config().identity;
        let (Global { handle, container, properties, capabilities, held }, levels, user) =
            control::decode(bytes)
                .or_else(|_| control::decode(bytes).map(|(global, levels)| (global, Some(levels), own)))
                .or_else(|_| control::decode(bytes).map(|global| (global, None, own)))?;
        let (held, losses) = (Cell::new(held), Some(Cell::new(pool.caller().losses())));
        let view = Cell::new(View::of(&properties));
        Ok(Self(Rc::new(Inner {
            pool,
            id: handle,
            handle: Cell::new(handle),
            user,
            resumption: Resumption::never(),
            container,
            properties,
            levels,
            capabilities,
            held,
            losses,
            view,
            stores_gathered: Cell::new(false),
            witnesses: Witnesses::default(),
        })))
    }

    /// Closes the handle. What it did not commit is discarded.
    pub async fn close(self) -> Result<(), DsmError> {
        let _no_resumption = self.0.resumption.end().await;
        self.call(container::CLOSE, &()).await
    }

    /// Closes all other handles that the same user has of the container.
    pub async fn close_others(&self) -> Result<EpochState, DsmError> {
        let state = self.change_epochs(container::CLOSE_OTHERS, self.0.pool.new_request(), &()).await?;
        self.0.resumption.note_own_eviction();
        Ok(state)
    }

    /// The handle's UUID. It gets another one when it is resumed.
    #[inline]
    pub fn handle(&self) -> Uuid {
        self.0.handle.get()
    }

    /// The UUID with which it was opened.
    pub fn id(&self) -> Uuid {
        self.0.id
    }

    /// Its user, as the engines know that user.
    pub fn user(&self) -> Identity {
        self.0.user
    }

    /// The container.
    pub fn container(&self) -> Uuid {
        self.0.container
    }

    /// What the container is for.
    pub fn properties(&self) -> &ContainerProperties {
        &self.0.properties
    }

    /// What decides about the [level](crate::levels) of its objects. `None`: all lie in the pool's usual vpools.
    pub fn levels(&self) -> Option<Levels> {
        self.0.levels
    }

    /// The level of its objects whose class survives so many failures.
    pub fn level_of(&self, failures: u8) -> u8 {
        self.0.levels.map_or(0, |levels| levels.of(failures))
    }

    /// Returns when the pool has the vpools of a level.
    pub(super) async fn make_level(&self, level: u8) -> Result<(), DsmError> {
        self.call(container::LEVEL_MAKE, &level).await
    }

    /// What the handle permits.
    pub fn capabilities(&self) -> Capabilities {
        self.0.capabilities
    }

    /// The pool handle that it was opened with.
    pub fn pool(&self) -> &PoolHandle<E> {
        &self.0.pool
    }

    /// Objects of single targets, through this handle.
    pub fn objects(&self) -> ObjectIo<E> {
        ObjectIo::new(self.clone())
    }

    /// The lowest epoch that this handle holds, as far as this process knows: the one to write in.
    /// [`Epoch::MAX`] if it holds nothing.
    pub fn held(&self) -> Epoch {
        self.0.held.get()
    }

    /// Properties and counts.
    pub async fn query(&self) -> Result<ContainerQueryReply, DsmError> {
        self.ask(ContainerQuery { space: false }).await
    }

    /// The same, with the space that the container takes.
    pub async fn query_with_space(&self) -> Result<ContainerQueryReply, DsmError> {
        self.ask(ContainerQuery { space: true }).await
    }

    /// That space alone, with the history counted now, as far as two seconds allow. Needs permission `w`.
    pub async fn recount(&self) -> Result<ContainerSpace, DsmError> {
        self.call(container::RECOUNT, &()).await
    }

    /// The client of each handle with one of these aliases. `None`: that handle is closed.
    pub async fn holders(&self, aliases: &[Uuid]) -> Result<Vec<Option<ClientName>>, DsmError> {
        /// So many names fit into a message.
        const AT_ONCE: usize = 8;
        let mut clients = Vec::new();
        for some in aliases.chunks(AT_ONCE) {
            clients.extend(self.call::<_, Vec<Option<ClientName>>>(container::HOLDERS, &some).await?);
        }
        Ok(clients)
    }

    /// What history has gone for lack of space. It asks all targets. Needs permission `t`.
    pub async fn reach(&self) -> Result<crate::rpc::cuts::HistoryReach, DsmError> {
        self.call(container::REACH, &()).await
    }

    async fn ask(&self, query: ContainerQuery) -> Result<ContainerQueryReply, DsmError> {
        let reply: ContainerQueryReply = self.call(container::QUERY, &query).await?;
        self.0.held.set(reply.epochs.lhe);
        Ok(reply)
    }

    /// The epochs as this handle sees them. Also tells the service that its owner lives.
    pub async fn epoch_query(&self) -> Result<EpochState, DsmError> {
        self.epochs(container::EPOCH_QUERY, &()).await
    }

    /// Holds `epoch`, or the first above the committed ones if that is later, and all above it; the result tells which.
    /// Writes below it, of this handle, are discarded. [`Epoch::MAX`] holds nothing any more.
    pub async fn hold(&self, epoch: Epoch) -> Result<EpochState, DsmError> {
        self.change_epochs(container::EPOCH_HOLD, 0, &EpochRequest { epoch }).await
    }

    /// Moves the lowest referenced epoch forward, at most to the container's highest committed one.
    pub async fn slip(&self, epoch: Epoch) -> Result<EpochState, DsmError> {
        self.epochs(container::EPOCH_SLIP, &EpochRequest { epoch }).await
    }

    /// Returns once every acknowledged write up to `epoch` survives any crash.
    pub async fn flush(&self, epoch: Epoch) -> Result<EpochState, DsmError> {
        self.epochs(container::EPOCH_FLUSH, &EpochRequest { epoch }).await
    }

    /// Forgets what this handle has written and not committed in `range`.
    pub async fn discard(&self, range: EpochRange) -> Result<EpochState, DsmError> {
        self.change_epochs(container::EPOCH_DISCARD, 0, &EpochDiscard { range }).await
    }

    /// Commits what this handle has written up to `epoch` and [flushed](Self::flush) before.
    pub async fn commit(&self, epoch: Epoch) -> Result<EpochState, DsmError> {
        let states = Self::commit_all(&self.0.pool, &[(self, epoch)]).await?;
        states.first().copied().ok_or(DsmError::BadReply(crate::rpc::Malformed("no state")))
    }

    /// Commits on several handles of containers of one pool: all or none.
    #[boxed]
    pub async fn commit_all(
        pool: &PoolHandle<E>,
        commits: &[(&Self, Epoch)],
    ) -> Result<Vec<EpochState>, DsmError> {
        let pairs = commits.iter().map(|(handle, epoch)| (handle.handle(), *epoch)).collect();
        let request = EpochCommit { commits: pairs };
        let first = commits.first().ok_or_else(|| DsmError::Invalid("nothing to commit".to_owned()))?.0;
        let states: Vec<EpochState> =
            pool.call_with(first.handle(), module::CONTAINER, container::EPOCH_COMMIT, &request).await?;
        for ((handle, _), state) in commits.iter().zip(&states) {
            handle.0.held.set(state.lhe);
        }
        Ok(states)
    }

    /// Waits until `epoch` is committed in the container, however long it takes, unless nobody is there.
    pub async fn wait(&self, epoch: Epoch) -> Result<EpochState, DsmError> {
        loop {
            match self.epochs(container::EPOCH_WAIT, &EpochRequest { epoch }).await {
                // Here or there: the service lets nobody wait for ever. But it has to be there.
                Err(error) if error.status() == Status::TIMED_OUT => drop(self.epoch_query().await?),
                done => return done,
            }
        }
    }

    /// Takes a snapshot of a committed epoch, or with [`EPOCH_NOW`](crate::rpc::object::EPOCH_NOW) of the present state.
    /// Returns its epoch.
    pub async fn snapshot_create(&self, epoch: Epoch) -> Result<Epoch, DsmError> {
        self.snapshot_create_named(epoch, None).await
    }

    /// The same, with a name that no other snapshot of the container has.
    pub async fn snapshot_create_named(&self, epoch: Epoch, name: Option<Label>) -> Result<Epoch, DsmError> {
        let request = self.0.pool.new_request();
        self.change(container::SNAPSHOT_CREATE, request, &SnapshotCreate { epoch, name, request }).await
    }

    /// Gives a snapshot up.
    pub async fn snapshot_destroy(&self, epoch: Epoch) -> Result<EpochState, DsmError> {
        self.change_epochs(container::SNAPSHOT_DESTROY, self.0.pool.new_request(), &EpochRequest { epoch })
            .await
    }

    /// Epochs of the snapshots, oldest first.
    pub async fn snapshots(&self) -> Result<Vec<Epoch>, DsmError> {
        Ok(self.snapshot_list().await?.into_iter().map(|snapshot| snapshot.epoch).collect())
    }

    /// The snapshots, oldest first.
    pub async fn snapshot_list(&self) -> Result<Vec<SnapshotEntry>, DsmError> {
        let mut snapshots: Vec<SnapshotEntry> = Vec::new();
        loop {
            let request = SnapshotListRequest { after: snapshots.last().map(|snapshot| snapshot.epoch) };
            let list: SnapshotList = self.call(container::SNAPSHOT_LIST, &request).await?;
            let advanced = !list.snapshots.is_empty();
            snapshots.extend(list.snapshots);
            if !list.more || !advanced {
                return Ok(snapshots);
            }
        }
    }

    /// The handle's [alias](crate::alias). It names the handle in records that others read, and to [`closed`](Self::closed).
    pub fn public_name(&self) -> Uuid {
        alias_of(self.handle())
    }

    /// Which of these handles of the same container are closed. None of those is ever open again.
    pub async fn closed(&self, handles: Vec<Uuid>) -> Result<Vec<Uuid>, DsmError> {
        let reply: HandlesClosed = self.call(container::HANDLES_CLOSED, &HandlesClosed { handles }).await?;
        Ok(reply.handles)
    }

    /// Owner and access control list.
    pub async fn get_acl(&self) -> Result<Ownership, DsmError> {
        self.call(container::GET_ACL, &()).await
    }

    /// The same for a user who may change the list, and so could grant themselves `a`.
    pub async fn acl_to_edit(&self) -> Result<Ownership, DsmError> {
        self.call(container::ACL_TO_EDIT, &()).await
    }

    /// Counts and times.
    pub async fn info(&self) -> Result<ContainerInfo, DsmError> {
        self.call(container::INFO, &()).await
    }

    /// The owner, and the stranger who has chosen owner or label.
    pub async fn origin(&self) -> Result<Origin, DsmError> {
        self.call(container::ORIGIN, &()).await
    }

    /// Replaces the access control list.
    pub async fn set_acl(&self, acl: Acl) -> Result<(), DsmError> {
        let request = self.0.pool.new_request();
        self.change(container::SET_ACL, request, &SetAcl { acl, request }).await
    }

    /// The same if the list is still `before`. False: nothing was changed.
    pub async fn swap_acl(&self, before: Acl, acl: Acl) -> Result<bool, DsmError> {
        let swap = SwapAcl { before, acl, request: self.0.pool.new_request() };
        self.change(container::SWAP_ACL, swap.request, &swap).await
    }

    /// Changes the owning user, group or both, and returns the new owner. Needs permission `o`.
    pub async fn set_owner(&self, uid: Option<u32>, gid: Option<u32>) -> Result<Identity, DsmError> {
        let request = self.0.pool.new_request();
        self.change(container::SET_OWNER, request, &SetOwner { uid, gid, request }).await
    }

    /// Whether S3 gateways serve the container.
    pub async fn is_exported(&self) -> Result<bool, DsmError> {
        self.call(container::EXPORT, &None::<bool>).await
    }

    /// Has S3 gateways serve the container, or ends that. Needs permission `A`.
    pub async fn set_exported(&self, is_exported: bool) -> Result<(), DsmError> {
        self.change(container::EXPORT, self.0.pool.new_request(), &Some(is_exported)).await.map(|_: bool| ())
    }

    /// Changes properties of the container.
    pub async fn properties_set(&self, set: &PropertiesSet) -> Result<(), DsmError> {
        let set = PropertiesSet { request: self.0.pool.new_request(), ..set.clone() };
        self.change(container::PROPERTIES_SET, set.request, &set).await
    }

    /// Whether the targets give the container's epochs.
    pub fn is_timed(&self) -> bool {
        self.0.properties.kind == ContainerKind::Timed
    }

    /// Sets attributes, or removes those whose value is `None`.
    pub async fn attributes_set(&self, attributes: Vec<(String, Option<Vec<u8>>)>) -> Result<(), DsmError> {
        let request = self.0.pool.new_request();
        self.change(container::ATTRIBUTES_SET, request, &AttributesSet { attributes, request }).await
    }

    /// The attributes of these names that are there, by name; of all names if none is given.
    pub async fn attributes_get(&self, names: Vec<String>) -> Result<Vec<(String, Vec<u8>)>, DsmError> {
        attributes(names, async |request: AttributesGet| self.call(container::ATTRIBUTES_GET, &request).await)
            .await
    }

    pub(super) fn caller(&self) -> &Caller<E> {
        self.0.pool.caller()
    }

    async fn epochs<Request: Serialize>(
        &self,
        procedure: u8,
        request: &Request,
    ) -> Result<EpochState, DsmError> {
        let state: EpochState = self.call(procedure, request).await?;
        self.0.held.set(state.lhe);
        Ok(state)
    }

    async fn change_epochs<Request: Serialize>(
        &self,
        procedure: u8,
        number: u64,
        request: &Request,
    ) -> Result<EpochState, DsmError> {
        let state: EpochState = self.change(procedure, number, request).await?;
        self.0.held.set(state.lhe);
        Ok(state)
    }

    /// See [`Caller::change`].
    async fn change<Request: Serialize, Answer: DeserializeOwned>(
        &self,
        procedure: u8,
        number: u64,
        request: &Request,
    ) -> Result<Answer, DsmError> {
        let mut may_repeat = true;
        loop {
            let handle = self.handle();
            let change = self.0.pool.change(handle, (module::CONTAINER, procedure), number, request);
            match self.keeping_pool_handle(pin!(change)).await {
                Err(error) if error.status() == Status::BAD_HANDLE && take(&mut may_repeat) => {
                    self.resume(handle, error).await?
                }
                outcome => return outcome,
            }
        }
    }

    async fn call<Request: Serialize, Answer: DeserializeOwned>(
        &self,
        procedure: u8,
        request: &Request,
    ) -> Result<Answer, DsmError> {
        let mut may_repeat = procedure != container::CLOSE;
        loop {
            let handle = self.handle();
            let call = self.0.pool.call_with(handle, module::CONTAINER, procedure, request);
            match self.keeping_pool_handle(pin!(call)).await {
                Err(error) if error.status() == Status::BAD_HANDLE && take(&mut may_repeat) => {
                    self.resume(handle, error).await?
                }
                outcome => return outcome,
            }
        }
    }

    /// Awaits a call, and uses the pool handle after each lost connection. The service would evict it, unless this handle was opened
    /// with it. A call can outlast the time of grace, so that cannot wait for its end.
    async fn keeping_pool_handle<T>(
        &self,
        call: Pin<&mut impl Future<Output = Result<T, DsmError>>>,
    ) -> Result<T, DsmError> {
        let Some(known) = &self.0.losses else { return call.await };
        let Either::First(answer) = race(call, self.use_pool_handle_after_losses(known)).await;
        if known.get() != self.caller().losses() && !matches!(answer, Err(DsmError::TimedOut { .. })) {
            self.use_pool_handle(known).await;
        }
        answer
    }

    #[boxed]
    async fn use_pool_handle_after_losses(&self, known: &Cell<u64>) -> Infallible {
        loop {
            self.caller().until_more_losses(known.get()).await;
            self.use_pool_handle(known).await;
        }
    }

    async fn use_pool_handle(&self, known: &Cell<u64>) {
        let losses = self.caller().losses();
        // Without an answer it is used again. The next call that needs the pool hears of any other trouble.
        if !matches!(self.0.pool.refresh_map().await, Err(DsmError::TimedOut { .. })) {
            known.update(|known| known.max(losses));
        }
    }
}

/// Asks for the attributes of these names, or for all, as many at once as fit.
pub(super) async fn attributes(
    mut names: Vec<String>,
    ask: impl AsyncFn(AttributesGet) -> Result<AttributesReply, DsmError>,
) -> Result<Vec<(String, Vec<u8>)>, DsmError> {
    names.sort_unstable();
    names.dedup();
    let mut found = Vec::new();
    let some: Vec<Vec<String>> = match names.is_empty() {
        true => vec![Vec::new()],
        false => names.chunks(NAMES_PER_REQUEST).map(<[String]>::to_vec).collect(),
    };
    for names in some {
        let mut after = None;
        loop {
            let reply = ask(AttributesGet { names: names.clone(), after }).await?;
            let Some((last, _)) = reply.attributes.last() else { break };
            after = Some(last.clone());
            found.extend(reply.attributes);
            if !reply.more {
                break;
            }
        }
    }
    Ok(found)
}
