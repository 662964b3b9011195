//! The contents of a verified certificate that Quipu uses.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::digest::sha256;
use crate::names::ParseError;
use crate::{NodeId, Timestamp, UserName};

/// The characters of a user's name that are percent-encoded in its URI.
const ENCODED_IN_URI: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'@').remove(b'-');

/// A certificate of a node or of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Its holder.
    pub subject: Subject,
    /// Its public key.
    pub key: KeyId,
    /// Last moment at which it is valid.
    pub expires_at: Timestamp,
    /// The certificate and those of intermediate CAs, in the encoding of the
    /// [`Tls`](crate::environment::Tls) that has read them.
    pub chain: Arc<[Bytes]>,
}

/// Holder of a certificate. A certificate names it in a URI among its subject alternative names:
/// `quipu://node/2`, `quipu://node/any` or `quipu://user/billing`. In a user's name, all characters but `A-Z a-z 0-9 . _ @ -` are
/// percent-encoded, with capital letters: `quipu://user/CN%3Dbilling`.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Subject {
    /// A node of the cluster.
    #[display("node {_0}")]
    Node(NodeId),
    /// Each node of the cluster: all of them share the certificate.
    #[display("any node")]
    AnyNode,
    /// A user.
    #[display("user {_0}")]
    User(UserName),
}

impl Subject {
    /// Beginning of all URIs of subjects.
    pub const SCHEME: &str = "quipu://";

    /// Returns its URI.
    pub fn uri(&self) -> String {
        match self {
            Self::Node(node) => format!("{}node/{node}", Self::SCHEME),
            Self::AnyNode => format!("{}node/any", Self::SCHEME),
            Self::User(user) => format!("{}user/{}", Self::SCHEME, utf8_percent_encode(user.as_str(), ENCODED_IN_URI)),
        }
    }

    /// Returns the nodes as which the holder may act; `None` for a user.
    pub fn as_node(&self) -> Option<CertifiedNode> {
        match self {
            Self::Node(node) => Some(CertifiedNode::One(*node)),
            Self::AnyNode => Some(CertifiedNode::Any),
            Self::User(_) => None,
        }
    }

    /// Parses a URI. Each subject has exactly one.
    pub fn from_uri(uri: &str) -> Result<Self, ParseError> {
        let subject = match uri.strip_prefix(Self::SCHEME).and_then(|path| path.split_once('/')) {
            Some(("node", "any")) => Some(Self::AnyNode),
            Some(("node", node)) => node.parse().ok().filter(|node| *node != 0).map(NodeId::new).map(Self::Node),
            Some(("user", user)) => percent_decode_str(user).decode_utf8_lossy().parse().ok().map(Self::User),
            _ => None,
        };
        let invalid =
            || ParseError(format!("invalid subject {uri:?}: expected quipu://node/NUMBER or quipu://user/NAME"));
        subject.filter(|subject| subject.uri() == uri).ok_or_else(invalid)
    }
}

/// The node in a certificate. It is an extension of each request between nodes that use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum CertifiedNode {
    /// The certificate belongs to this node alone.
    #[display("{_0}")]
    One(NodeId),
    /// All nodes share the certificate.
    #[display("any")]
    Any,
}

impl CertifiedNode {
    /// Returns true if the holder may act as `node`.
    pub fn covers(self, node: NodeId) -> bool {
        self == Self::Any || self == Self::One(node)
    }
}

/// Identifies a public key: the SHA-256 hash of its SubjectPublicKeyInfo, shown as 64 hexadecimal
/// digits.
///
/// Keys are revoked instead of certificates. A hash of a certificate would not do, because anybody
/// can turn an ECDSA signature into another valid one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId([u8; 32]);

impl KeyId {
    /// Returns the id of a SubjectPublicKeyInfo in DER.
    pub fn of(public_key: &[u8]) -> Self {
        Self(sha256(public_key))
    }

    /// Returns the hash.
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

impl TryFrom<&[u8]> for KeyId {
    type Error = ParseError;

    fn try_from(hash: &[u8]) -> Result<Self, ParseError> {
        hash.try_into().map(Self).map_err(|_| ParseError(format!("a key id has 32 bytes; this one has {}", hash.len())))
    }
}

impl FromStr for KeyId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let digit = |digit: char| digit.to_digit(16).and_then(|value| u8::try_from(value).ok());
        match text.chars().map(digit).collect::<Option<Vec<u8>>>() {
            Some(digits) if digits.len() == 64 => {
                Ok(Self(std::array::from_fn(|at| digits[2 * at] << 4 | digits[2 * at + 1])))
            }
            _ => Err(ParseError(format!("invalid key id {text:?}: expected 64 hexadecimal digits"))),
        }
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_has_exactly_one_uri() {
        for uri in
            ["quipu://node/2", "quipu://node/any", "quipu://user/ann@example.org", "quipu://user/CN%3Da%2Fb%20%C3%BC"]
        {
            assert_eq!(Subject::from_uri(uri).expect("a subject").uri(), uri);
        }
        for uri in
            ["quipu://node/0", "quipu://node/02", "quipu://node/+2", "quipu://user/", "quipu://user/a/b", "node/2"]
        {
            Subject::from_uri(uri).expect_err(uri);
        }
        for uri in ["quipu://user/%61dmin", "quipu://user/a%3db", "quipu://user/a=b", "quipu://user/a%FF"] {
            Subject::from_uri(uri).expect_err(uri);
        }
    }

    #[test]
    fn key_id_is_the_sha256_in_hexadecimal() {
        let text = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(KeyId::of(b"abc").to_string(), text);
        assert_eq!(text.parse(), Ok(KeyId::of(b"abc")));
        text[1..].parse::<KeyId>().expect_err("a digit is missing");
    }
}
