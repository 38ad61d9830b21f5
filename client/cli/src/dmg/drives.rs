//! The drives of all engines: listed, checked, added and replaced.

use std::time::Duration;

use daos::{Client, DriveEntry, DriveOperations, DriveRemoval, DriveState, MemberEntry, MemberState};
use daos_program::{
    output::{Answer, Failure, show_latency, table},
    system::TIMEOUT,
};
use daos_types::{show_size, text::escape};
use daos_xstream::{Clock, Env, join_all, rpc::Status, timeout};
use serde::Serialize;
use serde_json::json;
use uuid::Uuid;

use super::{arguments::NewDrives, check::rules};

/// How long an engine may take to list its drives.
const PATIENCE: Duration = Duration::from_secs(4);
const ENGINES_AT_ONCE: usize = 32;

/// What some engines have said of their drives.
#[derive(Default, Serialize)]
pub struct Inventory {
    pub drives: Vec<Listed>,
    pub unanswered: Vec<Unanswered>,
}

#[derive(Serialize)]
pub struct Listed {
    rank: u32,
    #[serde(flatten)]
    drive: DriveEntry,
    /// Why it cannot be emptied.
    #[serde(skip_serializing_if = "Option::is_none")]
    removal_blocked: Option<String>,
}

#[derive(Serialize)]
pub struct Unanswered {
    rank: u32,
    error: String,
}

impl Inventory {
    /// Asks these engines.
    pub async fn of(client: &Client, members: &[MemberEntry]) -> Self {
        let clock = client.env().clock();
        let ask = async |member: &MemberEntry| {
            if member.state != MemberState::Joined {
                return Err(format!("{}; see dmg system query", member.state));
            }
            match timeout(clock, clock.now() + PATIENCE, Listed::of(client, member.rank)).await {
                Ok(drives) => drives.map_err(|error| Failure::from(error).message),
                Err(_) => Err("no reply in time; see its log".to_owned()),
            }
        };
        let mut all = Self::default();
        for some in members.chunks(ENGINES_AT_ONCE) {
            for (&MemberEntry { rank, .. }, answer) in some.iter().zip(join_all(some.iter().map(ask)).await) {
                match answer {
                    Ok(drives) => all.drives.extend(drives),
                    Err(error) => all.unanswered.push(Unanswered { rank, error }),
                }
            }
        }
        all
    }

    /// A table of the drives, and a line for each problem. `is_detailed` adds errors, latencies and UUIDs.
    pub fn text(&self, is_detailed: bool) -> String {
        let mut head = vec!["Rank", "Drive", "Class", "Roles", "State", "Size", "free"];
        if is_detailed {
            head.extend(["Errors", "Read", "Write", "Flush", "UUID"]);
        }
        let mut rows = vec![head.iter().map(|name| (*name).to_owned()).collect()];
        rows.extend(self.drives.iter().map(|listed| listed.cells()[..head.len()].to_vec()));
        let problems = self.drives.iter().flat_map(Listed::findings).map(|(_, text)| text);
        let lines = problems.chain(self.unanswered.iter().map(Unanswered::text));
        table(&rows) + &lines.map(|line| line + "\n").collect::<String>()
    }
}

impl Unanswered {
    fn text(&self) -> String {
        format!("engine {} does not answer about its drives: {}", self.rank, self.error)
    }
}

impl Listed {
    async fn of(client: &Client, rank: u32) -> Result<Vec<Self>, daos::DaosError> {
        let mut all = Vec::new();
        for drive in client.drives(rank).await? {
            let mut removal_blocked = None;
            if drive.state == DriveState::Normal
                && !drive.reason.is_empty()
                && let Ok(DriveRemoval::Blocked { reason, .. }) = client.drive_removal(rank, drive.uuid).await
            {
                removal_blocked = Some(reason);
            }
            all.push(Self { rank, drive, removal_blocked });
        }
        Ok(all)
    }

