//! Containers of a pool: made, opened, closed, destroyed.

use std::{ops::Bound, rc::Rc};

use daos_dsm::{
    access::{Acl, Capabilities, Ownership, Resource},
    alias::{alias_of, candidates},
    epochs::EpochState,
    levels::Levels,
    rpc::{
        container,
        control::{
            ContainerCreate, ContainerKind, ContainerLookup, ContainerOpen, ContainerOpened,
            ContainerProperties, ContainerQuery, ContainerQueryReply, HandlesClosed, Name, PropertiesSet,
            SetAcl, SnapshotEntry, SnapshotList, SnapshotListRequest, page,
        },
        history::CONFINED,
        quotas::QuotaSubject,
        target::{HandleInfo, Order},
    },
};
use daos_types::{Cookie, Epoch, EpochRange};
use daos_xstream::{Bug, Env, Rng, rpc::Status};
use uuid::Uuid;

use super::{
    Ask, PoolService, Targets, answer,
    command::{Command, Open},
    state::{Missed, PoolState},
};
use crate::{
    rdb::{
        is_reserved,
        records::{self, ContainerRecord, HandleFlags},
    },
    refusal::{Refusal, reserved},
};

impl<E: Env> PoolService<E> {
    pub async fn container(self: &Rc<Self>, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        match ask.procedure {
            container::CREATE | container::CREATE_LEVELLED | container::CREATE_COPY => {
                answer(&self.container_create(ask).await?)
            }
            container::DESTROY => answer(&self.container_destroy(ask).await?),
            container::LOOKUP => answer(&self.container_lookup(ask).await?),
            container::OPEN => answer(&self.open(ask).await?.0),
            container::EXPORT => answer(&self.container_export(ask).await?),
            container::QUOTAS => answer(&Box::pin(self.container_quotas(ask)).await?),
            container::CREDIT => answer(&Box::pin(self.credit(ask)).await?),
            container::ORIGIN => answer(&self.container_origin(ask).await?),
            container::INFO => answer(&self.container_info(ask).await?),
            container::OPEN_LEVELLED | container::OPEN_CLAIMED | container::OPEN_WITH_MODE => {
                answer(&self.open(ask).await?)
            }
            container::SETTLE => answer(&Box::pin(self.settled_epoch(ask)).await?),
            container::SNAPSHOT_IDENTITY => answer(&self.snapshot_identity(ask).await?),
            container::COPY_GET | container::COPY_GET_WHOLE => answer(&self.copy_get(ask).await?),
            container::CLOCK_LOG => answer(&self.clock_reply(ask).await?),
            container::COPY_SET => answer(&self.copy_set(ask).await?),
            container::FORGET_NOTES => {
                let (pool, container) = self.claimed_container(ask)?;
                let order = Order::ForgetNotes { pool: pool.uuid, container };
                answer(&pool.targets_for(container).tell(order).await?)
            }
            container::CLOSE => match self.pool_of(ask.handle, &ask.responder) {
                Ok(pool) => answer(&self.close(&pool, ask.handle).await?),
                // It was closed, and the reply was lost.
                Err(refusal) if refusal.status == Status::BAD_HANDLE => {
                    answer(&self.closed_before(ask.handle).await?)
                }
                Err(refusal) => Err(refusal),
            },
            container::QUERY => answer(&self.container_query(ask).await?),
            container::RECOUNT => {
                let (pool, container) = self.open_container(ask, Capabilities::WRITE)?;
                let order = match self.has_feature_level(2)? {
                    true => Order::Recount { pool: pool.uuid, container },
                    false => Order::ContainerSpace { pool: pool.uuid, container },
                };
                let _place = self.slow_order_place(ask, &pool).await?;
                answer(&pool.targets_for(container).sum_held(order).await?)
            }
            container::EPOCH_COMMIT => answer(&self.commit(ask).await?),
            container::SNAPSHOT_LIST => {
                let request: SnapshotListRequest = ask.body()?;
                let (pool, container) = self.open_container(ask, Capabilities::READ)?;
                let (snapshots, more) = {
                    let mut tables = pool.tables.borrow_mut();
                    let after = request.after.map_or(Bound::Unbounded, Bound::Excluded);
                    let rest = tables.container(container)?.snapshots.range((after, Bound::Unbounded));
                    let entry = |(epoch, record): (&Epoch, &records::SnapshotRecord)| SnapshotEntry {
                        epoch: *epoch,
                        name: record.name.clone(),
                        scheduled: record.scheduled.is_some(),
                    };
                    page(rest.map(entry), ask.responder.body_bytes_max())
                };
                pool.rdb.settled().await?;
                answer(&SnapshotList { snapshots, more })
            }
            container::RIGHT_TO_CACHE => answer(&self.right_to_cache(ask).await?),
            container::SNAPSHOT_CREATE => answer(&self.snapshot_create(ask).await?),
            container::PROPERTIES_SET => {
                let set: PropertiesSet = ask.body()?;
                let (pool, container) = self.open_container(ask, Capabilities::SET_PROPERTIES)?;
                let changes_quota = set.quota.is_some();
                let mut _drained = None;
                if let Some(quota) = set.quota {
                    pool.tables.borrow().container_ownership(ask.handle, Capabilities::SET_ACL)?;
                    _drained = Some(self.drain_credits(&pool, QuotaSubject::Container(container)).await?);
                    self.check_quota(&pool, container, quota).await?;
                    self.admit(ask)?;
                }
                self.apply_once(ask, &pool, set.request, &Command::Properties { container, set })?;
                pool.rdb.settled().await?;
                self.rescheduled.notify_one();
                if changes_quota {
                    self.take_back_allowances(&pool, container).await?;
                }
                answer(&pool.targets().tell(Order::HistoryChanged { pool: pool.uuid, container }).await?)
            }
            container::GET_ACL | container::ACL_TO_EDIT => {
                let needed = if ask.procedure == container::GET_ACL {
                    Capabilities::GET_ACL
                } else {
                    Capabilities::SET_ACL
                };
                let (pool, _) = self.open_container(ask, Capabilities::NONE)?;
                let ownership = pool.tables.borrow().container_ownership(ask.handle, needed)?.0.clone();
                pool.rdb.settled().await?;
                answer(&ownership)
            }
            container::SET_ACL => {
                let SetAcl { acl, request } = ask.body()?;
                let (pool, _) = self.open_container(ask, Capabilities::NONE)?;
                self.apply_once(ask, &pool, request, &Command::ContainerAcl { asking: ask.handle, acl })?;
                answer(&pool.rdb.settled().await?)
            }
            container::SWAP_ACL => {
                self.open_container(ask, Capabilities::NONE)?;
                answer(&self.swap_acl(ask, Resource::Container).await?)
            }
            container::SET_OWNER => answer(&self.set_owner(ask).await?),
            container::ATTRIBUTES_SET => {
                let (pool, container) = self.open_container(ask, Capabilities::WRITE)?;
                answer(&self.attributes_set(ask, &pool, Some(container)).await?)
            }
            container::ATTRIBUTES_GET => {
                let (pool, container) = self.open_container(ask, Capabilities::READ)?;
                answer(&self.attributes_get(ask, &pool, Some(container)).await?)
            }
            container::CLOSE_OTHERS => {
                let (pool, container) = self.open_container(ask, Capabilities::WRITE)?;
                let others = pool.tables.borrow().others_of_user(container, ask.handle);
                let close_all = async {
                    for other in others {
                        self.close(&pool, other).await?;
                    }
                    Ok(())
                };
                self.work_once(ask, &pool, close_all).await?;
                answer(&self.settled_state(&pool, container, ask.handle).await?)
            }
            container::HANDLES_CLOSED => answer(&self.handles_closed(ask).await?),
            procedure => {
                let (pool, container) = self.epochs(ask, procedure).await?;
                answer(&self.settled_state(&pool, container, ask.handle).await?)
            }
        }
    }

