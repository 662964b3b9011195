//! Coordinators get more replicas as their cluster grows.

use quipu_node::CoordinatorLookupError;
use quipu_protocol::ReaderGroupName;
use quipu_raft::group::Role;

use crate::cluster::{Cluster, settled_voters};

/// Node that leads each coordinator, if each has so many voters and no other replicas.
async fn leaders(cluster: &Cluster, coordinators: usize, voters: usize) -> Option<Vec<u64>> {
    let mut leaders = Vec::new();
    for number in 0..coordinators {
        for (id, node) in cluster.running() {
            let Ok((replica, _)) = node.coordinator_numbered(number).await else { continue };
            let status = replica.group().status();
            let grown = settled_voters(&status).is_some_and(|they| they.len() == voters);
            if status.role == Role::Leader && grown && status.membership.replicas.len() == voters {
                leaders.push(id);
                break;
            }
        }
    }
    (leaders.len() == coordinators).then_some(leaders)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn coordinators_of_a_growing_cluster_get_three_replicas_and_survive_a_lost_node() {
    let mut cluster = Cluster::founded(1).await;
    let group: ReaderGroupName = "billing".parse().expect("a name");
    cluster.node(1).coordinator_for(&group).await.expect("the coordinators are created");
    let (_, count) = cluster.node(1).coordinator_numbered(0).await.expect("the first one");
    for voters in [1, 3] {
        cluster.join().await;
        cluster.eventually("coordinators have grown", async || leaders(&cluster, count, voters).await).await;
    }
    let last = cluster.join().await;
    let Err(CoordinatorLookupError::NoReplicaHere { replicas }) = cluster.node(last).coordinator_for(&group).await
    else {
        panic!("three are enough");
    };
    assert_eq!(replicas.iter().map(|peer| peer.node.get()).collect::<Vec<_>>(), [1, 2, 3]);

    cluster.kill(1);
    cluster.eventually("others lead the coordinators", async || leaders(&cluster, count, 3).await).await;
}
