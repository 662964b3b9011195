//! Errors of a configuration.

use std::path::PathBuf;

use quipu_protocol::urls::{text_without_secrets, without_secrets};

use super::mapping_rules::RuleError;
use super::settings::{InvalidNumber, Unit};

/// Reason why a configuration is rejected, with the key and the expected value.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// The file is not TOML.
    #[error("the configuration is not TOML: {}", text_without_secrets(&.0.to_string()))]
    Syntax(#[from] toml::de::Error),
    /// The key is unknown.
    #[error("unknown key {key:?}{}", nearest.map(|known| format!("; did you mean {known:?}?")).unwrap_or_default())]
    UnknownKey {
        /// The key.
        key: String,
        /// Most similar known key, if one is similar.
        nearest: Option<&'static str>,
    },
    /// The value has another type or form.
    #[error("{key} = {}: expected {expected}", text_without_secrets(found))]
    BadValue {
        /// The key.
        key: String,
        /// The value.
        found: String,
        /// Description of the expected value.
        expected: &'static str,
    },
    /// The mapping rules of a listener are invalid.
    #[error("{key}: {source}")]
    BadRules {
        /// The key.
        key: String,
        /// The defect.
        source: RuleError,
    },
    /// The text of a setting is no number, size or duration.
    #[error("{key} = {found:?}: {reason}")]
    BadNumber {
        /// The key, or its environment variable.
        key: String,
        /// The text.
        found: String,
        /// The fault of the text.
        reason: InvalidNumber,
    },
    /// A number is out of its range.
    #[error("{key} = {value}: expected {least} to {most}{}", unit.suffix())]
    OutOfRange {
        /// The key.
        key: &'static str,
        /// The value.
        value: u64,
        /// Unit of the value.
        unit: Unit,
        /// Smallest allowed value.
        least: u64,
        /// Largest allowed value.
        most: u64,
    },
    /// A required value is not set.
    #[error("{key} is missing: give {flag}, set {}, or write it into the configuration file", super::variable_of(key))]
    Missing {
        /// The key.
        key: &'static str,
        /// Flag that sets it.
        flag: &'static str,
    },
    /// A node without TLS would listen on a network.
    #[error(
        "{address} is reachable from other machines, and this node has no TLS: anybody could read and delete all logs. \
         Create certificates with `quipu certs init` and `quipu certs node {node}`, and pass them with --certs \
         (docs/operate/security.md). On a network that you trust, pass --insecure"
    )]
    Exposed {
        /// The address that is not loopback.
        address: String,
        /// The node.
        node: quipu_protocol::NodeId,
    },
    /// Two values contradict each other.
    #[error("{} contradicts {}: {relation}", text_without_secrets(first), text_without_secrets(second))]
    Contradiction {
        /// The first key and its value.
        first: String,
        /// The second key and its value.
        second: String,
        /// Relation that must hold between them.
        relation: &'static str,
    },
}

impl ConfigError {
    /// Returns a [`BadValue`](Self::BadValue) that does not repeat the secrets in `url`.
    pub(super) fn bad_url(key: &str, url: &str, expected: &'static str) -> Self {
        let found = format!("{:?}", without_secrets(url));
        Self::BadValue { key: key.to_owned(), found, expected }
    }
}
