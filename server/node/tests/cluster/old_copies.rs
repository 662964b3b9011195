//! A node on an earlier copy of its disk is refused. If nobody notices it, it elects no leader that lacks records.

use quipu_node::{Fatal, NodeStartError};
use quipu_protocol::{NodeId, v1};

use crate::cluster::{Cluster, address};
use crate::lost_disks::wait_until_settled;

/// Appends records that only nodes 1 and 2 acknowledge. Then replaces the disk of node 2 by a
/// copy that was made before, while the node ran.
async fn restore_from_a_snapshot(cluster: &mut Cluster) {
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "value 0").await;
    let snapshot = cluster.snapshot(2);
    cluster.kill(3);
    for number in 1..=50 {
        cluster.append("orders", &format!("value {number}")).await;
    }
    cluster.kill(2);
    cluster.put_disk(2, snapshot);
}

pub(crate) async fn ends_as_an_old_disk(cluster: &Cluster, id: u64) {
    let fatal = cluster.within("the old disk is refused", cluster.node(id).failed()).await;
    assert!(matches!(fatal, Fatal::OldDisk { .. }), "{fatal:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_restored_from_a_snapshot_of_the_running_node_is_refused() {
    let mut cluster = Cluster::founded(3).await;
    restore_from_a_snapshot(&mut cluster).await;
    cluster.start(2).await;
    ends_as_an_old_disk(&cluster, 2).await;
    cluster.kill(2);
    // The restored disk has not acknowledged anything since, so all acknowledged records can be
    // read.
    cluster.start(3).await;
    cluster.ready(3).await;
    let (_, leader) = cluster.leader("orders").await;
    let range = cluster.append("orders", "value 51").await;
    assert_eq!(cluster.read_all(&leader, range.end()).await.len(), 52);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_that_was_restarted_still_refuses_a_disk_restored_from_a_snapshot() {
    let mut cluster = Cluster::founded(3).await;
    restore_from_a_snapshot(&mut cluster).await;
    // Node 1's journal saves the commit that node 2 has reported, together with its own
    // commits.
    cluster
        .eventually("node 1's journal remembers node 2's", async || {
            let journal = cluster.node(1).journal();
            let remembered = journal.peer_commits().into_iter().map(|(_, peer)| peer.commit).max()?;
            (remembered > 50).then_some(())
        })
        .await;
    cluster.start(3).await;
    cluster.append("orders", "value 51").await;
    cluster.kill(3);
    cluster.kill(1);
    cluster.start(1).await;
    cluster.start(2).await;
    ends_as_an_old_disk(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_that_no_peer_notices_elects_no_leader_without_an_acknowledged_record() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "first").await;
    let leader = cluster.leader("orders").await.0;
    let (holder, laggard) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.kill(laggard);
    let snapshot = cluster.snapshot(leader);
    cluster.append("orders", "second").await;
    cluster.kill(leader);
    cluster.put_disk(leader, snapshot);
    // The holder forgets the leader's commits, both in memory and on its disk.
    cluster.kill(holder);
    cluster.start(holder).await;
    for (disk, _) in cluster.node(holder).journal().peer_commits() {
        cluster.node(holder).journal().remove_peer(disk);
    }
    cluster.node(holder).shutdown().await;
    cluster.kill(holder);

    for id in [holder, laggard, leader] {
        cluster.start(id).await;
    }
    cluster.all_ready().await;
    let end = cluster.append("orders", "third").await.end();
    for (node, replica) in cluster.replicas("orders").await {
        assert_eq!(cluster.read_all(&replica, end).await, ["first", "second", "third"], "on node {node}");
    }
}

/// Adds a process to run on a copy of node 2's disk. The copy is made after node 2 has reported
/// all its commits to a peer, which therefore cannot tell the copy from the original.
async fn add_process_on_a_copy(cluster: &mut Cluster) -> u64 {
    cluster
        .eventually("a peer knows all commits of node 2", async || {
            let commit = cluster.node(2).journal().last_commit().get();
            let reported = [1, 3].map(|peer| cluster.node(peer).reported_commit(NodeId::new(2)));
            reported.contains(&Some(commit)).then_some(())
        })
        .await;
    let copy = cluster.snapshot(2);
    let second = cluster.add_process_as(2);
    cluster.put_disk(second, copy);
    second
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_an_idle_nodes_disk_is_refused_while_the_node_runs() {
    let mut cluster = Cluster::founded(3).await;
    let second = add_process_on_a_copy(&mut cluster).await;
    cluster.start(second).await;
    let fatal = cluster.within("the copy is refused", cluster.node(second).failed()).await;
    let names_the_original = |reason: &str| reason.contains("node 2 is running at node-2:7001");
    assert!(matches!(&fatal, Fatal::OldDisk { reason, .. } if names_the_original(reason)), "{fatal:?}");
    cluster.kill(second);
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "as before").await;
    cluster.ready(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_processes_on_copies_of_a_disk_ends_even_if_they_are_separated() {
    let mut cluster = Cluster::founded(3).await;
    let second = add_process_on_a_copy(&mut cluster).await;
    cluster.wires.cut_between(&address(2), &address(second));
    cluster.start(second).await;
    let (original, copy) = (cluster.node(2).failed(), cluster.node(second).failed());
    let ended = futures_util::future::select(Box::pin(original), Box::pin(copy));
    let fatal = cluster.within("one of the two ends", ended).await.factor_first().0;
    assert!(matches!(fatal, Fatal::OldDisk { .. }), "{fatal:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_older_than_at_the_last_start_is_refused() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    for number in 0..20 {
        cluster.append("orders", &format!("value {number}")).await;
    }
    cluster.kill(3);
    let (disk, _) = cluster.image(3);
    let paths = disk.list_files().into_iter().filter(|path| path.ends_with(".segment"));
    let old: Vec<_> = paths.map(|path| (path.clone(), disk.content(&path).expect("it is there"))).collect();
    for number in 20..40 {
        cluster.append("orders", &format!("value {number}")).await;
    }
    cluster.start(3).await;
    cluster.ready(3).await;
    wait_until_settled(&cluster, 1, "orders").await;
    cluster.append("orders", "with all three").await;
    cluster.kill(3);
    cluster.start(3).await;
    cluster.ready(3).await;
    cluster.kill(3);
    let (disk, _) = cluster.image(3);
    for (path, content) in old {
        disk.corrupt(&path, 0, &content);
    }
    // Every attempt fails: the node writes nothing that would hide the loss.
    for _ in 0..2 {
        let refused = cluster.try_start(3).await;
        assert!(
            matches!(refused, Err(NodeStartError::JournalOlder { found, remembered }) if found < remembered),
            "{refused:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_disk_stays_refused_however_often_it_starts_and_without_its_witness() {
    let mut cluster = Cluster::founded(3).await;
    restore_from_a_snapshot(&mut cluster).await;
    for start in 0..20 {
        if start == 19 {
            cluster.kill(1);
        }
        cluster.start(2).await;
        ends_as_an_old_disk(&cluster, 2).await;
        cluster.kill(2);
    }
}
