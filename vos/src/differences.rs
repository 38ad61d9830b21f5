//! Compares two states of a container, record by record.
//!
//! # Invariants
//!
//! * Only the two states count. So the answer is the same before and after aggregation, and either state may be the newer one.
//! * Every record that a read tells apart is listed. A record that was written again with the same bytes may be listed, too.
//! * A call looks at [`LOOKS_MAX`] entries at most, and gets further by one at least.

use std::ops::{ControlFlow, Range};

use daos_types::{Among, Content, Difference, Epoch, ObjectId, ObjectType, Reach, Start};

use crate::{
    ARRAY_BYTES_MAX, Error,
    extents::{EMPTY_GROWTH, Holder, Scratch, Windows},
    keys::{self, dkey_punches, punched_at},
    memory,
    read::View,
    records::{
        ArrayHead, Extent, KeyRecord, Keys, Kind, ObjectRecord, Objects, PUNCHED, STORED, Version, Versions,
        key_verified, object_id, object_tail,
    },
    tree::{self, Bound},
    versions,
};

/// Entries that one call looks at. Each may lie on another page, and a call that misses one begins again.
const LOOKS_MAX: usize = 96;
/// What a full window of an array counts as.
const WINDOW_LOOKS: usize = LOOKS_MAX / 2;

/// What is compared, and how much of it one call gives.
#[derive(Clone, Copy, Debug)]
pub struct Comparison {
    /// The first state and the second.
    pub epochs: [Epoch; 2],
    /// The kinds of objects.
    pub among: Among,
    /// Longer values are named, and not given.
    pub value_bytes_max: usize,
    /// The call ends when its differences take so many bytes.
    pub bytes_max: usize,
}

/// For each of both states, the newest punch above an entry.
type Hidden = [u64; 2];

/// Bytes of an array and the extent that has data there; 0 if none has.
type Shown = Vec<(Range<u64>, u64)>;

struct Walk<'a, 'h> {
    view: View<'h>,
    asked: Comparison,
    scratch: &'a mut Scratch,
    found: Vec<Difference>,
    bytes: usize,
    looks: usize,
    /// Where the next call goes on, once this one has ended early.
    next: Option<Start>,
}

impl View<'_> {
    /// The next differences from `start` on, and where to go on unless `reach` is covered.
    pub fn differences(
        &self,
        asked: Comparison,
        (start, reach): (&Start, Reach),
        scratch: &mut Scratch,
    ) -> Result<(Vec<Difference>, Option<Start>), Error> {
        let mut walk =
            Walk { view: *self, asked, scratch, found: Vec::new(), bytes: 0, looks: 0, next: None };
        match (start.object, reach) {
            (_, Reach::Container) => walk.objects(start)?,
            (Some(id), _) => {
                if let Some(object) = keys::find_object(self.heap, self.objects, id)? {
                    walk.object((object, id), start, reach)?;
                }
            }
            (None, _) => return Err(Error::Invalid("a comparison within an object names none")),
        }
        Ok((walk.found, walk.next))
    }
}

impl Walk<'_, '_> {
    /// Counts an entry. True if the call is over: it ends before that entry, at `here`.
    fn ends_before(&mut self, here: impl FnOnce() -> Start) -> bool {
        self.looks += 1;
        if self.looks > LOOKS_MAX || !self.found.is_empty() && self.bytes >= self.asked.bytes_max {
            self.next = Some(here());
        }
        self.next.is_some()
    }

