//! Bytes become rows.
//!
//! # Invariant
//!
//! * A write has all its cells, or it has failed. Then its bytes stay on the block tier, which is copied. So no data is born degraded.

use std::{cell::Cell, rc::Rc};

use daos_code::cell;
use daos_dsm::rpc::control;
use daos_dsm_base::refusal::Refusal;
use daos_vos::{FarBlocks, FarPlace, RegionShape};
use daos_xstream::{BLOCK_BYTES, Env, IoBuffer, join_all, rpc::Status};

use crate::{
    CELL_BYTES, Code,
    holders::Standing,
    region::{Claim, Column, Note, Region},
    shelf::{ROWS_MAX, Step},
    tier::Tier,
};

/// Rows of the first region. Each that gets full is followed by a larger one, so that little data takes little memory.
const ROWS_MIN: u32 = 128;

/// The price of rows that no record names yet. The store counts it only from then on.
struct Promise {
    sum: Rc<Cell<u64>>,
    price: u64,
}

impl Promise {
    fn new(sum: &Rc<Cell<u64>>, price: u64) -> Self {
        sum.set(sum.get() + price);
        Self { sum: sum.clone(), price }
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        self.sum.set(self.sum.get() - self.price);
    }
}

impl<E: Env> Tier<E> {
    /// Brings bytes and their parity to media.
    pub async fn write(&self, code: Code, bytes: &[u8]) -> Result<FarBlocks, Refusal> {
        let count = bytes.len().div_ceil(code.row_bytes()) as u32;
        let price = u64::from(count * shape(code, count, self.copies()).price) * BLOCK_BYTES as u64;
        if count > ROWS_MAX || !self.vpool.has_room_for_far(price / BLOCK_BYTES as u64)? {
            return Err(Status::NO_SPACE.into());
        }
        let promise = Promise::new(&self.promised, price);
        let claim = self.claim(code, count).await?;
        let (Claim { region, rows, .. }, owner) = (&claim, self.owner());
        let (cells, checksums) = self.encode(code, bytes).await;
        let write = |(column, cells)| self.site.send(owner, column, Step::Write(rows.clone()), cells);
        let written = join_all(region.columns().into_iter().zip(cells).map(write)).await;
        assert_eq!(written.len(), code.width(), "a region that is claimed has its columns");
        if let Some(refusal) = written.into_iter().find_map(Result::err) {
            region.close();
            return Err(refusal);
        }
        self.logged(|| self.vpool.region_set_checksums(region.number, rows.clone(), &checksums)).await?;
        let place =
            FarPlace { region: region.number, offset: u64::from(rows.start) * code.row_bytes() as u64 };
        Ok(FarBlocks { place, claim: Box::new((claim, promise)) })
    }

    /// The cells of each column, and the checksums of each row. A row is done while it is in the processor's cache.
    async fn encode(&self, code: Code, bytes: &[u8]) -> (Vec<IoBuffer>, Vec<u32>) {
        let (rows, recipe) = (bytes.chunks(code.row_bytes()), code.encoding());
        let mut columns: Vec<_> =
            (0..code.width()).map(|_| IoBuffer::for_overwrite(rows.len() * CELL_BYTES)).collect();
        let mut checksums = Vec::with_capacity(rows.len() * code.width());
        for (row, data) in rows.enumerate() {
            let mut pieces = data.chunks(CELL_BYTES);
            for column in &mut columns[..code.data] {
                let piece = pieces.next().unwrap_or_default();
                let (used, padding) = column.as_mut_slice()[cell(row)].split_at_mut(piece.len());
                used.copy_from_slice(piece);
                padding.fill(0);
            }
            recipe.apply(&mut columns, row);
            checksums.extend(columns.iter().map(|column| daos_crc::crc32c(&column.as_slice()[cell(row)])));
            self.site.give_way().await;
        }
        (columns, checksums)
    }

    /// Takes rows of the newest region, or of a new one.
    async fn claim(&self, code: Code, count: u32) -> Result<Claim, Refusal> {
        let _alone = self.making.acquire().await;
        let (newest, mut rows) = (self.newest.borrow().get(&code).cloned(), ROWS_MIN);
        if let Some(region) = newest {
            let is_fit = |column: &Column| {
                self.standing(&region, column) == Standing::There && !self.site.is_shunned(column.rank)
            };
            if region.columns().iter().all(is_fit)
                && self.judge(&self.scope().own, &region).0.len() == code.width()
            {
                if let Some(claim) = region.claim(count, &self.due) {
                    return Ok(claim);
                }
                rows = ROWS_MAX.min(2 * region.rows);
            }
            region.close();
        }
        self.make_region(code, rows.max(count), count).await
    }

    async fn make_region(&self, code: Code, rows: u32, claimed: u32) -> Result<Claim, Refusal> {
        self.vpool.log_space().await?;
        // From here to its entry nothing waits: no survey may miss a column on an engine that is leaving.
        let scope = self.scope();
        let note = Note {
            code,
            columns: self.new_columns(&scope.own, code, Vec::new()),
            waste: Vec::new(),
            homes: Vec::new(),
            engines: scope.engines.len() as u32,
        };
        if note.columns.len() < code.width() {
            return Err(Refusal::new(Status::TRY_AGAIN, "too few engines are there"));
        }
        let number = self.vpool.region_create(shape(code, rows, self.copies()), &control::encode(&note))?;
        let region = Region::new(number, rows, note);
        self.regions.borrow_mut().insert(number, region.clone());
        let claim = region.claim(claimed, &self.due).expect("it was made for them");
        let _ = self.vpool.flush().await?;
        let made =
            join_all(region.columns().into_iter().map(|column| self.ask(column, Step::Make(rows)))).await;
        made.into_iter().try_for_each(|made| made.map(drop))?;
        self.newest.borrow_mut().insert(code, region);
        Ok(claim)
    }
}

/// A region of so many rows. A block of the block tier lies on one device more than there are `copies`: that gives the price.
fn shape(code: Code, rows: u32, copies: u8) -> RegionShape {
    let (cell_blocks, width) = ((CELL_BYTES / BLOCK_BYTES) as u32, code.width() as u32);
    let price = (width * cell_blocks).div_ceil(1 + u32::from(copies));
    RegionShape { rows, row_blocks: code.data as u32 * cell_blocks, width, price }
}
