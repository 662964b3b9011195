//! The replicas that the catalog assigns to this node, and their states.
//!
//! ```text
//!   assigned ─▶ asleep ─▶ starting ─▶ running ─▶ failed ─▶ assigned again
//!                 ▲                      │
//!                 └────── stopping ◀─────┘
//! ```
//!
//! Sleeping replicas are kept apart from the active ones, so that periodic work does not visit them.
//!
//! # Invariant
//! Only the task that has made a replica *starting* or *stopping* changes its state again. So a
//! replica never runs twice, and is not removed or repaired while it may write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_protocol::{DiskHold, LogId, ReplicaId, Term, Timestamp};
use quipu_state::coordinator::CoordinatorReplica;
use quipu_state::log::{LogRange, LogReplica, LogView};
use quipu_storage::KvError;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::Notify;

/// Number of notifiers for changes of state. Logs share them by their ids, because one for each log would cost memory.
const SIGNALS: usize = 1024;

/// Largest number of sleeping replicas whose views are kept for further reads.
const CACHED_VIEWS: usize = 256;

/// A row of the table: a replica of a log or a coordinator that the catalog assigns to this node.
#[derive(Clone)]
pub(crate) struct AssignedReplica {
    /// Id of the replica.
    pub(crate) replica: ReplicaId,
    /// State of the replica.
    pub(crate) state: RunState,
}

/// Says if a replica runs, and holds it while it does.
#[derive(Clone)]
pub(crate) enum RunState {
    /// Does not run, because its log is idle.
    Asleep(SleepId),
    /// Is being started.
    Starting,
    /// Is being stopped, to sleep or for a repair.
    Stopping,
    /// Runs, as a replica of a log.
    Running(LogReplica),
    /// Runs, as a replica of a coordinator.
    Coordinator(CoordinatorReplica),
    /// Does not run. The node starts it again if its entries are intact, and repairs it if they
    /// are damaged.
    Failed {
        /// The reason.
        reason: String,
        /// True if its entries are damaged.
        damaged: bool,
    },
}

impl RunState {
    /// True while a task starts or stops the replica.
    pub(crate) fn is_changing(&self) -> bool {
        matches!(self, Self::Starting | Self::Stopping)
    }

    /// The replica, if it runs and belongs to a log.
    pub(crate) fn log(&self) -> Option<&LogReplica> {
        match self {
            Self::Running(replica) => Some(replica),
            _ => None,
        }
    }

    /// The replica, if it runs and belongs to a coordinator.
    pub(crate) fn coordinator(&self) -> Option<&CoordinatorReplica> {
        match self {
            Self::Coordinator(replica) => Some(replica),
            _ => None,
        }
    }

    /// Writes the state of a running replica to the key-value store, as far as its entries are
    /// durable.
    pub(crate) fn save_state(&self) -> Option<Result<(), KvError>> {
        match self {
            Self::Running(replica) => Some(replica.group().save_state()),
            Self::Coordinator(replica) => Some(replica.group().save_state()),
            _ => None,
        }
    }

    /// Stops the replica if it runs.
    pub(crate) async fn shutdown(self) {
        match self {
            Self::Running(replica) => replica.shutdown().await,
            Self::Coordinator(replica) => replica.shutdown().await,
            _ => {}
        }
    }
}

/// Identifies one sleep of one replica. The replica's entries and its vote do not change during a sleep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SleepId(u64);

/// Everything that a node keeps of a sleeping replica, outside its journal.
#[derive(Debug, Default)]
pub(crate) struct Sleeper {
    replica: ReplicaId,
    sleep: SleepId,
    /// Monotonic time at which the replica stopped; `None` if it has not run since the node started.
    pub(crate) since: Option<Duration>,
    /// Term whose leader has put the log to sleep, if that is known.
    pub(crate) ended_term: Option<Term>,
    /// True if another replica has newer entries.
    pub(crate) is_behind: bool,
    /// True if the replica had uncommitted entries when the node last ended, and has not run since.
    pub(crate) was_interrupted: bool,
    /// True if a trim is due, and another replica was given time to propose it.
    pub(crate) is_trim_overdue: bool,
    /// Known after the first check.
    pub(crate) saved: SavedState,
    /// Size of the replica's readable batches in the journal. Known after the first check.
    pub(crate) record_bytes: u64,
    /// The replica's range. Known after the first check, or the first read.
    pub(crate) range: Option<SleepingRange>,
    check: PlannedCheck,
    /// Known after the first check.
    usage: SleepingUsage,
}

