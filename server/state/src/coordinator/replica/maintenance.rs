//! Background work of a coordinator's leader.
//!
//! ```text
//!   member misses heartbeats ──▶ removed
//!   log not returned in time ──▶ taken back
//!   its owner was deleted ─────▶ a group without members is deleted
//!   the catalog changed ───────▶ groups share other logs
//! ```
//!
//! Each of these is an entry, which is proposed again as long as it is due. The term in which it
//! is due decides if this replica may still propose it.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::UserName;

use super::{CoordinatorError, Shared};
use crate::catalog::Catalog;
use crate::coordinator::matching::{Matching, States};
use crate::coordinator::timers::ReaderTimers;
use crate::coordinator::{GroupCoordinator, commands};

/// Delay before a failed proposal is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Number of groups that one entry deletes.
const ORPHANS_AT_ONCE: usize = 1_000;

/// Runs until the replica stops.
pub(in crate::coordinator) async fn run(shared: Shared) {
    let mut applied = shared.group.applied();
    let mut known = shared.catalog.applied();
    let mut maintenance = Maintenance { shared, matching: Matching::default() };
    loop {
        applied.mark_unchanged();
        known.mark_unchanged();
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
            changed = known.changed() => if changed.is_err() {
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
        // At most one entry per check: the next one may be proposed in another term with other
        // heartbeats, and members may have sent heartbeats while it waited.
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

    /// Groups without members whose owner does not exist. If this node's copy of the catalog only
    /// lags, nothing but their patterns is lost.
    fn orphans(&self) -> Vec<String> {
        let rules = self.shared.catalog.view(|catalog| Arc::clone(catalog.access()));
        let is_deleted = |user: UserName| !user.is_admin() && rules.user(&user).is_none();
        self.shared.group.view(|coordinator| {
            let empty = coordinator.groups().iter().filter(|(_, group)| group.members.is_empty());
            let owned = empty.filter(|(_, group)| !group.owner.user().is_empty());
            let orphans = owned.filter(|(_, group)| group.owner.user().parse().is_ok_and(is_deleted));
            orphans.map(|(name, _)| name.to_string()).take(ORPHANS_AT_ONCE).collect()
        })
    }

    async fn match_logs(&mut self) -> Result<(), CoordinatorError> {
        let shared = &self.shared;
        let Some(scan) = self.matching.scan(shared) else { return Ok(()) };
        for (group, pattern, matched) in &scan.changed {
            shared.done(commands::match_logs(group, pattern, matched)).await?;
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
