//! Keys of a configuration besides its settings, and the environment variables of keys.

use std::fmt;

/// Keys that are not settings.
pub(super) const NODE_ID: &str = "node_id";
pub(super) const LISTEN: &str = "listen";
pub(super) const ADVERTISE: &str = "advertise";
pub(super) const HTTP: &str = "http";
pub(super) const METRICS: &str = "metrics";
pub(super) const CERTS_DIR: &str = "security.certs_dir";
pub(super) const DATA_DIR: &str = "data_dir";
pub(super) const JOIN: &str = "join";
pub(super) const CLUSTER_NAME: &str = "cluster_name";
pub(super) const ZONE: &str = "zone";
pub(super) const PEERS: &str = "peers";
pub(super) const STORE: &str = "archive.store";
pub(super) const KEY_FILE: &str = "archive.key_file";
pub(super) const KAFKA_LISTEN: &str = "kafka.listen";
pub(super) const KAFKA_ADVERTISE: &str = "kafka.advertise";
pub(super) const CONSOLE_HOSTS: &str = "server.console_hosts";
pub(super) const OTLP_ENDPOINT: &str = "telemetry.otlp_endpoint";
pub(super) const OAUTH_ISSUER: &str = "oauth.issuer";
pub(super) const OAUTH_AUDIENCE: &str = "oauth.audience";
pub(super) const OAUTH_USER_CLAIM: &str = "oauth.user_claim";
pub(super) const OAUTH_JWKS: &str = "oauth.jwks";
pub(super) const OAUTH_CA_FILE: &str = "oauth.ca_file";
/// The keys that describe the OpenID provider.
pub(super) const OAUTH: [&str; 5] = [OAUTH_ISSUER, OAUTH_AUDIENCE, OAUTH_USER_CLAIM, OAUTH_JWKS, OAUTH_CA_FILE];
/// All keys that are not in the table of settings, in the order of the example file.
pub(super) const OTHERS: [&str; 22] = [
    NODE_ID,
    LISTEN,
    ADVERTISE,
    HTTP,
    METRICS,
    DATA_DIR,
    JOIN,
    CLUSTER_NAME,
    ZONE,
    PEERS,
    STORE,
    KEY_FILE,
    CONSOLE_HOSTS,
    KAFKA_LISTEN,
    KAFKA_ADVERTISE,
    CERTS_DIR,
    OAUTH_ISSUER,
    OAUTH_AUDIENCE,
    OAUTH_USER_CLAIM,
    OAUTH_JWKS,
    OAUTH_CA_FILE,
    OTLP_ENDPOINT,
];

/// The value of [`NODE_ID`] that stands for the name of the host.
pub(super) const HOSTNAME: &str = "{hostname}";

/// Beginning of all variables.
pub(super) const PREFIX: &str = "QUIPU_";

/// The environment variable of a key.
pub fn variable_of(key: &str) -> String {
    format!("{PREFIX}{}", key.to_ascii_uppercase().replace('.', "_"))
}

/// A variable that begins with `QUIPU_` and is not a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IgnoredVariable {
    /// Name of the variable.
    pub name: String,
    /// True if Kubernetes sets it for a service.
    pub is_of_kubernetes: bool,
    /// Most similar variable of a setting, if one is similar.
    pub nearest: Option<String>,
}

impl fmt::Display for IgnoredVariable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown variable {} is ignored", self.name)?;
        match &self.nearest {
            Some(nearest) => write!(f, "; did you mean {nearest}?"),
            None => Ok(()),
        }
    }
}
