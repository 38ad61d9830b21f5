//! How connections begin.
//!
//! ```text
//! caller                      listener
//!   Hello { beside }    ──►
//!                       ◄──   Welcome, or Full
//! ```

use std::{
    cell::OnceCell,
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
    rc::Rc,
    time::Duration,
};

use daos_xstream::{Address, FabricError, PeerId, Time, sync::Notify};
use rustix::{
    event::epoll::{self, EventData, EventFlags},
    io::Errno,
    net::{self, AddressFamily, SendFlags, SocketFlags, SocketType, sockopt},
};

use crate::{
    connection::{Connection, Stage},
    endpoint::{End, Endpoint, LISTENER, Shared},
    frame::{Frame, Lie},
    raise_file_limit_for,
    strangers::{HELLO_GRACE, Stranger, WELCOME_GRACE},
};

const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);
/// Connections that one poll accepts.
const ACCEPTS_MAX: usize = 16;
/// How long the listener rests when the process has no descriptor left.
const REST: Duration = Duration::from_millis(50);

/// Whom to call.
#[derive(Clone, Copy, Debug)]
pub struct Callee {
    /// Where it listens.
    pub place: SocketAddr,
    /// See [`SocketConfig::beside`](crate::SocketConfig::beside). `None` only knocks: it sends nothing, and ends with
    /// [`CallError::Busy`] if somebody listens.
    pub beside: Option<u16>,
    /// How long TCP's handshake may take, if less than the whole call.
    pub patience: Option<Duration>,
}

/// Why a call has failed. Nothing was sent but a hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError {
    /// TCP's handshake had no answer: the host is off, or a firewall drops it.
    Dropped,
    /// Nobody listens there.
    Absent,
    /// Somebody listens there who speaks another protocol.
    Foreign,
    /// Somebody listens, and does not answer the hello.
    Silent,
    /// Somebody listens, and has no room.
    Busy,
    /// This side cannot make the call.
    Here(FabricError),
}

impl CallError {
    pub(crate) fn of(end: End, is_dialling: bool) -> Self {
        match end {
            End::Silent if is_dialling => Self::Dropped,
            End::Silent => Self::Silent,
            End::Full | End::Wanted => Self::Busy,
            End::Broken(_) if is_dialling => Self::Absent,
            End::Broken(_) | End::Lied(_) => Self::Foreign,
        }
    }

    /// The error of a call to `address`.
    pub fn at(self, address: &Address) -> FabricError {
        match self {
            Self::Here(error) => error,
            Self::Foreign => FabricError::Unreachable(format!(
                "{address}, though its port is open: is that an engine with another provider?"
            )),
            _ => FabricError::Unreachable(address.to_string()),
        }
    }
}

/// A call that is under way. All who want its address wait for it.
pub(crate) struct Call {
    beside: Option<u16>,
    /// The end of the wait for the welcome.
    deadline: Time,
    outcome: OnceCell<Result<PeerId, CallError>>,
    has_ended: Notify,
}

impl Call {
    pub fn end(&self, outcome: Result<PeerId, CallError>) {
        assert!(self.outcome.set(outcome).is_ok(), "a call ends once");
        self.has_ended.notify_all();
    }

    pub async fn outcome(&self) -> Result<PeerId, CallError> {
        loop {
            match self.outcome.get() {
                Some(outcome) => return outcome.clone(),
                None => self.has_ended.notified().await,
            }
        }
    }
}

fn new_socket(toward: SocketAddr) -> Result<OwnedFd, Errno> {
    let family = if toward.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = net::socket_with(family, SocketType::STREAM, FLAGS, None)?;
    // Accepted connections inherit both. The second lets a listener take a port that an ended or outgoing connection has.
    sockopt::set_tcp_nodelay(&socket, true)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    Ok(socket)
}

pub(crate) struct Listener {
    socket: OwnedFd,
    pub place: SocketAddr,
    /// It is out of the `epoll` set until then.
    pub rests_until: Option<Time>,
}

impl Listener {
    pub fn open(place: SocketAddr, set: &OwnedFd) -> Result<Self, Errno> {
        let socket = new_socket(place)?;
        net::bind(&socket, &place)?;
        net::listen(&socket, i32::MAX)?;
        epoll::add(set, &socket, EventData::new_u64(LISTENER), EventFlags::IN)?;
        Ok(Self { place: net::getsockname(&socket)?.try_into()?, socket, rests_until: None })
    }

    pub fn rest_until(&mut self, until: Option<Time>, set: &OwnedFd) {
        let flags = if until.is_some() { EventFlags::empty() } else { EventFlags::IN };
        epoll::modify(set, &self.socket, EventData::new_u64(LISTENER), flags).expect("it is in the set");
        self.rests_until = until;
    }
}

