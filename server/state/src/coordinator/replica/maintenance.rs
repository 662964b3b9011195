//! Background work of a coordinator's leader for reader groups.
//!
//! ```text
//!   member misses heartbeats ──▶ removed
//!   log not returned in time ──▶ taken back
//!   its owner was deleted ─────▶ a reader group without members is deleted
//!   the catalog changed ───────▶ reader groups share other logs
//! ```
//!
//! Each of these is an entry, which is proposed again as long as it is due.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::UserName;

use super::{CoordinatorError, Shared};
use crate::catalog::Catalog;
use crate::coordinator::matching::{Change, Matching, States};
use crate::coordinator::timers::ReaderTimers;
use crate::coordinator::{GroupCoordinator, ReaderGroup, commands};

/// Delay before a failed proposal is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Number of reader groups that one entry deletes.
const ORPHANS_AT_ONCE: usize = 1_000;

/// Runs until the replica stops.
pub(in crate::coordinator) async fn run(shared: Shared) {
    let mut applied = shared.group.applied();
    let mut catalog_applied = shared.catalog.applied();
    let mut maintenance = Maintenance { shared, matching: Matching::default() };
    loop {
        applied.mark_unchanged();
        catalog_applied.mark_unchanged();
        let next = match maintenance.round().await {
            Ok(next) => next,
            Err(CoordinatorError::Stopped(_)) => return,
            // A new leader always applies an entry, which wakes this task.
            Err(CoordinatorError::NotLeader { .. }) => None,
            Err(error) => {
                tracing::debug!(%error, "a coordinator's leader cannot propose what is due; it will try again");
                Some(maintenance.shared.now() + RETRY_DELAY)
            }
        };
        let clock = &maintenance.shared.environment.clock;
        let due = async {
            match next {
                Some(next) => clock.sleep(next.saturating_sub(clock.monotonic())).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = applied.changed() => if changed.is_err() {
                return;
            },
            changed = catalog_applied.changed() => if changed.is_err() {
                return;
            },
            () = due => {}
        }
    }
}

struct Maintenance {
    shared: Shared,
    matching: Matching,
}

impl Maintenance {
    /// If this replica leads, does the first thing that is due. Returns the time at which more may
    /// be due.
    async fn round(&mut self) -> Result<Option<Duration>, CoordinatorError> {
        let shared = &self.shared;
        let term = shared.settle().await?;
        let due = shared.with_timers(&shared.reader_timers, term, ReaderTimers::check)?;
        // At most one entry is proposed for each check. While it is being committed, the term may change and heartbeats
        // may arrive, so the other results of the check may be outdated.
        if let Some((group, members)) = due.expired.first_key_value() {
            tracing::info!(%group, ?members, "removing members of a reader group that miss heartbeats");
            shared.done(commands::drop_members(group, members)).await?;
            quipu_protocol::point!("reader-expired");
            return Ok(Some(shared.now()));
        }
        if let Some((group, logs)) = due.overdue.first_key_value() {
            tracing::info!(%group, logs = logs.len(), "taking back logs that members have not returned in time");
            shared.done(commands::take_logs(group, logs)).await?;
            quipu_protocol::point!("reader-assignments-revoked");
            return Ok(Some(shared.now()));
        }
        let orphans = self.orphans();
        if !orphans.is_empty() {
            tracing::info!(groups = orphans.len(), "deleting the reader groups of deleted users");
            self.shared.done(commands::delete_empty_groups(orphans)).await?;
            return Ok(Some(self.shared.now()));
        }
        self.match_logs().await?;
        Ok(due.next_check)
    }

    /// Returns the names of reader groups that have no members, and whose owner was deleted.
    ///
    /// If this node's copy of the catalog lags, a new user looks deleted too. That is acceptable, because an empty
    /// reader group has nothing to lose but its pattern.
    fn orphans(&self) -> Vec<String> {
        let rules = self.shared.catalog.view(|catalog| Arc::clone(catalog.access()));
        let is_deleted = |user: UserName| !user.is_admin() && rules.user(&user).is_none();
        let is_orphan = |readers: &ReaderGroup| {
            let user = readers.owner.user();
            readers.members.is_empty() && !user.is_empty() && user.parse().is_ok_and(is_deleted)
        };
        self.shared.group.view(|coordinator| {
            let orphans = coordinator.reader_groups().iter().filter(|(_, readers)| is_orphan(readers));
            orphans.map(|(name, _)| name.to_string()).take(ORPHANS_AT_ONCE).collect()
        })
    }

    async fn match_logs(&mut self) -> Result<(), CoordinatorError> {
        let shared = &self.shared;
        let Some(scan) = self.matching.scan(shared) else { return Ok(()) };
        for Change { name, pattern, matched } in &scan.changed {
            shared.done(commands::match_logs(name, pattern, matched)).await?;
        }
        self.matching.settle(scan);
        Ok(())
    }
}

impl States for Shared {
    fn catalog<T>(&self, look: impl FnOnce(&Catalog) -> T) -> T {
        self.catalog.view(look)
    }

    fn coordinator<T>(&self, look: impl FnOnce(&GroupCoordinator) -> T) -> T {
        self.group.view(look)
    }
}
