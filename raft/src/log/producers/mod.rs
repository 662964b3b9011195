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
//! - An active producer is never forgotten. If a user has too many, its new ones are refused.
//! - The crowd of one user does not make the log forget the few producers of another one.

mod accounts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quipu_formats::stored;
use quipu_protocol::batch::Producer;
use quipu_protocol::{Offset, OffsetRange, ProducerEpoch, ProducerId, Resolution, Sequence, Timestamp};

use super::offsets::MAX_OFFSET;
use crate::machine::MachineError;
use crate::types::{self, BatchOutcome};
use accounts::{Account, Accounts, PRODUCER_SLOTS};

pub use accounts::MAX_PRODUCER_SLOTS;

/// Number of a producer's appends that are remembered. At most so many may be in flight under one
/// producer id.
pub const REMEMBERED_APPENDS: usize = 64;

/// Time after its last append at which a producer is forgotten, in milliseconds of log time (24
/// h). Clients must stop retrying before.
pub const PRODUCER_EXPIRY_MS: i64 = 24 * 60 * 60 * 1000;

/// Number of producers, and of their slots, above which a log is crowded. It then forgets those that are not active.
const CROWDED_PRODUCERS: usize = 16_384;
const CROWDED_SLOTS: usize = MAX_PRODUCER_SLOTS / 4;

/// Answer to a batch for which the log or its user has no slot.
const NO_ROOM: BatchOutcome = BatchOutcome::TooManyProducers { limit: MAX_PRODUCER_SLOTS as u64 };

/// Time after its last append for which a producer is active, in milliseconds of log time (5 min).
/// A client that retries for less than that is never forgotten in between.
pub(in crate::log) const PRODUCER_ACTIVE_MS: i64 = 5 * 60 * 1000;

