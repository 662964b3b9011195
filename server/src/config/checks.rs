//! Checks of a configuration: each value in its range, and no contradictions.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quipu_objects::{BucketUrl, Location};
use quipu_protocol::NodeId;

use super::draft::Draft;
use super::keys::{
    ADVERTISE, CERTS_DIR, CLUSTER_NAME, CONSOLE_HOSTS, HTTP, JOIN, KAFKA_ADVERTISE, KAFKA_LISTEN, LISTEN, METRICS,
    NODE_ID, OTLP_ENDPOINT, PEERS, STORE, ZONE,
};
use super::listeners::{self, ListenerConfig};
use super::oauth::OauthConfig;
use super::origin::Origin;
use super::settings::{INTERNAL, SETTINGS, Setting, Settings};
use super::{ConfigError, MAX_NODES, ServerConfig};

impl Draft {
    /// Checks all values that are set. Missing values are no error here, because a later layer may set them.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.clone().resolved()?.check_resolved()
    }

    fn check_resolved(&self) -> Result<(), ConfigError> {
        check_settings(&self.settings)?;
        if let Some(address) = &self.advertise {
            check_address(ADVERTISE, address, Port::Known)?;
        }
        check_peers(self.node.map(NodeId::new), &self.peers)?;
        let kafka_listeners = self.kafka_listeners()?;
        let mut addresses =
            vec![(LISTEN, self.effective_listen()), (HTTP, self.http.as_deref()), (METRICS, self.metrics.as_deref())];
        addresses.extend(kafka_listeners.iter().map(|listener| (KAFKA_LISTEN, Some(listener.listen.as_str()))));
        check_listeners(&addresses)?;
        if let Some(endpoint) = &self.otlp_endpoint {
            check_address(OTLP_ENDPOINT, without_scheme(endpoint), Port::Known)
                .map_err(|_| ConfigError::bad_url(OTLP_ENDPOINT, endpoint, "host:port, such as 127.0.0.1:4317"))?;
        }
        if let Some(join) = &self.join {
            check_address(JOIN, join, Port::Known)?;
        }
        self.console_host_names()?;
        if let Some(name) = &self.cluster_name {
            let expected = "1 to 253 letters, digits, dots, hyphens and underscores, such as payments";
            check_label(CLUSTER_NAME, name, 253, expected)?;
        }
        if let Some(zone) = &self.zone {
            let expected = "1 to 63 letters, digits, dots, hyphens and underscores, such as eu-west-1a";
            check_label(ZONE, zone, 63, expected)?;
        }
        for address in kafka_listeners.iter().filter_map(|listener| listener.advertise.as_ref()) {
            check_kafka_advertise(address)?;
        }
        if let Some(address) = &self.store {
            check_store(address)?;
        }
        if self.certs_directory.as_ref().is_some_and(|path| path.as_os_str().is_empty()) {
            return Err(ConfigError::BadValue {
                key: CERTS_DIR.to_owned(),
                found: r#""""#.to_owned(),
                expected: "a directory",
            });
        }
        OauthConfig::check_values(&self.oauth)
    }

    fn kafka_listeners(&self) -> Result<Vec<ListenerConfig>, ConfigError> {
        let Some(listen) = &self.kafka else { return Ok(Vec::new()) };
        listeners::parse(listen, self.kafka_advertise.as_deref(), &self.listener_options)
    }

    /// Returns the console's further names, in lower case.
    fn console_host_names(&self) -> Result<Vec<String>, ConfigError> {
        let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
        let listed = self.console_hosts.as_deref().unwrap_or_default().split(',').map(str::trim);
        let mut names = Vec::new();
        for name in listed.filter(|name| !name.is_empty()) {
            if !name.chars().all(is_allowed) {
                let expected = "a host name without a scheme, a port or a wildcard, such as console.example.com";
                return Err(ConfigError::BadValue {
                    key: CONSOLE_HOSTS.to_owned(),
                    found: format!("{name:?}"),
                    expected,
                });
            }
            names.push(name.to_ascii_lowercase());
        }
        Ok(names)
    }

    /// Required keys that are not set.
    pub fn missing(&self) -> Vec<&'static str> {
        let mut missing = Vec::new();
        if self.node.is_none() && !self.is_numbered_by_host {
            missing.push(NODE_ID);
        }
        if self.peers.is_empty() && self.advertise.is_none() && !self.joins_from_listen() {
            missing.push(PEERS);
        }
        let describes_listeners = self.kafka_advertise.is_some() || !self.listener_options.is_empty();
        if describes_listeners && self.kafka.is_none() {
            missing.push(KAFKA_LISTEN);
        }
        if self.settings.rejoin_after_removal == 1 && self.join.is_none() {
            missing.push(JOIN);
        }
        missing.extend(OauthConfig::missing(&self.oauth));
        missing
    }

    /// True if the node joins a cluster, and others reach it at the address on which it listens.
    fn joins_from_listen(&self) -> bool {
        let is_own = self.listen.as_deref().is_some_and(|listen| is_reachable(host(listen)));
        self.join.is_some() && self.peers.is_empty() && is_own
    }

    /// Returns true if the data directory is not set. `quipu serve` requires one.
    pub fn data_directory_is_open(&self) -> bool {
        self.data_directory.is_none()
    }

    /// Checks all values, and that none is missing.
    pub fn validate(mut self) -> Result<ServerConfig, ConfigError> {
        self = self.resolved()?;
        if self.joins_from_listen()
            && let Some(node) = self.node
            && let Some(listen) = &self.listen
        {
            self.peers.insert(NodeId::new(node), listen.clone());
        }
        self.check_resolved()?;
        let missing = |key, flag| ConfigError::Missing { key, flag };
        let node = self.node.ok_or_else(|| missing(NODE_ID, "--node-id"))?;
        // The node is one of the peers, if there are any.
        let listen = self.effective_listen().ok_or_else(|| missing(PEERS, "--peers"))?.to_owned();
        if self.peers.is_empty() {
            let own = "the address at which others reach this node, as --advertise HOST:PORT";
            return Err(missing(PEERS, if self.join.is_some() { own } else { "--peers" }));
        }
        if self.missing().contains(&KAFKA_LISTEN) {
            return Err(missing(KAFKA_LISTEN, "--kafka"));
        }
        if self.missing().contains(&JOIN) {
            return Err(missing(JOIN, "--join, which raft.rejoin_after_removal needs"));
        }
        let keys = SETTINGS.iter().map(|setting| setting.key);
        let fitted_keys = keys.filter(|key| matches!(self.origin(key), Origin::Fitted)).collect();
        Ok(ServerConfig {
            fitted_keys,
            oauth: OauthConfig::of(&self.oauth, self.certs_directory.is_some())?,
            node: NodeId::new(node),
            listen,
            kafka_listeners: self.kafka_listeners()?,
            console_hosts: self.console_host_names()?,
            http: self.http,
            metrics: self.metrics,
            certs_directory: self.certs_directory,
            otlp_endpoint: self.otlp_endpoint.as_deref().map(without_scheme).map(ToOwned::to_owned),
            join: self.join,
            cluster_name: self.cluster_name,
            zone: self.zone,
            store: self.store.map(|address| Location { address, key_file: self.key_file }),
            peers: self.peers,
            data_directory: self.data_directory,
            settings: self.settings,
        })
    }
}

