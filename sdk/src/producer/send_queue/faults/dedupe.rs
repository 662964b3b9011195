//! Deduplication of a log, as `quipu.v1` specifies it. Written from the specification and not from
//! the server's code, so that the two can differ.

use std::collections::{BTreeMap, VecDeque};

use quipu_protocol::batch::BatchHeader;
use quipu_protocol::{ProducerEpoch, ProducerId, Sequence, v1};

/// Number of appends that are remembered of each producer.
const REMEMBERED: usize = 64;

#[derive(Default)]
pub(crate) struct Dedupe {
    producers: BTreeMap<ProducerId, Remembered>,
    /// Producers that are unknown and have a lower id have expired.
    oldest: ProducerId,
}

struct Remembered {
    epoch: ProducerEpoch,
    next: Sequence,
    /// The last appends, of this epoch and earlier ones.
    last: VecDeque<RememberedAppend>,
    /// Epoch that a resolution has ended, and the first sequence that it rejects since then.
    ended: Option<(ProducerEpoch, Sequence)>,
}

#[derive(Clone, Copy)]
struct RememberedAppend {
    epoch: ProducerEpoch,
    first: Sequence,
    count: u32,
    base: u64,
}

/// Final outcome of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resolved {
    Appended { start: u64, end: u64 },
    NotAppended,
    Forgotten,
}

impl Dedupe {
    /// Returns the base offset of the append that `batch` repeats; `None` if it is new or was
    /// forgotten. Fails if the producer has expired, since that cannot be decided then.
    pub(crate) fn recall(&self, batch: &BatchHeader) -> Result<Option<u64>, v1::Error> {
        let Some(producer) = batch.producer else { return Ok(None) };
        match self.producers.get(&producer.id) {
            None if producer.id < self.oldest => Err(v1::Error::unknown_producer(producer.id)),
            Some(known) if known.epoch == producer.epoch => {
                let asked = (producer.epoch, producer.sequence, batch.count);
                let repeats = |append: &&RememberedAppend| (append.epoch, append.first, append.count) == asked;
                Ok(known.last.iter().find(repeats).map(|append| append.base))
            }
            _ => Ok(None),
        }
    }

    /// Returns the base offset of the batch, and whether it is a duplicate. A new batch gets the
    /// offset `end`.
    pub(crate) fn apply(&mut self, batch: &BatchHeader, end: u64) -> Result<(u64, bool), v1::Error> {
        let Some(producer) = batch.producer else { return Ok((end, false)) };
        if let Some(base) = self.recall(batch)? {
            return Ok((base, true));
        }
        let (id, epoch, first, count) = (producer.id, producer.epoch, producer.sequence, batch.count);
        let zero = Sequence::new(0);
        match self.producers.get(&id) {
            None if first != zero => return Err(v1::Error::unknown_producer(id)),
            Some(known) if epoch < known.epoch => return Err(v1::Error::producer_fenced(id, known.epoch)),
            Some(known) if epoch == known.epoch && first != known.next => {
                return Err(v1::Error::out_of_sequence(id, known.next, first));
            }
            Some(known) if epoch > known.epoch && first != zero => {
                return Err(v1::Error::out_of_sequence(id, zero, first));
            }
            None | Some(_) => {}
        }
        let known = self.producers.entry(id).or_insert_with(|| Remembered::new(epoch));
        known.epoch = epoch;
        known.next = first.advance(count);
        known.last.push_back(RememberedAppend { epoch, first, count, base: end });
        if known.last.len() > REMEMBERED {
            known.last.pop_front();
        }
        Ok((end, false))
    }

    /// Resolves the append of this producer and epoch that begins with `sequence`. If it is not in
    /// the log, it never will be.
    pub(crate) fn resolve(&mut self, id: ProducerId, epoch: ProducerEpoch, sequence: Sequence) -> Resolved {
        if !self.producers.contains_key(&id) && id < self.oldest {
            return Resolved::Forgotten;
        }
        let known = self.producers.entry(id).or_insert_with(|| Remembered::new(epoch));
        let is_it = |append: &&RememberedAppend| (append.epoch, append.first) == (epoch, sequence);
        if let Some(append) = known.last.iter().find(is_it) {
            return Resolved::Appended { start: append.base, end: append.base + u64::from(append.count) };
        }
        let never_from = match known.ended {
            Some((ended, from)) if ended == epoch => from,
            _ if epoch < known.epoch => return Resolved::Forgotten,
            _ if epoch > known.epoch => Sequence::new(0),
            _ => known.next,
        };
        if sequence < never_from {
            return Resolved::Forgotten;
        }
        if epoch >= known.epoch {
            known.ended = Some((epoch, never_from));
            known.epoch = ProducerEpoch::new(epoch.get() + 1);
            known.next = Sequence::new(0);
        }
        Resolved::NotAppended
    }

    /// Expires all producers. Ids from `oldest` on are newer.
    pub(crate) fn forget(&mut self, oldest: ProducerId) {
        self.producers.clear();
        self.oldest = oldest;
    }
}

impl Remembered {
    fn new(epoch: ProducerEpoch) -> Self {
        Self { epoch, next: Sequence::new(0), last: VecDeque::new(), ended: None }
    }
}
