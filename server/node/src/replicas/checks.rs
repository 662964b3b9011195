//! Checks sleeping replicas for work, and wakes those that have some, a few at a time.
//!
//! A check reads the replica's saved state, and sends no message. A replica is checked when its
//! sleep begins, when its log is altered, when it lacks entries, and when retention may be due.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::point;
use quipu_state::catalog::CatalogLog;
use quipu_state::log::LogView;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Cause, Replicas};
use crate::table::SleepId;

/// Time by which each sleeping replica lengthens the pause before a postponed check. This bounds
/// the rate of such checks.
const RETRY_DELAY_PER_REPLICA: Duration = Duration::from_millis(1);

/// Shortest sleep of a replica that lacks entries or a saved state while its disk is nearly full. Each
/// election takes space. It wakes to learn of trims that it may have missed.
const MIN_SLEEP_WITHOUT_SPACE: Duration = Duration::from_secs(60);

/// While clients append, only one in so many of the permitted replicas is woken without a pause.
const BUSY_SHARE: usize = 16;
/// Length of that pause. A limit would let a few slow copies keep all other logs waiting.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// Work of a sleeping replica.
enum Work {
    None,
    /// It has to join its group, to catch up, to finish a move, to save its state or to purge entries.
    Replicate,
    /// A trim may be due after this time, and is due if that is zero.
    Trim(Duration),
}

impl Replicas {
    /// Makes the checks that are due, until the node begins to shut down.
    pub(super) async fn run_checks(self: Arc<Self>) {
        if self.context.progress().ready().await.is_err() {
            return;
        }
        let limit = self.context.config().sleep.background_wake_ups;
        let permits = Arc::new(Semaphore::new(limit));
        let clock = self.context.clock();
        // The semaphore is never closed.
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await
            && !self.leadership.is_leaving()
        {
            let next = self.table.lock().take_check(clock.monotonic());
            match next {
                Ok((key, sleep)) => {
                    self.check(key, sleep, permit).await;
                    let is_woken = !self.table.lock().still_sleeps(key.group, sleep);
                    let exceeds_share = limit - permits.available_permits() >= limit.div_ceil(BUSY_SHARE);
                    if is_woken && exceeds_share && self.context.peers().copy_pace().is_busy(clock.monotonic()) {
                        clock.sleep(BUSY_PAUSE).await;
                    }
                }
                Err(Some(left)) => drop(clock.timeout(left, self.table.earlier_check()).await),
                Err(None) => self.table.earlier_check().await,
            }
        }
    }

    async fn check(self: &Arc<Self>, key: ReplicaKey, sleep: SleepId, permit: OwnedSemaphorePermit) {
        let Some(log) = self.catalog.log(key.group) else { return };
        let view = self.load_view(key, &log).await;
        if let Some(view) = &view {
            self.chunks.follow(view);
        }
        let work = view.as_ref().map_or(Work::Replicate, |view| self.work_of(view, &log));
        let usage = view.as_ref().and_then(|view| view.disk_usage().ok());
        let record_bytes = view.as_ref().map_or(0, LogView::record_bytes);
        let is_full = self.context.journal().low_space().is_some();
        let reports_cursors = self.catalog.last_leader(key, &log).is_some_and(|place| place.replica == key.replica)
            && view.as_ref().is_some_and(|view| view.local_cursors(|cursors| cursors.totals().count > 0));
        let lacks_majority = self.comparisons.lacks_majority(key.group);
        let is_clock_untrusted = self.context.peers().clock().is_untrusted();
        let last = self.context.last_entry(key);
        let is_applied = last.is_none() || view.as_ref().is_some_and(|view| view.applied() == last);
        let range = view.as_ref().map(|view| self.range_of(view, &log));
        let votes = view.is_some_and(|view| view.membership().is_settled_voter(key.replica));
        // The last leader trims. The others follow one by one if it does not.
        let before = self.catalog.candidates(key).into_iter().take_while(|place| place.replica != key.replica);
        let turn: Duration = before.map(|_| self.context.election_limit()).sum();

        let now = self.context.clock().monotonic();
        let mut logs = self.table.lock();
        if !logs.still_sleeps(key.group, sleep) {
            return;
        }
        if votes {
            logs.joining.remove(&key.group);
        }
        if let Some((bytes, hold)) = usage {
            logs.set_size(key.group, bytes, hold);
        }
        if reports_cursors {
            logs.with_cursors.insert(key.group);
        }
        let sleeping = u32::try_from(logs.sleeping().len()).unwrap_or(u32::MAX);
        let retry_delay = self.context.config().group.election_max + RETRY_DELAY_PER_REPLICA * sleeping;
        let Some(sleeper) = logs.sleeper(key.group) else { return };
        let rested_at = sleeper.since.map(|since| since + self.context.config().group.election_max).unwrap_or_default();
        sleeper.record_bytes = record_bytes;
        sleeper.is_applied = is_applied;
        sleeper.range = range;
        let waits_for_space = is_full && sleeper.since.is_some_and(|since| now < since + MIN_SLEEP_WITHOUT_SPACE);
        let should_lead = match work {
            _ if waits_for_space && (sleeper.is_behind || matches!(work, Work::Replicate)) => {
                return logs.schedule_check(key.group, now + retry_delay);
            }
            _ if sleeper.is_behind => false,
            // Its last run has left this work, and the next one may do so too.
            Work::Replicate if now < rested_at => return logs.schedule_check(key.group, rested_at),
            Work::Replicate => false,
            Work::None => return,
            Work::Trim(Duration::ZERO) if turn.is_zero() || sleeper.is_trim_overdue => true,
            Work::Trim(left) => {
                sleeper.is_trim_overdue = left.is_zero();
                let pause = match left {
                    Duration::ZERO => turn,
                    _ if is_clock_untrusted => left.max(retry_delay),
                    _ => left,
                };
                return logs.schedule_check(key.group, now.saturating_add(pause));
            }
        };
        if lacks_majority || logs.lost.contains_key(&key.group) {
            // It would hold its permit for several election timeouts, and delay the other logs.
            return logs.schedule_check(key.group, now + retry_delay);
        }
        drop(logs);
        if should_lead {
            point!("woken-for-retention");
        }
        self.wake(key, sleep, Cause::Work { permit, should_lead });
    }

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
        view.until_retention(&log.config).map_or(Work::Replicate, |left| left.map_or(Work::None, Work::Trim))
    }
}