impl Endpoint {
    /// Begins a call.
    pub fn call(&mut self, address: &Address, callee: Callee) -> Result<Rc<Call>, CallError> {
        let (Callee { place, beside, patience }, Shared { now, config, .. }) = (callee, &self.shared);
        let own = self.listener.as_ref().map(|listener| listener.place);
        let bad = |why| Err(CallError::Here(FabricError::BadAddress(format!("{address} {why}"))));
        let failed =
            |why: String| CallError::Here(FabricError::Failed(format!("cannot call {address}: {why}")));
        if own == Some(place) {
            return bad("is this endpoint itself");
        }
        if place.port() == 0 || place.ip().is_unspecified() {
            return bad("cannot be called");
        }
        if self.connections.count() >= config.peers_max {
            return Err(failed(format!("this endpoint has {} peers", config.peers_max)));
        }
        raise_file_limit_for(self.connections.count());
        let socket = new_socket(place).map_err(|error| failed(error.to_string()))?;
        // An engine's traffic leaves by its own interface.
        if let Some(own) = own.filter(|own| own.is_ipv4() == place.is_ipv4()) {
            net::bind(&socket, &SocketAddr::new(own.ip(), 0)).map_err(|error| failed(error.to_string()))?;
        }
        match net::connect(&socket, &place) {
            Ok(()) | Err(Errno::INPROGRESS) => {}
            Err(_) => return Err(CallError::Absent),
        }
        let deadline = *now + config.connect_timeout;
        let call = Rc::new(Call { beside, deadline, outcome: OnceCell::new(), has_ended: Notify::new() });
        let dialling_ends = patience.map_or(deadline, |patience| *now + patience);
        let id = self.add(socket, |_, _| Stage::Dialling(call.clone()), dialling_ends);
        let id = id.map_err(|error| failed(error.to_string()))?;
        self.called.insert(address.clone(), id);
        self.with(id, |connection, shared| {
            connection.address = Some(address.clone());
            connection.await_room(shared, true)
        });
        Ok(call)
    }

    /// Takes connections that wait at the listener.
    pub fn accept(&mut self) -> usize {
        for accepted in 0..ACCEPTS_MAX {
            let listener = self.listener.as_mut().expect("only a listener has its token");
            match net::acceptfrom_with(&listener.socket, FLAGS) {
                Ok((socket, from)) => {
                    let from = from.and_then(|from| SocketAddr::try_from(from).ok());
                    self.take_newcomer(
                        socket,
                        from.unwrap_or(self.shared.config.place.expect("it listens")).ip(),
                    );
                }
                Err(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM) => {
                    listener.rest_until(Some(self.shared.now + REST), &self.shared.epoll);
                    return accepted;
                }
                Err(_) => return accepted,
            }
        }
        ACCEPTS_MAX
    }

    fn take_newcomer(&mut self, socket: OwnedFd, host: IpAddr) {
        let Shared { config, strangers, now, counters, .. } = &mut self.shared;
        let (deadline, safe_until) = (*now + config.connect_timeout, *now + HELLO_GRACE);
        if self.connections.count() >= config.peers_max || strangers.count() >= config.strangers_max {
            let Some(displaced) = strangers.to_displace(host, *now) else {
                counters.peers_refused += 1;
                return refuse(&socket);
            };
            self.connections.get(displaced).iter().for_each(|connection| refuse(&connection.socket));
            self.close(displaced, End::Full);
        }
        let stage = |shared: &mut Shared, id| Stage::Newcomer(shared.strangers.add(host, id, safe_until));
        // Its hello may be there already.
        self.add(socket, stage, deadline).into_iter().for_each(|id| self.ready.push_back(id));
    }
}

fn refuse(socket: &OwnedFd) {
    let _ = net::send(socket, &Frame::Full.to_bytes(), SendFlags::NOSIGNAL);
}

impl Connection {
    /// Goes on when the socket has room: at the end of TCP's handshake, or after a send that had to wait.
    pub fn take_room(&mut self, shared: &mut Shared) -> Result<(), End> {
        let Stage::Dialling(call) = &self.stage else {
            // The peer's kernel has taken bytes, and a ping may wait behind many more.
            self.life.hear(shared.now);
            return self.pump(shared);
        };
        sockopt::socket_error(&self.socket).and_then(|error| error).map_err(End::Broken)?;
        let hello = Frame::Hello { beside: call.beside.ok_or(End::Wanted)? };
        (self.deadline, self.stage) = (call.deadline, Stage::Greeting(call.clone()));
        self.send_control(shared, hello)?;
        self.pump(shared)
    }

    /// Takes the first frame.
    #[cold]
    pub fn open(&mut self, shared: &mut Shared, frame: Frame) -> Result<(), End> {
        match (&self.stage, frame) {
            (Stage::Greeting(call), Frame::Welcome) => {
                call.end(Ok(self.id));
                self.stage = Stage::Open;
            }
            (Stage::Greeting(_), Frame::Full) => return Err(End::Full),
            (&Stage::Newcomer(newcomer), Frame::Hello { beside }) if beside == shared.config.beside => {
                self.send_control(shared, Frame::Welcome)?;
                shared.strangers.remove(newcomer);
                self.stage = Stage::Open;
                if let Some(timeout) = shared.config.admission_timeout {
                    let Stranger { host, id, .. } = newcomer;
                    self.stage = Stage::Stranger(shared.strangers.add(host, id, shared.now + WELCOME_GRACE));
                    self.deadline = shared.now + timeout;
                }
            }
            _ => return Err(Lie("the connection begins with a wrong frame").into()),
        }
        shared.counters.peers += 1;
        shared.counters.peers_connected += 1;
        Ok(())
    }

    pub fn admit(&mut self, shared: &mut Shared) {
        if let Stage::Stranger(stranger) = self.stage {
            shared.strangers.remove(stranger);
            self.stage = Stage::Open;
        }
    }
}
