//! The identity of a request's caller, and whether the caller is being killed. The kernel's `INTERRUPT` does not tell which signal has come.

use std::{fs, process, sync::LazyLock, time::Duration};

use daos::{
    ClientClock,
    clients::{Claim, ClientDescription},
};
use daos_xstream::Clock;
use linux_raw_sys::general::{
    __NR_open_by_handle_at, __NR_pwritev2, __NR_renameat, __NR_renameat2, CAP_DAC_READ_SEARCH,
};
use signal_hook::consts::{SIGCHLD, SIGCONT, SIGKILL, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH};

/// Signals whose default action leaves the process alive.
const HARMLESS: [i32; 8] = [SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH];

/// How long a caller may take to fall asleep after it has sent its request.
const SLEEP_PATIENCE: Duration = Duration::from_secs(1);

/// How a caller has named the file of its request. The request itself does not say so.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Naming {
    Path,
    Handle,
    /// The caller is outside the mount's PID namespace, or the mount may not inspect it.
    Unknown,
}

/// A file of a thread in `/proc`. It is empty if this process cannot see the thread.
fn read(thread: u32, file: &str) -> String {
    // A `/proc` of another PID namespace has other threads under the numbers in requests.
    static IS_OWN_PROC: LazyLock<bool> = LazyLock::new(|| {
        fs::read_link("/proc/self").is_ok_and(|own| own.as_os_str() == process::id().to_string().as_str())
    });
    let bytes = (thread != 0 && *IS_OWN_PROC).then(|| fs::read(format!("/proc/{thread}/{file}")).ok());
    String::from_utf8_lossy(&bytes.flatten().unwrap_or_default()).into_owned()
}

/// `false` also for a thread that this process cannot see, such as one outside its PID namespace.
pub fn is_killed(thread: u32) -> bool {
    has_fatal_signal(&read(thread, "status")) || exits_by_signal(&read(thread, "stat"))
}

/// Whether it is a thread of the kernel's NFS server.
pub fn is_nfs_server(thread: u32) -> bool {
    read(thread, "comm") == "nfsd\n"
}

pub async fn naming(clock: &ClientClock, thread: u32) -> Naming {
    if is_nfs_server(thread) {
        return Naming::Handle;
    }
    let status = read(thread, "status");
    if !status.is_empty() && mask(&status, "CapEff:") >> CAP_DAC_READ_SEARCH & 1 == 0 {
        return Naming::Path;
    }
    match system_call(clock, thread).await {
        Some((number, _)) if number == __NR_open_by_handle_at => Naming::Handle,
        Some(_) => Naming::Path,
        None => Naming::Unknown,
    }
}

/// Whether a thread is known to wait in a rename.
pub async fn is_renaming(clock: &ClientClock, thread: u32) -> bool {
    const RENAMES: &[u32] = &[
        #[cfg(target_arch = "x86_64")]
        linux_raw_sys::general::__NR_rename,
        __NR_renameat,
        __NR_renameat2,
    ];
    system_call(clock, thread).await.is_some_and(|(number, _)| RENAMES.contains(&number))
}

/// The `RWF_*` flags of the `pwritev2` in which a thread waits, if that call writes to the inode `ino`.
pub async fn write_flags(clock: &ClientClock, thread: u32, ino: u64) -> Option<u32> {
    let (number, arguments) = system_call(clock, thread).await?;
    let &[descriptor, _, _, _, _, flags, ..] = &arguments[..] else { return None };
    if number != __NR_pwritev2 || flags as u32 == 0 {
        return None;
    }
    // The request may be an asynchronous write, whose thread has gone on to another file.
    let description = read(thread, &format!("fdinfo/{}", descriptor as u32));
    let written: u64 = description.lines().find_map(|line| line.strip_prefix("ino:"))?.trim().parse().ok()?;
    (written == ino).then_some(flags as u32)
}

/// The number and the arguments of the system call in which a thread waits. `None` if this process may not inspect the thread.
async fn system_call(clock: &ClientClock, thread: u32) -> Option<(u32, Vec<u64>)> {
    let (deadline, mut pause) = (clock.now() + SLEEP_PATIENCE, Duration::from_micros(20));
    let mut line = read(thread, "syscall");
    // The kernel shows the system call only while the thread sleeps.
    while line.starts_with("running") && clock.now() < deadline {
        clock.sleep_until(clock.now() + pause).await;
        (line, pause) = (read(thread, "syscall"), (pause * 2).min(Duration::from_millis(1)));
    }
    let mut words = line.split_whitespace();
    let number = words.next()?.parse().ok()?;
    let argument = |word: &str| u64::from_str_radix(word.strip_prefix("0x")?, 16).ok();
    Some((number, words.map_while(argument).collect()))
}

/// The job that a thread's process was started in. It can wait for a call of that process, so it must not run on the mount's own thread.
pub fn job(thread: u32) -> Option<Claim> {
    let environment = read(thread, "environ");
    let value =
        |name: &str| environment.split('\0').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
    ClientDescription::JOB_VARIABLES.into_iter().filter_map(value).find(|job| !job.is_empty()).map(Claim::new)
}

/// Whether it has this supplementary group.
pub fn is_in_group(thread: u32, gid: u32) -> bool {
    groups(thread).contains(&gid)
}

/// Its supplementary groups.
pub fn groups(thread: u32) -> Vec<u32> {
    let status = read(thread, "status");
    let groups = status.lines().find_map(|line| line.strip_prefix("Groups:")).unwrap_or_default();
    groups.split_whitespace().filter_map(|group| group.parse().ok()).collect()
}

fn bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

fn mask(status: &str, name: &str) -> u64 {
    let digits = status.lines().find_map(|line| line.strip_prefix(name));
    digits.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0)
}

fn has_fatal_signal(status: &str) -> bool {
    let mask = |name: &str| mask(status, name);
    let harmless =
        HARMLESS.into_iter().map(bit).sum::<u64>() | mask("SigBlk:") | mask("SigIgn:") | mask("SigCgt:");
    (mask("SigPnd:") | mask("ShdPnd:")) & (!harmless | bit(SIGKILL)) != 0
}

/// The thread has taken its fatal signal already, and closes its files.
fn exits_by_signal(stat: &str) -> bool {
    const PF_EXITING: u64 = 4;
    // proc(5) counts from 1. The name, field 2, may contain spaces.
    let field =
        |number: usize| stat.rsplit_once(") ")?.1.split_whitespace().nth(number - 3)?.parse::<u64>().ok();
    field(9).is_some_and(|flags| flags & PF_EXITING != 0) && field(52).is_some_and(|code| code & 0x7f != 0)
}

#[cfg(test)]
mod tests {
    use signal_hook::consts::{SIGINT, SIGQUIT};

    use super::*;

    #[test]
    fn a_signal_is_fatal_unless_it_is_caught_or_harmless() {
        let status =
            |pending: i32, caught: u64| format!("ShdPnd:\t{:016x}\nSigCgt:\t{caught:016x}\n", bit(pending));
        assert!(has_fatal_signal(&status(SIGKILL, 0)) && has_fatal_signal(&status(SIGQUIT, bit(SIGINT))));
        assert!(!has_fatal_signal(&status(SIGINT, bit(SIGINT))) && !has_fatal_signal(&status(SIGTSTP, 0)));
        assert!(!is_killed(process::id()) && !is_killed(0));
    }
}
