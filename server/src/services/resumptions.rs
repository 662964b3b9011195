//! The unknown producers that this node has asked to send their oldest batch again.
//!
//! A producer that a log has dropped from its table may continue at any sequence number, but only with its oldest
//! outstanding batch. To be sure of that, the node refuses the first attempt: clients repeat their batches in order.
//! The refusals are remembered for the whole node, because some clients retry on a new connection.
//!
//! The retry also shows whether the client sets new timestamps for each attempt, as KafkaJS does. The search for a
//! forgotten batch has to know that.
//!
//! When the table is full, the user with the most entries loses its oldest one. A producer without an entry is asked
//! again.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use quipu_protocol::batch::Producer;
use quipu_protocol::{LogId, ProducerEpoch, ProducerId, Sequence, Timestamp};
use quipu_state::allocated_at;

/// Number of refusals that are remembered, of all users together.
const MAX_REFUSALS: usize = 16_384;

/// Number of a stream's batches whose timestamps are remembered. Clients repeat the oldest ones first.
const MAX_SAMPLES: usize = 5;

/// Allows for the difference between the clocks of two nodes, and for the drift of a client's.
const CLOCK_MARGIN_MS: i64 = 60_000;

/// The batches that one producer sends to one log under one epoch.
type Stream = (ProducerId, ProducerEpoch, LogId);

/// The batches of unknown producers that this node has refused, so that it recognizes their retries.
#[derive(Default)]
pub(crate) struct Resumptions(Mutex<Refusals>);

/// Shows whether a client keeps the timestamps of a batch when it repeats the batch, or sets new ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stamping {
    Kept,
    Renewed,
}

#[derive(Default)]
struct Refusals {
    streams: BTreeMap<Stream, Refused>,
    /// Each key of `streams` once, under the name of its user, oldest first.
    by_user: BTreeMap<String, VecDeque<Stream>>,
}

/// The refused batches of one stream.
#[derive(Default)]
struct Refused {
    /// Sequence of the latest batch with which the producer tried to resume.
    sequence: Option<Sequence>,
    /// Sequence and newest timestamp of the first batches and of the last one. A retry of one of them decides
    /// `stamping`.
    samples: VecDeque<(Sequence, Timestamp)>,
    stamping: Option<Stamping>,
}

impl Resumptions {
    /// Returns true if the batch of `producer` is a retry after a refusal. Otherwise the caller has to refuse it.
    pub(super) fn is_retry(&self, log: LogId, producer: Producer, user: &str) -> bool {
        let mut refusals = self.0.lock();
        let refused = refusals.entry(log, producer, user);
        if refused.sequence.is_some_and(|sequence| !sequence.precedes(producer.sequence)) {
            return true;
        }
        refused.sequence = Some(producer.sequence);
        false
    }

    /// Records the newest `timestamp` of a batch, and returns how the client stamps its retries. That is `None` until
    /// the producer has repeated a recorded batch, and the caller then has to refuse the batch.
    pub(super) fn stamping(
        &self,
        log: LogId,
        producer: Producer,
        timestamp: Timestamp,
        user: &str,
    ) -> Option<Stamping> {
        let mut refusals = self.0.lock();
        let refused = refusals.entry(log, producer, user);
        if refused.stamping.is_some() {
            return refused.stamping;
        }
        if let Some((_, earlier)) = refused.samples.iter().find(|(sequence, _)| *sequence == producer.sequence) {
            refused.stamping = Some(if *earlier == timestamp { Stamping::Kept } else { Stamping::Renewed });
            return refused.stamping;
        }
        if refused.samples.len() >= MAX_SAMPLES {
            refused.samples.pop_back();
        }
        refused.samples.push_back((producer.sequence, timestamp));
        None
    }
}

impl Refusals {
    /// Returns the entry for the stream of `producer`, and adds it if it is new.
    fn entry(&mut self, log: LogId, producer: Producer, user: &str) -> &mut Refused {
        let stream = (producer.id, producer.epoch, log);
        if !self.streams.contains_key(&stream) {
            if self.streams.len() >= MAX_REFUSALS {
                self.make_room();
            }
            self.by_user.entry(user.to_owned()).or_default().push_back(stream);
        }
        self.streams.entry(stream).or_default()
    }

