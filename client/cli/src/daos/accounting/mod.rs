//! `daos filesystem account`, `size`, `quota` and `set-quota`. They connect only if they have to: users of a shared mount cannot.

mod arguments;
mod job;

use std::{io, path::Path};

use daos::{
    OpenOptions,
    fs::{
        FileType,
        accounting::{Account, Limits},
    },
};
use daos_program::{
    accounts::{group_id, user_id},
    moments::utc,
    output::{Answer, Failure, table, warn},
    system::SystemArguments,
    usage::{self, QUOTA_XATTR, Report, SIZE_XATTRS},
};
use daos_types::show_size;
use rustix::{io::Errno, process};
use serde_json::json;

pub use self::arguments::Accounting;
use self::arguments::{SetQuota, ShowQuota, Subject};
use super::{
    files::{FileSystem, Remote, failure},
    options::place_of,
};

/// The longest extended attribute of Linux.
const XATTR_BYTES_MAX: usize = 64 << 10;

pub fn run(system: &SystemArguments, command: &Accounting) -> Result<Answer, Failure> {
    match command {
        Accounting::Account(arguments) => job::run(system, arguments),
        Accounting::Size { paths } => sizes(system, paths),
        Accounting::Quota(arguments) => quotas(system, arguments),
        Accounting::SetQuota(arguments) => set_quota(system, arguments),
    }
}

/// Has `work` use the file system of a place, through a connection of its own.
fn with_files<T>(
    system: &SystemArguments,
    (place, options): (&Remote, OpenOptions),
    work: impl AsyncFnOnce(&daos::Container, &FileSystem) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let client = system.connect()?;
    client.block_on(async {
        let opened = place.open(&client, options).await?;
        let outcome = async {
            let container = &opened.container;
            let is_read = options == OpenOptions::READ;
            let files = if is_read { container.mount_newest().await? } else { container.mount().await? };
            work(container, &files).await
        };
        let outcome = outcome.await;
        opened.close(outcome).await
    })
}

fn is_remote(path: &str) -> bool {
    path.starts_with("daos://")
}

/// `None` if the path has no such attribute.
fn xattr(path: &Path, name: &str) -> Result<Option<Vec<u8>>, Failure> {
    let mut room = vec![0; XATTR_BYTES_MAX];
    match rustix::fs::getxattr(path, name, &mut room[..]) {
        Ok(length) => Ok(Some(room[..length].to_vec())),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        Err(error) => {
            Err(Failure::new(error.raw_os_error(), format!("{}: {}", path.display(), io::Error::from(error))))
        }
    }
}

fn report_of_mount(path: &Path) -> Result<Report, Failure> {
    let report = xattr(path, QUOTA_XATTR)?.and_then(|value| serde_json::from_slice(&value).ok());
    report.ok_or_else(|| {
        let remedy = "name a path on one, or daos://POOL/CONT/PATH";
        Failure::new(22, format!("{} is on no mount of dfuse that has accounting; {remedy}", path.display()))
    })
}

async fn folder_at(files: &FileSystem, path: &str) -> Result<daos::ObjectId, Failure> {
    let inode = files.stat(path).await.map_err(failure)?;
    (inode.file_type == FileType::Directory).then_some(inode.object).ok_or_else(|| no_folder(path))
}

fn no_folder(path: &str) -> Failure {
    Failure::new(Errno::NOTDIR.raw_os_error(), format!("{path}: not a folder"))
}

fn size_of(system: &SystemArguments, path: &str) -> Result<Option<[u64; 4]>, Failure> {
    if is_remote(path) {
        let place: Remote = path.parse()?;
        return with_files(system, (&place, OpenOptions::READ), async |_, files| {
            usage::size_numbers(files, folder_at(files, &place.path).await?).await.map_err(failure)
        });
    }
    let mut numbers = [0; 4];
    for (number, name) in numbers.iter_mut().zip(SIZE_XATTRS) {
        match xattr(path.as_ref(), name)?.and_then(|text| str::from_utf8(&text).ok()?.parse().ok()) {
            Some(found) => *number = found,
            None if !Path::new(path).is_dir() => return Err(no_folder(path)),
            None => return report_of_mount(path.as_ref()).map(|_| None),
        }
    }
    Ok(Some(numbers))
}

