//! A configuration that is not complete or checked yet.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quipu_protocol::{NodeId, urls};
use toml::{Table, Value};

use super::ConfigError;
use super::keys::{
    ADVERTISE, CERTS_DIR, CLUSTER_NAME, CONSOLE_HOSTS, DATA_DIR, HOSTNAME, HTTP, IgnoredVariable, JOIN,
    KAFKA_ADVERTISE, KAFKA_LISTEN, KEY_FILE, LISTEN, METRICS, NODE_ID, OAUTH, OTHERS, OTLP_ENDPOINT, PEERS, STORE,
    ZONE,
};
use super::listeners::{LISTENERS, OptionKey};
use super::machine::Machine;
use super::nearest::nearest;
use super::origin::{Entry, Origin};
use super::settings::{SETTINGS, Setting, Settings, Unit};

/// Maximum size of a configuration file, bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// A configuration under construction. Later calls override earlier ones.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    pub(super) node: Option<u64>,
    /// True if `node` is to be taken from `host_name`.
    pub(super) is_numbered_by_host: bool,
    pub(super) host_name: Option<String>,
    pub(super) machine: Machine,
    pub(super) listen: Option<String>,
    pub(super) advertise: Option<String>,
    pub(super) http: Option<String>,
    pub(super) metrics: Option<String>,
    pub(super) kafka: Option<String>,
    pub(super) kafka_advertise: Option<String>,
    pub(super) listener_options: BTreeMap<OptionKey, String>,
    pub(super) certs_directory: Option<PathBuf>,
    /// The names, with commas between them.
    pub(super) console_hosts: Option<String>,
    pub(super) otlp_endpoint: Option<String>,
    pub(super) join: Option<String>,
    pub(super) cluster_name: Option<String>,
    pub(super) zone: Option<String>,
    pub(super) peers: BTreeMap<NodeId, String>,
    pub(super) data_directory: Option<PathBuf>,
    /// The data directory that a file has named, even if a later layer has replaced it.
    data_directory_of_file: Option<PathBuf>,
    pub(super) store: Option<String>,
    pub(super) key_file: Option<PathBuf>,
    /// Values of the keys in [`OAUTH`].
    pub(super) oauth: BTreeMap<&'static str, String>,
    pub(super) settings: Settings,
    pub(super) ignored_variables: Vec<IgnoredVariable>,
    /// Source of the values that are being set.
    layer: Origin,
    /// Source of each key's value. Keys with default values are missing.
    origins: BTreeMap<String, Origin>,
}

impl Draft {
    /// Creates a draft with the defaults only.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the values in the file at `path`.
    pub fn file(self, path: &Path) -> Result<Self, ConfigError> {
        use std::io::Read as _;
        let unreadable = |source| ConfigError::Unreadable { path: path.to_owned(), source };
        let mut text = String::new();
        let file = std::fs::File::open(path).map_err(unreadable)?;
        let bytes = file.take(MAX_FILE_BYTES + 1).read_to_string(&mut text).map_err(unreadable)?;
        if bytes as u64 > MAX_FILE_BYTES {
            return Err(unreadable(std::io::Error::other(format!("it has more than {MAX_FILE_BYTES} bytes"))));
        }
        let draft = self.on_layer(Origin::File(path.to_owned())).toml(&text)?;
        Ok(draft.on_layer(Origin::Flag))
    }

    /// Sets the values in `text`, which is TOML.
    pub fn toml(mut self, text: &str) -> Result<Self, ConfigError> {
        for (key, value) in text.parse::<Table>()? {
            match (key.as_str(), value) {
                (PEERS, Value::Table(peers)) => self = self.peers(peers_of_table(&peers)?),
                (
                    NODE_ID | LISTEN | ADVERTISE | HTTP | METRICS | DATA_DIR | JOIN | CLUSTER_NAME | ZONE | PEERS,
                    value,
                ) => {
                    self = self.top_level(&key, value)?;
                }
                (_, Value::Table(section)) if is_section(&key) => {
                    for (name, value) in section {
                        self = self.setting(&format!("{key}.{name}"), &value)?;
                    }
                }
                (_, value) if is_section(&key) => return Err(bad_value(&key, &value, "a table of settings")),
                _ => return Err(unknown_key(&key)),
            }
        }
        Ok(self)
    }

