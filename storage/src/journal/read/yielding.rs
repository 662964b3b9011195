//! Decides when reads of history yield the disk to commits. Does no I/O.
//!
//! Many disks have a budget of operations or bytes that reads and writes share, and none reports it. So the commits
//! are timed instead. A commit is *disturbed* if a read of history runs beside it, and *overdue* once it has taken
//! clearly longer than undisturbed ones usually do. Reads pay for the delay of each disturbed commit that is overdue:
//!
//! ```text
//!   commits   ▌▌▌▌▌▌▌▌██████▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌▌██████▌▌▌▌▌▌
//!   reads     ████████████    pause                 █ █ ███
//!                     └ the budget is used up       └ one at a time
//! ```
//!
//! A disk saves up its unused budget for a while. Reads therefore get what the commits leave, although they pause.
//! They do not pause on a disk with room, or while nothing is written.
//!
//! # Invariants
//! - Reads pause for [`PAUSE_PER_DELAY`] times the delay that they cause, within the limit below.
//! - A waiting read may start at most [`MAX_PAUSE`] after the end of the last one.

use std::time::Duration;

/// Longest time between two reads of history.
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Length of a pause, as a multiple of the delay that has caused it. So overdue commits lose at most a 50th of the
/// time, and about one of 100 commits is overdue.
const PAUSE_PER_DELAY: u32 = 50;

/// Length of the pauses that may be owed before one begins. A single late commit may have any cause.
const MAX_OWED: Duration = Duration::from_millis(500);

/// Time that a commit may take on top of 1.5 times the usual one. A thread may wait that long for a core.
const TOLERANCE: Duration = Duration::from_micros(500);

/// Time after the start of a pause for which reads are small, and run one at a time.
const CONTENDED_FOR: Duration = Duration::from_secs(1);

/// An undisturbed commit that is slower than usual raises the usual time by this fraction (1/4) of the difference.
const RISE_DIVISOR: u32 = 4;

/// While undisturbed commits are faster than usual, the usual time falls by this fraction (1/400) of the time that
/// passes.
///
/// Rise and fall balance where undisturbed commits exceed the usual time for a 100th of the time. That is too little
/// to cause pauses, however much the commits vary by themselves.
const FALL_DIVISOR: u32 = 400;

/// While disturbed commits are faster than usual, the usual time falls to about a third in this many seconds.
/// Such commits cannot raise it again, so each fall may cost a pause.
const DISTURBED_FALL_SECONDS: f64 = 16.0;

const _: () = assert!(FALL_DIVISOR / RISE_DIVISOR > PAUSE_PER_DELAY, "undisturbed commits would cause pauses");

/// The delay that reads of history have caused to commits. All times are those of a monotonic clock.
#[derive(Debug, Default)]
pub(super) struct CommitDelays {
    /// Time that the slower ones of the undisturbed commits take.
    usual: Duration,
    in_flight: Option<Commit>,
    last_commit_ended: Duration,
    last_read_ended: Duration,
    /// Moment at which all delays so far are paid for.
    paid_at: Duration,
    contended_until: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Commit {
    began: Duration,
    is_disturbed: bool,
}

impl CommitDelays {
    /// Records the start of a commit. `is_disturbed` is true if a read of history is running.
    pub(super) fn on_commit_began(&mut self, now: Duration, is_disturbed: bool) {
        self.in_flight = Some(Commit { began: now, is_disturbed });
    }

    /// Records the end of the commit in flight. Returns true if reads have to pause because of it.
    pub(super) fn on_commit_ended(&mut self, now: Duration) -> bool {
        let Some(commit) = self.in_flight.take() else { return false };
        let is_overdue = now > self.overdue_at(commit);
        let delay = now.saturating_sub(commit.began + self.usual);
        self.update_usual(now, commit);
        if !commit.is_disturbed || !is_overdue {
            return false;
        }
        let paid_at = self.paid_at.max(now) + delay * PAUSE_PER_DELAY;
        self.paid_at = paid_at.min(now + MAX_OWED + MAX_PAUSE);
        let begins_pause = self.paid_at > now + MAX_OWED;
        if begins_pause {
            self.contended_until = now + CONTENDED_FOR;
        }
        begins_pause
    }

    pub(super) fn on_read_began(&mut self) {
        if let Some(commit) = &mut self.in_flight {
            commit.is_disturbed = true;
        }
    }

    pub(super) fn on_read_ended(&mut self, now: Duration) {
        self.last_read_ended = now;
    }

    /// Returns the time for which the next read has to wait; `None` if it may start. While a commit is overdue, that
    /// is the longest pause. The end of the commit then decides the real one.
    pub(super) fn pause(&self, now: Duration) -> Option<Duration> {
        let is_overdue = self.in_flight.is_some_and(|commit| now > self.overdue_at(commit));
        let latest = self.last_read_ended + MAX_PAUSE;
        let until = if is_overdue { latest } else { self.paid_at.saturating_sub(MAX_OWED).min(latest) };
        (now < until).then(|| until - now)
    }

    /// Returns true if reads have had to pause a moment ago.
    pub(super) fn is_contended(&self, now: Duration) -> bool {
        now < self.contended_until
    }

    fn overdue_at(&self, commit: Commit) -> Duration {
        commit.began + self.usual * 3 / 2 + TOLERANCE
    }

    /// Adapts the usual time to a commit that ends `now`. A disturbed commit can only lower it.
    fn update_usual(&mut self, now: Duration, commit: Commit) {
        let took = now.saturating_sub(commit.began);
        let passed = now.saturating_sub(self.last_commit_ended);
        self.last_commit_ended = now;
        if took < self.usual {
            let fall = if commit.is_disturbed {
                self.usual.mul_f64(passed.as_secs_f64() / DISTURBED_FALL_SECONDS)
            } else {
                passed / FALL_DIVISOR
            };
            self.usual = self.usual.saturating_sub(fall).max(took);
        } else if !commit.is_disturbed {
            // One very slow commit must not make the delays of the next seconds seem usual.
            let max_rise = self.usual / 2 + TOLERANCE;
            self.usual += max_rise.min((took - self.usual) / RISE_DIVISOR);
        }
    }
}
