//! Idempotent producers: a retried append is applied once.
//!
//! A log remembers the epoch and the last appends of each producer id. It checks in this order:
//!
//! ```text
//!   unknown id                  sequence 0, allotted by the catalog,
//!                               after every forgotten id       │ else unknown
//!                               and there is room for it       │ else too many
//!   lower or ended epoch        fenced
//!   higher epoch                sequence 0                     │ else out of sequence
//!   equals a remembered append  its first answer again
//!   follows the last append     accepted                       │ else out of sequence
//! ```
//!
//! Stricter than Kafka, which accepts any sequence from an unknown id: there, after an expiry,
//! sequence 5 can be applied before 0, and a retry can be applied twice. Kafka's clients rely on that,
//! and get it only where the log cannot know better: see [`Newcomers::Resuming`].
//!
//! # Invariants
//! - The producers are a function of the log's commands: they expire by log time, and the bounds
//!   are constants. With other bounds, a replica would accept appends that its peers refuse:
//!   changing a bound changes the format.
//! - An active producer is never forgotten. If there are too many, new ones are refused.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quipu_formats::stored;
use quipu_protocol::batch::Producer;
use quipu_protocol::{Offset, OffsetRange, ProducerEpoch, ProducerId, Resolution, Sequence, Timestamp};

use super::offsets::MAX_OFFSET;
use crate::machine::MachineError;
use crate::types::{self, BatchOutcome};

/// Number of a producer's appends that are remembered. At most so many may be in flight under one
/// producer id.
pub const REMEMBERED_APPENDS: usize = 64;

/// Time after its last append at which a producer is forgotten, in milliseconds of log time (24
/// h). Clients must stop retrying before.
pub const PRODUCER_EXPIRY_MS: i64 = 24 * 60 * 60 * 1000;

/// Maximum number of producers that a log remembers. A full log forgets the producer with the
/// oldest last append if that is idle, and refuses the new one otherwise.
///
/// In a snapshot, a producer takes about 40 bytes after its first append, about 1 kB after
/// [`REMEMBERED_APPENDS`], and 3.1 kB at most. All of them take 51 MB at most.
pub const MAX_PRODUCERS: usize = 16_384;

/// Time after its last append for which a producer is active, in milliseconds of log time (5 min).
/// A client that retries for less than that is never forgotten in between.
pub(super) const PRODUCER_ACTIVE_MS: i64 = 5 * 60 * 1000;

/// Number of low bits that distinguish the producer ids of one millisecond.
const COUNTER_BITS: u32 = 20;

/// Smallest id that the catalog may allot at `now`. `next` is the smallest one that it has not
/// allotted.
///
/// An id contains the time of its allotment, so that a log can reject forged ids: milliseconds
/// since 1970 in the high bits, a counter in the low 20. Ids only grow, whatever the clock does,
/// so that none is reused. They stay positive until the year 2248.
pub fn next_producer_id(next: ProducerId, now: Timestamp) -> ProducerId {
    let earliest = now.get().clamp(0, i64::MAX >> COUNTER_BITS) << COUNTER_BITS;
    // Never 0: an id has to be positive.
    ProducerId::new(next.get().max(earliest).max(1))
}

/// Time at which `id` was allotted.
pub fn allocated_at(id: ProducerId) -> Timestamp {
    Timestamp::new(id.get() >> COUNTER_BITS)
}

/// Rule for the first batch of a producer that the log does not know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Newcomers {
    /// It has the sequence 0, and its id is newer than all forgotten ones.
    #[default]
    Strict,
    /// It may also have any sequence if its id may have been forgotten. Kafka's clients keep their ids
    /// for ever, and would be locked out otherwise.
    Resuming {
        /// Lower ids count as forgotten too: they may have written to a deleted topic of the same name.
        below: ProducerId,
    },
}

/// A producer that a log remembers.
#[derive(Clone, Copy, Debug)]
pub struct ProducerState {
    /// Its id.
    pub id: ProducerId,
    /// Its newest epoch.
    pub epoch: ProducerEpoch,
    /// Sequence of its last record under that epoch.
    pub last_sequence: Option<Sequence>,
    /// Time of its last append.
    pub last_append: Timestamp,
    /// First offset of its open transaction.
    pub transaction_start: Option<Offset>,
}

