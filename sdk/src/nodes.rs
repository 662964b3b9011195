//! Descriptions of nodes.

use std::time::Duration;

use quipu_protocol::access::KeyId;
use quipu_protocol::v1::{DiskAccount, GroupProblems, JournalCounters, LowSpace, Move, ServiceCounters};
use quipu_protocol::{ClusterId, DiskUsage, NodeId, Timestamp};

/// Status of the cluster, as one node reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterStatus {
    /// Its id.
    pub cluster: ClusterId,
    /// Cluster of which `quipu recover` has made this one, and the time.
    pub recovered: Option<(ClusterId, Timestamp)>,
    /// Its nodes, sorted by id.
    pub nodes: Vec<NodeStatus>,
    /// Number of logs.
    pub logs: u64,
    /// Node of the catalog's leader; `None` if there is none now.
    pub catalog_leader: Option<NodeId>,
    /// Groups that have no majority until nodes return.
    pub without_majority: GroupProblems,
    /// Groups that can never have a leader again. If not all are named, there may be more than
    /// their count.
    pub lost: GroupProblems,
    /// Moves of replicas that are in progress.
    pub moves: Vec<Move>,
    /// Groups that would have no majority after the loss of one zone.
    pub zone_risks: GroupProblems,
}

/// Status of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// Its id.
    pub id: NodeId,
    /// Its address, `host:port`.
    pub address: String,
    /// Its state.
    pub state: NodeState,
    /// Its replicas that cannot stand in for those of another node: they do not vote yet, have
    /// failed, or have not caught up since they started. Lost logs do not count.
    pub absent_replicas: GroupProblems,
    /// Version of its software. Empty if it is down.
    pub version: String,
    /// Counters of its journal; `None` if it is down.
    pub journal: Option<JournalCounters>,
    /// CPU time that its process has used since it started.
    pub cpu: Duration,
    /// Counters of its services; `None` if it is down.
    pub services: Option<ServiceCounters>,
    /// Number of damaged replicas on it.
    pub damaged_replicas: u64,
    /// Number of damaged entries that it has replaced by copies from other nodes since its process
    /// started.
    pub refetched_entries: u64,
    /// Milliseconds by which its wall clock is ahead of the median of its peers' clocks; negative
    /// if it is behind. `None` if it is unknown: the node is down, has no peers, or has not
    /// compared clocks yet.
    pub clock_ahead_ms: Option<i64>,
    /// True if retention by age is paused for the logs that it leads, since its clock differs too
    /// much from its peers' clocks, or these are unknown.
    pub age_retention_held: bool,
    /// Time for which its disk has completed no write although some are pending, from 2 s on. The
    /// node leads no log during this time.
    pub disk_stalled: Option<Duration>,
    /// Set while its disk is too full for appends.
    pub low_space: Option<LowSpace>,
    /// The logs that use the most space on its disk, largest first: at most 3.
    pub largest_logs: Vec<DiskUsage>,
    /// Key compaction and uploads of the logs that it leads.
    pub archive: crate::ArchiveStatus,
    /// Use of its file system; `None` if it is down.
    pub disk: Option<DiskAccount>,
    /// State of its TLS; `None` if it uses none, or is down.
    pub security: Option<NodeSecurity>,
    /// The peers that it reaches only through a third node, because the link to them is cut.
    pub detours: Vec<crate::Detour>,
}

/// State of a node's TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeSecurity {
    /// End of its certificate.
    pub certificate_expires_at: Timestamp,
    /// End of the certificate of the CA that has signed it.
    pub authority_expires_at: Timestamp,
    /// Key of its certificate.
    pub key: Option<KeyId>,
    /// True if it also accepts connections without TLS.
    pub allows_plaintext: bool,
    /// Number of such connections to it.
    pub plaintext_connections: u64,
}

/// State of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// Answers its peers, and has no absent replica.
    Up,
    /// Does not answer.
    Down,
    /// Copies logs onto a new disk, or fetches what it missed while it was down.
    Resyncing,
    /// A replica on it has failed, or its disk hangs or is full.
    Degraded,
    /// A state that this version of the client does not know.
    Unknown,
}

/// Change of a node's log filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFilterChange {
    /// Filter before the call.
    pub before: String,
    /// Filter after the call.
    pub now: String,
}