impl ServerConfig {
    /// Checks that a node without certificates listens on loopback only, unless `security.insecure` is set.
    /// `quipu serve` calls this. A program that embeds a node may have another network.
    pub fn check_exposure(&self) -> Result<(), ConfigError> {
        let of_kafka = self.kafka_listeners.iter().map(|listener| listener.listen.as_str());
        let mut addresses = [Some(self.listen()), self.http(), self.metrics()].into_iter().flatten().chain(of_kafka);
        match addresses.find(|address| !is_loopback(host(address))) {
            Some(address) if self.certs_directory.is_none() && self.settings.insecure == 0 => {
                Err(ConfigError::Exposed { address: address.to_owned(), node: self.node })
            }
            _ => Ok(()),
        }
    }
}

fn check_label(key: &str, label: &str, max_length: usize, expected: &'static str) -> Result<(), ConfigError> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    if (1..=max_length).contains(&label.len()) && label.chars().all(is_allowed) {
        return Ok(());
    }
    Err(ConfigError::BadValue { key: key.to_owned(), found: format!("{label:?}"), expected })
}

fn check_store(address: &str) -> Result<(), ConfigError> {
    let location = Location { address: address.to_owned(), key_file: None };
    let is_directory = location.directory().is_some_and(|path| !path.as_os_str().is_empty());
    if is_directory || BucketUrl::parse(address).is_ok() {
        return Ok(());
    }
    let expected =
        "a directory, or a URL such as s3://bucket/prefix, also with gs:// or az://, and without a login or a query";
    Err(ConfigError::bad_url(STORE, address, expected))
}

