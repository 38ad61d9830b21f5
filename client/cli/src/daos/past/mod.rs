//! Undo and backup: the commands about the past of files and containers.

mod arguments;
mod changes;
pub mod mirror;
mod mounted;
mod pins;
mod removed;
mod restore;
mod rollback;
mod transfer;
mod undo;

use std::time::Duration;

use daos::{Client, Container, DaosError, Epoch, history::Traffic};
use daos_program::{
    moments::{epoch_at, reach, shown, snapshot_named, utc},
    output::{Answer, Failure},
};
use daos_xstream::{Clock, Env, rpc::Status};
use indicatif::{HumanBytes, ProgressBar};
use serde_json::json;

use self::arguments::Moment;
pub use self::arguments::{ContainerPast, FilePast, interval};
pub use self::undo::of_files;
use super::files::progress_bar;

pub async fn of_container(
    client: &Client,
    command: ContainerPast,
    json_wanted: bool,
) -> Result<Answer, Failure> {
    match command {
        ContainerPast::Rollback { container, moment, force, quiet } => {
            rollback::rollback(client, &container, (&moment, force), &Bar::new(quiet || json_wanted)).await
        }
        ContainerPast::Send(send) if json_wanted && send.output.is_none() => Err(Failure::new(
            Status::INVALID.0,
            "-j needs --output, because standard output cannot have both the stream and the answer",
        )),
        ContainerPast::Send(send) => {
            transfer::send(client, &send, &Bar::new(send.quiet || json_wanted)).await
        }
        ContainerPast::Receive { container, input, quiet } => {
            transfer::receive(client, &container, input.as_deref(), &Bar::new(quiet || json_wanted)).await
        }
        ContainerPast::Promote { container } => transfer::promote(client, &container).await,
        ContainerPast::Mirror(_) => unreachable!("it connects by itself"),
    }
}

/// Adds to the answer of `daos container query` what a copy shows, and how old that is.
pub async fn describe_copy(container: &Container, answer: &mut Answer) -> Result<(), Failure> {
    let Some(copy) = container.handle().copy_state().await.map_err(DaosError::from)? else { return Ok(()) };
    let lag = (container.env().clock().wall().0 / 1_000_000).saturating_sub(copy.taken_ms) / 1000;
    let is_filled = copy.shown != Epoch::ZERO;
    answer.text += &match is_filled {
        true => format!(
            "\nread-only copy of {}: shows its epoch {} of {}, lag {lag} s",
            copy.source,
            copy.source_epoch,
            utc(copy.taken_ms / 1000)
        ),
        false => "\nread-only copy that has not received a whole stream yet".to_owned(),
    };
    if copy.every_seconds > 0 {
        answer.text += &format!(", mirrored every {}", daos::History::Seconds(copy.every_seconds));
    }
    answer.response["copy"] = json!({
        "epoch": is_filled.then_some(copy.shown), "source": is_filled.then_some(copy.source),
        "source_epoch": is_filled.then_some(copy.source_epoch), "lag_seconds": is_filled.then_some(lag),
        "every_seconds": (copy.every_seconds > 0).then_some(copy.every_seconds),
    });
    Ok(())
}

impl Moment {
    fn is_named(&self) -> bool {
        self.snap.is_some() || self.epoch.is_some() || self.at.is_some()
    }

    async fn epoch(&self, container: &Container) -> Result<Epoch, Failure> {
        match (&self.snap, self.epoch, &self.at) {
            (Some(name), ..) => Ok(snapshot_named(container, name).await?.0),
            (_, Some(epoch), _) => Ok(Epoch(epoch)),
            (.., time) => epoch_at(container, time.as_deref().unwrap_or_default()).await,
        }
    }
}

/// Says which moments are left, if the failure is about one that is gone.
async fn explained<T>(container: &Container, outcome: Result<T, Failure>) -> Result<T, Failure> {
    match outcome {
        Err(failure) if failure.is_gone => Err(gone(&reach(container).await?)),
        outcome => outcome,
    }
}

fn gone(reach: &str) -> Failure {
    Failure::new(Status::EPOCH_GONE.0, format!("that moment is not kept any more: {reach}"))
}

/// A progress bar of records and bytes. It is gone when it is dropped.
struct Bar(ProgressBar);

impl Bar {
    fn new(is_hidden: bool) -> Self {
        Self(progress_bar(is_hidden))
    }

    fn show(&self, traffic: &Traffic) {
        /// A rollback reports each record.
        const RECORDS_PER_LOOK: u64 = 64;
        if !self.0.is_hidden()
            && (traffic.records >= self.0.position() + RECORDS_PER_LOOK
                || traffic.bytes > self.0.length().unwrap_or(0) + (1 << 20))
        {
            self.0.set_message(self.words(traffic));
            self.0.set_length(traffic.bytes);
            self.0.set_position(traffic.records);
        }
    }

    fn words(&self, traffic: &Traffic) -> String {
        let seconds = self.0.elapsed().max(Duration::from_millis(1)).as_secs_f64();
        let rate = HumanBytes((traffic.bytes as f64 / seconds) as u64);
        format!("{} records, {} in {seconds:.2} s ({rate}/s)", traffic.records, HumanBytes(traffic.bytes))
    }

    /// An answer that ends with the traffic.
    fn answer(&self, mut response: serde_json::Value, text: &str, traffic: &Traffic) -> Answer {
        response["records"] = traffic.records.into();
        response["bytes"] = traffic.bytes.into();
        response["seconds"] = self.0.elapsed().as_secs_f64().into();
        Answer::new(response, format!("{text}: {}", self.words(traffic)))
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
