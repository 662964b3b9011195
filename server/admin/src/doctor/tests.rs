//! Each check finds its cause in a healthy survey with one change. The game day tests those of outages.

use quipu_sdk::{
    ActivitySample, BackupReport, ClusterId, ClusterStatus, ConsumerGroupSummary, DiskAccount, InspectNodeResponse,
    InspectedCursor, LogConfig, LogContent, LogId, LogSummary, NodeId, NodeSecurity, NodeState, NodeStatus, Permission,
    Timestamp, UserDescription,
};

use super::*;
use crate::transaction::{HeldLog, HeldUp};

const DAY_MS: i64 = 86_400_000;
const NOW: i64 = 10 * DAY_MS;

fn none<T: Default>() -> T {
    T::default()
}

fn healthy() -> Survey {
    let node = |id| NodeStatus {
        id: NodeId::new(id),
        address: format!("n{id}:7001"),
        state: NodeState::Up,
        absent_replicas: none(),
        version: "1".to_owned(),
        journal: None,
        cpu: none(),
        services: None,
        damaged_replicas: 0,
        refetched_entries: 0,
        clock_ahead_ms: Some(3),
        age_retention_held: false,
        disk_stalled: None,
        detours: Vec::new(),
        low_space: None,
        largest_logs: none(),
        archive: none(),
        disk: Some(DiskAccount { free: Some(1_000_000), ..none() }),
        security: None,
    };
    let status = ClusterStatus {
        cluster: ClusterId::new(1),
        recovered: None,
        nodes: [1, 2, 3].map(node).into(),
        logs: 1,
        catalog_leader: None,
        without_majority: none(),
        lost: none(),
        moves: none(),
        zone_risks: none(),
    };
    let facts = InspectNodeResponse {
        backups: vec![BackupReport { created_at: NOW, store: "/b".to_owned(), ..none() }],
        ..none()
    };
    let config = LogConfig { replicas: Some(3), ..none() };
    let log = LogSummary { name: "t/0".parse().expect("a name"), id: LogId::new(1), config, replicas_will_grow: false };
    Survey {
        now: Timestamp::new(NOW),
        nodes: status.nodes.iter().map(|node| (node.id, facts.clone())).collect(),
        status,
        placement: none(),
        outages: none(),
        logs: [(log.id, (log, LogContent { bytes: 10, age_ms: 86_400_000, ..none() }))].into(),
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

fn last_node(survey: &mut Survey) -> &mut InspectNodeResponse {
    survey.nodes.values_mut().next_back().expect("a node")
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
    let sample = |fsyncs, fsync_ms| ActivitySample { fsyncs, fsync_ms, ..none() };
    check(|survey| last_node(survey).activity.push(sample(1, 200)), "");
    check(|survey| last_node(survey).activity.push(sample(100, 9_000)), "90 ms $ quipu node drain 3");
    let [certificate_expires_at, authority_expires_at] = [11, 99].map(|day| Timestamp::new(day * DAY_MS));
    let security = NodeSecurity {
        certificate_expires_at,
        authority_expires_at,
        key: None,
        allows_plaintext: false,
        plaintext_connections: 0,
    };
    check(|survey| survey.status.nodes[1].security = Some(security), "$ renew 2");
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

#[test]
fn risks_of_data_are_found() {
    check(|survey| log(survey).0.config.replicas = Some(1), "1 copy $ quipu topic alter t --replicas 3");
    check(|survey| survey.status.zone_risks.count = 2, "one zone: 2 logs $ quipu rebalance");
    check(|survey| log(survey).1.bytes = 100_000, "full on 1970-01-21 $ quipu topic alter t --retention-bytes 600000");
    let hold = |committed_at| InspectedCursor { name: "a b".to_owned(), held_bytes: 9, committed_at, ..none() };
    check(|survey| log(survey).1.cursors.push(hold(NOW - 60_000)), "");
    check(|survey| log(survey).1.cursors.push(hold(0)), "$ quipu cursor release t/0 'a b'");
    check(
        |survey| survey.consumer_groups.push(ConsumerGroupSummary { group: "g".to_owned(), lag: 1, ..none() }),
        "$ quipu group delete g",
    );
    let transaction = quipu_sdk::TransactionDescription {
        transactional_id: "a".to_owned(),
        number: 7,
        state: quipu_sdk::TransactionState::Open.into(),
        ..none()
    };
    let logs =
        [("t/0".to_owned(), HeldLog { stable_end: 3, waiting: 5, readers: ["group g".to_owned()].into() })].into();
    check(
        |survey| survey.transaction = Some(HeldUp { transaction, logs, groups: vec!["h".to_owned()] }),
        "5 records in 1 log, for group g, group h $ quipu transaction abort a --number 7",
    );
    check(|survey| survey.now = Timestamp::new(12 * DAY_MS), "old $ quipu backup create --store /b");
    let user = UserDescription {
        name: "ann".parse().expect("a name"),
        created_at: none(),
        secret_set_at: None,
        old_secret_ends_at: None,
        permissions: vec![Permission::everything()],
        quotas: none(),
        logs: 0,
    };
    check(|survey| survey.users.push(user), "$ quipu access revoke ann administer '*'");
}
