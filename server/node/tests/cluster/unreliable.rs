//! A node that keeps failing costs its logs one election, and then nothing. The clock is paused.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_node::TransferError;
use quipu_protocol::v1::{LogConfig, PlacementPolicy};
use quipu_protocol::{LogId, NodeId, Term};
use quipu_raft::group::GroupOptions;
use quipu_raft::{Outage, Role};

use crate::cluster::{Cluster, address, batch};

/// Length of an outage, and of the time between two.
const OUTAGE: Duration = Duration::from_secs(3);

/// Creates `count` logs with one record each, and returns their names.
async fn create_logs(cluster: &Cluster, prefix: &str, count: usize, config: LogConfig) -> Vec<String> {
    let names: Vec<String> = (0..count).map(|number| format!("{prefix}-{number}")).collect();
    for name in &names {
        cluster.create(1, name, config).await;
        cluster.append(name, "first").await;
    }
    names
}

/// Three nodes whose logs never sleep, and the leader of the log `orders`.
async fn with_awake_log() -> (Cluster, u64) {
    let cluster = Cluster::on_paused_clock(3).sleeping_after(None).found().await;
    cluster.create(1, "orders", LogConfig::default()).await;
    cluster.append("orders", "first").await;
    let (leader, _) = cluster.leader("orders").await;
    (cluster, leader)
}

/// The groups that `node` leads, with their terms. They include the catalog and the coordinators.
fn led_by(cluster: &Cluster, node: u64) -> BTreeMap<LogId, Term> {
    let replicas = cluster.node(node).replicas().into_iter();
    replicas.filter(|(.., status)| status.role == Role::Leader).map(|(group, _, status)| (group, status.term)).collect()
}

fn leaderships(cluster: &Cluster) -> Vec<BTreeMap<LogId, Term>> {
    cluster.ids().into_iter().map(|node| led_by(cluster, node)).collect()
}

fn is_unreliable(cluster: &Cluster, node: u64) -> bool {
    cluster.node(node).reliability().probation().is_some()
}

async fn freeze_once(cluster: &Cluster, node: u64) {
    cluster.freeze(node);
    cluster.environment.clock.sleep(OUTAGE).await;
    cluster.thaw(node);
    cluster.environment.clock.sleep(OUTAGE).await;
}

async fn crash(cluster: &mut Cluster, node: u64) {
    cluster.kill(node);
    cluster.start(node).await;
    cluster.ready(node).await;
}

