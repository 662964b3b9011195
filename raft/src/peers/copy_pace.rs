//! Limits the rate at which a node copies logs for new replicas, so that clients keep their latency.
//!
//! Only replicas without a vote are slowed, so no commit ever waits for this limit. The growth of a log
//! during its copy is not charged, so a copy ends at any rate.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::Clock;
use quipu_protocol::{NodeId, point};

use crate::RateLimiter;
use crate::types::Volume;

/// A node is busy for this long after an append of a client.
const BUSY_FOR: Duration = Duration::from_secs(1);
/// Longest wait before a copy looks at the rates again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Unused time that a late copy may make up for. Timers are late by about a millisecond.
const MAX_CREDIT: Duration = Duration::from_millis(2);

/// Number of bytes that the rate for a busy node adds for each entry. Sending an entry, storing it and applying it take
/// about as much CPU time as copying this many further bytes.
const ENTRY_COST_BYTES: u64 = 4 << 10;

/// Growth of a log, in bytes, by which its copy has to lag before it is read as fast as for a voter. A slowly growing log
/// earns a little credit during each wait, and a full read for that would delay appends by many milliseconds.
const FAR_LAG_BYTES: u64 = 4 << 20;

/// The growth of a log during one copy. It is free, so that a copy ends at any rate limit.
///
/// Credit is earned and spent in the same units. So the whole copy is charged at most the volume that the learner lacked
/// at its beginning, whatever the entries contain.
#[derive(Default)]
pub(crate) struct CopyCredit {
    /// The part of the log's growth that is spent, or that happened before the copy; `None` before its first part.
    used: Option<Volume>,
}

impl CopyCredit {
    /// Spends credit on `part`, and returns the rest of that part, which the rate limits have to allow. `growth` is all
    /// that has been appended to the log so far.
    pub(crate) fn spend(&mut self, growth: Volume, part: Volume) -> Volume {
        let used = self.used.get_or_insert(growth);
        let unspent = growth.saturating_sub(*used);
        let charged = part.saturating_sub(unspent);
        *used += part.saturating_sub(charged);
        charged
    }

    /// Returns true if the log has grown much faster than it was copied, in bytes and in entries.
    pub(crate) fn lags_far(&self, growth: Volume) -> bool {
        let unspent = growth.saturating_sub(self.used.unwrap_or(growth));
        unspent.bytes >= FAR_LAG_BYTES && unspent.entries > 0
    }
}

/// Rate limits that all copies of a node share.
#[derive(Default)]
pub struct CopyPace {
    state: Mutex<State>,
    /// True unless `State::receivers` is empty. Each append reads this flag, without the lock.
    has_receivers: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The limit that always applies, and the one that applies only while a node is busy.
    limits: [Limit; 2],
    busy_until: Duration,
    /// The nodes that have received a part of a copy lately, each with the time of the last one.
    receivers: BTreeMap<NodeId, Duration>,
}

#[derive(Default)]
struct Limit {
    /// Bytes per second; `None` for no limit.
    rate: Option<u64>,
    limiter: RateLimiter,
}

impl CopyPace {
    /// Sets the rates in bytes per second; `None` for no limit.
    pub fn set_rates(&self, always: Option<u64>, while_busy: Option<u64>) {
        for (limit, rate) in self.state.lock().limits.iter_mut().zip([always, while_busy]) {
            if limit.rate != rate {
                *limit = Limit { rate, limiter: RateLimiter::default() };
            }
        }
    }

    /// Records that clients append to a log of this node.
    pub fn record_append(&self, now: Duration) {
        self.state.lock().busy_until = now + BUSY_FOR;
    }

    /// True if a client has appended to a log of this node within the last second.
    pub fn is_busy(&self, now: Duration) -> bool {
        now < self.state.lock().busy_until
    }

    /// Records that a part of a copy is sent to `node`.
    pub(crate) fn record_copy(&self, node: NodeId, now: Duration) {
        let mut state = self.state.lock();
        state.receivers.insert(node, now);
        self.has_receivers.store(true, Ordering::Relaxed);
    }

    /// Returns true if any node has received a part of a copy within the last second.
    pub fn is_copying(&self, now: Duration) -> bool {
        self.state.lock().receivers.values().any(|sent_at| now < *sent_at + BUSY_FOR)
    }

    /// Returns true if `node` has received a part of a copy within the last second.
    pub(crate) fn is_copying_to(&self, node: NodeId, clock: &dyn Clock) -> bool {
        if !self.has_receivers.load(Ordering::Relaxed) {
            return false;
        }
        let now = clock.monotonic();
        let mut state = self.state.lock();
        state.receivers.retain(|_, sent_at| now < *sent_at + BUSY_FOR);
        self.has_receivers.store(!state.receivers.is_empty(), Ordering::Relaxed);
        state.receivers.contains_key(&node)
    }

