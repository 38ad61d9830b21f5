//! Where storages lie: what may fail now, rebuilds, and engines that are drained.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use daos::{
    CellState, Client, CopyEntry, Drain, MemberEntry, MemberState, Rebuild, ReplicaState, VpoolState,
};
use daos_xstream::{Clock, Env, rpc::Status};
use indicatif::{BinaryBytes, ProgressBar, ProgressStyle};
use serde_json::{Value, json};

use super::{
    arguments::{Draining, Moving, RebuildCommand},
    health::{self, RedundantPool},
    reserve::{REPAIRS_MAX, Reserve},
};
use crate::output::{Answer, Failure, warn};

/// Between two looks at work that somebody waits for. Engines ask for their duties more often.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Who has waited so long hears what is in the way, also without a terminal.
const PATIENCE: Duration = Duration::from_secs(4);
/// A rebalance counts as over when no vpool has moved for so long. No vpool moves between one move and the next, either.
const QUIET: Duration = Duration::from_secs(3);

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
    let none = || {
        (
            json!({ "may_fail": 0, "may_repair": 0, "engines": [] }),
            "storage is not copied here: see `copies` in the server files, or dmg pool create --properties rd_fac:1".to_owned(),
        )
    };
    let (response, text) = safety(&members).unwrap_or_else(none);
    Ok(Answer::new(response, text))
}

pub async fn drain(client: &Client, Draining { moving, force }: &Draining) -> Result<Answer, Failure> {
    let (ranks, members) = (moving.ranks.all(), client.members().await?.members);
    let is_news = members.iter().any(|member| ranks.contains(&member.rank) && member.drain.is_none());
    let reserve = Reserve::of(&members);
    let lacks_room = reserve.has_engines_without(&ranks) && reserve.without(&ranks).is_none();
    if is_news && !force && (lacks_room || !has_room_for_replicas(client, &members, &ranks).await?) {
        let text = "the other engines would run out of space before the pools are full; add an engine first, or say --force";
        return Err(Failure::new(Status::NO_SPACE.0, text));
    }
    client.members_rebuild(Rebuild::Drain(ranks.clone())).await?;
    let is_done =
        |member: &MemberEntry, _: &[RedundantPool]| member.drain.map(|drain| drain != Drain::UnderWay);
    let mut answer = follow(client, moving, "is drained: the others have all that it had", is_done).await?;
    let replicas = client.members().await?.replicas;
    for rank in ranks.iter().filter(|rank| **rank < replicas) {
        answer.text += &format!(
            "engine {rank} keeps its replica of the metadata: more than half of the {replicas} have to run\n"
        );
    }
    Ok(answer)
}

/// Whether the other engines have room for the replicas of pools with their own redundancy. With too few engines the service decides.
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
        let is_home = member.copies.iter().all(|copy| copy.is_whole && !copy.serves);
        member.drain.is_none().then_some(is_home && is_back && is_balanced)
    };
    let then = match RedundantPool::all(client, &[]).await?.is_empty() {
        true => "serves its own storage",
        false => "takes part in its pools again",
    };
    follow(client, moving, then, is_done).await
}

/// Shows how far storages have moved, until each engine `is_done`. `None`: it never will be.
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
        let obstacles = waiting.flat_map(|member| {
            let of_pools = pools.iter().filter_map(|pool| obstacle_in(pool, member, &members));
            of_pools.chain(obstacle(member)).collect::<Vec<_>>()
        });
        for text in obstacles.filter(|text| told.insert(text.clone())) {
            bar.suspend(|| warn(&text));
        }
        let progress = members.iter().flat_map(|member| &member.copies).map(|copy| copy.progress);
        let progress = progress.chain(pools.iter().map(|pool| pool.health.resync));
        bar.set_length(progress.clone().map(|progress| progress.bytes).sum::<u64>().max(1));
        bar.set_position(progress.map(|progress| progress.done).sum());
        let left = |pool: &RedundantPool| {
            let replicas: usize = ranks.iter().map(|rank| pool.health.load_of(*rank).vpools).sum();
            format!("pool {}: {replicas} replicas there; {}", pool.name, pool.progress())
        };
        let work: Vec<_> = match pools.is_empty() {
            true => members.iter().filter_map(work_of).collect(),
            false => pools.iter().map(left).collect(),
        };
        bar.set_message(work.join("; "));
        clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
    }
}

/// What an administrator has to do, so that the storage of this engine moves on.
fn obstacle(member: &MemberEntry) -> Option<String> {
    let rank = member.rank;
    let gets_nothing = |copy: &CopyEntry| copy.serves && !copy.is_whole && copy.progress.done == 0;
    if member.is_rebuild_stopped {
        Some(format!("rebuilds of engine {rank} are stopped: this waits for dmg pool rebuild start"))
    } else if member.drain.is_none() && member.copies.iter().any(gets_nothing) {
        Some(format!("engine {rank} has got nothing of its storage yet: start it, if it does not run"))
    } else {
        None
    }
}

/// The same for its replicas of a pool that has its own redundancy.
fn obstacle_in(pool: &RedundantPool, member: &MemberEntry, members: &[MemberEntry]) -> Option<String> {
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
        None
    }
}

/// How far an engine is drained. Without `copies` its replicas have gone to many engines.
pub fn drain_state(member: &MemberEntry) -> Option<String> {
    Some(match member.drain? {
        Drain::Done { .. } if member.room.copies == 0 && member.copies.is_empty() => "drained".to_owned(),
        drain => drain.to_string(),
    })
}

