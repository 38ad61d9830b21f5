//! `dmg storage format`: all engines of this machine's server file.

use std::{path::Path, process::Command, time::Duration};

use daos::{Client, FabricChoice, System};
use daos_program::{
    output::{Answer, Failure, lines},
    system::{SystemArguments, TIMEOUT},
};
use daos_xstream::{
    Address, Clock, Env,
    rpc::{
        Status,
        system::{self, SystemInfo},
    },
};
use serde_json::json;

/// How long an engine may take to format drives.
pub const FORMAT_TIMEOUT: Duration = Duration::from_secs(600);
/// The server file of the engines of this machine.
const SERVER_FILE: &str = "/etc/daos/server.yml";
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// A system that needs no other machine serves when this returns. Other engines may have to wait for each other.
pub fn run(arguments: &SystemArguments, force: bool) -> Result<Answer, Failure> {
    let is_named = arguments.dir.is_some() || arguments.agent_file.is_some();
    if force && !is_named && Path::new(SERVER_FILE).exists() && arguments.find().is_err() {
        return clear();
    }
    let system = soon(|| arguments.find()).map_err(|failure| no_engine(failure, force))?;
    let folders = system.engine_folders();
    if folders.len() < 2 {
        let client = format(&system, force)?;
        if client.engine_count() == 1 {
            client.block_on(await_service(&client))?;
        }
        return Ok(Answer::new(json!({ "engines": 1 }), "formatted"));
    }
    let (mut formatted, mut report, mut failed) = (Vec::new(), Vec::new(), None);
    for folder in &folders {
        match soon(|| Ok(System::read(&folder.join("daos.json"))?)).and_then(|engine| format(&engine, force))
        {
            Ok(client) => {
                formatted.push(client);
                report.push(format!("{}: formatted", folder.display()));
            }
            Err(failure) if failure.status == Status::EXISTS.0 => {
                report.push(format!("{}: formatted already, and left as it is", folder.display()))
            }
            Err(failure) => {
                failed = Some(failure.status);
                report.push(format!("{} is not formatted: {}", folder.display(), failure.message));
            }
        }
    }
    if let Some(status) = failed.or(formatted.is_empty().then_some(Status::EXISTS.0)) {
        return Err(Failure::new(status, report.join(". ")));
    }
    if system.engines().iter().all(|addresses| is_near(addresses)) {
        formatted.iter().try_for_each(|client| client.block_on(await_service(client)))?;
    }
    Ok(Answer::new(json!({ "engines": formatted.len() }), lines(report)))
}

fn is_near(addresses: &[Address]) -> bool {
    addresses.iter().any(|address| address.fabric() == "local")
}

/// Formats the first engine of `system`.
fn format(system: &System, force: bool) -> Result<Client, Failure> {
    // Over the network a format is not permitted, and that refusal would hide the true one.
    let choice =
        if is_near(&system.service_addresses()) { FabricChoice::Local } else { FabricChoice::Nearest };
    let client = Client::connect_to(system, choice)?;
    // Only an engine that answers gets the long timeout.
    client.block_on(client.system_call(system::NULL, &[], TIMEOUT))?;
    client.block_on(client.system_call(system::FORMAT, &[u8::from(force)], FORMAT_TIMEOUT))?;
    Ok(client)
}

async fn await_service(client: &Client) -> Result<(), Failure> {
    let clock = client.env().clock();
    let end = clock.now() + TIMEOUT;
    while clock.now() < end {
        let body = client.system_call(system::QUERY, &[], TIMEOUT).await?;
        if postcard::from_bytes(&body).is_ok_and(|info: SystemInfo| info.serves) {
            break;
        }
        clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
    }
    Ok(())
}

/// Finds an engine that may have been started a moment ago.
#[allow(clippy::disallowed_methods, reason = "a program that has no client yet, and nothing else to do")]
fn soon(find: impl Fn() -> Result<System, Failure>) -> Result<System, Failure> {
    let begun = std::time::Instant::now();
    loop {
        match find() {
            Err(_) if begun.elapsed() < TIMEOUT => std::thread::sleep(LOOK_INTERVAL),
            found => return found,
        }
    }
}

/// Says how to empty a stopped engine that [`clear`] does not know.
fn no_engine(failure: Failure, force: bool) -> Failure {
    let remedy = "; to remove all data of a stopped engine: daos_engine --config SERVER_FILE --clear";
    Failure { message: failure.message + if force { remedy } else { "" }, ..failure }
}

/// Removes all data of the engines of this machine, which do not run.
fn clear() -> Result<Answer, Failure> {
    let output =
        Command::new("daos_engine").args(["--config", SERVER_FILE, "--clear", "--all-engines"]).output();
    let output = output.map_err(|error| Failure::new(1, format!("daos_engine: {error}")))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        let text = text + &String::from_utf8_lossy(&output.stderr);
        return Err(Failure::new(1, text.trim_end().replace('\n', ". ")));
    }
    Ok(Answer::new(json!({ "engines": text.lines().count() }), text))
}
