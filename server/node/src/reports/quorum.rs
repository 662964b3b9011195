//! Describes the catalog's Raft group from the reports of all nodes.
//!
//! The leader reports the progress of the voters. The other nodes do not vote, and report their own progress.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_formats::peer::NodeReport;
use quipu_protocol::{Incarnation, LogId, NodeId, Term};
use quipu_state::catalog::CatalogNode;

use super::{REPORT_TIMEOUT, Reports};

/// The state of the catalog's group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// Node that leads.
    pub leader: NodeId,
    /// Term of the leader.
    pub term: Term,
    /// Index of the last entry that the leader has applied, and that is therefore committed.
    pub committed_index: u64,
    /// The replica of each node, in the order of the nodes.
    pub replicas: Vec<QuorumReplica>,
}

/// A node's replica of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumReplica {
    /// Its node.
    pub node: NodeId,
    /// Address at which peers reach the node, as `host:port`.
    pub address: String,
    /// The node's data directory.
    pub disk: Incarnation,
    /// True if it votes.
    pub is_voter: bool,
    /// Its progress; `None` if that is unknown.
    pub progress: Option<QuorumProgress>,
}

/// The progress of a replica of the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumProgress {
    /// Index of the last of the leader's entries that the replica has.
    pub last_index: u64,
    /// Time since the replica was known to be there.
    pub age: Duration,
    /// True if that is the leader's last entry.
    pub is_caught_up: bool,
}

impl Reports {
    /// Describes the catalog's group; `None` if no leader answers.
    pub async fn quorum(&self) -> Option<Quorum> {
        let nodes = self.catalog.view(|catalog| catalog.nodes().clone())?;
        let groups = [LogId::CATALOG.get()];
        let answers = join_all(nodes.keys().map(|node| self.report_of(*node, &groups, REPORT_TIMEOUT))).await;
        let reports = nodes.keys().zip(answers).filter_map(|(node, report)| Some((*node, report?))).collect();
        combine(&nodes, &reports)
    }
}

/// Combines the `reports` of the nodes that have answered. The leader of the highest term counts, because a replaced
/// leader may not know yet that it was replaced.
fn combine(nodes: &BTreeMap<NodeId, CatalogNode>, reports: &BTreeMap<NodeId, NodeReport>) -> Option<Quorum> {
    let leaders = reports.iter().filter_map(|(node, report)| Some((*node, report.voters.first()?, report)));
    let (leader, group, report) = leaders.max_by_key(|(_, group, _)| group.term)?;
    let leaders_replica = report.replicas.first()?;
    let leaders_last = leaders_replica.last_index;
    let progress_at = |last_index: u64, age: Duration| QuorumProgress {
        last_index: last_index.min(leaders_last),
        age,
        is_caught_up: last_index >= leaders_last,
    };

    let mut replicas = Vec::new();
    for (id, node) in nodes {
        let voter = group.voters.iter().find(|voter| voter.replica == node.catalog_replica.get());
        let progress = match voter {
            Some(voter) => {
                let last_index = leaders_last.saturating_sub(voter.lag);
                voter.followed_ms.map(|age_ms| progress_at(last_index, Duration::from_millis(age_ms)))
            }
            None => {
                let own = reports.get(id).and_then(|report| report.replicas.first());
                own.map(|own| progress_at(own.last_index, Duration::ZERO))
            }
        };
        replicas.push(QuorumReplica {
            node: *id,
            address: node.address.clone(),
            disk: node.incarnation,
            is_voter: voter.is_some(),
            progress,
        });
    }
    let committed_index = leaders_replica.replica.as_ref()?.applied_index;
    Some(Quorum { leader, term: Term::new(group.term), committed_index, replicas })
}