    /// Removes the oldest entry of the user who has the most.
    fn make_room(&mut self) {
        let longest = self.by_user.values_mut().max_by_key(|streams| streams.len());
        if let Some(oldest) = longest.and_then(VecDeque::pop_front) {
            self.streams.remove(&oldest);
        }
        self.by_user.retain(|_, streams| !streams.is_empty());
    }
}

/// Returns a lower bound for the timestamps of all batches of the producer `id`.
///
/// No batch is older than the allocation of the id. That time is converted to the client's clock, which read `latest`
/// when this node's clock read about `now`.
pub(super) fn first_timestamp_of(id: ProducerId, latest: Timestamp, now: Timestamp) -> Timestamp {
    let client_is_behind_ms = now.get().saturating_sub(latest.get()).max(0);
    Timestamp::new(allocated_at(id).get().saturating_sub(client_is_behind_ms).saturating_sub(CLOCK_MARGIN_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: LogId = LogId::new(7);

    fn batch(id: usize, epoch: i16, sequence: i32) -> Producer {
        Producer { id: ProducerId::new(id as i64), epoch: ProducerEpoch::new(epoch), sequence: Sequence::new(sequence) }
    }

    fn crowd(resumptions: &Resumptions, user: &str) {
        for id in 0..MAX_REFUSALS {
            assert!(!resumptions.is_retry(LOG, batch(1_000 + id, 0, 5), user));
        }
    }

    #[test]
    fn only_the_refused_batch_or_an_earlier_one_of_its_epoch_is_a_retry() {
        let resumptions = Resumptions::default();
        let is_retry = |epoch, sequence| resumptions.is_retry(LOG, batch(1, epoch, sequence), "ann");
        assert!(!is_retry(0, i32::MAX));
        assert!(is_retry(0, i32::MAX));
        assert!(is_retry(0, i32::MAX - 10));
        assert!(!is_retry(1, i32::MAX), "another epoch");
        assert!(!is_retry(0, 3), "a later batch, after the sequence has wrapped");
    }

    #[test]
    fn repetition_of_any_refused_batch_shows_how_its_client_sets_timestamps() {
        let resumptions = Resumptions::default();
        let sends = |id, sequence, time| resumptions.stamping(LOG, batch(id, 0, sequence), Timestamp::new(time), "ann");
        for (id, time_of_retry, stamping) in [(1, 100, Stamping::Kept), (2, 101, Stamping::Renewed)] {
            for sequence in [7, 6, 8, 9, 10, 11, 12] {
                assert_eq!(sends(id, sequence, 100), None);
            }
            assert_eq!(sends(id, 6, time_of_retry), Some(stamping));
            assert_eq!(sends(id, 13, 200), Some(stamping));
        }
    }

    #[test]
    fn search_for_a_batch_with_renewed_timestamps_begins_before_its_producer_by_either_clock() {
        let id = ProducerId::new(1 << 60);
        let allocated = allocated_at(id).get();
        let now = Timestamp::new(allocated + 600_000);
        for offset_of_client in [-3_600_000, 0, 3_600_000] {
            let first = first_timestamp_of(id, Timestamp::new(now.get() + offset_of_client), now);
            assert!(first.get() < allocated.min(allocated + offset_of_client), "{offset_of_client}");
        }
    }

    #[test]
    fn crowd_of_one_user_leaves_the_refusals_of_another() {
        let resumptions = Resumptions::default();
        assert!(!resumptions.is_retry(LOG, batch(1, 0, 5), "ann"));
        crowd(&resumptions, "bob");
        assert!(resumptions.is_retry(LOG, batch(1, 0, 5), "ann"));
        assert_eq!(resumptions.0.lock().streams.len(), MAX_REFUSALS);
    }

    #[test]
    fn old_producers_resume_side_by_side_when_the_table_is_full() {
        let resumptions = Resumptions::default();
        crowd(&resumptions, "ann");
        for is_retry in [false, true] {
            assert_eq!(resumptions.is_retry(LOG, batch(1, 0, 5), "ann"), is_retry);
            assert_eq!(resumptions.is_retry(LOG, batch(2, 0, 5), "ann"), is_retry);
        }
    }
}
