//! The keeper: the process that was started, and that lasts as long as the mount. Its child, the *server*, does all the work.
//!
//! So units, shells and scripts see one process, while [`succession`] replaces the server.
//!
//! # Invariants
//!
//! * The keeper has no client, and never looks into the mount. It is not upgraded, so it stays small.
//! * It ends as its server does, unless that [crashes] and has left what a successor needs. If it is killed, the server exits.
//! * It unmounts only its own mount, whatever the path of that has become.
//! * It obeys only root and its own user.
#![expect(clippy::disallowed_methods, reason = "the keeper lives in the real world")]

use std::{
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{net::UnixStream, process::ExitStatusExt},
    },
    path::PathBuf,
    process::{ExitCode, ExitStatus},
    thread::{
        JoinHandle, {self},
    },
    time::{Duration, Instant},
};

use daos_program::output::Failure;
use daos_xstream_local::peer_credentials;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    net::{
        SocketAddrUnix, SocketFlags, sockopt, {self},
    },
    process::{Signal, geteuid, getuid},
    rand::{GetRandomFlags, getrandom},
};
use signal_hook::{
    consts::SIGKILL,
    iterator::{backend::SignalDelivery, exfiltrator::SignalOnly},
    low_level,
};

use crate::{
    fuse::{Control, mounting},
    log::warn,
    process::{
        background,
        ending::{END_SIGNALS, SignalCount, Urgency},
    },
};

mod crashes;
pub mod link;
pub mod program;
mod succession;

use link::{Heard, Link, Order, Outcome, Report, Request};
use program::{Program, Server};

/// How often the keeper looks whether its server is dying.
const LOOK_EVERY: Duration = Duration::from_secs(1);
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
    /// What the first server has left for its successors.
    kept: Vec<OwnedFd>,
    /// Where the mount was made.
    place: PathBuf,
    crashes: crashes::Crashes,
    watch: Watch,
}

enum Phase {
    /// The first server has not mounted yet.
    Mounting,
    Mounted,
    Unmounting,
    /// Another mount may have the device number by now.
    Unmounted,
}

