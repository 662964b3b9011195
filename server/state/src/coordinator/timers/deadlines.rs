//! A set of timers, each with a key and a timeout. The time is always an argument.
//!
//! A leader that is paused receives no heartbeats, although its clients send them. So timers do not run on the monotonic
//! clock, but on a *running clock*, which stops when the leader misses a check that it has announced:
//!
//! ```text
//!   monotonic   check ──── announced check ─ MAX_LATENESS ─┬─── the leader is paused ───┬ check ────
//!   running     ───────────────── counts ──────────────────┘           stands           └── counts
//! ```
//!
//! An operation costs O(log n) for each timer that it names or returns.
//!
//! # Invariant
//! A timer is due no earlier than one timeout after its last start, by the monotonic clock. Writer leases rely on this.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A leader that is later than this for a check counts as paused.
const MAX_LATENESS: Duration = Duration::from_millis(50);
/// Shortest time between two checks, unless a timer is due earlier.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Timers by key. A timer that is due stays so until it is restarted or stopped.
#[derive(Debug)]
pub(super) struct Deadlines<Key> {
    clock: RunningClock,
    timers: BTreeMap<Key, Timer>,
    /// The keys of `timers`, in the order of their deadlines.
    queue: BTreeSet<(Duration, Key)>,
}

#[derive(Clone, Copy, Debug)]
struct Timer {
    /// Time of the last start on the running clock.
    started: Duration,
    /// Time of the last start on the monotonic clock.
    started_at: Duration,
    timeout: Duration,
}

/// Counts the time in which the leader has checked as announced. It is never faster than the monotonic clock.
#[derive(Debug, Default)]
struct RunningClock {
    counted: Duration,
    /// Monotonic time of the last reading.
    read_at: Duration,
    /// Monotonic time after which nothing is counted.
    stops_at: Duration,
}

impl<Key> Default for Deadlines<Key> {
    fn default() -> Self {
        Self { clock: RunningClock::default(), timers: BTreeMap::new(), queue: BTreeSet::new() }
    }
}

impl<Key: Clone + Ord> Deadlines<Key> {
    /// Starts the timer of `key` with a whole `timeout`, whether or not it runs already.
    pub(super) fn start(&mut self, key: Key, timeout: Duration, now: Duration) {
        let started = self.clock.read(now);
        self.set(key, Timer { started, started_at: now, timeout });
    }

    /// Restarts the timer of `key` if it has one.
    pub(super) fn renew(&mut self, key: Key, timeout: Duration, now: Duration) {
        if self.timers.contains_key(&key) {
            self.start(key, timeout, now);
        }
    }

    /// Removes the timer of `key` if it has one.
    pub(super) fn stop(&mut self, key: &Key) {
        if let Some((key, timer)) = self.timers.remove_entry(key) {
            let was_queued = self.queue.remove(&(timer.deadline(), key));
            assert!(was_queued, "a timer was not queued at its deadline");
        }
    }

    /// Keeps exactly the timers in `timeouts`. New ones start now, and the others keep the time of their last start.
    pub(super) fn track(&mut self, timeouts: BTreeMap<Key, Duration>, now: Duration) {
        let obsolete: Vec<Key> = self.timers.keys().filter(|key| !timeouts.contains_key(key)).cloned().collect();
        for key in &obsolete {
            self.stop(key);
        }
        for (key, timeout) in timeouts {
            match self.timers.get(&key) {
                None => self.start(key, timeout, now),
                Some(&timer) if timer.timeout != timeout => self.set(key, Timer { timeout, ..timer }),
                Some(_) => {}
            }
        }
    }

    /// Returns the monotonic time at which the timer of `key` was last started.
    pub(super) fn started_at(&self, key: &Key) -> Option<Duration> {
        self.timers.get(key).map(|timer| timer.started_at)
    }

    /// Returns the key with the earliest deadline.
    pub(super) fn earliest(&self) -> Option<&Key> {
        self.queue.first().map(|(_, key)| key)
    }

    /// Returns the keys whose timers are due, the earliest first.
    pub(super) fn due(&mut self, now: Duration) -> Vec<Key> {
        let running = self.clock.read(now);
        let mut due = Vec::new();
        for (_, key) in self.queue.iter().take_while(|(deadline, _)| *deadline <= running) {
            let Timer { started_at, timeout, .. } = self.timers[key];
            let elapsed = self.clock.read_at.saturating_sub(started_at);
            assert!(elapsed >= timeout, "a timer is due after {elapsed:?}, before its timeout of {timeout:?}");
            due.push(key.clone());
        }
        due
    }

