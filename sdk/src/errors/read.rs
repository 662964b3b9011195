//! Errors of reading.

use std::time::Duration;

use quipu_protocol::batch::BatchError;
use quipu_protocol::{ClusterId, LogId, LogName, NodeId, Offset, OffsetRange};

use super::RequestError;

/// Error of reading a log.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// There is no log of that name, or the log was deleted and another one has its name now.
    #[error("there is no log {log}")]
    UnknownLog {
        /// The name.
        log: LogName,
    },
    /// The record at this offset was trimmed.
    #[error("offset {offset} is below the log's start, {start}")]
    BelowStart {
        /// The requested offset.
        offset: Offset,
        /// The first offset that can be read.
        start: Offset,
    },
    /// The offset is beyond the log's end.
    #[error("offset {offset} is above the log's end, {end}")]
    AboveEnd {
        /// The requested offset.
        offset: Offset,
        /// The log's end: the offset of the next record to be appended.
        end: Offset,
    },
    /// The saved position at which the reader was to begin is not one of this log.
    #[error("the saved position does not fit the log: {0}")]
    Diverged(Divergence),
    /// The cluster has no node with this id, or that node has not joined it yet.
    #[error("the cluster has no node {node}, or it has not joined yet")]
    UnknownNode {
        /// The id.
        node: NodeId,
    },
    /// The chosen node has no replica of the log.
    #[error("node {node} has no replica of the log: read from one of the nodes {replicas:?}")]
    NoSuchReplica {
        /// The node.
        node: NodeId,
        /// The nodes that have one.
        replicas: Vec<NodeId>,
    },
    /// The replica is damaged.
    #[error("the replica on node {node} is damaged: {message}")]
    Damaged {
        /// The node.
        node: NodeId,
        /// The node's message.
        message: String,
    },
    /// The object store has lost the next records. A new reader can continue at the end of `offsets`.
    #[error("the object store has lost the records at offsets {offsets}: see `quipu tier check`")]
    Lost {
        /// All consecutive offsets that are lost.
        offsets: OffsetRange,
    },
    /// The chosen replica's data may be older than the reader accepts.
    #[error(
        "the data of node {node} is {}, and the reader accepts {max_age:?}: it ends at {end}, and the leader has \
         reported {leader_end}",
        .age.map_or("of unknown age".to_owned(), |age| format!("up to {age:?} old"))
    )]
    TooStale {
        /// The node.
        node: NodeId,
        /// Maximum age that the reader accepts.
        max_age: Duration,
        /// Upper bound for the age of the data; `None` if it is unknown.
        age: Option<Duration>,
        /// End of the replica's own copy.
        end: Offset,
        /// Highest end that the leader has reported to the replica.
        leader_end: Offset,
    },
    /// The chosen replica did not reach the barrier in time.
    #[error("node {node} has applied up to {end}, and not yet up to {at_least}")]
    NotYetApplied {
        /// The node.
        node: NodeId,
        /// End of the barrier.
        at_least: Offset,
        /// End of the replica's own copy.
        end: Offset,
    },
    /// A received batch is damaged.
    #[error("{address} sent a damaged batch for offset {offset}")]
    Corrupt {
        /// The node's address.
        address: String,
        /// Offset of the next record.
        offset: Offset,
        /// The reason.
        #[source]
        source: BatchError,
    },
    /// Received records do not follow the previous ones: some are missing or repeated.
    #[error("{address} sent offset {found}, and {expected} is next")]
    NotContiguous {
        /// The node's address.
        address: String,
        /// Offset of the next record.
        expected: Offset,
        /// The received offset.
        found: Offset,
    },
    /// The request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl ReadError {
    /// True if another call of `next` may succeed. The reader then continues where it was.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Request(error) => error.is_retryable(),
            Self::TooStale { .. } | Self::NotYetApplied { .. } => true,
            _ => false,
        }
    }

    /// Always true: reading changes nothing.
    pub const fn has_no_side_effects(&self) -> bool {
        true
    }
}

/// Difference between a state and a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Divergence {
    /// The state belongs to another cluster, from which this one was not recovered.
    #[error("it belongs to cluster {saved}, and this is cluster {present}")]
    OtherCluster {
        /// Cluster in the state's position.
        saved: ClusterId,
        /// The client's cluster.
        present: ClusterId,
    },
    /// This cluster was recovered from the state's cluster, and some records that the state includes did not survive.
    #[error("it is at offset {next} of cluster {saved}, whose recovery has kept only the records before {end}")]
    LostInRecovery {
        /// Cluster in the state's position.
        saved: ClusterId,
        /// Offset of the next record that the state needs.
        next: Offset,
        /// End of the records that both clusters are known to share.
        end: Offset,
    },
    /// The state belongs to a log that was deleted. It shares no record with this one.
    #[error("it belongs to the log with the id {saved}, and the log of that name has the id {present}")]
    OtherLog {
        /// Id in the state's position.
        saved: LogId,
        /// Id of the log that has the name now.
        present: LogId,
    },
    /// The state includes records that the log does not have. The two differ from `end` on at the latest.
    #[error("it is at offset {next}, and the log ends at {end}")]
    BeyondEnd {
        /// Offset of the next record that the state needs.
        next: Offset,
        /// The log's end.
        end: Offset,
    },
    /// The state's last record differs from the log's record at that offset. Earlier records may differ too.
    #[error("its record at offset {offset} has another hash than the log's")]
    OtherRecord {
        /// Offset of that record.
        offset: Offset,
    },
}
