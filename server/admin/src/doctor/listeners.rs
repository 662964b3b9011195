//! Checks of the listeners for Kafka's clients: differences between nodes, weak security, and wrong addresses.

use std::collections::BTreeMap;

use quipu_sdk::{KafkaListener, NodeStatus};

use super::finding::Finding;
use super::finding::Severity::{Problem, Warning};
use super::site::{Site, filled};
use super::survey::Survey;
use crate::escape::command_line;
use crate::status::near_end;

/// A listener, and the node that has it.
type OnNode<'a> = (&'a NodeStatus, &'a KafkaListener);

/// Checks the listeners of the nodes that have answered.
pub(super) fn check(survey: &Survey, site: &Site) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut nodes = Vec::new();
    let mut by_name = BTreeMap::<&str, Vec<OnNode<'_>>>::new();
    for node in &survey.status.nodes {
        let Some(inspected) = survey.nodes.get(&node.id) else { continue };
        nodes.push(node);
        findings.extend(unreachable(node, survey, site));
        for listener in &inspected.kafka_listeners {
            by_name.entry(&listener.name).or_default().push((node, listener));
        }
    }
    for (name, listeners) in by_name {
        findings.extend(missing(name, &listeners, &nodes, site));
        findings.extend(unequal(name, &listeners, site));
        findings.extend(shared_address(name, &listeners, site));
        for on_node in &listeners {
            findings.extend(wrong_host(*on_node));
            findings.extend(certificate(*on_node, survey));
        }
        // A weakness is reported once, although all nodes usually have it.
        findings.extend(listeners.iter().find_map(|on_node| sasl_plaintext(*on_node, site)));
        findings.extend(listeners.iter().find_map(|on_node| tls12(*on_node, site)));
        findings.extend(listeners.iter().find_map(|(_, listener)| anonymous(listener)));
    }
    findings
}

