//! The keeper: the process that was started, and that lasts as long as the mount. Its child, the *server*, does all the work.
//!
//! So units, shells and scripts see one process, while [`succession`] replaces the server.
//!
//! # Invariants
//!
//! * The keeper has no client, and never looks into the mount. It is not upgraded, so it stays small.
//! * It ends as its server does. If it is killed, so is the server.
//! * It obeys only root and its own user.
#![expect(clippy::disallowed_methods, reason = "the keeper lives in the real world")]

use std::{
    io::{self, Read},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{net::UnixStream, process::ExitStatusExt},
    },
    path::PathBuf,
    process::{self, ExitCode, ExitStatus},
    thread,
    time::{Duration, Instant},
};

use daos_program::output::Failure;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    net::{self, SocketAddrUnix, SocketFlags, sockopt},
    process::{Pid, Signal, geteuid, getuid, kill_process},
    rand::{GetRandomFlags, getrandom},
};
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGKILL, SIGTERM},
    low_level,
};

use crate::{background, fuse::mounting, log::warn};

pub mod link;
pub mod program;
mod succession;

use link::{Heard, Link, Order, Outcome, Report, Request};
use program::{Program, Server};

/// The signals that ask for the end of a mount.
pub const END_SIGNALS: [i32; 3] = [SIGTERM, SIGINT, SIGHUP];
/// How long a caller has to say what it wants.
const REQUEST_MAX: Duration = Duration::from_secs(1);
/// Connections that wait for their turn.
const CALLERS_MAX: i32 = 4096;

struct Keeper {
    program: Program,
    server: Server,
    /// That of the server.
    release: String,
    /// How many handovers have begun.
    attempts: u64,
    watch: Watch,
}

enum Phase {
    /// The first server has not mounted yet.
    Mounting(Pid),
    Mounted(PathBuf),
    Unmounting,
    /// The place may have another mount by now.
    Unmounted,
}

/// What the keeper attends to, whatever it waits for. The first signal unmounts. The second one ends the process, although files
/// are open or changes are not stored.
struct Watch {
    phase: Phase,
    /// Gets a byte for each signal.
    signals: UnixStream,
    was_signalled: bool,
    /// The keeper or a server has got a signal.
    is_ending: bool,
}

enum Event {
    Said(Report, Vec<OwnedFd>),
    /// The server has ended.
    Gone,
    /// Somebody has connected.
    Caller,
    Late,
}

/// Starts the first server, and returns when the last one has ended.
pub fn keep() -> Result<ExitCode, Failure> {
    let (signals, sender) = UnixStream::pair()?;
    for signal in END_SIGNALS {
        low_level::pipe::register(signal, sender.try_clone()?)?;
    }
    let program = Program::own()?;
    let server = program.start(&Order::Mount).map_err(|error| {
        Failure::new(
            error.raw_os_error().unwrap_or(5),
            format!("cannot run {}: {error}", program.path.display()),
        )
    })?;
    let phase = Phase::Mounting(Pid::from_child(&server.process));
    let watch = Watch { phase, signals, was_signalled: false, is_ending: false };
    Ok(exit_as(Keeper { program, server, release: String::new(), attempts: 0, watch }.run()?))
}

fn exit_as(status: ExitStatus) -> ExitCode {
    if let Some(signal) = status.signal().filter(|signal| *signal == SIGKILL || END_SIGNALS.contains(signal))
    {
        let _ = low_level::emulate_default_handler(signal);
    }
    ExitCode::from(status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1) as u8)
}

fn listen(device: &str) -> io::Result<OwnedFd> {
    let (listener, mut random) = (link::socket(SocketFlags::NONBLOCK)?, [0; 8]);
    getrandom(&mut random, GetRandomFlags::INSECURE)?;
    let name = format!("{}{:016x}", link::name_prefix(device), u64::from_ne_bytes(random));
    net::bind(&listener, &SocketAddrUnix::new_abstract_name(name.as_bytes())?)?;
    net::listen(&listener, CALLERS_MAX)?;
    Ok(listener)
}

