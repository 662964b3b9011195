//! Checks sleeping replicas for work, and wakes those that have some, a few at a time.
//!
//! A check reads the replica's saved state, and sends no message. A replica is checked when its
//! sleep begins, when its log is altered, when it lacks entries, and when retention may be due.
//!
//! A copy can take hours at a low rate. So a new replica that has to wake up moves to a second queue, which has its own
//! permits. Voters that lack entries, and trims, never wait for a copy.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{DiskHold, point};
use quipu_state::catalog::CatalogLog;
use quipu_state::log::LogView;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::Semaphore;

use super::election_permits::ElectionPermits;
use super::{BackgroundPermits, Cause, Replicas};
use crate::table::{CheckQueue, NextCheck, SavedState, SleepId, Sleeper, SleepingRange};

/// Time by which each sleeping replica lengthens the pause before a postponed check. This bounds
/// the rate of such checks.
const RETRY_DELAY_PER_REPLICA: Duration = Duration::from_millis(1);

/// Shortest sleep of a replica that lacks entries or a saved state while its disk is nearly full. Each
/// election takes space. It wakes to learn of trims that it may have missed.
const MIN_SLEEP_WITHOUT_SPACE: Duration = Duration::from_secs(60);

/// While clients append, only this fraction (1/16) of the permitted background wake-ups runs without pauses.
const BUSY_SHARE: usize = 16;
/// Pause after each further wake-up, for each replica beyond that share. So few copies run at a time, and each ends
/// soon. The pause ends early when any replica has done its work. A hard limit instead would let a few slow copies keep
/// all other logs waiting.
const BUSY_PAUSE: Duration = Duration::from_millis(200);
/// Longest pause after a wake-up.
const MAX_BUSY_PAUSE: Duration = Duration::from_secs(4);

/// Number of heartbeat intervals for which a node with a new disk counts as busy. Only then have the heartbeats of
/// its leaders shown which logs grow.
const BEATS_TO_NOTICE_APPENDS: u32 = 7;

/// Work of a sleeping replica.
#[derive(Clone, Copy)]
enum Work {
    None,
    /// The replica has to join its group, to catch up, to finish a move, to save its state or to purge entries.
    Replicate,
    /// A trim may be due after this time, and is due if that is zero.
    Trim(Duration),
}

/// The facts about a sleeping replica that its saved state shows.
struct Findings {
    work: Work,
    /// Bytes that the log uses on disk, and the hold that retains them, if any.
    disk_usage: Option<(u64, Option<DiskHold>)>,
    record_bytes: u64,
    range: Option<SleepingRange>,
    /// True if the log has cursors, and this replica was its last leader.
    reports_cursors: bool,
    saved: SavedState,
    /// True if the replica is a settled voter.
    votes: bool,
}

/// The facts about the node that decide when work is done.
struct Timing {
    now: Duration,
    /// Shortest sleep before the same work is tried again.
    rest: Duration,
    /// Pause before a postponed check.
    retry_delay: Duration,
    /// Time for which a due trim is left to the replicas that campaign before this one.
    turn: Duration,
    is_disk_full: bool,
    is_clock_untrusted: bool,
}

/// The result of a check.
enum Next {
    Sleep,
    CheckAt(Duration),
    Wake { should_lead: bool },
}

/// The facts about a wake-up that decide if the next check has to wait.
struct WakeUp {
    /// True if a crash has left the replica with uncommitted entries.
    was_interrupted: bool,
    /// Number of replicas that are awake for background work.
    permits_in_use: usize,
    /// True if clients append to logs of this node, or if that is not known yet.
    is_node_busy: bool,
}

impl WakeUp {
    /// Returns true if a crash has interrupted so many logs that they use half of the node's `limit` of permits.
    const fn is_part_of_a_burst(&self, limit: usize) -> bool {
        self.was_interrupted && self.permits_in_use > limit / 2
    }

    /// Returns the pause that has to follow, on a node with `limit` permits. No pause follows an interrupted
    /// log: it was awake beside the same clients before the crash, and the node is not ready until it has run again.
    fn pause(&self, limit: usize) -> Option<Duration> {
        if !self.is_node_busy || self.was_interrupted {
            return None;
        }
        let beyond_share = self.permits_in_use.checked_sub(limit.div_ceil(BUSY_SHARE))?;
        let factor = u32::try_from(beyond_share + 1).unwrap_or(u32::MAX);
        Some(BUSY_PAUSE.saturating_mul(factor).min(MAX_BUSY_PAUSE))
    }
}