    /// Waits until `part` may be copied. `is_peer_busy` reports if the receiving node is busy. It returns `None`
    /// to end the wait without a charge.
    pub async fn admit(&self, clock: &dyn Clock, part: Volume, is_peer_busy: impl Fn() -> Option<bool>) {
        while let Some(is_busy) = is_peer_busy() {
            let Err(wait) = self.charge(clock.monotonic(), part, is_busy) else { return };
            point!("copy-delayed");
            clock.sleep(wait.min(RECHECK_INTERVAL)).await;
        }
    }

    /// Charges `part` to the limits that apply. If one of them is used up, it fails with the time until the next
    /// attempt.
    fn charge(&self, now: Duration, part: Volume, is_peer_busy: bool) -> Result<(), Duration> {
        let mut state = self.state.lock();
        let in_force = if is_peer_busy || now < state.busy_until { 2 } else { 1 };
        let limits = &mut state.limits[..in_force];
        let wait = limits.iter().map(|limit| limit.limiter.wait(now, MAX_CREDIT)).max().unwrap_or_default();
        if !wait.is_zero() {
            return Err(wait);
        }
        let cost_while_busy = part.bytes + part.entries * ENTRY_COST_BYTES;
        for (limit, bytes) in limits.iter_mut().zip([part.bytes, cost_while_busy]) {
            if let Some(rate) = limit.rate {
                limit.limiter.charge(now, bytes, rate);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    const fn chunk(bytes: u64) -> Volume {
        Volume { bytes, entries: 0 }
    }

    #[test]
    fn busy_rate_counts_only_while_either_node_is_busy() {
        let pace = CopyPace::default();
        pace.set_rates(None, Some(100));
        assert_eq!([pace.charge(SECOND, chunk(900), false), pace.charge(SECOND, chunk(900), true)], [Ok(()), Ok(())]);
        assert_eq!(
            [pace.charge(SECOND, chunk(1), false), pace.charge(SECOND, chunk(1), true)],
            [Ok(()), Err(9 * SECOND - MAX_CREDIT)]
        );
        pace.record_append(SECOND);
        assert!(pace.charge(SECOND, chunk(1), false).is_err());
        assert!(pace.charge(SECOND + BUSY_FOR, chunk(1), false).is_ok());
    }

    #[test]
    fn entries_count_only_for_the_busy_rate() {
        let wait_after_entry = |always, while_busy| {
            let pace = CopyPace::default();
            pace.set_rates(always, while_busy);
            pace.charge(SECOND, Volume { bytes: ENTRY_COST_BYTES, entries: 1 }, true).unwrap();
            pace.charge(SECOND, chunk(1), true).unwrap_err() + MAX_CREDIT
        };
        assert_eq!(wait_after_entry(Some(ENTRY_COST_BYTES), None), SECOND);
        assert_eq!(wait_after_entry(None, Some(ENTRY_COST_BYTES)), 2 * SECOND);
    }

    #[test]
    fn growth_is_free_but_only_much_of_it_speeds_a_copy_up() {
        let part = Volume { bytes: 64 << 10, entries: 64 };
        let mut credit = CopyCredit::default();
        let mut growth = Volume { bytes: 1 << 30, entries: 1 << 20 };
        assert_eq!(credit.spend(growth, part), part);

        growth += part;
        growth += part;
        assert_eq!(credit.spend(growth, part), Volume::default());
        assert!(!credit.lags_far(growth));

        growth += Volume { bytes: FAR_LAG_BYTES, entries: 1 };
        assert!(credit.lags_far(growth));
        assert_eq!(credit.spend(growth, Volume { bytes: 0, entries: 100 }), Volume { bytes: 0, entries: 35 });
        assert!(!credit.lags_far(growth), "only the rate limit holds the copy back");
    }

    #[test]
    fn many_small_new_entries_do_not_pay_for_large_old_ones() {
        let mut credit = CopyCredit::default();
        credit.spend(Volume::default(), Volume::default());
        let growth = Volume { bytes: 1_000, entries: 100 };
        let charged = credit.spend(growth, Volume { bytes: 1_000_000, entries: 1 });
        assert_eq!(charged, Volume { bytes: 999_000, entries: 0 });
    }

    #[test]
    fn node_counts_as_a_receiver_for_a_second() {
        let clock = quipu_fakes::TestClock::stopped();
        let pace = CopyPace::default();
        let is_copying_to = |node| pace.is_copying_to(NodeId::new(node), &clock);
        pace.record_copy(NodeId::new(3), clock.monotonic());
        assert_eq!([2, 3].map(is_copying_to), [false, true]);
        clock.advance(BUSY_FOR);
        assert!(!is_copying_to(3));
    }

    #[test]
    fn new_rate_ends_the_wait_for_the_old_one() {
        let pace = CopyPace::default();
        let is_admitted = |rate| {
            pace.set_rates(Some(rate), None);
            pace.charge(SECOND, chunk(900), false).is_ok()
        };
        assert_eq!([1, 1, 2].map(is_admitted), [true, false, true]);
    }
}
