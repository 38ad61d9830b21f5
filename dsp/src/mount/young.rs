//! Open files that only a lease protects: their use has yet to begin at their homes, or to be stored there.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use daos_dsr::client::Container;
use daos_types::ObjectId;
use daos_xstream::{Env, Time};

use super::{Node, patience::is_away};
use crate::{File, FsError, timed::uses::Uses};

pub(super) struct Young<E: Env> {
    uses: Rc<Uses<Container<E>>>,
    /// Each with the time since when it is young.
    pub(super) files: RefCell<BTreeMap<ObjectId, (Node<E>, Time)>>,
    /// A use could not begin. While there are young files, an open then asks at once, and so hears of a limit.
    pub(super) are_uses_refused: Cell<bool>,
    /// Uses that are beginning in the background.
    pub(super) claims: Cell<usize>,
}

impl<E: Env> Young<E> {
    pub(super) fn new(uses: &Rc<Uses<Container<E>>>) -> Self {
        let (files, are_uses_refused, claims) = Default::default();
        Self { uses: uses.clone(), files, are_uses_refused, claims }
    }

    /// Stores the use of a file that was written. If a full pool refuses that, it is used as a reader's is, so that it can be removed.
    async fn store_use(&self, node: &Node<E>, file: &File<Container<E>>) -> Result<(), FsError> {
        if node.0.data.is_written.get() {
            match Box::pin(file.0.tracker.claim_to_write()).await {
                Ok(()) => {}
                Err(FsError::Storage(error)) if is_away(&error) => return Err(error.into()),
                Err(_) => node.0.data.is_written.set(false),
            }
        }
        Ok(())
    }

    /// Has the home of an open file know of this mount. Fails if the file has gone before.
    pub(super) async fn begin_use(&self, node: &Node<E>) -> Result<(), FsError> {
        let Some(file) = node.handle().filter(|_| self.files.borrow().contains_key(&node.object())) else {
            return Ok(());
        };
        self.store_use(node, &file).await?;
        if !Box::pin(file.0.begin_use()).await? {
            return Err(FsError::NotFound("the file was removed".to_owned()));
        }
        self.note_used(node);
        Ok(())
    }

    /// The same under a lease, where the file cannot have gone. The file stays young if that fails.
    pub(super) async fn claim(&self, node: &Node<E>) -> Result<(), FsError> {
        let claimed = match node.handle() {
            Some(file) => match self.store_use(node, &file).await {
                Ok(()) => file.0.tracker.claim().await,
                refused => refused,
            },
            None => Ok(()),
        };
        self.are_uses_refused.update(|before| before || claimed.is_err());
        self.note_used(node);
        // It may have been closed meanwhile.
        self.uses.end_uses_soon();
        claimed
    }

    fn note_used(&self, node: &Node<E>) {
        let is_enough = |file: File<Container<E>>| {
            file.0.tracker.is_protected() && (file.0.tracker.is_use_stored() || !node.0.data.is_written.get())
        };
        if node.handle().is_some_and(is_enough) {
            self.files.borrow_mut().remove(&node.object());
        }
    }
}