    /// Sets a key that stands outside of any section of the file.
    fn top_level(self, key: &str, value: Value) -> Result<Self, ConfigError> {
        match (key, value) {
            (NODE_ID, Value::Integer(number)) if number >= 1 => Ok(self.node(number.unsigned_abs())),
            (NODE_ID, Value::String(text)) => self.node_text(NODE_ID, &text),
            (NODE_ID, value) => Err(bad_value(key, &value, "a number from 1")),
            (ADVERTISE, Value::String(address)) => Ok(self.advertise(address)),
            (LISTEN, Value::String(address)) => Ok(self.listen(address)),
            (JOIN, Value::String(address)) => Ok(self.join(address)),
            (CLUSTER_NAME, Value::String(name)) => Ok(self.cluster_name(name)),
            (ZONE, Value::String(zone)) => Ok(self.zone(zone)),
            (HTTP, Value::String(address)) => Ok(self.http(address)),
            (METRICS, Value::String(address)) => Ok(self.metrics(address)),
            (DATA_DIR, Value::String(path)) => Ok(self.data_directory(path)),
            (PEERS, value) => Err(bad_value(key, &value, "a table of node numbers and addresses")),
            (_, value) => Err(bad_value(key, &value, "a string")),
        }
    }

    /// Sets a key from a section of the file. `key` has the form `section.name`.
    fn setting(self, key: &str, value: &Value) -> Result<Self, ConfigError> {
        match value {
            Value::String(endpoint) if key == OTLP_ENDPOINT => Ok(self.otlp_endpoint(endpoint)),
            Value::String(path) if key == CERTS_DIR => Ok(self.certs_directory(path)),
            Value::String(address) if key == KAFKA_LISTEN => Ok(self.kafka(address)),
            Value::String(address) if key == KAFKA_ADVERTISE => Ok(self.kafka_advertise(address)),
            Value::Array(_) if key == KAFKA_LISTEN => Ok(self.kafka(joined(key, value)?)),
            Value::Array(_) if key == KAFKA_ADVERTISE => Ok(self.kafka_advertise(joined(key, value)?)),
            value if key == CONSOLE_HOSTS => Ok(self.console_hosts(joined(key, value)?)),
            value if key == LISTENERS => self.listener_tables(value),
            Value::String(address) if key == STORE => Ok(self.store(address)),
            Value::String(path) if key == KEY_FILE => Ok(self.key_file(path)),
            Value::String(text) if OAUTH.contains(&key) => self.oauth(key, text),
            value if OTHERS.contains(&key) => Err(bad_value(key, value, "a string")),
            _ if Setting::find(key).is_none() => Err(unknown_key(key)),
            Value::Boolean(yes) if Setting::find(key).is_some_and(|setting| setting.unit == Unit::Switch) => {
                self.set(key, u64::from(*yes))
            }
            Value::String(text) => self.set_text(&format!("{key}={text}")),
            Value::Integer(number) if *number >= 0 => self.set(key, number.unsigned_abs()),
            value => Err(bad_value(key, value, "a number that is not negative")),
        }
    }

    /// Sets the options in the file's tables `[kafka.listeners.NAME]`.
    fn listener_tables(mut self, tables: &Value) -> Result<Self, ConfigError> {
        let refused = || bad_value(LISTENERS, tables, "a table for each listener, such as [kafka.listeners.outside]");
        for (name, options) in tables.as_table().ok_or_else(refused)? {
            for (option, value) in options.as_table().ok_or_else(refused)? {
                let key = format!("{LISTENERS}.{name}.{option}");
                let text = match value {
                    Value::Boolean(yes) => yes.to_string(),
                    other => joined(&key, other)?,
                };
                self = self.listener_option(OptionKey::parse(&key)?, &text);
            }
        }
        Ok(self)
    }

