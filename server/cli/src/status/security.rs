//! The part of `quipu status` about TLS: ends of certificates, and nodes that accept plaintext.

use quipu_admin::status::near_end;
use quipu_admin::utc;
use quipu_output::counted;
use quipu_sdk::{NodeSecurity, NodeStatus, Timestamp};
use serde_json::{Value, json};

/// Returns the dates in UTC on which a node's certificate and that of its CA expire.
pub(super) fn expiry_dates(node: &NodeStatus) -> [String; 2] {
    let Some(security) = node.security else { return ["-", "-"].map(str::to_owned) };
    let date = |time: Timestamp| match utc(time).as_deref().and_then(|text| text.split_once('T')) {
        Some((date, _)) => date.to_owned(),
        None => "-".to_owned(),
    };
    [date(security.certificate_expires_at), date(security.authority_expires_at)]
}

/// Returns one line for each certificate that ends soon, and one if the node accepts plaintext.
pub(super) fn warnings(node: &NodeStatus, now: Timestamp) -> Vec<String> {
    let Some(security) = node.security else { return Vec::new() };
    let id = node.id;
    let mut warnings = Vec::new();
    if let Some(end) = near_end(security.certificate_expires_at, now) {
        warnings.push(format!("warning: the certificate of node {id} {end}: renew it with quipu certs node {id}"));
    }
    if let Some(end) = near_end(security.authority_expires_at, now) {
        warnings.push(format!("warning: the CA of node {id} {end}: replace it with quipu certs rotate-ca"));
    }
    if security.allows_plaintext {
        let connections = counted(security.plaintext_connections, "plaintext connection", "plaintext connections");
        warnings.push(format!(
            "warning: node {id} accepts plaintext without a login, and has {connections} (security.allow_plaintext)"
        ));
    }
    warnings
}

pub(super) fn to_json(security: NodeSecurity) -> Value {
    json!({
        "certificate_expires_at_ms": security.certificate_expires_at.get(),
        "ca_expires_at_ms": security.authority_expires_at.get(),
        "key_id": security.key.map(|key| key.to_string()),
        "allows_plaintext": security.allows_plaintext,
        "plaintext_connections": security.plaintext_connections,
    })
}
