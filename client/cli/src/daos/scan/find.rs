//! `daos filesystem find`. It prints as it goes, also the one object of `-j`, so its memory does not grow with the matches.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal},
    process::ExitCode,
};

use daos::{
    Client, OpenOptions,
    fs::{
        FileType,
        scan::{Found, Purged},
    },
};
use daos_program::{
    output::{Answer, Failure, finish, print, warn},
    system::SystemArguments,
};
use daos_types::{
    show_size,
    text::{escape_bytes, escape_json},
};
use serde_json::json;

use super::{Find, Scanning, arguments::Type};
use crate::daos::files::{attributes, failure, long_row, set_name};

/// Names that are removed before they are listed. After an error, so many may be gone and not listed.
const PURGED_AT_ONCE: usize = 64;
/// What begins the answer of `-j`.
const JSON_HEAD: &str = "{\"response\": {\"entries\": [\n";

/// Prints what is found, and counts it.
struct Listing<'a> {
    find: &'a Find,
    json_wanted: bool,
    /// Names that were printed.
    listed: u64,
    /// What a purge has done how often.
    outcomes: BTreeMap<Purged, u64>,
    removed_bytes: u64,
}

pub fn main(system: &SystemArguments, find: &Find) -> ExitCode {
    let (listed, outcomes, removed_bytes) = Default::default();
    let mut listing = Listing { find, json_wanted: system.json, listed, outcomes, removed_bytes };
    let outcome = check(find, system.json).and_then(|()| {
        let client = system.connect()?;
        client.block_on(listing.run(&client))
    });
    if system.json && (outcome.is_ok() || listing.listed > 0) {
        // Also after a failure, the answer says what was removed until then.
        let printed = print(listing.json_tail(outcome.as_ref().err()).as_bytes());
        return match printed {
            Ok(()) if outcome.is_err() => ExitCode::FAILURE,
            printed => finish("daos", false, printed.map(|()| Answer::new((), ""))),
        };
    }
    if find.delete && outcome.is_ok() {
        warn(&listing.summary());
    }
    finish("daos", system.json, outcome.map(|()| Answer::new((), "")))
}

fn check(find: &Find, json_wanted: bool) -> Result<(), Failure> {
    let refusal = if find.null && json_wanted {
        "-0 and -j are two forms of output; choose one"
    } else if find.delete && find.conditions.are_none() {
        "--delete needs a condition, such as --older-than 30d; daos filesystem remove -r removes a whole tree"
    } else if find.delete && find.conditions.reach_into_the_future() {
        "--older-than names a time in the future, so --delete would remove the newest files too"
    } else {
        return Ok(());
    };
    Err(Failure::new(22, refusal))
}

impl Listing<'_> {
    async fn run(&mut self, client: &Client) -> Result<(), Failure> {
        let find = self.find;
        let mut options = find.conditions.options()?;
        options.depth_max = find.max_depth;
        let open = if find.delete { OpenOptions::WRITE } else { OpenOptions::READ };
        let scanned =
            find.tree.scan(client, (options, open), self.json_wanted, async |mut scan, scanning| {
                if find.delete && !scanning.fs.is_timed() {
                    return Err(Failure::new(22, "--delete does not work in a transactional container"));
                }
                let mut purge = find.delete.then(|| scanning.fs.purge()).transpose().map_err(failure)?;
                while let Some(mut page) = scan.next().await.map_err(failure)? {
                    scanning.show(scan.seen());
                    let Some(purge) = &mut purge else {
                        self.list(scanning, page.iter().map(|found| (found, None)))?;
                        continue;
                    };
                    if find.conditions.kind != Some(Type::Directory) {
                        page.retain(|found| found.inode().file_type != FileType::Directory);
                    }
                    for batch in page.chunks(PURGED_AT_ONCE) {
                        let outcomes = purge.remove(batch).await.map_err(failure)?;
                        self.list(scanning, batch.iter().zip(outcomes.into_iter().map(Some)))?;
                    }
                }
                Ok(())
            });
        scanned.await
    }

    fn list<'f>(
        &mut self,
        scanning: &Scanning<'_>,
        names: impl Iterator<Item = (&'f Found, Option<Purged>)>,
    ) -> Result<(), Failure> {
        let (mut bytes, is_terminal) = (Vec::new(), io::stdout().is_terminal());
        for (found, outcome) in names {
            let (inode, path) = (found.inode(), scanning.typed(found.path()));
            if let Some(outcome) = outcome {
                *self.outcomes.entry(outcome).or_default() += 1;
            }
            if outcome == Some(Purged::Removed) && !found.is_repeated() {
                self.removed_bytes = self.removed_bytes.saturating_add(inode.size);
            }
            if self.json_wanted {
                let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
                let mut entry = attributes(inode, name);
                set_name(&mut entry, "path", &path);
                if let Some(outcome) = outcome {
                    entry["outcome"] = outcome.as_str().into();
                }
                bytes.extend(if self.listed == 0 { JSON_HEAD } else { ",\n" }.bytes());
                bytes.extend(escape_json(&entry.to_string()).bytes());
            } else if outcome.is_some_and(|outcome| outcome != Purged::Removed) {
                continue;
            } else if self.find.null && !is_terminal {
                bytes.extend(path.into_iter().chain([0]));
            } else if self.find.long {
                let [mode, uid, gid, size, time, path] = &long_row(inode, escape_bytes(&path))[..] else {
                    unreachable!("a long row has six cells");
                };
                bytes.extend(format!("{mode}  {uid:>6}  {gid:>6}  {size:>13}  {time}  {path}\n").bytes());
            } else {
                bytes.extend(escape_bytes(&path).bytes().chain(*b"\n"));
            }
            self.listed += 1;
        }
        scanning.bar.suspend(|| print(&bytes))
    }

    fn count(&self, outcome: Purged) -> u64 {
        self.outcomes.get(&outcome).copied().unwrap_or(0)
    }

    fn summary(&self) -> String {
        let reasons = [
            (Purged::Changed, "changed meanwhile"),
            (Purged::InUse, "in use"),
            (Purged::Protected, "protected"),
            (Purged::NotEmpty, "not empty"),
        ];
        let kept = reasons.into_iter().filter(|(outcome, _)| self.count(*outcome) > 0);
        let kept = kept.map(|(outcome, reason)| format!("; kept {} ({reason})", self.count(outcome)));
        format!(
            "removed {} ({}){}",
            self.count(Purged::Removed),
            show_size(self.removed_bytes),
            String::from_iter(kept)
        )
    }

    /// What ends the answer of `-j`.
    fn json_tail(&self, failure: Option<&Failure>) -> String {
        let head = if self.listed == 0 { JSON_HEAD } else { "" };
        let (found, removed) = (self.listed, self.count(Purged::Removed));
        let error = json!(failure.map(|failure| &failure.message));
        let status = failure.map_or(0, |failure| failure.status);
        format!(
            "{head}\n], \"found\": {found}, \"removed\": {removed}}}, \"error\": {error}, \"status\": {status}}}\n"
        )
    }
}