    /// Sets one option of a listener for Kafka's clients.
    pub(super) fn listener_option(mut self, key: OptionKey, value: &str) -> Self {
        self = self.note_origin(&key.to_string());
        self.listener_options.insert(key, value.to_owned());
        self
    }

    /// Changes the source of the values that follow.
    pub(super) fn on_layer(mut self, layer: Origin) -> Self {
        self.layer = layer;
        self
    }

    /// Records that the present layer has set `key`.
    fn note_origin(mut self, key: &str) -> Self {
        self.origins.insert(key.to_owned(), self.layer.clone());
        self
    }

    /// Source of the value of `key`.
    pub(super) fn origin(&self, key: &str) -> Origin {
        self.origins.get(key).cloned().unwrap_or(Origin::Default)
    }

    /// Environment variables that begin with `QUIPU_` and are not settings, by name.
    pub fn ignored_variables(&self) -> &[IgnoredVariable] {
        &self.ignored_variables
    }

    /// Address to listen on, if it is known already.
    pub(super) fn effective_listen(&self) -> Option<&str> {
        let own = || self.node.and_then(|node| self.peers.get(&NodeId::new(node))).map(String::as_str);
        self.listen.as_deref().or_else(own)
    }

    /// Sets the node's number.
    #[must_use]
    pub fn node(mut self, node: u64) -> Self {
        self.node = Some(node);
        self.is_numbered_by_host = false;
        self.note_origin(NODE_ID)
    }

    /// Sets the node's number from a text: a number, a name that ends with one, or `{hostname}`. An error calls the
    /// text `name`, which is its key, its flag or its variable.
    pub fn node_text(mut self, name: &str, text: &str) -> Result<Self, ConfigError> {
        if text == HOSTNAME {
            self.is_numbered_by_host = true;
            return Ok(self.note_origin(NODE_ID));
        }
        let expected = "a number from 1, a name that ends with one, or {hostname}";
        let refused = || ConfigError::BadValue { key: name.to_owned(), found: format!("{text:?}"), expected };
        Ok(self.node(NodeId::of_host(text).ok_or_else(refused)?.get()))
    }

    /// Sets the name for which the placeholder `{hostname}` stands.
    #[must_use]
    pub fn host_name(mut self, name: impl Into<String>) -> Self {
        self.host_name = Some(name.into());
        self
    }

