//! Configuration from environment variables.
//!
//! The variable of a key is `QUIPU_` and the key in capitals, with an underscore for each dot:
//! `raft.heartbeat_ms` is `QUIPU_RAFT_HEARTBEAT_MS`, `node_id` is `QUIPU_NODE_ID`. Peers have the
//! same form as for `--peers`. Any other variable that begins with `QUIPU_` is ignored and
//! reported, but not rejected: Kubernetes sets such variables for every service whose name begins
//! with `quipu`.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use super::draft::Draft;
use super::keys::{
    self, ADVERTISE, CERTS_DIR, DATA_DIR, HTTP, IgnoredVariable, JOIN, KAFKA_ADVERTISE, KAFKA_LISTEN, KEY_FILE, LISTEN,
    METRICS, NODE_ID, OTLP_ENDPOINT, PEERS, PREFIX, STORE, ZONE, variable_of,
};
use super::listeners::OptionKey;
use super::nearest::nearest;
use super::origin::Origin;
use super::settings::SETTINGS;
use super::{ConfigError, Setting};

/// Variables that the command line reads. They are not settings of a node, and are not reported as unknown.
const OTHERS: [&str; 19] = [
    "QUIPU_BACKUP_KEY_FILE",
    "QUIPU_BACKUP_STORE",
    "QUIPU_BOOTSTRAP",
    "QUIPU_CERTS",
    "QUIPU_CONFIG",
    "QUIPU_JOIN_TOKEN",
    "QUIPU_LOG",
    "QUIPU_NODE_DIR",
    "QUIPU_OAUTH_TOKEN_FILE",
    "QUIPU_POSTGRES_LOG",
    "QUIPU_POSTGRES_SOURCE",
    "QUIPU_PROFILE",
    "QUIPU_RENEW_COMMAND",
    "QUIPU_RESTART_COMMAND",
    "QUIPU_SECRET",
    "QUIPU_SECRET_FILE",
    "QUIPU_THREADS",
    "QUIPU_UNSAFE_TEST_LEVEL",
    "QUIPU_USER",
];

/// Returns true if Kubernetes sets a variable of this name and value for a service: the service's
/// host and ports, also in the format of Docker's links.
fn is_of_kubernetes(name: &str, value: &str) -> bool {
    let is_link = |rest: &str| {
        let mut parts = rest.split('_');
        let is_number = |part: &str| part.parse::<u16>().is_ok();
        parts.next().is_some_and(is_number)
            && matches!(parts.next(), Some("TCP" | "UDP" | "SCTP"))
            && matches!(parts.next(), None | Some("PROTO" | "PORT" | "ADDR"))
            && parts.next().is_none()
    };
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || (name.ends_with("_PORT") && value.contains("://"))
        || name.split_once("_PORT_").is_some_and(|(_, rest)| is_link(rest))
}

/// Describes a variable that is not a setting. `keys` maps the variables of all settings to their keys.
fn ignored(name: String, value: &OsStr, keys: &BTreeMap<String, &str>) -> IgnoredVariable {
    if is_of_kubernetes(&name, &value.to_string_lossy()) {
        return IgnoredVariable { name, is_of_kubernetes: true, nearest: None };
    }
    // Names are compared without the common prefix, which would make any two of them similar.
    let known = keys.keys().map(String::as_str).chain(OTHERS).filter_map(|known| known.strip_prefix(PREFIX));
    let similar = name.strip_prefix(PREFIX).and_then(|own| nearest(own, known));
    let nearest = similar.map(|similar| format!("{PREFIX}{similar}"));
    IgnoredVariable { name, is_of_kubernetes: false, nearest }
}

