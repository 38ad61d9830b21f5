//! `daos container mirror`. Each round connects anew, so it finds engines that have come back at other addresses.

use std::{
    cell::Cell,
    rc::Rc,
    thread,
    time::{Duration, Instant},
};

use daos::{Client, FabricChoice, OpenOptions, System, history::MirrorOptions};
use daos_xstream::{Either, Env, Spawn, race, rpc::Status};

use super::{Bar, arguments::Mirror, transfer::received_answer};
use crate::{
    daos::{Opened, streams::pause},
    output::{Answer, Failure, print, print_json_line, warn},
    system::SystemArguments,
};

/// The pause after a failure doubles from the first to the second, and is never longer than `--every`.
const RETRY: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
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

#[expect(
    clippy::disallowed_methods,
    reason = "between two rounds there is no client, and so no clock of its world"
)]
pub fn run(system: &SystemArguments, arguments: &Mirror) -> Result<Answer, Failure> {
    let Some(every) = arguments.every else { return round(system, arguments) };
    let mut retry = RETRY[0];
    loop {
        let begun = Instant::now();
        let wait = match round(system, arguments) {
            Ok(answer) => {
                match (arguments.quiet, system.json) {
                    (true, _) => {}
                    (_, true) => print_json_line(&answer.response)?,
                    (_, false) => print(format!("{}\n", answer.text).as_bytes())?,
                }
                retry = RETRY[0];
                every.saturating_sub(begun.elapsed())
            }
            Err(failure) if LASTING.contains(&Status(failure.status)) => return Err(failure),
            Err(failure) => {
                let wait = retry.min(every);
                warn(&format!("daos: {}; the mirror goes on in {} s", failure.message, wait.as_secs()));
                retry = (2 * retry).min(RETRY[1]);
                wait
            }
        };
        thread::sleep(wait);
    }
}

fn round(system: &SystemArguments, arguments: &Mirror) -> Result<Answer, Failure> {
    let other = arguments.to.system.as_deref().map(System::read).transpose()?;
    let here = system.connect()?;
    let outcome = match other.map(|other| Client::connect_to(&other, FabricChoice::Nearest)) {
        Some(Ok(there)) => {
            let (Either::First(outcome) | Either::Second(outcome)) =
                here.block_on(race(send(&here, &there, arguments, system.json), drive(&here, &there)));
            there.env().clone().end();
            outcome
        }
        Some(Err(error)) => Err(error.into()),
        None => here.block_on(send(&here, &here, arguments, system.json)),
    };
    here.env().clone().end();
    outcome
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
