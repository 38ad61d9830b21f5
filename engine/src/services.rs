//! The service modules of an xstream.

use std::time::Duration;

use anyhow::Context;
use daos_dsm::{access::Revocations, rpc::contacts::ContactBook};
use daos_dsm_control::{ServiceConfig, SystemConfig};
use daos_engine_control as control;
use daos_types::show_size;
use daos_xstream::{
    Either, Env, race,
    rpc::{Endpoint, Status},
};
use uuid::Uuid;

use crate::{config::Config, fabric::NodeEnv, storage::Superblock};

/// How long a handle is kept whose user has gone silent, when nothing proves that the user is dead.
const HANDLE_GRACE: Duration = Duration::from_secs(120);
/// The same for a user whom the kernel vouched for and whose connection ended: it died, or is about to come back.
const HANDLE_GRACE_VERIFIED: Duration = Duration::from_secs(5);

/// The system that `config` names, as its services are told of it.
pub fn system(
    env: &NodeEnv,
    config: &Config,
    revocations: &Revocations,
) -> anyhow::Result<Option<SystemConfig>> {
    let (Some(membership), Some(network)) = (&config.membership, &config.fabrics.network) else {
        return Ok(None);
    };
    let scheme = network.scheme();
    let address = |host: &String| Ok(vec![format!("{scheme}://{host}").parse()?]);
    let replicas = membership.replicas.iter().map(address).collect::<anyhow::Result<_>>()?;
    let own = membership.own.map(|own| own as usize);
    Ok(Some(SystemConfig {
        log_bytes: None,
        feature_level: None,
        replicas,
        own,
        contacts: env
            .locals()
            .get::<ContactBook>()
            .as_deref()
            .expect("each xstream has the contacts")
            .clone(),
        copies: config.copies.unwrap_or(0),
        chooses_copies: config.copies.is_none(),
        spreads_metadata: true,
        revocations: revocations.clone(),
    }))
}

/// Asks the system for a rank, until it answers or the engine is to stop.
pub async fn enrol(
    env: &NodeEnv,
    endpoint: &Endpoint<NodeEnv>,
    config: &Config,
    storage: Uuid,
) -> anyhow::Result<Option<u32>> {
    let system = system(env, config, &Revocations::default())?.context("only a system gives ranks")?;
    loop {
        match race(env.stop_requested(), control::enrol(endpoint, &system, storage)).await {
            Either::First(()) => return Ok(None),
            Either::Second(Ok(rank)) => return Ok(Some(rank)),
            Either::Second(Err(refusal)) if refusal.status == Status::EXISTS => return Err(refusal.into()),
            Either::Second(Err(refusal)) => {
                tracing::warn!(error = refusal.message, "no rank yet; the engine goes on asking");
            }
        }
    }
}

/// Prepares this engine to go on alone with its copy of the metadata.
pub async fn take_over(endpoint: &Endpoint<NodeEnv>, config: &Config) -> anyhow::Result<()> {
    let system = system(endpoint.env(), config, &Revocations::default())?;
    let system = system.context("this engine is alone already: its server file has no mgmt_svc_replicas")?;
    let (term, last) = control::take_over(endpoint, &system).await?;
    println!(
        "This engine's copy of the metadata ends with change {last} of term {term}. Start the engine as usual: the system goes on with that.\n\
         What was acknowledged later may be missing: pools, containers, snapshots, access lists, commits. dmg pool list shows what is there.\n\
         Give up the lost engines with dmg system replace, so that empty ones can take their places."
    );
    if system.contacts.seated().is_some() {
        println!("This engine then has the only metadata replica. Add others with dmg system set-replicas.");
    }
    Ok(())
}

/// Starts the services of one xstream; returns once they answer.
pub async fn start(
    env: &NodeEnv,
    endpoint: &Endpoint<NodeEnv>,
    config: &Config,
    superblock: &Superblock,
    revocations: &Revocations,
    rank: u32,
) -> anyhow::Result<()> {
    let usable = crate::memory::usable_bytes();
    if env.core().0 == 0 && config.memory_budget > usable {
        let (budget, usable) = (show_size(config.memory_budget), show_size(usable));
        tracing::warn!(
            "the memory budget of {budget} exceeds the {usable} that the engine can have; lower scm_size (or --memory)"
        );
    }
    let config = ServiceConfig {
        rank,
        storage: superblock.uuid,
        fault_domain: config.fault_path.clone().unwrap_or_else(|| format!("node{rank}")),
        description: Some(daos_dsm::rpc::machines::Description {
            host: crate::config::host_name(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }),
        bytes: superblock.capacity(),
        memory_bytes: config.memory_budget / u64::from(config.targets),
        trust_stated_identity: config.format_when_empty,
        administrators: Some(administrators(config)),
        grace: HANDLE_GRACE,
        grace_verified: HANDLE_GRACE_VERIFIED,
        scrub: config.scrub,
        compares_speeds: true,
        founds: config.founds,
        system: system(env, config, revocations)?,
        ..ServiceConfig::default()
    };
    daos_engine_data::offer_files(env);
    Ok(control::start(endpoint, config).await?)
}

/// The users who may manage pools: root, who runs the engine, and whom its server file names.
pub fn administrators(config: &Config) -> Vec<u32> {
    let mut users = vec![0, rustix::process::geteuid().as_raw()];
    users.extend(&config.administrators);
    users.sort_unstable();
    users.dedup();
    users
}

/// Closes what the services have open, so that the next start has nothing to replay.
pub async fn stop(env: &NodeEnv) -> anyhow::Result<()> {
    Ok(control::stop(env).await?)
}
