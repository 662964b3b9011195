//! The logs with chunks on this node, and the order in which their chunks are [checked](super::check).
//!
//! A check is due when the node starts, and when the checkpoints or the archive of a log have changed. So is one when a
//! chunk is damaged or has disappeared, and when the log was deleted.
//!
//! The check of a new replica is a *copy*: it waits for the copy rate, which can take hours. So copies have their own
//! queue and their own task, and delay no other check.
//!
//! ```text
//!   due ─▶ is the replica new? ─ no ──▶ checked at once
//!    ▲              └─────────── yes ─▶ copies ─▶ one turn ─┐
//!    └────────────────── not done yet ──────────────────────┘
//! ```
//!
//! Invariant: a log has at most one running check.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_protocol::{LogId, Offset};
use quipu_state::log::{ChunkOwners, LogView};
use quipu_storage::chunks::PinId;

use super::Chunks;

/// Logs that have or need chunks, and the order of their checks.
#[derive(Default)]
pub(super) struct Schedule {
    logs: BTreeMap<LogId, Tracked>,
    /// Times and logs of the checks that are due.
    due: BTreeSet<(Duration, LogId)>,
    /// The log whose check is running, unless that check is a copy.
    current: Option<LogId>,
    /// The copies that wait for their turn, by the time at which they began to wait.
    copies: BTreeSet<(Duration, LogId)>,
    /// The log whose copy has its turn.
    current_copy: Option<LogId>,
    /// Time of the last call of [`next`](Self::next). New checks are scheduled for this time, so that they run after
    /// the checks that were overdue by then.
    now: Duration,
}

/// The progress of one log.
#[derive(Default)]
pub(super) struct Tracked {
    /// The state as this node last saw it.
    state: ChunkOwners,
    /// Ids of the roots of which this node has fsynced every chunk that any replica has.
    pub(super) checked: Vec<PinId>,
    /// Number of chunks that the last check has found missing, and has not fetched yet.
    pub(super) missing: usize,
    /// Number of chunks that no replica could send in the last complete check.
    pub(super) lost: usize,
    /// Number of chunks that the roots named in the last complete check.
    pub(super) named: usize,
    /// The first upload or rewrite that has pinned a chunk here since the node's start. For a new replica, it and all
    /// later ones are the log's growth during the copy.
    pub(super) growth_from: Option<PinId>,
    /// End of the last archive of which this node has fsynced every chunk.
    pub(super) archived_end: Offset,
    /// Time of this log's entry in [`Schedule::due`], if it has one.
    due_at: Option<Duration>,
    /// Time of this log's entry in [`Schedule::copies`], if it has one.
    queued_at: Option<Duration>,
    /// Pause after the last failed check; zero after a success.
    pub(super) retry_delay: Duration,
}

impl Tracked {
    fn is_scheduled(&self) -> bool {
        self.due_at.is_some() || self.queued_at.is_some()
    }
}

/// The next step of the task that checks chunks.
#[derive(Debug, PartialEq)]
pub(super) enum Next {
    Due(LogId),
    /// The next check is due after this time.
    Wait(Duration),
    /// No check is scheduled.
    Idle,
}

/// The work that the checks have yet to do.
pub(super) struct Backlog {
    pub(super) missing_chunks: usize,
    /// Number of logs whose checks are due or running.
    pub(super) logs: usize,
}

impl Schedule {
    /// Schedules a check for a known log, unless it has an earlier one.
    pub(super) fn add(&mut self, log: LogId, at: Duration) {
        let Some(tracked) = self.logs.get_mut(&log) else { return };
        if let Some(scheduled) = tracked.due_at {
            if scheduled <= at {
                return;
            }
            self.due.remove(&(scheduled, log));
        }
        tracked.due_at = Some(at);
        self.due.insert((at, log));
    }

    /// Ends the running check, and returns the next one if it is due. The caller then [begins](Self::begin) that check, or
    /// [queues](Self::queue_copy) it.
    pub(super) fn next(&mut self, now: Duration) -> Next {
        self.now = now;
        self.current = None;
        let Some(&(at, log)) = self.due.first() else { return Next::Idle };
        if at > now {
            return Next::Wait(at - now);
        }
        self.due.pop_first();
        self.logs.entry(log).or_default().due_at = None;
        self.current = Some(log);
        Next::Due(log)
    }

    /// Begins the check of a replica that is not new, and returns its state. If a copy of `log` still has its turn, the
    /// check is postponed until that turn ends.
    pub(super) fn begin(&mut self, log: LogId) -> Option<ChunkOwners> {
        if self.current_copy == Some(log) {
            self.queue_copy(log);
            return None;
        }
        self.remove_from_copies(log);
        Some(self.logs.entry(log).or_default().state.clone())
    }

