//! `dmg client`: who is connected, and who is kept out.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use clap::{Args, Subcommand};
use daos::{
    Client,
    clients::{Block, Claim, ClientConnection, ClientId, ClientName, Contact, Selector, Subject, TopBy},
};
use daos_program::{
    accounts::{names_of, user_id},
    durations::seconds_within,
    moments::utc,
    output::{Answer, Failure, table},
};
use serde_json::json;

const BLOCK_SECONDS_MAX: u64 = 365 * 86_400;

#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// The clients with user, node, process, job and open containers. Give nothing for all of them.
    ///
    /// Engines vouch for the user; the rest is what a client says. A mount or gateway is one client, whoever works through it.
    /// An ordinary user sees her own clients, and those that have her containers open. A job is DAOS_JOBID, or else SLURM_JOB_ID.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  dmg client list\n  dmg client list --node node17"
    )]
    List {
        #[command(flatten)]
        which: Which,
        /// Only those of this pool.
        #[arg(long)]
        pool: Option<String>,
    },
    /// Close the handles of some clients, and keep them out for a time. Their locks end.
    ///
    /// Mounts with write-back get 10 s to store their changes. A mount for all users, or a gateway, stays, and refuses just those callers.
    /// Only --user holds against a client that lies about itself, or says nothing. A job's block holds for its one user.
    /// A second eviction sets a new end. Ctrl-C cancels none; dmg client unblock does.
    #[command(
        after_help = "Examples:\n  dmg client evict --job 4711\n  dmg client evict --node node17 --for 10m\n  dmg client evict --user alice --dry-run"
    )]
    Evict {
        #[command(flatten)]
        which: Which,
        /// How long they stay blocked, such as 90s, 10m or 2d.
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = seconds_within(1..=BLOCK_SECONDS_MAX))]
        seconds: u64,
        /// Only list the clients that it would evict.
        #[arg(long)]
        dry_run: bool,
        /// Do not wait for mounts with write-back. What they have not stored is lost.
        #[arg(long)]
        now: bool,
    },
    /// The blocks, and when each ends.
    Blocks,
    /// Let clients in again before their block ends.
    ///
    /// It ends the block of just what is given. If there is none, it ends all blocks that name it, such as those of a user's jobs.
    #[command(after_help = "Example: dmg client unblock --job 4711")]
    Unblock(Which),
}

/// The clients that match all that is given.
#[derive(Debug, Args)]
pub struct Which {
    /// One client, as dmg client list names it.
    #[arg(value_name = "ID")]
    id: Option<ClientId>,
    /// Those of a job.
    #[arg(long, value_parser = claim)]
    job: Option<Claim>,
    /// Those of a user, by name or number.
    #[arg(long)]
    user: Option<String>,
    /// Those on a machine: its host name, or for S3 its address.
    #[arg(long, value_name = "HOST", value_parser = claim)]
    node: Option<Claim>,
}

/// Clients cut their texts in the same way.
fn claim(text: &str) -> Result<Claim, &'static str> {
    if text.is_empty() { Err("it is empty") } else { Ok(Claim::new(text)) }
}

impl Which {
    fn selector(self) -> Result<Selector, Failure> {
        Ok(Selector {
            client: self.id,
            uid: self.user.as_deref().map(user_id).transpose()?,
            job: self.job,
            host: self.node,
        })
    }

    /// The same for a command that must not mean all.
    fn some(self) -> Result<Selector, Failure> {
        let none = || {
            Failure::new(
                22,
                "name a client's ID, or give --job, --user or --node; dmg client list shows them",
            )
        };
        Some(self.selector()?).filter(|selector| *selector != Selector::default()).ok_or_else(none)
    }
}

pub async fn run(client: &Client, command: ClientCommand) -> Result<Answer, Failure> {
    match command {
        ClientCommand::List { which, pool } => {
            Ok(listed(client.clients(&which.selector()?, pool.as_deref()).await?))
        }
        ClientCommand::Evict { which, seconds, dry_run, now } => {
            evict(client, which.some()?, (!dry_run).then_some((Duration::from_secs(seconds), now))).await
        }
        ClientCommand::Blocks => Ok(blocks(&client.client_blocks().await?)),
        ClientCommand::Unblock(which) => unblock(client, &which.some()?).await,
    }
}

