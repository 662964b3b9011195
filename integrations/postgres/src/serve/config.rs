//! Settings of a server, and its certificate.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quipu_sdk::LogName;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

use super::scram::Verifier;
use crate::client::end_point_hash;

/// Settings of a server.
#[derive(Clone)]
pub struct ServeConfig {
    /// The log. Each connection opens it, so it may be created later.
    pub log: LogName,
    /// The password of all roles. Default: none, which admits every client.
    pub password: Option<Verifier>,
    /// The certificate. With one, clients must use TLS. Default: none.
    pub tls: Option<ServerTls>,
    /// Most clients that are logged in. `pg_basebackup -X stream` counts twice. Default: 64.
    pub max_connections: u16,
    /// Time limit for TLS and the login. Default: 10 s.
    pub login_timeout: Duration,
    /// Time limit for a write, and for silence of a streaming client, like `wal_sender_timeout`. Default: 60 s.
    pub client_timeout: Duration,
    /// Time limit between two commands. Default: 10 min.
    pub idle_timeout: Duration,
}

impl ServeConfig {
    /// Returns the default settings.
    pub const fn new(log: LogName) -> Self {
        Self {
            log,
            password: None,
            tls: None,
            max_connections: 64,
            login_timeout: Duration::from_secs(10),
            client_timeout: Duration::from_secs(60),
            idle_timeout: Duration::from_secs(600),
        }
    }
}

/// A certificate and its key, for TLS 1.3.
#[derive(Clone)]
pub struct ServerTls {
    pub(super) acceptor: TlsAcceptor,
    /// Data for channel binding, if the certificate defines any.
    pub(super) binding: Option<Vec<u8>>,
}

/// A certificate or a key that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {} for TLS: expected a certificate and its key in PEM format", .path.display())]
pub struct TlsError {
    path: PathBuf,
    source: Box<dyn Error + Send + Sync>,
}

impl ServerTls {
    /// Reads a certificate, followed by its intermediates, and its private key.
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds in seconds")]
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let unusable = |path: &Path, source| TlsError { path: path.to_owned(), source };
        let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let chain = chain.map_err(|error| unusable(certificate, error.into()))?;
        let key = PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(key, error.into()))?;
        let binding = chain.first().and_then(end_point_hash);
        let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| unusable(certificate, error.into()))?;
        Ok(Self { acceptor: Arc::new(config).into(), binding })
    }
}
