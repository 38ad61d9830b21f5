//! `dmg pool set-quota`, `dmg pool list-quotas` and `daos pool quota`.

use clap::Args;
use daos::{Capabilities, Client, QuotaChange, QuotaLimit, QuotaSubject, QuotaUse};
use daos_program::{
    accounts::{group_id, user_id},
    output::{Answer, Failure},
    quotas::shown,
};
use daos_types::parse_size;
use serde_json::json;

/// The arguments of `dmg pool set-quota`.
#[derive(Clone, Debug, Args)]
pub struct SetQuota {
    /// Label or UUID of the pool.
    pool: String,
    #[command(flatten)]
    whose: Whose,
    #[command(flatten)]
    limits: Limits,
    /// Accept a size below the present use. The next write there can drop all history that no snapshot keeps.
    #[arg(long, short)]
    force: bool,
}

#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
struct Whose {
    /// For all containers that this user owns, by name or number.
    #[arg(long, short, value_name = "USER")]
    user: Option<String>,
    /// For all containers that this group owns, by name or number.
    #[arg(long, short, value_name = "GROUP")]
    group: Option<String>,
    /// For one container or bucket, by label or UUID. Its owner cannot lift this quota.
    #[arg(long, short, value_name = "CONTAINER")]
    container: Option<String>,
    /// For each user without a limit of their own, except root.
    #[arg(long)]
    default_user: bool,
    /// For each group without a limit of its own, except that of root.
    #[arg(long)]
    default_group: bool,
}

#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = true)]
struct Limits {
    /// Space: a size such as 100GiB, none for no limit, or default.
    #[arg(value_parser = size)]
    size: Option<QuotaLimit>,
    /// How many containers a user may own: a number, none or default.
    #[arg(long, value_name = "COUNT", value_parser = count, conflicts_with_all = NO_USERS)]
    containers: Option<QuotaLimit>,
    /// How many connections, and how many open containers, a user may have: a number, none or default.
    #[arg(long, value_name = "COUNT", value_parser = count, conflicts_with_all = NO_USERS)]
    handles: Option<QuotaLimit>,
    /// How much metadata a user may hold, such as containers, snapshots, attributes and access lists: a size, none or default.
    #[arg(long, value_name = "SIZE", value_parser = size, conflicts_with_all = NO_USERS)]
    metadata: Option<QuotaLimit>,
}

const NO_USERS: [&str; 3] = ["group", "container", "default_group"];

fn limit(text: &str, number: impl FnOnce() -> Result<u64, String>) -> Result<QuotaLimit, String> {
    match text {
        "none" => Ok(QuotaLimit::Unlimited),
        "default" => Ok(QuotaLimit::Inherited),
        _ => number().map(QuotaLimit::AtMost).map_err(|why| format!("{why}, or none, or default")),
    }
}

fn size(text: &str) -> Result<QuotaLimit, String> {
    limit(text, || parse_size(text))
}

fn count(text: &str) -> Result<QuotaLimit, String> {
    limit(text, || text.parse().map_err(|_| format!("{text:?} is no count; write a whole number")))
}

/// `dmg pool set-quota`.
pub async fn set(client: &Client, arguments: &SetQuota) -> Result<Answer, Failure> {
    let SetQuota { pool, whose, limits: Limits { size, containers, handles, metadata }, force } = arguments;
    let change = QuotaChange { bytes: *size, containers: *containers, handles: *handles, force: *force };
    let set = |subject| client.pool_set_quota(pool, subject, change);
    let after = match whose {
        Whose { container: Some(container), .. } => client.container_set_quota(pool, container, change).await,
        Whose { user: Some(user), .. } => set(QuotaSubject::User(user_id(user)?)).await,
        Whose { group: Some(group), .. } => set(QuotaSubject::Group(group_id(group)?)).await,
        Whose { default_user: true, .. } => set(QuotaSubject::DefaultUser).await,
        _ => set(QuotaSubject::DefaultGroup).await,
    };
    let after = after?;
    if let Some(limit) = metadata {
        client.pool_set_metadata_budget(pool, after.subject, *limit).await?;
    }
    with_budgets(client, pool, &[after]).await
}

/// `dmg pool list-quotas`.
pub async fn list(client: &Client, pool: &str) -> Result<Answer, Failure> {
    with_budgets(client, pool, &client.pool_quotas(pool).await?).await
}

/// `daos pool quota`.
pub async fn own(client: &Client, name: &str) -> Result<Answer, Failure> {
    let pool = client.pool_connect_as(name, Capabilities::READ).await?;
    let quotas = pool.quotas().await;
    pool.disconnect().await?;
    match quotas?.as_slice() {
        [] => Ok(Answer::new(
            json!({ "pool": name, "quotas": [] }),
            "no quotas: not all engines have a release with them",
        )),
        quotas => with_budgets(client, name, quotas).await,
    }
}

/// Shows quotas, and the metadata of the users among them.
async fn with_budgets(client: &Client, pool: &str, quotas: &[QuotaUse]) -> Result<Answer, Failure> {
    let is_user =
        |subject: &QuotaSubject| matches!(subject, QuotaSubject::User(_) | QuotaSubject::DefaultUser);
    let users: Vec<_> = quotas.iter().map(|quota| quota.subject).filter(is_user).collect();
    let amounts = client.pool_metadata_budgets(pool, &users).await?;
    Ok(shown(pool, quotas, &users.into_iter().zip(amounts).collect()))
}
