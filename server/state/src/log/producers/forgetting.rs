//! A log forgets a producer after a day, or after five minutes if the log is crowded.
//!
//! A log is *crowded* if it remembers very many producers. A producer that it forgets early for that reason is *crowded
//! out*. For each user, the log notes the last time at which such a producer has appended. A leader needs that to find
//! out whether a batch of an unknown producer is a retry.

use quipu_protocol::batch::{BatchHeader, BatchKind};
use quipu_protocol::{ProducerId, Timestamp};

use super::Producers;
use super::accounts::{Account, MAX_PRODUCER_SLOTS};

/// Time after its last append at which a producer is forgotten, in milliseconds of log time (24
/// h). Clients must stop retrying before.
pub const PRODUCER_EXPIRY_MS: i64 = 24 * 60 * 60 * 1000;

/// Number of producers, and of their slots, above which a log is crowded. It then forgets those that are not active.
pub(super) const CROWDED_PRODUCERS: usize = 16_384;
pub(super) const CROWDED_SLOTS: usize = MAX_PRODUCER_SLOTS / 4;

/// Time after its last append for which a producer is active, in milliseconds of log time (5 min).
/// A client that retries for less than that is never forgotten in between.
pub(in crate::log) const PRODUCER_ACTIVE_MS: i64 = 5 * 60 * 1000;

/// Time by which the clock of a client or a node may be wrong, in ms. A producer is crowded out only after twice that.
pub(in crate::log) const MAX_SKEW_MS: i64 = PRODUCER_ACTIVE_MS / 2;

/// The range of the timestamps of an account's batches that were dated in the future. Both ends are in log time, and
/// are reduced by [`MAX_SKEW_MS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AheadBatches {
    pub(super) from: Timestamp,
    pub(super) until: Timestamp,
}

impl Producers {
    /// Forgets the producers that have expired by the log time `now`. A crowded log also forgets those that are not
    /// active.
    ///
    /// Two kinds of producers stay, as if they had just appended: those for which `is_kept` is true, and those of small
    /// users that have not expired.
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

    /// Records that a producer of `account` was forgotten early. Each new account also clears out the notes that have
    /// expired, which bounds their number.
    fn note_crowded_out(&mut self, account: Account, last_append: Timestamp) {
        let is_new_account = self.crowded_out.insert(account, last_append).is_none();
        if is_new_account {
            self.crowded_out.retain(|_, until| is_within_expiry(*until, last_append));
        }
    }

    /// Records that the last batch of `id`, appended at `now`, has timestamps in the future, up to the log time `until`.
    ///
    /// The log recognizes a new batch by a timestamp that is later than the last append of any forgotten producer. The
    /// retry of a batch from the future would pass that test wrongly. So its producer is kept until `until`. If slots
    /// are short, the account remembers the range of such timestamps instead.
    pub(crate) fn on_batch_ahead(&mut self, id: ProducerId, now: Timestamp, until: Timestamp) {
        let are_slots_short = self.accounts.total() > CROWDED_SLOTS;
        let mut known = self.remove(id);
        let mut batches = AheadBatches { from: until, until };
        if known.last_append > now {
            // Earlier batches from the future keep the producer already. The span includes them.
            let oldest = Timestamp::new(known.last_append.get().saturating_sub(known.ahead_span_ms.into()));
            batches.from = oldest.max(now).min(until);
            batches.until = known.last_append.max(until);
        }
        if are_slots_short {
            self.note_ahead(known.account, batches, now);
            known.last_append = now;
        } else {
            known.last_append = batches.until;
            let span_ms = batches.until.get().saturating_sub(batches.from.get());
            known.ahead_span_ms = u32::try_from(span_ms).unwrap_or(u32::MAX);
        }
        self.insert(id, known);
    }

    /// Widens the account's range of future timestamps to include `batches`. An expired range is replaced.
    fn note_ahead(&mut self, account: Account, mut batches: AheadBatches, now: Timestamp) {
        match self.ahead.get(&account).filter(|earlier| is_within_expiry(earlier.until, now)) {
            Some(earlier) => {
                batches.from = batches.from.min(earlier.from);
                batches.until = batches.until.max(earlier.until);
            }
            None => self.ahead.retain(|_, other| is_within_expiry(other.until, now)),
        }
        self.ahead.insert(account, batches);
    }

    /// Returns true if a batch of `user` cannot be the retry of a producer that was crowded out, judging by its
    /// timestamp. `time` is that timestamp, converted to log time.
    pub(crate) fn is_unlike_forgotten(&self, user: &str, time: Timestamp, now: Timestamp) -> bool {
        let account = Account::of(user);
        let Some(last_append) = self.crowded_out.get(&account).filter(|until| is_within_expiry(**until, now)) else {
            return true;
        };
        let is_after = |other: Timestamp| time.get() > other.get().saturating_add(MAX_SKEW_MS);
        // Future timestamps are recorded as at most a day ahead, so `ahead.until` may stand for any later one. A time
        // after the range therefore proves something only once the range has passed.
        let is_outside = |ahead: &AheadBatches| time < ahead.from || (ahead.until < now && is_after(ahead.until));
        is_after(*last_append) && self.ahead.get(&account).is_none_or(is_outside)
    }

    fn is_crowded(&self) -> bool {
        self.known.len() > CROWDED_PRODUCERS || self.accounts.total() > CROWDED_SLOTS
    }

    /// Returns the latest log time at which the producer `id` can have appended, if the log may have forgotten it
    /// before its expiry. The notes of all users count, since a producer may connect again under another login.
    pub(crate) fn crowded_out_at(&self, id: ProducerId, now: Timestamp) -> Option<Timestamp> {
        if id > self.forgotten || self.known.contains_key(&id) {
            return None;
        }
        let latest = self.crowded_out.values().copied().max()?;
        is_within_expiry(latest, now).then_some(latest)
    }
}

/// Returns true for a batch without a transaction. A transactional batch never repeats a forgotten one: a log forgets a
/// producer only between its transactions, when the producer has nothing to retry.
pub(in crate::log) fn may_repeat_forgotten(header: &BatchHeader) -> bool {
    header.kind == BatchKind::Plain
}

/// Returns true if a batch of the log time `time` may still be retried at `now`.
fn is_within_expiry(time: Timestamp, now: Timestamp) -> bool {
    now.get().saturating_sub(time.get()) <= PRODUCER_EXPIRY_MS
}
