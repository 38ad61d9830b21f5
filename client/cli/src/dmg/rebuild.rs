//! Where replicas lie: rebuilds, and engines that are drained.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use daos::{CellState, Client, Drain, MemberEntry, MemberState, Rebuild, VpoolState};
use daos_program::output::{Answer, Failure, warn};
use daos_xstream::{Clock, Env, rpc::Status};
use indicatif::{BinaryBytes, ProgressBar, ProgressStyle};
use serde_json::json;

use super::{
    arguments::{Draining, Moving, RebuildCommand},
    health::{self, REPAIRS_MAX, RedundantPool},
};

/// Between two looks at work that somebody waits for. Engines ask for their duties more often.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Who has waited so long hears what is in the way, also without a terminal.
const PATIENCE: Duration = Duration::from_secs(4);
/// A rebalance counts as over when no vpool has moved for so long. No vpool moves between one move and the next, either.
const QUIET: Duration = Duration::from_secs(3);

pub const STAY_COPIED: &str =
    "some large files stay copied: their class has more cells than there are engines or fault domains";

pub async fn run(client: &Client, command: RebuildCommand) -> Result<Answer, Failure> {
    let name = |pool: &str| pool.parse().map_err(|error| Failure::new(22, format!("pool {pool:?}: {error}")));
    let (RebuildCommand::Start { pool } | RebuildCommand::Stop { pool } | RebuildCommand::Status { pool }) =
        &command;
    match command {
        RebuildCommand::Start { .. } => client.members_rebuild(Rebuild::Start(name(pool)?)).await?,
        RebuildCommand::Stop { .. } => client.members_rebuild(Rebuild::Stop(name(pool)?)).await?,
        RebuildCommand::Status { .. } => drop(client.pool_summary(pool).await?),
    }
    let members = client.members().await?.members;
    if let Some(redundant) = RedundantPool::named(client, pool, &members).await? {
        let (mut response, text) = redundant.safety(&members);
        let alarms = health::alarms(pool, &redundant.vpools);
        let text: String = alarms.iter().map(|alarm| format!("{alarm}\n")).chain([text]).collect();
        response["alarms"] = json!(alarms);
        return Ok(Answer::new(response, text));
    }
    let text = format!("pool {pool} has no replicas; dmg pool set-prop {pool} rd_fac:1 gives it some");
    Ok(Answer::new(json!({ "may_fail": 0, "may_repair": 0, "engines": [] }), text))
}

pub async fn drain(client: &Client, Draining { moving, force }: &Draining) -> Result<Answer, Failure> {
    let (ranks, members) = (moving.ranks.all(), client.members().await?.members);
    let is_news = members.iter().any(|member| ranks.contains(&member.rank) && member.drain.is_none());
    if is_news && !force && !has_room_for_replicas(client, &members, &ranks).await? {
        let text = "the other engines would run out of space before the pools are full; add an engine with dmg pool extend first";
        return Err(Failure::new(Status::NO_SPACE.0, text));
    }
    client.members_rebuild(Rebuild::Drain(ranks.clone())).await?;
    let is_done =
        |member: &MemberEntry, _: &[RedundantPool]| member.drain.map(|drain| drain != Drain::UnderWay);
    let mut answer = follow(client, moving, "is drained: the others have all that it had", is_done).await?;
    let keeps =
        |member: &&MemberEntry| ranks.contains(&member.rank) && member.replica != daos::ReplicaState::None;
    for MemberEntry { rank, .. } in client.members().await?.members.iter().filter(keeps) {
        answer.text += &format!(
            "engine {rank} keeps its replica of the metadata: move that with dmg system set-replicas before you switch it off\n"
        );
    }
    Ok(answer)
}

/// Whether the other engines have room for the replicas of all pools. With too few engines the service decides.
async fn has_room_for_replicas(
    client: &Client,
    members: &[MemberEntry],
    leaving: &[u32],
) -> Result<bool, Failure> {
    let others: Vec<_> =
        members.iter().filter(|member| health::stays(member) && !leaving.contains(&member.rank)).collect();
    let ranks = others.iter().map(|member| member.rank).collect();
    let pools = RedundantPool::all(client, members).await?;
    let placed = pools.iter().filter(|pool| pool.replicas() <= others.len());
    Ok(health::has_room(&others, placed.map(|pool| pool.bytes_to_place(&ranks)).sum()))
}

