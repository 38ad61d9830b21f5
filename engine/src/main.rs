//! `daos_engine`: serves the DAOS targets of a storage node.

#![forbid(unsafe_code)]

use std::{
    fs::OpenOptions,
    io::{self, Write},
    os::unix::{
        fs::{MetadataExt, OpenOptionsExt},
        process::CommandExt,
    },
    process::{Command, ExitCode},
};

use anyhow::Context;
use clap::Parser;
use daos_engine::{
    arguments::Arguments,
    audit, check,
    config::{Config, ConfigError},
    log::Log,
    node,
    storage::Storage,
};
use daos_types::text::{escape, escape_lines};
use daos_xstream::telemetry::{Counter, Registry};
use daos_xstream_uring::Shutdown;
use tracing_subscriber::EnvFilter;

daos_xstream_ofi::bound_turns_of_libfabric!();

fn main() -> ExitCode {
    match start() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Perhaps nobody reads it: then the exit code has to do.
            if let Ok(stderr) = Log::to_stderr(Counter::default()) {
                let lines = error
                    .downcast_ref::<ConfigError>()
                    .map_or_else(|| vec![format!("{error:#}")], |error| error.problems.clone());
                for line in lines {
                    stderr.add_line(format!("daos_engine: {line}").as_bytes());
                }
                stderr.finish();
            }
            ExitCode::FAILURE
        }
    }
}

fn start() -> anyhow::Result<()> {
    let arguments = parse_arguments();
    // clap waives `requires` beside a flag that conflicts with the required one.
    anyhow::ensure!(arguments.clear || !arguments.all_engines, "--all-engines goes with --clear only");
    if arguments.check {
        return print_check(&arguments.into_configs()?);
    }
    if arguments.all_engines {
        return clear(&arguments.into_configs()?);
    }
    let clears = arguments.clear;
    let config = arguments.into_config()?;
    if clears {
        return clear(&[config]);
    }
    config.enter_numa_node()?;
    let shutdown = Shutdown::new();
    // Before any other thread starts: a signal must not find one that knows nothing of it.
    let signals = shutdown.on_signals().context("watching for signals")?;
    let registry = Registry::default();
    let log = start_log(&config, &registry)?;
    // Not through the log mask: DAOS's files often have `ERR`, which would hide them.
    for notice in &config.notices {
        log.add_line(format!("daos_engine: server file: {notice}").as_bytes());
    }
    let outcome = match node::found(&config, &shutdown, &log) {
        Ok(false) if !shutdown.requested() => node::serve(config, shutdown, registry, &log),
        Ok(true) => {
            log.finish();
            if signals.end() {
                return Ok(());
            }
            let failure = Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).exec();
            return Err(failure).context("the engine has founded its system; start it again");
        }
        founded => founded.map(drop),
    };
    log.finish();
    outcome
}

/// Ends the process if the command line is wrong. The message quotes arguments, so it is escaped.
fn parse_arguments() -> Arguments {
    Arguments::try_parse().unwrap_or_else(|error| {
        if !error.use_stderr() {
            error.exit();
        }
        let _ = io::stderr().write_all(escape_lines(&error.to_string()).as_bytes());
        std::process::exit(error.exit_code())
    })
}

/// Removes all data, as the user whose storage it is.
fn clear(configs: &[Config]) -> anyhow::Result<()> {
    let name = |config: &Config| escape(&config.directory.to_string_lossy()).into_owned();
    // An engine that has never started has no folder.
    let started: Vec<_> =
        configs.iter().filter(|config| config.directory.try_exists().unwrap_or(true)).collect();
    let first = started.first().copied().unwrap_or(&configs[0]);
    let owner = std::fs::metadata(&first.directory).with_context(|| name(first))?;
    if rustix::process::geteuid().is_root() && owner.uid() != 0 {
        let mut again = Command::new(std::env::current_exe()?);
        again.args(std::env::args_os().skip(1)).uid(owner.uid()).gid(owner.gid());
        return Err(again.exec()).context("becoming the user whose storage it is");
    }
    let locked =
        started.iter().map(|config| Storage::lock(&config.directory)).collect::<Result<Vec<_>, _>>()?;
    for (storage, config) in locked.iter().zip(started) {
        let noted = audit::note_clearing(&config.directory);
        storage.clear()?;
        // A full disk must not prevent this, so it may take a second attempt.
        let has_log = noted.or_else(|_| audit::note_clearing(&config.directory)).context("the audit log")?;
        let rest = if has_log { ", but for its audit log" } else { "" };
        let next = "start the engine, and run dmg storage format";
        writeln!(io::stdout(), "{} is empty now{rest}: {next}", name(config))?;
    }
    Ok(())
}

/// Says what was found out about this machine.
fn print_check(configs: &[Config]) -> anyhow::Result<()> {
    let findings = check::engines(configs);
    let lines: String = findings.iter().map(|finding| format!("{finding}\n")).collect();
    io::stdout().write_all(lines.as_bytes())?;
    anyhow::ensure!(
        check::is_fit(&findings),
        "an engine cannot work here yet: see the lines that begin with \"wrong\""
    );
    Ok(())
}

fn start_log(config: &Config, registry: &Registry) -> anyhow::Result<Log> {
    let filter = EnvFilter::try_new(&config.log_mask).expect("the configuration has checked its filter");
    let help = "Lines of the engine's log that could not be written: nobody read them, or a disk was full.";
    let lost = registry.scope(&[("rank", "0".into())]).counter("engine_log_lines_lost_total", help);
    let log = match &config.log_file {
        None => Log::to_stderr(lost).context("writing the log to standard error")?,
        Some(path) => {
            let file = OpenOptions::new().create(true).append(true).mode(0o640).open(path);
            let file = file.with_context(|| format!("log file {}", path.display()))?;
            Log::start(file, lost).context("starting the log")?
        }
    };
    log.take_panics();
    let writer = log.clone();
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_thread_names(true)
        .with_ansi(false)
        .log_internal_errors(false)
        .with_writer(move || writer.clone())
        .init();
    Ok(log)
}
