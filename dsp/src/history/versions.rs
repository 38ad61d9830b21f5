//! The versions of one path that a container still has.

use daos_dsr::client::{Container, DsrError};
use daos_types::Epoch;
use daos_xstream::{Env, boxed, rpc::Status};

use crate::{
    Directory, FileType, Fs, FsError, Inode,
    directory::path::{check_name, check_path},
    format::{inode::ALL, layout::akey},
};

/// What a path was for some time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileVersion {
    /// The oldest epoch that shows it.
    pub epoch: Epoch,
    /// Its attributes; `None` for a time in which it was removed.
    pub inode: Option<Inode>,
}

/// What tells two versions apart. A move and a read do not.
fn identity(inode: &Option<Inode>) -> Option<impl PartialEq + use<>> {
    inode.as_ref().map(|inode| {
        let content =
            (inode.file_type != FileType::Directory).then(|| (inode.size, inode.modification_time()));
        (inode.object, inode.permissions, inode.uid, inode.gid, content)
    })
}

impl<E: Env> Fs<Container<E>> {
    /// The versions of a path, newest first, from that of `newest` on. A symbolic link at the end is not followed. `snapshots` are
    /// those of the container, oldest first.
    ///
    /// While a file is being written it has versions only in snapshots, and in `newest`.
    pub async fn versions(
        &self,
        path: &[u8],
        newest: Epoch,
        snapshots: &[Epoch],
    ) -> Result<Vec<FileVersion>, FsError> {
        self.newest_versions((path, true), (newest, snapshots), usize::MAX).await
    }

    /// The same, but `count_max` at most. The path comes with whether it may lead through symbolic links and `..`.
    #[boxed]
    pub async fn newest_versions(
        &self,
        path: (&[u8], bool),
        (newest, snapshots): (Epoch, &[Epoch]),
        count_max: usize,
    ) -> Result<Vec<FileVersion>, FsError> {
        check_path(path.0)?;
        let snapshot_before =
            |epoch: Epoch| snapshots.iter().rev().find(|snapshot| **snapshot < epoch).copied();
        let (mut versions, mut next) = (Vec::<FileVersion>::new(), Some(newest));
        while let Some(epoch) = next.filter(|epoch| *epoch > Epoch::ZERO && versions.len() <= count_max) {
            let (inode, since) = match state_of(self, path, epoch).await {
                Err(error) if is_gone(&error) && epoch != newest => {
                    next = snapshot_before(epoch);
                    continue;
                }
                Err(FsError::NotMountable(_)) if epoch != newest => break,
                state => state?,
            };
            let is_open = inode.as_ref().is_some_and(|inode| inode.is_being_written());
            // The data of a file that is being written changes without its entry.
            let first = match is_open {
                true => epoch,
                false if since == epoch || shows(self, path, since, &inode).await? => since,
                false => snapshots
                    .iter()
                    .copied()
                    .find(|snapshot| (since..epoch).contains(snapshot))
                    .unwrap_or(epoch),
            };
            next = Some(Epoch(since.0.saturating_sub(1))).max(snapshot_before(first).filter(|_| is_open));
            match versions.last_mut() {
                _ if is_open && epoch != newest && !snapshots.contains(&epoch) => {}
                Some(last) if !is_open && identity(&last.inode) == identity(&inode) => last.epoch = first,
                _ => versions.push(FileVersion { epoch: first, inode }),
            }
        }
        versions.pop_if(|oldest| oldest.inode.is_none());
        versions.truncate(count_max);
        Ok(versions)
    }

