//! When a replica has an [undo log](super::undo): from the beginning of its resync until it has a stamp again, or until room runs out.

use std::{cell::RefCell, ops::Range, rc::Rc};

use daos_dsm::rpc::hosting::VpoolName;
use daos_dsm_target::Host;
use daos_xstream::{Defect, Env, MediaError, sync::Semaphore};

use super::undo::{self, Undo};
use crate::records::{
    doubts::Doubts,
    stamp::{Copied, Stamp},
};

/// A resync overwrites a replica without an undo log.
pub const FORGOTTEN_UNDO: Defect = Defect::Named("forgotten-undo");

/// The state that a replica had before the resync of one session.
pub struct OlderState<E: Env> {
    env: E,
    vpool: VpoolName,
    undo: RefCell<Option<Rc<Undo<E>>>>,
    removing: Rc<Semaphore>,
}

impl<E: Env> OlderState<E> {
    pub fn new(env: &E, vpool: VpoolName) -> Self {
        Self { env: env.clone(), vpool, undo: RefCell::default(), removing: Semaphore::new(1) }
    }

    pub fn undo(&self) -> Option<Rc<Undo<E>>> {
        self.undo.borrow().clone()
    }

    /// To be called before the stamp is removed. Without one, it goes on with the undo log of a resync that has broken off,
    /// which may be `known`: loading a long one outlasts a session.
    pub async fn begin(&self, stamp: Option<&Stamp>, known: Option<Rc<Undo<E>>>) -> Result<(), MediaError> {
        if let Some(known) = known.filter(|_| stamp.is_none())
            && !known.is_closed().await
        {
            self.undo.replace(Some(known));
            return Ok(());
        }
        let undo = match stamp {
            _ if self.env.has_defect(FORGOTTEN_UNDO) => Ok(None),
            Some(stamp) => Undo::create(&self.env, self.vpool, stamp.life).await.map(Some),
            None => Undo::load(&self.env, self.vpool).await,
        };
        if let Ok(Some(undo)) = undo {
            self.undo.replace(Some(Rc::new(undo)));
            return Ok(());
        }
        undo::remove(self.env.media(), self.vpool).await?;
        undo.err().inspect(|error| self.report(error));
        Ok(())
    }

    /// Returns when these bytes of a file may change: to `new`, or to anything.
    pub async fn save(&self, path: &str, bytes: Range<u64>, new: Option<&[u8]>) -> Result<(), MediaError> {
        let Some(undo) = self.undo() else { return Ok(()) };
        match Box::pin(undo.save(path, bytes, new)).await {
            Err(error) if undo.is_closed().await => Box::pin(self.end(Some(&error))).await,
            saved => saved,
        }
    }

    /// Removes the undo log: because of an error, or because the replica has a stamp again.
    pub async fn end(&self, error: Option<&MediaError>) -> Result<(), MediaError> {
        let _alone = self.removing.acquire().await;
        let Some(undo) = self.undo() else { return Ok(()) };
        undo.close().await;
        undo::remove(self.env.media(), self.vpool).await?;
        self.undo.take();
        error.inspect(|error| self.report(error));
        Ok(())
    }

    fn report(&self, error: &MediaError) {
        let text = format!(
            "a replica of vpool {} cannot keep its older state during its resync ({error}); it is of no use until that has ended",
            self.vpool
        );
        self.env.locals().get::<Host<E>>().inspect(|host| host.notify("NoUndo", text));
    }
}

/// Brings a replica that nobody writes to back to its last whole state. False: it has none.
pub async fn revert<E: Env>(env: &E, vpool: VpoolName) -> Result<bool, MediaError> {
    if Stamp::of(env.media(), vpool).await.is_none() {
        let Some(undo) = Undo::load(env, vpool).await? else { return Ok(false) };
        let copied = Some(Copied { session: 0, doubts: Doubts::everything() });
        Stamp { life: undo.apply().await?, copied }.write(env.media(), vpool).await?;
    }
    undo::remove(env.media(), vpool).await.map(|()| true)
}
