//! `dmg system top`: who and what is busiest.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, ValueEnum};
use daos::{
    Capabilities, Client, DaosError, ObjectId, OpenOptions, Rates,
    clients::{Busiest, Row, Subject, TopBy},
};
use daos_program::{
    accounts::names_of,
    output::{Answer, Failure, table, warn},
};
use daos_types::show_size;
use daos_xstream::{both, join_all};
use serde_json::{Value, json};
use uuid::Uuid;

use super::ranks::{self, RankList};

const IDLE: &str = "no client reads or writes now";

/// The busiest users, jobs and containers: their calls and bytes in a second, over all targets.
///
/// It measures for a second, or since the last call if that was within ten. Queued is the part of the calls that had to wait,
/// because they exceeded a fair share. A mount or gateway counts for its own user. A row with "via" is a part of that, as it reports.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  watch -n 2 dmg system top\n  dmg system top --by file\n  dmg system top --by client --ranks 3"
)]
pub struct Top {
    /// Rows of one kind.
    #[arg(long, value_name = "KIND", default_value_if("paths", "true", "file"))]
    by: Option<Kind>,
    /// Only on these engines, such as 0-3,7.
    #[arg(long, short, value_name = "RANK,...")]
    ranks: Vec<RankList>,
    /// Search for the paths of busy objects. That reads all folders of their containers, as daos --as-admin would.
    #[arg(long)]
    pub paths: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    User,
    Job,
    Node,
    Client,
    Container,
    File,
}

impl Kind {
    fn rows(self) -> (TopBy, &'static [&'static str]) {
        match self {
            Self::User => (TopBy::User, &["User"]),
            Self::Job => (TopBy::Job, &["Job", "User"]),
            Self::Node => (TopBy::Node, &["Node", "User"]),
            Self::Client => (TopBy::Client, &["Client", "User", "Node", "PID", "Program", "Job"]),
            Self::Container => (TopBy::Container, &["Container"]),
            Self::File => (TopBy::File, &["Container", "File"]),
        }
    }
}

/// An object, in its pool and container.
type Place = ((Uuid, Uuid), ObjectId);

/// One ranking, with the names for its rows.
struct Listing {
    kind: Kind,
    busiest: Busiest,
    users: BTreeMap<u32, String>,
    paths: BTreeMap<Place, String>,
}

fn user_of(row: &Row) -> Option<u32> {
    match &row.subject {
        Subject::User(uid) | Subject::Job(uid, _) | Subject::Node(uid, _) => Some(*uid),
        Subject::Client(client) => Some(client.uid),
        _ => None,
    }
}

impl Listing {
    async fn of(client: &Client, kind: Kind, ranks: &[u32]) -> Result<Self, Failure> {
        let mut busiest = client.system_top_by(kind.rows().0, ranks).await?;
        if busiest.measured.rows.is_empty() || !ranks.is_empty() {
            // Reports outlast their work by seconds, and are about all engines.
            busiest.reported.rows.clear();
        }
        let users =
            names_of("passwd", busiest.rows().into_iter().flat_map(|row| [user_of(row), row.via]).flatten());
        Ok(Self { kind, busiest, users, paths: BTreeMap::new() })
    }

    fn objects(&self) -> impl Iterator<Item = Place> {
        self.busiest.measured.rows.iter().filter_map(|row| match row.subject {
            Subject::Object(container, object, _) => Some((container, object)),
            _ => None,
        })
    }

    async fn find_paths(&mut self, client: &Client) {
        let mut wanted = BTreeMap::<_, BTreeSet<_>>::new();
        self.objects()
            .for_each(|(container, object)| _ = wanted.entry(container).or_default().insert(object));
        for (container, objects) in wanted {
            match paths_in(client, container, objects).await {
                Ok(paths) => {
                    let named = |(object, path): (_, Vec<u8>)| {
                        ((container, object), String::from_utf8_lossy(&path).into_owned())
                    };
                    self.paths.extend(paths.into_iter().map(named));
                }
                Err(error) => {
                    warn(&format!("dmg: the paths in {} are not known: {error}", self.container(container)))
                }
            }
        }
    }

    fn user(&self, uid: u32) -> String {
        self.users.get(&uid).cloned().unwrap_or_else(|| uid.to_string())
    }

    fn container(&self, place: (Uuid, Uuid)) -> String {
        self.busiest.names.get(&place).cloned().unwrap_or_default()
    }

    /// The first cells of a row, and the same for programs.
    fn subject(&self, subject: &Subject) -> (Vec<String>, Value) {
        let or_dash = |text: Option<&daos::clients::Claim>| text.map_or("-", |text| text.as_str()).to_owned();
        match subject {
            Subject::User(uid) => (vec![self.user(*uid)], json!({ "uid": uid, "name": self.users.get(uid) })),
            Subject::Job(uid, job) => {
                (vec![or_dash(job.as_ref()), self.user(*uid)], json!({ "uid": uid, "job": job }))
            }
            Subject::Node(uid, host) => {
                (vec![or_dash(host.as_ref()), self.user(*uid)], json!({ "uid": uid, "node": host }))
            }
            Subject::Client(client) => {
                let process = client.process.as_ref();
                let (pid, program) = (
                    process.map_or_else(|| "-".to_owned(), |own| own.pid.to_string()),
                    process.map(|own| &own.program),
                );
                let cells = [
                    client.id.to_string(),
                    self.user(client.uid),
                    or_dash(client.host()),
                    pid,
                    or_dash(program),
                    or_dash(client.job()),
                ];
                (cells.to_vec(), json!(client))
            }
            Subject::Container(place) => {
                (vec![self.container(*place)], json!({ "container": self.container(*place) }))
            }
            Subject::Path(place, path) => (
                vec![self.container(*place), path.as_str().to_owned()],
                json!({ "container": self.container(*place), "path": path }),
            ),
            Subject::Object(place, object, key) => {
                let (key, path) =
                    (Some(key.as_str()).filter(|key| !key.is_empty()), self.paths.get(&(*place, *object)));
                // The keys of a folder's own records are no names.
                let name = key.filter(|key| !key.contains(['/', '\0']));
                let path =
                    path.map(|path| name.map_or_else(|| path.clone(), |name| format!("{path}/{name}")));
                let path = path.map(|path| if path.is_empty() { "/".to_owned() } else { path });
                let unplaced = || {
                    name.map_or_else(
                        || format!("object {object}"),
                        |name| format!("{name} in object {object}"),
                    )
                };
                let shown = path.clone().unwrap_or_else(unplaced);
                (
                    vec![self.container(*place), shown],
                    json!({ "container": self.container(*place), "object": object, "key": key, "path": path }),
                )
            }
        }
    }