    /// The newest of a file's `versions` with content that the first one has lost. It passes over the stages of a rewrite: an empty
    /// file, and a first block with which the present content begins. Without such a version it is the previous one.
    /// Of a path that has gone it is the last state.
    ///
    /// The flag tells that older versions would not change the choice.
    #[boxed]
    pub async fn lost_version(
        &self,
        path: &[u8],
        versions: &[FileVersion],
    ) -> Result<(Option<FileVersion>, bool), FsError> {
        let (epoch, present, older) = match versions {
            [FileVersion { epoch, inode: Some(present) }, older @ ..] => (epoch, present, older),
            [gone, last, ..] => {
                // One version of a folder has many states.
                let before = Epoch(gone.epoch.0 - 1);
                let epoch =
                    if shows(self, (path, false), before, &last.inode).await? { before } else { last.epoch };
                return Ok((Some(FileVersion { epoch, ..last.clone() }), true));
            }
            _ => return Ok((None, true)),
        };
        let mut files = older.iter().filter_map(|version| Some((version, version.inode.as_ref()?)));
        let (folder, name) =
            path.split_at(path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1));
        let first_block = async |epoch: Epoch, inode: &Inode| {
            let (_, mut first, _) =
                self.at(epoch).await?.open_directory(folder).await?.open_and_read(name).await?;
            first.resize(inode.size.min(self.0.first_block()) as usize, 0);
            Ok::<_, FsError>(first)
        };
        let is_file = |inode: &Inode| inode.file_type == FileType::File;
        let begins = if is_file(present) { first_block(*epoch, present).await? } else { Vec::new() };
        for (version, inode) in files.clone().filter(|(_, inode)| inode.file_type != FileType::Directory) {
            let content = |inode: &Inode| (inode.object, inode.size, inode.modification_time());
            let is_stage = inode.size == 0
                || content(inode) == content(present)
                || is_file(inode)
                    && inode.object == present.object
                    && inode.size <= begins.len() as u64
                    && begins.starts_with(&first_block(version.epoch, inode).await?);
            if !is_stage {
                return Ok((Some(version.clone()), true));
            }
        }
        Ok((
            files
                .find(|(_, inode)| inode.file_type != FileType::Directory)
                .map(|(version, _)| version.clone()),
            false,
        ))
    }
}

/// Whether a call has failed because aggregation has taken its epoch.
pub fn is_gone(error: &FsError) -> bool {
    matches!(error, FsError::Storage(DsrError::Target { status, .. }) if Status(*status) == Status::EPOCH_GONE)
}

/// The last epoch in which one of these akeys of a name has changed, wherever the name lies or has lain.
async fn last_change<E: Env>(
    directory: &Directory<Container<E>>,
    name: &[u8],
    akeys: &[&[u8]],
) -> Result<Epoch, FsError> {
    let (shared, epoch) = (&directory.shared, directory.read_epoch());
    let mut places = vec![directory.place_of(name)];
    places.extend(shared.parts.of(&directory.document).await?.map(|parts| parts.place_of(name)));
    let inode = directory.inode(epoch, name).await?.filter(Inode::is_in_table);
    places.extend(inode.map(|inode| shared.linked_place(inode.object)));
    let mut last = Epoch::ZERO;
    for place in places {
        last = last.max(shared.targets.last_change(epoch, place.document.id(), &place.dkey, akeys).await?);
    }
    Ok(last)
}

async fn shows<E: Env>(
    fs: &Fs<Container<E>>,
    path: (&[u8], bool),
    epoch: Epoch,
    inode: &Option<Inode>,
) -> Result<bool, FsError> {
    match state_of(fs, path, epoch).await {
        Err(FsError::NotMountable(_)) => Ok(false),
        Err(error) if is_gone(&error) => Ok(false),
        state => Ok(identity(&state?.0) == identity(inode)),
    }
}

/// What a path is at an epoch, and the last epoch in which one of the entries on its way has changed.
async fn state_of<E: Env>(
    fs: &Fs<Container<E>>,
    (path, follows): (&[u8], bool),
    epoch: Epoch,
) -> Result<(Option<Inode>, Epoch), FsError> {
    let (fs, mut since) = (fs.at(epoch).await?, Epoch::ZERO);
    let (mut folder, mut way) = (fs.root(), Vec::new());
    let mut names = path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).peekable();
    while let Some(name) = names.next() {
        way.extend([b"/", name].concat());
        let is_last = names.peek().is_none();
        if name != b".." || is_last || !follows {
            check_name(name)?;
            let akeys = if is_last { &ALL[..] } else { &[akey::OBJECT] };
            since = since.max(last_change(&folder, name, &[akeys, &[akey::ATTRIBUTES]].concat()).await?);
        }
        let found = match is_last {
            true => folder.stat(name).await.map(Some),
            false if follows => fs.open_directory(&way).await.map(|inner| folder = inner).map(|()| None),
            false => folder.open_directory(name).await.map(|inner| folder = inner).map(|()| None),
        };
        match found {
            Err(FsError::NotFound(_) | FsError::NotADirectory(_) | FsError::Loop(_)) => {
                return Ok((None, since));
            }
            Ok(None) => {}
            found => return Ok((found?, since)),
        }
    }
    Err(FsError::Invalid("the root folder has no versions; name a path in it".to_owned()))
}
