//! A region, as its target knows it.
//!
//! # Invariants
//!
//! * The note names a file durably before the file is made, and until it is removed. So a crash leaves none that nobody knows.
//! * Only the term of a primary that has made a region writes new rows into it.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    rc::Rc,
};

use daos_dsm::rpc::control;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Code;

/// The file with one cell of each row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    /// The engine that holds it.
    pub rank: u32,
    /// Identity of that engine's storage.
    pub storage: Uuid,
    /// Its name, which no other file ever has.
    pub file: Uuid,
}

/// What the store keeps with a region.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Note {
    pub code: Code,
    /// None once no row is needed any more.
    pub columns: Vec<Column>,
    /// Files that are to be removed: former columns, and those that are not whole yet.
    pub waste: Vec<Column>,
    /// The engines on which the columns belong. None while these are those of the first columns.
    pub homes: Vec<u32>,
    /// How many engines of the pool have had their chance to become a home; 0 if that is not known yet.
    pub engines: u32,
}

impl Note {
    /// Reads what the store has kept. Older notes end before `homes` or `engines`, and a zero is an empty list.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        (0..=2).find_map(|missing| control::decode(&[bytes, &[0; 2][..missing]].concat()).ok())
    }
}

/// Numbers of regions that have to be looked after.
pub type Due = Rc<RefCell<BTreeSet<u64>>>;

pub struct Region {
    pub number: u64,
    pub rows: u32,
    pub code: Code,
    pub note: RefCell<Note>,
    /// The first row that may still be written.
    next: Cell<u32>,
    /// Rows that a record may be about to name: from where, to where.
    claimed: RefCell<BTreeMap<u32, u32>>,
    /// So many rows all holders have given back to their devices.
    pub released: Cell<usize>,
    /// Columns that take no mended cells.
    pub broken: RefCell<Vec<Column>>,
    /// For engines that lack a drive: the life in which each was last asked for its column.
    pub probed: RefCell<BTreeMap<u32, Uuid>>,
    /// The columns that a crash would bring back, while a change of the note is not durable.
    pub former: RefCell<Option<Vec<Column>>>,
    /// The last repair has begun, and not ended. The next one may take any engine.
    pub is_unfinished: Cell<bool>,
}

/// Rows that are being written, or about to be named.
pub struct Claim {
    pub region: Rc<Region>,
    pub rows: Range<u32>,
    due: Due,
}

impl Drop for Claim {
    fn drop(&mut self) {
        let end = self.region.claimed.borrow_mut().remove(&self.rows.start);
        assert_eq!(end, Some(self.rows.end), "a row was claimed twice");
        self.due.borrow_mut().insert(self.region.number);
    }
}

impl Region {
    /// A region that takes new rows.
    pub fn new(number: u64, rows: u32, note: Note) -> Rc<Self> {
        let (next, claimed, released, broken, probed, former, is_unfinished) = Default::default();
        Rc::new(Self {
            number,
            rows,
            code: note.code,
            note: RefCell::new(note),
            next,
            claimed,
            released,
            broken,
            probed,
            former,
            is_unfinished,
        })
    }

    pub fn columns(&self) -> Vec<Column> {
        self.note.borrow().columns.clone()
    }

    /// Takes the next rows, if so many are left.
    pub fn claim(self: &Rc<Self>, count: u32, due: &Due) -> Option<Claim> {
        let rows = self.next.get()..self.next.get() + count;
        (rows.end <= self.rows).then(|| {
            assert!(
                !self.note.borrow().columns.is_empty(),
                "a region takes rows after it has lost its columns"
            );
            self.next.set(rows.end);
            self.claimed.borrow_mut().insert(rows.start, rows.end);
            Claim { region: self.clone(), rows, due: due.clone() }
        })
    }

    /// It takes no more rows.
    pub fn close(&self) {
        self.next.set(self.rows);
    }

    pub fn is_claimed(&self) -> bool {
        !self.claimed.borrow().is_empty()
    }

    /// For each row that was given out, whether no record names it or ever will.
    pub fn dead(&self, used: &[bool]) -> Vec<bool> {
        let mut dead: Vec<bool> = used[..self.next.get() as usize].iter().map(|is_used| !is_used).collect();
        self.claimed.borrow().iter().for_each(|(&from, &to)| dead[from as usize..to as usize].fill(false));
        dead
    }
}

/// The rows for which this is true, in runs of at most `most`.
pub fn runs(rows: &[bool], most: usize) -> Vec<Range<u32>> {
    let mut runs: Vec<Range<u32>> = Vec::new();
    for (row, _) in (0..).zip(rows).filter(|(_, is_so)| **is_so) {
        match runs.last_mut().filter(|run| run.end == row && run.len() < most) {
            Some(run) => run.end += 1,
            None => runs.push(row..row + 1),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_without_homes_is_read() {
        let columns = vec![Column { rank: 7, storage: Uuid::max(), file: Uuid::max() }];
        let old = control::encode(&(Code { data: 2, parity: 1 }, &columns, &columns));
        let note = Note::decode(&old).expect("a note");
        assert_eq!((note.waste, note.homes), (columns.clone(), Vec::new()));
        let old = control::encode(&(Code { data: 2, parity: 1 }, &columns, &columns, vec![7u32]));
        let note = Note::decode(&old).expect("a note");
        assert_eq!((note.homes, note.engines), (vec![7], 0));
    }
}