async fn sleep_until_all_logs_do(cluster: &Cluster, logs: usize) {
    let all_sleep = async || cluster.running().all(|(_, node)| node.sleeping_count() == logs).then_some(());
    cluster.eventually("all logs sleep", all_sleep).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_keeps_freezing_gets_no_leadership_back_until_it_has_recovered() {
    let cluster = Cluster::on_paused_clock(3).sleeping_after(None).found().await;
    let logs = create_logs(&cluster, "log", 9, LogConfig::default()).await;
    let eager = PlacementPolicy { balance_after_ms: Some(1_000), ..PlacementPolicy::default() };
    cluster.node(1).placement().change_policy(eager).await.expect("a valid policy");
    let leads_catalog = |node: &u64| led_by(&cluster, *node).contains_key(&LogId::CATALOG);
    let sick = cluster.ids().into_iter().find(leads_catalog).expect("the catalog has a leader");
    freeze_once(&cluster, sick).await;
    freeze_once(&cluster, sick).await;
    assert_eq!(led_by(&cluster, sick), BTreeMap::new());

    let settled = leaderships(&cluster);
    for _ in 0..3 {
        cluster.freeze(sick);
        for log in &logs {
            cluster.append(log, "beside a frozen node").await;
        }
        freeze_once(&cluster, sick).await;
        // This is long enough for the balancing to return the logs of a reliable node.
        cluster.environment.clock.sleep(Duration::from_secs(20)).await;
        assert_eq!(leaderships(&cluster), settled);
    }

    let (leader, replica) = cluster.leader(&logs[0]).await;
    let transferred = cluster.node(leader).leadership().transfer_to(replica.key().group, NodeId::new(sick)).await;
    assert_eq!(transferred, Err(TransferError::Unreliable(NodeId::new(sick))));
    let nodes = cluster.node(leader).reports().cluster_status().await.nodes.into_iter();
    let reasons: Vec<_> = nodes.filter_map(|node| Some((node.id, node.probation?.last_outage))).collect();
    assert_eq!(reasons, [(sick, "freeze".to_owned())]);

    cluster.eventually("its probation ends", async || (!is_unreliable(&cluster, sick)).then_some(())).await;
    cluster.eventually("it leads its share again", async || (led_by(&cluster, sick).len() >= 3).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn followers_stay_awake_through_a_long_freeze_of_their_own_node() {
    let cluster = Cluster::on_paused_clock(3).found().await;
    create_logs(&cluster, "log", 6, LogConfig::default()).await;
    // A follower sees no clients. Only the requests of this test have counted as its use so far.
    let (leader, replica) = cluster.leader("log-0").await;
    let _busy = replica.activity().keep_awake();
    sleep_until_all_logs_do(&cluster, 5).await;
    let frozen = leader % 3 + 1;
    let wake_ups = cluster.node(frozen).wake_ups();

    cluster.freeze(frozen);
    cluster.environment.clock.sleep(Duration::from_secs(7)).await;
    cluster.thaw(frozen);
    cluster.environment.clock.sleep(OUTAGE).await;

    assert_eq!((cluster.node(frozen).wake_ups(), cluster.node(frozen).sleeping_count()), (wake_ups, 5));
}

#[tokio::test(start_paused = true)]
async fn node_that_keeps_crashing_wins_no_wake_up_and_no_new_log() {
    let mut cluster = Cluster::on_paused_clock(3).sleeping_after(Some(Duration::from_secs(1))).found().await;
    let mut terms = BTreeMap::new();
    for log in create_logs(&cluster, "old", 6, LogConfig::default()).await {
        let (leader, replica) = cluster.leader(&log).await;
        terms.insert(log, (leader, replica.group().status().term.get()));
    }
    assert!(terms.values().any(|(leader, _)| *leader == 3), "{terms:?}");
    sleep_until_all_logs_do(&cluster, 6).await;
    crash(&mut cluster, 3).await;
    crash(&mut cluster, 3).await;
    cluster.environment.clock.sleep(OUTAGE).await;

    for number in 0..6 {
        terms.insert(format!("new-{number}"), (0, 0));
    }
    for (log, (_, term_before)) in terms {
        if term_before == 0 {
            cluster.create(1, &log, LogConfig::default()).await;
        }
        cluster.append(&log, "next").await;
        let (leader, replica) = cluster.leader(&log).await;
        assert_ne!(leader, 3, "{log}");
        assert_eq!(replica.group().status().term.get(), term_before + 1, "{log} has had one election");
    }
}

#[tokio::test(start_paused = true)]
async fn unreliable_node_leads_what_no_other_can_and_hands_over_when_one_can() {
    let (mut cluster, leader) = with_awake_log().await;
    let single = create_logs(&cluster, "single", 3, LogConfig { replicas: Some(1), ..LogConfig::default() }).await;
    let sick = leader % 3 + 1;
    let behind = sick % 3 + 1;
    freeze_once(&cluster, sick).await;
    freeze_once(&cluster, sick).await;
    assert!(is_unreliable(&cluster, sick));
    for log in &single {
        cluster.append(log, "second").await;
    }

    cluster.kill(behind);
    let end = cluster.append("orders", "only on the leader and the sick node").await.end();
    cluster.kill(leader);
    cluster.start(behind).await;

    cluster.catches_up(behind, "orders", end).await;
    cluster.eventually("it hands over", async || (cluster.leader("orders").await.0 == behind).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn leaders_stay_if_all_nodes_are_unreliable() {
    let (mut cluster, _) = with_awake_log().await;
    for _ in 0..2 {
        for node in cluster.ids() {
            cluster.kill(node);
        }
        cluster.start_all().await;
        cluster.all_ready().await;
    }
    cluster.append("orders", "second").await;
    cluster.environment.clock.sleep(OUTAGE).await;
    let settled = leaderships(&cluster);
    cluster.environment.clock.sleep(Duration::from_secs(20)).await;
    assert!(cluster.ids().into_iter().all(|node| is_unreliable(&cluster, node)));
    assert_eq!(leaderships(&cluster), settled);
}

#[tokio::test(start_paused = true)]
async fn logs_wake_up_at_once_if_the_only_reliable_node_is_down() {
    let mut cluster = Cluster::on_paused_clock(3).sleeping_after(Some(Duration::from_secs(1))).found().await;
    let logs = create_logs(&cluster, "log", 6, LogConfig::default()).await;
    sleep_until_all_logs_do(&cluster, logs.len()).await;
    cluster.kill(3);
    for node in [1, 2, 1, 2] {
        freeze_once(&cluster, node).await;
    }
    assert!(is_unreliable(&cluster, 1) && is_unreliable(&cluster, 2));
    sleep_until_all_logs_do(&cluster, logs.len()).await;

    for log in &logs {
        let began = cluster.environment.clock.monotonic();
        cluster.append(log, "second").await;
        let waited = cluster.environment.clock.monotonic() - began;
        assert!(waited < GroupOptions::DEFAULT.election_min, "{log} has waited {waited:?} for an election timeout");
    }
}

#[tokio::test(start_paused = true)]
async fn node_is_not_blamed_for_the_silence_of_its_last_peer() {
    for has_ended in [true, false] {
        let (mut cluster, _) = with_awake_log().await;
        if has_ended {
            cluster.kill(3);
        } else {
            cluster.freeze(3);
        }
        cluster.environment.clock.sleep(5 * OUTAGE).await;
        for _ in 0..3 {
            freeze_once(&cluster, 2).await;
        }
        assert_eq!([1, 2].map(|node| is_unreliable(&cluster, node)), [false, true], "node 3 has ended: {has_ended}");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_election_among_unreliable_nodes_is_no_isolation() {
    let cluster = Cluster::on_paused_clock(3).found().await;
    for node in [1, 2, 3, 1, 2, 3] {
        freeze_once(&cluster, node).await;
    }
    let isolations = || [1, 2, 3].map(|node| cluster.node(node).reliability().outages(Outage::Isolation));
    for node in [1, 2, 3] {
        cluster.freeze(node);
        cluster.environment.clock.sleep(2 * OUTAGE).await;
        cluster.thaw(node);
        cluster.environment.clock.sleep(OUTAGE).await;
    }
    assert_eq!(isolations(), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn orderly_restarts_and_single_failures_leave_all_nodes_reliable() {
    let (mut cluster, _) = with_awake_log().await;
    for node in [1, 2, 3, 1, 2, 3] {
        cluster.node(node).leadership().leave().await;
        cluster.node(node).shutdown().await;
        crash(&mut cluster, node).await;
        cluster.append("orders", "after a restart").await;
    }
    crash(&mut cluster, 1).await;
    cluster.environment.clock.sleep(OUTAGE).await;
    freeze_once(&cluster, 2).await;
    cluster.wires.isolate(&address(3));
    cluster.environment.clock.sleep(OUTAGE).await;
    cluster.wires.reconnect(&address(3));
    cluster.environment.clock.sleep(OUTAGE).await;

    let outages = |node| Outage::ALL.map(|kind| cluster.node(node).reliability().outages(kind));
    assert_eq!([1, 2, 3].map(outages), [[0, 0, 0, 1], [1, 0, 0, 0], [0, 1, 0, 0]], "in the order of {:?}", Outage::ALL);
    assert!(!cluster.ids().into_iter().any(|node| is_unreliable(&cluster, node)));
}

/// Freezes `follower` several times for one append to a busy log. Returns the number of those appends that were late,
/// because the leader had withheld them from its other follower.
async fn late_commits_beside(cluster: &Cluster, follower: u64) -> u64 {
    let (leader, replica) = cluster.leader("orders").await;
    let late_commits = || cluster.node(leader).spare_pauses().ended_by_late_commit;
    let before = late_commits();
    for appends in 5..15 {
        for _ in 0..appends {
            replica.append(batch(&[b"busy"])).await.expect("the leader stays");
            cluster.environment.clock.sleep(Duration::from_millis(1)).await;
        }
        cluster.freeze(follower);
        replica.append(batch(&[b"frozen"])).await.expect("the other follower is enough");
        cluster.thaw(follower);
    }
    late_commits() - before
}

#[tokio::test(start_paused = true)]
async fn leader_withholds_nothing_from_the_follower_that_it_needs_beside_an_unreliable_one() {
    let mut late_while_reliable = 0;
    for distance in [0, 1] {
        let (cluster, leader) = with_awake_log().await;
        let follower = (leader + distance) % 3 + 1;
        // A replica that has just started expects readers, and so does not pause.
        cluster.environment.clock.sleep(OUTAGE).await;
        late_while_reliable += late_commits_beside(&cluster, follower).await;
        freeze_once(&cluster, follower).await;
        freeze_once(&cluster, follower).await;
        assert_eq!(late_commits_beside(&cluster, follower).await, 0, "beside node {follower}");
    }
    assert!(late_while_reliable > 0, "the log was never busy enough for a pause");
}
