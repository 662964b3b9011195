//! Checks the certificates of a process, and builds the configurations of rustls from them.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::Timestamp;
use quipu_protocol::environment::{Clock, HttpVersion, OwnCertificate};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::diagnosis;
use super::material::{self, CertificateInfo, Pem};
use super::{AUTHORITIES_FILE, CERTIFICATE_FILE, KEY_FILE, NODE_NAME, TlsError};

/// Valid certificates, prepared for handshakes.
pub(super) struct Loaded {
    pub(super) pem: Pem,
    pub(super) client: Arc<ClientConfig>,
    /// One configuration for each [`HttpVersion`]; `None` without an own certificate.
    server: Option<[Arc<ServerConfig>; 2]>,
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    pub(super) own: Option<OwnCertificate>,
}

/// The trusted CAs, and the verifiers that accept their signatures.
struct Trust {
    authorities: Vec<CertificateDer<'static>>,
    of_clients: Arc<dyn ClientCertVerifier>,
    of_servers: Arc<WebPkiServerVerifier>,
}

impl Loaded {
    /// Prepares `pem` for handshakes.
    ///
    /// 1. Builds the verifiers from the trusted CAs. A process without an own certificate needs nothing else.
    /// 2. Verifies the own certificate as a peer would, so that a defect is reported before the first connection.
    /// 3. Builds the configurations of a client and of a server, which present that certificate.
    pub(super) fn new(pem: Pem, clock: &Arc<dyn Clock>) -> Result<Self, TlsError> {
        let provider = provider();
        let time: Arc<dyn TimeProvider> = Arc::new(WallClock(Arc::clone(clock)));
        let trust = Trust::new(&pem.authorities, &provider)?;
        let client = ClientConfig::builder_with_details(Arc::clone(&provider), Arc::clone(&time))
            .with_protocol_versions(&[&TLS13])
            .map_err(invalid_authorities)?
            .with_webpki_verifier(Arc::clone(&trust.of_servers));
        let Some((chain, key)) = &pem.own else {
            let client = for_http2(client.with_no_client_auth());
            return Ok(Self { pem, client, server: None, verifier: trust.of_clients, own: None });
        };

        let chain = material::certificates(CERTIFICATE_FILE, chain)?;
        let own = trust.verify_own(&chain, &**clock)?;
        let key = certified_key(chain, key, &provider)?;

        let server = ServerConfig::builder_with_details(provider, time)
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| TlsError::invalid(CERTIFICATE_FILE, error))?
            .with_client_cert_verifier(Arc::clone(&trust.of_clients))
            .with_cert_resolver(Arc::clone(&key) as _);
        let server = for_each_http_version(server);
        let client = for_http2(client.with_client_cert_resolver(key));
        Ok(Self { pem, client, server: Some(server), verifier: trust.of_clients, own: Some(own) })
    }

    /// Returns the configuration of a server; `None` without an own certificate.
    pub(super) fn server_config(&self, version: HttpVersion) -> Option<Arc<ServerConfig>> {
        let configs = self.server.as_ref()?;
        Some(Arc::clone(&configs[version as usize]))
    }
}

impl Trust {
    fn new(pem: &str, provider: &Arc<CryptoProvider>) -> Result<Self, TlsError> {
        let authorities = material::certificates(AUTHORITIES_FILE, pem)?;
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone()).map_err(invalid_authorities)?;
        }
        let roots = Arc::new(roots);
        // Users with a secret have no certificate.
        let of_clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider))
            .allow_unauthenticated()
            .clear_root_hint_subjects()
            .build()
            .map_err(invalid_authorities)?;
        let of_servers = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(provider))
            .build()
            .map_err(invalid_authorities)?;
        Ok(Self { authorities, of_clients, of_servers })
    }

    /// Verifies this process's `chain` as a client certificate. A node's chain must also pass as a server certificate.
    fn verify_own(&self, chain: &[CertificateDer<'_>], clock: &dyn Clock) -> Result<OwnCertificate, TlsError> {
        let certificate = material::certificate(chain)?;
        diagnosis::check_algorithms(chain)?;
        let first = &chain[0];
        let intermediates = &chain[1..];
        let refused = |error: rustls::Error| diagnosis::of_own_chain(&error, chain, &self.authorities);
        self.of_clients.verify_client_cert(first, intermediates, now(clock)).map_err(refused)?;
        if certificate.subject.as_node().is_some() {
            self.of_servers.verify_server_cert(first, intermediates, &node_name(), &[], now(clock)).map_err(refused)?;
        }
        Ok(OwnCertificate { certificate, authority_expires_at: self.end_of_authorities(chain)? })
    }

    /// Returns the time at which `chain` becomes invalid because a CA that it depends on expires.
    fn end_of_authorities(&self, chain: &[CertificateDer<'_>]) -> Result<Timestamp, TlsError> {
        let chain = contents(CERTIFICATE_FILE, chain)?;
        let trusted = contents(AUTHORITIES_FILE, &self.authorities)?;
        let is_issuer = |root: &&CertificateInfo| chain.iter().any(|certificate| certificate.issuer == root.name);
        // One valid root is enough, but every intermediate CA is needed.
        let end_of_roots = trusted.iter().filter(is_issuer).map(|root| root.expires_at).max();
        let ends_of_intermediates = chain.iter().skip(1).map(|intermediate| intermediate.expires_at);
        Ok(ends_of_intermediates.chain(end_of_roots).min().unwrap_or_default())
    }
}

fn contents(file: &'static str, certificates: &[CertificateDer<'_>]) -> Result<Vec<CertificateInfo>, TlsError> {
    certificates.iter().map(|der| CertificateInfo::of(file, der)).collect()
}

fn invalid_authorities(error: impl std::error::Error) -> TlsError {
    TlsError::invalid(AUTHORITIES_FILE, error)
}

/// Joins the own `chain` with its private key, and checks that they belong together.
pub(super) fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key_pem: &str,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let key = material::private_key(key_pem)?;
    match CertifiedKey::from_der(chain, key, provider) {
        Ok(certified) => Ok(Arc::new(SingleCertAndKey::from(certified))),
        Err(error) => Err(TlsError::invalid(KEY_FILE, format!("it is not the key of {CERTIFICATE_FILE}: {error}"))),
    }
}

fn for_each_http_version(mut config: ServerConfig) -> [Arc<ServerConfig>; 2] {
    // A resumed session would skip the check of the certificate.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    let mut of_http2 = config.clone();
    of_http2.alpn_protocols = vec![b"h2".to_vec()];
    [Arc::new(config), Arc::new(of_http2)]
}

/// Returns ring's algorithms, with the fastest cipher and the fastest key exchange first.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, which docs/reference/security.md says")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    use ring::cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256};
    use ring::kx_group::{SECP256R1, SECP384R1, X25519};
    let cipher_suites = vec![TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256];
    let kx_groups = vec![X25519, SECP256R1, SECP384R1];
    Arc::new(CryptoProvider { cipher_suites, kx_groups, ..ring::default_provider() })
}

fn for_http2(mut config: ClientConfig) -> Arc<ClientConfig> {
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.enable_sni = false;
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

pub(super) fn node_name() -> ServerName<'static> {
    ServerName::try_from(NODE_NAME).expect("the constant is a DNS name")
}

pub(super) fn now(clock: &dyn Clock) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(clock.wall().get().try_into().unwrap_or(0)))
}

/// The environment's clock, for rustls.
pub(super) struct WallClock(pub(super) Arc<dyn Clock>);

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(now(&*self.0))
    }
}

impl std::fmt::Debug for WallClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WallClock")
    }
}
