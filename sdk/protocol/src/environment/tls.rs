//! Encryption of connections, and the identities of their peers.

use std::io;
use std::net::SocketAddr;

use super::{BoxFuture, Connection};
use crate::certificate::Certificate;
use crate::{NodeId, Timestamp};

/// TLS with the certificates of one process. Handshakes have no deadline: the caller sets one.
///
/// A handshake fails with [`io::ErrorKind::PermissionDenied`] if a certificate has expired, is not
/// signed by a trusted CA, or names no [`Subject`](crate::access::Subject).
pub trait Tls: Send + Sync + 'static {
    /// Makes the client's handshake on a connection to `address`.
    fn connect<'a>(&'a self, connection: Box<dyn Connection>, address: &'a str)
    -> BoxFuture<'a, io::Result<Handshake>>;

    /// Makes the server's handshake on a connection from `from`. If the client does not speak TLS,
    /// returns the connection with all its bytes, and [`PeerIdentity::Plaintext`].
    fn accept(
        &self,
        connection: Box<dyn Connection>,
        from: SocketAddr,
        protocol: HttpVersion,
    ) -> BoxFuture<'_, io::Result<Handshake>>;

    /// Reads the certificates again, for later handshakes.
    ///
    /// # Errors
    /// If they are unreadable or invalid. The former ones stay in use.
    fn reload(&self) -> io::Result<()>;

    /// Returns a number that grows whenever the trusted CAs have changed.
    fn trust_version(&self) -> u64;

    /// Returns true if a handshake would still accept `certificate`.
    fn trusts(&self, certificate: &Certificate) -> bool;

    /// Returns the certificate of this process, if it has one.
    fn own(&self) -> Option<OwnCertificate>;

    /// Issues a certificate in PEM for `node` at `hosts`. `public_key` is a SubjectPublicKeyInfo in
    /// DER.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] for an invalid key or host. Any other kind if this process
    /// cannot use the CA's key.
    fn sign(&self, node: NodeId, hosts: &[String], public_key: &[u8]) -> io::Result<String>;
}

/// The protocol that a port speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.1, or a protocol other than HTTP: the handshake selects nothing.
    Http1,
    /// HTTP/2, which the handshake selects (ALPN).
    Http2,
}

/// A connection after its handshake.
#[derive(derive_more::Debug)]
#[debug("Handshake {{ .. }}")]
pub struct Handshake {
    /// The connection, which encrypts unless the peer is [`PeerIdentity::Plaintext`].
    pub connection: Box<dyn Connection>,
    /// The other side.
    pub peer: PeerIdentity,
}

/// The other side of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerIdentity {
    /// It does not use TLS.
    Plaintext,
    /// It has shown no certificate, and may log in. It uses TLS, unless its listener is set up without TLS.
    Anonymous,
    /// It has proven that it has the key of this valid certificate.
    Certified(Certificate),
}

/// The certificate of this process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnCertificate {
    /// The certificate.
    pub certificate: Certificate,
    /// Last moment at which the certificate of the CA that signed it is valid.
    pub authority_expires_at: Timestamp,
}
