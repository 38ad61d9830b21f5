//! An engine that was drained, or repaired elsewhere, gets its columns back.
//!
//! # Invariants
//!
//! * Only a region that lacks nothing moves a column home. The old one serves until the new one is whole.
//! * A column leaves only an engine that is no home of its region. So no more goes back than has left.

use daos_dsm::{client::new_uuid, service::Refusal};
use daos_dsr::copies::Pace;
use daos_xstream::{Bug, Env, rpc::Status};

use crate::{
    holders::Standing,
    region::{Column, Region},
    tier::Tier,
};

/// An engine with a full disk fails each of them. Then it is left alone until the list of holders changes.
const ATTEMPTS: u8 = 3;

impl<E: Env> Tier<E> {
    /// The number of a column that can go home now, and the rank of that engine.
    pub fn way_home(&self, region: &Region) -> Option<(usize, u32)> {
        let (holders, note) = (self.site.holders(), region.note.borrow());
        if note.homes.is_empty()
            || region.failed_returns.get() >= ATTEMPTS
            || note.columns.iter().any(|column| self.standing(region, column) != Standing::There)
            || !self.judge(&holders, region).1.is_empty()
            || self.site.env().planted(Bug::ForgottenHome)
        {
            return None;
        }
        let ranks: Vec<_> = note.columns.iter().map(|column| column.rank).collect();
        holders.way_home(region.code, &ranks, &note.homes)
    }

    /// Moves one column of a region home, if one can go. The region is due again then.
    pub async fn bring_home(&self, number: u64, pace: &Pace) -> Result<(), Refusal> {
        self.site.in_service().await;
        let Some(region) = self.region(number).filter(|_| !self.site.is_stopped.get()) else { return Ok(()) };
        let Some((index, rank)) = self.way_home(&region) else { return Ok(()) };
        region.close();
        if region.is_claimed() || self.site.is_shunned(rank) {
            return Err(Refusal::new(
                Status::TRY_AGAIN,
                "it is being written, or that engine has just failed",
            ));
        }
        let storage = self.site.holders().all[&rank].storage;
        let column = Column { rank, storage, file: new_uuid(self.site.env()) };
        let moved = self.replace(&region, &[(index, column)], pace).await;
        region.failed_returns.update(|count| count + u8::from(moved.is_err()));
        moved
    }
}
