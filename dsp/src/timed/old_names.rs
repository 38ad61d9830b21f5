//! The names that a folder had before it spread.
//!
//! A new name must not be among them. To ask each time would make the folder's own target the limit of all creates. That document gets
//! no new name, so a client that asks often lists it once. From then on it asks only for a name whose checksum was in the list.

use std::cell::RefCell;

use daos_dsr::client::{Anchor, Document};
use daos_types::Epoch;

use crate::{FsError, fs::Store};

/// Questions after which a listing is cheaper than more of them.
const QUESTIONS_MAX: u32 = 128;
/// Most names that are kept of one folder, at four bytes each.
const NAMES_MAX: usize = 1 << 17;
const PAGE_NAMES: u32 = 1024;

enum State {
    /// So many questions were put to the folder.
    Asking(u32),
    /// A listing is under way or was given up, or the folder has too many names.
    Unlisted,
    /// The checksums of all names, sorted. Some of the names may have gone since.
    Listed(Vec<u32>),
}

pub(crate) struct OldNames(RefCell<State>);

impl OldNames {
    pub(crate) fn new() -> Self {
        Self(RefCell::new(State::Asking(0)))
    }

    /// False if the own document of a folder that has spread surely lacks this name.
    pub(crate) async fn may_have<T: Store>(
        &self,
        folder: &Document<T>,
        name: &[u8],
    ) -> Result<bool, FsError> {
        match &mut *self.0.borrow_mut() {
            State::Listed(sums) => return Ok(sums.binary_search(&crc32c::crc32c(name)).is_ok()),
            State::Unlisted => return Ok(true),
            state @ State::Asking(QUESTIONS_MAX) => *state = State::Unlisted,
            State::Asking(questions) => {
                *questions += 1;
                return Ok(true);
            }
        }
        if let Some(sums) = Box::pin(list(folder)).await? {
            self.0.replace(State::Listed(sums));
        }
        Ok(true)
    }
}

async fn list<T: Store>(folder: &Document<T>) -> Result<Option<Vec<u32>>, FsError> {
    let (mut sums, mut anchor) = (Vec::new(), Some(Anchor::default()));
    while let Some(from) = anchor {
        let page = folder.list_dkeys(Epoch::MAX, &from, PAGE_NAMES).await?;
        sums.extend(page.items.iter().map(|name| crc32c::crc32c(name)));
        if sums.len() > NAMES_MAX {
            return Ok(None);
        }
        anchor = page.next;
    }
    sums.sort_unstable();
    Ok(Some(sums))
}