/// What the keeper attends to, whatever it waits for.
struct Watch {
    phase: Phase,
    /// `MAJOR:MINOR` of the mount.
    device: String,
    control: Option<Control>,
    signals: SignalDelivery<UnixStream, SignalOnly>,
    count: SignalCount,
    /// What the signals to the keeper or a server ask for.
    urgency: Urgency,
    unmounting: Option<JoinHandle<()>>,
    /// The descriptors of the server's last `Keep`.
    keepsakes: Vec<OwnedFd>,
    /// When the successor of a killed server must have sent its first one.
    restart_ends: Option<Instant>,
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
pub fn keep(is_premounted: bool) -> Result<ExitCode, Failure> {
    // Such a mount serves all jobs of the machine, and its death frees little. Servers inherit this.
    if geteuid().is_root() {
        let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    }
    let (signals, sender) = UnixStream::pair()?;
    let signals = SignalDelivery::with_pipe(signals, sender, SignalOnly, END_SIGNALS)?;
    let (program, input) = (Program::own()?, io::stdin());
    let server =
        program.start(&Order::Mount, is_premounted.then(|| input.as_fd()).as_slice()).map_err(|error| {
            Failure::new(
                error.raw_os_error().unwrap_or(5),
                format!("cannot run {}: {error}", program.path.display()),
            )
        })?;
    let watch = Watch {
        phase: Phase::Mounting,
        device: String::new(),
        control: None,
        signals,
        count: SignalCount::default(),
        urgency: Urgency::None,
        unmounting: None,
        keepsakes: Vec::new(),
        restart_ends: None,
    };
    let crashes = crashes::Crashes::default();
    Ok(exit_as(
        Keeper {
            program,
            server,
            release: String::new(),
            attempts: 0,
            kept: Vec::new(),
            place: PathBuf::new(),
            crashes,
            watch,
        }
        .run()?,
    ))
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
            match self.watch.wait(&self.server, listener.as_ref(), Some(Instant::now() + LOOK_EVERY)) {
                Event::Said(Report::Mounted { place, device, release }, kept) => {
                    self.place = place.into();
                    (self.watch.phase, self.release, self.kept) = (Phase::Mounted, release, kept);
                    let warning = |error: &_| warn(&format!("dfuse: this mount cannot be upgraded: {error}"));
                    listener = listen(&device).inspect_err(warning).ok();
                    (self.watch.control, self.watch.device) = (Control::open(&device).ok(), device);
                    if background::is_inside() {
                        // Who has started this may have gone already.
                        let _ = background::mounted();
                    }
                }
                Event::Caller => drop(listener.as_ref().map(|listener| self.answer(listener))),
                Event::Said(Report::Failed { reason }, _) => {
                    warn(&format!("dfuse: the mount cannot go on: {reason}; unmount it, and mount it again"));
                    self.watch.keepsakes.clear();
                }
                Event::Gone if self.restart(false) => {}
                Event::Gone => break,
                Event::Late if !self.server.is_dying() => {
                    self.crashes.reap();
                    self.end_late_restart();
                }
                Event::Late if self.restart(true) => {}
                Event::Late => {
                    self.abort();
                    break;
                }
                // Such as the late answer to a pause that was given up.
                Event::Said(..) => {}
            }
        }
        self.watch.keepsakes.clear();
        if self.crashes.reap() {
            self.abort();
        }
        let status = self.server.process.wait();
        drop(self.watch.unmounting.map(JoinHandle::join));
        status
    }

    /// Frees a dying server whose thread waits for an answer that the server itself owes the kernel.
    fn abort(&self) {
        if self.watch.control.as_ref().is_none_or(|control| control.abort().is_err()) {
            warn("dfuse: the server has died; if the mount hangs, root must run umount --force on it");
        }
    }

    fn answer(&mut self, listener: &OwnedFd) -> io::Result<()> {
        let caller = Link(net::accept_with(listener, SocketFlags::CLOEXEC)?);
        if ![0, getuid().as_raw(), geteuid().as_raw()].contains(&peer_credentials(&caller)?.uid) {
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
    fn wait(&mut self, server: &Server, listener: Option<&OwnedFd>, deadline: Option<Instant>) -> Event {
        loop {
            // Before it has mounted, a server takes no orders.
            if server.urge(self.urgency) && matches!(self.phase, Phase::Mounting) {
                server.signal(Signal::TERM);
            }
            self.unmount_if_asked();
            let watched =
                [Some(self.signals.get_read().as_fd()), Some(server.link.as_fd()), listener.map(AsFd::as_fd)];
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
                Some(0) => self.take_signals(),
                Some(1) => match server.link.receive() {
                    Ok(Heard::Message(Report::Signalled, _)) => {
                        self.urgency = self.urgency.max(Urgency::Unmount)
                    }
                    Ok(Heard::Message(Report::Unmounted, _)) => self.phase = Phase::Unmounted,
                    Ok(Heard::Message(Report::Keep, descriptors)) => {
                        (self.keepsakes, self.restart_ends) = (descriptors, None)
                    }
                    Ok(Heard::Message(report, descriptors)) => return Event::Said(report, descriptors),
                    Ok(Heard::End) => return Event::Gone,
                    Ok(Heard::Unknown) | Err(_) => {}
                },
                Some(_) => return Event::Caller,
                None => {}
            }
        }
    }

    fn take_signals(&mut self) {
        for signal in self.signals.pending() {
            self.urgency = self.urgency.max(self.count.add(signal));
        }
    }

    fn unmount_if_asked(&mut self) {
        if self.urgency == Urgency::None || !matches!(self.phase, Phase::Mounted) {
            return;
        }
        self.phase = Phase::Unmounting;
        // A server that is stopped has not reported the end of its mount.
        if self.control.as_ref().is_some_and(|control| !control.is_current()) {
            return;
        }
        let (device, failed) =
            (self.device.clone(), |error| warn(&format!("dfuse: cannot unmount: {error}")));
        // It may wait for a server, and that for the keeper.
        let unmount = move || mounting::unmount(&device).unwrap_or_else(failed);
        self.unmounting = thread::Builder::new().spawn(unmount).map_err(failed).ok();
    }
}
