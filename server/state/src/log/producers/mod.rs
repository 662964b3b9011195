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
//! This is stricter than Kafka, which accepts any sequence from an unknown id. In Kafka, after an expiry, sequence 5
//! can be applied before 0, and a retry can be applied twice. Kafka's clients rely on being accepted after an expiry,
//! so they get an exception for ids that may have been forgotten: see [`Newcomers::Resuming`].
//!
//! # Invariants
//! - The producers are a function of the log's commands: they expire by log time, and the bounds
//!   are constants. With other bounds, a replica would accept appends that its peers refuse:
//!   changing a bound changes the format.
//! - An active producer is never forgotten. If a user has too many, its new ones are refused.
//! - Many producers of one user do not make the log forget the few producers of another user.

mod accounts;
mod forgetting;
mod known;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use accounts::{Account, Accounts, PRODUCER_SLOTS};
use forgetting::AheadBatches;
use known::{Known, Remembered};
use quipu_protocol::batch::Producer;
use quipu_protocol::{Offset, OffsetRange, ProducerEpoch, ProducerId, Resolution, Sequence, Timestamp};
use quipu_raft::types::{self, BatchOutcome};

pub use accounts::MAX_PRODUCER_SLOTS;
pub use forgetting::PRODUCER_EXPIRY_MS;
pub(in crate::log) use forgetting::{MAX_SKEW_MS, PRODUCER_ACTIVE_MS, may_repeat_forgotten};

/// Number of a producer's appends that are remembered. A client must not have more appends than this in flight under
/// one producer id.
pub const REMEMBERED_APPENDS: usize = 64;

/// Answer to a batch for which the log or its user has no slot.
const NO_ROOM: BatchOutcome = BatchOutcome::TooManyProducers { limit: MAX_PRODUCER_SLOTS as u64 };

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
    /// The batch must have the sequence 0, and the producer's id must be newer than all forgotten ids.
    #[default]
    Strict,
    /// The batch may have any sequence if the producer's id may have been forgotten. Kafka's clients keep their ids for
    /// ever, and would be locked out otherwise.
    Resuming {
        /// Lower ids count as forgotten too: they may have written to a deleted topic of the same name.
        below: ProducerId,
    },
}

/// A producer that a log remembers.
#[derive(Clone, Copy, Debug)]
pub struct ProducerState {
    /// Id of the producer.
    pub id: ProducerId,
    /// Newest epoch of the producer.
    pub epoch: ProducerEpoch,
    /// Sequence of the last record under that epoch; `None` if the epoch has no append.
    pub last_sequence: Option<Sequence>,
    /// Time of the producer's last append.
    pub last_append: Timestamp,
    /// First offset of the producer's open transaction; `None` if it has none in this log.
    pub transaction_start: Option<Offset>,
}

/// The producers of one log.
#[derive(Debug, Default)]
pub(crate) struct Producers {
    /// The producers that the log remembers.
    known: BTreeMap<ProducerId, Known>,
    /// The ids of the known producers, by the log time of their last append.
    by_time: BTreeSet<(Timestamp, ProducerId)>,
    /// The slots of each user. They follow from `known`.
    accounts: Accounts,
    /// For each account, the log time of the last append of any producer that was forgotten before its expiry.
    crowded_out: BTreeMap<Account, Timestamp>,
    /// For each account, the range of the future timestamps whose producers the log could not keep until that time.
    ahead: BTreeMap<Account, AheadBatches>,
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
        let Self { known, by_time, accounts, crowded_out, ahead, forgotten, next, unissued: _ } = self;
        (known, by_time, forgotten, next) == (&other.known, &other.by_time, &other.forgotten, &other.next)
            && (accounts, crowded_out, ahead) == (&other.accounts, &other.crowded_out, &other.ahead)
    }
}

