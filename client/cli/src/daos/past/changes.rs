//! `daos filesystem changes`.

use std::{fmt, time::Duration};

use daos::{
    Client, Container, DaosError, Epoch, ObjectId, OpenOptions,
    fs::FileType,
    history::{ChangeKind, Hints, PathChange},
};
use daos_program::{
    moments::epoch_of,
    output::{Answer, Failure, print, print_json_line, warn},
};
use daos_types::text::escape_bytes;
use daos_xstream::rpc::Status;
use serde_json::json;

use super::{arguments::Changes, explained};
use crate::daos::{
    files::{FileSystem, failure, set_name, type_name},
    options::place_of,
    streams::pause,
};

/// Changes in one JSON answer, unless another limit is given.
const JSON_CHANGES_MAX: u64 = 100_000;
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// Where a listing goes on: `EPOCH`, or within one that has stopped early `FROM:TO:OBJECT`.
#[derive(Clone, Copy)]
struct Cursor {
    from: Epoch,
    within: Option<(Epoch, ObjectId)>,
}

impl Cursor {
    fn within(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, ':');
        let (from, to) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(Self { from: Epoch(from), within: Some((Epoch(to), parts.next()?.parse().ok()?)) })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.within {
            Some((to, object)) => write!(f, "{}:{to}:{object}", self.from),
            None => write!(f, "{}", self.from),
        }
    }
}

/// Lists changes below one path.
struct Lister<'a> {
    container: &'a Container,
    /// Without symbolic links, and without a slash at the end.
    root: Vec<u8>,
    hints: Hints,
    json_wanted: bool,
}

pub async fn run(client: &Client, arguments: &Changes, json_wanted: bool) -> Result<Answer, Failure> {
    let place = place_of(&arguments.path)?;
    let opened = place.open(client, OpenOptions::READ).await?;
    let container = &opened.container;
    let list = async {
        let mut cursor = match Cursor::within(&arguments.since) {
            Some(cursor) => cursor,
            None if arguments.since == "now" => Cursor { from: container.settle(None).await?, within: None },
            None => Cursor {
                from: container.settle(Some(epoch_of(container, &arguments.since).await?)).await?,
                within: None,
            },
        };
        let until = match &arguments.until {
            Some(until) => Some(epoch_of(container, until).await?),
            None => None,
        };
        if until.is_some_and(|until| until < cursor.from) {
            return Err(Failure::new(Status::INVALID.0, "--until is before --since"));
        }
        let mut to = container.settle(until).await?.max(cursor.from);
        let (root, hints) = (Vec::new(), Hints::default());
        let mut lister = Lister { container, root, hints, json_wanted };
        lister.root = lister.resolve(&place.path, [to, cursor.from], arguments.follow).await?;
        let limit = arguments.limit.unwrap_or(if json_wanted { JSON_CHANGES_MAX } else { u64::MAX });
        loop {
            let answer = lister.list(&mut cursor, to, limit).await?;
            let is_behind = cursor.within.is_some() || cursor.from < to;
            let response = json!({ "changes": answer, "cursor": cursor.to_string(), "more": is_behind });
            if !arguments.follow {
                if !json_wanted {
                    warn(&format!("{}: --since {cursor}", if is_behind { "there are more" } else { "next" }));
                }
                return Ok(Answer::new(response, ""));
            }
            if !answer.is_empty() {
                print_json_line(&response)?;
            }
            pause(client, FOLLOW_INTERVAL).await;
            // Mounts store what they have gathered in their own time.
            to = container.handle().settle(Epoch::MAX, false).await.map_err(DaosError::from)?.max(to);
        }
    };
    let outcome = explained(container, list.await).await;
    opened.close(outcome).await
}

fn is_within(path: &[u8], folder: &[u8]) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.first().is_none_or(|byte| *byte == b'/'))
}

impl Lister<'_> {
    /// What `path` is without links, in the first of these states that has it.
    async fn resolve(&self, path: &str, epochs: [Epoch; 2], may_come: bool) -> Result<Vec<u8>, Failure> {
        let path = path.trim_end_matches('/');
        let (above, name) = path.rsplit_once('/').unwrap_or_default();
        for epoch in epochs {
            let fs: FileSystem = self.container.mount_at(epoch).await?;
            let (folder, name) = match fs.open_directory(format!("{path}/")).await {
                Ok(folder) => (folder, String::new()),
                Err(_) if may_come || fs.lstat(path).await.is_ok() => {
                    (fs.open_directory(format!("{above}/")).await.map_err(failure)?, format!("/{name}"))
                }
                Err(_) => continue,
            };
            if let Some(real) = fs.path_of_folder(folder.object(), &self.hints).await.map_err(failure)? {
                return Ok([&real[..], name.as_bytes()].concat());
            }
        }
        Err(Failure::new(Status::NOT_FOUND.0, format!("{path}: no such file or directory, at either moment")))
    }

    fn concerns(&self, change: &PathChange) -> bool {
        let mut paths = change.from.iter().chain([&change.path]);
        paths.any(|path| {
            is_within(path, &self.root) || change.kind == ChangeKind::Moved && is_within(&self.root, path)
        })
    }

    /// Prints the changes behind a cursor, or returns them as JSON, and moves the cursor.
    async fn list(
        &self,
        cursor: &mut Cursor,
        to: Epoch,
        limit: u64,
    ) -> Result<Vec<serde_json::Value>, Failure> {
        let (mut listed, mut count) = (Vec::new(), 0);
        while count < limit && (cursor.within.is_some() || cursor.from < to) {
            let (to, after) = cursor.within.map_or((to, None), |(to, after)| (to, Some(after)));
            let (before, later) =
                (self.container.mount_at(cursor.from).await?, self.container.mount_at(to).await?);
            let mut changes = before.changes_until(&later, after, &self.hints).map_err(failure)?;
            while count < limit {
                let mut page = changes.next((limit - count) as usize).await.map_err(failure)?;
                if page.is_empty() {
                    *cursor = Cursor { from: to, within: None };
                    break;
                }
                cursor.within = changes.cursor().map(|after| (to, after));
                page.retain(|change| self.concerns(change));
                count += page.len() as u64;
                match self.json_wanted {
                    true => listed.extend(page.iter().map(as_json)),
                    false => print(String::from_iter(page.iter().map(as_line)).as_bytes())?,
                }
            }
        }
        Ok(listed)
    }
}

fn verb(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Made => "made",
        ChangeKind::Changed => "changed",
        ChangeKind::Removed => "removed",
        ChangeKind::Moved => "moved",
    }
}

fn as_line(change: &PathChange) -> String {
    let slash = |path: &[u8]| if change.file_type == FileType::Directory && path != b"/" { "/" } else { "" };
    let shown = |path: &Vec<u8>| escape_bytes(path) + slash(path);
    let from = change.from.as_ref().map_or_else(String::new, |from| shown(from) + " -> ");
    format!("{:<8}{from}{}\n", verb(change.kind), shown(&change.path))
}

fn as_json(change: &PathChange) -> serde_json::Value {
    let mut object = json!({ "change": verb(change.kind), "path": null, "from": null, "type": type_name(change.file_type) });
    set_name(&mut object, "path", &change.path);
    change.from.as_deref().inspect(|from| set_name(&mut object, "from", from));
    object
}
