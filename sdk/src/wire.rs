//! Conversion of the protocol's messages. Validates all responses, so that later code need not.

use std::time::Duration;

use quipu_protocol::v1::node_status::State as WireNodeState;
use quipu_protocol::v1::replica_description::{Role, State as WireReplicaState};
use quipu_protocol::{
    ClusterId, LogId, NameError, NodeId, Offset, OffsetRange, ReplicaId, RetentionDelay, Term, Timestamp, v1,
};

use crate::{
    AlteredLog, ClusterStatus, CreatedLog, CursorHold, Hold, HoldState, HoldUsage, LogDescription, LogSummary,
    NodeSecurity, NodeState, NodeStatus, ReplicaDescription, ReplicaRole, ReplicaState,
};

/// Conversion from a message that may be malformed. A private trait, since `TryFrom` would make the
/// messages part of this crate's interface.
pub(crate) trait TryFromMessage<M>: Sized {
    fn of(message: M) -> Result<Self, MalformedResponse>;
}

/// Conversion from a message that cannot be malformed.
pub(crate) trait FromMessage<M> {
    fn of(message: M) -> Self;
}

/// Reason why a response is malformed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MalformedResponse {
    #[error("the answer names no log")]
    NoLog,
    #[error("the answer has no topic with a valid number of partitions")]
    NoTopic,
    #[error("the answer has no outcome")]
    NoOutcome,
    #[error("the answer contains an invalid name: {0}")]
    Name(#[from] NameError),
    #[error("the log starts at {start} and ends at {end}")]
    Range { start: u64, end: u64 },
}

impl TryFromMessage<v1::AlterLogResponse> for AlteredLog {
    fn of(answer: v1::AlterLogResponse) -> Result<Self, MalformedResponse> {
        Ok(Self { log: TryFromMessage::of(answer.log.ok_or(MalformedResponse::NoLog)?)?, changed: answer.changed })
    }
}

impl TryFromMessage<v1::LogSummary> for LogSummary {
    fn of(log: v1::LogSummary) -> Result<Self, MalformedResponse> {
        Ok(Self {
            name: log.name.parse()?,
            id: LogId::new(log.id),
            config: log.config.unwrap_or_default(),
            replicas_will_grow: log.replicas_will_grow,
        })
    }
}

impl TryFromMessage<v1::CreateLogResponse> for CreatedLog {
    fn of(answer: v1::CreateLogResponse) -> Result<Self, MalformedResponse> {
        Ok(Self { log: TryFromMessage::of(answer.log.ok_or(MalformedResponse::NoLog)?)?, created: answer.created })
    }
}

impl TryFromMessage<v1::DescribeLogResponse> for LogDescription {
    fn of(answer: v1::DescribeLogResponse) -> Result<Self, MalformedResponse> {
        let (start, end) = (answer.start, answer.end);
        if start > end {
            return Err(MalformedResponse::Range { start, end });
        }
        let mut replicas: Vec<ReplicaDescription> = answer.replicas.into_iter().map(FromMessage::of).collect();
        replicas.sort_by_key(|replica| (replica.node, replica.replica));
        Ok(Self {
            log: TryFromMessage::of(answer.log.ok_or(MalformedResponse::NoLog)?)?,
            range: OffsetRange::new(Offset::new(start), Offset::new(end)),
            leader: node(answer.leader),
            term: Term::new(answer.term),
            bytes: answer.bytes,
            entries: answer.entries,
            cursors: answer.cursors,
            cursor_bytes: answer.cursor_bytes,
            archive: answer.archive,
            cursor_entry_bytes: answer.cursor_entry_bytes,
            holds: answer.holds.into_iter().map(FromMessage::of).collect(),
            age_retention_held: answer.age_retention_held,
            retention_delay: RetentionDelay::of_fields(answer.uncounted_ms, answer.trimmed_at),
            replicas,
        })
    }
}

impl FromMessage<v1::ReplicaDescription> for ReplicaDescription {
    fn of(replica: v1::ReplicaDescription) -> Self {
        let role = match replica.role() {
            Role::Leader => Some(ReplicaRole::Leader),
            Role::Follower => Some(ReplicaRole::Follower),
            Role::Learner => Some(ReplicaRole::Learner),
            Role::Unspecified => None,
        };
        let state = match replica.state() {
            WireReplicaState::Running => ReplicaState::Running,
            WireReplicaState::Asleep => ReplicaState::Asleep,
            WireReplicaState::Unreachable => ReplicaState::Unreachable,
            WireReplicaState::Failed => ReplicaState::Failed,
            WireReplicaState::Starting => ReplicaState::Starting,
            WireReplicaState::Damaged => ReplicaState::Damaged,
            WireReplicaState::Lost => ReplicaState::Lost,
            WireReplicaState::Unspecified => ReplicaState::Unknown,
        };
        Self {
            node: NodeId::new(replica.node),
            address: replica.address,
            replica: ReplicaId::new(replica.replica),
            role,
            state,
            durable_index: replica.durable_index,
            applied_index: replica.applied_index,
            lag: replica.lag,
            end: Offset::new(replica.end),
            damaged_since: (replica.damaged_since != 0).then_some(Timestamp::new(replica.damaged_since)),
            refetched_entries: replica.refetched_entries,
        }
    }
}

