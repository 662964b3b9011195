//! Handshakes with rustls, and the reloading of certificates.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::NodeId;
use quipu_protocol::access::{Certificate, Subject};
use quipu_protocol::environment::{
    BoxFuture, Clock, Connection, Handshake, HttpVersion, OwnCertificate, PeerIdentity, Tls,
};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::AsyncReadExt as _;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::material::{self, CertificateInfo, Pem};
use super::peeked::Peeked;
use super::{AUTHORITIES_FILE, Authority, CERTIFICATE_FILE, KEY_FILE, NODE_NAME, TlsError, Validity};

/// First byte of a TLS handshake. No HTTP request begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;
/// Size limit of the data that waits for encryption, and so of one write to the socket, in bytes.
const SEND_BUFFER_BYTES: usize = 256 << 10;

/// TLS 1.3 with the certificates in a directory. Each outgoing connection reads the files again.
#[derive(derive_more::Debug)]
#[debug("SystemTls {{ directory: {directory:?}, .. }}")]
pub struct SystemTls {
    directory: Option<PathBuf>,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

struct State {
    loaded: Arc<Loaded>,
    /// True once a failed reload was logged, until the files are valid again.
    is_failing: bool,
    trust_version: u64,
}

/// Valid certificates, prepared for handshakes.
struct Loaded {
    pem: Pem,
    client: Arc<ClientConfig>,
    /// For each [`HttpVersion`]; `None` without an own certificate.
    server: Option<[Arc<ServerConfig>; 2]>,
    verifier: Arc<dyn ClientCertVerifier>,
    own: Option<OwnCertificate>,
}

impl SystemTls {
    /// Uses the certificates in `directory`.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is invalid, if the own certificate has expired, or if no trusted CA has signed it.
    pub fn open(directory: &Path, clock: Arc<dyn Clock>) -> Result<Self, TlsError> {
        Ok(Self { directory: Some(directory.to_owned()), ..Self::from_pem(Pem::read(directory)?, clock)? })
    }

    /// Uses certificates that never change.
    ///
    /// # Errors
    /// Fails if a certificate is invalid, if the own one has expired, or if no trusted CA has signed it.
    pub fn from_pem(pem: Pem, clock: Arc<dyn Clock>) -> Result<Self, TlsError> {
        let state = State { loaded: Arc::new(Loaded::new(pem, &clock)?), is_failing: false, trust_version: 0 };
        Ok(Self { directory: None, clock, state: Mutex::new(state) })
    }

    fn loaded(&self) -> Arc<Loaded> {
        Arc::clone(&self.state.lock().loaded)
    }

    fn read_again(&self) -> Result<(), TlsError> {
        let Some(directory) = &self.directory else { return Ok(()) };
        // Locked throughout, so that older contents never replace newer ones.
        let mut state = self.state.lock();
        let pem = Pem::read(directory)?;
        if pem == state.loaded.pem {
            state.is_failing = false;
            return Ok(());
        }
        if let (Some(own), None) = (&state.loaded.own, &pem.own) {
            return Err(TlsError::invalid(
                CERTIFICATE_FILE,
                format!("it is missing: expected that of {}", own.certificate.subject),
            ));
        }
        let loaded = Loaded::new(pem, &self.clock)?;
        if let (Some(before), Some(now)) = (&state.loaded.own, &loaded.own)
            && before.certificate.subject != now.certificate.subject
        {
            let reason = format!("it belongs to {}: expected {}", now.certificate.subject, before.certificate.subject);
            return Err(TlsError::invalid(CERTIFICATE_FILE, reason));
        }
        tracing::info!(directory = %directory.display(), "certificates reloaded");
        state.trust_version += u64::from(loaded.pem.authorities != state.loaded.pem.authorities);
        state.loaded = Arc::new(loaded);
        state.is_failing = false;
        Ok(())
    }
}

impl Tls for SystemTls {
    fn connect<'a>(&'a self, connection: Box<dyn Connection>, _: &'a str) -> BoxFuture<'a, io::Result<Handshake>> {
        Box::pin(async move {
            // The former certificate may be revoked already.
            if let Err(error) = self.read_again()
                && !std::mem::replace(&mut self.state.lock().is_failing, true)
            {
                tracing::warn!(%error, "cannot reload the certificates: the former ones stay in use");
            }
            let connector = TlsConnector::from(Arc::clone(&self.loaded().client));
            let mut stream = connector.connect(node_name(), connection).await.map_err(explained)?;
            stream.get_mut().1.set_buffer_limit(Some(SEND_BUFFER_BYTES));
            Ok(Handshake { peer: identity(stream.get_ref().1.peer_certificates())?, connection: Box::new(stream) })
        })
    }

