//! The identity of a request's caller, and whether the caller is being killed. The kernel's `INTERRUPT` does not tell which signal has come.

use std::fs;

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

fn has_fatal_signal(status: &str) -> bool {
    let mask = |name: &str| {
        let digits = status.lines().find_map(|line| line.strip_prefix(name));
        digits.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0)
    };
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
