//! Names of the simulated hosts.

/// Its address.
pub(crate) const OTHER_ADDRESS: &str = "other-cluster:7001";

/// Prefix of the names of clients' hosts, followed by a number.
const CLIENT: &str = "client-";

/// Number of the node on this host, if there is one.
pub(crate) fn node_of(host: &str) -> Option<u64> {
    host.strip_prefix("node-")?.parse().ok()
}

/// The name of a node's host.
pub(crate) fn host_name(node: u64) -> String {
    format!("node-{node}")
}

/// A node's address for Kafka's clients.
pub(crate) fn kafka_address(node: u64) -> String {
    format!("{}:9092", host_name(node))
}

/// The name of a zone. Nodes name their zones in turn.
pub(crate) fn zone_name(zone: u64) -> String {
    format!("zone-{zone}")
}

/// Name of the host of the client with this number, from 1.
pub(crate) fn client_host_name(client: u64) -> String {
    format!("{CLIENT}{}", client - 1)
}

/// Number of the client on this host, as in a history.
pub(crate) fn client_number(host: &str) -> Option<u64> {
    Some(host.strip_prefix(CLIENT)?.parse::<u64>().ok()? + 1)
}

/// Returns true if this host is a client's.
pub(crate) fn is_client(host: &str) -> bool {
    host.starts_with(CLIENT)
}
