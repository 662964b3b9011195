//! Each check finds its cause in a healthy survey with one change. The game day tests those of outages.

use std::time::Duration;

use quipu_sdk::{
    ActivitySample, BackupReport, ClusterId, ClusterStatus, ConsumerGroupSummary, DiskAccount, InspectedCursor,
    InspectedNode, KafkaListener, LogConfig, LogContent, LogId, LogSummary, NodeId, NodeSecurity, NodeState,
    NodeStatus, Permission, QueueDescription, Timestamp, UserDescription,
};

use super::*;
use crate::transaction::{HeldLog, HeldUp};

const DAY_MS: i64 = 86_400_000;
const NOW: i64 = 10 * DAY_MS;

/// Returns `$base` with other values in some fields. Only the SDK can write a literal of its descriptions.
macro_rules! changed {
    ($base:expr, $($field:ident = $value:expr),* $(,)?) => {{
        let mut changed = $base;
        $(changed.$field = $value;)*
        changed
    }};
}

fn none<T: Default>() -> T {
    T::default()
}

fn healthy() -> Survey {
    let node = |id| {
        changed!(
            NodeStatus::default(),
            id = NodeId::new(id),
            address = format!("n{id}:7001"),
            state = NodeState::Up,
            version = "1".to_owned(),
            clock_ahead_ms = Some(3),
            disk = Some(changed!(DiskAccount::default(), free = Some(1_000_000)))
        )
    };
    let status =
        changed!(ClusterStatus::default(), cluster = ClusterId::new(1), nodes = [1, 2, 3].map(node).into(), logs = 1);
    let facts = changed!(
        InspectedNode::default(),
        backups = vec![BackupReport::default().created_at(Timestamp::new(NOW)).store("/b")]
    );
    let config = LogConfig::default().replicas(3);
    let log = LogSummary::new("t/0".parse().expect("a name"), LogId::new(1), config);
    Survey {
        now: Timestamp::new(NOW),
        nodes: status.nodes.iter().map(|node| (node.id, facts.clone())).collect(),
        status,
        placement: none(),
        blocked: none(),
        outages: none(),
        unreachable_listeners: none(),
        logs: [(log.id, (log, changed!(LogContent::default(), bytes = 10, age = Duration::from_secs(86_400))))].into(),
        topics: ["t".to_owned()].into(),
        reader_groups: none(),
        consumer_groups: none(),
        users: none(),
        transaction: None,
        unchecked: none(),
    }
}

#[track_caller]
fn check(change: impl FnOnce(&mut Survey), expected: &str) {
    let mut survey = healthy();
    change(&mut survey);
    let site =
        Site { restart_command: "restart {host}".to_owned(), renew_command: "renew {node}".to_owned(), node_dir: None };
    let found: Vec<_> =
        findings(&survey, &site).iter().map(|finding| format!("{} $ {}", finding.title, finding.command)).collect();
    assert!(found.len() == usize::from(!expected.is_empty()) && found.concat().ends_with(expected), "{found:?}");
}

fn log(survey: &mut Survey) -> &mut (LogSummary, LogContent) {
    survey.logs.values_mut().next().expect("a log")
}

fn last_node(survey: &mut Survey) -> &mut InspectedNode {
    survey.nodes.values_mut().next_back().expect("a node")
}

#[test]
fn finalization_is_forgotten_a_week_after_the_last_node_was_upgraded() {
    let upgraded = |days_ago: [Option<i64>; 3]| {
        move |survey: &mut Survey| {
            for (node, days_ago) in survey.status.nodes.iter_mut().zip(days_ago) {
                node.upgraded_at = days_ago.map(|days| Timestamp::new(NOW - days * DAY_MS));
                node.supported_levels = quipu_sdk::SupportedLevels::new(1, if days_ago.is_some() { 2 } else { 1 });
            }
        }
    };
    check(upgraded([Some(9), Some(9), None]), "");
    check(upgraded([Some(9), Some(9), Some(6)]), "");
    check(upgraded([Some(9), Some(9), Some(8)]), "level 2 has not been finalized for 8 days $ quipu upgrade finalize");
    let finalized = |survey: &mut Survey| {
        upgraded([Some(9); 3])(survey);
        survey.status.level = quipu_sdk::ClusterLevel::new(2);
    };
    check(finalized, "");
}

#[test]
fn node_that_cannot_store_the_level_is_found() {
    let lagging = |survey: &mut Survey| {
        survey.status.level = quipu_sdk::ClusterLevel::new(2);
        survey.status.nodes[2].level = Some(quipu_sdk::ClusterLevel::FIRST);
    };
    check(lagging, "node 3 has not stored the cluster's level 2 $ quipu upgrade status");
}