impl Producers {
    /// Takes the bounds of producer ids from an entry. Its leader knew that the ids below `next` had been issued, and
    /// that the ids from `unissued` on cannot have been.
    ///
    /// An id contains the time of its allotment, so a genuine id lies in the future if the catalog's clock was ahead.
    /// `next` keeps such an id from being taken for forged. That matters because a forged id is not recorded when it is
    /// forgotten, so that a retry under it could be appended twice.
    pub(crate) fn begin_entry(&mut self, next: ProducerId, unissued: Option<ProducerId>) {
        self.next = self.next.max(next);
        self.unissued = unissued;
        // A leader whose clock was far ahead may have accepted a forged id. As the newest forgotten id, it would make
        // the log refuse all new producers, so the bound is lowered again.
        if let Some(unissued) = unissued.filter(|_| self.is_forged(self.forgotten)) {
            self.forgotten = ProducerId::new(unissued.get() - 1);
        }
    }

    /// Returns true if `id` is not known as issued, and claims a time so far in the future that no difference between
    /// clocks explains it.
    fn is_forged(&self, id: ProducerId) -> bool {
        let ahead = |unissued| allocated_at(id).get().saturating_sub(allocated_at(unissued).get());
        id >= self.next && self.unissued.is_some_and(|unissued| ahead(unissued) > PRODUCER_EXPIRY_MS)
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = ProducerState> {
        self.known.iter().map(|(id, known)| ProducerState {
            id: *id,
            epoch: known.epoch,
            last_sequence: known.appends.back().map(|append| append.last),
            last_append: known.last_append,
            transaction_start: None,
        })
    }

    fn insert(&mut self, id: ProducerId, known: Known) {
        self.accounts.resize(known.account, 0, known.slots());
        self.by_time.insert((known.last_append, id));
        self.known.insert(id, known);
        assert_eq!(self.known.len(), self.by_time.len(), "every producer known is in the order of times once");
    }

    fn remove(&mut self, id: ProducerId) -> Known {
        let known = self.known.remove(&id).expect("a producer in the order of times is known");
        self.by_time.remove(&(known.last_append, id));
        self.accounts.resize(known.account, known.slots(), 0);
        known
    }

    /// Returns the refusal for a batch if the log cannot tell whether the batch repeats an applied one: its producer
    /// may have been forgotten, or its epoch has ended. Returns `None` otherwise.
    pub(crate) fn unknown_outcome(&self, producer: Producer, rule: Newcomers) -> Option<BatchOutcome> {
        match self.known.get(&producer.id) {
            None if self.may_resume(producer.id, rule) => None,
            None => (!self.may_be_new(producer.id)).then_some(BatchOutcome::UnknownProducer),
            Some(known) => {
                known.is_over(producer.epoch).then_some(BatchOutcome::ProducerFenced { current: known.epoch })
            }
        }
    }

    /// Returns true if an unknown id can belong to a new producer: the id can have been issued, and cannot have been
    /// forgotten.
    fn may_be_new(&self, id: ProducerId) -> bool {
        id > self.forgotten && self.unissued.is_none_or(|unissued| id < unissued)
    }

    fn may_resume(&self, id: ProducerId, rule: Newcomers) -> bool {
        matches!(rule, Newcomers::Resuming { below } if id <= self.forgotten || id < below)
    }

    /// Returns true if the producer `id` is unknown, and `rule` lets it begin at any sequence.
    pub(crate) fn would_resume(&self, id: ProducerId, rule: Newcomers) -> bool {
        self.may_resume(id, rule) && !self.known.contains_key(&id)
    }

    /// Accepts `count` records from `producer` at offset `base`. A new producer counts for `user`. A refused append
    /// changes nothing.
    pub(crate) fn append(
        &mut self,
        producer: Producer,
        count: u32,
        base: Offset,
        now: Timestamp,
        rule: Newcomers,
        user: &str,
    ) -> BatchOutcome {
        debug_assert!(count > 0, "a batch has records");
        let append = Remembered { first: producer.sequence, last: producer.sequence.advance(count - 1), base };
        let Some(known) = self.known.get_mut(&producer.id) else {
            return self.append_first(producer, append, now, rule, user);
        };
        if known.is_over(producer.epoch) {
            return BatchOutcome::ProducerFenced { current: known.epoch };
        }
        let begins_epoch = producer.epoch > known.epoch;
        if !begins_epoch && let Some(range) = known.repeats(append) {
            return BatchOutcome::Duplicate(range);
        }
        let expected = if begins_epoch { Sequence::new(0) } else { known.next() };
        if producer.sequence != expected {
            return BatchOutcome::OutOfSequence { expected };
        }
        let replaces_oldest = !begins_epoch && known.appends.len() == REMEMBERED_APPENDS;
        if !replaces_oldest && !self.accounts.has_reserve(known.account, 1) {
            return NO_ROOM;
        }

        let slots_before = known.slots();
        if begins_epoch {
            known.end_epoch();
            known.epoch = producer.epoch;
        }
        if replaces_oldest {
            known.appends.pop_front();
        }
        known.appends.push_back(append);
        self.accounts.resize(known.account, slots_before, known.slots());
        // All appends of an entry have the same time.
        if known.last_append < now {
            self.by_time.remove(&(known.last_append, producer.id));
            self.by_time.insert((now, producer.id));
            known.last_append = now;
        }
        BatchOutcome::Appended(types::range(base, count.into()))
    }

    /// Accepts the batch of a producer that the log does not know.
    fn append_first(
        &mut self,
        producer: Producer,
        append: Remembered,
        now: Timestamp,
        rule: Newcomers,
        user: &str,
    ) -> BatchOutcome {
        let may_be_new = self.may_be_new(producer.id);
        let is_new = may_be_new && producer.sequence == Sequence::new(0);
        if !is_new {
            if self.may_resume(producer.id, rule) {
                quipu_protocol::point!("producer-resumed");
            } else if may_be_new && rule != Newcomers::Strict {
                // A new producer must begin at 0. This answer makes the client send its earlier batches again.
                return BatchOutcome::OutOfSequence { expected: Sequence::new(0) };
            } else {
                return BatchOutcome::UnknownProducer;
            }
        }
        let account = Account::of(user);
        if !self.accounts.has_room_for_producer(account) {
            return NO_ROOM;
        }
        let appends = VecDeque::from([append]);
        self.insert(producer.id, Known::new(account, producer.epoch, now, appends));
        BatchOutcome::Appended(append.range())
    }

    /// Offsets of `count` records of `producer`, if they repeat a remembered append.
    pub(crate) fn find_repeated(&self, producer: Producer, count: u32) -> Option<OffsetRange> {
        let known = self.known.get(&producer.id)?;
        let last = producer.sequence.advance(count.checked_sub(1)?);
        let append = Remembered { first: producer.sequence, last, base: Offset::ZERO };
        if known.epoch != producer.epoch || known.is_over(producer.epoch) {
            return None;
        }
        known.repeats(append)
    }

    /// Settles the outcome of the append of `producer` that begins with its sequence, at log time
    /// `now`. If it was not applied, its epoch ends, so that it never will be.
    pub(crate) fn resolve(&mut self, producer: Producer, now: Timestamp, user: &str) -> Resolution {
        let Producer { id, epoch, sequence } = producer;
        if let Some(known) = self.known.get_mut(&id) {
            let slots_before = known.slots();
            let resolution = known.resolve(epoch, sequence);
            self.accounts.resize(known.account, slots_before, known.slots());
            return resolution;
        }
        if !self.may_be_new(id) {
            return Resolution::Forgotten;
        }
        let account = Account::of(user);
        if self.accounts.has_reserve(account, PRODUCER_SLOTS) {
            let mut known = Known::new(account, epoch, now, VecDeque::new());
            known.raise_epoch();
            self.insert(id, known);
        } else {
            // There is no slot to remember the ended epoch. The id counts as forgotten instead, which also keeps the
            // append from being applied.
            self.forgotten = self.forgotten.max(id);
        }
        Resolution::NotAppended
    }

    /// Returns true if a leader may propose to resolve an append of `id`.
    ///
    /// The leader refuses long before [`Self::resolve`] would run out of slots. In that case `resolve` marks the id as
    /// forgotten, which also locks out the new producers of other users.
    pub(crate) fn has_room_to_resolve(&self, id: ProducerId, user: &str) -> bool {
        self.known.contains_key(&id) || self.accounts.has_room_for_producer(Account::of(user))
    }

    /// Used part of [`MAX_PRODUCER_SLOTS`].
    pub(crate) fn slots(&self) -> usize {
        self.accounts.total()
    }
}

#[cfg(test)]
mod tests;
