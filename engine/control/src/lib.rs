//! The control plane of a real engine: Raft, the pool service and the system, behind functions that are not generic.
//!
//! It is compiled beside `engine/data`, which says why. No code of the data path is compiled here a second time: the control plane
//! reaches a target only through `daos_dsm_target::Orders`.
//!
//! It needs full optimisation too. At level 1 a sequence of metadata updates is a sixth slower.

#![forbid(unsafe_code)]

use daos_dsm_base::refusal::Refusal;
use daos_dsm_control as control;
use daos_dsm_control::{ServiceConfig, Survey, SystemConfig};
use daos_engine_data::{Borrowing, NodeEnv};
use daos_xstream::rpc::Endpoint;
use uuid::Uuid;

/// Starts the target and the services of one xstream: [`control::start`].
pub fn start(endpoint: &Endpoint<NodeEnv>, config: ServiceConfig) -> Borrowing<'_, Result<(), Refusal>> {
    Box::pin(control::start(endpoint.env(), endpoint, config, daos_engine_data::start_host))
}

/// Ends them: [`control::stop`].
pub fn stop(env: &NodeEnv) -> Borrowing<'_, Result<(), Refusal>> {
    Box::pin(control::stop(env))
}

/// Returns when an administrator has ordered this engine to stop.
pub fn stop_ordered(env: &NodeEnv) -> Borrowing<'_, ()> {
    Box::pin(control::stop_ordered(env))
}

/// Asks the system where its metadata replicas are: [`control::find_system`].
pub fn find_system<'a>(endpoint: &'a Endpoint<NodeEnv>, system: &'a SystemConfig) -> Borrowing<'a, ()> {
    Box::pin(control::find_system(endpoint, system))
}

/// Asks the system for the rank of this storage: [`control::enrol`].
pub fn enrol<'a>(
    endpoint: &'a Endpoint<NodeEnv>,
    system: &'a SystemConfig,
    storage: Uuid,
) -> Borrowing<'a, Result<u32, Refusal>> {
    Box::pin(control::enrol(endpoint, system, storage))
}

/// Prepares this engine to go on alone with its metadata replica: [`control::take_over`].
pub fn take_over<'a>(
    endpoint: &'a Endpoint<NodeEnv>,
    system: &'a SystemConfig,
) -> Borrowing<'a, Result<(u64, u64), Refusal>> {
    Box::pin(control::take_over(endpoint, system))
}

/// Counts the findings of `dmg system check`, if this engine leads.
pub fn survey(env: &NodeEnv) -> Borrowing<'_, Survey> {
    Box::pin(Survey::of(env))
}
