//! Open files of a mount that was killed, whose container handle is still open. Its successor has another handle.
//!
//! ```text
//! hold each file ──► the old handle is closed ──► reopen each file
//! ```
//!
//! # Invariant
//!
//! * The successor uses a file before the old handle's uses and leases end. So no other client frees it in between.

use std::rc::Rc;

use daos_xstream::{Env, boxed};

use super::{Mount, Node, Seen};
use crate::{FsError, errno, timed::uses::InUse};

/// How often a file is looked for that others move all the time.
const MOVES_MAX: usize = 100;

/// Keeps the data of a file until it is dropped.
#[derive(Default)]
pub struct Hold {
    _in_use: Option<Rc<InUse>>,
}

impl<E: Env> Mount<E> {
    /// Begins a use of a file, and learns where it was moved or kept for its users. No lease of another handle holds this up.
    #[boxed]
    pub async fn hold(&self, node: &Node<E>) -> Result<Hold, FsError> {
        let shared = &self.0.shared;
        if !shared.tells_uses() || self.is_lost() {
            return Ok(Hold { _in_use: None });
        }
        match shared.uses.begin_use(node.object()).await {
            Ok((in_use, moved)) => {
                moved.into_iter().for_each(|at| drop(node.0.at.replace(at)));
                Ok(Hold { _in_use: Some(in_use) })
            }
            // It is being removed.
            Err(error) if error.errno() == errno::ENOENT => Ok(Hold { _in_use: None }),
            Err(error) => Err(error),
        }
    }

    /// [Opens](Self::open) a file that is held, and uses it. After an error it has to be closed too, and that is all it is good for.
    #[boxed]
    pub async fn reopen(&self, node: &Node<E>, _: &Hold) -> Result<Seen, FsError> {
        let place = || {
            let at = node.0.at.borrow();
            (at.document.id(), at.dkey.clone())
        };
        node.0.data.opens.update(|opens| opens + 1);
        for _ in (0..MOVES_MAX).take_while(|_| !self.is_lost()) {
            let before = place();
            match self.0.open(node).await {
                Ok(seen) => return self.0.young.begin_use(node).await.map(|()| seen),
                Err(FsError::NotFound(_)) => drop(self.hold(node).await?),
                Err(error) => return Err(error),
            }
            if place() == before {
                break;
            }
        }
        Err(FsError::NotFound("the file was removed".to_owned()))
    }
}
