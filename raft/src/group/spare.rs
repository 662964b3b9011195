//! Sends fewer, larger appends to the follower of a busy log that the majority does not need.
//!
//! ```text
//!   faster follower   1   2   3   4   5   6   7      commits
//!   spare follower    1 ········· 2-4 ······· 5-7
//! ```
//!
//! A small append costs a follower as much as one with several entries. So the follower that acknowledges an entry
//! last pauses: the leader holds back its entries, and later sends them in one append. The pause ends when a new
//! entry is proposed, so that the followers race for that entry and the slower one pauses next. It ends at once if
//! a commit is late, if a client begins to read a follower, or if the node [withholds](super::withheld) too much.
//!
//! A pause relies on the other followers. So none begins while one of them is on a node that keeps failing, or
//! that is occupied with copies of logs.
//!
//! During a pause, the leader's own fsync is not reported to openraft until a follower answers. That saves a
//! wake-up, and openraft could commit nothing before that answer.
//!
//! # Invariant
//! At most one follower pauses, and no entry is withheld from it for longer than [`MAX_LAG`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::Clock;
use quipu_protocol::{ReplicaId, point};
use tokio::sync::Notify;

use super::withheld::{Share, Withheld};
use crate::log_store::{FlushGate, FlushReport};

/// A log is busy if its next entry is proposed within a window after the last commit. This is the shortest window.
const MIN_WINDOW: Duration = Duration::from_millis(16);
/// The window is this multiple of the time for which the entry's appends have waited in their queue.
const WINDOW_PER_WAIT: u32 = 32;
/// Number of windows for which an entry may be withheld.
const LAG_PER_WINDOW: u32 = 4;
/// Usual upper limit of the time for which an entry is withheld.
const LONG_LAG: Duration = Duration::from_secs(1);
/// The limit grows to this multiple of the gap between two entries, up to [`MAX_LAG`]. On an overloaded node the
/// gaps are long. With a fixed limit, its entries would no longer share appends, and its backlog would stay.
const LAG_PER_GAP: u32 = 4;
const MAX_LAG: Duration = Duration::from_secs(4);
/// The limit grows only for entries below this size. Larger entries of many logs would drop out of the journal's
/// tail cache while they are withheld, and would all have to be sent at once after an overload.
const TINY_BYTES: u64 = 8 << 10;
/// A commit is late after this multiple of the usual commit delay, clamped to the two bounds below.
const PATIENCE_PER_DELAY: u32 = 4;
const MIN_PATIENCE: Duration = Duration::from_millis(3);
const MAX_PATIENCE: Duration = Duration::from_millis(200);
/// An entry of this size or more is never withheld: the fixed cost of its append hardly matters.
const SMALL_BYTES: u64 = 256 << 10;
/// Size of the withheld entries that ends a pause. With one more small entry, they still fit into one append.
const MAX_WITHHELD_BYTES: u64 = 768 << 10;

/// Shared by a leader's proposals and its streams of appends.
#[derive(Default)]
pub struct SpareFollower {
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

/// A follower's answer to an append.
#[derive(Clone, Copy)]
pub(crate) struct Acknowledgement {
    pub(crate) follower: ReplicaId,
    /// Last index that the follower has.
    pub(crate) index: u64,
    /// True if nobody reads the follower.
    pub(crate) is_unread: bool,
    /// True if the follower's node keeps failing, or receives copies of logs.
    pub(crate) may_stall: bool,
}

#[derive(Default)]
struct Pace {
    last_entry: Option<NextEntry>,
    /// Time for which `last_entry` may be withheld.
    lag: Duration,
    /// Moving average of the time from a proposal to its commit.
    delay: Duration,
    /// True if entries are small, and follow each other closely.
    is_busy: bool,
    /// Last acknowledgement of each follower.
    matched: Vec<Acknowledgement>,
    /// Highest index that may have been withheld in the last pause. Answers up to it do not show which follower is
    /// slower.
    withheld_through: u64,
    pause: Option<Pause>,
    /// Last index on this replica's stable storage.
    flushed: u64,
    /// Reports of this replica's fsyncs that openraft has not received yet. Empty without a pause.
    flushes: Vec<FlushReport>,
}

struct Pause {
    follower: ReplicaId,
    until: Duration,
    withheld: Share,
}

impl NextEntry {
    fn window(&self) -> Duration {
        self.waited.saturating_mul(WINDOW_PER_WAIT).clamp(MIN_WINDOW, MAX_LAG)
    }

