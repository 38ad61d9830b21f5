//! Attributes of pools and containers: names and values that users choose.

use daos::{Capabilities, Client, DaosError, OpenOptions};
use daos_program::output::{Answer, Failure, table};
use daos_xstream::rpc::Status;
use serde_json::json;

use super::{Opened, arguments::ContainerPath};

/// What is done with attributes.
pub enum Work {
    /// Sets one.
    Set(String, String),
    /// Prints the value of one.
    Get(String),
    /// Prints all.
    List,
    /// Removes one.
    Delete(String),
}

type Attributes = Vec<(String, Vec<u8>)>;

/// Works with the attributes of a pool.
pub async fn of_pool(client: &Client, name: &str, work: Work) -> Result<Answer, Failure> {
    let write = matches!(work, Work::Set(..) | Work::Delete(_));
    let capabilities = if write { Capabilities::READ.with(Capabilities::WRITE) } else { Capabilities::READ };
    let pool = client.pool_connect_as(name, capabilities).await?;
    let handle = pool.handle();
    let outcome = run(
        work,
        async |changes| handle.attributes_set(changes).await.map_err(DaosError::from),
        async |names| handle.attributes_get(names).await.map_err(DaosError::from),
    )
    .await;
    pool.disconnect().await?;
    outcome
}

/// Works with the attributes of a container.
pub async fn of_container(client: &Client, path: &ContainerPath, work: Work) -> Result<Answer, Failure> {
    let write = matches!(work, Work::Set(..) | Work::Delete(_));
    let options = if write { OpenOptions::WRITE } else { OpenOptions::READ };
    let opened = Opened::open_path(client, path, options).await?;
    let handle = opened.container.handle();
    let outcome = run(
        work,
        async |changes| handle.attributes_set(changes).await.map_err(DaosError::from),
        async |names| handle.attributes_get(names).await.map_err(DaosError::from),
    )
    .await;
    opened.close(outcome).await
}

async fn run(
    work: Work,
    set: impl AsyncFn(Vec<(String, Option<Vec<u8>>)>) -> Result<(), DaosError>,
    get: impl AsyncFn(Vec<String>) -> Result<Attributes, DaosError>,
) -> Result<Answer, Failure> {
    match work {
        Work::Set(name, value) => {
            set(vec![(name.clone(), Some(value.clone().into_bytes()))]).await?;
            Ok(Answer::new(json!({ "name": name, "value": value }), String::new()))
        }
        Work::Delete(name) => {
            set(vec![(name.clone(), None)]).await?;
            Ok(Answer::new(json!({ "name": name }), String::new()))
        }
        Work::Get(name) => {
            let found = get(vec![name.clone()]).await?.into_iter().next();
            let missing = || {
                Failure::new(
                    Status::NOT_FOUND.0,
                    format!("there is no attribute {name}; list-attr shows all"),
                )
            };
            let (name, value) = found.ok_or_else(missing)?;
            let value = String::from_utf8_lossy(&value).into_owned();
            Ok(Answer::new(json!({ "name": name, "value": value }), value))
        }
        Work::List => {
            let all: Vec<(String, String)> = get(Vec::new())
                .await?
                .into_iter()
                .map(|(name, value)| (name, String::from_utf8_lossy(&value).into_owned()))
                .collect();
            let rows: Vec<_> = all.iter().map(|(name, value)| vec![name.clone(), value.clone()]).collect();
            let text = if rows.is_empty() { "no attribute".to_owned() } else { table(&rows) };
            let all: serde_json::Map<_, _> =
                all.into_iter().map(|(name, value)| (name, value.into())).collect();
            Ok(Answer::new(json!({ "attributes": all }), text))
        }
    }
}
