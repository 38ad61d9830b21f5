//! Where two storages may differ.
//!
//! # Invariant
//!
//! * Whatever was changed in one of them and may not have come to the other is in doubt. What is not in doubt is equal, and nobody compares it.

mod encoding;

use std::{collections::BTreeMap, ops::Range};

use serde::{Deserialize, Serialize};

pub use encoding::Compact;

use super::part::Part;

/// Storages are compared in pieces of this size.
pub const PIECE_BYTES: u64 = 1 << 20;
/// With more runs than this, the nearest ones are joined.
pub const RUNS_MAX: usize = 1 << 14;
/// The end of a run that stands for all of a file, or of a folder.
const ALL: u64 = u64::MAX;

/// By the first piece of each run: its end, and the number of the last change there. Runs do not overlap.
type Runs = BTreeMap<u64, (u64, u64)>;

/// Runs of pieces of files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "encoding::Pieces", into = "encoding::Pieces")]
pub struct Doubts {
    files: BTreeMap<String, Runs>,
    /// Everything is in doubt that was not changed since this change.
    before: u64,
}

fn pieces_of(bytes: &Range<u64>) -> Range<u64> {
    match bytes.end {
        _ if bytes.is_empty() => 0..0,
        u64::MAX => 0..ALL,
        end => bytes.start / PIECE_BYTES..end.div_ceil(PIECE_BYTES),
    }
}

fn bytes_of(pieces: Range<u64>) -> Range<u64> {
    pieces.start.saturating_mul(PIECE_BYTES)..pieces.end.saturating_mul(PIECE_BYTES)
}

/// The end of the run that has this piece.
fn end_of(runs: &Runs, piece: u64) -> Option<u64> {
    runs.range(..=piece).next_back().map(|(_, (end, _))| *end).filter(|end| *end > piece)
}

fn is_whole(runs: &Runs) -> bool {
    end_of(runs, ALL - 1).is_some()
}

/// Each piece keeps its greatest number: changes may come late.
fn add(runs: &mut Runs, new: Range<u64>, change: u64) {
    if let Some((_, last)) = runs.get_mut(&new.start).filter(|(end, _)| *end == new.end) {
        *last = change.max(*last);
        return;
    }
    let before = runs.range(..new.start).next_back().filter(|(_, (end, _))| *end >= new.start);
    let first = before.map_or(new.start, |(start, _)| *start);
    let mut joined: Vec<(u64, (u64, u64))> = Vec::new();
    let mut push = |pieces: Range<u64>, number| match joined.last_mut() {
        _ if pieces.is_empty() => {}
        Some((_, last)) if *last == (pieces.start, number) => last.0 = pieces.end,
        _ => joined.push((pieces.start, (pieces.end, number))),
    };
    let mut reached = new.start;
    for (start, (end, last)) in runs.extract_if(first..=new.end, |_, _| true) {
        push(start..new.start, last);
        push(reached..start, change);
        push(start.max(new.start)..end.min(new.end), change.max(last));
        push(new.end..end, last);
        reached = end;
    }
    push(reached..new.end, change);
    runs.extend(joined);
}

impl Doubts {
    /// Nothing is known to be equal.
    pub fn everything() -> Self {
        Self { before: 1, ..Self::default() }
    }

    /// Path, pieces and last change of each run.
    fn runs(&self) -> impl Iterator<Item = (&str, Range<u64>, u64)> {
        let files = self.files.iter();
        files.flat_map(|(path, runs)| {
            runs.iter().map(|(start, (end, last))| (path.as_str(), *start..*end, *last))
        })
    }

    /// How many runs it has.
    pub fn run_count(&self) -> usize {
        self.files.values().map(Runs::len).sum()
    }

    /// How many pieces are in doubt; `None`: everything may be. A file as a whole counts as endless.
    pub fn count(&self) -> Option<u64> {
        (self.before == 0).then(|| {
            self.runs().fold(0, |all, (_, pieces, _)| (pieces.end - pieces.start).saturating_add(all))
        })
    }

