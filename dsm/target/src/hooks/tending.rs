//! A layer above that looks after each pool of a target.
//!
//! # Invariant
//!
//! * It has let go of a pool before that is closed.

use std::{pin::Pin, rc::Rc};

use daos_vos::{Error, Pool};
use daos_xstream::{
    Class, Env, Spawn, race,
    sync::{Receiver, Sender, oneshot},
};

use crate::Target;

/// Looks after pools.
pub trait Tender<E: Env> {
    /// A pool is open at the target of an xstream or of a primary, and serves nobody yet. What is returned runs until it is closed.
    fn tend(
        self: Rc<Self>,
        target: Rc<Target<E>>,
        vpool: &Pool<E>,
    ) -> Result<Pin<Box<dyn Future<Output = ()>>>, Error>;
}

/// That one, in the locals of an xstream.
pub struct Tending<E: Env>(pub Rc<dyn Tender<E>>);

/// His work on one pool.
pub(crate) struct Tended {
    stop: Sender<()>,
    ended: Receiver<()>,
}

impl Tended {
    pub fn begin<E: Env>(target: &Target<E>, vpool: &Pool<E>) -> Result<Option<Self>, Error> {
        let env = &target.env;
        let Some(tending) = env.locals().get::<Tending<E>>() else { return Ok(None) };
        let (work, (stop, stopped), (end, ended)) =
            (tending.0.clone().tend(target.this(), vpool)?, oneshot(), oneshot());
        env.scheduler().spawn(Class::Rebuild, "tend a pool", async move {
            let _ = race(stopped, work).await;
            end.send(());
        });
        Ok(Some(Self { stop, ended }))
    }

    pub async fn end(self) {
        self.stop.send(());
        let _ = self.ended.await;
    }
}