    /// Its table, and its rows for programs.
    fn shown(&self) -> (String, Vec<Value>) {
        let titles = self.kind.rows().1.iter().chain(&["Calls/s", "Read/s", "Written/s", "Queued"]);
        let (mut rows, mut response) =
            (vec![Vec::from_iter(titles.map(|title| (*title).to_owned()))], Vec::new());
        for Row { subject, via, rates } in self.busiest.rows() {
            let ((mut cells, mut fields), Rates { calls, queued, read_bytes, written_bytes, .. }) =
                (self.subject(subject), *rates);
            cells.extend([calls.to_string(), show_size(read_bytes), show_size(written_bytes)]);
            cells.push(match via {
                Some(uid) => format!("via a client of {}", self.user(*uid)),
                None => format!("{} %", queued.saturating_mul(100) / calls.max(1)),
            });
            (fields["rates"], fields["via"]) = (json!(rates), json!(via));
            rows.push(cells);
            response.push(fields);
        }
        let mut text = table(&rows);
        if let error @ 1.. = self.busiest.measured.error {
            text += &format!("a row may lack up to {error} calls/s\n");
        }
        (text, response)
    }

    fn left_out(&self) -> u32 {
        self.busiest.silent_targets + self.busiest.measuring_targets
    }
}

/// None in a container without files.
async fn paths_in(
    client: &Client,
    (pool, container): (Uuid, Uuid),
    objects: BTreeSet<ObjectId>,
) -> Result<BTreeMap<ObjectId, Vec<u8>>, DaosError> {
    let pool = client.pool_connect_as(&pool.to_string(), Capabilities::READ).await?;
    let search = async {
        let container = pool.container_open(&container.to_string(), OpenOptions::READ).await?;
        if container.handle().properties().layout != "POSIX" {
            return Ok(BTreeMap::new());
        }
        Ok(container.mount_newest().await?.paths_of_objects(objects).await?)
    };
    let paths = search.await;
    // The container is closed with it.
    pool.disconnect().await.and(paths)
}

pub async fn run(client: &Client, top: &Top) -> Result<Answer, Failure> {
    let ranks = ranks::all(&top.ranks);
    let (mut answer, left_out) = match top.by {
        None if ranks.is_empty() => overview(client).await?,
        kind => {
            let mut listing = Listing::of(client, kind.unwrap_or(Kind::Client), &ranks).await?;
            if top.paths {
                listing.find_paths(client).await;
            }
            let (mut text, rows) = listing.shown();
            if !top.paths && listing.objects().next().is_some() {
                text += "--paths finds the paths of objects\n";
            }
            let text = if rows.is_empty() { IDLE.to_owned() } else { text };
            (
                Answer::new(json!({ "rows": rows, "error_calls": listing.busiest.measured.error }), text),
                listing.left_out(),
            )
        }
    };
    answer.text.truncate(answer.text.trim_end().len());
    if left_out > 0 {
        answer.text +=
            &format!("\ntargets that did not answer, and are left out: {left_out}; see dmg system query");
    }
    answer.response["silent_targets"] = left_out.into();
    Ok(answer)
}

/// Users, jobs and containers, and the number of targets that are left out.
async fn overview(client: &Client) -> Result<(Answer, u32), Failure> {
    let listings =
        join_all([Kind::User, Kind::Job, Kind::Container].map(|kind| Listing::of(client, kind, &[])));
    let (top, listings) = both(client.system_top(), listings).await;
    let (top, mut listings) = (top?, listings.into_iter().collect::<Result<Vec<_>, _>>()?);
    let jobs = &mut listings[1].busiest;
    for ranking in [&mut jobs.measured, &mut jobs.reported] {
        ranking.rows.retain(|row| matches!(row.subject, Subject::Job(_, Some(_))));
    }
    let shown = Vec::from_iter(listings.iter().map(Listing::shown));
    let tables =
        Vec::from_iter(shown.iter().filter(|(_, rows)| !rows.is_empty()).map(|(text, _)| text.as_str()));
    let (users, callers): (Vec<_>, Vec<_>) = shown[0].1.iter().partition(|row| row["via"].is_null());
    let response =
        json!({ "users": users, "callers": callers, "jobs": shown[1].1, "containers": top.containers });
    let text = if tables.is_empty() { IDLE.to_owned() } else { tables.join("\n") };
    Ok((Answer::new(response, text), listings.iter().map(Listing::left_out).max().unwrap_or(0)))
}
