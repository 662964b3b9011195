//! Looks for lost objects in the background, on each node for its own replicas.
//!
//! Each round reads the identity of the store. Then it compares listings with the archives of some logs:
//!
//! - of all that have a tier, after the node's start or a new identity, and then every hour;
//! - of those with an object that a read or a check could not get;
//! - of those with a known loss or obstacle, which may have ended.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_objects::StoreError;
use quipu_protocol::{LogId, point};
use quipu_state::catalog::{Catalog, StoreId};

use super::Tiers;
use crate::archives::{ArchiveError, LostObject, Obstacle, StoredObject, find_missing, find_unreadable, ranges_of};
use crate::replicas::LogReader;

/// Time between two searches of all logs.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3_600);

/// Longest pause between two rounds while no problem is known.
const QUIET_INTERVAL: Duration = Duration::from_secs(30);
/// Longest pause while a problem is known, searches are due, or the cluster has no store yet.
const ALERT_INTERVAL: Duration = Duration::from_secs(2);

/// Shortest pause between two rounds, however many reads fail.
const MIN_PAUSE: Duration = Duration::from_millis(200);

/// The logs with known losses are searched again after a pause that is this many times as long as their last search.
const REST_PER_SEARCH: u32 = 10;

/// The searches that are to come.
#[derive(Default)]
struct Schedule {
    /// Logs that wait for their search.
    due: BTreeSet<LogId>,
    /// Identity of the store at the last search of all logs.
    store: Option<StoreId>,
    /// Time of the next search of all logs.
    next_full_search: Duration,
    /// Time of the next search of the logs with known losses or obstacles.
    next_troubled_search: Duration,
}

impl Tiers {
    /// Runs one round after the other. A new suspect ends the pause between them.
    pub(crate) async fn watch(self) {
        let clock = self.context.clock();
        let findings = self.archives().findings();
        let mut schedule = Schedule::default();
        loop {
            clock.sleep(MIN_PAUSE).await;
            let is_in_use = self.archives().store_id().is_some();
            if is_in_use {
                let outcome = Box::pin(self.round(&mut schedule)).await;
                let problem = outcome.err().map(|error| error.to_string());
                let was_usable = findings.set_store_problem(problem.clone());
                if was_usable && let Some(problem) = problem {
                    tracing::warn!(problem, "cannot use the object store");
                }
            }
            let has_problem = findings.store_problem().is_some() || !findings.lost_ranges().is_empty();
            let is_quiet = is_in_use && !has_problem && schedule.due.is_empty();
            let pause = if is_quiet { QUIET_INTERVAL } else { ALERT_INTERVAL };
            let _ = clock.timeout(pause, findings.suspicion()).await;
        }
    }

    /// Searches the logs with new suspects, those with known problems, and those that are due. Fails if the store cannot be
    /// used.
    async fn round(&self, schedule: &mut Schedule) -> Result<(), ArchiveError> {
        let clock = self.context.clock();
        let findings = self.archives().findings();
        self.archives().check_store().await?;
        findings.set_store_problem(None);
        self.search_suspects().await;

        let began = clock.monotonic();
        if began >= schedule.next_troubled_search {
            for (log, suspects) in findings.troubled_logs() {
                self.try_search(log, &suspects).await;
            }
            let ended = clock.monotonic();
            schedule.next_troubled_search = ended + ended.saturating_sub(began) * REST_PER_SEARCH;
        }

        let store = self.archives().store_id();
        if began >= schedule.next_full_search || store != schedule.store {
            schedule.due.extend(self.catalog.view(logs_with_tiers).unwrap_or_default());
            schedule.store = store;
            schedule.next_full_search = began + SEARCH_INTERVAL;
        }
        for log in schedule.due.clone() {
            if self.try_search(log, &BTreeSet::new()).await {
                schedule.due.remove(&log);
            }
            // New suspects do not wait for the remaining logs, because readers wait for them.
            self.search_suspects().await;
        }
        Ok(())
    }