impl Draft {
    /// Sets the values in `variables`: those of a process, such as `std::env::vars_os()`.
    /// [`ignored_variables`](Self::ignored_variables) then contains those that begin with `QUIPU_`
    /// and are not settings.
    pub fn environment(
        mut self,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let keys = SETTINGS.iter().map(|setting| setting.key).chain(keys::OTHERS);
        let keys: BTreeMap<String, &str> = keys.map(|key| (variable_of(key), key)).collect();
        // The variables are sorted by name, so that the same one of several errors is always reported.
        let ours: BTreeMap<String, OsString> = variables
            .into_iter()
            .map(|(name, value)| (name.to_string_lossy().into_owned(), value))
            .filter(|(name, _)| name.starts_with(PREFIX) && !OTHERS.contains(&name.as_str()))
            .collect();
        for (variable, value) in ours {
            if let Some(key) = OptionKey::of_variable(&variable) {
                self =
                    self.on_layer(Origin::Environment(variable)).listener_option(key, value.to_string_lossy().trim());
                continue;
            }
            let Some(key) = keys.get(&variable) else {
                self.ignored_variables.push(ignored(variable, &value, &keys));
                continue;
            };
            self = self.on_layer(Origin::Environment(variable.clone())).variable(&variable, key, &value)?;
        }
        Ok(self.on_layer(Origin::Flag))
    }

