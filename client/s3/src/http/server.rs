//! The listener and the connections of one thread.

use std::{
    cell::Cell,
    convert::Infallible,
    future::poll_fn,
    io::{self, Read, Write},
    net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream},
    pin::pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use daos_xstream::{Clock, Env, Spawn, Time, both, race, timeout};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use s3s::service::S3Service;

use super::{
    exchange::{self, Reply},
    socket::{Peer, Reactor, Transport, Watched},
};
use crate::{
    api,
    gateway::Gateway,
    log::{self, CONNECTIONS, REFUSED_CONNECTIONS},
    memory::SMALL_PIECE,
};

const TICK: Duration = Duration::from_millis(100);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the rest of a refused request is read. Closing at once would reset the connection, and could lose the answer.
const LINGER: Duration = Duration::from_secs(2);
const METRICS_CONNECTIONS_MAX: usize = 16;
const TOO_MANY: &[u8] = b"HTTP/1.1 503 Slow Down\r\nConnection: close\r\nContent-Length: 75\r\n\r\n\
    <Error><Code>SlowDown</Code><Message>too many connections</Message></Error>";

/// Listeners that share one port.
pub fn listen(address: SocketAddr, count: usize) -> io::Result<Vec<TcpListener>> {
    // This one refuses a port that another gateway has, which the others would share with it.
    let address = TcpListener::bind(address)?.local_addr()?;
    let one = |_| {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let socket = net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        sockopt::set_socket_reuseaddr(&socket, true)?;
        sockopt::set_socket_reuseport(&socket, true)?;
        net::bind(&socket, &address)?;
        net::listen(&socket, 4096)?;
        Ok(socket.into())
    };
    (0..count).map(one).collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    S3,
    Metrics,
}

pub struct Server {
    pub gateway: &'static Gateway,
    pub service: S3Service,
    reactor: Rc<Reactor>,
    tls: Option<Arc<rustls::ServerConfig>>,
    stops: Arc<AtomicBool>,
}

impl Server {
    pub fn new(
        gateway: &'static Gateway,
        tls: Option<Arc<rustls::ServerConfig>>,
        stops: Arc<AtomicBool>,
    ) -> io::Result<Rc<Self>> {
        Ok(Rc::new(Self {
            gateway,
            service: api::service(gateway),
            reactor: Reactor::start(gateway.client.env())?,
            tls,
            stops,
        }))
    }

    /// Serves until the process is to stop, and then until the requests under way have ended.
    pub async fn run(self: Rc<Self>, listener: TcpListener, metrics: Option<TcpListener>) -> io::Result<()> {
        let (gateway, watch) = (self.gateway, |listener| Watched::new(&self.reactor, listener));
        let accepting = both(
            self.accept(Some(watch(listener)?), Port::S3),
            self.accept(metrics.map(watch).transpose()?, Port::Metrics),
        );
        let tick_while = async |goes_on: &dyn Fn() -> bool| {
            while goes_on() {
                gateway.sleep(TICK).await;
                gateway.tidy();
            }
        };
        race(tick_while(&|| !self.stops.load(Relaxed)), accepting).await;
        let end = gateway.clock().now() + STOP_TIMEOUT;
        // Each connection and request holds the server.
        tick_while(&|| Rc::strong_count(&self) > 1 && gateway.clock().now() < end).await;
        let _ =
            timeout(gateway.clock(), gateway.clock().now() + LINGER, gateway.pool.clone().disconnect()).await;
        Ok(())
    }

    async fn accept(self: &Rc<Self>, listener: Option<Watched<TcpListener>>, port: Port) {
        let (Some(listener), open) = (listener, Rc::new(())) else { return };
        loop {
            self.gateway.client.env().scheduler().yield_now().await;
            let Ok((mut stream, from)) =
                poll_fn(|context| listener.poll(context, listener.socket.accept())).await
            else {
                self.gateway.sleep(TICK).await;
                continue;
            };
            let has_room = match port {
                Port::S3 => CONNECTIONS.load(Relaxed) < self.gateway.arguments.max_connections.into(),
                Port::Metrics => Rc::strong_count(&open) <= METRICS_CONNECTIONS_MAX,
            };
            if !has_room {
                REFUSED_CONNECTIONS.fetch_add(1, Relaxed);
                let _ = self
                    .tls
                    .is_none()
                    .then(|| stream.set_nonblocking(true).and_then(|()| stream.write(TOO_MANY)));
                continue;
            }
            let (server, open, counted) = (self.clone(), open.clone(), u64::from(port == Port::S3));
            CONNECTIONS.fetch_add(counted, Relaxed);
            self.gateway.spawn(async move {
                drop((server.serve(stream, from.ip(), port).await, open));
                CONNECTIONS.fetch_sub(counted, Relaxed);
            });
        }
    }

    async fn serve(self: Rc<Self>, stream: TcpStream, from: IpAddr, port: Port) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let clock = self.gateway.clock();
        let peer = Rc::new(Peer {
            tcp: Watched::new(&self.reactor, stream)?,
            idle_since: Some(clock.now()).into(),
            blocked_since: Cell::new(None),
        });
        let tls = self
            .tls
            .clone()
            .filter(|_| port == Port::S3)
            .map(rustls::ServerConnection::new)
            .transpose()
            .map_err(io::Error::other)?;
        let service = service_fn(|request: Request<Incoming>| {
            let (server, peer) = (self.clone(), peer.clone());
            async move {
                Ok::<_, Infallible>(match port {
                    Port::S3 => exchange::answer(server, peer, from, request).await,
                    Port::Metrics => {
                        let mut response = Response::new(Reply::whole(log::metrics().into()));
                        *response.headers_mut() = super::headers([
                            ("content-type", "text/plain; version=0.0.4"),
                            ("connection", "close"),
                        ]);
                        response
                    }
                })
            }
        });
        let transport = Transport { peer: peer.clone(), tls: tls.map(Box::new) };
        {
            // With `half_close`, a client that goes away keeps its place among the connections until its request has ended.
            let mut connection = pin!(
                http1::Builder::new()
                    .max_buf_size(SMALL_PIECE)
                    .half_close(true)
                    .serve_connection(transport, service)
            );
            // All connections look at the clock at once, so idle ones wake the thread once a second.
            while timeout(
                clock,
                Time((clock.now().0 + 1).next_multiple_of(1_000_000_000)),
                connection.as_mut(),
            )
            .await
            .is_err()
            {
                let waits_since = peer.blocked_since.get().or(peer.idle_since.get());
                if waits_since.is_some_and(|since| {
                    clock.now().since(since).as_secs() >= self.gateway.arguments.client_timeout
                }) {
                    return Ok(());
                }
                if self.stops.load(Relaxed) {
                    connection.as_mut().graceful_shutdown();
                }
            }
        }
        // A long copy goes on without its client.
        while Rc::strong_count(&peer) > 1 {
            self.gateway.sleep(TICK).await;
        }
        peer.tcp.socket.shutdown(Shutdown::Write)?;
        let drain = async {
            while let Ok(1..) =
                poll_fn(|context| peer.tcp.poll(context, (&*peer).read(&mut [0; SMALL_PIECE]))).await
            {
                self.gateway.client.env().scheduler().yield_now().await;
            }
        };
        let _ =
            timeout(clock, clock.now() + if self.stops.load(Relaxed) { TICK } else { LINGER }, drain).await;
        Ok(())
    }
}