    async fn handles_closed(&self, ask: &Ask<E>) -> Result<HandlesClosed, Refusal> {
        let HandlesClosed { mut handles } = ask.body()?;
        let (pool, container) = self.open_container(ask, Capabilities::READ)?;
        // A client stores its alias once that counts as open. A leader of the last release would then break its locks.
        let knows_aliases = self.has_feature_level(2)?;
        handles.retain(|name| {
            let tables = pool.tables.borrow();
            !tables.container_of.range(candidates(*name)).any(|(handle, open_for)| {
                *open_for == container && (handle == name || knows_aliases && alias_of(*handle) == *name)
            })
        });
        pool.rdb.settled().await?;
        Ok(HandlesClosed { handles })
    }

    /// The pool and container of the handle that a request is made with.
    pub(super) fn open_container(
        &self,
        ask: &Ask<E>,
        needed: Capabilities,
    ) -> Result<(Rc<PoolState<E>>, Uuid), Refusal> {
        let pool = self.pool_of(ask.handle, &ask.responder)?;
        let container = pool.tables.borrow().container_handle(ask.handle, needed)?;
        Ok((pool, container))
    }

    /// Epochs as the handle sees them, once they are settled.
    async fn settled_state(
        &self,
        pool: &PoolState<E>,
        container: Uuid,
        handle: Uuid,
    ) -> Result<EpochState, Refusal> {
        // Taken first: what is told is settled then, and what comes later is not told.
        let state = self.epochs_of(pool, container, handle)?;
        pool.rdb.settled().await?;
        Ok(state)
    }