    fn max_lag(&self) -> Duration {
        if self.bytes < TINY_BYTES { MAX_LAG } else { LONG_LAG }
    }

    /// Time for which this entry may be withheld, if it follows the previous entry after `gap`.
    fn lag(&self, gap: Duration) -> Duration {
        gap.saturating_mul(LAG_PER_GAP).clamp(LONG_LAG, self.max_lag()).min(self.window() * LAG_PER_WINDOW)
    }
}

impl Pace {
    fn report_flushes(&mut self) {
        for report in self.flushes.drain(..) {
            report();
        }
    }

    /// Returns true if the pause has to end with this entry.
    fn on_entry(&mut self, entry: NextEntry) -> bool {
        let gap = self.last_entry.map_or(MAX_LAG, |last| entry.now.saturating_sub(last.now));
        self.last_entry = Some(entry);
        self.lag = entry.lag(gap);
        self.is_busy = gap < self.lag.min(self.delay + entry.window()) && entry.bytes < SMALL_BYTES;
        let Some(pause) = &mut self.pause else { return false };
        // The paused stream may already sleep until `pause.until`, which is too late for this entry. An earlier
        // deadline would not wake the stream, so the pause ends.
        if pause.until > entry.now + entry.max_lag() {
            return true;
        }
        if pause.withheld.bytes() == 0 {
            pause.until = entry.now + self.lag;
        }
        let bytes = entry.bytes.max(1);
        let next_entry_is_too_late = entry.now + gap >= pause.until;
        let fills_an_append = pause.withheld.bytes() + bytes >= MAX_WITHHELD_BYTES;
        if !self.is_busy || next_entry_is_too_late || fills_an_append {
            return true;
        }
        let is_withheld = pause.withheld.try_add(bytes);
        !is_withheld
    }

    /// Returns true if its sender is the last follower to acknowledge a new entry.
    fn on_acknowledged(&mut self, acknowledgement: Acknowledgement) -> bool {
        let Acknowledgement { follower, index, .. } = acknowledgement;
        self.matched.retain(|other| other.follower != follower);
        self.matched.push(acknowledgement);
        let have_it = self.matched.iter().filter(|matched| matched.index >= index).count();
        index > self.withheld_through && self.last_entry.is_some_and(|entry| have_it >= entry.followers.max(2))
    }
}

impl SpareFollower {
    /// Records an entry. Returns the time after which its commit is late, if a follower may pause meanwhile.
    pub(super) fn on_entry(&self, entry: NextEntry) -> Option<Duration> {
        let mut pace = self.pace.lock();
        let ends_pause = pace.on_entry(entry);
        if ends_pause {
            self.resume(&mut pace);
        }
        pace.is_busy.then(|| (pace.delay * PATIENCE_PER_DELAY).clamp(MIN_PATIENCE, MAX_PATIENCE))
    }

    /// Records that an entry was committed `delay` after its proposal.
    pub fn on_commit(&self, delay: Duration) {
        let mut pace = self.pace.lock();
        // The average falls faster than it rises, so that one slow commit hardly raises the time after which the
        // next one counts as late.
        pace.delay =
            if delay < pace.delay { (pace.delay + delay) / 2 } else { (pace.delay * 3 + delay.min(MAX_PATIENCE)) / 4 };
    }

    /// Records an acknowledgement, and pauses its sender if that was the slowest follower. A follower with readers never
    /// pauses. `account` counts the pauses of this node.
    pub(crate) fn on_acknowledged(&self, acknowledgement: Acknowledgement, account: &Arc<Withheld>) {
        let Acknowledgement { follower, is_unread, .. } = acknowledgement;
        let mut pace = self.pace.lock();
        pace.report_flushes();
        let is_slowest = pace.on_acknowledged(acknowledgement);
        let is_needed = pace.matched.iter().any(|other| other.follower != follower && other.may_stall);
        let may_pause = is_slowest && is_unread && !is_needed && pace.is_busy && pace.pause.is_none();
        if may_pause && let Some(last) = pace.last_entry {
            point!("spare-follower-paused");
            pace.pause = Some(Pause { follower, until: last.now + pace.lag, withheld: account.begin_pause() });
        }
    }

