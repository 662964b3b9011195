//! Handshakes with rustls, and the reloading of certificates.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_protocol::NodeId;
use quipu_protocol::access::{Certificate, Subject};
use quipu_protocol::environment::{
    BoxFuture, Clock, Connection, Handshake, HttpVersion, OwnCertificate, PeerIdentity, Tls,
};
use rustls::pki_types::CertificateDer;
use tokio::io::AsyncReadExt as _;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::diagnosis::explanation;
use super::loaded::{Loaded, node_name, now};
use super::material::{self, Pem};
use super::peeked::Peeked;
use super::{Authority, CERTIFICATE_FILE, TlsError, Validity};

/// First byte of a TLS handshake. No HTTP request begins with it.
pub(super) const HANDSHAKE_RECORD: u8 = 0x16;
/// Size limit of the data that waits for encryption, and so of one write to the socket, in bytes.
pub(super) const SEND_BUFFER_BYTES: usize = 256 << 10;

/// TLS 1.3 with the certificates in a directory. Each outgoing connection reads the files again.
#[derive(derive_more::Debug)]
#[debug("SystemTls {{ directory: {directory:?}, .. }}")]
pub struct SystemTls {
    directory: Option<PathBuf>,
    pub(super) clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

struct State {
    loaded: Arc<Loaded>,
    /// True once a failed reload was logged, until the files are valid again.
    is_failing: bool,
    /// Number of reloads that have changed the trusted CAs.
    trust_version: u64,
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

    pub(super) fn loaded(&self) -> Arc<Loaded> {
        Arc::clone(&self.state.lock().loaded)
    }

    /// Reads the directory again, and uses its files from now on if they are valid and belong to the same subject.
    fn read_again(&self) -> Result<(), TlsError> {
        let Some(directory) = &self.directory else { return Ok(()) };
        // The state stays locked throughout, so that older contents never replace newer ones.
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
        if loaded.pem.authorities != state.loaded.pem.authorities {
            state.trust_version += 1;
        }
        state.loaded = Arc::new(loaded);
        state.is_failing = false;
        Ok(())
    }

    /// Reads the directory again. Logs only the first of a series of failures.
    fn read_again_or_warn(&self) {
        let Err(error) = self.read_again() else { return };
        let was_failing = std::mem::replace(&mut self.state.lock().is_failing, true);
        if !was_failing {
            tracing::warn!(%error, "cannot reload the certificates: the former ones stay in use");
        }
    }
}

impl Tls for SystemTls {
    fn connect<'a>(&'a self, connection: Box<dyn Connection>, _: &'a str) -> BoxFuture<'a, io::Result<Handshake>> {
        Box::pin(async move {
            // The files are read for each connection, since the loaded certificate may have been revoked and replaced.
            self.read_again_or_warn();
            let connector = TlsConnector::from(Arc::clone(&self.loaded().client));
            let mut stream = connector.connect(node_name(), connection).await.map_err(explained)?;
            let (_, session) = stream.get_mut();
            session.set_buffer_limit(Some(SEND_BUFFER_BYTES));
            let peer = identity(session.peer_certificates())?;
            Ok(Handshake { peer, connection: Box::new(stream) })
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
            let Some(config) = self.loaded().server_config(protocol) else {
                return Err(io::Error::other("this process has no certificate"));
            };
            let mut stream = TlsAcceptor::from(config).accept(connection).await.map_err(explained)?;
            let (_, session) = stream.get_mut();
            session.set_buffer_limit(Some(SEND_BUFFER_BYTES));
            let peer = identity(session.peer_certificates())?;
            Ok(Handshake { peer, connection: Box::new(stream) })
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

fn identity(chain: Option<&[CertificateDer<'_>]>) -> io::Result<PeerIdentity> {
    let Some(chain) = chain else { return Ok(PeerIdentity::Anonymous) };
    let invalid = |error| io::Error::new(io::ErrorKind::PermissionDenied, format!("the peer's {error}"));
    material::certificate(chain).map(PeerIdentity::Certified).map_err(invalid)
}

/// Gives the errors of rustls a kind, and a text that names the next step.
pub(super) fn explained(error: io::Error) -> io::Error {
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
