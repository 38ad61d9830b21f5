//! Mounts and unmounts: by system call with the privilege for it, otherwise through `fusermount3`.

use std::{
    ffi::CString,
    fs::{
        File, {self},
    },
    io::{
        IoSliceMut, {self},
    },
    mem::MaybeUninit,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
    process::{Command, Stdio},
};

use rustix::{
    fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, open, statx},
    io::Errno,
    mount::{MountFlags, UnmountFlags},
    net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg},
    process::{getgid, getuid},
};

use super::device::TRANSFER_BYTES_MAX;

const HELPER: &str = "fusermount3";

/// How to mount. Every mount is `nosuid` and `nodev`.
pub struct Options<'a> {
    /// The first column in the table of mounts.
    pub source: &'a str,
    pub subtype: &'a str,
    /// Any of `ro`, `noexec`, `noatime`, `nosymfollow`, `allow_other` and `default_permissions`.
    pub words: Vec<&'a str>,
}

/// Mounts, and returns the descriptor of `/dev/fuse` for it.
pub fn mount(place: &Path, options: &Options<'_>) -> io::Result<OwnedFd> {
    match mount_directly(place, options) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => mount_by_helper(place, options),
        mounted => mounted,
    }
}

/// Has the kernel read ahead in the largest requests. The answer to `INIT` can only lower its 128 KiB, so this follows it. It takes root.
pub fn widen_read_ahead(place: &Path) -> io::Result<()> {
    let device = device_at(place)?;
    // If the mount has gone already, this is the folder below. A disk's setting must stay.
    if device.starts_with("0:") {
        fs::write(format!("/sys/class/bdi/{device}/read_ahead_kb"), (TRANSFER_BYTES_MAX >> 10).to_string())?;
    }
    Ok(())
}

/// `MAJOR:MINOR` of the file system at a place. The mount is not asked, so it need not serve.
pub fn device_at(place: &Path) -> io::Result<String> {
    device_of(CWD, place, AtFlags::NO_AUTOMOUNT)
}

fn device_of(folder: impl AsFd, path: &Path, flags: AtFlags) -> io::Result<String> {
    let root = statx(folder, path, AtFlags::STATX_DONT_SYNC | flags, StatxFlags::empty())?;
    Ok(format!("{}:{}", root.stx_dev_major, root.stx_dev_minor))
}

/// Takes the mount of `device` out of the tree, wherever it is by now, with its bind mounts. It ends when its last file is closed.
pub fn unmount(device: &str) -> io::Result<()> {
    let places = || {
        let own = daos_program::mounts::mounts()?.into_iter().filter(|mount| mount.device == device);
        io::Result::Ok(Vec::from_iter(own.map(|mount| mount.place)))
    };
    let mut outcome = Ok(());
    for place in places()?.iter().rev() {
        // One unmount can take others along.
        if let Err(error) = unmount_at(place, device)
            && places()?.contains(place)
        {
            outcome = Err(io::Error::new(error.kind(), format!("{}: {error}", place.display())));
        }
    }
    outcome
}

fn unmount_at(place: &Path, device: &str) -> io::Result<()> {
    let top = open(place, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    if device_of(&top, Path::new(""), AtFlags::EMPTY_PATH)? != device {
        return Err(io::Error::other("another mount covers it; unmount both with umount"));
    }
    match rustix::mount::unmount(format!("/proc/self/fd/{}", top.as_raw_fd()), UnmountFlags::DETACH) {
        Err(Errno::PERM) => run_helper(Command::new(HELPER).args(["-u", "-z", "--"]).arg(place)),
        unmounted => Ok(unmounted?),
    }
}

/// Gives a mount these of [`Options::words`], in place of those that it had.
pub fn remount<'a>(place: &Path, words: impl Iterator<Item = &'a str>) -> io::Result<()> {
    Ok(rustix::mount::mount_remount(place, flags_of(words), "")?)
}

fn flag_of(word: &str) -> Option<MountFlags> {
    Some(match word {
        "ro" => MountFlags::RDONLY,
        "noexec" => MountFlags::NOEXEC,
        "noatime" => MountFlags::NOATIME,
        "nosymfollow" => MountFlags::NOSYMFOLLOW,
        "nosuid" => MountFlags::NOSUID,
        "nodev" => MountFlags::NODEV,
        _ => return None,
    })
}

fn flags_of<'a>(words: impl Iterator<Item = &'a str>) -> MountFlags {
    words.filter_map(flag_of).fold(MountFlags::NOSUID | MountFlags::NODEV, MountFlags::union)
}

fn mount_directly(place: &Path, options: &Options<'_>) -> io::Result<OwnedFd> {
    let device = File::options().read(true).write(true).open("/dev/fuse");
    let device = device.map_err(|error| io::Error::new(error.kind(), format!("/dev/fuse: {error}")))?;
    let (uid, gid) = (getuid().as_raw(), getgid().as_raw());
    let (descriptor, subtype) = (device.as_raw_fd(), options.subtype);
    let mut data = format!("fd={descriptor},rootmode=40000,user_id={uid},group_id={gid},subtype={subtype}");
    data.extend(options.words.iter().filter(|word| flag_of(word).is_none()).flat_map(|word| [",", word]));
    let flags = flags_of(options.words.iter().copied());
    rustix::mount::mount(options.source, place, "fuse", flags, CString::new(data)?.as_c_str())?;
    Ok(device.into())
}

fn mount_by_helper(place: &Path, options: &Options<'_>) -> io::Result<OwnedFd> {
    let source = options.source.replace('\\', "\\\\").replace(',', "\\,");
    let mut list = format!("nosuid,nodev,fsname={source},subtype={}", options.subtype);
    list.extend(options.words.iter().flat_map(|word| [",", word]));
    // The helper sends the descriptor through the socket that the variable names: here its standard input.
    let (ours, theirs) = UnixStream::pair()?;
    run_helper(
        Command::new(HELPER)
            .args(["-o", &list, "--"])
            .arg(place)
            .env("_FUSE_COMMFD", "0")
            .stdin(Stdio::from(OwnedFd::from(theirs))),
    )?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(&ours, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let device = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    device.ok_or_else(|| io::Error::other(format!("{HELPER} sent no descriptor")))
}

fn run_helper(command: &mut Command) -> io::Result<()> {
    let output = command.output().map_err(|error| {
        io::Error::new(error.kind(), format!("cannot run {HELPER}: {error}; install the package fuse3"))
    })?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}
