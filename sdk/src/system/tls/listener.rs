//! TLS of a port for clients only, which may have its own certificate, its own CAs, and TLS 1.2.
//!
//! Nothing here changes whom the node trusts on its other ports, or the connections between nodes.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_protocol::Timestamp;
use quipu_protocol::access::{Certificate, Subject};
use quipu_protocol::environment::{Connection, Handshake, PeerIdentity};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion};
use tokio::io::AsyncReadExt as _;
use tokio_rustls::TlsAcceptor;

use super::handshake::{HANDSHAKE_RECORD, SEND_BUFFER_BYTES, SystemTls, explained};
use super::loaded::{WallClock, certified_key, now, provider};
use super::material::{self, CertificateInfo};
use super::peeked::Peeked;
use super::{CERTIFICATE_FILE, KEY_FILE, TlsError, diagnosis};

/// Name of the file with the clients' CAs in errors.
const CLIENT_AUTHORITIES: &str = "client_ca_file";
/// Maximum number of CAs whose names are sent in a handshake. With more CAs, no name is sent.
const MAX_NAMED_AUTHORITIES: usize = 64;

/// The differences between the TLS of a listener and that of its node.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ListenerOptions {
    /// Directory with the `tls.crt` and `tls.key` that the listener presents. Default: those of the node.
    pub certs_directory: Option<PathBuf>,
    /// File with the only CAs whose client certificates are accepted. Default: the CAs of the cluster.
    pub client_ca_file: Option<PathBuf>,
    /// True if clients are not asked for a certificate.
    pub ignores_client_certificates: bool,
    /// True if TLS 1.2 is accepted besides TLS 1.3.
    pub allows_tls12: bool,
}

/// The server's side of TLS on one listener.
#[derive(derive_more::Debug)]
#[debug("ListenerTls {{ options: {options:?}, .. }}")]
pub struct ListenerTls {
    node: Arc<SystemTls>,
    options: ListenerOptions,
    prepared: Mutex<Arc<Prepared>>,
}

/// The certificates of a listener, in PEM.
#[derive(PartialEq)]
struct Files {
    chain: String,
    key: String,
    client_authorities: String,
}

/// Valid certificates, prepared for handshakes.
struct Prepared {
    files: Files,
    config: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    /// The certificate that the listener presents.
    own: CertificateInfo,
}

impl ListenerTls {
    /// Reads the files in `options`, and takes the remaining certificates from `node`.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is invalid.
    pub fn open(node: Arc<SystemTls>, options: ListenerOptions) -> Result<Self, TlsError> {
        let prepared = Prepared::new(Files::read(&node, &options)?, &node, &options)?;
        Ok(Self { node, options, prepared: Mutex::new(Arc::new(prepared)) })
    }

    fn prepared(&self) -> Arc<Prepared> {
        Arc::clone(&self.prepared.lock())
    }

    /// Reads the certificates again, for later handshakes. Returns true if the trusted CAs have changed.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is invalid. The former certificates stay in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        // The lock is held throughout, so that older contents never replace newer ones.
        let mut prepared = self.prepared.lock();
        let files = Files::read(&self.node, &self.options)?;
        if files == prepared.files {
            return Ok(false);
        }
        let has_other_authorities = files.client_authorities != prepared.files.client_authorities;
        *prepared = Arc::new(Prepared::new(files, &self.node, &self.options)?);
        Ok(has_other_authorities)
    }

    /// Makes the server's handshake. If the client does not speak TLS, returns the connection with all its bytes, and
    /// [`PeerIdentity::Plaintext`].
    ///
    /// `identify` returns the holder of a verified certificate. If it returns `None`, the client counts as one without
    /// a certificate.
    ///
    /// # Errors
    /// [`io::ErrorKind::PermissionDenied`] if the client's certificate is refused, and any error of `identify`.
    pub async fn accept(
        &self,
        mut connection: Box<dyn Connection>,
        identify: impl FnOnce(&CertificateInfo) -> io::Result<Option<Subject>>,
    ) -> io::Result<Handshake> {
        let first = connection.read_u8().await?;
        let connection = Peeked { first: Some(first), connection };
        if first != HANDSHAKE_RECORD {
            return Ok(Handshake { connection: Box::new(connection), peer: PeerIdentity::Plaintext });
        }
        let acceptor = TlsAcceptor::from(Arc::clone(&self.prepared().config));
        let mut stream = acceptor.accept(connection).await.map_err(|error| self.explained(error))?;
        let (_, session) = stream.get_mut();
        session.set_buffer_limit(Some(SEND_BUFFER_BYTES));

        let mut peer = PeerIdentity::Anonymous;
        if let Some(chain @ [first, ..]) = session.peer_certificates() {
            let contents = CertificateInfo::of("the peer's certificate", first)
                .map_err(|error| io::Error::new(io::ErrorKind::PermissionDenied, error))?;
            if let Some(subject) = identify(&contents)? {
                let chain = chain.iter().map(|der| der.to_vec().into()).collect();
                let CertificateInfo { key, expires_at, .. } = contents;
                peer = PeerIdentity::Certified(Certificate { subject, key, expires_at, chain });
            }
        }
        Ok(Handshake { peer, connection: Box::new(stream) })
    }

    /// Explains the error of a handshake. An unknown issuer is missing from the listener's own CAs, if it has some.
    fn explained(&self, error: io::Error) -> io::Error {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        if let Some(path) = &self.options.client_ca_file
            && let Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) = cause
        {
            let reason = format!("the peer's certificate: no CA in {} has signed it", path.display());
            return io::Error::new(io::ErrorKind::PermissionDenied, reason);
        }
        explained(error)
    }

    /// Returns true if a handshake would still accept `certificate`.
    pub fn trusts(&self, certificate: &Certificate) -> bool {
        let chain: Vec<CertificateDer<'_>> = certificate.chain.iter().map(|der| der[..].into()).collect();
        let Some((first, intermediates)) = chain.split_first() else { return false };
        self.prepared().verifier.verify_client_cert(first, intermediates, now(&*self.node.clock)).is_ok()
    }

    /// Last moment at which the certificate that the listener presents is valid.
    pub fn expires_at(&self) -> Timestamp {
        self.prepared().own.expires_at
    }

    /// Returns true if the listener's certificate certainly does not name `host`. A certificate without alternative
    /// names gives false, because some clients then compare the host with its common name.
    pub fn lacks_host(&self, host: &str) -> bool {
        let own = &self.prepared().own;
        let der = CertificateDer::from(&own.der[..]);
        let (Ok(parsed), Ok(name)) = (ParsedCertificate::try_from(&der), ServerName::try_from(host)) else {
            return false;
        };
        !own.hosts.is_empty() && rustls::client::verify_server_name(&parsed, &name).is_err()
    }
}

