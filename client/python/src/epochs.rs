//! In which epoch something is read or written that names none.
//!
//! # Invariants
//!
//! * In a transactional container changes belong to a transaction, or to an epoch that their caller holds. Others are refused: they would be lost.
//! * Outside of a transaction only what is committed is seen.
//! * What a transaction has written is committed or given up before the next one begins.

use std::{cell::Cell, ops::Deref, rc::Rc};

use daos::{At, ClientEnv, DaosError, Epoch, Object, ParseError, ReadScope, Transaction};

use crate::optimistic::Attempts;

/// The transactions of an open container.
#[derive(Default)]
pub struct Epochs {
    /// One is under way.
    is_open: Cell<bool>,
    /// Something was written that is neither committed nor given up.
    is_left: Cell<bool>,
}

pub fn refused(text: &str) -> DaosError {
    DaosError::Parse(ParseError(text.to_owned()))
}

impl Epochs {
    /// Begins a transaction. What was written before is none of its business.
    pub async fn begin(&self, container: &daos::Container) -> Result<(), DaosError> {
        if container.handle().is_timed() {
            return Err(refused("the container is not transactional: there every change counts at once"));
        }
        if self.is_open.replace(true) {
            return Err(refused(
                "a transaction is under way here: end it first, or open the container once more for another one",
            ));
        }
        let begun = match self.is_left.get() {
            true => container.discard().await,
            false => container.sync().await.map(drop),
        };
        self.is_open.set(begun.is_ok());
        self.is_left.set(true);
        begun
    }

    /// Ends it. If it cannot be committed nothing of it is left, and it can be tried again.
    pub async fn end(&self, container: &daos::Container, is_done: bool) -> Result<(), DaosError> {
        let committed = if is_done { container.sync().await.map(drop) } else { Ok(()) };
        let given_up = if is_done && committed.is_ok() { Ok(()) } else { container.discard().await };
        self.is_left.set(given_up.is_err());
        self.is_open.set(false);
        committed.and(given_up)
    }
}

/// An object in an open container.
pub struct Opened<T> {
    object: T,
    pub container: daos::Container,
    epochs: Rc<Epochs>,
    /// The optimistic transaction that its calls are a part of.
    within: Option<Rc<Attempts>>,
}

impl<T: Object<ClientEnv>> Opened<T> {
    pub fn new(object: T, container: &daos::Container, epochs: Rc<Epochs>) -> Self {
        Self { object, container: container.clone(), epochs, within: None }
    }

    /// Another handle of the same object, whose calls are a part of a transaction.
    pub fn within(&self, object: T, attempts: Rc<Attempts>) -> Self {
        Self { within: Some(attempts), ..Self::new(object, &self.container, self.epochs.clone()) }
    }

    /// The optimistic transaction that a call is a part of.
    pub fn transaction(&self, epoch: Option<u64>) -> Result<Option<Rc<Transaction>>, DaosError> {
        match (&self.within, epoch) {
            (Some(_), Some(_)) => Err(refused("a call within a transaction takes no epoch")),
            (within, _) => Ok(within.as_deref().map(Attempts::current)),
        }
    }

    /// Calls `read` with the moment at which it is to read `scope`.
    pub async fn reading<R>(
        &self,
        epoch: Option<u64>,
        scope: ReadScope<'_>,
        read: impl AsyncFnOnce(At) -> Result<R, DaosError>,
    ) -> Result<R, DaosError> {
        let (transaction, at) = (self.transaction(epoch)?, self.reads(epoch).await?);
        match transaction {
            Some(transaction) => transaction.read(&self.object, scope, read(at)).await,
            None => read(at).await,
        }
    }

    fn is_plain(&self) -> bool {
        self.container.handle().is_timed() || self.epochs.is_open.get()
    }

    /// When something is read.
    async fn reads(&self, epoch: Option<u64>) -> Result<At, DaosError> {
        Ok(match epoch {
            Some(epoch) => At::Epoch(Epoch(epoch)),
            None if self.is_plain() => At::Auto,
            None => At::Epoch(self.container.epochs().await?.container_hce),
        })
    }

    /// When something is written.
    pub fn writes(&self, epoch: Option<u64>) -> Result<At, DaosError> {
        match epoch {
            _ if self.within.is_some() => {
                Err(refused("this call cannot be a part of a transaction: read, then write"))
            }
            Some(epoch) => Ok(At::Epoch(Epoch(epoch))),
            None if self.is_plain() => Ok(At::Auto),
            None => Err(refused(
                "the container is transactional: change it in `with container.transaction():`, or in an epoch that you hold",
            )),
        }
    }
}

impl<T> Deref for Opened<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.object
    }
}
