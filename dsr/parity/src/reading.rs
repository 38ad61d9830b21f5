//! Rows become bytes again, from whichever cells are there.
//!
//! # Invariants
//!
//! * A cell counts if it has its checksum, also one that was computed.
//! * A cell that a holder has, and that is wrong, is written anew.
//! * Data is called lost only if no holder that is silent could help.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use daos_code::cell;
use daos_dsm_base::refusal::LOST_CELLS;
use daos_vos::{Error, FarPlace, Purpose};
use daos_xstream::{Bug, Env, IoBuffer, Time, join_all, rpc::Status, timeout};

use crate::{
    CELL_BYTES,
    holders::Standing,
    region::{Column, Region, runs},
    shelf::Step,
    tier::Tier,
};

/// How long a reader waits for the first list of holders.
const LIST_MAX: Duration = Duration::from_secs(1);

/// Some columns, a bit for each.
pub type Columns = u32;

pub fn members(columns: Columns) -> impl Iterator<Item = usize> {
    (0..Columns::BITS as usize).filter(move |index| columns >> index & 1 == 1)
}

pub fn set_of(indices: impl Iterator<Item = usize>) -> Columns {
    indices.fold(0, |set, index| set | 1 << index)
}

/// Rows of a region, as far as they are known.
pub struct Rows {
    range: Range<u32>,
    columns: Vec<Column>,
    checksums: Vec<u32>,
    /// By column; empty where nothing is known.
    pub cells: Vec<IoBuffer>,
    /// For each row, the cells that are right.
    right: Vec<Columns>,
    /// Columns that have come.
    read: Columns,
    /// Those that may come another time.
    silent: Columns,
}

impl Rows {
    /// Notes which of these cells of a row are right.
    fn verify(&mut self, row: usize, columns: Columns) {
        let sums = &self.checksums[row * self.columns.len()..];
        let is_right =
            |index: &usize| daos_crc::crc32c(&self.cells[*index].as_slice()[cell(row)]) == sums[*index];
        self.right[row] |= set_of(members(columns).filter(is_right));
    }

    /// Fails unless these columns are right in all rows.
    pub fn check(&self, region: &Region, wanted: Columns) -> Result<(), Error> {
        let lacking = || self.range.clone().zip(&self.right).filter(|(_, right)| wanted & !**right != 0);
        let has_hope = |right: Columns| {
            self.silent != 0
                && (wanted & !right & !self.silent == 0
                    || (right | self.silent).count_ones() as usize >= region.code.data)
        };
        if lacking().any(|(_, right)| has_hope(*right)) {
            return Err(Error::Unavailable("too many of them are away; see dmg system query"));
        }
        lacking().next().map_or(Ok(()), |(row, _)| {
            let place =
                FarPlace { region: region.number, offset: u64::from(row) * region.code.row_bytes() as u64 };
            Err(Error::BadChecksum {
                place: "more cells than parity makes up for,",
                position: place.position(),
            })
        })
    }
}

impl<E: Env> Tier<E> {
    pub async fn read_bytes(
        &self,
        place: FarPlace,
        bytes: usize,
        purpose: Purpose,
    ) -> Result<IoBuffer, Error> {
        let until = if purpose == Purpose::Scrub { Time::NEVER } else { self.site.now() + LIST_MAX };
        let _ = timeout(self.site.env().clock(), until, self.site.until(|holders| !holders.edition.is_nil()))
            .await;
        let region = self.region(place.region).filter(|region| !region.note.borrow().columns.is_empty());
        let region = region
            .ok_or(Error::Corrupt { place: "reference to the far tier", position: place.position() })?;
        let (code, start) = (region.code, place.offset as usize);
        // Cells of data, counted from the beginning of the region.
        let cells = start / CELL_BYTES..(start + bytes).div_ceil(CELL_BYTES);
        let (first, end) = (cells.start / code.data, cells.end.div_ceil(code.data));
        let wanted = set_of(cells.clone().take(code.data).map(|number| number % code.data));
        let asked = if purpose == Purpose::Scrub { set_of(0..code.width()) } else { wanted };
        let rows = self.gather(&region, first as u32..end as u32, asked).await?;
        let is_lost = |column: &&Column| self.site.holders().standing(column) == Standing::Lost;
        // The next primary may have released these rows (seed 1968).
        rows.check(&region, wanted).map_err(|error| match self.target.check_lease() {
            Ok(()) => match error {
                Error::BadChecksum { position, .. }
                    if rows.columns.iter().filter(is_lost).count() > code.parity =>
                {
                    Error::BadChecksum { place: LOST_CELLS, position }
                }
                error => error,
            },
            Err(_) => Error::Unavailable("the engine does not reach its system"),
        })?;
        let mut data = IoBuffer::for_overwrite(bytes);
        for number in cells {
            let (from, to) = (start.max(cell(number).start), (start + bytes).min(cell(number).end));
            debug_assert!(
                rows.right[number / code.data - first] >> (number % code.data) & 1 == 1,
                "a cell is used that does not have its checksum"
            );
            let whole = &rows.cells[number % code.data].as_slice()[cell(number / code.data - first)];
            data.as_mut_slice()[from - start..to - start]
                .copy_from_slice(&whole[from % CELL_BYTES..][..to - from]);
        }
        Ok(data)
    }

