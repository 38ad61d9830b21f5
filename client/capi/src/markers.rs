//! The extended attribute with which a folder says that it stands for a container, and whether that is believed.
//!
//! Its author chooses the container that the caller then opens with the caller's rights. So the author must have those rights too.

use std::{
    fs,
    io::{self, Write},
    os::fd::{AsRawFd, OwnedFd},
    path::Path,
};

use daos::{Client, DaosError, FabricChoice, Identity, OpenOptions, mounter};
use rustix::fs::{Mode, OFlags};

use crate::{fault::Fault, library};

const ATTRIBUTE: &str = "user.daos";
/// It may end with the path of a mounted subfolder.
const VALUE_BYTES_MAX: usize = 256 + daos::fs::PATH_BYTES_MAX;
const FUSE_SUPER_MAGIC: u32 = 0x6573_5546;

/// The attribute of one file or folder.
pub struct Marker {
    pub value: Vec<u8>,
    /// `None` if more than one user can have written it.
    author: Option<Identity>,
}

impl Marker {
    /// `None` if the path has no such attribute.
    pub fn at(path: &Path) -> Option<Self> {
        // Value and author come from one descriptor, whatever happens to the path meanwhile.
        let file = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
        let (pinned, mut value) = (format!("/proc/self/fd/{}", file.as_raw_fd()), vec![0; VALUE_BYTES_MAX]);
        let length = rustix::fs::getxattr(&pinned, ATTRIBUTE, &mut value[..]).ok()?;
        value.truncate(length);
        Some(Self { value, author: fs::read_link(&pinned).ok().and_then(|real| author_of(&file, &real)) })
    }

    /// Refuses unless the author may do in the container what the caller may. `path` is for the message.
    pub fn check(&self, path: &Path, (pool, container): (&str, &str)) -> Result<(), Fault> {
        let refuse = |why: &dyn std::fmt::Display| {
            // The number alone would not say which folder it is.
            let _ = writeln!(io::stderr(), "daos: {path:?}: {why}");
        };
        let Some(author) = self.author else {
            refuse(
                &"other users can have written its attribute user.daos; name the pool and container instead: daos://POOL/CONT/PATH",
            );
            return Err(Fault::Posix(libc::EPERM));
        };
        if mounter::is_trusted(author) {
            return Ok(());
        }
        // Programs resolve paths before `daos_init`, too, and a check must not choose the system of the process.
        let client =
            Client::connect_with(&library::system()?, FabricChoice::Nearest, daos::client_config(None)?)?;
        let checked = client.block_on(check_rights(&client, (pool, container), author));
        let env = client.env().clone();
        drop(client);
        env.end();
        Ok(checked.inspect_err(|error| refuse(error))?)
    }
}

/// The user of a FUSE mount for its root, or the owner of a local file that nobody else can write to.
fn author_of(file: &OwnedFd, real_path: &Path) -> Option<Identity> {
    // Below the root, owners are only what the mount's user, or any writer of its container, says.
    if rustix::fs::fstatfs(file).ok()?.f_type as u32 == FUSE_SUPER_MAGIC {
        return mounter::mounter_of(file, real_path);
    }
    let found = rustix::fs::fstat(file).ok()?;
    let is_sticky_folder = found.st_mode & (libc::S_IFMT | libc::S_ISVTX) == libc::S_IFDIR | libc::S_ISVTX;
    // With an ACL the bits of the group are its mask. Only its owner sets attributes of a sticky folder.
    (found.st_mode & 0o022 == 0 || is_sticky_folder)
        .then_some(Identity { uid: found.st_uid, gid: found.st_gid })
}

async fn check_rights(
    client: &Client,
    (pool, container): (&str, &str),
    author: Identity,
) -> Result<(), DaosError> {
    let pool = client.pool_connect(pool).await?;
    let check = async {
        // The program does not say what it will do there, so all that it could do counts.
        let opened = match pool.container_open(container, OpenOptions::WRITE).await {
            Err(error) if matches!(error.status(), libc::EACCES | libc::EPERM | libc::EROFS) => {
                pool.container_open(container, OpenOptions::READ).await?
            }
            opened => opened?,
        };
        let needed = opened.handle().capabilities().within(OpenOptions::WRITE.capabilities);
        mounter::check(&opened, author, needed).await
    };
    let checked = check.await;
    // This closes the container too.
    checked.and(pool.disconnect().await)
}
