//! Descriptions of nodes.

use std::fmt;
use std::time::Duration;

use quipu_protocol::access::KeyId;
use quipu_protocol::{ByteCount, ClusterId, ClusterLevel, DiskUsage, NodeId, SupportedLevels, Timestamp};

use crate::{ArchiveStatus, Move};

/// Status of the cluster, as one node reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// Its id.
    pub cluster: ClusterId,
    /// Its level. Nodes write only what it allows, until an upgrade is [finalized](crate::Client::finalize_upgrade).
    pub level: ClusterLevel,
    /// If `quipu recover` has created this cluster: the cluster that it was recovered from, and the time of the
    /// recovery.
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
    /// Nodes with an empty data directory that cannot join without an operator, sorted by id.
    pub waiting_nodes: Vec<WaitingNode>,
}

/// A node with an empty data directory that asks to join, and is refused until an operator acts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitingNode {
    /// Its id.
    pub id: NodeId,
    /// Its address, `host:port`.
    pub address: String,
    /// The reason why it cannot join.
    pub reason: WaitingReason,
}

/// Reason why a node with an empty data directory cannot join.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitingReason {
    /// A log depends on its former data directory. It needs that directory, or
    /// [`Placement::confirm_disk_loss`](crate::Placement::confirm_disk_loss).
    #[default]
    LossNotConfirmed,
    /// It was removed, and needs [`Placement::resume`](crate::Placement::resume).
    Removed,
    /// The cluster has no majority that could admit it, because too many nodes are empty or down.
    NoMajority,
    /// A reason of a later release, which this client does not know.
    Unknown,
}

/// The result of one [request to create a cluster](crate::Client::create_cluster).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Founding {
    /// The node has got this cluster during the request.
    Created(ClusterId),
    /// The node had this cluster before the request.
    Existed(ClusterId),
    /// The node has no cluster yet, for this reason.
    Waiting(String),
}

/// Status of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeStatus {
    /// Its id.
    pub id: NodeId,
    /// Its address, `host:port`.
    pub address: String,
    /// Its state.
    pub state: NodeState,
    /// The node's replicas that could not take over if another node failed: they do not vote yet, have failed, or have
    /// not caught up since they started. Lost logs do not count.
    pub absent_replicas: GroupProblems,
    /// Version of its software. If it is down, that of its last start.
    pub version: String,
    /// The levels that this software supports.
    pub supported_levels: SupportedLevels,
    /// Level of its data directory, which follows that of the cluster; `None` if it is down.
    pub level: Option<ClusterLevel>,
    /// Time of its first start with the highest of its `supported_levels`; `None` if that is the first level.
    pub upgraded_at: Option<Timestamp>,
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
    pub archive: ArchiveStatus,
    /// Use of its file system; `None` if it is down.
    pub disk: Option<DiskAccount>,
    /// State of its TLS; `None` if it uses none, or is down.
    pub security: Option<NodeSecurity>,
    /// The peers that it reaches only through a third node, because the link to them is cut.
    pub detours: Vec<Detour>,
    /// Set while it leaves its leaderships to other nodes, because it keeps failing.
    pub probation: Option<Probation>,
    /// Set if a node of another cluster has called it as a peer in the last 10 seconds.
    pub foreign_caller: Option<ForeignCaller>,
}

/// A node of another cluster with the same `cluster_name`, or likewise without one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForeignCaller {
    /// Its id.
    pub node: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its address, `host:port`.
    pub address: String,
}

/// The time for which a node that keeps failing leads only what no other node can lead.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Probation {
    /// Time that is left, unless the node fails again.
    pub left: Duration,
    /// Kind of its last outage: `freeze`, `isolation`, `disk_stall` or `crash`.
    pub last_outage: String,
}

/// State of a node's TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeSecurity {
    /// End of its certificate.
    pub certificate_expires_at: Timestamp,
    /// End of the certificate of the CA that has signed it.
    pub authority_expires_at: Timestamp,
    /// Key of its certificate.
    pub key: Option<KeyId>,
    /// True if that key is revoked, so that peers refuse the node's new connections.
    pub is_key_revoked: bool,
    /// True if it also accepts connections without TLS.
    pub allows_plaintext: bool,
    /// Number of connections to the node that do not use TLS.
    pub plaintext_connections: u64,
}

