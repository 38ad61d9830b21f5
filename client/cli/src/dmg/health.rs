//! What `dmg` says of a pool from its vpools: losses, what may fail, repairs and moves.

use std::{cmp::Reverse, collections::BTreeSet};

use daos::{
    CellState, Client, FaultDomains, MemberEntry, MemberState, PoolEntry, PoolHealth, PoolProperties,
    Tolerance, VpoolEntry, VpoolState,
};
use daos_program::output::{Failure, table};
use daos_types::show_size;
use daos_xstream::rpc::Status;
use serde_json::{Value, json};

use super::{rebuild, vpools};

/// Nobody plans for more failures.
pub const REPAIRS_MAX: usize = 5;

/// A pool that has a table of vpools, as each pool with replicas does.
pub struct RedundantPool {
    /// Its label, or else its UUID.
    pub name: String,
    pub properties: PoolProperties,
    pub vpools: Vec<VpoolEntry>,
    pub health: PoolHealth,
    pub domains: FaultDomains,
    /// Bytes of one replica when the pool is full.
    pub replica_bytes: u64,
}

/// The vpools of one `rd_fac` above that of their pool.
struct Level {
    rd_fac: u8,
    vpools: usize,
    may_fail: usize,
    data_may_fail: usize,
}

/// "1 vpool", or "2 vpools".
pub fn vpools_text(count: usize) -> String {
    if count == 1 { "1 vpool".to_owned() } else { format!("{count} vpools") }
}

/// The label of a pool, or else its UUID.
pub fn name_of(pool: &PoolEntry) -> String {
    pool.label.as_ref().map_or_else(|| pool.uuid.to_string(), ToString::to_string)
}

impl RedundantPool {
    /// `None` for a pool without a table.
    pub async fn named(
        client: &Client,
        name: &str,
        members: &[MemberEntry],
    ) -> Result<Option<Self>, Failure> {
        let is_named = |pool: &PoolEntry| name_of(pool) == name || name.parse().ok() == Some(pool.uuid);
        match client.pool_list().await?.into_iter().find(is_named) {
            Some(pool) => Self::of(client, &pool, members).await,
            None => Ok(None),
        }
    }

    /// All of the system.
    pub async fn all(client: &Client, members: &[MemberEntry]) -> Result<Vec<Self>, Failure> {
        let mut all = Vec::new();
        for pool in client.pool_list().await? {
            match Self::of(client, &pool, members).await {
                Err(failure) if failure.status == Status::NOT_FOUND.0 => {}
                found => all.extend(found?),
            }
        }
        Ok(all)
    }

    pub async fn of(
        client: &Client,
        pool: &PoolEntry,
        members: &[MemberEntry],
    ) -> Result<Option<Self>, Failure> {
        let uuid = pool.uuid.to_string();
        let Some(properties) = client.pool_redundancy(&uuid).await? else { return Ok(None) };
        let vpools = client.pool_vpools(&uuid).await?;
        let health = PoolHealth::of(&vpools, members);
        let domains = client.pool_fault_domains(&uuid).await?;
        let replica_bytes = pool.bytes / vpools.len().max(1) as u64;
        Ok(Some(Self { name: name_of(pool), properties, vpools, health, domains, replica_bytes }))
    }

    /// Replicas that each vpool should have.
    pub fn replicas(&self) -> usize {
        usize::from(self.properties.rd_fac) + 1
    }

    /// Whether a replica is being resynced.
    pub fn is_busy(&self) -> bool {
        self.health.count(VpoolState::Moving) + self.health.count(VpoolState::Repairing) > 0
    }

    /// The states of its vpools, and how far their resyncs are.
    pub fn progress(&self) -> String {
        let states = self.health.states.iter().map(|(state, count)| format!("{count} {state}"));
        let mut text =
            format!("{}: {}", vpools_text(self.vpools.len()), states.collect::<Vec<_>>().join(", "));
        if self.health.resync.bytes > 0 {
            text += &format!("; running resyncs: {}", vpools::resync(self.health.resync));
        }
        text
    }

    pub fn tolerance(&self, members: &[MemberEntry]) -> Tolerance {
        Tolerance::of(&self.vpools, members, &self.domains)
    }