    /// Records that the stream to `follower` has ended.
    pub(crate) fn on_stream_end(&self, follower: ReplicaId) {
        self.pace.lock().matched.retain(|other| other.follower != follower);
        self.release();
    }

    /// Ends the pause, because a late commit may need the follower that pauses.
    pub(super) fn on_late_commit(&self) {
        if let Some(pause) = &self.pace.lock().pause {
            pause.withheld.on_late_commit();
        }
        self.release();
    }

    /// Ends the pause. None begins before the next entry with appends.
    pub(crate) fn release(&self) {
        let mut pace = self.pace.lock();
        pace.is_busy = false;
        self.resume(&mut pace);
    }

    fn resume(&self, pace: &mut Pace) {
        pace.report_flushes();
        if pace.pause.take().is_some() {
            pace.withheld_through = pace.matched.iter().map(|matched| matched.index).max().unwrap_or(0);
            self.resumed.notify_waiters();
        }
    }

    /// Waits while `follower` pauses.
    pub(crate) async fn wait(&self, follower: ReplicaId, clock: &dyn Clock) {
        loop {
            let resumed = self.resumed.notified();
            let until =
                self.pace.lock().pause.as_ref().filter(|pause| pause.follower == follower).map(|pause| pause.until);
            let Some(until) = until else { return };
            let left = until.saturating_sub(clock.monotonic());
            if left.is_zero() {
                self.resume(&mut self.pace.lock());
                return;
            }
            let _ = clock.timeout(left, resumed).await;
        }
    }
}

impl FlushGate for SpareFollower {
    fn on_flushed(&self, index: u64, report: FlushReport) {
        let mut pace = self.pace.lock();
        pace.flushes.push(report);
        let before = std::mem::replace(&mut pace.flushed, index);
        let follower_is_ahead = pace.matched.iter().any(|matched| matched.index > before);
        // If a follower already has the entries, their commit waits only for this report.
        if pace.pause.is_none() || follower_is_ahead {
            pace.report_flushes();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(follower: u64, index: u64) -> Acknowledgement {
        Acknowledgement { follower: ReplicaId::new(follower), index, is_unread: true, may_stall: false }
    }

    /// Numbers of those of 12 entries that the slower follower receives at once.
    fn sent_at_once(gap_ms: u64, waited_ms: u64, bytes: u64, followers: usize) -> Vec<u64> {
        sent_at_once_with_sizes(gap_ms, waited_ms, |_| bytes, followers)
    }

    fn sent_at_once_with_sizes(gap_ms: u64, waited_ms: u64, size: impl Fn(u64) -> u64, followers: usize) -> Vec<u64> {
        let (spare, ms) = (SpareFollower::default(), Duration::from_millis);
        let is_sent = |index: &u64| {
            let bytes = size(*index);
            spare.on_entry(NextEntry { now: ms(index * gap_ms), waited: ms(waited_ms), bytes, followers });
            let is_sent = spare.pace.lock().pause.is_none();
            (0..=u64::from(is_sent))
                .for_each(|follower| spare.on_acknowledged(answer(follower, *index), &Arc::default()));
            is_sent
        };
        (1..=12).filter(is_sent).collect()
    }

    #[test]
    fn slower_follower_of_a_busy_log_gets_entries_together() {
        assert_eq!(sent_at_once(15, 0, 100, 2), [1, 2, 7, 12]);
        assert_eq!(sent_at_once(150, 150, 100, 2), [1, 2, 9]);
    }

    #[test]
    fn rare_entries_are_withheld_only_while_they_wait_for_their_turns() {
        assert_eq!(sent_at_once(1_100, 100, 100, 2), [1, 2, 6, 10]);
        assert_eq!([sent_at_once(1_100, 10, 100, 2).len(), sent_at_once(4_000, 4_000, 100, 2).len()], [12; 2]);
    }

    #[test]
    fn only_tiny_entries_are_withheld_for_more_than_a_second() {
        assert_eq!(sent_at_once(700, 700, TINY_BYTES - 1, 2), [1, 2, 6, 10]);
        assert_eq!(sent_at_once(700, 700, TINY_BYTES, 2), [1, 2, 4, 6, 8, 10, 12]);
    }

    #[test]
    fn larger_entry_ends_the_long_pause_of_tiny_ones() {
        for larger in 3..=5 {
            let sent = sent_at_once_with_sizes(700, 700, |index| if index == larger { TINY_BYTES } else { 100 }, 2);
            assert_eq!(sent[..3], [1, 2, larger]);
        }
    }

    /// Follower 0 has entry 2, and follower 1 pauses.
    fn paused() -> SpareFollower {
        paused_on(&Arc::default())
    }

    fn paused_on(account: &Arc<Withheld>) -> SpareFollower {
        let spare = SpareFollower::default();
        for index in 1..=2 {
            spare.on_entry(small_entry());
            spare.on_flushed(index, Box::new(|| ()));
            (0..2).for_each(|follower| spare.on_acknowledged(answer(follower, index), account));
        }
        spare
    }

    fn small_entry() -> NextEntry {
        NextEntry { now: Duration::ZERO, waited: Duration::ZERO, bytes: 1, followers: 2 }
    }

    #[test]
    fn own_fsync_is_reported_once_it_can_commit_or_the_pause_ends() {
        let (spare, (sender, reports)) = (paused(), std::sync::mpsc::channel());
        let flush = |index| {
            let sender = sender.clone();
            spare.on_flushed(index, Box::new(move || sender.send(index).unwrap()));
        };
        let reported = || reports.try_iter().collect::<Vec<u64>>();
        flush(3);
        assert!(reported().is_empty());
        spare.on_acknowledged(answer(0, 4), &Arc::default());
        assert_eq!(reported(), [3]);
        flush(5);
        flush(6);
        assert_eq!(reported(), [5], "the first one lets entry 4 commit");
        spare.on_stream_end(ReplicaId::new(0));
        flush(7);
        assert_eq!(reported(), [6, 7]);
    }

    #[test]
    fn logs_of_a_node_share_one_limit_of_withheld_bytes() {
        let account = Arc::new(Withheld::with_limit(1_000));
        let [first, second] = [paused_on(&account), paused_on(&account)];
        let state = || (account.gauge().value, account.counters().paused, account.counters().ended_at_limit);
        first.on_entry(NextEntry { bytes: 600, ..small_entry() });
        second.on_entry(NextEntry { bytes: 400, ..small_entry() });
        assert_eq!(state(), (1_000, 2, 0));
        second.on_entry(small_entry());
        assert_eq!(state(), (600, 1, 1));
        drop(first);
        assert_eq!(state(), (0, 0, 1));
    }

    #[test]
    fn pause_never_relies_on_an_unreliable_follower() {
        let pauses = |unreliable| {
            let spare = SpareFollower::default();
            for index in 1..=2 {
                spare.on_entry(small_entry());
                for follower in 0..2 {
                    let may_stall = follower == unreliable;
                    spare.on_acknowledged(Acknowledgement { may_stall, ..answer(follower, index) }, &Arc::default());
                }
            }
            spare.pace.lock().pause.is_some()
        };
        assert!(!pauses(0), "the faster follower is unreliable");
        assert!(pauses(1), "the unreliable follower may pause itself");
    }

    #[test]
    fn patience_follows_the_delay_of_commits() {
        let spare = paused();
        let patience_ms = [10_000, 10, 0].map(|delay_ms| {
            (0..64).for_each(|_| spare.on_commit(Duration::from_millis(delay_ms)));
            spare.on_entry(small_entry()).unwrap().as_millis()
        });
        assert_eq!(patience_ms, [200, 40, 3]);
    }

    #[test]
    fn nothing_is_withheld_if_entries_are_rare_or_large_or_a_follower_is_missing() {
        let sent = [sent_at_once(20, 0, 100, 2), sent_at_once(1, 0, SMALL_BYTES, 2), sent_at_once(1, 0, 100, 3)];
        assert_eq!(sent.map(|sent| sent.len()), [12; 3]);
    }
}
