//! Goes on with an open file after a *lapse*: the engines have closed the container handle during a silence, and the client has resumed it.
//!
//! The file's use has ended with the old handle. So others may have stored its size and cleared the mark, or removed the file.
//!
//! # Invariant
//!
//! * A write reaches the array only under the handle under which the file's use was stored. The array is pinned to that handle, so a
//!   later write is refused. It begins again, as the first write of the file.

use std::rc::Rc;

use daos_dsr::client::Array;
use daos_xstream::{boxed, rpc::Status};

use super::{
    OpenFile,
    state::{Event, Phase},
};
use crate::{FsError, fs::Store, timed::has_status};

impl<T: Store> OpenFile<T> {
    #[inline]
    pub(crate) fn has_lapsed(&self) -> bool {
        let handle = self.targets().handle_number();
        self.handle.get() != handle
            || self.tracker.in_use.borrow().as_ref().is_some_and(|in_use| in_use.handle != handle)
    }

    /// Whether a write under `handle` has failed only because the container handle is another one by now.
    pub(super) fn is_lapse(&self, error: &FsError, handle: u128) -> bool {
        matches!(error, FsError::Storage(error) if has_status(error, Status::BAD_HANDLE))
            && self.targets().handle_number() != handle
    }

    /// Begins a new use, and forgets what has rested on the old one.
    #[boxed]
    pub(crate) async fn resume(&self) -> Result<(), FsError> {
        let _one = self.marking.acquire().await;
        if !self.has_lapsed() {
            return Ok(());
        }
        let (handle, pinned) = (self.targets().handle_number(), self.targets().pinned());
        // Until the end of this, the file has no handle, and no write under way gets the new array.
        self.handle.set(0);
        if self.state.phase() != Phase::Clean {
            self.state.handle(Event::Abandon);
            self.state.handle(Event::SawMark);
        }
        self.remembered.forget();
        self.tracker.may_be_gone.set(true);
        if !self.begin_use().await? {
            return Err(FsError::NotFound(
                "the file was removed or moved while this client was silent".to_owned(),
            ));
        }
        self.array.replace(Rc::new(Array::open(&pinned, self.object())?));
        self.handle.set(handle);
        Ok(())
    }
}