fn check_kafka_advertise(address: &str) -> Result<(), ConfigError> {
    check_address(KAFKA_ADVERTISE, address, Port::Known)?;
    if is_reachable(host(address)) {
        return Ok(());
    }
    let expected = "an address that clients can connect to (0.0.0.0 is for kafka.listen)";
    Err(ConfigError::BadValue { key: KAFKA_ADVERTISE.to_owned(), found: address.to_owned(), expected })
}

/// Removes the scheme from an endpoint, which OpenTelemetry writes as a URL. Without TLS, the scheme is always `http`.
fn without_scheme(endpoint: &str) -> &str {
    let rest = endpoint.strip_prefix("http://").unwrap_or(endpoint);
    rest.strip_suffix('/').unwrap_or(rest)
}

/// Checks the addresses to listen on, and that no two of them are equal.
fn check_listeners(listeners: &[(&str, Option<&str>)]) -> Result<(), ConfigError> {
    let mut seen = BTreeMap::new();
    for &(key, address) in listeners {
        let Some(address) = address else { continue };
        check_address(key, address, Port::MayBeZero)?;
        // The operating system selects another port for each listener on port 0.
        if address.ends_with(":0") {
            continue;
        }
        if let Some(other) = seen.insert(address, key) {
            return Err(ConfigError::Contradiction {
                first: format!("{other} = {address}"),
                second: format!("{key} = {address}"),
                relation: "each of them needs an address of its own",
            });
        }
    }
    Ok(())
}

fn check_settings(settings: &Settings) -> Result<(), ConfigError> {
    for setting in SETTINGS.iter().chain(INTERNAL) {
        let key = setting.key;
        let unit = setting.unit;
        let least = setting.least;
        let most = setting.most;
        let value = setting.get(settings);
        if !(least..=most).contains(&value) {
            return Err(ConfigError::OutOfRange { key, value, unit, least, most });
        }
    }
    if !settings.segment_bytes.is_multiple_of(1 << 20) {
        return Err(ConfigError::BadValue {
            key: "journal.segment_bytes".to_owned(),
            found: settings.segment_bytes.to_string(),
            expected: "a multiple of 1 MiB (1048576)",
        });
    }
    check_relations(settings)
}

fn check_peers(node: Option<NodeId>, peers: &BTreeMap<NodeId, String>) -> Result<(), ConfigError> {
    if peers.len() > MAX_NODES {
        return Err(ConfigError::BadValue {
            key: PEERS.to_owned(),
            found: format!("{} nodes", peers.len()),
            expected: "at most 128 nodes",
        });
    }
    let mut seen: BTreeMap<&str, NodeId> = BTreeMap::new();
    for (&peer, address) in peers {
        let key = format!("{PEERS}.{peer}");
        if peer.get() == 0 {
            return Err(ConfigError::BadValue { key, found: address.clone(), expected: "a node number from 1" });
        }
        check_address(&key, address, Port::Known)?;
        if !is_reachable(host(address)) {
            let expected = "an address that the other nodes and clients can connect to (0.0.0.0 is for listen)";
            return Err(ConfigError::BadValue { key, found: address.clone(), expected });
        }
        if let Some(other) = seen.insert(address, peer) {
            return Err(ConfigError::Contradiction {
                first: format!("{PEERS}.{other} = {address}"),
                second: format!("{key} = {address}"),
                relation: "two nodes cannot share an address",
            });
        }
    }
    let find = |is_sought: fn(&str) -> bool| peers.iter().find(|(_, address)| is_sought(host(address)));
    if let (Some((local, address)), Some((remote, other))) = (find(is_loopback), find(is_network_address)) {
        return Err(ConfigError::Contradiction {
            first: format!("{PEERS}.{local} = {address}"),
            second: format!("{PEERS}.{remote} = {other}"),
            relation: "other machines cannot connect to the first one",
        });
    }
    if let Some(node) = node
        && !peers.is_empty()
        && !peers.contains_key(&node)
    {
        let known: Vec<String> = peers.keys().map(ToString::to_string).collect();
        return Err(ConfigError::Contradiction {
            first: format!("{NODE_ID} = {node}"),
            second: format!("{PEERS} = {}", known.join(", ")),
            relation: "the node must be one of the peers; its entry is its address for other nodes and clients",
        });
    }
    Ok(())
}

