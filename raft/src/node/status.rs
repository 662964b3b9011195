//! The cluster, its nodes and its logs, as the nodes report them.
//!
//! Reports are the messages in which nodes send them to each other
//! ([`quipu_protocol::peer`]). A client's protocol converts them at its edge.

use quipu_protocol::peer::{GroupProblems, NodeReport, ReplicaReport};
use quipu_protocol::{ClusterId, NodeId, ReplicaId, Timestamp};

use crate::catalog::LogSummary;

/// A cluster, as one of its nodes sees it.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// Its id; `None` while the node has no cluster yet.
    pub cluster: Option<ClusterId>,
    /// Cluster from which it was recovered last, and the time.
    pub recovered: Option<(ClusterId, Timestamp)>,
    /// Its nodes.
    pub nodes: Vec<NodeStatus>,
    /// Number of logs.
    pub logs: usize,
    /// Node that leads the catalog, if there is a leader.
    pub catalog_leader: Option<NodeId>,
    /// Groups that have no majority until nodes return.
    pub without_majority: GroupProblems,
    /// Groups that can never have a leader again.
    pub lost: GroupProblems,
}

/// A node of a cluster.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// Its number.
    pub node: NodeId,
    /// Its address, `host:port`.
    pub address: String,
    /// Its report; `None` if the node is down.
    pub report: Option<NodeReport>,
}

/// A log, as the nodes with its replicas report it.
#[derive(Clone, Debug)]
pub struct LogDescription {
    /// The log; `None` if it was deleted meanwhile.
    pub log: Option<LogSummary>,
    /// Node that leads the log, if there is a leader.
    pub leader: Option<NodeId>,
    /// Report of the leader's replica. Without a leader, that of the replica whose log
    /// ends last; all fields are 0 if no node answers.
    pub foremost: ReplicaReport,
    /// The replicas that the log should have.
    pub replicas: Vec<ReplicaDescription>,
    /// True if the log has a retention time, but its leader trims nothing by age, because its
    /// clock may be wrong.
    pub age_retention_held: bool,
}

/// A replica that a log should have.
#[derive(Clone, Debug)]
pub struct ReplicaDescription {
    /// Its id.
    pub replica: ReplicaId,
    /// Its node.
    pub node: NodeId,
    /// The node's address, `host:port`.
    pub address: String,
    /// Its state.
    pub state: ReplicaState,
    /// Number of entries that its disk lacks of the foremost replica's; 0 if its node
    /// does not answer.
    pub lag: u64,
}

/// The state of a replica, as far as its node reports it.
#[derive(Clone, Debug, PartialEq)]
pub enum ReplicaState {
    /// Its node does not answer.
    Unreachable,
    /// Its node has not started it yet.
    NotStarted,
    /// Its node's report.
    Reported(Box<ReplicaReport>),
}

impl ReplicaState {
    /// The report of the replica's node, if there is one.
    pub fn report(&self) -> Option<&ReplicaReport> {
        match self {
            Self::Unreachable | Self::NotStarted => None,
            Self::Reported(report) => Some(report),
        }
    }
}
