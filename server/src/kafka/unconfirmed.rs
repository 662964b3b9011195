//! The batches of a connection's idempotent producers that are in flight, or have failed.
//!
//! A log drops idle producers from its table, and lets such a producer resume at any sequence number. That is safe only
//! for the producer's oldest outstanding batch. The log cannot know which batch that is, but the connection can:
//!
//! ```text
//!   sequence 6 ─▶ refused: no leader yet
//!   sequence 7 ─▶ must not resume, or the retry of 6 is out of order for ever
//! ```
//!
//! The client then gets the same error for batch 7 as for batch 6, instead of the log's OUT_OF_ORDER_SEQUENCE_NUMBER.
//! That code would make librdkafka raise its epoch, and send batches of other partitions again that are already stored
//! (librdkafka's issue 4953).
//!
//! In a transaction, batch 7 is not acknowledged even if it is stored. librdkafka would conclude that batch 6 is stored
//! too, although the batch with sequence 6 in the log may be an earlier, aborted one.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_kafka::ErrorCode;
use quipu_protocol::Sequence;
use quipu_protocol::batch::{BatchHeader, BatchKind};

use super::call::TopicKey;
use super::failure::Failure;
use crate::services::Position;

/// Number of [`Stream`]s that a connection remembers. They take about 1 MB.
const MAX_STREAMS: usize = 16_384;

/// Time for which a failed batch is remembered. The entry has to expire, because the batch's retry may succeed on
/// another node. It is not needed for longer, because a log remembers a producer for at least this time.
const EXPIRY: Duration = Duration::from_secs(5 * 60);

/// A batch of an idempotent producer.
#[derive(Clone, Copy)]
pub(super) struct BatchId {
    /// Hash of the partition, the producer and its epoch.
    stream: u64,
    sequence: Sequence,
    is_transactional: bool,
}

impl BatchId {
    /// Identifies a batch; `None` if it has no valid header or no producer id.
    pub(super) fn of(topic: &TopicKey, partition: i32, batch: &[u8]) -> Option<Self> {
        let header = BatchHeader::parse(batch).ok()?;
        let producer = header.producer?;
        let stream = (&topic.name, topic.id, partition, producer.id.get(), producer.epoch.get());
        Some(Self {
            stream: BuildHasherDefault::<DefaultHasher>::new().hash_one(stream),
            sequence: producer.sequence,
            is_transactional: header.kind == BatchKind::Transactional,
        })
    }
}

/// A batch that a connection has received.
#[derive(Clone, Copy)]
pub(super) struct Received {
    id: BatchId,
    pub(super) position: Position,
}

/// The batches of one producer for one partition.
struct Stream {
    /// Sequence of the batch that arrived last.
    last: Sequence,
    /// Monotonic time of its arrival.
    received_at: Duration,
    /// Error of the batch that was answered last, if its client retries after that error.
    refusal: Option<ErrorCode>,
}

/// The streams whose last batch is not known to be stored.
#[derive(Default)]
pub(super) struct Unconfirmed(Mutex<BTreeMap<u64, Stream>>);

impl Unconfirmed {
    /// Records the arrival of a batch, and finds its position in its stream.
    pub(super) fn on_received(&self, id: BatchId, now: Duration) -> Received {
        let mut streams = self.0.lock();
        if streams.len() >= MAX_STREAMS && !streams.contains_key(&id.stream) {
            streams.pop_first();
        }
        let position = match streams.get(&id.stream).filter(|stream| now < stream.received_at + EXPIRY) {
            None => Position::Oldest,
            Some(stream) if stream.last.precedes(id.sequence) => Position::Later,
            Some(_) => Position::Repeated,
        };
        let new = Stream { last: id.sequence, received_at: now, refusal: None };
        let stream = streams.entry(id.stream).or_insert(new);
        stream.last = id.sequence;
        stream.received_at = now;
        Received { id, position }
    }

    /// Records the outcome of a batch, and returns the one for its client. Calls have the order of the batches.
    pub(super) fn on_outcome<T>(&self, batch: Received, outcome: Result<T, Failure>) -> Result<T, Failure> {
        let mut streams = self.0.lock();
        let earlier_refusal = streams.get(&batch.id.stream).and_then(|stream| stream.refusal);
        let outcome = match batch.position {
            Position::Later => outcome_of_later_batch(batch.id, outcome, earlier_refusal),
            Position::Oldest | Position::Repeated => outcome,
        };

        let Some(stream) = streams.get_mut(&batch.id.stream) else { return outcome };
        stream.refusal = match &outcome {
            Err(failure) if failure.is_retried() => Some(failure.code),
            _ => None,
        };
        let is_all_stored = outcome.is_ok() && stream.last == batch.id.sequence;
        if is_all_stored {
            streams.remove(&batch.id.stream);
        }
        outcome
    }
}