/// The host of an address, without the brackets around IPv6.
pub(super) fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// Parses `host` as an IP address. `None` for a name. An IPv4 address may be written in IPv6
/// notation, and 0.0.0.0 with fewer than four parts.
fn ip(host: &str) -> Option<IpAddr> {
    if host.split('.').all(|part| !part.is_empty() && part.bytes().all(|byte| byte == b'0')) {
        return Some(Ipv4Addr::UNSPECIFIED.into());
    }
    // The address of a single link may have a zone.
    let host = host.split_once('%').map_or(host, |(address, _)| address);
    host.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}

/// Returns false for addresses to which nobody can connect.
pub(super) fn is_reachable(host: &str) -> bool {
    match ip(host) {
        Some(IpAddr::V4(ip)) => ip.octets()[0] != 0 && !ip.is_multicast() && !ip.is_broadcast(),
        Some(IpAddr::V6(ip)) => !ip.is_unspecified() && !ip.is_multicast(),
        None => true,
    }
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || ip(host).is_some_and(|ip| ip.is_loopback())
}

/// Returns true if `host` is an IP address other than loopback. A host name gives false, because it may resolve to
/// either.
fn is_network_address(host: &str) -> bool {
    ip(host).is_some_and(|ip| !ip.is_loopback())
}

/// Says if an address may have port 0, for which the operating system selects a free port.
#[derive(PartialEq)]
enum Port {
    Known,
    MayBeZero,
}

fn check_address(key: &str, address: &str, port: Port) -> Result<(), ConfigError> {
    let is_valid = address.rsplit_once(':').is_some_and(|(host, digits)| {
        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).is_some_and(is_ipv6);
        let plain = host.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
        let number = digits.parse::<u16>();
        !host.is_empty() && (bracketed || plain) && number.is_ok_and(|number| number > 0 || port == Port::MayBeZero)
    });
    if is_valid {
        return Ok(());
    }
    Err(ConfigError::bad_url(key, address, "host:port, such as 127.0.0.1:7001"))
}

/// Returns true for an IPv6 address, which may have a zone.
fn is_ipv6(host: &str) -> bool {
    let address = host.split_once('%').map_or(host, |(address, _)| address);
    address.parse::<Ipv6Addr>().is_ok()
}

/// Checks relations between settings that are each in range.
fn check_relations(settings: &Settings) -> Result<(), ConfigError> {
    let check = |first: &'static str, second: &'static str, holds: fn(u64, u64) -> bool, relation| {
        let value = |key| Setting::find(key).map_or(0, |setting| setting.get(settings));
        if holds(value(first), value(second)) {
            return Ok(());
        }
        let named = |key| format!("{key} = {}", value(key));
        Err(ConfigError::Contradiction { first: named(first), second: named(second), relation })
    };
    check(
        "raft.heartbeat_ms",
        "raft.election_timeout_min_ms",
        |heartbeat, timeout| heartbeat * 2 <= timeout,
        "an election timeout must be at least two heartbeat intervals, so that one late heartbeat causes no election",
    )?;
    check(
        "raft.election_timeout_min_ms",
        "raft.election_timeout_max_ms",
        |least, most| least < most,
        "the election timeout is a random time between them, so that two elections rarely start at once",
    )?;
    check(
        "log.max_batch_bytes",
        "log.max_decompressed_bytes",
        |batch, decompressed| batch <= decompressed,
        "records must not be rejected for a size that a batch may have",
    )
}
