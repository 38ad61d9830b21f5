//! [`Doubts`] in stamps and messages: piece by piece, as stamps are stored, or as runs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ALL, Doubts, Runs, is_whole};

/// More pieces than this are encoded as "everything".
const PIECES_MAX: u64 = 1 << 16;

#[derive(Serialize, Deserialize)]
pub struct Pieces {
    /// The last change of each piece. Piece [`ALL`] is the whole file.
    files: BTreeMap<String, BTreeMap<u64, u64>>,
    pieces: usize,
    before: u64,
}

impl Doubts {
    /// Whether encoding them piece by piece loses nothing.
    pub fn fit_as_pieces(&self) -> bool {
        let runs = self.files.values().filter(|runs| !is_whole(runs)).flatten();
        runs.fold(0, |all, (start, (end, _))| (end - start).saturating_add(all)) <= PIECES_MAX
    }
}

impl From<Doubts> for Pieces {
    fn from(doubts: Doubts) -> Self {
        let Doubts { files, before } = if doubts.fit_as_pieces() { doubts } else { Doubts::everything() };
        // The reader is in another session, where the numbers mean nothing.
        let pieces = |runs: Runs| match is_whole(&runs) {
            true => BTreeMap::from([(ALL, 0)]),
            false => {
                runs.into_iter().flat_map(|(start, (end, _))| start..end).map(|piece| (piece, 0)).collect()
            }
        };
        let files: BTreeMap<_, _> = files.into_iter().map(|(path, runs)| (path, pieces(runs))).collect();
        Self { pieces: files.values().map(BTreeMap::len).sum(), files, before }
    }
}

impl From<Pieces> for Doubts {
    fn from(Pieces { files, before, .. }: Pieces) -> Self {
        let mut doubts = Self { before, ..Self::default() };
        for (path, pieces) in files {
            for piece in pieces.into_keys() {
                doubts.add(&path, if piece == ALL { 0..ALL } else { piece..piece + 1 }, 0);
            }
        }
        doubts
    }
}

/// For each file and run: the pieces since the run before, and its own. `None`: everything.
type Lengths = Option<Vec<(String, Vec<(u64, u64)>)>>;

/// Doubts that are encoded as runs, without the numbers of their changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Lengths", into = "Lengths")]
pub struct Compact(pub Doubts);

impl Compact {
    pub fn add(&mut self, more: &Doubts) {
        self.0 = std::mem::take(&mut self.0).and(more.clone().anew());
    }
}

impl From<Compact> for Lengths {
    fn from(Compact(doubts): Compact) -> Self {
        let lengths = |runs: Runs| {
            let mut reached = 0;
            runs.into_iter()
                .map(|(start, (end, _))| (start - std::mem::replace(&mut reached, end), end - start))
                .collect()
        };
        (doubts.before == 0)
            .then(|| doubts.anew().files.into_iter().map(|(path, runs)| (path, lengths(runs))).collect())
    }
}

impl From<Lengths> for Compact {
    fn from(files: Lengths) -> Self {
        let Some(files) = files else { return Self(Doubts::everything()) };
        let mut doubts = Doubts::default();
        for (path, lengths) in files {
            let mut end = 0u64;
            for (gap, length) in lengths {
                let start = end.saturating_add(gap);
                end = start.saturating_add(length);
                doubts.add(&path, start..end, 0);
            }
        }
        Self(doubts)
    }
}