fn sizes(system: &SystemArguments, paths: &[String]) -> Result<Answer, Failure> {
    let mut rows = vec![["size", "files", "folders", "as of", "path"].map(str::to_owned).to_vec()];
    let mut sizes = Vec::new();
    for path in paths {
        let [bytes, files, folders, counted] = size_of(system, path)?.ok_or_else(|| {
            let remedy = "run daos filesystem account, or scan with daos filesystem du";
            Failure::new(
                Errno::NODATA.raw_os_error(),
                format!("{path}: the container is not counted; {remedy}"),
            )
        })?;
        rows.push(vec![show_size(bytes), files.to_string(), folders.to_string(), utc(counted), path.clone()]);
        sizes.push(
            json!({ "path": path, "bytes": bytes, "files": files, "folders": folders, "counted": counted }),
        );
    }
    Ok(Answer::new(json!({ "sizes": sizes }), table(&rows).trim_end()))
}

impl Subject {
    fn account(&self) -> Result<Option<Account>, Failure> {
        Ok(match (&self.user, &self.group) {
            (Some(user), _) => Some(Account::User(user_id(user)?)),
            (_, Some(group)) => Some(Account::Group(group_id(group)?)),
            _ if self.default_user => Some(Account::DefaultUser),
            _ => self.default_group.then_some(Account::DefaultGroup),
        })
    }
}

/// The reports of the mounts of this machine that the caller may read.
fn reports_of_mounts() -> Result<Vec<Report>, Failure> {
    let mut reports = Vec::new();
    for mount in daos_program::mounts::mounts()? {
        match report_of_mount(&mount.place) {
            Ok(report) => reports.push(report),
            Err(failure) if failure.status == Errno::ACCESS.raw_os_error() => {}
            Err(failure) => warn(&format!("daos: {}", failure.message)),
        }
    }
    let none = "this machine has no mount of dfuse that you can read; name daos://POOL/CONT";
    (!reports.is_empty()).then_some(reports).ok_or_else(|| Failure::new(Errno::NOENT.raw_os_error(), none))
}

/// The accounts of this process, with the folders on a path.
async fn own_accounts(files: &FileSystem, path: &str) -> Result<Vec<Account>, Failure> {
    let mut folders = Vec::new();
    for above in Path::new(path).ancestors() {
        let inode = files.stat(above.as_os_str().as_encoded_bytes()).await.map_err(failure)?;
        folders.extend((inode.file_type == FileType::Directory).then_some(Account::Folder(inode.object)));
    }
    let groups = [process::getegid()].into_iter().chain(process::getgroups().unwrap_or_default());
    Ok(usage::accounts_of(process::geteuid().as_raw(), groups.map(|gid| gid.as_raw()), folders))
}

fn name_of(place: &Remote) -> String {
    format!("{}/{}", place.pool, place.container)
}

fn quotas(system: &SystemArguments, arguments: &ShowQuota) -> Result<Answer, Failure> {
    let account = arguments.subject.account()?;
    let reports = match arguments.path.as_deref() {
        None => reports_of_mounts()?,
        Some(path) if !is_remote(path) && !arguments.all && account.is_none() => {
            vec![report_of_mount(path.as_ref())?]
        }
        Some(path) => {
            let place = place_of(path)?;
            vec![with_files(system, (&place, OpenOptions::READ), async |container, files| {
                let quotas = match account {
                    Some(account) => files.quotas_of(&[account]).await,
                    None if arguments.all => files.quotas().await,
                    None => files.quotas_of(&own_accounts(files, &place.path).await?).await.map(usage::own),
                };
                Ok(usage::report(name_of(&place), (container, files), quotas.map_err(failure)?).await?)
            })?]
        }
    };
    let text = Vec::from_iter(reports.iter().map(Report::text)).join("\n\n");
    Ok(Answer::new(json!({ "containers": Vec::from_iter(reports.iter().map(Report::json)) }), text))
}

fn set_quota(system: &SystemArguments, arguments: &SetQuota) -> Result<Answer, Failure> {
    let (place, account) = (place_of(&arguments.path)?, arguments.subject.account()?);
    if account.is_some() && Path::new(&place.path).file_name().is_some() {
        let text = "a limit of a user or group holds in the whole container; name its top folder, or limit this folder alone";
        return Err(Failure::new(22, text));
    }
    let report = with_files(system, (&place, OpenOptions::WRITE), async |container, files| {
        let account = match account {
            Some(account) => account,
            None => Account::Folder(folder_at(files, &place.path).await?),
        };
        let set = async {
            let before = files.quotas_of(&[account]).await?[0].limits;
            let bytes = arguments.size.map_or(before.bytes, |limit| limit.0);
            let limits = Limits { bytes, files: arguments.files.map_or(before.files, |limit| limit.0) };
            files.set_limits(account, (!arguments.remove).then_some(limits)).await?;
            usage::report(name_of(&place), (container, files), files.quotas_of(&[account]).await?).await
        };
        Ok(set.await?)
    })?;
    Ok(Answer::new(report.json(), report.text()))
}
