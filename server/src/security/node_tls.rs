//! TLS of a node: the check of its own certificate, its listeners for Kafka's clients, and the connections that it opens.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use quipu_protocol::NodeId;
use quipu_protocol::access::{Certificate, Subject};
use quipu_protocol::environment::{
    BoxFuture, Connection, Environment, Handshake, HttpVersion, Network, OwnCertificate, PeerIdentity, Tls,
};
use quipu_sdk::system::tls::{ListenerOptions, ListenerTls, SystemTls, TlsError};

use super::Principal;
use super::connections::{Connections, Login, Rejection};
use super::gate::Gate;
use super::kafka_listener::KafkaListener;
use crate::config::{ListenerConfig, SecurityProtocol, ServerConfig, Settings};

/// Reason why a node cannot use its certificates.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// The certificates are unreadable or invalid.
    #[error("cannot use the certificates in {}: {source}", directory.display())]
    Certificates {
        /// Value of `security.certs_dir`.
        directory: PathBuf,
        /// The defect.
        source: TlsError,
    },
    /// The certificate is missing, or belongs to somebody else.
    #[error(
        "node {node} has {}: issue its own with `quipu certs node {node}`",
        found.as_ref().map_or("no certificate".to_owned(), |subject| format!("the certificate of {subject}"))
    )]
    NotItsOwn {
        /// The node.
        node: NodeId,
        /// Holder of the certificate.
        found: Option<Subject>,
    },
    /// The node has no certificates, but its data directory was served with certificates before.
    #[error(
        "the data directory was served with certificates, and the node has none now: pass --certs. To let anybody who \
         reaches the node read and change all logs, start it once with security.allow_downgrade"
    )]
    Downgrade,
    /// A listener has logins or TLS, and the node has no certificates, and so no users.
    #[error(
        "the listener {0} has TLS or users, which need certificates on the node: pass --certs (docs/operate/security.md). The \
         nodes then use TLS among themselves, also if their clients do not"
    )]
    ListenerNeedsCertificates(String),
    /// A listener would admit clients without a login, and names no user for them.
    #[error(
        "the listener {0} has the protocol PLAINTEXT, and this node has users and permissions: name the user as which \
         its clients act in kafka.listeners.{0}.anonymous_user, or use SASL_PLAINTEXT"
    )]
    ListenerNeedsUser(String),
    /// The certificates of a listener are unreadable or invalid.
    #[error("cannot use the certificates of the listener {listener}: {source}")]
    ListenerCertificates {
        /// Name of the listener.
        listener: String,
        /// The defect.
        source: TlsError,
    },
}

/// Sets up TLS for a node, and makes the outbound connections of `environment` obey the access rules.
///
/// The certificates are taken from `environment.tls`, or else from `security.certs_dir`. Returns `None` if neither is
/// set.
pub(crate) fn secure(
    config: &ServerConfig,
    settings: Settings,
    environment: &mut Environment,
) -> Result<Option<Arc<Connections>>, SecurityError> {
    let mut files = None;
    let tls = match (environment.tls.take(), config.certs_directory()) {
        (Some(tls), _) => tls,
        (None, Some(directory)) => {
            let opened = SystemTls::open(directory, Arc::clone(&environment.clock));
            let opened =
                opened.map_err(|source| SecurityError::Certificates { directory: directory.to_owned(), source })?;
            Arc::<SystemTls>::clone(files.insert(Arc::new(opened)))
        }
        (None, None) => return Ok(None),
    };
    let found = tls.own().map(|own| own.certificate.subject);
    let is_its_own = found.as_ref().and_then(Subject::as_node).is_some_and(|node| node.covers(config.node()));
    if !is_its_own {
        return Err(SecurityError::NotItsOwn { node: config.node(), found });
    }
    let connections = Arc::new(Connections::new(tls, files, Arc::clone(&environment.clock), settings));
    if connections.allows_plaintext() {
        tracing::warn!("security.allow_plaintext is set: anybody who reaches this node can read and change all logs");
    }
    environment.tls =
        Some(Arc::new(NodeTls { connections: Arc::clone(&connections), network: Arc::clone(&environment.network) }));
    Ok(Some(connections))
}

/// Sets up the security of a listener whose clients are sent to `advertised`. `secured` is the result of [`secure`].
pub(crate) fn secure_listener(
    config: &ListenerConfig,
    advertised: String,
    secured: Option<&Connections>,
) -> Result<KafkaListener, SecurityError> {
    use SecurityProtocol::{Plaintext, SaslPlaintext, SaslSsl};
    let name = config.name.clone();
    let files = secured.and_then(|connections| connections.files.clone());
    check_listener(config, NodeSecurity { has_users: secured.is_some(), has_files: files.is_some() })?;

    let mut tls = None;
    if let Some(files) = files
        && !matches!(config.protocol, Some(Plaintext | SaslPlaintext))
    {
        let mut options = ListenerOptions::default();
        options.certs_directory.clone_from(&config.certs_directory);
        options.client_ca_file.clone_from(&config.client_ca_file);
        options.ignores_client_certificates = config.protocol == Some(SaslSsl);
        options.allows_tls12 = config.allows_tls12;
        let opened = ListenerTls::open(files, options);
        tls = Some(opened.map_err(|source| SecurityError::ListenerCertificates { listener: name, source })?);
    }
    Ok(KafkaListener { config: config.clone(), advertised, is_secured: secured.is_some(), tls })
}

