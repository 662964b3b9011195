//! Derives the number of entries that a node keeps in flight from the time that they take. Reads no clock.
//!
//! ```text
//!   delay │            ╱   further entries only wait for the processor, and are smaller
//!    base │──────────╱     further entries use the time in which others wait for a disk or a distant peer
//!         └──────────┬───▶ entries in flight
//!                  limit
//! ```
//!
//! The *base* is the delay of an entry that waits for no other one. It is estimated as the lowest delay since the node
//! last had no queue. A recent delay would not do: it includes the queues that the entries of other nodes cause, so
//! that the nodes would raise each other's limits. The recent delay therefore has only a small weight, which covers a
//! disk that becomes slow under constant load.
//!
//! Delays are observed in *windows* of a fixed number of heartbeat intervals (*beats*). A *wave* is a number of waiting
//! entries that are admitted together, above the limit.

use std::time::Duration;

/// Number of entries that keep one thread busy.
const ENTRIES_PER_THREAD: usize = 6;
/// A wave admits one of this many waiting entries. With larger waves, the logs that keep waiting would have no time to
/// collect appends.
const WAITING_PER_ADMITTED: usize = 2;
/// Largest number of entries in a wave, for each thread.
const WAVE_PER_THREAD: usize = 48;
/// For each thread, the number of entries in flight below which a log may always have several of them.
const PIPELINED_PER_THREAD: usize = 2;
/// Upper bound of the entries in flight on one node.
pub(super) const MAX_ENTRIES: usize = 1_024;
/// The limit allows one entry for each multiple of this in the base. It is about twice the processor time of an entry.
const BASE_PER_ENTRY: Duration = Duration::from_micros(750);
/// The limit also allows one entry for each multiple of this in the recent delay, if that gives more.
const DELAY_PER_ENTRY: Duration = Duration::from_millis(3);
/// Limit until the base is known.
const FIRST_ENTRIES: usize = 64;
/// Length of a window in heartbeat intervals, counted from its first commit.
const WINDOW_BEATS: u32 = 32;

/// The observed delays of a node's entries, from which its limits follow.
#[derive(Debug, Default)]
pub(super) struct Limit {
    threads: usize,
    /// Lowest delay since the start of the last window without a queue; `None` before the first commit.
    base: Option<Duration>,
    /// Lowest delay since the start of the last window.
    recent: Duration,
    window: Window,
    /// True if an entry has outlasted the last heartbeat interval. Such entries wait for peers, not for this node.
    has_slow_logs: bool,
}

/// The observations of the present window.
#[derive(Debug, Default)]
struct Window {
    /// Lowest delay in the window; `None` before its first commit.
    lowest: Option<Duration>,
    beats: u32,
    /// True if anything had to wait for the budget during the window.
    has_queue: bool,
}

impl Limit {
    pub(super) fn new(threads: usize) -> Self {
        Self { threads, ..Self::default() }
    }

    /// Returns the number of entries that may be in flight.
    pub(super) fn entries(&self) -> usize {
        let per_thread = if self.has_slow_logs { WAVE_PER_THREAD } else { ENTRIES_PER_THREAD };
        self.entries_for_delay().max(self.threads * per_thread).min(MAX_ENTRIES)
    }

    /// Number of entries in flight at the start of a wave.
    pub(super) fn wave(&self, waiting: usize) -> usize {
        (waiting / WAITING_PER_ADMITTED).min(self.threads * WAVE_PER_THREAD).min(MAX_ENTRIES)
    }

    /// Number of entries below which a log may have several in flight.
    pub(super) fn pipelined_entries(&self) -> usize {
        (self.entries_for_delay() / 2).max(self.threads * PIPELINED_PER_THREAD)
    }

    fn entries_for_delay(&self) -> usize {
        let Some(base) = self.base else { return FIRST_ENTRIES };
        let by_base = base.as_nanos() / BASE_PER_ENTRY.as_nanos();
        let by_recent = self.recent.as_nanos() / DELAY_PER_ENTRY.as_nanos();
        usize::try_from(by_base.max(by_recent)).unwrap_or(MAX_ENTRIES)
    }

    /// Records that an entry has to wait.
    pub(super) const fn on_wait(&mut self) {
        self.window.has_queue = true;
    }

    /// Records that an entry was committed after `delay`.
    pub(super) fn on_commit(&mut self, delay: Duration) {
        self.recent = self.recent.min(delay);
        for lowest in [&mut self.base, &mut self.window.lowest] {
            *lowest = Some(lowest.map_or(delay, |lowest| lowest.min(delay)));
        }
    }

    /// Records the end of a heartbeat interval, and closes the window if that was its last one.
    pub(super) fn on_beat(&mut self, has_slow_logs: bool) {
        self.has_slow_logs = has_slow_logs;
        let Some(lowest) = self.window.lowest else { return };
        self.window.beats += 1;
        if self.window.beats == WINDOW_BEATS {
            self.recent = lowest;
            if !self.window.has_queue {
                self.base = Some(lowest);
            }
            self.window = Window::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_follows_the_delay_but_hardly_that_of_a_queue() {
        let mut limit = Limit::new(1);
        let after = [(1, false), (21, true), (60, true), (60, false), (1, true)].map(|(delay_ms, has_queue)| {
            limit.on_commit(Duration::from_millis(delay_ms));
            if has_queue {
                limit.on_wait();
            }
            (0..10 * WINDOW_BEATS).for_each(|_| limit.on_beat(false));
            limit.entries()
        });
        assert_eq!(after, [6, 7, 20, 80, 6]);
    }
}
