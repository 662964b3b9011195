//! Clusters whose nodes run the builds of two releases.

use std::time::Duration;

use quipu_formats::stored;
use quipu_node::{Fatal, PlacementError};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{ClusterLevel, Offset, SupportedLevels, TEST_LEVEL, WITH_TEST_LEVEL, v1};
use quipu_raft::machine::marked_command;
use quipu_state::catalog::Catalog;

use crate::cluster::{Cluster, log_name};

const FORMER: SupportedLevels = SupportedLevels::RELEASED;
const NEXT: SupportedLevels = WITH_TEST_LEVEL;

async fn restart_with(cluster: &mut Cluster, id: u64, levels: SupportedLevels) {
    cluster.kill(id);
    cluster.install(id, levels);
    cluster.start(id).await;
    cluster.ready(id).await;
}

async fn upgrade_all(cluster: &mut Cluster) {
    for id in cluster.ids() {
        restart_with(cluster, id, NEXT).await;
    }
}

/// Asks node 1 until the cluster gives a final answer. A node that has just started may not be registered yet.
async fn finalize(cluster: &Cluster) -> Result<v1::FinalizeUpgradeResponse, v1::UpgradeBlocked> {
    let attempt = async || match cluster.node(1).upgrades().finalize(TEST_LEVEL).await {
        Ok(finalized) => Some(Ok(finalized)),
        Err(PlacementError::Refused(v1::Error { kind: Some(Kind::UpgradeBlocked(blocked)), .. })) => Some(Err(blocked)),
        Err(_) => None,
    };
    cluster.eventually("the finalization is answered", attempt).await
}

async fn need_for_another_release(cluster: &Cluster, id: u64) -> String {
    match cluster.within("the node ends", cluster.node(id).failed()).await {
        Fatal::OtherRelease { reason } => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn finalization_is_refused_while_a_node_lacks_the_level_or_is_down() {
    let mut cluster = Cluster::on_paused_clock(3).found().await;
    restart_with(&mut cluster, 1, NEXT).await;
    restart_with(&mut cluster, 2, NEXT).await;
    assert_eq!(finalize(&cluster).await.unwrap_err().lacking, [3]);

    // The last registration of node 3 has the level, but the node may return with any build.
    restart_with(&mut cluster, 3, NEXT).await;
    let is_registered = |catalog: &Catalog| catalog.nodes().values().all(|node| node.supported_levels == NEXT);
    cluster
        .eventually("all builds are registered", async || cluster.node(1).view_catalog(is_registered)?.then_some(()))
        .await;
    cluster.kill(3);
    assert_eq!(finalize(&cluster).await.unwrap_err().down, [3]);

    assert_eq!(cluster.node(1).upgrades().cluster_level(), Some(ClusterLevel::LATEST));
    restart_with(&mut cluster, 3, FORMER).await;
}

#[tokio::test(start_paused = true)]
async fn log_that_slept_through_an_upgrade_keeps_its_records_and_takes_new_ones() {
    let mut cluster = Cluster::on_paused_clock(3).sleeping_after(Some(Duration::from_secs(1))).found().await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "before").await;
    let is_asleep = async || cluster.running().all(|(_, node)| node.replicas().len() == 1).then_some(());
    cluster.eventually("only the catalog runs", is_asleep).await;

    upgrade_all(&mut cluster).await;
    let finalized = finalize(&cluster).await.unwrap();
    assert_eq!(finalized.unconfirmed, [0; 0]);
    assert!(cluster.running().all(|(_, node)| node.replicas().len() == 1), "a finalization wakes no log");

    cluster.append("orders", "after").await;
    let (_, leader) = cluster.leader("orders").await;
    assert_eq!(cluster.read_all(&leader, Offset::new(2)).await, ["before", "after"]);
}

#[tokio::test(start_paused = true)]
async fn former_release_cannot_join_a_finalized_cluster_with_an_empty_disk() {
    let mut cluster = Cluster::on_paused_clock(3).found().await;
    upgrade_all(&mut cluster).await;
    finalize(&cluster).await.unwrap();

    cluster.wipe(3);
    cluster.install(3, FORMER);
    cluster.start(3).await;

    let reason = need_for_another_release(&cluster, 3).await;
    assert!(reason.ends_with(&format!("it needs Quipu {} or later", TEST_LEVEL.first_release())), "{reason}");
    restart_with(&mut cluster, 3, NEXT).await;
    assert_eq!(cluster.node(3).upgrades().node_level(), TEST_LEVEL);
}

#[tokio::test(start_paused = true)]
async fn unknown_field_in_an_entry_of_a_log_ends_the_node_until_it_is_upgraded() {
    let mut cluster = Cluster::on_paused_clock(3).found().await;
    restart_with(&mut cluster, 1, NEXT).await;
    restart_with(&mut cluster, 2, NEXT).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "before").await;
    let release = stored::log_command::Command::ReleaseHold(stored::ReleaseHold::default());
    let too_early = marked_command(&stored::LogCommand { command: Some(release), ..Default::default() });

    let (_, leader) = cluster.leader("orders").await;
    // If node 3 leads, it ends before it answers.
    let _ = leader.group().propose(too_early).await;

    let reason = need_for_another_release(&cluster, 3).await;
    assert!(reason.contains("a field that this build does not know"), "{reason}");
    restart_with(&mut cluster, 3, NEXT).await;
    let end = cluster.append("orders", "after").await.end();
    cluster.catches_up(3, "orders", end).await;
    let replica = cluster.node(3).log(&log_name("orders")).await.expect("a replica");
    assert_eq!(cluster.read_all(&replica, end).await, ["before", "after"]);
}

#[tokio::test(start_paused = true)]
async fn new_cluster_waits_for_equal_builds_and_begins_at_their_highest_level() {
    let mut cluster = Cluster::on_paused_clock(2);
    cluster.install(1, NEXT);
    cluster.start_all().await;
    let waits = async || cluster.node(1).why_no_cluster().filter(|why| why.contains("run one release on all nodes"));
    cluster.eventually("node 1 waits", waits).await;

    restart_with(&mut cluster, 2, NEXT).await;

    assert_eq!(cluster.node(2).upgrades().cluster_level(), Some(TEST_LEVEL));
}

#[tokio::test(start_paused = true)]
async fn recovered_cluster_keeps_the_level_of_its_original() {
    let mut cluster = Cluster::on_paused_clock(3).found().await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    upgrade_all(&mut cluster).await;
    finalize(&cluster).await.unwrap();
    let end = cluster.append("orders", "at the next level").await.end();
    cluster.catches_up(1, "orders", end).await;
    for id in cluster.ids() {
        cluster.kill(id);
    }

    cluster.recover_from(1).await.expect("the cluster is recovered");
    cluster.start(1).await;
    cluster.ready(1).await;

    assert_eq!(cluster.node(1).upgrades().cluster_level(), Some(TEST_LEVEL));
    assert_eq!(cluster.append("orders", "recovered").await.start(), end);
}
