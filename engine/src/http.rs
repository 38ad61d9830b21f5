//! A small HTTP server: the metrics for Prometheus, and a page for people.
//!
//! It has threads of its own, because a reader that is slow or hostile must not touch a core that serves I/O. A thread per connection, a few
//! at a time, each with a time limit for all it does. A slow reader does not keep others out, and many of them end soon.
//!
//! With a certificate, the same port speaks TLS. Plain requests are then answered on loopback only, where no network carries them.

mod tls;

use std::{
    io::{self, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use rustls::StreamOwned;

pub use self::tls::Tls;

/// The first byte of TLS. No method of HTTP begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
const REQUEST_BYTES_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 64;
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(2);
const CONNECTIONS_MAX: usize = 128;
const CONNECTIONS_PER_HOST_MAX: usize = 32;

/// What somebody asks for.
#[derive(Debug, Default)]
pub struct Request {
    /// Path and query, such as `/metrics`.
    pub path: String,
    /// The name by which he calls this server.
    pub host: Option<String>,
    /// What he says to be let in.
    pub authorization: Option<String>,
}

/// What he gets.
#[derive(Debug)]
pub struct Response {
    /// Such as `200 OK`.
    pub status: &'static str,
    /// Lines of the head besides those that every answer has, each with its end.
    pub head: &'static str,
    /// The rest.
    pub body: String,
}

/// The connections that are being answered, by host.
#[derive(Default)]
struct Places(Vec<(IpAddr, Weak<()>)>);

impl Places {
    /// A place for a connection of `host`, which is free again when the result is dropped.
    fn take(&mut self, host: IpAddr) -> Option<Arc<()>> {
        self.0.retain(|(_, place)| place.strong_count() > 0);
        let of_host = self.0.iter().filter(|(other, _)| *other == host).count();
        if self.0.len() >= CONNECTIONS_MAX || of_host >= CONNECTIONS_PER_HOST_MAX {
            return None;
        }
        let place = Arc::new(());
        self.0.push((host, Arc::downgrade(&place)));
        Some(place)
    }
}

/// Answers requests at `address` until the process ends; returns where. Port 0 lets the system choose.
#[allow(clippy::disallowed_methods, reason = "this thread touches no service")]
pub fn serve(
    address: SocketAddr,
    tls: Option<Tls>,
    respond: impl Fn(&TcpStream, &Request) -> Response + Send + Sync + 'static,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(address)?;
    let address = listener.local_addr()?;
    let shared = Arc::new((tls, respond));
    std::thread::Builder::new().name("http".into()).spawn(move || {
        let mut places = Places::default();
        loop {
            let (connection, from) = match listener.accept() {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Most likely there is no descriptor left, and the connection waits on: do not ask at once again.
                    tracing::debug!("http: {error}");
                    std::thread::sleep(Duration::from_millis(100));
                    continue;
                }
            };
            let Some(place) = places.take(from.ip()) else {
                tracing::debug!(%from, "http: at most {CONNECTIONS_MAX} connections, {CONNECTIONS_PER_HOST_MAX} of one host");
                continue;
            };
            let shared = shared.clone();
            let answer = move || {
                let _place = place;
                if let Err(error) = answer(&connection, shared.0.as_ref(), &shared.1) {
                    tracing::debug!("http: {error}");
                }
            };
            if let Err(error) = std::thread::Builder::new().name("http answer".into()).spawn(answer) {
                tracing::debug!("http: {error}");
            }
        }
    })?;
    Ok(address)
}

/// A connection with one time limit for all its reads and writes, those of a handshake too.
struct Timed<'a> {
    connection: &'a TcpStream,
    end: Instant,
}

#[allow(clippy::disallowed_methods, reason = "a thread that touches no service")]
impl<'a> Timed<'a> {
    fn new(connection: &'a TcpStream) -> Self {
        Self { connection, end: Instant::now() + CONNECTION_TIME_MAX }
    }

    fn left(&self) -> io::Result<Option<Duration>> {
        match self.end.saturating_duration_since(Instant::now()) {
            Duration::ZERO => Err(io::ErrorKind::TimedOut.into()),
            left => Ok(Some(left)),
        }
    }

    fn begins_tls(&self) -> io::Result<bool> {
        let mut first = [0];
        self.connection.set_read_timeout(self.left()?)?;
        self.connection.peek(&mut first)?;
        Ok(first == [TLS_HANDSHAKE])
    }
}

impl Read for Timed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.connection.set_read_timeout(self.left()?)?;
        self.connection.read(buffer)
    }
}

impl Write for Timed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.connection.set_write_timeout(self.left()?)?;
        self.connection.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn answer(
    connection: &TcpStream,
    tls: Option<&Tls>,
    respond: &dyn Fn(&TcpStream, &Request) -> Response,
) -> io::Result<()> {
    let mut timed = Timed::new(connection);
    let respond = |request: &Request| respond(connection, request);
    match tls {
        Some(tls) if timed.begins_tls()? => {
            // Records are written one by one, and must not wait for each other's acknowledgements.
            connection.set_nodelay(true)?;
            let mut stream = StreamOwned::new(tls.accept()?, timed);
            exchange(&mut stream, &respond)?;
            stream.conn.send_close_notify();
            stream.flush()
        }
        // No password is asked for, so no browser sends one in the clear.
        Some(_) if !connection.peer_addr()?.ip().is_loopback() => {
            exchange(&mut timed, &|_| bad_request("this port speaks TLS: use https://\n"))
        }
        _ => exchange(&mut timed, &respond),
    }
}