    fn flow(&self) -> ControlFlow<()> {
        if self.next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn below(&self, hidden: Hidden, punches: u64) -> Result<Hidden, Error> {
        let [from, to] = self.asked.epochs.map(|epoch| punched_at(self.view.heap, punches, epoch));
        Ok([hidden[0].max(from?), hidden[1].max(to?)])
    }

    fn older(&self) -> u64 {
        self.asked.epochs[0].min(self.asked.epochs[1]).0
    }

    fn add(&mut self, (object, dkey, akey): (ObjectId, &[u8], &[u8]), content: Content) {
        let difference = Difference { object, dkey: dkey.to_vec(), akey: akey.to_vec(), content };
        self.bytes += difference.bytes_max();
        self.found.push(difference);
    }

    fn objects(&mut self, start: &Start) -> Result<(), Error> {
        let (heap, tail) = (self.view.heap, start.object.map(object_tail));
        let probe = start.object.zip(tail.as_ref()).map(|(id, tail)| Objects::of(id, tail));
        let bound = probe.as_ref().map_or(Bound::First, Bound::From);
        let _ = tree::scan(heap, Objects, self.view.objects, bound, &mut |object| {
            let id = object_id(memory::read(heap, object)?, object)?;
            let first = Start { object: Some(id), ..Start::default() };
            let start = if start.object == Some(id) { start } else { &first };
            if !self.ends_before(|| start.clone()) {
                self.object((object, id), start, Reach::Object)?;
            }
            Ok(self.flow())
        })?;
        Ok(())
    }

    fn object(&mut self, (object, id): (u64, ObjectId), start: &Start, reach: Reach) -> Result<(), Error> {
        let heap = self.view.heap;
        let record: &ObjectRecord = memory::read(heap, object)?;
        if record.newest <= self.older() || !self.asked.among.has(id) {
            return Ok(());
        }
        let hidden = self.below([0, 0], record.punches)?;
        if id.object_type() == ObjectType::Array {
            return self.array((id, b"", b""), Holder::Object(object), hidden, start.offset);
        }
        let class = Keys { order: id.dkey_order(), seed: self.view.seed };
        let probe = start.dkey.as_ref().map(|dkey| class.of(dkey));
        if let (Some(probe), Reach::Key) = (&probe, reach) {
            let key = tree::get(heap, class, record.root, probe)?;
            return key.map_or(Ok(()), |key| self.key((id, probe.tail), key, hidden, start));
        }
        let bound = probe.as_ref().map_or(Bound::First, Bound::From);
        let _ = tree::scan(heap, class, record.root, bound, &mut |key| {
            let (dkey, first) = (key_verified(heap, key)?, Start::default());
            let start = if start.dkey.as_deref() == Some(dkey) { start } else { &first };
            if !self.ends_before(|| Start { object: Some(id), dkey: Some(dkey.to_vec()), ..start.clone() }) {
                self.key((id, dkey), key, hidden, start)?;
            }
            Ok(self.flow())
        })?;
        Ok(())
    }

    /// A key of a key-value store, or a dkey.
    fn key(
        &mut self,
        (id, dkey): (ObjectId, &[u8]),
        key: u64,
        hidden: Hidden,
        start: &Start,
    ) -> Result<(), Error> {
        let heap = self.view.heap;
        if memory::read::<KeyRecord>(heap, key)?.kind() != Kind::Dkey {
            return self.record((id, dkey, b""), key, hidden, start.offset);
        }
        let hidden = self.below(hidden, dkey_punches(heap, key)?)?;
        let class = Keys { order: id.akey_order(), seed: self.view.seed };
        let probe = start.akey.as_ref().map(|akey| class.of(akey));
        let bound = probe.as_ref().map_or(Bound::First, Bound::From);
        let _ = tree::scan(
            heap,
            class,
            *memory::read(heap, keys::akeys_place(heap, key)?)?,
            bound,
            &mut |key| {
                let akey = key_verified(heap, key)?;
                let offset = if start.akey.as_deref() == Some(akey) { start.offset } else { 0 };
                if !self.ends_before(|| start_at((id, dkey, akey), offset)) {
                    self.record((id, dkey, akey), key, hidden, offset)?;
                }
                Ok(self.flow())
            },
        )?;
        Ok(())
    }

    /// What a key of a key-value store holds, or an akey.
    fn record(
        &mut self,
        name: (ObjectId, &[u8], &[u8]),
        key: u64,
        hidden: Hidden,
        offset: u64,
    ) -> Result<(), Error> {
        let heap = self.view.heap;
        let record: &KeyRecord = memory::read(heap, key)?;
        if record.kind() == Kind::Array {
            return self.array(name, Holder::Akey(key), hidden, offset);
        }
        let visible = |state: usize| -> Result<Option<u64>, Error> {
            let place = tree::floor(heap, Versions, record.root, self.asked.epochs[state].0.into())?;
            let Some(place) = place else { return Ok(None) };
            let version: &Version = memory::read(heap, place)?;
            Ok((version.epoch >= hidden[state] && version.flags & PUNCHED == 0).then_some(place))
        };
        let (from, to) = (visible(0)?, visible(1)?);
        if offset > 0 || from == to {
            return Ok(());
        }
        let Some(to) = to else {
            self.add(name, Content::NoValue);
            return Ok(());
        };
        let version: &Version = memory::read(heap, to)?;
        if let Some(from) = from {
            let other: &Version = memory::read(heap, from)?;
            let may_be_equal = (other.checksum, other.length) == (version.checksum, version.length);
            if may_be_equal
                && (other.flags | version.flags) & STORED == 0
                && versions::inline_bytes(heap, from)? == versions::inline_bytes(heap, to)?
            {
                return Ok(());
            }
        }
        let named_bytes = name.1.len() + name.2.len();
        if version.flags & STORED != 0 || named_bytes + version.length as usize > self.asked.value_bytes_max {
            self.add(name, Content::LongValue(version.length));
            return Ok(());
        }
        let bytes = versions::inline_bytes(heap, to)?;
        if daos_crc::crc32c(bytes) != version.checksum {
            return Err(Error::BadChecksum { place: "value", position: to });
        }
        self.add(name, Content::Value(bytes.to_vec()));
        Ok(())
    }

    fn array(
        &mut self,
        name: (ObjectId, &[u8], &[u8]),
        holder: Holder,
        hidden: Hidden,
        offset: u64,
    ) -> Result<(), Error> {
        let heap = self.view.heap;
        let head: u64 = *memory::read(heap, holder.head_place())?;
        if head == 0 {
            return Ok(());
        }
        let head: &ArrayHead = memory::read(heap, head)?;
        // Bytes differ only where an extent lies between both states, unless a punch of all does.
        let floor = if hidden[0] == hidden[1] { self.older().saturating_add(1) } else { 0 };
        let between = (floor, self.asked.epochs[0].max(self.asked.epochs[1]).0);
        // Most arrays fit into one window. One that did not would fail at that again and again.
        let (mut windows, mut hoped) = match offset {
            0 => (Windows::at_once(0..ARRAY_BYTES_MAX), ARRAY_BYTES_MAX),
            _ => (Windows::new(offset..ARRAY_BYTES_MAX), 0),
        };
        while let Some(window) = windows.next(heap, head, between, self.scratch)? {
            let touched = self.scratch.segments.iter().filter(|segment| segment.extent != 0);
            let touched: Vec<Range<u64>> = touched.map(|segment| segment.start..segment.end).collect();
            for mut range in touched {
                while !range.is_empty() {
                    if self.ends_before(|| start_at(name, range.start)) {
                        return Ok(());
                    }
                    range.start = self.compare_bytes(name, head, hidden, range.clone())?;
                }
            }
            // A window that has not grown as an empty one does was full of extents, if only of other epochs.
            let length = window.end - window.start;
            if length < hoped && window.end < ARRAY_BYTES_MAX {
                self.looks += WINDOW_LOOKS;
                if self.ends_before(|| start_at(name, window.end)) {
                    return Ok(());
                }
            }
            hoped = length.saturating_mul(EMPTY_GROWTH);
        }
        Ok(())
    }

    /// Compares the beginning of a range. Returns how far it has come.
    fn compare_bytes(
        &mut self,
        name: (ObjectId, &[u8], &[u8]),
        head: &ArrayHead,
        hidden: Hidden,
        range: Range<u64>,
    ) -> Result<u64, Error> {
        let from = self.shown(head, (hidden[0], self.asked.epochs[0].0), range.clone())?;
        let end = from.last().map_or(range.end, |(last, _)| last.end);
        let to = self.shown(head, (hidden[1], self.asked.epochs[1].0), range.start..end)?;
        let (mut from, mut at) = (from.iter().peekable(), range.start);
        for (range, extent) in to {
            while let Some((before, other)) = from.peek().filter(|_| at < range.end) {
                let part = at..before.end.min(range.end);
                at = part.end;
                if *other != extent {
                    self.add_bytes(name, part, extent != 0);
                }
                from.next_if(|(before, _)| before.end == at);
            }
        }
        Ok(at)
    }

    /// What one state shows at the beginning of a range.
    fn shown(&mut self, head: &ArrayHead, epochs: (u64, u64), range: Range<u64>) -> Result<Shown, Error> {
        Windows::at_once(range).next(self.view.heap, head, epochs, self.scratch)?;
        let data = |extent: u64| -> Result<u64, Error> {
            let is_data = extent != 0 && memory::read::<Extent>(self.view.heap, extent)?.flags & PUNCHED == 0;
            Ok(if is_data { extent } else { 0 })
        };
        self.scratch
            .segments
            .iter()
            .map(|segment| Ok((segment.start..segment.end, data(segment.extent)?)))
            .collect()
    }

    /// Adds bytes that differ, to the last difference if they continue it.
    fn add_bytes(&mut self, name: (ObjectId, &[u8], &[u8]), range: Range<u64>, has_data: bool) {
        let last = self.found.last_mut().filter(|last| (last.object, &last.dkey[..], &last.akey[..]) == name);
        match (last.map(|last| &mut last.content), has_data) {
            (Some(Content::Data(last)), true) | (Some(Content::Hole(last)), false)
                if last.end == range.start =>
            {
                last.end = range.end;
            }
            (_, true) => self.add(name, Content::Data(range)),
            (_, false) => self.add(name, Content::Hole(range)),
        }
    }
}

fn start_at((object, dkey, akey): (ObjectId, &[u8], &[u8]), offset: u64) -> Start {
    Start { object: Some(object), dkey: Some(dkey.to_vec()), akey: Some(akey.to_vec()), offset }
}