/// The next check of a sleeping replica.
#[derive(Debug, Default)]
struct PlannedCheck {
    /// Its time; `None` if none is scheduled.
    at: Option<Duration>,
    queue: CheckQueue,
}

/// Facts about the entries of a sleeping replica, which its saved state proves.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SavedState {
    /// True if the state covers all entries of the replica.
    pub(crate) is_applied: bool,
    /// True if, in addition, the replica is the only voter of its log. No other replica can then have newer entries.
    pub(crate) is_only_voter: bool,
    /// True if the replica has no vote yet.
    pub(crate) is_learner: bool,
}

/// Disk space of a sleeping replica.
#[derive(Debug, Default)]
struct SleepingUsage {
    /// The size that [`LogView::disk_usage`] reports.
    bytes: u64,
    /// The hold that keeps most of these bytes, if any.
    hold: Option<Box<DiskHold>>,
}

/// Range of a sleeping replica. With it, readers at the end of a log need no view.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SleepingRange {
    pub(crate) offsets: LogRange,
    /// True if peers can confirm the range without a wake-up: the replica votes, has applied all its entries, and agrees
    /// with the catalog on the members.
    pub(crate) is_confirmable: bool,
}

/// A queue of checks of sleeping replicas. Each has its own permits, so that slow copies delay no other work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CheckQueue {
    /// Every sleep begins in this queue.
    #[default]
    General,
    /// New replicas that have to wake up in order to copy their logs.
    Copies,
}

impl CheckQueue {
    pub(crate) const ALL: [Self; 2] = [Self::General, Self::Copies];
}

/// The earliest of the scheduled checks of sleeping replicas.
pub(crate) enum NextCheck {
    Due(ReplicaKey, SleepId),
    After(Duration),
    None,
}

/// Repairs of one replica since the node started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RepairStatus {
    /// Time at which the replica's present damage was found; `None` if it is intact.
    pub(crate) since: Option<Timestamp>,
    /// Number of entries that were fetched from peers to repair the replica.
    pub(crate) refetched: u64,
    /// Number of times that the replica was restarted after a failure or a repair, or fell asleep without saving its
    /// state.
    pub(crate) restarts: u64,
    /// True if no peer had a copy of the damaged entries, when all peers last answered.
    pub(crate) is_beyond_repair: bool,
}

/// The local replicas, and notifications of their changes.
pub(crate) struct ReplicaTable {
    replicas: Mutex<LocalReplicas>,
    repairs: Mutex<BTreeMap<ReplicaKey, RepairStatus>>,
    signals: Arc<Signals>,
}

struct Signals {
    /// Notified when a state changes.
    states: Vec<Notify>,
    /// For each queue, notified when its next check is due earlier than before.
    checks: [Notify; CheckQueue::ALL.len()],
    /// Notified when a replica falls asleep.
    sleeps: Notify,
    /// Coordinators whose replicas have started since [`ReplicaTable::started_coordinators`] last returned.
    started_coordinators: Mutex<BTreeSet<LogId>>,
    /// Notified when that set grows.
    coordinator_starts: Notify,
}

impl Default for Signals {
    fn default() -> Self {
        Self {
            states: (0..SIGNALS).map(|_| Notify::new()).collect(),
            checks: Default::default(),
            sleeps: Notify::new(),
            started_coordinators: Mutex::default(),
            coordinator_starts: Notify::new(),
        }
    }
}

impl Signals {
    fn for_log(&self, log: LogId) -> &Notify {
        &self.states[usize::try_from(log.get() % SIGNALS as u64).unwrap_or_default()]
    }
}

/// Content of a [`ReplicaTable`].
#[derive(Default)]
pub(crate) struct LocalReplicas {
    /// The replicas that do not sleep, including failed ones.
    active: BTreeMap<LogId, AssignedReplica>,
    asleep: BTreeMap<LogId, Sleeper>,
    /// For each queue, its sleeping replicas by the time of their next check.
    checks: [BTreeSet<(Duration, LogId)>; CheckQueue::ALL.len()],
    /// Sleeping replicas with records, by their size.
    sizes: BTreeSet<(u64, LogId)>,
    /// Sleeping replicas whose cursors this node reports in its metrics.
    pub(crate) with_cursors: BTreeSet<LogId>,
    /// Cached views of sleeping replicas, at most [`CACHED_VIEWS`].
    views: BTreeMap<LogId, LogView>,
    /// Replicas that are no founders, and are not known to vote yet. See [`readiness`](super::readiness).
    pub(crate) joining: BTreeSet<LogId>,
    /// Replicas that are not known to have caught up since they failed, or since the node started or lost its cluster.
    pub(crate) returning: BTreeSet<LogId>,
    /// Replicas of lost groups, which are in neither `joining` nor `returning`. The value is true if the replica was
    /// joining.
    pub(crate) lost: BTreeMap<LogId, bool>,
    /// Number of sleeps so far, from which the next [`SleepId`] is made.
    sleeps: u64,
    /// True once the node has ended. No replica is added any more.
    is_closed: bool,
    signals: Arc<Signals>,
}