    /// Lets `log` wait for a turn among the copies. It keeps its place if it waits already.
    pub(super) fn queue_copy(&mut self, log: LogId) {
        let tracked = self.logs.entry(log).or_default();
        let queued_at = *tracked.queued_at.get_or_insert(self.now);
        self.copies.insert((queued_at, log));
    }

    /// Begins the turn of the copy that has waited longest, and returns its log and its state.
    pub(super) fn begin_copy(&mut self) -> Option<(LogId, ChunkOwners)> {
        let &(_, log) = self.copies.first()?;
        self.remove_from_copies(log);
        self.current_copy = Some(log);
        Some((log, self.logs.entry(log).or_default().state.clone()))
    }

    /// Ends the turn of a copy. A check of its log that was postponed meanwhile becomes due.
    pub(super) fn end_copy(&mut self) {
        let Some(log) = self.current_copy.take() else { return };
        if self.remove_from_copies(log) {
            self.add(log, self.now);
        }
    }

    /// Returns true if `log` was waiting among the copies.
    fn remove_from_copies(&mut self, log: LogId) -> bool {
        let queued_at = self.logs.get_mut(&log).and_then(|tracked| tracked.queued_at.take());
        queued_at.is_some_and(|at| self.copies.remove(&(at, log)))
    }

    /// Forgets a log whose chunks were removed, unless it has been scheduled again meanwhile.
    pub(super) fn forget(&mut self, log: LogId) {
        if self.logs.get(&log).is_some_and(|tracked| !tracked.is_scheduled()) {
            self.logs.remove(&log);
        }
    }

    pub(super) fn logs(&self) -> Vec<LogId> {
        self.logs.keys().copied().collect()
    }

    /// Number of chunk files that `log` should have. Returns 0 while a check is scheduled, so that the count of files
    /// does not cut that check's retry delay short.
    pub(super) fn expected_files(&self, log: LogId) -> usize {
        match self.logs.get(&log) {
            Some(tracked) if !tracked.is_scheduled() => tracked.named,
            _ => 0,
        }
    }
}

/// A guard around the pinning of a chunk. If the pin's upload or rewrite has ended when the guard is dropped, it
/// schedules a check, which removes the pin.
pub(super) struct Pinning<'a> {
    chunks: &'a Chunks,
    log: LogId,
    pin: PinId,
}

impl Drop for Pinning<'_> {
    fn drop(&mut self) {
        // An unknown log may have been deleted.
        let is_late =
            self.chunks.schedule.lock().logs.get(&self.log).is_none_or(|tracked| tracked.state.has_ended(self.pin));
        if is_late {
            self.chunks.track(self.log);
        }
    }
}

impl Chunks {
    /// Decides again if `log` belongs among the copies, if it waits there. After a start, an outdated catalog can make a
    /// voter appear new.
    pub(crate) fn reconsider_copy(&self, log: LogId) {
        let is_queued = self.schedule.lock().logs.get(&log).is_some_and(|tracked| tracked.queued_at.is_some());
        if is_queued {
            self.check_soon(log);
        }
    }

    /// Records the current state of `view`, and schedules a check if its checkpoints, archive or pins have changed.
    /// Also permits the replica to purge the entries of an archive that an earlier check has found complete.
    pub(crate) fn follow(&self, view: &LogView) {
        let log = view.key().group;
        let state = view.newest_chunk_owners();
        if !state.may_have_chunks() {
            return;
        }
        let mut schedule = self.schedule.lock();
        let tracked = schedule.logs.entry(log).or_default();
        let has_changed = tracked.state != state;
        let archived_end = tracked.archived_end;
        tracked.state = state;
        drop(schedule);

        view.on_archive_stored(archived_end);
        if has_changed {
            self.check_soon(log);
        }
    }

    /// Schedules a check if `log` has or needs chunks.
    pub(crate) fn check_soon(&self, log: LogId) {
        let mut schedule = self.schedule.lock();
        if schedule.logs.contains_key(&log) {
            let now = schedule.now;
            schedule.add(log, now);
            self.is_due.notify_one();
        }
    }

    /// Returns true if this node has fsynced the chunks below the `roots` with these ids, apart from any that no replica has.
    pub(super) fn has_checked(&self, log: LogId, roots: &[u64]) -> bool {
        let schedule = self.schedule.lock();
        let Some(tracked) = schedule.logs.get(&log) else { return false };
        roots.iter().all(|id| tracked.checked.contains(&PinId::new(*id)))
    }