/// The parts of a node's security on which its listeners depend.
#[derive(Clone, Copy)]
struct NodeSecurity {
    /// True if the node has certificates, and therefore checks who its clients are.
    has_users: bool,
    /// True if those certificates are files. Only then can a listener use them for its own TLS.
    has_files: bool,
}

/// Fails if the protocol or the options of a listener do not fit the node.
fn check_listener(config: &ListenerConfig, node: NodeSecurity) -> Result<(), SecurityError> {
    use SecurityProtocol::{Plaintext, SaslPlaintext, SaslSsl, Ssl};
    let needs_files = config.has_tls_options() || matches!(config.protocol, Some(Ssl | SaslSsl));
    let needs_users = config.anonymous_user.is_some() || config.protocol == Some(SaslPlaintext);
    if (needs_files && !node.has_files) || (needs_users && !node.has_users) {
        return Err(SecurityError::ListenerNeedsCertificates(config.name.clone()));
    }
    if node.has_users && config.protocol == Some(Plaintext) && config.anonymous_user.is_none() {
        return Err(SecurityError::ListenerNeedsUser(config.name.clone()));
    }
    Ok(())
}

/// Checks that the listeners for Kafka's clients fit a node whose certificates, if it has any, are those in
/// `security.certs_dir`. It reads no file.
pub fn check_listener_security(config: &ServerConfig) -> Result<(), SecurityError> {
    let has_certificates = config.certs_directory().is_some();
    let node = NodeSecurity { has_users: has_certificates, has_files: has_certificates };
    config.kafka_listeners().iter().try_for_each(|listener| check_listener(listener, node))
}

/// TLS whose outbound connections obey the access rules: a revoked node gets no more entries.
struct NodeTls {
    connections: Arc<Connections>,
    network: Arc<dyn Network>,
}

impl NodeTls {
    /// Logs in the node at the other end of a new connection, so that the connection is closed when that login ends.
    fn watched(&self, Handshake { connection, peer }: Handshake) -> io::Result<Handshake> {
        // The caller refuses every peer that is no node.
        let PeerIdentity::Certified(certificate) = &peer else { return Ok(Handshake { connection, peer }) };
        let Some(node) = certificate.subject.as_node() else { return Ok(Handshake { connection, peer }) };
        let registration = self.connections.register_outbound();
        registration.client.peer.get_or_init(|| peer.clone());
        match self.connections.log_in(&registration.client, Login { principal: Principal::Node(node), secret: None }) {
            Ok(()) => Ok(Handshake { connection: Box::new(Gate::new(connection, registration)), peer }),
            Err(Rejection::Invalid(reason)) => {
                Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("node {node}: {reason}")))
            }
            Err(_) => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

/// Returns true if a failed handshake may mean that the peer has no TLS. That is not so if a certificate was refused,
/// or if this node has aborted the handshake to use another route.
fn may_lack_tls(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ConnectionAborted)
}

impl Tls for NodeTls {
    fn connect<'a>(
        &'a self,
        connection: Box<dyn Connection>,
        address: &'a str,
    ) -> BoxFuture<'a, io::Result<Handshake>> {
        Box::pin(async move {
            match self.connections.tls().connect(connection, address).await {
                Err(error) if self.connections.allows_plaintext() && may_lack_tls(&error) => {
                    tracing::debug!(address, %error, "connecting without TLS");
                    Ok(Handshake { connection: self.network.connect(address).await?, peer: PeerIdentity::Plaintext })
                }
                handshake => self.watched(handshake?),
            }
        })
    }

    fn accept(
        &self,
        connection: Box<dyn Connection>,
        from: SocketAddr,
        protocol: HttpVersion,
    ) -> BoxFuture<'_, io::Result<Handshake>> {
        self.connections.tls().accept(connection, from, protocol)
    }

    fn reload(&self) -> io::Result<()> {
        self.connections.tls().reload()
    }

    fn trust_version(&self) -> u64 {
        self.connections.tls().trust_version()
    }

    fn trusts(&self, certificate: &Certificate) -> bool {
        self.connections.tls().trusts(certificate)
    }

    fn own(&self) -> Option<OwnCertificate> {
        self.connections.tls().own()
    }

    fn sign(&self, node: NodeId, hosts: &[String], public_key: &[u8]) -> io::Result<String> {
        self.connections.tls().sign(node, hosts, public_key)
    }
}