    async fn search_suspects(&self) {
        for (log, names) in self.archives().findings().take_suspects() {
            self.try_search(log, &names).await;
        }
    }

    /// Searches `log` for lost objects, and records an obstacle if the search meets one. Returns false if the search
    /// has failed for another reason, and has to be repeated.
    async fn try_search(&self, log: LogId, suspects: &BTreeSet<String>) -> bool {
        match Box::pin(self.search(log, suspects)).await {
            Ok(()) => true,
            Err(error @ (ArchiveError::Unconfirmed(_) | ArchiveError::Store(StoreError::WrongKey(_)))) => {
                let obstacle = Obstacle { reason: error.to_string(), suspects: suspects.clone() };
                self.archives().findings().set_obstacle(log, obstacle);
                true
            }
            Err(error) => {
                tracing::debug!(%log, %error, "cannot search for lost objects");
                false
            }
        }
    }

    /// Records which objects of a log are lost. A new loss is confirmed by other nodes first.
    async fn search(&self, id: LogId, suspects: &BTreeSet<String>) -> Result<(), ArchiveError> {
        let archives = self.archives();
        let findings = self.archives().findings();
        let node = self.context.config().node;
        if self.catalog.log(id).is_none_or(|log| log.replica_on(node).is_none()) {
            findings.set_lost_objects(id, Vec::new());
            return Ok(());
        }
        let mut log = LogReader::open(&self.replicas, id).await.map_err(|_| ArchiveError::Overtaken)?;
        let objects = archives.objects_of(log.view()).await?;
        let known = findings.lost_objects(id);
        let mut lost = self.find_lost(objects, &known, suspects).await?;

        let known_names: BTreeSet<&String> = known.iter().map(|lost| &lost.object.name).collect();
        if lost.iter().any(|lost| !known_names.contains(&lost.object.name)) {
            lost = self.confirm_lost(&mut log, lost).await?;
            for offsets in ranges_of(&lost) {
                point!("object-found-lost");
                tracing::error!(log = self.catalog.log_name(id), %offsets, "the object store has lost records");
            }
        }
        findings.set_lost_objects(id, lost);
        Ok(())
    }

    /// Returns the `objects` that are missing or damaged, sorted by offset. `known` is the result of the previous
    /// search.
    ///
    /// A listing finds the missing objects. Only `suspects` and objects that were damaged are read. Once one of them is
    /// unreadable, the other damaged ones count as damaged without a read, so that a search reads little.
    async fn find_lost(
        &self,
        objects: Vec<StoredObject>,
        known: &[LostObject],
        suspects: &BTreeSet<String>,
    ) -> Result<Vec<LostObject>, ArchiveError> {
        let store = self.archives().store()?;
        let store_id = self.archives().known_store().await?;
        let mut lost = find_missing(store, store_id, objects.clone()).await?;
        let missing: BTreeSet<String> = lost.iter().map(|lost| lost.object.name.clone()).collect();
        let damaged: BTreeSet<&String> =
            known.iter().filter(|lost| lost.is_damaged).map(|lost| &lost.object.name).collect();

        let mut is_one_unreadable = false;
        for object in objects.into_iter().filter(|object| !missing.contains(&object.name)) {
            let was_damaged = damaged.contains(&object.name);
            let needs_read = suspects.contains(&object.name) || (was_damaged && !is_one_unreadable);
            if needs_read {
                let unreadable = find_unreadable(store, store_id, vec![object]).await?;
                is_one_unreadable |= !unreadable.is_empty();
                lost.extend(unreadable);
            } else if was_damaged {
                lost.push(LostObject { object, is_damaged: true });
            }
        }
        lost.sort_by_key(|lost| lost.object.offsets.start);
        Ok(lost)
    }
}

fn logs_with_tiers(catalog: &Catalog) -> Vec<LogId> {
    let logs = catalog.logs().iter().filter(|(_, log)| log.may_have_objects());
    logs.map(|(id, _)| *id).collect()
}
