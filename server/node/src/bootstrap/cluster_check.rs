//! Checks that a node and its peers belong to the same cluster. A data directory of one cluster
//! must not be used with the peers of another.
//!
//! ```text
//!   ask every known node for its cluster
//!     ├ one was recovered from this cluster ──▶ end
//!     ├ one has the same cluster ─────────────▶ the check is done, as long as the node runs
//!     ├ most have one other cluster ──────────▶ do not take part; end if it stays so
//!     └ otherwise (silent, new, several) ─────▶ take part, and ask again
//! ```
//!
//! A node that finds peers of another cluster is not ready until a peer of its own cluster has
//! answered. Nodes that were first started separately have created one cluster each, and a
//! client that knows all their addresses would use any of them. Each such peer is logged as an
//! error.
//!
//! # A healthy node does not end
//! The node ends only if more than half of the *other* known nodes have one other cluster, each
//! answering under its own number. The remaining nodes are then no majority of the known nodes.
//! This node could not reach a majority of its cluster, whichever nodes start later. One peer
//! of its own cluster outweighs all others, and after one such answer the node stops checking.
//!
//! A node of another cluster that also has another `cluster_name` counts as silent. Its address is stale, which says
//! nothing about this node's data directory.
//!
//! # After a recovery
//! A node also ends if a recovered cluster answers at the address of one of its peers: an operator
//! has put it in the place of the node's cluster. It asks when it starts, and when a recovered node
//! calls. Only answers count, so that a restored copy elsewhere cannot end its original. A recovered
//! node is a majority by itself. It reports the peers of its former cluster, and continues.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quipu_formats::peer::Introduction;
use quipu_protocol::{ClusterId, NodeId};

use crate::context::NodeContext;
use crate::errors::Fatal;

/// Longest time for which a start waits for the answers of peers.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Pause before the peers are asked again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Instructions for operators whose nodes have created several clusters.
pub(super) const MERGE: &str = "A node that is first started without the others creates a cluster of its own. To merge \
    them, choose the cluster to keep, and copy needed records from the others. Then stop the nodes of the others, remove \
    their data directories, and start them again with the same peers: they join the cluster";

/// Time for which the answers must stay the same before the node ends. It allows a peer of the
/// node's own cluster to start.
const DECISION_DELAY: Duration = Duration::from_secs(3);

/// Clusters of a node's peers, compared with its own.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PeerClusters {
    /// One of them has the same cluster.
    Same,
    /// Their answers do not decide anything.
    Undecided,
    /// Most of them have one other cluster, and none has the same one.
    Other { cluster: ClusterId, nodes: Vec<NodeId> },
}

/// Returns once the answers of the peers allow this node to take part in its cluster.
///
/// # Errors
/// If the peers belong to another cluster, or one of them was recovered.
pub(crate) async fn check_peer_clusters(context: &NodeContext) -> Result<(), Fatal> {
    ask_until(context, Wait::UntilSame, |clusters| !matches!(clusters, PeerClusters::Other { .. })).await
}

/// Returns once a peer of this node's cluster has answered, or if there are no peers.
///
/// # Errors
/// If the peers belong to another cluster, or one of them was recovered.
pub(crate) async fn wait_for_peer(context: &NodeContext) -> Result<(), Fatal> {
    ask_until(context, Wait::ForAll, |clusters| *clusters == PeerClusters::Same).await
}

/// Ends this node if `caller` was recovered from its cluster, and answers at a peer's address.
pub(crate) async fn check_caller(context: &NodeContext, caller: &Introduction) {
    let peers = context.peers();
    let caller_id = NodeId::new(caller.node);
    let Some(own) = peers.cluster().filter(|own| caller.recovered_from.contains(&own.get())) else { return };
    if caller_id == peers.node() {
        return;
    }
    let Some(address) = peers.address(caller_id) else { return };
    if let Ok(answer) = peers.hello(caller_id, &address, ANSWER_TIMEOUT).await
        && let Err(fatal) = check_not_recovered(own, caller_id, &answer)
    {
        context.progress().fail(fatal);
    }
}

/// Fails if `answer`, which was received at the address of `peer`, comes from a cluster that was recovered from `own`.
fn check_not_recovered(own: ClusterId, peer: NodeId, answer: &Introduction) -> Result<(), Fatal> {
    if answer.node == peer.get() && answer.recovered_from.contains(&own.get()) {
        return Err(Fatal::Recovered { own, theirs: ClusterId::new(answer.cluster_id), by: peer });
    }
    Ok(())
}

/// Answers for which a round waits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// The round ends with the first answer from a node of the same cluster.
    UntilSame,
    /// The round ends when every peer has answered or timed out.
    ForAll,
}

/// A cluster to which most peers seem to belong, in place of this node's.
#[derive(Clone, Copy)]
struct Suspicion {
    /// Monotonic time of the first round in which this cluster had the majority.
    cluster: ClusterId,
    since: Duration,
}

