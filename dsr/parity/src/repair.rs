//! Regions are looked after: lost columns are made anew, and rows that nobody needs give their room back.
//!
//! # Invariants
//!
//! * One task does both. So no row is released while it is being repaired.
//! * A column is replaced when the new one is whole. Each replacement is stored, so a crash or a stop costs one region's work at most.
//! * Nothing is taken from a holder before the store has settled without it, or while a forked replica may name it.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use daos_dsm::client::new_uuid;
use daos_dsm_base::refusal::Refusal;
use daos_dsr_service::Pace;
use daos_vos::Error;
use daos_xstream::{Bug, Env, join_all, rpc::Status};
use uuid::Uuid;

use crate::{
    holders::Standing,
    reading::set_of,
    region::{Column, Region, runs},
    shelf::Step,
    tier::Tier,
};

/// Between two rounds.
const INTERVAL: Duration = Duration::from_millis(500);
/// Until what has failed is tried again. A holder that has failed is still shunned then, so the others get their columns.
const RETRY: Duration = Duration::from_secs(2);
/// Bytes of data that are repaired in one piece.
const PIECE_BYTES: usize = 1 << 20;
/// Runs of rows in one message.
const RUNS_AT_ONCE: usize = 256;

impl<E: Env> Tier<E> {
    /// Looks after regions for ever.
    pub async fn keep_repairing(&self) {
        let (pace, mut known, mut failed, mut retry) =
            (Pace::default(), ((Uuid::nil(), 0, 0), false), BTreeSet::new(), self.site.now());
        let (mut returning, mut had_fork) = (BTreeSet::new(), false);
        loop {
            let mut due = self.due.take();
            due.append(&mut self.vpool.take_thinned_regions());
            let news = (self.scope().version(), self.scope().is_stopped);
            if std::mem::replace(&mut known, news) != news {
                due.extend(self.regions.borrow().keys());
                self.setbacks.forget();
            } else if self.setbacks.expire(self.site.now()) {
                due.extend(self.regions.borrow().keys());
            }
            if std::mem::replace(&mut had_fork, self.target.may_have_fork()) && !had_fork {
                due.extend(self.regions.borrow().keys());
            }
            if self.site.now() >= retry {
                due.append(&mut failed);
                retry = self.site.now() + RETRY;
            }
            for region in due.into_iter().filter_map(|number| self.region(number)) {
                self.in_service().await;
                let released = self.release(&region).await;
                // Even after a stop that ends within this round, all regions are due again.
                known.1 |= self.scope().is_stopped;
                let outcomes = [
                    released,
                    self.probe(&region).await,
                    self.repair(&region, &pace).await,
                    self.remove_waste(&region).await,
                    self.spread(&region).await,
                ];
                had_fork |= self.target.may_have_fork();
                if let Some(refusal) = outcomes.into_iter().find_map(Result::err) {
                    tracing::debug!(region = region.number, error = refusal.message, "a region has to wait");
                    failed.insert(region.number);
                }
                returning.extend(self.way_home(&region).map(|_| region.number));
                self.site.give_way().await;
            }
            // Only for a short time in each round, because a repair must not wait for this.
            let until = self.site.now() + INTERVAL;
            let gives_way = || self.scope().version() != known.0 || self.scope().is_stopped;
            while self.site.now() < until && !gives_way() {
                let Some(number) = returning.pop_first() else { break };
                if let Err(refusal) = self.bring_home(number, &pace, &gives_way).await {
                    tracing::debug!(region = number, error = refusal.message, "a column cannot go home yet");
                    failed.insert(number);
                }
                self.site.give_way().await;
            }
            self.site.sleep(INTERVAL).await;
        }
    }

    async fn settle(&self) -> Result<(), Error> {
        if self.site.env().planted(Bug::HastyRelease) { Ok(()) } else { self.vpool.settle().await }
    }

    /// Has a holder give something up. One that has just failed is not asked: all repairs would wait for its silence, region after region.
    pub async fn tidy(&self, column: Column, step: Step) -> Result<(), Refusal> {
        if self.site.is_shunned(column.rank) {
            return Err(Refusal::new(Status::TRY_AGAIN, "its holder has just failed"));
        }
        self.ask(column, step).await.map(drop)
    }