/// Returns the outcome for the client of a batch that arrived behind an unconfirmed one. `outcome` is the log's answer,
/// and `earlier_refusal` is the error of the batch before.
fn outcome_of_later_batch<T>(
    batch: BatchId,
    outcome: Result<T, Failure>,
    earlier_refusal: Option<ErrorCode>,
) -> Result<T, Failure> {
    match outcome {
        Err(failure) if reports_gap(failure.code) => {
            // The error has to be retriable: an unknown producer may resume with this batch once the earlier ones are
            // stored.
            let own_code = failure.replacing(ErrorCode::UNKNOWN_PRODUCER_ID, ErrorCode::REQUEST_TIMED_OUT).code;
            Err(Failure::new(earlier_refusal.unwrap_or(own_code), "the log expects an earlier batch first"))
        }
        Ok(_) if batch.is_transactional && earlier_refusal.is_some() => {
            Err(Failure::new(ErrorCode::REQUEST_TIMED_OUT, "the batch before this one has failed: repeat both"))
        }
        other => other,
    }
}

/// Returns true for the errors of a log that lacks the batch before this one.
fn reports_gap(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER | ErrorCode::UNKNOWN_PRODUCER_ID)
}

#[cfg(test)]
mod tests {
    use super::Position::{Later, Oldest, Repeated};
    use super::*;

    const OUT_OF_ORDER: ErrorCode = ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;

    fn batch(sequence: i32) -> BatchId {
        BatchId { stream: 1, sequence: Sequence::new(sequence), is_transactional: false }
    }

    /// Receives batches in one piece, each with the answer of its log. Returns the answers that the client gets.
    fn exchange<const N: usize>(unconfirmed: &Unconfirmed, batches: [(i32, ErrorCode); N]) -> [ErrorCode; N] {
        exchange_as(unconfirmed, batches.map(|(sequence, code)| (batch(sequence), code)))
    }

    fn exchange_as<const N: usize>(unconfirmed: &Unconfirmed, batches: [(BatchId, ErrorCode); N]) -> [ErrorCode; N] {
        let received = batches.map(|(id, code)| (unconfirmed.on_received(id, Duration::ZERO), code));
        received.map(|(batch, code)| {
            let outcome = if code == ErrorCode::NONE { Ok(()) } else { Err(Failure::new(code, "refused")) };
            Failure::of(&unconfirmed.on_outcome(batch, outcome)).code
        })
    }

    #[test]
    fn batch_is_the_oldest_after_a_retry_a_success_or_a_long_time() {
        let unconfirmed = Unconfirmed::default();
        let receive = |sequence| unconfirmed.on_received(batch(sequence), Duration::ZERO);
        let received = [i32::MAX, 0, i32::MAX, i32::MAX, 0].map(receive);
        assert_eq!(received.map(|batch| batch.position), [Oldest, Later, Repeated, Repeated, Later]);
        unconfirmed.on_outcome(received[3], Ok(())).expect("is stored");
        let last = receive(1);
        assert_eq!(last.position, Later);
        unconfirmed.on_outcome(last, Ok(())).expect("is stored");
        assert_eq!(receive(2).position, Oldest);
        assert_eq!(unconfirmed.on_received(batch(3), EXPIRY).position, Oldest);
    }

    #[test]
    fn batches_behind_a_refused_one_get_its_error() {
        for code in [ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::REQUEST_TIMED_OUT, ErrorCode::KAFKA_STORAGE_ERROR] {
            let unconfirmed = Unconfirmed::default();
            assert_eq!(exchange(&unconfirmed, [(6, code), (7, OUT_OF_ORDER)]), [code; 2]);
            assert_eq!(exchange(&unconfirmed, [(8, ErrorCode::UNKNOWN_PRODUCER_ID)]), [code]);
        }
    }

    #[test]
    fn transactional_batch_behind_a_refused_one_is_confirmed_only_after_that() {
        let (stored, not_leader) = (ErrorCode::NONE, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let unconfirmed = Unconfirmed::default();
        let send = |codes: [ErrorCode; 3]| {
            let batch_at = |at: usize| BatchId { is_transactional: true, ..batch([6, 7, 8][at]) };
            exchange_as(&unconfirmed, std::array::from_fn(|at| (batch_at(at), codes[at])))
        };

        let unknown = ErrorCode::REQUEST_TIMED_OUT;
        assert_eq!(send([not_leader, stored, stored]), [not_leader, unknown, unknown]);
        assert_eq!(send([stored; 3]), [stored; 3]);
    }

    #[test]
    fn gap_is_reported_once_the_client_has_given_up_the_refused_batch() {
        let unconfirmed = Unconfirmed::default();
        exchange(&unconfirmed, [(6, ErrorCode::NOT_LEADER_OR_FOLLOWER), (7, OUT_OF_ORDER), (8, OUT_OF_ORDER)]);
        assert_eq!(exchange(&unconfirmed, [(7, OUT_OF_ORDER), (8, OUT_OF_ORDER)]), [OUT_OF_ORDER; 2]);
    }

    #[test]
    fn error_that_no_client_retries_is_not_passed_on() {
        let batches = [(6, ErrorCode::INVALID_RECORD), (7, OUT_OF_ORDER)];
        assert_eq!(exchange(&Unconfirmed::default(), batches), [ErrorCode::INVALID_RECORD, OUT_OF_ORDER]);
    }
}
