//! `daos_s3` serves the files of a pool's containers over S3.
//!
//! Each thread has a listener, a DAOS client, and the connections that it has accepted. `hyper` runs on that client's scheduler.
//! A request passes [`http`] (limits), `s3s` (signatures and XML), [`api`] (access and operations) and [`store`] (files).

#![forbid(unsafe_code)]

mod api;
mod arguments;
mod buckets;
mod cache;
mod checksums;
mod errors;
mod gateway;
mod http;
mod log;
mod memory;
mod pace;
mod store;
mod usage;

use std::{
    fmt::Display,
    io::ErrorKind,
    net::TcpListener,
    path::Path,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc,
    },
    thread,
    time::Duration,
};

use daos_program::output::{Failure, finish, parse};
use daos_program::system::{Role, SystemArguments};
use daos_xstream::rpc::Status;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM},
    flag,
};

use crate::{
    arguments::Arguments,
    gateway::{ENGINE_TIMEOUT, Gateway},
    http::server::{self, Server},
    log::Log,
};

fn warn(message: &str) {
    daos_program::output::warn(&format!("daos_s3: {message}"));
}

fn failed<E: Display>(what: impl Display) -> impl FnOnce(E) -> Failure {
    move |error| Failure::new(22, format!("{what}: {error}"))
}

fn read_tls(chain: &Path, key: &Path) -> Result<Arc<rustls::ServerConfig>, Failure> {
    let read = |path: &Path, command| {
        let limit = daos_types::input::Limit { what: "a file of TLS", bytes_max: 1 << 20 };
        let text = std::fs::File::open(path).and_then(|file| limit.read_text(file));
        let text = text.map_err(|error| match error.kind() {
            ErrorKind::InvalidData => format!(
                "not PEM; if it is DER, convert it: openssl {command} -inform DER -in FILE -out FILE.pem"
            ),
            _ => error.to_string(),
        });
        text.map(|text| text.lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>())
            .map_err(failed(path.display()))
    };
    let certificates = CertificateDer::pem_slice_iter(read(chain, "x509")?.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(failed(chain.display()))?;
    let key = PrivateKeyDer::from_pem_slice(read(key, "pkey")?.as_bytes())
        .map_err(failed(format!("{} needs a private key in PEM, without a password", key.display())))?;
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but the engines use it already")]
    let builder =
        rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let config = builder
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(certificates, key));
    Ok(Arc::new(
        config.map_err(failed(format!("{} needs the certificate of that key in PEM", chain.display())))?,
    ))
}

/// What each thread gets.
#[derive(Clone)]
struct Start {
    arguments: &'static Arguments,
    tls: Option<Arc<rustls::ServerConfig>>,
    stops: Arc<AtomicBool>,
    lines: mpsc::SyncSender<Vec<log::Line>>,
    ready: mpsc::Sender<()>,
}

/// When one thread ends, all do.
struct Stopper(Arc<AtomicBool>);

impl Drop for Stopper {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

impl Start {
    fn serve(
        self,
        listener: TcpListener,
        metrics: Option<TcpListener>,
        expires: bool,
    ) -> Result<(), Failure> {
        let Self { arguments, tls, stops, lines, ready } = self;
        let _stopper = Stopper(stops.clone());
        let client = SystemArguments { role: Role::Gateway, ..arguments.system.clone() }
            .connect_within(ENGINE_TIMEOUT)?;
        let gateway = client.block_on(Gateway::connect(arguments, client.clone(), Log::new(lines))).map_err(
            |error| match Status(error.status()) {
                Status::NOT_PERMITTED => Failure::new(
                    error.status(),
                    "a gateway must run as an administrator of the engines, such as root",
                ),
                _ => error.into(),
            },
        )?;
        let server = Server::new(gateway, tls, stops)?;
        let _ = { ready }.send(());
        if expires {
            gateway.spawn(store::expiry::run(gateway));
        }
        Ok(client.block_on(server.run(listener, metrics))?)
    }
}

fn run(arguments: &'static Arguments) -> Result<(), Failure> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let tls = arguments
        .tls_cert
        .as_ref()
        .zip(arguments.tls_key.as_ref())
        .map(|(chain, key)| read_tls(chain, key))
        .transpose()?;
    let count =
        arguments.threads.map_or_else(|| thread::available_parallelism().map_or(1, usize::from), usize::from);
    let listeners =
        server::listen(arguments.listen, count).map_err(failed(format!("--listen {}", arguments.listen)))?;
    let mut metrics = arguments.metrics.map(TcpListener::bind).transpose().map_err(failed("--metrics"))?;
    let mut places =
        format!("{}://{}", if tls.is_some() { "https" } else { "http" }, listeners[0].local_addr()?);
    if let Some(metrics) = &metrics {
        places += &format!(", and metrics at http://{}/metrics", metrics.local_addr()?);
    }
    let [stops, reopens] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    for signal in [SIGTERM, SIGINT] {
        // A second signal ends the process at once.
        flag::register_conditional_shutdown(signal, 1, stops.clone())?;
        flag::register(signal, stops.clone())?;
    }
    flag::register(SIGHUP, reopens.clone())?;
    let file = log::open(arguments.log.as_deref())
        .map_err(failed(format!("--log {}", arguments.log.clone().unwrap_or_default().display())))?;
    let ((lines, batches), (ready, readiness), (writing, written)) =
        (mpsc::sync_channel(64 + count), mpsc::channel(), mpsc::channel::<()>());
    thread::Builder::new().name("log".to_owned()).spawn(move || {
        log::write(file, arguments.log.as_deref(), &batches, &reopens);
        drop(writing);
    })?;
    let (start, mut threads) = (Start { arguments, tls, stops, lines: lines.clone(), ready }, Vec::new());
    for (number, listener) in listeners.into_iter().enumerate() {
        let (start, metrics) = (start.clone(), metrics.take());
        let builder = thread::Builder::new().name(format!("s3-{number}")).stack_size(8 << 20);
        threads.push(builder.spawn(move || start.serve(listener, metrics, number == 0))?);
    }
    drop(start);
    if readiness.iter().count() == count {
        warn(&format!("serving pool {} at {places}", arguments.pool));
    }
    let outcomes: Vec<_> = threads
        .into_iter()
        .map(|thread| thread.join().unwrap_or_else(|_| Err(Failure::new(5, "a thread has panicked"))))
        .collect();
    let _ = lines.try_send(Vec::new());
    let _ = written.recv_timeout(Duration::from_secs(2));
    outcomes.into_iter().collect()
}

fn main() -> ExitCode {
    let arguments: &Arguments = match parse("daos_s3") {
        Ok(arguments) => Box::leak(Box::new(arguments)),
        Err(code) => return code,
    };
    run(arguments)
        .map_or_else(|failure| finish("daos_s3", arguments.system.json, Err(failure)), |()| ExitCode::SUCCESS)
}
