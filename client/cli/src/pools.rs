//! What both programs can say about a pool.

use std::collections::{BTreeMap, BTreeSet};

use daos::{
    Capabilities, Client, Folding, MemberEntry, MemberState, TargetId, TargetSpace, TargetState, Tiers,
};
use daos_program::{
    output::{Answer, Failure, table},
    system::printed,
};
use daos_types::show_size;
use serde_json::json;

/// From here on a pool counts as nearly full.
const FULL_PERCENT: u64 = 90;

/// The pools that the caller may use; all of them for an administrator.
pub async fn list(client: &Client) -> Result<Answer, Failure> {
    let pools = client.pool_list().await?;
    let head = ["Label", "UUID", "Size", "Targets"].map(str::to_owned).to_vec();
    let rows = pools.iter().map(|pool| {
        vec![printed(&pool.label), pool.uuid.to_string(), show_size(pool.bytes), pool.targets.to_string()]
    });
    let text = if pools.is_empty() {
        "no pool that you may use; an administrator makes one with dmg pool create LABEL".into()
    } else {
        table(&std::iter::once(head).chain(rows).collect::<Vec<_>>())
    };
    Ok(Answer::new(json!({ "pools": pools }), text))
}

/// State, space and targets of a pool. `members` is empty for a caller who may not see the engines.
pub async fn query(client: &Client, name: &str, members: &[MemberEntry]) -> Result<Answer, Failure> {
    let pool = client.pool_connect_as(name, Capabilities::READ).await?;
    let reply = pool.query(true).await;
    let tiers = pool.tiers().await;
    let per_target = pool.vpools_per_target().await;
    let map = pool.handle().map();
    pool.disconnect().await?;
    let (reply, tiers) = (reply?, tiers?);
    let folding = Folding::of(map.targets().iter().map(|target| target.id), per_target?);
    let targets = folding.space(&reply.space);
    let sum = |of: fn(&TargetSpace) -> u64| reply.space.iter().map(of).sum::<u64>();
    let (scm, scm_free) = (sum(|space| space.scm_bytes), sum(|space| space.scm_bytes_free));
    let (block, block_free) = (sum(|space| space.block_bytes), sum(|space| space.block_bytes_free));
    let history = sum(|space| space.history_bytes);
    let mut states = target_states(
        map.targets().iter().map(|vpool| (folding.target_of(vpool.id), vpool.state, vpool.is_lost())),
    );
    let failed_over = mark_absent_engines(&mut states, members);
    let has_several_engines = states.keys().map(|(rank, _)| rank).collect::<BTreeSet<_>>().len() > 1;
    let state_of = |space: &TargetSpace| {
        states.get(&(space.rank, space.index)).map_or_else(String::new, ToString::to_string)
    };
    let mut rows = vec![
        ["Rank", "Target", "State", "Memory tier", "free", "Block tier", "free", "History"]
            .map(str::to_owned)
            .to_vec(),
    ];
    rows.extend(targets.iter().map(|space| {
        let sizes = [
            space.scm_bytes,
            space.scm_bytes_free,
            space.block_bytes,
            space.block_bytes_free,
            space.history_bytes,
        ];
        let place = [space.rank.to_string(), space.index.to_string(), state_of(space)];
        place.into_iter().chain(sizes.map(show_size)).collect()
    }));
    let served: BTreeSet<_> = reply.space.iter().map(|space| (space.rank, space.index)).collect();
    let ids = map.targets().iter().map(|target| target.id);
    let mut lost: Vec<u32> =
        ids.clone().filter(|id| !served.contains(&(id.rank, id.index))).map(|id| id.rank).collect();
    lost.dedup();
    let in_order =
        ids.filter(|id| folding.target_of(*id) == *id).map(|id| states[&(id.rank, id.index)].to_string());
    let states: Vec<_> = in_order.collect();
    let totals = match tiers {
        Tiers::Fixed => format!(
            "memory tier {}, {} free; block tier {}, {} free",
            show_size(scm),
            show_size(scm_free),
            show_size(block),
            show_size(block_free)
        ),
        Tiers::Shared => format!(
            "one space of {}, {} free for either tier; the memory tier uses {}, the block tier {}",
            show_size(scm + block),
            show_size(scm_free + block_free),
            show_size(scm.saturating_sub(scm_free)),
            show_size(block.saturating_sub(block_free))
        ),
    };
    let mut text = format!(
        "pool {} ({}), map version {}, {} containers, {} handles\n{totals}; {} is history\n{}",
        printed(&reply.label),
        reply.uuid,
        map.version(),
        reply.containers,
        reply.handles,
        show_size(history),
        table(&rows)
    );
    if members.is_empty() && has_several_engines {
        text +=
            "a target is UP_IN while any engine serves its share; dmg system query shows which engines run\n";
    }
    for rank in &failed_over {
        text += &format!(
            "engine {rank} does not serve; other engines stand in wherever they have an in-sync replica\n"
        );
    }
    let levels = levels(&reply.space);
    for Level { rd_fac, bytes, bytes_free } in &levels {
        text += &format!(
            "containers and classes with rd_fac {rd_fac} have {} of that, {} free\n",
            show_size(*bytes),
            show_size(*bytes_free)
        );
    }
    let warning = fullest(&reply.space, tiers, |id| folding.target_of(id));
    text.extend(warning.iter().map(|warning| format!("{warning}\n")));
    if !lost.is_empty() {
        // The map names a vpool after its first engine, which may be sound and hold an older copy.
        text += "a part of this pool is lost; see docs/recovery.md\n";
    }
    let response = json!({
        "uuid": reply.uuid, "label": reply.label, "map_version": map.version(),
        "containers": reply.containers, "handles": reply.handles, "target_states": states,
        "memory_bytes": scm, "memory_bytes_free": scm_free, "block_bytes": block, "block_bytes_free": block_free,
        "history_bytes": history, "is_nearly_full": warning.is_some(), "is_one_space": tiers == Tiers::Shared,
        "targets": targets, "lost_ranks": lost, "failed_over_ranks": failed_over, "levels": levels,
    });
    Ok(Answer::new(response, text))
}