    /// What its tolerance counts.
    pub fn unit(&self) -> &'static str {
        if self.domains.shared.is_empty() { "engine" } else { "fault domain" }
    }

    /// Lines that say why no more may fail.
    fn limits(&self, tolerance: Tolerance, engines_may_fail: usize) -> String {
        let (Tolerance { replicas, data, metadata, .. }, unit) = (tolerance, self.unit());
        let lines = [
            (data < replicas).then(|| format!("{data} of the {unit}s may fail for encoded data, and {replicas} for all other\n")),
            (metadata < data).then(|| format!("the data survives the loss of {data} of the {unit}s, but most engines with a metadata replica have to run, and drained ones do not count (dmg system set-replicas)\n")),
            (tolerance.may_fail() < engines_may_fail).then(|| format!("{engines_may_fail} of the engines may fail, but not whole fault domains\n")),
        ];
        lines.into_iter().flatten().collect()
    }

    /// What may fail now and what can be repaired, as JSON and as text.
    pub fn safety(&self, members: &[MemberEntry]) -> (Value, String) {
        let Self { name, properties, health, .. } = self;
        // An engine counts the cells of its primaries. Until it has, no engine may fail.
        let counting = members
            .iter()
            .filter(|member| member.cells.is_some() || health.load_of(member.rank).primaries > 0);
        let cells = CellState::of_all(counting.map(|member| member.cells));
        let (tolerance, unit, rd_fac) = (self.tolerance(members), self.unit(), properties.rd_fac);
        let may_fail = tolerance.may_fail();
        let mut text = match may_fail {
            0 => format!("no {unit} may fail now"),
            1 => format!("any one {unit} may fail"),
            _ => format!("any {may_fail} {unit}s may fail"),
        };
        text += &format!(" (rd_fac {rd_fac}); {}\n", self.progress());
        if rd_fac == 0 && members.len() > 1 {
            text += &format!("for a second replica: dmg pool set-prop {name} rd_fac:1\n");
        }
        let engines_may_fail = Tolerance::of(&self.vpools, members, &FaultDomains::default()).may_fail();
        text += &self.limits(tolerance, engines_may_fail);
        let levels = self.levels(members);
        for Level { rd_fac, vpools, may_fail, .. } in &levels {
            text += &format!(
                "{vpools} of them hold the containers and classes with rd_fac {rd_fac}; for these {may_fail} of the {unit}s may fail\n"
            );
        }
        text += &self.engine_rows(members);
        if properties.is_rebuild_stopped {
            text += &format!("repairs and moves are stopped until dmg pool rebuild start {name}\n");
        } else if health.count(VpoolState::Degraded) > 0 {
            text += &self.remedy(members);
        }
        text += &rebuild::encoded(&cells);
        text.extend(rebuild::cell_repair(members).map(|line| line + "\n"));
        let may_repair = self.repairs(members);
        if rd_fac > 0 {
            text += &rebuild::room_for_repairs(members, may_repair);
        }
        let engine = |member: &MemberEntry| {
            let mut engine = json!(health.load_of(member.rank));
            engine["copies"] = json!(member.copies);
            engine["drain"] = json!(member.drain);
            engine["is_rebuild_stopped"] = properties.is_rebuild_stopped.into();
            engine
        };
        let level = |level: &Level| {
            json!({
                "rd_fac": level.rd_fac, "vpools": level.vpools, "may_fail": level.may_fail,
                "data_may_fail": level.data_may_fail,
            })
        };
        let response = json!({
            "may_fail": may_fail, "may_repair": may_repair, "engines": members.iter().map(engine).collect::<Vec<_>>(),
            "data_may_fail": tolerance.data, "metadata_may_fail": tolerance.metadata, "engines_may_fail": engines_may_fail,
            "encoded": cells, "rd_fac": rd_fac, "states": health.states, "resync": health.resync,
            "is_rebuild_stopped": properties.is_rebuild_stopped, "levels": levels.iter().map(level).collect::<Vec<_>>(),
        });
        (response, text)
    }

    /// The health of the vpools that have more replicas than their pool, by their `rd_fac`.
    fn levels(&self, members: &[MemberEntry]) -> Vec<Level> {
        let above =
            self.vpools.iter().map(|vpool| vpool.rd_fac).filter(|rd_fac| *rd_fac > self.properties.rd_fac);
        let health = |rd_fac: u8| {
            let vpools: Vec<_> = self.vpools.iter().filter(|vpool| vpool.rd_fac == rd_fac).cloned().collect();
            // Cells are not counted by level.
            let Tolerance { replicas, metadata, .. } = Tolerance::of(&vpools, members, &self.domains);
            Level { rd_fac, vpools: vpools.len(), may_fail: replicas.min(metadata), data_may_fail: replicas }
        };
        above.collect::<BTreeSet<u8>>().into_iter().map(health).collect()
    }

    fn engine_rows(&self, members: &[MemberEntry]) -> String {
        let row = |member: &MemberEntry| {
            let load = self.health.load_of(member.rank);
            let state = match member.drain {
                Some(drain) if member.state == MemberState::Joined => drain.to_string(),
                _ => member.state.to_string(),
            };
            let numbers = [load.vpools.to_string(), load.primaries.to_string(), show_size(load.bytes)];
            (load.vpools > 0).then(|| [member.rank.to_string(), state].into_iter().chain(numbers).collect())
        };
        let head = ["Engine", "State", "Replicas", "Primaries", "Used"].map(str::to_owned).to_vec();
        table(&std::iter::once(head).chain(members.iter().filter_map(row)).collect::<Vec<_>>())
    }

    /// What a degraded vpool waits for.
    fn remedy(&self, members: &[MemberEntry]) -> String {
        let name = &self.name;
        let is_away = |member: &MemberEntry| {
            member.state != MemberState::Joined && self.health.load_of(member.rank).vpools > 0
        };
        if self.engines_left(members, &[]) < self.replicas() {
            format!(
                "too few engines of the pool run for {} replicas: start those that are away, or add one with dmg pool extend {name}\n",
                self.replicas()
            )
        } else if members.iter().any(is_away) {
            format!(
                "start the engines that are away; the others repair after the repair delay (dmg system get-prop), or after dmg pool rebuild start {name}\n"
            )
        } else {
            "degraded vpools wait for their turn, or for an engine with room\n".to_owned()
        }
    }

    /// The engines that have replicas, run, and stay.
    fn engines<'a>(&self, members: &'a [MemberEntry]) -> impl Iterator<Item = &'a MemberEntry> {
        members.iter().filter(|member| stays(member) && self.health.load_of(member.rank).vpools > 0)
    }

    /// How many of them are not among `without`.
    pub fn engines_left(&self, members: &[MemberEntry], without: &[u32]) -> usize {
        self.engines(members).filter(|member| !without.contains(&member.rank)).count()
    }

    /// Bytes that `engines` have to find room for, until each vpool has all its replicas among them.
    pub fn bytes_to_place(&self, engines: &BTreeSet<u32>) -> u128 {
        let missing = |vpool: &VpoolEntry| {
            (usize::from(vpool.rd_fac) + 1)
                .saturating_sub(vpool.replicas.iter().filter(|rank| engines.contains(rank)).count())
        };
        let kept = self.vpools.iter().filter(|vpool| vpool.state != VpoolState::Lost);
        kept.map(missing).sum::<usize>() as u128 * u128::from(self.replica_bytes)
    }

    /// For how many more lost engines the others have room, one after the other. It counts sums, and loses the largest engine first.
    pub fn repairs(&self, members: &[MemberEntry]) -> usize {
        if self.properties.rd_fac == 0 {
            return 0;
        }
        let mut engines: Vec<_> = self.engines(members).collect();
        engines.sort_by_key(|member| Reverse(member.room.bytes));
        let fits = |lost: &usize| {
            let (gone, left) = engines.split_at((*lost).min(engines.len()));
            let ranks = engines.iter().map(|member| member.rank).collect();
            // All pools of a lost engine are repaired, not only this one.
            let bytes: u128 = gone.iter().map(|member| u128::from(member.room.storage_bytes)).sum();
            left.len() >= self.replicas() && has_room(left, bytes + self.bytes_to_place(&ranks))
        };
        (1..=REPAIRS_MAX).take_while(fits).count()
    }
}