fn bad_request(why: &str) -> Response {
    Response { status: "400 Bad Request", head: "", body: why.to_owned() }
}

/// Reads one request, and writes its response.
fn exchange(connection: &mut (impl Read + Write), respond: &dyn Fn(&Request) -> Response) -> io::Result<()> {
    let mut bytes = Vec::new();
    let mut piece = [0; 1024];
    let request = loop {
        let length = connection.read(&mut piece)?;
        bytes.extend_from_slice(&piece[..length]);
        if length == 0 || bytes.len() > REQUEST_BYTES_MAX {
            return Ok(());
        }
        match parse(&bytes) {
            Ok(Some(request)) => break Some(request),
            Ok(None) => {}
            Err(_) => break None,
        }
    };
    let Response { status, head, body } = match &request {
        Some(request) => respond(request),
        None => bad_request("this is no GET of HTTP\n"),
    };
    let length = body.len();
    let text = format!(
        "HTTP/1.1 {status}\r\n{head}Content-Length: {length}\r\nX-Content-Type-Options: nosniff\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n{body}"
    );
    connection.write_all(text.as_bytes())
}

/// A request, once it is whole. Only `GET` is one.
fn parse(bytes: &[u8]) -> Result<Option<Request>, httparse::Error> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut parsed = httparse::Request::new(&mut headers);
    if parsed.parse(bytes)?.is_partial() {
        return Ok(None);
    }
    if parsed.method != Some("GET") {
        return Err(httparse::Error::Token);
    }
    let header = |name: &str| {
        let found = parsed.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
        found.map(|header| String::from_utf8_lossy(header.value).into_owned())
    };
    let path = parsed.path.unwrap_or_default().to_owned();
    Ok(Some(Request { path, host: header("host"), authorization: header("authorization") }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port() -> u16 {
        let respond = |_: &TcpStream, request: &Request| Response {
            status: "200 OK",
            head: "",
            body: format!("{} of {:?}", request.path, request.host),
        };
        serve(SocketAddr::from(([127, 0, 0, 1], 0)), None, respond).unwrap().port()
    }

    fn get(port: u16, request: &[u8]) -> String {
        let mut connection = TcpStream::connect(("127.0.0.1", port)).unwrap();
        connection.write_all(request).unwrap();
        let mut answer = String::new();
        let _ = connection.read_to_string(&mut answer);
        answer
    }

    /// One reader that said nothing kept all others waiting for two seconds, and one that sent a byte a second for hours.
    #[test]
    fn slow_readers_keep_nobody_out() {
        let port = port();
        let served_beside_silent_ones = || {
            let silent: Vec<_> = (0..10).map(|_| TcpStream::connect(("127.0.0.1", port)).unwrap()).collect();
            assert!(get(port, b"GET /metrics HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 200"));
            // Nobody has been hung up on meanwhile.
            silent.into_iter().all(|mut connection| {
                connection.set_nonblocking(true).unwrap();
                matches!(connection.read(&mut [0]), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
            })
        };
        // A machine that stands still for two seconds gets another chance.
        assert!((0..5).any(|_| served_beside_silent_ones()));
        // A byte now and then does not make the time longer.
        let mut dripping = TcpStream::connect(("127.0.0.1", port)).unwrap();
        dripping.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
        let ended = (0..200).any(|_| {
            let _ = dripping.write_all(b"x");
            !matches!(dripping.read(&mut [0]), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
        });
        assert!(ended, "answered for ever");
    }

    /// One host with 32 silent connections took all places, and Prometheus got no metrics.
    #[test]
    fn one_host_cannot_take_all_places() {
        use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
        let port = port();
        let from_another_host = |_| {
            let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
            bind(&socket, &SocketAddr::from(([127, 0, 0, 2], 0))).unwrap();
            connect(&socket, &SocketAddr::from(([127, 0, 0, 1], port))).unwrap();
            socket
        };
        let _silent: Vec<_> = (0..CONNECTIONS_MAX).map(from_another_host).collect();
        assert!(get(port, b"GET /metrics HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 200"));
    }

    #[test]
    fn requests_are_answered_and_nonsense_does_no_harm() {
        let port = port();
        assert!(get(port, b"POST / HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 400"));
        assert!(
            get(port, &[0xff; 20_000]).starts_with("HTTP/1.1 400") || get(port, &[0xff; 20_000]).is_empty()
        );
        assert_eq!(get(port, format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(20_000)).as_bytes()), "");
        let answer = get(port, b"GET /some?thing HTTP/1.1\r\nhost: me\r\n\r\n");
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        assert!(answer.ends_with("\r\n\r\n/some?thing of Some(\"me\")"), "{answer}");
    }
}
