//! The identity of a request's caller, and whether the caller is being killed. The kernel's `INTERRUPT` does not tell which signal has come.

use std::{fs, time::Duration};

use daos::ClientClock;
use daos_xstream::Clock;
use linux_raw_sys::general::{__NR_open_by_handle_at, CAP_DAC_READ_SEARCH};
use signal_hook::consts::{SIGCHLD, SIGCONT, SIGKILL, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH};

/// Signals whose default action leaves the process alive.
const HARMLESS: [i32; 8] = [SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH];

/// `false` also for a thread that this process cannot see, such as one outside its PID namespace.
pub fn is_killed(thread: u32) -> bool {
    let read = |file: &str| {
        String::from_utf8_lossy(&fs::read(format!("/proc/{thread}/{file}")).unwrap_or_default()).into_owned()
    };
    has_fatal_signal(&read("status")) || exits_by_signal(&read("stat"))
}

/// Whether it is a thread of the kernel's NFS server.
pub fn is_nfs_server(thread: u32) -> bool {
    fs::read(format!("/proc/{thread}/comm")).is_ok_and(|name| name == b"nfsd\n")
}

/// Whether it has named the file of its request by a handle, and not by a path. The request itself does not say so.
///
/// `false` also if this process may not inspect the thread.
pub async fn uses_handle(clock: &ClientClock, thread: u32) -> bool {
    const LOOKS_MAX: u32 = 1000;
    if is_nfs_server(thread) {
        return true;
    }
    let read = |file: &str| {
        String::from_utf8_lossy(&fs::read(format!("/proc/{thread}/{file}")).unwrap_or_default()).into_owned()
    };
    if mask(&read("status"), "CapEff:") >> CAP_DAC_READ_SEARCH & 1 == 0 {
        return false;
    }
    for _ in 0..LOOKS_MAX {
        match read("syscall").split_whitespace().next() {
            // It has sent its request, and is about to sleep. Only then does the kernel show its system call.
            Some("running") => clock.sleep_until(clock.now() + Duration::from_millis(1)).await,
            number => return number.and_then(|number| number.parse().ok()) == Some(__NR_open_by_handle_at),
        }
    }
    false
}

/// Whether it has this supplementary group.
pub fn is_in_group(thread: u32, gid: u32) -> bool {
    groups(thread).contains(&gid)
}

/// Its supplementary groups.
pub fn groups(thread: u32) -> Vec<u32> {
    let status = fs::read(format!("/proc/{thread}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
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
        assert!(!is_killed(std::process::id()) && !is_killed(0));
    }
}
