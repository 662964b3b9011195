use quipu_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record};
use quipu_protocol::{NodeId, Offset, OffsetRange, ReplicaId};
use quipu_raft::group::ProposeError;
use quipu_raft::types::{BatchOutcome, LogReply};

use super::append_times::AppendTimes;
use super::proposer::{answer, conditions_of};
use super::*;

type Outcome = oneshot::Receiver<Result<Appended, AppendError>>;

const NOW: Duration = Duration::from_secs(100);

/// A queue of 100 bytes and 4 batches, with entries of 10 bytes.
fn small() -> AppendQueue {
    AppendQueue::new(LogOptions {
        append_queue_bytes: 100,
        append_queue_batches: 4,
        entry_bytes: 10,
        max_batch_bytes: 200,
        ..LogOptions::default()
    })
}

fn batch(bytes: usize) -> Bytes {
    Bytes::from(vec![0; bytes])
}

fn push(queue: &AppendQueue, bytes: usize) -> Outcome {
    queue.try_push(batch(bytes), AppendConditions::default(), None, NOW).expect("the queue has room")
}

/// The sizes of the batches in the next entry.
fn take(queue: &AppendQueue) -> Vec<usize> {
    queue.take(u64::MAX).iter().map(|waiting| waiting.batch.len()).collect()
}

#[test]
fn waiting_batches_become_one_entry_in_order() {
    let queue = small();
    let _outcomes = [push(&queue, 1), push(&queue, 3), push(&queue, 2)];
    assert_eq!(take(&queue), [1, 3, 2]);
    assert_eq!(take(&queue), [0; 0]);
}

#[test]
fn entry_has_a_size_limit_and_at_least_one_batch() {
    let queue = small();
    let _outcomes = [push(&queue, 6), push(&queue, 4), push(&queue, 1), push(&queue, 50)];
    assert_eq!(take(&queue), [6, 4]);
    assert_eq!(take(&queue), [1]);
    assert_eq!(take(&queue), [50]);
}

#[test]
fn full_append_queue_refuses_and_names_the_limit() {
    let queue = small();
    let _first = push(&queue, 99);
    let full = queue.try_push(batch(2), AppendConditions::default(), None, NOW).unwrap_err();
    assert_eq!(full, CommandError::Overloaded { bound: "append_queue_bytes", limit: 100 }.into());
    let _others = [push(&queue, 1), push(&queue, 0), push(&queue, 0)];
    let full = queue.try_push(batch(0), AppendConditions::default(), None, NOW).unwrap_err();
    assert_eq!(full, CommandError::Overloaded { bound: "append_queue_batches", limit: 4 }.into());
    take(&queue);
    push(&queue, 2);
}

#[test]
fn conditions_stay_with_their_batch_and_take_no_space_if_absent() {
    let queue = small();
    let conditions = AppendConditions {
        writer_epoch: Some(WriterEpoch::new(3)),
        expected_end: Some(Offset::new(7)),
        ..Default::default()
    };
    let _outcomes = [push(&queue, 1), queue.try_push(batch(2), conditions, None, NOW).unwrap(), push(&queue, 3)];
    let expected =
        stored::AppendConditions { ordinal: 1, writer_epoch: Some(3), expected_end: Some(7), ..Default::default() };
    assert_eq!(conditions_of(&queue.take(u64::MAX)), [expected]);
}

#[test]
fn only_the_batches_that_ask_for_it_get_the_append_time() {
    let queue = AppendQueue::new(LogOptions::default());
    let mut outcomes = Vec::new();
    for (time, timestamps) in [(3, Timestamps::OfAppend), (4, Timestamps::OfProducer), (9, Timestamps::OfAppend)] {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&Record::new(Timestamp::new(time), Bytes::new())).unwrap();
        let conditions = AppendConditions { timestamps, ..Default::default() };
        outcomes.push(queue.try_push(builder.finish(None).unwrap(), conditions, None, NOW).unwrap());
    }
    let taken = queue.take(u64::MAX);
    let batches = taken.iter().map(|waiting| waiting.batch.clone()).collect();
    let mut entry = stored::AppendBatches { batches, conditions: conditions_of(&taken), ..Default::default() };

    AppendTimes::of(&taken, Timestamp::new(7)).write_into(&mut entry);

    let headers = entry.batches.iter().map(|batch| BatchHeader::parse_intact(batch).unwrap());
    let times: Vec<_> = headers.map(|header| (header.has_append_time, header.max_timestamp.get())).collect();
    assert_eq!(times, [(true, 7), (false, 4), (true, 7)]);
    let replaced: Vec<_> = entry.conditions.iter().map(|conditions| conditions.replaced_timestamp).collect();
    assert_eq!(replaced, [None, Some(9)], "only a timestamp in the future is noted");
}

#[test]
fn single_batch_is_always_accepted() {
    let queue = small();
    let _outcome = push(&queue, 150);
    assert_eq!(take(&queue), [150]);
}