    fn variable(self, variable: &str, key: &str, value: &OsStr) -> Result<Self, ConfigError> {
        let bad = |expected| ConfigError::BadValue {
            key: variable.to_owned(),
            found: format!("{:?}", value.to_string_lossy()),
            expected,
        };
        if key == DATA_DIR {
            return Ok(self.data_directory(value));
        }
        if key == CERTS_DIR {
            return Ok(self.certs_directory(value));
        }
        let text = value.to_str().ok_or_else(|| bad("text in UTF-8"))?.trim();
        match key {
            LISTEN => Ok(self.listen(text)),
            STORE => Ok(self.store(text)),
            KEY_FILE => Ok(self.key_file(text)),
            JOIN => Ok(self.join(text)),
            keys::CLUSTER_NAME => Ok(self.cluster_name(text)),
            // Kubernetes sets a variable to the empty text if the label to which it refers is missing.
            ZONE if text.is_empty() => Ok(self),
            ZONE => Ok(self.zone(text)),
            ADVERTISE => Ok(self.advertise(text)),
            HTTP => Ok(self.http(text)),
            METRICS => Ok(self.metrics(text)),
            OTLP_ENDPOINT => Ok(self.otlp_endpoint(text)),
            keys::CONSOLE_HOSTS => Ok(self.console_hosts(text)),
            KAFKA_LISTEN => Ok(self.kafka(text)),
            KAFKA_ADVERTISE => Ok(self.kafka_advertise(text)),
            _ if keys::OAUTH.contains(&key) => self.oauth(key, text),
            PEERS => self.peers_text(text),
            NODE_ID => self.node_text(variable, text),
            _ => {
                let setting = Setting::find(key).ok_or_else(|| bad("the variable of a setting"))?;
                self.set(key, super::draft::number(setting, &variable_of(key), text)?)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn from(variables: &[(&str, &str)]) -> Result<Draft, ConfigError> {
        let file = Draft::new().node(1).toml("[raft]\nheartbeat_ms = 50\n[peers]\n1 = \"a:7001\"\n");
        file?.environment(variables.iter().map(|(name, value)| (name.into(), value.into())))
    }

    fn refusal(variables: &[(&str, &str)]) -> String {
        from(variables).expect_err("is refused").to_string()
    }

    #[test]
    fn no_two_keys_share_a_variable() {
        let keys = SETTINGS.iter().map(|setting| setting.key).chain(keys::OTHERS);
        let variables: Vec<String> = keys.map(variable_of).chain(OTHERS.map(str::to_owned)).collect();
        let distinct: BTreeSet<&String> = variables.iter().collect();
        assert_eq!(distinct.len(), variables.len());
        assert!(variables.contains(&"QUIPU_RAFT_HEARTBEAT_MS".to_owned()));
    }

    #[test]
    fn variables_override_the_file_and_flags_override_variables() {
        let variables = [
            ("QUIPU_RAFT_HEARTBEAT_MS", "60"),
            ("QUIPU_JOURNAL_TAIL_CACHE_BYTES", "2_000_000"),
            ("QUIPU_LOG_CHECK_RECORDS", "false"),
            ("QUIPU_NODE_ID", "2"),
            ("QUIPU_PEERS", "2=b:7001,3=c:7001"),
            ("QUIPU_DATA_DIR", "/data"),
            ("QUIPU_HTTP", "127.0.0.1:7101"),
            ("QUIPU_TELEMETRY_OTLP_ENDPOINT", "http://collector:4317"),
            // Not for the configuration.
            ("QUIPU_BOOTSTRAP", "a:1"),
            ("PATH", "/bin"),
        ];
        let draft = from(&variables).and_then(|draft| draft.set_text("journal.tail_cache_bytes=3000000"));
        let config = draft.and_then(Draft::validate).expect("is valid");
        assert_eq!(config.settings().heartbeat_ms, 60, "the environment");
        assert_eq!(config.settings().tail_cache_bytes, 3_000_000, "the flag");
        assert_eq!(config.settings().check_records, 0, "a switch");
        assert_eq!((config.node().get(), config.listen(), config.http()), (2, "b:7001", Some("127.0.0.1:7101")));
        assert_eq!(config.otlp_endpoint(), Some("collector:4317"));
        assert_eq!(config.data_directory().and_then(|path| path.to_str()), Some("/data"));
    }

    #[test]
    fn unknown_variables_are_ignored_and_reported_with_the_nearest_known_one() {
        let check = |name: &str, expect: &str| {
            let draft = from(&[(name, "60")]).expect("is no setting");
            let ignored: Vec<String> = draft.ignored_variables().iter().map(ToString::to_string).collect();
            assert_eq!(ignored, [expect]);
        };
        check(
            "QUIPU_RAFT_HEARTBEET_MS",
            "unknown variable QUIPU_RAFT_HEARTBEET_MS is ignored; did you mean QUIPU_RAFT_HEARTBEAT_MS?",
        );
        check("QUIPU_PERS", "unknown variable QUIPU_PERS is ignored; did you mean QUIPU_PEERS?");
        check("QUIPU_PORT", "unknown variable QUIPU_PORT is ignored");
        check("QUIPU_COLOUR_OF_THE_CORD", "unknown variable QUIPU_COLOUR_OF_THE_CORD is ignored");
    }

    /// Variables that Kubernetes sets for services named quipu and quipu-http with ports of their
    /// own.
    const OF_KUBERNETES: [(&str, &str); 10] = [
        ("QUIPU_SERVICE_HOST", "10.96.0.17"),
        ("QUIPU_SERVICE_PORT", "7001"),
        ("QUIPU_SERVICE_PORT_GRPC", "7001"),
        ("QUIPU_PORT", "tcp://10.96.0.17:7001"),
        ("QUIPU_PORT_7001_TCP", "tcp://10.96.0.17:7001"),
        ("QUIPU_PORT_7001_TCP_PROTO", "tcp"),
        ("QUIPU_PORT_7001_TCP_PORT", "7001"),
        ("QUIPU_PORT_7001_TCP_ADDR", "10.96.0.17"),
        ("QUIPU_HTTP_PORT", "tcp://10.96.0.18:7101"),
        ("QUIPU_HTTP_SERVICE_HOST", "10.96.0.18"),
    ];

    #[test]
    fn variables_set_by_kubernetes_are_not_reported_as_unknown() {
        let draft = from(&OF_KUBERNETES).expect("none is a setting");
        let unknown: Vec<&IgnoredVariable> = draft
            .ignored_variables()
            .iter()
            .filter(|variable| !variable.is_of_kubernetes || variable.nearest.is_some())
            .collect();
        assert_eq!((draft.ignored_variables().len(), unknown), (OF_KUBERNETES.len(), vec![]));
        // A setting of such a name would get its value from any service of a fitting name.
        let keys = SETTINGS.iter().map(|setting| setting.key).chain(keys::OTHERS);
        for variable in keys.map(variable_of).chain(OTHERS.map(str::to_owned)) {
            assert!(!is_of_kubernetes(&variable, "tcp://10.96.0.17:7001"), "{variable}");
        }
    }

    #[test]
    fn values_of_the_wrong_type_are_refused_with_their_variable() {
        assert_eq!(
            refusal(&[("QUIPU_RAFT_HEARTBEAT_MS", "soon")]),
            "QUIPU_RAFT_HEARTBEAT_MS = \"soon\": expected a duration such as 500ms, 1h30m or 7d (units: ms, s, m, h, d, w, y)"
        );
        for text in ["0", "-1", "1.5", "quipu", "10.0.0.1"] {
            let expected = "expected a number from 1, a name that ends with one, or {hostname}";
            assert_eq!(refusal(&[("QUIPU_NODE_ID", text)]), format!("QUIPU_NODE_ID = {text:?}: {expected}"));
        }
    }
}
