//! What was done to one file, and which bytes and sizes a call may therefore find.
//!
//! Each word of the file is a register, and so is each answer to "does the file reach beyond this offset?". A call may find any change
//! that it overlaps, or the last one before it. What a call finds while nothing changes the file counts as a change, so it has to stay.

use std::ops::Range;

use crate::mounts::model::{Model, NOTHING, Promise};

/// All offsets and lengths are multiples of this. A write fills each of its words with its value.
pub(super) const WORD: u64 = 8;
/// The moment of what has not happened yet.
const NEVER: u64 = u64::MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Write(Range<u64>, u64),
    /// The file gets this size.
    Cut(u64),
    /// An append of this value, whose place is not known yet.
    Append(u64),
    None,
}

impl Effect {
    fn word_at(&self, offset: u64) -> Option<u64> {
        match self {
            Self::Write(range, value) => range.contains(&offset).then_some(*value),
            Self::Cut(size) => (*size <= offset).then_some(NOTHING),
            Self::Append(value) => Some(*value),
            Self::None => None,
        }
    }

    fn reaches_beyond(&self, offset: u64) -> Option<bool> {
        match self {
            Self::Write(range, _) => (range.end > offset).then_some(true),
            Self::Cut(size) => Some(*size > offset),
            Self::Append(_) => Some(true),
            Self::None => None,
        }
    }
}

/// The client that makes a call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Author {
    pub(super) life: u64,
    /// What it has written or seen may be lost with it.
    pub(super) writes_back: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) effect: Effect,
    author: Author,
    begun: u64,
    returned: u64,
    /// From when on it outlives its author.
    safe: u64,
    /// A call has only found it.
    is_seen: bool,
}

impl Change {
    /// Whether a call that began at `moment` has to find it, or a later one.
    fn counts(&self, model: &Model, moment: u64) -> bool {
        self.returned < moment && (self.safe < moment || !model.is_doomed(self.author.life))
    }
}

pub(super) struct History {
    /// For stories.
    name: String,
    changes: Vec<Change>,
    /// When a call that has removed the file returned.
    pub(super) removed: u64,
}