    /// Like [`has_checked`](Self::has_checked), for all roots of the state that [`follow`](Self::follow) has last
    /// recorded.
    pub(crate) fn has_checked_all(&self, log: LogId) -> bool {
        let is_checked = |tracked: &Tracked| tracked.state.roots().iter().all(|(id, _)| tracked.checked.contains(id));
        self.schedule.lock().logs.get(&log).is_none_or(is_checked)
    }

    /// Number of chunks of `log` that this node is known to lack, including the [lost](Self::lost) ones.
    pub(crate) fn missing(&self, log: LogId) -> usize {
        self.schedule.lock().logs.get(&log).map_or(0, |tracked| tracked.missing)
    }

    /// Number of chunks of `log` that this node lacks, and that no replica could send.
    pub(crate) fn lost(&self, log: LogId) -> usize {
        self.schedule.lock().logs.get(&log).map_or(0, |tracked| tracked.lost)
    }

    pub(super) fn begin_pin(&self, log: LogId, pin: PinId) -> Pinning<'_> {
        self.update(log, |tracked| _ = tracked.growth_from.get_or_insert(pin));
        Pinning { chunks: self, log, pin }
    }

    /// The first upload or rewrite of `log` that has pinned a chunk here.
    pub(super) fn growth_from(&self, log: LogId) -> Option<PinId> {
        self.schedule.lock().logs.get(&log)?.growth_from
    }

    pub(super) fn backlog(&self) -> Backlog {
        let schedule = self.schedule.lock();
        let waiting = schedule.due.iter().chain(&schedule.copies).map(|(_, log)| *log);
        let logs: BTreeSet<LogId> = waiting.chain(schedule.current).chain(schedule.current_copy).collect();
        let tracked = logs.iter().filter_map(|log| schedule.logs.get(log));
        Backlog { missing_chunks: tracked.map(|tracked| tracked.missing).sum(), logs: logs.len() }
    }

    /// Schedules a check, even if `log` is not known to have chunks.
    pub(super) fn track(&self, log: LogId) {
        self.schedule.lock().logs.entry(log).or_default();
        self.check_soon(log);
    }

    /// Changes the progress of `log`, if it is known.
    pub(super) fn update(&self, log: LogId, change: impl FnOnce(&mut Tracked)) {
        self.schedule.lock().logs.entry(log).and_modify(change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Makes a check of `log` due at `now`, and takes it from the schedule.
    fn take_due(schedule: &mut Schedule, log: LogId, now: Duration) {
        schedule.logs.entry(log).or_default();
        schedule.add(log, now);
        assert_eq!(schedule.next(now), Next::Due(log));
    }

    fn next_copy(schedule: &mut Schedule) -> Option<LogId> {
        schedule.end_copy();
        schedule.begin_copy().map(|(log, _)| log)
    }

    #[test]
    fn copy_keeps_its_place_when_its_log_changes() {
        let [first, second] = [2, 1].map(LogId::new);
        let mut schedule = Schedule::default();
        for (log, seconds) in [(first, 1), (second, 2), (first, 3)] {
            take_due(&mut schedule, log, seconds * SECOND);
            schedule.queue_copy(log);
        }
        assert_eq!(next_copy(&mut schedule), Some(first));
        assert_eq!(next_copy(&mut schedule), Some(second));
        assert_eq!(next_copy(&mut schedule), None);
    }

    #[test]
    fn replica_that_is_no_longer_new_leaves_the_copies() {
        let log = LogId::new(1);
        let mut schedule = Schedule::default();
        take_due(&mut schedule, log, SECOND);
        schedule.queue_copy(log);

        take_due(&mut schedule, log, SECOND);
        assert!(schedule.begin(log).is_some());
        assert_eq!(next_copy(&mut schedule), None);
    }

    #[test]
    fn check_waits_for_the_running_copy_of_its_own_log_only() {
        let [copied, other] = [1, 2].map(LogId::new);
        let mut schedule = Schedule::default();
        for log in [copied, other] {
            take_due(&mut schedule, log, SECOND);
            schedule.queue_copy(log);
        }
        assert_eq!(next_copy(&mut schedule), Some(copied));

        take_due(&mut schedule, copied, SECOND);
        assert!(schedule.begin(copied).is_none());
        assert_eq!(schedule.next(SECOND), Next::Idle);

        assert_eq!(next_copy(&mut schedule), Some(other));
        assert_eq!(schedule.next(SECOND), Next::Due(copied));
        assert!(schedule.begin(copied).is_some());
    }
}
