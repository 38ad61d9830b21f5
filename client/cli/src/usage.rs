//! Sizes and quotas of a file system, as a mount tells them and as `daos` prints them.

use daos::{
    ClientEnv, Container, DaosError, Fs, FsError, ObjectId, Objects,
    fs::accounting::{Account, Limits, Quota, Resource},
};
use daos_types::show_size;
use daos_xstream::both;
use serde::{Deserialize, Serialize};

use crate::{access::fields_of, moments::utc, output::table};

/// The extended attributes of a folder on a mount that have its [`size_numbers`].
pub const SIZE_XATTRS: [&str; 4] =
    ["user.daos.rbytes", "user.daos.rfiles", "user.daos.rsubdirs", "user.daos.counted"];
/// The extended attribute that has the caller's [`Report`], as JSON.
pub const QUOTA_XATTR: &str = "user.daos.quota";

/// A longer table shows numbers, since each name costs a program's run.
const NAMED_MAX: usize = 200;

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
    (_container, files): (&Container, &Files),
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
    Ok(Report { container: name, counted, quotas: rows })
}

impl Row {
    fn cells(&self, has_names: bool) -> Vec<String> {
        let name = self.id.map(|id| {
            let database = if self.kind.ends_with("user") { "passwd" } else { "group" };
            let name = has_names.then(|| fields_of(database, &id.to_string()).swap_remove(0));
            name.filter(|name| !name.is_empty()).unwrap_or_else(|| id.to_string())
        });
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let name = name.or(self.path.clone());
        let is_used = name.is_some();
        vec![
            format!("{} {}", self.kind, name.unwrap_or_default()),
            or_dash(is_used.then(|| show_size(self.bytes))),
            or_dash(self.bytes_limit.map(show_size)),
            or_dash(is_used.then(|| self.files.saturating_add(self.folders).to_string())),
            or_dash(self.files_limit.map(|limit| limit.to_string())),
            if self.exceeded { "EXCEEDED" } else { "" }.to_owned(),
        ]
    }
}

impl Report {
    /// A line about the count, and a table.
    pub fn text(&self) -> String {
        let name = daos_types::text::escape(&self.container);
        let title = match self.counted {
            Some(time) => format!("{name}, as of {}", utc(time)),
            None => format!("{name}: its files are not counted; its owner can run daos filesystem account"),
        };
        let mut rows = vec![["Account", "Size", "Limit", "Files", "Limit"].map(str::to_owned).to_vec()];
        rows.extend(self.quotas.iter().map(|row| row.cells(self.quotas.len() <= NAMED_MAX)));
        format!("{title}\n{}", table(&rows).trim_end())
    }
}