/// Whether an engine runs, and is not drained.
pub fn stays(member: &MemberEntry) -> bool {
    member.state == MemberState::Joined && member.drain.is_none()
}

/// Whether these engines together have `bytes` that no pool is promised. An engine without a limit has.
pub fn has_room(engines: &[&MemberEntry], bytes: u128) -> bool {
    let free =
        engines.iter().map(|member| u128::from(member.room.bytes.saturating_sub(member.room.storage_bytes)));
    engines.iter().any(|member| member.room.bytes == 0) || free.sum::<u128>() >= bytes
}

/// One line for the lost vpools of any pool, and one for the unavailable ones, where there are such.
pub fn alarms(pool: &str, vpools: &[VpoolEntry]) -> Vec<String> {
    let in_state = |state| vpools.iter().filter(move |vpool| vpool.state == state);
    let (lost, unavailable) = (in_state(VpoolState::Lost).count(), in_state(VpoolState::Unavailable).count());
    let (all, files) =
        (vpools_text(vpools.len()), format!("daos filesystem verify {pool}/CONTAINER lists the files"));
    let mut lines = Vec::new();
    let have = |count| if count == 1 { "has" } else { "have" };
    if lost > 0 {
        let older = match in_state(VpoolState::Lost).any(|vpool| !vpool.replicas.is_empty()) {
            true => format!(" that is up to date; dmg pool revert {pool} brings back an older state"),
            false => String::new(),
        };
        lines.push(format!(
            "DATA LOST: {lost} of {all} of pool {pool} {} no replica left{older}; {files}; copy the rest into another pool, then destroy this one",
            have(lost)
        ));
    }
    if unavailable > 0 {
        let holders: BTreeSet<u32> =
            in_state(VpoolState::Unavailable).flat_map(|vpool| vpool.in_sync.iter().copied()).collect();
        let holders: Vec<_> = holders.iter().map(u32::to_string).collect();
        lines.push(format!(
            "DATA UNAVAILABLE: {unavailable} of {all} of pool {pool} {} no primary; the in-sync replicas are on engine {}: start those that are away, or look for a failed drive with dmg system check; {files}",
            have(unavailable),
            holders.join(", ")
        ));
    }
    lines
}
