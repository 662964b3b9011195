//! The unknown producers that this node has asked to send their oldest batch again.
//!
//! Such a producer may continue at any sequence, but only with a retry: clients repeat their batches in order. Some
//! clients retry on a new connection, so that the connection cannot tell.
//!
//! When the table is full, the user with the most entries loses its oldest one. A producer without an entry is asked
//! again.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use quipu_protocol::batch::Producer;
use quipu_protocol::{LogId, ProducerEpoch, ProducerId, Sequence};

/// Number of refusals that are remembered, of all users together.
const MAX_REFUSALS: usize = 16_384;

/// The batches that one producer sends to one log under one epoch.
type Stream = (ProducerId, ProducerEpoch, LogId);

/// See the module.
#[derive(Default)]
pub(crate) struct Resumptions(Mutex<Refusals>);

#[derive(Default)]
struct Refusals {
    /// The sequence of the batch that was refused.
    sequences: BTreeMap<Stream, Sequence>,
    /// Each key of `sequences` once, under the name of its user, oldest first.
    by_user: BTreeMap<String, VecDeque<Stream>>,
}

impl Resumptions {
    /// Returns true if the batch of `producer` is a retry after a refusal. Otherwise the caller has to refuse it.
    pub(super) fn is_retry(&self, log: LogId, producer: Producer, user: &str) -> bool {
        let mut refusals = self.0.lock();
        let stream = (producer.id, producer.epoch, log);
        if let Some(refused) = refusals.sequences.get_mut(&stream) {
            if !refused.precedes(producer.sequence) {
                return true;
            }
            *refused = producer.sequence;
            return false;
        }

        if refusals.sequences.len() >= MAX_REFUSALS {
            refusals.make_room();
        }
        refusals.sequences.insert(stream, producer.sequence);
        refusals.by_user.entry(user.to_owned()).or_default().push_back(stream);
        false
    }
}

impl Refusals {
    fn make_room(&mut self) {
        let longest = self.by_user.values_mut().max_by_key(|streams| streams.len());
        if let Some(oldest) = longest.and_then(VecDeque::pop_front) {
            self.sequences.remove(&oldest);
        }
        self.by_user.retain(|_, streams| !streams.is_empty());
    }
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
    fn crowd_of_one_user_leaves_the_refusals_of_another() {
        let resumptions = Resumptions::default();
        assert!(!resumptions.is_retry(LOG, batch(1, 0, 5), "ann"));
        crowd(&resumptions, "bob");
        assert!(resumptions.is_retry(LOG, batch(1, 0, 5), "ann"));
        assert_eq!(resumptions.0.lock().sequences.len(), MAX_REFUSALS);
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