    /// Reads or computes some columns of rows that were written, as far as that can be done.
    pub async fn gather(&self, region: &Region, range: Range<u32>, wanted: Columns) -> Result<Rows, Error> {
        let (code, columns) = (region.code, region.columns());
        // A scrub wants all columns, and must not pass by a holder that has just failed.
        let all = set_of(0..code.width());
        let is_fit = |index: &usize| {
            self.standing(region, &columns[*index]) == Standing::There
                && (wanted == all || !self.site.is_shunned(columns[*index].rank))
        };
        let fit = set_of((0..code.width()).filter(is_fit));
        let lacking = if wanted & !fit == 0 {
            0
        } else {
            code.data.saturating_sub((wanted & fit).count_ones() as usize)
        };
        let first = wanted & fit | set_of(members(fit & !wanted).take(lacking));
        let checksums = self.vpool.region_checksums(region.number, range.clone())?;
        let (cells, right) = (columns.iter().map(|_| IoBuffer::zeroed(0)).collect(), vec![0; range.len()]);
        let mut rows = Rows { range, columns, checksums, cells, right, read: 0, silent: 0 };
        // Who has failed a moment ago may keep a reader waiting, and comes last.
        for some in [first, fit & !first, all & !fit] {
            self.fetch(region, &mut rows, some).await;
            if rows.right.iter().all(|right| wanted & !right == 0 || right.count_ones() as usize >= code.data)
            {
                break;
            }
        }
        let found = rows.right.clone();
        self.decode(region, &mut rows, wanted).await;
        for index in members(rows.read).filter(|index| found.iter().any(|right| right >> index & 1 == 0)) {
            let is_mended = |(before, now): (&Columns, &Columns)| (before ^ now) >> index & 1 == 1;
            self.mend(
                region,
                &rows,
                index,
                &found.iter().zip(&rows.right).map(is_mended).collect::<Vec<_>>(),
            )
            .await;
        }
        Ok(rows)
    }

    async fn fetch(&self, region: &Region, rows: &mut Rows, some: Columns) {
        let reads = members(some).map(|index| self.ask(rows.columns[index], Step::Read(rows.range.clone())));
        for (index, read) in members(some).zip(join_all(reads).await) {
            let column = rows.columns[index];
            match read {
                Ok(cells) => (rows.cells[index], rows.read) = (cells, rows.read | 1 << index),
                Err(_) if self.site.holders().standing(&column) == Standing::Lost => {}
                Err(refusal) if refusal.status == Status::NOT_FOUND => self.condemn(region, column),
                Err(refusal) => {
                    rows.silent |= 1 << index;
                    if refusal.status == Status::MEDIA_FAILED {
                        self.condemn(region, column);
                    }
                }
            }
        }
        for row in 0..rows.right.len() {
            rows.verify(row, some & rows.read);
            self.site.give_way().await;
        }
    }

    /// Computes the cells that are wanted or were read, and are not right.
    async fn decode(&self, region: &Region, rows: &mut Rows, wanted: Columns) {
        let (code, mut recipes) = (region.code, BTreeMap::new());
        for index in members(wanted & !rows.read) {
            rows.cells[index] = IoBuffer::zeroed(rows.right.len() * CELL_BYTES);
        }
        for row in 0..rows.right.len() {
            let (right, missing) = (rows.right[row], (wanted | rows.read) & !rows.right[row]);
            if missing != 0 && right.count_ones() as usize >= code.data {
                let recipe =
                    || code.recipe(members(right).take(code.data).collect(), members(missing).collect());
                recipes.entry(right).or_insert_with(recipe).apply(&mut rows.cells, row);
                rows.verify(row, missing);
                self.site.give_way().await;
            }
        }
    }

    /// Writes cells of a column anew.
    async fn mend(&self, region: &Region, rows: &Rows, index: usize, which: &[bool]) {
        let (column, pool, first) = (rows.columns[index], self.vpool.uuid(), rows.range.start);
        if self.site.env().planted(Bug::ForgottenMending) {
            return;
        }
        for run in runs(which, usize::MAX) {
            tracing::warn!(%pool, rank = column.rank, cells = run.len(), "cells were damaged, and are written anew; check that engine's device");
            let cells =
                &rows.cells[index].as_slice()[cell(run.start as usize).start..][..run.len() * CELL_BYTES];
            let step = Step::Write(first + run.start..first + run.end);
            if self.site.send(self.owner(), column, step, IoBuffer::copy_of(cells)).await.is_err() {
                return self.condemn(region, column);
            }
        }
    }

    /// Has a column made anew.
    pub fn condemn(&self, region: &Region, column: Column) {
        if !region.broken.borrow().contains(&column) {
            region.broken.borrow_mut().push(column);
            self.due.borrow_mut().insert(region.number);
        }
    }
}
