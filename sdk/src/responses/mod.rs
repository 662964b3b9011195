//! Conversion of responses. Validates them, so that later code need not.

mod same_fields;

use std::time::Duration;

use quipu_protocol::v1::node_status::State as WireNodeState;
use quipu_protocol::v1::replica_description::{Role, State as WireReplicaState};
use quipu_protocol::{
    ClusterId, ClusterLevel, LogId, NodeId, Offset, OffsetRange, ReplicaId, RetentionDelay, Term, Timestamp, v1,
};

use crate::wire::{FromMessage, MalformedResponse, TryFromMessage, node};
use crate::{
    AlteredLog, ClusterStatus, CreatedLog, CursorHold, ForeignCaller, Hold, HoldState, HoldUsage, LogDescription,
    LogSummary, NodeSecurity, NodeState, NodeStatus, Probation, ReplicaDescription, ReplicaRole, ReplicaState,
    WaitingNode, WaitingReason,
};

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
            config: FromMessage::of(log.config.unwrap_or_default()),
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
        let start = answer.start;
        let end = answer.end;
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
            archive: FromMessage::of(answer.archive),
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

impl FromMessage<v1::StatusResponse> for ClusterStatus {
    fn of(answer: v1::StatusResponse) -> Self {
        let mut nodes: Vec<NodeStatus> = answer.nodes.into_iter().map(FromMessage::of).collect();
        nodes.sort_by_key(|node| node.id);
        Self {
            cluster: ClusterId::new(answer.cluster_id),
            level: ClusterLevel::new(answer.level),
            recovered: (answer.recovered_from != 0)
                .then(|| (ClusterId::new(answer.recovered_from), Timestamp::new(answer.recovered_at))),
            nodes,
            logs: answer.logs,
            catalog_leader: node(answer.catalog_leader),
            without_majority: FromMessage::of(answer.without_majority.unwrap_or_default()),
            lost: FromMessage::of(answer.lost.unwrap_or_default()),
            moves: FromMessage::of(answer.moves),
            zone_risks: FromMessage::of(answer.zone_risks.unwrap_or_default()),
            waiting_nodes: answer.waiting_nodes.into_iter().map(FromMessage::of).collect(),
        }
    }
}

impl FromMessage<v1::WaitingNode> for WaitingNode {
    fn of(node: v1::WaitingNode) -> Self {
        let reason = match node.need() {
            v1::waiting_node::Need::Confirmation => WaitingReason::LossNotConfirmed,
            v1::waiting_node::Need::Resumption => WaitingReason::Removed,
            v1::waiting_node::Need::Majority => WaitingReason::NoMajority,
            v1::waiting_node::Need::Unspecified => WaitingReason::Unknown,
        };
        Self { id: NodeId::new(node.id), address: node.address, reason }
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
            absent_replicas: FromMessage::of(node.absent_replicas.unwrap_or_default()),
            version: node.version,
            supported_levels: node.supported_levels.unwrap_or_default().levels(),
            level: (node.level != 0).then_some(ClusterLevel::new(node.level)),
            upgraded_at: (node.upgraded_at != 0).then_some(Timestamp::new(node.upgraded_at)),
            journal: FromMessage::of(node.journal),
            cpu: Duration::from_micros(node.cpu_micros),
            services: FromMessage::of(node.services),
            damaged_replicas: node.damaged_replicas,
            refetched_entries: node.refetched_entries,
            clock_ahead_ms: node.clock_ahead_ms,
            age_retention_held: node.age_retention_held,
            disk_stalled: Some(node.disk_stalled_ms).filter(|ms| *ms != 0).map(Duration::from_millis),
            low_space: FromMessage::of(node.low_space),
            archive: FromMessage::of(node.archive.unwrap_or_default()),
            largest_logs: node.largest_logs.into_iter().map(v1::DiskUsage::into_usage).collect(),
            disk: FromMessage::of(node.disk),
            detours: FromMessage::of(node.detours),
            probation: node.probation.map(|probation| Probation {
                left: Duration::from_millis(probation.left_ms),
                last_outage: probation.last_outage,
            }),
            foreign_caller: node.foreign_caller.map(|caller| ForeignCaller {
                node: NodeId::new(caller.node),
                cluster: ClusterId::new(caller.cluster_id),
                address: caller.address,
            }),
            security: node.security.map(|security| NodeSecurity {
                certificate_expires_at: Timestamp::new(security.certificate_expires_at),
                authority_expires_at: Timestamp::new(security.authority_expires_at),
                key: security.key_id[..].try_into().ok(),
                is_key_revoked: security.is_key_revoked,
                allows_plaintext: security.allows_plaintext,
                plaintext_connections: security.plaintext_connections,
            }),
        }
    }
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
