//! Users who come over the network, and their keys.

use daos::{
    Client, Identity,
    s3::{CACHED_FOR, S3Key},
};
use daos_program::{
    accounts::{fields_of, group_id, groups_of, numbers_of},
    moments::utc,
    output::{Answer, Failure, table, warn},
    system::TIMEOUT,
};
use daos_xstream::{
    Clock, Env, Groups,
    rpc::{
        Status,
        system::{self, KeyRequest},
    },
};
use serde_json::json;

use super::arguments::UserCommand;
use crate::private_output;

/// The default life of a key from a lone engine, which can neither list nor revoke it.
const LONE_ENGINE_DAYS: u32 = 90;

pub async fn run(client: &Client, command: UserCommand) -> Result<Answer, Failure> {
    match command {
        UserCommand::Add { user, days, groups, no_groups } => {
            let named = (no_groups || !groups.is_empty()).then_some(&groups[..]);
            add(client, &user, days, named).await
        }
        UserCommand::S3Key { user, list: true, .. } => list_s3_keys(client, &user).await,
        UserCommand::S3Key { user, revoke: Some(id), .. } => revoke_s3_key(client, &user, &id).await,
        UserCommand::S3Key { user, days, groups, profile, .. } => {
            let named = (!groups.is_empty()).then_some(&groups[..]);
            add_s3_key(client, &user, days, named, profile.as_deref().unwrap_or("default")).await
        }
        UserCommand::List => list(client).await,
        UserCommand::Revoke { user } => revoke(client, &user).await,
    }
}

/// What a new key holds: the `named` supplementary groups, or else all that the user has.
fn claim(
    client: &Client,
    user: &str,
    days: Option<u32>,
    named: Option<&[String]>,
) -> Result<(KeyRequest, Groups), Failure> {
    let mut numbers = numbers_of("passwd", user);
    let (Some(Some(uid)), Some(Some(gid))) = (numbers.next(), numbers.next()) else {
        return Err(unknown(user));
    };
    let groups = match named {
        Some(names) => names.iter().map(|name| group_id(name)).collect::<Result<_, _>>()?,
        None => groups_of(user)?,
    };
    let groups = Groups::besides(gid, groups).map_err(|too_many| {
        Failure::new(
            22,
            format!("no key for {user:?}: {too_many}; name those that access lists use with --groups"),
        )
    })?;
    let now = client.env().clock().wall().0 / 1_000_000_000;
    let expires = days.map_or(0, |days| now + u64::from(days) * 86_400);
    Ok((KeyRequest { uid, gid, expires }, groups))
}

async fn add(
    client: &Client,
    user: &str,
    days: Option<u32>,
    named: Option<&[String]>,
) -> Result<Answer, Failure> {
    let is_limited =
        days.is_none() && client.users().await.is_err_and(|error| error.status() == Status::INVALID.0);
    let days = days.or(is_limited.then_some(LONE_ENGINE_DAYS));
    let (KeyRequest { uid, gid, expires }, groups) = claim(client, user, days, named)?;
    private_output::make_private()?;
    let request = postcard::to_vec(&(KeyRequest { uid, gid, expires }, &groups));
    let request = request.map_err(|error| Failure::new(22, error.to_string()))?;
    let key = client.local_system_call(system::KEY_WITH_GROUPS, &request, TIMEOUT).await.map_err(
        |error| match Failure::from(error) {
            Failure { status, .. } if status == Status::NO_SUCH_PROCEDURE.0 => Failure::new(
                status,
                "this engine gives no keys: it has no `secret_file` in its server file, or is not formatted",
            ),
            other => other,
        },
    )?;
    client.user_add(uid, expires).await?;
    if is_limited {
        let end = utc(expires);
        warn(&format!(
            "the key expires on {end}, because a lone engine cannot revoke it; --days sets another life"
        ));
    }
    let key = String::from_utf8_lossy(&key).into_owned();
    Ok(Answer::new(json!({ "uid": uid, "gid": gid, "groups": groups, "expires": expires, "key": key }), key))
}

fn unknown(user: &str) -> Failure {
    Failure::new(
        22,
        format!("this machine has no user {user:?}; give the name or number of an account that exists here"),
    )
}

