//! Logs, nodes and the cluster as messages of `quipu.v1`.

use quipu_protocol::peer::{self, replica_report};
use quipu_protocol::v1::{self, node_status, replica_description};
use quipu_protocol::{ClusterId, NodeAddress, NodeId};
use quipu_raft::catalog::{LogSummary, Survived};
use quipu_raft::node::{ClusterStatus, LogDescription, NodeStatus, ReplicaDescription, ReplicaState};

pub(super) fn summary(log: LogSummary) -> v1::LogSummary {
    v1::LogSummary { name: log.name.to_string(), id: log.id.get(), config: Some(log.config) }
}

pub(super) fn description(log: LogDescription, origins: Vec<(ClusterId, Survived)>) -> v1::DescribeLogResponse {
    let origin = |(cluster, Survived { committed_end, end }): (ClusterId, Survived)| v1::LogOrigin {
        cluster_id: cluster.get(),
        committed_end: committed_end.get(),
        end: end.get(),
    };
    let LogDescription { log, leader, foremost, replicas, age_retention_held } = log;
    v1::DescribeLogResponse {
        log: log.map(summary),
        origins: origins.into_iter().map(origin).collect(),
        start: foremost.start,
        end: foremost.end,
        leader: leader.map_or(0, NodeId::get),
        term: foremost.term,
        replicas: replicas.into_iter().map(replica).collect(),
        bytes: foremost.bytes,
        entries: foremost.entries,
        cursors: foremost.cursors,
        cursor_bytes: foremost.cursor_bytes,
        cursor_entry_bytes: foremost.cursor_entry_bytes,
        holds: foremost.holds.into_iter().map(hold_usage).collect(),
        uncounted_ms: foremost.uncounted_ms,
        trimmed_at: foremost.trimmed_at,
        age_retention_held,
    }
}

fn replica(replica: ReplicaDescription) -> v1::ReplicaDescription {
    use replica_description::State;
    let ReplicaDescription { replica, node, address, state, lag } = replica;
    let (node, replica) = (node.get(), replica.get());
    let described = v1::ReplicaDescription { node, address, replica, lag, ..v1::ReplicaDescription::default() };
    match state {
        ReplicaState::Unreachable => v1::ReplicaDescription { state: State::Unreachable.into(), ..described },
        ReplicaState::NotStarted => v1::ReplicaDescription { state: State::Starting.into(), ..described },
        ReplicaState::Reported(report) => v1::ReplicaDescription {
            role: role(report.role()).into(),
            state: replica_state(report.state()).into(),
            durable_index: report.durable_index,
            applied_index: report.applied_index,
            end: report.end,
            damaged_since: report.damaged_since,
            refetched_entries: report.refetched_entries,
            ..described
        },
    }
}

fn role(role: replica_report::Role) -> replica_description::Role {
    use replica_description::Role;
    match role {
        replica_report::Role::Unspecified => Role::Unspecified,
        replica_report::Role::Leader => Role::Leader,
        replica_report::Role::Follower => Role::Follower,
        replica_report::Role::Learner => Role::Learner,
    }
}

fn replica_state(state: replica_report::State) -> replica_description::State {
    use replica_description::State;
    match state {
        replica_report::State::Unspecified => State::Unspecified,
        replica_report::State::Running => State::Running,
        replica_report::State::Failed => State::Failed,
        replica_report::State::Starting => State::Starting,
        replica_report::State::Damaged => State::Damaged,
        replica_report::State::Asleep => State::Asleep,
        replica_report::State::Lost => State::Lost,
    }
}

/// The cluster's id and the addresses of its nodes, without their reports.
pub(super) fn addresses(cluster: Option<ClusterId>, nodes: Vec<NodeAddress>) -> v1::StatusResponse {
    let node = |NodeAddress { node, address }| v1::NodeStatus { id: node.get(), address, ..v1::NodeStatus::default() };
    v1::StatusResponse {
        cluster_id: cluster.map_or(0, ClusterId::get),
        nodes: nodes.into_iter().map(node).collect(),
        ..v1::StatusResponse::default()
    }
}