#[test]
fn batch_larger_than_any_entry_is_refused() {
    let refused = small().try_push(batch(201), AppendConditions::default(), None, NOW).unwrap_err();
    assert_eq!(refused, AppendError::TooLarge { bound: "max_batch_bytes", limit: 200, actual: 201 });
}

#[test]
fn abandoned_append_is_not_proposed() {
    let queue = small();
    drop(push(&queue, 1));
    let _kept = push(&queue, 2);
    assert_eq!(take(&queue), [2]);
}

#[test]
fn expired_append_was_never_proposed() {
    let queue = small();
    let mut old = push(&queue, 1);
    let mut young = queue.try_push(batch(2), AppendConditions::default(), None, NOW + Duration::from_secs(1)).unwrap();
    queue.expire(NOW + Duration::from_secs(1));
    assert_eq!(old.try_recv().unwrap(), Err(CommandError::Unavailable.into()));
    young.try_recv().unwrap_err();
    assert_eq!(take(&queue), [2]);
}

#[test]
fn patient_append_expires_later_and_keeps_its_place() {
    let queue = small();
    let patient = AppendConditions { is_patient: true, ..Default::default() };
    let mut first = queue.try_push(batch(1), patient.clone(), None, NOW).unwrap();
    let mut ordinary = push(&queue, 2);
    let _last = queue.try_push(batch(3), patient, None, NOW + Duration::from_secs(1)).unwrap();

    queue.expire(NOW + EXTRA_PATIENCE);
    assert_eq!(ordinary.try_recv().unwrap(), Err(CommandError::Unavailable.into()));
    first.try_recv().unwrap_err();

    queue.expire(NOW + EXTRA_PATIENCE + Duration::from_secs(1));
    assert_eq!(first.try_recv().unwrap(), Err(CommandError::Unavailable.into()));
    assert_eq!(take(&queue), [3]);
    assert_eq!(queue.lock().patient, 0);
}

#[test]
fn closed_queue_returns_the_reason() {
    let queue = small();
    let mut waiting = push(&queue, 1);
    queue.close(StopReason::Shutdown);
    assert_eq!(waiting.try_recv().unwrap(), Err(CommandError::Stopped(StopReason::Shutdown).into()));
    assert_eq!(
        queue.try_push(batch(1), AppendConditions::default(), None, NOW).unwrap_err(),
        CommandError::Stopped(StopReason::Shutdown).into()
    );
}

/// Answers to the two appends of an entry.
fn outcomes_after(reply: Result<LogReply, ProposeError>) -> [Result<Appended, AppendError>; 2] {
    let (first, mut first_answer) = oneshot::channel();
    let (second, mut second_answer) = oneshot::channel();
    answer(vec![first, second], &AppendTimes::default(), Vec::new(), reply);
    [first_answer.try_recv().unwrap(), second_answer.try_recv().unwrap()]
}

#[test]
fn each_append_of_an_entry_gets_its_own_outcome() {
    let range = OffsetRange::new(Offset::new(4), Offset::new(6));
    let outcomes = vec![BatchOutcome::Duplicate(range), BatchOutcome::UnknownProducer];
    let answers = outcomes_after(Ok(LogReply::Append(outcomes, Vec::new())));
    assert_eq!(
        answers,
        [Ok(Appended { range, duplicate: true, append_time: None }), Err(AppendError::UnknownProducer)]
    );
}

#[test]
fn outcome_is_unknown_if_the_entry_is_lost_but_not_if_it_is_refused() {
    let unknown = outcomes_after(Err(ProposeError::OutcomeUnknown));
    assert_eq!(unknown, [Err(CommandError::OutcomeUnknown.into()), Err(CommandError::OutcomeUnknown.into())]);
    assert!(!unknown[0].as_ref().unwrap_err().has_no_side_effects());
    let leader = Some((ReplicaId::new(3), NodeId::new(1)));
    let refused = outcomes_after(Err(ProposeError::NotLeader { leader }));
    assert_eq!(refused[1], Err(CommandError::NotLeader { leader }.into()));
    assert!(refused[1].as_ref().unwrap_err().has_no_side_effects());
}

#[test]
fn each_command_of_an_entry_gets_its_own_outcome_unless_the_entry_is_lost() {
    let outcomes =
        [Ok(quipu_raft::CursorAnswer::Committed), Err(quipu_protocol::CursorRefusal::Fenced { generation: 3 })];
    let received = |reply| {
        let (commands, receivers): (Vec<_>, Vec<_>) = (0..2).map(|_| oneshot::channel()).unzip();
        answer(Vec::new(), &AppendTimes::default(), commands, reply);
        receivers.into_iter().map(|mut receiver| receiver.try_recv().unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(received(Ok(LogReply::Append(Vec::new(), outcomes.to_vec()))), outcomes.map(Ok));
    assert_eq!(received(Err(ProposeError::OutcomeUnknown)), [0, 1].map(|_| Err(CommandError::OutcomeUnknown)));
}