async fn list(client: &Client) -> Result<Answer, Failure> {
    let head = ["User", "Last key given", "Good until", "Earlier keys revoked"].map(str::to_owned).to_vec();
    let (mut rows, mut all) = (vec![head], Vec::new());
    let s3_users = client.s3_users().await?;
    let users = match client.users().await {
        // A lone engine keeps only S3 keys.
        Err(error) if !s3_users.is_empty() && error.status() == Status::INVALID.0 => Vec::new(),
        users => users?,
    };
    for user in users {
        let (name, named) = name_of(user.uid);
        let is_revoked = user.revoked >= user.given;
        let time = |seconds: u64| if seconds == 0 { "-".to_owned() } else { utc(seconds) };
        let good = match (is_revoked, user.expires) {
            (true, _) => "revoked".to_owned(),
            (false, 0) => "for ever".to_owned(),
            (false, expires) => utc(expires),
        };
        rows.push(vec![named, time(user.given), good, time(user.revoked)]);
        all.push(json!({
            "uid": user.uid, "name": name, "given": user.given, "expires": user.expires, "revoked": user.revoked,
            "has_key": !is_revoked,
        }));
    }
    let (mut s3_rows, mut s3_all) = (vec![vec!["User".to_owned(), "S3 keys".to_owned()]], Vec::new());
    for (uid, keys) in s3_users {
        let (name, named) = name_of(uid);
        s3_rows.push(vec![named, keys.to_string()]);
        s3_all.push(json!({ "uid": uid, "name": name, "keys": keys }));
    }
    let tables: Vec<_> =
        [rows, s3_rows].iter().filter(|rows| rows.len() > 1).map(|rows| table(rows)).collect();
    let text = match tables.is_empty() {
        true => "nobody was given a key; dmg user add makes one".to_owned(),
        false => tables.join("\n"),
    };
    Ok(Answer::new(json!({ "users": all, "s3_users": s3_all }), text))
}

/// The name of a user, which may be empty, and what a table shows.
fn name_of(uid: u32) -> (String, String) {
    let name = fields_of("passwd", &uid.to_string()).remove(0);
    let shown = if name.is_empty() { uid.to_string() } else { name.clone() };
    (name, shown)
}

/// Checks the name of a section of a credentials file.
pub fn profile_name(text: &str) -> Result<String, String> {
    match !text.is_empty()
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.@+".contains(letter))
    {
        true => Ok(text.to_owned()),
        false => Err("write letters, digits and any of -_.@+".to_owned()),
    }
}

fn uid_of(user: &str) -> Result<u32, Failure> {
    // Somebody who has left the company may have no name any more.
    let by_name = || numbers_of("passwd", user).next().flatten();
    user.parse().ok().or_else(by_name).ok_or_else(|| unknown(user))
}

async fn revoke(client: &Client, user: &str) -> Result<Answer, Failure> {
    let uid = uid_of(user)?;
    let has_s3_keys = client.s3_keys(uid).await.is_ok_and(|keys| !keys.is_empty());
    let text = match client.user_revoke(uid).await {
        Ok(()) => format!("no engine lets user {user} in any more with the keys that he has"),
        Err(error) if has_s3_keys && error.status() == Status::INVALID.0 => {
            client.s3_keys_revoke(uid, None).await?;
            format!(
                "the S3 keys of user {user} are revoked; any key of dmg user add stays good on a lone engine"
            )
        }
        Err(error) => return Err(error.into()),
    };
    if has_s3_keys {
        await_gateways(client).await;
    }
    Ok(Answer::new(json!({ "uid": uid }), text))
}

async fn await_gateways(client: &Client) {
    let clock = client.env().clock();
    clock.sleep_until(clock.now() + CACHED_FOR).await;
}

async fn add_s3_key(
    client: &Client,
    user: &str,
    days: Option<u32>,
    named: Option<&[String]>,
    profile: &str,
) -> Result<Answer, Failure> {
    let (KeyRequest { uid, gid, expires }, groups) = claim(client, user, days, named)?;
    private_output::make_private()?;
    let key = S3Key::new(client.env().rng(), Identity { uid, gid }, groups, expires);
    client.s3_key_add(key.clone()).await?;
    let S3Key { id, secret, groups, .. } = key;
    let text = format!("[{profile}]\naws_access_key_id = {id}\naws_secret_access_key = {secret}");
    let fields = json!({
        "uid": uid, "gid": gid, "groups": groups, "expires": expires, "access_key_id": id, "secret_access_key": secret,
        "profile": profile,
    });
    Ok(Answer::new(fields, text))
}

async fn list_s3_keys(client: &Client, user: &str) -> Result<Answer, Failure> {
    let keys = client.s3_keys(uid_of(user)?).await?;
    let mut rows = vec![vec!["ID".to_owned(), "Good until".to_owned()]];
    rows.extend(
        keys.iter()
            .map(|(id, end)| vec![id.clone(), if *end == 0 { "for ever".to_owned() } else { utc(*end) }]),
    );
    let all: Vec<_> =
        keys.iter().map(|(id, expires)| json!({ "access_key_id": id, "expires": expires })).collect();
    let text = if all.is_empty() { format!("user {user} has no S3 key") } else { table(&rows) };
    Ok(Answer::new(json!({ "keys": all }), text))
}

async fn revoke_s3_key(client: &Client, user: &str, id: &str) -> Result<Answer, Failure> {
    let uid = uid_of(user)?;
    if client.s3_keys(uid).await?.iter().all(|(known, _)| known != id) {
        return Err(Failure::new(
            Status::NOT_FOUND.0,
            format!("user {user} has no S3 key {id:?}; --list shows the keys"),
        ));
    }
    client.s3_keys_revoke(uid, Some(id)).await?;
    await_gateways(client).await;
    Ok(Answer::new(json!({ "uid": uid, "access_key_id": id }), format!("key {id} is revoked")))
}