/// Asks the peers in rounds, until their answers are `enough`.
///
/// 1. The node ends if a peer was recovered from its cluster.
/// 2. Peers of a cluster from which this one was recovered are reported, and do not count.
/// 3. Peers of other clusters are reported.
/// 4. The node ends if most peers have had one other cluster for [`DECISION_DELAY`].
async fn ask_until(context: &NodeContext, wait: Wait, enough: impl Fn(&PeerClusters) -> bool) -> Result<(), Fatal> {
    let clock = context.clock();
    let own = context.peers().cluster().unwrap_or_default();
    let Introduction { recovered_from: origins, cluster_name, .. } = context.peers().me();
    let mut reported = BTreeMap::new();
    let mut suspicion: Option<Suspicion> = None;
    while !context.peers().others().is_empty() {
        let mut answers = ask(context, own, wait).await;
        for (peer, answer) in &answers {
            check_not_recovered(own, *peer, answer)?;
        }
        answers.retain(|_, answer| answer.cluster_id == own.get() || answer.cluster_name == cluster_name);
        let mut in_former_cluster = foreign_peers(own, &answers);
        in_former_cluster.retain(|_, cluster| origins.contains(&cluster.get()));
        answers.retain(|other, _| !in_former_cluster.contains_key(other));
        if wait == Wait::ForAll && !in_former_cluster.is_empty() && in_former_cluster != reported {
            let named = list(in_former_cluster.iter().map(|(other, cluster)| (*other, *cluster)));
            tracing::error!(
                node = context.config().node.get(),
                "cluster {own} was recovered, but listed peers still belong to its former cluster: {named}. Records \
                 that they accept do not reach this cluster. Stop them, and start them with empty data directories"
            );
            reported = in_former_cluster;
        }
        let clusters = classify(own, context.peers().others().len(), &answers);
        let report = describe_foreign_peers(own, &foreign_peers(own, &answers));
        if clusters == PeerClusters::Same {
            context.progress().report_foreign_peers(None);
            if wait == Wait::ForAll
                && let Some(report) = report
            {
                tracing::error!(node = context.config().node.get(), "{report}");
            }
        } else {
            context.progress().report_foreign_peers(report);
        }
        if enough(&clusters) {
            return Ok(());
        }
        suspicion = match clusters {
            PeerClusters::Other { cluster, nodes } => {
                let now = clock.monotonic();
                let since = match suspicion {
                    Some(earlier) if earlier.cluster == cluster => earlier.since,
                    _ => now,
                };
                if now.saturating_sub(since) >= DECISION_DELAY {
                    return Err(Fatal::OtherCluster { own, theirs: cluster, nodes });
                }
                Some(Suspicion { cluster, since })
            }
            PeerClusters::Same | PeerClusters::Undecided => None,
        };
        clock.sleep(RETRY_DELAY).await;
    }
    Ok(())
}

/// Asks every other known node at its last known address. Returns the answers for which the round
/// has waited.
async fn ask(context: &NodeContext, own: ClusterId, wait: Wait) -> BTreeMap<NodeId, Introduction> {
    let peers = context.peers();
    let others = peers.others();
    let mut calls: FuturesUnordered<_> = others
        .iter()
        .filter_map(|other| Some((*other, peers.address(*other)?)))
        .map(|(other, address)| async move { (other, peers.hello(other, &address, ANSWER_TIMEOUT).await.ok()) })
        .collect();
    let mut answers = BTreeMap::new();
    while let Some((other, answer)) = calls.next().await {
        if let Some(answer) = answer {
            answers.insert(other, answer);
        }
        if wait == Wait::UntilSame && classify(own, others.len(), &answers) == PeerClusters::Same {
            break;
        }
    }
    answers
}

/// The peers that belong to another cluster.
fn foreign_peers(own: ClusterId, answers: &BTreeMap<NodeId, Introduction>) -> BTreeMap<NodeId, ClusterId> {
    // A `cluster_id` of 0 means that the node has no cluster yet.
    let members = answers.iter().filter(|(node, answer)| answer.node == node.get() && answer.cluster_id != 0);
    members
        .map(|(node, answer)| (*node, ClusterId::new(answer.cluster_id)))
        .filter(|(_, cluster)| *cluster != own)
        .collect()
}

/// Names the peers that belong to other clusters than `own`, if there are any.
fn describe_foreign_peers(own: ClusterId, foreign: &BTreeMap<NodeId, ClusterId>) -> Option<String> {
    if foreign.is_empty() {
        return None;
    }
    let named = list(foreign.iter().map(|(node, cluster)| (*node, *cluster)));
    Some(format!("this node belongs to cluster {own}, but listed peers to others: {named}. {MERGE}"))
}