/// State of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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
    #[default]
    Unknown,
}

/// Logs and internal groups that have a problem.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupProblems {
    /// Number of the groups.
    pub count: u64,
    /// At most 100 of them, internal groups first. Includes only logs that the caller may monitor.
    pub first: Vec<GroupProblem>,
}

/// A log or an internal group, and its problem.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupProblem {
    /// Name of a log, or of an internal group in parentheses: `(catalog)`, `(coordinator 1)`.
    pub name: String,
    /// The problem, as a text for operators.
    pub reason: String,
    /// Id of the log or of the internal group.
    pub group: u64,
    /// True for an absent replica that only has to catch up, and counts for a majority.
    pub votes: bool,
}

/// Route of a node to a peer that it cannot reach directly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Detour {
    /// The peer.
    pub peer: NodeId,
    /// Node that relays the connections.
    pub relay: NodeId,
}

/// Counters of a node's journal since the node's process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalCounters {
    /// Number of commits.
    pub commits: u64,
    /// Number of fsyncs.
    pub fsyncs: u64,
    /// Bytes of the payloads in commits.
    pub payload_bytes: u64,
    /// All bytes that commits wrote.
    pub written_bytes: u64,
    /// Bytes written to prepare segments before their use.
    pub prepared_bytes: u64,
    /// Bytes that the metadata store has written, in flushes and compactions.
    pub metadata_bytes: u64,
}

/// Counters of a node's services since the node's process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceCounters {
    /// Acknowledged appends, duplicates included.
    pub appends: u64,
    /// Records of the acknowledged appends.
    pub appended_records: u64,
    /// Bytes of the batches of the acknowledged appends.
    pub appended_bytes: u64,
    /// Appends that were not acknowledged, for any reason.
    pub append_errors: u64,
    /// Read streams that were started.
    pub reads: u64,
    /// Batches that were sent on read streams.
    pub read_batches: u64,
    /// Bytes that were sent on read streams.
    pub read_bytes: u64,
}

/// A file system with too little free space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LowSpace {
    /// Its free bytes.
    pub free_bytes: u64,
    /// Free bytes below which appends are rejected.
    pub needed_bytes: u64,
}

/// Use of a node's file system, in bytes. The fields up to `free` add up to its size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskAccount {
    /// Batches that logs retain.
    pub records: u64,
    /// Chunks of checkpoints and uploads.
    pub checkpoints: u64,
    /// The rest of the written journal: trimmed and deleted records, padding, and entries without records.
    pub reclaimable: u64,
    /// Files that are allocated ahead of their use.
    pub reserved: u64,
    /// The metadata store.
    pub metadata: u64,
    /// Files of other programs, and space that the file system keeps for itself.
    pub other_files: u64,
    /// Free space; `None` if the file system reports no size.
    pub free: Option<u64>,
    /// Free bytes below which the node stores no chunks.
    pub needed_for_uploads: u64,
}

impl fmt::Display for DiskAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { records, checkpoints, reclaimable, reserved, metadata, other_files, free, .. } = *self;
        let shares = [
            (records, "records"),
            (checkpoints, "checkpoints and archives"),
            (reclaimable, "trimmed records and padding"),
            (reserved, "reserved files"),
            (metadata, "metadata"),
            (other_files, "other programs' files"),
        ];
        for (bytes, name) in shares.into_iter().filter(|(bytes, _)| *bytes > 0) {
            write!(f, "{} of {name}, ", ByteCount(bytes))?;
        }
        match free {
            Some(free) => write!(f, "{} free", ByteCount(free)),
            None => write!(f, "on a file system that reports no size"),
        }
    }
}

/// Change of a node's log filter.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogFilterChange {
    /// Filter before the call.
    pub before: String,
    /// Filter after the call.
    pub now: String,
}
