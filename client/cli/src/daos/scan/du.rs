//! `daos filesystem du`.

use std::cmp::Reverse;

use daos::{
    Client, OpenOptions,
    fs::scan::{GroupBy, Subject, Usage},
};
use daos_program::{
    accounts::names_of,
    output::{Answer, Failure, table},
};
use daos_types::{show_size, text::escape_bytes};
use serde_json::json;

use super::{Du, arguments::By};
use crate::daos::files::{failure, set_name};

pub async fn run(client: &Client, du: &Du, json_wanted: bool) -> Result<Answer, Failure> {
    let (by, heading, database, id_key) = match (du.by, du.depth) {
        (By::Folder, depth) => (GroupBy::Folder(depth.unwrap_or(1)), "Folder", "", ""),
        (By::User, None) => (GroupBy::User, "User", "passwd", "uid"),
        (By::Group, None) => (GroupBy::Group, "Group", "group", "gid"),
        _ => return Err(Failure::new(22, "--depth goes only with --by folder")),
    };
    let mut options = du.conditions.options()?;
    options.measures = du.stored;
    let scanned = du.tree.scan(client, (options, OpenOptions::READ), json_wanted, async |scan, scanning| {
        let report = scan.usage(by, |seen| scanning.show(seen)).await.map_err(failure)?;
        let typed = |(subject, usage)| match subject {
            Subject::Folder(path) => (Subject::Folder(scanning.typed(&path)), usage),
            owner => (owner, usage),
        };
        Ok((report.total, Vec::from_iter(report.rows.into_iter().map(typed))))
    });
    let (total, mut rows) = scanned.await?;
    rows.sort_by_key(|(_, usage)| Reverse(usage.bytes));

    let ids = rows.iter().filter_map(|(subject, _)| match subject {
        Subject::Owner(id) => Some(*id),
        Subject::Folder(_) => None,
    });
    let names = names_of(database, ids);
    let line = |usage: &Usage, label: String| {
        let size = if du.bytes { usage.bytes.to_string() } else { show_size(usage.bytes) };
        vec![size, usage.files.to_string(), usage.folders.to_string(), label]
    };
    let (mut lines, mut listed) =
        (vec![["Size", "Files", "Folders", heading].map(String::from).to_vec()], Vec::new());
    for (subject, usage) in &rows {
        let mut row = as_json(usage);
        let label = match subject {
            Subject::Folder(path) => {
                set_name(&mut row, "path", path);
                escape_bytes(path)
            }
            Subject::Owner(id) => {
                (row[id_key], row["name"]) = (json!(id), json!(names.get(id)));
                names.get(id).cloned().unwrap_or_else(|| id.to_string())
            }
        };
        match json_wanted {
            true => listed.push(row),
            false => lines.push(line(usage, label)),
        }
    }
    lines.push(line(&total, "total".to_owned()));
    Ok(Answer::new(json!({ "total": as_json(&total), "rows": listed }), table(&lines)))
}

fn as_json(usage: &Usage) -> serde_json::Value {
    json!({ "bytes": usage.bytes, "files": usage.files, "folders": usage.folders })
}
