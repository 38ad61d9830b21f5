//! An engine has lost a drive, or its disk has gone back. Each primary asks it for the end of each column, so that those which nobody reads are repaired too.

use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Bug, Env, rpc::Status};
use uuid::Uuid;

use crate::{
    CELL_BYTES,
    holders::Standing,
    region::{Column, Region},
    shelf::Step,
    tier::Tier,
};

impl<E: Env> Tier<E> {
    /// The columns that may be lost without anybody knowing, each with the life of its engine.
    pub fn unprobed(&self, region: &Region) -> Vec<(Column, Uuid)> {
        let holders = self.site.holders();
        let in_doubt = |column: &Column| {
            let life = holders.all.get(&column.rank)?.lacks_drive_in?;
            let is_known = region.probed.borrow().get(&column.rank) == Some(&life)
                || self.site.env().planted(Bug::UncheckedColumn);
            (!is_known && self.standing(region, column) == Standing::There).then_some((*column, life))
        };
        region.note.borrow().columns.iter().filter_map(in_doubt).collect()
    }

    /// Asks for them.
    pub async fn probe(&self, region: &Region) -> Result<(), Refusal> {
        for (column, life) in self.unprobed(region) {
            match self.has_its_end(region, column).await {
                Ok(true) => {}
                Err(refusal) if !matches!(refusal.status, Status::NOT_FOUND | Status::MEDIA_FAILED) => {
                    return Err(refusal);
                }
                _ => self.condemn(region, column),
            }
            region.probed.borrow_mut().insert(column.rank, life);
        }
        Ok(())
    }

    /// Rows are written in order, so an old image of a column lacks its last cell. One of zeros would prove nothing.
    async fn has_its_end(&self, region: &Region, column: Column) -> Result<bool, Refusal> {
        self.tidy(column, Step::Probe).await?;
        let Some(index) = region.columns().iter().position(|other| *other == column) else { return Ok(true) };
        let (used, blank) = (self.vpool.region_use(region.number)?, daos_crc::crc32c(&vec![0; CELL_BYTES]));
        for row in (0..used.len() as u32).rev().filter(|row| used[*row as usize]) {
            let checksum = self.vpool.region_checksums(region.number, row..row + 1)?[index];
            if checksum != blank {
                return Ok(daos_crc::crc32c(self.ask(column, Step::Read(row..row + 1)).await?.as_slice())
                    == checksum);
            }
        }
        Ok(true)
    }
}
