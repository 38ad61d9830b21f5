//! `dmg container list`.

use daos::Client;
use daos_program::{
    accounts::names_of,
    output::{Answer, Failure, table},
    system::printed,
};
use daos_types::show_size;
use serde_json::json;

pub async fn list(client: &Client, pool: &str) -> Result<Answer, Failure> {
    let mut all = client.container_details(pool).await?;
    all.sort_by_key(|container| std::cmp::Reverse(container.data_bytes));
    let names = names_of("passwd", all.iter().map(|container| container.ownership.owner.uid));
    let mut rows =
        vec![["Label", "Owner", "Size", "History", "Snapshots", "Open", "UUID"].map(str::to_owned).to_vec()];
    let mut containers = Vec::new();
    for container in &all {
        let (owner, acl) = (container.ownership.owner, &container.ownership.acl);
        rows.push(vec![
            printed(&container.label),
            names.get(&owner.uid).cloned().unwrap_or_else(|| owner.uid.to_string()),
            show_size(container.data_bytes),
            show_size(container.history_bytes),
            container.snapshots.to_string(),
            container.handles.to_string(),
            container.uuid.to_string(),
        ]);
        containers.push(json!({
            "uuid": container.uuid, "label": container.label, "owner": owner, "data_bytes": container.data_bytes,
            "history_bytes": container.history_bytes, "snapshots": container.snapshots, "handles": container.handles,
            "acl": Vec::from_iter(acl.entries().iter().map(ToString::to_string)),
        }));
    }
    let is_partial = all.iter().any(|container| container.is_partial);
    let text = match (all.is_empty(), is_partial) {
        (true, _) => format!("pool {pool} has no container"),
        (_, true) => {
            table(&rows) + "a vpool is not served, so the sizes may be too small; see dmg pool query"
        }
        _ => table(&rows),
    };
    Ok(Answer::new(json!({ "containers": containers, "is_partial": is_partial }), text))
}
