use super::messages::{MAX_HOLDS_BYTES, MAX_MESSAGE_BYTES};
use super::*;

/// An error of each kind, in the order of the table.
pub(crate) fn one_of_each_kind() -> Vec<v1::Error> {
    let peer = |node: u64| v1::Peer { node, address: format!("127.0.0.1:700{node}") };
    let range = OffsetRange::new(Offset::new(5), Offset::new(9));
    let producer = ProducerId::new(7);
    let node = NodeId::new(4);
    let errors = vec![
        v1::Error::not_leader(Some(peer(2)), vec![peer(1), peer(2)]),
        v1::Error::unknown_log("orders"),
        v1::Error::log_exists("orders", LogConfig { retention_bytes: Some(1), ..LogConfig::default() }),
        v1::Error::invalid_argument("replicas", "0 is none"),
        crate::batch::BatchError::Empty.into(),
        v1::Error::too_large("max_batch_bytes", 10, 11),
        v1::Error::not_accepted("codecs", "the log takes lz4"),
        v1::Error::overloaded("append_queue_bytes", 10),
        v1::Error::no_space(node, 10, 11, Vec::new()),
        v1::Error::out_of_range(Offset::ZERO, range),
        v1::Error::too_few_nodes(5, 3),
        v1::Error::unknown_producer(producer),
        v1::Error::producer_fenced(producer, ProducerEpoch::new(2)),
        v1::Error::transaction_refused(v1::transaction_refused::Reason::Fenced),
        v1::Error::out_of_sequence(producer, Sequence::new(3), Sequence::new(5)),
        v1::Error::fenced(WriterEpoch::new(3), "db-2"),
        v1::Error::epoch_ahead(WriterEpoch::new(3)),
        v1::Error::epoch_mismatch(WriterEpoch::new(3), "db-2"),
        v1::Error::writer_required(),
        v1::Error::offset_mismatch(Offset::new(9)),
        v1::Error::cursor_refused("c", Reason::Fenced(v1::CursorFenced { generation: 4 })),
        v1::Error::unknown_reader_group("billing"),
        v1::Error::unknown_reader_member("billing", 3),
        v1::Error::other_pattern("billing", "orders/*"),
        v1::Error::no_matching_logs("orders/*"),
        v1::Error::outcome_unknown("the leader was lost"),
        v1::Error::unavailable("no leader"),
        v1::Error::damaged(node, "entry 7 fails its checksum"),
        v1::Error::records_lost(OffsetRange::new(Offset::new(5), Offset::new(9))),
        v1::Error::no_such_replica(node, vec![peer(1)]),
        v1::Error::too_stale(v1::TooStale { node: 4, age_ms: Some(9), ..v1::TooStale::default() }),
        v1::Error::not_yet_applied(node, Offset::new(9), Offset::new(5)),
        v1::Error::records_held(vec![v1::Hold::default()]),
        v1::Error::checkpoint_refused(CheckpointId::new(3), v1::checkpoint_refused::Reason::Gone, "it was deleted"),
        v1::Error::other_cluster(node, ClusterId::new(7), ClusterId::new(8), false),
        v1::Error::unauthenticated("wrong secret"),
        v1::Error::permission_denied(v1::PermissionDenied::default(), "no permission"),
        v1::Error::throttled("connections", 4, 1_000),
        v1::Error::quota_exceeded("logs", 4),
        v1::Error::unknown_user("billing"),
        v1::Error::user_exists("billing"),
        v1::Error::upgrade_blocked(ClusterLevel::new(2), &[node], &[NodeId::new(5)]),
        v1::Error::level_too_low("queues", ClusterLevel::FIRST, ClusterLevel::QUEUES),
        v1::Error::queue_refused("default", v1::queue_refused::Reason::UnknownQueue, "there is none"),
    ];
    let named: Vec<&str> = errors.iter().filter_map(|error| Some(error.kind.as_ref()?.refusal().name)).collect();
    assert_eq!(named, NAMES, "an error of each kind");
    errors
}

#[test]
fn retryable_refusals_have_a_retryable_grpc_status() {
    for refusal in one_of_each_kind().iter().filter_map(|error| error.kind.as_ref()).map(Kind::refusal) {
        assert_eq!(refusal.retry == Retry::Later, refusal.status == Code::ResourceExhausted, "{refusal:?}");
        assert_eq!(refusal.changed == Changed::Unknown, refusal.status == Code::Unknown, "{refusal:?}");
    }
}

#[test]
fn error_outside_of_the_range_names_the_nearest_offset() {
    let range = OffsetRange::new(Offset::new(5), Offset::new(9));
    let below = v1::Error::out_of_range(Offset::new(2), range);
    assert_eq!(below.message, "offset 2 is below the log's start, which is 5");
    let above = v1::Error::out_of_range(Offset::new(12), range);
    assert_eq!(above.message, "offset 12 is above the log's end, which is 9");
}

#[test]
fn holds_beyond_the_size_of_a_header_are_only_counted() {
    let hold = |n: u64| v1::Hold { cursor: format!("{n:0256}"), offset: n, until: i64::MAX, owner: String::new() };
    let error = v1::Error::records_held((0..100).map(hold).collect());
    let Some(Kind::RecordsHeld(refused)) = &error.kind else { panic!("{error:?}") };
    assert!((10..20).contains(&refused.holds.len()), "{}", refused.holds.len());
    assert_eq!(refused.holds.len() as u64 + refused.more, 100);
    assert!(tonic::Status::from(error).details().len() < MAX_HOLDS_BYTES + 2 * MAX_MESSAGE_BYTES);
    let few = v1::Error::records_held((0..5).map(hold).collect());
    assert!(matches!(few.kind, Some(Kind::RecordsHeld(refused)) if refused.holds.len() == 5 && refused.more == 0));
}

#[test]
fn long_messages_are_shortened_between_characters() {
    let status = tonic::Status::from(v1::Error::unavailable("é".repeat(100_000)));
    assert!(status.message().len() <= MAX_MESSAGE_BYTES + '…'.len_utf8());
    assert!(status.details().len() < 4 * MAX_MESSAGE_BYTES);
}

#[test]
fn client_that_lacks_a_kind_finds_its_retry_and_its_effect() {
    for error in one_of_each_kind() {
        let refusal = error.kind.as_ref().expect("has a kind").refusal();
        let as_decoded_earlier = v1::Error { kind: None, ..error };
        assert_eq!(as_decoded_earlier.helpful_retry(), refusal.retry, "{}", refusal.name);
        assert_eq!(as_decoded_earlier.effect(), refusal.changed, "{}", refusal.name);
    }
}

#[test]
fn error_that_states_nothing_is_not_retried_and_may_have_changed_something() {
    let error = v1::Error::default();
    assert_eq!(error.helpful_retry(), Retry::Never);
    assert_eq!(error.effect(), Changed::Unknown);
}
