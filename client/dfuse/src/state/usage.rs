//! What a mount's calls have cost: by kind, by caller and by file.

use std::cell::RefCell;

use daos::{Client, clients::Reporter};
use daos_program::mount_usage::CallStats;

use super::{access_log::AccessLog, jobs::Jobs};

/// More than any opcode that is served.
const OPCODES: usize = 64;

pub struct Usage {
    /// By opcode.
    pub calls: RefCell<[CallStats; OPCODES]>,
    pub jobs: Jobs,
    /// Its files are the numbers of nodes.
    pub reporter: Reporter<u64>,
    pub log: AccessLog,
}

impl Usage {
    pub fn new(client: &Client) -> Self {
        let (calls, reporter) =
            ([CallStats::default(); OPCODES].into(), Reporter::new(client.caller().config()));
        Self { calls, jobs: Jobs::default(), reporter, log: AccessLog::default() }
    }
}
