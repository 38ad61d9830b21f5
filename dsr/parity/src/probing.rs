//! An engine has lost a drive. Each primary asks it which columns lay there, so that those which nobody reads are repaired too.

use daos_dsm_service::Refusal;
use daos_xstream::{Bug, Env, rpc::Status};
use uuid::Uuid;

use crate::{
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
            match self.tidy(column, Step::Probe).await {
                Err(refusal) if refusal.status == Status::NOT_FOUND => self.condemn(region, column),
                answer => answer?,
            }
            region.probed.borrow_mut().insert(column.rank, life);
        }
        Ok(())
    }
}