impl Replicas {
    /// Makes the checks of `queue` that are due, until the node begins to shut down.
    pub(super) async fn run_checks(self: Arc<Self>, queue: CheckQueue) {
        if self.context.progress().ready().await.is_err() {
            return;
        }
        let limit = self.context.config().sleep.background_wake_ups;
        let work_permits = Arc::new(Semaphore::new(limit));
        let election_permits = ElectionPermits::new(limit);
        let clock = self.context.clock();
        let mut load_is_known_from = clock.monotonic();
        if self.context.identity().boot_count <= 1 {
            load_is_known_from += self.context.config().group.heartbeat * BEATS_TO_NOTICE_APPENDS;
        }
        while let Ok(work) = Arc::clone(&work_permits).acquire_owned().await
            && let election = election_permits.acquire().await
            && !self.leadership.is_leaving()
        {
            let next = self.table.lock().take_check(queue, clock.monotonic());
            match next {
                NextCheck::Due(key, sleep) => {
                    let was_interrupted =
                        self.table.lock().sleeper(key.group).is_some_and(|sleeper| sleeper.was_interrupted);
                    self.check(key, sleep, queue, BackgroundPermits { work, election }).await;
                    let is_woken = !self.table.lock().still_sleeps(key.group, sleep);
                    let now = clock.monotonic();
                    let wake_up = WakeUp {
                        was_interrupted,
                        permits_in_use: limit - work_permits.available_permits(),
                        is_node_busy: now < load_is_known_from || self.context.peers().copy_pace().is_busy(now),
                    };
                    if is_woken && wake_up.is_part_of_a_burst(election_permits.allowed()) {
                        self.rounds.yield_to_wake_ups();
                    }
                    if is_woken && let Some(pause) = wake_up.pause(limit) {
                        let one_more = u32::try_from(work_permits.available_permits() + 1).unwrap_or(u32::MAX);
                        drop(clock.timeout(pause, work_permits.acquire_many(one_more)).await);
                    }
                }
                NextCheck::After(left) => drop(clock.timeout(left, self.table.earlier_check(queue)).await),
                NextCheck::None => self.table.earlier_check(queue).await,
            }
        }
    }

    /// Checks one replica.
    ///
    /// 1. Its saved state is loaded and [examined](Self::examine), without the lock of the table.
    /// 2. The table records the findings, so that reports and readers need not load that state.
    /// 3. [`decide`] lets the replica sleep on, schedules another check, or wakes it.
    async fn check(self: &Arc<Self>, key: ReplicaKey, sleep: SleepId, queue: CheckQueue, permits: BackgroundPermits) {
        let Some(log) = self.catalog.log(key.group) else { return };
        let view = self.load_view(key, &log).await;
        if let Some(view) = &view {
            self.chunks.follow(view);
        }
        let findings = self.examine(key, &log, view);
        let lacks_majority = self.comparisons.lacks_majority(key.group);
        let timing = self.timing(key);

        let mut logs = self.table.lock();
        if !logs.still_sleeps(key.group, sleep) {
            return;
        }
        if findings.votes {
            logs.joining.remove(&key.group);
        }
        if let Some((bytes, hold)) = findings.disk_usage {
            logs.set_size(key.group, bytes, hold);
        }
        if findings.reports_cursors {
            logs.with_cursors.insert(key.group);
        }
        let can_elect = !lacks_majority && !logs.lost.contains_key(&key.group);
        let is_new = logs.is_joining(key.group) || log.is_arriving_at(self.context.config().node);
        let is_copy = is_new && findings.saved.is_learner;
        let Some(sleeper) = logs.sleeper(key.group) else { return };
        sleeper.record_bytes = findings.record_bytes;
        sleeper.saved = findings.saved;
        sleeper.range = findings.range;
        let was_interrupted = sleeper.was_interrupted;

        match decide(findings.work, sleeper, &timing) {
            Next::Sleep => {}
            Next::CheckAt(at) => logs.schedule_check(key.group, at),
            // Without a majority, the replica would hold its permit for several election timeouts, and delay the other
            // logs.
            Next::Wake { .. } if !can_elect => logs.schedule_check(key.group, timing.now + timing.retry_delay),
            Next::Wake { should_lead: false } if was_interrupted => {
                drop(logs);
                self.wake(key, sleep, Cause::Interruption { permits });
            }
            Next::Wake { .. } if is_copy && queue != CheckQueue::Copies => logs.queue_for_copy(key.group, timing.now),
            Next::Wake { should_lead } => {
                drop(logs);
                if should_lead {
                    point!("woken-for-retention");
                }
                self.wake(key, sleep, Cause::Work { permits, should_lead });
            }
        }
    }