impl Files {
    /// Reads the listener's own files. The others are those that the node has checked and uses.
    fn read(node: &SystemTls, options: &ListenerOptions) -> Result<Self, TlsError> {
        let of_node = &node.loaded().pem;
        let (chain, key) = match &options.certs_directory {
            Some(directory) => (material::read(directory, CERTIFICATE_FILE)?, material::read(directory, KEY_FILE)?),
            None => of_node.own.clone().ok_or_else(|| TlsError::invalid(CERTIFICATE_FILE, "it is missing"))?,
        };
        let client_authorities = match &options.client_ca_file {
            Some(path) => material::read_file(path.clone())?,
            None => of_node.authorities.clone(),
        };
        Ok(Self { chain, key, client_authorities })
    }
}

impl Prepared {
    fn new(files: Files, node: &SystemTls, options: &ListenerOptions) -> Result<Self, TlsError> {
        let provider = provider_with_tls12();
        let chain = material::certificates(CERTIFICATE_FILE, &files.chain)?;
        diagnosis::check_algorithms(&chain)?;
        let own = CertificateInfo::of(CERTIFICATE_FILE, &chain[0])?;
        let key = certified_key(chain, &files.key, &provider)?;
        let verifier = if options.ignores_client_certificates {
            WebPkiClientVerifier::no_client_auth()
        } else {
            client_verifier(&files.client_authorities, &provider)?
        };

        let versions: &[&SupportedProtocolVersion] = if options.allows_tls12 { &[&TLS13, &TLS12] } else { &[&TLS13] };
        let mut config = ServerConfig::builder_with_details(provider, Arc::new(WallClock(Arc::clone(&node.clock))))
            .with_protocol_versions(versions)
            .map_err(|error| TlsError::invalid(CERTIFICATE_FILE, error))?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_cert_resolver(key);
        // A resumed session would skip the check of the certificate.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Self { files, config: Arc::new(config), verifier, own })
    }
}

/// Returns a verifier that accepts the certificates of `authorities`, and clients without a certificate.
///
/// The handshake names these CAs. A client whose certificate is from another CA then sends none, and can log in by SASL.
fn client_verifier(authorities: &str, provider: &Arc<CryptoProvider>) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in material::certificates(CLIENT_AUTHORITIES, authorities)? {
        roots.add(authority).map_err(|error| TlsError::invalid(CLIENT_AUTHORITIES, error))?;
    }
    let has_too_many_names = roots.len() > MAX_NAMED_AUTHORITIES;
    let mut builder =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider)).allow_unauthenticated();
    if has_too_many_names {
        builder = builder.clear_root_hint_subjects();
    }
    builder.build().map_err(|error| TlsError::invalid(CLIENT_AUTHORITIES, error))
}

/// Returns the node's algorithms, and the suites of TLS 1.2. All of these have forward secrecy and authenticated
/// encryption. They are used only if that version is allowed.
fn provider_with_tls12() -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(provider());
    let of_tls12 = ring::ALL_CIPHER_SUITES.iter().filter(|suite| suite.tls13().is_none());
    provider.cipher_suites.extend(of_tls12);
    Arc::new(provider)
}