#[test]
fn risks_of_nodes_are_found() {
    check(|_| (), "");
    check(|survey| survey.status.nodes[1].version = "2".to_owned(), "differ in version $ restart n2");
    check(|survey| survey.status.nodes[1].version = "1+unoptimized".to_owned(), "");
    check(|survey| last_node(survey).settings.push("a.b=1".to_owned()), "differ in a.b $ restart n3");
    check(
        |survey| survey.status.nodes[0].clock_ahead_ms = Some(-9_000),
        "behind $ ssh n1 sudo timedatectl set-ntp true",
    );
    let sample = |fsyncs, fsync_ms| {
        changed!(ActivitySample::default(), fsyncs = fsyncs, fsync_time = Duration::from_millis(fsync_ms))
    };
    check(|survey| last_node(survey).activity.push(sample(1, 200)), "");
    check(|survey| last_node(survey).activity.push(sample(100, 9_000)), "90 ms $ quipu node drain 3");
    let [certificate_expires_at, authority_expires_at] = [11, 99].map(|day| Timestamp::new(day * DAY_MS));
    let security = changed!(
        NodeSecurity::default(),
        certificate_expires_at = certificate_expires_at,
        authority_expires_at = authority_expires_at
    );
    check(|survey| survey.status.nodes[1].security = Some(security), "$ renew 2");
    let revoked = changed!(security, certificate_expires_at = authority_expires_at, is_key_revoked = true);
    check(|survey| survey.status.nodes[1].security = Some(revoked), "uses a revoked key $ renew 2");
    check(
        |survey| last_node(survey).provider_failure.push_str("no answer"),
        "of the OpenID provider $ ssh n3 journalctl -u quipu",
    );
}

#[test]
fn missing_cluster_and_second_cluster_are_found() {
    check(|survey| survey.status = ClusterStatus::default(), "belongs to no cluster $ quipu init --help");
    let caller = changed!(quipu_sdk::ForeignCaller::default(), node = NodeId::new(4), address = "n4:7001".to_owned());
    let is_called = |survey: &mut Survey| {
        for node in &mut survey.status.nodes {
            node.foreign_caller = Some(caller.clone());
        }
    };
    check(is_called, "as its peers $ quipu status --bootstrap n4:7001");
}

#[test]
fn topic_that_several_nodes_have_refused_is_found_once() {
    let refuse = |survey: &mut Survey| {
        for node in survey.nodes.values_mut() {
            node.refused_topics.push(changed!(quipu_sdk::RefusedTopic::default(), topic = "orders".to_owned()));
        }
    };
    check(refuse, "the topic orders were refused $ quipu topic create orders --partitions N");
}

#[test]
fn nodes_that_cannot_read_each_others_uploads_are_found() {
    let with_keys = |keys: [&'static [u64]; 3]| {
        move |survey: &mut Survey| {
            for (node, keys) in survey.status.nodes.iter_mut().zip(keys) {
                node.archive.has_store = true;
                node.archive.keys = keys.to_vec();
            }
        }
    };
    check(with_keys([&[], &[], &[]]), "");
    check(with_keys([&[1, 2], &[2, 1], &[1, 2]]), "");
    check(with_keys([&[1], &[1], &[]]), "node 3 has no archive.key_file, and node 1 has one $ quipu status --json");
    check(with_keys([&[1], &[2, 1], &[1, 2]]), "of node 1 lacks the first key of node 2 $ quipu status --json");
    check(|survey| survey.status.nodes[1].archive.has_store = true, "and node 2 has one $ quipu status --json");
}

/// Gives each node the listener `IN`, and calls `change` with it and with the node's number.
fn with_listeners(change: impl Fn(&mut KafkaListener, u64)) -> impl FnOnce(&mut Survey) {
    move |survey| {
        for (id, node) in &mut survey.nodes {
            let mut listener = changed!(
                KafkaListener::default(),
                name = "IN".to_owned(),
                advertised = format!("n{id}:9092"),
                protocol = "SSL".to_owned()
            );
            change(&mut listener, id.get());
            node.kafka_listeners.push(listener);
        }
    }
}

