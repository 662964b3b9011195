//! Tests of the table, the JSON and the warnings of `quipu status`.

use quipu_sdk::{
    DiskHold, GroupProblem, GroupProblems, KeyId, LowSpace, NodeSecurity, NodeState, RetentionDelay, Timestamp,
};

use super::*;

fn node(id: u64) -> NodeStatus {
    let hold = DiskHold { cursor: "nightly-report".to_owned(), until: Timestamp::new(1_800_178_200_000) };
    changed!(
        NodeStatus::default(),
        id = NodeId::new(id),
        address = format!("127.0.0.1:{}", 7000 + id),
        state = NodeState::Up,
        version = "0.1.0".to_owned(),
        clock_ahead_ms = Some(-3),
        largest_logs = vec![
            DiskUsage {
                log: "events".to_owned(),
                bytes: 251_000_000,
                checkpoint_bytes: 0,
                hold: Some(hold),
                delay: None,
            },
            DiskUsage { log: "orders".to_owned(), bytes: 200_000_000, checkpoint_bytes: 0, hold: None, delay: None },
        ]
    )
}

fn status_of(nodes: impl IntoIterator<Item = NodeStatus>) -> ClusterStatus {
    changed!(
        ClusterStatus::default(),
        nodes = nodes.into_iter().collect(),
        logs = 2,
        catalog_leader = Some(NodeId::new(1))
    )
}

fn problems_of(nodes: impl IntoIterator<Item = NodeStatus>) -> Vec<String> {
    node_problems(&status_of(nodes))
}

#[test]
fn absent_replicas_are_named_by_reason_and_only_they_fail_the_check() {
    let problem = |(name, reason): &(&str, &str)| {
        changed!(GroupProblem::default(), name = (*name).into(), reason = (*reason).into())
    };
    let of = |count, first: &[(&str, &str)]| {
        changed!(GroupProblems::default(), count = count, first = first.iter().map(problem).collect())
    };
    let absent_replicas = of(5, &[("(catalog)", "new"), ("large", "failed"), ("orders", "new")]);
    let degraded = changed!(node(2), state = NodeState::Degraded, absent_replicas = absent_replicas);
    let status = changed!(status_of([node(1), degraded]), lost = of(1, &[("single", "gone")]));
    assert_eq!(
        groups::problems(&status),
        [
            "node 2 has 5 absent replicas; stop no other node:",
            "  (catalog), orders: new",
            "  large: failed",
            "  and 2 more",
            "lost, and never available again:",
            "  single: gone",
            "  save what is left with `quipu read LOG --local`, then `quipu log delete LOG`",
        ]
    );
    assert_eq!(groups::obstacle(&status).as_deref(), Some("node 2 is degraded"));
    assert_eq!(groups::obstacle(&changed!(status, nodes = vec![node(1), node(2)])), None);
}

const DAY_MS: i64 = 86_400_000;

/// Node 1 with a certificate that ends on day 100 of 1970, and a CA that ends on day 365.
fn secured(plaintext_connections: Option<u64>) -> NodeStatus {
    let security = changed!(
        NodeSecurity::default(),
        certificate_expires_at = Timestamp::new(100 * DAY_MS),
        authority_expires_at = Timestamp::new(365 * DAY_MS),
        key = Some(KeyId::of(b"key")),
        allows_plaintext = plaintext_connections.is_some(),
        plaintext_connections = plaintext_connections.unwrap_or_default()
    );
    changed!(node(1), security = Some(security))
}

#[test]
fn ends_of_certificates_are_shown_only_with_tls() {
    let text = |nodes: &[NodeStatus]| {
        let mut written = Vec::new();
        write_nodes(nodes, &mut written).expect("writes to memory");
        String::from_utf8(written).expect("text")
    };
    let (plain, mixed) = (text(&[node(1)]), text(&[secured(None), node(2)]));
    assert!(!plain.contains("expires") && plain.ends_with("-3 ms\n"), "{plain}");
    assert!(mixed.contains("-3 ms  1970-04-11    1971-01-01\n") && mixed.ends_with(" -\n"), "{mixed}");

    let status = status_of([secured(Some(2)), node(2)]);
    let json = to_json(&status);
    let expected = serde_json::json!({
        "certificate_expires_at_ms": 100 * DAY_MS,
        "ca_expires_at_ms": 365 * DAY_MS,
        "key_id": KeyId::of(b"key").to_string(),
        "allows_plaintext": true,
        "plaintext_connections": 2,
    });
    assert_eq!((json["nodes"][0].get("security"), json["nodes"][1].get("security")), (Some(&expected), None));
}

#[test]
fn warnings_name_near_ends_and_plaintext() {
    let on_day = |day: i64, node: &NodeStatus| security::warnings(node, Timestamp::new(day * DAY_MS));
    assert!(on_day(70, &secured(None)).is_empty() && on_day(400, &node(1)).is_empty());
    assert_eq!(
        on_day(71, &secured(None)),
        ["warning: the certificate of node 1 expires in 29 days: renew it with quipu certs node 1"]
    );
    assert_eq!(
        on_day(360, &secured(Some(1))),
        [
            "warning: the certificate of node 1 has expired: renew it with quipu certs node 1",
            "warning: the CA of node 1 expires in 5 days: replace it with quipu certs rotate-ca",
            "warning: node 1 accepts plaintext without a login, and has 1 plaintext connection \
             (security.allow_plaintext)",
        ]
    );
}

#[test]
fn full_disk_is_explained_by_the_logs_and_holds_that_fill_it() {
    let hold = "251 MB of events are kept for nightly-report until 17 January 2027, 09:30 UTC";
    assert_eq!(problems_of([node(1), node(2)]), [hold], "before the disk is full, and once");
    let low_space = Some(changed!(LowSpace::default(), free_bytes = 12_000_000, needed_bytes = 536_870_912));
    assert_eq!(
        problems_of([node(1), changed!(node(2), low_space = low_space)]),
        [
            "node 2 is too full for appends: its disk has 12 MB free and needs 536 MB (storage.low_space_bytes)",
            &format!("  {hold}"),
            "  orders has 200 MB",
        ]
    );
}

#[test]
fn clock_that_delays_retention_is_explained() {
    let held = |clock_ahead_ms| {
        changed!(node(1), clock_ahead_ms = clock_ahead_ms, age_retention_held = true, largest_logs = Vec::new())
    };
    assert_eq!((clock(&node(1)), clock(&held(Some(15_000)))), ("-3 ms".to_owned(), "+15000 ms".to_owned()));
    assert_eq!(clock(&held(None)), "unknown");
    assert_eq!(
        problems_of([held(Some(15_000)), held(Some(-7_200_000)), held(None)]),
        [
            "node 1 trims no log by age: its clock is 15 seconds ahead of those of its peers \
             (retention.max_clock_skew_ms)",
            "node 1 trims no log by age: its clock is 2 hours behind those of its peers \
             (retention.max_clock_skew_ms)",
            "node 1 trims no log by age: it has not compared its clock with those of its peers lately",
        ]
    );
}

#[test]
fn log_that_keeps_old_records_after_a_clock_jump_is_named() {
    let delay =
        RetentionDelay { uncounted: Duration::from_secs(29 * 86_400), until: Timestamp::new(1_800_178_200_000) };
    let usage = DiskUsage { log: "orders".to_owned(), bytes: 7, checkpoint_bytes: 0, hold: None, delay: Some(delay) };
    assert_eq!(
        problems_of([changed!(node(1), largest_logs = vec![usage])]),
        [format!("orders: {delay}")],
        "whatever it takes on the disk"
    );
}
