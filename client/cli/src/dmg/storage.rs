//! `dmg storage query usage`: how full targets and drives are.

use daos::{Client, MemberState, TargetCache, TargetSpace};
use daos_program::output::{Answer, Failure, table};
use daos_types::show_size;
use serde_json::json;

use super::drives::Inventory;

/// Space and page cache of each target, and space of each drive.
pub async fn usage(client: &Client) -> Result<Answer, Failure> {
    let storage = client.storage_query().await?;
    let head = ["Rank", "Target", "Memory tier", "free", "Block tier", "free"].map(str::to_owned).to_vec();
    let row = |space: &TargetSpace| {
        let sizes = [space.scm_bytes, space.scm_bytes_free, space.block_bytes, space.block_bytes_free];
        [space.rank.to_string(), space.index.to_string()].into_iter().chain(sizes.map(show_size)).collect()
    };
    let rows: Vec<_> = std::iter::once(head).chain(storage.targets.iter().map(row)).collect();
    let mut text = format!(
        "{} for pools, {} of it in pools\n{}",
        show_size(storage.bytes),
        show_size(storage.bytes_in_pools),
        table(&rows)
    );
    text = format!(
        "{}\nBoth tiers lie on disk. In a pool of one space, either can take the free bytes of both.",
        text.trim_end()
    );
    let members = client.members().await;
    for member in members.iter().flat_map(|all| &all.members) {
        if member.state != MemberState::Joined
            && storage.targets.iter().all(|space| space.rank != member.rank)
        {
            text +=
                &format!("\nEngine {} is not there: its capacity and its targets are left out.", member.rank);
        }
    }
    let caches = client.cache_query().await?;
    if !caches.is_empty() {
        let head =
            ["Rank", "Target", "Memory budget", "resident", "Hit rate", "Misses"].map(str::to_owned).to_vec();
        let rows: Vec<_> = std::iter::once(head).chain(caches.iter().map(cache_row)).collect();
        text = format!("{}\n\n{}", text.trim_end(), table(&rows));
    }
    let with_rate = |cache: &TargetCache| {
        let mut value = json!(cache);
        value["hit_rate"] = json!(cache.hit_rate());
        value
    };
    let inventory = Inventory::of(client, members.as_ref().map_or(&[], |all| &all.members)).await;
    text = format!("{}\n\n{}", text.trim_end(), inventory.text(false));
    let mut answer = Answer::new(&storage, text);
    answer.response["caches"] = caches.iter().map(with_rate).collect();
    answer.response["drives"] = json!(inventory.drives);
    answer.response["unanswered"] = json!(inventory.unanswered);
    Ok(answer)
}

fn cache_row(cache: &TargetCache) -> Vec<String> {
    vec![
        cache.rank.to_string(),
        cache.index.to_string(),
        show_size(cache.budget_bytes),
        show_size(cache.resident_bytes),
        cache.hit_rate().map_or_else(|| "-".to_owned(), |rate| format!("{:.1} %", rate * 100.0)),
        cache.misses.to_string(),
    ]
}