    fn accept(
        &self,
        mut connection: Box<dyn Connection>,
        _: SocketAddr,
        protocol: HttpVersion,
    ) -> BoxFuture<'_, io::Result<Handshake>> {
        Box::pin(async move {
            let first = connection.read_u8().await?;
            let connection = Peeked { first: Some(first), connection };
            if first != HANDSHAKE_RECORD {
                return Ok(Handshake { connection: Box::new(connection), peer: PeerIdentity::Plaintext });
            }
            let config = self.loaded().server.as_ref().map(|configs| Arc::clone(&configs[protocol as usize]));
            let config = config.ok_or_else(|| io::Error::other("this process has no certificate"))?;
            let mut stream = TlsAcceptor::from(config).accept(connection).await.map_err(explained)?;
            stream.get_mut().1.set_buffer_limit(Some(SEND_BUFFER_BYTES));
            Ok(Handshake { peer: identity(stream.get_ref().1.peer_certificates())?, connection: Box::new(stream) })
        })
    }

    fn reload(&self) -> io::Result<()> {
        self.read_again().map_err(io::Error::other)
    }

    fn trust_version(&self) -> u64 {
        self.state.lock().trust_version
    }

    fn trusts(&self, certificate: &Certificate) -> bool {
        let chain: Vec<CertificateDer<'_>> = certificate.chain.iter().map(|der| der[..].into()).collect();
        let verifier = &self.loaded().verifier;
        let now = now(&*self.clock);
        chain.split_first().is_some_and(|(first, rest)| verifier.verify_client_cert(first, rest, now).is_ok())
    }

    fn own(&self) -> Option<OwnCertificate> {
        self.loaded().own.clone()
    }

    fn sign(&self, node: NodeId, hosts: &[String], public_key: &[u8]) -> io::Result<String> {
        let directory = self.directory.as_deref().ok_or(io::ErrorKind::NotFound)?;
        let authority = Authority::read(directory).map_err(io::Error::other)?;
        let validity = Validity::starting(self.clock.wall(), Validity::CERTIFICATE);
        let signed = authority.sign(&Subject::Node(node), hosts, public_key, validity);
        signed.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
    }
}

impl Loaded {
    fn new(pem: Pem, clock: &Arc<dyn Clock>) -> Result<Self, TlsError> {
        let provider = provider();
        let time = Arc::new(WallClock(Arc::clone(clock)));
        let of_authorities = |error: &dyn std::error::Error| TlsError::invalid(AUTHORITIES_FILE, error);
        let authorities = material::certificates(AUTHORITIES_FILE, &pem.authorities)?;
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone()).map_err(|error| of_authorities(&error))?;
        }
        let roots = Arc::new(roots);
        // Users with a secret have no certificate.
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let verifier = verifier
            .allow_unauthenticated()
            .clear_root_hint_subjects()
            .build()
            .map_err(|error| of_authorities(&error))?;
        let of_servers = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider)).build();
        let of_servers = of_servers.map_err(|error| of_authorities(&error))?;
        let client = ClientConfig::builder_with_details(Arc::clone(&provider), Arc::clone(&time) as _);
        let client =
            client.with_protocol_versions(&[&rustls::version::TLS13]).map_err(|error| of_authorities(&error))?;
        let client = client.with_webpki_verifier(Arc::clone(&of_servers));
        let Some((chain, key)) = &pem.own else {
            return Ok(Self {
                pem,
                client: for_http2(client.with_no_client_auth()),
                server: None,
                verifier,
                own: None,
            });
        };

        let chain = material::certificates(CERTIFICATE_FILE, chain)?;
        let certificate = material::certificate(&chain)?;
        material::check_algorithms(&chain)?;
        let refused = |error: rustls::Error| {
            let diagnosis = matches!(error, rustls::Error::InvalidCertificate(_));
            let diagnosis = diagnosis.then(|| material::check_issuer(&chain, &authorities).err()).flatten();
            diagnosis.unwrap_or_else(|| TlsError::invalid(CERTIFICATE_FILE, explanation(&error)))
        };
        verifier.verify_client_cert(&chain[0], &chain[1..], now(&**clock)).map_err(refused)?;
        if let Subject::Node(_) = certificate.subject {
            of_servers.verify_server_cert(&chain[0], &chain[1..], &node_name(), &[], now(&**clock)).map_err(refused)?;
        }
        let own = OwnCertificate { certificate, authority_expires_at: end_of_authorities(&chain, &authorities)? };
        let key = CertifiedKey::from_der(chain.clone(), material::private_key(key)?, &provider);
        let key = key.map_err(|error| {
            TlsError::invalid(KEY_FILE, format!("it is not the key of {CERTIFICATE_FILE}: {error}"))
        })?;
        let key = Arc::new(SingleCertAndKey::from(key));

        let server = ServerConfig::builder_with_details(provider, time)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(refused)?;
        let mut server =
            server.with_client_cert_verifier(Arc::clone(&verifier)).with_cert_resolver(Arc::clone(&key) as _);
        // A resumed session would skip the check of the certificate.
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        let client = for_http2(client.with_client_cert_resolver(key));
        let mut of_http2 = server.clone();
        of_http2.alpn_protocols = vec![b"h2".to_vec()];
        let server = [server, of_http2].map(Arc::new);
        Ok(Self { pem, client, server: Some(server), verifier, own: Some(own) })
    }
}

