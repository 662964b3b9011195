//! Tests of batches with a condition (a writer epoch or an expected end): effects of refusals on
//! them and on other batches.
//!
//! A *loose* copy, in names of tests, is unconfirmed: it was sent and not answered, and may still
//! arrive.

use quipu_protocol::batch::{BatchBuilder, BatchHeader, Compression};
use quipu_protocol::{LogId, ProducerEpoch, ProducerId, Sequence, Timestamp, WriterEpoch, v1};

use super::*;
use crate::AppendId;
use crate::cluster::Refusal;

const ID: ProducerId = ProducerId::new(7);
/// The first id that is set stays.
const LOG: LogId = LogId::new(5);
const NOW: Duration = Duration::ZERO;

type Outcome = oneshot::Receiver<Result<OffsetRange, AppendError>>;

fn queue_of(config: ProducerConfig) -> SendQueue {
    let mut queue = SendQueue::new("orders".parse().expect("a name"), config);
    queue.set_log_id(LOG);
    queue.set_log_id(LogId::new(99));
    queue.set_producer_id(ID);
    queue
}

fn queue() -> SendQueue {
    queue_of(ProducerConfig { writer_epoch: Some(WriterEpoch::new(1)), ..ProducerConfig::default() })
}

fn plain_queue() -> SendQueue {
    let config = ProducerConfig { idempotent: false, ..ProducerConfig::default() };
    SendQueue::new("orders".parse().expect("a name"), config)
}

fn take(queue: &mut SendQueue, records: u32, expected_end: Option<u64>) -> Outcome {
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in 0..records {
        builder.push(&Record::new(Timestamp::new(0), Bytes::from_static(b"a"))).expect("fits");
    }
    let (waiter, outcome) = oneshot::channel();
    let batch = builder.finish(None).expect("not empty");
    let expected_end = expected_end.map(Offset::new);
    queue.push_batch(
        EncodedAppend { bytes: batch, count: records, expected_end, cursors: Bytes::new() },
        1,
        waiter,
        NOW,
    );
    outcome
}

/// Sends all batches that may be sent now. Returns the request, epoch, sequence and expected end of
/// each.
fn sent(queue: &mut SendQueue) -> Vec<(u64, i16, i32, Option<u64>)> {
    let next = || match queue.next(NOW) {
        Next::Request { request, batch, expected_end, .. } => {
            let producer = BatchHeader::parse(&batch).expect("sound").producer;
            let stamp = producer.map_or((0, 0), |producer| (producer.epoch.get(), producer.sequence.get()));
            Some((request, stamp.0, stamp.1, expected_end.map(Offset::get)))
        }
        _ => None,
    };
    std::iter::from_fn(next).collect()
}

fn refuse(queue: &mut SendQueue, request: u64, error: v1::Error) {
    let refusal = Refusal { address: String::new(), error };
    queue.on_refused(request, &refusal, NOW).expect("nobody else has the producer's id");
}

fn land(queue: &mut SendQueue, request: u64, start: u64, end: u64) {
    let range = OffsetRange::new(Offset::new(start), Offset::new(end));
    queue.on_appended(request, range, NOW).expect("a true answer");
}

fn fenced() -> v1::Error {
    v1::Error::fenced(WriterEpoch::new(2), "db-2")
}

fn ends_at(end: u64) -> v1::Error {
    v1::Error::offset_mismatch(Offset::new(end))
}

#[track_caller]
fn result_of(outcome: &mut Outcome) -> Result<OffsetRange, AppendError> {
    outcome.try_recv().expect("it is completed")
}

