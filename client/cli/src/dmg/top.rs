//! `dmg system top`: the busiest users and containers.

use daos::{Client, Rates};
use daos_program::{
    accounts::names_of,
    output::{Answer, Failure, table},
};
use daos_types::show_size;
use serde_json::json;

pub async fn run(client: &Client) -> Result<Answer, Failure> {
    let top = client.system_top().await?;
    let names = names_of("passwd", top.users.iter().map(|(uid, _)| *uid));
    let users: Vec<_> =
        top.users.iter().map(|(uid, rates)| (*uid, names.get(uid).cloned(), *rates)).collect();
    let left_out = top.silent_targets + top.measuring_targets;
    let mut text = match top.containers.is_empty() {
        true => "no client reads or writes now".to_owned(),
        false => {
            let of_users =
                users.iter().map(|(uid, name, rates)| (name.clone().unwrap_or(uid.to_string()), *rates));
            let of_containers = top.containers.iter().map(|entry| (entry.name(), entry.rates));
            format!(
                "{}\n\n{}",
                rows("User", of_users).trim_end(),
                rows("Container", of_containers).trim_end()
            )
        }
    };
    if left_out > 0 {
        text += &format!("\ntargets that did not answer, and are left out: {left_out}; see dmg system query");
    }
    let users = users.iter().map(|(uid, name, rates)| json!({ "uid": uid, "name": name, "rates": rates }));
    let response =
        json!({ "users": Vec::from_iter(users), "containers": top.containers, "silent_targets": left_out });
    Ok(Answer::new(response, text))
}

fn rows(title: &str, entries: impl Iterator<Item = (String, Rates)>) -> String {
    let head = [title, "Calls/s", "Read/s", "Written/s", "Queued"].map(str::to_owned).to_vec();
    let row = |(name, rates): (String, Rates)| {
        let queued = format!("{} %", rates.queued.saturating_mul(100) / rates.calls.max(1));
        vec![
            name,
            rates.calls.to_string(),
            show_size(rates.read_bytes),
            show_size(rates.written_bytes),
            queued,
        ]
    };
    table(&std::iter::once(head).chain(entries.map(row)).collect::<Vec<_>>())
}