pub async fn reintegrate(client: &Client, moving: &Moving) -> Result<Answer, Failure> {
    client.members_rebuild(Rebuild::Reintegrate(moving.ranks.all())).await?;
    let clock = client.env().clock();
    let last_busy = Cell::new(clock.now());
    let is_done = |member: &MemberEntry, pools: &[RedundantPool]| {
        let is_back = member.state == MemberState::Joined;
        if !is_back || pools.iter().any(|pool| pool.is_busy() || pool.properties.is_rebuild_stopped) {
            last_busy.set(clock.now());
        }
        let is_balanced = pools.is_empty() || clock.now().since(last_busy.get()) >= QUIET;
        member.drain.is_none().then_some(is_back && is_balanced)
    };
    follow(client, moving, "takes part in its pools again", is_done).await
}

/// Shows how far replicas have moved, until each engine `is_done`. `None`: it never will be.
async fn follow(
    client: &Client,
    moving: &Moving,
    then: &str,
    is_done: impl Fn(&MemberEntry, &[RedundantPool]) -> Option<bool>,
) -> Result<Answer, Failure> {
    let ranks = moving.ranks.all();
    let response = json!({ "ranks": ranks, "is_done": !moving.no_wait });
    if moving.no_wait {
        return Ok(Answer::new(response, "begun; dmg system query says how far it is\n"));
    }
    let style = ProgressStyle::with_template("{bar:30} {elapsed} {wide_msg}").expect("a template");
    let (bar, clock) = (ProgressBar::new(1).with_style(style), client.env().clock());
    let (begun, mut told) = (clock.now(), BTreeSet::new());
    loop {
        let members = client.members().await?.members;
        let pools = RedundantPool::all(client, &members).await?;
        let is_done = |member: &MemberEntry| is_done(member, &pools);
        let named = members.iter().filter(|member| ranks.contains(&member.rank));
        let Some(done) = named.clone().map(is_done).collect::<Option<Vec<bool>>>() else {
            return Err(Failure::new(125, "another administrator has undone this; see dmg system events"));
        };
        if !done.contains(&false) {
            bar.finish_and_clear();
            let lines: Vec<_> = ranks.iter().map(|rank| format!("engine {rank} {then}\n")).collect();
            return Ok(Answer::new(response, lines.concat()));
        }
        let waiting =
            named.filter(|member| is_done(member) == Some(false) && clock.now().since(begun) > PATIENCE);
        let obstacles =
            waiting.flat_map(|member| pools.iter().filter_map(|pool| obstacle(pool, member, &members)));
        for text in obstacles.filter(|text| told.insert(text.clone())) {
            bar.suspend(|| warn(&text));
        }
        let progress = pools.iter().map(|pool| pool.health.resync);
        bar.set_length(progress.clone().map(|progress| progress.bytes).sum::<u64>().max(1));
        bar.set_position(progress.map(|progress| progress.done).sum());
        let left = |pool: &RedundantPool| {
            let replicas: usize = ranks.iter().map(|rank| pool.health.load_of(*rank).vpools).sum();
            format!("pool {}: {replicas} replicas there; {}", pool.name, pool.progress())
        };
        let work: Vec<_> = pools.iter().map(left).chain(cell_repair(&members)).collect();
        bar.set_message(work.join("; "));
        clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
    }
}

/// What an administrator has to do, so that the replicas of this engine move on.
fn obstacle(pool: &RedundantPool, member: &MemberEntry, members: &[MemberEntry]) -> Option<String> {
    let (name, rank) = (&pool.name, member.rank);
    let is_draining = member.drain.is_some();
    if is_draining && pool.health.load_of(rank).vpools == 0 {
        None
    } else if pool.properties.is_rebuild_stopped {
        Some(format!("moves in pool {name} are stopped: this waits for dmg pool rebuild start {name}"))
    } else if !is_draining {
        (member.state != MemberState::Joined).then(|| format!("engine {rank} is away: start it"))
    } else if pool.health.count(VpoolState::Unavailable) > 0 {
        Some(format!("pool {name} has vpools without a primary: start the engines that are away"))
    } else if !pool.is_busy() && pool.engines_left(members, &[rank]) < pool.replicas() {
        Some(format!(
            "pool {name} has too few other engines for {} replicas: this waits for dmg pool extend, or for a lower rd_fac",
            pool.replicas()
        ))
    } else {
        let has_replicas = |other: &MemberEntry| pool.health.load_of(other.rank).vpools > 0;
        let mut away =
            members.iter().filter(|other| other.state != MemberState::Joined && other.drain.is_none());
        away.find(|other| has_replicas(other)).filter(|_| !pool.is_busy()).map(|other| {
            format!(
                "engine {} is away: this waits until it returns, or for dmg pool rebuild start {name}",
                other.rank
            )
        })
    }
}