/// Returns the earliest end among the CAs that a chain depends on.
fn end_of_authorities(
    chain: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Result<quipu_protocol::Timestamp, TlsError> {
    let read = |what, all: &[CertificateDer<'_>]| {
        all.iter().map(|der| CertificateInfo::of(what, der)).collect::<Result<Vec<_>, _>>()
    };
    let chain = read(CERTIFICATE_FILE, chain)?;
    let trusted = read(AUTHORITIES_FILE, trusted)?;
    let roots = trusted.iter().filter(|root| chain.iter().any(|certificate| certificate.issuer == root.name));
    let ends =
        chain.iter().skip(1).map(|certificate| certificate.expires_at).chain(roots.map(|root| root.expires_at).max());
    Ok(ends.min().unwrap_or_default())
}

/// Returns ring's algorithms, with the fastest cipher and the fastest key exchange first.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, which docs/security.md says")]
fn provider() -> Arc<CryptoProvider> {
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

fn node_name() -> ServerName<'static> {
    ServerName::try_from(NODE_NAME).expect("the constant is a DNS name")
}

fn identity(chain: Option<&[CertificateDer<'_>]>) -> io::Result<PeerIdentity> {
    let Some(chain) = chain else { return Ok(PeerIdentity::Anonymous) };
    let invalid = |error| io::Error::new(io::ErrorKind::PermissionDenied, format!("the peer's {error}"));
    material::certificate(chain).map(PeerIdentity::Certified).map_err(invalid)
}

/// Gives the errors of rustls a kind, and a text that names the next step.
fn explained(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(cause @ rustls::Error::InvalidCertificate(_)) => {
            io::Error::new(io::ErrorKind::PermissionDenied, format!("the peer's certificate: {}", explanation(cause)))
        }
        Some(rustls::Error::InvalidMessage(_)) => {
            io::Error::new(io::ErrorKind::InvalidData, "the peer does not use TLS")
        }
        _ => error,
    }
}

fn explanation(error: &rustls::Error) -> String {
    use rustls::CertificateError as Defect;
    let rustls::Error::InvalidCertificate(defect) = error else { return error.to_string() };
    match defect {
        Defect::UnknownIssuer | Defect::BadSignature => format!(
            "no CA in {AUTHORITIES_FILE} has signed it; the certificates of intermediate CAs must follow it in {CERTIFICATE_FILE}"
        ),
        Defect::UnsupportedSignatureAlgorithmContext { .. }
        | Defect::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("its signature is not supported: expected {}, by a key of {}", material::HASHES, material::KEYS)
        }
        Defect::Expired | Defect::ExpiredContext { .. } => {
            "it has expired: issue a new one with `quipu certs`".to_owned()
        }
        Defect::NotValidYet | Defect::NotValidYetContext { .. } => "it is not valid yet: check the clocks".to_owned(),
        Defect::NotValidForName | Defect::NotValidForNameContext { .. } => {
            format!("a node's certificate needs the DNS name {NODE_NAME}")
        }
        other => other.to_string(),
    }
}

fn now(clock: &dyn Clock) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(clock.wall().get().try_into().unwrap_or(0)))
}

/// The environment's clock, for rustls.
struct WallClock(Arc<dyn Clock>);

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
