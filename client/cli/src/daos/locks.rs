//! `daos filesystem locks`.

use daos::{Client, OpenOptions, fs::LockKind};
use daos_program::output::{Answer, Failure, table};
use serde_json::json;
use uuid::Uuid;

use super::files::{Remote, failure};

pub async fn run(client: &Client, place: &Remote) -> Result<Answer, Failure> {
    let opened = place.open(client, OpenOptions::READ).await?;
    let find = async {
        let fs = opened.container.mount().await?;
        let locks =
            fs.locks_of(fs.stat(&place.path).await.map_err(failure)?.object).await.map_err(failure)?;
        let aliases = Vec::from_iter(locks.iter().map(|(alias, ..)| Uuid::from_u128(*alias)));
        let holders = opened.container.handle().holders(&aliases).await.map_err(daos::DaosError::from)?;
        Ok(locks.into_iter().zip(holders))
    };
    let found = find.await;
    let mut rows = vec![["Kind", "Mode", "Bytes", "PID", "Holder"].map(str::to_owned).to_vec()];
    let mut locks = Vec::new();
    for ((_, kind, lock), holder) in opened.close(found).await? {
        // The locks of a closed handle do not count.
        let Some(holder) = holder else { continue };
        let kind = if kind == LockKind::Flock { "flock" } else { "fcntl" };
        let last = Some(lock.last).filter(|last| *last < i64::MAX as u64);
        let bytes =
            format!("{}-{}", lock.first, last.map_or_else(|| "end".to_owned(), |last| last.to_string()));
        let mode = if lock.exclusive { "exclusive" } else { "shared" };
        rows.push(vec![
            kind.to_owned(),
            mode.to_owned(),
            bytes,
            lock.process.to_string(),
            holder.to_string(),
        ]);
        locks.push(json!({
            "kind": kind, "exclusive": lock.exclusive, "first": lock.first, "last": last, "pid": lock.process, "client": holder,
        }));
    }
    let text = if locks.is_empty() { "nobody has locked it".to_owned() } else { table(&rows) };
    Ok(Answer::new(json!({ "locks": locks }), text))
}
