//! `daos container rollback`.

use daos::{Client, Epoch, OpenOptions};
use daos_program::output::{Answer, Failure};
use serde_json::json;

use super::{Bar, arguments::Moment, explained, pins::Pins, shown};
use crate::daos::{Opened, arguments::ContainerPath};

pub async fn rollback(
    client: &Client,
    path: &ContainerPath,
    (moment, force): (&Moment, bool),
    bar: &Bar,
) -> Result<Answer, Failure> {
    let opened = Opened::open_path(client, path, OpenOptions::READ).await?;
    let container = &opened.container;
    let roll_back = async {
        let (pins, uuid) = (Pins::of("rollback-at", ""), container.handle().container().to_string());
        // A writer would be in the way of the rollback.
        let as_writer = async || Opened::open(client, &path.pool, &uuid, OpenOptions::WRITE).await;
        let mut pin = None;
        if moment.at.is_some() {
            let writer = as_writer().await?;
            let pinned = pins.pin(&writer.container, moment).await;
            pin = Some(writer.close(pinned).await?);
        }
        let epoch = match &pin {
            Some(pin) => pin.epoch,
            None => moment.epoch(container).await?,
        };
        let (pool, mut has_begun) = (client.pool_connect(&path.pool).await?, false);
        let report = |traffic: &_| {
            has_begun = true;
            bar.show(traffic);
        };
        let mut done = pool.container_rollback(&uuid, epoch, force, report).await.map_err(Failure::from);
        if let Err(failure) = &mut done
            && has_begun
            && container.handle().is_timed()
        {
            failure.message +=
                ". The rollback is not finished: files may mix both states until it is run again";
        }
        let disconnected = pool.disconnect().await;
        if let Some(pin) = pin.filter(|_| done.is_ok() || !has_begun)
            && let Ok(writer) = as_writer().await
        {
            let released = pins.release(&writer.container, &pin, done, has_begun).await;
            done = writer.close(released).await;
        }
        let done = done?;
        disconnected?;
        let snapshots = container.snapshot_list().await?;
        let name_of = |epoch: Epoch| {
            let name = snapshots
                .iter()
                .find(|snapshot| snapshot.epoch == epoch)
                .and_then(|snapshot| snapshot.name.as_ref());
            name.map_or_else(|| epoch.to_string(), ToString::to_string)
        };
        let (name, unfinished) = (name_of(done.before), done.unfinished.map(name_of));
        let response = json!({ "epoch": epoch, "before": done.before, "before_snapshot": name, "unfinished_snapshot": unfinished });
        let mut answer =
            bar.answer(response, &format!("rolled back to {}", shown(container, epoch).await), &done.traffic);
        answer.text += &format!("\nsnapshot {name} has the state before; destroy it when you are sure");
        if let Some(name) = unfinished {
            answer.text += &format!(
                "\nan earlier rollback was not finished; snapshot {name} has the state before that one"
            );
        }
        Ok(answer)
    };
    let outcome = explained(container, roll_back.await).await;
    opened.close(outcome).await
}
