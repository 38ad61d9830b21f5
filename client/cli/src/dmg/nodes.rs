//! Nodes without an engine, and the keys of their agents.

use clap::Subcommand;
use daos::{Client, NodeEntry, NodeLimits};
use daos_program::{
    accounts::numbers_of,
    moments::utc,
    output::{Answer, Failure, table, warn},
};
use daos_xstream::{Clock, Env};
use serde_json::json;

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Print a key with which a node's agent lets its users in. Run it on an engine's machine.
    ///
    /// Keep it as /etc/daos/node.key on that node, with mode 0600, and run systemctl enable --now daos-agent.socket there.
    /// Several nodes can share a key. Root on such a node can act as each of its users. Administrators are not among those, except by --root-as.
    Add {
        /// A name for the node, or for the nodes that share the key. Its earlier keys stay good.
        name: String,
        /// The IDs of the users that the node may vouch for.
        #[arg(long, value_name = "FIRST-LAST", default_value = "1000-60000", value_parser = ids)]
        uids: (u32, u32),
        /// The IDs of the groups that it may vouch for. Other groups of its users are dropped.
        #[arg(long, value_name = "FIRST-LAST", default_value = "1-4294967294", value_parser = ids)]
        gids: (u32, u32),
        /// The account that the node's root acts as, for mounts that serve many users. With root, it is an administrator
        /// [default: root is refused].
        #[arg(long, value_name = "USER")]
        root_as: Option<String>,
        /// Days for which the key is good. A lone engine needs this, because it cannot revoke keys [default: for ever].
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        days: Option<u32>,
    },
    /// Nodes that were given keys, with the limits of the last one.
    #[command(visible_alias = "ls")]
    List,
    /// Revoke all keys of a node. Connections with keys from its agent end within two seconds.
    Revoke {
        /// Its name.
        name: String,
    },
}

fn ids(text: &str) -> Result<(u32, u32), String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok((first, last)),
        _ => Err("give a range of IDs above 0, such as 1000-60000; for root see --root-as".to_owned()),
    }
}

pub async fn run(client: &Client, command: NodeCommand) -> Result<Answer, Failure> {
    match command {
        NodeCommand::Add { name, uids, gids, root_as, days } => {
            let limits = NodeLimits { uids, gids, root_as: root_as.as_deref().map(account).transpose()? };
            let now = client.env().clock().wall().0 / 1_000_000_000;
            let expires = days.map_or(0, |days| now + u64::from(days) * 86_400);
            // A lone engine has no list.
            let earlier =
                client.nodes_with_keys().await.unwrap_or_default().into_iter().find(|node| node.name == name);
            if earlier.is_some_and(|node| node.keys.revoked < node.keys.given && node.limits != limits) {
                warn(&format!(
                    "earlier keys of {name} have other limits, and stay good; to end them, revoke it and add it again"
                ));
            }
            crate::private_output::make_private()?;
            let key = client.node_add(&name, limits, expires).await?;
            let root_as = limits.root_as.map(|(uid, _)| uid);
            Ok(Answer::new(
                json!({ "name": name, "uids": uids, "gids": gids, "root_as": root_as, "expires": expires, "key": key }),
                key,
            ))
        }
        NodeCommand::List => list(client).await,
        NodeCommand::Revoke { name } => {
            client.node_revoke(&name).await?;
            Ok(Answer::new(
                json!({ "name": name }),
                format!("no engine admits the keys of node {name} any more"),
            ))
        }
    }
}

fn account(user: &str) -> Result<(u32, u32), Failure> {
    let mut numbers = numbers_of("passwd", user).flatten();
    let unknown = || {
        Failure::new(
            22,
            format!("this machine has no user {user:?}; --root-as needs an account that exists here"),
        )
    };
    numbers.next().zip(numbers.next()).ok_or_else(unknown)
}

async fn list(client: &Client) -> Result<Answer, Failure> {
    let head = ["Node", "Users", "Groups", "Root acts as", "Last key given", "Good until"]
        .map(str::to_owned)
        .to_vec();
    let (mut rows, mut all) = (vec![head], Vec::new());
    let mut nodes = client.nodes_with_keys().await?;
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    for NodeEntry { name, limits: NodeLimits { uids, gids, root_as }, keys } in nodes {
        let (has_key, root_as) = (keys.revoked < keys.given, root_as.map(|(uid, _)| uid));
        let good = match keys.expires {
            _ if !has_key => "revoked".to_owned(),
            0 => "for ever".to_owned(),
            expires => utc(expires),
        };
        all.push(json!({
            "name": name, "uids": uids, "gids": gids, "root_as": root_as, "given": keys.given, "expires": keys.expires, "revoked": keys.revoked,
            "has_key": has_key,
        }));
        let range = |(first, last)| format!("{first}-{last}");
        let root_as = root_as.map_or("-".to_owned(), |uid| uid.to_string());
        rows.push(vec![name, range(uids), range(gids), root_as, utc(keys.given), good]);
    }
    let text = if all.is_empty() {
        "no node was given a key; dmg node add makes one".to_owned()
    } else {
        table(&rows)
    };
    Ok(Answer::new(json!({ "nodes": all }), text))
}
