//! TLS 1.3 with rustls, and a CA that issues the certificates for it.
//!
//! A process has a directory of certificates. The names are those of a Kubernetes secret:
//!
//! | file | content | needed by |
//! |---|---|---|
//! | [`ca.crt`](AUTHORITIES_FILE) | certificates of the trusted CAs | all |
//! | [`tls.crt`](CERTIFICATE_FILE), [`tls.key`](KEY_FILE) | own certificate and its key | nodes, and users without a secret |
//! | [`ca.key`](AUTHORITY_KEY_FILE) | key of a CA | nodes that redeem join tokens |
//!
//! Clients accept any node's certificate at any address, so that addresses can change.

mod authority;
mod diagnosis;
mod distinguished_name;
mod handshake;
mod join;
mod listener;
mod loaded;
mod material;
mod peeked;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

pub use authority::{Authority, Issued, Validity};
pub use handshake::SystemTls;
pub use join::{JoinError, JoinToken, join};
pub use listener::{ListenerOptions, ListenerTls};
pub use material::{CertificateInfo, Pem, inspect};

/// File with the certificates of the trusted CAs.
pub const AUTHORITIES_FILE: &str = "ca.crt";
/// File with the key of a CA.
pub const AUTHORITY_KEY_FILE: &str = "ca.key";
/// File with the own certificate, followed by those of intermediate CAs.
pub const CERTIFICATE_FILE: &str = "tls.crt";
/// File with the key of the own certificate.
pub const KEY_FILE: &str = "tls.key";

/// DNS name in the certificate of every node. Clients verify it instead of the node's address.
///
/// A certificate that has this name, and no URI of a subject, is valid for [any node](quipu_protocol::access::Subject::AnyNode).
pub const NODE_NAME: &str = "node.quipu.internal";

/// DNS name that makes a certificate without a URI of a subject that of the built-in administrator. Some issuers, such
/// as Helm, cannot write URIs.
pub const ADMIN_NAME: &str = "admin.quipu.internal";

/// Reason why certificates cannot be used or issued. Never contains a key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A certificate, a key or an argument is invalid.
    #[error("{what}: {reason}")]
    Invalid {
        /// The file or argument.
        what: &'static str,
        /// The defect, and the next step.
        reason: String,
    },
}

impl TlsError {
    fn invalid(what: &'static str, reason: impl ToString) -> Self {
        Self::Invalid { what, reason: reason.to_string() }
    }
}
