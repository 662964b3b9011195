//! Placeholders, with which all nodes of a cluster can share one configuration.
//!
//! | in | `{hostname}` | `{node}`, `{node+N}` |
//! |---|---|---|
//! | `node_id` | the number with which the host's name ends | |
//! | `advertise`, `kafka.advertise` | the host's name, up to its first dot | the node's number, plus N |

use quipu_protocol::NodeId;

use super::ConfigError;
use super::draft::Draft;
use super::keys::{ADVERTISE, KAFKA_ADVERTISE, NODE_ID, PEERS};

/// Stands for the host's name in a draft that has none, such as a file that is only checked.
const EXAMPLE_HOST: &str = "host-1";

impl Draft {
    /// Replaces the placeholders, and makes `advertise` the node's entry of the peers.
    pub(super) fn without_placeholders(mut self) -> Result<Self, ConfigError> {
        let host = self.host_name.clone().unwrap_or_else(|| EXAMPLE_HOST.to_owned());
        let host = host.split('.').next().unwrap_or_default();
        if self.is_numbered_by_host {
            let expected = "a host name that ends with a number from 1. In a StatefulSet, set ordinals.start to 1";
            let refused = || ConfigError::BadValue { key: NODE_ID.to_owned(), found: format!("{host:?}"), expected };
            self.node = Some(NodeId::of_host(host).ok_or_else(refused)?.get());
        }
        // Without a number, the addresses can still be checked.
        let number = self.node.unwrap_or(1);
        if let Some(address) = &mut self.advertise {
            *address = expand(ADVERTISE, address, host, number)?;
        }
        if let Some(addresses) = &mut self.kafka_advertise {
            *addresses = expand(KAFKA_ADVERTISE, addresses, host, number)?;
        }
        if let Some((node, address)) = self.node.zip(self.advertise.as_ref()) {
            let listed = self.peers.entry(NodeId::new(node)).or_insert_with(|| address.clone());
            if listed != address {
                return Err(ConfigError::Contradiction {
                    first: format!("{ADVERTISE} = {address}"),
                    second: format!("{PEERS}.{node} = {listed}"),
                    relation: "a node has one address",
                });
            }
        }
        Ok(self)
    }
}

/// Replaces the placeholders in `text`, which is the value of `key`.
fn expand(key: &str, text: &str, host: &str, node: u64) -> Result<String, ConfigError> {
    let expected = "only the placeholders {hostname}, {node} and {node+NUMBER}";
    let refused = || ConfigError::BadValue { key: key.to_owned(), found: format!("{text:?}"), expected };
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('{') {
        let (name, following) = after.split_once('}').ok_or_else(refused)?;
        let value = match name.split_once('+') {
            None if name == "hostname" => host.to_owned(),
            None if name == "node" => node.to_string(),
            Some(("node", summand)) => {
                let summand: u64 = summand.parse().map_err(|_| refused())?;
                node.checked_add(summand).ok_or_else(refused)?.to_string()
            }
            _ => return Err(refused()),
        };
        expanded.push_str(before);
        expanded.push_str(&value);
        rest = following;
    }
    expanded.push_str(rest);
    Ok(expanded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ServerConfig;

    const SHARED: &str = r#"
        node_id = "{hostname}"
        listen = "0.0.0.0:7001"
        advertise = "{hostname}.quipu.prod.svc:7001"
        join = "quipu.prod.svc:7001"
        kafka.listen = "0.0.0.0:9092"
        kafka.advertise = "kafka-{node}.example.com:{node+31000}"
    "#;

    fn on(host: &str, file: &str) -> Result<ServerConfig, String> {
        Draft::new().host_name(host).toml(file).and_then(Draft::validate).map_err(|error| error.to_string())
    }

    #[test]
    fn each_host_gets_its_own_number_and_addresses_from_one_file() {
        let config = on("quipu-12.quipu.prod.svc", SHARED).expect("is valid");
        assert_eq!(config.node(), NodeId::new(12));
        assert_eq!(config.advertised(), "quipu-12.quipu.prod.svc:7001");
        assert_eq!(config.kafka_advertised(&config.kafka_listeners()[0], 9092), "kafka-12.example.com:31012");
    }

    #[test]
    fn shared_file_can_be_checked_on_any_machine() {
        let draft = Draft::new().toml(SHARED).expect("is TOML");
        draft.check().expect("is valid");
        assert_eq!(draft.missing(), [""; 0]);
    }

    #[test]
    fn host_without_a_number_from_1_is_refused() {
        for host in ["quipu-0", "quipu", "quipu.site-2.example.com"] {
            let error = on(host, SHARED).expect_err(host);
            assert!(error.contains("ordinals.start"), "{error}");
        }
    }

    #[test]
    fn unknown_placeholder_and_a_second_address_are_refused() {
        for address in ["{host}:7001", "a:{node+x}", "a:{node"] {
            let error = on("quipu-1", &format!("node_id = 1\nadvertise = {address:?}")).expect_err(address);
            assert!(error.contains("only the placeholders"), "{error}");
        }
        let error = on("quipu-1", "node_id = 1\nadvertise = 'a:7001'\npeers.1 = 'b:7001'").expect_err("they differ");
        assert!(error.contains("a node has one address"), "{error}");
    }
}