/// Reports the first node that lacks a listener which others have.
fn missing(name: &str, listeners: &[OnNode<'_>], nodes: &[&NodeStatus], site: &Site) -> Option<Finding> {
    let node = nodes.iter().find(|node| listeners.iter().all(|(other, _)| other.id != node.id))?;
    Some(Problem.of("missing-listener", name, format!("node {} lacks the listener {name}", node.id)).advice(
        "The listener's clients cannot use the partitions and groups that this node leads. Add it to kafka.listen, and \
         restart the node.",
        filled(&site.restart_command, node),
    ))
}

/// Reports a listener whose security is not the same on all nodes. The node with the rarest one should change.
fn unequal(name: &str, listeners: &[OnNode<'_>], site: &Site) -> Option<Finding> {
    let mut by_security = BTreeMap::<String, Vec<&NodeStatus>>::new();
    for (node, listener) in listeners {
        by_security.entry(security(listener)).or_default().push(node);
    }
    if by_security.len() == 1 {
        return None;
    }
    let outlier = by_security.values().min_by_key(|nodes| nodes.len())?[0];
    let values: String =
        by_security.iter().map(|(security, nodes)| format!("Node {} has {security}. ", nodes[0].id)).collect();
    let reason = format!("{values}A client has one setting for all nodes. Change node {}, and restart it.", outlier.id);
    let finding =
        Problem.of("unequal-listener", name, format!("the nodes differ in the security of the listener {name}"));
    Some(finding.advice(reason, filled(&site.restart_command, outlier)))
}

/// Describes the properties of a listener that have to be equal on all nodes.
fn security(listener: &KafkaListener) -> String {
    let mut parts = vec![listener.protocol.clone()];
    if listener.allows_tls12 {
        parts.push("TLS 1.2".to_owned());
    }
    if listener.certificate_expires_at.is_some() {
        parts.push("its own certificate".to_owned());
    }
    if listener.has_client_authorities {
        parts.push("its own CAs for clients".to_owned());
    }
    if !listener.mapping_rules.is_empty() {
        parts.push(format!("the rules {}", listener.mapping_rules));
    }
    if !listener.anonymous_user.is_empty() {
        parts.push(format!("the anonymous user {}", listener.anonymous_user));
    }
    parts.join(" with ")
}

/// Reports two nodes that advertise the same address, as after a copied configuration.
fn shared_address(name: &str, listeners: &[OnNode<'_>], site: &Site) -> Option<Finding> {
    let mut seen = BTreeMap::new();
    for (node, listener) in listeners {
        let address = &listener.advertised;
        let Some(other) = seen.insert(address, node.id) else { continue };
        let title = format!("nodes {other} and {} both advertise {address} on the listener {name}", node.id);
        return Some(Problem.of("shared-address", name, title).advice(
            "Clients have to reach the leader of each partition. Give each node its own address in kafka.advertise.",
            filled(&site.restart_command, node),
        ));
    }
    None
}

/// Reports a node none of whose advertised addresses accepts connections from this machine.
///
/// One such address is normal, since a listener may be meant for another network.
fn unreachable(node: &NodeStatus, survey: &Survey, site: &Site) -> Option<Finding> {
    let errors = survey.unreachable_listeners.get(&node.id)?;
    let title = format!("node {} advertises no address for Kafka's clients that this machine reaches", node.id);
    let reason = format!(
        "{errors}. Clients here would get the metadata, and then time out. Unless all of them run elsewhere, correct \
         kafka.advertise, or add a listener for this network."
    );
    Some(Warning.of("advertised-address", node.id, title).advice(reason, filled(&site.restart_command, node)))
}

/// Reports a certificate that does not name the advertised host.
fn wrong_host((node, listener): OnNode<'_>) -> Option<Finding> {
    if !listener.certificate_lacks_host {
        return None;
    }
    let KafkaListener { name, advertised, .. } = listener;
    let title = format!("node {} advertises {advertised}, and its certificate does not name that host", node.id);
    Some(Warning.of("listener-host", format!("{name}@{}", node.id), title).advice(
        format!("Clients of the listener {name} that check the host refuse it. A new certificate needs no restart."),
        "quipu certs node --help",
    ))
}

/// Reports a listener's own certificate that has expired, or will soon.
fn certificate((node, listener): OnNode<'_>, survey: &Survey) -> Option<Finding> {
    let end = near_end(listener.certificate_expires_at?, survey.now)?;
    let name = &listener.name;
    let title = format!("the certificate of the listener {name} on node {} {end}", node.id);
    Some(Warning.of("listener-certificate", format!("{name}@{}", node.id), title).advice(
        "Clients refuse an expired one. Replace the files in the listener's certs_dir, which needs no restart.",
        filled("ssh {host} quipu certs show CERTS_DIR/tls.crt", node),
    ))
}

fn sasl_plaintext((node, listener): OnNode<'_>, site: &Site) -> Option<Finding> {
    if listener.protocol != "SASL_PLAINTEXT" {
        return None;
    }
    let name = &listener.name;
    Some(Warning.of("sasl-plaintext", name, format!("the listener {name} accepts logins without TLS")).advice(
        "Anybody on its network can read records, tokens and the passwords of PLAIN, and take over connections. Move \
         its clients to SASL_SSL. Then remove it from each node, and restart the node.",
        filled(&site.restart_command, node),
    ))
}

fn tls12((node, listener): OnNode<'_>, site: &Site) -> Option<Finding> {
    if !listener.allows_tls12 {
        return None;
    }
    let name = &listener.name;
    Some(Warning.of("tls12", name, format!("the listener {name} accepts TLS 1.2")).advice(
        "That version sends the certificates of clients unencrypted. Once all clients have TLS 1.3, remove allow_tls12 \
         from each node, and restart the node.",
        filled(&site.restart_command, node),
    ))
}

fn anonymous(listener: &KafkaListener) -> Option<Finding> {
    let KafkaListener { name, anonymous_user: user, protocol, .. } = listener;
    if user.is_empty() {
        return None;
    }
    let title = format!("the listener {name} accepts {protocol} without a login, as the user {user}");
    Some(Warning.of("anonymous", name, title).advice(
        "Anybody who reaches it has that user's permissions. Keep them few, until its clients have logins.",
        command_line("access list", &[user], ""),
    ))
}
