//! The vpools whose home is one engine, summed up for the list of engines.

use std::collections::BTreeMap;

use daos_dsm::rpc::{engine::CopyProgress, members::CopyEntry};
use daos_xstream::Env;

use super::Steering;

impl<E: Env> Steering<E> {
    /// For each engine, by rank: the other engines that have replicas of its vpools.
    pub fn copies_by_home(&self) -> BTreeMap<u32, Vec<CopyEntry>> {
        let mut all = BTreeMap::<(u32, u32), CopyEntry>::new();
        for pool in self.service.pools.with_table() {
            let tables = pool.tables.borrow();
            for ((ordinal, row), target) in (0..).zip(&tables.rows).zip(tables.map.targets()) {
                let home = target.id.rank;
                for replica in row.kept().filter(|replica| replica.engine != home) {
                    let (holder, is_there) = (replica.engine, self.roster.life_of(replica.engine).is_some());
                    let blank = CopyEntry {
                        holder,
                        serves: false,
                        is_whole: true,
                        progress: CopyProgress::default(),
                        is_there,
                    };
                    let entry = all.entry((home, holder)).or_insert(blank);
                    // A primary elsewhere stands for the home's replica, which it resyncs.
                    let at_home = row.on(home).filter(|_| replica.state.is_primary());
                    let copied = at_home.unwrap_or(replica);
                    entry.serves |= at_home.is_some();
                    entry.is_whole &= copied.state.is_complete();
                    entry.progress =
                        entry.progress.and(self.progress_of(pool.uuid, ordinal, copied).unwrap_or_default());
                }
            }
        }
        let mut by_home = BTreeMap::<u32, Vec<CopyEntry>>::new();
        all.into_iter().for_each(|((home, _), entry)| by_home.entry(home).or_default().push(entry));
        by_home
    }
}