impl Keeper {
    fn run(mut self) -> io::Result<ExitStatus> {
        let mut listener = None;
        loop {
            listener = listener.filter(|_| !matches!(self.watch.phase, Phase::Unmounted));
            match self.watch.wait(&self.server.link, listener.as_ref(), None) {
                Event::Said(Report::Mounted { place, device, release }, _) => {
                    (self.watch.phase, self.release) = (Phase::Mounted(place.into()), release);
                    let warning = |error: &_| warn(&format!("dfuse: this mount cannot be upgraded: {error}"));
                    listener = listen(&device).inspect_err(warning).ok();
                    if background::is_inside() {
                        // Who has started this may have gone already.
                        let _ = background::mounted();
                    }
                }
                Event::Caller => drop(listener.as_ref().map(|listener| self.answer(listener))),
                Event::Gone => return self.server.process.wait(),
                // Such as the late answer to a pause that was given up.
                Event::Said(..) | Event::Late => {}
            }
        }
    }

    fn answer(&mut self, listener: &OwnedFd) -> io::Result<()> {
        let caller = Link(net::accept_with(listener, SocketFlags::CLOEXEC)?);
        let user = sockopt::socket_peercred(&caller)?.uid;
        if !user.is_root() && user != getuid() && user != geteuid() {
            return Ok(());
        }
        sockopt::set_socket_timeout(&caller, sockopt::Timeout::Recv, Some(REQUEST_MAX))?;
        let Heard::Message(Request::Upgrade, _) = caller.receive()? else { return Ok(()) };
        // This fails if the caller has given up.
        caller.send(&Outcome::Begun, &[])?;
        let outcome = self.replace_server().unwrap_or_else(|reason| {
            warn(&format!("dfuse: the mount was not upgraded: {reason}"));
            Outcome::Failed { reason }
        });
        caller.send(&outcome, &[])
    }
}

impl Watch {
    /// Waits for a server's next word, a caller, or the deadline.
    fn wait(&mut self, server: &Link, listener: Option<&OwnedFd>, deadline: Option<Instant>) -> Event {
        loop {
            self.unmount_if_asked();
            let watched = [Some(self.signals.as_fd()), Some(server.as_fd()), listener.map(AsFd::as_fd)];
            let mut polled = Vec::from_iter(
                watched.into_iter().flatten().map(|one| PollFd::from_borrowed_fd(one, PollFlags::IN)),
            );
            let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            match poll(&mut polled, left.and_then(|left| Timespec::try_from(left).ok()).as_ref()) {
                Ok(0) => return Event::Late,
                Ok(_) | Err(Errno::INTR) => {}
                // The kernel is short of memory.
                Err(_) => thread::sleep(Duration::from_millis(10)),
            }
            match polled.iter().position(|one| !one.revents().is_empty()) {
                Some(0) => self.take_signal(),
                Some(1) => match server.receive() {
                    Ok(Heard::Message(Report::Signalled, _)) => self.is_ending = true,
                    Ok(Heard::Message(Report::Unmounted, _)) => self.phase = Phase::Unmounted,
                    Ok(Heard::Message(report, descriptors)) => return Event::Said(report, descriptors),
                    Ok(Heard::End) => return Event::Gone,
                    Ok(Heard::Unknown) | Err(_) => {}
                },
                Some(_) => return Event::Caller,
                None => {}
            }
        }
    }

    fn take_signal(&mut self) {
        let _ = self.signals.read(&mut [0]);
        if std::mem::replace(&mut self.was_signalled, true) {
            process::exit(1);
        }
        self.is_ending = true;
        if let Phase::Mounting(server) = self.phase {
            let _ = kill_process(server, Signal::TERM);
        }
    }

    fn unmount_if_asked(&mut self) {
        let (true, Phase::Mounted(place)) = (self.is_ending, &self.phase) else {
            return;
        };
        let place = place.clone();
        self.phase = Phase::Unmounting;
        // It may wait for a server, and that for the keeper.
        let unmount = move || {
            mounting::unmount(&place).inspect_err(|error| warn(&format!("dfuse: cannot unmount: {error}")))
        };
        if let Err(error) = thread::Builder::new().spawn(unmount) {
            warn(&format!("dfuse: cannot unmount: {error}"));
        }
    }
}