    /// Derives the findings from the saved state in `view`. Without a view, the replica has to run in order to load its
    /// state.
    fn examine(&self, key: ReplicaKey, log: &CatalogLog, view: Option<LogView>) -> Findings {
        let last = self.context.last_entry(key);
        let Some(view) = view else {
            return Findings {
                work: Work::Replicate,
                disk_usage: None,
                record_bytes: 0,
                range: None,
                reports_cursors: false,
                saved: SavedState { is_applied: last.is_none(), is_only_voter: false, is_learner: last.is_none() },
                votes: false,
            };
        };
        let was_leader = self.catalog.last_leader(key, log).is_some_and(|place| place.replica == key.replica);
        let is_applied = last.is_none() || view.applied() == last;
        let membership = view.membership();
        let votes = membership.is_settled_voter(key.replica);
        let is_learner = !membership.is_voter(key.replica);
        let voters = membership.voters.iter().flatten().count();
        Findings {
            work: self.work_of(&view, log),
            disk_usage: view.disk_usage().ok(),
            record_bytes: view.record_bytes(),
            range: Some(self.range_of(&view, log)),
            reports_cursors: was_leader && view.local_cursors(|cursors| cursors.totals().count > 0),
            saved: SavedState { is_applied, is_only_voter: is_applied && votes && voters == 1, is_learner },
            votes,
        }
    }

    fn timing(&self, key: ReplicaKey) -> Timing {
        let election_max = self.context.config().group.election_max;
        let sleeping = u32::try_from(self.table.lock().sleeping().len()).unwrap_or(u32::MAX);
        // The last leader trims. The others follow one by one if it does not.
        let earlier = self.catalog.candidates(key).into_iter().take_while(|place| place.replica != key.replica);
        Timing {
            is_disk_full: self.context.journal().low_space().is_some(),
            is_clock_untrusted: self.context.peers().clock().is_untrusted(),
            turn: earlier.map(|_| self.context.election_limit()).sum(),
            now: self.context.clock().monotonic(),
            rest: election_max,
            retry_delay: election_max + RETRY_DELAY_PER_REPLICA * sleeping,
        }
    }

    /// Returns the work for which the sleeping replica of `view` has to wake up, now or later.
    fn work_of(&self, view: &LogView, log: &CatalogLog) -> Work {
        let key = view.key();
        let membership = view.membership();
        let last = self.context.last_entry(key);
        // A new replica wakes the log itself, until it votes. So a move to a node that is down costs nothing.
        let arriving = log.wanted.iter().find(|place| log.is_arriving_at(place.node));
        if log.moving.is_some() && arriving.is_none_or(|place| membership.is_voter(place.replica)) {
            return Work::Replicate;
        }
        if last.is_none() && log.founders.iter().any(|place| place.replica == key.replica) {
            // The log has never been used.
            return Work::None;
        }
        let votes = membership.is_voter(key.replica) && !membership.is_joint();
        if !votes || view.applied() != last || view.has_purgeable(self.context.config().group.floor_step_bytes) {
            return Work::Replicate;
        }
        match view.until_leader_has_work(&log.config) {
            Ok(Some(left)) => Work::Trim(left),
            Ok(None) => Work::None,
            Err(_) => Work::Replicate,
        }
    }
}

/// Decides if a replica wakes up for its `work`. Records in `sleeper` that a due trim was left to other replicas.
fn decide(work: Work, sleeper: &mut Sleeper, timing: &Timing) -> Next {
    let Timing { now, rest, retry_delay, turn, .. } = *timing;
    let needs_space = sleeper.is_behind || matches!(work, Work::Replicate);
    let has_just_run = sleeper.since.is_some_and(|since| now < since + MIN_SLEEP_WITHOUT_SPACE);
    if needs_space && timing.is_disk_full && has_just_run {
        return Next::CheckAt(now + retry_delay);
    }
    if sleeper.is_behind {
        return Next::Wake { should_lead: false };
    }
    match work {
        Work::None => Next::Sleep,
        Work::Replicate => match sleeper.since {
            // The replica has just run without finishing this work. A pause keeps it from waking up in a tight loop.
            Some(since) if now < since + rest => Next::CheckAt(since + rest),
            _ => Next::Wake { should_lead: false },
        },
        Work::Trim(Duration::ZERO) if turn.is_zero() || sleeper.is_trim_overdue => Next::Wake { should_lead: true },
        Work::Trim(Duration::ZERO) => {
            sleeper.is_trim_overdue = true;
            Next::CheckAt(now.saturating_add(turn))
        }
        Work::Trim(left) => {
            sleeper.is_trim_overdue = false;
            let pause = if timing.is_clock_untrusted { left.max(retry_delay) } else { left };
            Next::CheckAt(now.saturating_add(pause))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_node_pauses_between_wake_ups_except_for_interrupted_logs() {
        let beside_clients = WakeUp { was_interrupted: false, permits_in_use: 4, is_node_busy: true };
        let pause_with = |permits_in_use| WakeUp { permits_in_use, ..beside_clients }.pause(64);
        assert_eq!([3, 4, 5, 64].map(pause_with), [None, Some(BUSY_PAUSE), Some(BUSY_PAUSE * 2), Some(MAX_BUSY_PAUSE)]);
        assert_eq!(WakeUp { was_interrupted: true, ..beside_clients }.pause(64), None);
        assert_eq!(WakeUp { is_node_busy: false, ..beside_clients }.pause(64), None);
    }
}
