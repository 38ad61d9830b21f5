//! `dmg storage format --hosts`: runs the format on each machine, by `ssh`. No key permits a format over the network.

use std::{
    process::{Command, Stdio},
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use daos_program::output::{Answer, table};
use daos_xstream::rpc::Status;
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};
use serde_json::json;

const AT_ONCE: usize = 32;
/// `ssh` asks nothing, and gives a silent machine up.
const SSH_OPTIONS: [&str; 3] = ["-oBatchMode=yes", "-oConnectTimeout=10", "-oServerAliveInterval=10"];

/// What has become of a machine.
#[derive(Serialize)]
#[serde(tag = "state", content = "error", rename_all = "snake_case")]
enum Outcome {
    Formatted,
    FormattedAlready,
    Failed(String),
}

/// The answer of `dmg -j`.
#[derive(Deserialize)]
struct Envelope {
    error: Option<String>,
    status: i32,
}

/// Tries all hosts, also after a failure. `is_fit` in the response says whether all are formatted now.
pub fn run(hosts: &[String]) -> Answer {
    let outcomes = Vec::from_iter(hosts.iter().map(|_| OnceLock::new()));
    let (next, progress) = (AtomicUsize::new(0), ProgressBar::new(hosts.len() as u64));
    let work = || {
        while let index = next.fetch_add(1, Ordering::Relaxed)
            && let Some(host) = hosts.get(index)
        {
            outcomes[index].get_or_init(|| format(host));
            progress.inc(1);
        }
    };
    thread::scope(|scope| (0..AT_ONCE.min(hosts.len())).for_each(|_| drop(scope.spawn(work))));
    progress.finish_and_clear();

    let (mut rows, mut list) = (vec![vec!["Host".to_owned(), "Result".to_owned()]], Vec::new());
    let (mut formatted, mut already, mut failed) = (0, 0, 0);
    for (host, outcome) in hosts.iter().zip(outcomes.iter().map(OnceLock::wait)) {
        let (count, text) = match outcome {
            Outcome::Formatted => (&mut formatted, "formatted".to_owned()),
            Outcome::FormattedAlready => (&mut already, "formatted already, and left as it is".to_owned()),
            Outcome::Failed(error) => (&mut failed, format!("failed: {error}")),
        };
        *count += 1;
        rows.push(vec![host.clone(), text]);
        let mut entry = json!(outcome);
        entry["host"] = json!(host);
        list.push(entry);
    }
    let advice = if failed > 0 { "; mend those, and run the command again" } else { "" };
    let summary = format!("{formatted} formatted, {already} formatted already, {failed} failed{advice}");
    Answer::new(
        json!({ "hosts": list, "formatted": formatted, "is_fit": failed == 0 }),
        table(&rows) + &summary,
    )
}

fn format(host: &str) -> Outcome {
    let mut ssh = Command::new("ssh");
    ssh.args(SSH_OPTIONS).args(["--", host, "dmg", "-j", "storage", "format"]).stdin(Stdio::null());
    let output = match ssh.output() {
        Ok(output) => output,
        Err(error) => {
            return Outcome::Failed(format!("ssh cannot be run ({error}); install OpenSSH's client"));
        }
    };
    match serde_json::from_slice(&output.stdout) {
        Ok(Envelope { status: 0, .. }) => Outcome::Formatted,
        Ok(Envelope { status, .. }) if status == Status::EXISTS.0 => Outcome::FormattedAlready,
        Ok(Envelope { error, .. }) => Outcome::Failed(error.unwrap_or_default()),
        Err(_) => {
            let errors = String::from_utf8_lossy(&output.stderr);
            let cause = errors.trim().lines().next_back().unwrap_or("its output is not that of dmg alone");
            Outcome::Failed(format!("{cause}; try: ssh {host} dmg -j system query"))
        }
    }
}