    /// Gives up the rows that no record names.
    async fn release(&self, region: &Region) -> Result<(), Refusal> {
        let (columns, used) = (region.columns(), self.vpool.region_rows_used(region.number)?);
        if columns.is_empty() || used as usize + region.released.get() == region.rows as usize && used > 0 {
            return Ok(());
        }
        if used == 0 && !region.is_claimed() {
            region.close();
            self.settle().await?;
            assert!(!region.is_claimed(), "a region loses its columns while rows are being written");
            return Ok(self.note(region, |note| note.waste.append(&mut note.columns)).await?);
        }
        let dead = runs(&region.dead(&self.vpool.region_use(region.number)?), usize::MAX);
        let count = dead.iter().map(Range::len).sum();
        if count == region.released.get()
            || used == 0
            || columns.iter().any(|column| self.is_kept_for_fork(column))
        {
            return Ok(());
        }
        self.settle().await?;
        let there: Vec<_> =
            columns.iter().filter(|column| self.standing(region, column) == Standing::There).collect();
        for some in dead.chunks(RUNS_AT_ONCE) {
            let release =
                async |column: &&Column| match self.tidy(**column, Step::Release(some.to_vec())).await {
                    Err(refusal) if refusal.status == Status::NOT_FOUND => {
                        self.condemn(region, **column);
                        Ok(())
                    }
                    released => released,
                };
            join_all(there.iter().map(release)).await.into_iter().collect::<Result<(), _>>()?;
        }
        // Who is away hears of it with the next edition of the list.
        if there.len() == columns.len() {
            region.released.set(count);
        }
        Ok(())
    }

    /// Makes anew the columns that are lost, or have to leave.
    async fn repair(&self, region: &Region, pace: &Pace) -> Result<(), Refusal> {
        let ((staying, going), old) = (self.judge(&self.holders_for(region), region), region.columns());
        if going.is_empty() || self.scope().is_stopped {
            self.backlog.forget_refusals(region.number);
            return Ok(());
        }
        region.close();
        if self.is_stranded(region) {
            self.backlog.look_at_all();
        }
        let new = self.successors(region, staying, going);
        let there =
            old.iter().filter(|column| self.site.holders().standing(column) == Standing::There).count();
        if new.is_empty() || region.is_claimed() || there < region.code.data {
            return Err(Refusal::new(Status::TRY_AGAIN, "it is being written, or too few engines are there"));
        }
        let replaced = self.replace(region, &new, pace, || false).await;
        if replaced.as_ref().is_err_and(|refusal| refusal.status == Status::NO_SPACE) {
            self.backlog.note_refusal(region.number);
        }
        region.is_unfinished.set(replaced.is_err());
        replaced
    }

    /// Fills new columns of a closed region, and puts each in the place of the one with its number.
    pub async fn replace(
        &self,
        region: &Region,
        new: &[(usize, Column)],
        pace: &Pace,
        gives_way: impl Fn() -> bool,
    ) -> Result<(), Refusal> {
        let old = region.columns();
        self.note(region, |note| note.waste.extend(new.iter().map(|(_, column)| column))).await?;
        let _ = self.vpool.flush().await?;
        for (_, column) in new {
            self.ask(*column, Step::Make(region.rows)).await?;
        }
        let pieces = runs(&self.vpool.region_use(region.number)?, PIECE_BYTES / region.code.row_bytes());
        let (mut left, mut worked) = (pieces.iter(), Duration::ZERO);
        while left.len() > 0 {
            if gives_way() {
                return Err(Refusal::new(Status::TRY_AGAIN, "something may be more urgent"));
            }
            let engines = (region.code.data + new.len()) as u32;
            let (count, begun) =
                (pace.next_of_many(&self.site.endpoint, worked, engines).await, self.site.now());
            let filled = join_all(left.by_ref().take(count).map(|rows| self.fill(region, rows, new))).await;
            filled.into_iter().collect::<Result<(), _>>()?;
            worked = self.site.now().since(begun);
        }
        // A reader may still want rows that were not worth repairing.
        self.settle().await?;
        assert!(!region.is_claimed(), "rows were claimed during a repair, and the new columns lack them");
        assert!(region.columns() == old, "another task has changed the columns during a repair");
        region.former.replace(Some(old));
        self.note(region, |note| {
            if note.homes.is_empty() {
                note.homes = note.columns.iter().map(|column| column.rank).collect();
            }
            // An engine may have begun to leave since, and the leader have heard that it has nothing.
            // It may have failed, too. Then a column that is better off has to stay.
            for (index, column) in new {
                let is_worse = self.standing(region, column) > self.standing(region, &note.columns[*index]);
                if is_worse || self.site.holders().is_leaving(column.rank) {
                    continue;
                }
                assert!(note.waste.contains(column), "the note has not named the file of a new column");
                note.waste.retain(|other| other != column);
                note.waste.push(std::mem::replace(&mut note.columns[*index], *column));
            }
        })
        .await?;
        let _ = self.vpool.flush().await?;
        region.former.take();
        self.repaired_bytes.update(|bytes| {
            bytes + (pieces.iter().map(Range::len).sum::<usize>() * region.code.row_bytes()) as u64
        });
        self.due.borrow_mut().insert(region.number);
        Ok(())
    }