    /// Epochs as the handle sees them. Those of a timed container commit themselves.
    fn epochs_of(&self, pool: &PoolState<E>, container: Uuid, handle: Uuid) -> Result<EpochState, Refusal> {
        let mut tables = pool.tables.borrow_mut();
        let state = tables.container(container)?;
        let epochs = state.epochs.query(handle)?;
        if state.settings.kind == ContainerKind::Transactional {
            return Ok(epochs);
        }
        let (hce, lre) = (Epoch(self.epoch_now().0.saturating_sub(1)), state.ages.oldest());
        Ok(EpochState {
            hce,
            lhe: Epoch::MAX,
            lre,
            container_hce: hce,
            container_lre: lre,
            interrupted: false,
        })
    }

    async fn container_create(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let request: ContainerCreate = ask.body()?;
        unless_reserved(&Name::Uuid(request.uuid))?;
        if request.uuid.is_nil() || request.properties.layout.len() > 64 {
            return Err(Refusal::new(Status::INVALID, "a container needs a UUID and a short layout"));
        }
        let pool = self.pool_of(ask.handle, &ask.responder)?;
        pool.tables.borrow().unless_read_only()?;
        let levels = self.levels_of_new(ask, &pool, request.properties.rd_fac)?;
        let owner = pool.tables.borrow().pool_handle(ask.handle, Capabilities::CREATE_CONTAINER)?.identity;
        let acl = request.acl.unwrap_or_else(Acl::initial);
        let span = pool.tables.borrow().map.widest_span();
        let span = if ask.procedure == container::CREATE_COPY { span | CONFINED } else { span };
        let (properties, settings) =
            records::split(ContainerProperties { span, ..request.properties }, levels);
        let record =
            ContainerRecord { label: request.label, ownership: Ownership { owner, acl }, properties };
        let create = Command::Create { container: request.uuid, record, settings };
        self.apply_once(ask, &pool, request.request, &create)?;
        pool.rdb.settled().await
    }

    async fn container_lookup(&self, ask: &Ask<E>) -> Result<Uuid, Refusal> {
        let request: ContainerLookup = ask.body()?;
        let pool = self.pool_of(ask.handle, &ask.responder)?;
        pool.tables.borrow().pool_handle(ask.handle, Capabilities::READ)?;
        let named = pool.tables.borrow().container_named(&request.container);
        pool.rdb.settled().await?;
        named.ok_or_else(|| no_container(&request.container))
    }

