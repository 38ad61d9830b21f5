//! What all clients of a process share: the time limit of their calls, their description, and the place of their warnings.

use std::{
    env,
    io::{self, Write},
    path::Path,
    sync::{LazyLock, PoisonError, RwLock},
    time::Duration,
};

use daos_dsm::{
    client::DsmError,
    rpc::clients::{Claim, ClientDescription, Process},
};
use daos_types::text::escape;
use daos_xstream::Rng;

use crate::{ClientConfig, ClientRng, DaosError, Identity};

/// About 30 years. The clock can still add it to any time.
const TIMEOUT_MAX: Duration = Duration::from_secs(1_000_000_000);

static HANDLER: RwLock<fn(&str)> = RwLock::new(to_standard_error);

/// Sends the warnings of all clients to `handler`, instead of standard error. Each is one line, such as that a call waits for an engine.
///
/// The handler runs on the client's thread, and must not call the client.
pub fn set_warning_handler(handler: fn(&str)) {
    *HANDLER.write().unwrap_or_else(PoisonError::into_inner) = handler;
}

fn to_standard_error(text: &str) {
    let _ = io::stderr().write_all(format!("daos: {text}\n").as_bytes());
}

pub(crate) fn warn(text: &str) {
    let handler = *HANDLER.read().unwrap_or_else(PoisonError::into_inner);
    handler(&escape(text));
}

/// What `dmg client list` shows of this process.
fn description() -> ClientDescription {
    static NUMBER: LazyLock<u64> = LazyLock::new(|| ClientRng::from_system().map_or(0, |rng| rng.next_u64()));
    let (pid, program) = (std::process::id(), env::args_os().next().unwrap_or_default());
    let job =
        ClientDescription::JOB_VARIABLES.into_iter().filter_map(env::var_os).find(|job| !job.is_empty());
    let process = Process {
        host: Claim::new(&rustix::system::uname().nodename().to_string_lossy()),
        pid,
        program: Claim::new(&Path::new(&program).file_name().unwrap_or_default().to_string_lossy()),
        release: Claim::new(env!("CARGO_PKG_VERSION")),
        job: job.map(|job| Claim::new(&job.to_string_lossy())),
    };
    // A child of `fork` is another client.
    ClientDescription { number: *NUMBER ^ u64::from(pid), process }
}

/// The settings of this process's user, for [`Client::connect_with`](crate::Client::connect_with).
///
/// A call fails after `timeout`. Without it, that is the seconds of the variable `DAOS_TIMEOUT`, or else the default.
pub fn client_config(timeout: Option<Duration>) -> Result<ClientConfig, DaosError> {
    let identity =
        Identity { uid: rustix::process::getuid().as_raw(), gid: rustix::process::getgid().as_raw() };
    let usual = ClientConfig { description: Some(description()), ..ClientConfig::new(identity) };
    let timeout = match (timeout, env::var_os("DAOS_TIMEOUT")) {
        (Some(timeout), _) => timeout,
        (None, None) => return Ok(usual),
        (None, Some(text)) => {
            let seconds = text.to_str().and_then(|text| text.parse().ok()).filter(|seconds| *seconds > 0);
            let wrong = || {
                DsmError::Invalid(format!(
                    "DAOS_TIMEOUT is {text:?}; set it to whole seconds above 0, such as 30"
                ))
            };
            Duration::from_secs(seconds.ok_or_else(wrong)?)
        }
    };
    Ok(ClientConfig { call_timeout: timeout.min(TIMEOUT_MAX), ..usual })
}
