//! Finds out whether this process can use io_uring, and the true reason if it cannot.
//!
//! The probe runs before glommio does. Whatever the cause of a refusal, glommio aborts the process and blames the kernel's age.

use std::{fs, io, sync::OnceLock};

use io_uring::{IoUring, Probe, opcode};
use rustix::process::{Pid, Resource, WaitOptions, geteuid, getrlimit, waitpid};

use crate::WorldError;

/// The first Linux that has all of [`OPERATIONS`]. `MkDirAt` came last. Vendors backport operations, so the probe decides.
const KERNEL_MIN: &str = "5.15";

macro_rules! named {
    ($($name:ident),* $(,)?) => { &[$((opcode::$name::CODE, stringify!($name))),*] };
}

/// The operations that glommio 0.9 demands or submits, followed by those that only the media ring submits.
const OPERATIONS: &[(u8, &str)] = named! {
    Nop, Readv, Writev, Fsync, ReadFixed, WriteFixed, PollAdd, PollRemove, SendMsg, RecvMsg, Timeout, TimeoutRemove, Accept,
    AsyncCancel, LinkTimeout, Connect, Fallocate, OpenAt, Close, Statx, Read, Write, Send, Recv,
    RenameAt, UnlinkAt, MkDirAt,
};

const SECCOMP: &str = "a seccomp filter forbids it; allow io_uring_setup, io_uring_enter and io_uring_register in the \
                       container's seccomp profile, or in SystemCallFilter= of the service";

/// Checks that this process may use io_uring, and that the kernel has every operation that xstreams need.
pub fn ensure_io_uring() -> Result<(), WorldError> {
    static OUTCOME: OnceLock<Result<(), String>> = OnceLock::new();
    OUTCOME.get_or_init(probe).clone().map_err(WorldError::IoUring)
}

/// The error for a ring that the kernel has refused with `error`.
pub(crate) fn refusal(error: &io::Error) -> WorldError {
    WorldError::IoUring(Restrictions::of_process().explain(error))
}

fn probe() -> Result<(), String> {
    let restrictions = Restrictions::of_process();
    if restrictions.has_seccomp && seccomp_kills() {
        return Err(SECCOMP.into());
    }
    let explain = |error| restrictions.explain(&error);
    // A filter can forbid each of the three system calls separately.
    let ring = IoUring::new(2).map_err(explain)?;
    let mut supported = Probe::new();
    ring.submitter().register_probe(&mut supported).map_err(explain)?;
    ring.submit().map_err(explain)?;
    let missing = OPERATIONS.iter().filter(|(code, _)| !supported.is_supported(*code)).map(|(_, name)| *name);
    let missing: Vec<_> =
        missing.chain((!ring.params().is_feature_ext_arg()).then_some("waits with a timeout")).collect();
    if missing.is_empty() { Ok(()) } else { Err(too_old(&missing.join(", "))) }
}

fn too_old(missing: &str) -> String {
    let uname = rustix::system::uname();
    format!("kernel {} lacks {missing}; use Linux {KERNEL_MIN} or newer", uname.release().to_string_lossy())
}

/// Whether the seccomp filter answers io_uring with `SIGSYS`, as systemd's does by default. A child process takes the risk.
fn seccomp_kills() -> bool {
    // SAFETY: the child makes only raw system calls, which is allowed after a fork with threads. The kernel rejects
    // their arguments without touching memory.
    let child = unsafe {
        let child = libc::fork();
        if child == 0 {
            // The expected death must not leave a core file.
            libc::prctl(libc::PR_SET_DUMPABLE, 0);
            for call in [libc::SYS_io_uring_setup, libc::SYS_io_uring_register, libc::SYS_io_uring_enter] {
                libc::syscall(call, -1_i64, 0_i64, 0_i64, 0_i64, 0_i64, 0_i64);
            }
            libc::_exit(0);
        }
        child
    };
    let Some(child) = Pid::from_raw(child.max(0)) else { return false };
    let ended = rustix::io::retry_on_intr(|| waitpid(Some(child), WaitOptions::empty()));
    matches!(ended, Ok(Some((_, status))) if status.terminating_signal() == Some(libc::SIGSYS))
}

/// The settings that can keep a process from io_uring. Several of them give the same error number.
#[derive(Clone, Copy, Debug, Default)]
struct Restrictions {
    /// `kernel.io_uring_disabled`, which exists since Linux 6.6.
    disabled: Option<u8>,
    has_seccomp: bool,
    is_root: bool,
    locked_bytes_max: Option<u64>,
}