impl History {
    pub(super) fn new(name: String) -> Self {
        let author = Author { life: 0, writes_back: false };
        let empty = Change { effect: Effect::Cut(0), author, begun: 0, returned: 0, safe: 0, is_seen: false };
        Self { name, changes: vec![empty], removed: NEVER }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the number of the change.
    pub(super) fn begin(&mut self, effect: Effect, author: Author, moment: u64) -> usize {
        self.changes.push(Change {
            effect,
            author,
            begun: moment,
            returned: NEVER,
            safe: NEVER,
            is_seen: false,
        });
        self.changes.len() - 1
    }

    pub(super) fn succeed(&mut self, number: usize, moment: u64) {
        let change = &mut self.changes[number];
        change.returned = moment;
        if !change.author.writes_back {
            change.safe = moment;
        }
    }

    /// A sync that began at `begun` has returned at `moment`.
    pub(super) fn secure(&mut self, life: u64, begun: u64, moment: u64) {
        let synced =
            self.changes.iter_mut().filter(|change| change.author.life == life && change.returned < begun);
        synced.for_each(|change| change.safe = change.safe.min(moment));
    }

    /// An append has told its place, where the file must have ended.
    pub(super) fn place(&mut self, model: &Model, number: usize, range: Range<u64>) {
        let Effect::Append(value) = std::mem::replace(&mut self.changes[number].effect, Effect::None) else {
            unreachable!("only an append gets a place")
        };
        self.check_size(model, range.start..=range.start, self.changes[number].begun);
        self.changes[number].effect = Effect::Write(range, value);
    }

    /// The ranges that were written, oldest first.
    pub(super) fn written(&self) -> impl DoubleEndedIterator<Item = Range<u64>> {
        self.changes.iter().filter(|change| !change.is_seen).filter_map(|change| match &change.effect {
            Effect::Write(range, _) => Some(range.clone()),
            _ => None,
        })
    }

    /// Judges a size that was asked for at `begun`.
    pub(super) fn see_size(&mut self, model: &Model, size: u64, (author, begun): (Author, u64)) {
        self.check_size(model, size..=size, begun);
        self.note_seen(model, [Effect::Cut(size)], (author, begun));
    }

    /// Judges a read of `wanted` that began at `begun`.
    pub(super) fn see_bytes(
        &mut self,
        model: &Model,
        wanted: Range<u64>,
        bytes: &[u8],
        (author, begun): (Author, u64),
    ) {
        let end = wanted.start + bytes.len() as u64;
        let (least, most) =
            (if bytes.is_empty() { 0 } else { end }, if end < wanted.end { end } else { NEVER });
        self.check_size(model, least..=most, begun);
        let mut seen = Vec::from_iter((least == most).then_some(Effect::Cut(end)));
        let mut start = wanted.start;
        for run in bytes.as_chunks().0.chunk_by(|one, next| one == next) {
            let (value, range) = (u64::from_le_bytes(run[0]), start..start + run.len() as u64 * WORD);
            for offset in self.borders_in(&range) {
                self.check_word(model, offset, value, begun);
            }
            start = range.end;
            seen.push(Effect::Write(range, value));
        }
        self.note_seen(model, seen, (author, begun));
    }

    /// The start of a range, and the offsets within it at which another set of changes begins.
    fn borders_in(&self, range: &Range<u64>) -> Vec<u64> {
        let borders = self.changes.iter().flat_map(|change| match &change.effect {
            Effect::Write(written, _) => [written.start, written.end],
            Effect::Cut(size) => [*size; 2],
            Effect::Append(_) | Effect::None => [range.start; 2],
        });
        let mut borders: Vec<u64> =
            borders.chain([range.start]).filter(|offset| range.contains(offset)).collect();
        borders.sort_unstable();
        borders.dedup();
        borders
    }

    fn note_seen(
        &mut self,
        model: &Model,
        seen: impl IntoIterator<Item = Effect>,
        (author, begun): (Author, u64),
    ) {
        if self.changes.iter().all(|change| change.is_seen || change.returned < begun) {
            for effect in seen {
                let number = self.begin(effect, author, begun);
                self.changes[number].is_seen = true;
                self.succeed(number, model.next());
            }
        }
    }

    /// The change that rules a value of a register out, for a call that began at `begun`.
    fn contradiction<V: PartialEq>(
        &self,
        model: &Model,
        register: impl Fn(&Effect) -> Option<V>,
        value: &V,
        begun: u64,
    ) -> Option<&Change> {
        let changes = || self.changes.iter().filter(|change| register(&change.effect).is_some());
        let last =
            changes().filter(|change| change.counts(model, begun)).max_by_key(|change| change.begun)?;
        let explains = |change: &Change| {
            change.returned >= last.begun && register(&change.effect).as_ref() == Some(value)
        };
        (!changes().any(explains)).then_some(last)
    }

    fn check_word(&self, model: &Model, offset: u64, value: u64, begun: u64) {
        if let Some(last) = self.contradiction(model, |effect| effect.word_at(offset), &value, begun) {
            let is_cut = last.effect.word_at(offset) == Some(NOTHING);
            let story = format!(
                "a read of {} from {begun} on has found {value} at {offset}, after {last:?}",
                self.name
            );
            model.breach(if is_cut { Promise::CutStays } else { Promise::NoStaleRead }, story);
        }
    }

    /// The size was found to lie within these bounds.
    fn check_size(&self, model: &Model, size: std::ops::RangeInclusive<u64>, begun: u64) {
        let reach = |offset, reaches| {
            self.contradiction(model, |effect| effect.reaches_beyond(offset), &reaches, begun)
        };
        let too_large = size.start().checked_sub(1).and_then(|offset| reach(offset, true));
        let too_small = Some(*size.end()).filter(|end| *end < NEVER).and_then(|end| reach(end, false));
        for (promise, last) in [(Promise::CutStays, too_large), (Promise::SizeCoversWrites, too_small)] {
            if let Some(last) = last {
                model.breach(
                    promise,
                    format!("from {begun} on, {} has had a size in {size:?}, after {last:?}", self.name),
                );
            }
        }
    }
}