#[test]
fn listeners_that_differ_or_cannot_work_are_found() {
    check(with_listeners(|_, _| ()), "");
    let lone = changed!(KafkaListener::default(), name = "IN".to_owned());
    check(|survey| last_node(survey).kafka_listeners.push(lone), "node 1 lacks the listener IN $ restart n1");
    check(with_listeners(|listener, node| listener.has_client_authorities = node == 2), "listener IN $ restart n2");
    check(
        with_listeners(|listener, node| listener.advertised = format!("n{}:9092", node.min(2))),
        "nodes 2 and 3 both advertise n2:9092 on the listener IN $ restart n3",
    );
    check(
        with_listeners(|listener, node| listener.certificate_lacks_host = node == 1),
        "does not name that host $ quipu certs node --help",
    );
    let end = |node| Timestamp::new(if node == 3 { 11 * DAY_MS } else { 99 * DAY_MS });
    check(
        with_listeners(|listener, node| listener.certificate_expires_at = Some(end(node))),
        "$ ssh n3 quipu certs show CERTS_DIR/tls.crt",
    );
    check(
        |survey| survey.unreachable_listeners = [(NodeId::new(2), "refused".to_owned())].into(),
        "that this machine reaches $ restart n2",
    );
}

#[test]
fn each_weakness_of_a_listener_is_named_once() {
    check(with_listeners(|listener, _| listener.protocol = "SASL_PLAINTEXT".to_owned()), "without TLS $ restart n1");
    check(with_listeners(|listener, _| listener.allows_tls12 = true), "accepts TLS 1.2 $ restart n1");
    check(with_listeners(|listener, _| listener.anonymous_user = "guest".to_owned()), "$ quipu access list guest");
}

#[test]
fn troubles_of_queues_are_found() {
    let with = |change: fn(&mut QueueDescription)| {
        move |survey: &mut Survey| {
            let mut queue =
                changed!(QueueDescription::default(), waiting = 7, oldest_age = Some(Duration::from_secs(60)));
            change(&mut queue);
            let hold = changed!(InspectedCursor::default(), name = queue.name.cursor().to_string(), held_bytes = 9);
            log(survey).1.cursors.push(hold);
            log(survey).1.queues.push(queue);
        }
    };
    check(with(|_| {}), "");
    check(with(|queue| queue.oldest_age = Some(Duration::from_secs(7_200))), "2 hours old $ quipu queue describe t/0");
    check(with(|queue| queue.dead_letter_age = Some(Duration::from_secs(90_000))), "");
    check(with(|queue| queue.dead_letter_age = Some(Duration::ZERO)), "$ quipu queue dead-letters t/0");
    check(with(|queue| queue.dead_letter_problem = Some("no log".to_owned())), "$ quipu queue describe t/0");
    check(with(|queue| queue.trimmed_age = Some(Duration::from_secs(90_000))), "");
    check(with(|queue| queue.trimmed_age = Some(Duration::from_secs(7_200))), "2 hours ago $ quipu queue describe t/0");
    let unheld = |queue: &mut QueueDescription| {
        queue.name = "a b".parse().expect("a name");
        queue.hold = true;
    };
    check(with(unheld), "$ quipu queue alter t/0 --name='a b' --hold on");
}

#[test]
fn risks_of_data_are_found() {
    check(|survey| log(survey).0.config.replicas = Some(1), "1 copy $ quipu topic alter t --replicas 3");
    check(|survey| survey.status.zone_risks.count = 2, "one zone: 2 logs $ quipu rebalance");
    check(|survey| log(survey).1.bytes = 100_000, "full on 1970-01-21 $ quipu topic alter t --retention-bytes 600000");
    let hold = |committed_at| {
        changed!(
            InspectedCursor::default(),
            name = "a b".to_owned(),
            held_bytes = 9,
            committed_at = Timestamp::new(committed_at)
        )
    };
    check(|survey| log(survey).1.cursors.push(hold(NOW - 60_000)), "");
    check(|survey| log(survey).1.cursors.push(hold(0)), "$ quipu cursor release t/0 'a b'");
    check(
        |survey| {
            survey.consumer_groups.push(changed!(ConsumerGroupSummary::default(), group = "g".to_owned(), lag = 1));
        },
        "$ quipu group delete g",
    );
    let transaction = changed!(
        quipu_sdk::TransactionDescription::default(),
        transactional_id = "a".to_owned(),
        number = 7,
        state = quipu_sdk::TransactionState::Open
    );
    let logs =
        [("t/0".to_owned(), HeldLog { stable_end: 3, waiting: 5, readers: ["group g".to_owned()].into() })].into();
    check(
        |survey| survey.transaction = Some(HeldUp { transaction, logs, groups: vec!["h".to_owned()] }),
        "5 records in 1 log, for group g, group h $ quipu transaction abort a --number 7",
    );
    check(|survey| survey.now = Timestamp::new(12 * DAY_MS), "old $ quipu backup create --store /b");
    let user = changed!(
        UserDescription::new("ann".parse().expect("a name"), none()),
        permissions = vec![Permission::everything()]
    );
    check(|survey| survey.users.push(user), "$ quipu access revoke ann administer '*'");
}
