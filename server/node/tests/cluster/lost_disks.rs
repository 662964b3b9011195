//! A node that lost its disk comes back with new replica ids, without an operator. It never
//! creates a second cluster, and never acts for its old replicas.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quipu_node::{Fatal, LogLookupError, NodeStartError, RecoveryError};
use quipu_protocol::{Generation, LogId, MemberId, NodeId, ReplicaId, v1};
use quipu_raft::group::{GroupStatus, Role};
use quipu_state::coordinator::{JoinedMember, NewMember};

use crate::cluster::{Cluster, address, is_up, log_name, settled_voters};
use crate::old_copies::ends_as_an_old_disk;

/// Node and id of each of the log's replicas, as described.
async fn described_replicas(cluster: &Cluster, through: u64, name: &str) -> Vec<(u64, u64)> {
    let described = cluster.node(through).describe_log(&log_name(name), None).await.expect("a description");
    described.replicas.iter().map(|replica| (replica.node, replica.replica)).collect()
}

/// Waits until the log's voters are the wanted replicas and all nodes are up. Then the
/// memberships of the catalog and of the logs are complete.
pub(crate) async fn wait_until_settled(cluster: &Cluster, through: u64, name: &str) -> BTreeSet<ReplicaId> {
    cluster
        .eventually("the memberships have settled", async || {
            let status = cluster.node(through).reports().cluster_status().await;
            if !status.nodes.iter().all(is_up) {
                return None;
            }
            let wanted = described_replicas(cluster, through, name).await;
            let wanted: BTreeSet<ReplicaId> = wanted.into_iter().map(|(_, replica)| ReplicaId::new(replica)).collect();
            let (_, leader) = cluster.leader(name).await;
            (settled_voters(&leader.group().status())? == wanted).then_some(wanted)
        })
        .await
}

