//! The batches of a connection's idempotent producers that are in flight, or have failed.
//!
//! A log lets a producer that it has forgotten resume at any sequence. Only the connection can see that a batch is not
//! that producer's oldest one:
//!
//! ```text
//!   sequence 6 ─▶ refused: no leader yet
//!   sequence 7 ─▶ must not resume, or the retry of 6 is out of order for ever
//! ```

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::Sequence;
use quipu_protocol::batch::BatchHeader;

use super::call::TopicKey;
use crate::services::Position;

/// Number of streams that a connection remembers: about 1 MB.
const MAX_STREAMS: usize = 16_384;

/// Time for which a failed batch is remembered. Its retry may succeed on another node, and a log forgets no producer sooner.
const EXPIRY: Duration = Duration::from_secs(5 * 60);

/// A batch of an idempotent producer.
#[derive(Clone, Copy)]
pub(super) struct BatchId {
    /// Hash of the partition, the producer and its epoch.
    stream: u64,
    sequence: Sequence,
}

impl BatchId {
    pub(super) fn of(topic: &TopicKey, partition: i32, batch: &[u8]) -> Option<Self> {
        let producer = BatchHeader::parse(batch).ok()?.producer?;
        let stream = (&topic.name, topic.id, partition, producer.id.get(), producer.epoch.get());
        Some(Self { stream: BuildHasherDefault::<DefaultHasher>::new().hash_one(stream), sequence: producer.sequence })
    }
}

/// Sequence and monotonic time of the last batch of each stream, until it is stored.
#[derive(Default)]
pub(super) struct Unconfirmed(Mutex<BTreeMap<u64, (Sequence, Duration)>>);

impl Unconfirmed {
    pub(super) fn on_received(&self, batch: BatchId, now: Duration) -> Position {
        let mut streams = self.0.lock();
        if streams.len() >= MAX_STREAMS && !streams.contains_key(&batch.stream) {
            streams.pop_first();
        }
        match streams.insert(batch.stream, (batch.sequence, now)) {
            Some((last, at)) if now < at + EXPIRY && precedes(last, batch.sequence) => Position::Later,
            _ => Position::Oldest,
        }
    }

    pub(super) fn on_stored(&self, batch: BatchId) {
        let mut streams = self.0.lock();
        if streams.get(&batch.stream).is_some_and(|(last, _)| *last == batch.sequence) {
            streams.remove(&batch.stream);
        }
    }
}

/// Sequences wrap at 2³¹.
fn precedes(earlier: Sequence, later: Sequence) -> bool {
    (1..1 << 30).contains(&(later.get().wrapping_sub(earlier.get()) & i32::MAX))
}

#[cfg(test)]
mod tests {
    use super::Position::{Later, Oldest};
    use super::*;

    #[test]
    fn batch_is_the_oldest_after_a_retry_a_success_or_a_long_time() {
        let unconfirmed = Unconfirmed::default();
        let batch = |sequence| BatchId { stream: 1, sequence: Sequence::new(sequence) };
        let receive = |sequence| unconfirmed.on_received(batch(sequence), Duration::ZERO);
        assert_eq!([i32::MAX, 0, i32::MAX, i32::MAX, 0].map(receive), [Oldest, Later, Oldest, Oldest, Later]);
        unconfirmed.on_stored(batch(i32::MAX));
        assert_eq!(receive(1), Later);
        unconfirmed.on_stored(batch(1));
        assert_eq!(receive(2), Oldest);
        assert_eq!(unconfirmed.on_received(batch(3), EXPIRY), Oldest);
    }
}