/// One page of a listing.
pub(crate) struct LogPage(pub(crate) Vec<LogSummary>);

impl TryFromMessage<v1::ListLogsResponse> for LogPage {
    fn of(answer: v1::ListLogsResponse) -> Result<Self, MalformedResponse> {
        answer.logs.into_iter().map(TryFromMessage::of).collect::<Result<_, _>>().map(Self)
    }
}

impl FromMessage<v1::StatusResponse> for ClusterStatus {
    fn of(answer: v1::StatusResponse) -> Self {
        let mut nodes: Vec<NodeStatus> = answer.nodes.into_iter().map(FromMessage::of).collect();
        nodes.sort_by_key(|node| node.id);
        Self {
            cluster: ClusterId::new(answer.cluster_id),
            recovered: (answer.recovered_from != 0)
                .then(|| (ClusterId::new(answer.recovered_from), Timestamp::new(answer.recovered_at))),
            nodes,
            logs: answer.logs,
            catalog_leader: node(answer.catalog_leader),
            without_majority: answer.without_majority.unwrap_or_default(),
            lost: answer.lost.unwrap_or_default(),
            moves: answer.moves,
            zone_risks: answer.zone_risks.unwrap_or_default(),
        }
    }
}

impl FromMessage<v1::NodeStatus> for NodeStatus {
    fn of(node: v1::NodeStatus) -> Self {
        let state = match node.state() {
            WireNodeState::Up => NodeState::Up,
            WireNodeState::Down => NodeState::Down,
            WireNodeState::Resyncing => NodeState::Resyncing,
            WireNodeState::Degraded => NodeState::Degraded,
            WireNodeState::Unspecified => NodeState::Unknown,
        };
        Self {
            id: NodeId::new(node.id),
            address: node.address,
            state,
            absent_replicas: node.absent_replicas.unwrap_or_default(),
            version: node.version,
            journal: node.journal,
            cpu: Duration::from_micros(node.cpu_micros),
            services: node.services,
            damaged_replicas: node.damaged_replicas,
            refetched_entries: node.refetched_entries,
            clock_ahead_ms: node.clock_ahead_ms,
            age_retention_held: node.age_retention_held,
            disk_stalled: Some(node.disk_stalled_ms).filter(|ms| *ms != 0).map(Duration::from_millis),
            low_space: node.low_space,
            archive: node.archive.unwrap_or_default(),
            largest_logs: node.largest_logs.into_iter().map(Into::into).collect(),
            disk: node.disk,
            detours: node.detours,
            security: node.security.map(|security| NodeSecurity {
                certificate_expires_at: Timestamp::new(security.certificate_expires_at),
                authority_expires_at: Timestamp::new(security.authority_expires_at),
                key: security.key_id[..].try_into().ok(),
                allows_plaintext: security.allows_plaintext,
                plaintext_connections: security.plaintext_connections,
            }),
        }
    }
}

/// Converts the id of a node. Ids start at 1: 0 stands for no node.
pub(crate) fn node(id: u64) -> Option<NodeId> {
    Some(id).filter(|id| *id != 0).map(NodeId::new)
}

impl FromMessage<v1::Hold> for Hold {
    fn of(hold: v1::Hold) -> Self {
        Self {
            cursor: hold.cursor,
            owner: hold.owner.parse().ok(),
            offset: Offset::new(hold.offset),
            until: Timestamp::new(hold.until),
        }
    }
}

impl FromMessage<v1::HoldUsage> for HoldUsage {
    fn of(usage: v1::HoldUsage) -> Self {
        Self { hold: FromMessage::of(usage.hold.unwrap_or_default()), bytes: usage.bytes }
    }
}

impl FromMessage<v1::CursorHold> for CursorHold {
    fn of(hold: v1::CursorHold) -> Self {
        use v1::cursor_hold::State;
        let state = match hold.state() {
            State::Active => HoldState::Active,
            State::Released => HoldState::Released,
            State::Expired => HoldState::Expired,
            State::TooManyBytes => HoldState::TooManyBytes,
            State::Trimmed => HoldState::Trimmed,
            State::Unspecified => HoldState::Unknown,
        };
        Self { state, duration: Duration::from_millis(hold.ms), number: hold.number }
    }
}