/// Starts node `lost` with an empty disk. Checks through node `other` that it joins again, under
/// new replica ids and with all records.
async fn lose_disk_and_rejoin(cluster: &mut Cluster, lost: u64, other: u64) {
    let before = described_replicas(cluster, other, "orders").await;
    let id = cluster.node(other).reports().cluster_status().await.cluster_id;
    let catalog_before = cluster.node(other).catalog_replicas();

    cluster.wipe(lost);
    cluster.append("orders", "without it").await;
    cluster.start(lost).await;
    cluster.ready(lost).await;
    let voters = wait_until_settled(cluster, other, "orders").await;

    assert_eq!(cluster.node(lost).reports().cluster_status().await.cluster_id, id, "it joined the cluster there was");
    let after = described_replicas(cluster, other, "orders").await;
    for ((node, old), (_, new)) in before.iter().zip(&after) {
        assert_eq!(old == new, *node != lost, "node {node}: {old}, then {new}");
        assert_eq!(voters.contains(&ReplicaId::new(*old)), *node != lost, "{old} among {voters:?}");
    }
    // The membership of the catalog has changed, too.
    let catalog_after = cluster
        .eventually("the catalog's old replica is gone", async || {
            let replicas = cluster.node(other).catalog_replicas();
            let old = catalog_before.iter().find(|(node, _)| *node == NodeId::new(lost))?.1;
            (!replicas.iter().any(|(_, replica)| *replica == old)).then_some(replicas)
        })
        .await;
    assert_eq!(catalog_after.len(), catalog_before.len());

    let range = cluster.append("orders", "with it").await;
    let replicas = cluster.replicas("orders").await;
    let (_, first) = &replicas[0];
    let expected = cluster.read_all(first, range.end()).await;
    assert_eq!(expected.last().map(String::as_str), Some("with it"));
    assert!(expected.contains(&"without it".to_owned()));
    for (node, replica) in &replicas {
        assert_eq!(cluster.read_all(replica, range.end()).await, expected, "on node {node}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_follower_alone_gets_new_ids_in_the_log_and_the_catalog() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    for number in 0..50 {
        cluster.append("orders", &format!("value {number}")).await;
    }
    let (leader, _) = cluster.leader("orders").await;
    let lost = if leader == 3 { 2 } else { 3 };
    lose_disk_and_rejoin(&mut cluster, lost, leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_leader_alone_gets_new_ids_in_the_log_and_the_catalog() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    for number in 0..50 {
        cluster.append("orders", &format!("value {number}")).await;
    }
    let (leader, _) = cluster.leader("orders").await;
    lose_disk_and_rejoin(&mut cluster, leader, leader % 3 + 1).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_disk_that_was_lost_a_moment_ago_is_waited_for() {
    const SILENCE: Duration = Duration::from_secs(4);
    let mut cluster = Cluster::on_paused_clock(3).found().await;
    let clock = Arc::clone(&cluster.environment.clock);
    for (down, waits) in [(Duration::ZERO, true), (3 * SILENCE, false)] {
        cluster.wipe(3);
        clock.sleep(down).await;
        let began = clock.monotonic();
        cluster.start(3).await;
        cluster.ready(3).await;
        let took = clock.monotonic() - began;
        assert_eq!(took >= SILENCE - Duration::from_millis(500), waits, "{took:?} after {down:?} without the node");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_node_may_lose_its_disk_in_turn() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "first").await;
    for lost in 1..=3 {
        lose_disk_and_rejoin(&mut cluster, lost, lost % 3 + 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_lost_disks_of_three_do_not_make_a_new_cluster() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    let id = cluster.node(3).reports().cluster_status().await.cluster_id;
    for lost in [1, 2] {
        cluster.kill(lost);
    }
    let disks = [1, 2].map(|lost| cluster.image(lost));
    cluster.wipe(1);
    cluster.wipe(2);
    cluster.start(1).await;
    cluster.start(2).await;
    for lost in [1, 2] {
        let waiting = cluster.environment.clock.timeout(Duration::from_secs(3), cluster.node(lost).ready()).await;
        waiting.expect_err("a majority is gone: nobody can take it in");
        assert_eq!(cluster.node(lost).reports().cluster_status().await.cluster_id, 0);
    }
    assert_eq!(cluster.node(3).reports().cluster_status().await.cluster_id, id);
    let loss = cluster.eventually("node 3 says what is lost", async || cluster.node(3).lost_majority()).await;
    assert!(loss.starts_with("nodes 1, 2 have started with empty data directories"), "{loss}");
    cluster
        .eventually("the status names both empty nodes", async || {
            let waiting = cluster.node(3).reports().cluster_status().await.waiting_nodes;
            let needs: Vec<_> = waiting.iter().map(|node| (node.id, node.need())).collect();
            (needs == [1, 2].map(|node| (node, v1::waiting_node::Need::Majority))).then_some(())
        })
        .await;

    for lost in [1, 2] {
        cluster.kill(lost);
    }
    for (lost, disk) in [1, 2].into_iter().zip(disks) {
        cluster.put_disk(lost, disk);
        cluster.start(lost).await;
    }
    cluster
        .eventually("node 3 sees that the disks are back", async || {
            cluster.node(3).lost_majority().is_none().then_some(())
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_disk_is_refused_when_it_comes_back() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "first").await;
    cluster.kill(3);
    let old = cluster.image(3);
    cluster.wipe(3);
    cluster.start(3).await;
    cluster.ready(3).await;
    wait_until_settled(&cluster, 1, "orders").await;
    let replaced_by = cluster.node(1).catalog_replicas();

    cluster.kill(3);
    cluster.put_disk(3, old);
    cluster.start(3).await;
    let fatal = cluster.within("the old disk is refused", cluster.node(3).failed()).await;
    assert!(matches!(fatal, Fatal::OldDisk { .. }), "{fatal:?}");
    assert_eq!(cluster.node(1).catalog_replicas(), replaced_by, "nothing has changed for the others");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_node_is_not_replaced_by_another_process_under_its_number() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    let before = described_replicas(&cluster, 1, "orders").await;
    let second = cluster.add_process_as(2);
    cluster.start(second).await;
    let fatal = cluster.within("the second process is refused", cluster.node(second).failed()).await;
    assert!(matches!(&fatal, Fatal::Refused { reason, .. } if reason.contains("node 2 is running")), "{fatal:?}");
    cluster.kill(second);
    assert_eq!(described_replicas(&cluster, 1, "orders").await, before);
    cluster.append("orders", "as before").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_leader_of_the_catalog_is_not_replaced_even_if_it_cannot_reach_itself() {
    let mut cluster = Cluster::founded(3).await;
    let leader = cluster
        .eventually("the catalog has a leader", async || {
            Some(cluster.node(1).reports().cluster_status().await.catalog_leader).filter(|leader| *leader != 0)
        })
        .await;
    cluster.wires.cut_between(&address(leader), &address(leader));
    let second = cluster.add_process_as(leader);
    cluster.start(second).await;
    let fatal = cluster.within("the second process is refused", cluster.node(second).failed()).await;
    assert!(matches!(&fatal, Fatal::Refused { reason, .. } if reason.contains("is running")), "{fatal:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_are_lost_together_are_replaced_one_after_the_other() {
    let mut cluster = Cluster::founded(5).await;
    cluster.create(1, "orders", v1::LogConfig { replicas: Some(5), ..v1::LogConfig::default() }).await;
    cluster.append("orders", "first").await;
    let before = described_replicas(&cluster, 1, "orders").await;
    for lost in [4, 5] {
        cluster.wipe(lost);
    }
    for lost in [4, 5] {
        cluster.start(lost).await;
    }
    let replaced = cluster
        .eventually("both disks are replaced", async || {
            let now = described_replicas(&cluster, 1, "orders").await;
            let new = now.into_iter().filter(|place| !before.contains(place)).map(|(_, replica)| replica);
            Some(new.collect::<BTreeSet<u64>>()).filter(|new| new.len() == 2)
        })
        .await;
    // The second disk was replaced only after the replicas of the first node voted again.
    let first = ReplicaId::new(*replaced.first().expect("there are two"));
    let (_, leader) = cluster.leader("orders").await;
    let membership = leader.group().status().membership;
    assert!(membership.is_voter(first), "{first} among {membership:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_lost_disk_is_replaced_early_only_if_an_operator_confirms_it() {
    let mut cluster = Cluster::founded(5).await;
    cluster.wipe(4);
    cluster.start(4).await;
    cluster
        .eventually("node 4 votes again", async || {
            let status = cluster.node(1).reports().cluster_status().await;
            status.nodes.iter().all(is_up).then_some(())
        })
        .await;
    cluster.kill(4);
    cluster.wipe(5);
    cluster.start(5).await;
    let waiting = cluster.environment.clock.timeout(Duration::from_secs(2), cluster.node(5).ready()).await;
    waiting.expect_err("node 4, which was replaced last, does not vote");
    cluster.confirm_lost_disk(1, 5).await;
    cluster.ready(5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_was_replaced_while_isolated_ends_and_keeps_its_data() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "first").await;
    let had = cluster.node(2).journal().replicas();
    cluster.wires.cut(&address(2));
    let second = cluster.add_process_as(2);
    cluster.start(second).await;
    cluster.ready(second).await;
    cluster.create(1, "created-meanwhile", v1::LogConfig::default()).await;
    cluster.wires.mend(&address(2));
    ends_as_an_old_disk(&cluster, 2).await;
    assert_eq!(cluster.node(2).journal().replicas(), had);
    // The catalog's leader sends it no more entries, so it does not learn of other logs.
    let unknown = cluster.node(2).log(&log_name("created-meanwhile")).await.err();
    assert!(matches!(unknown, Some(LogLookupError::Starting { .. })), "{unknown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_continues_from_one_of_several_restored_snapshots() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    let mut snapshots = Vec::new();
    for id in [3, 2, 1] {
        let end = cluster.append("orders", &format!("before the snapshot of node {id}")).await.end();
        cluster
            .eventually("the node has all records on stable storage", async || {
                let (_, replica) = cluster.replicas("orders").await.into_iter().find(|(node, _)| *node == id)?;
                let status = replica.group().status();
                (replica.range().end() >= end && status.durable == status.last).then_some(())
            })
            .await;
        snapshots.push((id, cluster.snapshot(id)));
    }
    cluster.append("orders", "lost").await;
    for (id, snapshot) in snapshots {
        cluster.kill(id);
        cluster.put_disk(id, snapshot);
    }

    let recovered = cluster.recover_from(1).await.expect("the disk has a copy of the catalog");
    assert!(
        matches!(&recovered.logs[..], [log] if log.survived.is_some_and(|survived| survived.end.get() == 3)),
        "{recovered:?}"
    );
    cluster.start(1).await;
    cluster.append("orders", "after the recovery").await;
    // Its snapshot is useless for this cluster now.
    cluster.start(2).await;
    ends_because_of_the_recovery(&cluster, 2).await;
    for id in [2, 3] {
        cluster.wipe(id);
        cluster.start(id).await;
    }
    cluster.all_ready().await;
    wait_until_settled(&cluster, 1, "orders").await;
    let end = cluster.append("orders", "with all three").await.end();
    let (_, leader) = cluster.leader("orders").await;
    let expected = [3, 2, 1].map(|id| format!("before the snapshot of node {id}"));
    let expected = expected.into_iter().chain(["after the recovery", "with all three"].map(str::to_owned));
    assert_eq!(cluster.read_all(&leader, end).await, expected.collect::<Vec<_>>());
}

async fn ends_because_of_the_recovery(cluster: &Cluster, id: u64) {
    let fatal = cluster.within("the former cluster's disk is refused", cluster.node(id).failed()).await;
    assert!(matches!(fatal, Fatal::Recovered { .. }), "{fatal:?}");
}

/// Joins a reader group. No two calls may have the same `request`.
async fn join_readers(cluster: &Cluster, request: u8) -> (MemberId, Generation) {
    let joining = NewMember {
        owner: quipu_state::coordinator::Owner::default(),
        group: "billing".parse().expect("a name"),
        pattern: "*".parse().expect("a pattern"),
        client: "reader".to_owned(),
        session_ms: 6_000,
        request_id: vec![request; 16].into(),
        may_wait: true,
    };
    cluster
        .eventually("a member joins", async || {
            for (_, node) in cluster.running() {
                let Ok(replica) = node.coordinator_for(&joining.group).await else { continue };
                if let Ok(JoinedMember { member, generation, .. }) = replica.join(joining.clone()).await {
                    return Some((member, generation));
                }
            }
            None
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovered_cluster_works_without_the_groups_that_its_disk_lacked() {
    let mut cluster = Cluster::founded(5).await;
    let before = join_readers(&cluster, 1).await;
    let (mut kept, mut lost) = (Vec::new(), Vec::new());
    while kept.is_empty() || lost.is_empty() {
        let name = format!("log-{}", kept.len() + lost.len());
        cluster.create(1, &name, v1::LogConfig::default()).await;
        let end = cluster.append(&name, "before").await.end();
        if described_replicas(&cluster, 1, &name).await.iter().any(|(node, _)| *node == 1) {
            cluster.catches_up(1, &name, end).await;
            kept.push(name);
        } else {
            lost.push(log_name(&name));
        }
    }
    cluster.node(1).shutdown().await;
    for id in cluster.ids() {
        cluster.kill(id);
    }

    let recovered = cluster.recover_from(1).await.expect("the disk has a copy of the catalog");
    let without_records = recovered.logs.iter().filter(|log| log.survived.is_none()).map(|log| &log.name);
    assert!(without_records.eq(&lost) && recovered.logs.len() == kept.len() + lost.len(), "{recovered:?}");
    cluster.start(1).await;
    let after = join_readers(&cluster, 2).await;
    assert!(after.0 > before.0 && after.1 > before.1, "{after:?} after {before:?}");
    for name in &lost {
        cluster.node(1).delete_log(name, None).await.expect("a log without a leader can be deleted");
    }
    for id in 2..=5 {
        cluster.wipe(id);
        cluster.start(id).await;
    }
    cluster.all_ready().await;
    wait_until_settled(&cluster, 1, &kept[0]).await;
    cluster.append(&kept[0], "with all five").await;
    // Every group has its voters, so the next lost disk is replaced without a confirmation.
    cluster.wipe(2);
    cluster.start(2).await;
    cluster.ready(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_is_not_recovered_while_another_of_its_nodes_runs() {
    let mut cluster = Cluster::founded(3).await;
    cluster.kill(1);
    let refused = cluster.recover_from(1).await;
    assert!(matches!(refused, Err(RecoveryError::NodeRunning { .. })), "{refused:?}");
    cluster.start(1).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    wait_until_settled(&cluster, 1, "orders").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_starts_after_an_interrupted_recovery() {
    let mut cluster = Cluster::founded(1).await;
    cluster.kill(1);
    // Cuts the power later and later, until the directory has left its old cluster.
    let (before, _) = cluster.snapshot(1);
    for cut in 1.. {
        let disk = Arc::new(before.copy(cut));
        disk.cut_power_at(cut);
        cluster.put_disk(1, (Arc::clone(&disk), Arc::default()));
        cluster.recover_from(1).await.expect_err("an earlier cut should have kept the node from starting");

        cluster.put_disk(1, (Arc::new(disk.restore(cut)), Arc::default()));
        match cluster.try_start(1).await {
            Ok(()) => cluster.kill(1),
            Err(NodeStartError::RecoveryInterrupted) => return,
            Err(error) => panic!("cut {cut}: {error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_that_joined_after_the_recovered_state_is_refused() {
    let mut cluster = Cluster::founded(3).await;
    cluster.kill(1);
    let joined = cluster.join().await;
    for id in [2, 3, joined] {
        cluster.kill(id);
    }
    cluster.recover_from(1).await.expect("the disk has a copy of the catalog");
    cluster.start(1).await;
    cluster.start(joined).await;
    ends_because_of_the_recovery(&cluster, joined).await;
    cluster.wipe(joined);
    cluster.start(joined).await;
    cluster.ready(joined).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_waits_for_the_cluster_it_cannot_reach() {
    let mut cluster = Cluster::founded(3).await;
    let id = cluster.node(1).reports().cluster_status().await.cluster_id;
    for node in cluster.ids() {
        cluster.kill(node);
    }
    cluster.wipe(3);
    cluster.start(3).await;
    let waiting = cluster.environment.clock.timeout(Duration::from_secs(1), cluster.node(3).ready()).await;
    waiting.expect_err("nobody is there to ask");
    cluster.start(1).await;
    cluster.start(2).await;
    cluster.all_ready().await;
    assert_eq!(cluster.node(3).reports().cluster_status().await.cluster_id, id);
    cluster
        .eventually("the catalog has three replicas again", async || {
            (cluster.node(1).catalog_replicas().len() == 3).then_some(())
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn new_disk_joins_while_another_node_keeps_pausing() {
    const PAUSE: Duration = Duration::from_secs(3);
    let mut cluster = Cluster::on_paused_clock(3).found().await;
    cluster.wipe(3);
    let leader = cluster.eventually("the catalog has a leader", async || catalog_leader(&cluster)).await;
    let sick = if leader == 1 { 2 } else { 1 };
    cluster.freeze(sick);
    cluster.start(3).await;

    let pauses = async {
        loop {
            tokio::time::sleep(PAUSE).await;
            cluster.thaw(sick);
            tokio::time::sleep(PAUSE).await;
            cluster.freeze(sick);
        }
    };
    tokio::select! {
        () = cluster.ready(3) => {}
        never = pauses => never,
    }
}

/// Returns the running node that leads the catalog.
fn catalog_leader(cluster: &Cluster) -> Option<u64> {
    let leads_catalog =
        |(log, _, status): &(LogId, ReplicaId, GroupStatus)| *log == LogId::CATALOG && status.role == Role::Leader;
    let (id, _) = cluster.running().find(|(_, node)| node.replicas().iter().any(leads_catalog))?;
    Some(id)
}
