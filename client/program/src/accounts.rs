//! Users and groups of this machine, by name or number.

use std::{collections::BTreeMap, path::Path, process::Command};

use crate::output::Failure;

/// The ID of `1000`, `alice` or `alice@`. A number needs no account on this machine.
pub fn user_id(name: &str) -> Result<u32, Failure> {
    id_in("passwd", "user", name)
}

/// The ID of `100`, `physics` or `physics@`. A number needs no group on this machine.
pub fn group_id(name: &str) -> Result<u32, Failure> {
    id_in("group", "group", name)
}

/// The users whose home a folder would be: the one with the folder's name, and those that `/etc/passwd` sends there.
pub fn residents_of(folder: &Path) -> Vec<u32> {
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    let named = fields_of("passwd", &name);
    // `getent` takes digits for an ID.
    let is_by_name = name.parse::<u32>().is_err() || named[0] == name;
    let named = named.get(2).filter(|_| is_by_name).map(String::as_str);
    let local = std::fs::read("/etc/passwd").unwrap_or_default();
    let local = String::from_utf8_lossy(&local);
    let sent = local.lines().filter(|line| line.split(':').nth(5).map(Path::new) == Some(folder));
    let ids = named.into_iter().chain(sent.filter_map(|line| line.split(':').nth(2)));
    ids.filter_map(|id| id.parse().ok()).collect()
}

fn id_in(database: &str, kind: &str, name: &str) -> Result<u32, Failure> {
    let name = name.strip_suffix('@').unwrap_or(name);
    let id = name.parse().ok().or_else(|| numbers_of(database, name).next().flatten());
    id.ok_or_else(|| {
        Failure::new(
            22,
            format!("this machine has no {kind} {name:?}; give a name that it knows, or a number"),
        )
    })
}

/// The names that `passwd` or `group` has for some IDs, from one question.
pub fn names_of(database: &str, ids: impl Iterator<Item = u32>) -> BTreeMap<u32, String> {
    let ids: Vec<_> = ids.map(|id| id.to_string()).collect();
    // Without a key `getent` would list a whole directory service.
    let found =
        (!ids.is_empty()).then(|| Command::new("getent").arg(database).args(ids).output().ok()).flatten();
    let text = found.map(|found| String::from_utf8_lossy(&found.stdout).into_owned()).unwrap_or_default();
    let entry =
        |line: &str| Some((line.split(':').nth(2)?.parse().ok()?, line.split(':').next()?.to_owned()));
    text.lines().filter_map(entry).collect()
}

/// All groups of a user, including those from a directory service.
pub fn groups_of(user: &str) -> Result<Vec<u32>, Failure> {
    daos::mounter::groups_of(user).ok_or_else(|| {
        Failure::new(22, format!("`id -G` cannot list the groups of {user:?}; name them with --groups"))
    })
}

/// What the system knows of a user (`passwd`: his number, then that of his group) or a group. Its own tool knows those, too, that no
/// file lists.
pub fn numbers_of(database: &str, name: &str) -> impl Iterator<Item = Option<u32>> + use<> {
    fields_of(database, name).into_iter().skip(2).map(|field| field.parse().ok())
}

/// What a database of the system says of somebody, by name or number; the first field is his name.
pub fn fields_of(database: &str, name: &str) -> Vec<String> {
    let found = Command::new("getent").args([database, name]).output();
    let line = found.map(|found| String::from_utf8_lossy(&found.stdout).into_owned()).unwrap_or_default();
    line.trim().split(':').map(str::to_owned).collect()
}