    fn cells(&self) -> [String; 12] {
        let Self { rank, drive, .. } = self;
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let latency = |operations: DriveOperations| or_dash(operations.latency_mean_ns().map(show_latency));
        [
            rank.to_string(),
            drive.path.clone(),
            drive.class.clone(),
            drive.roles.to_string(),
            drive.state.to_string(),
            show_size(drive.total_bytes),
            show_size(drive.free_bytes),
            // Operations on a folder are not counted.
            or_dash((drive.class != DriveEntry::FOLDER).then(|| drive.errors().to_string())),
            latency(drive.reads),
            latency(drive.writes),
            latency(drive.flushes),
            or_dash((!drive.uuid.is_nil()).then(|| drive.uuid.to_string())),
        ]
    }

    /// Each problem, with its level in `dmg system check`.
    fn findings(&self) -> Vec<(rules::Level, String)> {
        let Self { rank, drive: drive @ DriveEntry { uuid, state, reason, .. }, removal_blocked } = self;
        let why = if reason.is_empty() { String::new() } else { format!(" ({})", escape(reason)) };
        let of_state = match state {
            DriveState::Normal if drive.errors() == 0 => None,
            DriveState::Normal => Some((
                rules::DRIVE_ERRORS,
                format!("has had {} errors; see the kernel's log", drive.errors()),
            )),
            DriveState::New => Some((
                rules::DRIVE_UNUSED,
                format!(
                    "is not in use{why}; dmg storage add --rank {rank} takes it in. If it was removed, take it out of the server file"
                ),
            )),
            _ if drive.class == DriveEntry::FOLDER => {
                Some((rules::DRIVE_OUT, format!("is {state}{why}; check its file system")))
            }
            DriveState::Missing | DriveState::Faulty => Some((
                rules::DRIVE_OUT,
                format!(
                    "is {state}{why}; list a new drive in the server file, and run dmg storage replace --old-uuid {uuid}"
                ),
            )),
        };
        let volatile = "is emulated persistent memory, and not durable; use a DAX file system for data that must survive a reboot";
        let of_class =
            (drive.class == DriveEntry::EMULATED).then(|| (rules::DRIVE_EMULATED, volatile.to_owned()));
        let of_change = match removal_blocked {
            Some(why) => Some((rules::DRIVE_BLOCKED, format!("cannot be emptied: {}", escape(why)))),
            None => (*state == DriveState::Normal && !reason.is_empty())
                .then(|| (rules::DRIVE_CHANGES, escape(reason).to_string())),
        };
        let named = |(level, text)| (level, format!("engine {rank}: drive {} {text}", escape(&drive.path)));
        of_state.into_iter().chain(of_change).chain(of_class).map(named).collect()
    }
}

/// The engines of these ranks, or all.
pub async fn engines(client: &Client, ranks: &[u32]) -> Result<Vec<MemberEntry>, Failure> {
    let mut members = client.members().await?.members;
    if let Some(rank) = ranks.iter().find(|rank| members.iter().all(|member| member.rank != **rank)) {
        return Err(Failure::new(
            Status::NOT_FOUND.0,
            format!("there is no engine {rank}; dmg system query lists the ranks"),
        ));
    }
    members.retain(|member| ranks.is_empty() || ranks.contains(&member.rank));
    Ok(members)
}

/// `dmg storage query list-devices`.
pub async fn list(client: &Client, rank: Option<u32>) -> Result<Answer, Failure> {
    let inventory = Inventory::of(client, &engines(client, rank.as_slice()).await?).await;
    Ok(Answer::new(&inventory, inventory.text(true)))
}

/// Lines for `dmg system check`. Engines that are away or drained have their own lines there.
pub async fn check(client: &Client, members: &[MemberEntry]) -> Vec<String> {
    let is_asked = |member: &&MemberEntry| member.state == MemberState::Joined && member.drain.is_none();
    let asked: Vec<_> = members.iter().filter(is_asked).cloned().collect();
    let Inventory { drives, unanswered } = Inventory::of(client, &asked).await;
    let mut findings: Vec<_> = drives.iter().flat_map(Listed::findings).collect();
    findings.extend(unanswered.iter().map(|engine| (rules::PARTLY_CHECKED, engine.text())));
    let count = drives.iter().filter(|listed| listed.drive.class != DriveEntry::FOLDER).count();
    if findings.is_empty() && count > 0 {
        return vec![format!("ok      drives in use: {count}, without errors")];
    }
    findings.iter().map(|(level, text)| level.line(text)).collect()
}