impl ReplicaTable {
    pub(crate) fn new() -> Self {
        let replicas = LocalReplicas::default();
        Self { signals: Arc::clone(&replicas.signals), replicas: Mutex::new(replicas), repairs: Mutex::default() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LocalReplicas> {
        self.replicas.lock()
    }

    /// State of the replica `key`; `None` if it is not assigned to this node.
    pub(crate) fn state(&self, key: ReplicaKey) -> Option<RunState> {
        self.lock().state(key)
    }

    /// Calls `look` now and after each change of the state of `log`, until it returns a value.
    pub(crate) async fn wait_for<T>(
        &self,
        log: LogId,
        mut look: impl FnMut(Option<AssignedReplica>) -> Option<T>,
    ) -> T {
        loop {
            // The future receives notifications from here on, so that no change after the look is missed.
            let changed = self.signals.for_log(log).notified();
            let here = self.lock().get(log);
            if let Some(value) = look(here) {
                return value;
            }
            changed.await;
        }
    }

    /// Waits until fewer than `limit` replicas are active.
    pub(crate) async fn wait_for_fewer_active(&self, limit: usize) {
        loop {
            let slept = self.signals.sleeps.notified();
            if self.lock().active.len() < limit {
                return;
            }
            slept.await;
        }
    }

    /// Waits until a check is scheduled before all others of `queue`.
    pub(crate) async fn earlier_check(&self, queue: CheckQueue) {
        self.signals.checks[queue as usize].notified().await;
    }

    /// Waits until replicas of coordinators have started, and returns those that still run. Each start is returned
    /// once, so there must be only one caller. May be cancelled.
    pub(crate) async fn started_coordinators(&self) -> Vec<CoordinatorReplica> {
        self.signals.coordinator_starts.notified().await;
        let replicas = self.lock();
        let started = std::mem::take(&mut *self.signals.started_coordinators.lock());
        started.iter().filter_map(|id| replicas.active.get(id)?.state.coordinator().cloned()).collect()
    }

    /// Repairs of a replica since the node started.
    pub(crate) fn repair_status(&self, key: ReplicaKey) -> RepairStatus {
        self.repairs.lock().get(&key).copied().unwrap_or_default()
    }

    pub(crate) fn update_repair_status(&self, key: ReplicaKey, change: impl FnOnce(&mut RepairStatus)) {
        change(self.repairs.lock().entry(key).or_default());
    }

    /// Counts a restart of a replica that had stopped in this process.
    pub(crate) fn note_restart(&self, key: ReplicaKey) {
        self.update_repair_status(key, |status| status.restarts += 1);
    }
}

impl LocalReplicas {
    pub(crate) fn get(&self, log: LogId) -> Option<AssignedReplica> {
        let asleep =
            |sleeper: &Sleeper| AssignedReplica { replica: sleeper.replica, state: RunState::Asleep(sleeper.sleep) };
        self.active.get(&log).cloned().or_else(|| self.asleep.get(&log).map(asleep))
    }

    pub(crate) fn state(&self, key: ReplicaKey) -> Option<RunState> {
        self.get(key.group).filter(|here| here.replica == key.replica).map(|here| here.state)
    }

    /// The replicas that do not sleep.
    pub(crate) fn active(&self) -> &BTreeMap<LogId, AssignedReplica> {
        &self.active
    }

    /// The sleeping replicas, by log.
    pub(crate) fn sleeping(&self) -> impl ExactSizeIterator<Item = ReplicaKey> {
        self.asleep.iter().map(|(log, sleeper)| ReplicaKey { group: *log, replica: sleeper.replica })
    }

    pub(crate) fn sleeper(&mut self, log: LogId) -> Option<&mut Sleeper> {
        self.asleep.get_mut(&log)
    }

    /// True if `sleep` of the replica of `log` has not ended.
    pub(crate) fn still_sleeps(&self, log: LogId, sleep: SleepId) -> bool {
        self.asleep.get(&log).is_some_and(|sleeper| sleeper.sleep == sleep)
    }

    /// Gives `key` a state other than [`RunState::Asleep`], in place of any replica of its log. A failed replica
    /// becomes returning. Adds nothing after the node has ended.
    pub(crate) fn set(&mut self, key: ReplicaKey, state: RunState) {
        assert!(!matches!(state, RunState::Asleep(_)), "each sleep gets a new id");
        self.clear_row(key.group);
        if !self.is_closed {
            if matches!(state, RunState::Failed { .. }) {
                self.mark_returning(key.group);
            }
            if matches!(state, RunState::Coordinator(_)) {
                self.signals.started_coordinators.lock().insert(key.group);
                self.signals.coordinator_starts.notify_one();
            }
            self.active.insert(key.group, AssignedReplica { replica: key.replica, state });
        }
    }

    /// Begins a sleep of `key`, with a check at the given time. Returns `None` if the node has ended.
    pub(crate) fn set_asleep(&mut self, key: ReplicaKey, check_at: Duration) -> Option<&mut Sleeper> {
        self.clear_row(key.group);
        if !self.is_closed {
            self.sleeps += 1;
            let sleep = SleepId(self.sleeps);
            self.asleep.insert(key.group, Sleeper { replica: key.replica, sleep, ..Sleeper::default() });
            self.schedule_check(key.group, check_at);
            self.signals.sleeps.notify_waiters();
        }
        self.sleeper(key.group)
    }

    /// Records that another replica has newer entries. Returns false if `log` does not sleep.
    pub(crate) fn mark_behind(&mut self, log: LogId, now: Duration) -> bool {
        let Some(sleeper) = self.sleeper(log) else { return false };
        sleeper.is_behind = true;
        self.schedule_check(log, now);
        // Readers that wait for these entries wake the replica before its turn.
        self.signals.for_log(log).notify_waiters();
        true
    }

    /// Removes the replica of `log`. Its absence is kept, and applies to the replica that is added next.
    pub(crate) fn remove(&mut self, log: LogId) {
        self.clear_row(log);
    }

    /// Marks the replica of `log` as joining. For a lost group, that takes effect once it is no longer lost.
    pub(crate) fn mark_joining(&mut self, log: LogId) {
        match self.lost.get_mut(&log) {
            Some(was_joining) => *was_joining = true,
            None => {
                self.joining.insert(log);
            }
        }
    }

    /// Marks the replica of `log` as returning, unless its group is lost.
    pub(crate) fn mark_returning(&mut self, log: LogId) {
        if !self.lost.contains_key(&log) {
            self.returning.insert(log);
        }
    }

    /// Marks the group of an absent replica as lost. Returns false and changes nothing if the replica is neither
    /// joining nor returning, which includes a group that is marked already.
    pub(crate) fn mark_lost(&mut self, log: LogId) -> bool {
        let was_joining = self.joining.remove(&log);
        let was_returning = self.returning.remove(&log);
        if was_joining || was_returning {
            self.lost.insert(log, was_joining);
        }
        was_joining || was_returning
    }

    /// Makes the replica of a group that was marked as lost absent again, and schedules a check of it.
    pub(crate) fn unmark_lost(&mut self, log: LogId) {
        let Some(was_joining) = self.lost.remove(&log) else { return };
        self.returning.insert(log);
        if was_joining {
            self.joining.insert(log);
        }
        self.schedule_check(log, Duration::ZERO);
    }

    /// Ends the absence of a replica that was deleted or moved away.
    pub(crate) fn forget_absence(&mut self, log: LogId) {
        self.joining.remove(&log);
        self.returning.remove(&log);
        self.lost.remove(&log);
    }

    /// Returns true if the replica of `log` is new, and not known to be a voter yet, even if its group is lost.
    pub(crate) fn is_joining(&self, log: LogId) -> bool {
        self.joining.contains(&log) || self.lost.get(&log) == Some(&true)
    }

    /// Removes the replica of `log` with its scheduled check and cached data, and notifies the tasks that wait for it.
    fn clear_row(&mut self, log: LogId) {
        self.active.remove(&log);
        if let Some(sleeper) = self.asleep.remove(&log) {
            self.checks[sleeper.check.queue as usize].remove(&(sleeper.check.at.unwrap_or_default(), log));
            self.sizes.remove(&(sleeper.usage.bytes, log));
            self.with_cursors.remove(&log);
            self.views.remove(&log);
        }
        self.signals.for_log(log).notify_waiters();
    }

    /// Removes all replicas for good, and returns the active ones.
    pub(crate) fn close(&mut self) -> BTreeMap<LogId, AssignedReplica> {
        for signal in &self.signals.states {
            signal.notify_waiters();
        }
        let closed = Self { is_closed: true, signals: Arc::clone(&self.signals), ..Self::default() };
        std::mem::replace(self, closed).active
    }

    /// Schedules a check of `log` if it sleeps, unless an earlier one is scheduled.
    pub(crate) fn schedule_check(&mut self, log: LogId, at: Duration) {
        let Some(sleeper) = self.asleep.get_mut(&log) else { return };
        if sleeper.check.at.is_some_and(|before| before <= at) {
            return;
        }
        let checks = &mut self.checks[sleeper.check.queue as usize];
        if let Some(before) = sleeper.check.at.replace(at) {
            checks.remove(&(before, log));
        }
        checks.insert((at, log));
        if checks.first() == Some(&(at, log)) {
            self.signals.checks[sleeper.check.queue as usize].notify_one();
        }
    }

    /// Lets `log` wait for its turn among the copies, if it sleeps.
    pub(crate) fn queue_for_copy(&mut self, log: LogId, now: Duration) {
        let Some(sleeper) = self.asleep.get_mut(&log) else { return };
        if let Some(before) = sleeper.check.at.take() {
            self.checks[sleeper.check.queue as usize].remove(&(before, log));
        }
        sleeper.check.queue = CheckQueue::Copies;
        self.schedule_check(log, now);
    }

    /// Removes the first check of `queue` if it is due at `now`.
    pub(crate) fn take_check(&mut self, queue: CheckQueue, now: Duration) -> NextCheck {
        let checks = &mut self.checks[queue as usize];
        let Some(&(at, log)) = checks.first() else { return NextCheck::None };
        if at > now {
            return NextCheck::After(at - now);
        }
        checks.pop_first();
        let sleeper = self.asleep.get_mut(&log).expect("only sleeping replicas have checks");
        sleeper.check.at = None;
        NextCheck::Due(ReplicaKey { group: log, replica: sleeper.replica }, sleeper.sleep)
    }

    /// Time at which the next check is due, or was.
    pub(crate) fn first_check(&self) -> Option<Duration> {
        self.checks.iter().filter_map(BTreeSet::first).map(|(at, _)| *at).min()
    }

    /// Records the size of a sleeping replica.
    pub(crate) fn set_size(&mut self, log: LogId, bytes: u64, hold: Option<DiskHold>) {
        let Some(sleeper) = self.asleep.get_mut(&log) else { return };
        self.sizes.remove(&(sleeper.usage.bytes, log));
        if bytes > 0 {
            self.sizes.insert((bytes, log));
        }
        sleeper.usage = SleepingUsage { bytes, hold: hold.map(Box::new) };
    }

    /// The sleeping replicas with records, the largest first.
    pub(crate) fn largest_sleeping(&self) -> impl Iterator<Item = (LogId, u64, Option<DiskHold>)> {
        self.sizes.iter().rev().map(|(bytes, log)| (*log, *bytes, self.asleep[log].usage.hold.as_deref().cloned()))
    }

    /// The sleeping replicas that have records, with their size in bytes.
    pub(crate) fn sleeping_sizes(&self) -> impl Iterator<Item = (LogId, u64)> {
        self.sizes.iter().rev().take_while(|(bytes, _)| *bytes > 0).map(|(bytes, log)| (*log, *bytes))
    }

    /// Size of the records of all sleeping replicas in bytes.
    pub(crate) fn sleeping_record_bytes(&self) -> u64 {
        self.asleep.values().map(|sleeper| sleeper.record_bytes).sum()
    }

    /// The view of a sleeping replica, if it is in memory.
    pub(crate) fn cached_view(&self, log: LogId) -> Option<LogView> {
        self.views.get(&log).cloned()
    }

    /// Keeps the view of a sleeping replica until it wakes up, or until there are too many.
    pub(crate) fn cache_view(&mut self, view: LogView) {
        if self.views.len() >= CACHED_VIEWS {
            // The newest log is evicted, because metrics read the oldest logs again and again.
            self.views.pop_last();
        }
        self.views.insert(view.key().group, view);
    }
}
