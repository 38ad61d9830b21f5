//! `dmg support collect-log`: all that a report of a fault needs, in one file, and no secret.

use std::{
    fs,
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use clap::Args;
use daos_program::{
    moments::utc,
    output::{Answer, Failure},
    system::SystemArguments,
};
use daos_types::input::Limit;
use daos_xstream::{Clock, Env, timeout};
use serde_json::json;

use super::{arguments, run, telemetry};

/// Lines of the journal that go with a report.
const JOURNAL_LINES: &str = "100000";

/// How long the services are waited for: most reports are written when they do not answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// What goes into the report.
#[derive(Debug, Args)]
pub struct CollectLog {
    /// Where the report goes [default: daos-TIME.tar.gz in this folder].
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Server file of this machine's engine. The logs that it names are taken, too.
    #[arg(long, default_value = "/etc/daos/server.yml", value_name = "FILE")]
    config: PathBuf,
    /// Another file for the report, such as a log. May be given several times.
    #[arg(long, value_name = "FILE")]
    add: Vec<PathBuf>,
}

/// Gathers what there is. What is missing is named in the report: most are written because something does not work.
pub fn collect(arguments: &SystemArguments, work: &CollectLog) -> Result<Answer, Failure> {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Realtime).tv_sec as u64;
    let name = format!("daos-{}", utc(now).replace([' ', ':'], "-"));
    let output = work.output.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.tar.gz")));
    // For nobody else, and so is what comes of it.
    let scratch = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o700)).tempdir()?;
    let folder = scratch.path().join(&name);
    fs::create_dir(&folder)?;
    let missing = gather(arguments, work, &folder)?;
    let failed = |reason: &str| Failure::new(5, format!("{} was not written: {reason}", output.display()));
    let report = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&output);
    let report = report.map_err(|error| failed(&error.to_string()))?;
    let mut tar = Command::new("tar");
    let tar = tar.args(["--create", "--gzip", "--directory"]).arg(scratch.path()).arg(&name);
    let packed = tar.stdout(report).stderr(Stdio::piped()).spawn()?.wait_with_output()?;
    if !packed.status.success() {
        let _ = fs::remove_file(&output);
        let said = String::from_utf8_lossy(&packed.stderr);
        return Err(failed(said.lines().next().unwrap_or("tar has failed")));
    }
    let mut text = format!(
        "{} holds what a report needs. It names pools, containers and users, and no keys",
        output.display()
    );
    if !missing.is_empty() {
        text += &format!("\nnot to be had: {}", missing.join("; "));
    }
    Ok(Answer::new(json!({ "file": output, "missing": missing }), text))
}

fn gather(arguments: &SystemArguments, work: &CollectLog, folder: &Path) -> Result<Vec<String>, Failure> {
    let mut missing = Vec::new();
    of_system(arguments, folder, &mut missing)?;
    let mut commands: Vec<(&str, &[&str])> = vec![
        ("machine.txt", &["uname", "-a"]),
        ("memory.txt", &["cat", "/proc/meminfo"]),
        ("cores.txt", &["lscpu"]),
        ("disks.txt", &["df", "-h"]),
        ("addresses.txt", &["ip", "-brief", "address"]),
        ("journal.txt", &["journalctl", "--unit=daos-engine*", "--no-pager", "--lines", JOURNAL_LINES]),
    ];
    let config = work.config.display().to_string();
    let check = ["daos_engine", "--config", &config, "--check"];
    if work.config.exists() {
        commands.push(("check.txt", &check));
    }
    for (file, command) in commands {
        match Command::new(command[0]).args(&command[1..]).output() {
            Ok(output) => fs::write(folder.join(file), [output.stdout, output.stderr].concat())?,
            Err(error) => missing.push(format!("{}: {error}", command[0])),
        }
    }
    let server_file = match fs::File::open(&work.config).and_then(|file| Limit::SERVER_FILE.read_text(file)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            missing.push(format!("the logs that {config} names: {error}"));
            String::new()
        }
        text => text.unwrap_or_default(),
    };
    let logs = server_file.lines().filter_map(|line| {
        let (key, path) = line.trim_start_matches([' ', '-']).split_once(':')?;
        let path = path.split(" #").next().unwrap_or_default().trim().trim_matches(['"', '\'']);
        matches!(key, "log_file" | "control_log_file").then(|| PathBuf::from(path))
    });
    let files: Vec<_> = work
        .config
        .exists()
        .then(|| work.config.clone())
        .into_iter()
        .chain(logs)
        .chain(work.add.clone())
        .collect();
    for (number, file) in files.iter().enumerate() {
        let name = file.file_name().map_or_else(|| "file".into(), |name| name.to_string_lossy().into_owned());
        if let Err(error) = fs::copy(file, folder.join(format!("{number}-{name}"))) {
            missing.push(format!("{}: {error}", file.display()));
        }
    }
    fs::write(folder.join("missing.txt"), missing.join("\n"))?;
    Ok(missing)
}

/// What the system says of itself, if it answers.
fn of_system(arguments: &SystemArguments, folder: &Path, missing: &mut Vec<String>) -> Result<(), Failure> {
    use arguments::{Command, PoolCommand, StorageCommand, StorageQuery, SystemCommand};
    let client = match arguments.connect() {
        Ok(client) => client,
        Err(failure) => {
            missing.push(format!("the system: {}", failure.message));
            return Ok(());
        }
    };
    let questions = [
        ("system.txt", Command::System(SystemCommand::Query)),
        ("events.txt", Command::System(SystemCommand::Events)),
        ("pools.txt", Command::Pool(PoolCommand::List)),
        ("space.txt", Command::Storage(StorageCommand::Query(StorageQuery::Usage))),
        ("drives.txt", Command::Storage(StorageCommand::Query(StorageQuery::ListDevices { rank: None }))),
    ];
    for (file, question) in questions {
        let clock = client.env().clock();
        match client.block_on(timeout(clock, clock.now() + PATIENCE, run(&client, question))) {
            Ok(Ok(answer)) => fs::write(folder.join(file), answer.text)?,
            Ok(Err(failure)) => missing.push(format!("{file}: {}", failure.message)),
            Err(_) => missing.push(format!("{file}: the services do not answer")),
        }
    }
    let removed = client.block_on(super::members::removed(&client));
    for engine in (0..client.engine_count()).filter(|engine| !removed.contains(&client.rank_of(*engine))) {
        let rank = client.rank_of(engine);
        match client.block_on(telemetry(&client, engine)) {
            Ok(text) => fs::write(folder.join(format!("metrics-{rank}.txt")), text)?,
            Err(failure) => missing.push(format!("metrics of engine {rank}: {}", failure.message)),
        }
    }
    Ok(())
}