/// The state of each target, by rank and index. Each vpool comes with its target, its state, and whether it is lost.
///
/// A target is as well as its worst vpool. A lost one may have moved to other engines before, so it counts only if the target has no other.
fn target_states(
    vpools: impl Iterator<Item = (TargetId, TargetState, bool)>,
) -> BTreeMap<(u32, u32), TargetState> {
    let (lost, left): (Vec<_>, Vec<_>) = vpools.partition(|(.., is_lost)| *is_lost);
    let mut states = BTreeMap::new();
    for (id, state, is_lost) in left.into_iter().chain(lost) {
        let worst = states.entry((id.rank, id.index)).or_insert(state);
        if *worst == TargetState::UpIn && !is_lost {
            *worst = state;
        }
    }
    states
}

/// Marks the targets of engines that are away or removed. Returns those engines whose vpools are all served elsewhere.
///
/// The pool map names a vpool after its first engine, and has it in service for as long as any replica serves it.
fn mark_absent_engines(
    states: &mut BTreeMap<(u32, u32), TargetState>,
    members: &[MemberEntry],
) -> BTreeSet<u32> {
    let engines: BTreeMap<_, _> = members.iter().map(|member| (member.rank, member.state)).collect();
    let (mut absent, mut unserved) = (BTreeSet::new(), BTreeSet::new());
    for ((rank, _), state) in states.iter_mut().filter(|_| !engines.is_empty()) {
        let shown = match engines.get(rank) {
            Some(MemberState::Joined) => continue,
            Some(_) => TargetState::Down,
            None => TargetState::DownOut,
        };
        if *state == TargetState::UpIn {
            *state = shown;
            absent.insert(*rank);
        } else {
            unserved.insert(*rank);
        }
    }
    &absent - &unserved
}

