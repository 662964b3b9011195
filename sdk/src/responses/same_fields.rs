//! Conversion of the messages whose public types have the same fields.

use std::time::Duration;

use quipu_protocol::v1;

use crate::wire::FromMessage;
use crate::{
    ActivitySample, ArchiveStatus, ArchiveSummary, BackupReport, ChangedTopicDefaults, ConsumedPartition,
    ConsumerDescription, ConsumerGroupState, ConsumerGroupSummary, Detour, DiskAccount, GroupProblem, GroupProblems,
    InspectedCheckpoint, InspectedCursor, InspectedNode, JournalCounters, KafkaListener, KeyCompaction, LogContent,
    LostObject, LostRecords, LowSpace, Move, NodeBalance, NodeLoad, NodePhase, NodePlacement, PlacementPolicy,
    RebalanceGoal, RebalancePlan, RebalanceStep, RefusedTopic, ServiceCounters, TopicDefault, TransactionDescription,
    TransactionHolder, TransactionState,
};

/// Implements [`FromMessage`] for structs, field by field. In `durations`, `age: from_millis(age_ms)` converts the
/// message's number `age_ms` into the duration `age`. The lists in `empty` are left to a conversion that can fail.
macro_rules! structs {
    ($(
        $public:ident from $message:ident { $($field:ident),* }
        $(durations { $($duration:ident: $from_unit:ident($number:ident)),* })?
        $(empty { $($empty:ident),* })?;
    )*) => {$(
        impl FromMessage<v1::$message> for $public {
            fn of(message: v1::$message) -> Self {
                Self {
                    $($($duration: Duration::$from_unit(message.$number),)*)?
                    $($($empty: Vec::new(),)*)?
                    $($field: FromMessage::of(message.$field),)*
                }
            }
        }
    )*};
}

/// Implements [`FromMessage`] for enums, variant by variant. A message holds an enum as a number. One that a later
/// release has added becomes `Unknown`, whereas the message's own method would return the default variant.
macro_rules! enums {
    ($($public:ident from $message:ty { $($variant:ident),* };)*) => {$(
        impl FromMessage<i32> for $public {
            fn of(number: i32) -> Self {
                match <$message>::try_from(number) {
                    $(Ok(<$message>::$variant) => Self::$variant,)*
                    Err(_) => Self::Unknown,
                }
            }
        }
    )*};
}

structs! {
    ActivitySample from ActivitySample { at, records, bytes, fsyncs }
        durations { p99: from_micros(p99_micros), fsync_time: from_millis(fsync_ms) };
    ArchiveStatus from ArchiveStatus {
        has_store, upload_lag_bytes, compaction_lag_bytes, failing_logs, failing_log, failure, keys, store_problem,
        lost_offsets, lost
    };
    ArchiveSummary from ArchiveSummary { end, local_bytes, stored_bytes, compaction };
    BackupReport from BackupReport { id, store, pattern, created_at, logs, bytes };
    ChangedTopicDefaults from TopicDefaultsChanged { changed, shortened, shortened_count };
    ConsumedPartition from ConsumedPartition { topic, partition, offset, end, lag, member };
    ConsumerDescription from ConsumerDescription { member, instance, client, host };
    ConsumerGroupSummary from ConsumerGroupSummary {
        group, protocol_type, generation, members, partitions, lag, owner, is_server_assigned, pending_producers,
        state
    };
    Detour from Detour { peer, relay };
    DiskAccount from DiskAccount {
        records, checkpoints, reclaimable, reserved, metadata, other_files, free, needed_for_uploads
    };
    GroupProblem from GroupProblem { name, reason, group, votes };
    GroupProblems from GroupProblems { count, first };
    InspectedCheckpoint from Checkpoint { id, offset, bytes, created_at };
    InspectedCursor from InspectedCursor { name, position, committed_at, held_until, held_bytes };
    InspectedNode from InspectNodeResponse {
        settings, activity, backups, refused_topics, kafka_listeners, provider_failure
    };
    JournalCounters from JournalCounters {
        commits, fsyncs, payload_bytes, written_bytes, prepared_bytes, metadata_bytes
    };
    KafkaListener from KafkaListener {
        name, advertised, protocol, allows_tls12, anonymous_user, mapping_rules, has_client_authorities,
        certificate_expires_at, certificate_lacks_host
    };
    KeyCompaction from KeyCompaction { gaps_end, compacted_end, tombstones_from };
    LogContent from LogContent {
        id, node, applied_index, is_awake, start, end, stable_end, newest, bytes, cursors, checkpoints, writer,
        writer_epoch
    } durations { age: from_millis(age_ms) } empty { queues };
    LostObject from LostObject { start, kept_from, end, is_damaged };
    LostRecords from LostRecords { log, start, end };
    LowSpace from LowSpace { free_bytes, needed_bytes };
    Move from Move { name, group, revision, from, to, is_cancelled, bytes, copied_bytes, obstacle }
        durations { elapsed: from_millis(elapsed_ms) };
    NodeBalance from NodeBalance { id, before, after };
    NodeLoad from NodeLoad { replicas, leaders, bytes };
    NodePlacement from NodePlacement {
        id, address, is_reachable, replicas, is_catalog_voter, zone, leaders, is_dead, bytes, phase
    };
    PlacementPolicy from PlacementPolicy { restore_after_ms, balance_after_ms, copy_rate, busy_copy_rate_per_core };
    RebalancePlan from RebalancePlan { steps, nodes, is_running, obstacle, pending };
    RebalanceStep from RebalanceStep { log, from, to, bytes, goal };
    RefusedTopic from RefusedTopic { topic, reason };
    TopicDefault from TopicDefault { name, value, is_set };
    ServiceCounters from ServiceCounters {
        appends, appended_records, appended_bytes, append_errors, reads, read_batches, read_bytes
    };
    TransactionDescription from TransactionDescription { transactional_id, producer, number, owner, logs, state }
        durations { age: from_millis(age_ms), timeout: from_millis(timeout_ms) };
    TransactionHolder from TransactionalProducer { id, epoch };
}

enums! {
    ConsumerGroupState from v1::ConsumerGroupState { Empty, PreparingRebalance, CompletingRebalance, Stable };
    NodePhase from v1::NodePhase { Active, Draining, Drained, Removing };
    RebalanceGoal from v1::rebalance_step::Goal { Zones, Replicas, Bytes, Leaders };
    TransactionState from v1::TransactionState { Empty, Open, Committing, Aborting, Committed, Aborted };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{WaitingNode, WaitingReason};

    /// A number that no enum has.
    const LATER: i32 = 99;

    #[test]
    fn value_of_a_later_release_gets_no_meaning_of_this_one() {
        let group = ConsumerGroupSummary::of(v1::ConsumerGroupSummary { state: LATER, ..Default::default() });
        assert_eq!(group.state, ConsumerGroupState::Unknown);
        let node = NodePlacement::of(v1::NodePlacement { phase: LATER, ..Default::default() });
        assert_eq!(node.phase, NodePhase::Unknown);
        let step = RebalanceStep::of(v1::RebalanceStep { goal: LATER, ..Default::default() });
        assert_eq!(step.goal, RebalanceGoal::Unknown);
        let transaction = TransactionDescription::of(v1::TransactionDescription { state: LATER, ..Default::default() });
        assert_eq!(transaction.state, TransactionState::Unknown);
        let waiting = WaitingNode::of(v1::WaitingNode { need: LATER, ..Default::default() });
        assert_eq!(waiting.reason, WaitingReason::Unknown);
    }
}