impl Restrictions {
    fn of_process() -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let is_filter = |line: &str| line.strip_prefix("Seccomp:").is_some_and(|mode| mode.trim() != "0");
        Self {
            disabled: read("/proc/sys/kernel/io_uring_disabled").trim().parse().ok(),
            has_seccomp: read("/proc/thread-self/status").lines().any(is_filter),
            is_root: geteuid().is_root(),
            locked_bytes_max: getrlimit(Resource::Memlock).current,
        }
    }

    /// The cause of `error`, and what to do.
    fn explain(&self, error: &io::Error) -> String {
        match (error.raw_os_error().unwrap_or_default(), self.disabled) {
            (libc::EPERM, Some(2)) => {
                "kernel.io_uring_disabled is 2, which forbids it; run sysctl kernel.io_uring_disabled=0".into()
            }
            // The setting exempts root, so a filter is the likelier cause there.
            (libc::EPERM, Some(1)) if !(self.is_root && self.has_seccomp) => {
                "kernel.io_uring_disabled is 1, which forbids it to this user; run sysctl kernel.io_uring_disabled=0, or \
                 add the user to the group in kernel.io_uring_group"
                    .into()
            }
            (libc::EPERM | libc::EACCES | libc::ENOSYS, _) if self.has_seccomp => format!("{SECCOMP} ({error})"),
            (libc::EPERM | libc::EACCES, _) => {
                format!("a security module forbids it; allow io_uring in the policy of SELinux or AppArmor ({error})")
            }
            (libc::ENOSYS, _) => too_old("io_uring (CONFIG_IO_URING)"),
            (libc::EINVAL, None) => too_old("a feature of io_uring"),
            (libc::ENOMEM, _) => match self.locked_bytes_max {
                Some(bytes) => format!(
                    "no memory for a ring: all processes of this user may lock {} KiB together; raise the limit \
                     (`ulimit -l`, or `LimitMEMLOCK=` of the service)",
                    bytes / 1024
                ),
                None => "no memory for a ring; free some, or raise the memory limit of the container".into(),
            },
            (libc::EMFILE, _) => format!("{error}; raise the limit (`ulimit -n`, or `LimitNOFILE=` of the service)"),
            _ => error.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_refusal_gets_its_own_reason() {
        for (errno, disabled, has_seccomp, is_root, reason) in [
            (libc::EPERM, Some(0), true, false, "a seccomp filter"),
            (libc::ENOSYS, None, true, true, "a seccomp filter"),
            (libc::EPERM, Some(1), true, true, "a seccomp filter"),
            (libc::EPERM, Some(1), true, false, "io_uring_disabled is 1"),
            (libc::EPERM, Some(1), false, true, "io_uring_disabled is 1"),
            (libc::EPERM, Some(2), true, true, "io_uring_disabled is 2"),
            (libc::EACCES, Some(0), false, false, "SELinux"),
            (libc::ENOSYS, None, false, true, "CONFIG_IO_URING"),
            (libc::EINVAL, None, false, true, "Linux 5.15"),
            (libc::ENOMEM, Some(0), true, false, "may lock 64 KiB"),
        ] {
            let restrictions =
                Restrictions { disabled, has_seccomp, is_root, locked_bytes_max: Some(64 << 10) };
            let said = restrictions.explain(&io::Error::from_raw_os_error(errno));
            assert!(said.contains(reason), "{errno} with {restrictions:?}: {said}");
        }
    }

    /// The stated least kernel was 5.11, although the media ring had begun to use `MkDirAt`.
    #[test]
    fn every_submitted_operation_is_probed() {
        let sources = [include_str!("file.rs"), include_str!("media.rs"), include_str!("ring.rs")].concat();
        let used: Vec<_> =
            sources.split("opcode::").skip(1).filter_map(|rest| rest.split("::").next()).collect();
        assert!(used.contains(&"MkDirAt"), "{used:?}");
        for name in used {
            assert!(OPERATIONS.iter().any(|(_, probed)| *probed == name), "{name} is not probed");
        }
        // Linux numbers operations in the order of their arrival. A later one raises KERNEL_MIN.
        assert!(OPERATIONS.iter().all(|(code, _)| *code <= opcode::MkDirAt::CODE));
    }
}
