//! The epoch that `daos kv` and `daos array` write in, print, and read at.
//!
//! A read at a printed epoch shows what that command wrote. A timed container keeps one version of a key for each tick, so a second
//! write in the same tick would replace the first. A command therefore waits only if it overwrites a version of the present tick.

use std::collections::BTreeSet;

use daos::{At, Client, Container, DaosError, Epoch, OpenOptions};
use daos_program::output::{Answer, Failure};
use daos_xstream::rpc::Status;
use serde_json::json;

use super::{Opened, arguments::ContainerPath};

/// One change of one object.
pub trait Change {
    /// The epochs in which the key or the bytes that this change covers were last changed.
    async fn versions(&self, container: &Container) -> Result<BTreeSet<Epoch>, DaosError>;

    /// Makes the change.
    async fn apply(&self, container: &Container, at: At) -> Result<(), Failure>;
}

/// Makes a change, commits it if the container takes commits, and answers with the epoch that shows it.
pub async fn write(
    client: &Client,
    path: &ContainerPath,
    epoch: Option<u64>,
    change: &impl Change,
) -> Result<Answer, Failure> {
    let opened = Opened::open_path(client, path, OpenOptions::WRITE).await?;
    let outcome = match (opened.container.handle().is_timed(), epoch) {
        (true, None) => write_timed(&opened.container, change).await,
        (true, Some(_)) => Err(Failure::new(
            22,
            "the container gives epochs by itself: leave --epoch out, or make a container with --transactional",
        )),
        (false, _) => write_transactional(&opened.container, epoch.map(Epoch), change).await,
    };
    let epoch = opened.close(outcome).await?;
    Ok(Answer::new(json!({ "epoch": epoch }), format!("committed as epoch {epoch}")))
}

async fn write_timed(container: &Container, change: &impl Change) -> Result<Epoch, Failure> {
    let replaced = match change.versions(container).await {
        Ok(versions) => versions.last().copied(),
        Err(error) if error.status() == Status::TIMED_OUT.0 => return Err(error.into()),
        // A damaged value can still be overwritten. Any other trouble stops the change itself, with its own message.
        Err(_) => Some(container.sync().await?),
    };
    if let Some(replaced) = replaced {
        container.wait(replaced).await?;
    }
    change.apply(container, At::Auto).await?;

    let written = Vec::from_iter(change.versions(container).await.unwrap_or_default());
    if let [epoch] = written[..]
        && Some(epoch) > replaced
    {
        return Ok(epoch);
    }
    // The change spans several ticks, or has left no version. The next command could not tell that it must wait.
    let epoch = container.sync().await?;
    container.wait(epoch).await?;
    Ok(epoch)
}

async fn write_transactional(
    container: &Container,
    wanted: Option<Epoch>,
    change: &impl Change,
) -> Result<Epoch, Failure> {
    let held = container.hold(wanted.unwrap_or(Epoch::ZERO)).await?;
    if let Some(wanted) = wanted.filter(|wanted| *wanted != held) {
        let what = format!("epoch {wanted} cannot be written any more: the first that can is {held}");
        return Err(Failure::new(22, what));
    }
    change.apply(container, At::Epoch(held)).await?;
    container.flush(held).await?;
    container.commit(held).await?;
    Ok(held)
}

/// Opens the container for reading and has `work` read at `epoch`, or the newest state.
///
/// A read at the present tick waits for the end of the tick, so that a repeated read gives the same answer.
pub async fn read<T>(
    client: &Client,
    path: &ContainerPath,
    epoch: Option<u64>,
    work: impl AsyncFnOnce(&Container, At) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let opened = Opened::open_path(client, path, OpenOptions::READ).await?;
    let read = async {
        let (container, epoch) = (&opened.container, epoch.map(Epoch));
        if let Some(epoch) = epoch
            && container.handle().is_timed()
            && epoch == container.epochs().await?.container_hce.next()
        {
            container.wait(epoch).await?;
        }
        work(container, epoch.map_or(At::Auto, At::Epoch)).await
    };
    let outcome = read.await;
    opened.close(outcome).await
}
