//! The unknown producers that this node has asked to send their oldest batch again.
//!
//! Such a producer may continue at any sequence, but only with a retry: clients repeat their batches in order. Some
//! clients retry on a new connection, so that the connection cannot tell.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quipu_protocol::batch::Producer;
use quipu_protocol::{LogId, ProducerId, Sequence};

/// Number of producers that are remembered. One that is not is asked again.
const MAX_ASKED: usize = 16_384;

/// The sequence of the batch that was refused, for each producer and log.
#[derive(Default)]
pub(crate) struct Resumptions(Mutex<BTreeMap<(ProducerId, LogId), Sequence>>);

impl Resumptions {
    /// Returns true if the batch of `producer` is a retry after a refusal. Otherwise the caller has to refuse it.
    pub(super) fn is_retry(&self, log: LogId, producer: Producer) -> bool {
        let mut asked = self.0.lock();
        let key = (producer.id, log);
        if asked.get(&key).is_some_and(|refused| producer.sequence.get() <= refused.get()) {
            return true;
        }
        if asked.len() >= MAX_ASKED {
            asked.pop_first();
        }
        asked.insert(key, producer.sequence);
        false
    }
}
