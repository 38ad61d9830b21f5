//! Container handles are opened, and targets are told of those that they do not [ask for](super::askers).

use daos_dsm::{
    access::Capabilities,
    levels::Levels,
    rpc::{
        clients::{self, ClientName},
        container,
        control::{ContainerKind, ContainerOpen, ContainerOpened},
        handles::{OpenTerms, Standing},
        target::{HandleInfo, Order},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_types::Cookie;
use daos_xstream::{Env, Rng, rpc::Status};
use uuid::Uuid;

use super::{Handles, administrators::BACKING_UP};
use crate::{
    pool_service::{
        Ask,
        command::{Command, Open},
        state::{PoolState, Tables, no_container, unless_reserved},
    },
    records::HandleFlags,
};

/// The order that tells targets of a handle.
pub(super) fn installation(info: HandleInfo, client: Option<Box<ClientName>>) -> Order {
    client.map_or(Order::HandleInstall(info), |client| Order::HandleInstallOf(info, client))
}

impl<E: Env> Handles<E> {
    pub async fn open(&self, ask: &Ask<E>) -> Result<(ContainerOpened, Option<Levels>, Standing), Refusal> {
        let with_mode = |mode| OpenTerms { mode, ..OpenTerms::default() };
        let (request, force, OpenTerms { mode, resumes, as_administrator }): (ContainerOpen, _, _) =
            match ask.procedure {
                container::OPEN => ask.body().map(|(request, terms)| (request, None, terms))?,
                container::OPEN_CLAIMED => {
                    ask.body().map(|(request, force)| (request, Some(force), with_mode(None)))?
                }
                container::OPEN_WITH_MODE => {
                    ask.body().map(|(request, mode)| (request, None, with_mode(Some(mode))))?
                }
                _ => (ask.body()?, None, with_mode(None)),
            };
        let pool = self.pools.pool_of(request.pool_handle, &ask.responder)?;
        if ask.handle.is_nil() {
            return Err(Refusal::new(Status::INVALID, "a handle needs a UUID"));
        }
        if force.is_some() && !request.capabilities.permits(Capabilities::WRITE) {
            return Err(Refusal::new(Status::NOT_PERMITTED, "only a writer can claim a container"));
        }
        unless_reserved(&request.container)?;
        let named = pool.tables.borrow().container_named(&request.container);
        let client = pool
            .tables
            .borrow()
            .pool_handle(request.pool_handle, Capabilities::READ)?
            .client_name(request.pool_handle);
        self.blocks.check(&client)?;
        if as_administrator {
            self.check_backup(client.uid, mode.is_none() && !request.shared)?;
        }
        let Some(container) = named else {
            // That it was destroyed may not be for good yet.
            pool.rdb.settled().await?;
            return Err(no_container(&request.container));
        };
        let levels = pool.tables.borrow_mut().container(container)?.settings.levels;
        if request.capabilities.permits(Capabilities::WRITE) && !as_administrator {
            pool.tables.borrow().unless_read_only()?;
        }
        let flags = HandleFlags::new(request.shared, request.hold);
        let (capabilities, flags) = match mode {
            Some(mode) => (
                Box::pin(self.prepare_mode(ask, (&pool, container), &request, mode)).await?,
                flags.with_mode(mode),
            ),
            None if as_administrator => (BACKING_UP, flags.administrators()),
            None => (request.capabilities, flags),
        };
        self.unless_taken(ask.handle, pool.uuid, Some(container))?;
        let open = Open {
            handle: ask.handle,
            container,
            pool_handle: request.pool_handle,
            capabilities,
            exempt: self.exempt(&pool.tables.borrow(), (request.pool_handle, flags), container),
            beside: mode.and_then(|mode| mode.beside),
            flags: if force.is_some() { flags.claimed() } else { flags },
            force: force == Some(true),
            // Not a number that a client could guess: it selects what a discard removes.
            cookie: Cookie(self.env.rng().next_u64() | 2),
        };
        Self::unless_gone(&ask.responder)?;
        let standing = pool.tables.borrow().standing(request.pool_handle, container, resumes)?;
        // The open may have waited for the close of others.
        self.blocks.check(&client)?;
        self.add_handle(&pool, open).map_err(|refusal| self.with_hint(client.uid, refusal))?;
        self.pools.used(&pool, ask.handle, &ask.responder);
        pool.rdb.settled().await?;
        if pool.askers.is_wide(ask.handle) {
            let told = self.tell_handle(&pool, ask.handle).await;
            if told.as_ref().is_err_and(|refusal| refusal.status == Status::BAD_HANDLE) {
                // It was closed under an earlier leader, and this is a late repetition. Nobody would close it again.
                self.close(&pool, ask.handle).await?;
            }
            told?;
        }
        pool.tables.borrow().open_handle(ask.handle)?;
        let rd_fac = pool.rd_fac();
        let properties = pool.tables.borrow_mut().container(container)?.properties(rd_fac);
        let epochs = self.settled_state(&pool, container, ask.handle).await?;
        let (_, open) = pool.tables.borrow().open_handle(ask.handle)?;
        Ok((
            ContainerOpened { uuid: container, properties, epochs, capabilities: open.capabilities },
            levels,
            standing,
        ))
    }

    /// Applies an open. A new handle of a timed container begins narrow.
    fn add_handle(&self, pool: &PoolState<E>, open: Open) -> Result<(), Refusal> {
        let handle = open.handle;
        if self.closed.has(handle) {
            return Err(Refusal::new(Status::BAD_HANDLE, "the handle was closed"));
        }
        let is_new = !pool.tables.borrow().container_of.contains_key(&handle);
        self.commands.apply(pool, &Command::Open(open))?;
        let tables = pool.tables.borrow();
        let (info, (_, open)) = (tables.info(pool.uuid, handle)?, tables.open_handle(handle)?);
        // A writer of a read-only copy is told as a reader. A vpool that asked after the copy's promotion would let it write.
        if is_new && info.kind == ContainerKind::Timed && info.capabilities == open.capabilities {
            pool.askers.begin(handle);
        }
        Ok(())
    }

    /// What the user of a pool handle may do with a container, whatever its list says.
    pub(super) fn exempt(
        &self,
        tables: &Tables,
        (pool_handle, flags): (Uuid, HandleFlags),
        container: Uuid,
    ) -> Capabilities {
        match tables.handles.get(&pool_handle) {
            Some(handle)
                if flags.is_administrators() && self.leadership.is_administrator(handle.identity.uid) =>
            {
                BACKING_UP
            }
            Some(handle)
                if tables.exports.contains_key(&container)
                    && self.leadership.is_administrator(handle.identity.uid) =>
            {
                Capabilities::READ.with(Capabilities::WRITE)
            }
            _ if self.env.has_defect(daos_dsm_base::rogue_canaries::UNLISTED_OPEN) => Capabilities::READ,
            _ => Capabilities::NONE,
        }
    }

    /// Tells every target what it has to know of a handle.
    pub async fn tell_handle(&self, pool: &PoolState<E>, handle: Uuid) -> Result<(), Refusal> {
        let info = pool.tables.borrow().info(pool.uuid, handle)?;
        self.tell(pool, info).await
    }

    /// Tells every target this.
    pub async fn tell(&self, pool: &PoolState<E>, info: HandleInfo) -> Result<(), Refusal> {
        assert!(!pool.askers.is_narrow(info.handle), "only askers hear of the close of a narrow handle");
        pool.targets().tell(installation(info, self.client_for_targets(pool, info.handle)?)).await
    }

    /// The client of a handle, if all targets can take its name.
    pub(super) fn client_for_targets(
        &self,
        pool: &PoolState<E>,
        handle: Uuid,
    ) -> Result<Option<Box<ClientName>>, Refusal> {
        let is_known = self.leadership.has_feature_level(clients::FEATURE_LEVEL)?;
        Ok(is_known.then(|| pool.tables.borrow().client_of(handle).map(Box::new)).flatten())
    }
}
