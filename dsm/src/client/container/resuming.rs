//! Opens a handle again that the service has closed while its client was silent: it was computing, suspended or cut off.
//!
//! The handle gets a new UUID, and its permissions are checked again. Whatever the engines kept for the old UUID is gone. So a layer
//! that relies on such state [pins](crate::client::ObjectIo::pinned) its changes, or [blocks](ContainerHandle::block_resumption) this.
//!
//! # Invariants
//!
//! * A handle stays closed if its own client has closed it, or if anybody has evicted handles of its container or pool since its open.
//! * A handle that holds an epoch stays closed, because its uncommitted writes are gone.
//! * A change is repeated under the new UUID only if no attempt under the old one can have been carried out.

use std::{
    cell::{Cell, OnceCell},
    rc::Rc,
};

use daos_types::Epoch;
use daos_xstream::{
    Env, boxed,
    rpc::Status,
    sync::{Permit, Semaphore},
};
use uuid::Uuid;

use super::{ContainerHandle, OpenOptions, failed_opens::close_failed_open};
use crate::{
    client::{DsmError, new_uuid},
    levels::Levels,
    rpc::{
        container,
        control::{ContainerOpen, ContainerOpened, Name},
        handles::{Evicts, OpenMode, OpenTerms, Standing},
        module,
    },
};

/// What a handle needs to be opened again.
pub(super) struct Resumption {
    options: OpenOptions,
    mode: Option<OpenMode>,
    /// See [`Standing::evictions`]. `None`: the handle is never resumed.
    evictions: Cell<Option<u64>>,
    /// Why the service has refused it for good. Every call hears that, not only the one that asked.
    denial: OnceCell<DsmError>,
    blocks: Cell<u32>,
    turn: Rc<Semaphore>,
}

impl Resumption {
    /// Other processes may close a shared handle, and others may have come in beside an exclusive one.
    pub(super) fn of(options: OpenOptions, mode: Option<OpenMode>, standing: Option<Standing>) -> Self {
        let standing = standing.filter(|_| !options.shared && !mode.is_some_and(|mode| mode.is_exclusive));
        Self {
            options: OpenOptions { hold: false, ..options },
            mode: mode.map(|mode| OpenMode { evicts: Evicts::None, ..mode }),
            evictions: Cell::new(standing.map(|standing| standing.evictions)),
            denial: OnceCell::new(),
            blocks: Cell::new(0),
            turn: Semaphore::new(1),
        }
    }

    pub(super) fn never() -> Self {
        Self::of(OpenOptions::READ, None, None)
    }

    /// Waits for a resumption under way, and allows no further one.
    pub(super) async fn end(&self) -> Permit {
        self.evictions.take();
        self.turn.acquire().await
    }

    /// The handle has evicted others.
    pub(super) fn note_own_eviction(&self) {
        self.evictions.update(|evictions| evictions.map(|count| count + 1));
    }
}

impl<E: Env> ContainerHandle<E> {
    /// Keeps the handle from being resumed, or takes one such block back. It is for a caller that holds something under the handle's
    /// UUID, such as a lock, and must hear of its loss.
    pub fn block_resumption(&self, blocks: bool) {
        self.0.resumption.blocks.update(|count| if blocks { count + 1 } else { count - 1 });
    }

    #[inline]
    pub(in crate::client) fn may_resume(&self) -> bool {
        let resumption = &self.0.resumption;
        resumption.evictions.get().is_some() && resumption.blocks.get() == 0 && self.held() == Epoch::MAX
    }

    /// Gives the handle a new UUID after the `refusal` of its UUID `closed`. If it may not go on, that refusal is returned.
    #[boxed]
    pub(in crate::client) async fn resume(&self, closed: Uuid, refusal: DsmError) -> Result<(), DsmError> {
        let (resumption, pool) = (&self.0.resumption, &self.0.pool);
        let _alone = resumption.turn.acquire().await;
        if self.handle() != closed {
            return Ok(());
        }
        if !self.may_resume() || pool.is_disconnected() {
            return Err(resumption.denial.get().cloned().unwrap_or(refusal));
        }
        let as_administrator = pool.caller().config().as_administrator;
        let terms =
            OpenTerms { mode: resumption.mode, resumes: resumption.evictions.get(), as_administrator };
        let why = match pool
            .with_open_handle(async |pool_handle| self.open_again(pool_handle, terms).await)
            .await
        {
            // It may have got a block, or be closing, by now.
            Ok(handle) if !self.may_resume() => {
                close_failed_open(pool.clone(), handle);
                return Err(refusal);
            }
            Ok(handle) => {
                tracing::debug!("a container handle is resumed");
                self.0.handle.set(handle);
                return Ok(());
            }
            Err(error @ DsmError::TimedOut { .. }) => return Err(error),
            Err(why) => why,
        };
        // The status stays: a container that is gone must not pass for a file that is absent.
        let error = DsmError::Refused {
            status: Status::BAD_HANDLE,
            message: format!("the handle was closed, and stays so ({why})"),
        };
        if matches!(why.status(), Status::NOT_PERMITTED | Status::ACCESS_DENIED | Status::NOT_FOUND) {
            resumption.evictions.take();
            resumption.denial.get_or_init(|| error.clone());
        }
        Err(error)
    }

    async fn open_again(&self, pool_handle: Uuid, terms: OpenTerms) -> Result<Uuid, DsmError> {
        let (pool, OpenOptions { capabilities, hold, shared }) = (&self.0.pool, self.0.resumption.options);
        let (handle, container) = (new_uuid(pool.caller().env()), Name::Uuid(self.container()));
        let request = (ContainerOpen { pool_handle, container, capabilities, hold, shared }, terms);
        let opened: Result<(ContainerOpened, Option<Levels>, Standing), _> =
            pool.call_with(handle, module::CONTAINER, container::OPEN, &request).await;
        let opened = opened.and_then(|(opened, ..)| match opened.capabilities.permits(self.capabilities()) {
            true => Ok(handle),
            false => Err(DsmError::Refused {
                status: Status::ACCESS_DENIED,
                message: "its user has lost permissions".to_owned(),
            }),
        });
        opened.inspect_err(|_| close_failed_open(pool.clone(), handle))
    }
}
