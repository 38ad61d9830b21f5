//! The certificate of the page. It is read again when its files change, so a renewal needs no restart.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::Context;
use daos_types::input::Limit;
use rustls::{
    ServerConfig, ServerConnection,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};

use crate::{config::TlsFiles, input::Input, secrets::read_private};

const PEM_FILE: Limit = Limit { what: "a file of TLS", bytes_max: 1 << 20 };

/// Tells two states of a regular file apart: its inode, and when that was changed. A pipe has none, and so is read once.
type Stamp = Option<(u64, i64, i64)>;

/// A certificate with its key.
pub struct Tls {
    files: TlsFiles,
    current: Mutex<([Stamp; 2], Arc<ServerConfig>)>,
}

impl Tls {
    /// Reads both files, and checks that they belong together.
    pub fn read(files: &TlsFiles) -> anyhow::Result<Self> {
        Ok(Self { files: files.clone(), current: Mutex::new((stamps(files), server_config(files)?)) })
    }

    /// The state of a new connection.
    pub(super) fn accept(&self) -> io::Result<ServerConnection> {
        let stamps = stamps(&self.files);
        let (known, config) = &mut *self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if std::mem::replace(known, stamps) != stamps {
            match server_config(&self.files) {
                Ok(renewed) => {
                    tracing::info!("the page has a new certificate");
                    *config = renewed;
                }
                Err(error) => tracing::warn!("the page keeps its old certificate: {error:#}"),
            }
        }
        ServerConnection::new(config.clone()).map_err(io::Error::other)
    }
}

fn stamps(files: &TlsFiles) -> [Stamp; 2] {
    [&files.certificate, &files.key].map(|path| {
        let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        Some((file.ino(), file.ctime(), file.ctime_nsec()))
    })
}

/// The text without space around its lines, which the parser does not take. `command` of OpenSSL converts such a file.
fn pem(input: Input, command: &str) -> io::Result<Vec<u8>> {
    let text = PEM_FILE.read_text(input).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => io::Error::new(
            error.kind(),
            format!(
                "not PEM; if it is DER, convert it: openssl {command} -inform DER -in FILE -out FILE.pem"
            ),
        ),
        _ => error,
    })?;
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>().into())
}

fn chain(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let chain =
        CertificateDer::pem_slice_iter(&pem(Input::open(path)?, "x509")?).collect::<Result<Vec<_>, _>>();
    chain.ok().filter(|chain| !chain.is_empty()).context("it needs a chain of certificates in PEM")
}

fn server_config(files: &TlsFiles) -> anyhow::Result<Arc<ServerConfig>> {
    let of_chain = format!("telemetry_cert_file {}", files.certificate.display());
    let of_key = format!("telemetry_key_file {}", files.key.display());
    let chain = chain(&files.certificate).context(of_chain.clone())?;
    // The parser's errors may quote the key.
    let parse = |input| {
        PrivateKeyDer::from_pem_slice(&pem(input, "pkey")?)
            .ok()
            .context("it needs a private key in PEM, without a password")
    };
    let key = read_private(&files.key, parse).context(of_key.clone())?;
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but bulk data needs it anyway")]
    let provider = rustls::crypto::ring::default_provider();
    let builder =
        ServerConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions()?;
    let config = builder.with_no_client_auth().with_single_cert(chain, key);
    Ok(Arc::new(config.with_context(|| format!("{of_chain} must begin with the certificate of {of_key}"))?))
}