/// The space of the vpools that have more replicas than their pool.
#[derive(serde::Serialize)]
struct Level {
    rd_fac: u8,
    bytes: u64,
    bytes_free: u64,
}

fn levels(space: &[TargetSpace]) -> Vec<Level> {
    let mut levels = BTreeMap::new();
    for vpool in space {
        let rd_fac = TargetId { rank: vpool.rank, index: vpool.index }.level();
        let level = levels.entry(rd_fac).or_insert(Level { rd_fac, bytes: 0, bytes_free: 0 });
        level.bytes += vpool.scm_bytes + vpool.block_bytes;
        level.bytes_free += vpool.scm_bytes_free + vpool.block_bytes_free;
    }
    levels.into_values().filter(|level| level.rd_fac > 0).collect()
}

/// The tier of a vpool that is nearly full, if one is. `target_of` names its target.
pub fn fullest(
    space: &[TargetSpace],
    kind: Tiers,
    target_of: impl Fn(TargetId) -> TargetId,
) -> Option<String> {
    let tiers = space.iter().flat_map(|space| {
        let memory = (space.scm_bytes, space.scm_bytes_free, "memory tier (names and small values)");
        [memory, (space.block_bytes, space.block_bytes_free, "block tier")].map(|tier| (space, tier))
    });
    let used = |(space, (bytes, free, tier)): (&TargetSpace, (u64, u64, &'static str))| {
        let percent = bytes.saturating_sub(free).saturating_mul(100).checked_div(bytes)?;
        Some((percent, space.rank, space.index, tier))
    };
    let (percent, rank, index, tier) = tiers.filter_map(used).max()?;
    let level = TargetId { rank, index }.level();
    let TargetId { rank, index } = target_of(TargetId { rank, index });
    (percent >= FULL_PERCENT).then(|| {
        // In one space the fuller tier is as full as the target.
        let part = if kind == Tiers::Fixed { format!("the {tier} of ") } else { String::new() };
        if level > 0 {
            return format!("{part}a vpool for rd_fac {level} is {percent} % full; remove something that has this rd_fac, or run dmg pool resize");
        }
        format!("{part}target {rank}.{index} is {percent} % full; remove something, run dmg pool resize, or add an engine and run dmg pool extend")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_vpool_does_not_make_a_target_with_others_down() {
        use TargetState::{Down, UpIn};
        let of = |vpools: &[(TargetState, bool)]| {
            let id = TargetId { rank: 1, index: 0 };
            target_states(vpools.iter().map(|(state, is_lost)| (id, *state, *is_lost)))[&(1, 0)]
        };
        let (served, unavailable, lost) = ((UpIn, false), (Down, false), (Down, true));
        assert_eq!([of(&[lost, served]), of(&[served, lost])], [UpIn; 2]);
        assert_eq!([of(&[lost]), of(&[served, unavailable, lost])], [Down; 2]);
    }

    #[test]
    fn one_tier_of_one_target_is_enough_for_a_warning() {
        let empty = TargetSpace { scm_bytes: 100, scm_bytes_free: 100, ..TargetSpace::default() };
        let with = |block_bytes_free| TargetSpace { rank: 3, block_bytes: 100, block_bytes_free, ..empty };
        assert_eq!(fullest(&[empty, with(11)], Tiers::Fixed, |id| id), None);
        let warning = fullest(&[empty, with(10)], Tiers::Fixed, |id| id).expect("a warning");
        assert!(warning.starts_with("the block tier of target 3.0 is 90 % full"), "{warning}");
        let warning = fullest(&[empty, with(10)], Tiers::Shared, |id| id).expect("a warning");
        assert!(warning.starts_with("target 3.0 is 90 % full"), "one space names no tier: {warning}");
    }
}