/// The producers of one log.
#[derive(Debug, Default)]
pub(crate) struct Producers {
    known: BTreeMap<ProducerId, Known>,
    /// The same producers by the log time of their last append.
    by_time: BTreeSet<(Timestamp, ProducerId)>,
    /// Newest id that was ever forgotten. Ids are allotted in order: refusing unknown ids up to
    /// this one refuses every id that may have appended before, whatever the clocks showed.
    forgotten: ProducerId,
    /// Ids below this one have been issued: the largest bound of any entry.
    next: ProducerId,
    /// First id that the catalog cannot have issued when the current entry was proposed,
    /// if the entry says so. Not part of the state.
    unissued: Option<ProducerId>,
}

impl PartialEq for Producers {
    fn eq(&self, other: &Self) -> bool {
        let Self { known, by_time, forgotten, next, unissued: _ } = self;
        (known, by_time, forgotten, next) == (&other.known, &other.by_time, &other.forgotten, &other.next)
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Known {
    epoch: ProducerEpoch,
    last_append: Timestamp,
    /// Last appends of this epoch, oldest first. Empty only if the epoch was raised without an
    /// append.
    appends: VecDeque<Remembered>,
    /// The previous epoch.
    ended: Option<EndedEpoch>,
}

/// An epoch under which nothing can be appended any more.
#[derive(Debug, PartialEq, Eq)]
struct EndedEpoch {
    epoch: ProducerEpoch,
    /// Next expected sequence at its end.
    next: Sequence,
    appends: VecDeque<Remembered>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Remembered {
    first: Sequence,
    last: Sequence,
    base: Offset,
}

impl Producers {
    /// Begins an entry whose leader saw that ids below `next` had been issued, and that those from
    /// `unissued` on cannot have been.
    ///
    /// Ids are ahead of the time if the catalog's clock was. Without `next`, a log whose leader
    /// has an old copy of the catalog would take them for forged, and not refuse them once they
    /// are forgotten: a retry could be appended twice.
    pub(crate) fn begin_entry(&mut self, next: ProducerId, unissued: Option<ProducerId>) {
        self.next = self.next.max(next);
        self.unissued = unissued;
        // A leader with a clock far ahead may have accepted a forged id, which would refuse all new producers.
        if let Some(unissued) = unissued.filter(|_| self.is_forged(self.forgotten)) {
            self.forgotten = ProducerId::new(unissued.get() - 1);
        }
    }

    /// Returns true if no difference between clocks explains the id.
    fn is_forged(&self, id: ProducerId) -> bool {
        let ahead = |unissued| allocated_at(id).get().saturating_sub(allocated_at(unissued).get());
        id >= self.next && self.unissued.is_some_and(|unissued| ahead(unissued) > PRODUCER_EXPIRY_MS)
    }

    /// Forgets producers whose last append is too long before the log time `now`.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        while let Some((last_append, id)) = self.by_time.first().copied()
            && now.get().saturating_sub(last_append.get()) > PRODUCER_EXPIRY_MS
        {
            self.forget(last_append, id);
        }
    }

    /// Counts the oldest producers as active, for as long as `is_kept` accepts them.
    pub(crate) fn renew_oldest(&mut self, is_kept: impl Fn(ProducerId) -> bool, now: Timestamp) {
        while let Some((last_append, id)) = self.by_time.first().copied()
            && now.get().saturating_sub(last_append.get()) > PRODUCER_ACTIVE_MS
            && let Some(known) = self.known.get_mut(&id).filter(|_| is_kept(id))
        {
            known.last_append = now;
            self.by_time.pop_first();
            self.by_time.insert((now, id));
        }
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = ProducerState> {
        self.known.iter().map(|(id, known)| ProducerState {
            id: *id,
            epoch: known.epoch,
            last_sequence: known.appends.back().map(|it| it.last),
            last_append: known.last_append,
            transaction_start: None,
        })
    }

    fn forget(&mut self, last_append: Timestamp, id: ProducerId) {
        self.by_time.remove(&(last_append, id));
        self.known.remove(&id);
        if !self.is_forged(id) {
            self.forgotten = self.forgotten.max(id);
        }
    }

    /// Answer to a batch of which it is unknown if it repeats an applied one; `None` if that is
    /// known.
    pub(crate) fn unknown_outcome(&self, producer: Producer, rule: Newcomers) -> Option<BatchOutcome> {
        match self.known.get(&producer.id) {
            None if self.may_resume(producer.id, rule) => None,
            None => (!self.may_be_new(producer.id)).then_some(BatchOutcome::UnknownProducer),
            Some(known) => {
                known.is_over(producer.epoch).then_some(BatchOutcome::ProducerFenced { current: known.epoch })
            }
        }
    }

    /// Returns true if an unknown id can be that of a new producer: it was issued, and cannot have
    /// been forgotten.
    fn may_be_new(&self, id: ProducerId) -> bool {
        id > self.forgotten && self.unissued.is_none_or(|unissued| id < unissued)
    }

    fn may_resume(&self, id: ProducerId, rule: Newcomers) -> bool {
        matches!(rule, Newcomers::Resuming { below } if id <= self.forgotten || id < below)
    }

    /// Accepts `count` records from `producer` at offset `base`. A refused append changes nothing.
    pub(crate) fn append(
        &mut self,
        producer: Producer,
        count: u32,
        base: Offset,
        now: Timestamp,
        rule: Newcomers,
    ) -> BatchOutcome {
        debug_assert!(count > 0, "a batch has records");
        let append = Remembered { first: producer.sequence, last: producer.sequence.advance(count - 1), base };
        let starts = producer.sequence == Sequence::new(0);
        match self.known.get_mut(&producer.id) {
            None => {
                match self.may_be_new(producer.id) {
                    true if starts => {}
                    _ if self.may_resume(producer.id, rule) => quipu_protocol::point!("producer-resumed"),
                    // Its earlier batches are being retried.
                    true if rule != Newcomers::Strict => {
                        return BatchOutcome::OutOfSequence { expected: Sequence::new(0) };
                    }
                    _ => return BatchOutcome::UnknownProducer,
                }
                if !self.make_room(now) {
                    return BatchOutcome::TooManyProducers { limit: MAX_PRODUCERS as u64 };
                }
                let appends = VecDeque::from([append]);
                let known = Known { epoch: producer.epoch, last_append: now, appends, ended: None };
                self.known.insert(producer.id, known);
            }
            Some(known) if known.is_over(producer.epoch) => {
                return BatchOutcome::ProducerFenced { current: known.epoch };
            }
            Some(known) if producer.epoch > known.epoch => {
                if !starts {
                    return BatchOutcome::OutOfSequence { expected: Sequence::new(0) };
                }
                self.by_time.remove(&(known.last_append, producer.id));
                known.end_epoch();
                known.epoch = producer.epoch;
                known.last_append = now;
                known.appends.push_back(append);
            }
            Some(known) => {
                if let Some(range) = known.repeats(append) {
                    return BatchOutcome::Duplicate(range);
                }
                let expected = known.next();
                if producer.sequence != expected {
                    return BatchOutcome::OutOfSequence { expected };
                }
                if known.appends.len() == REMEMBERED_APPENDS {
                    known.appends.pop_front();
                }
                known.appends.push_back(append);
                // All appends of an entry have the same time.
                if known.last_append == now {
                    return BatchOutcome::Appended(types::range(base, count.into()));
                }
                self.by_time.remove(&(known.last_append, producer.id));
                known.last_append = now;
            }
        }
        self.by_time.insert((now, producer.id));
        assert_eq!(self.known.len(), self.by_time.len(), "every producer known is in the order of times once");
        BatchOutcome::Appended(types::range(base, count.into()))
    }

    /// Offsets of `count` records of `producer`, if they repeat a remembered append.
    pub(crate) fn find_repeated(&self, producer: Producer, count: u32) -> Option<OffsetRange> {
        let known = self.known.get(&producer.id)?;
        let last = producer.sequence.advance(count.checked_sub(1)?);
        let append = Remembered { first: producer.sequence, last, base: Offset::ZERO };
        if known.epoch == producer.epoch && !known.is_over(producer.epoch) { known.repeats(append) } else { None }
    }

    /// Settles the outcome of the append of `producer` that begins with its sequence, at log time
    /// `now`. If it was not applied, its epoch ends, so that it never will be.
    pub(crate) fn resolve(&mut self, producer: Producer, now: Timestamp) -> Resolution {
        let Producer { id, epoch, sequence } = producer;
        let Some(known) = self.known.get_mut(&id) else {
            if !self.may_be_new(id) {
                return Resolution::Forgotten;
            }
            if !self.make_room(now) {
                // Unknown ids up to this one are refused, so that the append cannot be applied any
                // more.
                self.forgotten = self.forgotten.max(id);
                return Resolution::NotAppended;
            }
            let mut known = Known { epoch, last_append: now, appends: VecDeque::new(), ended: None };
            known.raise_epoch();
            self.known.insert(id, known);
            self.by_time.insert((now, id));
            return Resolution::NotAppended;
        };
        if let Some(ended) = known.ended.as_ref().filter(|ended| ended.epoch == epoch) {
            return resolved_of(&ended.appends, ended.next, sequence);
        }
        if epoch < known.epoch {
            // Nothing was appended between the remembered epoch and this one.
            let nothing_appended = known.ended.as_ref().is_none_or(|ended| epoch > ended.epoch);
            return if nothing_appended { Resolution::NotAppended } else { Resolution::Forgotten };
        }
        if epoch > known.epoch {
            // Nothing was appended under this epoch, and nothing may be from now on.
            known.end_epoch();
            known.epoch = epoch;
            known.raise_epoch();
            return Resolution::NotAppended;
        }
        let resolved = resolved_of(&known.appends, known.next(), sequence);
        if resolved == Resolution::NotAppended {
            known.raise_epoch();
        }
        resolved
    }

    /// Makes room for one more producer at log time `now`. Returns false if every producer is
    /// active.
    fn make_room(&mut self, now: Timestamp) -> bool {
        let oldest = self.by_time.first().copied().filter(|_| self.known.len() >= MAX_PRODUCERS);
        let Some((last_append, id)) = oldest else { return true };
        if now.get().saturating_sub(last_append.get()) <= PRODUCER_ACTIVE_MS {
            return false;
        }
        self.forget(last_append, id);
        true
    }

    /// Newest id that was ever forgotten; part of a snapshot.
    pub(crate) fn forgotten(&self) -> ProducerId {
        self.forgotten
    }

    /// Ids below this one have been issued; part of a snapshot.
    pub(crate) fn next(&self) -> ProducerId {
        self.next
    }

    /// Number of producers.
    pub(crate) fn count(&self) -> usize {
        self.known.len()
    }

    /// Encodes the producers for a snapshot, by id.
    pub(crate) fn snapshot(&self) -> Vec<stored::Producer> {
        self.known
            .iter()
            .map(|(id, known)| stored::Producer {
                id: id.get(),
                epoch: known.epoch.get().into(),
                last_append: known.last_append.get(),
                appends: appends_snapshot(&known.appends),
                ended: known.ended.as_ref().map(|ended| stored::EndedEpoch {
                    epoch: ended.epoch.get().into(),
                    next_sequence: ended.next.get(),
                    appends: appends_snapshot(&ended.appends),
                }),
            })
            .collect()
    }

    /// Decodes the producers of a snapshot.
    pub(crate) fn from_snapshot(snapshot: &[stored::Producer], forgotten: ProducerId) -> Result<Self, MachineError> {
        let mut producers = Self { forgotten, ..Self::default() };
        for producer in snapshot {
            let id = ProducerId::new(producer.id);
            let epoch = epoch_of(producer.epoch)?;
            if producer.appends.is_empty() && producer.ended.is_none() {
                return Err(refuse(format!("producer {id} has no append")));
            }
            let appends = appends_of(&producer.appends)?;
            let last_append = Timestamp::new(producer.last_append);
            let ended = producer.ended.as_ref().map(ended_of).transpose()?;
            if ended.as_ref().is_some_and(|ended| ended.epoch > epoch) {
                return Err(refuse(format!("producer {id} has ended a later epoch than its own")));
            }
            let known = Known { epoch, last_append, appends, ended };
            if producers.known.insert(id, known).is_some() {
                return Err(refuse(format!("producer {id} twice")));
            }
            producers.by_time.insert((last_append, id));
        }
        if producers.known.len() > MAX_PRODUCERS {
            return Err(refuse(format!("{} producers", producers.known.len())));
        }
        Ok(producers)
    }
}

impl Known {
    /// The sequence that follows its last append.
    fn next(&self) -> Sequence {
        self.appends.back().map_or(Sequence::new(0), |append| append.last.advance(1))
    }

    /// Offsets of the remembered append that `append` repeats.
    fn repeats(&self, append: Remembered) -> Option<OffsetRange> {
        // Most appends follow the last one and need no further check: far fewer appends are
        // remembered than there are sequences.
        if append.first == self.next() {
            return None;
        }
        let same = |earlier: &&Remembered| (earlier.first, earlier.last) == (append.first, append.last);
        let earlier = self.appends.iter().rev().find(same)?;
        quipu_protocol::point!("append-repeated");
        Some(earlier.range())
    }

    /// Returns true if nothing can be appended under `epoch` any more. The highest possible epoch
    /// ends without a newer one.
    fn is_over(&self, epoch: ProducerEpoch) -> bool {
        epoch < self.epoch || self.ended.as_ref().is_some_and(|ended| ended.epoch == epoch)
    }

    /// Remembers the epoch as ended, with its appends. An epoch without appends does not replace
    /// the previous one, unless it is the highest possible epoch.
    fn end_epoch(&mut self) {
        if self.appends.is_empty() && self.ended.is_some() && self.epoch != ProducerEpoch::new(i16::MAX) {
            return;
        }
        let (next, appends) = (self.next(), std::mem::take(&mut self.appends));
        self.ended = Some(EndedEpoch { epoch: self.epoch, next, appends });
    }

    /// Ends the epoch: nothing can be appended under it any more. After the highest possible
    /// epoch, the producer cannot append at all.
    fn raise_epoch(&mut self) {
        quipu_protocol::point!("producer-epoch-raised");
        self.end_epoch();
        self.epoch = ProducerEpoch::new(self.epoch.get().saturating_add(1));
    }
}

impl Remembered {
    fn range(&self) -> OffsetRange {
        let count = (i64::from(self.last.get()) - i64::from(self.first.get())) & 0x7fff_ffff;
        types::range(self.base, count.cast_unsigned() + 1)
    }
}

/// Outcome of the append that begins with `sequence`, in an epoch with the last appends `appends`
/// and the next expected sequence `next`.
fn resolved_of(appends: &VecDeque<Remembered>, next: Sequence, sequence: Sequence) -> Resolution {
    if let Some(append) = appends.iter().rev().find(|append| append.first == sequence) {
        return Resolution::Appended(append.range());
    }
    // Sequences wrap around: one that is less than half of them ahead was not appended yet.
    let ahead = (i64::from(sequence.get()) - i64::from(next.get())) & 0x7fff_ffff;
    if ahead < 1 << 30 { Resolution::NotAppended } else { Resolution::Forgotten }
}

fn appends_snapshot(appends: &VecDeque<Remembered>) -> Vec<stored::Remembered> {
    let remembered = |append: &Remembered| stored::Remembered {
        first_sequence: append.first.get(),
        last_sequence: append.last.get(),
        base_offset: append.base.get(),
    };
    appends.iter().map(remembered).collect()
}

fn refuse(reason: String) -> MachineError {
    MachineError::new("a producer of a log's snapshot", reason)
}

fn epoch_of(epoch: i32) -> Result<ProducerEpoch, MachineError> {
    i16::try_from(epoch).map(ProducerEpoch::new).map_err(|_| refuse(format!("epoch {epoch}")))
}

fn sequence_of(sequence: i32) -> Result<Sequence, MachineError> {
    if sequence < 0 { Err(refuse("a negative sequence".to_owned())) } else { Ok(Sequence::new(sequence)) }
}

fn ended_of(ended: &stored::EndedEpoch) -> Result<EndedEpoch, MachineError> {
    Ok(EndedEpoch {
        epoch: epoch_of(ended.epoch)?,
        next: sequence_of(ended.next_sequence)?,
        appends: appends_of(&ended.appends)?,
    })
}

fn appends_of(snapshot: &[stored::Remembered]) -> Result<VecDeque<Remembered>, MachineError> {
    if snapshot.len() > REMEMBERED_APPENDS {
        return Err(refuse(format!("{} appends", snapshot.len())));
    }
    let mut appends = VecDeque::with_capacity(snapshot.len());
    for append in snapshot {
        if append.base_offset > MAX_OFFSET {
            return Err(refuse(format!("an append at offset {}", append.base_offset)));
        }
        appends.push_back(Remembered {
            first: sequence_of(append.first_sequence)?,
            last: sequence_of(append.last_sequence)?,
            base: Offset::new(append.base_offset),
        });
    }
    Ok(appends)
}

#[cfg(test)]
mod tests;