/// How far the repair of encoded data is, if there is one.
pub fn cell_repair(members: &[MemberEntry]) -> Option<String> {
    let cells = CellState::of_all(members.iter().map(|member| member.cells));
    (cells.degraded_bytes > 0).then(|| {
        format!(
            "{} of encoded data lack cells or have to move, {} are repaired",
            BinaryBytes(cells.degraded_bytes),
            BinaryBytes(cells.repaired_bytes)
        )
    })
}

/// What there is to say of data that lies in cells.
pub fn encoded(cells: &CellState) -> String {
    let CellState { bytes, cell_bytes, unreadable_bytes, lacks_engines, .. } = *cells;
    let lines = [
        (bytes > 0).then(|| {
            format!(
                "{} of all pools are encoded, and take {} on devices\n",
                BinaryBytes(bytes),
                BinaryBytes(cell_bytes)
            )
        }),
        (unreadable_bytes > 0).then(|| {
            format!(
                "{} of that cannot be read: too many engines are away or lost\n",
                BinaryBytes(unreadable_bytes)
            )
        }),
        lacks_engines.then(|| format!("{STAY_COPIED}\n")),
    ];
    lines.into_iter().flatten().collect()
}

/// A line that says how many failures can be repaired.
pub fn room_for_repairs(members: &[MemberEntry], may_repair: usize) -> String {
    match may_repair {
        0 if members.iter().any(|member| member.state != MemberState::Joined) => {
            "beyond those that are away, the engines have no room to repair a failure once the pools are full\n".to_owned()
        }
        0 => {
            "the engines have no room to repair a failure once the pools are full; add an engine\n".to_owned()
        }
        1 => "the engines have room to repair one failure\n".to_owned(),
        REPAIRS_MAX => {
            format!("the engines have room to repair {REPAIRS_MAX} failures or more, one after the other\n")
        }
        _ => format!("the engines have room to repair {may_repair} failures, one after the other\n"),
    }
}

#[cfg(test)]
mod tests {
    use daos::{PoolHealth, ReplicaState, VpoolEntry};

    use super::*;

    #[test]
    fn a_drain_names_the_engine_that_it_waits_for() {
        let member = |rank| MemberEntry {
            rank,
            storage: Default::default(),
            state: if rank == 1 { MemberState::Excluded } else { MemberState::Joined },
            replica: ReplicaState::None,
            copies: Vec::new(),
            drain: (rank == 0).then_some(Drain::UnderWay),
            is_rebuild_stopped: false,
            cells: None,
            room: Default::default(),
        };
        let members = [0, 1, 2, 3].map(member);
        let vpools = json!([
            { "ordinal": 0, "primary": 0, "replicas": [0, 1], "in_sync": [0], "state": "degraded", "rd_fac": 1 },
            { "ordinal": 1, "primary": 2, "replicas": [2, 3], "in_sync": [2, 3], "state": "healthy", "rd_fac": 1 },
        ]);
        let vpools: Vec<VpoolEntry> = serde_json::from_value(vpools).expect("vpools");
        let properties = json!({ "rd_fac": 1, "vpools_per_target": 1, "has_own_redundancy": true, "is_rebuild_stopped": false });
        let properties = serde_json::from_value(properties).expect("properties");
        let health = PoolHealth::of(&vpools, &members);
        let pool = RedundantPool {
            name: "tank".to_owned(),
            properties,
            vpools,
            health,
            domains: Default::default(),
            replica_bytes: 0,
        };
        let text = obstacle(&pool, &members[0], &members).expect("a reason");
        assert!(text.starts_with("engine 1 is away"), "{text}");
    }
}