/// Lists nodes with their clusters, as in `node 2 to 00000000000000aa, node 3 to 00000000000000bb`.
pub(crate) fn list(members: impl Iterator<Item = (NodeId, ClusterId)>) -> String {
    members.map(|(node, cluster)| format!("node {node} to {cluster}")).collect::<Vec<_>>().join(", ")
}

/// Compares the clusters of the peers with `own`. `others` is the number of other known nodes, including silent ones.
/// The key of an answer is the node whose address was called.
fn classify(own: ClusterId, others: usize, answers: &BTreeMap<NodeId, Introduction>) -> PeerClusters {
    // Answers under another number are ignored: one node with two addresses would count twice.
    // A node without a cluster may still become a peer.
    if answers.iter().any(|(node, answer)| answer.node == node.get() && ClusterId::new(answer.cluster_id) == own) {
        return PeerClusters::Same;
    }
    let mut strangers: BTreeMap<ClusterId, Vec<NodeId>> = BTreeMap::new();
    for (node, cluster) in foreign_peers(own, answers) {
        strangers.entry(cluster).or_default().push(node);
    }
    for (cluster, nodes) in strangers {
        if nodes.len() * 2 > others {
            return PeerClusters::Other { cluster, nodes };
        }
    }
    PeerClusters::Undecided
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: ClusterId = ClusterId::new(7);
    const OTHER: ClusterId = ClusterId::new(8);
    const THIRD: ClusterId = ClusterId::new(9);
    const NONE: ClusterId = ClusterId::new(0);

    /// Result for node 1 with this number of other nodes, of which these answer.
    fn among(others: usize, answers: &[(u64, ClusterId)]) -> PeerClusters {
        let said = |(node, cluster): &(u64, ClusterId)| {
            let answer = Introduction { node: *node, cluster_id: cluster.get(), ..Introduction::default() };
            (NodeId::new(*node), answer)
        };
        classify(OWN, others, &answers.iter().map(said).collect())
    }

    fn strange(nodes: &[u64]) -> PeerClusters {
        PeerClusters::Other { cluster: OTHER, nodes: nodes.iter().copied().map(NodeId::new).collect() }
    }

    #[test]
    fn node_recognizes_that_all_its_peers_belong_to_another_cluster() {
        assert_eq!(among(2, &[(2, OTHER), (3, OTHER)]), strange(&[2, 3]));
        assert_eq!(among(1, &[(2, OTHER)]), strange(&[2]));
        assert_eq!(among(4, &[(2, OTHER), (3, OTHER), (5, OTHER)]), strange(&[2, 3, 5]));
    }

    #[test]
    fn few_peers_of_another_cluster_decide_nothing() {
        assert_eq!(among(2, &[(2, OTHER)]), PeerClusters::Undecided);
        assert_eq!(among(2, &[(2, OTHER), (3, NONE)]), PeerClusters::Undecided);
        assert_eq!(among(2, &[(2, OTHER), (3, THIRD)]), PeerClusters::Undecided);
        assert_eq!(among(4, &[(2, OTHER), (3, OTHER)]), PeerClusters::Undecided);
    }

    #[test]
    fn error_names_peers_of_other_clusters_and_the_next_step() {
        let member =
            |node, cluster: ClusterId| Introduction { node, cluster_id: cluster.get(), ..Introduction::default() };
        let answers = [member(2, OTHER), member(3, THIRD), member(4, OWN), member(5, NONE)];
        let answers = answers.map(|answer| (NodeId::new(answer.node), answer)).into();
        let report = describe_foreign_peers(OWN, &foreign_peers(OWN, &answers)).expect("two are of other clusters");
        assert!(report.contains(&OWN.to_string()), "{report}");
        assert!(report.contains(&format!("node 2 to {OTHER}, node 3 to {THIRD}. ")), "{report}");
        assert!(report.contains("remove their data directories"), "{report}");
        assert_eq!(describe_foreign_peers(OWN, &foreign_peers(OWN, &[(NodeId::new(4), member(4, OWN))].into())), None);
    }

    #[test]
    fn one_peer_of_the_own_cluster_is_enough() {
        assert_eq!(among(4, &[(2, OTHER), (3, OTHER), (4, OTHER), (5, OWN)]), PeerClusters::Same);
    }

    #[test]
    fn silent_and_new_peers_are_waited_for() {
        assert_eq!(among(2, &[]), PeerClusters::Undecided);
        assert_eq!(among(2, &[(2, NONE), (3, NONE)]), PeerClusters::Undecided);
    }

    #[test]
    fn peer_with_the_wrong_node_number_is_ignored() {
        let answer = Introduction { node: 2, cluster_id: OTHER.get(), ..Introduction::default() };
        let answers = [2, 3].map(|node| (NodeId::new(node), answer.clone()));
        assert_eq!(classify(OWN, 2, &answers.into()), PeerClusters::Undecided);
    }
}
