//! Processes that serve, from copies in this engine's folder, what engines have stored that are gone.
//!
//! They end with this process, and so that their system hears of it.

use std::{
    cell::RefCell,
    path::PathBuf,
    process::{Child, Command, Stdio},
    rc::Rc,
    time::Duration,
};

use anyhow::Context;
use daos_dsm::rpc::engine::StandIn;
use daos_dsr::copies::{self, Host, Keeper, Senders};
use daos_xstream::{Class, Clock, CoreId, Env, Spawn, rpc::Endpoint};
use rustix::process::{Pid, Signal};

use crate::{config::Config, fabric::NodeEnv};

/// How often it is looked whether they run.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Has an xstream's media copied to other engines, and copies of theirs kept here. Returns who has to be given its changes.
pub fn copy(
    env: &NodeEnv,
    endpoint: &Endpoint<NodeEnv>,
    config: &Config,
    rank: u32,
    restart: impl Fn() + 'static,
) -> Senders<NodeEnv> {
    let senders = copies::open(endpoint, rank, config.copies);
    if env.core() == CoreId(0) {
        let processes = Rc::new(Processes { all: RefCell::default(), restart: Box::new(restart) });
        Keeper::start(env, config.targets, rank, config.copies, processes.clone());
        let clock = env.clone();
        env.scheduler().spawn(Class::Background, "watch stand-ins", async move {
            loop {
                clock.clock().sleep_until(clock.clock().now() + LOOK_INTERVAL).await;
                processes.look();
            }
        });
    }
    senders
}

/// Makes this process end with the one that has started it, and run where that one may.
pub fn follow_parent() -> anyhow::Result<()> {
    let parent = rustix::process::getppid().context("whoever has started this stand-in is gone")?;
    rustix::process::set_parent_process_death_signal(Some(Signal::TERM)).context("following the engine")?;
    // The thread that has started this one is bound to one core.
    let cpus = rustix::thread::sched_getaffinity(Some(parent)).context("the engine's cores")?;
    rustix::thread::sched_setaffinity(None, &cpus).context("taking the engine's cores")
}

/// The program of this process. An upgrade may have replaced its file, and only this version speaks with the engines that run.
pub fn own_program() -> PathBuf {
    std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into())
}

/// Those that shall run, and those that are ending.
struct Processes {
    all: RefCell<Vec<Process>>,
    /// Has this process start again.
    restart: Box<dyn Fn()>,
}

struct Process {
    stand_in: StandIn,
    child: Child,
    is_wanted: bool,
}

impl Processes {
    fn look(&self) {
        let mut ended = Vec::new();
        self.all.borrow_mut().retain_mut(|process| match process.child.try_wait() {
            Ok(None) => true,
            outcome => {
                if process.is_wanted {
                    tracing::warn!(
                        rank = process.stand_in.rank,
                        ?outcome,
                        "a stand-in has ended; it is started again"
                    );
                    ended.push(process.stand_in);
                }
                false
            }
        });
        ended.into_iter().for_each(|stand_in| self.begin(stand_in));
    }

    fn begin(&self, stand_in: StandIn) {
        let StandIn { rank, turn } = stand_in;
        let started = Command::new(own_program())
            .args(std::env::args_os().skip(1))
            .args(["--stand-in".to_owned(), rank.to_string(), turn.to_string()])
            // These are the engine's.
            .env_remove("NOTIFY_SOCKET")
            .env_remove("RUNTIME_DIRECTORY")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn();
        match started {
            Ok(child) => self.all.borrow_mut().push(Process { stand_in, child, is_wanted: true }),
            Err(error) => tracing::error!(rank, %error, "a stand-in cannot be started"),
        }
    }
}

impl Host for Processes {
    fn start(&self, stand_in: StandIn) {
        tracing::warn!(rank = stand_in.rank, "an engine is gone; this one serves what it had, from its copy");
        // An earlier one may be ending still. Then the folder is locked, and this one waits for it.
        self.begin(stand_in);
    }

    fn stop(&self, rank: u32) {
        for process in self.all.borrow_mut().iter_mut().filter(|process| process.stand_in.rank == rank) {
            tracing::info!(rank, "another storage of this rank serves: its stand-in here ends");
            process.is_wanted = false;
            if let Some(pid) = Pid::from_raw(process.child.id().cast_signed()) {
                let _ = rustix::process::kill_process(pid, Signal::TERM);
            }
        }
    }

    fn restart(&self) {
        (self.restart)();
    }
}