/// Time by which the clock of a client or a node may be wrong, in ms. A producer is crowded out only after twice that.
pub(in crate::log) const MAX_SKEW_MS: i64 = PRODUCER_ACTIVE_MS / 2;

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
    /// Derived from `known`.
    accounts: Accounts,
    /// For each account, the log time of the last append of any producer that was forgotten before its expiry.
    crowded_out: BTreeMap<Account, Timestamp>,
    /// Log time of the newest batch from the future whose producer is not kept until then.
    ahead_until: Option<Timestamp>,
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
        let Self { known, by_time, accounts, crowded_out, ahead_until, forgotten, next, unissued: _ } = self;
        (known, by_time, forgotten, next) == (&other.known, &other.by_time, &other.forgotten, &other.next)
            && (accounts, crowded_out, ahead_until) == (&other.accounts, &other.crowded_out, &other.ahead_until)
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Known {
    account: Account,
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

    /// Forgets the producers that have expired by the log time `now`, and in a crowded log all that are not active.
    /// Those that `is_kept` accepts count as active instead. In a crowded log, so do those of small users.
    pub(crate) fn expire(&mut self, now: Timestamp, is_kept: impl Fn(ProducerId) -> bool) {
        while let Some((last_append, id)) = self.by_time.first().copied() {
            let idle_ms = now.get().saturating_sub(last_append.get());
            let has_expired = idle_ms > PRODUCER_EXPIRY_MS;
            let is_crowded_out = idle_ms > PRODUCER_ACTIVE_MS && self.is_crowded();
            if !has_expired && !is_crowded_out {
                return;
            }
            let mut known = self.remove(id);
            if is_kept(id) || (!has_expired && self.accounts.is_spared(known.account)) {
                known.last_append = now;
                self.insert(id, known);
                continue;
            }
            if !self.is_forged(id) {
                self.forgotten = self.forgotten.max(id);
            }
            if !has_expired {
                self.note_crowded_out(known.account, last_append);
            }
        }
    }

    fn note_crowded_out(&mut self, account: Account, last_append: Timestamp) {
        let is_new_account = self.crowded_out.insert(account, last_append).is_none();
        if is_new_account {
            self.crowded_out.retain(|_, until| last_append.get().saturating_sub(until.get()) <= PRODUCER_EXPIRY_MS);
        }
    }

    /// Records that the last batch of `id` has timestamps in the future, up to the log time `until`.
    ///
    /// Once its producer is forgotten, its retry would look newer than all forgotten batches. So the producer is kept
    /// until then. If slots are short, timestamps [prove nothing](Self::newest_forgotten) until then instead.
    pub(crate) fn on_batch_ahead(&mut self, id: ProducerId, until: Timestamp) {
        if self.accounts.total() > CROWDED_SLOTS {
            self.ahead_until = self.ahead_until.max(Some(until));
            return;
        }
        let mut known = self.remove(id);
        known.last_append = known.last_append.max(until);
        self.insert(id, known);
    }

    /// Log time of the newest timestamp that a batch may have if it was crowded out by `last_append`. `None` if that
    /// may still be in the future.
    pub(crate) fn newest_forgotten(&self, last_append: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let newest = self.ahead_until.map_or(last_append, |ahead| ahead.max(last_append));
        (newest < now).then_some(newest)
    }

    fn is_crowded(&self) -> bool {
        self.known.len() > CROWDED_PRODUCERS || self.accounts.total() > CROWDED_SLOTS
    }

    /// If the log may have forgotten the producer `id` of `user` although it had not expired by `now`: the latest log
    /// time of its last append.
    pub(crate) fn crowded_out_at(&self, id: ProducerId, user: &str, now: Timestamp) -> Option<Timestamp> {
        if self.crowded_out.is_empty() || id > self.forgotten || self.known.contains_key(&id) {
            return None;
        }
        let until = *self.crowded_out.get(&Account::of(user))?;
        (now.get().saturating_sub(until.get()) <= PRODUCER_EXPIRY_MS).then_some(until)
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
                // Its earlier batches are being retried.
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
        self.insert(producer.id, Known { account, epoch: producer.epoch, last_append: now, appends, ended: None });
        BatchOutcome::Appended(append.range())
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
            let mut known = Known { account, epoch, last_append: now, appends: VecDeque::new(), ended: None };
            known.raise_epoch();
            self.insert(id, known);
        } else {
            // Unknown ids up to this one are refused, so that the append cannot be applied any more.
            self.forgotten = self.forgotten.max(id);
        }
        Resolution::NotAppended
    }

    /// Returns true if a leader may propose to resolve an append of `id`. This refuses long before [`Self::resolve`] runs
    /// out of slots, which would lock out the new producers of all users.
    pub(crate) fn has_room_to_resolve(&self, id: ProducerId, user: &str) -> bool {
        self.known.contains_key(&id) || self.accounts.has_room_for_producer(Account::of(user))
    }

    /// The accounts whose producers were crowded out; part of a snapshot.
    pub(crate) fn crowded_out(&self) -> Vec<stored::CrowdedOut> {
        let encode =
            |(account, until): (&Account, &Timestamp)| stored::CrowdedOut { account: account.0, until: until.get() };
        self.crowded_out.iter().map(encode).collect()
    }

    /// Time until which timestamps prove nothing; part of a snapshot.
    pub(crate) fn ahead_until(&self) -> Option<Timestamp> {
        self.ahead_until
    }

    /// Newest id that was ever forgotten; part of a snapshot.
    pub(crate) fn forgotten(&self) -> ProducerId {
        self.forgotten
    }

    /// Ids below this one have been issued; part of a snapshot.
    pub(crate) fn next(&self) -> ProducerId {
        self.next
    }

    /// Used part of [`MAX_PRODUCER_SLOTS`].
    pub(crate) fn slots(&self) -> usize {
        self.accounts.total()
    }

    /// Encodes the producers for a snapshot, by id.
    pub(crate) fn snapshot(&self) -> Vec<stored::Producer> {
        self.known
            .iter()
            .map(|(id, known)| stored::Producer {
                id: id.get(),
                account: known.account.0,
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
    pub(crate) fn from_snapshot(snapshot: &stored::LogState) -> Result<Self, MachineError> {
        let decode = |stored: &stored::CrowdedOut| (Account(stored.account), Timestamp::new(stored.until));
        let mut producers = Self {
            forgotten: ProducerId::new(snapshot.forgotten_producer),
            crowded_out: snapshot.crowded_out.iter().map(decode).collect(),
            ahead_until: snapshot.ahead_until.map(Timestamp::new),
            ..Self::default()
        };
        for producer in &snapshot.producers {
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
            if producers.known.contains_key(&id) {
                return Err(refuse(format!("producer {id} twice")));
            }
            producers.insert(id, Known { account: Account(producer.account), epoch, last_append, appends, ended });
        }
        if producers.slots() > MAX_PRODUCER_SLOTS {
            return Err(refuse(format!("{} slots", producers.slots())));
        }
        Ok(producers)
    }
}

impl Known {
    fn slots(&self) -> usize {
        PRODUCER_SLOTS + self.appends.len() + self.ended.as_ref().map_or(0, |ended| ended.appends.len())
    }

    /// See [`Producers::resolve`].
    fn resolve(&mut self, epoch: ProducerEpoch, sequence: Sequence) -> Resolution {
        if let Some(ended) = self.ended.as_ref().filter(|ended| ended.epoch == epoch) {
            return resolved_of(&ended.appends, ended.next, sequence);
        }
        if epoch < self.epoch {
            // Nothing was appended between the remembered epoch and this one.
            let nothing_appended = self.ended.as_ref().is_none_or(|ended| epoch > ended.epoch);
            return if nothing_appended { Resolution::NotAppended } else { Resolution::Forgotten };
        }
        if epoch > self.epoch {
            // Nothing was appended under this epoch, and nothing may be from now on.
            self.end_epoch();
            self.epoch = epoch;
            self.raise_epoch();
            return Resolution::NotAppended;
        }
        let resolved = resolved_of(&self.appends, self.next(), sequence);
        if resolved == Resolution::NotAppended {
            self.raise_epoch();
        }
        resolved
    }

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
