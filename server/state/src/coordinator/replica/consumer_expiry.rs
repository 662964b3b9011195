//! Background work of a coordinator's leader for consumer groups.
//!
//! Each check proposes what the timers find due. A *sweep* is rarer: it removes expired consumer groups, and the offsets
//! of deleted logs.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use quipu_formats::stored;
use quipu_formats::stored::consumer_group_command::Action;
use quipu_formats::stored::coordinator_command::Command;
use quipu_protocol::{LogId, point};

use super::{CoordinatorError, Shared};
use crate::catalog::Catalog;
use crate::coordinator::timers::CHECK_INTERVAL;
use crate::coordinator::{ConsumerGroup, Owner, commands};

/// Time between two sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The progress of the sweeps.
#[derive(Default)]
struct Sweeps {
    /// Monotonic time of the next sweep.
    next_at: Duration,
    /// The catalog's number of deleted logs at the last successful sweep.
    deletions: u64,
}

impl Shared {
    /// Proposes what is due in consumer groups, until the replica stops.
    pub(super) async fn expire_consumers(self) {
        let mut applied = self.group.applied();
        let clock = &self.environment.clock;
        let mut sweeps = Sweeps::default();
        while !self.group.is_stopped() {
            applied.mark_unchanged();
            let usage = self.group.view(|coordinator| coordinator.consumers.usage());
            if usage.groups == 0 || self.leads().is_err() {
                // There is nothing to do until an entry is applied. That includes an election, since a new leader
                // always applies an entry.
                if applied.changed().await.is_err() {
                    return;
                }
                continue;
            }
            if let Err(error) = self.check_consumers(&mut sweeps).await {
                tracing::debug!(%error, "a coordinator's leader cannot propose what is due in consumer groups");
            }
            clock.sleep(CHECK_INTERVAL).await;
            // Without members, no timer runs until a join is applied.
            if usage.members == 0 {
                let _ = clock.timeout(SWEEP_INTERVAL, applied.changed()).await;
            }
        }
    }

    async fn check_consumers(&self, sweeps: &mut Sweeps) -> Result<(), CoordinatorError> {
        self.propose_due_actions().await?;
        if self.now() >= sweeps.next_at {
            sweeps.next_at = self.now() + SWEEP_INTERVAL;
            self.sweep(sweeps).await?;
        }
        Ok(())
    }

    async fn propose_due_actions(&self) -> Result<(), CoordinatorError> {
        let term = self.settle().await?;
        let due = self.with_timers(&self.consumer_timers, term, |timers, coordinator, now| {
            timers.check(coordinator.consumers.all(), now)
        })?;
        let mut proposals = Vec::new();
        for (group, action) in due {
            if let Action::Leave(leave) = &action {
                tracing::info!(group, members = ?leave.members, "removing consumers that miss heartbeats");
                point!("consumer-expired");
            }
            proposals.push(self.done(commands::change_consumer_group(&group, &Owner::default(), None, action)));
        }
        try_join_all(proposals).await?;
        Ok(())
    }

    /// Proposes a sweep if it would remove anything.
    async fn sweep(&self, sweeps: &mut Sweeps) -> Result<(), CoordinatorError> {
        let stamp = self.stamps.stamp();
        let deletions = self.catalog.view(Catalog::deletions);
        let has_expired = self.group.view(|coordinator| {
            let now = coordinator.time.at(stamp);
            coordinator.consumers.all().values().any(|consumers| consumers.has_expired(now))
        });
        let deleted_logs = if deletions == sweeps.deletions { Vec::new() } else { self.deleted_logs_with_offsets() };
        if has_expired || !deleted_logs.is_empty() {
            self.done(Command::SweepConsumerGroups(stored::SweepConsumerGroups { deleted_logs })).await?;
        }
        sweeps.deletions = deletions;
        Ok(())
    }

    fn deleted_logs_with_offsets(&self) -> Vec<u64> {
        let logs: BTreeSet<LogId> =
            self.group.view(|coordinator| coordinator.consumers.all().values().flat_map(ConsumerGroup::logs).collect());
        self.catalog.view(|catalog| logs.into_iter().filter(|log| catalog.is_deleted(*log)).map(LogId::get).collect())
    }
}