pub(super) fn cluster(status: ClusterStatus) -> v1::StatusResponse {
    v1::StatusResponse {
        cluster_id: status.cluster.map_or(0, ClusterId::get),
        recovered_from: status.recovered.map_or(0, |(from, _)| from.get()),
        recovered_at: status.recovered.map_or(0, |(_, at)| at.get()),
        nodes: status.nodes.into_iter().map(node).collect(),
        logs: status.logs as u64,
        catalog_leader: status.catalog_leader.map_or(0, NodeId::get),
        without_majority: Some(problems(status.without_majority)),
        lost: Some(problems(status.lost)),
    }
}

fn node(status: NodeStatus) -> v1::NodeStatus {
    use node_status::State;
    let NodeStatus { node, address, report } = status;
    let id = node.get();
    let Some(report) = report else {
        return v1::NodeStatus { id, address, state: State::Down.into(), ..v1::NodeStatus::default() };
    };
    let state = match &report.absent {
        _ if report.has_failed_replicas || report.disk_stalled_ms > 0 || report.low_space.is_some() => State::Degraded,
        Some(absent) if absent.count > 0 => State::Resyncing,
        _ => State::Up,
    };
    v1::NodeStatus {
        id,
        address,
        state: state.into(),
        absent_replicas: report.absent.map(problems),
        version: report.version,
        journal: report.journal.map(journal),
        cpu_micros: report.cpu_micros,
        services: report.services.map(services),
        damaged_replicas: report.damaged_replicas,
        refetched_entries: report.refetched_entries,
        clock_ahead_ms: report.clock_ahead_ms,
        age_retention_held: report.age_retention_held,
        disk_stalled_ms: report.disk_stalled_ms,
        low_space: report.low_space.map(low_space),
        largest_logs: report.largest_logs.into_iter().map(disk_usage).collect(),
        disk: report.disk.map(Into::into),
        security: report.security.map(security),
    }
}

fn problems(problems: peer::GroupProblems) -> v1::GroupProblems {
    let problem = |it: peer::GroupProblem| v1::GroupProblem { name: it.name, reason: it.reason };
    v1::GroupProblems { count: problems.count, first: problems.first.into_iter().map(problem).collect() }
}

fn security(report: peer::SecurityReport) -> v1::NodeSecurity {
    let peer::SecurityReport {
        certificate_expires_at,
        authority_expires_at,
        allows_plaintext,
        plaintext_connections,
        key_id,
    } = report;
    v1::NodeSecurity { certificate_expires_at, authority_expires_at, allows_plaintext, plaintext_connections, key_id }
}

fn journal(counters: peer::JournalCounters) -> v1::JournalCounters {
    let peer::JournalCounters { commits, fsyncs, payload_bytes, written_bytes, prepared_bytes, metadata_bytes } =
        counters;
    v1::JournalCounters { commits, fsyncs, payload_bytes, written_bytes, prepared_bytes, metadata_bytes }
}

fn services(counters: peer::ServiceCounters) -> v1::ServiceCounters {
    v1::ServiceCounters {
        appends: counters.appends,
        appended_records: counters.appended_records,
        appended_bytes: counters.appended_bytes,
        append_errors: counters.append_errors,
        reads: counters.reads,
        read_batches: counters.read_batches,
        read_bytes: counters.read_bytes,
    }
}

fn low_space(low: peer::LowSpace) -> v1::LowSpace {
    v1::LowSpace { free_bytes: low.free_bytes, needed_bytes: low.needed_bytes }
}

fn hold_usage(usage: peer::HoldUsage) -> v1::HoldUsage {
    let peer::HoldUsage { cursor, offset, until, bytes } = usage;
    v1::HoldUsage { hold: Some(v1::Hold { cursor, offset, until }), bytes }
}

fn disk_usage(usage: peer::DiskUsage) -> v1::DiskUsage {
    let peer::DiskUsage { log, bytes, checkpoint_bytes, hold_cursor, hold_until, uncounted_ms, trimmed_at } = usage;
    v1::DiskUsage { log, bytes, checkpoint_bytes, hold_cursor, hold_until, uncounted_ms, trimmed_at }
}
