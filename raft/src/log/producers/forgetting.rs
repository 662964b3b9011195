//! When a log forgets a producer: after a day, or after five minutes if the log is crowded.
//!
//! A crowded log notes whose producers it has forgotten early, and until when they wrote. A leader needs that to find
//! out whether a batch of an unknown producer is a retry.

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

impl Producers {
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
}
