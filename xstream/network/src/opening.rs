//! The endpoints of an engine and of a client.

use std::{
    cell::OnceCell,
    io,
    net::{SocketAddr, TcpStream},
    rc::Rc,
    time::Duration,
};

use daos_xstream::{Address, Fabric, FabricError, Rng, Time};
use daos_xstream_ofi::{OfiConfig, OfiFabric, scheme_of};
use daos_xstream_socket::{SocketConfig, SocketFabric, resolve};

use crate::{
    Network, SOCKET,
    choosing::{PATIENCE, TCP},
};

/// How often an endpoint at any port looks for one with a free port beside it.
const PORT_ATTEMPTS: usize = 8;
/// Engines that a client without its provider tries for sockets.
const PROBES_MAX: usize = 8;

/// The port of the sockets that listen beside libfabric at `port`. It is far from those of neighbouring engines, and for the usual
/// ports below the range of outgoing connections.
pub fn port_beside(port: u16) -> u16 {
    if port < 20_000 { port + 10_000 } else { port - 10_000 }
}

/// The place of those sockets.
pub(crate) fn place_beside(libfabric: SocketAddr) -> SocketAddr {
    let mut place = libfabric;
    place.set_port(port_beside(libfabric.port()));
    place
}

/// One source of randomness for each attempt to open libfabric.
#[derive(Clone)]
struct SharedRng(Rc<dyn Fn() -> u64>);

impl Rng for SharedRng {
    fn next_u64(&self) -> u64 {
        self.0()
    }
}

/// How an xstream listens.
#[derive(Clone, Debug)]
pub struct Listening {
    /// [`SOCKET`], or a provider as libfabric names it.
    pub provider: String,
    /// `HOST:PORT`. Port 0 lets the system choose.
    pub place: String,
    /// Whether sockets listen beside libfabric.
    pub has_sockets: bool,
    /// Most peers of each fabric.
    pub peers_max: usize,
    /// Most connections over sockets whose callers are not admitted yet.
    pub strangers_max: usize,
    /// How long a caller has until the layer above [admits](Fabric::admit) it. `None`: all are admitted.
    pub admission_timeout: Option<Duration>,
}

impl Listening {
    fn sockets(
        &self,
        place: SocketAddr,
        beside: u16,
        now: impl Fn() -> Time + 'static,
    ) -> io::Result<SocketFabric> {
        let Self { peers_max, strangers_max, admission_timeout, .. } = *self;
        let config = SocketConfig {
            beside,
            peers_max,
            strangers_max,
            admission_timeout,
            ..SocketConfig::server(place)
        };
        SocketFabric::open(config, now)
    }

    fn libfabric(
        &self,
        address: &Address,
        now: impl Fn() -> Time + 'static,
        rng: impl Rng,
    ) -> Result<OfiFabric, FabricError> {
        let config = OfiConfig { peers_max: self.peers_max, ..OfiConfig::server(address.clone()) };
        let fabric = OfiFabric::open(config.with_provider(&self.provider), now, rng)?;
        self.admission_timeout.into_iter().for_each(|timeout| fabric.require_admission_within(timeout));
        Ok(fabric)
    }
}

impl Network {
    /// The endpoint of an xstream. `now` tells the monotonic time, and `rng` must be unpredictable to peers.
    ///
    /// If the port beside libfabric's is taken, it warns and goes on without. So an upgrade needs no new server file.
    pub fn listen(
        listening: &Listening,
        now: impl Fn() -> Time + Clone + 'static,
        rng: impl Rng,
    ) -> Result<Self, FabricError> {
        let address: Address = format!("{}://{}", scheme_of(&listening.provider), listening.place).parse()?;
        let failed = |error: io::Error| FabricError::Failed(format!("cannot listen at {address}: {error}"));
        if listening.provider == SOCKET {
            let place = resolve(&address)?;
            if place.ip().is_unspecified() {
                let why =
                    "an endpoint tells its peers its address, so it listens on one interface's, not on all";
                return Err(FabricError::BadAddress(format!("{address}: {why}")));
            }
            let sockets = listening.sockets(place, 0, now.clone()).map_err(failed)?;
            return Ok(Self::new(sockets, OnceCell::new(), None, Rc::new(now)));
        }
        let rng = SharedRng(Rc::new(move || rng.next_u64()));
        let mut attempts = if listening.place.ends_with(":0") { PORT_ATTEMPTS } else { 1 };
        loop {
            let libfabric = listening.libfabric(&address, now.clone(), rng.clone())?;
            let own = listening.has_sockets.then(|| resolve(&libfabric.addresses()[0])).transpose()?;
            let open = |own: SocketAddr| listening.sockets(place_beside(own), own.port(), now.clone());
            attempts -= 1;
            let sockets = match own.map(|own| (place_beside(own), open(own))) {
                Some((_, Ok(sockets))) => Some(sockets),
                Some(_) if attempts > 0 => continue,
                Some((place, Err(error))) => {
                    tracing::warn!(
                        "cannot listen on sockets at {place}: {error}; clients need libfabric until that port is free at a start"
                    );
                    None
                }
                None => None,
            };
            let sockets = sockets.map_or_else(|| SocketFabric::open(SocketConfig::client(), now.clone()), Ok);
            return Ok(Self::new(sockets.map_err(failed)?, libfabric.into(), None, Rc::new(now)));
        }
    }

    /// The endpoint of a client of the `engines` at these addresses. It loads libfabric only when it needs that.
    pub fn client(
        engines: &[Address],
        now: impl Fn() -> Time + Clone + 'static,
        rng: impl Rng,
    ) -> Result<Self, FabricError> {
        let sockets = SocketFabric::open(SocketConfig::client(), now.clone());
        let sockets =
            sockets.map_err(|error| FabricError::Failed(format!("cannot open the network: {error}")))?;
        if engines.iter().any(|engine| engine.fabric() == TCP) {
            // Later, other threads of the program may be reading the environment.
            daos_xstream_ofi::prepare_process_for_tcp();
        }
        let (clock, rng) = (now.clone(), SharedRng(Rc::new(move || rng.next_u64())));
        let open = move |toward: &Address| {
            OfiFabric::open(OfiConfig::client_of(toward.clone()), clock.clone(), rng.clone())
        };
        let Some(first) = engines.first().filter(|first| ![SOCKET, TCP].contains(&first.fabric())) else {
            return Ok(Self::new(sockets, OnceCell::new(), Some(Box::new(open)), Rc::new(now)));
        };
        let has_sockets = |engine| {
            resolve(engine)
                .is_ok_and(|place| TcpStream::connect_timeout(&place_beside(place), PATIENCE).is_ok())
        };
        let libfabric = match open(first) {
            Ok(libfabric) => libfabric.into(),
            Err(_) if engines.iter().take(PROBES_MAX).any(has_sockets) => OnceCell::new(),
            Err(FabricError::Failed(why)) => {
                return Err(FabricError::Failed(format!(
                    "{why}; or have the engines take plain TCP too, by listen_on_sockets: true"
                )));
            }
            Err(error) => return Err(error),
        };
        Ok(Self::new(sockets, libfabric, None, Rc::new(now)))
    }
}
