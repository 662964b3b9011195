//! A listener for Kafka's clients, and the ways in which a client may identify itself on it.
//!
//! | protocol | TLS | a client acts as |
//! |---|---|---|
//! | none | yes | the user of its certificate, or else of its SASL login |
//! | `SSL` | yes | the user of its certificate, or else the anonymous user, if the listener has one |
//! | `SASL_SSL` | yes | the user of its SASL login |
//! | `SASL_PLAINTEXT` | no | the user of its SASL login |
//! | `PLAINTEXT` | no | the anonymous user |
//!
//! # Invariants
//! - On a node with certificates, a listener with a protocol admits only users, whose permissions and quotas apply.
//! - Only a URI in a certificate of the cluster's CA names a node or `admin`. A subject never does.

use std::io;
use std::net::SocketAddr;

use quipu_protocol::access::Subject;
use quipu_protocol::environment::{Connection, Handshake, HttpVersion, PeerIdentity, Tls};
use quipu_protocol::{UserName, v1};
use quipu_sdk::system::tls::{CertificateInfo, ListenerTls};

use crate::config::{ListenerConfig, SecurityProtocol};

/// One of the node's listeners for Kafka's clients.
pub(crate) struct KafkaListener {
    pub(crate) config: ListenerConfig,
    /// Address to which the clients of this listener are sent, `host:port`.
    pub(crate) advertised: String,
    /// True if the node has certificates.
    pub(super) is_secured: bool,
    /// `None` without TLS, and if the node's environment provides the TLS.
    pub(super) tls: Option<ListenerTls>,
}

impl KafkaListener {
    pub(crate) fn name(&self) -> &str {
        &self.config.name
    }

    /// Returns the name and the address that the node registers in the catalog.
    pub(crate) fn endpoint(&self) -> v1::KafkaEndpoint {
        v1::KafkaEndpoint { listener: self.config.name.clone(), address: self.advertised.clone() }
    }

    /// Returns the protocol that clients use. A listener that accepts both `SSL` and `SASL_SSL` gives the latter.
    pub(crate) fn protocol(&self) -> SecurityProtocol {
        let of_node = if self.is_secured { SecurityProtocol::SaslSsl } else { SecurityProtocol::Plaintext };
        self.config.protocol.unwrap_or(of_node)
    }

    /// Returns true if clients may log in by SASL.
    pub(crate) fn offers_sasl(&self) -> bool {
        matches!(self.protocol(), SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl)
    }

    /// Makes the handshake that the listener's protocol asks for. `of_node` is the TLS of the node's own port.
    ///
    /// A listener without TLS reports its clients as [`PeerIdentity::Anonymous`]: they may log in, and have no rights
    /// until then. [`PeerIdentity::Plaintext`] remains for clients that omit the TLS which their listener requires.
    pub(super) async fn accept(
        &self,
        connection: Box<dyn Connection>,
        from: SocketAddr,
        of_node: &dyn Tls,
    ) -> io::Result<Handshake> {
        if matches!(self.protocol(), SecurityProtocol::Plaintext | SecurityProtocol::SaslPlaintext) {
            return Ok(Handshake { connection, peer: PeerIdentity::Anonymous });
        }
        match &self.tls {
            Some(tls) => tls.accept(connection, |certificate| self.identify(certificate)).await,
            None => of_node.accept(connection, from, HttpVersion::Http1).await,
        }
    }

    /// Returns the holder of a verified certificate; `None` if it names nobody, and the client has another way to log
    /// in. Without another way, the error names the subject, which the operator needs to mend the rules.
    fn identify(&self, certificate: &CertificateInfo) -> io::Result<Option<Subject>> {
        let is_of_cluster = self.config.client_ca_file.is_none();
        if is_of_cluster && certificate.subject.is_some() {
            return Ok(certificate.subject.clone());
        }
        if let Some(user) = self.user_of(&certificate.rfc2253_name) {
            return Ok(Some(Subject::User(user)));
        }
        if self.offers_sasl() || self.config.anonymous_user.is_some() {
            return Ok(None);
        }
        let reason = format!(
            "the certificate of {:.300} names no user on the listener {}: see its principal_mapping_rules, which never \
             give admin",
            certificate.rfc2253_name,
            self.name()
        );
        Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
    }

    /// Returns the user that the mapping rules derive from `subject`.
    fn user_of(&self, subject: &str) -> Option<UserName> {
        let name = self.config.mapping_rules.as_ref()?.name_of(subject)?;
        name.parse().ok().filter(|user: &UserName| !user.is_admin())
    }

    /// Describes the listener for the doctor.
    pub(crate) fn report(&self) -> v1::KafkaListener {
        let config = &self.config;
        let accepts_both = self.is_secured && config.protocol.is_none();
        let (host, _) = self.advertised.rsplit_once(':').unwrap_or_default();
        let own_tls = self.tls.as_ref().filter(|_| config.certs_directory.is_some());
        v1::KafkaListener {
            name: config.name.clone(),
            advertised: self.advertised.clone(),
            protocol: if accepts_both { "SSL,SASL_SSL".to_owned() } else { self.protocol().to_string() },
            allows_tls12: config.allows_tls12,
            anonymous_user: config.anonymous_user.as_ref().map(ToString::to_string).unwrap_or_default(),
            mapping_rules: config.mapping_rules.as_ref().map(ToString::to_string).unwrap_or_default(),
            has_client_authorities: config.client_ca_file.is_some(),
            certificate_expires_at: own_tls.map(|tls| tls.expires_at().get()),
            certificate_lacks_host: self.tls.as_ref().is_some_and(|tls| tls.lacks_host(host.trim_matches(['[', ']']))),
        }
    }
}