fn listed(connections: Vec<ClientConnection>) -> Answer {
    let mut clients = BTreeMap::<ClientId, Vec<ClientConnection>>::new();
    connections
        .into_iter()
        .for_each(|connection| clients.entry(connection.client.id).or_default().push(connection));
    let mut clients = Vec::from_iter(clients.into_values());
    clients.sort_by_key(|connections| (connections[0].client.process.clone(), connections[0].client.uid));
    let names = names_of("passwd", clients.iter().map(|connections| connections[0].client.uid));
    let head = ["Client", "User", "Node", "PID", "Program", "Release", "Job", "Contact", "Containers"];
    let (mut rows, mut response) = (vec![head.map(str::to_owned).to_vec()], Vec::new());
    for connections in &clients {
        let ClientName { id, uid, process } = &connections[0].client;
        let contact =
            connections.iter().map(|connection| connection.contact).min().expect("it has a connection");
        let mut open = BTreeMap::<String, bool>::new();
        for ClientConnection { pool, containers, .. } in connections {
            containers
                .iter()
                .for_each(|(name, writes)| *open.entry(format!("{pool}/{name}")).or_default() |= writes);
        }
        let text = |claim: &Claim| claim.as_str().to_owned();
        let claims = process.as_ref().map_or([const { None }; 5], |own| {
            [
                Some(text(&own.host)),
                Some(own.pid.to_string()),
                Some(text(&own.program)),
                Some(text(&own.release)),
                own.job.as_ref().map(text),
            ]
        });
        let mut row = vec![id.to_string(), names.get(uid).cloned().unwrap_or_else(|| uid.to_string())];
        row.extend(claims.map(|claim| claim.unwrap_or_else(|| "-".to_owned())));
        row.push(match contact {
            Contact::Connected => "connected".to_owned(),
            Contact::Unheard => "unheard".to_owned(),
            Contact::Lost(seconds) => format!("lost {seconds} s ago"),
        });
        row.push(
            Vec::from_iter(
                open.iter().map(|(name, writes)| format!("{name} ({})", if *writes { "rw" } else { "r" })),
            )
            .join(", "),
        );
        rows.push(row);
        response.push(json!({
            "id": id, "uid": uid, "process": process, "contact": contact,
            "pools": BTreeSet::from_iter(connections.iter().map(|connection| &connection.pool)),
            "containers": Vec::from_iter(open.iter().map(|(name, writes)| json!({ "name": name, "writes": writes }))),
            "handles": connections.iter().map(|connection| u64::from(connection.handles)).sum::<u64>(),
        }));
    }
    let text = if clients.is_empty() {
        "no such client is connected; dmg system top shows the callers of mounts and gateways".to_owned()
    } else {
        table(&rows)
    };
    Answer::new(json!({ "clients": response }), text)
}

/// The one user who has a job. Anybody can claim any job, so a block must not hit them all.
async fn user_of(
    client: &Client,
    job: &Claim,
    connections: &[ClientConnection],
    blocks: &[Block],
) -> Result<u32, Failure> {
    let busiest = client.system_top_by(TopBy::Job, &[]).await?;
    let callers = busiest.rows().into_iter().filter_map(|row| match &row.subject {
        Subject::Job(uid, Some(other)) if other == job => Some(*uid),
        _ => None,
    });
    let blocked = blocks.iter().map(|block| &block.selector).filter(|other| other.job.as_ref() == Some(job));
    let callers = callers.chain(blocked.filter_map(|other| other.uid));
    let users =
        BTreeSet::from_iter(connections.iter().map(|connection| connection.client.uid).chain(callers));
    match &Vec::from_iter(users)[..] {
        [only] => Ok(*only),
        [] => Err(Failure::new(
            2,
            format!("no client and no busy caller has job {job}; to block it anyway, add --user"),
        )),
        several => {
            Err(Failure::new(22, format!("the users {several:?} have a job {job}; choose one with --user")))
        }
    }
}

/// Whether a mount or gateway reports such a caller as busy. `None`: that is not known.
async fn has_busy_caller(client: &Client, selector: &Selector) -> Option<bool> {
    let by = match (&selector.job, &selector.host) {
        (Some(_), _) => TopBy::Job,
        (None, Some(_)) => TopBy::Node,
        (None, None) => TopBy::User,
    };
    let is_meant = |subject: &Subject| match subject {
        Subject::Job(uid, job) => selector.uid == Some(*uid) && *job == selector.job,
        Subject::Node(uid, host) => selector.uid.is_none_or(|given| given == *uid) && *host == selector.host,
        other => selector.uid.is_some_and(|uid| *other == Subject::User(uid)),
    };
    let busiest = client.system_top_by(by, &[]).await.ok()?;
    Some(busiest.reported.rows.iter().any(|row| is_meant(&row.subject)))
}

