//! Sizes and quotas of a file system, as a mount tells them and as `daos` prints them.

use daos::{
    ClientEnv, Container, DaosError, Fs, FsError, ObjectId, Objects, QuotaUse,
    fs::accounting::{Account, Limits, Quota, Resource},
};
use daos_types::{show_size, text::escape};
use daos_xstream::both;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    accounts::names_of,
    moments::utc,
    output::{Answer, table},
    quotas,
};

/// The extended attributes of a folder on a mount that have its [`size_numbers`].
pub const SIZE_XATTRS: [&str; 4] =
    ["user.daos.rbytes", "user.daos.rfiles", "user.daos.rsubdirs", "user.daos.counted"];
/// The extended attribute that has the caller's [`Report`], as JSON.
pub const QUOTA_XATTR: &str = "user.daos.quota";

type Files = Fs<Objects<ClientEnv>>;

/// Bytes, files and folders below a folder, and the time of that count in seconds since 1970. `None`: nothing was counted.
pub async fn size_numbers(files: &Files, folder: ObjectId) -> Result<Option<[u64; 4]>, FsError> {
    let (time, usage) = both(files.counted_at(), files.folder_usage(folder)).await;
    Ok(time?.zip(usage?).map(|(time, usage)| [usage.bytes, usage.files, usage.folders, time / 1_000_000_000]))
}

/// The quotas of one container.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    container: String,
    /// Seconds since 1970.
    counted: Option<u64>,
    quotas: Vec<Row>,
    /// Those of the pool that limit the container.
    hard_quotas: Vec<QuotaUse>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Row {
    kind: String,
    id: Option<u32>,
    path: Option<String>,
    bytes: u64,
    files: u64,
    folders: u64,
    bytes_limit: Option<u64>,
    files_limit: Option<u64>,
    inherited: bool,
    exceeded: bool,
}

/// The accounts that a user's files are charged to. The first group is the user's own.
pub fn accounts_of(uid: u32, groups: impl IntoIterator<Item = u32>, folders: Vec<Account>) -> Vec<Account> {
    let mut accounts = vec![Account::User(uid)];
    for account in groups.into_iter().map(Account::Group).chain(folders) {
        if !accounts.contains(&account) {
            accounts.push(account);
        }
    }
    accounts
}

/// Keeps the user, and the groups and folders that have limits.
pub fn own(mut quotas: Vec<Quota>) -> Vec<Quota> {
    quotas.retain(|quota| matches!(quota.account, Account::User(_)) || quota.limits != Limits::default());
    quotas
}

/// Describes quotas of the container of this name. Folders that were removed are left out.
pub async fn report(
    name: String,
    (container, files): (&Container, &Files),
    quotas: Vec<Quota>,
) -> Result<Report, DaosError> {
    let mut rows = Vec::new();
    for quota in quotas {
        let (kind, id, path) = match quota.account {
            Account::User(uid) => ("user", Some(uid), None),
            Account::Group(gid) => ("group", Some(gid), None),
            Account::DefaultUser => ("default-user", None, None),
            Account::DefaultGroup => ("default-group", None, None),
            Account::Folder(folder) => match files.path_of_account(folder).await? {
                Some(path) => ("folder", None, Some(String::from_utf8_lossy(&path).into_owned())),
                None => continue,
            },
            _ => continue,
        };
        rows.push(Row {
            kind: kind.to_owned(),
            id,
            path,
            bytes: quota.usage.bytes,
            files: quota.usage.files,
            folders: quota.usage.folders,
            bytes_limit: quota.limits.bytes,
            files_limit: quota.limits.files,
            inherited: quota.is_inherited,
            exceeded: Resource::ALL.into_iter().any(|resource| quota.has_reached(resource)),
        });
    }
    let counted = files.counted_at().await?.map(|time| time / 1_000_000_000);
    Ok(Report { container: name, counted, quotas: rows, hard_quotas: container.quotas().await? })
}

impl Row {
    fn cells(&self, name: Option<&String>, is_counted: bool) -> Vec<String> {
        let name = name.or(self.path.as_ref()).cloned().or(self.id.map(|id| id.to_string()));
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let is_used = is_counted && name.is_some();
        vec![
            self.kind.clone(),
            or_dash(name),
            or_dash(is_used.then(|| show_size(self.bytes))),
            or_dash(self.bytes_limit.map(show_size)),
            or_dash(is_used.then(|| self.files.saturating_add(self.folders).to_string())),
            or_dash(self.files_limit.map(|limit| limit.to_string())),
            if self.exceeded { "EXCEEDED" } else { "" }.to_owned(),
        ]
    }
}

impl Report {
    /// A line about the count, a table, and one of the hard quotas.
    pub fn text(&self) -> String {
        let name = escape(&self.container);
        let mut text = match self.counted {
            Some(time) => format!("{name}, as of {}\n", utc(time)),
            None => format!("{name}: its files are not counted; its owner can run daos filesystem account\n"),
        };
        let ids = |kind: &'static str| {
            self.quotas.iter().filter(move |row| row.kind == kind).filter_map(|row| row.id)
        };
        let (users, groups) = (names_of("passwd", ids("user")), names_of("group", ids("group")));
        let mut rows = vec![["for", "name", "used", "quota", "files", "quota"].map(str::to_owned).to_vec()];
        // Without a count, a use of 0 would be wrong.
        let is_shown = |row: &&Row| self.counted.is_some() || row.bytes_limit.or(row.files_limit).is_some();
        for row in self.quotas.iter().filter(is_shown) {
            let names = if row.kind == "user" { &users } else { &groups };
            rows.push(row.cells(row.id.and_then(|id| names.get(&id)), self.counted.is_some()));
        }
        if rows.len() > 1 {
            text += &table(&rows);
        }
        if !self.hard_quotas.is_empty() {
            text += &format!("hard quotas of the pool that hold for all of {name}\n{}", self.hard().text);
        }
        text.trim_end().to_owned()
    }

    /// The same as JSON. The hard quotas are as `daos pool quota` has them.
    pub fn json(&self) -> Value {
        let Self { container, counted, quotas, .. } = self;
        let hard_quotas = &self.hard().response["quotas"];
        json!({ "container": container, "counted": counted, "quotas": quotas, "hard_quotas": hard_quotas })
    }

    fn hard(&self) -> Answer {
        quotas::shown(
            self.container.split('/').next().unwrap_or_default(),
            &self.hard_quotas,
            &quotas::Budgets::new(),
        )
    }
}