    /// Chooses and announces the time until the next check. It is zero if a timer is due, and `None` without timers.
    pub(super) fn plan_check(&mut self, now: Duration) -> Option<Duration> {
        let running = self.clock.read(now);
        let (deadline, _) = self.queue.first()?;
        let left = deadline.saturating_sub(running);
        if left.is_zero() {
            return Some(Duration::ZERO);
        }
        // A pause of the leader is noticed only at the next check, and counts as running time until then. Checking
        // after a quarter of the remaining time keeps one pause from using up all of it.
        let interval = (left / 4).max(MIN_CHECK_INTERVAL).min(left);
        self.announce_check(interval, now);
        Some(interval)
    }

    /// Lets the timers run until a check that follows after `interval`.
    pub(super) fn announce_check(&mut self, interval: Duration, now: Duration) {
        // The clock is read before `stops_at` moves. Otherwise a pause that has just ended would be counted.
        self.clock.read(now);
        self.clock.stops_at = now + interval + MAX_LATENESS;
    }

    fn set(&mut self, key: Key, timer: Timer) {
        self.stop(&key);
        self.queue.insert((timer.deadline(), key.clone()));
        self.timers.insert(key, timer);
    }
}

impl Timer {
    /// Returns the time of the running clock at which the timer is due.
    fn deadline(&self) -> Duration {
        self.started + self.timeout
    }
}

impl RunningClock {
    fn read(&mut self, now: Duration) -> Duration {
        self.counted += now.min(self.stops_at).saturating_sub(self.read_at);
        self.read_at = self.read_at.max(now);
        self.counted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// Checks as planned from the time `from` on. Returns the first time at which timers are due, and their keys.
    fn first_due(deadlines: &mut Deadlines<char>, from: u64) -> (Duration, Vec<char>) {
        let mut now = MS(from);
        loop {
            let interval = deadlines.plan_check(now).expect("a timer runs");
            if interval.is_zero() {
                return (now, deadlines.due(now));
            }
            assert_eq!(deadlines.due(now), []);
            now += interval;
        }
    }

    #[test]
    fn timers_are_due_in_the_order_of_their_deadlines_until_they_are_stopped() {
        let mut deadlines = Deadlines::default();
        deadlines.start('a', MS(500), MS(1_000));
        deadlines.start('b', MS(400), MS(1_000));
        assert_eq!(first_due(&mut deadlines, 1_000), (MS(1_400), vec!['b']));
        assert_eq!(deadlines.due(MS(1_400)), ['b']);
        deadlines.stop(&'b');
        assert_eq!(first_due(&mut deadlines, 1_400), (MS(1_500), vec!['a']));
        deadlines.stop(&'a');
        assert_eq!(deadlines.plan_check(MS(1_500)), None);
    }

    #[test]
    fn renewal_between_two_checks_gives_a_whole_timeout_and_creates_no_timer() {
        let mut deadlines = Deadlines::default();
        deadlines.start('a', MS(400), MS(0));
        assert_eq!(deadlines.plan_check(MS(0)), Some(MS(100)));
        deadlines.renew('a', MS(400), MS(70));
        deadlines.renew('b', MS(1), MS(70));
        assert_eq!(deadlines.started_at(&'a'), Some(MS(70)));
        assert_eq!(first_due(&mut deadlines, 100), (MS(470), vec!['a']));
    }

    #[test]
    fn pause_counts_only_until_the_check_that_it_delays() {
        let mut deadlines = Deadlines::default();
        deadlines.start('a', MS(400), MS(0));
        deadlines.announce_check(MS(100), MS(0));
        deadlines.announce_check(MS(100), MS(60_000));
        assert_eq!(first_due(&mut deadlines, 60_000), (MS(60_250), vec!['a']));
    }

    #[test]
    fn tracking_starts_new_timers_stops_obsolete_ones_and_restarts_none() {
        let mut deadlines = Deadlines::default();
        deadlines.track([('a', MS(400)), ('b', MS(200)), ('c', MS(300))].into(), MS(0));
        deadlines.announce_check(MS(100), MS(0));
        deadlines.track([('a', MS(400)), ('c', MS(400)), ('d', MS(300))].into(), MS(100));
        assert_eq!(first_due(&mut deadlines, 100), (MS(400), vec!['a', 'c', 'd']));
    }
}
