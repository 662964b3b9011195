//! A GET request over HTTPS, on the environment's network. It follows no redirect, and uses no proxy.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT, HOST, USER_AGENT};
use http::uri::{PathAndQuery, Scheme};
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quipu_protocol::environment::{Connection, Environment, Network};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

const DEFAULT_PORT: u16 = 443;

/// A client that opens a connection for each request.
pub(super) struct Https {
    /// File with the trusted CAs; `None` selects those of the operating system.
    ca_file: Option<PathBuf>,
    network: Arc<dyn Network>,
}

/// Reason why a request has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HttpsError {
    #[error("expected an address that begins with https://")]
    Address,
    #[error("no trusted CA was found: set oauth.ca_file to a readable file in PEM")]
    NoAuthorities,
    #[error(transparent)]
    Connection(#[from] io::Error),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("the answer is {0}")]
    Status(StatusCode),
    #[error("the answer is incomplete or too large: {0}")]
    Body(Box<dyn Error + Send + Sync>),
}

impl Https {
    pub(super) fn new(ca_file: Option<PathBuf>, environment: &Environment) -> Self {
        Self { ca_file, network: Arc::clone(&environment.network) }
    }

    /// Returns the document at `url`, which may have up to `max_bytes`. The caller limits the time.
    pub(super) async fn get(&self, url: &str, max_bytes: usize) -> Result<Bytes, HttpsError> {
        let url: Uri = url.parse().map_err(|_| HttpsError::Address)?;
        let is_https = url.scheme() == Some(&Scheme::HTTPS);
        let authority = url.authority().filter(|_| is_https).ok_or(HttpsError::Address)?;
        let request = Request::get(url.path_and_query().map_or("/", PathAndQuery::as_str))
            .header(HOST, authority.as_str())
            .header(ACCEPT, "application/json")
            .header(USER_AGENT, "quipu")
            .body(Empty::<Bytes>::new())
            .map_err(|_| HttpsError::Address)?;

        let connection = self.connect(authority.host(), authority.port_u16().unwrap_or(DEFAULT_PORT)).await?;
        let (mut sender, driver) = http1::handshake(TokioIo::new(connection)).await?;
        let exchange = async move {
            let response = sender.send_request(request).await?;
            if response.status() != StatusCode::OK {
                return Err(HttpsError::Status(response.status()));
            }
            let body = Limited::new(response.into_body(), max_bytes).collect().await.map_err(HttpsError::Body)?;
            Ok(body.to_bytes())
        };
        // The driver moves the bytes. If it ends first, the exchange still gets those that were read, or an error.
        let driven = async move {
            let _ = driver.await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            body = exchange => body,
            never = driven => never,
        }
    }

    async fn connect(&self, host: &str, port: u16) -> Result<Box<dyn Connection>, HttpsError> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|_| HttpsError::Address)?;
        let connector = TlsConnector::from(Arc::new(self.tls_config()?));
        let plain = self.network.connect(&format!("{host}:{port}")).await?;
        Ok(Box::new(connector.connect(name, plain).await?))
    }

    /// Reads the trusted CAs, each time anew, so that they can change without a restart.
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, which docs/reference/security.md says")]
    fn tls_config(&self) -> Result<ClientConfig, HttpsError> {
        let found = match &self.ca_file {
            Some(file) => rustls_native_certs::load_certs_from_paths(Some(file), None),
            None => rustls_native_certs::load_native_certs(),
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(found.certs);
        if roots.is_empty() {
            return Err(HttpsError::NoAuthorities);
        }
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        Ok(builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth())
    }
}