    async fn open(&self, ask: &Ask<E>) -> Result<(ContainerOpened, Option<Levels>), Refusal> {
        let (request, force, mode): (ContainerOpen, _, _) = match ask.procedure {
            container::OPEN_CLAIMED => ask.body().map(|(request, force)| (request, Some(force), None))?,
            container::OPEN_WITH_MODE => ask.body().map(|(request, mode)| (request, None, Some(mode)))?,
            _ => (ask.body()?, None, None),
        };
        let pool = self.pool_of(request.pool_handle, &ask.responder)?;
        if ask.handle.is_nil() {
            return Err(Refusal::new(Status::INVALID, "a handle needs a UUID"));
        }
        if force.is_some() && !request.capabilities.permits(Capabilities::WRITE) {
            return Err(Refusal::new(Status::NOT_PERMITTED, "only a writer can claim a container"));
        }
        unless_reserved(&request.container)?;
        let named = pool.tables.borrow().container_named(&request.container);
        pool.tables.borrow().pool_handle(request.pool_handle, Capabilities::READ)?;
        let Some(container) = named else {
            // That it was destroyed may not be for good yet.
            pool.rdb.settled().await?;
            return Err(no_container(&request.container));
        };
        let records::ContainerSettings { levels, span, .. } =
            pool.tables.borrow_mut().container(container)?.settings;
        if (levels.is_some() || span & CONFINED != 0) && ask.procedure == container::OPEN {
            let text =
                "the container was made with a newer release; update this client's library and programs";
            return Err(Refusal::new(Status::BAD_PROTOCOL, text));
        }
        if request.capabilities.permits(Capabilities::WRITE) {
            pool.tables.borrow().unless_read_only()?;
        }
        let flags = HandleFlags::new(request.shared, request.hold);
        let (capabilities, flags) = match mode {
            Some(mode) => (
                Box::pin(self.prepare_mode(ask, (&pool, container), &request, mode)).await?,
                flags.with_mode(mode),
            ),
            None => (request.capabilities, flags),
        };
        self.unless_taken(ask.handle, pool.uuid, Some(container))?;
        let open = Open {
            handle: ask.handle,
            container,
            pool_handle: request.pool_handle,
            capabilities,
            exempt: self.granted_by_export(&pool.tables.borrow(), request.pool_handle, container),
            beside: mode.and_then(|mode| mode.beside),
            flags: if force.is_some() { flags.claimed() } else { flags },
            force: force == Some(true),
            // Not a number that a client could guess: it selects what a discard removes.
            cookie: Cookie(self.env.rng().next_u64() | 2),
        };
        Self::unless_gone(&ask.responder)?;
        self.apply(&pool, &Command::Open(open))?;
        self.used(&pool, ask.handle, &ask.responder);
        pool.rdb.settled().await?;
        self.wait_for_caches(&pool, container, ask.handle).await?;
        let told = self.tell_handle(&pool, ask.handle).await;
        if told.as_ref().is_err_and(|refusal| refusal.status == Status::BAD_HANDLE) {
            // It was closed before, and this is a late repetition. Nobody would close it again.
            self.close(&pool, ask.handle).await?;
        }
        told?;
        let rd_fac = pool.rd_fac();
        let properties = pool.tables.borrow_mut().container(container)?.properties(rd_fac);
        let epochs = self.settled_state(&pool, container, ask.handle).await?;
        let (_, open) = pool.tables.borrow().open_handle(ask.handle)?;
        Ok((ContainerOpened { uuid: container, properties, epochs, capabilities: open.capabilities }, levels))
    }

    /// Tells every target what it has to know of a handle.
    pub(super) async fn tell_handle(&self, pool: &PoolState<E>, handle: Uuid) -> Result<(), Refusal> {
        let info = pool.tables.borrow().info(pool.uuid, handle)?;
        self.tell(pool, info).await
    }

    /// Tells every target this.
    pub(super) async fn tell(&self, pool: &PoolState<E>, info: HandleInfo) -> Result<(), Refusal> {
        pool.targets().tell(Order::HandleInstall(info)).await
    }

    /// Closes a handle, whether its owner asks for it or it is evicted: no target takes it any more, then what it did not
    /// commit is discarded, then it is gone. A crash in between leaves it open, to be closed again. A failure in between
    /// leaves a handle that can only be closed, which is tried again until it succeeds.
    ///
    /// Nobody waits for an engine that is not there. That one gives up what the handle wrote before it serves again, whoever leads then.
    /// Until then there is a record of the handle.
    pub(super) async fn close(&self, pool: &Rc<PoolState<E>>, handle: Uuid) -> Result<(), Refusal> {
        let open = pool.tables.borrow().container_of.get(&handle).copied();
        let Some(container) = open else { return pool.rdb.settled().await };
        let (info, range, first) = {
            let tables = &mut *pool.tables.borrow_mut();
            let state = tables.container(container)?;
            let is_left = state.handles.get(&handle).is_some_and(|open| open.flags.is_left());
            // Who holds nothing has written nothing that is not committed.
            let range = match is_left || state.epochs.handle(handle)?.lhe.is_some() {
                true => state.epochs.uncommitted(handle)?,
                false => EpochRange { low: Epoch::MAX, high: Epoch::ZERO },
            };
            if state.handles.get(&handle).is_some_and(|open| open.closing) {
                return Err(Refusal::new(Status::TRY_AGAIN, "the handle is being closed"));
            }
            let info = tables.info_of_any(pool.uuid, handle)?;
            let mut first = true;
            if let Some(open) = tables.container(container)?.handles.get_mut(&handle) {
                open.closing = true;
                first = !open.revoked;
            }
            (info, range, first)
        };
        let result = self.close_everywhere(pool, &info, range).await;
        if result.is_err()
            && let Ok(state) = pool.tables.borrow_mut().container(info.container)
            && let Some(open) = state.handles.get_mut(&handle)
        {
            open.closing = false;
            // Whoever asked may not come back. The sweep does, at intervals of its own from the second time on.
            if first {
                self.lost.notify_one();
            }
        }
        result
    }