    /// The same with what lies around it, up to a multiple of so many bytes.
    pub fn around(&self, bytes: u64) -> Self {
        let (mut around, unit) = (Self { before: self.before, ..Self::default() }, bytes / PIECE_BYTES);
        for (path, Range { start, end }, _) in self.runs() {
            around.add(path, start / unit * unit..end.checked_next_multiple_of(unit).unwrap_or(ALL), 0);
        }
        around
    }

    /// Whether all is equal.
    pub fn is_none(&self) -> bool {
        self.files.is_empty() && self.before == 0
    }

    /// Files with something in doubt; `None`: any may have.
    pub fn paths(&self) -> Option<impl Iterator<Item = &String>> {
        (self.before == 0).then(|| self.files.keys())
    }

    /// A change touches a part: a range of bytes, or a file or folder with all it holds.
    pub fn touch(&mut self, part: &Part, change: u64) {
        self.add(&part.path, pieces_of(&part.bytes), change);
    }

    fn add(&mut self, path: &str, pieces: Range<u64>, change: u64) {
        match self.files.get_mut(path) {
            _ if pieces.is_empty() => {}
            Some(runs) => add(runs, pieces, change),
            None => add(self.files.entry(path.to_owned()).or_default(), pieces, change),
        }
        if self.run_count() > RUNS_MAX {
            self.coarsen();
        }
    }

    /// Closes the shortest quarter of the gaps between runs. False: there are none.
    pub fn coarsen(&mut self) -> bool {
        let mut gaps = Vec::new();
        for (file, runs) in self.files.values().enumerate() {
            gaps.extend(
                runs.values().zip(runs.keys().skip(1)).map(|((end, _), next)| (next - end, file, *next)),
            );
        }
        gaps.sort_unstable();
        let mut files: Vec<_> = self.files.values_mut().collect();
        for &(_, file, next) in &gaps[..gaps.len().div_ceil(4)] {
            let (end, last) = files[file].remove(&next).expect("each gap has its own run behind it");
            let (_, run) = files[file].range_mut(..next).next_back().expect("and one before it");
            *run = (end, last.max(run.1));
        }
        !gaps.is_empty()
    }

    fn has_all_of(&self, path: &str) -> bool {
        let mut paths = path.match_indices('/').map(|(end, _)| &path[..end]).chain([path]);
        self.before > 0 || paths.any(|path| self.files.get(path).is_some_and(is_whole))
    }

    /// Whether the piece that has the byte at `offset` is in doubt.
    pub fn has(&self, path: &str, offset: u64) -> bool {
        self.files.get(path).and_then(|runs| end_of(runs, offset / PIECE_BYTES)).is_some()
            || self.has_all_of(path)
    }

    /// The ranges in doubt of the file at `path`, which has so many bytes. They ascend.
    pub fn ranges(&self, path: &str, bytes: u64) -> Vec<Range<u64>> {
        if self.has_all_of(path) {
            return std::iter::once(0..bytes).collect();
        }
        let ranges =
            self.files.get(path).into_iter().flatten().map(|(start, (end, _))| bytes_of(*start..*end));
        ranges.map(|range| range.start..range.end.min(bytes)).filter(|range| !range.is_empty()).collect()
    }

    /// Whether all of a range of bytes is named here. A file as a whole never is.
    pub fn names(&self, part: &Part) -> bool {
        let (mut pieces, runs) = (pieces_of(&part.bytes), self.files.get(&part.path));
        while let Some(end) = runs.filter(|_| !pieces.is_empty()).and_then(|runs| end_of(runs, pieces.start))
        {
            pieces.start = end;
        }
        pieces.is_empty() && pieces.end != ALL
    }

    /// What was changed before this change, and not since, has come to both.
    pub fn settle(&mut self, change: u64) {
        for runs in self.files.values_mut() {
            runs.retain(|_, (_, last)| *last >= change);
        }
        self.files.retain(|_, runs| !runs.is_empty());
        if self.before <= change {
            self.before = 0;
        }
    }

    /// The same for another session, whose changes have other numbers: all of this is older than they are.
    pub fn anew(self) -> Self {
        self.around(PIECE_BYTES)
    }

