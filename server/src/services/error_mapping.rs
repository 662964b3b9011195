//! Conversion of the node's errors to those of `quipu.v1`.
//!
//! There is one function for each operation. Each error shows the caller's next step: another node,
//! a later retry, or another request.

use quipu_node::{
    AllocateProducerError, CatalogError, ChangeLogError, CoordinatorLookupError, CreateLogError, LogLookupError,
    RaftNode,
};
use quipu_protocol::batch::Producer;
use quipu_protocol::{CursorName, LogName, NodeAddress, NodeId, Offset, ReplicaId, v1};
use quipu_raft::{BarrierError, StopReason};
use quipu_state::{AppendError, CommandError, CoordinatorError, CoordinatorReplica, CursorError, ReadError};

use super::Shared;

/// Setting that limits the wake-ups of sleeping logs.
const WAKE_UP_LIMIT: &str = "raft.concurrent_wake_ups";

/// Converts the error of a lookup for an operation of the log's leader.
pub(super) fn of_lookup_for_leader(name: &LogName, error: LogLookupError) -> v1::Error {
    match error {
        LogLookupError::Unknown { .. } => v1::Error::unknown_log(name.as_str()),
        LogLookupError::WakeUpsExhausted { limit } => v1::Error::overloaded(WAKE_UP_LIMIT, limit),
        // No other node has a replica to which the client could be referred.
        LogLookupError::Damaged { reason, replicas } | LogLookupError::Starting { reason, replicas }
            if replicas.is_empty() =>
        {
            v1::Error::unavailable(reason)
        }
        LogLookupError::NoReplicaHere { replicas }
        | LogLookupError::Damaged { replicas, .. }
        | LogLookupError::Starting { replicas, .. } => not_leader(None, replicas),
    }
}

/// Converts the error of a lookup for an operation of this node's replica.
pub(super) fn of_lookup_for_replica(shared: &Shared, name: &LogName, error: LogLookupError) -> v1::Error {
    match error {
        LogLookupError::Unknown { .. } => v1::Error::unknown_log(name.as_str()),
        LogLookupError::NoReplicaHere { replicas } => {
            v1::Error::no_such_replica(shared.node_id, replicas.into_iter().map(Into::into).collect())
        }
        LogLookupError::Damaged { reason, .. } => v1::Error::damaged(shared.node_id, reason),
        LogLookupError::Starting { reason, .. } => v1::Error::unavailable(reason),
        LogLookupError::WakeUpsExhausted { limit } => v1::Error::overloaded(WAKE_UP_LIMIT, limit),
    }
}

/// Converts the error of a proposed append, whose outcome may be unknown.
pub(super) fn of_append(node: &RaftNode, log: &LogName, producer: Option<Producer>, error: AppendError) -> v1::Error {
    match (error, producer) {
        (AppendError::Command(error), _) => of_command(node, log, error),
        (AppendError::TooLarge { bound, limit, actual }, _) => v1::Error::too_large(bound, limit, actual),
        (AppendError::Fenced { current, holder }, _) => v1::Error::fenced(current, &holder),
        (AppendError::EpochAhead { current }, _) => v1::Error::epoch_ahead(current),
        (AppendError::WriterRequired, _) => v1::Error::writer_required(),
        (AppendError::OffsetMismatch { end }, _) => v1::Error::offset_mismatch(end),
        (AppendError::CursorRefused { cursor, refusal }, _) => v1::Error::of_cursor(&cursor, refusal),
        (AppendError::ProducerFenced { current }, Some(producer)) => v1::Error::producer_fenced(producer.id, current),
        (AppendError::OutOfSequence { expected }, Some(producer)) => {
            v1::Error::out_of_sequence(producer.id, expected, producer.sequence)
        }
        (AppendError::UnknownProducer, Some(producer)) => v1::Error::unknown_producer(producer.id),
        (AppendError::TooManyProducers { limit }, _) => {
            v1::Error::too_many_producers(limit, AppendError::TooManyProducers { limit })
        }
        (error @ AppendError::NotSearched, _) => v1::Error::outcome_unknown(error),
        (error @ AppendError::TransactionNotOpen, _) => v1::Error::unavailable(error),
        (error @ AppendError::Malformed, _) => v1::Error::invalid_argument("batch", error),
        // The error is about a producer, and the batch names none.
        (error, None) => v1::Error::invalid_argument("batch", error),
    }
}

/// Converts the error of a command to a cursor, whose outcome may be unknown.
pub(super) fn of_cursor(node: &RaftNode, log: &LogName, cursor: &CursorName, error: CursorError) -> v1::Error {
    match error {
        CursorError::Refused(refusal) => v1::Error::of_cursor(cursor.as_str(), refusal),
        CursorError::Command(error) => of_command(node, log, error),
    }
}

