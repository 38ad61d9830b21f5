//! Scans over removed keys or extents that outlast an attempt. The next attempt goes on where the last one has ended.
//!
//! # Invariants
//!
//! * A scan has found nothing visible so far. It is taken up only if nothing can have become visible since it began.
//! * A vpool remembers [`SCANS_MAX`] of them, in memory.

use std::{cell::RefCell, collections::VecDeque};

use daos_dsm_base::refusal::Refusal;
use daos_types::{Epoch, ObjectId};
use daos_vos::Sealed;
use daos_xstream::Env;
use uuid::Uuid;

use super::{Handle, Part, Target, enumerate::Course, hold_key};

const SCANS_MAX: usize = 16;

/// Differs after every write into what is scanned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Version {
    /// Its newest epoch, which no write gets any more.
    Epoch(Epoch),
    /// The position of the vpool's log.
    Log(Sealed),
}

/// A request, and the state that it has met.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Scan {
    container: Uuid,
    procedure: u8,
    body: Vec<u8>,
    version: Version,
}

impl Scan {
    /// That of a request about one object, or with `None` about all. To be called before its first slice.
    pub async fn of<E: Env>(
        target: &Target<E>,
        handle: &Handle<E>,
        (procedure, body): (u8, &[u8]),
        object: Option<ObjectId>,
    ) -> Result<Self, Refusal> {
        let (store, container, holds) =
            (&handle.container, handle.container_uuid(), &handle.transactions.holds);
        let version = || {
            // A transaction that holds keys may still write in an older epoch.
            let (newest, is_held) = match object {
                Some(object) => {
                    (store.newest_change(object)?, holds.is_held(&hold_key(container, object, Part::Object)))
                }
                None => (store.newest()?, holds.oldest(container).is_some()),
            };
            let is_past = handle.is_timed() && !is_held && newest < target.shared.epoch_now()?;
            Ok::<_, Refusal>(if is_past {
                Version::Epoch(newest)
            } else {
                Version::Log(store.pool().changed())
            })
        };
        Ok(Self { container, procedure, body: body.to_vec(), version: store.pool().paged(version).await? })
    }
}

/// The unfinished scans of one opening of a vpool, the oldest first.
#[derive(Default)]
pub(crate) struct Scans(RefCell<VecDeque<(Scan, Course)>>);

impl Scans {
    /// How far an earlier attempt has come.
    pub(super) fn reached(&self, scan: &Scan) -> Option<Course> {
        self.0.borrow().iter().find(|(known, _)| known == scan).map(|(_, course)| course.clone())
    }

    pub(super) fn advance(&self, scan: &Scan, course: &Course) {
        self.end(scan);
        let mut all = self.0.borrow_mut();
        if all.len() == SCANS_MAX {
            all.pop_front();
        }
        all.push_back((scan.clone(), course.clone()));
    }

    pub(super) fn end(&self, scan: &Scan) {
        self.0.borrow_mut().retain(|(known, _)| known != scan);
    }
}
