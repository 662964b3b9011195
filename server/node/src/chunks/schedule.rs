//! The logs with chunks on this node, and the order in which their chunks are [checked](super::check).
//!
//! A check is due when the node starts, and when the checkpoints or the archive of a log have changed. So is one when a
//! chunk is damaged or has disappeared, and when the log was deleted.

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
    /// The log whose check is running.
    current: Option<LogId>,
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
    /// Number of chunks that the roots named in the last complete check.
    pub(super) named: usize,
    /// End of the last archive of which this node has fsynced every chunk.
    pub(super) archived_end: Offset,
    /// Time of this log's entry in [`Schedule::due`], if it has one.
    due_at: Option<Duration>,
    /// Pause after the last failed check; zero after a success.
    pub(super) retry_delay: Duration,
}

/// The next step of the task that checks chunks.
pub(super) enum Next {
    Check(LogId, ChunkOwners),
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

    /// Moves a scheduled check of `log` before all others, unless it waits after a failure.
    fn prefer(&mut self, log: LogId) {
        let is_waiting = |tracked: &Tracked| tracked.due_at.is_some() && tracked.retry_delay.is_zero();
        if self.logs.get(&log).is_some_and(is_waiting) {
            self.add(log, Duration::ZERO);
        }
    }

    /// Ends the running check, and begins the next one if it is due.
    pub(super) fn next(&mut self, now: Duration) -> Next {
        self.now = now;
        self.current = None;
        let Some(&(at, log)) = self.due.first() else { return Next::Idle };
        if at > now {
            return Next::Wait(at - now);
        }
        self.due.pop_first();
        let tracked = self.logs.entry(log).or_default();
        tracked.due_at = None;
        self.current = Some(log);
        Next::Check(log, tracked.state.clone())
    }

    /// Forgets a log whose chunks were removed, unless it has been scheduled again meanwhile.
    pub(super) fn forget(&mut self, log: LogId) {
        if self.logs.get(&log).is_some_and(|tracked| tracked.due_at.is_none()) {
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
            Some(tracked) if tracked.due_at.is_none() => tracked.named,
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
    /// Lets the next check of `log` go before those of slow copies, because the node's readiness waits for it.
    pub(crate) fn prefer(&self, log: LogId) {
        self.schedule.lock().prefer(log);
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

    pub(super) fn begin_pin(&self, log: LogId, pin: PinId) -> Pinning<'_> {
        Pinning { chunks: self, log, pin }
    }

    pub(super) fn backlog(&self) -> Backlog {
        let schedule = self.schedule.lock();
        let logs: BTreeSet<LogId> = schedule.due.iter().map(|(_, log)| *log).chain(schedule.current).collect();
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

    #[test]
    fn preferred_check_goes_first_unless_its_last_one_has_failed() {
        let now = Duration::from_secs(10);
        let logs = [1, 2, 3].map(LogId::new);
        let mut schedule = Schedule::default();
        for log in logs {
            schedule.logs.insert(log, Tracked::default());
            schedule.add(log, now);
        }
        schedule.logs.get_mut(&logs[1]).unwrap().retry_delay = Duration::from_secs(1);
        schedule.prefer(logs[1]);
        schedule.prefer(logs[2]);

        let mut order = Vec::new();
        while let Next::Check(log, _) = schedule.next(now) {
            order.push(log.get());
        }
        assert_eq!(order, [3, 1, 2]);
    }
}
