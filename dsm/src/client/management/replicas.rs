//! Calls that move the metadata replicas.

use std::time::Duration;

use daos_xstream::{Clock, Env, rpc::Status};

use super::{DsmError, Service};
use crate::rpc::{
    contacts::{SeatProgress, SetReplicas},
    management, module,
};

const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Many times what the largest metadata needs.
const MOVE_MAX: Duration = Duration::from_secs(300);

impl<E: Env> Service<E> {
    /// Has these 1, 3 or 5 engines keep the metadata, and returns when they do. Once begun, the move goes on without the caller.
    pub async fn set_replicas(&self, ranks: &[u32]) -> Result<(), DsmError> {
        let clock = self.caller.env().clock();
        let (mut progress, end) = (self.begin_replicas(ranks).await?, clock.now() + MOVE_MAX);
        let (status, message) = loop {
            let SeatProgress { wanted, away, is_done } = progress;
            if wanted.len() != ranks.len() || !wanted.iter().all(|rank| ranks.contains(rank)) {
                break (
                    Status::IN_USE,
                    format!("another command has chosen the engines {wanted:?} meanwhile"),
                );
            } else if is_done {
                return Ok(());
            } else if let Some(rank) = away {
                break (
                    Status::TIMED_OUT,
                    format!("engine {rank} is away; start it and the move goes on, or choose other engines"),
                );
            } else if clock.now() > end {
                break (
                    Status::TIMED_OUT,
                    "the move has not ended yet, and goes on; see dmg system check".to_owned(),
                );
            }
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
            progress = self.replica_progress().await?;
        };
        Err(DsmError::Refused { status, message })
    }

    /// The same, but returns when the move has begun.
    pub async fn begin_replicas(&self, ranks: &[u32]) -> Result<SeatProgress, DsmError> {
        let request = SetReplicas { identity: self.identity(), ranks: Some(ranks.to_vec()) };
        self.change(module::MANAGEMENT, management::SET_REPLICAS, &request).await
    }

    /// How far the last move is.
    pub async fn replica_progress(&self) -> Result<SeatProgress, DsmError> {
        let request = SetReplicas { identity: self.identity(), ranks: None };
        self.call(module::MANAGEMENT, management::SET_REPLICAS, &request).await
    }
}