    /// Sets the address at which other nodes and clients reach this node. It may contain placeholders. Default: the
    /// node's own entry of the peers.
    #[must_use]
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.advertise = Some(address.into());
        self.note_origin(ADVERTISE)
    }

    /// Sets the address to listen on. Default: the node's own entry of the peers.
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self.note_origin(LISTEN)
    }

    /// Sets the HTTP address (metrics, health). Default: no HTTP.
    #[must_use]
    pub fn http(mut self, address: impl Into<String>) -> Self {
        self.http = Some(address.into());
        self.note_origin(HTTP)
    }

    /// Sets an address that serves `/metrics` in plaintext and without a login. Default: none.
    #[must_use]
    pub fn metrics(mut self, address: impl Into<String>) -> Self {
        self.metrics = Some(address.into());
        self.note_origin(METRICS)
    }

    /// Sets the listeners for Kafka's clients: `host:port` or `NAME://host:port`, separated by commas. Default: none.
    #[must_use]
    pub fn kafka(mut self, address: impl Into<String>) -> Self {
        self.kafka = Some(address.into());
        self.note_origin(KAFKA_LISTEN)
    }

    /// Sets the addresses to which Kafka's clients connect, in the form of [`kafka`](Self::kafka). Default: see
    /// [`kafka_advertised`](super::ServerConfig::kafka_advertised).
    #[must_use]
    pub fn kafka_advertise(mut self, address: impl Into<String>) -> Self {
        self.kafka_advertise = Some(address.into());
        self.note_origin(KAFKA_ADVERTISE)
    }

    /// Sets the directory with the node's certificates, which turns on TLS. Default: none.
    #[must_use]
    pub fn certs_directory(mut self, path: impl Into<PathBuf>) -> Self {
        self.certs_directory = Some(path.into());
        self.note_origin(CERTS_DIR)
    }

    /// Sets further host names under which browsers reach the console, with commas between them. Default: none.
    #[must_use]
    pub fn console_hosts(mut self, names: impl Into<String>) -> Self {
        self.console_hosts = Some(names.into());
        self.note_origin(CONSOLE_HOSTS)
    }

    /// Sets the address of the collector that receives the spans of traced appends, by OTLP over
    /// gRPC. Default: none, and no append is traced.
    #[must_use]
    pub fn otlp_endpoint(mut self, endpoint: impl Into<String>) -> Self {
        self.otlp_endpoint = Some(endpoint.into());
        self.note_origin(OTLP_ENDPOINT)
    }

    /// Sets a key that describes the OpenID provider, such as `oauth.issuer`.
    pub fn oauth(mut self, key: &str, text: impl Into<String>) -> Result<Self, ConfigError> {
        let key = OAUTH.into_iter().find(|known| *known == key).ok_or_else(|| unknown_key(key))?;
        self.oauth.insert(key, text.into());
        Ok(self.note_origin(key))
    }

    /// The data directory, if it is set.
    pub fn data_directory_path(&self) -> Option<&Path> {
        self.data_directory.as_deref()
    }

    /// Sets the data directory.
    #[must_use]
    pub fn data_directory(mut self, path: impl Into<PathBuf>) -> Self {
        self.data_directory = Some(path.into());
        if matches!(self.layer, Origin::File(_)) {
            self.data_directory_of_file.clone_from(&self.data_directory);
        }
        self.note_origin(DATA_DIR)
    }

    /// A warning if a variable or a flag has replaced the file's data directory by another one. The container image
    /// has such a variable, so that the data may end up outside the volume that an operator has provided for it.
    pub fn data_directory_warning(&self) -> Option<String> {
        let of_file = self.data_directory_of_file.as_ref()?;
        let used = self.data_directory.as_ref().filter(|used| *used != of_file)?;
        let origin = self.origin(DATA_DIR);
        Some(format!(
            "the data is in {} (source: {origin}), and not in {}, which the configuration file names",
            used.display(),
            of_file.display()
        ))
    }

    /// Sets the address through which a new node joins its cluster. Its name may stand for several nodes.
    #[must_use]
    pub fn join(mut self, address: impl Into<String>) -> Self {
        self.join = Some(address.into());
        self.note_origin(JOIN)
    }

    /// Sets the name of the cluster. A new node creates or joins a cluster only with nodes that have the same name.
    #[must_use]
    pub fn cluster_name(mut self, name: impl Into<String>) -> Self {
        self.cluster_name = Some(name.into());
        self.note_origin(CLUSTER_NAME)
    }

    /// Sets the zone: nodes that may fail together name the same one.
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = Some(zone.into());
        self.note_origin(ZONE)
    }

    /// Sets the object store: a directory or a URL.
    #[must_use]
    pub fn store(mut self, address: impl Into<String>) -> Self {
        self.store = Some(address.into());
        self.note_origin(STORE)
    }

    /// Sets the file with the keys of the object store.
    #[must_use]
    pub fn key_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.key_file = Some(path.into());
        self.note_origin(KEY_FILE)
    }

    /// Sets the addresses of all nodes, including this one.
    #[must_use]
    pub fn peers(mut self, peers: BTreeMap<NodeId, String>) -> Self {
        self.peers = peers;
        self.note_origin(PEERS)
    }

    /// Sets the peers from a text such as `1=host:port,2=host:port`.
    pub fn peers_text(self, text: &str) -> Result<Self, ConfigError> {
        let expected = "node=host:port, separated by commas";
        let refused = || ConfigError::BadValue { key: PEERS.to_owned(), found: format!("{text:?}"), expected };
        let mut peers = BTreeMap::new();
        for entry in text.split(',') {
            let (node, address) = entry.trim().split_once('=').ok_or_else(refused)?;
            let node = node.trim().parse().map(NodeId::new).map_err(|_| refused())?;
            if let Some(other) = peers.insert(node, address.trim().to_owned()) {
                return Err(ConfigError::Contradiction {
                    first: format!("{PEERS}.{node} = {other}"),
                    second: format!("{PEERS}.{node} = {}", address.trim()),
                    relation: "a node has one address",
                });
            }
        }
        Ok(self.peers(peers))
    }

    /// Changes one setting, or an internal parameter: see
    /// [`set_internal_text`](Self::set_internal_text).
    pub fn set(mut self, key: &str, value: u64) -> Result<Self, ConfigError> {
        let setting = Setting::find(key).or_else(|| Setting::find_internal(key)).ok_or_else(|| unknown_key(key))?;
        setting.set(&mut self.settings, value);
        Ok(self.note_origin(setting.key))
    }

    /// Changes one setting, as `key=value`.
    pub fn set_text(self, text: &str) -> Result<Self, ConfigError> {
        let (key, value) = key_and_value("--set", text)?;
        match key {
            OTLP_ENDPOINT => Ok(self.otlp_endpoint(value)),
            CERTS_DIR => Ok(self.certs_directory(value)),
            CONSOLE_HOSTS => Ok(self.console_hosts(value)),
            _ if OAUTH.contains(&key) => self.oauth(key, value),
            CLUSTER_NAME => Ok(self.cluster_name(value)),
            STORE => Ok(self.store(value)),
            KEY_FILE => Ok(self.key_file(value)),
            KAFKA_LISTEN => Ok(self.kafka(value)),
            KAFKA_ADVERTISE => Ok(self.kafka_advertise(value)),
            _ if key.starts_with(LISTENERS) => Ok(self.listener_option(OptionKey::parse(key)?, value)),
            _ if OTHERS.contains(&key) => {
                let expected = "the key of a setting. This key has a flag of its own";
                Err(ConfigError::BadValue { key: "--set".to_owned(), found: format!("{key:?}"), expected })
            }
            _ => {
                let setting = Setting::find(key).ok_or_else(|| unknown_key(key))?;
                self.set(key, number(setting, key, value)?)
            }
        }
    }

    /// Changes an internal parameter, as `key=value`. Tests and simulations reach some states
    /// sooner with it.
    pub fn set_internal_text(self, text: &str) -> Result<Self, ConfigError> {
        let (key, value) = key_and_value("--internal", text)?;
        let parameter = Setting::find_internal(key).ok_or_else(|| unknown_key(key))?;
        self.set(key, number(parameter, key, value)?)
    }

    /// Computes the values that follow from others, and from the machine.
    pub(super) fn resolved(self) -> Result<Self, ConfigError> {
        self.without_placeholders()?.fitted()
    }

    /// Every key, in the order of the example file, and then the options of listeners that are set.
    /// Placeholders are replaced where that is possible.
    pub fn entries(&self) -> Vec<Entry> {
        self.clone().resolved().as_ref().unwrap_or(self).literal_entries()
    }

    fn literal_entries(&self) -> Vec<Entry> {
        let peers: Vec<String> = self.peers.iter().map(|(node, address)| format!("{node}={address}")).collect();
        let others = [
            (NODE_ID, self.node.map(|node| node.to_string())),
            (LISTEN, self.effective_listen().map(ToOwned::to_owned)),
            (ADVERTISE, self.advertise.clone()),
            (HTTP, self.http.clone()),
            (METRICS, self.metrics.clone()),
            (DATA_DIR, self.data_directory.as_ref().map(|path| path.display().to_string())),
            (JOIN, self.join.clone()),
            (CLUSTER_NAME, self.cluster_name.clone()),
            (ZONE, self.zone.clone()),
            (PEERS, (!peers.is_empty()).then(|| peers.join(","))),
            (STORE, self.store.clone()),
            (KEY_FILE, self.key_file.as_ref().map(|path| path.display().to_string())),
            (CONSOLE_HOSTS, self.console_hosts.clone()),
            (KAFKA_LISTEN, self.kafka.clone()),
            (KAFKA_ADVERTISE, self.kafka_advertise.clone()),
            (CERTS_DIR, self.certs_directory.as_ref().map(|path| path.display().to_string())),
        ];
        let oauth = OAUTH.map(|key| (key, self.oauth.get(key).map(|text| urls::without_secrets(text))));
        let endpoint = [(OTLP_ENDPOINT, self.otlp_endpoint.clone())];
        let settings = SETTINGS.iter().map(|setting| (setting.key, Some(setting.text(&self.settings))));
        let entry = |(key, value): (&str, _)| Entry { key: key.to_owned(), value, origin: self.origin(key) };
        let mut entries: Vec<Entry> =
            others.into_iter().chain(oauth).chain(settings).chain(endpoint).map(entry).collect();
        for (key, value) in &self.listener_options {
            let key = key.to_string();
            entries.push(Entry { origin: self.origin(&key), key, value: Some(value.clone()) });
        }
        entries
    }
}

