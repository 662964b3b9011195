//! Sends fewer, larger appends to the follower of a busy log that the majority does not need.
//!
//! ```text
//!   faster follower   1   2   3   4   5   6   7      commits
//!   spare follower    1 ········· 2-4 ······· 5-7
//! ```
//!
//! A small append costs a follower as much as one with several entries. The follower that acknowledges an entry last
//! pauses. It resumes together with a later entry, so that the followers compete again. It resumes at once if a commit
//! is late.
//!
//! # Invariant
//! At most one follower pauses, and no entry is withheld from it for longer than [`MAX_LAG`].

use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::Clock;
use quipu_protocol::{ReplicaId, point};
use tokio::sync::Notify;

/// Range of the time for which an entry may be withheld.
const MIN_LAG: Duration = Duration::from_millis(16);
const MAX_LAG: Duration = Duration::from_secs(1);
/// Within that range, it is so many times the wait of the entry's appends in their queue.
const LAG_PER_WAIT: u32 = 8;
/// A commit is late after this part of the lag, or after [`MAX_PATIENCE`].
const LAG_PER_PATIENCE: u32 = 5;
const MAX_PATIENCE: Duration = Duration::from_millis(50);
/// A larger append is worth its cost.
const SMALL_BYTES: u64 = 256 << 10;

/// Shared by a leader's proposals and its streams of appends.
#[derive(Default)]
pub(crate) struct SpareFollower {
    pace: Mutex<Pace>,
    resumed: Notify,
}

/// An entry with appends that is about to be proposed.
#[derive(Clone, Copy)]
pub(super) struct NextEntry {
    pub(super) now: Duration,
    /// Time since the arrival of its first append.
    pub(super) waited: Duration,
    pub(super) bytes: u64,
    /// Number of followers. All of them vote.
    pub(super) followers: usize,
}

#[derive(Default)]
struct Pace {
    last_entry: Option<NextEntry>,
    /// True if entries are small, and follow each other within the lag.
    is_busy: bool,
    /// Last index that each follower has acknowledged.
    matched: Vec<(ReplicaId, u64)>,
    /// Entries up to this index say nothing about the speed of the followers.
    withheld_through: u64,
    pause: Option<Pause>,
}

#[derive(Clone, Copy)]
struct Pause {
    follower: ReplicaId,
    until: Duration,
    withheld_bytes: u64,
}

impl NextEntry {
    fn lag(&self) -> Duration {
        self.waited.saturating_mul(LAG_PER_WAIT).clamp(MIN_LAG, MAX_LAG)
    }
}

impl Pace {
    /// Returns true if the pause has to end with this entry.
    fn on_entry(&mut self, entry: NextEntry) -> bool {
        let gap = self.last_entry.replace(entry).map_or(MAX_LAG, |last| entry.now.saturating_sub(last.now));
        self.is_busy = gap < entry.lag() && entry.bytes < SMALL_BYTES;
        let Some(pause) = &mut self.pause else { return false };
        if pause.withheld_bytes == 0 {
            pause.until = entry.now + entry.lag();
        }
        pause.withheld_bytes += entry.bytes.max(1);
        !self.is_busy || entry.now + gap >= pause.until || pause.withheld_bytes >= SMALL_BYTES
    }

    /// Returns true if `follower` is the last one to acknowledge a new entry.
    fn on_acknowledged(&mut self, follower: ReplicaId, index: u64) -> bool {
        self.matched.retain(|(other, _)| *other != follower);
        self.matched.push((follower, index));
        let have_it = self.matched.iter().filter(|(_, matched)| *matched >= index).count();
        index > self.withheld_through && self.last_entry.is_some_and(|entry| have_it >= entry.followers.max(2))
    }
}

impl SpareFollower {
    /// Records an entry. Returns the time after which its commit is late, if a follower may pause meanwhile.
    pub(super) fn on_entry(&self, entry: NextEntry) -> Option<Duration> {
        let mut pace = self.pace.lock();
        if pace.on_entry(entry) {
            self.resume(&mut pace);
        }
        pace.is_busy.then(|| MAX_PATIENCE.min(entry.lag() / LAG_PER_PATIENCE))
    }

    /// Records an answer of `follower`. Only one that is `unread` may pause.
    pub(crate) fn on_acknowledged(&self, follower: ReplicaId, index: u64, is_unread: bool) {
        let mut pace = self.pace.lock();
        if pace.on_acknowledged(follower, index) && is_unread && pace.is_busy && pace.pause.is_none() {
            point!("spare-follower-paused");
            pace.pause =
                pace.last_entry.map(|last| Pause { follower, until: last.now + last.lag(), withheld_bytes: 0 });
        }
    }

    /// Records that the stream to `follower` has ended.
    pub(crate) fn on_stream_end(&self, follower: ReplicaId) {
        self.pace.lock().matched.retain(|(other, _)| *other != follower);
        self.release();
    }

    /// Ends the pause. None begins before the next entry with appends.
    pub(crate) fn release(&self) {
        let mut pace = self.pace.lock();
        pace.is_busy = false;
        self.resume(&mut pace);
    }

    fn resume(&self, pace: &mut Pace) {
        if pace.pause.take().is_some() {
            pace.withheld_through = pace.matched.iter().map(|(_, matched)| *matched).max().unwrap_or(0);
            self.resumed.notify_waiters();
        }
    }

    /// Waits while `follower` pauses.
    pub(crate) async fn wait(&self, follower: ReplicaId, clock: &dyn Clock) {
        loop {
            let resumed = self.resumed.notified();
            let Some(pause) = self.pace.lock().pause.filter(|it| it.follower == follower) else { return };
            match pause.until.saturating_sub(clock.monotonic()) {
                Duration::ZERO => return self.resume(&mut self.pace.lock()),
                left => drop(clock.timeout(left, resumed).await),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Numbers of those of 12 entries that the slower follower receives at once.
    fn sent_at_once(gap_ms: u64, waited_ms: u64, bytes: u64, followers: usize) -> Vec<u64> {
        let (spare, ms) = (SpareFollower::default(), Duration::from_millis);
        let is_sent = |index: &u64| {
            spare.on_entry(NextEntry { now: ms(index * gap_ms), waited: ms(waited_ms), bytes, followers });
            let is_sent = spare.pace.lock().pause.is_none();
            (0..=u64::from(is_sent)).for_each(|follower| spare.on_acknowledged(ReplicaId::new(follower), *index, true));
            is_sent
        };
        (1..=12).filter(is_sent).collect()
    }

    #[test]
    fn slower_follower_of_a_busy_log_gets_entries_together() {
        assert_eq!(sent_at_once(4, 0, 100, 2), [1, 2, 6, 10]);
        assert_eq!(sent_at_once(400, 400, 100, 2), [1, 2, 5, 8, 11]);
    }

    #[test]
    fn nothing_is_withheld_if_entries_are_rare_or_large_or_a_follower_is_missing() {
        let sent = [sent_at_once(20, 0, 100, 2), sent_at_once(1, 0, SMALL_BYTES, 2), sent_at_once(1, 0, 100, 3)];
        assert_eq!(sent.map(|sent| sent.len()), [12; 3]);
    }
}