    async fn close_everywhere(
        &self,
        pool: &Rc<PoolState<E>>,
        info: &HandleInfo,
        range: EpochRange,
    ) -> Result<(), Refusal> {
        let (info, handle) = (*info, info.handle);
        if let Some(open) = pool.tables.borrow_mut().container(info.container)?.handles.get_mut(&handle) {
            open.revoked = true;
        }
        if !self.env.planted(Bug::SkippedRevocation) {
            pool.targets().tell(Order::HandleRevoke { handle }).await?;
        }
        let is_timed = info.kind == ContainerKind::Timed;
        let HandleInfo { container, cookie, .. } = info;
        if !(range.is_empty() || is_timed || self.env.planted(Bug::SkippedDiscard)) {
            let discard = Order::Discard { pool: pool.uuid, container, cookie, range };
            let all_know = pool.targets_for(container).tell_those_there(discard).await?;
            if !all_know && !self.env.planted(Bug::ForgottenAbsence) {
                self.apply(pool, &Command::Leave { container, handle })?;
                pool.committed.notify_all();
                // The engine may be back by now.
                self.lost.notify_one();
                return pool.rdb.settled().await;
            }
        }
        let removal = self.apply(pool, &Command::Close { container, handle })?;
        pool.rdb.settled().await?;
        if let Some(removal) = removal {
            pool.tables.borrow_mut().removal_settled(removal);
        }
        pool.committed.notify_all();
        Ok(())
    }

    pub(super) async fn discard_everywhere(
        &self,
        state: &PoolState<E>,
        info: &HandleInfo,
        range: EpochRange,
    ) -> Result<(), Refusal> {
        // What was acknowledged in a timed container is there for good, whoever wrote it.
        if range.is_empty() || info.kind == ContainerKind::Timed {
            return Ok(());
        }
        let HandleInfo { pool, container, cookie, .. } = *info;
        state.targets_for(container).tell(Order::Discard { pool, container, cookie, range }).await
    }

    /// Has targets that were away give up what handles had written, and not committed, that were closed meanwhile.
    pub async fn discard_missed(
        &self,
        state: &PoolState<E>,
        back: &Targets<E>,
        missed: &[Missed],
    ) -> Result<(), Refusal> {
        for &(container, cookie, range) in missed {
            back.tell(Order::Discard { pool: state.uuid, container, cookie, range }).await?;
        }
        Ok(())
    }

    async fn container_query(&self, ask: &Ask<E>) -> Result<ContainerQueryReply, Refusal> {
        let request: ContainerQuery = ask.body()?;
        let (pool, container) = self.open_container(ask, Capabilities::GET_PROPERTIES)?;
        let space = match request.space {
            true => Some(self.held(&pool, container).await?),
            false => None,
        };
        let epochs = self.epochs_of(&pool, container, ask.handle)?;
        let rd_fac = pool.rd_fac();
        let reply = {
            let mut tables = pool.tables.borrow_mut();
            let state = tables.container(container)?;
            ContainerQueryReply {
                uuid: container,
                label: state.record.label.clone(),
                owner: state.record.ownership.owner,
                properties: state.properties(rd_fac),
                epochs,
                handles: state.handles.len() as u64,
                snapshots: state.snapshots.len() as u64,
                schedule: state.schedule,
                space,
            }
        };
        pool.rdb.settled().await?;
        Ok(reply)
    }
}

pub(super) fn no_container(name: &Name) -> Refusal {
    let message = format!("the pool has no container {name}; daos container list shows its own");
    Refusal::new(Status::NOT_FOUND, message)
}

/// Refuses what clients ask of the container that holds the pool's metadata.
pub(super) fn unless_reserved(name: &Name) -> Result<(), Refusal> {
    match name {
        Name::Uuid(uuid) if is_reserved(*uuid) => Err(reserved()),
        _ => Ok(()),
    }
}