fn key_and_value<'a>(flag: &str, text: &'a str) -> Result<(&'a str, &'a str), ConfigError> {
    let (key, value) = text.split_once('=').ok_or_else(|| ConfigError::BadValue {
        key: flag.to_owned(),
        found: format!("{text:?}"),
        expected: "key=value",
    })?;
    Ok((key.trim(), value.trim()))
}

/// Parses `text` as a value of `setting`. An error calls the setting `name`, which is its key or its variable.
pub(super) fn number(setting: &Setting, name: &str, text: &str) -> Result<u64, ConfigError> {
    setting.parse(text).map_err(|reason| ConfigError::BadNumber {
        key: name.to_owned(),
        found: text.to_owned(),
        reason,
    })
}

/// Returns a string, or the strings of a list with commas between them.
fn joined(key: &str, value: &Value) -> Result<String, ConfigError> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let texts: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
    Ok(texts.ok_or_else(|| bad_value(key, value, "a string, or a list of strings"))?.join(","))
}

fn peers_of_table(table: &Table) -> Result<BTreeMap<NodeId, String>, ConfigError> {
    let mut peers = BTreeMap::new();
    for (node, value) in table {
        let key = format!("{PEERS}.{node}");
        let number = node.parse().map_err(|_| bad_value(&key, value, "a node number as the key"))?;
        let Value::String(address) = value else { return Err(bad_value(&key, value, "a string with host:port")) };
        peers.insert(NodeId::new(number), address.clone());
    }
    Ok(peers)
}

fn is_section(name: &str) -> bool {
    SETTINGS.iter().any(|setting| setting.key.split_once('.').is_some_and(|(section, _)| section == name))
}

fn unknown_key(key: &str) -> ConfigError {
    let known = SETTINGS.iter().map(|setting| setting.key).chain(OTHERS);
    let sections =
        ["raft", "log", "journal", "storage", "archive", "server", "kafka", "security", "oauth", "telemetry"];
    ConfigError::UnknownKey { key: key.to_owned(), nearest: nearest(key, known.chain(sections)) }
}

fn bad_value(key: &str, value: &Value, expected: &'static str) -> ConfigError {
    ConfigError::BadValue { key: key.to_owned(), found: value.to_string(), expected }
}

#[cfg(test)]
#[path = "draft_tests.rs"]
mod tests;
