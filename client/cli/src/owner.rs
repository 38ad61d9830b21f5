//! `daos container set-owner` and `dmg container set-owner`.

use clap::Args;
use daos::{Acl, Capabilities, Client, DaosError, Identity, OpenOptions, Pool, Principal, fs::SetAttributes};
use daos_program::{
    accounts::{group_id, user_id},
    output::{Answer, Failure},
};
use serde_json::json;

/// The new owner of a container. The part that is left out stays.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = true)]
pub struct NewOwner {
    /// The user who will own the container, by name or number. The entry OWNER@ then applies to this user.
    #[arg(long, short, value_name = "USER")]
    user: Option<String>,
    /// The group that will own the container, by name or number. The entry GROUP@ then applies to its members.
    #[arg(long, short, value_name = "GROUP")]
    group: Option<String>,
}

impl NewOwner {
    fn ids(&self) -> Result<(Option<u32>, Option<u32>), Failure> {
        Ok((self.user.as_deref().map(user_id).transpose()?, self.group.as_deref().map(group_id).transpose()?))
    }
}

/// Changes the owner as an administrator, whatever the access lists say.
pub async fn set_as_administrator(
    client: &Client,
    (pool, container): (&str, &str),
    new: &NewOwner,
) -> Result<Answer, Failure> {
    let (uid, gid) = new.ids()?;
    let list = list_of(client, (pool, container)).await;
    let owner = client.container_set_owner(pool, container, uid, gid).await?;
    Ok(Answer::new(json!({ "container": container, "owner": owner }), shown(container, owner, list)))
}

/// Changes the owner as a user with permission `o`.
pub async fn set_as_user(
    client: &Client,
    (pool, container): (&str, &str),
    new: &NewOwner,
) -> Result<Answer, Failure> {
    let ids = new.ids()?;
    let pool = client.pool_connect_as(pool, Capabilities::READ).await?;
    let outcome = set_with_root_folder(&pool, container, ids).await;
    // This closes the container handles too.
    pool.disconnect().await?;
    outcome
}

/// Without the root folder, the new owner of a POSIX container could create nothing on a mount.
async fn set_with_root_folder(
    pool: &Pool,
    name: &str,
    (uid, gid): (Option<u32>, Option<u32>),
) -> Result<Answer, Failure> {
    let options = OpenOptions { capabilities: Capabilities::SET_OWNER, ..OpenOptions::READ };
    let container = pool.container_open(name, options).await?;
    // Opened first, because the caller may lose permission `w` together with the container.
    let for_writing = match container.handle().properties().layout == "POSIX" {
        true => {
            Some(pool.container_open(&container.handle().container().to_string(), OpenOptions::WRITE).await)
        }
        false => None,
    };
    let list = container.handle().get_acl().await.ok().map(|ownership| ownership.acl);
    let owner = container.set_owner(uid, gid).await?;
    let (mut text, mut root_changed) = (shown(name, owner, list), false);
    if let Some(opened) = for_writing {
        let change = async {
            let fs = opened?.mount().await?;
            fs.root().set_own_attributes(SetAttributes { uid, gid, ..SetAttributes::default() }).await?;
            fs.sync().await?;
            Ok::<(), DaosError>(())
        };
        match change.await {
            Ok(()) => root_changed = true,
            Err(error) => text += &format!("\nits root folder keeps its owner: {error}"),
        }
    }
    Ok(Answer::new(json!({ "container": name, "owner": owner, "root_changed": root_changed }), text))
}

/// The access list of a container, if the caller may read it.
async fn list_of(client: &Client, (pool, container): (&str, &str)) -> Option<Acl> {
    let pool = client.pool_connect_as(pool, Capabilities::READ).await.ok()?;
    let options = OpenOptions { capabilities: Capabilities::NONE, ..OpenOptions::READ };
    let read = async { pool.container_open(container, options).await.ok()?.handle().get_acl().await.ok() };
    let ownership = read.await;
    // This closes the container handle too. After a failure the end of the process does.
    let _ = pool.disconnect().await;
    Some(ownership?.acl)
}

/// The list stays, so its entry for the owner's group now applies to another group.
fn shown(container: &str, Identity { uid, gid }: Identity, list: Option<Acl>) -> String {
    let of_group =
        |list: Acl| list.entries().iter().find(|entry| entry.principal == Principal::OwnerGroup).copied();
    let group = match list.map(of_group) {
        Some(Some(entry)) if entry.capabilities != Capabilities::NONE => {
            format!("its entry GROUP@ gives {} to group {gid}", entry.capabilities)
        }
        Some(_) => "it has no entry GROUP@ that gives the group anything".to_owned(),
        None => "the group gets what its entry GROUP@ says, if it has one; the owner sees that with daos container get-acl".to_owned(),
    };
    format!("container {container} now belongs to user {uid} and group {gid}\n{group}")
}
