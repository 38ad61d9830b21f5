//! `dmg system check`: whether anything needs an operator. `docs/failures.md` has the rules.
//!
//! # Invariants
//!
//! * Questions run side by side and have one deadline, so that a silent engine hides no other finding.
//! * A question without an answer is a finding.

mod engines;
mod pools;
pub(super) mod rules;

use std::{
    path::Path,
    process::Command,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use daos::{Client, FabricChoice, Finding, MemberEntry, MemberState, System};
use daos_program::{
    output::{Answer, Failure},
    system::{Connected, SystemArguments},
};
use daos_xstream::{Clock, Env, Time, both, rpc::Status, timeout};
use serde_json::json;

use super::{drives, health};

/// The time of the whole check. The rest of the promised 15 s is for the start and the end of the program.
const TIME_MAX: Duration = Duration::from_secs(12);
/// How long an engine that is starting is waited for. After an election all count as that for a moment.
const STARTING_MAX: Duration = Duration::from_secs(3);
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// Engines, or pools, that are asked at a time.
const AT_ONCE: usize = 64;

/// Looks at this machine, if it has an engine, and at the system, if one is reached. `is_fit` in the response says whether nothing is wrong.
#[expect(clippy::disallowed_methods, reason = "the time begins before there is a client")]
pub fn run(arguments: &SystemArguments, config: &Path) -> Answer {
    let begun = Instant::now();
    let left = || TIME_MAX.saturating_sub(begun.elapsed());
    let ((sender, machine), file) = (mpsc::channel(), config.to_owned());
    thread::spawn(move || sender.send(if file.exists() { of_machine(&file) } else { Vec::new() }));
    let named = arguments.dir.as_deref().or(arguments.agent_file.as_deref());
    let connected = System::find_while(named, || begun.elapsed() < TIME_MAX / 2).and_then(|system| {
        // Calls end a moment before the check, so that it can show their last error.
        let limit = left().saturating_sub(Duration::from_secs(1));
        Client::connect_with(&system, FabricChoice::Nearest, arguments.config(Some(limit))?).map(Connected)
    });
    // The findings say which engine is silent.
    daos::set_warning_handler(|_| {});
    let of_system = match &connected {
        Ok(client) => client.block_on(Check { client, end: client.env().clock().now() + left() }.system()),
        Err(error) => vec![
            rules::NO_SERVICES
                .line(format!("no engine is reached: {}", Failure::from(error.clone()).message)),
        ],
    };
    let mut lines = machine.recv_timeout(left()).unwrap_or_else(|_| {
        vec![rules::UNFIT_MACHINE.line(format!(
            "{}: daos_engine --check does not end; look for a disk that hangs",
            config.display()
        ))]
    });
    lines.extend(of_system);
    let is_fit = !lines.iter().any(|line| line.starts_with("wrong"));
    let findings: Vec<_> = lines.iter().filter_map(|line| line.split_once(' ')).collect();
    let findings = findings.iter().map(|(level, text)| json!({ "level": level, "text": text.trim_start() }));
    let response = json!({ "findings": findings.collect::<Vec<_>>(), "is_fit": is_fit });
    Answer::new(response, lines.join("\n"))
}

/// The findings about one pool that need an administrator. Other users are told none.
pub async fn faults_of_pool(client: &Client, name: &str) -> Vec<String> {
    let mut faults = client.findings().await.unwrap_or_default();
    faults.retain(|finding| finding.is_fault && finding.pool.is_some());
    if !faults.is_empty() {
        let pools = client.pool_list().await.unwrap_or_default();
        let uuid = pools.iter().find(|pool| health::name_of(pool) == name).map(|pool| pool.uuid);
        faults.retain(|finding| finding.pool == uuid.or(name.parse().ok()));
    }
    faults.into_iter().map(|finding| finding.text).collect()
}

/// What the engine's program says of the machine.
pub fn of_machine(config: &Path) -> Vec<String> {
    match Command::new("daos_engine").arg("--config").arg(config).arg("--check").output() {
        Ok(output) if output.stdout.is_empty() => {
            vec![rules::UNFIT_MACHINE.line(String::from_utf8_lossy(&output.stderr).trim())]
        }
        Ok(output) => String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect(),
        Err(error) => vec![
            rules::PARTLY_CHECKED.line(format!("{}: daos_engine cannot check it: {error}", config.display())),
        ],
    }
}

/// A client, and the time at which its questions end.
#[derive(Clone, Copy)]
struct Check<'a> {
    client: &'a Client,
    end: Time,
}

impl Check<'_> {
    async fn ask<T, F: Into<Failure>>(
        self,
        question: impl Future<Output = Result<T, F>>,
    ) -> Result<T, Failure> {
        match timeout(self.client.env().clock(), self.end, Box::pin(question)).await {
            Ok(answer) => answer.map_err(Into::into),
            Err(_) => Err(Failure::new(Status::TIMED_OUT.0, "no answer in time")),
        }
    }

    /// The same for questions that get no more than `time` from now.
    fn within(self, time: Duration) -> Self {
        Self { end: self.end.min(self.client.env().clock().now() + time), ..self }
    }

    /// The lines about the system. Those that need a look name their machines.
    async fn system(self) -> Vec<String> {
        let (lines, machines) = both(self.lines(), self.ask(self.client.machines())).await;
        let machines = machines.unwrap_or_default();
        lines
            .into_iter()
            .map(|line| if line.starts_with("ok") { line } else { machines.added_to(&line) })
            .collect()
    }

    async fn lines(self) -> Vec<String> {
        let through_leader = async {
            let members = self.members().await?;
            let rest = both(self.pools(&members), both(self.findings(), self.drives(&members)));
            let (reports, (pools, (findings, drives))) = both(self.reports(&members), rest).await;
            Ok::<_, Failure>((members, reports, [pools, findings, drives].concat()))
        };
        let (probes, found) = both(self.probes(), through_leader).await;
        let Failure { status, message, .. } = match found {
            Ok((members, reports, rest)) => {
                return [engines::judge(probes, reports, &members), rest].concat();
            }
            Err(failure) => failure,
        };
        let mut lines = engines::judge(probes, Vec::new(), &[]);
        lines.push(rules::NO_SERVICES.line(match Status(status) {
            Status::NOT_FORMATTED | Status::NOT_PERMITTED => message,
            _ => {
                format!("the services do not answer; start most engines with a metadata replica ({message})")
            }
        }));
        lines
    }

    async fn members(self) -> Result<Vec<MemberEntry>, Failure> {
        let mut members = self.ask(self.client.members()).await?.members;
        let (clock, end) = (self.client.env().clock(), self.within(STARTING_MAX).end);
        while members.iter().any(|member| member.state == MemberState::Starting)
            && clock.now() + LOOK_INTERVAL < end
        {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
            members = self.ask(self.client.members()).await?.members;
        }
        Ok(members)
    }

    async fn findings(self) -> Vec<String> {
        match self.ask(self.client.findings()).await {
            Ok(findings) => findings.iter().map(line).collect(),
            Err(failure) => vec![unknown("the findings of the services", &failure)],
        }
    }

    async fn drives(self, members: &[MemberEntry]) -> Vec<String> {
        let lines = self.ask(async { Ok::<_, Failure>(drives::check(self.client, members).await) }).await;
        lines.unwrap_or_else(|failure| vec![unknown("the drives", &failure)])
    }
}

fn line(finding: &Finding) -> String {
    rules::Level::of(finding).line(&finding.text)
}

fn unknown(what: &str, failure: &Failure) -> String {
    rules::UNCHECKED.line(format!("{what} cannot be checked: {}", failure.message))
}