/// Whether an engine does not serve for itself, although it should.
fn is_away(member: &MemberEntry) -> bool {
    member.state != MemberState::Joined || member.copies.iter().any(|copy| copy.serves)
}

/// What is going on with the storage of an engine, if anything is.
fn work_of(member: &MemberEntry) -> Option<String> {
    let mut parts: Vec<String> = member.drain.iter().map(ToString::to_string).collect();
    if member.drain.is_some() && member.replica != ReplicaState::None {
        parts.push("it has a replica of the metadata, and counts as failed while it is off".to_owned());
    }
    let is_gone = matches!(member.state, MemberState::Excluded | MemberState::Stopped);
    if is_gone && !member.copies.iter().any(|copy| copy.is_whole || copy.serves) {
        parts.push("it is away and no copy is whole, so its data waits until you start it".to_owned());
    } else if member.copies.iter().any(|copy| !copy.is_whole) {
        parts.extend(member.copies.iter().map(|copy| format!("its copy {copy}")));
    }
    parts.extend(member.copies.is_empty().then(|| "no copy".to_owned()));
    parts
        .extend(member.is_rebuild_stopped.then(|| "no copy is made until dmg pool rebuild start".to_owned()));
    if let Some(cells) = member.cells.filter(|cells| cells.degraded_bytes > 0) {
        parts.push(format!(
            "{} of encoded data lack cells or have to move, {} are repaired",
            BinaryBytes(cells.degraded_bytes),
            BinaryBytes(cells.repaired_bytes)
        ));
    }
    (!parts.is_empty()).then(|| format!("engine {}: {}", member.rank, parts.join("; ")))
}

/// What there is to say of data that lies in cells.
pub fn encoded(cells: &CellState) -> String {
    let CellState { bytes, cell_bytes, unreadable_bytes, lacks_engines, .. } = *cells;
    let lines = [
        (bytes > 0).then(|| format!("{} of all pools are encoded, and take {} on devices\n", BinaryBytes(bytes), BinaryBytes(cell_bytes))),
        (unreadable_bytes > 0).then(|| format!("{} of that cannot be read: too many engines are away or lost\n", BinaryBytes(unreadable_bytes))),
        lacks_engines.then(|| "some large files stay copied: their class has more cells than there are engines or fault domains\n".to_owned()),
    ];
    lines.into_iter().flatten().collect()
}

/// How many engines may fail now without a loss, in a system with copies.
pub fn safety(members: &[MemberEntry]) -> Option<(Value, String)> {
    if members.iter().all(|member| member.copies.is_empty()) {
        return None;
    }
    let whole = |member: &MemberEntry| {
        let whole = member.copies.iter().filter(|copy| copy.is_whole && copy.is_there).count();
        // One of them is about to take the place of an engine that has gone.
        whole.saturating_sub(usize::from(member.state != MemberState::Joined))
    };
    let copies = members.iter().map(whole).min().unwrap_or_default();
    let cells = CellState::of_all(members.iter().map(|member| member.cells));
    let may_fail = cells.may_fail.map_or(copies, |by_parity| copies.min(by_parity.into()));
    let mut text = match may_fail {
        0 if copies > 0 => {
            "no engine may fail now: cells are missing, or not all engines have counted theirs yet\n"
                .to_owned()
        }
        _ if may_fail < copies => {
            format!("{may_fail} of the engines may fail for encoded data, and {copies} for all other\n")
        }
        0 => "what some engines have stored is in one place now\n".to_owned(),
        1 => "any one engine may fail: what each has stored is on another one, too\n".to_owned(),
        _ => format!("any {may_fail} engines may fail: what each has stored is on {may_fail} others, too\n"),
    };
    text.extend(members.iter().filter_map(work_of).map(|work| format!("  {work}\n")));
    let waits = |member: &MemberEntry| member.copies.iter().any(|copy| !copy.is_whole && !copy.is_there);
    if members.iter().any(waits) {
        text += "start the engines that are away; others replace them after the repair delay (dmg system get-prop), or after dmg pool rebuild start\n";
    }
    text += &metadata_limit(members, may_fail);
    text += &encoded(&cells);
    let may_repair = Reserve::of(members).repairs();
    text += &room_for_repairs(members, may_repair);
    let engine = |MemberEntry { rank, copies, drain, is_rebuild_stopped, .. }: &MemberEntry| json!({ "rank": rank, "copies": copies, "drain": drain, "is_rebuild_stopped": is_rebuild_stopped });
    let copies: Vec<_> = members.iter().map(engine).collect();
    Some((
        json!({ "may_fail": may_fail, "may_repair": may_repair, "engines": copies, "encoded": cells }),
        text,
    ))
}

/// A line, if the metadata survive fewer failures than `may_fail`.
pub fn metadata_limit(members: &[MemberEntry], may_fail: usize) -> String {
    let replicas = members.iter().filter(|member| member.replica == ReplicaState::Votes);
    // One that is drained may be switched off at any time.
    let stays = |member: &&MemberEntry| !is_away(member) && member.drain.is_none();
    let (all, running) = (replicas.clone().count(), replicas.filter(stays).count());
    if may_fail > running.saturating_sub(all / 2 + 1) {
        return format!(
            "that holds for data only: the system stands still with fewer than {} engines that keep its metadata, and it can count on {running}\n",
            all / 2 + 1
        );
    }
    String::new()
}

/// A line that says how many failures can be repaired.
pub fn room_for_repairs(members: &[MemberEntry], may_repair: usize) -> String {
    match may_repair {
        0 if members.iter().any(is_away) => {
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