#[track_caller]
fn is_fenced(outcome: &mut Outcome) {
    match result_of(outcome) {
        Err(error @ AppendError::WriterFenced { current, .. }) => {
            assert_eq!(current, WriterEpoch::new(2));
            assert!(error.has_no_side_effects() && !error.is_retryable(), "{error:?}");
        }
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn is_mismatch(outcome: &mut Outcome, expected: u64, end: u64) {
    match result_of(outcome) {
        Err(error @ AppendError::OffsetMismatch { .. }) => {
            assert!(error.has_no_side_effects() && !error.is_retryable(), "{error:?}");
            assert_eq!(error.to_string(), format!("the log ends at {end}, and not at {expected}"));
        }
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn is_unknown(outcome: &mut Outcome, sequence: i32) {
    match result_of(outcome) {
        Err(AppendError::OutcomeUnknown { append, .. }) => {
            let (epoch, sequence) = (ProducerEpoch::new(0), Sequence::new(sequence));
            assert_eq!(append, Some(AppendId { log: Some(LOG), producer: ID, epoch, sequence }));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn fenced_batch_does_not_fail_the_batches_around_it() {
    let mut queue = queue();
    let [mut first, mut second, mut third] = [2, 1, 1].map(|records| take(&mut queue, records, None));
    assert_eq!(sent(&mut queue), [(1, 0, 0, None), (2, 0, 2, None), (3, 0, 3, None)]);
    // The fence comes between the first and the second; answers come late.
    refuse(&mut queue, 2, fenced());
    is_fenced(&mut second);
    assert_eq!(sent(&mut queue), [], "nothing passes a gap before its predecessors are answered");
    land(&mut queue, 1, 0, 2);
    assert_eq!(result_of(&mut first).expect("it came before the fence").end(), Offset::new(2));
    // Later batches continue in the next epoch, and are fenced there.
    assert_eq!(sent(&mut queue), [(4, 1, 0, None)]);
    refuse(&mut queue, 3, fenced());
    third.try_recv().expect_err("a late answer is ignored");
    refuse(&mut queue, 4, fenced());
    is_fenced(&mut third);
    assert!(queue.is_empty());
}

#[test]
fn fence_is_a_definite_failure_even_with_a_copy_in_flight() {
    let mut queue = queue();
    let mut outcome = take(&mut queue, 1, None);
    assert_eq!(sent(&mut queue), [(1, 0, 0, None)]);
    queue.stream_ended(NOW);
    assert_eq!(sent(&mut queue), [(2, 0, 0, None)]);
    refuse(&mut queue, 2, fenced());
    is_fenced(&mut outcome);
}

#[test]
fn end_after_the_expected_one_is_a_definite_failure_even_with_a_copy_in_flight() {
    let mut queue = queue();
    let mut outcome = take(&mut queue, 1, Some(5));
    assert_eq!(sent(&mut queue), [(1, 0, 0, Some(5))]);
    queue.stream_ended(NOW);
    assert_eq!(sent(&mut queue), [(2, 0, 0, Some(5))], "the same append, the same end");
    refuse(&mut queue, 2, ends_at(6));
    is_mismatch(&mut outcome, 5, 6);
}

#[test]
fn end_before_the_expected_one_is_an_unknown_outcome_with_a_copy_in_flight() {
    let mut queue = queue();
    let mut outcome = take(&mut queue, 1, Some(5));
    sent(&mut queue);
    queue.stream_ended(NOW);
    sent(&mut queue);
    // The other copy may arrive when the log ends there.
    refuse(&mut queue, 2, ends_at(4));
    is_unknown(&mut outcome, 0);

    let mut outcome = take(&mut queue, 1, Some(5));
    let [(request, 1, 0, Some(5))] = sent(&mut queue)[..] else { panic!("it goes on in the next epoch") };
    refuse(&mut queue, request, ends_at(4));
    is_mismatch(&mut outcome, 5, 4);
}

#[test]
fn epoch_below_the_batchs_own_is_an_unknown_outcome_with_a_copy_in_flight() {
    let ahead = || v1::Error::epoch_ahead(WriterEpoch::new(0));
    let mut queue = queue();
    let mut outcome = take(&mut queue, 1, None);
    sent(&mut queue);
    queue.stream_ended(NOW);
    sent(&mut queue);
    refuse(&mut queue, 2, ahead());
    is_unknown(&mut outcome, 0);

    let mut outcome = take(&mut queue, 1, None);
    let [(request, ..)] = sent(&mut queue)[..] else { panic!("one request") };
    refuse(&mut queue, request, ahead());
    assert!(
        matches!(result_of(&mut outcome), Err(AppendError::EpochAhead { current }) if current == WriterEpoch::new(0))
    );
}

#[test]
fn conditional_batch_that_overtook_another_one_is_sent_again_after_it() {
    let mut queue = queue();
    let [mut first, mut second] = [0, 1].map(|end| take(&mut queue, 1, Some(end)));
    assert_eq!(sent(&mut queue), [(1, 0, 0, Some(0)), (2, 0, 1, Some(1))]);
    queue.on_declined(1, false, NOW);
    refuse(&mut queue, 2, ends_at(0));
    second.try_recv().expect_err("its outcome depends on the first");
    assert!(queue.wants_new_stream());
    queue.stream_ended(NOW);
    assert_eq!(sent(&mut queue), [(3, 0, 0, Some(0)), (4, 0, 1, Some(1))]);
    land(&mut queue, 3, 0, 1);
    land(&mut queue, 4, 1, 2);
    result_of(&mut first).expect("landed");
    result_of(&mut second).expect("landed");
}

#[test]
fn conditional_batches_after_a_failed_one_fail_by_their_own_conditions() {
    let mut queue = queue();
    let mut outcomes = [5, 6, 7].map(|end| take(&mut queue, 1, Some(end)));
    assert_eq!(sent(&mut queue).len(), 3);
    for request in 1..=3 {
        refuse(&mut queue, request, ends_at(9));
    }
    is_mismatch(&mut outcomes[0], 5, 9);
    // The others are sent again, in an epoch in which they could be appended.
    while let Some(&(request, ..)) = sent(&mut queue).first() {
        refuse(&mut queue, request, ends_at(9));
    }
    is_mismatch(&mut outcomes[1], 6, 9);
    is_mismatch(&mut outcomes[2], 7, 9);
    assert!(queue.is_empty());
}

fn elsewhere() -> v1::Error {
    use v1::cursor_refused::Reason;
    v1::Error::cursor_refused("in", Reason::Mismatch(v1::CursorMismatch { position: Some(7), of: 3 }))
}

#[track_caller]
fn is_refused_by_its_cursor(outcome: &mut Outcome) {
    match result_of(outcome) {
        Err(error @ AppendError::CursorRefused { .. }) => {
            assert!(error.has_no_side_effects() && !error.is_retryable(), "{error:?}");
            assert_eq!(error.to_string(), "cursor in: it is at 7, and not where it was expected to be");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn refused_cursor_commit_is_a_definite_failure_unless_a_copy_is_in_flight() {
    let mut queue = queue();
    let mut outcome = take(&mut queue, 1, None);
    sent(&mut queue);
    refuse(&mut queue, 1, elsewhere());
    is_refused_by_its_cursor(&mut outcome);

    let mut outcome = take(&mut queue, 1, None);
    assert_eq!(sent(&mut queue), [(2, 1, 0, None)]);
    queue.stream_ended(NOW);
    sent(&mut queue);
    // The cursor may reach the position that the other copy expects.
    refuse(&mut queue, 3, elsewhere());
    assert!(matches!(result_of(&mut outcome), Err(AppendError::OutcomeUnknown { .. })));
}

#[test]
fn append_whose_cursor_position_depends_on_the_previous_one_is_sent_again_after_it() {
    let mut queue = queue();
    let [mut first, mut second] = [0, 1].map(|_| take(&mut queue, 1, None));
    assert_eq!(sent(&mut queue).len(), 2);
    queue.on_declined(1, false, NOW);
    refuse(&mut queue, 2, elsewhere());
    second.try_recv().expect_err("its outcome depends on the first");
    assert!(queue.wants_new_stream());
    queue.stream_ended(NOW);
    assert_eq!(sent(&mut queue), [(3, 0, 0, None), (4, 0, 1, None)]);
    land(&mut queue, 3, 0, 1);
    refuse(&mut queue, 4, elsewhere());
    result_of(&mut first).expect("landed");
    is_refused_by_its_cursor(&mut second);
}

#[test]
fn retried_batch_carries_its_cursor_commits_each_time() {
    let mut queue = queue();
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&Record::new(Timestamp::new(0), Bytes::from_static(b"a"))).expect("fits");
    let (waiter, _outcome) = oneshot::channel();
    let commit = v1::CursorCommit { cursor: "in".to_owned(), position: 7, ..v1::CursorCommit::default() };
    let commits = v1::CarriedCommits::encoded(vec![commit]);
    let batch = builder.finish(None).expect("not empty");
    let append = EncodedAppend { bytes: batch, count: 1, expected_end: None, cursors: commits.clone() };
    queue.push_batch(append, 1, waiter, NOW);
    for _ in 0..2 {
        let Next::Request { cursors, .. } = queue.next(NOW) else { panic!("it is sent") };
        assert_eq!(cursors, commits);
        queue.stream_ended(NOW);
    }
}

#[test]
fn error_for_an_unknown_outcome_identifies_the_append() {
    let mut queue = queue();
    let [mut first, mut second, mut third] = [2, 3, 1].map(|records| take(&mut queue, records, None));
    assert_eq!(sent(&mut queue).len(), 3);
    queue.expire(ProducerConfig::default().delivery_timeout);
    is_unknown(&mut first, 0);
    is_unknown(&mut second, 2);
    is_unknown(&mut third, 5);
}

#[test]
fn refused_batch_with_a_copy_in_flight_does_not_fail_earlier_ones() {
    let mut queue = queue();
    let [mut first, mut second] = [1; 2].map(|records| take(&mut queue, records, None));
    assert_eq!(sent(&mut queue).len(), 2);
    queue.stream_ended(NOW);
    assert_eq!(sent(&mut queue), [(3, 0, 0, None), (4, 0, 1, None)]);
    refuse(&mut queue, 4, too_large(70));
    first.try_recv().expect_err("the log has not answered");
    land(&mut queue, 3, 0, 1);
    result_of(&mut first).expect("landed");
    assert!(queue.wants_new_stream());
    queue.stream_ended(NOW);
    assert_eq!(sent(&mut queue), [(5, 0, 1, None)]);
    refuse(&mut queue, 5, too_large(70));
    is_unknown(&mut second, 1);
}

#[test]
fn append_without_idempotence_has_no_id_and_fails_at_once_at_a_wrong_end() {
    let mut queue = plain_queue();
    let [mut first, mut second] = [0, 9].map(|end| take(&mut queue, 1, Some(end)));
    assert_eq!(sent(&mut queue).len(), 2);
    refuse(&mut queue, 2, ends_at(1));
    is_mismatch(&mut second, 9, 1);
    queue.stream_ended(NOW);
    assert!(matches!(result_of(&mut first), Err(AppendError::OutcomeUnknown { append: None, .. })));
}

#[test]
fn batch_on_a_refused_stream_was_not_stored() {
    for mut queue in [queue(), plain_queue()] {
        let mut batch = take(&mut queue, 1, None);
        assert_eq!(sent(&mut queue).len(), 1);
        queue.stream_refused();
        queue.stream_ended(NOW);
        queue.fail_all(&AppendError::Refused { message: "another cluster".to_owned() }, NOW);
        assert!(matches!(result_of(&mut batch), Err(AppendError::Refused { .. })));
    }
}

#[test]
fn no_batch_after_a_failed_one_was_stored() {
    let mut queue = queue();
    let mut outcomes = [1; 3].map(|records| take(&mut queue, records, None));
    assert_eq!(sent(&mut queue).len(), 3);
    // The answers to the others are not waited for.
    queue.on_declined(1, false, NOW);
    queue.stream_ended(NOW);
    queue.fail_unknown_log(NOW);
    for outcome in &mut outcomes {
        assert!(matches!(result_of(outcome), Err(AppendError::UnknownLog { .. })));
    }
}

fn too_large(limit: u64) -> v1::Error {
    v1::Error::too_large("max_batch_bytes", limit, 9_999)
}

/// Sends this many records of 100 bytes as one batch. Returns the outcomes of the records.
fn send(queue: &mut SendQueue, records: u32) -> Vec<oneshot::Receiver<Result<Offset, AppendError>>> {
    let send = |_| {
        let (waiter, outcome) = oneshot::channel();
        let record = Record::new(Timestamp::new(0), Bytes::from(vec![0; 100]));
        queue.push_record(&record, 200, waiter, NOW).expect("fits");
        outcome
    };
    let outcomes = (0..records).map(send).collect();
    queue.close_open_batch();
    outcomes
}

#[test]
fn too_large_open_batch_is_split_and_keeps_its_order() {
    let mut queue = queue();
    let mut before = take(&mut queue, 1, None);
    let (large, small) = (send(&mut queue, 5), send(&mut queue, 2));
    let outcomes = large.into_iter().chain(small);
    assert_eq!(sent(&mut queue), [(1, 0, 0, None), (2, 0, 1, None), (3, 0, 6, None)]);
    // Nothing is split while the batch before it may still fail.
    refuse(&mut queue, 2, too_large(400));
    assert!(sent(&mut queue).is_empty());
    land(&mut queue, 1, 0, 1);
    result_of(&mut before).expect("landed");
    assert!(queue.wants_new_stream());
    queue.stream_ended(NOW);
    assert_eq!(sent(&mut queue), [(4, 0, 1, None), (5, 0, 6, None)]);
    refuse(&mut queue, 4, too_large(400));
    // Three records of 100 bytes fit into 400.
    assert_eq!(sent(&mut queue), [(6, 1, 0, None), (7, 1, 3, None), (8, 1, 5, None)]);
    refuse(&mut queue, 5, v1::Error::out_of_sequence(ID, Sequence::new(1), Sequence::new(6)));
    for (request, start, end) in [(6, 1, 4), (7, 4, 6), (8, 6, 8)] {
        land(&mut queue, request, start, end);
    }
    assert!(queue.is_empty());
    assert_eq!(queue.take_freed(), 1 + 7 * 200, "all buffer space is released");
    for (offset, mut outcome) in (1..).zip(outcomes) {
        assert_eq!(outcome.try_recv().expect("it is completed").expect("landed"), Offset::new(offset));
    }
    // From here on no larger batch is made.
    let _outcomes = send(&mut queue, 4);
    assert_eq!(sent(&mut queue), [(9, 1, 7, None), (10, 1, 10, None)]);
}

#[test]
fn batch_is_split_and_sent_again_even_if_a_later_one_failed() {
    let mut queue = queue();
    let mut before = take(&mut queue, 1, None);
    let (large, mut single) = (send(&mut queue, 2), send(&mut queue, 1));
    assert_eq!(sent(&mut queue).len(), 3);
    refuse(&mut queue, 2, too_large(170));
    refuse(&mut queue, 3, too_large(70));
    assert!(matches!(single[0].try_recv().expect("it is completed"), Err(AppendError::TooLarge { .. })));
    queue.on_declined(1, false, NOW);
    queue.stream_ended(NOW);
    assert_eq!(sent(&mut queue), [(4, 0, 0, None), (5, 0, 1, None)], "another node leads");
    refuse(&mut queue, 5, too_large(170));
    land(&mut queue, 4, 0, 1);
    result_of(&mut before).expect("landed");
    assert!(queue.wants_new_stream(), "nothing else is under way");
    queue.stream_ended(NOW);
    assert_eq!(sent(&mut queue), [(6, 0, 1, None)]);
    refuse(&mut queue, 6, too_large(170));
    assert_eq!(sent(&mut queue), [(7, 1, 0, None), (8, 1, 1, None)]);
    for (request, offset) in [(7, 1), (8, 2)] {
        land(&mut queue, request, offset, offset + 1);
    }
    assert!(
        large.into_iter().all(|mut outcome| outcome.try_recv().expect("it is completed").is_ok()) && queue.is_empty()
    );
}

#[test]
fn explicit_batch_or_single_record_is_never_split() {
    let mut queue = queue();
    let mut whole = take(&mut queue, 3, None);
    let mut single = send(&mut queue, 1);
    sent(&mut queue);
    refuse(&mut queue, 1, too_large(70));
    assert!(matches!(result_of(&mut whole), Err(AppendError::TooLarge { limit: 70, .. })));
    assert_eq!(sent(&mut queue), [(3, 1, 0, None)]);
    refuse(&mut queue, 3, too_large(70));
    let refused = single[0].try_recv().expect("it is completed");
    assert!(matches!(refused, Err(AppendError::TooLarge { limit: 70, .. })));
    assert!(queue.is_empty());
}

#[test]
fn without_idempotence_only_the_refused_batch_is_split() {
    let mut queue = plain_queue();
    let (first, second) = (send(&mut queue, 2), send(&mut queue, 2));
    assert_eq!(sent(&mut queue).len(), 2);
    refuse(&mut queue, 1, too_large(200));
    assert_eq!(sent(&mut queue).len(), 2, "one batch for each record of the first one");
    for (request, start, end) in [(2, 0, 2), (3, 2, 3), (4, 3, 4)] {
        land(&mut queue, request, start, end);
    }
    let offsets = first
        .into_iter()
        .chain(second)
        .map(|mut receiver| receiver.try_recv().expect("it is completed").expect("landed").get());
    assert_eq!(offsets.collect::<Vec<_>>(), [2, 3, 0, 1]);
    assert!(queue.is_empty());
}

#[test]
fn flush_waits_for_all_parts_of_a_split_batch() {
    let mut queue = plain_queue();
    let _first = send(&mut queue, 2);
    let mut flushed = queue.flush().expect("a batch waits");
    let _second = send(&mut queue, 2);
    assert_eq!(sent(&mut queue).len(), 2);
    refuse(&mut queue, 1, too_large(200));
    flushed.try_recv().expect_err("the first records are to be sent again");
    refuse(&mut queue, 2, too_large(200));
    assert_eq!(sent(&mut queue).len(), 4);
    // The first records go first again.
    land(&mut queue, 3, 0, 1);
    flushed.try_recv().expect_err("the second record has no answer");
    land(&mut queue, 4, 1, 2);
    flushed.try_recv().expect("both have");
}

#[test]
fn gapless_producer_ends_at_its_first_failure_after_completing_earlier_batches() {
    let mut queue = queue_of(ProducerConfig { gapless: true, ..ProducerConfig::default() });
    let [mut first, mut second, mut third, mut fourth] = [1; 4].map(|records| take(&mut queue, records, None));
    assert_eq!(sent(&mut queue).len(), 4);
    refuse(&mut queue, 2, v1::Error::too_large("max_batch_bytes", 1, 2));
    assert!(matches!(result_of(&mut second), Err(AppendError::TooLarge { .. })));
    for follower in [&mut third, &mut fourth] {
        assert!(matches!(result_of(follower), Err(AppendError::NotSent(SendError::EarlierFailure))));
    }
    assert!(queue.is_stopped(), "no more records are accepted");
    // The one before goes on, over a lost stream.
    queue.stream_ended(NOW);
    let [(request, 0, 0, None)] = sent(&mut queue)[..] else { panic!("the first batch alone is sent again") };
    land(&mut queue, request, 0, 1);
    assert_eq!(result_of(&mut first).expect("landed").end(), Offset::new(1));
    assert!(queue.is_empty());
    assert_eq!(sent(&mut queue), []);
}

#[test]
fn outcome_of_a_refused_batch_is_known_even_if_another_node_was_asked_first() {
    for gapless in [false, true] {
        let mut queue = queue_of(ProducerConfig { gapless, ..ProducerConfig::default() });
        let [mut first, mut second, mut third] = [1; 3].map(|records| take(&mut queue, records, None));
        queue.stream_begins(NOW);
        assert_eq!(sent(&mut queue), [(1, 0, 0, None)], "the node may not lead");
        queue.on_declined(1, false, NOW);
        assert!(queue.wants_new_stream());
        queue.stream_ended(NOW);
        queue.stream_begins(NOW);
        assert_eq!(sent(&mut queue), [(2, 0, 0, None)]);
        assert!(!queue.may_send());
        land(&mut queue, 2, 0, 1);
        result_of(&mut first).expect("landed");
        assert!(queue.may_send());
        assert_eq!(sent(&mut queue), [(3, 0, 1, None), (4, 0, 2, None)]);
        refuse(&mut queue, 3, too_large(70));
        assert!(matches!(result_of(&mut second), Err(AppendError::TooLarge { .. })));
        if gapless {
            assert!(matches!(result_of(&mut third), Err(AppendError::NotSent(SendError::EarlierFailure))));
        } else {
            assert_eq!(sent(&mut queue), [(5, 1, 0, None)], "it goes on in the next epoch");
            land(&mut queue, 5, 1, 2);
            result_of(&mut third).expect("landed");
        }
    }
}

#[test]
fn gapless_producer_appends_all_records_before_a_refused_timestamp() {
    let mut queue = queue_of(ProducerConfig { gapless: true, ..ProducerConfig::default() });
    let refused = || v1::Error::not_accepted("max_timestamp_after_ms", "a record's timestamp is 9");
    // The timestamp of the third of four records is refused.
    let outcomes = send(&mut queue, 4);
    assert_eq!(sent(&mut queue), [(1, 0, 0, None)]);
    refuse(&mut queue, 1, refused());
    assert_eq!(sent(&mut queue), [(2, 1, 0, None), (3, 1, 2, None)]);
    refuse(&mut queue, 3, refused());
    land(&mut queue, 2, 0, 2);
    assert!(queue.wants_new_stream());
    queue.stream_ended(NOW);
    assert_eq!(sent(&mut queue), [(4, 1, 2, None)]);
    refuse(&mut queue, 4, refused());
    assert_eq!(sent(&mut queue), [(5, 2, 0, None), (6, 2, 1, None)]);
    refuse(&mut queue, 5, refused());

    let outcomes: Vec<_> =
        outcomes.into_iter().map(|mut outcome| outcome.try_recv().expect("it is completed")).collect();
    let [Ok(first), Ok(second), Err(third), Err(fourth)] = &outcomes[..] else { panic!("{outcomes:?}") };
    assert_eq!((first.get(), second.get()), (0, 1));
    assert!(matches!(third, AppendError::NotAccepted { .. }), "{third}");
    assert!(matches!(fourth, AppendError::NotSent(SendError::EarlierFailure)), "{fourth}");
    assert!(queue.is_empty());
}