/// Adds a line for each drive that a lone engine lacks. Its pools have no vpool states that would tell.
pub async fn with_alarms(client: &Client, mut answer: Answer) -> Answer {
    if client.engine_count() == 1
        && let Ok(members) = engines(client, &[]).await
        && members.len() == 1
    {
        let mut out = Inventory::of(client, &members).await.drives;
        out.retain(|listed| matches!(listed.drive.state, DriveState::Missing | DriveState::Faulty));
        for Listed { drive, .. } in &out {
            answer.text = format!(
                "{}\nDRIVE OUT: {} is {}, so pools with data there fail or are not listed; see dmg storage query list-devices\n",
                answer.text.trim_end(),
                escape(&drive.path),
                drive.state
            );
        }
        if !out.is_empty() {
            answer.response["drives_out"] = json!(out);
        }
    }
    answer
}

/// A pool that has become read-only does not know why.
pub fn with_advice(mut failure: Failure) -> Failure {
    if failure.status == Status::READ_ONLY.0 {
        failure.message += "; its storage has failed or is full: see dmg system check";
    }
    failure
}

/// The engine that a command names: by its rank, by one of its drives, or as the only one.
pub async fn named_engine(
    client: &Client,
    rank: Option<u32>,
    drive: Option<Uuid>,
) -> Result<MemberEntry, Failure> {
    // This client waits long enough for a format. A system that is down does not get that time.
    let clock = client.env().clock();
    let members = timeout(clock, clock.now() + TIMEOUT, engines(client, rank.as_slice())).await;
    let members = members.map_err(|_| {
        Failure::new(Status::TIMED_OUT.0, "the system does not answer; see dmg system query")
    })??;
    let rank = match (&members[..], drive) {
        ([only], _) => only.rank,
        (_, Some(uuid)) => owner(client, &members, uuid).await?,
        (_, None) => {
            return Err(Failure::new(
                Status::INVALID.0,
                "the system has several engines; name one with --rank, as dmg system query lists them",
            ));
        }
    };
    Ok(members.into_iter().find(|member| member.rank == rank).expect("it is one of them"))
}

/// `dmg storage add`, and with `replaces` `dmg storage replace`.
pub async fn add(client: &Client, new: NewDrives, replaces: Option<Uuid>) -> Result<Answer, Failure> {
    let engine = named_engine(client, new.rank, replaces).await?;
    let rank = engine.rank;
    let added = client.drives_add(rank, new.force, replaces).await?;
    // The drives are in by now, so a failure to list them is not the command's.
    let inventory = Inventory::of(client, &[engine]).await;
    let mut text = match added.len() {
        0 => format!("engine {rank} has found no new drive in its server file"),
        1 => format!("engine {rank} has taken in 1 drive"),
        count => format!("engine {rank} has taken in {count} drives"),
    };
    text.extend(replaces.map(|uuid| {
        format!(", and has forgotten drive {uuid}; dmg pool query shows the state of each pool")
    }));
    let response = json!({ "rank": rank, "added": added, "replaced": replaces, "drives": inventory.drives });
    Ok(Answer::new(response, format!("{text}\n{}", inventory.text(false))))
}

/// The rank of the engine that has this drive.
async fn owner(client: &Client, members: &[MemberEntry], uuid: Uuid) -> Result<u32, Failure> {
    let drives = Inventory::of(client, members).await.drives;
    let found =
        drives.iter().find(|listed| listed.drive.uuid == uuid && listed.drive.state != DriveState::New);
    let unknown = format!("no engine that answers has a drive {uuid}; see dmg storage query list-devices");
    found.map(|listed| listed.rank).ok_or_else(|| Failure::new(Status::NOT_FOUND.0, unknown))
}