/// Converts the error of a command to a log, whose outcome may be unknown.
pub(super) fn of_command(node: &RaftNode, log: &LogName, error: CommandError) -> v1::Error {
    match error {
        CommandError::NotLeader { leader } => of_other_leader(node, log, leader),
        CommandError::Stopped(reason) => of_stopped(node, log, &reason),
        CommandError::Overloaded { bound, limit } => v1::Error::overloaded(bound, limit),
        CommandError::NoSpace { follower: Some(follower), free, bound } => {
            v1::Error::no_space(follower, free, bound, Vec::new())
        }
        CommandError::NoSpace { follower: None, free, bound } => {
            // With access control, the largest logs are not named, because the caller may not be allowed to see them.
            // `quipu status` shows the ones that the caller may see.
            let largest = if node.uses_tls() { Vec::new() } else { node.reports().largest_logs() };
            v1::Error::no_space(node.id(), free, bound, largest.into_iter().map(v1::DiskUsage::of).collect())
        }
        error @ CommandError::Unavailable => v1::Error::unavailable(error),
        error @ CommandError::OutcomeUnknown => v1::Error::outcome_unknown(error),
    }
}

/// Converts the error of a request for the end of a log.
pub(super) fn of_range(node: &RaftNode, log: &LogName, error: BarrierError) -> v1::Error {
    match error {
        BarrierError::NotLeader { leader } => of_other_leader(node, log, leader),
        BarrierError::Stopped(reason) => of_stopped(node, log, &reason),
        error @ BarrierError::Unavailable => v1::Error::unavailable(error),
    }
}

/// Converts the error of a read from this node's replica at `offset`.
pub(super) fn of_read(node: NodeId, offset: Offset, error: ReadError) -> v1::Error {
    match error {
        ReadError::OutOfRange { range } => v1::Error::out_of_range(offset, range),
        ReadError::Overloaded { bound, limit } => v1::Error::overloaded(bound, limit),
        error @ ReadError::Unavailable(_) => {
            tracing::warn!(%error, "a read failed");
            v1::Error::unavailable(error)
        }
        ReadError::Lost { offsets } => v1::Error::records_lost(offsets),
        error @ ReadError::Storage(_) => v1::Error::damaged(node, error),
    }
}

/// Converts the reason why a replica in use has stopped.
pub(super) fn of_stopped(node: &RaftNode, log: &LogName, reason: &StopReason) -> v1::Error {
    tracing::debug!(%log, %reason, "a replica that was in use has stopped");
    not_leader(None, node.replicas_of(log))
}

/// Converts the error of the creation of a log.
pub(super) fn of_create_log(error: CreateLogError) -> v1::Error {
    match error {
        CreateLogError::Refused(error) => error,
        CreateLogError::Catalog(error) => of_catalog(error),
    }
}

/// Converts the error of a change of a log.
pub(super) fn of_change_log(name: &LogName, error: ChangeLogError) -> v1::Error {
    match error {
        ChangeLogError::Unknown { .. } => v1::Error::unknown_log(name.as_str()),
        ChangeLogError::Refused(error) => error,
        ChangeLogError::Catalog(error) => of_catalog(error),
    }
}

/// Converts an error of the catalog. Every request to it may be repeated.
pub(super) fn of_catalog(error: CatalogError) -> v1::Error {
    v1::Error::unavailable(error)
}

/// Converts the error of the allocation of a producer id.
pub(super) fn of_allocate_producer(error: AllocateProducerError) -> v1::Error {
    v1::Error::unavailable(error)
}

fn of_other_leader(node: &RaftNode, log: &LogName, leader: Option<(ReplicaId, NodeId)>) -> v1::Error {
    let leader = leader.and_then(|(_, leader)| node.peer(leader));
    not_leader(leader, node.replicas_of(log))
}

/// Refers the caller to another node: `leader`, or one of `replicas`.
pub(super) fn not_leader(leader: Option<NodeAddress>, replicas: Vec<NodeAddress>) -> v1::Error {
    v1::Error::not_leader(leader.map(Into::into), replicas.into_iter().map(Into::into).collect())
}

/// Converts the error of the lookup of a coordinator. `None` if the cluster has no coordinators yet.
pub(super) fn of_coordinator_lookup(error: CoordinatorLookupError) -> Option<v1::Error> {
    match error {
        CoordinatorLookupError::None => None,
        CoordinatorLookupError::NoReplicaHere { replicas } => Some(not_leader(None, replicas)),
        CoordinatorLookupError::Starting { reason, replicas } if replicas.is_empty() => {
            Some(v1::Error::unavailable(reason))
        }
        CoordinatorLookupError::Starting { replicas, .. } => Some(not_leader(None, replicas)),
    }
}

/// Converts the error of a coordinator. If this node does not lead it, the error refers the client to another node.
pub(super) fn of_coordinator(node: &RaftNode, replica: &CoordinatorReplica, error: CoordinatorError) -> v1::Error {
    let elsewhere = |leader: Option<(ReplicaId, NodeId)>| {
        let leader = leader.and_then(|(_, leader)| node.peer(leader));
        not_leader(leader, node.coordinator_replicas(replica.group().key().group))
    };
    match error {
        CoordinatorError::NotLeader { leader } => elsewhere(leader),
        CoordinatorError::Stopped(_) => elsewhere(None),
        CoordinatorError::Refused(refused) => refused.into(),
        error @ CoordinatorError::OutcomeUnknown => v1::Error::outcome_unknown(error),
        error @ CoordinatorError::Unavailable { .. } => v1::Error::unavailable(error),
    }
}
