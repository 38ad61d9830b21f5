//! `daos container mirror`. Each round connects anew, so it finds engines that have come back at other addresses.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos::{Client, FabricChoice, OpenOptions, System, history::MirrorOptions};
use daos_program::{
    output::{Answer, Failure},
    system::{Connected, Role, SystemArguments},
};
use daos_xstream::{Either, Env, Spawn, race, rpc::Status};

use super::{Bar, arguments::Mirror, transfer::received_answer};
use crate::daos::{Opened, rounds::Rounds, streams::pause};

/// How long the copy's client is left alone while the source's has nothing to do. That doubles while the copy's has nothing either.
const LOOK_INTERVAL: [Duration; 2] = [Duration::from_micros(400), Duration::from_millis(5)];
/// Failures that no later round mends.
const LASTING: [Status; 7] = [
    Status::INVALID,
    Status::EXISTS,
    Status::NOT_FOUND,
    Status::NOT_PERMITTED,
    Status::ACCESS_DENIED,
    Status::BAD_PROTOCOL,
    Status::EPOCH_GONE,
];

pub fn run(system: &SystemArguments, arguments: &Mirror) -> Result<Answer, Failure> {
    let Some(every) = arguments.every else { return round(system, arguments) };
    Rounds { name: "the mirror", every, lasting: &LASTING, json_wanted: system.json }
        .run(|| round(system, arguments).map(|answer| (!arguments.quiet).then_some(answer)))
}

fn round(system: &SystemArguments, arguments: &Mirror) -> Result<Answer, Failure> {
    let other = match &arguments.to.system {
        Some(path) => Some(System::read(path)?),
        // The client of the source writes nothing then.
        None if system.role == Role::Backup => Some(system.find()?),
        None => None,
    };
    let here = system.connect()?;
    match other.map(|other| Client::connect_to(&other, FabricChoice::Nearest).map(Connected)) {
        Some(Ok(there)) => {
            let (Either::First(outcome) | Either::Second(outcome)) =
                here.block_on(race(send(&here, &there, arguments, system.json), drive(&here, &there)));
            outcome
        }
        Some(Err(error)) => Err(error.into()),
        None => here.block_on(send(&here, &here, arguments, system.json)),
    }
}

/// Has one client's world run within that of another, for ever.
async fn drive<T>(here: &Client, there: &Client) -> T {
    let (world, interval) = (there.env().clone(), Rc::new(Cell::new(LOOK_INTERVAL[0])));
    let shortened = interval.clone();
    here.env().scheduler().add_progress("the other system", move || {
        let done = world.progress();
        if done > 0 {
            shortened.set(LOOK_INTERVAL[0]);
        }
        done
    });
    loop {
        pause(here, interval.replace((2 * interval.get()).min(LOOK_INTERVAL[1]))).await;
    }
}

async fn send(
    here: &Client,
    there: &Client,
    arguments: &Mirror,
    json_wanted: bool,
) -> Result<Answer, Failure> {
    let (mut options, bar) = (MirrorOptions::default(), Bar::new(arguments.quiet || json_wanted));
    (options.every, options.keep) = (arguments.every.unwrap_or_default(), arguments.keep.into());
    let of_copy = |error| {
        let failure = Failure::from(error);
        Failure { message: format!("the copy's pool: {}", failure.message), ..failure }
    };
    let pool = there.pool_connect(&arguments.to.pool).await.map_err(of_copy)?;
    let mirror = async {
        let source = Opened::open_path(here, &arguments.container, OpenOptions::WRITE).await?;
        let outcome = source
            .container
            .mirror_to(&pool, &arguments.to.container, options, |traffic| bar.show(traffic))
            .await;
        let outcome = outcome.map_err(|error| match Status(error.status()) {
            Status::NO_SPACE => {
                let message = format!(
                    "pool {} of the copy: {error}; make room there or remove data at the source, and the mirror goes on",
                    arguments.to.pool
                );
                Failure::new(error.status(), message)
            }
            _ => error.into(),
        });
        source.close(outcome).await
    };
    let outcome = mirror.await;
    let disconnected = pool.disconnect().await;
    let received = outcome?;
    disconnected?;
    Ok(received_answer(&received, &bar))
}
