//! `daos filesystem verify`: which files cannot be read.

use std::time::Duration;

use daos::{
    Client, OpenOptions,
    fs::FileType,
    verify::{self, Cause, Progress, Report, Unreadable},
};
use daos_program::{
    output::{Answer, Failure},
    system::{Connected, SystemArguments},
};
use daos_types::{show_size, text::escape_bytes};
use serde_json::json;

use super::{
    arguments::Verify,
    files::{Remote, progress_bar},
};

/// Reads a tree. Also says whether all of it can be read.
pub fn run(system: &SystemArguments, arguments: &Verify) -> Result<(Answer, bool), Failure> {
    let place = place_of(&arguments.place, arguments.path.as_deref())?;
    let client = Connected(system.connect_within(Duration::from_secs(arguments.timeout))?);
    let report = client.block_on(read(&client, &place, arguments.depth, arguments.quiet || system.json))?;
    let mut response = json!(report.progress);
    response["unreadable"] = report.unreadable.iter().map(as_json).collect();
    Ok((Answer::new(response, text(&report)), report.unreadable.is_empty()))
}

/// `POOL/CONT` or `daos://POOL/CONT`, with a path behind it, or in `path`, or both.
fn place_of(text: &str, path: Option<&str>) -> Result<Remote, Failure> {
    let url = format!("daos://{}", text.strip_prefix("daos://").unwrap_or(text));
    let mut place: Remote = url.parse().map_err(|_| {
        Failure::new(22, format!("{text:?} names no container: write POOL/CONT, or daos://POOL/CONT/PATH"))
    })?;
    if let Some(path) = path {
        place.path = format!("{}/{}", place.path.trim_end_matches('/'), path.trim_start_matches('/'));
    }
    Ok(place)
}

async fn read(client: &Client, place: &Remote, depth: u32, is_quiet: bool) -> Result<Report, Failure> {
    let opened = place.open(client, OpenOptions::READ).await?;
    let bar = progress_bar(is_quiet);
    let shown = bar.clone();
    let show = move |progress: &Progress| {
        if !shown.is_hidden() {
            let Progress { files, bytes, unreadable, .. } = *progress;
            shown.set_message(format!("{files} files, {}, {unreadable} unreadable", show_size(bytes)));
        }
    };
    // Nothing is counted while a silent engine is waited for.
    bar.enable_steady_tick(Duration::from_millis(200));
    let report = verify::tree(&opened.container, place.path.as_bytes(), depth as usize, show).await;
    bar.finish_and_clear();
    // A close that fails in a damaged system must not take the report with it.
    drop(opened.close(Ok(())).await);
    Ok(report?)
}

fn as_json(item: &Unreadable) -> serde_json::Value {
    let file_type = item.file_type.map(|file_type| match file_type {
        FileType::File => "file",
        FileType::Directory => "directory",
        FileType::Symlink => "symlink",
    });
    let mut object =
        json!({ "path": null, "type": file_type, "cause": item.cause, "error": item.error.to_string() });
    super::files::set_name(&mut object, "path", &item.path);
    object
}

fn text(Report { progress, unreadable, .. }: &Report) -> String {
    let is_folder = |item: &Unreadable| item.file_type == Some(FileType::Directory);
    let line = |item: &Unreadable| {
        let slash = if is_folder(item) && !item.path.ends_with(b"/") { "/" } else { "" };
        let error = escape_bytes(item.error.to_string().as_bytes());
        format!("{:<11}  {}{slash}  ({error})\n", item.cause, escape_bytes(&item.path))
    };
    let mut text: String = unreadable.iter().map(line).collect();
    let Progress { files, directories, links, bytes, .. } = *progress;
    text += &format!("{files} files, {directories} folders, {links} links, {} read: ", show_size(bytes));
    text += &match unreadable.len() {
        0 => "all are readable\n".to_owned(),
        count => format!("{count} cannot be read\n"),
    };
    if unreadable.iter().any(|item| item.file_type.is_none() || is_folder(item)) {
        text += "a folder that cannot be read may hold further files, which are not listed\n";
    }
    if unreadable.iter().any(|item| item.cause == Cause::Unavailable) {
        text += "what is unavailable may be intact: start the engines that are away (dmg system query), and verify again\n";
    }
    if unreadable.iter().any(|item| item.cause != Cause::Unavailable) {
        text += "restore what is lost or damaged from a backup; daos filesystem copy saves the rest\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_read_as_people_type_it() {
        for (text, path, found) in [
            ("tank/home", None, "/"),
            ("daos://tank/home/", None, "/"),
            ("tank/home/a/b", None, "/a/b"),
            ("tank/home", Some("a/b"), "/a/b"),
            ("daos://tank/home/a/", Some("/b"), "/a/b"),
        ] {
            let place = place_of(text, path).unwrap();
            assert_eq!([place.pool, place.container, place.path], ["tank", "home", found], "{text}");
        }
        for text in ["", "tank", "tank/", "/mnt/home", "daos://tank"] {
            assert!(
                place_of(text, None).is_err_and(|failure| failure.message.contains("POOL/CONT")),
                "{text}"
            );
        }
    }
}