    /// What is in doubt of a folder, under its next name.
    pub fn moved(&self, from: &str, to: &str) -> Self {
        let mut moved = Self { before: self.before, ..Self::default() };
        for (path, runs) in &self.files {
            if let Some(rest) = path.strip_prefix(from).filter(|rest| rest.starts_with('/')) {
                moved.files.insert(format!("{to}{rest}"), runs.clone());
            }
        }
        if self.before == 0 && self.has_all_of(from) {
            moved.touch(&Part::all(to), 0);
        }
        moved
    }

    /// With what is in doubt there, too.
    pub fn and(mut self, other: Self) -> Self {
        other.runs().for_each(|(path, pieces, change)| self.add(path, pieces, change));
        self.before = self.before.max(other.before);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(path: &str, bytes: Range<u64>) -> Part {
        Part { path: path.to_owned(), bytes }
    }

    #[test]
    fn pieces_are_in_doubt_until_they_are_settled() {
        let mut doubts = Doubts::default();
        doubts.touch(&part("a/b", 0..1), 1);
        doubts.touch(&part("a/b", PIECE_BYTES - 1..PIECE_BYTES + 1), 2);
        doubts.touch(&part("a/b", 5..5), 3);
        assert!(
            doubts.has("a/b", 0) && doubts.has("a/b", PIECE_BYTES) && !doubts.has("a/b", 2 * PIECE_BYTES)
        );
        assert!(
            doubts.names(&part("a/b", 7..PIECE_BYTES + 9)) && !doubts.names(&part("a/b", 0..PIECE_BYTES * 3))
        );
        doubts.touch(&part("a/b", PIECE_BYTES..PIECE_BYTES + 1), 4);
        doubts.settle(3);
        assert!(!doubts.has("a/b", 0) && doubts.has("a/b", PIECE_BYTES));
        doubts.settle(5);
        assert!(doubts.is_none());
    }

    #[test]
    fn a_new_folder_is_in_doubt_with_all_it_holds() {
        let mut doubts = Doubts::default();
        doubts.touch(&Part::all("a/b"), 1);
        assert!(doubts.has("a/b/c", 0) && doubts.has("a/b", 7 << 30) && !doubts.has("a/bc", 0));
        assert!(!doubts.names(&Part::all("a/b")), "whoever makes it says so each time");
    }

    #[test]
    fn too_many_runs_become_longer_ones() {
        let (mut doubts, runs) = (Doubts::default(), 0..RUNS_MAX as u64 + 9);
        // Three of four gaps are short.
        let place = |run: u64| (run / 4 * 1000 + run % 4 * 2) * PIECE_BYTES;
        runs.clone().for_each(|run| doubts.touch(&part("a", place(run)..place(run) + 1), run));
        assert!(doubts.run_count() <= RUNS_MAX && doubts.count().is_some_and(|count| count < 2 * runs.end));
        doubts.settle(2);
        assert!(runs.skip(2).all(|run| doubts.has("a", place(run))) && !doubts.has("b", 0));
        assert!(doubts.and(Doubts::everything()).has("b", 0));
    }

    #[test]
    fn runs_say_what_single_pieces_would_also_after_encoding() {
        use daos_dsm::rpc::control::{decode, encode};
        let sim = daos_xstream_sim::Simulation::new(1, Default::default());
        let (mut doubts, mut model) = (Doubts::default(), [None; 40]);
        for _ in 0..3000 {
            let (start, change) = (sim.choose(32), sim.choose(5));
            let pieces = start..start + sim.choose(8);
            let (touched, of_model) =
                (part("a", bytes_of(pieces.clone())), &mut model[start as usize..pieces.end as usize]);
            assert_eq!(doubts.names(&touched), of_model.iter().all(Option::is_some));
            doubts.touch(&touched, change);
            of_model.iter_mut().for_each(|last| *last = Some(change).max(*last));
            if sim.choose(4) == 0 {
                let change = sim.choose(6);
                doubts.settle(change);
                model = model.map(|last| last.filter(|last| *last >= change));
            }
            let compact: Compact = decode(&encode(&Compact(doubts.clone()))).expect("runs");
            for form in [&doubts, &compact.0, &decode(&encode(&doubts)).expect("pieces")] {
                assert!(
                    (0..)
                        .zip(model)
                        .all(|(piece, last)| form.has("a", piece * PIECE_BYTES) == last.is_some())
                );
            }
        }
    }
}