    /// New columns for those that are going, as far as there are engines beside those that are `taken`.
    fn successors(
        &self,
        region: &Region,
        mut taken: Vec<u32>,
        mut going: Vec<usize>,
    ) -> Vec<(usize, Column)> {
        let (holders, old, mut new) = (self.holders_for(region), region.columns(), Vec::new());
        // An empty disk gets what the lost one had, while it is awaited. Otherwise the others would be fuller for ever.
        going.retain(|&index| {
            let rank = old[index].rank;
            let is_lost = holders.standing(&old[index]) == Standing::Lost;
            let stays = is_lost
                && holders.has(rank)
                && holders.admits(region.code, rank, &taken)
                && !region.is_unfinished.get();
            if stays {
                let column =
                    Column { rank, storage: holders.all[&rank].storage, file: new_uuid(self.site.env()) };
                taken.push(rank);
                new.extend((holders.standing(&column) == Standing::There).then_some((index, column)));
            }
            !stays
        });
        // What cannot be read is more urgent than what only moves.
        going.sort_by_key(|index| self.standing(region, &old[*index]) == Standing::There);
        new.extend(going.into_iter().zip(self.new_columns(&holders, region.code, taken)));
        new
    }

    /// Brings some rows to new columns.
    async fn fill(
        &self,
        region: &Region,
        range: &Range<u32>,
        new: &[(usize, Column)],
    ) -> Result<(), Refusal> {
        let (owner, wanted) = (self.owner(), set_of(new.iter().map(|(index, _)| *index)));
        let rows = self.gather(region, range.clone(), wanted).await?;
        // A region with a row beyond repair stays degraded, and says so: a device may fail for a while only.
        rows.check(region, wanted)?;
        let write = |(index, cells)| {
            let (_, column) = new.iter().find(|(other, _)| *other == index)?;
            Some(self.site.send(owner, *column, Step::Write(range.clone()), cells))
        };
        join_all(rows.cells.into_iter().enumerate().filter_map(write))
            .await
            .into_iter()
            .try_for_each(|written| written.map(drop))
    }

    /// Removes the files that are no columns, and the region with the last of them.
    async fn remove_waste(&self, region: &Region) -> Result<(), Refusal> {
        let (waste, mut outcome) = (region.note.borrow().waste.clone(), Ok(()));
        for column in waste {
            match self.site.holders().standing(&column) {
                Standing::Away => continue,
                Standing::There if self.is_kept_for_fork(&column) => continue,
                Standing::Lost => {}
                Standing::There => {
                    self.settle().await?;
                    // One that fails must not keep the room of the others.
                    if let Err(refusal) = self.tidy(column, Step::Remove).await {
                        outcome = Err(refusal);
                        continue;
                    }
                }
            }
            self.note(region, |note| note.waste.retain(|other| *other != column)).await?;
        }
        if region.columns().is_empty() && region.note.borrow().waste.is_empty() {
            self.logged(|| self.vpool.region_remove(region.number)).await?;
            self.regions.borrow_mut().remove(&region.number);
        }
        outcome
    }
}
