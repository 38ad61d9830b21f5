//! What has changed between two states: the names that may have, and what differs there.

use std::mem::offset_of;

use daos_types::{ChangedName, Cookie, Difference, Epoch, EpochRange, NamesAnchor, Reach, Start};
use daos_xstream::Env;

use super::Container;
use crate::{
    Comparison, Error,
    groups::{self, Entry, Place},
    memory,
    read::View,
    records::{ContainerRecord, Group},
};

/// Changes that one call looks at.
const CHANGES_MAX: usize = 128;
/// A listing passes so many chunks of one group, at most. Each call has to pass them again.
const CHUNKS_MAX: u64 = 1024;

/// A group by its epoch and cookie, and a place in its list.
pub(super) type Recent = (Epoch, Cookie, Place);

impl<E: Env> Container<E> {
    /// The next differences between two states from `start` on, and where to go on unless `reach` is covered. It skips objects that
    /// have not changed since the older state. [`Error::EpochGone`] if one of both cannot be read.
    pub fn differences(
        &self,
        asked: Comparison,
        start: &Start,
        reach: Reach,
    ) -> Result<(Vec<Difference>, Option<Start>), Error> {
        self.check_readable(asked.epochs[0])?;
        self.view_at(asked.epochs[1], |view| {
            view.differences(asked, (start, reach), &mut self.0.scratch.borrow_mut())
        })
    }

    /// The next names below which two states may differ, and where to go on. Together the calls name all that differ, some of them
    /// several times, unless one returns [`NamesAnchor::Unknown`]. They cost what has changed between both states.
    pub fn changed_names(
        &self,
        epochs: [Epoch; 2],
        anchor: &NamesAnchor,
    ) -> Result<(Vec<ChangedName>, NamesAnchor), Error> {
        let (older, newer) = (epochs[0].min(epochs[1]), epochs[0].max(epochs[1]));
        epochs.into_iter().try_for_each(|epoch| self.check_readable(epoch))?;
        if older == newer {
            return Ok((Vec::new(), NamesAnchor::End));
        }
        if !self.journal().covers(older, self.oldest_readable()?)? {
            return Ok((Vec::new(), NamesAnchor::Unknown));
        }
        // Aggregation notes a change in the journal before it takes it from its group. So the journal is read last.
        let recent = match *anchor {
            NamesAnchor::First => (Epoch::ZERO, Cookie(0), Place::default()),
            NamesAnchor::Recent { chunks, .. } if chunks > CHUNKS_MAX => {
                return Ok((Vec::new(), NamesAnchor::Unknown));
            }
            NamesAnchor::Recent { epoch, cookie, chunks, words } => {
                (Epoch(epoch), Cookie(cookie), Place::at(chunks, words))
            }
            NamesAnchor::Journal(ref after) => return self.journal().names((older, newer), after),
            NamesAnchor::End | NamesAnchor::Unknown => return Ok((Vec::new(), anchor.clone())),
        };
        let (names, next) = self.recent_names(EpochRange { low: older.next(), high: newer }, recent)?;
        let next = match next {
            Some((epoch, cookie, Place { chunks, words, .. })) => {
                NamesAnchor::Recent { epoch: epoch.0, cookie: cookie.0, chunks, words }
            }
            None => NamesAnchor::Journal(Vec::new()),
        };
        Ok((names, next))
    }

    /// The next names that the groups of `range` list, in order and each once, and where to go on.
    pub(super) fn recent_names(
        &self,
        range: EpochRange,
        recent: Recent,
    ) -> Result<(Vec<ChangedName>, Option<Recent>), Error> {
        let mut names = Vec::new();
        let next = self.visit_changes(range, recent, |view, epoch, entry| {
            view.change(epoch, entry, &mut |change| {
                names.push((change.object, change.dkey.map(<[u8]>::to_vec)))
            })
        })?;
        names.sort_unstable();
        names.dedup();
        Ok((names, next))
    }

    /// Visits the next entries of the groups of `range`, oldest first. Returns where to go on.
    pub(super) fn visit_changes(
        &self,
        range: EpochRange,
        (epoch, cookie, mut place): Recent,
        mut visit: impl FnMut(&View<'_>, Epoch, Entry) -> Result<(), Error>,
    ) -> Result<Option<Recent>, Error> {
        self.view(|view| {
            let by_epoch =
                *memory::read(view.heap, self.0.record + offset_of!(ContainerRecord, by_epoch) as u64)?;
            let (mut from, mut looks) = ((epoch, cookie), 0);
            while let Some(group) = groups::next_by_epoch(view.heap, by_epoch, from, range)? {
                let record: &Group = memory::read(view.heap, group)?;
                let here = (Epoch(record.epoch), Cookie(record.cookie));
                let start = if here == from { place } else { Place::default() };
                let stopped = groups::visit_from(view.heap, group, start, &mut |entry| {
                    looks += 1;
                    if looks <= CHANGES_MAX {
                        visit(&view, here.0, entry)?;
                    }
                    Ok(looks <= CHANGES_MAX)
                })?;
                if let Some(place) = stopped {
                    return Ok(Some((here.0, here.1, place)));
                }
                place = Place::default();
                from = match record.cookie.checked_add(1) {
                    Some(cookie) => (here.0, Cookie(cookie)),
                    None => (here.0.next(), Cookie(0)),
                };
            }
            Ok(None)
        })
    }
}