/// `terms` are the block's time, and whether it is immediate. Without them nothing is changed.
async fn evict(
    client: &Client,
    mut selector: Selector,
    terms: Option<(Duration, bool)>,
) -> Result<Answer, Failure> {
    let blocks = client.client_blocks().await?;
    let is_blocked = blocks.iter().any(|block| block.selector == selector);
    let mut connections = client.clients(&selector, None).await?;
    if selector.client.is_some() && connections.is_empty() && !is_blocked {
        return Err(Failure::new(2, format!("{selector} is not connected; dmg client list shows who is")));
    }
    if let (Some(job), None, None) = (&selector.job, selector.uid, selector.client) {
        selector.uid = Some(user_of(client, job, &connections, &blocks).await?);
        connections.retain(|connection| selector.selects(&connection.client));
    }
    let Answer { mut response, text } = listed(connections);
    let count = response["clients"].as_array().map_or(0, Vec::len);
    let mut text = if count == 0 { String::new() } else { text };
    let clients = format!("{count} client{}", if count == 1 { "" } else { "s" });
    response["selector"] = json!(selector);
    if count == 0 && selector.client.is_none() {
        let is_busy = has_busy_caller(client, &selector).await;
        response["has_busy_caller"] = json!(is_busy);
        text += &match is_busy {
            Some(true) => {
                format!("{selector} is a busy caller of a mount or gateway, and has no client of its own\n")
            }
            Some(false) => format!("no client and no busy caller matches {selector} now\n"),
            None => String::new(),
        };
    }
    match terms {
        None => text += &format!("this would evict {clients}, and block {selector}; nothing was changed"),
        Some((time, is_immediate)) => {
            let closing = client.client_evict(&selector, time, is_immediate).await?;
            let block = client.client_blocks().await?.into_iter().find(|block| block.selector == selector);
            let until_ms = block.map(|block| block.until_ms);
            let until = until_ms.map_or_else(String::new, |ms| format!(" until {}", utc(ms / 1000)));
            text +=
                &format!("{clients} evicted, and {selector} blocked{until}; dmg client unblock ends that");
            if closing > 0 {
                text += &format!(
                    "\n{closing} connections are refused, and still being closed; their locks end then"
                );
            }
            (response["closing"], response["until_ms"]) = (json!(closing), json!(until_ms));
        }
    }
    if selector.client.is_none() {
        text += "\nmounts and gateways of others refuse such callers within seconds of their next call";
    }
    Ok(Answer { response, text })
}

fn blocks(all: &[Block]) -> Answer {
    let until = |block: &Block| {
        if block.until_ms == 0 { "its handles are closed".to_owned() } else { utc(block.until_ms / 1000) }
    };
    let rows = all.iter().map(|block| vec![block.selector.to_string(), until(block)]);
    let rows = Vec::from_iter([vec!["Blocked".to_owned(), "Until".to_owned()]].into_iter().chain(rows));
    Answer::new(
        json!({ "blocks": all }),
        if all.is_empty() { "nobody is blocked".to_owned() } else { table(&rows) },
    )
}

/// Ends the block of just these clients, or else all blocks that name what is given.
async fn unblock(client: &Client, given: &Selector) -> Result<Answer, Failure> {
    let all = Vec::from_iter(client.client_blocks().await?.into_iter().map(|block| block.selector));
    let meant =
        Vec::from_iter(all.iter().filter(|selector| {
            if all.contains(given) { *selector == given } else { given.covers(selector) }
        }));
    if meant.is_empty() {
        return Err(Failure::new(2, format!("there is no block of {given}; dmg client blocks lists them")));
    }
    for selector in &meant {
        client.client_unblock(selector).await?;
    }
    let overlaps = |other: &&Selector| meant.iter().any(|ended| ended.covers(other) || other.covers(ended));
    let staying = Vec::from_iter(all.iter().filter(|other| !meant.contains(other)).filter(overlaps));
    let ended = meant.iter().map(|selector| format!("the block of {selector} has ended"));
    let lines =
        Vec::from_iter(ended.chain(staying.iter().map(|selector| format!("{selector} is still blocked"))));
    Ok(Answer::new(json!({ "unblocked": meant, "still_blocked": staying }), lines.join("\n")))
}
